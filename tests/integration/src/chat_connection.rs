//! A WebSocket chat connection that uses the public JSON protocol and, like a browser, reads
//! continuously.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use futures::{Sink, SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{Error, Message};

/// An event from the socket's reader task.
enum SocketEvent {
    Frame(Value),
    /// The server closed the connection with this code.
    Closed(u16),
}

/// An open chat connection. A background task buffers incoming frames and answers pings, whether or
/// not the test is reading.
pub struct ChatConnection {
    sink: Pin<Box<dyn Sink<Message, Error = Error> + Send>>,
    events: mpsc::UnboundedReceiver<SocketEvent>,
    reader_task: JoinHandle<()>,
    close_code: Option<u16>,
    connection_id: String,
    resume_token: String,
    reset: bool,
    user: String,
}

impl ChatConnection {
    /// Wraps an open WebSocket for `user`.
    pub fn new<S>(socket: WebSocketStream<S>, user: &str) -> Self
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (sink, mut stream) = socket.split();
        let (event_tx, incoming) = mpsc::unbounded_channel();
        let reader_task = tokio::spawn(async move {
            while let Some(Ok(message)) = stream.next().await {
                let incoming = match message {
                    Message::Text(text) => {
                        SocketEvent::Frame(serde_json::from_str(&text).expect("frames are JSON"))
                    }
                    Message::Close(Some(frame)) => SocketEvent::Closed(frame.code.into()),
                    _ => continue,
                };
                if event_tx.send(incoming).is_err() {
                    return;
                }
            }
        });
        let connection_id = String::new();
        let resume_token = String::new();
        let user = user.to_owned();
        let sink = Box::pin(sink);
        let close_code = None;
        let reset = false;
        Self {
            sink,
            events: incoming,
            reader_task,
            close_code,
            connection_id,
            resume_token,
            reset,
            user,
        }
    }

    /// Reads the server's welcome frame, which carries the connection id.
    ///
    /// # Panics
    /// If the first frame is anything else.
    pub async fn expect_welcome(&mut self) {
        assert!(self.try_read_welcome().await, "the first frame is a welcome with a connection id");
    }

    /// Reads the server's welcome frame. Returns `false` if the connection closes or an error
    /// arrives instead.
    ///
    /// # Panics
    /// On timeout.
    pub async fn try_read_welcome(&mut self) -> bool {
        let Some(first) = self.try_next_frame().await else { return false };
        let Some(id) = first["connection_id"].as_str() else { return false };
        self.connection_id = id.to_owned();
        self.resume_token = first["resume"].as_str().unwrap_or_default().to_owned();
        self.reset = first["reset"] == true;
        first.get("error").is_none() && !id.is_empty() && !self.resume_token.is_empty()
    }

    /// Returns the id that the server assigned to this connection.
    #[must_use]
    pub fn connection_id(&self) -> &str {
        &self.connection_id
    }

    /// Builds a direct message in the public JSON format.
    #[must_use]
    pub fn message(&self, to: &str, id: &str, text: &str) -> Value {
        json!({
            "senderId": self.user, "receiverId": to, "messageId": id,
            "timestamp": "9:47PM 12-1-2023", "attachment": false, "attachmentURI": "", "messageText": text,
        })
    }

    /// Builds a group message.
    #[must_use]
    pub fn group_message(&self, group: &str, id: &str, text: &str) -> Value {
        json!({ "senderId": self.user, "groupId": group, "messageId": id, "messageText": text })
    }

    /// Sends a direct message without waiting for the response.
    ///
    /// # Panics
    /// If the connection is closed.
    pub async fn send(&mut self, to: &str, id: &str, text: &str) {
        let item = self.message(to, id, text);
        self.send_item(item).await;
    }

    /// Sends a message and returns the server's response, whether it was accepted or refused.
    ///
    /// # Panics
    /// If the connection is closed, or on timeout.
    pub async fn request(&mut self, item: Value) -> Value {
        let id = item["messageId"].clone();
        self.send_item(item).await;
        self.wait_for_item(|item| item["messageId"] == id && item.get("messageText").is_none())
            .await
    }

    /// Sends a message and returns the server's response, or `None` if the connection closes first.
    ///
    /// # Panics
    /// On timeout.
    pub async fn try_request(&mut self, item: Value) -> Option<Value> {
        let id = item["messageId"].clone();
        let frame = json!({ "connection_id": self.connection_id, "payload": [item] });
        self.sink.send(Message::text(frame.to_string())).await.ok()?;
        let is_response =
            |item: &Value| item["messageId"] == id && item.get("messageText").is_none();
        loop {
            let frame = self.try_next_frame().await?;
            if let Some(response) = payload_items(&frame).into_iter().find(is_response) {
                return Some(response);
            }
        }
    }

    /// Sends a direct message and returns its acknowledgement, like [`Self::send_ok`].
    ///
    /// # Panics
    /// If the message is refused.
    pub async fn send_text_ok(&mut self, to: &str, id: &str, text: &str) -> Value {
        let item = self.message(to, id, text);
        self.send_ok(item).await
    }

    /// Sends a message once, and returns its acknowledgement.
    ///
    /// # Panics
    /// If the message is refused.
    pub async fn send_ok(&mut self, item: Value) -> Value {
        let response = self.request(item).await;
        assert_eq!(response["receivedServer"], json!(true), "{response}");
        response
    }

    /// Like [`Self::send_ok`], but sends the message again after a retryable error. Use it during a
    /// fault that the test has caused.
    ///
    /// # Panics
    /// If the message is refused with an error that is not retryable, or on timeout.
    pub async fn send_retrying(&mut self, item: Value) -> Value {
        let attempts = async {
            loop {
                let response = self.request(item.clone()).await;
                if response["error"]["retryable"] != true {
                    assert_eq!(response["receivedServer"], json!(true), "{response}");
                    return response;
                }
                crate::advance(crate::rest_client::RETRY_PAUSE).await;
            }
        };
        with_timeout(attempts).await
    }

    /// Sends a message that must be refused, and returns the error.
    ///
    /// # Panics
    /// If the message is accepted.
    pub async fn send_err(&mut self, item: Value) -> Value {
        let response = self.request(item).await;
        assert_eq!(response["receivedServer"], json!(false), "{response}");
        response["error"].clone()
    }

    /// Confirms all messages up to `message`, which is either a received message or the
    /// acknowledgement of a sent one.
    ///
    /// `receipt_field` selects the kind of confirmation: it names the field that is set to true in
    /// the item that is sent.
    ///
    /// # Panics
    /// If the connection is closed.
    pub async fn confirm(&mut self, message: &Value, receipt_field: &str) {
        let conversation = &message["conversationId"];
        let sequence = &message["sequence"];
        self.send_item(
            json!({ "conversationId": conversation, "sequence": sequence, receipt_field: true }),
        )
        .await;
    }

    /// Sends one payload item.
    ///
    /// # Panics
    /// If the connection is closed.
    pub async fn send_item(&mut self, item: Value) {
        self.send_items(&[item]).await;
    }

    /// Sends several payload items in one frame.
    ///
    /// # Panics
    /// If the connection is closed.
    pub async fn send_items(&mut self, items: &[Value]) {
        let frame = json!({ "connection_id": self.connection_id, "payload": items });
        self.send_raw(&frame.to_string()).await;
    }

    /// Sends arbitrary text as a text frame.
    ///
    /// # Panics
    /// If the connection is closed.
    pub async fn send_raw(&mut self, text: &str) {
        self.sink.send(Message::text(text)).await.expect("the connection is open");
    }

    /// Sends arbitrary bytes as a binary frame, which is how many libraries send JSON.
    ///
    /// # Panics
    /// If the connection is closed.
    pub async fn send_binary(&mut self, send_binary: &[u8]) {
        self.sink
            .send(Message::binary(send_binary.to_vec()))
            .await
            .expect("the connection is open");
    }

    /// Returns the next frame.
    ///
    /// # Panics
    /// If the connection closes, the frame is not JSON, or on timeout.
    pub async fn next_frame(&mut self) -> Value {
        self.try_next_frame().await.expect("a frame arrives before the connection closes")
    }

    /// Returns the next frame, or `None` if the connection has closed.
    ///
    /// # Panics
    /// If the frame lacks this connection's id, or on timeout.
    pub async fn try_next_frame(&mut self) -> Option<Value> {
        match with_timeout(self.events.recv()).await? {
            SocketEvent::Frame(frame) => {
                let has_id =
                    self.connection_id.is_empty() || frame["connection_id"] == self.connection_id;
                assert!(has_id, "every frame carries its connection id: {frame}");
                Some(frame)
            }
            SocketEvent::Closed(code) => {
                self.close_code = Some(code);
                None
            }
        }
    }

    /// Reads until the connection closes. Returns the last error that the server sent, and the
    /// close code.
    ///
    /// # Panics
    /// If the connection does not close within `timeout`.
    pub async fn wait_for_close(&mut self, timeout: Duration) -> (Value, Option<u16>) {
        let mut last_error = Value::Null;
        let read = async {
            while let Some(frame) = self.try_next_frame().await {
                if frame["error"].is_object() {
                    last_error = frame["error"].clone();
                }
            }
        };
        tokio::time::timeout(timeout, read).await.expect("the connection closes in time");
        (last_error, self.close_code)
    }

    /// Waits for the first payload item that satisfies `predicate`, skipping others.
    ///
    /// # Panics
    /// On timeout.
    pub async fn wait_for_item(&mut self, predicate: impl Fn(&Value) -> bool) -> Value {
        let found = async {
            loop {
                let frame = self.next_frame().await;
                if let Some(item) = payload_items(&frame).into_iter().find(&predicate) {
                    return item;
                }
            }
        };
        with_timeout(found).await
    }

    /// Returns the next `count` messages, live or from catch-up, in arrival order. Skips
    /// acknowledgements and statuses.
    ///
    /// # Panics
    /// If the frames contain more than `count` messages, or on timeout.
    pub async fn next_messages(&mut self, count: usize) -> Vec<Value> {
        let mut messages = Vec::new();
        while messages.len() < count {
            let frame = self.next_frame().await;
            messages.extend(
                payload_items(&frame).into_iter().filter(|item| item.get("messageText").is_some()),
            );
        }
        assert_eq!(messages.len(), count, "{messages:?}");
        messages
    }

    /// Requests a change (an edit, deletion or reaction) and returns the server's response.
    ///
    /// # Panics
    /// If the connection is closed, or on timeout.
    pub async fn request_change(&mut self, item: Value) -> Value {
        let id = item["changeId"].clone();
        let frame = json!({ "connection_id": self.connection_id, "changes": [item] });
        self.send_raw(&frame.to_string()).await;
        self.wait_for_change(|item| item["changeId"] == id).await
    }

    /// Waits for the first item in a frame's `changes` list that satisfies `predicate`. The item
    /// may be a response or an event. Skips everything else.
    ///
    /// # Panics
    /// On timeout.
    pub async fn wait_for_change(&mut self, predicate: impl Fn(&Value) -> bool) -> Value {
        let found = async {
            loop {
                let frame = self.next_frame().await;
                let items = frame["changes"].as_array().cloned().unwrap_or_default();
                if let Some(item) = items.into_iter().find(&predicate) {
                    return item;
                }
            }
        };
        with_timeout(found).await
    }

    /// Returns the next `count` change events in arrival order. Skips responses, messages and
    /// statuses.
    ///
    /// # Panics
    /// If the frames contain more than `count` changes, or on timeout.
    pub async fn next_changes(&mut self, count: usize) -> Vec<Value> {
        let mut changes = Vec::new();
        while changes.len() < count {
            let frame = self.next_frame().await;
            let items = frame["changes"].as_array().cloned().unwrap_or_default();
            changes.extend(items.into_iter().filter(|item| item.get("changeId").is_none()));
        }
        assert_eq!(changes.len(), count, "{changes:?}");
        changes
    }

    /// Returns the change events in arrival order, up to change number `last`.
    ///
    /// # Panics
    /// On timeout.
    pub async fn changes_until(&mut self, last: u64) -> Vec<Value> {
        let mut changes: Vec<Value> = Vec::new();
        while changes.last().is_none_or(|change| change["change"] != json!(last)) {
            let frame = self.next_frame().await;
            let items = frame["changes"].as_array().cloned().unwrap_or_default();
            changes.extend(items.into_iter().filter(|item| item.get("changeId").is_none()));
        }
        changes
    }

    /// Turns the user's typing indicator on or off.
    ///
    /// # Panics
    /// If the connection is closed.
    pub async fn send_typing(&mut self, mut fields: Value, on: bool) {
        fields["on"] = json!(on);
        let frame = json!({ "connection_id": self.connection_id, "typing": fields });
        self.send_raw(&frame.to_string()).await;
    }

    /// Waits for the next typing indicator, skipping other frames.
    ///
    /// # Panics
    /// On timeout.
    pub async fn next_typing(&mut self) -> Value {
        let found = async {
            loop {
                let frame = self.next_frame().await;
                if frame["typing"].is_object() {
                    return frame["typing"].clone();
                }
            }
        };
        with_timeout(found).await
    }

    /// Returns the resume token from the welcome frame.
    #[must_use]
    pub fn resume_token(&self) -> &str {
        &self.resume_token
    }

    /// Returns whether the welcome frame reported that the presented resume token is no longer
    /// valid.
    #[must_use]
    pub fn was_reset(&self) -> bool {
        self.reset
    }

    /// Waits for the next resume token. Returns it with the frames that preceded it.
    ///
    /// # Panics
    /// On timeout.
    pub async fn next_resume_token(&mut self) -> (String, Vec<Value>) {
        let mut before = Vec::new();
        let token = async {
            loop {
                let frame = self.next_frame().await;
                if let Some(resume) = frame["resume"].as_str() {
                    return resume.to_owned();
                }
                before.push(frame);
            }
        };
        (with_timeout(token).await, before)
    }

    /// Replaces the connection's presence watch list with `users`.
    ///
    /// # Panics
    /// If the connection is closed.
    pub async fn watch(&mut self, users: &[&str]) {
        let frame = json!({ "connection_id": self.connection_id, "watch": { "users": users } });
        self.send_raw(&frame.to_string()).await;
    }

    /// Waits for the next presence updates of watched users, skipping other frames.
    ///
    /// # Panics
    /// On timeout.
    pub async fn next_presence(&mut self) -> Vec<Value> {
        let found = async {
            loop {
                let frame = self.next_frame().await;
                if let Some(updates) = frame["presence"].as_array() {
                    return updates.clone();
                }
            }
        };
        with_timeout(found).await
    }

    /// Closes the connection with a WebSocket close handshake, as a browser does.
    pub async fn close(mut self) {
        // The server may have closed it first.
        let _ = self.sink.close().await;
        let _ = with_timeout(&mut self.reader_task).await;
    }

    /// Simulates a hung client: stops reading and answering pings, but leaves the socket open.
    pub fn freeze(&mut self) {
        self.reader_task.abort();
    }
}

impl Drop for ChatConnection {
    fn drop(&mut self) {
        self.reader_task.abort();
    }
}

/// Awaits `future` for at most [`harness::TEST_TIMEOUT`]. Only a hang should take that long.
///
/// # Panics
/// On timeout.
pub async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(harness::TEST_TIMEOUT, future)
        .await
        .expect("the future completes within the test timeout")
}

/// Returns the payload items of a live frame, a catch-up frame or a history page. Other frames have
/// none.
///
/// # Panics
/// If `frame` is the body of an HTTP error. Treating an error as an empty list would let a test
/// that expects no items pass by mistake.
#[must_use]
pub fn payload_items(frame: &Value) -> Vec<Value> {
    let is_problem = frame["type"].as_str().is_some_and(|it| it.starts_with("urn:synod:problem:"));
    assert!(frame.is_object() && !is_problem, "neither a frame nor a page: {frame}");
    let payload = |frame: &Value| frame["payload"].as_array().cloned().unwrap_or_default();
    let mut all = payload(frame);
    for message in frame["messages"].as_array().into_iter().flatten() {
        all.extend(payload(message));
    }
    all
}
