//! An embedded node: the same components that [`run`](crate::run()) wires together, on a journal,
//! tables, clock, entropy and peer transport that the caller provides. The simulator and the
//! tests of features run whole nodes this way.
//!
//! An embedded node must behave exactly like a real one; only the implementations behind those
//! traits differ. It has no sockets, certificates or metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use api::ApiState;
use assets::LocalBlobs;
use auth::issuers::Issuers;
use auth::tokens::Identity;
use axum::body::{Body, to_bytes};
use axum::http::{Request, header};
use bytes::Bytes;
use chat::{
    Change, ChangeNumber, ConversationId, Cursor, DeviceId, Digest, EncryptionState, Message,
    MessagePatch, Outcome, Refusal, Seq, UserCommand, UserId,
};
use cluster_config::{ClusterConfig, Command, Outcome as ClusterOutcome};
use control::digest::{DigestSchedule, DigestService, Divergence};
use control::identity;
use delivery::fanout::{MailboxConfig, SessionRegistry};
use delivery::remote_events::EventBuffer;
use futures::future::BoxFuture;
use operator::operations::{self, ServingState};
use proto::keys;
use raft::{GroupId, NodeId, Raft};
use runtime::background::BackgroundRuntime;
use runtime::clock::{Clock, Entropy};
use runtime::config::Config;
use runtime::outgoing::OutgoingHttp;
use runtime::tasks::TaskSet;
use session::Sessions;
use shard::read::history::MessageRange;
use shard::routing::peer_network::PeerNetwork;
use shard::routing::peers::PeerClient;
use shard::state::{self, ShardReader};
use store::tables::{Direction, KeyRange, Tables};
use store::{BlobStore, Journal};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;
use transport::FramedConnection;
use transport::client_listener::MemoryListener;
use transport::peer::PeerHandler;

use crate::DormancyLimits;
use crate::node_handle::NodeHandle;
use crate::peer_server::PeerServer;
use crate::run::{Error, RunningNode};

/// Maximum response size of [`ClientGateway::request`], enough for a page of history.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// The dependencies that the caller provides to an embedded node.
pub struct Environment {
    /// The opened journal, which holds the Raft logs of all groups.
    pub journal: Journal,
    /// The opened tables, which hold the applied state of all groups.
    pub tables: Arc<dyn Tables>,
    /// The store for the contents of assets.
    pub blobs: BlobStore,
    /// The Raft settings of all groups.
    pub raft: raft::Config,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
    /// The transport to other nodes.
    pub transport: Arc<dyn PeerNetwork>,
    /// The client for requests to external servers, such as push services.
    pub outgoing: Arc<dyn OutgoingHttp>,
    /// Settings of the sessions' mailboxes, or `None` for the production defaults. Small mailboxes
    /// make sessions catch up from history more often.
    pub mailboxes: Option<MailboxConfig>,
    /// How long replicas keep events for the remote event stream, or `None` for the production
    /// default. With a short time, even a brief partition makes a node miss events.
    pub remote_events_retention: Option<Duration>,
    /// The limits at which entries of conversation lists become dormant, that is, switch to a
    /// stored summary of their conversation. With low limits, this happens even in a short
    /// simulation.
    pub inbox: DormancyLimits,
    /// The schedule of replica comparisons.
    pub digest_schedule: DigestSchedule,
}

/// What [`EmbeddedNode::serve_http`] needs besides the [`Environment`].
pub struct HttpEnvironment {
    /// The in-memory listener that replaces the plain HTTP port.
    pub clients: MemoryListener,
    /// The in-memory listener that replaces the operations port.
    pub operations: MemoryListener,
    /// The store for the search index.
    pub search_index: BlobStore,
}

/// An embedded node that is opened but not yet running.
pub struct EmbeddedNode {
    running: RunningNode,
    raft: Raft,
    view: NodeView,
    peer_server: Arc<PeerServer>,
}

struct RaftClockAdapter(Arc<dyn Clock>);

impl raft::Clock for RaftClockAdapter {
    fn now_ms(&self) -> u64 {
        self.0.now().0
    }

