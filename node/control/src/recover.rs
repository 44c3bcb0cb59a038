//! Disaster recovery for a cluster that has permanently lost its quorum: inspects the data
//! directories of the surviving nodes, and makes one of them a single-node cluster.
//!
//! The nodes must be stopped, which the directory locks enforce. Entries that only the lost nodes
//! had are lost, and there is no way to know which those were. A recovery plan therefore shows how
//! far each log reaches, and the operator chooses the survivor. Recovery appends an ordinary
//! membership change to each log. It also appends commands that make the users' conversation lists
//! consistent with the conversations. The entry in the metadata group records the actor and starts
//! a new history epoch.
//!
//! This requires one survivor that has every shard. If there is none, `backup::merge` combines
//! several survivors and a backup, using the copies that `plan` chooses.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use cluster_config::{ClusterConfig, Command, FeatureLevel, SHARDS_MAX, Slot};
use prost::Message as _;
use proto::cluster::ClusterCommand;
use raft::{AppliedState, FatalError, GroupId, LogExtent, NodeId, Position};
use runtime::clock::{Clock as _, SystemClock};
use runtime::config::Config;
use runtime::disk;
use runtime::upgrade::SupportedLevels;
use shard::state::{decode_applied, offline};
use store::disk::run_and_restore_ownership;
use store::tables::{Direction, KeyRange};
use thiserror::Error;

pub use self::plan::plan_shards;
pub use self::plan::{CopySource, ShardCopy, ShardPlan};
use crate::identity::{self, IdentityError};

/// Maximum number of commands in one of the log entries that a recovery appends.
const ENTRY_COMMANDS: usize = 4096;

