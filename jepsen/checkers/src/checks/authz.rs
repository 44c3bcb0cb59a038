//! Checks that membership is enforced in commit order.
//!
//! A user who was definitely not a member when a message committed must neither have sent nor have
//! received it. A definite member must not be refused as a non-member. A user who joins later must
//! not see earlier messages, unless the conversation makes its history visible to new members.

use super::{Checker, IndexedHistory};
use crate::history::{
    ConversationRef, DeviceRef, ErrorCodeRef, History, Op, OpKind, OpValue, ReadLevel, UserRef,
};
use crate::indexes::Memberships;
use crate::verdict::{Findings, Verdict, Violation};

pub(super) struct AuthzChecker;

impl Checker for AuthzChecker {
    fn name(&self) -> &'static str {
        "authz"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let logs = &indexed.logs;
        let memberships = &indexed.memberships;
        let mut state = AuthzState {
            history,
            memberships,
            not_a_member: history.names.clone().code("not_a_member"),
            findings: Findings::default(),
        };
        for conv in logs.conversations() {
            for observed in logs.entries(conv) {
                state.check_write(conv, observed.entry.from, observed.entry.seq, observed.op);
            }
        }
        history.ops.iter().for_each(|op| state.observe(op));
        state.findings.into_verdict()
    }
}

struct AuthzState<'h> {
    history: &'h History,
    memberships: &'h Memberships,
    not_a_member: ErrorCodeRef,
    findings: Findings,
}

/// Returns the index of the op that proves that a user was not a member. Returns `None` for
/// `u32::MAX`, which means that the user never was a member, so no op is needed as proof.
fn witness(op: u32) -> Option<u64> {
    (op != u32::MAX).then_some(u64::from(op))
}

impl AuthzState<'_> {
    fn check_write(&mut self, conv: ConversationRef, device: DeviceRef, seq: u64, op: u32) {
        let user = self.history.names.user_of(device);
        let exclusion = self.memberships.get(conv).non_member_witness(user, seq);
        self.findings.check(exclusion.is_none(), || {
            let ops = exclusion.and_then(witness).into_iter().chain([u64::from(op)]);
            Violation::new("write-after-removal: a message from a non-member is stored", ops)
                .in_conversation(conv, [seq])
        });
    }

    fn observe(&mut self, op: &Op) {
        match &op.value {
            OpValue::Deliver { conv, device, seq, .. } => {
                self.check_received(op, *conv, *device, *seq)
            }
            OpValue::Read { conv, device, level, entries, .. } if op.kind == OpKind::Ok => {
                entries.iter().for_each(|entry| self.check_received(op, *conv, *device, entry.seq));
                if *level == ReadLevel::Linearizable {
                    self.check_linearizable_read(op, *conv, *device);
                }
            }
            OpValue::Send { conv, device, error, .. }
            | OpValue::Read { conv, device, error, .. }
                if op.kind == OpKind::Fail && *error == Some(self.not_a_member) =>
            {
                self.check_refusal(op, *conv, *device);
            }
            _ => {}
        }
    }

    fn check_received(&mut self, op: &Op, conv: ConversationRef, device: DeviceRef, seq: u64) {
        let user = self.history.names.user_of(device);
        let membership = self.memberships.get(conv);
        let exclusion = membership.non_member_witness(user, seq);
        let later_join = self.join_after(conv, user, seq);
        // If history is visible to new members, a user who joined may read what was sent while they
        // were not a member.
        let may_read_history = membership.history_visible
            && membership.changes_of(user).iter().any(|change| change.is_join);
        self.findings.check(
            exclusion.is_none() || may_read_history || later_join.is_some(),
            || {
                let ops = exclusion.and_then(witness).into_iter().chain([op.index]);
                let description = "read-after-removal: a non-member received a message";
                Violation::new(description, ops).in_conversation(conv, [seq])
            },
        );
        self.findings.check(later_join.is_none(), || {
            let description =
                "read-before-join: a member received a message sent before they joined";
            Violation::new(description, later_join.map(u64::from).into_iter().chain([op.index]))
                .in_conversation(conv, [seq])
        });
    }

    /// Returns the op that added `user` to the conversation, if message `seq` must be hidden from
    /// that user. It must be hidden if the conversation hides its history from new members, and the
    /// message definitely precedes the user's first join.
    fn join_after(&self, conv: ConversationRef, user: UserRef, seq: u64) -> Option<u32> {
        let membership = self.memberships.get(conv);
        let first = membership.initial_members.as_ref()?;
        let changes = membership.changes_of(user);
        let joined =
            changes.iter().filter(|change| change.is_join).map(|change| change.seq_min).min();
        let is_before_join = !membership.history_visible
            && !first.contains(&user)
            && joined.is_some_and(|low| seq <= low);
        is_before_join.then(|| changes[0].op)
    }

    /// Checks that a linearizable read did not succeed after the reader was definitely removed.
    fn check_linearizable_read(&mut self, op: &Op, conv: ConversationRef, device: DeviceRef) {
        let user = self.history.names.user_of(device);
        let invoked_at = self.history.invoked_at(op);
        let exclusion =
            self.memberships.get(conv).removal_witness_during(user, invoked_at, op.time);
        self.findings.check(exclusion.is_none(), || {
            let ops = exclusion.and_then(witness).into_iter().chain([op.index]);
            Violation::new(
                "read-after-removal: a linearizable read by a removed member succeeded",
                ops,
            )
            .in_conversation(conv, [])
        });
    }

    fn check_refusal(&mut self, op: &Op, conv: ConversationRef, device: DeviceRef) {
        let user = self.history.names.user_of(device);
        let invoked_at = self.history.invoked_at(op);
        let is_member = self.memberships.get(conv).is_member_during(user, invoked_at, op.time);
        self.findings.check(!is_member, || {
            Violation::new("refused-member: a member was refused with not_a_member", [op.index])
                .in_conversation(conv, [])
        });
    }
}
