//! Coming, going and coming back while a link is live.

use chat::{Command, GroupId, History};

use super::*;

/// What is said to somebody who is no member any more.
fn left(id: ConversationId) -> ServerFrame {
    ServerFrame::Left(frames::Left { conversation: Bytes::copy_from_slice(id.as_bytes()) })
}

#[tokio::test(start_paused = true)]
async fn a_removed_member_gets_nothing_more_and_a_new_one_begins_there() {
    let (fake, parts, alice, bob) = people();
    let carol = fake.join("carol", 3);
    let team = GroupId::parse("team").expect("legal");
    let id = ConversationId::group(&team);
    let (mut bobs, _) = caught_up(&parts, &bob).await;
    let (mut carols, _) = caught_up(&parts, &carol).await;
    fake.apply(
        id,
        &Command::CreateGroup {
            group: team,
            name: String::new(),
            owner: alice.user.clone(),
            members: [bob.user.clone()].into(),
            history: History::SinceJoin,
        },
    );
    fake.say_in(id, &alice, None, "one");
    assert_eq!(bobs.texts(1).await, ["one"]);
    let by = alice.user.clone();
    fake.apply(id, &Command::RemoveMember { by: by.clone(), member: bob.user.clone() });
    fake.apply(id, &Command::AddMembers { by, members: [carol.user.clone()].into() });
    fake.say_in(id, &alice, None, "two");
    assert_eq!(carols.texts(1).await, ["two"]);
    assert_eq!(bobs.until_pong().await, [left(id)], "and is told why");
}

#[tokio::test(start_paused = true)]
async fn who_left_and_came_back_is_not_given_what_was_said_meanwhile() {
    let (fake, parts, alice, bob) = people();
    let team = GroupId::parse("team").expect("legal");
    let id = ConversationId::group(&team);
    let members: std::collections::BTreeSet<_> = [bob.user.clone()].into();
    let (owner, history) = (alice.user.clone(), History::SinceJoin);
    let create = Command::CreateGroup {
        group: team,
        name: String::new(),
        owner,
        members: members.clone(),
        history,
    };
    fake.apply(id, &create);
    let (mut bobs, _) = caught_up(&parts, &bob).await;
    fake.say_in(id, &alice, None, "before");
    assert_eq!(bobs.texts(1).await, ["before"]);
    // The worst case: no hint of his leaving and coming back arrives.
    fake.mute.store(true, Ordering::Relaxed);
    let by = alice.user.clone();
    fake.apply(id, &Command::RemoveMember { by: by.clone(), member: bob.user.clone() });
    fake.say_in(id, &alice, None, "secret");
    fake.apply(id, &Command::AddMembers { by, members });
    fake.mute.store(false, Ordering::Relaxed);
    fake.say_in(id, &alice, None, "after");
    assert_eq!(bobs.texts(1).await, ["after"]);
    assert_eq!(bobs.until_pong().await, []);
}

#[tokio::test(start_paused = true)]
async fn when_the_only_one_who_lacks_a_message_leaves_its_sender_is_told() {
    let (fake, parts, alice, bob) = people();
    let carol = fake.join("carol", 3);
    let group = GroupId::parse("team").expect("legal");
    let id = ConversationId::group(&group);
    let members = [bob.user.clone(), carol.user.clone()].into();
    let (name, owner, history) = (String::new(), alice.user.clone(), History::All);
    fake.apply(id, &Command::CreateGroup { group, name, owner, members, history });
    fake.say_in(id, &alice, None, "one");
    let (user, device, seq) = (bob.user.clone(), bob.device, Seq(1));
    fake.apply(id, &Command::Confirm { user, device, seq, read: false, hidden: false });
    let (mut hers, _) = caught_up(&parts, &alice).await;
    assert_eq!(hers.until_pong().await, []);
    let (by, member) = (carol.user.clone(), carol.user.clone());
    fake.apply(id, &Command::RemoveMember { by, member });
    let status = loop {
        match hers.next().await {
            ServerFrame::Status(status) => break status,
            ServerFrame::Changes(_) => {}
            other => panic!("expected a status, got {other:?}"),
        }
    };
    assert_eq!((status.delivered, status.read), (1, 0));
}

/// The log is read for a link that missed a hint. Rows are read one after the other, and a removal may fall between them.
#[tokio::test(start_paused = true)]
async fn who_is_removed_while_the_log_is_read_is_sent_nothing_from_after_that() {
    for changes in [false, true] {
        let (fake, parts, alice, bob) = people();
        let id = fake.team(&alice, &bob);
        let (mut bobs, _) = caught_up(&parts, &bob).await;
        let happens = |text: &str| match changes {
            true => {
                let (by, name) = (alice.user.clone(), text.to_owned());
                fake.apply(id, &Command::RenameGroup { by, name });
            }
            false => {
                fake.say_in(id, &alice, None, text);
            }
        };
        fake.mute.store(true, Ordering::Relaxed);
        happens("unheard");
        fake.mute.store(false, Ordering::Relaxed);
        fake.remove_during_read(id, &alice, &bob);
        happens("heard");
        match changes {
            true => match bobs.next().await {
                ServerFrame::Changes(told) => assert_eq!(told.changes.len(), 2, "{told:?}"),
                other => panic!("expected changes, got {other:?}"),
            },
            false => assert_eq!(bobs.texts(2).await, ["unheard", "heard"]),
        }
        assert_eq!(bobs.until_pong().await, [left(id)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_of_frames_has_nothing_to_do_until_the_last_member_has_a_message() {
    let (fake, parts, alice, bob) = people();
    let carol = fake.join("carol", 3);
    let group = GroupId::parse("team").expect("legal");
    let id = ConversationId::group(&group);
    let (mut alices, _) = caught_up(&parts, &alice).await;
    let (name, owner, history) = (String::new(), alice.user.clone(), History::All);
    let members = [bob.user.clone(), carol.user.clone()].into();
    fake.apply(id, &Command::CreateGroup { group, name, owner, members, history });
    let seq = fake.say_in(id, &alice, None, "one");
    assert_eq!(alices.texts(1).await, ["one"]);
    let confirm = |Identity { user, device }| {
        fake.apply(id, &Command::Confirm { user, device, seq, read: false, hidden: false });
    };
    let looks = fake.conversations_read.load(Ordering::Relaxed);
    confirm(bob);
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(
        fake.conversations_read.load(Ordering::Relaxed),
        looks,
        "a first step makes it look"
    );
    confirm(carol);
    let told = alices.next().await;
    assert!(matches!(told, ServerFrame::Status(frames::Status { delivered: 1, .. })), "{told:?}");
}
