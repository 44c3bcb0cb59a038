//! Property tests of the core with a store, against a simple model of the cluster.
//!
//! They interleave sends, lost connections, lost responses and refusals with process crashes and
//! power losses before or after a commit.

use bytes::Bytes;
use chat::Seq;
use proptest::prelude::*;
use proto::frame::ServerFrame;

use super::*;
use crate::core::Confirmation;
use crate::store::{CommitMode, MemoryStore, Record, Store, StoreOwner};

/// The cluster's state of one conversation.
#[derive(Default)]
struct ClusterModel {
    log: Vec<frames::Message>,
    last_order: u64,
    /// The device's delivery cursor.
    confirmed: u64,
    /// For each order number, the id of the first message that the client sent with that number.
    orders: BTreeMap<u64, String>,
    /// The ids of the messages that are permanently refused.
    refused: BTreeSet<String>,
}

impl ClusterModel {
    fn append(&mut self, device: u64, id: &str, order: u64) -> u64 {
        let seq = self.log.len() as u64 + 1;
        let before = self.log.last().map(|message| message.chain.clone()).unwrap_or_default();
        let chain_input = format!("{}{id}", String::from_utf8_lossy(&before));
        let chain =
            chain_input.bytes().fold(17_u64, |sum, byte| sum.wrapping_mul(31) + u64::from(byte));
        let template = message(seq);
        self.log.push(frames::Message {
            device,
            order,
            message_id: id.into(),
            chain: Bytes::from(chain.to_string()),
            ..template
        });
        seq
    }

