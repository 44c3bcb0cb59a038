//! What a node does for its assets when nobody asks: fetches bytes that it ought to have and has not, lets go of what
//! is granted to nobody, never or no more, and of what is left of uploads that came to nothing.
//!
//! It goes round all slots in a fixed time, one asset at a time, so it costs the same whether something is broken or
//! not. Everything it finds, it finds in the state: a crash in between only means that the next round finds it again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chat::{Asset, AssetCommand, AssetId, Digest, Holder, Outcome, Timestamp};
use futures::stream::StreamExt as _;
use ring::digest::{Context, SHA256};
use store::StoreError;
use store::blobs::Blob;
use tokio::time::{Instant, sleep};

use super::intake::Intake;
use super::{Assets, PIECE_BYTES};
use crate::clock::Entropy;
use crate::gateway::propose::propose;

/// Slots that are looked at without a pause: a few milliseconds of reads.
pub(super) const SLOTS_AT_ONCE: u16 = 64;
/// Bytes of an asset that is so young are probably still on their way here.
const MEND_AFTER: Duration = Duration::from_secs(10);
/// A round takes no longer while a node leaves, which waits until others have its files.
const ROUND_FOR_OTHERS: Duration = Duration::from_secs(10);
/// In so many rounds each asset is read and compared with its digest once: a day, at ten minutes for a round.
const ROUNDS_PER_SCRUB: u64 = 144;
/// In so many rounds the object store is listed once: six hours, because listing costs money.
const ROUNDS_PER_LISTING: u64 = 36;
/// How much is read at most in a second of an asset that is compared: a disk hardly notices.
const SCRUB_BYTES_PER_SECOND: u64 = 8 << 20;
/// Bytes without a record that are remembered; those beyond are found later.
const ORPHANS_MAX: usize = 65_536;
/// Files whose records are looked for without a pause: about a millisecond of reads, and some more from a cold disk.
const FILES_AT_ONCE: usize = 256;
/// The pause after them: with ten million files a round takes some minutes longer.
const FILES_PAUSE: Duration = Duration::from_millis(5);
/// Bytes without a record are those of deleted assets, on all nodes but the one that deleted them. They go after so long at most:
/// records come within minutes, and a node that is restarted every day gets to them as well.
const ORPHANED_FOR: Duration = Duration::from_secs(6 * 60 * 60);

const _: () =
    assert!(chat::SLOTS.is_multiple_of(SLOTS_AT_ONCE), "a round is a whole number of steps");

/// What one sweeper remembers between rounds.
struct Memory {
    round: u64,
    /// Which assets are read in the first round. Others after each start, or a node that is restarted every day would never get to some.
    first: u64,
    /// Bytes that no record speaks of, since when.
    orphans: BTreeMap<AssetId, Instant>,
}

impl Memory {
    fn new(entropy: &dyn Entropy) -> Self {
        let first = entropy.number() % ROUNDS_PER_SCRUB;
        Self { round: 0, first, orphans: BTreeMap::new() }
    }

    /// Whether an asset is read and compared in this round.
    fn reads(&self, id: AssetId) -> bool {
        let turn = u64::from(id.as_bytes()[0]) % ROUNDS_PER_SCRUB;
        turn == (self.first + self.round) % ROUNDS_PER_SCRUB
    }
}

impl Assets {
    /// Goes round for ever.
    pub(crate) async fn sweep(self) {
        let mut memory = Memory::new(&*self.ports.entropy);
        if let Err(error) = self.sweep_drafts().await {
            tracing::warn!(%error, "what was left of unfinished files stays until the next start");
        }
        loop {
            for first in (0..chat::SLOTS).step_by(usize::from(SLOTS_AT_ONCE)) {
                sleep(self.pause()).await;
                for slot in self.ports.replica.in_use(first..first + SLOTS_AT_ONCE) {
                    self.sweep_slot(slot, &memory).await;
                }
            }
            self.sweep_uploads().await;
            self.sweep_orphans(&mut memory.orphans).await;
            if memory.round.is_multiple_of(ROUNDS_PER_LISTING) {
                self.sweep_store().await;
            }
            memory.round += 1;
        }
    }

    /// Removes what earlier processes left of files that they were writing. This one removes its own.
    async fn sweep_drafts(&self) -> Result<(), StoreError> {
        for folder in self.ports.local.folders().await? {
            self.ports.local.sweep_in(folder).await?;
            sleep(FILES_PAUSE).await;
        }
        Ok(())
    }

