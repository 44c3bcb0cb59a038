//! Tests that deleting or expiring a message leaves no attachment row, and no row from which a
//! short text could be guessed.

use chat::{AssetId, Conflict, Retention, Salt};

use super::*;

const SALT: Salt = Salt(*b"sixteen salt bit");

fn asset() -> AssetId {
    AssetId::new(*b"0123456789abcdef")
}

fn in_chat(command: chat::Command) -> Command {
    Command::Conversation { id: direct("alice", "bob"), command }
}

fn body(text: &str) -> Body {
    let attachment_uris = vec![format!("/asset/{}?size=small", asset())];
    Body { text: text.to_owned(), attachment_uris, salt: SALT, ..Body::default() }
}

fn send(text: &str) -> Command {
    let receiver = Some(user("bob"));
    let body = body(text);
    in_chat(chat::Command::Send(SendMessage { receiver, body, ..message("alice", 1, "m1", None) }))
}

fn change(id: &str, op: MessageOp) -> Command {
    let by = user("alice");
    let change_id = MessageId::parse(id).expect("valid");
    let change = ChangeMessage { by, device: DeviceId(1), change_id, seq: Seq(1), op };
    in_chat(chat::Command::Change(change))
}

fn edit(text: &str) -> Command {
    change("c1", MessageOp::edit(text.to_owned()))
}

/// Returns five flags that say what the rows still contain of the message: its text, its edited
/// text, its salt, its unsalted hash and its attachment.
fn remnants(shard: &TestShard) -> Vec<bool> {
    let rows = shard.rows();
    let hash = body("314159").digest();
    let found = |bytes: &[u8]| {
        rows.iter().any(|(_, value)| value.windows(bytes.len()).any(|part| part == bytes))
    };
    let is_referenced = shard.reader().references_asset(direct("alice", "bob"), asset(), Seq(1));
    vec![
        found(b"314159"),
        found(b"271828"),
        found(&SALT.0),
        found(&hash.0),
        is_referenced.expect("read"),
    ]
}

#[test]
fn deletion_and_expiry_erase_everything_that_could_confirm_a_guess() {
    for erasure in [
        change("c2", MessageOp::Delete),
        in_chat(chat::Command::Expire { up_to: Seq(1), cluster_retention: Some(Retention(1)) }),
    ] {
        let mut shard = TestShard::new();
        let retention = Some(Retention(1));
        let retain = in_chat(chat::Command::SetRetention { by: user("alice"), retention });
        shard.run(&[send("314159"), edit("271828"), retain]);
        assert_eq!(remnants(&shard), [true, true, true, false, true]);
        let conflicts = [Conflict::MessageIdUsed, Conflict::ChangeIdUsed].map(Outcome::Conflict);
        assert_eq!(shard.run(&[send("000000"), edit("000000")]), conflicts);

        let guesses = [send("314159"), send("000000"), edit("271828"), edit("000000")];
        let entries = [entry(60_000, &[erasure]), entry(60_000, &guesses)];
        let same_batch = shard.apply(&entries).expect("applied").remove(1);
        assert_eq!(remnants(&shard), [false; 5]);
        assert!(same_batch.iter().all(|outcome| matches!(outcome, Outcome::Duplicate(_))));
        assert_eq!(shard.run(&guesses), same_batch, "right and wrong guesses get the same outcome");
    }
}

#[test]
fn retry_of_a_removed_device_is_not_stored_again() {
    let mut shard = TestShard::new();
    let id = direct("alice", "bob");
    let first = send_direct("alice", "bob", 1, "m1", None);
    shard.run(std::slice::from_ref(&first));
    let state = |shard: &TestShard| shard.reader().conversation(id).expect("read").expect("exists");
    let (_, removal) = state(&shard).device_removals(&user("alice")).remove(0);
    shard.run(&[in_chat(chat::Command::Cleanup(removal))]);
    let mut shard = shard.reopen();
    assert!(matches!(shard.run(&[first])[..], [Outcome::Duplicate(_)]));
    assert!(state(&shard).sender_states.is_empty());
    assert_eq!(state(&shard).sent_by(&user("alice")), 1);
}

#[test]
fn late_link_of_a_deleted_user_is_remembered_and_requests_another_pass() {
    let mut shard = TestShard::new();
    let alice = user("alice");
    let to_alice = |command| Command::User { user: user("alice"), command };
    let add = |peer| {
        let conversation = direct("alice", peer);
        let to = ListTarget::Peer(user(peer));
        to_alice(UserCommand::AddToList {
            conversation,
            to,
            joined: ChangeNumber(0),
            is_unsolicited: false,
            adder: None,
        })
    };
    let remove =
        UserCommand::RemoveFromList { conversation: direct("alice", "bob"), left: ChangeNumber(0) };
    let finish = to_alice(UserCommand::FinishCleanup { requested: 1, ended_up_to: Timestamp(0) });
    let pending =
        |shard: &TestShard| shard.reader().pending_cleanups(alice.slot()).expect("read").len();
    shard.run(&[register("alice"), add("bob"), add("carol"), to_alice(remove)]);
    shard.run(&[to_alice(UserCommand::Delete { erase: true })]);
    assert_eq!(pending(&shard), 1);
    shard.run(std::slice::from_ref(&finish));
    assert_eq!(pending(&shard), 0);
    shard.run(&[add("dave"), finish]);
    assert_eq!(pending(&shard), 1);

    let mut all = ["bob", "carol", "dave"].map(|peer| direct("alice", peer));
    all.sort();
    let page = |after| shard.reader().conversations_ever_joined(&alice, after, 2).expect("read");
    assert_eq!([page(None), page(Some(all[1]))].concat(), all);
}

#[test]
fn avatar_is_stored_apart_from_the_account_and_erased_with_it() {
    let mut shard = TestShard::new();
    let alice = user("alice");
    let to_alice = |command| Command::User { user: user("alice"), command };
    let set = |image: &[u8]| to_alice(UserCommand::SetAvatar { image: image.to_vec() });
    let stored = |shard: &TestShard| {
        let account = shard.reader().user(&alice).expect("read").expect("exists");
        (account.avatar, shard.reader().avatar(&alice).expect("read").map(|it| it.into_vec()))
    };
    shard.run(&[register("alice"), set(b"first"), set(b"second")]);
    let second = (Some(chat::avatar_digest(b"second")), Some(b"second".to_vec()));
    assert_eq!(stored(&shard), second);

    let mut shard = shard.reopen();
    let too_large = vec![0; chat::limits::AVATAR_BYTES_MAX + 1];
    assert!(matches!(shard.run(&[set(&too_large)])[..], [Outcome::Refused(_)]));
    assert_eq!(stored(&shard), second);
    shard.run(&[set(b"")]);
    assert_eq!(stored(&shard), (None, None));

    shard.run(&[set(b"third")]);
    shard.run(&[to_alice(UserCommand::Delete { erase: false }), set(b"late")]);
    assert_eq!(stored(&shard), (None, None));
}
