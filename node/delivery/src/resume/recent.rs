//! Tracks which conversations have changed recently, and at which log index, per shard. A
//! reconnecting device then needs to check only those conversations.
//!
//! A conversation also counts as changed for a user when its entry in that user's conversation list
//! changes. Such a change is *private*: it counts only for that user. Reading messages is a private
//! change too, if the reading is hidden from the other members. If it counted for them, their
//! resumed connections would be sent the conversation's status, which would reveal that somebody
//! has read it.
//!
//! Recent cursor movements are tracked as well. The Raft threads record a batch's changes here
//! after they have published its events, and never wait while doing so.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use chat::{ConversationId, UserHash, UserId};
use lru::LruCache;
use parking_lot::Mutex;
use raft::GroupId;
use shard::read::history::SeqRanges;
use shard::state::{ShardEvent, ShardListener};

use super::AppliedIndexes;
use super::cursor_history::{CursorAdvance, CursorHistory};

/// Number of conversations tracked per slot of a shard.
///
/// Each conversation takes about 160 bytes, plus up to 400 if cursors move and 128 for private
/// changes. For all slots, that is about 45 MB, and 180 MB at most. If a device's token is older
/// than the changes that are still tracked for a shard, the device checks all of its conversations
/// in that shard.
const TRACKED_PER_SLOT: usize = 16;
/// Maximum number of users whose private changes to one conversation are tracked separately. If
/// there are more, the oldest private change is treated as a change for all users.
const PRIVATE_CHANGES_MAX: usize = 8;

/// The recent changes of one conversation.
#[derive(Default)]
struct ChangeRecord {
    /// The log index of its last change.
    index: u64,
    /// The log index of the last change that counts for all users.
    shared_index: u64,
    /// The private changes after `shared_index`, oldest first. A private change counts for only one
    /// user. Each item holds such a user and the log index of their last private change.
    private: Vec<(UserHash, u64)>,
    cursor_history: CursorHistory,
}

impl ChangeRecord {
    fn record(&mut self, index: u64, private_to: Option<UserHash>) {
        self.index = index;
        let Some(user) = private_to else {
            self.shared_index = index;
            self.private = Vec::new();
            return;
        };
        self.private.retain(|(other, _)| *other != user);
        if self.private.len() == PRIVATE_CHANGES_MAX {
            (_, self.shared_index) = self.private.remove(0);
        }
        self.private.push((user, index));
    }

    fn has_changed_for(&self, user: &UserId, after: u64) -> bool {
        let is_own =
            |(other, index): &(UserHash, u64)| *index > after && *other == UserHash::new(user);
        self.shared_index > after || self.private.iter().any(is_own)
    }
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
    /// The groups that were split off by the batch that is being published.
    ///
    /// That batch may have changed conversations of the new groups, so the new groups' indexes are
    /// not reported until the batch's events have been published.
    unpublished_splits: Vec<u32>,
}

impl ShardChanges {
    /// Returns this shard's log index from `indexes`. `group` is this shard's id. Returns `None` if
    /// `indexes` has no index for the shard, or if some changes after that index are no longer
    /// tracked.
    fn tracked_index(&self, group: u32, indexes: &AppliedIndexes) -> Option<u64> {
        indexes.get(&group).copied().filter(|index| *index >= self.tracked_after)
    }

    fn record_change(&mut self, index: u64, id: ConversationId, private_to: Option<UserHash>) {
        self.records.get_or_insert_mut(id, ChangeRecord::default).record(index, private_to);
        while self.records.len() > TRACKED_PER_SLOT * self.slots.len()
            && let Some((_, evicted)) = self.records.pop_lru()
        {
            self.tracked_after = self.tracked_after.max(evicted.index);
        }
    }
}

/// The recently changed conversations of all shards on this node. Cheap to clone.
#[derive(Clone, Default)]
pub struct RecentChanges {
    shards: Arc<Mutex<BTreeMap<u32, Arc<Mutex<ShardChanges>>>>>,
    /// Cursor advances from the batches that are being published.
    ///
    /// Each advance must be recorded together with the log index of its batch. A shard reports a
    /// batch's events first and its log index afterwards, so the advances wait here until the index
    /// is known.
    pending_advances: Arc<Mutex<Vec<CursorAdvance>>>,
}

impl RecentChanges {
    /// Returns the index up to which each replica on this node has published its events.
    pub fn applied_indexes(&self) -> AppliedIndexes {
        let mut indexes = AppliedIndexes::new();
        let mut withheld = Vec::<u32>::new();
        for (group, shard) in self.shards.lock().iter() {
            let shard = shard.lock();
            indexes.insert(*group, shard.published_index);
            withheld.extend(&shard.unpublished_splits);
        }
        indexes.retain(|group, _| !withheld.contains(group));
        indexes
    }

