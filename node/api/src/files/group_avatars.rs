//! Endpoints for the avatars of groups. They follow the rules of [users' avatars](super::avatars), but
//! only members and the backend see them.

use std::sync::Arc;

use api_types::assets::FileContent;
use api_types::scalars;
use api_types::users::{StoredAvatar, avatar_version};
use auth::tokens::Identity;
use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use chat::{Command, ConversationId, GroupSettings, UserId, avatar_digest};
use proto::Problem;

use super::avatars::{read_image, respond_with_image};
use crate::ApiState;
use crate::caller::{Backend, Caller};
use crate::extract::{PathParam, parse_group_id};
use crate::problems::ApiError;
use crate::proposals::require_accepted;

/// Set a group's avatar.
///
/// Needs the permission `update`. The body is a PNG, JPEG or WebP image of at most 64 KiB.
#[utoipa::path(
    put,
    path = "/v1/groups/{group}/avatar",
    operation_id = "setGroupAvatar",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    request_body(content((FileContent = "application/octet-stream"))),
    responses((status = 200, description = "Avatar stored.", body = StoredAvatar)),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member", "not_allowed", "blocked", "unsupported_media_type", "quota_exceeded", "message_rejected"]))),
)]
pub(crate) async fn set(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(group): PathParam,
    body: Body,
) -> Result<Json<StoredAvatar>, ApiError> {
    let image = read_image(body).await?;
    let avatar = avatar_version(&avatar_digest(&image));
    state.set_group_avatar(&caller, &group, image).await?;
    Ok(Json(StoredAvatar { avatar }))
}

/// Remove a group's avatar.
#[utoipa::path(
    delete,
    path = "/v1/groups/{group}/avatar",
    operation_id = "removeGroupAvatar",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    responses((status = 204, description = "The group has no avatar.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member", "not_allowed", "blocked", "message_rejected"]))),
)]
pub(crate) async fn remove(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(group): PathParam,
) -> Result<StatusCode, ApiError> {
    state.set_group_avatar(&caller, &group, Vec::new()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Get the avatar of a group that you belong to.
///
/// Fails with `not_found` if it has none. The `ETag` is the group's `avatar`, in quotes.
#[utoipa::path(
    get,
    path = "/v1/groups/{group}/avatar",
    operation_id = "getGroupAvatar",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    responses(
        (status = 200, description = "A PNG, JPEG or WebP image.", content_type = "*/*"),
        (status = 304, description = "The avatar has an ETag of `If-None-Match`."),
    ),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member"]))),
)]
pub(crate) async fn show(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(group): PathParam,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    respond_with_image(state.read_group_avatar(&group, Some(caller.user)).await?, &headers)
}

/// Set any group's avatar.
///
/// The body is a PNG, JPEG or WebP image of at most 64 KiB.
#[utoipa::path(
    put,
    path = "/v1/admin/groups/{group}/avatar",
    operation_id = "adminSetGroupAvatar",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    request_body(content((FileContent = "application/octet-stream"))),
    responses((status = 200, description = "Avatar stored.", body = StoredAvatar)),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_allowed", "unsupported_media_type"]))),
)]
pub(crate) async fn admin_set(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(group): PathParam,
    body: Body,
) -> Result<Json<StoredAvatar>, ApiError> {
    let group = parse_group_id("group", &group)?;
    let image = read_image(body).await?;
    let avatar = avatar_version(&avatar_digest(&image));
    let (act, command) = ("set the avatar of".to_owned(), update((&group).into(), image));
    state.manage_group(&backend, act, &group, &command, &[], |_| false).await?;
    Ok(Json(StoredAvatar { avatar }))
}

/// Remove any group's avatar.
#[utoipa::path(
    delete,
    path = "/v1/admin/groups/{group}/avatar",
    operation_id = "adminRemoveGroupAvatar",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    responses((status = 204, description = "The group has no avatar.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_allowed"]))),
)]
pub(crate) async fn admin_remove(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(group): PathParam,
) -> Result<StatusCode, ApiError> {
    let group = parse_group_id("group", &group)?;
    let (act, command) = ("remove the avatar of".to_owned(), update((&group).into(), Vec::new()));
    state.manage_group(&backend, act, &group, &command, &[], |_| false).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Get any group's avatar.
///
/// Fails with `not_found` if it has none.
#[utoipa::path(
    get,
    path = "/v1/admin/groups/{group}/avatar",
    operation_id = "adminGetGroupAvatar",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    responses(
        (status = 200, description = "A PNG, JPEG or WebP image.", content_type = "*/*"),
        (status = 304, description = "The avatar has an ETag of `If-None-Match`."),
    ),
    extensions(("x-problem-codes" = json!(["no_such_conversation"]))),
)]
pub(crate) async fn admin_show(
    State(state): State<Arc<ApiState>>,
    _: Backend,
    PathParam(group): PathParam,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    respond_with_image(state.read_group_avatar(&group, None).await?, &headers)
}

/// Returns the command that sets an avatar, or removes it if `image` is empty.
fn update(by: UserId, image: Vec<u8>) -> Command {
    let settings = GroupSettings { avatar: Some(image), ..GroupSettings::default() };
    Command::UpdateGroup { by, name: None, custom: None, settings }
}

impl ApiState {
    async fn set_group_avatar(
        &self,
        caller: &Identity,
        group: &str,
        image: Vec<u8>,
    ) -> Result<(), Problem> {
        let id = ConversationId::group(&parse_group_id("group", group)?);
        let command = update(caller.user.clone(), image);
        self.pipeline.check_management(caller, id, &command).await?;
        require_accepted(&self.propose_to_conversation(id, &command).await?.outcome)
    }

    /// Reads the group's avatar for the member `user`, or for the backend if no user is given. The
    /// result is empty if the group has no avatar.
    async fn read_group_avatar(
        &self,
        group: &str,
        user: Option<UserId>,
    ) -> Result<Vec<u8>, Problem> {
        let group = parse_group_id("group", group)?;
        if self.read_group(&group, user).await?.avatar.is_none() {
            return Ok(Vec::new());
        }
        let image = self.shards.group_avatar(ConversationId::group(&group)).await?;
        Ok(image.unwrap_or_default().into_vec())
    }
}
