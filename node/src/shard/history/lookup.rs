//! Looks up users and sessions in the local replica, and falls back to a linearizable read when the
//! local answer may be stale.
//!
//! Users are never deleted, so only a user's absence needs confirming. Sessions can end, so a local
//! session is trusted only while the replica is known to be recent.

use std::time::Duration;

use chat::{DeviceId, UserId};
use proto::Problem;
use proto::row::Account;
use tokio::time::{Instant, sleep};

use super::Replica;
use crate::shard::problems;
use crate::shard::router::{RouteError, Router};

/// Every node must reject a session within this time after it has ended.
const REVOCATION_DELAY_MAX: Duration = Duration::from_secs(5);
/// A session is accepted from local state if the replica was known to be up to date at most this
/// long ago.
const SESSION_STALENESS_MAX: Duration = Duration::from_secs(4);
/// How long to retry without a quorum before rejecting the client. A node that was busy for half a
/// second considers its peers dead until their next heartbeat, although it is not partitioned.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(800);
const _: () = assert!(
    SESSION_STALENESS_MAX.as_millis() + QUORUM_TIMEOUT.as_millis()
        < REVOCATION_DELAY_MAX.as_millis()
);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the account of `user`, or `None` if a linearizable read confirms that there is none.
///
/// # Errors
/// If the absence cannot be confirmed right now, or on a storage error.
pub(crate) async fn find_account(
    replica: &dyn Replica,
    router: &Router,
    user: &UserId,
) -> Result<Option<Account>, Problem> {
    let local = replica.user(user).map_err(|error| problems::from_store(&error))?;
    if local.is_some() {
        return Ok(local);
    }
    router.linearize(user.slot()).await.map_err(|error| problems::from_route(&error))?;
    replica.user(user).map_err(|error| problems::from_store(&error))
}

/// Returns whether `device` has a session. Local state is trusted for only a few seconds, because a
/// partitioned node would never apply the end of the session.
///
/// # Errors
/// If the replica cannot catch up right now, or on a storage error.
pub(crate) async fn session_exists(
    replica: &dyn Replica,
    router: &Router,
    user: &UserId,
    device: DeviceId,
) -> Result<bool, Problem> {
    let exists_locally = || {
        let device = replica.device(user, device).map_err(|error| problems::from_store(&error));
        device.map(|device| device.is_some())
    };
    if router.is_fresh_within(user.slot(), SESSION_STALENESS_MAX) && exists_locally()? {
        return Ok(true);
    }
    catch_up(router, user.slot()).await.map_err(|error| problems::from_route(&error))?;
    exists_locally()
}

/// Waits until the local replica of `slot` is up to date. Concurrent callers share one request to
/// the leader.
async fn catch_up(router: &Router, slot: u16) -> Result<(), RouteError> {
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    loop {
        match router.linearize(slot).await {
            Err(RouteError::Unavailable { .. }) if Instant::now() < deadline => {
                sleep(RETRY_INTERVAL).await
            }
            result => return result,
        }
    }
}
