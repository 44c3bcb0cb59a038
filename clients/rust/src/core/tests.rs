//! Tests that drive the core with scripted frames and a virtual clock, without a network.

mod changes;
mod cluster;
mod connections;
mod delivery;
mod heads;
mod hostile_node;
mod ids;
mod keys;
mod outbox;
mod persistence;
mod properties;
mod relations;
mod restarts;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use chat::{Body, ConversationId, DeviceId, MessageId, Timestamp, UserId};
use proto::ProblemCode;
use proto::frame::{ClientFrame, SendRequest, SendTarget, ServerFrame, decode_client_frame};
use proto::frames::{self, Problem, sent};

use super::{Action, AddressSource, Completion, ConnectionId, Core, Ticket};
use crate::{ClientEvent, Config, Credentials, SendError, SendReceipt};

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn bob() -> UserId {
    UserId::parse("bob").expect("valid")
}

fn with_bob() -> ConversationId {
    ConversationId::direct(&alice().user, &bob())
}

fn to_bob(id: &str) -> SendRequest {
    SendRequest {
        tag: 0,
        to: SendTarget::Receiver(bob()),
        order: None,
        predecessor: None,
        message_id: MessageId::parse(id).expect("valid"),
        body: Body { text: id.into(), ..Body::default() },
    }
}

fn alice() -> Credentials {
    Credentials {
        user: UserId::parse("alice").expect("valid"),
        device: DeviceId(1),
        access_token: "access".into(),
        refresh_token: "refresh".into(),
        expires_at: Some(Timestamp(1_000_000)),
        installation_id: None,
    }
}

/// A core with a virtual clock, and a record of the actions that it emitted.
struct Harness {
    core: Core,
    now: Duration,
    ticket: Ticket,
    dialled: VecDeque<(ConnectionId, u16)>,
    written: BTreeMap<ConnectionId, VecDeque<ClientFrame>>,
    closed: Vec<ConnectionId>,
    sent: BTreeMap<Ticket, Result<SendReceipt, SendError>>,
    other_completions: Vec<Completion>,
    refreshes: Vec<Credentials>,
    /// The addresses that the core asked to resolve.
    lookups: Vec<(Vec<String>, AddressSource)>,
    /// The node list from the last `SetNodes` action.
    rest_nodes: Vec<SocketAddr>,
    /// The resume token in each connection's `Hello`.
    resume_tokens: BTreeMap<ConnectionId, Option<String>>,
}

impl Harness {
    fn new(nodes: u16) -> Harness {
        Harness::with_send_timeout(nodes, Config::new(Vec::new(), Vec::new()).send_timeout)
    }

    fn with_send_timeout(nodes: u16, send_timeout: Duration) -> Harness {
        Harness::with_config(nodes, |config| config.send_timeout = send_timeout)
    }

    fn with_config(nodes: u16, configure: impl FnOnce(&mut Config)) -> Harness {
        let nodes = (0..nodes).map(|at| ([127, 0, 0, 1], 7400 + at).into()).collect();
        let mut config = Config::new(nodes, Vec::new());
        configure(&mut config);
        let mut harness = Harness {
            core: Core::new(&config, alice(), 7),
            now: Duration::ZERO,
            ticket: 0,
            dialled: VecDeque::new(),
            written: BTreeMap::new(),
            closed: Vec::new(),
            sent: BTreeMap::new(),
            other_completions: Vec::new(),
            refreshes: Vec::new(),
            lookups: Vec::new(),
            rest_nodes: Vec::new(),
            resume_tokens: BTreeMap::new(),
        };
        harness.core.tick(harness.now);
        harness.drain_actions();
        harness
    }

    /// Returns a harness with an established connection.
    fn connected(nodes: u16) -> (Harness, ConnectionId) {
        let mut harness = Harness::new(nodes);
        let conn = harness.welcome();
        assert_eq!(harness.incoming(), [ClientEvent::Connected { node: 1 }]);
        (harness, conn)
    }

    /// Stops the client and starts a new one that remembers nothing. The harness keeps its ticket
    /// counter and the results of earlier sends.
    fn restart(&mut self) {
        self.core.stop();
        self.drain_actions();
        let sent = std::mem::take(&mut self.sent);
        *self = Harness { ticket: self.ticket, sent, ..Harness::new(3) };
    }

    /// Gives the core the keys of a new device.
    fn install_keys(&mut self) {
        let own = e2ee::DeviceIdentity { user: alice().user, device: alice().device };
        let store = crate::store::SharedStore::new(Box::new(crate::store::MemoryStore::new()));
        let keys = e2ee::Keyring::restore(own, Vec::new(), Box::new(store));
        self.core.install_keys(keys.expect("a new device has nothing to restore"));
    }

    fn drain_actions(&mut self) {
        self.drain_actions_with_store(&mut false);
    }

    /// Records all pending actions. Sets `wants_heads` if the core asked the store for the head of
    /// each conversation's hash chain.
    fn drain_actions_with_store(&mut self, wants_heads: &mut bool) {
        while let Some(action) = self.core.poll_action() {
            match action {
                Action::Dial(id, node) => self.dialled.push_back((id, node.port() - 7400)),
                Action::Write(id, bytes) => {
                    let frame = decode_client_frame(bytes).expect("a frame");
                    self.written.entry(id).or_default().push_back(frame);
                }
                Action::ConfirmRead(id, confirm) => {
                    self.written.entry(id).or_default().push_back(ClientFrame::Confirm(confirm));
                }
                Action::Close(id) => self.closed.push(id),
                Action::Complete(Completion::Sent(ticket, result)) => {
                    let before = self.sent.insert(ticket, result);
                    assert!(before.is_none(), "a ticket completes only once");
                }
                Action::Resolve(addresses, source) => self.lookups.push((addresses, source)),
                Action::SetNodes(nodes) => self.rest_nodes = nodes,
                Action::ReadHeads => *wants_heads = true,
                Action::Complete(other) => self.other_completions.push(other),
                Action::RefreshToken(old) => self.refreshes.push(old),
                // Key requests are left unanswered.
                Action::RequestKeys(..) => {}
            }
        }
    }

