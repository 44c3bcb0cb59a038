//! Framed connections with well-behaved clients, on every transport.

use std::{collections::VecDeque, sync::mpsc, thread, time::Duration};

use axum::{Router, routing::get};
use bytes::Bytes;
use futures::{FutureExt, SinkExt, StreamExt};
use tokio::{runtime, sync::oneshot};
use tokio_tungstenite::tungstenite::Message;
use transport::{
    CloseReason, Encoding, FramedConnection, TransportError, TransportKind, dial,
    http::{Client, Method},
    memory_connection,
};

use super::support::{
    frames, start, start_with_runtime, tungstenite_client, tungstenite_client_h2, wait_for,
};

/// Sends frames of many sizes in one call and expects them back, in order.
async fn assert_echoes(mut conn: FramedConnection) -> FramedConnection {
    let sizes = [0, 1, 3, 300, 4096, 5000, 16 << 10, (16 << 10) + 1, 70_000, 300_000, 1 << 20, 2];
    let sent: Vec<Bytes> = sizes
        .iter()
        .enumerate()
        .map(|(n, size)| Bytes::from(vec![b'a' + n as u8; *size]))
        .collect();
    let mut queue: VecDeque<Bytes> = sent.iter().cloned().collect();
    let mut reader = conn.reader;
    let mut writer = conn.writer;
    let sending = async {
        writer.send(&mut queue).await.unwrap();
        assert!(queue.is_empty(), "send drains the queue");
    };
    let receiving = async {
        for frame in &sent {
            let echoed = reader.next().await.unwrap().unwrap();
            assert!(echoed == *frame, "{} bytes sent, {} received", frame.len(), echoed.len());
        }
    };
    wait_for("all echoes", futures::future::join(sending, receiving)).await;
    conn.reader = reader;
    conn.writer = writer;
    conn
}

#[tokio::test]
async fn quic_echoes_frames_of_every_size_in_order() {
    let mut server = start().await;
    let conn = dial::quic(&server.tls, server.address).await.unwrap();
    let mut conn = assert_echoes(conn).await;
    let info = server.next_opened().await;
    assert_eq!((info.kind, info.encoding), (TransportKind::Quic, Encoding::Binary));
    assert_eq!(info.bearer, None);
    conn.writer.close(CloseReason::Normal).await;
    assert_eq!(server.next_closed().await, Ok(()));
}

#[tokio::test]
async fn web_transport_echoes_frames_and_delivers_close_codes() {
    let mut server = start().await;
    let mut conn = assert_echoes(server.web_transport().await).await;
    let info = server.next_opened().await;
    assert_eq!((info.kind, info.encoding), (TransportKind::WebTransport, Encoding::Binary));
    assert_eq!((conn.kind, info.bearer), (TransportKind::WebTransport, None));
    conn.writer.close(CloseReason::Normal).await;
    assert_eq!(server.next_closed().await, Ok(()));
    let mut conn = server.web_transport().await;
    conn.writer.send(&mut frames(["last words"])).await.unwrap();
    conn.writer.close(CloseReason::Policy).await;
    assert_eq!(server.next_closed().await, Err(TransportError::Closed { code: 1008 }));
}

#[tokio::test]
async fn websocket_echoes_binary_frames_of_every_size_in_order() {
    let mut server = start().await;
    let conn = dial::websocket(&server.tls, server.address, Encoding::Binary, Some("t0ken"))
        .await
        .unwrap();
    let mut conn = assert_echoes(conn).await;
    let info = server.next_opened().await;
    assert_eq!((info.kind, info.encoding), (TransportKind::WebSocket, Encoding::Binary));
    assert_eq!(info.bearer.as_deref(), Some("t0ken"));
    assert!(info.peer.unwrap().ip().is_loopback());
    conn.writer.close(CloseReason::Normal).await;
    assert_eq!(server.next_closed().await, Ok(()));
}

#[tokio::test]
async fn websocket_echoes_text() {
    let mut server = start().await;
    let conn = dial::websocket(&server.tls, server.address, Encoding::Text, None).await.unwrap();
    let mut conn = assert_echoes(conn).await;
    let info = server.next_opened().await;
    assert_eq!((info.encoding, info.bearer), (Encoding::Text, None));
    conn.writer.send(&mut frames(["grüße 🙂"])).await.unwrap();
    assert_eq!(wait_for("an echo", conn.reader.next()).await.unwrap().unwrap(), "grüße 🙂");
}

