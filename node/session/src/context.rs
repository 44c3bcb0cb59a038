//! [`SessionContext`], the handles that all client sessions of a node share.

use std::sync::Arc;

use assets::AssetService;
use auth::authenticator::Authenticator;
use auth::rate_limits::RateLimits;
use auth::tokens::TokenService;
use delivery::fanout::SessionRegistry;
use delivery::presence::{Presence, RemotePresence, WatchRegistry};
use delivery::remote_events::RemoteEvents;
use delivery::resume::{AppliedIndexes, RecentChanges};
use delivery::typing::TypingNotifier;
use runtime::background::BackgroundRuntime;
use runtime::clock::{Clock, Entropy};
use shard::read::conversation_lists::ConversationLists;
use shard::read::history::HistoryReader;
use shard::read::query::Shards;
use shard::routing::router::Router;
use shard::trace::MessageTracer;

use crate::send::SendPipeline;

/// What a session needs from the rest of the node.
pub struct SessionContext {
    /// This node's id.
    pub node: u64,
    /// Low-priority runtime on which history is read.
    pub background: BackgroundRuntime,
    /// Routes commands and linearizable reads to the shards.
    pub router: Router,
    /// Reads any shard.
    pub shards: Shards,
    /// Reads pages of history.
    pub history: HistoryReader,
    /// Checks and reads users' conversation lists.
    pub lists: Arc<ConversationLists>,
    /// Grants a conversation access to the assets that a message refers to.
    pub assets: AssetService,
    /// Checks and submits proposals.
    pub pipeline: Arc<SendPipeline>,
    /// Verifies tokens and their sessions.
    pub authenticator: Arc<Authenticator>,
    /// Signs and verifies resume tokens.
    pub tokens: TokenService,
    /// Rate limits and admission control.
    pub limits: Arc<RateLimits>,
    /// The sessions connected to this node; shared with the fan-out.
    pub session_registry: SessionRegistry,
    /// Knows who is online, on any node.
    pub presence: Presence,
    /// Presence subscriptions of this node's connections.
    pub watches: WatchRegistry,
    /// Posts typing indicators to this node's sessions.
    pub typing: TypingNotifier,
    /// Registers this node's sessions with the other nodes, and sends typing indicators to the
    /// sessions on those nodes.
    pub other_nodes: Arc<dyn RemotePresence>,
    /// Subscribes sessions to the events of the shards that this node does not serve.
    pub remote_events: RemoteEvents,
    /// Tracks which conversations changed recently in the replicas on this node.
    pub recent_activity: RecentChanges,
    /// Records when messages passed each stage on this node.
    pub trace: MessageTracer,
    /// The source of wall time.
    pub clock: Arc<dyn Clock>,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
}

impl SessionContext {
    /// Returns, for each shard, a log index up to which the sessions have been notified of every
    /// event.
    pub(crate) fn checkpoints(&self) -> AppliedIndexes {
        self.remote_events.checkpoints(&self.recent_activity.applied_indexes())
    }
}
