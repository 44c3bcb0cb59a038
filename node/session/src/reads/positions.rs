//! Reads a device's position in conversations.

use std::future::ready;
use std::sync::Arc;

use auth::tokens::Identity;
use chat::{
    ChangeNumber, ConversationHead, ConversationId, Cursor, DeviceId, Member, Seq, Timestamp,
};
use delivery::resume::{AppliedIndexes, RecentChanges};
use proto::Problem;
use serde::{Deserialize, Serialize};
use shard::read::history::{self, DeviceStart, MessageRange};
use shard::read::query::{
    LocalShard, Query, QueryError, QueryServer, Recency, ShardRequest, Shards,
};
use shard::state::ShardReader;
use store::StoreError;

use super::batch::{self, ConversationRead};
use crate::SessionContext;
use crate::deliveries::DevicePosition;
use crate::protocol::Watermarks;

pub(super) fn register_queries(server: &QueryServer, recent: &RecentChanges) {
    let for_coverage = recent.clone();
    server
        .register_with(move |read: IsTracked, shard| ready(Ok(read.answer(&shard, &for_coverage))));
    server.register::<ReadStart>();
    server.register::<ReadPosition>();
    batch::register::<ReadLastSeqs>(server, recent);
    batch::register::<ReadPositions>(server, recent);
    batch::register::<ReadChannelPositions>(server, recent);
}

#[derive(Serialize, Deserialize)]
struct IsTracked {
    slot: u16,
    since: AppliedIndexes,
}

impl ShardRequest for IsTracked {
    const NAME: &'static str = "session_is_tracked";
    type Output = bool;

    fn target_slot(&self) -> u16 {
        self.slot
    }
}

impl IsTracked {
    fn answer(&self, shard: &LocalShard, recent: &RecentChanges) -> bool {
        recent.covers(shard.group(), &self.since)
    }
}

/// Returns whether the shard of `slot` has a complete record of what has changed after the log
/// indexes `since`. Reads no rows.
///
/// # Errors
/// If no replica of the shard answers.
pub(crate) async fn is_tracked(
    context: &SessionContext,
    slot: u16,
    since: AppliedIndexes,
) -> Result<bool, Problem> {
    let read = IsTracked { slot, since };
    let answer = |shard: LocalShard| ready(Ok(read.answer(&shard, &context.recent_activity)));
    context.shards.call(Recency::Monotonic, &read, answer).await
}

/// Reads the last seq of a conversation, if it exists.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadLastSeqs {}

impl ConversationRead for ReadLastSeqs {
    const NAME: &'static str = "session_last_seqs";
    type Input = ();
    type Output = Option<Seq>;

    fn read(
        &self,
        shard: &LocalShard,
        _recent: &RecentChanges,
        id: ConversationId,
        _input: &(),
    ) -> Result<Option<Seq>, StoreError> {
        Ok(shard.head(id)?.map(|head| head.last_seq))
    }
}

/// Reads a device's position in a conversation, unless the conversation has not changed after
/// `since`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadPositions {
    pub(crate) identity: Identity,
    pub(crate) since: Option<Arc<AppliedIndexes>>,
    /// Whether the position in a channel is needed even if the channel has not changed.
    pub(crate) with_channels: bool,
}

/// The input of [`ReadPositions`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PositionRequest {
    /// Whether the position is needed even if the conversation has not changed.
    pub(crate) is_required: bool,
    /// The point in the conversation from which this device is sent messages.
    pub(crate) start: DeviceStart,
    /// See [`DevicePosition::skip_own_until`].
    pub(crate) skip_own_until: Seq,
}

/// The output of [`ReadPositions`].
#[derive(Serialize, Deserialize)]
pub(crate) struct PositionResponse {
    /// The position and the time of the last activity. `None` if the conversation is unchanged, or
    /// if the user is not a member.
    pub(crate) position: Option<(DevicePosition, Timestamp)>,
    /// Whether the shard's record of recent changes reaches back far enough to tell whether the
    /// conversation has changed.
    pub(crate) is_tracked: bool,
}

impl ConversationRead for ReadPositions {
    const NAME: &'static str = "session_positions";
    type Input = PositionRequest;
    type Output = PositionResponse;

