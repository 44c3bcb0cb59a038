//! Tests of the JSON protocol: examples that also document it, and property tests on arbitrary
//! input.

use std::sync::Arc;

use chat::{
    Body, CanonicalId, Change, ChangeKind, ChangeNumber, ConversationId, DeviceId,
    EncryptedPayload, Epoch, GroupId, Handshake, Message, MessageId, MessageOp, MessagePatch,
    MlsContent, OrderNumber, Reaction, Seq, Timestamp, UserId,
};
use proptest::prelude::*;
use proto::{DeliveryStatus, Destination, Problem, ProblemCode};
use serde_json::{Value, json};

use super::server::{
    ChangeResult, ChangesFrame, ConnectedFrame, ItemsFrame, MissedFrame, ServerChange, ServerItem,
    encode,
};
use super::*;
use crate::messages::{self, HistoryPage};
use crate::sends::{MessageEcho, SentMessage};

const ALICE_TO_BOB: &str = r#"{
  "connection_id": "rLCkwH/SKGAsO9H/ZShrBAFTDKU=",
  "payload": [
    {
      "senderId"       : "Rtnukkald=",
      "receiverId"     : "IJUkalxUl=",
      "messageId"      : "Pqwnkilsx=",
      "timestamp"      : "9:47PM 12-1-2023",
      "attachment"    : false,
      "attachmentURI" : "",
      "messageText"    : "Hello, Welcome!"
   }
  ]
}"#;

fn parse_items(text: &str) -> Vec<Result<PayloadItem, Box<InvalidItem>>> {
    match parse(text).expect("valid frame") {
        InboundFrame::Payload { items, .. } => items,
        other => panic!("expected a payload, got {other:?}"),
    }
}

fn parse_one(item: Value) -> Result<PayloadItem, Box<InvalidItem>> {
    parse_items(&json!({"connection_id": "c", "payload": [item]}).to_string()).remove(0)
}

fn error_field(item: Value) -> String {
    parse_one(item).expect_err("refused").error.field
}

#[test]
fn parses_the_example_from_the_specification() {
    let InboundFrame::Payload { connection_id, items } = parse(ALICE_TO_BOB).expect("parsed")
    else {
        panic!("expected a payload");
    };
    assert_eq!(connection_id.as_deref(), Some("rLCkwH/SKGAsO9H/ZShrBAFTDKU="));
    let Ok(PayloadItem::Message(message)) = &items[0] else {
        panic!("expected a message, got {items:?}")
    };
    assert_eq!(message.sender.as_ref().map(UserId::as_str), Some("Rtnukkald="));
    assert_eq!(message.to, Recipient::Receiver(UserId::parse("IJUkalxUl=").expect("valid")));
    assert_eq!(message.message_id.as_str(), "Pqwnkilsx=");
    assert_eq!(message.order, None);
    assert_eq!(message.body.client_timestamp, "9:47PM 12-1-2023");
    assert_eq!(message.body.text, "Hello, Welcome!");
    assert!(!message.body.attachment && message.body.attachment_uris.is_empty());
}

