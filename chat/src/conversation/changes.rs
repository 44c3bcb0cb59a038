//! Applies edits, deletions and reactions to messages.
//!
//! As for sends, the order of the checks is part of the replicated behaviour and must not change:
//!
//! 1. A retry gets its original change number, even if the user has since been removed.
//! 2. A non-member is refused, without learning whether a direct conversation exists. A blocked user
//!    may only delete.
//! 3. A message that does not exist, is not visible to the user or has expired cannot be changed.
//! 4. A deleted message stays deleted. A second deletion is a duplicate of the first.
//! 5. Only the sender may edit, and a system message only from their backend device. The sender and
//!    a group's admins and owners may delete. Any member who can see the message may react.
//!    In a channel, a sender who may no longer post may not edit either.
//! 6. The numbers of edits and reactions are limited.
//! 7. In an encrypted conversation, plaintext edits and reactions are refused and handshakes cannot
//!    be deleted.

use std::sync::Arc;

use super::blocks::check_not_blocked;
use super::{Conversation, ConversationKind, Role, outcome_only, refused};
use crate::chain::Digest;
use crate::change::{
    Change, ChangeDedupRecord, ChangeKind, ChangeMessage, ChangeWriteSet, MessageOp, MessagePatch,
    MessageWithPatch, MetadataEdit, Reaction,
};
use crate::command::PrefetchedRows;
use crate::event::{ApplyResult, Event, WriteSet};
use crate::id::{DeviceId, UserId};
use crate::limits::{EDITS_MAX, REACTIONS_MAX};
use crate::message::{Body, Message};
use crate::number::Timestamp;
use crate::outcome::{CommitInfo, Conflict, Outcome, Refusal};
use crate::slot::ConversationId;

/// Creates a change with the next change number and advances the head.
pub(super) fn append_change(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    kind: ChangeKind,
) -> Arc<Change> {
    let head = &mut conversation.head;
    let change = Change {
        conversation: id,
        number: head.last_change.next(),
        by: by.clone(),
        at: at.max(head.last_at).max(head.last_change_at),
        after: head.last_seq,
        kind,
    };
    head.last_change = change.number;
    head.last_change_at = change.at;
    Arc::new(change)
}

pub(super) fn change_info(change: &Change) -> CommitInfo {
    let seq = change.kind.seq().unwrap_or(change.after);
    CommitInfo { seq, at: change.at, change: change.number, ..CommitInfo::default() }
}

pub(super) fn apply_op(
    conversation: &mut Option<Conversation>,
    id: ConversationId,
    at: Timestamp,
    command: &ChangeMessage,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    let digest = Digest::from_op(command.seq, &command.op);
    if let Some(prior) = &prefetched.prior_change {
        return outcome_only(duplicate_or_conflict(
            command,
            prior,
            digest,
            prefetched.target.as_ref(),
        ));
    }
    let Some(conversation) = conversation else {
        return refused(Refusal::NoSuchConversation);
    };
    let target = match find_target(conversation, command, prefetched) {
        Ok(target) => target,
        Err(refusal) => return refused(refusal),
    };
    if command.op == MessageOp::Delete
        && let Some(duplicate) = earlier_deletion(conversation, target)
    {
        return duplicate;
    }
    match check_op(conversation, command, target)
        .and_then(|()| check_encrypted_op(conversation, command, target))
    {
        Ok(()) => accept(conversation, id, at, (&command.by, &command.op), target, Some(digest)),
        Err(refusal) => refused(refusal),
    }
}

/// The result of deleting `target` again, or `None` if it is not deleted.
pub(super) fn earlier_deletion(
    conversation: &Conversation,
    target: &MessageWithPatch,
) -> Option<ApplyResult> {
    let (seq, at, change) = (target.message.seq, conversation.head.last_at, target.patch.deleted?);
    Some(outcome_only(Outcome::Duplicate(CommitInfo { seq, at, change, ..CommitInfo::default() })))
}

