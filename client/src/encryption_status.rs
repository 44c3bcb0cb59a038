//! The end-to-end encryption status of a received message.
//!
//! A decrypted message has its plaintext in the body like any other; [`EncryptionStatus::of`] tells
//! them apart. The status is encoded in the body's `sealed` field, which no longer holds ciphertext
//! after processing: it is empty for a decrypted message, and one byte gives the reason for a
//! failure. [`sanitize_frame`] prevents a node from forging either.

use bytes::Bytes;
use proto::frame::ServerFrame;
use proto::frames::{self, sealed::Content};

/// Whether a message was end-to-end encrypted, and whether this device could decrypt it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncryptionStatus {
    /// Not end-to-end encrypted, so the cluster can read it. In an encrypted conversation, the
    /// message predates the encryption.
    Plaintext,
    /// Encrypted for the members by the device named as its sender, and decrypted here. The body
    /// holds the plaintext.
    Decrypted,
    /// An MLS handshake, which changes the conversation's keys. It has no content to display.
    Handshake,
    /// This device cannot show the message, for the given reason. The body is empty.
    Unreadable(UnreadableReason),
}

/// Why this device cannot read a message. Except for [`NotAttempted`](Self::NotAttempted), the
/// reason is permanent.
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

impl EncryptionStatus {
    /// Returns the status of a message that the client delivered or stored.
    pub fn of(message: &frames::Message) -> EncryptionStatus {
        let sealed = message.body.as_ref().and_then(|body| body.sealed.as_ref());
        let Some(sealed) = sealed else { return EncryptionStatus::Plaintext };
        match &sealed.content {
            None => EncryptionStatus::Decrypted,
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
#[cfg(feature = "mls")]
pub(crate) fn unreadable_body(epoch: u64, reason: UnreadableReason) -> frames::MessageBody {
    with_status(
        frames::MessageBody::default(),
        epoch,
        Some(Content::Message(Bytes::from_static(reason_code(reason)))),
    )
}

/// Marks a plaintext body as decrypted.
pub(crate) fn decrypted_body(epoch: u64, body: frames::MessageBody) -> frames::MessageBody {
    with_status(body, epoch, None)
}

/// Returns the body of a processed handshake, without the MLS messages, which are no longer needed.
#[cfg(feature = "mls")]
pub(crate) fn processed_handshake_body(epoch: u64) -> frames::MessageBody {
    let what = Content::Handshake(frames::Handshake::default());
    with_status(frames::MessageBody::default(), epoch, Some(what))
}

fn with_status(
    body: frames::MessageBody,
    epoch: u64,
    content: Option<Content>,
) -> frames::MessageBody {
    frames::MessageBody { sealed: Some(frames::Sealed { epoch, content }), ..body }
}

/// Ranks how far this device has processed a message. Of two copies the store retains the body with
/// the higher rank, so ciphertext from a node never overwrites decrypted content.
pub(crate) fn processing_rank(message: &frames::Message) -> u8 {
    let sealed = message.body.as_ref().and_then(|body| body.sealed.as_ref());
    let processed = Some(Content::Handshake(frames::Handshake::default()));
    match EncryptionStatus::of(message) {
        EncryptionStatus::Decrypted => 2,
        EncryptionStatus::Unreadable(UnreadableReason::NotAttempted)
        | EncryptionStatus::Plaintext => 0,
        EncryptionStatus::Unreadable(_) => 1,
        EncryptionStatus::Handshake => {
            u8::from(sealed.is_some_and(|sealed| sealed.content == processed))
        }
    }
}

/// Reduces an encrypted message to its ciphertext and timestamp, and marks one that imitates a
/// status marker as failing authentication.
fn sanitize_message(message: &mut frames::Message) {
    let Some(body) = &mut message.body else { return };
    let Some(sealed) = body.sealed.take() else { return };
    let client_timestamp = std::mem::take(&mut body.client_timestamp);
    let what = match sealed.content {
        // A valid MLS message is longer than the one-byte status marker.
        Some(Content::Message(bytes)) if bytes.len() > 1 => Some(Content::Message(bytes)),
        Some(Content::Handshake(handshake)) => Some(Content::Handshake(handshake)),
        _ => Some(Content::Message(Bytes::from_static(reason_code(
            UnreadableReason::AuthenticationFailed,
        )))),
    };
    let empty = frames::MessageBody { client_timestamp, ..frames::MessageBody::default() };
    *body = with_status(empty, sealed.epoch, what);
}

/// Strips from a node's frame the status markers that only this device may set, and any plaintext
/// that accompanies a ciphertext.
pub(crate) fn sanitize_frame(frame: &mut ServerFrame) {
    match frame {
        ServerFrame::Deliver(deliver) => deliver.messages.iter_mut().for_each(sanitize_message),
        ServerFrame::HistoryPage(page) => page.messages.iter_mut().for_each(sanitize_message),
        _ => {}
    }
}
