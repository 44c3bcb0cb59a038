//! Tests a journal whose last batch is damaged after it was acknowledged, so that recovery
//! truncates it. No committed entry may be lost, and the group must recover unattended once enough
//! nodes are back.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use proto::peer::{self, raft_request::Request, raft_response::Response};
use raft::{Config, GroupId, NodeId, TargetMembership};
use store::Disk as _;

use crate::harness::{
    Cluster, eventually,
    nodes::{ALL_NODES, SMALL_SEGMENT_BYTES},
};

const GROUP: GroupId = GroupId(1);
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);
const SEGMENT: &str = "00000001.segment";
const BATCH_MAGIC: &[u8] = b"BNYS";

/// Configures timers so short that openraft's own election timer fires while a test waits.
fn short_timers(config: &mut Config) {
    config.heartbeat_interval = Duration::from_millis(250);
    config.election_timeout_min = Duration::from_millis(1000);
    config.election_timeout_max = Duration::from_millis(1500);
}

/// Cuts the power of a node, and flips a bit `offset` bytes into the last batch that it synced.
async fn crash_and_damage(cluster: &mut Cluster, node: NodeId, offset: usize) {
    let bytes = cluster.disk(node).contents(SEGMENT).expect("the first segment");
    cluster.kill(node).await;
    cluster.lose_power(node, 0);
    // `kill` shuts the node down cleanly, which writes one more journal batch. A crash would not,
    // so restore the earlier contents of the file.
    let file = cluster.disk(node).open(SEGMENT).expect("the first segment");
    file.write_at(&bytes, 0).and_then(|()| file.sync_data()).expect("writable");
    let batch = bytes.windows(4).rposition(|window| window == BATCH_MAGIC).expect("a batch");
    cluster.disk(node).flip_bits(SEGMENT, (batch + offset) as u64, 1).expect("the file exists");
    cluster.report_down(node);
}

/// Starts a node, and tells its failure detector and those of the other nodes which nodes are
/// running.
async fn restart(cluster: &mut Cluster, node: NodeId) {
    cluster.boot(node).await;
    for other in ALL_NODES.into_iter().filter(|other| *other != node) {
        cluster.set_liveness(node, other, cluster.running().contains(&other));
    }
    cluster.report_up(node);
}

/// Returns a cluster in which leader A has committed "acknowledged" with only B, while C is down.
async fn committed_without_c(adjust: fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::start(1, adjust).await;
    eventually("A leads", || async { cluster.leader(GROUP).await == A }).await;
    cluster.write(GROUP, "before").await;
    cluster.wait_converged(&ALL_NODES, GROUP, 1).await;
    cluster.kill(C).await;
    cluster.report_down(C);
    cluster.write(GROUP, "acknowledged").await;
    cluster
}