    fn apply(&mut self, send: &frames::Send) -> sent::Result {
        let stored = |seq, order, duplicate| {
            sent::Result::Stored(frames::Stored {
                seq,
                at_ms: 1,
                duplicate,
                order,
                contiguous: false,
            })
        };
        let problem = |code| sent::Result::Problem(proto::Problem::from_code(code).into());
        if self.refused.contains(&send.message_id) {
            return problem(ProblemCode::TooLarge);
        }
        let known = self.log.iter().find(|message| message.message_id == send.message_id);
        if let Some(known) = known {
            return if send.order == 0 || send.order == known.order {
                stored(known.seq, known.order, true)
            } else {
                problem(ProblemCode::Conflict)
            };
        }
        match send.order {
            0 => {}
            order if order <= self.last_order => return problem(ProblemCode::Conflict),
            order if order > self.last_order + 1 => return problem(ProblemCode::OutOfOrder),
            _ => {}
        }
        let last = self.log.iter().rfind(|message| message.device == 1);
        let last = last.map(|message| MessageId::parse(&message.message_id).expect("valid"));
        let last = last.map_or(0, |id| chat::Fingerprint::from_id(&id).0);
        if send.predecessor != Some(last) {
            let refusal =
                proto::Problem::from_code(ProblemCode::WrongPredecessor).with_expected(last);
            return sent::Result::Problem(refusal.into());
        }
        self.last_order += 1;
        let order = self.last_order;
        stored(self.append(1, &send.message_id, order), order, false)
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum CrashPoint {
    BeforeCommit,
    AfterCommit,
}

#[derive(Debug, Clone)]
enum Step {
    Enqueue,
    PeerSends,
    TakeItem,
    Advance(u64),
    Request(usize, ServerBehaviour),
    Respond(usize),
    Disconnect,
    Welcome,
    /// Crash during the next iteration. If the flag is set, power is lost too, so only durable
    /// commits survive.
    Crash(CrashPoint, bool),
}

#[derive(Debug, Clone, Copy)]
enum ServerBehaviour {
    Apply,
    RefuseTransiently,
    RefusePermanently,
    ApplyAndLoseOutcome,
}

fn step() -> impl Strategy<Value = Step> {
    let behaviour = prop_oneof![
        14 => Just(ServerBehaviour::Apply),
        2 => Just(ServerBehaviour::RefuseTransiently),
        1 => Just(ServerBehaviour::RefusePermanently),
        2 => Just(ServerBehaviour::ApplyAndLoseOutcome),
    ];
    let crash = prop_oneof![Just(CrashPoint::BeforeCommit), Just(CrashPoint::AfterCommit)];
    prop_oneof![
        6 => Just(Step::Enqueue),
        3 => Just(Step::PeerSends),
        4 => Just(Step::TakeItem),
        3 => (1..120_u64).prop_map(Step::Advance),
        12 => (0..4_usize, behaviour).prop_map(|(conn, behaviour)| Step::Request(conn, behaviour)),
        10 => (0..3_usize).prop_map(Step::Respond),
        1 => Just(Step::Disconnect),
        4 => Just(Step::Welcome),
        2 => (crash, any::<bool>()).prop_map(|(crash, power_loss)| Step::Crash(crash, power_loss)),
    ]
}

/// One device across several runs.
struct Simulation<'a> {
    harness: Harness,
    cluster: ClusterModel,
    store: Box<dyn Store>,
    /// Reopens the store after a crash or, if the flag is set, a power loss.
    reopen: &'a dyn Fn(Box<dyn Store>, bool) -> Box<dyn Store>,
    /// Called after every durable commit.
    on_durable: &'a dyn Fn(),
    pending_crash: Option<(CrashPoint, bool)>,
    run: u64,
    requests: BTreeMap<(u64, ConnectionId), VecDeque<frames::Send>>,
    responses: VecDeque<(u64, ConnectionId, frames::Send, sent::Result)>,
    active: Option<ConnectionId>,
    enqueued: u64,
    /// The messages that were reported to the application as enqueued.
    acknowledged: BTreeSet<String>,
    refused: BTreeSet<String>,
    /// The seqs that the application processed, per run.
    processed: Vec<Vec<u64>>,
    received_records: Vec<Record>,
}

fn owner() -> StoreOwner {
    StoreOwner { user: alice().user, device: alice().device }
}

impl<'a> Simulation<'a> {
    fn new(
        mut store: Box<dyn Store>,
        reopen: &'a dyn Fn(Box<dyn Store>, bool) -> Box<dyn Store>,
        on_durable: &'a dyn Fn(),
    ) -> Simulation<'a> {
        let state = store.load(&owner()).expect("the store belongs to this device");
        let mut harness = Harness::new(3);
        harness.core.restore(state);
        Simulation {
            harness,
            cluster: ClusterModel::default(),
            store,
            reopen,
            on_durable,
            pending_crash: None,
            run: 0,
            requests: BTreeMap::new(),
            responses: VecDeque::new(),
            active: None,
            enqueued: 0,
            acknowledged: BTreeSet::new(),
            refused: BTreeSet::new(),
            processed: vec![Vec::new()],
            received_records: Vec::new(),
        }
    }

    /// Ends an iteration: commits the records, then performs the actions. Returns false if the
    /// client crashed.
    fn commit_and_act(&mut self) -> bool {
        let crash = self.pending_crash.take();
        if matches!(crash, Some((CrashPoint::BeforeCommit, _))) {
            return self.restart(crash);
        }
        loop {
            for item in self.harness.core.unrecorded_incoming() {
                if let ClientEvent::DeliveryStatus { conversation, delivered, read, unreadable } =
                    item
                {
                    let conversation = *conversation;
                    let delivered = *delivered;
                    let read = *read;
                    self.received_records.push(Record::DeliveryStatus {
                        conversation,
                        delivered,
                        read,
                        unreadable: unreadable.clone(),
                    });
                }
            }
            let (records, needs_sync) = self.harness.core.take_records();
            let mut all = std::mem::take(&mut self.received_records);
            all.extend(records);
            let durability = if needs_sync { CommitMode::Durable } else { CommitMode::Buffered };
            let contradicted = self.store.commit(&all, durability).expect("the store is writable");
            if needs_sync {
                (self.on_durable)();
            }
            if contradicted.is_empty() {
                break;
            }
            for conversation in contradicted {
                self.harness.core.on_contradiction(self.harness.now, conversation);
            }
        }
        if crash.is_some() {
            return self.restart(crash);
        }
        let heads = self.store.chain_heads().expect("the store is readable");
        let mut wants_heads = false;
        self.harness.drain_actions_with_store(&mut wants_heads);
        if wants_heads {
            self.harness.core.on_heads(self.harness.now, heads);
            return self.commit_and_act();
        }
        self.process_output();
        true
    }

