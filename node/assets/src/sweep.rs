//! Background repair and garbage collection of assets (the sweep).
//!
//! The sweep fetches missing or damaged copies, deletes assets that are not granted to any
//! conversation, and removes what failed uploads and moved shards left behind.
//!
//! It runs in rounds. A round visits all slots in a fixed time, one asset at a time, so its cost is
//! the same whether or not anything is broken. The sweep derives all work from stored state, so
//! after a crash the next round finds the same work again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use chat::{Asset, AssetCommand, AssetId, Digest, Holder, Outcome, Timestamp, UserId};
use futures::stream::StreamExt as _;
use proto::Problem;
use ring::digest::{Context, SHA256};
use runtime::byte_rate::ByteRateLimiter;
use runtime::clock::Entropy;
use shard::read::history::batch::read_each;
use shard::read::query::{LocalShard, Recency};
use shard::routing::proposals::propose;
use store::StoreError;
use store::blobs::Blob;
use tokio::time::{Instant, sleep};

use super::records::{Locate, Location};
use super::writer::UploadWriter;
use super::{AssetService, CHUNK_BYTES};

/// The number of slots that the sweep visits between two pauses. Reading them takes a few
/// milliseconds.
pub(crate) const SLOTS_PER_STEP: u16 = 64;
/// Assets younger than this are not repaired, because their replication is probably still in
/// flight.
const REPAIR_MIN_AGE: Duration = Duration::from_secs(10);
/// The longest time that a round may take while a node is leaving the cluster. That node cannot
/// leave until the others have copied its assets.
const DECOMMISSION_ROUND_MAX: Duration = Duration::from_secs(10);
/// Each asset is verified against its digest once in this many rounds: once a day with ten-minute
/// rounds.
const ROUNDS_PER_SCRUB: u64 = 144;
/// The object store is listed once in this many rounds (six hours), because listing costs money.
const ROUNDS_PER_LISTING: u64 = 36;
/// Read rate limit for verifying an asset, low enough not to affect the disk.
const SCRUB_BYTES_PER_SECOND: u64 = 8 << 20;
/// Maximum number of tracked orphans (blobs without a record). Further ones are found in later
/// rounds.
const ORPHANS_MAX: usize = 65_536;
/// How many uploads of a deleted user are deleted concurrently.
const CONCURRENT_DELETIONS: usize = 32;
/// The number of files whose records are looked up between two pauses. That takes about a
/// millisecond, or more on a cold disk.
const FILES_PER_BATCH: usize = 256;
/// Pause between batches of files. With ten million files it adds a few minutes to a round.
const FILES_PAUSE: Duration = Duration::from_millis(5);
/// The longest time for which an orphan (a blob without a record) is kept.
///
/// Deleting an asset leaves an orphan on any node that misses the log entry or no longer holds the
/// shard. The blob of a new asset also looks like an orphan until its record arrives. Six hours is
/// far longer than that takes, and short enough that a node that restarts daily still removes its
/// orphans.
const ORPHAN_TTL_MAX: Duration = Duration::from_secs(6 * 60 * 60);

const _: () =
    assert!(chat::SLOTS.is_multiple_of(SLOTS_PER_STEP), "a round must be a whole number of steps");

/// State carried from one sweep round to the next.
struct SweepState {
    round: u64,
    /// Selects the assets that are verified against their digest (scrubbed) in the first round.
    ///
    /// The value is chosen at random each time the node starts. With a fixed value, a node that
    /// restarts daily would always begin with the same assets, and would never reach some of the
    /// others.
    scrub_offset: u64,
    /// Blobs without a record, and when each was first seen.
    orphans: BTreeMap<AssetId, Instant>,
}

impl SweepState {
    fn new(entropy: &dyn Entropy) -> Self {
        let scrub_offset = entropy.next_u64() % ROUNDS_PER_SCRUB;
        Self { round: 0, scrub_offset, orphans: BTreeMap::new() }
    }

    /// Returns whether the asset is verified against its digest in this round.
    fn is_due_for_scrub(&self, id: AssetId) -> bool {
        let scrub_round = u64::from(id.as_bytes()[0]) % ROUNDS_PER_SCRUB;
        scrub_round == (self.scrub_offset + self.round) % ROUNDS_PER_SCRUB
    }
}

impl AssetService {
    /// Runs sweep rounds forever.
    pub async fn run_sweep(self) {
        futures::future::join(Box::pin(self.run_asset_sweep()), Box::pin(self.run_upload_sweep()))
            .await;
    }

