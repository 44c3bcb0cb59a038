//! Fuzz targets for the messages between nodes, and for Raft's on-disk state.

use bytes::Bytes;
use prost::Message;
use proto::peer;

/// If `data` decodes, checks that encoding and decoding it again gives the same message.
fn check_round_trip<M: Message + Default + PartialEq + std::fmt::Debug>(data: &[u8]) {
    let Ok(message) = M::decode(data) else { return };
    let round_tripped =
        M::decode(message.encode_to_vec().as_slice()).expect("encoder output decodes");
    assert_eq!(message, round_tripped, "the message round-trips");
}

/// Fuzzes the decoders of the messages between nodes. The first byte selects the message type.
pub(super) fn peer_message(data: &[u8]) {
    let Some((selector, data)) = data.split_first() else { return };
    match selector % 8 {
        0 => check_round_trip::<peer::Batch>(data),
        1 => check_round_trip::<peer::Chunk>(data),
        2 => check_round_trip::<peer::BulkResponse>(data),
        3 => check_round_trip::<peer::ForwardRequest>(data),
        4 => check_round_trip::<peer::ForwardResponse>(data),
        5 => check_round_trip::<peer::RaftRequest>(data),
        6 => check_round_trip::<peer::RaftResponse>(data),
        _ => check_round_trip::<peer::SnapshotHeader>(data),
    }
}

pub(super) fn raft_request(data: &[u8]) {
    raft::fuzzing::rpc_request(Bytes::copy_from_slice(data));
}

pub(super) fn raft_response(data: &[u8]) {
    raft::fuzzing::rpc_response(Bytes::copy_from_slice(data));
}

pub(super) fn snapshot_header(data: &[u8]) {
    raft::fuzzing::snapshot_header(Bytes::copy_from_slice(data));
}

pub(super) fn snapshot_chunk(data: &[u8]) {
    raft::fuzzing::snapshot_chunk(data);
}

pub(super) fn raft_disk(data: &[u8]) {
    raft::fuzzing::disk_formats(data);
}