    /// Returns whether the tracked changes of `group` reach back as far as the log position in
    /// `indexes`.
    pub fn covers(&self, group: GroupId, indexes: &AppliedIndexes) -> bool {
        self.shard(group)
            .is_some_and(|shard| shard.lock().tracked_index(group.0, indexes).is_some())
    }

    /// Returns whether `group` has changed conversation `id` since the log position in `indexes`.
    /// Returns `None` if the group's changes are not tracked that far back.
    ///
    /// Changes that are private to a user other than `user` do not count. A change of the
    /// conversation's entry in the conversation list of `user` does count.
    pub fn has_changed(
        &self,
        group: GroupId,
        indexes: &AppliedIndexes,
        id: ConversationId,
        user: &UserId,
    ) -> Option<bool> {
        let shard = self.shard(group)?;
        let shard = shard.lock();
        let after = shard.tracked_index(group.0, indexes)?;
        Some(shard.records.peek(&id).is_some_and(|record| record.has_changed_for(user, after)))
    }

    /// Returns the seq ranges of conversation `id` that users other than `user` received or read
    /// between the indexes `since` and `until`.
    ///
    /// The result may include extra messages. It omits none, provided that
    /// [`RecentChanges::covers`] still returns `true` for `since` after this call.
    pub fn cursor_changes(
        &self,
        group: GroupId,
        id: ConversationId,
        user: &UserId,
        since: &AppliedIndexes,
        until: &AppliedIndexes,
    ) -> SeqRanges {
        let Some(shard) = self.shard(group) else { return SeqRanges::default() };
        // Leave out the cursor advances after `until`, because the session normally learns of those
        // from its hints (live notifications). If `until` has no index for this group, the hints
        // cannot be relied on, so include every advance after `since`.
        let since = since.get(&group.0).copied().unwrap_or_default();
        let until = until.get(&group.0).copied().unwrap_or(u64::MAX);
        let shard = shard.lock();
        let record = shard.records.peek(&id);
        record.map(|record| record.cursor_history.between(since, until, user)).unwrap_or_default()
    }

