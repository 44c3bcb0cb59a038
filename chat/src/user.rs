//! The user state machine: an account, its devices and their sessions, its conversation list and
//! its push registrations.
//!
//! Credentials never arrive in plaintext: a password arrives as its slow hash and a refresh token
//! as its digest. A user may also sign in with a token from an *issuer*, which is an external
//! identity provider.

mod block_list;
mod cleanup;
mod conversation_list;
mod profile;
mod push;
mod session;
mod undated_tokens;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::chain::Digest;
use crate::custom::CustomData;
use crate::event::ListTarget;
use crate::id::{DeviceId, UserId};
use crate::number::{ChangeNumber, Seq, Timestamp};
use crate::outcome::{CommitInfo, Outcome, Refusal};
use crate::push::{PushCommand, PushId, PushRegistration};
use crate::slot::ConversationId;

pub use block_list::BlockListEntry;
pub use cleanup::Cleanup;
pub use conversation_list::{
    Adder, ConversationListEntry, EntryFlags, EntrySummary, ListFlag, ListHead, ListIndex,
    ListStart, ListVersion, NotificationLevel, SummaryUpdate, UnreadTotal, UnsolicitedCount,
    WakeId, last_activity,
};
pub use profile::{AccountUpdate, IssuerName, avatar_digest};
pub use push::PushWriteSet;
use session::{
    NO_REFRESH_TOKEN, admit_device, end_all_sessions, end_session, open_session, record_address,
    refresh_session, set_key_package,
};
pub use undated_tokens::{UndatedToken, UndatedTokens};

/// How an account was created. The origin never changes, and a credential of a different origin
/// cannot be used to sign in to the account (decision 0048).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountOrigin {
    /// A person registered it with a password.
    Password,
    /// The application's backend provisioned it.
    Backend,
    /// The account was created by the first token from an issuer. The string is the issuer's `iss`
    /// claim, and is never empty.
    Issuer(String),
}

impl AccountOrigin {
    /// Returns whether tokens from `issuer` can sign in to an account of this origin.
    /// `is_application` is true if `issuer` belongs to the application whose backend provisions
    /// accounts.
    pub fn admits_issuer(&self, issuer: &str, is_application: bool) -> bool {
        match self {
            Self::Password => false,
            Self::Backend => is_application,
            Self::Issuer(own) => own == issuer,
        }
    }

    /// Returns whether the account belongs to the application that uses Synod. `application_issuer`
    /// is that application's token issuer, if it has one.
    pub fn is_application(&self, application_issuer: Option<&str>) -> bool {
        *self == Self::Backend
            || application_issuer.is_some_and(|issuer| self.admits_issuer(issuer, true))
    }
}

/// Whether an account may be used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountState {
    /// The account is in normal use.
    #[default]
    Active,
    /// Nobody can sign in to the account, with any credential, until the suspension is lifted.
    Suspended,
    /// The account is gone for good. Its record remains, so that the id is never used again.
    Deleted,
}

/// A digest of the network address that a sign-in came from. Only compared for equality.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressDigest(pub u64);

