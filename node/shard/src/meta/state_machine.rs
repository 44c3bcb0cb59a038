//! The Raft state machine of the metadata group (group 0).
//!
//! It applies commands with the pure `cluster_config` crate, persists the result in the tables, and
//! publishes it on a watch channel. The state is the cluster config, which is one row, and the rows
//! of the audit log.
//!
//! To install a snapshot, the state machine first writes the snapshot's audit rows to a staging
//! area in the tables. It then commits the config, the applied state and a marker in one batch.
//! Finally it replaces the audit log with the staged rows. If the node crashes during that last
//! step, it finds the marker afterwards and runs the step again.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cluster_config::{AuditRecord, ClusterConfig, RaisedLevel, UnsupportedLevel};
use prost::Message as _;
use proto::cluster::ClusterCommand;
use proto::keys::{self, AuditId};
use raft::{
    AppliedState, CommandFilter, CommittedEntry, CommittedPayload, FatalError, FlushFn, GroupId,
    RowReader, StateMachine,
};
use runtime::upgrade::SupportedLevels;
use store::tables::{Batch, KeyRange, Row, Tables, discard_lost_rows};
use tokio::sync::watch;

use crate::meta::audit_log::{self, MetaView};
use crate::meta::config_watch::ClusterConfigWatch;
use crate::state::retry_after_damage;

/// Rows per write batch while a snapshot is installed.
const BATCH_ROWS_MAX: usize = 1024;

/// Applies the metadata group's log to the cluster config and persists the result.
pub struct MetaStateMachine {
    tables: Arc<dyn Tables>,
    state: Option<ClusterConfig>,
    applied: AppliedState,
    /// The encoded config of the snapshot that is being received.
    staged_config: Option<Bytes>,
    unsupported_level: Arc<OnceLock<UnsupportedLevel>>,
    config_sender: watch::Sender<Option<Arc<ClusterConfig>>>,
}

impl MetaStateMachine {
    /// Loads the persisted state. Returns the state machine, and a watch that already holds the
    /// loaded config.
    ///
    /// If the log later reaches a feature level that this build does not support, the state machine
    /// sets `unsupported_level` and fails.
    ///
    /// # Errors
    /// If the tables cannot be read or a row cannot be decoded.
    pub fn open(
        tables: Arc<dyn Tables>,
        unsupported_level: Arc<OnceLock<UnsupportedLevel>>,
    ) -> Result<(Self, ClusterConfigWatch), FatalError> {
        let state = match tables.get(&keys::cluster_config()).map_err(fatal)? {
            Some(row) => Some(proto::cluster::decode_cluster_config(&row).map_err(fatal)?),
            None => None,
        };
        let applied = match tables.get(&keys::applied(GroupId::META)).map_err(fatal)? {
            Some(row) => crate::state::decode_applied(&row)?,
            None => AppliedState::default(),
        };
        let (config_sender, config_watch) = watch::channel(state.clone().map(Arc::new));
        let machine =
            Self { tables, state, applied, staged_config: None, unsupported_level, config_sender };
        machine.finish_install()?;
        Ok((machine, config_watch))
    }

    /// Applies the commands of the entry at `index` and returns their outcomes. Adds their audit
    /// records to `audit`.
    fn apply_commands(
        &mut self,
        index: u64,
        entry: &Bytes,
        audit: &mut Vec<(AuditId, AuditRecord)>,
    ) -> Result<Vec<Bytes>, FatalError> {
        let entry = proto::log::Entry::decode(entry.clone()).map_err(fatal)?;
        let mut outcomes = Vec::with_capacity(entry.commands.len());
        for (position, command) in (0..).zip(entry.commands) {
            let ClusterCommand { actor, command } =
                proto::cluster::decode_cluster_command(&command).map_err(fatal)?;
            let applied = cluster_config::apply(&mut self.state, entry.at_ms, &actor, &command);
            if let (Some(_), Some(record)) = (&applied.event, &applied.audit) {
                tracing::info!(change = record.what, "cluster config changed");
            }
            self.check_level_supported(
                self.state.as_ref().and_then(|state| state.raised.as_ref()),
            )?;
            let id = AuditId { at_ms: entry.at_ms, index, command: position };
            audit.extend(applied.audit.map(|record| (id, record)));
            outcomes.push(proto::cluster::encode_cluster_outcome(&applied.outcome));
        }
        Ok(outcomes)
    }