/// Why a recovery operation was refused or did not complete.
#[derive(Debug, Error)]
pub enum RecoverError {
    /// The data directory has no usable node identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The data directory cannot be opened: a node is running on it, or a file is corrupt.
    #[error(transparent)]
    Store(#[from] store::StoreError),
    /// A log cannot be read or written. Retrying is safe.
    #[error(transparent)]
    Fatal(#[from] FatalError),
    /// The node never joined the cluster, was removed from it, or lacks one of its shards.
    #[error("{0}")]
    Refused(String),
}

/// A summary of one surviving node's data directory.
#[derive(Debug)]
pub struct SurvivorReport {
    /// The node id.
    pub node: u64,
    /// The cluster's name.
    pub cluster: String,
    /// The ids of all nodes in the last cluster config that this node knew.
    pub nodes: Vec<u64>,
    /// The client address of each other node.
    pub peer_client_addresses: BTreeMap<u64, String>,
    /// The number of times that the cluster has been recovered or restored from a backup.
    pub history_epoch: u64,
    /// The position at which each group's log ends.
    pub groups: BTreeMap<u32, LogProgress>,
    /// The epoch of the last cluster config that this node knew.
    pub config_epoch: u64,
    /// The slots of each shard in that config.
    pub shards: BTreeMap<u32, Range<u16>>,
    /// The replicas that recovery can use.
    ///
    /// A replica is usable if this node is one of its voters, there is no gap between its applied
    /// rows and its log, and it has received at least one entry from a leader.
    pub replicas: Vec<ShardCopy>,
    /// The shards of which this node has no usable replica. If there are any, this node cannot
    /// recover the cluster alone.
    pub missing_shards: Vec<u32>,
    /// Shards that were being split off and have not started on this node.
    pub pending_splits: Vec<u32>,
}

/// The position at which a group's log ends. The derived `Ord` compares logs as Raft does: by the
/// last term, then by the last index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogProgress {
    /// Term of the last entry.
    pub term: u64,
    /// Index of the last entry.
    pub index: u64,
    /// The last index applied on this node. Later entries may or may not have been acknowledged to
    /// clients.
    pub applied: u64,
}

/// An open data directory, locked so that its node cannot start.
pub struct SurvivorDir {
    /// The node's open storage.
    pub opened: disk::NodeStorage,
    /// The node's configuration.
    pub config: Config,
    /// The cluster config as of the end of the node's log.
    pub cluster: ClusterConfig,
}

/// Returns the shards of which `survivors` together have no complete copy.
#[must_use]
pub fn shards_without_survivor(survivors: &[SurvivorReport]) -> Vec<u32> {
    let newest = survivors.iter().max_by_key(|report| (report.history_epoch, report.config_epoch));
    let copies: Vec<ShardCopy> =
        survivors.iter().flat_map(|report| &report.replicas).cloned().collect();
    let plans = newest.map_or_else(Vec::new, |newest| plan_shards(&newest.shards, &copies));
    plans.iter().filter(|plan| !plan.is_complete).map(|plan| plan.shard).collect()
}

/// Returns the slots of each shard.
pub fn shard_slots(config: &ClusterConfig) -> BTreeMap<u32, Range<u16>> {
    config.shards.iter().map(|(group, shard)| (group.0, shard.slots.clone())).collect()
}

/// Inspects the data directory of `config` without changing its contents.
///
/// # Errors
/// A [`RecoverError`].
pub fn inspect(config: Config) -> Result<SurvivorReport, RecoverError> {
    with_data_dir(config, SurvivorDir::build_report)
}

/// Makes the node of `config` the only member of its cluster, and records `actor` in the audit log.
/// The change is durable on return. Returns the state from before the change.
///
/// # Errors
/// A [`RecoverError`]. After [`RecoverError::Fatal`], it is safe to retry.
pub fn recover(config: Config, actor: &str) -> Result<SurvivorReport, RecoverError> {
    with_data_dir(config, |dir| {
        let report = dir.build_report()?;
        dir.recover(&report, actor)?;
        Ok(report)
    })
}

/// Allows a stopped node to vote again. The node had stopped voting because its journal truncated a
/// batch of writes that may have been acknowledged.
///
/// `config` is that node's config. Returns the groups in which the node was waiting to vote again.
/// The change is durable on return.
///
/// # Errors
/// [`RecoverError::Refused`] if the node's cluster is not named `cluster`. Other errors if the data
/// directory cannot be opened or written.
pub fn accept_loss(mut config: Config, cluster: &str) -> Result<Vec<u32>, RecoverError> {
    let data = config.data.clone();
    run_and_restore_ownership(&data, || {
        identity::load_into_config(&mut config)?;
        if config.cluster.id != cluster {
            let problem = format!(
                "--confirm names cluster {cluster}, but this is cluster {}",
                config.cluster.id
            );
            return Err(RecoverError::Refused(problem));
        }
        let opened = disk::open_survivor(&config)?;
        let groups = opened.journal.accept_loss();
        opened.journal.close();
        Ok(groups?)
    })
}

/// Runs `work` on the opened data directories. Afterwards, new files are handed to each directory's
/// owner so that its node can open them.
pub fn with_survivors<T, E: From<RecoverError>>(
    configs: &[Config],
    work: impl FnOnce(&[SurvivorDir]) -> Result<T, E>,
) -> Result<T, E> {
    let mut dirs = Vec::with_capacity(configs.len());
    let opened = configs
        .iter()
        .try_for_each(|config| SurvivorDir::open(config.clone()).map(|dir| dirs.push(dir)));
    let result = opened.map_err(E::from).and_then(|()| work(&dirs));
    dirs.into_iter().for_each(|dir| dir.opened.journal.close());
    let handed_over: Result<(), RecoverError> =
        configs.iter().try_for_each(|config| run_and_restore_ownership(&config.data, || Ok(())));
    let output = result?;
    handed_over?;
    Ok(output)
}

fn with_data_dir(
    config: Config,
    work: impl FnOnce(&SurvivorDir) -> Result<SurvivorReport, RecoverError>,
) -> Result<SurvivorReport, RecoverError> {
    with_survivors(&[config], |dirs| work(&dirs[0]))
}

/// Checks that [`recover`] is possible and returns the report that it would return. Changes
/// nothing.
///
/// # Errors
/// As [`recover`].
pub fn dry_run(config: Config) -> Result<SurvivorReport, RecoverError> {
    with_data_dir(config, |dir| {
        let report = dir.build_report()?;
        dir.check_can_recover(&report)?;
        Ok(report)
    })
}

impl SurvivorDir {
    fn open(mut config: Config) -> Result<Self, RecoverError> {
        identity::load_into_config(&mut config)?;
        let opened = disk::open_survivor(&config)?;
        let cluster = latest_cluster_config(&opened)?.ok_or_else(|| {
            RecoverError::Refused("this node never received a cluster config".to_owned())
        })?;
        Ok(Self { opened, config, cluster })
    }

