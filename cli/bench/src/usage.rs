//! Measures the cost of a load: the CPU time of the servers and of the load generator during the
//! measurement window, and the nodes' backlog of background work when the window ends.

use common::operations::{self, REQUEST_TIMEOUT};
use common::scrape::Scrape;
use futures::future::join_all;
use serde_json::Value;
use synod_client::AdminClient;
use tokio::time::{sleep_until, timeout};

use super::{stats::MeasurementWindow, target::TargetCluster};

/// The names of the gauges that report a node's backlog of background work, without their prefix
/// `synod_`.
const BACKLOG_GAUGES: [&str; 3] =
    ["push_backlog", "retention_lag_seconds", "log_archive_lag_entries"];

pub(super) struct Usage {
    /// CPU seconds of all servers.
    pub(super) server_cpu: Option<f64>,
    /// CPU seconds of this process.
    pub(super) client_cpu: Option<f64>,
    pub(super) backlog: Backlog,
}

impl Usage {
    /// Waits until `window` has ended, and returns what was used during it.
    ///
    /// Prints one line when the measurement starts and one when it ends. `cargo xtask perf` reads
    /// its own counters when it sees these lines.
    pub(super) async fn observe(target: &TargetCluster, window: MeasurementWindow) -> Usage {
        sleep_until(window.start).await;
        eprintln!("measurement started");
        let client_before = own_cpu_seconds();
        let before = scrape_all(target).await;
        sleep_until(window.end).await;
        eprintln!("measurement ended");
        let client_after = own_cpu_seconds();
        let after = scrape_all(target).await;
        let increase = |before: Option<f64>, after: Option<f64>| Some(after? - before?);
        let backlog = if target.operations.is_empty() {
            Backlog::of(&scrape_as_operator(target).await.unwrap_or_default())
        } else {
            Backlog::of(&after)
        };
        Usage {
            server_cpu: increase(cpu_seconds(&before), cpu_seconds(&after)),
            client_cpu: increase(client_before, client_after),
            backlog,
        }
    }
}

/// Returns the metrics of all nodes. Returns an empty list if any operations port does not respond.
async fn scrape_all(target: &TargetCluster) -> Vec<Scrape> {
    let texts = target.operations.iter().map(|port| operations::fetch_text(port, "/metrics"));
    let texts = join_all(texts).await.into_iter();
    let scrapes: Option<_> = texts.map(|text| Some(Scrape::parse(&text.ok()?))).collect();
    scrapes.unwrap_or_default()
}

/// Fetches the metrics of the nodes that receive the load, through their client ports. Returns
/// `None` if the benchmark has no operator's token, or if a node does not respond.
async fn scrape_as_operator(target: &TargetCluster) -> Option<Vec<Scrape>> {
    let admin = AdminClient::new(&target.config, Some(target.admin_token.clone()?)).ok()?;
    let nodes: Vec<_> = admin.nodes().iter().map(|node| admin.for_node(*node)).collect();
    let texts = join_all(nodes.iter().map(|node| node.fetch_text(&["metrics"])));
    let texts = timeout(REQUEST_TIMEOUT, texts).await.ok()?;
    texts.into_iter().map(|text| Some(Scrape::parse(&text.ok()?))).collect()
}

fn cpu_seconds(nodes: &[Scrape]) -> Option<f64> {
    let total: Option<f64> = nodes.iter().map(|node| node.sum("process_cpu_seconds_total")).sum();
    total.filter(|_| !nodes.is_empty())
}

/// The name of each backlog gauge, with the gauge's highest value on any node. The value is `None`
/// if no node reports that gauge.
pub(super) struct Backlog([(&'static str, Option<f64>); 3]);

impl Backlog {
    fn of(nodes: &[Scrape]) -> Backlog {
        Backlog(BACKLOG_GAUGES.map(|name| {
            let gauge = format!("synod_{name}");
            (name, nodes.iter().filter_map(|node| node.sum(&gauge)).reduce(f64::max))
        }))
    }

    pub(super) fn to_json(&self) -> Value {
        self.0.into_iter().collect()
    }

    pub(super) fn summary(&self) -> String {
        let describe = |(name, value): (&str, Option<f64>)| match value {
            Some(value) => format!("{name} {value:.1}"),
            None => format!("{name} unknown"),
        };
        self.0.map(describe).join("   ")
    }
}

/// Returns the CPU seconds that this process has used, or `None` if `/proc` does not report them.
fn own_cpu_seconds() -> Option<f64> {
    /// `USER_HZ`, which is 100 on Linux.
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn backlog_is_the_maximum_over_nodes_and_unknown_without_a_gauge() {
        let nodes = [
            "synod_retention_lag_seconds 3\n",
            "synod_retention_lag_seconds 1\nsynod_push_backlog 0\n",
        ];
        let expected = json!({
            "push_backlog": 0.0,
            "retention_lag_seconds": 3.0,
            "log_archive_lag_entries": null,
        });
        assert_eq!(Backlog::of(&nodes.map(Scrape::parse)).to_json(), expected);
    }
}
