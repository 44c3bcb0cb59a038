//! Computes the digest of a group's state.
//!
//! The rows of each slot are condensed into a *summary*. The rows that belong to no slot share one
//! more summary. The root digest is the SHA-256 of these summaries. The root digest shows whether
//! two states differ, and the summaries show in which slots. The default storage engine keeps the
//! summaries up to date; on other engines they are computed from the rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::keys;
use raft::{AppliedState, GroupId, RowReader};
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use shard::state as shard;
use store::StoreError;
use store::tables::{PendingCheckpoint, RowSummary};

use super::DIGEST_VERSION;
use super::divergence::{NO_SLOT, StateDigest};

/// Bytes of rows read per step. The thread is free for other work between steps.
const CHUNK_BYTES: usize = 256 << 10;

/// The root digest of a state and the digests of its slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DigestTree {
    pub(super) root: StateDigest,
    /// The checksum of each non-empty slot, in slot order.
    pub(super) slots: Vec<(u16, u64)>,
}

/// Hashes a view of a group's state incrementally.
pub(super) struct StateHasher {
    group: GroupId,
    rows: Box<dyn RowReader>,
    root: Context,
    slots: BTreeMap<u16, RowSummary>,
    applied_key: Bytes,
    applied_row: Option<Bytes>,
}

const DIGEST_BYTES: usize = 32;

impl StateHasher {
    /// Starts hashing `rows`, which are the group's state at `applied`.
    pub(super) fn new(group: GroupId, applied: &AppliedState, rows: Box<dyn RowReader>) -> Self {
        let mut root = Context::new(&SHA256);
        root.update(&DIGEST_VERSION.to_be_bytes());
        root.update(&group.0.to_be_bytes());
        let position = applied
            .position
            .map_or([0; 3], |position| [position.term, position.node, position.index]);
        position.iter().for_each(|number| root.update(&number.to_be_bytes()));
        root.update(&(applied.membership.len() as u64).to_be_bytes());
        root.update(&applied.membership);
        Self {
            group,
            rows,
            root,
            slots: BTreeMap::new(),
            applied_key: keys::applied(group),
            applied_row: None,
        }
    }

    /// Hashes the next chunk of rows and returns its size in bytes, or `None` at the end. An error
    /// says why the state cannot be hashed.
    pub(super) fn hash_chunk(&mut self) -> Result<Option<usize>, String> {
        if let Some(checkpoint) = self.rows.take_checkpoint() {
            let added = self.add_checkpoint(checkpoint);
            added.map_err(|error| format!("cannot read the replica's tables: {error}"))?;
        }
        let rows = self.rows.next_chunk(CHUNK_BYTES);
        let rows = rows.map_err(|error| format!("cannot read the replica's rows: {error}"))?;
        let Some(rows) = rows else { return Ok(None) };
        let mut bytes = 0;
        for (key, value) in rows {
            bytes += key.len() + value.len();
            self.add(&key, RowSummary::of_row(&key, &value));
            if key == self.applied_key {
                self.applied_row = Some(value);
            }
        }
        Ok(Some(bytes))
    }

    fn add_checkpoint(&mut self, checkpoint: PendingCheckpoint) -> Result<(), StoreError> {
        let checkpoint = checkpoint.wait()?;
        // If a slot has lost rows, its summary may be wrong, and the leader would mistake that for
        // a divergence. Return an error instead of a digest.
        if checkpoint.ranges().iter().any(|range| !checkpoint.lost_in(range).is_empty()) {
            let detail = "the replica is waiting for their repair".to_owned();
            return Err(StoreError::Damaged { file: "tables".to_owned(), detail });
        }
        for (partition, summary) in checkpoint.summaries() {
            self.add(partition.prefix(), summary);
        }
        self.applied_row = checkpoint.get(&self.applied_key)?;
        Ok(())
    }

    fn add(&mut self, key: &[u8], summary: RowSummary) {
        let slot = key.first_chunk().map_or(NO_SLOT, |slot| u16::from_be_bytes(*slot));
        *self.slots.entry(slot).or_default() += summary;
    }

    /// Returns the digests, or an error if a shard's state does not record its slot range.
    pub(super) fn finish(mut self) -> Result<DigestTree, String> {
        let owned = self.applied_row.and_then(|row| shard::decode_owned_slots(&row).ok()?);
        if owned.is_none() && !self.group.is_meta() {
            return Err("the replica's applied state does not record its slots".to_owned());
        }
        for (slot, summary) in &self.slots {
            for number in [u64::from(*slot), summary.rows, summary.bytes, summary.checksum] {
                self.root.update(&number.to_be_bytes());
            }
        }
        let root = self.root.finish();
        let root: [u8; DIGEST_BYTES] = root.as_ref().try_into().expect("SHA-256 has 32 bytes");
        let slots = self.slots.iter().map(|(slot, summary)| (*slot, summary.checksum)).collect();
        Ok(DigestTree { root: StateDigest(root), slots })
    }
}

