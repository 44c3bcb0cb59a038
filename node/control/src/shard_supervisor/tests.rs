//! Tests which replicas start with which slots, and the deletion of a replica's rows across crashes.

use std::ops::Range;

use bytes::Bytes;
use cluster_config::{ClusterConfig, GroupId, NodeId, SLOTS, Split};
use proto::{keys, row, rows};
use raft::{LogSummary, Position, StartMode};
use shard::state::offline::delete_applied_state;
use store::MemoryTables;
use store::tables::{Batch, Direction, KeyRange, Row, Tables as _};

use super::inventory::{Inventory, StartPlan, StoredReplica, read_stored};
use super::removal::is_placed_elsewhere;
use super::row_collector::RowCollector;

const NODE: NodeId = NodeId(4);
const PARENT: GroupId = GroupId(1);
const OTHER: GroupId = GroupId(2);
const CHILD: GroupId = GroupId(3);

/// Returns a config in which [`CHILD`] (50..100) was split off [`PARENT`] (0..50), and [`NODE`] is a
/// voter of the shards in `placed`.
fn config(placed: &[GroupId]) -> ClusterConfig {
    let text = r#"{"cluster":"c","epoch":9,"nodes":{},"voters":[1],"settings":{},"keys":[],"shards":{
        "1":{"slots":{"start":0,"end":50},"replicas":[1,2,3],"moves":1},
        "2":{"slots":{"start":100,"end":16384},"replicas":[1,2,3],"moves":1},
        "3":{"slots":{"start":50,"end":100},"replicas":[1,2,3],"moves":1,"parent":1}}}"#;
    let mut config: ClusterConfig = serde_json::from_str(text).expect("a valid cluster config");
    for group in placed {
        config.shards.get_mut(group).expect("a shard").replicas[2] = NODE;
    }
    config
}

fn at(index: u64) -> Option<Position> {
    Some(Position { term: 1, node: 1, index })
}

fn plan(group: GroupId, slots: Range<u16>, mode: StartMode, needs_snapshot: bool) -> StartPlan {
    StartPlan { group, slots, mode, needs_snapshot }
}

fn with_stored(group: GroupId, slots: Range<u16>) -> Inventory {
    let stored = [(group, StoredReplica { slots, applied: at(9) })].into();
    Inventory { stored, ..Inventory::default() }
}

fn with_log(group: GroupId, last: Option<Position>, purged: Option<Position>) -> Inventory {
    let logs = [(group, LogSummary { last, purged, is_suspect: false })].into();
    Inventory { logs, ..Inventory::default() }
}

#[test]
fn empty_replica_starts_only_where_its_shard_is_placed_or_moving() {
    let empty = Inventory::default();
    let mut config = config(&[]);
    assert_eq!(empty.empty_starts(&config, NODE), []);
    assert!(is_placed_elsewhere(&config, OTHER, NODE));
    config.shards.get_mut(&OTHER).expect("a shard").moving = Some([1, 2, 4].map(NodeId).into());
    assert_eq!(
        empty.empty_starts(&config, NODE),
        [plan(OTHER, 100..SLOTS, StartMode::Join, false)]
    );
    assert!(!is_placed_elsewhere(&config, OTHER, NODE));
    assert!(!is_placed_elsewhere(&config, OTHER, NodeId(3)), "the move is not finished");
    assert!(!is_placed_elsewhere(&config, GroupId(9), NODE), "the config may be stale");
}

#[test]
fn every_quorum_of_a_moving_shard_includes_a_serving_replica() {
    let serving = |target: [u64; 3]| -> Vec<u64> {
        let mut config = config(&[]);
        config.shards.get_mut(&OTHER).expect("a shard").moving = Some(target.map(NodeId).into());
        config.serving_replicas(OTHER).iter().map(|node| node.0).collect()
    };
    assert_eq!(serving([4, 3, 2]), [3, 2]);
    assert_eq!(serving([4, 2, 5]), [2, 1, 3], "nodes 1 and 3 are a quorum without node 2");
    assert_eq!(serving([4, 5, 6]), [1, 2, 3]);
}

#[test]
fn replica_that_may_still_vote_starts_although_it_is_not_placed() {
    let config = config(&[]);
    let expected = [plan(OTHER, 100..SLOTS, StartMode::Join, false)];
    assert_eq!(with_stored(OTHER, 100..SLOTS).stored_starts(&config, NODE), expected);
    assert_eq!(with_log(OTHER, at(9), None).empty_starts(&config, NODE), expected);
}

#[test]
fn removed_replica_starts_again_only_when_placed_and_from_a_snapshot() {
    let mut removed = with_log(OTHER, at(9), at(9));
    let expected = [plan(OTHER, 100..SLOTS, StartMode::Join, true)];
    assert_eq!(removed.empty_starts(&config(&[]), NODE), []);
    assert_eq!(removed.empty_starts(&config(&[OTHER]), NODE), expected);
    let interrupted = with_log(OTHER, at(12), at(9));
    assert_eq!(interrupted.empty_starts(&config(&[]), NODE), expected, "to discard the log");
    removed.logs.get_mut(&OTHER).expect("a log").is_suspect = true;
    assert_eq!(removed.empty_starts(&config(&[]), NODE), expected, "to end the suspicion");
}

