//! The last step of startup: builds the REST API, the sessions and the background services on top
//! of the shards, and starts the client listener.

use std::sync::Arc;

use api::ApiState;
use api::web_transport::WebTransportInfo;
use assets::AssetService;
use assets::objects::ObjectStoreClient;
use auth::api_keys::ApiKeys;
use auth::authenticator::Authenticator;
use auth::issuers::Issuers;
use auth::passwords::PasswordService;
use auth::rate_limits::RateLimits;
use auth::tokens::{self, KeySet, SigningSeed, TokenKeySource, TokenService};
use control::identity::{AcmeRenewer, CertificateRenewer, IdentityError, TlsEndpoints};
use control::membership;
use delivery::directory::Directory;
use delivery::partial::PartialBroadcaster;
use delivery::presence::{Presence, RemotePresence, WatchService};
use delivery::typing::TypingNotifier;
use futures::FutureExt as _;
use operator::cluster_api::{self, AdminState};
use operator::operations::{OperationsState, ServingState};
use operator::{readiness, telemetry};
use search::SearchCoordinator;
use session::send::{HookClient, Policies, SendPipeline};
use session::{NodeAddresses, SessionContext, Sessions};
use shard::meta::MetaClient;
use shard::meta::cluster_view::ClusterView;
use shard::meta::config_watch::ClusterConfigWatch;
use shard::read::history::HistoryReader;
use tokio::sync::watch;
use transport::BrowserIdentity;
use transport::client_listener::{self, Limits};
use workers::cleanup::CleanupWorker;
use workers::feed::{EventFeed, FeedTrimmer, WebhookSender};
use workers::push::{self, Pusher, VapidKeySource};
use workers::retention;

use super::shard_access::ShardAccess;
use super::{Error, RunningNode, configured};
use crate::revocation::disconnect_users_of_unreachable_shards;
use crate::systemd::SystemdNotifier;
use crate::{connection_balance, progress};

/// What a client listener serves.
pub(super) struct Frontend {
    /// The routes of the client API and the operator API.
    pub(super) rest: axum::Router,
    pub(super) sessions: Sessions,
    pub(super) api_state: Arc<ApiState>,
    meta: MetaClient,
}

impl RunningNode {
    /// Builds all routes and the sessions, and starts the services that they rely on.
    pub(super) async fn start_frontend(
        &mut self,
        access: ShardAccess,
        meta: MetaClient,
        operations_state: OperationsState,
    ) -> Result<Frontend, Error> {
        let config_rx = meta.watch_config();
        let stop = self.stop.clone();
        let vapid_task = push::ensure_vapid_key(self.node.raft.clone(), config_rx, stop);
        self.tasks.spawn_finite("VAPID key", vapid_task);
        let issuers = configured::load_issuers(&self.config.auth).await?;
        self.tasks.spawn_finite("issuer keys", issuers.clone().refresh_keys(self.stop.clone()));
        let objects = configured::open_object_store(&self.config).await?;
        let (api_state, sessions) = self.build_frontend(&access, &meta, issuers, objects)?;
        self.start_token_key_retirement(meta.clone());
        let peers = self.node.peers.clone();
        let raft = self.node.raft.clone();
        let backups = self.node.backups.get().cloned().expect("set before clients are served");
        let readiness = readiness::router(Arc::clone(&operations_state.node));
        let admin_state = Arc::new(AdminState {
            api: Arc::clone(&api_state),
            tables: Arc::clone(&self.tables),
            meta: meta.clone(),
            peers,
            raft,
            backups,
            trace: self.node.trace.clone(),
            operations: operations_state,
        });
        cluster_api::serve_peers(&self.node.handlers, &admin_state);
        let rest = api::router(Arc::clone(&api_state))
            .layer(axum::Extension(api::ExtraPaths(crate::admin_openapi)))
            .merge(cluster_api::router(admin_state));
        let rest = rest.merge(readiness);
        Ok(Frontend { rest, sessions, api_state, meta })
    }

