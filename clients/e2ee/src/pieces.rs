//! Stores a large value as small rows, so that a small change rewrites few bytes.
//!
//! OpenMLS keeps the message keys of a group in one value. In a group of 100 that value has 143 KB,
//! and every message changes about a hundred of those bytes. So the value is cut into *pieces*. The
//! places of the cuts depend on the content, so that an insertion does not shift the boundaries of
//! the other pieces (FastCDC, Xia et al. 2016).
//!
//! A piece is named by its hash. The list of those hashes is cut into pieces in the same way, level
//! by level, until the top list is short:
//!
//! ```text
//! split/<name>   the number of levels, and the hashes of the top level's pieces
//! piece/<hash>   a part of a list of hashes or, on the lowest level, of the value
//! ```
//!
//! A piece that is no longer needed is deleted. Used keys therefore leave the store, as forward
//! secrecy requires. Storing a log of differences instead would keep those keys.

use std::collections::{BTreeMap, BTreeSet};

use fastcdc::v2020::FastCDC;
use sha2::{Digest as _, Sha256};

use crate::KeysError;
use crate::key_store::{SecretChanges, SecretMap};

const SPLIT_PREFIX: &[u8] = b"split/";
const PIECE_PREFIX: &[u8] = b"piece/";
/// The length of a piece's hash. Other members choose parts of a stored value, so the hash must be
/// long enough to resist deliberate collisions.
const HASH_BYTES: usize = 16;
/// A value up to this size is stored whole, in one row.
const WHOLE_BYTES_MAX: usize = 1024;

type PieceHash = [u8; HASH_BYTES];

/// Remembers which pieces are stored for each value that is split.
#[derive(Default)]
pub(crate) struct StoredPieces(BTreeMap<Vec<u8>, BTreeSet<PieceHash>>);

impl StoredPieces {
    /// Reassembles the values that are stored in `rows`. A value that was split into pieces is
    /// joined again. Any other row is taken as a whole value, however large it is.
    pub(crate) fn join(rows: &SecretMap) -> Result<(SecretMap, StoredPieces), KeysError> {
        let mut values = SecretMap::new();
        let mut stored = StoredPieces::default();
        for (name, row) in rows.iter().filter(|(name, _)| !name.starts_with(PIECE_PREFIX)) {
            let Some(name) = name.strip_prefix(SPLIT_PREFIX) else {
                values.insert(name.clone(), row.clone());
                continue;
            };
            let missing = || KeysError::corrupt("a piece of a secret is missing");
            let (levels, top) = row.split_first().ok_or_else(missing)?;
            let hashes = stored.0.entry(name.to_vec()).or_default();
            let mut bytes = top.to_vec();
            for _ in 0..*levels {
                let mut below = Vec::new();
                for hash in bytes.as_chunks().0 {
                    below.extend(rows.get(&piece_name(hash)).ok_or_else(missing)?);
                    hashes.insert(*hash);
                }
                bytes = below;
            }
            values.insert(name.to_vec(), bytes);
        }
        Ok((values, stored))
    }

    /// Returns the row changes that are needed to store `value` under `name`. If `value` is `None`,
    /// the changes delete what is stored under `name`.
    pub(crate) fn update(&mut self, name: &[u8], value: Option<&[u8]>) -> SecretChanges {
        let split_name = [SPLIT_PREFIX, name].concat();
        let old = self.0.remove(name).unwrap_or_default();
        let mut new = BTreeSet::new();
        let mut changes = Vec::new();
        if let Some(large) = value.filter(|value| value.len() > WHOLE_BYTES_MAX) {
            let mut bytes = large.to_vec();
            let mut levels = 0;
            while bytes.len() > WHOLE_BYTES_MAX {
                let mut hashes = Vec::new();
                for piece in cut(&bytes) {
                    let hash = piece_hash(name, piece);
                    if new.insert(hash) && !old.contains(&hash) {
                        changes.push((piece_name(&hash), Some(piece.to_vec())));
                    }
                    hashes.extend(hash);
                }
                bytes = hashes;
                levels += 1;
            }
            changes.push((split_name, Some([&[levels], bytes.as_slice()].concat())));
            if old.is_empty() {
                changes.push((name.to_vec(), None));
            }
        } else {
            changes.push((name.to_vec(), value.map(<[u8]>::to_vec)));
            if !old.is_empty() {
                changes.push((split_name, None));
            }
        }
        changes.extend(old.difference(&new).map(|hash| (piece_name(hash), None)));
        if !new.is_empty() {
            self.0.insert(name.to_vec(), new);
        }
        changes
    }
}

/// Cuts `bytes` into pieces of 128 to 1,024 bytes.
fn cut(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    FastCDC::new(bytes, 128, 256, 1024).map(|it| &bytes[it.offset..it.offset + it.length])
}

/// Hashes a piece together with the name of its value, so that no two values share a piece.
fn piece_hash(name: &[u8], piece: &[u8]) -> PieceHash {
    let hash = Sha256::new().chain_update((name.len() as u64).to_be_bytes()).chain_update(name);
    *hash.chain_update(piece).finalize().first_chunk().expect("SHA-256 has 32 bytes")
}

fn piece_name(hash: &PieceHash) -> Vec<u8> {
    [PIECE_PREFIX, hash].concat()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn apply(rows: &mut SecretMap, changes: SecretChanges) {
        for (name, value) in changes {
            match value {
                Some(value) => rows.insert(name, value),
                None => rows.remove(&name),
            };
        }
    }

    fn value() -> impl Strategy<Value = Vec<u8>> {
        // Also generate values that repeat a single byte, because they are likely to have identical
        // pieces.
        let repetitive = (0..40_000_usize).prop_map(|length| vec![7; length]);
        prop_oneof![repetitive, prop::collection::vec(any::<u8>(), 0..3000)]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn rows_hold_the_latest_value_and_nothing_of_earlier_ones(
            whole in value(),
            updates in prop::collection::vec(value(), 1..4),
        ) {
            // A value of any size may be stored whole.
            let mut rows = SecretMap::from([(b"name".to_vec(), whole)]);
            for update in updates {
                let (_, mut stored) = StoredPieces::join(&rows).expect("intact");
                apply(&mut rows, stored.update(b"name", Some(&update)));
                let (values, _) = StoredPieces::join(&rows).expect("intact");
                prop_assert_eq!(values, SecretMap::from([(b"name".to_vec(), update)]));
            }
            let (_, mut stored) = StoredPieces::join(&rows).expect("intact");
            apply(&mut rows, stored.update(b"name", None));
            prop_assert!(rows.is_empty());
        }
    }
}
