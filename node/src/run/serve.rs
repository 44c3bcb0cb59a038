//! The last step of starting: gateway and sessions over the shards, and the client plane over both.

use std::sync::Arc;
use std::time::Duration;

use cluster_config::{ClusterConfig, NodeState, Settings};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use transport::client_plane::{self, Limits};
use transport::outgoing;
use transport::{BrowserIdentity, ServerIdentity};

use super::leave::STOP_OVER;
use super::{Error, Running, read};
use crate::asset::{self, Assets, Leads, Placement, SomebodyLeaves};
use crate::cluster::Configured;
use crate::council::Council;
use crate::gateway::browsers::Browsers;
use crate::gateway::encryption::level;
use crate::gateway::issuers::{Issuers, KeyServers, NoKeyServers};
use crate::gateway::operators::{self, Desk};
use crate::gateway::passwords::Passwords;
use crate::gateway::tokens::{self, KeySet, TokenKeys, TokenSeed};
use crate::gateway::{self, Parts, Ports, Shared};
use crate::identity::{Asker, IdentityError, Keeper, Shown};
use crate::membership::{self, DRAIN_OVER};
use crate::notify::Notify;
use crate::objects::Objects;
use crate::operated::Node;
use crate::operations::{Clients, Port};
use crate::presence::Watcher;
use crate::push::{self, ApplicationKey, Pusher};
use crate::retention;
use crate::router::Router;
use crate::session::{Others, Sessions};
use crate::shard::Reader;
use crate::telemetry;

/// How often is looked whether this node has room for what clients want to hear.
const LOOK_AT_DISK: Duration = Duration::from_secs(1);

impl Running {
    /// Serves clients until a stop.
    pub(super) async fn listen_for_clients(
        &mut self,
        router: Router,
        council: Council,
        port: Port,
    ) -> Result<(), Error> {
        let (configured, stop) = (council.configured(), self.stop.clone());
        let making = push::make_key(self.node.raft.clone(), configured.clone(), stop);
        self.tasks.begin("push key", making);
        let issuers = self.trust().await?;
        let objects = self.objects().await?;
        let (parts, sessions) = self.front(router, configured, issuers, objects)?;
        let tls = &self.config.tls;
        let identity = ServerIdentity::from_pem(
            &read(&tls.client_certificate).await?,
            &read(&tls.client_key).await?,
        )?;
        let shown = Shown {
            tls: Arc::new(tls.clone()),
            peers: self.node.peers.clone(),
            clients: identity.clone(),
            browsers: parts.browsers.identity.clone(),
        };
        let (settings, clock) = (self.config.acme.clone(), Arc::clone(&self.clock));
        let asker = Asker { settings, council: council.clone(), clock };
        self.tasks.begin("public certificates", asker.run(self.stop.clone()));
        let retire = tokens::retire(council.clone(), Arc::clone(&self.clock));
        let stop = self.stop.clone();
        self.tasks.keep("token keys", async move {
            stop.run_until_cancelled(retire).await;
        });
        self.export();
        let (config, clock) = (self.config.clone(), Arc::clone(&self.clock));
        let keeper = Keeper { config, council: council.clone(), clock, shown };
        self.tasks.keep("certificates", keeper.run(self.stop.clone()));
        let config = client_plane::Config {
            listen: self.config.listen.client,
            plain_listen: self.config.listen.plain,
            tls: identity,
            browsers: parts.browsers.identity.clone(),
            limits: Limits::default(),
            aside: self.aside.threads(),
        };
        let (peers, raft) = (self.node.peers.clone(), self.node.raft.clone());
        let backups = self.node.backups.get().cloned().expect("set before clients are served");
        let desk = Desk { parts: Arc::clone(&parts), council, peers, raft, backups, port };
        let rest = gateway::router(parts).merge(operators::router(Arc::new(desk)));
        let plane =
            client_plane::serve(config, rest, sessions.on_link(), self.stop.clone()).await?;
        self.node.clients.send_replace(Clients::Served);
        tracing::info!(address = %plane.address(), "ready for clients");
        let notify = Notify::from_environment();
        self.tasks.keep("watchdog", notify.serving(plane.address(), self.stop.clone()));
        // Among the tasks, so that whoever stops this node waits until its links were told and let go of everything.
        self.tasks.keep("client plane", plane.stopped());
        self.stop.cancelled().await;
        Ok(())
    }

