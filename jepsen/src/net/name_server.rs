//! DNS servers for a test cluster whose nodes find each other by name. A fault can make them stop
//! responding.
//!
//! Each node has two servers on its own loopback interface, which answer for `nN.jepsen.test` only.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::namespace::Namespace;
use crate::cluster::{ErrorContext as _, HarnessError, Host};

/// The addresses of a node's two name servers, in the order in which the node asks them.
const ADDRESSES: [Ipv4Addr; 2] = [Ipv4Addr::new(127, 0, 0, 53), Ipv4Addr::new(127, 0, 0, 54)];
/// How often a server's thread checks whether the servers have been dropped, in which case it ends.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The length of a message's header (RFC 1035, section 4.1.1).
const HEADER_BYTES: usize = 12;

/// Controls the name servers of all nodes.
#[derive(Debug, Default)]
pub struct NameServers(Arc<Behaviour>);

#[derive(Debug, Default)]
struct Behaviour {
    silent_count: AtomicUsize,
    ignored_queries: AtomicU64,
}

impl NameServers {
    /// Returns the name of a node.
    #[must_use]
    pub fn name_of(node: u8) -> String {
        format!("{}.jepsen.test", Host::Node(node).name())
    }

    /// Returns the `resolv.conf` of every node.
    #[must_use]
    pub fn resolv_conf() -> String {
        ADDRESSES.map(|address| format!("nameserver {address}\n")).concat()
    }

    /// Starts the servers of the node in `namespace`.
    ///
    /// # Errors
    /// If their ports cannot be bound.
    #[expect(clippy::disallowed_methods, reason = "each server has a thread")]
    pub fn serve(&self, namespace: &Namespace) -> Result<(), HarnessError> {
        for (rank, address) in ADDRESSES.into_iter().enumerate() {
            let socket =
                namespace.run_inside(|| UdpSocket::bind((address, 53)))?.context(address)?;
            socket.set_read_timeout(Some(STOP_CHECK_INTERVAL)).context(address)?;
            let behaviour = Arc::downgrade(&self.0);
            std::thread::spawn(move || run_server(&socket, rank, &behaviour));
        }
        Ok(())
    }

    /// Makes each node's first `count` servers ignore queries.
    pub fn silence(&self, count: usize) {
        self.0.silent_count.store(count, Ordering::Relaxed);
    }

    /// Returns how many queries have been ignored so far.
    #[must_use]
    pub fn ignored_queries(&self) -> u64 {
        self.0.ignored_queries.load(Ordering::Relaxed)
    }
}

fn run_server(socket: &UdpSocket, rank: usize, behaviour: &Weak<Behaviour>) {
    let mut buffer = [0; 512];
    loop {
        let received = socket.recv_from(&mut buffer);
        let Some(behaviour) = behaviour.upgrade() else { return };
        match received {
            Ok(_) if rank < behaviour.silent_count.load(Ordering::Relaxed) => {
                behaviour.ignored_queries.fetch_add(1, Ordering::Relaxed);
            }
            Ok((length, client)) => {
                // A send error is ignored. If the answer is lost, the client asks again.
                let _ = answer(&buffer[..length]).map(|answer| socket.send_to(&answer, client));
            }
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(_) => return,
        }
    }
}

/// Answers a query for a node's IPv4 address. Any other query gets a response with no records.
fn answer(query: &[u8]) -> Option<Vec<u8>> {
    let name_bytes = query.get(HEADER_BYTES..)?.iter().position(|byte| *byte == 0)? + 1;
    let question = query.get(HEADER_BYTES..HEADER_BYTES + name_bytes + 4)?;
    let address = match question {
        [2, b'n', digit @ b'1'..=b'9', .., 0, 1, 0, 1] => Some(Host::Node(digit - b'0').address()),
        _ => None,
    };
    // A response from a recursive server, with one question.
    let header = [0x81, 0x80, 0, 1, 0, u8::from(address.is_some()), 0, 0, 0, 0];
    let mut response = [&query[..2], &header, question].concat();
    if let Some(address) = address {
        // The answer record: a pointer to the name in the question, type A, class IN, a time to
        // live of 0, and a data length of four bytes.
        response.extend([0xC0, HEADER_BYTES as u8, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        response.extend(address.octets());
    }
    Some(response)
}
