//! Tests of which members' conversation list entries are woken (marked as out of date) when a
//! conversation changes.

use proto::{ActivityStep, keys};

use super::*;

const LEVEL: u32 = cluster_config::FeatureLevel::MAX.0;

/// Applies `command` in an entry of feature level `level`. Returns the response.
pub(super) fn apply_at(shard: &mut TestShard, level: u32, command: &Command) -> Bytes {
    let entry = proto::encode_entry_with_level(1000, level, &[command.encode()]);
    let responses = shard.machine.apply(vec![committed(shard.next_index(), entry)]);
    responses.expect("storage does not fail").remove(0).remove(0)
}

/// Like [`apply_at`], but returns the users whose list entries the proposer should wake. Also
/// empties the outbox.
pub(super) fn woken_by(shard: &mut TestShard, level: u32, command: &Command) -> Vec<String> {
    let response = apply_at(shard, level, command);
    apply_at(shard, level, &Command::OutboxDone(u64::MAX));
    let users = proto::decode_wake(&response).map(|wake| wake.users).unwrap_or_default();
    users.iter().map(UserId::to_string).collect()
}

pub(super) fn post(id: &str) -> Command {
    let command = chat::Command::Send(message("alice", 1, id, None));
    Command::Conversation { id: team(), command }
}

pub(super) fn mark(member: &str) -> Command {
    Command::MarkDormant { id: team(), member: user(member) }
}

pub(super) fn confirm_as_bob(read: bool) -> Command {
    let command = chat::Command::Confirm {
        user: user("bob"),
        device: DeviceId(2),
        seq: Seq(1),
        read,
        hidden: read,
        unreadable: Default::default(),
    };
    Command::Conversation { id: team(), command }
}

/// Returns a shard with the group `team`, whose one message bob has received.
pub(super) fn shard_with_team(level: u32) -> TestShard {
    let mut shard = TestShard::new();
    let create = create_group("team", "alice", &["bob", "carol"]);
    for command in [create, post("first"), confirm_as_bob(false)] {
        assert!(woken_by(&mut shard, level, &command).is_empty());
    }
    shard
}

/// Has alice add dave to the group and write to him. Returns the adder that each resulting outbox
/// item names.
pub(super) fn adders_in_outbox(level: u32) -> Vec<Option<chat::Adder>> {
    let mut shard = shard_with_team(level);
    let members = [user("dave")].into();
    let add = chat::Command::AddMembers { by: user("alice"), members, passive: true };
    let mut greeting = message("alice", 1, "hello", None);
    greeting.receiver = Some(user("dave"));
    let greeting = chat::Command::Send(greeting);
    let direct = chat::ConversationId::direct(&user("alice"), &user("dave"));
    for (id, command) in [(team(), add), (direct, greeting)] {
        apply_at(&mut shard, level, &Command::Conversation { id, command });
    }
    let rows = shard.tables.scan(store::tables::KeyRange::all(), Direction::Ascending, 1000);
    let mut adders = Vec::new();
    for (key, value) in rows.expect("in memory") {
        if matches!(keys::parse(&key), Ok(keys::Key::Outbox(..)))
            && let Ok(chat::OutboxOp::AddToList { adder, .. }) =
                proto::row::decode_outbox_item(&value)
        {
            adders.push(adder);
        }
    }
    adders
}

#[test]
fn change_wakes_each_dormant_member_once_even_after_a_restart() {
    let mut shard = shard_with_team(LEVEL);
    shard.run(&[mark("bob"), mark("carol")]);
    let mut shard = shard.reopen();
    assert_eq!(woken_by(&mut shard, LEVEL, &post("second")), ["bob", "carol"]);
    assert!(woken_by(&mut shard, LEVEL, &post("third")).is_empty());
}

/// When a user is added to a conversation, their list entry records who added them (the adder).
///
/// Normally the node that proposed the addition writes that entry directly. But it may never do so
/// if the client disconnects, and the entry is then written from the outbox. So the outbox item
/// must name the adder too.
#[test]
fn outbox_names_who_has_added_a_member() {
    let alice = Some(chat::Adder::new(&user("alice"), false));
    assert_eq!(adders_in_outbox(LEVEL), [alice, None, alice], "the second is for alice's own list");
}

#[test]
fn mark_of_a_user_who_is_not_a_member_is_refused() {
    let refused = Outcome::Refused(chat::Refusal::NotAMember);
    assert_eq!(shard_with_team(LEVEL).run(&[mark("dave")]), [refused]);
}

#[test]
fn removed_member_is_woken() {
    let mut shard = shard_with_team(LEVEL);
    shard.run(&[mark("bob")]);
    assert_eq!(woken_by(&mut shard, LEVEL, &remove_member("alice", "bob")), ["bob"]);
}

#[test]
fn later_commands_name_a_wake_until_the_outbox_has_delivered_it() {
    let mut shard = shard_with_team(LEVEL);
    shard.run(&[mark("bob")]);
    let wake = proto::decode_wake(&apply_at(&mut shard, LEVEL, &post("second")));
    assert!(wake.is_some());
    for id in ["second", "third"] {
        assert_eq!(proto::decode_wake(&apply_at(&mut shard, LEVEL, &post(id))), wake);
    }
    shard.run(&[Command::OutboxDone(u64::MAX)]);
    assert!(woken_by(&mut shard, LEVEL, &post("fourth")).is_empty());
}

#[tokio::test(start_paused = true)]
async fn sender_pays_for_each_entry_that_it_wakes() {
    let mut shard = shard_with_team(LEVEL);
    let plain = proto::decode_cost(&apply_at(&mut shard, LEVEL, &post("second")));
    shard.run(&[mark("bob"), mark("carol")]);
    let waking = proto::decode_cost(&apply_at(&mut shard, LEVEL, &post("third")));
    assert!(waking.as_micros() > plain.as_micros() + 2 * 150, "{waking:?} against {plain:?}");
}

#[test]
fn hidden_read_wakes_only_the_reader() {
    let mut shard = shard_with_team(LEVEL);
    shard.run(&["alice", "bob", "carol"].map(mark));
    assert_eq!(woken_by(&mut shard, LEVEL, &confirm_as_bob(true)), ["bob"]);
    assert_eq!(woken_by(&mut shard, LEVEL, &post("second")), ["alice", "carol"]);
}

#[test]
fn repair_wakes_all_members() {
    let mut shard = shard_with_team(LEVEL);
    shard.run(&[mark("bob")]);
    let activate = Command::SetActivity { id: team(), step: ActivityStep::Activate };
    assert_eq!(woken_by(&mut shard, LEVEL, &activate), ["alice", "bob", "carol"]);
    assert!(woken_by(&mut shard, LEVEL, &post("second")).is_empty());
}

#[test]
fn two_wakes_in_one_log_entry_differ() {
    let mut shard = shard_with_team(LEVEL);
    shard.run(&["bob", "carol"].map(mark));
    let both = committed(shard.next_index(), entry(1000, &[confirm_as_bob(true), post("second")]));
    let responses = shard.machine.apply(vec![both]).expect("storage does not fail").remove(0);
    let id = |response: &Bytes| proto::decode_wake(response).expect("it wakes an entry").id;
    assert_ne!(id(&responses[0]), id(&responses[1]));
}