    /// Advances the clock, ticking the core at each of its timeouts.
    fn advance(&mut self, duration: Duration) {
        let end = self.now + duration;
        let mut wakes = 0;
        while let Some(at) = self.core.poll_timeout().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.core.tick(self.now);
            self.drain_actions();
            wakes += 1;
            assert!(wakes < 10_000, "the core's timers make progress");
        }
        self.now = end;
        self.core.tick(self.now);
        self.drain_actions();
    }

    /// Establishes the next dialled connection and sends `Welcome` on it.
    fn welcome(&mut self) -> ConnectionId {
        self.welcome_with_nodes(Vec::new())
    }

    /// Like `welcome`, but advertises `nodes`.
    fn welcome_with_nodes(&mut self, nodes: Vec<String>) -> ConnectionId {
        let (id, _) = self.dialled.pop_front().expect("a node was dialled");
        assert!(self.core.on_dialled(self.now, id), "the connection is still needed");
        self.drain_actions();
        let hello = self.next_frame(id);
        let ClientFrame::Hello(hello) = hello else { panic!("{hello:?}") };
        self.resume_tokens.insert(id, hello.resume);
        let welcome = frames::Welcome { node: 1, nodes, ..Default::default() };
        self.receive(id, ServerFrame::Welcome(welcome));
        id
    }

    fn hello_resume_token(&self, conn: ConnectionId) -> Option<String> {
        self.resume_tokens.get(&conn).cloned().flatten()
    }

    fn receive(&mut self, conn: ConnectionId, frame: ServerFrame) {
        self.core.on_frame(self.now, conn, frame);
        self.drain_actions();
    }

    fn disconnect(&mut self, conn: ConnectionId) {
        self.core.on_connection_lost(self.now, conn, "lost".into());
        self.drain_actions();
    }

    fn send(&mut self, id: &str) -> Ticket {
        self.ticket += 1;
        self.core.send(self.now, self.ticket, with_bob(), to_bob(id));
        self.drain_actions();
        self.ticket
    }

    fn next_frame(&mut self, conn: ConnectionId) -> ClientFrame {
        let queue = self.written.get_mut(&conn).expect("a frame was written to the connection");
        queue.pop_front().expect("a frame was written to the connection")
    }

    /// Takes the frames that were written to a connection and returns the sends among them.
    fn take_sends(&mut self, conn: ConnectionId) -> Vec<frames::Send> {
        let queue = self.written.remove(&conn).unwrap_or_default();
        let sends = queue.into_iter().filter_map(|frame| match frame {
            ClientFrame::Send(send) => Some(send),
            _ => None,
        });
        sends.collect()
    }

    fn reply_stored(&mut self, conn: ConnectionId, send: &frames::Send, seq: u64, order: u64) {
        let stored = frames::Stored { seq, at_ms: 1, duplicate: false, order, contiguous: false };
        self.reply(conn, send, sent::Result::Stored(stored));
    }

    fn reply_problem(&mut self, conn: ConnectionId, send: &frames::Send, code: ProblemCode) {
        let problem = proto::Problem::from_code(code).with_expected(1);
        // Set no retry delay in the problem, so that only the client's own backoff applies.
        let problem = frames::Problem { retry_after_ms: 0, ..problem.into() };
        self.reply(conn, send, sent::Result::Problem(problem));
    }

    fn reply(&mut self, conn: ConnectionId, send: &frames::Send, result: sent::Result) {
        let sent = frames::Sent {
            tag: send.tag,
            conversation: Bytes::copy_from_slice(with_bob().as_bytes()),
            message_id: send.message_id.clone(),
            result: Some(result),
        };
        self.receive(conn, ServerFrame::Sent(sent));
    }

    fn incoming(&mut self) -> Vec<ClientEvent> {
        std::iter::from_fn(|| self.core.poll_incoming()).collect()
    }

    /// Returns the seqs of the messages that were delivered since the last call.
    fn received(&mut self) -> Vec<u64> {
        let messages = self.incoming().into_iter().filter_map(|item| match item {
            ClientEvent::Message(message) => Some(message.seq),
            _ => None,
        });
        messages.collect()
    }
}

/// Returns the message id and order number of each send.
fn ids_and_orders(sends: &[frames::Send]) -> Vec<(&str, u64)> {
    sends.iter().map(|send| (send.message_id.as_str(), send.order)).collect()
}

fn message(seq: u64) -> frames::Message {
    frames::Message {
        conversation: Bytes::copy_from_slice(with_bob().as_bytes()),
        seq,
        sender: "bob".into(),
        receiver: "alice".into(),
        message_id: format!("b{seq}"),
        ..Default::default()
    }
}

/// Returns a frame that gives the client a resume token. With a token, the next connection resumes,
/// and the client does not compare its history with the cluster's.
fn resume_token() -> ServerFrame {
    ServerFrame::Resume(frames::Resume { token: "token".into(), reset: false })
}

fn deliver(seqs: &[u64]) -> ServerFrame {
    let messages = seqs.iter().map(|seq| message(*seq)).collect();
    ServerFrame::Deliver(frames::Deliver { messages, catching_up: false })
}