    fn restart(&mut self, crash: Option<(CrashPoint, bool)>) -> bool {
        let store = std::mem::replace(&mut self.store, Box::new(MemoryStore::new()));
        self.store = (self.reopen)(store, crash.is_some_and(|(_, power_loss)| power_loss));
        let now = self.harness.now;
        let state = self.store.load(&owner()).expect("the store belongs to this device");
        let mut harness = Harness::new(3);
        harness.now = now;
        harness.ticket = state.last_ticket;
        harness.core.restore(state);
        self.harness = harness;
        self.received_records.clear();
        self.active = None;
        self.run += 1;
        self.processed.push(Vec::new());
        false
    }

    /// Handles all frames that the core wrote, and notes refused sends.
    fn process_output(&mut self) {
        let written: Vec<_> = std::mem::take(&mut self.harness.written).into_iter().collect();
        for (conn, frames) in written {
            for frame in frames {
                self.on_client_frame(conn, frame);
            }
        }
        for (ticket, result) in std::mem::take(&mut self.harness.sent) {
            if let Err(SendError::Refused(_)) = result {
                self.refused.insert(format!("m{ticket:04}"));
            }
        }
    }

    fn on_client_frame(&mut self, conn: ConnectionId, frame: ClientFrame) {
        match frame {
            ClientFrame::Send(send) => {
                let mut stored = self.store.pending().expect("the store is readable").into_iter();
                let stored =
                    stored.find(|stored| stored.request.message_id.as_str() == send.message_id);
                let stored = stored.expect("a written message is in the stored outbox");
                let order = stored.request.order.map_or(0, |order| order.0);
                assert_eq!(order, send.order, "the written order number is the stored one");
                if send.order > 0 && self.cluster.refused.is_empty() {
                    let id = self
                        .cluster
                        .orders
                        .entry(send.order)
                        .or_insert_with(|| send.message_id.clone());
                    assert_eq!(*id, send.message_id, "order {} is used once", send.order);
                }
                self.requests.entry((self.run, conn)).or_default().push_back(send);
            }
            ClientFrame::Confirm(confirm) => {
                let page = self.store.history(with_bob(), Some(Seq(confirm.seq + 1)), 10_000);
                let page = page.expect("the store is readable");
                let from_peer = self.cluster.log.iter().filter(|message| message.device != 1);
                for expected in from_peer.filter(|message| message.seq <= confirm.seq) {
                    let is_same = |stored: &frames::Message| {
                        (stored.seq, &stored.chain) == (expected.seq, &expected.chain)
                    };
                    let is_stored = page.messages.iter().any(is_same);
                    assert!(is_stored, "confirmed up to {} without {}", confirm.seq, expected.seq);
                }
                self.cluster.confirmed = self.cluster.confirmed.max(confirm.seq);
                if self.active == Some(conn) {
                    let tag = confirm.tag;
                    let delivered = self.cluster.confirmed;
                    let conversation = confirm.conversation;
                    let confirmed =
                        frames::Confirmed { tag, conversation, delivered, ..Default::default() };
                    self.receive(conn, ServerFrame::Confirmed(confirmed));
                }
            }
            ClientFrame::ReadHistory(read) if self.active == Some(conn) => {
                let wanted = |m: &&frames::Message| {
                    m.seq > read.after && (read.before == 0 || m.seq < read.before)
                };
                let mut messages: Vec<_> =
                    self.cluster.log.iter().filter(wanted).cloned().collect();
                let limit = read.limit as usize;
                match read.before {
                    0 => messages.truncate(limit),
                    _ => drop(messages.drain(..messages.len().saturating_sub(limit))),
                }
                let page = frames::HistoryPage {
                    tag: read.tag,
                    messages,
                    last_seq: self.cluster.log.len() as u64,
                    conversation: Bytes::copy_from_slice(with_bob().as_bytes()),
                    ..Default::default()
                };
                self.receive(conn, ServerFrame::HistoryPage(page));
            }
            _ => {}
        }
    }