/// The state of one user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// How the account was created.
    pub origin: AccountOrigin,
    /// Whether the account may be used.
    pub state: AccountState,
    /// The addresses of the latest password sign-ins, oldest first; at most
    /// [`KNOWN_ADDRESSES_MAX`](crate::limits::KNOWN_ADDRESSES_MAX).
    pub known_addresses: Vec<AddressDigest>,
    /// The password hash, in a text encoding that includes its parameters.
    pub password_hash: String,
    /// When the account was created.
    pub created_at: Timestamp,
    /// The last recorded activity; 0 if there is none.
    pub last_seen: Timestamp,
    /// Whether read receipts are hidden from other users.
    pub hide_read: bool,
    /// Whether presence is hidden from all other users.
    pub hide_presence: bool,
    /// The display name; empty if none is set.
    pub display_name: String,
    /// The digest of the avatar. The image itself is stored in a separate row.
    pub avatar: Option<Digest>,
    /// The application's own data about the user.
    pub custom: Option<CustomData>,
    /// The most recent `name` claim from an issuer's token that has been applied to this account.
    pub issuer_name: Option<IssuerName>,
    /// The devices that were most recently evicted because the user reached the device limit, with
    /// the time of each eviction.
    ///
    /// Only devices that signed in with an issuer's token are recorded, and at most
    /// [`DEVICES_MAX`](crate::limits::DEVICES_MAX) of them.
    pub evicted_devices: BTreeMap<DeviceId, Timestamp>,
    /// The last time that the password was changed, or that a session without a refresh token
    /// ended.
    ///
    /// An issuer's token from before this time can no longer open a session, so a signed-out device
    /// cannot sign in again with its old token.
    pub signed_out_at: Timestamp,
    /// The time at which each undated token was first presented. An undated token is an issuer's
    /// token that does not state when it was issued.
    pub undated_tokens: UndatedTokens,
    /// The last recorded activity of each device. Stored apart from the device rows, which are too
    /// large to rewrite on every update.
    pub device_last_seen: BTreeMap<DeviceId, Timestamp>,
    /// The devices with an open session.
    pub devices: BTreeMap<DeviceId, Device>,
    /// The version and the totals of the user's conversation list.
    pub list: ListHead,
    /// The entries of the user's conversation list that were
    /// [prefetched](UserCommand::list_entries_to_prefetch).
    pub conversations: BTreeMap<ConversationId, ConversationListEntry>,
    /// The user's block list. It has the users who are blocked, and also keeps entries for some
    /// users whose block was lifted.
    pub blocks: BTreeMap<UserId, BlockListEntry>,
    /// The user's push registrations.
    pub pushes: BTreeMap<PushId, PushRegistration>,
    /// The cleanup work that is still pending after sessions ended or the account was deleted.
    pub cleanup: Cleanup,
}

/// One device and its session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// The display name.
    pub name: String,
    /// When its session was opened.
    pub created_at: Timestamp,
    /// The digest of the currently valid refresh token.
    pub refresh_digest: Digest,
    /// The seq after which this device starts to receive messages, for each conversation. This is
    /// the conversation's last seq when the session was opened.
    ///
    /// The map covers the conversations whose entry in the conversation list was live (not dormant)
    /// at that time. To get older messages, the device requests pages of the history. If a
    /// conversation could not be read when the session was opened, its value is
    /// [`Self::START_AT_SIGN_IN`] or [`Self::START_AT_UNDELIVERED`].
    pub start_seqs: BTreeMap<ConversationId, Seq>,
    /// Determines where the device starts in the conversations that are not in `start_seqs`; see
    /// [`Self::start_seq`].
    ///
    /// `None` for a session opened by version 0.1, whose `start_seqs` has every conversation.
    pub list_start: Option<ListStart>,
    /// The version of the conversation list right after this device signed in; 0 if `list_start` is
    /// `None`.
    pub list_version: ListVersion,
    /// The MLS key package with which other members add the device to an encrypted conversation;
    /// empty if it has none.
    #[serde(with = "serde_bytes")]
    pub key_package: Vec<u8>,
    /// Issuer tokens that were issued up to this time are revoked for this device.
    ///
    /// This is the value that [`User::signed_out_at`] had when an issuer's token opened this
    /// session. It is 0 if that value was not set, or if no such token was used.
    ///
    /// A device that signs in with an issuer's token has the same id in every session. The id
    /// therefore cannot tell the tokens of an earlier session from current ones, so this time is
    /// used instead.
    pub tokens_revoked_at: Timestamp,
}

impl Device {
    /// A marker in [`Self::start_seqs`]: the device starts with the first message sent after the
    /// device was created.
    pub const START_AT_SIGN_IN: Seq = Seq(u64::MAX);
    /// Like `START_AT_SIGN_IN`, but the device starts earlier if there are messages that none of
    /// the user's devices has received.
    pub const START_AT_UNDELIVERED: Seq = Seq(u64::MAX - 1);

    /// Returns whether a value of [`Self::start_seqs`] is one of the two markers,
    /// `START_AT_SIGN_IN` or `START_AT_UNDELIVERED`, rather than a real seq.
    pub fn is_deferred_start(start: Seq) -> bool {
        start >= Self::START_AT_UNDELIVERED
    }

