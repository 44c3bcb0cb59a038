//! Applies shard splits. From the split's log entry on, some of the shard's slots belong to a new
//! Raft group.
//!
//! The batch that applies the split also writes the new group's initial state:
//! * its applied position, which is the index of this entry with a synthetic term and node,
//! * its membership, which is that of this group at this entry,
//! * its slots,
//! * the outbox items of the conversations in those slots.
//!
//! The rows of the slots themselves are not touched.

use std::ops::Range;

use bytes::Bytes;
use chat::{CommitInfo, Outcome, Timestamp};
use proto::{keys, row};
use raft::{AppliedState, FatalError, GroupId};
use store::tables::{Direction, KeyRange, Tables as _};

use super::applied::{self, FeedBounds, OutboxCounters};
use super::executor::{CommandExecutor, decode_failure};
use super::pending_batch::{OutboxPosition, PendingBatch};

/// Outbox items read per scan.
const OUTBOX_SCAN_ROWS: usize = 1024;

/// A Raft group that the current batch creates by a split.
pub(super) struct PendingSplit {
    pub(super) to: GroupId,
    pub(super) slots: Range<u16>,
    pub(super) counters: OutboxCounters,
    feed: FeedBounds,
    /// The new group's applied state; set once the whole entry has been applied.
    pub(super) initial_state: Option<AppliedState>,
}

impl PendingSplit {
    /// Encodes the new group's applied-state row.
    pub(super) fn encode_applied_row(&self) -> Bytes {
        let initial_state = self
            .initial_state
            .as_ref()
            .expect("the initial state is set before the batch is written");
        applied::encode(initial_state, self.counters, self.feed, Some(&self.slots))
    }
}

impl CommandExecutor {
    /// Splits off `slots`. Idempotent: if this shard no longer owns them, an earlier copy of the
    /// command has already split them off.
    pub(super) fn apply_split(
        &mut self,
        at: Timestamp,
        to: GroupId,
        slots: &Range<u16>,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        if let Some(remaining) = remaining_slots(&self.slots, slots) {
            let counters = self.transfer_outbox(to, slots, pending)?;
            self.set_slots(remaining);
            let slots = slots.clone();
            let parent = Some((self.group, self.last_event(pending)));
            let feed = FeedBounds { parent, ..FeedBounds::default() };
            pending.splits.push(PendingSplit { to, slots, counters, feed, initial_state: None });
        }
        Ok(Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() }))
    }

    /// Moves the outbox items of conversations in `slots` to the new group, preserving their order.
    /// Their old numbers are not reused.
    fn transfer_outbox(
        &self,
        to: GroupId,
        slots: &Range<u16>,
        pending: &mut PendingBatch,
    ) -> Result<OutboxCounters, FatalError> {
        let mut counters = OutboxCounters::default();
        let mut transfer_item = |number: u64, item: Bytes, pending: &mut PendingBatch| {
            let op = row::decode_outbox_item(&item).map_err(decode_failure)?;
            if slots.contains(&op.conversation().slot()) {
                pending.move_outbox_item(
                    OutboxPosition { group: self.group, number },
                    OutboxPosition { group: to, number: counters.next },
                    item,
                );
                counters.next += 1;
            }
            Ok::<_, FatalError>(())
        };
        // Items enqueued by this batch come after those already in the tables.
        let in_batch = pending.enqueued_after(self.group, self.counters.done);
        let mut last = self.counters.done;
        loop {
            let start = keys::outbox(self.group, last + 1);
            let range = KeyRange::new(start, keys::outbox_range(self.group).end);
            let rows = self.tables.scan(range, Direction::Ascending, OUTBOX_SCAN_ROWS)?;
            let Some((key, _)) = rows.last() else { break };
            (_, last) = keys::decode_outbox(key).map_err(decode_failure)?;
            for (key, item) in rows {
                let (_, number) = keys::decode_outbox(&key).map_err(decode_failure)?;
                transfer_item(number, item, pending)?;
            }
        }
        in_batch.into_iter().try_for_each(|(number, item)| transfer_item(number, item, pending))?;
        Ok(counters)
    }
}

/// Returns `whole` without `part`, or `None` unless `part` is a proper prefix or suffix of `whole`.
fn remaining_slots(whole: &Range<u16>, part: &Range<u16>) -> Option<Range<u16>> {
    let within = part.start < part.end && whole.start <= part.start && part.end <= whole.end;
    match (within, part.start == whole.start, part.end == whole.end) {
        (true, true, false) => Some(part.end..whole.end),
        (true, false, true) => Some(whole.start..part.start),
        _ => None,
    }
}
