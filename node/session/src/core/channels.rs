//! The session's handling of [channels](crate::deliveries::channels).

use std::collections::{BTreeMap, BTreeSet};

use chat::{ConversationId, Seq};

use super::Session;
use crate::deliveries::DevicePosition;
use crate::protocol::SessionOutput;

/// Maximum number of channel heads in one frame. A head tells the client a channel's latest seq.
/// With this limit, a frame is at most about 25 KiB.
const HEADS_PER_FRAME: usize = 64;

impl Session {
    /// Returns whether the conversation is a channel that this connection tracks.
    pub(crate) fn is_channel(&self, id: ConversationId) -> bool {
        self.deliveries.is_channel(id)
    }

    /// Whether this connection knows of any channel of the user.
    pub(crate) fn has_channels(&self) -> bool {
        self.deliveries.has_channels()
    }

    /// Asks the driver to check a channel: to subscribe to the channel and read the device's
    /// position in it. All pending requests are combined into one action.
    pub(crate) fn request_channel_check(&mut self, id: ConversationId) {
        self.deliveries.request_channel_check(id);
    }

    /// Makes the connection deliver all posts of the channel after `seq`, which was the channel's
    /// last post when the client was sent its welcome frame.
    pub(crate) fn start_channel_after(&mut self, id: ConversationId, seq: Seq) {
        self.deliveries.start_channel_after(id, seq);
    }

    /// Handles the result of checking `channels`. A channel that could not be read is missing from
    /// `positions`. A position of `None` means that the user is not a member of that channel.
    pub(crate) fn handle_channels(
        &mut self,
        channels: BTreeSet<ConversationId>,
        mut positions: BTreeMap<ConversationId, Option<DevicePosition>>,
    ) {
        if self.identity().is_none() {
            return;
        }
        let mut heads = Vec::new();
        for id in channels {
            match positions.remove(&id) {
                Some(Some(position)) => heads.extend(self.deliveries.accept_channel(id, position)),
                Some(None) => {
                    self.emit_left(id);
                    self.deliveries.untrack(id);
                }
                None => self.deliveries.distrust_hints(id),
            }
        }
        for heads in heads.chunks(HEADS_PER_FRAME) {
            self.emit(SessionOutput::ChannelHeads(heads.to_vec()));
        }
        self.emit_caught_up();
    }
}
