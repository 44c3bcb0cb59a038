//! Captures one log archive segment.
//!
//! A segment holds the entries appended to all shards since the previous segment, and the data of
//! the assets that they created. From group 0, it holds the cluster config and the new audit
//! records.
//!
//! A segment must end at a consistent point without stopping writes. Its end indexes are therefore
//! chosen in the same order in which a backup reads: first every shard's index for conversations,
//! then every shard's index for users and assets, then group 0. If the segment includes a
//! reference, such as a member of a conversation, it then also includes the target, such as the
//! member's account. This does not depend on the leaders' clocks.
//!
//! No segment ends while a shard is being split. The log entry of a split is thus in the first
//! segment that has the new group, and the new group's entries come after its parent's.

use std::collections::BTreeMap;

use bytes::Bytes;
use chat::{Asset, AssetCommand, AssetId, Timestamp};
use cluster_config::GroupId;
use futures::future::try_join_all;
use proto::backup::{ArchivedEntry, AssetSection, Chunk, ChunkRef, GroupSection, Manifest};
use proto::{Command, DecodeError};
use raft::FatalError;
use runtime::blocking::blocking;
use runtime::byte_rate::ByteRateLimiter;
use runtime::upgrade::is_simulated_command;
use shard::meta::audit_log::MetaView;

use super::{
    AssetListBuilder, BackupCapture, BackupStart, copy_meta_rows, finish_asset_list, section_at,
    with_totals,
};
use crate::Error;
use crate::archive::ArchiveSegment;
use crate::replicas::AppliedPosition;
use crate::repository::{BackupRepository, PacedRepository};

/// A chunk is written once this many bytes of entries are buffered. Entries are read in batches, so
/// a chunk can be up to twice this size, or exceed it by one large entry.
const CHUNK_BYTES: usize = 1 << 20;
/// A segment also includes the audit records from this long before the previous segment started.
///
/// The overlap is needed because a record's timestamp comes from another node's clock, and the
/// record commits some time after that timestamp.
const AUDIT_OVERLAP_MS: u64 = 60_000;

/// Collects log entries into chunks.
struct EntryWriter {
    repo: BackupRepository,
    chunks: Vec<ChunkRef>,
    buffered: Vec<ArchivedEntry>,
    bytes: usize,
    /// The assets created by the entries so far.
    assets: BTreeMap<AssetId, Asset>,
    /// The groups split off by the entries so far, each with the index after which its log starts.
    split_off: BTreeMap<GroupId, u64>,
}

impl BackupCapture {
    /// Writes the log entries that follow the `previous` segment to `repo`. Returns the new
    /// segment's manifest, which the caller must publish.
    ///
    /// A *series* is a run of segments without gaps. The new segment starts a new series if there
    /// is no previous segment, or if the logs no longer reach back to it. A new series cannot be
    /// replayed on top of any existing backup, only on top of the next backup that is taken.
    pub(crate) async fn capture_segment(
        &self,
        repo: &BackupRepository,
        previous: Option<&Manifest>,
        at_ms: u64,
        now_ms: impl Fn() -> u64,
    ) -> Result<Manifest, Error> {
        let conversations = self.shard_positions().await?;
        let users = self.shard_positions().await?;
        let meta = self.meta_group_after_barrier().await?.status();
        let meta = AppliedPosition { term: meta.term, index: meta.applied_index.unwrap_or(0) };
        let config = self.check_shards()?;
        let ended_at_ms = now_ms();
        let ends = self.config.shards.iter().zip(conversations.iter().zip(&users));
        let ends = ends.map(|((id, shard), (conversations, users))| {
            section_at(*id, &shard.slots, conversations, users)
        });
        let mut groups: Vec<GroupSection> = ends.collect();
        let mut entries = EntryWriter {
            repo: repo.clone(),
            chunks: Vec::new(),
            buffered: Vec::new(),
            bytes: 0,
            assets: BTreeMap::new(),
            split_off: BTreeMap::new(),
        };
        let mut paced = PacedRepository::new(repo, self.bytes_per_second);
        let mut since_ms = at_ms;
        if let Some(previous) = previous {
            let is_complete;
            (is_complete, entries) =
                Box::pin(self.copy_entries(previous, &mut groups, entries, &mut paced.limiter))
                    .await?;
            let same_series = ArchiveSegment::parse(previous.id.clone()).filter(|_| is_complete);
            since_ms = same_series.map_or(at_ms, |previous| previous.since_ms);
        }
        let EntryWriter { chunks: log, assets, .. } = entries;
        let config = proto::cluster::encode_cluster_config(&config);
        let previous_at_ms = previous.map_or(at_ms, |previous| previous.started_at_ms);
        let audit_since_ms = previous_at_ms.saturating_sub(AUDIT_OVERLAP_MS);
        let rows = Box::new(MetaView::open(&*self.tables, Some(config), audit_since_ms)?);
        groups.insert(0, copy_meta_rows(rows, meta, &mut paced).await?);
        let assets = Box::pin(self.capture_new_assets(assets, &mut paced)).await?;
        let id = ArchiveSegment::new(since_ms, at_ms, self.node).id;
        let manifest = self.base_manifest(BackupStart { id, at_ms }, ended_at_ms, repo);
        with_totals(Manifest { groups, assets, log, ..manifest }, &mut paced).await
    }

