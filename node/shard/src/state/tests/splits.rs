//! Tests of shard splits: the state and responses of each half, and the interaction with crashes
//! and snapshots.

use std::ops::Range;

use proto::keys::{self, Key};
use raft::{AppliedState, RowReader};

use super::*;
use crate::testing::commands::membership;
use crate::testing::open_machine;

const NEW_GROUP: GroupId = GroupId(9);

/// One node's replica of a shard that is being split: the tables, the slot owners and the original
/// state machine.
struct SplitReplica {
    tables: Arc<dyn Tables>,
    owners: SlotOwners,
    old: ShardStateMachine,
}

fn apply_commands(machine: &mut ShardStateMachine, commands: &[Command]) -> Vec<CommandResponse> {
    let index = machine.applied_state().expect("read").position.map_or(0, |at| at.index + 1);
    let entry = CommittedEntry {
        applied_membership: membership(),
        ..committed(index, entry(1000 + index, commands))
    };
    let responses = machine.apply(vec![entry]).expect("storage does not fail");
    responses[0]
        .iter()
        .map(|bytes| proto::decode_command_response(bytes).expect("encoded"))
        .collect()
}

impl SplitReplica {
    fn new() -> Self {
        let tables: Arc<dyn Tables> = Arc::new(MemoryTables::new());
        let owners = SlotOwners::default();
        let old = open_machine(GROUP, 0..chat::SLOTS, &tables, &owners).expect("no error");
        Self { tables, owners, old }
    }

    fn apply_to_old(&mut self, commands: &[Command]) -> Vec<CommandResponse> {
        apply_commands(&mut self.old, commands)
    }

    /// Simulates a process restart.
    fn reopen(self) -> Self {
        let tables = self.tables;
        let owners = SlotOwners::default();
        let old = open_machine(GROUP, 0..chat::SLOTS, &tables, &owners).expect("no error");
        Self { tables, owners, old }
    }

    /// Opens the new group's state machine. Fails while the old group still owns the slots.
    fn open_new_half(&self, slots: &Range<u16>) -> Result<ShardStateMachine, FatalError> {
        open_machine(NEW_GROUP, slots.clone(), &self.tables, &self.owners)
    }
}

/// Returns the range from the slot of conversation `id` up to the last slot.
fn slots_from(id: ConversationId) -> Range<u16> {
    id.slot()..chat::SLOTS
}

fn split(slots: &Range<u16>) -> Command {
    Command::Split { to: NEW_GROUP, slots: slots.clone() }
}

fn collect_rows(mut rows: Box<dyn RowReader>) -> Vec<Row> {
    let mut all = Vec::new();
    while let Some(chunk) = rows.next_chunk(1).expect("readable") {
        all.extend(chunk);
    }
    all
}

/// Returns two of alice's peers and the slots to split off. Her conversation with the first peer
/// moves to the new group, and her conversation with the second peer stays.
fn split_fixture() -> (&'static str, &'static str, Range<u16>) {
    let one = direct("alice", "bob");
    let other = direct("alice", "carol");
    if one.slot() > other.slot() {
        ("bob", "carol", slots_from(one))
    } else {
        ("carol", "bob", slots_from(other))
    }
}

fn accepted(response: &CommandResponse) -> chat::CommitInfo {
    match response {
        CommandResponse::Outcome(Outcome::Accepted(place)) => *place,
        other => panic!("expected an accepted outcome: {other:?}"),
    }
}

