//! The cluster and the clients with which features are tested (`docs/testing.md`).
//!
//! A [`Cluster`] has two backends. In a test that is marked with [`cluster_test`], the nodes are
//! async tasks on a paused clock, with disks and a network in memory. In any other test they are
//! processes of the real binary. [`RestClient`], [`ExternalClient`] and [`ChatConnection`] use only
//! the public API, work with both backends, and repeat a request only if the test asks for it.

pub mod authorisation;
pub mod backups;
mod binary_client;
mod certificates;
mod chat_connection;
mod cluster;
mod device_config;
pub mod encrypted_bodies;
mod external_client;
pub mod http;
mod http_2;
mod mock_server;
pub mod net;
mod placement;
mod raw_socket;
mod rest_client;
mod time;
pub mod tls;
pub mod token_issuer;

pub use binary_client::BinaryClient;
pub use certificates::TestCa;
pub use chat_connection::{ChatConnection, payload_items, with_timeout};
pub use cluster::{Cluster, ClusterBuilder, VirtualNode};
pub use device_config::DeviceConfig;
pub use external_client::{ExternalClient, PASSWORD, expect_problem};
pub use harness::{SmallDisk, mls_framing, ports};
pub use mock_server::{MockReply, MockServer, RecordedRequest};
pub use placement::name_in;
pub use raw_socket::RawSocket;
pub use rest_client::{RestClient, str_field};
pub use test_macros::cluster_test;
pub use time::{advance, holds_after, now_ms, run, run_with_seed, wait_until};
pub use token_issuer::jwt;