    /// Returns the position of every shard after a linearizable read.
    async fn shard_positions(&self) -> Result<Vec<AppliedPosition>, Error> {
        let mut reads = Vec::with_capacity(self.config.shards.len());
        for (id, shard) in &self.config.shards {
            reads.push(self.replicas.position_after_barrier(*id, shard.slots.clone()));
        }
        try_join_all(reads).await
    }

    /// Copies each group's log entries from the end of the `previous` segment to the end of the new
    /// one.
    ///
    /// Returns `false` if some entries are no longer available. The entries that were copied are
    /// then useless, because they cannot be replayed across the gap.
    async fn copy_entries(
        &self,
        previous: &Manifest,
        groups: &mut [GroupSection],
        mut entries: EntryWriter,
        limiter: &mut ByteRateLimiter,
    ) -> Result<(bool, EntryWriter), Error> {
        for section in groups {
            let group = GroupId(section.group);
            let end = section.users_index + 1;
            let archived_index = previous.group(section.group).map(|previous| previous.users_index);
            let archived_index = archived_index.or(entries.split_off.get(&group).copied());
            let Some(mut next) = archived_index.map(|archived_index| archived_index + 1) else {
                return Ok(entries.into_gap());
            };
            while next < end {
                let payloads = self.replicas.read_log(group, next..end).await?;
                let work = move || (entries.push_batch(group, next, payloads), entries);
                let (result, returned) = blocking(work).await;
                entries = returned;
                let (count, bytes) = result?;
                if count == 0 {
                    return Ok(entries.into_gap());
                }
                next += count;
                section.rows += count;
                limiter.throttle(bytes).await;
            }
        }
        let (flushed, entries) = blocking(move || (entries.flush(), entries)).await;
        flushed.map(|()| (true, entries))
    }

    /// Backs up the data of newly created assets.
    async fn capture_new_assets(
        &self,
        assets: BTreeMap<AssetId, Asset>,
        paced: &mut PacedRepository,
    ) -> Result<AssetSection, Error> {
        let mut list = AssetListBuilder::new(&paced.repo, &[])?;
        let mut assets = Vec::from_iter(assets);
        assets.sort_by_cached_key(|(id, _)| proto::keys::asset(*id));
        for (id, asset) in assets {
            list = self.capture_asset(id, asset, list, paced).await?;
        }
        finish_asset_list(list, paced).await
    }
}

impl EntryWriter {
    /// Adds consecutive entries from index `first` on. Returns their number and their size in bytes.
    fn push_batch(
        &mut self,
        group: GroupId,
        first: u64,
        payloads: Vec<Option<Bytes>>,
    ) -> Result<(u64, usize), Error> {
        let count = payloads.len() as u64;
        let bytes_before = self.bytes;
        for (index, payload) in (first..).zip(payloads) {
            let payload = payload.unwrap_or_default();
            // Count a minimum size for each entry, so that entries without commands also fill up a
            // chunk.
            self.bytes += payload.len().max(size_of::<ArchivedEntry>());
            let scanned = self.scan_entry(index, payload.clone());
            scanned.map_err(|error| {
                FatalError::new(format!("entry {index} of group {group}: {error}"))
            })?;
            self.buffered.push(ArchivedEntry { group: group.0, index, payload });
        }
        let bytes = self.bytes - bytes_before;
        if self.bytes >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok((count, bytes))
    }

    /// Records the assets and groups that the entry at `index` creates.
    fn scan_entry(&mut self, index: u64, payload: Bytes) -> Result<(), DecodeError> {
        let entry = proto::decode_entry(payload)?;
        for command in entry.commands.iter().filter(|command| !is_simulated_command(command)) {
            match proto::decode_command(command)? {
                Command::Asset { id, command: command @ AssetCommand::Create { .. } } => {
                    let mut asset = None;
                    chat::apply_asset(&mut asset, Timestamp(entry.at_ms), &command);
                    self.assets.extend(asset.map(|asset| (id, asset)));
                }
                // A split may be proposed twice, and only the first takes effect.
                Command::Split { to, .. } => _ = self.split_off.entry(to).or_insert(index),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the result of `copy_entries` for the case that log entries are missing. The entries
    /// collected so far are then useless, so this also forgets the assets that they created.
    fn into_gap(mut self) -> (bool, Self) {
        self.assets.clear();
        (false, self)
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.bytes = 0;
        let buffered = std::mem::take(&mut self.buffered);
        if !buffered.is_empty() {
            self.chunks.push(self.repo.put(&Chunk::Entries(buffered))?);
        }
        Ok(())
    }
}
