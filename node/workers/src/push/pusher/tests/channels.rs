//! Tests of the notifications for a channel's posts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chat::{
    Body, Command, ConversationId, DeviceId, GrantEpoch, GroupId, HistoryVisibility, MessageId,
    Outcome, SendMessage, Seq, UserCommand,
};
use delivery::testing::{DeliveryState, fake_delivery_node};
use shard::read::history::MessageRange;
use shard::read::profiles::Identity;
use shard::state::{Audience, ShardEvent, ShardListener as _};
use shard::testing::{FakeCluster, user};
use shard::work_queue::LeaderSlots;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::{FakeServers, SETTLE, add_user_with_webhook, new_pusher, send_with_hint};
use crate::push::PushHints;
use crate::push::channels::PAGE_MEMBERS;
use crate::push::pusher::WALK_JOBS_MAX;

/// Creates a channel that Anna owns.
pub(super) fn create_channel(fake: &FakeCluster, name: &str, members: &[String]) -> ConversationId {
    let group = GroupId::parse(name).expect("valid");
    let id = ConversationId::group(&group);
    let create = Command::CreateGroup {
        group,
        name: String::new(),
        owner: user("anna"),
        members: members.iter().map(|name| user(name)).collect(),
        history: HistoryVisibility::All,
        passive: false,
        custom: None,
        channel: Some(chat::Posting::Admins),
        origin: None,
        settings: Default::default(),
    };
    apply(fake, id, &create);
    id
}

fn apply(fake: &FakeCluster, id: ConversationId, command: &Command) {
    let outcome = fake.apply(id, command);
    assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
}

/// Returns `count` member names in ascending order. The pusher walks over a channel's members in
/// that order.
fn member_names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("ben{number:03}")).collect()
}

/// A running pusher, and a channel whose owner and members all have a webhook.
struct TestChannel {
    fake: Arc<FakeCluster>,
    state: DeliveryState,
    id: ConversationId,
    servers: Arc<FakeServers>,
    hints: PushHints,
    is_leader: Arc<AtomicBool>,
    _pusher: AbortOnDropHandle<()>,
}

impl TestChannel {
    /// Starts a pusher, and creates a channel with `members`. Each of them gets a webhook at the
    /// host `server`.
    async fn start(members: &[String], server: &str) -> Self {
        let (fake, state) = fake_delivery_node();
        add_user_with_webhook(&fake, "anna", "quick");
        members.iter().for_each(|name| add_user_with_webhook(&fake, name, server));
        let id = create_channel(&fake, "news", members);
        let servers = Arc::default();
        let is_leader = Arc::new(AtomicBool::new(true));
        let mut pusher = new_pusher(&fake, &state, &servers);
        let flag = Arc::clone(&is_leader);
        pusher.cluster = pusher.cluster.with_leader_slots(move || {
            if flag.load(Ordering::Relaxed) { LeaderSlots::all() } else { LeaderSlots::default() }
        });
        let hints = pusher.hints.clone();
        let task = AbortOnDropHandle::new(tokio::spawn(pusher.run(CancellationToken::new())));
        sleep(SETTLE).await;
        Self { fake, state, id, servers, hints, is_leader, _pusher: task }
    }

    /// Posts as Anna, and publishes the event.
    fn post(&self, mentions: &[&str]) -> Seq {
        let seq = self.fake.head(self.id).expect("memory").expect("it exists").last_seq.next();
        let mentions = mentions.iter().map(|name| user(name)).collect();
        let send = SendMessage {
            sender: user("anna"),
            device: DeviceId(1),
            receiver: None,
            order: None,
            predecessor: None,
            message_id: MessageId::parse(&format!("post{seq}")).expect("valid"),
            body: Body { text: "news".to_owned(), mentions, ..Body::default() },
            grant_epoch: GrantEpoch::default(),
        };
        apply(&self.fake, self.id, &Command::Send(send));
        let post =
            self.fake.messages(self.id, MessageRange::single(seq)).expect("memory").remove(0);
        let channel = self.fake.conversation(self.id).expect("memory").expect("it exists");
        let audience = Arc::new(Audience {
            kind: channel.head.kind,
            members: channel.members,
            is_channel: true,
        });
        self.hints.on_events(&[ShardEvent::Message { message: Arc::new(post), audience }]);
        seq
    }

    /// Returns the user of each push so far.
    fn pushed(&self) -> Vec<String> {
        let urls = self.servers.0.lock();
        urls.iter().filter_map(|url| Some(url.rsplit_once('/')?.1.to_owned())).collect()
    }

    fn count(&self, name: &str) -> usize {
        self.pushed().iter().filter(|pushed| *pushed == name).count()
    }

