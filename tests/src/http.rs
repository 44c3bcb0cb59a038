//! A minimal HTTP/1.1 client that opens one connection per request.

use std::fmt::Write as _;
use std::net::SocketAddr;

use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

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
    let stream = TcpStream::connect(address).await.ok()?;
    request_over(stream, (method, path), bearer, body).await
}

/// Sends a request over an open stream, plain or TLS. Returns `None` if there is no response.
pub async fn request_over<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    (method, path): (&str, &str),
    bearer: Option<&str>,
    body: &str,
) -> Option<HttpResponse> {
    let bearer =
        bearer.map_or_else(String::new, |token| format!("Authorization: Bearer {token}\r\n"));
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{bearer}\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await.ok()?;
    // A TLS stream may still buffer data that the socket did not accept or the task had no budget
    // left to write.
    stream.flush().await.ok()?;
    let mut response = Vec::new();
    if let Err(error) = stream.read_to_end(&mut response).await {
        eprintln!("{method} {path}: {error} after {} bytes", response.len());
        return None;
    }
    parse_response(response)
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
    let write_request = async {
        writer.write_all(head.as_bytes()).await.ok()?;
        writer.write_all(body).await.ok()
    };
    let mut response = Vec::new();
    let read_response = async {
        // A connection reset after the response has arrived is not an error.
        let _ = reader.read_to_end(&mut response).await;
    };
    futures::future::join(write_request, read_response).await;
    parse_response(response)
}

/// Sends a request over plain HTTP and returns the status and body, or `None` if there is no
/// response.
pub async fn status_and_body(
    address: SocketAddr,
    method: &str,
    path: &str,
    bearer: Option<&str>,
    body: &str,
) -> Option<(u16, Vec<u8>)> {
    request(address, method, path, bearer, body)
        .await
        .map(|response| (response.status, response.body))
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

/// Like [`json`], but retries once after a retryable 503 or 504, which every node returns while the
/// test machine is stalled.
///
/// The third value tells whether the request was retried, in which case the first attempt may have
/// taken effect.
///
/// # Panics
/// As for [`json`].
pub async fn json_with_retry(
    address: SocketAddr,
    method: &str,
    path: &str,
    bearer: Option<&str>,
    body: Option<&Value>,
) -> (u16, Value, bool) {
    let (status, response) = json(address, method, path, bearer, body).await;
    let is_retryable = matches!(status, 503 | 504) && response["retryable"] == true;
    if !is_retryable {
        return (status, response, false);
    }
    let (status, response) = json(address, method, path, bearer, body).await;
    (status, response, true)
}

/// Percent-encodes `text` as a path segment or query value: everything except unreserved characters
/// is escaped (RFC 3986, 2.1).
#[must_use]
pub fn percent_encode(text: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                escaped.push(char::from(byte));
            }
            other => {
                let _ = write!(escaped, "%{other:02X}");
            }
        }
    }
    escaped
}
