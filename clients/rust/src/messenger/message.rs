//! The messages that an application writes and reads, and their conversion from and to the protocol.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chat::{Body, ConversationId, MessageId, Seq, UserId, limits};
use e2ee::status::is_deleted;
use proto::frames;
use proto::time::parse_rfc3339;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::peer::{Address, parse_custom, parse_seq, parse_users};
use super::{Attachment, MediaInfo, NewFile, Peer, Result, SynodError};
use crate::store::{ConversationProgress, OutboxMessage};
use crate::{EncryptionStatus, UnreadableReason};

/// The field of a message's custom data that is `true` if the message was forwarded.
pub(super) const FORWARDED_FIELD: &str = "synod.forwarded";

/// A message to send. It needs a text, a file or custom data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NewMessage {
    /// Up to 64 KiB. The web client shows it as Markdown.
    pub text: String,
    /// Up to 32 files. They are copied before the call returns, and uploaded in the background. In an
    /// encrypted conversation, each is encrypted with a key of its own.
    pub files: Vec<NewFile>,
    /// The seq of the message that this one answers.
    pub reply_to: Option<u64>,
    /// The seq of the first message of the thread that this one belongs to.
    pub thread: Option<u64>,
    /// The ids of up to 64 users whom the message mentions. By convention the text has `@id` for
    /// each.
    pub mentions: Vec<String>,
    /// Mentions every member of a group. It needs the capability `mention_all`.
    pub mentions_all: bool,
    /// Describes a page that the text links to. `Messages::preview_link` makes one.
    pub link_preview: Option<LinkPreview>,
    /// The application's own data: the JSON text of an object, of up to 8 KiB.
    pub custom: Option<String>,
    /// An id that makes sending idempotent: the cluster stores only one message for each device and
    /// id. If it is not set, the client chooses one.
    pub message_id: Option<String>,
}

/// A preview of a web page that a message links to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkPreview {
    /// The page's address. The sender chose it, so check its scheme before you open it.
    pub url: String,
    /// Up to 512 bytes. It may be empty.
    pub title: String,
    /// Up to 512 bytes. It may be empty.
    pub description: String,
    /// A PNG, JPEG or WebP image of up to 8 KiB.
    pub image: Option<Vec<u8>>,
}

/// A message that the cluster has stored, with its edits and reactions applied.
#[derive(Debug, Clone, PartialEq)]
pub struct Message {
    /// Its conversation.
    pub peer: Peer,
    /// The id of the message's conversation. Push notifications use the same id.
    pub conversation_id: String,
    /// Its position in the conversation, counted from 1. It never changes.
    ///
    /// The seqs in a timeline can have gaps, because key changes and encrypted edits and reactions
    /// also take a seq but are not shown.
    pub seq: u64,
    /// The id that its sender gave it.
    pub message_id: String,
    /// The id of the user who sent it.
    pub sender: String,
    /// Whether this user sent the message, from any of their devices.
    pub is_own: bool,
    /// When the cluster stored it, in Unix milliseconds.
    pub sent_at_ms: u64,
    /// Its current text. Empty if it was deleted or cannot be decrypted.
    pub text: String,
    /// Its files.
    pub attachments: Vec<Attachment>,
    /// The seq of the message that it answers.
    pub reply_to: Option<u64>,
    /// The seq of the first message of its thread.
    pub thread: Option<u64>,
    /// If this message starts a thread, the number of messages in that thread, as far as this
    /// device knows.
    pub reply_count: u64,
    /// The ids of the users whom it mentions.
    pub mentions: Vec<String>,
    /// Whether it mentions every member.
    pub mentions_all: bool,
    /// The sender's description of a linked page.
    pub link_preview: Option<LinkPreview>,
    /// The application's own data, as the JSON text of an object.
    pub custom: Option<String>,
    /// The reactions to it, one for each user at most.
    pub reactions: Vec<Reaction>,
    /// Whether the application's backend wrote it as a notice.
    pub is_system: bool,
    /// Whether its sender has labelled it as forwarded.
    pub is_forwarded: bool,
    /// Whether it was edited.
    pub is_edited: bool,
    /// Whether it was deleted.
    pub is_deleted: bool,
    /// Whether it is pinned. Only a timeline and `Messages::pinned` set this.
    pub is_pinned: bool,
    /// The delivery status of this user's own message. Not set for the messages of others.
    pub delivery: Option<Delivery>,
    /// Whether it was encrypted, and whether this device could read it.
    pub encryption: MessageEncryption,
}

