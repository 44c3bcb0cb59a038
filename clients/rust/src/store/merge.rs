//! Merge rules shared by all stores: how a stored message is combined with another copy of it, or
//! with a change.

use chat::DeviceId;
use e2ee::status as encryption_status;
use proto::frame::SendTarget;
use proto::frames::{self, MessageState, change_kind::Kind};

use super::{OutboxMessage, StoreOwner};
use crate::{EncryptionStatus, SendReceipt};

/// Builds the history entry for an outbox message that the cluster has acknowledged.
///
/// `early_changes` are the edits, deletions and reactions that arrived before the acknowledgement.
/// Those that target this message are applied in order. The entry's hash chain value stays empty
/// until a node delivers the message.
pub(super) fn sent_message(
    owner: &StoreOwner,
    send: OutboxMessage,
    receipt: &SendReceipt,
    epoch: Option<u64>,
    early_changes: &[frames::Change],
) -> frames::Message {
    let (receiver, group) = match &send.request.to {
        SendTarget::Receiver(user) => (user.as_str().to_owned(), String::new()),
        SendTarget::Group(group) => (String::new(), group.as_str().to_owned()),
        SendTarget::Conversation(_) => (String::new(), String::new()),
    };
    let DeviceId(device) = owner.device;
    let body = e2ee::outgoing::outgoing_content(send.request.body);
    let body = match epoch {
        Some(epoch) => encryption_status::decrypted_body(epoch, body),
        None => body,
    };
    let mut message = frames::Message {
        conversation: bytes::Bytes::copy_from_slice(receipt.conversation.as_bytes()),
        seq: receipt.seq.0,
        sender: owner.user.as_str().to_owned(),
        device,
        receiver,
        group,
        order: receipt.order.0,
        message_id: receipt.message_id.as_str().to_owned(),
        at_ms: receipt.at.0,
        body: Some(body),
        chain: bytes::Bytes::new(),
        state: None,
        salt: bytes::Bytes::new(),
    };
    for change in early_changes {
        // Skip a change that is older than the message. It dates from before a restore of the
        // cluster, when another message had this seq.
        if target_seq(change) == Some(message.seq) && change.at_ms >= message.at_ms {
            apply_change(&mut message, change);
        }
    }
    message
}

/// Merges two copies of the message at one seq. Returns `None` if they conflict.
pub(super) fn merge_copies(
    stored: frames::Message,
    received: &frames::Message,
) -> Option<frames::Message> {
    let same = match (stored.chain.is_empty(), received.chain.is_empty()) {
        (false, false) => stored.chain == received.chain,
        _ => stored.message_id == received.message_id && stored.device == received.device,
    };
    if encryption_status::is_notice(&stored) {
        // The stored message is a notice: a handshake that the user must see. Normally it is kept,
        // and no conflict is reported, even if the received copy is a different message.
        //
        // The exception is a notice without a hash chain value, which the history check cannot
        // compare with the cluster's copy. If the received message differs from such a notice,
        // report a conflict. That is the only way to detect that a restore of the cluster has lost
        // the handshake.
        return (same || !stored.chain.is_empty()).then(|| keep_notice(stored, received, same));
    }
    if encryption_status::is_notice(received) {
        return Some(keep_notice(received.clone(), &stored, same));
    }
    // Decide whether the received copy is older than the stored one. A copy without a hash chain
    // value was built from the outbox, and never replaces a copy that came from a node.
    let is_stale = (received.chain.is_empty() && !stored.chain.is_empty())
        || version_key(received) < version_key(&stored);
    let (mut newer, older) = match (same, is_stale) {
        (false, _) => return None,
        (true, true) => (stored, received.clone()),
        (true, false) => (received.clone(), stored),
    };
    if newer.chain.is_empty() {
        newer.chain.clone_from(&older.chain);
    }
    // Keep the older copy's decrypted body, because a message can be decrypted only once and nodes
    // have only the ciphertext. The exception is a message that has been deleted. A handshake
    // cannot be deleted, so a deletion of one is ignored here.
    let is_deleted = encryption_status::is_deleted(&newer)
        && EncryptionStatus::of(&older) != EncryptionStatus::Handshake;
    if !is_deleted
        && encryption_status::processing_rank(&older) > encryption_status::processing_rank(&newer)
    {
        newer.body = older.body;
    }
    Some(newer)
}

