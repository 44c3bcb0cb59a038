//! Asset endpoints: single-request upload, full or ranged download, and deletion.
//!
//! Bodies are streamed; at most one chunk is held in memory.

mod conditional;
pub(crate) mod file_name;
mod multipart;

use std::sync::Arc;
use std::time::Duration;

use api_types::assets::{DownloadHeaders, FileContent, FileForm, StoredAsset};
use api_types::reads::ConsistencyQuery;
use assets::{CHUNK_BYTES, DEFAULT_MEDIA_TYPE, UploadRequest, UploadedAsset, is_safe_inline};
use auth::tokens::Identity;
use axum::Json;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use chat::{Asset, AssetId, UserId};
use headers::{ETag, HeaderMapExt as _};
use proto::{Problem, ProblemCode};
use shard::read::history::Consistency;
use transport::client_listener::BODY_CHUNK_BYTES_MAX;

pub(crate) use self::conditional::{is_not_modified, strong_etag};

use self::conditional::RequestedRange;
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{ApiQuery, BodyChunks, PathParam, body_chunks};
use crate::problems::ApiError;
use crate::user::messages::parse_consistency;

/// The retry delay that the response suggests when none of the nodes that store an asset is
/// reachable.
const RETRY_AFTER: Duration = Duration::from_millis(500);

const _: () = assert!(
    CHUNK_BYTES <= BODY_CHUNK_BYTES_MAX,
    "a chunk must fit the memory budgeted per download"
);

/// Upload a file.
///
/// Stores a file that messages can attach. The body is either the file itself, optionally named by a
/// `Content-Disposition` header, or multipart/form-data, from which the first file is taken. The
/// declared media type is kept unless the content contradicts it. The response is sent once a
/// majority of the nodes that store the file have it on stable storage.
#[utoipa::path(
    post,
    path = "/asset",
    operation_id = "uploadAsset",
    tag = "Files",
    request_body(content(
        (FileContent = "application/octet-stream"),
        (FileForm = "multipart/form-data"),
    )),
    responses(
        (
            status = 201,
            description = "File stored.",
            body = StoredAsset,
            headers(("Location" = String, description = "The same as `uri`.")),
        ),
    ),
    extensions(("x-problem-codes" = json!(["unsupported_media_type", "quota_exceeded"]))),
)]
pub(crate) async fn upload(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let (head, body) = request.into_parts();
    let uploaded = store_upload(&state, caller, &head.headers, body_chunks(body)).await?;
    Ok(created_response(&uploaded))
}

async fn store_upload(
    state: &ApiState,
    caller: Identity,
    headers: &HeaderMap,
    body: BodyChunks,
) -> Result<UploadedAsset, Problem> {
    let quota_bytes = state.pipeline.policies.quota_bytes(&caller);
    let owner = caller.user;
    let media_type = media_type(headers)?;
    let size = content_length(headers);
    let Some(boundary) = multipart::boundary(&media_type)? else {
        let name = file_name::from_headers(headers);
        let incoming = UploadRequest { owner, name, media_type, size, quota_bytes };
        return state.assets.upload(incoming, body).await;
    };
    let (name, media_type, content) = multipart::first_file(body, &boundary).await?;
    // `Content-Length` covers the whole form, so the size of the file is not known in advance.
    state
        .assets
        .upload(UploadRequest { owner, name, media_type, size: None, quota_bytes }, content)
        .await
}

/// Download a file.
///
/// Available to the uploader and to current members of any conversation the file was sent to. A
/// request for multiple ranges returns the whole file. HEAD returns the same headers without a
/// body.
#[utoipa::path(
    get,
    path = "/asset/{id}",
    operation_id = "downloadAsset",
    tag = "Files",
    params(
        ("id" = String, Path, description = "The `assetId` returned by the upload."),
        ConsistencyQuery,
        DownloadHeaders,
    ),
    responses(
        (
            status = 200,
            description = "The whole file.",
            content_type = "*/*",
            headers(
                ("ETag" = String, description = "The SHA-256 of the content."),
                ("Accept-Ranges" = String, description = "Always `bytes`."),
            ),
        ),
        (
            status = 206,
            description = "The requested range.",
            content_type = "*/*",
            headers(
                ("ETag" = String, description = "The SHA-256 of the content."),
                ("Accept-Ranges" = String, description = "Always `bytes`."),
            ),
        ),
        (
            status = 304,
            description = "Not modified.",
            headers(
                ("ETag" = String, description = "The SHA-256 of the content."),
                ("Accept-Ranges" = String, description = "Always `bytes`."),
            ),
        ),
    ),
    extensions(("x-problem-codes" = json!(["asset_not_accessible", "range_not_satisfiable"]))),
)]
pub(crate) async fn download(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
    request: Request,
) -> Result<Response, ApiError> {
    let not_found = |_| Problem::new(ProblemCode::NotFound, "no such asset");
    let id: AssetId = id.parse().map_err(not_found)?;
    serve(&state, &caller.user, id, parse_consistency(&consistency), request).await
}

