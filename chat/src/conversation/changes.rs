//! Applies edits, deletions, reactions and pins to messages.
//!
//! As for sends, the order of the checks is part of the replicated behaviour and must not change:
//!
//! 1. A retry gets its original change number, even if the user has since been removed.
//! 2. A non-member is refused, without learning whether a direct conversation exists. A blocked
//!    user may only delete.
//! 3. A message that does not exist, is not visible to the user or has expired cannot be changed.
//! 4. A deleted message stays deleted. A second deletion is a duplicate of the first.
//! 5. Only the sender may edit a message. A system message can be edited only from the sender's
//!    backend device. Each operation needs its [`Permission`], except for removing a reaction.
//! 6. The numbers of edits, reactions and pins are limited.
//! 7. In an encrypted conversation, plaintext edits and reactions are refused and handshakes cannot
//!    be deleted or pinned.

use std::sync::Arc;

use super::blocks::check_not_blocked;
use super::change_log::{append_change, change_info};
use super::result::outcome_only;
use super::{channel, pins};
use crate::change::{
    Change, ChangeDedupRecord, ChangeKind, ChangeMessage, ChangeWriteSet, MessageEdit, MessageOp,
    MessagePatch, MetadataEdit, Reaction,
};
use crate::command::PrefetchedRows;
use crate::digest::Digest;
use crate::event::{ApplyResult, Event, WriteSet};
use crate::id::{DeviceId, UserId};
use crate::limits::{EDITS_MAX, REACTIONS_MAX};
use crate::message::{Body, Message};
use crate::number::{ChangeNumber, Seq, Timestamp};
use crate::outcome::{CommitInfo, Conflict, Outcome, Refusal};
use crate::permission::{Permission, Permissions};
use crate::slot::ConversationId;
use crate::state::Conversation;
use crate::target::{PatchSummary, TargetPart};

/// Why the checks of a change did not pass.
enum Stop {
    /// The outcome is already known: the change is a duplicate, a conflict, or refused.
    Decided(Outcome),
    /// The next check needs this part of the target message, which has not been prefetched.
    Missing(TargetPart),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Decided(Outcome::Refused(refusal))
    }
}

impl From<TargetPart> for Stop {
    fn from(part: TargetPart) -> Self {
        Self::Missing(part)
    }
}

/// Returns the next part of the target message that must be added to `prefetched` before `command`
/// is applied, or `None` if nothing is missing.
///
/// A part is requested only if the target exists. `prefetched` must already contain all other rows
/// that the command needs. `conversation` is not changed.
pub fn missing_target_part(
    conversation: &mut Conversation,
    command: &ChangeMessage,
    prefetched: &PrefetchedRows,
) -> Option<TargetPart> {
    match channel::with_members(conversation, prefetched, |it| check(it, command, prefetched)) {
        Err(Stop::Decided(_)) => None,
        Err(Stop::Missing(part)) => Some(part),
        Ok(()) if matches!(command.op, MessageOp::Pin(_)) => None,
        Ok(()) if matches!(command.op, MessageOp::React(_)) => {
            prefetched.patch().is_none().then_some(TargetPart::Patch)
        }
        Ok(()) => prefetched.target.is_none().then_some(TargetPart::Whole),
    }
}

pub(super) fn apply_op(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    command: &ChangeMessage,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    if let Some(outcome) = early_outcome(conversation, command, prefetched) {
        return outcome_only(outcome);
    }
    let digest = Some(Digest::from_op(command.seq, &command.op));
    let ChangeMessage { by, seq, op, .. } = command;
    if let MessageOp::Pin(pinned) = *op {
        return pins::set(conversation, id, at, by, *seq, pinned);
    }
    accept(conversation, id, at, CheckedChange { by, seq: *seq, op, digest }, prefetched)
}

/// Runs the checks of a change. Returns its outcome if it is a duplicate, a conflict or refused.
pub(crate) fn early_outcome(
    conversation: &Conversation,
    command: &ChangeMessage,
    prefetched: &PrefetchedRows,
) -> Option<Outcome> {
    match check(conversation, command, prefetched) {
        Ok(()) => None,
        Err(Stop::Decided(outcome)) => Some(outcome),
        Err(Stop::Missing(part)) => unreachable!("the caller prefetches the target's {part:?}"),
    }
}

/// The outcome of deleting message `seq` again after `change` has deleted it.
pub(super) fn repeated_deletion(
    conversation: &Conversation,
    seq: Seq,
    change: ChangeNumber,
) -> Outcome {
    let at = conversation.head.last_at;
    Outcome::Duplicate(CommitInfo { seq, at, change, ..CommitInfo::default() })
}

/// Returns the salted digest of an edit's text. Returns `None` if `op` is not an edit, or if the
/// message's salt has been erased.
fn text_digest(op: &MessageOp, prefetched: &PrefetchedRows) -> Result<Option<Digest>, TargetPart> {
    let MessageOp::Edit(edit) = op else { return Ok(None) };
    Ok(prefetched.header()?.salt.map(|salt| Digest::from_edit(edit, &salt)))
}

