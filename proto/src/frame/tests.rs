//! Tests that frames round-trip, that invalid requests name the invalid field, and that a `Deliver`
//! frame assembled from shared bytes matches the generated encoder.

use proptest::prelude::*;

use super::*;
use crate::Destination;
use crate::arbitrary::{body, conversation, garbage, group, message, message_id, patch, user};

fn send_target() -> impl Strategy<Value = SendTarget> {
    prop_oneof![
        user().prop_map(SendTarget::Receiver),
        group().prop_map(SendTarget::Group),
        conversation().prop_map(SendTarget::Conversation),
    ]
}

proptest! {
    #[test]
    fn send_requests_round_trip(
        tag in any::<u64>(), to in send_target(), order in 0..3_u64, message_id in message_id(), body in body(),
        predecessor in proptest::option::of((0..3_u64).prop_map(chat::Fingerprint)),
    ) {
        let order = (order != 0).then_some(chat::OrderNumber(order));
        let send = SendRequest { tag, to, order, predecessor, message_id, body };
        let bytes = encode_client_frame(ClientFrame::Send(send.clone().into()));
        let Ok(ClientFrame::Send(decoded)) = decode_client_frame(bytes) else {
            return Err(TestCaseError::fail("expected a Send frame"));
        };
        prop_assert_eq!(SendRequest::try_from(decoded), Ok(send));
    }

    #[test]
    fn changed_message_keeps_its_original_digest(
        message in message(), patch in patch(), to in user(),
    ) {
        let to = Destination::Receiver(to.as_str());
        let bytes = encode_changed_message(&message, to, &patch);
        let wire = <frames::Message as prost::Message>::decode(bytes).expect("encoded message decodes");
        let decoded = message_from_wire(wire).expect("message is valid");
        let text = patch.text.as_ref().unwrap_or(&message.body.text);
        prop_assert_eq!(&decoded.body.text, text);
        prop_assert_eq!(decoded.digest(), message.digest());
        let salt = if patch.is_edited() { chat::Salt::default() } else { message.body.salt };
        prop_assert_eq!(decoded.body.salt, salt, "the salt is served only with the original text");
    }

    #[test]
    fn assembled_deliver_frame_matches_generated_encoder(
        messages in proptest::collection::vec((message(), user(), any::<bool>()), 0..4),
        catching_up in any::<bool>(),
    ) {
        let to = |name: &'_ chat::UserId, is_group: bool| -> (String, bool) {
            (name.as_str().to_owned(), is_group)
        };
        // Edited and deleted messages are covered by the test above.
        let plain = |message| chat::Message { erased: None, ..message };
        let messages: Vec<_> =
            messages.into_iter().map(|(m, u, g)| (plain(m), to(&u, g))).collect();
        fn destination((name, is_group): &(String, bool)) -> Destination<'_> {
            if *is_group { Destination::Group(name) } else { Destination::Receiver(name) }
        }
        let shared: Vec<Bytes> =
            messages.iter().map(|(m, to)| encode_message(m, destination(to))).collect();
        let frame = encode_deliver_frame(&shared, catching_up);
        let deliver = frames::Deliver {
            messages: messages.iter().map(|(m, to)| frames::Message::from_message(m, destination(to), None)).collect(),
            catching_up,
        };
        prop_assert_eq!(&frame, &encode_server_frame(ServerFrame::Deliver(deliver)));
        let Ok(Some(ServerFrame::Deliver(decoded))) = decode_server_frame(frame) else {
            return Err(TestCaseError::fail("expected a Deliver frame"));
        };
        for (decoded, (message, _)) in decoded.messages.into_iter().zip(messages) {
            prop_assert_eq!(message_from_wire(decoded), Ok(message));
        }
    }

    #[test]
    fn random_bytes_never_panic(bytes in garbage()) {
        if let Ok(ClientFrame::Send(send)) = decode_client_frame(bytes.clone().into()) {
            let _ = SendRequest::try_from(send);
        }
        if let Ok(Some(ServerFrame::Deliver(deliver))) = decode_server_frame(bytes.into()) {
            deliver.messages.into_iter().for_each(|message| drop(message_from_wire(message)));
        }
    }
}

#[test]
fn invalid_send_error_names_the_field() {
    use frames::send::To;
    let field =
        |send: frames::Send| SendRequest::try_from(send).expect_err("request is invalid").field;
    let valid = frames::Send {
        tag: 1,
        to: Some(To::Receiver("bob".into())),
        order: 1,
        predecessor: None,
        message_id: "m1".into(),
        body: Some(Default::default()),
    };
    assert!(SendRequest::try_from(valid.clone()).is_ok());
    assert_eq!(field(frames::Send { to: None, ..valid.clone() }), "to");
    assert_eq!(field(frames::Send { to: Some(To::Group("..".into())), ..valid.clone() }), "group");
    assert_eq!(field(frames::Send { message_id: "x".repeat(129), ..valid.clone() }), "message_id");
    assert_eq!(field(frames::Send { body: None, ..valid }), "body");
}

#[test]
fn history_request_rejects_after_with_before() {
    use frames::read_history::Of;
    let both = frames::ReadHistory {
        of: Some(Of::Peer("bob".into())),
        after: 1,
        before: 9,
        ..Default::default()
    };
    let error = HistoryRequest::try_from(both.clone()).expect_err("both directions");
    assert_eq!(error.field, "before");
    let one = frames::ReadHistory { after: 0, ..both };
    let request = HistoryRequest::try_from(one.clone()).expect("one direction");
    assert_eq!(request.before, Some(chat::Seq(9)));
    assert_eq!(frames::ReadHistory::from(request), one);
}

#[test]
fn unknown_client_frame_fails_and_unknown_server_frame_is_skipped() {
    let unknown = Bytes::from_static(&[14 << 3 | 2, 0]);
    assert!(decode_client_frame(unknown.clone()).is_err());
    assert_eq!(decode_server_frame(unknown), Ok(None));
}
