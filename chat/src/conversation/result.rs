//! Builds the results of commands that change nothing.

use crate::event::ApplyResult;
use crate::outcome::{CommitInfo, Outcome, Refusal};
use crate::state::ConversationHead;

pub(crate) fn refused(refusal: Refusal) -> ApplyResult {
    outcome_only(Outcome::Refused(refusal))
}

/// A result with no event and no writes.
pub(crate) fn outcome_only(outcome: Outcome) -> ApplyResult {
    ApplyResult { outcome, event: None, writes: Default::default(), outbox: Vec::new() }
}

/// The commit info of a command that adds no message, change or confirmation.
pub(crate) fn head_info(head: &ConversationHead) -> CommitInfo {
    CommitInfo { seq: head.last_seq, at: head.last_at, ..CommitInfo::default() }
}
