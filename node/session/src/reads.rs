//! The queries with which an open session reads one conversation. The queries that read many
//! conversations at once are in [`batch`], [`list`] and [`positions`].
//!
//! Each read checks the user's membership. A removed user gets nothing, and a user who has rejoined
//! gets nothing from the time when they were not a member.

pub(crate) mod batch;
pub(crate) mod list;
pub(crate) mod positions;

use std::collections::BTreeSet;

use chat::{
    Change, ChangeNumber, ConversationId, ConversationView, DeviceId, Message, ReceiptWatermarks,
    Seq, UserId,
};
use delivery::resume::RecentChanges;
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::history::scan::{MessageScan, PAGE_BYTES_MAX, read_change_page};
use shard::read::history::{self, DeliveryStatuses, Direction, MessageRange, SendCounters};
use shard::read::query::{LocalShard, Query, QueryError, QueryServer, Recency, Shards};

use super::deliveries::StoredPage;
use super::status_resend::{ReadMissedStatus, ReadNewestConfirmed};

/// Most messages or changes per read while filling a gap.
const PAGE_SIZE: usize = 64;

/// Registers the queries with which the sessions of other nodes read this node's shards. `recent`
/// is this node's record of recently changed conversations.
pub fn register_queries(server: &QueryServer, recent: &RecentChanges) {
    server.register::<ReadMessages>();
    server.register::<ReadChanges>();
    server.register::<ReadWatermarks>();
    server.register::<ReadOwnMessages>();
    server.register::<ReadDeviceIds>();
    server.register::<ReadSenderView>();
    list::register_queries(server, recent);
    positions::register_queries(server, recent);
    batch::register::<ReadMissedStatus>(server, recent);
    batch::register::<ReadNewestConfirmed>(server, recent);
}

/// Returns whether a read failed because of a storage error, so that a retry would not help.
pub(crate) fn is_permanent(problem: &Problem) -> bool {
    problem.code == ProblemCode::Internal
}

/// Reads the next messages that `user` may see. Returns `None` if they are not a member.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadMessages {
    pub(crate) id: ConversationId,
    pub(crate) user: UserId,
    pub(crate) after: Seq,
    /// Whether to also read the delivery statuses of the messages.
    pub(crate) with_status: bool,
}

impl Query for ReadMessages {
    const NAME: &'static str = "session_messages";
    type Output = Option<StoredPage>;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Option<StoredPage>, QueryError> {
        let Some(head) = shard.head(self.id)? else { return Ok(None) };
        let Some(member) = shard.member(self.id, &self.user)? else { return Ok(None) };
        let mut visible_from = head.deliverable_from(&member);
        let after = self.after.max(Seq(visible_from.0 - 1)).max(head.imported);
        let before = Some(head.last_seq.next());
        let imported = head.imported;
        let range =
            MessageRange { after, before, limit: PAGE_SIZE, direction: Direction::OldestFirst };
        let MessageScan { messages, patches, .. } =
            MessageScan::read_page(shard, self.id, range, head.has_patches(), PAGE_BYTES_MAX)?;
        let first = messages.first().map_or(head.last_seq.next(), |first| first.seq);
        if first.0 - 1 > after.0 {
            // The page starts later than requested, because messages have expired since `head` was
            // read above. Advance `visible_from` past the expired messages.
            visible_from = visible_from.max(shard.expired_up_to(self.id)?.next().min(first));
        }
        let statuses = if self.with_status {
            Box::new(DeliveryStatuses::read(shard, &messages)?)
        } else {
            Box::default()
        };
        Ok(Some(StoredPage { messages, patches, statuses, visible_from, imported }))
    }
}

/// Reads the next changes that `user` may see. Returns `None` if they are not a member.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadChanges {
    pub(crate) id: ConversationId,
    pub(crate) user: UserId,
    pub(crate) after: ChangeNumber,
}

impl Query for ReadChanges {
    const NAME: &'static str = "session_changes";
    type Output = Option<Vec<Change>>;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Option<Vec<Change>>, QueryError> {
        let Some(head) = shard.head(self.id)? else { return Ok(None) };
        let Some(member) = shard.member(self.id, &self.user)? else { return Ok(None) };
        let last_hidden = history::changes_visible_from(&head.kind, &member).0.saturating_sub(1);
        let after = self.after.max(ChangeNumber(last_hidden));
        let mut changes = read_change_page(shard, self.id, after, PAGE_SIZE)?;
        changes.retain(|change| change.number <= head.last_change);
        Ok(Some(changes))
    }
}

