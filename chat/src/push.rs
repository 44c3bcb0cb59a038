//! Data types for push notifications to offline users: registrations, notifications, and dead
//! letters (notifications that could not be delivered). The user state machine applies the
//! commands.
//!
//! A stored notification identifies the new messages, but contains none of their content.
//!
//! A registration has secrets, such as a webhook's signing key or a private endpoint URL. The node
//! that sends a notification needs them in full, so they are part of the replicated state. Rows are
//! encrypted at rest.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::hex;
use crate::id::{DeviceId, IdError, UserId};
use crate::number::{Seq, Timestamp};
use crate::outcome::{CommitInfo, Outcome, Refusal};
use crate::slot::{ConversationId, SLOTS};

/// The id of a push registration: 64 random bits, written as 16 lowercase hexadecimal digits. 0 is
/// reserved for "none".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PushId(pub u64);

impl fmt::Display for PushId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}", self.0)
    }
}

impl fmt::Debug for PushId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

impl FromStr for PushId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        match hex::read(text).map(u64::from_be_bytes) {
            Some(0) => Err(IdError::Reserved),
            Some(number) => Ok(Self(number)),
            None => Err(IdError::NotHex),
        }
    }
}

/// The destination of push notifications. Its `Debug` output omits addresses and secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PushTarget {
    /// The user's own server, which receives signed HTTP requests.
    Webhook {
        /// The URL to call.
        url: String,
        /// The shared signing key.
        #[serde(with = "serde_bytes")]
        secret: [u8; 32],
    },
    /// A browser, through its push service (RFC 8030).
    WebPush {
        /// The subscription's endpoint URL.
        endpoint: String,
        /// The browser's public key: an uncompressed P-256 point (RFC 8291, `p256dh`).
        #[serde(with = "serde_bytes")]
        key: [u8; 65],
        /// The subscription's authentication secret (RFC 8291, `auth`).
        #[serde(with = "serde_bytes")]
        auth: [u8; 16],
    },
    /// An Apple device, through APNs.
    Apns {
        /// The device token.
        token: String,
    },
    /// A device reached through Firebase Cloud Messaging.
    Fcm {
        /// The registration token.
        token: String,
    },
}

impl PushTarget {
    /// Returns the kind's name in the protocol.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Webhook { .. } => "webhook",
            Self::WebPush { .. } => "webpush",
            Self::Apns { .. } => "apns",
            Self::Fcm { .. } => "fcm",
        }
    }

    /// Returns the URL or device token, which together with the kind identifies the destination.
    pub fn address(&self) -> &str {
        match self {
            Self::Webhook { url, .. } => url,
            Self::WebPush { endpoint, .. } => endpoint,
            Self::Apns { token } | Self::Fcm { token } => token,
        }
    }

    /// Returns whether both targets have the same kind and address.
    pub fn is_same_destination(&self, other: &Self) -> bool {
        (self.kind(), self.address()) == (other.kind(), other.address())
    }
}

impl fmt::Debug for PushTarget {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("PushTarget").field("kind", &self.kind()).finish_non_exhaustive()
    }
}

/// The SHA-256 of a device's push address: its service and its normalized token or URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PushAddress(#[serde(with = "serde_bytes")] pub [u8; 32]);

impl PushAddress {
    /// Returns the slot of the address's [`PushClaim`].
    pub fn slot(&self) -> u16 {
        u16::from_be_bytes([self.0[0], self.0[1]]) % SLOTS
    }
}

/// Records who most recently registered a [`PushAddress`], out of all users (decision 0089).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushClaim {
    /// The user who registered the address.
    pub user: UserId,
    /// The id of that user's push registration. The registration may have ended since.
    pub push: PushId,
    /// When they registered it.
    pub at: Timestamp,
}

/// Compare-and-set on a push claim: replaces `stored` with `new`, or refuses with
/// [`Refusal::NotAllowed`] if `stored` differs from `expected`. `None` means that there is no
/// claim.
pub fn replace_push_claim(
    stored: &mut Option<PushClaim>,
    at: Timestamp,
    expected: Option<&PushClaim>,
    new: Option<PushClaim>,
) -> Outcome {
    if stored.as_ref() != expected {
        return Outcome::Refused(Refusal::NotAllowed);
    }
    *stored = new;
    Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() })
}

/// A push destination and the state of its notification queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushRegistration {
    /// The device that created the registration. Ending its session removes the registration.
    pub device: DeviceId,
    /// The destination.
    pub target: PushTarget,
    /// Only messages sent after this time trigger notifications.
    pub created_at: Timestamp,
    /// The number of the newest notification. Numbers start at 1.
    pub last: u64,
    /// Every notification up to this number has been delivered, or its delivery was abandoned.
    /// `done <= last`.
    pub done: u64,
    /// The newest notifications by number, including all after `done`.
    pub notifications: BTreeMap<u64, PushNotification>,
    /// For each conversation, the last seq that a notification covers.
    pub notified_seqs: BTreeMap<ConversationId, Seq>,
    /// Undeliverable notifications by number.
    pub dead_letters: BTreeMap<u64, DeadLetter>,
    /// The alerts and badge that were last sent to the phone. Empty for webhooks and browsers.
    pub display: PushDisplay,
}

