//! Tests of what a small command can cost: how much it makes a replica read, how much its proposer
//! is charged, and how much of it is archived.
//!
//! The tests run on a paused clock, so applying a command takes no time. The cost in a response is
//! therefore only the charge for the bytes.

use std::time::Duration;

use chat::{CleanupCommand, Conflict, Refusal};
use runtime::disk::ROW_LAYOUT;
use store::tables::{TablesOptions, open_simulated_tables};
use store::{ExecutionMode, MemoryDisk};

use super::super::NoOps;
use super::super::metering::NANOSECONDS_PER_BYTE;
use super::*;

const LARGE: usize = 60_000;
/// A size in bytes that is larger than the total size of a command, its deduplication record and
/// the state of a small group.
const SMALL: usize = 1_000;

fn in_team(command: chat::Command) -> Command {
    Command::Conversation { id: team(), command }
}

fn change(by: &str, id: &str, op: MessageOp) -> Command {
    let change_id = MessageId::parse(id).expect("valid");
    in_team(chat::Command::Change(ChangeMessage {
        by: user(by),
        device: DeviceId(1),
        change_id,
        seq: Seq(1),
        op,
    }))
}

fn large_text() -> Body {
    Body { text: "x".repeat(LARGE), ..Body::default() }
}

fn shard_with(create: Command, body: Body) -> TestShard {
    let mut shard = TestShard::new();
    let send = chat::Command::Send(SendMessage { body, ..message("alice", 1, "m", None) });
    let outcomes = shard.run(&[create, in_team(send)]);
    assert!(matches!(outcomes[1], Outcome::Accepted(_)), "{outcomes:?}");
    shard
}

/// Applies `command`, and returns its outcome and the bytes that its proposer pays for.
fn metered(shard: &mut TestShard, command: Command) -> (Outcome, usize) {
    let entry = committed(shard.next_index(), entry(1000, &[command]));
    let response = &shard.machine.apply(vec![entry]).expect("storage does not fail")[0][0];
    let bytes = proto::decode_cost(response).as_nanos() as u64 / NANOSECONDS_PER_BYTE;
    (proto::decode_outcome(response).expect("valid"), bytes as usize)
}

#[track_caller]
fn cheaply(shard: &mut TestShard, command: Command) -> Outcome {
    let (outcome, bytes) = metered(shard, command);
    assert!(bytes < SMALL, "{outcome:?} cost {bytes} bytes");
    outcome
}

#[tokio::test(start_paused = true)]
async fn duplicates_and_refusals_do_not_read_a_handshake() {
    let handshake = chat::Handshake { group_info: vec![1; 380_000], ..Default::default() };
    let content = chat::MlsContent::Handshake(handshake);
    let payload = chat::EncryptedPayload { epoch: chat::Epoch(0), content, silent: false };
    let body = Body { encrypted: Some(payload.into()), ..Body::default() };
    let mut shard = shard_with(create_group("team", "alice", &["bob"]), body);
    let react = |by, id, text: &str| change(by, id, MessageOp::React(text.to_owned()));
    shard.run(&[react("bob", "r", "")]);

    let shard = &mut shard.reopen();
    assert!(matches!(cheaply(shard, react("bob", "r", "")), Outcome::Duplicate(_)));
    let reused = change("bob", "r", MessageOp::Delete);
    assert_eq!(cheaply(shard, reused), Outcome::Conflict(Conflict::ChangeIdUsed));
    assert_eq!(cheaply(shard, react("bob", "s", "x")), Outcome::Refused(Refusal::EncryptedOnly));
    assert_eq!(cheaply(shard, react("eve", "s", "")), Outcome::Refused(Refusal::NotAMember));
    let delete = change("alice", "d", MessageOp::Delete);
    assert!(metered(shard, delete.clone()).1 > 380_000, "the header is read once, and paid for");
    let moderate = in_team(chat::Command::Cleanup(CleanupCommand::DeleteMessage { seq: Seq(1) }));
    for command in [delete, moderate, change("bob", "e", MessageOp::edit("x"))] {
        assert_eq!(cheaply(shard, command), Outcome::Refused(Refusal::NotAllowed));
    }
}