    fn shard(&self, group: GroupId) -> Option<Arc<Mutex<ShardChanges>>> {
        self.shards.lock().get(&group.0).cloned()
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
        // Find the new shard's parent, if it has one. A shard that still has the new shard's slots
        // must be the parent, because only a split starts a shard within another shard's slots.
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
        let shard = self.shard(group).expect("a shard is registered before its first batch");
        let mut shard = shard.lock();
        // Take this batch's cursor advances from the pending list, which all shards share. Leave
        // the advances in other shards' conversations for those shards to record.
        //
        // An advance belongs to this batch only if its conversation is in `conversations`. That set
        // includes every conversation in which the batch has visibly moved a cursor.
        let slots = shard.slots.clone();
        let was_split = !shard.unpublished_splits.is_empty();
        let is_in_batch = |advance: &mut CursorAdvance| {
            conversations.contains(&advance.conversation)
                && (was_split || slots.contains(&advance.conversation.slot()))
        };
        let advances: Vec<CursorAdvance> =
            self.pending_advances.lock().extract_if(.., is_in_batch).collect();
        conversations.iter().for_each(|id| shard.record_change(index, *id, None));
        let first_index = index.min(shard.published_index + 1);
        for advance in advances {
            if let Some(record) = shard.records.peek_mut(&advance.conversation) {
                record.cursor_history.record(first_index, index, &advance);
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

    fn on_private_changes(
        &self,
        group: GroupId,
        index: u64,
        changes: &BTreeSet<(ConversationId, UserHash)>,
    ) {
        let shard = self.shard(group).expect("a shard is registered before its first batch");
        let mut shard = shard.lock();
        changes.iter().for_each(|(id, user)| shard.record_change(index, *id, Some(*user)));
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

    fn on_removed(&self, group: GroupId, _slots: Range<u16>) {
        self.shards.lock().remove(&group.0);
    }
}

#[cfg(test)]
mod tests {
    use chat::{Command, HistoryVisibility, Seq};

    use super::*;
    use auth::tokens::Identity;
    use shard::testing::{FakeCluster, user};

    const ONE: GroupId = GroupId(1);
    /// The capacity of a shard with 64 slots.
    const TRACKED_MAX: usize = 64 * TRACKED_PER_SLOT;

    fn id(number: usize) -> ConversationId {
        ConversationId::direct(&user("alice"), &user(&format!("u{number}")))
    }

    fn since(recent: &RecentChanges, index: u64) -> Option<BTreeSet<ConversationId>> {
        let mut changed = BTreeSet::new();
        for id in [0, 1, 2, TRACKED_MAX].map(id) {
            changed.extend(
                recent.has_changed(ONE, &[(1, index)].into(), id, &user("alice"))?.then_some(id),
            );
        }
        Some(changed)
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
    fn private_change_counts_only_for_its_user_until_too_many_follow() {
        let recent = RecentChanges::default();
        recent.reset_shard(ONE, 0..chat::SLOTS, 7);
        let change = |index: u64, name: &str| {
            recent.on_private_changes(ONE, index, &[(id(1), UserHash::new(&user(name)))].into());
        };
        let has_changed = |index: u64, name: &str| {
            recent.has_changed(ONE, &[(1, index)].into(), id(1), &user(name)).expect("tracked")
        };
        change(8, "bob");
        assert!(has_changed(7, "bob") && !has_changed(8, "bob") && !has_changed(7, "alice"));
        for number in 0..PRIVATE_CHANGES_MAX as u64 {
            change(9 + number, &format!("u{number}"));
        }
        assert!(has_changed(7, "bob") && has_changed(7, "alice") && !has_changed(8, "alice"));
    }

    #[test]
    fn token_from_before_a_split_falls_back_only_in_the_new_shard() {
        let alice = user("alice");
        let half = chat::SLOTS / 2;
        let (kept, moved) = if alice.slot() < half {
            (0..half, half..chat::SLOTS)
        } else {
            (half..chat::SLOTS, 0..half)
        };
        let in_moved = (0..40).map(id).find(|id| moved.contains(&id.slot())).expect("there is one");
        let recent = RecentChanges::default();
        recent.reset_shard(ONE, 0..chat::SLOTS, 7);
        recent.reset_shard(GroupId(2), moved, 8);
        recent.set_slots(ONE, kept);
        assert_eq!(recent.applied_indexes(), [(1, 7)].into(), "the batch is not published yet");
        recent.record_batch(ONE, 8, &BTreeSet::new());
        assert_eq!(recent.applied_indexes(), [(1, 8), (2, 8)].into());
        let before: AppliedIndexes = [(1, 7)].into();
        let after: AppliedIndexes = [(1, 8), (2, 8)].into();
        assert!(recent.covers(ONE, &before) && !recent.covers(GroupId(2), &before));

        // Shard 1 is the user's shard. It adds a conversation of the new shard to the user's
        // conversation list.
        recent.record_batch(ONE, 9, &[in_moved].into());
        assert_eq!(recent.has_changed(ONE, &after, in_moved, &alice), Some(true));
        assert_eq!(recent.has_changed(GroupId(2), &after, in_moved, &alice), Some(false));
        recent.on_removed(GroupId(2), 0..0);
        assert_eq!(recent.has_changed(GroupId(2), &after, in_moved, &alice), None);
    }

    #[test]
    fn cursor_changes_exclude_messages_from_before_a_member_joined() {
        let fake = FakeCluster::new();
        let recent = RecentChanges::default();
        fake.add_listener(recent.clone());
        let anna = fake.create_user("anna", 1);
        let ben = fake.create_user("ben", 2);
        let cara = fake.create_user("cara", 3);
        let group = chat::GroupId::parse("team").expect("valid");
        let id = ConversationId::group(&group);
        let owner = anna.user.clone();
        let members = [ben.user.clone()].into();
        let name = String::new();
        let history = HistoryVisibility::All;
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
                channel: None,
                origin: None,
                settings: Default::default(),
            },
        );
        let read = |reader: &Identity, seq: u64| {
            let user = reader.user.clone();
            let device = reader.device;
            let seq = Seq(seq);
            fake.apply(
                id,
                &Command::Confirm {
                    user,
                    device,
                    seq,
                    read: true,
                    hidden: false,
                    unreadable: Default::default(),
                },
            );
            recent.applied_indexes()
        };
        let newest_range = |since: &AppliedIndexes, until: &AppliedIndexes| {
            recent.cursor_changes(ONE, id, &anna.user, since, until).newest()
        };
        for text in ["m1", "m2", "m3"] {
            fake.send_in(id, &anna, None, text);
        }
        let start = recent.applied_indexes();
        let after_ben = read(&ben, 2);
        let by = anna.user.clone();
        let members = [cara.user.clone()].into();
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
        recent.reset_shard(ONE, 0..64, 0);
        for number in 0..=TRACKED_MAX {
            recent.record_batch(ONE, number as u64 + 1, &[id(number)].into());
        }
        assert_eq!(since(&recent, 0), None, "the first change was evicted");
        assert_eq!(since(&recent, 1), Some([1, 2, TRACKED_MAX].map(id).into()));
        let covers = |index: u64| recent.covers(ONE, &[(1, index)].into());
        assert!(!covers(0) && covers(1));
        let last = TRACKED_MAX as u64;
        assert_eq!(since(&recent, last), Some([id(TRACKED_MAX)].into()));
        recent.reset_shard(ONE, 0..chat::SLOTS, last);
        assert_eq!(since(&recent, last - 1), None, "the shard's state was replaced");
    }
}
