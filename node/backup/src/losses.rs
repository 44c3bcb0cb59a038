//! Describes the data that a restore loses when it skips damaged chunks. `salvage` makes the
//! remaining data usable.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use chat::{AssetId, ConversationId, Seq, UserId};
use cluster_config::GroupId;
use store::tables::KeyRange;

use crate::Error;

/// What a restore with [`skip_damaged`](crate::RestoreOptions::skip_damaged) has lost.
#[derive(Clone, Debug, Default)]
pub struct Losses {
    /// The files that were skipped. If there is none, nothing was lost.
    pub files: Vec<SkippedFile>,
    /// The conversations that were lost. Each has a description with its users or its group's id,
    /// if those are known.
    ///
    /// A lost conversation is missing here if its entries in the conversation lists of all its
    /// members were lost too.
    pub conversations: BTreeMap<ConversationId, Option<String>>,
    /// For each conversation that was restored, the ranges of messages that were lost and replaced
    /// by a notice.
    pub messages: BTreeMap<ConversationId, Vec<RangeInclusive<Seq>>>,
    /// The members of conversations whose accounts were lost. Each now has a suspended account.
    pub suspended_users: BTreeSet<UserId>,
    /// The assets whose data was in a skipped chunk.
    pub assets: BTreeSet<AssetId>,
    /// The key ranges in which rows may be missing or out of date.
    pub(crate) gaps: Vec<RowGap>,
}

/// A file that a restore could not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SkippedFile {
    /// The file and what is wrong with it.
    pub problem: String,
    /// What the restored cluster lacks because the file was skipped.
    pub lost: String,
}

/// The range of keys that a skipped chunk of a shard may have contained.
#[derive(Clone, Debug)]
pub(crate) struct RowGap {
    pub(crate) group: GroupId,
    pub(crate) kind: RowKind,
    pub(crate) keys: KeyRange,
    /// The shard's slots that overlap `keys`.
    pub(crate) slots: Range<u16>,
}

/// The parts in which a backup stores the rows of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowKind {
    /// Conversations, and the shard's own state.
    Conversations,
    Accounts,
    Assets,
}

impl Losses {
    /// Records that a file was skipped, unless the same loss has already been recorded.
    pub(crate) fn add_file(&mut self, error: &Error, lost: String) {
        let problem = match error {
            // Use only the description, without the error's advice to restore an older backup.
            Error::Damaged { what } => what.clone(),
            other => other.to_string(),
        };
        let file = SkippedFile { problem, lost };
        if !self.files.contains(&file) {
            self.files.push(file);
        }
    }
}

impl RowGap {
    /// Creates the record of a range of lost rows, `keys`, in the shard `group`. `shard_slots` are
    /// all slots of that shard.
    pub(crate) fn new(
        group: GroupId,
        shard_slots: Range<u16>,
        kind: RowKind,
        keys: KeyRange,
    ) -> Self {
        let slot_of = |key: &[u8]| key.first_chunk().map_or(0, |slot| u16::from_be_bytes(*slot));
        let start = slot_of(&keys.start).max(shard_slots.start);
        let end = slot_of(&keys.end).saturating_add(1).min(shard_slots.end);
        Self { group, kind, keys, slots: start.min(end)..end }
    }

    /// Returns whether the gap affects the shard's applied state, outbox or event feed.
    pub(crate) fn has_shard_state(&self) -> bool {
        self.kind == RowKind::Conversations && self.keys.end > proto::keys::reserved_range().start
    }

    /// Describes what the gap means for the operator. If `has_older_rows` is set, older versions of
    /// the lost rows are restored in their place.
    pub(crate) fn describe(&self, has_older_rows: bool) -> String {
        let mut parts = Vec::new();
        if !self.slots.is_empty() {
            let (rows, consequence) = match self.kind {
                RowKind::Conversations => (
                    "conversations",
                    ". The log archive is not applied to any conversation in these slots",
                ),
                RowKind::Accounts => {
                    ("accounts", ". Their devices must register for push notifications again")
                }
                RowKind::Assets => ("asset records", ""),
            };
            let state = if has_older_rows {
                "are missing, or as they were at an earlier backup"
            } else {
                "are missing"
            };
            let Range { start, end } = self.slots;
            parts.push(format!("some {rows} in slots {start} to {} {state}{consequence}", end - 1));
        }
        if self.has_shard_state() {
            parts.push("the event feed starts again, and pending updates are dropped".to_owned());
        }
        format!("shard {}: {}", self.group, parts.join("; "))
    }
}
