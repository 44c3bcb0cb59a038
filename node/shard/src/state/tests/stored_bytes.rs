//! Tests of how many bytes expired messages, edits and reactions leave in the tables, measured at
//! two sizes.

use chat::{ChangeKind, CleanupCommand, Conflict, CustomData, MessageEdit, MetadataEdit, Refusal};
use proto::keys;

use super::*;
use crate::testing::CountingTables;

fn in_team(command: chat::Command) -> Command {
    Command::Conversation { id: team(), command }
}

fn send(id: &str, body: Body) -> Command {
    in_team(chat::Command::Send(SendMessage { body, ..message("alice", 1, id, None) }))
}

fn change(id: impl ToString, op: MessageOp) -> Command {
    let change_id = MessageId::parse(&id.to_string()).expect("valid");
    let change =
        ChangeMessage { by: user("alice"), device: DeviceId(1), change_id, seq: Seq(1), op };
    in_team(chat::Command::Change(change))
}

fn expire(up_to: u64) -> Command {
    in_team(chat::Command::Expire {
        up_to: Seq(up_to),
        cluster_retention: Some(chat::Retention(1)),
    })
}

fn text(bytes: usize) -> Body {
    Body { text: "x".repeat(bytes), ..Body::default() }
}

/// Returns a shard whose group has one message.
fn shard_with(body: Body) -> (TestShard, Arc<CountingTables>) {
    let tables = Arc::new(CountingTables::default());
    let mut shard = TestShard::open(tables.clone());
    shard.run(&[create_group("team", "alice", &["bob"]), send("first", body)]);
    (shard, tables)
}

/// Returns the size of the group's rows, not counting the 17-byte prefix that neighbouring keys
/// share.
fn group_bytes(rows: Vec<Row>) -> usize {
    let own = rows.iter().filter(|(key, _)| key.get(3..17) == Some(&team().as_bytes()[2..]));
    own.map(|(key, value)| key.len() - 17 + value.len()).sum()
}

/// Applies `command`, and returns the size of the group's rows that it wrote.
fn written_bytes(shard: &mut TestShard, tables: &CountingTables, command: Command) -> usize {
    tables.take_counts();
    let outcomes = shard.apply(&[entry(9000, &[command])]).expect("applied");
    assert!(matches!(outcomes[0][0], Outcome::Accepted(_)), "{outcomes:?}");
    let row = |key: Bytes| (key.clone(), tables.get(&key).expect("read").unwrap_or_default());
    group_bytes(tables.take_counts().2.into_iter().map(row).collect())
}

fn changes(shard: &TestShard) -> Vec<ChangeKind> {
    let changes = shard.reader().changes(team(), ChangeNumber(0), 1000).expect("read");
    changes.into_iter().map(|change| change.kind).collect()
}

#[test]
fn expired_message_leaves_only_the_answer_to_its_retry() {
    const NOW: u64 = 1_800_000_000_000;
    let [few, many] = [20, 120].map(|count| {
        let (mut shard, _) = shard_with(text(100));
        let reply = |seq| send(&format!("{seq:036}"), Body { thread: Some(Seq(seq)), ..text(100) });
        let sends = Vec::from_iter((1..count).map(reply));
        let accepted = shard.apply(&[entry(NOW, &sends)]).expect("applied").remove(0);
        let moderate =
            in_team(chat::Command::Cleanup(CleanupCommand::DeleteMessage { seq: Seq(1) }));
        let outcomes = shard.apply(&[entry(NOW + 1000, &[expire(count), moderate])]);
        assert_eq!(outcomes.expect("applied")[0][1], Outcome::Refused(Refusal::MessageExpired));

        let mut shard = shard.reopen();
        for (first, retry) in accepted.into_iter().zip(shard.run(&sends)) {
            let Outcome::Accepted(info) = first else { panic!("{first:?}") };
            assert_eq!(retry, Outcome::Duplicate(info));
        }
        let head = shard.reader().head(team()).expect("read").expect("exists");
        let checkpoint = shard.tables.get(&keys::chain_checkpoint(team())).expect("read");
        assert_eq!(checkpoint.as_deref(), Some(&head.chain.0[..]));
        group_bytes(shard.rows())
    });
    assert_eq!((many - few) / 100, 29, "the hash, device, seq, order and time");
}

