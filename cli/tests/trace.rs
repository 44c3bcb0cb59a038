//! Tests `synod trace msg` on three real nodes. A trace has only timings, never a message's
//! content.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use crate::load::{login, register, user};
use crate::node_clients::TestCluster;
use crate::synod::{TestHome, eventually, stdout};
use chat::{CanonicalId, Seq};
use serde_json::Value;
use synod_client::{Client, ClientEvent, Config, Recipient};

const PASSWORD: &str = "correct horse battery";
const MESSAGE_TEXT: &str = "nobody else's business";

/// Returns the node and the time of each record of `stage` in a trace.
fn stage_times(trace: &Value, stage: &str) -> Vec<(u64, u64)> {
    let mut found = Vec::new();
    for node in trace["nodes"].as_array().into_iter().flatten() {
        for record in node["stages"].as_array().into_iter().flatten() {
            if record["stage"] == stage {
                let number = |value: &Value| value.as_u64().expect("a number");
                found.push((number(&node["node"]), number(&record["atUs"])));
            }
        }
    }
    found
}

fn is_message(event: &ClientEvent, seq: Seq) -> bool {
    matches!(event, ClientEvent::Message(message) if message.seq == seq.0)
}

#[test]
fn trace_shows_timings_on_all_nodes_but_no_content() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let config = |node: usize| Config::new(vec![cluster.nodes[node - 1].client], ca.clone());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    let at_one = config(1);
    let at_two = config(2);
    let id = runtime.block_on(async {
        let anna = user("anna");
        let ben = user("ben");
        for name in [&anna, &ben] {
            register(&at_one, name, PASSWORD).await.expect("a new name");
        }
        let anna_session = login(&at_one, &anna, PASSWORD, "test").await.expect("the user exists");
        let ben_session = login(&at_two, &ben, PASSWORD, "test").await.expect("the user exists");
        let (receiver, mut inbox) = Client::connect(at_two, ben_session).expect("valid");
        let (sender, _sent) = Client::connect(at_one, anna_session).expect("valid");
        // Send one message before the one that is traced, because the first message also adds the
        // conversation to both users' lists.
        let to = Recipient::User(ben);
        sender.send(to.clone(), MESSAGE_TEXT.to_owned()).await.expect("the send succeeds");
        inbox.next().await.expect("it is delivered");
        let receipt = sender.send(to, MESSAGE_TEXT.to_owned()).await.expect("the send succeeds");
        // Other events may arrive first.
        while !is_message(&inbox.next().await.expect("it is delivered"), receipt.seq) {}
        let conversation = chat::ConversationId::direct(&user("anna"), &user("ben"));
        sender.stop().await;
        receiver.stop().await;
        CanonicalId { conversation, seq: receipt.seq }.to_string()
    });

    let args = ["trace", "msg", id.as_str()];
    let mut trace = Value::Null;
    eventually("every node has persisted, applied and fanned out the message", || {
        trace = cluster.run_unchecked(&args);
        let stages = ["persisted", "applied", "fannedOut"];
        stages.iter().all(|stage| stage_times(&trace, stage).len() == 3)
    });
    assert_eq!(trace["schema"], "synod/trace/v1");
    let [arrived, acknowledged, delivered, proposed] =
        ["arrived", "acknowledged", "delivered", "proposed"]
            .map(|stage| stage_times(&trace, stage));
    assert_eq!((arrived.len(), arrived[0].0), (1, 1), "the message arrived at node 1: {trace}");
    assert_eq!((acknowledged.len(), acknowledged[0].0), (1, 1), "{trace}");
    assert!(arrived[0].1 < acknowledged[0].1, "{trace}");
    assert!(
        delivered.iter().any(|(node, _)| *node == 2),
        "the recipient is connected to node 2: {trace}"
    );
    let first = proposed[0].1;
    assert!(
        proposed.iter().all(|(_, at)| *at == first),
        "all nodes report the leader's timestamp: {trace}"
    );
    assert!(first + 1000 >= arrived[0].1, "the proposal follows the arrival: {trace}");
    let persisted = stage_times(&trace, "persisted");
    assert!(
        persisted.iter().all(|(_, at)| *at >= first),
        "nothing is persisted before the proposal: {trace}"
    );
    let mut table = String::new();
    eventually("all nodes are in the table", || {
        let output = home.run(&["trace", "msg", &id, "--ctx", "synod"]);
        table = stdout(&output);
        output.status.success()
    });
    for output in [&trace.to_string(), &table] {
        assert!(
            !output.contains(MESSAGE_TEXT) && !output.contains("anna"),
            "the trace reveals neither text nor users: {output}"
        );
    }
    assert!(table.lines().count() >= 10 && table.contains("delivered"), "{table}");

    let unknown = id.rsplit_once('-').expect("it has a sequence").0.to_owned() + "-99";
    let unknown = home.run(&["trace", "msg", &unknown, "--ctx", "synod"]);
    assert_eq!(unknown.status.code(), Some(3));
    let none = home.run(&["trace", "msg", "hello", "--ctx", "synod"]);
    assert_eq!(none.status.code(), Some(2), "not a canonical id");
    cluster.kill(3);
    let partial = home.run(&["trace", "msg", &id, "--ctx", "synod", "--json"]);
    assert_eq!(partial.status.code(), Some(7), "a node did not respond");
}
