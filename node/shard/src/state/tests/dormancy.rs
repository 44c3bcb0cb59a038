//! Tests of which members' conversation list entries are woken (marked as out of date) when a
//! conversation changes, before and after the upgrade from version 0.2.

use proto::{ActivityStep, keys};

use super::*;

/// Applies `command` in an entry of feature level `level`. Returns the response.
fn apply_at(shard: &mut TestShard, level: u32, command: &Command) -> Bytes {
    let entry = proto::encode_entry_with_level(1000, level, &[command.encode()]);
    let responses = shard.machine.apply(vec![committed(shard.next_index(), entry)]);
    responses.expect("storage does not fail").remove(0).remove(0)
}

/// Like [`apply_at`], but returns the users whose list entries the proposer should wake. Also
/// empties the outbox.
fn woken_by(shard: &mut TestShard, level: u32, command: &Command) -> Vec<String> {
    let response = apply_at(shard, level, command);
    apply_at(shard, level, &Command::OutboxDone(u64::MAX));
    let users = proto::decode_wake(&response).map(|wake| wake.users).unwrap_or_default();
    users.iter().map(UserId::to_string).collect()
}

fn post(id: &str) -> Command {
    let command = chat::Command::Send(message("alice", 1, id, None));
    Command::Conversation { id: team(), command }
}

fn mark(member: &str) -> Command {
    Command::MarkDormant { id: team(), member: user(member) }
}

fn confirm_as_bob(read: bool) -> Command {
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
fn shard_with_team(level: u32) -> TestShard {
    let mut shard = TestShard::new();
    let create = create_group("team", "alice", &["bob", "carol"]);
    for command in [create, post("first"), confirm_as_bob(false)] {
        assert!(woken_by(&mut shard, level, &command).is_empty());
    }
    shard
}

/// Like [`shard_with_team`], but makes the group dormant as version 0.2 did. That version made a
/// conversation dormant for all members at once, and gave each member's list entry a summary of it.
fn shard_with_dormant_team_of_0_2() -> TestShard {
    let mut shard = shard_with_team(0);
    let round = shard.next_index();
    for step in [ActivityStep::BeginDeactivation, ActivityStep::FinishDeactivation(round)] {
        apply_at(&mut shard, 0, &Command::SetActivity { id: team(), step });
    }
    assert!(!has_row(&shard, &keys::activity(team())));
    shard
}

fn has_row(shard: &TestShard, key: &[u8]) -> bool {
    shard.tables.get(key).expect("in memory").is_some()
}

#[test]
fn change_wakes_each_dormant_member_once_even_after_a_restart() {
    let mut shard = shard_with_team(3);
    shard.run(&[mark("bob"), mark("carol")]);
    let mut shard = shard.reopen();
    assert_eq!(woken_by(&mut shard, 3, &post("second")), ["bob", "carol"]);
    assert!(woken_by(&mut shard, 3, &post("third")).is_empty());
}

/// When a user is added to a conversation, their list entry records who added them (the adder).
///
/// Normally the node that proposed the addition writes that entry directly. But it may never do so
/// if the client disconnects, and the entry is then written from the outbox. So the outbox item
/// must name the adder too.
#[test]
fn outbox_names_who_has_added_a_member_from_level_3_on() {
    for (level, expected) in [(2, None), (3, Some(chat::Adder::new(&user("alice"), false)))] {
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
        assert_eq!(adders, [expected, None, expected], "the second is for alice's own list");
    }
}

#[test]
fn mark_of_a_user_who_is_not_a_member_is_refused() {
    let refused = Outcome::Refused(chat::Refusal::NotAMember);
    assert_eq!(shard_with_team(3).run(&[mark("dave")]), [refused]);
}

#[test]
fn removed_member_is_woken() {
    let mut shard = shard_with_team(3);
    shard.run(&[mark("bob")]);
    assert_eq!(woken_by(&mut shard, 3, &remove_member("alice", "bob")), ["bob"]);
}

#[test]
fn later_commands_name_a_wake_until_the_outbox_has_delivered_it() {
    let mut shard = shard_with_team(3);
    shard.run(&[mark("bob")]);
    let wake = proto::decode_wake(&apply_at(&mut shard, 3, &post("second")));
    assert!(wake.is_some());
    for id in ["second", "third"] {
        assert_eq!(proto::decode_wake(&apply_at(&mut shard, 3, &post(id))), wake);
    }
    shard.run(&[Command::OutboxDone(u64::MAX)]);
    assert!(woken_by(&mut shard, 3, &post("fourth")).is_empty());
}

#[tokio::test(start_paused = true)]
async fn sender_pays_for_each_entry_that_it_wakes() {
    let mut shard = shard_with_team(3);
    let plain = proto::decode_cost(&apply_at(&mut shard, 3, &post("second")));
    shard.run(&[mark("bob"), mark("carol")]);
    let waking = proto::decode_cost(&apply_at(&mut shard, 3, &post("third")));
    assert!(waking.as_micros() > plain.as_micros() + 2 * 150, "{waking:?} against {plain:?}");
}

#[test]
fn hidden_read_wakes_only_the_reader() {
    let mut of_0_3 = shard_with_team(3);
    of_0_3.run(&["alice", "bob", "carol"].map(mark));
    for mut shard in [of_0_3, shard_with_dormant_team_of_0_2()] {
        assert_eq!(woken_by(&mut shard, 3, &confirm_as_bob(true)), ["bob"]);
        assert_eq!(woken_by(&mut shard, 3, &post("second")), ["alice", "carol"]);
    }
}

#[test]
fn two_wakes_in_one_log_entry_differ() {
    let mut shard = shard_with_team(3);
    shard.run(&["bob", "carol"].map(mark));
    let both = committed(shard.next_index(), entry(1000, &[confirm_as_bob(true), post("second")]));
    let responses = shard.machine.apply(vec![both]).expect("storage does not fail").remove(0);
    let id = |response: &Bytes| proto::decode_wake(response).expect("it wakes an entry").id;
    assert_ne!(id(&responses[0]), id(&responses[1]));
}

#[test]
fn change_below_level_3_writes_only_the_rows_of_0_2() {
    let mut shard = shard_with_dormant_team_of_0_2();
    assert!(woken_by(&mut shard, 0, &post("second")).is_empty());
    assert!(has_row(&shard, &keys::activity(team())));
    assert!(!has_row(&shard, &keys::dormant_members(team())));
}

#[test]
fn any_command_at_level_3_replaces_the_mark_of_0_2_by_wakes_for_all_members() {
    let activate = Command::SetActivity { id: team(), step: ActivityStep::Activate };
    for command in [activate, post("second"), confirm_as_bob(true), mark("carol")] {
        let mut shard = shard_with_team(0);
        assert_eq!(woken_by(&mut shard, 3, &command), ["alice", "bob", "carol"]);
        // A new leader may not know yet that the feature level has risen, and so may write an entry
        // with level 0.
        woken_by(&mut shard, 0, &post("third"));
        assert!(!has_row(&shard, &keys::activity(team())));
    }
}
