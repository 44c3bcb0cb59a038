//! Tests replica comparison on embedded nodes with an in-memory network: replicas match under
//! writes and shard splits, and a corrupted row is detected and repaired.

use std::time::Duration;

use bytes::Bytes;
use chat::UserId;
use control::digest::DigestSchedule;
use proto::keys::{self, Key};
use store::tables::{Batch, KeyRange, Row, Tables as _};

use super::membership::TestCluster;

/// A schedule that compares the replicas constantly. It reads rows directly in the async task,
/// because the tests have few rows.
const FAST_SCHEDULE: DigestSchedule = DigestSchedule {
    entries_threshold: 20,
    interval_min: Duration::from_millis(500),
    interval_max: Duration::from_secs(2),
    poll_interval: Duration::from_millis(200),
    apply_timeout: Duration::from_secs(2),
    hash_timeout: Duration::from_secs(10),
    bytes_per_second: u64::MAX,
    use_blocking_thread: false,
    repair_cooldown: None,
};

const ALL_NODES: [u64; 3] = [1, 2, 3];
/// The node whose rows the tests corrupt.
const CORRUPTED_NODE: u64 = 2;

/// Waits until every group has probably been compared again, by waiting for twelve more replica
/// comparisons that matched.
async fn wait_for_comparisons(nodes: &TestCluster) {
    let count = |nodes: &TestCluster| {
        nodes.views.values().map(|view| view.matching_comparisons()).sum::<u64>()
    };
    let enough = count(nodes) + 12;
    nodes.eventually("replicas are compared", |nodes| count(nodes) >= enough).await;
}

fn divergence_reports(nodes: &TestCluster) -> Vec<Vec<String>> {
    nodes.views.values().map(|view| view.divergences()).collect()
}

/// Returns the group that owns `user`, and the user's row in the tables of [`CORRUPTED_NODE`].
fn user_row(nodes: &TestCluster, user: &UserId) -> (u32, Row) {
    let slot = user.slot();
    let groups = nodes.config().shards;
    let (group, _) = groups.iter().find(|(_, shard)| shard.slots.contains(&slot)).expect("owned");
    let range = keys::slot_range(slot, slot + 1);
    let tables = &nodes.tables[&CORRUPTED_NODE];
    let mut rows = tables.view(KeyRange::new(range.start, range.end)).expect("readable");
    loop {
        let row = rows.next().expect("readable").expect("the user's row exists");
        if matches!(keys::parse(&row.0), Ok(Key::User(found)) if found == *user) {
            return (group.0, row);
        }
    }
}

/// Overwrites or deletes a row on [`CORRUPTED_NODE`], bypassing the Raft log.
fn corrupt_row(nodes: &TestCluster, key: &Bytes, value: Option<Bytes>) {
    let mut batch = Batch::new();
    match value {
        Some(value) => batch.put(key.clone(), value),
        None => batch.delete(key.clone()),
    }
    nodes.tables[&CORRUPTED_NODE].write(batch).expect("in-memory writes succeed");
}

