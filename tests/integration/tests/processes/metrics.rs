//! Tests of the metrics endpoint: every metric has a description, the number of series is bounded,
//! and no label contains a user name.

use std::collections::{BTreeMap, BTreeSet};

use tests::Cluster;

/// The maximum number of series that a node may export. More would burden scrapes and the
/// monitoring system.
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
    let cluster = Cluster::builder().nodes(3).start().await;
    let names: Vec<String> = (0..USERS).map(|n| format!("person-{n}-of-metrics")).collect();
    let mut users = Vec::new();
    for (n, name) in names.iter().enumerate() {
        let node = n as u64 % 3 + 1;
        users.push(cluster.create_user(node, name).await);
    }
    let mut sender = users[0].open_chat().await;
    let mut receiver = users[1].open_chat().await;
    for n in 0..MESSAGES {
        sender.send_text_ok(&names[1], &format!("m{n}"), "hello").await;
    }
    receiver.next_messages(MESSAGES).await;
    let operator_page = cluster.operator().await.get("/v1/cluster/metrics").await;
    let operator_page = operator_page.as_str().expect("text");
    assert_described_bounded_and_anonymous(operator_page, &names);
    assert!(series_value(operator_page, "synod_ack_seconds_count") > 0.0, "recorded metrics too");
    // A health check makes one node send a typed request to the other nodes, so that such requests
    // show up in the metrics.
    cluster.operator().await.get("/v1/cluster/health").await;
    let mut pages = String::new();
    for node in cluster.node_ids() {
        let page = cluster.metrics(node).await;
        assert_described_bounded_and_anonymous(&page, &names);
        assert!((series_value(&page, "synod_ready") - 1.0).abs() < f64::EPSILON);
        pages += &page;
    }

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
        "synod_peer_requests_total{kind=\"raft_append_entries\"}",
        "synod_peer_requests_total{kind=\"propose\"}",
        "synod_peer_requests_total{kind=\"node_report\"}",
    ] {
        let value = series_value(&pages, counter);
        assert!(value > 0.0, "{counter} is {value}");
    }
}

fn assert_described_bounded_and_anonymous(text: &str, names: &[String]) {
    let help_name = |line: &'_ str| line.split(' ').nth(2).map(str::to_owned);
    let described: BTreeSet<String> =
        text.lines().filter(|line| line.starts_with("# HELP ")).filter_map(help_name).collect();
    let types: BTreeMap<&str, &str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    let mut count = 0;
    for (series, value) in parse_samples(text) {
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
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_acme_certificate_is_reported_as_expired() {
    let unreachable_acme =
        "[acme]\nnames = [\"chat.example.org\"]\ndirectory = \"https://127.0.0.1:1/dir\"\n";
    let cluster = Cluster::builder().nodes(1).config(unreachable_acme).start().await;
    let expiry = "synod_certificate_expires_timestamp_seconds{certificate=\"public\"}";
    assert!(series_value(&cluster.metrics(1).await, expiry).abs() < f64::EPSILON);
}

/// Returns the value of a series. If `text` contains the metrics pages of several nodes, returns
/// the sum of their values.
fn series_value(text: &str, name: &str) -> f64 {
    let samples = parse_samples(text).filter(|(series, _)| *series == name);
    let values: Vec<f64> = samples.map(|(_, value)| value.parse().expect("a number")).collect();
    assert!(!values.is_empty(), "{name} is missing from:\n{text}");
    values.iter().sum()
}