    /// Fails if the log raises the feature level to one that this build does not support. Nothing
    /// past that point of the log is applied or written, so a newer release can resume from there.
    fn check_level_supported(&self, raised: Option<&RaisedLevel>) -> Result<(), FatalError> {
        SupportedLevels::local().ensure_supported(raised).map_err(|unsupported_level| {
            let reason = fatal(&unsupported_level);
            // Ignore the error: if `unsupported_level` is already set, it holds the same value.
            let _ = self.unsupported_level.set(unsupported_level);
            reason
        })
    }

    /// Returns whether the config differs from the one that watchers have.
    fn is_config_changed(&self) -> bool {
        self.config_sender.borrow().as_deref() != self.state.as_ref()
    }

    /// Writes `batch` together with the applied state and, if `with_config` is set, the config.
    fn persist(&self, mut batch: Batch, with_config: bool) -> Result<(), FatalError> {
        if let Some(state) = self.state.as_ref().filter(|_| with_config) {
            batch.put(keys::cluster_config(), proto::cluster::encode_cluster_config(state));
        }
        batch.put(keys::applied(GroupId::META), crate::state::encode_applied(&self.applied));
        self.tables.write(batch).map_err(fatal)
    }

    /// Publishes a changed config. Wakes the watchers only if `notify` is set.
    fn publish(&self, notify: bool) {
        if self.is_config_changed() {
            self.config_sender.send_if_modified(|config| {
                *config = self.state.clone().map(Arc::new);
                notify
            });
        }
    }

    fn epoch(&self) -> Option<u64> {
        self.state.as_ref().map(|config| config.epoch)
    }

    /// Finishes installing a snapshot. If the snapshot was committed, its staged rows replace the
    /// audit log. The staged rows are then deleted in either case. Idempotent.
    fn finish_install(&self) -> Result<(), FatalError> {
        retry_after_damage(&*self.tables, || self.replace_audit_log())
    }

    fn replace_audit_log(&self) -> Result<(), FatalError> {
        let marker = keys::installing(GroupId::META);
        let staged = keys::staging_range(GroupId::META);
        let audit = KeyRange::from(keys::audit_range());
        let is_committed = self.tables.get(&marker)?.is_some();
        let is_lost = |lost: &KeyRange| lost.overlaps(&staged.clone().into());
        if is_committed && self.tables.lost_ranges()?.iter().any(is_lost) {
            // Some of the staged rows were lost to damage, so they cannot replace the audit log.
            // Mark the audit log as lost too, so that it is fetched again.
            self.tables.mark_lost(&audit)?;
        } else if is_committed {
            discard_lost_rows(&*self.tables, &audit)?;
            self.for_each_row(keys::audit_range(), |batch, (key, _)| batch.delete(key))?;
            let prefix_bytes = staged.start.len();
            self.for_each_row(staged.clone(), |batch, (key, value)| {
                batch.put(key.slice(prefix_bytes..), value);
            })?;
        }
        if is_committed {
            let mut batch = Batch::new();
            batch.delete(marker);
            self.tables.write(batch)?;
        }
        discard_lost_rows(&*self.tables, &staged.clone().into())?;
        self.for_each_row(staged, |batch, (key, _)| batch.delete(key))
    }

    /// Calls `change` for each row in `range`, and writes the resulting changes in batches.
    fn for_each_row(
        &self,
        range: Range<Bytes>,
        change: impl Fn(&mut Batch, Row),
    ) -> Result<(), FatalError> {
        let mut rows = self.tables.view(KeyRange::new(range.start, range.end))?;
        let mut batch = Batch::new();
        while let Some(row) = rows.next()? {
            change(&mut batch, row);
            if batch.len() >= BATCH_ROWS_MAX {
                self.tables.write(std::mem::take(&mut batch))?;
            }
        }
        if !batch.is_empty() {
            self.tables.write(batch)?;
        }
        Ok(())
    }
}

impl StateMachine for MetaStateMachine {
    /// All commands may use the disk reserve: they are small, and operators need them to free
    /// space.
    fn uses_reserve(&self) -> CommandFilter {
        |_| true
    }

