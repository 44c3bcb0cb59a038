//! The process-wide Prometheus recorder and its upkeep task.

pub(super) mod list;

use std::sync::OnceLock;
use std::time::Duration;

use metrics::Unit;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use proto::ProblemCode;
use tokio_util::sync::CancellationToken;

use list::{Metric, MetricKind};

/// Buckets of the histograms whose names end in `_seconds`. They range from a local disk write to
/// the longest timeout.
const SECONDS_BUCKETS: [f64; 16] = [
    0.0001, 0.000_25, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];
/// The buckets of the histograms that count things. They range from 1 up to the size limits of a
/// log entry and of a batch.
const COUNT_BUCKETS: [f64; 7] = [1.0, 4.0, 16.0, 64.0, 256.0, 1024.0, 4096.0];
/// How often unscraped samples are folded into their histograms, so that they do not accumulate.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The recorder of this process, installed on first use.
static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();

/// A handle to the recorder that `/metrics` renders.
#[derive(Clone)]
pub struct MetricsHandle(PrometheusHandle);

impl MetricsHandle {
    /// Installs the global recorder. Call this before recording anything: a metric handle created
    /// earlier is a permanent no-op.
    pub fn install() -> Self {
        let handle = RECORDER.get_or_init(|| {
            let recorder = build_recorder();
            let handle = recorder.handle();
            if metrics::set_global_recorder(recorder).is_err() {
                tracing::debug!("another metrics recorder is installed already");
            }
            handle
        });
        Self(handle.clone())
    }

    /// Creates a recorder without installing it, for a node that shares its process with others.
    pub fn detached() -> Self {
        Self(build_recorder().handle())
    }

    pub(crate) fn render(&self) -> String {
        self.0.render()
    }
}

fn build_recorder() -> metrics_exporter_prometheus::PrometheusRecorder {
    let seconds_suffix = Matcher::Suffix("_seconds".to_owned());
    let recorder = PrometheusBuilder::new()
        .set_buckets(&COUNT_BUCKETS)
        .and_then(|builder| builder.set_buckets_for_metric(seconds_suffix, &SECONDS_BUCKETS))
        .expect("the buckets are not empty")
        .build_recorder();
    metrics::with_local_recorder(&recorder, || {
        describe_all();
        init_alert_counters();
    });
    recorder
}

/// Registers the help text of every metric.
fn describe_all() {
    for Metric { name, kind, help, .. } in list::all() {
        match kind {
            MetricKind::Counter => metrics::describe_counter!(*name, Unit::Count, *help),
            MetricKind::Gauge => metrics::describe_gauge!(*name, Unit::Count, *help),
            MetricKind::Histogram => metrics::describe_histogram!(*name, Unit::Count, *help),
        }
    }
}

/// Initializes to 0 the counters that alerts watch with `increase()`. If such a counter first
/// appeared with a non-zero value, Prometheus would see no increase.
fn init_alert_counters() {
    metrics::counter!("synod_scrub_corruptions_total").increment(0);
    metrics::counter!("synod_tables_damaged_files_total").increment(0);
    metrics::counter!("synod_asset_repairs_total", "repaired" => "no").increment(0);
    metrics::counter!("synod_log_lines_dropped_total").increment(0);
    let internal = ProblemCode::Internal.as_str();
    metrics::counter!("synod_request_errors_total", "code" => internal).increment(0);
    for kind in ["webhook", "webpush", "apns", "fcm"] {
        metrics::counter!("synod_push_dead_letters_total", "kind" => kind).increment(0);
    }
}

/// Periodically folds samples into their histograms until `stop` is cancelled.
pub async fn run_upkeep(metrics: MetricsHandle, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(UPKEEP_INTERVAL)).await.is_some() {
        metrics.0.run_upkeep();
    }
}
