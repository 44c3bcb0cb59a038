//! Endpoints for a user's own settings.

use std::sync::Arc;

use api_types::users::UserSettings;
use axum::Json;
use axum::extract::State;
use chat::UserCommand;

use super::ApiState;
use super::caller::Caller;
use super::extract::ApiJson;
use super::problems::{self, ApiError};
use super::proposals::require_accepted;

/// Get your settings.
#[utoipa::path(
    get,
    path = "/v1/users/me/settings",
    operation_id = "getSettings",
    tag = "Users",
    responses((status = 200, description = "The current settings.", body = UserSettings)),
)]
pub(super) async fn show(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
) -> Result<Json<UserSettings>, ApiError> {
    let slot = caller.user.slot();
    state.router.linearize(slot).await.map_err(|error| problems::from_route(&error))?;
    let hide_read = state.replica.hides_read(&caller.user);
    let hide_read = hide_read.map_err(|error| problems::from_store(&error))?;
    Ok(Json(UserSettings { hide_read }))
}

/// Update your settings.
#[utoipa::path(
    put,
    path = "/v1/users/me/settings",
    operation_id = "updateSettings",
    tag = "Users",
    request_body = UserSettings,
    responses((status = 200, description = "The new settings.", body = UserSettings)),
)]
pub(super) async fn set(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiJson(request): ApiJson<UserSettings>,
) -> Result<Json<UserSettings>, ApiError> {
    let command = UserCommand::Configure { hide_read: request.hide_read };
    require_accepted(&state.propose_to_user(&caller.user, &command).await?.outcome)?;
    Ok(Json(request))
}
