//! Field-level conversions between the generated protobuf types and the types of `chat`.
//!
//! The validating functions take the name of the field to report in a [`DecodeError`]. None of them
//! panics.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chat::{
    AssetId, Body, Chain, ConversationId, DeviceId, Digest, GroupId, ListTarget, MessageId,
    OrderNumber, Salt, Seq, UserId,
};

use crate::{DecodeError, encrypted, frames};

pub(crate) fn user(field: &'static str, text: &str) -> Result<UserId, DecodeError> {
    UserId::parse(text).map_err(DecodeError::for_field(field))
}

pub(crate) fn group(field: &'static str, text: &str) -> Result<GroupId, DecodeError> {
    GroupId::parse(text).map_err(DecodeError::for_field(field))
}

pub(crate) fn message_id(field: &'static str, text: &str) -> Result<MessageId, DecodeError> {
    MessageId::parse(text).map_err(DecodeError::for_field(field))
}

pub(crate) fn conversation(
    field: &'static str,
    bytes: &[u8],
) -> Result<ConversationId, DecodeError> {
    ConversationId::from_bytes(bytes).map_err(DecodeError::for_field(field))
}

pub(crate) fn asset(field: &'static str, bytes: &[u8]) -> Result<AssetId, DecodeError> {
    AssetId::from_bytes(bytes).map_err(DecodeError::for_field(field))
}

pub(crate) fn digest(field: &'static str, bytes: &[u8]) -> Result<Digest, DecodeError> {
    array(field, bytes).map(Digest)
}

/// Parses a digest. An empty field means `None`.
pub(crate) fn optional_digest(
    field: &'static str,
    bytes: &[u8],
) -> Result<Option<Digest>, DecodeError> {
    if bytes.is_empty() { Ok(None) } else { digest(field, bytes).map(Some) }
}

pub(crate) fn chain(field: &'static str, bytes: &[u8]) -> Result<Chain, DecodeError> {
    array(field, bytes).map(Chain)
}

/// Validates that `from..end` is a non-empty range of existing slots.
pub(crate) fn slots(field: &'static str, from: u32, end: u32) -> Result<Range<u16>, DecodeError> {
    match (u16::try_from(from), u16::try_from(end)) {
        (Ok(from), Ok(end)) if from < end && end <= chat::SLOTS => Ok(from..end),
        _ => Err(DecodeError::new(field, format!("invalid slot range {from}..{end}"))),
    }
}

/// Parses a device id. Rejects 0, which is how protobuf decodes a missing id.
pub(crate) fn device(field: &'static str, number: u64) -> Result<DeviceId, DecodeError> {
    if number == 0 { Err(DecodeError::missing(field)) } else { Ok(DeviceId(number)) }
}

/// Parses an order number. 0 means that the sender does not number its messages.
pub(crate) fn order(number: u64) -> Option<OrderNumber> {
    (number != 0).then_some(OrderNumber(number))
}

pub(crate) fn body(
    field: &'static str,
    body: Option<frames::MessageBody>,
) -> Result<Body, DecodeError> {
    let body = body.ok_or_else(|| DecodeError::missing(field))?;
    let mentions = body.mentions.iter().map(|name| user("body.mentions", name));
    Ok(Body {
        mentions: mentions.collect::<Result<_, _>>()?,
        text: body.text,
        client_timestamp: body.client_timestamp,
        attachment: body.attachment,
        attachment_uris: body.attachment_uris,
        attachments: body.attachments.into_iter().map(attachment).collect::<Result<_, _>>()?,
        reply_to: optional_seq(body.reply_to),
        thread: optional_seq(body.thread),
        custom: custom_field("body.custom", &body.custom)?,
        system: body.system,
        mention_all: body.mention_all,
        link_preview: body.link_preview.map(|preview| Box::new(preview.into())),
        encrypted: body.sealed.map(encrypted::from_wire).transpose()?,
        salt: Salt::default(),
    })
}

/// Parses the application's data. An empty field means `None`.
pub(crate) fn custom_field(
    field: &'static str,
    text: &str,
) -> Result<Option<chat::CustomData>, DecodeError> {
    let custom = (!text.is_empty()).then(|| chat::CustomData::parse_stored(text));
    custom.transpose().map_err(DecodeError::for_field(field))
}

/// Returns the text that encodes `custom`, or an empty string if there is no custom data.
/// [`custom_field`] is the inverse.
pub(crate) fn custom_text(custom: Option<&chat::CustomData>) -> &str {
    custom.map_or("", chat::CustomData::as_str)
}

fn attachment(file: frames::Attachment) -> Result<chat::Attachment, DecodeError> {
    let asset = asset("body.attachments", &file.asset)?;
    Ok(chat::Attachment { asset, name: file.name, media_type: file.media_type, size: file.size })
}

/// Parses a body together with its salt, which is a separate field. An empty `salt` means none.
pub(crate) fn salted_body(
    field: &'static str,
    content: Option<frames::MessageBody>,
    salt: &[u8],
) -> Result<Body, DecodeError> {
    let salt = match salt {
        [] => Salt::default(),
        salt => Salt(salt.try_into().map_err(|_| DecodeError::new("salt", "expected 16 bytes"))?),
    };
    Ok(Body { salt, ..body(field, content)? })
}

