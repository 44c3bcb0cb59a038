//! Resumable uploads with tus 1.0.0 (core, creation, creation-with-upload, termination, checksum
//! and expiration).
//!
//! A partial upload is stored on the node that created it, whose id is part of the upload's URL.
//! Any other node forwards the requests there.

mod checksum;

use std::sync::Arc;

use api_types::assets::{AppendUploadHeaders, CreateUploadHeaders, FileContent, TusHeaders};
use assets::{
    CHUNK_BYTES, CHUNK_BYTES_MAX, DEFAULT_MEDIA_TYPE, UploadProgress, UploadRequest, UploadStep,
};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use chat::{AssetId, Timestamp, UserId};
use futures::stream::{self, StreamExt as _};
use proto::{Problem, ProblemCode};
use runtime::pool::PoolPermit;
use time::OffsetDateTime;

use super::assets::file_name;
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{BodyChunks, PathParam, body_chunks, invalid_field};
use crate::problems::ApiError;

/// The only supported tus version.
const TUS_VERSION: &str = "1.0.0";
const EXTENSIONS: &str = "creation,creation-with-upload,termination,checksum,expiration";
/// Media type of a request body that carries upload data.
const CHUNK_MEDIA_TYPE: &str = "application/offset+octet-stream";
/// Longest `Upload-Metadata`.
const METADATA_BYTES_MAX: usize = 4096;

/// Get the server's tus capabilities.
#[utoipa::path(
    options,
    path = "/v1/uploads",
    operation_id = "getUploadCapabilities",
    tag = "Resumable uploads",
    security(()),
    responses(
        (
            status = 204,
            description = "Supported versions, extensions and checksum algorithms, and the \
                maximum file size.",
            headers(
                ("Tus-Version" = String),
                ("Tus-Extension" = String),
                ("Tus-Max-Size" = u64),
                ("Tus-Checksum-Algorithm" = String),
            ),
        ),
    ),
)]
pub(crate) async fn options(State(state): State<Arc<ApiState>>) -> Response {
    let mut response = StatusCode::NO_CONTENT.into_response();
    let headers = response.headers_mut();
    headers.insert("tus-version", HeaderValue::from_static(TUS_VERSION));
    headers.insert("tus-extension", HeaderValue::from_static(EXTENSIONS));
    headers.insert("tus-checksum-algorithm", HeaderValue::from_static(checksum::ALGORITHMS));
    headers.insert("tus-max-size", HeaderValue::from(state.assets.bytes_max()));
    with_tus_headers(response)
}

/// Create a resumable upload (tus 1.0).
///
/// Once all bytes have arrived, the upload becomes an asset, available at `/v1.0/asset/{id}`,
/// where `id` is the part of `Location` after the hyphen.
#[utoipa::path(
    post,
    path = "/v1/uploads",
    operation_id = "createUpload",
    tag = "Resumable uploads",
    params(TusHeaders, CreateUploadHeaders),
    request_body(
        description = "The bytes. A tus client sends them as `application/offset+octet-stream`.",
        content((FileContent = "application/octet-stream")),
    ),
    responses(
        (
            status = 201,
            description = "Upload created.",
            headers(
                ("Location" = String),
                ("Upload-Offset" = u64),
                ("Upload-Expires" = String, description = "When an unfinished upload expires."),
            ),
        ),
    ),
    extensions(("x-problem-codes" = json!([
        "invalid_request",
        "too_large",
        "unsupported_version",
        "unsupported_media_type",
        "quota_exceeded",
        "checksum_mismatch",
    ]))),
)]
pub(crate) async fn create(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let body = body_chunks(body);
    let quota_bytes = state.pipeline.policies.quota_bytes(&caller);
    let created = create_upload(&state, caller.user, quota_bytes, &head.headers, body).await;
    tus_response(created)
}

