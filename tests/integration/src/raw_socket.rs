//! A chat WebSocket for tests that are about the exact bytes of frames.

use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use transport::Encoding;

use crate::{RestClient, http, net, with_timeout};

/// A chat connection that parses nothing. It answers pings only while the test reads from it.
pub struct RawSocket(WebSocketStream<Box<dyn net::Stream>>);

impl RawSocket {
    /// Connects with the node and the token of `client`, and waits for the node's first frame.
    pub async fn open(client: &RestClient, encoding: Encoding) -> Self {
        let name = if encoding == Encoding::Text { "text" } else { "binary" };
        let url = format!("ws://{}/chat?encoding={name}", client.address);
        let request = http::websocket_request(&url, client.token.as_deref());
        let stream = net::connect(client.address).await.expect("the node listens");
        let opened = tokio_tungstenite::client_async(request, stream).await;
        let mut socket = Self(opened.expect("the handshake succeeds").0);
        socket.receive().await;
        socket
    }

    /// Sends a string as a text frame, or bytes as a binary frame.
    pub async fn send(&mut self, frame: impl Into<Message>) {
        self.0.send(frame.into()).await.expect("the connection is open");
    }

    /// Returns the next text or binary frame.
    pub async fn receive(&mut self) -> Bytes {
        let frame = async {
            loop {
                let message = self.0.next().await.expect("the connection is open");
                let message = message.expect("a valid frame");
                if message.is_text() || message.is_binary() {
                    return message.into_data();
                }
            }
        };
        with_timeout(frame).await
    }

    /// Reads until the connection ends, and returns the close code.
    pub async fn wait_for_close(&mut self) -> Option<u16> {
        loop {
            if let Message::Close(frame) = self.0.next().await?.ok()? {
                return frame.map(|frame| frame.code.into());
            }
        }
    }
}
