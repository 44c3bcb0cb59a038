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
use crate::shard::state::{ShardEvent, ShardListener};

/// Number of conversations tracked per shard with 16 shards. Each takes about 130 bytes, plus up to
/// 400 if cursors move: about 35 MB in total and 140 MB at most. With more shards the total stays
/// the same and each gets its [`scaled_capacity`]. A device whose token is older than a shard's
/// tracked changes checks all of its conversations in that shard.
const TRACKED_MAX: usize = 16_384;
/// Up to this many shards each track [`TRACKED_MAX`] conversations; more divide the same total.
const FULL_CAPACITY_SHARDS: usize = 16;

/// Returns how many conversations a shard with `slots` tracks.
fn scaled_capacity(slots: &Range<u16>) -> usize {
    (TRACKED_MAX * FULL_CAPACITY_SHARDS * slots.len() / usize::from(chat::SLOTS)).min(TRACKED_MAX)
}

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
    /// The groups that were split off by the batch that is being published. That batch may have
    /// changed their conversations, so their indexes are withheld until its events are out.
    unpublished_splits: Vec<u32>,
}

/// The conversations of one user that a resuming device must check.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ChangedConversations {
    pub(crate) ids: BTreeSet<ConversationId>,
    /// Some are included only because the record of their shard does not reach back far enough.
    pub(crate) has_untracked: bool,
}

impl ShardChanges {
    fn has_changed(&self, id: &ConversationId, after: u64) -> bool {
        self.records.peek(id).is_some_and(|record| record.index > after)
    }

    /// Returns the entry of `indexes` for this shard, `group`, if every later change is tracked.
    fn tracked_index(&self, group: u32, indexes: &AppliedIndexes) -> Option<u64> {
        indexes.get(&group).copied().filter(|index| *index >= self.tracked_after)
    }

    fn record_change(&mut self, index: u64, id: ConversationId) {
        self.records.get_or_insert_mut(id, ChangeRecord::default).index = index;
        while self.records.len() > scaled_capacity(&self.slots)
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
        let (mut indexes, mut withheld) = (AppliedIndexes::new(), Vec::<u32>::new());
        for (group, shard) in self.shards.lock().iter() {
            let shard = shard.lock();
            indexes.insert(*group, shard.published_index);
            withheld.extend(&shard.unpublished_splits);
        }
        indexes.retain(|group, _| !withheld.contains(group));
        indexes
    }

    /// Groups `slots` by shard: each range starts at one of them and ends with its shard. Slots of a
    /// shard that has not started here yet are grouped up to the next known shard.
    pub(crate) fn shard_ranges(&self, slots: &BTreeSet<u16>) -> Vec<Range<u16>> {
        let mut bounds = BTreeSet::new();
        for shard in self.shards.lock().values() {
            let Range { start, end } = shard.lock().slots.clone();
            bounds.extend([start, end]);
        }
        let (mut ranges, mut end) = (Vec::new(), 0);
        while let Some(&start) = slots.range(end..).next() {
            end = bounds.range(start + 1..).next().copied().unwrap_or(chat::SLOTS);
            ranges.push(start..end);
        }
        ranges
    }

