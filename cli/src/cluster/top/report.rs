//! Computes the report of `synod top` from two samples of the cluster. It does no IO.

use std::collections::BTreeMap;

use api_types::cluster::NodeStatus;
use common::address::Address;
use common::operations::{StatusReply, StatusWithMetrics};
use common::scrape::Scrape;
use tokio::time::Instant;

use crate::cluster::status::ClusterStatus;

/// The status and metrics of all nodes at one moment.
pub(super) struct ClusterSample {
    pub(super) at: Instant,
    cluster: ClusterStatus,
    /// The metrics of the nodes that returned them.
    scrapes: BTreeMap<Address, Scrape>,
}

impl ClusterSample {
    /// Builds a sample from the nodes' replies.
    ///
    /// `combine` merges the replies into one status. The caller passes a different function
    /// depending on whether the replies came from operations ports or from the whole cluster.
    pub(super) fn new(
        at: Instant,
        nodes: Vec<StatusWithMetrics>,
        combine: fn(Vec<StatusReply>) -> ClusterStatus,
    ) -> ClusterSample {
        let mut scrapes = BTreeMap::new();
        let mut replies = Vec::new();
        for (reply, metrics) in nodes {
            scrapes.extend(metrics.map(|text| (reply.0.clone(), Scrape::parse(&text))));
            replies.push(reply);
        }
        ClusterSample { at, cluster: combine(replies), scrapes }
    }

    /// Returns whether no node responded.
    pub(super) fn no_node_responded(&self) -> bool {
        self.cluster.responding().next().is_none()
    }

    /// Returns the highest applied index of each group.
    fn applied_indexes(&self) -> BTreeMap<u32, u64> {
        let mut applied = BTreeMap::new();
        for shard in self.cluster.responding().flat_map(|node| &node.shards) {
            let highest = applied.entry(shard.group).or_insert(0);
            *highest = shard.applied.max(*highest);
        }
        applied
    }
}

/// The cluster's activity between two samples.
pub(super) struct ClusterReport {
    pub(super) cluster: Option<String>,
    pub(super) health: &'static str,
    pub(super) seconds: f64,
    /// Which address of each node was queried: `operations` or `client`.
    pub(super) address_kind: &'static str,
    pub(super) nodes: Vec<NodeReport>,
    /// Sorted with the busiest group first.
    pub(super) groups: Vec<GroupReport>,
}

/// A node's activity between two samples. Metrics that it did not report are `None`.
pub(super) struct NodeReport {
    pub(super) address: Address,
    /// The node's id, or `None` if it did not respond.
    pub(super) node: Option<u64>,
    pub(super) leads: usize,
    pub(super) connections: u64,
    pub(super) sent_per_s: Option<f64>,
    pub(super) delivered_per_s: Option<f64>,
    pub(super) commit_p99_s: Option<f64>,
    pub(super) fsync_p99_s: Option<f64>,
    pub(super) journal_queued_bytes: Option<f64>,
    pub(super) apply_lag: Option<f64>,
    pub(super) cpu_cores: Option<f64>,
    pub(super) resident_bytes: Option<f64>,
    pub(super) disk_free_bytes: Option<f64>,
}

/// A group's activity between two samples.
#[derive(Debug, PartialEq)]
pub(super) struct GroupReport {
    pub(super) id: u32,
    pub(super) leader: Option<u64>,
    pub(super) entries_per_s: f64,
    /// How many entries the slowest replica is behind.
    pub(super) lag: u64,
}

impl ClusterReport {
    pub(super) fn between(before: &ClusterSample, after: &ClusterSample) -> ClusterReport {
        let seconds = (after.at - before.at).as_secs_f64();
        let nodes = after.cluster.nodes.iter().map(|(address, status)| {
            node_report(
                address,
                status.as_ref().ok(),
                before.scrapes.get(address),
                after.scrapes.get(address),
                seconds,
            )
        });
        ClusterReport {
            cluster: after.cluster.responding().next().map(|node| node.cluster.clone()),
            health: after.cluster.health().as_str(),
            seconds,
            address_kind: after.cluster.address_kind(0),
            nodes: nodes.collect(),
            groups: group_reports(before, after, seconds),
        }
    }
}

