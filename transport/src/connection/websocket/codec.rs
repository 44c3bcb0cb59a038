//! A sans-IO WebSocket frame codec (RFC 6455).
//!
//! tungstenite parses and writes the headers. Payloads stay in the read buffer and are returned
//! without copying. Wrong masking, reserved bits, oversized messages and excessive fragmentation
//! end the connection with a typed error. Extensions such as compression are never negotiated.

use std::io::Cursor;

use bytes::{Buf, Bytes, BytesMut};
use tokio_tungstenite::tungstenite::protocol::frame::{
    FrameHeader,
    coding::{Control, Data, OpCode},
};

use crate::{
    Encoding, TransportError,
    connection::{CloseReason, FRAME_BYTES_MAX},
};

/// Maximum size of an outgoing WebSocket frame. Larger messages are split into several frames,
/// because a ping can only be sent between frames.
///
/// The longest chat message without end-to-end encryption still fits in one frame.
const SENT_FRAME_BYTES_MAX: usize = 80 << 10;
/// A server inserts a ping after sending at most this much data. If a single frame is larger, the
/// ping follows that frame.
///
/// The pongs show that the client is reading, no matter how much data the kernel and proxies have
/// buffered.
const PING_SPACING_BYTES: usize = 32 << 10;
/// Maximum size of the first message from an unauthenticated client. Later messages are limited by
/// [`FRAME_BYTES_MAX`].
///
/// These two limits bound the memory of a connection. Each applies to all fragments of a message
/// together, and is checked before each fragment is read. In addition, the buffer grows only as
/// data arrives.
const FIRST_MESSAGE_BYTES_MAX: usize = 256 << 10;
/// Maximum fragments per message. This is enough to send the largest message in 1 KiB fragments,
/// which is smaller than the fragments that any browser or proxy sends.
const FRAGMENTS_MAX: u32 = 1024;
const _: () = assert!(FIRST_MESSAGE_BYTES_MAX <= FRAME_BYTES_MAX);
const _: () = assert!(FRAGMENTS_MAX as usize >= FRAME_BYTES_MAX / SENT_FRAME_BYTES_MAX);
/// Maximum payload of a control frame (RFC 6455, 5.5).
const CONTROL_BYTES_MAX: usize = 125;
/// Maximum size of a frame header (RFC 6455, 5.2).
const HEADER_BYTES_MAX: usize = 14;

/// Which end of the connection this is: clients mask, servers do not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Server,
    Client,
}

/// A decoded message or control frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    Message(Bytes),
    Ping(Bytes),
    Pong,
    Close(Option<u16>),
}

#[derive(Debug)]
struct Fragments {
    count: u32,
    bytes: BytesMut,
}

/// Decodes frames and reassembles fragmented messages.
#[derive(Debug)]
pub(super) struct Decoder {
    role: Role,
    encoding: Encoding,
    /// Size limit for the next message.
    message_bytes_max: usize,
    header: Option<(FrameHeader, usize)>,
    fragments: Option<Fragments>,
}

impl Decoder {
    pub(super) fn new(role: Role, encoding: Encoding) -> Self {
        let message_bytes_max = FRAME_BYTES_MAX;
        Self { role, encoding, message_bytes_max, header: None, fragments: None }
    }

    /// Lowers the size limit for the first message, which authenticates the client. The caller
    /// reads further messages only after authentication.
    pub(super) fn limit_first_message(&mut self) {
        self.message_bytes_max = FIRST_MESSAGE_BYTES_MAX;
    }

    /// Returns how many bytes the current frame needs beyond `buffered`, or 0 if its header is
    /// incomplete.
    pub(super) fn missing_bytes(&self, buffered: usize) -> usize {
        self.header.as_ref().map_or(0, |(_, len)| len.saturating_sub(buffered))
    }

    /// Returns the bytes allocated for the fragments of the current message.
    pub(super) fn fragment_bytes(&self) -> usize {
        self.fragments.as_ref().map_or(0, |fragments| fragments.bytes.capacity())
    }

    /// Whether no frame or fragmented message is partially decoded.
    pub(super) fn is_between_messages(&self) -> bool {
        self.header.is_none() && self.fragments.is_none()
    }

