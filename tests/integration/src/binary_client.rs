//! A WebSocket client for the binary protocol, which encrypting clients use.

use std::net::SocketAddr;

use futures::stream::SplitSink;
use futures::{SinkExt as _, StreamExt as _};
use proto::frame::{ClientFrame, ServerFrame, decode_server_frame, encode_client_frame};
use proto::frames::{self, MessageBody, send, sent};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{WebSocketStream, client_async};
use tokio_util::task::AbortOnDropHandle;

use crate::{ExternalClient, http, net, with_timeout};

/// An open connection. A background task answers pings, and puts delivered messages in one queue
/// and all other frames in another. The methods panic on timeout, or if the connection is closed.
pub struct BinaryClient {
    sink: SplitSink<WebSocketStream<Box<dyn net::Stream>>, Message>,
    frames: UnboundedReceiver<ServerFrame>,
    messages: UnboundedReceiver<frames::Message>,
    _reader: AbortOnDropHandle<()>,
}

impl BinaryClient {
    /// Opens an authenticated connection to a node's plain HTTP address.
    pub async fn connect(node: SocketAddr, client: &ExternalClient) -> Self {
        Self::open(node, Some(&client.token)).await
    }

    /// Like [`Self::connect`], but takes an arbitrary token. If `token` is `None`, the first frame
    /// that the test sends must be `Hello`.
    pub async fn open(node: SocketAddr, token: Option<&str>) -> Self {
        let request = http::websocket_request(&format!("ws://{node}/chat?encoding=binary"), token);
        let stream = net::connect(node).await.expect("the node listens");
        let (socket, _) = client_async(request, stream).await.expect("the connection opens");
        let (sink, mut stream) = socket.split();
        let (frame_tx, frames) = unbounded_channel();
        let (message_tx, messages) = unbounded_channel();
        let reader = tokio::spawn(async move {
            while let Some(Ok(message)) = stream.next().await {
                let Message::Binary(bytes) = message else { continue };
                match decode_server_frame(bytes).expect("a valid frame").expect("a known frame") {
                    ServerFrame::Deliver(deliver) => {
                        for message in deliver.messages {
                            let _ = message_tx.send(message);
                        }
                    }
                    other => drop(frame_tx.send(other)),
                }
            }
        });
        Self { sink, frames, messages, _reader: AbortOnDropHandle::new(reader) }
    }

    /// Sends any frame without waiting for a response.
    pub async fn write(&mut self, frame: ClientFrame) {
        let message = Message::Binary(encode_client_frame(frame));
        self.sink.send(message).await.expect("the connection is open");
    }

    /// Sends a message once, and returns its seq or the refusal.
    pub async fn send(
        &mut self,
        to: send::To,
        id: &str,
        body: MessageBody,
    ) -> Result<u64, frames::Problem> {
        let send = frames::Send {
            tag: 1,
            to: Some(to),
            message_id: id.to_owned(),
            body: Some(body),
            ..Default::default()
        };
        self.write(ClientFrame::Send(send)).await;
        let result = self.wait_for(|frame| match frame {
            ServerFrame::Sent(sent) => sent.result,
            _ => None,
        });
        match result.await {
            sent::Result::Stored(stored) => Ok(stored.seq),
            sent::Result::Problem(problem) => Err(problem),
        }
    }

    /// Returns the next frame other than `Deliver`.
    pub async fn next_frame(&mut self) -> ServerFrame {
        with_timeout(self.frames.recv()).await.expect("the connection is open")
    }

    /// Waits for the first frame from which `select` returns a value, skipping others.
    pub async fn wait_for<T>(&mut self, select: impl Fn(ServerFrame) -> Option<T>) -> T {
        let wait = async {
            loop {
                if let Some(value) = select(self.next_frame().await) {
                    return value;
                }
            }
        };
        with_timeout(wait).await
    }

    /// Returns the next delivered message.
    pub async fn next_message(&mut self) -> frames::Message {
        with_timeout(self.messages.recv()).await.expect("the connection is open")
    }

    /// Waits until the message with this seq is delivered, skipping others.
    pub async fn wait_for_message(&mut self, seq: u64) -> frames::Message {
        loop {
            let message = self.next_message().await;
            if message.seq == seq {
                return message;
            }
        }
    }
}
