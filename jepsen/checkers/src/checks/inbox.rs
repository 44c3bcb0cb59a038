//! Checks each user's final conversation list (inbox) against the conversation logs: it has the
//! right conversations, each with the right last seq and unread count.

use super::{Checker, IndexedHistory};
use crate::history::{ConversationRef, History, InboxEntry, Op, OpKind, OpValue, UserRef};
use crate::indexes::{Memberships, ObservedLogs};
use crate::int_map::{IntMap, IntSet};
use crate::verdict::{Findings, Verdict, Violation};

/// A node may stop counting above this many unread messages (`docs/reference/rest-api.md`).
const UNREAD_MAX: u64 = 1000;
/// A node may also stop counting unread messages after scanning this many of the newest messages,
/// including the user's own.
const SCAN_MAX: u64 = 5000;

pub(super) struct InboxChecker;

impl Checker for InboxChecker {
    fn name(&self) -> &'static str {
        "inbox"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let logs = &indexed.logs;
        let mut state = InboxState {
            history,
            memberships: &indexed.memberships,
            expected: IntMap::default(),
            read_marks: collect_read_marks(history),
            final_seqs: collect_final_seqs(history),
            logs,
            findings: Findings::default(),
        };
        state.collect_expected();
        for op in &history.ops {
            if let OpValue::Inbox { user, entries } = &op.value {
                state.check_inbox(op, *user, entries);
            }
        }
        state.findings.into_verdict()
    }
}

/// Returns two seqs for each conversation and user: the highest read confirmation that was
/// acknowledged, and the highest one that was requested.
fn collect_read_marks(history: &History) -> IntMap<(u32, u32), (u64, u64)> {
    let mut read_marks = IntMap::<(u32, u32), (u64, u64)>::default();
    for op in &history.ops {
        if let OpValue::Confirm { conv, device, seq, read: true, .. } = op.value {
            let marks = read_marks.entry((conv.0, history.names.user_of(device).0)).or_default();
            match op.kind {
                OpKind::Invoke => marks.1 = marks.1.max(seq),
                OpKind::Ok => marks.0 = marks.0.max(seq),
                _ => {}
            }
        }
    }
    read_marks
}

/// Returns the last seq of every conversation that has a final read.
fn collect_final_seqs(history: &History) -> IntMap<u32, u64> {
    let mut final_seqs = IntMap::default();
    for op in &history.ops {
        if let OpValue::FinalRead { conv, entries, .. } = &op.value {
            final_seqs.insert(conv.0, entries.last().map_or(0, |entry| entry.seq));
        }
    }
    final_seqs
}

struct InboxState<'h> {
    history: &'h History,
    memberships: &'h Memberships,
    logs: &'h ObservedLogs,
    /// For each user, the conversations that must be in their inbox.
    expected: IntMap<u32, Vec<ConversationRef>>,
    read_marks: IntMap<(u32, u32), (u64, u64)>,
    final_seqs: IntMap<u32, u64>,
    findings: Findings,
}

impl InboxState<'_> {
    fn collect_expected(&mut self) {
        for conv in self.logs.conversations() {
            let membership = self.memberships.get(conv);
            let has_started = !membership.direct || self.logs.last_seq(conv) > 0;
            for user in membership.initial_members.iter().flatten() {
                if has_started && membership.is_permanent_member(*user) {
                    self.expected.entry(user.0).or_default().push(conv);
                }
            }
        }
    }

    fn check_inbox(&mut self, op: &Op, user: UserRef, entries: &[InboxEntry]) {
        let listed: IntSet<u32> = entries.iter().map(|entry| entry.conv.0).collect();
        for conv in self.expected.get(&user.0).into_iter().flatten() {
            self.findings.check(listed.contains(&conv.0), || {
                Violation::new(
                    "inbox-missing: an inbox lacks a conversation that its user is a member of",
                    [op.index],
                )
                .in_conversation(*conv, [])
            });
        }
        for entry in entries {
            self.check_entry(op, user, entry);
        }
    }

    fn check_entry(&mut self, op: &Op, user: UserRef, entry: &InboxEntry) {
        let invoked_at = self.history.invoked_at(op);
        let removal =
            self.memberships.get(entry.conv).removal_witness_during(user, invoked_at, op.time);
        self.findings.check(removal.is_none(), || {
            let description =
                "inbox-non-member: an inbox lists a conversation that its user was removed from";
            Violation::new(description, removal.map(u64::from).into_iter().chain([op.index]))
                .in_conversation(entry.conv, [])
        });
        let Some(&last) = self.final_seqs.get(&entry.conv.0) else { return };
        self.findings.check(entry.last_seq == last, || {
            let description =
                "inbox-last: an inbox and the replicas disagree on a conversation's last seq";
            Violation::new(description, [op.index])
                .in_conversation(entry.conv, [entry.last_seq, last])
        });
        if self.memberships.get(entry.conv).is_permanent_member(user) {
            self.check_unread(op, user, entry);
        }
    }

    fn check_unread(&mut self, op: &Op, user: UserRef, entry: &InboxEntry) {
        let (acknowledged, requested) =
            self.read_marks.get(&(entry.conv.0, user.0)).copied().unwrap_or_default();
        let count_unread = |mark: u64| {
            let others = self.logs.entries(entry.conv).filter(|observed| observed.entry.seq > mark);
            others
                .filter(|observed| self.history.names.user_of(observed.entry.from) != user)
                .count() as u64
        };
        let mut min_unread = count_unread(requested);
        let mut max_unread = count_unread(acknowledged);
        if entry.is_unread_capped {
            let last_unscanned = entry.last_seq.saturating_sub(SCAN_MAX);
            self.findings.check(max_unread > UNREAD_MAX || acknowledged < last_unscanned, || {
                let description = "inbox-capped: an unread count stopped before either limit";
                Violation::new(description, [op.index])
                    .in_conversation(entry.conv, [entry.last_seq])
            });
            min_unread = count_unread(requested.max(last_unscanned)).min(UNREAD_MAX);
            max_unread = max_unread.min(UNREAD_MAX);
        }
        self.findings.check((min_unread..=max_unread).contains(&entry.unread), || {
            let description = format!(
                "inbox-unread: the inbox reports {} unread messages, expected {min_unread} to \
                 {max_unread}",
                entry.unread
            );
            Violation::new(description, [op.index]).in_conversation(entry.conv, [entry.last_seq])
        });
    }
}
