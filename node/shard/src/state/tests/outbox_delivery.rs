//! Tests that the leader delivers outbox items in order and at least once, and then removes them.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use chat::{CommitInfo, ConversationListEntry};
use proto::keys::{self, Key};

use super::*;

/// A fake router that records the list updates submitted to it. It returns the scripted results
/// first, and then accepts everything.
#[derive(Default)]
struct ScriptedRoute {
    script: Mutex<VecDeque<Result<Outcome, RouteError>>>,
    submitted: Mutex<Vec<(UserId, UserCommand)>>,
    /// Users whose shard is unavailable.
    unreachable: Mutex<BTreeSet<UserId>>,
}

impl ScriptedRoute {
    /// Returns how many commands were submitted for this user.
    fn submitted_for(&self, name: &str) -> usize {
        let submitted = self.submitted.lock();
        submitted.iter().filter(|(target, _)| target.as_str() == name).count()
    }
}

impl RouterBackend for ScriptedRoute {
    fn submit(&self, slot: u16, command: Bytes) -> OutcomeFuture {
        let Command::User { user, command } = proto::decode_command(&command).expect("encoded")
        else {
            // Any other command is a usage report. Accept it without recording it.
            return Box::pin(async { Ok(Outcome::Accepted(CommitInfo::default())) });
        };
        assert_eq!(slot, user.slot(), "the command is routed to the user's slot");
        let is_unreachable = self.unreachable.lock().contains(&user);
        self.submitted.lock().push((user, command));
        if is_unreachable {
            let retry_after = Duration::from_millis(200);
            return Box::pin(async move { Err(RouteError::Unavailable { retry_after }) });
        }
        let result = self.script.lock().pop_front();
        let result = result.unwrap_or_else(|| Ok(Outcome::Accepted(CommitInfo::default())));
        Box::pin(async move { result })
    }

    fn read_barrier(
        &self,
        _slot: u16,
    ) -> futures::future::BoxFuture<'static, Result<(), RouteError>> {
        panic!("an outbox does not read")
    }
}

fn shard_with_route(route: &Arc<ScriptedRoute>) -> TestShard {
    let route = Arc::clone(route) as Arc<dyn RouterBackend>;
    TestShard::try_open(Arc::new(MemoryTables::new()), route).expect("no error")
}

fn outbox_numbers(shard: &TestShard) -> Vec<u64> {
    let rows = shard.rows();
    let number = |(key, _): &Row| match keys::parse(key) {
        Ok(Key::Outbox(GROUP, number)) => Some(number),
        _ => None,
    };
    rows.iter().filter_map(number).collect()
}

/// Drains the outbox until it is empty, applying its `OutboxDone` commands to the shard.
async fn drain(shard: TestShard) -> TestShard {
    drain_while(shard, async |_, _| ()).await
}

/// Drains the outbox while `scenario` runs, and then until it is empty.
async fn drain_while(
    shard: TestShard,
    scenario: impl AsyncFnOnce(&Mutex<ShardStateMachine>, &dyn Tables),
) -> TestShard {
    let TestShard { tables, machine, listener, outbox } = shard;
    let machine = Arc::new(Mutex::new(machine));
    let propose_done = |command: Bytes| {
        let mut machine = machine.lock();
        let index = machine.applied_state().expect("read").position.map_or(0, |at| at.index + 1);
        let entry = proto::encode_entry(1000, &[command]);
        machine.apply(vec![committed(index, entry)]).expect("storage does not fail");
        std::future::ready(true)
    };
    let empty = async {
        scenario(&machine, &*tables).await;
        let range = keys::outbox_range(GROUP);
        let range = KeyRange::new(range.start, range.end);
        while !tables.scan(range.clone(), Direction::Ascending, 1).expect("no error").is_empty() {
            tokio::task::yield_now().await;
        }
    };
    let timeout = Duration::from_secs(20);
    tokio::select! {
        ended = outbox.drain(propose_done) => panic!("the outbox task exited: {ended:?}"),
        emptied = tokio::time::timeout(timeout, empty) => emptied.expect("the outbox drains in time"),
    }
    let machine = Arc::into_inner(machine).expect("no other reference remains").into_inner();
    TestShard { tables, machine, listener, outbox }
}

#[test]
fn outbox_items_are_enqueued_once() {
    let mut shard = TestShard::new();
    let first = send_direct("alice", "bob", 1, "m1", None);
    shard.run(&[first.clone(), first.clone(), send_direct("alice", "bob", 1, "m2", None)]);
    assert_eq!(outbox_numbers(&shard), [1, 2], "one for each user, for the first message only");
    let mut shard = shard.reopen();
    shard.run(&[first, create_group("team", "alice", &["bob"]), remove_member("alice", "bob")]);
    assert_eq!(
        outbox_numbers(&shard),
        [1, 2, 3, 4, 5, 6],
        "two additions, a usage report and a removal"
    );
}

