//! Tests the read-only diagnostic commands under bad conditions, such as hanging nodes and stopped
//! ones.

#![allow(
    clippy::disallowed_methods,
    reason = "it runs fake nodes on its own threads and watches them in real time"
)]

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpListener},
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use crate::api::is_ready;
use crate::node_clients::{TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TestHome, eventually, stderr, stdout};
use serde_json::{Value, json};

/// `health` must finish within this time, even if nodes hang.
const HEALTH_TIME_MAX: Duration = Duration::from_millis(1000);

/// Starts a fake operations port that serves this status and these metrics until the test ends.
fn fake_node(status: Value, metrics: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a connection");
            let mut request = [0; 4096];
            let length = stream.read(&mut request).unwrap_or(0);
            let request = String::from_utf8_lossy(&request[..length]).into_owned();
            let body = match request.split(' ').nth(1) {
                Some("/metrics") => metrics.to_owned(),
                _ => status.to_string(),
            };
            let head = format!("HTTP/1.0 200 OK\r\ncontent-length: {}\r\n\r\n", body.len());
            // Ignore errors: the client may have disconnected.
            let _ = stream.write_all(format!("{head}{body}").as_bytes());
        }
    });
    address
}

/// Opens a port that accepts connections and never responds, like a node that is paused or whose
/// disk hangs.
fn hanging_node() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    (listener, address)
}

/// Returns the status of node 1 of three, which reaches only node 2.
fn node_status(leader: Option<u64>) -> Value {
    let other = |id: u64| json!({ "id": id, "alive": id < 3, "client": "" });
    json!({
        "schema": "synod/status/v1", "cluster": "c", "node": 1, "connections": 4, "nowMs": 0,
        "nodes": [other(1), other(2), other(3)],
        "shards": [{ "group": 0, "leader": leader, "role": "follower", "term": 3, "applied": 9, "last": 9 }],
    })
}

fn operations_args(addresses: &[SocketAddr]) -> Vec<String> {
    addresses.iter().flat_map(|address| ["--operations".to_owned(), address.to_string()]).collect()
}

fn run(home: &TestHome, args: &[&str], addresses: &[SocketAddr]) -> std::process::Output {
    let operations = operations_args(addresses);
    let args: Vec<&str> =
        args.iter().copied().chain(operations.iter().map(String::as_str)).collect();
    home.run(&args)
}

/// Repeats [`run`] until it succeeds and prints `part`. On a busy machine even a responsive node
/// may time out.
fn run_until(home: &TestHome, args: &[&str], addresses: &[SocketAddr], part: &str) -> String {
    let mut printed = String::new();
    eventually(part, || {
        let output = run(home, args, addresses);
        printed = stdout(&output);
        output.status.success() && printed.contains(part)
    });
    printed
}

#[test]
fn health_finishes_within_a_second_while_two_of_three_nodes_hang() {
    let home = TestHome::new();
    let (_first, one) = hanging_node();
    let (_second, two) = hanging_node();
    let addresses = [one, fake_node(node_status(None), ""), two];
    let mut health = Value::Null;
    // Retry, because a busy machine may delay the command or the fake node. One attempt that
    // finishes in time is enough.
    eventually("health reports everything within a second", || {
        let started = Instant::now();
        let output = run(&home, &["health", "--json"], &addresses);
        let elapsed = started.elapsed();
        assert_eq!(output.status.code(), Some(10), "{}", stderr(&output));
        health = serde_json::from_str(&stdout(&output)).expect("JSON");
        elapsed <= HEALTH_TIME_MAX && health.to_string().contains("groups have no leader")
    });
    assert_eq!(
        (&health["schema"], &health["health"]),
        (&json!("synod/health/v1"), &json!("unhealthy"))
    );
    let reasons = health["reasons"].as_array().expect("reasons");
    assert!(reasons.iter().all(|reason| reason["next"].is_string()), "{health}");
    assert!(health.to_string().contains("request timed out"), "{health}");
    assert!(health.to_string().contains("1 of 1 groups have no leader"), "{health}");
}

