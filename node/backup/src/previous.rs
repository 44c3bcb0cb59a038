//! Looks up assets in the previous backup, so that their data is not copied again. Both backups
//! list assets in the same order, so this is a merge join and neither list is fully in memory.
//!
//! It also schedules the re-verification of reused data chunks. A chunk's name determines its
//! offset in a four-week cycle, and a backup rereads the chunks whose offset has passed since the
//! previous backup. Each backup thus reads a share proportional to the time elapsed, and every
//! chunk is read within a month, however often nodes restart.

use std::collections::VecDeque;

use chat::AssetId;
use proto::backup::{Chunk, ChunkRef, DataChunkRef, StoredAsset};

use super::capture::sort_key;
use super::repository::{BackupRepository, list_ids};

/// Every data chunk is reread once per cycle.
pub(crate) const REREAD_CYCLE_MS: u64 = 28 * 24 * 60 * 60 * 1000;

/// A cursor over the asset lists of the previous backup. Empty if no backup is readable, in which
/// case every asset is copied.
#[derive(Default)]
pub(crate) struct PreviousBackup {
    chunks: VecDeque<ChunkRef>,
    assets: VecDeque<StoredAsset>,
    /// Start, exclusive, of the interval whose chunks are due for rereading.
    since_ms: u64,
    /// End of that interval, inclusive.
    until_ms: u64,
}

impl PreviousBackup {
    /// Opens the newest backup that is readable with the repository's key.
    pub(crate) fn open_newest(repo: &BackupRepository, now_ms: u64) -> Self {
        let ids = list_ids(repo.root()).unwrap_or_default();
        let mut readable = ids.iter().rev().filter_map(|id| repo.read_manifest(id).ok()).peekable();
        let chunks = readable.peek().map(|newest| newest.assets.chunks.clone().into());
        // Skip future times: a clock that was ahead reread chunks that are only due now. Skip 0,
        // written by builds that reread nothing. If no time is left, the cycle starts with this
        // backup.
        let mut reread_times = readable.map(|manifest| manifest.assets.reread.until_ms);
        let since_ms = reread_times.find(|at_ms| (1..=now_ms).contains(at_ms));
        Self {
            chunks: chunks.unwrap_or_default(),
            assets: VecDeque::new(),
            since_ms: since_ms.unwrap_or(now_ms),
            until_ms: now_ms,
        }
    }

    /// Returns the end of the reread interval, where the next backup continues.
    pub(crate) fn until_ms(&self) -> u64 {
        self.until_ms
    }

    /// Returns whether this chunk must be reread, rather than only checked for existence.
    pub(crate) fn is_due(&self, data_chunk: &DataChunkRef) -> bool {
        let name = data_chunk.name.0.iter().take(8);
        let offset_ms =
            name.fold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte)) % REREAD_CYCLE_MS;
        let ago_ms = (self.until_ms + REREAD_CYCLE_MS - offset_ms) % REREAD_CYCLE_MS;
        ago_ms < self.until_ms - self.since_ms
    }

    /// Advances to asset `id` and returns it if the previous backup lists it. Ids must be requested
    /// in list order.
    pub(crate) fn find(&mut self, repo: &BackupRepository, id: AssetId) -> Option<StoredAsset> {
        let wanted = sort_key(id);
        loop {
            while let Some(first) = self.assets.front() {
                let current = sort_key(first.asset);
                if current > wanted {
                    return None;
                }
                let asset = self.assets.pop_front();
                if current == wanted {
                    return asset;
                }
            }
            let chunk = self.chunks.pop_front()?;
            // Skip an unreadable list: its assets are copied again.
            if let Ok(Chunk::Assets(assets)) = repo.get(&chunk) {
                self.assets = assets.into();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::backup::ChunkName;

    use super::*;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;

    /// Returns how many chunks each backup taken at `times` rereads, and how many chunks are never
    /// reread.
    fn reread_counts(data_chunks: &[DataChunkRef], times: &[u64]) -> (Vec<usize>, usize) {
        let mut unread: Vec<&DataChunkRef> = data_chunks.iter().collect();
        let mut counts = Vec::new();
        for pair in times.windows(2) {
            let previous = PreviousBackup {
                since_ms: pair[0],
                until_ms: pair[1],
                ..PreviousBackup::default()
            };
            counts
                .push(data_chunks.iter().filter(|data_chunk| previous.is_due(data_chunk)).count());
            unread.retain(|data_chunk| !previous.is_due(data_chunk));
        }
        (counts, unread.len())
    }

    #[test]
    fn every_chunk_is_reread_once_per_cycle_on_any_schedule() {
        let chunk_ref = |n: u64| {
            let mut name = [0; 32];
            name[..8].copy_from_slice(&n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
            DataChunkRef { name: ChunkName(name), bytes: 1 }
        };
        let data_chunks: Vec<DataChunkRef> = (0..2800).map(chunk_ref).collect();
        let start = 20_000 * DAY_MS + 12_345;
        let daily: Vec<u64> = (0..=28).map(|day| start + day * DAY_MS).collect();
        let (counts, unread) = reread_counts(&data_chunks, &daily);
        assert_eq!((counts.iter().sum::<usize>(), unread), (2800, 0), "each chunk is read once");
        assert!(
            counts.iter().all(|count| (50..150).contains(count)),
            "the shares are about even: {counts:?}"
        );
        let irregular = [0, 1, 1, 9, 10, 28].map(|day| start + day * DAY_MS);
        let (counts, unread) = reread_counts(&data_chunks, &irregular);
        assert_eq!((counts.iter().sum::<usize>(), unread), (2800, 0), "{counts:?}");
        assert_eq!(
            reread_counts(&data_chunks, &[start, start + 99 * DAY_MS]),
            (vec![2800], 0),
            "all chunks are overdue"
        );
    }
}
