//! Records the history of one process. Ops are timestamped with the machine's monotonic clock, so
//! that the histories of several processes can be merged.

use std::fs::File;
use std::io::{self, BufWriter};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use checkers::{
    ConversationRef, DeviceRef, ErrorCodeRef, History, HistoryError, HistoryWriter, OpKind,
    OpTransport, OpValue, Recorder, UserRef,
};

use crate::cluster::now_ns;

/// The process, node and transport of an op.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpContext {
    /// The logical process, which has at most one op in flight.
    pub process: u32,
    /// The node that handles the op, numbered from 1, or 0 if unknown.
    pub node: u8,
    /// The transport that carries the op.
    pub transport: OpTransport,
}

/// Records timestamped ops and allocates logical process ids.
#[derive(Debug)]
pub struct HistoryRecorder {
    inner: Recorder,
    next_process: AtomicU32,
}

impl HistoryRecorder {
    /// Creates an empty recorder whose logical processes are numbered from `first`.
    #[must_use]
    pub fn new(first: u32) -> Self {
        Self { inner: Recorder::new(), next_process: AtomicU32::new(first) }
    }

    /// Allocates a new logical process id.
    pub fn new_process(&self) -> u32 {
        self.next_process.fetch_add(1, Ordering::Relaxed)
    }

    /// Records an invocation or completion at the current time.
    pub fn record(&self, context: OpContext, kind: OpKind, value: OpValue) {
        self.inner.record(now_ns(), context.process, kind, context.node, context.transport, value);
    }

    /// Records an observation that has no invocation, such as a delivery, at the current time.
    pub fn record_observation(&self, node: u8, transport: OpTransport, value: OpValue) {
        self.inner.record(now_ns(), 0, OpKind::Ok, node, transport, value);
    }

    /// Interns a conversation.
    pub fn conversation(&self, name: &str) -> ConversationRef {
        self.inner.conversation(name)
    }

    /// Interns a user's device.
    pub fn device(&self, user: &str, device: &str) -> DeviceRef {
        self.inner.device(user, device)
    }

    /// Interns an asset id.
    pub fn asset(&self, id: &str) -> u32 {
        self.inner.asset(id)
    }

    /// Interns a user.
    pub fn user(&self, name: &str) -> UserRef {
        self.inner.user(name)
    }

    /// Interns an error code.
    pub fn error_code(&self, name: &str) -> ErrorCodeRef {
        self.inner.code(name)
    }

    /// Returns the underlying recorder, for ops with explicit timestamps.
    pub fn inner(&self) -> &Recorder {
        &self.inner
    }

    /// Returns the history, sorted by time.
    #[must_use]
    pub fn into_history(self) -> History {
        self.inner.finish()
    }
}

/// A history file to which recorded ops are appended incrementally.
#[derive(Debug)]
pub struct HistoryFile {
    writer: HistoryWriter<BufWriter<File>>,
}

impl HistoryFile {
    /// Creates or truncates the file.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn create(path: &Path) -> io::Result<Self> {
        Ok(Self {
            writer: HistoryWriter::new(BufWriter::with_capacity(1 << 20, File::create(path)?)),
        })
    }

    /// Moves the ops recorded since the last call from `recorder` to the file.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn append(&mut self, recorder: &HistoryRecorder) -> Result<(), HistoryError> {
        let (ops, names) = recorder.inner.drain();
        self.writer.append(&names, &ops)
    }
}