    /// Describes what the directory holds of each group.
    pub fn build_report(&self) -> Result<SurvivorReport, RecoverError> {
        let mut groups = BTreeMap::new();
        for (group, LogExtent { last, .. }) in raft::log_extents(&self.opened.journal)? {
            let Some(last) = last else { continue };
            let applied = applied_index(&self.opened, group)?.unwrap_or(0);
            groups.insert(group.0, LogProgress { term: last.term, index: last.index, applied });
        }
        let lacks = |group: &GroupId| !groups.contains_key(&group.0);
        let shards = &self.cluster.shards;
        let replicas = self.usable_replicas(&groups)?;
        let is_usable = |group: &GroupId| replicas.iter().any(|replica| replica.group == group.0);
        let missing = shards.keys().filter(|group| lacks(group) || !is_usable(group));
        let missing = missing.map(|group| group.0).collect();
        let splits = shards.values().filter_map(|shard| Some(shard.splitting.as_ref()?.to));
        let pending_splits = splits.filter(lacks).map(|group| group.0).collect();
        let others = self.cluster.nodes.iter().filter(|(id, _)| id.0 != self.config.node);
        let others = others.map(|(id, other)| (id.0, other.addresses.client.clone())).collect();
        Ok(SurvivorReport {
            node: self.config.node,
            cluster: self.cluster.cluster.to_string(),
            nodes: self.cluster.nodes.keys().map(|node| node.0).collect(),
            peer_client_addresses: others,
            history_epoch: self.cluster.history_epoch,
            groups,
            config_epoch: self.cluster.epoch,
            shards: shard_slots(&self.cluster),
            replicas,
            missing_shards: missing,
            pending_splits,
        })
    }

    /// Returns the replicas of shards that recovery can use. `logs` has the end of each log.
    ///
    /// None of the following is enough to prove that a replica is usable:
    ///
    /// * The group has a log here. A log remains on disk after its replica has moved away.
    /// * The shard has rows here. Unless this node is a voter, the replica may still be arriving or
    ///   be partly deleted, and then it has only some of its rows.
    /// * The log has entry 0. A bootstrap node writes that entry by itself, before it has heard
    ///   from a leader.
    fn usable_replicas(
        &self,
        logs: &BTreeMap<u32, LogProgress>,
    ) -> Result<Vec<ShardCopy>, RecoverError> {
        let tables = &*self.opened.tables;
        let node = self.config.node;
        let mut groups: BTreeSet<GroupId> = logs.keys().copied().map(GroupId).collect();
        groups.extend(offline::stored_groups(tables)?);
        groups.remove(&GroupId::META);
        let mut replicas = Vec::new();
        for group in groups {
            let offline::StoredState { position, slots } = offline::stored_state(tables, group)?;
            let Some(slots) = slots.or_else(|| self.cluster.initial_slots(group)) else { continue };
            // Choose the group whose voters to look up in the cluster config. A group that was just
            // split off is not listed there yet, but it has the same voters as its parent.
            let listed = if self.cluster.shards.contains_key(&group) {
                group
            } else {
                self.cluster.shard_of(Slot(slots.start))
            };
            let is_voter = self.cluster.replicas(listed).contains(&NodeId(node));
            let log = logs.get(&group.0);
            let purged = log.and_then(|_| self.opened.journal.group(group.0).state().purged);
            let has_gap = purged.map(|at| at.index) > position.map(|at| at.index);
            let applied = position.map(|at| (at.term, at.index));
            let last = log.map(|log| (log.term, log.index)).max(applied);
            let last = last.filter(|(_, index)| *index > 0);
            if let Some((term, index)) = last.filter(|_| is_voter && !has_gap) {
                let source = CopySource::Node(node);
                let history_epoch = self.cluster.history_epoch;
                let group = group.0;
                replicas.push(ShardCopy { source, history_epoch, group, slots, term, index });
            }
        }
        Ok(replicas)
    }

