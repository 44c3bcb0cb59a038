//! Wakes the dormant list entries of a conversation's members when the conversation changes
//! (`docs/design/inbox.md`).
//!
//! Suppose that Ann's list has a summary of her conversation with Ben, and relies on it. Before
//! that summary was made, the conversation was told to remember Ann as a *dormant member*. When Ben
//! writes again, the conversation forgets its dormant members, and puts a *wake* for each of them
//! in the shard's outbox. Later messages find no dormant member, and so cost nothing here.
//!
//! Invariant: if a list entry is dormant, one of the following holds:
//! * Its conversation has not changed since the summary was made, and remembers the entry's owner
//!   as a dormant member.
//! * A wake for the entry is in flight.

pub(super) mod migration;

use std::collections::BTreeSet;
use std::sync::Arc;

use chat::{
    ApplyResult, CommitInfo, ConversationId, Event, OutboxOp, Outcome, Refusal, Timestamp,
    UserHash, UserId, WakeId,
};
use proto::{ActivityStep, Wake, keys, row};
use raft::{FatalError, GroupId};
use store::tables::Tables;

use super::applied::OutboxCounters;
use super::executor::CachedConversation;
use super::pending_batch::PendingBatch;

/// Each list entry that a command wakes is charged to that command as this many written bytes.
///
/// The charge covers the wake itself, and also the work of making the entry dormant again later,
/// which takes two commands and a read.
const WOKEN_ENTRY_BYTES: usize = 48 << 10;
/// The longest time for which a wake is repeated.
///
/// While a wake is still waiting in the outbox, the responses to the conversation's later commands
/// include that wake again. The limit is long enough to cover a retry after a failover.
const WAKE_REPEATED_MS: u64 = 5000;

/// A recent wake of dormant list entries. Its items may still be in the shard's outbox.
pub(super) struct RecentWake {
    wake: Arc<Wake>,
    at: Timestamp,
    /// The number of its last item in the outbox.
    last_item: u64,
}

/// If the command changed only something that no other member can see, returns the user who made
/// the change.
///
/// Such changes are:
/// * deleting the history for oneself,
/// * marking a conversation as unread,
/// * reading already delivered messages while read receipts are hidden,
/// * a device catching up with the user's other devices.
pub(super) fn private_to(applied: &ApplyResult) -> Option<&UserId> {
    let Some(Event::CursorMoved { user, progress_before, progress_after, .. }) = &applied.event
    else {
        return applied.writes.private.as_ref().map(|(user, _)| user);
    };
    // A change to the user's unreadable ranges (messages that they could not decrypt) needs no
    // separate check. Other members see such a range only once the user's public read position has
    // passed it, and that position is compared here.
    let is_private = progress_before.delivered == progress_after.delivered
        && progress_before.public_read == progress_after.public_read;
    is_private.then_some(user)
}

/// Keeps the dormant members of one conversation up to date, during one command.
pub(super) struct Dormancy<'a> {
    pub(super) tables: &'a dyn Tables,
    pub(super) pending: &'a mut PendingBatch,
    pub(super) group: GroupId,
    pub(super) outbox: &'a mut OutboxCounters,
    pub(super) id: ConversationId,
    pub(super) cached: &'a mut CachedConversation,
    pub(super) at: Timestamp,
}

