//! Renders feed events: reads the data that each event refers to (its *subject*), and writes the
//! event as JSON.
//!
//! An event is rendered by the shard that has its subject now, which after a split may not be the
//! one that recorded it. Each query renders a batch. It reads a conversation's head once, its
//! receipts once per sender, and its new messages in ranges.

use std::collections::{BTreeMap, VecDeque, btree_map};
use std::fmt::Write as _;

use api_types::admin_users::User;
use api_types::conversations::ConversationKind as Kind;
use api_types::events::{EventData, EventMessage};
use api_types::messages;
use chat::{
    CanonicalId, ConversationId, ConversationKind, EventSubject, EventType, FeedEvent, Message,
    MessagePatch, Seq, UserId,
};
use futures::future::try_join_all;
use proto::time::rfc3339;
use proto::{DeliveryStatus, Destination, Problem};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shard::read::history::{DeliveryStatuses, MessageRange};
use shard::read::query::{LocalShard, Query, QueryError, Shards};
use shard::state::{ShardFeed, ShardReader};
use store::StoreError;

use super::merge::NumberedEvent;
use super::{FeedPage, PageQuery, unavailable};

/// Messages per range read.
const READ_AHEAD_MAX: u64 = 64;
/// The most bytes of read-ahead messages to buffer. While the buffer is at this limit, messages are
/// read one at a time.
const READ_AHEAD_BYTES_MAX: usize = 4 << 20;
/// Maximum number of members whose receipts are loaded for one batch or page.
///
/// To render an event, the receipts of its conversation's members are loaded. A batch or page ends
/// once it has reached this total, which limits its memory and work.
const LOADED_MEMBERS_MAX: usize = 100_000;
/// Most events in one query.
const BATCH_EVENTS_MAX: usize = 1024;
/// A batch takes no more events once it has reached this size.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The fields of an event's `data` that are metadata and not content. All of them have short
/// values.
const METADATA_FIELDS: [&str; 22] = [
    "canonicalId",
    "conversationId",
    "createdAt",
    "deleted",
    "edited",
    "groupId",
    "id",
    "kind",
    "members",
    "messageId",
    "receiverId",
    "replyTo",
    "reporterId",
    "retention",
    "role",
    "senderId",
    "sequence",
    "serverTimestamp",
    "state",
    "system",
    "threadId",
    "userId",
];

/// Renders as many of `events` as fit in a page, but at least one. `feeds` must include the shards
/// that hold the events' subjects.
pub(super) async fn page(
    shards: &Shards,
    feeds: &[ShardFeed],
    history_epoch: u64,
    query: &PageQuery<'_>,
    events: &[NumberedEvent],
) -> Result<FeedPage, Problem> {
    let is_wanted = |event: &FeedEvent| query.types.is_empty() || query.types.contains(&event.kind);
    let mut queues = RenderQueues::default();
    for NumberedEvent { event, .. } in events {
        if is_wanted(event) {
            queues.of(feeds, event).unrendered.push_back(event);
        }
    }
    let mut page = FeedPage { events: String::new(), count: 0, cursor: query.after.clone() };
    for NumberedEvent { group, number, at, event } in events {
        if page.events.len() >= query.bytes_max {
            break;
        }
        if is_wanted(event) {
            if queues.of(feeds, event).rendered.is_empty() {
                if queues.loaded_members >= LOADED_MEMBERS_MAX {
                    break;
                }
                queues.render(shards, query.bytes_max - page.events.len()).await?;
            }
            let data = queues.of(feeds, event).rendered.pop_front().ok_or_else(unavailable)?;
            let separator = if page.count == 0 { "" } else { "," };
            let group = group.0;
            let kind = event.kind;
            let time = rfc3339(*at);
            let length_before = page.events.len();
            write!(
                page.events,
                r#"{separator}{{"id":"evt_{history_epoch}_{group}_{number}","type":"{kind}","time":"{time}","data":{data}}}"#
            )
            .expect("writing to a String cannot fail");
            if page.count > 0 && page.events.len() > query.bytes_max {
                page.events.truncate(length_before);
                break;
            }
            page.count += 1;
        }
        page.cursor.set_position(*group, *number);
    }
    Ok(page)
}

