//! One node, from its file to its end: opens, joins, serves, stops. Owns the one task set.
//!
//! The order is a law: nothing listens for clients before this node has its shards, and nothing durable is closed
//! before everything that writes has stopped. Whatever ends a group, or a task that should go on, ends the process with the
//! reason.

mod error;
mod leave;
mod reach;
mod serve;

pub use error::Error;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_config::{ClusterConfig, Command, Fingerprint, NodeState, Unspoken};
use raft::{Fatal, NodeId, Place, Raft};
use store::StoreError;
use store::tables::Tables;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use transport::outgoing;
use transport::peer::Dismissal;

use crate::aside::Aside;
use crate::asset::{Local, WeakAssets};
use crate::backup::{self, Backups};
use crate::boot;
use crate::carrying::Carrying;
use crate::clock::{AgreedClock, Clock, Entropy, SystemClock, SystemEntropy};
use crate::cluster::Configured;
use crate::config::{Config, Push, Storage};
use crate::council::Council;
use crate::digest;
use crate::disk;
use crate::fanout::Fanout;
use crate::identity::{self, KnownPeer};
use crate::membership::Membership;
use crate::operated::Node;
use crate::operations::{self, Metrics, Port};
use crate::peers::Peers;
use crate::presence::Departures;
use crate::push::{Apns, Fcm, Outgoing, Overheard, Services};
use crate::reload::Reload;
use crate::resume::Noted;
use crate::retention::Heard;
use crate::router::{Owners, Replicated, Router};
use crate::search::{Fed, Search};
use crate::shard::Publish;
use crate::tasks::Tasks;
use crate::trace::Traced;
use crate::upgrade;

/// How long the tasks of a node may take to end once it stops; then they are dropped.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// How long until a node that was let in says again that it is ready.
const ANNOUNCE_AGAIN: Duration = Duration::from_millis(500);

/// Runs the node of `config` until `stop` is cancelled or something fatal happens.
///
/// # Errors
/// When the node cannot start, or had to stop by itself; the reason says what to do.
pub async fn run(config: Config, stop: CancellationToken) -> Result<(), Error> {
    run_reloadable(config, None, stop).await
}

/// As [`run`], of a node whose file may be read again.
///
/// # Errors
/// As [`run`].
pub async fn run_reloadable(
    config: Config,
    reload: Option<Arc<Reload>>,
    stop: CancellationToken,
) -> Result<(), Error> {
    let folder = config.data.clone();
    let ended = run_once(config, reload, stop.clone()).await;
    if let Err(error) = &ended
        && matches!(error, Error::Fatal(_) | Error::Raft(_) | Error::Store(StoreError::Full { .. }))
    {
        stop.run_until_cancelled(disk::await_room(&folder, &error.to_string())).await;
    }
    ended
}

