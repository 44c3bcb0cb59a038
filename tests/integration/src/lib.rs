//! Integration test harness: complete clusters in one process, on real sockets and disks.
//!
//! [`Cluster`] runs nodes as tasks of the test, each with its own directory, certificates and
//! ports. Its only faults are clean restarts and network partitions; tests that kill real processes
//! are in `cli/tests`. [`ExternalClient`] and [`ChatConnection`] are a client written against the
//! public API only.

mod certificates;
mod chat_connection;
mod cluster;
mod device_config;
pub mod http;
mod http_2;
mod shared_cluster;
mod smoke;
pub mod tls;

pub use certificates::TestCa;
pub use chat_connection::{ChatConnection, payload_items, with_timeout};
pub use cluster::{Cluster, ClusterOptions};
pub use device_config::DeviceConfig;
pub use harness::{SmallDisk, mls_framing, ports};
pub use shared_cluster::SharedCluster;
pub use smoke::{ExternalClient, PASSWORD, expect_problem};
