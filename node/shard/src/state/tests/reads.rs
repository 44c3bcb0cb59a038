//! Tests of `ShardReader`.

use proto::{Problem, ProblemCode};
use runtime::disk::ROW_LAYOUT;
use store::tables::{TablesOptions, open_simulated_tables};
use store::{ExecutionMode, MemoryDisk};

use super::*;
use crate::read::history::Direction::{NewestFirst, OldestFirst};
use crate::read::history::{Participation, SentMessages, visible_history};
use crate::read::query::Shards;
use crate::testing::FakeCluster;

fn shard_with_messages() -> TestShard {
    let mut shard = TestShard::new();
    let sends: Vec<_> =
        (1..=9).map(|n| send_direct("alice", "bob", 1 + n % 2, &format!("m{n}"), None)).collect();
    shard.run(&sends);
    shard
}

fn seqs(
    shard: &TestShard,
    after: u64,
    before: Option<u64>,
    limit: usize,
    newest_first: bool,
) -> Vec<u64> {
    let id = direct("alice", "bob");
    let before = before.map(Seq);
    let direction = if newest_first { NewestFirst } else { OldestFirst };
    let range = MessageRange { after: Seq(after), before, limit, direction };
    let messages = shard.reader().messages(id, range);
    messages.expect("no error").iter().map(|message| message.seq.0).collect()
}

#[test]
fn pages_neither_skip_nor_repeat() {
    let shard = shard_with_messages();
    assert_eq!(seqs(&shard, 0, None, 4, false), [1, 2, 3, 4]);
    assert_eq!(seqs(&shard, 4, None, 4, false), [5, 6, 7, 8]);
    assert_eq!(seqs(&shard, 8, None, 4, false), [9]);
    assert_eq!(seqs(&shard, 9, None, 4, false), [0; 0]);
    assert_eq!(seqs(&shard, 0, None, 3, true), [9, 8, 7]);
    assert_eq!(seqs(&shard, 0, Some(7), 3, true), [6, 5, 4]);
    assert_eq!(seqs(&shard, 4, Some(7), 9, true), [6, 5]);
    assert_eq!(seqs(&shard, 6, Some(7), 9, false), [0; 0]);
    assert_eq!(seqs(&shard, 7, Some(3), 9, false), [0; 0], "an empty range is not an error");
    assert_eq!(seqs(&shard, u64::MAX, None, 9, false), [0; 0]);
}

#[test]
fn messages_are_read_as_they_were_published() {
    let shard = shard_with_messages();
    let id = direct("alice", "bob");
    let read = shard.reader().messages(id, MessageRange::after(Seq(0), 100)).expect("no error");
    let mut published = shard.listener.0.lock();
    published.retain(|event| event.starts_with("Message"));
    assert_eq!(published.len(), read.len());
    for (published, read) in published.iter().zip(&read) {
        assert!(published.contains(&format!("{read:?}")), "{published} is not about {read:?}");
    }
}

#[test]
fn message_id_is_found_for_every_device_that_used_it() {
    let mut shard = shard_with_messages();
    shard.run(&[send_direct("bob", "alice", 7, "m1", None)]);
    let id = direct("alice", "bob");
    let records = |name: &str| {
        let message_id = MessageId::parse(name).expect("valid");
        let records = shard.reader().dedup_records(id, &message_id).expect("no error");
        records.iter().map(|(device, record)| (device.0, record.seq().0)).collect::<Vec<_>>()
    };
    assert_eq!(records("m1"), [(2, 1), (7, 10)]);
    assert_eq!(records("m2"), [(1, 2)]);
    assert_eq!(records("m"), [(0, 0); 0], "a prefix of an id does not match it");
}

#[test]
fn missing_rows_read_as_none() {
    let reader = TestShard::new().reader();
    let alice = user("alice");
    let id = direct("alice", "bob");
    assert_eq!(reader.conversation(id).expect("no error"), None);
    assert_eq!(reader.head(id).expect("no error"), None);
    assert_eq!(reader.member(id, &alice).expect("no error"), None);
    assert_eq!(reader.cursor(id, DeviceId(1)).expect("no error"), None);
    assert_eq!(reader.user(&alice).expect("no error"), None);
    assert_eq!(reader.device(&alice, DeviceId(1)).expect("no error"), None);
    assert!(reader.list_entries(&alice, None, 10).expect("no error").is_empty());
}

