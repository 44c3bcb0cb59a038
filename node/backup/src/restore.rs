//! Offline `verify` and `restore`: rebuilds and checks the state in a backup directory without a
//! running cluster.
//!
//! Invariant: a node can start in a restored data directory only once everything in it is checked
//! and durable. Until then the data is in a staging subdirectory, see `staging`. Both operations
//! share one code path, so `verify` accepts exactly what `restore` would prepare.
//!
//! The consistency check follows references between shards, so it needs all of them. Every node
//! therefore rebuilds all shards, and then deletes those that are not placed on it.

use std::collections::BTreeMap;
use std::fs;
use std::iter;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chat::Holder;
use cluster_config::{
    Addresses, AdmissionState, ClusterConfig, ClusterId, NodeId, NodeSpec, RestoreSpec,
};
use control::boot;
use control::identity::{self, NewCluster};
use proto::backup::{BackupId, Manifest};
use runtime::clock::{SystemClock, SystemEntropy};
use runtime::config::{self, Config};
use runtime::disk::{self, DataDir, NodeStorage};
use shard::state::offline;
use store::disk::run_and_restore_ownership;
use store::tables::Tables;
use store::{BlobStore, NodeKey};

use super::check::{CheckReport, check_and_reconcile};
use super::losses::Losses;
use super::merge::{MergeRepairs, Repairer};
use super::rebuild::{BackupReader, RebuiltState, asset_holders};
use super::replay::LogReplay;
use super::repository::{self, BackupRepository};
use super::salvage::name_lost_conversations;
use super::time::rfc3339_millis;
use super::{Error, rfc3339, staging};

/// Maximum number of nodes that may join a restored cluster with its first join token.
pub const JOIN_TOKEN_USES_MAX: u32 = 16;
/// The temporary cluster name used while verifying.
const SCRATCH_CLUSTER: &str = "verify";

/// Selects the backup or point in time to restore.
#[derive(Debug, Clone)]
pub struct RestoreSource {
    /// The backup directory.
    pub dir: PathBuf,
    /// The path of the backup key file.
    pub key: PathBuf,
    /// Restores exactly this backup, without log replay. `None` selects the newest backup plus the
    /// log archived since.
    pub backup: Option<BackupId>,
    /// The target time in milliseconds since the Unix epoch. If the log archive does not cover it,
    /// the newest backup that started by then is used.
    pub to_ms: Option<u64>,
}

/// How [`restore`] prepares the new node.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreOptions<'a> {
    /// Overrides the cluster name in the node's configuration.
    pub cluster: Option<&'a str>,
    /// Performs every step except moving the data into place, then removes the data.
    ///
    /// A dry run needs the same time and disk space as a real restore. It returns the same result,
    /// except that the result has no credentials.
    pub dry_run: bool,
    /// Goes on without the chunks that are damaged or missing, and reports the [`Losses`].
    pub skip_damaged: bool,
}

/// The result of [`verify`].
#[derive(Debug)]
pub struct VerifyResult {
    /// The manifest of the verified backup.
    pub manifest: Manifest,
    /// The time of the verified state, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Row counts and any problems found.
    pub report: CheckReport,
}

/// The result of [`restore`].
#[derive(Debug)]
pub struct RestoreResult {
    /// The manifest of the restored backup.
    pub manifest: Manifest,
    /// The time of the restored state, in milliseconds since the Unix epoch. It includes everything
    /// acknowledged by then.
    pub at_ms: u64,
    /// The new node.
    pub node: PreparedNode,
    /// The data that was lost because damaged chunks were skipped.
    pub losses: Losses,
}

/// A node of a new cluster whose data directory has been prepared.
#[derive(Debug)]
pub struct PreparedNode {
    /// Row counts of the whole cluster's state.
    pub report: CheckReport,
    /// The credentials with which other nodes join and the first operator signs in. `None` in a dry
    /// run, or if `cluster.nodes` lists the bootstrap nodes.
    pub credentials: Option<NewCluster>,
    /// The prepared data directory.
    pub data: PathBuf,
    /// The new cluster's name.
    pub cluster: String,
    /// The new cluster's history epoch.
    pub history_epoch: u64,
}

