//! Shard sizes: what the shards' leaders report, and the coarser sizes that the planner balances.
//!
//! A report is not audited, and increments the epoch only if it changes a planned size. So a plan
//! stays valid until the epoch changes. See `docs/decisions/0072-shard-sizes.md`.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::{ClusterConfig, Event, GroupId, Settings};

/// A planned size is updated once the reported size differs from it by more than one part in this
/// many. The planner tolerates the same relative imbalance, so this rounding cannot reverse a move.
pub(crate) const TOLERANCE_DIVISOR: u64 = 10;
/// A shard is small up to `shard_split_bytes`, or its default if that is lower, divided by this.
const SMALL_SHARD_DIVISOR: u64 = 64;

/// The size of the keys and values in a shard's slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSize {
    /// The result of the last scan, adjusted by the messages stored and erased since.
    pub bytes: u64,
    /// The result of the last scan; `None` if there was none since the shard got its slots.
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

/// Says that a shard has been busy for a while, on both sides of a slot boundary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLoad {
    /// The first slot of the upper half.
    pub boundary: u16,
    /// The number of Raft threads of the shard's leader. The other voters are assumed to be alike.
    pub threads: u32,
}

/// A leader's report of its shard's size and load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeReport {
    /// The shard.
    pub group: GroupId,
    /// The slots that were measured. The report is ignored if the shard has others by now.
    pub slots: Range<u16>,
    /// Their size.
    pub size: ShardSize,
    /// Their load, if they are busy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<ShardLoad>,
}

impl Halves {
    /// Divides consecutive slots, starting at `first_slot`, that have the given sizes. The lower
    /// half is empty if no boundary has bytes on both sides.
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

    /// Estimates the size of `part`, a prefix or suffix of the measured slots `whole`: from the
    /// halves if it is one of them, and otherwise from its share of the slots.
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

/// Returns the size up to which the planner treats all shards as equal.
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
