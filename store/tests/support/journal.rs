//! Support for the journal tests: a reference model, and a random workload that is checked against
//! it.
//!
//! Invariant: after a shutdown or a crash, the journal equals the result of a prefix of the
//! submitted calls, and that prefix includes every acknowledged call. There are no gaps, no
//! reordering and no other data.

#![allow(unreachable_pub, reason = "a module of a test program")]
#![allow(clippy::disallowed_methods, reason = "test timeouts use real time")]

use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use store::{
    CompletionCallback, Disk, GroupLog, GroupState, Journal, JournalConfig, LogPosition, LogRecord,
    StoreError,
};

pub const IDENTITY: [u8; 16] = *b"cluster-0-node-1";

/// Returns a configuration with small segments, so that a short test crosses many of them.
pub fn config() -> JournalConfig {
    JournalConfig {
        segment_bytes: 64 << 10,
        cache_bytes_per_group: 4 << 10,
        segments_max: 4,
        ..JournalConfig::new(IDENTITY)
    }
}

/// Derives an entry's payload from its group, index and term, so that any mix-up is detected.
pub fn payload(group: u32, index: u64, term: u64) -> Bytes {
    let mut rng = SeededRng(u64::from(group) << 48 ^ index << 16 ^ term);
    let len = rng.below(700) as usize;
    // Generate eight bytes at a time. Generating them one by one took a third of the running time
    // of the longest tests.
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        bytes.extend_from_slice(&rng.next().to_le_bytes());
    }
    bytes.truncate(len);
    bytes.into()
}

pub fn record(group: u32, index: u64, term: u64) -> LogRecord {
    let kind = (index % 5) as u8;
    LogRecord { index, term, node: term % 3 + 1, kind, payload: payload(group, index, term) }
}

/// SplitMix64 generator, which makes a test reproducible from its seed.
#[derive(Clone)]
pub struct SeededRng(pub u64);

impl SeededRng {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }
}

/// A mutating call on a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalCall {
    Append { group: u32, from: u64, count: u64, term: u64 },
    Vote { group: u32, vote: Vec<u8> },
    Truncate { group: u32, index: Option<u64> },
    Purge { group: u32, upto: LogPosition },
}

/// The expected state of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupModel {
    pub vote: Option<Bytes>,
    pub purged: Option<LogPosition>,
    pub entries: BTreeMap<u64, LogRecord>,
}

impl GroupModel {
    pub fn last(&self) -> Option<LogPosition> {
        self.entries.values().next_back().map(LogRecord::position).or(self.purged)
    }
}

/// The expected state of the journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalModel {
    pub groups: BTreeMap<u32, GroupModel>,
}

impl JournalModel {
    pub fn apply(&mut self, call: &JournalCall) {
        match call {
            JournalCall::Append { group, from, count, term } => {
                let entries = &mut self.groups.entry(*group).or_default().entries;
                entries.extend(
                    (*from..from + count).map(|index| (index, record(*group, index, *term))),
                );
            }
            JournalCall::Vote { group, vote } => {
                self.groups.entry(*group).or_default().vote = Some(Bytes::copy_from_slice(vote));
            }
            JournalCall::Truncate { group, index } => {
                let entries = &mut self.groups.entry(*group).or_default().entries;
                entries.retain(|at, _| index.is_some_and(|index| *at <= index));
            }
            JournalCall::Purge { group, upto } => {
                let group = self.groups.entry(*group).or_default();
                group.purged = Some(*upto);
                group.entries.retain(|at, _| *at > upto.index);
            }
        }
    }

    /// Generates a random call that is valid in the current state.
    pub fn random_call(&self, rng: &mut SeededRng, groups: u32) -> JournalCall {
        let group = rng.below(u64::from(groups)) as u32;
        let current = self.groups.get(&group).cloned().unwrap_or_default();
        let first = current.entries.keys().next().copied();
        let last = current.last();
        let term = last.map_or(1, |last| last.term) + u64::from(rng.below(8) == 0);
        let append = |rng: &mut SeededRng| {
            let from = last.map_or(rng.below(2), |last| last.index + 1);
            JournalCall::Append { group, from, count: 1 + rng.below(12), term }
        };
        match (rng.below(20), first) {
            (0 | 1, _) => JournalCall::Vote { group, vote: rng.next().to_be_bytes().to_vec() },
            (2, Some(first)) => {
                let end = last.expect("there are entries").index;
                let index = first + rng.below(end - first + 1);
                let all = rng.below(6) == 0;
                JournalCall::Truncate { group, index: (!all).then_some(index) }
            }
            (3..=5, Some(first)) => {
                let end = last.expect("there are entries");
                let index = first + rng.below(end.index - first + 1);
                JournalCall::Purge { group, upto: current.entries[&index].position() }
            }
            (6, _) if rng.below(6) == 0 => {
                // Purge past the end, as after installing a snapshot.
                let index = last.map_or(0, |last| last.index) + 1 + rng.below(30);
                JournalCall::Purge { group, upto: LogPosition { term, node: 1, index } }
            }
            _ => append(rng),
        }
    }

