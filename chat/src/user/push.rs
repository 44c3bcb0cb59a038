//! Applies commands to a user's push registrations.
//!
//! Invariants:
//!
//! - A registration's notifications are numbered 1, 2, 3 and so on. Each is committed before it is
//!   sent, so a redelivery has the same content.
//! - A registration's `done` is the number up to which notifications were delivered or abandoned.
//!   It only moves back when a replay asks for notifications to be sent again.
//! - All notifications after `done` are retained. Of those up to `done`, only the newest are
//!   retained.

use std::collections::BTreeSet;

use super::result::{accepted, no_op, outcome_only, refused};
use crate::event::{PushWriteSet, UserApplyResult, UserEvent, UserWriteSet};
use crate::id::DeviceId;
use crate::limits::{
    DEAD_LETTERS_MAX, NOTIFICATIONS_OUTSTANDING_MAX, NOTIFICATIONS_RETAINED, REGISTRATIONS_MAX,
};
use crate::number::{OrderNumber, Seq, Timestamp};
use crate::outcome::{CommitInfo, Outcome, Refusal};
use crate::push::{
    DeadLetter, PushCommand, PushDisplay, PushId, PushNotification, PushRegistration,
};
use crate::slot::ConversationId;
use crate::state::User;

pub(super) fn apply_push(
    user: &mut User,
    at: Timestamp,
    id: PushId,
    command: &PushCommand,
) -> UserApplyResult {
    let applied = match (user.pushes.get_mut(&id), command) {
        (_, PushCommand::Add { device, target }) => {
            add(user, at, id, PushRegistration::new(*device, target.clone(), at))
        }
        (None, _) => refused(Refusal::NoSuchRegistration),
        (Some(_), PushCommand::Remove) => {
            let writes = remove(user, &[id]);
            accepted_with_number(at, Some(UserEvent::PushRemoved { push: id }), 0, writes)
        }
        (Some(_), PushCommand::Notify { after, items }) => notify(user, at, id, *after, items),
        (Some(push), PushCommand::MarkPushed { after, up_to, display }) => {
            mark_pushed(push, at, id, *after, *up_to, display.as_ref())
        }
        (Some(push), PushCommand::GiveUp { number, attempts, reason }) => {
            give_up(push, at, id, *number, *attempts, reason)
        }
        (Some(push), PushCommand::Replay { from }) => replay(push, at, id, *from),
        (Some(push), PushCommand::RetryDeadLetter { number }) => {
            retry_dead_letter(push, at, id, *number)
        }
        (Some(push), PushCommand::DiscardDeadLetter { number }) => {
            discard_dead_letter(push, at, id, *number)
        }
    };
    if let Some(push) = user.pushes.get(&id) {
        assert_invariants(push);
    }
    assert!(user.pushes.len() <= REGISTRATIONS_MAX, "registrations are bounded");
    applied
}

/// Removes the registrations of `devices`, whose sessions have ended.
pub(super) fn remove_for_devices(user: &mut User, devices: &BTreeSet<DeviceId>) -> PushWriteSet {
    let is_bound = |push: &PushRegistration| devices.contains(&push.device);
    let bound = user.pushes.iter().filter(|(_, push)| is_bound(push));
    let ids: Vec<PushId> = bound.map(|(id, _)| *id).collect();
    remove(user, &ids)
}

/// Removes all registrations.
pub(super) fn remove_all(user: &mut User) -> PushWriteSet {
    let ids: Vec<PushId> = user.pushes.keys().copied().collect();
    remove(user, &ids)
}

/// Drops each push registration's last-notified seq for `conversation`, which was removed from the
/// user's conversation list.
pub(super) fn forget_conversation(user: &mut User, conversation: ConversationId) -> PushWriteSet {
    let mut writes = PushWriteSet::default();
    for (id, push) in &mut user.pushes {
        if push.notified_seqs.remove(&conversation).is_some() {
            writes.notified_seqs.insert((*id, conversation));
        }
    }
    writes
}

fn assert_invariants(push: &PushRegistration) {
    assert!(push.done <= push.last, "done never exceeds last");
    let retained = push.notifications.range(push.done + 1..).count() as u64;
    assert_eq!(retained, push.outstanding(), "every outstanding notification is retained");
    assert!(push.notifications.len() <= NOTIFICATIONS_RETAINED, "notifications are bounded");
    assert!(push.dead_letters.len() <= DEAD_LETTERS_MAX, "dead letters are bounded");
    let newest = push.notifications.keys().next_back();
    assert!(
        newest.is_none_or(|number| *number <= push.last),
        "no notification number exceeds last"
    );
}