    /// Traces go to a collector, where there is one.
    fn export(&mut self) {
        let (settings, node) = (self.config.telemetry.clone(), self.config.node);
        let (cluster, trace) = (self.config.cluster.id.clone(), self.node.trace.clone());
        let (clock, stop) = (Arc::clone(&self.clock), self.stop.clone());
        let exporting = telemetry::export(settings, node, cluster, trace, clock, stop);
        self.tasks.begin("traces", exporting);
    }

    /// Reads the keys of the trusted issuers, and follows them.
    async fn trust(&mut self) -> Result<Issuers, Error> {
        let servers = self.key_servers().await?;
        let issuers = Issuers::load(&self.config.auth.issuers, &servers).await;
        let issuers =
            issuers.map_err(|problem| Error::Config(format!("auth.issuers: {problem}")))?;
        self.tasks.begin("keys of issuers", issuers.clone().follow(self.stop.clone()));
        Ok(issuers)
    }

    /// The way to servers of issuers' keys, where there are any. The operator names them, so they may be anywhere.
    async fn key_servers(&self) -> Result<Arc<dyn KeyServers>, Error> {
        let auth = &self.config.auth;
        if auth.issuers.iter().all(|issuer| issuer.keys_url.is_none()) {
            return Ok(Arc::new(NoKeyServers));
        }
        let authorities = match &auth.authorities {
            Some(path) => Some(read(path).await?),
            None => None,
        };
        let config = outgoing::Config { authorities, allow_plain: false, allow_private: true };
        Ok(Arc::new(outgoing::Client::new(&config)?))
    }

    /// Where the bytes of assets go, when not to the nodes' disks: a folder of this cluster alone, because what no
    /// record speaks of is removed there.
    async fn objects(&self) -> Result<Option<Objects>, Error> {
        let Some(url) = self.config.assets.store.clone() else { return Ok(None) };
        let (settings, cluster) =
            (self.config.object_store.clone(), self.config.cluster.id.clone());
        let opened = tokio::task::spawn_blocking(move || Objects::open(&url, &settings));
        let opened = opened.await.map_err(|error| Error::Config(error.to_string()))?;
        let opened = opened.map_err(|error| Error::Config(error.to_string()))?;
        Ok(Some(opened.below(&cluster).below("assets")))
    }

    /// Gateway and sessions over the shards.
    ///
    /// # Errors
    /// When no certificate for browsers can be drawn.
    pub(crate) fn front(
        &mut self,
        router: Router,
        configured: Configured,
        issuers: Issuers,
        objects: Option<Objects>,
    ) -> Result<(Arc<Parts>, Sessions), Error> {
        let browsers = BrowserIdentity::draw(self.clock.now().0).map_err(IdentityError::from)?;
        let keys = self.follow_keys(configured.clone());
        let replica = Arc::new(Reader::new(Arc::clone(&self.tables)));
        let assets = self.assets(&configured, &router, &replica, objects);
        let parts = Arc::new(Parts::new(Ports {
            node: self.config.node,
            aside: self.aside.clone(),
            router,
            replica,
            assets,
            keys: Arc::new(Keys(keys)),
            issuers,
            passwords: match self.config.cheap_passwords {
                true => Passwords::cheap(),
                false => Passwords::default(),
            },
            limits: gateway::limits::Limits::new(&self.config.limits),
            directory: self.node.directory.clone(),
            others: Arc::new(self.node.clone()),
            watches: self.node.watches.clone(),
            recent: self.node.recent.clone(),
            trace: self.node.trace.clone(),
            clock: Arc::clone(&self.clock),
            entropy: Arc::clone(&self.entropy),
            kinds: self.config.push.kinds(),
            key: ApplicationKey::new(configured.clone()),
            search: self.search.clone(),
            level: level(configured.clone()),
            shared: shared(configured.clone()),
            browsers: Browsers::new(browsers, self.config.node, configured.clone()),
        }));
        if let Some(reload) = &self.node.reload {
            let parts = Arc::downgrade(&parts);
            reload.limits_to(move |limits| {
                if let Some(parts) = parts.upgrade() {
                    parts.limits.change(limits);
                }
            });
        }
        if let Some(search) = self.search.clone() {
            let finding = search.run(Arc::clone(&parts.replica), self.stop.clone());
            self.tasks.keep("search", finding);
        }
        let leads = self.leads(configured.clone());
        self.push(&parts, Arc::clone(&leads));
        self.retain(&parts, leads);
        self.watch(&parts);
        let (leaving, stop) = (Arc::clone(&self.leaving), self.stop.clone());
        self.tasks.begin("links", empty(self.node.clone(), configured.clone(), leaving, stop));
        let others = self.follow_nodes(configured);
        let leaving = self.leaving.subscribe();
        let (bell, stop) = (self.node.bell.clone(), self.stop.clone());
        let sessions = Sessions::new(Arc::clone(&parts), bell, others, leaving, stop);
        Ok((parts, sessions))
    }