fn node_report(
    address: &Address,
    status: Option<&NodeStatus>,
    before: Option<&Scrape>,
    now: Option<&Scrape>,
    seconds: f64,
) -> NodeReport {
    // A newly discovered node has no earlier scrape, and therefore no rates.
    let rate = |metric| now?.rate(before?, metric, seconds);
    let p99 = |histogram| now?.quantile(before?, histogram, 0.99);
    let sum = |metric| now?.sum(metric);
    NodeReport {
        address: address.clone(),
        node: status.map(|status| status.node),
        leads: status.map_or(0, NodeStatus::led_group_count),
        connections: status.map_or(0, |status| status.connections),
        sent_per_s: rate("synod_messages_sent_total"),
        delivered_per_s: rate("synod_messages_delivered_total"),
        commit_p99_s: p99("raft_commit_seconds"),
        fsync_p99_s: p99("synod_disk_sync_seconds"),
        journal_queued_bytes: sum("synod_journal_queued_bytes"),
        apply_lag: sum("synod_apply_lag_entries"),
        cpu_cores: rate("process_cpu_seconds_total"),
        resident_bytes: sum("process_resident_memory_bytes"),
        disk_free_bytes: sum("synod_disk_free_bytes"),
    }
}

fn group_reports(before: &ClusterSample, after: &ClusterSample, seconds: f64) -> Vec<GroupReport> {
    let earlier = before.applied_indexes();
    let now = after.applied_indexes();
    let group = |(id, (_, leader, _)): (u32, (u64, Option<u64>, Vec<u64>))| {
        let applied = now.get(&id).copied().unwrap_or(0);
        let increase = applied.saturating_sub(earlier.get(&id).copied().unwrap_or(applied));
        let shards = after.cluster.responding().flat_map(|node| &node.shards);
        let replicas = shards.filter(|shard| shard.group == id);
        let lag = replicas.map(|shard| applied.saturating_sub(shard.applied)).max();
        GroupReport { id, leader, entries_per_s: increase as f64 / seconds, lag: lag.unwrap_or(0) }
    };
    let mut groups: Vec<GroupReport> = after.cluster.shards().into_iter().map(group).collect();
    groups.sort_by(|a, b| b.entries_per_s.total_cmp(&a.entries_per_s).then(b.lag.cmp(&a.lag)));
    groups
}

#[cfg(test)]
mod tests {
    use std::{net::SocketAddr, time::Duration};

    use api_types::cluster::{ReplicaRole, ShardStatus};

    use super::*;
    use common::operations::NodeRequestError;

    fn sample(at: Instant, applied: [u64; 2], sent: u32) -> ClusterSample {
        let shard = |group, applied| ShardStatus {
            group,
            leader: Some(1),
            quorum: true,
            role: ReplicaRole::Leader,
            term: 1,
            applied,
            last: applied,
            ..ShardStatus::default()
        };
        let node = |id, applied: [u64; 2]| NodeStatus {
            cluster: "c".into(),
            node: id,
            connections: 3,
            nodes: Vec::new(),
            shards: vec![shard(1, applied[0]), shard(2, applied[1])],
            ..NodeStatus::default()
        };
        let metrics = Some(format!("synod_messages_sent_total {sent}\n"));
        let address = |port| Address::Ip(SocketAddr::from(([127, 0, 0, 1], port)));
        let behind = applied.map(|applied| applied.saturating_sub(5));
        let error = NodeRequestError::Status(address(3), 503);
        let nodes = vec![
            ((address(1), Ok(node(1, applied))), metrics),
            ((address(2), Ok(node(2, behind))), None),
            ((address(3), Err(error)), None),
        ];
        ClusterSample::new(at, nodes, ClusterStatus::from_ports)
    }

    #[tokio::test]
    async fn report_has_rates_and_lists_the_busiest_group_first() {
        let at = Instant::now();
        let before = sample(at, [100, 100], 50);
        let after = sample(at + Duration::from_secs(2), [110, 300], 90);
        let report = ClusterReport::between(&before, &after);
        let group =
            |id, entries| GroupReport { id, leader: Some(1), entries_per_s: entries, lag: 5 };
        assert_eq!(report.groups, [group(2, 100.0), group(1, 5.0)]);
        assert_eq!(report.nodes[0].sent_per_s, Some(20.0));
        assert_eq!((report.nodes[0].leads, report.nodes[1].sent_per_s), (2, None));
        assert_eq!(report.nodes[2].node, None, "one node is down");
        assert_eq!((report.health, report.seconds), ("degraded", 2.0));
        assert_eq!(report.address_kind, "operations");
    }

    #[tokio::test]
    async fn newly_discovered_node_has_no_rates() {
        let at = Instant::now();
        let mut before = sample(at, [100, 100], 50);
        before.scrapes.clear();
        let report =
            ClusterReport::between(&before, &sample(at + Duration::from_secs(2), [110, 300], 90));
        assert_eq!((report.nodes[0].node, report.nodes[0].sent_per_s), (Some(1), None));
    }
}
