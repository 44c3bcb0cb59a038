//! Tests lost responses and concurrent operators. A command never reports that nothing was done
//! when it took effect, and never reverts what another operator started.

#![allow(
    clippy::disallowed_methods,
    reason = "it runs a faulty proxy on its own threads and watches it in real time"
)]

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};

use serde_json::{Value, json};
use synod_client::RestError;

use crate::node_clients::TestCluster;
use crate::synod::{TestHome, eventually, stderr, stdout};

/// The first byte of a TLS record that belongs to a handshake.
const TLS_HANDSHAKE_RECORD: u8 = 22;
/// The size that distinguishes a request from the end of a TLS handshake. The record that ends the
/// handshake is shorter than this, and a request with a token is longer.
const REQUEST_BYTES_MIN: usize = 120;

/// A TCP proxy that forwards one request to a node and withholds the response. The connection hangs
/// until the proxy is dropped, and then closes. The proxy accepts only one connection.
struct LossyProxy {
    address: SocketAddr,
    _close_on_drop: mpsc::Sender<()>,
}

impl LossyProxy {
    fn start(node: SocketAddr) -> LossyProxy {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound");
        let (close_on_drop, closed) = mpsc::channel();
        std::thread::spawn(move || {
            let (client, _) = listener.accept().expect("a client connects");
            drop(listener);
            forward(client, TcpStream::connect(node).expect("the peer is connected"), &closed);
        });
        LossyProxy { address, _close_on_drop: close_on_drop }
    }
}

fn forward(mut client: TcpStream, mut node: TcpStream, closed: &mpsc::Receiver<()>) {
    let request_seen = Arc::new(AtomicBool::new(false));
    let mut from = node.try_clone().expect("open");
    let mut to = client.try_clone().expect("open");
    let mute = Arc::clone(&request_seen);
    std::thread::spawn(move || {
        let mut bytes = [0; 16 << 10];
        while let Ok(length @ 1..) = from.read(&mut bytes) {
            if !mute.load(Ordering::SeqCst) {
                to.write_all(&bytes[..length]).expect("the peer is connected");
            }
        }
    });
    let mut bytes = [0; 16 << 10];
    while let Ok(length @ 1..) = client.read(&mut bytes) {
        let is_request = bytes[0] != TLS_HANDSHAKE_RECORD && length > REQUEST_BYTES_MIN;
        request_seen.store(is_request, Ordering::SeqCst);
        node.write_all(&bytes[..length]).expect("the peer is connected");
        if is_request {
            // Block until the proxy is dropped, which closes this channel.
            let _ = closed.recv();
            break;
        }
    }
    let _ = (client.shutdown(Shutdown::Both), node.shutdown(Shutdown::Both));
}

#[test]
fn refused_retry_after_a_lost_response_reports_an_unknown_outcome() {
    let home = TestHome::new();
    let cluster = TestCluster::start(&home, 1);
    let invited = cluster.run_ok(&["operator", "invite"]);
    let secret = invited["secret"].as_str().expect("a secret");
    let token = home.dir.path().join("bob.token");
    let token = token.to_str().expect("plain");
    cluster.run_ok(&["operator", "claim", secret, "--name", "bob", "--token-file", token]);

    let proxy = LossyProxy::start(cluster.nodes[0].client);
    let addresses = format!("{},{}", proxy.address, cluster.nodes[0].client);
    let ca = cluster.ca.to_str().expect("plain");
    let args = ["operator", "rm", "bob", "--addr", &addresses, "--ca", ca, "--ctx", "synod"];
    let mut command = home.command(&args);
    let child =
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the process starts");
    eventually("bob is removed", || {
        cluster.run_ok(&["operator", "ls"])["operators"] == json!(["ada"])
    });
    drop(proxy);
    let output = child.wait_with_output().expect("the process exits");
    assert_eq!(output.status.code(), Some(6), "{}", stderr(&output));
    assert!(stderr(&output).contains("may have taken effect"), "{}", stderr(&output));
    assert_eq!(stdout(&output), "");
}

#[test]
fn undo_reverts_only_the_matching_operation() {
    let home = TestHome::new();
    let cluster = TestCluster::start(&home, 1);
    let state = || cluster.run_ok(&["node", "show", "1"])["state"].clone();
    let undrain = ["node", "undrain", "1"];
    let undo_decommission = ["node", "decommission", "1", "--undo"];
    for (operation, expected_state, wrong_undo, right_undo) in [
        (["node", "decommission", "1"], "leaving", &undrain[..], &undo_decommission[..]),
        (["node", "drain", "1"], "draining", &undo_decommission[..], &undrain[..]),
    ] {
        cluster.run_ok(&operation);
        let refused = home.run(&[wrong_undo, &["--ctx", "synod"]].concat());
        assert_eq!(refused.status.code(), Some(5), "{}", stderr(&refused));
        let next = format!("synod {}", right_undo.join(" "));
        assert!(stderr(&refused).contains(&next), "{next}: {}", stderr(&refused));
        assert_eq!(state(), expected_state);
        cluster.run_ok(right_undo);
        assert_eq!(state(), "ready");
    }

    // The leadership of a frozen shard does not move, so a drain of its leader would never finish.
    // `--wait` must report that.
    cluster.run_ok(&["shard", "freeze", "2"]);
    eventually("--wait reports the frozen shard", || {
        // Retry, because on a busy machine the one-second wait may end before the node responds.
        let output = home.run(&["node", "drain", "1", "--wait", "1s", "--ctx", "synod"]);
        assert_eq!(output.status.code(), Some(6), "{}", stderr(&output));
        stderr(&output).contains("shard 2 is frozen: synod shard freeze 2 --off")
    });
    let refused = home.run(&["shard", "transfer", "2", "--to", "1", "--ctx", "synod"]);
    assert_eq!(refused.status.code(), Some(5), "{}", stderr(&refused));
}

#[test]
fn ca_rotation_of_a_given_generation_is_idempotent() {
    let home = TestHome::new();
    let cluster = TestCluster::start(&home, 1);
    let listed = || cluster.get(&["certificates"]);
    eventually("the node has reported its certificate", || {
        listed()["nodes"][0]["caGeneration"] == 0
    });
    // This client trusts only the original CA, so a second rotation would lock it out.
    let ada = cluster.admin_client();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let rotate = || -> Result<Value, RestError> {
        runtime.block_on(ada.post::<Value>(&["authority"], &json!({ "generation": 0 })))
    };
    rotate().expect("the rotation starts");
    eventually("the CA is rotated", || {
        let now = listed();
        now["ca"]["generation"] == 1 && now["rotation"] == Value::Null
    });
    assert_eq!(rotate().expect("the repeated request succeeds")["rotation"], Value::Null);
    assert_eq!(listed()["ca"]["generation"], 1);
    assert_eq!(cluster.run_ok(&["cert", "rotate-ca"])["ca"]["generation"], 2);
}