    fn receive(&mut self, conn: ConnectionId, frame: ServerFrame) -> bool {
        let to_record = |message: &frames::Message| Record::Message(Box::new(message.clone()));
        match &frame {
            ServerFrame::Deliver(deliver) => {
                self.received_records.extend(deliver.messages.iter().map(to_record))
            }
            ServerFrame::HistoryPage(page) => {
                self.received_records.extend(page.messages.iter().map(to_record))
            }
            _ => {}
        }
        self.harness.core.on_frame(self.harness.now, conn, frame);
        self.commit_and_act()
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Enqueue => self.enqueue(),
            Step::PeerSends => {
                let id = format!("b{}", self.cluster.log.len() + 1);
                self.cluster.append(2, &id, 0);
                let message = self.cluster.log.last().expect("just appended").clone();
                if let Some(conn) = self.active {
                    self.deliver(conn, vec![message]);
                }
            }
            Step::TakeItem => self.take_item(),
            Step::Advance(millis) => {
                self.harness.now += ms(millis);
                self.harness.core.tick(self.harness.now);
                self.commit_and_act();
            }
            Step::Request(at, behaviour) => self.process_request(at, behaviour),
            Step::Respond(at) => self.respond(at),
            Step::Disconnect => {
                if let Some(conn) = self.active.take() {
                    self.harness.core.on_connection_lost(self.harness.now, conn, "lost".into());
                    self.commit_and_act();
                }
            }
            Step::Welcome => self.welcome(false),
            Step::Crash(crash, power_loss) => self.pending_crash = Some((crash, power_loss)),
        }
    }

    fn enqueue(&mut self) {
        self.enqueued = self.harness.ticket + 1;
        self.harness.ticket += 1;
        let id = format!("m{:04}", self.enqueued);
        let request = SendRequest {
            tag: 0,
            to: SendTarget::Receiver(bob()),
            order: None,
            predecessor: None,
            message_id: MessageId::parse(&id).expect("valid"),
            body: Body { text: id.clone(), ..Body::default() },
        };
        assert!(self.harness.core.send(self.harness.now, self.enqueued, with_bob(), request));
        if self.commit_and_act() {
            self.acknowledged.insert(id);
        }
    }

    fn deliver(&mut self, conn: ConnectionId, messages: Vec<frames::Message>) -> bool {
        let deliver = frames::Deliver { messages, catching_up: false };
        self.receive(conn, ServerFrame::Deliver(deliver))
    }

    fn take_item(&mut self) {
        let Some(ClientEvent::Message(message)) = self.harness.core.poll_incoming() else { return };
        self.processed.last_mut().expect("at least one run").push(message.seq);
        let reached = Confirmation { seq: Seq(message.seq), read: false };
        self.harness.core.confirm(self.harness.now, None, with_bob(), reached);
        self.commit_and_act();
    }

    fn process_request(&mut self, at: usize, behaviour: ServerBehaviour) {
        let queues: Vec<_> =
            self.requests.iter_mut().filter(|(_, queue)| !queue.is_empty()).collect();
        let count = queues.len().max(1);
        let Some((from, queue)) = queues.into_iter().nth(at % count) else { return };
        let (run, conn) = *from;
        let send = queue.pop_front().expect("not empty");
        // Set no retry delay in the problem, so that only the client's own backoff applies.
        let problem = |code| {
            let problem = proto::Problem::from_code(code);
            sent::Result::Problem(frames::Problem { retry_after_ms: 0, ..problem.into() })
        };
        let known = self.cluster.log.iter().any(|message| message.message_id == send.message_id);
        let previous_len = self.cluster.log.len();
        let result = match behaviour {
            ServerBehaviour::RefuseTransiently => problem(ProblemCode::Overloaded),
            ServerBehaviour::RefusePermanently if !known => {
                self.cluster.refused.insert(send.message_id.clone());
                problem(ProblemCode::TooLarge)
            }
            ServerBehaviour::Apply | ServerBehaviour::RefusePermanently => {
                self.cluster.apply(&send)
            }
            ServerBehaviour::ApplyAndLoseOutcome => {
                self.cluster.apply(&send);
                problem(ProblemCode::UnknownOutcome)
            }
        };
        self.responses.push_back((run, conn, send, result));
        // The send may have arrived over an earlier connection, which is no longer the active one.
        // The node then delivers the stored message on the active connection, like any other
        // message.
        let elsewhere = run != self.run || self.active != Some(conn);
        if let (Some(active), true, [new]) =
            (self.active, elsewhere, &self.cluster.log[previous_len..])
        {
            let new = new.clone();
            self.deliver(active, vec![new]);
        }
    }

    fn respond(&mut self, at: usize) {
        let at = at.min(self.responses.len().saturating_sub(1));
        let Some((run, conn, send, result)) = self.responses.remove(at) else { return };
        if run != self.run {
            return;
        }
        let sent = frames::Sent {
            tag: send.tag,
            conversation: Bytes::copy_from_slice(with_bob().as_bytes()),
            message_id: send.message_id.clone(),
            result: Some(result),
        };
        self.receive(conn, ServerFrame::Sent(sent));
    }

    /// Establishes the next dialled connection and delivers all unconfirmed messages on it.
    fn welcome(&mut self, reset: bool) {
        let Some((id, _)) = self.harness.dialled.pop_front() else {
            return;
        };
        if self.harness.closed.contains(&id) || !self.harness.core.on_dialled(self.harness.now, id)
        {
            return;
        }
        self.active = Some(id);
        if !self.commit_and_act() {
            return;
        }
        let welcome = frames::Welcome { node: 1, reset, resume: "r".into(), ..Default::default() };
        if !self.receive(id, ServerFrame::Welcome(welcome)) {
            return;
        }
        let confirmed = self.cluster.confirmed;
        let missed: Vec<_> =
            self.cluster.log.iter().filter(|m| m.seq > confirmed).cloned().collect();
        if !missed.is_empty() {
            self.deliver(id, missed);
        }
    }

    /// Runs without faults until all messages are sent and confirmed.
    fn quiesce(&mut self) {
        self.pending_crash = None;
        for _ in 0..10_000 {
            let pending = self.store.pending().expect("the store is readable");
            let from_peer = self.cluster.log.iter().rfind(|message| message.device != 1);
            let from_peer = from_peer.map_or(0, |message| message.seq);
            if pending.is_empty() && self.cluster.confirmed >= from_peer {
                return;
            }
            self.step(Step::Welcome);
            for _ in 0..4 {
                self.step(Step::Request(0, ServerBehaviour::Apply));
                self.step(Step::Respond(0));
                self.step(Step::TakeItem);
            }
            self.step(Step::Advance(5));
        }
        panic!("sends are still pending: {:?}", self.store.pending());
    }

    /// Checks the invariants at the end of a test.
    fn check_invariants(&mut self) {
        let own = |message: &&frames::Message| message.device == 1;
        let stored: Vec<_> =
            self.cluster.log.iter().filter(own).map(|m| m.message_id.clone()).collect();
        let mut sorted = stored.clone();
        sorted.sort();
        sorted.dedup();
        assert_eq!(stored, sorted, "each message is stored once, in send order");
        let refusals = self.store.refusals().expect("the store is readable").into_iter();
        self.refused
            .extend(refusals.map(|local| local.message.request.message_id.as_str().to_owned()));
        for id in &self.acknowledged {
            let is_stored = stored.contains(id);
            assert!(
                is_stored != self.refused.contains(id),
                "{id} is either stored or reported as refused"
            );
        }
        // The peer's messages were all processed in order, and repeated only after a restart.
        let from_peer = self.cluster.log.iter().filter(|message| message.device != 1);
        let from_peer: Vec<u64> = from_peer.map(|message| message.seq).collect();
        let index_of =
            |seq: &u64| from_peer.iter().position(|at| at == seq).expect("the peer sent it");
        let mut next = 0;
        for run in &self.processed {
            let indexes: Vec<usize> = run.iter().map(index_of).collect();
            assert!(
                indexes.windows(2).all(|pair| pair[0] + 1 == pair[1]),
                "consecutive within a run: {run:?}"
            );
            if let (Some(first), Some(last)) = (indexes.first(), indexes.last()) {
                assert!(*first <= next, "no message is skipped between runs");
                next = next.max(last + 1);
            }
        }
        assert_eq!(next, from_peer.len(), "every message was delivered");
        let page = self.store.history(with_bob(), None, 10_000).expect("the store is readable");
        let seq_and_id = |message: &frames::Message| (message.seq, message.message_id.clone());
        let local: Vec<_> = page.messages.iter().map(seq_and_id).collect();
        assert_eq!(
            local,
            self.cluster.log.iter().map(seq_and_id).collect::<Vec<_>>(),
            "the local history is complete"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(384))]

    #[test]
    fn enqueued_messages_are_stored_once_and_in_order_across_crashes(
        steps in proptest::collection::vec(step(), 0..250),
    ) {
        let memory = MemoryStore::new();
        let durable = std::cell::RefCell::new(memory.deep_copy());
        let on_durable = || *durable.borrow_mut() = memory.deep_copy();
        let reopen = |store: Box<dyn Store>, power_loss: bool| -> Box<dyn Store> {
            if power_loss {
                memory.restore_from(&durable.borrow());
            }
            store
        };
        let mut sim = Simulation::new(Box::new(memory.clone()), &reopen, &on_durable);
        for step in steps {
            sim.step(step);
        }
        sim.quiesce();
        sim.check_invariants();
    }
}

