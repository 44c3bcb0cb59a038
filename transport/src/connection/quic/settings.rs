//! The QUIC settings and the UDP socket that a client and a server have in common.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    time::Duration,
};

use quinn::{TransportConfig, VarInt};
use socket2::{Domain, Protocol, Socket, Type};

use super::session::CONTROL_STREAMS;
use crate::connection::SERVER_GRACE_TIMEOUTS;

/// Requested size of the UDP socket buffers, enough for a few thousand packets while all cores are
/// busy. The OS may grant less.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// Flow control window for receiving. Together with the send window it bounds the memory of one
/// connection.
const RECEIVE_WINDOW_BYTES: u32 = 128 << 10;
/// Maximum unacknowledged bytes before the writer blocks.
const SEND_WINDOW_BYTES: u64 = 256 << 10;
/// The size of the receive buffer for datagrams. The buffer exists only because WebTransport
/// requires datagram support. Nothing reads it, and new datagrams replace old ones.
const DATAGRAM_BYTES: usize = 2 << 10;

/// Returns the QUIC settings used by both client and server: idle timeout, keep-alive interval and
/// flow control limits.
///
/// The connection's reader detects a silent peer long before this idle timeout expires.
pub(crate) fn transport_config(keepalive_timeout: Duration) -> TransportConfig {
    let mut config = TransportConfig::default();
    let idle = keepalive_timeout * (1 + SERVER_GRACE_TIMEOUTS);
    let idle = idle.try_into().expect("seconds fit into a QUIC idle timeout");
    config
        .max_idle_timeout(Some(idle))
        .keep_alive_interval(Some(keepalive_timeout * 2 / 5))
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .max_concurrent_uni_streams(VarInt::from_u32(CONTROL_STREAMS))
        .stream_receive_window(VarInt::from_u32(RECEIVE_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(RECEIVE_WINDOW_BYTES))
        .send_window(SEND_WINDOW_BYTES)
        .datagram_receive_buffer_size(Some(DATAGRAM_BYTES));
    config
}

/// Binds a non-blocking UDP socket with large buffers to absorb bursts.
pub(crate) fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    // Best effort: a smaller buffer only means more retransmission under load.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    if address.is_ipv6() {
        let _ = socket.set_only_v6(false);
    }
    socket.bind(&address.into())?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}
