//! A slow download, on the real binary with default settings.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use transport::{Encoding, FramedConnection};

use crate::api::{RestClient, start_default_cluster};
use crate::synod::{TEST_TIMEOUT, TestHome};

const PASSWORD: &str = "correct horse battery";
const TEXT_BYTES: usize = 62_000;
/// More than the kernel buffers, so that the node's write blocks.
const MESSAGES: usize = 12;
/// Reading this many at 64 kbit/s outlasts the timeouts of a connection.
const SLOW_MESSAGES: usize = 5;
/// An empty, masked pong frame.
const PONG: [u8; 6] = [0x8a, 0x80, 0, 0, 0, 0];

#[test]
fn slow_reader_goes_offline_but_keeps_its_connection() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let address = cluster.nodes[0].client;
    let config = client::Config::new(vec![address], std::fs::read(&cluster.ca).expect("PEM"));
    let tls = config.tls().expect("PEM");
    let scenario = Box::pin(async {
        for user in ["ann", "ben"] {
            api.register(user, PASSWORD).await;
        }
        let (ann, ben) = (api.session("ann", PASSWORD).await, api.session("ben", PASSWORD).await);
        let text = "~".repeat(TEXT_BYTES);
        let sender = transport::dial::websocket(&tls, address, Encoding::Text, Some(&ann)).await;
        let mut sender = sender.expect("the node accepts connections");
        for id in 0..MESSAGES {
            send_to_ben(&mut sender, &id.to_string(), &text).await;
        }

        let mut socket = connect(api, &ben).await;
        let mut received = 0;
        while received < MESSAGES {
            received +=
                read_frame(&mut socket, received < SLOW_MESSAGES).await.matches(&text).count();
        }
        for online in [false, true] {
            while api.call("GET /v1/presence/ben", &ben, json!({})).await.1["online"] != online {
                if online {
                    socket.write_all(&PONG).await.expect("the connection is open");
                }
                sleep(Duration::from_millis(200)).await;
            }
        }
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result =
        runtime.expect("a runtime").block_on(async { timeout(TEST_TIMEOUT * 3, scenario).await });
    result.expect("the message arrives, and its reader goes offline and returns");
}

async fn connect(api: RestClient, token: &str) -> TcpStream {
    let mut socket = TcpStream::connect(api.node).await.expect("the node listens");
    let upgrade = format!(
        "GET /chat?encoding=text HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\n\
         upgrade: websocket\r\nsec-websocket-version: 13\r\n\
         sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\nauthorization: Bearer {token}\r\n\r\n"
    );
    socket.write_all(upgrade.as_bytes()).await.expect("the connection is open");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(socket.read_u8().await.expect("a response"));
    }
    socket
}

/// Sends a message until it is stored.
async fn send_to_ben(sender: &mut FramedConnection, id: &str, text: &str) {
    let item =
        json!({ "senderId": "ann", "receiverId": "ben", "messageId": id, "messageText": text });
    loop {
        let frame = json!({ "payload": [item] }).to_string();
        sender.writer.send(&mut [frame.into()].into()).await.expect("it is open");
        let mut answer = Value::Null;
        while answer["payload"][0]["messageId"] != id {
            let frame = sender.reader.next().await.expect("it is open").expect("a frame");
            answer = serde_json::from_slice(&frame).expect("JSON");
        }
        if answer["payload"][0]["receivedServer"] == true {
            return;
        }
        assert_eq!(answer["payload"][0]["error"]["retryable"], true, "{answer}");
        sleep(Duration::from_millis(200)).await;
    }
}

/// Reads a frame, at 64 kbit/s if `is_slow`, and answers it if it is a ping.
async fn read_frame(socket: &mut TcpStream, is_slow: bool) -> String {
    let [opcode, length] = socket.read_u16().await.expect("a frame").to_be_bytes();
    assert!(matches!(opcode, 0x81 | 0x89) && length < 127, "frame {opcode:#x} of {length}");
    let length = match length {
        126 => socket.read_u16().await.expect("a length"),
        short => short.into(),
    };
    let mut payload = vec![0; length.into()];
    for chunk in payload.chunks_mut(4_000) {
        if is_slow {
            sleep(Duration::from_millis(chunk.len() as u64 / 8)).await;
        }
        socket.read_exact(chunk).await.expect("a payload");
    }
    if opcode == 0x89 {
        socket.write_all(&PONG).await.expect("the connection is open");
    }
    String::from_utf8(payload).expect("text")
}
