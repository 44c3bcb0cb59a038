//! Index of who was definitely a member of a conversation at a given seq or time.
//!
//! The history rarely gives the exact seq of a membership change, but it gives two bounds. The
//! change took effect after every seq that was observed before the change was invoked, and before
//! every message that was sent after the change completed. The index stores both bounds, and
//! queries give an answer only when it is certain.

use super::{KnownSeqs, ObservedLogs, SendAttempts};
use crate::history::{ConversationRef, History, Op, OpKind, OpValue, UserRef};
use crate::int_map::IntMap;

/// The addition or removal of one member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MembershipChange {
    /// `true` for an addition, `false` for a removal.
    pub(crate) is_join: bool,
    /// `true` if the change definitely took effect, `false` if its outcome is unknown.
    pub(crate) succeeded: bool,
    /// Lower bound on the conversation's last seq when the change took effect.
    pub(crate) seq_min: u64,
    /// Upper bound on the conversation's last seq when the change took effect.
    pub(crate) seq_max: u64,
    pub(crate) invoked_at: u64,
    /// The completion time if the change succeeded, otherwise `u64::MAX`.
    pub(crate) completed_at: u64,
    /// Index of the completion, or of the invocation if there is none.
    pub(crate) op: u32,
}

/// The membership history of one conversation.
#[derive(Debug, Default)]
pub(crate) struct Membership {
    /// `None` if the history does not record the creation.
    pub(crate) initial_members: Option<Vec<UserRef>>,
    /// Invocation time of the creation.
    pub(crate) created_at: u64,
    /// Whether this is a direct conversation.
    pub(crate) direct: bool,
    /// Whether members who join later may read earlier messages.
    pub(crate) history_visible: bool,
    changes: IntMap<u32, Vec<MembershipChange>>,
}

/// The membership histories of all conversations.
#[derive(Debug)]
pub(crate) struct Memberships {
    by_conversation: Vec<Membership>,
    /// Time of each device's first connection. Devices that never connected are absent.
    first_connected_at: IntMap<u32, u64>,
}

impl Memberships {
    pub(crate) fn from_history(
        history: &History,
        logs: &ObservedLogs,
        attempts: &SendAttempts,
    ) -> Memberships {
        let mut memberships =
            Memberships { by_conversation: Vec::new(), first_connected_at: IntMap::default() };
        memberships
            .by_conversation
            .resize_with(history.names.conversations_len(), Membership::default);
        let mut known_seqs = KnownSeqs::new(history);
        for op in &history.ops {
            match &op.value {
                OpValue::Create { .. } if op.kind != OpKind::Fail => {
                    memberships.record_creation(history, op)
                }
                OpValue::ChangeMembers { .. } if op.kind == OpKind::Invoke => {
                    memberships.record_change(history, &mut known_seqs, op)
                }
                OpValue::Connect { device, .. } => {
                    memberships.first_connected_at.entry(device.0).or_insert(op.time);
                }
                _ => {}
            }
            known_seqs.observe(op);
        }
        memberships.tighten_seq_bounds(logs, attempts);
        memberships
    }

    fn record_creation(&mut self, history: &History, op: &Op) {
        let OpValue::Create { conv, members, direct, history_visible, .. } = &op.value else {
            return;
        };
        let membership = &mut self.by_conversation[conv.0 as usize];
        if membership.initial_members.is_none() && op.kind != OpKind::Invoke {
            membership.initial_members = Some(members.clone());
            membership.created_at = history.invoked_at(op);
            membership.direct = *direct;
            membership.history_visible = *history_visible;
        }
    }