/// Reduces a rendered event to its metadata, and marks it with `contentOmitted`. Returns `None` if
/// it has no content.
pub(super) fn without_content(event: &str) -> Option<String> {
    let mut event: Value = proto::json::from_str(event).ok()?;
    let data = event.get_mut("data")?.as_object_mut()?;
    let field_count = data.len();
    let is_message = data.contains_key("messageText");
    data.retain(|name, _| METADATA_FIELDS.contains(&name.as_str()));
    if data.len() == field_count {
        return None;
    }
    if is_message {
        data.insert("messageText".to_owned(), json!(""));
    }
    event["contentOmitted"] = json!(true);
    Some(event.to_string())
}

/// The events that have yet to be added to a page, with one queue per shard. An event is queued
/// under the shard that holds the event's subject.
#[derive(Default)]
struct RenderQueues<'a> {
    by_shard: BTreeMap<Option<usize>, RenderQueue<'a>>,
    loaded_members: usize,
}

/// One shard's events, in the order of the page. Those in `rendered` come before those in
/// `unrendered`.
#[derive(Default)]
struct RenderQueue<'a> {
    rendered: VecDeque<String>,
    unrendered: VecDeque<&'a FeedEvent>,
}

impl<'a> RenderQueues<'a> {
    fn of(&mut self, feeds: &[ShardFeed], event: &FeedEvent) -> &mut RenderQueue<'a> {
        let slot = event.subject.slot();
        let shard = feeds.iter().position(|feed| feed.slots.contains(&slot));
        self.by_shard.entry(shard).or_default()
    }

    /// Renders a batch for each shard that has no rendered event waiting.
    ///
    /// The `bytes_left` of the page are divided among the shards, so that few events are rendered
    /// that then do not fit in the page.
    async fn render(&mut self, shards: &Shards, bytes_left: usize) -> Result<(), Problem> {
        self.by_shard.retain(|_, queue| queue.rendered.len() + queue.unrendered.len() > 0);
        let bytes_max = bytes_left / self.by_shard.len().max(1);
        let mut batches = Vec::new();
        for queue in self.by_shard.values_mut() {
            if queue.rendered.is_empty() {
                batches.push(queue.render(shards, bytes_max));
            }
        }
        let loaded_members = try_join_all(batches).await?;
        self.loaded_members += loaded_members.into_iter().sum::<usize>();
        Ok(())
    }
}

impl RenderQueue<'_> {
    /// Renders the next batch, and returns the number of members whose receipts were loaded for it.
    async fn render(&mut self, shards: &Shards, bytes_max: usize) -> Result<usize, Problem> {
        let events = self.unrendered.iter().take(BATCH_EVENTS_MAX).copied().cloned().collect();
        let RenderedEvents { data, loaded_members } =
            shards.query(RenderEvents { events, bytes_max }).await?;
        self.unrendered.drain(..data.len().min(self.unrendered.len()));
        self.rendered.extend(data);
        Ok(loaded_members.min(LOADED_MEMBERS_MAX))
    }
}

/// A query that renders the first events of `events`. It always renders the first one, and
/// continues as long as the events are in the same shard and fit in the batch.
#[derive(Serialize, Deserialize)]
pub(super) struct RenderEvents {
    events: Vec<FeedEvent>,
    bytes_max: usize,
}

/// The output of [`RenderEvents`].
#[derive(Serialize, Deserialize)]
pub(super) struct RenderedEvents {
    /// The `data` of each event, as a JSON object.
    data: Vec<String>,
    loaded_members: usize,
}

impl Query for RenderEvents {
    const NAME: &'static str = "render_events";
    const IS_BACKGROUND: bool = true;
    type Output = RenderedEvents;

    fn slot(&self) -> u16 {
        self.events.first().map_or(0, |event| event.subject.slot())
    }