    /// Serves clients until the node stops.
    pub(super) async fn serve_clients(&mut self, frontend: Frontend) -> Result<(), Error> {
        let Frontend { rest, sessions, api_state, meta } = frontend;
        let tls = &self.config.tls;
        let identity = configured::load_client_identity(&self.config).await?;
        let identities = TlsEndpoints {
            tls: Arc::new(tls.clone()),
            peers: self.node.peers.clone(),
            clients: identity.clone(),
            browsers: api_state.web_transport.identity.clone(),
            certificates: self.node.certificates.clone(),
        };
        let settings = self.config.acme.clone();
        let clock = Arc::clone(&self.clock);
        let acme = AcmeRenewer { settings, meta: meta.clone(), clock };
        self.tasks.spawn_finite("public certificates", acme.run(self.stop.clone()));
        self.start_trace_export();
        let config = self.config.clone();
        let clock = Arc::clone(&self.clock);
        let renewer =
            CertificateRenewer { config, meta: meta.clone(), clock, endpoints: identities };
        self.tasks.spawn_critical("certificates", renewer.run(self.stop.clone()));
        let config = client_listener::Config {
            listen: self.config.listen.client,
            plain_listen: self.config.listen.plain,
            tls: identity,
            browser_identity: api_state.web_transport.identity.clone(),
            limits: self.connection_limits(),
            proxies: self.config.listen.proxies().map_err(Error::Config)?,
            meters: Some(api_state.limits.budgets.clone()),
            background_runtime: self.background.handle(),
        };
        let listener =
            client_listener::serve(config, rest, sessions.connection_handler(), self.stop.clone())
                .await?;
        self.node.serving_state.send_replace(ServingState::Serving);
        tracing::info!(address = %listener.address(), "ready for clients");
        let notify = SystemdNotifier::from_environment();
        self.tasks.spawn_critical("watchdog", notify.run(listener.address(), self.stop.clone()));
        // Track the listener as a task, so that shutdown waits until all connections have been
        // notified and released.
        self.tasks.spawn_critical("client listener", listener.stopped());
        self.stop.cancelled().await;
        Ok(())
    }

    /// Returns the configured connection limits, reduced to what the open file limit allows.
    pub(super) fn connection_limits(&self) -> Limits {
        let listen = &self.config.listen;
        let connections_max = listen.connections_max.min(self.descriptors.connections);
        if connections_max < listen.connections_max {
            tracing::warn!(
                connections_max,
                configured = listen.connections_max,
                "the limit of open files reduces listen.connections_max; raise the hard limit \
                 (LimitNOFILE, `ulimit -Hn`) to serve more clients"
            );
        }
        let defaults = Limits::default();
        // After a restart, all clients reconnect at once. Make the burst limit on handshakes large
        // enough for one address to open each of its connections twice.
        let reconnects = listen.connections_per_address_max.saturating_mul(2);
        let reconnects = u32::try_from(reconnects).unwrap_or(u32::MAX);
        Limits {
            connections_max,
            connections_per_address_max: listen.connections_per_address_max,
            handshakes_per_second: listen.handshakes_per_second,
            handshake_burst: defaults.handshake_burst.max(reconnects),
            ..defaults
        }
    }

    /// Starts the task that retires signing keys once all of their tokens have expired.
    fn start_token_key_retirement(&mut self, meta: MetaClient) {
        let retire = tokens::retire_expired_keys(meta, Arc::clone(&self.clock));
        self.tasks.spawn_until_stopped("token keys", retire);
    }

    /// Starts exporting traces, if a collector is configured.
    fn start_trace_export(&mut self) {
        let settings = self.config.telemetry.clone();
        let node = self.config.node;
        let cluster = self.config.cluster.id.clone();
        let trace = self.node.trace.clone();
        let clock = Arc::clone(&self.clock);
        let stop = self.stop.clone();
        let task = telemetry::export(settings, node, cluster, trace, clock, stop);
        self.tasks.spawn_finite("traces", task);
    }

