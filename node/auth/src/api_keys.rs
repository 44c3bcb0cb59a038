//! Verifies API keys and operator tokens against their hashes in the cluster config.
//!
//! A node trusts its local copy of the config only for a few seconds after a read barrier has shown
//! that the copy is up to date. Sessions are checked in the same way. A partitioned node cannot
//! learn that a key was revoked, but its read barriers fail, so it too stops accepting the key.
//!
//! If a token is unknown, the node makes a read barrier and looks the token up again, so a new key
//! works at once on every node. Concurrent barriers share one ReadIndex round, which bounds the
//! work that unknown tokens cause.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster_config::{ApiKey, ClusterConfig, Fingerprint};
use parking_lot::Mutex;
use proto::{Problem, ProblemCode};
use ring::digest::{SHA256, digest};
use runtime::clock::Entropy;
use shard::meta::MetaGroup;
use shard::problems;
use shard::read::history::{self, SESSION_STALENESS_MAX};
use tokio::time::Instant;

/// The prefix of every API key. It distinguishes API keys from other tokens, and lets secret
/// scanners recognize them.
const PREFIX: &str = "synod_sk_";

/// Generates an API key with 256 random bits.
pub fn generate(entropy: &dyn Entropy) -> String {
    let mut secret = [0; 32];
    entropy.fill(&mut secret);
    format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(secret))
}

/// Returns whether `token` has the form of an API key.
pub fn is_api_key(token: &str) -> bool {
    token.starts_with(PREFIX)
}

/// Returns the hash under which `token` is stored. Only hashes are compared, so that timing reveals
/// nothing about a token.
pub fn fingerprint(token: &str) -> Fingerprint {
    let hash = digest(&SHA256, token.as_bytes());
    Fingerprint(hash.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// Looks up API keys and operator tokens.
pub struct ApiKeys {
    meta: Arc<dyn MetaGroup>,
    /// The start time of the latest confirmed read barrier.
    last_barrier: Mutex<Option<Instant>>,
}

impl ApiKeys {
    /// Creates a verifier for the keys in the cluster config.
    pub fn new(meta: Arc<dyn MetaGroup>) -> Self {
        Self { meta, last_barrier: Mutex::new(None) }
    }

    /// Returns the API key `token`.
    ///
    /// # Errors
    /// `unauthenticated` if there is no such key, or `unavailable` if this node cannot confirm that
    /// its config is recent.
    pub async fn verify(&self, token: &str) -> Result<ApiKey, Problem> {
        let secret = fingerprint(token);
        self.find(|config| config.api_key(secret).cloned()).await?.ok_or_else(|| {
            let detail =
                "the API key is unknown or revoked; create one with `synod api-key create`";
            Problem::new(ProblemCode::Unauthenticated, detail)
        })
    }

    /// Like [`Self::operator`], but uses only the local config, which may be stale. It needs no
    /// quorum, so an operator can still examine a cluster that has lost its quorum.
    pub fn local_operator(&self, token: &str) -> Option<String> {
        Some(self.meta.config().admission.operator(fingerprint(token))?.name.clone())
    }

    /// Returns the name of the operator with this token, if any.
    ///
    /// # Errors
    /// `unavailable` if this node cannot confirm that its config is recent.
    pub async fn operator(&self, token: &str) -> Result<Option<String>, Problem> {
        let token = fingerprint(token);
        self.find(|config| Some(config.admission.operator(token)?.name.clone())).await
    }

    async fn find<T>(
        &self,
        select: impl Fn(&ClusterConfig) -> Option<T>,
    ) -> Result<Option<T>, Problem> {
        let is_fresh =
            self.last_barrier.lock().is_some_and(|at| at.elapsed() <= SESSION_STALENESS_MAX);
        if is_fresh && let Some(found) = select(&self.meta.config()) {
            return Ok(Some(found));
        }
        let started_at = Instant::now();
        let caught_up = history::catch_up(|| self.meta.read_barrier()).await;
        caught_up.map_err(|error| problems::from_route(&error))?;
        let mut last_barrier = self.last_barrier.lock();
        *last_barrier = Some(started_at).max(*last_barrier);
        Ok(select(&self.meta.config()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;
    use std::time::Duration;

    use super::*;
    use crate::testing::create_api_key;
    use shard::testing::FakeCluster;

    #[tokio::test(start_paused = true)]
    async fn partitioned_node_stops_accepting_a_key_within_five_seconds() {
        let fake = FakeCluster::new();
        let token = create_api_key(&fake, "backend", &[cluster_config::ApiScope::Users]);
        let api_keys = ApiKeys::new(fake.clone());
        let verify = || api_keys.verify(&token);
        verify().await.expect("the key is valid");
        fake.partitioned.store(true, Ordering::Relaxed);
        verify().await.expect("the local config is recent");
        tokio::time::advance(Duration::from_millis(4_900)).await;
        assert_eq!(verify().await.expect_err("it is not").code, ProblemCode::Unavailable);
    }
}
