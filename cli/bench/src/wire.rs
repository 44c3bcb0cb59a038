//! Encodes and decodes the client protocol frames that the benchmarks use, with few copies.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use prost::Message as _;
use proto::frames::{
    ClientFrame, Confirm, Hello, MessageBody, ReadHistory, Send, ServerFrame, client_frame,
    read_history, send, server_frame,
};
use tokio::time::Instant;

use super::text;

/// Length of the timestamp at the start of each message text: four groups of four hex digits.
///
/// The digits are split into groups to keep the search index small. As a single word, the timestamp
/// would add a new term to the index with every message.
const TIMESTAMP_BYTES: usize = 19;

/// The start time of one benchmark run. Each message text begins with its scheduled send time,
/// relative to this start, so that receivers can compute the delivery latency.
#[derive(Debug, Clone, Copy)]
pub(super) struct RunClock {
    started: Instant,
    /// Unix time in milliseconds, the prefix of this run's message IDs.
    started_ms: u128,
}

impl RunClock {
    #[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
    pub(super) fn new() -> RunClock {
        text::prepare();
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        RunClock { started: Instant::now(), started_ms: since_epoch.as_millis() }
    }

    /// Returns the message ID for the send that a device has numbered `tag`. The IDs ascend like
    /// those of the real client, but generating them needs no system call.
    pub(super) fn message_id(self, tag: u64) -> String {
        format!("{:032x}", (self.started_ms << 80) | u128::from(tag))
    }

    /// Returns a text of `size` bytes that starts with the scheduled send time `at`. A resend gets
    /// the same text.
    pub(super) fn stamped_text(self, at: Instant, size: usize) -> String {
        let nanos = u64::try_from((at - self.started).as_nanos()).unwrap_or(u64::MAX);
        let mut text = String::with_capacity(size.max(TIMESTAMP_BYTES));
        for position in (0..16).rev() {
            text.extend(char::from_digit(((nanos >> (4 * position)) & 0xf) as u32, 16));
            if matches!(position, 12 | 8 | 4) {
                text.push(' ');
            }
        }
        text::fill(&mut text, size, nanos);
        text
    }

    /// Returns the scheduled send time in a text, or `None` if it does not start with a timestamp.
    pub(super) fn parse_timestamp(self, text: &str) -> Option<Instant> {
        let mut nanos = 0;
        for group in text.get(..TIMESTAMP_BYTES)?.split(' ') {
            nanos = (nanos << 16) | u64::from(u16::from_str_radix(group, 16).ok()?);
        }
        Some(self.started + Duration::from_nanos(nanos))
    }
}

fn encode(frame: client_frame::Frame) -> Bytes {
    ClientFrame { frame: Some(frame) }.encode_to_vec().into()
}

pub(super) fn hello(token: &str) -> Bytes {
    let token = token.to_owned();
    encode(client_frame::Frame::Hello(Hello { token, version: 1, ..Default::default() }))
}

/// An unacknowledged message, with everything needed to resend it.
#[derive(Debug, Clone)]
pub(super) struct PendingSend {
    pub(super) tag: u64,
    /// Index into the sending client's conversations.
    pub(super) target_index: usize,
    pub(super) to: send::To,
    /// The message's order number: the device's own count of its messages to the conversation. With
    /// 0, the node assigns the number in order of arrival.
    pub(super) order: u64,
    pub(super) scheduled_at: Instant,
}

impl PendingSend {
    pub(super) fn encode(&self, clock: RunClock, size: usize) -> Bytes {
        encode(client_frame::Frame::Send(Send {
            tag: self.tag,
            to: Some(self.to.clone()),
            order: self.order,
            predecessor: None,
            message_id: clock.message_id(self.tag),
            body: Some(MessageBody {
                text: clock.stamped_text(self.scheduled_at, size),
                ..MessageBody::default()
            }),
        }))
    }
}

pub(super) fn confirm(tag: u64, conversation: Bytes, seq: u64) -> Bytes {
    encode(client_frame::Frame::Confirm(Confirm {
        tag,
        conversation,
        seq,
        read: false,
        unreadable: Vec::new(),
    }))
}

pub(super) fn read_page(
    tag: u64,
    conversation: Bytes,
    after: u64,
    limit: u32,
    consistency: proto::frames::Consistency,
) -> Bytes {
    encode(client_frame::Frame::ReadHistory(ReadHistory {
        tag,
        of: Some(read_history::Of::Conversation(conversation)),
        after,
        limit,
        consistency: consistency.into(),
        ..ReadHistory::default()
    }))
}

/// Decodes a server frame. Returns `None` for a frame type that this version does not know.
pub(super) fn decode(frame: Bytes) -> Result<Option<server_frame::Frame>, prost::DecodeError> {
    Ok(ServerFrame::decode(frame)?.frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_has_the_requested_size_and_carries_its_send_time() {
        let clock = RunClock::new();
        let at = clock.started + Duration::from_nanos(123_456_789);
        for size in [19, 20, 300, 5000] {
            let text = clock.stamped_text(at, size);
            assert_eq!(text.len(), size);
            assert_eq!(clock.parse_timestamp(&text), Some(at));
        }
        assert_eq!(
            clock.stamped_text(at, 3).len(),
            TIMESTAMP_BYTES,
            "never shorter than the timestamp"
        );
        assert_eq!(clock.parse_timestamp("hello"), None);
        assert_eq!(clock.parse_timestamp("äääääääääääääääääääääääää"), None);
    }
}