/// The digest of an edit's text. `None` for other changes, and once the message's salt is erased.
fn text_digest(op: &MessageOp, message: &Message) -> Option<Digest> {
    match op {
        MessageOp::Edit(edit) if message.erased.is_none() => {
            Some(Digest::from_edit(edit, &message.body.salt))
        }
        MessageOp::Edit(_) | MessageOp::Delete | MessageOp::React(_) => None,
    }
}

fn duplicate_or_conflict(
    command: &ChangeMessage,
    prior: &ChangeDedupRecord,
    digest: Digest,
    target: Option<&MessageWithPatch>,
) -> Outcome {
    let text = target.and_then(|target| text_digest(&command.op, &target.message));
    if prior.digest != digest || (text.is_some() && text != prior.text_digest) {
        return Outcome::Conflict(Conflict::ChangeIdUsed);
    }
    let (seq, at, change) = (command.seq, prior.at, prior.number);
    Outcome::Duplicate(CommitInfo { seq, at, change, ..CommitInfo::default() })
}

fn find_target<'a>(
    conversation: &Conversation,
    command: &ChangeMessage,
    prefetched: &'a PrefetchedRows,
) -> Result<&'a MessageWithPatch, Refusal> {
    conversation.check_member(&command.by)?;
    if command.op != MessageOp::Delete {
        check_not_blocked(conversation, &command.by, prefetched)?;
    }
    conversation.check_visible(&command.by, command.seq)?;
    let target = prefetched.target.as_ref().expect("every message up to last_seq is stored");
    assert_eq!(target.message.seq, command.seq, "the caller prefetched the right message");
    Ok(target)
}

fn check_op(
    conversation: &Conversation,
    command: &ChangeMessage,
    target: &MessageWithPatch,
) -> Result<(), Refusal> {
    let patch = &target.patch;
    if patch.deleted.is_some() {
        return Err(Refusal::MessageDeleted);
    }
    if command.op != MessageOp::Delete && conversation.is_closed_for(&command.by) {
        return Err(Refusal::UserDeleted);
    }
    let own = target.message.sender == command.by;
    match &command.op {
        MessageOp::Edit(_) if !own => Err(Refusal::NotAllowed),
        // Otherwise a user could put their own words into a notice from the application.
        MessageOp::Edit(_)
            if target.message.body.system && command.device != DeviceId::backend(&command.by) =>
        {
            Err(Refusal::NotAllowed)
        }
        MessageOp::Edit(_) if patch.edits.len() >= EDITS_MAX => {
            Err(Refusal::TooManyEdits { limit: EDITS_MAX as u64 })
        }
        MessageOp::Edit(_) => conversation.check_may_post(&command.by),
        MessageOp::Delete if own || may_delete(conversation, &command.by) => Ok(()),
        MessageOp::Delete => Err(Refusal::NotAllowed),
        MessageOp::React(reaction) => {
            let is_new = !reaction.is_empty() && !patch.reactions.contains_key(&command.by);
            match is_new && patch.reactions.len() >= REACTIONS_MAX {
                true => Err(Refusal::TooManyReactions { limit: REACTIONS_MAX as u64 }),
                false => Ok(()),
            }
        }
    }
}

/// Refuses plaintext edits and reactions in an encrypted conversation. Also refuses to delete a
/// handshake, because devices that were offline need every handshake to catch up.
fn check_encrypted_op(
    conversation: &Conversation,
    command: &ChangeMessage,
    target: &MessageWithPatch,
) -> Result<(), Refusal> {
    match &command.op {
        _ if conversation.head.encryption.is_none() => Ok(()),
        MessageOp::Delete if target.message.body.handshake().is_some() => Err(Refusal::NotAllowed),
        MessageOp::Delete => Ok(()),
        MessageOp::React(reaction) if reaction.is_empty() => Ok(()),
        MessageOp::Edit(_) | MessageOp::React(_) => Err(Refusal::EncryptedOnly),
    }
}

