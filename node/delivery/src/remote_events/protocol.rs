//! The request and response of the remote event stream, and the selection of a gateway's events.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use chat::{Change, ChangeKind, ConversationId, DeviceId, Member, Message, Seq, UserEvent, UserId};
use serde::{Deserialize, Serialize};
use shard::routing::rpc::{PeerRequest, encoded_len};
use shard::state::{Audience, ShardEvent, ShardListener};

use crate::fanout::{CursorUpdate, Hint, SessionRegistry};

/// `EVENT_BYTES` is the approximate memory of an event without its content. `USER_BYTES` is that of
/// one user id in an event.
const EVENT_BYTES: usize = 384;
const USER_BYTES: usize = 64;

/// A gateway's request for the events that concern its users, starting after a checkpoint in each
/// shard.
///
/// Between polls, the source remembers which users are connected to the gateway (the *user set*).
/// The response is `None` if the source does not have that set, or has a later `version` of it. The
/// gateway must then start a new subscription.
#[derive(Debug, Serialize, Deserialize)]
pub struct Poll {
    /// A random number that identifies the subscription, and with it the set of users whose events
    /// the gateway wants.
    pub(super) subscription: u64,
    /// The number of polls that were sent in this subscription before this one. The poll with
    /// version 0 creates the user set.
    pub(super) version: u64,
    /// All changes to the user set since the last poll that was answered, each as a user and
    /// whether they are connected.
    ///
    /// Because unconfirmed changes are repeated, the gateway can abandon a poll and send a new one,
    /// whether or not the source received the old one.
    pub(super) user_changes: Vec<(UserId, bool)>,
    /// Group ids with their checkpoints.
    pub(super) shards: Vec<(u32, Option<u64>)>,
    /// Whether this is a long poll, for which the source may delay its response until there is an
    /// event.
    pub(super) may_wait: bool,
    /// Always set, and never read: a source applies `user_changes` before it selects events. The
    /// previous release does so only if it is asked to.
    #[serde(default)]
    pub(super) applies_changes_first: bool,
}

impl PeerRequest for Poll {
    const NAME: &'static str = "poll_remote_events";
    type Response = Option<Vec<ShardUpdate>>;
}

/// The part of a response that concerns one shard.
#[derive(Debug, Serialize, Deserialize)]
pub struct ShardUpdate {
    pub(super) group: u32,
    /// The checkpoint that the poll gave for this shard.
    pub(super) after: Option<u64>,
    /// What the shard has applied since that checkpoint, or `None` if the source has no replica of
    /// the shard.
    pub(super) progress: Option<Progress>,
    /// Whether the source's replica lags or is cut off from its group. If so, the gateway should
    /// switch to another source.
    pub(super) is_stale: bool,
}

/// What a shard has applied since a checkpoint.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Progress {
    pub(super) slots: Range<u16>,
    /// The new checkpoint.
    pub(super) index: u64,
    /// The events since the old checkpoint. `None` reports a gap: the source does not have all of
    /// those events.
    pub(super) events: Option<Vec<RemoteEvent>>,
    /// The log index of each event.
    pub(super) event_indexes: Vec<u64>,
}

impl Progress {
    /// Removes everything that the shard applied after `index`, so that the next poll returns it
    /// again. Returns whether any event was removed.
    pub(super) fn truncate(&mut self, index: u64) -> bool {
        let Some(events) = &mut self.events else { return false };
        let kept = self.event_indexes.partition_point(|at| *at <= index);
        events.truncate(kept);
        self.index = self.index.min(index);
        kept < self.event_indexes.len()
    }
}

/// A [`ShardEvent`] whose recipients are narrowed down to the users of one gateway.
///
/// The messages and changes of a channel list no recipients, because the gateway itself knows which
/// of its sessions have subscribed to the channel.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RemoteEvent {
    Message(Arc<Message>, Audience),
    Change(Arc<Change>, Audience),
    Cursor(CursorUpdate, Vec<UserId>),
    Members { conversation: ConversationId, added: Vec<UserId>, removed: Vec<UserId> },
    User(UserId, UserEvent),
    ChannelRead { conversation: ConversationId, user: UserId, device: DeviceId, read: Seq },
    GroupDeleted(ConversationId),
}

