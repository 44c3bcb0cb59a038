//! Counts a user's unread messages, and finds how far a conversation has been delivered to them.
//!
//! A message is unread if it is [news](ConversationView::news_after) to the user, follows their
//! read position, and [notifies](chat::Message::notifies) them. The [unread index](UnreadBlock) is
//! read newest first. A count is exact unless the result says that counting stopped early.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use chat::limits::UNREAD_MAX;
use chat::{
    ConversationId, ConversationView, Seq, Unread, UnreadBlock, UnreadItem, UserHash, UserId,
};
use serde::{Deserialize, Serialize};
use store::StoreError;

use super::scan::find_message;
use super::{Direction, MessageRange};
use crate::state::ShardReader;

/// How many blocks of the unread index one scan reads: enough to cover [`UNREAD_MAX`] consecutive
/// messages.
const BLOCKS_PER_SCAN: u64 = UNREAD_MAX / chat::UNREAD_BLOCK_SEQS + 2;
/// Maximum number of scans for one count of unread messages. Together they cover about 16,000
/// messages, including the user's own.
const SCANS_MAX: usize = 16;
/// Maximum number of scans when searching for a mention that needs a notification.
///
/// In a channel, that search runs for each member soon after each post. The mention is therefore
/// recent, and one scan, which covers about 1,000 messages, is enough.
const MENTION_SCANS_MAX: usize = 1;
/// Maximum number of the user's own messages that are skipped while searching for a message from
/// someone else.
const OWN_MESSAGES_MAX: usize = 1000;

/// A user's unread messages in one conversation.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct UnreadMessages {
    /// How many there are.
    pub unread: Unread,
    /// How many of the unread messages mention the user, up to [`UNREAD_MAX`]. The
    /// [`MentionSearch`] determines how far back they are counted.
    pub mentions: u64,
    /// The newest one; 0 if there is none.
    pub newest: Seq,
}

/// How far [`unread_messages`] looks for mentions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MentionSearch {
    /// Searches only the messages that are counted as unread.
    Counted,
    /// Also searches beyond the newest [`UNREAD_MAX`] unread messages, which costs up to 16 times
    /// as much.
    ///
    /// This is for users who are notified only of mentions. Such users leave a busy conversation
    /// unread, and an older mention must still be included in their badge count.
    Deep,
}

/// Returns the messages that `user` has not read; none for a non-member. `view` must have been read
/// for `user`.
///
/// # Errors
/// On a storage error.
pub fn unread_messages(
    replica: &ShardReader,
    id: ConversationId,
    view: &ConversationView,
    user: &UserId,
    search: MentionSearch,
) -> Result<UnreadMessages, StoreError> {
    let mut found = UnreadMessages::default();
    let is_marked = view.members.get(user).is_some_and(|(member, _)| member.marked_unread);
    found.unread.is_marked = is_marked && !view.head.is_unlisted();
    let Some(news_after) = view.news_after(user) else { return Ok(found) };
    let seqs = news_after.max(view.user_progress(user).read).next()..=view.head.last_seq;
    if seqs.is_empty() {
        return Ok(found);
    }
    let user = UserHash::new(user);
    let first_block = UnreadBlock::number_of(*seqs.start());
    let mut end = UnreadBlock::number_of(*seqs.end()) + 1;
    for _ in 0..SCANS_MAX {
        let start = end.saturating_sub(BLOCKS_PER_SCAN).max(first_block);
        for (number, block) in replica.unread_blocks(id, start..end)? {
            let items =
                block.items().filter(|it| seqs.contains(&it.seq(number)) && !it.is_from(user));
            for item in Vec::from_iter(items).into_iter().rev() {
                if found.unread.count < UNREAD_MAX {
                    found.unread.count += 1;
                } else {
                    found.unread.is_capped = true;
                    if search == MentionSearch::Counted || found.mentions == UNREAD_MAX {
                        return Ok(found);
                    }
                }
                found.mentions += u64::from(item.mentions(user));
                found.newest = found.newest.max(item.seq(number));
            }
        }
        if start == first_block {
            return Ok(found);
        }
        end = start;
    }
    found.unread.is_capped = true;
    Ok(found)
}

