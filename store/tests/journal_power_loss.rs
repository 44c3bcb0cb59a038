//! Seeded power losses and kills on the simulated disk. After each, the journal must contain every
//! acknowledged call, in order, and nothing that was not submitted.
//!
//! Each seed restarts one journal several times. A run stops after a random number of disk
//! operations, which can be anywhere: between a write and its fsync, or during a segment rollover,
//! a removal or a recovery. A failure prints its seed.

use crate::journal::{RandomWorkload, SeededRng, config, open};
use std::sync::Arc;
use store::disk::InjectedFault;
use store::{ExecutionMode, Journal, MemoryDisk};

const GROUPS: u32 = 4;

struct CrashSimulation {
    disk: MemoryDisk,
    rng: SeededRng,
    workload: RandomWorkload,
    trace: String,
}

impl CrashSimulation {
    fn new(seed: u64, execution_mode: ExecutionMode) -> Self {
        Self {
            disk: MemoryDisk::new(execution_mode),
            rng: SeededRng(seed ^ 0xfeed),
            workload: RandomWorkload::new(seed, GROUPS),
            trace: format!("seed {seed}"),
        }
    }

    /// Invalidates all handles with a power loss or a kill.
    fn crash(&mut self, power_loss: bool) {
        self.disk =
            if power_loss { self.disk.power_loss(self.rng.next()) } else { self.disk.kill() };
        self.trace += if power_loss { ", power loss" } else { ", kill" };
    }

    fn open(&mut self) -> Option<Journal> {
        match open(self.disk.clone()) {
            Ok(journal) => Some(journal),
            Err(error) if format!("{error}").contains("simulated machine has stopped") => None,
            Err(error) => panic!("{}: {error}", self.trace),
        }
    }

    /// Opens the journal, possibly crashing several times during recovery, and checks its contents.
    fn recover(&mut self) -> Journal {
        loop {
            if self.rng.below(3) == 0 {
                let operations = self.rng.below(12);
                self.disk.stop_after(operations);
                self.trace += &format!(", recovery stopped after {operations}");
            }
            let Some(journal) = self.open() else {
                let power_loss = self.rng.below(2) == 0;
                self.crash(power_loss);
                continue;
            };
            self.workload
                .check_recovered(&journal)
                .unwrap_or_else(|error| panic!("{}: {error}", self.trace));
            if self.rng.below(2) == 0 {
                return journal;
            }
            // Recovered state must be durable, so it must survive an immediate power loss.
            self.crash(true);
            drop(journal);
        }
    }

    fn run_workload(&mut self, journal: &Journal, faults: bool) {
        let operations = self.rng.below(250);
        self.disk.stop_after(operations);
        self.trace += &format!(", run of {operations} operations");
        if faults && self.rng.below(2) == 0 {
            let fault =
                if self.rng.below(2) == 0 { InjectedFault::Sync } else { InjectedFault::Write };
            self.disk.fail_next(fault);
            self.trace += &format!(" with {fault:?}");
        }
        let busy = self.rng.below(2) == 0;
        for _ in 0..self.rng.below(200) {
            self.workload.submit_random_call(journal);
            for _ in 0..self.rng.below(3) {
                // If `busy` is set, simulate a disk that is never idle: step the journal only while
                // writes are queued. Maintenance then never runs, so the writer has to create
                // segments on demand.
                if !busy || journal.stats().queued_bytes > 0 {
                    journal.step();
                }
            }
            if journal.fatal_error().is_some() && self.rng.below(4) == 0 {
                break;
            }
        }
    }
}

fn crash_repeatedly(seed: u64, execution_mode: ExecutionMode, faults: bool) {
    let mut simulation = CrashSimulation::new(seed, execution_mode);
    for _ in 0..8 {
        let journal = simulation.recover();
        simulation.run_workload(&journal, faults);
        let power_loss = simulation.rng.below(3) > 0;
        simulation.crash(power_loss);
        drop(journal);
    }
    simulation.recover();
}

/// Returns the seeds to test. Set `JOURNAL_SEEDS` to `from..to` for a longer search.
fn seeds(default: u64) -> std::ops::Range<u64> {
    let Ok(range) = std::env::var("JOURNAL_SEEDS") else {
        return 0..default;
    };
    let (from, to) = range.split_once("..").expect("JOURNAL_SEEDS=from..to");
    from.parse().expect("a number")..to.parse().expect("a number")
}

#[test]
fn no_acknowledged_call_is_lost_when_batches_are_small() {
    for seed in seeds(60) {
        crash_repeatedly(seed, ExecutionMode::Inline, false);
    }
}

#[test]
fn no_acknowledged_call_is_lost_when_batches_are_large() {
    for seed in seeds(60) {
        crash_repeatedly(seed, ExecutionMode::Stepped, false);
    }
}

#[test]
fn no_acknowledged_call_is_lost_when_fsyncs_and_writes_fail() {
    for seed in seeds(60) {
        crash_repeatedly(seed, ExecutionMode::Stepped, true);
    }
}

#[test]
fn simulation_is_deterministic_per_seed() {
    let files = |seed| {
        let disk = MemoryDisk::new(ExecutionMode::Stepped);
        let journal = Journal::open(Arc::new(disk.clone()), config()).expect("opens");
        let mut workload = RandomWorkload::new(seed, GROUPS);
        for _ in 0..400 {
            workload.submit_random_call(&journal);
            if workload.rng.below(3) == 0 {
                journal.step();
            }
        }
        let disk = disk.power_loss(seed);
        let names = store::Disk::list(&disk).expect("a live disk");
        names.iter().map(|name| disk.contents(name).expect("the file exists")).collect::<Vec<_>>()
    };
    assert!(files(5) == files(5));
    assert!(files(5) != files(6), "different seeds must give different files");
}