#[test]
fn each_half_continues_its_slots_and_returns_moved_for_others() {
    let mut replica = SplitReplica::new();
    let (moved_peer, remaining_peer, slots) = split_fixture();
    let before = [
        send_direct("alice", moved_peer, 1, "m1", Some(1)),
        send_direct("alice", remaining_peer, 1, "m1", Some(1)),
    ];
    replica.apply_to_old(&before);
    // The split is in the middle of an entry: it affects the commands after it, but not those
    // before.
    let responses = replica.apply_to_old(&[
        send_direct("alice", moved_peer, 1, "m2", Some(2)),
        split(&slots),
        send_direct("alice", moved_peer, 1, "m3", Some(3)),
        send_direct("alice", remaining_peer, 1, "m2", Some(2)),
    ]);
    assert_eq!(accepted(&responses[0]).seq, Seq(2));
    assert_eq!(responses[2], CommandResponse::Moved);
    assert_eq!(accepted(&responses[3]).seq, Seq(2));

    let mut new = replica.open_new_half(&slots).expect("the slots are unowned");
    let initial_state = new.applied_state().expect("read");
    let at = replica.old.applied_state().expect("read").position.expect("present").index;
    assert_eq!(initial_state.position, Some(Position { term: 0, node: 0, index: at }));
    assert_eq!(initial_state, raft::split_state(&membership(), at).expect("members"));
    let responses = apply_commands(
        &mut new,
        &[
            send_direct("alice", moved_peer, 1, "m2", Some(2)),
            send_direct("alice", moved_peer, 1, "m3", Some(3)),
            send_direct("alice", remaining_peer, 1, "m3", Some(3)),
        ],
    );
    assert!(
        matches!(responses[0], CommandResponse::Outcome(Outcome::Duplicate(_))),
        "{responses:?}"
    );
    assert_eq!(accepted(&responses[1]).seq, Seq(3), "the seq continues");
    assert_eq!(responses[2], CommandResponse::Moved);

    // Repeat the split command, as a new leader would.
    let rows = all_rows(&*replica.tables);
    replica.apply_to_old(&[split(&slots)]);
    let again = super::all_rows(&*replica.tables);
    let changed = rows.iter().zip(&again).filter(|(one, other)| one != other).count();
    assert_eq!(
        (changed, rows.len()),
        (1, again.len()),
        "only the old group's applied state changed"
    );
}

#[test]
fn outbox_items_follow_their_slots_in_order() {
    let mut replica = SplitReplica::new();
    let (moved_peer, remaining_peer, slots) = split_fixture();
    replica.apply_to_old(&[send_direct("alice", moved_peer, 1, "m1", None)]);
    // Put a send in the same log entry as the split. The outbox then has items from that entry as
    // well as from the earlier one.
    replica.apply_to_old(&[send_direct("alice", remaining_peer, 1, "m1", None), split(&slots)]);
    let queued = |group: GroupId| -> Vec<(u64, chat::OutboxOp)> {
        let range = keys::outbox_range(group);
        let range = KeyRange::new(range.start, range.end);
        let rows = replica.tables.scan(range, Direction::Ascending, 99).expect("no error");
        let item = |(key, value): &Row| {
            let (_, number) = keys::decode_outbox(key).expect("an item");
            (number, proto::row::decode_outbox_item(value).expect("encoded"))
        };
        rows.iter().map(item).collect()
    };
    let summarize = |queued: &[(u64, chat::OutboxOp)]| -> Vec<(u64, bool)> {
        let is_new = |queued: &chat::OutboxOp| slots.contains(&queued.conversation().slot());
        queued.iter().map(|(number, queued)| (*number, is_new(queued))).collect()
    };
    assert_eq!(summarize(&queued(NEW_GROUP)), [(1, true), (2, true)]);
    assert_eq!(
        summarize(&queued(GROUP)),
        [(3, false), (4, false)],
        "item numbers are never reused"
    );
    let mut new = replica.open_new_half(&slots).expect("free");
    apply_commands(&mut new, &[Command::OutboxDone(1)]);
    assert_eq!(summarize(&queued(NEW_GROUP)), [(2, true)]);
    assert_eq!(queued(GROUP).len(), 2, "each half drains its own outbox");
}

#[tokio::test]
async fn outbox_emptied_by_a_split_is_acknowledged() {
    let route = Arc::new(StoppedRoute);
    let tables: Arc<dyn Tables> = Arc::new(MemoryTables::new());
    let outbox = Outbox::new(GROUP, Arc::clone(&tables), Router::new(route));
    let listener = Arc::new(RecordingListener::default());
    let owners = SlotOwners::default();
    let mut machine =
        ShardStateMachine::open(GROUP, 0..chat::SLOTS, tables, listener, outbox.handle(), owners)
            .expect("no error");
    let (moved_peer, _, slots) = split_fixture();
    apply_commands(&mut machine, &[send_direct("alice", moved_peer, 1, "m1", None), split(&slots)]);
    machine.set_leader_term(Some(1));
    let machine = Mutex::new(machine);
    let (done_tx, done_rx) = tokio::sync::oneshot::channel();
    let done_tx = Mutex::new(Some(done_tx));
    let propose_done = |command: Bytes| {
        let command = proto::decode_command(&command).expect("encoded");
        apply_commands(&mut machine.lock(), std::slice::from_ref(&command));
        if let Some(done_tx) = done_tx.lock().take() {
            let _ = done_tx.send(command);
        }
        std::future::ready(true)
    };
    tokio::select! {
        ended = outbox.drain(propose_done) => panic!("the outbox task exited: {ended:?}"),
        command = tokio::time::timeout(std::time::Duration::from_secs(20), done_rx) => {
            assert_eq!(command.expect("the outbox acknowledges in time"), Ok(Command::OutboxDone(2)));
        }
    }
}

