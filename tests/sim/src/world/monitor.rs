//! Checks these invariants while a run is in progress:
//!
//! * Terms, applied indexes and cursors never decrease within an incarnation, unless the replica is
//!   deleted.
//! * A node stops only when a fault explains it.
//! * A node stops after a failed fsync.
//!
//! The `placement` module runs its checks on the same samples.

use std::collections::{BTreeMap, BTreeSet};

use chat::ConversationId;
use checkers::OpValue;
use cluster_config::GroupId;

use super::placement::{NodeSample, PlacementMonitor, node_id};
use crate::network::{MS, SECOND, Time};
use crate::run_log::RunLog;
use crate::server::{Server, ServerState};
use crate::settings::Settings;

/// How often the nodes are checked. Checking them on every tick would cost more than running them.
const CHECK_INTERVAL: Time = 10 * MS;

/// A node must exit within this time after a failed fsync.
const FSYNC_EXIT_TIMEOUT: Time = SECOND;
const CURSOR_CHECK_INTERVAL: Time = 250 * MS;
/// Samples of cursors are recorded under observer ids that start at this value. It is higher than
/// every process number, so the two never collide.
const OBSERVER_ID_BASE: u32 = 1 << 30;

/// A failed fsync: the incarnation in which it happened, and the time by which that incarnation
/// must have exited.
#[derive(Clone, Copy)]
struct FailedFsync {
    incarnation: u64,
    deadline: Time,
}

/// The state that the checks keep between samples.
#[derive(Default)]
pub(crate) struct InvariantMonitor {
    next_check: Time,
    pub(super) placement: PlacementMonitor,
    /// For each group, the (term, leader) that a majority of the group's replicas last reported.
    leaders: BTreeMap<u32, (u64, u64)>,
    /// The last (term, applied index) of each running group, by (node, incarnation).
    last_seen: BTreeMap<(usize, u64), BTreeMap<u32, (u64, u64)>>,
    /// The observer ids of cursor samples, by (node, incarnation, number of deleted replicas).
    observers: BTreeMap<(usize, u64, u64), u32>,
    damaged: BTreeSet<usize>,
    /// For each node, the number of failed fsyncs so far. If the node has yet to exit because of a
    /// failed fsync, the second value describes that fsync.
    failed_fsyncs: BTreeMap<usize, (u64, Option<FailedFsync>)>,
    next_cursor_check: Time,
    /// The divergences that the nodes have reported so far.
    diverged: BTreeSet<String>,
    /// The nodes whose tables were found damaged although no fault had touched them.
    self_damaged: BTreeSet<usize>,
}

impl InvariantMonitor {
    /// Records that this node's disk may be corrupted.
    pub(crate) fn mark_damaged(&mut self, node: usize) {
        self.damaged.insert(node);
    }

    pub(crate) fn is_damaged(&self, node: usize) -> bool {
        self.damaged.contains(&node)
    }

