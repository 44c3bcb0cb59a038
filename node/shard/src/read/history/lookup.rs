//! Looks up users and names, and falls back to a linearizable read when the answer may be stale.
//!
//! Users and names are never deleted, so only their absence needs confirming.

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
/// A session or an API key is accepted from state that was known to be up to date at most this
/// long ago.
pub const SESSION_STALENESS_MAX: Duration = Duration::from_secs(4);
/// How long to retry without a quorum before rejecting the client. A node that was busy for half a
/// second considers its peers dead until their next heartbeat, although it is not partitioned.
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

/// What has a name. Users and groups share one namespace.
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

    /// A group is in the slot that a user of the same name would be in.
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

/// Returns whether a user or a group has exactly this name. `None` is as recent as `recency` demands.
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
