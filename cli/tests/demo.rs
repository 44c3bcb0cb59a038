//! Tests `synod demo` with real processes: its verdict, its shutdown, and that it leaves nothing
//! behind.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use serde_json::Value;
use tests::RestClient;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::SmallDisk;
use crate::api::{is_ready, metrics};
use crate::synod::{
    DemoProcess, TestHome, block_on, eventually, is_running, signal, stderr, stdout,
};

/// Limits the tests to three concurrent demos, because each runs three nodes on this machine.
static DEMO_SLOTS: Semaphore = Semaphore::const_new(3);

fn acquire_slot() -> SemaphorePermit<'static> {
    block_on(DEMO_SLOTS.acquire()).expect("the semaphore is never closed")
}

#[test]
fn demo_with_a_kill_prints_a_passing_verdict_last() {
    let _slot = acquire_slot();
    let home = TestHome::new();
    let run = home.run(&["demo", "--for", "8s", "--json", "--seed", "7", "--port-base", "18400"]);
    let printed = stdout(&run);
    let last = printed.lines().last().unwrap_or_default();
    let verdict: Value = serde_json::from_str(last)
        .unwrap_or_else(|_| panic!("no verdict in `{last}`\n{}", stderr(&run)));
    assert_eq!(verdict["verdict"], "pass", "{verdict}\n{}", stderr(&run));
    assert_eq!(run.status.code(), Some(0));
    assert_eq!(verdict["schema"], "synod/demo-verdict/v1");
    for counter in ["lost", "duplicated", "reordered", "undelivered"] {
        assert_eq!(verdict[counter], 0, "{counter}");
    }
    assert_eq!(verdict["seed"], 7);
    assert!(verdict["ready_ms"].as_u64() > Some(0), "{verdict}");
    assert!(
        verdict["acked"].as_u64() > Some(0)
            && verdict["sent"].as_u64() >= verdict["acked"].as_u64()
    );
    let faults = verdict["faults"].as_array().expect("a list");
    assert!(
        faults.iter().any(|fault| fault["kind"] == "kill" && fault["took_effect"] == true),
        "{verdict}"
    );
    assert_eq!(home.temp_entry_count(), 0, "a temporary directory was left behind");
    let contexts = home.dir.path().join("config/synod/contexts");
    let remaining = std::fs::read_dir(contexts).expect("the directory exists").count();
    assert_eq!(remaining, 0, "a session or an operator token was left behind");
}

#[test]
fn ctrl_c_cleans_up_a_demo_in_use_that_lost_a_node() {
    let _slot = acquire_slot();
    let home = TestHome::new();
    let mut demo = DemoProcess::start(&home, &["--no-chaos", "--port-base", "18500"]);
    demo.wait_for_line("user bob password");
    let nodes = demo.node_pids();
    assert_eq!(nodes.len(), 3);
    // Use the running demo through the context that it wrote.
    eventually("the cluster is healthy", || home.run(&["health"]).status.code() == Some(0));
    let sent = home.run(&["send", "bob", "is anybody there?"]);
    assert_eq!(sent.status.code(), Some(0), "{}", stderr(&sent));
    let read = home.run(&["history", "bob", "--json"]);
    assert!(stdout(&read).contains("is anybody there?"), "{}", stderr(&read));
    let found = home.run(&["search", "anybody", "the", "--json"]);
    assert!(stdout(&found).contains("is anybody there?"), "{}", stderr(&found));
    let found = home.run(&["search", "anybody", "nowhere", "--with", "bob"]);
    assert_eq!((found.status.code(), &*stdout(&found)), (Some(0), ""), "{}", stderr(&found));
    // Without chaos a node that was killed from outside stays down.
    signal(nodes[0], "KILL");
    demo.wait_for_line("killed externally");
    eventually("two nodes serve", || home.run(&["health"]).status.code() == Some(11));
    let sent = home.run(&["send", "bob", "two are enough"]);
    assert_eq!(sent.status.code(), Some(0), "{}", stderr(&sent));
    assert_eq!(demo.node_pids(), nodes[1..], "it was not started again");
    demo.signal("INT");
    assert_eq!(demo.wait_for_exit().code(), Some(0));
    assert!(nodes.iter().all(|node| !is_running(*node)), "a node was left running");
    assert_eq!(home.temp_entry_count(), 0, "a temporary directory was left behind");
    assert_eq!(home.run(&["health"]).status.code(), Some(3), "the context is removed");
}