    fn new(
        name: &str,
        created_at: Timestamp,
        refresh_digest: Digest,
        start_seqs: &BTreeMap<ConversationId, Seq>,
        list_start: Option<&ListStart>,
    ) -> Self {
        Self {
            name: name.to_owned(),
            created_at,
            refresh_digest,
            start_seqs: start_seqs.clone(),
            list_start: list_start.cloned(),
            list_version: ListVersion(0),
            key_package: Vec::new(),
            tokens_revoked_at: Timestamp(0),
        }
    }

    /// Whether an issuer's token made at `issued_at` belongs to an earlier session of this device.
    pub fn is_revoked(&self, issued_at: Timestamp) -> bool {
        self.tokens_revoked_at > Timestamp(0) && issued_at <= self.tokens_revoked_at
    }
}

/// A command to a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserCommand {
    /// Creates the account.
    Create {
        /// The encoded password hash.
        password_hash: String,
        /// How the account is created.
        origin: AccountOrigin,
    },
    /// Creates or updates an account on behalf of the application's backend.
    ///
    /// Refused with [`Refusal::NameTaken`] if the id belongs to a group or to an account of another
    /// origin. [`CommitInfo::order`] is 1 if the account was created.
    Provision {
        /// The application's token issuer, if it has one. The command may also update an account
        /// that a token of this issuer created.
        application_issuer: Option<String>,
        /// The fields to set.
        update: AccountUpdate,
    },
    /// Creates an empty, suspended account that belongs to the application. This is used to replace
    /// an account that was lost when the cluster's data was repaired.
    CreateSuspended,
    /// Opens a session without a password, at the request of the application or an operator.
    MintSession {
        /// The new device's id, which must be unused.
        device: DeviceId,
        /// The device's display name.
        name: String,
        /// The digest of its refresh token.
        refresh_digest: Digest,
        /// See [`Device::start_seqs`].
        start_seqs: BTreeMap<ConversationId, Seq>,
        /// See [`Device::list_start`].
        list_start: Option<ListStart>,
    },
    /// Ends all sessions and revokes all tokens that an issuer has made so far.
    SignOut {
        /// The hash of a new password; `None` keeps the password.
        password_hash: Option<String>,
    },
    /// Suspends the account or lifts its suspension. Its sessions are kept.
    Suspend {
        /// Whether the account is suspended afterwards.
        suspended: bool,
    },
    /// Updates the account's display name from the `name` claim in an external issuer's token.
    /// [`IssuerName::is_news`] explains when the name changes.
    SetIssuerName(IssuerName),
    /// Records that a client presented an issuer's token that does not state when it was issued.
    /// Needs feature level 3.
    ///
    /// In the outcome, [`CommitInfo::at`] is the time to treat as the token's time of issue.
    RecordUndatedToken(UndatedToken),
    /// Signs a device in with the password.
    OpenSession {
        /// The hash that the password was verified against. The command is refused
        /// ([`Refusal::NotAllowed`]) if the account's hash has changed by the time the command is
        /// applied.
        password_hash: String,
        /// Where the sign-in came from.
        address: AddressDigest,
        /// The new device's id, which must be unused.
        device: DeviceId,
        /// The device's display name.
        name: String,
        /// The digest of its refresh token.
        refresh_digest: Digest,
        /// See [`Device::start_seqs`].
        start_seqs: BTreeMap<ConversationId, Seq>,
        /// See [`Device::list_start`].
        list_start: Option<ListStart>,
    },
    /// Rotates a refresh token.
    RefreshSession {
        /// The device that owns the token.
        device: DeviceId,
        /// The digest of the presented token.
        old: Digest,
        /// The digest of the token that replaces the presented one.
        new: Digest,
    },
    /// Ends a device's session.
    EndSession {
        /// The device to sign out.
        device: DeviceId,
    },
    /// Adds a conversation to the user's conversation list. Sent from the outbox of the
    /// conversation's shard.
    AddToList {
        /// The conversation to add.
        conversation: ConversationId,
        /// The peer or group that the conversation is with.
        to: ListTarget,
        /// The number of the conversation's change that added the user as a member. It is 0 if
        /// there was no such change, or if the number is unknown.
        joined: ChangeNumber,
        /// Whether to count the addition in [`ListHead::unsolicited`]. See `adder` for an
        /// exception.
        is_unsolicited: bool,
        /// Who added the user, if `is_unsolicited` is set. Needs feature level 3.
        ///
        /// The same addition can reach the list twice: directly from the node that proposed it, and
        /// through the outbox of the conversation's shard. Both commands name the adder, they may
        /// arrive in either order, and one of them may not arrive at all. To count the addition
        /// exactly once, a command with an adder is counted as unsolicited only if it creates the
        /// list entry.
        ///
        /// A command without an adder keeps the behavior of version 0.2, in which only the
        /// proposer's command was counted. It is counted even if the list already has the entry.
        adder: Option<Adder>,
    },
    /// Stores a summary of a conversation in its list entry. The entry becomes dormant: requests
    /// use the summary instead of looking up the conversation.
    ///
    /// Refused with [`Refusal::NotAllowed`] if the summary may be out of date.
    UpdateSummary {
        /// The conversation.
        conversation: ConversationId,
        /// The conversation's current state, as it concerns this user.
        update: SummaryUpdate,
    },
    /// Tells a list entry that its conversation has changed, so the summary stored in the entry is
    /// outdated. The entry becomes live, which means that requests look up the conversation instead
    /// of using the summary. Needs feature level 3.
    WakeEntry {
        /// The conversation.
        conversation: ConversationId,
        /// Identifies the change of the conversation that caused this command. With this id, a
        /// repeated command is recognized and has no effect.
        wake: WakeId,
    },
    /// Discards the summary in a conversation list entry, and the entry's record of when the user
    /// joined.
    ///
    /// This is used for a deleted user, and when either the conversation or the list has been
    /// rolled back to an earlier state.
    DiscardSummary {
        /// The conversation.
        conversation: ConversationId,
    },
    /// Removes a conversation from the list. Sent from the outbox of the conversation's shard.
    RemoveFromList {
        /// The conversation to remove.
        conversation: ConversationId,
        /// A change number of the conversation as of which the user is known not to have been a
        /// member.
        ///
        /// If a later change has added the user again, the list entry is kept. The value 0 removes
        /// the entry unconditionally.
        left: ChangeNumber,
    },
    /// Sets which messages of a listed conversation notify the user.
    SetNotifications {
        /// The conversation.
        conversation: ConversationId,
        /// The new level. [`NotificationLevel::Mentions`] needs feature level 3.
        level: NotificationLevel,
        /// The conversation's last seq. If the new level allows more notifications than the old
        /// one, they are sent only for messages after this seq.
        last_seq: Seq,
    },
    /// Pins or archives a conversation on the user's list, or undoes that.
    SetListFlag {
        /// The conversation.
        conversation: ConversationId,
        /// Which flag to set.
        flag: ListFlag,
        /// Its new value.
        on: bool,
    },
    /// Records that a conversation has imported messages from this user, so that exporting or
    /// erasing the user's data finds the conversation even though the user is not a member.
    RecordParticipation {
        /// The conversation.
        conversation: ConversationId,
    },
    /// Moves the user's devices and push registrations back to `last_seq` in one conversation, if
    /// they are ahead of it. Used after the conversation has lost its latest messages in a repair.
    Rewind {
        /// The conversation.
        conversation: ConversationId,
        /// Its last seq.
        last_seq: Seq,
    },
    /// Updates the block list. Sent from the outbox of the direct conversation's shard.
    ListBlock {
        /// The user who was blocked or unblocked.
        other: UserId,
        /// The new entry.
        entry: BlockListEntry,
    },
    /// Changes the user's settings.
    Configure {
        /// Whether to hide read receipts from other users.
        hide_read: bool,
    },
    /// Hides the user's presence from all other users, or shows it to contacts again.
    HidePresence {
        /// Whether to hide it.
        hidden: bool,
    },
    /// Records user activity.
    MarkSeen {
        /// The time of the activity.
        at: Timestamp,
        /// The active device; `None` in commands from older nodes.
        device: Option<DeviceId>,
    },
    /// Replaces the password and ends all other sessions.
    ChangePassword {
        /// The hash that the old password was verified against.
        old: String,
        /// The hash of the new password.
        new: String,
        /// The device whose session stays open.
        keep: DeviceId,
    },
    /// Sets the user's display name.
    SetProfile {
        /// The new display name.
        display_name: String,
    },
    /// Opens a session for a device that presented a token of a trusted issuer. The session has no
    /// refresh token.
    AdmitDevice {
        /// The token's issuer. The command is refused ([`Refusal::NotAllowed`]) unless this issuer
        /// is the account's origin.
        issuer: String,
        /// Whether `issuer` is the application's own issuer. Its tokens can also sign in to
        /// accounts that the backend provisioned.
        is_application: bool,
        /// The device id. The same token always results in the same device id.
        device: DeviceId,
        /// The device's display name.
        name: String,
        /// When the token was issued.
        issued_at: Timestamp,
        /// See [`Device::start_seqs`].
        start_seqs: BTreeMap<ConversationId, Seq>,
        /// See [`Device::list_start`].
        list_start: Option<ListStart>,
    },
    /// Publishes the key package with which a device can be added to encrypted conversations.
    SetKeyPackage {
        /// The device that owns the key package.
        device: DeviceId,
        /// An MLS `KeyPackage`, at most
        /// [`KEY_PACKAGE_BYTES_MAX`](crate::limits::KEY_PACKAGE_BYTES_MAX) bytes.
        key_package: Vec<u8>,
    },
    /// Deletes the account for good, and ends its sessions.
    Delete {
        /// Whether to erase the user's messages too. A later `Delete` command can still request the
        /// erasure, but cannot cancel it.
        erase: bool,
    },
    /// Records a complete pass of the cleanup worker.
    FinishCleanup {
        /// [`Cleanup::requested`] at the start of the pass.
        requested: u64,
        /// The cleanup pass handled all devices whose sessions had ended by this time.
        ended_up_to: Timestamp,
    },
    /// Applies a command to one of the user's push registrations.
    Push {
        /// The registration's id, which must be unused for a new registration.
        push: PushId,
        /// The command to apply.
        command: PushCommand,
    },
    /// Sets or removes the user's avatar.
    SetAvatar {
        /// The image, at most [`AVATAR_BYTES_MAX`](crate::limits::AVATAR_BYTES_MAX) bytes; empty to
        /// remove the avatar.
        image: Vec<u8>,
    },
}

