//! Decides what a device shows of the messages, and of the changes such as edits and reactions,
//! that a node delivers.
//!
//! `docs/design/encryption.md` explains encryption and verification with an example.

use std::time::Duration;

use chat::{ConversationId, DeviceId, GroupId, Handshake, UserId};
use proto::frame::SendTarget;
use proto::frames::{self, change_kind, sealed::Content};
use sha2::{Digest as _, Sha256};

use crate::group_state::MlsEntry;
use crate::metadata::MembershipState;
use crate::status::{self, EncryptionStatus, UnreadableReason};
use crate::{DeviceIdentity, Keyring, KeysError, NewDevice, SHOWN_PREFIX, digests};

/// The result of processing a delivered message, which tells the caller what to store and show.
#[derive(Debug)]
pub enum Received {
    /// The message is plaintext, which is allowed at its position in the conversation.
    Plaintext,
    /// The message is plaintext, and its seq is before the start of encryption. However, a node has
    /// since rewritten the conversation's history, so the device cannot trust that seq.
    ///
    /// Keep the message as history, but do not present its content as new.
    RewrittenPlaintext,
    /// The caller must replace the message's body with this one. It is the plaintext, or a marker
    /// for a handshake or an unreadable message. See [`EncryptionStatus`].
    NewBody(Box<frames::MessageBody>),
    /// This device sent the message itself or has processed it before, so the store already has the
    /// result.
    AlreadyDecrypted,
}

impl Keyring {
    /// Processes the next message of a conversation. Messages must be passed in order, after
    /// [`status::sanitize_frame`].
    pub fn receive(&mut self, now: Duration, message: &frames::Message) -> Received {
        let id = ConversationId::from_bytes(&message.conversation);
        let (Ok(id), Some(body)) = (id, &message.body) else { return Received::Plaintext };
        let Some(sealed) = &body.sealed else {
            return self.receive_plaintext(id, message);
        };
        let recipient = self.reply_target(id, message);
        let group = self.groups.get_mut(id);
        recipient.iter().for_each(|to| group.set_recipient(to));
        if !group.mark_processed(message.seq) {
            return Received::AlreadyDecrypted;
        }
        let sender = UserId::parse(&message.sender).ok().filter(|_| recipient.is_some());
        let sender = sender.map(|user| DeviceIdentity { user, device: DeviceId(message.device) });
        let is_own = sender.as_ref() == Some(self.device.identity());
        let epoch = sealed.epoch;
        let decrypted = match (&sealed.content, sender) {
            (Some(Content::Handshake(handshake)), _) => {
                if is_own {
                    // This is the device's own handshake. It can be delivered before the cluster's
                    // response to the send arrives, so treat the delivery as proof that it was
                    // accepted. An error can be ignored, because the device then joins the group
                    // again.
                    let _ = self.on_handshake_accepted(id, &message.message_id, message.seq);
                }
                let body = self.receive_handshake(now, id, message.seq, epoch, handshake);
                return Received::NewBody(body.into());
            }
            _ if is_own => return Received::AlreadyDecrypted,
            (Some(Content::Message(ciphertext)), Some(sender)) => {
                self.decrypt(id, &sender, &message.message_id, epoch, ciphertext)
            }
            _ => Err(UnreadableReason::AuthenticationFailed),
        };
        let body = match decrypted {
            Ok((body, signer)) => status::signed_body(epoch, body, Some(signer)),
            Err(reason) => {
                status::with_silent(status::unreadable_body(epoch, reason), sealed.silent)
            }
        };
        Received::NewBody(body.into())
    }

    fn receive_plaintext(&self, id: ConversationId, message: &frames::Message) -> Received {
        if status::is_deleted(message) {
            Received::Plaintext
        } else if self.is_encrypted_at(id, message.seq) {
            let hidden = status::unreadable_body(0, UnreadableReason::UnexpectedPlaintext);
            Received::NewBody(hidden.into())
        } else if self.groups.get(id).was_rewritten_while_encrypted() {
            Received::RewrittenPlaintext
        } else {
            Received::Plaintext
        }
    }

