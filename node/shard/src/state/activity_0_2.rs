//! Keeps conversation lists correct in the way that version 0.2 did. A cluster needs this below
//! feature level 3 (decision 0096).
//!
//! Newer versions *wake* the members' list entries when a conversation changes, which tells the
//! entries that their summaries are out of date. Version 0.2 did not. Instead, it wrote one row
//! that marked the changed conversation as *active*, and a request asked every shard for the user's
//! active conversations. This module writes those rows, and keeps the in-memory index that answers
//! such requests. The index may have extra entries, such as a member who has left, but never lacks
//! one.
//!
//! From level 3 on, the next command of a conversation removes its mark and wakes its list entries
//! instead (`super::dormancy`). `crate::read::conversation_lists::activity_0_2` sends such a
//! command, and also contains the code that reads the index.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

use chat::{ApplyResult, Conversation, ConversationId, UserHash, UserId};
use parking_lot::Mutex;
use proto::row::{self, Activity};
use proto::{ActivityStep, keys};
use raft::FatalError;
use store::StoreError;
use store::tables::Tables;

use super::ShardReader;
use super::executor::CachedConversation;
use super::pending_batch::PendingBatch;
use super::prefetch::read_current_row;

/// What a batch has changed about the active conversations.
#[derive(Debug)]
pub enum ActivityChange {
    /// The conversation is active, and has at least these members.
    Active(ConversationId, Vec<UserHash>),
    /// The conversation is no longer active.
    Ended(ConversationId),
}

/// Marks a conversation as active after a change.
pub(super) fn record_change(
    tables: &dyn Tables,
    pending: &mut PendingBatch,
    id: ConversationId,
    cached: &mut CachedConversation,
    applied: &ApplyResult,
) -> Result<(), FatalError> {
    if !cached.is_active {
        return take_step(tables, pending, id, cached, ActivityStep::Activate);
    }
    if !applied.writes.members.is_empty() {
        let members = applied.writes.members.iter().map(UserHash::new).collect();
        pending.activity.push(ActivityChange::Active(id, members));
    }
    Ok(())
}

/// Applies a [`proto::Command::SetActivity`] as version 0.2 does.
pub(super) fn take_step(
    tables: &dyn Tables,
    pending: &mut PendingBatch,
    id: ConversationId,
    cached: &mut CachedConversation,
    step: ActivityStep,
) -> Result<(), FatalError> {
    let Some(Conversation { members, .. }) = &cached.state else { return Ok(()) };
    let stored = read_mark(tables, pending, id)?;
    let next = match (step, stored) {
        (ActivityStep::Activate, _) => {
            let members = members.keys().map(UserHash::new).collect();
            pending.activity.push(ActivityChange::Active(id, members));
            Some(Activity::Active)
        }
        (ActivityStep::BeginDeactivation, Some(_)) => Some(Activity::Deactivating(pending.index)),
        (ActivityStep::FinishDeactivation(round), Some(Activity::Deactivating(running)))
            if round == running =>
        {
            pending.activity.push(ActivityChange::Ended(id));
            None
        }
        (ActivityStep::BeginDeactivation | ActivityStep::FinishDeactivation(_), _) => return Ok(()),
    };
    if next != stored {
        pending.uncached_rows.insert(keys::activity(id), next.map(row::encode_activity));
    }
    cached.is_active = next == Some(Activity::Active);
    Ok(())
}

/// Deletes the row that marks a conversation as active. Returns whether there was such a row.
pub(super) fn remove_mark(
    tables: &dyn Tables,
    pending: &mut PendingBatch,
    id: ConversationId,
) -> Result<bool, FatalError> {
    let was_active = read_mark(tables, pending, id)?.is_some();
    if was_active {
        pending.uncached_rows.insert(keys::activity(id), None);
        pending.activity.push(ActivityChange::Ended(id));
    }
    Ok(was_active)
}