    /// Between two steps of a round.
    pub(super) fn pause(&self) -> Duration {
        let steps = u32::from(chat::SLOTS / SLOTS_AT_ONCE);
        let round = Duration::from_secs(self.ports.settings.sweep_seconds);
        match (self.ports.somebody_leaves)() {
            true => round.min(ROUND_FOR_OTHERS) / steps,
            false => round / steps,
        }
    }

    async fn sweep_slot(&self, slot: u16, memory: &Memory) {
        if !(self.ports.placement)(slot).contains(&self.ports.node) {
            return;
        }
        let assets = match self.ports.replica.assets_of(slot) {
            Ok(assets) => assets,
            // The same tables serve the shard's machine, which stops the process at its next write.
            Err(error) => return tracing::error!(%error, slot, "assets cannot be listed"),
        };
        let leads = (self.ports.leads)(slot);
        for (id, asset) in assets {
            if leads && asset.grants.is_empty() && self.is_over(asset.created_at) {
                self.let_go(id, &asset).await;
            } else if self.age_of(asset.created_at) >= MEND_AFTER {
                // To read them takes long, and can wait for another day.
                let read_it = memory.reads(id) && !(self.ports.somebody_leaves)();
                self.look_after(id, &asset, read_it).await;
            }
        }
        if leads {
            self.settle_storage(slot).await;
        }
    }

    fn age_of(&self, at: Timestamp) -> Duration {
        Duration::from_millis(self.ports.clock.now().0.saturating_sub(at.0))
    }

    /// Whether what began then and came to nothing is to be forgotten.
    pub(super) fn is_over(&self, at: Timestamp) -> bool {
        self.age_of(at) >= self.unsent()
    }

    pub(super) fn unsent(&self) -> Duration {
        Duration::from_secs(self.ports.settings.unsent_seconds)
    }

    /// Deletes an asset that is granted to nobody, unless it is being sent at this very moment: the log decides.
    async fn let_go(&self, id: AssetId, asset: &Asset) {
        let now = self.ports.clock.now().0;
        let unsent = u64::try_from(self.unsent().as_millis()).unwrap_or(u64::MAX);
        let created_before = Timestamp(now.saturating_sub(unsent).saturating_add(1));
        let command = AssetCommand::Delete { created_before };
        let command = proto::encode_asset_command(id, &command);
        let proposed = propose(&self.ports.router, id.slot(), command).await;
        if matches!(&proposed, Ok(proposed) if matches!(proposed.outcome, Outcome::Accepted(_))) {
            metrics::counter!("synod_assets_expired_total").increment(1);
            tracing::info!(%id, "an asset that no message names is deleted");
            self.forget(id, &asset.owner).await;
        }
    }

    /// What the users of this slot keep and that does not exist any more, or never came to be, counts no longer.
    async fn settle_storage(&self, slot: u16) {
        let kept = match self.ports.replica.kept_of(slot) {
            Ok(kept) => kept,
            Err(error) => return tracing::error!(%error, slot, "quotas cannot be listed"),
        };
        for (user, id, kept) in kept {
            if self.is_over(kept.at) && self.is_nothing(id).await {
                // What fails is found in the next round.
                let _ = self.release(&user, id).await;
            }
        }
    }

    /// Whether there is certainly no such asset.
    pub(crate) async fn is_nothing(&self, id: AssetId) -> bool {
        let there = |this: &Self| !matches!(this.ports.replica.asset(id), Ok(None));
        if there(self) {
            return false;
        }
        self.freshen(id.slot()).await.is_ok() && !there(self)
    }

    /// Has this node's copy as it should be.
    async fn look_after(&self, id: AssetId, asset: &Asset, read_it: bool) {
        let here = self.ports.local.open(id).await.ok().flatten();
        if asset.holders.contains(&Holder::STORE) {
            // Of an upload whose last step this node did not live to do.
            if here.is_some() && self.ports.objects.is_some() {
                self.drop_copy(id).await;
            }
            return;
        }
        let suspected = self.state.suspects.lock().remove(&id);
        let sound = match here {
            Some(blob) if blob.bytes() != asset.size => false,
            Some(blob) if read_it || suspected => self.is_sound(&blob, asset.sha256).await,
            Some(_) => true,
            None => false,
        };
        if !sound && !self.fetch(id, asset).await {
            return;
        }
        if !asset.holders.contains(&Holder(self.ports.node)) {
            self.add_holder(id, self.ports.node).await;
        }
    }

