//! Endpoints for a user's own settings and storage usage.

use std::sync::Arc;

use api_types::users::{StorageUsage, UpdateSettingsRequest, UserPolicies, UserSettings};
use axum::Json;
use axum::extract::State;
use chat::UserCommand;

use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{ApiJson, invalid_field};
use crate::problems::{self, ApiError};
use crate::proposals::require_accepted;

/// Get your settings.
#[utoipa::path(
    get,
    path = "/v1/users/me/settings",
    operation_id = "getSettings",
    tag = "Users",
    responses((status = 200, description = "The current settings.", body = UserSettings)),
)]
pub(crate) async fn show(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
) -> Result<Json<UserSettings>, ApiError> {
    let slot = caller.user.slot();
    state.router.read_barrier(slot).await.map_err(|error| problems::from_route(&error))?;
    let settings = state.shards.settings(&caller.user).await?;
    Ok(Json(UserSettings { hide_read: settings.hide_read, hide_presence: settings.hide_presence }))
}

/// Get the cluster's policies.
///
/// For what you may do in one conversation, see the `capabilities` of its list entry.
#[utoipa::path(
    get,
    path = "/v1/policies",
    operation_id = "getPolicies",
    tag = "Users",
    responses((status = 200, description = "The current policies.", body = UserPolicies)),
)]
pub(crate) async fn policies(State(state): State<Arc<ApiState>>, _: Caller) -> Json<UserPolicies> {
    let settings = state.cluster.settings();
    Json(UserPolicies {
        start_direct: settings.start_direct.into(),
        create_group: settings.create_group.into(),
        set_retention: settings.set_retention.into(),
        start_encryption: settings.start_encryption.into(),
        set_profile: settings.set_profile.into(),
        link_previews: settings.link_previews,
    })
}

/// Update your settings.
#[utoipa::path(
    put,
    path = "/v1/users/me/settings",
    operation_id = "updateSettings",
    tag = "Users",
    request_body = UpdateSettingsRequest,
    responses((status = 200, description = "The new settings.", body = UserSettings)),
)]
pub(crate) async fn set(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiJson(request): ApiJson<UpdateSettingsRequest>,
) -> Result<Json<UserSettings>, ApiError> {
    if request.hide_read.is_none() && request.hide_presence.is_none() {
        return Err(invalid_field("hideRead", "is required unless hidePresence is given").into());
    }
    let mut commands =
        Vec::from_iter(request.hide_read.map(|hide_read| UserCommand::Configure { hide_read }));
    commands.extend(request.hide_presence.map(|hidden| UserCommand::HidePresence { hidden }));
    for command in &commands {
        require_accepted(&state.propose_to_user(&caller.user, command).await?.outcome)?;
    }
    show(State(state), Caller(caller)).await
}

/// Get your storage usage and quota.
#[utoipa::path(
    get,
    path = "/v1/users/me/storage",
    operation_id = "getStorageUsage",
    tag = "Users",
    responses((status = 200, description = "The usage and the quota.", body = StorageUsage)),
)]
pub(crate) async fn storage(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
) -> Result<Json<StorageUsage>, ApiError> {
    let slot = caller.user.slot();
    state.router.read_barrier(slot).await.map_err(|error| problems::from_route(&error))?;
    let usage = state.shards.storage(&caller.user).await?;
    Ok(Json(StorageUsage {
        used_bytes: usage.total(),
        file_bytes: usage.bytes,
        message_bytes: usage.message_bytes,
        key_backup_bytes: usage.key_backup_bytes,
        quota_bytes: state.cluster.settings().storage_quota_bytes,
    }))
}