    /// Returns those of `listed`, the conversation list of `user`, that may have changed or joined
    /// the list after `indexes`. Returns `None` if the record of the user's own shard does not reach
    /// back that far, because any of them may then have joined. Costs two lookups per conversation.
    pub(crate) fn changed_since(
        &self,
        indexes: &AppliedIndexes,
        user: &UserId,
        listed: &BTreeSet<ConversationId>,
    ) -> Option<ChangedConversations> {
        let (mut unchanged, mut tracked) = (BTreeSet::new(), 0);
        let (mut linked, user_slot) = (None, user.slot());
        let by_slot: BTreeSet<_> = listed.iter().map(|id| (id.slot(), *id)).collect();
        let by_slot = Vec::from_iter(by_slot);
        for (group, shard) in self.all_shards() {
            let shard = shard.lock();
            let Some(after) = shard.tracked_index(group, indexes) else { continue };
            let position = |bound: u16| by_slot.partition_point(|(slot, _)| *slot < bound);
            let own = &by_slot[position(shard.slots.start)..position(shard.slots.end)];
            tracked += own.len();
            let own = own.iter().map(|(_, id)| *id);
            unchanged.extend(own.filter(|id| !shard.has_changed(id, after)));
            if shard.slots.contains(&user_slot) {
                let changed = listed.iter().filter(|id| shard.has_changed(id, after));
                linked = Some(changed.copied().collect::<BTreeSet<_>>());
            }
        }
        let mut ids = linked?;
        ids.extend(listed.difference(&unchanged));
        Some(ChangedConversations { ids, has_untracked: tracked < listed.len() })
    }

    /// Returns whether every change in `slot` after `indexes` is still tracked.
    pub(crate) fn covers(&self, indexes: &AppliedIndexes, slot: u16) -> bool {
        self.shards.lock().iter().any(|(group, shard)| {
            let shard = shard.lock();
            shard.slots.contains(&slot) && shard.tracked_index(*group, indexes).is_some()
        })
    }

    /// Returns the seq ranges of `conversations` that users other than `user` received or read
    /// between two sets of indexes. The result may include extra messages, but omits none as long
    /// as [`RecentChanges::covers`] holds for `since` and their slots.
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
            unpublished_splits: Vec::new(),
        };
        let mut shards = self.shards.lock();
        shards.remove(&group.0);
        // Only a split starts a shard in the slots of another.
        for parent in shards.values() {
            let mut parent = parent.lock();
            if parent.slots.contains(&shard.slots.start) {
                parent.unpublished_splits.push(group.0);
            }
        }
        shards.insert(group.0, Arc::new(Mutex::new(shard)));
    }

    fn set_slots(&self, group: GroupId, slots: Range<u16>) {
        if let Some(shard) = self.shards.lock().get(&group.0) {
            shard.lock().slots = slots;
        }
    }

    fn record_batch(&self, group: GroupId, index: u64, conversations: &BTreeSet<ConversationId>) {
        let shard = self.shards.lock().get(&group.0).cloned();
        let shard = shard.expect("a shard is registered before its first batch");
        let mut shard = shard.lock();
        // Every conversation in which this batch moved a cursor is in `conversations`. So are those
        // of other shards that it added to a list, whose advances their own shard must record.
        let (slots, was_split) = (shard.slots.clone(), !shard.unpublished_splits.is_empty());
        let is_in_batch = |advance: &mut CursorAdvance| {
            conversations.contains(&advance.conversation)
                && (was_split || slots.contains(&advance.conversation.slot()))
        };
        let advances: Vec<CursorAdvance> =
            self.pending_advances.lock().extract_if(.., is_in_batch).collect();
        conversations.iter().for_each(|id| shard.record_change(index, *id));
        for advance in advances {
            if let Some(record) = shard.records.peek_mut(&advance.conversation) {
                record.cursor_history.record(index, &advance);
            }
        }
        shard.published_index = shard.published_index.max(index);
        shard.unpublished_splits.clear();
    }
}

impl ShardListener for RecentChanges {
    fn on_events(&self, events: &[ShardEvent]) {
        self.buffer_advances(events);
    }

    fn on_applied(&self, group: GroupId, index: u64, conversations: &BTreeSet<ConversationId>) {
        self.record_batch(group, index, conversations);
    }

    fn on_started(&self, group: GroupId, slots: Range<u16>, index: u64) {
        self.reset_shard(group, slots, index);
    }

    fn on_slots_reduced(&self, group: GroupId, slots: Range<u16>) {
        self.set_slots(group, slots);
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
        let listed = [0, 1, 2, TRACKED_MAX].map(id).into();
        Some(recent.changed_since(&[(1, index)].into(), &user("alice"), &listed)?.ids)
    }

