//! Tests that the size changes that a shard reports while it applies commands agree with the sizes
//! that a scan measures.

use std::sync::atomic::{AtomicI64, Ordering};

use super::*;
use crate::state::SizeScan;

const TEXT_BYTES: usize = 4000;

#[derive(Default)]
struct GrowthListener(AtomicI64);

impl ShardListener for GrowthListener {
    fn on_resized(&self, _group: GroupId, bytes: i64) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Scans all slots, and returns their bytes and the number of steps.
fn scan_size(shard: &TestShard) -> (u64, usize) {
    let mut scan = SizeScan::new(shard.reader(), 0..chat::SLOTS);
    let result = (1..100).find_map(|steps| {
        scan.step().expect("readable");
        Some((scan.result()?.total_bytes(), steps))
    });
    result.expect("the scan ends")
}

#[test]
fn counted_growth_follows_the_scanned_size_up_and_down() {
    let mut shard = TestShard::new();
    let growth = Arc::new(GrowthListener::default());
    let tables = Arc::clone(&shard.tables);
    let outbox = shard.outbox.handle();
    let slots = 0..chat::SLOTS;
    let owners = SlotOwners::default();
    shard.machine = ShardStateMachine::open(GROUP, slots, tables, growth.clone(), outbox, owners)
        .expect("the tables open");
    let in_chat = |command| Command::Conversation { id: direct("alice", "bob"), command };
    let assert_counted = |scanned: u64| {
        let counted = u64::try_from(growth.0.load(Ordering::Relaxed)).expect("not negative");
        assert!(counted.abs_diff(scanned) < scanned / 20, "{counted} and {scanned}");
    };

    for number in 0..100 {
        let body = Body { text: "x".repeat(TEXT_BYTES), ..Body::default() };
        let message = message("alice", 1, &format!("m{number}"), None);
        let send = SendMessage { receiver: Some(user("bob")), body, ..message };
        shard.run(&[in_chat(chat::Command::Send(send))]);
    }
    let (full, steps) = scan_size(&shard);
    let rows = shard.rows().into_iter().filter(|(key, _)| key[0] != 0xFF);
    assert_eq!(full, rows.map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>());
    assert!(steps > 1, "a step is bounded");
    assert_counted(full);

    for seq in 1..=20 {
        let change_id = MessageId::parse(&format!("c{seq}")).expect("valid");
        let by = user("alice");
        let device = DeviceId(1);
        let op = MessageOp::Delete;
        let delete = ChangeMessage { by, device, change_id, seq: Seq(seq), op };
        shard.run(&[in_chat(chat::Command::Change(delete))]);
    }
    let (reduced, _) = scan_size(&shard);
    assert!(reduced < full - 15 * TEXT_BYTES as u64, "{reduced} of {full}");
    assert_counted(reduced);
}