/// The result of applying a [`UserCommand`].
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
/// To find changes to the conversation list, the caller compares [`User::list`] and the prefetched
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
    /// Whether [`User::cleanup`] changed. That field is stored in the account row.
    pub cleanup: bool,
    /// The users whose block list entries changed.
    pub blocks: BTreeSet<UserId>,
    /// The changed rows of push registrations.
    pub push: PushWriteSet,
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
    /// [`User::cleanup`] changed and has pending work. Published by the caller of [`apply_user`].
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
    PrivateChange(ConversationId, crate::PrivateChange),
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

impl UserCommand {
    /// Returns whether the command creates the account if there is none.
    pub fn creates_account(&self) -> bool {
        matches!(self, Self::Create { .. } | Self::Provision { .. } | Self::CreateSuspended)
    }

    /// Returns the conversations whose list entries the caller must load into
    /// [`User::conversations`] before it applies this command. Entries that do not exist are
    /// skipped.
    pub fn list_entries_to_prefetch(&self) -> BTreeSet<ConversationId> {
        match self {
            Self::AddToList { conversation, .. }
            | Self::UpdateSummary { conversation, .. }
            | Self::WakeEntry { conversation, .. }
            | Self::DiscardSummary { conversation }
            | Self::RemoveFromList { conversation, .. }
            | Self::SetNotifications { conversation, .. }
            | Self::SetListFlag { conversation, .. }
            | Self::RecordParticipation { conversation }
            | Self::Rewind { conversation, .. } => [*conversation].into(),
            Self::Push { command: PushCommand::Notify { items, .. }, .. } => {
                items.iter().map(|(conversation, _)| *conversation).collect()
            }
            _ => BTreeSet::new(),
        }
    }
}

