//! Crash tests for the table engines. A child process writes numbered batches and flushes
//! periodically, until it is killed or its disk loses power at a random time. After reopening, the
//! rows must be exactly those of a prefix of the batches that includes everything covered by the
//! last completed flush.

use crate::power;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use crate::tables::{EngineVariant, full_range};
use bytes::Bytes;
use store::{Batch, Direction, Engine, Row, StoreError, Tables};

/// The environment variable that passes four arguments to the child process: the engine, `sealed`
/// or `plain`, `honest` or `lying`, and the directory. A `lying` child does not really flush.
const CHILD_ENV: &str = "TABLES_CRASH_CHILD";
const KILLS: u64 = 30;
const POWER_CUTS: u64 = 12;
/// How long a child may take to recover the tables that its predecessor left.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

type Model = BTreeMap<Bytes, Bytes>;

/// Builds batch `n`: it updates a counter, deletes one row and writes a few rows of varying size.
fn batch(n: u64) -> Batch {
    let row = |i: u64| format!("row {:03}", i % 211);
    let mut batch = Batch::new();
    batch.put("count", n.to_be_bytes().to_vec());
    batch.delete(row(n * 53));
    for i in 0..n % 4 {
        let length = (n * 131 + i * 977) % 1500;
        batch.put(row(n * 37 + i), vec![(n % 251) as u8; length as usize]);
    }
    batch
}

fn count(tables: &dyn Tables) -> Result<u64, StoreError> {
    let count = tables.get(b"count")?;
    Ok(count.map_or(0, |bytes| u64::from_be_bytes(bytes.as_ref().try_into().expect("8 bytes"))))
}

/// Applies the batches after `from`, up to and including `to`, to `model`.
fn advance(model: &mut Model, from: u64, to: u64) {
    for n in from + 1..=to {
        for change in batch(n).into_changes() {
            match change.value {
                Some(value) => model.insert(change.key, value),
                None => model.remove(&change.key),
            };
        }
    }
}

/// The child process of the crash tests. Does nothing unless its environment variable is set.
#[test]
fn child_writes_until_it_is_killed() {
    let Ok(arguments) = std::env::var(CHILD_ENV) else { return };
    let mut words = arguments.splitn(4, ' ');
    let mut word = || words.next().expect("four words");
    let engine: Engine = word().parse().expect("an engine");
    let variant = EngineVariant { engine, encrypted: word() == "sealed" };
    let real_flush = word() == "honest";
    let tables = variant.open(Path::new(word()));
    let flush = || if real_flush { tables.flush() } else { Ok(()) };
    let report_flushed = |flushed: u64| {
        let mut out = std::io::stdout().lock();
        writeln!(out, "flushed {flushed}").and_then(|()| out.flush()).is_ok()
    };
    let written = AtomicU64::new(count(&*tables).expect("read"));
    // Opening the tables made the recovered state durable, so report it as flushed.
    assert!(report_flushed(written.load(Ordering::SeqCst)));
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::SeqCst) {
                let n = written.load(Ordering::SeqCst) + 1;
                if tables.write(batch(n)).is_err() {
                    stop.store(true, Ordering::SeqCst);
                }
                written.store(n, Ordering::SeqCst);
            }
        });
        let mut flushed = 0;
        while !stop.load(Ordering::SeqCst) {
            let now = written.load(Ordering::SeqCst);
            if now < flushed + now % 701 {
                std::thread::yield_now();
            } else if flush().is_ok() && report_flushed(now) {
                flushed = now;
            } else {
                stop.store(true, Ordering::SeqCst);
            }
        }
    });
}

/// A running child process and the flushes it has reported.
struct ChildWriter {
    child: Child,
    flushed: Receiver<u64>,
    stdout_reader: Option<std::thread::JoinHandle<()>>,
}

