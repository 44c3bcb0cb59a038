//! Typed reads of one shard, answered by this node's replica or by another node's.
//!
//! A [`Query`] is a function of one shard's rows. The function is sent to the rows, so a read costs
//! one round trip however many rows it touches, and none if this node holds the shard.
//!
//! A query sees everything that an earlier query, read barrier or remote event batch on this node
//! has seen of its shard. A *read barrier* is Raft's ReadIndex: it returns once a replica has
//! applied everything that was committed before it began.
//!
//! See `docs/decisions/0068-shard-queries.md`.

mod rows;
mod server;

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;

use parking_lot::RwLock;
use proto::{Problem, ProblemCode};
use runtime::cost;
use serde::Serialize;
use serde::de::DeserializeOwned;
use store::StoreError;
use tokio::time::Instant;

pub use rows::register_queries as register_row_queries;
pub use server::QueryServer;

use crate::problems;
use crate::routing::local_shards::Holding;
pub use crate::routing::local_shards::LocalShard;
use crate::routing::remote_shards::{RemoteShards, Routed, ShardRead};
use crate::routing::router::{Moment, ROUTE_TIMEOUT, RouteError, Router};
use crate::routing::rpc;

/// A read of the rows of one shard. [`QueryServer::register`] makes it available to other nodes.
///
/// The query and its output must each be smaller than 8 MiB encoded, and are subject to the
/// [compatibility rule](crate::routing::rpc) of all typed requests.
pub trait Query: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Identifies the query on the wire.
    const NAME: &'static str;
    /// Whether the query runs at low priority when a node answers it for another node. Set this for
    /// queries that may read many rows.
    const IS_BACKGROUND: bool = false;
    /// The answer, which may cross the network.
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// Returns a slot of the shard to read.
    fn slot(&self) -> u16;

    /// Reads `shard`. Reading a slot of another shard fails, even if this node holds that shard
    /// too.
    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError>;
}

/// A request for a replica of one shard that cannot be answered from the shard's rows alone, for
/// example because it needs the search index. See [`Shards::call`] and
/// [`QueryServer::register_with`].
pub trait ShardRequest: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Identifies the request on the wire.
    const NAME: &'static str;
    /// The answer, which may cross the network.
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// Returns a slot of the shard to read.
    fn target_slot(&self) -> u16;
}

impl<Q: Query> ShardRequest for Q {
    const NAME: &'static str = <Q as Query>::NAME;
    type Output = <Q as Query>::Output;

    fn target_slot(&self) -> u16 {
        self.slot()
    }
}

/// Why a replica has no output for a query.
#[derive(Debug)]
pub enum QueryError {
    /// The query ran, and its result is a refusal, such as `not_a_member`.
    Refused(Problem),
    /// The replica cannot be read.
    Store(StoreError),
}

impl QueryError {
    /// Returns whether the query failed on a damaged row, in which case another replica should
    /// answer it.
    fn is_damage(&self) -> bool {
        match self {
            Self::Store(error) => error.is_damage(),
            // Many queries convert a storage error to a `Problem` themselves, with
            // `problems::from_store`. Recognise damage in that form too.
            Self::Refused(problem) => *problem == problems::from_route(&RouteError::Unreadable),
        }
    }
}

impl From<Problem> for QueryError {
    fn from(problem: Problem) -> Self {
        Self::Refused(problem)
    }
}

impl From<StoreError> for QueryError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<QueryError> for Problem {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Refused(problem) => problem,
            QueryError::Store(error) => problems::from_store(&error),
        }
    }
}

/// How recent the state that a query reads must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recency {
    /// The query may read any replica that is not behind what this node has already seen. It needs
    /// no leader.
    Monotonic,
    /// Includes every write that was acknowledged before the query.
    Linearizable,
    /// Includes every write that was acknowledged before this moment. All queries of one request
    /// use the same moment, so they can share one read barrier on each shard.
    Since(Moment),
}

impl Recency {
    /// Returns the recency to use for all queries of a request that begins now. `Linearizable`
    /// becomes `Since` the current moment.
    #[must_use]
    pub fn pinned(self) -> Self {
        self.since().map_or(Self::Monotonic, Self::Since)
    }

