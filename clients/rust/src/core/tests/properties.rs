//! Property tests of sending and receiving under random faults.
//!
//! Connections die with requests and responses in flight, requests are applied after their
//! connection is gone, responses are reordered, and sends are refused transiently or lose their
//! outcome. Every message must be stored once and in order, and the results that the client reports
//! must be true.

use proptest::prelude::*;

use super::cluster::FakeCluster;
use super::*;

fn problem(code: ProblemCode) -> sent::Result {
    // Set no retry delay in the problem, so that only the client's own backoff applies.
    let problem = proto::Problem::from_code(code).with_retry_after(std::time::Duration::ZERO);
    sent::Result::Problem(problem.into())
}

/// One event of a test run.
#[derive(Debug, Clone)]
enum Step {
    Send,
    Advance(u64),
    /// The cluster handles the next request of a connection in the given way.
    Request(usize, ServerBehaviour),
    /// A pending response, not always the oldest, reaches the client.
    Respond(usize),
    Disconnect,
    Welcome,
    /// A new client without a store replaces the current one. The old client's requests stay in
    /// flight.
    Restart,
}

#[derive(Debug, Clone, Copy)]
enum ServerBehaviour {
    Apply,
    RefuseTransiently,
    ApplyAndLoseOutcome,
    DropAndLoseOutcome,
}

fn step() -> impl Strategy<Value = Step> {
    let behaviour = prop_oneof![
        12 => Just(ServerBehaviour::Apply),
        2 => Just(ServerBehaviour::RefuseTransiently),
        1 => Just(ServerBehaviour::ApplyAndLoseOutcome),
        1 => Just(ServerBehaviour::DropAndLoseOutcome),
    ];
    prop_oneof![
        6 => Just(Step::Send),
        3 => (1..120_u64).prop_map(Step::Advance),
        12 => (0..4_usize, behaviour).prop_map(|(conn, behaviour)| Step::Request(conn, behaviour)),
        10 => (0..3_usize).prop_map(Step::Respond),
        1 => Just(Step::Disconnect),
        4 => Just(Step::Welcome),
    ]
}

struct Simulation {
    harness: Harness,
    cluster: FakeCluster,
    /// Requests in flight. They include those of closed connections, because a node still applies a
    /// request that it has received.
    requests: BTreeMap<(u32, ConnectionId), VecDeque<frames::Send>>,
    restarts: u32,
    responses: VecDeque<(ConnectionId, frames::Send, sent::Result)>,
    active: Option<ConnectionId>,
    sends: u64,
}

impl Simulation {
    fn new(harness: Harness) -> Simulation {
        let cluster = FakeCluster::default();
        let requests = BTreeMap::new();
        Simulation {
            harness,
            cluster,
            requests,
            restarts: 0,
            responses: VecDeque::new(),
            active: None,
            sends: 0,
        }
    }