impl RestoreResult {
    /// Returns the CLI arguments with which other bootstrap nodes restore the same state, even if
    /// the backup directory has grown since.
    #[must_use]
    pub fn repeat_args(&self) -> String {
        let skip = if self.losses.files.is_empty() { "" } else { " --skip-damaged" };
        if self.at_ms > self.manifest.started_at_ms {
            format!("--to {}{skip}", rfc3339_millis(self.at_ms))
        } else {
            format!("--backup {}{skip}", self.manifest.id)
        }
    }
}

/// A backup and the archive segments to replay on top of it.
pub(crate) struct RestorePlan {
    repo: BackupRepository,
    pub(crate) manifest: Manifest,
    pub(crate) replay: LogReplay,
    /// The file that holds the backup key. The new cluster keeps using this key, so the operator's
    /// copy of it stays valid.
    pub(crate) key_file: PathBuf,
}

impl RestorePlan {
    pub(crate) fn at_ms(&self) -> u64 {
        self.replay.until_ms().unwrap_or(self.manifest.started_at_ms)
    }

    /// Returns the timestamp for the restore's audit log entry. It is never earlier than any entry
    /// in the restored state.
    pub(crate) fn bootstrap_at_ms(&self) -> u64 {
        self.at_ms().max(self.manifest.ended_at_ms)
    }

    pub(crate) fn reader(&self) -> BackupReader<'_> {
        BackupReader { repo: &self.repo, manifest: &self.manifest }
    }

    /// Verifies the data of all assets. If `blobs` is given, also writes to it the data of the
    /// assets that `config` places on `node`.
    pub(crate) fn restore_assets(
        &self,
        blobs: Option<&BlobStore>,
        config: &ClusterConfig,
        node: NodeId,
    ) -> Result<(), Error> {
        let is_placed = |slot: u16| asset_holders(config, slot).contains(&Holder(node.0));
        iter::once(self.reader())
            .chain(self.replay.segments())
            .try_for_each(|reader| reader.restore_assets(blobs, is_placed))
    }

    /// Restores the rows into `tables`, and the assets like [`RestorePlan::restore_assets`].
    fn rebuild(
        &self,
        tables: &Arc<dyn Tables>,
        blobs: Option<&BlobStore>,
        bootstrap: &RestoreSpec,
        node: NodeId,
    ) -> Result<RebuiltState, Error> {
        let rebuilt = self.reader().restore_rows(tables, bootstrap, &self.replay)?;
        self.restore_assets(blobs, &rebuilt.config, node)?;
        Ok(rebuilt)
    }

    /// Repairs references to rows that the restore skipped because they were damaged. A merge makes
    /// the same repairs for references to lost shards.
    fn repair_references(
        &self,
        staged: &StagedNode<'_>,
        config: &ClusterConfig,
    ) -> Result<(), Error> {
        let Some(mut losses) = self.repo.losses().map(|losses| losses.lock()) else {
            return Ok(());
        };
        if losses.gaps.is_empty() {
            return Ok(());
        }
        let mut repairs = MergeRepairs::default();
        Repairer { storage: staged.storage, sources: Vec::new(), config, node: staged.node }
            .run(&mut repairs)?;
        losses.suspended_users = repairs.suspended_users;
        name_lost_conversations(&*staged.storage.tables, &mut losses)
    }
}

/// The parameters for preparing a node of a new cluster.
pub(crate) struct NewNode<'a> {
    pub(crate) config: &'a Config,
    /// Overrides the cluster name in `config`.
    pub(crate) cluster: Option<&'a str>,
    pub(crate) old_cluster: &'a str,
    /// The file of the backup key that the new cluster keeps.
    pub(crate) key_file: Option<&'a Path>,
    /// See [`RestoreSpec::at_ms`].
    pub(crate) at_ms: u64,
    pub(crate) dry_run: bool,
}

/// A new node whose storage is open in its staging directory.
pub(crate) struct StagedNode<'a> {
    /// The node's configuration, with the staging directory as its data directory.
    pub(crate) config: &'a Config,
    pub(crate) storage: &'a NodeStorage,
    pub(crate) bootstrap: &'a RestoreSpec,
    pub(crate) node: NodeId,
}