impl RemoteEvent {
    /// Converts `event` for a gateway whose connected users are `users`. Returns `None` if that
    /// gateway does not need the event.
    ///
    /// A gateway that has any users gets all changes of membership and visibility, because these
    /// determine whose presence its users may watch. It also gets the events of every channel:
    /// messages, changes such as edits, and the channel's deletion. A session can therefore
    /// subscribe to a channel without a request to the source.
    pub(super) fn select(event: &ShardEvent, users: &BTreeSet<UserId>) -> Option<Self> {
        match event {
            _ if users.is_empty() => None,
            ShardEvent::Message { message, audience } => {
                Some(Self::Message(Arc::clone(message), narrow(audience, users)?))
            }
            ShardEvent::Change { change, audience } => {
                Some(Self::Change(Arc::clone(change), narrow(audience, users)?))
            }
            ShardEvent::Cursors { audience, .. } => {
                let update = CursorUpdate::from_event(event)?;
                let mut recipients: Vec<UserId> = match update.limited_recipients() {
                    Some(few) => {
                        few.into_iter().filter(|it| users.contains(*it)).cloned().collect()
                    }
                    None => members_among(audience, users).into_keys().collect(),
                };
                recipients.retain(|user| update.is_relevant_to(user, true));
                (!recipients.is_empty()).then_some(Self::Cursor(update, recipients))
            }
            ShardEvent::Members { conversation, added, removed } => {
                let added = added.clone();
                let removed = removed.clone();
                Some(Self::Members { conversation: *conversation, added, removed })
            }
            ShardEvent::ChannelRead { conversation, user, device, read }
                if users.contains(user) =>
            {
                let conversation = *conversation;
                let user = user.clone();
                Some(Self::ChannelRead { conversation, user, device: *device, read: *read })
            }
            ShardEvent::GroupDeleted(id) => Some(Self::GroupDeleted(*id)),
            ShardEvent::User { user, event }
                if users.contains(user) || *event == UserEvent::VisibilityChanged =>
            {
                Some(Self::User(user.clone(), event.clone()))
            }
            _ => None,
        }
    }

    /// Posts the event on the gateway.
    pub(super) fn post(self, sink: &dyn ShardListener, sessions: &SessionRegistry) {
        let event = match self {
            Self::Message(message, audience) => {
                ShardEvent::Message { message, audience: Arc::new(audience) }
            }
            Self::Change(change, audience) => {
                ShardEvent::Change { change, audience: Arc::new(audience) }
            }
            Self::Cursor(update, recipients) => {
                return sessions.post_each(&recipients, &Hint::Cursor(Arc::new(update)));
            }
            Self::Members { conversation, added, removed } => {
                ShardEvent::Members { conversation, added, removed }
            }
            Self::User(user, event) => ShardEvent::User { user, event },
            Self::ChannelRead { conversation, user, device, read } => {
                ShardEvent::ChannelRead { conversation, user, device, read }
            }
            Self::GroupDeleted(id) => ShardEvent::GroupDeleted(id),
        };
        sink.on_events(&[event]);
    }
}

/// Returns `audience` with only the members that are in `users`, or `None` if there are none. A
/// channel's audience is always returned, without members.
fn narrow(audience: &Audience, users: &BTreeSet<UserId>) -> Option<Audience> {
    let is_channel = audience.is_channel;
    let members = if is_channel { BTreeMap::new() } else { members_among(audience, users) };
    (is_channel || !members.is_empty()).then(|| Audience {
        kind: audience.kind.clone(),
        members,
        is_channel,
    })
}

/// Returns the members of `audience` who are in `users`. For speed, it iterates over the smaller of
/// the two sets.
fn members_among(audience: &Audience, users: &BTreeSet<UserId>) -> BTreeMap<UserId, Member> {
    let owned = |(user, member): (&UserId, &Member)| (user.clone(), *member);
    let members = &audience.members;
    if members.len() <= users.len() {
        members.iter().filter(|(user, _)| users.contains(*user)).map(owned).collect()
    } else {
        users.iter().filter_map(|user| members.get_key_value(user)).map(owned).collect()
    }
}

/// Returns about how much memory `event` keeps allocated, or `None` if no other node needs it.
pub(super) fn estimated_bytes(event: &ShardEvent) -> Option<usize> {
    let content = match event {
        ShardEvent::Message { message, .. } => message.body.byte_len(),
        ShardEvent::Change { change, audience } => match change.kind {
            // These changes create a new `audience` (a list of members), so count its memory. Other
            // events share their `audience` with earlier events.
            ChangeKind::Added { .. } | ChangeKind::Removed { .. } | ChangeKind::RoleSet { .. } => {
                encoded_len(&**change) + audience.members.len() * USER_BYTES
            }
            _ => encoded_len(&**change),
        },
        ShardEvent::Members { added, removed, .. } => (added.len() + removed.len()) * USER_BYTES,
        ShardEvent::Cursors { .. }
        | ShardEvent::ChannelRead { .. }
        | ShardEvent::GroupDeleted(_)
        | ShardEvent::Expired { .. }
        | ShardEvent::User { .. } => 0,
        _ => return None,
    };
    Some(EVENT_BYTES + content)
}
