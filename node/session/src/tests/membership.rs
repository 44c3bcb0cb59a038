//! Tests of joining, leaving and rejoining a group while a connection is open.

use chat::{Command, GroupId, HistoryVisibility};

use super::*;

/// Returns the frame that a removed member is sent.
fn left_frame(id: ConversationId) -> ServerFrame {
    ServerFrame::Left(frames::Left { conversation: Bytes::copy_from_slice(id.as_bytes()) })
}

#[tokio::test(start_paused = true)]
async fn removed_member_gets_nothing_more_and_new_one_starts_at_join() {
    let (fake, context, alice, bob) = setup();
    let carol = fake.create_user("carol", 3);
    let team = GroupId::parse("team").expect("valid");
    let id = ConversationId::group(&team);
    let (mut bob_conn, _) = connect_caught_up(&context, &bob).await;
    let (mut carol_conn, _) = connect_caught_up(&context, &carol).await;
    fake.apply(
        id,
        &Command::CreateGroup {
            group: team,
            name: String::new(),
            owner: alice.user.clone(),
            members: [bob.user.clone()].into(),
            history: HistoryVisibility::SinceJoin,
            passive: false,
            custom: None,
            channel: None,
            origin: None,
            settings: Default::default(),
        },
    );
    fake.send_in(id, &alice, None, "one");
    assert_eq!(bob_conn.expect_texts(1).await, ["one"]);
    let by = alice.user.clone();
    fake.apply(id, &Command::RemoveMember { by: by.clone(), member: bob.user.clone() });
    fake.apply(
        id,
        &Command::AddMembers { by, members: [carol.user.clone()].into(), passive: false },
    );
    fake.send_in(id, &alice, None, "two");
    assert_eq!(carol_conn.expect_texts(1).await, ["two"]);
    assert_eq!(bob_conn.until_pong().await, [left_frame(id)], "the removed member is notified");
}

#[tokio::test(start_paused = true)]
async fn rejoined_member_does_not_get_messages_sent_in_between() {
    let (fake, context, alice, bob) = setup();
    let team = GroupId::parse("team").expect("valid");
    let id = ConversationId::group(&team);
    let members: std::collections::BTreeSet<_> = [bob.user.clone()].into();
    let owner = alice.user.clone();
    let history = HistoryVisibility::SinceJoin;
    let create = Command::CreateGroup {
        group: team,
        name: String::new(),
        owner,
        members: members.clone(),
        history,
        passive: false,
        custom: None,
        channel: None,
        origin: None,
        settings: Default::default(),
    };
    fake.apply(id, &create);
    let (mut bob_conn, _) = connect_caught_up(&context, &bob).await;
    fake.send_in(id, &alice, None, "before");
    assert_eq!(bob_conn.expect_texts(1).await, ["before"]);
    // The worst case: the hints for Bob's removal and return are both dropped.
    fake.drop_events.store(true, Ordering::Relaxed);
    let by = alice.user.clone();
    fake.apply(id, &Command::RemoveMember { by: by.clone(), member: bob.user.clone() });
    fake.send_in(id, &alice, None, "secret");
    fake.apply(id, &Command::AddMembers { by, members, passive: false });
    fake.drop_events.store(false, Ordering::Relaxed);
    fake.send_in(id, &alice, None, "after");
    assert_eq!(bob_conn.expect_texts(1).await, ["after"]);
    assert_eq!(bob_conn.until_pong().await, []);
}