/// The alerts and badge that a phone may be showing. They are stored so that the server can correct
/// them on the phone when they become outdated (decision 0099).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushDisplay {
    /// One alert for each conversation, oldest first, and at most
    /// [`ALERTS_MAX`](crate::limits::ALERTS_MAX).
    pub alerts: Vec<PushAlert>,
    /// The number on the app's icon; 0 if none was sent.
    pub badge: u64,
}

/// An alert is a notification that a phone displays. This struct identifies the message that the
/// alert shows, and which edit of that message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushAlert {
    /// The message's conversation.
    pub conversation: ConversationId,
    /// The message.
    pub seq: Seq,
    /// How often the message had been edited.
    pub edits: u64,
}

impl PushDisplay {
    /// Replaces or removes the alert of `conversation`. If the list is full, the oldest alert is
    /// dropped.
    pub fn set_alert(&mut self, conversation: ConversationId, alert: Option<PushAlert>) {
        self.alerts.retain(|old| old.conversation != conversation);
        self.alerts.extend(alert);
        if self.alerts.len() > crate::limits::ALERTS_MAX {
            self.alerts.remove(0);
        }
    }
}

impl PushRegistration {
    /// Creates a registration without notifications.
    pub fn new(device: DeviceId, target: PushTarget, created_at: Timestamp) -> Self {
        Self {
            device,
            target,
            created_at,
            last: 0,
            done: 0,
            notifications: BTreeMap::new(),
            notified_seqs: BTreeMap::new(),
            dead_letters: BTreeMap::new(),
            display: PushDisplay::default(),
        }
    }

    /// Returns the number of notifications that are still to be delivered.
    pub fn outstanding(&self) -> u64 {
        self.last - self.done
    }
}

/// A push notification: a conversation has new messages from other users, up to `seq`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushNotification {
    /// The conversation with new messages.
    pub conversation: ConversationId,
    /// The seq of the newest message.
    pub seq: Seq,
    /// When the notification was created.
    pub at: Timestamp,
}

/// A notification that could not be delivered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// The undelivered notification.
    pub notification: PushNotification,
    /// When delivery was given up.
    pub at: Timestamp,
    /// The number of attempts by the node that gave up.
    pub attempts: u64,
    /// Why the last attempt failed.
    pub reason: String,
}

/// A command to a push registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PushCommand {
    /// Creates the registration, replacing any other with the same destination.
    Add {
        /// The device whose session the registration is bound to.
        device: DeviceId,
        /// The destination.
        target: PushTarget,
    },
    /// Removes the registration with its notifications and dead letters.
    Remove,
    /// Queues one notification per item, each with the next number.
    Notify {
        /// The newest notification number that the proposer saw. The command is refused if this is
        /// no longer the registration's newest number.
        after: u64,
        /// The newest seq of each conversation to notify about.
        items: Vec<(ConversationId, Seq)>,
    },
    /// Marks notifications as delivered.
    MarkPushed {
        /// The value that the registration's `done` had when the first of these notifications was
        /// sent.
        after: u64,
        /// The new value of the registration's `done`.
        ///
        /// It equals `after` if no new notification was sent. That happens when the server has only
        /// corrected the alerts or the badge that the phone shows.
        up_to: u64,
        /// Replaces the registration's `display`.
        display: Option<PushDisplay>,
    },
    /// Turns the oldest outstanding notification into a dead letter.
    GiveUp {
        /// The notification's number.
        number: u64,
        /// The number of delivery attempts.
        attempts: u64,
        /// Why the last attempt failed.
        reason: String,
    },
    /// Redelivers retained notifications under their original numbers.
    Replay {
        /// The first number to redeliver.
        from: u64,
    },
    /// Queues a dead letter again under a new number.
    RetryDeadLetter {
        /// The dead letter's number.
        number: u64,
    },
    /// Discards a dead letter.
    DiscardDeadLetter {
        /// The dead letter's number.
        number: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn push_id_round_trips_and_zero_is_reserved() {
        let push = PushId(0x00ab_cdef_0123_4567);
        assert_eq!(push.to_string(), "00abcdef01234567");
        assert_eq!("00abcdef01234567".parse(), Ok(push));
        assert_eq!("0000000000000000".parse::<PushId>(), Err(IdError::Reserved));
        for text in ["ABCDEF0123456789", "abc", "", "00abcdef012345678"] {
            assert_eq!(text.parse::<PushId>(), Err(IdError::NotHex), "{text}");
        }
    }

    #[test]
    fn debug_output_omits_secrets() {
        let target = PushTarget::Webhook { url: "https://a.org/key".to_owned(), secret: [7; 32] };
        assert_eq!(format!("{target:?}"), "PushTarget { kind: \"webhook\", .. }");
    }
}