#[test]
fn account_device_and_links_are_read_separately() {
    let mut shard = TestShard::new();
    let alice = |command| Command::User { user: user("alice"), command };
    let device = DeviceId(5);
    let digest = Body::default().digest();
    let conversation = direct("alice", "bob");
    let to = ListTarget::Peer(user("bob"));
    shard.run(&[
        register("alice"),
        alice(UserCommand::OpenSession {
            password_hash: "hash".to_owned(),
            address: chat::AddressDigest::default(),
            device,
            name: "laptop".to_owned(),
            refresh_digest: digest,
            start_seqs: [(conversation, Seq(3))].into(),
            list_start: None,
        }),
        alice(UserCommand::AddToList {
            conversation,
            to: to.clone(),
            joined: ChangeNumber(0),
            is_unsolicited: false,
            adder: None,
        }),
    ]);
    let reader = shard.reader();
    let name = user("alice");
    let account = reader.user(&name).expect("no error").expect("the user is registered");
    assert_eq!(account.password_hash, "hash");
    let session = reader.device(&name, device).expect("no error").expect("the session is open");
    assert_eq!(session.start_seqs[&conversation], Seq(3));
    let entries = reader.list_entries(&name, None, 10).expect("no error");
    assert_eq!(
        entries.iter().map(|(id, entry)| (*id, &entry.to)).collect::<Vec<_>>(),
        [(conversation, &to)]
    );
}

#[test]
fn push_registrations_are_persisted_and_indexed_by_slot() {
    let mut shard = TestShard::new();
    let name = user("alice");
    let push = PushId(7);
    let alice = |command| Command::User { user: user("alice"), command };
    let to_push = |command| alice(UserCommand::Push { push, command });
    let target = PushTarget::Webhook { url: "https://a.org/".to_owned(), secret: [3; 32] };
    let conversation = direct("alice", "bob");
    let to = ListTarget::Peer(user("bob"));
    let listed = UserCommand::AddToList {
        conversation,
        to,
        joined: ChangeNumber(0),
        is_unsolicited: false,
        adder: None,
    };
    shard.run(&[
        register("alice"),
        alice(listed),
        alice(UserCommand::OpenSession {
            password_hash: "hash".to_owned(),
            address: chat::AddressDigest::default(),
            device: DeviceId(5),
            name: String::new(),
            refresh_digest: Body::default().digest(),
            start_seqs: [].into(),
            list_start: None,
        }),
        to_push(PushCommand::Add { device: DeviceId(5), target: target.clone() }),
        to_push(PushCommand::Notify { after: 0, items: vec![(conversation, Seq(5))] }),
        to_push(PushCommand::GiveUp { number: 1, attempts: 9, reason: "no".to_owned() }),
        to_push(PushCommand::Notify { after: 1, items: vec![(conversation, Seq(6))] }),
    ]);
    let mut shard = shard.reopen();
    let reader = shard.reader();
    let read = &reader.push_registrations(&name).expect("no error")[&push];
    assert_eq!((read.last, read.done, &read.target), (2, 1, &target));
    assert_eq!(read.notifications[&2].seq, Seq(6));
    assert_eq!(read.notified_seqs[&conversation], Seq(6));
    assert_eq!(read.dead_letters[&1].attempts, 9);
    assert_eq!(reader.push_users(name.slot()).expect("no error"), std::slice::from_ref(&name));
    shard.run(&[to_push(PushCommand::Remove)]);
    assert!(reader.push_registrations(&name).expect("no error").is_empty());
    assert!(reader.push_users(name.slot()).expect("no error").is_empty());
    let remaining =
        shard.rows().iter().filter(|(key, _)| key.starts_with(&user_key_prefix(&name))).count();
    assert_eq!(remaining, 4, "the account, its device, and its list entry with one index row");
}

fn user_key_prefix(user: &UserId) -> Bytes {
    proto::keys::user_range(user).start
}

#[test]
fn occupied_slots_lists_exactly_the_slots_with_rows() {
    let shard = TestShard::new();
    let mut batch = store::tables::Batch::new();
    let last = chat::SLOTS - 1;
    for (slot, kind) in [(0, 0x10), (1, 0xa0), (700, 0x10), (700, 0x20), (last, 0x60)] {
        batch.put([&u16::to_be_bytes(slot)[..], &[kind]].concat(), Bytes::new());
    }
    batch.put(proto::keys::scrub(), Bytes::new());
    shard.tables.write(batch).expect("no error");
    let reader = shard.reader();
    assert_eq!(reader.occupied_slots(0..chat::SLOTS), [0, 1, 700, last]);
    assert_eq!(reader.occupied_slots(1..700), [1]);
    assert_eq!(reader.occupied_slots(701..last), [0; 0]);
}

