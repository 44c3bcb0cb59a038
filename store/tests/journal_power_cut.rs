//! Power cuts on a real file system. An ext4 file system on a loop device is shut down without
//! flushing its own journal, which loses everything that was not synced. Every acknowledged entry
//! must survive.

#![allow(clippy::disallowed_methods, reason = "the child is stopped after a real delay")]

use std::sync::Arc;
use std::time::Duration;

use store::{FsDisk, Journal};

use crate::journal::{JournalModel, SeededRng, config};
use crate::{child, power};

const ROUNDS: u64 = 12;
const DISK_MEGABYTES: u32 = 96;

/// The child process of the next test. Does nothing when run on its own.
#[test]
fn writes_until_power_is_cut() {
    child::write_if_child();
}

#[test]
fn no_acknowledged_entry_is_lost_by_a_power_loss() {
    let Some(mounted) = power::LoopbackDisk::create_or_skip(DISK_MEGABYTES) else { return };
    let journal_dir = mounted.path().join("journal");
    let mut model = JournalModel::default();
    let mut rng = SeededRng(1);
    let mut total = 0;
    for round in 0..ROUNDS {
        let (mut process, lines) =
            child::start("journal_power_cut::writes_until_power_is_cut", &journal_dir, round);
        std::thread::sleep(Duration::from_micros(rng.below(250_000)));
        let cut = mounted.cut_power();
        process.kill().expect("it is our child");
        process.wait().expect("it is our child");
        cut.expect("power is cut");
        let acknowledged = child::read_last_acknowledged(lines);
        mounted.remount().expect("mounted again");
        let disk = FsDisk::open(&journal_dir).expect("opens");
        let journal = Journal::open(Arc::new(disk), config()).expect("opens after a power loss");
        let checked = child::check_recovered(&journal, &model, round, acknowledged);
        model = checked.unwrap_or_else(|error| panic!("round {round}: {error}"));
        journal.close();
        total += acknowledged;
    }
    println!("{ROUNDS} power losses, {total} acknowledged calls");
    assert!(total > ROUNDS, "the children wrote too little");
}
