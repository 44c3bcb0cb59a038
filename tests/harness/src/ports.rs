//! Allocates free loopback ports for tests.
//!
//! The ports are below the OS's ephemeral range, so another test's outgoing connection cannot take
//! one between its allocation and its use.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};

/// The lowest port to allocate; above the fixed ports that the demo's tests use.
const FIRST_PORT: u32 = 20_000;
/// Size of the port range. Linux's ephemeral ports start at 32768.
const PORT_COUNT: u32 = 12_000;
/// Each test process starts allocating at a port derived from its process id. This is the distance
/// between the start ports of consecutive ids.
///
/// It is larger than the number of ports that one process uses.
const STRIDE: u32 = 1_009;

/// Number of ports that this process has tried.
static TRIED: AtomicU32 = AtomicU32::new(0);

/// Returns a loopback address that is free for TCP and UDP and that this process has not allocated
/// before.
///
/// # Panics
/// If no port in the range is free.
pub fn free() -> SocketAddr {
    for _ in 0..PORT_COUNT {
        let tried = TRIED.fetch_add(1, Ordering::Relaxed);
        let offset = (std::process::id().wrapping_mul(STRIDE).wrapping_add(tried)) % PORT_COUNT;
        let port = u16::try_from(FIRST_PORT + offset).expect("below 32768");
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        if TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok() {
            return address;
        }
    }
    panic!("loopback has no free port");
}