#[test]
fn top_once_reports_rates_and_unreachable_nodes() {
    let home = TestHome::new();
    let (_hanging, unresponsive) = hanging_node();
    let metrics = "synod_messages_sent_total 7\nsynod_journal_queued_bytes 2048\n";
    let addresses = [fake_node(node_status(Some(1)), metrics), unresponsive];
    let top_args = ["top", "--once", "--json", "--interval", "200ms"];
    let top = run_until(&home, &top_args, &addresses, "\"sent_per_s\":0.0");
    let top: Value = serde_json::from_str(&top).expect("one object");
    assert_eq!((&top["schema"], &top["health"]), (&json!("synod/top/v1"), &json!("degraded")));
    assert_eq!(top["nodes"][0]["journal_queued_bytes"], json!(2048.0));
    assert_eq!(top["nodes"][0]["sent_per_s"], json!(0.0));
    assert_eq!(top["nodes"][1]["up"], json!(false));
    assert_eq!(top["groups"][0]["leader"], json!(1));
    let top_args = ["top", "--once", "--interval", "200ms"];
    let page = run_until(&home, &top_args, &addresses, "cluster c: degraded, 1 groups");
    assert!(page.contains("2.0K"), "{page}");
    let output = run(&home, &["top", "--once"], &[unresponsive]);
    assert_eq!(output.status.code(), Some(6), "no node responds");
}

#[test]
fn top_keeps_running_while_no_node_responds() {
    let home = TestHome::new();
    let (_hanging, unresponsive) = hanging_node();
    let unresponsive = unresponsive.to_string();
    let args = ["top", "--json", "--interval", "200ms", "--operations", &unresponsive];
    let mut child = home.command(&args).stdout(Stdio::piped()).spawn().expect("the binary runs");
    let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
    let reports: Vec<String> = lines.take(2).map(|line| line.expect("text")).collect();
    child.kill().expect("the child can be killed");
    child.wait().expect("waiting for the child succeeds");
    assert_eq!(reports.len(), 2);
    for report in reports {
        let report: Value = serde_json::from_str(&report).expect("JSON");
        assert_eq!((&report["cluster"], &report["nodes"][0]["up"]), (&Value::Null, &json!(false)));
    }
}

#[test]
fn benchmark_reports_the_search_delay_and_the_backlog() {
    let home = TestHome::new();
    let _cluster = TestCluster::start(&home, 1);
    let load = ["--clients", "2", "--rate", "20", "--duration", "5s", "--warmup", "0s", "--json"];
    let arguments = [&["bench", "send", "--ctx", "synod", "--search"][..], &load].concat();
    eventually("a probe is found within one run", || {
        let output = home.run(&arguments);
        assert!(output.status.success(), "{}", stderr(&output));
        let measured: Value = serde_json::from_str(&stdout(&output)).expect("one object");
        measured["search"]["found"].as_u64() > Some(0)
            && measured["backlog"]["push_backlog"].is_number()
    });
}

#[test]
fn benchmark_skips_and_reports_a_node_that_is_down() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    cluster.wait_for_voters(4);
    cluster.kill(2);
    let health = ["health", "--ctx", "synod"];
    eventually("the other nodes lead all shards", || home.run(&health).status.code() == Some(11));
    let nodes = [0, 1, 2].map(|index: usize| cluster.nodes[index].client.to_string());
    let all = nodes.join(",");
    let ca = cluster.ca.display().to_string();
    let load = ["--clients", "3", "--duration", "2s", "--warmup", "0s", "--json"];
    let output = home.run(&[&["bench", "send", "--addr", &all, "--ca", &ca][..], &load].concat());
    assert!(output.status.success(), "{}", stderr(&output));
    let left_out = format!("skipping unreachable nodes: {}", nodes[1]);
    assert!(stderr(&output).lines().any(|line| line == left_out), "{}", stderr(&output));
    let measured: Value = serde_json::from_str(&stdout(&output)).expect("one object");
    assert_eq!(measured["nodes"], json!(2), "{measured}");
}

