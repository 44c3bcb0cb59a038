//! The state of one user: the account, and its devices and their sessions.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::conversation_list::{ConversationListEntry, ListHead, ListVersion};
use super::undated_tokens::UndatedTokens;
use crate::custom::CustomData;
use crate::digest::Digest;
use crate::id::{DeviceId, UserId};
use crate::number::{Seq, Timestamp};
use crate::push::{PushId, PushRegistration};
use crate::slot::ConversationId;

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
    /// [prefetched](crate::UserCommand::list_entries_to_prefetch).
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
    /// `None` if `start_seqs` has every conversation.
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

    pub(crate) fn new(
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

    /// Returns the seq after which delivery to the device starts in conversation `id`. `entry` is
    /// the conversation's list entry.
    ///
    /// If the seq could not be determined when the device signed in, the result is [a
    /// marker](Self::is_deferred_start) instead of a real seq.
    pub fn start_seq(&self, id: ConversationId, entry: Option<&ConversationListEntry>) -> Seq {
        if let Some(seq) = self.start_seqs.get(&id) {
            return *seq;
        }
        let Some(start) = &self.list_start else { return Seq(0) };
        if start.deferred_slots.iter().any(|slots| slots.contains(&id.slot())) {
            return start.deferred_seq();
        }
        entry.and_then(|entry| self.start_in_entry(entry)).unwrap_or_default()
    }

    /// Returns the seq from which this device starts in the conversation of `entry`. It is computed
    /// from the summary that the entry had when the device signed in. Returns `None` if the entry
    /// had no summary then.
    pub(crate) fn start_in_entry(&self, entry: &ConversationListEntry) -> Option<Seq> {
        let start = self.list_start.as_ref()?;
        if entry.version > self.list_version {
            return entry.device_starts.get(&self.list_version).copied();
        }
        entry.summary.map(|it| if start.is_only_device { it.delivered } else { it.last_seq })
    }
}

/// Determines a new device's starting point in the conversations that are not listed in
/// [`Device::start_seqs`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListStart {
    /// Whether the user has no other session. If so, the device starts where the user's earlier
    /// devices stopped receiving, not at the end of the conversation.
    pub is_only_device: bool,
    /// The slots whose conversations could not be read when the device signed in. In those
    /// conversations, the device starts with the first message that was sent after the sign-in. If
    /// `is_only_device` is set and there are earlier messages that none of the user's devices has
    /// received, it starts with those instead.
    pub deferred_slots: Vec<Range<u16>>,
}

impl ListStart {
    /// Returns the marker to use in place of the device's starting seq.
    ///
    /// The marker is needed for a conversation that could not be read when the device signed in,
    /// because the real starting seq could not be determined then.
    pub fn deferred_seq(&self) -> Seq {
        if self.is_only_device { Device::START_AT_UNDELIVERED } else { Device::START_AT_SIGN_IN }
    }
}

/// The `name` claim of an issuer's token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuerName {
    /// The normalised name; not empty.
    pub name: String,
    /// When the token was issued. If several tokens with different names are in use at the same
    /// time, this decides which name is the newest.
    pub issued_at: Timestamp,
}

impl IssuerName {
    /// Returns whether applying this claim would change the account. `display_name` is the
    /// account's display name, and `applied` is the last claim that was applied to it.
    ///
    /// A claim sets the display name if the account has none, or if the claim replaces an older
    /// claim with a different name. If the account already has a display name but no claim has been
    /// applied yet, the claim is recorded without changing the name.
    pub fn is_news(&self, display_name: &str, applied: Option<&Self>) -> bool {
        display_name.is_empty()
            || applied.is_none_or(|old| old.name != self.name && old.issued_at <= self.issued_at)
    }
}

/// An entry of a user's block list. It is only a copy of the blocker's flag in the
/// [`Blocks`](crate::Blocks) row, which is stored with the two users' direct conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockListEntry {
    /// `false` if the block was lifted. The entry is kept in that case, so that a delayed, older
    /// update cannot mark the user as blocked again.
    pub blocked: bool,
    /// The entry's version. Of two updates to an entry, the one with the later time wins.
    pub changed_at: Timestamp,
}

/// The work that remains to be done in a user's conversations and uploads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cleanup {
    /// The devices whose sessions have ended, but which may still have rows in the user's
    /// conversations. Each maps to the time at which its session ended.
    pub ended: BTreeMap<DeviceId, Timestamp>,
    /// The number of times that a cleanup pass has been requested. A pass is requested when the
    /// user is deleted or a key backup is discarded.
    pub requested: u64,
    /// The value that `requested` had when the last completed pass started.
    pub finished: u64,
    /// Whether the deleted user's messages, reactions and sent files are erased too.
    pub erase: bool,
}

impl Cleanup {
    /// Returns whether any work remains.
    pub fn is_pending(&self) -> bool {
        self.finished < self.requested || !self.ended.is_empty()
    }
}