fn read_mark(
    tables: &dyn Tables,
    pending: &PendingBatch,
    id: ConversationId,
) -> Result<Option<Activity>, FatalError> {
    read_current_row(tables, pending, &keys::activity(id), row::decode_activity)
}

/// An in-memory index of one replica's active conversations, by member. It is derived from the rows
/// that mark conversations as active.
#[derive(Default)]
pub(crate) struct ActiveIndex {
    state: Mutex<IndexState>,
    /// Whether the index has been filled with the conversations that were already active when the
    /// replica started.
    is_loaded: Mutex<bool>,
}

#[derive(Default)]
struct IndexState {
    members: BTreeMap<ConversationId, Vec<UserHash>>,
    by_member: BTreeSet<(UserHash, ConversationId)>,
}

impl IndexState {
    fn insert(&mut self, id: ConversationId, mut members: Vec<UserHash>) {
        members.retain(|member| self.by_member.insert((*member, id)));
        self.members.entry(id).or_default().extend(members);
    }
}

impl ActiveIndex {
    /// Records the changes of a batch. Must be called after its rows are written.
    pub(crate) fn apply(&self, changes: &[ActivityChange]) {
        let mut state = self.state.lock();
        for change in changes {
            match change {
                ActivityChange::Active(id, members) => state.insert(*id, members.clone()),
                ActivityChange::Ended(id) => {
                    for member in state.members.remove(id).unwrap_or_default() {
                        state.by_member.remove(&(member, *id));
                    }
                }
            }
        }
    }

    /// Loads the active conversations from the tables into the index, unless that has been done.
    /// Batches continue to be applied meanwhile.
    ///
    /// With `skips_lost_rows`, the conversations that cannot be read are omitted.
    pub(crate) fn load(
        &self,
        reader: &ShardReader,
        slots: Range<u16>,
        skips_lost_rows: bool,
    ) -> Result<(), StoreError> {
        let mut is_loaded = self.is_loaded.lock();
        if *is_loaded {
            return Ok(());
        }
        let skip_if_lost = |read: Result<(), StoreError>| match read {
            Err(error) if skips_lost_rows && error.is_damage() => Ok(()),
            read => read,
        };
        for slot in reader.occupied_slots(slots) {
            let load_each = |ids: Vec<ConversationId>| {
                ids.into_iter().try_for_each(|id| skip_if_lost(self.load_conversation(reader, id)))
            };
            skip_if_lost(reader.active_conversations(slot).and_then(load_each))?;
        }
        *is_loaded = true;
        Ok(())
    }

    fn load_conversation(
        &self,
        reader: &ShardReader,
        id: ConversationId,
    ) -> Result<(), StoreError> {
        let members = reader.members(id)?.keys().map(UserHash::new).collect();
        let mut state = self.state.lock();
        // Keep the index locked from the check of the activity row until the conversation is
        // inserted. An apply batch may delete the row just after the check. Because of the lock,
        // that batch then finds the conversation in the index and removes it.
        if reader.activity(id)?.is_some() {
            state.insert(id, members);
        }
        Ok(())
    }

    /// Returns the active conversations of `user`, in ascending order.
    pub(crate) fn of_member(&self, user: &UserId) -> Vec<ConversationId> {
        let (state, member) = (self.state.lock(), UserHash::new(user));
        let from_member = state.by_member.range((member, ConversationId::MIN)..);
        from_member.take_while(|(other, _)| *other == member).map(|(_, id)| *id).collect()
    }

    /// Returns a page of the active conversations whose ids follow `after`. The page ends once its
    /// conversations have at least `members_max` members in total.
    pub(crate) fn page(
        &self,
        after: Option<ConversationId>,
        members_max: usize,
    ) -> Vec<ConversationId> {
        let state = self.state.lock();
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let (mut page, mut member_count) = (Vec::new(), 0);
        for (id, members) in state.members.range((start, Bound::Unbounded)) {
            if member_count >= members_max {
                break;
            }
            member_count += members.len().max(1);
            page.push(*id);
        }
        page
    }
}
