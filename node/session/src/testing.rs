//! Test helpers that create a session context on top of a fake cluster.

use std::sync::Arc;

use assets::testing::assets_with_object_store;
use auth::authenticator::Authenticator;
use auth::issuers::Issuers;
use auth::rate_limits::RateLimits;
use auth::testing::token_service;
use delivery::fanout::SessionRegistry;
use delivery::presence::{Presence, RemotePresence, WatchRegistry};
use delivery::remote_events::RemoteEvents;
use delivery::resume::RecentChanges;
use delivery::testing::{NoOtherNodes, fake_delivery_node};
use delivery::typing::TypingNotifier;
use runtime::background::BackgroundRuntime;
use runtime::clock::SeededEntropy;
use runtime::outgoing::NoOutgoingHttp;
use shard::read::history::HistoryReader;
use shard::read::query::Shards;
use shard::routing::router::{Router, RouterBackend};
use shard::testing::FakeCluster;
use shard::trace::MessageTracer;

use super::SessionContext;
use crate::send::{HookClient, SendPipeline};

/// Creates a fake cluster and the session context of one node. The cluster publishes its events to
/// that node.
pub fn fake_session_node() -> (Arc<FakeCluster>, Arc<SessionContext>) {
    let (fake, node) = fake_delivery_node();
    let context = session_context(&fake, node.session_registry, fake.clone());
    (fake, Arc::new(context))
}

/// Creates the session context for a node of the cluster `fake`. The context routes commands
/// through `route`.
///
/// To simulate a second node that receives no events, pass a new `session_registry`.
pub fn session_context(
    fake: &Arc<FakeCluster>,
    session_registry: SessionRegistry,
    route: Arc<dyn RouterBackend>,
) -> SessionContext {
    let recent_activity = RecentChanges::default();
    fake.add_listener(recent_activity.clone());
    let tokens = token_service();
    let router = Router::new(route);
    let shards = Shards::for_test(fake.tables.clone(), router.clone());
    let clock: Arc<dyn runtime::clock::Clock> = fake.clock.clone();
    let other_nodes: Arc<dyn RemotePresence> = Arc::new(NoOtherNodes);
    let profile_cache = session_registry.profile_cache().clone();
    let authenticator = Authenticator::new(
        tokens,
        Issuers::default(),
        shards.clone(),
        profile_cache,
        clock.clone(),
    );
    let presence = Presence::new(
        session_registry.clone(),
        Arc::clone(&other_nodes),
        shards.clone(),
        Arc::clone(&clock),
    );
    let assets = assets_with_object_store(fake, None);
    let entropy: Arc<dyn runtime::clock::Entropy> = Arc::new(SeededEntropy::new(42));
    let no_config = tokio::sync::watch::channel(None).1;
    let profiles = authenticator.profiles.clone();
    let pipeline = SendPipeline {
        unmanaged: Default::default(),
        policies: crate::send::Policies::new(fake.cluster_view(), shards.clone(), profiles.clone()),
        shards: shards.clone(),
        profiles,
        lists: Arc::clone(&authenticator.lists),
        assets: assets.clone(),
        hook: HookClient::new(no_config, Arc::new(NoOutgoingHttp), Arc::clone(&clock)),
        entropy: Arc::clone(&entropy),
    };
    SessionContext {
        pipeline: Arc::new(pipeline),
        history: HistoryReader::new(shards.clone()),
        typing: TypingNotifier::new(session_registry.clone(), shards.clone()),
        node: 1,
        background: BackgroundRuntime::default(),
        assets,
        limits: Arc::new(RateLimits::default()),
        watches: WatchRegistry::default(),
        remote_events: RemoteEvents::for_test(),
        recent_activity,
        trace: MessageTracer::default(),
        entropy,
        shards,
        router,
        lists: Arc::clone(&authenticator.lists),
        tokens: authenticator.tokens.clone(),
        authenticator: Arc::new(authenticator),
        session_registry,
        presence,
        other_nodes,
        clock,
    }
}
