//! A child process that writes to a journal until it is killed, and the parent's check of the
//! result.
//!
//! The child is this test binary, run again. It prints the number of each acknowledged call to its
//! standard output. The parent generates the same calls from the same seed, so it knows what each
//! one was.

#![allow(unreachable_pub, reason = "a module of a test program")]

use crate::journal::{self as support, GroupModel, JournalCall, JournalModel, SeededRng};
use bytes::Bytes;
use std::io::Write;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use store::{FsDisk, Journal};

pub const GROUPS: u32 = 6;
const DIR_ENV: &str = "JOURNAL_CHILD_DIR";
const SEED_ENV: &str = "JOURNAL_CHILD_SEED";
/// The maximum number of unacknowledged calls in the child. The parent therefore considers at most
/// this many calls after the last acknowledged one.
pub const IN_FLIGHT_MAX: u64 = 64;

/// Reads a journal's contents into a model.
pub fn read_model(journal: &Journal) -> JournalModel {
    let groups = (0..GROUPS).map(|group| {
        let log = journal.group(group);
        let state = support::state(journal, group);
        let entries = log.read(0, u64::MAX, usize::MAX).expect("readable");
        let entries = entries.into_iter().map(|entry| (entry.index, entry)).collect();
        (group, GroupModel { vote: state.vote, purged: state.purged, entries })
    });
    JournalModel { groups: groups.filter(|(_, group)| *group != GroupModel::default()).collect() }
}

/// Runs the child's write loop. Does nothing in the parent.
pub fn write_if_child() {
    let Ok(dir) = std::env::var(DIR_ENV) else {
        return;
    };
    let seed = std::env::var(SEED_ENV).expect("the parent sets it").parse().expect("a number");
    let disk = FsDisk::open(dir).expect("opens");
    let journal = Journal::open(Arc::new(disk), support::config()).expect("opens");
    let mut model = read_model(&journal);
    let mut rng = SeededRng(seed);
    let acknowledged = Arc::new(AtomicU64::new(0));
    println!("ready");
    for submitted in 1_u64.. {
        while submitted - acknowledged.load(Ordering::Acquire) > IN_FLIGHT_MAX {
            std::thread::yield_now();
        }
        let call = model.random_call(&mut rng, GROUPS);
        model.apply(&call);
        let count = Arc::clone(&acknowledged);
        let done = Box::new(move |result: Result<(), store::StoreError>| {
            if result.is_err() {
                return; // The disk has failed.
            }
            let line = format!("{submitted}\n");
            // The call has been acknowledged. Print its number with a single unbuffered write, so
            // that the parent reads only whole numbers of acknowledged calls, even if this process
            // dies right afterwards.
            if std::io::stdout().lock().write_all(line.as_bytes()).is_ok() {
                count.store(submitted, Ordering::Release);
            }
        });
        let log = journal.group(call.group());
        support::submit(&log, &call, done);
        if submitted % 8 == 0 {
            log.save_committed(Bytes::copy_from_slice(&submitted.to_le_bytes()));
        }
        if journal.fatal_error().is_some() {
            return;
        }
    }
}

/// Starts the child and waits until it reports that it is ready.
pub fn start(test: &str, dir: &Path, seed: u64) -> (Child, std::io::BufReader<ChildStdout>) {
    let mut child = Command::new(std::env::current_exe().expect("this program has a path"))
        .args(["--exact", test, "--nocapture", "--test-threads=1"])
        .env(DIR_ENV, dir)
        .env(SEED_ENV, seed.to_string())
        .stdout(Stdio::piped())
        .stderr(Stdio::inherit())
        .spawn()
        .expect("this program can be started again");
    let mut lines = std::io::BufReader::new(child.stdout.take().expect("it is piped"));
    let mut line = String::new();
    while !line.ends_with("ready\n") {
        line.clear();
        let read = std::io::BufRead::read_line(&mut lines, &mut line).expect("readable");
        assert!(read > 0, "the child ended before it was ready");
    }
    (child, lines)
}

/// Reads the child's output to the end and returns the number of the last acknowledged call.
pub fn read_last_acknowledged(lines: impl std::io::BufRead) -> u64 {
    let mut last = 0;
    for line in lines.lines().map_while(Result::ok) {
        let Ok(number) = line.parse::<u64>() else {
            continue;
        };
        assert_eq!(number, last + 1, "completions run in submission order");
        last = number;
    }
    last
}

/// Checks that `journal` equals the state `base` plus a prefix of the calls generated from `seed`.
/// The prefix must include the first `acknowledged` calls. Returns the recovered state.
pub fn check_recovered(
    journal: &Journal,
    base: &JournalModel,
    seed: u64,
    acknowledged: u64,
) -> Result<JournalModel, String> {
    let recovered = read_model(journal);
    let mut model = base.clone();
    let mut rng = SeededRng(seed);
    for applied in 0..=acknowledged + IN_FLIGHT_MAX {
        let call = model.random_call(&mut rng, GROUPS);
        if applied >= acknowledged {
            let parts = match &call {
                JournalCall::Append { count, .. } => 0..*count,
                _ => 0..1,
            };
            for part in parts {
                let mut model = model.clone();
                if let JournalCall::Append { group, from, term, .. } = call
                    && part > 0
                {
                    model.apply(&JournalCall::Append { group, from, count: part, term });
                }
                model.groups.retain(|_, group| *group != GroupModel::default());
                if model == recovered {
                    return Ok(recovered);
                }
            }
        }
        model.apply(&call);
    }
    Err(format!("the recovered journal matches no prefix with at least {acknowledged} calls"))
}