#[test]
fn graceful_node_stop_does_not_fail_a_demo_without_chaos() {
    let _slot = acquire_slot();
    let home = TestHome::new();
    let mut demo = DemoProcess::start(&home, &["--no-chaos", "--port-base", "19200"]);
    demo.wait_for_line("user bob password");
    signal(demo.node_pids()[0], "TERM");
    demo.wait_for_line("was stopped");
    eventually("two nodes serve", || home.run(&["health"]).status.code() == Some(11));
    demo.signal("INT");
    demo.wait_for_line("read back: no anomalies");
    assert_eq!(demo.wait_for_exit().code(), Some(0));
}

#[test]
fn paused_nodes_do_not_fail_a_demo_without_chaos() {
    let _slot = acquire_slot();
    let home = TestHome::new();
    let mut demo = DemoProcess::start(&home, &["--no-chaos", "--port-base", "19300"]);
    demo.wait_for_line("user bob password");
    let nodes = demo.node_pids();
    // Without a quorum, the bots' sends time out.
    signal(nodes[0], "STOP");
    signal(nodes[1], "STOP");
    demo.wait_for_line("was not acknowledged");
    signal(nodes[0], "CONT");
    eventually("two nodes serve", || home.run(&["health"]).status.code() == Some(11));
    // Also wait until both nodes report that they are ready, which happens later than serving. The
    // demo reads histories back only from ready nodes.
    let operations = [19_302, 19_322].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    eventually("both nodes are ready", || operations.into_iter().all(is_ready));
    demo.signal("INT");
    demo.wait_for_line("read back: no anomalies");
    assert_eq!(demo.wait_for_exit().code(), Some(0));
    assert!(nodes.iter().all(|node| !is_running(*node)), "the paused node is stopped too");
    assert_eq!(home.temp_entry_count(), 0);
}

#[test]
fn data_directory_is_exclusive_and_keeps_devices_across_runs() {
    let _slot = acquire_slot();
    let home = TestHome::new();
    let data = home.dir.path().join("data");
    let dir = data.to_str().expect("a UTF-8 path");
    let device = |user: &str| {
        let session = std::fs::read(data.join(format!("{user}.session.json")))
            .expect("the session is stored");
        let session: Value = serde_json::from_slice(&session).expect("JSON");
        session["device"].to_string()
    };
    let run = || {
        let arguments = ["--no-chaos", "--port-base", "19400", "--data", dir];
        let mut demo = DemoProcess::start(&home, &arguments);
        demo.wait_for_line("user bob password");
        for (context, other) in [("demo", "bob"), ("demo-bob", "alice")] {
            let sent = home.run(&["send", other, "hello", "--ctx", context]);
            assert_eq!(sent.status.code(), Some(0), "{context}: {}", stderr(&sent));
        }
        let key = std::fs::read_to_string(data.join("api-key")).expect("the key is stored");
        let plain = ([127, 0, 0, 1], 19403).into();
        let alice = RestClient::new(plain).with_token(&key).as_user("alice");
        eventually("the API key works", || {
            block_on(alice.call("GET /messages/bob", Value::Null)).1.to_string().contains("hello")
        });
        assert_exclusive(&home, dir, "19400");
        demo.signal("INT");
        assert_eq!(demo.wait_for_exit().code(), Some(0));
        [device("alice"), device("bob"), key]
    };
    assert_eq!(run(), run());
    assert!(data.join("ca.pem").exists(), "a directory given with --data is kept");
    for node in 1..=3 {
        let log = std::fs::read_to_string(data.join(format!("node-{node}/node.log")));
        let log = log.expect("the node has a log");
        assert!(!log.contains(" ERROR "), "{log}");
    }
}

