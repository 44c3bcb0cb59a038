//! Checks that the key epoch of an encrypted conversation behaves as a compare-and-set register.
//!
//! - Each epoch has one accepted commit, and no epoch is skipped.
//! - A commit is refused as stale only if another commit to that epoch could have preceded it.
//! - A message uses the current epoch or one of the few before it.
//! - After a removal, no message is encrypted with keys that the removed member has.

use super::{Checker, IndexedHistory};
use crate::history::{ConversationRef, History, Op, OpKind, OpValue};
use crate::int_map::IntMap;
use crate::verdict::{Findings, Verdict, Violation};

pub(super) struct EpochChecker;

/// How many epochs before the current one a message may still use. `docs/reference/protocol.md`
/// says that the last four epochs are accepted: the current one and three earlier ones.
const PAST_EPOCHS_MAX: u64 = 3;

/// The commits that build on one epoch of one conversation.
#[derive(Clone, Copy, Debug, Default)]
struct EpochCommits {
    /// Hash and op index of the accepted commit.
    accepted: Option<(u64, u64)>,
    /// Whether some commit has an unknown outcome.
    has_indeterminate: bool,
    /// The earliest invocation time among the commits that succeeded or whose outcome is unknown.
    invoked_at: Option<u64>,
}

impl Checker for EpochChecker {
    fn name(&self) -> &'static str {
        "epoch"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let mut findings = Findings::default();
        let mut epochs = IntMap::<(u32, u64), EpochCommits>::default();
        for op in &history.ops {
            if let OpValue::KeyCommit { conv, epoch, hash, .. } = op.value {
                record_commit(&mut findings, history, &mut epochs, op, conv, epoch, hash);
            }
        }
        for op in &history.ops {
            if let OpValue::KeyCommit { conv, epoch, stale, .. } = op.value {
                check_no_gap(&mut findings, &epochs, op, conv, epoch);
                if stale && op.kind == OpKind::Fail {
                    check_stale_refusal(&mut findings, &epochs, op, conv, epoch);
                }
            }
        }
        let (checked, skipped) = check_message_epochs(&mut findings, indexed, &epochs);
        match findings.into_verdict() {
            Verdict::Valid { .. } if checked == 0 && skipped > 0 => Verdict::Unknown {
                reason: format!(
                    "none of {skipped} encrypted messages could be checked against its epoch"
                ),
            },
            verdict => verdict,
        }
    }
}

fn record_commit(
    findings: &mut Findings,
    history: &History,
    epochs: &mut IntMap<(u32, u64), EpochCommits>,
    op: &Op,
    conv: ConversationRef,
    epoch: u64,
    hash: u64,
) {
    let commits = epochs.entry((conv.0, epoch)).or_default();
    let failed = |completion: &Op| completion.kind == OpKind::Fail;
    match op.kind {
        OpKind::Invoke if !history.paired_op(op).is_some_and(failed) => {
            commits.has_indeterminate |=
                history.paired_op(op).is_none_or(|completion| completion.kind == OpKind::Info);
            commits.invoked_at = commits.invoked_at.or(Some(op.time));
        }
        OpKind::Ok => {
            let first = *commits.accepted.get_or_insert((hash, op.index));
            findings.check(first.0 == hash, || {
                let description =
                    format!("two-commits: two different commits were accepted for epoch {epoch}");
                Violation::new(description, [first.1, op.index]).in_conversation(conv, [])
            });
        }
        _ => {}
    }
}

fn check_no_gap(
    findings: &mut Findings,
    epochs: &IntMap<(u32, u64), EpochCommits>,
    op: &Op,
    conv: ConversationRef,
    epoch: u64,
) {
    if op.kind != OpKind::Ok || epoch == 0 {
        return;
    }
    let previous = epochs.get(&(conv.0, epoch - 1));
    findings.check(
        previous.is_some_and(|commits| commits.accepted.is_some() || commits.has_indeterminate),
        || {
            let description =
                format!("epoch-gap: epoch {epoch} has a commit but the previous epoch has none");
            Violation::new(description, [op.index]).in_conversation(conv, [])
        },
    );
}

fn check_stale_refusal(
    findings: &mut Findings,
    epochs: &IntMap<(u32, u64), EpochCommits>,
    op: &Op,
    conv: ConversationRef,
    epoch: u64,
) {
    let rival = epochs.get(&(conv.0, epoch)).and_then(|commits| commits.invoked_at);
    findings.check(rival.is_some_and(|invoked_at| invoked_at < op.time), || {
        let description = format!(
            "false-stale: a commit to epoch {epoch} was refused as stale although no \
                 other commit preceded it"
        );
        Violation::new(description, [op.index]).in_conversation(conv, [])
    });
}

