//! Computes the digest of a group's state as a two-level SHA-256 hash tree.
//!
//! The rows of each slot are hashed separately, as are the rows that belong to no slot. The root
//! hashes those digests. The root shows whether two states differ, and the slot digests show where.

use bytes::Bytes;
use proto::keys;
use raft::{AppliedState, GroupId, RowReader};
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use shard::state as shard;

use super::DIGEST_VERSION;
use super::divergence::StateDigest;

/// Bytes of rows read per step. The thread is free for other work between steps.
const CHUNK_BYTES: usize = 256 << 10;

/// The root digest of a state and the digests of its slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DigestTree {
    pub(super) root: StateDigest,
    /// The first eight bytes of the digest of each non-empty slot, in slot order.
    pub(super) slots: Vec<(u16, u64)>,
}

/// Hashes a view of a group's state incrementally.
pub(super) struct StateHasher {
    group: GroupId,
    rows: Box<dyn RowReader>,
    root: Context,
    slots: Vec<(u16, u64)>,
    current_slot: Option<(u16, Context)>,
    /// Whether the applied-state row named the group's slots. Always true for the metadata group.
    has_slot_range: bool,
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
        update_with_length(&mut root, &applied.membership);
        Self {
            group,
            rows,
            root,
            slots: Vec::new(),
            current_slot: None,
            has_slot_range: group.is_meta(),
        }
    }

    /// Hashes the next chunk of rows and returns its size in bytes, or `None` at the end. An error
    /// says why the state cannot be hashed.
    pub(super) fn hash_chunk(&mut self) -> Result<Option<usize>, String> {
        let rows = self.rows.next_chunk(CHUNK_BYTES);
        let rows = rows.map_err(|error| format!("cannot read the replica's rows: {error}"))?;
        let Some(rows) = rows else { return Ok(None) };
        let mut bytes = 0;
        for (key, value) in rows {
            bytes += key.len() + value.len();
            self.hash_row(&key, &value)?;
        }
        Ok(Some(bytes))
    }

    fn hash_row(&mut self, key: &Bytes, value: &Bytes) -> Result<(), String> {
        let slot = key.first_chunk().map(|slot| u16::from_be_bytes(*slot));
        let slot = slot.ok_or_else(|| "a row's key has no slot prefix".to_owned())?;
        if *key == keys::applied(self.group) {
            // A replica that has not rewritten this row lately may still have an older release's
            // format, which lacks the slots.
            let slots = shard::decode_owned_slots(value).map_err(|error| error.to_string())?;
            self.has_slot_range = slots.is_some();
        }
        if self.current_slot.as_ref().is_none_or(|(open, _)| *open != slot) {
            self.finish_slot();
            self.current_slot = Some((slot, Context::new(&SHA256)));
        }
        let (_, context) = self.current_slot.as_mut().expect("just opened");
        update_with_length(context, key);
        update_with_length(context, value);
        Ok(())
    }

    fn finish_slot(&mut self) {
        let Some((slot, context)) = self.current_slot.take() else { return };
        let digest = context.finish();
        self.root.update(&slot.to_be_bytes());
        self.root.update(digest.as_ref());
        let prefix = digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        self.slots.push((slot, u64::from_be_bytes(*prefix)));
    }

    /// Returns the digests, or an error if the state does not record its slot range.
    pub(super) fn finish(mut self) -> Result<DigestTree, String> {
        self.finish_slot();
        if !self.has_slot_range {
            return Err("the replica's applied state does not record its slots".to_owned());
        }
        let root = self.root.finish();
        let root: [u8; DIGEST_BYTES] = root.as_ref().try_into().expect("SHA-256 has 32 bytes");
        Ok(DigestTree { root: StateDigest(root), slots: self.slots })
    }
}

/// Hashes `bytes` with a length prefix, so that different rows cannot concatenate to the same
/// input.
fn update_with_length(context: &mut Context, bytes: &[u8]) {
    context.update(&(bytes.len() as u64).to_be_bytes());
    context.update(bytes);
}

#[cfg(test)]
mod tests {
    use proto::{row, rows};
    use raft::{FatalError, Position};
    use store::tables::Row;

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
    fn state_without_a_slot_range_has_no_digest() {
        let mut without = state();
        without.pop();
        assert!(hash_state(9, without, 3).is_err());
        let mut old = state();
        old[3] = applied_row(0, 0);
        assert!(hash_state(9, old, 3).is_err());
    }
}
