//! The leader's side of replica comparison: periodically collects and compares the digests of each
//! group that this node leads, one group at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use raft::{Group, GroupId, NodeId, Raft};
use runtime::clock::Clock;
use shard::routing::peers::PeerClient;
use tokio::time::{Instant, sleep};
use transport::peer::PeerError;

use super::divergence::{
    Divergence, ReplicaDigests, StateDigest, differing_replicas, differing_slots,
};
use super::replica::{
    DigestQuery, DigestReport, DigestRequest, DigestService, DigestStatus, INDEX_NOT_REACHED,
    INDEX_PASSED,
};
use super::{DIGEST_VERSION, DigestSchedule};

/// Maximum number of log indexes that one comparison tries.
///
/// The leader chooses a new index if a replica has already passed the chosen one or does not reach
/// it. The last attempt leaves such replicas out and compares the others.
const ATTEMPTS_MAX: u32 = 4;
/// How far beyond the end of its log the leader places the index at which replicas are compared, in
/// poll intervals. The margin is the number of entries that are written in this many intervals at
/// the current write rate.
///
/// The margin lets the digest request reach the replicas before the entry at that index does.
const LOOKAHEAD_INTERVALS: u64 = 2;
/// Timeout for a digest request or a report.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The task that compares the replicas of the groups that this node leads.
pub(super) struct ComparisonTask {
    pub(super) digests: DigestService,
    pub(super) raft: Raft,
    pub(super) peers: PeerClient,
    pub(super) node: NodeId,
    pub(super) clock: Arc<dyn Clock>,
    /// The id of the latest comparison.
    pub(super) comparison_id: u64,
}

/// The latest comparison of a group that this node leads.
#[derive(Clone, Copy, Debug)]
struct LastComparison {
    at: Instant,
    index: u64,
    is_requested: bool,
}

/// The replicas' responses to one digest request.
#[derive(Default)]
struct DigestResponses {
    digests: ReplicaDigests,
    failures: BTreeMap<NodeId, String>,
}

impl DigestResponses {
    /// Returns whether any replica had already passed the requested index or did not reach it. In
    /// that case, a retry with another index may succeed.
    fn is_index_missed(&self) -> bool {
        self.failures.values().any(|reason| reason == INDEX_PASSED || reason == INDEX_NOT_REACHED)
    }
}

impl LastComparison {
    fn is_due(&self, schedule: &DigestSchedule, applied: u64, is_diverged: bool) -> bool {
        let elapsed = self.at.elapsed();
        let busy = applied.saturating_sub(self.index) >= schedule.entries_threshold;
        self.is_requested
            || elapsed >= schedule.interval_max
            || (elapsed >= schedule.interval_min && (busy || is_diverged))
    }
}

impl ComparisonTask {
    /// Compares each group that this node leads whenever a comparison is due. Never returns.
    pub(super) async fn run(mut self) {
        let mut last_compared: BTreeMap<GroupId, LastComparison> = BTreeMap::new();
        loop {
            let is_requested = self.digests.wait_for_request().await;
            let led = self.led_groups();
            last_compared.retain(|group, _| led.contains_key(group));
            for (id, group) in &led {
                // A leader change is a good time to compare the replicas. So a new leader pretends
                // that the last comparison was `entries_threshold` entries ago, which makes the
                // group count as busy and get compared soon.
                let index = || {
                    applied_index(group).saturating_sub(self.digests.schedule().entries_threshold)
                };
                let new =
                    || LastComparison { at: Instant::now(), index: index(), is_requested: false };
                last_compared.entry(*id).or_insert_with(new).is_requested |= is_requested;
            }
            let due = last_compared.iter().filter(|(id, last)| {
                let is_diverged = self.digests.divergence(**id).is_some();
                last.is_due(self.digests.schedule(), applied_index(&led[id]), is_diverged)
            });
            let Some(id) = due.min_by_key(|(_, last)| last.at).map(|(id, _)| *id) else { continue };
            let index = self.compare(&led[&id]).await;
            last_compared
                .insert(id, LastComparison { at: Instant::now(), index, is_requested: false });
        }
    }

    fn led_groups(&self) -> BTreeMap<GroupId, Group> {
        let groups = self.raft.groups().into_iter().filter_map(|id| self.raft.group(id));
        let led = groups.filter(|group| group.status().is_leader);
        led.map(|group| (group.id(), group)).collect()
    }