fn add(user: &mut User, at: Timestamp, id: PushId, new: PushRegistration) -> UserApplyResult {
    if let Some(existing) = user.pushes.get(&id) {
        let same = existing.target == new.target && existing.device == new.device;
        let info = CommitInfo { at: existing.created_at, ..CommitInfo::default() };
        return if same {
            outcome_only(Outcome::Duplicate(info))
        } else {
            outcome_only(Outcome::Conflict(crate::outcome::Conflict::DeviceUsed))
        };
    }
    if !user.devices.contains_key(&new.device) {
        return refused(Refusal::NoSuchDevice);
    }
    let same = user.pushes.iter().filter(|(_, push)| push.target.is_same_destination(&new.target));
    let same: Vec<PushId> = same.map(|(id, _)| *id).collect();
    if user.pushes.len() - same.len() >= REGISTRATIONS_MAX {
        return refused(Refusal::TooManyRegistrations { limit: REGISTRATIONS_MAX as u64 });
    }
    let mut writes = remove(user, &same);
    user.pushes.insert(id, new);
    writes.registrations.insert(id);
    accepted_with_number(at, Some(UserEvent::PushAdded { push: id }), 0, writes)
}

fn remove(user: &mut User, ids: &[PushId]) -> PushWriteSet {
    let mut writes = PushWriteSet::default();
    for id in ids {
        let Some(removed) = user.pushes.remove(id) else { continue };
        writes.registrations.insert(*id);
        writes.notifications.extend(removed.notifications.keys().map(|number| (*id, *number)));
        writes
            .notified_seqs
            .extend(removed.notified_seqs.keys().map(|conversation| (*id, *conversation)));
        writes.dead_letters.extend(removed.dead_letters.keys().map(|number| (*id, *number)));
    }
    writes
}

/// Queues notifications for the push registration `id`.
///
/// `after` is the registration's newest notification number, as the proposer saw it. If that number
/// has changed since, the same notifications may have been queued already, so the command is
/// refused.
fn notify(
    user: &mut User,
    at: Timestamp,
    id: PushId,
    after: u64,
    items: &[(ConversationId, Seq)],
) -> UserApplyResult {
    let push = user.pushes.get_mut(&id).expect("the caller checked that it exists");
    let capacity = NOTIFICATIONS_OUTSTANDING_MAX.saturating_sub(push.outstanding());
    if after != push.last || items.len() as u64 > capacity {
        return refused(Refusal::OutOfOrder { expected: OrderNumber(push.last) });
    }
    let mut writes = PushWriteSet::default();
    for (conversation, seq) in items {
        let notified = push.notified_seqs.get(conversation).copied().unwrap_or_default();
        let entry = user.conversations.get(conversation);
        if entry.is_none_or(|entry| entry.muted || *seq <= notified.max(entry.notified)) {
            continue;
        }
        push.notified_seqs.insert(*conversation, *seq);
        writes.notified_seqs.insert((id, *conversation));
        append(
            push,
            id,
            PushNotification { conversation: *conversation, seq: *seq, at },
            &mut writes,
        );
    }
    if writes == PushWriteSet::default() {
        return no_op(at);
    }
    writes.registrations.insert(id);
    let last = push.last;
    items.iter().for_each(|(conversation, _)| merge_marks(user, *conversation, &mut writes));
    accepted_with_number(at, None, last, writes)
}

/// Merges the push marks of conversation `id` into a single mark in its conversation list entry. A
/// push mark is the last seq that one registration was notified of. Without merging, each
/// registration would keep one mark for every conversation in the list.
///
/// The merged mark is the last seq in the entry's summary. So nothing is merged while any
/// registration still needs a notification for a message up to that seq.
pub(super) fn merge_marks(user: &mut User, id: ConversationId, writes: &mut PushWriteSet) {
    let Some(entry) = user.conversations.get_mut(&id) else { return };
    let Some(summary) = entry.summary else { return };
    let is_waiting = |push: &PushRegistration| {
        let mark = push.notified_seqs.get(&id).copied().unwrap_or_default();
        mark.max(entry.notified) < summary.unseen && push.created_at <= summary.last_at
    };
    if entry.may_notify() && user.pushes.values().any(is_waiting) {
        return;
    }
    entry.notified = summary.last_seq;
    for (push, registration) in &mut user.pushes {
        if registration.notified_seqs.get(&id).is_some_and(|mark| *mark <= summary.last_seq) {
            registration.notified_seqs.remove(&id);
            writes.notified_seqs.insert((*push, id));
        }
    }
}