    fn run(&self, shard: &LocalShard) -> Result<RenderedEvents, QueryError> {
        let mut renderer = Renderer::new(shard, &self.events);
        let slots = shard.slots();
        let mut data = Vec::new();
        let mut bytes = 0;
        for event in self.events.iter().take_while(|event| slots.contains(&event.subject.slot())) {
            let rendered =
                serde_json::to_string(&renderer.data(event)?).expect("an event serializes");
            bytes += rendered.len();
            data.push(rendered);
            if bytes >= self.bytes_max.min(BATCH_BYTES_MAX)
                || renderer.loaded_members >= LOADED_MEMBERS_MAX
            {
                break;
            }
        }
        Ok(RenderedEvents { data, loaded_members: renderer.loaded_members })
    }
}

/// The parts of a conversation's state that are needed to render its events.
struct LoadedConversation {
    kind: ConversationKind,
    is_channel: bool,
    /// The messages up to this seq have expired, or are about to expire because their group was
    /// deleted.
    expired: Seq,
    has_patches: bool,
    retention: Option<chat::Retention>,
}

struct Renderer<'a> {
    reader: &'a ShardReader,
    conversations: BTreeMap<ConversationId, Option<LoadedConversation>>,
    /// The statuses of each sender's messages.
    statuses: BTreeMap<(ConversationId, UserId), DeliveryStatuses>,
    loaded_members: usize,
    /// The last new message of each conversation in the batch.
    last_created: BTreeMap<ConversationId, Seq>,
    read_ahead: BTreeMap<CanonicalId, (Message, Option<MessagePatch>)>,
    read_ahead_bytes: usize,
}

impl<'a> Renderer<'a> {
    fn new(reader: &'a ShardReader, events: &[FeedEvent]) -> Self {
        let created = events.iter().filter_map(|event| match event {
            FeedEvent { kind: EventType::MessageCreated, subject: EventSubject::Message(id) } => {
                Some((id.conversation, id.seq))
            }
            _ => None,
        });
        let mut last_created = BTreeMap::new();
        last_created.extend(created);
        Self {
            reader,
            conversations: BTreeMap::new(),
            statuses: BTreeMap::new(),
            loaded_members: 0,
            last_created,
            read_ahead: BTreeMap::new(),
            read_ahead_bytes: 0,
        }
    }

    fn data(&mut self, event: &FeedEvent) -> Result<EventData, StoreError> {
        Ok(match &event.subject {
            EventSubject::Message(id) => {
                EventData::Message { message: self.message(*id, event.kind)?, user_id: None }
            }
            EventSubject::Reaction(id, user) => EventData::Message {
                message: self.message(*id, event.kind)?,
                user_id: Some(user.into()),
            },
            EventSubject::Member(id, user) => EventData::Member {
                conversation_id: (*id).into(),
                user_id: user.into(),
                group_id: match self.load(*id)?.map(|state| &state.kind) {
                    Some(ConversationKind::Group { group, .. }) => Some(group.into()),
                    _ => None,
                },
                role: self.reader.member(*id, user)?.map(|member| member.role.into()),
            },
            EventSubject::Conversation(id) => self.conversation(*id)?,
            EventSubject::User(id) => match self.reader.user(id)? {
                Some(account) => EventData::User(Box::new(User::new(id, account))),
                None => EventData::UnknownUser { user_id: id.into() },
            },
            EventSubject::Report(number, message, reporter) => EventData::Report {
                id: number.to_string(),
                reporter_id: reporter.into(),
                canonical_id: (*message).into(),
                reason: self.reader.report_reason(*number)?.unwrap_or_default(),
            },
        })
    }

    fn conversation(&mut self, id: ConversationId) -> Result<EventData, StoreError> {
        let reader = self.reader;
        let conversation_id = id.into();
        let Some(state) = self.load(id)? else {
            return Ok(EventData::UnknownConversation { conversation_id });
        };
        let retention = state.retention.map(Into::into);
        Ok(match &state.kind {
            ConversationKind::Direct { low, high } => {
                let members = [low.into(), high.into()];
                EventData::Direct { conversation_id, kind: Kind::Direct, members, retention }
            }
            ConversationKind::Group { group, name, .. } => EventData::Group {
                conversation_id,
                kind: if state.is_channel { Kind::Channel } else { Kind::Group },
                group_id: group.into(),
                name: name.clone(),
                custom: reader.group_custom(id)?.as_ref().map(Into::into),
                retention,
            },
        })
    }

