//! Tests membership changes: a group grows and shrinks under load and across leader failures, added
//! nodes receive all data, and removed nodes do not disrupt the group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use raft::{
    Certainty, Config, Group, GroupId, MembershipProgress, NodeId, ProposeError, StartMode,
    TargetMembership, ThreadingMode,
};
use tokio::sync::Notify;

use crate::harness::{
    Cluster, eventually,
    nodes::{ALL_NODES, SMALL_SEGMENT_BYTES, preferred_leader},
};

const GROUP: GroupId = GroupId(1);
const FIVE_NODES: [NodeId; 5] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4), NodeId(5)];

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn membership(voters: &[u64], learners: &[u64]) -> TargetMembership {
    TargetMembership { voters: nodes(voters), learners: nodes(learners) }
}

async fn single_node_cluster(configure: fn(&mut Config)) -> Cluster {
    Cluster::bootstrap(&[NodeId(1)], 1, SMALL_SEGMENT_BYTES, configure).await
}

/// A client that proposes numbered commands one at a time, and retries only after definite errors.
struct Client {
    name: usize,
    groups: Vec<Group>,
    acknowledged: Vec<Bytes>,
    unknown: Vec<Bytes>,
}

impl Client {
    async fn run(mut self, stop: Arc<Notify>) -> Self {
        let stopped = stop.notified();
        tokio::pin!(stopped);
        let mut number = 0;
        while futures::poll!(&mut stopped).is_pending() {
            let command = Bytes::from(format!("{}.{number}", self.name));
            let leads = |group: &&Group| group.status().is_leader;
            let Some(group) = self.groups.iter().find(leads).cloned() else {
                tokio::time::sleep(Duration::from_millis(1)).await;
                continue;
            };
            match group.propose(command.clone()).await {
                Ok(_) => self.acknowledged.push(command),
                Err(error) if error.certainty() == Certainty::Unknown => self.unknown.push(command),
                Err(_) => {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    continue;
                }
            }
            number += 1;
        }
        self
    }
}

/// Clients that write in the background during a test.
struct Workload {
    stop: Arc<Notify>,
    clients: Vec<tokio::task::JoinHandle<Client>>,
}

impl Workload {
    fn start(cluster: &Cluster, first: usize) -> Self {
        let stop = Arc::new(Notify::new());
        let groups: Vec<_> =
            cluster.running().into_iter().map(|id| cluster.group(id, GROUP)).collect();
        let client = |name| Client {
            name,
            groups: groups.clone(),
            acknowledged: Vec::new(),
            unknown: Vec::new(),
        };
        let clients =
            (first..first + 6).map(|name| tokio::spawn(client(name).run(stop.clone()))).collect();
        Self { stop, clients }
    }

    async fn finish(self, history: &mut WriteHistory) {
        self.stop.notify_waiters();
        for client in self.clients {
            let client = client.await.expect("the client task does not panic");
            history.acknowledged.extend(client.acknowledged);
            history.unknown.extend(client.unknown);
        }
    }
}

#[derive(Default)]
struct WriteHistory {
    acknowledged: Vec<Bytes>,
    unknown: Vec<Bytes>,
}

impl WriteHistory {
    /// Asserts that `list` has every acknowledged command exactly once and in its client's order,
    /// and no client command that was not proposed.
    fn check(&self, list: &[Bytes]) {
        let mut seen: BTreeMap<&Bytes, usize> = BTreeMap::new();
        for (index, command) in list.iter().enumerate() {
            assert!(seen.insert(command, index).is_none(), "{command:?} was applied twice");
        }
        let mut last: BTreeMap<&[u8], usize> = BTreeMap::new();
        for command in &self.acknowledged {
            let index = *seen.get(command).unwrap_or_else(|| panic!("{command:?} is missing"));
            let client = command.split(|byte| *byte == b'.').next().expect("a name");
            let before = last.insert(client, index);
            assert!(before < Some(index), "{command:?} overtook an earlier one");
        }
        let unknown: BTreeSet<&Bytes> = self.unknown.iter().collect();
        let acknowledged: BTreeSet<&Bytes> = self.acknowledged.iter().collect();
        for command in seen.keys().filter(|command| command.starts_with(b"1")) {
            assert!(unknown.contains(command) || acknowledged.contains(command), "{command:?}?");
        }
    }
}

/// Changes the membership while clients write before, during and after the change.
async fn change_under_load(
    cluster: &Cluster,
    first: usize,
    target: &TargetMembership,
    history: &mut WriteHistory,
) {
    let workload = Workload::start(cluster, first);
    let len = |cluster: &Cluster| {
        cluster.running().iter().map(|id| cluster.table(*id, GROUP).list().len()).max()
    };
    let more = len(cluster).map(|len| len + 50);
    eventually("the clients write", || async { len(cluster) > more }).await;
    cluster.change_membership(GROUP, target).await;
    let more = len(cluster).map(|len| len + 50);
    eventually("the clients keep writing", || async { len(cluster) > more }).await;
    workload.finish(history).await;
}