    /// Builds the REST API's state and the sessions, and starts the services that they rely on.
    ///
    /// # Errors
    /// If the certificate for browsers cannot be generated.
    pub(crate) fn build_frontend(
        &mut self,
        access: &ShardAccess,
        meta: &MetaClient,
        issuers: Issuers,
        objects: Option<ObjectStoreClient>,
    ) -> Result<(Arc<ApiState>, Sessions), Error> {
        let config_rx = meta.watch_config();
        let browsers =
            BrowserIdentity::generate(self.clock.now().0).map_err(IdentityError::from)?;
        let keys = self.watch_token_keys(config_rx.clone());
        let assets = self.start_assets(access, objects);
        let tokens = TokenService::new(Arc::new(ClusterTokenKeys(keys)));
        let directory = self.start_directory(access);
        let context = self.session_context(access, assets, tokens, issuers, directory, &config_rx);
        let context = Arc::new(context);
        let api_state = Arc::new(self.api_state(&context, &access.cluster, browsers, meta));
        api_state.feed.register_waits(&access.queries);
        if let Some(reloader) = &self.node.reloader {
            let limits = Arc::downgrade(&context.limits);
            reloader.on_limits_change(move |rates| {
                if let Some(limits) = limits.upgrade() {
                    limits.set_rates(rates);
                }
            });
        }
        if let Some(search) = &self.search {
            search.register_requests(
                &self.node.handlers,
                access.shards.clone(),
                self.background.clone(),
            );
        }
        self.start_pusher(&api_state);
        self.start_cleanup(&api_state);
        self.start_feed_tasks(&api_state);
        self.start_retention(&api_state);
        self.start_dormancy(&api_state);
        self.tasks
            .spawn_critical("presence", context.presence.clone().run_refresh(self.stop.clone()));
        progress::register_requests(&self.node);
        let drain_period = Arc::clone(&self.drain_period);
        let monitor = progress::monitor(self.node.clone(), config_rx.clone(), drain_period);
        self.tasks.spawn_finite("progress", self.tasks.until_stopped(monitor));
        let revocation =
            disconnect_users_of_unreachable_shards(self.node.clone(), context.router.clone());
        self.tasks.spawn_until_stopped("revocation", revocation);
        let other_addresses = self.watch_redirect_addresses(config_rx.clone());
        let drain_period = self.drain_period.subscribe();
        let wake_batcher = self.node.wake_batcher.clone();
        let stop = self.stop.clone();
        let sessions = Sessions::new(context, wake_batcher, other_addresses, drain_period, stop);
        let resets = close_on_new_history(sessions.clone(), config_rx);
        self.tasks.spawn_finite("history epoch", self.tasks.until_stopped(resets));
        self.start_connection_balance(&sessions);
        Ok((api_state, sessions))
    }

    /// Starts balancing the client connections between this node and the others, unless that is
    /// turned off.
    fn start_connection_balance(&mut self, sessions: &Sessions) {
        let is_enabled = self.config.listen.balance_connections;
        let connections_max = self.config.listen.connections_max.min(self.descriptors.connections);
        connection_balance::register_requests(&self.node, is_enabled, connections_max);
        if is_enabled {
            let balance = connection_balance::run(self.node.clone(), sessions.clone());
            self.tasks.spawn_until_stopped("connection balance", balance);
        }
    }