#[test]
fn channel_members_are_readable_until_the_channel_is_deleted() {
    let mut shard = TestShard::new();
    shard.run(&[create_channel(&["bob", "carol"])]);
    let reader = shard.reader();
    let bob = user("bob");
    let page = |after, limit| -> Vec<UserId> {
        let page = reader.channel_members(team(), after, limit);
        page.expect("no error").into_iter().map(|(user, _)| user).collect()
    };
    let is_member = || {
        let view = reader.view(team(), &[&bob]).expect("no error").expect("it exists");
        let member = reader.member(team(), &bob).expect("no error");
        assert_eq!(member, view.members.get(&bob).map(|(member, _)| *member));
        member.is_some()
    };
    assert_eq!(page(None, 2), ["alice", "bob"].map(user));
    assert_eq!(page(Some(&bob), 2), [user("carol")]);
    assert!(is_member());
    assert_eq!(reader.members(team()).expect("no error").len(), 1, "only the owner");
    assert_eq!(reader.conversations_in_slot(team().slot()).expect("no error"), [team()]);
    let command = chat::Command::DeleteGroup { by: user("alice") };
    shard.run(&[Command::Conversation { id: team(), command }]);
    assert!(!is_member() && page(None, 9).is_empty());
    assert_eq!(reader.channel_member_rows(team(), None, 9).expect("no error").len(), 3);
}

#[test]
fn message_that_expires_during_its_read_is_reported_as_expired() {
    let mut shard = shard_with_messages();
    let id = direct("alice", "bob");
    let reader = shard.reader();
    let visible = visible_history(&reader, &user("bob"), id).expect("read").expect("a member");
    let cluster_retention = Some(chat::Retention(1));
    let command = chat::Command::Expire { up_to: Seq(1), cluster_retention };
    shard.apply(&[entry(9000, &[Command::Conversation { id, command }])]).expect("applied");

    let error = visible.message(&reader, Seq(1)).expect_err("expired");
    assert_eq!(Problem::from(error).code, ProblemCode::MessageExpired);
    assert!(visible.message(&reader, Seq(2)).expect("read").is_some());
    assert!(visible.message(&reader, Seq(10)).expect("read").is_none());
}

#[tokio::test]
async fn export_reads_each_stored_byte_about_once() {
    const BATCHES: usize = 4;
    const MESSAGES_PER_BATCH: usize = 40;
    // The cache is small enough that the history of the run with 64 conversations does not fit into
    // it.
    let options =
        TablesOptions { cache_bytes: 512 << 10, layout: ROW_LAYOUT, ..TablesOptions::default() };
    let alice = user("alice");
    for conversations in [8, 64] {
        let disk = MemoryDisk::new(ExecutionMode::Inline);
        let open = || open_simulated_tables(&disk, &options).expect("intact");
        let mut peers: Vec<_> = (0..conversations).map(|n| format!("peer{n}")).collect();
        let mut shard = TestShard::open(open());
        for batch in 0..BATCHES {
            let send_to_all = |n| {
                let id = format!("m{batch}-{n}");
                let sends = peers.iter().map(|peer| send_direct("alice", peer, 1, &id, None));
                entry(1000, &sends.collect::<Vec<_>>())
            };
            let entries: Vec<_> = (0..MESSAGES_PER_BATCH).map(send_to_all).collect();
            shard.apply(&entries).expect("applied");
        }
        drop(shard);

        // Nothing is cached after a restart.
        let shards = Shards::for_test(open(), Router::new(FakeCluster::new()));
        disk.take_traffic();
        peers.sort_by_key(|peer| direct("alice", peer));
        let mut exported = 0;
        for peer in &peers {
            let id = direct("alice", peer);
            let participation = Participation::read(&shards, id, &alice).await.expect("read");
            let mut messages = SentMessages::new(id, &participation.expect("exists"), &alice);
            while let Some(page) = messages.next_page(&shards).await.expect("read") {
                exported += page.messages.len();
            }
        }
        assert_eq!(exported, peers.len() * BATCHES * MESSAGES_PER_BATCH);
        let read = disk.take_traffic().read_bytes;
        let stored = disk.used();
        assert!((1..=2 * stored).contains(&read), "read {read} of {stored} stored bytes");
    }
}

#[test]
fn listing_the_occupied_slots_reads_no_file() {
    let disk = MemoryDisk::new(ExecutionMode::Inline);
    let options = TablesOptions { layout: ROW_LAYOUT, ..TablesOptions::default() };
    let open = || open_simulated_tables(&disk, &options).expect("intact");
    let peers = ["bob", "carol", "dave"];
    TestShard::open(open()).run(&peers.map(|peer| send_direct("alice", peer, 1, "a", None)));

    // Nothing is cached after a restart.
    let shards = Shards::for_test(open(), Router::new(FakeCluster::new()));
    let shard = shards.local_shard(0).expect("the node holds all slots");
    disk.take_traffic();
    let slots = shard.occupied_slots(0..chat::SLOTS);
    assert!(peers.iter().all(|peer| slots.contains(&direct("alice", peer).slot())));
    assert!(slots.len() < 10, "{slots:?}");
    assert_eq!(disk.take_traffic().read_bytes, 0);
}