    async fn run_asset_sweep(&self) {
        let mut state = SweepState::new(&*self.deps.entropy);
        if let Err(error) = self.sweep_drafts().await {
            tracing::warn!(%error, "cannot remove unfinished asset files, retrying at the next start");
        }
        loop {
            for first in (0..chat::SLOTS).step_by(usize::from(SLOTS_PER_STEP)) {
                sleep(self.sweep_step_interval()).await;
                for slot in self.occupied_slots(first..first + SLOTS_PER_STEP) {
                    self.sweep_slot(slot, &state).await;
                }
            }
            self.sweep_orphans(&mut state.orphans).await;
            if state.round.is_multiple_of(ROUNDS_PER_LISTING) {
                self.sweep_object_store().await;
            }
            state.round += 1;
        }
    }

    /// Removes the unfinished files that earlier runs of the node left behind. Unfinished files of
    /// the current process are left alone, because it cleans them up itself.
    async fn sweep_drafts(&self) -> Result<(), StoreError> {
        for dir in self.deps.local.list_dirs().await? {
            self.deps.local.remove_stale_drafts(dir).await?;
            sleep(FILES_PAUSE).await;
        }
        Ok(())
    }

    /// Returns the pause between two steps of a round.
    pub(crate) fn sweep_step_interval(&self) -> Duration {
        let steps = u32::from(chat::SLOTS / SLOTS_PER_STEP);
        let round = Duration::from_secs(self.deps.settings.sweep_seconds);
        if self.deps.cluster.is_any_node_leaving() {
            round.min(DECOMMISSION_ROUND_MAX) / steps
        } else {
            round / steps
        }
    }

    /// Returns those of `slots` that this node holds and that may contain rows.
    pub fn occupied_slots(&self, slots: Range<u16>) -> Vec<u16> {
        let in_shard = |shard: &LocalShard| {
            let local = shard.slots();
            shard.occupied_slots(slots.start.max(local.start)..slots.end.min(local.end))
        };
        self.deps.shards.all_local().iter().flat_map(in_shard).collect()
    }

    /// Runs `read` on this node's replica of `slot`, and returns the items that `read` finds for
    /// the sweep to work on.
    ///
    /// If the node cannot read the slot, the result is empty. The work is then left to the next
    /// round, or to the shard's new replicas.
    pub(crate) fn read_local_slot<T>(
        &self,
        slot: u16,
        read: impl FnOnce(&LocalShard) -> Result<Vec<T>, StoreError>,
    ) -> Vec<T> {
        match self.deps.shards.local_shard(slot).map(|shard| read(&shard)) {
            Some(Ok(found)) => return found,
            None | Some(Err(StoreError::NotLocal { .. })) => {}
            // It is enough to log the storage error. The shard's state machine uses the same
            // tables, so it will hit the error on its next write and stop the process.
            Some(Err(error)) => tracing::error!(%error, slot, "cannot list the assets of a slot"),
        }
        Vec::new()
    }

    async fn sweep_slot(&self, slot: u16, state: &SweepState) {
        let assets = self.read_local_slot(slot, |shard| shard.assets_in_slot(slot));
        let is_leader = self.deps.cluster.is_leader(slot);
        for (id, asset) in assets {
            if is_leader && asset.is_unused() && self.is_expired(asset.created_at) {
                self.delete_ungranted(id, &asset).await;
            } else if self.age_of(asset.created_at) >= REPAIR_MIN_AGE {
                // Verifying the digest (scrubbing) is slow, so skip it while a leaving node is
                // waiting for its assets to be copied.
                let scrub = state.is_due_for_scrub(id) && !self.deps.cluster.is_any_node_leaving();
                self.verify_and_repair(id, &asset, scrub).await;
            }
        }
        if is_leader {
            self.release_stale_quota(slot).await;
        }
    }

    fn age_of(&self, at: Timestamp) -> Duration {
        Duration::from_millis(self.deps.clock.now().0.saturating_sub(at.0))
    }

    /// Returns whether an unsent asset or unfinished upload created at `at` has outlived its time
    /// to live.
    pub(crate) fn is_expired(&self, at: Timestamp) -> bool {
        self.age_of(at) >= self.unsent_ttl()
    }

    pub(crate) fn unsent_ttl(&self) -> Duration {
        Duration::from_secs(self.deps.settings.unsent_seconds)
    }