    /// Checks that the cluster can continue with this node alone.
    fn check_can_recover(&self, report: &SurvivorReport) -> Result<(), RecoverError> {
        let survivor = NodeId(report.node);
        if !self.cluster.nodes.contains_key(&survivor) {
            let problem = format!("node {survivor} is no longer a member of the cluster");
            return Err(RecoverError::Refused(problem));
        }
        if let Some(missing) = report.missing_shards.first() {
            let problem = format!(
                "node {survivor} has no replica of shard {missing}, so it cannot recover the \
                 cluster alone. `synod recover plan` with the config files of all survivors shows \
                 which shards they have, and `synod recover merge` combines them with a backup"
            );
            return Err(RecoverError::Refused(problem));
        }
        Ok(())
    }

    /// Appends the recovery entry to every log.
    ///
    /// The metadata group's log comes last. If recovery is interrupted before that, the node still
    /// waits for its peers when it is started, and recovery can be repeated.
    fn recover(&self, report: &SurvivorReport, actor: &str) -> Result<(), RecoverError> {
        self.check_can_recover(report)?;
        let survivor = NodeId(report.node);
        let at_ms = SystemClock.now().0;
        // No shard starts below this level, so every replica can apply such an entry.
        let level = FeatureLevel::MIN.0;
        let journal = &self.opened.journal;
        let unstarted = self.unstarted_groups(report)?;
        // Flush the tables before creating the logs of the split-off groups. Such a log starts
        // after the split, so replaying it could not recreate the rows that the split wrote.
        self.opened.tables.flush()?;
        for (group, initial_state) in &unstarted {
            raft::bootstrap_log(journal, *group, initial_state)?;
        }
        // Take the list of groups from the disk instead of the cluster config, because a shard that
        // was just split off is not in the config yet.
        let shards = report.groups.keys().map(|group| GroupId(*group)).chain(unstarted.into_keys());
        let unapplied = self.unapplied_commands(report)?.into_iter().map(|(_, command)| command);
        let repairs = offline::list_repairs(&self.opened.tables, unapplied)?;
        for group in shards.filter(|group| *group != GroupId::META) {
            raft::force_single_voter(journal, group, survivor, at_ms, level, Vec::new())?;
            // Append the commands that repair conversation lists. Every shard's log gets all of
            // them, because a pending split may still change which slots the shard has. A shard
            // ignores the commands for slots that it does not have.
            for commands in repairs.chunks(ENTRY_COMMANDS) {
                raft::force_single_voter(
                    journal,
                    group,
                    survivor,
                    at_ms,
                    level,
                    commands.to_vec(),
                )?;
            }
        }
        let command = proto::cluster::encode_cluster_command(actor, &Command::Recover { survivor });
        raft::force_single_voter(journal, GroupId::META, survivor, at_ms, level, vec![command])?;
        Ok(())
    }

