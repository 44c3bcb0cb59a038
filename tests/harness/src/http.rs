//! A minimal blocking HTTP client for the launcher and for `tests/perf`, which do not link the
//! server. Tests use `tests::RestClient` instead.
//!
//! It speaks HTTP/1.0, so a response body is never chunked, and ends when the connection closes.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use serde_json::Value;

use crate::TEST_TIMEOUT;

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
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TEST_TIMEOUT))?;
    stream.write_all(&[head.as_bytes(), body].concat())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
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
    serde_json::from_str(&get(operations, "/status").unwrap_or_default()).unwrap_or_default()
}

/// Returns the body at `path`.
///
/// # Errors
/// Unless the status is 200.
pub fn get(address: SocketAddr, path: &str) -> Result<String, String> {
    let (status, body) = call(address, &format!("GET {path}"), &[], b"")
        .map_err(|error| format!("{address}{path}: {error}"))?;
    let body = String::from_utf8_lossy(&body).into_owned();
    if status == 200 { Ok(body) } else { Err(format!("{address}{path}: {status} {body}")) }
}
