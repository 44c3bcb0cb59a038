//! The node's TOML configuration file.
//!
//! The file holds the settings that may differ between nodes. Settings that all nodes must agree on
//! are replicated in the metadata group instead.
//!
//! An unknown key is an error that suggests the closest known key. All values are validated before
//! the node opens any file or socket. The doc comments of the config structs are the operator's
//! reference: the default file and the JSON Schema are generated from them.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use transport::client_listener::{self, TrustedProxies};

mod acme;
mod auth;
mod backup;
mod cluster;
mod environment;
mod identity_paths;
mod limits;
mod migration;
mod objects;
mod push;
mod reference;
mod suggest;
mod telemetry;

pub use acme::AcmeConfig;
pub use auth::{AuthConfig, IssuerConfig, RsaAlgorithm};
pub use backup::BackupConfig;
pub use cluster::{BootstrapConfig, InitialNode};
pub use environment::Overrides;
pub use identity_paths::IdentityPaths;
pub use limits::{LimitsConfig, RateLimit, RequestRateLimits};
pub use objects::ObjectStoreConfig;
pub use objects::{Provider, parse_store_url};
pub use push::SupportedTargets;
pub use push::{ApnsConfig, FcmConfig, PushConfig};
pub(crate) use reference::changed_keys;
pub use reference::{ConfigKey, Origin, ValueOrigin, default_file, keys, origins, schema};
pub use telemetry::TelemetryConfig;

/// A node's configuration file. Every key is optional, and relative paths are resolved against the
/// file's directory.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// This node's id. Set it only together with `cluster.nodes`, to one of the ids listed there,
    /// and never reuse it for another disk. With the default, 0, the cluster assigns an id, which
    /// is stored in the data directory.
    #[serde(default)]
    pub node: u64,
    /// The data directory, which holds all of the node's persistent state.
    #[serde(default = "default_data_dir")]
    pub data: PathBuf,
    /// Extra peer addresses (`host:port`, at most 8) to try besides those that the cluster has
    /// recorded. Needed only when all other nodes have changed address; one reachable node is
    /// enough.
    #[serde(default)]
    pub peers: Vec<String>,
    /// Listen addresses and connection limits.
    #[serde(default)]
    pub listen: ListenConfig,
    /// The addresses, zone and weight that this node announces to the cluster.
    #[serde(default)]
    pub advertise: AdvertiseConfig,
    /// TLS certificates and keys.
    #[serde(default)]
    pub tls: TlsConfig,
    /// Automatic certificates from a public CA, such as Let's Encrypt.
    #[serde(default)]
    pub acme: AcmeConfig,
    /// Bootstrap settings for a new cluster. Ignored once the cluster exists.
    #[serde(default)]
    pub cluster: BootstrapConfig,
    /// External token issuers to trust in addition to the cluster itself.
    #[serde(default)]
    pub auth: AuthConfig,
    /// Rate limits for clients.
    #[serde(default)]
    pub limits: LimitsConfig,
    /// The storage engine, journal, Raft snapshots and encryption at rest.
    #[serde(default)]
    pub storage: StorageConfig,
    /// Storage and limits for uploaded files (assets).
    #[serde(default)]
    pub assets: AssetsConfig,
    /// Full-text search of messages.
    #[serde(default)]
    pub search: SearchConfig,
    /// Thread counts.
    #[serde(default)]
    pub runtime: RuntimeConfig,
    /// Log level and format.
    #[serde(default)]
    pub log: LogConfig,
    /// Export of traces to OpenTelemetry.
    #[serde(default)]
    pub telemetry: TelemetryConfig,
    /// Fault injection, for demos and tests.
    #[serde(default)]
    pub faults: FaultsConfig,
    /// Push notifications for offline users.
    #[serde(default)]
    pub push: PushConfig,
    /// Scheduled backups.
    #[serde(default)]
    pub backup: BackupConfig,
    /// Access to S3, Google Cloud Storage or Azure Blob Storage.
    #[serde(default)]
    pub object_store: ObjectStoreConfig,
    /// Makes password hashing fast and insecure, for tests. Cannot be set in the file.
    #[serde(skip)]
    pub cheap_passwords: bool,
}

