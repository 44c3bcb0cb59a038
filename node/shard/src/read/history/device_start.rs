//! Determines the seq after which a new device starts receiving messages in a conversation.
//!
//! The device's sign-in normally stores that seq. If no replica of the conversation answered at
//! that time, the sign-in stores a marker instead. Each connection of the device then derives the
//! seq from the time of the sign-in.

use chat::{ConversationId, Device, Seq, Timestamp, UserId};
use serde::{Deserialize, Serialize};
use store::StoreError;

use super::MessageRange;
use crate::state::ShardReader;

/// The assumed maximum difference between two nodes' clocks (decision 0057). It matters because the
/// sign-in and the messages are timestamped by the leaders of two different shards.
const CLOCK_SKEW_MAX_MS: u64 = 5_000;

/// What the user's shard has recorded about where a device starts receiving messages in one
/// conversation.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct DeviceStart {
    /// The result of [`Device::start_seq`].
    stored: Seq,
    signed_in_at: Timestamp,
}

impl DeviceStart {
    /// Creates a `DeviceStart`. `stored` is the result of [`Device::start_seq`], and `signed_in_at`
    /// is the time at which the device signed in.
    pub fn new(stored: Seq, signed_in_at: Timestamp) -> Self {
        Self { stored, signed_in_at }
    }

    /// Returns the seq after which the device of `user` starts to receive messages in conversation
    /// `id`. `last_seq` is the seq of the conversation's last message.
    ///
    /// The function reads rows only if the sign-in could not determine the result.
    ///
    /// # Errors
    /// On a storage error.
    pub fn resolve(
        self,
        replica: &ShardReader,
        id: ConversationId,
        user: &UserId,
        last_seq: Seq,
    ) -> Result<Seq, StoreError> {
        if !Device::is_deferred_start(self.stored) {
            return Ok(self.stored);
        }
        let mut high = last_seq;
        if self.stored == Device::START_AT_UNDELIVERED {
            let view = replica.view(id, &[user])?;
            high = high.min(view.map_or(Seq(0), |view| view.user_progress(user).delivered));
        }
        let cutoff = Timestamp(self.signed_in_at.0.saturating_sub(CLOCK_SKEW_MAX_MS));
        Ok(replica.last_seq_before(id, cutoff)?.min(high))
    }
}

impl ShardReader {
    /// Returns the seq of the conversation's last message that is older than `at`, or 0 if there is
    /// none.
    ///
    /// Message times never decrease within a conversation, so this is a binary search. Expired
    /// messages count as older than `at`.
    pub fn last_seq_before(&self, id: ConversationId, at: Timestamp) -> Result<Seq, StoreError> {
        let Some(head) = self.head(id)? else { return Ok(Seq(0)) };
        let mut low = head.expired.0;
        let mut high = head.last_seq.0;
        while low < high {
            let middle = low + (high - low).div_ceil(2);
            let message = self.messages(id, MessageRange::single(Seq(middle)))?.pop();
            if message.is_none_or(|message| message.at < at) {
                low = middle
            } else {
                high = middle - 1
            }
        }
        Ok(Seq(low))
    }
}
