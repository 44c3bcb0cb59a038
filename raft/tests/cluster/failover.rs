//! Tests leader failure and leadership transfer: leaders are replaced quickly, acknowledged
//! commands are applied exactly once, and rejected commands are never applied.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use raft::{Certainty, Error, Group, GroupId, NodeId, ProposeError, Raft, ThreadingMode};

use crate::harness::{Cluster, eventually, nodes::ALL_NODES};

const GROUP: GroupId = GroupId(1);

fn others(id: NodeId) -> Vec<NodeId> {
    ALL_NODES.into_iter().filter(|other| *other != id).collect()
}

#[tokio::test]
async fn groups_of_a_dead_node_fail_over_without_election_timeout() {
    let mut cluster =
        Cluster::start(9, |config| config.threading = ThreadingMode::Dedicated(1)).await;
    for number in 1..=9 {
        cluster.write(GroupId(number), "before").await;
    }
    let failed = NodeId(1);
    cluster.kill(failed).await;
    cluster.report_down(failed);
    for number in 1..=9 {
        let leader = cluster.leader(GroupId(number)).await;
        assert_ne!(leader, failed);
    }
    for number in 1..=9 {
        cluster.write(GroupId(number), "after").await;
    }
    cluster.stop().await;
}

/// Proposes numbered commands to the current leader until it is stopped, and records the result of
/// each.
struct Writer {
    groups: Vec<Group>,
    acknowledged: Vec<Bytes>,
    unknown: Vec<Bytes>,
    rejected: Vec<Bytes>,
}