/// Listen addresses, and limits on connections to the client port.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ListenConfig {
    /// The address (`ip:port`) to listen on for clients. The same port serves TCP (HTTPS, HTTP/2,
    /// WebSocket) and UDP (QUIC). The default is all IPv4 interfaces; use `[::]:7400` to serve IPv6
    /// too.
    pub client: SocketAddr,
    /// The address (`ip:port`) to listen on for other nodes, over TCP with mutual TLS. The default
    /// is all IPv4 interfaces.
    pub peer: SocketAddr,
    /// The address (`ip:port`) of the operations port, which serves metrics, health checks and
    /// local administration. It uses plain HTTP, so keep it on loopback, as it is by default.
    pub operations: SocketAddr,
    /// An additional address (`ip:port`) that serves clients over plain HTTP, for browsers on this
    /// machine. Must be a loopback address. Disabled if unset.
    pub plain: Option<SocketAddr>,
    /// CIDR ranges of the reverse proxies and load balancers that are trusted to report a client's
    /// address, such as `10.0.0.10/32`. By default no proxy is trusted.
    pub trusted_proxies: Vec<String>,
    /// Whether trusted proxies report the client's address with PROXY protocol v2, in which case
    /// `X-Forwarded-For` is ignored. If false, they report it in `X-Forwarded-For`. Requires
    /// `trusted_proxies`.
    pub proxy_protocol: bool,
    /// Maximum number of client connections to this node. Lowered at startup if the open file limit
    /// is too small for it.
    pub connections_max: usize,
    /// Maximum number of client connections from one IP address. Does not apply to trusted proxies.
    pub connections_per_address_max: usize,
    /// Maximum number of TLS and QUIC handshakes per second from one IP address. Does not apply to
    /// trusted proxies.
    pub handshakes_per_second: u32,
    /// Whether this node asks clients to move to nodes that have fewer connections, and receives
    /// clients from nodes that have more. Turn it off if clients should stay at the node that they
    /// chose, such as the nearest one.
    pub balance_connections: bool,
}

impl ListenConfig {
    /// Parses `trusted_proxies` and `proxy_protocol`.
    ///
    /// # Errors
    /// A message that names the invalid key and says how to fix it.
    pub fn proxies(&self) -> Result<TrustedProxies, String> {
        require(
            !self.proxy_protocol || !self.trusted_proxies.is_empty(),
            "listen.proxy_protocol: list the proxies that send it in listen.trusted_proxies",
        )?;
        TrustedProxies::new(&self.trusted_proxies, self.proxy_protocol)
            .map_err(|error| format!("listen.trusted_proxies: {error}"))
    }

    fn validate(&self) -> Result<(), String> {
        require(self.connections_max > 0, "listen.connections_max: must be at least 1")?;
        require(
            self.connections_per_address_max > 0,
            "listen.connections_per_address_max: must be at least 1",
        )?;
        require(
            self.handshakes_per_second > 0,
            "listen.handshakes_per_second: must be at least 1",
        )?;
        self.proxies().map(drop)
    }
}

impl Default for ListenConfig {
    fn default() -> Self {
        let all_interfaces = |port| SocketAddr::from(([0, 0, 0, 0], port));
        let limits = client_listener::Limits::default();
        Self {
            client: all_interfaces(7400),
            peer: all_interfaces(7401),
            operations: SocketAddr::from(([127, 0, 0, 1], 7402)),
            plain: None,
            trusted_proxies: Vec::new(),
            proxy_protocol: false,
            connections_max: limits.connections_max,
            connections_per_address_max: limits.connections_per_address_max,
            handshakes_per_second: limits.handshakes_per_second,
            balance_connections: true,
        }
    }
}

/// The addresses, zone and weight that a node announces to the cluster.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AdvertiseConfig {
    /// The `host:port` at which clients reach this node. Defaults to `listen.client`, with an IP
    /// address of this machine in place of a wildcard address.
    pub client: Option<String>,
    /// Additional DNS names for this node's client-facing certificate, such as a load balancer's.
    /// At most 6, in lower case.
    pub names: BTreeSet<String>,
    /// The `host:port` at which other nodes reach this node. Defaults to `listen.peer`, with an IP
    /// address of this machine in place of a wildcard address.
    pub peer: Option<String>,
    /// The `host:port` at which operators reach this node's operations port. Defaults to
    /// `listen.operations`, with an IP address of this machine in place of a wildcard address.
    pub operations: Option<String>,
    /// This node's failure domain, such as a rack or an availability zone. The voters of each Raft
    /// group are spread across zones.
    ///
    /// If unset, a new node has no zone, and an existing member keeps the zone that it already has.
    pub zone: Option<String>,
    /// This node's capacity relative to the other nodes (at least 1). A node with a higher weight
    /// is a voter in proportionally more shards.
    pub weight: u32,
}