    /// Returns the initial state of each group that a split has created, but that has no log yet.
    ///
    /// This includes the splits that this node has applied, and those that it will apply when it
    /// replays the parent's log. Recovery must not skip such a group. The group would otherwise
    /// start with the old members, and would never reach a quorum.
    fn unstarted_groups(
        &self,
        report: &SurvivorReport,
    ) -> Result<BTreeMap<GroupId, AppliedState>, RecoverError> {
        let fatal = |error: &dyn std::fmt::Display| {
            FatalError::new(format!("cannot decode the state of a shard split: {error}"))
        };
        let range = proto::keys::applied_range();
        let range = KeyRange::new(range.start, range.end);
        let groups_max = 1 + SHARDS_MAX as usize;
        let rows = self.opened.tables.scan(range, Direction::Ascending, groups_max)?;
        let mut unstarted = BTreeMap::new();
        for (key, row) in rows {
            let group = proto::keys::decode_applied(&key).map_err(|error| fatal(&error))?;
            unstarted.insert(group, decode_applied(&row)?);
        }
        for (index, command) in self.unapplied_commands(report)? {
            if let proto::Command::Split { to, .. } = command {
                let position = Some(Position { term: 0, node: 0, index });
                unstarted.entry(to).or_insert(AppliedState { position, ..AppliedState::default() });
            }
        }
        // Keep only the groups that have no log and are still in their initial state. If a group
        // without a log has a later state, it has lost its log. That is corruption, which recovery
        // does not repair.
        let is_initial =
            |state: &AppliedState| state.position.is_some_and(|at| (at.term, at.node) == (0, 0));
        unstarted.retain(|group, state| !report.groups.contains_key(&group.0) && is_initial(state));
        Ok(unstarted)
    }