#[test]
fn outbox_done_is_idempotent_and_ignores_future_items() {
    let mut shard = TestShard::new();
    shard.run(&[create_group("team", "alice", &["bob", "carol"])]);
    shard.run(&[Command::OutboxDone(2)]);
    assert_eq!(outbox_numbers(&shard), [3, 4], "an addition and the owner's usage report");
    shard.run(&[Command::OutboxDone(1), Command::OutboxDone(2)]);
    assert_eq!(outbox_numbers(&shard), [3, 4], "repeated acknowledgements change nothing");
    shard.run(&[Command::OutboxDone(99), add_member("alice", "dave")]);
    assert_eq!(
        outbox_numbers(&shard),
        [5],
        "an acknowledgement does not cover items enqueued after it"
    );
    let mut shard = shard.reopen();
    shard.run(&[Command::OutboxDone(5), add_member("alice", "erin")]);
    assert_eq!(outbox_numbers(&shard), [6], "item numbers are never reused");
}

#[tokio::test]
async fn leader_delivers_pending_items() {
    let route = Arc::new(ScriptedRoute::default());
    let mut shard = shard_with_route(&route);
    shard.run(&[send_direct("alice", "bob", 1, "m1", None)]);
    shard.machine.set_leader_term(Some(1));
    let shard = drain(shard).await;
    assert_eq!(outbox_numbers(&shard), [0; 0]);
    let conversation = direct("alice", "bob");
    let add = |peer, adder: Option<chat::Adder>| {
        let to = ListTarget::Peer(user(peer));
        UserCommand::AddToList {
            conversation,
            to,
            joined: ChangeNumber(0),
            is_unsolicited: adder.is_some(),
            adder,
        }
    };
    let submitted = route.submitted.lock().clone();
    let alice = Some(chat::Adder::new(&user("alice"), false));
    assert_eq!(submitted, [(user("alice"), add("bob", None)), (user("bob"), add("alice", alice))]);
}

#[tokio::test]
async fn only_failed_items_are_retried() {
    let route = Arc::new(ScriptedRoute::default());
    route.script.lock().push_back(Err(RouteError::Unknown));
    let mut shard = shard_with_route(&route);
    shard.run(&[send_direct("alice", "bob", 1, "m1", None)]);
    shard.machine.set_leader_term(Some(1));
    drain(shard).await;
    let users: Vec<_> = route.submitted.lock().iter().map(|(user, _)| user.clone()).collect();
    assert_eq!(users, ["alice", "bob", "alice"].map(user));
}