    fn now_us(&self) -> u64 {
        self.0.now_us()
    }
}

impl EmbeddedNode {
    /// Opens a node. Call it on the runtime that will run the node, and with no dedicated Raft
    /// threads configured in `environment.raft`. Unless `config` lists the cluster's nodes, prepare
    /// the data directory with [`identity::keyless`] first.
    ///
    /// # Errors
    /// If the settings are inconsistent, the node has no identity, or a store cannot be read.
    pub fn open(
        mut config: Config,
        environment: Environment,
        stop: CancellationToken,
    ) -> Result<Self, Error> {
        let Environment {
            journal,
            tables,
            blobs,
            raft,
            clock,
            entropy,
            transport,
            outgoing,
            mailboxes,
            remote_events_retention,
            inbox,
            digest_schedule: digests,
        } = environment;
        let known_peers = identity::load_into_config(&mut config)?;
        blobs.remove_abandoned()?;
        let peers = PeerClient::default();
        let raft_clock = Arc::new(RaftClockAdapter(Arc::clone(&clock)));
        let raft = Raft::open(raft, journal, Arc::new(peers.clone()), raft_clock)?;
        let mut node = NodeHandle::new(&config, &raft, &peers);
        if let Some(mailboxes) = mailboxes {
            node.session_registry = SessionRegistry::new(mailboxes);
        }
        node.inbox = inbox;
        node.local_clock = Arc::clone(&clock);
        node.event_buffer = EventBuffer::new(remote_events_retention);
        node.digests = DigestService::new(raft.clone(), node.id, digests);
        let digests = node.digests.clone();
        let reader = ShardReader::new(Arc::clone(&tables));
        let view = NodeView { raft: raft.clone(), reader, tables, digests };
        let mut running = RunningNode {
            node,
            tables: Arc::clone(&view.tables),
            assets: LocalBlobs::new(blobs),
            search: None,
            uploads: Arc::default(),
            descriptors: Default::default(),
            background: BackgroundRuntime::default(),
            tasks: TaskSet::new(&raft, &stop),
            stop,
            clock,
            entropy,
            outgoing_http: outgoing,
            push_services: Arc::default(),
            drain_period: Arc::default(),
            fingerprint: Self::fingerprint(NodeId(config.node)),
            known_peers,
            config,
            unsupported_level: Arc::default(),
        };
        let peer_server = running.build_peer_server();
        running.add_initial_peers(&*transport)?;
        running.attach_network(transport);
        Ok(Self { running, raft, view, peer_server })
    }

    /// Returns a stand-in fingerprint for the embedded node with this id. An embedded node has no
    /// key from which a real one could be computed.
    #[must_use]
    pub fn fingerprint(node: NodeId) -> cluster_config::Fingerprint {
        identity::sha256_fingerprint(&node.0.to_be_bytes())
    }

    /// Returns the handler for requests from other nodes.
    #[must_use]
    pub fn peer_handler(&self) -> Arc<dyn PeerHandler> {
        self.peer_server.clone()
    }

    /// Returns what the operations port reports on.
    #[cfg(test)]
    pub(crate) fn handle(&self) -> NodeHandle {
        self.running.node.clone()
    }

    /// Returns a handle for inspecting this node's state.
    #[must_use]
    pub fn view(&self) -> NodeView {
        self.view.clone()
    }

    /// Runs all services of a real node until `shutdown` is cancelled, then stops gracefully. The
    /// node's key and its backups are real files, so the configured data directory must exist.
    ///
    /// # Errors
    /// If the node cannot start or has to stop.
    pub fn serve_http(
        mut self,
        environment: HttpEnvironment,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move { self.running.run_in_memory(environment, shutdown).await })
    }

    /// Joins the cluster, passes the client-facing handle to `ready`, and runs until the node
    /// fails. It has no backups, search or operator API.
    pub async fn run(mut self, ready: impl FnOnce(ClientGateway) + Send) -> Error {
        let serve = async {
            match start_without_listener(&mut self.running).await {
                Ok(gateway) => ready(gateway),
                Err(error) => return error,
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            error = serve => error,
            fatal = self.raft.wait_for_fatal_error() => Error::Fatal(fatal),
        }
    }
}

