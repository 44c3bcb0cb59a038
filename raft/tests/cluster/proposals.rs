//! Tests proposals: ordering, batching, backpressure and errors.

use bytes::Bytes;
use raft::{Certainty, Config, GroupId, NodeId, ProposeError, Retry, ThreadingMode};

use crate::harness::{Cluster, eventually, nodes::ALL_NODES, state_machine::encode_index};

const GROUP: GroupId = GroupId(1);

fn command(number: usize) -> Bytes {
    format!("command {number}").into()
}

async fn commands_reach_all_nodes_in_order(configure: fn(&mut Config)) {
    let cluster = Cluster::start(1, configure).await;
    for number in 0..50 {
        assert_eq!(cluster.write(GROUP, &format!("command {number}")).await, encode_index(number));
    }
    let list = cluster.wait_converged(&ALL_NODES, GROUP, 50).await;
    assert_eq!(list, (0..50).map(command).collect::<Vec<_>>());
    cluster.stop().await;
}

#[tokio::test]
async fn commands_reach_all_nodes_in_order_on_the_callers_runtime() {
    commands_reach_all_nodes_in_order(|config| config.threading = ThreadingMode::Shared).await;
}

#[tokio::test]
async fn commands_reach_all_nodes_in_order_on_dedicated_threads() {
    commands_reach_all_nodes_in_order(|config| config.threading = ThreadingMode::Dedicated(1))
        .await;
}

#[tokio::test]
async fn new_group_elects_its_preferred_leader() {
    let cluster = Cluster::start(3, |_| ()).await;
    for number in 1..=3 {
        let leader = cluster.leader(GroupId(number)).await;
        assert_eq!(leader, NodeId(u64::from(number)));
    }
    cluster.stop().await;
}

#[tokio::test]
async fn queued_commands_are_batched_and_applied_in_submit_order() {
    let cluster = Cluster::start(1, |config| config.threading = ThreadingMode::Dedicated(1)).await;
    cluster.write(GROUP, "first").await;
    let group = cluster.group(cluster.leader(GROUP).await, GROUP);
    let before = group.status().last_index.expect("one entry at least");
    let pending: Vec<_> = (0..1000)
        .map(|number| group.submit(command(number)).expect("the queue has capacity"))
        .collect();
    for (number, pending) in pending.into_iter().enumerate() {
        assert_eq!(pending.await.expect("applied"), encode_index(number + 1));
    }
    let entries = group.status().last_index.expect("the log has grown") - before;
    assert!(entries < 500, "1000 commands took {entries} entries");
    let list = cluster.wait_converged(&ALL_NODES, GROUP, 1001).await;
    assert_eq!(list[1..], (0..1000).map(command).collect::<Vec<_>>());
    cluster.stop().await;
}

#[tokio::test]
async fn back_to_back_commands_share_one_entry() {
    let cluster = Cluster::start(1, |config| config.threading = ThreadingMode::Shared).await;
    cluster.write(GROUP, "first").await;
    let group = cluster.group(cluster.leader(GROUP).await, GROUP);
    let before = group.status().last_index.expect("one entry at least");
    for pending in
        [0, 1, 2].map(|number| group.submit(command(number)).expect("the queue has capacity"))
    {
        pending.await.expect("applied");
    }
    eventually("the status shows the entry", || async { group.status().last_index > Some(before) })
        .await;
    assert_eq!(group.status().last_index, Some(before + 1));
    cluster.stop().await;
}

#[tokio::test]
async fn follower_rejects_proposal_and_names_the_leader() {
    let cluster = Cluster::start(1, |_| ()).await;
    cluster.write(GROUP, "only").await;
    let leader = cluster.leader(GROUP).await;
    let follower = ALL_NODES.into_iter().find(|id| *id != leader).expect("there are two followers");
    let error = cluster.group(follower, GROUP).propose(command(0)).await.expect_err("refused");
    assert_eq!(error, ProposeError::NotLeader { leader: Some(leader) });
    assert_eq!(error.retry(), Retry::Elsewhere(leader));
    assert_eq!(error.certainty(), Certainty::Definite);
    assert_eq!(cluster.wait_converged(&ALL_NODES, GROUP, 1).await.len(), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn full_queue_rejects_commands_until_it_drains() {
    let cluster = Cluster::start(1, |config| config.propose_commands_max = 8).await;
    cluster.write(GROUP, "first").await;
    let group = cluster.group(cluster.leader(GROUP).await, GROUP);
    // Fill the queue. Nothing is awaited between these submissions, so on a single-threaded runtime
    // no command is applied before the queue is full.
    let accepted: Vec<_> = (0..8).map(|number| group.submit(command(number))).collect();
    let error = group.submit(command(8)).expect_err("the queue is full");
    assert!(matches!(error, ProposeError::Overloaded { .. }));
    for pending in accepted {
        pending.expect("the queue had capacity").await.expect("applied");
    }
    group.propose(command(9)).await.expect("the queue has capacity again");
    cluster.stop().await;
}

#[tokio::test]
async fn state_machine_error_is_fatal() {
    let cluster = Cluster::start(1, |_| ()).await;
    cluster.write(GROUP, "fine").await;
    let leader = cluster.leader(GROUP).await;
    *cluster.table(leader, GROUP).fail_at.lock().expect("not poisoned") = Some("poison".into());
    let group = cluster.group(leader, GROUP);
    let outcome = group.propose("poison".into()).await;
    assert_eq!(outcome, Err(ProposeError::Unknown), "it was committed, but has no outcome here");
    let fatal = cluster.raft(leader).wait_for_fatal_error().await;
    assert!(fatal.reason().contains("asked to fail"), "{fatal}");
    assert!(group.view().await.is_err(), "a failed state machine must not be read");
    eventually("the group reports that it has stopped", || async {
        group.submit("late".into()).err() == Some(ProposeError::Stopped)
    })
    .await;
    cluster.stop().await;
}
