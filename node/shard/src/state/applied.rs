//! The applied-state row, which records how far a Raft group's log has been applied to the tables.
//!
//! It is written in the same atomic batch as the effects of the entries it covers, so after a crash
//! the log is replayed from exactly where the stored rows end.

use std::ops::Range;

use bytes::Bytes;
use proto::{row, rows};
use raft::{AppliedState, FatalError, GroupId, Position};
use serde::{Deserialize, Serialize};

/// Counters of a shard's outbox. Items are numbered from 1; those in `done + 1 .. next` are
/// pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OutboxCounters {
    /// The number of the next item to be enqueued.
    pub(super) next: u64,
    /// All outbox items up to and including this number have been delivered.
    pub(super) done: u64,
}

impl Default for OutboxCounters {
    fn default() -> Self {
        Self { next: 1, done: 0 }
    }
}

/// The range of events that a shard's event feed holds: those numbered `trimmed + 1 ..= last`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedBounds {
    pub last: u64,
    pub trimmed: u64,
    /// The shard that this one was split from, and the number of its last event before the split.
    pub parent: Option<(GroupId, u64)>,
}

/// The decoded applied-state row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AppliedRow {
    pub(super) applied: AppliedState,
    pub(super) counters: OutboxCounters,
    pub(super) feed: FeedBounds,
    /// The slots that the group owns at the applied position; `None` means its initial slots.
    pub(super) slots: Option<Range<u16>>,
}

/// Encodes an applied-state row with an empty outbox and no slot range.
pub fn encode_applied(applied: &AppliedState) -> Bytes {
    encode(applied, OutboxCounters::default(), FeedBounds::default(), None)
}

/// Decodes the Raft applied state from an applied-state row.
///
/// # Errors
/// If the row is corrupt.
pub fn decode_applied(bytes: &[u8]) -> Result<AppliedState, FatalError> {
    decode(bytes).map(|applied_row| applied_row.applied)
}

/// Decodes the slots that a group owns from its applied-state row; `None` means its initial slots.
///
/// # Errors
/// If the row is corrupt.
pub fn decode_owned_slots(bytes: &[u8]) -> Result<Option<Range<u16>>, FatalError> {
    decode(bytes).map(|applied_row| applied_row.slots)
}

/// Re-encodes an applied-state row with `applied` as its Raft state, for a group that is
/// bootstrapped from a backup. The outbox counters, feed bounds and slots are preserved.
///
/// # Errors
/// If the row is corrupt.
pub fn rebase_applied_row(bytes: &[u8], applied: &AppliedState) -> Result<Bytes, FatalError> {
    let AppliedRow { counters, feed, slots, .. } = decode(bytes)?;
    Ok(encode(applied, counters, feed, slots.as_ref()))
}

pub(super) fn encode(
    applied: &AppliedState,
    counters: OutboxCounters,
    feed: FeedBounds,
    slots: Option<&Range<u16>>,
) -> Bytes {
    assert!(
        counters.done < counters.next,
        "the outbox cannot have delivered more items than were enqueued"
    );
    let at = applied.position.unwrap_or(Position { term: 0, node: 0, index: 0 });
    row::encode_applied(&rows::AppliedState {
        term: at.term,
        node: at.node,
        index: at.index,
        membership: applied.membership.clone(),
        outbox_next: counters.next,
        outbox_done: counters.done,
        slots_from: slots.map_or(0, |slots| slots.start.into()),
        slots_end: slots.map_or(0, |slots| slots.end.into()),
        feed_last: feed.last,
        feed_trimmed: feed.trimmed,
        feed_parent: feed.parent.map_or(0, |(group, _)| group.0),
        feed_parent_last: feed.parent.map_or(0, |(_, last)| last),
    })
}

pub(super) fn decode(bytes: &[u8]) -> Result<AppliedRow, FatalError> {
    let corrupt = |error: proto::DecodeError| FatalError::new(error.to_string());
    let row = row::decode_applied(bytes).map_err(corrupt)?;
    let slots = row::owned_slots(&row).map_err(corrupt)?;
    let position = Position { term: row.term, node: row.node, index: row.index };
    // A group's first log entry is always a membership entry. A row without a membership therefore
    // belongs to a group that has applied nothing.
    let is_empty = row.membership.is_empty() && (row.term, row.node, row.index) == (0, 0, 0);
    let applied =
        AppliedState { position: (!is_empty).then_some(position), membership: row.membership };
    let counters = OutboxCounters { next: row.outbox_next.max(1), done: row.outbox_done };
    if counters.done >= counters.next {
        return Err(FatalError::new(format!(
            "invalid outbox counters in the applied-state row: {counters:?}"
        )));
    }
    let parent = (row.feed_parent != 0).then_some((GroupId(row.feed_parent), row.feed_parent_last));
    let feed = FeedBounds { last: row.feed_last, trimmed: row.feed_trimmed, parent };
    Ok(AppliedRow { applied, counters, feed, slots })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applied_row_round_trips() {
        let position = Some(Position { term: 3, node: 2, index: 17 });
        let states = [
            AppliedState::default(),
            AppliedState { position, membership: Bytes::from_static(b"m") },
            AppliedState {
                position: Some(Position { term: 0, node: 0, index: 0 }),
                membership: Bytes::from_static(b"m"),
            },
        ];
        for state in states {
            let counters = OutboxCounters { next: 9, done: 4 };
            let feed = FeedBounds { last: 8, trimmed: 3, parent: Some((GroupId(2), 5)) };
            for slots in [None, Some(7..9)] {
                let bytes = encode(&state, counters, feed, slots.as_ref());
                assert_eq!(decode_owned_slots(&bytes).expect("no error"), slots);
                let applied_row = AppliedRow { applied: state.clone(), counters, feed, slots };
                assert_eq!(decode(&bytes).expect("the encoding is valid"), applied_row);
            }
            assert_eq!(decode_applied(&encode_applied(&state)).expect("no error"), state);
        }
    }

    #[test]
    fn more_delivered_than_enqueued_is_corruption() {
        let row = rows::AppliedState { outbox_next: 3, outbox_done: 3, ..Default::default() };
        assert!(decode(&row::encode_applied(&row)).is_err());
    }
}
