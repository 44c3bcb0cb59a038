//! Reads, copies and deletes whole replicas that are not running, for restore, repair and disaster
//! recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chat::{ConversationId, ConversationListEntry, Seq, UserCommand, UserHash, UserId};
use proto::{ActivityStep, keys, row};
use raft::{
    AppliedState, CommittedEntry, CommittedPayload, FatalError, GroupId, Position, RowReader as _,
    StateMachine as _,
};
use store::tables::{Batch, KeyRange, Tables};
use store::{Journal, StoreError};

use super::ShardReader;
use super::applied::{self, AppliedRow, FeedBounds};
use super::conversation_lists::entry_changes;
use super::dormancy::migration;
use super::install::BATCH_BYTES_MAX;
use super::snapshot_view::SnapshotView;
use super::state_machine::ShardStateMachine;

/// The state of one group as stored in the tables. If a snapshot installation is committed but not
/// finished, this is the state of that snapshot.
pub struct StoredState {
    /// The last applied entry, or `None` if the tables have no state of the group.
    pub position: Option<Position>,
    /// The group's slots at that entry; `None` means its initial slots.
    pub slots: Option<Range<u16>>,
}

/// Reads what `tables` hold of `group`.
///
/// # Errors
/// Like every function of this module, if the tables or the journal fail or are corrupt.
pub fn stored_state(tables: &dyn Tables, group: GroupId) -> Result<StoredState, FatalError> {
    let row = tables.get(&keys::installing(group))?.or(tables.get(&keys::applied(group))?);
    let row = row.map(|row| applied::decode(&row)).transpose()?.unwrap_or_default();
    Ok(StoredState { position: row.applied.position, slots: row.slots })
}

/// Returns the shards that have an applied-state row.
pub fn stored_groups(tables: &dyn Tables) -> Result<Vec<GroupId>, FatalError> {
    let range = keys::applied_range();
    let mut rows = tables.view(KeyRange::new(range.start, range.end))?;
    let mut groups = Vec::new();
    while let Some((key, _)) = rows.next()? {
        let group = keys::decode_applied(&key).map_err(|e| FatalError::new(e.to_string()))?;
        if group != GroupId::META {
            groups.push(group);
        }
    }
    Ok(groups)
}

/// Durably deletes a replica's applied-state row and its snapshot installation marker.
///
/// These two rows are what records that the replica exists on this node. Its other rows stay in the
/// tables, but are then only leftovers that can be deleted.
pub fn delete_applied_state(tables: &dyn Tables, group: GroupId) -> Result<(), FatalError> {
    let mut batch = Batch::new();
    batch.delete(keys::applied(group));
    batch.delete(keys::installing(group));
    tables.write(batch)?;
    Ok(tables.flush()?)
}

/// Deletes a replica. Its applied state is deleted first, so any rows that are left after a crash
/// no longer count as the replica's state.
pub fn delete_replica(
    tables: &dyn Tables,
    group: GroupId,
    slots: Range<u16>,
) -> Result<(), FatalError> {
    delete_applied_state(tables, group)?;
    delete_rows(tables, group, slots)
}

/// Deletes the rows of `slots` and those that belong to `group` itself.
pub fn delete_rows(
    tables: &dyn Tables,
    group: GroupId,
    slots: Range<u16>,
) -> Result<(), FatalError> {
    super::retry_after_damage(tables, || {
        for range in super::shard_ranges(group, slots.clone()) {
            store::tables::discard_lost_rows(tables, &range)?;
        }
        let mut view = SnapshotView::open(group, slots.clone(), tables)?;
        while let Some(rows) = view.next_chunk(BATCH_BYTES_MAX)? {
            let mut batch = Batch::new();
            rows.into_iter().for_each(|(key, _)| batch.delete(key));
            tables.write(batch)?;
        }
        Ok(())
    })
}

/// Copies the replica of `group` from `tables` and `journal` to `target`, replacing what `target`
/// has of that group. `slots` are the slots that the source owns in its stored state.
///
/// The rest of the source's log, committed or not, is then applied to the copy.
///
/// The source changes only as it would when its node starts: an interrupted snapshot installation
/// is completed or discarded.
pub fn copy_replica(
    tables: &Arc<dyn Tables>,
    journal: &Journal,
    target: &Arc<dyn Tables>,
    group: GroupId,
    slots: Range<u16>,
) -> Result<(), FatalError> {
    delete_rows(&**target, group, slots.clone())?;
    let position = stored_state(&**tables, group)?.position;
    if position.is_some() {
        ShardStateMachine::open_offline(group, slots.clone(), Arc::clone(tables))?;
        let slots = stored_state(&**tables, group)?.slots.unwrap_or_else(|| slots.clone());
        copy_rows(&**tables, &**target, group, slots)?;
    }
    apply_log(journal, target, group, slots)
}