    /// Creates the services that sessions use.
    fn session_context(
        &self,
        access: &ShardAccess,
        assets: AssetService,
        tokens: TokenService,
        issuers: Issuers,
        directory: Directory,
        config_rx: &ClusterConfigWatch,
    ) -> SessionContext {
        let shards = access.shards.clone();
        let router = shards.router().clone();
        let session_registry = self.node.session_registry.clone();
        let clock = Arc::clone(&self.clock);
        let other_nodes: Arc<dyn RemotePresence> = Arc::new(directory);
        let profile_cache = session_registry.profile_cache().clone();
        let cluster = access.cluster.clone();
        let authenticator = Authenticator::new(
            tokens,
            issuers,
            shards.clone(),
            cluster,
            profile_cache,
            clock.clone(),
        );
        let presence = Presence::new(
            session_registry.clone(),
            Arc::clone(&other_nodes),
            shards.clone(),
            Arc::clone(&clock),
        );
        let profiles = authenticator.profiles.clone();
        let pipeline = SendPipeline {
            unmanaged: Default::default(),
            policies: Policies::new(access.cluster.clone(), shards.clone(), profiles.clone()),
            shards: shards.clone(),
            profiles,
            lists: Arc::clone(&authenticator.lists),
            assets: assets.clone(),
            hook: HookClient::new(
                config_rx.clone(),
                Arc::clone(&self.outgoing_http),
                Arc::clone(&clock),
            ),
            entropy: Arc::clone(&self.entropy),
        };
        SessionContext {
            pipeline: Arc::new(pipeline),
            history: HistoryReader::new(shards.clone()),
            typing: TypingNotifier::new(session_registry.clone(), shards.clone()),
            node: self.config.node,
            background: self.background.clone(),
            limits: Arc::new(RateLimits::new(&self.config.limits)),
            watches: self.node.watches.clone(),
            remote_events: self.node.remote_events.clone(),
            recent_activity: self.node.recent_changes.clone(),
            trace: self.node.trace.clone(),
            entropy: Arc::clone(&self.entropy),
            assets,
            router,
            shards,
            lists: Arc::clone(&authenticator.lists),
            tokens: authenticator.tokens.clone(),
            authenticator: Arc::new(authenticator),
            session_registry,
            presence,
            other_nodes,
            clock,
        }
    }

    /// Creates the state of the REST handlers. They share the services in `context` with the
    /// sessions, so that both charge the same rate limits and see the same caches.
    fn api_state(
        &self,
        context: &SessionContext,
        cluster: &ClusterView,
        browsers: BrowserIdentity,
        meta: &MetaClient,
    ) -> ApiState {
        let config_rx = meta.watch_config();
        ApiState {
            api_keys: ApiKeys::new(Arc::new(meta.clone())),
            meta: Arc::new(meta.clone()),
            node: context.node,
            background: context.background.clone(),
            router: context.router.clone(),
            shards: context.shards.clone(),
            history: context.history.clone(),
            lists: Arc::clone(&context.lists),
            assets: context.assets.clone(),
            pipeline: Arc::clone(&context.pipeline),
            link_previews: api::LinkPreviewFetcher::new(Arc::clone(&self.outgoing_http)),
            partials: PartialBroadcaster::new(
                context.typing.clone(),
                Arc::clone(&context.other_nodes),
            ),
            trace: context.trace.clone(),
            authenticator: Arc::clone(&context.authenticator),
            tokens: context.tokens.clone(),
            limits: Arc::clone(&context.limits),
            presence: context.presence.clone(),
            clock: Arc::clone(&context.clock),
            entropy: Arc::clone(&context.entropy),
            passwords: if self.config.cheap_passwords {
                PasswordService::cheap()
            } else {
                PasswordService::default()
            },
            feed: EventFeed {
                shards: context.shards.clone(),
                meta: Arc::new(meta.clone()),
                applied: self.node.applied.subscribe(),
            },
            drain_period: self.drain_period.subscribe(),
            push_kinds: self.config.push.supported_targets(),
            push_key: VapidKeySource::new(config_rx.clone()),
            search: self.search.clone().map(|local| SearchCoordinator {
                local,
                shards: context.shards.clone(),
                peers: self.node.peers.clone(),
                cluster: cluster.clone(),
            }),
            cluster: cluster.clone(),
            web_transport: WebTransportInfo::new(browsers, self.config.node, config_rx.clone()),
        }
    }

