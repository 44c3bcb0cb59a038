//! Asset links: expiring URLs for `<video>` and other elements that cannot send a header.
//!
//! A link lets its holder download one asset without the access token of the session that created
//! the link. The link has a token of its own, which is the third segment of its path. That segment
//! is never logged.

use std::sync::Arc;

use api_types::assets::{AssetLink, DownloadHeaders};
use auth::problems::from_token;
use auth::tokens::{LinkClaims, TokenError};
use axum::Json;
use axum::extract::{Request, State};
use axum::response::Response;
use chat::AssetId;
use proto::{Problem, ProblemCode};
use shard::read::history::Consistency;

use super::assets;
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::PathParam;
use crate::problems::ApiError;
use crate::throttle::RequestThrottle;

/// Create a link to a file.
///
/// The link downloads this one file without an `Authorization` header. It works on every node for
/// an hour, as long as the caller's session exists and the caller may read the file.
#[utoipa::path(
    post,
    path = "/v1/assets/{id}/link",
    operation_id = "createAssetLink",
    tag = "Files",
    params(("id" = String, Path, description = "The `assetId` returned by the upload.")),
    responses((status = 200, description = "The link.", body = AssetLink)),
    extensions(("x-problem-codes" = json!(["asset_not_accessible"]))),
)]
pub(crate) async fn create(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
) -> Result<Json<AssetLink>, ApiError> {
    let not_found = |_| Problem::new(ProblemCode::NotFound, "no such asset");
    let asset: AssetId = id.parse().map_err(not_found)?;
    state.assets.authorize_read(&caller.user, asset, Consistency::Linearizable).await?;
    let claims = LinkClaims { asset, identity: caller, issued_at: state.clock.now() };
    let token = state.tokens.sign_asset_link(&claims).map_err(from_token)?;
    let url = format!("/v1/asset-links/{token}");
    Ok(Json(AssetLink { url, expires_at: claims.expires_at().into() }))
}

/// Download a file through a link.
///
/// The same as `GET /asset/{id}` by the session that created the link. An invalid or expired link
/// is `not_found`.
#[utoipa::path(
    get,
    path = "/v1/asset-links/{link}",
    operation_id = "downloadAssetByLink",
    tag = "Files",
    security(()),
    params(
        ("link" = String, Path, description = "The last segment of the link's `url`."),
        DownloadHeaders,
    ),
    responses(
        (status = 200, description = "The whole file.", content_type = "*/*"),
        (status = 206, description = "The requested range.", content_type = "*/*"),
        (status = 304, description = "Not modified."),
    ),
    extensions(("x-problem-codes" = json!([
        "session_ended",
        "suspended",
        "asset_not_accessible",
        "range_not_satisfiable",
    ]))),
)]
pub(crate) async fn download(
    State(state): State<Arc<ApiState>>,
    PathParam(token): PathParam,
    request: Request,
) -> Result<Response, ApiError> {
    let claims = state.tokens.verify_asset_link(state.clock.now(), &token).map_err(link_problem)?;
    let LinkClaims { asset, identity, issued_at } = claims;
    state.authenticator.check_request_session(&identity).await?;
    // Also refuse the link if it was created before its device was signed out. Checking that the
    // session exists is not enough. A device that signs in with a token from an issuer (an OpenID
    // provider) keeps its id, so signing in again brings the same session back.
    let device = state.shards.device(&identity.user, identity.device).await?;
    if device.is_some_and(|device| device.is_revoked(issued_at)) {
        return Err(Problem::from_code(ProblemCode::SessionEnded).into());
    }
    if let Some(throttle) = request.extensions().get::<Arc<RequestThrottle>>() {
        throttle.charge_asset_link(&identity.user)?;
    }
    assets::serve(&state, &identity.user, asset, Consistency::Linearizable, request).await
}

fn link_problem(error: TokenError) -> Problem {
    match error {
        TokenError::NoKey | TokenError::NewerKey => from_token(error),
        TokenError::Expired => {
            Problem::new(ProblemCode::NotFound, "the link has expired; create a new one")
        }
        _ => Problem::new(ProblemCode::NotFound, "no such link"),
    }
}
