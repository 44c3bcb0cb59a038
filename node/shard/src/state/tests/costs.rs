//! Tests of how many rows a command reads and writes, and that events are published only once their
//! rows are readable.

use std::sync::atomic::{AtomicUsize, Ordering};

use store::tables::Batch;

use super::*;
use crate::read::conversation_lists::ConversationSummary;
use crate::read::history::{self, SendCounters};
use crate::testing::CountingTables;

#[test]
fn batch_writes_each_row_once() {
    let tables = Arc::new(CountingTables::default());
    let mut shard = TestShard::open(tables.clone());
    let sends: Vec<_> =
        (0..50).map(|n| send_direct("alice", "bob", 1, &format!("m{n}"), None)).collect();
    shard.run(&sends);
    let (_, _, mut written) = tables.take_counts();
    // Each send writes a message row and a deduplication record. The 14 other rows are the head,
    // two members, the sender state, five outbox items (two list entries, three usage reports), one
    // feed row, two blocks of the unread index, the activity and the applied state.
    assert_eq!(written.len(), 2 * 50 + 14);
    written.sort();
    written.dedup();
    assert_eq!(written.len(), 2 * 50 + 14);
}

#[test]
fn message_in_cached_conversation_reads_at_most_two_rows_and_writes_seven() {
    let tables = Arc::new(CountingTables::default());
    let mut shard = TestShard::open(tables.clone());
    shard.run(&[create_group("team", "alice", &["bob", "carol", "dave"])]);
    let send = |device, id| {
        let command = chat::Command::Send(message("alice", device, id, None));
        Command::Conversation { id: team(), command }
    };
    tables.take_counts();
    shard.run(&[send(1, "m1")]);
    let (gets, scans, written) = tables.take_counts();
    assert_eq!(
        (gets, scans, written.len()),
        (1, 0, 7),
        "the unread index; a device's first message cannot be a duplicate"
    );
    shard.run(&[send(1, "m2")]);
    let (gets, scans, written) = tables.take_counts();
    assert_eq!((gets, scans), (2, 0), "also the deduplication record");
    assert_eq!(
        written.len(),
        7,
        "message, deduplication record, unread index, head, sender state, feed, applied state"
    );
    shard.run(&[send(1, "m2")]);
    assert_eq!(tables.take_counts().0, 2, "a retry also reads the message");
    shard.machine.shrink_caches(0);
    shard.run(&[send(1, "n1")]);
    let (gets, scans, _) = tables.take_counts();
    assert_eq!((gets, scans), (2, 1), "after an eviction, also the state");
}

#[test]
fn duplicate_message_ids_are_detected_in_any_order() {
    let mut shard = TestShard::new();
    let mut are_duplicates = |ids: &[&str]| -> Vec<bool> {
        let sends: Vec<_> = ids.iter().map(|id| send_direct("alice", "bob", 1, id, None)).collect();
        let outcomes = shard.run(&sends);
        // After a single send, empty the cache so that the next call has to read the rows.
        shard.machine.shrink_caches(if ids.len() == 1 { 0 } else { 1000 });
        outcomes.iter().map(|outcome| matches!(outcome, Outcome::Duplicate(_))).collect()
    };
    assert_eq!(are_duplicates(&["m5", "m5"]), [false, true], "a duplicate within the same batch");
    assert_eq!(are_duplicates(&["m5", "m7", "m6"]), [true, false, false]);
    assert_eq!(are_duplicates(&["m7", "m6", "m8", "m7", "m8"]), [true, true, false, true, true]);
    assert_eq!(are_duplicates(&["m8"]), [true]);
    assert_eq!(
        are_duplicates(&["m8", "m6", "m9"]),
        [true, true, false],
        "reloaded from the tables"
    );
}