/// One user's reaction to a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reaction {
    /// Who has reacted.
    pub user_id: String,
    /// Usually an emoji.
    pub text: String,
}

/// The delivery status of this user's own message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// A quorum of nodes has stored it.
    Sent,
    /// A device of every other member has received it.
    Delivered,
    /// Every other member has read it.
    Read,
}

/// Whether a message was encrypted end to end, and why this device cannot read it, if it cannot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageEncryption {
    /// The message was not encrypted.
    ///
    /// In an encrypted conversation, such a message appears to be from before encryption was turned
    /// on. Nothing proves that, so the application should show it as unencrypted.
    Plaintext,
    /// It was encrypted, and this device has decrypted it.
    Decrypted,
    /// The message was decrypted, but it comes from a device that its sender, a verified contact,
    /// has not approved. Show a warning with the message.
    UnapprovedDevice,
    /// The message will be decrypted once the messages before it have arrived.
    Waiting,
    /// It was sent before this device had the conversation's keys. The key backup may supply its
    /// content.
    BeforeJoining,
    /// This device no longer has the keys for it. The key backup may supply its content.
    KeysUnavailable,
    /// It could not be authenticated as coming from its claimed sender.
    AuthenticationFailed,
    /// It should have been encrypted but was not, so its content is withheld.
    UnexpectedPlaintext,
    /// It is an invalid MLS handshake (a change of the conversation's keys). The keys are replaced
    /// automatically.
    InvalidHandshake,
}

/// A message written on this device that the cluster has not stored.
#[derive(Debug, Clone, PartialEq)]
pub struct PendingMessage {
    /// The id to pass to `Messages::retry` and `Messages::discard`.
    pub message_id: String,
    /// When it was written, by this device's clock, in Unix milliseconds.
    pub written_at_ms: u64,
    /// Its text.
    pub text: String,
    /// Its files, and how far they are uploaded.
    pub files: Vec<PendingFile>,
    /// The seq of the message that it answers.
    pub reply_to: Option<u64>,
    /// The seq of the first message of its thread.
    pub thread: Option<u64>,
    /// The application's own data, as JSON text.
    pub custom: Option<String>,
    /// Why the message was refused. If this is not set, the client is still sending the message.
    pub failure: Option<Failure>,
}

/// A file of a message that is not sent yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingFile {
    /// The name that the recipients will see.
    pub name: String,
    /// Its media type, such as `image/jpeg`.
    pub media_type: String,
    /// Its size in bytes.
    pub size: u64,
    /// How many bytes have been uploaded to the cluster.
    pub uploaded: u64,
    /// The path of the client's copy of the file, which can be used to show a preview. The copy is
    /// deleted once all files of the message are uploaded.
    pub path: Option<String>,
    /// Its dimensions or duration.
    pub media: MediaInfo,
}

/// Why a message was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// A stable name, such as `blocked` or `too_large`.
    pub code: String,
    /// An explanation in English.
    pub detail: String,
}

impl From<&SynodError> for Failure {
    fn from(error: &SynodError) -> Failure {
        match error.clone() {
            SynodError::Refused { code, detail } => Failure { code, detail },
            other => Failure { code: "internal".to_owned(), detail: other.to_string() },
        }
    }
}

impl NewMessage {
    /// Returns a message that has only a text.
    pub fn text(text: impl Into<String>) -> NewMessage {
        NewMessage { text: text.into(), ..NewMessage::default() }
    }