/// Applies one command to a user. Like [`apply`](crate::apply), it never fails.
///
/// `state` is `None` while the account does not exist. `name_taken` says whether a group has the
/// same name.
pub fn apply_user(
    state: &mut Option<User>,
    at: Timestamp,
    command: &UserCommand,
    name_taken: bool,
) -> UserApplyResult {
    if let Err(refusal) = command.check_size() {
        return refused(refusal);
    }
    let existed = state.is_some();
    let applied = match (state.as_mut(), command) {
        (user, UserCommand::Create { password_hash, origin }) => {
            let taken = user.is_some() || name_taken;
            create(state, at, password_hash, origin, taken)
        }
        (None, UserCommand::Provision { update, .. }) => {
            profile::create(state, at, update, name_taken)
        }
        (None, UserCommand::CreateSuspended) => {
            let created = create(state, at, "", &AccountOrigin::Backend, name_taken);
            state.iter_mut().for_each(|user| user.state = AccountState::Suspended);
            created
        }
        (None, _) => refused(Refusal::NoSuchUser),
        (Some(user), command) if user.state == AccountState::Deleted => {
            cleanup::apply_to_deleted(user, at, command)
        }
        (Some(user), command) => {
            let mut applied = apply_to_existing(user, at, command);
            cleanup::record_ended(user, at, &mut applied.writes);
            applied
        }
    };
    let accepted = matches!(applied.outcome, Outcome::Accepted(_));
    assert!(!existed || state.is_some(), "an account is never deleted");
    assert!(
        accepted || applied.writes == UserWriteSet::default(),
        "only accepted commands write rows"
    );
    assert!(accepted || applied.event.is_none(), "only accepted commands emit events");
    applied
}

