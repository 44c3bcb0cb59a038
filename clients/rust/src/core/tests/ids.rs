//! Tests of the core against a node whose frames name one conversation but carry the id of another.

use super::*;

fn id_of(first: &str, second: &str) -> Bytes {
    let user = |name| UserId::parse(name).expect("valid");
    Bytes::copy_from_slice(ConversationId::direct(&user(first), &user(second)).as_bytes())
}

#[test]
fn message_whose_names_do_not_give_its_conversation_is_refused() {
    let (mut harness, conn) = Harness::connected(1);
    assert!(harness.core.has_consistent_ids(conn, &deliver(&[1])));
    for forged in [
        frames::Message { conversation: id_of("alice", "eve"), ..message(1) },
        frames::Message { conversation: id_of("bob", "eve"), receiver: "eve".into(), ..message(1) },
        frames::Message { receiver: "eve".into(), ..message(1) },
        frames::Message { sender: "eve".into(), ..message(1) },
        frames::Message { group: "team".into(), ..message(1) },
        frames::Message { group: "team".into(), receiver: String::new(), ..message(1) },
    ] {
        let messages = vec![forged];
        let page = frames::HistoryPage { messages: messages.clone(), ..Default::default() };
        let deliver = frames::Deliver { messages, catching_up: false };
        for frame in [ServerFrame::Deliver(deliver), ServerFrame::HistoryPage(page)] {
            assert!(!harness.core.has_consistent_ids(conn, &frame), "{frame:?}");
        }
    }
}

#[test]
fn channel_head_with_the_id_of_another_conversation_is_refused() {
    let (mut harness, conn) = Harness::connected(1);
    let conversation = id_of("alice", "bob");
    let heads =
        vec![frames::ChannelHead { conversation, group: "news".into(), ..Default::default() }];
    let frame = ServerFrame::ChannelHeads(frames::ChannelHeads { heads });
    assert!(!harness.core.has_consistent_ids(conn, &frame));
}

#[test]
fn page_of_another_conversation_than_the_requested_one_is_refused() {
    let (mut harness, conn) = Harness::connected(1);
    for (ticket, other) in [(1, "bob"), (2, "eve")] {
        let of = Some(frames::read_history::Of::Peer(other.into()));
        let query = frames::ReadHistory { of, ..Default::default() };
        harness.core.read_history(harness.now, ticket, query);
        harness.drain_actions();
        let ClientFrame::ReadHistory(read) = harness.next_frame(conn) else { panic!("a read") };
        let conversation = id_of("alice", "bob");
        let empty = frames::HistoryPage { tag: read.tag, conversation, ..Default::default() };
        for page in [
            frames::HistoryPage { messages: vec![message(1)], ..empty.clone() },
            frames::HistoryPage { expired: 1, ..empty },
        ] {
            let frame = ServerFrame::HistoryPage(page);
            assert_eq!(harness.core.has_consistent_ids(conn, &frame), other == "bob");
        }
    }
}

#[test]
fn encrypted_conversation_has_no_partial_messages_and_no_pages_of_a_group_with_its_name() {
    let (mut harness, conn) = Harness::connected(1);
    harness.install_keys();
    let partial = frames::Partial { conversation: id_of("alice", "bob"), ..Default::default() };
    let event = ClientEvent::Partial(partial.clone());
    harness.receive(conn, ServerFrame::Partial(partial.clone()));
    assert!(harness.incoming().contains(&event));
    harness.core.keys_mut().expect("keys").mark_encrypted(with_bob());
    harness.receive(conn, ServerFrame::Partial(partial));
    assert!(!harness.incoming().contains(&event));

    let of = Some(frames::read_history::Of::Peer("bob".into()));
    harness.core.read_history(harness.now, 1, frames::ReadHistory { of, ..Default::default() });
    harness.drain_actions();
    let ClientFrame::ReadHistory(read) = harness.next_frame(conn) else { panic!("a read") };
    let invented = ConversationId::group(&chat::GroupId::parse("bob").expect("valid"));
    let conversation = Bytes::copy_from_slice(invented.as_bytes());
    let forged = frames::Message {
        conversation: conversation.clone(),
        group: "bob".into(),
        receiver: String::new(),
        ..message(1)
    };
    let messages = vec![forged];
    let page = frames::HistoryPage { tag: read.tag, conversation, messages, ..Default::default() };
    assert!(!harness.core.has_consistent_ids(conn, &ServerFrame::HistoryPage(page)));
}