    /// Returns the commands in the shards' logs that have not been applied to the tables, each with
    /// its log index.
    fn unapplied_commands(
        &self,
        report: &SurvivorReport,
    ) -> Result<Vec<(u64, proto::Command)>, RecoverError> {
        let fatal = |error: &dyn std::fmt::Display| {
            FatalError::new(format!("cannot decode a log entry: {error}"))
        };
        let mut commands = Vec::new();
        for group in report.groups.keys().map(|group| GroupId(*group)).filter(|it| !it.is_meta()) {
            let from = applied_index(&self.opened, group)?.map_or(0, |index| index + 1);
            for (index, payload) in raft::read_payloads_from(&self.opened.journal, group, from)? {
                let entry = proto::log::Entry::decode(payload).map_err(|error| fatal(&error))?;
                for command in entry.commands {
                    commands.push((index, proto::decode_command(&command).map_err(|e| fatal(&e))?));
                }
            }
        }
        Ok(commands)
    }
}

/// Returns the last index of `group` that is applied to the tables.
fn applied_index(opened: &disk::NodeStorage, group: GroupId) -> Result<Option<u64>, RecoverError> {
    let Some(row) = opened.tables.get(&proto::keys::applied(group))? else { return Ok(None) };
    Ok(decode_applied(&row)?.position.map(|at| at.index))
}

/// Returns the cluster config as of the end of this node's log. The tables lag behind the log, so
/// the unapplied entries are replayed.
fn latest_cluster_config(
    opened: &disk::NodeStorage,
) -> Result<Option<ClusterConfig>, RecoverError> {
    let fatal = |error: &dyn std::fmt::Display| {
        FatalError::new(format!("cannot read the cluster config: {error}"))
    };
    let row = opened.tables.get(&proto::keys::cluster_config())?;
    let config = row.map(|row| proto::cluster::decode_cluster_config(&row)).transpose();
    let mut config = config.map_err(|error| fatal(&error))?;
    let check_level = |config: &Option<ClusterConfig>| {
        let raised = config.as_ref().and_then(|config| config.raised.as_ref());
        SupportedLevels::local().ensure_supported(raised).map_err(|error| fatal(&error))
    };
    check_level(&config)?;
    let from = applied_index(opened, GroupId::META)?.map_or(0, |index| index + 1);
    for (_, payload) in raft::read_payloads_from(&opened.journal, GroupId::META, from)? {
        let entry = proto::log::Entry::decode(payload).map_err(|error| fatal(&error))?;
        for command in entry.commands {
            let command = proto::cluster::decode_cluster_command(&command);
            let ClusterCommand { actor, command } = command.map_err(|error| fatal(&error))?;
            cluster_config::apply(&mut config, entry.at_ms, &actor, &command);
            check_level(&config)?;
        }
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use cluster_config::{AdmissionState, ClusterId, TokenKey};
    use store::tables::Batch;

    use shard::state::encode_applied;

    use super::*;

    const CONFIG_FILE: &str = "node = 1\ndata = \"data\"\n[cluster]\nid = \"c\"\nshards = 2\n\
        replication = 1\n[[cluster.nodes]]\nid = 1\nclient = \"127.0.0.1:1\"\n\
        peer = \"127.0.0.1:2\"\noperations = \"127.0.0.1:3\"\n";

    /// Creates the data directory of a node that has logs for `groups`. The cluster has two shards,
    /// and a third is being split off.
    fn create_data_dir(dir: &Path, groups: &[u32]) -> Config {
        create_data_dir_at(dir, groups, 7)
    }

    /// Like [`create_data_dir`], with logs that end at `index`.
    fn create_data_dir_at(dir: &Path, groups: &[u32], index: u64) -> Config {
        let config = Config::parse(CONFIG_FILE, dir).expect("a valid config");
        let opened = disk::open(&config).expect("a new directory opens");
        let bootstrap = Command::Bootstrap {
            open_registration: false,
            cluster: ClusterId::parse("c").expect("a valid cluster name"),
            nodes: config.cluster.nodes.iter().map(identity::bootstrap_node).collect(),
            shards: 2,
            replication: 1,
            token_key: TokenKey { id: 1, seed: [1; 32], created_at_ms: 1, retired: false },
            admission: AdmissionState::default(),
        };
        let split = Command::SplitShard { group: GroupId(1), slots: 0..100, if_epoch: 1 };
        let mut cluster = None;
        for command in [bootstrap, split] {
            cluster_config::apply(&mut cluster, 1, "system", &command);
        }
        let row =
            proto::cluster::encode_cluster_config(&cluster.expect("the cluster is bootstrapped"));
        let mut batch = Batch::new();
        batch.put(proto::keys::cluster_config(), row);
        let initial_state =
            raft::bootstrap_state(&[NodeId(1)].into(), index).expect("one voter is enough");
        for group in groups {
            batch.put(proto::keys::applied(GroupId(*group)), encode_applied(&initial_state));
        }
        opened.tables.write(batch).expect("the write succeeds");
        opened.tables.flush().expect("the flush succeeds");
        for group in groups {
            let result = raft::bootstrap_log(&opened.journal, GroupId(*group), &initial_state);
            result.expect("the group has no log yet");
        }
        opened.journal.close();
        config
    }

    #[test]
    fn survivor_that_missed_a_split_is_refused_with_advice() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = create_data_dir(dir.path(), &[0, 1]);
        let report = inspect(config.clone()).expect("readable");
        assert_eq!((&report.missing_shards[..], &report.pending_splits[..]), (&[2][..], &[3][..]));
        let refused = recover(config.clone(), "ada").expect_err("shard 2 is missing");
        assert!(matches!(refused, RecoverError::Refused(_)), "{refused}");
        let message = refused.to_string();
        let has_advice =
            ["shard 2", "recover plan", "backup"].iter().all(|word| message.contains(word));
        assert!(has_advice, "{message}");
        let after = inspect(config).expect("readable");
        assert_eq!(after.groups, report.groups, "nothing was changed");
    }

    #[test]
    fn log_without_the_rows_before_it_is_not_a_replica() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = create_data_dir(dir.path(), &[0, 1, 2]);
        let lost = || shards_without_survivor(&[inspect(config.clone()).expect("readable")]);
        assert!(lost().is_empty());
        let disk::NodeStorage { journal, tables, .. } =
            disk::open(&config).expect("the directory is intact");
        offline::delete_rows(&*tables, GroupId(2), 0..0).expect("the write succeeds");
        tables.flush().expect("the flush succeeds");
        journal.close();
        drop(tables);
        assert_eq!(lost(), [2]);
        assert!(matches!(recover(config, "ada"), Err(RecoverError::Refused(_))));
    }

