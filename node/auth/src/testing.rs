//! Tokens and API keys for tests.

use std::sync::Arc;

use chat::Timestamp;
use cluster_config::{ApiKey, ApiScope, Command};
use shard::testing::FakeCluster;

use super::api_keys;
use super::tokens::{KeySet, SigningSeed, TokenService};

/// Returns a token service with one fixed key.
pub fn token_service() -> TokenService {
    let seed = SigningSeed {
        id: "k1".to_owned(),
        seed: [7; 32],
        active_from: Timestamp(0),
        retired: false,
    };
    TokenService::new(Arc::new(Arc::new(KeySet::new(&[seed]))))
}

/// Creates an API key and returns its bearer token.
pub fn create_api_key(fake: &FakeCluster, name: &str, scopes: &[ApiScope]) -> String {
    let token = format!("synod_sk_{name}");
    let key = ApiKey {
        name: name.to_owned(),
        secret: api_keys::fingerprint(&token),
        scopes: scopes.iter().copied().collect(),
        created_at_ms: 0,
        created_by: None,
    };
    fake.apply_to_meta("test", &Command::AddApiKey(key));
    token
}
