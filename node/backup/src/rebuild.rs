//! Rebuilds a node's data from a backup: rows go into the tables, assets into blobs, and each group
//! gets its initial Raft state. The process uses no clock or randomness, so every bootstrap node
//! gets the same result.

mod migration;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chat::{Digest, Holder};
use cluster_config::{AuditRecord, ClusterConfig, GroupId, NodeId, RestoreSpec, Slot};
use proto::backup::{
    Chunk, ChunkRef, DataChunkRef, FORMAT_VERSION, GroupSection, LayerRef, Manifest, StoredAsset,
};
use proto::keys::{self, AuditId, Key};
use proto::row;
use raft::AppliedState;
use ring::digest::{Context, SHA256};
use runtime::upgrade::SupportedLevels;
use shard::state;
use store::BlobStore;
use store::tables::{Batch, RowSummary, Tables};

use super::Error;
use super::layers::{Layers, SkippedChunk};
use super::losses::{RowGap, RowKind};
use super::replay::{HoldersOfSlot, LogReplay};
use super::repository::BackupRepository;
use super::salvage::salvage_rows;

/// Bytes of rows written per batch.
const BATCH_BYTES: usize = 256 << 10;

/// Receives the key and value of each row.
type RowSink<'a> = &'a mut dyn FnMut(Bytes, Bytes) -> Result<(), Error>;

/// Reads one backup or archive segment into a data directory.
#[derive(Clone, Copy)]
pub(crate) struct BackupReader<'a> {
    pub(crate) repo: &'a BackupRepository,
    pub(crate) manifest: &'a Manifest,
}

/// The initial state of the restored cluster.
pub(crate) struct RebuiltState {
    /// The new cluster config.
    pub(crate) config: ClusterConfig,
    /// The applied state from which each group's log starts.
    pub(crate) groups: BTreeMap<GroupId, AppliedState>,
}

/// Returns the config of the new cluster that `bootstrap` describes, based on the `old` cluster's
/// config.
pub(crate) fn restored_config(
    old: &ClusterConfig,
    bootstrap: &RestoreSpec,
) -> Result<ClusterConfig, Error> {
    old.restored_as(bootstrap).map_err(|refusal| Error::Refused(refusal.to_string()))
}

/// Returns the nodes of a new cluster that store the assets of `slot`: the replicas of its shard.
pub(crate) fn asset_holders(config: &ClusterConfig, slot: u16) -> BTreeSet<Holder> {
    config.replicas(config.shard_of(Slot(slot))).iter().map(|node| Holder(node.0)).collect()
}

/// Durably writes the config of the new cluster, its first audit record and the initial Raft state
/// of each group. The shards' rows must already be in `tables`.
///
/// `last_index` returns a group's last log index in the old cluster. The group's new log starts
/// above that index, so that no index is reused.
pub(crate) fn initialize_groups(
    tables: &dyn Tables,
    config: ClusterConfig,
    record: &AuditRecord,
    last_index: impl Fn(GroupId) -> u64,
) -> Result<RebuiltState, Error> {
    let mut groups = BTreeMap::new();
    let mut batch = Batch::new();
    for id in config.groups() {
        let members: BTreeSet<NodeId> = config.replicas(id).iter().copied().collect();
        let initial = raft::bootstrap_state(&members, last_index(id) + 1);
        let initial = initial.map_err(|error| Error::Refused(error.to_string()))?;
        let applied = if id == GroupId::META {
            state::encode_applied(&initial)
        } else {
            let missing = || Error::Damaged { what: format!("group {id} has no applied index") };
            let stored = tables.get(&keys::applied(id))?.ok_or_else(missing)?;
            state::rebase_applied_row(&stored, &initial)?
        };
        batch.put(keys::applied(id), applied);
        groups.insert(id, initial);
    }
    // Use the highest index, so that this record sorts after all others with the same timestamp.
    let id = AuditId { at_ms: record.at_ms, index: u64::MAX, command: 0 };
    batch.put(keys::audit(id), proto::cluster::encode_audit_record(record));
    batch.put(keys::cluster_config(), proto::cluster::encode_cluster_config(&config));
    tables.write(batch)?;
    tables.flush()?;
    Ok(RebuiltState { config, groups })
}