#[cfg(feature = "sqlite")]
proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn invariants_hold_across_crashes_with_sqlite(steps in proptest::collection::vec(step(), 0..120)) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("device.db");
        let open = || Box::new(crate::store::SqliteStore::open(&path).expect("the store opens"));
        let reopen = |store: Box<dyn Store>, _: bool| -> Box<dyn Store> {
            drop(store);
            open()
        };
        let mut sim = Simulation::new(open(), &reopen, &|| {});
        for step in steps {
            sim.step(step);
        }
        sim.quiesce();
        sim.check_invariants();
    }
}

fn memory_simulation() -> Simulation<'static> {
    Simulation::new(Box::new(MemoryStore::new()), &|store, _| store, &|| {})
}

#[test]
fn rewritten_history_is_refetched_before_anything_is_confirmed() {
    let mut sim = memory_simulation();
    sim.step(Step::Welcome);
    for _ in 0..10 {
        sim.step(Step::PeerSends);
    }
    sim.quiesce();
    assert_eq!(sim.cluster.confirmed, 10);
    // One more message is processed but not confirmed yet.
    sim.step(Step::PeerSends);
    sim.step(Step::TakeItem);
    assert_eq!(sim.cluster.confirmed, 10);
    // The cluster loses three messages and reuses their seqs.
    sim.cluster.log.truncate(8);
    sim.cluster.confirmed = 8;
    for at in 9..=12 {
        sim.cluster.append(2, &format!("c{at}"), 0);
    }
    sim.step(Step::Disconnect);
    sim.step(Step::Advance(2_000));
    sim.processed.push(Vec::new());
    sim.welcome(true);
    let mut rewritten = 0;
    for _ in 0..20 {
        match sim.harness.core.poll_incoming() {
            Some(ClientEvent::HistoryRewritten { conversation }) => {
                assert_eq!(conversation, with_bob());
                rewritten += 1;
            }
            Some(ClientEvent::Message(message)) => {
                assert!(rewritten > 0, "the rewrite is reported before any new message");
                sim.processed.last_mut().expect("at least one run").push(message.seq);
                let reached = Confirmation { seq: Seq(message.seq), read: false };
                sim.harness.core.confirm(sim.harness.now, None, with_bob(), reached);
                sim.commit_and_act();
            }
            _ => {}
        }
        sim.step(Step::Advance(100));
        sim.welcome(false);
    }
    assert_eq!(rewritten, 1);
    assert_eq!(sim.processed.last().expect("at least one run"), &[9, 10, 11, 12]);
    assert_eq!(sim.cluster.confirmed, 12);
    let page = sim.store.history(with_bob(), None, 100).expect("the store is readable");
    let ids: Vec<_> = page.messages.iter().map(|message| message.message_id.as_str()).collect();
    assert_eq!(ids, ["b1", "b2", "b3", "b4", "b5", "b6", "b7", "b8", "c9", "c10", "c11", "c12"]);
}