impl Default for AdvertiseConfig {
    fn default() -> Self {
        let names = BTreeSet::new();
        Self { client: None, names, peer: None, operations: None, zone: None, weight: 1 }
    }
}

/// Paths of TLS certificates and keys, all in PEM format. They default to the files that the
/// cluster issues to this node, in the data directory. Nodes listed in `cluster.nodes` must provide
/// their own.
#[derive(Debug, Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TlsConfig {
    /// PEM file with the certificate of the cluster's CA, which signs every node's peer certificate
    /// and, by default, its client-facing certificate. If empty, `identity/ca.pem` in the data
    /// directory.
    pub ca_file: PathBuf,
    /// PEM file with the CA's private key. Only used with `cluster.nodes`.
    ///
    /// At bootstrap, the key is copied into the metadata group, so that more nodes can join with a
    /// token. The file is not read after that.
    pub ca_key_file: Option<PathBuf>,
    /// PEM file with the certificate chain that this node presents to clients. If empty,
    /// `identity/client.pem` in the data directory.
    pub client_certificate: PathBuf,
    /// PEM file with the private key of `client_certificate`. If empty, `identity/key.pem` in the
    /// data directory.
    pub client_key: PathBuf,
    /// PEM file with the certificate chain that this node presents to other nodes. It must name
    /// this node's id. If empty, `identity/peer.pem` in the data directory.
    pub peer_certificate: PathBuf,
    /// PEM file with the private key of `peer_certificate`. If empty, `identity/key.pem` in the
    /// data directory.
    pub peer_key: PathBuf,
}

/// Settings of the storage engine, the journal, Raft snapshots and encryption at rest.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct StorageConfig {
    /// The storage engine for applied state: `lsm` (recommended), `sled`, or `memory` (not
    /// persistent; for simulations only).
    #[serde(deserialize_with = "migration::deserialize_engine")]
    pub engine: StorageEngine,
    /// Time within which deleted and expired messages are removed from this node's journal, tables
    /// and search index, in seconds (10 to 31536000). The default is one day.
    pub erase_within_seconds: u64,
    /// Size of one journal segment file, in bytes (1 MiB to 1 GiB). Journal space is freed one
    /// segment at a time. The default is 16 MiB.
    pub segment_bytes: u64,
    /// Number of Raft log entries after which a shard takes a snapshot, so that older entries can
    /// be purged (at least 100).
    pub snapshot_entries: u64,
    /// Number of Raft log entries that a shard retains before its latest snapshot, so that lagging
    /// replicas can catch up from the log. A replica that is further behind is sent a snapshot.
    pub keep_entries: u64,
    /// Bandwidth limit for all snapshots that this node sends, in bytes per second (at least 1
    /// MiB/s). The default is 64 MiB/s, about half of a gigabit link.
    pub snapshot_bytes_per_s: u64,
    /// Size of the storage engine's cache of table blocks, in bytes (at least 1 MiB). If unset,
    /// 1/32 of the memory of the machine or its cgroup, within 16 to 64 MiB. The write buffer is at
    /// most four times as large.
    pub block_cache_bytes: Option<u64>,
    /// Approximate size of the cache of decoded conversations and users, which all shards share, in
    /// bytes (at least 1 MiB). If unset, 1/16 of the memory of the machine or its cgroup, within 32
    /// to 160 MiB.
    pub state_cache_bytes: Option<u64>,
    /// File with the 32-byte node key, which encrypts the data keys. Created on first start if
    /// missing. Defaults to `node.key` in the data directory; put it elsewhere so that a copy of
    /// that directory cannot be decrypted.
    pub node_key: Option<PathBuf>,
}

/// A storage engine for applied state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum StorageEngine {
    /// An LSM tree. The default.
    Lsm,
    /// A slower alternative, for which Synod issues the fsyncs itself.
    Sled,
    /// Keeps state in memory only. For simulations.
    Memory,
}

impl Default for StorageConfig {
    fn default() -> Self {
        Self {
            engine: StorageEngine::Lsm,
            erase_within_seconds: 24 * 60 * 60,
            segment_bytes: 16 << 20,
            snapshot_entries: 200_000,
            keep_entries: 50_000,
            // About half of a gigabit link.
            snapshot_bytes_per_s: 64 << 20,
            block_cache_bytes: None,
            state_cache_bytes: None,
            node_key: None,
        }
    }
}

