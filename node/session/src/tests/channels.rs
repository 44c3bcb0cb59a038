//! Tests of message delivery in channels, including races between delivery and the removal of a
//! member, lost events, and conversation list entries that arrive late.

use chat::{ChangeNumber, Command, GroupId, HistoryVisibility, ListTarget};
use delivery::resume::ResumeToken;
use tokio::time::sleep;

use super::*;
use crate::deliveries::channels::GAP_MAX;

/// A channel that Alice owns and Bob is a member of.
struct Channel {
    fake: Arc<FakeCluster>,
    context: Arc<SessionContext>,
    alice: Identity,
    bob: Identity,
    id: ConversationId,
}

impl Channel {
    fn new() -> Self {
        let (fake, context, alice, bob) = setup();
        let id = fake.create_news(&alice, &bob, HistoryVisibility::SinceJoin);
        Self { fake, context, alice, bob, id }
    }

    fn post(&self, text: &str) {
        self.fake.send_in(self.id, &self.alice, None, text);
    }

    fn remove_bob(&self) {
        let by = self.alice.user.clone();
        let member = self.bob.user.clone();
        self.fake.apply(self.id, &Command::RemoveMember { by, member });
    }

    fn add_bob(&self) {
        let by = self.alice.user.clone();
        let members = [self.bob.user.clone()].into();
        self.fake.apply(self.id, &Command::AddMembers { by, members, passive: false });
    }

    fn add_list_entry(&self) {
        let to = ListTarget::Group(GroupId::parse("news").expect("valid"));
        let add = UserCommand::AddToList {
            conversation: self.id,
            to,
            joined: ChangeNumber(0),
            is_unsolicited: false,
            adder: None,
        };
        self.fake.apply_user(&self.bob.user, &add);
    }

    fn remove_list_entry(&self) {
        let remove = UserCommand::RemoveFromList { conversation: self.id, left: ChangeNumber(0) };
        self.fake.apply_user(&self.bob.user, &remove);
    }

    /// Runs `apply` and drops its events.
    fn unnoticed(&self, apply: impl FnOnce()) {
        self.fake.drop_events.store(true, Ordering::Relaxed);
        apply();
        self.fake.drop_events.store(false, Ordering::Relaxed);
    }

    /// Connects Bob, and discards the initial frames, which include the channel's head.
    async fn connect_bob(&self) -> TestClient {
        let mut client = connect(&self.context, &self.bob).await;
        assert_eq!(received(&mut client).await.len(), 2);
        client
    }
}

/// Waits until the session is idle, and describes what it has sent.
async fn received(client: &mut TestClient) -> Vec<String> {
    sleep(Duration::from_secs(5)).await;
    let mut all = Vec::new();
    for frame in client.until_pong().await {
        match frame {
            ServerFrame::ChannelHeads(frame) => {
                all.extend(frame.heads.iter().map(|head| format!("head {}", head.last_seq)));
            }
            ServerFrame::Deliver(deliver) if !deliver.catching_up => {
                all.extend(deliver.messages.into_iter().map(|message| message.message_id));
            }
            ServerFrame::Changes(frame) => {
                all.extend(frame.changes.iter().map(|_| "change".to_owned()));
            }
            ServerFrame::Confirmed(it) if it.tag == 0 => all.push(format!("read {}", it.read)),
            ServerFrame::CaughtUp(_) => all.push("caught up".to_owned()),
            ServerFrame::Left(_) => all.push("left".to_owned()),
            other => panic!("unexpected {other:?}"),
        }
    }
    all
}

#[tokio::test(start_paused = true)]
async fn connection_gets_the_head_and_then_posts_and_changes_without_a_read() {
    let channel = Channel::new();
    channel.post("old");
    let mut client = connect(&channel.context, &channel.bob).await;
    assert_eq!(received(&mut client).await, ["head 1", "caught up"]);
    let heads_read = channel.fake.tables.heads_read.load(Ordering::Relaxed);
    channel.post("new");
    let by = channel.alice.user.clone();
    let name = Some("renamed".to_owned());
    channel.fake.apply(
        channel.id,
        &Command::UpdateGroup { by, name, custom: None, settings: Default::default() },
    );
    assert_eq!(received(&mut client).await, ["new", "change"]);
    assert_eq!(channel.fake.tables.heads_read.load(Ordering::Relaxed), heads_read);
    channel.fake.apply(channel.id, &Command::DeleteGroup { by: channel.alice.user.clone() });
    assert_eq!(received(&mut client).await, ["left"]);
}