impl ChildWriter {
    fn start(variant: EngineVariant, real_flush: bool, dir: &Path) -> Self {
        let encryption = if variant.encrypted { "sealed" } else { "plain" };
        let real_flush = if real_flush { "honest" } else { "lying" };
        let mut child = Command::new(std::env::current_exe().expect("this test's program"))
            .args(["--exact", "tables_crash::child_writes_until_it_is_killed", "--nocapture"])
            .env(
                CHILD_ENV,
                format!("{} {encryption} {real_flush} {}", variant.engine, dir.display()),
            )
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()
            .expect("a child starts");
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let (sender, flushed) = channel();
        let read_stdout = move || {
            for line in lines.map_while(Result::ok) {
                if let Some(n) = line.strip_prefix("flushed ").and_then(|n| n.parse().ok()) {
                    let _ = sender.send(n);
                }
            }
        };
        #[expect(clippy::disallowed_methods, reason = "the child's stdout needs a reader thread")]
        let stdout_reader = std::thread::spawn(read_stdout);
        Self { child, flushed, stdout_reader: Some(stdout_reader) }
    }

    /// Lets the child write for `duration` and kills it. Returns the last batch it reported as
    /// flushed.
    fn kill_after(mut self, duration: Duration) -> u64 {
        let last = self.write_for(duration);
        self.kill();
        self.stdout_reader
            .take()
            .expect("once")
            .join()
            .expect("the reader thread exits when the pipe closes");
        last.max(self.last_reported())
    }

    /// Lets the child write for `duration` and cuts the power. Returns the last batch that was
    /// reported as flushed before the cut.
    ///
    /// Later reports are ignored, because an fsync that races with the cut may falsely succeed.
    fn cut_power_after(mut self, duration: Duration, disk: &power::LoopbackDisk) -> u64 {
        let last = self.write_for(duration);
        let last = last.max(self.last_reported());
        disk.cut_power().expect("power is cut");
        self.kill();
        last
    }

    fn write_for(&mut self, duration: Duration) -> u64 {
        let opened = self.flushed.recv_timeout(OPEN_TIMEOUT).expect("the child opens its tables");
        // Nothing is sent on this channel, so this is a sleep.
        let (_sender, pause) = channel::<()>();
        let _ = pause.recv_timeout(duration);
        opened
    }

    fn last_reported(&self) -> u64 {
        self.flushed.try_iter().max().unwrap_or(0)
    }
}

impl ChildWriter {
    fn kill(&mut self) {
        self.child.kill().expect("killed");
        self.child.wait().expect("reaped");
    }
}

impl Drop for ChildWriter {
    fn drop(&mut self) {
        // Kill the child here, so that it is also stopped when a check panics. This is harmless if
        // the child was already reaped.
        self.kill();
    }
}

/// Generates a deterministic sequence of delays, one before each crash. How far the child gets
/// within a delay still varies between runs.
struct CrashDelays(u64);

impl CrashDelays {
    fn next(&mut self) -> Duration {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        Duration::from_millis(5 + (self.0 >> 33) % 150)
    }
}

/// How a round violated the durability guarantee.
#[derive(Debug)]
#[expect(dead_code, reason = "the fields are only printed when a test fails")]
enum Violation {
    /// The engine failed to open or read its files.
    Unreadable(StoreError),
    /// A valid state, but older than one that was durable.
    RolledBack { durable: u64, found: u64 },
    /// A state that matches no prefix of the batches.
    InvalidState(u64),
}

/// Tracks the expected state on disk from round to round.
struct CrashChecker {
    variant: EngineVariant,
    batches: u64,
    model: Model,
}

impl CrashChecker {
    fn new(variant: EngineVariant) -> Self {
        Self { variant, batches: 0, model: Model::new() }
    }

    /// Checks the recovered rows, given the last batch that was reported as `flushed`.
    fn check(&mut self, dir: &Path, flushed: u64) -> Result<(), Violation> {
        let (found, rows) = read_state(self.variant, dir).map_err(Violation::Unreadable)?;
        let durable = self.batches.max(flushed);
        if found < self.batches {
            self.model.clear();
            self.batches = 0;
        }
        advance(&mut self.model, self.batches, found);
        self.batches = found;
        let expected = self.model.iter().map(|(key, value)| (key.clone(), value.clone()));
        if rows != expected.collect::<Vec<Row>>() {
            Err(Violation::InvalidState(found))
        } else if found < durable {
            Err(Violation::RolledBack { durable, found })
        } else {
            Ok(())
        }
    }
}

fn read_state(variant: EngineVariant, dir: &Path) -> Result<(u64, Vec<Row>), StoreError> {
    let tables = variant.try_open(dir)?;
    let rows = tables.scan(full_range(), Direction::Ascending, usize::MAX)?;
    Ok((count(&*tables)?, rows))
}

