//! LRU cache of decoded state between apply batches, so that a message in a busy conversation can
//! be applied without reading a row.
//!
//! Capacity is counted in rows, not entries, because one group of a thousand members is as large as
//! five hundred direct conversations. Eviction happens only between batches: within a batch, the
//! cache holds the only copy of what earlier commands changed.

use std::hash::Hash;
use std::ops::Range;

use lru::LruCache;

/// The memory that a cached row is assumed to take, in bytes. Most of this is overhead: the B-tree
/// nodes of a small conversation are largely empty.
const ROW_BYTES: u64 = 400;
/// The default cache size, for a state machine that is not configured with one, such as one that
/// replays a backup.
pub(super) const DEFAULT_CACHE_BYTES: u64 = 64 << 20;
/// The number of entries that the cache always keeps, whatever their size. Without this minimum,
/// the largest groups and the users with the longest conversation lists would be reloaded for every
/// command.
const ENTRIES_MIN: usize = 4;

/// Returns the capacities, in rows, of a shard's conversation cache and user cache, given that all
/// shards together may use `node_bytes`.
///
/// Each shard gets a share in proportion to its slots. The conversation cache gets most of that,
/// because every message needs its conversation.
pub(super) fn capacities(node_bytes: u64, slots: &Range<u16>) -> (usize, usize) {
    let rows = node_bytes / u64::from(chat::SLOTS) * slots.len() as u64 / ROW_BYTES;
    let rows = usize::try_from(rows).unwrap_or(usize::MAX);
    (rows - rows / 4, rows / 4)
}

/// The size of a cached value, in table rows.
pub(super) trait CacheWeight {
    /// Returns at least 1, so that empty values also count towards the capacity.
    fn row_count(&self) -> usize;
}

/// An LRU cache whose capacity is counted in table rows.
pub(super) struct RowCache<K: Hash + Eq, V> {
    entries: LruCache<K, CacheEntry<V>>,
    rows: usize,
    rows_max: usize,
    entries_min: usize,
}

struct CacheEntry<V> {
    value: V,
    rows: usize,
}

impl<K: Hash + Eq + Clone, V: CacheWeight> RowCache<K, V> {
    pub(super) fn new(rows_max: usize) -> Self {
        Self { entries: LruCache::unbounded(), rows: 0, rows_max, entries_min: ENTRIES_MIN }
    }

    /// Sets the capacity; it takes effect at the next [`RowCache::trim`].
    pub(super) fn set_capacity(&mut self, rows_max: usize) {
        self.rows_max = rows_max;
    }

    /// Returns the value of `key`, calling `load` on a miss. The cache may exceed its capacity
    /// until the next [`RowCache::trim`].
    pub(super) fn load<E>(
        &mut self,
        key: &K,
        load: impl FnOnce() -> Result<V, E>,
    ) -> Result<&mut V, E> {
        let total = &mut self.rows;
        let entry = self.entries.try_get_or_insert_mut(key.clone(), || {
            let value = load()?;
            let rows = value.row_count();
            *total += rows;
            Ok(CacheEntry { value, rows })
        })?;
        Ok(&mut entry.value)
    }

    pub(super) fn contains(&self, key: &K) -> bool {
        self.entries.contains(key)
    }

    pub(super) fn get(&mut self, key: &K) -> Option<&V> {
        self.entries.get(key).map(|entry| &entry.value)
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        self.remove(&key);
        let rows = value.row_count();
        self.rows += rows;
        self.entries.put(key, CacheEntry { value, rows });
    }

    /// Forgets `key`, whose row has changed.
    pub(super) fn remove(&mut self, key: &K) {
        self.rows -= self.entries.pop(key).map_or(0, |entry| entry.rows);
    }

    /// Returns a value that a command of the current batch has loaded. Panics if there is none.
    pub(super) fn expect_loaded(&self, key: &K) -> &V {
        let entry = self.entries.peek(key);
        &entry.expect("nothing is evicted within a batch").value
    }

    /// Recounts the rows of the `changed` entries, then evicts the least recently used ones while
    /// over capacity. Called after each batch.
    pub(super) fn trim<'a>(&mut self, changed: impl Iterator<Item = &'a K>)
    where
        K: 'a,
    {
        for key in changed {
            if let Some(entry) = self.entries.peek_mut(key) {
                self.rows -= entry.rows;
                entry.rows = entry.value.row_count();
                self.rows += entry.rows;
            }
        }
        while self.rows > self.rows_max
            && self.entries.len() > self.entries_min
            && let Some((_, evicted)) = self.entries.pop_lru()
        {
            self.rows -= evicted.rows;
        }
    }

    #[cfg(test)]
    pub(super) fn shrink_to(&mut self, rows: usize) {
        self.rows_max = rows;
        self.entries_min = 0;
        self.trim([].iter());
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.rows = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl CacheWeight for Vec<u8> {
        fn row_count(&self) -> usize {
            self.len().max(1)
        }
    }

    fn load(cache: &mut RowCache<u8, Vec<u8>>, key: u8, rows: usize) -> bool {
        let mut loaded = false;
        let value = cache.load(&key, || {
            loaded = true;
            Ok::<_, ()>(vec![key; rows])
        });
        assert_eq!(value.map(|value| value.len()), Ok(rows));
        loaded
    }

    #[test]
    fn least_recently_used_is_evicted_only_between_batches() {
        let mut cache = RowCache::new(0);
        cache.shrink_to(5);
        assert!(load(&mut cache, 1, 3));
        assert!(load(&mut cache, 2, 3));
        assert_eq!(cache.expect_loaded(&1).len(), 3, "over capacity, but still within the batch");
        assert!(!load(&mut cache, 1, 3), "a cache hit");
        cache.trim([].iter());
        assert!(!load(&mut cache, 1, 3), "the most recently used entry was retained");
        assert!(load(&mut cache, 2, 3), "the other entry was evicted");
    }

    #[test]
    fn changed_entries_are_recounted() {
        let mut cache = RowCache::new(0);
        cache.shrink_to(5);
        load(&mut cache, 1, 2);
        load(&mut cache, 2, 2);
        cache.trim([].iter());
        cache.load(&2, || Err(())).expect("the entry is cached").extend([0; 2]);
        cache.trim([2].iter());
        assert!(load(&mut cache, 1, 2), "the entry was evicted");
    }

    #[test]
    fn oversized_entry_stays_cached_while_in_use() {
        let mut cache = RowCache::new(5);
        let mut loads = 0;
        for key in [1, 2, 1, 3, 1, 4, 1, 5, 1] {
            loads += u32::from(load(&mut cache, key, if key == 1 { 100 } else { 1 }));
            cache.trim([].iter());
        }
        assert_eq!(loads, 5, "each key is loaded once");
        for key in 6..10 {
            load(&mut cache, key, 1);
        }
        cache.trim([].iter());
        assert!(load(&mut cache, 1, 100), "evicted after other keys were used");
    }

    #[test]
    fn total_capacity_does_not_depend_on_the_number_of_shards() {
        for shards in [1, 4, 16, 64, 256] {
            let (conversations, users) = capacities(ROW_BYTES << 20, &(0..chat::SLOTS / shards));
            assert_eq!((conversations + users) * usize::from(shards), 1 << 20, "{shards} shards");
        }
    }

    #[test]
    fn failed_load_is_not_cached() {
        let mut cache: RowCache<u8, Vec<u8>> = RowCache::new(5);
        assert_eq!(cache.load(&1, || Err("disk")).map(|_| ()), Err("disk"));
        assert!(load(&mut cache, 1, 2));
    }
}
