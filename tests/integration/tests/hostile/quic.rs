//! Attacks over QUIC: garbage datagrams, floods of Initial packets and frames, and constant
//! connection migration.
//!
//! The node must not amplify traffic to a spoofed address: it may send an unvalidated address at
//! most three times what it received (RFC 9000, 8.1).

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use proto::frames::{MessageBody, Ping, Send, client_frame, send};
use tests::{Cluster, with_timeout};
use tokio::net::UdpSocket;
use tokio::time::timeout;
use transport::ClientTls;

use crate::honest_clients::{connect_quic, send_frame, wait_for_ack};
use crate::resource_use::memory_mib;

const AMPLIFICATION_MAX: usize = 3;
/// How long to wait for further responses after everything has been sent.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// Minimum size of a datagram with an Initial packet (RFC 9000, 14.1).
const INITIAL_PACKET_BYTES: usize = 1200;

async fn bind_socket() -> UdpSocket {
    UdpSocket::bind("127.0.0.1:0").await.expect("a free port")
}

/// Receives until the socket is quiet for [`QUIET_PERIOD`], and returns the number of bytes.
async fn count_response_bytes(socket: &UdpSocket) -> usize {
    let mut bytes = 0;
    let mut buffer = vec![0; 64 << 10];
    while let Ok(Ok(length)) = timeout(QUIET_PERIOD, socket.recv(&mut buffer)).await {
        bytes += length;
    }
    bytes
}

/// Sends random datagrams, some of them with an Initial, Handshake, unknown-version or short
/// header.
pub(crate) async fn garbage(cluster: &Cluster) {
    let mut seed = 7_u64;
    let mut random_byte = move || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) as u8
    };
    let headers: [&[u8]; 5] = [
        b"",
        // Initial packet of version 1, with 8-byte connection ids.
        &[0xc3, 0, 0, 0, 1, 8],
        // Handshake packet of version 1.
        &[0xe3, 0, 0, 0, 1, 8],
        // An unsupported version.
        &[0xc3, 0x1a, 0x2a, 0x3a, 0x4a, 8],
        // A short header.
        &[0x43],
    ];
    let sockets: Vec<UdpSocket> = join_all((0..8).map(async |_| bind_socket().await)).await;
    let mut sent = 0;
    for round in 0..4_000_usize {
        let header = headers[round % headers.len()];
        let length =
            [1, 20, 300, INITIAL_PACKET_BYTES][round / headers.len() % 4].max(header.len());
        let mut packet = header.to_vec();
        packet.resize_with(length, &mut random_byte);
        // Dropping a packet when the send buffer is full is fine for a flood.
        let _ = sockets[round % sockets.len()].try_send_to(&packet, cluster.client_address(1));
        sent += packet.len();
        if round % 64 == 0 {
            tokio::task::yield_now().await;
        }
    }
    let received: usize =
        join_all(sockets.iter().map(count_response_bytes)).await.into_iter().sum();
    assert!(received <= AMPLIFICATION_MAX * sent, "received {received} bytes after sending {sent}");
}

/// Replays real Initial packets from many addresses and never completes the handshakes.
pub(crate) async fn initial_packet_flood(cluster: &Cluster) {
    const HANDSHAKES: usize = 20;
    const ADDRESSES: usize = 10;
    const ROUNDS_MIN: usize = 3;
    const ROUNDS_MAX: usize = 60;
    let tls = ClientTls::from_ca_pem(&cluster.ca_pem()).expect("a valid CA certificate");
    let mut packets = Vec::new();
    for _ in 0..HANDSHAKES {
        // Capture the first packet of a real client, which starts a handshake. The client's later
        // packets would abort that handshake, so they must not be captured. Each client therefore
        // gets a new socket, which cannot receive the later packets of the previous client.
        let capture = bind_socket().await;
        let address = capture.local_addr().expect("bound");
        let mut packet = vec![0; 2048];
        let length = tokio::select! {
            length = with_timeout(capture.recv(&mut packet)) => length.expect("a packet"),
            _ = transport::dial::quic(&tls, address) => unreachable!("the capture socket never responds"),
        };
        assert!(length >= INITIAL_PACKET_BYTES, "Initial packets are padded");
        packet.truncate(length);
        packets.push(packet);
    }
    let received_total = AtomicUsize::new(0);
    let flood = (0..ADDRESSES).map(async |_| {
        let from = bind_socket().await;
        for packet in &packets {
            from.send_to(packet, cluster.client_address(1)).await.expect("sent");
        }
        let sent: usize = packets.iter().map(Vec::len).sum();
        // Keep listening until at least one of the attacker's addresses has had a response, because
        // a busy node responds late. The socket `from` itself may never get one: the node answers
        // each handshake only at the address from which that handshake first arrived.
        //
        // The responses do come to an end. The node retransmits its part of an unfinished handshake
        // for a while and then gives up.
        for round in 0..ROUNDS_MAX {
            received_total.fetch_add(count_response_bytes(&from).await, Ordering::Relaxed);
            if round >= ROUNDS_MIN && received_total.load(Ordering::Relaxed) > 0 {
                break;
            }
        }
        sent
    });
    // Compare the totals over all addresses. The QUIC library raises a handshake's amplification
    // limit for the bytes that it receives from any address. So one address may get more than three
    // times what it sent, but all of the attacker's addresses together may not.
    let sent: usize = join_all(flood).await.into_iter().sum();
    let received = received_total.load(Ordering::Relaxed);
    assert!(received <= AMPLIFICATION_MAX * sent, "received {received} bytes after sending {sent}");
    assert!(
        received_total.load(Ordering::Relaxed) > 0,
        "the node responded, so the packets were valid"
    );
}