    /// Reads all of it, slowly.
    async fn is_sound(&self, blob: &Blob, sha256: Digest) -> bool {
        let mut hash = Context::new(&SHA256);
        let mut offset = 0;
        while offset < blob.bytes() {
            let left = usize::try_from(blob.bytes() - offset).unwrap_or(usize::MAX);
            let length = left.min(PIECE_BYTES);
            let Some(piece) = self.ports.local.read(blob, offset, length).await else {
                return false;
            };
            hash.update(&piece);
            offset += length as u64;
            sleep(
                Duration::from_secs(1) * u32::try_from(length).unwrap_or(u32::MAX)
                    / u32::try_from(SCRUB_BYTES_PER_SECOND).unwrap_or(u32::MAX),
            )
            .await;
        }
        hash.finish().as_ref() == sha256.0
    }

    /// Copies an asset from the others over whatever is here. `false` when it cannot be had now.
    async fn fetch(&self, id: AssetId, asset: &Asset) -> bool {
        let kept = match self.copied(id, asset).await {
            Ok(kept) => kept,
            // Others may have it: that says something of this disk, which is told elsewhere.
            Err(error) => {
                tracing::debug!(%id, %error, "an asset that is missing here is not taken");
                return false;
            }
        };
        // One that was deleted meanwhile is missed by nobody.
        if !kept && self.is_nothing(id).await {
            return false;
        }
        metrics::counter!("synod_assets_mended_total", "kept" => if kept { "yes" } else { "no" })
            .increment(1);
        tracing::info!(%id, kept, "an asset that was missing here is fetched from others");
        kept
    }

    /// Whether somebody had all of it: then it is kept here.
    ///
    /// # Errors
    /// When this disk fails, or has no room for it.
    async fn copied(&self, id: AssetId, asset: &Asset) -> Result<bool, StoreError> {
        let mut reading = self.elsewhere(id, asset);
        let mut intake = Intake::begin(&self.ports.local, id).await?;
        while let Some(piece) = reading.next().await {
            let Ok(piece) = piece else { return Ok(false) };
            intake.add(&piece).await?;
        }
        if intake.digest().await? != asset.sha256 {
            return Ok(false);
        }
        intake.keep().await?;
        Ok(true)
    }

    /// Lets go of bytes that no record has spoken of for long.
    async fn sweep_orphans(&self, orphans: &mut BTreeMap<AssetId, Instant>) {
        let Ok(found) = self.without_record().await else { return };
        orphans.retain(|id, _| found.contains(id));
        for id in found {
            let since = *orphans.entry(id).or_insert_with(Instant::now);
            if since.elapsed() >= self.unsent().min(ORPHANED_FOR)
                && self.is_nothing(id).await
                && !self.ports.local.is_announced(id).await
                && self.ports.local.remove(id).await.is_ok()
            {
                tracing::info!(%id, "bytes without a record are removed");
                orphans.remove(&id);
            }
        }
    }

