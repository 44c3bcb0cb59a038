//! Serves the web application, which is embedded in the binary, at `/` of every node, and the
//! operator's console at `/console`. The custom elements are under `/elements/`, from where a page on any
//! origin can import them.
//!
//! Its content security policy allows no external resources and connections only to this cluster's
//! nodes. There is no fallback to `index.html` for unknown paths, because the application routes by
//! URL fragment.

use std::sync::{Arc, OnceLock};

use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use headers::{ETag, HeaderMapExt as _};
use ring::digest::{SHA256, digest};

use super::ApiState;
use crate::files::assets::{is_not_modified, strong_etag};

/// Name, content and gzip form of every embedded file.
static FILES: &[(&str, &[u8], &[u8])] = include!(concat!(env!("OUT_DIR"), "/web.rs"));
/// The paths at which pages are served, besides their file names.
const PAGES: [(&str, &str); 3] =
    [("/", "index.html"), ("/console", "console.html"), ("/console/", "console.html")];
/// Files under this prefix have a content hash in their name.
const HASHED_PREFIX: &str = "assets/";
const CACHE_FOREVER: &str = "public, max-age=31536000, immutable";
/// Revalidate on every use; an unchanged file costs only a 304.
const CACHE_REVALIDATE: &str = "no-cache";

/// The directives of the content security policy that do not name the cluster's nodes.
/// `wasm-unsafe-eval` lets the page compile its encryption module, and allows no `eval` of scripts.
const BASE_POLICY: &str = "default-src 'none'; script-src 'self' 'wasm-unsafe-eval'; \
    style-src 'self'; img-src 'self' blob:; \
    manifest-src 'self'; worker-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

struct StaticFile {
    name: &'static str,
    plain: Representation,
    /// The gzip form of the file, or `None` if compression would save less than a tenth of its
    /// size, as for images.
    gzip: Option<Representation>,
}

struct Representation {
    bytes: &'static [u8],
    /// The ETag is computed at the first request for the file, so that the node does not have to
    /// hash every file when it starts.
    etag: OnceLock<ETag>,
}

impl Representation {
    fn new(bytes: &'static [u8]) -> Self {
        Self { bytes, etag: OnceLock::new() }
    }
}

/// Returns whether `Accept-Encoding` names gzip with a weight above zero (RFC 9110, 12.5.3).
pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|it| it.to_str().ok());
    values.flat_map(|list| list.split(',')).any(|item| {
        let (coding, weight) = item.split_once(';').unwrap_or((item, "q=1"));
        let weight = weight.split_once('=').and_then(|(_, it)| it.trim().parse::<f32>().ok());
        coding.trim().eq_ignore_ascii_case("gzip") && weight.is_some_and(|weight| weight > 0.0)
    })
}

/// Returns the path and handler of every file.
pub(crate) fn routes() -> Vec<(String, MethodRouter<Arc<ApiState>>)> {
    let mut routes = Vec::new();
    for &(name, bytes, gzip) in FILES {
        let gzip = (gzip.len() < bytes.len() / 10 * 9).then(|| Representation::new(gzip));
        let file = Arc::new(StaticFile { name, plain: Representation::new(bytes), gzip });
        for (path, _) in PAGES.iter().filter(|(_, page)| *page == name) {
            routes.push(((*path).to_owned(), file_handler(Arc::clone(&file))));
        }
        routes.push((format!("/{name}"), file_handler(file)));
    }
    routes
}

fn file_handler(file: Arc<StaticFile>) -> MethodRouter<Arc<ApiState>> {
    get(async move |State(state): State<Arc<ApiState>>, request_headers: HeaderMap| {
        file.respond(&state, &request_headers)
    })
}

impl StaticFile {
    fn respond(&self, state: &ApiState, request_headers: &HeaderMap) -> Response {
        let cache_control =
            if self.name.starts_with(HASHED_PREFIX) { CACHE_FOREVER } else { CACHE_REVALIDATE };
        let gzip = self.gzip.as_ref().filter(|_| accepts_gzip(request_headers));
        let Representation { bytes, etag } = gzip.unwrap_or(&self.plain);
        let etag = etag.get_or_init(|| strong_etag(&digest(&SHA256, bytes).as_ref()[..16]));
        let mut response = if is_not_modified(request_headers, etag) {
            StatusCode::NOT_MODIFIED.into_response()
        } else {
            bytes.into_response()
        };
        let headers = response.headers_mut();
        headers.typed_insert(etag.clone());
        headers.append(header::VARY, HeaderValue::from_static("accept-encoding"));
        if gzip.is_some() {
            headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        for (name, value) in [
            (header::CONTENT_TYPE, media_type(self.name)),
            (header::CACHE_CONTROL, cache_control),
            (
                header::CONTENT_SECURITY_POLICY,
                &content_security_policy(&(state.web_transport.addresses)()),
            ),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "no-referrer"),
        ] {
            headers
                .insert(name, HeaderValue::from_str(value).expect("the header values are ASCII"));
        }
        response
    }
}

