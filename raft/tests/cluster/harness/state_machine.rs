//! A test state machine that appends each command to a list and returns its index as the outcome. A
//! simulated power loss discards everything applied since the last flush.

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
    AppliedState, CommandFilter, CommittedEntry, CommittedPayload, FatalError, FlushFn, RowReader,
    StateMachine,
};

#[derive(Clone, Default)]
pub(crate) struct ListState {
    pub(crate) applied: AppliedState,
    pub(crate) list: Vec<Bytes>,
}

/// The storage behind a list state machine: its unflushed state in memory and its flushed state on
/// disk.
#[derive(Clone, Default)]
pub(crate) struct ListStore {
    pub(crate) memory: Arc<Mutex<ListState>>,
    pub(crate) disk: Arc<Mutex<ListState>>,
    pub(crate) fail_at: Arc<Mutex<Option<Bytes>>>,
    /// How many views were created.
    view_count: Arc<AtomicU64>,
    gates: Arc<Mutex<BTreeMap<BlockPoint, Receiver<()>>>>,
}

/// An operation at which a test can block the state machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BlockPoint {
    Apply,
    Flush,
    Install,
}

/// Bounds how long an operation stays blocked if the test has failed.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(60);

impl ListStore {
    pub(crate) fn list(&self) -> Vec<Bytes> {
        self.memory.lock().expect("not poisoned").list.clone()
    }

    pub(crate) fn view_count(&self) -> u64 {
        self.view_count.load(Ordering::Relaxed)
    }

    /// Blocks the next operation of this kind until the sender of `gate` is dropped.
    pub(crate) fn block_next(&self, point: BlockPoint, gate: Receiver<()>) {
        self.gates.lock().expect("not poisoned").insert(point, gate);
    }

    /// Returns whether the operation to be blocked has not started yet.
    pub(crate) fn is_block_pending(&self, point: BlockPoint) -> bool {
        self.gates.lock().expect("not poisoned").contains_key(&point)
    }

    fn wait_at_gate(&self, point: BlockPoint) {
        let gate = self.gates.lock().expect("not poisoned").remove(&point);
        if let Some(gate) = gate {
            // The wait ends with an error when the test drops the sender. That is the signal to
            // continue.
            let _ = gate.recv_timeout(BLOCK_TIMEOUT);
        }
    }

    fn flush(&self) {
        let state = self.memory.lock().expect("not poisoned").clone();
        *self.disk.lock().expect("not poisoned") = state;
    }

    /// Discards everything that was not flushed.
    pub(crate) fn lose_power(&self) {
        *self.memory.lock().expect("not poisoned") =
            self.disk.lock().expect("not poisoned").clone();
    }

    pub(crate) fn state_machine(&self) -> Box<dyn StateMachine> {
        Box::new(ListStateMachine { store: self.clone(), staged: BTreeMap::new() })
    }
}

struct ListStateMachine {
    store: ListStore,
    staged: BTreeMap<Bytes, Bytes>,
}

impl StateMachine for ListStateMachine {
    fn uses_reserve(&self) -> CommandFilter {
        |command| command.starts_with(b"free")
    }

    fn flusher(&self) -> FlushFn {
        let store = self.store.clone();
        Arc::new(move || {
            store.wait_at_gate(BlockPoint::Flush);
            store.flush();
            Ok(())
        })
    }

    fn may_block(&self) -> bool {
        self.store.is_block_pending(BlockPoint::Apply)
    }

    fn applied_state(&self) -> Result<AppliedState, FatalError> {
        Ok(self.store.memory.lock().expect("not poisoned").applied.clone())
    }

    fn apply(&mut self, entries: Vec<CommittedEntry>) -> Result<Vec<Vec<Bytes>>, FatalError> {
        self.store.wait_at_gate(BlockPoint::Apply);
        let mut state = self.store.memory.lock().expect("not poisoned");
        let mut all = Vec::new();
        for entry in entries {
            let next = state.applied.position.map_or(0, |at| at.index + 1);
            assert_eq!(entry.position.index, next, "no entry is skipped or repeated");
            let mut outcomes = Vec::new();
            if let CommittedPayload::Commands(bytes) = entry.payload {
                let decoded = proto::log::Entry::decode(bytes).expect("a valid entry");
                for command in decoded.commands {
                    if self.store.fail_at.lock().expect("not poisoned").as_ref() == Some(&command) {
                        return Err(FatalError::new("asked to fail"));
                    }
                    outcomes.push(encode_index(state.list.len()));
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

    fn view(&self) -> Result<Box<dyn RowReader>, FatalError> {
        self.store.view_count.fetch_add(1, Ordering::Relaxed);
        let list = self.store.memory.lock().expect("not poisoned").list.clone();
        Ok(Box::new(ListRows { list, next: 0 }))
    }

    fn begin_install(&mut self) -> Result<(), FatalError> {
        self.staged.clear();
        Ok(())
    }

    fn stage(&mut self, rows: Vec<(Bytes, Bytes)>) -> Result<(), FatalError> {
        self.staged.extend(rows);
        Ok(())
    }

    fn install(&mut self, applied: AppliedState) -> Result<(), FatalError> {
        self.store.wait_at_gate(BlockPoint::Install);
        let list = std::mem::take(&mut self.staged).into_values().collect();
        *self.store.memory.lock().expect("not poisoned") = ListState { applied, list };
        self.store.flush();
        Ok(())
    }

    fn set_leader_term(&mut self, _term: Option<u64>) {}
}

struct ListRows {
    list: Vec<Bytes>,
    next: usize,
}

impl RowReader for ListRows {
    fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Vec<(Bytes, Bytes)>>, FatalError> {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while self.next < self.list.len() && bytes < bytes_max {
            let value = self.list[self.next].clone();
            bytes += value.len() + 8;
            chunk.push((encode_index(self.next), value));
            self.next += 1;
        }
        Ok((!chunk.is_empty()).then_some(chunk))
    }
}

/// Encodes a list index as big-endian bytes.
pub(crate) fn encode_index(index: usize) -> Bytes {
    Bytes::copy_from_slice(&(index as u64).to_be_bytes())
}