    fn read(
        &self,
        shard: &LocalShard,
        recent: &RecentChanges,
        id: ConversationId,
        request: &PositionRequest,
    ) -> Result<PositionResponse, StoreError> {
        let since = self.since.as_deref();
        let user = &self.identity.user;
        let has_changed =
            since.and_then(|since| recent.has_changed(shard.group(), since, id, user));
        let is_needed = has_changed != Some(false)
            || request.is_required
            || (self.with_channels && shard.head(id)?.is_some_and(|head| head.is_channel()));
        let mut found =
            if is_needed { position(shard, &self.identity, id, request.start)? } else { None };
        if let Some((position, _)) = found.as_mut().filter(|(it, _)| !it.is_channel) {
            position.skip_own_until = request.skip_own_until;
            position.next = skip_own_messages(shard, self.identity.device, id, position)?;
        }
        Ok(PositionResponse { position: found, is_tracked: has_changed.is_some() })
    }
}

/// Reads a device's position in a channel. Returns `None` if the user is not a member.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadChannelPositions {
    pub(crate) identity: Identity,
}

impl ConversationRead for ReadChannelPositions {
    const NAME: &'static str = "session_channel_positions";
    type Input = ();
    type Output = Option<DevicePosition>;

    fn read(
        &self,
        shard: &LocalShard,
        _recent: &RecentChanges,
        id: ConversationId,
        _input: &(),
    ) -> Result<Option<DevicePosition>, StoreError> {
        let Some((mut position, _)) = position(shard, &self.identity, id, DeviceStart::default())?
        else {
            return Ok(None);
        };
        let user = &self.identity.user;
        let Some(view) = shard.view(id, &[user])? else { return Ok(None) };
        let Some(news_after) = view.news_after(user) else { return Ok(None) };
        let read = view.user_progress(user).read.max(news_after);
        position.next = position.next.max(news_after.next());
        position.cursor = Watermarks { delivered: read, read };
        Ok(Some(position))
    }
}

/// Reads the device's position in one conversation. Returns `None` if the user is not a member.
///
/// If `has_position` is set, the connection already tracks the conversation and knows where the
/// device starts in it. The user's shard then need not be read.
///
/// # Errors
/// If a shard cannot be read.
pub(crate) async fn read_position(
    shards: &Shards,
    identity: Identity,
    id: ConversationId,
    has_position: bool,
) -> Result<Option<DevicePosition>, Problem> {
    let start = if has_position {
        DeviceStart::default()
    } else {
        shards.query(ReadStart { identity: identity.clone(), id }).await?
    };
    shards.query(ReadPosition { identity, id, start }).await
}

/// A query that reads the point from which a device is sent the messages of one conversation.
#[derive(Serialize, Deserialize)]
struct ReadStart {
    identity: Identity,
    id: ConversationId,
}

impl Query for ReadStart {
    const NAME: &'static str = "session_start_seq";
    type Output = DeviceStart;

