//! The configuration of a test cluster, and the names and addresses derived from it.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

/// The maximum cluster size. More nodes on one machine would only compete for resources.
pub const NODES_MAX: u8 = 7;
/// The client listener's TCP and UDP port. Each node has its own network namespace, so all use the
/// same ports.
pub const CLIENT_PORT: u16 = 9300;
/// The peer transport's port.
pub const PEER_PORT: u16 = 9301;
/// The operations port.
pub const OPERATIONS_PORT: u16 = 9302;
/// The name of every resource that a run creates on the machine starts with this prefix, followed
/// by the run id.
pub const RESOURCE_PREFIX: &str = "sj";
/// The environment variable that makes a test build act as the next release. Regular builds ignore
/// it.
pub const NEXT_RELEASE_ENV: &str = "SYNOD_REHEARSE_NEXT";
/// The maximum length of a run id, which is part of namespace and directory names.
pub const RUN_ID_CHARS_MAX: usize = 16;

/// The kind of storage for a node's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskKind {
    /// A loop-mounted ext4 image, which can lose power and be filled, frozen or throttled.
    LoopExt4 {
        /// The size of the image in MiB.
        mib: u32,
    },
    /// A plain directory, for machines without loop devices. Faults that need an image are skipped.
    Directory,
}

/// The configuration of a test cluster.
#[derive(Debug, Clone)]
pub struct ClusterPlan {
    /// The number of nodes: at least 1, and at most [`NODES_MAX`] together with `joining_nodes`.
    pub nodes: u8,
    /// The number of nodes that will join later. The network reserves a namespace for each.
    pub joining_nodes: u8,
    /// The number of shards.
    pub shards: u32,
    /// The number of voters per shard.
    pub replication: u8,
    /// The kind of storage for the nodes' data.
    pub disk: DiskKind,
    /// A unique id of lower-case letters and digits, used in all resource names.
    pub run_id: String,
    /// The binary under test.
    pub synod: PathBuf,
    /// The binary of the next release, for upgrade faults. It runs with [`NEXT_RELEASE_ENV`] set.
    pub next_release: Option<PathBuf>,
    /// The directory in which the run directory, with images, logs and configs, is created.
    pub parent_dir: PathBuf,
    /// The size of a journal segment. Small segments cause frequent log purges.
    pub segment_bytes: u64,
    /// The number of log entries between a shard's snapshots, half of which are retained after a
    /// snapshot. `None` uses the product's default.
    pub snapshot_entries: Option<u32>,
    /// The nodes' `storage.erase_within_seconds`. `None` uses the product's default.
    pub erase_within_seconds: Option<u64>,
    /// The nodes' log filter.
    pub log_filter: String,
    /// Whether nodes run with the `LD_PRELOAD` shim that injects clock and disk faults.
    pub shim: bool,
    /// Whether the first node is bootstrapped with `synod init`, which creates the cluster's own
    /// CA, and the others join with a token. Otherwise every config lists all nodes.
    pub use_init: bool,
    /// The zone of each node, or an empty list if the nodes have no zones. Zones need `use_init`.
    pub zones: Vec<String>,
    /// Whether nodes advertise a DNS name for their peer port. Needs `use_init`, and plain
    /// directories instead of disk images.
    ///
    /// To get its own `resolv.conf`, each node then runs in a mount namespace of its own. Such a
    /// namespace holds a copy of all mounts, so it would keep the disk images in use after the
    /// harness has unmounted them.
    pub peer_names: bool,
    /// Complete TOML tables to append to every node's config.
    pub extra_config: String,
}

impl ClusterPlan {
    /// Returns a plan for three nodes with 1 GiB disk images in the system's temporary directory.
    #[must_use]
    pub fn new(synod: impl Into<PathBuf>, run_id: impl Into<String>) -> Self {
        Self {
            nodes: 3,
            joining_nodes: 0,
            shards: 16,
            replication: 3,
            disk: DiskKind::LoopExt4 { mib: 1024 },
            run_id: run_id.into(),
            synod: synod.into(),
            next_release: None,
            parent_dir: std::env::temp_dir(),
            segment_bytes: 4 << 20,
            snapshot_entries: None,
            erase_within_seconds: None,
            log_filter: "info,openraft=warn".to_owned(),
            shim: true,
            use_init: false,
            zones: Vec::new(),
            peer_names: false,
            extra_config: String::new(),
        }
    }