    /// Checks the message, and returns its body without the files.
    pub(super) fn to_body(&self) -> Result<Body> {
        let preview = self.link_preview.clone().unwrap_or_default();
        let sizes = [
            ("text", self.text.len(), limits::TEXT_BYTES_MAX, "bytes"),
            ("files", self.files.len(), limits::ATTACHMENTS_MAX, "files"),
            ("mentions", self.mentions.len(), limits::MENTIONS_MAX, "users"),
            ("link_preview.url", preview.url.len(), limits::PREVIEW_URL_BYTES_MAX, "bytes"),
            ("link_preview.title", preview.title.len(), limits::PREVIEW_TEXT_BYTES_MAX, "bytes"),
            (
                "link_preview.description",
                preview.description.len(),
                limits::PREVIEW_TEXT_BYTES_MAX,
                "bytes",
            ),
            (
                "link_preview.image",
                preview.image.map_or(0, |it| it.len()),
                limits::PREVIEW_IMAGE_BYTES_MAX,
                "bytes",
            ),
        ];
        if let Some((field, _, max, unit)) = sizes.iter().find(|(_, size, max, _)| size > max) {
            return Err(SynodError::invalid(field, format!("may have at most {max} {unit}")));
        }
        let to_stored = |LinkPreview { url, title, description, image }| {
            Box::new(chat::LinkPreview {
                url,
                title,
                description,
                image: image.unwrap_or_default(),
            })
        };
        Ok(Body {
            text: self.text.clone(),
            reply_to: self.reply_to.map(|seq| parse_seq("reply_to", seq)).transpose()?,
            thread: self.thread.map(|seq| parse_seq("thread", seq)).transpose()?,
            mentions: parse_users::<BTreeSet<_>>("mentions", &self.mentions)?,
            mention_all: self.mentions_all,
            link_preview: self.link_preview.clone().map(to_stored),
            custom: parse_custom(self.custom.as_deref())?,
            ..Body::default()
        })
    }

    /// Returns the message's id, and chooses one first if it has none.
    pub(super) fn assign_id(&mut self) -> Result<MessageId> {
        let id = self.message_id.get_or_insert_with(|| crate::new_message_id().to_string());
        MessageId::parse(id).map_err(|error| SynodError::invalid("message_id", error))
    }
}

impl MessageEncryption {
    /// Returns the encryption state of a protocol message, or `None` if the message is not shown
    /// because it is an MLS handshake or an encrypted edit or reaction.
    pub fn of(message: &frames::Message) -> Option<MessageEncryption> {
        Some(match EncryptionStatus::of(message) {
            _ if EncryptionStatus::is_edit_or_reaction(message) => return None,
            EncryptionStatus::Handshake | EncryptionStatus::Relation => return None,
            EncryptionStatus::Plaintext => Self::Plaintext,
            EncryptionStatus::Decrypted if EncryptionStatus::is_from_unapproved_device(message) => {
                Self::UnapprovedDevice
            }
            EncryptionStatus::Decrypted => Self::Decrypted,
            EncryptionStatus::Unreadable(reason) => match reason {
                UnreadableReason::NotAttempted => Self::Waiting,
                UnreadableReason::BeforeJoining => Self::BeforeJoining,
                UnreadableReason::KeysUnavailable => Self::KeysUnavailable,
                UnreadableReason::AuthenticationFailed => Self::AuthenticationFailed,
                UnreadableReason::UnexpectedPlaintext => Self::UnexpectedPlaintext,
                UnreadableReason::InvalidHandshake => Self::InvalidHandshake,
            },
        })
    }

    /// Whether this device can show the message's content.
    pub fn is_readable(self) -> bool {
        matches!(self, Self::Plaintext | Self::Decrypted | Self::UnapprovedDevice)
    }
}