    /// Creates the asset service and starts its sweep and grant revocation tasks.
    fn start_assets(
        &mut self,
        access: &ShardAccess,
        objects: Option<ObjectStoreClient>,
    ) -> AssetService {
        let assets = AssetService::new(assets::AssetDeps {
            node: self.config.node,
            local: self.assets.clone(),
            peers: self.node.peers.clone(),
            cluster: access.cluster.clone(),
            shards: access.shards.clone(),
            clock: Arc::clone(&self.clock),
            entropy: Arc::clone(&self.entropy),
            objects,
            settings: self.config.assets.clone(),
            descriptors: self.descriptors,
            stop: self.stop.clone(),
        });
        assets.register_requests(&self.node.handlers);
        assert!(self.uploads.set(assets.downgrade()).is_ok(), "a node starts serving only once");
        self.spawn_background("asset sweep", self.tasks.until_stopped(assets.clone().run_sweep()));
        let revocation = self.tasks.until_stopped(assets.clone().run_revocation());
        self.spawn_background("asset grant revocation", revocation);
        assets
    }

    /// Starts sending push notifications for the shards that this node leads.
    fn start_pusher(&mut self, api_state: &ApiState) {
        let pusher = Pusher::new(push::PusherDeps {
            hints: self.node.push_hints.clone(),
            budgets: Arc::clone(&api_state.limits.budgets),
            cluster: api_state.cluster.clone(),
            shards: api_state.shards.clone(),
            presence: api_state.presence.clone(),
            http: Arc::clone(&self.outgoing_http),
            clock: Arc::clone(&self.clock),
            entropy: Arc::clone(&self.entropy),
            key: api_state.push_key.clone(),
            services: Arc::clone(&self.push_services),
            settings: self.config.push.clone(),
        });
        self.spawn_background("pushes", pusher.run(self.stop.clone()));
        let sweep = self.tasks.until_stopped(api_state.push_addresses().run_sweep());
        self.spawn_background("push address sweep", sweep);
    }

    /// Starts trimming the event feed and delivering it to webhooks, for the shards that this node
    /// leads.
    fn start_feed_tasks(&mut self, api_state: &ApiState) {
        let feed = api_state.feed.clone();
        let cluster = api_state.cluster.clone();
        let clock = Arc::clone(&self.clock);
        let sender = WebhookSender {
            feed: feed.clone(),
            cluster: cluster.clone(),
            http: Arc::clone(&self.outgoing_http),
            clock: Arc::clone(&clock),
            entropy: Arc::clone(&self.entropy),
        };
        let trimmer = FeedTrimmer { feed, cluster, clock };
        let both = futures::future::join(trimmer.run(), sender.run()).map(drop);
        self.spawn_background("event feed", self.tasks.until_stopped(both));
    }

    /// Starts this node's part of the directory that records on which nodes each user is connected.
    /// Also starts the presence watch lists, which rely on the directory.
    fn start_directory(&mut self, access: &ShardAccess) -> Directory {
        let sessions = self.node.session_registry.clone();
        let directory = Directory::new(access.cluster.clone(), self.node.peers.clone(), sessions);
        directory.register_requests(&self.node.handlers);
        // The directory does not run on the low-priority background runtime, because new
        // connections wait for it to register them.
        self.tasks.spawn_until_stopped("directory", directory.clone().run());
        let watches = WatchService {
            watches: self.node.watches.clone(),
            directory: directory.clone(),
            shards: access.shards.clone(),
            clock: Arc::clone(&self.clock),
        };
        self.spawn_background("watches", self.tasks.until_stopped(watches.run()));
        directory
    }

    /// Starts cleaning up after deleted users and ended devices in the shards that this node leads.
    fn start_cleanup(&mut self, api_state: &ApiState) {
        let worker = CleanupWorker {
            hints: self.node.cleanup_hints.clone(),
            budgets: Arc::clone(&api_state.limits.budgets),
            cluster: api_state.cluster.clone(),
            shards: api_state.shards.clone(),
            assets: api_state.assets.clone(),
            clock: Arc::clone(&self.clock),
        };
        self.spawn_background("cleanup", self.tasks.until_stopped(worker.run()));
    }

    /// Starts erasing expired messages in the shards that this node leads.
    fn start_retention(&mut self, context: &ApiState) {
        let worker = retention::RetentionWorker {
            hints: self.node.retention_hints.clone(),
            checker: retention::RetentionChecker::new(context.shards.clone()),
            cluster: context.cluster.clone(),
            clock: Arc::clone(&self.clock),
        };
        self.spawn_background("retention", worker.run(self.stop.clone()));
    }

