//! Tests snapshot transfer, snapshot installation and log purging.

use std::time::Duration;

use bytes::Bytes;
use raft::{Config, GroupId, NodeId, ThreadingMode};
use store::{MemoryDisk, disk::Disk as _};
use tokio::time::{sleep, timeout};

use crate::harness::{
    Cluster, eventually, network::TestNetwork, nodes::ALL_NODES, state_machine::BlockPoint,
};

const GROUP: GroupId = GroupId(1);
const OTHER: GroupId = GroupId(2);
/// Much longer than an operation takes if it is not blocked.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);

/// Takes snapshots often, retains almost no log, and uses small chunks.
fn frequent_snapshots(config: &mut Config) {
    config.snapshot_entries = 50;
    config.retain_entries = 10;
    config.chunk_bytes = 64;
}

/// Like `frequent_snapshots`, with all groups of a node on one dedicated thread.
fn frequent_snapshots_on_one_thread(config: &mut Config) {
    frequent_snapshots(config);
    config.threading = ThreadingMode::Dedicated(1);
    // These tests deliberately keep entries from committing. Raise the timeout, so that the leader
    // does not start to reject commands meanwhile.
    config.commit_timeout = 2 * PROGRESS_TIMEOUT;
}

/// Kills a follower and writes until the entries that it needs are purged. Returns the follower.
async fn make_follower_lag(cluster: &mut Cluster, commands: u64) -> NodeId {
    let lagging = NodeId(3);
    cluster.kill(lagging).await;
    cluster.report_down(lagging);
    for number in 0..commands {
        cluster.write(GROUP, &format!("{number}")).await;
    }
    let leader = cluster.leader(GROUP).await;
    let purged = || async { cluster.purged_entries(leader, GROUP) >= commands - 100 };
    eventually("the log is purged", purged).await;
    lagging
}

#[tokio::test]
async fn follower_behind_the_purged_log_catches_up_by_snapshot() {
    let mut cluster = Cluster::start(1, frequent_snapshots).await;
    cluster.write(GROUP, "before").await;
    cluster.leader(GROUP).await;
    let lagging = make_follower_lag(&mut cluster, 300).await;
    cluster.boot(lagging).await;
    cluster.report_up(lagging);
    cluster.wait_converged(&ALL_NODES, GROUP, 301).await;
    assert!(cluster.network.snapshots() > 0, "a snapshot was sent");
    // The installed snapshot is durable, and the log continues after it.
    cluster.write(GROUP, "after").await;
    cluster.kill(lagging).await;
    cluster.lose_power(lagging, 7);
    cluster.boot(lagging).await;
    let list = cluster.wait_converged(&ALL_NODES, GROUP, 302).await;
    assert_eq!(list[301], Bytes::from("after"));
    cluster.stop().await;
}

#[tokio::test]
async fn snapshot_install_does_not_block_other_groups_on_the_thread() {
    let mut cluster = Cluster::start(2, frequent_snapshots_on_one_thread).await;
    let lagging = make_follower_lag(&mut cluster, 300).await;
    let (release, gate) = std::sync::mpsc::channel();
    let store = cluster.table(lagging, GROUP);
    store.block_next(BlockPoint::Install, gate);
    cluster.boot(lagging).await;
    cluster.report_up(lagging);
    eventually("the installation starts", || async {
        !store.is_block_pending(BlockPoint::Install)
    })
    .await;
    cluster.write(OTHER, "meanwhile").await;
    cluster.wait_converged(&ALL_NODES, OTHER, 1).await;
    assert!(store.list().len() < 300, "the installation is still blocked");
    drop(release);
    cluster.wait_converged(&ALL_NODES, GROUP, 300).await;
    cluster.stop().await;
}

