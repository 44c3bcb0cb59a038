//! Tests nodes that know each other by host name while DNS is down.

use std::fs;

use serde_json::Value;

use crate::api::is_ready;
use crate::incidents::build_preload_library;
use crate::node_clients::{TestCluster, TestNode};
use crate::synod::{TestHome, eventually, stdout};

#[test]
fn nodes_that_restart_while_dns_is_down_find_each_other() {
    let home = TestHome::new();
    let outage = home.dir.path().join("dns-outage");
    let environment = [
        ("LD_PRELOAD", build_preload_library(&home, "name_server")),
        ("DNS_OUTAGE_FILE", outage.clone()),
    ];
    let prepare = |number| {
        let mut node = TestNode::prepare(&home, number);
        let config = fs::read_to_string(node.config_path()).expect("readable");
        let advertise = format!("[advertise]\npeer = \"n{number}.test:{}\"\n", node.peer.port());
        fs::write(node.config_path(), config + &advertise).expect("writable");
        node.environment = environment.to_vec();
        node
    };
    let mut cluster = TestCluster::bootstrap(&home, prepare(1), 2);
    cluster.join_all([2, 3].map(prepare));
    cluster.wait_for_voters(4);
    for node in &cluster.nodes {
        eventually("the node has saved the IP addresses of both peers", || {
            let saved = fs::read_to_string(node.data.join("peers")).unwrap_or_default();
            saved.matches(" 127.0.0.1:").count() == 2
        });
    }

    let config = cluster.nodes[0].config_path().to_owned();
    let doctor = || {
        let mut command = home.command(&["doctor", "--config", &config, "--json"]);
        let output = command.envs(environment.clone()).output().expect("it runs");
        let report: Value = serde_json::from_str(&stdout(&output)).expect("JSON");
        let checks = report["checks"].as_array().expect("checks");
        checks.iter().find(|check| check["check"] == "dns").expect("it is reported").clone()
    };
    assert_eq!(doctor()["finding"], "resolved 3 host names");

    fs::write(&outage, "").expect("writable");
    let check = doctor();
    assert_eq!(check["state"], "failed", "{check}");
    assert!(check["finding"].to_string().contains("n2.test (node 2) does not resolve"), "{check}");
    cluster.kill(3);
    // Restart node 1 while node 3 is down. Node 1 must still remember node 3's address after its
    // next restart, even though it never reaches node 3 in between.
    cluster.restart(1);
    eventually("node 1 is back in the cluster", || is_ready(cluster.nodes[0].operations));
    cluster.kill(2);
    cluster.restart(1);
    cluster.restart(3);
    eventually("nodes 1 and 3 form a quorum", || is_ready(cluster.nodes[0].operations));
    eventually("health still reports the outage", || {
        cluster.run_unchecked(&["health"]).to_string().contains("DNS lookups of node 3 fail")
    });
}