async fn create_upload(
    state: &ApiState,
    owner: UserId,
    quota_bytes: u64,
    headers: &HeaderMap,
    body: BodyChunks,
) -> Result<Response, Problem> {
    check_version(headers)?;
    let size = integer_header(headers, "upload-length")?;
    let size = size.ok_or_else(|| invalid_field("Upload-Length", "is required"))?;
    let media_type =
        metadata(headers, "filetype")?.unwrap_or_else(|| DEFAULT_MEDIA_TYPE.to_owned());
    let name = file_name::sanitize(&metadata(headers, "filename")?.unwrap_or_default());
    let has_data = is_chunk(headers);
    let incoming =
        UploadRequest { owner: owner.clone(), name, media_type, size: Some(size), quota_bytes };
    // Verify the checksum before creating any state.
    let body = AppendBody::read(state, &owner, headers, body).await?;
    let (id, initial) = state.assets.create_upload(&incoming).await?;
    let upload_id = UploadId { node: state.node, id };
    let progress = if has_data || size == 0 {
        append_body(state, &owner, upload_id, 0, body).await?
    } else {
        initial
    };
    let mut response = StatusCode::CREATED.into_response();
    let location = format!("/v1/uploads/{}-{id}", upload_id.node);
    let location = HeaderValue::from_str(&location).expect("the location is ASCII");
    response.headers_mut().insert(header::LOCATION, location);
    set_progress_headers(&mut response, progress);
    Ok(response)
}

/// Get the offset of an upload.
#[utoipa::path(
    head,
    path = "/v1/uploads/{upload}",
    operation_id = "getUploadOffset",
    tag = "Resumable uploads",
    params(
        ("upload" = String, Path, description = "The last segment of the upload's `Location`."),
        TusHeaders,
    ),
    responses(
        (
            status = 200,
            description = "The number of bytes stored so far.",
            headers(
                ("Upload-Offset" = u64),
                ("Upload-Length" = u64),
                ("Upload-Expires" = String, description = "When an unfinished upload expires."),
            ),
        ),
    ),
    extensions(("x-problem-codes" = json!(["unsupported_version"]))),
)]
pub(crate) async fn progress(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(upload): PathParam,
    headers: HeaderMap,
) -> Response {
    let result = async {
        let UploadId { node, id } = parse_upload_id(&upload)?;
        check_version(&headers)?;
        let progress = state.assets.route_step(node, &caller.user, id, UploadStep::Status).await?;
        let mut response = StatusCode::OK.into_response();
        let headers = response.headers_mut();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert("upload-length", HeaderValue::from(progress.size));
        set_progress_headers(&mut response, progress);
        Ok(response)
    };
    with_tus_headers(result.await.unwrap_or_else(|problem| ApiError(problem).into_response()))
}

/// Append data to an upload.
///
/// If the request is interrupted, the bytes received so far are stored, unless it has a checksum.
#[utoipa::path(
    patch,
    path = "/v1/uploads/{upload}",
    operation_id = "appendToUpload",
    tag = "Resumable uploads",
    params(
        ("upload" = String, Path, description = "The last segment of the upload's `Location`."),
        TusHeaders,
        AppendUploadHeaders,
    ),
    request_body(
        description = "The bytes. A tus client sends them as `application/offset+octet-stream`.",
        content((FileContent = "application/octet-stream")),
    ),
    responses(
        (
            status = 204,
            description = "The whole body was stored.",
            headers(
                ("Upload-Offset" = u64),
                ("Upload-Expires" = String, description = "When an unfinished upload expires."),
            ),
        ),
    ),
    extensions(("x-problem-codes" = json!([
        "checksum_mismatch",
        "offset_mismatch",
        "unsupported_version",
        "unsupported_media_type",
        "quota_exceeded",
    ]))),
)]
pub(crate) async fn append(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(upload): PathParam,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let body = body_chunks(body);
    let appended = async {
        let upload_id = parse_upload_id(&upload)?;
        check_version(&head.headers)?;
        if !is_chunk(&head.headers) {
            let detail = format!("Content-Type must be {CHUNK_MEDIA_TYPE}");
            let problem = Problem::new(ProblemCode::UnsupportedMediaType, detail);
            return Err(problem.with_field("Content-Type"));
        }
        let offset = integer_header(&head.headers, "upload-offset")?;
        let offset = offset.ok_or_else(|| invalid_field("Upload-Offset", "is required"))?;
        let body = AppendBody::read(&state, &caller.user, &head.headers, body).await?;
        let progress = append_body(&state, &caller.user, upload_id, offset, body).await?;
        let mut response = StatusCode::NO_CONTENT.into_response();
        set_progress_headers(&mut response, progress);
        Ok(response)
    };
    tus_response(appended.await)
}

