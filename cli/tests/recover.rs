//! Tests recovery from the permanent loss of two of three nodes: the operator continues with the
//! survivor, and two new nodes join.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use crate::load::{BackgroundLoad, assert_history};
use crate::node_clients::{TestCluster, TestNode};
use crate::synod::{TestHome, chown_unprivileged, paths_with_other_owner, stderr, stdout};
use serde_json::Value;
use std::path::PathBuf;
use synod_client::{Client, Config, Recipient};

#[test]
fn survivor_recovers_with_all_its_data_and_new_nodes_join() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let all = cluster.addresses();
    let load = BackgroundLoad::start(&Config::new(all, ca.clone()));
    load.wait_for_acks(120);
    let (runtime, sent) = load.stop();
    let first = [cluster.nodes[0].client];
    assert_history(&runtime, &sent, &first, &ca);

    let file = cluster.nodes[0].config_path().to_owned();
    let plan = || home.run(&["recover", "plan", "--config", &file, "--json"]);
    assert_eq!(plan().status.code(), Some(5), "the node is still running");
    let apply = |confirm, extra_args: &[&str]| {
        let confirm_args = ["--confirm", confirm, "--name", "ada", "--json"];
        home.run(
            &[&["recover", "apply", "--config", file.as_str()][..], &confirm_args, extra_args]
                .concat(),
        )
    };
    cluster.kill(1);
    for extra_args in [&["--dry-run"][..], &[]] {
        let early = apply("synod", extra_args);
        assert_eq!(early.status.code(), Some(5), "two of three serve: {}", stderr(&early));
        assert!(stderr(&early).contains("nothing to recover"), "{}", stderr(&early));
    }
    for node in [2, 3] {
        cluster.kill(node);
    }
    // Delete only node 3's data. Node 2 keeps its disk, and is restarted at the end of the test.
    std::fs::remove_dir_all(&cluster.nodes[2].data).expect("the file exists");
    let first_plan: Value = serde_json::from_str(&stdout(&plan())).expect("JSON");
    assert_eq!(first_plan["groups"].as_array().map(Vec::len), Some(5), "{first_plan}");
    assert!(
        first_plan["groups"].as_array().expect("a list").iter().all(|g| g["furthest"]["node"] == 1)
    );
    for extra_args in [&["--dry-run"][..], &[]] {
        let wrong = apply("another", extra_args);
        assert_eq!(wrong.status.code(), Some(5), "{}", stderr(&wrong));
    }
    for extra_args in [&["--dry-run"][..], &[]] {
        let unchanged: Value = serde_json::from_str(&stdout(&plan())).expect("JSON");
        assert_eq!(unchanged, first_plan, "a plan, a refusal and a dry run change nothing");
        let output = apply("synod", extra_args);
        assert!(output.status.success(), "{}", stderr(&output));
        let output: Value = serde_json::from_str(&stdout(&output)).expect("JSON");
        assert_eq!(
            (&output["removed"], &output["historyEpoch"]),
            (&serde_json::json!([2, 3]), &Value::from(1))
        );
    }

    cluster.restart(1);
    assert_history(&runtime, &sent, &first, &ca);
    let audit = cluster.run_ok(&["audit", "ls"]).to_string();
    assert!(audit.contains("recovered from node 1 alone; removed nodes 2, 3"), "{audit}");
    assert!(audit.contains("ada by recover"), "{audit}");
    let token = cluster.run_ok(&["node", "join-token", "--uses", "2"]);
    let token = token["token"].as_str().expect("a token").to_owned();
    for number in [4, 5] {
        cluster.join(TestNode::prepare(&home, number), &token);
    }
    let nodes = cluster.run_ok(&["node", "ls"]);
    let ids: Vec<_> = nodes["nodes"].as_array().into_iter().flatten().map(|n| &n["node"]).collect();
    assert_eq!(ids, [1, 4, 5], "ids are never reused");
    // Every shard has three voters again.
    cluster.wait_for_voters(4);
    // The conversation continues at the next seq.
    let newest = cluster.nodes[4].client;
    let first_sender = &sent[0];
    let last = first_sender.receipts.last().expect("messages were sent").0.seq;
    let receipt = runtime.block_on(async {
        let config = Config::new(vec![newest], ca.clone());
        let (client, _inbox) = Client::connect(config, first_sender.sender.clone()).expect("valid");
        let sent = client.send(Recipient::User(first_sender.to.clone()), "and on".to_owned()).await;
        client.stop().await;
        sent.expect("the cluster serves")
    });
    assert_eq!(receipt.seq.0, last.0 + 1);

    // A removed node that is started on its old directory learns of its removal and exits.
    assert_eq!(
        cluster.start_expecting_exit(2),
        0,
        "the node exits cleanly: {}",
        cluster.nodes[1].log()
    );
}

#[test]
fn recover_accepts_node_key_and_leaves_no_root_owned_files() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 1);
    cluster.kill(1);
    let file = cluster.nodes[0].config_path().to_owned();
    let data = cluster.nodes[0].data.clone();
    // Simulate a node under systemd: the configured key file exists only while the node runs, and
    // the node runs as another user.
    let [configured, stored] = ["given.key", "kept.key"].map(|name| home.dir.path().join(name));
    std::fs::rename(data.join("node.key"), &stored).expect("the rename succeeds");
    let text = std::fs::read_to_string(&file).expect("readable");
    let key = format!("[storage]\nnode_key = \"{}\"\n", configured.display());
    std::fs::write(&file, text.replace("[storage]\n", &key)).expect("writable");
    chown_unprivileged(&data);

    let key = ["--node-key", stored.to_str().expect("plain")];
    for command in [&["plan"][..], &["apply", "--confirm", "synod", "--name", "ada"]] {
        let recover = [&["recover"][..], command, &["--config", file.as_str()]].concat();
        let refused = home.run(&recover);
        assert_eq!(refused.status.code(), Some(3), "{}", stderr(&refused));
        assert!(stderr(&refused).contains("--node-key"), "{}", stderr(&refused));
        let output = home.run(&[&recover[..], &key].concat());
        assert!(output.status.success(), "{}", stderr(&output));
        assert_eq!(paths_with_other_owner(&data), Vec::<PathBuf>::new());
    }
    std::fs::copy(&stored, &configured).expect("writable");
    cluster.restart(1);
}
