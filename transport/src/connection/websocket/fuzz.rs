//! Fuzz entry point for the WebSocket decoder.

use bytes::{Bytes, BytesMut};

use super::codec::{Decoder, Event, Role};
use crate::{Encoding, TransportError, connection::FRAME_BYTES_MAX};

/// Decodes arbitrary bytes both in one piece and in chunks. The first byte selects the role and
/// encoding, and the second the chunk size.
///
/// # Panics
/// If the two results differ, or a message exceeds the frame size limit.
pub fn fuzz_decoder(bytes: &[u8]) {
    let [kind, chunk_size, bytes @ ..] = bytes else { return };
    let role = if kind & 1 == 0 { Role::Server } else { Role::Client };
    let encoding = if kind & 2 == 0 { Encoding::Text } else { Encoding::Binary };
    let unsplit = decode_all(Decoder::new(role, encoding), [bytes].into_iter());
    let chunk_size = usize::from(*chunk_size).max(1);
    let chunked = decode_all(Decoder::new(role, encoding), bytes.chunks(chunk_size));
    assert_eq!(unsplit, chunked, "chunking must not change the result");
    let size = |event: &Event| match event {
        Event::Message(bytes) | Event::Ping(bytes) => bytes.len(),
        Event::Pong | Event::Close(_) => 0,
    };
    assert!(
        unsplit.0.iter().all(|event| size(event) <= FRAME_BYTES_MAX),
        "a message exceeds the size limit"
    );
}

fn decode_all<'a>(
    mut decoder: Decoder,
    chunks: impl Iterator<Item = &'a [u8]>,
) -> (Vec<Event>, Option<TransportError>) {
    let mut buffer = BytesMut::new();
    let mut events = Vec::new();
    for chunk in chunks {
        buffer.extend_from_slice(chunk);
        loop {
            match decoder.decode(&mut buffer) {
                Ok(Some(event)) => events.push(to_owned_event(event)),
                Ok(None) => break,
                Err(error) => return (events, Some(error)),
            }
        }
    }
    (events, None)
}

/// Copies a message out of the decoder's buffer, so that two runs can be compared.
fn to_owned_event(event: Event) -> Event {
    match event {
        Event::Message(bytes) => Event::Message(Bytes::copy_from_slice(&bytes)),
        other => other,
    }
}
