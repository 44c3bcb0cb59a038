//! Compresses large JSON responses with gzip.
//!
//! Only the responses of routes that are [marked](crate::route::Route::compressed) are compressed.
//! If a response contains a secret, its compressed size reveals how much of the secret an attacker
//! has guessed (the BREACH attack). So no route that returns a credential or a key may be marked.
//!
//! A route that mixes the content of several conversations must not be marked either. Suppose that
//! Eve shares one group with Ann, and sees the sizes of Ann's traffic. Eve wants to know whether a
//! word appears in Ann's other conversations, so she renames the group to that word. If the preview
//! of any other conversation contains the word, Ann's compressed conversation list gets smaller,
//! which confirms Eve's guess.

use std::io::Write as _;

use axum::body::{Body, HttpBody as _, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use proto::{Problem, ProblemCode};

use crate::problems::ApiError;
use crate::web_app::accepts_gzip;

/// Smaller responses are not compressed, because they fit in one packet anyway.
const BYTES_MIN: u64 = 1200;

/// Compression middleware for a route whose response is JSON and is not streamed.
pub(crate) async fn compress(request: Request, next: Next) -> Response {
    let is_accepted = accepts_gzip(request.headers());
    let (mut parts, body) = next.run(request).await.into_parts();
    parts.headers.append(header::VARY, HeaderValue::from_static("accept-encoding"));
    if !is_accepted || body.size_hint().exact().is_none_or(|bytes| bytes < BYTES_MIN) {
        return Response::from_parts(parts, body);
    }
    let Some(compressed) = gzip(body).await else {
        return ApiError(Problem::from_code(ProblemCode::Internal)).into_response();
    };
    parts.headers.remove(header::CONTENT_LENGTH);
    parts.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    Response::from_parts(parts, compressed.into())
}

async fn gzip(body: Body) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&to_bytes(body, usize::MAX).await.ok()?).ok()?;
    encoder.finish().ok()
}