async fn start_without_listener(running: &mut RunningNode) -> Result<ClientGateway, Error> {
    let joined = running.join().await?;
    running.level_gate(&joined.meta).wait().await;
    running.start_shards(&joined).await?;
    running.start_compaction();
    let services = running.build_client_services(&joined, Issuers::default(), None)?;
    running.start_workers(&joined, &services);
    let node = running.node.clone();
    node.serving_state.send_replace(ServingState::Serving);
    let router = api::router(Arc::clone(&services.api_state));
    Ok(ClientGateway { router, api_state: services.api_state, sessions: services.sessions, node })
}

/// The Raft status of one group on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSummary {
    /// The group's id.
    pub group: u32,
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// The leader known to this node, if any.
    pub leader: Option<u64>,
    /// This replica's current term.
    pub term: u64,
    /// The last index in this replica's log.
    pub last_index: Option<u64>,
    /// The last index that this replica has applied.
    pub applied_index: Option<u64>,
    /// The voters, according to this replica.
    pub voters: BTreeSet<u64>,
    /// The learners, according to this replica.
    pub learners: BTreeSet<u64>,
}

/// A handle for tests and checkers that accesses an embedded node's Raft groups and applied state
/// directly, bypassing sessions. All reads are local, so a shard that the node does not hold reads
/// as empty. Cheap to clone.
#[derive(Clone)]
pub struct NodeView {
    raft: Raft,
    tables: Arc<dyn Tables>,
    reader: ShardReader,
    pub(crate) digests: DigestService,
}

