//! Byte streams between a test and its nodes: TCP on loopback in real time, and pipes in memory in
//! virtual time. Each test in virtual time has an address space of its own.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, DuplexStream, copy, duplex, split};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use transport::client_listener::MemoryListener;

use crate::time::is_virtual;

/// How much a pipe holds before its writer blocks.
const PIPE_BYTES: usize = 256 << 10;
/// The virtual time that connecting takes. Without this delay, a loop of requests could keep the
/// virtual clock from advancing.
const CONNECT_DELAY: Duration = Duration::from_millis(1);

/// A TCP stream or a pipe.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

#[derive(Clone)]
struct Port {
    incoming: mpsc::UnboundedSender<(DuplexStream, SocketAddr)>,
    killed: CancellationToken,
}

thread_local! {
    static PORTS: RefCell<BTreeMap<SocketAddr, Port>> = RefCell::default();
    static NEXT_PORT: Cell<u16> = const { Cell::new(10_000) };
}

/// Returns a loopback address at which nothing listens.
#[must_use]
pub fn free_address() -> SocketAddr {
    if !is_virtual() {
        return harness::ports::free();
    }
    (Ipv4Addr::LOCALHOST, NEXT_PORT.replace(NEXT_PORT.get() + 1)).into()
}

/// Listens at `address` in virtual time. Cancelling `killed` breaks all connections at once.
pub(crate) fn listen_in_memory(address: SocketAddr, killed: CancellationToken) -> MemoryListener {
    let (sender, incoming) = mpsc::unbounded_channel();
    PORTS.with_borrow_mut(|ports| ports.insert(address, Port { incoming: sender, killed }));
    MemoryListener { address, incoming }
}

/// Connects to `address` from 127.0.0.1.
///
/// # Errors
/// If nothing listens there.
pub async fn connect(address: SocketAddr) -> io::Result<Box<dyn Stream>> {
    connect_from(Ipv4Addr::LOCALHOST, address).await
}

/// Connects to `address` from `source`, which must be a loopback address.
///
/// # Errors
/// If nothing listens there.
pub async fn connect_from(source: Ipv4Addr, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
    let source = SocketAddr::from((source, 0));
    if !is_virtual() {
        let socket = TcpSocket::new_v4()?;
        socket.bind(source)?;
        return Ok(Box::new(socket.connect(address).await?));
    }
    tokio::time::sleep(CONNECT_DELAY).await;
    let port = PORTS.with_borrow(|ports| ports.get(&address).cloned());
    let port = port.filter(|port| !port.killed.is_cancelled());
    let port = port.ok_or(io::ErrorKind::ConnectionRefused)?;
    let (client, client_end) = duplex(PIPE_BYTES);
    let (server, server_end) = duplex(PIPE_BYTES);
    port.incoming.send((server, source)).map_err(|_| io::ErrorKind::ConnectionRefused)?;
    tokio::spawn(relay(client_end, server_end, port.killed));
    Ok(Box::new(client))
}

/// Copies bytes in both directions until the server is killed. As in TCP, each direction is closed
/// independently of the other.
async fn relay(client: DuplexStream, server: DuplexStream, killed: CancellationToken) {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_server, mut to_server) = split(server);
    let upstream = async {
        let _ = copy(&mut from_client, &mut to_server).await;
        let _ = to_server.shutdown().await;
    };
    let downstream = async {
        let _ = copy(&mut from_server, &mut to_client).await;
        let _ = to_client.shutdown().await;
    };
    tokio::select! {
        biased;
        () = killed.cancelled() => {}
        _ = futures::future::join(downstream, upstream) => {}
    }
}

/// A port on which the test accepts plain HTTP calls from nodes, for example to receive webhooks.
pub struct Listener {
    /// Where it listens.
    pub address: SocketAddr,
    socket: ListeningSocket,
}

enum ListeningSocket {
    Tcp(TcpListener),
    Memory(MemoryListener),
}

impl Listener {
    /// Listens at a free loopback address.
    pub async fn bind() -> Self {
        let address = free_address();
        let socket = if is_virtual() {
            ListeningSocket::Memory(listen_in_memory(address, CancellationToken::new()))
        } else {
            ListeningSocket::Tcp(TcpListener::bind(address).await.expect("the port is free"))
        };
        Self { address, socket }
    }

    /// Waits for the next connection.
    pub async fn accept(&mut self) -> Box<dyn Stream> {
        match &mut self.socket {
            ListeningSocket::Tcp(listener) => {
                Box::new(listener.accept().await.expect("the port is open").0)
            }
            ListeningSocket::Memory(listener) => {
                Box::new(listener.incoming.recv().await.expect("the port is open").0)
            }
        }
    }
}