    fn record_change(&mut self, history: &History, known_seqs: &mut KnownSeqs, op: &Op) {
        let OpValue::ChangeMembers { conv, add, remove, .. } = &op.value else { return };
        let completion = history.paired_op(op);
        if completion.is_some_and(|completion| completion.kind == OpKind::Fail) {
            return;
        }
        let succeeded = completion.is_some_and(|completion| completion.kind == OpKind::Ok);
        let exact = completion.and_then(|completion| match completion.value {
            OpValue::ChangeMembers { at_seq, .. } if succeeded => at_seq,
            _ => None,
        });
        let known = known_seqs.before(*conv, op.time).seq;
        let change = MembershipChange {
            is_join: true,
            succeeded,
            seq_min: exact.unwrap_or(known),
            seq_max: exact.unwrap_or(u64::MAX),
            invoked_at: op.time,
            completed_at: completion
                .filter(|_| succeeded)
                .map_or(u64::MAX, |completion| completion.time),
            op: completion.map_or(op.index, |completion| completion.index) as u32,
        };
        let membership = &mut self.by_conversation[conv.0 as usize];
        for user in add {
            membership.changes.entry(user.0).or_default().push(change);
        }
        for user in remove {
            membership
                .changes
                .entry(user.0)
                .or_default()
                .push(MembershipChange { is_join: false, ..change });
        }
    }

    /// Lowers the upper bound `seq_max` of each membership change. If a message was sent after the
    /// change completed, the change must have taken effect before that message's seq.
    fn tighten_seq_bounds(&mut self, logs: &ObservedLogs, attempts: &SendAttempts) {
        for (index, membership) in self.by_conversation.iter_mut().enumerate() {
            if membership.changes.is_empty() {
                continue;
            }
            let conv = ConversationRef(index as u32);
            let send_of = |observed: &super::ObservedEntry| {
                attempts
                    .for_entry(conv, &observed.entry)
                    .map(|(_, attempt)| (attempt.invoked_at, observed.entry.seq))
            };
            let mut sends: Vec<(u64, u64)> = logs.entries(conv).filter_map(send_of).collect();
            sends.sort_unstable();
            for later in (1..sends.len()).rev() {
                sends[later - 1].1 = sends[later - 1].1.min(sends[later].1);
            }
            for change in
                membership.changes.values_mut().flatten().filter(|change| change.succeeded)
            {
                let after = sends.partition_point(|(send_of, _)| *send_of <= change.completed_at);
                if let Some((_, seq)) = sends.get(after) {
                    change.seq_max = change.seq_max.min(seq - 1);
                }
            }
        }
    }

    pub(crate) fn get(&self, conv: ConversationRef) -> &Membership {
        &self.by_conversation[conv.0 as usize]
    }

    pub(crate) fn first_connected_at(&self, device: u32) -> Option<u64> {
        self.first_connected_at.get(&device).copied()
    }

    /// Returns whether the device first connected before the conversation was created. Such a
    /// device must receive the conversation's messages starting at seq 1.
    pub(crate) fn connected_before_creation(&self, device: u32, conv: ConversationRef) -> bool {
        let membership = self.get(conv);
        membership.initial_members.is_some()
            && self.first_connected_at(device).is_some_and(|time| time < membership.created_at)
    }
}

impl Membership {
    /// Returns the user's membership changes in invocation order.
    pub(crate) fn changes_of(&self, user: UserRef) -> &[MembershipChange] {
        self.changes.get(&user.0).map_or(&[], Vec::as_slice)
    }

    /// Returns the removals that definitely removed a member. A successful removal is not proof
    /// enough, because removing a non-member succeeds too, without any effect.
    pub(crate) fn removals(&self) -> impl Iterator<Item = &MembershipChange> {
        self.changes.iter().flat_map(|(user, changes)| {
            let removals = changes.iter().filter(|change| !change.is_join && change.succeeded);
            removals.filter(|change| self.is_member_at(UserRef(*user), change.seq_min))
        })
    }

    /// Returns whether it is certain that no membership change took effect.
    pub(crate) fn is_unchanged(&self) -> bool {
        self.changes.is_empty()
    }

    /// Returns whether the user is an initial member, and it is certain that no change to their
    /// membership took effect.
    pub(crate) fn is_permanent_member(&self, user: UserRef) -> bool {
        self.initial_members.as_ref().is_some_and(|initial_members| initial_members.contains(&user))
            && self.changes_of(user).is_empty()
    }