/// Appends a notification under the next number and evicts the oldest completed ones beyond the
/// retention limit.
fn append(
    push: &mut PushRegistration,
    id: PushId,
    notification: PushNotification,
    writes: &mut PushWriteSet,
) {
    push.last += 1;
    push.notifications.insert(push.last, notification);
    writes.notifications.insert((id, push.last));
    while push.notifications.len() > NOTIFICATIONS_RETAINED
        && let Some(oldest) = push.notifications.keys().next().copied()
        && oldest <= push.done
    {
        push.notifications.remove(&oldest);
        writes.notifications.insert((id, oldest));
    }
}

/// Records that the notifications up to `up_to` have been sent, by advancing `done`.
///
/// `after` is the value of `done` that the caller started from. If a replay has moved `done` in the
/// meantime, the command is refused and the notifications are sent again.
fn mark_pushed(
    push: &mut PushRegistration,
    at: Timestamp,
    id: PushId,
    after: u64,
    up_to: u64,
    display: Option<&PushDisplay>,
) -> UserApplyResult {
    if push.done == up_to && display.is_none_or(|display| *display == push.display) {
        return no_op(at);
    }
    if push.done != after || up_to < after || up_to > push.last {
        return refused(Refusal::OutOfOrder { expected: OrderNumber(push.done) });
    }
    push.done = up_to;
    if let Some(display) = display {
        push.display = display.clone();
    }
    let writes = PushWriteSet { registrations: [id].into(), ..PushWriteSet::default() };
    accepted_with_number(at, None, up_to, writes)
}

fn give_up(
    push: &mut PushRegistration,
    at: Timestamp,
    id: PushId,
    number: u64,
    attempts: u64,
    reason: &str,
) -> UserApplyResult {
    if push.done == number && push.dead_letters.contains_key(&number) {
        return no_op(at);
    }
    if push.done + 1 != number || number > push.last {
        return refused(Refusal::OutOfOrder { expected: OrderNumber(push.done) });
    }
    let notification = push.notifications[&number];
    let letter = DeadLetter { notification, at, attempts, reason: reason.to_owned() };
    let mut writes = PushWriteSet { registrations: [id].into(), ..PushWriteSet::default() };
    push.done = number;
    push.dead_letters.insert(number, letter);
    writes.dead_letters.insert((id, number));
    if push.dead_letters.len() > DEAD_LETTERS_MAX
        && let Some((oldest, _)) = push.dead_letters.pop_first()
    {
        writes.dead_letters.insert((id, oldest));
    }
    accepted_with_number(at, None, number, writes)
}

/// Rewinds `done` so that delivery restarts at `from`, or at the oldest retained notification if
/// that is later.
fn replay(push: &mut PushRegistration, at: Timestamp, id: PushId, from: u64) -> UserApplyResult {
    let oldest = push.notifications.keys().next().copied().unwrap_or(push.last + 1);
    let from = from.max(oldest);
    if from > push.last + 1 {
        return refused(Refusal::BeyondEnd { last: Seq(push.last) });
    }
    if from > push.done {
        // The notification `from` has not been delivered yet, so there is nothing to replay.
        return accepted(at, None, UserWriteSet::default());
    }
    push.done = from - 1;
    let writes = PushWriteSet { registrations: [id].into(), ..PushWriteSet::default() };
    accepted_with_number(at, None, from, writes)
}

fn retry_dead_letter(
    push: &mut PushRegistration,
    at: Timestamp,
    id: PushId,
    number: u64,
) -> UserApplyResult {
    if push.outstanding() >= NOTIFICATIONS_OUTSTANDING_MAX {
        return refused(Refusal::OutOfOrder { expected: OrderNumber(push.last) });
    }
    let Some(letter) = push.dead_letters.remove(&number) else {
        return refused(Refusal::NoSuchRegistration);
    };
    let mut writes = PushWriteSet { registrations: [id].into(), ..PushWriteSet::default() };
    writes.dead_letters.insert((id, number));
    append(push, id, PushNotification { at, ..letter.notification }, &mut writes);
    accepted_with_number(at, None, push.last, writes)
}

fn discard_dead_letter(
    push: &mut PushRegistration,
    at: Timestamp,
    id: PushId,
    number: u64,
) -> UserApplyResult {
    if push.dead_letters.remove(&number).is_none() {
        return refused(Refusal::NoSuchRegistration);
    }
    let writes = PushWriteSet { dead_letters: [(id, number)].into(), ..PushWriteSet::default() };
    accepted_with_number(at, None, number, writes)
}

/// Builds an accepted result that carries `number` in its `order` field.
fn accepted_with_number(
    at: Timestamp,
    event: Option<UserEvent>,
    number: u64,
    writes: PushWriteSet,
) -> UserApplyResult {
    let mut applied = accepted(at, event, UserWriteSet { push: writes, ..UserWriteSet::default() });
    applied.outcome =
        Outcome::Accepted(CommitInfo { at, order: OrderNumber(number), ..CommitInfo::default() });
    applied
}