#[test]
fn discarding_staged_rows_does_not_rescan_deleted_ones() {
    let tables = Arc::new(CountingTables::default());
    let mut shard = TestShard::open(tables.clone());
    let sends: Vec<_> =
        (0..20).map(|n| send_direct("alice", "bob", 1, &format!("m{n}"), None)).collect();
    shard.run(&sends);
    let rows = shard.machine.view().expect("no error").next_chunk(usize::MAX).expect("no error");
    shard.machine.begin_install().expect("no error");
    shard.machine.stage(rows.expect("the snapshot has rows")).expect("no error");
    tables.range_starts.lock().clear();
    shard.machine.begin_install().expect("no error");
    let mut starts = std::mem::take(&mut *tables.range_starts.lock());
    starts.retain(|start| proto::keys::staging_range(GROUP).contains(start));
    assert!(!starts.is_empty() && starts.is_sorted_by(|one, next| one < next), "{starts:?}");
}

#[test]
fn change_adds_no_cost_to_other_messages() {
    let tables = Arc::new(CountingTables::default());
    let mut shard = TestShard::open(tables.clone());
    let members = ["bob", "carol", "dave"];
    shard.run(&[create_group("team", "alice", &members), add_member("alice", "erin")]);
    let in_team = |command| Command::Conversation { id: team(), command };
    let send = |id| in_team(chat::Command::Send(message("alice", 1, id, None)));
    shard.run(&[send("m1")]);
    tables.take_counts();
    let change = |id: &str, op| {
        let by = user("alice");
        let device = DeviceId(1);
        let seq = Seq(1);
        let change_id = MessageId::parse(id).expect("valid");
        in_team(chat::Command::Change(ChangeMessage { by, device, change_id, seq, op }))
    };
    shard.run(&[change("c1", MessageOp::edit("one"))]);
    let (gets, scans, written) = tables.take_counts();
    assert_eq!((gets, scans), (3, 0), "deduplication record, message, patch");
    assert_eq!(
        written.len(),
        8,
        "change, deduplication, patch, text, head, usage, feed, applied state"
    );
    shard.run(&[send("m2")]);
    let (gets, scans, written) = tables.take_counts();
    assert_eq!((gets, scans, written.len()), (2, 0, 7), "the same cost as without any change");
    shard.run(&[change("c2", MessageOp::Delete)]);
    let (_, _, written) = tables.take_counts();
    assert_eq!(written.len(), 11, "also the erased message, its edit and the unread index");
}

#[test]
fn message_sent_edited_and_deleted_in_one_batch_is_erased() {
    let mut shard = TestShard::new();
    let change = |id: &str, change| Command::Conversation {
        id: direct("alice", "bob"),
        command: chat::Command::Change(ChangeMessage {
            by: user("alice"),
            device: DeviceId(1),
            change_id: MessageId::parse(id).expect("valid"),
            seq: Seq(1),
            op: change,
        }),
    };
    let outcomes = shard.run(&[
        send_direct("alice", "bob", 1, "m1", None),
        change("c1", MessageOp::edit("secret")),
        change("c2", MessageOp::Delete),
        change("c1", MessageOp::edit("secret")),
        change("c3", MessageOp::Delete),
    ]);
    let kinds: Vec<_> = outcomes
        .iter()
        .map(|outcome| match outcome {
            Outcome::Accepted(place) => ("accepted", place.change.0),
            Outcome::Duplicate(place) => ("duplicate", place.change.0),
            other => panic!("{other:?}"),
        })
        .collect();
    let expected =
        [("accepted", 0), ("accepted", 1), ("accepted", 2), ("duplicate", 1), ("duplicate", 2)];
    assert_eq!(kinds, expected);
    let is_stored = |text: &str| {
        let holds = |row: &Row| row.1.windows(text.len()).any(|part| part == text.as_bytes());
        shard.rows().iter().any(holds)
    };
    assert!(!is_stored("secret") && !is_stored("text of m1"), "no row contains the text");
}

