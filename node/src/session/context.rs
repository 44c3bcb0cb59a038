//! [`SessionContext`], the handles that all client sessions of a node share.

use std::sync::Arc;

use crate::assets::AssetService;
use crate::auth::authenticator::Authenticator;
use crate::auth::rate_limits::RateLimits;
use crate::auth::tokens::TokenService;
use crate::delivery::fanout::SessionRegistry;
use crate::delivery::presence::{Presence, RemotePresence, WatchRegistry};
use crate::delivery::remote_events::RemoteEvents;
use crate::delivery::resume::{AppliedIndexes, RecentChanges};
use crate::delivery::typing::TypingNotifier;
use crate::runtime::background::BackgroundRuntime;
use crate::runtime::clock::{Clock, Entropy};
use crate::send::SendPipeline;
use crate::shard::conversation_lists::ConversationLists;
use crate::shard::history::HistoryReader;
use crate::shard::query::Shards;
use crate::shard::router::Router;
use crate::shard::trace::MessageTracer;

/// What a session needs from the rest of the node.
pub(crate) struct SessionContext {
    /// This node's id.
    pub(crate) node: u64,
    /// Low-priority runtime on which history is read.
    pub(crate) background: BackgroundRuntime,
    /// Routes commands and linearizable reads to the shards.
    pub(crate) router: Router,
    /// Reads any shard.
    pub(crate) shards: Shards,
    pub(crate) history: HistoryReader,
    pub(crate) lists: Arc<ConversationLists>,
    /// Grants a conversation access to the assets that a message refers to.
    pub(crate) assets: AssetService,
    /// Checks and submits proposals.
    pub(crate) pipeline: Arc<SendPipeline>,
    pub(crate) authenticator: Arc<Authenticator>,
    /// Signs and verifies resume tokens.
    pub(crate) tokens: TokenService,
    /// Rate limits and admission control.
    pub(crate) limits: Arc<RateLimits>,
    /// The sessions connected to this node; shared with the fan-out.
    pub(crate) session_registry: SessionRegistry,
    pub(crate) presence: Presence,
    /// Presence subscriptions of this node's connections.
    pub(crate) watches: WatchRegistry,
    /// Posts typing indicators to this node's sessions.
    pub(crate) typing: TypingNotifier,
    /// Sends typing indicators to the other nodes.
    pub(crate) other_nodes: Arc<dyn RemotePresence>,
    /// Subscribes sessions to the events of the shards that this node does not serve.
    pub(crate) remote_events: RemoteEvents,
    /// Tracks which conversations changed recently in the replicas on this node.
    pub(crate) recent_activity: RecentChanges,
    /// Records when messages passed each stage on this node.
    pub(crate) trace: MessageTracer,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
}

impl SessionContext {
    /// Returns, for each shard, an index up to which every hint has been posted to the sessions.
    pub(super) fn checkpoints(&self) -> AppliedIndexes {
        self.remote_events.checkpoints(&self.recent_activity.applied_indexes())
    }
}