    /// Proposes deleting an asset that has no grants. If a grant is being proposed at the same
    /// time, the order of the two commands in the log decides which one wins.
    async fn delete_ungranted(&self, id: AssetId, asset: &Asset) {
        let now = self.deps.clock.now().0;
        let ttl_ms = u64::try_from(self.unsent_ttl().as_millis()).unwrap_or(u64::MAX);
        let created_before = Timestamp(now.saturating_sub(ttl_ms).saturating_add(1));
        let command = AssetCommand::Delete { created_before };
        let command = proto::encode_asset_command(id, &command);
        let proposed = propose(self.deps.shards.router(), id.slot(), command).await;
        if matches!(&proposed, Ok(proposed) if matches!(proposed.outcome, Outcome::Accepted(_))) {
            metrics::counter!("synod_assets_expired_total").increment(1);
            tracing::info!(%id, "deleted an asset that no message references");
            self.discard(id, &asset.owner).await;
        }
    }

    /// Releases the quota that is still charged to this slot's users for assets that were deleted
    /// or never created.
    async fn release_stale_quota(&self, slot: u16) {
        let mut charges = self.read_local_slot(slot, |shard| shard.asset_charges_in_slot(slot));
        charges.retain(|(_, _, charge)| self.is_expired(charge.at));
        let owners: BTreeMap<AssetId, UserId> =
            charges.into_iter().map(|(user, id, _)| (id, user)).collect();
        let ids = owners.keys().copied().collect();
        for id in self.known_absent(ids).await {
            // The next round retries after a failure.
            let _ = self.release_quota(&owners[&id], id).await;
        }
    }

    /// Deletes the uploads of a deleted user. With `sent_too`, deletes all of them. Otherwise
    /// deletes only those that were never sent in a message, which includes the unfinished ones.
    pub async fn delete_uploads(&self, owner: &UserId, sent_too: bool) -> Result<(), Problem> {
        for ids in self.uploads_of(owner).await?.chunks(CONCURRENT_DELETIONS) {
            let mut deletions = Vec::new();
            for id in ids {
                deletions.push(self.delete_upload(owner, *id, sent_too));
            }
            futures::future::try_join_all(deletions).await?;
        }
        Ok(())
    }

    async fn delete_upload(
        &self,
        owner: &UserId,
        id: AssetId,
        sent_too: bool,
    ) -> Result<(), Problem> {
        match self.current_record(id).await? {
            Some(asset) if sent_too || asset.grants.is_empty() => {
                self.delete(&asset.owner, id).await.map(drop)
            }
            Some(_) => Ok(()),
            None => self.discard_everywhere(id, owner).await,
        }
    }

    /// Repairs the local copy if it is missing or damaged, and records this node as a holder. With
    /// `scrub`, also verifies the digest.
    async fn verify_and_repair(&self, id: AssetId, asset: &Asset, scrub: bool) {
        if asset.holders.contains(&Holder::STORE) {
            return;
        }
        let local_copy = self.deps.local.open(id).await.ok().flatten();
        let suspected = self.state.suspects.lock().remove(&id);
        let intact = match local_copy {
            Some(blob) if blob.bytes() != asset.size => false,
            Some(blob) if scrub || suspected => self.verify_digest(&blob, asset.sha256).await,
            Some(_) => true,
            None => false,
        };
        if !intact && !self.repair(id, asset).await {
            return;
        }
        if !asset.holders.contains(&Holder(self.deps.node)) {
            self.add_holder(id, self.deps.node).await;
        }
    }

    /// Reads the whole blob at a limited rate and returns whether it matches `sha256`.
    async fn verify_digest(&self, blob: &Blob, sha256: Digest) -> bool {
        let mut hash = Context::new(&SHA256);
        let mut limiter = ByteRateLimiter::new(SCRUB_BYTES_PER_SECOND);
        let mut offset = 0;
        while offset < blob.bytes() {
            let remaining = usize::try_from(blob.bytes() - offset).unwrap_or(usize::MAX);
            let length = remaining.min(CHUNK_BYTES);
            let Some(chunk) = self.deps.local.read(blob, offset, length).await else {
                return false;
            };
            hash.update(&chunk);
            offset += length as u64;
            limiter.throttle(length).await;
        }
        hash.finish().as_ref() == sha256.0
    }

    /// Replaces the local copy with one fetched from peers. Returns `false` if that is not possible
    /// now.
    async fn repair(&self, id: AssetId, asset: &Asset) -> bool {
        let repaired = match self.copy_from_peers(id, asset).await {
            Ok(repaired) => repaired,
            // A local disk error is reported elsewhere and does not mean that the asset is lost.
            Err(error) => {
                tracing::debug!(%id, %error, "cannot store a repaired copy of an asset");
                return false;
            }
        };
        // The asset may have been deleted during the repair. In that case, do not count it as lost,
        // and remove any copy that the repair has just written.
        if self.is_known_absent(id).await {
            self.discard(id, &asset.owner).await;
            return false;
        }
        metrics::counter!("synod_asset_repairs_total", "repaired" => if repaired { "yes" } else { "no" })
            .increment(1);
        tracing::info!(%id, repaired, "tried to fetch a missing or damaged asset from peers");
        repaired
    }