impl Message {
    /// Converts a protocol message. Returns `None` for a message that is not shown.
    pub(super) fn new(
        me: &UserId,
        address: &Address,
        message: &frames::Message,
    ) -> Option<Message> {
        let encryption = MessageEncryption::of(message)?;
        let body = message.body.clone().unwrap_or_default();
        let state = message.state.clone().unwrap_or_default();
        let is_own = message.sender == me.as_str();
        let reaction = |it: frames::Reaction| Reaction { user_id: it.user, text: it.text };
        let custom = Some(body.custom.clone()).filter(|json| !json.is_empty());
        Some(Message {
            peer: address.peer.clone(),
            conversation_id: address.id.to_string(),
            seq: message.seq,
            message_id: message.message_id.clone(),
            sender: message.sender.clone(),
            is_own,
            sent_at_ms: message.at_ms,
            attachments: Attachment::all_of(&body),
            text: body.text,
            reply_to: Some(body.reply_to).filter(|seq| *seq > 0),
            thread: Some(body.thread).filter(|seq| *seq > 0),
            reply_count: state.replies,
            mentions: body.mentions,
            mentions_all: body.mention_all,
            link_preview: body.link_preview.map(LinkPreview::from),
            is_forwarded: custom_fields(custom.as_deref()).get(FORWARDED_FIELD)
                == Some(&true.into()),
            custom,
            reactions: state.reactions.into_iter().map(reaction).collect(),
            is_system: body.system,
            is_edited: state.edits > 0,
            is_deleted: is_deleted(message),
            is_pinned: false,
            delivery: is_own.then_some(Delivery::Sent),
            encryption,
        })
    }

    /// Updates the message's status from the conversation's cursors. `decrypted_up_to` is the
    /// result of `Core::decrypted_up_to`.
    pub(super) fn with_progress(
        mut self,
        progress: &ConversationProgress,
        decrypted_up_to: Option<Seq>,
    ) -> Message {
        let seq = Seq(self.seq);
        let (delivered, read) = progress.status;
        if self.is_own && seq <= read && !progress.unreadable.contains(seq) {
            self.delivery = Some(Delivery::Read);
        } else if self.is_own && seq <= delivered {
            self.delivery = Some(Delivery::Delivered);
        }
        // Messages are decrypted in order as they are delivered. If delivery has already passed
        // this message and it is still not decrypted, it was never encrypted for this device.
        if self.encryption == MessageEncryption::Waiting
            && decrypted_up_to.is_none_or(|it| seq <= it)
        {
            self.encryption = MessageEncryption::BeforeJoining;
        }
        self
    }

    /// Whether the message is of a kind that adds to the unread count. The user's own messages and
    /// deleted messages do not.
    pub(super) fn is_countable(&self) -> bool {
        !self.is_own && !self.is_deleted
    }

    pub(super) fn mentions_user(&self, user: &UserId) -> bool {
        self.mentions_all || self.mentions.iter().any(|id| id == user.as_str())
    }
}

impl From<frames::LinkPreview> for LinkPreview {
    fn from(frames::LinkPreview { url, title, description, image }: frames::LinkPreview) -> Self {
        LinkPreview { url, title, description, image: (!image.is_empty()).then(|| image.into()) }
    }
}

impl PendingMessage {
    /// Converts a message in the outbox. Returns `None` for an encrypted edit or reaction.
    pub(super) fn of_outbox(send: &OutboxMessage, failure: Option<Failure>) -> Option<Self> {
        if send.relation().is_some() {
            return None;
        }
        let body = frames::MessageBody::from(send.request.body.clone());
        let uploaded = |file: Attachment| PendingFile {
            name: file.name,
            media_type: file.media_type,
            size: file.size.unwrap_or(0),
            uploaded: file.size.unwrap_or(0),
            path: None,
            media: file.media,
        };
        let message_id = send.request.message_id.to_string();
        Some(PendingMessage {
            written_at_ms: written_at_ms(&message_id),
            message_id,
            files: Attachment::all_of(&body).into_iter().map(uploaded).collect(),
            text: body.text,
            reply_to: Some(body.reply_to).filter(|seq| *seq > 0),
            thread: Some(body.thread).filter(|seq| *seq > 0),
            custom: Some(body.custom).filter(|json| !json.is_empty()),
            failure,
        })
    }
}

/// Returns the timestamp in a message id, if the id is a version 7 UUID as the client generates
/// them. Returns 0 for any other id.
pub(super) fn written_at_ms(message_id: &str) -> u64 {
    let is_uuid = message_id.len() == 32 && message_id.as_bytes()[12] == b'7';
    let time = message_id.get(..12).filter(|_| is_uuid);
    time.and_then(|time| u64::from_str_radix(time, 16).ok()).unwrap_or(0)
}

pub(super) fn custom_fields(json: Option<&str>) -> Map<String, Value> {
    match json.map(proto::json::from_str) {
        Some(Ok(proto::json::AnyValue(Value::Object(fields)))) => fields,
        _ => Map::new(),
    }
}