    /// Returns the recency for a follow-up query, which must be at least as up to date as earlier
    /// queries of other shards.
    ///
    /// The result is `Monotonic` if `self` is `Monotonic`, and `Linearizable` otherwise.
    #[must_use]
    pub fn renewed(self) -> Self {
        if self == Self::Monotonic { self } else { Self::Linearizable }
    }

    /// Returns a moment such that the query must see every write acknowledged before it. Returns
    /// `None` for a monotonic query, which needs no read barrier.
    pub(crate) fn since(self) -> Option<Moment> {
        match self {
            Self::Monotonic => None,
            Self::Linearizable => Some(Moment::now()),
            Self::Since(moment) => Some(moment),
        }
    }
}

/// Reads any shard of the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Shards(Arc<ShardsState>);

struct ShardsState {
    router: Router,
    replicas: Replicas,
    /// The names of the requests that this node answers for other nodes.
    registered: RwLock<BTreeSet<&'static str>>,
}

enum Replicas {
    Cluster(RemoteShards),
    #[cfg(any(test, feature = "testing"))]
    Fixed(LocalShard),
    #[cfg(any(test, feature = "testing"))]
    Placed(Arc<RwLock<TestPlacement>>),
}

/// Says which shards are local and which are remote in a test. A shard that is in neither list is
/// unavailable.
#[cfg(any(test, feature = "testing"))]
#[derive(Default)]
pub struct TestPlacement {
    /// The shards that the node under test serves itself.
    pub local: Vec<LocalShard>,
    /// The shards that the node under test does not hold, but can query.
    pub remote: Vec<LocalShard>,
}

#[cfg(any(test, feature = "testing"))]
fn find_shard(shards: &[LocalShard], slot: u16) -> Option<LocalShard> {
    shards.iter().find(|shard| shard.slots().contains(&slot)).cloned()
}

impl Shards {
    /// Creates access to all shards of a running cluster.
    pub fn new(router: Router, remote: RemoteShards) -> Self {
        Self::with_replicas(router, Replicas::Cluster(remote))
    }

    /// Creates a cluster with one local shard, whose rows are in `tables`.
    #[cfg(any(test, feature = "testing"))]
    pub fn for_test(tables: Arc<dyn store::Tables>, router: Router) -> Self {
        let shard = LocalShard::for_test(raft::GroupId(1), 0..chat::SLOTS, tables);
        Self::with_replicas(router, Replicas::Fixed(shard))
    }

    /// Creates a cluster whose shards the test moves by changing `placement`.
    #[cfg(any(test, feature = "testing"))]
    pub fn with_test_placement(placement: Arc<RwLock<TestPlacement>>, router: Router) -> Self {
        Self::with_replicas(router, Replicas::Placed(placement))
    }

    fn with_replicas(router: Router, replicas: Replicas) -> Self {
        Self(Arc::new(ShardsState { router, replicas, registered: RwLock::default() }))
    }

    /// Returns the router, which proposes commands.
    pub fn router(&self) -> &Router {
        &self.0.router
    }

    /// Returns this node's replica of the shard that owns `slot`. Use it for work that a shard's
    /// replicas or its leader do on their own rows.
    ///
    /// `None` means only that the node cannot read the shard now, not that the shard has no rows.
    pub fn local_shard(&self, slot: u16) -> Option<LocalShard> {
        match &self.0.replicas {
            Replicas::Cluster(remote) => match remote.local().holding(slot) {
                Holding::Local(shard) => Some(shard),
                Holding::Behind | Holding::NotLocal => None,
            },
            #[cfg(any(test, feature = "testing"))]
            Replicas::Fixed(shard) => Some(shard.clone()),
            #[cfg(any(test, feature = "testing"))]
            Replicas::Placed(placement) => find_shard(&placement.read().local, slot),
        }
    }