    /// Fetches and stores the asset. Returns `false` if the peers did not supply a complete copy
    /// with the right digest.
    ///
    /// # Errors
    /// If the local disk fails or is full.
    async fn copy_from_peers(&self, id: AssetId, asset: &Asset) -> Result<bool, StoreError> {
        let mut chunks = self.read_from_peers(id, asset);
        let mut writer = UploadWriter::create(&self.deps.local, id).await?;
        while let Some(chunk) = chunks.next().await {
            let Ok(chunk) = chunk else { return Ok(false) };
            writer.write(&chunk).await?;
        }
        if writer.digest().await? != asset.sha256 {
            return Ok(false);
        }
        writer.finish().await?;
        Ok(true)
    }

    /// Removes blobs that have had no record for a long time.
    async fn sweep_orphans(&self, orphans: &mut BTreeMap<AssetId, Instant>) {
        let Ok(found) = self.sweep_blobs().await else { return };
        orphans.retain(|id, _| found.contains(id));
        for id in found {
            let since = *orphans.entry(id).or_insert_with(Instant::now);
            if since.elapsed() >= self.unsent_ttl().min(ORPHAN_TTL_MAX)
                && self.is_known_absent(id).await
                && !self.deps.local.has_upload_info(id).await
                && self.deps.local.remove(id).await.is_ok()
            {
                tracing::info!(%id, "removed an asset file that has no record");
                orphans.remove(&id);
            }
        }
    }