impl StorageConfig {
    /// Returns `block_cache_bytes`, or its default for a process that may use `memory_bytes`.
    pub(crate) fn block_cache_size(&self, memory_bytes: u64) -> u64 {
        self.block_cache_bytes.unwrap_or((memory_bytes / 32).clamp(16 << 20, 64 << 20))
    }

    /// Returns `state_cache_bytes`, or its default for a process that may use `memory_bytes`.
    pub fn state_cache_size(&self, memory_bytes: u64) -> u64 {
        self.state_cache_bytes.unwrap_or((memory_bytes / 16).clamp(32 << 20, 160 << 20))
    }

    fn validate_caches(&self) -> Result<(), String> {
        let sizes = [("block", self.block_cache_bytes), ("state", self.state_cache_bytes)];
        sizes.into_iter().try_for_each(|(cache, bytes)| {
            require(
                bytes.is_none_or(|bytes| bytes >= CACHE_BYTES_MIN),
                format_args!("storage.{cache}_cache_bytes: must be at least {CACHE_BYTES_MIN}"),
            )
        })
    }
}

/// Storage and limits for uploaded files (assets). The limits may differ between nodes: the node
/// that receives an upload applies its own.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AssetsConfig {
    /// Object store URL under which new assets are stored: `s3://bucket/prefix`,
    /// `gs://bucket/prefix` or `az://container/prefix`. Must be the same on every node. If unset,
    /// assets are replicated on the nodes' disks. Assets that are already on nodes stay there.
    pub store: Option<String>,
    /// Maximum size of one asset, in bytes. The default is 1 GiB.
    pub bytes_max: u64,
    /// Time after which unfinished uploads and assets that were never attached to a message are
    /// deleted, in seconds. The default is one day.
    ///
    /// It is also the interval at which the node checks whether a message still refers to each
    /// asset.
    pub unsent_seconds: u64,
    /// Duration of one sweep over all of a node's assets, in seconds. A sweep restores missing
    /// replicas and deletes files that are no longer needed. The default is ten minutes.
    pub sweep_seconds: u64,
}

impl Default for AssetsConfig {
    fn default() -> Self {
        let unsent_seconds = 24 * 60 * 60;
        Self { store: None, bytes_max: 1 << 30, unsent_seconds, sweep_seconds: 600 }
    }
}

/// Full-text search of messages. May differ between nodes.
#[derive(Debug, Clone, Copy, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SearchConfig {
    /// Whether this node serves `/v1/search` and searches its replicas for other nodes. This costs
    /// nothing until somebody searches.
    pub enabled: bool,
}

impl Default for SearchConfig {
    fn default() -> Self {
        Self { enabled: true }
    }
}

/// Thread counts, and the message rate at which a busy shard is split.
#[derive(Debug, Clone, Copy, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RuntimeConfig {
    /// Number of threads that serve client and peer connections. 0 means half of the CPU cores.
    pub connection_threads: usize,
    /// Number of threads that run Raft groups; each group is pinned to one. 0 means half of the
    /// CPU cores. If this and `connection_threads` are both 1, a single thread does both jobs.
    pub raft_threads: usize,
    /// The message rate, per second, at which a shard counts as busy (at least 1).
    ///
    /// A shard that stores messages at this rate for a minute is split, provided that both halves
    /// would be busy and an idle Raft thread or node is available for the new shard.
    pub busy_messages_per_second: u32,
}

impl Default for RuntimeConfig {
    fn default() -> Self {
        Self { connection_threads: 0, raft_threads: 0, busy_messages_per_second: 4000 }
    }
}

impl RuntimeConfig {
    /// Returns the number of threads that serve connections, at least 1.
    pub fn connection_thread_count(&self) -> usize {
        or_half_of_the_cores(self.connection_threads)
    }

    /// Returns the number of threads that run Raft groups, at least 1.
    pub fn raft_thread_count(&self) -> usize {
        or_half_of_the_cores(self.raft_threads)
    }
}

/// Returns `configured`, or half of the CPU cores if it is 0.
///
/// The connection threads and the Raft threads each default to half, because more threads than
/// cores only add context switches (decision 0008).
fn or_half_of_the_cores(configured: usize) -> usize {
    match configured {
        0 => std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1)),
        threads => threads,
    }
}

/// Log level and format.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// A log filter in `tracing` syntax, such as `info` or `info,session=debug`. The default
    /// hides the Raft library's repeated warnings about unreachable nodes. Can be reloaded without
    /// a restart.
    pub filter: String,
    /// Whether to write logs as JSON lines instead of text.
    pub json: bool,
}