/// Builds a content security policy that allows connections to every node of the cluster, and
/// streaming audio and video from it.
fn content_security_policy(nodes: &[String]) -> String {
    // Each node's address comes from that node's own config and is not trusted. Skip any address
    // that could inject directives into the policy.
    let is_address = |node: &&String| {
        node.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:-[]".contains(&byte))
    };
    let origins = |scheme: &str| -> String {
        nodes.iter().filter(is_address).flat_map(|node| [" ", scheme, "://", node]).collect()
    };
    let https = origins("https");
    let wss = origins("wss");
    format!("{BASE_POLICY}; media-src 'self' blob:{https}; connect-src 'self'{https}{wss}")
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map_or("", |(_, kind)| kind) {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "json" => "application/json",
        "webmanifest" => "application/manifest+json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "ico" => "image/x-icon",
        "woff2" => "font/woff2",
        "wasm" => "application/wasm",
        "txt" | "md" => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, to_bytes};
    use axum::http::Request;
    use tower::ServiceExt as _;

    use super::super::router;
    use super::*;
    use crate::testing::fake_node;

    async fn send(method: &str, path: &str, if_none_match: &str) -> Response {
        let (_, state) = fake_node();
        let request = Request::builder().method(method).uri(path);
        let request = request.header(header::IF_NONE_MATCH, if_none_match).body(Body::empty());
        router(state).oneshot(request.expect("a request")).await.expect("infallible")
    }

    fn header_text(response: &Response, name: header::HeaderName) -> &str {
        response.headers()[name].to_str().expect("text")
    }

    #[tokio::test]
    async fn files_are_served_with_media_type_and_cache_headers() {
        assert!(FILES.iter().any(|(name, ..)| *name == "index.html"), "index.html is embedded");
        for (name, bytes, _) in FILES {
            let response = send("GET", &format!("/{name}"), "").await;
            assert_eq!(response.status(), 200, "{name}");
            assert_ne!(
                header_text(&response, header::CONTENT_TYPE),
                "application/octet-stream",
                "{name}"
            );
            assert_eq!(header_text(&response, header::X_CONTENT_TYPE_OPTIONS), "nosniff");
            let is_immutable = header_text(&response, header::CACHE_CONTROL).contains("immutable");
            assert_eq!(is_immutable, name.starts_with("assets/"), "{name}");
            let etag = header_text(&response, header::ETAG).to_owned();
            let body = to_bytes(response.into_body(), usize::MAX).await.expect("a body");
            assert!(body == *bytes, "{name}");
            let again = send("GET", &format!("/{name}"), &etag).await;
            assert_eq!(again.status(), 304, "{name}");
            assert_eq!(header_text(&again, header::ETAG), etag);
        }
    }

    #[tokio::test]
    async fn scripts_are_compressed_for_a_client_that_accepts_gzip() {
        let scripts = FILES.iter().filter(|(name, ..)| name.ends_with(".js"));
        let (name, plain, gzip) =
            scripts.max_by_key(|(_, plain, _)| plain.len()).expect("a script");
        assert!(gzip.len() < plain.len() / 2);
        for (accepted, expected) in
            [("gzip, br", gzip), ("br, GZIP;q=0.5", gzip), ("gzip; q=0", plain), ("br", plain)]
        {
            let request =
                Request::get(format!("/{name}")).header(header::ACCEPT_ENCODING, accepted);
            let request = request.body(Body::empty()).expect("a request");
            let response = router(fake_node().1).oneshot(request).await.expect("infallible");
            assert_eq!(response.headers().contains_key(header::CONTENT_ENCODING), expected == gzip);
            assert!(to_bytes(response.into_body(), usize::MAX).await.expect("a body") == *expected);
        }
    }

    #[tokio::test]
    async fn index_page_complies_with_strict_content_security_policy() {
        let response = send("GET", "/", "").await;
        let policy = header_text(&response, header::CONTENT_SECURITY_POLICY).to_owned();
        assert!(policy.starts_with("default-src 'none'; script-src 'self' 'wasm-unsafe-eval'; "));
        assert_eq!(policy.matches("unsafe").count(), 1, "{policy}");
        assert!(policy.contains("frame-ancestors 'none'"), "{policy}");
        let own = "connect-src 'self' https://127.0.0.1:7400 wss://127.0.0.1:7400";
        assert!(policy.ends_with(own), "{policy}");
        let page = to_bytes(response.into_body(), usize::MAX).await.expect("a body");
        let page = String::from_utf8(page.to_vec()).expect("text");
        for script in page.split("<script").skip(1) {
            let tag = script.split('>').next().expect("a tag");
            assert!(tag.contains("src="), "the policy forbids this script: {tag}");
        }
        for forbidden in ["<style", " style=", "src=\"http", "href=\"http", "src=\"//"] {
            assert!(!page.contains(forbidden), "the policy forbids {forbidden}");
        }
    }

    #[tokio::test]
    async fn pages_are_served_at_their_paths() {
        for (path, name) in PAGES {
            let (_, bytes, _) =
                FILES.iter().find(|(file, ..)| *file == name).expect("it is embedded");
            let body = to_bytes(send("GET", path, "").await.into_body(), usize::MAX).await;
            assert!(body.expect("a body") == *bytes, "{path}");
        }
    }

    #[tokio::test]
    async fn unknown_paths_return_problems_not_the_app() {
        for (method, path, status) in [
            ("GET", "/chats/alice", 404),
            ("GET", "/assets/", 404),
            ("GET", "/assets/../index.html", 404),
            // A node does not serve this path. Only the gateway of `synod demo` redeems sign-in
            // links.
            ("GET", "/demo/credentials?secret=any", 404),
            ("POST", "/", 405),
        ] {
            let response = send(method, path, "").await;
            assert_eq!(response.status(), status, "{method} {path}");
            assert_eq!(header_text(&response, header::CONTENT_TYPE), "application/problem+json");
        }
    }

    #[test]
    fn node_address_cannot_inject_policy_directives() {
        let nodes = ["a.example:1".to_owned(), "x; script-src *".to_owned()];
        let expected = "; media-src 'self' blob: https://a.example:1; \
            connect-src 'self' https://a.example:1 wss://a.example:1";
        assert_eq!(content_security_policy(&nodes), format!("{BASE_POLICY}{expected}"));
    }
}