/// Rebuilds a backup in a temporary directory under `scratch`, checks every row and removes the
/// directory. Inconsistencies in the state are reported in the result, not as an error.
///
/// # Errors
/// If the backup is unreadable or damaged, or `scratch` has too little space.
pub fn verify(source: &RestoreSource, scratch: &Path) -> Result<VerifyResult, Error> {
    let plan = plan_restore(source)?;
    let manifest = &plan.manifest;
    let address = "127.0.0.1:1".to_owned();
    let addresses =
        Addresses { client: address.clone(), peer: address.clone(), operations: address };
    let bootstrap_node = NodeSpec { addresses, zone: None, weight: 1 };
    // Choose a name for the temporary cluster. Any name will do, as long as it differs from that of
    // the backed-up cluster.
    let name = if manifest.cluster == SCRATCH_CLUSTER { "verified" } else { SCRATCH_CLUSTER };
    let bootstrap = RestoreSpec {
        cluster: new_cluster_id(name, &manifest.cluster)?,
        nodes: BTreeMap::from([(NodeId(1), bootstrap_node)]),
        replication: 1,
        admission: AdmissionState::default(),
        at_ms: plan.bootstrap_at_ms(),
    };
    // Keep the cache small, because this process may share its memory limit with a running node.
    let block_cache_bytes = Some((runtime::memory::limit_bytes() / 256).clamp(1 << 20, 16 << 20));
    let storage = config::StorageConfig { block_cache_bytes, ..Default::default() };
    let dir = scratch.join(format!("synod-verify-{}", std::process::id()));
    let home = DataDir {
        path: &dir,
        storage: &storage,
        cluster: name,
        node: 1,
        has_peers: false,
        started_marker: None,
    };
    staging::ensure_empty(&dir)?;
    let report = (|| {
        let opened = disk::open_data_dir(&home)?;
        let rebuilt = plan.rebuild(&opened.tables, None, &bootstrap, NodeId(1));
        let report =
            rebuilt.and_then(|rebuilt| check_and_create_logs(&opened, &rebuilt, NodeId(1)));
        opened.journal.close();
        report
    })();
    fs::remove_dir_all(&dir).map_err(Error::io(&dir))?;
    Ok(VerifyResult { report: report?, at_ms: plan.at_ms(), manifest: plan.manifest })
}

/// Restores a backup into the data directory of `config`, as the initial state of a new cluster.
///
/// Without `cluster.nodes`, the result is a single-node cluster that other nodes can join, as after
/// `synod init`. With it, this node is one of the listed bootstrap nodes. Each of them restores the
/// same backup with its own config file. A node that has not restored the backup must join the
/// others instead.
///
/// # Errors
/// If the backup is unreadable, damaged or inconsistent, the directory is not empty, or the new
/// cluster's configuration is invalid. The directory then keeps only its previous content.
pub fn restore(
    source: &RestoreSource,
    config: &Config,
    options: RestoreOptions<'_>,
) -> Result<RestoreResult, Error> {
    let RestoreOptions { cluster, dry_run, skip_damaged } = options;
    let repo = open_repository(source)?;
    let plan =
        plan_with_repository(source, if skip_damaged { repo.skipping_damage() } else { repo })?;
    let old_cluster = plan.manifest.cluster.as_str();
    let key_file = Some(plan.key_file.as_path());
    let at_ms = plan.bootstrap_at_ms();
    let node =
        NewNode { config, cluster, old_cluster, key_file, at_ms, dry_run }.prepare(|staged| {
            let NodeStorage { tables, blobs, .. } = staged.storage;
            let rebuilt = plan.rebuild(tables, Some(blobs), staged.bootstrap, staged.node)?;
            plan.repair_references(staged, &rebuilt.config)?;
            Ok(rebuilt)
        })?;
    let losses = plan.repo.losses().map(|losses| losses.lock().clone()).unwrap_or_default();
    Ok(RestoreResult { at_ms: plan.at_ms(), manifest: plan.manifest, node, losses })
}

