//! Determinism tests: the same entries produce the same rows, outcomes and events, regardless of
//! batching, caching and restarts.

use std::collections::BTreeMap;

use chat::{
    ApplyResult, ChangeDedupRecord, Conversation, Message, MessagePatch, MessageWithPatch,
    PrefetchedRows, SendDedupRecord,
};

use super::*;

const ENTRIES: usize = 120;

/// The outcomes, events and rows after all entries have been applied.
type ReplayResult = (Vec<Vec<Outcome>>, Vec<String>, Vec<Row>);

/// Applies the entries in random batches of 1 to `batch_len_max`, calling `between_batches` after
/// each.
fn replay(
    entries: &[Bytes],
    generator: &CommandGenerator,
    batch_len_max: u64,
    mut between_batches: impl FnMut(TestShard) -> TestShard,
) -> ReplayResult {
    let mut shard = TestShard::new();
    let mut outcomes = Vec::new();
    let mut events = Vec::new();
    let mut rest = entries;
    while !rest.is_empty() {
        let count = (1 + generator.below(batch_len_max) as usize).min(rest.len());
        let (batch, after) = rest.split_at(count);
        outcomes.extend(shard.apply(batch).expect("storage does not fail"));
        rest = after;
        events.append(&mut shard.listener.0.lock());
        shard = between_batches(shard);
    }
    (outcomes, events, shard.rows())
}

#[test]
fn result_is_independent_of_batching() {
    for seed in 0..30 {
        let generator = CommandGenerator::new(seed);
        let entries = generator.entries(ENTRIES);
        let one_by_one = replay(&entries, &generator, 1, |shard| shard);
        assert!(one_by_one.2.len() > 30, "seed {seed}: the workload writes many rows");
        assert_eq!(
            replay(&entries, &generator, 7, |shard| shard),
            one_by_one,
            "seed {seed}: batches"
        );
        let all = replay(&entries, &generator, u64::MAX, |shard| shard);
        assert_eq!(all, one_by_one, "seed {seed}: one batch");
    }
}

#[test]
fn result_is_independent_of_restarts() {
    for seed in 0..30 {
        let generator = CommandGenerator::new(seed);
        let entries = generator.entries(ENTRIES);
        let continuous = replay(&entries, &generator, 4, |shard| shard);
        let reopened = replay(&entries, &generator, 4, |shard| match generator.below(3) {
            0 => shard.reopen(),
            _ => shard,
        });
        assert_eq!(reopened, continuous, "seed {seed}");
    }
}

#[test]
fn result_is_independent_of_cache_size() {
    for seed in 0..30 {
        let generator = CommandGenerator::new(seed);
        let entries = generator.entries(ENTRIES);
        let large = replay(&entries, &generator, 6, |shard| shard);
        let small = replay(&entries, &generator, 6, |mut shard| {
            shard.machine.shrink_caches(4);
            shard
        });
        assert_eq!(small, large, "seed {seed}");
    }
}

/// Generates a block, a ban, a moderator's deletion, or a step of deleting a user or a group.
fn moderation(generator: &CommandGenerator) -> Command {
    let one = generator.name();
    let other = generator.name();
    let by = user(one);
    let target = user(other);
    let on = generator.below(2) == 0;
    let pair = direct(one, other);
    let any = if generator.below(2) == 0 { team() } else { pair };
    let seq = Seq(1 + generator.below(4));
    let (id, command) = match generator.below(20) {
        0..6 => (pair, chat::Command::SetBlock { by, user: target, blocked: on }),
        6..11 => (team(), chat::Command::SetBan { by, user: target, banned: on }),
        11..17 => (any, chat::Command::Cleanup(chat::CleanupCommand::DeleteMessage { seq })),
        17 => (pair, chat::Command::Cleanup(chat::CleanupCommand::CloseDirect { user: by })),
        18 => (team(), chat::Command::DeleteGroup { by }),
        _ => return Command::User { user: by, command: UserCommand::Delete { erase: on } },
    };
    Command::Conversation { id, command }
}

