//! The end-to-end encryption status of a received message.
//!
//! A decrypted message has its plaintext in the body, like a message that was never encrypted.
//! [`EncryptionStatus::of`] distinguishes the two.
//!
//! The status is encoded in the body's `sealed` field, which no longer holds ciphertext after
//! processing. For a decrypted message, the field names the signer. For a failure, it holds one
//! byte that gives the reason. A processed handshake lists the devices that it added in the body's
//! `custom` field. [`sanitize_frame`] prevents a node from forging any of these.

use bytes::Bytes;
use chat::{DeviceId, UserId};
use proto::frame::ServerFrame;
use proto::frames::{self, SignerCheck, sealed::Content};
use serde::{Deserialize, Serialize};

/// Whether a message was end-to-end encrypted, and whether this device could decrypt it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncryptionStatus {
    /// The message is not end-to-end encrypted, so the cluster can read it. If the conversation is
    /// encrypted, the message was sent before encryption began.
    Plaintext,
    /// The device named as the sender encrypted the message for the members, and this device
    /// decrypted it. The body holds the plaintext.
    Decrypted,
    /// An MLS handshake, which changes the conversation's keys. It has no content to display, apart
    /// from its [new devices](NewDevice::announced_by).
    Handshake,
    /// An encrypted edit of an earlier message, or a reaction to one. The client applies the edit
    /// or reaction to the earlier message. The relation itself must not be displayed or counted as
    /// unread.
    Relation,
    /// This device cannot show the message, for the given reason. The body is empty.
    Unreadable(UnreadableReason),
}

/// Why this device cannot read a message.
///
/// With the reason [`NotAttempted`](Self::NotAttempted), the message may become readable later.
/// With any other reason it stays unreadable, unless the key backup has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnreadableReason {
    /// The message was sent before this device joined the MLS group.
    BeforeJoining,
    /// The device does not have the key: the message arrived too late, or it was decrypted earlier
    /// and is no longer stored.
    KeysUnavailable,
    /// The message could not be authenticated as coming from its claimed sender. It is corrupt,
    /// replayed or forged.
    AuthenticationFailed,
    /// The message arrived in plaintext in an encrypted conversation. Its content is withheld.
    UnexpectedPlaintext,
    /// The message is an invalid handshake, which broke the MLS group. The client re-establishes
    /// the group automatically; the application should show who sent it.
    InvalidHandshake,
    /// Decryption has not been attempted: the client has no MLS keys, or in-order delivery has not
    /// reached the message yet.
    NotAttempted,
}

/// A device that has joined an encrypted conversation and can read its later messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewDevice {
    /// The user that the device claims to belong to. The claim is not proven unless that user has
    /// been verified.
    pub user: UserId,
    /// The device.
    pub device: DeviceId,
}

impl NewDevice {
    /// Returns the devices that a delivered or stored handshake added. Empty for any other message.
    pub fn announced_by(message: &frames::Message) -> Vec<NewDevice> {
        match (EncryptionStatus::of(message), &message.body) {
            (EncryptionStatus::Handshake, Some(body)) => {
                proto::json::from_str(&body.custom).unwrap_or_default()
            }
            _ => Vec::new(),
        }
    }
}

impl EncryptionStatus {
    /// Returns the status of a message that the client delivered or stored.
    pub fn of(message: &frames::Message) -> EncryptionStatus {
        let Some(body) = &message.body else { return EncryptionStatus::Plaintext };
        let Some(sealed) = &body.sealed else { return EncryptionStatus::Plaintext };
        match &sealed.content {
            None | Some(Content::Signer(_)) if body.relation.is_some() => {
                EncryptionStatus::Relation
            }
            None | Some(Content::Signer(_)) => EncryptionStatus::Decrypted,
            Some(Content::Handshake(_)) => EncryptionStatus::Handshake,
            Some(Content::Message(bytes)) => EncryptionStatus::Unreadable(match bytes.as_ref() {
                [1] => UnreadableReason::BeforeJoining,
                [2] => UnreadableReason::KeysUnavailable,
                [3] => UnreadableReason::AuthenticationFailed,
                [4] => UnreadableReason::UnexpectedPlaintext,
                [5] => UnreadableReason::InvalidHandshake,
                _ => UnreadableReason::NotAttempted,
            }),
        }
    }

