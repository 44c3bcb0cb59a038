//! The receiver's side of a partial snapshot: tells the sender which key ranges this replica needs.
//! The `difference` module explains the protocol.
//!
//! All answers for one snapshot refer to the same state of this replica, called the *base*. The
//! snapshot is installed only if the replica has applied nothing since the base.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::peer::{CompareRanges, DifferingRanges, RangeSummary};
use store::StoreError;
use store::tables::{Checkpoint, KeyRange, Row, RowSummary, RowView};
use tokio::time::{Instant, timeout};

use crate::Error;
use crate::storage::state_machine_handle::StateMachineHandle;

/// How long a replica under repair waits to reach the snapshot's index by applying its own log. It
/// can apply those entries only once it knows that they are committed, which takes at most a
/// second.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(1200);

/// The base is released when no sender has sent a request for this long. Holding a base keeps old
/// table files on the disk, and they may contain text that has since been erased.
const BASE_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct PinnedBase(Mutex<Option<Base>>);

#[derive(Clone)]
struct Base {
    index: u64,
    checkpoint: Checkpoint,
    used_at: Instant,
}

impl PinnedBase {
    pub(crate) fn release(&self) {
        *self.0.lock() = None;
    }

    pub(crate) fn release_if_unused(&self, now: Instant) {
        self.0.lock().take_if(|base| now.duration_since(base.used_at) > BASE_IDLE_TIMEOUT);
    }

    fn get(&self) -> Option<Base> {
        let mut pinned = self.0.lock();
        let base = pinned.as_mut()?;
        base.used_at = Instant::now();
        Some(base.clone())
    }
}

impl StateMachineHandle {
    pub(crate) async fn compare_ranges(
        self: Arc<Self>,
        request: CompareRanges,
    ) -> Result<DifferingRanges, Error> {
        let CompareRanges { snapshot_index, is_first, ranges } = request;
        self.note_sender_active();
        if is_first {
            self.catch_up_for_repair(snapshot_index).await;
            self.pin_base().await?;
        }
        let Some(Base { index, checkpoint, .. }) = self.base.get() else {
            return Ok(DifferingRanges::default());
        };
        let ranges: Vec<_> = ranges.into_iter().map(summary_from_wire).collect();
        let compare = move || {
            if index > snapshot_index {
                // This replica is already past the snapshot, so none of it will be installed.
                Ok(Vec::new())
            } else if is_first {
                Ok(compare_slots(&checkpoint, &ranges))
            } else {
                Ok(compare_leaves(&checkpoint, &ranges)?)
            }
        };
        let differs = self.run_blocking(compare).await?;
        let positions =
            (0..).zip(differs).filter(|(_, differs)| *differs).map(|(at, _)| at).collect();
        Ok(DifferingRanges { base_index: Some(index), positions })
    }

    /// If a repair is in progress, lets this replica apply entries up to `index` but no further.
    /// Then waits until the replica has applied `index`, or cannot get there.
    async fn catch_up_for_repair(&self, index: u64) {
        let set_limit =
            |limit| self.apply_gate.update(|gate| gate.limit = gate.limit.map(|_| limit));
        set_limit(index + 1);
        let reached = async {
            tokio::select! {
                biased;
                () = self.wait_applied(index) => {}
                () = self.apply_gate.wait_for(|gate| gate.is_stalled || gate.limit.is_none()) => {}
            }
        };
        let _ = timeout(CATCH_UP_TIMEOUT, reached).await;
        set_limit(self.next_index());
    }

    /// Pins the replica's current state as the base for comparisons. No base is set if the replica
    /// has no state, or if its tables keep no row summaries (the count, size and checksum of each
    /// slot's rows).
    async fn pin_base(self: &Arc<Self>) -> Result<(), Error> {
        self.base.release();
        let (applied, mut rows) = self.view().await?;
        if let (Some(at), Some(pending)) = (applied.position, rows.take_checkpoint()) {
            // Waiting for the checkpoint fails if the tables were closed because the node is
            // stopping. Report that as `Stopped`, not as a fatal error.
            let checkpoint =
                self.run_blocking(|| Ok(pending.wait())).await?.or(Err(Error::Stopped))?;
            *self.base.0.lock() =
                Some(Base { index: at.index, checkpoint, used_at: Instant::now() });
        }
        Ok(())
    }
}

fn summary_from_wire(wire: RangeSummary) -> (KeyRange, RowSummary) {
    let RangeSummary { start, end, rows, bytes, checksum } = wire;
    (KeyRange::new(start, end), RowSummary { rows, bytes, checksum })
}

/// Returns, for each range of whole slots, whether this replica's rows differ from the sender's. It
/// compares only the stored summaries (row count, size and checksum), and reads no rows.
fn compare_slots(base: &Checkpoint, ranges: &[(KeyRange, RowSummary)]) -> Vec<bool> {
    let differs = |(range, summary): &(KeyRange, RowSummary)| {
        base.summary_of(range) != *summary || !base.lost_in(range).is_empty()
    };
    ranges.iter().map(differs).collect()
}

/// Returns, for each leaf (a small key range), whether this replica's rows differ from the
/// sender's. A leaf that cannot be read counts as different.
fn compare_leaves(
    base: &Checkpoint,
    leaves: &[(KeyRange, RowSummary)],
) -> Result<Vec<bool>, StoreError> {
    let mut differs = Vec::with_capacity(leaves.len());
    let is_readable = |range: &KeyRange| base.lost_in(range).is_empty();
    // Starting a scan is expensive, because it reads a block from every sorted run of the tables.
    // So neighbouring leaves are read in a single scan.
    let are_neighbours = |(one, _): &(KeyRange, _), (next, _): &(KeyRange, _)| {
        one.end == next.start && is_readable(one) && is_readable(next)
    };
    for span in leaves.chunk_by(are_neighbours) {
        let end = &span[span.len() - 1].0.end;
        let mut open = None;
        for (range, expected) in span {
            let mut scan = open.take().unwrap_or_else(|| LeafScan {
                view: base.rows_in(KeyRange::new(range.start.clone(), end.clone())),
                next_row: None,
            });
            let found = match scan.summarize(&range.end, expected.rows) {
                Err(error) if error.is_damage() => None,
                found => found?,
            };
            differs.push(found != Some(*expected));
            open = found.map(|_| scan);
        }
    }
    Ok(differs)
}

struct LeafScan {
    view: Box<dyn RowView>,
    /// A row that was read from `view` but lies beyond the current leaf. It is kept for a later
    /// leaf.
    next_row: Option<Row>,
}

impl LeafScan {
    /// Returns the summary of the rows before `end`.
    ///
    /// Gives up and returns `None` as soon as there are more than `rows_max` rows. This replica may
    /// still have millions of rows in the range that the sender has deleted, and reading them all
    /// would be wasteful.
    fn summarize(&mut self, end: &[u8], rows_max: u64) -> Result<Option<RowSummary>, StoreError> {
        let mut summary = RowSummary::default();
        while summary.rows <= rows_max {
            if self.next_row.is_none() {
                self.next_row = self.view.next()?;
            }
            let Some((key, value)) = self.next_row.take_if(|(key, _)| &key[..] < end) else {
                return Ok(Some(summary));
            };
            summary += RowSummary::of_row(&key, &value);
        }
        Ok(None)
    }
}
