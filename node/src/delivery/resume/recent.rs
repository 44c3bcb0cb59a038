//! Tracks recently changed conversations and the log index of each change, per shard.
//!
//! A conversation also counts as changed when the user's shard adds it to a conversation list.
//! Recent cursor movements are tracked as well. Updates arrive on the Raft threads, after the
//! events of the same batch, and never wait.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use chat::{ConversationId, UserId};
use lru::LruCache;
use parking_lot::Mutex;
use raft::GroupId;

use super::AppliedIndexes;
use super::cursor_history::{CursorAdvance, CursorHistory};
use crate::shard::history::SeqRanges;
use crate::shard::state::{ShardEvent, ShardListener, scaled_capacity};

/// Number of conversations tracked per shard with 16 shards. Each takes about 130 bytes, plus up to
/// 400 if cursors move: about 35 MB in total and 140 MB at most. With more shards the total stays
/// the same and each gets its [`scaled_capacity`]. A device whose token is older than the tracked
/// changes does a full resync.
const TRACKED_MAX: usize = 16_384;
/// Maximum number of changed conversations examined for one connection. Beyond it, a full resync is
/// no more expensive.
const CHANGED_MAX: usize = 8192;

/// The recent changes of one conversation.
#[derive(Default)]
struct ChangeRecord {
    /// The log index of its last change.
    index: u64,
    cursor_history: CursorHistory,
}

/// The recent changes of one shard.
struct ShardChanges {
    slots: Range<u16>,
    /// All events up to this index have been published.
    published_index: u64,
    /// Every change after this index is tracked.
    tracked_after: u64,
    /// Ordered by last change, so the highest index comes first.
    records: LruCache<ConversationId, ChangeRecord>,
}

impl ShardChanges {
    fn record_change(&mut self, index: u64, id: ConversationId) {
        self.records.get_or_insert_mut(id, ChangeRecord::default).index = index;
        while self.records.len() > scaled_capacity(&self.slots, TRACKED_MAX)
            && let Some((_, evicted)) = self.records.pop_lru()
        {
            self.tracked_after = self.tracked_after.max(evicted.index);
        }
    }
}

/// The recently changed conversations of all shards on this node. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct RecentChanges {
    shards: Arc<Mutex<BTreeMap<u32, Arc<Mutex<ShardChanges>>>>>,
    /// Cursor advances of the batches being published, whose log index is only reported after their
    /// events.
    pending_advances: Arc<Mutex<Vec<CursorAdvance>>>,
}

impl RecentChanges {
    /// Returns the published index of every shard. All hints up to these indexes are already in the
    /// caller's mailbox.
    pub(crate) fn applied_indexes(&self) -> AppliedIndexes {
        let shards = self.shards.lock();
        shards.iter().map(|(group, shard)| (*group, shard.lock().published_index)).collect()
    }

    /// Returns one slot of every shard.
    pub(crate) fn one_slot_per_shard(&self) -> BTreeSet<u16> {
        self.shards.lock().values().map(|shard| shard.lock().slots.start).collect()
    }

    /// Returns the conversations that changed after `indexes`, or `None` if the record does not
    /// reach back that far or there are too many.
    pub(crate) fn changed_since(
        &self,
        indexes: &AppliedIndexes,
    ) -> Option<BTreeSet<ConversationId>> {
        let mut changed = BTreeSet::new();
        for (group, shard) in self.all_shards() {
            let from = *indexes.get(&group)?;
            let shard = shard.lock();
            if from < shard.tracked_after {
                return None;
            }
            let newest = shard.records.iter().take_while(|(_, record)| record.index > from);
            changed.extend(newest.map(|(id, _)| *id).take(CHANGED_MAX + 1));
            if changed.len() > CHANGED_MAX {
                return None;
            }
        }
        Some(changed)
    }

    /// Returns whether every change after `indexes` is still tracked.
    pub(crate) fn covers(&self, indexes: &AppliedIndexes) -> bool {
        let is_covered = |(group, shard): &(u32, Arc<Mutex<ShardChanges>>)| {
            let tracked_after = shard.lock().tracked_after;
            indexes.get(group).is_some_and(|from| *from >= tracked_after)
        };
        self.all_shards().iter().all(is_covered)
    }