    /// Returns the device that signed a decrypted message. `None` if this device sent the message,
    /// or if the message was stored without its signer.
    pub fn signer(message: &frames::Message) -> Option<&frames::Signer> {
        match &message.body.as_ref()?.sealed.as_ref()?.content {
            Some(Content::Signer(signer)) => Some(signer),
            _ => None,
        }
    }

    /// Whether the message claims to be from a verified contact or from this user, but was written
    /// by a device that the claimed sender is not known to have approved.
    ///
    /// A node can create such a device, so **do not treat the message as coming from the claimed
    /// sender.**
    pub fn is_from_unapproved_device(message: &frames::Message) -> bool {
        EncryptionStatus::signer(message).is_some_and(|it| it.check() == SignerCheck::Unapproved)
    }

    /// Whether the message is an edit or a reaction, which must not be displayed or counted as
    /// unread.
    ///
    /// If this device lacks the keys for the message, the sender's `silent` flag is the only
    /// indication.
    pub fn is_edit_or_reaction(message: &frames::Message) -> bool {
        let sealed = message.body.as_ref().and_then(|body| body.sealed.as_ref());
        match EncryptionStatus::of(message) {
            EncryptionStatus::Relation => true,
            EncryptionStatus::Unreadable(
                UnreadableReason::BeforeJoining
                | UnreadableReason::KeysUnavailable
                | UnreadableReason::NotAttempted,
            ) => sealed.is_some_and(|sealed| sealed.silent),
            _ => false,
        }
    }
}

/// Whether the message was deleted for everyone.
pub fn is_deleted(message: &frames::Message) -> bool {
    message.state.as_ref().is_some_and(|state| state.deleted)
}

/// Whether the message is a handshake that the user must see, because it added devices or was
/// invalid. These marks are set locally by this device, so a node cannot forge them.
pub fn is_notice(message: &frames::Message) -> bool {
    EncryptionStatus::of(message)
        == EncryptionStatus::Unreadable(UnreadableReason::InvalidHandshake)
        || !NewDevice::announced_by(message).is_empty()
}

fn reason_code(reason: UnreadableReason) -> &'static [u8] {
    match reason {
        UnreadableReason::BeforeJoining => &[1],
        UnreadableReason::KeysUnavailable => &[2],
        UnreadableReason::AuthenticationFailed => &[3],
        UnreadableReason::UnexpectedPlaintext => &[4],
        UnreadableReason::InvalidHandshake => &[5],
        UnreadableReason::NotAttempted => &[],
    }
}

/// Returns an empty body that is marked as unreadable.
pub fn unreadable_body(epoch: u64, reason: UnreadableReason) -> frames::MessageBody {
    with_status(
        frames::MessageBody::default(),
        epoch,
        Some(Content::Message(Bytes::from_static(reason_code(reason)))),
    )
}

/// Validates a decrypted body.
///
/// Encrypted content nested inside the body is ignored. So is the flag that marks a system message,
/// because the cluster could not check that flag inside a ciphertext.
pub fn validate_plaintext(body: frames::MessageBody) -> Option<frames::MessageBody> {
    let mut body = frames::MessageBody { sealed: None, system: false, ..body };
    // Enforce the limits on attachments here. The cluster cannot do so, because it cannot count the
    // attachments inside a ciphertext.
    body.attachment_uris.truncate(chat::limits::ATTACHMENTS_MAX);
    body.attachments.truncate(chat::limits::ATTACHMENTS_MAX);
    body.mentions.truncate(chat::limits::MENTIONS_MAX);
    body.link_preview.take_if(|preview| {
        preview.url.len() > chat::limits::PREVIEW_URL_BYTES_MAX
            || preview.title.len().max(preview.description.len())
                > chat::limits::PREVIEW_TEXT_BYTES_MAX
            || preview.image.len() > chat::limits::PREVIEW_IMAGE_BYTES_MAX
    });
    let (body, relation) = proto::frame::split_relation(body).ok()?;
    Some(frames::MessageBody { relation, ..frames::MessageBody::from(body) })
}

