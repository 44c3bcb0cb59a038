//! Selects the messages whose status is sent again to a JSON client when it is unknown which
//! updates the client has missed.
//!
//! These are the newest messages of its recent conversations. If the other members lag further
//! behind, none of those has a status yet, so the user's newest delivered and newest read message
//! are added. Status is cumulative: they tell the client about all earlier messages too.

use std::collections::BTreeMap;

use chat::{ConversationId, Seq, UserId};
use store::StoreError;

use super::setup::RECENT_CONVERSATIONS_MAX;
use crate::auth::tokens::Identity;
use crate::shard::history::{Direction, MessageRange, Replica, SeqRanges};

/// Limits on the newest messages: per conversation, and in total.
const NEWEST_PER_CONVERSATION_MAX: u64 = 64;
const NEWEST_TOTAL_MAX: u64 = 256;
/// How far to look for a message of the user, back from where all other members have confirmed.
const LOOKBACK_MAX: u64 = 1024;
/// Messages per read while looking. Most searches end within the first few.
const LOOKBACK_PAGE_SIZE: usize = 16;

/// The user's newest delivered and newest read message, by conversation.
pub(super) type NewestConfirmed = BTreeMap<ConversationId, SeqRanges>;

/// Finds the user's newest message that all other members have received, and the newest that they
/// have read, in each of `conversations` in which the device has sent one.
pub(super) async fn find_newest_confirmed(
    replica: &dyn Replica,
    Identity { user, device }: &Identity,
    conversations: &[ConversationId],
) -> Result<NewestConfirmed, StoreError> {
    let mut found = NewestConfirmed::new();
    for id in conversations {
        if replica.producer(*id, *device)?.is_none() {
            continue;
        }
        let Some(floors) = replica.view(*id, &[])?.map(|view| view.floors()) else { continue };
        let Some(delivered) = newest_own(replica, user, *id, floors.delivered(user)).await? else {
            continue;
        };
        let read = match floors.read(user) {
            floor if floor >= delivered => None,
            floor => newest_own(replica, user, *id, floor).await?,
        };
        for seq in read.into_iter().chain([delivered]) {
            found.entry(*id).or_default().insert(Seq(seq.0 - 1), seq);
        }
    }
    Ok(found)
}

/// Returns the seq of the newest message of `user` among the [`LOOKBACK_MAX`] that end at `up_to`.
async fn newest_own(
    replica: &dyn Replica,
    user: &UserId,
    id: ConversationId,
    up_to: Seq,
) -> Result<Option<Seq>, StoreError> {
    let (after, mut before) = (Seq(up_to.0.saturating_sub(LOOKBACK_MAX)), up_to.next());
    loop {
        tokio::task::yield_now().await;
        let (limit, direction) = (LOOKBACK_PAGE_SIZE, Direction::NewestFirst);
        let page =
            replica.messages(id, MessageRange { after, before: Some(before), limit, direction })?;
        let own = page.iter().find(|message| message.sender == *user);
        match page.last().filter(|_| own.is_none() && page.len() == limit) {
            Some(oldest) => before = oldest.seq,
            None => return Ok(own.map(|message| message.seq)),
        }
    }
}

/// Returns the messages to report, given the last seq of each conversation, most recent conversation
/// first.
pub(super) fn messages_to_report(
    conversations: impl Iterator<Item = (ConversationId, Seq)>,
    mut confirmed: NewestConfirmed,
) -> Vec<(ConversationId, SeqRanges)> {
    let mut remaining = NEWEST_TOTAL_MAX;
    let mut report = Vec::new();
    for (id, last) in conversations.take(RECENT_CONVERSATIONS_MAX) {
        let count = last.0.min(NEWEST_PER_CONVERSATION_MAX).min(remaining);
        remaining -= count;
        let mut ranges = confirmed.remove(&id).unwrap_or_default();
        ranges.insert(Seq(last.0 - count), last);
        if !ranges.is_empty() {
            report.push((id, ranges));
        }
    }
    report
}
