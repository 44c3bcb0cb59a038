//! Builds the preview of a message for a push notification. It is the same text that the web
//! client's conversation list shows.
//!
//! The conversation's shard makes a [`MessageSummary`], which refers to users by id. The pusher
//! then adds the users' names, because those are stored in other shards.

use std::collections::{BTreeMap, BTreeSet};

use chat::{Body, Message, MessagePatch, UserId};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use shard::read::attachments::{file_name, fragment_parameter};
use shard::read::query::Shards;
use unicode_segmentation::UnicodeSegmentation as _;

use super::markup::{self, Span};

/// The maximum number of characters in a preview. A preview of this length and two names of 256
/// bytes together fit in the 4 KiB that every push service accepts.
const PREVIEW_CHARS_MAX: usize = 140;

/// The kind of message that a preview describes, so that an app can describe it in its own words
/// and language.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum MessageKind {
    Text,
    File,
    Voice,
    System,
    Custom,
    Encrypted,
}

/// A preview that still has user ids in place of names.
#[derive(Serialize, Deserialize)]
pub(super) struct MessageSummary {
    sender: UserId,
    group_name: Option<String>,
    kind: MessageKind,
    spans: Vec<Span>,
}

/// The fields of a push payload that describe a message.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct MessagePreview {
    sender_id: String,
    pub(super) sender_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) group_name: Option<String>,
    pub(super) message_kind: MessageKind,
    /// The text to show as the preview. `None` if the message is encrypted or has only custom data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) preview: Option<String>,
}

impl MessageSummary {
    pub(super) fn new(message: Message, patch: MessagePatch, group_name: Option<String>) -> Self {
        let mut body = message.body;
        body.text = patch.text.unwrap_or(body.text);
        body.mentions = patch.metadata.mentions.unwrap_or(body.mentions);
        body.custom = patch.metadata.custom.unwrap_or(body.custom);
        let (kind, spans) = describe(&body);
        let group_name = group_name.filter(|name| !name.is_empty());
        Self { sender: message.sender, group_name, kind, spans }
    }

    /// Completes the preview by replacing user ids with display names. A user who has no display
    /// name, or whose shard cannot be read now, is shown by id.
    pub(super) async fn with_names(self, shards: &Shards) -> MessagePreview {
        let mut users = BTreeSet::from([&self.sender]);
        for span in &self.spans {
            if let Span::Mention(user) = span {
                users.insert(user);
            }
        }
        let lookups = Vec::from_iter(users.iter().map(|user| display_name(shards, user)));
        let found = join_all(lookups).await;
        let names = BTreeMap::from_iter(users.into_iter().zip(found));
        let text = shorten(&markup::join(&self.spans, |user| &names[user]));
        MessagePreview {
            sender_id: self.sender.to_string(),
            sender_name: names[&self.sender].clone(),
            group_name: self.group_name,
            message_kind: self.kind,
            preview: Some(text).filter(|text| !text.is_empty()),
        }
    }
}

async fn display_name(shards: &Shards, user: &UserId) -> String {
    match shards.user(user).await {
        Ok(Some(account)) if !account.display_name.is_empty() => account.display_name,
        _ => user.to_string(),
    }
}

fn describe(body: &Body) -> (MessageKind, Vec<Span>) {
    if body.encrypted.is_some() {
        return (MessageKind::Encrypted, Vec::new());
    }
    let has_text = !body.text.trim().is_empty();
    if !has_text && let Some(uri) = body.attachment_uris.first() {
        let (kind, text) = describe_file(uri, body);
        return (kind, vec![Span::Text(text)]);
    }
    let kind = if body.system {
        MessageKind::System
    } else if !has_text && body.custom.is_some() {
        MessageKind::Custom
    } else {
        MessageKind::Text
    };
    (kind, markup::plain_text(&body.text, &body.mentions))
}

/// Returns the kind and the description of an attachment. The fragment of its URI says whether it
/// is a voice note, and may contain its name (`docs/reference/files.md`).
fn describe_file(uri: &str, body: &Body) -> (MessageKind, String) {
    if fragment_parameter(uri, "voice").is_some_and(|value| value == "true") {
        return (MessageKind::Voice, "Voice note".to_owned());
    }
    let name = file_name(uri, body).unwrap_or_default().replace(markup::is_bidi_control, "");
    (MessageKind::File, if name.is_empty() { "File".to_owned() } else { name })
}

/// Puts `text` on one line, and cuts it between two grapheme clusters.
fn shorten(text: &str) -> String {
    let words = text.split(|it: char| it == ' ' || it.is_control()).filter(|it| !it.is_empty());
    let line = Vec::from_iter(words).join(" ");
    let mut chars = 0;
    for (offset, grapheme) in line.grapheme_indices(true) {
        chars += grapheme.chars().count();
        if chars > PREVIEW_CHARS_MAX {
            return format!("{}…", &line[..offset]);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_message_is_described() {
        let asset = chat::AssetId::new([7; 16]);
        let name = "plan\u{202e}_*v2*.pdf".to_owned();
        let file = chat::Attachment { asset, name, media_type: String::new(), size: 1 };
        let attached = |uri: &str| Body {
            attachment_uris: vec![uri.to_owned()],
            attachments: vec![file.clone()],
            ..Body::default()
        };
        let path = format!("/asset/{asset}");
        let content = chat::MlsContent::Message(vec![1]);
        let payload = chat::EncryptedPayload { epoch: chat::Epoch(1), content, silent: false };
        let custom = chat::CustomData::parse(r#"{"poll":1}"#).ok();
        for (body, kind, text) in [
            (attached(&path), MessageKind::File, "plan_*v2*.pdf"),
            (
                attached(&format!("{path}#durationMs=5&voice=true")),
                MessageKind::Voice,
                "Voice note",
            ),
            (attached("https://a.org/b#name=c+d.png"), MessageKind::File, "c d.png"),
            (attached("https://a.org/b%201?token=c"), MessageKind::File, "b 1"),
            (attached("https://a.org/"), MessageKind::File, "File"),
            (Body { text: "*see*".into(), ..attached(&path) }, MessageKind::Text, "see"),
            (
                Body { encrypted: Some(payload.into()), ..attached(&path) },
                MessageKind::Encrypted,
                "",
            ),
            (Body { custom, ..Body::default() }, MessageKind::Custom, ""),
            (
                Body { text: "Paid".into(), system: true, ..Body::default() },
                MessageKind::System,
                "Paid",
            ),
        ] {
            let (found, spans) = describe(&body);
            assert_eq!((found, &*markup::join(&spans, UserId::as_str)), (kind, text));
        }
    }

    #[test]
    fn preview_is_one_line_and_splits_no_emoji() {
        assert_eq!(shorten("\n a\r\n\n\tb\0"), "a b");
        let start = "a".repeat(PREVIEW_CHARS_MAX - 1);
        assert_eq!(shorten(&format!("{start}🇯🇵")), format!("{start}…"));
    }
}