    /// Describes why the plan is invalid, or returns `None` if it is valid.
    #[must_use]
    pub fn validation_error(&self) -> Option<String> {
        let is_valid_char = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
        if self.nodes == 0 || self.nodes.saturating_add(self.joining_nodes) > NODES_MAX {
            return Some(format!("the number of nodes must be between 1 and {NODES_MAX}"));
        }
        let id = &self.run_id;
        if id.is_empty() || id.len() > RUN_ID_CHARS_MAX || !id.bytes().all(is_valid_char) {
            return Some(format!(
                "the run id must be 1 to {RUN_ID_CHARS_MAX} characters of a-z and 0-9"
            ));
        }
        if (self.peer_names || !self.zones.is_empty()) && !self.use_init {
            return Some("zones and peer_names need use_init".to_owned());
        }
        if self.peer_names && self.disk != DiskKind::Directory {
            return Some("peer_names needs plain directories as disks".to_owned());
        }
        let mut binaries = [Some(&self.synod), self.next_release.as_ref()].into_iter().flatten();
        let missing = binaries.find(|binary| !binary.is_file());
        missing.map(|binary| format!("binary {} does not exist", binary.display()))
    }

    /// Returns the run directory.
    #[must_use]
    pub fn run_dir(&self) -> PathBuf {
        self.parent_dir.join(format!("{RESOURCE_PREFIX}-{}", self.run_id))
    }

    /// Returns the current node numbers, starting at 1.
    pub fn all_nodes(&self) -> impl Iterator<Item = u8> + use<> {
        1..=self.nodes
    }

    /// Returns the numbers of the current nodes and of those that will join later.
    pub fn all_planned_nodes(&self) -> impl Iterator<Item = u8> + use<> {
        1..=self.nodes + self.joining_nodes
    }

    /// Returns the zone of a node.
    #[must_use]
    pub fn zone_of(&self, node: u8) -> Option<&String> {
        self.zones.get(usize::from(node) - 1)
    }

    /// Returns the nodes of the zone with the most nodes, if the plan has zones.
    #[must_use]
    pub fn largest_zone(&self) -> Vec<u8> {
        let nodes_in =
            |zone| Vec::from_iter(self.all_nodes().filter(|it| self.zone_of(*it) == Some(zone)));
        self.zones.iter().map(nodes_in).max_by_key(Vec::len).unwrap_or_default()
    }

    /// Returns the number of nodes that can fail without any shard losing its quorum.
    #[must_use]
    pub fn max_failures(&self) -> u8 {
        self.nodes.min(self.replication).saturating_sub(1) / 2
    }
}

/// A host on the test network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// A node, numbered from 1.
    Node(u8),
    /// The host that all clients share.
    Client,
}

impl Host {
    /// Returns the short name used in namespace and interface names.
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self::Node(node) => format!("n{node}"),
            Self::Client => "c".to_owned(),
        }
    }

    /// Returns the host's IP address, from the benchmarking range (RFC 2544). All runs use the same
    /// addresses, because their networks are isolated.
    #[must_use]
    pub const fn address(self) -> Ipv4Addr {
        match self {
            Self::Node(node) => Ipv4Addr::new(198, 18, 0, 10 + node),
            Self::Client => Ipv4Addr::new(198, 18, 0, 200),
        }
    }

    /// Returns the host's socket address for `port`.
    #[must_use]
    pub const fn socket_addr(self, port: u16) -> SocketAddr {
        SocketAddr::new(std::net::IpAddr::V4(self.address()), port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsafe_run_id_or_missing_binary_is_rejected() {
        let exe = std::env::current_exe().expect("the test binary should have a path");
        for bad in ["", "../x", "a b", "UPPER", "a-b", "abcdefghijklmnopq"] {
            assert!(ClusterPlan::new(&exe, bad).validation_error().is_some(), "{bad}");
        }
        assert_eq!(ClusterPlan::new(&exe, "r7").validation_error(), None);
        assert!(ClusterPlan::new("/nowhere/synod", "r7").validation_error().is_some());
    }

    #[test]
    fn joining_nodes_are_planned_but_not_yet_members() {
        let exe = std::env::current_exe().expect("the test binary should have a path");
        let mut plan = ClusterPlan::new(exe, "r1");
        plan.joining_nodes = 2;
        assert!(plan.all_nodes().eq(1..=3) && plan.all_planned_nodes().eq(1..=5));
        assert_eq!(plan.validation_error(), None);
        plan.joining_nodes = NODES_MAX - 2;
        assert!(plan.validation_error().is_some());
    }

    #[test]
    fn max_failures_leaves_a_quorum() {
        let mut plan = ClusterPlan::new("x", "r1");
        for (nodes, max_failures) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2), (7, 3)] {
            plan.nodes = nodes;
            plan.replication = nodes;
            assert_eq!(plan.max_failures(), max_failures);
            assert!((nodes - max_failures) * 2 > nodes);
        }
        plan.nodes = 7;
        plan.replication = 3;
        assert_eq!(plan.max_failures(), 1);
    }
}
