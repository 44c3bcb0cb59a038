//! Admin endpoint that rotates the key that signs access tokens and invitations. The timing of
//! activation and retirement is defined in the `tokens` module.

use std::sync::Arc;

use api::extract::ApiJson;
use api::problems::ApiError;
use api_types::cluster::{RotateTokenKeyRequest, TokenKeyInfo, TokenKeyList};
use auth::tokens;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use cluster_config::{Command, TOKEN_KEYS_MAX, TokenKey};
use proto::{Problem, ProblemCode};

use super::placement::latest_config;
use super::{AdminState, Operator};

/// Rotate the token signing key
///
/// Generates a new signing key. Tokens signed by earlier keys stay valid until they expire, unless
/// `retireOld` is set. With `dryRun`, only reports the result.
#[utoipa::path(
    post, path = "/v1/cluster/token-keys",
    operation_id = "rotateTokenKey",
    request_body = RotateTokenKeyRequest,
    responses((status = 201, description = "Created", body = TokenKeyList)),
)]
pub(super) async fn rotate(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    ApiJson(request): ApiJson<RotateTokenKeyRequest>,
) -> Result<(StatusCode, Json<TokenKeyList>), ApiError> {
    let RotateTokenKeyRequest { retire_old, dry_run } = request;
    let config = latest_config(&admin).await?;
    if !retire_old && tokens::key_expiries(&config.keys).len() >= TOKEN_KEYS_MAX {
        let detail = format!(
            "{TOKEN_KEYS_MAX} signing keys are already active; wait until the oldest expires, \
             or retire the old keys now"
        );
        return Err(Problem::new(ProblemCode::ClusterRefused, detail).into());
    }
    let mut seed = [0; 32];
    admin.api.entropy.fill(&mut seed);
    let id = config.keys.last().map_or(0, |newest| newest.id).saturating_add(1);
    let new = TokenKey { id, seed, created_at_ms: admin.api.clock.now().0, retired: false };
    let steps = rotation_commands(&config.keys, new, retire_old);
    let config = admin.execute_or_simulate_all(&operator_name, config, steps, dry_run).await?;
    let keys = tokens::key_expiries(&config.keys).into_iter();
    let keys = keys.map(|(id, expires_at)| TokenKeyInfo {
        key: id.to_string(),
        expires_at_ms: expires_at.map(|expires_at| expires_at.0),
    });
    let body = TokenKeyList { keys: keys.collect(), dry_run };
    Ok((StatusCode::CREATED, Json(body)))
}

/// Returns the commands that add the key `new`.
///
/// With `retire_old`, the commands also retire all old keys, in two steps. All but the last old key
/// are retired first, to make space for the new key. The last old key is retired after the new key
/// has been added.
fn rotation_commands(keys: &[TokenKey], new: TokenKey, retire_old: bool) -> Vec<Command> {
    let old = keys.iter().filter(|key| retire_old && !key.retired);
    let mut old: Vec<u64> = old.map(|key| key.id).collect();
    let last = old.pop();
    let retire = |id| Command::RetireTokenKey { id };
    let first = old.into_iter().map(retire);
    first.chain([Command::AddTokenKey(new)]).chain(last.map(retire)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_keys_are_retired_on_request_and_one_key_always_remains() {
        let key = |id, retired| TokenKey { id, seed: [1; 32], created_at_ms: 0, retired };
        let keys = [key(1, true), key(2, false), key(3, false), key(4, false)];
        let new = || key(5, false);
        assert_eq!(rotation_commands(&keys, new(), false), [Command::AddTokenKey(new())]);
        let retire = |id| Command::RetireTokenKey { id };
        let all = [retire(2), retire(3), Command::AddTokenKey(new()), retire(4)];
        assert_eq!(rotation_commands(&keys, new(), true), all);
    }
}
