//! Implements the planted bugs that break an asserted invariant. Each corrupts a correct result
//! after the assertions have passed, so that a checker has to find it. Only tests run this code.

use std::sync::Arc;

use crate::command::Command;
use crate::digest::Chain;
use crate::event::{ApplyResult, Event};
use crate::message::{Body, Message};
use crate::number::{Epoch, Seq, Timestamp};
use crate::outcome::{Outcome, Refusal};
use crate::state::{Conversation, Cursor};

/// Sets the delivered position to `seq`, even if that moves the cursor back.
pub(super) fn overwrite_cursor(cursor: &mut Cursor, seq: Seq) {
    cursor.delivered = seq;
    for position in [&mut cursor.foreground, &mut cursor.read, &mut cursor.public_read] {
        *position = seq.min(*position);
    }
}

/// Gives a sent message the proposer's time `at`, even if the previous message is later.
pub(super) fn unclamp_time(
    state: &mut Option<Conversation>,
    at: Timestamp,
    command: Command,
    apply: impl Fn(&mut Option<Conversation>, Command) -> ApplyResult,
) -> ApplyResult {
    if !matches!(command, Command::Send(_)) {
        return apply(state, command);
    }
    let chain = last_chain(state);
    let applied = apply(state, command);
    rewrite_message(state, applied, |message| {
        message.at = at;
        message.chain = chain.extend(message);
    })
}

/// Gives every message but the first the chain value of the previous one.
pub(super) fn copy_chain(
    state: &mut Option<Conversation>,
    command: Command,
    apply: impl Fn(&mut Option<Conversation>, Command) -> ApplyResult,
) -> ApplyResult {
    let chain = last_chain(state);
    let applied = apply(state, command);
    rewrite_message(state, applied, |message| {
        if message.seq > Seq(1) {
            message.chain = chain;
        }
    })
}

/// Stores a handshake of any epoch as if that epoch were the current one.
pub(super) fn ignore_epoch(
    state: &mut Option<Conversation>,
    command: Command,
    apply: impl Fn(&mut Option<Conversation>, Command) -> ApplyResult,
) -> ApplyResult {
    let mut send = match &command {
        Command::Send(send) if send.body.handshake().is_some() => send.clone(),
        _ => return apply(state, command),
    };
    let chain = last_chain(state);
    let applied = apply(state, command);
    let Outcome::Refused(Refusal::StaleEpoch { epoch }) = applied.outcome else { return applied };
    let stale = send.body.encrypted.clone();
    set_epoch(&mut send.body, epoch);
    let applied = apply(state, Command::Send(send));
    rewrite_message(state, applied, |message| {
        message.body.encrypted = stale;
        message.chain = chain.extend(message);
    })
}

fn set_epoch(body: &mut Body, epoch: Epoch) {
    if let Some(payload) = &mut body.encrypted {
        Arc::make_mut(payload).epoch = epoch;
    }
}

fn last_chain(state: &Option<Conversation>) -> Chain {
    state.as_ref().map(|conversation| conversation.head.chain).unwrap_or_default()
}

/// Changes the message that a command has stored, if any, and everything that repeats its fields.
fn rewrite_message(
    state: &mut Option<Conversation>,
    mut applied: ApplyResult,
    change: impl FnOnce(&mut Message),
) -> ApplyResult {
    let (Some(conversation), Some(message)) = (state, &mut applied.writes.message) else {
        return applied;
    };
    change(Arc::make_mut(message));
    conversation.head.last_at = message.at;
    conversation.head.chain = message.chain;
    if let Some(dedup) = &mut applied.writes.dedup {
        dedup.at = message.at;
        dedup.digest = Some(message.body.digest());
    }
    if let Outcome::Accepted(info) = &mut applied.outcome {
        info.at = message.at;
    }
    if let Some(Event::MessageSent(sent)) = &mut applied.event {
        *sent = Arc::clone(message);
    }
    applied
}
