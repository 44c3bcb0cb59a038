//! Looks up users and names, and falls back to a linearizable read when the answer may be stale.
//!
//! The records of users and names are never deleted, so one that a stale replica finds certainly
//! exists. Only an answer of "not found" needs to be confirmed.

use std::time::Duration;

use chat::{ConversationId, UserId};
use proto::Problem;
use proto::row::Account;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::problems;
use crate::read::query::{LocalShard, Query, QueryError, QueryServer, Recency, Shards};
use crate::routing::router::RouteError;

/// Every node must reject a session within this time after it has ended.
const REVOCATION_DELAY_MAX: Duration = Duration::from_secs(5);
/// How stale a node's copy of the state may be when the node accepts a session or an API key.
/// Within this time, the node must have confirmed that its copy was up to date.
pub const SESSION_STALENESS_MAX: Duration = Duration::from_secs(4);
/// How long the node retries while there seems to be no quorum, before it rejects the client.
///
/// The quorum may not really be lost. If this node was too busy to run for half a second, it
/// considers its peers dead until their next heartbeat arrives.
pub(crate) const QUORUM_TIMEOUT: Duration = Duration::from_millis(800);
const _: () = assert!(
    SESSION_STALENESS_MAX.as_millis() + QUORUM_TIMEOUT.as_millis()
        < REVOCATION_DELAY_MAX.as_millis()
);
/// Pause between those retries.
pub(crate) const QUORUM_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the account of `user`, or `None` if a linearizable read confirms that there is none.
///
/// # Errors
/// If the absence cannot be confirmed right now, or on a storage error.
pub async fn find_account(shards: &Shards, user: &UserId) -> Result<Option<Account>, Problem> {
    if let Some(account) = shards.user(user).await? {
        return Ok(Some(account));
    }
    shards
        .router()
        .read_barrier(user.slot())
        .await
        .map_err(|error| problems::from_route(&error))?;
    shards.user(user).await
}

/// The kind of thing that a name belongs to. Users and groups share one namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NameOwner {
    User,
    Group,
}

#[derive(Serialize, Deserialize)]
struct ResolveName {
    name: UserId,
}

impl Query for ResolveName {
    const NAME: &'static str = "resolve_name";
    type Output = Option<NameOwner>;

    /// A group is stored in the same slot as a user of the same name would be, so one shard can
    /// answer for both.
    fn slot(&self) -> u16 {
        self.name.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Option<NameOwner>, QueryError> {
        if shard.user(&self.name)?.is_some() {
            return Ok(Some(NameOwner::User));
        }
        Ok(shard.head(ConversationId::group(&(&self.name).into()))?.map(|_| NameOwner::Group))
    }
}

pub(super) fn register_queries(server: &QueryServer) {
    server.register::<ResolveName>();
}

/// Returns whether a user or a group has exactly this name, or `None` if neither has.
///
/// The first read is monotonic. If it finds nothing, the name is read again at `recency`.
///
/// # Errors
/// If the name's shard is unavailable.
pub(crate) async fn resolve_name(
    shards: &Shards,
    name: &UserId,
    recency: Recency,
) -> Result<Option<NameOwner>, Problem> {
    let owner = shards.query(ResolveName { name: name.clone() }).await?;
    if owner.is_some() || recency == Recency::Monotonic {
        return Ok(owner);
    }
    shards.query_with(recency, ResolveName { name: name.clone() }).await
}

/// Runs `read_barrier`, and retries briefly while there seems to be no quorum.
/// Concurrent callers share one request to the leader.
pub async fn catch_up<F>(read_barrier: impl Fn() -> F) -> Result<(), RouteError>
where
    F: Future<Output = Result<(), RouteError>>,
{
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    loop {
        match read_barrier().await {
            Err(RouteError::Unavailable { .. }) if Instant::now() < deadline => {
                sleep(QUORUM_RETRY_INTERVAL).await
            }
            result => return result,
        }
    }
}
