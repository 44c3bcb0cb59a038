//! Computes what each command of a batch cost, to report it in the command's response (decision
//! 0088).
//!
//! The cost has two parts. The first is CPU time. It is measured once for the whole batch, because
//! reading the CPU clock for each command would cost two system calls. It is then shared among the
//! commands in proportion to how long each took.
//!
//! The second part is a price for the bytes that a command reads and writes, because disk I/O,
//! compression and compaction do not show on the CPU clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use proto::CommandResponse;
use store::StoreError;
use store::tables::{Batch, Direction, KeyRange, Row, RowView, Tables};

/// The CPU time that is charged for one byte. At this price, the default of `limits.cpu_ms` allows
/// about 60 MB a second.
pub(super) const NANOSECONDS_PER_BYTE: u64 = 4;

/// The response to a command or to one receipt, together with the resources that applying it used.
pub(super) struct MeteredResponse {
    pub(super) response: CommandResponse,
    pub(super) wake: Option<Arc<proto::Wake>>,
    pub(super) elapsed: Duration,
    pub(super) bytes: usize,
}

impl MeteredResponse {
    /// Encodes the response with its cost. `cpu_share` is the batch's CPU time divided by the total
    /// time that its commands took.
    pub(super) fn encode(&self, cpu_share: f64) -> Bytes {
        let outcome = match &self.response {
            CommandResponse::Outcome(outcome) => outcome,
            CommandResponse::Moved => return proto::encode_moved(),
            CommandResponse::Unreadable => return proto::encode_unreadable(),
        };
        let price = Duration::from_nanos(self.bytes as u64 * NANOSECONDS_PER_BYTE);
        let cost = self.elapsed.mul_f64(cpu_share) + price;
        proto::encode_outcome_with_wake(outcome, cost, self.wake.as_deref())
    }
}

/// Tables that count the bytes that point reads and scans return.
pub(super) struct MeteredTables {
    inner: Arc<dyn Tables>,
    bytes_read: AtomicUsize,
}

impl MeteredTables {
    pub(super) fn new(inner: Arc<dyn Tables>) -> Self {
        Self { inner, bytes_read: AtomicUsize::new(0) }
    }

    /// Returns the bytes read since the last call.
    pub(super) fn take_bytes_read(&self) -> usize {
        self.bytes_read.swap(0, Ordering::Relaxed)
    }
}

impl Tables for MeteredTables {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.inner.get(key)?;
        self.bytes_read.fetch_add(value.as_ref().map_or(0, Bytes::len), Ordering::Relaxed);
        Ok(value)
    }

    fn scan(
        &self,
        range: KeyRange,
        direction: Direction,
        rows_max: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let rows = self.inner.scan(range, direction, rows_max)?;
        let bytes = rows.iter().map(|(key, value)| key.len() + value.len()).sum();
        self.bytes_read.fetch_add(bytes, Ordering::Relaxed);
        Ok(rows)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.inner.write(batch)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.inner.flush()
    }

    fn view(&self, range: KeyRange) -> Result<Box<dyn RowView>, StoreError> {
        self.inner.view(range)
    }
}
