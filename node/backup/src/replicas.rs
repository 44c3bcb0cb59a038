//! Reads the rows and log entries of any shard for a backup, from this node's replica or from
//! another node's. Also answers such requests from other nodes.
//!
//! Rows come from a *view*, a consistent snapshot that the replica opens after a read barrier. The
//! backup reads the view page by page. No page is requested twice: after any failure, the backup
//! opens a new view.
//!
//! A node answers only if it holds the shard, so a shard that it does not hold is never mistaken
//! for an empty one. Only the replica that served the previous backup can list the changes since
//! that backup, so it is asked first.

mod pages;
mod views;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_config::ClusterConfig;
use futures::future::{join_all, ready};
use parking_lot::Mutex;
use proto::{Problem, ProblemCode};
use raft::{AppliedState, GroupId, NodeId, Raft};
use runtime::background::BackgroundRuntime;
use runtime::blocking::blocking;
use runtime::clock::Entropy;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use shard::read::query::{LocalShard, QueryError, QueryServer, Recency, ShardRequest, Shards};
use shard::routing::peers::PeerClient;
use shard::routing::remote_shards::RemoteShards;
use shard::routing::rpc::{PeerRequest, RpcHandlers};
use shard::state::NoOps;
use store::tables::CheckpointId;
use tokio::time::{Instant, sleep};

use self::pages::{EncodedPage, Page};
pub(crate) use self::pages::{PAGE_BYTES, PageReader};
use self::views::OpenViews;
use super::Error;
use super::capture::{ATTEMPTS_MAX, Pass, RETRY_INTERVAL, ShardViews, ViewRequest};

/// How long another node may take for one page of rows or log entries, which it reads at low
/// priority.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to keep retrying the preferred replica, which is the one that can list the changes
/// since the previous backup. This is longer than an election takes.
const PREFERRED_RETRY_PERIOD: Duration = Duration::from_secs(5);
/// How often abandoned views are closed.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// The dependencies of [`ShardReplicas`].
pub struct ReplicaDeps {
    /// This node.
    pub node: NodeId,
    /// This node's Raft groups.
    pub raft: Raft,
    /// The commands that the log archive leaves out.
    pub no_ops: NoOps,
    /// Reads and writes any shard.
    pub shards: Shards,
    /// Reaches the shards of other nodes.
    pub remote: RemoteShards,
    /// Sends requests to other nodes.
    pub peers: PeerClient,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
    /// Runs work at low priority.
    pub background: BackgroundRuntime,
}

/// Reads shards for backups and the log archive, wherever their replicas are. Cheap to clone.
#[derive(Clone)]
pub struct ShardReplicas {
    deps: Arc<ReplicaDeps>,
    views: Arc<Mutex<OpenViews>>,
}

/// How far a replica has applied its log.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct AppliedPosition {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl AppliedPosition {
    pub(crate) fn from_state(state: &AppliedState) -> Self {
        let (term, index) = state.position.map_or((0, 0), |at| (at.term, at.index));
        Self { term, index }
    }
}

/// Describes the replica that answered a request.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReplicaStatus {
    pub(crate) node: u64,
    pub(crate) group: u32,
    slots: Range<u16>,
    pub(crate) applied: AppliedPosition,
    /// The bytes appended to all logs of the replica's node.
    pub(crate) node_bytes_appended: u64,
}

impl ReplicaStatus {
    /// Returns the replica's applied log position. Fails if the replica does not belong to `group`,
    /// or does not have exactly `slots`.
    fn position_in(&self, group: GroupId, slots: &Range<u16>) -> Result<AppliedPosition, Error> {
        let is_expected = self.group == group.0 && self.slots == *slots;
        is_expected.then_some(self.applied).ok_or(Error::LayoutChanged)
    }
}

#[derive(Serialize, Deserialize)]
struct GetStatus {
    slot: u16,
}

impl ShardRequest for GetStatus {
    const NAME: &'static str = "backup_replica_status";
    type Output = ReplicaStatus;