    fn flusher(&self) -> FlushFn {
        let tables = Arc::clone(&self.tables);
        Arc::new(move || tables.flush().map_err(fatal))
    }

    fn may_block(&self) -> bool {
        self.tables.would_block()
    }

    fn applied_state(&self) -> Result<AppliedState, FatalError> {
        Ok(self.applied.clone())
    }

    fn apply(&mut self, entries: Vec<CommittedEntry>) -> Result<Vec<Vec<Bytes>>, FatalError> {
        let mut outcomes = Vec::with_capacity(entries.len());
        let mut config_changed = false;
        let epoch_before = self.epoch();
        for entry in entries {
            assert!(self.applied.position.is_none_or(|last| last.index < entry.position.index));
            let mut audit = Vec::new();
            let entry_outcomes = match &entry.payload {
                CommittedPayload::Commands(bytes) => {
                    self.apply_commands(entry.position.index, bytes, &mut audit)?
                }
                CommittedPayload::Membership(_) | CommittedPayload::Blank => Vec::new(),
            };
            outcomes.push(if entry.wants_outcomes { entry_outcomes } else { Vec::new() });
            self.applied = AppliedState {
                position: Some(entry.position),
                membership: entry.applied_membership,
            };
            // Write each entry's audit records in a separate batch. Which expired records get
            // deleted then does not depend on how a replica groups entries when it applies them.
            let mut batch = Batch::new();
            if let Some(state) = &self.state {
                audit_log::append(
                    &*self.tables,
                    &mut batch,
                    &audit,
                    state.settings.audit_retention,
                )?;
            }
            config_changed = config_changed || self.is_config_changed();
            self.persist(batch, config_changed)?;
        }
        // Wake the watchers only if the config epoch has changed. Within an epoch, only the
        // reported shard sizes change, and no task waits for those.
        self.publish(self.epoch() != epoch_before);
        Ok(outcomes)
    }

    fn view(&self) -> Result<Box<dyn RowReader>, FatalError> {
        let config = self.state.as_ref().map(proto::cluster::encode_cluster_config);
        Ok(Box::new(MetaView::open(&*self.tables, config, 0)?))
    }

    fn begin_install(&mut self) -> Result<(), FatalError> {
        self.staged_config = None;
        self.finish_install()
    }

    fn stage(&mut self, rows: Vec<(Bytes, Bytes)>) -> Result<(), FatalError> {
        let mut batch = Batch::new();
        for (key, value) in rows {
            if key == keys::cluster_config() {
                self.staged_config = Some(value);
            } else {
                keys::decode_audit(&key).map_err(fatal)?;
                batch.put(keys::staging(GroupId::META, &key), value);
            }
        }
        self.tables.write(batch).map_err(fatal)
    }

    fn install(&mut self, applied: AppliedState) -> Result<(), FatalError> {
        if let Some(row) = self.staged_config.take() {
            let raised = proto::cluster::decode_cluster_level(&row).map_err(fatal)?;
            self.check_level_supported(raised.as_ref())?;
            self.state = Some(proto::cluster::decode_cluster_config(&row).map_err(fatal)?);
        }
        self.applied = applied;
        let mut batch = Batch::new();
        let marker = crate::state::encode_applied(&self.applied);
        batch.put(keys::installing(GroupId::META), marker);
        self.persist(batch, true)?;
        self.finish_install()?;
        self.publish(true);
        self.tables.flush().map_err(fatal)
    }

    fn set_leader_term(&mut self, _term: Option<u64>) {}
}

