//! A low-level HTTP client for tests, which opens one connection per request.
//!
//! HTTPS uses `reqwest`. Plain HTTP is written directly to the socket, because tests send paths
//! that a URL parser would normalise (`/%2E%2E`), and need the response to an upload that the
//! server stops reading.

use std::fmt::Write as _;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_tungstenite::tungstenite::ClientRequestBuilder;

use crate::net::Stream;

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

/// Sends an HTTPS request, to which `build` adds headers and a body. Returns `None` if there is no
/// response.
///
/// # Panics
/// If the client's settings or the method are invalid.
pub async fn request_https(
    client: reqwest::ClientBuilder,
    method: &str,
    url: &str,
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
    let mut response = HttpResponse { status, headers, body: response.split_off(end + 4) };
    if response.header("transfer-encoding") == Some("chunked") {
        response.body = join_chunks(&response.body)?;
    }
    Some(response)
}

/// Decodes a chunked body (RFC 9112, 7.1). Returns `None` if it is cut off.
fn join_chunks(mut chunks: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let line_end = chunks.windows(2).position(|two| two == b"\r\n")?;
        let size = usize::from_str_radix(str::from_utf8(&chunks[..line_end]).ok()?, 16).ok()?;
        if size == 0 {
            return Some(body);
        }
        let (chunk, rest) = chunks[line_end + 2..].split_at_checked(size)?;
        body.extend_from_slice(chunk);
        chunks = rest.strip_prefix(b"\r\n")?;
    }
}

/// Formats the request line and the headers for a body of `length` bytes. `request` is a method and
/// a path, such as `GET /v1/unread`.
pub(crate) fn request_head(request: &str, headers: &[(&str, &str)], length: usize) -> String {
    let mut head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n");
    for (name, value) in headers {
        let _ = write!(head, "{name}: {value}\r\n");
    }
    let _ = write!(head, "Content-Length: {length}\r\n\r\n");
    head
}

/// Reads the head of the next response, which may be `100 Continue`, and returns its status.
///
/// # Panics
/// If there is no response.
pub async fn read_status(stream: &mut Box<dyn Stream>) -> u16 {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(crate::with_timeout(stream.read_u8()).await.expect("a response").into());
    }
    head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status")
}

/// Sends the `remaining` bytes of a request and returns the response, or `None` if there is none.
///
/// Reads while it writes, so it gets the response even if the server does not consume the whole
/// body.
pub async fn finish_request(stream: Box<dyn Stream>, remaining: &[u8]) -> Option<HttpResponse> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut response = Vec::new();
    let read_response = async {
        // A connection reset after the response has arrived is not an error.
        let _ = reader.read_to_end(&mut response).await;
    };
    let _ = futures::future::join(writer.write_all(remaining), read_response).await;
    parse_response(response)
}

/// Percent-encodes `text` as a path segment or query value: everything except unreserved characters
/// is escaped (RFC 3986, 2.1).
#[must_use]
pub fn percent_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}