async fn run_once(
    mut config: Config,
    reload: Option<Arc<Reload>>,
    stop: CancellationToken,
) -> Result<(), Error> {
    // Before anything counts.
    let metrics = Metrics::install();
    identity::returning::finish(&config).await?;
    let known = identity::adopt(&mut config)?;
    let outgoing = Arc::new(outgoing(&config.push).await?);
    let services = Arc::new(services(&config.push).await?);
    let were_suspect = disk::are_tables_suspect(&config.data);
    let (opened, known) = identity::returning::open(&mut config, known).await?;
    upgrade::must_read(&*opened.tables)?;
    keep_certificates(&config, &*opened.tables)?;
    let identity = identity::fingerprint(&config, &SystemEntropy)?;
    let peers = Peers::default();
    let clock = AgreedClock::default();
    let raft = Raft::open(
        raft_config(&config),
        opened.journal.clone(),
        Arc::new(peers.clone()),
        Arc::new(clock.clone()),
    )?;
    let search = match config.search.enabled {
        true => Some(Search::open(opened.index, Arc::new(SystemClock))?),
        false => None,
    };
    raft.know(known.iter().map(|peer| NodeId(peer.node)));
    let stopping = CancellationToken::new();
    let mut running = Running {
        node: Node { reload, ..Node::new(&config, &raft, &peers) },
        tables: opened.tables,
        assets: Local::new(opened.blobs),
        search,
        uploads: Arc::default(),
        aside: Aside::open(),
        tasks: Tasks::new(&raft, &stopping),
        stop: stopping,
        clock: Arc::new(clock.clone()),
        entropy: Arc::new(SystemEntropy),
        outgoing,
        services,
        leaving: Arc::default(),
        identity,
        known,
        unspoken: Arc::default(),
        config,
    };
    running.tasks.keep("clock", peers.clone().agree_on(clock, running.stop.clone()));
    let (data, node) = (running.config.data.clone(), running.node.clone());
    let ended = tokio::select! {
        served = running.serve(metrics) => served,
        fatal = raft.stopped() => Err(Error::Fatal(fatal)),
        gone = disk::gone(&data) => Err(Error::Store(gone)),
        () = disk::damaged(&data, were_suspect, || node.is_dispensable()) => Err(Error::Damaged),
        () = stop.cancelled() => Ok(()),
        why = peers.dismissed() => leave_the_cluster(&running.config, why),
    };
    // Whichever of the two was first to fail, this is why.
    let unspoken = running.unspoken.get().cloned();
    let ended = ended.map_err(|error| unspoken.map_or(error, Error::Unspoken));
    if matches!(ended, Ok(()) | Err(Error::Damaged)) {
        running.leave().await;
    }
    running.end().await;
    raft.shutdown().await;
    opened.journal.close();
    ended
}

/// Another node says that this one may not take part, and why.
fn leave_the_cluster(config: &Config, why: Dismissal) -> Result<(), Error> {
    let advice = match why {
        Dismissal::Removed => {
            tracing::info!(
                "this node was removed from the cluster while it was away, and stops; to have one \
                 here again takes an empty folder and a join token"
            );
            return Ok(());
        }
        Dismissal::Behind => {
            disk::set_behind(config)?;
            match config.is_formed_by_file() {
                true => {
                    "its id is in its file, so `synod node replace` makes a token for a new node"
                }
                false => "started again, it comes back as a new node",
            }
        }
        Dismissal::Double => {
            "a disk is one node: to have another one, start it with an empty folder and a join token"
        }
    };
    Err(Error::Dismissed { why, advice })
}

/// Renews what ran out, or nearly, while this node was down: with certificates that are not good any more it would reach
/// nobody who could give it others.
fn keep_certificates(config: &Config, tables: &dyn Tables) -> Result<(), Error> {
    if let Some(cluster) = map(tables)? {
        identity::keep(config, &cluster, SystemClock.now().0)?;
    }
    Ok(())
}

/// The cluster as this node had it last; `None` before it had it.
fn map(tables: &dyn Tables) -> Result<Option<ClusterConfig>, Error> {
    let Some(row) = tables.get(&proto::keys::cluster_config())? else { return Ok(None) };
    let cluster = proto::cluster::decode_cluster_config(&row)
        .map_err(|error| Fatal::new(format!("group 0: {error}")))?;
    Ok(Some(cluster))
}

/// The client for servers that are not ours.
async fn outgoing(push: &Push) -> Result<outgoing::Client, Error> {
    let authorities = match &push.authorities {
        Some(path) => Some(read(path).await?),
        None => None,
    };
    let Push { allow_plain, allow_private, .. } = *push;
    Ok(outgoing::Client::new(&outgoing::Config { authorities, allow_plain, allow_private })?)
}

/// The push services that the file names, with their keys.
async fn services(push: &Push) -> Result<Services, Error> {
    let mut services = Services::default();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    if let Some(config) = &push.apns {
        let apns = Apns::new(config, &text(read(&config.key).await?)).map_err(Error::Config)?;
        services.apns = Some(apns);
    }
    if let Some(config) = &push.fcm {
        let fcm = Fcm::new(config, &text(read(&config.account).await?)).map_err(Error::Config)?;
        services.fcm = Some(fcm);
    }
    Ok(services)
}