#[tokio::test]
async fn tungstenite_client_interoperates_over_http1() {
    let mut server = start().await;
    let mut socket = tungstenite_client(&server, "text").await;
    socket.send(Message::text("hello")).await.unwrap();
    let echoed = wait_for("an echo", socket.next()).await.unwrap().unwrap();
    assert_eq!(echoed, Message::text("hello"));
    socket.send(Message::Ping(Bytes::from("are you there"))).await.unwrap();
    let pong = wait_for("a pong", socket.next()).await.unwrap().unwrap();
    assert_eq!(pong, Message::Pong(Bytes::from("are you there")));
    socket.close(None).await.unwrap();
    assert_eq!(server.next_closed().await, Ok(()));
    let closed = wait_for("the reply to the close frame", socket.next()).await;
    assert!(matches!(closed, Some(Ok(Message::Close(_))) | None), "{closed:?}");
}

#[tokio::test]
async fn text_connection_accepts_binary_frames_up_to_the_size_limit() {
    let server = start().await;
    let mut socket = tungstenite_client(&server, "text").await;
    for text in ["{}".to_owned(), "x".repeat(1 << 20)] {
        socket.send(Message::binary(text.clone())).await.unwrap();
        let mut data =
            socket.by_ref().map(Result::unwrap).filter(|next| std::future::ready(!next.is_ping()));
        let echoed = wait_for("an echo", data.next()).await.unwrap();
        assert!(echoed == Message::text(text), "a text connection replies with text messages");
    }
}

#[tokio::test]
async fn tungstenite_client_interoperates_over_http2() {
    let mut server = start().await;
    for (encoding, message) in
        [("text", Message::text("hello")), ("binary", Message::binary(vec![7; 100_000]))]
    {
        let mut socket = tungstenite_client_h2(&server, encoding).await;
        socket.send(message.clone()).await.unwrap();
        let mut data =
            socket.by_ref().map(Result::unwrap).filter(|next| std::future::ready(!next.is_ping()));
        let echoed = wait_for("an echo", data.next()).await.unwrap();
        assert!(echoed == message);
        let info = server.next_opened().await;
        assert_eq!(info.kind, TransportKind::WebSocket);
        assert_eq!(info.bearer.as_deref(), Some("over-h2"));
        socket.close(None).await.unwrap();
        assert_eq!(server.next_closed().await, Ok(()));
    }
}

#[tokio::test]
async fn fragments_are_reassembled_around_a_ping() {
    use tokio::io::AsyncWriteExt;
    let server = start().await;
    let mut stream = super::support::raw_websocket(&server, "text").await;
    // Three frames: a non-final fragment "hel", a ping, and the final fragment "lo". The masks are
    // all zeros, so the text stays readable.
    stream.write_all(b"\x01\x83\0\0\0\0hel\x89\x80\0\0\0\0\x80\x82\0\0\0\0lo").await.unwrap();
    let mut socket = tokio_tungstenite::WebSocketStream::from_raw_socket(
        stream,
        tokio_tungstenite::tungstenite::protocol::Role::Client,
        None,
    )
    .await;
    let mut received = Vec::new();
    while received.len() < 2 {
        received.push(wait_for("a pong and an echo", socket.next()).await.unwrap().unwrap());
    }
    assert!(received.contains(&Message::text("hello")), "{received:?}");
    assert!(received.contains(&Message::Pong(Bytes::new())), "{received:?}");
}

/// Checks that ten thousand small frames sent in one call are echoed in order.
async fn assert_keeps_order(mut conn: FramedConnection) {
    const COUNT: u32 = 10_000;
    let mut queue: VecDeque<Bytes> = (0..COUNT).map(|n| Bytes::from(n.to_string())).collect();
    let sending = async { conn.writer.send(&mut queue).await.unwrap() };
    let receiving = async {
        for n in 0..COUNT {
            let frame = conn.reader.next().await.unwrap().unwrap();
            assert_eq!(frame, n.to_string());
        }
    };
    wait_for("ten thousand echoes", futures::future::join(sending, receiving)).await;
}

#[tokio::test]
async fn large_batch_of_frames_stays_in_order() {
    let server = start().await;
    assert_keeps_order(dial::quic(&server.tls, server.address).await.unwrap()).await;
    assert_keeps_order(server.web_transport().await).await;
    for encoding in [Encoding::Binary, Encoding::Text] {
        let conn = dial::websocket(&server.tls, server.address, encoding, None).await.unwrap();
        assert_keeps_order(conn).await;
    }
}