    /// The bytes here of which no record speaks, as this node has it.
    async fn without_record(&self) -> Result<BTreeSet<AssetId>, StoreError> {
        let mut found = BTreeSet::new();
        for folder in self.ports.local.folders().await? {
            for ids in self.ports.local.ids_in(folder).await?.chunks(FILES_AT_ONCE) {
                let nothing = |id: &AssetId| matches!(self.ports.replica.asset(*id), Ok(None));
                let room = ORPHANS_MAX - found.len();
                found.extend(ids.iter().copied().filter(nothing).take(room));
                sleep(FILES_PAUSE).await;
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use futures::stream;
    use metrics_exporter_prometheus::PrometheusBuilder;
    use store::{Blobs, Disk as _, MemoryDisk, OneFolder};

    use super::*;
    use crate::asset::{Incoming, Local};
    use crate::clock::SeededEntropy;
    use crate::gateway::fake::{Fake, assets_in, world};

    /// An asset of a cluster of one node, whose bytes are gone.
    async fn lost() -> (Arc<Fake>, AssetId, Asset) {
        let fake = world().0;
        let owner = fake.join("anna", 1).user;
        let assets = assets_in(&fake, None);
        let media_type = "application/octet-stream".to_owned();
        let incoming = Incoming { owner, media_type, size: None };
        let body = stream::iter([Ok(Bytes::from_static(b"bytes"))]);
        let id = assets.upload(incoming, body).await.expect("taken").id;
        let asset = assets.record(id).expect("readable").expect("recorded");
        assets.ports.local.remove(id).await.expect("it was there");
        (fake, id, asset)
    }

    /// What monitoring hears when this node looks after an asset.
    async fn heard(assets: &Assets, id: AssetId, asset: &Asset) -> String {
        let recorder = PrometheusBuilder::new().build_recorder();
        let listening = metrics::set_default_local_recorder(&recorder);
        assets.look_after(id, asset, false).await;
        drop(listening);
        recorder.handle().render()
    }

    #[tokio::test(start_paused = true)]
    async fn an_asset_that_nobody_has_any_more_is_told_of() {
        let (fake, id, asset) = lost().await;
        let told = heard(&assets_in(&fake, None), id, &asset).await;
        assert!(told.contains("synod_assets_mended_total{kept=\"no\"} 1\n"), "{told}");
    }

    #[tokio::test(start_paused = true)]
    async fn others_have_their_turn_while_files_are_compared_with_records() {
        let (fake, id, _) = lost().await;
        let blobs = Blobs::new(Arc::new(OneFolder(Arc::new(MemoryDisk::default()))), None);
        let mut assets = assets_in(&fake, None);
        // All in one folder, of which no record speaks, and one that is recorded.
        let left: BTreeSet<AssetId> = (0..2 * FILES_AT_ONCE + 1)
            .map(|number| AssetId::new(number.to_be_bytes().repeat(2).try_into().expect("16")))
            .collect();
        for id in left.iter().chain([&id]) {
            blobs.create(&id.to_string()).expect("a draft").finish().expect("room");
        }
        Arc::get_mut(&mut assets.ports).expect("nobody else has them").local = Local::new(blobs);
        let began = Instant::now();
        assert_eq!(assets.without_record().await.expect("readable"), left);
        assert!(began.elapsed() >= 3 * FILES_PAUSE, "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn what_an_earlier_process_left_of_an_upload_goes_while_the_node_serves() {
        let disk = Arc::new(MemoryDisk::default());
        let blobs = || Blobs::new(Arc::new(OneFolder(disk.clone())), None);
        std::mem::forget(blobs().create("ab7777").expect("a draft"));
        assert_eq!(disk.list().expect("readable").len(), 1);
        let mut assets = assets_in(&world().0, None);
        Arc::get_mut(&mut assets.ports).expect("nobody else has them").local = Local::new(blobs());
        let sweep = Box::pin(assets.sweep());
        let sweeping = tokio::time::timeout(Duration::from_millis(50), sweep);
        assert!(sweeping.await.is_err(), "it goes on");
        assert!(disk.list().expect("readable").is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_without_room_is_no_lost_asset() {
        let (fake, id, asset) = lost().await;
        let disk = Arc::new(MemoryDisk::default());
        disk.set_capacity(0);
        let mut assets = assets_in(&fake, None);
        let ports = Arc::get_mut(&mut assets.ports).expect("nobody else has them");
        ports.local = Local::new(Blobs::new(Arc::new(OneFolder(disk)), None));
        let told = heard(&assets, id, &asset).await;
        assert!(!told.contains("synod_assets_mended_total"), "{told}");
    }

    #[tokio::test(start_paused = true)]
    async fn what_another_node_deleted_goes_here_too_although_this_one_is_restarted_every_day() {
        let assets = assets_in(&world().0, None);
        let local = &assets.ports.local;
        let id = AssetId::new([7; 16]);
        let mut intake = Intake::begin(local, id).await.expect("there is room");
        intake.add(b"bytes").await.expect("there is room");
        intake.keep().await.expect("there is room");
        let is_here = async || local.open(id).await.expect("readable").is_some();
        let mut orphans = BTreeMap::new();
        for hour in 0..23 {
            assert!(hour > 2 || is_here().await, "its record may be on its way");
            assets.sweep_orphans(&mut orphans).await;
            tokio::time::advance(Duration::from_secs(3600)).await;
        }
        assert!(!is_here().await);
    }

    #[test]
    fn every_asset_is_read_some_day_however_often_its_node_is_restarted() {
        let entropy = SeededEntropy::new(5);
        let mut unread: Vec<u8> = (0..=u8::MAX).collect();
        for _ in 0..30 {
            let mut memory = Memory::new(&entropy);
            while memory.round < ROUNDS_PER_SCRUB / 2 {
                unread.retain(|first| !memory.reads(AssetId::new([*first; 16])));
                memory.round += 1;
            }
        }
        assert!(unread.is_empty(), "{unread:?}");
    }
}
