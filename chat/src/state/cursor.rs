//! How far each device has sent, received and read in a conversation, and what remains of that once
//! the device's session has ended.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::fingerprint::Fingerprint;
use crate::id::{DeviceId, UserId};
use crate::number::{ChangeNumber, OrderNumber, Seq};
use crate::unreadable::UnreadableRanges;
use crate::usage::Usage;

/// The send state of one device in one conversation, used to enforce sender order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SenderState {
    /// The device's user.
    pub user: UserId,
    /// The order number of the device's last accepted message. Order numbers start at 1.
    pub last_order: OrderNumber,
    /// The fingerprint of that message.
    pub last_message: Fingerprint,
    /// The user's storage usage in this conversation at the time of the device's last accepted
    /// message.
    pub usage: Usage,
}

/// The delivery and read progress of one device:
/// `public_read <= read <= foreground <= delivered <= last_seq`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The device's user.
    pub user: UserId,
    /// The device has received all messages up to this seq.
    pub delivered: Seq,
    /// Like `delivered`, but does not count messages that were confirmed only in the background.
    /// Messages after this seq may still cause a push notification.
    pub foreground: Seq,
    /// The user has read all messages up to this seq on this device.
    pub read: Seq,
    /// The read position that other members see. Hidden reads do not advance it.
    pub public_read: Seq,
    /// The device has received all changes up to this number.
    pub changes: ChangeNumber,
}

impl Cursor {
    /// Creates the cursor of a device that has confirmed nothing yet.
    pub fn new(user: UserId) -> Self {
        let delivered = Seq(0);
        let read = Seq(0);
        let public_read = Seq(0);
        Self { user, delivered, foreground: Seq(0), read, public_read, changes: ChangeNumber(0) }
    }
}

/// A user's furthest positions over all their devices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserProgress {
    /// Some device has received all messages up to this seq.
    pub delivered: Seq,
    /// Like `delivered`, but does not count messages that devices confirmed only while in the
    /// background.
    pub foreground: Seq,
    /// The user has read all messages up to this seq on some device.
    pub read: Seq,
    /// The read position that other members see.
    pub public_read: Seq,
}

impl UserProgress {
    /// Returns this progress with each position that is below `seq` raised to `seq`.
    #[must_use]
    pub fn at_least(self, seq: Seq) -> Self {
        let [delivered, foreground, read, public_read] =
            [self.delivered, self.foreground, self.read, self.public_read].map(|own| own.max(seq));
        Self { delivered, foreground, read, public_read }
    }

    pub(crate) fn include(&mut self, cursor: &Cursor) {
        self.delivered = self.delivered.max(cursor.delivered);
        self.foreground = self.foreground.max(cursor.foreground);
        self.read = self.read.max(cursor.read);
        self.public_read = self.public_read.max(cursor.public_read);
    }
}

/// What a conversation stores about a user, apart from the rows of the user's current devices.
///
/// It mainly holds the merged cursors and message counts of the user's ended (signed-out) devices.
/// It is kept after the user has left the conversation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberHistory {
    /// The highest delivered and read positions of the ended devices.
    pub progress: UserProgress,
    /// The number of messages that were sent by the user's devices whose sessions have ended.
    pub sent: u64,
    /// An upper bound on the seqs of the messages that the ended devices sent.
    pub sent_up_to: Seq,
    /// Whether the user was deleted. The deletion closes the conversation. This is only set in a
    /// direct conversation.
    pub user_deleted: bool,
    /// The messages that the user marked as read but could not decrypt, on any device.
    pub unreadable: UserUnreadable,
}

/// The messages that one user has confirmed as unreadable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserUnreadable {
    /// The unreadable messages up to the user's public read position.
    pub public: UnreadableRanges,
    /// The unreadable messages after the public read position. They come from hidden reads, which
    /// send no read receipt.
    ///
    /// These ranges are stored apart from `public`, so that they are never merged with a public
    /// range and thereby revealed to other members.
    pub hidden: UnreadableRanges,
}

/// What a channel stores about a user who has posted, reacted or accepted an invitation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChannelAuthor {
    /// The bytes that count against their storage quota.
    pub usage: Usage,
    /// The send state of each of the author's devices that has posted.
    pub sender_states: BTreeMap<DeviceId, SenderState>,
    /// The state that is kept from the author's former devices, whose sessions have ended.
    pub history: Option<MemberHistory>,
}

impl ChannelAuthor {
    pub(crate) fn has_posted(&self) -> bool {
        !self.sender_states.is_empty() || self.history.is_some()
    }
}