#[test]
fn crash_leaves_both_halves_or_the_unsplit_shard() {
    let (moved_peer, remaining_peer, slots) = split_fixture();
    let mut replica = SplitReplica::new();
    replica.apply_to_old(&[
        send_direct("alice", moved_peer, 1, "m1", None),
        send_direct("alice", remaining_peer, 1, "m1", None),
    ]);
    // Restart before the split: the shard is still unsplit.
    let mut replica = replica.reopen();
    assert!(replica.open_new_half(&slots).is_err(), "the unsplit shard owns these slots");
    replica.apply_to_old(&[split(&slots)]);
    // Restart after the split but before the new group starts: both halves exist, regardless of the
    // cluster config.
    let mut replica = replica.reopen();
    assert_eq!(
        replica.owners.owner(slots.start),
        None,
        "the new group has not started and the cluster config is unknown"
    );
    assert!(!replica.owners.holds(GROUP, &slots));
    assert_eq!(
        replica.apply_to_old(&[send_direct("alice", moved_peer, 1, "m2", None)]),
        [CommandResponse::Moved]
    );
    let mut new = replica.open_new_half(&slots).expect("free");
    assert_eq!(
        accepted(&apply_commands(&mut new, &[send_direct("alice", moved_peer, 1, "m2", None)])[0])
            .seq,
        Seq(2)
    );
    drop(new);
    let replica = replica.reopen();
    let mut new = replica
        .open_new_half(&(0..chat::SLOTS))
        .expect("the stored slots override the initial ones");
    assert_eq!(
        accepted(&apply_commands(&mut new, &[send_direct("alice", moved_peer, 1, "m3", None)])[0])
            .seq,
        Seq(3)
    );
}

#[test]
fn snapshot_contains_exactly_the_slots_owned_when_taken() {
    let (moved_peer, remaining_peer, slots) = split_fixture();
    let mut replica = SplitReplica::new();
    let sends = [
        send_direct("alice", moved_peer, 1, "m1", None),
        send_direct("alice", remaining_peer, 1, "m1", None),
    ];
    replica.apply_to_old(&sends);
    let before = replica.old.view().expect("readable");
    replica.apply_to_old(&[split(&slots)]);
    let after = replica.old.view().expect("readable");
    let mut new = replica.open_new_half(&slots).expect("free");
    apply_commands(&mut new, &[send_direct("alice", moved_peer, 1, "m2", None)]);
    let new_view = new.view().expect("readable");
    let slots_of = |rows: Vec<Row>| -> (bool, bool) {
        let is_message = |key: &Bytes| match keys::parse(key) {
            Ok(Key::Message(id, _)) => Some(slots.contains(&id.slot())),
            _ => None,
        };
        let found: Vec<bool> = rows.iter().filter_map(|(key, _)| is_message(key)).collect();
        (found.contains(&true), found.contains(&false))
    };
    assert_eq!(slots_of(collect_rows(before)), (true, true));
    assert_eq!(slots_of(collect_rows(after)), (false, true));
    assert_eq!(slots_of(collect_rows(new_view)), (true, false));
}

fn install_snapshot(machine: &mut ShardStateMachine, from: &ShardStateMachine) {
    machine.begin_install().expect("no error");
    machine
        .stage(collect_rows(from.view().expect("readable")))
        .expect("the rows belong to the shard");
    machine.install(from.applied_state().expect("read")).expect("no error");
}

fn message_ids(tables: &Arc<dyn Tables>, id: ConversationId) -> Vec<String> {
    let reader = ShardReader::new(Arc::clone(tables));
    let messages = reader.messages(id, MessageRange::after(Seq(0), 99)).expect("no error");
    messages.into_iter().map(|message| message.message_id.as_str().to_owned()).collect()
}