    /// Returns the recipient for a reply to `message`: its group, or the other user of the direct
    /// conversation. Returns `None` if the conversation id `id` is not derived from that recipient.
    fn reply_target(&self, id: ConversationId, message: &frames::Message) -> Option<SendTarget> {
        let own = self.device.identity();
        let to = if !message.group.is_empty() {
            GroupId::parse(&message.group).ok().map(SendTarget::Group)
        } else if message.sender == own.user.as_str() {
            UserId::parse(&message.receiver).ok().map(SendTarget::Receiver)
        } else {
            UserId::parse(&message.sender).ok().map(SendTarget::Receiver)
        };
        to.filter(|to| own.reaches(to, id))
    }

    fn receive_handshake(
        &mut self,
        now: Duration,
        id: ConversationId,
        seq: u64,
        epoch: u64,
        handshake: &frames::Handshake,
    ) -> frames::MessageBody {
        let handshake = Handshake {
            commit: handshake.commit.to_vec(),
            welcome: handshake.welcome.to_vec(),
            group_info: handshake.group_info.to_vec(),
            change: chat::ChangeNumber(handshake.change),
        };
        match self.apply_handshake(now, id, seq, epoch, &handshake) {
            Err(KeysError::InvalidInput(_)) => {
                status::unreadable_body(epoch, UnreadableReason::InvalidHandshake)
            }
            // Any other error is caused by this device and not by the sender, so the handshake is
            // not reported as invalid.
            Ok(()) | Err(_) => status::processed_handshake_body(epoch, &self.take_new_devices(id)),
        }
    }

    /// Applies another device's handshake. If the result is `InvalidInput`, this device will reset
    /// the MLS group.
    pub(crate) fn apply_handshake(
        &mut self,
        now: Duration,
        id: ConversationId,
        seq: u64,
        epoch: u64,
        handshake: &Handshake,
    ) -> Result<(), KeysError> {
        // Check the leaves before applying the handshake. The handshake may remove an unapproved
        // leaf that no earlier check has seen, and the device would then never notice that leaf.
        self.check_leaves(id);
        self.infer_acceptance(id, epoch, MlsEntry::Commit(&handshake.commit))?;
        let group = self.groups.get_mut(id);
        let result = group.process_handshake(&mut self.device, seq, epoch, handshake);
        if group.membership() != MembershipState::Joined {
            self.work(id).defer(now);
        }
        for user in self.check_leaves(id) {
            self.lookups.on_handshake(&user);
        }
        self.note_activity(id);
        result
    }

    /// Decrypts a message, and returns its body with the device that signed it.
    pub(crate) fn decrypt(
        &mut self,
        id: ConversationId,
        sender: &DeviceIdentity,
        message_id: &str,
        epoch: u64,
        ciphertext: &[u8],
    ) -> Result<(frames::MessageBody, frames::Signer), UnreadableReason> {
        self.infer_acceptance(id, epoch, MlsEntry::Message(ciphertext))
            .map_err(|_| UnreadableReason::AuthenticationFailed)?;
        let group = self.groups.get_mut(id);
        let decrypted = group.decrypt(sender, message_id, epoch, ciphertext);
        if group.membership() != MembershipState::Joined {
            self.schedule(id);
        }
        let (body, sender_key) = decrypted?;
        let own = self.device.identity();
        let is_direct =
            self.trust.peer(id).is_some() || matches!(self.recipient(id), SendTarget::Receiver(_));
        if is_direct && sender.user != own.user && !own.is_direct_with(&sender.user, id) {
            return Err(UnreadableReason::AuthenticationFailed);
        }
        // Make sure that a message is shown only once. MLS rejects a repeated ciphertext, but that
        // is not enough. A node can tell the sender that its message was refused, so that the
        // sender encrypts it again, and then deliver both ciphertexts.
        let name = shown_name(sender, &sender_key, message_id);
        // A node can also withhold the ciphertext until the message has been restored from the key
        // backup. The message must not be shown twice in that case either.
        let restored = restored_name(sender.user.as_str(), message_id, &body.text);
        let is_stored = self.groups.is_stored(id, &name) || self.groups.is_stored(id, &restored);
        if is_stored || !self.newly_shown.insert((id, name)) {
            return Err(UnreadableReason::AuthenticationFailed);
        }
        Ok((body, self.check_sender(id, sender, sender_key)))
    }

    /// Returns the devices that handshakes have added to the conversation since the last call.
    pub fn take_new_devices(&mut self, id: ConversationId) -> Vec<NewDevice> {
        self.groups.get_mut(id).take_new_devices()
    }

