//! Fuzz entry points for this crate's private codecs. Each one decodes its input and, if that
//! succeeds, checks that the value round-trips. For tests only.

use bytes::Bytes;

use crate::codec;
use store::LogRecord;

/// Decodes `bytes` and, if that succeeds, encodes the value. Asserts that decoding and encoding
/// this result once more gives the same bytes.
fn assert_round_trip<T>(
    bytes: Bytes,
    decode: impl Fn(Bytes) -> Option<T>,
    encode: impl Fn(T) -> Bytes,
) {
    let Some(value) = decode(bytes) else { return };
    let encoded = encode(value);
    let decoded = decode(encoded.clone()).expect("encoder output must decode");
    assert_eq!(encode(decoded), encoded, "the encoding changed in a round trip");
}

/// Fuzzes the RPC request codec.
pub fn rpc_request(bytes: Bytes) {
    assert_round_trip(
        bytes,
        |b| codec::decode_request(b).ok(),
        |(group, request)| codec::encode_request(group, request),
    );
}

/// Fuzzes the RPC response codec.
pub fn rpc_response(bytes: Bytes) {
    assert_round_trip(
        bytes,
        |b| codec::decode_response(b).ok(),
        |response| codec::encode_response(&response),
    );
}

/// Fuzzes the snapshot header codec.
pub fn snapshot_header(bytes: Bytes) {
    assert_round_trip(
        bytes,
        |b| codec::decode_snapshot_header(b).ok(),
        |header| codec::encode_snapshot_header(&header),
    );
}

/// Fuzzes the snapshot chunk codec, once with the raw input and once with a valid checksum added so
/// that the body decoder is reached.
pub fn snapshot_chunk(bytes: &[u8]) {
    let encode = |chunk| match chunk {
        codec::SnapshotChunk::Rows(rows) => codec::encode_rows(rows),
        codec::SnapshotChunk::Ranges(ranges) => codec::encode_ranges(ranges),
        codec::SnapshotChunk::End(rows) => codec::encode_end(rows),
        codec::SnapshotChunk::EndOfPart(rows) => codec::encode_end_of_part(rows),
    };
    assert_round_trip(Bytes::copy_from_slice(bytes), |b| codec::decode_chunk(b).ok(), encode);
    if let Some((kind, body)) = bytes.split_first() {
        assert_round_trip(codec::frame_chunk(*kind, body), |b| codec::decode_chunk(b).ok(), encode);
    }
}

/// Fuzzes the disk formats. The first byte selects vote, log id, membership or log record.
pub fn disk_formats(bytes: &[u8]) {
    let Some((selector, bytes)) = bytes.split_first() else { return };
    let bytes = Bytes::copy_from_slice(bytes);
    match selector % 4 {
        0 => assert_round_trip(
            bytes,
            |b| codec::decode_vote(b).ok(),
            |vote| codec::encode_vote(&vote),
        ),
        1 => assert_round_trip(
            bytes,
            |b| codec::decode_position(b).ok(),
            |at| codec::encode_position(&at),
        ),
        2 => assert_round_trip(
            bytes,
            |b| codec::decode_membership(b).ok(),
            |m| codec::encode_membership(&m),
        ),
        _ => log_record(&bytes),
    }
}

fn log_record(bytes: &Bytes) {
    let [index, term, node, kind, ..] = **bytes else { return };
    let index = index.into();
    let term = term.into();
    let node = node.into();
    let record = LogRecord { index, term, node, kind, payload: bytes.slice(4..) };
    let Ok(entry) = codec::decode_record(record) else { return };
    let encoded = codec::encode_record(entry);
    let decoded = codec::decode_record(encoded.clone()).expect("encoder output must decode");
    assert_eq!(codec::encode_record(decoded), encoded, "the encoding changed in a round trip");
}
