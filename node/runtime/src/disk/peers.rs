//! Reads and writes the file that lists the other nodes of the cluster.
//!
//! The cluster config has the same list, but the config is stored in the tables. A node that has
//! lost its tables needs its peers to rebuild them, and it accepts no connection from a node that
//! it does not know. Without this file, the first node of a cluster would know no peers after
//! losing its tables, because they all joined after it.
//!
//! The file also has the IP addresses behind the peers' host names, so that a node can start while
//! DNS is down.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::Path;

/// One line for each node: its id, its peer address and, optionally, where it was last reached. For
/// example, `2 db2.example.org:7401 10.0.0.2:7401`.
const PEERS_FILE: &str = "peers";

/// What the list says about one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedPeer {
    /// The `host:port` of its peer port.
    pub address: String,
    /// The IP address and port at which this node last reached that peer, if `address` has a host
    /// name.
    pub last_reached: Option<SocketAddr>,
}

fn parse_line(line: &str) -> Option<(u64, SavedPeer)> {
    let mut fields = line.split_whitespace();
    let node = fields.next()?.parse().ok()?;
    let address = fields.next()?.to_owned();
    // The last reached address is only a hint. If it is missing or malformed, the rest of the list
    // is still usable.
    let last_reached = fields.next().and_then(|field| field.parse().ok());
    Some((node, SavedPeer { address, last_reached }))
}

/// Returns the other nodes by id, or `None` if the data directory `data` has no valid list.
pub fn load_peers(data: &Path) -> Option<BTreeMap<u64, SavedPeer>> {
    let path = data.join(PEERS_FILE);
    let bytes = std::fs::read(&path).ok()?;
    let peers = str::from_utf8(&bytes).ok().and_then(|text| text.lines().map(parse_line).collect());
    if peers.is_none() {
        tracing::warn!(
            file = %path.display(),
            "the list of peers is damaged. It is written again from the tables; if those are lost \
             too, correct it by hand: one line for each other node, with its id and peer address"
        );
    }
    peers
}

/// Atomically and durably replaces the list, unless the file already has these peers. Blocks on the
/// disk.
///
/// # Errors
/// If the file cannot be written.
pub fn save_peers(data: &Path, peers: &BTreeMap<u64, SavedPeer>) -> io::Result<()> {
    if load_peers(data).as_ref() == Some(peers) {
        return Ok(());
    }
    let path = data.join(PEERS_FILE);
    let temporary = path.with_extension("new");
    let mut file = std::fs::File::create(&temporary)?;
    for (node, SavedPeer { address, last_reached }) in peers {
        match last_reached {
            Some(last_reached) => writeln!(file, "{node} {address} {last_reached}")?,
            None => writeln!(file, "{node} {address}")?,
        }
    }
    file.sync_all()?;
    std::fs::rename(temporary, path)?;
    std::fs::File::open(data)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ip_address_of_a_peer_is_optional() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(PEERS_FILE);
        let text = "2 db2:7401 [fd00::2]:7401\n3 db3:7401\n";
        std::fs::write(&path, text).expect("writable");
        let peers = load_peers(dir.path()).expect("a valid list");
        assert_eq!(peers[&2].last_reached, "[fd00::2]:7401".parse().ok());
        assert_eq!(peers[&3], SavedPeer { address: "db3:7401".to_owned(), last_reached: None });
        std::fs::remove_file(&path).expect("removable");
        save_peers(dir.path(), &peers).expect("writable");
        assert_eq!(std::fs::read_to_string(&path).expect("readable"), text);
    }
}
