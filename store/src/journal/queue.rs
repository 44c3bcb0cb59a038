//! The write queue: the encoded operations of all groups, in one total order, grouped into batches
//! for the writer.
//!
//! Callers copy their records in under a short lock and wake the writer only if it is asleep. While
//! one batch is being synced, the next accumulates here. The queue is bounded: an append blocks
//! while too much is queued. On a disk without threads, the caller drains the queue itself.

use super::CompletionCallback;
use super::format::{BATCH_HEADER_BYTES, RECORD_HEADER_BYTES, RecordHeader, RecordKind};
use super::group::Group;
use crate::error::StoreError;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// An append blocks while more than this many bytes are queued. The higher layers limit their
/// proposals to far less, so reaching this limit means that the disk has stalled.
pub(crate) const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Buffers kept for reuse: one is being written while the other fills.
const SPARE_BUFFERS: usize = 2;
/// A buffer that is larger than this is freed instead of reused.
const SPARE_BUFFER_BYTES_MAX: usize = 8 << 20;

/// An encoded record whose checksum does not yet cover its offset.
pub(crate) struct EncodedRecord {
    header: [u8; RECORD_HEADER_BYTES],
    payload: Bytes,
}

impl EncodedRecord {
    pub(crate) fn new(mut header: RecordHeader, payload: Bytes) -> Self {
        header.payload_len =
            u32::try_from(payload.len()).expect("payloads are bounded by the caller");
        Self { header: header.encode(&payload), payload }
    }

    pub(crate) fn bytes(&self) -> usize {
        RECORD_HEADER_BYTES + self.payload.len()
    }

    pub(crate) fn write_to(&self, buffer: &mut Vec<u8>) {
        buffer.extend_from_slice(&self.header);
        buffer.extend_from_slice(&self.payload);
    }
}

/// The records of one call, or the part of them that is in one batch.
pub(crate) struct QueuedOperation {
    /// The group to which the writer publishes the records' locations.
    pub(crate) group: Option<Arc<Group>>,
    /// The group's generation when the call was made.
    pub(crate) generation: u32,
    /// Number of records.
    pub(crate) records: u32,
    /// Runs after the fsync.
    pub(crate) done: Option<CompletionCallback>,
}

/// Queued records that will be written as one batch.
pub(crate) struct PendingBatch {
    /// Space for the batch header, followed by the records.
    pub(crate) buffer: Vec<u8>,
    pub(crate) operations: Vec<QueuedOperation>,
}

impl PendingBatch {
    fn new(mut buffer: Vec<u8>) -> Self {
        buffer.clear();
        buffer.resize(BATCH_HEADER_BYTES, 0);
        Self { buffer, operations: Vec::new() }
    }

    /// Whether there is nothing to write.
    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.len() == BATCH_HEADER_BYTES
    }
}

#[derive(Default)]
struct QueueState {
    batches: VecDeque<PendingBatch>,
    /// Bytes that are not yet durable, including the batch being written.
    bytes: usize,
    /// Committed positions, by group, to be written with the next batch.
    lazy_committed: BTreeMap<u32, Bytes>,
    spare_buffers: Vec<Vec<u8>>,
    writer_asleep: bool,
    closed: bool,
    /// The next segment could not be allocated.
    disk_full: bool,
    /// Bytes left in the active segment.
    segment_free_bytes: u64,
}

/// Bounded queue of batches between the callers and the writer.
pub(crate) struct WriteQueue {
    state: Mutex<QueueState>,
    batch_ready: Condvar,
    drained: Condvar,
    batch_bytes_max: usize,
    /// Space that entries must leave free for votes, truncations and purges on a full disk.
    reserve_bytes: u64,
}

impl WriteQueue {
    pub(crate) fn new(batch_bytes_max: usize, reserve_bytes: u64, segment_free_bytes: u64) -> Self {
        let state = Mutex::new(QueueState { segment_free_bytes, ..QueueState::default() });
        let batch_ready = Condvar::new();
        let drained = Condvar::new();
        Self { state, batch_ready, drained, batch_bytes_max, reserve_bytes }
    }

    /// Blocks until the queue is within [`QUEUE_BYTES_MAX`] or closed.
    pub(crate) fn wait_for_capacity(&self) {
        let mut state = self.state.lock();
        while state.bytes > QUEUE_BYTES_MAX && !state.closed {
            self.drained.wait(&mut state);
        }
    }

    /// Queues the records of one call. If the journal is closed, the error hands the completion
    /// callback back.
    pub(crate) fn push(
        &self,
        operation: QueuedOperation,
        records: &[EncodedRecord],
    ) -> Result<(), RejectedOperation> {
        self.push_locked(self.state.lock(), operation, records)
    }

    /// Like [`WriteQueue::push`], but for log entries, which are also rejected on a full disk.
    pub(crate) fn push_entries(
        &self,
        operation: QueuedOperation,
        records: &[EncodedRecord],
    ) -> Result<(), RejectedOperation> {
        let state = self.state.lock();
        if state.disk_full {
            let bytes: usize = records.iter().map(EncodedRecord::bytes).sum();
            if (state.bytes + bytes) as u64 + self.reserve_bytes > state.segment_free_bytes {
                return Err(RejectedOperation { done: operation.done, disk_full: true });
            }
        }
        self.push_locked(state, operation, records)
    }

