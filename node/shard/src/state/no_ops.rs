//! Remembers which commands of the log changed nothing, so that the log archive can leave them out.
//!
//! Refused, duplicate and repeated commands would take space in the archive that no storage quota
//! covers. The record of such commands is kept only in memory and has a size limit. If a command is
//! missing from the record, it is archived anyway, which only wastes space.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::{Command, DecodeError};
use raft::GroupId;

use super::ShardListener;

/// The most ranges of no-op commands that are kept per shard.
///
/// Each takes 16 bytes. An archive segment is written after every 4 MiB of log, so the limit allows
/// one range for every 64 bytes of a segment's log.
const RANGES_MAX: usize = 1 << 16;

/// Consecutive commands of one log entry that changed no row.
#[derive(Clone, Debug)]
pub struct NoOpRange {
    pub(super) index: u64,
    /// The positions of the commands within the log entry, counted from 0. Each receipt counts as
    /// one command.
    pub(super) positions: Range<u32>,
}

/// The recent commands that had no effect on this node's replicas. Cheap to clone.
#[derive(Clone, Default)]
pub struct NoOps(Arc<Mutex<BTreeMap<GroupId, VecDeque<NoOpRange>>>>);

impl NoOps {
    /// Removes the commands that are known to have had no effect from a log entry. `payload` is the
    /// entry at `index` in the log of `group`.
    ///
    /// Applying the returned entry gives the same rows as applying the original. Returns `None` if
    /// no command is left.
    ///
    /// # Errors
    /// If `payload` is not a log entry.
    pub fn strip(
        &self,
        group: GroupId,
        index: u64,
        payload: Bytes,
    ) -> Result<Option<Bytes>, DecodeError> {
        let no_ops = self.positions(group, index);
        if no_ops.is_empty() {
            return Ok(Some(payload));
        }
        let mut positions = 0..;
        let mut keeps_next =
            || positions.next().is_some_and(|at| no_ops.binary_search(&at).is_err());
        let entry = proto::decode_entry(payload)?;
        let mut kept = Vec::new();
        for command in entry.commands {
            if runtime::upgrade::is_simulated_command(&command) {
                kept.push(command);
            } else if let Command::Receipts(mut receipts) = proto::decode_command(&command)? {
                receipts.retain(|_| keeps_next());
                kept.extend((!receipts.is_empty()).then(|| proto::encode_receipts(&receipts)));
            } else if keeps_next() {
                kept.push(command);
            }
        }
        Ok((!kept.is_empty())
            .then(|| proto::encode_entry_with_level(entry.at_ms, entry.level, &kept)))
    }

    /// Returns which commands of the log entry at `index` had no effect. The result has their
    /// positions within the entry, in ascending order.
    fn positions(&self, group: GroupId, index: u64) -> Vec<u32> {
        let groups = self.0.lock();
        let Some(ranges) = groups.get(&group) else { return Vec::new() };
        let first = ranges.partition_point(|range| range.index < index);
        let of_entry = ranges.range(first..).take_while(|range| range.index == index);
        of_entry.flat_map(|range| range.positions.clone()).collect()
    }
}

impl ShardListener for NoOps {
    fn on_no_ops(&self, group: GroupId, new: &[NoOpRange]) {
        let mut groups = self.0.lock();
        let ranges = groups.entry(group).or_default();
        for range in new {
            if ranges.len() == RANGES_MAX {
                ranges.pop_front();
            }
            ranges.push_back(range.clone());
        }
    }

    fn on_started(&self, group: GroupId, _slots: Range<u16>, _index: u64) {
        // Forget the group's ranges. After a repair, the same log index may belong to a different
        // entry.
        self.0.lock().remove(&group);
    }

    fn on_removed(&self, group: GroupId, _slots: Range<u16>) {
        self.0.lock().remove(&group);
    }
}
