//! Receipts on the shipped defaults: those of many connections share few log commands.

use serde_json::Value;

use crate::api::start_default_cluster;
use crate::synod::{TestHome, http_request, stderr, stdout};

#[test]
fn the_receipts_of_a_group_share_commands() {
    let home = TestHome::new();
    let (cluster, _) = start_default_cluster::<1>(&home);
    let metric = |name: &str| -> u64 {
        let page = http_request(cluster.nodes[0].operations, "GET", "/metrics");
        page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).expect(name)
    };
    let load = "--members 30 --rate 2 --duration 3s --warmup 0s --confirm --json";
    let arguments = ["bench", "fanout", "--ctx", "synod"].into_iter().chain(load.split(' '));
    let output = home.run(&Vec::from_iter(arguments));
    assert!(output.status.success(), "{}", stderr(&output));
    let measured: Value = serde_json::from_str(&stdout(&output)).expect("one object");
    let receipts = metric("synod_receipts_total");
    let commands = metric("synod_receipt_commands_total");
    assert!(receipts >= 30 && commands * 5 <= receipts, "{commands} for {receipts}: {measured}");
}