fn create(
    state: &mut Option<User>,
    at: Timestamp,
    password_hash: &str,
    origin: &AccountOrigin,
    taken: bool,
) -> UserApplyResult {
    if taken {
        return refused(Refusal::NameTaken);
    }
    *state = Some(User {
        origin: origin.clone(),
        state: AccountState::Active,
        known_addresses: Vec::new(),
        password_hash: password_hash.to_owned(),
        created_at: at,
        last_seen: Timestamp(0),
        hide_read: false,
        hide_presence: false,
        display_name: String::new(),
        avatar: None,
        custom: None,
        issuer_name: None,
        evicted_devices: BTreeMap::new(),
        signed_out_at: Timestamp(0),
        undated_tokens: UndatedTokens::default(),
        device_last_seen: BTreeMap::new(),
        devices: BTreeMap::new(),
        list: ListHead::default(),
        conversations: BTreeMap::new(),
        blocks: BTreeMap::new(),
        pushes: BTreeMap::new(),
        cleanup: Cleanup::default(),
    });
    let writes = UserWriteSet { account: true, ..UserWriteSet::default() };
    accepted(at, Some(UserEvent::Created), writes)
}

fn hide_presence(user: &mut User, at: Timestamp, hidden: bool) -> UserApplyResult {
    if user.hide_presence == hidden {
        return no_op(at);
    }
    user.hide_presence = hidden;
    let writes = UserWriteSet { settings: true, ..UserWriteSet::default() };
    accepted(at, Some(UserEvent::VisibilityChanged), writes)
}

