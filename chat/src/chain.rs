//! The hash chain of a conversation. Each message's chain value covers that message and, through
//! the previous value, every earlier one. A client that stores one value can verify that history
//! was not rewritten, and two replicas that disagree about a value have diverged.
//!
//! The canonical form follows. All integers are big-endian; `str(x)` is the length of `x` in bytes
//! as a `u64`, then its bytes, in UTF-8 if it is text.
//!
//! ```text
//! common(body) = str(text) u8(attachment) u64(number of uris) str(uri)*
//! hash(body)   = SHA-256( "synod/body/1" common(body) )
//! hash(body)   = SHA-256( "synod/body/2" common(body) u64(reply to) u64(thread)
//!                         u64(number of mentions) str(mention)* )
//!                                                      if it has a reply, thread or mention
//! hash(body)   = SHA-256( "synod/body/3" common(body) u64(epoch) u8(1) str(message) )
//!                                                      if it is an encrypted message
//! hash(body)   = SHA-256( "synod/body/3" common(body) u64(epoch) u8(2) str(commit) str(welcome)
//!                         str(group info) u64(change) )
//!                                                      if it is a handshake
//! hash(body)   = SHA-256( "synod/body/4" common(body) u64(reply to) u64(thread)
//!                         u64(number of mentions) str(mention)* u8(system) str(custom) )
//!                                                      if it has custom data or is a system message
//! hash(body)   = SHA-256( "synod/body/5" common(body) u64(reply to) u64(thread)
//!                         u64(number of mentions) str(mention)* u8(system) str(custom)
//!                         u8(mention all) str(url) str(title) str(description) str(image) )
//!                                                      if it mentions all or has a link preview
//! digest(body) = SHA-256( "synod/salted/1" salt[16] hash(body)[32] )
//! chain(0)     = 32 bytes of zero
//! chain(seq)   = SHA-256( "synod/chain/2" chain(seq - 1) conversation[16] u64(seq) str(sender)
//!                         u64(device) u64(order) str(message_id) u64(at) str(client_timestamp)
//!                         digest(body)[32] )
//! ```
//!
//! The digest and the chain value outlive the content. The random [`Salt`] is erased with the
//! content, so neither can be used to confirm a guess at it (decision 0050). The unsalted hash is
//! never served: it identifies retries, and is not stored either. It excludes the
//! client's timestamp, because a retry may carry a new one.
//!
//! Every field is length-prefixed or has a fixed length, so two different messages never have the
//! same form. The form must never change; a new form needs a new domain prefix.

use crate::change::{MessageEdit, MessageOp, MetadataEdit};
use crate::digest::{Chain, Digest, Salt};
use crate::message::{Body, Message};
use crate::mls::{EncryptedPayload, MlsContent};
use crate::number::Seq;
use crate::sha256::Sha256;

impl Chain {
    /// Returns the chain value after `message`, given that `self` is the value before it. The
    /// message's own `chain` field is ignored.
    #[must_use]
    pub fn extend(&self, message: &Message) -> Self {
        self.extend_with_digest(message, &message.digest())
    }

    /// Like [`Chain::extend`], but takes the salted digest so that the body is hashed only once.
    pub(crate) fn extend_with_digest(&self, message: &Message, digest: &Digest) -> Self {
        let mut hash = Sha256::new();
        hash.update(b"synod/chain/2");
        hash.update(self.0);
        hash.update(message.conversation.as_bytes());
        hash.update(message.seq.0.to_be_bytes());
        hash_str(&mut hash, message.sender.as_str());
        hash.update(message.device.0.to_be_bytes());
        hash.update(message.order.0.to_be_bytes());
        hash_str(&mut hash, message.message_id.as_str());
        hash.update(message.at.0.to_be_bytes());
        hash_str(&mut hash, &message.body.client_timestamp);
        hash.update(digest.0);
        Self(hash.finalize())
    }
}

impl Body {
    /// Returns the hash by which bodies are compared.
    ///
    /// It covers the text, attachments, references, mentions, link preview, custom data, system
    /// flag and encrypted payload, but not the client's timestamp or the salt.
    ///
    /// The hash is unsalted, so anyone who has it could confirm a guess at the content. It must
    /// therefore not be sent to clients, nor kept after the content is erased. [`Message::digest`]
    /// returns the salted form.
    pub fn digest(&self) -> Digest {
        Digest::from_body(self)
    }
}

impl Message {
    /// Returns the salted digest of the original content, whether or not that has been erased.
    pub fn digest(&self) -> Digest {
        self.erased.unwrap_or_else(|| self.body.digest().salted(&self.body.salt))
    }
}

