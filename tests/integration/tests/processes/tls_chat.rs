//! Chat on the TLS port: WebSockets over HTTP/2, and the binary protocol.

use prost::Message as _;
use proto::frames::{
    ClientFrame, MessageBody, Send, ServerFrame, client_frame, send, sent, server_frame,
};
use serde_json::json;
use tests::{Cluster, with_timeout};
use transport::{ClientTls, Encoding};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chat_works_over_an_http_2_websocket() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let client = cluster.create_user(1, "modern").await;
    let peer = cluster.create_user(1, "modern-peer").await;
    let mut peer_chat = peer.open_chat().await;
    let mut chat = client.open_chat_http_2(cluster.client_address(1), &cluster.ca_pem()).await;
    let response = chat.send_text_ok("modern-peer", "m1", "over one stream").await;
    assert_eq!(response["sequence"], 1, "{response}");
    let received = peer_chat.next_messages(1).await;
    assert_eq!(received[0]["canonicalId"], response["canonicalId"]);
    peer_chat.send_text_ok("modern", "m2", "and back").await;
    assert_eq!(chat.next_messages(1).await[0]["messageText"], "and back");
    chat.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn binary_and_json_clients_share_a_conversation() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let native = cluster.create_user(1, "native").await;
    let peer = cluster.create_user(1, "native-peer").await;
    let mut peer_chat = peer.open_chat().await;
    let tls = ClientTls::from_ca_pem(&cluster.ca_pem()).expect("a valid CA certificate");
    let address = cluster.client_address(1);
    let dialled = transport::dial::websocket(&tls, address, Encoding::Binary, Some(&native.token));
    let mut conn = dialled.await.expect("the connection opens");
    let body = MessageBody { text: "in frames".to_owned(), ..MessageBody::default() };
    let to = Some(send::To::Receiver("native-peer".to_owned()));
    let message = Send {
        tag: 7,
        to,
        order: 1,
        predecessor: None,
        message_id: "m1".to_owned(),
        body: Some(body),
    };
    let frame = ClientFrame { frame: Some(client_frame::Frame::Send(message)) };
    conn.writer
        .send(&mut [frame.encode_to_vec().into()].into())
        .await
        .expect("the connection is open");
    let stored = with_timeout(async {
        loop {
            let frame = conn
                .reader
                .next()
                .await
                .expect("the read succeeds")
                .expect("the connection is open");
            let frame = ServerFrame::decode(frame).expect("a valid server frame");
            if let Some(server_frame::Frame::Sent(sent)) = frame.frame {
                break sent;
            }
        }
    });
    let stored = stored.await;
    assert_eq!(stored.tag, 7);
    assert!(matches!(stored.result, Some(sent::Result::Stored(ack)) if ack.seq == 1), "{stored:?}");
    let received = peer_chat.next_messages(1).await;
    assert_eq!(
        (&received[0]["messageText"], &received[0]["senderId"]),
        (&json!("in frames"), &json!("native"))
    );
}