    /// Describes the first difference between `journal` and this model, if any.
    pub fn difference(&self, journal: &Journal, groups: u32) -> Option<String> {
        for group in 0..groups {
            let expected = self.groups.get(&group).cloned().unwrap_or_default();
            let log = journal.group(group);
            let state = log.state();
            if (state.vote.clone(), state.purged, state.last)
                != (expected.vote.clone(), expected.purged, expected.last())
            {
                return Some(format!(
                    "group {group}: {state:?}, expected {:?} {:?}",
                    expected.last(),
                    expected.purged
                ));
            }
            let found = log.read(0, u64::MAX, usize::MAX).expect("readable");
            if found.iter().ne(expected.entries.values()) {
                return Some(format!("group {group}: {} entries differ", found.len()));
            }
        }
        None
    }
}

pub fn submit(log: &GroupLog, call: &JournalCall, done: CompletionCallback) {
    match call {
        JournalCall::Append { group, from, count, term } => {
            let records = (*from..from + count).map(|index| record(*group, index, *term)).collect();
            log.append(records, done);
        }
        JournalCall::Vote { vote, .. } => log.save_vote(Bytes::copy_from_slice(vote), done),
        JournalCall::Truncate { index, .. } => log.truncate_after(*index, done),
        JournalCall::Purge { upto, .. } => log.purge(*upto, done),
    }
}

impl JournalCall {
    pub fn group(&self) -> u32 {
        match self {
            Self::Append { group, .. }
            | Self::Vote { group, .. }
            | Self::Truncate { group, .. }
            | Self::Purge { group, .. } => *group,
        }
    }
}

/// Submits random calls to one journal, across restarts, and tracks how many were acknowledged.
pub struct RandomWorkload {
    pub groups: u32,
    pub rng: SeededRng,
    /// The state after the last recovery.
    base: JournalModel,
    calls: Vec<JournalCall>,
    pub model: JournalModel,
    acknowledged: Arc<AtomicUsize>,
}

impl RandomWorkload {
    pub fn new(seed: u64, groups: u32) -> Self {
        Self {
            groups,
            rng: SeededRng(seed),
            base: JournalModel::default(),
            calls: Vec::new(),
            model: JournalModel::default(),
            acknowledged: Arc::default(),
        }
    }

    /// Submits one random call and applies it to the model.
    pub fn submit_random_call(&mut self, journal: &Journal) {
        let call = self.model.random_call(&mut self.rng, self.groups);
        let number = self.calls.len();
        let acknowledged = Arc::clone(&self.acknowledged);
        let log = journal.group(call.group());
        let done: CompletionCallback = Box::new(move |result| {
            if result.is_ok() {
                let before = acknowledged.fetch_add(1, Ordering::SeqCst);
                assert_eq!(before, number, "completions run in submission order");
            }
        });
        self.model.apply(&call);
        submit(&log, &call, done);
        if self.rng.below(4) == 0 {
            log.save_committed(Bytes::copy_from_slice(&(number as u64).to_be_bytes()));
        }
        self.calls.push(call);
    }

    pub fn acknowledged(&self) -> usize {
        self.acknowledged.load(Ordering::SeqCst)
    }

    pub fn submitted(&self) -> usize {
        self.calls.len()
    }

    /// Checks a recovered journal against the model. The recovered state then becomes the model's
    /// starting point for further calls.
    ///
    /// The first call that did not complete may have been applied only in part, because an append
    /// writes one record per entry.
    pub fn check_recovered(&mut self, recovered: &Journal) -> Result<(), String> {
        let mut model = self.base.clone();
        let mut differences = Vec::new();
        for applied in 0..=self.calls.len() {
            if applied > 0 {
                model.apply(&self.calls[applied - 1]);
            }
            if applied < self.acknowledged() {
                continue;
            }
            let candidates = match self.calls.get(applied) {
                Some(JournalCall::Append { group, from, count, term }) => (0..*count)
                    .map(|count| {
                        let part =
                            JournalCall::Append { group: *group, from: *from, count, term: *term };
                        let mut model = model.clone();
                        model.apply(&part);
                        model
                    })
                    .collect(),
                _ => vec![model.clone()],
            };
            for model in candidates {
                match model.difference(recovered, self.groups) {
                    None => {
                        self.reset_to(model);
                        return Ok(());
                    }
                    Some(difference) => differences.push(difference),
                }
            }
        }
        let acknowledged = self.acknowledged();
        let submitted = self.calls.len();
        Err(format!(
            "the recovered journal matches no prefix of {acknowledged}..={submitted} calls: \
             {differences:#?}"
        ))
    }

    fn reset_to(&mut self, model: JournalModel) {
        self.base = model.clone();
        self.model = model;
        self.calls.clear();
        self.acknowledged = Arc::default();
    }
}

/// Returns a completion callback and the receiver of its result.
pub fn completion_channel() -> (CompletionCallback, mpsc::Receiver<Result<(), StoreError>>) {
    let (sender, receiver) = mpsc::channel();
    (Box::new(move |result| drop(sender.send(result))), receiver)
}

/// Makes a call and waits for its completion, which is immediate on an inline disk.
pub fn wait(call: impl FnOnce(CompletionCallback)) -> Result<(), StoreError> {
    let (done, receiver) = completion_channel();
    call(done);
    receiver.recv_timeout(std::time::Duration::from_secs(60)).expect("every call is completed")
}

/// Polls `condition` until it holds. Panics after 60 seconds.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while !condition() {
        assert!(std::time::Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::yield_now();
    }
}

pub fn open(disk: impl Disk) -> Result<Journal, StoreError> {
    Journal::open(Arc::new(disk), config())
}

pub fn state(journal: &Journal, group: u32) -> GroupState {
    journal.group(group).state()
}