#[tokio::test]
async fn group_grows_to_five_voters_and_shrinks_under_load() {
    let mut cluster =
        single_node_cluster(|config| config.threading = ThreadingMode::Dedicated(1)).await;
    cluster.write(GROUP, "0").await;
    let mut history = WriteHistory::default();
    cluster.join(NodeId(2)).await;
    cluster.join(NodeId(3)).await;
    change_under_load(&cluster, 100, &membership(&[1, 2, 3], &[]), &mut history).await;
    cluster.join(NodeId(4)).await;
    cluster.join(NodeId(5)).await;
    change_under_load(&cluster, 110, &membership(&[1, 2, 3], &[4, 5]), &mut history).await;
    change_under_load(&cluster, 120, &membership(&[1, 2, 3, 4, 5], &[]), &mut history).await;
    // The leader is one of the voters that are demoted.
    change_under_load(&cluster, 130, &membership(&[3, 4, 5], &[1, 2]), &mut history).await;
    let leader = cluster.leader(GROUP).await;
    assert!(nodes(&[3, 4, 5]).contains(&leader), "{leader} does not vote");
    let status = cluster.group(leader, GROUP).status();
    assert_eq!(status.voters, nodes(&[3, 4, 5]));
    assert_eq!(status.learners, nodes(&[1, 2]));
    assert!(!status.in_joint_consensus);
    cluster.write(GROUP, "0.last").await;
    assert!(history.acknowledged.len() > 300, "{} written", history.acknowledged.len());
    let list = cluster.wait_converged(&FIVE_NODES, GROUP, history.acknowledged.len()).await;
    history.check(&list);
    cluster.stop().await;
}

#[tokio::test]
async fn sole_voter_is_replaced_by_another_node() {
    let mut cluster = single_node_cluster(|_| ()).await;
    cluster.write(GROUP, "before").await;
    cluster.join(NodeId(2)).await;
    cluster.change_membership(GROUP, &membership(&[2], &[1])).await;
    assert_eq!(cluster.leader(GROUP).await, NodeId(2));
    cluster.kill(NodeId(1)).await;
    cluster.report_down(NodeId(1));
    cluster
        .group(NodeId(2), GROUP)
        .propose("after".into())
        .await
        .expect("the only voter commits alone");
    assert_eq!(cluster.wait_converged(&[NodeId(2)], GROUP, 2).await.len(), 2);
    cluster.stop().await;
}

#[tokio::test]
async fn new_leader_completes_an_interrupted_membership_change() {
    let mut cluster =
        Cluster::start(1, |config| config.threading = ThreadingMode::Dedicated(1)).await;
    cluster.write(GROUP, "0").await;
    cluster.join(NodeId(4)).await;
    cluster.join(NodeId(5)).await;
    cluster.change_membership(GROUP, &membership(&[1, 2, 3], &[4, 5])).await;
    let old = cluster.leader(GROUP).await;
    let others = FIVE_NODES.into_iter().filter(|id| *id != old).collect::<Vec<_>>();
    let mut history = WriteHistory::default();
    // The change that adds a learner can commit before that learner has answered. The leader
    // promotes only learners that have answered, so wait for all of them.
    eventually("the leader knows the progress of every replica", || async {
        cluster.group(old, GROUP).replication_lag().len() == FIVE_NODES.len()
    })
    .await;
    let workload = Workload::start(&cluster, 100);
    // The leader reaches only one follower, so the change is appended but cannot commit.
    let connected = others[0];
    for other in &others[1..] {
        cluster.network.cut(old, *other);
    }
    let group = cluster.group(old, GROUP);
    let target_membership = membership(&[1, 2, 3, 4, 5], &[]);
    let requested = target_membership.clone();
    let change = tokio::spawn(async move { group.step_membership(requested).await });
    eventually("the follower has the joint membership", || async {
        cluster.group(connected, GROUP).status().in_joint_consensus
    })
    .await;
    cluster.kill(old).await;
    assert!(change.await.expect("no panic").is_err(), "the old leader never committed the change");
    cluster.network.heal();
    cluster.report_down(old);
    let leader = cluster.leader_among(&others, GROUP).await;
    cluster.change_membership(GROUP, &target_membership).await;
    let status = cluster.group(leader, GROUP).status();
    assert_eq!((status.voters, status.in_joint_consensus), (target_membership.voters, false));
    workload.finish(&mut history).await;
    cluster.boot(old).await;
    cluster.report_up(old);
    cluster.write(GROUP, "0.last").await;
    let list = cluster.wait_converged(&FIVE_NODES, GROUP, history.acknowledged.len()).await;
    history.check(&list);
    cluster.stop().await;
}

