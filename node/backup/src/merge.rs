//! Disaster recovery when no surviving node has every shard. It builds a new cluster from the
//! newest copy of each shard, which is either in a surviving node's data directory or in a backup.
//!
//! This is a restore with more sources. Like a restore, it prepares an empty data directory. It
//! leaves the survivors usable, so an interrupted or mistaken merge can be repeated. The result
//! depends only on the sources, so every bootstrap node that merges them prepares the same state.
//!
//! Invariant: if there is no copy of some shard, the merge is refused, unless the operator has
//! accepted the loss of that shard by its id.

mod repair;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::sync::Arc;

use cluster_config::{AuditRecord, ClusterConfig, GroupId};
use control::recover::{
    CopySource, ShardCopy, ShardPlan, SurvivorDir, plan_shards, shard_slots, with_survivors,
};
use proto::backup::BackupId;
use proto::keys;
use runtime::config::Config;
use runtime::disk::{self, DataDir, NodeStorage};
use shard::state::offline;
use store::BlobStore;
use store::tables::{KeyRange, Tables};

pub use self::repair::MergeRepairs;
pub(crate) use self::repair::Repairer;
use super::Error;
use super::rebuild::{RebuiltState, initialize_groups, restored_config};
use super::restore::{NewNode, PreparedNode, RestorePlan, RestoreSource, StagedNode, plan_restore};

/// The subdirectory of the staging directory in which the backup's shards are rebuilt.
const SCRATCH_DIR: &str = "backup-scratch";

/// What [`merge`] builds the new cluster from.
pub struct MergeSources {
    /// The configurations of the surviving nodes, which must be stopped.
    pub survivors: Vec<Config>,
    /// A backup of the same cluster.
    pub backup: Option<RestoreSource>,
    /// The shards that may start empty if there is no copy of them.
    pub accept_loss: BTreeSet<u32>,
}

/// The result of [`merge`].
#[derive(Debug)]
pub struct MergeResult {
    /// The new node.
    pub node: PreparedNode,
    /// Where each shard came from.
    pub shards: Vec<ShardPlan>,
    /// The id of the backup, and the time up to which the backup and its log archive have data, in
    /// Unix milliseconds.
    pub backup: Option<(BackupId, u64)>,
    /// What was changed to reconcile shards that were copied at different points in time.
    pub repairs: MergeRepairs,
}

/// The opened sources and what is taken from each.
struct MergePlan<'a> {
    survivors: &'a [SurvivorDir],
    backup: Option<RestorePlan>,
    /// The newest cluster config of any source.
    config: ClusterConfig,
    shards: Vec<ShardPlan>,
}

/// Prepares the data directory of `config` as a node of a new cluster, like
/// [`restore`](super::restore()), from the newest copy of each shard in `sources`. A dry run
/// removes the result again.
///
/// # Errors
/// As `restore`, and if a survivor cannot be read, the sources belong to different clusters, or a
/// shard has no copy and its loss was not accepted.
pub fn merge(
    sources: &MergeSources,
    config: &Config,
    cluster: Option<&str>,
    dry_run: bool,
) -> Result<MergeResult, Error> {
    with_survivors(&sources.survivors, |survivors| {
        let plan = MergePlan::new(survivors, sources)?;
        let key_file = plan.backup.as_ref().map(|backup| backup.key_file.as_path());
        let old_cluster = plan.config.cluster.as_str();
        let mut repairs = MergeRepairs::default();
        let node = NewNode { config, cluster, old_cluster, key_file, at_ms: 0, dry_run }
            .prepare(|staged| plan.rebuild(staged, &mut repairs))?;
        let backup = plan.backup.map(|backup| (backup.manifest.id.clone(), backup.at_ms()));
        Ok(MergeResult { node, shards: plan.shards, backup, repairs })
    })
}

impl<'a> MergePlan<'a> {
    fn new(survivors: &'a [SurvivorDir], sources: &MergeSources) -> Result<Self, Error> {
        let backup = sources.backup.as_ref().map(plan_restore).transpose()?;
        let mut configs = Vec::new();
        let mut copies = Vec::new();
        let mut nodes = BTreeSet::new();
        for survivor in survivors {
            let report = survivor.build_report()?;
            if !nodes.insert(report.node) {
                return Err(Error::Refused(format!("node {} is given twice", report.node)));
            }
            configs.push(survivor.cluster.clone());
            copies.extend(report.replicas);
        }
        if let Some(backup) = &backup {
            let config = backup.reader().config_after_replay(&backup.replay)?;
            copies.extend(copies_in_backup(backup, &config));
            configs.push(config);
        }
        configs.sort_by_key(|config| (config.history_epoch, config.epoch));
        let config = configs.pop();
        let config = config.ok_or_else(|| Error::Refused("no survivor is given".to_owned()))?;
        if let Some(other) = configs.iter().find(|other| other.cluster != config.cluster) {
            return Err(Error::Refused(format!(
                "the survivors and the backup must belong to one cluster, not to {} and {}",
                config.cluster, other.cluster
            )));
        }
        let shards = plan_shards(&shard_slots(&config), &copies);
        let lost = shards.iter().filter(|plan| !plan.is_complete).map(|plan| plan.shard);
        let lost: BTreeSet<u32> = lost.collect();
        if !lost.is_subset(&sources.accept_loss) {
            let lost = lost.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
            return Err(Error::Refused(format!(
                "no survivor has shards {lost}: add another survivor with --survivor, or a backup \
                 with --from. If there is neither, `--accept-loss {lost}` starts these shards \
                 without their users and conversations"
            )));
        }
        Ok(Self { survivors, backup, config, shards })
    }