    /// Everybody's files, tidied up as long as the node runs.
    fn assets(
        &mut self,
        configured: &Configured,
        router: &Router,
        replica: &Arc<Reader>,
        objects: Option<Objects>,
    ) -> Assets {
        let assets = Assets::new(asset::Ports {
            node: self.config.node,
            local: self.assets.clone(),
            peers: self.node.peers.clone(),
            placement: placement(configured.clone()),
            leads: self.leads(configured.clone()),
            somebody_leaves: somebody_leaves(configured.clone()),
            level: level(configured.clone()),
            router: router.clone(),
            replica: replica.clone(),
            clock: Arc::clone(&self.clock),
            entropy: Arc::clone(&self.entropy),
            objects,
            settings: self.config.assets.clone(),
            stop: self.stop.clone(),
        });
        assert!(self.uploads.set(assets.downgrade()).is_ok(), "a node begins to serve once");
        let (sweep, stop) = (assets.clone().sweep(), self.stop.clone());
        self.keep_aside("sweep of files", async move {
            stop.run_until_cancelled(sweep).await;
        });
        let (revoke, stop) = (assets.clone().revoke(), self.stop.clone());
        self.keep_aside("grants of files", async move {
            stop.run_until_cancelled(revoke).await;
        });
        assets
    }

    /// Whether this node leads the shard of a slot.
    fn leads(&self, configured: Configured) -> Leads {
        let raft = self.node.raft.clone();
        Arc::new(move |slot| {
            let config = configured.borrow().clone();
            let group = config.map(|config| config.shard_of(cluster_config::Slot(slot)));
            let group = group.and_then(|group| raft.group(group));
            group.is_some_and(|group| group.status().is_leader)
        })
    }

    /// Tells users of the shards that this node leads who are away.
    fn push(&mut self, parts: &Parts, leads: push::Leads) {
        let pusher = Pusher::new(push::Ports {
            hints: self.node.hints.clone(),
            leads,
            replica: Arc::clone(&parts.replica),
            router: parts.router.clone(),
            presence: parts.presence.clone(),
            outgoing: Arc::clone(&self.outgoing),
            clock: Arc::clone(&self.clock),
            entropy: Arc::clone(&self.entropy),
            key: parts.key.clone(),
            services: Arc::clone(&self.services),
            settings: self.config.push.clone(),
        });
        self.keep_aside("pushes", pusher.run(self.stop.clone()));
    }

    /// Tells links of those whom they watch, and the cluster of those who are here.
    fn watch(&mut self, parts: &Parts) {
        self.tasks.keep("presence", parts.presence.clone().renew(self.stop.clone()));
        let watcher = Watcher {
            watches: parts.watches.clone(),
            directory: parts.directory.clone(),
            others: Arc::clone(&parts.others),
            replica: Arc::clone(&parts.replica),
            router: parts.router.clone(),
            clock: Arc::clone(&self.clock),
        };
        self.keep_aside("watches", watcher.run(self.stop.clone()));
    }

    /// Erases what has expired in the shards that this node leads.
    fn retain(&mut self, parts: &Parts, leads: push::Leads) {
        let worker = retention::Worker {
            known: self.node.retained.clone(),
            leads,
            replica: Arc::clone(&parts.replica),
            router: parts.router.clone(),
            clock: Arc::clone(&self.clock),
        };
        self.keep_aside("retention", worker.run(self.stop.clone()));
    }

    /// Begins a task that looks at users, conversations or files in rounds: there may be millions, and no message waits for it.
    fn keep_aside(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let aside = self.aside.clone();
        self.tasks.keep(name, async move { aside.run(task).await });
    }