async fn assert_recovers(cluster: &Cluster, expected: &[&'static str]) {
    let running = cluster.running();
    let is_verified = |node: &NodeId| cluster.raft(*node).suspect_groups().is_empty();
    eventually("no log is suspect", || async { running.iter().all(is_verified) }).await;
    let list = cluster.wait_converged(&running, GROUP, expected.len()).await;
    assert_eq!(list, expected.iter().map(|text| Bytes::from(*text)).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn replica_with_damaged_tail_elects_no_leader_lacking_its_entries() {
    // These offsets damage the batch's magic number, its length, and its first record,
    // respectively.
    for offset in [0, 5, 60] {
        let mut cluster = committed_without_c(short_timers).await;
        cluster.kill(A).await;
        crash_and_damage(&mut cluster, B, offset).await;
        restart(&mut cluster, C).await;
        for _ in 0..2 {
            restart(&mut cluster, B).await;
            tokio::time::sleep(Duration::from_secs(10)).await;
            assert!([B, C].iter().all(|node| !cluster.group(*node, GROUP).status().is_leader));
            assert_eq!(cluster.raft(B).suspect_groups(), [(GROUP, [A].into())].into());
            cluster.kill(B).await;
        }
        restart(&mut cluster, B).await;
        restart(&mut cluster, A).await;
        assert_recovers(&cluster, &["before", "acknowledged"]).await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_refills_a_damaged_tail_while_another_voter_is_down() {
    let mut cluster = committed_without_c(|_| {}).await;
    let term = cluster.group(A, GROUP).status().term;
    crash_and_damage(&mut cluster, B, 60).await;
    restart(&mut cluster, B).await;
    assert_recovers(&cluster, &["before", "acknowledged"]).await;
    assert_eq!(cluster.group(A, GROUP).status().term, term, "without an election");
    // Check that B's log was really restored. With A down, B holds the only copy of the
    // acknowledged entry. Restart B and C: the group must trust B's log, because B has already
    // recovered from the damage.
    cluster.kill(A).await;
    cluster.kill(B).await;
    restart(&mut cluster, B).await;
    restart(&mut cluster, C).await;
    assert_recovers(&cluster, &["before", "acknowledged"]).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_recovers_unattended_when_every_tail_is_damaged() {
    for nodes in [&ALL_NODES[..], &[A]] {
        let mut cluster = Cluster::bootstrap(nodes, 1, SMALL_SEGMENT_BYTES, |_| {}).await;
        cluster.write(GROUP, "before").await;
        cluster.write(GROUP, "in the last batch everywhere").await;
        cluster.wait_converged(nodes, GROUP, 2).await;
        nodes.iter().for_each(|node| cluster.isolate(*node));
        for node in nodes {
            crash_and_damage(&mut cluster, *node, 60).await;
        }
        cluster.network.heal();
        for node in nodes {
            restart(&mut cluster, *node).await;
        }
        cluster.write(GROUP, "after").await;
        assert_recovers(&cluster, &["before", "after"]).await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn sole_voter_continues_only_if_its_learner_has_no_lost_entry() {
    for is_replicated in [true, false] {
        let mut cluster = Cluster::bootstrap(&[A], 1, SMALL_SEGMENT_BYTES, short_timers).await;
        cluster.join(B).await;
        cluster
            .change_membership(
                GROUP,
                &TargetMembership { voters: [A].into(), learners: [B].into() },
            )
            .await;
        cluster.write(GROUP, "before").await;
        cluster.wait_converged(&[A, B], GROUP, 1).await;
        if !is_replicated {
            cluster.isolate(B);
        }
        cluster.write(GROUP, "acknowledged").await;
        if is_replicated {
            cluster.wait_converged(&[A, B], GROUP, 2).await;
        }
        crash_and_damage(&mut cluster, A, 60).await;
        cluster.network.heal();
        restart(&mut cluster, A).await;
        if is_replicated {
            tokio::time::sleep(Duration::from_secs(10)).await;
            assert!(!cluster.group(A, GROUP).status().is_leader);
            assert!(cluster.raft(A).suspect_groups().contains_key(&GROUP));
            assert_eq!(cluster.table(B, GROUP).list(), ["before", "acknowledged"]);
        } else {
            cluster.write(GROUP, "after").await;
            assert_recovers(&cluster, &["before", "after"]).await;
        }
        cluster.stop().await;
    }
}

/// Sends B a vote request from `candidate` for `term` that overrides any leader lease, and returns
/// B's answer.
async fn request_vote(cluster: &Cluster, candidate: NodeId, term: u64) -> peer::VoteResponse {
    // Send two requests. If B refuses the first, its response names the leader that holds the
    // lease. The second request claims to be part of a leadership transfer from that leader, which
    // overrides the lease.
    let leader = send_vote_request(cluster, candidate, term, None).await.vote;
    send_vote_request(cluster, candidate, term, leader).await
}

async fn send_vote_request(
    cluster: &Cluster,
    candidate: NodeId,
    term: u64,
    transfer_from: Option<peer::Vote>,
) -> peer::VoteResponse {
    let vote = peer::VoteRequest {
        vote: Some(peer::Vote { term, node: candidate.0, committed: false }),
        last_log_id: Some(peer::LogId { term: term - 1, node: candidate.0, index: 1000 }),
        transfer_from,
    };
    let request = peer::RaftRequest { group: GROUP.0, request: Some(Request::Vote(vote)) };
    let response = cluster.raft(B).handle_request(candidate, request.encode_to_vec().into()).await;
    match peer::RaftResponse::decode(response.expect("answered")).expect("well-formed").response {
        Some(Response::Vote(response)) => response,
        other => panic!("not a vote: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_vote_survives_damage_to_the_last_batch() {
    let mut cluster = committed_without_c(|_| {}).await;
    cluster.kill(A).await;
    assert!(request_vote(&cluster, C, 50).await.granted);
    crash_and_damage(&mut cluster, B, 60).await;
    restart(&mut cluster, B).await;
    let response = request_vote(&cluster, A, 49).await;
    assert_eq!(response.vote, Some(peer::Vote { term: 50, node: C.0, committed: false }));
    cluster.stop().await;
}