#[test]
fn moderation_is_independent_of_batching_and_restarts() {
    for seed in 0..20 {
        let generator = CommandGenerator::new(seed);
        let next_entry = |number: u64| {
            let commands = [generator.command(), moderation(&generator), generator.command()];
            entry(1000 + 50 * number, &commands)
        };
        let entries: Vec<_> = (0..100).map(next_entry).collect();
        let one_batch = replay(&entries, &generator, u64::MAX, |shard| shard);
        assert_eq!(replay(&entries, &generator, 2, TestShard::reopen), one_batch, "seed {seed}");
    }
}

/// The reference model runs `chat` directly on in-memory state, without rows or caches.
#[test]
fn shard_matches_the_reference_model() {
    let mut expired = 0;
    for seed in 0..30 {
        let generator = CommandGenerator::new(seed);
        let mut shard = TestShard::new();
        let mut conversations: BTreeMap<ConversationId, Option<Conversation>> = BTreeMap::new();
        let mut model = ReferenceModel::default();
        for at in (0..12_000).step_by(30) {
            let command = generator.command();
            let Command::Conversation { id, command: inner } = &command else { continue };
            let conversation = conversations.entry(*id).or_default();
            let prefetched = model.prefetch(*id, inner);
            let expected =
                chat::apply(conversation, *id, Timestamp(at), inner.clone(), &prefetched);
            model.record(*id, inner, &expected);
            let entry = entry(at, std::slice::from_ref(&command));
            let outcomes = shard.apply(&[entry]).expect("storage does not fail");
            assert_eq!(outcomes, [[expected.outcome]], "seed {seed}: {command:?}");
        }
        for (id, conversation) in conversations {
            assert_eq!(
                shard.reader().conversation(id).expect("no error"),
                conversation,
                "seed {seed}"
            );
        }
        let all =
            |id| shard.reader().messages(id, MessageRange::after(Seq(0), 999)).expect("no error");
        for (id, up_to) in &model.expired {
            assert!(all(*id).iter().all(|message| message.seq > *up_to), "seed {seed}");
            let patches = shard.reader().patches(*id, Seq(1), *up_to).expect("no error");
            assert!(patches.is_empty(), "seed {seed}");
            expired += 1;
        }
        for ((id, seq), patch) in model.patches {
            let read = shard.reader().patches(id, seq, seq).expect("no error");
            assert_eq!(read.get(&seq), Some(&patch), "seed {seed}");
        }
    }
    assert!(expired > 10, "only {expired} conversations had something to expire");
}

#[test]
fn linked_conversation_is_reported_as_touched() {
    let mut shard = TestShard::new();
    shard.run(&[register("bob")]);
    let conversation = direct("alice", "bob");
    let to = ListTarget::Peer(user("alice"));
    let command = UserCommand::AddToList {
        conversation,
        to,
        joined: ChangeNumber(0),
        is_unsolicited: false,
        adder: None,
    };
    shard.run(&[Command::User { user: user("bob"), command }]);
    assert_eq!(shard.listener.1.lock().iter().collect::<Vec<_>>(), [&conversation]);
}

/// An in-memory record of all messages and changes.
#[derive(Default)]
struct ReferenceModel {
    send_dedup: BTreeMap<(ConversationId, DeviceId, MessageId), SendDedupRecord>,
    change_dedup: BTreeMap<(ConversationId, DeviceId, MessageId), ChangeDedupRecord>,
    messages: BTreeMap<(ConversationId, Seq), Arc<Message>>,
    patches: BTreeMap<(ConversationId, Seq), MessagePatch>,
    reactions: BTreeMap<(ConversationId, ChangeNumber), Seq>,
    expired: BTreeMap<ConversationId, Seq>,
    departures: BTreeMap<ConversationId, BTreeMap<UserId, chat::Departure>>,
}

impl ReferenceModel {
    /// Returns the messages up to `up_to` that have not expired yet.
    fn expiring(&self, id: ConversationId, up_to: Seq) -> Vec<MessageWithPatch> {
        let from = self.expired.get(&id).map_or(Seq(1), |expired| expired.next());
        let due = self.messages.range((id, from)..=(id, up_to.max(from)));
        let subject =
            |((id, seq), message): (&(ConversationId, Seq), &Arc<Message>)| MessageWithPatch {
                message: Arc::clone(message),
                patch: self.patches.get(&(*id, *seq)).cloned().unwrap_or_default(),
            };
        due.map(subject).filter(|one| one.message.seq <= up_to).collect()
    }

