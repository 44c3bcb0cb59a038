//! Builds the asset list of a backup, reusing the data chunks that the previous backup wrote.
//!
//! An existing chunk is only checked by its length until it is due for rereading, see
//! [`PreviousBackup::is_due`]. If a reread finds it damaged, its asset is copied again.

use chat::{Asset, AssetId};
use proto::backup::{AssetSection, Chunk, DataChunkRef, RereadStats, StoredAsset};
use runtime::blocking::blocking;

use super::{ByteRateLimiter, ChunkWriter};
use crate::Error;
use crate::previous::PreviousBackup;

/// The asset section of a manifest under construction, and the entries not yet written to a chunk.
pub(super) struct AssetListBuilder {
    pub(super) section: AssetSection,
    pub(super) assets: Vec<StoredAsset>,
    previous: PreviousBackup,
}

impl AssetListBuilder {
    /// Creates an empty list that reuses the chunks of `previous`.
    pub(super) fn new(previous: PreviousBackup) -> Self {
        let reread = RereadStats { until_ms: previous.until_ms(), ..RereadStats::default() };
        let section = AssetSection { reread, ..AssetSection::default() };
        Self { section, assets: Vec::new(), previous }
    }

    /// Returns the previous backup's chunks for this asset if they are all present and those due
    /// for rereading are intact. Assets are immutable, so the chunks can be reused.
    pub(super) async fn find_reusable(
        &mut self,
        id: AssetId,
        asset: &Asset,
        writer: ChunkWriter,
        limiter: &mut ByteRateLimiter,
    ) -> (Option<Vec<DataChunkRef>>, ChunkWriter) {
        let mut previous = std::mem::take(&mut self.previous);
        let sha256 = asset.sha256;
        let size = asset.size;
        let (found, previous, mut writer) = blocking(move || {
            let stored = previous.find(&writer.repo, id);
            let same = stored.filter(|stored| stored.sha256 == sha256 && stored.size == size);
            let data_chunks = same.and_then(|stored| stored.chunks);
            let existing = data_chunks.filter(|data_chunks| {
                data_chunks.iter().all(|data_chunk| writer.repo.has_data_chunk(data_chunk))
            });
            (existing, previous, writer)
        })
        .await;
        self.previous = previous;
        let Some(data_chunks) = found else { return (None, writer) };
        let is_due = |data_chunk: &DataChunkRef| self.previous.is_due(data_chunk);
        let due: Vec<DataChunkRef> = data_chunks.iter().copied().filter(is_due).collect();
        for data_chunk in due {
            let (result, returned) =
                blocking(move || (writer.repo.read_data_chunk(&data_chunk), writer)).await;
            writer = returned;
            self.section.reread.chunks += 1;
            limiter.throttle(usize::try_from(data_chunk.bytes).unwrap_or(usize::MAX)).await;
            if result.is_err() {
                tracing::warn!(
                    asset = %id,
                    chunk = %data_chunk.name,
                    "a chunk in the backup directory is damaged: copying its asset again"
                );
                self.section.reread.damaged += 1;
                return (None, writer);
            }
        }
        writer.repo.count_reused(&data_chunks);
        (Some(data_chunks), writer)
    }

    /// Writes the buffered entries as one chunk.
    pub(super) async fn flush(&mut self, writer: ChunkWriter) -> Result<ChunkWriter, Error> {
        let assets = std::mem::take(&mut self.assets);
        if assets.is_empty() {
            return Ok(writer);
        }
        let (put, writer) = writer.put(Chunk::Assets(assets)).await?;
        self.section.chunks.push(put);
        Ok(writer)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use bytes::Bytes;
    use chat::{Digest, Timestamp, UserId};
    use proto::backup::Manifest;
    use store::NodeKey;

    use super::*;
    use crate::chunker::RowChunker;
    use crate::previous::REREAD_CYCLE_MS;
    use crate::replay::tests::manifest;
    use crate::repository::{BackupRepository, CHUNKS_DIR};

    /// The end of the earlier backup's reread interval.
    const REREAD_UNTIL_MS: u64 = 5 * REREAD_CYCLE_MS;

    #[tokio::test]
    async fn corrupt_chunk_is_not_reused_once_it_is_reread() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut repo = BackupRepository::new(dir.path().to_owned(), &NodeKey::from_bytes([1; 32]));
        let put = repo.put(&Chunk::AssetData(Bytes::from_static(b"bytes"))).expect("written");
        let data_chunk = DataChunkRef { name: put.name, bytes: put.bytes };
        let id = AssetId::new([1; 16]);
        let sha256 = Digest([0; 32]);
        let stored = StoredAsset { asset: id, size: 5, sha256, chunks: Some(vec![data_chunk]) };
        let chunks = vec![repo.put(&Chunk::Assets(vec![stored])).expect("written")];
        let reread = RereadStats { until_ms: REREAD_UNTIL_MS, ..RereadStats::default() };
        let assets = AssetSection { reread, chunks, ..AssetSection::default() };
        let empty = manifest(&repo, REREAD_UNTIL_MS, REREAD_UNTIL_MS + 1, 0, Vec::new());
        let earlier = Manifest { assets, ..empty };
        repo.publish(&earlier).expect("written");
        let asset = Asset {
            owner: UserId::parse("anna").expect("valid"),
            size: 5,
            sha256,
            name: String::new(),
            media_type: String::new(),
            created_at: Timestamp(1),
            holders: [].into(),
            grants: [].into(),
            holds: Default::default(),
            withdrawn: false,
        };
        let found = async |now_ms| {
            let mut asset_list = AssetListBuilder::new(PreviousBackup::open_newest(&repo, now_ms));
            let repo = repo.clone();
            let chunker = RowChunker::default();
            let writer = ChunkWriter { repo, chunker, chunks: Vec::new(), rows: 0 };
            let found = asset_list
                .find_reusable(id, &asset, writer, &mut ByteRateLimiter::new(u64::MAX))
                .await
                .0;
            let RereadStats { until_ms, chunks: data_chunks, damaged } = asset_list.section.reread;
            assert_eq!(until_ms, now_ms, "the next backup continues from this time");
            (found.is_some(), data_chunks, damaged)
        };
        assert_eq!(found(REREAD_UNTIL_MS).await, (true, 0, 0));
        assert_eq!(
            found(REREAD_UNTIL_MS + REREAD_CYCLE_MS).await,
            (true, 1, 0),
            "the reread chunk is intact"
        );
        let name = data_chunk.name.to_string();
        let path = dir.path().join(CHUNKS_DIR).join(&name[..2]).join(name);
        let mut corrupted = fs::read(&path).expect("a file");
        corrupted[0] ^= 1;
        fs::write(&path, corrupted).expect("writable");
        assert_eq!(
            found(REREAD_UNTIL_MS).await,
            (true, 0, 0),
            "the length check misses the corruption"
        );
        assert_eq!(found(REREAD_UNTIL_MS + REREAD_CYCLE_MS).await, (false, 1, 1));
    }
}
