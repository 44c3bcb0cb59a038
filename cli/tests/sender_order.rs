//! Sender order across a client restart, against a node with the default settings.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::collections::VecDeque;

use chat::{Fingerprint, MessageId};
use proto::frame::{ClientFrame, ServerFrame, VERSION, decode_server_frame, encode_client_frame};
use proto::frames::{self, sent};
use synod_client::{Client, Config, Credentials, Recipient};
use transport::FramedConnection;

use crate::load::{SentMessages, login, read_history, register, user};
use crate::node_clients::TestCluster;
use crate::synod::{TEST_TIMEOUT, TestHome};

const PASSWORD: &str = "correct horse battery";

/// A raw connection that stands for an earlier run of the client. The test sends that run's frames
/// over it, and so controls when they arrive.
struct OldConnection(FramedConnection);

impl OldConnection {
    async fn open(config: &Config, device: &Credentials) -> OldConnection {
        let tls = config.tls().expect("a valid CA");
        let conn = transport::dial::quic(&tls, config.nodes[0]).await.expect("the node listens");
        let mut connection = OldConnection(conn);
        let token = device.access_token.clone();
        let hello = frames::Hello { token, version: VERSION, ..Default::default() };
        connection.write(ClientFrame::Hello(hello)).await;
        connection
    }

    async fn write(&mut self, frame: ClientFrame) {
        let mut frames = VecDeque::from([encode_client_frame(frame)]);
        self.0.writer.send(&mut frames).await.expect("the connection is open");
    }

    /// Sends the message `old-{order}`, and names `old-{order - 1}` as its predecessor. Returns the
    /// error code if the node refuses the message.
    async fn send(&mut self, order: u64) -> Option<String> {
        let before = MessageId::parse(&format!("old-{}", order - 1)).expect("a valid id");
        let predecessor =
            if order == 1 { Fingerprint::NONE } else { Fingerprint::from_id(&before) };
        let id = format!("old-{order}");
        let send = frames::Send {
            tag: order,
            to: Some(frames::send::To::Receiver("bob".to_owned())),
            order,
            predecessor: Some(predecessor.0),
            message_id: id.clone(),
            body: Some(frames::MessageBody { text: id, ..Default::default() }),
        };
        self.write(ClientFrame::Send(send.clone())).await;
        loop {
            let frame = self.0.reader.next().await.expect("a frame").expect("it stays open");
            let Ok(Some(ServerFrame::Sent(sent))) = decode_server_frame(frame) else { continue };
            match sent.result.expect("a result") {
                sent::Result::Stored(_) => return None,
                sent::Result::Problem(problem) if problem.retryable || problem.unknown => {
                    self.write(ClientFrame::Send(send.clone())).await;
                }
                sent::Result::Problem(problem) => return Some(problem.code),
            }
        }
    }
}

#[test]
fn a_send_from_before_a_client_restart_is_not_stored_after_a_later_one() {
    let home = TestHome::new();
    let cluster = TestCluster::start(&home, 1);
    let ca = std::fs::read(&cluster.ca).expect("the CA file");
    let config = Config::new(vec![cluster.nodes[0].client], ca);
    let scenario = async {
        for name in ["alice", "bob"] {
            register(&config, &user(name), PASSWORD).await.expect("a new name");
        }
        let sender = login(&config, &user("alice"), PASSWORD, "test").await.expect("a session");
        assert_eq!(OldConnection::open(&config, &sender).await.send(1).await, None);

        let (client, _inbox) = Client::connect(config.clone(), sender.clone()).expect("a client");
        let receipt = client.send(Recipient::User(user("bob")), "new-1").await.expect("stored");
        assert_eq!(receipt.order.0, 2, "so `old-3` has the next order number");
        let refusal = OldConnection::open(&config, &sender).await.send(3).await;
        assert_eq!(refusal.as_deref(), Some("wrong_predecessor"));
        client.send(Recipient::User(user("bob")), "new-2").await.expect("stored");
        client.stop().await;

        let history =
            read_history(&config, &SentMessages { to: user("bob"), sender, receipts: Vec::new() })
                .await
                .expect("the node responds");
        let texts: Vec<&str> = history.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(texts, ["old-1", "new-1", "new-2"]);
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let finished = runtime.block_on(async { tokio::time::timeout(TEST_TIMEOUT, scenario).await });
    finished.expect("the scenario ends in time");
}