    /// Returns evidence that the user was definitely not a member when message `seq` committed, or
    /// `None` if that is not certain.
    ///
    /// The evidence is the index of an op that shows it. If the user was never added, there is no
    /// such op, and the index is `u32::MAX`.
    pub(crate) fn non_member_witness(&self, user: UserRef, seq: u64) -> Option<u32> {
        let initial_members = self.initial_members.as_ref()?;
        let changes = self.changes_of(user);
        if !initial_members.contains(&user)
            && !changes.iter().any(|change| change.is_join && change.seq_min < seq)
        {
            return Some(changes.first().map_or(u32::MAX, |change| change.op));
        }
        let removals = changes
            .iter()
            .filter(|change| !change.is_join && change.succeeded && change.seq_max < seq);
        let last_removal = removals.max_by_key(|change| change.invoked_at)?;
        let may_have_rejoined = changes.iter().any(|change| {
            change.is_join && change.seq_min < seq && change.completed_at > last_removal.invoked_at
        });
        (!may_have_rejoined).then_some(last_removal.op)
    }

    /// Returns whether the user was definitely a member when message `seq` committed.
    pub(crate) fn is_member_at(&self, user: UserRef, seq: u64) -> bool {
        let Some(initial_members) = &self.initial_members else { return false };
        let changes = self.changes_of(user);
        let joins = changes
            .iter()
            .filter(|change| change.is_join && change.succeeded && change.seq_max < seq);
        let since = joins.map(|change| change.invoked_at).max();
        if since.is_none() && !initial_members.contains(&user) {
            return false;
        }
        !changes.iter().any(|change| {
            let precedes_join = since.is_some_and(|since| change.completed_at < since);
            !change.is_join && change.seq_min < seq && !precedes_join
        })
    }

    /// Returns whether the user must eventually receive message `seq`.
    ///
    /// If the history records no membership at all, the user must receive every message. A user who
    /// is removed no longer has to receive the messages that they had not fetched yet. This holds
    /// even if they are added again, because a member sees only messages sent since they joined.
    pub(crate) fn must_receive(&self, user: UserRef, seq: u64) -> bool {
        let removed_after =
            || self.changes_of(user).iter().any(|change| !change.is_join && change.seq_max >= seq);
        match self.initial_members {
            None => self.changes.is_empty(),
            Some(_) => self.is_member_at(user, seq) && !removed_after(),
        }
    }

    /// Returns whether the user was definitely a member for the whole time from `from` to `to`.
    pub(crate) fn is_member_during(&self, user: UserRef, from: u64, to: u64) -> bool {
        let Some(initial_members) = &self.initial_members else { return false };
        let changes = self.changes_of(user);
        let joins = changes
            .iter()
            .filter(|change| change.is_join && change.succeeded && change.completed_at < from);
        let since = joins.map(|change| change.invoked_at).max();
        if since.is_none() && !(initial_members.contains(&user) && self.created_at < from) {
            return false;
        }
        !changes.iter().any(|change| {
            let precedes_join = since.is_some_and(|since| change.completed_at < since);
            !change.is_join && change.invoked_at < to && !precedes_join
        })
    }

    /// If the user was removed before the time `from`, and definitely stayed a non-member until the
    /// time `to`, returns the op index of the removal.
    pub(crate) fn removal_witness_during(&self, user: UserRef, from: u64, to: u64) -> Option<u32> {
        self.initial_members.as_ref()?;
        let changes = self.changes_of(user);
        let removals = changes
            .iter()
            .filter(|change| !change.is_join && change.succeeded && change.completed_at < from);
        let last_removal = removals.max_by_key(|change| change.invoked_at)?;
        let may_have_rejoined = changes.iter().any(|change| {
            change.is_join
                && change.invoked_at < to
                && change.completed_at > last_removal.invoked_at
        });
        (!may_have_rejoined).then_some(last_removal.op)
    }
}
