//! Remembers the leaders of the shards that this node does not serve.
//!
//! The cache keeps a leader and its term until a command sent to that leader fails, or the leader
//! becomes unreachable. Before the next command is sent, the cache then asks the shard's replicas
//! who leads. Asking first is safer than trying the command on each replica: if a replica did not
//! answer a command, the command's outcome would be unknown. A lookup has no side effects, so it
//! does no harm if a replica does not answer it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use raft::{Group, GroupId, NodeId};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::order::LeaderTerm;
use super::owners::SlotOwners;
use crate::routing::peers::PeerClient;
use crate::routing::replica_status::{self, ReplicaStatus};

/// The shortest time between two lookups of one group's leader, however many commands are waiting.
/// Apart from its round trip, a lookup therefore prolongs a failover by at most this much.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(10);

/// Returns a group if it runs on this node.
pub(super) type RunningGroups = Box<dyn Fn(GroupId) -> Option<Group> + Send + Sync>;

/// The known leaders of remote shards. Cheap to clone.
#[derive(Clone)]
pub(super) struct LeaderCache(Arc<Shared>);

struct Shared {
    node: NodeId,
    peers: PeerClient,
    owners: SlotOwners,
    running: RunningGroups,
    entries: Mutex<BTreeMap<GroupId, Entry>>,
    /// Notified whenever a leader is learned.
    learned: watch::Sender<()>,
}

#[derive(Clone, Copy, Default)]
struct Entry {
    leader: Option<NodeId>,
    /// The highest term that is known to have had a leader.
    term: u64,
    last_lookup: Option<Instant>,
}

impl LeaderCache {
    pub(super) fn new(
        node: NodeId,
        peers: PeerClient,
        owners: SlotOwners,
        running: RunningGroups,
    ) -> Self {
        let entries = Mutex::default();
        let learned = watch::Sender::new(());
        Self(Arc::new(Shared { node, peers, owners, running, entries, learned }))
    }

    /// Returns this node's replica of `group`, if that replica is a better source for the current
    /// leader than the cache.
    ///
    /// A replica that a shard move is adding or removing may not hear from the leader. Such a
    /// replica is therefore returned only while it is the leader itself.
    pub(super) fn informed_replica(&self, group: GroupId) -> Option<Group> {
        let Shared { node, owners, running, .. } = &*self.0;
        let replica = running(group)?;
        let is_informed =
            !owners.is_served_elsewhere(group, *node) || replica.leader().0 == Some(*node);
        is_informed.then_some(replica)
    }

    /// Returns the leader of `group`, if it is known and is another node that is reachable.
    pub(super) fn leader(&self, group: GroupId) -> LeaderTerm {
        let entry = self.0.entries.lock().get(&group).copied().unwrap_or_default();
        let is_usable = |node: &NodeId| *node != self.0.node && self.0.peers.is_alive(node.0);
        LeaderTerm { group, leader: entry.leader.filter(is_usable), term: entry.term }
    }

    /// Forgets the leader `failed`, at which a command has failed. Does nothing if a newer leader
    /// is already known.
    pub(super) fn forget(&self, failed: LeaderTerm) {
        let LeaderTerm { group, leader, term } = failed;
        if let Some(entry) = self.0.entries.lock().get_mut(&group)
            && (entry.leader, entry.term) == (leader, term)
        {
            entry.leader = None;
        }
    }

    /// Returns whether this node can reach a quorum of `group`. The group's voters are taken from
    /// the cluster config.
    pub(super) fn is_quorum_reachable(&self, group: GroupId) -> bool {
        let Shared { node, peers, owners, .. } = &*self.0;
        owners.is_quorum_reachable(group, |id| id == *node || peers.is_alive(id.0))
    }

    /// Asks the replicas of `group` who leads it. Also asks `hint`, the node that a rejection has
    /// named as the leader. If another caller has just started a lookup, waits briefly for its
    /// result instead.
    pub(super) async fn look_up(&self, group: GroupId, hint: Option<NodeId>) {
        let mut learned = self.0.learned.subscribe();
        let Some(known_term) = self.start_lookup(group) else {
            // The channel cannot close: `self` has its sender.
            let _ = timeout(LOOKUP_INTERVAL, learned.changed()).await;
            return;
        };
        let mut nodes = self.0.owners.possible_voters(group);
        nodes.extend(hint);
        nodes.remove(&self.0.node);
        let mut responses = FuturesUnordered::new();
        for node in nodes {
            responses.push(replica_status::fetch(&self.0.peers, node, BTreeSet::from([group])));
        }
        while let Some(reports) = responses.next().await {
            // Stop waiting for more reports only when one names a leader of a newer term. A replica
            // that still names the leader that has just failed may not know of its successor yet.
            if reports.first().is_some_and(|report| self.learn(report) && report.term > known_term)
            {
                return;
            }
        }
    }

    /// Records that a lookup of the leader of `group` starts now, and returns the group's last
    /// known term. Returns `None` instead if the previous lookup started less than
    /// `LOOKUP_INTERVAL` ago.
    fn start_lookup(&self, group: GroupId) -> Option<u64> {
        let mut entries = self.0.entries.lock();
        let entry = entries.entry(group).or_default();
        if entry.last_lookup.is_some_and(|at| at.elapsed() < LOOKUP_INTERVAL) {
            return None;
        }
        entry.last_lookup = Some(Instant::now());
        Some(entry.term)
    }

    /// Remembers the leader that `report` names. Returns `false` if it names none or an older one.
    fn learn(&self, report: &ReplicaStatus) -> bool {
        let Some(leader) = report.effective_leader() else { return false };
        let mut entries = self.0.entries.lock();
        let Some(entry) = entries.get_mut(&report.group).filter(|entry| entry.term <= report.term)
        else {
            return false;
        };
        let is_news = (entry.leader, entry.term) != (Some(leader), report.term);
        entry.leader = Some(leader);
        entry.term = report.term;
        drop(entries);
        if is_news {
            self.0.learned.send_replace(());
        }
        true
    }
}
