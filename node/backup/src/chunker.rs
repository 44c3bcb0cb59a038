//! Content-defined chunking of rows. Chunk boundaries are derived from key hashes, so an unchanged
//! run of rows yields the same chunks wherever it lies and whatever changed around it.

use bytes::Bytes;

/// After this many bytes, a chunk ends at the next boundary key.
const CHUNK_BYTES_MIN: usize = 64 << 10;
/// A chunk always ends after this many bytes: a run of large rows may contain no boundary key.
const FORCED_CUT_BYTES: usize = 1 << 20;
/// One key in this many is a boundary, which gives chunks of a few hundred kilobytes for typical
/// messages.
const KEYS_PER_BOUNDARY: u64 = 512;

const _: () = assert!(CHUNK_BYTES_MIN < FORCED_CUT_BYTES);
const _: () = assert!(
    FORCED_CUT_BYTES + store::tables::VALUE_BYTES_MAX + (1 << 20)
        < proto::backup::CHUNK_BYTES_MAX as usize,
    "a chunk must have space for a last row of the maximum size"
);

/// Groups a stream of keys with values of type `V` into chunks.
#[derive(Default)]
pub(crate) struct RowChunker<V> {
    rows: Vec<(Bytes, V)>,
    bytes: usize,
}

impl<V> RowChunker<V> {
    /// Adds the next row in key order. Returns the preceding rows if a chunk ends before it.
    pub(crate) fn push(&mut self, row: (Bytes, V), value_bytes: usize) -> Option<Vec<(Bytes, V)>> {
        let at_boundary = self.bytes >= CHUNK_BYTES_MIN && is_boundary_key(&row.0);
        let kind_changes =
            self.rows.last().is_some_and(|(last, _)| is_slot_key(last) != is_slot_key(&row.0));
        let full = self.bytes >= FORCED_CUT_BYTES;
        let chunk = if at_boundary || kind_changes || full { self.finish() } else { None };
        self.bytes += row.0.len() + value_bytes;
        self.rows.push(row);
        chunk
    }

    /// Ends the current chunk and returns its rows, if it has any.
    pub(crate) fn finish(&mut self) -> Option<Vec<(Bytes, V)>> {
        self.bytes = 0;
        let rows = std::mem::take(&mut self.rows);
        (!rows.is_empty()).then_some(rows)
    }
}

/// Returns whether the key belongs to a slot. Rows that belong to no slot change with every log
/// entry, so they get a chunk of their own.
fn is_slot_key(key: &[u8]) -> bool {
    key.first_chunk().is_some_and(|slot| u16::from_be_bytes(*slot) < chat::SLOTS)
}

/// Returns whether a chunk may end before this key, based on the key's hash.
///
/// The hash is FNV-1a with an extra mixing step, which is needed because neighbouring keys differ
/// only in their last bytes.
fn is_boundary_key(key: &[u8]) -> bool {
    let hash = key.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    let mixed = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> 32).is_multiple_of(KEYS_PER_BOUNDARY)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use store::tables::Row;

    use super::*;

    /// Returns rows like those of a busy shard: values of a few hundred bytes under keys that
    /// differ at the end.
    fn rows(conversations: u8, messages_each: u64) -> Vec<Row> {
        let row = |conversation: u8, seq: u64| {
            let key =
                [&[0, conversation, 0x20][..], &[conversation; 14], &seq.to_be_bytes()].concat();
            let value = [conversation; 300].map(|byte| byte ^ seq as u8);
            (Bytes::from(key), Bytes::copy_from_slice(&value))
        };
        (0..conversations).flat_map(|c| (1..=messages_each).map(move |seq| row(c, seq))).collect()
    }

    fn cut(rows: Vec<Row>) -> Vec<Vec<Row>> {
        let mut chunker = RowChunker::default();
        let mut chunks: Vec<_> = rows
            .into_iter()
            .filter_map(|row| {
                let value_bytes = row.1.len();
                chunker.push(row, value_bytes)
            })
            .collect();
        chunks.extend(chunker.finish());
        chunks
    }

    #[test]
    fn chunks_preserve_rows_and_have_bounded_size() {
        let rows = rows(4, 3000);
        let chunks = cut(rows.clone());
        assert_eq!(chunks.concat(), rows);
        assert!(chunks.len() > 8, "{}", chunks.len());
        for chunk in &chunks {
            let bytes: usize = chunk.iter().map(|(key, value)| key.len() + value.len()).sum();
            assert!(bytes <= FORCED_CUT_BYTES + 400, "{bytes}");
        }
    }

    #[test]
    fn insertion_changes_only_neighbouring_chunks() {
        let before = rows(8, 2000);
        let mut after = before.clone();
        // Add messages to one conversation in the middle.
        let position = 4 * 2000;
        for seq in 2001..=2050_u64 {
            let key = [&[0, 3, 0x20][..], &[3; 14], &seq.to_be_bytes()].concat();
            after.insert(position + (seq - 2001) as usize, (key.into(), Bytes::from(vec![9; 300])));
        }
        let known: BTreeSet<Vec<Row>> = cut(before).into_iter().collect();
        let chunks = cut(after);
        let new = chunks.iter().filter(|chunk| !known.contains(*chunk)).count();
        assert!(new <= 2, "{new} of {} chunks are new", chunks.len());
    }

    #[test]
    fn rows_outside_slots_get_their_own_chunk() {
        let mut rows = rows(1, 3);
        for number in 0..2 {
            rows.push((Bytes::from(vec![0xFF, 0xFF, 1, number]), Bytes::new()));
        }
        let lengths: Vec<usize> = cut(rows).iter().map(Vec::len).collect();
        assert_eq!(lengths, [3, 2]);
    }
}