    /// Returns the seq ranges of `conversations` that users other than `user` received or read
    /// between two sets of indexes. The result may include extra messages, but omits none as long
    /// as [`RecentChanges::covers`] holds for `since`.
    pub(crate) fn cursor_changes(
        &self,
        conversations: &[ConversationId],
        user: &UserId,
        (since, until): (&AppliedIndexes, &AppliedIndexes),
    ) -> Vec<(ConversationId, SeqRanges)> {
        let mut changes = Vec::new();
        for (group, shard) in self.all_shards() {
            let index_in =
                |indexes: &AppliedIndexes| indexes.get(&group).copied().unwrap_or_default();
            let between = (index_in(since), index_in(until));
            let shard = shard.lock();
            for id in conversations.iter().filter(|id| shard.slots.contains(&id.slot())) {
                let Some(record) = shard.records.peek(id) else { continue };
                let ranges = record.cursor_history.between(between, user);
                if !ranges.is_empty() {
                    changes.push((*id, ranges));
                }
            }
        }
        changes
    }

    fn all_shards(&self) -> Vec<(u32, Arc<Mutex<ShardChanges>>)> {
        self.shards.lock().iter().map(|(group, shard)| (*group, Arc::clone(shard))).collect()
    }

    fn buffer_advances(&self, events: &[ShardEvent]) {
        let advances: Vec<CursorAdvance> =
            events.iter().filter_map(CursorAdvance::from_event).collect();
        if !advances.is_empty() {
            self.pending_advances.lock().extend(advances);
        }
    }

    fn reset_shard(&self, group: GroupId, slots: Range<u16>, index: u64) {
        let shard = ShardChanges {
            slots,
            published_index: index,
            tracked_after: index,
            records: LruCache::unbounded(),
        };
        self.shards.lock().insert(group.0, Arc::new(Mutex::new(shard)));
    }

    fn set_slots(&self, group: GroupId, slots: Range<u16>) {
        if let Some(shard) = self.shards.lock().get(&group.0) {
            shard.lock().slots = slots;
        }
    }

    fn record_batch(&self, group: GroupId, index: u64, conversations: &BTreeSet<ConversationId>) {
        let shard = self.shards.lock().get(&group.0).cloned();
        let shard = shard.expect("a shard is registered before its first batch");
        // Each conversation belongs to one shard, and every conversation in which this batch moved
        // a cursor is in `conversations`.
        let is_in_batch =
            |advance: &mut CursorAdvance| conversations.contains(&advance.conversation);
        let advances: Vec<CursorAdvance> =
            self.pending_advances.lock().extract_if(.., is_in_batch).collect();
        let mut shard = shard.lock();
        conversations.iter().for_each(|id| shard.record_change(index, *id));
        for advance in advances {
            if let Some(record) = shard.records.peek_mut(&advance.conversation) {
                record.cursor_history.record(index, &advance);
            }
        }
        shard.published_index = shard.published_index.max(index);
    }
}

/// Wraps an event listener and records its events in [`RecentChanges`].
pub(crate) struct RecentChangesListener<P> {
    listener: P,
    recent: RecentChanges,
}

impl<P: ShardListener> RecentChangesListener<P> {
    pub(crate) fn new(listener: P, recent: RecentChanges) -> Self {
        Self { listener, recent }
    }
}

impl<P: ShardListener> ShardListener for RecentChangesListener<P> {
    fn on_events(&self, events: Vec<ShardEvent>) {
        self.recent.buffer_advances(&events);
        self.listener.on_events(events);
    }

    fn on_applied(&self, group: GroupId, index: u64, conversations: &BTreeSet<ConversationId>) {
        self.recent.record_batch(group, index, conversations);
    }

    fn on_started(&self, group: GroupId, slots: Range<u16>, index: u64) {
        self.recent.reset_shard(group, slots, index);
    }

    fn on_slots_reduced(&self, group: GroupId, slots: Range<u16>) {
        self.recent.set_slots(group, slots);
    }

    fn on_state_replaced(&self, slots: Range<u16>) {
        self.listener.on_state_replaced(slots);
    }
}

#[cfg(test)]
mod tests {
    use chat::{Command, HistoryVisibility, Seq};

    use super::*;
    use crate::api::fake::{fake_node, user};
    use crate::auth::tokens::Identity;

    const ONE: GroupId = GroupId(1);

    fn id(number: usize) -> ConversationId {
        ConversationId::direct(&user("alice"), &user(&format!("u{number}")))
    }

    fn since(recent: &RecentChanges, index: u64) -> Option<BTreeSet<ConversationId>> {
        recent.changed_since(&[(1, index)].into())
    }