impl NewNode<'_> {
    /// Prepares the data directory with the state that `rebuild` writes, provided that this state
    /// passes the consistency check.
    pub(crate) fn prepare(
        self,
        rebuild: impl FnOnce(&StagedNode<'_>) -> Result<RebuiltState, Error>,
    ) -> Result<PreparedNode, Error> {
        let mut config = self.config.clone();
        let name = self.cluster.unwrap_or(&self.config.cluster.id);
        if config.is_static_cluster() && config.cluster.id != name {
            let configured = &config.cluster.id;
            return Err(Error::Refused(format!(
                "the config file sets cluster.id = {configured:?}, which differs from {name:?}"
            )));
        }
        new_cluster_id(name, self.old_cluster)?;
        config.cluster.id = name.to_owned();
        let existed = config.data.exists();
        let (dir, _lock) = staging::create(&config.data)?;
        let data = std::mem::replace(&mut config.data, dir);
        // The restore may run as a different OS user than the node will, so the new files must get
        // the right owner.
        let prepared = run_and_restore_ownership(&data, || self.stage(&config, rebuild));
        let mut prepared = prepared.inspect_err(|_| {
            // Ignore a failure to roll back. No node can start from the leftover files, and the
            // next restore removes them.
            let _ = staging::roll_back(&data);
        })?;
        if self.dry_run {
            staging::roll_back(&data).map_err(Error::io(&data))?;
            if !existed {
                fs::remove_dir(&data).map_err(Error::io(&data))?;
            }
            prepared.credentials = None;
        } else {
            staging::commit(&data).map_err(Error::io(&data))?;
        }
        if let Some(credentials) = &mut prepared.credentials {
            credentials.ca_file = data.join("identity").join("ca.pem");
        }
        Ok(prepared)
    }

    /// Builds and checks the state in `config.data`, which is the staging directory.
    fn stage(
        &self,
        config: &Config,
        rebuild: impl FnOnce(&StagedNode<'_>) -> Result<RebuiltState, Error>,
    ) -> Result<PreparedNode, Error> {
        let (bootstrap, node, credentials) = self.bootstrap_params(config)?;
        let storage = disk::open_data_dir(&DataDir {
            path: &config.data,
            storage: &config.storage,
            cluster: &config.cluster.id,
            node: node.0,
            has_peers: false,
            started_marker: None,
        })?;
        let rebuilt =
            rebuild(&StagedNode { config, storage: &storage, bootstrap: &bootstrap, node });
        let checked = rebuilt.and_then(|rebuilt| {
            Ok((check_and_create_logs(&storage, &rebuilt, node)?, rebuilt.config.history_epoch))
        });
        storage.journal.close();
        let (report, history_epoch) = checked?;
        if !report.problems.is_empty() {
            return Err(Error::Damaged { what: report.problems.join("; ") });
        }
        // The bootstrap state is no longer needed: the cluster is bootstrapped, and its replicated
        // state now holds the CA key.
        identity::BootstrapState::remove(config);
        let data = self.config.data.clone();
        let cluster = config.cluster.id.clone();
        Ok(PreparedNode { report, credentials, data, cluster, history_epoch })
    }

    /// Returns the new cluster's bootstrap parameters, this node's id and any generated
    /// credentials.
    fn bootstrap_params(
        &self,
        config: &Config,
    ) -> Result<(RestoreSpec, NodeId, Option<NewCluster>), Error> {
        let refused = |error: &dyn std::fmt::Display| Error::Refused(error.to_string());
        let cluster = new_cluster_id(&config.cluster.id, self.old_cluster)?;
        let at_ms = self.at_ms;
        if config.is_static_cluster() {
            let nodes = config.cluster.nodes.iter().map(identity::bootstrap_node).collect();
            // Do not create the one-time secret with which a first operator claims the cluster. Its
            // expiry would differ between the bootstrap nodes, which must all prepare the same
            // state. The existing operators are restored and can invite others.
            let ca = boot::load_ca_key(config).map_err(|error| refused(&error))?;
            let backup_key = self.key_file.map(identity::backup_key::read).transpose();
            let backup_key = backup_key.map_err(|error| refused(&error))?;
            let admission = AdmissionState { ca, backup_key, ..AdmissionState::default() };
            let replication = config.cluster.replication;
            let bootstrap = RestoreSpec { cluster, nodes, replication, admission, at_ms };
            return Ok((bootstrap, NodeId(config.node), None));
        }
        let credentials = identity::init_cluster_with_key(
            config,
            JOIN_TOKEN_USES_MAX,
            self.key_file,
            &SystemClock,
            &SystemEntropy,
        );
        let credentials = credentials.map_err(|error| refused(&error))?;
        let loaded = identity::BootstrapState::load(config).map_err(|error| refused(&error))?;
        let identity::BootstrapState { replication, node, admission, .. } =
            loaded.expect("the bootstrap file was just written");
        let first = NodeId(identity::FIRST_NODE_ID);
        let bootstrap =
            RestoreSpec { cluster, nodes: [(first, node)].into(), replication, admission, at_ms };
        Ok((bootstrap, first, Some(credentials)))
    }
}

/// Checks the state, deletes the shards that are not placed on `node`, and initializes the logs of
/// the remaining groups.
///
/// The logs are created last. A log that starts at some index promises that the state up to that
/// index is durable, so the state must be complete first.
fn check_and_create_logs(
    storage: &NodeStorage,
    rebuilt: &RebuiltState,
    node: NodeId,
) -> Result<CheckReport, Error> {
    let tables = &*storage.tables;
    let report = check_and_reconcile(&storage.tables)?;
    let mut groups = rebuilt.groups.clone();
    for (group, shard) in &rebuilt.config.shards {
        if !shard.replicas.contains(&node) {
            offline::delete_rows(tables, *group, shard.slots.clone())?;
            groups.remove(group);
        }
    }
    if groups.len() < rebuilt.groups.len() {
        tables.flush()?;
        tables.compact()?;
    }
    for (group, state) in &groups {
        raft::bootstrap_log(&storage.journal, *group, state)?;
    }
    Ok(report)
}

/// Validates the new cluster's name, which must differ from the old one's.
fn new_cluster_id(cluster: &str, old_cluster: &str) -> Result<ClusterId, Error> {
    if cluster == old_cluster {
        let advice = "a restored cluster needs a new name, so that no node of the old cluster can take \
             part: pass --cluster, or change cluster.id and the certificates that contain it";
        return Err(Error::Refused(format!("the old cluster is also named {cluster:?}: {advice}")));
    }
    ClusterId::parse(cluster).map_err(|error| Error::Refused(format!("cluster: {error}")))
}

/// Selects the backup and the archive segments that `source` asks for.
pub(crate) fn plan_restore(source: &RestoreSource) -> Result<RestorePlan, Error> {
    plan_with_repository(source, open_repository(source)?)
}

fn open_repository(source: &RestoreSource) -> Result<BackupRepository, Error> {
    Ok(BackupRepository::new(source.dir.clone(), &NodeKey::load(&source.key)?))
}

/// Like [`plan_restore`], for a repository that is already open with its key.
pub(crate) fn plan_with_repository(
    source: &RestoreSource,
    repo: BackupRepository,
) -> Result<RestorePlan, Error> {
    let id = match &source.backup {
        Some(id) => id.clone(),
        None => newest_backup_id(source)?,
    };
    let manifest = repo.read_manifest(&id)?;
    let is_too_late = source.to_ms.is_some_and(|to| manifest.started_at_ms > to);
    if is_too_late {
        let wanted = format!("{id} from before {}", rfc3339(source.to_ms.unwrap_or_default()));
        return Err(Error::NotFound { dir: source.dir.clone(), wanted });
    }
    let mut to_ms = match source.backup {
        // If a backup was named explicitly, restore just that backup, without replaying the log
        // archive.
        Some(_) => 0,
        None => source.to_ms.unwrap_or(u64::MAX),
    };
    if repo.losses().is_some() {
        to_ms = LogReplay::intact_until_ms(&repo, &manifest, to_ms)?;
    }
    let replay = LogReplay::plan(&repo, &manifest, to_ms)?;
    // From here on, use the time that the replay actually reaches instead of the requested time.
    // The other bootstrap nodes will be told to restore to the time that was reached. This node
    // must plan with the same time, so that all nodes select the same plan.
    let at_ms = replay.until_ms().unwrap_or(to_ms);
    let earlier = plan_from_earlier_backup(source, &repo, &manifest, at_ms)?;
    Ok(earlier.unwrap_or(RestorePlan { repo, manifest, replay, key_file: source.key.clone() }))
}

/// Plans the restore from the previous backup, if the backup `unfinished` was still running at
/// `to_ms`.
///
/// Such a backup contains writes from after `to_ms`, whereas the previous backup plus the log gives
/// the exact state. Returns `None` if this is unnecessary or the archive does not reach far enough.
fn plan_from_earlier_backup(
    source: &RestoreSource,
    repo: &BackupRepository,
    unfinished: &Manifest,
    to_ms: u64,
) -> Result<Option<RestorePlan>, Error> {
    if !(unfinished.started_at_ms..unfinished.ended_at_ms).contains(&to_ms) {
        return Ok(None);
    }
    let before = unfinished.started_at_ms.saturating_sub(1);
    let before = newest_backup_id(&RestoreSource { to_ms: Some(before), ..source.clone() });
    let Ok(manifest) = before.and_then(|id| repo.read_manifest(&id)) else { return Ok(None) };
    let replay = LogReplay::plan(repo, &manifest, to_ms)?;
    let reaches = replay.until_ms().is_some_and(|until| until >= unfinished.started_at_ms);
    Ok(reaches.then(|| RestorePlan {
        repo: repo.clone(),
        manifest,
        replay,
        key_file: source.key.clone(),
    }))
}

/// Returns the newest backup at or before the target time.
///
/// A backup with an unreadable manifest is not skipped. If it is the newest, its error is reported
/// instead of an older state being restored silently.
fn newest_backup_id(source: &RestoreSource) -> Result<BackupId, Error> {
    let in_time = |listed: &repository::ListedBackup| match (&listed.manifest, source.to_ms) {
        (Ok(manifest), Some(to)) => manifest.started_at_ms <= to,
        (Err(_), Some(to)) => listed.id.as_str() <= super::time::compact(to).as_str(),
        (_, None) => true,
    };
    let listed = repository::list(&source.dir)?;
    let newest = listed.into_iter().rfind(in_time).ok_or_else(|| {
        let wanted =
            source.to_ms.map_or("at all".to_owned(), |to| format!("from before {}", rfc3339(to)));
        Error::NotFound { dir: source.dir.clone(), wanted }
    })?;
    Ok(newest.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::ArchiveSegment;
    use crate::replay::tests::manifest;

    #[test]
    fn reported_time_selects_the_same_plan_on_other_nodes() {
        let temp_dir = tempfile::tempdir().expect("a temporary directory");
        let dir = temp_dir.path().join("backups");
        let key = temp_dir.path().join("key");
        fs::write(&key, [1; 32]).expect("writable");
        let repo = BackupRepository::new(dir.clone(), &NodeKey::from_bytes([1; 32]));
        let archive = repo.archive();
        for at_ms in [90, 200, 250] {
            let segment = manifest(&archive, at_ms, at_ms + 1, 0, Vec::new());
            archive.publish(&segment).expect("written");
        }
        // An incomplete segment whose writer crashed.
        let incomplete = archive.root().join(ArchiveSegment::new(90, 350, 1).id.as_str());
        fs::create_dir(incomplete).expect("writable");
        for (id, start_ms, end_ms) in [("1", 100, 101), ("2", 200, 300)] {
            let id = id.parse().expect("valid");
            let backup = Manifest { id, ..manifest(&repo, start_ms, end_ms, 0, Vec::new()) };
            repo.publish(&backup).expect("written");
        }
        let target_for = |to_ms| {
            let source = RestoreSource { dir: dir.clone(), key: key.clone(), backup: None, to_ms };
            let plan = plan_restore(&source).expect("readable");
            (plan.manifest.id.to_string(), plan.at_ms())
        };
        let first = target_for(None);
        assert_eq!(first, ("1".to_owned(), 250), "the second backup contains later writes");
        assert_eq!(target_for(Some(first.1)), first);
    }
}
