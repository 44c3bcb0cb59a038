//! Encoding of a Raft log entry: a batch of commands and the proposer's timestamp. The commands are
//! opaque bytes here.

use bytes::Bytes;
use prost::Message as _;

use crate::{DecodeError, log, wire};

/// Encodes an entry that holds `commands` in the given order. The entry does not record a feature
/// level.
pub fn encode_entry(at_ms: u64, commands: &[Bytes]) -> Bytes {
    encode_entry_with_level(at_ms, 0, commands)
}

/// Encodes an entry whose commands are to be applied at feature level `level`. 0 records no level.
pub fn encode_entry_with_level(at_ms: u64, level: u32, commands: &[Bytes]) -> Bytes {
    let capacity: usize = commands.iter().map(|command| command.len() + 5).sum();
    let mut out = Vec::with_capacity(capacity + 17);
    wire::uint64(&mut out, 1, at_ms);
    for command in commands {
        wire::bytes_always(&mut out, 2, command);
    }
    wire::uint64(&mut out, 3, level.into());
    out.into()
}

/// Decodes an entry. Its commands share the buffer of `bytes`.
///
/// # Errors
/// [`DecodeError`] if `bytes` is not a valid entry.
pub fn decode_entry(bytes: Bytes) -> Result<log::Entry, DecodeError> {
    log::Entry::decode(bytes).map_err(DecodeError::for_field("entry"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn entry_round_trips_and_matches_generated_encoder(
            at_ms in any::<u64>(),
            level in 0..5u32,
            commands in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..200), 0..5),
        ) {
            let commands: Vec<Bytes> = commands.into_iter().map(Bytes::from).collect();
            let bytes = encode_entry_with_level(at_ms, level, &commands);
            let entry = log::Entry { at_ms, commands, level };
            prop_assert_eq!(&bytes[..], &entry.encode_to_vec()[..]);
            prop_assert_eq!(decode_entry(bytes), Ok(entry));
        }

        #[test]
        fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = decode_entry(bytes.into());
        }
    }
}
