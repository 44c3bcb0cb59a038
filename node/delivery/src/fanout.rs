//! Fan-out: turns shard events into *hints*, which are in-memory notifications for the sessions
//! connected to this node.
//!
//! For the replicas that this node serves, the events arrive on their Raft threads. For all other
//! shards, they come from the [remote event stream](super::remote_events). This code never blocks.
//! If a session's mailbox is full, the hint is dropped and its conversation is marked as lagging.
//! The session then catches up from history, because the log is the source of truth.
//!
//! The hints of a direct conversation or a group go to its members' sessions. The hints of a
//! channel go to the sessions that have subscribed to it.

mod channels;
mod cursor_update;
mod delivery;
mod mailbox;
mod registry;

use std::ops::Range;
use std::sync::Arc;
use std::sync::LazyLock;

use chat::{Change, ConversationId, DeviceId, EntryFlags, MessageId, Seq, UserEvent, UserId};
use metrics::{Counter, counter};
use proto::ProblemCode;
use serde::{Deserialize, Serialize};
use shard::state::{Audience, ShardEvent, ShardListener};

pub use cursor_update::CursorUpdate;
pub use delivery::SharedMessage;
pub use mailbox::MailboxLag;
pub use registry::HINTS_MAX;
pub use registry::MailboxConfig;
pub(crate) use registry::UserChanges;
pub use registry::{Mailbox, SessionRegistry};

/// A best-effort notification to a session. A lost hint never loses a message.
#[derive(Debug, Clone)]
pub enum Hint {
    /// A message was stored in a conversation of the session's user.
    Message(Arc<SharedMessage>),
    /// A change, such as an edit, deletion or reaction, was applied to a conversation of the
    /// session's user.
    Change(Arc<Change>),
    /// A user started or stopped typing.
    Typing(Arc<TypingEvent>),
    /// A user has written more of an unfinished message.
    Partial(Arc<PartialMessage>),
    /// A member's delivered or read cursor advanced.
    Cursor(Arc<CursorUpdate>),
    /// The user's read marker in a channel advanced.
    ChannelRead(Arc<ReadMarker>),
    /// The user pinned, archived or muted a conversation, or undid that.
    Flags(Arc<EntryFlags>),
    /// The user deleted a conversation's history for themselves, or the conversation's "marked as
    /// unread" flag changed for them.
    Private(ConversationId, chat::PrivateChange),
    /// The user's membership in this conversation may have changed: they were added, or their
    /// conversation list changed.
    MembershipChanged(ConversationId),
    /// The user was removed from this conversation, so nothing more from it may be delivered.
    Removed(ConversationId),
}

impl Hint {
    /// Returns the conversation to catch up on if this hint is dropped.
    pub fn conversation(&self) -> Option<ConversationId> {
        match self {
            Self::Message(delivery) => Some(delivery.message().conversation),
            Self::Change(change) => Some(change.conversation),
            // Typing indicators and partial messages are not stored, so a session cannot catch up
            // on them.
            Self::Typing(_) | Self::Partial(_) => None,
            Self::Cursor(update) => Some(update.conversation),
            Self::ChannelRead(marker) => Some(marker.conversation),
            Self::Flags(flags) => Some(flags.conversation),
            Self::Private(conversation, _)
            | Self::MembershipChanged(conversation)
            | Self::Removed(conversation) => Some(*conversation),
        }
    }
}

/// How far a user has read a channel, and on which device.
#[derive(Debug, PartialEq, Eq)]
pub struct ReadMarker {
    /// The conversation that was read.
    pub conversation: ConversationId,
    /// The device that read it.
    pub device: DeviceId,
    /// The last message that was read.
    pub read: Seq,
}

/// A user started or stopped typing in a conversation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TypingEvent {
    /// Where the user types.
    pub conversation: ConversationId,
    /// Who types.
    pub user: UserId,
    /// Whether typing has started or stopped.
    pub is_typing: bool,
}

/// The whole text so far of a message that a user is still writing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialMessage {
    /// Where the message will be sent.
    pub conversation: ConversationId,
    /// Who writes it.
    pub user: UserId,
    /// The id that the finished message will have.
    pub message_id: MessageId,
    /// The text to show meanwhile.
    pub text: String,
}

/// Turns shard events into hints for the local sessions.
#[derive(Clone)]
pub struct Fanout {
    registry: SessionRegistry,
}

impl Fanout {
    /// Creates a fan-out to the sessions in `registry`.
    pub fn new(registry: SessionRegistry) -> Self {
        Self { registry }
    }