    /// Runs one comparison and returns the index at which the group was compared.
    async fn compare(&mut self, group: &Group) -> u64 {
        let mut index = applied_index(group);
        if replicas(group).len() < 2 {
            return index;
        }
        let mut responses = DigestResponses::default();
        for attempt in 0..ATTEMPTS_MAX {
            let Some(target) = self.choose_index(group, attempt).await else { return index };
            index = target;
            self.comparison_id = self.clock.now().0.max(self.comparison_id + 1);
            let request =
                DigestQuery { group: group.id(), index, comparison_id: self.comparison_id };
            responses = self.collect_digests(group, request, attempt + 1 == ATTEMPTS_MAX).await;
            if self.report_if_diverged(group, request, &responses).await {
                return index;
            }
            if !responses.is_index_missed() {
                break;
            }
        }
        let outcome = match (responses.digests.len(), responses.failures.len()) {
            (0 | 1, _) => "inconclusive",
            (_, 0) => "same",
            _ => "partial",
        };
        metrics::counter!("synod_digest_comparisons_total", "outcome" => outcome).increment(1);
        if responses.digests.len() > 1 {
            self.digests.record_match();
        }
        tracing::debug!(group = %group.id(), index, outcome, failures = ?responses.failures, "compared replica digests");
        self.clear_if_resolved(group, &responses.digests).await;
        index
    }

    /// Chooses the log index at which to compare the replicas. Returns `None` if this node is no
    /// longer the leader.
    ///
    /// The index is where the log is expected to end by the time that all replicas have received
    /// the request. If the group is idle, it is the current end of the log.
    async fn choose_index(&self, group: &Group, attempt: u32) -> Option<u64> {
        let last_index = |group: &Group| {
            let status = group.status();
            status.last_index.filter(|_| status.is_leader)
        };
        let before = last_index(group)?;
        sleep(self.digests.schedule().poll_interval).await;
        let after = last_index(group)?;
        Some(after + (after - before.min(after)) * (LOOKAHEAD_INTERVALS << attempt))
    }

    /// Polls each replica until that replica returns a digest or fails.
    ///
    /// A replica may already have passed the requested index, or may not reach it. In that case the
    /// function returns at once, so that the caller can try another index. If `is_last_attempt` is
    /// set, it keeps polling the other replicas instead.
    async fn collect_digests(
        &self,
        group: &Group,
        request: DigestQuery,
        is_last_attempt: bool,
    ) -> DigestResponses {
        let mut responses = DigestResponses::default();
        let mut pending = replicas(group);
        let started = Instant::now();
        loop {
            let polls = pending
                .iter()
                .map(async |node| (*node, self.poll_replica(*node, request, false).await));
            for (node, status) in join_all(polls).await {
                match status {
                    DigestStatus::Pending => continue,
                    DigestStatus::Ready(digest) => {
                        responses.digests.insert(node, digest.root);
                    }
                    DigestStatus::Failed(reason) => drop(responses.failures.insert(node, reason)),
                }
                pending.remove(&node);
            }
            let unreachable =
                pending.extract_if(.., |node| *node != self.node && !self.peers.is_alive(node.0));
            responses
                .failures
                .extend(unreachable.map(|node| (node, "the replica is unreachable".to_owned())));
            if pending.is_empty() || (responses.is_index_missed() && !is_last_attempt) {
                return responses;
            }
            // Stop if this node is no longer the leader. The new leader sends its own requests, and
            // a replica handles only one request per group at a time.
            let is_leader = group.status().is_leader;
            if !is_leader || started.elapsed() >= self.digests.schedule().hash_timeout {
                let reason = if is_leader {
                    "timed out waiting for the digest"
                } else {
                    "the leader changed"
                };
                responses
                    .failures
                    .extend(pending.into_iter().map(|node| (node, reason.to_owned())));
                return responses;
            }
            sleep(self.digests.schedule().poll_interval).await;
        }
    }

