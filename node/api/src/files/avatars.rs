//! Endpoints for avatars: small images that are stored in the user's shard.
//!
//! The first bytes of an image decide its media type, whatever the upload declared. The server
//! never decodes an image.

use std::sync::Arc;

use api_types::assets::FileContent;
use api_types::assets::image_media_type;
use api_types::reads::ConsistencyQuery;
use api_types::scalars;
use api_types::users::{StoredAvatar, avatar_version};
use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use chat::limits::AVATAR_BYTES_MAX;
use chat::{UserCommand, avatar_digest};
use headers::HeaderMapExt as _;
use proto::{Problem, ProblemCode};

use super::assets::{is_not_modified, set_user_content_headers, strong_etag};
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{ApiQuery, PathParam, read_body};
use crate::problems::ApiError;
use crate::proposals::require_accepted;

/// Set your avatar.
///
/// The body is a PNG, JPEG or WebP image of at most 64 KiB. `Content-Type` is ignored.
#[utoipa::path(
    put,
    path = "/v1/users/me/avatar",
    operation_id = "setAvatar",
    tag = "Users",
    request_body(content((FileContent = "application/octet-stream"))),
    responses((status = 200, description = "Avatar stored.", body = StoredAvatar)),
    extensions(("x-problem-codes" = json!([
        "unsupported_media_type",
        "quota_exceeded",
        "message_rejected",
        "policy_denied",
    ]))),
)]
pub(crate) async fn set(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(user): PathParam,
    body: Body,
) -> Result<Json<StoredAvatar>, ApiError> {
    require_me(&user)?;
    let image = read_image(body).await?;
    let avatar = avatar_version(&avatar_digest(&image));
    let command = UserCommand::SetAvatar { image };
    state.pipeline.check_profile(&caller, &command).await?;
    require_accepted(&state.propose_to_user(&caller.user, &command).await?.outcome)?;
    Ok(Json(StoredAvatar { avatar }))
}

/// Remove your avatar.
#[utoipa::path(
    delete,
    path = "/v1/users/me/avatar",
    operation_id = "removeAvatar",
    tag = "Users",
    responses((status = 204, description = "You have no avatar.")),
    extensions(("x-problem-codes" = json!(["policy_denied"]))),
)]
pub(crate) async fn remove(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(user): PathParam,
) -> Result<StatusCode, ApiError> {
    require_me(&user)?;
    let command = UserCommand::SetAvatar { image: Vec::new() };
    state.pipeline.check_profile(&caller, &command).await?;
    require_accepted(&state.propose_to_user(&caller.user, &command).await?.outcome)?;
    Ok(StatusCode::NO_CONTENT)
}

/// Get a user's avatar.
///
/// Visible to every user, like the profile. Fails with `not_found` if the user has none.
#[utoipa::path(
    get,
    path = "/v1/users/{user}/avatar",
    operation_id = "getAvatar",
    tag = "Users",
    params(("user" = scalars::Name, Path, description = "The user id."), ConsistencyQuery),
    responses(
        (
            status = 200,
            description = "A PNG, JPEG or WebP image.",
            content_type = "*/*",
            headers(("ETag" = String, description = "The profile's `avatar`, in quotes.")),
        ),
        (status = 304, description = "The avatar has an ETag of `If-None-Match`."),
    ),
    extensions(("x-problem-codes" = json!(["no_such_user"]))),
)]
pub(crate) async fn show(
    State(state): State<Arc<ApiState>>,
    Caller(_): Caller,
    PathParam(user): PathParam,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
    request_headers: HeaderMap,
) -> Result<Response, ApiError> {
    let (user, _) = state.find_account(&user, &consistency).await?;
    let image = state.shards.avatar(&user).await?.unwrap_or_default().into_vec();
    respond_with_image(image, &request_headers)
}

/// Reads an avatar from the body of a request.
pub(super) async fn read_image(body: Body) -> Result<Vec<u8>, ApiError> {
    let image = read_body(body, AVATAR_BYTES_MAX).await?;
    if image_media_type(&image).is_none() {
        let detail = "an avatar must be a PNG, JPEG or WebP image";
        return Err(Problem::new(ProblemCode::UnsupportedMediaType, detail).into());
    }
    Ok(image)
}

/// Answers a request for an avatar. `image` is empty if there is none.
pub(super) fn respond_with_image(
    image: Vec<u8>,
    request_headers: &HeaderMap,
) -> Result<Response, ApiError> {
    let Some(media_type) = image_media_type(&image) else {
        return Err(Problem::new(ProblemCode::NotFound, "there is no avatar").into());
    };
    // The ETag uses the same bytes of the digest as `avatar_version`.
    let etag = strong_etag(&avatar_digest(&image).0[..16]);
    let mut response = if is_not_modified(request_headers, &etag) {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        ([(header::CONTENT_TYPE, media_type)], image).into_response()
    };
    response.headers_mut().typed_insert(etag);
    set_user_content_headers(response.headers_mut());
    Ok(response)
}

/// Fails unless the user id in the path is `me`. The check is needed because the route is mounted
/// for every user id; see `Route::mount_path`.
fn require_me(user: &str) -> Result<(), Problem> {
    let detail = "you can change only your own avatar, at /v1/users/me/avatar";
    if user == "me" { Ok(()) } else { Err(Problem::new(ProblemCode::NotAllowed, detail)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_png_jpeg_and_webp_are_avatars() {
        assert_eq!(image_media_type(b"\x89PNG\r\n\x1a\n"), Some("image/png"));
        assert_eq!(image_media_type(b"\xff\xd8\xff\xe0"), Some("image/jpeg"));
        assert_eq!(image_media_type(b"RIFF1234WEBPVP8 "), Some("image/webp"));
        for other in ["", "<svg/>", "<html>..WEBP", "GIF89a", "RIFF1234WAVE", "RIFF"] {
            assert_eq!(image_media_type(other.as_bytes()), None, "{other}");
        }
    }
}