#[tokio::test(start_paused = true)]
async fn replicas_match_under_load_and_across_splits() {
    let nodes = TestCluster::bootstrap_with(3, FAST_SCHEDULE).await;
    let writing = nodes.spawn_writer(&ALL_NODES, "during");
    wait_for_comparisons(&nodes).await;
    for number in 0..2 {
        let split = loop {
            let proposal = nodes.views.values().find_map(|view| view.split_shard(number));
            if let Some(Some(outcome)) = match proposal {
                Some(proposal) => Some(proposal.await),
                None => None,
            } {
                break outcome;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        assert!(!matches!(split, cluster_config::Outcome::Refused(_)), "{split:?}");
        let shards = 5 + number as usize;
        nodes
            .eventually("the shard is split", |nodes| {
                let runs_all_groups =
                    |view: &crate::embedded::NodeView| view.groups().len() == shards + 1;
                nodes.config().shards.len() == shards && nodes.views.values().all(runs_all_groups)
            })
            .await;
    }
    let users = writing.await.expect("no panic");
    assert_eq!(users.len(), 300);
    wait_for_comparisons(&nodes).await;
    assert!(
        divergence_reports(&nodes).iter().all(Vec::is_empty),
        "{:?}",
        divergence_reports(&nodes)
    );
}

#[tokio::test(start_paused = true)]
async fn corrupted_row_is_reported_with_node_and_slot_until_restored() {
    let nodes = TestCluster::bootstrap_with(3, FAST_SCHEDULE).await;
    let users = nodes.spawn_writer(&ALL_NODES, "before").await.expect("no panic");
    wait_for_comparisons(&nodes).await;
    assert!(
        divergence_reports(&nodes).iter().all(Vec::is_empty),
        "{:?}",
        divergence_reports(&nodes)
    );

    let user = &users[7];
    let (group, (key, before)) = user_row(&nodes, user);
    corrupt_row(&nodes, &key, Some(Bytes::from_static(b"something else")));

    let all_report =
        |nodes: &TestCluster| divergence_reports(nodes).iter().all(|reports| reports.len() == 1);
    nodes.eventually("every node reports the divergence", all_report).await;
    let reports = divergence_reports(&nodes);
    let node = "the state of node 2 differs from that of nodes 1, 3";
    let slots = format!("they differ in slots {}", user.slot());
    for reports in &reports {
        let of_group = format!("of group {group} ");
        let assert_mentions =
            |text: &str| assert!(reports[0].contains(text), "{text:?} is not in {reports:?}");
        [&of_group, node, &slots].into_iter().for_each(assert_mentions);
        assert!(reports[0].ends_with(&slots), "no other slot differs: {reports:?}");
    }
    // The other groups still match.
    wait_for_comparisons(&nodes).await;
    assert!(
        divergence_reports(&nodes).iter().all(|reports| reports.len() == 1),
        "{:?}",
        divergence_reports(&nodes)
    );

    corrupt_row(&nodes, &key, Some(before));
    let all_match = |nodes: &TestCluster| divergence_reports(nodes).iter().all(Vec::is_empty);
    nodes.eventually("the divergence is cleared", all_match).await;
}

#[tokio::test(start_paused = true)]
async fn sole_outlier_stops_leading_and_is_repaired_once_a_day() {
    let day = Duration::from_secs(24 * 60 * 60);
    let nodes = TestCluster::bootstrap_with(
        3,
        DigestSchedule { repair_cooldown: Some(day), ..FAST_SCHEDULE },
    )
    .await;
    let users = nodes.spawn_writer(&ALL_NODES, "before").await.expect("no panic");
    let leads = |nodes: &TestCluster, group: u32| {
        let groups = nodes.views[&CORRUPTED_NODE].groups();
        groups.iter().any(|view| view.group == group && view.is_leader)
    };
    let led = |nodes: &TestCluster| (1..=4).find(|group| leads(nodes, *group));
    nodes.eventually("the node leads a shard", |nodes| led(nodes).is_some()).await;
    let shard = led(&nodes).expect("just checked");
    let mut rows = users.iter().map(|user| user_row(&nodes, user));
    let (_, (key, before)) =
        rows.find(|(group, _)| *group == shard).expect("some user is in that shard");
    let stored_row =
        |nodes: &TestCluster| nodes.tables[&CORRUPTED_NODE].get(&key).expect("readable");

    corrupt_row(&nodes, &key, None);
    nodes.eventually("the node stops leading the shard", |nodes| !leads(nodes, shard)).await;
    let is_repaired = |nodes: &TestCluster| stored_row(nodes).as_ref() == Some(&before);
    nodes.eventually("the row is repaired", is_repaired).await;
    let all_match = |nodes: &TestCluster| divergence_reports(nodes).iter().all(Vec::is_empty);
    nodes.eventually("the divergence is cleared", all_match).await;
    nodes.eventually("the node leads the shard again", |nodes| leads(nodes, shard)).await;

    corrupt_row(&nodes, &key, None);
    let all_report =
        |nodes: &TestCluster| divergence_reports(nodes).iter().all(|reports| reports.len() == 1);
    nodes.eventually("every node reports the divergence", all_report).await;
    wait_for_comparisons(&nodes).await;
    assert_eq!(stored_row(&nodes), None, "a repeated divergence is left to the operator");
    assert!(all_report(&nodes) && !leads(&nodes, shard));
}

#[tokio::test(start_paused = true)]
async fn restarted_leader_learns_of_a_divergence_before_comparing() {
    let day = Duration::from_secs(24 * 60 * 60);
    let nodes = TestCluster::bootstrap_with(
        3,
        DigestSchedule { interval_min: day, interval_max: day, ..FAST_SCHEDULE },
    )
    .await;
    let users = nodes.spawn_writer(&ALL_NODES, "before").await.expect("no panic");
    let leader = |nodes: &TestCluster, group: u32| {
        let groups = nodes.views[&CORRUPTED_NODE].groups();
        groups.iter().find(|view| view.group == group).and_then(|view| view.leader)
    };
    let led =
        |nodes: &TestCluster| (1..=4).find(|group| leader(nodes, *group) == Some(CORRUPTED_NODE));
    nodes.eventually("the node leads a shard", |nodes| led(nodes).is_some()).await;
    let shard = led(&nodes).expect("just checked");
    let mut rows = users.iter().map(|user| user_row(&nodes, user));
    let (_, (key, _)) =
        rows.find(|(group, _)| *group == shard).expect("some user is in that shard");

    corrupt_row(&nodes, &key, None);
    nodes.views.values().for_each(|view| view.digests.request_comparison());
    let all_report =
        |nodes: &TestCluster| divergence_reports(nodes).iter().all(|reports| reports.len() == 1);
    nodes.eventually("every node reports the divergence", all_report).await;
    let other =
        |nodes: &TestCluster| leader(nodes, shard).filter(|leader| *leader != CORRUPTED_NODE);
    nodes.eventually("another node leads the shard", |nodes| other(nodes).is_some()).await;

    // Simulate a restart of the new leader.
    let new_leader = other(&nodes).expect("just checked");
    nodes.views[&new_leader].digests.clear_divergence(raft::GroupId(shard));
    nodes.eventually("the new leader is informed again", all_report).await;
}