#[tokio::test(start_paused = true)]
async fn only_reading_is_proposed_and_the_other_devices_learn_of_it() {
    let channel = Channel::new();
    let phone = Identity { user: user("bob"), device: DeviceId(8) };
    channel.fake.add_device(&phone);
    channel.post("one");
    channel.post("two");
    let mut client = channel.connect_bob().await;
    let mut other = connect(&channel.context, &phone).await;
    assert_eq!(received(&mut other).await, ["head 2", "caught up"]);
    let commands = *channel.fake.command_count.lock();
    assert_eq!(client.confirm(1, channel.id, 2, false).await.problem, None);
    let conversation = Bytes::copy_from_slice(channel.id.as_bytes());
    let confirm = frames::ConfirmChanges { tag: 2, conversation, change: 1 };
    client.request(ClientFrame::ConfirmChanges(confirm)).await;
    let response = client.next_frame().await;
    assert!(matches!(response, ServerFrame::ChangesConfirmed(it) if it.problem.is_none()));
    assert_eq!(*channel.fake.command_count.lock(), commands);

    let beyond = client.confirm(3, channel.id, 3, false).await.problem;
    assert_eq!(beyond.expect("a refusal").code, "beyond_end");

    assert_eq!(client.confirm(4, channel.id, 1, true).await.read, 1);
    assert_eq!(received(&mut other).await, ["read 1"]);
    assert!(received(&mut client).await.is_empty());
    let mut later = connect(&channel.context, &phone).await;
    let heads = later.next_frame().await;
    assert!(matches!(heads, ServerFrame::ChannelHeads(it) if it.heads[0].read == 1));
}

#[tokio::test(start_paused = true)]
async fn rejoined_member_gets_a_new_head_and_nothing_from_in_between() {
    let channel = Channel::new();
    let mut client = channel.connect_bob().await;
    // The session task does not run between the next four steps.
    channel.post("before");
    channel.remove_bob();
    channel.post("secret");
    channel.add_bob();
    assert_eq!(received(&mut client).await, ["before", "left", "head 2"]);
    channel.post("after");
    assert_eq!(received(&mut client).await, ["after"]);
}

#[tokio::test(start_paused = true)]
async fn read_that_finds_a_rejoin_sends_a_new_head_instead_of_a_gap() {
    let channel = Channel::new();
    let mut client = channel.connect_bob().await;
    channel.unnoticed(|| {
        channel.remove_bob();
        channel.post("secret");
        channel.add_bob();
    });
    channel.post("reveals the gap");
    assert_eq!(received(&mut client).await, ["head 2"]);
    channel.post("after");
    assert_eq!(received(&mut client).await, ["after"]);
}

#[tokio::test(start_paused = true)]
async fn connected_user_gets_the_posts_that_directly_follow_their_joining() {
    let (fake, context, alice, bob) = setup();
    let id = fake.create_news(&alice, &alice, HistoryVisibility::All);
    let channel = Channel { fake, context, alice, bob, id };
    let mut client = connect(&channel.context, &channel.bob).await;
    assert_eq!(received(&mut client).await, ["caught up"]);
    // There is no `await` between the next three calls, so all three happen before the session task
    // runs again.
    channel.post("earlier");
    channel.add_bob();
    channel.post("welcome");
    assert_eq!(received(&mut client).await, ["head 1", "welcome"]);
}