fn apply_to_existing(user: &mut User, at: Timestamp, command: &UserCommand) -> UserApplyResult {
    match command {
        UserCommand::Create { .. } | UserCommand::CreateSuspended => refused(Refusal::NameTaken),
        UserCommand::Provision { application_issuer, update } => {
            profile::provision(user, at, application_issuer.as_deref(), update)
        }
        UserCommand::MintSession { device, name, refresh_digest, start_seqs, list_start } => {
            let new = Device::new(name, at, *refresh_digest, start_seqs, list_start.as_ref());
            open_session(user, at, *device, new)
        }
        UserCommand::SignOut { password_hash } => sign_out(user, at, password_hash.as_deref()),
        UserCommand::Suspend { suspended } => suspend(user, at, *suspended),
        UserCommand::SetIssuerName(claim) => profile::set_issuer_name(user, at, claim),
        UserCommand::RecordUndatedToken(token) => undated_tokens::record(user, at, *token),
        UserCommand::OpenSession {
            password_hash,
            address,
            device,
            name,
            refresh_digest,
            start_seqs,
            list_start,
        } => {
            let new = Device::new(name, at, *refresh_digest, start_seqs, list_start.as_ref());
            open_password_session(user, at, password_hash, *address, *device, new)
        }
        UserCommand::RefreshSession { device, old, new } => {
            refresh_session(user, at, *device, old, new)
        }
        UserCommand::EndSession { device } => end_session(user, at, *device),
        UserCommand::AddToList { conversation, to, joined, is_unsolicited, adder } => {
            let is_repeated = adder.is_some() && user.conversations.contains_key(conversation);
            if *is_unsolicited && !is_repeated {
                user.list.count_unsolicited(at, to, *adder);
            }
            conversation_list::add(user, at, *conversation, to, *joined, *adder)
        }
        UserCommand::DiscardSummary { conversation } => {
            conversation_list::discard_summary(user, at, *conversation)
        }
        UserCommand::WakeEntry { conversation, wake } => {
            conversation_list::wake(user, at, *conversation, *wake)
        }
        UserCommand::UpdateSummary { conversation, update } => {
            conversation_list::update_summary(user, at, *conversation, update)
        }
        UserCommand::RemoveFromList { conversation, left } => {
            conversation_list::remove(user, at, *conversation, *left)
        }
        UserCommand::SetNotifications { conversation, level, last_seq } => {
            conversation_list::set_notifications(user, at, *conversation, *level, *last_seq)
        }
        UserCommand::SetListFlag { conversation, flag, on } => {
            conversation_list::set_flag(user, at, *conversation, *flag, *on)
        }
        // The user's state does not change. The shard itself writes the participation row, which is
        // not part of `User`.
        UserCommand::RecordParticipation { .. } => no_op(at),
        UserCommand::Rewind { conversation, last_seq } => {
            conversation_list::rewind(user, at, *conversation, *last_seq)
        }
        UserCommand::ListBlock { other, entry } => block_list::list_block(user, at, other, *entry),
        UserCommand::Configure { hide_read } if *hide_read != user.hide_read => {
            user.hide_read = *hide_read;
            let writes = UserWriteSet { settings: true, ..UserWriteSet::default() };
            accepted(at, Some(UserEvent::SettingsChanged), writes)
        }
        UserCommand::Configure { .. } => no_op(at),
        UserCommand::HidePresence { hidden } => hide_presence(user, at, *hidden),
        UserCommand::MarkSeen { at: seen, device } => mark_seen(user, at, *seen, *device),
        UserCommand::ChangePassword { old, new, keep } => {
            change_password(user, at, old, new, *keep)
        }
        UserCommand::SetProfile { display_name } => {
            let display_name = Some(display_name.clone());
            profile::update(user, at, &AccountUpdate { display_name, ..AccountUpdate::default() })
        }
        UserCommand::AdmitDevice {
            issuer,
            is_application,
            device,
            name,
            issued_at,
            start_seqs,
            list_start,
        } => {
            if !user.origin.admits_issuer(issuer, *is_application) {
                return refused(Refusal::NotAllowed);
            }
            let new = Device::new(name, at, NO_REFRESH_TOKEN, start_seqs, list_start.as_ref());
            admit_device(user, at, *device, *issued_at, new)
        }
        UserCommand::SetKeyPackage { device, key_package } => {
            set_key_package(user, at, *device, key_package)
        }
        UserCommand::SetAvatar { image } => profile::set_avatar(user, at, image),
        UserCommand::Delete { erase } => cleanup::delete(user, at, *erase),
        UserCommand::FinishCleanup { requested, ended_up_to } => {
            cleanup::finish(user, at, *requested, *ended_up_to)
        }
        UserCommand::Push { push, command } => push::apply_push(user, at, *push, command),
    }
}

