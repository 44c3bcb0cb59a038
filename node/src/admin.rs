//! Interfaces for operators: the cluster API, the operations port, health monitoring and trace
//! export.

pub(crate) mod cluster_api;
pub(crate) mod monitor;
pub(crate) mod operations;
pub(crate) mod readiness;
pub(crate) mod telemetry;