fn raft_config(config: &Config) -> raft::Config {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads =
        if config.runtime.raft_threads == 0 { cores } else { config.runtime.raft_threads };
    let one = Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread;
    let place = if one && threads == 1 { Place::Shared } else { Place::Threads(threads) };
    let Storage { snapshot_entries, keep_entries, .. } = config.storage;
    let product = raft::Config::new(NodeId(config.node));
    raft::Config { place, snapshot_entries, keep_entries, ..product }
}

/// A node that has been opened.
pub(crate) struct Running {
    pub(crate) config: Config,
    pub(crate) node: Node,
    pub(crate) tables: Arc<dyn Tables>,
    pub(crate) assets: Local,
    /// Unless the file says that this node does not search.
    pub(crate) search: Option<Search>,
    /// Set once clients are served.
    pub(crate) uploads: Arc<OnceLock<WeakAssets>>,
    /// Where requests of clients are answered.
    pub(crate) aside: Aside,
    pub(crate) tasks: Tasks,
    pub(crate) stop: CancellationToken,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) outgoing: Arc<dyn Outgoing>,
    pub(crate) services: Arc<Services>,
    /// Over how much time the links here shall go elsewhere; `None` while they may stay.
    pub(crate) leaving: Arc<watch::Sender<Option<Duration>>>,
    /// By which key this node is known.
    pub(crate) identity: Fingerprint,
    /// Whom it asks before it has the cluster's map.
    pub(crate) known: Vec<KnownPeer>,
    /// Set when this program turns out to be too old for the cluster.
    pub(crate) unspoken: Arc<OnceLock<Unspoken>>,
}

impl Running {
    /// Joins the cluster, starts what this node carries, serves. Returns only with an error.
    async fn serve(&mut self, metrics: Metrics) -> Result<(), Error> {
        self.tasks.keep("metrics", operations::upkeep(metrics.clone(), self.stop.clone()));
        let told = disk::tell_aside(self.config.data.clone(), self.node.damages.clone());
        let stop = self.stop.clone();
        self.tasks.begin("set aside", async move {
            stop.run_until_cancelled(told).await;
        });
        let port = self.listen_for_operators(metrics).await?;
        self.listen_for_peers().await?;
        let (router, council) = self.join().await?;
        self.back_up(council.configured());
        self.tasks.begin("drain", leave::drain(self.node.clone(), self.stop.clone()));
        self.listen_for_clients(router, council, port).await
    }

    /// Makes backups when it is time, or somebody asks, and looks at what lies on the disk.
    fn back_up(&mut self, configured: Configured) {
        let backups = Backups::new(backup::Ports {
            config: self.config.clone(),
            raft: self.node.raft.clone(),
            configured,
            assets: Arc::clone(&self.uploads),
            clock: Arc::clone(&self.clock),
            entropy: Arc::clone(&self.entropy),
            stop: self.stop.clone(),
        });
        assert!(self.node.backups.set(backups.clone()).is_ok(), "a node joins once");
        let (stop, tables) = (self.stop.clone(), Arc::clone(&self.tables));
        let clock = Arc::clone(&self.clock);
        let Node { raft, damages, .. } = self.node.clone();
        self.tasks.keep("backups and scrubbing", async move {
            let rows = backup::scrub(tables, clock, damages.clone());
            let records = backup::scrub_journal(raft, damages);
            let log = backups.clone().follow_log();
            let all = futures::future::join4(backups.schedule(), log, rows, records);
            stop.run_until_cancelled(all).await;
        });
    }