/// Cancel an unfinished upload.
#[utoipa::path(
    delete,
    path = "/v1/uploads/{upload}",
    operation_id = "cancelUpload",
    tag = "Resumable uploads",
    params(
        ("upload" = String, Path, description = "The last segment of the upload's `Location`."),
        TusHeaders,
    ),
    responses((status = 204, description = "Upload discarded.")),
    extensions(("x-problem-codes" = json!(["unsupported_version"]))),
)]
pub(crate) async fn cancel(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(upload): PathParam,
    headers: HeaderMap,
) -> Response {
    let cancelled = async {
        let UploadId { node, id } = parse_upload_id(&upload)?;
        check_version(&headers)?;
        state.assets.route_step(node, &caller.user, id, UploadStep::Cancel).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    };
    with_tus_headers(
        cancelled.await.unwrap_or_else(|problem: Problem| ApiError(problem).into_response()),
    )
}

/// Identifies an upload: the node that stores it and the id of the future asset.
#[derive(Debug, Clone, Copy)]
struct UploadId {
    node: u64,
    id: AssetId,
}

/// Parses `<node>-<id>`.
fn parse_upload_id(text: &str) -> Result<UploadId, Problem> {
    let parse = || {
        let (node, id) = text.split_once('-')?;
        Some(UploadId { node: node.parse().ok()?, id: id.parse().ok()? })
    };
    parse().ok_or_else(|| Problem::new(ProblemCode::NotFound, "no such upload"))
}

/// The data of a creation or append request.
enum AppendBody {
    /// Streamed as it arrives. If the request is interrupted, the received part is stored.
    Streamed(BodyChunks),
    /// Buffered completely and verified against its checksum.
    Verified(Bytes, PoolPermit),
}

impl AppendBody {
    /// Buffers and verifies the body if the request has a checksum; otherwise leaves it as a
    /// stream.
    async fn read(
        state: &ApiState,
        user: &UserId,
        headers: &HeaderMap,
        body: BodyChunks,
    ) -> Result<Self, Problem> {
        match checksum::from_headers(headers)? {
            None => Ok(Self::Streamed(body)),
            Some(expected) => {
                let permit = state.assets.reserve_checksummed(user)?;
                let bytes = expected.read_verified(body).await?;
                Ok(Self::Verified(bytes, permit))
            }
        }
    }

    fn into_chunks(self) -> BodyChunks {
        match self {
            Self::Streamed(body) => body,
            // Hold the memory permit until the buffer has been consumed.
            Self::Verified(bytes, permit) => {
                stream::unfold((Some(bytes), permit), async |(bytes, permit)| {
                    bytes.map(|bytes| (Ok(bytes), (None, permit)))
                })
                .boxed()
            }
        }
    }
}

/// Appends `body` to an upload at `offset`, in chunks of bounded size.
async fn append_body(
    state: &ApiState,
    user: &UserId,
    UploadId { node, id }: UploadId,
    offset: u64,
    body: AppendBody,
) -> Result<UploadProgress, Problem> {
    // Keep the chunks small if they are forwarded to another node, because they share a stream
    // (lane) with forwarded Raft proposals. Chunks that this node stores itself are large, to save
    // fsyncs.
    let chunk_bytes_max = if node == state.node { CHUNK_BYTES_MAX } else { CHUNK_BYTES };
    let mut offset = offset;
    let mut buffer = BytesMut::new();
    let mut body = body.into_chunks();
    let mut progress = None;
    loop {
        let chunk = body.next().await;
        let (ended, chunk) = match chunk {
            Some(Ok(chunk)) => (None, chunk),
            // If the request was refused, for example because its credential was revoked, return
            // without storing the buffered bytes. They could otherwise complete the upload.
            Some(Err(problem)) if problem.code != ProblemCode::InvalidRequest => {
                return Err(problem);
            }
            Some(Err(problem)) => (Some(Err(problem)), Bytes::new()),
            None => (Some(Ok(())), Bytes::new()),
        };
        buffer.extend_from_slice(&chunk);
        // Store what arrived, even if the body was interrupted. Append at least once, even for an
        // empty body, so that the request's offset is always validated.
        while buffer.len() >= chunk_bytes_max
            || ended.is_some() && (!buffer.is_empty() || progress.is_none())
        {
            let bytes = buffer.split_to(buffer.len().min(chunk_bytes_max)).freeze();
            let length = bytes.len() as u64;
            let step = UploadStep::Append { offset, bytes };
            progress = Some(state.assets.route_step(node, user, id, step).await?);
            offset += length;
        }
        if let (Some(ended), Some(progress)) = (ended, progress) {
            return ended.map(|()| progress);
        }
    }
}

