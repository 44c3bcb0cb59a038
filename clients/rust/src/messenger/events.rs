//! Reads the client's inbox. For each item, it notifies the views (such as timelines and
//! conversation lists) of what changed, and emits events for the application.
//!
//! The task that reads the inbox never waits for a view or for the application, so nothing that an
//! application does can hold up the connection. The exception is a program that asks for every item,
//! through [`Messenger::with_store`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chat::ConversationId;
use proto::frames::{self, change_kind::Kind};
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::peer::Address;
use super::shared::{Scope, Shared};
use super::{ConnectionState, Message, Messenger, Peer, Presence, TransportInUse};
use crate::{ClientEvent, Inbox};

/// How long a typing indicator and a partial message are shown without an update. Both durations
/// are specified in `docs/reference/protocol.md`.
const TYPING_TTL: Duration = Duration::from_secs(6);
const PARTIAL_TTL: Duration = Duration::from_secs(30);
/// The maximum number of typing indicators that are kept, and also of partial messages. A limit is
/// needed because one sender can start any number of partial messages.
const LIVE_ITEMS_MAX: usize = 256;

/// Something that has just happened. Use events for sounds and logs; for a screen, use a
/// [`Timeline`](super::Timeline), and for a bot, [`Messenger::consume`].
#[expect(clippy::large_enum_variant, reason = "nearly all events are messages")]
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A message has arrived, possibly from another device of this user. After a crash, the last few
    /// may arrive again.
    MessageReceived {
        /// The message, as it was sent.
        message: Message,
    },
    /// A message was edited, deleted, reacted to, pinned or unpinned.
    MessageChanged {
        /// The id of its conversation.
        conversation_id: String,
        /// Its seq.
        seq: u64,
    },
    /// A group is new, or its name, members, roles or settings have changed.
    GroupChanged {
        /// The id of its conversation.
        conversation_id: String,
    },
    /// The user has left a group, or was removed from it.
    Left {
        /// The id of its conversation.
        conversation_id: String,
    },
    /// The cluster has refused a queued edit, deletion, reaction, pin or conversation setting.
    /// Views that already showed that change no longer do.
    ///
    /// A refused message does not cause this event. It stays in its timeline instead.
    ChangeRefused {
        /// The conversation.
        peer: Peer,
        /// The code of the refusal, such as `not_allowed`.
        code: String,
        /// An explanation in English.
        detail: String,
    },
    /// A contact's verification, a warning about a device, or a pause in sending may have changed.
    /// Call `Encryption::details` again for the conversation on screen.
    VerificationChanged,
    /// Another device has replaced or deleted the key backup, so this one no longer uploads to it.
    KeyBackupStopped,
    /// This listener fell more than a thousand events behind, and has missed some.
    Lagged,
}

/// A stream of the events that occur after the call to [`Messenger::events`].
#[derive(Debug)]
pub struct Events {
    events: broadcast::Receiver<Event>,
    stopped: CancellationToken,
}

impl Events {
    /// Waits for the next event. Returns `None` once the client has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<Event> {
        match self.stopped.run_until_cancelled(self.events.recv()).await? {
            Ok(event) => Some(event),
            Err(RecvError::Lagged(_)) => Some(Event::Lagged),
            Err(RecvError::Closed) => None,
        }
    }
}

impl Messenger {
    /// Starts listening for events.
    pub fn events(&self) -> Events {
        Events { events: self.shared.events.subscribe(), stopped: self.shared.stopped.clone() }
    }
}

/// Transient state that is not stored, such as typing indicators and partial messages.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// When the indicator of each conversation and user expires.
    typists: BTreeMap<(ConversationId, String), Instant>,
    /// The partial messages, in the order in which they first appeared, each with the time when it
    /// expires.
    partials: Vec<(frames::Partial, Instant)>,
    /// The conversation in which this user was last announced as typing, and when.
    pub(super) own_typing: Option<(ConversationId, Instant)>,
    /// The messages that this device is currently streaming, by message id. A message's token is
    /// cancelled when a recipient asks to stop the stream.
    pub(super) own_streams: BTreeMap<String, CancellationToken>,
    /// The transport of the connection that was opened last.
    pub(super) transport: TransportInUse,
    pub(super) session_ended_at: Option<Instant>,
    /// The user is signing out or deleting the account, so the end of the session is expected.
    pub(super) is_signing_out: bool,
}