/// Copies the rows of `slots` and those that belong to `group` itself.
pub fn copy_rows(
    source: &dyn Tables,
    target: &dyn Tables,
    group: GroupId,
    slots: Range<u16>,
) -> Result<(), FatalError> {
    let mut view = SnapshotView::open(group, slots, source)?;
    while let Some(rows) = view.next_chunk(BATCH_BYTES_MAX)? {
        let mut batch = Batch::new();
        rows.into_iter().for_each(|(key, value)| batch.put(key, value));
        target.write(batch)?;
    }
    Ok(())
}

/// Makes the users' conversation lists consistent with the conversations after a restore or a merge
/// of shards. The two may then be from different points in time. `tables` must have every slot.
///
/// A dormant list entry relies on its stored summary of the conversation. If such an entry cannot
/// be trusted, all entries of that conversation are woken.
///
/// If a list entry refers to a seq that its conversation has not reached, the entry is rewound.
pub fn reconcile_lists(tables: &Arc<dyn Tables>) -> Result<(), StoreError> {
    let reader = ShardReader::new(Arc::clone(tables));
    let wake = |id| wake_entries(&reader, id);
    migration::replace_restored_marks(&reader, wake)?;
    for_each_outdated_conversation(&reader, wake)?;
    for_each_list_entry(&reader, |user, id, entry| reconcile_entry(&reader, user, id, entry))?;
    tables.flush()
}

/// Like [`reconcile_lists`], but for shards that continue their existing logs. Each of those logs
/// may have lost its last entries.
///
/// Instead of changing rows, this function returns the commands to append to the logs. `unapplied`
/// must hold the commands that are already in the logs, but are not yet applied to `tables`.
pub fn list_repairs(
    tables: &Arc<dyn Tables>,
    unapplied: impl IntoIterator<Item = proto::Command>,
) -> Result<Vec<Bytes>, StoreError> {
    let reader = ShardReader::new(Arc::clone(tables));
    let (mut conversations, mut entries) = (BTreeSet::new(), BTreeSet::new());
    let mut changed = BTreeSet::new();
    for command in unapplied {
        match command {
            proto::Command::SetActivity { id, .. } | proto::Command::MarkDormant { id, .. } => {
                conversations.insert(id);
            }
            proto::Command::Conversation {
                id,
                command: chat::Command::RemoveMember { member, .. },
            } => {
                entries.insert((member, id));
            }
            proto::Command::Conversation { id, .. }
            | proto::Command::Import { id, .. }
            | proto::Command::Old { id, .. } => {
                changed.insert(id);
            }
            proto::Command::Receipts(receipts) => changed.extend(receipts.iter().map(|it| it.0)),
            proto::Command::User {
                user,
                command: UserCommand::UpdateSummary { conversation, .. },
            } => {
                entries.insert((user, conversation));
            }
            _ => {}
        }
    }
    // The conversations in `changed` have changes that are not applied yet. Wake their dormant list
    // entries.
    //
    // Applying those changes creates wakes too, but those wakes may never take effect. The
    // conversation's log may record them as delivered, although the shard that received them has
    // since lost them.
    for id in changed {
        if reader.dormant_members(id)?.is_none_or(|dormant| !dormant.is_empty()) {
            conversations.insert(id);
        }
    }
    for_each_outdated_conversation(&reader, |id| {
        conversations.insert(id);
        Ok(())
    })?;
    for_each_list_entry(&reader, |user, id, entry| {
        let member = reader.member(id, user)?;
        if member.is_none_or(|member| member.joined_change < entry.joined) {
            entries.insert((user.clone(), id));
        }
        Ok(())
    })?;
    conversations.extend(entries.iter().map(|(_, id)| *id));
    let discard = |(user, conversation)| {
        proto::encode_user_command(&user, &UserCommand::DiscardSummary { conversation })
    };
    let activate = |id| proto::Command::SetActivity { id, step: ActivityStep::Activate }.encode();
    Ok(entries.into_iter().map(discard).chain(conversations.into_iter().map(activate)).collect())
}

/// Calls `visit` for each conversation that has a dormant list entry that cannot be trusted.
///
/// A dormant entry relies on a stored summary of its conversation. It cannot be trusted if that
/// summary is out of date, or if the conversation's next change would not wake the entry.
fn for_each_outdated_conversation(
    reader: &ShardReader,
    mut visit: impl FnMut(ConversationId) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    for slot in reader.occupied_slots(0..chat::SLOTS) {
        for id in reader.conversations_in_slot(slot)? {
            if !are_dormant_entries_right(reader, id)? {
                visit(id)?;
            }
        }
    }
    Ok(())
}

