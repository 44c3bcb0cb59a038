//! The result of applying a user command: the outcome, the event and the rows to write.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::{DeviceId, UserId};
use crate::outcome::Outcome;
use crate::push::PushId;
use crate::slot::ConversationId;
use crate::state::{AccountState, ListTarget, PrivateChange};

/// The result of applying a [`UserCommand`](crate::UserCommand).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserApplyResult {
    /// The response to the proposer.
    pub outcome: Outcome,
    /// The event to publish to subscribers, if any.
    pub event: Option<UserEvent>,
    /// The rows to persist.
    pub writes: UserWriteSet,
}

/// The rows of a user that a command changed. The row of a device that no longer exists must be
/// deleted.
///
/// To find changes to the conversation list, the caller compares [`User::list`](crate::User::list) and the prefetched
/// entries with the values that it had read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserWriteSet {
    /// Whether the account row changed.
    pub account: bool,
    /// Whether the settings row changed.
    pub settings: bool,
    /// Whether the avatar changed. Unless it was removed, the caller takes the new image from the
    /// command.
    pub avatar: bool,
    /// The devices whose rows changed.
    pub devices: BTreeSet<DeviceId>,
    /// The conversation whose list entry changed. This is not set if only the entry's `notified`
    /// seq changed, which records how far push notifications cover the conversation.
    pub list_entry: Option<ConversationId>,
    /// Whether [`User::cleanup`](crate::User::cleanup) changed. That field is stored in the account row.
    pub cleanup: bool,
    /// The users whose block list entries changed.
    pub blocks: BTreeSet<UserId>,
    /// The changed rows of push registrations.
    pub push: PushWriteSet,
}

/// The push rows that a command changed. The row of an item that no longer exists must be deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PushWriteSet {
    /// The changed registrations.
    pub registrations: BTreeSet<PushId>,
    /// The changed notifications, by registration and number.
    pub notifications: BTreeSet<(PushId, u64)>,
    /// The changed last-notified seqs, by registration and conversation.
    pub notified_seqs: BTreeSet<(PushId, ConversationId)>,
    /// The changed dead letters, by registration and number.
    pub dead_letters: BTreeSet<(PushId, u64)>,
}

/// An event concerning a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserEvent {
    /// The account was created.
    Created,
    /// The set of users who may see this user's presence changed.
    VisibilityChanged,
    /// The user started or stopped hiding their read receipts.
    SettingsChanged,
    /// The display name, the avatar or the custom data changed.
    ProfileChanged,
    /// The account was suspended, or its suspension was lifted.
    StateChanged {
        /// The new state.
        state: AccountState,
    },
    /// A device signed in.
    SessionOpened {
        /// The device.
        device: DeviceId,
        /// The device whose session was ended to make room for the new session, if any.
        evicted: Option<DeviceId>,
    },
    /// All sessions were ended.
    SignedOut {
        /// The devices that had one.
        ended: BTreeSet<DeviceId>,
    },
    /// A device's session ended, so its tokens are no longer valid.
    SessionEnded {
        /// The device.
        device: DeviceId,
    },
    /// The password was replaced.
    PasswordChanged {
        /// The devices whose sessions ended as a result.
        ended: BTreeSet<DeviceId>,
    },
    /// The account was deleted.
    Deleted {
        /// The devices whose sessions ended as a result.
        ended: BTreeSet<DeviceId>,
    },
    /// [`User::cleanup`](crate::User::cleanup) changed and has pending work. Published by the caller of [`apply_user`](crate::apply_user).
    CleanupPending,
    /// A conversation was added to the list.
    AddedToList {
        /// The added conversation.
        conversation: ConversationId,
        /// The peer or group that the conversation is with.
        to: ListTarget,
    },
    /// A conversation was removed from the list.
    RemovedFromList {
        /// The removed conversation.
        conversation: ConversationId,
    },
    /// The user pinned, unpinned, archived or unarchived a conversation, or set its notification
    /// level.
    FlagsChanged(EntryFlags),
    /// The user has deleted a conversation's history for themselves, or has set or cleared its
    /// unread mark. This event is published by the conversation's shard, not by the user's shard.
    PrivateChange(ConversationId, PrivateChange),
    /// A device may be missing messages or changes of a conversation.
    ///
    /// This event is published when a new summary in the conversation's list entry shows that a
    /// device is behind. It is also published when a dormant list entry is woken because its
    /// conversation changed.
    BacklogListed {
        /// The conversation.
        conversation: ConversationId,
    },
    /// A push registration was added.
    PushAdded {
        /// The registration's id.
        push: PushId,
    },
    /// A push registration was removed.
    PushRemoved {
        /// The registration's id.
        push: PushId,
    },
}

/// The flags of one entry after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryFlags {
    /// The listed conversation.
    pub conversation: ConversationId,
    /// [`ConversationListEntry::pinned`](crate::ConversationListEntry::pinned).
    pub pinned: bool,
    /// [`ConversationListEntry::archived`](crate::ConversationListEntry::archived).
    pub archived: bool,
    /// [`ConversationListEntry::muted`](crate::ConversationListEntry::muted).
    pub muted: bool,
    /// [`ConversationListEntry::mentions_only`](crate::ConversationListEntry::mentions_only).
    #[serde(default)]
    pub mentions_only: bool,
}
