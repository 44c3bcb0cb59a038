//! The event feed and webhooks.
//!
//! The node writes the JSON of events directly, so that custom data is passed on unchanged.

use serde::{Deserialize, Serialize};
#[cfg(feature = "openapi")]
use utoipa::openapi::{ObjectBuilder, RefOr, Schema, Type};
use utoipa::{IntoParams, ToSchema};

use crate::admin_users::User;
use crate::conversations::ConversationKind;
use crate::groups::Role;
use crate::messages::Message;
use crate::retention::Retention;
use crate::scalars::{CanonicalId, ConversationId, Custom, DateTime, Name};

const _: () = assert!(chat::WEBHOOKS_MAX == 16);

/// Which events to read.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct EventQuery {
    /// The `cursor` of the previous page. Without it, the feed starts now.
    #[serde(default, deserialize_with = "crate::query::cursor")]
    pub cursor: Option<String>,
    /// Most events in the page; defaults to 100. A page has at most 4 MiB of events.
    #[serde(default, deserialize_with = "crate::query::limit")]
    #[param(minimum = 1, maximum = 10000)]
    pub limit: Option<u32>,
    /// If there are no new events, how many seconds to wait for one; defaults to 0.
    #[serde(default, deserialize_with = "crate::query::number")]
    #[param(maximum = 60)]
    pub wait: Option<u64>,
}

/// The name of a [`chat::EventType`]. Deserializing does not check it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventType(pub String);

#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for EventType {
    fn schema() -> RefOr<Schema> {
        let names = chat::EventType::ALL.map(chat::EventType::name);
        let schema = ObjectBuilder::new().schema_type(Type::String).enum_values(Some(names));
        schema.description(Some("The type of an event.")).into()
    }
}

#[cfg(feature = "openapi")]
impl ToSchema for EventType {}

/// Something that happened in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// The event's unique id. It is the same every time the event is read, and on every node.
    pub id: String,
    /// What happened.
    #[serde(rename = "type")]
    pub kind: EventType,
    /// When it happened.
    pub time: DateTime,
    /// The message, membership, conversation, user or report, in its current state rather than as
    /// it was when the event happened.
    #[schema(value_type = HashMap<String, Value>)]
    pub data: proto::json::AnyValue,
    /// True if `data` has only ids and metadata, because the webhook did not accept the whole event.
    #[serde(rename = "contentOmitted", default, skip_serializing_if = "std::ops::Not::not")]
    pub content_omitted: bool,
}

/// The `data` of an event, as a node writes it. `docs/reference/events.md` describes the fields.
#[derive(Debug, Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
#[expect(missing_docs, reason = "the fields are named as in the other entities")]
pub enum EventData {
    /// A message. For a reaction, `user_id` is the user who set or removed it.
    Message {
        #[serde(flatten)]
        message: EventMessage,
        #[serde(skip_serializing_if = "Option::is_none")]
        user_id: Option<Name>,
    },
    /// A user who joined, left or got another role. `role` is absent once they are not a member.
    Member {
        conversation_id: ConversationId,
        user_id: Name,
        #[serde(skip_serializing_if = "Option::is_none")]
        group_id: Option<Name>,
        #[serde(skip_serializing_if = "Option::is_none")]
        role: Option<Role>,
    },
    /// A direct conversation.
    Direct {
        conversation_id: ConversationId,
        kind: ConversationKind,
        members: [Name; 2],
        retention: Option<Retention>,
    },
    /// A chat group or a channel.
    Group {
        conversation_id: ConversationId,
        kind: ConversationKind,
        group_id: Name,
        name: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        custom: Option<Custom>,
        retention: Option<Retention>,
    },
    /// A conversation that is gone.
    UnknownConversation { conversation_id: ConversationId },
    /// An account.
    User(Box<User>),
    /// An account that is gone.
    UnknownUser { user_id: Name },
    /// A report of a message.
    Report { id: String, reporter_id: Name, canonical_id: CanonicalId, reason: String },
}

/// The message of an event.
#[derive(Debug, Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
#[expect(missing_docs, reason = "the fields are named as in a message")]
pub enum EventMessage {
    /// The message in its current state.
    Stored(Box<Message>),
    /// A message that has expired. It has only its ids, an empty text and the flag `deleted`.
    Expired {
        conversation_id: ConversationId,
        sequence: u64,
        canonical_id: CanonicalId,
        message_text: &'static str,
        deleted: bool,
    },
}

/// A page of the event feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EventPage {
    /// The events. Empty only if there are no new ones.
    #[schema(max_items = 10000)]
    pub events: Vec<Event>,
    /// The position after these events.
    pub cursor: String,
}

/// Creates a webhook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CreateWebhookRequest {
    /// Where to post events: an HTTPS URL of at most 1,024 bytes.
    pub url: String,
    /// The types of events to deliver; all by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(min_items = 1)]
    pub types: Option<Vec<EventType>>,
}

/// A new webhook.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CreatedWebhook {
    /// The webhook's id.
    pub id: String,
    /// The Standard Webhooks secret, `whsec_…`. It is shown only once.
    pub secret: String,
}

/// A webhook and the state of its deliveries, which may be a second old.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Webhook {
    /// The webhook's id.
    pub id: String,
    /// Where events are posted.
    pub url: String,
    /// The types of events that are delivered.
    #[schema(max_items = 14)]
    pub types: Vec<EventType>,
    /// When the webhook was created.
    pub created_at: DateTime,
    /// The feed cursor up to which events were delivered.
    pub cursor: String,
    /// When the endpoint last accepted a request; null if never.
    #[schema(required)]
    pub last_success_at: Option<DateTime>,
    /// When a request last failed; null if never.
    #[schema(required)]
    pub last_failure_at: Option<DateTime>,
    /// Why it failed.
    #[schema(required)]
    pub last_failure: Option<String>,
    /// The last time that events may have been skipped, because they had expired or the cluster was
    /// restored; null if never.
    #[schema(required)]
    pub lost_events_at: Option<DateTime>,
}

/// All webhooks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WebhookList {
    /// The webhooks, ordered by id.
    #[schema(max_items = 16)]
    pub webhooks: Vec<Webhook>,
}
