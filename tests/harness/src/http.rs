//! A blocking client for a node's plain HTTP ports. With HTTP/1.0 a body is not chunked, and ends
//! with the connection.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use serde_json::Value;

use crate::TEST_TIMEOUT;

/// Sends one request to an operations port and returns the whole HTTP response.
pub fn http_request(address: SocketAddr, method: &str, path: &str) -> String {
    try_http_request(address, method, path).expect("the node responds")
}

/// Like [`http_request`], with a bearer token and a body.
pub fn http_request_with_token(
    address: SocketAddr,
    method: &str,
    path: &str,
    token: &str,
    body: &str,
) -> String {
    let length = body.len();
    let headers = format!("authorization: Bearer {token}\r\ncontent-length: {length}\r\n");
    exchange(address, &format!("{method} {path} HTTP/1.0\r\n{headers}\r\n{body}"))
        .expect("the node responds")
}

/// Like [`http_request`], for a node that may be down.
fn try_http_request(address: SocketAddr, method: &str, path: &str) -> io::Result<String> {
    exchange(address, &format!("{method} {path} HTTP/1.0\r\ncontent-length: 0\r\n\r\n"))
}

fn exchange(address: SocketAddr, request: &str) -> io::Result<String> {
    String::from_utf8(exchange_bytes(address, request.as_bytes())?).map_err(io::Error::other)
}

fn exchange_bytes(address: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TEST_TIMEOUT))?;
    stream.write_all(request)?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Ok(response)
}

/// Sends `request`, such as `GET /v1/unread`, with `headers` and any bytes as its body. Returns the
/// status and the body of the response.
///
/// # Errors
/// If the node does not respond.
pub fn call(
    address: SocketAddr,
    request: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<(u16, Vec<u8>)> {
    let headers: String =
        headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let head = format!("{request} HTTP/1.0\r\n{headers}content-length: {}\r\n\r\n", body.len());
    let response = exchange_bytes(address, &[head.as_bytes(), body].concat())?;
    let parse = || {
        let head_end = response.windows(4).position(|bytes| bytes == b"\r\n\r\n")?;
        let status = str::from_utf8(&response[..head_end]).ok()?.split(' ').nth(1)?.parse().ok()?;
        Some((status, response[head_end + 4..].to_vec()))
    };
    parse().ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// Fetches a node's `/status`, or null if it does not respond. For polling, this is cheaper than
/// starting `synod status`.
pub fn fetch_status(operations: SocketAddr) -> Value {
    let response = try_http_request(operations, "GET", "/status").unwrap_or_default();
    let body = response.split_once("\r\n\r\n").map(|(_, body)| serde_json::from_str(body));
    body.and_then(Result::ok).unwrap_or_default()
}

/// Returns the body at `path`.
///
/// # Errors
/// Unless the status is 200.
pub fn get(address: SocketAddr, path: &str) -> Result<String, String> {
    let response = try_http_request(address, "GET", path).unwrap_or_else(|error| error.to_string());
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
        _ => Err(format!("{address}{path}: {response}")),
    }
}
