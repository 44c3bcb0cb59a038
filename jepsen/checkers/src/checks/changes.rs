//! Checks changes to messages (edits, deletions and reactions).
//!
//! - A change that was acknowledged or delivered is stored at its number on every replica.
//! - No change is applied more often than it was requested, or after it definitely failed.
//! - A message has the content of its last edit, and a deleted message has none.
//! - A device that caught up at the end has received every change.

use super::{Checker, IndexedHistory};
use crate::history::{ChangeKind, ConversationRef, DeviceRef, History, OpKind, OpValue};
use crate::int_map::{IntMap, IntSet};
use crate::verdict::{Findings, Verdict, Violation};
use std::collections::BTreeMap;

pub(super) struct ChangesChecker;

impl Checker for ChangesChecker {
    fn name(&self) -> &'static str {
        "changes"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let mut findings = Findings::default();
        let requests = collect_requests(history);
        let replicas = collect_replicas(history);
        for ((conv, _), replica) in &replicas {
            replica.check_requested(&mut findings, ConversationRef(*conv), &requests);
            replica.check_contents(&mut findings, ConversationRef(*conv));
        }
        for op in history.ops.iter().filter(|op| op.kind == OpKind::Ok) {
            let (OpValue::Change { conv, hash, number, .. }
            | OpValue::DeliverChange { conv, hash, number, .. }) = op.value
            else {
                continue;
            };
            for ((_, node), replica) in replicas.range((conv.0, 0)..=(conv.0, u8::MAX)) {
                let Some(final_read_op) = replica.final_read_op else { continue };
                findings.check(replica.contains(number, hash), || {
                    let description = format!(
                        "lost-change: n{node} lacks a change that was acknowledged or delivered"
                    );
                    Violation::new(description, [op.index, final_read_op]).in_conversation(conv, [])
                });
            }
        }
        check_delivered(&mut findings, indexed, &replicas);
        findings.into_verdict()
    }
}

/// The requests for changes that have the same hash.
#[derive(Default)]
struct ChangeRequests {
    /// Number of requests that did not definitely fail.
    not_failed: u32,
    /// The index in the history of the last op that belongs to any of these requests.
    op: u64,
}

/// Groups change requests by conversation and hash.
fn collect_requests(history: &History) -> IntMap<(u32, u64), ChangeRequests> {
    let mut by_key = IntMap::<(u32, u64), ChangeRequests>::default();
    for op in &history.ops {
        let OpValue::Change { conv, hash, .. } = op.value else { continue };
        let requests = by_key.entry((conv.0, hash)).or_default();
        requests.op = op.index;
        match op.kind {
            OpKind::Invoke => requests.not_failed += 1,
            OpKind::Fail => requests.not_failed = requests.not_failed.saturating_sub(1),
            OpKind::Ok | OpKind::Info => {}
        }
    }
    by_key
}

/// A change as stored on a replica.
#[derive(Clone, Copy)]
struct StoredChange {
    seq: u64,
    kind: ChangeKind,
    hash: u64,
    op: u64,
}

/// One replica's final state of one conversation.
#[derive(Default)]
struct ReplicaChanges {
    /// Index of the final read, if there was one.
    final_read_op: Option<u64>,
    /// Keyed by change number.
    changes: BTreeMap<u64, StoredChange>,
    /// Final contents of changed messages, as `(seq, hash, op index)`.
    contents: Vec<(u64, u64, u64)>,
}

/// Groups the final reads by conversation and replica.
fn collect_replicas(history: &History) -> BTreeMap<(u32, u8), ReplicaChanges> {
    let mut by_key = BTreeMap::<(u32, u8), ReplicaChanges>::new();
    for op in &history.ops {
        match op.value {
            OpValue::FinalRead { conv, replica, .. } => {
                by_key.entry((conv.0, replica)).or_default().final_read_op = Some(op.index);
            }
            OpValue::FinalChange { conv, replica, number, seq, kind, hash } => {
                let change = StoredChange { seq, kind, hash, op: op.index };
                by_key.entry((conv.0, replica)).or_default().changes.insert(number, change);
            }
            OpValue::FinalContent { conv, replica, seq, hash } => {
                by_key.entry((conv.0, replica)).or_default().contents.push((seq, hash, op.index));
            }
            _ => {}
        }
    }
    by_key
}

impl ReplicaChanges {
    /// Returns whether the replica stores a change with this `hash` as change `number`. If a
    /// message was deleted, its earlier edits are stored with hash 0, which matches any hash.
    fn contains(&self, number: u64, hash: u64) -> bool {
        self.changes.get(&number).is_some_and(|change| change.hash == hash || change.hash == 0)
    }