#[tokio::test(start_paused = true)]
async fn removal_that_overflows_the_mailbox_still_ends_delivery() {
    let channel = Channel::new();
    let mut client = channel.connect_bob().await;
    (0..HINTS_MAX).for_each(|number| channel.post(&format!("m{number}")));
    channel.remove_bob();
    channel.post("secret");
    let mut frames = received(&mut client).await;
    assert_eq!(frames.pop().as_deref(), Some("left"));
    assert!(frames.iter().all(|text| text.starts_with('m')), "{frames:?}");
    channel.post("later secret");
    assert!(received(&mut client).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn gap_in_the_events_makes_the_session_check_its_membership_again() {
    let channel = Channel::new();
    let mut client = channel.connect_bob().await;
    channel.unnoticed(|| channel.post("missed"));
    channel.fake.install_snapshot();
    assert_eq!(received(&mut client).await, ["missed"]);
    channel.post("live");
    assert_eq!(received(&mut client).await, ["live"]);

    channel.unnoticed(|| {
        channel.remove_bob();
        channel.post("secret");
        channel.add_bob();
    });
    channel.fake.install_snapshot();
    assert_eq!(received(&mut client).await, ["head 3"]);

    channel.unnoticed(|| channel.remove_bob());
    channel.fake.install_snapshot();
    channel.post("second secret");
    assert_eq!(received(&mut client).await, ["left"]);
}

#[tokio::test(start_paused = true)]
async fn member_removed_during_the_check_gets_no_later_post() {
    let channel = Channel::new();
    let mut client = channel.connect_bob().await;
    channel.fake.remove_during_read(channel.id, &channel.alice, &channel.bob);
    // Any change to the channel's entry in Bob's conversation list makes the session check his
    // membership.
    channel.remove_list_entry();
    assert_eq!(received(&mut client).await, ["left"]);
}

#[tokio::test(start_paused = true)]
async fn late_list_entries_neither_start_nor_end_a_membership() {
    let channel = Channel::new();
    channel.remove_list_entry();
    let mut client = connect(&channel.context, &channel.bob).await;
    assert_eq!(received(&mut client).await, ["caught up"]);
    channel.post("before the entry");
    channel.add_list_entry();
    assert_eq!(received(&mut client).await, ["head 0", "before the entry"]);

    channel.remove_list_entry();
    channel.post("still a member");
    assert_eq!(received(&mut client).await, ["still a member"]);

    channel.remove_bob();
    channel.add_list_entry();
    assert_eq!(received(&mut client).await, ["left"]);
    channel.post("secret");
    assert!(received(&mut client).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn small_gap_is_filled_and_a_large_one_is_skipped() {
    let channel = Channel::new();
    let mut client = channel.connect_bob().await;
    channel.unnoticed(|| (1..GAP_MAX).for_each(|number| channel.post(&format!("a{number}"))));
    channel.post("reveals the small gap");
    assert_eq!(received(&mut client).await.len() as u64, GAP_MAX);
    channel.unnoticed(|| (0..GAP_MAX).for_each(|number| channel.post(&format!("b{number}"))));
    channel.post("reveals the large gap");
    assert_eq!(received(&mut client).await, [format!("head {}", 2 * GAP_MAX + 1)]);
    channel.post("live");
    assert_eq!(received(&mut client).await, ["live"]);
}

#[tokio::test(start_paused = true)]
async fn resumed_connection_finds_a_channel_that_has_not_changed() {
    let channel = Channel::new();
    channel.post("never confirmed");
    let mut resume = String::new();
    for _ in 0..3 {
        let stop = CancellationToken::new();
        let mut client = open_connection(&channel.context, Encoding::Binary, None, &stop);
        let token = token(&channel.context, &channel.bob);
        let hello = frames::Hello {
            device: String::new(),
            token,
            version: 1,
            resume: Some(resume),
            nodes: false,
            background: false,
            heads: false,
        };
        client.request(ClientFrame::Hello(hello)).await;
        assert!(matches!(client.next_frame().await, ServerFrame::Welcome(it) if !it.reset));
        assert!(matches!(client.next_frame().await, ServerFrame::ChannelHeads(_)));
        assert!(matches!(client.next_frame().await, ServerFrame::CaughtUp(_)));
        let ServerFrame::Resume(next) = client.next_frame().await else { panic!("no token") };
        let decoded = ResumeToken::decode(&next.token, &channel.bob, &channel.context.tokens);
        assert_eq!(decoded.expect("a valid token").unacked, Some(BTreeSet::new()));
        resume = next.token;
    }
}

#[tokio::test(start_paused = true)]
async fn json_client_gets_the_head_with_an_empty_payload_and_then_posts() {
    let channel = Channel::new();
    channel.post("old");
    let bearer = Some(token(&channel.context, &channel.bob));
    let stop = CancellationToken::new();
    let mut client = open_connection(&channel.context, Encoding::Text, bearer, &stop);
    let parse = |frame: Bytes| serde_json::from_slice::<serde_json::Value>(&frame).expect("JSON");
    let connected = parse(client.read_frame().await);
    let expected = serde_json::json!({
        "connection_id": connected["connection_id"],
        "payload": [],
        "channels": [{
            "conversationId": channel.id.to_string(),
            "groupId": "news",
            "lastSequence": 1,
            "lastChange": 0,
            "readSequence": 0,
        }],
    });
    assert_eq!(parse(client.read_frame().await), expected);
    channel.post("new");
    assert_eq!(parse(client.read_frame().await)["payload"][0]["messageId"], "new");
}
