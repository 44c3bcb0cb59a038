//! Handles sends that refer to messages which version 0.1 stored, and which would be refused or
//! stored differently today.

use chat::{Message, Seq};
use proto::Problem;
use store::StoreError;

use super::{Proposal, SendPipeline};

/// The most levels of nested threads to follow.
const THREAD_DEPTH_MAX: usize = 8;

/// Fails with `problem`, which says why the proposal's text is invalid.
///
/// Version 0.1 did not check the text, so it may have stored an earlier attempt of this message. In
/// that case, the retry must be answered as a duplicate rather than refused.
pub(super) async fn refuse_invalid_text(
    pipeline: &SendPipeline,
    proposal: &Proposal,
    problem: Problem,
) -> Result<(), Problem> {
    pipeline.refuse_unless_duplicate(proposal, problem).await
}

/// Returns the thread that a reply to the message `named` joins, given that `named` is in the thread
/// `parent`. That is `parent`, unless version 0.1 stored that message within another thread.
///
/// `stored_thread` is the thread of an earlier attempt of the reply, if one was stored. A retry
/// must resolve to that thread, even if it is a nested one.
pub(super) fn leave_nested_threads(
    read: impl Fn(Seq) -> Result<Option<Message>, StoreError>,
    named: Seq,
    parent: Seq,
    stored_thread: Option<Seq>,
) -> Result<Seq, StoreError> {
    if stored_thread == Some(named) {
        return Ok(named);
    }
    let mut root = parent;
    for _ in 1..THREAD_DEPTH_MAX {
        if stored_thread == Some(root) {
            break;
        }
        let Some(message) = read(root)?.filter(|message| message.erased.is_none()) else {
            return Ok(stored_thread.unwrap_or(root));
        };
        let Some(outer) = message.body.thread else { break };
        root = outer;
    }
    Ok(root)
}