/// Cancels a blocked send and a pending read, then checks that every frame arrives exactly once.
async fn assert_cancel_safe(mut conn: FramedConnection) {
    const FRAMES: usize = 40;
    const BYTES: usize = 900_000;
    assert!(conn.reader.next().now_or_never().is_none(), "nothing was sent yet");
    let mut queue: VecDeque<Bytes> =
        (0..FRAMES).map(|n| Bytes::from(vec![b'A' + n as u8; BYTES])).collect();
    // The server stops reading while its echoes go unread, so this send cannot finish.
    let result =
        tokio::time::timeout(Duration::from_millis(300), conn.writer.send(&mut queue)).await;
    assert!(result.is_err(), "the send must block once the buffers are full");
    let mut received = 0;
    while received < FRAMES {
        tokio::select! {
            biased;
            frame = conn.reader.next() => {
                let frame = frame.unwrap().unwrap();
                assert_eq!(frame.len(), BYTES);
                assert!(frame.iter().all(|byte| *byte == b'A' + received as u8));
                received += 1;
            }
            sent = conn.writer.send(&mut queue) => {
                sent.unwrap();
                while received < FRAMES {
                    let frame = wait_for("an echo", conn.reader.next()).await.unwrap().unwrap();
                    assert!(frame.iter().all(|byte| *byte == b'A' + received as u8));
                    received += 1;
                }
            }
        }
    }
}

#[tokio::test]
async fn cancelled_sends_and_reads_lose_and_duplicate_nothing() {
    let server = start().await;
    let conn = dial::quic(&server.tls, server.address).await.unwrap();
    wait_for("all echoes over QUIC", assert_cancel_safe(conn)).await;
    let conn = server.web_transport().await;
    wait_for("all echoes over WebTransport", assert_cancel_safe(conn)).await;
    let conn = dial::websocket(&server.tls, server.address, Encoding::Binary, Some("t0ken"));
    wait_for("all echoes over WebSocket", assert_cancel_safe(conn.await.unwrap())).await;
}

#[tokio::test]
async fn close_reason_arrives_after_earlier_frames() {
    let (mut local, mut remote) = memory_connection();
    local.writer.send(&mut frames(["last words"])).await.unwrap();
    local.writer.close(CloseReason::GoingAway).await;
    assert_eq!(remote.reader.next().await.unwrap().unwrap(), "last words");
    assert_eq!(remote.reader.next().await, Err(TransportError::Closed { code: 1001 }));
    assert!(local.writer.send(&mut frames(["too late"])).await.is_err());
}

#[tokio::test]
async fn dropping_a_memory_connection_ends_the_other_side() {
    let (local, mut remote) = memory_connection();
    drop(local);
    assert!(matches!(remote.reader.next().await, Err(TransportError::Lost(_))));
    assert!(matches!(remote.writer.send(&mut frames(["?"])).await, Err(TransportError::Lost(_))));
}

#[test]
fn close_codes_round_trip() {
    for reason in CloseReason::ALL {
        assert_eq!(CloseReason::from_code(reason.code().into()), Some(reason));
    }
    assert_eq!(CloseReason::from_code(4999), None);
}

#[tokio::test]
async fn blocked_background_runtime_does_not_delay_connections() {
    let background = runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("background")
        .enable_all()
        .build()
        .unwrap();
    let thread_name = || async { thread::current().name().unwrap_or_default().to_owned() };
    let router = Router::new().route("/thread", get(thread_name));
    let server =
        start_with_runtime(Some(background.handle().clone()), Default::default(), router).await;
    let response = Client::new(server.tls.clone());
    let response =
        response.request(Method::GET, server.address, "/thread", None, None).await.unwrap();
    assert_eq!(response.body, "background");

    let conn = dial::websocket(&server.tls, server.address, Encoding::Binary, None).await.unwrap();
    let conn = assert_echoes(conn).await;
    let mut h2_socket = tungstenite_client_h2(&server, "text").await;
    // Block the background runtime's only thread, as a heavy request would.
    let (release, released) = mpsc::channel::<()>();
    let (blocked_tx, blocked) = oneshot::channel();
    background.spawn(async move {
        blocked_tx.send(()).unwrap();
        released.recv()
    });
    wait_for("the background thread to block", blocked).await.unwrap();
    assert_echoes(conn).await;
    h2_socket.send(Message::text("one")).await.unwrap();
    let echoed = wait_for("an echo", h2_socket.next()).await.unwrap().unwrap();
    assert_eq!(echoed, Message::text("one"));
    release.send(()).unwrap();
    background.shutdown_background();
}
