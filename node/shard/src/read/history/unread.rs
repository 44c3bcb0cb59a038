//! Counts a user's unread messages, and finds how far a conversation has been delivered to them.
//!
//! There is one rule. A message is unread if it is [news](ConversationView::news_after) to the user,
//! follows their read position, and [notifies](Message::notifies) them. The
//! messages are read, newest first, so a count is exact unless it says that it stopped early.

use chat::{ConversationId, ConversationView, Message, Seq, UserId};
use serde::{Deserialize, Serialize};
use store::StoreError;

use super::scan::{ROWS_PER_STEP, SCAN_BYTES_MAX};
use super::{Direction, MessageRange};
use crate::state::ShardReader;

/// The highest count of one conversation.
pub const UNREAD_MAX: u64 = 1000;
/// The most messages that one count reads, including the user's own.
const SCAN_MAX: u64 = 5000;

/// A number of unread messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unread {
    /// At most [`UNREAD_MAX`] for one conversation.
    pub count: u64,
    /// The count stopped at a limit, so there may be more.
    pub is_capped: bool,
}

/// Who waits for a count, which decides how many bytes it may read.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum CountFor {
    /// A request, whose caller is charged. [`UNREAD_MAX`] messages of the largest size are counted.
    Request,
    /// A push notification, for which nobody is charged.
    Push,
}

/// Returns how many messages `user` has not read; none for a non-member. `view` must have been read
/// for `user`.
///
/// # Errors
/// On a storage error.
pub fn unread_count(
    replica: &ShardReader,
    id: ConversationId,
    view: &ConversationView,
    user: &UserId,
    purpose: CountFor,
) -> Result<Unread, StoreError> {
    let Some(news_after) = view.news_after(user) else { return Ok(Unread::default()) };
    let bytes_max = match purpose {
        CountFor::Request => 32 * SCAN_BYTES_MAX,
        CountFor::Push => SCAN_BYTES_MAX,
    };
    let after = news_after.max(view.user_progress(user).read);
    count(replica, id, after, view.head.last_seq, UNREAD_MAX, bytes_max, |message| {
        message.notifies(user)
    })
}

/// Returns the seq up to which some device of `user` has received the conversation, or its last seq
/// if no message from another user is undelivered, as in any channel.
///
/// # Errors
/// On a storage error.
pub(crate) fn delivered_up_to(
    replica: &ShardReader,
    id: ConversationId,
    user: &UserId,
) -> Result<Seq, StoreError> {
    let Some(view) = replica.view(id, &[user])? else { return Ok(Seq(0)) };
    let last = view.head.last_seq;
    let visible_from = view.visible_from(user).filter(|_| !view.head.is_channel());
    let Some(visible_from) = visible_from else { return Ok(last) };
    let delivered = view.user_progress(user).delivered.max(Seq(visible_from.0 - 1));
    let others = count(replica, id, delivered, last, 0, SCAN_BYTES_MAX, |it| it.sender != *user)?;
    Ok(if others.is_capped { delivered } else { last })
}

/// Counts the messages after `after` and up to `last` that satisfy `counts`.
fn count(
    replica: &ShardReader,
    id: ConversationId,
    after: Seq,
    last: Seq,
    count_max: u64,
    bytes_max: usize,
    counts: impl Fn(&Message) -> bool,
) -> Result<Unread, StoreError> {
    let mut count = 0;
    let mut bytes = 0;
    let mut before = last.next();
    while after.next() < before {
        if bytes >= bytes_max || last.next().0 - before.0 >= SCAN_MAX {
            return Ok(Unread { count, is_capped: true });
        }
        let limit = ROWS_PER_STEP;
        let direction = Direction::NewestFirst;
        let step =
            replica.messages(id, MessageRange { after, before: Some(before), limit, direction })?;
        before = step.last().map_or(after, |oldest| oldest.seq);
        bytes += step.iter().map(|message| message.body.byte_len()).sum::<usize>();
        count += step.iter().filter(|message| counts(message)).count() as u64;
        if count > count_max {
            return Ok(Unread { count: count_max, is_capped: true });
        }
    }
    Ok(Unread { count, is_capped: false })
}