#[tokio::test]
async fn unreachable_learner_is_not_promoted() {
    let mut cluster = Cluster::start(1, |_| ()).await;
    cluster.write(GROUP, "before").await;
    cluster.join(NodeId(4)).await;
    cluster.change_membership(GROUP, &membership(&[1, 2, 3], &[4])).await;
    let leader = cluster.leader(GROUP).await;
    cluster.set_liveness(leader, NodeId(4), false);
    let step = cluster.group(leader, GROUP).step_membership(membership(&[1, 2, 4], &[3])).await;
    assert_eq!(step.expect("it leads"), MembershipProgress::Unreachable(nodes(&[4])));
    assert_eq!(cluster.group(leader, GROUP).status().voters, nodes(&[1, 2, 3]));
    cluster.stop().await;
}

#[tokio::test]
async fn demoted_voter_becomes_a_learner_in_the_same_step() {
    let mut cluster = Cluster::start(1, |_| ()).await;
    cluster.write(GROUP, "before").await;
    cluster.join(NodeId(4)).await;
    cluster.change_membership(GROUP, &membership(&[1, 2, 3], &[4])).await;
    let leader = cluster.leader(GROUP).await;
    let follower = ALL_NODES.into_iter().find(|id| *id != leader).expect("there are two followers");
    let target_membership = membership(&[leader.0, follower.0, 4], &[1, 2, 3, 4]);
    let group = cluster.group(leader, GROUP);
    eventually("the new node has caught up", || async {
        let step = group.step_membership(target_membership.clone()).await.expect("it leads");
        step == MembershipProgress::Stepped
    })
    .await;
    let done = group.step_membership(target_membership.clone()).await;
    assert_eq!(
        done.expect("it leads"),
        MembershipProgress::Done,
        "the demoted voter did not have to be added again"
    );
    cluster.stop().await;
}

#[tokio::test]
async fn only_the_leader_changes_membership() {
    let cluster = Cluster::start(1, |_| ()).await;
    let leader = cluster.leader(GROUP).await;
    let other = ALL_NODES.into_iter().find(|id| *id != leader).expect("there are two followers");
    cluster
        .group(other, GROUP)
        .step_membership(membership(&[1], &[2, 3]))
        .await
        .expect_err("it is not the leader");
    assert_eq!(cluster.group(leader, GROUP).status().voters, nodes(&[1, 2, 3]));
    cluster.stop().await;
}

#[tokio::test]
async fn learner_serves_linearizable_reads_and_never_campaigns() {
    let mut cluster =
        Cluster::start(1, |config| config.threading = ThreadingMode::Dedicated(1)).await;
    let learner = NodeId(4);
    cluster.join(learner).await;
    cluster.change_membership(GROUP, &membership(&[1, 2, 3], &[4])).await;
    for number in 0..20 {
        cluster.write(GROUP, &format!("{number}")).await;
        cluster.group(learner, GROUP).ensure_linearizable().await.expect("a leader confirms");
        assert!(cluster.table(learner, GROUP).list().len() > number, "stale");
    }
    let error = cluster.group(learner, GROUP).propose("here".into()).await.expect_err("refused");
    assert!(matches!(error, ProposeError::NotLeader { leader: Some(_) }), "{error:?}");
    // One of three voters and the learner remain alive, which is not a quorum.
    let leader = cluster.leader(GROUP).await;
    let killed: Vec<_> = ALL_NODES.into_iter().filter(|id| *id != leader).collect();
    for id in &killed {
        cluster.kill(*id).await;
    }
    killed.iter().for_each(|id| cluster.report_down(*id));
    let result = cluster.group(leader, GROUP).propose("alone".into()).await;
    assert_eq!(
        result,
        Err(ProposeError::Unavailable),
        "a learner does not count towards the quorum"
    );
    cluster.kill(leader).await;
    cluster.report_down(leader);
    let calls = cluster.network.calls();
    let term = cluster.group(learner, GROUP).status().term;
    // Much longer than a voter would wait before campaigning.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let status = cluster.group(learner, GROUP).status();
    assert_eq!((status.term, status.leader), (term, None), "it did not campaign");
    assert_eq!(cluster.network.calls(), calls, "it sent no requests");
    cluster.stop().await;
}

/// Takes snapshots often, retains almost no log, and uses small chunks.
fn frequent_snapshots(config: &mut Config) {
    config.snapshot_entries = 50;
    config.retain_entries = 10;
    config.chunk_bytes = 64;
}

