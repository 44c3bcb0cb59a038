//! Tests of recovery from a crash that loses unflushed batches. No matter which batches are lost,
//! the log must be replayed from exactly where the stored rows end.

use super::*;

#[test]
fn replay_after_crashes_produces_the_same_rows() {
    for seed in 0..60 {
        let generator = CommandGenerator::new(seed);
        let entries = generator.entries(80);
        let mut reference = TestShard::new();
        reference.apply(&entries).expect("storage does not fail");

        let mut tables = MemoryTables::new();
        let mut shard = TestShard::open(Arc::new(tables.clone()));
        let mut crashes = 0;
        loop {
            let next = shard.next_index() as usize;
            if next == entries.len() {
                break;
            }
            let until = (next + 1 + generator.below(6) as usize).min(entries.len());
            shard.apply(&entries[next..until]).expect("storage does not fail");
            match generator.below(8) {
                0 => shard.machine.flusher()().expect("storage does not fail"),
                1 if crashes < 20 => {
                    crashes += 1;
                    let surviving = generator.below(1 + tables.unflushed() as u64) as usize;
                    tables = tables.crash(surviving);
                    shard = TestShard::open(Arc::new(tables.clone()));
                }
                _ => {}
            }
        }
        assert_eq!(shard.rows(), reference.rows(), "seed {seed} after {crashes} crashes");
    }
}

#[test]
fn flushed_state_survives_a_crash() {
    let tables = MemoryTables::new();
    let mut shard = TestShard::open(Arc::new(tables.clone()));
    shard.run(&[send_direct("alice", "bob", 1, "m1", None)]);
    shard.machine.flusher()().expect("storage does not fail");
    shard.run(&[send_direct("alice", "bob", 1, "m2", None)]);
    let shard = TestShard::open(Arc::new(tables.crash(0)));
    assert_eq!(shard.next_index(), 1);
    let head = shard
        .reader()
        .head(direct("alice", "bob"))
        .expect("no error")
        .expect("the conversation exists");
    assert_eq!(head.last_seq, Seq(1));
}