/// Answers a `GET` or `HEAD` request for an asset, if `user` may read it.
pub(crate) async fn serve(
    state: &ApiState,
    user: &UserId,
    id: AssetId,
    consistency: Consistency,
    request: Request,
) -> Result<Response, ApiError> {
    let asset = state.assets.authorize_read(user, id, consistency).await?;
    send_asset(state, user, id, asset, request).await
}

/// Answers a `GET` or `HEAD` request that has already been authorized. The request is counted as a
/// download by `user`.
pub(crate) async fn send_asset(
    state: &ApiState,
    user: &UserId,
    id: AssetId,
    asset: Asset,
    request: Request,
) -> Result<Response, ApiError> {
    let etag = strong_etag(&asset.sha256.0);
    let headers = request.headers();
    if is_not_modified(headers, &etag) {
        let mut response = StatusCode::NOT_MODIFIED.into_response();
        set_asset_headers(response.headers_mut(), &asset, etag);
        return Ok(response);
    }
    let is_head = request.method() == Method::HEAD;
    // `Range` applies only to GET (RFC 9110, 14.2).
    let requested = if is_head {
        RequestedRange::Full
    } else {
        conditional::requested_range(headers, &etag, asset.size)
    };
    let (range, status) = match requested {
        RequestedRange::Full => (0..asset.size, StatusCode::OK),
        RequestedRange::Partial(range) => (range, StatusCode::PARTIAL_CONTENT),
        RequestedRange::Unsatisfiable => return Ok(range_not_satisfiable(asset.size)),
    };
    let body = if is_head {
        Body::empty()
    } else {
        let permit = state.assets.reserve_download(user)?;
        let chunks = state.assets.read_range(id, &asset, range.clone()).await.map_err(|error| {
            Problem::new(ProblemCode::Unavailable, error.to_string()).with_retry_after(RETRY_AFTER)
        })?;
        Body::from_stream(permit.attach(chunks))
    };
    let mut response = body.into_response();
    let headers = response.headers_mut();
    set_asset_headers(headers, &asset, etag);
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(range.end - range.start));
    if status == StatusCode::PARTIAL_CONTENT {
        let content_range = format!("bytes {}-{}/{}", range.start, range.end - 1, asset.size);
        headers.insert(header::CONTENT_RANGE, header_value(&content_range));
    }
    *response.status_mut() = status;
    Ok(response)
}

/// Download a file by its URI.
///
/// The same as `GET /asset/{id}`, at the path that the upload returns as `uri`.
#[utoipa::path(
    get,
    path = "/v1.0/asset/{id}",
    operation_id = "downloadAssetByUri",
    tag = "Files",
    params(
        ("id" = String, Path, description = "The `assetId` returned by the upload."),
        ConsistencyQuery,
        DownloadHeaders,
    ),
    responses(
        (
            status = 200,
            description = "The whole file.",
            content_type = "*/*",
            headers(
                ("ETag" = String, description = "The SHA-256 of the content."),
                ("Accept-Ranges" = String, description = "Always `bytes`."),
            ),
        ),
        (
            status = 206,
            description = "The requested range.",
            content_type = "*/*",
            headers(
                ("ETag" = String, description = "The SHA-256 of the content."),
                ("Accept-Ranges" = String, description = "Always `bytes`."),
            ),
        ),
        (
            status = 304,
            description = "Not modified.",
            headers(
                ("ETag" = String, description = "The SHA-256 of the content."),
                ("Accept-Ranges" = String, description = "Always `bytes`."),
            ),
        ),
    ),
    extensions(("x-problem-codes" = json!(["asset_not_accessible", "range_not_satisfiable"]))),
)]
pub(crate) async fn download_by_uri(
    state: State<Arc<ApiState>>,
    caller: Caller,
    id: PathParam,
    consistency: ApiQuery<ConsistencyQuery>,
    request: Request,
) -> Result<Response, ApiError> {
    download(state, caller, id, consistency, request).await
}

