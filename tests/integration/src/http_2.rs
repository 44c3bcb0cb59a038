//! Test helpers that use HTTP/2 over TLS through third-party clients: `reqwest` for requests, and
//! `h2` for WebSockets (RFC 8441).

use std::net::SocketAddr;

use bytes::Bytes;
use h2::client::SendRequest;
use h2::ext::Protocol;
use h2::{RecvStream, SendStream};
use reqwest::Body;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::http::{Method, Request};
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::ExternalClient;
use crate::chat_connection::ChatConnection;
use crate::http::{HttpResponse, request_https};

/// Buffer size of the pipe between the WebSocket and its HTTP/2 stream.
const PIPE_BYTES: usize = 64 << 10;

impl ExternalClient {
    /// Sends an authenticated HTTP/2 request with an arbitrary body.
    ///
    /// # Panics
    /// If there is no response.
    pub async fn request_http_2(
        &self,
        address: SocketAddr,
        ca_pem: &[u8],
        method: &str,
        path: &str,
        body: &[u8],
    ) -> HttpResponse {
        let client = crate::tls::https_client(ca_pem, "h2", None).http2_prior_knowledge();
        let url = format!("https://{address}{path}");
        let response = request_https(client, method, &url, |request| {
            let request = request.bearer_auth(&self.token);
            // The body is sent as a stream, so that the request has no `Content-Length`.
            let chunks = futures::stream::iter([std::io::Result::Ok(body.to_vec())]);
            if body.is_empty() { request } else { request.body(Body::wrap_stream(chunks)) }
        });
        response.await.expect("a response")
    }

    /// Opens a chat connection with an extended CONNECT request.
    ///
    /// # Panics
    /// If the server refuses it.
    pub async fn open_chat_http_2(&self, address: SocketAddr, ca_pem: &[u8]) -> ChatConnection {
        let mut client = connect(address, ca_pem).await;
        let request = Request::builder()
            .method(Method::CONNECT)
            .uri("https://localhost/chat?encoding=text")
            .extension(Protocol::from_static("websocket"))
            .header("sec-websocket-version", "13")
            .header("authorization", format!("Bearer {}", self.token))
            .body(())
            .expect("a valid request");
        // Wait for the server's first frame, which carries the setting that enables extended
        // CONNECT.
        while !client.is_extended_connect_protocol_enabled() {
            tokio::task::yield_now().await;
        }
        let (response, upload) =
            client.send_request(request, false).expect("a request is permitted");
        let response = response.await.expect("a response");
        assert_eq!(response.status(), 200, "the server accepts the CONNECT");
        let (socket_end, stream_end) = tokio::io::duplex(PIPE_BYTES);
        tokio::spawn(relay(stream_end, upload, response.into_body()));
        let mut chat = ChatConnection::new(
            WebSocketStream::from_raw_socket(socket_end, Role::Client, None).await,
            &self.user,
        );
        chat.expect_welcome().await;
        chat
    }
}

/// Opens a TLS connection that offers only HTTP/2.
async fn connect(address: SocketAddr, ca_pem: &[u8]) -> SendRequest<Bytes> {
    let stream = crate::tls::connect(address, ca_pem, "h2", None).await.expect("TLS");
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(b"h2".as_slice()));
    let (client, connection) =
        h2::client::handshake(stream).await.expect("the HTTP/2 handshake succeeds");
    tokio::spawn(connection);
    client
}

/// Copies bytes between the pipe and the HTTP/2 stream until both directions are closed.
async fn relay(pipe: DuplexStream, mut upload: SendStream<Bytes>, mut download: RecvStream) {
    let (mut read, mut write) = tokio::io::split(pipe);
    let up = async {
        let mut buffer = vec![0; PIPE_BYTES];
        while let Ok(length) = read.read(&mut buffer).await {
            let end = length == 0;
            let bytes = Bytes::copy_from_slice(&buffer[..length]);
            if upload.send_data(bytes, end).is_err() || end {
                return;
            }
        }
    };
    let down = async {
        while let Some(Ok(bytes)) = download.data().await {
            let _ = download.flow_control().release_capacity(bytes.len());
            if write.write_all(&bytes).await.is_err() {
                return;
            }
        }
        let _ = write.shutdown().await;
    };
    tokio::join!(up, down);
}
