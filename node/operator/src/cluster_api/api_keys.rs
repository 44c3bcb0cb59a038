//! Admin endpoints that create, list and revoke the API keys of the application's backend.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::extract::{ApiJson, PathParam, invalid_field};
use api::problems::ApiError;
use api_types::cluster::{ApiKeyInfo, ApiKeyList, CreateApiKeyRequest, CreatedApiKey};
use auth::api_keys;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use cluster_config::{ApiKey, ApiScope, Command};

use super::placement::latest_config;
use super::{AdminState, Operator};

/// Create an API key
///
/// The key works at once on every node. Only this response contains it: if the response is lost,
/// revoke the key and create it again.
#[utoipa::path(
    post, path = "/v1/cluster/api-keys",
    operation_id = "createApiKey",
    request_body = CreateApiKeyRequest,
    responses((status = 201, description = "Created", body = CreatedApiKey)),
)]
pub(super) async fn create(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    ApiJson(CreateApiKeyRequest { name, scopes }): ApiJson<CreateApiKeyRequest>,
) -> Result<(StatusCode, Json<CreatedApiKey>), ApiError> {
    if !ApiKey::is_valid_name(&name) {
        let reason = "must be 1 to 64 letters, digits and ._-, and start with a letter or a digit";
        return Err(invalid_field("name", reason).into());
    }
    let scopes: BTreeSet<ApiScope> = match scopes {
        Some(names) => {
            let scopes = names.iter().map(|name| name.parse::<ApiScope>());
            scopes.collect::<Result<_, _>>().map_err(|error| invalid_field("scopes", error))?
        }
        None => ApiScope::ALL.into(),
    };
    if scopes.is_empty() {
        return Err(invalid_field("scopes", "must not be empty; omit it for all scopes").into());
    }
    let key = api_keys::generate(&*admin.api.entropy);
    let secret = api_keys::fingerprint(&key);
    let created_at_ms = admin.api.clock.now().0;
    let record = ApiKey {
        name: name.clone(),
        secret,
        scopes,
        created_at_ms,
        created_by: Some(operator_name.clone()),
    };
    let created = CreatedApiKey { name, key, scopes: scope_names(&record) };
    admin.execute(&operator_name, &Command::AddApiKey(record)).await?;
    Ok((StatusCode::CREATED, Json(created)))
}

/// List the API keys
#[utoipa::path(
    get, path = "/v1/cluster/api-keys",
    operation_id = "listApiKeys",
    responses((status = 200, description = "OK", body = ApiKeyList)),
)]
pub(super) async fn list(
    State(admin): State<Arc<AdminState>>,
    _operator: Operator,
) -> Result<Json<ApiKeyList>, ApiError> {
    let config = latest_config(&admin).await?;
    let keys = config.api_keys.iter().map(|key| ApiKeyInfo {
        name: key.name.clone(),
        scopes: scope_names(key),
        created_at_ms: key.created_at_ms,
        created_by: key.created_by.clone(),
    });
    Ok(Json(ApiKeyList { keys: keys.collect() }))
}

/// Revoke an API key
///
/// Every node refuses the key within 5 s, even a node that is cut off from the others.
#[utoipa::path(
    delete, path = "/v1/cluster/api-keys/{name}",
    operation_id = "revokeApiKey",
    params(("name" = String, Path, description = "The key's name")),
    responses((status = 204, description = "Done")),
)]
pub(super) async fn revoke(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    PathParam(name): PathParam,
) -> Result<StatusCode, ApiError> {
    admin.execute(&operator_name, &Command::RevokeApiKey { name }).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn scope_names(key: &ApiKey) -> Vec<String> {
    key.scopes.iter().map(ToString::to_string).collect()
}
