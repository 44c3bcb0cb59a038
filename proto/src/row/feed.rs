//! Encoding of the event feed's rows and of webhooks.

use bytes::Bytes;
use chat::{
    CanonicalId, EventSubject, EventType, FeedEvent, Seq, Timestamp, Webhook, WebhookProgress,
    Webhooks,
};
use prost::Message as _;

use crate::{DecodeError, convert, rows};

/// The events of one log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedRow {
    /// The entry's time.
    pub at: Timestamp,
    /// The events in order. Never empty.
    pub events: Vec<FeedEvent>,
}

/// Encodes a feed row.
pub fn encode_feed(row: &FeedRow) -> Bytes {
    let events = row.events.iter().map(event_to_wire).collect();
    rows::FeedRow { at_ms: row.at.0, events }.encode_to_vec().into()
}

/// Decodes a feed row.
///
/// # Errors
/// [`DecodeError`] if the row is malformed or has no event.
pub fn decode_feed(bytes: &[u8]) -> Result<FeedRow, DecodeError> {
    let row = rows::FeedRow::decode(bytes).map_err(DecodeError::for_field("feed"))?;
    if row.events.is_empty() {
        return Err(DecodeError::missing("feed.events"));
    }
    let events = row.events.iter().map(event_from_wire).collect::<Result<_, _>>()?;
    Ok(FeedRow { at: Timestamp(row.at_ms), events })
}

fn event_to_wire(event: &FeedEvent) -> rows::FeedEvent {
    let (conversation, seq, user) = match &event.subject {
        EventSubject::Message(id) => (Some(id.conversation), id.seq.0, None),
        EventSubject::Reaction(id, user) | EventSubject::Report(_, id, user) => {
            (Some(id.conversation), id.seq.0, Some(user))
        }
        EventSubject::Member(id, user) => (Some(*id), 0, Some(user)),
        EventSubject::Conversation(id) => (Some(*id), 0, None),
        EventSubject::User(user) => (None, 0, Some(user)),
    };
    rows::FeedEvent {
        kind: event.kind as u32,
        conversation: conversation.map(convert::conversation_bytes).unwrap_or_default(),
        seq,
        report: if let EventSubject::Report(number, ..) = event.subject { number } else { 0 },
        user: user.map(ToString::to_string).unwrap_or_default(),
    }
}

fn event_from_wire(event: &rows::FeedEvent) -> Result<FeedEvent, DecodeError> {
    let conversation = || convert::conversation("feed.conversation", &event.conversation);
    let user = || convert::user("feed.user", &event.user);
    let message =
        || conversation().map(|conversation| CanonicalId { conversation, seq: Seq(event.seq) });
    let kind = event_type(event.kind)?;
    let subject = match kind {
        EventType::MessageCreated | EventType::MessageUpdated | EventType::MessageDeleted => {
            EventSubject::Message(message()?)
        }
        EventType::ReportCreated => EventSubject::Report(event.report, message()?, user()?),
        EventType::ReactionChanged => EventSubject::Reaction(message()?, user()?),
        EventType::MemberAdded | EventType::MemberUpdated | EventType::MemberRemoved => {
            EventSubject::Member(conversation()?, user()?)
        }
        EventType::ConversationCreated
        | EventType::ConversationUpdated
        | EventType::ConversationDeleted => EventSubject::Conversation(conversation()?),
        EventType::UserCreated | EventType::UserUpdated | EventType::UserDeleted => {
            EventSubject::User(user()?)
        }
    };
    Ok(FeedEvent { kind, subject })
}

fn event_type(number: u32) -> Result<EventType, DecodeError> {
    let found = EventType::ALL.into_iter().find(|kind| *kind as u32 == number);
    found.ok_or_else(|| DecodeError::new("feed.kind", format!("unknown event type {number}")))
}

/// Encodes the row of all webhooks.
pub fn encode_webhooks(webhooks: &Webhooks) -> Bytes {
    let webhooks = webhooks.iter().map(|(id, webhook)| webhook_to_wire(*id, webhook)).collect();
    rows::EventWebhooks { webhooks }.encode_to_vec().into()
}

/// Decodes the row of all webhooks.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_webhooks(bytes: &[u8]) -> Result<Webhooks, DecodeError> {
    let row = rows::EventWebhooks::decode(bytes).map_err(DecodeError::for_field("webhooks"))?;
    row.webhooks.into_iter().map(|wire| Ok((wire.id, webhook_from_wire(wire)?))).collect()
}

pub(crate) fn webhook_to_wire(id: u64, webhook: &Webhook) -> rows::EventWebhook {
    rows::EventWebhook {
        id,
        url: webhook.url.clone(),
        secret: Bytes::copy_from_slice(&webhook.secret),
        types: webhook.types.iter().map(|kind| *kind as u32).collect(),
        created_at_ms: webhook.created_at.0,
        progress: Some(progress_to_wire(&webhook.progress)),
    }
}

pub(crate) fn webhook_from_wire(wire: rows::EventWebhook) -> Result<Webhook, DecodeError> {
    Ok(Webhook {
        url: wire.url,
        secret: wire.secret[..].try_into().map_err(DecodeError::for_field("webhook.secret"))?,
        types: wire.types.into_iter().map(event_type).collect::<Result<_, _>>()?,
        created_at: Timestamp(wire.created_at_ms),
        progress: progress_from_wire(wire.progress.unwrap_or_default()),
    })
}

pub(crate) fn progress_to_wire(progress: &WebhookProgress) -> rows::WebhookProgress {
    let (failed_at, failure) = progress.failure.clone().unzip();
    rows::WebhookProgress {
        cursor: progress.cursor.clone(),
        succeeded_at_ms: progress.succeeded_at.map(|at| at.0),
        failed_at_ms: failed_at.map(|at| at.0),
        failure: failure.unwrap_or_default(),
        lost_at_ms: progress.lost_at.map(|at| at.0),
    }
}

pub(crate) fn progress_from_wire(wire: rows::WebhookProgress) -> WebhookProgress {
    WebhookProgress {
        cursor: wire.cursor,
        succeeded_at: wire.succeeded_at_ms.map(Timestamp),
        failure: wire.failed_at_ms.map(|at| (Timestamp(at), wire.failure)),
        lost_at: wire.lost_at_ms.map(Timestamp),
    }
}
