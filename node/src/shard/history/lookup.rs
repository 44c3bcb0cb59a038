//! Looks up users and sessions in the local replica, and falls back to a linearizable read when the
//! local answer may be stale.
//!
//! Users are never deleted, so only a user's absence needs confirming. Sessions can end, so a local
//! session is trusted only while the replica is known to be recent.

use std::time::Duration;

use chat::{AccountState, DeviceId, UserId};
use proto::row::Account;
use proto::{Problem, ProblemCode};
use tokio::time::{Instant, sleep};

use super::Replica;
use crate::shard::problems;
use crate::shard::router::{RouteError, Router};

/// Every node must reject a session within this time after it has ended.
const REVOCATION_DELAY_MAX: Duration = Duration::from_secs(5);
/// A session or an API key is accepted from local state if the replica was known to be up to date
/// at most this long ago.
pub(crate) const SESSION_STALENESS_MAX: Duration = Duration::from_secs(4);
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

/// Checks that the account is active and that `device` has a session, which the user's backend
/// device does not need. Local state is trusted for only a few seconds, because a partitioned node
/// would never apply a suspension or the end of the session.
///
/// # Errors
/// `suspended`; `session_ended`; for the backend device, `no_such_user` or `user_deleted`. Another
/// problem if the replica cannot catch up right now, or on a storage error.
pub(crate) async fn check_session(
    replica: &dyn Replica,
    router: &Router,
    user: &UserId,
    device: DeviceId,
) -> Result<(), Problem> {
    let is_backend = device == DeviceId::backend(user);
    let check_locally = || {
        let store_error = |error| problems::from_store(&error);
        let code = match replica.user(user).map_err(store_error)?.map(|account| account.state) {
            Some(AccountState::Active)
                if is_backend || replica.device(user, device).map_err(store_error)?.is_some() =>
            {
                return Ok(());
            }
            Some(AccountState::Suspended) => ProblemCode::Suspended,
            Some(AccountState::Deleted) if is_backend => ProblemCode::UserDeleted,
            None if is_backend => ProblemCode::NoSuchUser,
            _ => ProblemCode::SessionEnded,
        };
        Err(Problem::from_code(code))
    };
    if router.is_fresh_within(user.slot(), SESSION_STALENESS_MAX) && check_locally().is_ok() {
        return Ok(());
    }
    catch_up(|| router.linearize(user.slot()))
        .await
        .map_err(|error| problems::from_route(&error))?;
    check_locally()
}

/// Runs the read barrier `linearize`, and retries briefly while there seems to be no quorum.
/// Concurrent callers share one request to the leader.
pub(crate) async fn catch_up<F>(linearize: impl Fn() -> F) -> Result<(), RouteError>
where
    F: Future<Output = Result<(), RouteError>>,
{
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    loop {
        match linearize().await {
            Err(RouteError::Unavailable { .. }) if Instant::now() < deadline => {
                sleep(RETRY_INTERVAL).await
            }
            result => return result,
        }
    }
}