#[test]
fn operator_sees_every_node_without_reachable_operations_ports() {
    let home = TestHome::new();
    // Advertise an unreachable operations address, to simulate nodes that run on separate machines.
    let unreachable_port = "[advertise]\noperations = \"127.0.0.1:1\"\n";
    let prepare = |number| TestNode::prepare_with(&home, number, unreachable_port);
    let mut cluster = TestCluster::bootstrap(&home, prepare(1), 1);
    let join = cluster.join_token.clone();
    cluster.join(prepare(2), &join);
    // The context was created when the cluster had only node 1, so it does not list node 2. `top`
    // must still report both nodes.
    let clients = [0, 1].map(|prepare: usize| json!(cluster.nodes[prepare].client.to_string()));
    let top_args = ["top", "--once", "--interval", "200ms"];
    let field_per_node = |top: &Value, field: &str| {
        let nodes = top["nodes"].as_array().cloned().unwrap_or_default();
        clients.each_ref().map(|client| {
            let node = nodes.iter().find(|node| node["client"] == *client);
            node.map_or(Value::Null, |node| node[field].clone())
        })
    };
    eventually("both nodes report metrics", || {
        let top = cluster.run_unchecked(&top_args);
        field_per_node(&top, "cpu_cores").iter().all(Value::is_number)
    });
    eventually("the table shows which address was queried", || {
        let page = stdout(&home.run(&[&top_args[..], &["--ctx", "synod"]].concat()));
        page.lines().any(|line| line.ends_with("disk free  client"))
    });
    eventually("the bundle has the files of both nodes", || {
        let bundle = cluster.run_unchecked(&["debug", "bundle", "--list"]);
        let gathered = bundle["files"].to_string();
        let pages = ["status.json", "readyz.json", "metrics.txt"];
        let is_included = |node: u8, page: &str| gathered.contains(&format!("nodes/{node}/{page}"));
        pages.into_iter().all(|page| is_included(1, page) && is_included(2, page))
    });
    cluster.kill(2);
    eventually("node 2 is shown as down", || {
        let top = cluster.run_unchecked(&top_args);
        field_per_node(&top, "up") == [json!(true), json!(false)]
    });
}

#[test]
fn nodes_are_queried_by_host_name_and_saved_in_the_context() {
    let home = TestHome::new();
    let mut cluster =
        TestCluster::bootstrap(&home, TestNode::prepare(&home, 1).with_host_name(), 1);
    let join = cluster.join_token.clone();
    cluster.join(TestNode::prepare(&home, 2).with_host_name(), &join);
    let names =
        [0, 1].map(|index: usize| format!("localhost:{}", cluster.nodes[index].client.port()));
    eventually("both nodes are queried by name", || {
        let status = cluster.run_unchecked(&["status"]);
        let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
        let serves =
            |name: &String| nodes.iter().any(|node| node["client"] == *name && node["up"] == true);
        nodes.len() == 2 && names.iter().all(serves)
    });
    // The context was created with node 1's IP address, before node 2 joined. It must still work
    // once node 1 is down.
    cluster.kill(1);
    let nodes = ["node", "ls", "--ctx", "synod"];
    eventually("node 2 responds instead", || home.run(&nodes).status.success());
    let ca = cluster.ca.to_str().expect("plain");
    let nowhere = ["--addr", "nobody.invalid:7400", "--ca", ca];
    let lost = home.run(&[&nodes[..], &nowhere].concat());
    assert_eq!(lost.status.code(), Some(6), "{}", stderr(&lost));
    let message = stderr(&lost);
    assert!(message.contains("cannot resolve host `nobody.invalid`"), "{message}");
}

