//! Tests situations that are specific to phones: the app is killed or suspended, it receives push
//! notifications, and its network blocks UDP.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use synod_client::messenger::{
    ConnectionState, MessageEncryption, NewMessage, Peer, PushTarget, SynodError, TransportInUse,
};
use tests::{Cluster, MockServer, str_field, wait_until, with_timeout};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::process::Command;

use super::{World, describe, is_caught_up, open, send, watch_until};

/// Returns the command that runs `messenger_client` with the directory of a device.
fn second_process(world: &World, device: &str, arguments: &[&str]) -> Command {
    let (options, ca) = (world.options(device), world.path("ca.pem"));
    std::fs::write(&ca, world.cluster.ca_pem()).expect("the directory is writable");
    let mut command = Command::new(env!("CARGO_BIN_EXE_messenger_client"));
    command.args([options.url, ca, options.directory]).args(arguments);
    command.stdout(Stdio::piped()).kill_on_drop(true);
    command
}

/// Key reuse is detected indirectly. Bob deletes each key after use, so if Alice encrypted two
/// messages with the same key, he could not decrypt the second one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_process_loses_no_message_or_file_and_uses_no_key_twice() {
    let world = World::start().await;
    let (alice, bob) = (world.device("alice").await, world.device("bob").await);
    with_timeout(alice.encryption().enable(&Peer::user("bob"))).await.expect("it is encrypted");
    alice.stop().await;
    let mut queued = Vec::new();
    for lines_before_kill in 1..=12 {
        let name = format!("run{lines_before_kill}");
        let mut child = second_process(&world, "alice", &["send", &name]).spawn().expect("built");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let enough = queued.len() + lines_before_kill;
        while let Some(id) = with_timeout(lines.next_line()).await.expect("a pipe") {
            queued.push(id);
            if queued.len() == enough {
                child.start_kill().expect("it runs");
            }
        }
        assert!(queued.len() >= enough, "{name} has ended by itself");
        child.wait().await.expect("it has ended");
    }
    let alice = world.device("alice").await;
    send(&alice, &Peer::user("bob"), "last").await;
    let mut screen = open(&bob, &Peer::user("alice"));
    screen.until(|items, _| items.last().and_then(describe).is_some_and(|it| it == "last")).await;

    let mut received = screen.messages();
    assert!(received.iter().all(|it| it.encryption == MessageEncryption::Decrypted));
    // Ignore messages that were queued just before a kill, when the process had not yet printed
    // their ids.
    received.retain(|message| queued.contains(&message.text));
    assert_eq!(Vec::from_iter(received.iter().map(|message| message.text.clone())), queued);
    for message in received {
        let count: u64 = message.text.rsplit('-').next().expect("an id").parse().expect("a count");
        if count.is_multiple_of(3) {
            assert_eq!(
                world.download(&bob, &message).await,
                message.text.repeat(10_000).as_bytes()
            );
        }
    }
    let copies = std::fs::read_dir(world.path("alice/uploads")).expect("a directory");
    assert_eq!(copies.count(), 0, "the copies of sent files are deleted");
}