/// Merges `notice`, a handshake that the user must see, with `other`, another copy of the message
/// at the same seq. The notice's content is kept.
///
/// Only the hash chain value can be taken from `other`. That happens if `notice` has no chain
/// value, and `same` says that both are the same message.
fn keep_notice(
    mut notice: frames::Message,
    other: &frames::Message,
    same: bool,
) -> frames::Message {
    if same && notice.chain.is_empty() {
        notice.chain.clone_from(&other.chain);
    }
    notice.state = None;
    notice
}

/// Returns a key for comparing two copies of a message, which increases with each update. A copy
/// from a lagging replica or an old history page has a lower key.
fn version_key(message: &frames::Message) -> (bool, u32, u64) {
    let Some(state) = &message.state else { return (false, 0, 0) };
    let last = state.reactions.iter().map(|reaction| reaction.change).max().unwrap_or(0);
    (state.deleted, state.edits, last)
}

/// Returns the seq of the message that a change applies to, if any.
pub(crate) fn target_seq(change: &frames::Change) -> Option<u64> {
    match change.kind.as_ref()?.kind.as_ref()? {
        Kind::Edited(edited) => Some(edited.seq),
        Kind::Deleted(seq) => Some(*seq),
        Kind::Reacted(reacted) => Some(reacted.seq),
        Kind::Renamed(_)
        | Kind::RoleSet(_)
        | Kind::Added(_)
        | Kind::Removed(_)
        | Kind::RetentionSet(_)
        | Kind::Pinned(_)
        | Kind::Updated(_) => None,
    }
}

/// Applies an edit, deletion or reaction. A change that the message already reflects has no effect.
pub(crate) fn apply_change(message: &mut frames::Message, change: &frames::Change) {
    let Some(what) = change.kind.as_ref().and_then(|what| what.kind.as_ref()) else { return };
    if encryption_status::is_notice(message) {
        return;
    }
    let status = EncryptionStatus::of(message);
    let is_encrypted = status != EncryptionStatus::Plaintext;
    let state = message.state.get_or_insert_with(MessageState::default);
    match what {
        // Ignore the edit if the message is deleted or already has a later edit. Timestamps are
        // monotonic within a conversation, so they show which edit is later.
        Kind::Edited(_) if state.deleted || state.edited_at_ms > change.at_ms => {}
        // This kind of edit is plaintext, so it must not alter an encrypted message.
        Kind::Edited(_) if is_encrypted => {}
        Kind::Edited(edited) => {
            state.edits += u32::from(state.edited_at_ms < change.at_ms);
            state.edited_at_ms = change.at_ms;
            // The edit has no text if the message was deleted afterwards. A later change reports
            // the deletion.
            if let (Some(text), Some(body)) = (&edited.text, &mut message.body) {
                body.text.clone_from(text);
                let metadata = edited.metadata.clone().unwrap_or_default();
                body.custom = metadata.custom.unwrap_or_else(|| std::mem::take(&mut body.custom));
                if metadata.sets_mentions {
                    body.mentions = metadata.mentions;
                }
            }
            message.salt.clear();
        }
        Kind::Deleted(_) if status == EncryptionStatus::Handshake => {}
        Kind::Deleted(_) => {
            state.deleted = true;
            state.reactions.clear();
            message.body = Some(frames::MessageBody::default());
            message.salt.clear();
        }
        Kind::Reacted(reacted) => apply_reaction(state, change, &reacted.reaction),
        Kind::Renamed(_)
        | Kind::RoleSet(_)
        | Kind::Added(_)
        | Kind::Removed(_)
        | Kind::RetentionSet(_)
        | Kind::Pinned(_)
        | Kind::Updated(_) => {}
    }
}

fn apply_reaction(state: &mut MessageState, change: &frames::Change, text: &str) {
    let is_newer = |reaction: &frames::Reaction| {
        reaction.user == change.by && reaction.change >= change.number
    };
    if state.deleted || state.reactions.iter().any(is_newer) {
        return;
    }
    state.reactions.retain(|reaction| reaction.user != change.by);
    if !text.is_empty() {
        let user = change.by.clone();
        let text = text.to_owned();
        state.reactions.push(frames::Reaction { user, text, change: change.number });
    }
}
