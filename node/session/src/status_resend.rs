//! Selects the messages whose delivery status is sent again to a JSON client. This is needed when
//! the node does not know which status updates the client has missed.
//!
//! The node selects the newest messages of the client's recent conversations. But the other members
//! may be so far behind that they have not received or read any of these messages. The node
//! therefore adds two of the user's own messages: the newest one that was delivered, and the newest
//! one that was read. If a message was delivered or read, so were all earlier ones. So these two
//! also tell the client the status of all earlier messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use auth::tokens::Identity;
use chat::{ConversationId, Seq, UserId};
use delivery::resume::{AppliedIndexes, RecentChanges};
use proto::Problem;
use serde::{Deserialize, Serialize};
use shard::read::history::scan::find_message;
use shard::read::history::{Direction, MessageRange, SeqRanges};
use shard::read::query::{LocalShard, Recency};
use shard::state::ShardReader;
use store::StoreError;

use super::SessionContext;
use super::reads::batch::{ConversationRead, read_conversations};
use super::setup::RECENT_CONVERSATIONS_MAX;

/// Limits on how many of the newest messages have their status sent again: per conversation, and in
/// total.
const NEWEST_PER_CONVERSATION_MAX: u64 = 64;
const NEWEST_TOTAL_MAX: u64 = 256;
/// How many messages `newest_own` searches for one that the user sent. The search goes backwards
/// from the seq that all other members have confirmed.
const LOOKBACK_MAX: u64 = 1024;

/// For each conversation, the user's newest message that was delivered, and their newest message
/// that was read.
pub(crate) type NewestConfirmed = BTreeMap<ConversationId, SeqRanges>;

/// A query for the messages that members other than `user` received or read during a period.
/// `since` and `until` give the period, as an applied log index for each shard. The answer also
/// says whether the shard has a complete record of that period.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadMissedStatus {
    pub(crate) user: UserId,
    pub(crate) since: Arc<AppliedIndexes>,
    pub(crate) until: Arc<AppliedIndexes>,
}

/// The answer to [`ReadMissedStatus`].
#[derive(Serialize, Deserialize)]
pub(crate) struct StatusChanges {
    pub(crate) affected: SeqRanges,
    /// Whether the replica has a complete record of the period that the query asked about.
    pub(crate) is_tracked: bool,
}

impl ConversationRead for ReadMissedStatus {
    const NAME: &'static str = "session_missed_status";
    type Input = ();
    type Output = StatusChanges;

    fn read(
        &self,
        shard: &LocalShard,
        recent: &RecentChanges,
        id: ConversationId,
        _input: &(),
    ) -> Result<StatusChanges, StoreError> {
        let ranges = recent.cursor_changes(shard.group(), id, &self.user, &self.since, &self.until);
        Ok(StatusChanges {
            affected: ranges,
            is_tracked: recent.covers(shard.group(), &self.since),
        })
    }
}

/// Finds two of the user's own messages: the newest that all other members have received, and the
/// newest that they have all read.
///
/// It finds nothing in two cases:
///
/// - The device has never sent a message in the conversation.
/// - The shard still knows every status change after `since`. The exact changes can then be
///   reported instead.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadNewestConfirmed {
    pub(crate) identity: Identity,
    pub(crate) since: Arc<AppliedIndexes>,
}

impl ConversationRead for ReadNewestConfirmed {
    const NAME: &'static str = "session_newest_confirmed";
    type Input = ();
    type Output = Vec<Seq>;

    fn read(
        &self,
        shard: &LocalShard,
        recent: &RecentChanges,
        id: ConversationId,
        _input: &(),
    ) -> Result<Vec<Seq>, StoreError> {
        let Identity { user, device } = &self.identity;
        if recent.covers(shard.group(), &self.since) || shard.sender_state(id, *device)?.is_none() {
            return Ok(Vec::new());
        }
        let Some(watermarks) = shard.view(id, &[])?.map(|view| view.watermarks()) else {
            return Ok(Vec::new());
        };
        let Some(delivered) = newest_own(shard, user, id, watermarks.delivered(user))? else {
            return Ok(Vec::new());
        };
        let read = match watermarks.read(user) {
            watermark if watermark >= delivered => None,
            watermark => newest_own(shard, user, id, watermark)?,
        };
        Ok(read.into_iter().chain([delivered]).collect())
    }
}

/// Finds two of the user's own messages in each of `conversations`: the newest that all other
/// members have received, and the newest that they have all read.
///
/// `read` names the user and the device. See `ReadNewestConfirmed` for the cases in which nothing
/// is found.
///
/// Returns those messages, and the slots of the conversations whose shards were unavailable.
pub(crate) async fn find_newest_confirmed(
    context: &SessionContext,
    read: &ReadNewestConfirmed,
    conversations: &[ConversationId],
) -> Result<(NewestConfirmed, BTreeSet<u16>), Problem> {
    let all = conversations.iter().map(|id| (*id, ())).collect();
    let result = read_conversations(context, Recency::Monotonic, read, all).await?;
    let mut found = NewestConfirmed::new();
    for (id, seqs) in result.outputs {
        for seq in seqs {
            found.entry(id).or_default().insert(Seq(seq.0.saturating_sub(1)), seq);
        }
    }
    Ok((found, result.unavailable))
}

/// Returns the seq of the newest message that `user` sent. Only the last [`LOOKBACK_MAX`] messages
/// up to `up_to` are searched.
fn newest_own(
    replica: &ShardReader,
    user: &UserId,
    id: ConversationId,
    up_to: Seq,
) -> Result<Option<Seq>, StoreError> {
    let before = Some(up_to.next());
    let direction = Direction::NewestFirst;
    let after = replica.expired_up_to(id)?;
    let range = MessageRange { after, before, limit: LOOKBACK_MAX as usize, direction };
    Ok(find_message(replica, id, range, |message| message.sender == *user)?.map(|own| own.seq))
}

/// Returns the messages whose status is to be sent again. `conversations` yields each conversation
/// with its last seq, the most recently active conversation first.
pub(crate) fn messages_to_report(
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