fn may_delete(conversation: &Conversation, by: &UserId) -> bool {
    let role = conversation.members.get(by).map(|member| member.role);
    matches!(conversation.head.kind, ConversationKind::Group { .. }) && role >= Some(Role::Admin)
}

/// Records a change that has passed all checks. Without a `digest` it gets no deduplication record.
pub(super) fn accept(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    (by, op): (&UserId, &MessageOp),
    target: &MessageWithPatch,
    digest: Option<Digest>,
) -> ApplyResult {
    let seq = target.message.seq;
    let kind = match op {
        MessageOp::Edit(edit) => {
            let text = edit.text.as_ref().or(target.patch.text.as_ref());
            let text = Some(text.unwrap_or(&target.message.body.text).clone());
            let mut metadata = edit.metadata.clone();
            if let Some(mentions) = &mut metadata.mentions {
                mentions.retain(|user| conversation.is_member(user));
            }
            ChangeKind::Edited { seq, text, metadata }
        }
        MessageOp::Delete => ChangeKind::Deleted { seq },
        MessageOp::React(reaction) => ChangeKind::Reacted { seq, reaction: reaction.clone() },
    };
    let change = append_change(conversation, id, at, by, kind);
    let mut patch = target.patch.clone();
    let erased_edits = match op {
        MessageOp::Delete => patch.edits.clone(),
        MessageOp::Edit(_) | MessageOp::React(_) => Vec::new(),
    };
    update_patch(&mut patch, &change);
    let text = text_digest(op, &target.message);
    let dedup = digest.map(|digest| ChangeDedupRecord {
        number: change.number,
        at: change.at,
        digest,
        text_digest: text,
    });
    let writes = ChangeWriteSet {
        change: Arc::clone(&change),
        dedup,
        erased_message: patch.deleted.map(|_| Arc::new(erase(&target.message))),
        patch: Some(patch),
        erased_edits,
    };
    ApplyResult {
        outcome: Outcome::Accepted(change_info(&change)),
        event: Some(Event::Changed(change)),
        writes: WriteSet { head: true, change: Some(Box::new(writes)), ..WriteSet::default() },
        outbox: Vec::new(),
    }
}

fn update_patch(patch: &mut MessagePatch, change: &Change) {
    match &change.kind {
        ChangeKind::Edited { text, metadata, .. } => {
            patch.text.clone_from(text);
            let MetadataEdit { custom, mentions } = metadata.clone();
            patch.metadata.custom = custom.or(patch.metadata.custom.take());
            patch.metadata.mentions = mentions.or(patch.metadata.mentions.take());
            patch.edits.push(change.number);
            patch.edit_bytes += (text.as_ref().map_or(0, String::len) + metadata.byte_len()) as u64;
            patch.edited_at = change.at;
        }
        ChangeKind::Deleted { .. } => {
            (patch.text, patch.metadata) = Default::default();
            patch.edit_bytes = 0;
            patch.reactions.clear();
            patch.deleted = Some(change.number);
        }
        ChangeKind::Reacted { reaction, .. } if reaction.is_empty() => {
            patch.reactions.remove(&change.by);
        }
        ChangeKind::Reacted { reaction, .. } => {
            let reaction = Reaction { text: reaction.clone(), change: change.number };
            patch.reactions.insert(change.by.clone(), reaction);
        }
        ChangeKind::Renamed { .. }
        | ChangeKind::RoleSet { .. }
        | ChangeKind::Added { .. }
        | ChangeKind::Removed { .. }
        | ChangeKind::RetentionSet { .. } => {
            unreachable!("only message changes update a patch")
        }
    }
    assert!(patch.edits.len() <= EDITS_MAX && patch.reactions.len() <= REACTIONS_MAX);
}

/// The message without its content and salt. The other fields that the hash chain covers stay,
/// including the digest, so that the chain can still be verified.
pub(super) fn erase(message: &Message) -> Message {
    let client_timestamp = message.body.client_timestamp.clone();
    Message {
        erased: Some(message.digest()),
        body: Body { client_timestamp, ..Body::default() },
        ..message.clone()
    }
}
