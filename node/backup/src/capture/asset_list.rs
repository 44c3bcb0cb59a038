//! Builds a backup's list of assets by updating the previous backup's list, so that the chunks of
//! asset data that are already stored are reused. All calls block on the disk.
//!
//! The list and the assets' records in the shards have the same keys. They are therefore compared
//! with a merge join, and neither is held in memory in full.
//!
//! The list is stored in layers, each of which holds changes to the layers before it. Every change
//! to an asset also erases the asset's previous entry, so no asset appears in two layers.

use chat::{Asset, AssetId};
use proto::backup::{
    AssetSection, LayerRef, StoredAsset, decode_stored_asset, encode_stored_asset,
};
use proto::{keys, row};
use store::tables::{Row, RowChange};

use super::undecodable_row;
use crate::Error;
use crate::layers::{LayerUpdate, Layers, MergedLayers};
use crate::repository::BackupRepository;

/// How many asset records one step compares.
const STEP_RECORDS: usize = 1024;

/// The result of processing one batch of asset records.
pub(super) enum Step {
    /// This asset's data is not in the backup directory yet, and must be copied.
    Copy(AssetId, Box<Asset>),
    /// No asset that this step looked at needs copying, because the backup directory has their data
    /// already. More records may follow.
    Reused,
}

/// An asset list under construction. Assets must be given in the order of their keys.
pub(super) struct AssetListBuilder {
    repo: BackupRepository,
    section: AssetSection,
    update: LayerUpdate,
    previous: MergedLayers,
    /// The next entry of `previous`, which has not been matched with an asset record yet.
    unmatched: Option<Row>,
}

