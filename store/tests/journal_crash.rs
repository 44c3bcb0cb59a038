//! Kills a writing process with SIGKILL at random times, repeatedly on the same directory, and
//! checks that every acknowledged entry survives.
//!
//! A kill keeps the page cache, so this tests framing, ordering and recovery, but not fsync (see
//! `journal_power_cut.rs`).

#![allow(clippy::disallowed_methods, reason = "the child is killed after a real delay")]

use crate::child;

use crate::journal::{JournalModel, SeededRng, config};
use std::sync::Arc;
use std::time::Duration;
use store::{FsDisk, Journal};

const ROUNDS: u64 = 32;

/// The child process of the next test. Does nothing when run on its own.
#[test]
fn writes_until_it_is_killed() {
    child::write_if_child();
}

#[test]
fn no_acknowledged_entry_is_lost_by_a_kill() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut model = JournalModel::default();
    let mut rng = SeededRng(2026);
    let mut total = 0;
    for round in 0..ROUNDS {
        let (mut process, lines) =
            child::start("journal_crash::writes_until_it_is_killed", dir.path(), round);
        std::thread::sleep(Duration::from_micros(rng.below(200_000)));
        process.kill().expect("it is our child");
        process.wait().expect("it is our child");
        let acknowledged = child::read_last_acknowledged(lines);
        let disk = FsDisk::open(dir.path()).expect("opens");
        let journal = Journal::open(Arc::new(disk), config()).expect("opens after a kill");
        let checked = child::check_recovered(&journal, &model, round, acknowledged);
        model = checked.unwrap_or_else(|error| panic!("round {round}: {error}"));
        total += acknowledged;
    }
    println!("{ROUNDS} kills, {total} acknowledged calls");
    assert!(total > ROUNDS, "the children wrote too little");
}