/// The default log filter hides openraft's warnings.
///
/// openraft warns about every RPC to an unreachable node, twenty times per second per group. The
/// peer transport already logs once that the node is unreachable.
const DEFAULT_LOG_FILTER: &str = "info,openraft=error";

impl Default for LogConfig {
    fn default() -> Self {
        Self { filter: DEFAULT_LOG_FILTER.to_owned(), json: false }
    }
}

/// Fault injection, for demos and tests.
#[derive(Debug, Clone, Copy, Default, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct FaultsConfig {
    /// Whether the operations port serves `POST /fault`, which injects faults. Leave it off in
    /// production.
    pub enabled: bool,
}

/// Maximum number of shards at bootstrap. Each shard costs every replica some work even when idle.
pub const SHARDS_MAX: u32 = 256;
/// Minimum journal segment size. With smaller segments, the cost of starting new segment files
/// would dominate.
const SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// Maximum journal segment size. Space is freed one segment at a time, so with larger segments,
/// purging would free it in steps that are too large.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// Minimum number of entries between snapshots. Snapshots must not be too frequent, because each
/// one flushes the tables, which all shards of a node share.
const SNAPSHOT_ENTRIES_MIN: u64 = 100;
/// Minimum snapshot bandwidth, in bytes per second. A 1 MiB chunk must arrive well before the
/// receiver times out.
const SNAPSHOT_BYTES_PER_S_MIN: u64 = 1 << 20;

/// Minimum size of a cache, in bytes. A smaller value was probably meant in another unit.
const CACHE_BYTES_MIN: u64 = 1 << 20;

/// Maximum number of addresses in `peers`. The list is kept short, because each address can add a
/// second to every attempt to locate a node.
const PEERS_MAX: usize = 8;

/// Maximum number of names in `advertise.names`. A joining node may request a certificate for eight
/// names. Its host name and its IP address take two of those, which leaves six.
const ADVERTISED_NAMES_MAX: usize = 6;

const _: () = assert!(SEGMENT_BYTES_MIN < SEGMENT_BYTES_MAX);

fn default_data_dir() -> PathBuf {
    PathBuf::from("/var/lib/synod")
}

/// An error from loading a configuration file.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read configuration file {}: {source}", path.display())]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file has a syntax error, an unknown key or an invalid value.
    #[error("{}: {problem}", path.display())]
    Invalid {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong, where, and how to fix it.
        problem: String,
    },
}