#[tokio::test(start_paused = true)]
async fn message_becomes_delivered_when_last_missing_member_leaves() {
    let (fake, context, alice, bob) = setup();
    let carol = fake.create_user("carol", 3);
    let group = GroupId::parse("team").expect("valid");
    let id = ConversationId::group(&group);
    let members = [bob.user.clone(), carol.user.clone()].into();
    let name = String::new();
    let owner = alice.user.clone();
    let history = HistoryVisibility::All;
    fake.apply(
        id,
        &Command::CreateGroup {
            group,
            name,
            owner,
            members,
            history,
            passive: false,
            custom: None,
            channel: None,
            origin: None,
            settings: Default::default(),
        },
    );
    fake.send_in(id, &alice, None, "one");
    let user = bob.user.clone();
    let device = bob.device;
    let seq = Seq(1);
    fake.apply(
        id,
        &Command::Confirm {
            user,
            device,
            seq,
            read: false,
            hidden: false,
            unreadable: Default::default(),
        },
    );
    let (mut alice_conn, _) = connect_caught_up(&context, &alice).await;
    assert_eq!(alice_conn.until_pong().await, []);
    let by = carol.user.clone();
    let member = carol.user.clone();
    fake.apply(id, &Command::RemoveMember { by, member });
    let status = loop {
        match alice_conn.next_frame().await {
            ServerFrame::Status(status) => break status,
            ServerFrame::Changes(_) => {}
            other => panic!("expected a status, got {other:?}"),
        }
    };
    assert_eq!((status.delivered, status.read), (1, 0));
}

/// A connection that missed a hint reads the conversation from the replica. It reads the rows one
/// after another, so the member's removal may be applied between two of those reads.
#[tokio::test(start_paused = true)]
async fn member_removed_during_read_gets_nothing_after_removal() {
    for changes in [false, true] {
        let (fake, context, alice, bob) = setup();
        let id = fake.create_team(&alice, &bob);
        let (mut bob_conn, _) = connect_caught_up(&context, &bob).await;
        let produce = |text: &str| {
            if changes {
                let by = alice.user.clone();
                let name = text.to_owned();
                fake.apply(
                    id,
                    &Command::UpdateGroup {
                        by,
                        name: Some(name),
                        custom: None,
                        settings: Default::default(),
                    },
                );
            } else {
                fake.send_in(id, &alice, None, text);
            }
        };
        fake.drop_events.store(true, Ordering::Relaxed);
        produce("unheard");
        fake.drop_events.store(false, Ordering::Relaxed);
        fake.remove_during_read(id, &alice, &bob);
        produce("heard");
        if changes {
            match bob_conn.next_frame().await {
                ServerFrame::Changes(received) => {
                    assert_eq!(received.changes.len(), 2, "{received:?}")
                }
                other => panic!("expected changes, got {other:?}"),
            }
        } else {
            assert_eq!(bob_conn.expect_texts(2).await, ["unheard", "heard"])
        }
        assert_eq!(bob_conn.until_pong().await, [left_frame(id)]);
    }
}

#[tokio::test(start_paused = true)]
async fn binary_session_stays_idle_until_last_member_confirms() {
    let (fake, context, alice, bob) = setup();
    let carol = fake.create_user("carol", 3);
    let group = GroupId::parse("team").expect("valid");
    let id = ConversationId::group(&group);
    let (mut alice_conn, _) = connect_caught_up(&context, &alice).await;
    let name = String::new();
    let owner = alice.user.clone();
    let history = HistoryVisibility::All;
    let members = [bob.user.clone(), carol.user.clone()].into();
    fake.apply(
        id,
        &Command::CreateGroup {
            group,
            name,
            owner,
            members,
            history,
            passive: false,
            custom: None,
            channel: None,
            origin: None,
            settings: Default::default(),
        },
    );
    let seq = fake.send_in(id, &alice, None, "one");
    assert_eq!(alice_conn.expect_texts(1).await, ["one"]);
    let confirm = |Identity { user, device }| {
        fake.apply(
            id,
            &Command::Confirm {
                user,
                device,
                seq,
                read: false,
                hidden: false,
                unreadable: Default::default(),
            },
        );
    };
    let reads = fake.tables.conversations_read.load(Ordering::Relaxed);
    confirm(bob);
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(
        fake.tables.conversations_read.load(Ordering::Relaxed),
        reads,
        "the first confirmation must not cause a read"
    );
    confirm(carol);
    let received = alice_conn.next_frame().await;
    assert!(
        matches!(received, ServerFrame::Status(frames::Status { delivered: 1, .. })),
        "{received:?}"
    );
}
