//! Client sessions: the server side of one device's connection. A session handles the client's
//! requests and delivers messages to it.
//!
//! A device must get each conversation's messages in order, although it disconnects, reads slowly
//! and changes nodes. A session therefore keeps a position in each conversation, and reads what the
//! device lacks from the shard. `core` is the sans-IO state machine that decides this, `codec`
//! translates between frames and the types of `protocol`, and `driver` is the per-connection task
//! that does all IO and waiting. Start at `serve`, which authenticates the client (`setup`).
//!
//! # Terms
//!
//! * A *seq* is a message's sequence number in its conversation.
//! * A *slot* is a hash partition of the key space. Each belongs to one shard (a Raft group).
//! * A *hint* is an in-memory notification that a shard has applied a message, change or receipt.
//!   Hints can be dropped or stale; the shard's rows, which `reads` queries, are authoritative.
//! * A conversation's *watermarks* are the seqs up to which all other members have received and
//!   read it. They determine the delivery status of the user's own messages.
//!
//! # Sending
//!
//! 1. `handle_frames` in the driver decodes JSON or protobuf, and the core's `send_message` builds
//!    a `chat` command.
//! 2. The `SendPipeline` (`send`), which the REST API uses too, does the work that a shard's state
//!    machine cannot do. It checks the policies and the storage quota (`send/policy.rs`). It calls
//!    the before-send hook, with which the application's backend approves messages. It also grants
//!    the conversation access to the attached files.
//! 3. The router passes the command to the conversation's shard, where the `chat` state machine
//!    accepts or refuses the message. `complete_send` then answers the client.
//!
//! # Receiving
//!
//! `handle_hint` compares a hint's seq with the next one that the connection needs (`deliveries`).
//! If they are equal, the message is sent. A lower seq was sent before. A higher one reveals a gap,
//! which is filled by reading the shard. For channels, see `deliveries/channels.rs`.
//!
//! # Invariants
//!
//! * Within a conversation, older messages are delivered first, also during catch-up.
//! * A change, such as an edit, is sent after all messages that preceded it.
//! * While a message waits for a policy check or for the hook, the session holds back later
//!   messages to the same conversation, but not messages to other conversations.
//! * A session subscribes to events before it reads its position, so it misses none in between.

mod admission;
mod approval_queue;
mod codec;
mod context;
mod core;
mod deliveries;
mod drain_timer;
mod driver;
mod freshness;
mod move_requests;
mod protocol;
mod reads;
pub mod send;
mod sends;
mod setup;
mod status_resend;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod typing;

pub use context::SessionContext;
pub(crate) use drain_timer::DrainWindow;
pub use reads::register_queries;

use std::sync::Arc;

use futures::FutureExt as _;
use runtime::clock::Entropy;
use runtime::cost;
use runtime::wake_batcher::WakeBatcher;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;
use transport::{ConnectionHandler, FramedConnection};

use move_requests::MoveRequests;

/// The current client addresses of the other nodes. Clients fail over to them when this node stops
/// or becomes unreachable.
pub type NodeAddresses = watch::Receiver<Vec<String>>;

/// The addresses of the other nodes, rotated by a random offset for each client.
///
/// Clients connect to the first address they know. With a fixed order, all clients of a stopping
/// node would move to the same node, and after a rolling restart all clients would end up on one.
#[derive(Clone)]
struct RedirectAddresses {
    nodes: NodeAddresses,
    entropy: Arc<dyn Entropy>,
}

impl RedirectAddresses {
    #[cfg(any(test, feature = "fuzzing"))]
    fn fixed(addresses: Vec<String>) -> Self {
        let entropy = Arc::new(runtime::clock::SeededEntropy::new(1));
        Self { nodes: watch::channel(addresses).1, entropy }
    }

