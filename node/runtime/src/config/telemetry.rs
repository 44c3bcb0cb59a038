//! The `[telemetry]` section: export of traces.

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use transport::outgoing;

use super::require;

/// Export of message traces to an OpenTelemetry collector. Metrics are not exported; scrape them
/// from `/metrics`.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TelemetryConfig {
    /// The URL of a collector that accepts OTLP over HTTP, such as `http://127.0.0.1:4318`. If
    /// unset, no traces are exported.
    pub endpoint: Option<String>,
    /// The sampling ratio: one in this many messages is traced (at least 1). All nodes sample the
    /// same messages. The default traces 1%.
    pub sample_one_in: u64,
    /// PEM file with the CA certificates used to verify the collector. Defaults to the system's
    /// trust store.
    pub ca_file: Option<PathBuf>,
}

impl Default for TelemetryConfig {
    fn default() -> Self {
        Self { endpoint: None, sample_one_in: 100, ca_file: None }
    }
}

impl TelemetryConfig {
    pub(super) fn validate(&self) -> Result<(), String> {
        if let Some(endpoint) = &self.endpoint {
            let checked = outgoing::check_url(endpoint, true, true);
            checked.map_err(|error| format!("telemetry.endpoint: {error}"))?;
        }
        require(self.sample_one_in > 0, "telemetry.sample_one_in: must be at least 1")
    }
}