#[test]
fn permanent_refusal_is_committed_durably() {
    let commits = std::cell::Cell::new(0);
    let on_durable = || commits.set(commits.get() + 1);
    let reopen = |store: Box<dyn Store>, _: bool| store;
    let mut sim = Simulation::new(Box::new(MemoryStore::new()), &reopen, &on_durable);
    for step in [Step::Enqueue, Step::Welcome, Step::Request(0, ServerBehaviour::RefusePermanently)]
    {
        sim.step(step);
    }
    let before = commits.get();
    sim.step(Step::Respond(0));
    assert_eq!((commits.get(), sim.refused.len()), (before + 1, 1));
    assert_eq!(sim.store.refusals().expect("the store is readable").len(), 1);
}

/// Builds a queue in which the first message has no order number, but the second has one. This
/// happens when a late response tells the client the next order number.
///
/// A retry of the first message would then need a number below that of the second message, but no
/// such number is available.
fn unnumbered_before_numbered() -> Simulation<'static> {
    let mut sim = memory_simulation();
    for _ in 0..5 {
        sim.step(Step::Enqueue);
    }
    for step in [
        Step::Welcome,
        Step::Request(0, ServerBehaviour::Apply),
        Step::Respond(0),
        // Messages 2 to 5 are in flight. The last is refused permanently, which invalidates the
        // numbering.
        Step::Request(0, ServerBehaviour::ApplyAndLoseOutcome),
        Step::Request(0, ServerBehaviour::Apply),
        Step::Request(0, ServerBehaviour::RefuseTransiently),
        Step::Request(0, ServerBehaviour::RefusePermanently),
        Step::Respond(3),
        Step::Respond(0),
        Step::Advance(200),
        // Message 2 has been retried without a number. Only now does the response to message 3
        // arrive.
        Step::Respond(0),
        Step::Respond(0),
        Step::Advance(200),
    ] {
        sim.step(step);
    }
    let pending = sim.store.pending().expect("the store is readable");
    let orders: Vec<_> =
        pending.iter().map(|stored| stored.request.order.map(|order| order.0)).collect();
    assert_eq!(orders, [None, Some(4)]);
    sim
}

