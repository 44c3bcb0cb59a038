//! Detects cloned nodes and rolled-back disks by tracking incarnations.
//!
//! Raft requires that only one process acts for a node, and that the node never loses acknowledged
//! state. Certificates cannot ensure this: cloning a virtual machine gives two processes the same
//! key, and restoring an old disk image makes a node forget its votes.
//!
//! So each incarnation (one run of a node's process) picks a random id. On every stream it sends
//! that id and the position that its journal had at startup, and it keeps reporting its current
//! position. A peer rejects a second incarnation while the first is still connected. It also
//! rejects any incarnation whose journal is behind the position reported earlier. Peers keep this
//! state in memory only.
//!
//! Rejecting a healthy node by mistake costs the cluster a voter. So a report counts only while its
//! incarnation is the current one, and late reports from a superseded incarnation are ignored.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

use super::{NodeHealth, code, registry::Peer};

/// The gRPC metadata key that carries the incarnation.
const HEADER: &str = "synod-incarnation";
/// Appended to the header value when [`Incarnation::is_suspect`] is set.
const SUSPECT_SUFFIX: &str = "-suspect";

/// One run of a node's process, from start to exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Incarnation {
    /// A random id chosen at startup. Never 0.
    pub id: u64,
    /// The durable journal position at startup.
    pub journal_position: u64,
    /// Set if the node knows that it has truncated a damaged last batch from its journal (decision
    /// 0046).
    ///
    /// `journal_position` may then be lower than the position that the node reported before. Raft
    /// recovers the missing entries.
    pub is_suspect: bool,
}

impl Incarnation {
    /// Adds this incarnation to the metadata of a new stream.
    pub(super) fn write_header(self, metadata: &mut MetadataMap) {
        let suffix = if self.is_suspect { SUSPECT_SUFFIX } else { "" };
        let text = format!("{:x}-{:x}{suffix}", self.id, self.journal_position);
        let value: MetadataValue<Ascii> = text.parse().expect("printable ASCII");
        metadata.insert(HEADER, value);
    }

    /// Parses the incarnation from stream metadata. Returns `None` if it is malformed or absent.
    pub(super) fn from_header(metadata: &MetadataMap) -> Option<Incarnation> {
        let text = metadata.get(HEADER)?.to_str().ok()?;
        let is_suspect = text.ends_with(SUSPECT_SUFFIX);
        let (id, journal_position) = text.trim_end_matches(SUSPECT_SUFFIX).split_once('-')?;
        let parse_hex = |digits| u64::from_str_radix(digits, 16).ok();
        Some(Incarnation {
            id: parse_hex(id)?,
            journal_position: parse_hex(journal_position)?,
            is_suspect,
        })
    }
}

/// Why a peer's incarnation is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum IncarnationError {
    /// Its journal is behind the position reported earlier: the disk was rolled back, or lost
    /// acknowledged writes.
    #[error("its journal is behind the position that it reported earlier")]
    JournalBehind,
    /// Another incarnation of the same node is running: the disk was copied.
    #[error("another process runs as the same node")]
    Duplicate,
}

impl IncarnationError {
    /// Returns the error code sent to the rejected node.
    pub(super) fn code(self) -> &'static str {
        match self {
            IncarnationError::JournalBehind => code::JOURNAL_BEHIND,
            IncarnationError::Duplicate => code::DUPLICATE,
        }
    }
}

/// Tracks the current incarnation of one peer.
#[derive(Default)]
pub(super) struct IncarnationTracker {
    /// The id of the current incarnation, or 0 if the peer has not reported one.
    current: AtomicU64,
    update_lock: Mutex<()>,
    /// The number of open incoming raft lane streams from the peer.
    streams: AtomicUsize,
}

impl IncarnationTracker {
    /// Returns whether `id` is the current incarnation.
    ///
    /// Id 0 always counts as current. It stands for a process without an incarnation, such as one
    /// that connects only to ask for its node to be replaced.
    pub(super) fn is_current(&self, id: u64) -> bool {
        id == 0 || self.current.load(Ordering::Acquire) == id
    }
}