    /// Returns the shards that this node serves. Unlike [`Shards::local_shard`], this also returns
    /// a replica that is behind, meaning that this node has seen a later log index of that shard on
    /// another node.
    pub fn all_local(&self) -> Vec<LocalShard> {
        match &self.0.replicas {
            Replicas::Cluster(remote) => remote.local().served(),
            #[cfg(any(test, feature = "testing"))]
            Replicas::Fixed(shard) => vec![shard.clone()],
            #[cfg(any(test, feature = "testing"))]
            Replicas::Placed(placement) => placement.read().local.clone(),
        }
    }

    /// Runs `query` with [`Recency::Monotonic`].
    ///
    /// # Errors
    /// The query's refusal, `unavailable` if no replica answers, or `internal` on a storage error.
    pub async fn query<Q: Query>(&self, query: Q) -> Result<Q::Output, Problem> {
        self.query_with(Recency::Monotonic, query).await
    }

    /// Runs `query` on state that is at least as recent as `recency` demands.
    ///
    /// # Errors
    /// As [`Shards::query`], and `unavailable` if a linearizable read finds no quorum.
    pub async fn query_with<Q: Query>(
        &self,
        recency: Recency,
        query: Q,
    ) -> Result<Q::Output, Problem> {
        self.call(recency, &query, |shard| ready(query.run(&shard))).await
    }

    /// Answers `request` by running `answer` if this node holds the request's shard. Otherwise it
    /// sends the request to a node that does.
    ///
    /// The request also goes to another node if `answer` fails on a damaged row. If `answer` fails
    /// because the shard was split or moved meanwhile, the request is tried again.
    ///
    /// Whichever node answers, the cost is charged to the current task's payer, the party on whose
    /// behalf the task runs. The call waits while that payer is over its limit.
    ///
    /// # Errors
    /// As [`Shards::query_with`].
    pub async fn call<R: ShardRequest, F>(
        &self,
        recency: Recency,
        request: &R,
        answer: impl Fn(LocalShard) -> F,
    ) -> Result<R::Output, Problem>
    where
        F: Future<Output = Result<R::Output, QueryError>>,
    {
        debug_assert!(self.is_registered(R::NAME), "no node answers `{}`", R::NAME);
        let slot = request.target_slot();
        let since = recency.since();
        self.require_lease(recency).await.map_err(|error| problems::from_route(&error))?;
        loop {
            cost::pace().await;
            let since = since.filter(|since| !self.0.router.is_fresh_since(slot, *since));
            let read_barrier = since.is_some();
            let mut local = self.local_shard(slot);
            planted::bug!(UnheldShardReadsEmpty if local.is_none() => local = self.planted_replica(slot));
            let shard = match local {
                Some(shard) if !read_barrier => shard,
                _ => {
                    let encode = || rpc::encode(request);
                    let read = ShardRead {
                        slot,
                        name: R::NAME,
                        encode: &encode,
                        read_barrier,
                        is_damaged_here: false,
                    };
                    let routed = Box::pin(self.route(read, since)).await?;
                    // All reads that waited for the same barrier resume at the same moment. Pace
                    // them here, after the wait, so that they do not all run at once.
                    cost::pace().await;
                    match routed {
                        Routed::Local(shard) => shard,
                        Routed::Remote(result) => {
                            return rpc::decode(&result).unwrap_or_else(|| Err(malformed(R::NAME)));
                        }
                    }
                }
            };
            match answer(shard.clone()).await {
                // The shard was split or moved during the read, so look its slot up again.
                Err(_) if shard.is_released() => {}
                Err(error) if error.is_damage() => {
                    return Box::pin(self.call_other_replica(request, &shard)).await;
                }
                Err(QueryError::Store(error)) => {
                    return Err(read_failed(R::NAME, &shard, &error));
                }
                result => return result.map_err(Problem::from),
            }
        }
    }