    fn target_slot(&self) -> u16 {
        self.slot
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct OpenView {
    slot: u16,
    pass: Pass,
    since: Option<CheckpointId>,
}

/// Asks one particular node to open a view. The node opens it on its own replica, if it still has
/// one.
#[derive(Serialize, Deserialize)]
struct OpenViewOnNode {
    view: OpenView,
}

impl PeerRequest for OpenViewOnNode {
    const NAME: &'static str = "backup_open_view_on_node";
    /// `None` if the shard is unavailable.
    type Response = Option<OpenedView>;
}

/// The answer to [`OpenView`].
#[derive(Serialize, Deserialize)]
struct OpenedView {
    /// The view's id.
    view: u64,
    /// The replica's status, including the log position that the view reflects.
    status: ReplicaStatus,
}

impl ShardRequest for OpenView {
    const NAME: &'static str = "backup_open_view";
    type Output = OpenedView;

    fn target_slot(&self) -> u16 {
        self.slot
    }
}

#[derive(Serialize, Deserialize)]
struct ReadPage {
    view: u64,
    page: u64,
}

impl PeerRequest for ReadPage {
    const NAME: &'static str = "backup_read_page";
    type Response = Result<EncodedPage, String>;
}

#[derive(Clone, Serialize, Deserialize)]
struct ReadLog {
    group: u32,
    indexes: Range<u64>,
}

/// The payloads of consecutive log entries; `None` for an entry without commands.
type Payloads<T> = Vec<Option<T>>;

impl PeerRequest for ReadLog {
    const NAME: &'static str = "backup_read_log";
    /// The list is empty if the node's log no longer has the first requested entry.
    type Response = Result<Payloads<ByteBuf>, String>;
}

fn into_bytes(buffer: ByteBuf) -> Bytes {
    buffer.into_vec().into()
}

/// An open view of a shard.
pub(crate) struct ShardView {
    /// The node whose replica is read.
    pub(crate) node: u64,
    pub(crate) position: AppliedPosition,
    pub(crate) pages: PageSource,
}

/// The unread pages of a view.
pub(crate) enum PageSource {
    Local(PageReader),
    Remote(RemoteView),
}

/// A view on another node.
pub(crate) struct RemoteView {
    deps: Arc<ReplicaDeps>,
    node: NodeId,
    group: GroupId,
    next: ReadPage,
}

impl PageSource {
    /// Returns the next page and the rest of the view.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if another node's view is lost. A new view may then succeed.
    pub(crate) async fn next_page(self) -> Result<(Page, Self), Error> {
        match self {
            Self::Local(mut reader) => {
                blocking(move || Ok((reader.next_page()?, Self::Local(reader)))).await
            }
            Self::Remote(mut view) => {
                let page = view.next_page().await?;
                Ok((page, Self::Remote(view)))
            }
        }
    }
}

impl RemoteView {
    async fn next_page(&mut self) -> Result<Page, Error> {
        let node = self.node;
        let group = self.group;
        let response = self.deps.peers.request(node, &self.next, PAGE_TIMEOUT).await;
        self.next.page += 1;
        let page = response.unwrap_or_else(|error| Err(error.to_string())).map_err(|reason| {
            self.deps.remote.skip_source(group, node);
            Error::Unavailable(format!("cannot read shard {group} from node {node}: {reason}"))
        })?;
        Ok(page.into())
    }
}

impl ShardViews for ShardReplicas {
    async fn open_view(
        &self,
        request: &ViewRequest,
        preferred: Option<u64>,
    ) -> Result<ShardView, Error> {
        let group = request.group;
        let open =
            OpenView { slot: request.slots.start, pass: request.pass, since: request.since_id() };
        let mut opened = None;
        if let Some(node) = preferred.map(NodeId)
            && self.deps.remote.candidates(group).contains(&node)
        {
            let on_node = OpenViewOnNode { view: open };
            let deadline = Instant::now() + PREFERRED_RETRY_PERIOD;
            loop {
                opened = self.deps.peers.request(node, &on_node, PAGE_TIMEOUT).await.ok().flatten();
                if opened.is_some() || Instant::now() >= deadline {
                    break;
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
        let OpenedView { view, status } = match opened {
            Some(opened) => opened,
            None => {
                let this = self.clone();
                let answer = move |shard: LocalShard| this.clone().open_local_view(open, shard);
                Box::pin(self.call_with_retries(group, &open, answer)).await?
            }
        };
        let node = NodeId(status.node);
        if request.since.is_some_and(|since| since.node != node.0) {
            tracing::warn!(shard = group.0, "another replica answered: copying the whole shard");
        }
        let pages = if node == self.deps.node {
            let reader = self.views.lock().take(view, 0);
            let closed = || Error::Unavailable(format!("the view of shard {group} was closed"));
            PageSource::Local(reader.ok_or_else(closed)?)
        } else {
            let next = ReadPage { view, page: 0 };
            PageSource::Remote(RemoteView { deps: Arc::clone(&self.deps), node, group, next })
        };
        Ok(ShardView { node: node.0, position: status.position_in(group, &request.slots)?, pages })
    }
}

impl ShardReplicas {
    /// Starts answering the requests of other nodes' backups.
    pub fn start(deps: ReplicaDeps, queries: &QueryServer, handlers: &RpcHandlers) -> Self {
        let replicas = Self { deps: Arc::new(deps), views: Arc::default() };
        let this = replicas.clone();
        queries.register_with(move |_: GetStatus, shard| ready(this.local_status(&shard)));
        let this = replicas.clone();
        queries.register_with(move |request: OpenView, shard| {
            this.clone().open_local_view(request, shard)
        });
        let this = replicas.clone();
        handlers.register(move |_, request: OpenViewOnNode| this.clone().serve_view(request.view));
        let this = replicas.clone();
        handlers.register(move |_, request: ReadPage| this.clone().serve_page(request));
        let this = replicas.clone();
        handlers.register(move |_, request: ReadLog| this.clone().serve_log(request));
        replicas
    }

    /// Closes the views that other nodes have abandoned. Never returns.
    pub async fn run_view_expiry(self) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            self.views.lock().close_idle();
        }
    }

    /// Returns a position in a shard's log that includes everything acknowledged before the call.
    ///
    /// # Errors
    /// If no replica answers, or the shard does not have exactly `slots`.
    pub(crate) async fn position_after_barrier(
        &self,
        group: GroupId,
        slots: Range<u16>,
    ) -> Result<AppliedPosition, Error> {
        let request = GetStatus { slot: slots.start };
        let this = self.clone();
        let answer = move |shard: LocalShard| ready(this.local_status(&shard));
        let status = Box::pin(self.call_with_retries(group, &request, answer)).await?;
        status.position_in(group, &slots)
    }

    /// Returns the status of one replica of each shard that this node does not hold. Leaves out the
    /// shards for which none answers.
    pub(crate) async fn remote_statuses(&self, config: &ClusterConfig) -> Vec<ReplicaStatus> {
        let mut requests = Vec::new();
        for shard in config.shards.values() {
            if self.deps.shards.local_shard(shard.slots.start).is_none() {
                requests.push(self.recent_status(shard.slots.start));
            }
        }
        join_all(requests).await.into_iter().flatten().collect()
    }

    async fn recent_status(&self, slot: u16) -> Option<ReplicaStatus> {
        let answer = |shard: LocalShard| ready(self.local_status(&shard));
        self.deps.shards.call(Recency::Monotonic, &GetStatus { slot }, answer).await.ok()
    }

    /// Reads the payloads of a batch of entries from the start of `indexes`, which must be
    /// committed. The result is empty if no reachable replica has the first entry any more.
    ///
    /// All replicas are asked, because their logs may start at different indexes: replicas purge
    /// their logs independently, and a replica that was added by a move starts from a snapshot.
    ///
    /// # Errors
    /// If a replica that may have the entries does not return them.
    pub(crate) async fn read_log(
        &self,
        group: GroupId,
        indexes: Range<u64>,
    ) -> Result<Payloads<Bytes>, Error> {
        let request = ReadLog { group: group.0, indexes };
        let mut reason = "no replica is reachable".to_owned();
        for _ in 0..ATTEMPTS_MAX {
            let mut nodes = self.deps.remote.candidates(group);
            if self.local_group(group).is_some() {
                nodes.insert(0, self.deps.node);
            }
            let mut is_purged = !nodes.is_empty();
            for node in nodes {
                match self.read_log_on(node, &request).await {
                    Ok(payloads) if payloads.is_empty() => {}
                    Ok(payloads) => return Ok(payloads),
                    Err(error) => (is_purged, reason) = (false, format!("node {node}: {error}")),
                }
            }
            if is_purged {
                return Ok(Vec::new());
            }
            sleep(RETRY_INTERVAL).await;
        }
        Err(Error::Unavailable(format!("cannot read the log of shard {group}: {reason}")))
    }

    async fn read_log_on(
        &self,
        node: NodeId,
        request: &ReadLog,
    ) -> Result<Payloads<Bytes>, String> {
        if node == self.deps.node {
            return self.clone().read_local_log(request.clone()).await;
        }
        let response = self.deps.peers.request(node, request, PAGE_TIMEOUT).await;
        let payloads = response.unwrap_or_else(|error| Err(error.to_string()))?;
        Ok(payloads.into_iter().map(|payload| payload.map(into_bytes)).collect())
    }

    /// Makes a linearizable request, retrying across elections and moves.
    async fn call_with_retries<R: ShardRequest, F>(
        &self,
        group: GroupId,
        request: &R,
        answer: impl Fn(LocalShard) -> F + Clone,
    ) -> Result<R::Output, Error>
    where
        F: Future<Output = Result<R::Output, QueryError>>,
    {
        let mut attempts = 1;
        loop {
            match self.deps.shards.call(Recency::Linearizable, request, answer.clone()).await {
                Ok(output) => return Ok(output),
                Err(problem) if attempts == ATTEMPTS_MAX => {
                    let code = problem.code;
                    let reason = format!("linearizable read of shard {group} failed: {code}");
                    return Err(Error::Unavailable(reason));
                }
                Err(_) => attempts += 1,
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn local_group(&self, group: GroupId) -> Option<LocalShard> {
        self.deps.shards.all_local().into_iter().find(|shard| shard.group() == group)
    }

    fn local_status(&self, shard: &LocalShard) -> Result<ReplicaStatus, QueryError> {
        let group = self.deps.raft.group(shard.group()).ok_or_else(unavailable)?;
        Ok(ReplicaStatus {
            node: self.deps.node.0,
            group: shard.group().0,
            slots: shard.slots(),
            applied: AppliedPosition { term: group.status().term, index: shard.applied_index() },
            node_bytes_appended: self.deps.raft.bytes_appended(),
        })
    }

    async fn serve_view(self, request: OpenView) -> Option<OpenedView> {
        let this = self.clone();
        let answer = move |shard: LocalShard| this.clone().open_local_view(request, shard);
        Box::pin(self.deps.shards.call(Recency::Linearizable, &request, answer)).await.ok()
    }

    async fn open_local_view(
        self,
        request: OpenView,
        shard: LocalShard,
    ) -> Result<OpenedView, QueryError> {
        let group = self.deps.raft.group(shard.group()).ok_or_else(unavailable)?;
        let (state, rows) = group.view().await.map_err(|_| unavailable())?;
        // Check that the view has all of the shard's rows. A node marks a replica as released
        // before it changes the replica's slots or deletes its rows. So the view is complete if the
        // replica is still not released after the view was opened.
        if shard.is_released() {
            return Err(unavailable());
        }
        let applied = AppliedPosition::from_state(&state);
        let status = ReplicaStatus { applied, ..self.local_status(&shard)? };
        // The id is random, so that an id from before a restart does not refer to a different view
        // afterwards.
        let view = self.deps.entropy.next_u64();
        self.views.lock().insert(view, 0, PageReader::new(rows, request.pass, request.since));
        Ok(OpenedView { view, status })
    }

    async fn serve_page(self, request: ReadPage) -> Result<EncodedPage, String> {
        let ReadPage { view, page } = request;
        let reader = self.views.lock().take(view, page);
        let mut reader = reader.ok_or_else(|| "the view was closed".to_owned())?;
        let read = blocking(move || (reader.next_page(), reader));
        let (result, reader) = self.deps.background.run(read).await;
        let read = result.map_err(|error| error.to_string())?;
        if read.end.is_none() {
            self.views.lock().insert(view, page + 1, reader);
        }
        Ok(read.into())
    }

    async fn serve_log(self, request: ReadLog) -> Result<Payloads<ByteBuf>, String> {
        let background = self.deps.background.clone();
        let payloads = background.run(self.read_local_log(request)).await?;
        Ok(payloads.into_iter().map(|payload| payload.map(ByteBuf::from)).collect())
    }

    /// Reads log entries from this node's replica. Only applied entries are read, because later
    /// ones may still be overwritten. Commands that changed nothing are left out.
    async fn read_local_log(self, request: ReadLog) -> Result<Payloads<Bytes>, String> {
        let group = GroupId(request.group);
        let Range { start, end } = request.indexes;
        let shard = self.local_group(group).ok_or_else(|| "it has no replica".to_owned())?;
        let end = end.min(shard.applied_index() + 1);
        if start >= end {
            return Err(format!("it has not applied entry {start}"));
        }
        blocking(move || {
            let read = self.deps.raft.read_payloads(group, start..end);
            let mut payloads = read.map_err(|error| error.to_string())?;
            for (index, payload) in (start..).zip(&mut payloads) {
                if let Some(entry) = payload.take() {
                    let stripped = self.deps.no_ops.strip(group, index, entry);
                    *payload = stripped.map_err(|error| error.to_string())?;
                }
            }
            Ok(payloads)
        })
        .await
    }
}

fn unavailable() -> QueryError {
    Problem::from_code(ProblemCode::Unavailable).into()
}