#[tokio::test]
async fn learner_catches_up_by_snapshot_and_is_promoted() {
    let mut cluster = Cluster::start(1, frequent_snapshots).await;
    for number in 0..300 {
        cluster.write(GROUP, &format!("{number}")).await;
    }
    let leader = cluster.leader(GROUP).await;
    eventually("the log is purged", || async { cluster.purged_entries(leader, GROUP) >= 200 })
        .await;
    cluster.join(NodeId(4)).await;
    cluster.change_membership(GROUP, &membership(&[1, 2, 4], &[3])).await;
    assert!(cluster.network.snapshots() > 0, "a snapshot was sent");
    cluster.write(GROUP, "after").await;
    let list = cluster.wait_converged(&FIVE_NODES[..4], GROUP, 301).await;
    assert_eq!(list[300], Bytes::from("after"));
    // The installed snapshot is durable, including its membership.
    cluster.kill(NodeId(4)).await;
    cluster.lose_power(NodeId(4), 7);
    cluster.boot(NodeId(4)).await;
    cluster.wait_converged(&FIVE_NODES[..4], GROUP, 301).await;
    eventually("it votes again", || async {
        cluster.group(NodeId(4), GROUP).status().voters == nodes(&[1, 2, 4])
    })
    .await;
    cluster.stop().await;
}

#[tokio::test]
async fn removed_node_receives_no_entries_and_stops_cleanly() {
    let mut cluster =
        Cluster::start(1, |config| config.threading = ThreadingMode::Dedicated(1)).await;
    cluster.join(NodeId(4)).await;
    cluster.change_membership(GROUP, &membership(&[1, 2, 4], &[3])).await;
    cluster.write(GROUP, "before").await;
    cluster.wait_converged(&FIVE_NODES[..4], GROUP, 1).await;
    cluster.change_membership(GROUP, &membership(&[1, 2, 4], &[])).await;
    let remaining = [NodeId(1), NodeId(2), NodeId(4)];
    let leader = cluster.leader_among(&remaining, GROUP).await;
    let term = cluster.group(leader, GROUP).status().term;
    cluster
        .group(leader, GROUP)
        .propose("after".into())
        .await
        .expect("the remaining voters commit");
    cluster.wait_converged(&remaining, GROUP, 2).await;
    cluster.raft(NodeId(3)).stop_group(GROUP).await;
    assert!(cluster.raft(NodeId(3)).group(GROUP).is_none());
    cluster.raft(NodeId(3)).stop_group(GROUP).await;
    let stopped = tokio::time::timeout(
        Duration::from_millis(50),
        cluster.raft(NodeId(3)).wait_for_fatal_error(),
    );
    assert!(stopped.await.is_err(), "a requested stop is not a fatal error");
    assert_eq!(
        cluster.table(NodeId(3), GROUP).list().len(),
        1,
        "later entries were not replicated to it"
    );
    let status = cluster.group(leader, GROUP).status();
    assert_eq!((status.term, status.is_leader), (term, true), "the leader was not disrupted");
    cluster.stop().await;
}

#[tokio::test]
async fn joining_node_does_not_bootstrap_after_a_restart() {
    let mut cluster = Cluster::start(1, |_| ()).await;
    cluster.write(GROUP, "before").await;
    cluster.join(NodeId(4)).await;
    cluster.kill(NodeId(4)).await;
    cluster.boot(NodeId(4)).await;
    let status = cluster.group(NodeId(4), GROUP).status();
    assert_eq!((status.last_index, status.voters.len(), status.leader), (None, 0, None));
    cluster.change_membership(GROUP, &membership(&[1, 2, 3], &[4])).await;
    assert_eq!(cluster.wait_converged(&FIVE_NODES[..4], GROUP, 1).await, [Bytes::from("before")]);
    cluster.stop().await;
}

#[tokio::test]
async fn leadership_moves_to_a_new_preferred_leader() {
    let cluster =
        Cluster::start(1, |config| config.rebalance_delay = Duration::from_millis(100)).await;
    cluster.write(GROUP, "before").await;
    assert_eq!(cluster.leader(GROUP).await, preferred_leader(GROUP));
    let next = NodeId(3);
    ALL_NODES.iter().for_each(|id| cluster.group(*id, GROUP).set_preferred_leader(next));
    eventually("it leads", || async { cluster.group(next, GROUP).status().is_leader }).await;
    cluster.stop().await;
}

#[tokio::test]
async fn bootstrap_without_voters_fails() {
    let cluster = Cluster::start(1, |_| ()).await;
    let table = cluster.table(NodeId(1), GROUP);
    let no_voters = StartMode::Bootstrap(BTreeSet::new());
    let started =
        cluster.raft(NodeId(1)).start(GroupId(9), table.state_machine(), no_voters, NodeId(1));
    assert!(started.await.is_err());
    cluster.stop().await;
}