/// Marks a plaintext body as decrypted, without a signer.
pub fn decrypted_body(epoch: u64, body: frames::MessageBody) -> frames::MessageBody {
    signed_body(epoch, body, None)
}

/// Marks a plaintext body as decrypted, and records the device that signed it.
pub fn signed_body(
    epoch: u64,
    body: frames::MessageBody,
    signer: Option<frames::Signer>,
) -> frames::MessageBody {
    with_status(body, epoch, signer.map(Content::Signer))
}

/// Returns the body of a processed handshake, without the MLS messages, which are no longer needed.
pub fn processed_handshake_body(epoch: u64, added: &[NewDevice]) -> frames::MessageBody {
    let what = Content::Handshake(frames::Handshake::default());
    let custom = match added {
        [] => String::new(),
        _ => serde_json::to_string(added).expect("ids are valid JSON"),
    };
    with_status(frames::MessageBody { custom, ..frames::MessageBody::default() }, epoch, Some(what))
}

fn with_status(
    body: frames::MessageBody,
    epoch: u64,
    content: Option<Content>,
) -> frames::MessageBody {
    frames::MessageBody { sealed: Some(frames::Sealed { epoch, content, silent: false }), ..body }
}

/// Sets the sender's `silent` flag on a body that was not decrypted.
pub fn with_silent(mut body: frames::MessageBody, silent: bool) -> frames::MessageBody {
    if let Some(sealed) = &mut body.sealed {
        sealed.silent = silent;
    }
    body
}

/// Ranks how far this device has processed a message. When the store gets two copies, it retains
/// the body with the higher rank, so ciphertext from a node never overwrites decrypted content.
pub fn processing_rank(message: &frames::Message) -> u8 {
    let sealed = message.body.as_ref().and_then(|body| body.sealed.as_ref());
    let processed = Some(Content::Handshake(frames::Handshake::default()));
    match EncryptionStatus::of(message) {
        EncryptionStatus::Decrypted | EncryptionStatus::Relation => 2,
        EncryptionStatus::Unreadable(UnreadableReason::NotAttempted)
        | EncryptionStatus::Plaintext => 0,
        EncryptionStatus::Unreadable(_) => 1,
        EncryptionStatus::Handshake => {
            u8::from(sealed.is_some_and(|sealed| sealed.content == processed))
        }
    }
}

/// Reduces an encrypted message to its ciphertext and timestamp. If the message imitates a status
/// marker, it is marked as having failed authentication.
fn sanitize_message(message: &mut frames::Message) {
    let Some(body) = &mut message.body else { return };
    let Some(sealed) = body.sealed.take() else { return };
    let client_timestamp = std::mem::take(&mut body.client_timestamp);
    let what = match sealed.content {
        // A status marker is one byte long, and every valid MLS message is longer. So a longer
        // payload cannot be mistaken for a marker, and is kept.
        Some(Content::Message(bytes)) if bytes.len() > 1 => Some(Content::Message(bytes)),
        Some(Content::Handshake(handshake)) => Some(Content::Handshake(handshake)),
        _ => Some(Content::Message(Bytes::from_static(reason_code(
            UnreadableReason::AuthenticationFailed,
        )))),
    };
    let empty = frames::MessageBody { client_timestamp, ..frames::MessageBody::default() };
    *body = with_silent(with_status(empty, sealed.epoch, what), sealed.silent);
    clear_edits_and_reactions(message);
}

/// Drops the edits and reactions that a node reports for a message. They cannot be genuine, because
/// the cluster accepts no plaintext edits or reactions once a conversation is encrypted.
pub fn clear_edits_and_reactions(message: &mut frames::Message) {
    if let Some(state) = &mut message.state {
        state.edits = 0;
        state.edited_at_ms = 0;
        state.reactions.clear();
    }
}

/// Strips from a node's frame the status markers that only this device may set, and any plaintext
/// that accompanies a ciphertext.
pub fn sanitize_frame(frame: &mut ServerFrame) {
    match frame {
        ServerFrame::Deliver(deliver) => deliver.messages.iter_mut().for_each(sanitize_message),
        ServerFrame::HistoryPage(page) => page.messages.iter_mut().for_each(sanitize_message),
        _ => {}
    }
}