fn duplicate_or_conflict(
    conversation: &Conversation,
    command: &ChangeMessage,
    prior: &ChangeDedupRecord,
    prefetched: &PrefetchedRows,
) -> Result<Outcome, TargetPart> {
    if prior.digest != Digest::from_op(command.seq, &command.op)
        || (command.seq > conversation.head.expired
            && text_digest(&command.op, prefetched)?
                .is_some_and(|text| Some(text) != prior.text_digest))
    {
        return Ok(Outcome::Conflict(Conflict::ChangeIdUsed));
    }
    Ok(Outcome::Duplicate(CommitInfo {
        seq: command.seq,
        at: prior.at,
        change: prior.number,
        ..CommitInfo::default()
    }))
}

fn check(
    conversation: &Conversation,
    command: &ChangeMessage,
    prefetched: &PrefetchedRows,
) -> Result<(), Stop> {
    if let Some(prior) = &prefetched.prior_change {
        return Err(Stop::Decided(duplicate_or_conflict(
            conversation,
            command,
            prior,
            prefetched,
        )?));
    }
    let is_deletion = command.op == MessageOp::Delete;
    conversation.check_member(&command.by)?;
    if !is_deletion {
        check_not_blocked(conversation, &command.by, prefetched)?;
    }
    conversation.check_visible(&command.by, command.seq)?;
    let patch = prefetched.summary()?;
    match patch.deleted {
        Some(change) if is_deletion => {
            return Err(Stop::Decided(repeated_deletion(conversation, command.seq, change)));
        }
        Some(_) => return Err(Refusal::MessageDeleted.into()),
        None => {}
    }
    if !is_deletion && conversation.is_closed_for(&command.by) {
        return Err(Refusal::UserDeleted.into());
    }
    check_op(conversation, command, &patch, prefetched)?;
    check_encrypted_op(conversation, command, prefetched)
}

fn check_op(
    conversation: &Conversation,
    command: &ChangeMessage,
    patch: &PatchSummary,
    prefetched: &PrefetchedRows,
) -> Result<(), Stop> {
    let by = &command.by;
    let delete_any = Permissions::of(&[Permission::Delete, Permission::Moderate]);
    let checked = match &command.op {
        MessageOp::Edit(_) if prefetched.header()?.sender != *by => Err(Refusal::NotAllowed),
        // Only the backend device may edit a system message. Otherwise a user could put their own
        // words into a notice from the application.
        MessageOp::Edit(_)
            if prefetched.header()?.is_system && command.device != DeviceId::backend(by) =>
        {
            Err(Refusal::NotAllowed)
        }
        MessageOp::Edit(_) if patch.edit_count >= EDITS_MAX => {
            Err(Refusal::TooManyEdits { limit: EDITS_MAX as u64 })
        }
        MessageOp::Edit(_) => conversation.authorize(by, Permission::Edit),
        // If the user may delete any message, allow the deletion without reading who sent the
        // message. This lets a moderator delete a message even if its row is damaged.
        MessageOp::Delete if conversation.authorize(by, delete_any).is_ok() => Ok(()),
        MessageOp::Delete if prefetched.header()?.sender == *by => {
            conversation.authorize(by, Permission::Delete)
        }
        MessageOp::Delete => conversation.authorize(by, Permission::Moderate),
        MessageOp::Pin(_) => conversation.authorize(by, Permission::Pin),
        MessageOp::React(reaction) if reaction.is_empty() => Ok(()),
        MessageOp::React(_) => match &patch.only_reactors {
            Some(users) if !users.contains(by) => {
                Err(Refusal::TooManyReactions { limit: REACTIONS_MAX as u64 })
            }
            _ => conversation.authorize(by, Permission::React),
        },
    };
    Ok(checked?)
}

/// Refuses plaintext edits and reactions in an encrypted conversation. Also refuses to delete a
/// handshake, because devices that were offline need every handshake to catch up.
fn check_encrypted_op(
    conversation: &Conversation,
    command: &ChangeMessage,
    prefetched: &PrefetchedRows,
) -> Result<(), Stop> {
    match &command.op {
        _ if conversation.head.encryption.is_none() => Ok(()),
        MessageOp::Delete | MessageOp::Pin(_) if prefetched.header()?.is_handshake => {
            Err(Refusal::NotAllowed.into())
        }
        MessageOp::Delete | MessageOp::Pin(_) => Ok(()),
        MessageOp::React(reaction) if reaction.is_empty() => Ok(()),
        MessageOp::Edit(_) | MessageOp::React(_) => Err(Refusal::EncryptedOnly.into()),
    }
}

/// A change that has passed all checks.
#[derive(Clone, Copy)]
pub(crate) struct CheckedChange<'a> {
    pub(crate) by: &'a UserId,
    pub(crate) seq: Seq,
    pub(crate) op: &'a MessageOp,
    /// The digest for the change's deduplication record. If it is `None`, no such record is
    /// written.
    pub(crate) digest: Option<Digest>,
}