    /// Joins the cluster and starts what this node carries.
    pub(crate) async fn join(&mut self) -> Result<(Router, Council), Error> {
        let disk = (Arc::clone(&self.tables), Arc::clone(&self.unspoken));
        let surroundings = (&*self.clock, &*self.entropy);
        let Node { raft, peers, id, .. } = self.node.clone();
        let boot::Formed { cluster, configured, founded } =
            boot::form(&self.config, (&raft, &peers), disk, self.identity, surroundings).await?;
        let council = Council::new(id, raft, peers.clone(), configured.clone());
        // Those who follow the map end with group 0, whose end is noticed.
        self.tasks.begin("peers", peers.follow(id, configured, self.stop.clone()));
        boot::introduce(&council, id, self.identity).await?;
        // Readiness counts the groups of the shard map from here on.
        assert!(self.node.cluster.set(council.configured()).is_ok(), "a node joins once");
        let owners = Owners::default();
        owners.learn(&cluster);
        let router = self.router(&owners);
        let Node { id: node, raft, peers, .. } = self.node.clone();
        let membership = Membership {
            node,
            raft,
            peers,
            council: council.clone(),
            owners: owners.clone(),
            assets: Arc::clone(&self.uploads),
        };
        let carrying = Carrying {
            raft: self.node.raft.clone(),
            tables: Arc::clone(&self.tables),
            publish: self.publish(),
            router: router.clone(),
            owners,
            membership: membership.clone(),
            stop: self.stop.clone(),
        };
        let mut groups = self.tasks.others();
        carrying.start(&mut groups).await?;
        self.tasks.keep("groups", carrying.run(groups));
        membership.begin(&mut self.tasks, founded, &self.stop);
        self.tasks.begin("announcement", announce(council.clone(), id, self.stop.clone()));
        if let Some(here) = identity::present(&self.config, Some(&*cluster), &self.known) {
            let telling = reach::tell(council.clone(), id, here, self.stop.clone());
            self.tasks.begin("whereabouts", telling);
        }
        let compared = digest::compare(self.node.clone(), Arc::clone(&self.clock));
        let stop = self.stop.clone();
        self.tasks.keep("digests", async move {
            stop.run_until_cancelled(compared).await;
        });
        Ok((router, council))
    }

    fn router(&self, owners: &Owners) -> Router {
        let Node { id, raft, peers, .. } = self.node.clone();
        Router::new(Arc::new(Replicated::new(id, raft, peers, owners.clone())))
    }

    async fn listen_for_operators(&mut self, metrics: Metrics) -> Result<Port, Error> {
        let address = self.config.listen.operations;
        let listener = tokio::net::TcpListener::bind(address)
            .await
            .map_err(|source| Error::Operations { address, source })?;
        let port = Port::open(Arc::new(self.node.clone()), metrics);
        let serving = operations::serve(listener, port.clone(), self.stop.clone());
        self.tasks.keep("operations port", serving);
        Ok(port)
    }

    /// Where the events of all shards go.
    fn publish(&self) -> Arc<dyn Publish> {
        let fanout = Fanout::new(self.node.directory.clone());
        let fanout = Heard::new(fanout, self.node.retained.clone());
        let fanout = Departures::new(fanout, self.node.watches.clone());
        let fanout = Overheard::new(fanout, self.node.hints.clone());
        let noted = Noted::new(fanout, self.node.recent.clone());
        let fed = Fed::new(noted, self.search.clone());
        Arc::new(Traced::new(fed, self.node.trace.clone(), Arc::clone(&self.clock)))
    }

    async fn end(&mut self) {
        self.stop.cancel();
        self.tasks.end(STOP_WITHIN).await;
        self.aside.end().await;
    }
}

/// Says that this node carries what it should, once it was let in and does.
async fn announce(council: Council, node: NodeId, stop: CancellationToken) {
    let ready = Command::SetNodeState { node, state: NodeState::Ready };
    let joining = |config: &ClusterConfig| {
        config.nodes.get(&node).is_some_and(|node| node.state == NodeState::Joining)
    };
    while joining(&council.config()) {
        if let Err(error) = council.propose("system", &ready).await {
            tracing::info!(%error, "this node says again that it is ready");
        }
        if stop.run_until_cancelled(tokio::time::sleep(ANNOUNCE_AGAIN)).await.is_none() {
            return;
        }
    }
}

async fn read(path: &std::path::Path) -> Result<Vec<u8>, Error> {
    tokio::fs::read(path)
        .await
        .map_err(|source| Error::File { path: path.display().to_string(), source })
}