pub(super) fn link_preview_of_rest(
    preview: api_types::link_previews::LinkPreview,
) -> frames::LinkPreview {
    let image = preview.image.as_ref().and_then(|url| url.split_once(";base64,"));
    frames::LinkPreview {
        image: image.map(|(_, data)| decode_base64(data)).unwrap_or_default(),
        url: preview.url,
        title: preview.title.unwrap_or_default(),
        description: preview.description.unwrap_or_default(),
    }
}

fn decode_base64(text: &str) -> Bytes {
    STANDARD.decode(text).unwrap_or_default().into()
}

/// Converts a message from the REST API to a protocol message. The REST form does not name the
/// sender's device.
///
/// Any decryption status markers are removed, as they are from every message that comes from a
/// node.
pub(super) fn frame_of_rest(
    id: ConversationId,
    message: api_types::messages::Message,
) -> frames::Message {
    let seq_of = |id: Option<api_types::scalars::CanonicalId>| {
        id.and_then(|id| id.parse::<chat::CanonicalId>().ok()).map_or(0, |id| id.seq.0)
    };
    let file = |file: api_types::assets::Attachment| {
        let asset = chat::AssetId::from_path(&file.uri)?.ok()?;
        Some(
            chat::Attachment {
                asset,
                name: file.name,
                media_type: file.media_type,
                size: file.size,
            }
            .into(),
        )
    };
    let reaction = |it: api_types::messages::Reaction| frames::Reaction {
        user: it.user_id.0,
        text: it.reaction,
        change: 0,
    };
    let body = frames::MessageBody {
        text: message.message_text,
        attachment_uris: message.attachment_uri,
        attachments: message.attachments.into_iter().filter_map(file).collect(),
        reply_to: seq_of(message.reply_to),
        thread: seq_of(message.thread_id),
        mentions: message.mentions.into_iter().flatten().map(|name| name.0).collect(),
        mention_all: message.mention_all == Some(true),
        custom: message.custom.map(|custom| custom.0).unwrap_or_default(),
        system: message.system == Some(true),
        link_preview: message.link_preview.map(link_preview_of_rest),
        sealed: message.sealed.map(sealed_of_rest),
        ..frames::MessageBody::default()
    };
    let state = frames::MessageState {
        edits: u32::from(message.edited == Some(true)),
        deleted: message.deleted == Some(true),
        reactions: message.reactions.into_iter().flatten().map(reaction).collect(),
        replies: message.reply_count.unwrap_or(0),
        ..frames::MessageState::default()
    };
    let converted = frames::Message {
        conversation: Bytes::copy_from_slice(id.as_bytes()),
        seq: message.sequence,
        sender: message.sender_id.0,
        receiver: message.receiver_id.map(|name| name.0).unwrap_or_default(),
        group: message.group_id.map(|name| name.0).unwrap_or_default(),
        message_id: message.message_id,
        at_ms: parse_rfc3339(&message.server_timestamp).unwrap_or_default().0,
        body: Some(body),
        state: Some(state),
        ..frames::Message::default()
    };
    let deliver = frames::Deliver { messages: vec![converted], catching_up: false };
    let mut frame = proto::frame::ServerFrame::Deliver(deliver);
    e2ee::status::sanitize_frame(&mut frame);
    match frame {
        proto::frame::ServerFrame::Deliver(mut deliver) => deliver.messages.remove(0),
        _ => unreachable!("sanitizing keeps the kind of a frame"),
    }
}

fn sealed_of_rest(sealed: api_types::encryption::EncryptedContent) -> frames::Sealed {
    use frames::sealed::Content;
    let content = match sealed.handshake {
        Some(handshake) => Content::Handshake(frames::Handshake {
            commit: decode_base64(&handshake.commit),
            welcome: decode_base64(&handshake.welcome),
            group_info: decode_base64(&handshake.group_info),
            change: handshake.change,
        }),
        None => Content::Message(decode_base64(sealed.message.as_deref().unwrap_or_default())),
    };
    frames::Sealed {
        epoch: sealed.epoch,
        content: Some(content),
        silent: sealed.silent == Some(true),
    }
}