    #[test]
    fn changed_since_lists_each_later_change_once() {
        let recent = RecentChanges::default();
        recent.reset_shard(ONE, 0..10, 7);
        recent.record_batch(ONE, 8, &[id(1), id(2)].into());
        recent.record_batch(ONE, 9, &BTreeSet::new());
        recent.record_batch(ONE, 10, &[id(1)].into());
        assert_eq!(recent.applied_indexes(), [(1, 10)].into());
        assert_eq!(since(&recent, 7), Some([id(1), id(2)].into()));
        assert_eq!(since(&recent, 8), Some([id(1)].into()));
        assert_eq!(since(&recent, 10), Some(BTreeSet::new()));
        assert_eq!(since(&recent, 99), Some(BTreeSet::new()), "this node is behind");
        assert_eq!(since(&recent, 6), None, "older than this node's record");
        assert_eq!(recent.changed_since(&AppliedIndexes::new()), None, "the token lacks a shard");
    }

    #[test]
    fn split_tracks_the_new_shard_from_its_initial_index() {
        let recent = RecentChanges::default();
        recent.reset_shard(ONE, 0..10, 7);
        recent.record_batch(ONE, 8, &[id(1)].into());
        recent.reset_shard(GroupId(2), 0..5, 8);
        recent.set_slots(ONE, 5..10);
        assert_eq!(recent.one_slot_per_shard(), [0, 5].into());
        assert_eq!(since(&recent, 7), None, "the token lacks the new shard");
        let both = recent.changed_since(&[(1, 7), (2, 8)].into());
        assert_eq!(both, Some([id(1)].into()), "changes from before the split are still tracked");
    }

    #[test]
    fn cursor_changes_exclude_messages_from_before_a_member_joined() {
        let (fake, _parts) = fake_node();
        let (anna, ben, cara) =
            (fake.create_user("anna", 1), fake.create_user("ben", 2), fake.create_user("cara", 3));
        let group = chat::GroupId::parse("team").expect("valid");
        let id = ConversationId::group(&group);
        let (owner, members) = (anna.user.clone(), [ben.user.clone()].into());
        let (name, history) = (String::new(), HistoryVisibility::All);
        fake.apply(
            id,
            &Command::CreateGroup {
                group,
                name,
                owner,
                members,
                history,
                passive: false,
                custom: None,
            },
        );
        let read = |reader: &Identity, seq: u64| {
            let (user, device, seq) = (reader.user.clone(), reader.device, Seq(seq));
            fake.apply(id, &Command::Confirm { user, device, seq, read: true, hidden: false });
            fake.recent.applied_indexes()
        };
        let newest_range = |since: &AppliedIndexes, until: &AppliedIndexes| {
            let changes = fake.recent.cursor_changes(&[id], &anna.user, (since, until));
            changes.first().and_then(|(_, ranges)| ranges.newest())
        };
        for text in ["m1", "m2", "m3"] {
            fake.send_in(id, &anna, None, text);
        }
        let start = fake.recent.applied_indexes();
        let after_ben = read(&ben, 2);
        let (by, members) = (anna.user.clone(), [cara.user.clone()].into());
        fake.apply(id, &Command::AddMembers { by, members, passive: false });
        fake.send_in(id, &anna, None, "m4");
        let after_cara = read(&cara, 4);
        assert_eq!(newest_range(&start, &start), None);
        assert_eq!(newest_range(&start, &after_ben), Some((Seq(0), Seq(2))));
        assert_eq!(newest_range(&after_ben, &after_cara), Some((Seq(3), Seq(4))));
    }

    #[test]
    fn evicted_changes_make_older_tokens_unusable() {
        let recent = RecentChanges::default();
        recent.reset_shard(ONE, 0..chat::SLOTS, 0);
        for number in 0..=TRACKED_MAX {
            recent.record_batch(ONE, number as u64 + 1, &[id(number)].into());
        }
        assert_eq!(since(&recent, 0), None, "the first change was evicted");
        assert_eq!(since(&recent, 1), None, "too many changes");
        let covers = |index: u64| recent.covers(&[(1, index)].into());
        assert!(!covers(0) && covers(1));
        let last = TRACKED_MAX as u64;
        assert_eq!(since(&recent, last), Some([id(TRACKED_MAX)].into()));
        recent.reset_shard(ONE, 0..10, last);
        assert_eq!(since(&recent, last - 1), None, "the shard's state was replaced");
    }
}
