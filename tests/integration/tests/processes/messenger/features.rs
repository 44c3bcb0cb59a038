//! Tests of what a user does with `Messenger`: messages, files, groups, the conversation list, and
//! encryption.

use synod_client::messenger::{
    ConnectionState, ConversationFilter, Delivery, Draft, KeyBackupUse, MessageEncryption,
    Messenger, NewGroup, NewMessage, NotificationLevel, Peer, Role, SynodError, TokenCallback,
    VerificationState,
};
use tests::{wait_until, with_timeout};
use tokio::sync::{mpsc, oneshot};

use super::{Screen, World, is_caught_up, open, send, watch_until};

async fn create_group(owner: &Messenger, members: &[&str]) -> Peer {
    let members = members.iter().map(|member| (*member).to_owned()).collect();
    let group = NewGroup { name: "Team".to_owned(), members, ..NewGroup::default() };
    owner.groups().create(group).await.expect("the group is created")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conversation_works_alike_with_and_without_encryption() {
    let world = World::start().await;
    let (alice, bob) = (world.device("alice").await, world.device("bob").await);
    for is_encrypted in [false, true] {
        let team = create_group(&alice, &["bob"]).await;
        if is_encrypted {
            with_timeout(alice.encryption().enable(&team)).await.expect("it is encrypted");
        }
        Box::pin(converse(&world, &alice, &bob, &team, is_encrypted)).await;
    }
}

async fn converse(world: &World, alice: &Messenger, bob: &Messenger, team: &Peer, encrypted: bool) {
    let (mut hers, mut his) = (open(alice, team), open(bob, team));
    let first = send(alice, team, "helo").await;
    his.shows(&["helo"]).await;
    let expected =
        if encrypted { MessageEncryption::Decrypted } else { MessageEncryption::Plaintext };
    assert_eq!(his.messages()[0].encryption, expected);
    assert_eq!(bob.messages().get(team, first.seq + 1000).await, Ok(None));

    bob.messages().set_typing(team, true).await.expect("it runs");
    hers.until(|_, status| status.typing == ["bob"]).await;
    bob.conversations().mark_read(team, first.seq).await.expect("queued");
    bob.messages().react(team, first.seq, Some("👍".to_owned())).await.expect("queued");
    alice.messages().edit(team, first.seq, "hello").await.expect("queued");
    alice.messages().set_pinned(team, first.seq, true).await.expect("queued");
    his.shows(&["hello👍 (pinned)"]).await;
    hers.shows(&["hello👍 (pinned)"]).await;
    assert_eq!(bob.messages().pinned(team).await.expect("the pins")[0].text, "hello");
    wait_until("bob's reading shows", async || {
        let message = alice.messages().get(team, first.seq).await.expect("it runs");
        message.expect("it exists").delivery == Some(Delivery::Read)
    })
    .await;

    // The file is larger than one chunk of an upload, and larger than one segment of an encrypted
    // file.
    let content = Vec::from_iter((0..1_500_000u32).map(|index| (index % 251) as u8));
    alice.messages().enqueue(team, world.with_file("photo", &content)).await.expect("queued");
    alice.messages().enqueue(team, NewMessage::text("after")).await.expect("queued");
    his.shows(&["hello👍 (pinned)", "photo", "after"]).await;
    let photo = his.messages().remove(1);
    assert_eq!(photo.attachments[0].uri.contains("#key="), encrypted);
    assert_eq!(world.download(bob, &photo).await, content);
    bob.messages().forward(&photo, &Peer::user("alice")).await.expect("queued");
    bob.messages().wait_until_sent().await.expect("it runs");
    let mut direct = open(alice, &Peer::user("bob"));
    direct.shows(&["photo", "photo"][..=usize::from(encrypted)]).await;
    assert_eq!(world.download(alice, &direct.messages().pop().expect("a copy")).await, content);

    let reply = NewMessage { thread: Some(first.seq), ..NewMessage::text("reply") };
    with_timeout(bob.messages().send(team, reply)).await.expect("stored");
    let thread = alice.thread(team, first.seq).expect("a valid root");
    Screen::new(thread.subscribe()).shows(&["hello👍 (pinned)", "reply"]).await;

    alice.messages().delete(team, first.seq).await.expect("queued");
    let answer = alice.messages().stream(team, NewMessage::default()).await.expect("it begins");
    answer.append("Think").expect("it fits");
    if !encrypted {
        his.shows(&["(deleted)", "photo", "after", "reply", "Think…"]).await;
    }
    answer.append("ing").expect("it fits");
    with_timeout(answer.finish()).await.expect("stored");
    his.shows(&["(deleted)", "photo", "after", "reply", "Thinking"]).await;
    wait_until("the answer is found", async || {
        let found = bob.messages().search("thinking", 10, Some(team.clone())).await;
        found.expect("a search").hits.len() == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_list_and_the_total_follow_marks_that_another_device_made_offline() {
    let mut world = World::start().await;
    let (phone, tablet) = (world.device("alice").await, world.device("alice.tablet").await);
    let (bob, carol) = (world.device("bob").await, world.device("carol").await);
    let list = tablet.conversations().list(ConversationFilter::default(), 20).expect("valid");
    let mut rows = Screen::new(list.subscribe());
    let mut total = tablet.conversations().watch_unread_total();
    send(&bob, &Peer::user("alice"), "one").await;
    send(&bob, &Peer::user("alice"), "two").await;
    send(&carol, &Peer::user("alice"), "three").await;
    let expected = [("carol", 1), ("bob", 2)];
    rows.until(|rows, _| rows.iter().map(|row| (row.peer.id(), row.unread)).eq(expected)).await;
    watch_until(&mut total, |total| (total.messages, total.conversations) == (3, 2)).await;
    let (to_bob, to_carol) = (Peer::user("bob"), Peer::user("carol"));
    open(&phone, &to_bob).shows(&["one", "two"]).await;
    open(&phone, &to_carol).shows(&["three"]).await;

    world.cluster.kill(1);
    let conversations = phone.conversations();
    conversations.mark_read(&to_carol, 1).await.expect("queued");
    conversations.set_pinned(&to_carol, true).await.expect("queued");
    conversations.set_notifications(&to_carol, NotificationLevel::Mentions).await.expect("queued");
    conversations.set_marked_unread(&to_carol, true).await.expect("queued");
    conversations.delete_history(&to_bob).await.expect("queued");
    let draft = Draft { text: "later".to_owned(), ..Draft::default() };
    conversations.save_draft(&to_carol, draft.clone()).await.expect("saved");
    phone.stop().await;

    let phone = world.start_device("alice").await;
    open(&phone, &to_bob).shows(&[]).await;
    let stored = phone.conversations().get(&to_carol).await.expect("no network is needed");
    let stored = stored.expect("it is stored");
    assert!(stored.is_pinned && stored.is_marked_unread, "{stored:?}");
    assert_eq!((stored.unread, stored.draft), (0, Some(draft)));
    let is_offline = |state: &ConnectionState| matches!(state, ConnectionState::Offline { .. });
    watch_until(&mut phone.watch_connection(), is_offline).await;
    let offline = SynodError::Unavailable { detail: "the client is offline".to_owned() };
    assert_eq!(phone.groups().get("team").await, Err(offline));

    world.cluster.start_all().await;
    rows.until(|rows, _| {
        matches!(rows, [row] if row.is_pinned && row.is_marked_unread && row.unread == 0
            && row.notifications == NotificationLevel::Mentions)
    })
    .await;
    watch_until(&mut total, |total| total.messages == 0).await;
    send(&bob, &Peer::user("alice"), "four").await;
    open(&tablet, &to_bob).shows(&["four"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_managed_and_a_refused_message_is_sent_again() {
    let world = World::start().await;
    let (alice, bob) = (world.device("alice").await, world.device("bob").await);
    let team = create_group(&alice, &[]).await;
    let (groups, id) = (alice.groups(), team.id());
    let early = bob.messages().enqueue(&team, NewMessage::text("early")).await.expect("queued");
    let other = bob.messages().enqueue(&team, NewMessage::text("other")).await.expect("queued");
    let mut his = open(&bob, &team);
    his.shows(&["early (not_a_member)", "other (not_a_member)"]).await;

    let token = groups.create_invitation(id, None).await.expect("an invitation");
    let preview = bob.groups().preview_invitation(&token).await.expect("a preview");
    assert_eq!((preview.group_name.as_str(), preview.invited_by.as_str()), ("Team", "alice"));
    assert_eq!(bob.groups().accept_invitation(&token).await.expect("he joins"), team);
    assert!(bob.messages().discard(&other).await.expect("it runs"));
    bob.messages().retry(&early).await.expect("queued");
    his.shows(&["early"]).await;

    groups.rename(id, "Crew").await.expect("renamed");
    his.until(|_, status| status.conversation.name == "Crew").await;
    groups.set_role(id, "bob", Role::Admin).await.expect("promoted");
    assert_eq!(bob.groups().get(id).await.expect("the group").role, Some(Role::Admin));
    groups.set_banned(id, "bob", true).await.expect("banned");
    assert_eq!(groups.bans(id, None).await.expect("the bans").user_ids, ["bob"]);
    assert_eq!(groups.members(id, None).await.expect("the members").members.len(), 1);
    let refusal = bob.groups().accept_invitation(&token).await;
    assert!(matches!(refusal, Err(SynodError::Refused { .. })), "{refusal:?}");
    groups.delete(id).await.expect("deleted");

    bob.account().set_display_name("Bob B.").await.expect("renamed");
    assert_eq!(alice.users().profile("bob").await.expect("a profile").display_name, "Bob B.");
    send(&alice, &Peer::user("bob"), "hi").await;
    send(&bob, &Peer::user("alice"), "hi").await;
    let mut presence = alice.users().watch_presence(vec!["bob".to_owned()]).expect("valid");
    watch_until(&mut presence, |users| users.iter().any(|user| user.is_online)).await;
    bob.suspend().await.expect("it has a directory");
    watch_until(&mut presence, |users| users.iter().all(|user| !user.is_online)).await;
    alice.users().set_blocked("bob", true).await.expect("blocked");
    assert_eq!(alice.users().blocked().await.expect("the list"), ["bob"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_device_reads_encrypted_history_with_the_recovery_key() {
    let world = World::start().await;
    let (alice, bob) = (world.device("alice").await, world.device("bob").await);
    let (to_bob, to_alice) = (Peer::user("bob"), Peer::user("alice"));
    with_timeout(alice.encryption().enable(&to_bob)).await.expect("it is encrypted");
    send(&alice, &to_bob, "secret").await;
    open(&bob, &to_alice).shows(&["secret"]).await;
    let number = bob.encryption().safety_number("alice").await.expect("they share a conversation");
    alice.encryption().verify("bob", &number).await.expect("both have the same number");
    let details = alice.encryption().details(&to_bob).await.expect("the details");
    let his = details.members.iter().find(|member| member.user_id == "bob").expect("a member");
    assert_eq!(his.state, VerificationState::Verified);

    let recovery_key = alice.key_backup().create().await.expect("a backup");
    wait_until("the keys are in the backup", async || {
        !alice.key_backup().would_lose_history().await.expect("it runs")
    })
    .await;
    alice.account().sign_out().await.expect("signed out");
    let restored = Messenger::restore(world.options("alice")).await;
    assert!(matches!(restored, Err(SynodError::SignedOut { .. })), "{restored:?}");

    let tablet = world.device("alice.tablet").await;
    assert_eq!(tablet.key_backup().status().await.expect("a status").state, KeyBackupUse::Locked);
    with_timeout(tablet.key_backup().restore(&recovery_key)).await.expect("the key is right");
    open(&tablet, &to_bob).shows(&["secret"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_token_function_replaces_a_session_that_has_ended() {
    let world = World::start().await;
    let (alice, _bob) = (world.device("alice").await, world.device("bob").await);
    let second = Messenger::restore(world.options("alice")).await;
    assert!(matches!(second, Err(SynodError::Storage { .. })), "{second:?}");
    let mut states = alice.watch_connection();
    watch_until(&mut states, is_caught_up).await;
    let old = alice.account().devices().await.expect("the devices");
    world.backend.ok("DELETE /v1/admin/users/alice/sessions", serde_json::json!({})).await;
    wait_until("it is another device", async || {
        alice.account().devices().await.is_ok_and(|new| new[0].id != old[0].id)
    })
    .await;
    send(&alice, &Peer::user("bob"), "back again").await;
    alice.stop().await;
    watch_until(&mut states, |state| *state == ConnectionState::Stopped).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_function_can_neither_change_the_user_nor_hold_up_a_suspension() {
    let world = World::start().await;
    world.backend.provision("alice").await;
    let path = "/v1/admin/users/alice/sessions";
    let session = world.backend.ok(&format!("POST {path}"), serde_json::json!({})).await;
    // Each call of the token function waits for the test to answer it.
    let (calls, mut called) = mpsc::unbounded_channel();
    let token = TokenCallback::new(move || {
        let (answer, answered) = oneshot::channel::<String>();
        calls.send(answer).expect("the test listens");
        answered
    });
    let mut start_as = async |user| {
        let answer = async { called.recv().await.expect("a call").send(session.to_string()) };
        tokio::join!(Messenger::with_token(world.options(user), user, token.clone()), answer).0
    };
    let wrong = start_as("bob").await;
    assert!(matches!(wrong, Err(SynodError::InvalidInput { .. })), "{wrong:?}");
    let alice = start_as("alice").await.expect("it is her session");
    watch_until(&mut alice.watch_connection(), is_caught_up).await;

    world.backend.ok(&format!("DELETE {path}"), serde_json::json!({})).await;
    let unanswered = with_timeout(called.recv()).await.expect("a call");
    alice.suspend().await.expect("it has a directory");
    assert!(!unanswered.is_closed(), "the suspension has waited for the call to time out");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bot_gets_messages_as_they_are_now_and_no_plaintext_in_an_encrypted_conversation() {
    let world = World::start().await;
    let (alice, bot) = (world.device("alice").await, world.device("bot").await);
    let (to_bot, to_alice) = (Peer::user("bot"), Peer::user("alice"));
    send(&alice, &to_bot, "plaintext").await;
    with_timeout(alice.encryption().enable(&to_bot)).await.expect("it is encrypted");
    send(&alice, &to_bot, "first").await;
    let (second, third) = (send(&alice, &to_bot, "oops").await, send(&alice, &to_bot, "x").await);
    let mut screen = open(&bot, &to_alice);
    screen.shows(&["plaintext", "first", "oops", "x"]).await;

    // Each call of the handler waits for the test to let it return.
    let (calls, mut called) = mpsc::unbounded_channel();
    let consumer = bot.clone();
    tokio::spawn(async move {
        let handler = |message: synod_client::messenger::Message| {
            let (finish, finished) = oneshot::channel::<()>();
            calls.send((message.text, finish)).expect("the test listens");
            async { Ok(finished.await?) }
        };
        consumer.consume(handler).await
    });
    let (text, finish) = with_timeout(called.recv()).await.expect("a call");
    assert_eq!(text, "first");
    alice.messages().delete(&to_bot, second.seq).await.expect("queued");
    alice.messages().edit(&to_bot, third.seq, "last").await.expect("queued");
    screen.shows(&["plaintext", "first", "(deleted)", "last"]).await;
    finish.send(()).expect("the handler waits");
    let (text, finish) = with_timeout(called.recv()).await.expect("a call");
    assert_eq!(text, "last");

    // If the handler finishes with a message while the client is suspended, the message is marked
    // as read after the client has resumed.
    bot.suspend().await.expect("it has a directory");
    finish.send(()).expect("the handler waits");
    bot.resume().await.expect("the store opens");
    wait_until("the bot's reading shows", async || {
        let message = alice.messages().get(&to_bot, third.seq).await.expect("it runs");
        message.expect("it exists").delivery == Some(Delivery::Read)
    })
    .await;
}