#[cfg(test)]
mod tests {
    use proto::{row, rows};
    use raft::{FatalError, Position, StateMachine as _};
    use store::tables::{Batch, Engine, Row, TablesOptions, open_tables};

    use super::*;

    const GROUP: GroupId = GroupId(3);

    struct ChunkedRows(Vec<Row>, usize);

    impl RowReader for ChunkedRows {
        fn next_chunk(&mut self, _: usize) -> Result<Option<Vec<Row>>, FatalError> {
            let rest = self.0.split_off(self.1.min(self.0.len()));
            let rows = std::mem::replace(&mut self.0, rest);
            Ok((!rows.is_empty()).then_some(rows))
        }
    }

    fn applied_row(slots_from: u32, slots_end: u32) -> Row {
        let row = rows::AppliedState { index: 9, slots_from, slots_end, ..Default::default() };
        (keys::applied(GROUP), row::encode_applied(&row))
    }

    fn applied_at(index: u64) -> AppliedState {
        let position = Some(Position { term: 2, node: 1, index });
        AppliedState { position, membership: Bytes::from_static(b"m") }
    }

    fn state() -> Vec<Row> {
        let row = |key: &'static [u8], value: &'static [u8]| {
            (Bytes::from_static(key), Bytes::from_static(value))
        };
        vec![
            row(&[0, 7, 0x20, 1], b"one"),
            row(&[0, 7, 0x20, 2], b"two"),
            row(&[0, 9, 0x30, 2], b""),
            applied_row(0, 64),
        ]
    }

    fn hash_state(index: u64, rows: Vec<Row>, rows_per_chunk: usize) -> Result<DigestTree, String> {
        let mut hasher = StateHasher::new(
            GROUP,
            &applied_at(index),
            Box::new(ChunkedRows(rows, rows_per_chunk)),
        );
        while hasher.hash_chunk()?.is_some() {}
        hasher.finish()
    }

    #[test]
    fn digest_does_not_depend_on_chunk_size() {
        let once = hash_state(9, state(), 100).expect("a state");
        assert_eq!(once, hash_state(9, state(), 1).expect("a state"));
        let slots: Vec<u16> = once.slots.iter().map(|(slot, _)| *slot).collect();
        assert_eq!(slots, [7, 9, u16::MAX]);
    }

    #[test]
    fn digest_depends_on_every_row_and_the_applied_index() {
        let root = |index, rows| hash_state(index, rows, 2).expect("a state").root;
        let original = root(9, state());
        let mut others = vec![root(10, state())];
        for row in 0..3 {
            let mut removed = state();
            removed.remove(row);
            let mut altered = state();
            altered[row].1 = Bytes::from_static(b"other");
            let mut moved = state();
            moved[row].0 = [&moved[row].0[..], &[0]].concat().into();
            others.extend([root(9, removed), root(9, altered), root(9, moved)]);
        }
        // Moving bytes from one value to the next must change the digest.
        let mut shifted = state();
        shifted[0].1 = Bytes::from_static(b"onetwo");
        shifted[1].1 = Bytes::new();
        others.push(root(9, shifted));
        others.push(original);
        let distinct: std::collections::BTreeSet<StateDigest> = others.iter().copied().collect();
        assert_eq!(distinct.len(), others.len());
    }

    #[test]
    fn default_engine_gives_the_same_digest_without_reading_rows() {
        let dir = tempfile::tempdir().expect("a directory");
        let options =
            TablesOptions { layout: runtime::disk::ROW_LAYOUT, ..TablesOptions::default() };
        let tables = open_tables(Engine::Lsm, dir.path(), &options).expect("new");
        let mut rows = state();
        rows.push((keys::feed(GROUP, 1), Bytes::from_static(b"events")));
        let mut batch = Batch::new();
        rows.iter().for_each(|(key, value)| batch.put(key.clone(), value.clone()));
        batch.put(keys::feed(GroupId(4), 1), "of another shard");
        batch.put(vec![0, 64, 0x20], "of another shard");
        tables.write(batch).expect("written");
        let machine = shard::ShardStateMachine::open_offline(GROUP, 0..64, tables).expect("intact");
        let mut hasher = StateHasher::new(GROUP, &applied_at(9), machine.view().expect("opened"));
        assert_eq!(hasher.hash_chunk(), Ok(None));
        assert_eq!(hasher.finish().expect("a state"), hash_state(9, rows, 2).expect("a state"));
    }

    #[test]
    fn state_without_a_slot_range_has_no_digest() {
        let mut without = state();
        without.pop();
        assert!(hash_state(9, without, 3).is_err());
        let mut old = state();
        old[3] = applied_row(0, 0);
        assert!(hash_state(9, old, 3).is_err());
    }
}