impl AssetListBuilder {
    /// Starts from the `previous` list. If parts of that list are damaged, the data of the assets
    /// in those parts is copied again.
    pub(super) fn new(repo: &BackupRepository, previous: &[LayerRef]) -> Result<Self, Error> {
        let mut layers = Layers::load(repo, previous).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the previous backup's asset list: copying all assets");
            Layers::default()
        });
        layers.drop_damaged_chunks(repo);
        let mut previous = layers.rows(repo);
        let unmatched = previous.next_row()?;
        let update = LayerUpdate::new(repo, layers);
        Ok(Self {
            repo: repo.clone(),
            section: AssetSection::default(),
            update,
            previous,
            unmatched,
        })
    }

    /// Returns the next asset in `records` whose data is not in the backup directory yet. The
    /// caller must [add](Self::add) it.
    ///
    /// One call compares at most [`STEP_RECORDS`] records. Returns `None` when no records are left.
    pub(super) fn next_to_copy(
        &mut self,
        records: &mut MergedLayers,
    ) -> Result<Option<Step>, Error> {
        for _ in 0..STEP_RECORDS {
            let Some((key, value)) = records.next_row()? else { return Ok(None) };
            let id = keys::decode_asset(&key).map_err(|error| undecodable_row(&error))?;
            let asset = row::decode_asset(&value).map_err(|error| undecodable_row(&error))?;
            if !self.reuse(&key, &asset)? {
                return Ok(Some(Step::Copy(id, Box::new(asset))));
            }
        }
        Ok(Some(Step::Reused))
    }

    /// Keeps an asset's entry from the previous list if all its chunks still exist. Assets are
    /// immutable, so the chunks cannot be out of date.
    fn reuse(&mut self, key: &[u8], asset: &Asset) -> Result<bool, Error> {
        self.remove_while(|listed| listed < key)?;
        let Some((_, value)) = self.unmatched.take_if(|(listed, _)| listed == key) else {
            return Ok(false);
        };
        self.unmatched = self.previous.next_row()?;
        let stored = decode_stored_asset(&value).ok();
        let same = stored.filter(|it| it.sha256 == asset.sha256 && it.size == asset.size);
        let Some(chunks) = same.and_then(|stored| stored.chunks) else { return Ok(false) };
        if let Err(error) = chunks.iter().try_for_each(|chunk| self.repo.check_chunk(chunk)) {
            tracing::warn!(%error, "a chunk in the backup directory is damaged: copying its asset again");
            self.section.reread.damaged += 1;
            return Ok(false);
        }
        self.section.count += 1;
        self.section.bytes += asset.size;
        Ok(true)
    }

    /// Adds or replaces an entry. Set `is_missing` if the asset should have data but none could be
    /// copied.
    pub(super) fn add(&mut self, stored: &StoredAsset, is_missing: bool) -> Result<(), Error> {
        self.section.count += 1;
        self.section.bytes += stored.size;
        self.section.missing += u64::from(is_missing);
        let value = Some(encode_stored_asset(stored));
        self.update.write(RowChange { key: keys::asset(stored.asset), value }, true)
    }

    /// Removes the next entries of the previous list for as long as `is_deleted` says that their
    /// assets have been deleted.
    fn remove_while(&mut self, is_deleted: impl Fn(&[u8]) -> bool) -> Result<(), Error> {
        while let Some((key, _)) = self.unmatched.take_if(|(key, _)| is_deleted(key)) {
            self.update.write(RowChange { key, value: None }, true)?;
            self.unmatched = self.previous.next_row()?;
        }
        Ok(())
    }

    /// Returns the counts of the list, and its layers.
    pub(super) fn finish(mut self) -> Result<(AssetSection, Layers), Error> {
        self.remove_while(|_| true)?;
        Ok((self.section, self.update.finish()?))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use chat::{Digest, Timestamp, UserId};
    use proto::backup::{Chunk, Manifest};
    use store::NodeKey;

    use super::*;
    use crate::replay::tests::manifest;
    use crate::scrub::chunks::tests::scrub_for_a_pass;

    fn data(number: u8) -> Chunk {
        Chunk::AssetData(vec![number; 5].into())
    }

    /// Publishes a backup with the assets `numbers`, and keeps no other backup. Returns the assets
    /// whose data it had to copy.
    fn back_up(repo: &BackupRepository, numbers: &[u8]) -> Vec<u8> {
        let asset = Asset {
            owner: UserId::parse("anna").expect("valid"),
            size: 5,
            sha256: Digest([0; 32]),
            name: String::new(),
            media_type: String::new(),
            created_at: Timestamp(1),
            holders: [].into(),
            grants: [].into(),
            holds: Default::default(),
            withdrawn: false,
        };
        let mut records = LayerUpdate::new(repo, Layers::default());
        for key in
            BTreeSet::from_iter(numbers.iter().map(|it| keys::asset(AssetId::new([*it; 16]))))
        {
            records
                .write(RowChange { key, value: Some(row::encode_asset(&asset)) }, false)
                .unwrap();
        }
        let mut records = records.finish().unwrap().rows(repo);
        let previous = repo.newest_manifest().unwrap();
        let at_ms = previous.as_ref().map_or(100, |it| it.started_at_ms + 1);
        let previous = previous.map(|it| it.assets.layers).unwrap_or_default();
        let mut list = AssetListBuilder::new(repo, &previous).unwrap();
        let mut copied = Vec::new();
        while let Some(Step::Copy(id, asset)) = list.next_to_copy(&mut records).unwrap() {
            let number = id.as_bytes()[15];
            let chunks = Some(vec![repo.put(&data(number)).unwrap().into()]);
            list.add(&StoredAsset { asset: id, size: 5, sha256: asset.sha256, chunks }, false)
                .unwrap();
            copied.push(number);
        }
        let (section, layers) = list.finish().unwrap();
        assert_eq!(section.count, numbers.len() as u64);
        let assets = AssetSection { layers: layers.save(repo).unwrap(), ..section };
        repo.publish(&Manifest { assets, ..manifest(repo, at_ms, at_ms, 0, Vec::new()) }).unwrap();
        repo.prune(1, 0, u64::MAX).unwrap();
        copied.sort_unstable();
        copied
    }

    #[test]
    fn only_new_assets_are_copied_and_deleted_ones_are_rotated_out() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let repo = BackupRepository::new(dir.path().to_owned(), &NodeKey::from_bytes([1; 32]));
        assert_eq!(back_up(&repo, &[1, 3, 5]), [1, 3, 5]);
        assert_eq!(back_up(&repo, &[1, 2, 3, 4, 5]), [2, 4]);
        let paths = [1, 2, 3, 4, 5].map(|it| repo.chunk_path(repo.put(&data(it)).unwrap().name));
        assert!(back_up(&repo, &[3, 4]).is_empty());
        assert_eq!(paths.map(|path| path.exists()), [false, false, true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn corrupt_chunk_is_not_reused_once_it_is_reread() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let repo = BackupRepository::new(dir.path().to_owned(), &NodeKey::from_bytes([1; 32]));
        back_up(&repo, &[1, 2]);
        let chunk = repo.put(&data(2)).unwrap();
        fs::write(repo.chunk_path(chunk.name), vec![0; chunk.bytes as usize]).unwrap();
        assert!(back_up(&repo, &[1, 2]).is_empty(), "a backup checks only the length");
        scrub_for_a_pass(&repo).await;
        assert_eq!(back_up(&repo, &[1, 2]), [2]);
        assert_eq!(repo.get(&chunk).unwrap(), data(2));
        assert!(back_up(&repo, &[1, 2]).is_empty());
    }
}