fn read_files(directory: &str) -> BTreeMap<std::ffi::OsString, Vec<u8>> {
    let entries = std::fs::read_dir(directory).expect("a directory").flatten();
    let files = entries.filter_map(|it| Some((it.file_name(), std::fs::read(it.path()).ok()?)));
    // Ignore `store.db-shm`. SQLite's readers record their position in this index file, but it
    // holds none of the data.
    files.filter(|(name, content)| name != "store.db-shm" && !content.is_empty()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_shows_an_encrypted_notification_and_changes_nothing() {
    let mut google = MockServer::start().await;
    let mut cluster = Cluster::builder().nodes(1).prepare();
    let account = include_str!("../../push/service-account.json");
    std::fs::write(cluster.node_dir(1).join("google.json"), account).expect("a writable directory");
    let url = google.url("");
    cluster.configure(1, &format!("[push.fcm]\naccount = \"google.json\"\nurl = \"{url}\"\n"));
    cluster.start_all().await;
    let world = World::with(cluster).await;
    let (alice, bob) = (world.device("alice").await, world.device("bob").await);
    let (to_bob, to_alice) = (Peer::user("bob"), Peer::user("alice"));
    alice.account().set_display_name("Alice A.").await.expect("renamed");
    with_timeout(alice.encryption().enable(&to_bob)).await.expect("it is encrypted");
    send(&alice, &to_bob, "in the foreground").await;
    open(&bob, &to_alice).shows(&["in the foreground"]).await;
    bob.push().register(PushTarget::Fcm { token: "token".to_owned() }).await.expect("registered");

    let mut notification_of = async |seq: u64| loop {
        let data = google.next_request().await.json()["message"]["data"].clone();
        if data["sequence"] == seq.to_string().as_str() {
            let arguments = ["notify", str_field(&data, "conversationId"), &seq.to_string()];
            let output = with_timeout(second_process(&world, "bob", &arguments).output()).await;
            break String::from_utf8(output.expect("it runs").stdout).expect("text");
        }
    };
    // A phone that is connected in the background still gets its notification. The application has
    // the store open while the second process reads it.
    let mut states = bob.watch_connection();
    bob.set_background(true).await;
    let slow = ConnectionState::Online { transport: TransportInUse::WebSocket, is_caught_up: true };
    watch_until(&mut states, |state| *state == slow).await;
    let seq = send(&alice, &to_bob, "in the background").await.seq;
    assert_eq!(notification_of(seq).await, "Alice A.: in the background\n");

    // While bob's app is suspended, alice's new device changes the conversation's keys.
    bob.suspend().await.expect("it has a directory");
    let before = read_files(&world.path("bob"));
    let tablet = world.device("alice.tablet").await;
    let seq = send(&tablet, &to_bob, "while suspended").await.seq;
    assert_eq!(notification_of(seq).await, "Alice A.: while suspended\n");
    assert!(read_files(&world.path("bob")) == before, "the directory has changed");
    bob.resume().await.expect("the store opens");
    let all = ["in the foreground", "in the background", "while suspended"];
    open(&bob, &to_alice).shows(&all).await;
}

/// A network that forwards TCP to a node, and drops UDP.
#[derive(Default)]
struct Firewall {
    dropped_datagrams: AtomicUsize,
    open_connections: AtomicUsize,
}

impl Firewall {
    async fn start(address: SocketAddr, node: SocketAddr) -> Arc<Firewall> {
        let firewall = Arc::new(Firewall::default());
        let tcp = TcpListener::bind(address).await.expect("the port is free");
        let udp = UdpSocket::bind(address).await.expect("the port is free");
        let counts = firewall.clone();
        tokio::spawn(async move {
            while udp.recv(&mut [0; 2048]).await.is_ok() {
                counts.dropped_datagrams.fetch_add(1, Relaxed);
            }
        });
        let counts = firewall.clone();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = tcp.accept().await {
                let counts = counts.clone();
                counts.open_connections.fetch_add(1, Relaxed);
                tokio::spawn(async move {
                    if let Ok(mut server) = TcpStream::connect(node).await {
                        let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
                    }
                    counts.open_connections.fetch_sub(1, Relaxed);
                });
            }
        });
        firewall
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_udp_is_remembered_and_a_suspended_client_has_no_socket() {
    let address = tests::net::free_address();
    let mut cluster = Cluster::builder().nodes(1).prepare();
    cluster.configure(1, &format!("[advertise]\nclient = \"{address}\"\n"));
    let firewall = Firewall::start(address, cluster.client_address(1)).await;
    cluster.start_all().await;
    let world = World { address, ..World::with(cluster).await };
    world.backend.provision("bob").await;
    let alice = world.device("alice").await;
    let over_tcp =
        ConnectionState::Online { transport: TransportInUse::WebSocket, is_caught_up: true };
    assert_eq!(alice.connection_state(), over_tcp);
    wait_until("QUIC is given up", async || {
        let session = std::fs::read_to_string(world.path("alice/session.json")).expect("a file");
        !session.contains(r#""udp_blocked_until_ms":0"#)
    })
    .await;

    let mut screen = open(&alice, &Peer::user("bob"));
    alice.messages().enqueue(&Peer::user("bob"), NewMessage::text("hi")).await.expect("queued");
    alice.suspend().await.expect("it has a directory");
    wait_until("all sockets are closed", async || firewall.open_connections.load(Relaxed) == 0)
        .await;
    assert_eq!(alice.account().devices().await, Err(SynodError::Suspended));
    alice.resume().await.expect("the store opens");
    screen.shows(&["hi"]).await;
    alice.stop().await;

    let dropped = firewall.dropped_datagrams.load(Relaxed);
    let alice = world.device("alice").await;
    send(&alice, &Peer::user("bob"), "again").await;
    assert_eq!(firewall.dropped_datagrams.load(Relaxed), dropped, "it has tried UDP again");
    alice.network_changed().await;
    wait_until("it tries UDP", async || firewall.dropped_datagrams.load(Relaxed) > dropped).await;
    watch_until(&mut alice.watch_connection(), is_caught_up).await;
}