    /// Starts the dormancy worker. In conversation lists with many live entries, it makes the idle
    /// entries dormant, which means that they store a summary of their conversation.
    fn start_dormancy(&mut self, context: &ApiState) {
        let worker = workers::dormancy::DormancyWorker {
            shards: context.shards.clone(),
            cluster: context.cluster.clone(),
            clock: Arc::clone(&self.clock),
        };
        self.spawn_background("dormancy", self.tasks.until_stopped(worker.run()));
    }

    /// Spawns a long-running task on the background runtime. Used for scans over users,
    /// conversations or assets, which may number millions and must not delay messages.
    fn spawn_background(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let background = self.background.clone();
        self.tasks.spawn_critical(name, async move { background.run(task).await });
    }

    /// Returns a watch of the parsed token keys that follows the cluster config.
    fn watch_token_keys(
        &mut self,
        mut config_rx: ClusterConfigWatch,
    ) -> watch::Receiver<Arc<KeySet>> {
        let (sender, receiver) = watch::channel(key_set(&config_rx));
        let stop = self.stop.clone();
        self.tasks.spawn_finite("current token keys", async move {
            while let Some(Ok(())) = stop.run_until_cancelled(config_rx.changed()).await {
                sender.send_replace(key_set(&config_rx));
            }
        });
        receiver
    }

    /// Returns a watch of the addresses that clients can be redirected to. It follows the cluster
    /// config.
    fn watch_redirect_addresses(&mut self, mut config_rx: ClusterConfigWatch) -> NodeAddresses {
        let node = raft::NodeId(self.config.node);
        let (sender, receiver) = watch::channel(redirect_addresses(node, &config_rx));
        let stop = self.stop.clone();
        self.tasks.spawn_finite("redirect addresses", async move {
            while let Some(Ok(())) = stop.run_until_cancelled(config_rx.changed()).await {
                let latest = redirect_addresses(node, &config_rx);
                // Notify the watchers only if the addresses have changed. Most config changes do
                // not affect them, and a notification wakes every connection.
                sender.send_if_modified(|receiver| {
                    let has_changed = *receiver != latest;
                    *receiver = latest;
                    has_changed
                });
            }
        });
        receiver
    }
}

/// Closes all connections whenever a repair of the cluster starts a new history epoch. Returns when
/// the node stops.
///
/// A repair may lose messages. A connection that stayed open could then be waiting at a seq beyond
/// the end of its conversation.
async fn close_on_new_history(sessions: Sessions, mut config_rx: ClusterConfigWatch) {
    let epoch = |rx: &ClusterConfigWatch| rx.borrow().as_ref().map(|config| config.history_epoch);
    let mut known = epoch(&config_rx);
    while config_rx.changed().await.is_ok() {
        let latest = epoch(&config_rx);
        if std::mem::replace(&mut known, latest) != latest {
            sessions.close_all();
        }
    }
}

fn key_set(config_rx: &ClusterConfigWatch) -> Arc<KeySet> {
    let config = config_rx.borrow().clone();
    let keys = config.iter().flat_map(|config| &config.keys);
    let seeds: Vec<SigningSeed> = keys.map(SigningSeed::from_key).collect();
    let history_epoch = config.as_ref().map_or(0, |config| config.history_epoch);
    Arc::new(KeySet::for_history_epoch(&seeds, history_epoch))
}

/// Provides the token keys of the current cluster config.
struct ClusterTokenKeys(watch::Receiver<Arc<KeySet>>);

impl TokenKeySource for ClusterTokenKeys {
    fn current(&self) -> Arc<KeySet> {
        self.0.borrow().clone()
    }
}

fn redirect_addresses(node: raft::NodeId, config_rx: &ClusterConfigWatch) -> Vec<String> {
    let config = config_rx.borrow().clone();
    config.map_or_else(Vec::new, |config| membership::redirect_addresses(&config, node))
}