    fn push_locked(
        &self,
        mut state: MutexGuard<'_, QueueState>,
        mut operation: QueuedOperation,
        records: &[EncodedRecord],
    ) -> Result<(), RejectedOperation> {
        if state.closed {
            return Err(RejectedOperation { done: operation.done, disk_full: false });
        }
        let done = operation.done.take();
        operation.records = 0;
        for record in records {
            let bytes = record.bytes();
            let fits = state.batches.back().is_some_and(|batch| {
                batch.buffer.len() + bytes <= self.batch_bytes_max || batch.is_empty()
            });
            if !fits {
                let part =
                    QueuedOperation { group: operation.group.clone(), done: None, ..operation };
                if part.records > 0 {
                    let batch = state.batches.back_mut().expect("it holds the records so far");
                    batch.operations.push(part);
                    operation.records = 0;
                }
                let buffer = state.spare_buffers.pop().unwrap_or_default();
                state.batches.push_back(PendingBatch::new(buffer));
            }
            state.bytes += bytes;
            let batch = state.batches.back_mut().expect("it was just made");
            record.write_to(&mut batch.buffer);
            operation.records += 1;
        }
        if state.batches.is_empty() {
            let buffer = state.spare_buffers.pop().unwrap_or_default();
            state.batches.push_back(PendingBatch::new(buffer));
        }
        operation.done = done;
        state.batches.back_mut().expect("it was just made").operations.push(operation);
        if std::mem::take(&mut state.writer_asleep) {
            drop(state);
            self.batch_ready.notify_one();
        }
        Ok(())
    }

    /// Sets the committed position to write with the next batch. Does not wake the writer.
    pub(crate) fn set_lazy_committed(&self, group: u32, committed: Bytes) {
        self.state.lock().lazy_committed.insert(group, committed);
    }

    /// Removes and returns the next batch, if any.
    pub(crate) fn try_pop(&self) -> Option<PendingBatch> {
        Self::pop_locked(&mut self.state.lock())
    }

    /// Waits for the next batch. Returns `None` once the queue is closed and empty.
    pub(crate) fn pop_blocking(&self) -> Option<PendingBatch> {
        let mut state = self.state.lock();
        loop {
            if let Some(batch) = Self::pop_locked(&mut state) {
                return Some(batch);
            }
            if state.closed {
                return None;
            }
            state.writer_asleep = true;
            self.batch_ready.wait(&mut state);
            state.writer_asleep = false;
        }
    }

    fn pop_locked(state: &mut QueueState) -> Option<PendingBatch> {
        let mut batch = match state.batches.pop_front() {
            Some(batch) => batch,
            None if state.closed && !state.lazy_committed.is_empty() => {
                PendingBatch::new(Vec::new())
            }
            None => return None,
        };
        if state.batches.is_empty() && !state.lazy_committed.is_empty() {
            for (group, committed) in std::mem::take(&mut state.lazy_committed) {
                let record = EncodedRecord::new(
                    RecordHeader::new(RecordKind::Committed, group, None),
                    committed,
                );
                state.bytes += record.bytes();
                record.write_to(&mut batch.buffer);
                let operation =
                    QueuedOperation { group: None, generation: 0, records: 1, done: None };
                batch.operations.push(operation);
            }
        }
        Some(batch)
    }

    /// Releases a processed batch's queue capacity and buffer, and updates the free space of the
    /// active segment.
    pub(crate) fn finish_batch(
        &self,
        batch: PendingBatch,
        taken_bytes: usize,
        segment_free_bytes: u64,
    ) {
        let mut state = self.state.lock();
        state.bytes -= taken_bytes;
        state.segment_free_bytes = segment_free_bytes;
        if state.spare_buffers.len() < SPARE_BUFFERS
            && batch.buffer.capacity() <= SPARE_BUFFER_BYTES_MAX
        {
            state.spare_buffers.push(batch.buffer);
        }
        drop(state);
        self.drained.notify_all();
    }

    pub(crate) fn set_disk_full(&self, disk_full: bool) {
        self.state.lock().disk_full = disk_full;
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.state.lock().disk_full
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Rejects further operations. The writer drains the queue and exits.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.batch_ready.notify_all();
        self.drained.notify_all();
    }
}

/// An operation that was not queued.
pub(crate) struct RejectedOperation {
    done: Option<CompletionCallback>,
    /// True if the disk is full, false if the journal is closed.
    pub(crate) disk_full: bool,
}

impl RejectedOperation {
    /// Runs the completion callback with the matching error.
    pub(crate) fn notify_caller(self, path: String) {
        let error = if self.disk_full { StoreError::Full { path } } else { StoreError::Closed };
        if let Some(done) = self.done {
            done(Err(error));
        }
    }
}