#[test]
fn change_writes_no_field_that_it_leaves_as_it_was() {
    for bytes in [1000, 8000] {
        let long = Some("y".repeat(bytes));
        let large =
            CustomData::parse(&format!(r#"{{"a":"{}"}}"#, "z".repeat(bytes))).expect("valid");
        let large = Some(Some(large));
        let edit = |text, custom, mentions| {
            let metadata = MetadataEdit { custom, mentions };
            MessageOp::Edit(MessageEdit { text, metadata })
        };
        let replace_all = edit(long.clone(), large.clone(), None);
        let empty_custom = edit(None, Some(CustomData::parse("{}").ok()), None);
        for (first, op) in [
            (empty_custom.clone(), empty_custom.clone()),
            (empty_custom.clone(), MessageOp::edit(text(bytes).text)),
            (replace_all.clone(), empty_custom),
            (replace_all.clone(), edit(None, None, Some([user("bob")].into()))),
            (replace_all.clone(), edit(Some("short".into()), large, None)),
            (replace_all.clone(), MessageOp::React("+1".into())),
            (replace_all.clone(), replace_all),
        ] {
            let (mut shard, tables) = shard_with(text(bytes));
            shard.run(&[change(0, first)]);
            let reply = send("reply", Body { thread: Some(Seq(1)), ..text(1) });
            for command in (1..64).map(|id| change(id, op.clone())).chain([reply]) {
                let written = written_bytes(&mut shard, &tables, command);
                assert!(written < 400, "{written} bytes beside fields of {bytes}");
            }
        }
    }
}

#[test]
fn edit_is_served_with_the_text_that_it_kept_but_not_charged_for_it() {
    let charged = [1000, 60_000].map(|bytes| {
        let (mut shard, _) = shard_with(text(bytes));
        let keep = |id| change(id, MessageOp::Edit(MessageEdit::default()));
        shard.run(&[keep(1), keep(2), change(3, MessageOp::edit("new")), keep(4)]);
        shard.run(&[keep(5), change(6, MessageOp::edit(""))]);
        let edited = |text: Option<&str>| ChangeKind::Edited {
            seq: Seq(1),
            text: text.map(str::to_owned),
            metadata: MetadataEdit::default(),
        };
        let sent = text(bytes).text;
        assert_eq!(changes(&shard), [&*sent, &sent, "new", "new", "new", ""].map(Some).map(edited));
        assert!(group_bytes(shard.rows()) < bytes + 1500);
        let state = shard.reader().conversation(team()).expect("read").expect("exists");
        shard.run(&[change(7, MessageOp::Delete)]);
        assert_eq!(changes(&shard)[..6], [None; 6].map(edited));
        state.usage[&user("alice")].current.bytes - bytes as u64
    });
    assert_eq!(charged[0], charged[1]);
}

#[test]
fn reactions_go_with_their_message_in_bounded_work() {
    let moderate = in_team(chat::Command::Cleanup(CleanupCommand::DeleteMessage { seq: Seq(1) }));
    for erase in [change("d", MessageOp::Delete), moderate, expire(1)] {
        for count in [3, 300] {
            let [one, other] = ["yes", "nay"].map(|word| {
                let (mut shard, tables) = shard_with(text(1));
                let react = |id, text: &str| change(id, MessageOp::React(text.into()));
                let nth = |id| react(id, if id == 2 { "" } else { word });
                shard.run(&Vec::from_iter((1..=count).map(nth)));
                let current = ChangeKind::Reacted { seq: Seq(1), reaction: word.into() };
                assert_eq!(changes(&shard).pop(), Some(current));
                let guess = [react(count, "guess")];
                assert_eq!(shard.run(&guess), [Outcome::Conflict(Conflict::ChangeIdUsed)]);
                assert!(written_bytes(&mut shard, &tables, erase.clone()) < 400);
                assert!(matches!(shard.run(&guess)[..], [Outcome::Duplicate(_)]));
                shard.rows()
            });
            assert_eq!(one, other, "no row depends on the text");
        }
    }
}

#[test]
fn retry_may_repeat_a_dropped_mention_but_not_change_the_others() {
    let mention =
        |names: &[&str]| Body { mentions: names.iter().copied().map(user).collect(), ..text(1) };
    let (mut shard, _) = shard_with(mention(&["bob", "eve"]));
    shard.run(&[add_member("alice", "eve"), remove_member("alice", "bob")]);
    let mut retry = |names: &[&str]| shard.run(&[send("first", mention(names))]).remove(0);
    assert!(matches!(retry(&["bob", "eve"]), Outcome::Duplicate(_)));
    assert_eq!(retry(&["eve"]), Outcome::Conflict(Conflict::MessageIdUsed));
    assert_eq!(retry(&["alice", "bob", "eve"]), Outcome::Conflict(Conflict::MessageIdUsed));
}