    fn publish_event(&self, event: &ShardEvent) {
        match event {
            ShardEvent::Message { message, audience } => {
                let hint = Hint::Message(Arc::new(SharedMessage::new(
                    Arc::clone(message),
                    Arc::clone(audience),
                )));
                self.post_to_audience(message.conversation, audience, &hint);
            }
            ShardEvent::Change { change, audience } => {
                self.post_to_audience(
                    change.conversation,
                    audience,
                    &Hint::Change(Arc::clone(change)),
                );
            }
            ShardEvent::ChannelRead { conversation, user, device, read } => {
                let marker =
                    ReadMarker { conversation: *conversation, device: *device, read: *read };
                self.registry.post(user, &Hint::ChannelRead(Arc::new(marker)));
            }
            ShardEvent::Cursors { audience, .. } => {
                if let Some(update) = CursorUpdate::from_event(event) {
                    self.publish_cursor_update(&Arc::new(update), audience);
                }
            }
            ShardEvent::Members { conversation, added, removed } => {
                for user in added {
                    self.registry.post(user, &Hint::MembershipChanged(*conversation));
                }
                for user in removed {
                    planted::bug!(FanoutToRemovedMember => continue);
                    self.registry.remove_member(*conversation, user);
                }
            }
            ShardEvent::GroupDeleted(id) => self.registry.remove_subscribers(*id),
            ShardEvent::AssetDeleted(_)
            | ShardEvent::FirstUnexpiredMessage(_)
            | ShardEvent::Expired { .. }
            | ShardEvent::PushStateChanged(_) => {}
            ShardEvent::User { user, event } => self.publish_user_event(user, event),
        }
    }

    fn post_to_audience(&self, conversation: ConversationId, audience: &Audience, hint: &Hint) {
        if audience.is_channel {
            self.registry.post_to_subscribers(conversation, hint)
        } else {
            self.registry.post_all(&audience.members, hint)
        }
    }

    fn publish_cursor_update(&self, update: &Arc<CursorUpdate>, audience: &Audience) {
        let hint = Hint::Cursor(Arc::clone(update));
        match update.limited_recipients() {
            Some(users) => users.into_iter().for_each(|user| self.registry.post(user, &hint)),
            None => self.registry.post_all(&audience.members, &hint),
        }
    }

    fn publish_user_event(&self, user: &UserId, event: &UserEvent) {
        self.registry.profile_cache().on_event(user, event);
        match event {
            UserEvent::SessionEnded { device }
            | UserEvent::SessionOpened { evicted: Some(device), .. } => {
                self.registry.end_device_sessions(user, *device)
            }
            UserEvent::PasswordChanged { ended } | UserEvent::SignedOut { ended } => {
                ended.iter().for_each(|device| self.registry.end_device_sessions(user, *device));
            }
            UserEvent::StateChanged { state: chat::AccountState::Suspended } => {
                self.registry.end_user_sessions(user, ProblemCode::Suspended);
            }
            UserEvent::Deleted { .. } => {
                self.registry.end_user_sessions(user, ProblemCode::SessionEnded)
            }
            UserEvent::AddedToList { conversation, .. }
            | UserEvent::BacklogListed { conversation } => {
                self.registry.post(user, &Hint::MembershipChanged(*conversation));
            }
            UserEvent::RemovedFromList { conversation } => {
                planted::bug!(FanoutToRemovedMember => return);
                self.registry.post(user, &Hint::MembershipChanged(*conversation));
            }
            UserEvent::FlagsChanged(flags) => {
                self.registry.post(user, &Hint::Flags(Arc::new(*flags)))
            }
            UserEvent::PrivateChange(conversation, change) => {
                self.registry.post(user, &Hint::Private(*conversation, *change));
            }
            UserEvent::Created
            | UserEvent::ProfileChanged
            | UserEvent::SettingsChanged
            | UserEvent::StateChanged { .. }
            | UserEvent::VisibilityChanged
            | UserEvent::CleanupPending
            | UserEvent::SessionOpened { .. }
            | UserEvent::PushAdded { .. }
            | UserEvent::PushRemoved { .. } => {}
        }
    }
}

impl ShardListener for Fanout {
    fn on_state_replaced(&self, slots: Range<u16>) {
        self.registry.profile_cache().remove_slots(&slots);
        self.registry.mark_slots_lagging(&slots);
    }

    fn on_events(&self, events: &[ShardEvent]) {
        if self.registry.is_empty() {
            return;
        }
        for event in events {
            if let Some(counter) = fanout_counter(event) {
                counter.increment(1);
                self.publish_event(event);
            }
        }
    }
}

static FANOUT_EVENTS: LazyLock<[Counter; 5]> = LazyLock::new(|| {
    let labels = ["message", "change", "cursors", "members", "user"];
    labels.map(|kind| counter!("synod_fanout_events_total", "kind" => kind))
});

/// Returns the metric that counts the fan-out of this kind of event, or `None` if such events are
/// not sent to sessions.
fn fanout_counter(event: &ShardEvent) -> Option<&'static Counter> {
    let index = match event {
        ShardEvent::Message { .. } => 0,
        ShardEvent::Change { .. } => 1,
        ShardEvent::Cursors { .. } | ShardEvent::ChannelRead { .. } => 2,
        ShardEvent::Members { .. } | ShardEvent::GroupDeleted(_) => 3,
        ShardEvent::User { .. } => 4,
        ShardEvent::AssetDeleted(_)
        | ShardEvent::FirstUnexpiredMessage(_)
        | ShardEvent::Expired { .. }
        | ShardEvent::PushStateChanged(_) => return None,
    };
    Some(&FANOUT_EVENTS[index])
}

#[cfg(test)]
mod tests;
