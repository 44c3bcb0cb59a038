//! Asserts the invariants of the transition that one command makes.

use super::encryption;
use crate::change::ChangeKind;
use crate::digest::Chain;
use crate::event::ApplyResult;
use crate::number::{ChangeNumber, Seq, Timestamp};
use crate::outcome::Outcome;
use crate::state::{Conversation, ConversationHead, EncryptionState};

/// The head fields before a command, for the assertions that run after it.
pub(super) struct HeadBefore {
    last_seq: Seq,
    last_at: Timestamp,
    chain: Chain,
    last_change: ChangeNumber,
    last_change_at: Timestamp,
    expired: Seq,
    encryption: Option<EncryptionState>,
}

impl HeadBefore {
    pub(super) fn from_head(head: &ConversationHead) -> Self {
        Self {
            last_seq: head.last_seq,
            last_at: head.last_at,
            chain: head.chain,
            last_change: head.last_change,
            last_change_at: head.last_change_at,
            expired: head.expired,
            encryption: head.encryption,
        }
    }

    /// The values for a conversation that does not exist yet.
    fn empty() -> Self {
        Self {
            last_seq: Seq(0),
            last_at: Timestamp(0),
            chain: Chain::default(),
            last_change: ChangeNumber(0),
            last_change_at: Timestamp(0),
            expired: Seq(0),
            encryption: None,
        }
    }
}

/// Asserts the invariants of one state transition, in time independent of the conversation's size.
pub(super) fn assert_transition(
    before: Option<HeadBefore>,
    after: Option<&Conversation>,
    applied: &ApplyResult,
) {
    let accepted = matches!(applied.outcome, Outcome::Accepted(_));
    assert!(accepted || applied.writes.is_empty(), "only accepted commands write rows");
    assert!(accepted || applied.event.is_none(), "only accepted commands emit events");
    assert!(accepted || applied.outbox.is_empty(), "only accepted commands add to the outbox");
    let Some(after) = after else {
        assert!(before.is_none(), "a conversation's head is never deleted");
        assert!(!accepted || applied.writes.blocks.is_some(), "only blocks need no conversation");
        return;
    };
    let existed = before.is_some();
    let before = before.unwrap_or_else(HeadBefore::empty);
    assert_change(&before, &after.head, applied);
    assert_expired(&before, &after.head, applied);
    let body = applied.writes.message.as_ref().map(|message| &message.body);
    encryption::assert_transition(before.encryption, after.head.encryption, body);
    assert!(existed || applied.writes.head, "a new conversation writes its head");
    // The first imported message may be older than its group, so this is the one case in which the
    // conversation's time may go backwards.
    let starts_import = before.last_seq == Seq(0) && after.head.imported == Seq(1);
    let monotonic = before.last_at <= after.head.last_at || starts_import;
    assert!(monotonic, "time is monotonic");
    match &applied.writes.message {
        Some(message) => {
            assert_eq!(after.head.last_seq, before.last_seq.next(), "seqs have no gaps");
            assert_eq!(message.seq, after.head.last_seq, "the message has the new seq");
            let dedup = applied.writes.dedup.map(|dedup| (dedup.seq, dedup.order));
            assert_eq!(
                dedup,
                Some((message.seq, message.order)),
                "the dedup record matches the message"
            );
            assert_eq!(message.chain, after.head.chain, "the head has the message's chain value");
            assert_eq!(message.at, after.head.last_at, "the head has the message's time");
            assert_ne!(before.chain, after.head.chain, "a message extends the chain");
        }
        None => {
            assert!(applied.writes.dedup.is_none(), "only messages have send dedup records");
            assert_eq!(after.head.last_seq, before.last_seq, "only messages consume seqs");
            assert_eq!(after.head.chain, before.chain, "only messages extend the chain");
        }
    }
}

/// Asserts that change numbers have no gaps, and that a command advances the change number only if
/// it writes a change.
fn assert_change(before: &HeadBefore, after: &ConversationHead, applied: &ApplyResult) {
    assert!(before.last_change_at <= after.last_change_at, "time is monotonic");
    let Some(writes) = &applied.writes.change else {
        assert_eq!(after.last_change, before.last_change, "only changes consume change numbers");
        return;
    };
    let change = &writes.change;
    assert_eq!(change.number, before.last_change.next(), "change numbers have no gaps");
    assert_eq!(change.number, after.last_change, "the head has the change's number");
    assert_eq!((change.at, change.after), (after.last_change_at, after.last_seq));
    assert!(applied.writes.head && applied.writes.message.is_none());
    assert_eq!(
        writes.patch.is_some(),
        change.kind.seq().is_some() && !matches!(change.kind, ChangeKind::Pinned { .. }),
        "only edits, deletions and reactions write a patch"
    );
    let deleted = matches!(change.kind, ChangeKind::Deleted { .. });
    assert_eq!(writes.erased_message.is_some(), deleted, "only deletions erase");
}

/// Asserts that `head.expired` never decreases, and that it advances only if the same command
/// erases the expired messages.
fn assert_expired(before: &HeadBefore, after: &ConversationHead, applied: &ApplyResult) {
    let Some(expired) = &applied.writes.expired else {
        assert_eq!(after.expired, before.expired, "only Expire moves the expiry point");
        return;
    };
    assert!(before.expired < after.expired && after.expired == expired.up_to);
    assert!(applied.writes.head && applied.writes.message.is_none());
    assert_eq!(expired.removed.len() as u64, after.expired.0 - before.expired.0);
}
