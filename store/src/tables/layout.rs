//! Lets the caller describe its rows to the default table engine, which otherwise treats them as
//! opaque bytes.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::KeyRange;

/// The longest key prefix that can identify a [`Partition`].
const PARTITION_BYTES_MAX: usize = 7;

/// Pure functions that describe rows. Each takes the row's key first.
///
/// The results of `partition_len` and `prefix_len` are stored, so they must never change for a key.
#[derive(Clone, Copy, Debug)]
pub struct RowLayout {
    /// Returns how many leading bytes of a key identify its [`Partition`], from 1 to 7. The result
    /// must be the same for all keys that start with those bytes.
    pub partition_len: fn(&[u8]) -> usize,
    /// The length of a key prefix that this row shares with the rows that are scanned together with
    /// it, or `None` if it has no such prefix.
    ///
    /// A scan within such a prefix skips the files that do not contain the prefix. The result must
    /// be the same for all keys that start with those bytes.
    pub prefix_len: fn(&[u8]) -> Option<usize>,
    /// How many bytes at the end of the value are likely to be random. They are not compressed.
    pub random_suffix_len: fn(&[u8]) -> usize,
    /// Whether a change removes content that must leave the disk.
    pub erases: fn(&Overwrite<'_>) -> bool,
    /// Whether the key itself must be erased from the disk when its row is deleted.
    ///
    /// When the engine lists the changed rows, it cannot name such a key to report the deletion.
    /// Instead, it lists all remaining rows near the key: those in the same partition whose keys
    /// have the same first byte after the partition's prefix.
    pub is_key_private: fn(&[u8]) -> bool,
    /// Whether this is a *history* row: part of the bulk of the data, which rarely changes, such as
    /// a message.
    ///
    /// History rows and other rows are kept in separate files, so that erasing a display name does
    /// not rewrite a file of messages.
    ///
    /// The result must never change for a key, and must be the same for all keys with one
    /// [prefix](Self::prefix_len). It may depend only on the partition and the byte after it.
    pub is_history: fn(&[u8]) -> bool,
    /// Whether the row is vital: without it, the node cannot even start a repair. The engine's
    /// manifest keeps a copy of vital rows, so they must be few and small.
    ///
    /// The function must return the same result for all keys of a partition, and also when it is
    /// called with just the partition's prefix.
    pub is_vital: fn(&[u8]) -> bool,
}

/// The replacement or deletion of a row.
#[derive(Clone, Copy, Debug)]
pub struct Overwrite<'a> {
    /// The row's key.
    pub key: &'a [u8],
    /// The value before the change.
    pub old: &'a [u8],
    /// The value from now on, or `None` if the row is deleted.
    pub new: Option<&'a [u8]>,
}

impl Default for RowLayout {
    /// Returns a layout that partitions by the first byte, and treats every replaced value as
    /// erased content.
    fn default() -> Self {
        Self {
            partition_len: |_| 1,
            prefix_len: |_| None,
            random_suffix_len: |_| 0,
            erases: |_| true,
            is_key_private: |_| false,
            is_history: |_| true,
            is_vital: |_| false,
        }
    }
}

impl RowLayout {
    /// Returns the partition of `key`.
    pub fn partition(&self, key: &[u8]) -> Partition {
        let len = (self.partition_len)(key).min(key.len());
        let mut bytes = [0; PARTITION_BYTES_MAX];
        bytes[..len].copy_from_slice(&key[..len]);
        Partition { bytes, len: len as u8 }
    }

    pub(super) fn prefix<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        key.get(..(self.prefix_len)(key)?)
    }
}

/// All rows with one short key prefix, such as a slot. Partitions are ordered like their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Partition {
    bytes: [u8; PARTITION_BYTES_MAX],
    len: u8,
}

impl Partition {
    /// Returns the prefix that all keys of this partition start with.
    pub fn prefix(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len).min(PARTITION_BYTES_MAX)]
    }

    /// Returns the range of this partition's keys.
    pub fn range(&self) -> KeyRange {
        KeyRange::with_prefix(self.prefix())
    }
}

/// The size and checksum of a set of rows.
///
/// It does not depend on the order of the rows, so it can be updated for a change without reading
/// the other rows. It detects accidental differences, not forgery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowSummary {
    /// The number of rows.
    pub rows: u64,
    /// The bytes of their keys and values, uncompressed.
    pub bytes: u64,
    /// The sum, modulo 2^64, of each value's XXH3 hash, seeded with the hash of its key.
    pub checksum: u64,
}

impl RowSummary {
    /// Returns the summary of one row.
    pub fn of_row(key: &[u8], value: &[u8]) -> Self {
        let checksum = xxh3_64_with_seed(value, xxh3_64(key));
        Self { rows: 1, bytes: (key.len() + value.len()) as u64, checksum }
    }
}

impl std::ops::AddAssign for RowSummary {
    fn add_assign(&mut self, other: Self) {
        self.rows = self.rows.wrapping_add(other.rows);
        self.bytes = self.bytes.wrapping_add(other.bytes);
        self.checksum = self.checksum.wrapping_add(other.checksum);
    }
}

impl std::ops::SubAssign for RowSummary {
    fn sub_assign(&mut self, other: Self) {
        self.rows = self.rows.wrapping_sub(other.rows);
        self.bytes = self.bytes.wrapping_sub(other.bytes);
        self.checksum = self.checksum.wrapping_sub(other.checksum);
    }
}
