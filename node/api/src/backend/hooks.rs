//! Endpoints with which the application's backend manages its before-send hook.

use std::sync::Arc;

use api_types::hooks::{Hook, SetHookRequest};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use cluster_config::{BeforeSendHook, Command, Outcome};
use proto::{Problem, ProblemCode};
use runtime::outgoing::format_secret;

use crate::ApiState;
use crate::caller::Backend;
use crate::extract::{ApiJson, invalid_field};
use crate::problems::{self, ApiError};

const TIMEOUT_MS_DEFAULT: u64 = 1000;

/// Set the before-send hook.
///
/// Nodes then call the hook for every message and edit. Changing an existing hook keeps its secret.
#[utoipa::path(
    put,
    path = "/v1/admin/hooks/before-send",
    operation_id = "setBeforeSendHook",
    tag = "Hooks",
    request_body = SetHookRequest,
    responses((status = 200, description = "The hook, with its secret.", body = Hook)),
    extensions(("x-problem-codes" = json!(["target_not_allowed", "conflict"]))),
)]
pub(crate) async fn set(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    ApiJson(request): ApiJson<SetHookRequest>,
) -> Result<Json<Hook>, ApiError> {
    let SetHookRequest { url, timeout_ms, fail_open } = request;
    if url.len() > BeforeSendHook::URL_BYTES_MAX {
        let reason = format!("must be at most {} bytes", BeforeSendHook::URL_BYTES_MAX);
        return Err(invalid_field("url", reason).into());
    }
    state.check_push_url("url", &url)?;
    let timeout_ms = timeout_ms.unwrap_or(TIMEOUT_MS_DEFAULT);
    let allowed = BeforeSendHook::TIMEOUTS_MS;
    if !allowed.contains(&timeout_ms) {
        let reason = format!("must be from {} to {}", allowed.start(), allowed.end());
        return Err(invalid_field("timeoutMs", reason).into());
    }
    let mut secret = [0; 32];
    state.entropy.fill(&mut secret);
    let hook = BeforeSendHook { url, timeout_ms, fail_open: fail_open.unwrap_or(false), secret };
    state.set_hook(&backend, Some(hook)).await?;
    let removed =
        || Problem::new(ProblemCode::Conflict, "another request has just removed the hook");
    let hook = state.meta.config().before_send_hook.clone().ok_or_else(removed)?;
    Ok(Json(Hook { secret: Some(format_secret(&hook.secret)), ..without_secret(hook) }))
}

/// Get the before-send hook.
#[utoipa::path(
    get,
    path = "/v1/admin/hooks/before-send",
    operation_id = "getBeforeSendHook",
    tag = "Hooks",
    responses((status = 200, description = "The hook, without its secret.", body = Hook)),
    extensions(("x-problem-codes" = json!(["not_found"]))),
)]
pub(crate) async fn show(
    State(state): State<Arc<ApiState>>,
    _backend: Backend,
) -> Result<Json<Hook>, ApiError> {
    state.meta.read_barrier().await.map_err(|error| problems::from_route(&error))?;
    let missing = || Problem::new(ProblemCode::NotFound, "no before-send hook is set");
    Ok(Json(without_secret(state.meta.config().before_send_hook.clone().ok_or_else(missing)?)))
}

/// Remove the before-send hook.
#[utoipa::path(
    delete,
    path = "/v1/admin/hooks/before-send",
    operation_id = "deleteBeforeSendHook",
    tag = "Hooks",
    responses((status = 204, description = "There is no hook; also if there was none before.")),
)]
pub(crate) async fn remove(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
) -> Result<StatusCode, ApiError> {
    state.set_hook(&backend, None).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn without_secret(hook: BeforeSendHook) -> Hook {
    Hook { url: hook.url, timeout_ms: hook.timeout_ms, fail_open: hook.fail_open, secret: None }
}

impl ApiState {
    /// Proposes a command that sets or removes the hook. Applying that command also writes the
    /// audit record, so no separate record is written here.
    async fn set_hook(
        &self,
        backend: &Backend,
        hook: Option<BeforeSendHook>,
    ) -> Result<(), Problem> {
        let outcome = self.meta.propose(&backend.actor, &Command::SetBeforeSendHook(hook)).await;
        match outcome.map_err(|error| problems::from_route(&error))? {
            Outcome::Accepted { .. } | Outcome::Unchanged { .. } => Ok(()),
            Outcome::Refused(refusal) => {
                Err(Problem::new(ProblemCode::InvalidRequest, refusal.to_string()))
            }
        }
    }
}