/// Waits until the oldest pending item is for this user.
async fn wait_until_oldest_is_for(name: &str, tables: &dyn Tables) {
    loop {
        let range = keys::outbox_range(GROUP);
        let range = KeyRange::new(range.start, range.end);
        let rows = tables.scan(range, Direction::Ascending, 1).expect("no error");
        let oldest =
            rows.first().map(|(_, row)| proto::row::decode_outbox_item(row).expect("encoded"));
        if oldest.is_some_and(|oldest| oldest.user().as_str() == name) {
            return;
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn unreachable_shard_does_not_block_other_items() {
    let route = Arc::new(ScriptedRoute::default());
    route.unreachable.lock().insert(user("u050"));
    let members: Vec<String> = (0..300).map(|number| format!("u{number:03}")).collect();
    let members: Vec<&str> = members.iter().map(String::as_str).collect();
    let mut shard = shard_with_route(&route);
    shard.run(&[create_group("team", "u000", &members)]);
    shard.machine.set_leader_term(Some(1));
    let others = members.iter().filter(|name| **name != "u050");
    let shard = drain_while(shard, async |_, tables| {
        // The items before the failing one are acknowledged, and the items after it are still
        // delivered.
        wait_until_oldest_is_for("u050", tables).await;
        while others.clone().any(|name| route.submitted_for(name) == 0) {
            tokio::task::yield_now().await;
        }
        route.unreachable.lock().clear();
    });
    assert_eq!(outbox_numbers(&shard.await), [0; 0]);
    assert!(
        others.clone().all(|name| route.submitted_for(name) == 1),
        "each other item is submitted once"
    );
    assert!(route.submitted_for("u050") > 1, "the failing item is retried until it succeeds");
}

#[tokio::test]
async fn reelected_leader_restarts_from_oldest_unacknowledged_item() {
    let route = Arc::new(ScriptedRoute::default());
    route.unreachable.lock().insert(user("bob"));
    let mut shard = shard_with_route(&route);
    shard.run(&[create_group("team", "alice", &["bob", "carol"])]);
    shard.machine.set_leader_term(Some(1));
    let shard = drain_while(shard, async |machine, tables| {
        wait_until_oldest_is_for("bob", tables).await;
        // The replica loses its leadership and regains it. Another leader may have sent items again
        // in between, so carol's item must be delivered again too.
        machine.lock().set_leader_term(None);
        machine.lock().set_leader_term(Some(3));
        while route.submitted_for("carol") < 2 {
            tokio::task::yield_now().await;
        }
        route.unreachable.lock().clear();
    });
    assert_eq!(outbox_numbers(&shard.await), [0; 0]);
    assert_eq!(route.submitted_for("alice"), 1, "an acknowledged item is not repeated");
}

#[tokio::test]
async fn addition_and_its_removal_are_never_in_flight_together() {
    let route = Arc::new(ScriptedRoute::default());
    // Make the item that adds the list entry fail. If the item that removes it were in flight at
    // the same time, the removal would be submitted before the addition's retry, and the test would
    // see the wrong order.
    route.script.lock().extend([Err(RouteError::Unknown), Err(RouteError::Unknown)]);
    let mut shard = shard_with_route(&route);
    shard.run(&[
        create_group("team", "alice", &["bob"]),
        remove_member("alice", "bob"),
        add_member("alice", "bob"),
    ]);
    assert_eq!(outbox_numbers(&shard).len(), 5, "with the owner's usage report");
    shard.machine.set_leader_term(Some(1));
    drain(shard).await;
    let submitted = route.submitted.lock();
    let bobs = submitted.iter().filter(|(target, _)| *target == user("bob"));
    let entries: Vec<_> =
        bobs.map(|(_, command)| matches!(command, UserCommand::AddToList { .. })).collect();
    assert_eq!(entries, [true, true, false, true]);
}

#[tokio::test]
async fn late_unlink_does_not_affect_a_readded_member() {
    readd_bob_before_a_late_unlink(create_group("team", "alice", &["bob"])).await;
    readd_bob_before_a_late_unlink(create_channel(&["bob"])).await;
}

async fn readd_bob_before_a_late_unlink(create: Command) {
    let route = Arc::new(ScriptedRoute::default());
    let mut shard = shard_with_route(&route);
    shard.run(&[create, remove_member("alice", "bob")]);
    shard.machine.set_leader_term(Some(1));
    let shard = drain_while(shard, async |machine, _| {
        while route.submitted_for("bob") < 2 {
            tokio::task::yield_now().await;
        }
        let mut machine = machine.lock();
        let index = machine.applied_state().expect("read").position.map_or(0, |at| at.index + 1);
        let again = committed(index, entry(1000, &[add_member("alice", "bob")]));
        machine.apply(vec![again]).expect("storage does not fail");
    });
    assert_eq!(outbox_numbers(&shard.await), [0; 0]);
    let submitted = route.submitted.lock().clone();
    let of_bob = submitted.into_iter().filter(|(target, _)| *target == user("bob"));
    let mut commands: Vec<_> = of_bob.map(|(_, command)| command).collect();
    assert_eq!(commands.len(), 3, "added, removed and added");
    // Simulate a removal that a partitioned leader proposed earlier, and that only takes effect
    // now.
    commands.push(commands[1].clone());
    let mut bob = None;
    let create = UserCommand::Create {
        password_hash: "hash".to_owned(),
        origin: chat::AccountOrigin::Password,
    };
    for command in std::iter::once(&create).chain(&commands) {
        chat::apply_user(&mut bob, Timestamp(1000), command, false);
    }
    let bob = bob.expect("bob is registered");
    assert!(bob.conversations.contains_key(&team()), "{commands:?}");
}

#[tokio::test]
async fn follower_does_not_deliver() {
    let route = Arc::new(ScriptedRoute::default());
    let mut shard = shard_with_route(&route);
    shard.run(&[send_direct("alice", "bob", 1, "m1", None)]);
    shard.machine.set_leader_term(Some(1));
    shard.machine.set_leader_term(None);
    let drained = shard.outbox.drain(|_| std::future::ready(true));
    // Poll the task for a while. On a leader it would submit an item within a few polls. On a
    // follower it only waits for a status change.
    tokio::select! {
        biased;
        ended = drained => panic!("the outbox task exited: {ended:?}"),
        () = async { for _ in 0..100 { tokio::task::yield_now().await } } => {}
    }
    assert!(route.submitted.lock().is_empty());
}

/// At the receiving shard, a repeated addition adds the conversation to the user's list only once.
#[test]
fn delivering_a_link_twice_is_idempotent() {
    let mut shard = TestShard::new();
    let conversation = team();
    let to = ListTarget::Peer(user("bob"));
    let joined = ChangeNumber(0);
    let command = UserCommand::AddToList {
        conversation,
        to: to.clone(),
        joined,
        is_unsolicited: false,
        adder: None,
    };
    let add = Command::User { user: user("alice"), command };
    shard.run(&[register("alice"), add.clone(), add]);
    let entries = shard.reader().list_entries(&user("alice"), None, 10).expect("no error");
    assert_eq!(entries, [(conversation, ConversationListEntry::new(to, Timestamp(1000), joined))]);
}