    /// The next event in `buffer`, or `None` when more bytes are needed.
    pub(super) fn decode(
        &mut self,
        buffer: &mut BytesMut,
    ) -> Result<Option<Event>, TransportError> {
        loop {
            if self.header.is_none() && !self.decode_header(buffer)? {
                return Ok(None);
            }
            let len = self.header.as_ref().map_or(0, |(_, len)| *len);
            if buffer.len() < len {
                return Ok(None);
            }
            let (header, _) = self.header.take().expect("set above");
            let mut payload = buffer.split_to(len);
            if let Some(mask) = header.mask {
                apply_mask(&mut payload, mask);
            }
            if let Some(event) = self.handle_frame(&header, payload)? {
                return Ok(Some(event));
            }
        }
    }

    /// Parses and validates the next header. Returns false if it is incomplete.
    fn decode_header(&mut self, buffer: &mut BytesMut) -> Result<bool, TransportError> {
        let mut cursor = Cursor::new(&buffer[..buffer.len().min(HEADER_BYTES_MAX)]);
        let parsed =
            FrameHeader::parse(&mut cursor).map_err(|_| TransportError::Protocol("opcode"))?;
        let Some((header, len)) = parsed else {
            return Ok(false);
        };
        let header_len = usize::try_from(cursor.position()).expect("at most 14");
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        self.validate_header(&header, len)?;
        buffer.advance(header_len);
        self.header = Some((header, len));
        Ok(true)
    }

    fn validate_header(&self, header: &FrameHeader, len: usize) -> Result<(), TransportError> {
        if header.rsv1 || header.rsv2 || header.rsv3 {
            return Err(TransportError::Protocol("reserved bits"));
        }
        match (self.role, header.mask.is_some()) {
            (Role::Server, false) => return Err(TransportError::Protocol("unmasked frame")),
            (Role::Client, true) => return Err(TransportError::Protocol("masked frame")),
            _ => {}
        }
        match header.opcode {
            OpCode::Control(_) if len > CONTROL_BYTES_MAX || !header.is_final => {
                Err(TransportError::Protocol("control frame"))
            }
            OpCode::Data(_) => {
                let buffered = self.fragments.as_ref().map_or(0, |fragments| fragments.bytes.len());
                if buffered.saturating_add(len) > self.message_bytes_max {
                    Err(TransportError::TooLarge { limit: self.message_bytes_max })
                } else {
                    Ok(())
                }
            }
            OpCode::Control(_) => Ok(()),
        }
    }

    fn handle_frame(
        &mut self,
        header: &FrameHeader,
        payload: BytesMut,
    ) -> Result<Option<Event>, TransportError> {
        match header.opcode {
            OpCode::Control(Control::Ping) => Ok(Some(Event::Ping(payload.freeze()))),
            OpCode::Control(Control::Pong) => Ok(Some(Event::Pong)),
            OpCode::Control(_) => match payload.len() {
                0 => Ok(Some(Event::Close(None))),
                1 => Err(TransportError::Protocol("close code")),
                _ => Ok(Some(Event::Close(Some(u16::from_be_bytes([payload[0], payload[1]]))))),
            },
            OpCode::Data(Data::Continue) => self.continue_message(header.is_final, &payload),
            OpCode::Data(data) => {
                if self.fragments.is_some() {
                    return Err(TransportError::Protocol(
                        "new message before the previous one ended",
                    ));
                }
                // A text message on a binary connection is an error. The reverse is allowed,
                // because many libraries send JSON as binary messages.
                if data == Data::Text && self.encoding == Encoding::Binary {
                    return Err(TransportError::Protocol("text message on a binary connection"));
                }
                if header.is_final {
                    return self.finish_message(payload.freeze()).map(Some);
                }
                self.fragments = Some(Fragments { count: 1, bytes: payload });
                Ok(None)
            }
        }
    }

    fn continue_message(
        &mut self,
        is_final: bool,
        payload: &BytesMut,
    ) -> Result<Option<Event>, TransportError> {
        let fragments = self
            .fragments
            .as_mut()
            .ok_or(TransportError::Protocol("continuation frame without a message"))?;
        fragments.count += 1;
        if fragments.count > FRAGMENTS_MAX {
            return Err(TransportError::Flood("fragments"));
        }
        fragments.bytes.extend_from_slice(payload);
        if !is_final {
            return Ok(None);
        }
        let fragments = self.fragments.take().expect("checked above");
        self.finish_message(fragments.bytes.freeze()).map(Some)
    }

