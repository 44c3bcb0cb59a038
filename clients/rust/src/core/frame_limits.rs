//! Checks the numbers in a node's frame before the core or the store computes with them.

use proto::frame::ServerFrame;
use proto::frames::{self, sent};

/// The largest valid counter. No conversation counts this far, and any value up to it can safely be
/// incremented and stored in SQLite.
pub(super) const COUNTER_MAX: u64 = 1 << 62;
/// Like `COUNTER_MAX`, for the number of a message's edits, which has only 32 bits.
const EDIT_COUNTER_MAX: u32 = 1 << 16;

/// Returns whether all counters in `frame` are in their valid ranges. Only a faulty or hostile node
/// sends a counter that is not.
pub(crate) fn has_valid_counters(frame: &ServerFrame) -> bool {
    let highest = match frame {
        ServerFrame::Deliver(deliver) => return deliver.messages.iter().all(is_valid_message),
        ServerFrame::HistoryPage(page) if !page.messages.iter().all(is_valid_message) => {
            return false;
        }
        ServerFrame::HistoryPage(page) => Some(page.last_seq.max(page.expired)),
        ServerFrame::Sent(frames::Sent { result: Some(sent::Result::Stored(stored)), .. })
            if stored.seq == 0 =>
        {
            return false;
        }
        ServerFrame::Sent(sent) => sent.result.as_ref().map(|result| match result {
            sent::Result::Stored(stored) => stored.seq.max(stored.order),
            sent::Result::Problem(_) => 0,
        }),
        ServerFrame::ChannelHeads(frame) => {
            frame.heads.iter().map(|head| head.last_seq.max(head.last_change).max(head.read)).max()
        }
        ServerFrame::Heads(frame) => frame.heads.iter().map(|head| head.last_seq).max(),
        ServerFrame::Changes(frame) => frame.changes.iter().map(|it| it.number.max(it.after)).max(),
        ServerFrame::EntryChanged(changed) => changed.cleared_up_to,
        ServerFrame::ChangesConfirmed(confirmed) => Some(confirmed.change),
        ServerFrame::Confirmed(confirmed) => Some(confirmed.delivered.max(confirmed.read)),
        ServerFrame::Status(status) => Some(status.delivered.max(status.read)),
        ServerFrame::Welcome(_)
        | ServerFrame::Problem(_)
        | ServerFrame::Pong(_)
        | ServerFrame::GoAway(_)
        | ServerFrame::CaughtUp(_)
        | ServerFrame::Changed(_)
        | ServerFrame::Typing(_)
        | ServerFrame::Presence(_)
        | ServerFrame::Resume(_)
        | ServerFrame::Left(_)
        | ServerFrame::ListChanged(_)
        | ServerFrame::Nodes(_)
        | ServerFrame::Partial(_)
        | ServerFrame::NewGroup(_) => None,
    };
    highest.is_none_or(|highest| highest <= COUNTER_MAX)
}

fn is_valid_message(message: &frames::Message) -> bool {
    // Reject seq 0. It precedes the start of encryption in every conversation, so a plaintext
    // message with that seq would always look legitimate.
    (1..=COUNTER_MAX).contains(&message.seq)
        && message.state.as_ref().is_none_or(|state| state.edits <= EDIT_COUNTER_MAX)
}
