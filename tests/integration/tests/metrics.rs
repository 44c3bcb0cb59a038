//! Tests of the metrics endpoint: every metric has a description, the number of series is bounded,
//! and no label contains a user name.

use std::collections::{BTreeMap, BTreeSet};

use tests::{Cluster, ClusterOptions, ExternalClient};

/// More series would burden scrapes and the monitoring system.
const SERIES_MAX: usize = 5_000;
/// Enough users to notice if their names end up in labels.
const USERS: usize = 8;
const MESSAGES: usize = 20;

/// Returns each sample as its series (the name with labels) and its value.
fn parse_samples(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let values = text.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    values.map(|line| line.rsplit_once(' ').expect("a sample has a name and a value"))
}

/// Returns the metric name of a series, without labels or histogram suffixes.
fn metric_name<'a>(series: &'a str, types: &BTreeMap<&str, &str>) -> &'a str {
    let name = series.split('{').next().unwrap_or(series);
    let base = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
    base.filter(|base| types.get(base) == Some(&"histogram")).unwrap_or(name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_are_described_bounded_and_free_of_user_names() {
    let cluster = Cluster::start(ClusterOptions::default()).await;
    let names: Vec<String> = (0..USERS).map(|n| format!("person-{n}-of-metrics")).collect();
    let mut users = Vec::new();
    for (n, name) in names.iter().enumerate() {
        let node = n as u64 % 3 + 1;
        users.push(ExternalClient::register(cluster.plain_address(node), name).await);
    }
    let mut sender = users[0].open_chat().await;
    let mut receiver = users[1].open_chat().await;
    for n in 0..MESSAGES {
        sender.send_text_ok(&names[1], &format!("m{n}"), "hello").await;
    }
    receiver.next_messages(MESSAGES).await;
    let text = cluster.metrics(1).await;

    let help_name = |line: &'_ str| line.split(' ').nth(2).map(str::to_owned);
    let described: BTreeSet<String> =
        text.lines().filter(|line| line.starts_with("# HELP ")).filter_map(help_name).collect();
    let types: BTreeMap<&str, &str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    let mut count = 0;
    for (series, value) in parse_samples(&text) {
        count += 1;
        let metric = metric_name(series, &types);
        assert!(types.contains_key(metric), "{series} has a TYPE line");
        assert!(described.contains(metric), "{series} has a HELP line");
        value.parse::<f64>().expect("a number");
        assert!(
            names.iter().all(|name| !series.contains(name.as_str())),
            "{series} contains a user name"
        );
    }
    assert!(count <= SERIES_MAX, "{count} series");
    for counter in [
        "synod_messages_sent_total",
        "synod_sends_total{outcome=\"accepted\"}",
        "synod_messages_delivered_total",
        "synod_ack_seconds_count",
        "raft_commit_seconds_count",
        "synod_disk_sync_seconds_count",
        "synod_journal_bytes_total",
        "synod_fanout_events_total{kind=\"message\"}",
        "synod_requests_total{route=\"POST /v1/users\",status=\"2xx\"}",
        "raft_leader_changes_total",
    ] {
        let value = series_value(&text, counter);
        assert!(value > 0.0, "{counter} is {value}");
    }
    assert!((series_value(&text, "synod_ready") - 1.0).abs() < f64::EPSILON);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_acme_certificate_is_reported_as_expired() {
    let unreachable_acme =
        "[acme]\nnames = [\"chat.example.org\"]\ndirectory = \"https://127.0.0.1:1/dir\"\n";
    let options = ClusterOptions { nodes: 1, ..ClusterOptions::default() };
    let cluster = Cluster::start_named("test", options, unreachable_acme).await;
    let expiry = "synod_certificate_expires_timestamp_seconds{certificate=\"public\"}";
    assert!(series_value(&cluster.metrics(1).await, expiry).abs() < f64::EPSILON);
    cluster.stop().await;
}

fn series_value(text: &str, name: &str) -> f64 {
    let found = parse_samples(text).find(|(series, _)| *series == name);
    let (_, value) = found.unwrap_or_else(|| panic!("{name} is missing from:\n{text}"));
    value.parse().expect("a number")
}