    fn finish_message(&mut self, payload: Bytes) -> Result<Event, TransportError> {
        if self.encoding == Encoding::Text && std::str::from_utf8(&payload).is_err() {
            return Err(TransportError::NotText);
        }
        self.message_bytes_max = FRAME_BYTES_MAX;
        Ok(Event::Message(payload))
    }
}

/// Encodes frames, masking them in the client role.
#[derive(Debug)]
pub(super) struct Encoder {
    role: Role,
    encoding: Encoding,
    masks: MaskPool,
    bytes_since_ping: usize,
    unanswered_pings: u64,
}

impl Encoder {
    pub(super) fn new(role: Role, encoding: Encoding) -> Self {
        Self {
            role,
            encoding,
            masks: MaskPool::default(),
            bytes_since_ping: 0,
            unanswered_pings: 0,
        }
    }

    /// Appends one message, fragmented if it exceeds [`SENT_FRAME_BYTES_MAX`].
    pub(super) fn encode_message(&mut self, payload: &[u8], out: &mut Vec<u8>) {
        let mut data = match self.encoding {
            Encoding::Text => Data::Text,
            Encoding::Binary => Data::Binary,
        };
        let mut rest = payload;
        while rest.len() > SENT_FRAME_BYTES_MAX {
            let (head, tail) = rest.split_at(SENT_FRAME_BYTES_MAX);
            self.encode_data(data, false, head, out);
            data = Data::Continue;
            rest = tail;
        }
        self.encode_data(data, true, rest, out);
    }

    fn encode_data(&mut self, data: Data, is_final: bool, payload: &[u8], out: &mut Vec<u8>) {
        if self.role == Role::Server {
            if self.bytes_since_ping > 0
                && self.bytes_since_ping + payload.len() > PING_SPACING_BYTES
            {
                self.ping(out);
            }
            self.bytes_since_ping += payload.len();
        }
        self.encode_frame(OpCode::Data(data), is_final, payload, out);
    }

    pub(super) fn ping(&mut self, out: &mut Vec<u8>) {
        self.bytes_since_ping = 0;
        self.unanswered_pings += 1;
        self.encode_frame(OpCode::Control(Control::Ping), true, &[], out);
    }

    /// Counts a pong from the peer. Returns false if no ping was waiting for one.
    pub(super) fn match_pong(&mut self) -> bool {
        let is_answer = self.unanswered_pings > 0;
        self.unanswered_pings -= u64::from(is_answer);
        is_answer
    }

    pub(super) fn pong(&mut self, payload: &[u8], out: &mut Vec<u8>) {
        self.encode_frame(OpCode::Control(Control::Pong), true, payload, out);
    }

    pub(super) fn close(&mut self, reason: CloseReason, out: &mut Vec<u8>) {
        self.encode_frame(OpCode::Control(Control::Close), true, &reason.code().to_be_bytes(), out);
    }

    fn encode_frame(&mut self, opcode: OpCode, is_final: bool, payload: &[u8], out: &mut Vec<u8>) {
        let mask = match self.role {
            Role::Server => None,
            Role::Client => Some(self.masks.next_mask()),
        };
        let header = FrameHeader { is_final, opcode, mask, ..FrameHeader::default() };
        out.reserve(HEADER_BYTES_MAX + payload.len());
        header.format(payload.len() as u64, out).expect("writing to memory cannot fail");
        let start = out.len();
        out.extend_from_slice(payload);
        if let Some(mask) = mask {
            apply_mask(&mut out[start..], mask);
        }
    }
}

/// Random masking keys (RFC 6455, 5.3), fetched from the OS in batches.
#[derive(Debug, Default)]
struct MaskPool {
    pool: Vec<[u8; 4]>,
}

const MASKS_PER_REFILL: usize = 64;

impl MaskPool {
    #[expect(
        clippy::disallowed_methods,
        reason = "masking keys do not affect behaviour, and simulations use no real sockets"
    )]
    fn next_mask(&mut self) -> [u8; 4] {
        if self.pool.is_empty() {
            let mut bytes = [0; 4 * MASKS_PER_REFILL];
            getrandom::fill(&mut bytes).expect("the OS random number generator is available");
            self.pool.extend(bytes.as_chunks::<4>().0);
        }
        self.pool.pop().expect("just filled")
    }
}

