//! Fuzz targets for the contents of the Raft log and for the journal files that store it.

use bytes::Bytes;
use proto::cluster::{
    decode_cluster_command, decode_cluster_config, decode_cluster_outcome, encode_cluster_command,
    encode_cluster_config, encode_cluster_outcome,
};

pub(super) fn log_entry(data: &[u8]) {
    let Ok(entry) = proto::decode_entry(Bytes::copy_from_slice(data)) else { return };
    let bytes = proto::encode_entry_with_level(entry.at_ms, entry.level, &entry.commands);
    assert_eq!(
        proto::decode_entry(bytes).expect("encoder output decodes"),
        entry,
        "the entry round-trips"
    );
    for command in &entry.commands {
        self::command(command);
    }
}

pub(super) fn command(data: &[u8]) {
    let Ok(command) = proto::decode_command(data) else { return };
    let round_tripped = proto::decode_command(&command.encode()).expect("encoder output decodes");
    assert_eq!(round_tripped, command, "the command round-trips");
}

pub(super) fn outcome(data: &[u8]) {
    let Ok(outcome) = proto::decode_outcome(data) else { return };
    let round_tripped =
        proto::decode_outcome(&proto::encode_outcome(&outcome)).expect("encoder output decodes");
    assert_eq!(round_tripped, outcome, "the outcome round-trips");
}

/// Fuzzes the decoder of a cluster command, config or outcome. The first byte selects which one.
pub(super) fn cluster(data: &[u8]) {
    let Some((selector, data)) = data.split_first() else { return };
    match selector % 3 {
        0 => {
            let Ok(decoded) = decode_cluster_command(data) else { return };
            let bytes = encode_cluster_command(&decoded.actor, &decoded.command);
            assert_eq!(decode_cluster_command(&bytes).expect("encoder output decodes"), decoded);
        }
        1 => {
            let Ok(decoded) = decode_cluster_config(data) else { return };
            let bytes = encode_cluster_config(&decoded);
            assert_eq!(decode_cluster_config(&bytes).expect("encoder output decodes"), decoded);
        }
        _ => {
            let Ok(decoded) = decode_cluster_outcome(data) else { return };
            let bytes = encode_cluster_outcome(&decoded);
            assert_eq!(decode_cluster_outcome(&bytes).expect("encoder output decodes"), decoded);
        }
    }
}

pub(super) fn journal_segment(data: &[u8]) {
    store::fuzzing::recover_raw_segment(data);
}

pub(super) fn journal_records(data: &[u8]) {
    store::fuzzing::recover_checksummed_records(data);
}
