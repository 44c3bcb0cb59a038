//! Records a history as a run proceeds. The caller supplies the timestamps, so the simulator can
//! use virtual time.

use super::{
    ConversationRef, DeviceRef, ErrorCodeRef, FaultPhase, History, Interner, NEMESIS, Op, OpKind,
    OpTransport, OpValue, UserRef,
};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A thread-safe collector of ops.
///
/// The checkers order ops by `time`. Read the clock before sending a request and after receiving
/// its response.
#[derive(Debug, Default)]
pub struct Recorder {
    state: Mutex<RecorderState>,
}

#[derive(Debug, Default)]
struct RecorderState {
    ops: Vec<Op>,
    names: Interner,
    next_index: u64,
}

impl Recorder {
    /// Creates an empty recorder.
    pub fn new() -> Recorder {
        Recorder::default()
    }

    /// Records an op and returns its index.
    pub fn record(
        &self,
        time: u64,
        process: u32,
        kind: OpKind,
        node: u8,
        transport: OpTransport,
        value: OpValue,
    ) -> u64 {
        let mut state = self.lock();
        let index = state.next_index;
        state.next_index += 1;
        state.ops.push(Op { index, time, process, kind, node, transport, value });
        index
    }

    /// Records an observation, which has no invocation, and returns its index.
    pub fn record_observation(&self, time: u64, node: u8, value: OpValue) -> u64 {
        self.record(time, 0, OpKind::Ok, node, OpTransport::None, value)
    }

    /// Records a phase of a fault and returns the op's index.
    pub fn record_fault(
        &self,
        time: u64,
        name: &str,
        detail: &str,
        phase: FaultPhase,
        keeps_quorum: bool,
    ) -> u64 {
        let value = OpValue::Fault {
            name: name.to_owned(),
            detail: detail.to_owned(),
            phase,
            keeps_quorum,
        };
        self.record(time, NEMESIS, OpKind::Info, 0, OpTransport::None, value)
    }

    /// Interns a conversation id.
    pub fn conversation(&self, name: &str) -> ConversationRef {
        self.lock().names.conversation(name)
    }

    /// Interns a user's device.
    pub fn device(&self, user: &str, device: &str) -> DeviceRef {
        self.lock().names.device(user, device)
    }

    /// Interns a user name.
    pub fn user(&self, name: &str) -> UserRef {
        self.lock().names.user(name)
    }

    /// Interns an asset id.
    pub fn asset(&self, id: &str) -> u32 {
        self.lock().names.asset(id)
    }

    /// Interns an error code.
    pub fn code(&self, name: &str) -> ErrorCodeRef {
        self.lock().names.code(name)
    }

    /// Removes and returns the ops recorded since the last call, with a copy of the interner, so
    /// that the caller can append them to a file.
    pub fn drain(&self) -> (Vec<Op>, Interner) {
        let mut state = self.lock();
        (std::mem::take(&mut state.ops), state.names.clone())
    }

    /// Returns a history of the ops recorded so far.
    pub fn snapshot(&self) -> History {
        let state = self.lock();
        History::new(state.ops.clone(), state.names.clone())
    }

    /// Consumes the recorder and returns its history.
    pub fn finish(self) -> History {
        let state = self.state.into_inner().unwrap_or_else(PoisonError::into_inner);
        History::new(state.ops, state.names)
    }

    fn lock(&self) -> MutexGuard<'_, RecorderState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