    /// Keeps the token keys ready for use as group 0 changes them.
    fn follow_keys(&mut self, mut configured: Configured) -> watch::Receiver<Arc<KeySet>> {
        let (tell, told) = watch::channel(key_set(&configured));
        let stop = self.stop.clone();
        self.tasks.begin("current token keys", async move {
            while let Some(Ok(())) = stop.run_until_cancelled(configured.changed()).await {
                tell.send_replace(key_set(&configured));
            }
        });
        told
    }

    /// Where else clients may go, as group 0 changes it.
    fn follow_nodes(&mut self, mut configured: Configured) -> Others {
        let node = raft::NodeId(self.config.node);
        let (tell, told) = watch::channel(elsewhere(node, &configured));
        let stop = self.stop.clone();
        self.tasks.begin("where other nodes are", async move {
            while let Some(Ok(())) = stop.run_until_cancelled(configured.changed()).await {
                let now = elsewhere(node, &configured);
                // Most changes of the cluster are of something else, and every link would be woken.
                tell.send_if_modified(|told| {
                    let is_news = *told != now;
                    *told = now;
                    is_news
                });
            }
        });
        told
    }
}

fn key_set(configured: &Configured) -> Arc<KeySet> {
    let config = configured.borrow().clone();
    let keys = config.iter().flat_map(|config| &config.keys);
    let seeds: Vec<TokenSeed> = keys.map(TokenSeed::of).collect();
    let history_epoch = config.as_ref().map_or(0, |config| config.history_epoch);
    Arc::new(KeySet::of_epoch(&seeds, history_epoch))
}

/// The cluster's token keys as group 0 has them now.
struct Keys(watch::Receiver<Arc<KeySet>>);

impl TokenKeys for Keys {
    fn current(&self) -> Arc<KeySet> {
        self.0.borrow().clone()
    }
}

/// The settings of the cluster, as group 0 has them now.
fn shared(configured: Configured) -> Shared {
    Arc::new(move || {
        let config = configured.borrow().clone();
        config.map_or_else(Settings::default, |config| config.settings.clone())
    })
}

/// Which nodes keep the assets of a slot, as group 0 has it now: those who vote on it.
fn placement(configured: Configured) -> Placement {
    Arc::new(move |slot| {
        let config = configured.borrow().clone();
        let Some(config) = config else { return Vec::new() };
        let group = config.shard_of(cluster_config::Slot(slot));
        // Whoever shall vote soon takes the bytes already.
        let now = config.replicas(group);
        let soon = config.voters_wished(group).iter().filter(|node| !now.contains(node));
        now.iter().chain(soon).map(|node| node.0).collect()
    })
}

/// Whether a node leaves, as group 0 has it now.
fn somebody_leaves(configured: Configured) -> SomebodyLeaves {
    Arc::new(move || {
        let config = configured.borrow().clone();
        let mut nodes = config.iter().flat_map(|config| config.nodes.values());
        nodes.any(|node| node.state == NodeState::Leaving)
    })
}

/// Has links go while the cluster wants this node to have none, or they would hear of nothing new here and do elsewhere.
async fn empty(
    node: Node,
    mut configured: Configured,
    leaving: Arc<watch::Sender<Option<Duration>>>,
    stop: CancellationToken,
) {
    loop {
        let config = configured.borrow_and_update().clone();
        let leaves = config.is_some_and(|config| {
            membership::is_left(&config, node.id, |other| node.peers.alive(other.0))
                || *node.clients.borrow() == Clients::Drained && node.has_others()
                || node.raft.condition().spent_disk && has_room_elsewhere(&node, &config)
        });
        let over = leaves.then_some(DRAIN_OVER);
        // Whoever stops is in a greater hurry.
        let stops = *leaving.borrow() == Some(STOP_OVER);
        leaving.send_if_modified(|now| !stops && std::mem::replace(now, over) != over);
        let news = timeout(LOOK_AT_DISK, configured.changed());
        if matches!(stop.run_until_cancelled(news).await, None | Some(Ok(Err(_)))) {
            return;
        }
    }
}

/// Whether another node that is heard has room on its disk.
fn has_room_elsewhere(node: &Node, config: &ClusterConfig) -> bool {
    let has_room = |id: u64| node.peers.alive(id) && !node.peers.condition(id).full;
    config.nodes.keys().any(|id| *id != node.id && has_room(id.0))
}

fn elsewhere(node: raft::NodeId, configured: &Configured) -> Vec<String> {
    let config = configured.borrow().clone();
    config.map_or_else(Vec::new, |config| membership::elsewhere(&config, node))
}