/// Returns the `salt` field that [`salted_body`] parses.
pub(crate) fn salt_bytes(salt: &Salt) -> &[u8] {
    if *salt == Salt::default() { &[] } else { &salt.0 }
}

/// Parses a seq. 0 means `None`.
fn optional_seq(number: u64) -> Option<Seq> {
    (number != 0).then_some(Seq(number))
}

/// Parses the target of a conversation list entry. Exactly one of `peer` and `group_id` must be
/// non-empty.
pub(crate) fn list_target(
    field: &'static str,
    peer: &str,
    group_id: &str,
) -> Result<ListTarget, DecodeError> {
    match (peer, group_id) {
        ("", "") => Err(DecodeError::missing(field)),
        (peer, "") => user(field, peer).map(ListTarget::Peer),
        ("", group_id) => group(field, group_id).map(ListTarget::Group),
        _ => Err(DecodeError::new(field, "only one of peer and group may be set")),
    }
}

/// Returns the `(peer, group)` fields that [`list_target`] parses.
pub(crate) fn list_target_fields(to: &ListTarget) -> (String, String) {
    match to {
        ListTarget::Peer(peer) => (peer.as_str().to_owned(), String::new()),
        ListTarget::Group(group) => (String::new(), group.as_str().to_owned()),
    }
}

pub(crate) fn conversation_bytes(id: ConversationId) -> Bytes {
    Bytes::copy_from_slice(id.as_bytes())
}

fn array(field: &'static str, bytes: &[u8]) -> Result<[u8; 32], DecodeError> {
    bytes.try_into().map_err(|_| DecodeError::new(field, "expected 32 bytes"))
}

impl From<chat::Attachment> for frames::Attachment {
    fn from(file: chat::Attachment) -> Self {
        let asset = Bytes::copy_from_slice(file.asset.as_bytes());
        Self { asset, name: file.name, media_type: file.media_type, size: file.size }
    }
}

impl From<frames::LinkPreview> for chat::LinkPreview {
    fn from(preview: frames::LinkPreview) -> Self {
        let frames::LinkPreview { url, title, description, image } = preview;
        Self { url, title, description, image: image.into() }
    }
}

impl From<chat::LinkPreview> for frames::LinkPreview {
    fn from(preview: chat::LinkPreview) -> Self {
        let chat::LinkPreview { url, title, description, image } = preview;
        Self { url, title, description, image: image.into() }
    }
}

impl From<Body> for frames::MessageBody {
    fn from(body: Body) -> frames::MessageBody {
        frames::MessageBody {
            text: body.text,
            client_timestamp: body.client_timestamp,
            attachment: body.attachment,
            attachment_uris: body.attachment_uris,
            attachments: body.attachments.into_iter().map(Into::into).collect(),
            reply_to: body.reply_to.unwrap_or_default().0,
            thread: body.thread.unwrap_or_default().0,
            mentions: body.mentions.iter().map(|user| user.as_str().to_owned()).collect(),
            custom: custom_text(body.custom.as_ref()).to_owned(),
            system: body.system,
            relation: None,
            mention_all: body.mention_all,
            link_preview: body.link_preview.map(|preview| (*preview).into()),
            sealed: body.encrypted.map(|sealed| Arc::unwrap_or_clone(sealed).into()),
        }
    }
}

/// Returns the value of the `issuer` field for an account's origin. The field is empty unless the
/// account was created through an external token issuer.
pub(crate) fn issuer_field(origin: &chat::AccountOrigin) -> String {
    match origin {
        chat::AccountOrigin::Password | chat::AccountOrigin::Backend => String::new(),
        chat::AccountOrigin::Issuer(issuer) => issuer.clone(),
    }
}

impl From<&chat::IssuerName> for crate::rows::IssuerName {
    fn from(claim: &chat::IssuerName) -> Self {
        Self { name: claim.name.clone(), issued_at_ms: claim.issued_at.0 }
    }
}

impl From<crate::rows::IssuerName> for chat::IssuerName {
    fn from(claim: crate::rows::IssuerName) -> Self {
        Self { name: claim.name, issued_at: chat::Timestamp(claim.issued_at_ms) }
    }
}

/// Converts the encoded fields `issuer` and `provisioned` to an account's origin.
pub(crate) fn account_origin(issuer: String, provisioned: bool) -> chat::AccountOrigin {
    if !issuer.is_empty() {
        chat::AccountOrigin::Issuer(issuer)
    } else if provisioned {
        chat::AccountOrigin::Backend
    } else {
        chat::AccountOrigin::Password
    }
}

/// Converts a channel's `members_post` flag to the rule for who may post in the channel.
pub(crate) fn posting(members_post: bool) -> chat::Posting {
    if members_post { chat::Posting::Members } else { chat::Posting::Admins }
}

/// Encodes the hash of a user. `None` is encoded as an empty byte string.
pub(crate) fn user_hash_bytes(hash: Option<chat::UserHash>) -> Bytes {
    hash.map(|hash| Bytes::copy_from_slice(&hash.to_bytes())).unwrap_or_default()
}

/// The inverse of [`user_hash_bytes`].
pub(crate) fn user_hash(
    field: &'static str,
    bytes: &[u8],
) -> Result<Option<chat::UserHash>, DecodeError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let bytes = bytes.try_into().map_err(|_| DecodeError::new(field, "a hash has six bytes"))?;
    Ok(Some(chat::UserHash::from_bytes(bytes)))
}