/// Checks each message's epoch against the epoch that was current at its seq. Skips conversations
/// in which the seq of some commit is unknown. Returns the numbers of checked and skipped messages.
fn check_message_epochs(
    findings: &mut Findings,
    indexed: &IndexedHistory<'_>,
    epochs: &IntMap<(u32, u64), EpochCommits>,
) -> (u64, u64) {
    let commit_seqs = locate_commits(indexed, epochs);
    let mut removed_epochs = IntMap::<u32, Vec<(u64, u64)>>::default();
    let mut checked = 0;
    let mut skipped = 0;
    for op in &indexed.history.ops {
        let OpValue::MessageEpoch { conv, seq, epoch } = op.value else { continue };
        let Some(Some(commit_seqs)) = commit_seqs.get(&conv.0) else {
            skipped += 1;
            continue;
        };
        checked += 1;
        let current = commit_seqs.partition_point(|commit_seq| *commit_seq < seq) as u64;
        findings.check(epoch <= current && epoch + PAST_EPOCHS_MAX >= current, || {
            let description = format!(
                "wrong-epoch: a message uses epoch {epoch} while epoch {current} is current"
            );
            Violation::new(description, [op.index]).in_conversation(conv, [seq])
        });
        let removed_epochs = removed_epochs
            .entry(conv.0)
            .or_insert_with(|| epochs_known_to_removed(indexed, conv, commit_seqs));
        let removals = removed_epochs.partition_point(|(high, _)| *high < seq);
        let removed_epoch = removals.checked_sub(1).map(|last| removed_epochs[last].1);
        // The commit that rotates the keys after a removal is itself sent in the old epoch, so
        // commits are exempt from this check.
        let is_commit = commit_seqs.binary_search(&seq).is_ok();
        findings.check(
            is_commit || removed_epoch.is_none_or(|removed_epoch| epoch > removed_epoch),
            || {
                let description = format!(
                    "removed-reads: a message sent after a removal uses epoch {epoch}, whose keys \
                 the removed member has"
                );
                Violation::new(description, [op.index]).in_conversation(conv, [seq])
            },
        );
    }
    (checked, skipped)
}

/// Returns the sorted seqs of each conversation's key commits, or `None` for a conversation in
/// which the outcome or seq of some commit is unknown.
fn locate_commits(
    indexed: &IndexedHistory<'_>,
    epochs: &IntMap<(u32, u64), EpochCommits>,
) -> IntMap<u32, Option<Vec<u64>>> {
    let history = indexed.history;
    let mut seqs_by_hash = IntMap::<u32, IntMap<u64, u64>>::default();
    let mut commit_seqs = IntMap::<u32, Option<Vec<u64>>>::default();
    for op in &history.ops {
        let OpValue::KeyCommit { conv, epoch, hash, at_seq, .. } = op.value else { continue };
        let commit_seqs = commit_seqs.entry(conv.0).or_insert_with(|| Some(Vec::new()));
        if op.kind == OpKind::Fail || (op.kind == OpKind::Invoke && history.paired_op(op).is_some())
        {
            continue;
        }
        // If a commit is in the log, it took effect, even if its device got no definite response.
        // So index the log by hash, to look the commit up there.
        let stored = seqs_by_hash.entry(conv.0).or_insert_with(|| {
            indexed
                .logs
                .entries(conv)
                .map(|observed| (observed.entry.hash, observed.entry.seq))
                .collect()
        });
        let winner = epochs.get(&(conv.0, epoch)).and_then(|commits| commits.accepted);
        match at_seq.or_else(|| stored.get(&hash).copied()) {
            Some(at_seq) => commit_seqs.iter_mut().for_each(|commit_seqs| commit_seqs.push(at_seq)),
            None if winner.is_some_and(|(other, _)| other != hash) => {}
            None => *commit_seqs = None,
        }
    }
    for commit_seqs in commit_seqs.values_mut().flatten() {
        commit_seqs.sort_unstable();
        commit_seqs.dedup();
    }
    commit_seqs
}

/// Returns one `(seq, epoch)` pair for each removal of a member, in seq order. Messages after `seq`
/// must use a later epoch than `epoch`.
///
/// The exact position of a removal in the log may be unknown, so `seq` is the highest seq that
/// could have been stored before the removal. `epoch` is the latest epoch whose keys are definitely
/// known to some member who has been removed by then.
fn epochs_known_to_removed(
    indexed: &IndexedHistory<'_>,
    conv: ConversationRef,
    commit_seqs: &[u64],
) -> Vec<(u64, u64)> {
    let removals = indexed.memberships.get(conv).removals();
    let epoch = |low: u64| commit_seqs.partition_point(|index| *index <= low) as u64;
    let mut removed_epochs: Vec<(u64, u64)> =
        removals.map(|removal| (removal.seq_max, epoch(removal.seq_min))).collect();
    removed_epochs.sort_unstable();
    for index in 1..removed_epochs.len() {
        removed_epochs[index].1 = removed_epochs[index].1.max(removed_epochs[index - 1].1);
    }
    removed_epochs
}
