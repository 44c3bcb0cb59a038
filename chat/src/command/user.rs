//! Commands of the user state machine.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::custom::CustomData;
use crate::digest::Digest;
use crate::id::{DeviceId, UserId};
use crate::number::{ChangeNumber, Seq, Timestamp};
use crate::push::{PushCommand, PushId};
use crate::slot::ConversationId;
use crate::state::{
    AccountOrigin, Adder, AddressDigest, BlockListEntry, Device, EntrySummary, IssuerName,
    ListStart, ListTarget, ListVersion, NotificationLevel, UndatedToken, WakeId,
};
use crate::tag::Tag;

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
    /// Refused with [`Refusal::NameTaken`](crate::Refusal::NameTaken) if the id belongs to a group or to an account of another
    /// origin. [`CommitInfo::order`](crate::CommitInfo::order) is 1 if the account was created.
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
    ///
    /// In the outcome, [`CommitInfo::at`](crate::CommitInfo::at) is the time to treat as the token's time of issue.
    RecordUndatedToken(UndatedToken),
    /// Signs a device in with the password.
    OpenSession {
        /// The hash that the password was verified against. The command is refused
        /// ([`Refusal::NotAllowed`](crate::Refusal::NotAllowed)) if the account's hash has changed by the time the command is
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
        /// Whether to count the addition in [`ListHead::unsolicited`](crate::ListHead::unsolicited). See `adder` for an
        /// exception.
        is_unsolicited: bool,
        /// Who added the user, if `is_unsolicited` is set.
        ///
        /// The same addition can reach the list twice: directly from the node that proposed it, and
        /// through the outbox of the conversation's shard. Both commands name the adder, they may
        /// arrive in either order, and one of them may not arrive at all. To count the addition
        /// exactly once, a command with an adder is counted as unsolicited only if it creates the
        /// list entry.
        adder: Option<Adder>,
    },
    /// Stores a summary of a conversation in its list entry. The entry becomes dormant: requests
    /// use the summary instead of looking up the conversation.
    ///
    /// Refused with [`Refusal::NotAllowed`](crate::Refusal::NotAllowed) if the summary may be out of date.
    UpdateSummary {
        /// The conversation.
        conversation: ConversationId,
        /// The conversation's current state, as it concerns this user.
        update: SummaryUpdate,
    },
    /// Tells a list entry that its conversation has changed, so the summary stored in the entry is
    /// outdated. The entry becomes live, which means that requests look up the conversation instead
    /// of using the summary.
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
        /// The new level.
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
        /// The active device, if it is known.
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
        /// The token's issuer. The command is refused ([`Refusal::NotAllowed`](crate::Refusal::NotAllowed)) unless this issuer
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
        /// [`Cleanup::requested`](crate::Cleanup::requested) at the start of the pass.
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

impl UserCommand {
    /// Returns whether the command creates the account if there is none.
    pub fn creates_account(&self) -> bool {
        matches!(self, Self::Create { .. } | Self::Provision { .. } | Self::CreateSuspended)
    }

    /// Returns the conversations whose list entries the caller must load into
    /// [`User::conversations`](crate::User::conversations) before it applies this command. Entries that do not exist are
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

/// The fields of an account to set. A field that is `None` keeps its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccountUpdate {
    /// The display name; empty to clear it.
    pub display_name: Option<String>,
    /// The custom data; `Some(None)` to clear it.
    pub custom: Option<Option<CustomData>>,
    /// The password hash; empty to remove the password. Sessions stay open.
    pub password_hash: Option<String>,
}

/// A new summary for a list entry, together with the data needed to work out which of the user's
/// devices are missing messages or changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SummaryUpdate {
    /// The version that the list entry had before this summary was made. The proposer must set
    /// it; see `user/migration.rs` for stored commands without it.
    ///
    /// The proposer first reads this version, and then asks the conversation to wake the entry on
    /// its next change. If the entry has a different version when this update is applied, the
    /// conversation may already have changed and woken the entry. The summary may then be out of
    /// date, so it is refused.
    pub entry_version: Option<ListVersion>,
    /// The summary to store.
    pub summary: EntrySummary,
    /// The group's tags.
    #[serde(default)]
    pub tags: BTreeSet<Tag>,
    /// The change that added the user; 0 for an initial member.
    pub joined: ChangeNumber,
    /// No device is sent the messages up to this seq, because they are imported, expired or hidden.
    pub skipped: Seq,
    /// The conversation's last change.
    pub last_change: ChangeNumber,
    /// The seq that was the conversation's last when `last_change` was made.
    pub last_change_after: Seq,
    /// The last message and change that each of the user's devices has confirmed, if any.
    pub cursors: BTreeMap<DeviceId, (Seq, ChangeNumber)>,
}

impl SummaryUpdate {
    /// Returns whether there may be messages or changes to send to `device` when it connects. The
    /// device's starting point is after seq `start`.
    pub(crate) fn is_behind(&self, device: DeviceId, start: Seq) -> bool {
        let (delivered, confirmed_change) = self.cursors.get(&device).copied().unwrap_or_default();
        let start = if Device::is_deferred_start(start) { Seq(0) } else { start };
        let lacks_messages = delivered.max(start).max(self.skipped) < self.summary.last_seq;
        // A device that has never confirmed a change is not sent the changes that were made before
        // its starting point.
        let skips_changes = confirmed_change == ChangeNumber(0) && self.last_change_after < start;
        let lacks_changes = confirmed_change.next().max(self.joined) <= self.last_change;
        lacks_messages || (lacks_changes && !skips_changes)
    }
}

/// A flag of a [`ConversationListEntry`](crate::ConversationListEntry) that only clients interpret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListFlag {
    /// [`ConversationListEntry::pinned`](crate::ConversationListEntry::pinned).
    Pinned,
    /// [`ConversationListEntry::archived`](crate::ConversationListEntry::archived).
    Archived,
}