fn open_password_session(
    user: &mut User,
    at: Timestamp,
    password_hash: &str,
    address: AddressDigest,
    id: DeviceId,
    device: Device,
) -> UserApplyResult {
    // Check that the password is still the one that the proposer verified. Verification is slow, so
    // the password may have changed in the meantime.
    if password_hash != user.password_hash {
        return refused(Refusal::NotAllowed);
    }
    let mut applied = open_session(user, at, id, device);
    if matches!(applied.outcome, Outcome::Accepted(_)) {
        applied.writes.account |= record_address(user, address);
    }
    applied
}

fn mark_seen(
    user: &mut User,
    at: Timestamp,
    seen_at: Timestamp,
    device: Option<DeviceId>,
) -> UserApplyResult {
    let mut writes = UserWriteSet::default();
    if seen_at > user.last_seen {
        user.last_seen = seen_at;
        writes.account = true;
    }
    let newer = |device: &DeviceId| {
        user.device_last_seen.get(device).is_none_or(|before| seen_at > *before)
    };
    let has_session = |device: &DeviceId| user.devices.contains_key(device);
    if let Some(device) = device.filter(has_session).filter(newer) {
        user.device_last_seen.insert(device, seen_at);
        writes.account = true;
    }
    assert!(
        user.device_last_seen.len() <= user.devices.len(),
        "only devices with a session have a last-seen time"
    );
    accepted(at, None, writes)
}

/// Replaces the password as a compare-and-set on the old hash, so that only one of two concurrent
/// changes succeeds.
fn change_password(
    user: &mut User,
    at: Timestamp,
    old: &str,
    new: &str,
    keep: DeviceId,
) -> UserApplyResult {
    if user.password_hash == new && old != new {
        return outcome_only(Outcome::Duplicate(CommitInfo { at, ..CommitInfo::default() }));
    }
    if !user.devices.contains_key(&keep) {
        return refused(Refusal::NoSuchDevice);
    }
    if user.password_hash != old {
        return refused(Refusal::NotAllowed);
    }
    user.password_hash = new.to_owned();
    let writes = end_all_sessions(user, at, Some(keep));
    accepted(at, Some(UserEvent::PasswordChanged { ended: writes.devices.clone() }), writes)
}

fn sign_out(user: &mut User, at: Timestamp, password_hash: Option<&str>) -> UserApplyResult {
    if let Some(hash) = password_hash {
        // Hashes are salted, so even the same password gets a different hash each time. An
        // identical hash therefore means that this command is a retry. A retry must not end the
        // sessions opened since the first attempt.
        if user.password_hash == hash {
            return outcome_only(Outcome::Duplicate(CommitInfo { at, ..CommitInfo::default() }));
        }
        user.password_hash = hash.to_owned();
    }
    let writes = end_all_sessions(user, at, None);
    accepted(at, Some(UserEvent::SignedOut { ended: writes.devices.clone() }), writes)
}

fn suspend(user: &mut User, at: Timestamp, suspended: bool) -> UserApplyResult {
    let state = if suspended { AccountState::Suspended } else { AccountState::Active };
    if user.state == state {
        return no_op(at);
    }
    user.state = state;
    let writes = UserWriteSet { account: true, ..UserWriteSet::default() };
    accepted(at, Some(UserEvent::StateChanged { state }), writes)
}

fn device_changed(device: DeviceId) -> UserWriteSet {
    UserWriteSet { devices: BTreeSet::from([device]), ..UserWriteSet::default() }
}

fn accepted(at: Timestamp, event: Option<UserEvent>, writes: UserWriteSet) -> UserApplyResult {
    let outcome = Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() });
    UserApplyResult { outcome, event, writes }
}

fn no_op(at: Timestamp) -> UserApplyResult {
    accepted(at, None, UserWriteSet::default())
}

fn refused(refusal: Refusal) -> UserApplyResult {
    outcome_only(Outcome::Refused(refusal))
}

fn outcome_only(outcome: Outcome) -> UserApplyResult {
    UserApplyResult { outcome, event: None, writes: UserWriteSet::default() }
}