    fn collect_requests(&mut self) {
        let conns: Vec<ConnectionId> = self.harness.written.keys().copied().collect();
        for conn in conns {
            let sends = self.harness.take_sends(conn);
            self.requests.entry((self.restarts, conn)).or_default().extend(sends);
        }
        self.harness.incoming();
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Send => {
                self.sends += 1;
                let id = format!("m{:04}", self.sends);
                self.harness.send(&id);
            }
            Step::Advance(millis) => self.harness.advance(ms(millis)),
            Step::Request(conn, behaviour) => self.process_request(conn, behaviour),
            Step::Respond(at) => {
                let at = at.min(self.responses.len().saturating_sub(1));
                if let Some((conn, send, result)) = self.responses.remove(at) {
                    self.harness.reply(conn, &send, result);
                }
            }
            Step::Disconnect => {
                if let Some(conn) = self.active.take() {
                    self.harness.disconnect(conn);
                }
            }
            Step::Restart => {
                self.harness.restart();
                self.responses.clear();
                self.active = None;
                self.restarts += 1;
            }
            Step::Welcome => {
                let wanted = self.harness.dialled.front().map(|(id, _)| *id);
                let is_wanted = |id: &ConnectionId| !self.harness.closed.contains(id);
                match wanted.filter(is_wanted) {
                    Some(_) => self.active = Some(self.harness.welcome()),
                    None => drop(self.harness.dialled.pop_front()),
                }
            }
        }
        self.collect_requests();
    }

    fn process_request(&mut self, conn: usize, behaviour: ServerBehaviour) {
        let with_requests = self.requests.iter_mut().filter(|(_, queue)| !queue.is_empty());
        let queues: Vec<_> = with_requests.collect();
        let count = queues.len().max(1);
        let Some((conn, queue)) = queues.into_iter().nth(conn % count) else { return };
        let (restarts, conn) = *conn;
        let send = queue.pop_front().expect("not empty");
        let result = match behaviour {
            ServerBehaviour::Apply => self.cluster.apply(&send),
            ServerBehaviour::RefuseTransiently => problem(ProblemCode::Overloaded),
            ServerBehaviour::ApplyAndLoseOutcome => {
                self.cluster.apply(&send);
                problem(ProblemCode::UnknownOutcome)
            }
            ServerBehaviour::DropAndLoseOutcome => problem(ProblemCode::UnknownOutcome),
        };
        if restarts == self.restarts {
            self.responses.push_back((conn, send, result));
        }
    }

    /// Runs without faults until all sends have completed.
    fn quiesce(&mut self) {
        for _ in 0..10_000 {
            let in_flight = self.requests.values().any(|requests| !requests.is_empty());
            if self.harness.sent.len() as u64 == self.sends && !in_flight {
                return;
            }
            self.step(Step::Welcome);
            for _ in 0..4 {
                self.step(Step::Request(0, ServerBehaviour::Apply));
                self.step(Step::Respond(0));
            }
            self.step(Step::Advance(1));
        }
        panic!("sends are still pending: {:?}", self.harness.core);
    }

    /// Checks the cluster's log, and that the client's results agree with it.
    fn check_invariants(&self) -> Result<(), TestCaseError> {
        let stored = &self.cluster.stored;
        let mut sorted = stored.clone();
        sorted.sort();
        prop_assert_eq!(stored, &sorted, "messages are stored in send order");
        sorted.dedup();
        prop_assert_eq!(stored.len(), sorted.len(), "each message is stored once");
        for (ticket, result) in &self.harness.sent {
            let id = format!("m{ticket:04}");
            let index = stored.iter().position(|stored| *stored == id);
            match result {
                Ok(receipt) => {
                    prop_assert_eq!(Some(receipt.seq.0 as usize), index.map(|at| at + 1));
                    prop_assert_eq!(receipt.message_id.as_str(), &id);
                }
                Err(error) => {
                    let definite = error.certainty() == crate::Certainty::Definite;
                    prop_assert!(!(definite && index.is_some()), "{id} is stored: {error}");
                }
            }
        }
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn every_message_is_stored_once_and_in_order(steps in proptest::collection::vec(step(), 0..300)) {
        let mut sim = Simulation::new(Harness::new(3));
        for step in steps {
            sim.step(step);
        }
        sim.quiesce();
        sim.check_invariants()?;
        let failed = sim.harness.sent.iter().find(|(_, result)| result.is_err());
        prop_assert!(failed.is_none(), "a send failed although the faults stopped: {failed:?}");
    }

    #[test]
    fn no_send_of_an_earlier_run_is_stored_after_one_of_a_later_run(
        steps in proptest::collection::vec(prop_oneof![30 => step(), 1 => Just(Step::Restart)], 0..300),
    ) {
        let mut sim = Simulation::new(Harness::new(3));
        for step in steps {
            sim.step(step);
        }
        sim.quiesce();
        sim.check_invariants()?;
    }

    #[test]
    fn timed_out_message_is_never_overtaken(
        steps in proptest::collection::vec(step(), 0..300),
        timeout in 50..1000_u64,
    ) {
        let mut sim = Simulation::new(Harness::with_send_timeout(3, ms(timeout)));
        for step in steps {
            sim.step(step);
        }
        sim.quiesce();
        sim.check_invariants()?;
    }
}

/// Generates deliveries. Each is a starting seq, and a mask that says which of the messages from
/// that seq on arrive.
fn arrivals() -> impl Strategy<Value = Vec<(u64, Vec<bool>)>> {
    let run = (1..40_u64, proptest::collection::vec(proptest::bool::weighted(0.7), 1..12));
    proptest::collection::vec(run, 1..25)
}

proptest! {
    #[test]
    fn every_message_is_received_once_and_in_order(arrivals in arrivals(), losses in any::<u32>()) {
        let (mut harness, mut conn) = Harness::connected(2);
        let mut received = Vec::new();
        harness.receive(conn, resume_token());
        harness.receive(conn, deliver(&[1]));
        let mut highest = 1;
        for (at, (from, arrives)) in arrivals.iter().enumerate() {
            let seqs = (*from..).zip(arrives).filter(|(_, arrives)| **arrives).map(|(seq, _)| seq);
            let seqs: Vec<u64> = seqs.collect();
            highest = highest.max(seqs.last().copied().unwrap_or(1));
            harness.receive(conn, deliver(&seqs));
            if losses >> (at % 32) & 1 == 1 && at % 5 == 0 {
                harness.disconnect(conn);
                conn = harness.welcome();
                harness.receive(conn, resume_token());
            }
            harness.advance(ms(7));
            received.extend(harness.received());
        }
        // Answer every history request, a few messages at a time.
        for _ in 0..500 {
            harness.advance(ms(50));
            let queue = harness.written.remove(&conn).unwrap_or_default();
            for frame in queue {
                let ClientFrame::ReadHistory(read) = frame else { continue };
                prop_assert!(read.at_least <= highest, "only seqs that were seen are requested");
                let messages = (read.after + 1..=highest).take(3).map(message).collect();
                let page = frames::HistoryPage { tag: read.tag, messages, ..Default::default() };
                harness.receive(conn, ServerFrame::HistoryPage(page));
            }
            received.extend(harness.received());
        }
        prop_assert_eq!(received, (1..=highest).collect::<Vec<_>>());
    }
}