/// Writes a valid node configuration whose data directory is below `home`.
fn write_config(home: &TestHome, extra: &str) -> std::path::PathBuf {
    let [client, peer, operations] = [free(), free(), free()];
    let text = format!(
        "node = 1\ndata = \"data\"\n\
         [listen]\nclient = \"{client}\"\npeer = \"{peer}\"\noperations = \"{operations}\"\n\
         [tls]\nca_file = \"ca.pem\"\nclient_certificate = \"c.pem\"\nclient_key = \"c.key\"\n\
         peer_certificate = \"p.pem\"\npeer_key = \"p.key\"\n\
         [cluster]\nid = \"c\"\nreplication = 1\n[[cluster.nodes]]\nid = 1\nclient = \"{client}\"\n\
         peer = \"{peer}\"\noperations = \"{operations}\"\n{extra}"
    );
    let path = home.dir.path().join("node.toml");
    std::fs::write(&path, text).expect("written");
    path
}

#[test]
fn doctor_reports_every_check_and_a_fix_for_each_failure() {
    let home = TestHome::new();
    let file = write_config(&home, "");
    let file = file.to_str().expect("a UTF-8 path");
    // Set up an invalid certificate and a peer with a large clock skew.
    std::fs::write(home.dir.path().join("ca.pem"), "nothing").expect("written");
    let mut status = node_status(Some(1));
    status["nowMs"] = json!(1_000);
    let other = fake_node(status, "");
    let output = run(&home, &["doctor", "--config", file, "--json"], &[other]);
    assert_eq!(output.status.code(), Some(10), "{}", stderr(&output));
    let report: Value = serde_json::from_str(&stdout(&output)).expect("JSON");
    assert_eq!(report["schema"], json!("synod/doctor/v1"));
    let checks = report["checks"].as_array().expect("checks");
    let state = |name: &str| {
        let check = checks.iter().find(|check| check["check"] == name);
        check.unwrap_or_else(|| panic!("{name} is reported: {report}"))["state"].clone()
    };
    for name in ["files", "udp", "space", "fsync", "ports", "client-cert", "peer-cert"] {
        state(name);
    }
    assert_eq!((state("ca"), state("clock")), (json!("failed"), json!("failed")));
    assert_eq!((state("ports"), state("udp")), (json!("ok"), json!("ok")));
    let without_fix =
        checks.iter().filter(|check| check["state"] == "failed" && check["fix"].is_null());
    assert_eq!(without_fix.count(), 0, "{report}");
    assert_eq!(home.run(&["doctor", "--config", "/nowhere.toml"]).status.code(), Some(3));
}

#[test]
fn doctor_checks_the_running_nodes_file_limit_or_else_its_own() {
    let home = TestHome::new();
    let file = write_config(&home, "");
    let files_check = || {
        let args = ["doctor", "--config", file.to_str().expect("plain"), "--json"];
        let report: Value = serde_json::from_str(&stdout(&home.run(&args))).expect("JSON");
        let checks = report["checks"].as_array().expect("checks").clone();
        checks.into_iter().find(|check| check["check"] == "files").expect("the check is reported")
    };
    let own = files_check()["finding"].to_string();
    assert!(own.contains("open files allowed for this command"), "{own}");
    let node = fake_node(node_status(Some(1)), "process_max_fds 512\n");
    let text = std::fs::read_to_string(&file).expect("it was written");
    let unused_address = text.lines().find_map(|line| line.strip_prefix("operations = "));
    let text = text.replace(unused_address.expect("an address"), &format!("\"{node}\""));
    std::fs::write(&file, text).expect("writable");
    let check = files_check();
    assert_eq!(check["state"], json!("failed"), "{check}");
    assert_eq!(check["finding"], json!("512 open files allowed for the running node"));
}