    /// Writes the initial state of the new cluster.
    fn rebuild(
        &self,
        staged: &StagedNode<'_>,
        repairs: &mut MergeRepairs,
    ) -> Result<RebuiltState, Error> {
        let mut bootstrap = staged.bootstrap.clone();
        if bootstrap.admission.backup_key.is_none() {
            bootstrap.admission.backup_key.clone_from(&self.config.admission.backup_key);
        }
        let config = restored_config(&self.config, &bootstrap)?;
        let NodeStorage { tables, blobs, .. } = staged.storage;
        self.copy_shards(staged, &config)?;
        let shards: BTreeMap<GroupId, Range<u16>> =
            config.shards.iter().map(|(group, shard)| (*group, shard.slots.clone())).collect();
        offline::assign_slots(&**tables, &shards)?;
        let mut at_ms = 0;
        if let Some(backup) = &self.backup {
            at_ms = backup.bootstrap_at_ms();
            backup.reader().restore_audit_logs(&**tables, &backup.replay, at_ms)?;
            backup.restore_assets(Some(blobs), &config, staged.node)?;
        }
        for survivor in self.survivors {
            at_ms = at_ms.max(copy_audit_log(&*survivor.opened.tables, &**tables)?);
        }
        let sources: Vec<&BlobStore> =
            self.survivors.iter().map(|survivor| &survivor.opened.blobs).collect();
        let repairer =
            Repairer { storage: staged.storage, sources, config: &config, node: staged.node };
        let last_message_at = repairer.run(repairs)?;
        let what = format!(
            "cluster {} merged from the surviving nodes of cluster {}",
            config.cluster, self.config.cluster
        );
        // Use a time from the sources instead of reading a clock, because all bootstrap nodes must
        // write the same record.
        let at_ms = at_ms.max(last_message_at.0);
        let record = AuditRecord { epoch: config.epoch, at_ms, actor: "recover".to_owned(), what };
        let copies = self.shards.iter().flat_map(|plan| &plan.copies);
        let last_index = copies.map(|copy| copy.index).max().unwrap_or(0);
        initialize_groups(&**tables, config, &record, |_| last_index)
    }

    /// Writes the copies that were chosen for the shards, the oldest first.
    ///
    /// The order matters because a copy from before a split also contains slots for which a newer
    /// copy was chosen. The newer copy is written later and overwrites those slots.
    fn copy_shards(&self, staged: &StagedNode<'_>, config: &ClusterConfig) -> Result<(), Error> {
        let mut copies: Vec<&ShardCopy> =
            self.shards.iter().flat_map(|plan| &plan.copies).collect();
        copies.sort_by_key(|copy| copy.recency());
        copies.dedup();
        let target = &staged.storage.tables;
        let is_needed = copies.iter().any(|copy| copy.source == CopySource::Backup);
        let Some(backup) = self.backup.as_ref().filter(|_| is_needed) else {
            return self.copy_replicas(&copies, None, target);
        };
        let path = staged.config.data.join(SCRATCH_DIR);
        let scratch = disk::open_data_dir(&DataDir {
            path: &path,
            storage: &staged.config.storage,
            cluster: &staged.config.cluster.id,
            node: staged.node.0,
            has_peers: false,
            started_marker: None,
        })?;
        let restored = backup.reader().restore_shards(&scratch.tables, &backup.replay, config);
        let copied = restored.and_then(|()| self.copy_replicas(&copies, Some(&scratch), target));
        let NodeStorage { journal, tables, .. } = scratch;
        journal.close();
        drop(tables);
        copied?;
        fs::remove_dir_all(&path).map_err(Error::io(&path))
    }

    fn copy_replicas(
        &self,
        copies: &[&ShardCopy],
        backup: Option<&NodeStorage>,
        target: &Arc<dyn Tables>,
    ) -> Result<(), Error> {
        for copy in copies {
            let mut survivors = self.survivors.iter();
            let survivor = survivors.find(|dir| copy.source == CopySource::Node(dir.config.node));
            let source = survivor.map(|survivor| &survivor.opened).or(backup);
            let source = source.expect("a copy is in a survivor's directory or in the backup");
            let group = GroupId(copy.group);
            let slots = copy.slots.clone();
            offline::copy_replica(&source.tables, &source.journal, target, group, slots)?;
        }
        Ok(())
    }
}

/// Describes the backup's copies of the shards in `config`, in the state that they have after the
/// backup's log archive is replayed.
fn copies_in_backup(backup: &RestorePlan, config: &ClusterConfig) -> Vec<ShardCopy> {
    let last_segment = backup.replay.last_segment().map(|segment| segment.manifest);
    let mut copies = Vec::new();
    for (group, slots) in shard_slots(config) {
        let manifests = std::iter::once(&backup.manifest).chain(last_segment);
        let sections = manifests.filter_map(|manifest| manifest.group(group));
        if let Some((term, index)) = sections.map(|at| (at.term, at.users_index)).max() {
            let source = CopySource::Backup;
            let history_epoch = config.history_epoch;
            copies.push(ShardCopy { source, history_epoch, group, slots, term, index });
        }
    }
    copies
}

/// Copies the audit records of a survivor. Returns the time of the last one, or 0 if it has none.
fn copy_audit_log(source: &dyn Tables, target: &dyn Tables) -> Result<u64, Error> {
    let range = keys::audit_range();
    let mut records = source.view(KeyRange::new(range.start, range.end))?;
    let mut at_ms = 0;
    while let Some((key, record)) = records.next()? {
        at_ms = keys::decode_audit(&key).map_or(at_ms, |id| id.at_ms);
        offline::put_row(target, key, record)?;
    }
    Ok(at_ms)
}

#[cfg(test)]
mod tests;
