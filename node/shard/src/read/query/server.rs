//! Answers the queries of other nodes from this node's replicas.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use proto::Problem;
use raft::GroupId;
use runtime::background::BackgroundRuntime;
use runtime::cost;
use tokio::time::{Instant, sleep};
use transport::peer::code;

use super::{LocalShard, Query, QueryError, ShardRequest, Shards};
use crate::routing::local_shards::{Holding, LocalShards};
use crate::routing::remote_shards::{
    CATCH_UP_POLL_INTERVAL, CATCH_UP_TIMEOUT, READ_BARRIER, RequestHeader, ResponseHeader,
};
use crate::routing::rpc::{self, RpcHandlers};

/// Resolves to an encoded result, or to `None` if this replica's rows are damaged.
type EncodedAnswer = BoxFuture<'static, Option<Bytes>>;

/// Registers the handlers of shard queries. Cheap to clone.
#[derive(Clone)]
pub struct QueryServer {
    shards: Shards,
    local: LocalShards,
    handlers: RpcHandlers,
    background: BackgroundRuntime,
}

impl QueryServer {
    /// Creates the server, which at once starts answering other nodes' requests for read barriers.
    pub fn start(
        shards: Shards,
        local: LocalShards,
        handlers: RpcHandlers,
        background: BackgroundRuntime,
    ) -> Self {
        let server = Self { shards, local, handlers, background };
        #[cfg(feature = "testing")]
        {
            rpc::schema::record::<RequestHeader, ResponseHeader>(READ_BARRIER);
            // Also record the wire format that all queries share: they use the same headers, and
            // wrap their output in this `Result`.
            rpc::schema::record::<RequestHeader, Result<(), Problem>>("(any query)");
        }
        server.register_encoded(READ_BARRIER, |_, _| Some(async { Some(Bytes::new()) }.boxed()));
        server
    }

    /// Answers queries of type `Q` from now on.
    pub fn register<Q: Query>(&self) {
        self.register_as(Q::run);
    }

    /// Like [`Self::register`], but answers other nodes with `run` in place of [`Query::run`].
    pub fn register_as<Q: Query>(
        &self,
        run: impl Fn(&Q, &LocalShard) -> Result<Q::Output, QueryError> + Clone + Send + Sync + 'static,
    ) {
        let background =
            if Q::IS_BACKGROUND { self.background.clone() } else { BackgroundRuntime::default() };
        self.register_with(move |query: Q, shard| {
            let background = background.clone();
            let run = run.clone();
            async move { background.run(async move { run(&query, &shard) }).await }
        });
    }

    /// Answers requests of type `R` with `answer` from now on. This must precede the first
    /// [`Shards::call`] of that type on this node.
    pub fn register_with<R: ShardRequest, F>(
        &self,
        answer: impl Fn(R, LocalShard) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<R::Output, QueryError>> + Send + 'static,
    {
        #[cfg(feature = "testing")]
        rpc::schema::record::<R, R::Output>(R::NAME);
        self.register_encoded(R::NAME, move |body, shard| {
            let answered = answer(rpc::decode(body)?, shard);
            let encode = |result| match result {
                Err(error) if QueryError::is_damage(&error) => None,
                result => Some(rpc::encode(&Result::map_err(result, Problem::from))),
            };
            Some(answered.map(encode).boxed())
        });
    }

    /// Registers `answer` as the handler of the encoded request `name`. `answer` returns `None` if
    /// it cannot decode the request.
    fn register_encoded(
        &self,
        name: &'static str,
        answer: impl Fn(&[u8], LocalShard) -> Option<EncodedAnswer> + Send + Sync + 'static,
    ) {
        self.shards.0.registered.write().insert(name);
        let server = self.clone();
        let answer: Arc<Answer> = Arc::new(answer);
        self.handlers.register_encoded(name, move |_from, request| {
            server.clone().respond(request, Arc::clone(&answer)).boxed()
        });
    }

    async fn respond(self, request: Bytes, answer: Arc<Answer>) -> Result<Bytes, String> {
        let malformed = || code::MALFORMED.to_owned();
        let (header, body) = rpc::decode_prefix(&request).ok_or_else(malformed)?;
        let Some(shard) = self.find_replica(header).await else {
            return Ok(rpc::encode(&ResponseHeader::Unavailable));
        };
        let answering = answer(body, shard.clone()).ok_or_else(malformed)?;
        let (result, cpu_time) = cost::measure(answering).await;
        // Answer `Unavailable` if the replica was split, replaced or moved away during the query.
        // `stored_index` fails in that case. The query may have failed for the same reason, so its
        // result cannot be trusted.
        let (Some(result), Ok(index)) = (result, shard.stored_index(shard.group())) else {
            return Ok(rpc::encode(&ResponseHeader::Unavailable));
        };
        let group = shard.group().0;
        let slots = shard.slots();
        let header = ResponseHeader::Served { group, slots, index, cpu_time };
        Ok([rpc::encode(&header), result].concat().into())
    }

    /// Returns this node's replica for a request, once it is as recent as the request demands.
    async fn find_replica(&self, header: RequestHeader) -> Option<LocalShard> {
        let RequestHeader { slot, group, min_index, read_barrier, .. } = header;
        tracing::Span::current().record("shard", group);
        let holding = || self.local.holding_for_peer(slot, GroupId(group), min_index);
        if matches!(holding(), Holding::NotLocal) {
            return None;
        }
        if read_barrier {
            self.shards.router().local_read_barrier(slot).await.ok()?;
        }
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            match holding() {
                Holding::Local(shard) => return Some(shard),
                Holding::NotLocal => return None,
                Holding::Behind if Instant::now() >= deadline => return None,
                Holding::Behind => sleep(CATCH_UP_POLL_INTERVAL).await,
            }
        }
    }
}

type Answer = dyn Fn(&[u8], LocalShard) -> Option<EncodedAnswer> + Send + Sync;