#[test]
fn expiry_erases_text_and_edits_from_every_row() {
    let id = direct("alice", "bob");
    let by = user("alice");
    let edit = chat::Command::Change(ChangeMessage {
        by: by.clone(),
        device: DeviceId(1),
        change_id: MessageId::parse("c1").expect("valid"),
        seq: Seq(1),
        op: MessageOp::edit("the secret, edited"),
    });
    let set_retention = chat::Command::SetRetention { by, retention: Some(chat::Retention(1)) };
    let in_conversation = |command| Command::Conversation { id, command };
    let commands = [
        send_direct("alice", "bob", 1, "m1", None),
        in_conversation(edit),
        in_conversation(set_retention),
    ];
    let expire = [in_conversation(chat::Command::Expire {
        up_to: Seq(1),
        cluster_retention: Some(chat::Retention(1)),
    })];
    for one_batch in [true, false] {
        let mut shard = TestShard::new();
        let entries = [entry(1000, &commands), entry(9000, &expire)];
        let outcomes = if one_batch {
            shard.apply(&entries).expect("storage does not fail")
        } else {
            entries
                .iter()
                .flat_map(|one| shard.apply(std::slice::from_ref(one)).expect("no error"))
                .collect()
        };
        assert!(matches!(outcomes[1][..], [Outcome::Accepted(_)]), "{outcomes:?}");
        let is_stored = |text: &str| {
            let holds = |row: &Row| row.1.windows(text.len()).any(|part| part == text.as_bytes());
            shard.rows().iter().any(holds)
        };
        assert!(!is_stored("secret") && !is_stored("text of m1"), "in one batch: {one_batch}");
        assert!(!is_stored("m1"), "only a hash of the message id is retained");
    }
}

#[test]
fn device_that_only_catches_up_publishes_no_event() {
    let mut shard = TestShard::new();
    shard.run(&[send_direct("alice", "bob", 1, "m1", None)]);
    shard.listener.0.lock().clear();
    let confirm_on = |device| Command::Conversation {
        id: direct("alice", "bob"),
        command: chat::Command::Confirm {
            user: user("bob"),
            device: DeviceId(device),
            seq: Seq(1),
            read: false,
            hidden: false,
            unreadable: Default::default(),
        },
    };
    shard.run(&[confirm_on(2)]);
    assert_eq!(shard.listener.0.lock().len(), 1, "bob's first confirmation publishes an event");
    shard.run(&[confirm_on(3), confirm_on(2)]);
    assert_eq!(shard.listener.0.lock().len(), 1, "bob's later confirmations publish nothing");
}