#[tokio::test(start_paused = true)]
async fn duplicates_and_refusals_read_neither_a_long_text_nor_its_edit() {
    for create in [create_group("team", "alice", &["bob"]), create_channel(&["bob"])] {
        let shard = &mut shard_with(create, large_text());
        let edit = |number: usize| {
            change("alice", &number.to_string(), MessageOp::Edit(Default::default()))
        };
        shard.run(&Vec::from_iter((0..chat::limits::EDITS_MAX).map(edit)));
        assert!(matches!(cheaply(shard, edit(0)), Outcome::Duplicate(_)));
        assert!(matches!(cheaply(shard, edit(99)), Outcome::Refused(Refusal::TooManyEdits { .. })));
        let foreign = change("bob", "d", MessageOp::Delete);
        assert_eq!(cheaply(shard, foreign), Outcome::Refused(Refusal::NotAllowed));
    }
}

#[tokio::test(start_paused = true)]
async fn reused_id_reads_a_large_message_at_most_once() {
    let mut shard = shard_with(create_group("team", "alice", &[]), large_text());
    let reuse = || in_team(chat::Command::Send(message("alice", 1, "m", None)));
    let conflict = Outcome::Conflict(Conflict::MessageIdUsed);
    assert_eq!(cheaply(&mut shard, reuse()), conflict);
    let shard = &mut shard.reopen();
    assert!(metered(shard, reuse()).1 > LARGE, "the read is paid for");
    assert_eq!(cheaply(shard, reuse()), conflict);
    shard.run(&[change("alice", "d", MessageOp::Delete)]);
    assert!(matches!(cheaply(shard, reuse()), Outcome::Duplicate(_)));
}

#[tokio::test(start_paused = true)]
async fn cached_header_and_summary_end_with_the_content() {
    let cluster_retention = Some(chat::Retention(1));
    let expire = in_team(chat::Command::Expire { up_to: Seq(1), cluster_retention });
    for erase in [change("alice", "d", MessageOp::Delete), expire] {
        let mut shard = shard_with(create_group("team", "alice", &[]), large_text());
        shard.run(&[change("alice", "e", MessageOp::edit("y".repeat(LARGE)))]);
        let edits = ["e", "f"].map(|id| change("alice", id, MessageOp::edit("z")));
        let cached = shard.apply(&[entry(9000, &[erase]), entry(9000, &edits)]).expect("applied");
        assert!(
            matches!(cached[1][..], [Outcome::Duplicate(_), Outcome::Refused(_)]),
            "{cached:?}"
        );
        assert_eq!(cached[1], shard.reopen().run(&edits));
    }
}

#[tokio::test(start_paused = true)]
async fn small_command_pays_for_the_large_rows_that_it_reads_and_writes() {
    let shard = &mut shard_with(create_group("team", "alice", &[]), large_text());
    let mut copies = |command| metered(shard, command).1 / LARGE;
    assert_eq!(copies(change("alice", "r", MessageOp::React("x".into()))), 1, "the feed's event");
    let edit = change("alice", "e", MessageOp::Edit(Default::default()));
    assert_eq!(copies(edit), 1, "reads the message");
    let edit = change("alice", "f", MessageOp::edit("y".repeat(LARGE)));
    assert_eq!(copies(edit), 4, "also the command, the change and the current text");
    let mut reply = message("alice", 1, "reply", None);
    reply.body.thread = Some(Seq(1));
    assert_eq!(copies(in_team(chat::Command::Send(reply))), 0, "the patch has no text");
    assert_eq!(copies(change("alice", "d", MessageOp::Delete)), 3, "reads all three");
}