#[test]
fn split_parent_joins_by_snapshot_with_only_its_current_slots() {
    let by_snapshot = [plan(PARENT, 0..50, StartMode::Snapshot, true)];
    let config = config(&[PARENT]);
    assert_eq!(Inventory::default().empty_starts(&config, NODE), by_snapshot);
    let mut with_child = with_stored(CHILD, 50..100);
    assert_eq!(with_child.empty_starts(&config, NODE), by_snapshot);

    let whole_log = with_log(PARENT, at(9), None);
    let by_replay = [plan(PARENT, 0..100, StartMode::Join, false)];
    assert_eq!(whole_log.empty_starts(&config, NODE), by_replay);
    with_child.logs = whole_log.logs;
    assert_eq!(with_child.empty_starts(&config, NODE), by_snapshot, "replay would overwrite it");
}

#[test]
fn child_waits_until_its_parent_gives_up_the_slots() {
    let mut config = config(&[CHILD]);
    let expected = [plan(CHILD, 50..100, StartMode::Split, false)];
    let lagging = with_stored(PARENT, 0..100);
    assert_eq!(lagging.empty_starts(&config, NODE), []);
    let outbox = keys::outbox(CHILD, 1);
    let unowned = lagging.unowned_ranges(&config);
    assert!(!unowned.iter().any(|range| range.contains(&outbox)), "the split will write it");
    assert_eq!(with_stored(PARENT, 0..50).empty_starts(&config, NODE), expected);
    assert_eq!(Inventory::default().empty_starts(&config, NODE), expected);

    config.shards.remove(&CHILD);
    let parent = config.shards.get_mut(&PARENT).expect("a shard");
    parent.slots = 0..100;
    parent.replicas[2] = NODE;
    parent.splitting = Some(Split { to: CHILD, slots: 50..100 });
    assert_eq!(with_stored(PARENT, 0..50).empty_starts(&config, NODE), expected, "unfinished");
    let only_parent = [plan(PARENT, 0..100, StartMode::Join, false)];
    assert_eq!(Inventory::default().empty_starts(&config, NODE), only_parent);
}

fn applied_row(slots: &Range<u16>) -> Bytes {
    let slots_from = slots.start.into();
    let slots_end = slots.end.into();
    row::encode_applied(&rows::AppliedState {
        index: 9,
        slots_from,
        slots_end,
        ..Default::default()
    })
}

/// Writes and flushes a replica with a few hundred rows.
fn write_replica(tables: &MemoryTables, group: GroupId, slots: &Range<u16>) {
    let mut batch = Batch::new();
    for slot in [slots.start, slots.end - 1] {
        let [high, low] = slot.to_be_bytes();
        (0..150).for_each(|number| batch.put(vec![high, low, number], "row"));
    }
    batch.put(keys::outbox(group, 1), "item");
    batch.put(keys::feed(group, 1), "events");
    batch.put(keys::staging(group, b"key"), "staged");
    batch.put(keys::applied(group), applied_row(slots));
    tables.write(batch).and_then(|()| tables.flush()).expect("in-memory writes succeed");
}

fn all_rows(tables: &MemoryTables) -> Vec<Row> {
    let everything = KeyRange::new(vec![0], vec![0xFF; 64]);
    tables.scan(everything, Direction::Ascending, usize::MAX).expect("readable")
}

/// Runs up to `steps` steps of a new collector, and returns whether it is done.
fn collect(tables: &MemoryTables, steps: usize) -> bool {
    let config = config(&[]);
    let mut collector = RowCollector::default();
    for _ in 0..steps {
        let stored = read_stored(&config, tables).expect("readable");
        collector.set_ranges(Inventory { stored, ..Inventory::default() }.unowned_ranges(&config));
        collector.step(tables).expect("in-memory writes succeed");
    }
    steps > 0 && collector.is_done()
}

/// Returns tables with replicas of both neighbours of [`CHILD`].
fn tables_with_neighbours() -> MemoryTables {
    let tables = MemoryTables::new();
    write_replica(&tables, PARENT, &(0..50));
    write_replica(&tables, OTHER, &(100..SLOTS));
    tables
}

#[test]
fn deletion_resumes_after_a_crash_at_any_step_and_spares_other_replicas() {
    let expected = all_rows(&tables_with_neighbours());
    for steps in 0..7 {
        for surviving in 0..=steps {
            let tables = tables_with_neighbours();
            write_replica(&tables, CHILD, &(50..100));
            let before = all_rows(&tables);
            assert!(collect(&tables, 1) && all_rows(&tables) == before, "every row has an owner");
            delete_applied_state(&tables, CHILD).expect("in-memory writes succeed");
            assert_eq!(collect(&tables, steps), steps >= 5, "a step is bounded");
            let restarted = tables.crash(surviving.min(tables.unflushed()));
            let stored = read_stored(&config(&[]), &restarted).expect("readable");
            assert!(!stored.contains_key(&CHILD), "a partly deleted replica must not start");
            assert!(collect(&restarted, 5));
            assert_eq!(all_rows(&restarted), expected, "{surviving} of {steps} steps survived");
        }
    }
}

#[test]
fn rows_that_a_snapshot_skipped_are_deleted_unless_an_installation_owns_them() {
    let tables = tables_with_neighbours();
    write_replica(&tables, CHILD, &(50..100));
    let mut batch = Batch::new();
    batch.delete(keys::applied(CHILD));
    batch.put(keys::installing(CHILD), applied_row(&(50..75)));
    tables.write(batch).expect("in-memory writes succeed");
    let mut expected = all_rows(&tables);
    expected.retain(|(key, _)| !key.starts_with(&99u16.to_be_bytes()));
    assert!(collect(&tables, 5));
    assert_eq!(all_rows(&tables), expected);
}