    /// Sends `request` to another node, because it failed on a damaged row of this node's `shard`.
    async fn call_other_replica<R: ShardRequest>(
        &self,
        request: &R,
        shard: &LocalShard,
    ) -> Result<R::Output, Problem> {
        let routed = match &self.0.replicas {
            Replicas::Cluster(remote) => {
                // This node's replica has already passed the read barrier, if the request needed
                // one. The other replica therefore needs no barrier, but must have applied as much
                // as this one.
                let index = shard.stored_index(shard.group()).unwrap_or(shard.applied_index());
                remote.local().require_index(shard.group(), index);
                let encode = || rpc::encode(request);
                let read = ShardRead {
                    slot: request.target_slot(),
                    name: R::NAME,
                    encode: &encode,
                    read_barrier: false,
                    is_damaged_here: true,
                };
                remote.route(&read, Instant::now() + ROUTE_TIMEOUT).await.ok()
            }
            #[cfg(any(test, feature = "testing"))]
            Replicas::Fixed(_) | Replicas::Placed(_) => None,
        };
        match routed {
            Some(Routed::Remote(result)) => {
                rpc::decode(&result).unwrap_or_else(|| Err(malformed(R::NAME)))
            }
            _ => Err(problems::from_route(&RouteError::Unreadable)),
        }
    }

    async fn require_lease(&self, recency: Recency) -> Result<(), RouteError> {
        match &self.0.replicas {
            Replicas::Cluster(remote) => match recency {
                Recency::Monotonic => remote.lease().require_confirmed_once().await,
                Recency::Linearizable | Recency::Since(_) => remote.lease().require_valid().await,
            },
            #[cfg(any(test, feature = "testing"))]
            Replicas::Fixed(_) | Replicas::Placed(_) => Ok(()),
        }
    }

    /// Implements a bug that is planted deliberately for testing: it reads any slot from the local
    /// tables.
    fn planted_replica(&self, slot: u16) -> Option<LocalShard> {
        match &self.0.replicas {
            Replicas::Cluster(remote) => remote.local().planted_replica(slot),
            #[cfg(any(test, feature = "testing"))]
            Replicas::Fixed(_) | Replicas::Placed(_) => None,
        }
    }

    /// Sends `read` to another node, or returns the local replica once it is recent enough.
    async fn route(
        &self,
        mut read: ShardRead<'_>,
        mut since: Option<Moment>,
    ) -> Result<Routed, Problem> {
        let deadline = Instant::now() + ROUTE_TIMEOUT;
        loop {
            let routed = match &self.0.replicas {
                Replicas::Cluster(remote) => remote.route(&read, deadline).await,
                #[cfg(any(test, feature = "testing"))]
                Replicas::Fixed(shard) => Ok(Routed::Local(shard.clone())),
                #[cfg(any(test, feature = "testing"))]
                Replicas::Placed(placement) => {
                    let remote = find_shard(&placement.read().remote, read.slot);
                    let shard = remote.or_else(|| self.local_shard(read.slot));
                    shard.map(Routed::Local).ok_or(crate::routing::router::UNAVAILABLE)
                }
            };
            let routed = routed.map_err(|error| problems::from_route(&error))?;
            let (Routed::Local(_), Some(since)) = (&routed, since.take()) else {
                return Ok(routed);
            };
            let barrier = self.0.router.read_barrier_since(read.slot, since).await;
            barrier.map_err(|error| problems::from_route(&error))?;
            // While this node waited for the barrier, its replica may have applied a split. Look
            // the replica up again, this time without a barrier.
            read.read_barrier = false;
        }
    }

    /// Returns whether this node answers the request `name` for other nodes. It is also `true` if
    /// no request is registered at all, as in unit tests.
    ///
    /// [`Shards::call`] asserts that its request is registered. Without that assertion, a missing
    /// registration would go unnoticed until a cluster has more nodes than replicas. In a smaller
    /// cluster, every node holds every shard, so all requests are answered locally.
    pub fn is_registered(&self, name: &str) -> bool {
        let registered = self.0.registered.read();
        registered.is_empty() || registered.contains(name)
    }
}

/// Logs a storage error, together with the name of the query and the shard in which it occurred.
fn read_failed(name: &str, shard: &LocalShard, error: &StoreError) -> Problem {
    let span = tracing::error_span!("query", name, shard = shard.group().0);
    span.in_scope(|| problems::from_store(error))
}

fn malformed(name: &str) -> Problem {
    tracing::error!(name, "cannot decode another node's result of a shard query");
    Problem::from_code(ProblemCode::Internal)
}
