//! Retiring segments removes purged entries from every file of the journal.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use store::{CompletionCallback, FsDisk, Journal, JournalConfig, LogRecord, RetirementState};

fn record(index: u64, text: &str) -> LogRecord {
    LogRecord { index, term: 1, node: 1, kind: 0, payload: text.repeat(500).into() }
}

fn durably(submit: impl FnOnce(CompletionCallback)) {
    let (done, result) = mpsc::channel();
    submit(Box::new(move |result| done.send(result).expect("the test waits")));
    result.recv().expect("it completes").expect("it is durable");
}

fn contains(directory: &Path, marker: &str) -> bool {
    std::fs::read_dir(directory).expect("readable").any(|entry| {
        let bytes = std::fs::read(entry.expect("readable").path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).contains(marker)
    })
}

#[expect(clippy::disallowed_methods, reason = "polls the journal's real threads")]
fn retire_until(journal: &Journal, segment: u32, state: RetirementState) {
    for _ in 0..6000 {
        if journal.retire(segment) >= state {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("the retirement did not reach {state:?}");
}

#[test]
fn idle_journal_erases_purged_entries_from_active_and_spare_segments() {
    let directory = tempfile::tempdir().expect("a directory");
    let open = || {
        let disk = FsDisk::open(directory.path().to_owned()).expect("usable");
        let config = JournalConfig { segment_bytes: 64 << 10, ..JournalConfig::new([1; 16]) };
        Journal::open(Arc::new(disk), config).expect("it opens")
    };
    let journal = open();
    let log = journal.group(1);
    durably(|done| log.save_vote("vote".into(), done));
    for index in 0..200 {
        durably(|done| log.append(vec![record(index, "secret")], done));
        if index % 90 == 89 {
            durably(|done| log.purge(record(index, "").position(), done));
        }
    }
    let segment = journal.active_segment();
    retire_until(&journal, segment, RetirementState::Closed);
    durably(|done| log.append(vec![record(200, "current")], done));
    assert_eq!(
        journal.retire(segment),
        RetirementState::Closed,
        "live entries keep their segments"
    );
    assert!(contains(directory.path(), "secret"));

    durably(|done| log.purge(record(199, "").position(), done));
    retire_until(&journal, segment, RetirementState::Removed);
    assert!(!contains(directory.path(), "secret"));
    journal.close();

    let journal = open();
    let log = journal.group(1);
    assert_eq!(log.state().vote, Some("vote".into()));
    assert_eq!(log.read(200, 201, usize::MAX).expect("readable"), [record(200, "current")]);
}

#[test]
fn damage_to_the_last_batch_after_a_retirement_does_not_lose_the_journal() {
    const BATCH_MAGIC: &[u8] = b"BNYS";
    let directory = tempfile::tempdir();
    let crashed = tempfile::tempdir();
    let directory = directory.expect("a directory");
    let crashed = crashed.expect("a directory");
    let open = |path: &Path| {
        let disk = FsDisk::open(path.to_owned()).expect("usable");
        let config = JournalConfig { segment_bytes: 64 << 10, ..JournalConfig::new([1; 16]) };
        Journal::open(Arc::new(disk), config).expect("it opens")
    };
    let journal = open(directory.path());
    let log = journal.group(1);
    durably(|done| log.save_vote("vote".into(), done));
    durably(|done| log.append(vec![record(0, "secret")], done));
    let segment = journal.active_segment();
    retire_until(&journal, segment, RetirementState::Closed);
    durably(|done| log.purge(record(0, "").position(), done));
    retire_until(&journal, segment, RetirementState::Removed);

    // Simulate a crash by copying the segment while the journal is open. Closing the journal would
    // write one more batch, which a crash does not.
    let name = format!("{:08}.segment", journal.active_segment());
    let mut bytes = std::fs::read(directory.path().join(&name)).expect("readable");
    let last_batch = bytes.windows(4).rposition(|window| window == BATCH_MAGIC).expect("a batch");
    bytes[last_batch + 52] ^= 1;
    std::fs::write(crashed.path().join(name), bytes).expect("writable");
    assert_eq!(open(crashed.path()).group(1).state().vote, Some("vote".into()));
}
