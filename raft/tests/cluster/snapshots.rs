//! Claims about snapshots and purges.

use std::time::Duration;

use bytes::Bytes;
use raft::{Config, GroupId, NodeId, Place};
use store::{MemoryDisk, disk::Disk as _};
use tokio::time::{sleep, timeout};

use crate::harness::{Cluster, eventually, nodes::ALL, table::Step, wire::Wire};

const GROUP: GroupId = GroupId(1);
const OTHER: GroupId = GroupId(2);
/// Whoever is not held up needs much less.
const MEANWHILE: Duration = Duration::from_secs(10);

/// Snapshots often and keeps almost nothing, in small chunks.
fn eager(config: &mut Config) {
    config.snapshot_entries = 50;
    config.keep_entries = 10;
    config.chunk_bytes = 64;
}

/// The same, with all groups of a node on a thread that it has for them.
fn eager_on_one_thread(config: &mut Config) {
    eager(config);
    config.place = Place::Threads(1);
    // Tests hold entries on purpose.
    config.commit_patience = 2 * MEANWHILE;
}

/// Kills a follower and writes so many commands that the log would not serve it any more.
async fn leave_behind(cluster: &mut Cluster, commands: u64) -> NodeId {
    let away = NodeId(3);
    cluster.kill(away).await;
    cluster.notice_lost(away);
    for number in 0..commands {
        cluster.write(GROUP, &format!("{number}")).await;
    }
    let leader = cluster.leader(GROUP).await;
    let purged = || async { cluster.purged(leader, GROUP) >= commands - 100 };
    eventually("the log is purged", purged).await;
    away
}

#[tokio::test]
async fn a_follower_behind_the_purged_log_catches_up_by_snapshot() {
    let mut cluster = Cluster::start(1, eager).await;
    cluster.write(GROUP, "before").await;
    cluster.leader(GROUP).await;
    let away = leave_behind(&mut cluster, 300).await;
    cluster.boot(away).await;
    cluster.notice_back(away);
    cluster.converged(&ALL, GROUP, 301).await;
    assert!(cluster.wire.snapshots() > 0, "it must have needed one");
    // What was installed is durable, and the log goes on from there.
    cluster.write(GROUP, "after").await;
    cluster.kill(away).await;
    cluster.lose_power(away, 7);
    cluster.boot(away).await;
    let list = cluster.converged(&ALL, GROUP, 302).await;
    assert_eq!(list[301], Bytes::from("after"));
    cluster.stop().await;
}