    /// Returns the node addresses to send to one client. The list is rotated to start at a random
    /// node, so that clients do not all get the same node first.
    fn rotated(&self) -> Vec<String> {
        let mut addresses = self.nodes.borrow().clone();
        let first = self.entropy.next_u64().checked_rem(addresses.len() as u64);
        addresses.rotate_left(first.map_or(0, |first| first as usize));
        addresses
    }
}

/// Runs a session for each client connection.
#[derive(Clone)]
pub struct Sessions {
    context: Arc<SessionContext>,
    wake_batcher: WakeBatcher,
    redirects: RedirectAddresses,
    drain: DrainWindow,
    moves: Arc<MoveRequests>,
    stop: CancellationToken,
    /// A child token of `stop`. Cancelling it closes the connections that are open at that moment,
    /// without stopping the node.
    close: Arc<parking_lot::Mutex<CancellationToken>>,
}

impl Sessions {
    /// Creates the session service. Session tasks are woken through `wake_batcher`.
    ///
    /// When `stop` is cancelled, each connection is sent `node_addresses` and closed. While `drain`
    /// is set, each client is instead asked to move at a random time and gets a grace period to do
    /// so.
    pub fn new(
        context: Arc<SessionContext>,
        wake_batcher: WakeBatcher,
        node_addresses: NodeAddresses,
        drain: DrainWindow,
        stop: CancellationToken,
    ) -> Self {
        let redirects =
            RedirectAddresses { nodes: node_addresses, entropy: Arc::clone(&context.entropy) };
        let close = Arc::new(stop.child_token().into());
        Self { context, wake_batcher, redirects, drain, moves: Arc::default(), stop, close }
    }

    /// Asks one client to move to the node whose client address is `destination` (`host:port`).
    ///
    /// The oldest connection that has not been asked before is sent a `GoAway` that lists
    /// `destination` first. The connection stays open and is served until the client closes it.
    pub fn ask_one_to_move(&self, destination: String) {
        self.moves.ask_one(destination);
    }

    /// Closes the open connections without a resume token, and keeps accepting new ones.
    pub fn close_all(&self) {
        std::mem::replace(&mut *self.close.lock(), self.stop.child_token()).cancel();
    }

    /// Returns the handler that the client listener calls for each connection. Its future completes
    /// when the connection has closed.
    pub fn connection_handler(&self) -> ConnectionHandler {
        let sessions = self.clone();
        Arc::new(move |conn| Box::pin(sessions.wake_batcher.wrap(sessions.serve(conn))))
    }

    fn serve(&self, conn: FramedConnection) -> impl Future<Output = ()> + use<> {
        let open = OpenConnection(metrics::gauge!("synod_connections", "kind" => conn.kind.name()));
        open.0.increment(1.0);
        let context = Arc::clone(&self.context);
        let signals = driver::NodeSignals {
            redirects: self.redirects.clone(),
            drain: self.drain.clone(),
            moves: Arc::clone(&self.moves),
            stop: self.stop.clone(),
            close: self.close.lock().clone(),
        };
        // Use one tracing span for the whole connection. A span for each frame would add to the
        // cost of every message.
        let span = tracing::error_span!("chat", route = "/chat", transport = conn.kind.name());
        cost::metered(None, driver::run(conn, context, signals))
            .instrument(span)
            .map(move |()| drop(open))
    }
}

/// Decrements the gauge of open connections when dropped. This needs a guard, because when a
/// connection is evicted, its future is dropped before it completes.
struct OpenConnection(metrics::Gauge);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

/// Decodes one frame as a session would and discards the result. Entry point for fuzzing.
#[cfg(feature = "fuzzing")]
pub fn fuzz_decode_frame(
    encoding: transport::Encoding,
    clock: Arc<dyn runtime::clock::Clock>,
    frame: bytes::Bytes,
) {
    let mut requests = Vec::new();
    let redirects = RedirectAddresses::fixed(Vec::new());
    let _ = codec::Codec::new(encoding, 1, clock, redirects, false).decode(frame, &mut requests);
}

#[cfg(test)]
mod tests;