impl Writer {
    async fn run(mut self, name: usize, stop: Arc<tokio::sync::Notify>) -> Self {
        let mut number = 0;
        let stopped = stop.notified();
        tokio::pin!(stopped);
        while futures::poll!(&mut stopped).is_pending() {
            number += 1;
            let command = Bytes::from(format!("{name}.{number}"));
            let group = self.groups.iter().find(|group| group.status().is_leader);
            let Some(group) = group.cloned() else {
                tokio::time::sleep(Duration::from_millis(1)).await;
                continue;
            };
            match group.propose(command.clone()).await {
                Ok(_) => self.acknowledged.push(command),
                Err(error) if error.certainty() == Certainty::Unknown => self.unknown.push(command),
                Err(_) => {
                    self.rejected.push(command);
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
        }
        self
    }
}

#[tokio::test]
async fn failover_keeps_acknowledged_and_drops_rejected_commands() {
    let mut cluster =
        Cluster::start(1, |config| config.threading = ThreadingMode::Dedicated(1)).await;
    cluster.write(GROUP, "first").await;
    let mut all = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..3 {
        let stop = Arc::new(tokio::sync::Notify::new());
        let groups: Vec<_> = ALL_NODES.iter().map(|id| cluster.group(*id, GROUP)).collect();
        let writers: Vec<_> = (0..8)
            .map(|name| {
                let writer = Writer {
                    groups: groups.clone(),
                    acknowledged: Default::default(),
                    unknown: Default::default(),
                    rejected: Default::default(),
                };
                tokio::spawn(writer.run(round * 100 + name, stop.clone()))
            })
            .collect();
        let enough = cluster.table(ALL_NODES[0], GROUP).list().len() + 200;
        eventually("the writers make progress", || async {
            cluster.table(ALL_NODES[0], GROUP).list().len() > enough
        })
        .await;
        let failed = cluster.leader(GROUP).await;
        cluster.kill(failed).await;
        cluster.report_down(failed);
        let leader = cluster.leader(GROUP).await;
        let more = cluster.table(leader, GROUP).list().len() + 200;
        eventually("the writers make progress after the failover", || async {
            cluster.table(leader, GROUP).list().len() > more
        })
        .await;
        stop.notify_waiters();
        for writer in writers {
            let writer = writer.await.expect("the writer task does not panic");
            all.0.extend(writer.acknowledged);
            all.1.extend(writer.unknown);
            all.2.extend(writer.rejected);
        }
        cluster.boot(failed).await;
        cluster.report_up(failed);
    }
    let last = cluster.write(GROUP, "last").await;
    assert!(!last.is_empty());
    let len = cluster.table(cluster.leader(GROUP).await, GROUP).list().len();
    let list = cluster.wait_converged(&ALL_NODES, GROUP, len).await;
    let mut seen: BTreeMap<Bytes, usize> = BTreeMap::new();
    list.into_iter().for_each(|command| *seen.entry(command).or_default() += 1);
    assert!(seen.values().all(|times| *times == 1), "a command was applied twice");
    assert!(all.0.len() > 600, "too few commands were acknowledged");
    for command in &all.0 {
        assert!(seen.contains_key(command), "{command:?} was acknowledged but is missing");
    }
    for command in &all.2 {
        assert!(!seen.contains_key(command), "{command:?} was rejected but was applied");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn isolated_leader_acknowledges_nothing_and_majority_continues() {
    let cluster =
        Cluster::start(1, |config| config.commit_timeout = Duration::from_millis(300)).await;
    cluster.write(GROUP, "before").await;
    let old = cluster.leader(GROUP).await;
    let group = cluster.group(old, GROUP);
    cluster.isolate(old);
    let before = group.status().last_index;
    let orphan = group.submit("orphan".into()).expect("it still considers itself the leader");
    eventually("the first command is appended", || async { group.status().last_index > before })
        .await;
    let waiting = group.submit("waiting".into()).expect("the first has not timed out");
    assert_eq!(orphan.await, Err(ProposeError::Unknown), "it was appended and not committed");
    // The second command normally stays queued behind the first, and fails with `Unavailable`. But
    // if the test's only commit so far was very slow, the queue allows several entries in flight.
    // The second command is then appended too, and fails with `Unknown`.
    let outcome = waiting.await;
    let was_appended = group.status().last_index > before.map(|index| index + 1);
    let expected = if was_appended { ProposeError::Unknown } else { ProposeError::Unavailable };
    assert_eq!(outcome, Err(expected));
    assert_eq!(group.submit("late".into()).err(), Some(ProposeError::Unavailable));

    for other in others(old) {
        cluster.set_liveness(other, old, false);
        cluster.set_liveness(old, other, false);
    }
    let leader = cluster.leader_among(&others(old), GROUP).await;
    let outcome = cluster.group(leader, GROUP).propose("after".into()).await;
    outcome.expect("the majority commits");

    cluster.network.heal();
    for other in others(old) {
        cluster.set_liveness(other, old, true);
        cluster.set_liveness(old, other, true);
    }
    let list = cluster.wait_converged(&ALL_NODES, GROUP, 2).await;
    assert_eq!(list, [Bytes::from("before"), Bytes::from("after")]);
    cluster.stop().await;
}

#[tokio::test]
async fn leader_without_live_quorum_rejects_immediately() {
    let cluster = Cluster::start(1, |_| ()).await;
    cluster.write(GROUP, "before").await;
    let leader = cluster.leader(GROUP).await;
    for other in others(leader) {
        cluster.set_liveness(leader, other, false);
    }
    let error = cluster.group(leader, GROUP).propose("now".into()).await;
    assert_eq!(error, Err(ProposeError::Unavailable));
    for other in others(leader) {
        cluster.set_liveness(leader, other, true);
    }
    cluster.write(GROUP, "after").await;
    assert_eq!(cluster.wait_converged(&ALL_NODES, GROUP, 2).await.len(), 2);
    cluster.stop().await;
}

#[tokio::test]
async fn isolated_node_does_not_increase_its_term() {
    // Short timers, so that the isolated node's election timeout fires during the test.
    let cluster = Cluster::start(1, |config| {
        config.heartbeat_interval = Duration::from_millis(50);
        config.election_timeout_min = Duration::from_millis(200);
        config.election_timeout_max = Duration::from_millis(300);
    })
    .await;
    cluster.write(GROUP, "before").await;
    let leader = cluster.leader(GROUP).await;
    let term = cluster.group(leader, GROUP).status().term;
    let isolated = others(leader)[0];
    cluster.isolate(isolated);
    let calls = cluster.network.calls();
    // Wait until the isolated node has tried several pre-votes. This shows as more RPCs than the
    // two connected nodes would send by themselves.
    eventually("timers fire", || async { cluster.network.calls() > calls + 60 }).await;
    assert_eq!(
        cluster.group(isolated, GROUP).status().term,
        term,
        "pre-votes do not increase the term"
    );
    // Look up the leader again. With timers this short, a pause of the test machine may have caused
    // an election between the two connected nodes.
    let leader = cluster.leader_among(&others(isolated), GROUP).await;
    let term = cluster.group(leader, GROUP).status().term;
    cluster.network.heal();
    cluster.write(GROUP, "after").await;
    cluster.wait_converged(&ALL_NODES, GROUP, 2).await;
    assert_eq!(cluster.leader(GROUP).await, leader, "the leader was not disturbed");
    assert_eq!(cluster.group(leader, GROUP).status().term, term);
    cluster.stop().await;
}

/// Starts a cluster without leader rebalancing and writes one command. Returns it with its leader.
async fn stable_cluster() -> (Cluster, NodeId) {
    let cluster =
        Cluster::start(1, |config| config.rebalance_delay = Duration::from_secs(3600)).await;
    cluster.write(GROUP, "before").await;
    let leader = cluster.leader(GROUP).await;
    (cluster, leader)
}

#[tokio::test]
async fn leadership_transfer_succeeds_and_proposals_continue() {
    let (cluster, leader) = stable_cluster().await;
    for to in others(leader) {
        let from = cluster.leader(GROUP).await;
        cluster.group(from, GROUP).transfer_leader(to).await.expect("the transfer succeeds");
        eventually("the target is the leader", || async { cluster.leader(GROUP).await == to })
            .await;
        cluster.write(GROUP, "after").await;
    }
    assert_eq!(cluster.wait_converged(&ALL_NODES, GROUP, 3).await.len(), 3);
    cluster.stop().await;
}

#[tokio::test]
async fn transfer_to_an_isolated_node_does_not_stall_the_group() {
    let (cluster, leader) = stable_cluster().await;
    let to = others(leader)[0];
    let third = others(leader)[1];
    // The target is isolated, and no failure detector has noticed yet.
    cluster.isolate(to);
    let old = cluster.group(leader, GROUP);
    let transfer = tokio::spawn(async move { old.transfer_leader(to).await });
    eventually("the third node takes over", || async {
        cluster.group(third, GROUP).status().is_leader
    })
    .await;
    transfer.await.expect("no panic").expect("another replica took over");
    cluster.network.heal();
    cluster.write(GROUP, "after").await;
    assert_eq!(cluster.wait_converged(&ALL_NODES, GROUP, 2).await.len(), 2);
    cluster.stop().await;
}

#[tokio::test]
async fn leader_does_not_transfer_to_a_disconnected_node() {
    let (mut cluster, leader) = stable_cluster().await;
    let term = cluster.group(leader, GROUP).status().term;
    let to = others(leader)[0];
    // Kill the transfer target without telling the failure detector, which still considers it
    // alive.
    cluster.kill(to).await;
    let refused = cluster.group(leader, GROUP).transfer_leader(to).await;
    assert!(matches!(refused, Err(Error::NotReady(_))), "{refused:?}");
    cluster.write(GROUP, "after").await;
    let status = cluster.group(leader, GROUP).status();
    assert_eq!((status.is_leader, status.term), (true, term), "the leader never stepped down");
    cluster.stop().await;
}

#[tokio::test]
async fn stopping_node_transfers_away_any_leadership_it_gets() {
    let (cluster, stopping) = stable_cluster().await;
    cluster.raft(stopping).prepare_to_stop();
    cluster.raft(stopping).transfer_all_leaderships().await;
    let next = cluster.leader(GROUP).await;
    assert_ne!(next, stopping);
    cluster.write(GROUP, "between").await;
    cluster
        .group(next, GROUP)
        .transfer_leader(stopping)
        .await
        .expect("an explicit transfer succeeds");
    eventually("leadership moves away again", || async { cluster.leader(GROUP).await != stopping })
        .await;
    cluster.write(GROUP, "after").await;
    cluster.stop().await;
}

#[tokio::test]
async fn two_stopping_nodes_do_not_transfer_to_each_other() {
    let (cluster, leader) = stable_cluster().await;
    let term = cluster.group(leader, GROUP).status().term;
    let remaining = others(leader)[1];
    let stopping = ALL_NODES.into_iter().filter(|node| *node != remaining);
    let stopping: Vec<_> = stopping.map(|node| cluster.raft(node).clone()).collect();
    stopping.iter().for_each(Raft::prepare_to_stop);
    join_all(stopping.iter().map(Raft::transfer_all_leaderships)).await;
    assert_eq!(cluster.leader(GROUP).await, remaining);
    cluster.write(GROUP, "after").await;
    assert_eq!(
        cluster.group(remaining, GROUP).status().term,
        term + 1,
        "exactly one transfer took place"
    );
    cluster.stop().await;
}

#[tokio::test]
async fn restarted_preferred_leader_regains_leadership() {
    let mut cluster =
        Cluster::start(3, |config| config.rebalance_delay = Duration::from_millis(300)).await;
    for number in 1..=3 {
        cluster.write(GroupId(number), "before").await;
    }
    cluster.kill(NodeId(1)).await;
    cluster.report_down(NodeId(1));
    assert_ne!(cluster.leader(GROUP).await, NodeId(1));
    cluster.write(GROUP, "between").await;
    cluster.boot(NodeId(1)).await;
    cluster.report_up(NodeId(1));
    eventually("the preferred leader leads again", || async {
        cluster.group(NodeId(1), GROUP).status().is_leader
    })
    .await;
    cluster.write(GROUP, "after").await;
    assert_eq!(cluster.wait_converged(&ALL_NODES, GROUP, 3).await.len(), 3);
    cluster.stop().await;
}