/// XORs `payload` with the mask, eight bytes at a time. The same operation both masks and unmasks.
fn apply_mask(payload: &mut [u8], mask: [u8; 4]) {
    let [a, b, c, d] = mask;
    let wide = u64::from_ne_bytes([a, b, c, d, a, b, c, d]);
    let (words, rest) = payload.as_chunks_mut::<8>();
    for word in words {
        *word = (u64::from_ne_bytes(*word) ^ wide).to_ne_bytes();
    }
    for (byte, mask) in rest.iter_mut().zip(mask.iter().cycle()) {
        *byte ^= mask;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn opposite(role: Role) -> Role {
        if role == Role::Server { Role::Client } else { Role::Server }
    }

    /// Feeds `bytes` to the decoder in chunks of the given size and returns all events.
    fn decode_all(
        decoder: &mut Decoder,
        bytes: &[u8],
        chunk: usize,
    ) -> Result<Vec<Event>, TransportError> {
        let mut buffer = BytesMut::new();
        let mut events = Vec::new();
        for chunk in bytes.chunks(chunk) {
            buffer.extend_from_slice(chunk);
            while let Some(event) = decoder.decode(&mut buffer)? {
                events.push(event);
            }
        }
        Ok(events)
    }

    proptest! {
        #[test]
        fn messages_round_trip_for_any_chunking(
            messages in prop::collection::vec("[a-zäöü🙂]{0,40}", 1..6),
            large in 0_usize..700_000,
            chunk_size in 1_usize..5_000,
            server in any::<bool>(),
            text in any::<bool>(),
        ) {
            let role = if server { Role::Server } else { Role::Client };
            let encoding = if text { Encoding::Text } else { Encoding::Binary };
            let mut messages: Vec<Bytes> = messages.into_iter().map(Bytes::from).collect();
            messages.push(Bytes::from(vec![b'x'; large]));
            let mut encoder = Encoder::new(role, encoding);
            let mut out = Vec::new();
            for message in &messages {
                encoder.encode_message(message, &mut out);
                encoder.ping(&mut out);
            }
            encoder.close(CloseReason::GoingAway, &mut out);
            let mut decoder = Decoder::new(opposite(role), encoding);
            let mut events = decode_all(&mut decoder, &out, chunk_size).unwrap().into_iter();
            for message in messages {
                // A server pings between fragments.
                for _ in message.chunks(SENT_FRAME_BYTES_MAX).skip(1).filter(|_| server) {
                    prop_assert_eq!(events.next(), Some(Event::Ping(Bytes::new())));
                }
                prop_assert_eq!(events.next(), Some(Event::Message(message)));
                prop_assert_eq!(events.next(), Some(Event::Ping(Bytes::new())));
            }
            prop_assert_eq!(events.next(), Some(Event::Close(Some(1001))));
            prop_assert!(decoder.is_between_messages());
        }

        #[test]
        fn arbitrary_bytes_do_not_panic_the_decoder(
            bytes in prop::collection::vec(any::<u8>(), 0..400),
            chunk_size in 1_usize..50,
        ) {
            for role in [Role::Server, Role::Client] {
                let _ = decode_all(&mut Decoder::new(role, Encoding::Text), &bytes, chunk_size);
            }
        }

        #[test]
        fn masking_matches_bytewise_xor(
            payload in prop::collection::vec(any::<u8>(), 0..70),
            mask in any::<[u8; 4]>(),
        ) {
            let mut masked = payload.clone();
            apply_mask(&mut masked, mask);
            for (n, (masked, byte)) in masked.iter().zip(&payload).enumerate() {
                prop_assert_eq!(*masked, byte ^ mask[n % 4]);
            }
        }
    }

    #[test]
    fn masks_differ_from_frame_to_frame() {
        let mut masks = MaskPool::default();
        let distinct: std::collections::BTreeSet<_> =
            (0..1000).map(|_| masks.next_mask()).collect();
        assert!(distinct.len() > 990, "{} different masks of 1000", distinct.len());
    }
}
