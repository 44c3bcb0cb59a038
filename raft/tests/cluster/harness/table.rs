//! A machine that keeps a list: each command is appended and answered with its place. What was applied
//! since the last flush is lost with the power.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
        mpsc::Receiver,
    },
    time::Duration,
};

use bytes::Bytes;
use prost::Message as _;
use raft::{
    AppliedState, CommittedEntry, Fatal, Flush, Machine, OriginOf, Payload, Rows, UsesReserve,
};

/// The state of a list machine.
#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) applied: AppliedState,
    pub(crate) list: Vec<Bytes>,
}

/// What survives the machine: its memory while the process lives, and its disk.
#[derive(Clone, Default)]
pub(crate) struct Table {
    pub(crate) memory: Arc<Mutex<State>>,
    pub(crate) disk: Arc<Mutex<State>>,
    pub(crate) fail_at: Arc<Mutex<Option<Bytes>>>,
    /// How often somebody was given a view of it.
    views: Arc<AtomicU64>,
    gates: Arc<Mutex<BTreeMap<Step, Receiver<()>>>>,
}

/// What a machine may be held at.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    /// Entries wait for the disk.
    Apply,
    /// A barrier.
    Flush,
    /// A foreign state becomes its own.
    Install,
}

/// How long whoever is held waits for a test that has failed.
const HELD_MAX: Duration = Duration::from_secs(60);

impl Table {
    pub(crate) fn list(&self) -> Vec<Bytes> {
        self.memory.lock().expect("no test panics with it").list.clone()
    }

    pub(crate) fn views(&self) -> u64 {
        self.views.load(Ordering::Relaxed)
    }

    /// The next step of this kind lasts until the other end of `gate` is gone.
    pub(crate) fn hold(&self, step: Step, gate: Receiver<()>) {
        self.gates.lock().expect("not poisoned").insert(step, gate);
    }

    /// Whether the step that is to be held has not begun.
    pub(crate) fn waits_to_be_held(&self, step: Step) -> bool {
        self.gates.lock().expect("not poisoned").contains_key(&step)
    }

    fn pass(&self, step: Step) {
        let gate = self.gates.lock().expect("not poisoned").remove(&step);
        if let Some(gate) = gate {
            // Ends with an error, when the other end is gone.
            let _ = gate.recv_timeout(HELD_MAX);
        }
    }

    fn flush(&self) {
        let state = self.memory.lock().expect("not poisoned").clone();
        *self.disk.lock().expect("not poisoned") = state;
    }

    /// Only what was flushed is left.
    pub(crate) fn lose_power(&self) {
        *self.memory.lock().expect("no test panics with it") =
            self.disk.lock().expect("no test panics with it").clone();
    }

    pub(crate) fn machine(&self) -> Box<dyn Machine> {
        Box::new(ListMachine { table: self.clone(), staged: BTreeMap::new() })
    }
}

struct ListMachine {
    table: Table,
    staged: BTreeMap<Bytes, Bytes>,
}

impl Machine for ListMachine {
    fn uses_reserve(&self) -> UsesReserve {
        |command| command.starts_with(b"free")
    }

    /// Each is somebody else's.
    fn origin_of(&self) -> OriginOf {
        |command| Some(proto::Origin { user: command, conversation: command })
    }

    fn flusher(&self) -> Flush {
        let table = self.table.clone();
        Arc::new(move || {
            table.pass(Step::Flush);
            table.flush();
            Ok(())
        })
    }

    fn would_wait(&self) -> bool {
        self.table.waits_to_be_held(Step::Apply)
    }

    fn applied(&self) -> Result<AppliedState, Fatal> {
        Ok(self.table.memory.lock().expect("not poisoned").applied.clone())
    }

    fn apply(&mut self, entries: Vec<CommittedEntry>) -> Result<Vec<Vec<Bytes>>, Fatal> {
        self.table.pass(Step::Apply);
        let mut state = self.table.memory.lock().expect("not poisoned");
        let mut all = Vec::new();
        for entry in entries {
            let next = state.applied.position.map_or(0, |at| at.index + 1);
            assert_eq!(entry.position.index, next, "no entry is skipped or repeated");
            let mut outcomes = Vec::new();
            if let Payload::Entry(bytes) = entry.payload {
                let decoded = proto::log::Entry::decode(bytes).expect("a line wrote it");
                for command in decoded.commands {
                    if self.table.fail_at.lock().expect("not poisoned").as_ref() == Some(&command) {
                        return Err(Fatal::new("asked to fail"));
                    }
                    outcomes.push(place(state.list.len()));
                    state.list.push(command);
                }
            }
            state.applied = AppliedState {
                position: Some(entry.position),
                membership: entry.applied_membership,
            };
            all.push(if entry.wants_outcomes { outcomes } else { Vec::new() });
        }
        Ok(all)
    }

    fn view(&self) -> Result<Box<dyn Rows>, Fatal> {
        self.table.views.fetch_add(1, Ordering::Relaxed);
        let list = self.table.memory.lock().expect("not poisoned").list.clone();
        Ok(Box::new(ListRows { list, next: 0 }))
    }

    fn begin_install(&mut self) -> Result<(), Fatal> {
        self.staged.clear();
        Ok(())
    }

    fn stage(&mut self, rows: Vec<(Bytes, Bytes)>) -> Result<(), Fatal> {
        self.staged.extend(rows);
        Ok(())
    }

    fn install(&mut self, applied: AppliedState) -> Result<(), Fatal> {
        self.table.pass(Step::Install);
        let list = std::mem::take(&mut self.staged).into_values().collect();
        *self.table.memory.lock().expect("not poisoned") = State { applied, list };
        self.table.flush();
        Ok(())
    }

    fn leading(&mut self, _term: Option<u64>) {}
}

struct ListRows {
    list: Vec<Bytes>,
    next: usize,
}

impl Rows for ListRows {
    fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Vec<(Bytes, Bytes)>>, Fatal> {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while self.next < self.list.len() && bytes < bytes_max {
            let value = self.list[self.next].clone();
            bytes += value.len() + 8;
            chunk.push((place(self.next), value));
            self.next += 1;
        }
        Ok((!chunk.is_empty()).then_some(chunk))
    }
}

/// A place in the list as bytes.
pub(crate) fn place(number: usize) -> Bytes {
    Bytes::copy_from_slice(&(number as u64).to_be_bytes())
}