    #[test]
    fn replica_with_only_the_first_entry_is_not_a_surviving_copy() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = create_data_dir_at(dir.path(), &[0, 1, 2], 0);
        let report = inspect(config.clone()).expect("readable");
        assert_eq!(report.groups[&2].index, 0, "the shard has a log");
        assert_eq!(shards_without_survivor(&[report]), [1, 2]);
        assert!(matches!(recover(config, "ada"), Err(RecoverError::Refused(_))));
    }

    #[test]
    fn survivor_with_all_shards_recovers_during_a_pending_split() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = create_data_dir(dir.path(), &[0, 1, 2]);
        recover(config.clone(), "ada").expect("the survivor has every shard");
        let after = inspect(config).expect("readable");
        assert_eq!((after.history_epoch, after.missing_shards.len()), (1, 0));
        assert!(after.groups.values().all(|progress| progress.term == 1), "{:?}", after.groups);
    }

    #[test]
    fn interrupted_split_continues_with_the_survivor_as_only_voter() {
        let old = GroupId(1);
        let new = GroupId(3);
        // Test two cases. In the first, the split has been applied, but the new group has not
        // started. In the second, the split is in the parent's log and has not been applied yet.
        for is_applied in [true, false] {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let config = create_data_dir(dir.path(), &[0, 1, 2]);
            let disk::NodeStorage { journal, tables, .. } =
                disk::open(&config).expect("the directory is intact");
            if is_applied {
                let initial_state =
                    raft::bootstrap_state(&[1, 2, 3].map(NodeId).into(), 9).expect("three");
                let mut batch = Batch::new();
                batch.put(proto::keys::applied(new), encode_applied(&initial_state));
                tables.write(batch).expect("the write succeeds");
                tables.flush().expect("the flush succeeds");
            } else {
                let split = proto::encode_split(new, &(0..100));
                let appended =
                    raft::force_single_voter(&journal, old, NodeId(1), 1, 0, vec![split]);
                appended.expect("the split is appended to the log");
            }
            journal.close();
            drop(tables);
            recover(config.clone(), "ada").expect("the survivor has every shard");
            let after = inspect(config).expect("readable");
            assert!(after.pending_splits.is_empty(), "{after:?}");
            let progress = after.groups[&new.0];
            assert_eq!(
                (progress.term, progress.index),
                (1, 10),
                "the new membership entry follows the split"
            );
        }
    }

    #[test]
    fn corrupt_tables_of_a_survivor_are_not_quarantined() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let other = "[[cluster.nodes]]\nid = 2\nclient = \"127.0.0.1:4\"\n\
            peer = \"127.0.0.1:5\"\noperations = \"127.0.0.1:6\"\n";
        let config =
            Config::parse(&format!("{CONFIG_FILE}{other}"), dir.path()).expect("a valid config");
        disk::open(&config).expect("a new directory opens").journal.close();
        let rows = config.data.join(disk::TABLES_DIR).join("rows");
        let manifests = ["manifest", "manifest-copy"].map(|name| rows.join(name));
        for manifest in &manifests {
            std::fs::write(manifest, "damaged").expect("writable");
        }
        let refused = dry_run(config).expect_err("no other node can restore the tables");
        assert!(matches!(refused, RecoverError::Store(_)), "{refused}");
        for manifest in manifests {
            assert_eq!(std::fs::read_to_string(manifest).ok().as_deref(), Some("damaged"));
        }
    }
}
