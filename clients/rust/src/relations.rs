//! Edits and reactions in encrypted conversations.
//!
//! An edit or a reaction is sent as an encrypted message of its own, called a relation. Its
//! [`Relation`] names the target, which is the earlier message that it applies to. The store keeps
//! the relation and the target as they were sent, and readers [`fold`] the relations into the
//! target. The result therefore does not depend on the order in which the messages reached the
//! device.

use chat::Seq;
use chat::limits::REACTION_BYTES_MAX;
use e2ee::Keyring;
use e2ee::status as encryption_status;
use proto::frames::{self, MessageState, Relation, RelationKind, change_kind::Kind};

use crate::EncryptionStatus;

fn relation_of(message: &frames::Message) -> Option<&Relation> {
    let is_relation = EncryptionStatus::of(message) == EncryptionStatus::Relation;
    message.body.as_ref()?.relation.as_ref().filter(|_| is_relation)
}

/// If `message` is a relation (an encrypted edit or reaction), returns the seq of the earlier
/// message that it applies to.
pub(crate) fn target_seq(message: &frames::Message) -> Option<Seq> {
    let seq = relation_of(message)?.seq;
    (1..message.seq).contains(&seq).then_some(Seq(seq))
}

/// Drops the plaintext of a relation. The message remains a relation, so it stays hidden.
pub(crate) fn erase(message: &mut frames::Message) {
    let body = frames::MessageBody { relation: Some(Relation::default()), ..Default::default() };
    message.body = Some(encryption_status::decrypted_body(0, body));
}

pub(crate) fn is_erased(message: &frames::Message) -> bool {
    relation_of(message).is_some_and(|relation| *relation == Relation::default())
}

/// Empties the text of a relation, so that an application cannot mistake the relation for an
/// ordinary message.
pub(crate) fn hide_text(message: &mut frames::Message) {
    if let (EncryptionStatus::Relation, Some(body)) =
        (EncryptionStatus::of(message), &mut message.body)
    {
        let relation = body.relation.take();
        let sealed = body.sealed.take();
        *body = frames::MessageBody { relation, sealed, ..frames::MessageBody::default() };
    }
}

/// Whether a message can be edited or reacted to.
pub(crate) fn is_valid_target(message: &frames::Message) -> bool {
    let status = EncryptionStatus::of(message);
    !matches!(status, EncryptionStatus::Handshake | EncryptionStatus::Relation)
        && !encryption_status::is_deleted(message)
}

/// Returns what the relation `message` does to `target`, or `None` if it must be ignored.
pub(crate) fn effect(message: &frames::Message, target: &frames::Message) -> Option<Kind> {
    let relation = relation_of(message)?;
    let seq = target_seq(message)?.0;
    let names_target = seq == target.seq
        && relation.sender == target.sender
        && relation.message_id == target.message_id;
    if !names_target || !is_valid_target(target) {
        return None;
    }
    let text = message.body.as_ref()?.text.clone();
    let is_readable = !matches!(EncryptionStatus::of(target), EncryptionStatus::Unreadable(_));
    match relation.kind() {
        RelationKind::Edit if message.sender == target.sender && is_readable => {
            Some(Kind::Edited(frames::Edited { seq, text: Some(text), metadata: None }))
        }
        RelationKind::Reaction if text.len() <= REACTION_BYTES_MAX => {
            Some(Kind::Reacted(frames::Reacted { seq, reaction: text }))
        }
        RelationKind::Edit | RelationKind::Reaction | RelationKind::Unspecified => None,
    }
}

/// Applies `relations` to their targets among `messages`. Both must be in ascending order of seq.
///
/// A stored message only reflects what the device knew when the message arrived, and the device may
/// have learnt more since. So if `keys` is given, this first checks again whether each message's
/// signing device is approved. It also hides any plaintext message that comes after encryption was
/// turned on.
pub(crate) fn fold(
    messages: &mut [frames::Message],
    mut relations: Vec<frames::Message>,
    keys: Option<&Keyring>,
) {
    if let Some(keys) = keys {
        messages.iter_mut().chain(&mut relations).for_each(|it| keys.recheck_message(it));
        messages.iter_mut().for_each(|it| keys.hide_unexpected_plaintext(it));
    }
    for message in messages.iter_mut() {
        hide_text(message);
        // The cluster accepts no plaintext edit or reaction for an encrypted message, so any that a
        // node reports is forged.
        if EncryptionStatus::of(message) != EncryptionStatus::Plaintext {
            encryption_status::clear_edits_and_reactions(message);
        }
    }
    for relation in &relations {
        let Some(seq) = target_seq(relation) else { continue };
        if let Ok(index) = messages.binary_search_by_key(&seq.0, |message| message.seq) {
            apply(relation, &mut messages[index]);
        }
    }
}

fn apply(relation: &frames::Message, target: &mut frames::Message) {
    let is_unapproved = EncryptionStatus::is_from_unapproved_device(relation);
    match effect(relation, target) {
        Some(Kind::Edited(edited)) => {
            let state = target.state.get_or_insert_with(MessageState::default);
            state.edits = state.edits.saturating_add(1);
            state.edited_at_ms = relation.at_ms;
            let mut body = target.body.take().unwrap_or_default();
            body.text = edited.text.unwrap_or_default();
            if is_unapproved {
                // The text now comes from the unapproved device that made the edit. Record that
                // device as the signer, whichever device wrote the original message.
                let epoch = body.sealed.as_ref().map_or(0, |sealed| sealed.epoch);
                let signer = EncryptionStatus::signer(relation).cloned();
                body = encryption_status::signed_body(epoch, body, signer);
            }
            target.body = Some(body);
        }
        // A reaction cannot be marked as coming from an unapproved device, so it is left out until
        // its device is approved.
        Some(Kind::Reacted(_)) if is_unapproved => {}
        Some(Kind::Reacted(reacted)) => {
            let state = target.state.get_or_insert_with(MessageState::default);
            state.reactions.retain(|reaction| reaction.user != relation.sender);
            if !reacted.reaction.is_empty() {
                let user = relation.sender.clone();
                let text = reacted.reaction;
                state.reactions.push(frames::Reaction { user, text, change: 0 });
            }
        }
        _ => {}
    }
}