    /// Checks that no change was applied more often than it was requested.
    fn check_requested(
        &self,
        findings: &mut Findings,
        conv: ConversationRef,
        by_key: &IntMap<(u32, u64), ChangeRequests>,
    ) {
        let mut applied = IntMap::<u64, u32>::default();
        for change in self.changes.values().filter(|change| change.hash != 0) {
            let count = applied.entry(change.hash).or_default();
            *count += 1;
            let requests = by_key.get(&(conv.0, change.hash));
            let not_failed = requests.map_or(0, |requests| requests.not_failed);
            findings.check(*count <= not_failed, || {
                let description = match (requests, not_failed) {
                    (None, _) => "phantom-change: a stored change was never requested",
                    (Some(_), 0) => {
                        "resurrected-change: a change is stored although it definitely failed"
                    }
                    (Some(_), _) => "doubled-change: one requested change was applied twice",
                };
                let ops = requests.map(|requests| requests.op).into_iter().chain([change.op]);
                Violation::new(description, ops).in_conversation(conv, [change.seq])
            });
        }
    }

    /// Checks that replaying a message's changes in order yields its final content.
    fn check_contents(&self, findings: &mut Findings, conv: ConversationRef) {
        // The last edit of each message, or its deletion.
        let mut last = IntMap::<u64, StoredChange>::default();
        for change in self.changes.values() {
            let deleted = last.get(&change.seq).filter(|last| last.kind == ChangeKind::Deleted);
            findings.check(deleted.is_none(), || {
                let ops = deleted.map(|deleted| deleted.op).into_iter().chain([change.op]);
                Violation::new("undeleted: a message was changed after its deletion", ops)
                    .in_conversation(conv, [change.seq])
            });
            if change.kind != ChangeKind::Reacted {
                last.insert(change.seq, *change);
            }
        }
        for change in self.changes.values().filter(|change| change.kind == ChangeKind::Edited) {
            let deleted =
                last.get(&change.seq).is_some_and(|last| last.kind == ChangeKind::Deleted);
            findings.check(deleted == (change.hash == 0), || {
                let description = if deleted {
                    "unerased: an edit of a deleted message still has its text"
                } else {
                    "lost-text: an edit has no text although its message was not deleted"
                };
                Violation::new(description, [change.op]).in_conversation(conv, [change.seq])
            });
        }
        for (seq, hash, op) in &self.contents {
            let Some(last) = last.get(seq) else { continue };
            let deleted = last.kind == ChangeKind::Deleted;
            let expected = if deleted { 0 } else { last.hash };
            findings.check(*hash == expected, || {
                let description = if deleted {
                    "unerased: a deleted message still has content"
                } else {
                    "undone-edit: a message does not have the text of its last edit"
                };
                Violation::new(description, [last.op, *op]).in_conversation(conv, [*seq])
            });
        }
    }
}

/// Checks that each change reached every device that should have it: those that caught up at the
/// end of the run, and whose user was a member throughout.
///
/// The check is skipped if the history records no deliveries of changes.
fn check_delivered(
    findings: &mut Findings,
    indexed: &IndexedHistory<'_>,
    replicas: &BTreeMap<(u32, u8), ReplicaChanges>,
) {
    let mut delivered = IntSet::<(u32, u32, u64)>::default();
    let mut caught_up = BTreeMap::<u32, u64>::new();
    for op in &indexed.history.ops {
        match op.value {
            OpValue::DeliverChange { conv, device, number, .. } => {
                delivered.insert((conv.0, device.0, number));
            }
            OpValue::Connect { device, .. } => {
                caught_up.remove(&device.0);
            }
            OpValue::CaughtUp { device, is_final: true, .. } => {
                caught_up.insert(device.0, op.index);
            }
            _ => {}
        }
    }
    if delivered.is_empty() {
        return;
    }
    for ((conv, _), replica) in replicas {
        let membership = indexed.memberships.get(ConversationRef(*conv));
        for (device, caught_up_op) in &caught_up {
            let user = indexed.history.names.user_of(DeviceRef(*device));
            if !(indexed.memberships.connected_before_creation(*device, ConversationRef(*conv))
                && membership.is_permanent_member(user))
            {
                continue;
            }
            for (number, change) in &replica.changes {
                findings.check(delivered.contains(&(*conv, *device, *number)), || {
                    let description =
                        "undelivered-change: a device that caught up never received a change";
                    Violation::new(description, [change.op, *caught_up_op])
                        .in_conversation(ConversationRef(*conv), [change.seq])
                });
            }
        }
    }
}