    /// Returns the message entity, or only its ids if the message has expired.
    fn message(&mut self, id: CanonicalId, kind: EventType) -> Result<EventMessage, StoreError> {
        let state = self.load(id.conversation)?.map(|state| (state.expired, state.has_patches));
        let found = match state {
            Some((expired, has_patches)) if id.seq > expired => {
                self.read_message(id, kind, has_patches)?
            }
            _ => None,
        };
        let status = found.as_ref().map(|(message, _)| self.status_of(message)).transpose()?;
        let (Some((message, patch)), Some(status), Some(state)) =
            (found, status, self.load(id.conversation)?)
        else {
            return Ok(EventMessage::Expired {
                conversation_id: id.conversation.into(),
                sequence: id.seq.0,
                canonical_id: id.into(),
                message_text: "",
                deleted: true,
            });
        };
        let to = Destination::for_sender(&state.kind, &message.sender);
        Ok(EventMessage::Stored(Box::new(messages::Message::new(
            &message,
            patch.as_ref(),
            to,
            status,
        ))))
    }

    fn status_of(&mut self, message: &Message) -> Result<DeliveryStatus, StoreError> {
        let statuses = match self.statuses.entry((message.conversation, message.sender.clone())) {
            btree_map::Entry::Occupied(loaded) => loaded.into_mut(),
            btree_map::Entry::Vacant(vacant) => {
                let view = self.reader.view(message.conversation, &[&message.sender])?;
                let with_receipts = view.as_ref().filter(|view| !view.head.is_channel());
                self.loaded_members += with_receipts.map_or(0, |view| view.member_count());
                vacant.insert(DeliveryStatuses::new(view))
            }
        };
        Ok(statuses.status_of(message))
    }

    /// Reads a message with its patch.
    ///
    /// For a `MessageCreated` event, the batch may have more such events for the same conversation.
    /// Their messages are then read in the same scan and kept in `read_ahead`.
    fn read_message(
        &mut self,
        id: CanonicalId,
        kind: EventType,
        has_patches: bool,
    ) -> Result<Option<(Message, Option<MessagePatch>)>, StoreError> {
        let CanonicalId { conversation, seq } = id;
        if !self.read_ahead.contains_key(&id) {
            let may_read_ahead =
                kind == EventType::MessageCreated && self.read_ahead_bytes < READ_AHEAD_BYTES_MAX;
            let last = self.last_created.get(&conversation).filter(|_| may_read_ahead);
            let last = last.map_or(seq, |last| Seq(seq.0 + READ_AHEAD_MAX - 1).min(*last).max(seq));
            let after = Seq(seq.0.saturating_sub(1));
            let limit = READ_AHEAD_MAX as usize;
            let messages = self.reader.messages(
                conversation,
                MessageRange { before: Some(last.next()), ..MessageRange::after(after, limit) },
            )?;
            let mut patches = if has_patches {
                self.reader.patches(conversation, seq, last)?
            } else {
                BTreeMap::new()
            };
            for message in messages {
                self.read_ahead_bytes += message.body.byte_len();
                let patch = patches.remove(&message.seq);
                self.read_ahead_bytes += patch.as_ref().map_or(0, MessagePatch::byte_len);
                self.read_ahead.insert(message.canonical_id(), (message, patch));
            }
        }
        Ok(self.read_ahead.remove(&id).inspect(|(message, patch)| {
            self.read_ahead_bytes -=
                message.body.byte_len() + patch.as_ref().map_or(0, MessagePatch::byte_len);
        }))
    }

    fn load(&mut self, id: ConversationId) -> Result<Option<&LoadedConversation>, StoreError> {
        let vacant = match self.conversations.entry(id) {
            btree_map::Entry::Occupied(loaded) => return Ok(loaded.into_mut().as_ref()),
            btree_map::Entry::Vacant(vacant) => vacant,
        };
        let loaded = self.reader.head(id)?.map(|head| LoadedConversation {
            expired: if head.deleted { Seq(u64::MAX) } else { head.expired },
            has_patches: head.has_patches(),
            retention: head.retention,
            is_channel: head.is_channel(),
            kind: head.kind,
        });
        Ok(vacant.insert(loaded).as_ref())
    }
}