#[test]
fn bundle_has_no_secrets_and_lists_what_is_missing() {
    const SECRETS: [&str; 7] = [
        "swordfish",
        "c0ffee5ec4e7c0ffee5ec4e7c0ffee5ec4e7c0ffee5ec4e7",
        "https://hooks.example.org/in?key=letmein",
        "letmein",
        "me:hunter2@",
        "MC4CAQAwBQYDK2VwBCIEIJ",
        "T34MT34MT34",
    ];
    let home = TestHome::new();
    let file = write_config(
        &home,
        "[push]\ncontact = \"https://me:hunter2@example.org/?key=letmein\"\n\
         [push.apns]\nkey = \"apns.p8\"\nkey_id = \"swordfish\"\nteam = \"T34MT34MT34\"\ntopic = \"org.example\"\n",
    );
    let mut status = node_status(Some(1));
    status["nodes"][1]["client"] = json!("https://hooks.example.org/in?key=letmein");
    status["cluster"] = json!("c0ffee5ec4e7c0ffee5ec4e7c0ffee5ec4e7c0ffee5ec4e7");
    let metrics = "synod_ready 1\n-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2VwBCIEIJ\n-----END PRIVATE KEY-----\n";
    let (_hanging, unresponsive) = hanging_node();
    let bundle = home.dir.path().join("bundle.tar");
    let args = ["debug", "bundle", "--config", file.to_str().expect("plain"), "--output"];
    let args = [&args[..], &[bundle.to_str().expect("plain")]].concat();
    let output = run(&home, &args, &[fake_node(status, metrics), unresponsive]);
    assert_eq!(output.status.code(), Some(7), "a node is missing: {}", stderr(&output));
    let bytes = std::fs::read(&bundle).expect("it was written");
    for secret in SECRETS {
        let leaked = bytes.windows(secret.len()).any(|window| window == secret.as_bytes());
        assert!(!leaked, "{secret} is in the bundle");
    }
    let text = String::from_utf8_lossy(&bytes);
    for expected in [
        "MANIFEST.json",
        "synod/bundle/v1",
        "nodes/1/status.json",
        "synod_ready 1",
        "nodes/unknown-2/status.json",
        "request timed out",
        "dead-letters",
        "doctor.json",
        "topic = \"org.example\"",
    ] {
        assert!(text.contains(expected), "{expected} is in the bundle\n{}", stdout(&output));
    }
    let again = run(&home, &args, &[]);
    assert_eq!(
        again.status.code(),
        Some(5),
        "an existing file is not overwritten: {}",
        stderr(&again)
    );
}

#[test]
fn complete_bundle_succeeds_and_lists_optional_content() {
    let home = TestHome::new();
    let mut status = node_status(Some(1));
    status["node"] = json!(7);
    let node = fake_node(status, "synod_ready 1\n");
    let output = run(&home, &["debug", "bundle", "--list", "--json"], &[node]);
    assert_eq!(output.status.code(), Some(0), "{}", stdout(&output));
    let bundle: Value = serde_json::from_str(&stdout(&output)).expect("JSON");
    assert_eq!(bundle["missing"], json!([]));
    assert!(bundle["files"].to_string().contains("nodes/7/metrics.txt"), "named by id: {bundle}");
    let left_out = bundle["skipped"].to_string();
    assert!(left_out.contains("config.toml") && left_out.contains("--config"), "{bundle}");
}

/// Reads every file below `dir`.
fn read_tree(dir: &Path) -> std::collections::BTreeMap<std::path::PathBuf, Vec<u8>> {
    let mut contents = std::collections::BTreeMap::new();
    for entry in std::fs::read_dir(dir).expect("readable") {
        let path = entry.expect("readable").path();
        if path.is_dir() {
            contents.extend(read_tree(&path));
        } else {
            let bytes = std::fs::read(&path).expect("readable");
            contents.insert(path, bytes);
        }
    }
    contents
}