    fn prefetch(&self, id: ConversationId, command: &chat::Command) -> PrefetchedRows {
        let departures = self.departures.get(&id).cloned().unwrap_or_default();
        let mut prefetched = PrefetchedRows { departures, ..PrefetchedRows::default() };
        match command {
            chat::Command::Send(send) => {
                let key = (id, send.device, send.message_id.clone());
                prefetched.prior_send = self.send_dedup.get(&key).map(|record| {
                    let has_content =
                        self.messages.get(&(id, record.seq)).is_some_and(|it| it.erased.is_none());
                    SendDedupRecord { digest: record.digest.filter(|_| has_content), ..*record }
                });
            }
            chat::Command::Change(change) => {
                let key = (id, change.device, change.change_id.clone());
                prefetched.prior_change = self.change_dedup.get(&key).copied();
                let patch = self.patches.get(&(id, change.seq)).cloned().unwrap_or_default();
                // The earlier change with this id may be a reaction whose text is no longer stored.
                // The two texts then cannot be compared, so any reaction to the same message counts
                // as a repeat of the earlier one.
                if let Some(prior) = &mut prefetched.prior_change
                    && matches!(change.op, MessageOp::React(_))
                    && self.reactions.get(&(id, prior.number)) == Some(&change.seq)
                    && !patch.change_numbers().contains(&prior.number)
                {
                    prior.digest = chat::Digest::from_op(change.seq, &change.op);
                }
                let message = self.messages.get(&(id, change.seq)).cloned();
                prefetched.target = message.map(|message| MessageWithPatch { message, patch });
            }
            chat::Command::Expire { up_to, .. } => prefetched.expiring = self.expiring(id, *up_to),
            _ => {}
        }
        prefetched
    }

    fn record(&mut self, id: ConversationId, command: &chat::Command, applied: &ApplyResult) {
        self.departures.entry(id).or_default().extend(applied.writes.departures.clone());
        if let (Some(message), Some(dedup_record)) = (&applied.writes.message, applied.writes.dedup)
        {
            let key = (id, message.device, message.message_id.clone());
            self.send_dedup.insert(key, dedup_record);
            self.messages.insert((id, message.seq), Arc::clone(message));
        }
        if let Some(expired) = &applied.writes.expired {
            self.expired.insert(id, expired.up_to);
            for seq in &expired.removed {
                self.messages.remove(&(id, *seq));
                self.patches.remove(&(id, *seq));
            }
        }
        let (chat::Command::Change(change), Some(recorded)) = (command, &applied.writes.change)
        else {
            return;
        };
        if let MessageOp::React(_) = change.op {
            self.reactions.insert((id, recorded.change.number), change.seq);
        }
        let dedup_record =
            recorded.dedup.expect("a change of a message has a deduplication record");
        self.change_dedup.insert((id, change.device, change.change_id.clone()), dedup_record);
        self.patches.extend(recorded.patch.clone().map(|patch| ((id, change.seq), patch)));
        self.messages
            .extend(recorded.erased_message.clone().map(|message| ((id, change.seq), message)));
    }
}

#[test]
fn outcomes_are_returned_only_when_requested() {
    let mut shard = TestShard::new();
    let mut unwanted = committed(0, entry(1000, &[send_direct("alice", "bob", 1, "m1", None)]));
    unwanted.wants_outcomes = false;
    let wanted = committed(1, entry(1000, &[send_direct("alice", "bob", 1, "m2", None)]));
    let outcomes = shard.machine.apply(vec![unwanted, wanted]).expect("storage does not fail");
    assert_eq!((outcomes[0].len(), outcomes[1].len()), (0, 1));
}