    fn slot(&self) -> u16 {
        self.identity.user.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<DeviceStart, QueryError> {
        let Identity { user, device } = &self.identity;
        let Some(device) = shard.device(user, *device)? else { return Ok(DeviceStart::default()) };
        let seq = device.start_seq(self.id, shard.list_entry(user, self.id)?.as_ref());
        Ok(DeviceStart::new(seq, device.created_at))
    }
}

#[derive(Serialize, Deserialize)]
struct ReadPosition {
    identity: Identity,
    id: ConversationId,
    start: DeviceStart,
}

impl Query for ReadPosition {
    const NAME: &'static str = "session_position";
    type Output = Option<DevicePosition>;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Option<DevicePosition>, QueryError> {
        Ok(position(shard, &self.identity, self.id, self.start)?.map(|(position, _)| position))
    }
}

/// Reads the device's position and the time of the last activity. Returns `None` if the user is not
/// a member.
fn position(
    replica: &ShardReader,
    identity: &Identity,
    id: ConversationId,
    start: DeviceStart,
) -> Result<Option<(DevicePosition, Timestamp)>, StoreError> {
    let Some(member) = replica.member(id, &identity.user)? else { return Ok(None) };
    let Some(head) = replica.head(id)? else { return Ok(None) };
    let visible_from = head.deliverable_from(&member);
    let start = start.resolve(replica, id, &identity.user, head.last_seq)?;
    let cursor = replica.cursor(id, identity.device)?;
    let cursor = cursor.unwrap_or_else(|| Cursor::new(identity.user.clone()));
    let is_channel = head.is_channel();
    let mut next_change = if is_channel {
        history::changes_visible_from(&head.kind, &member)
    } else {
        first_missing_change(replica, id, &head, &member, &cursor, start)?
    };
    planted::bug!(OfflineChangesSkipped if !is_channel => next_change = head.last_change.next());
    // Delivery to the device starts after the latest of three points: its confirmed cursor, the
    // last message that existed when it signed in, and the last imported message.
    let mut received = cursor.delivered.max(start).max(head.imported);
    planted::bug!(OfflineMessagesSkipped => received = head.last_seq);
    let position = DevicePosition {
        is_encrypted: head.encryption.is_some(),
        kind: Arc::new(head.kind),
        is_channel,
        visible_from,
        next: received.next().max(visible_from),
        last: head.last_seq,
        skip_own_until: Seq(0),
        cursor: Watermarks { delivered: cursor.delivered, read: cursor.read },
        next_change,
        last_change: head.last_change,
        confirmed_change: cursor.changes,
        is_marked_unread: member.marked_unread,
    };
    Ok(Some((position, head.last_at)))
}

/// Returns the number of the first change (such as an edit or a reaction) that the device does not
/// have.
///
/// That is the change after the last one that the device confirmed, but not earlier than the change
/// that added the member.
///
/// A device that has never confirmed a change also skips the changes that were made before the
/// message `start`, which was the last message when the device signed in. To find where those
/// changes end, the function must read from the replica. It returns without reading if the
/// conversation cannot have any such changes.
fn first_missing_change(
    replica: &ShardReader,
    id: ConversationId,
    head: &ConversationHead,
    member: &Member,
    cursor: &Cursor,
    start: Seq,
) -> Result<ChangeNumber, StoreError> {
    let mut next = cursor.changes.next().max(member.joined_change);
    if cursor.changes > ChangeNumber(0) || start == Seq(0) || next > head.last_change {
        return Ok(next);
    }
    // Each change records the seq of the message that it follows, and these seqs never decrease. So
    // a binary search finds the first change that was not made before `start`.
    let mut end = head.last_change.next();
    while next < end {
        let middle = ChangeNumber(next.0 + (end.0 - next.0) / 2);
        let change = replica.changes(id, ChangeNumber(middle.0 - 1), 1)?.pop();
        if change.is_some_and(|change| change.after < start) {
            next = middle.next()
        } else {
            end = middle
        }
    }
    Ok(next)
}

/// Skips the consecutive messages from this device that start at `position.next`, and returns the
/// first seq after them.
///
/// It uses a binary search, so that it need not read all of these messages, however many there are.
/// A message's `order` counts the messages from its device. So for a message of this device,
/// `seq - order` is the number of earlier messages from other senders. That number stays the same
/// until a message from another sender comes in between, and the search finds the point at which it
/// changes.
fn skip_own_messages(
    replica: &ShardReader,
    device: DeviceId,
    id: ConversationId,
    position: &DevicePosition,
) -> Result<Seq, StoreError> {
    let others_before = |seq: Seq| -> Result<Option<u64>, StoreError> {
        let message = replica.messages(id, MessageRange::single(seq))?.pop();
        let own = message.filter(|message| message.device == device);
        Ok(own.map(|own| own.seq.0 - own.order.0))
    };
    let mut next = position.next;
    let mut end = position.skip_own_until.next();
    if next >= end {
        return Ok(next);
    }
    let Some(others) = others_before(next)? else { return Ok(next) };
    while next < end {
        let middle = Seq(next.0 + (end.0 - next.0) / 2);
        if others_before(middle)? == Some(others) { next = middle.next() } else { end = middle }
    }
    Ok(next)
}