#[tokio::test]
async fn leader_keeps_the_log_that_follows_a_snapshot_in_transit() {
    let mut cluster = Cluster::start(1, frequent_snapshots_on_one_thread).await;
    let lagging = make_follower_lag(&mut cluster, 300).await;
    let leader = cluster.leader(GROUP).await;
    let follower = cluster.running().into_iter().find(|node| *node != leader).expect("two run");
    let (release, gate) = std::sync::mpsc::channel();
    let store = cluster.table(lagging, GROUP);
    store.block_next(BlockPoint::Install, gate);
    cluster.boot(lagging).await;
    cluster.report_up(lagging);
    let is_installing = || async { !store.is_block_pending(BlockPoint::Install) };
    eventually("the installation starts", is_installing).await;
    let group = cluster.group(leader, GROUP);
    for number in 0..300 {
        group.propose(format!("meanwhile {number}").into()).await.expect("two voters commit");
    }
    let purged = || async { cluster.purged_entries(follower, GROUP) >= 500 };
    eventually("the other follower purges its log", purged).await;
    cluster.raft(leader).purge_logs(&cluster.raft(leader).last_log_indexes()).await;
    let views = cluster.table(leader, GROUP).view_count();
    drop(release);
    cluster.wait_converged(&ALL_NODES, GROUP, 600).await;
    assert_eq!(cluster.table(leader, GROUP).view_count(), views, "one snapshot was enough");
    let purged = || async { cluster.purged_entries(leader, GROUP) >= 500 };
    eventually("the leader purges its log again", purged).await;
    cluster.stop().await;
}

#[tokio::test]
async fn slow_flush_blocks_neither_its_group_nor_others() {
    let cluster = Cluster::start(2, frequent_snapshots_on_one_thread).await;
    cluster.write(GROUP, "first").await;
    let leader = cluster.leader(GROUP).await;
    let (release, gate) = std::sync::mpsc::channel();
    let store = cluster.table(leader, GROUP);
    store.block_next(BlockPoint::Flush, gate);
    let mut written = 1;
    while store.is_block_pending(BlockPoint::Flush) {
        cluster.write(GROUP, "until a snapshot is due").await;
        written += 1;
    }
    let durable = store.disk.lock().expect("not poisoned").list.len();
    let meanwhile = async {
        cluster.write(GROUP, "the same").await;
        cluster.write(OTHER, "another").await;
        let (_, mut rows) =
            cluster.group(leader, GROUP).view().await.expect("the group is running");
        rows.next_chunk(usize::MAX).expect("memory is readable").map(|rows| rows.len())
    };
    let rows_in_view =
        timeout(PROGRESS_TIMEOUT, meanwhile).await.expect("the thread is not blocked");
    assert_eq!(rows_in_view, Some(written + 1));
    assert_eq!(
        store.disk.lock().expect("not poisoned").list.len(),
        durable,
        "the flush is still blocked"
    );
    drop(release);
    cluster.wait_converged(&ALL_NODES, GROUP, written + 1).await;
    cluster.stop().await;
}

#[tokio::test]
async fn blocked_apply_does_not_block_other_groups() {
    let cluster = Cluster::start(2, frequent_snapshots_on_one_thread).await;
    for group in [GROUP, OTHER] {
        cluster.write(group, "first").await;
    }
    let leader = cluster.leader(GROUP).await;
    let (release, gate) = std::sync::mpsc::channel();
    let store = cluster.table(leader, GROUP);
    store.block_next(BlockPoint::Apply, gate);
    let late = cluster.group(leader, GROUP).submit("late".into()).expect("it leads");
    eventually("the apply call blocks", || async { !store.is_block_pending(BlockPoint::Apply) })
        .await;
    let meanwhile = async {
        cluster.write(OTHER, "meanwhile").await;
        cluster.wait_converged(&ALL_NODES, OTHER, 2).await
    };
    timeout(PROGRESS_TIMEOUT, meanwhile).await.expect("the thread is not blocked");
    drop(release);
    late.await.expect("the delayed command succeeds");
    cluster.stop().await;
}

