//! A bounded history of cursor movements in one conversation, keyed by log index. It tells a
//! reconnecting device which of its messages were delivered or read in the meantime.
//!
//! Recent entries are exact. Older ones are merged, more coarsely the older they are. A device that
//! was offline for a moment gets only the movements of that moment, while one that was offline for
//! a day may get those of the last two days. A result may therefore include extra movements, but
//! never omits one.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use chat::{ConversationId, Seq, UserId};
use shard::read::history::SeqRanges;
use shard::state::ShardEvent;

/// Maximum number of entries per conversation, at 48 bytes each.
const ENTRIES_MAX: usize = 8;
/// Fixed-point scale for comparing the ratios of entry ages.
const RATIO_SCALE: u64 = 1024;

/// A user received or read the messages after `from`, up to and including `to`.
#[derive(Debug, Clone, Copy)]
pub(super) struct CursorAdvance {
    pub(super) conversation: ConversationId,
    user_hash: u64,
    from: Seq,
    to: Seq,
}

impl CursorAdvance {
    /// Converts a cursor event into a `CursorAdvance`.
    ///
    /// Returns `None` for other events. Also returns `None` if the cursors did not move past any
    /// message that was sent after the user joined, because such a move does not affect the
    /// delivery status that other members see.
    pub(super) fn from_event(event: &ShardEvent) -> Option<Self> {
        let ShardEvent::Cursors { conversation, user, delivered, read, audience, .. } = event
        else {
            return None;
        };
        let ranges = [*delivered, *read].map(|(from, to)| audience.clamp_to_join(user, from, to));
        let moved = ranges.into_iter().filter(|(from, to)| from < to);
        let (from, to) = moved.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)))?;
        Some(Self { conversation: *conversation, user_hash: hash_user(user), from, to })
    }
}

/// Hashes a user id. Entries store the hash, because the id itself would take as much memory as the
/// rest of an entry.
fn hash_user(user: &UserId) -> u64 {
    let mut hasher = DefaultHasher::new();
    user.hash(&mut hasher);
    hasher.finish()
}

#[derive(Debug)]
struct HistoryEntry {
    /// The first and last log index of the batches covered.
    indexes: (u64, u64),
    /// `None` if the entry merges the advances of several users.
    user_hash: Option<u64>,
    from: Seq,
    to: Seq,
}

/// The cursor movements in one conversation, oldest first.
#[derive(Debug, Default)]
pub(super) struct CursorHistory(Vec<HistoryEntry>);

impl CursorHistory {
    /// Records a cursor advance that was applied in the batch of log entries from `first_index` to
    /// `last_index`. Batches must be recorded in log order.
    ///
    /// Each replica groups the log entries into batches in its own way. A query may therefore use a
    /// log index from another replica that lies in the middle of this batch. It is then unknown
    /// whether the advance came before or after that index, so the advance counts as being on both
    /// sides of it.
    pub(super) fn record(&mut self, first_index: u64, last_index: u64, advance: &CursorAdvance) {
        if self.0.len() == ENTRIES_MAX {
            self.merge_closest_pair(last_index);
        }
        let CursorAdvance { user_hash, from, to, .. } = *advance;
        self.0.push(HistoryEntry {
            indexes: (first_index, last_index),
            user_hash: Some(user_hash),
            from,
            to,
        });
    }

    /// Merges two adjacent entries of the history to make space.
    ///
    /// A device that disconnected between the two entries then receives the updates of both, as if
    /// it had been offline for longer than it was. To keep this error small, the function picks the
    /// pair with the smallest ratio of apparent to real offline time.
    fn merge_closest_pair(&mut self, now: u64) {
        let age = |index: u64| now - index + 1;
        let age_ratio = |at: &usize| {
            age(self.0[*at].indexes.0).saturating_mul(RATIO_SCALE) / age(self.0[at + 1].indexes.1)
        };
        let at =
            (0..ENTRIES_MAX - 1).min_by_key(age_ratio).expect("the history has several entries");
        let older = self.0.remove(at);
        let merged = &mut self.0[at];
        merged.indexes.0 = older.indexes.0;
        merged.user_hash = merged.user_hash.filter(|hash| older.user_hash == Some(*hash));
        merged.from = merged.from.min(older.from);
        merged.to = merged.to.max(older.to);
    }

    /// Returns the seq ranges that users other than `user` received or read after log index
    /// `after`, up to and including `up_to`. The result may cover more than that, because one entry
    /// of the history can combine several receipts.
    pub(super) fn between(&self, after: u64, up_to: u64, user: &UserId) -> SeqRanges {
        let user = Some(hash_user(user));
        let is_relevant = |entry: &&HistoryEntry| {
            entry.indexes.1 > after && entry.indexes.0 <= up_to && entry.user_hash != user
        };
        let mut ranges = SeqRanges::default();
        self.0.iter().filter(is_relevant).for_each(|entry| ranges.insert(entry.from, entry.to));
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shard::testing::user;

    /// Returns an advance of user `name` over the messages after `from`, up to `to`.
    fn advance(name: &str, from: u64, to: u64) -> CursorAdvance {
        let conversation = ConversationId::direct(&user("alice"), &user("bob"));
        CursorAdvance {
            conversation,
            user_hash: hash_user(&user(name)),
            from: Seq(from),
            to: Seq(to),
        }
    }

    #[test]
    fn between_returns_other_users_advances_in_the_index_range() {
        let mut history = CursorHistory::default();
        history.record(10, 10, &advance("bob", 0, 3));
        history.record(12, 12, &advance("alice", 0, 4));
        history.record(14, 14, &advance("bob", 3, 5));
        let newest = |after, up_to, name| history.between(after, up_to, &user(name)).newest();
        assert_eq!(newest(9, 20, "alice"), Some((Seq(0), Seq(5))));
        assert_eq!(newest(10, 20, "alice"), Some((Seq(3), Seq(5))));
        assert_eq!(
            newest(9, 13, "alice"),
            Some((Seq(0), Seq(3))),
            "later advances arrive as hints"
        );
        assert_eq!(newest(14, 20, "alice"), None);
        assert_eq!(newest(9, 20, "bob"), Some((Seq(0), Seq(4))));
    }

    #[test]
    fn advance_counts_on_both_sides_of_an_index_within_its_batch() {
        let mut history = CursorHistory::default();
        history.record(11, 14, &advance("bob", 0, 3));
        let has_advance = |after, up_to| !history.between(after, up_to, &user("alice")).is_empty();
        assert!(has_advance(9, 12) && has_advance(12, 20));
        assert!(!has_advance(9, 10) && !has_advance(14, 20));
    }

    #[test]
    fn merged_history_omits_nothing_and_adds_a_bounded_excess() {
        let mut history = CursorHistory::default();
        for now in 1..=2000 {
            history.record(now, now, &advance("bob", now - 1, now));
            assert!(history.0.len() <= ENTRIES_MAX);
            for gap in [1, 2, 3, 10, 50, 300, 1000, 2000].into_iter().filter(|gap| *gap <= now) {
                let ranges = history.between(now - gap, now, &user("alice"));
                let (from, to) = ranges.newest().expect("the cursor has moved");
                assert!(from.0 <= now - gap && to.0 == now, "{gap} before {now}: {ranges:?}");
                assert!(now - from.0 <= gap * 8, "{gap} before {now}: {ranges:?}");
            }
        }
    }
}