impl Config {
    /// Reads the file at `path`, applies this process's [`Overrides`], and validates the result.
    /// Relative paths are resolved against the file's directory.
    ///
    /// # Errors
    /// If the file cannot be read or parsed, or has an unknown key or an invalid value.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path)
            .map_err(|source| ConfigError::Unreadable { path: path.to_owned(), source })?;
        let base = path.parent().unwrap_or(Path::new("."));
        Overrides::from_environment()
            .and_then(|overrides| Self::parse_with(&text, base, &overrides))
            .map_err(|problem| ConfigError::Invalid { path: path.to_owned(), problem })
    }

    /// Parses and validates `text`. Relative paths are resolved against `base`.
    ///
    /// # Errors
    /// A message that says what is wrong and how to fix it.
    pub fn parse(text: &str, base: &Path) -> Result<Self, String> {
        Self::parse_with(text, base, &Overrides::default())
    }

    fn parse_with(text: &str, base: &Path, overrides: &Overrides) -> Result<Self, String> {
        let text = &migration::rename_keys(text);
        // Also parse the file's text alone, without the overrides from environment variables. Only
        // an error from this parse has a line number.
        let from_file = toml::from_str::<Self>(text).map_err(|error| suggest::format_error(&error));
        let mut config = match text.parse::<toml::Table>() {
            Ok(mut merged) if !overrides.is_empty() => {
                overrides.apply(&mut merged);
                merged.try_into().map_err(|error: toml::de::Error| {
                    let merged =
                        format!("with {}: {}", overrides.names(), error.to_string().trim_end());
                    from_file.err().filter(|it| it.contains(error.message())).unwrap_or(merged)
                })?
            }
            _ => from_file?,
        };
        config.resolve_paths(base);
        config.validate().map_err(|error| overrides.attribute(error))?;
        Ok(config)
    }

    /// Returns whether the initial nodes are listed in `cluster.nodes`, rather than joining with a
    /// token.
    #[must_use]
    pub fn is_static_cluster(&self) -> bool {
        !self.cluster.nodes.is_empty()
    }

    fn resolve_paths(&mut self, base: &Path) {
        self.data = base.join(&self.data);
        let defaults = IdentityPaths::in_data_dir(&self.data);
        let tls = &mut self.tls;
        for (file, defaults) in [
            (&mut tls.ca_file, defaults.ca),
            (&mut tls.client_certificate, defaults.client_certificate),
            (&mut tls.client_key, defaults.key.clone()),
            (&mut tls.peer_certificate, defaults.peer_certificate),
            (&mut tls.peer_key, defaults.key),
        ] {
            *file = if file.as_os_str().is_empty() { defaults } else { base.join(&*file) };
        }
        let others = self.storage.node_key.as_mut().into_iter().chain(self.auth.paths_mut());
        let others = others.chain(self.tls.ca_key_file.as_mut());
        let others = others.chain(self.acme.ca_file.as_mut());
        let others = others.chain(self.telemetry.ca_file.as_mut());
        let others = others.chain(self.push.paths_mut()).chain(self.backup.paths_mut());
        for file in others.chain(self.object_store.paths_mut()) {
            *file = base.join(&*file);
        }
    }

    fn validate(&self) -> Result<(), String> {
        self.acme.validate()?;
        self.auth.validate()?;
        self.limits.validate()?;
        self.listen.validate()?;
        self.storage.validate_caches()?;
        require(
            self.runtime.busy_messages_per_second > 0,
            "runtime.busy_messages_per_second: must be at least 1",
        )?;
        self.push.validate()?;
        self.telemetry.validate()?;
        self.backup.validate()?;
        self.cluster.validate(self.node)?;
        require(
            self.peers.len() <= PEERS_MAX && self.peers.iter().all(|peer| peer.contains(':')),
            format_args!("peers: must list at most {PEERS_MAX} addresses, each as `host:port`"),
        )?;
        let names = &self.advertise.names;
        require(
            names.len() <= ADVERTISED_NAMES_MAX && names.iter().all(|name| acme::is_dns_name(name)),
            format_args!(
                "advertise.names: must list at most {ADVERTISED_NAMES_MAX} DNS names, in \
                 lower case"
            ),
        )?;
        require(
            self.advertise.zone.as_deref().is_none_or(cluster_config::is_valid_name),
            "advertise.zone: must be a short name without control characters",
        )?;
        let AdvertiseConfig { client, peer, operations, .. } = &self.advertise;
        for (key, address) in [("client", client), ("peer", peer), ("operations", operations)] {
            require(
                address.as_deref().is_none_or(|address| {
                    cluster_config::is_valid_address(address)
                        && !address.contains(char::is_whitespace)
                }),
                format_args!("advertise.{key}: must be `host:port`"),
            )?;
        }
        require(self.advertise.weight >= 1, "advertise.weight: must be at least 1")?;
        require(
            (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&self.storage.segment_bytes),
            format_args!(
                "storage.segment_bytes: must be between {SEGMENT_BYTES_MIN} and \
                 {SEGMENT_BYTES_MAX}"
            ),
        )?;
        require(
            (10..=365 * 24 * 60 * 60).contains(&self.storage.erase_within_seconds),
            "storage.erase_within_seconds: must be between 10 and 31536000",
        )?;
        require(
            self.storage.snapshot_entries >= SNAPSHOT_ENTRIES_MIN,
            format_args!("storage.snapshot_entries: must be at least {SNAPSHOT_ENTRIES_MIN}"),
        )?;
        require(
            self.storage.snapshot_bytes_per_s >= SNAPSHOT_BYTES_PER_S_MIN,
            format_args!(
                "storage.snapshot_bytes_per_s: must be at least {SNAPSHOT_BYTES_PER_S_MIN}"
            ),
        )?;
        if let Some(url) = &self.assets.store {
            objects::validate_store_url(url)
                .map_err(|problem| format!("assets.store: {problem}"))?;
        }
        require(self.assets.bytes_max > 0, "assets.bytes_max: must be at least 1")?;
        require(self.assets.unsent_seconds > 0, "assets.unsent_seconds: must be at least 1")?;
        require(self.assets.sweep_seconds > 0, "assets.sweep_seconds: must be at least 1")?;
        require(
            self.listen.plain.is_none_or(|plain| plain.ip().is_loopback()),
            "listen.plain: must be a loopback address, because it serves plain HTTP",
        )
    }
}

fn require(condition: bool, problem: impl fmt::Display) -> Result<(), String> {
    if condition { Ok(()) } else { Err(problem.to_string()) }
}

#[cfg(test)]
mod tests;
