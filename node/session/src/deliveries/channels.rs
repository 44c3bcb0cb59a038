//! Delivery in channels. Channels have no delivery cursors, so a connection is first sent a
//! channel's *head*, and then everything that follows it.
//!
//! The head has the channel's last seq, its last change number, and the user's read marker.
//!
//! A channel's position comes only from a *check*, in which the driver subscribes to the channel
//! and then reads the membership and the head. If any other read finds that a conversation is a
//! channel, it requests a check. A check is also requested if the connection falls more than
//! [`GAP_MAX`] behind. That check skips to a new head, so that slow connections do not each read a
//! long history.
//!
//! A client expects every post from the moment that it is sent its welcome, or that its user joins
//! the channel. But the first check runs later than that, and posts may be made in between. To
//! deliver those posts, the connection sends a head with the seq that the channel had at that
//! earlier moment. It does not do so if more than [`GAP_MAX`] posts have been made since.

use std::collections::BTreeSet;
use std::sync::Arc;

use chat::{ChangeNumber, ConversationId, ConversationKind, Seq};

use super::{ConversationState, DeliveryTracker, DevicePosition};
use crate::protocol::ChannelStart;

/// Maximum number of a channel's messages that a connection reads from history to fill a gap. The
/// same limit applies separately to changes.
pub(crate) const GAP_MAX: u64 = 64;

impl ConversationState {
    /// Returns whether this is a channel in which the connection is more than `GAP_MAX` messages
    /// behind `last`, or more than `GAP_MAX` changes behind `last_change`.
    fn is_far_behind(&self, last: Seq, last_change: ChangeNumber) -> bool {
        self.is_channel
            && (last.0 >= self.next.0 + GAP_MAX || last_change.0 >= self.next_change.0 + GAP_MAX)
    }

    /// Whether this is a channel in which the connection is so far behind that it must skip to a
    /// new head instead of reading the missed posts.
    pub(super) fn must_skip(&self) -> bool {
        self.is_far_behind(self.last_seq, self.last_change)
    }
}

impl DeliveryTracker {
    /// Whether the conversation is tracked and is a channel.
    pub(crate) fn is_channel(&self, id: ConversationId) -> bool {
        self.conversations.get(&id).is_some_and(|state| state.is_channel)
    }

    /// Whether the connection knows of any channel of the user.
    pub(crate) fn has_channels(&self) -> bool {
        !self.channels_to_check.is_empty()
            || self.conversations.values().any(|state| state.is_channel)
    }

    pub(crate) fn request_channel_check(&mut self, id: ConversationId) {
        self.channels_to_check.insert(id);
    }

    /// Sets where delivery will start if the untracked conversation `id` turns out to be a channel:
    /// after `seq`, or where the user joined if that is later.
    pub(crate) fn start_channel_after(&mut self, id: ConversationId, seq: Seq) {
        if !self.conversations.contains_key(&id) {
            let start = self.channel_starts.entry(id).or_default();
            *start = seq.max(*start);
        }
    }

    /// Returns the seq after which the delivery of a channel starts or restarts.
    fn channel_start(&self, id: ConversationId, position: &DevicePosition) -> Seq {
        let requested = self.channel_starts.get(&id).map(|seq| seq.0.max(position.next.0 - 1));
        let near_the_end = position.last.0.saturating_sub(GAP_MAX)..=position.last.0;
        let start = requested.filter(|seq| near_the_end.contains(seq)).unwrap_or(position.last.0);
        // Suppose that the user was removed and has rejoined. The hint about the removal can arrive
        // late, when the connection has already sent posts from after the rejoin. Start after those
        // posts, so that they are not sent again.
        Seq(start.max(self.left.get(&id).map_or(0, |next| next.0.saturating_sub(1))))
    }

    /// Removes and returns the channels that need a check, if there are any.
    pub(super) fn take_channels_to_check(&mut self) -> Option<BTreeSet<ConversationId>> {
        Some(std::mem::take(&mut self.channels_to_check)).filter(|channels| !channels.is_empty())
    }

    /// Stops delivering the channel's posts straight from their hints, because a check could not
    /// read whether the user is still a member.
    ///
    /// The user may have been removed, and the channel's subscription may have queued hints for
    /// posts from after the removal. So until the next check, a hint only causes a read from the
    /// shard.
    pub(crate) fn distrust_hints(&mut self, id: ConversationId) {
        if let Some(state) = self.conversations.get_mut(&id) {
            state.trusts_hints = false;
        }
    }

    /// Handles a membership check that found the user to be a member of the channel. Returns the
    /// channel's head to send to the client, or `None` if delivery simply continues where it was.
    pub(crate) fn accept_channel(
        &mut self,
        id: ConversationId,
        mut position: DevicePosition,
    ) -> Option<ChannelStart> {
        let last_seq = position.last;
        let last_change = position.last_change;
        position.next_change = position.next_change.min(last_change.next());
        let start = self.channel_start(id, &position);
        let mut continues = false;
        if let Some(state) = self.conversations.get_mut(&id) {
            // Delivery can continue from its current position only if the user may still see
            // everything that has not been sent yet. That is not the case if the user has left and
            // rejoined, or if the unsent posts have expired.
            let is_visible =
                position.next <= state.next && position.next_change <= state.next_change;
            continues = is_visible && !state.is_far_behind(last_seq, last_change);
            if !continues {
                state.next = state.next.max(last_seq.next());
            }
            // The membership check has read a state of the channel that is at least as new as all
            // hints so far. So the last seq and last change from that check can replace the ones in
            // `state`. This also makes `must_skip` false again.
            state.last_seq = last_seq;
            state.last_change = last_change;
            state.trusts_hints = true;
        }
        if !continues {
            position.next = start.next();
            position.next_change = last_change.next();
        }
        let kind = Arc::clone(&position.kind);
        self.merge_position(id, position);
        let read = self.cursor(id).read.min(start);
        match &*kind {
            ConversationKind::Group { group, .. } if !continues => {
                let group = group.clone();
                Some(ChannelStart { conversation: id, group, last_seq: start, last_change, read })
            }
            _ => None,
        }
    }
}
