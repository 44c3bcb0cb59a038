//! Timing of signing key rotation.
//!
//! A new key starts signing once every node has had time to learn it. The leader of the metadata
//! group retires an old key once everything that it signed has expired.

use std::sync::Arc;
use std::time::Duration;

use chat::Timestamp;
use cluster_config::{ACCESS_TOKEN_TTL_MAX, Command, TokenKey};
use runtime::clock::Clock;
use shard::meta::MetaClient;
use tokio::time::sleep;

use super::{CLOCK_SKEW_MAX, INVITATION_TTL_SECONDS_MAX, SigningSeed};

/// Time that nodes get to learn a new key before it signs anything.
const PROPAGATION_DELAY: Duration = Duration::from_secs(5);
/// Longest lifetime of anything that a key signs, which is that of an invitation.
const TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(INVITATION_TTL_SECONDS_MAX);
const _: () = assert!(ACCESS_TOKEN_TTL_MAX.as_secs() <= TOKEN_LIFETIME_MAX.as_secs());
/// How often to check for keys to retire.
const CHECK_INTERVAL: Duration = Duration::from_secs(60 * 60);

impl SigningSeed {
    /// Converts a key from the cluster config.
    pub fn from_key(key: &TokenKey) -> Self {
        let active_from = add_duration(key.created_at_ms, PROPAGATION_DELAY);
        Self { id: key.id.to_string(), seed: key.seed, active_from, retired: key.retired }
    }
}

fn add_duration(at_ms: u64, duration: Duration) -> Timestamp {
    Timestamp(at_ms.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
}

/// Returns the ids of the keys that are not retired, oldest first.
///
/// Each id comes with the time by which all tokens signed with that key have expired. This time is
/// `None` for the last key, which still signs new tokens.
pub fn key_expiries(keys: &[TokenKey]) -> Vec<(u64, Option<Timestamp>)> {
    let active = || keys.iter().filter(|key| !key.retired);
    let grace_period = PROPAGATION_DELAY + TOKEN_LIFETIME_MAX + CLOCK_SKEW_MAX;
    let expiries =
        active().skip(1).map(|next| Some(add_duration(next.created_at_ms, grace_period)));
    active().map(|key| key.id).zip(expiries.chain([None])).collect()
}

/// Periodically retires expired keys while this node leads the metadata group. Never returns.
pub async fn retire_expired_keys(meta: MetaClient, clock: Arc<dyn Clock>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let now = clock.now();
        let mut keys = key_expiries(&meta.config().keys).into_iter();
        let expired = keys.find(|(_, expiry)| expiry.is_some_and(|expiry| expiry <= now));
        let Some((id, _)) = expired.filter(|_| meta.is_leader()) else { continue };
        if let Err(error) = meta.propose("system", &Command::RetireTokenKey { id }).await {
            tracing::debug!(%error, id, "cannot retire an expired token key; will retry");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_expires_when_its_last_token_expires() {
        const DAY_MS: u64 = 24 * 60 * 60 * 1000;
        let key = |id: u64, retired| {
            let created_at_ms = id * DAY_MS;
            TokenKey { id, seed: [1; 32], created_at_ms, retired }
        };
        let keys = [key(1, true), key(2, false), key(3, false), key(9, false)];
        let [(2, Some(second)), (3, Some(third)), (9, None)] = &key_expiries(&keys)[..] else {
            panic!("{:?}", key_expiries(&keys));
        };
        // A key signs tokens until its successor becomes active. Invitations have the longest
        // lifetime, so the key's last token to expire is an invitation that was signed at that
        // moment.
        let last = add_duration(SigningSeed::from_key(&keys[2]).active_from.0, TOKEN_LIFETIME_MAX);
        assert!(*second > last && second.0 < last.0 + DAY_MS, "{second:?}");
        assert_eq!(third.0 - second.0, 6 * DAY_MS);
        assert_eq!(key_expiries(&keys[..2]), [(2, None)], "the only key never expires");
    }
}