impl Dormancy<'_> {
    /// Called after a command is applied. Wakes the list entries whose summaries the command may
    /// have made out of date. `is_new` means that the command has created the conversation.
    pub(super) fn record_command(
        mut self,
        applied: &ApplyResult,
        is_new: bool,
    ) -> Result<(), FatalError> {
        let (Some(state), true) = (&self.cached.state, self.can_be_dormant()) else {
            return Ok(());
        };
        let writes = &applied.writes;
        // `writes.cursor` is also set when the command removes the cursor of a device whose session
        // has ended. That moves no delivered or read position, so it does not count as a
        // confirmation.
        let has_confirmed = writes.cursor.is_some_and(|device| state.cursors.contains_key(&device));
        let has_changed = writes.head
            || writes.group_custom.is_some()
            || writes.private.is_some()
            || has_confirmed;
        // Nearly every message takes this early return.
        if !has_changed || self.cached.dormant.as_ref().is_some_and(BTreeSet::is_empty) {
            self.repeat_recent_wake();
        } else if migration::handles_change(&self, is_new) {
            migration::record_change(&mut self, applied)?;
        } else if is_new {
            self.store(BTreeSet::new());
        } else {
            self.wake_after(applied);
        }
        Ok(())
    }

    /// Applies a [`proto::Command::MarkDormant`], which records `member` as a dormant member.
    /// Refuses the command unless the conversation's next change is certain to wake that member's
    /// list entry.
    pub(super) fn mark_dormant(mut self, member: &UserId) -> Result<Outcome, FatalError> {
        let is_member =
            self.cached.state.as_ref().is_some_and(|it| it.members.contains_key(member));
        if !is_member || !self.can_be_dormant() {
            return Ok(Outcome::Refused(Refusal::NotAMember));
        }
        let mut dormant = match self.cached.dormant.clone() {
            Some(dormant) => dormant,
            None => migration::dormant_members(&mut self)?,
        };
        dormant.insert(UserHash::new(member));
        self.store(dormant);
        Ok(Outcome::Accepted(CommitInfo { at: self.at, ..CommitInfo::default() }))
    }

    /// Applies a [`proto::Command::SetActivity`], with which a repair or a recovery wakes the list
    /// entries of all members, dormant or not.
    pub(super) fn set_activity(mut self, step: ActivityStep) -> Result<(), FatalError> {
        if self.can_be_dormant() && migration::apply_step(&mut self, step)? {
            self.wake(self.members());
            self.store(BTreeSet::new());
        }
        Ok(())
    }

    /// Wakes the list entries of the dormant members who can see a command's change.
    fn wake_after(&mut self, applied: &ApplyResult) {
        // A private change (one that no other member can see) wakes only the list entry of the user
        // who made it. Suppose that Ann hides her read receipts and reads a message. If that woke
        // Ben's entry, his list would reveal when she read it.
        let only = private_to(applied).map(UserHash::new);
        if let Some(dormant) = &self.cached.dormant
            && only.is_none_or(|user| dormant.contains(&user))
        {
            let dormant = dormant.clone();
            self.wake_dormant(self.affected_users(applied), dormant, only);
        }
    }

    /// Returns the members, and the users whom the command has removed from the conversation.
    fn affected_users(&self, applied: &ApplyResult) -> Vec<UserId> {
        let removed = applied.outbox.iter().filter_map(|op| match op {
            OutboxOp::RemoveFromList { user, .. } => Some(user.clone()),
            _ => None,
        });
        self.members().into_iter().chain(removed).collect()
    }

    /// Wakes those of `users` who are in `dormant`, or `only` one of them. Stores who stays dormant.
    fn wake_dormant(
        &mut self,
        mut users: Vec<UserId>,
        mut dormant: BTreeSet<UserHash>,
        only: Option<UserHash>,
    ) {
        let can_see = |hash: &UserHash| only.is_none_or(|only| only == *hash);
        users.retain(|user| {
            let hash = UserHash::new(user);
            can_see(&hash) && dormant.contains(&hash)
        });
        self.wake(users);
        dormant.retain(|hash| !can_see(hash));
        self.store(dormant);
    }

    /// Wakes this conversation's dormant entry in the list of each of `users`.
    ///
    /// This adds one `WakeEntry` item per user to the outbox, and lists the users in the command's
    /// response.
    fn wake(&mut self, users: Vec<UserId>) {
        // The wake needs a unique id. The number of the next outbox item is not enough, because a
        // split or a recovery can reuse that number. Combine the number with the time: that pair is
        // never reused.
        let id = WakeId((self.at.0 << 20) ^ self.outbox.next);
        let conversation = self.id;
        let item =
            |user: &UserId| OutboxOp::WakeEntry { user: user.clone(), conversation, wake: id };
        self.pending.enqueue_outbox(
            self.group,
            self.outbox,
            &Vec::from_iter(users.iter().map(item)),
        );
        self.pending.charged_bytes += users.len() * WOKEN_ENTRY_BYTES;
        let wake = Arc::new(Wake { conversation, id, users });
        self.pending.wake = Some(Arc::clone(&wake));
        self.cached.recent_wake =
            Some(RecentWake { wake, at: self.at, last_item: self.outbox.next - 1 });
    }

    /// Repeats the conversation's last wake in this command's response, unless the outbox has
    /// already delivered that wake.
    ///
    /// Suppose that a first message caused a wake, which is still in flight. A second message finds
    /// no dormant members, and so causes no wake of its own. Without the repeat, the second message
    /// could be acknowledged while the members' lists show neither message.
    fn repeat_recent_wake(&mut self) {
        let recent = &mut self.cached.recent_wake;
        recent.take_if(|it| {
            it.last_item <= self.outbox.done || it.at.0.abs_diff(self.at.0) > WAKE_REPEATED_MS
        });
        self.pending.wake = recent.as_ref().map(|it| Arc::clone(&it.wake));
    }

    fn store(&mut self, dormant: BTreeSet<UserHash>) {
        let row = row::encode_dormant_members(&dormant);
        self.pending.uncached_rows.insert(keys::dormant_members(self.id), Some(row));
        self.cached.dormant = Some(dormant);
    }

    fn members(&self) -> Vec<UserId> {
        self.cached.state.iter().flat_map(|state| state.members.keys().cloned()).collect()
    }

    /// Returns whether this conversation's list entries can become dormant. Those of a channel are
    /// always live, because a channel has too many members to wake them all.
    fn can_be_dormant(&self) -> bool {
        self.cached.state.as_ref().is_some_and(|state| !state.head.is_channel())
    }
}