#[test]
fn message_ahead_of_a_numbered_one_stays_unnumbered() {
    for step in [
        Step::Request(0, ServerBehaviour::RefuseTransiently),
        Step::Disconnect,
        Step::Crash(CrashPoint::BeforeCommit, false),
        Step::Crash(CrashPoint::AfterCommit, true),
    ] {
        let mut sim = unnumbered_before_numbered();
        sim.step(step);
        sim.step(Step::Respond(0));
        sim.step(Step::Advance(200));
        sim.quiesce();
        sim.check_invariants();
        assert_eq!(sim.refused.len(), 1);
    }
}

#[test]
fn reset_with_unchanged_history_redelivers_nothing() {
    let mut sim = memory_simulation();
    sim.step(Step::Welcome);
    for _ in 0..10 {
        sim.step(Step::PeerSends);
    }
    sim.quiesce();
    sim.step(Step::Disconnect);
    sim.cluster.append(2, "b11", 0);
    sim.step(Step::Advance(2_000));
    sim.welcome(true);
    sim.quiesce();
    sim.check_invariants();
    assert_eq!(sim.processed, [(1..=11).collect::<Vec<_>>()]);
}

#[test]
fn full_outbox_rejects_new_messages_and_retains_queued_ones() {
    let mut sim = memory_simulation();
    for _ in 0..crate::core::limits::OUTBOX_MAX {
        sim.step(Step::Enqueue);
    }
    let request = sim.store.pending().expect("the store is readable")[0].request.clone();
    assert!(!sim.harness.core.send(sim.harness.now, 1_000_000, with_bob(), request));
    sim.commit_and_act();
    assert_eq!(sim.harness.sent.remove(&1_000_000), None, "collected");
    assert_eq!(sim.store.pending().expect("the store is readable").len(), sim.acknowledged.len());
}