/// Lets a follower catch up with a snapshot of 600 rows, which is about a hundred chunks in five
/// parts. Returns the number of transfers and chunks that were sent.
async fn catch_up_by_snapshot(inject_fault: fn(&TestNetwork)) -> (u64, u64) {
    let mut cluster = Cluster::start(1, frequent_snapshots).await;
    let lagging = make_follower_lag(&mut cluster, 600).await;
    inject_fault(&cluster.network);
    cluster.boot(lagging).await;
    cluster.report_up(lagging);
    cluster.wait_converged(&ALL_NODES, GROUP, 600).await;
    // Log replication resumes once the leader knows that the snapshot is installed.
    cluster.write(GROUP, "after").await;
    cluster.wait_converged(&ALL_NODES, GROUP, 601).await;
    let counts = (cluster.network.snapshots(), cluster.network.chunks());
    cluster.stop().await;
    counts
}

#[tokio::test]
async fn broken_connection_resends_only_one_snapshot_part() {
    let (_, baseline) = catch_up_by_snapshot(|_| ()).await;
    assert!(baseline > 95, "too few chunks for a meaningful test: {baseline}");
    let (_, broken) = catch_up_by_snapshot(|network| network.break_at(90)).await;
    assert!(broken > baseline && broken < baseline + 40, "{broken} chunks instead of {baseline}");
}

#[tokio::test]
async fn lost_final_response_does_not_restart_the_snapshot() {
    let (transfers, baseline) = catch_up_by_snapshot(|_| ()).await;
    // Lose the response to the last part of the snapshot. That part starts at chunk 102.
    let (repeated, chunks) = catch_up_by_snapshot(|network| network.lose_response_at(102)).await;
    assert!(repeated > transfers, "the last part was not retried: {repeated} transfers");
    assert!(chunks < baseline + 40, "{chunks} chunks instead of {baseline}");
}

#[tokio::test]
async fn disconnect_during_long_install_resends_one_part_and_waits() {
    /// How long the installation is blocked. This is longer than the time for which the sender of a
    /// snapshot tries to reconnect.
    const LONG_INSTALL: Duration = Duration::from_secs(11);
    let mut cluster = Cluster::start(1, frequent_snapshots_on_one_thread).await;
    let lagging = make_follower_lag(&mut cluster, 600).await;
    let (release, gate) = std::sync::mpsc::channel();
    let store = cluster.table(lagging, GROUP);
    store.block_next(BlockPoint::Install, gate);
    cluster.boot(lagging).await;
    cluster.report_up(lagging);
    eventually("the installation starts", || async {
        !store.is_block_pending(BlockPoint::Install)
    })
    .await;
    let transfers = cluster.network.snapshots();
    let baseline = cluster.network.chunks();
    // Write another entry. If the transfer were restarted instead of resumed, it would now send a
    // newer snapshot.
    cluster.write(GROUP, "meanwhile").await;
    sleep(LONG_INSTALL).await;
    cluster.network.disconnect_transfers();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(
        cluster.network.snapshots(),
        transfers,
        "the snapshot was acknowledged before it was durable"
    );
    drop(release);
    cluster.wait_converged(&ALL_NODES, GROUP, 601).await;
    let resent = cluster.network.chunks() - baseline;
    assert!(resent < 40, "{resent} of {baseline} chunks were sent again");
    cluster.stop().await;
}

