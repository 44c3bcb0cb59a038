//! Builds bodies of encrypted messages for tests. They are arbitrary bytes in MLS framing, because
//! a node checks only the framing.

use bytes::Bytes;
use chat::{ConversationId, Epoch, Handshake, MlsContent};
use harness::mls_framing;
use proto::frames::{MessageBody, Sealed, sealed};

fn encrypted_body(epoch: u64, content: sealed::Content) -> MessageBody {
    MessageBody {
        sealed: Some(Sealed { epoch, content: Some(content), silent: false }),
        ..MessageBody::default()
    }
}

/// Builds an encrypted message for `epoch`, with `bytes` as its ciphertext.
#[must_use]
pub fn ciphertext_body(epoch: u64, bytes: &str) -> MessageBody {
    encrypted_body(epoch, sealed::Content::Message(Bytes::copy_from_slice(bytes.as_bytes())))
}

/// Builds a handshake (an MLS key change) that ends `epoch`. The sender claims to know the group's
/// membership as of change number `change`.
#[must_use]
pub fn key_change_body(id: ConversationId, epoch: u64, change: u64, label: &str) -> MessageBody {
    handshake_body(epoch, mls_framing::handshake(id, epoch, change, label.as_bytes()))
}

/// Builds a message body that carries an arbitrary `handshake` and claims to end `epoch`.
#[must_use]
pub fn handshake_body(epoch: u64, handshake: Handshake) -> MessageBody {
    let sealed = chat::EncryptedPayload {
        epoch: Epoch(epoch),
        content: MlsContent::Handshake(handshake),
        silent: false,
    };
    MessageBody { sealed: Some(sealed.into()), ..MessageBody::default() }
}
