//! Tests in which sends from an earlier run of the client reach the cluster after the client has
//! restarted.

use transport::connection::ATTEMPT_LIFETIME_MAX;

use super::cluster::FakeCluster;
use super::*;
use crate::store::{ConversationProgress, OutboxMessage, StoredState, empty_progress};

/// A client and a cluster; the test decides when a send arrives.
struct Scenario {
    harness: Harness,
    conn: ConnectionId,
    cluster: FakeCluster,
    /// Whether to remove from each send the field that names the device's previous message. The
    /// cluster can then check only the order numbers.
    unfenced: bool,
}

impl Scenario {
    /// Creates a scenario in which the message `m0` is already stored. The client therefore knows
    /// its next order number, and can number and pipeline its sends.
    fn new(unfenced: bool) -> Scenario {
        let (harness, conn) = Harness::connected(3);
        let mut scenario = Scenario { harness, conn, cluster: FakeCluster::default(), unfenced };
        scenario.harness.send("m0");
        scenario.answer_all();
        scenario
    }

    /// Makes the client send messages with these ids. Returns the resulting frames instead of
    /// passing them to the cluster, so that the test can deliver them later.
    fn delay(&mut self, ids: &[&str]) -> Vec<frames::Send> {
        for id in ids {
            self.harness.send(id);
        }
        self.harness.take_sends(self.conn)
    }

    fn arrive(&mut self, send: &frames::Send) -> sent::Result {
        let predecessor = send.predecessor.filter(|_| !self.unfenced);
        self.cluster.apply(&frames::Send { predecessor, ..send.clone() })
    }

    /// Answers every send until the client writes no more; returns how many there were.
    fn answer_all(&mut self) -> usize {
        let mut attempts = 0;
        loop {
            let sends = self.harness.take_sends(self.conn);
            if sends.is_empty() {
                return attempts;
            }
            attempts += sends.len();
            assert!(attempts < 100, "the client makes progress");
            for send in sends {
                let result = self.arrive(&send);
                self.harness.reply(self.conn, &send, result);
            }
        }
    }

    fn restart(&mut self, state: Option<StoredState>) {
        self.harness.restart();
        if let Some(state) = state {
            self.harness.core.restore(state);
        }
        self.conn = self.harness.welcome();
    }
}

/// Restarts a client while four sends are in flight, and returns the ids of the messages that the
/// cluster stores in the end.
///
/// Of the four sends, `m1` reaches the cluster before the restart, and `m4` never does. `m2` and
/// `m3` reach it after `m5`, which is the first message of the restarted client.
///
/// If `unfenced` is set, the cluster ignores the predecessor that each send names.
fn stored_after_a_restart(unfenced: bool) -> Vec<String> {
    let mut scenario = Scenario::new(unfenced);
    let old = scenario.delay(&["m1", "m2", "m3", "m4"]);
    scenario.arrive(&old[0]);
    scenario.restart(None);
    scenario.harness.send("m5");
    scenario.answer_all();
    scenario.arrive(&old[1]);
    scenario.arrive(&old[2]);
    for id in ["m6", "m7", "m8"] {
        scenario.harness.send(id);
    }
    scenario.answer_all();
    scenario.cluster.stored
}

#[test]
fn order_numbers_alone_let_an_abandoned_send_displace_a_later_one() {
    assert_eq!(stored_after_a_restart(true), ["m0", "m1", "m5", "m3", "m7", "m8", "m6"]);
}

#[test]
fn an_abandoned_send_is_never_stored_after_a_later_one() {
    assert_eq!(stored_after_a_restart(false), ["m0", "m1", "m5", "m6", "m7", "m8"]);
}

#[test]
fn an_abandoned_send_without_a_number_is_fenced_too() {
    let mut scenario = Scenario::new(false);
    scenario.restart(None);
    let guess = scenario.delay(&["m1"]).remove(0);
    let refusal = scenario.arrive(&guess);
    scenario.harness.reply(scenario.conn, &guess, refusal);
    let old = scenario.harness.take_sends(scenario.conn);
    assert_eq!(ids_and_orders(&old), [("m1", 0)]);
    scenario.restart(None);
    scenario.harness.send("m2");
    scenario.answer_all();
    scenario.arrive(&old[0]);
    assert_eq!(scenario.cluster.stored, ["m0", "m2"]);
}