#[test]
fn replica_that_missed_the_split_installs_both_halves_by_snapshot() {
    let (moved_peer, remaining_peer, slots) = split_fixture();
    let mut ahead = SplitReplica::new();
    let mut lagging = SplitReplica::new();
    let sends = [
        send_direct("alice", moved_peer, 1, "m1", None),
        send_direct("alice", remaining_peer, 1, "m1", None),
    ];
    ahead.apply_to_old(&sends);
    lagging.apply_to_old(&sends);
    ahead.apply_to_old(&[split(&slots)]);
    let mut new = ahead.open_new_half(&slots).expect("free");
    apply_commands(&mut new, &[send_direct("alice", moved_peer, 1, "m2", None)]);
    ahead.apply_to_old(&[send_direct("alice", remaining_peer, 1, "m2", None)]);

    assert!(
        lagging.open_new_half(&slots).is_err(),
        "the old group still owns the slots: two groups must not write the same rows"
    );
    install_snapshot(&mut lagging.old, &ahead.old);
    assert_eq!(message_ids(&lagging.tables, direct("alice", remaining_peer)), ["m1", "m2"]);
    assert_eq!(
        message_ids(&lagging.tables, direct("alice", moved_peer)),
        ["m1"],
        "the moved slots stay stale until their own snapshot"
    );
    let mut lagging = lagging.reopen();
    assert_eq!(
        lagging.apply_to_old(&[send_direct("alice", moved_peer, 1, "m9", None)]),
        [CommandResponse::Moved]
    );
    let mut lagging_new = lagging.open_new_half(&slots).expect("free");
    assert_eq!(
        lagging_new.applied_state().expect("read"),
        AppliedState::default(),
        "the new group has no state yet"
    );
    install_snapshot(&mut lagging_new, &new);
    assert_eq!(message_ids(&lagging.tables, direct("alice", moved_peer)), ["m1", "m2"]);
    let next = send_direct("alice", moved_peer, 1, "m3", None);
    let both = [&mut new, &mut lagging_new]
        .map(|new| accepted(&apply_commands(new, std::slice::from_ref(&next))[0]));
    assert_eq!(both[0], both[1]);
}

#[test]
fn empty_replica_refuses_a_snapshot_from_before_the_split() {
    let (moved_peer, remaining_peer, slots) = split_fixture();
    let mut ahead = SplitReplica::new();
    ahead.apply_to_old(&[
        send_direct("alice", moved_peer, 1, "m1", None),
        send_direct("alice", remaining_peer, 1, "m1", None),
    ]);
    let tables: Arc<dyn Tables> = Arc::new(MemoryTables::new());
    let mut joining =
        open_machine(GROUP, 0..slots.start, &tables, &SlotOwners::default()).expect("no error");
    let mut can_install = |from: &ShardStateMachine| {
        joining.begin_install().expect("no error");
        joining.stage(collect_rows(from.view().expect("readable"))).expect("no error");
        joining.can_install().expect("no error")
    };
    assert!(!can_install(&ahead.old));
    let split_off = keys::slot_range(slots.start, slots.end);
    let split_off = KeyRange::new(split_off.start, split_off.end);
    assert!(all_rows(&*tables).iter().all(|(key, _)| !split_off.contains(key)));
    ahead.apply_to_old(&[split(&slots)]);
    assert!(can_install(&ahead.old));
}

#[test]
fn interrupted_installation_recovers_with_the_snapshots_slots() {
    let (moved_peer, remaining_peer, slots) = split_fixture();
    let mut ahead = SplitReplica::new();
    let mut lagging = SplitReplica::new();
    let sends = [
        send_direct("alice", moved_peer, 1, "m1", None),
        send_direct("alice", remaining_peer, 1, "m1", None),
    ];
    ahead.apply_to_old(&sends);
    lagging.apply_to_old(&sends);
    ahead.apply_to_old(&[split(&slots)]);
    lagging.old.begin_install().expect("no error");
    lagging
        .old
        .stage(collect_rows(ahead.old.view().expect("readable")))
        .expect("the rows belong to the shard");
    // Simulate the first step of committing the snapshot: write only the installation marker.
    let row = ahead.tables.get(&keys::applied(GROUP)).expect("no error").expect("present");
    let mut batch = store::tables::Batch::new();
    batch.put(keys::installing(GROUP), row);
    lagging.tables.write(batch).expect("no error");
    let mut lagging = lagging.reopen();
    assert_eq!(
        lagging.old.applied_state().expect("read"),
        ahead.old.applied_state().expect("read")
    );
    assert_eq!(
        lagging.apply_to_old(&[send_direct("alice", moved_peer, 1, "m2", None)]),
        [CommandResponse::Moved]
    );
    assert_eq!(
        message_ids(&lagging.tables, direct("alice", moved_peer)),
        ["m1"],
        "the moved slots are left for the new group to replace"
    );
}