    /// Removes the local blobs that this node no longer needs to store, and returns those that have
    /// no record.
    async fn sweep_blobs(&self) -> Result<BTreeSet<AssetId>, StoreError> {
        let mut orphans = BTreeSet::new();
        for dir in self.deps.local.list_dirs().await? {
            let in_dir = self.deps.local.list_assets(dir).await?;
            for ids in in_dir.chunks(FILES_PER_BATCH) {
                let located =
                    read_each(&self.deps.shards, Recency::Monotonic, &Locate {}, ids).await;
                let mut surplus = Vec::new();
                for (&id, location) in ids.iter().zip(located) {
                    match location {
                        Ok(Location::NoRecord) if orphans.len() < ORPHANS_MAX => {
                            orphans.insert(id);
                        }
                        Ok(Location::Nodes) if !self.is_replica(id.slot()) => surplus.push(id),
                        // The asset is in the object store, so the local copy is a leftover. The
                        // node stopped during the upload, before it could remove that copy.
                        Ok(Location::ObjectStore) if self.deps.objects.is_some() => {
                            self.remove_local_copy(id).await;
                        }
                        _ => {}
                    }
                }
                self.remove_surplus_copies(&surplus).await;
                sleep(FILES_PAUSE).await;
            }
        }
        Ok(orphans)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use futures::stream;
    use metrics_exporter_prometheus::PrometheusBuilder;
    use store::{BlobStore, Disk as _, MemoryDisk, SingleBlobDir};

    use super::*;
    use crate::testing::assets_with_object_store;
    use crate::{LocalBlobs, UploadRequest};
    use runtime::clock::SeededEntropy;
    use shard::testing::FakeCluster;

    /// Creates an asset on a single-node cluster and removes its data.
    async fn lost_asset() -> (Arc<FakeCluster>, AssetId, Asset) {
        let fake = FakeCluster::new();
        let owner = fake.create_user("anna", 1).user;
        let assets = assets_with_object_store(&fake, None);
        let media_type = "application/octet-stream".to_owned();
        let request = UploadRequest {
            owner,
            name: String::new(),
            media_type,
            size: None,
            quota_bytes: u64::MAX,
        };
        let body = stream::iter([Ok(Bytes::from_static(b"bytes"))]);
        let id = assets.upload(request, body).await.expect("accepted").id;
        let asset = assets.current_record(id).await.expect("readable").expect("recorded");
        assets.deps.local.remove(id).await.expect("the blob is removed");
        (fake, id, asset)
    }

    /// Runs a repair and returns the metrics that it recorded.
    async fn metrics_after_repair(assets: &AssetService, id: AssetId, asset: &Asset) -> String {
        let recorder = PrometheusBuilder::new().build_recorder();
        let guard = metrics::set_default_local_recorder(&recorder);
        assets.verify_and_repair(id, asset, false).await;
        drop(guard);
        recorder.handle().render()
    }

    #[tokio::test(start_paused = true)]
    async fn lost_asset_is_counted_as_failed_repair() {
        let (fake, id, asset) = lost_asset().await;
        let rendered =
            metrics_after_repair(&assets_with_object_store(&fake, None), id, &asset).await;
        assert!(rendered.contains("synod_asset_repairs_total{repaired=\"no\"} 1\n"), "{rendered}");
    }

    #[tokio::test(start_paused = true)]
    async fn orphan_scan_pauses_between_batches() {
        let (fake, id, _) = lost_asset().await;
        let blobs = BlobStore::new(Arc::new(SingleBlobDir(Arc::new(MemoryDisk::default()))), None);
        let mut assets = assets_with_object_store(&fake, None);
        // Store many orphans (blobs without a record) in one directory, and also one blob that has
        // a record.
        let orphans: BTreeSet<AssetId> = (0..2 * FILES_PER_BATCH + 1)
            .map(|number| AssetId::new(number.to_be_bytes().repeat(2).try_into().expect("16")))
            .collect();
        for id in orphans.iter().chain([&id]) {
            blobs.create(&id.to_string()).expect("a draft").finish().expect("enough space");
        }
        Arc::get_mut(&mut assets.deps).expect("the dependencies are not shared").local =
            LocalBlobs::new(blobs);
        let started = Instant::now();
        assert_eq!(assets.sweep_blobs().await.expect("readable"), orphans);
        assert!(started.elapsed() >= 3 * FILES_PAUSE, "{:?}", started.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn sweep_removes_drafts_of_an_earlier_process() {
        let disk = Arc::new(MemoryDisk::default());
        let blobs = || BlobStore::new(Arc::new(SingleBlobDir(disk.clone())), None);
        std::mem::forget(blobs().create("ab7777").expect("a draft"));
        assert_eq!(disk.list().expect("readable").len(), 1);
        let mut assets = assets_with_object_store(&FakeCluster::new(), None);
        Arc::get_mut(&mut assets.deps).expect("the dependencies are not shared").local =
            LocalBlobs::new(blobs());
        let sweep = Box::pin(assets.run_sweep());
        let sweeping = tokio::time::timeout(Duration::from_millis(50), sweep);
        assert!(sweeping.await.is_err(), "the sweep keeps running");
        assert!(disk.list().expect("readable").is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn full_disk_is_not_counted_as_lost_asset() {
        let (fake, id, asset) = lost_asset().await;
        let disk = Arc::new(MemoryDisk::default());
        disk.set_capacity(0);
        let mut assets = assets_with_object_store(&fake, None);
        let deps = Arc::get_mut(&mut assets.deps).expect("the dependencies are not shared");
        deps.local = LocalBlobs::new(BlobStore::new(Arc::new(SingleBlobDir(disk)), None));
        let rendered = metrics_after_repair(&assets, id, &asset).await;
        assert!(!rendered.contains("synod_asset_repairs_total"), "{rendered}");
    }

    #[tokio::test(start_paused = true)]
    async fn orphans_are_removed_in_less_than_a_day() {
        let assets = assets_with_object_store(&FakeCluster::new(), None);
        let local = &assets.deps.local;
        let id = AssetId::new([7; 16]);
        let mut writer = UploadWriter::create(local, id).await.expect("the disk has space");
        writer.write(b"bytes").await.expect("the disk has space");
        writer.finish().await.expect("the disk has space");
        let is_stored = async || local.open(id).await.expect("readable").is_some();
        let mut orphans = BTreeMap::new();
        for hour in 0..23 {
            assert!(
                hour > 2 || is_stored().await,
                "a recent blob stays: its record may be in flight"
            );
            assets.sweep_orphans(&mut orphans).await;
            tokio::time::advance(Duration::from_secs(3600)).await;
        }
        assert!(!is_stored().await);
    }

    #[test]
    fn every_asset_is_eventually_scrubbed_despite_restarts() {
        let entropy = SeededEntropy::new(5);
        let mut unscrubbed: Vec<u8> = (0..=u8::MAX).collect();
        for _ in 0..30 {
            let mut state = SweepState::new(&entropy);
            while state.round < ROUNDS_PER_SCRUB / 2 {
                unscrubbed
                    .retain(|first_byte| !state.is_due_for_scrub(AssetId::new([*first_byte; 16])));
                state.round += 1;
            }
        }
        assert!(unscrubbed.is_empty(), "{unscrubbed:?}");
    }
}
