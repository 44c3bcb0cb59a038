//! Replays the conversation commands that versions 0.1 and 0.2 put into a log.
//!
//! One replica may have applied such an entry under the old version, and another applies it now.
//! Both must end up with the same rows.

use chat::{ApplyResult, Command, ConversationId, OutboxOp, Outcome, Timestamp};
use proto::migration::OldCommand;
use raft::FatalError;

use super::CommandExecutor;
use crate::state::pending_batch::PendingBatch;

/// The feature level from which outbox items say who added a user to a conversation.
const ADDERS_LEVEL: u32 = 3;

/// Applies an edit or an import of version 0.1.
pub(super) fn replay(
    executor: &mut CommandExecutor,
    id: ConversationId,
    at: Timestamp,
    command: OldCommand,
    pending: &mut PendingBatch,
) -> Result<Outcome, FatalError> {
    match command {
        OldCommand::Conversation(command) => replay_one(executor, id, at, command, pending),
        OldCommand::Import { after, messages } => {
            executor.apply_import(id, after, at, messages, pending, replay_one)
        }
    }
}

fn replay_one(
    executor: &mut CommandExecutor,
    id: ConversationId,
    at: Timestamp,
    command: Command,
    pending: &mut PendingBatch,
) -> Result<Outcome, FatalError> {
    let mut prefetched = executor.prefetch(id, at, &command, pending)?;
    let state = &mut prefetched.cached.state;
    let mut applied = chat::migration::replay(state, id, at, command, &prefetched.rows);
    adjust_to_entry_level(prefetched.pending.level, &mut applied);
    // These are the steps of `persist`, except that edited mentions stay out of the unread index.
    // The conversion of the rows of 0.1 builds that index from the messages as they were sent.
    prefetched.update_caches(&applied.writes);
    prefetched.record_rows(&applied)?;
    prefetched.announce(applied)
}

/// Below feature level 3, removes the adders from the outbox items of a command, because version
/// 0.2 stored none.
pub(super) fn adjust_to_entry_level(level: u32, applied: &mut ApplyResult) {
    if level >= ADDERS_LEVEL {
        return;
    }
    for op in &mut applied.outbox {
        if let OutboxOp::AddToList { adder, .. } = op {
            *adder = None;
        }
    }
}
