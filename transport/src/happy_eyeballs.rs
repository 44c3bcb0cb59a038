//! Connects to a host by starting staggered TCP connection attempts to its addresses (Happy
//! Eyeballs, RFC 8305). This helps when some addresses, often IPv6 ones, silently drop packets.

use std::{io, net::SocketAddr, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::{net::TcpStream, time::timeout};

/// Delay before the next address is tried. It is much longer than a round trip between nodes, but
/// short enough that four attempts fit in the 1 s timeout for dialling a peer.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns the first connection that succeeds. Each attempt starts when an earlier one fails, or
/// after [`ATTEMPT_DELAY`].
///
/// # Errors
/// The error of the last attempt to fail, or `NotFound` if `addresses` is empty.
pub(crate) async fn connect_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut last_error =
        io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no addresses");
    let mut attempts = FuturesUnordered::new();
    let mut remaining = addresses.into_iter();
    loop {
        let next = remaining.next();
        let all_started = next.is_none();
        attempts.extend(next.map(TcpStream::connect));
        let result = if all_started {
            attempts.next().await
        } else {
            match timeout(ATTEMPT_DELAY, attempts.next()).await {
                Ok(result) => result,
                Err(_) => continue,
            }
        };
        match result {
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(error)) => last_error = error,
            None => return Err(last_error),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Returns a listener with a full backlog, so that new connections hang. Systems other than
    /// Linux refuse them instead.
    #[cfg(target_os = "linux")]
    async fn saturated_listener() -> (TcpListener, Vec<TcpStream>) {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let listener = socket.listen(1).expect("it listens");
        let address = listener.local_addr().expect("bound");
        let mut backlog = Vec::new();
        while let Ok(stream) = timeout(ATTEMPT_DELAY, TcpStream::connect(address)).await {
            backlog.push(stream.expect("the backlog had space"));
        }
        (listener, backlog)
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn unresponsive_address_does_not_block_the_next() {
        let (unresponsive, _backlog) = saturated_listener().await;
        let reachable = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let [unresponsive, reachable] = [unresponsive, reachable]
            .map(|listener| (listener.local_addr().expect("bound"), listener));
        let stream =
            timeout(Duration::from_secs(10), connect_any(vec![unresponsive.0, reachable.0])).await;
        let stream =
            stream.expect("faster than the OS connect timeout").expect("one address is reachable");
        assert_eq!(stream.peer_addr().expect("connected"), reachable.0);
    }

    #[tokio::test]
    async fn error_is_returned_when_all_addresses_fail() {
        let closed = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = closed.local_addr().expect("bound");
        drop(closed);
        let error = connect_any(vec![address]).await.expect_err("the port is closed");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        let error = connect_any(Vec::new()).await.expect_err("there are no addresses");
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
