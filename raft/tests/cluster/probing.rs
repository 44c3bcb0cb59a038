//! Tests probing, in which a leader searches for the end of a follower's log by sending entries
//! that may be rejected.

use std::time::Duration;

use prost::Message as _;
use proto::peer::{self, append_response::Status, raft_request::Request, raft_response::Response};
use raft::{GroupId, NodeId};
use tokio::time::Instant;

use crate::harness::Cluster;

/// Regression test: a follower that rejected an entry used to wait for that entry to be applied
/// before it responded.
///
/// With a short heartbeat interval, the request timed out before the response came, so the leader
/// repeated it forever (simulator seeds 718 and 851).
#[tokio::test(start_paused = true)]
async fn a_follower_that_is_far_behind_rejects_entries_without_waiting() {
    let group = GroupId(1);
    let leader = NodeId(1);
    let follower = NodeId(2);
    let cluster = Cluster::start(1, |_| {}).await;
    cluster.write(group, "first").await;
    let position = |index| Some(peer::LogId { term: 50, node: leader.0, index });
    let payload = Some(peer::log_entry::Payload::Blank(peer::Empty {}));
    let append = peer::AppendEntries {
        vote: Some(peer::Vote { term: 50, node: leader.0, committed: true }),
        prev_log_id: position(500),
        entries: vec![peer::LogEntry { log_id: position(501), payload }],
        leader_commit: position(1000),
    };
    let request = peer::RaftRequest { group: group.0, request: Some(Request::Append(append)) };
    let sent = Instant::now();
    let response =
        cluster.raft(follower).handle_request(leader, request.encode_to_vec().into()).await;
    let response = peer::RaftResponse::decode(response.expect("answered")).expect("well-formed");
    let conflict = peer::AppendResponse { status: position(500).map(Status::Conflict) };
    assert_eq!(response.response, Some(Response::Append(conflict)));
    assert!(sent.elapsed() < Duration::from_millis(100), "virtual time: {:?}", sent.elapsed());
    cluster.stop().await;
}