#[test]
fn published_messages_are_already_readable() {
    struct ReadBackListener(ShardReader, AtomicUsize);
    impl ShardListener for ReadBackListener {
        fn on_events(&self, events: &[ShardEvent]) {
            for event in events {
                if let ShardEvent::Message { message, audience } = event {
                    let id = message.conversation;
                    let read = self.0.messages(id, MessageRange::after(Seq(message.seq.0 - 1), 1));
                    assert_eq!(read.expect("no error"), [chat::Message::clone(message)]);
                    let members = self
                        .0
                        .conversation(id)
                        .expect("no error")
                        .expect("the conversation exists")
                        .members;
                    assert_eq!(audience.members, members);
                    self.1.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    }

    let tables: Arc<dyn Tables> = Arc::new(MemoryTables::new());
    let read_back =
        Arc::new(ReadBackListener(ShardReader::new(Arc::clone(&tables)), AtomicUsize::new(0)));
    let mut shard = TestShard::open(Arc::clone(&tables));
    let listener = Arc::clone(&read_back) as Arc<dyn ShardListener>;
    let handle = shard.outbox.handle();
    shard.machine = ShardStateMachine::open(
        GROUP,
        0..chat::SLOTS,
        tables,
        listener,
        handle,
        SlotOwners::default(),
    )
    .expect("no error");
    for entry in CommandGenerator::new(7).entries(300) {
        shard.apply(&[entry]).expect("storage does not fail");
    }
    assert!(read_back.1.load(Ordering::Relaxed) > 50);
}

fn confirm_in_team(member: &str, device: u64, seq: u64, read: bool, hidden: bool) -> Command {
    let user = user(member);
    let device = DeviceId(device);
    let seq = Seq(seq);
    let command =
        chat::Command::Confirm { user, device, seq, read, hidden, unreadable: Default::default() };
    Command::Conversation { id: team(), command }
}

fn send_in_team(from: &str, device: u64, id: &str) -> Command {
    let command = chat::Command::Send(message(from, device, id, None));
    Command::Conversation { id: team(), command }
}

/// Returns a shard with one group, whose members are alice and `others` more users. Alice has sent
/// one message, and every other member has confirmed receiving it.
fn confirmed_group(others: u64) -> (TestShard, Arc<CountingTables>) {
    let tables = Arc::new(CountingTables::default());
    let mut shard = TestShard::open(tables.clone());
    let names: Vec<String> = (0..others).map(|number| format!("m{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    shard.run(&[create_group("team", "alice", &names), send_in_team("alice", 1, "first")]);
    let confirm = |(device, name): (u64, &&str)| confirm_in_team(name, device, 1, false, false);
    shard.run(&(2..).zip(&names).map(confirm).collect::<Vec<_>>());
    tables.take_rows_read();
    (shard, tables)
}

#[test]
fn list_entry_reads_do_not_depend_on_group_size() {
    let rows_read = [20, 1000].map(|others| {
        let (shard, tables) = confirmed_group(others);
        let entry = ConversationSummary::read(
            &shard.reader(),
            team(),
            &user("m0"),
            history::MentionSearch::Counted,
        );
        let entry = entry.expect("no error").expect("m0 is a member");
        assert_eq!(
            (entry.view.member_count(), entry.messages.unread.count),
            (others as usize + 1, 1)
        );
        let last = entry.last_message.expect("the group has a message");
        assert_eq!(last.status.counts, Some((others, 0)));
        tables.take_rows_read()
    });
    // The rows read are two views of five rows each, the newest message, the unread message, and
    // the custom data.
    assert_eq!(rows_read, [13, 13]);
}

/// Like [`confirmed_group`], after alice's backend device has sent 1,000 more messages and each of
/// the other members has sent one.
fn busy_group(others: u64) -> (TestShard, Arc<CountingTables>) {
    let (mut shard, tables) = confirmed_group(others);
    let backend = DeviceId::backend(&user("alice")).0;
    let own = (0..1000).map(|number| send_in_team("alice", backend, &format!("a{number}")));
    let replies = (0..others).map(|number| send_in_team(&format!("m{number}"), 2 + number, "hi"));
    shard.run(&own.chain(replies).collect::<Vec<_>>());
    tables.take_rows_read();
    (shard, tables)
}

#[test]
fn long_unread_count_reads_do_not_depend_on_group_size() {
    let rows_read = [20, 200].map(|others| {
        let (mut shard, tables) = busy_group(others);
        let reader = shard.reader();
        let alice = user("alice");
        shard.run(&[confirm_in_team("alice", 1, 1000, true, false)]);
        let backend = DeviceId::backend(&alice).0;
        let later = |number| send_in_team("m0", 2, &format!("b{number}"));
        shard.run(&(0..1000).map(later).collect::<Vec<_>>());
        shard.run(&[send_in_team("alice", backend, "last")]);
        let view = reader.view(team(), &[&alice]).expect("no error").expect("it exists");
        tables.take_rows_read();
        let found = history::unread_messages(
            &reader,
            team(),
            &view,
            &alice,
            history::MentionSearch::Counted,
        )
        .expect("no error");
        assert_eq!(found.unread, chat::Unread { count: 1000, is_capped: true, is_marked: false });
        tables.take_rows_read()
    });
    // The rows read come from one scan of the unread index. No message is read.
    assert_eq!(rows_read, [33, 33]);
}

#[test]
fn send_counter_reads_do_not_depend_on_group_size() {
    for others in [20, 200] {
        let (shard, tables) = busy_group(others);
        let reader = shard.reader();
        let member = user("m0");
        let devices = history::device_ids(&reader, &member).expect("no error");
        tables.take_rows_read();
        let read = SendCounters::read_with_view(&reader, team(), &member, devices.as_ref());
        assert!(read.expect("no error").is_some());
        assert_eq!(tables.take_rows_read(), 9, "among {others} others");
    }
}

#[test]
fn view_of_all_members_reads_no_device_rows() {
    let (shard, tables) = confirmed_group(100);
    let view = shard.reader().view_of_all_members(team()).expect("no error").expect("it exists");
    assert_eq!(view.delivered_to(Seq(1)).len(), 100);
    // The head is read once. The summary and the member rows are read twice.
    assert_eq!(tables.take_rows_read(), 1 + 2 * (1 + 101));
}

#[test]
fn only_confirmations_in_large_groups_write_receipt_rows() {
    // A confirmation writes two rows: the device's cursor and the shard's applied state. In a large
    // group it writes two more: the member row and the receipt summary.
    for (others, rows) in [(chat::MEMBERS_WITHOUT_SUMMARY_MAX as u64 - 1, 2), (100, 4)] {
        let (mut shard, tables) = confirmed_group(others);
        shard.run(&[send_in_team("alice", 1, "second")]);
        assert_eq!(tables.take_counts().2.len(), 7, "a message among {others} others");
        shard.run(&[confirm_in_team("m0", 2, 2, true, false)]);
        assert_eq!(tables.take_counts().2.len(), rows, "a confirmation among {others} others");
    }
}

#[test]
fn stored_receipts_match_the_whole_conversation_in_any_batching() {
    let names: Vec<String> =
        (0..=chat::MEMBERS_WITHOUT_SUMMARY_MAX).map(|n| format!("m{n}")).collect();
    let users: Vec<UserId> = names.iter().map(|name| user(name)).collect();
    let mut summarised = [0; 2];
    for seed in 1..=4 {
        let random = CommandGenerator::new(seed);
        let all: Vec<&str> = names.iter().map(String::as_str).collect();
        let mut entries = vec![entry(1000, &[create_group("team", "alice", &all)])];
        entries.extend((0..200).map(|step| {
            let number = random.below(all.len() as u64);
            let name = all[number as usize];
            let device = 1 + 2 * number + random.below(2);
            // Three members join and leave, which takes the group back and forth across the size at
            // which it stores a receipt summary.
            let command = match random.below(8) {
                0 => add_member("alice", all[number as usize % 3]),
                1 => remove_member("alice", all[number as usize % 3]),
                2 => send_in_team(name, device, &format!("s{step}")),
                kind => {
                    let seq = random.below(1 + step / 8);
                    confirm_in_team(name, device, seq, kind > 4, kind == 7)
                }
            };
            entry(1000, &[command])
        }));
        let mut shard = TestShard::new();
        for one in &entries {
            shard.apply(std::slice::from_ref(one)).expect("storage does not fail");
            let reader = shard.reader();
            let whole = reader.conversation(team()).expect("no error").expect("it exists");
            let view = reader.view(team(), &users.iter().collect::<Vec<_>>()).expect("no error");
            assert_eq!(view, Some(whole.view(&users)), "seed {seed}");
            let view = reader.view_of_all_members(team()).expect("no error").expect("it exists");
            assert_eq!(view, whole.view(whole.members.keys()), "seed {seed}");
            let sender = &users[random.below(users.len() as u64) as usize];
            let others = |all: Vec<&UserId>| all.into_iter().filter(|one| *one != sender).count();
            for seq in (1..=whole.head.last_seq.0).map(Seq) {
                let delivered = others(whole.delivered_to(seq));
                let read = others(whole.read_by(seq));
                assert_eq!(view.delivered_to(seq), whole.delivered_to(seq));
                assert_eq!(view.read_by(seq), whole.read_by(seq));
                assert_eq!(view.receipt_counts(seq, sender), (delivered as u64, read as u64));
            }
            summarised[usize::from(whole.stores_receipts())] += 1;
        }
        let mut batched = TestShard::new();
        for batch in entries.chunks(23) {
            batched.apply(batch).expect("storage does not fail");
        }
        assert_eq!(batched.rows(), shard.rows(), "seed {seed}");
    }
    assert!(summarised.iter().all(|steps| *steps > 20), "{summarised:?}");
}

/// Returns a shard whose channel has `count` members: alice, bob and others.
fn channel_of(count: u64) -> (TestShard, Arc<CountingTables>) {
    let tables = Arc::new(CountingTables::default());
    let mut shard = TestShard::open(tables.clone());
    shard.run(&[create_channel(&["bob"]), send_in_team("alice", 1, "m1")]);
    // Add the other members by copying bob's member row, which is much faster than applying a
    // command for each.
    let bob = tables.get(&proto::keys::channel_member(team(), &user("bob"))).expect("no error");
    let bob = bob.expect("bob is a member");
    let mut batch = Batch::new();
    for number in 2..count {
        batch.put(proto::keys::channel_member(team(), &user(&format!("m{number}"))), bob.clone());
    }
    let mut head = shard.reader().head(team()).expect("no error").expect("it exists");
    head.channel.as_mut().expect("it is a channel").member_count = count;
    batch.put(proto::keys::head(team()), proto::row::encode_head(&head));
    tables.write(batch).expect("no error");
    let shard = shard.reopen();
    tables.take_rows_read();
    (shard, tables)
}

#[test]
fn channel_commands_touch_as_many_rows_with_100_000_members_as_with_100() {
    let react = Command::Conversation {
        id: team(),
        command: chat::Command::Change(ChangeMessage {
            by: user("bob"),
            device: DeviceId(2),
            change_id: MessageId::parse("c1").expect("valid"),
            seq: Seq(1),
            op: MessageOp::React("+1".to_owned()),
        }),
    };
    let commands = [
        send_in_team("alice", 1, "m2"),
        send_in_team("alice", 1, "m3"),
        confirm_in_team("bob", 2, 3, true, false),
        react,
        add_member("alice", "carol"),
        remove_member("bob", "bob"),
    ];
    for count in [100, 100_000] {
        let (mut shard, tables) = channel_of(count);
        let costs = commands.each_ref().map(|command| {
            let outcomes = shard.run(std::slice::from_ref(command));
            assert!(matches!(outcomes[..], [Outcome::Accepted(_)]), "{outcomes:?}");
            let written = tables.written.lock().len();
            (tables.take_rows_read(), written)
        });
        // Each pair is the number of rows read and written by one command. The commands are a send
        // with a cold cache, a send with a warm cache, a read mark, a reaction, a join and a leave.
        // With a cold cache, the send also reads four rows of conversation state.
        assert_eq!(costs, [(7, 7), (3, 7), (1, 2), (5, 7), (3, 6), (3, 7)], "{count} members");
        let loaded = shard.reader().conversation(team()).expect("no error").expect("it exists");
        assert_eq!(
            tables.take_rows_read(),
            4,
            "the head, and alice's member, sender state and usage"
        );
        assert_eq!(loaded.view([]).member_count() as u64, count);
    }
}

/// Returns a shard with a cold cache. Its channel has one imported message from each of `authors`
/// users.
pub(super) fn channel_with_authors(
    authors: u64,
    is_of_0_1: bool,
) -> (TestShard, Arc<CountingTables>) {
    let tables = Arc::new(CountingTables::default());
    let mut shard = TestShard::open(tables.clone());
    let import = |number| match send_in_team(&format!("a{number}"), 100 + number, "old") {
        Command::Conversation { command: chat::Command::Send(message), .. } => {
            chat::Command::Import { message, sent_at: chat::Timestamp(1) }
        }
        other => panic!("not a send: {other:?}"),
    };
    let messages = (0..authors).map(import).collect();
    let import = if is_of_0_1 {
        let command = proto::migration::OldCommand::Import { after: Seq(0), messages };
        Command::Old { id: team(), command: Box::new(command) }
    } else {
        Command::Import { id: team(), after: Seq(0), messages }
    };
    let outcomes = shard.run(&[create_channel_with(chat::Posting::Members, &["bob"]), import]);
    assert!(matches!(outcomes[..], [_, Outcome::Accepted(_)]), "{outcomes:?}");
    let shard = shard.reopen();
    tables.take_rows_read();
    (shard, tables)
}

#[test]
fn post_and_view_touch_as_many_rows_with_3_000_authors_as_with_3() {
    let [few, many] = [3, 3000].map(|authors| {
        let (mut shard, tables) = channel_with_authors(authors, false);
        let outcomes = shard.run(&[send_in_team("bob", 2, "m1"), send_in_team("bob", 2, "m1")]);
        assert!(
            matches!(outcomes[..], [Outcome::Accepted(_), Outcome::Duplicate(_)]),
            "{outcomes:?}"
        );
        let written = tables.written.lock().len();
        shard.reader().view(team(), &[&user("bob")]).expect("no error").expect("it exists");
        (tables.take_rows_read(), written)
    });
    assert_eq!(few, many);
}