impl Digest {
    /// The salted digest of an edit's content.
    pub(crate) fn from_edit(edit: &MessageEdit, salt: &Salt) -> Self {
        let MetadataEdit { custom, mentions } = &edit.metadata;
        let mut hash = Sha256::new().chain_update(b"synod/edit/2");
        hash.update([edit.text.is_some(), custom.is_some(), mentions.is_some()].map(u8::from));
        hash_str(&mut hash, edit.text.as_deref().unwrap_or_default());
        hash_str(&mut hash, custom.iter().flatten().next().map_or("", |custom| custom.as_str()));
        mentions.iter().flatten().for_each(|user| hash_str(&mut hash, user.as_str()));
        Self(hash.finalize()).salted(salt)
    }

    /// Computes the unsalted hash of a body: `hash(body)` in the canonical form.
    pub fn from_body(body: &Body) -> Self {
        let has_references =
            body.reply_to.is_some() || body.thread.is_some() || !body.mentions.is_empty();
        let needs_form_5 = body.mention_all || body.link_preview.is_some();
        let has_extensions = body.custom.is_some() || body.system || needs_form_5;
        let mut hash = Sha256::new();
        hash.update(match (&body.encrypted, has_references) {
            (Some(_), _) => b"synod/body/3",
            (None, _) if needs_form_5 => b"synod/body/5",
            (None, _) if has_extensions => b"synod/body/4",
            (None, true) => b"synod/body/2",
            (None, false) => b"synod/body/1",
        });
        hash_str(&mut hash, &body.text);
        hash.update([u8::from(body.attachment)]);
        hash.update((body.attachment_uris.len() as u64).to_be_bytes());
        for uri in &body.attachment_uris {
            hash_str(&mut hash, uri);
        }
        if let Some(payload) = &body.encrypted {
            hash_encrypted(&mut hash, payload);
        } else if has_references || has_extensions {
            hash.update(body.reply_to.unwrap_or_default().0.to_be_bytes());
            hash.update(body.thread.unwrap_or_default().0.to_be_bytes());
            hash.update((body.mentions.len() as u64).to_be_bytes());
            body.mentions.iter().for_each(|mention| hash_str(&mut hash, mention.as_str()));
            if has_extensions {
                hash.update([u8::from(body.system)]);
                hash_str(&mut hash, body.custom.as_ref().map_or("", |custom| custom.as_str()));
            }
            if needs_form_5 {
                hash.update([u8::from(body.mention_all)]);
                let preview = body.link_preview.clone().unwrap_or_default();
                for text in [&preview.url, &preview.title, &preview.description] {
                    hash_str(&mut hash, text);
                }
                hash.update((preview.image.len() as u64).to_be_bytes());
                hash.update(&preview.image);
            }
        }
        Self(hash.finalize())
    }

    /// Computes the digest that identifies retries of an edit, deletion or reaction. The content of
    /// an edit is not hashed.
    ///
    /// The digest of a reaction must not be stored, because it could be used to confirm a guess at
    /// the reaction.
    pub fn from_op(seq: Seq, op: &MessageOp) -> Self {
        let (kind, reaction) = match op {
            MessageOp::Edit(_) => (1, ""),
            MessageOp::Delete => (2, ""),
            MessageOp::React(reaction) => (3, reaction.as_str()),
            MessageOp::Pin(true) => (4, ""),
            MessageOp::Pin(false) => (5, ""),
        };
        let mut hash = Sha256::new();
        hash.update(b"synod/wish/1");
        hash.update(seq.0.to_be_bytes());
        hash.update([kind]);
        hash_str(&mut hash, reaction);
        Self(hash.finalize())
    }
}

fn hash_encrypted(hash: &mut Sha256, payload: &EncryptedPayload) {
    hash.update(payload.epoch.0.to_be_bytes());
    match &payload.content {
        MlsContent::Message(message) => {
            hash.update([1]);
            hash_bytes(hash, message);
        }
        MlsContent::Handshake(handshake) => {
            hash.update([2]);
            hash_bytes(hash, &handshake.commit);
            hash_bytes(hash, &handshake.welcome);
            hash_bytes(hash, &handshake.group_info);
            hash.update(handshake.change.0.to_be_bytes());
        }
    }
}

fn hash_str(hash: &mut Sha256, text: &str) {
    hash_bytes(hash, text.as_bytes());
}

