//! The client's state machine without its driver, so that a simulator can supply the network and the
//! clock. It has no store and no keys. `now` is always the time since the client started.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use chat::{Body, ConversationId, MessageId, Seq, UserId};
use proto::frame::{SendRequest, SendTarget, ServerFrame};

use crate::core::{Action, Completion, Confirmation, Core};
use crate::{ClientEvent, Config, Credentials, SendError, SendReceipt};

/// An output of the client: an action that the simulator must perform, or a result that it may
/// check.
#[derive(Debug)]
pub enum Output {
    /// Open the connection with this id, and call [`SimulatedClient::on_connected`].
    Dial(u64, SocketAddr),
    /// Write a frame to a connection.
    Write(u64, Bytes),
    /// Close a connection.
    Close(u64),
    /// The send with this ticket has ended.
    Sent(u64, Result<SendReceipt, SendError>),
    /// An event that the client would pass to the application.
    Event(Box<ClientEvent>),
}

/// One client.
#[derive(Debug)]
pub struct SimulatedClient(Core);

impl SimulatedClient {
    /// Creates a client, which dials at its first [`Self::tick`].
    pub fn new(config: &Config, credentials: Credentials, seed: u64) -> Self {
        Self(Core::new(config, credentials, seed))
    }

    /// Queues a direct message. The caller never reuses a `ticket`.
    pub fn send(&mut self, now: Duration, ticket: u64, to: UserId, message_id: MessageId) {
        let conversation = ConversationId::direct(&self.0.credentials().user, &to);
        let to = SendTarget::Receiver(to);
        let body = Body { text: "text".into(), ..Body::default() };
        let request = SendRequest { tag: 0, to, order: None, predecessor: None, message_id, body };
        self.0.send(now, ticket, conversation, request);
    }

    /// Confirms the messages up to `seq` as delivered.
    pub fn confirm(&mut self, now: Duration, conversation: ConversationId, seq: Seq) {
        self.0.confirm(now, None, conversation, Confirmation { seq, read: false });
    }

    /// Reports that a dial has succeeded.
    pub fn on_connected(&mut self, now: Duration, connection: u64) {
        self.0.on_dialled(now, connection);
    }

    /// Passes on a frame from a node.
    pub fn on_frame(&mut self, now: Duration, connection: u64, frame: ServerFrame) {
        self.0.on_frame(now, connection, frame);
    }

    /// Reports that a connection has closed.
    pub fn on_closed(&mut self, now: Duration, connection: u64) {
        self.0.on_connection_lost(now, connection, "closed".to_owned());
    }

    /// Handles the client's timers, but only if the client has asked to be woken at or before
    /// `now`. The real driver does the same.
    pub fn tick(&mut self, now: Duration) {
        if self.0.poll_timeout().is_some_and(|at| at <= now) {
            self.0.tick(now);
        }
    }

    /// Returns the next output.
    pub fn poll(&mut self, now: Duration) -> Option<Output> {
        while let Some(action) = self.0.poll_action() {
            match action {
                Action::Dial(id, node) => return Some(Output::Dial(id, node)),
                Action::Write(id, frame) => return Some(Output::Write(id, frame)),
                Action::Close(id) => return Some(Output::Close(id)),
                Action::Complete(Completion::Sent(ticket, result)) => {
                    return Some(Output::Sent(ticket, result));
                }
                // Simulated tokens do not expire.
                Action::RefreshToken(same) => self.0.on_token_refreshed(now, Ok(same)),
                // The other actions concern the store, keys, host names and REST, which are not
                // simulated.
                _ => {}
            }
        }
        self.0.poll_incoming().map(|event| Output::Event(Box::new(event)))
    }
}