    /// Returns the seq from which every message of the conversation must be encrypted.
    pub fn encrypted_from(&self, id: ConversationId) -> Option<u64> {
        self.groups.get(id).encrypted_from()
    }

    /// Whether a message at `seq` must be encrypted.
    pub fn is_encrypted_at(&self, id: ConversationId, seq: u64) -> bool {
        self.encrypted_from(id).is_some_and(|from| seq >= from)
    }

    /// Removes plaintext content from a message that should have been encrypted. Only a node can
    /// have written such content. Messages may be passed in any order.
    ///
    /// Call this for stored messages too. After the device stored a message, it may have learnt
    /// that encryption began earlier than it thought.
    pub fn hide_unexpected_plaintext(&self, message: &mut frames::Message) {
        let Ok(id) = ConversationId::from_bytes(&message.conversation) else { return };
        if EncryptionStatus::of(message) != EncryptionStatus::Plaintext
            || !self.is_encrypted_at(id, message.seq)
        {
            return;
        }
        status::clear_edits_and_reactions(message);
        message.body = Some(if status::is_deleted(message) {
            // The body is not authenticated. Clear it, because a node could otherwise get its own
            // content past this check by marking the message as deleted.
            frames::MessageBody::default()
        } else {
            status::unreadable_body(0, UnreadableReason::UnexpectedPlaintext)
        });
    }

    /// Processes a delivered change, and records added and removed members.
    ///
    /// Only a dishonest node delivers a plaintext edit of an encrypted message, or a plaintext
    /// reaction to one. This method clears the `kind` of such a change.
    pub fn receive_change(&mut self, change: &mut frames::Change) {
        let Ok(id) = ConversationId::from_bytes(&change.conversation) else { return };
        match change.kind.as_mut().and_then(|what| what.kind.as_mut()) {
            Some(change_kind::Kind::Edited(edited)) if self.is_encrypted_at(id, edited.seq) => {
                change.kind = None;
            }
            Some(change_kind::Kind::Reacted(reacted)) if self.is_encrypted_at(id, reacted.seq) => {
                change.kind = None;
            }
            Some(change_kind::Kind::Added(added)) => {
                self.on_members_changed(id, &added.members, true, change.number);
            }
            Some(change_kind::Kind::Removed(removed)) => {
                let users = std::slice::from_ref(&removed.member);
                self.on_members_changed(id, users, false, change.number);
            }
            _ => {}
        }
    }

    /// Notes that `users` were added to or removed from a chat group by change number `change`.
    pub fn on_members_changed(
        &mut self,
        id: ConversationId,
        users: &[String],
        are_members: bool,
        change: u64,
    ) {
        if self.groups.get(id).is_untracked() {
            return;
        }
        self.remember_warnings(id);
        self.groups.get_mut(id).apply_membership_change(users, are_members, change);
        let own = self.device.identity().user.as_str();
        if are_members && users.iter().any(|user| user == own) {
            // This device's own user was added to the group. The device may still have keys for the
            // group, or may have given up after a refusal from the cluster. Either would date from
            // an earlier membership. So check the epoch again, and retry if the device had given
            // up.
            self.check_epoch(id);
            if self.has_given_up(id) {
                self.work(id).retry_now();
            }
        }
    }
}

/// Returns the name of the secret which records that a message was shown.
///
/// The name is a hash that includes the sender's signature key. Otherwise an impostor could send a
/// message with the id of another device's message, and the real one would be rejected as a
/// duplicate.
fn shown_name(sender: &DeviceIdentity, key: &[u8], message_id: &str) -> Vec<u8> {
    record_name(&[&sender.to_bytes(), key, message_id.as_bytes()])
}

/// Like [`shown_name`], for a message from the key backup.
///
/// For the user's own messages, the backup does not say which device sent them. Two of the user's
/// devices may use the same message id, so the hash includes the text to tell their messages apart.
pub(crate) fn restored_name(user: &str, message_id: &str, text: &str) -> Vec<u8> {
    record_name(&[b"restored", user.as_bytes(), message_id.as_bytes(), text.as_bytes()])
}

fn record_name(parts: &[&[u8]]) -> Vec<u8> {
    let hash = Sha256::digest(digests::encode(parts));
    [&[SHOWN_PREFIX], &hash[..16]].concat()
}
