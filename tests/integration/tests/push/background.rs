//! Tests of connections in the background, which do not suppress push notifications.

use std::time::Duration;

use proto::frame::{ClientFrame, ServerFrame, VERSION};
use proto::frames;
use tests::{BinaryClient, Cluster, MockServer, advance, cluster_test};

use super::webhooks::register_webhook;

/// How long to wait until a confirmation has reached every replica, and until any push job that
/// read the state from before the confirmation has ended.
///
/// If a user leaves the foreground sooner than this after confirming a message, they may still be
/// notified of it (`docs/reference/push-notifications.md`).
const CONFIRMATION_SETTLE_TIME: Duration = Duration::from_secs(2);

/// A binary connection that acts like a browser tab.
struct Tab(BinaryClient);

impl Tab {
    /// Waits for the next message, and for the commit of its delivery confirmation.
    async fn receive_and_confirm(&mut self) {
        let message = self.0.next_message().await;
        let conversation = message.conversation;
        let seq = message.seq;
        let confirm = frames::Confirm { tag: 1, conversation, seq, ..Default::default() };
        self.0.write(ClientFrame::Confirm(confirm)).await;
        loop {
            if let ServerFrame::Confirmed(confirmed) = self.0.next_frame().await {
                assert_eq!((confirmed.delivered, confirmed.problem), (seq, None));
                return;
            }
        }
    }

    /// Switches the connection to the background or the foreground. Returns once the node has
    /// handled the frame.
    async fn set_background(&mut self, background: bool) {
        self.0.write(ClientFrame::SetBackground(frames::SetBackground { background })).await;
        self.0.write(ClientFrame::Ping(frames::Ping { tag: 2 })).await;
        while !matches!(self.0.next_frame().await, ServerFrame::Pong(_)) {}
    }
}

#[cluster_test]
async fn only_messages_received_in_the_background_are_pushed() {
    let cluster = Cluster::start().await;
    let mut server = MockServer::start().await;
    let anna = cluster.create_user(1, "hidden-anna").await;
    let ben = cluster.create_user(2, "hidden-ben").await;
    let cara = cluster.create_user(3, "hidden-cara").await;
    register_webhook(&ben, &server, "/ben").await;
    let mut tab = Tab(BinaryClient::open(cluster.plain_address(2), None).await);
    let token = ben.token.clone();
    let hello = frames::Hello { token, version: VERSION, background: true, ..Default::default() };
    tab.0.write(ClientFrame::Hello(hello)).await;

    // Keep a foreground connection open until the tab has confirmed the message, so that no
    // notification is sent before that confirmation.
    let foreground = ben.open_chat().await;
    let mut chat = anna.open_chat().await;
    chat.send_text_ok("hidden-ben", "m1", "hello").await;
    tab.receive_and_confirm().await;
    foreground.close().await;
    assert_eq!(server.next_request().await.number_and_seq(), (1, 1));

    tab.set_background(false).await;
    let mut cara_chat = cara.open_chat().await;
    cara_chat.send_text_ok("hidden-ben", "m1", "hello").await;
    tab.receive_and_confirm().await;
    advance(CONFIRMATION_SETTLE_TIME).await;
    tab.set_background(true).await;
    // Cara's message (seq 1) is still unread, but Ben's tab received it in the foreground. So no
    // notification for it may arrive, either before or between the notifications for the next two
    // messages.
    for seq in [2, 3] {
        chat.send_text_ok("hidden-ben", &format!("m{seq}"), "hello").await;
        assert_eq!(server.next_request().await.number_and_seq(), (seq, seq));
    }
}