#[test]
fn blank_and_membership_entries_advance_the_applied_state() {
    let mut shard = TestShard::new();
    let mut blank = committed(0, Bytes::new());
    blank.payload = CommittedPayload::Blank;
    let mut membership = committed(1, Bytes::new());
    membership.payload = CommittedPayload::Membership(Bytes::from_static(b"new"));
    membership.applied_membership = Bytes::from_static(b"new");
    shard.machine.apply(vec![blank, membership]).expect("storage does not fail");
    let applied = shard.reopen().machine.applied_state().expect("the applied state is available");
    assert_eq!(applied.position.map(|at| at.index), Some(1));
    assert_eq!(applied.membership, "new");
}

#[test]
fn gap_in_the_log_is_fatal() {
    let mut shard = TestShard::new();
    shard.run(&[]);
    assert!(shard.machine.apply(vec![committed(2, entry(1000, &[]))]).is_err());
    assert!(
        shard.machine.apply(vec![committed(0, entry(1000, &[]))]).is_err(),
        "a repeated index is fatal too"
    );
}

#[test]
fn undecodable_committed_command_is_fatal() {
    for bytes in [&b"\xff\xff"[..], b""] {
        let entry = proto::encode_entry(1000, &[Bytes::from_static(bytes)]);
        let mut shard = TestShard::new();
        let before = shard.rows();
        assert!(shard.apply(&[entry]).is_err(), "{bytes:?}");
        assert_eq!(shard.rows(), before, "nothing was written");
    }
}

#[test]
fn command_for_unowned_slot_returns_moved_and_writes_nothing() {
    let tables: Arc<dyn Tables> = Arc::new(MemoryTables::new());
    let slot = direct("alice", "bob").slot();
    assert_ne!(slot, user("alice").slot(), "the test needs names in different slots");
    let mut shard = TestShard::open(Arc::clone(&tables));
    let listener = Arc::new(RecordingListener::default());
    let outbox = Outbox::new(GROUP, Arc::clone(&tables), Router::new(Arc::new(StoppedRoute)));
    let owners = SlotOwners::default();
    shard.machine =
        ShardStateMachine::open(GROUP, slot..slot + 1, tables, listener, outbox.handle(), owners)
            .expect("no error");
    let responses = shard.run_raw(&[
        send_direct("alice", "bob", 1, "m1", None),
        send_direct("alice", "carol", 1, "m1", None),
        register("alice"),
    ]);
    assert!(matches!(responses[0], CommandResponse::Outcome(Outcome::Accepted(_))));
    assert_eq!(responses[1..], [CommandResponse::Moved, CommandResponse::Moved]);
    let owned = proto::keys::slot_range(slot, slot + 1);
    let is_owned = |key: &Bytes| owned.contains(key) || proto::keys::reserved_range().contains(key);
    assert!(shard.rows().iter().all(|(key, _)| is_owned(key)), "nothing was written elsewhere");
}

/// Generates a role change, the removal of a deleted user, or a step of deleting the channel.
fn channel_command(generator: &CommandGenerator) -> Command {
    let by = user(generator.name());
    let member = user(generator.name());
    let roles = [chat::Role::Member, chat::Role::Admin, chat::Role::Owner];
    let command = match generator.below(40) {
        0 => chat::Command::DeleteGroup { by },
        1 => chat::Command::Cleanup(chat::CleanupCommand::LeaveChannel { user: by }),
        2..8 => chat::Command::Cleanup(chat::CleanupCommand::PurgeMembers {
            members: [by, member].into(),
        }),
        number => chat::Command::SetRole { by, member, role: roles[number as usize % 3] },
    };
    Command::Conversation { id: team(), command }
}

#[test]
fn channels_are_independent_of_batching_and_restarts() {
    for seed in 0..20 {
        let generator = CommandGenerator::new(seed);
        let posting = [chat::Posting::Admins, chat::Posting::Members][seed as usize % 2];
        let mut entries = vec![entry(1000, &[create_channel_with(posting, &NAMES[..4])])];
        entries.extend((0..100).map(|number| {
            let commands = [generator.command(), channel_command(&generator), generator.command()];
            entry(1000 + 50 * number, &commands)
        }));
        let one_batch = replay(&entries, &generator, u64::MAX, |shard| shard);
        assert_eq!(replay(&entries, &generator, 2, TestShard::reopen), one_batch, "seed {seed}");
    }
}