fn check_version(headers: &HeaderMap) -> Result<(), Problem> {
    match headers.get("tus-resumable").and_then(|value| value.to_str().ok()) {
        Some(TUS_VERSION) => Ok(()),
        _ => {
            let detail = format!("Tus-Resumable must be {TUS_VERSION}");
            Err(Problem::new(ProblemCode::UnsupportedVersion, detail))
        }
    }
}

fn integer_header(headers: &HeaderMap, name: &'static str) -> Result<Option<u64>, Problem> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    let number = value.to_str().ok().and_then(|text| text.parse().ok());
    number.map(Some).ok_or_else(|| invalid_field(name, "must be a non-negative integer"))
}

/// Returns whether `Content-Type` declares the body as upload data. The media type for plain bytes
/// counts too, because some generated clients cannot send the one that tus prescribes.
fn is_chunk(headers: &HeaderMap) -> bool {
    let media_type = headers.get(header::CONTENT_TYPE);
    media_type.is_some_and(|it| it == CHUNK_MEDIA_TYPE || it == DEFAULT_MEDIA_TYPE)
}

/// Returns one value of `Upload-Metadata`, a comma-separated list of keys and base64 values.
fn metadata(headers: &HeaderMap, name: &str) -> Result<Option<String>, Problem> {
    let Some(value) = headers.get("upload-metadata") else { return Ok(None) };
    let malformed = || {
        invalid_field("Upload-Metadata", "must be a comma-separated list of keys and base64 values")
    };
    let text = value.to_str().ok().filter(|text| text.len() <= METADATA_BYTES_MAX);
    let pairs = text.ok_or_else(malformed)?.split(',').map(str::trim);
    let mut pairs = pairs.map(|pair| pair.split_once(' ').unwrap_or((pair, "")));
    let Some((_, encoded)) = pairs.find(|(key, _)| *key == name) else { return Ok(None) };
    let decoded = STANDARD.decode(encoded.trim()).map_err(|_| malformed())?;
    let decoded = file_name::decode(&decoded);
    Ok((!decoded.is_empty()).then_some(decoded))
}

fn set_progress_headers(response: &mut Response, progress: UploadProgress) {
    let headers = response.headers_mut();
    headers.insert("upload-offset", HeaderValue::from(progress.offset));
    if let Some(expires) = progress.expires.and_then(http_date) {
        headers.insert("upload-expires", expires);
    }
}

/// Formats an HTTP date, such as `Sun, 06 Nov 1994 08:49:37 GMT`. Returns `None` after the
/// year 9999.
fn http_date(at: Timestamp) -> Option<HeaderValue> {
    let seconds = i64::try_from(at.0 / 1000).ok()?;
    let at = OffsetDateTime::from_unix_timestamp(seconds).ok()?;
    let weekday = at.weekday().to_string();
    let month = at.month().to_string();
    let (hour, minute, second) = at.to_hms();
    let text = format!(
        "{weekday:.3}, {:02} {month:.3} {:04} {hour:02}:{minute:02}:{second:02} GMT",
        at.day(),
        at.year(),
    );
    HeaderValue::from_str(&text).ok()
}

/// Converts `result` into a tus response.
fn tus_response(result: Result<Response, Problem>) -> Response {
    with_tus_headers(result.map_err(ApiError).into_response())
}

/// Adds `Tus-Resumable`, which every response needs, and `Tus-Version` if the client's version was
/// rejected.
fn with_tus_headers(mut response: Response) -> Response {
    let is_version_mismatch = response.status() == StatusCode::PRECONDITION_FAILED;
    let headers = response.headers_mut();
    headers.insert("tus-resumable", HeaderValue::from_static(TUS_VERSION));
    if is_version_mismatch {
        headers.insert("tus-version", HeaderValue::from_static(TUS_VERSION));
    }
    response
}