#[test]
fn token_frame_can_also_carry_content() {
    let token = |content| {
        Ok(InboundFrame::Token {
            token: "t".into(),
            device: None,
            resume: None,
            heads: false,
            content,
        })
    };
    assert_eq!(parse(r#"{"token":"t"}"#), token(None));
    assert_eq!(parse(r#"{"token":7}"#).map_err(|bad| bad.field), Err("token".into()));
    let null_token = ALICE_TO_BOB.replacen('{', r#"{"token":null,"#, 1);
    let payload = parse(ALICE_TO_BOB).expect("parsed");
    assert_eq!(parse(&null_token).as_ref(), Ok(&payload), "null counts as absent");
    let both = ALICE_TO_BOB.replacen('{', r#"{"token":"t","#, 1);
    assert_eq!(parse(&both), token(Some(Ok(Box::new(payload)))));
    let invalid_content = parse(r#"{"token":"t","payload":7}"#);
    assert_eq!(invalid_content, token(Some(Err(JsonError::new("payload", "must be a list")))));
}

#[test]
fn empty_payload_does_not_hide_other_content() {
    let frame = |payload: Value| json!({ "payload": payload, "watch": { "users": ["bob"] } });
    for empty in [json!([]), Value::Null] {
        let parsed = parse(&frame(empty).to_string());
        assert!(matches!(parsed, Ok(InboundFrame::Watch(_))), "{parsed:?}");
    }
    let parsed = parse(&frame(json!([{}])).to_string());
    assert!(matches!(parsed, Ok(InboundFrame::Payload { .. })), "{parsed:?}");
}

#[test]
fn attachment_uri_is_a_string_or_a_list() {
    let with = |uris: Value| {
        let item = json!({"receiverId": "b", "messageId": "m", "attachmentURI": uris});
        match parse_one(item) {
            Ok(PayloadItem::Message(message)) => {
                (message.body.attachment, message.body.attachment_uris)
            }
            other => panic!("expected a message, got {other:?}"),
        }
    };
    assert_eq!(with(json!("/asset/1")), (true, vec!["/asset/1".to_owned()]));
    assert_eq!(with(json!(["a", "", "b"])), (true, vec!["a".to_owned(), "b".to_owned()]));
}

#[test]
fn a_confirmation_has_only_valid_unreadable_ranges() {
    let id = ConversationId::group(&GroupId::parse("team").expect("valid")).to_string();
    let parse = |ranges: Value| {
        parse_one(json!({"conversationId": id, "sequence": 3, "read": true, "unreadable": ranges}))
    };
    let Ok(PayloadItem::Confirm(item)) = parse(json!([{"first": 2, "last": 3}])) else {
        panic!("the confirmation is valid")
    };
    assert_eq!(item.unreadable.iter().collect::<Vec<_>>(), [(Seq(2), Seq(3))]);
    for invalid in [json!(2), json!([{"first": 2}]), json!([{"first": 3, "last": 2}])] {
        assert!(parse(invalid).is_err());
    }
}

#[test]
fn confirmations_are_distinguished_from_messages() {
    let id = ConversationId::group(&GroupId::parse("team").expect("valid"));
    let confirm = |read| {
        PayloadItem::Confirm(ConfirmItem {
            conversation: id,
            seq: Seq(3),
            read,
            unreadable: Default::default(),
        })
    };
    let text = id.to_string();
    assert_eq!(
        parse_one(json!({"conversationId": text, "sequence": 3, "delivered": true})),
        Ok(confirm(false))
    );
    assert_eq!(
        parse_one(json!({"conversationId": text, "sequence": 3, "read": true})),
        Ok(confirm(true))
    );
    // An item with no message content and neither `delivered` nor `read` is reported as an
    // incomplete confirmation.
    let nulls = json!({"conversationId": text, "sequence": 3, "messageText": null, "read": null});
    assert_eq!(error_field(nulls), "delivered");
    assert_eq!(error_field(json!({"conversationId": text, "sequence": 3})), "delivered");
    assert_eq!(error_field(json!({"conversationId": text, "delivered": true})), "sequence");
    assert_eq!(error_field(json!({"sequence": 3, "delivered": true})), "conversationId");
    assert_eq!(
        error_field(json!({"conversationId": text, "sequence": "3", "read": true})),
        "sequence"
    );
    assert_eq!(
        error_field(json!({"conversationId": "xyz", "sequence": 3, "read": true})),
        "conversationId"
    );
}

#[test]
fn echoing_a_delivery_with_a_flag_confirms_it() {
    let message = sample_message();
    let mut payload = ItemsFrame::batch("c");
    payload.push(&ServerItem::Message(entity(&message, None)));
    let response: Value = serde_json::from_slice(&payload.finish()).expect("JSON");
    let item = |field: &str| {
        let mut item = response["payload"][0].clone();
        assert!(item["messageText"].is_string() && item["attachmentURI"].is_array());
        item[field] = json!(true);
        item
    };
    let confirm = |read| {
        let conversation = message.conversation;
        let seq = message.seq;
        Ok(PayloadItem::Confirm(ConfirmItem {
            conversation,
            seq,
            read,
            unreadable: Default::default(),
        }))
    };
    assert_eq!(parse_one(item("delivered")), confirm(false));
    assert_eq!(parse_one(item("read")), confirm(true));
    // A client can confirm a change in the same way, by echoing it with `delivered` set. This works
    // even if the change has a `messageText`.
    let id = message.conversation;
    let change = json!({"conversationId": id.to_string(), "sequence": 7, "change": 2,
        "kind": "edited", "messageText": "hello", "delivered": true});
    assert_eq!(parse_one(change), Ok(PayloadItem::ConfirmChanges(id, ChangeNumber(2))));
}

#[test]
fn wrong_type_error_names_the_field() {
    let valid = json!({
        "senderId": "a", "receiverId": "b", "messageId": "m", "timestamp": "t", "orderNumber": 1,
        "attachment": true, "attachmentURI": ["u"], "messageText": "x", "unknown": {"ignored": []}
    });
    assert!(parse_one(valid.clone()).is_ok());
    let fields = [
        "senderId",
        "receiverId",
        "messageId",
        "timestamp",
        "orderNumber",
        "attachment",
        "attachmentURI",
        "messageText",
    ];
    for field in fields {
        let mut item = valid.clone();
        item[field] = json!({"an": "object"});
        assert_eq!(error_field(item), field);
    }
    let changed = |field: &str, value: Value| {
        let mut item = valid.clone();
        item[field] = value;
        error_field(item)
    };
    assert_eq!(changed("orderNumber", json!(0)), "orderNumber");
    assert_eq!(changed("orderNumber", json!(-1)), "orderNumber");
    assert_eq!(changed("orderNumber", json!(1.5)), "orderNumber");
    assert_eq!(changed("attachmentURI", json!([1])), "attachmentURI");
    assert_eq!(changed("receiverId", json!("")), "receiverId");
    assert_eq!(changed("receiverId", json!("..")), "receiverId");
    assert_eq!(changed("groupId", json!("g")), "groupId");
    assert_eq!(changed("messageId", json!("")), "messageId");
    assert_eq!(changed("messageId", json!("x".repeat(129))), "messageId");
    assert_eq!(error_field(json!({"receiverId": "b", "messageId": "m"})), "messageText");
    assert_eq!(error_field(json!("text")), "payload[0]");
}

#[test]
fn encrypted_message_is_rejected_in_text_frames() {
    let sealed = json!({"epoch": 3, "message": "+/8="});
    let item = |sealed: &Value| json!({"receiverId": "b", "messageId": "m", "messageText": "", "sealed": sealed});
    assert_eq!(error_field(item(&sealed)), "sealed");
    assert_eq!(
        error_field(json!({"receiverId": "b", "messageId": "m", "sealed": sealed})),
        "sealed"
    );
    assert!(parse_one(item(&Value::Null)).is_ok(), "null counts as absent");
    // A confirmation may echo the message's encrypted content.
    let id = ConversationId::group(&GroupId::parse("team").expect("valid")).to_string();
    let confirm = json!({"conversationId": id, "sequence": 3, "read": true, "sealed": sealed});
    assert!(matches!(parse_one(confirm), Ok(PayloadItem::Confirm(_))));
}

#[test]
fn invalid_item_is_echoed_and_does_not_affect_others() {
    let text = json!({"connection_id": "c", "payload": [
        {"receiverId": "b", "messageId": "good", "messageText": "x"},
        {"senderId": "a", "receiverId": "b", "messageId": "bad", "messageText": 7},
    ]});
    let items = parse_items(&text.to_string());
    assert!(items[0].is_ok());
    let bad = items[1].as_ref().expect_err("bad");
    let mut payload = ItemsFrame::batch("c");
    payload.push(&ServerItem::invalid(bad));
    let response: Value = serde_json::from_slice(&payload.finish()).expect("JSON");
    let expected = json!({"connection_id": "c", "payload": [{
        "senderId": "a", "receiverId": "b", "messageId": "bad",
        "receivedServer": false, "delivered": false, "read": false,
        "error": {"code": "invalid_request", "detail": "messageText: must be a string",
            "retryable": false, "field": "messageText"}
    }]});
    assert_eq!(response, expected);
}

#[test]
fn invalid_confirmation_response_has_no_message_fields() {
    let response = |item: Value| {
        let mut payload = ItemsFrame::batch("c");
        payload.push(&ServerItem::invalid(&parse_one(item).expect_err("refused")));
        let frame: Value = serde_json::from_slice(&payload.finish()).expect("JSON");
        let mut response = frame["payload"][0].clone();
        let error = response
            .as_object_mut()
            .expect("item is an object")
            .remove("error")
            .expect("an error is present");
        assert_eq!(error["code"], "invalid_request");
        response
    };
    let id = ConversationId::group(&GroupId::parse("team").expect("valid")).to_string();
    let position = json!({"conversationId": id, "sequence": 3});
    let echoed = json!({"conversationId": id, "sequence": 3, "messageId": "m", "read": "yes"});
    assert_eq!(response(echoed), position);
    assert_eq!(response(position.clone()), position);
    let wrong = json!({"conversationId": id, "sequence": "3", "delivered": true});
    assert_eq!(response(wrong), json!({"conversationId": id}));
}

#[test]
fn integers_may_be_written_as_floats() {
    let parse_number = |number: &str| whole_number(&serde_json::from_str(number).expect("JSON"));
    for (number, value) in [("5", 5), ("5.0", 5), ("5e2", 500), ("0.0", 0)] {
        assert_eq!(parse_number(number), Some(value), "{number}");
    }
    for number in ["5.5", "-5.0", "1e300", "18446744073709551616", "\"5\"", "[5]", "null"] {
        assert_eq!(parse_number(number), None, "{number}");
    }
    let item = json!({"receiverId": "b", "messageId": "m", "messageText": "x", "orderNumber": 5.0});
    let Ok(PayloadItem::Message(message)) = parse_one(item) else { panic!("expected a message") };
    assert_eq!(message.order, Some(OrderNumber(5)));
}

#[test]
fn malformed_frames_are_rejected() {
    let field = |text: &str| parse(text).expect_err("refused").field;
    assert_eq!(field("nothing"), "");
    assert_eq!(field("[]"), "");
    assert_eq!(field("{}"), "payload");
    assert_eq!(field(r#"{"payload":{}}"#), "payload");
    assert_eq!(field(r#"{"connection_id":7,"payload":[]}"#), "connection_id");
    let many = vec![json!({}); PAYLOAD_ITEMS_MAX + 1];
    assert_eq!(field(&json!({"payload": many}).to_string()), "payload");
    assert_eq!(field(&"[".repeat(10_000)), "", "deeply nested JSON is rejected");
    let detail = |text: &str| Problem::from(&parse(text).expect_err("refused")).detail;
    assert!(detail("nothing").starts_with("the frame is not JSON: "), "{}", detail("nothing"));
    assert_eq!(detail("[]"), "the frame must be a JSON object");
}

fn sample_message() -> Message {
    let parse = |name| UserId::parse(name).expect("valid");
    Message {
        conversation: ConversationId::direct(&parse("alice"), &parse("bob")),
        seq: Seq(7),
        sender: parse("alice"),
        device: DeviceId(9),
        order: OrderNumber(3),
        message_id: MessageId::parse("m\"7").expect("valid"),
        at: Timestamp(1_709_210_096_007),
        body: chat::Body { text: "hi\n\u{1F600}".into(), ..Default::default() },
        chain: Default::default(),
        erased: None,
    }
}

fn entity(message: &Message, patch: Option<&MessagePatch>) -> messages::Message {
    messages::Message::new(message, patch, Destination::Receiver("bob"), DeliveryStatus::default())
}

#[test]
fn message_is_rendered_with_its_patch_and_trail() {
    let mut message = sample_message();
    message.body.reply_to = Some(Seq(3));
    message.body.mentions = [UserId::parse("bob").expect("valid")].into();
    let bob = UserId::parse("bob").expect("valid");
    let reaction = Reaction { text: "+1".into(), change: ChangeNumber(2) };
    let patch = MessagePatch {
        text: Some("hello".into()),
        edits: vec![ChangeNumber(1)],
        edit_bytes: 5,
        metadata: Default::default(),
        replies: 0,
        edited_at: message.at,
        deleted: None,
        reactions: [(bob.clone(), reaction)].into(),
    };
    let change = Change {
        conversation: message.conversation,
        number: ChangeNumber(1),
        by: message.sender.clone(),
        at: message.at,
        after: Seq(7),
        kind: ChangeKind::Edited {
            seq: Seq(7),
            text: Some("hello".into()),
            metadata: Default::default(),
        },
    };
    let trail = Some(vec![(&change).into()]);
    let response = json!(messages::Message { trail, ..entity(&message, Some(&patch)) });
    let id = message.conversation.to_string();
    assert_eq!((&response["messageText"], &response["edited"]), (&json!("hello"), &json!(true)));
    assert_eq!(response["replyTo"], json!(format!("{id}-3")));
    assert_eq!((response.get("deleted"), response.get("threadId")), (None, None));
    assert_eq!(response["reactions"], json!([{"userId": "bob", "reaction": "+1"}]));
    assert_eq!(response["mentions"], json!(["bob"]));
    let at = "2024-02-29T12:34:56.007Z";
    let trail = json!([{"conversationId": id, "sequence": 7, "canonicalId": format!("{id}-7"),
        "change": 1, "by": "alice", "timestamp": at, "kind": "edited", "messageText": "hello"}]);
    assert_eq!((&response["editedAt"], &response["trail"]), (&json!(at), &trail));
}

#[test]
fn encrypted_content_is_rendered_as_base64_with_empty_text() {
    let response = |content| {
        let mut message = sample_message();
        message.body = Body {
            encrypted: Some(Arc::new(EncryptedPayload { epoch: Epoch(3), content, silent: false })),
            ..Body::default()
        };
        let response = json!(entity(&message, None));
        assert_eq!(response["messageText"], json!(""));
        response["sealed"].clone()
    };
    let message = response(MlsContent::Message(vec![0xfb, 0xff]));
    assert_eq!(message, json!({ "epoch": 3, "message": "+/8=" }));
    let welcome = b"hello".to_vec();
    let change = ChangeNumber(9);
    let handshake =
        response(MlsContent::Handshake(Handshake { welcome, change, ..Default::default() }));
    let keys = json!({ "commit": "", "welcome": "aGVsbG8=", "groupInfo": "", "change": 9 });
    assert_eq!(handshake, json!({ "epoch": 3, "handshake": keys }));
}

#[test]
fn changes_parse_both_id_forms_and_keep_invalid_items_in_place() {
    let id = sample_message().conversation;
    let frame = json!({"connection_id": "c", "changes": [
        {"changeId": "a", "conversationId": id.to_string(), "sequence": 7, "kind": "edit",
         "messageText": "hello"},
        {"changeId": "b", "canonicalId": format!("{id}-7"), "kind": "react", "reaction": ""},
        {"changeId": "c", "canonicalId": format!("{id}-7"), "kind": "delete"},
        {"changeId": "d", "canonicalId": format!("{id}-7"), "kind": "burn"},
        {"changeId": "e", "canonicalId": "seven", "kind": "delete"},
        {"canonicalId": format!("{id}-7"), "kind": "delete"},
        7,
    ]});
    let Ok(InboundFrame::Changes(items)) = parse(&frame.to_string()) else { panic!("changes") };
    let parsed: Vec<_> = items
        .iter()
        .map(|item| match item {
            Ok(item) => (item.message.seq.0, Some(item.op.clone()), ""),
            Err(bad) => (0, None, bad.error.field.as_str()),
        })
        .collect();
    let expected = [
        (7, Some(MessageOp::edit("hello")), ""),
        (7, Some(MessageOp::React(String::new())), ""),
        (7, Some(MessageOp::Delete), ""),
        (0, None, "kind"),
        (0, None, "canonicalId"),
        (0, None, "changeId"),
        (0, None, "changes[6]"),
    ];
    assert_eq!(parsed, expected);
    let Err(bad) = &items[3] else { panic!("burn") };
    let mut changes = ChangesFrame::batch("c");
    changes.push(&ServerChange::Result(ChangeResult::invalid(bad)));
    let response: Value = serde_json::from_slice(&changes.finish()).expect("JSON");
    assert_eq!(response["changes"][0]["changeId"], "d");
    assert_eq!(response["changes"][0]["error"]["field"], "kind");
}

#[test]
fn typing_takes_exactly_one_of_three_targets() {
    let id = sample_message().conversation;
    let typing = |fields: Value| parse(&json!({ "typing": fields }).to_string());
    let Ok(InboundFrame::Typing(one)) =
        typing(json!({"conversationId": id.to_string(), "on": true}))
    else {
        panic!("typing")
    };
    assert_eq!(one, TypingRequest { to: TypingTarget::Conversation(id), on: true });
    assert!(matches!(
        typing(json!({"receiverId": "bob", "on": false})),
        Ok(InboundFrame::Typing(_))
    ));
    assert!(matches!(typing(json!({"groupId": "team", "on": false})), Ok(InboundFrame::Typing(_))));
    for (bad, field) in [
        (json!({"groupId": "team"}), "on"),
        (json!({"on": true}), "conversationId"),
        (json!({"groupId": "team", "receiverId": "bob", "on": true}), "conversationId"),
        (json!([]), "typing"),
    ] {
        assert_eq!(typing(bad).expect_err("request is invalid").field, field);
    }
}

#[test]
fn send_response_has_every_documented_field() {
    let message = sample_message();
    let to = Destination::Receiver("bob");
    let canonical_id = CanonicalId { conversation: message.conversation, seq: message.seq };
    let mut payload = ItemsFrame::batch("c/1=");
    let counts = Some((2, 1));
    let status = DeliveryStatus { delivered: true, read: false, counts };
    let echo = MessageEcho { sender: "alice", to, message_id: message.message_id.as_str() };
    let sent = SentMessage::new(echo, canonical_id, message.order, message.at, status);
    payload.push(&ServerItem::Ack(sent));
    let problem = Problem::from_code(ProblemCode::Unavailable)
        .with_retry_after(std::time::Duration::from_millis(250));
    payload.push(&ServerItem::rejected_message(
        MessageEcho { to: Destination::Group("team"), ..echo },
        &problem,
    ));
    let response: Value = serde_json::from_slice(&payload.finish()).expect("JSON");
    let id = message.conversation.to_string();
    let expected = json!({"connection_id": "c/1=", "payload": [
        {"senderId": "alice", "receiverId": "bob", "messageId": "m\"7",
         "timestamp": "2024-02-29T12:34:56.007Z", "receivedServer": true, "delivered": true,
         "read": false, "deliveredCount": 2, "readCount": 1, "conversationId": id, "sequence": 7,
         "canonicalId": format!("{id}-7"), "orderNumber": 3},
        {"senderId": "alice", "groupId": "team", "messageId": "m\"7", "receivedServer": false,
         "delivered": false, "read": false, "error": {"code": "unavailable",
         "detail": "Temporarily unavailable", "retryable": true, "retry_after_ms": 250}}
    ]});
    assert_eq!(response, expected);
}

#[test]
fn recipients_get_the_full_message() {
    let mut message = sample_message();
    message.body.attachment_uris = vec!["/v1.0/asset/1".into()];
    message.body.attachment = true;
    let mut payload = MissedFrame::batch("c");
    payload.push(&ServerItem::Message(entity(&message, None)));
    let response: Value = serde_json::from_slice(&payload.finish()).expect("JSON");
    let id = message.conversation.to_string();
    let entity = json!({
        "senderId": "alice", "receiverId": "bob", "messageId": "m\"7",
        "timestamp": "2024-02-29T12:34:56.007Z", "serverTimestamp": "2024-02-29T12:34:56.007Z",
        "attachment": true, "attachmentURI": ["/v1.0/asset/1"], "messageText": "hi\n\u{1F600}",
        "receivedServer": true, "delivered": false, "read": false, "conversationId": id,
        "sequence": 7, "canonicalId": format!("{id}-7"), "orderNumber": 3
    });
    assert_eq!(response, json!({"connection_id": "c", "messages": [{"payload": [entity]}]}));
}

#[test]
fn client_timestamp_is_preserved() {
    let mut message = sample_message();
    message.body.client_timestamp = "9:47PM 12-1-2023".into();
    let response = json!(entity(&message, None));
    assert_eq!(response["timestamp"], "9:47PM 12-1-2023");
    assert_eq!(response["serverTimestamp"], "2024-02-29T12:34:56.007Z");
}

#[test]
fn a_cursor_at_the_end_is_null_and_one_that_was_not_requested_is_absent() {
    let page = HistoryPage {
        messages: Vec::new(),
        next_after_id: Some(None),
        next_before_id: None,
        expired_up_to: Some(9),
    };
    assert_eq!(encode(&page), br#"{"messages":[],"next_after_id":null,"expiredUpTo":9}"#);
}

#[test]
fn the_first_frame_omits_what_does_not_apply() {
    assert_eq!(encode(&ConnectedFrame::new("a\"b", "", false)), br#"{"connection_id":"a\"b"}"#);
    let reset = br#"{"connection_id":"c","resume":"r","reset":true}"#;
    assert_eq!(encode(&ConnectedFrame::new("c", "r", true)), reset);
}

proptest! {
    #[test]
    fn random_text_never_panics(text in "(?s).{0,80}") {
        let _ = parse(&text);
    }

    #[test]
    fn a_batch_is_valid_json_whatever_its_texts(id in r#"[\[\]"\\a]{0,8}"#, text in "(?s).{0,80}") {
        let mut message = sample_message();
        message.body.text.clone_from(&text);
        let problem = Problem::from_code(ProblemCode::BeyondEnd).with_expected(8);
        let mut payload = ItemsFrame::batch(&id);
        prop_assert!(payload.is_empty());
        payload.push_encoded(&encode(&entity(&message, None)));
        payload.push(&ServerItem::rejected_confirmation(message.conversation, Some(Seq(9)), None, &problem));
        let response: Value = serde_json::from_slice(&payload.finish()).expect("JSON");
        prop_assert_eq!(&response["connection_id"], &id);
        prop_assert_eq!(&response["payload"][0]["messageText"], &text);
        prop_assert_eq!(&response["payload"][1]["error"]["expected"], 8);
    }
}