    #[test]
    fn changed_since_lists_only_later_changes_of_listed_conversations() {
        let recent = RecentChanges::default();
        recent.reset_shard(ONE, 0..chat::SLOTS, 7);
        recent.record_batch(ONE, 8, &[id(1), id(2)].into());
        recent.record_batch(ONE, 9, &[id(3)].into());
        recent.record_batch(ONE, 10, &[id(1)].into());
        assert_eq!(recent.applied_indexes(), [(1, 10)].into());
        assert_eq!(since(&recent, 7), Some([id(1), id(2)].into()));
        assert_eq!(since(&recent, 8), Some([id(1)].into()));
        assert_eq!(since(&recent, 10), Some(BTreeSet::new()));
        assert_eq!(since(&recent, 99), Some(BTreeSet::new()), "this node is behind");
        assert_eq!(since(&recent, 6), None, "older than this node's record");
    }

    #[test]
    fn token_from_before_a_split_falls_back_only_in_the_new_shard() {
        let (alice, half) = (user("alice"), chat::SLOTS / 2);
        let (kept, moved) = match alice.slot() < half {
            true => (0..half, half..chat::SLOTS),
            false => (half..chat::SLOTS, 0..half),
        };
        let listed: BTreeSet<_> = (0..40).map(id).collect();
        let (in_kept, in_moved): (BTreeSet<ConversationId>, BTreeSet<ConversationId>) =
            listed.iter().partition(|id| kept.contains(&id.slot()));
        let recent = RecentChanges::default();
        recent.reset_shard(ONE, 0..chat::SLOTS, 7);
        recent.reset_shard(GroupId(2), moved, 8);
        recent.set_slots(ONE, kept);
        assert_eq!(recent.applied_indexes(), [(1, 7)].into(), "the batch is not published yet");
        recent.record_batch(ONE, 8, &BTreeSet::new());
        assert_eq!(recent.applied_indexes(), [(1, 8), (2, 8)].into());
        assert!(!in_kept.is_empty() && !in_moved.is_empty());
        let before = recent.changed_since(&[(1, 7)].into(), &alice, &listed);
        assert_eq!(
            before,
            Some(ChangedConversations { ids: in_moved.clone(), has_untracked: true })
        );

        // The user's shard adds one of the new shard's conversations to their list.
        let ids: BTreeSet<_> = in_moved.into_iter().take(1).collect();
        recent.record_batch(ONE, 9, &ids);
        let after = recent.changed_since(&[(1, 8), (2, 8)].into(), &alice, &listed);
        assert_eq!(after, Some(ChangedConversations { ids, has_untracked: false }));
        assert_eq!(recent.changed_since(&[(2, 8)].into(), &alice, &listed), None);
    }

    #[test]
    fn slots_are_grouped_by_shard() {
        let recent = RecentChanges::default();
        recent.reset_shard(ONE, 0..10, 0);
        recent.reset_shard(GroupId(2), 10..20, 0);
        recent.reset_shard(GroupId(3), 30..chat::SLOTS, 0);
        let ranges = recent.shard_ranges(&[3, 9, 22, 25, 30, 99].into());
        assert_eq!(ranges, [3..10, 22..30, 30..chat::SLOTS]);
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
        assert_eq!(since(&recent, 1), Some([1, 2, TRACKED_MAX].map(id).into()));
        let covers = |index: u64| recent.covers(&[(1, index)].into(), 0);
        assert!(!covers(0) && covers(1));
        let last = TRACKED_MAX as u64;
        assert_eq!(since(&recent, last), Some([id(TRACKED_MAX)].into()));
        recent.reset_shard(ONE, 0..chat::SLOTS, last);
        assert_eq!(since(&recent, last - 1), None, "the shard's state was replaced");
    }
}
