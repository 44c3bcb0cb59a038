//! Represents an edit or a reaction as a message body, so that it can wait in the Rust client's
//! outbox until it is encrypted.

use chat::{Body, MlsContent};
use prost::Message as _;
use proto::frames::{self, Relation};

/// Returns the body that represents a relation (an edit or a reaction) in the outbox.
///
/// [`Body`] has no field for a relation, so the relation is kept in the field for the ciphertext
/// until the message is encrypted.
pub fn outgoing_body(relation: &Relation, text: String) -> Body {
    let content = MlsContent::Message(relation.encode_to_vec());
    let payload = chat::EncryptedPayload { epoch: chat::Epoch(0), content, silent: true };
    Body { text, encrypted: Some(payload.into()), ..Body::default() }
}

/// Returns the relation of a body in the outbox, if it has one.
pub fn outgoing_relation(body: &Body) -> Option<Relation> {
    let payload = body.encrypted.as_ref().filter(|payload| payload.silent)?;
    let MlsContent::Message(bytes) = &payload.content else { return None };
    Relation::decode(bytes.as_slice()).ok()
}

/// Converts a body in the outbox to the content that the conversation's members will see.
pub fn outgoing_content(body: Body) -> frames::MessageBody {
    let relation = outgoing_relation(&body);
    let content = frames::MessageBody::from(body);
    match relation {
        Some(_) => frames::MessageBody { relation, sealed: None, ..content },
        None => content,
    }
}