/// Records a change to a message (the target).
///
/// For a reaction, `prefetched` only needs to contain the target's patch. For any other change, it
/// must contain the whole target message.
pub(super) fn accept(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    checked: CheckedChange<'_>,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    let CheckedChange { seq, op, .. } = checked;
    let mut keeps_text = false;
    let kind = match op {
        MessageOp::Edit(edit) => {
            let current = current_body(prefetched, seq);
            let mut metadata = edited_metadata(conversation, edit);
            metadata.custom.take_if(|custom| *custom == current.custom);
            metadata.mentions.take_if(|mentions| *mentions == current.mentions);
            let text = edit.text.as_ref().unwrap_or(&current.text);
            keeps_text = *text == current.text;
            ChangeKind::Edited { seq, text: Some(text.clone()), metadata }
        }
        MessageOp::Delete => {
            conversation.head.pins.remove(&seq);
            ChangeKind::Deleted { seq }
        }
        MessageOp::Pin(_) => unreachable!("a pin changes the head, and no patch"),
        MessageOp::React(reaction) => ChangeKind::Reacted { seq, reaction: reaction.clone() },
    };
    record(conversation, id, at, checked, kind, keeps_text, prefetched)
}

/// Appends `kind` to the change log and updates the target's patch. For `keeps_text`, see
/// [`ChangeWriteSet::keeps_text`].
pub(crate) fn record(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    checked: CheckedChange<'_>,
    kind: ChangeKind,
    keeps_text: bool,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    let CheckedChange { by, seq, op, digest } = checked;
    let mut patch = prefetched.patch().expect("the caller prefetched the patch").clone();
    let change = append_change(conversation, id, at, by, kind);
    let erased_edits = match op {
        MessageOp::Delete => patch.edits.clone(),
        MessageOp::Edit(_) | MessageOp::React(_) | MessageOp::Pin(_) => Vec::new(),
    };
    update_patch(&mut patch, &change, keeps_text);
    let text = text_digest(op, prefetched).expect("an edit has its message");
    let dedup = digest.map(|digest| ChangeDedupRecord {
        number: change.number,
        at: change.at,
        digest,
        text_digest: text,
    });
    let writes = ChangeWriteSet {
        change: Arc::clone(&change),
        dedup,
        erased_message: patch.deleted.map(|_| Arc::new(erase(target_message(prefetched, seq)))),
        patch: Some(patch),
        keeps_text,
        erased_edits,
    };
    ApplyResult {
        outcome: Outcome::Accepted(change_info(&change)),
        event: Some(Event::Changed(change)),
        writes: WriteSet { head: true, change: Some(Box::new(writes)), ..WriteSet::default() },
        outbox: Vec::new(),
    }
}

fn target_message(prefetched: &PrefetchedRows, seq: Seq) -> &Message {
    let target = prefetched.target.as_ref().filter(|target| target.message.seq == seq);
    &target.expect("the caller prefetched the right message").message
}

/// Returns the content of the target message with its earlier edits applied.
pub(crate) fn current_body(prefetched: &PrefetchedRows, seq: Seq) -> Body {
    let mut body = target_message(prefetched, seq).body.clone();
    prefetched.patch().expect("the caller prefetched the patch").apply_to(&mut body);
    body
}

/// Returns the custom data and mentions that `edit` sets, without the mentions of non-members.
pub(crate) fn edited_metadata(conversation: &Conversation, edit: &MessageEdit) -> MetadataEdit {
    let mut metadata = edit.metadata.clone();
    if let Some(mentions) = &mut metadata.mentions {
        mentions.retain(|user| conversation.is_member(user));
    }
    metadata
}

fn update_patch(patch: &mut MessagePatch, change: &Change, keeps_text: bool) {
    match &change.kind {
        ChangeKind::Edited { text, metadata, .. } => {
            let text = text.as_ref().filter(|_| !keeps_text);
            patch.text = text.cloned().or(patch.text.take());
            let MetadataEdit { custom, mentions } = metadata.clone();
            patch.metadata.custom = custom.or(patch.metadata.custom.take());
            patch.metadata.mentions = mentions.or(patch.metadata.mentions.take());
            patch.edits.push(change.number);
            patch.edit_bytes += (text.map_or(0, String::len) + metadata.byte_len()) as u64;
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
        | ChangeKind::RetentionSet { .. }
        | ChangeKind::Pinned { .. }
        | ChangeKind::Updated => {
            unreachable!("only message changes update a patch")
        }
    }
    assert!(patch.edits.len() <= EDITS_MAX && patch.reactions.len() <= REACTIONS_MAX);
}

/// Returns a copy of the message without its content and salt. The other fields that the hash chain
/// covers are kept, including the digest, so that the chain can still be verified.
fn erase(message: &Message) -> Message {
    let client_timestamp = message.body.client_timestamp.clone();
    Message {
        erased: Some(message.digest()),
        body: Body { client_timestamp, ..Body::default() },
        ..message.clone()
    }
}
