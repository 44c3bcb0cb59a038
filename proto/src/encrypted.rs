//! Conversions of end-to-end encrypted message content to and from protobuf. The MLS payloads are
//! opaque here.

use std::sync::Arc;

use chat::{ChangeNumber, EncryptedPayload, Epoch, Handshake, MlsContent};

use crate::{DecodeError, frames, wire};

/// Validates and converts the encrypted content of a message body.
pub(crate) fn from_wire(sealed: frames::Sealed) -> Result<Arc<EncryptedPayload>, DecodeError> {
    use frames::sealed::Content;
    let content = match sealed.content.ok_or_else(|| DecodeError::missing("body.sealed.content"))? {
        Content::Message(message) => MlsContent::Message(message.into()),
        Content::Handshake(handshake) => MlsContent::Handshake(Handshake {
            commit: handshake.commit.into(),
            welcome: handshake.welcome.into(),
            group_info: handshake.group_info.into(),
            change: ChangeNumber(handshake.change),
        }),
        // `Signer` content exists only in a client's local store, so it is invalid here.
        Content::Signer(_) => return Err(DecodeError::missing("body.sealed.content")),
    };
    Ok(Arc::new(EncryptedPayload { epoch: Epoch(sealed.epoch), content, silent: sealed.silent }))
}

/// Writes the fields of a [`frames::Sealed`] without an intermediate copy.
pub(crate) fn write(out: &mut Vec<u8>, sealed: &EncryptedPayload) {
    wire::uint64(out, 1, sealed.epoch.0);
    match &sealed.content {
        MlsContent::Message(message) => wire::bytes_always(out, 2, message),
        MlsContent::Handshake(handshake) => wire::nested(out, 3, |out| {
            wire::bytes(out, 1, &handshake.commit);
            wire::bytes(out, 2, &handshake.welcome);
            wire::bytes(out, 3, &handshake.group_info);
            wire::uint64(out, 4, handshake.change.0);
        }),
    }
    wire::boolean(out, 4, sealed.silent);
}

impl From<EncryptedPayload> for frames::Sealed {
    fn from(sealed: EncryptedPayload) -> frames::Sealed {
        use frames::sealed::Content;
        let content = match sealed.content {
            MlsContent::Message(message) => Content::Message(message.into()),
            MlsContent::Handshake(handshake) => Content::Handshake(frames::Handshake {
                commit: handshake.commit.into(),
                welcome: handshake.welcome.into(),
                group_info: handshake.group_info.into(),
                change: handshake.change.0,
            }),
        };
        frames::Sealed { epoch: sealed.epoch.0, content: Some(content), silent: sealed.silent }
    }
}