#[tokio::test(start_paused = true)]
async fn batch_that_pauses_has_the_same_result_and_shows_nothing_early() {
    let expire = in_team(chat::Command::Expire { up_to: Seq(1), cluster_retention: None });
    let quick = |id| send_direct("alice", "bob", 1, id, None);
    let mut entries = vec![entry(1, &[quick("a")]), entry(2, &[quick("b"), expire, quick("c")])];
    entries.extend(CommandGenerator::new(1).entries(100));
    let entries = Vec::from_iter((0..).zip(entries).map(|(index, it)| committed(index, it)));
    for (count, time_slice) in [(1, Duration::ZERO), (entries.len(), Duration::MAX)] {
        let mut whole = TestShard::new();
        let responses = whole.machine.apply(entries[..count].to_vec()).expect("applied");
        let mut paused = TestShard::new();
        let started = paused.machine.apply_within(entries[..count].to_vec(), Some(time_slice));
        assert_eq!(started.expect("applied"), None);
        assert_eq!(paused.rows(), []);
        assert_eq!(paused.machine.finish_apply().expect("applied"), responses);
        assert_eq!(paused.rows(), whole.rows());
        assert_eq!(*paused.listener.0.lock(), *whole.listener.0.lock());
    }
}

#[tokio::test(start_paused = true)]
async fn batch_leaves_the_raft_thread_once_it_has_read_a_file_and_so_does_the_next() {
    let disk = MemoryDisk::new(ExecutionMode::Inline);
    let options = TablesOptions { layout: ROW_LAYOUT, ..TablesOptions::default() };
    let open = || TestShard::open(open_simulated_tables(&disk, &options).expect("intact"));
    let sends = |id| ["bob", "carol"].map(|peer| send_direct("alice", peer, 1, id, None));
    open().run(&sends("a"));

    let mut shard = open();
    assert!(!shard.machine.may_block());
    let entries = vec![committed(shard.next_index(), entry(2000, &sends("b")))];
    assert_eq!(shard.machine.start_apply(entries).expect("applied"), None);
    shard.machine.finish_apply().expect("applied");
    assert!(shard.machine.may_block());

    shard.run(&[]);
    assert!(!shard.machine.may_block(), "that batch has read nothing");
}

/// Applies `entries`, checks that their archived form gives the same rows, and returns that form.
pub(super) fn archive(entries: &[Bytes]) -> Vec<Bytes> {
    let no_ops = Arc::new(NoOps::default());
    let mut shard = TestShard::new();
    let tables = Arc::clone(&shard.tables);
    let outbox = shard.outbox.handle();
    let opened = ShardStateMachine::open(
        GROUP,
        0..chat::SLOTS,
        tables,
        no_ops.clone(),
        outbox,
        SlotOwners::default(),
    );
    shard.machine = opened.expect("the tables open");
    let log = |entries: &[Bytes]| {
        (0..).zip(entries).map(|(index, it)| committed(index, it.clone())).collect()
    };
    shard.machine.apply(log(entries)).expect("applied");
    let mut archived = Vec::new();
    for (index, entry) in (0..).zip(entries) {
        archived
            .push(no_ops.strip(GROUP, index, entry.clone()).expect("valid").unwrap_or_default());
    }
    let mut restored = TestShard::new();
    restored.machine.apply(log(&archived)).expect("applied");
    assert_eq!(restored.rows(), shard.rows());
    archived
}

#[test]
fn log_without_its_no_ops_restores_the_same_rows() {
    for seed in 0..30 {
        let entries = CommandGenerator::new(seed).entries(300);
        assert!(archive(&entries).concat().len() < entries.concat().len(), "seed {seed}");
    }
}

#[test]
fn refusals_duplicates_and_repetitions_are_not_archived() {
    let receipts = |seqs: &[u64]| {
        let receipt = |seq: &u64| {
            (
                team(),
                chat::Command::ConfirmInBackground {
                    user: user("bob"),
                    device: DeviceId(2),
                    seq: Seq(*seq),
                },
            )
        };
        Command::Receipts(seqs.iter().map(receipt).collect())
    };
    let send = in_team(chat::Command::Send(message("alice", 1, "m", None)));
    let avatar = Command::User {
        user: user("bob"),
        command: UserCommand::SetAvatar { image: vec![1; 100] },
    };
    let mut commands = [
        create_group("team", "alice", &["bob"]),
        send.clone(),
        receipts(&[9, 1, 1]),
        register("bob"),
        avatar,
        add_member("alice", "carol"),
    ];
    let archived = archive(&[entry(1, &[send]), entry(2, &commands), entry(3, &commands)]);
    commands[2] = receipts(&[1]);
    assert_eq!(archived, [Bytes::new(), entry(2, &commands), Bytes::new()]);
}