/// Asserts that another process cannot use the directory or the ports of a running demo.
fn assert_exclusive(home: &TestHome, dir: &str, ports: &str) {
    let file = format!("{dir}/node-1/node.toml");
    let second = home.run(&["start", "--config", &file]);
    assert_eq!(second.status.code(), Some(5), "{}", stderr(&second));
    assert!(stderr(&second).contains("in use by another process"), "{}", stderr(&second));
    let same_dir = home.run(&["demo", "--port-base", "18950", "--data", dir]);
    assert_eq!(same_dir.status.code(), Some(5), "{}", stderr(&same_dir));
    let same_ports = home.run(&["demo", "--port-base", ports]);
    assert_eq!(same_ports.status.code(), Some(5));
    assert!(stderr(&same_ports).contains("--port-base"), "{}", stderr(&same_ports));
}

#[test]
fn demo_stops_when_its_stdout_is_closed() {
    let _slot = acquire_slot();
    let home = TestHome::new();
    let mut demo = DemoProcess::start(&home, &["--no-chaos", "--port-base", "19500"]);
    demo.wait_for_line("user bob password");
    demo.stop_reading();
    assert_eq!(demo.wait_for_exit().code(), Some(0));
    assert_eq!(home.temp_entry_count(), 0);
    // The exit code reflects the verdict even if stdout is closed.
    let arguments = ["demo", "--no-chaos", "--for", "2s", "--json", "--port-base", "19500"];
    let mut command = home.command(&arguments);
    let mut demo =
        command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("the process starts");
    drop(demo.stdout.take());
    assert_eq!(demo.wait().expect("the process exits").code(), Some(0));
}

#[test]
fn run_too_short_for_a_fault_is_refused() {
    let home = TestHome::new();
    let refused = home.run(&["demo", "--for", "4s", "--port-base", "19600"]);
    assert_eq!(refused.status.code(), Some(2), "{}", stderr(&refused));
    for part in ["--for 5s", "--no-chaos"] {
        assert!(stderr(&refused).contains(part), "{}", stderr(&refused));
    }
}

#[test]
fn demo_refuses_a_full_disk_and_cleans_up() {
    let home = TestHome::new();
    let Some(disk) = SmallDisk::mount(&home.temp_dir()) else { return };
    for mib in [50, 1] {
        disk.fill_but(mib);
        let refused = home.run(&["demo", "--port-base", "19600"]);
        assert_eq!(refused.status.code(), Some(5), "{}", stderr(&refused));
        assert!(stderr(&refused).contains("--data"), "{}", stderr(&refused));
        disk.free();
        assert_eq!(home.temp_entry_count(), 0, "with {mib} MiB");
    }
}

#[test]
fn demo_interrupted_during_startup_cleans_up() {
    let _slot = acquire_slot();
    for name in ["INT", "TERM"] {
        let home = TestHome::new();
        let mut demo = DemoProcess::start(&home, &["--port-base", "18700"]);
        eventually("the demo has created its directory", || home.temp_entry_count() > 0);
        demo.signal(name);
        assert_eq!(demo.wait_for_exit().code(), Some(0), "{name}");
        assert!(demo.node_pids().is_empty());
        assert_eq!(home.temp_entry_count(), 0, "{name}");
    }
}

#[test]
fn nodes_and_benchmark_exit_when_the_demo_is_killed() {
    let _slot = acquire_slot();
    let home = TestHome::new();
    let mut demo = DemoProcess::start(&home, &["--no-chaos", "--port-base", "19000"]);
    demo.wait_for_line("user bob password");
    let nodes = demo.node_pids();
    let arguments = ["bench", "send", "--clients", "4", "--duration", "3s", "--warmup", "0s"];
    let mut bench = home.command(&arguments).spawn().expect("the binary runs");
    let operations = SocketAddr::from(([127, 0, 0, 1], 19_002));
    eventually("the benchmark has connected", || {
        let has_connections =
            |line: &str| line.starts_with("synod_connections{") && !line.ends_with(" 0");
        metrics(operations).lines().any(has_connections)
    });
    demo.signal("KILL");
    demo.wait_for_exit();
    eventually("the nodes exit", || nodes.iter().all(|node| !is_running(*node)));
    eventually("the benchmark exits", || {
        bench.try_wait().expect("waiting for the child succeeds").is_some()
    });
    let left = Command::new("find").arg(home.temp_dir()).args(["-mindepth", "1"]).output();
    assert_eq!(stdout(&left.expect("find runs")), "", "the last node removes the directory");
}
