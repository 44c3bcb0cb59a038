//! Handlers that serve the API documents and their viewer. Each document is generated on first use
//! and then cached.

use std::sync::OnceLock;

use axum::Extension;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use utoipa::openapi::OpenApi;

/// The viewer's page. It loads RapiDoc, which the web build puts among the static files.
const DOCS_PAGE: &str = include_str!("docs.html");
/// Allows scripts and requests only from this node. RapiDoc needs inline styles.
const DOCS_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'unsafe-inline'; \
    img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'";

/// Describes endpoints that are served next to the client API. Add it to the router as an
/// [`Extension`] to have them included in `/openapi.json`.
#[derive(Clone, Copy)]
pub struct ExtraPaths(pub fn() -> OpenApi);

/// Get the OpenAPI 3.1 description of the REST API.
#[utoipa::path(
    get,
    path = "/openapi.json",
    operation_id = "getOpenApiDocument",
    tag = "Documentation",
    security(()),
    responses((status = 200, description = "The OpenAPI document.", body = Object)),
)]
pub(crate) async fn openapi(extra: Option<Extension<ExtraPaths>>) -> Response {
    static CLIENT_API: OnceLock<String> = OnceLock::new();
    static WITH_EXTRA_PATHS: OnceLock<String> = OnceLock::new();
    let render = |extra| pretty_json(&super::openapi::document(extra));
    let text = match extra {
        Some(Extension(ExtraPaths(extra))) => WITH_EXTRA_PATHS.get_or_init(|| render(extra())),
        None => CLIENT_API.get_or_init(|| render(OpenApi::default())),
    };
    ([(header::CONTENT_TYPE, "application/json")], text.as_str()).into_response()
}

/// Get the AsyncAPI 3.0 description of the real-time protocol.
#[utoipa::path(
    get,
    path = "/asyncapi.json",
    operation_id = "getAsyncApiDocument",
    tag = "Documentation",
    security(()),
    responses((status = 200, description = "The AsyncAPI document.", body = Object)),
)]
pub(crate) async fn asyncapi() -> Response {
    static DOCUMENT: OnceLock<String> = OnceLock::new();
    let text = DOCUMENT.get_or_init(|| pretty_json(&super::asyncapi::document()));
    ([(header::CONTENT_TYPE, "application/json")], text.as_str()).into_response()
}

/// View the API reference.
#[utoipa::path(
    get,
    path = "/docs",
    operation_id = "getApiReference",
    tag = "Documentation",
    security(()),
    responses((status = 200, description = "An HTML page.", content_type = "text/html")),
)]
pub(crate) async fn docs_page() -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, DOCS_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ];
    (headers, DOCS_PAGE).into_response()
}

/// Pretty-prints a document as it is served and as it is checked in under `docs/`.
pub(crate) fn pretty_json(document: &serde_json::Value) -> String {
    format!("{document:#}\n")
}
