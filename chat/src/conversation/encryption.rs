//! Tracks the epoch (the version of the keys) of an end-to-end encrypted conversation. The state
//! machine never sees keys or plaintext; it only orders handshakes and checks epochs.
//!
//! A handshake is a message that starts a new epoch. A conversation is unencrypted until its first
//! handshake and encrypted permanently afterwards. A handshake is a compare-and-set on the epoch:
//! it is accepted only if it was created in the current epoch, so exactly one of two concurrent
//! handshakes wins.
//!
//! A removed member still has the keys of all epochs so far. After a removal, messages of those
//! epochs are therefore refused. Messages are accepted again only after a new handshake from an
//! author who knew of the removal.

use crate::asset::AssetId;
use crate::id::UserId;
use crate::limits::{ENCRYPTED_MEMBERS_MAX, EPOCHS_ACCEPTED, MEMBERS_MAX};
use crate::message::Body;
use crate::mls::{Handshake, MlsContent};
use crate::number::{ChangeNumber, Epoch};
use crate::outcome::Refusal;
use crate::permission::Permission;
use crate::state::{Conversation, ConversationHead, ConversationKind, EncryptionState};

/// Returns the member limit, which is lower for encrypted conversations.
pub(super) fn members_max(head: &ConversationHead) -> usize {
    if head.encryption.is_some() { ENCRYPTED_MEMBERS_MAX } else { MEMBERS_MAX }
}

/// Checks that `body` is allowed in the conversation's current encryption state.
pub(super) fn check_body(
    conversation: &Conversation,
    sender: &UserId,
    body: &Body,
) -> Result<(), Refusal> {
    let Some(payload) = &body.encrypted else {
        return match conversation.head.encryption {
            None => Ok(()),
            Some(_) => Err(Refusal::EncryptedOnly),
        };
    };
    if has_plaintext(body) {
        return Err(Refusal::EncryptedOnly);
    }
    match (&payload.content, &conversation.head.encryption) {
        (MlsContent::Handshake(handshake), _) => {
            check_handshake(conversation, sender, payload.epoch, handshake)
        }
        (MlsContent::Message(_), None) => Err(Refusal::NotEncrypted),
        (MlsContent::Message(_), Some(encryption)) => {
            check_message_epoch(encryption, payload.epoch)
        }
    }
}

/// Returns whether a body has plaintext content.
///
/// URIs of the cluster's own assets do not count as plaintext. Clients encrypt an asset's bytes,
/// but the cluster needs the asset's id for access control.
fn has_plaintext(body: &Body) -> bool {
    let Body { text, client_timestamp: _, attachment, attachment_uris, .. } = body;
    let Body { reply_to, thread, mentions, encrypted: _, .. } = body;
    !text.is_empty()
        || (*attachment && attachment_uris.is_empty())
        || !attachment_uris.iter().all(|uri| matches!(AssetId::from_path(uri), Some(Ok(_))))
        || reply_to.or(*thread).is_some()
        || !mentions.is_empty()
        || body.mention_all
        || body.link_preview.is_some()
        || body.custom.is_some()
        || body.system
}

fn check_message_epoch(encryption: &EncryptionState, epoch: Epoch) -> Result<(), Refusal> {
    if encryption.rekey_due() {
        return Err(Refusal::RekeyDue);
    }
    if (encryption.oldest..=encryption.epoch).contains(&epoch) {
        Ok(())
    } else {
        Err(Refusal::StaleEpoch { epoch: encryption.epoch })
    }
}

fn check_handshake(
    conversation: &Conversation,
    sender: &UserId,
    epoch: Epoch,
    handshake: &Handshake,
) -> Result<(), Refusal> {
    let head = &conversation.head;
    let (current, removal) = match &head.encryption {
        Some(encryption) => (encryption.epoch, encryption.removal),
        None => (Epoch(0), last_possible_removal(head)),
    };
    if epoch != current {
        return Err(Refusal::StaleEpoch { epoch: current });
    }
    if head.encryption.is_none() {
        check_first_handshake(conversation, sender)?;
    }
    planted::bug!(StaleMembersAccepted => return Ok(()));
    if (removal..=head.last_change).contains(&handshake.change) {
        Ok(())
    } else {
        Err(Refusal::StaleMembers { change: head.last_change })
    }
}

/// Checks the handshake that turns encryption on. Its sender must have the permission to encrypt,
/// and the group must be within the member limit for encrypted groups.
///
/// Nobody has that permission in a channel.
fn check_first_handshake(conversation: &Conversation, sender: &UserId) -> Result<(), Refusal> {
    conversation.authorize(sender, Permission::Encrypt)?;
    if conversation.members.len() > ENCRYPTED_MEMBERS_MAX {
        Err(Refusal::TooManyMembers { limit: ENCRYPTED_MEMBERS_MAX as u64 })
    } else {
        Ok(())
    }
}

/// Returns the number of the last change that may have removed a member.
///
/// An unencrypted conversation does not track which changes were removals. For a group, this
/// function therefore returns the last change of any kind.
fn last_possible_removal(head: &ConversationHead) -> ChangeNumber {
    match head.kind {
        ConversationKind::Group { .. } => head.last_change,
        ConversationKind::Direct { .. } => ChangeNumber(0),
    }
}

/// Starts the next epoch after a handshake was accepted.
pub(super) fn advance_epoch(head: &mut ConversationHead) {
    let epoch = head.encryption.map_or(Epoch(0), |encryption| encryption.epoch).next();
    let window_start = Epoch((epoch.0 + 1).saturating_sub(EPOCHS_ACCEPTED));
    head.encryption = Some(match head.encryption {
        None => EncryptionState { epoch, oldest: epoch, removal: last_possible_removal(head) },
        Some(before) => {
            EncryptionState { epoch, oldest: before.oldest.max(window_start), ..before }
        }
    });
}

/// Marks the conversation as needing new keys. Call it when the conversation's last change removed
/// a member.
pub(super) fn require_rekey(head: &mut ConversationHead) {
    let removal = head.last_change;
    if let Some(encryption) = &mut head.encryption {
        encryption.removal = removal;
        planted::bug!(PreRemovalKeysAccepted => return);
        encryption.oldest = encryption.epoch.next();
    }
}

/// Asserts that each epoch is started by exactly one handshake and that a stored message belongs to
/// an accepted epoch.
pub(super) fn assert_transition(
    before: Option<EncryptionState>,
    after: Option<EncryptionState>,
    sent: Option<&Body>,
) {
    let epoch = |encryption: Option<EncryptionState>| encryption.map_or(Epoch(0), |it| it.epoch);
    let payload = sent.and_then(|body| body.encrypted.as_deref());
    let is_handshake = payload.is_some_and(|payload| payload.handshake().is_some());
    let expected = if is_handshake { epoch(before).next() } else { epoch(before) };
    assert_eq!(epoch(after), expected, "exactly the handshakes advance the epoch");
    assert!(before.is_none() || after.is_some(), "encryption is never turned off");
    match (payload, before) {
        (Some(payload), _) if is_handshake => {
            assert_eq!(payload.epoch, epoch(before), "a handshake is from the current epoch");
        }
        (Some(payload), Some(before)) => {
            assert!(before.oldest <= payload.epoch && payload.epoch <= before.epoch);
        }
        (Some(_), None) => unreachable!("an unencrypted conversation refuses encrypted messages"),
        (None, before) => {
            assert!(sent.is_none() || before.is_none(), "no plaintext once encrypted")
        }
    }
}
