//! Latency histograms, error counts and the measurement window of a benchmark.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Value, json};
use tokio::time::Instant;

/// Upper bound of the histograms (two minutes). Longer latencies are clamped to it.
const LATENCY_MAX_US: u64 = 120_000_000;

/// Latencies in microseconds, to three significant digits.
pub(super) struct LatencyHistogram(Histogram<u64>);

impl LatencyHistogram {
    pub(super) fn new() -> LatencyHistogram {
        LatencyHistogram(
            Histogram::new_with_bounds(1, LATENCY_MAX_US, 3).expect("valid histogram bounds"),
        )
    }

    pub(super) fn record(&mut self, latency: Duration) {
        self.0.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).max(1));
    }

    pub(super) fn merge(&mut self, other: &LatencyHistogram) {
        self.0.add(&other.0).expect("all histograms have the same bounds");
    }

    pub(super) fn count(&self) -> u64 {
        self.0.len()
    }

    fn quantile_ms(&self, quantile: f64) -> f64 {
        #[expect(clippy::cast_precision_loss, reason = "two minutes in microseconds fit in an f64")]
        let ms = self.0.value_at_quantile(quantile) as f64 / 1000.0;
        ms
    }

    pub(super) fn to_json(&self) -> Value {
        json!({ "p50": self.quantile_ms(0.5), "p99": self.quantile_ms(0.99), "p999": self.quantile_ms(0.999) })
    }

    pub(super) fn summary(&self) -> String {
        if self.count() == 0 {
            return "none".to_owned();
        }
        let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|q| self.quantile_ms(q));
        format!("p50 {p50:.2} ms   p99 {p99:.2} ms   p99.9 {p999:.2} ms")
    }
}

/// The measurement interval, which follows the warm-up.
#[derive(Debug, Clone, Copy)]
pub(super) struct MeasurementWindow {
    pub(super) start: Instant,
    pub(super) end: Instant,
}

impl MeasurementWindow {
    pub(super) fn starting_in(warmup: Duration, duration: Duration) -> MeasurementWindow {
        let start = Instant::now() + warmup;
        MeasurementWindow { start, end: start + duration }
    }

    pub(super) fn contains(&self, at: Instant) -> bool {
        self.start <= at && at < self.end
    }

    pub(super) fn seconds(&self) -> f64 {
        (self.end - self.start).as_secs_f64()
    }
}

/// Statistics of one worker thread, or of all threads merged.
pub(super) struct BenchStats {
    pub(super) acks: LatencyHistogram,
    pub(super) deliveries: LatencyHistogram,
    /// Latency until the last member received a message. Only the fan-out benchmark records it.
    pub(super) last_arrivals: LatencyHistogram,
    /// The number of sends within the measurement window that a node refused because of a rate
    /// limit or overload, and for which it said when to retry.
    pub(super) refused: u64,
    /// Other error responses, lost connections and sends that never got a response.
    pub(super) errors: u64,
    /// The text of one of those errors.
    pub(super) sample_error: Option<String>,
}

impl BenchStats {
    pub(super) fn new() -> BenchStats {
        BenchStats {
            acks: LatencyHistogram::new(),
            deliveries: LatencyHistogram::new(),
            last_arrivals: LatencyHistogram::new(),
            refused: 0,
            errors: 0,
            sample_error: None,
        }
    }

    pub(super) fn record_error(&mut self, message: String) {
        self.errors += 1;
        self.sample_error = Some(message);
    }

    pub(super) fn merge(&mut self, other: &BenchStats) {
        self.acks.merge(&other.acks);
        self.deliveries.merge(&other.deliveries);
        self.last_arrivals.merge(&other.last_arrivals);
        self.refused += other.refused;
        self.errors += other.errors;
        self.sample_error = self.sample_error.take().or_else(|| other.sample_error.clone());
    }
}

#[expect(clippy::cast_precision_loss, reason = "benchmark counts fit in an f64")]
pub(super) fn count_to_f64(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_in_milliseconds_and_histograms_merge() {
        let mut a = LatencyHistogram::new();
        let mut b = LatencyHistogram::new();
        for n in 1..=500 {
            a.record(Duration::from_micros(n * 10));
            b.record(Duration::from_micros(5000 + n * 10));
        }
        a.merge(&b);
        assert_eq!(a.count(), 1000);
        let quantiles = a.to_json();
        let close =
            |name: &str, ms: f64| (quantiles[name].as_f64().expect("a number") - ms).abs() < 0.1;
        assert!(close("p50", 5.0) && close("p99", 9.9), "{quantiles}");
        a.record(Duration::from_secs(3600));
        assert_eq!(a.count(), 1001, "a latency beyond the range is still counted");
    }
}
