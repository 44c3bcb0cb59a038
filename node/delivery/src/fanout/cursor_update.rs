//! Describes an advance of one member's delivered and read cursors, and decides which sessions must
//! be told about it.
//!
//! Every member acknowledges every message. In a group of a thousand members, one message thus
//! causes a thousand updates. Sending each update to all members would take a million hints, and
//! only a thousand of those would change a message's delivery status.
//!
//! Invariant D18: a session gets an update if and only if the update may change what the session
//! sends to its client.

use std::collections::BTreeSet;
use std::sync::Arc;

use chat::{ConversationId, DeviceId, ReceiptWatermarks, Seq, UserId};
use serde::{Deserialize, Serialize};
use shard::read::history::SeqRanges;
use shard::state::ShardEvent;

/// The largest group in which each member's progress is reported. In a larger group, a message's
/// status is reported only once all members have received or read it.
const COUNTED_MEMBERS_MAX: usize = 64;

/// An advance of one user's cursors in a conversation.
#[derive(Debug, Serialize, Deserialize)]
pub struct CursorUpdate {
    /// The conversation in which a cursor has moved.
    pub conversation: ConversationId,
    /// Whose cursor it is.
    pub user: UserId,
    /// The old and the new delivered cursor of the user's most advanced device. Neither is below
    /// the seq at which the user joined.
    pub delivered: (Seq, Seq),
    /// The user's old and new read cursor. Neither is below the seq at which the user joined.
    pub read: (Seq, Seq),
    /// The device whose read cursor advanced, and its new position. The user's other devices are
    /// told about this.
    pub read_on: Option<(DeviceId, Seq)>,
    /// The number of members in the conversation.
    pub members: usize,
    /// Whether the user has left the conversation. If so, the update matters only for the messages
    /// that all remaining members have now reached.
    pub has_left: bool,
    /// The seqs up to which all members have received and read the conversation.
    pub watermarks: Arc<ReceiptWatermarks>,
}

impl CursorUpdate {
    /// Extracts the update from a cursor event. Returns `None` for other events.
    pub(crate) fn from_event(event: &ShardEvent) -> Option<Self> {
        let ShardEvent::Cursors {
            conversation,
            user,
            delivered,
            read,
            read_on,
            audience,
            watermarks,
        } = event
        else {
            return None;
        };
        Some(Self {
            conversation: *conversation,
            user: user.clone(),
            delivered: audience.clamp_to_join(user, delivered.0, delivered.1),
            read: audience.clamp_to_join(user, read.0, read.1),
            read_on: *read_on,
            members: audience.members.len(),
            has_left: !audience.members.contains_key(user),
            watermarks: Arc::clone(watermarks),
        })
    }

    /// Returns the messages whose delivery status has changed, as `user` sees it. `user` must be
    /// someone other than the member whose cursor moved.
    ///
    /// In two cases, the result has only the messages that all members have now received or read:
    /// if the group is large, and if the member whose cursor moved has left.
    pub fn affected_ranges(&self, user: &UserId) -> SeqRanges {
        let reached =
            |to: Seq, watermark: Seq| if self.reports_counts() { to } else { to.min(watermark) };
        let mut ranges = SeqRanges::default();
        ranges.insert(self.delivered.0, reached(self.delivered.1, self.watermarks.delivered(user)));
        ranges.insert(self.read.0, reached(self.read.1, self.watermarks.read(user)));
        ranges
    }

    /// Returns whether a session of `user` needs this update.
    ///
    /// `wants_counts` is `true` if the session tells its client how many members have received or
    /// read a message. It is `false` if the session only reports whether all members have received
    /// or read it.
    pub(crate) fn is_relevant_to(&self, user: &UserId, wants_counts: bool) -> bool {
        if *user == self.user {
            return self.read_on.is_some();
        }
        (wants_counts && self.reports_counts())
            || self.raises_watermark(self.watermarks.delivered(user), self.watermarks.read(user))
    }

    /// Returns the users who may need this update, or `None` if any member may need it.
    ///
    /// There are at most three such users: the one whose cursor moved, the member who is furthest
    /// behind in delivery, and the member who is furthest behind in reading.
    pub(crate) fn limited_recipients(&self) -> Option<BTreeSet<&UserId>> {
        let (delivered, read) = self.watermarks.overall();
        let affects_all = self.reports_counts() || self.raises_watermark(delivered, read);
        (!affects_all).then(|| self.watermarks.furthest_behind().chain([&self.user]).collect())
    }

    fn reports_counts(&self) -> bool {
        self.members <= COUNTED_MEMBERS_MAX && !self.has_left
    }

    /// Returns whether this update raised the delivered or the read watermark. A watermark is the
    /// seq up to which all members have received (or read) the conversation. `delivered` and `read`
    /// are the current watermarks.
    ///
    /// The old watermarks are not needed. A watermark is the minimum over all members, so it cannot
    /// have been above the old cursor of `self.user`. If it is above that cursor now, it has risen.
    fn raises_watermark(&self, delivered: Seq, read: Seq) -> bool {
        let passes = |(from, to): (Seq, Seq), watermark: Seq| from < to.min(watermark);
        passes(self.delivered, delivered) || passes(self.read, read)
    }
}

#[cfg(test)]
mod tests;
