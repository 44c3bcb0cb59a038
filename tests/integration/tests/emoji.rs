//! Tests the handling of long emoji, and of text that was truncated in the middle of an emoji.

use bytes::Bytes;
use proto::frame::{ClientFrame, ServerFrame, decode_server_frame, encode_client_frame};
use proto::frames;
use serde_json::{Value, json};
use tests::{Cluster, RawSocket, cluster_test};
use transport::Encoding;

/// A kiss with two skin tones, 35 bytes.
const KISS: &str =
    "\u{1F469}\u{1F3FD}\u{200D}\u{2764}\u{FE0F}\u{200D}\u{1F48B}\u{200D}\u{1F468}\u{1F3FF}";

#[cluster_test]
async fn long_emoji_are_accepted_and_a_cut_emoji_affects_no_other_message() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await.rest();
    cluster.create_user(2, "ben").await;
    let answers = send_three_messages(RawSocket::open(&ann, Encoding::Text).await).await;
    let path = |index: usize| {
        format!("/v1/messages/{}", answers[index]["canonicalId"].as_str().expect("an id"))
    };
    let read = async |index| ann.get(&path(index)).await;
    for (index, text) in ["one", "cut \u{fffd}", "three"].into_iter().enumerate() {
        assert_eq!(read(index).await["messageText"], text);
    }

    let edit = r#"{"messageText":"\ude00 edited"}"#;
    assert_eq!(ann.call_raw(&format!("PATCH {}", path(0)), edit).await.0, 200);
    assert_eq!(read(0).await["messageText"], "\u{fffd} edited");

    let react = format!("PUT {}/reaction", path(0));
    assert_eq!(ann.call(&react, json!({ "reaction": KISS })).await.0, 200);
    let conversation = answers[0]["conversationId"].as_str().expect("an id");
    react_after_invalid_text(RawSocket::open(&ann, Encoding::Binary).await, conversation).await;
    for index in [0, 1] {
        assert_eq!(read(index).await["reactions"][0]["reaction"], KISS);
    }
}

/// Sends three messages in one frame, and returns their answers in order.
async fn send_three_messages(mut conn: RawSocket) -> Vec<Value> {
    let frame = r#"{"payload":[
        {"receiverId":"ben","messageId":"a","orderNumber":1,"messageText":"one"},
        {"receiverId":"ben","messageId":"b","orderNumber":2,"messageText":"cut \ud83d"},
        {"receiverId":"ben","messageId":"c","orderNumber":3,"messageText":"three"}]}"#;
    conn.send(frame).await;
    let mut answers = Vec::new();
    while answers.len() < 3 {
        let frame: Value = serde_json::from_slice(&conn.receive().await).expect("JSON");
        assert!(frame["error"].is_null(), "{frame}");
        let items = frame["payload"].as_array().into_iter().flatten();
        answers.extend(items.filter(|item| item["messageText"].is_null()).cloned());
    }
    assert!(answers.iter().all(|answer| answer["receivedServer"] == true), "{answers:?}");
    answers.sort_by_key(|answer| answer["sequence"].as_u64());
    answers
}

/// Sends a message and an edit whose text is not UTF-8, then reacts on the same connection.
async fn react_after_invalid_text(mut conn: RawSocket, conversation: &str) {
    use frames::change_message::Op;
    let conversation: chat::ConversationId = conversation.parse().expect("an id");
    let change = |tag: u64, op| {
        let conversation = Bytes::copy_from_slice(conversation.as_bytes());
        let change_id = tag.to_string();
        let op = Some(op);
        ClientFrame::ChangeMessage(frames::ChangeMessage {
            tag,
            conversation,
            seq: 2,
            change_id,
            op,
        })
    };
    let message = ClientFrame::Send(frames::Send {
        tag: 1,
        to: Some(frames::send::To::Receiver("ben".to_owned())),
        message_id: "1".to_owned(),
        body: Some(frames::MessageBody { text: "cut".to_owned(), ..Default::default() }),
        ..Default::default()
    });
    for (tag, frame) in [(1, message), (2, change(2, Op::Edit("cut".to_owned())))] {
        let mut frame = encode_client_frame(frame).to_vec();
        // The text is the frame's last field. Overwrite its last byte with the first byte of an
        // emoji, which makes the text invalid UTF-8.
        *frame.last_mut().expect("the frame is not empty") = 0xF0;
        conn.send(frame).await;
        let problem = response(&mut conn, tag).await;
        assert_eq!(problem.expect("a refusal").code, "invalid_request");
    }
    conn.send(encode_client_frame(change(3, Op::React(KISS.to_owned())))).await;
    assert_eq!(response(&mut conn, 3).await, None);
}

/// Waits for the response to a request whose tag and id are both `tag`, and returns its problem.
async fn response(conn: &mut RawSocket, tag: u64) -> Option<frames::Problem> {
    loop {
        match decode_server_frame(conn.receive().await).expect("a valid frame") {
            Some(ServerFrame::Sent(sent)) => {
                assert_eq!((sent.tag, sent.message_id), (tag, tag.to_string()));
                let frames::sent::Result::Problem(problem) = sent.result? else { return None };
                return Some(problem);
            }
            Some(ServerFrame::Changed(changed)) => {
                assert_eq!((changed.tag, changed.change_id), (tag, tag.to_string()));
                return changed.problem;
            }
            _ => {}
        }
    }
}
