//! Interfaces for operators: the cluster API, the operations port, health monitoring and trace
//! export.
//!
//! An operator needs to change the cluster as a whole, and to inspect a single node even when the
//! cluster has no quorum. There is one interface for each need:
//!
//! * `cluster_api` is `/v1/cluster` on every node's client listener: nodes, placement, keys,
//!   backups and the audit log. The admin API, `/v1/admin`, is in the `api` crate.
//! * `operations` is a plain HTTP port, on loopback by default, for this node's metrics, probes,
//!   status, reload and drain. `readiness` also serves `/readyz` on the client port.
//!
//! `monitor` measures quorum loss, round trips and disk usage. `telemetry` exports message traces
//! to an OpenTelemetry collector.
//!
//! # One cluster change
//!
//! 1. An operator sends a request to any node, with a token whose hash is in the cluster config. A
//!    joining node presents a secret instead (`join` in `cluster_api/admission.rs`).
//! 2. The handler proposes a command to the metadata group.
//! 3. `cluster-config` validates and applies it, and yields a record for the audit log.
//! 4. The config now holds the desired state, and the `control` crate moves the cluster towards it.
//!
//! # Invariants
//!
//! * Every change to the cluster config is audited, except reports of shard sizes (decision 0072).
//! * The cluster API accepts no user tokens. On the operations port, every route outside
//!   `OPEN_PATHS` needs a credential.
//! * No metric label holds a user, device, conversation or address, and no trace holds content.
//! * Nothing waits for the trace collector.
//!
//! Add a cluster route to `routes` in `cluster_api.rs` and list its handler in
//! `cluster_api/openapi.rs`. List a new metric in `operations/metrics/list.rs`, which a test
//! compares with the source code.

pub mod cluster_api;
pub mod monitor;
pub mod operations;
pub mod readiness;
pub mod telemetry;