fn hash_bytes(hash: &mut Sha256, bytes: &[u8]) {
    hash.update((bytes.len() as u64).to_be_bytes());
    hash.update(bytes);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        ChangeNumber, ConversationId, DeviceId, Epoch, Handshake, MessageId, OrderNumber, Seq,
        Timestamp, UserId,
    };

    fn message() -> Message {
        let user = |name| UserId::parse(name).expect("valid");
        Message {
            conversation: ConversationId::direct(&user("alice"), &user("bob")),
            seq: Seq(1),
            sender: user("alice"),
            device: DeviceId(7),
            order: OrderNumber(1),
            message_id: MessageId::parse("m1").expect("valid"),
            at: Timestamp(1000),
            body: Body {
                text: "hello".to_owned(),
                client_timestamp: "10:00".to_owned(),
                attachment: true,
                attachment_uris: vec!["/a".to_owned(), "/b".to_owned()],
                salt: Salt([9; 16]),
                ..Body::default()
            },
            chain: Chain::default(),
            erased: None,
        }
    }

    /// The expected values were computed by an independent implementation of the canonical form.
    /// Clients use the canonical form to verify histories, so it must never change.
    #[test]
    fn canonical_form_matches_golden_values() {
        let message = message();
        let digest = "c68d19d08506857b83503897525340d9d9d4cd19d397eaacb5f8269c83ef3ad6";
        let chain = "33c3befabadae1c4ff20c3e7ebc6c3e274b046c6fa528f9ec81e743252c447b9";
        let salted = "d07e4d493eac169da3b3119843d27e3211511db6b8ef37f60239c53a9726e32e";
        assert_eq!(message.body.digest().to_string(), digest);
        assert_eq!(message.digest().to_string(), salted);
        assert_eq!(Chain::default().extend(&message).to_string(), chain);
    }

    #[test]
    fn encrypted_canonical_form_matches_golden_values() {
        let digest = |content| {
            let encrypted =
                Some(Arc::new(EncryptedPayload { epoch: Epoch(3), content, silent: false }));
            Body { encrypted, ..Body::default() }.digest().to_string()
        };
        let handshake = Handshake {
            commit: b"commit".to_vec(),
            welcome: b"welcome".to_vec(),
            group_info: b"info".to_vec(),
            change: ChangeNumber(9),
        };
        let message = "ea76ebf427dd678aede67fceaa2114d48131f30d5798f72cb5658c6867d085a5";
        let keys = "39ac4a9b9f7c8bda6811de9f0009f18908ffbddeea8a5899040ca32764e99c5f";
        assert_eq!(digest(MlsContent::Message(b"secret".to_vec())), message);
        assert_eq!(digest(MlsContent::Handshake(handshake)), keys);
    }

    #[test]
    fn custom_canonical_form_matches_golden_value() {
        let custom = crate::CustomData::parse(r#"{"a":1}"#).ok();
        let body = Body { custom, system: true, ..Body::default() };
        assert_eq!(
            body.digest().to_string(),
            "b06ea220f7d712d5db89c1d34522922fc5c0e237cff7d118ab4750ad01e0d1b5"
        );
    }

    #[test]
    fn body_digest_ignores_client_timestamp_and_salt() {
        let mut retry = message().body;
        retry.client_timestamp = "10:01".to_owned();
        retry.salt = Salt([8; 16]);
        assert_eq!(retry.digest(), message().body.digest());
        retry.text.push('!');
        assert_ne!(retry.digest(), message().body.digest());
    }

    #[test]
    fn erasing_a_message_preserves_its_chain_value() {
        let mut erased = message();
        let message = message();
        erased.erased = Some(message.digest());
        erased.body =
            Body { client_timestamp: message.body.client_timestamp.clone(), ..Body::default() };
        assert_eq!(Chain::default().extend(&erased), Chain::default().extend(&message));
    }

    #[test]
    fn chain_covers_every_field() {
        let chain = Chain::default().extend(&message());
        let changes: [fn(&mut Message); 20] = [
            |m| m.conversation = ConversationId::direct(&m.sender, &m.sender),
            |m| m.seq = Seq(2),
            |m| m.sender = UserId::parse("bob").expect("valid"),
            |m| m.device = DeviceId(8),
            |m| m.order = OrderNumber(2),
            |m| m.message_id = MessageId::parse("m2").expect("valid"),
            |m| m.at = Timestamp(1001),
            |m| m.body.text.push('!'),
            |m| m.body.client_timestamp.push('!'),
            |m| m.body.attachment = false,
            |m| m.body.salt = Salt([8; 16]),
            |m| m.body.attachment_uris = vec!["/a/b".to_owned()],
            |m| m.body.attachment_uris = vec!["/a".to_owned(), "/".to_owned(), "b".to_owned()],
            |m| m.body.reply_to = Some(Seq(1)),
            |m| m.body.thread = Some(Seq(1)),
            |m| m.body.system = true,
            |m| m.body.custom = crate::CustomData::parse("{}").ok(),
            |m| m.body.mentions = [m.sender.clone()].into(),
            |m| {
                let content = MlsContent::Message(Vec::new());
                m.body.encrypted =
                    Some(Arc::new(EncryptedPayload { epoch: Epoch(0), content, silent: false }));
            },
            |m| m.erased = Some(Digest([0; 32])),
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let mut other = message();
            change(&mut other);
            assert_ne!(Chain::default().extend(&other), chain, "change {number}");
        }
        assert_ne!(chain.extend(&message()), chain, "the previous chain value is covered");
    }
}