#[tokio::test]
async fn lagging_node_receives_at_most_two_snapshots_at_a_time() {
    let mut cluster = Cluster::start(6, frequent_snapshots).await;
    let groups = (1..=6).map(GroupId);
    let lagging = NodeId(3);
    cluster.kill(lagging).await;
    cluster.report_down(lagging);
    for number in 0..200 {
        for group in groups.clone() {
            cluster.write(group, &format!("{number}")).await;
        }
    }
    for group in groups.clone() {
        let leader = cluster.leader(group).await;
        let purged = || async { cluster.purged_entries(leader, group) >= 100 };
        eventually("the log is purged", purged).await;
    }
    // Each of the two leaders has several snapshots to send. Slow them down so that they overlap.
    cluster.network.set_chunk_delay(Duration::from_millis(20));
    cluster.boot(lagging).await;
    cluster.report_up(lagging);
    for group in groups {
        cluster.wait_converged(&ALL_NODES, group, 200).await;
    }
    assert_eq!(cluster.network.incoming_snapshots_max(), 2);
    cluster.stop().await;
}

/// Leaves a node with almost no free disk space.
fn fill_disk(cluster: &Cluster, node: NodeId) -> MemoryDisk {
    let disk = cluster.disk(node).clone();
    let filler = disk.create("others").and_then(|file| file.set_len(64 << 20));
    filler.expect("the disk has space for the file");
    // Leave 4 MiB free. That is far less than the node's disk reserve, which on a disk this small
    // is half of the capacity.
    disk.set_capacity(disk.used() + (4 << 20));
    disk
}

#[tokio::test]
async fn no_snapshot_is_read_for_a_node_reporting_low_disk() {
    let mut cluster = Cluster::start(1, frequent_snapshots).await;
    let lagging = make_follower_lag(&mut cluster, 300).await;
    let disk = fill_disk(&cluster, lagging);
    cluster.boot(lagging).await;
    cluster.report_up(lagging);
    eventually("the node reports low disk space", || async {
        cluster.raft(lagging).health().low_disk
    })
    .await;
    let store = cluster.table(cluster.leader(GROUP).await, GROUP);
    let before = store.view_count();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(
        store.view_count() <= before + 1,
        "one view may have been in flight, but not one per second"
    );
    disk.set_capacity(u64::MAX);
    cluster.wait_converged(&ALL_NODES, GROUP, 300).await;
    cluster.stop().await;
}

#[tokio::test]
async fn node_with_low_disk_refuses_snapshots_until_it_has_space() {
    let mut cluster = Cluster::start(1, frequent_snapshots).await;
    let lagging = make_follower_lag(&mut cluster, 300).await;
    let disk = fill_disk(&cluster, lagging);
    // The leader sends no snapshot to a node that reports low disk space, so hide the report.
    cluster.network.hide_health();
    cluster.boot(lagging).await;
    cluster.report_up(lagging);
    eventually("the snapshot is retried", || async { cluster.network.snapshots() > 2 }).await;
    assert_eq!(
        cluster.table(lagging, GROUP).list(),
        Vec::<Bytes>::new(),
        "no snapshot was installed"
    );
    disk.set_capacity(u64::MAX);
    cluster.wait_converged(&ALL_NODES, GROUP, 300).await;
    cluster.stop().await;
}

#[tokio::test]
async fn log_is_never_purged_beyond_the_flushed_state() {
    let mut cluster = Cluster::start(1, frequent_snapshots).await;
    for round in 0..4 {
        for number in 0..120 {
            cluster.write(GROUP, &format!("{round}.{number}")).await;
        }
        // Not every entry is purged. The last snapshot may be up to 50 entries behind the end of
        // the log, and the purge may be up to 20 entries behind the snapshot.
        let min_purged = (round as u64 + 1) * 120 - 75;
        eventually("all logs are purged", || async {
            ALL_NODES.iter().all(|node| cluster.purged_entries(*node, GROUP) >= min_purged)
        })
        .await;
        // Restart each node after a power loss. If its log had been purged beyond the state
        // machine's last flush, the node could not restart.
        for node in ALL_NODES {
            cluster.kill(node).await;
            cluster.lose_power(node, node.0);
            cluster.boot(node).await;
        }
        cluster.wait_converged(&ALL_NODES, GROUP, (round + 1) * 120).await;
    }
    cluster.stop().await;
}
