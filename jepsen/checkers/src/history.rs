//! The history of a run: a time-ordered list of ops, modelled on Jepsen's histories.
//!
//! In memory, an op is a small typed value and all names are interned as integers, so that ten
//! million ops can be checked in a laptop's memory. On disk, a history has one JSON line per op
//! and per name.

mod interner;
mod jsonl;
mod op;
mod recorder;

pub use interner::Interner;
pub use jsonl::{HistoryError, HistoryWriter};
pub use op::{
    ChangeKind, ConversationRef, DeviceRef, ErrorCodeRef, FaultPhase, InboxEntry, MessageEntry,
    NEMESIS, Op, OpKind, OpTransport, OpValue, ReadLevel, UserRef,
};
pub use recorder::Recorder;

/// Marks an invocation that never completed, or an op that has no invocation.
pub(crate) const UNPAIRED: u32 = u32::MAX;

/// All ops of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The ops, in time order.
    pub ops: Vec<Op>,
    /// The names behind the interned ids in `ops`.
    pub names: Interner,
    /// For each op, the index of its invocation or completion, or [`UNPAIRED`].
    pairs: Vec<u32>,
}

impl History {
    /// Creates a history: sorts `ops` by time, renumbers them, and pairs invocations with
    /// completions.
    pub fn new(ops: Vec<Op>, names: Interner) -> History {
        let mut history = History { ops, names, pairs: Vec::new() };
        history.sort_and_pair();
        history
    }

    /// Merges in a history that has its own interner, such as that of another recorder of the same
    /// run.
    pub fn merge(&mut self, other: History) {
        let mapping = self.names.merge(&other.names);
        for mut op in other.ops {
            mapping.apply(&mut op.value);
            self.ops.push(op);
        }
        self.sort_and_pair();
    }

    /// Returns the completion of an invocation, or the invocation of a completion.
    pub fn paired_op(&self, op: &Op) -> Option<&Op> {
        match self.pairs.get(op.index as usize) {
            Some(&paired) if paired != UNPAIRED => Some(&self.ops[paired as usize]),
            _ => None,
        }
    }

    /// Returns the invocation time of a completion, or the op's own time if it has no invocation.
    pub fn invoked_at(&self, op: &Op) -> u64 {
        self.paired_op(op).map_or(op.time, |paired| paired.time.min(op.time))
    }

    fn sort_and_pair(&mut self) {
        assert!(self.ops.len() < UNPAIRED as usize, "a history must have fewer than 2^32 ops");
        if !self.ops.is_sorted_by_key(|op| op.time) {
            self.ops.sort_by_key(|op| (op.time, op.index));
        }
        for (index, op) in self.ops.iter_mut().enumerate() {
            op.index = index as u64;
        }
        self.pair_ops();
    }

    fn pair_ops(&mut self) {
        self.pairs = vec![UNPAIRED; self.ops.len()];
        let mut pending = std::collections::HashMap::<u32, u32>::new();
        for op in &self.ops {
            let index = op.index as u32;
            match op.kind {
                OpKind::Invoke => {
                    pending.insert(op.process, index);
                }
                _ if op.value.is_request() => {
                    if let Some(invocation) = pending.remove(&op.process) {
                        self.pairs[invocation as usize] = index;
                        self.pairs[index as usize] = invocation;
                    }
                }
                _ => {}
            }
        }
    }
}

/// Returns the hash by which histories compare message contents: FNV-1a over the message id, a zero
/// byte and the text.
pub fn payload_hash(message_id: &str, text: &str) -> u64 {
    let bytes = message_id.bytes().chain(std::iter::once(0)).chain(text.bytes());
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