/// The typing indicators and partial messages of one conversation.
#[derive(Debug, Default)]
pub(super) struct LiveItems {
    pub(super) typists: Vec<String>,
    pub(super) partials: Vec<frames::Partial>,
    /// The earliest time at which one of the `typists` or `partials` expires.
    pub(super) expires_at: Option<Instant>,
}

impl Activity {
    pub(super) fn live_items(&mut self, id: ConversationId) -> LiveItems {
        self.expire();
        let typists = self.typists.iter().filter(|((conversation, _), _)| *conversation == id);
        let partials = self.partials.iter().filter(|(it, _)| it.conversation == id.as_bytes()[..]);
        let times = typists.clone().map(|(_, at)| *at).chain(partials.clone().map(|(_, at)| *at));
        LiveItems {
            expires_at: times.min(),
            typists: typists.map(|((_, user), _)| user.clone()).collect(),
            partials: partials.map(|(partial, _)| partial.clone()).collect(),
        }
    }

    pub(super) fn clear(&mut self) {
        self.typists.clear();
        self.partials.clear();
    }

    fn expire(&mut self) {
        let now = Instant::now();
        self.typists.retain(|_, expires_at| *expires_at > now);
        self.partials.retain(|(_, expires_at)| *expires_at > now);
    }

    fn set_typing(&mut self, conversation: ConversationId, user: String, is_typing: bool) {
        self.expire();
        let key = (conversation, user);
        self.typists.remove(&key);
        if is_typing && self.typists.len() < LIVE_ITEMS_MAX {
            self.typists.insert(key, Instant::now() + TYPING_TTL);
        }
    }

    /// Records a partial message, which is the text so far of a message that is being streamed.
    ///
    /// An empty text removes the partial message. If this device is the one streaming it, an empty
    /// text also stops the stream.
    fn set_partial(&mut self, partial: frames::Partial) {
        let is_same = |(old, _): &(frames::Partial, Instant)| {
            (&old.conversation, &old.user, &old.message_id)
                == (&partial.conversation, &partial.user, &partial.message_id)
        };
        if partial.text.is_empty() {
            self.partials.retain(|old| !is_same(old));
            self.own_streams.get(&partial.message_id).inspect(|stream| stream.cancel());
            return;
        }
        let position = self.partials.iter().position(is_same);
        let entry = (partial, Instant::now() + PARTIAL_TTL);
        match position {
            Some(index) => self.partials[index] = entry,
            None => self.partials.push(entry),
        }
        if self.partials.len() > LIVE_ITEMS_MAX {
            self.partials.remove(0);
        }
    }

    /// Handles a complete message: removes the partial message that it replaces, and its sender's
    /// typing indicator.
    fn on_message(&mut self, id: ConversationId, message: &frames::Message) {
        self.typists.remove(&(id, message.sender.clone()));
        self.partials
            .retain(|(it, _)| it.user != message.sender || it.message_id != message.message_id);
    }
}

/// Forwards the notifications of store commits to the views and to the conversation list.
pub(super) async fn forward_commits(
    shared: Arc<Shared>,
    mut commits: broadcast::Receiver<Option<ConversationId>>,
) {
    loop {
        match commits.recv().await {
            Ok(Some(id)) => shared.notify(Scope::Conversation(id)),
            Ok(None) | Err(RecvError::Lagged(_)) => shared.notify(Scope::AllConversations),
            Err(RecvError::Closed) => return,
        }
        shared.list_due.notify_one();
    }
}

/// Reads the inbox until it closes. If the client has stopped without being asked to, returns the
/// connection state that gives the reason. Until `cancel`, each item is also passed on to `program`.
pub(super) async fn receive(
    shared: &Shared,
    mut inbox: Inbox,
    program: Option<mpsc::Sender<ClientEvent>>,
    cancel: &CancellationToken,
) -> Option<ConnectionState> {
    let mut failure = None;
    while let Some(event) = inbox.next().await {
        let copy = program.as_ref().map(|program| (program, event.clone()));
        match event {
            ClientEvent::SessionEnded { .. } if shared.activity.lock().is_signing_out => {}
            ClientEvent::SessionEnded { reason } => {
                failure = Some(ConnectionState::SignedOut { reason });
            }
            ClientEvent::StoreFailed { reason } => {
                failure = Some(ConnectionState::Failed { reason });
            }
            ClientEvent::Message(message) => on_message(shared, &message),
            ClientEvent::Change(change) | ClientEvent::UnapprovedChange(change) => {
                on_change(shared, &change);
            }
            other => on_other_event(shared, other),
        }
        if let Some((program, event)) = copy {
            // An item that the program does not take stays unconfirmed, and is delivered again later.
            let _ = cancel.run_until_cancelled(program.send(event)).await;
        }
    }
    failure
}