#[test]
fn split_result_is_independent_of_batching() {
    let (moved_peer, remaining_peer, slots) = split_fixture();
    let entries: Vec<Vec<Command>> = vec![
        vec![
            send_direct("alice", moved_peer, 1, "m1", None),
            create_group("team", "alice", &["bob"]),
        ],
        vec![
            send_direct("alice", remaining_peer, 1, "m1", None),
            split(&slots),
            add_member("alice", "dave"),
        ],
        vec![
            send_direct("alice", moved_peer, 1, "m2", None),
            send_direct("alice", remaining_peer, 1, "m2", None),
        ],
    ];
    let rows_after = |batches: &[usize]| -> Vec<Row> {
        let mut replica = SplitReplica::new();
        let committed = entries.iter().zip(0..).map(|(commands, index)| CommittedEntry {
            applied_membership: membership(),
            ..committed(index, entry(1000, commands))
        });
        let mut unapplied = committed.collect::<Vec<_>>();
        for count in batches {
            let rest = unapplied.split_off(*count);
            replica.old.apply(std::mem::replace(&mut unapplied, rest)).expect("no error");
        }
        all_rows(&*replica.tables)
    };
    let one_batch = rows_after(&[3]);
    for batches in [&[1, 1, 1][..], &[2, 1], &[1, 2]] {
        assert_eq!(rows_after(batches), one_batch, "{batches:?}");
    }
}

#[test]
fn channel_keeps_its_members_in_the_new_half() {
    let mut replica = SplitReplica::new();
    let slots = slots_from(team());
    replica.apply_to_old(&[create_channel(&["bob"]), split(&slots)]);
    let mut new = replica.open_new_half(&slots).expect("the slots are unowned");
    let rows = collect_rows(new.view().expect("no error"));
    assert!(rows.iter().any(|(key, _)| *key == keys::channel_member(team(), &user("bob"))));
    accepted(&apply_commands(&mut new, &[remove_member("bob", "bob")])[0]);
}

#[test]
fn each_receipt_of_a_command_is_checked_alone() {
    let mut replica = SplitReplica::new();
    let (moved_peer, peer, slots) = split_fixture();
    let sends = [moved_peer, peer].map(|to| send_direct("alice", to, 1, "m1", Some(1)));
    replica.apply_to_old(&sends);
    replica.apply_to_old(&[split(&slots)]);
    let receipt = |peer, by, device, seq| {
        let user = user(by);
        let device = chat::DeviceId(device);
        let seq = Seq(seq);
        (direct("alice", peer), chat::Command::ConfirmInBackground { user, device, seq })
    };
    let receipts = Command::Receipts(vec![
        receipt(peer, "dave", 4, 1),
        receipt(peer, peer, 2, 9),
        receipt(moved_peer, moved_peer, 3, 1),
        receipt(peer, peer, 2, 1),
    ]);
    let entry = CommittedEntry {
        applied_membership: membership(),
        ..committed(2, entry(2000, &[receipts]))
    };
    let response =
        replica.old.apply(vec![entry]).expect("storage does not fail").remove(0).remove(0);
    let responses = proto::decode_receipt_responses(response).expect("encoded");
    let responses = Vec::from_iter(responses.into_iter().map(|(response, _)| response));
    let refused = |refusal| CommandResponse::Outcome(Outcome::Refused(refusal));
    let outsider = chat::Refusal::NoSuchConversation;
    let beyond = chat::Refusal::BeyondEnd { last: Seq(1) };
    assert_eq!(responses[..3], [refused(outsider), refused(beyond), CommandResponse::Moved]);
    assert_eq!(accepted(&responses[3]).delivered, Seq(1));
}
