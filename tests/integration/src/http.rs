//! HTTP clients that open one connection per request.
//!
//! HTTPS uses `reqwest`. Plain HTTP is written directly to the socket, because tests send paths
//! that a URL parser would normalise (`/%2E%2E`), and need the response to an upload that the
//! server stops reading.

use std::fmt::Write as _;
use std::net::SocketAddr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::ClientRequestBuilder;

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl HttpResponse {
    /// Returns the value of a header; `name` must be in lower case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Parses the body as JSON. An empty body yields null, and a body with a non-JSON content type
    /// yields a string.
    ///
    /// # Panics
    /// If any other body is not valid JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        if self.body.is_empty() {
            return Value::Null;
        }
        let text = String::from_utf8_lossy(&self.body);
        if self.header("content-type").is_some_and(|media_type| !media_type.contains("json")) {
            return Value::String(text.into_owned());
        }
        serde_json::from_str(&text).unwrap_or_else(|_| panic!("not JSON: {text}"))
    }
}

/// Sends a request over plain HTTP. Returns `None` if there is no response.
pub async fn request(
    address: SocketAddr,
    method: &str,
    path: &str,
    bearer: Option<&str>,
    body: &str,
) -> Option<HttpResponse> {
    let bearer = bearer.map(|token| format!("Bearer {token}"));
    let mut headers = vec![("Content-Type", "application/json")];
    headers.extend(bearer.as_deref().map(|value| ("Authorization", value)));
    request_raw(address, (method, path), &headers, body.as_bytes()).await
}

/// Sends an HTTPS request, to which `build` adds headers and a body. Returns `None` if there is no
/// response.
///
/// # Panics
/// If the client's settings or the method are invalid.
pub async fn request_https(
    client: reqwest::ClientBuilder,
    (method, url): (&str, &str),
    build: impl FnOnce(reqwest::RequestBuilder) -> reqwest::RequestBuilder,
) -> Option<HttpResponse> {
    let client = client.build().expect("valid client settings");
    let response = build(client.request(method.parse().expect("a method"), url)).send().await;
    let response = response.inspect_err(|error| eprintln!("{method} {url}: {error:?}")).ok()?;
    let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
    let headers = response.headers().iter();
    let headers = headers.map(|(name, value)| (name.to_string(), text(value.as_bytes()))).collect();
    let status = response.status().as_u16();
    Some(HttpResponse { status, headers, body: response.bytes().await.ok()?.into() })
}

/// Builds a WebSocket handshake request with an optional bearer token.
///
/// # Panics
/// If the URL is invalid.
#[must_use]
pub fn websocket_request(url: &str, bearer: Option<&str>) -> ClientRequestBuilder {
    let request = ClientRequestBuilder::new(url.parse().expect("a valid URL"));
    match bearer {
        Some(token) => request.with_header("authorization", format!("Bearer {token}")),
        None => request,
    }
}

fn parse_response(mut response: Vec<u8>) -> Option<HttpResponse> {
    let end = response.windows(4).position(|four| four == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&response[..end]).ok()?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    let parse_header = |line: &str| {
        let (name, value) = line.split_once(':')?;
        Some((name.to_ascii_lowercase(), value.trim().to_owned()))
    };
    let headers = head.split("\r\n").skip(1).filter_map(parse_header).collect();
    Some(HttpResponse { status, headers, body: response.split_off(end + 4) })
}

/// Sends a request with arbitrary headers and body over plain HTTP. Returns `None` if there is no
/// response.
///
/// Reads while it writes, so it gets the response even if the server does not consume the whole
/// body.
pub async fn request_raw(
    address: SocketAddr,
    (method, path): (&str, &str),
    headers: &[(&str, &str)],
    body: &[u8],
) -> Option<HttpResponse> {
    let stream = TcpStream::connect(address).await.ok()?;
    let (mut reader, mut writer) = stream.into_split();
    let mut head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n");
    for (name, value) in headers {
        let _ = write!(head, "{name}: {value}\r\n");
    }
    let _ = write!(head, "Content-Length: {}\r\n\r\n", body.len());
    let request = [head.as_bytes(), body].concat();
    let mut response = Vec::new();
    let read_response = async {
        // A connection reset after the response has arrived is not an error.
        let _ = reader.read_to_end(&mut response).await;
    };
    let _ = futures::future::join(writer.write_all(&request), read_response).await;
    parse_response(response)
}

/// Sends a request with an optional JSON body, and returns the status and the JSON response (null
/// if empty).
///
/// # Panics
/// If there is no response or it is not valid JSON.
pub async fn json(
    address: SocketAddr,
    method: &str,
    path: &str,
    bearer: Option<&str>,
    body: Option<&Value>,
) -> (u16, Value) {
    let body = body.map_or_else(String::new, Value::to_string);
    let response = request(address, method, path, bearer, &body).await.expect("the node responds");
    (response.status, response.json())
}

/// How often a request that must succeed is repeated. A busy machine can stall a cluster for seconds.
pub(crate) const RETRIES_MAX: usize = 50;
pub(crate) const RETRY_PAUSE: std::time::Duration = std::time::Duration::from_millis(200);

/// Like [`json`], for a request that must succeed: retries after a retryable 503 or 504, which every
/// node returns while the test machine is stalled.
///
/// The third value tells whether the request was retried, in which case an earlier attempt may have
/// taken effect.
///
/// # Panics
/// As for [`json`].
pub async fn json_until_available(
    address: SocketAddr,
    method: &str,
    path: &str,
    bearer: Option<&str>,
    body: Option<&Value>,
) -> (u16, Value, bool) {
    let (mut status, mut response) = json(address, method, path, bearer, body).await;
    let mut retries = 0;
    while is_transient(status, &response) && retries < RETRIES_MAX {
        tokio::time::sleep(RETRY_PAUSE).await;
        (status, response) = json(address, method, path, bearer, body).await;
        retries += 1;
    }
    (status, response, retries > 0)
}

fn is_transient(status: u16, response: &Value) -> bool {
    // A list or a search that could not read a shard is incomplete.
    let is_incomplete = !response["unavailable"].is_null();
    is_incomplete || (matches!(status, 503 | 504) && response["retryable"] == true)
}

/// Percent-encodes `text` as a path segment or query value: everything except unreserved characters
/// is escaped (RFC 3986, 2.1).
#[must_use]
pub fn percent_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}
