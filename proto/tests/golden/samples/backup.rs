//! Samples of the backup format, which must stay readable for years.

use bytes::Bytes;
use chat::{AssetId, Digest};
use proto::backup::migration::FORMAT_VERSION_0_1;
use proto::backup::{
    ArchivedEntry, AssetSection, BackupTotals, Chunk, ChunkName, ChunkRef, DataChunkRef,
    GroupSection, IndexEntry, Manifest, RereadStats, SCHEMA, ShardRows, SourceCheckpoint,
    StoredAsset, UserLayers, decode_chunk, decode_manifest, encode_chunk, encode_manifest,
    encode_stored_asset,
};

use super::{Sample, retired, sample};

pub(super) fn samples() -> Vec<Sample> {
    let row = |key: &'static [u8]| (Bytes::from_static(key), Bytes::from_static(b"value"));
    let asset = |byte, chunks| StoredAsset {
        asset: AssetId::new([byte; 16]),
        size: 300,
        sha256: Digest([9; 32]),
        chunks,
    };
    let chunks = vec![DataChunkRef { name: ChunkName([4; 32]), bytes: 318 }];
    let listed = |it: StoredAsset| (proto::keys::asset(it.asset), Some(encode_stored_asset(&it)));
    let mut assets = vec![listed(asset(1, Some(chunks))), listed(asset(2, None))];
    assets.sort();
    let read = |bytes: &[u8]| decode_chunk(Bytes::copy_from_slice(bytes));
    let chunk = |name, chunk: Chunk| sample(name, chunk.clone(), encode_chunk(&chunk), read);
    let entry = |group, payload: &'static [u8]| {
        let payload = Bytes::from_static(payload);
        ArchivedEntry { group, index: 700, payload }
    };
    let entries = Chunk::Entries(vec![entry(1, b"entry"), entry(2, b"")]);
    let manifest = manifest();
    let log_segment = Manifest { log: vec![manifest.assets.chunks[0]], ..manifest.clone() };
    let mut with_reread = manifest.clone();
    with_reread.assets.reread = RereadStats { until_ms: 1_700_000_000_500, chunks: 5, damaged: 1 };
    let changes =
        vec![("a".into(), Some("value".into())), ("b".into(), Some("".into())), ("c".into(), None)];
    let part = DataChunkRef { name: ChunkName([5; 32]), bytes: 90 };
    let index = vec![IndexEntry { chunk: part, first_key: "a".into(), last_key: "c".into() }];
    let layered = layered_manifest();
    vec![
        chunk("rows", Chunk::Rows(vec![row(b"a"), row(b"b")])),
        retired("assets", Chunk::Changes(assets), read),
        chunk("piece", Chunk::AssetData(Bytes::from_static(b"bytes"))),
        sample("manifest", manifest.clone(), encode_manifest(&manifest), decode_manifest),
        chunk("entries", entries),
        sample("stretch", log_segment.clone(), encode_manifest(&log_segment), decode_manifest),
        sample("reread", with_reread.clone(), encode_manifest(&with_reread), decode_manifest),
        chunk("changes", Chunk::Changes(changes)),
        chunk("index", Chunk::Index(index)),
        sample("layers", layered.clone(), encode_manifest(&layered), decode_manifest),
    ]
}

fn layered_manifest() -> Manifest {
    let mut manifest = Manifest { version: 8, ..manifest() };
    let layer = std::mem::take(&mut manifest.groups[1].chunks);
    manifest.groups[1].shard = Some(ShardRows {
        source: Some(SourceCheckpoint { node: 2, incarnation: u64::MAX, generation: 40 }),
        checksum: 77,
        conversations: vec![layer.clone()],
        base_users: UserLayers::default(),
        users: UserLayers { accounts: vec![layer.clone()], assets: vec![layer] },
    });
    manifest.assets.layers = vec![std::mem::take(&mut manifest.assets.chunks)];
    manifest
}

fn manifest() -> Manifest {
    let chunk = |byte| ChunkRef {
        name: ChunkName([byte; 32]),
        bytes: 70,
        sha256: ChunkName([byte + 1; 32]),
    };
    let section = |group, end_slot| GroupSection {
        group,
        first_slot: 0,
        end_slot,
        term: 3,
        index: 700,
        users_index: 702,
        rows: 12,
        chunks: vec![chunk(1)],
        shard: None,
    };
    Manifest {
        schema: SCHEMA.into(),
        version: FORMAT_VERSION_0_1,
        id: "20261123T030000Z-n1".parse().expect("valid"),
        cluster: "demo".into(),
        history_epoch: 1,
        node: 2,
        started_at_ms: 1_700_000_000_000,
        ended_at_ms: 1_700_000_001_000,
        key: "0123456789abcdef".into(),
        groups: vec![section(0, 0), section(1, 16384)],
        assets: AssetSection {
            count: 2,
            bytes: 600,
            missing: 1,
            reread: RereadStats::default(),
            chunks: vec![chunk(3)],
            layers: Vec::new(),
        },
        log: Vec::new(),
        totals: BackupTotals { chunks: 4, bytes: 388, new_chunks: 2, new_bytes: 140 },
    }
}
