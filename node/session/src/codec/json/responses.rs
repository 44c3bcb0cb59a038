//! Batches JSON responses: the responses to one request frame are sent together, in request order.

use std::collections::BTreeMap;
use std::time::Duration;

use api_types::frames::{InvalidItem, Recipient};
use chat::{CanonicalId, ConversationId, MessageId, Seq};
use proto::Problem;
use tokio::time::Instant;

use crate::protocol::SendAck;

/// How long the first ready response of a frame waits for the frame's other responses.
///
/// The items of a frame usually complete together. But they may belong to different shards, and a
/// shard without a leader must not hold up the others' responses.
const BATCH_TIMEOUT: Duration = Duration::from_millis(100);

/// The fields of a request that its response echoes.
#[derive(Debug, Clone)]
pub(super) enum PendingItem {
    Message { sender: Option<String>, to: Recipient, message_id: MessageId },
    Invalid(Box<InvalidItem>),
}

/// A response that is ready to be encoded.
#[derive(Debug)]
pub(super) struct ReadyResponse {
    pub(super) request: PendingItem,
    pub(super) result: Result<(CanonicalId, SendAck), Problem>,
    /// Whether other members received the message while the response was pending. If so, its status
    /// must be read from the replica, so that the client does not see the status move backwards.
    pub(super) status_changed: bool,
}

#[derive(Debug, Default)]
struct RequestFrame {
    pending: BTreeMap<u64, PendingItem>,
    ready: BTreeMap<u64, ReadyResponse>,
    /// When the oldest unsent response became ready.
    since: Option<Instant>,
    /// For each conversation, the highest seq that other members have received or read since the
    /// frame arrived.
    progress: BTreeMap<ConversationId, Seq>,
}

impl RequestFrame {
    /// Returns whether other members received or read this message while its response was pending.
    fn is_status_outdated(&self, ready: &ReadyResponse) -> bool {
        let Ok((id, _)) = &ready.result else { return false };
        self.progress.get(&id.conversation).is_some_and(|up_to| id.seq <= *up_to)
    }
}

/// The request frames that have unsent responses.
#[derive(Debug, Default)]
pub(super) struct ResponseBatcher {
    next_tag: u64,
    /// The request frames, keyed by the tag of their first item. The tags of a frame's items are
    /// consecutive.
    frames: BTreeMap<u64, RequestFrame>,
    confirmations: BTreeMap<u64, (ConversationId, Seq)>,
}

/// Assigns tags to the items of one request frame.
pub(super) struct FrameRegistrar<'a> {
    batcher: &'a mut ResponseBatcher,
    first_tag: u64,
}

impl FrameRegistrar<'_> {
    /// Registers an item that is answered together with the rest of its frame. Returns its tag.
    pub(super) fn add_item(&mut self, item: PendingItem) -> u64 {
        let tag = self.allocate_tag();
        let frame = self.batcher.frames.entry(self.first_tag).or_default();
        frame.pending.insert(tag, item);
        tag
    }

    /// Registers a confirmation, which is answered separately. Returns its tag.
    pub(super) fn add_confirmation(&mut self, conversation: ConversationId, seq: Seq) -> u64 {
        let tag = self.allocate_tag();
        self.batcher.confirmations.insert(tag, (conversation, seq));
        tag
    }

    /// Returns a new tag, for an item that the caller tracks and answers itself.
    pub(super) fn allocate_tag(&mut self) -> u64 {
        let tag = self.batcher.next_tag;
        self.batcher.next_tag += 1;
        tag
    }
}

impl ResponseBatcher {
    pub(super) fn start_frame(&mut self) -> FrameRegistrar<'_> {
        let first_tag = self.next_tag;
        FrameRegistrar { batcher: self, first_tag }
    }

    /// Records the result of the item with `tag`.
    pub(super) fn complete(
        &mut self,
        now: Instant,
        tag: u64,
        result: Result<(CanonicalId, SendAck), Problem>,
    ) {
        let frame = self.frames.range_mut(..=tag).next_back().map(|(_, frame)| frame);
        let frame = frame.expect("a response belongs to a frame");
        let request = frame.pending.remove(&tag).expect("each item is answered once");
        frame.ready.insert(tag, ReadyResponse { request, result, status_changed: false });
        frame.since.get_or_insert(now);
    }

    /// Records, for all pending responses, that other members have received or read a conversation
    /// up to `up_to`.
    pub(super) fn record_progress(&mut self, conversation: ConversationId, up_to: Seq) {
        for frame in self.frames.values_mut() {
            let before = frame.progress.entry(conversation).or_default();
            *before = up_to.max(*before);
        }
    }

    /// Removes and returns the confirmation with `tag`.
    pub(super) fn take_confirmation(&mut self, tag: u64) -> Option<(ConversationId, Seq)> {
        self.confirmations.remove(&tag)
    }

    /// Takes the responses that are due to be sent, grouped by the frame that they answer.
    ///
    /// A frame's ready responses are due once none of its responses is still pending, or once the
    /// first of them has waited for [`BATCH_TIMEOUT`].
    pub(super) fn drain(&mut self, now: Instant) -> Vec<Vec<ReadyResponse>> {
        let mut batches = Vec::new();
        for frame in self.frames.values_mut() {
            let timed_out = frame.since.is_some_and(|since| since + BATCH_TIMEOUT <= now);
            if !frame.ready.is_empty() && (timed_out || frame.pending.is_empty()) {
                frame.since = None;
                let ready = std::mem::take(&mut frame.ready).into_values();
                batches.push(
                    ready
                        .map(|response| ReadyResponse {
                            status_changed: frame.is_status_outdated(&response),
                            ..response
                        })
                        .collect(),
                );
            }
        }
        if !batches.is_empty() {
            self.frames.retain(|_, frame| !frame.pending.is_empty() || !frame.ready.is_empty());
        }
        batches
    }

    /// Returns when the next incomplete frame times out, and `drain` must be called.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.frames
            .values()
            .filter_map(|frame| frame.since)
            .min()
            .map(|since| since + BATCH_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use chat::{GroupId, OrderNumber, Timestamp};

    use super::*;

    #[test]
    fn only_responses_overtaken_by_progress_need_status_lookup() {
        let conversation = ConversationId::group(&GroupId::parse("team").expect("valid"));
        let now = Instant::now();
        let mut batcher = ResponseBatcher::default();
        let mut frame = batcher.start_frame();
        let tags = [3, 4].map(|seq| {
            let to = Recipient::Group(GroupId::parse("team").expect("valid"));
            let message_id = MessageId::parse("m").expect("valid");
            (frame.add_item(PendingItem::Message { sender: None, to, message_id }), Seq(seq))
        });
        batcher.record_progress(conversation, Seq(3));
        for (tag, seq) in tags {
            let at = Timestamp(1);
            let order = OrderNumber(1);
            let duplicate = false;
            let delivered = false;
            let read = false;
            let ack = SendAck { seq, at, order, duplicate, contiguous: false, delivered, read };
            batcher.complete(now, tag, Ok((CanonicalId { conversation, seq }, ack)));
        }
        let ready = batcher.drain(now).remove(0);
        assert_eq!(
            ready.iter().map(|response| response.status_changed).collect::<Vec<_>>(),
            [true, false]
        );
    }
}