fn fatal(error: impl std::fmt::Display) -> FatalError {
    FatalError::new(format!("group 0: {error}"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cluster_config::{Command, Setting, ShardSize, SizeReport};
    use raft::Position;
    use store::tables::MemoryTables;

    use super::*;

    const DAY_MS: u64 = 86_400_000;

    /// Opens a state machine on `tables`. If the tables hold no config yet, a bootstrapped one is
    /// written to them.
    fn open(tables: &Arc<MemoryTables>) -> (MetaStateMachine, ClusterConfigWatch) {
        if tables.get(&keys::cluster_config()).expect("readable").is_none() {
            let config = crate::testing::bootstrapped().expect("a config");
            let mut batch = Batch::new();
            batch.put(keys::cluster_config(), proto::cluster::encode_cluster_config(&config));
            tables.write(batch).expect("writable");
        }
        MetaStateMachine::open(tables.clone(), Arc::default()).expect("it opens")
    }

    fn entry(index: u64, at_ms: u64, command: &Command) -> CommittedEntry {
        let commands = vec![proto::cluster::encode_cluster_command("key:test", command)];
        let entry = proto::log::Entry { at_ms, commands, level: 0 };
        CommittedEntry {
            position: Position { term: 1, node: 1, index },
            payload: CommittedPayload::Commands(entry.encode_to_vec().into()),
            applied_membership: Bytes::new(),
            wants_outcomes: false,
        }
    }

    /// Returns entries that add one audit record on each day in `days`.
    fn acts(days: Range<u64>) -> Vec<CommittedEntry> {
        days.map(|day| entry(day, day * DAY_MS, &Command::Audit { what: day.to_string() }))
            .collect()
    }

    fn rows(machine: &MetaStateMachine) -> Vec<Row> {
        let mut view = machine.view().expect("a view");
        std::iter::from_fn(|| view.next_chunk(1000).expect("readable")).flatten().collect()
    }

    #[test]
    fn audit_records_leave_the_config_alone_and_expire_alike_however_entries_are_batched() {
        let (mut batched, watch) = open(&Arc::default());
        let (mut single, _) = open(&Arc::default());
        batched.apply(acts(1..200)).expect("applied");
        for entry in acts(1..200) {
            single.apply(vec![entry]).expect("applied");
        }
        assert_eq!(rows(&batched), rows(&single));
        assert_eq!(rows(&batched).len(), 1 + 91, "the config, and 90 days up to the last record");
        assert!(!watch.has_changed().expect("open"));

        let week = Setting::AuditRetention(Duration::from_millis(7 * DAY_MS));
        batched.apply(vec![entry(200, 200 * DAY_MS, &Command::ChangeSetting(week))]).expect("ok");
        assert!(watch.has_changed().expect("open"));
        batched.apply(acts(201..210)).expect("applied");
        assert_eq!(rows(&batched).len(), 1 + 8);
    }

    #[test]
    fn size_report_is_stored_without_an_audit_record_or_waking_watchers() {
        let tables = Arc::default();
        let (mut machine, watch) = open(&tables);
        let group = GroupId(1);
        let shard = |watch: &ClusterConfigWatch| {
            watch.borrow().as_ref().expect("set").shards[&group].clone()
        };
        let size = ShardSize { bytes: 5000, halves: None };
        let report = SizeReport { group, slots: shard(&watch).slots, size, load: None };
        machine.apply(vec![entry(1, 1, &Command::ReportSizes(vec![report]))]).expect("applied");
        assert_eq!(shard(&watch).size, size);
        assert!(!watch.has_changed().expect("open"));
        assert_eq!(rows(&machine).len(), 1, "only the config");
        assert_eq!(shard(&open(&tables).1).size, size, "after a restart");
    }

    #[test]
    fn snapshot_replaces_the_audit_log_only_once_it_is_committed() {
        let (mut leader, _) = open(&Arc::default());
        leader.apply(acts(1..200)).expect("applied");
        let tables = Arc::default();
        let (mut follower, _) = open(&tables);
        follower.apply(acts(1..5)).expect("applied");
        let old = rows(&follower);
        let receive = |follower: &mut MetaStateMachine| {
            follower.begin_install().expect("begun");
            follower.stage(rows(&leader)).expect("staged");
        };
        receive(&mut follower);
        let (mut follower, _) = open(&tables);
        assert_eq!(rows(&follower), old, "a crash before the commit");

        receive(&mut follower);
        let mut commit = Batch::new();
        commit.put(keys::installing(GroupId::META), "x");
        tables.write(commit).expect("writable");
        assert_eq!(rows(&open(&tables).0), rows(&leader), "a crash after the commit");

        let (mut empty, _) = open(&Arc::default());
        receive(&mut empty);
        empty.install(leader.applied.clone()).expect("installed");
        assert_eq!(rows(&empty), rows(&leader));
    }
}