/// Runs rounds of writing and killing. Returns the number of batches written, or the first
/// violation.
fn kill_repeatedly(variant: EngineVariant, real_flush: bool) -> Result<u64, Violation> {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut checker = CrashChecker::new(variant);
    let mut delays = CrashDelays(variant.engine as u64);
    for _ in 0..KILLS {
        let writer = ChildWriter::start(variant, real_flush, dir.path());
        let flushed = writer.kill_after(delays.next());
        checker.check(dir.path(), flushed)?;
    }
    Ok(checker.batches)
}

/// Runs rounds of writing and cutting power. Returns all violations, or `None` if this machine
/// cannot create a loop-mounted disk.
fn cut_power_repeatedly(variant: EngineVariant, real_flush: bool) -> Option<Vec<Violation>> {
    let disk = power::LoopbackDisk::create_or_skip(700)?;
    let mut checker = CrashChecker::new(variant);
    let mut delays = CrashDelays(7 + variant.engine as u64);
    let mut violations = Vec::new();
    let mut dir = disk.path().join("node 0");
    std::fs::create_dir(&dir).expect("a directory");
    for round in 1..=POWER_CUTS {
        let writer = ChildWriter::start(variant, real_flush, &dir);
        let flushed = writer.cut_power_after(delays.next(), &disk);
        disk.remount().expect("mounted again");
        if let Err(violation) = checker.check(&dir, flushed) {
            if matches!(violation, Violation::Unreadable(_)) {
                // Start over in an empty directory, as a node with unusable tables does before it
                // copies the data from its peers.
                dir = disk.path().join(format!("node {round}"));
                std::fs::create_dir(&dir).expect("a directory");
                checker = CrashChecker::new(variant);
            }
            violations.push(violation);
        }
    }
    eprintln!(
        "{variant:?}: {POWER_CUTS} cuts, up to batch {}, violations {violations:?}",
        checker.batches
    );
    Some(violations)
}

const LSM: EngineVariant = EngineVariant { engine: Engine::Lsm, encrypted: false };
const LSM_ENCRYPTED: EngineVariant = EngineVariant { engine: Engine::Lsm, encrypted: true };
const SLED: EngineVariant = EngineVariant { engine: Engine::Sled, encrypted: false };

#[test]
fn lsm_keeps_a_prefix_of_batches_when_killed() {
    let batches = kill_repeatedly(LSM, true).expect("nothing flushed is lost");
    assert!(batches > KILLS, "the children wrote {batches} batches");
}

#[test]
fn sled_keeps_a_prefix_of_batches_when_killed() {
    let batches = kill_repeatedly(SLED, true).expect("nothing flushed is lost");
    assert!(batches > KILLS, "the children wrote {batches} batches");
}

#[test]
fn lsm_keeps_flushed_batches_when_power_fails() {
    let Some(violations) = cut_power_repeatedly(LSM_ENCRYPTED, true) else { return };
    assert!(violations.is_empty(), "{violations:?}");
}

/// Checks that after a power cut, sled never shows a state that did not exist before the cut.
///
/// Sled reuses space in its file before the replacement data is durable, which no extra fsync can
/// fix. About one power cut in a hundred leaves the database corrupt or rolled back. Sled must then
/// either report an error or show an older state. A node detects an older state at startup if its
/// log was purged beyond that state's applied index.
#[test]
fn sled_never_shows_an_invalid_state_when_power_fails() {
    let Some(violations) = cut_power_repeatedly(SLED, true) else { return };
    let invalid_state =
        violations.iter().find(|violation| matches!(violation, Violation::InvalidState(_)));
    assert!(invalid_state.is_none(), "{invalid_state:?}");
    assert!(
        violations.len() as u64 <= POWER_CUTS / 2,
        "too many violations; is fsync missing? {violations:?}"
    );
}

/// Validates the suite itself: it must detect a flush that does nothing.
#[test]
fn no_op_flush_is_detected_when_killed() {
    let violation = kill_repeatedly(LSM, false).expect_err("the no-op flush is detected");
    assert!(matches!(violation, Violation::RolledBack { .. }), "{violation:?}");
}

#[test]
fn no_op_flush_is_detected_when_power_fails() {
    let Some(violations) = cut_power_repeatedly(LSM, false) else { return };
    assert!(!violations.is_empty(), "the no-op flush was not detected");
}