/// Returns the newest message in `seqs` that [notifies](chat::Message::notifies) anyone and is not
/// from one of `ignored`.
///
/// It reads no message bodies. It searches only the newest 16,000 or so messages, and returns
/// `None` if none of them matches.
///
/// # Errors
/// On a storage error.
pub fn newest_notifying(
    replica: &ShardReader,
    id: ConversationId,
    seqs: RangeInclusive<Seq>,
    ignored: &BTreeSet<UserHash>,
) -> Result<Option<Seq>, StoreError> {
    newest_matching(replica, id, seqs, SCANS_MAX, |item| !ignored.contains(&item.sender()))
}

/// Like [`newest_notifying`], but considers only messages that mention `user`, and searches only
/// the newest 1,000 or so.
///
/// # Errors
/// On a storage error.
pub fn newest_mention(
    replica: &ShardReader,
    id: ConversationId,
    seqs: RangeInclusive<Seq>,
    ignored: &BTreeSet<UserHash>,
    user: UserHash,
) -> Result<Option<Seq>, StoreError> {
    let is_match = |item: UnreadItem<'_>| item.mentions(user) && !ignored.contains(&item.sender());
    newest_matching(replica, id, seqs, MENTION_SCANS_MAX, is_match)
}

/// Returns whether `user` has deleted the conversation for themselves, and nobody has written in it
/// since.
///
/// A change of encryption keys or an encrypted reaction does not count as writing, so the
/// conversation stays hidden. `view` must have been read for `user`.
///
/// # Errors
/// On a storage error.
pub fn is_hidden(
    replica: &ShardReader,
    id: ConversationId,
    view: &ConversationView,
    user: &UserId,
) -> Result<bool, StoreError> {
    let member = view.members.get(user).filter(|(member, _)| !member.marked_unread);
    let Some(cleared) = member.and_then(|(member, _)| member.cleared) else { return Ok(false) };
    Ok(newest_matching(replica, id, cleared.next()..=view.head.last_seq, SCANS_MAX, |_| true)?
        .is_none())
}

fn newest_matching(
    replica: &ShardReader,
    id: ConversationId,
    seqs: RangeInclusive<Seq>,
    scans_max: usize,
    is_match: impl Fn(UnreadItem<'_>) -> bool,
) -> Result<Option<Seq>, StoreError> {
    let first_block = UnreadBlock::number_of(*seqs.start());
    let mut end = UnreadBlock::number_of(*seqs.end()) + 1;
    // Read only the newest block first, because it nearly always contains the answer.
    for blocks in std::iter::once(1).chain(std::iter::repeat_n(BLOCKS_PER_SCAN, scans_max)) {
        if seqs.is_empty() || end == first_block {
            break;
        }
        let start = end.saturating_sub(blocks).max(first_block);
        for (number, block) in replica.unread_blocks(id, start..end)? {
            let items = block.items().filter(|item| is_match(*item));
            let newest = items.map(|item| item.seq(number)).filter(|seq| seqs.contains(seq)).max();
            if newest.is_some() {
                return Ok(newest);
            }
        }
        end = start;
    }
    Ok(None)
}

/// Returns the seq up to which some device of `user` has received the conversation.
///
/// If all messages from other users have been delivered, it returns the conversation's last seq. In
/// a channel, it always returns the last seq. `view` must have been read for `user`.
///
/// # Errors
/// On a storage error.
pub fn delivered_up_to(
    replica: &ShardReader,
    id: ConversationId,
    view: &ConversationView,
    user: &UserId,
) -> Result<Seq, StoreError> {
    let last = view.head.last_seq;
    let visible_from = view.visible_from(user).filter(|_| !view.head.is_channel());
    let Some(visible_from) = visible_from else { return Ok(last) };
    let delivered = view.user_progress(user).delivered.max(Seq(visible_from.0 - 1));
    let mut own = 0;
    // Read only the newest message first, because that is nearly always enough.
    for limit in [1, OWN_MESSAGES_MAX] {
        let direction = Direction::NewestFirst;
        let range = MessageRange { after: delivered, before: Some(last.next()), limit, direction };
        own = 0;
        let from_other = find_message(replica, id, range, |message| {
            own += 1;
            message.sender != *user
        })?;
        if from_other.is_some() {
            return Ok(delivered);
        }
    }
    Ok(if delivered.0 + own < last.0 { delivered } else { last })
}