impl Peer {
    /// Accepts `incarnation` as the peer's current incarnation. Returns its id, or 0 if
    /// `incarnation` is `None`. `is_heard` says whether packets from the peer are still arriving.
    ///
    /// # Errors
    /// If another incarnation of the peer is still running, or if the new incarnation's journal is
    /// behind the position that the peer reported earlier.
    pub(super) fn admit_incarnation(
        &self,
        incarnation: Option<Incarnation>,
        is_heard: bool,
    ) -> Result<u64, IncarnationError> {
        let Some(Incarnation { id, journal_position, is_suspect }) = incarnation else {
            return Ok(0);
        };
        let tracker = &self.incarnations;
        let _guard = tracker.update_lock.lock();
        let current = tracker.current.load(Ordering::Acquire);
        if current != id {
            let is_running = is_heard && tracker.streams.load(Ordering::Acquire) > 0;
            if current != 0 && is_running {
                return Err(IncarnationError::Duplicate);
            }
            if is_suspect {
                self.health.rewind(journal_position);
            } else if journal_position < self.health.load().journal_position {
                return Err(IncarnationError::JournalBehind);
            }
            tracker.current.store(id, Ordering::Release);
        }
        Ok(id)
    }

    /// Stores a health report, unless it comes from a superseded incarnation.
    pub(super) fn record_health(&self, incarnation_id: u64, health: NodeHealth) {
        let _guard = self.incarnations.update_lock.lock();
        if self.incarnations.is_current(incarnation_id) {
            self.health.store(health);
        }
    }
}

/// A guard that counts one open incoming raft lane stream. While a live peer has such a stream
/// open, other incarnations of that peer are rejected.
pub(super) struct RaftStreamGuard(std::sync::Arc<Peer>);

impl RaftStreamGuard {
    pub(super) fn new(peer: std::sync::Arc<Peer>) -> RaftStreamGuard {
        peer.incarnations.streams.fetch_add(1, Ordering::AcqRel);
        RaftStreamGuard(peer)
    }
}

impl Drop for RaftStreamGuard {
    fn drop(&mut self) {
        if self.0.incarnations.streams.fetch_sub(1, Ordering::AcqRel) == 1 {
            // The peer's last stream has closed. Clear its health flags and clock, because they
            // will be stale by the time it reconnects.
            self.0.health.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio_util::sync::CancellationToken;

    use super::*;

    fn peer() -> Arc<Peer> {
        Arc::new(Peer::new(2, Vec::new(), None, CancellationToken::new()))
    }

    #[test]
    fn reports_from_a_superseded_incarnation_are_ignored() {
        let peer = peer();
        let incarnation = |id| Some(Incarnation { id, journal_position: 10, is_suspect: false });
        let health = |journal_position| NodeHealth { journal_position, ..NodeHealth::default() };
        assert_eq!(peer.admit_incarnation(incarnation(7), false), Ok(7));
        // Simulate a stream that arrives late from the previous incarnation. That process wrote
        // nothing to its journal and has already exited.
        assert_eq!(peer.admit_incarnation(incarnation(6), false), Ok(6));
        peer.record_health(7, health(50));
        assert_eq!(peer.admit_incarnation(incarnation(7), false), Ok(7));
        peer.record_health(7, health(60));
        assert_eq!(
            peer.admit_incarnation(incarnation(7), false),
            Ok(7),
            "the same incarnation opens another stream"
        );
        assert_eq!(
            peer.admit_incarnation(incarnation(6), false),
            Err(IncarnationError::JournalBehind)
        );
    }

    #[test]
    fn suspect_incarnation_is_admitted_and_rewinds_the_journal_position() {
        let peer = peer();
        let admit = |id, journal_position, is_suspect| {
            let mut headers = MetadataMap::new();
            Incarnation { id, journal_position, is_suspect }.write_header(&mut headers);
            peer.admit_incarnation(Incarnation::from_header(&headers), false)
        };
        peer.record_health(0, NodeHealth { journal_position: 50, ..NodeHealth::default() });
        assert_eq!(admit(1, 40, false), Err(IncarnationError::JournalBehind));
        assert_eq!(admit(2, 40, true), Ok(2));
        assert_eq!(admit(3, 41, false), Ok(3), "a restart after the log was verified");
        assert_eq!(admit(4, 39, false), Err(IncarnationError::JournalBehind));
    }

    #[test]
    fn only_the_journal_position_survives_a_disconnect() {
        let peer = peer();
        let [first, second] = [(); 2].map(|()| RaftStreamGuard::new(peer.clone()));
        let health = NodeHealth {
            disk_critical: true,
            journal_position: 7,
            clock_ms: 5,
            ..NodeHealth::default()
        };
        peer.record_health(0, health);
        drop(first);
        assert_eq!(peer.health.load(), health, "one stream is still open");
        drop(second);
        assert_eq!(peer.health.load(), NodeHealth { journal_position: 7, ..NodeHealth::default() });
    }
}