    /// Returns whether any disk may have lost acknowledged data. If so, other nodes may detect the
    /// loss and stop too.
    pub(crate) fn has_damage(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// Checks all nodes, at most once per `CHECK_INTERVAL`.
    pub(crate) fn check_nodes(&mut self, now: Time, servers: &[Server], run_log: &mut RunLog) {
        if now < self.next_check {
            return;
        }
        self.next_check = now + CHECK_INTERVAL;
        servers.iter().for_each(|server| self.check_failed_fsyncs(now, server, run_log));
        servers.iter().for_each(|server| self.check_table_damage(now, server, run_log));
        let samples = NodeSample::take_all(servers);
        let deleted = self.placement.check(now, &samples, run_log);
        for sample in &samples {
            let seen = self.last_seen.entry((sample.node, sample.incarnation)).or_default();
            let mut before = std::mem::take(seen);
            before.retain(|group, _| !deleted.contains(&(sample.node, *group)));
            for group in &sample.groups {
                let applied = group.applied_index.unwrap_or(0);
                seen.insert(group.group, (group.term, applied));
                let previous = before.get(&group.group).copied().unwrap_or_default();
                if group.term < previous.0 || applied < previous.1 {
                    run_log.record_violation(
                        now,
                        format!(
                            "the term or applied index of node {} decreased: {group:?} after \
                             {previous:?}",
                            sample.node + 1
                        ),
                    );
                }
            }
        }
        self.record_leaders(now, servers.len(), &samples, run_log);
        self.check_divergences(now, servers, run_log);
    }

    /// Records a violation for each divergence that the nodes' own digest comparison reports.
    fn check_divergences(&mut self, now: Time, servers: &[Server], run_log: &mut RunLog) {
        for server in servers.iter().filter(|server| server.state == ServerState::Up) {
            for divergence in server.view().iter().flat_map(|view| view.divergences()) {
                if self.diverged.insert(divergence.clone()) {
                    run_log.record_violation(now, format!("digest: {divergence}"));
                }
            }
        }
    }

    /// Checks that tables are damaged only by injected faults.
    ///
    /// If a bug in the engine lost a row or brought a deleted one back, the node would repair the
    /// row from another replica, and no other check would notice the bug.
    fn check_table_damage(&mut self, now: Time, server: &Server, run_log: &mut RunLog) {
        let has_damage = server.open_tables().is_some_and(|tables| tables.has_damage());
        if has_damage && !server.tables.has_lost_rows() && self.self_damaged.insert(server.index) {
            let node = server.index + 1;
            let violation = format!("tables: self-damaged: node {node} has damage without a fault");
            run_log.record_violation(now, violation);
        }
    }

    /// Checks that a node exits after a failed fsync. It must, because the data that it tried to
    /// sync may be lost, and a later successful fsync does not prove that this data is durable.
    fn check_failed_fsyncs(&mut self, now: Time, server: &Server, run_log: &mut RunLog) {
        let (known, failed) = self.failed_fsyncs.entry(server.index).or_default();
        let count = server.disk.failed_syncs();
        // Count only fsyncs that failed in the current process. The process in which an fsync
        // failed may have exited and restarted since the last check.
        if std::mem::replace(known, count).max(server.failed_syncs_at_start) < count {
            *failed = server
                .incarnation()
                .map(|incarnation| FailedFsync { incarnation, deadline: now + FSYNC_EXIT_TIMEOUT });
        }
        let Some(FailedFsync { incarnation, deadline }) = *failed else { return };
        if server.incarnation() != Some(incarnation) {
            *failed = None;
        } else if server.state == ServerState::Paused {
            *failed = Some(FailedFsync { incarnation, deadline: now + FSYNC_EXIT_TIMEOUT });
        } else if now > deadline {
            *failed = None;
            run_log.record_violation(
                now,
                format!("fsync: node {} keeps running after a failed fsync", server.index + 1),
            );
        }
    }

    /// Returns whether cursors are due to be sampled, and if so schedules the next sample.
    pub(crate) fn is_time_for_cursors(&mut self, now: Time) -> bool {
        let is_time = now >= self.next_cursor_check;
        if is_time {
            self.next_cursor_check = now + CURSOR_CHECK_INTERVAL;
        }
        is_time
    }

    pub(crate) fn stop_sampling_cursors(&mut self) {
        self.next_cursor_check = Time::MAX;
    }

    /// Records every replica's cursors, which must not decrease within an incarnation.
    ///
    /// Each sample is recorded under an observer id, and the checkers compare only samples with the
    /// same id. Each incarnation of each node has its own id. A node also gets a new id when it
    /// deletes a replica. It may get that shard again and replay its log from an earlier point, so
    /// its cursors may then be lower.
    pub(crate) fn sample_cursors(
        &mut self,
        now: Time,
        servers: &[Server],
        conversations: &[ConversationId],
        run_log: &mut RunLog,
    ) {
        for sample in NodeSample::take_all(servers) {
            let key = (sample.node, sample.incarnation, self.placement.deletions(sample.node));
            let count = u32::try_from(self.observers.len()).expect("the count fits in u32");
            let observer = *self.observers.entry(key).or_insert(OBSERVER_ID_BASE + count);
            for id in conversations.iter().filter(|id| sample.has_slot(id.slot())) {
                // Read errors are ignored: the node detects a failing disk itself.
                let cursors = sample.view.cursors(*id).unwrap_or_default();
                for (device, cursor) in cursors {
                    let conv = run_log.conversation_ref(*id);
                    let device_ref = run_log.device_ref(cursor.user.as_str(), device.0);
                    let delivered = cursor.delivered.0;
                    let read = cursor.read.0;
                    let op = OpValue::Cursor {
                        conv,
                        device: device_ref,
                        delivered,
                        read,
                        is_final: false,
                    };
                    run_log.observe_as(now, observer, sample.node, op);
                }
            }
        }
    }

    /// Records, for each group, the leader that a majority of its replicas report.
    ///
    /// This is skipped while a shard moves, because two majorities need not overlap then. It is
    /// also skipped once a disk may be corrupted, because that disk's node may have forgotten a
    /// vote.
    fn record_leaders(
        &mut self,
        now: Time,
        nodes: usize,
        samples: &[NodeSample<'_>],
        run_log: &mut RunLog,
    ) {
        if self.has_damage() {
            return;
        }
        let config = self.placement.config();
        let replicas_of = |group: u32| match (GroupId(group), config) {
            (group, _) if group.is_meta() => (0..nodes).map(node_id).collect(),
            (group, Some(config)) if config.move_target(group).is_none() => {
                let parent = config.pending_split_into(group).map(|(parent, _)| parent);
                config.replicas(parent.unwrap_or(group)).to_vec()
            }
            _ => Vec::new(),
        };
        let mut reports: BTreeMap<(u32, u64, u64), usize> = BTreeMap::new();
        for sample in samples {
            for group in &sample.groups {
                let Some(leader) = group.leader else { continue };
                if replicas_of(group.group).contains(&node_id(sample.node)) {
                    *reports.entry((group.group, group.term, leader)).or_default() += 1;
                }
            }
        }
        reports.retain(|(group, ..), count| *count * 2 > replicas_of(*group).len());
        for (shard, term, leader) in reports.into_keys() {
            if self.leaders.insert(shard, (term, leader)) != Some((term, leader)) {
                let node = u8::try_from(leader).expect("the node id fits in u8");
                let observer = usize::from(node - 1);
                run_log.observe(now, observer, OpValue::Leader { shard, node, term });
            }
        }
    }

    /// Records a violation if a node exits or refuses to start and no fault explains it.
    pub(crate) fn check_stop_is_explained(
        &self,
        server: &Server,
        reason: &str,
        now: Time,
        settings: &Settings,
        run_log: &mut RunLog,
    ) {
        let node = server.index;
        let explained =
            self.has_damage() || settings.faults.iter().any(|planned| planned.fault.may_stop(node));
        if !explained || self.may_be_due_to_tables(server, reason) {
            run_log.record_violation(
                now,
                format!("node {} stopped without a fault: {reason}", node + 1),
            );
        }
    }

    /// Returns whether a node may have stopped because its tables are damaged.
    ///
    /// Damaged tables must never stop a node. Such a stop is a violation even if the run has
    /// another fault that is allowed to stop nodes.
    fn may_be_due_to_tables(&self, server: &Server, reason: &str) -> bool {
        let mentions = |texts: &[&str]| texts.iter().any(|text| reason.contains(text));
        let has_disk_failed = mentions(&["the simulated machine", "injected fault", "is full"]);
        // Decide whether a damaged journal could explain the error instead. A damaged journal can
        // stop a node with many different errors, but none of them names the tables' disk, which is
        // called `memory`. So an error that names that disk is not due to the journal.
        let may_be_journal = self.has_damage() && !mentions(&["`memory"]);
        server.tables.has_lost_rows() && !has_disk_failed && !may_be_journal
    }
}