#[test]
fn abandoned_sends_that_arrive_first_are_stored_first() {
    let mut scenario = Scenario::new(false);
    let old = scenario.delay(&["m1", "m2"]);
    scenario.restart(None);
    let guess = scenario.delay(&["m3", "m4"]).remove(0);
    let refusal = scenario.arrive(&guess);
    scenario.arrive(&old[0]);
    scenario.arrive(&old[1]);
    scenario.harness.reply(scenario.conn, &guess, refusal);
    scenario.answer_all();
    assert_eq!(scenario.cluster.stored, ["m0", "m1", "m2", "m3", "m4"]);
}

/// Returns what a client's store holds after `m0` was acknowledged and the attempts in `unanswered`
/// got no response.
fn store_with(unanswered: &[frames::Send]) -> StoredState {
    let to_stored = |send: &frames::Send| {
        let request = SendRequest::try_from(send.clone()).expect("a valid send");
        let request = SendRequest { predecessor: None, ..request };
        OutboxMessage { ticket: 100 + send.order, conversation: with_bob(), request }
    };
    let next_order = Some(2 + unanswered.len() as u64);
    let numbering =
        ConversationProgress { next_order, highest_order: 1, ..empty_progress(with_bob()) };
    StoredState {
        outbox: unanswered.iter().map(to_stored).collect(),
        conversations: vec![numbering],
        ..StoredState::default()
    }
}

#[test]
fn with_a_store_unanswered_sends_are_stored_once_and_before_later_ones() {
    for arrived in 0..=3 {
        let mut scenario = Scenario::new(false);
        let old = scenario.delay(&["m1", "m2", "m3"]);
        for send in &old[..arrived] {
            scenario.arrive(send);
        }
        scenario.restart(Some(store_with(&old)));
        scenario.harness.send("m4");
        scenario.answer_all();
        for send in &old[arrived..] {
            scenario.arrive(send);
        }
        assert_eq!(scenario.cluster.stored, ["m0", "m1", "m2", "m3", "m4"]);
    }
}

#[test]
fn with_a_store_a_refused_send_is_never_stored_after_a_later_one() {
    let mut scenario = Scenario::new(false);
    let old = scenario.delay(&["m1", "m2"]);
    scenario.restart(Some(store_with(&old)));
    // The sender is removed from the conversation for a while, so the retries are refused.
    // Meanwhile, the node that received the old attempts is paused and has not forwarded them.
    let end = scenario.harness.now + ATTEMPT_LIFETIME_MAX + ms(5_000);
    while scenario.harness.now < end {
        for send in scenario.harness.take_sends(scenario.conn) {
            scenario.harness.reply_problem(scenario.conn, &send, ProblemCode::NotAMember);
        }
        scenario.harness.advance(ms(100));
    }
    assert!(matches!(scenario.harness.sent[&103], Err(SendError::Refused(_))));
    scenario.harness.send("m3");
    scenario.answer_all();
    scenario.arrive(&old[0]);
    scenario.arrive(&old[1]);
    assert_eq!(scenario.cluster.stored, ["m0", "m3"]);
}

#[test]
fn only_the_first_send_after_a_restart_is_repeated() {
    let mut scenario = Scenario::new(false);
    scenario.restart(None);
    for id in ["m1", "m2", "m3"] {
        scenario.harness.send(id);
    }
    assert_eq!(scenario.answer_all(), 4);
    // Even if acknowledgements arrive out of order, the client names the right predecessor in its
    // next send.
    let sends = scenario.delay(&["m4", "m5"]);
    let results = [scenario.arrive(&sends[0]), scenario.arrive(&sends[1])];
    scenario.harness.reply(scenario.conn, &sends[1], results[1].clone());
    scenario.harness.send("m6");
    assert_eq!(scenario.answer_all(), 1);
}