impl BackupReader<'_> {
    /// Writes all rows into empty tables and applies `replay`, which yields the initial state of
    /// the cluster described by `bootstrap`. The rows are durable on return.
    pub(crate) fn restore_rows(
        &self,
        tables: &Arc<dyn Tables>,
        bootstrap: &RestoreSpec,
        replay: &LogReplay,
    ) -> Result<RebuiltState, Error> {
        let old_config = self.config_after_replay(replay)?;
        let config = restored_config(&old_config, bootstrap)?;
        self.restore_shards(tables, replay, &config)?;
        self.restore_audit_logs(&**tables, replay, bootstrap.at_ms)?;
        initialize_groups(&**tables, config, &bootstrap.audit_record(&old_config), |id| {
            let backup_index = self.manifest.group(id.0).map_or(0, |section| section.users_index);
            backup_index.max(replay.last_index(id.0))
        })
    }

    /// Writes the rows of all shards into empty tables and applies `replay`. `config` is the new
    /// cluster's config, which determines the nodes that are recorded as holding each asset.
    pub(crate) fn restore_shards(
        &self,
        tables: &Arc<dyn Tables>,
        replay: &LogReplay,
        config: &ClusterConfig,
    ) -> Result<(), Error> {
        let backup_config = self.cluster_config()?;
        if let Some(missing) =
            backup_config.shards.keys().find(|id| self.manifest.group(id.0).is_none())
        {
            return Err(self.damaged(format!("group {missing} is missing")));
        }
        let mut shards = self.manifest.groups.iter().filter(|section| section.group != 0);
        let holders = |slot: u16| asset_holders(config, slot);
        shards.try_for_each(|section| {
            self.restore_shard(section, &**tables, &backup_config, &holders)
        })?;
        if let Some(losses) = self.repo.losses() {
            salvage_rows(&**tables, self.manifest, &mut losses.lock())?;
        }
        replay.apply(self.manifest, tables, &holders)
    }

    /// Writes the audit records of this backup and of the segments of `replay`, up to `until_ms`.
    pub(crate) fn restore_audit_logs(
        &self,
        tables: &dyn Tables,
        replay: &LogReplay,
        until_ms: u64,
    ) -> Result<(), Error> {
        self.restore_audit_log(tables, until_ms)?;
        replay.segments().try_for_each(|segment| segment.restore_audit_log(tables, until_ms))
    }

    /// Returns the cluster config at or shortly before the restore point, with the shards that
    /// exist after `replay`.
    pub(crate) fn config_after_replay(&self, replay: &LogReplay) -> Result<ClusterConfig, Error> {
        let mut config = replay.config_source().unwrap_or(*self).cluster_config()?;
        let last = replay.last_segment().unwrap_or(*self).cluster_config()?;
        if last.shards.len() > config.shards.len() {
            // A shard was split during the replay, so take the shards from the last segment's
            // config. Take the feature level from that config too, because how a split works
            // depends on the feature level at the time of the split.
            config.shards = last.shards;
            config.raised = last.raised;
        }
        Ok(config)
    }

    /// Returns the cluster config stored in this backup or segment.
    ///
    /// No cluster can start without a config. So if the config is damaged and the restore skips
    /// damage, it is taken from another backup or segment: the one that is closest in time and has
    /// the same shards.
    pub(crate) fn cluster_config(&self) -> Result<ClusterConfig, Error> {
        let error = match self.stored_cluster_config() {
            Err(error) if self.repo.skips(&error) => error,
            result => return result,
        };
        let layout = |manifest: &Manifest| {
            let shards = manifest.groups.iter().map(|it| (it.group, it.first_slot, it.end_slot));
            (manifest.cluster.clone(), manifest.history_epoch, Vec::from_iter(shards))
        };
        let repos = [self.repo.clone(), self.repo.archive()];
        let mut others = Vec::new();
        for repo in &repos {
            others.extend(repo.readable_manifests()?.into_iter().map(|other| (repo, other)));
        }
        others.retain(|(_, other)| layout(other) == layout(self.manifest));
        others.sort_by_key(|(_, other)| other.started_at_ms.abs_diff(self.manifest.started_at_ms));
        for (repo, manifest) in &others {
            if let Ok(config) = (BackupReader { repo, manifest }).stored_cluster_config() {
                let at = crate::rfc3339(manifest.started_at_ms);
                self.repo.skip(error, format!("settings, operators and keys are those of {at}"))?;
                return Ok(config);
            }
        }
        Err(error)
    }

    fn stored_cluster_config(&self) -> Result<ClusterConfig, Error> {
        let first_chunk = self.meta_chunks().first().map(|chunk| self.read_rows(chunk));
        match first_chunk.transpose()?.unwrap_or_default().first() {
            Some((key, value)) if *key == keys::cluster_config() => {
                let level = proto::cluster::decode_cluster_level(value);
                let level = level.map_err(|error| self.damaged(error))?;
                let supported = SupportedLevels::local().ensure_supported(level.as_ref());
                supported.map_err(|unsupported| Error::Refused(unsupported.to_string()))?;
                proto::cluster::decode_cluster_config(value).map_err(|error| self.damaged(error))
            }
            _ => Err(self.damaged("group 0 must start with the cluster config")),
        }
    }

    fn meta_chunks(&self) -> &[ChunkRef] {
        &self.manifest.group(0).expect("decoding the manifest checked that group 0 exists").chunks
    }

    /// Writes the audit records of this backup or segment, up to the time `until_ms`.
    fn restore_audit_log(&self, tables: &dyn Tables, until_ms: u64) -> Result<(), Error> {
        for chunk in self.meta_chunks() {
            let mut batch = Batch::new();
            let rows = self.read_rows(chunk).or_else(|error| {
                self.repo.skip(error, "a part of the audit log is missing").map(|()| Vec::new())
            });
            for (key, value) in rows? {
                match keys::parse(&key).map_err(|error| self.damaged(error))? {
                    Key::Audit(id) if id.at_ms <= until_ms => batch.put(key, value),
                    Key::Audit(_) | Key::ClusterConfig => {}
                    _ => return Err(self.damaged("group 0 contains a row of another group")),
                }
            }
            tables.write(batch)?;
        }
        Ok(())
    }

    fn restore_shard(
        &self,
        section: &GroupSection,
        tables: &dyn Tables,
        config: &ClusterConfig,
        holders: HoldersOfSlot<'_>,
    ) -> Result<(), Error> {
        let id = GroupId(section.group);
        let slots = config.shards.get(&id).map(|shard| &shard.slots);
        if slots != Some(&(section.first_slot..section.end_slot)) {
            return Err(
                self.damaged(format!("the slots of group {id} do not match the cluster config"))
            );
        }
        let mut batch = Batch::new();
        let mut batch_bytes = 0;
        self.read_shard(section, &mut |key, value| {
            let parsed = keys::parse(&key).map_err(|error| self.damaged(error))?;
            let value = match parsed {
                Key::Applied(owner) | Key::Outbox(owner, _) | Key::Feed(owner, _)
                    if owner == id =>
                {
                    value
                }
                Key::Asset(asset) => self.with_holders(&value, holders(asset.slot()))?,
                _ if is_in_group_slots(&key, section) => value,
                _ => {
                    return Err(
                        self.damaged(format!("group {id} contains a row outside its slots"))
                    );
                }
            };
            batch_bytes += key.len() + value.len();
            batch.put(key, value);
            if batch_bytes >= BATCH_BYTES {
                batch_bytes = 0;
                tables.write(std::mem::take(&mut batch))?;
            }
            Ok(())
        })?;
        Ok(tables.write(batch)?)
    }

    /// Passes each row of a shard to `sink` once, in the current format. Fails if the rows do not
    /// match the checksum that was computed from the replica's rows when the backup was taken.
    pub(crate) fn read_shard(
        &self,
        section: &GroupSection,
        sink: RowSink<'_>,
    ) -> Result<(), Error> {
        if self.manifest.version != FORMAT_VERSION {
            return self.convert_shard(section, sink);
        }
        let id = section.group;
        let rows = section
            .shard
            .as_ref()
            .ok_or_else(|| self.damaged(format!("group {id} has no rows")))?;
        let parts = [
            (RowKind::Conversations, &rows.conversations, &rows.conversations),
            (RowKind::Accounts, &rows.base_users.accounts, &rows.users.accounts),
            (RowKind::Assets, &rows.base_users.assets, &rows.users.assets),
        ];
        let mut summary = RowSummary::default();
        let mut is_summary_partial = false;
        let mut all_skipped = Vec::new();
        for (kind, base, restored) in parts {
            let (read, skipped) = self.read_layers(restored, sink)?;
            // A backup reads the rows in two passes. `base` holds the rows from the first pass,
            // which are the ones that the stored checksum covers. `restored` differs from `base` if
            // the second pass changed those rows. In that case `base` must be read too, in order to
            // verify the checksum.
            let is_summed = base == restored;
            if is_summed {
                summary += read;
                is_summary_partial |= !skipped.is_empty();
            } else {
                let (read, skipped) = self.read_layers(base, &mut |_, _| Ok(()))?;
                summary += read;
                is_summary_partial |= !skipped.is_empty();
            }
            all_skipped.extend(skipped.into_iter().map(|chunk| (kind, is_summed, chunk)));
        }
        let is_complete = summary.rows == section.rows && summary.checksum == rows.checksum;
        if !is_complete && !is_summary_partial {
            return Err(self.damaged(format!("the rows of group {id} do not match their checksum")));
        }
        for (kind, is_summed, chunk) in all_skipped {
            if is_complete && is_summed {
                self.repo.skip(chunk.error, "nothing: other chunks replace all its rows")?;
            } else {
                self.record_gap(section, kind, &chunk);
            }
        }
        Ok(())
    }

    fn read_layers(
        &self,
        layers: &[LayerRef],
        sink: RowSink<'_>,
    ) -> Result<(RowSummary, Vec<SkippedChunk>), Error> {
        let mut summary = RowSummary::default();
        let (layers, skipped) = Layers::load_for_restore(self.repo, layers)?;
        let mut rows = layers.rows(self.repo);
        while let Some((key, value)) = rows.next_row()? {
            summary += RowSummary::of_row(&key, &value);
            sink(key, value)?;
        }
        Ok((summary, skipped))
    }

    fn record_gap(&self, section: &GroupSection, kind: RowKind, chunk: &SkippedChunk) {
        let slots = section.first_slot..section.end_slot;
        let gap = RowGap::new(GroupId(section.group), slots, kind, chunk.keys.clone());
        if let Some(losses) = self.repo.losses() {
            let mut losses = losses.lock();
            losses.add_file(&chunk.error, gap.describe(chunk.has_older_rows));
            losses.gaps.push(gap);
        }
    }

    /// Re-encodes an asset record with new holders.
    fn with_holders(&self, value: &[u8], holders: BTreeSet<Holder>) -> Result<Bytes, Error> {
        let mut asset = row::decode_asset(value).map_err(|error| self.damaged(error))?;
        asset.holders = holders;
        Ok(row::encode_asset(&asset))
    }

    /// Reads and verifies the data of every asset. If `blobs` is given, also writes the data there
    /// for each asset whose slot is placed on this node, according to `is_placed`.
    pub(crate) fn restore_assets(
        &self,
        blobs: Option<&BlobStore>,
        is_placed: impl Fn(u16) -> bool,
    ) -> Result<(), Error> {
        const LOST_LIST: &str = "the data of the assets that it lists is missing";
        let mut lists = Vec::from_iter(self.manifest.assets.chunks.iter().map(|it| (*it).into()));
        for index in self.manifest.assets.layers.iter().flatten() {
            match self.repo.read_index(index) {
                Ok(entries) => lists.extend(entries.iter().map(|entry| entry.chunk)),
                Err(error) => self.repo.skip(error, LOST_LIST)?,
            }
        }
        for list in lists {
            let assets = self.repo.read_assets(&list);
            let assets =
                assets.or_else(|error| self.repo.skip(error, LOST_LIST).map(|()| Vec::new()));
            for stored in &assets? {
                let id = stored.asset;
                if let Err(error) =
                    self.restore_asset(stored, blobs.filter(|_| is_placed(id.slot())))
                {
                    self.repo.skip(error, format!("the data of asset {id} is missing"))?;
                    if let Some(losses) = self.repo.losses() {
                        losses.lock().assets.insert(id);
                    }
                }
            }
        }
        Ok(())
    }

    fn restore_asset(&self, stored: &StoredAsset, blobs: Option<&BlobStore>) -> Result<(), Error> {
        let Some(data_chunks) = &stored.chunks else { return Ok(()) };
        let mut draft = blobs.map(|blobs| blobs.create(&stored.asset.to_string())).transpose()?;
        let mut size = 0;
        let digest = self.read_and_hash(data_chunks, |bytes| {
            size += bytes.len() as u64;
            draft.as_mut().map_or(Ok(()), |draft| draft.append(bytes))
        })?;
        if size != stored.size || digest != stored.sha256 {
            return Err(self.damaged(format!(
                "asset {} does not match its recorded size or digest",
                stored.asset
            )));
        }
        if let Some(draft) = draft {
            draft.finish()?;
        }
        Ok(())
    }

    fn read_and_hash(
        &self,
        data_chunks: &[DataChunkRef],
        mut on_data: impl FnMut(&[u8]) -> Result<(), store::StoreError>,
    ) -> Result<Digest, Error> {
        let mut hash = Context::new(&SHA256);
        for data_chunk in data_chunks {
            let bytes = self.repo.read_data_chunk(data_chunk)?;
            hash.update(&bytes);
            on_data(&bytes)?;
        }
        let digest = hash.finish();
        Ok(Digest(digest.as_ref().try_into().expect("SHA-256 has 32 bytes")))
    }

    fn read_rows(&self, read_rows: &ChunkRef) -> Result<Vec<(Bytes, Bytes)>, Error> {
        match self.repo.get(read_rows)? {
            Chunk::Rows(rows) => Ok(rows),
            _ => Err(self.damaged("a chunk that should hold rows holds something else")),
        }
    }

    fn damaged(&self, what: impl std::fmt::Display) -> Error {
        Error::damaged(format!("backup {}", self.manifest.id), what)
    }
}

fn is_in_group_slots(key: &[u8], section: &GroupSection) -> bool {
    let slot = key.first_chunk().map(|slot| u16::from_be_bytes(*slot));
    slot.is_some_and(|slot| (section.first_slot..section.end_slot).contains(&slot))
}
