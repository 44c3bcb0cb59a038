//! Replays the log entries, and interprets the rows, from before conversations woke list entries.
//!
//! Below feature level 3, a conversation that changed wrote one row, its *activity mark*. Once it
//! was idle, version 0.2 gave every member's list entry a summary and removed the mark. Such a
//! conversation has no row of dormant members, and is in one of two states:
//!
//! * Without a mark, all of its members are dormant.
//! * With a mark, every summary of it may be out of date. The conversion of the tables of 0.1 and a
//!   restore by 0.3 write marks too.
//!
//! An entry below level 3 must still write exactly those rows, because another replica may have
//! applied it under 0.2. The conversation's first change in a later entry replaces the mark by
//! wakes, and stores the row of dormant members. From then on, the level of an entry is irrelevant.
//!
//! `crate::read::conversation_lists::migration` replaces the marks of conversations that stay idle.

use std::collections::BTreeSet;

use chat::{ApplyResult, ConversationId, UserHash};
use proto::row::{self, Activity};
use proto::{ActivityStep, keys};
use raft::FatalError;
use store::StoreError;
use store::tables::Batch;

use super::{Dormancy, private_to};
use crate::state::ShardReader;
use crate::state::load::{corrupt_row, scan_all};
use crate::state::prefetch::read_current_row;

/// The first feature level whose log entries wake list entries.
pub(crate) const WAKING_LEVEL: u32 = 3;

/// Returns whether [`record_change`] must handle a change, in place of the live rules. `is_new`
/// means that the change has created the conversation.
pub(super) fn handles_change(dormancy: &Dormancy<'_>, is_new: bool) -> bool {
    writes_marks(dormancy) || (dormancy.cached.dormant.is_none() && !is_new)
}

/// Records a change of a conversation that has no row of dormant members.
pub(super) fn record_change(
    dormancy: &mut Dormancy<'_>,
    applied: &ApplyResult,
) -> Result<(), FatalError> {
    if writes_marks(dormancy) {
        return take_step(dormancy, ActivityStep::Activate);
    }
    let users = dormancy.affected_users(applied);
    let dormant = users.iter().map(UserHash::new).collect();
    // With a mark, all summaries are out of date, even if only one member can see this change.
    let was_marked = remove_mark(dormancy)?;
    let only = private_to(applied).filter(|_| !was_marked).map(UserHash::new);
    dormancy.wake_dormant(users, dormant, only);
    Ok(())
}

/// Returns the dormant members of a conversation that has no row of them. If it has a mark, this
/// first wakes all members.
pub(super) fn dormant_members(
    dormancy: &mut Dormancy<'_>,
) -> Result<BTreeSet<UserHash>, FatalError> {
    let members = dormancy.members();
    if remove_mark(dormancy)? {
        dormancy.wake(members);
        return Ok(BTreeSet::new());
    }
    Ok(members.iter().map(UserHash::new).collect())
}

/// Does what `step` does to the mark. Returns whether the members' list entries must be woken,
/// which is all that `Activate` means from level 3 on.
pub(super) fn apply_step(
    dormancy: &mut Dormancy<'_>,
    step: ActivityStep,
) -> Result<bool, FatalError> {
    if writes_marks(dormancy) {
        take_step(dormancy, step)?;
        return Ok(false);
    }
    let wakes = step == ActivityStep::Activate;
    if wakes {
        remove_mark(dormancy)?;
    }
    Ok(wakes)
}

fn writes_marks(dormancy: &Dormancy<'_>) -> bool {
    dormancy.cached.dormant.is_none() && dormancy.pending.level < WAKING_LEVEL
}

/// Applies `step` as version 0.2 did.
fn take_step(dormancy: &mut Dormancy<'_>, step: ActivityStep) -> Result<(), FatalError> {
    let stored = read_mark(dormancy)?;
    let next = match (step, stored) {
        (ActivityStep::Activate, _) => Some(Activity::Active),
        (ActivityStep::BeginDeactivation, Some(_)) => {
            Some(Activity::Deactivating(dormancy.pending.index))
        }
        (ActivityStep::FinishDeactivation(round), Some(Activity::Deactivating(running)))
            if round == running =>
        {
            None
        }
        (ActivityStep::BeginDeactivation | ActivityStep::FinishDeactivation(_), _) => stored,
    };
    if next != stored {
        let row = next.map(row::encode_activity);
        dormancy.pending.uncached_rows.insert(keys::activity(dormancy.id), row);
    }
    Ok(())
}

/// Deletes the conversation's mark. Returns whether it had one.
fn remove_mark(dormancy: &mut Dormancy<'_>) -> Result<bool, FatalError> {
    let was_marked = read_mark(dormancy)?.is_some();
    if was_marked {
        dormancy.pending.uncached_rows.insert(keys::activity(dormancy.id), None);
    }
    Ok(was_marked)
}

fn read_mark(dormancy: &Dormancy<'_>) -> Result<Option<Activity>, FatalError> {
    let key = keys::activity(dormancy.id);
    read_current_row(dormancy.tables, dormancy.pending, &key, row::decode_activity)
}

/// Returns the conversations of `slot` that have a mark.
pub(crate) fn marked_conversations(
    reader: &ShardReader,
    slot: u16,
) -> Result<Vec<ConversationId>, StoreError> {
    let rows = scan_all(&*reader.tables, keys::activity_range(slot))?;
    rows.iter().map(|(key, _)| keys::decode_activity(key).map_err(corrupt_row)).collect()
}

/// Deletes all marks from tables that are being restored. `wake_entries` must make the list entries
/// of a conversation live.
pub(in crate::state) fn replace_restored_marks(
    reader: &ShardReader,
    wake_entries: impl Fn(ConversationId) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    for slot in reader.occupied_slots(0..chat::SLOTS) {
        for id in marked_conversations(reader, slot)? {
            wake_entries(id)?;
            let mut batch = Batch::new();
            batch.delete(keys::activity(id));
            reader.tables.write(batch)?;
        }
    }
    Ok(())
}