fn for_each_list_entry(
    reader: &ShardReader,
    mut visit: impl FnMut(&UserId, ConversationId, &ConversationListEntry) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    const PAGE_ENTRIES: usize = 1024;
    for slot in reader.occupied_slots(0..chat::SLOTS) {
        let mut from = String::new();
        while let Some(user) = reader.first_user(slot, &from)? {
            let mut after = None;
            while let page = reader.list_entries(&user, after, PAGE_ENTRIES)?
                && let Some((last, _)) = page.last()
            {
                after = Some(*last);
                page.iter().try_for_each(|(id, entry)| visit(&user, *id, entry))?;
            }
            // Continue with the next user. No user id contains the byte 1, and that byte sorts
            // after the terminator that follows the id in this user's keys.
            from = format!("{user}\u{1}");
        }
    }
    Ok(())
}

/// Returns whether all dormant list entries of conversation `id` can be trusted: each has the
/// conversation's current summary, and would be woken by the conversation's next change.
fn are_dormant_entries_right(reader: &ShardReader, id: ConversationId) -> Result<bool, StoreError> {
    if reader.head(id)?.is_none_or(|head| head.is_channel()) {
        return Ok(true);
    }
    let dormant = reader.dormant_members(id)?;
    let mut sums = BTreeSet::new();
    for user in reader.members(id)?.keys() {
        let entry = reader.list_entry(user, id)?.filter(|entry| !entry.is_live());
        let Some(summary) = entry.and_then(|entry| entry.summary) else { continue };
        if dormant.as_ref().is_some_and(|dormant| !dormant.contains(&UserHash::new(user))) {
            return Ok(false);
        }
        sums.insert(summary.position_sum);
    }
    if sums.is_empty() {
        return Ok(true);
    }
    let current = reader.conversation(id)?.map(|conversation| conversation.position_sum());
    Ok(sums.into_iter().all(|sum| Some(sum) == current))
}

/// Makes the list entries of all members of conversation `id` live.
///
/// Unlike a wake in a running cluster, this leaves the lists' versions as they are. No summary is
/// in flight, and a restore invalidates all list tokens.
fn wake_entries(reader: &ShardReader, id: ConversationId) -> Result<(), StoreError> {
    let mut batch = Batch::new();
    for user in reader.members(id)?.keys() {
        let dormant = reader.list_entry(user, id)?.filter(|entry| !entry.is_live());
        let Some(dormant) = dormant else { continue };
        let woken = ConversationListEntry { is_woken: true, ..dormant.clone() };
        for (key, value) in entry_changes(user, id, Some(&dormant), Some(&woken)) {
            super::pending_batch::put_or_delete(&mut batch, key, value);
        }
    }
    batch.put(keys::dormant_members(id), row::encode_dormant_members(&BTreeSet::new()));
    reader.tables.write(batch)
}

fn reconcile_entry(
    reader: &ShardReader,
    user: &UserId,
    id: ConversationId,
    stored: &ConversationListEntry,
) -> Result<(), StoreError> {
    let mut entry = stored.clone();
    entry.rewind(reader.head(id)?.map_or(Seq(0), |head| head.last_seq));
    let mut batch = Batch::new();
    match reader.member(id, user)? {
        Some(member) => entry.joined = entry.joined.min(member.joined_change),
        // The user is not a member of the conversation, so the entry's summary would never be
        // replaced by a newer one. Remove the summary.
        None if entry.summary.take().is_some() => {
            let mut head = reader.list_head(user)?;
            entry.is_woken = false;
            head.unread.remove(stored.counted_unread());
            batch.put(keys::list_head(user), row::encode_list_head(&head));
        }
        None => {}
    }
    for (key, value) in entry_changes(user, id, Some(stored), Some(&entry)) {
        super::pending_batch::put_or_delete(&mut batch, key, value);
    }
    if batch.is_empty() { Ok(()) } else { reader.tables.write(batch) }
}

/// Applies all entries of the group's log that `tables` lack, committed or not.
pub fn apply_log(
    journal: &Journal,
    tables: &Arc<dyn Tables>,
    group: GroupId,
    slots: Range<u16>,
) -> Result<(), FatalError> {
    let mut machine = ShardStateMachine::open_offline(group, slots, Arc::clone(tables))?;
    let position = machine.applied_state()?.position;
    let entry = |index, payload| CommittedEntry {
        position: Position { term: 0, node: 0, index },
        payload,
        applied_membership: Bytes::new(),
        wants_outcomes: false,
    };
    let mut next = position.map_or(0, |at| at.index + 1);
    for (index, payload) in raft::read_payloads_from(journal, group, next)? {
        let blanks = (next..index).map(|index| entry(index, CommittedPayload::Blank));
        let commands = entry(index, CommittedPayload::Commands(payload));
        machine.apply(blanks.chain([commands]).collect())?;
        next = index + 1;
    }
    Ok(())
}