/// Sends frames without reading the responses. The node must apply backpressure.
pub(crate) async fn frame_flood(cluster: &Cluster) {
    let attacker = cluster.create_user(1, "chatterer").await;
    let tls = Arc::new(ClientTls::from_ca_pem(&cluster.ca_pem()).expect("a valid CA certificate"));
    let mut conn = connect_quic(cluster, &tls, &attacker.token).await;
    let before = memory_mib(cluster);
    let flood = async {
        for tag in 0..400_000 {
            let ping = client_frame::Frame::Ping(Ping { tag });
            let bytes =
                prost::Message::encode_to_vec(&proto::frames::ClientFrame { frame: Some(ping) });
            if conn.writer.send(&mut [bytes.into()].into()).await.is_err() {
                return;
            }
        }
    };
    // The node either closes the connection or stops reading from it. Both outcomes bound the
    // node's memory, so the result is ignored.
    let _ = timeout(Duration::from_secs(2), flood).await;
    assert!(memory_mib(cluster,) <= before + 64, "unread responses do not accumulate");
}

/// Chats over a connection whose source address keeps changing, while some of its packets are
/// replayed from a spoofed address.
pub(crate) async fn constant_migration(cluster: &Cluster) {
    let proxy = Arc::new(MigratingProxy::bind(cluster.client_address(1)).await);
    let proxy_task = tokio::spawn(Arc::clone(&proxy).run());
    let attacker = cluster.create_user(1, "nomad").await;
    let tls = ClientTls::from_ca_pem(&cluster.ca_pem()).expect("a valid CA certificate");
    let mut conn = transport::dial::quic(&tls, proxy.address).await.expect("the connection opens");
    let hello =
        proto::frames::Hello { token: attacker.token.clone(), version: 1, ..Default::default() };
    send_frame(&mut conn, client_frame::Frame::Hello(hello)).await;
    proxy.migrating.store(1, Ordering::Relaxed);
    let sending = async {
        for tag in 1..=30 {
            let body = Some(MessageBody { text: "on the way".to_owned(), ..Default::default() });
            let to = Some(send::To::Receiver("nomad".to_owned()));
            let send = Send {
                tag,
                to,
                order: tag,
                predecessor: None,
                message_id: format!("m{tag}"),
                body,
            };
            send_frame(&mut conn, client_frame::Frame::Send(send)).await;
            wait_for_ack(&mut conn, tag).await;
        }
    };
    with_timeout(sending).await;
    let sent = proxy.spoofed_sent.load(Ordering::Relaxed);
    let received = proxy.spoofed_received.load(Ordering::Relaxed);
    assert!(sent > 0, "packets were replayed from the spoofed address");
    assert!(
        received <= AMPLIFICATION_MAX * sent,
        "the spoofed address received {received} bytes after sending {sent}"
    );
    proxy_task.abort();
}

/// A UDP proxy between one client and the node that rotates its source port.
struct MigratingProxy {
    address: SocketAddr,
    node: SocketAddr,
    client_side: UdpSocket,
    node_side: Vec<UdpSocket>,
    /// Replays packets from an address that never belonged to the connection.
    spoofed: UdpSocket,
    /// 1 to rotate the source port, 0 to forward from a fixed one.
    migrating: AtomicUsize,
    spoofed_sent: AtomicUsize,
    spoofed_received: AtomicUsize,
}

impl MigratingProxy {
    async fn bind(node: SocketAddr) -> Self {
        let client_side = bind_socket().await;
        let node_side = join_all((0..6).map(async |_| bind_socket().await)).await;
        let address = client_side.local_addr().expect("bound");
        let (migrating, spoofed_sent, spoofed_received) = Default::default();
        Self {
            address,
            node,
            client_side,
            node_side,
            spoofed: bind_socket().await,
            migrating,
            spoofed_sent,
            spoofed_received,
        }
    }

    async fn run(self: Arc<Self>) {
        let mut client = None;
        let mut count = 0_usize;
        let mut packet = vec![0; 64 << 10];
        loop {
            let mut buffers = vec![vec![0; 4096]; self.node_side.len()];
            let responses = self.node_side.iter().zip(&mut buffers).map(|(socket, buffer)| {
                Box::pin(async move {
                    socket.recv(buffer).await.map(|length| buffer[..length].to_vec())
                })
            });
            let mut spoofed_buffer = vec![0; 4096];
            tokio::select! {
                Ok((length, from)) = self.client_side.recv_from(&mut packet) => {
                    client = Some(from);
                    count += 1;
                    let migrating = self.migrating.load(Ordering::Relaxed) == 1;
                    // Change the source address every few packets. If it changed more often, the
                    // node could never validate a legitimate path.
                    let index = if migrating { count / 8 % self.node_side.len() } else { 0 };
                    let _ = self.node_side[index].send_to(&packet[..length], self.node).await;
                    if migrating && count.is_multiple_of(3) {
                        let _ = self.spoofed.send_to(&packet[..length], self.node).await;
                        self.spoofed_sent.fetch_add(length, Ordering::Relaxed);
                    }
                }
                (Ok(response), ..) = futures::future::select_all(responses) => {
                    if let Some(client) = client {
                        let _ = self.client_side.send_to(&response, client).await;
                    }
                }
                Ok(length) = self.spoofed.recv(&mut spoofed_buffer) => {
                    self.spoofed_received.fetch_add(length, Ordering::Relaxed);
                }
            }
        }
    }
}