    async fn wait_for_push(&self, name: &str) {
        let pushed = async {
            while self.count(name) == 0 {
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(SETTLE, pushed).await.expect("the push is sent");
    }

    /// Publishes the event that the user's shard publishes after a change of their push state.
    fn publish_push_state(&self, name: &str) {
        self.hints.on_events(&[ShardEvent::PushStateChanged(user(name))]);
    }
}

#[tokio::test(start_paused = true)]
async fn post_notifies_only_offline_members_who_have_not_muted_written_or_read_it() {
    let members = ["muted", "offline", "online", "reader"].map(str::to_owned);
    let channel = TestChannel::start(&members, "quick").await;
    let TestChannel { fake, id, .. } = &channel;
    let mute = UserCommand::SetNotifications {
        conversation: *id,
        level: chat::NotificationLevel::None,
        last_seq: Seq(0),
    };
    fake.apply_user(&user("muted"), &mute);
    let online = user("online");
    let device = DeviceId(2);
    let _session = channel.state.session_registry.register(&Identity { user: online, device });
    let seq = channel.post(&["muted", "online", "reader"]);
    let read = Command::Confirm {
        user: user("reader"),
        device,
        seq,
        read: true,
        hidden: false,
        unreadable: Default::default(),
    };
    apply(fake, *id, &read);
    add_user_with_webhook(fake, "joiner", "quick");
    let members = [user("joiner")].into();
    apply(fake, *id, &Command::AddMembers { by: user("anna"), members, passive: false });
    channel.publish_push_state("joiner");
    sleep(SETTLE).await;
    assert_eq!(channel.pushed(), ["offline"]);

    fake.tables.lists_read.store(0, Ordering::Relaxed);
    sleep(SETTLE).await;
    assert_eq!(fake.tables.lists_read.load(Ordering::Relaxed), 0, "no member is checked again");
    channel.hints.on_state_replaced(0..1);
    sleep(SETTLE).await;
    assert_eq!(channel.pushed(), ["offline"], "a scan repeats no notification");
}

#[tokio::test(start_paused = true)]
async fn posts_during_a_walk_give_one_notification_per_member() {
    let members = member_names(PAGE_MEMBERS + 1);
    let channel = TestChannel::start(&members, "slow").await;
    channel.post(&[]);
    channel.wait_for_push(&members[0]).await;
    // Keep posting while the follow-up jobs of the first members run, but stop before the walk
    // reaches the last member.
    for _ in 0..25 {
        sleep(Duration::from_secs(1)).await;
        channel.post(&[]);
    }
    assert_eq!((channel.count(&members[0]), channel.count(&members[PAGE_MEMBERS])), (1, 0));
    sleep(SETTLE).await;
    assert_eq!((channel.count(&members[0]), channel.count(&members[PAGE_MEMBERS])), (2, 1));
    assert!(members.iter().all(|name| (1..=2).contains(&channel.count(name))));
}

#[tokio::test(start_paused = true)]
async fn mentions_and_direct_messages_do_not_wait_for_a_walk() {
    let members = member_names(3 * WALK_JOBS_MAX);
    let [.., mentioned, addressed] = &members[..] else { panic!("there are enough members") };
    let channel = TestChannel::start(&members, "slow").await;
    channel.post(&[]);
    channel.wait_for_push(&members[0]).await;
    channel.post(&[mentioned.as_str()]);
    send_with_hint(&channel.fake, &channel.hints, "anna", addressed, "hello");
    channel.wait_for_push(mentioned).await;
    channel.wait_for_push(addressed).await;
    assert_eq!(channel.pushed().len(), WALK_JOBS_MAX + 2, "no job of the walk has ended yet");
}

#[tokio::test(start_paused = true)]
async fn leader_change_during_a_walk_loses_and_repeats_no_notification() {
    let members = member_names(2 * WALK_JOBS_MAX);
    let channel = TestChannel::start(&members, "slow").await;
    channel.post(&[]);
    channel.wait_for_push(&members[0]).await;
    channel.is_leader.store(false, Ordering::Relaxed);
    sleep(SETTLE).await;
    assert_eq!(channel.pushed().len(), WALK_JOBS_MAX);
    channel.is_leader.store(true, Ordering::Relaxed);
    sleep(SETTLE).await;
    let mut pushed = channel.pushed();
    pushed.sort();
    assert_eq!(pushed, members);
}

#[tokio::test(start_paused = true)]
async fn post_whose_notification_could_not_be_committed_is_retried() {
    let channel = TestChannel::start(&member_names(1), "quick").await;
    channel.post(&[]);
    channel.fake.partitioned.store(true, Ordering::Relaxed);
    for expected in [0, 1] {
        sleep(SETTLE).await;
        assert_eq!(channel.pushed().len(), expected);
        channel.fake.partitioned.store(false, Ordering::Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn posts_in_many_channels_share_one_grace_period() {
    let members = ["ben".to_owned()];
    let mut channel = TestChannel::start(&members, "quick").await;
    for number in 0..10 {
        channel.id = create_channel(&channel.fake, &format!("topic{number}"), &members);
        channel.post(&[]);
    }
    channel.wait_for_push("ben").await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(channel.count("ben"), 10);
}