/// Reads how far all members have received and read a conversation, if it exists and is not a
/// channel.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadWatermarks {
    pub(crate) id: ConversationId,
}

impl Query for ReadWatermarks {
    const NAME: &'static str = "session_floors";
    type Output = Option<ReceiptWatermarks>;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Option<ReceiptWatermarks>, QueryError> {
        let view = shard.view(self.id, &[])?.filter(|view| !view.head.is_channel());
        Ok(view.map(|view| view.watermarks()))
    }
}

/// Reads at most `limit` of the newest messages with a seq above `after` and up to `up_to`. The
/// caller uses them to report the status of the messages that `user` sent.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadOwnMessages {
    pub(crate) id: ConversationId,
    pub(crate) user: UserId,
    pub(crate) after: Seq,
    pub(crate) up_to: Seq,
    pub(crate) limit: usize,
}

/// The result of [`ReadOwnMessages`].
#[derive(Serialize, Deserialize)]
pub(crate) struct OwnMessages {
    /// The user's messages in ascending order, without their bodies.
    pub(crate) messages: Vec<Message>,
    /// The number of messages read, from any sender.
    pub(crate) read_count: usize,
    /// The seq of the oldest message that was read, if the read stopped before the start of the
    /// range. `None` if the range has no earlier message.
    pub(crate) stopped_at: Option<Seq>,
    /// The conversation as the user sees it. It is set only if `messages` is not empty.
    pub(crate) view: Option<ConversationView>,
}

impl Query for ReadOwnMessages {
    const NAME: &'static str = "session_own_messages";
    type Output = OwnMessages;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<OwnMessages, QueryError> {
        let before = Some(self.up_to.next());
        let direction = Direction::NewestFirst;
        let after = self.after.max(shard.expired_up_to(self.id)?);
        let range = MessageRange { after, before, limit: self.limit, direction };
        let MessageScan { mut messages, is_partial, .. } =
            MessageScan::read(shard, self.id, range, PAGE_BYTES_MAX)?;
        let read_count = messages.len();
        let stopped_at = messages.last().filter(|_| is_partial).map(|it| it.seq);
        messages.retain(|message| message.sender == self.user);
        messages.reverse();
        messages.iter_mut().for_each(|message| message.body = chat::Body::default());
        let view = if messages.is_empty() { None } else { shard.view(self.id, &[&self.user])? };
        Ok(OwnMessages { messages, read_count, stopped_at, view })
    }
}

/// Returns the conversation as `user` sees it, or `None` if `user` has never sent a message in it.
///
/// # Errors
/// If the conversation's shard cannot be read.
pub(crate) async fn read_sender_view(
    shards: &Shards,
    id: ConversationId,
    user: &UserId,
) -> Result<Option<ConversationView>, Problem> {
    // The query below checks whether any of the user's devices has sent a message. Read the list of
    // devices linearizably, because a stale list could lack the device that sent one. If the list
    // cannot be read, the query reads the conversation's row of every device instead.
    let devices =
        shards.query_with(Recency::Linearizable, ReadDeviceIds { user: user.clone() }).await;
    let devices = devices.ok().flatten();
    shards.query(ReadSenderView { id, user: user.clone(), devices }).await
}

#[derive(Serialize, Deserialize)]
struct ReadDeviceIds {
    user: UserId,
}

impl Query for ReadDeviceIds {
    const NAME: &'static str = "session_device_ids";
    type Output = Option<BTreeSet<DeviceId>>;

    fn slot(&self) -> u16 {
        self.user.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        Ok(history::device_ids(shard, &self.user)?)
    }
}

#[derive(Serialize, Deserialize)]
struct ReadSenderView {
    id: ConversationId,
    user: UserId,
    devices: Option<BTreeSet<DeviceId>>,
}

impl Query for ReadSenderView {
    const NAME: &'static str = "session_sender_view";
    type Output = Option<ConversationView>;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Option<ConversationView>, QueryError> {
        let found =
            SendCounters::read_with_view(shard, self.id, &self.user, self.devices.as_ref())?;
        Ok(found.filter(|(_, counters)| counters.total() > 0).map(|(view, _)| view))
    }
}