#[tokio::test]
async fn the_other_groups_of_a_thread_go_on_while_one_installs_a_snapshot() {
    let mut cluster = Cluster::start(2, eager_on_one_thread).await;
    let away = leave_behind(&mut cluster, 300).await;
    let (open, gate) = std::sync::mpsc::channel();
    let table = cluster.table(away, GROUP);
    table.hold(Step::Install, gate);
    cluster.boot(away).await;
    cluster.notice_back(away);
    eventually("it installs", || async { !table.waits_to_be_held(Step::Install) }).await;
    cluster.write(OTHER, "meanwhile").await;
    cluster.converged(&ALL, OTHER, 1).await;
    assert!(table.list().len() < 300, "it installs still");
    drop(open);
    cluster.converged(&ALL, GROUP, 300).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_barrier_that_takes_long_holds_up_neither_its_group_nor_others_of_the_thread() {
    let cluster = Cluster::start(2, eager_on_one_thread).await;
    cluster.write(GROUP, "first").await;
    let leader = cluster.leader(GROUP).await;
    let (open, gate) = std::sync::mpsc::channel();
    let table = cluster.table(leader, GROUP);
    table.hold(Step::Flush, gate);
    let mut written = 1;
    while table.waits_to_be_held(Step::Flush) {
        cluster.write(GROUP, "until a snapshot is due").await;
        written += 1;
    }
    let durable = table.disk.lock().expect("not poisoned").list.len();
    let meanwhile = async {
        cluster.write(GROUP, "the same").await;
        cluster.write(OTHER, "another").await;
        let (_, mut rows) = cluster.group(leader, GROUP).view().await.expect("it runs");
        rows.next_chunk(usize::MAX).expect("memory is readable").map(|rows| rows.len())
    };
    let viewed = timeout(MEANWHILE, meanwhile).await.expect("the thread stands still");
    assert_eq!(viewed, Some(written + 1));
    assert_eq!(table.disk.lock().expect("not poisoned").list.len(), durable, "it goes on still");
    drop(open);
    cluster.converged(&ALL, GROUP, written + 1).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_group_whose_tables_are_behind_holds_up_nobody_else() {
    let cluster = Cluster::start(2, eager_on_one_thread).await;
    for group in [GROUP, OTHER] {
        cluster.write(group, "first").await;
    }
    let leader = cluster.leader(GROUP).await;
    let (open, gate) = std::sync::mpsc::channel();
    let table = cluster.table(leader, GROUP);
    table.hold(Step::Apply, gate);
    let late = cluster.group(leader, GROUP).submit("late".into()).expect("it leads");
    eventually("it waits for the disk", || async { !table.waits_to_be_held(Step::Apply) }).await;
    let meanwhile = async {
        cluster.write(OTHER, "meanwhile").await;
        cluster.converged(&ALL, OTHER, 2).await
    };
    timeout(MEANWHILE, meanwhile).await.expect("the thread stands still");
    drop(open);
    late.await.expect("it was late and no more");
    cluster.stop().await;
}

/// A follower that needs a snapshot of 600 rows: about a hundred chunks, in five parts. How many transfers and
/// chunks that took.
async fn catch_up(disturb: fn(&Wire)) -> (u64, u64) {
    let mut cluster = Cluster::start(1, eager).await;
    let away = leave_behind(&mut cluster, 600).await;
    disturb(&cluster.wire);
    cluster.boot(away).await;
    cluster.notice_back(away);
    cluster.converged(&ALL, GROUP, 600).await;
    // The log goes on when the leader knows that the snapshot is there.
    cluster.write(GROUP, "after").await;
    cluster.converged(&ALL, GROUP, 601).await;
    let took = (cluster.wire.snapshots(), cluster.wire.chunks());
    cluster.stop().await;
    took
}

#[tokio::test]
async fn a_link_that_breaks_costs_a_part_of_a_snapshot_and_not_all_that_was_sent() {
    let (_, whole) = catch_up(|_| ()).await;
    assert!(whole > 95, "too few chunks to tell: {whole}");
    let (_, broken) = catch_up(|wire| wire.break_at(90)).await;
    assert!(broken > whole && broken < whole + 40, "{broken} chunks instead of {whole}");
}

#[tokio::test]
async fn a_snapshot_that_was_installed_unheard_is_not_sent_again() {
    let (transfers, whole) = catch_up(|_| ()).await;
    // The last part begins behind the 101st chunk.
    let (repeated, unheard) = catch_up(|wire| wire.lose_answer_at(102)).await;
    assert!(repeated > transfers, "it was not asked again: {repeated} transfers");
    assert!(unheard < whole + 40, "{unheard} chunks instead of {whole}");
}

#[tokio::test]
async fn a_link_that_breaks_late_in_a_long_installation_costs_one_part_and_is_answered_at_its_end()
{
    /// Longer than a link may be down.
    const LONG: Duration = Duration::from_secs(11);
    let mut cluster = Cluster::start(1, eager_on_one_thread).await;
    let away = leave_behind(&mut cluster, 600).await;
    let (open, gate) = std::sync::mpsc::channel();
    let table = cluster.table(away, GROUP);
    table.hold(Step::Install, gate);
    cluster.boot(away).await;
    cluster.notice_back(away);
    eventually("it installs", || async { !table.waits_to_be_held(Step::Install) }).await;
    let (answered, whole) = (cluster.wire.snapshots(), cluster.wire.chunks());
    // Whatever began anew would be of a later state.
    cluster.write(GROUP, "meanwhile").await;
    sleep(LONG).await;
    cluster.wire.hang_up();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.wire.snapshots(), answered, "it says that it has what it may yet lose");
    drop(open);
    cluster.converged(&ALL, GROUP, 601).await;
    let again = cluster.wire.chunks() - whole;
    assert!(again < 40, "{again} of {whole} chunks were sent again");
    cluster.stop().await;
}

#[tokio::test]
async fn whoever_is_behind_in_many_groups_is_sent_two_snapshots_at_once_and_gets_all() {
    let mut cluster = Cluster::start(6, eager).await;
    let groups = (1..=6).map(GroupId);
    let away = NodeId(3);
    cluster.kill(away).await;
    cluster.notice_lost(away);
    for number in 0..200 {
        for group in groups.clone() {
            cluster.write(group, &format!("{number}")).await;
        }
    }
    for group in groups.clone() {
        let leader = cluster.leader(group).await;
        let purged = || async { cluster.purged(leader, group) >= 100 };
        eventually("the log is purged", purged).await;
    }
    // Each of the two leaders has several to send, and none of them is over before the next one begins.
    cluster.wire.slow_down(Duration::from_millis(20));
    cluster.boot(away).await;
    cluster.notice_back(away);
    for group in groups {
        cluster.converged(&ALL, group, 200).await;
    }
    assert_eq!(cluster.wire.arriving_max(), 2);
    cluster.stop().await;
}

/// Leaves hardly anything free of a node's disk.
fn fill(cluster: &Cluster, node: NodeId) -> MemoryDisk {
    let disk = cluster.disk(node).clone();
    let others = disk.create("others").and_then(|file| file.set_len(64 << 20));
    others.expect("there is room still");
    // Half is kept of a disk that small.
    disk.set_capacity(disk.used() + (4 << 20));
    disk
}

#[tokio::test]
async fn for_whoever_says_that_it_has_no_room_no_snapshot_is_read() {
    let mut cluster = Cluster::start(1, eager).await;
    let away = leave_behind(&mut cluster, 300).await;
    let disk = fill(&cluster, away);
    cluster.boot(away).await;
    cluster.notice_back(away);
    eventually("it says so", || async { cluster.raft(away).condition().low_disk }).await;
    let table = cluster.table(cluster.leader(GROUP).await, GROUP);
    let before = table.views();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(table.views() <= before + 1, "one may have been under way, and not one a second");
    disk.set_capacity(u64::MAX);
    cluster.converged(&ALL, GROUP, 300).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_nearly_full_disk_takes_no_snapshot_until_it_has_room() {
    let mut cluster = Cluster::start(1, eager).await;
    let away = leave_behind(&mut cluster, 300).await;
    let disk = fill(&cluster, away);
    // Who says so is not offered any; this one is not heard.
    cluster.wire.hush();
    cluster.boot(away).await;
    cluster.notice_back(away);
    eventually("it was offered again", || async { cluster.wire.snapshots() > 2 }).await;
    assert_eq!(cluster.table(away, GROUP).list(), Vec::<Bytes>::new(), "it took one");
    disk.set_capacity(u64::MAX);
    cluster.converged(&ALL, GROUP, 300).await;
    cluster.stop().await;
}

#[tokio::test]
async fn nodes_that_know_no_parts_are_sent_a_snapshot_as_one() {
    let (_, chunks) = catch_up(Wire::take_whole_only).await;
    assert!(chunks > 95 + 2, "the refused part, and then all: {chunks}");
}

#[tokio::test]
async fn nothing_is_purged_that_the_machine_could_still_lose() {
    let mut cluster = Cluster::start(1, eager).await;
    for round in 0..4 {
        for number in 0..120 {
            cluster.write(GROUP, &format!("{round}.{number}")).await;
        }
        // A snapshot may be short of 50 entries, a purge of 20 more.
        let enough = (round as u64 + 1) * 120 - 75;
        eventually("all logs are purged", || async {
            ALL.iter().all(|node| cluster.purged(*node, GROUP) >= enough)
        })
        .await;
        // If the log had been purged beyond the flush, this node could not open again.
        for node in ALL {
            cluster.kill(node).await;
            cluster.lose_power(node, node.0);
            cluster.boot(node).await;
        }
        cluster.converged(&ALL, GROUP, (round + 1) * 120).await;
    }
    cluster.stop().await;
}