impl NodeView {
    /// Returns the status of every group that runs on this node.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupSummary> {
        let groups = self.raft.groups().into_iter().filter_map(|id| self.raft.group(id));
        groups
            .map(|group| {
                let status = group.status();
                GroupSummary {
                    group: group.id().0,
                    is_leader: status.is_leader,
                    leader: status.leader.map(|leader| leader.0),
                    term: status.term,
                    last_index: status.last_index,
                    applied_index: status.applied_index,
                    voters: status.voters.iter().map(|node| node.0).collect(),
                    learners: status.learners.iter().map(|node| node.0).collect(),
                }
            })
            .collect()
    }

    /// Returns the applied cluster config, or `None` before bootstrap.
    ///
    /// # Errors
    /// If the tables cannot be read.
    pub fn cluster_config(&self) -> Result<Option<ClusterConfig>, store::StoreError> {
        let row = self.tables.get(&keys::cluster_config())?;
        let config = row.map(|row| proto::cluster::decode_cluster_config(&row));
        Ok(config.map(|config| config.expect("the metadata state machine wrote this row")))
    }

    /// Proposes a command to the metadata group, which this node must lead. Resolves to `None` if
    /// the proposal fails.
    pub fn propose(&self, command: &Command) -> BoxFuture<'static, Option<ClusterOutcome>> {
        let group = self.raft.group(GroupId::META);
        let command = proto::cluster::encode_cluster_command("host", command);
        Box::pin(async move {
            let outcome = group?.propose(command).await.ok()?;
            proto::cluster::decode_cluster_outcome(&outcome).ok()
        })
    }

    /// Proposes to accept `token` as an API key that may read the event feed. See
    /// [`Self::propose`].
    pub fn add_api_key(&self, token: &str) -> BoxFuture<'static, Option<ClusterOutcome>> {
        self.propose(&Command::AddApiKey(cluster_config::ApiKey {
            name: "host".to_owned(),
            secret: auth::api_keys::fingerprint(token),
            scopes: [cluster_config::ApiScope::Events].into(),
            created_at_ms: 0,
            created_by: None,
        }))
    }

    /// Returns up to `limit` messages of a conversation with a seq above `after`.
    ///
    /// # Errors
    /// If the tables cannot be read.
    pub fn messages(
        &self,
        id: ConversationId,
        after: Seq,
        limit: usize,
    ) -> Result<Vec<Message>, store::StoreError> {
        self.reader.messages(id, MessageRange::after(after, limit))
    }

    /// Returns the seq of a conversation's last message; 0 if this node has none.
    ///
    /// # Errors
    /// If the tables cannot be read.
    pub fn last_seq(&self, id: ConversationId) -> Result<Seq, store::StoreError> {
        Ok(self.reader.head(id)?.map_or(Seq(0), |head| head.last_seq))
    }

    /// Returns the first `limit` changes of a conversation.
    ///
    /// # Errors
    /// If the tables cannot be read.
    pub fn changes(
        &self,
        id: ConversationId,
        limit: usize,
    ) -> Result<Vec<Change>, store::StoreError> {
        self.reader.changes(id, ChangeNumber(0), limit)
    }

    /// Returns the patches (edits, deletions, reactions) of a conversation's messages.
    ///
    /// # Errors
    /// If the tables cannot be read.
    pub fn patches(
        &self,
        id: ConversationId,
    ) -> Result<BTreeMap<Seq, MessagePatch>, store::StoreError> {
        self.reader.patches(id, Seq(1), Seq(u64::MAX - 1))
    }

    /// Returns a conversation's end-to-end encryption state, or `None` if it is not encrypted.
    ///
    /// # Errors
    /// If the tables cannot be read.
    pub fn encryption(
        &self,
        id: ConversationId,
    ) -> Result<Option<EncryptionState>, store::StoreError> {
        Ok(self.reader.head(id)?.and_then(|head| head.encryption))
    }

    /// Returns whether a user exists.
    #[cfg(test)]
    pub(crate) fn has_user(&self, user: &UserId) -> bool {
        matches!(self.reader.user(user), Ok(Some(_)))
    }

    /// Returns the members of a conversation.
    ///
    /// # Errors
    /// If the tables cannot be read.
    pub fn members(&self, id: ConversationId) -> Result<BTreeSet<UserId>, store::StoreError> {
        let conversation = self.reader.conversation(id)?;
        Ok(conversation
            .into_iter()
            .flat_map(|conversation| conversation.members.into_keys())
            .collect())
    }

    /// Returns each device's cursor in a conversation.
    ///
    /// # Errors
    /// If the tables cannot be read.
    pub fn cursors(
        &self,
        id: ConversationId,
    ) -> Result<BTreeMap<DeviceId, Cursor>, store::StoreError> {
        Ok(self
            .reader
            .conversation(id)?
            .map(|conversation| conversation.cursors)
            .unwrap_or_default())
    }

    /// Describes each divergence between replicas that this node knows of.
    #[must_use]
    pub fn divergences(&self) -> Vec<String> {
        self.digests.divergences().iter().map(Divergence::describe).collect()
    }

    /// Returns how many times this node has compared the digests of a group's replicas and found
    /// them all equal. A comparison counts only if at least two replicas responded.
    #[must_use]
    pub fn matching_comparisons(&self) -> u64 {
        self.digests.match_count()
    }

    /// Returns all rows in a group's slots, for comparing replicas.
    ///
    /// # Errors
    /// If the tables cannot be read.
    pub fn group_rows(&self, group: u32) -> Result<Vec<(Bytes, Bytes)>, store::StoreError> {
        // Take the slots from the group's applied state, not from the cluster config. The config
        // may be newer or older than the group's rows.
        let row = self.tables.get(&keys::applied(GroupId(group)))?;
        let applied_slots = row.and_then(|row| state::decode_owned_slots(&row).ok().flatten());
        let Some(slots) = applied_slots else { return Ok(Vec::new()) };
        let range = keys::slot_range(slots.start, slots.end);
        let mut view = self.tables.view(KeyRange::new(range.start, range.end))?;
        let mut rows = Vec::new();
        while let Some(row) = view.next()? {
            rows.push(row);
        }
        Ok(rows)
    }

    /// Returns the slots of each shard that has applied state in this node's tables, by group.
    ///
    /// # Errors
    /// If the tables cannot be read.
    pub fn stored_shards(&self) -> Result<BTreeMap<u32, Range<u16>>, store::StoreError> {
        let range = keys::applied_range();
        let rows_max = 1 + cluster_config::SHARDS_MAX as usize;
        let range = KeyRange::new(range.start, range.end);
        let rows = self.tables.scan(range, Direction::Ascending, rows_max)?;
        let shards = rows.into_iter().filter_map(|(key, row)| {
            Some((keys::decode_applied(&key).ok()?.0, state::decode_owned_slots(&row).ok()??))
        });
        Ok(shards.collect())
    }

    /// Returns the last log entry of a group that this node's tables include.
    ///
    /// # Errors
    /// If the tables cannot be read.
    pub fn stored_position(&self, group: u32) -> Result<Option<raft::Position>, store::StoreError> {
        let row = self.tables.get(&keys::applied(GroupId(group)))?;
        Ok(row.and_then(|row| state::decode_applied(&row).ok()?.position))
    }

    /// Returns the names of the kinds of rows that this node's tables hold for a shard with these
    /// slots.
    ///
    /// # Errors
    /// If the tables cannot be read.
    pub fn stored_row_kinds(
        &self,
        group: u32,
        slots: &Range<u16>,
    ) -> Result<Vec<&'static str>, store::StoreError> {
        let group = GroupId(group);
        let mut kinds = Vec::new();
        kinds.extend(self.tables.get(&keys::applied(group))?.map(|_| "applied state"));
        for (kind, range) in [
            ("rows", keys::slot_range(slots.start, slots.end)),
            ("outbox items", keys::outbox_range(group)),
            ("feed events", keys::feed_range(group)),
            ("staged rows", keys::staging_range(group)),
        ] {
            let range = KeyRange::new(range.start, range.end);
            kinds.extend(self.tables.scan(range, Direction::Ascending, 1)?.first().map(|_| kind));
        }
        Ok(kinds)
    }

    /// Proposes to split a shard in half. The lowest bit of `choice` selects the half that becomes
    /// the new shard, and the other bits select the shard. Returns `None` unless this node leads
    /// the metadata group.
    pub fn split_shard(&self, choice: u64) -> Option<BoxFuture<'static, Option<ClusterOutcome>>> {
        let is_leader = self.raft.group(GroupId::META)?.status().is_leader;
        let config = is_leader.then(|| self.cluster_config().ok().flatten()).flatten()?;
        let index = usize::try_from(choice >> 1).unwrap_or(0) % config.shards.len();
        let (group, shard) = config.shards.iter().nth(index)?;
        let Range { start, end } = shard.slots;
        let middle = start + (end - start) / 2;
        let slots = if choice & 1 == 0 { start..middle } else { middle..end };
        let command = Command::SplitShard { group: *group, slots, if_epoch: config.epoch };
        Some(self.propose(&command))
    }

    /// Transfers the leadership of `group` to node `to`.
    ///
    /// # Errors
    /// If the group does not run on this node or the transfer fails.
    pub fn transfer_leader(
        &self,
        group: u32,
        to: u64,
    ) -> BoxFuture<'static, Result<(), raft::Error>> {
        let group = self.raft.group(GroupId(group));
        Box::pin(async move {
            match group {
                Some(group) => group.transfer_leader(NodeId(to)).await,
                None => Err(raft::Error::Stopped),
            }
        })
    }
}