#[test]
fn inspect_is_read_only_and_refuses_a_running_node() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 1);
    let node = cluster.nodes[0].data.clone();
    eventually("every shard has a leader", || is_ready(cluster.nodes[0].operations));
    let node = node.to_str().expect("a UTF-8 path");
    let refused = home.run(&["inspect", node]);
    assert_eq!(refused.status.code(), Some(5), "{}", stderr(&refused));
    assert!(stderr(&refused).contains("in use by a running node"), "{}", stderr(&refused));
    cluster.nodes[0].stop(home.polling).expect("the node stops");

    let before = read_tree(Path::new(node));
    let output = home.run(&["inspect", node, "--json"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert!(read_tree(Path::new(node)) == before, "nothing was changed");
    assert_eq!(home.temp_entry_count(), 0, "the scratch copy is removed");
    let report: Value = serde_json::from_str(&stdout(&output)).expect("JSON");
    assert_eq!(report["schema"], json!("synod/inspect/v1"));
    let groups = report["journal"]["groups"].as_array().expect("groups");
    assert!(groups.len() > 1 && groups.iter().all(|group| group["last"].is_u64()), "{report}");
    let rows = &report["tables"]["rows"];
    // Check only for a minimum of rows. The tables are flushed later than the log, so recently
    // applied entries may not be in them yet.
    assert!(rows["cluster_config"] == 1 && rows["applied"].as_u64() >= Some(1), "{report}");
    assert!(rows["unknown"].is_null(), "{report}");
    let table = stdout(&home.run(&["inspect", node]));
    assert!(table.contains("tables: lsm") && table.contains("journal: "), "{table}");
    assert_eq!(home.run(&["inspect", "/nowhere"]).status.code(), Some(3));

    let manifest = format!("{node}/tables/rows/manifest");
    for file in [manifest.clone(), format!("{manifest}-copy")] {
        let mut bytes = std::fs::read(&file).expect("readable");
        *bytes.last_mut().expect("not empty") ^= 1;
        std::fs::write(&file, bytes).expect("writable");
    }
    let damaged = home.run(&["inspect", node]);
    assert_eq!(damaged.status.code(), Some(12), "{}", stderr(&damaged));
    assert!(stderr(&damaged).contains(&manifest), "{}", stderr(&damaged));
}

#[test]
fn default_config_is_valid_and_show_reports_each_values_origin() {
    let home = TestHome::new();
    let default = stdout(&home.run(&["config", "default"]));
    assert!(default.contains("#engine = \"lsm\""), "{default}");
    let file = home.dir.path().join("node.toml");
    std::fs::write(&file, format!("{default}\n[extra]\n")).expect("written");
    let path = file.to_str().expect("a UTF-8 path");
    let refused = home.run(&["config", "show", "--config", path]);
    assert_eq!(refused.status.code(), Some(2), "an unknown key: {}", stderr(&refused));
    std::fs::write(&file, default.replace("#engine = \"lsm\"", "engine = \"sled\""))
        .expect("written");
    assert_eq!(home.run(&["config", "check", "--config", path]).status.code(), Some(0));
    let checked = home.run(&["config", "check", "--config", path, "--json"]);
    assert!(stdout(&checked).contains("synod/config-check/v1"), "{}", stdout(&checked));
    let printed = stdout(&home.run(&["config", "show", "--origin", "--config", path]));
    for line in ["file     storage.engine = \"sled\"", "default  storage.segment_bytes = 16777216"]
    {
        assert!(printed.lines().any(|printed| printed == line), "{line}\n{printed}");
    }
    let json = stdout(&home.run(&["config", "show", "--json", "--config", path]));
    let json: Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(json["schema"], json!("synod/config-show/v1"));
    let schema: Value =
        serde_json::from_str(&stdout(&home.run(&["config", "schema"]))).expect("JSON");
    assert_eq!(schema["$id"], json!("synod/config/v1"));
    assert_eq!(home.run(&["config", "show", "--config", "/nowhere.toml"]).status.code(), Some(3));
}
