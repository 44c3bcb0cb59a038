//! Shard sizes: the sizes that the shards' leaders report, and the coarser *planned sizes* that the
//! planner balances.
//!
//! A size report is not audited, and it increments the config epoch only if it changes a planned
//! size. The planner's inputs thus change only together with the epoch, so a plan stays valid until
//! the epoch changes. See `docs/decisions/0072-shard-sizes.md`.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::{ClusterConfig, Event, GroupId, Settings};

/// A planned size is updated once the reported size differs from it by more than the fraction
/// `1 / TOLERANCE_DIVISOR`.
///
/// The planner tolerates an imbalance of the same fraction between nodes. So the inaccuracy of the
/// planned sizes is too small to make the planner reverse an earlier move of a replica.
pub(crate) const TOLERANCE_DIVISOR: u64 = 10;
/// A shard counts as small if its size is at most `shard_split_bytes` divided by this number. If
/// `shard_split_bytes` is 0 or higher than its default, the default is divided instead.
const SMALL_SHARD_DIVISOR: u64 = 64;

/// The size of the keys and values in a shard's slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSize {
    /// The size that the last scan of the shard measured, adjusted by the messages stored and
    /// erased since.
    pub bytes: u64,
    /// The most even division of the shard that the last scan found. `None` if there has been no
    /// scan since the shard got its current slots.
    pub halves: Option<Halves>,
}

/// The most even division of a shard's bytes at a slot boundary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Halves {
    /// The first slot of the upper half.
    pub boundary: u16,
    /// The bytes in the slots below the boundary.
    pub lower_bytes: u64,
    /// The bytes in the other slots.
    pub upper_bytes: u64,
}

/// A report that a shard has been busy for a while, with load on both sides of a slot boundary at
/// which it could be split.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLoad {
    /// The first slot of the upper half.
    pub boundary: u16,
    /// The number of Raft threads on the node that leads the shard. The other voters are assumed to
    /// have the same number.
    pub threads: u32,
}

/// A leader's report of its shard's size and load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeReport {
    /// The shard.
    pub group: GroupId,
    /// The slots that were measured. The report is ignored if the shard's slots have changed since.
    pub slots: Range<u16>,
    /// Their size.
    pub size: ShardSize,
    /// Their load, if they are busy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<ShardLoad>,
}

impl Halves {
    /// Splits a range of slots into two halves whose sizes are as equal as possible. `slot_bytes`
    /// has the sizes of consecutive slots, starting at `first_slot`.
    ///
    /// If fewer than two slots have any bytes, the range cannot be divided, and the lower half is
    /// empty.
    pub fn from_slot_bytes(first_slot: u16, slot_bytes: &[u64]) -> Halves {
        let mut best =
            Halves { boundary: first_slot, lower_bytes: 0, upper_bytes: slot_bytes.iter().sum() };
        let mut next = best;
        for bytes in slot_bytes {
            next.boundary += 1;
            next.lower_bytes += bytes;
            next.upper_bytes -= bytes;
            if next.smaller_bytes() > best.smaller_bytes() {
                best = next;
            }
        }
        best
    }

    /// Returns the bytes of both halves.
    pub fn total_bytes(&self) -> u64 {
        self.lower_bytes.saturating_add(self.upper_bytes)
    }

    pub(crate) fn smaller_bytes(&self) -> u64 {
        self.lower_bytes.min(self.upper_bytes)
    }
}

impl ShardSize {
    pub(crate) fn is_unmeasured(&self) -> bool {
        *self == ShardSize::default()
    }

    /// Estimates the size of `part`, which is a prefix or suffix of the measured slots `whole`.
    ///
    /// If `part` is one of the measured halves, this uses that half's size. Otherwise it scales the
    /// size by `part`'s share of the slots.
    pub(crate) fn of_part(&self, whole: &Range<u16>, part: &Range<u16>) -> ShardSize {
        let (share, total) = match self.halves.filter(|halves| halves.total_bytes() > 0) {
            Some(halves) if *part == (whole.start..halves.boundary) => {
                (halves.lower_bytes, halves.total_bytes())
            }
            Some(halves) if *part == (halves.boundary..whole.end) => {
                (halves.upper_bytes, halves.total_bytes())
            }
            _ => (part.len() as u64, whole.len() as u64),
        };
        let bytes = u128::from(self.bytes) * u128::from(share) / u128::from(total);
        ShardSize { bytes: u64::try_from(bytes).unwrap_or(self.bytes), halves: None }
    }
}

/// Returns the size up to which a shard counts as small. The planner ignores differences in size
/// between small shards.
pub(crate) fn small_shard_bytes(settings: &Settings) -> u64 {
    let default = Settings::default().shard_split_bytes;
    let threshold = match settings.shard_split_bytes {
        0 => default,
        bytes => bytes.min(default),
    };
    threshold.div_ceil(SMALL_SHARD_DIVISOR)
}

/// Stores the reported sizes. Returns an event only if a planned size has changed.
pub(crate) fn record_reports(config: &mut ClusterConfig, reports: &[SizeReport]) -> Option<Event> {
    for report in reports {
        let shard = config.shards.get_mut(&report.group);
        if let Some(shard) = shard.filter(|shard| shard.slots == report.slots) {
            shard.size = report.size;
            shard.load = report.load;
        }
    }
    update_planned_sizes(config).then_some(Event::PlannedSizesChanged)
}

/// Updates the planned sizes that are too far from the reported ones. Returns whether there were
/// any.
pub(crate) fn update_planned_sizes(config: &mut ClusterConfig) -> bool {
    let small = small_shard_bytes(&config.settings);
    let mut changed = false;
    for shard in config.shards.values_mut() {
        let planned = shard.planned_bytes.max(small);
        if shard.size.bytes.max(small).abs_diff(planned) > planned / TOLERANCE_DIVISOR {
            shard.planned_bytes = shard.size.bytes;
            changed = true;
        }
    }
    changed
}