    async fn poll_replica(
        &self,
        node: NodeId,
        query: DigestQuery,
        include_slots: bool,
    ) -> DigestStatus {
        let request = DigestRequest { version: DIGEST_VERSION, query, include_slots };
        if node == self.node {
            return self.digests.answer(&request);
        }
        match self.peers.request(node, &request, REQUEST_TIMEOUT).await {
            Ok(status) => status,
            Err(PeerError::Refused(code)) => {
                DigestStatus::Failed(format!("the node refused the request: {code}"))
            }
            Err(PeerError::Unreachable | PeerError::Lost | PeerError::Timeout) => {
                DigestStatus::Pending
            }
        }
    }

    /// Returns whether the digests differ. If so, records the divergence and reports it to all
    /// reachable replicas.
    async fn report_if_diverged(
        &self,
        group: &Group,
        request: DigestQuery,
        responses: &DigestResponses,
    ) -> bool {
        let outliers = differing_replicas(&responses.digests);
        if outliers.is_empty() {
            return false;
        }
        metrics::counter!("synod_digest_comparisons_total", "outcome" => "differ").increment(1);
        let slots = self.find_differing_slots(&responses.digests, request).await;
        let DigestQuery { group: id, index, .. } = request;
        let digests = responses.digests.clone();
        let divergence = Divergence { group: id, index, digests, differing: outliers, slots };
        let report = DigestReport::Diverged(divergence.clone());
        self.digests.record_divergence(divergence);
        self.broadcast(&replicas(group), &report).await;
        true
    }

    /// Returns the slots in which two replicas with different digests differ.
    async fn find_differing_slots(
        &self,
        digests: &ReplicaDigests,
        request: DigestQuery,
    ) -> Vec<u16> {
        let by_digest: BTreeMap<StateDigest, NodeId> =
            digests.iter().map(|(node, digest)| (*digest, *node)).collect();
        let two =
            by_digest.into_values().take(2).map(|node| self.poll_replica(node, request, true));
        match join_all(two).await.as_slice() {
            [DigestStatus::Ready(one), DigestStatus::Ready(other)] => {
                differing_slots(&one.slots, &other.slots)
            }
            _ => Vec::new(),
        }
    }

    /// Called when all digests of a comparison matched.
    ///
    /// Clears the group's recorded divergence, provided that every replica involved in it has taken
    /// part in this comparison or has left the group.
    async fn clear_if_resolved(&self, group: &Group, digests: &ReplicaDigests) {
        let id = group.id();
        let replicas = replicas(group);
        let divergence = self.digests.divergence(id);
        if divergence.is_some_and(|divergence| divergence.is_resolved_by(digests, &replicas)) {
            self.digests.clear_divergence(id);
            self.broadcast(&replicas, &DigestReport::Resolved(id)).await;
        }
    }

    /// Sends `report` to the other replicas. A replica that misses the report learns the result
    /// from the next comparison.
    async fn broadcast(&self, replicas: &BTreeSet<NodeId>, report: &DigestReport) {
        let others = replicas.iter().filter(|node| **node != self.node);
        join_all(others.map(|node| self.peers.request(*node, report, REQUEST_TIMEOUT))).await;
    }
}

/// If the local replica has diverged, tells each new leader of its group that this replica should
/// not lead. Never returns.
///
/// A leader that has restarted does not know about the divergence. Unless it is told, it keeps
/// transferring leadership back to the diverged replica, which avoids leading. Then no node would
/// lead the group long enough to compare the replicas.
pub(super) async fn notify_new_leaders(
    digests: DigestService,
    raft: Raft,
    peers: PeerClient,
    node: NodeId,
) {
    let mut notified_terms: BTreeMap<GroupId, u64> = BTreeMap::new();
    loop {
        sleep(digests.schedule().poll_interval).await;
        let mut diverged = digests.divergences();
        diverged.retain(|diverged| diverged.minority().contains(&node));
        for diverged in diverged {
            let Some(group) = raft.group(diverged.group) else { continue };
            let (Some(leader), term) = group.leader() else { continue };
            if leader != node && notified_terms.insert(diverged.group, term) != Some(term) {
                let report = DigestReport::Diverged(diverged);
                let _ = peers.request(leader, &report, REQUEST_TIMEOUT).await;
            }
        }
    }
}

fn applied_index(group: &Group) -> u64 {
    group.status().applied_index.unwrap_or(0)
}

/// Returns the group's voters and learners.
fn replicas(group: &Group) -> BTreeSet<NodeId> {
    let status = group.status();
    status.voters.union(&status.learners).copied().collect()
}