/// Delete a file.
///
/// Only the uploader may delete a file. Nobody can download it afterwards, and it no longer counts
/// against the storage quota. Messages that refer to the file are not deleted.
#[utoipa::path(
    delete,
    path = "/asset/{id}",
    operation_id = "deleteAsset",
    tag = "Files",
    params(("id" = String, Path, description = "The `assetId` returned by the upload.")),
    responses((status = 204, description = "The file is deleted.")),
    extensions(("x-problem-codes" = json!(["not_allowed"]))),
)]
pub(crate) async fn delete(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
) -> Result<StatusCode, ApiError> {
    let not_found = || Problem::new(ProblemCode::NotFound, "no such asset");
    if state.assets.delete(&caller.user, id.parse().map_err(|_| not_found())?).await? {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(not_found().into())
    }
}

/// Delete a file by its URI.
///
/// The same as `DELETE /asset/{id}`, at the path that the upload returns as `uri`.
#[utoipa::path(
    delete,
    path = "/v1.0/asset/{id}",
    operation_id = "deleteAssetByUri",
    tag = "Files",
    params(("id" = String, Path, description = "The `assetId` returned by the upload.")),
    responses((status = 204, description = "The file is deleted.")),
    extensions(("x-problem-codes" = json!(["not_allowed"]))),
)]
pub(crate) async fn delete_by_uri(
    state: State<Arc<ApiState>>,
    caller: Caller,
    id: PathParam,
) -> Result<StatusCode, ApiError> {
    delete(state, caller, id).await
}

/// Sets the content, caching and security headers of a download response.
fn set_asset_headers(headers: &mut HeaderMap, asset: &Asset, etag: ETag) {
    headers.insert(header::CONTENT_TYPE, header_value(&asset.media_type));
    headers.typed_insert(etag);
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    set_user_content_headers(headers);
    let disposition = if is_safe_inline(&asset.media_type) { "inline" } else { "attachment" };
    let disposition = file_name::content_disposition(disposition, &asset.name);
    headers.insert(header::CONTENT_DISPOSITION, header_value(&disposition));
}

/// Sets the caching and security headers of content that a user uploaded.
pub(crate) fn set_user_content_headers(headers: &mut HeaderMap) {
    // Access is checked on every request, so clients must revalidate a cached copy.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("private, no-cache"));
    // This is user content served from our origin: forbid type sniffing and script execution.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    let policy = HeaderValue::from_static("default-src 'none'; sandbox");
    headers.insert(header::CONTENT_SECURITY_POLICY, policy);
}

fn range_not_satisfiable(size: u64) -> Response {
    let mut response =
        ApiError(Problem::from_code(ProblemCode::RangeNotSatisfiable)).into_response();
    let range = header_value(&format!("bytes */{size}"));
    response.headers_mut().insert(header::CONTENT_RANGE, range);
    response
}

fn created_response(uploaded: &UploadedAsset) -> Response {
    let uri = format!("/v1.0/asset/{}", uploaded.id);
    let location = [(header::LOCATION, header_value(&uri))];
    let response = StoredAsset {
        asset_id: uploaded.id.into(),
        uri,
        size: uploaded.size,
        sha256: hex::encode(uploaded.sha256.0),
    };
    (StatusCode::CREATED, location, Json(response)).into_response()
}

fn header_value(text: &str) -> HeaderValue {
    HeaderValue::from_str(text)
        .expect("ids, digests, numbers, encoded names and validated media types are visible ASCII")
}

fn media_type(headers: &HeaderMap) -> Result<String, Problem> {
    let Some(value) = headers.get(header::CONTENT_TYPE) else {
        return Ok(DEFAULT_MEDIA_TYPE.to_owned());
    };
    let text = value.to_str().map(str::to_owned);
    text.map_err(|_| {
        Problem::new(ProblemCode::UnsupportedMediaType, "Content-Type is not a valid media type")
            .with_field("Content-Type")
    })
}

fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}