/// The client-facing side of an embedded node: serves connections and REST requests. Cheap to
/// clone.
#[derive(Clone)]
pub struct ClientGateway {
    router: axum::Router,
    api_state: Arc<ApiState>,
    sessions: Sessions,
    node: NodeHandle,
}

impl ClientGateway {
    /// Returns what `/readyz` would answer.
    #[must_use]
    pub fn readiness(&self) -> api_types::cluster::NodeReadiness {
        operations::readiness(&self.node)
    }

    /// Returns what `/status` would answer.
    #[must_use]
    pub fn status(&self) -> api_types::cluster::NodeStatus {
        operations::node_status(&self.node)
    }

    /// Serves one client connection until it closes.
    #[must_use]
    pub fn serve(&self, connection: FramedConnection) -> BoxFuture<'static, ()> {
        (self.sessions.connection_handler())(connection)
    }

    /// Returns whether the typed peer request with this name is a shard query or a read barrier.
    #[must_use]
    pub fn is_shard_query(&self, name: &str) -> bool {
        self.api_state.shards.is_registered(name)
    }

    /// Sends one REST request and returns the response's status and body.
    #[must_use]
    pub fn request(
        &self,
        method: &str,
        path: &str,
        token: &str,
        body: String,
    ) -> BoxFuture<'static, (u16, Bytes)> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::AUTHORIZATION, format!("Bearer {token}"))
            .header(header::CONTENT_TYPE, "application/json")
            .body(Body::from(body))
            .expect("the caller passes a valid method and path");
        let router = self.router.clone();
        Box::pin(async move {
            let response = router.oneshot(request).await.expect("the router cannot fail");
            let status = response.status().as_u16();
            let body = to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await;
            (status, body.unwrap_or_default())
        })
    }

    /// Creates the user and the device's session if necessary, and returns an access token. Returns
    /// `None` if the caller should retry.
    ///
    /// There is no password or refresh token, because password hashing is too slow for a
    /// simulation.
    #[must_use]
    pub fn sign_in(&self, user: UserId, device: u64) -> BoxFuture<'static, Option<String>> {
        let api_state = Arc::clone(&self.api_state);
        Box::pin(async move {
            let create = UserCommand::Create {
                password_hash: String::new(),
                origin: chat::AccountOrigin::Password,
            };
            let create = proto::encode_user_command(&user, &create);
            match api_state.router.submit(user.slot(), create).await.ok()? {
                Outcome::Accepted(_) | Outcome::Refused(Refusal::NameTaken) => {}
                _ => return None,
            }
            api_state.router.read_barrier(user.slot()).await.ok()?;
            let identity = Identity { user: user.clone(), device: DeviceId(device) };
            if api_state.shards.device(&user, identity.device).await.ok()?.is_none() {
                let starts = api_state.lists.device_starts(&user).await.ok()?;
                let command = UserCommand::OpenSession {
                    password_hash: String::new(),
                    address: chat::AddressDigest::default(),
                    device: identity.device,
                    name: String::new(),
                    refresh_digest: Digest([0; 32]),
                    start_seqs: starts.start_seqs,
                    list_start: starts.list_start,
                };
                let command = proto::encode_user_command(&user, &command);
                match api_state.router.submit(user.slot(), command).await.ok()? {
                    Outcome::Accepted(_) | Outcome::Duplicate(_) => {}
                    _ => return None,
                }
                api_state.router.read_barrier(user.slot()).await.ok()?;
            }
            api_state.issue_access_token(&identity).ok().map(|access| access.token)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::membership::TestCluster;

    /// Runs a node with the extra tasks that `spawn` adds, and returns the reason for its fatal
    /// error.
    async fn fatal_reason(spawn: impl FnOnce(&mut TaskSet)) -> String {
        let mut nodes = TestCluster::new(DigestSchedule::default());
        let mut node = nodes.open(1, 3);
        spawn(&mut node.running.tasks);
        let Error::Fatal(fatal) = node.run(drop).await else { panic!("expected a fatal error") };
        fatal.reason().to_owned()
    }

    #[tokio::test(start_paused = true)]
    async fn task_panic_or_early_exit_is_fatal_and_names_the_task() {
        let panicked =
            fatal_reason(|tasks| tasks.spawn_critical("backups", async { panic!("no moon") }))
                .await;
        assert_eq!(panicked, "task `backups` failed: panic: no moon");
        let ended = fatal_reason(|tasks| {
            tasks.spawn_finite("push key", async {});
            tasks.spawn_critical("pushes", async {});
        });
        assert_eq!(ended.await, "task `pushes` exited before the node stopped");
    }
}
