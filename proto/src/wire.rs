//! Writes protobuf fields directly from borrowed values.
//!
//! The hot paths use this so that no string is copied just to be encoded; everything else uses the
//! generated types. Tests check that both produce the same bytes. Decoding always uses the
//! generated types.

use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint};

/// Converts a buffer to `Bytes` after dropping its spare capacity.
///
/// If spare capacity remained, `Bytes` would need a second allocation to track it. Dropping it is
/// cheap, because the allocator can trim up to half of a buffer in place.
pub(crate) fn shrink_to_bytes(out: Vec<u8>) -> Bytes {
    out.into_boxed_slice().into()
}

/// Writes a `string` field, omitting an empty one as proto3 does.
pub(crate) fn string(out: &mut Vec<u8>, tag: u32, value: &str) {
    bytes(out, tag, value.as_bytes());
}

/// Writes a `bytes` field, omitting an empty one.
pub(crate) fn bytes(out: &mut Vec<u8>, tag: u32, value: &[u8]) {
    if !value.is_empty() {
        bytes_always(out, tag, value);
    }
}

/// Writes a `bytes` field even if it is empty, as required in a `oneof` or a repeated field.
pub(crate) fn bytes_always(out: &mut Vec<u8>, tag: u32, value: &[u8]) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(value.len() as u64, out);
    out.extend_from_slice(value);
}

/// Writes a `uint64` field, omitting 0.
pub(crate) fn uint64(out: &mut Vec<u8>, tag: u32, value: u64) {
    if value != 0 {
        uint64_always(out, tag, value);
    }
}

/// Writes a `uint64` field even if it is 0, as required for an `optional` field that is set.
pub(crate) fn uint64_always(out: &mut Vec<u8>, tag: u32, value: u64) {
    encode_key(tag, WireType::Varint, out);
    encode_varint(value, out);
}

/// Writes a `fixed64` field, omitting 0.
pub(crate) fn fixed64(out: &mut Vec<u8>, tag: u32, value: u64) {
    if value != 0 {
        encode_key(tag, WireType::SixtyFourBit, out);
        out.extend_from_slice(&value.to_le_bytes());
    }
}

/// Writes a `bool` field, omitting `false`.
pub(crate) fn boolean(out: &mut Vec<u8>, tag: u32, value: bool) {
    uint64(out, tag, u64::from(value));
}

/// Writes a nested message, even if it is empty. `fill` writes its fields.
pub(crate) fn nested(out: &mut Vec<u8>, tag: u32, fill: impl FnOnce(&mut Vec<u8>)) {
    encode_key(tag, WireType::LengthDelimited, out);
    let mut at = out.len();
    out.push(0);
    fill(out);
    let mut length = out.len() - at - 1;
    // Write the length as a varint in front of the content. Only one byte was reserved for it, so
    // each further byte of the varint shifts the content. Usually the content is shifted at most
    // once.
    while length >= 0x80 {
        out[at] = (length & 0x7f) as u8 | 0x80;
        length >>= 7;
        at += 1;
        out.insert(at, 0);
    }
    out[at] = length as u8;
}

/// Writes the fields of a [`frames::MessageBody`](crate::frames::MessageBody).
pub(crate) fn body(out: &mut Vec<u8>, body: &chat::Body) {
    string(out, 1, &body.text);
    string(out, 2, &body.client_timestamp);
    boolean(out, 3, body.attachment);
    for uri in &body.attachment_uris {
        bytes_always(out, 4, uri.as_bytes());
    }
    for file in &body.attachments {
        nested(out, 5, |out| {
            bytes(out, 1, file.asset.as_bytes());
            string(out, 2, &file.name);
            string(out, 3, &file.media_type);
            uint64(out, 4, file.size);
        });
    }
    uint64(out, 10, body.reply_to.unwrap_or_default().0);
    uint64(out, 11, body.thread.unwrap_or_default().0);
    for mention in &body.mentions {
        bytes_always(out, 12, mention.as_str().as_bytes());
    }
    string(out, 13, crate::convert::custom_text(body.custom.as_ref()));
    boolean(out, 14, body.system);
    boolean(out, 16, body.mention_all);
    if let Some(preview) = &body.link_preview {
        nested(out, 17, |out| {
            string(out, 1, &preview.url);
            string(out, 2, &preview.title);
            string(out, 3, &preview.description);
            bytes(out, 4, &preview.image);
        });
    }
    if let Some(sealed) = &body.encrypted {
        nested(out, 20, |out| crate::encrypted::write(out, sealed));
    }
}

/// Estimates the encoded size of a body and its surrounding fields, to presize a buffer.
pub(crate) fn body_capacity(body: &chat::Body) -> usize {
    let uris: usize = body.attachment_uris.iter().map(|uri| uri.len() + 4).sum();
    let sealed = body.encrypted.as_ref().map_or(0, |sealed| sealed.byte_len());
    let custom = crate::convert::custom_text(body.custom.as_ref()).len();
    let preview = body.link_preview.as_ref().map_or(0, |preview| preview.byte_len());
    body.text.len() + body.client_timestamp.len() + uris + preview + custom + sealed + 256
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_backfills_the_length_for_any_size() {
        for length in [0, 127, 128, 16_383, 16_384, 2_097_151, 2_097_152] {
            let inner = vec![7; length];
            let mut out = vec![1];
            let mut expected = vec![1];
            nested(&mut out, 3, |out| out.extend_from_slice(&inner));
            bytes_always(&mut expected, 3, &inner);
            assert!(out == expected, "mismatch for {length} bytes");
        }
    }
}
