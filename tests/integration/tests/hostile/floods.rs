//! Flood attacks: valid frames, streams and connections in excessive numbers.

use std::time::Duration;

use futures::future::join_all;
use tests::Cluster;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::http::Request;

use crate::malformed::{
    closes_with, connect_http_2, connect_plain, masked_frame, send_until_closed, upgrade_websocket,
};
use crate::resource_use::{memory_mib, metric};

/// Time for the node to drop abandoned connections. Its idle timeout is 5 s, but the machine may be
/// busy.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);
/// If the node accepts no new stream for this long, the test assumes that it has cut off the
/// connection.
const STREAM_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of connections that each send a 1 MiB frame without its last byte.
const PARTIAL_FRAME_CONNECTIONS: u64 = 64;
/// Memory allowed on top of the buffered frames, for the connections themselves and what the
/// allocator retains.
const OVERHEAD_MIB: u64 = 32;

/// Floods the node with pings, and then with unsolicited pongs. In both cases the node must close
/// the connection.
pub(crate) async fn pings(cluster: &Cluster) {
    let attacker = cluster.create_user(1, "pinger").await;
    for opcode in [0x9, 0xa] {
        let (stream, _) =
            upgrade_websocket(connect_plain(cluster).await, "text", Some(&attacker.token), "")
                .await;
        let flood = masked_frame(opcode, b"are you there?").repeat(50_000);
        assert!(closes_with(&send_until_closed(stream, &flood).await, 4429), "opcode {opcode}");
    }
}

/// Sends a message with an endless series of continuation frames.
pub(crate) async fn fragments(cluster: &Cluster) {
    let attacker = cluster.create_user(1, "shredder").await;
    for fragment in [&b""[..], b"x"] {
        let (stream, _) =
            upgrade_websocket(connect_plain(cluster).await, "text", Some(&attacker.token), "")
                .await;
        let mut first = masked_frame(0x1, fragment);
        let mut next = masked_frame(0x0, fragment);
        first[0] &= 0x7f;
        next[0] &= 0x7f;
        let received = send_until_closed(stream, &[first, next.repeat(20_000)].concat()).await;
        assert!(closes_with(&received, 4429), "a fragment flood closes the connection");
    }
}

/// Sends incomplete frames of the maximum size on many connections at once.
///
/// The node must buffer nothing for unauthenticated clients. For each authenticated client it may
/// buffer one frame, in a buffer of up to twice the frame's size.
pub(crate) async fn incomplete_frames(cluster: &Cluster) {
    let attacker = cluster.create_user(1, "holder").await;
    let frame = masked_frame(0x1, &vec![b'x'; 1 << 20]);
    for (token, buffered_mib) in
        [(None, 0), (Some(&*attacker.token), 2 * PARTIAL_FRAME_CONNECTIONS)]
    {
        let before = memory_mib(cluster);
        let all = (0..PARTIAL_FRAME_CONNECTIONS).map(async |_| {
            let (mut stream, _) =
                upgrade_websocket(connect_plain(cluster).await, "text", token, "").await;
            // The node may refuse the frame and close the connection before the write completes.
            let _ = stream.write_all(&frame[..frame.len() - 1]).await;
            stream
        });
        let streams = join_all(all).await;
        let now = memory_mib(cluster);
        assert!(
            now <= before + buffered_mib + OVERHEAD_MIB,
            "memory grew from {before} to {now} MiB"
        );
        drop(streams);
    }
}

/// Floods the node with invalid one-byte frames.
///
/// In the binary encoding, the first such frame closes the connection. In the text encoding, each
/// frame gets an error response. If the client does not read those responses, backpressure keeps it
/// from sending more.
pub(crate) async fn small_frames(cluster: &Cluster) {
    let attacker = cluster.create_user(1, "sprinkler").await;
    let (stream, _) =
        upgrade_websocket(connect_plain(cluster).await, "binary", Some(&attacker.token), "").await;
    let received = send_until_closed(stream, &masked_frame(0x2, b"x").repeat(20_000)).await;
    assert!(closes_with(&received, 1002), "an invalid binary frame closes the connection");

    let before = memory_mib(cluster);
    let (stream, _) =
        upgrade_websocket(connect_plain(cluster).await, "text", Some(&attacker.token), "").await;
    let (reader, mut writer) = tokio::io::split(stream);
    let flood = masked_frame(0x1, b"x").repeat(1000);
    let mut written = 0;
    // Write without reading until the node stops reading too.
    while let Ok(Ok(())) = timeout(Duration::from_secs(1), writer.write_all(&flood)).await {
        written += flood.len();
        if written > 64 << 20 {
            break;
        }
    }
    assert!(written <= 64 << 20, "no backpressure: the node accepted {written} bytes");
    assert!(memory_mib(cluster,) <= before + 64, "unread responses do not accumulate");
    drop((reader, writer));
}

/// Opens HTTP/2 streams and resets them immediately (CVE-2023-44487).
pub(crate) async fn rapid_reset(cluster: &Cluster) {
    let all = (0..4).map(async |_| {
        let stream = connect_http_2(cluster).await;
        let (mut client, connection) =
            h2::client::handshake(stream).await.expect("the HTTP/2 handshake succeeds");
        let connection = tokio::spawn(connection);
        for _ in 0..1_000 {
            let request = Request::builder().uri("https://localhost/v1/presence/alice").body(());
            let ready = timeout(STREAM_TIMEOUT, client.clone().ready()).await;
            let Ok(Ok(mut ready)) = ready else { break };
            let Ok((response, _)) = ready.send_request(request.expect("a request"), true) else {
                break;
            };
            drop(response);
            client = ready;
            tokio::task::yield_now().await;
        }
        drop(client);
        connection.abort();
    });
    join_all(all).await;
}

/// Opens connections and drops them before the upgrade, after it, and after authentication.
pub(crate) async fn connection_churn(cluster: &Cluster) {
    let attacker = cluster.create_user(1, "caller").await;
    for _ in 0..5 {
        let all = (0..100).map(async |n| {
            let stream = connect_plain(cluster).await;
            match n % 3 {
                0 => drop(stream),
                1 => drop(upgrade_websocket(stream, "text", None, "").await),
                _ => drop(upgrade_websocket(stream, "text", Some(&attacker.token), "").await),
            }
        });
        join_all(all).await;
    }
    // The node must release all the dropped connections.
    let released = async {
        while metric(cluster, "synod_connections{kind=\"websocket\"} ").await > 3.0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    timeout(CLEANUP_TIMEOUT, released).await.expect("dropped connections are released");
}
