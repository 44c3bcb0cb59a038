//! Tests that the activity marks of earlier versions are replaced by wakes.

use std::sync::atomic::{AtomicBool, Ordering};

use cluster_config::{FeatureLevel, RaisedLevel};
use proto::keys;
use shard::read::conversation_lists::migration::{WakeGate, replace_marks};
use shard::work_queue::LeaderSlots;
use tokio::time::Instant;

use super::*;

/// Returns a long list that lacks a message, because its conversation has only written a mark.
async fn list_with_a_marked_conversation() -> Support {
    let support = Support::dormant(40).await;
    support.write_again_and_lose_the_wake();
    put_mark(&support);
    assert_eq!(support.unread().await, 40);
    support
}

fn put_mark(support: &Support) {
    let id = support.first_conversation();
    let mut batch = store::tables::Batch::new();
    batch.delete(keys::dormant_members(id));
    batch.put(keys::activity(id), row::encode_activity(row::Activity::Active));
    support.fake.tables.write(batch).expect("memory");
}

fn has_mark(support: &Support) -> bool {
    let key = keys::activity(support.first_conversation());
    support.fake.tables.get(&key).expect("memory").is_some()
}

/// Returns the gate of a node that has stopped at `level`, or before any level was raised.
fn gate_at(level: Option<u32>) -> WakeGate {
    let mut config = shard::testing::bootstrapped().expect("a config");
    config.raised =
        level.map(|level| RaisedLevel { level: FeatureLevel(level), release: String::new() });
    let tables = store::MemoryTables::new();
    let row = proto::cluster::encode_cluster_config(&config);
    offline::put_row(&tables, keys::cluster_config(), row).expect("memory");
    WakeGate::new(&tables)
}

/// Starts replacing marks. Returns the flag that says whether the node leads the shard.
fn start_replacing(support: &Support) -> Arc<AtomicBool> {
    let is_leader = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_leader);
    let cluster = support.fake.cluster_view().with_leader_slots(move || {
        if flag.load(Ordering::Relaxed) { LeaderSlots::all() } else { LeaderSlots(Vec::new()) }
    });
    let shards = support.fake.shards();
    tokio::spawn(async move { replace_marks(&shards, &cluster).await });
    is_leader
}

#[tokio::test(start_paused = true)]
async fn list_is_right_when_the_gate_opens() {
    let support = list_with_a_marked_conversation().await;
    let is_leader = start_replacing(&support);
    tokio::spawn(async move {
        sleep(Duration::from_secs(10)).await;
        is_leader.store(true, Ordering::Relaxed);
    });
    let start = Instant::now();
    gate_at(Some(2)).wait(&support.fake.shards()).await;
    assert!((10..15).contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
    assert_eq!(support.unread().await, 41);
    assert!(!has_mark(&support));
}

#[tokio::test(start_paused = true)]
async fn gate_holds_only_a_node_from_below_level_3_and_only_for_a_while() {
    let support = list_with_a_marked_conversation().await;
    let new_node = WakeGate::new(&store::MemoryTables::new());
    for (gate, seconds) in
        [(gate_at(None), 30), (gate_at(Some(2)), 30), (gate_at(Some(3)), 0), (new_node, 0)]
    {
        let start = Instant::now();
        gate.wait(&support.fake.shards()).await;
        assert_eq!(start.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn leader_searches_for_marks_once_in_each_term() {
    let support = Support::dormant(40).await;
    let is_leader = start_replacing(&support);
    let lead_for_a_while = async |leads| {
        is_leader.store(leads, Ordering::Relaxed);
        sleep(Duration::from_secs(5)).await;
    };
    lead_for_a_while(true).await;
    put_mark(&support);
    lead_for_a_while(true).await;
    lead_for_a_while(false).await;
    assert!(has_mark(&support));
    lead_for_a_while(true).await;
    assert!(!has_mark(&support));
}

#[tokio::test(start_paused = true)]
async fn failed_wake_is_proposed_again() {
    let support = list_with_a_marked_conversation().await;
    let is_leader = start_replacing(&support);
    support.fake.faults.lock().push_back(shard::testing::InjectedFault::QueueFull);
    is_leader.store(true, Ordering::Relaxed);
    gate_at(Some(2)).wait(&support.fake.shards()).await;
    assert!(support.fake.faults.lock().is_empty());
    assert_eq!(support.unread().await, 41);
}

#[tokio::test(start_paused = true)]
async fn restore_replaces_marks_by_woken_entries() {
    let support = list_with_a_marked_conversation().await;
    let tables: Arc<dyn Tables> = support.fake.tables.clone();
    offline::reconcile_lists(&tables).expect("memory");
    assert_eq!(support.unread().await, 41);
    assert!(!has_mark(&support));
}