/// Durably makes the rows of `slots` the state of `group`, with `state` as its applied state.
///
/// Unless `keeps_feed` is set, the group's event feed is emptied and restarts at a number above any
/// earlier event number.
///
/// The restart is needed for a shard that was split off another. The feed of such a shard waits
/// until the parent's feed has reached the split. In a backup, the parent's feed may end before the
/// split, so the wait would never end.
pub fn restart_at(
    tables: &dyn Tables,
    group: GroupId,
    slots: Range<u16>,
    state: &AppliedState,
    keeps_feed: bool,
) -> Result<(), FatalError> {
    let row = tables.get(&keys::applied(group))?.map(|row| applied::decode(&row));
    let AppliedRow { counters, mut feed, .. } = row.transpose()?.unwrap_or_default();
    if !keeps_feed {
        let range = keys::feed_range(group);
        let mut events = tables.view(KeyRange::new(range.start, range.end))?;
        while let Some((key, _)) = events.next()? {
            let mut batch = Batch::new();
            batch.delete(key);
            tables.write(batch)?;
        }
        let last = state.position.map_or(0, |at| at.index);
        feed = FeedBounds { last, trimmed: last, parent: None };
    }
    put_row(tables, keys::applied(group), applied::encode(state, counters, feed, Some(&slots)))?;
    Ok(tables.flush()?)
}

/// Makes `shards` the only groups in `tables`. The replicas in `tables` may be from before or after
/// a split. The rows of the slots stay where they are.
///
/// For every group that is not in `shards`, its outbox is appended to that of the first shard, and
/// its event feed is deleted.
///
/// Each shard's feed also loses its link to the feed of its parent (the shard that it was split
/// from). The parent's feed may end before the split, so the shard must not wait for it.
pub fn assign_slots(
    tables: &dyn Tables,
    shards: &BTreeMap<GroupId, Range<u16>>,
) -> Result<(), FatalError> {
    let mut others = stored_groups(tables)?;
    others.retain(|group| !shards.contains_key(group));
    for (group, slots) in shards {
        let row = tables.get(&keys::applied(*group))?.map(|row| applied::decode(&row));
        let AppliedRow { applied: state, mut counters, feed, .. } =
            row.transpose()?.unwrap_or_default();
        for other in others.drain(..) {
            let range = keys::outbox_range(other);
            let mut items = tables.view(KeyRange::new(range.start, range.end))?;
            while let Some((_, item)) = items.next()? {
                put_row(tables, keys::outbox(*group, counters.next), item)?;
                counters.next += 1;
            }
            delete_rows(tables, other, 0..0)?;
        }
        let feed = FeedBounds { parent: None, ..feed };
        let row = applied::encode(&state, counters, feed, Some(slots));
        put_row(tables, keys::applied(*group), row)?;
    }
    Ok(())
}

/// Writes one row.
pub fn put_row(tables: &dyn Tables, key: Bytes, value: Bytes) -> Result<(), FatalError> {
    let mut batch = Batch::new();
    batch.put(key, value);
    Ok(tables.write(batch)?)
}

#[cfg(test)]
mod tests {
    use store::MemoryTables;

    use super::super::applied::OutboxCounters;
    use super::*;

    #[test]
    fn assigning_slots_keeps_the_outbox_of_a_group_that_is_dropped() {
        let tables = MemoryTables::new();
        let put = |key, value| put_row(&tables, key, value).expect("in memory");
        let get = |key: Bytes| tables.get(&key).expect("in memory");
        let kept = GroupId(2);
        let new = GroupId(3);
        let dropped = GroupId(4);
        let counters = OutboxCounters { next: 8, done: 6 };
        let feed = FeedBounds { last: 5, trimmed: 1, parent: Some((GroupId(1), 9)) };
        for (group, slots, item) in [(kept, 0..50, "first"), (dropped, 50..100, "second")] {
            let row = applied::encode(&AppliedState::default(), counters, feed, Some(&slots));
            put(keys::applied(group), row);
            put(keys::outbox(group, 7), Bytes::from(item));
        }
        assign_slots(&tables, &[(kept, 0..70), (new, 70..100)].into()).expect("in memory");
        assert_eq!(stored_groups(&tables).expect("in memory"), [kept, new]);
        let row = applied::decode(&get(keys::applied(kept)).expect("present")).expect("valid");
        assert_eq!((row.slots, row.counters.next), (Some(0..70), 9));
        assert_eq!(row.feed, FeedBounds { parent: None, ..feed });
        assert_eq!(get(keys::outbox(kept, 8)), Some(Bytes::from("second")));
        assert_eq!(get(keys::outbox(dropped, 7)), None);
        assert_eq!(stored_state(&tables, new).expect("in memory").slots, Some(70..100));
    }
}