fn on_other_event(shared: &Shared, event: ClientEvent) {
    let set_online = |is_caught_up| {
        let transport = shared.activity.lock().transport;
        let online = ConnectionState::Online { transport, is_caught_up };
        shared.set_connection(online, ConnectionState::is_running);
        shared.list_due.notify_one();
    };
    match event {
        ClientEvent::Connected { .. } => set_online(false),
        ClientEvent::CaughtUp => set_online(true),
        ClientEvent::Disconnected { .. } => {
            shared.activity.lock().clear();
            shared.presence.lock().clear();
            shared.set_connection(ConnectionState::Connecting, ConnectionState::is_running);
        }
        ClientEvent::ChannelHead(crate::ChannelHead { conversation, .. })
        | ClientEvent::MessagesSkipped { conversation, .. }
        | ClientEvent::HistoryRewritten { conversation } => {
            shared.refetch_entry_if_known(conversation);
            shared.notify(Scope::Outdated(conversation));
        }
        ClientEvent::NewGroup { conversation } => {
            shared.list_due.notify_one();
            shared.emit(Event::GroupChanged { conversation_id: conversation.to_string() });
        }
        ClientEvent::ListChanged { conversation: Some(id) } => shared.refetch_entry_if_known(id),
        ClientEvent::ListChanged { conversation: None } => shared.list_due.notify_one(),
        ClientEvent::Left { conversation } => {
            shared.refetch_entry_if_known(conversation);
            shared.emit(Event::Left { conversation_id: conversation.to_string() });
        }
        ClientEvent::Typing { conversation, user, is_typing } if user != shared.user => {
            shared.activity.lock().set_typing(conversation, user.to_string(), is_typing);
            shared.notify(Scope::Conversation(conversation));
        }
        ClientEvent::Partial(partial) => {
            let Ok(id) = ConversationId::from_bytes(&partial.conversation) else { return };
            shared.activity.lock().set_partial(partial);
            shared.notify(Scope::Conversation(id));
        }
        ClientEvent::Presence { user, online, last_seen, allowed } => {
            let presence = Presence {
                user_id: user.to_string(),
                is_online: online,
                last_seen_ms: last_seen.map(|at| at.0),
            };
            shared.presence.lock().set(user, allowed.then_some(presence));
            shared.notify(Scope::Presence);
        }
        ClientEvent::SendingPaused { .. } | ClientEvent::VerificationChanged { .. } => {
            shared.notify(Scope::AllConversations);
            shared.emit(Event::VerificationChanged);
        }
        ClientEvent::MessagesRestored { conversation } => {
            shared.notify(Scope::Outdated(conversation));
        }
        ClientEvent::KeyBackupStopped => shared.emit(Event::KeyBackupStopped),
        // The remaining events need no handling here, because the views read their effects from the
        // store.
        _ => {}
    }
}

fn on_message(shared: &Shared, message: &frames::Message) {
    let Some(address) = Address::of_message(&shared.user, message) else { return };
    shared.activity.lock().on_message(address.id, message);
    shared.note_activity(&address, message.at_ms);
    if shared.events.receiver_count() > 0
        && let Some(message) = Message::new(&shared.user, &address, message)
    {
        shared.emit(Event::MessageReceived { message });
    }
}

fn on_change(shared: &Shared, change: &frames::Change) {
    let Ok(id) = ConversationId::from_bytes(&change.conversation) else { return };
    let Some(kind) = change.kind.as_ref().and_then(|kind| kind.kind.as_ref()) else { return };
    let conversation_id = id.to_string();
    match (crate::store::merge::target_seq(change), kind) {
        (Some(seq), Kind::Reacted(_)) => {
            return shared.emit(Event::MessageChanged { conversation_id, seq });
        }
        (Some(seq), _) | (None, &Kind::Pinned(frames::Pinned { seq, .. })) => {
            shared.emit(Event::MessageChanged { conversation_id, seq });
        }
        (None, _) => shared.emit(Event::GroupChanged { conversation_id }),
    }
    shared.refetch_entry_if_known(id);
}
