//! Tests of sending: numbering, retries, timeouts, and exactly-once ordering.

use transport::connection::ATTEMPT_LIFETIME_MAX;

use super::*;
use crate::store::{OutboxMessage, StoredState};

/// Returns a harness whose client already knows its next order number, because the cluster has
/// stored a first message, `warm`, with order number 1.
fn with_numbering(nodes: u16) -> (Harness, ConnectionId) {
    let (mut harness, conn) = Harness::connected(nodes);
    harness.send("warm");
    let first = harness.take_sends(conn);
    harness.reply_stored(conn, &first[0], 1, 1);
    (harness, conn)
}

#[test]
fn first_send_is_unnumbered_and_establishes_the_numbering() {
    let (mut harness, conn) = Harness::connected(3);
    for id in ["a", "b", "c"] {
        harness.send(id);
    }
    let first = harness.take_sends(conn);
    assert_eq!(ids_and_orders(&first), [("a", 0)], "one at a time while the numbering is unknown");
    harness.reply_stored(conn, &first[0], 41, 17);
    assert_eq!(
        ids_and_orders(&harness.take_sends(conn)),
        [("b", 18), ("c", 19)],
        "the device had sent 17"
    );
    let receipt = harness.sent[&1].clone().expect("stored");
    assert_eq!((receipt.seq.0, receipt.order.0, receipt.message_id.as_str()), (41, 17, "a"));
}

#[test]
fn retries_after_reconnect_reuse_ids_and_order_numbers() {
    let (mut harness, conn) = with_numbering(3);
    let tickets = ["a", "b", "c"].map(|id| harness.send(id));
    let before = harness.take_sends(conn);
    assert_eq!(ids_and_orders(&before), [("a", 2), ("b", 3), ("c", 4)]);
    harness.reply_stored(conn, &before[0], 2, 2);
    harness.disconnect(conn);
    let next = harness.welcome();
    let retries = harness.take_sends(next);
    assert_eq!(
        ids_and_orders(&retries),
        [("b", 3), ("c", 4)],
        "an acknowledged send is not retried"
    );
    for (send, seq) in retries.iter().zip([3, 4]) {
        harness.reply_stored(next, send, seq, send.order);
    }
    let seqs = tickets.map(|ticket| harness.sent[&ticket].clone().expect("stored").seq.0);
    assert_eq!(seqs, [2, 3, 4]);
}

#[test]
fn duplicate_response_is_ignored() {
    let (mut harness, conn) = with_numbering(3);
    let ticket = harness.send("a");
    let send = harness.take_sends(conn).remove(0);
    harness.reply_stored(conn, &send, 2, 2);
    harness.reply_stored(conn, &send, 9, 9);
    harness.reply_problem(conn, &send, ProblemCode::NotAMember);
    assert_eq!(harness.sent[&ticket].clone().expect("stored").seq.0, 2);
    harness.send("b");
    assert_eq!(
        ids_and_orders(&harness.take_sends(conn)),
        [("b", 3)],
        "the second response did not change the numbering"
    );
}

#[test]
fn transient_refusal_blocks_later_messages() {
    let (mut harness, conn) = with_numbering(3);
    for id in ["a", "b", "c"] {
        harness.send(id);
    }
    let sends = harness.take_sends(conn);
    harness.reply_problem(conn, &sends[0], ProblemCode::Overloaded);
    harness.reply_problem(conn, &sends[1], ProblemCode::OutOfOrder);
    harness.reply_problem(conn, &sends[2], ProblemCode::OutOfOrder);
    harness.send("d");
    assert!(harness.take_sends(conn).is_empty(), "nothing is written ahead of the retry");
    harness.advance(ms(25));
    let retries = harness.take_sends(conn);
    assert_eq!(ids_and_orders(&retries), [("a", 2), ("b", 3), ("c", 4), ("d", 5)]);
}

#[test]
fn reordered_responses_give_the_same_result() {
    let (mut harness, conn) = with_numbering(3);
    for id in ["a", "b", "c"] {
        harness.send(id);
    }
    let sends = harness.take_sends(conn);
    harness.reply_problem(conn, &sends[2], ProblemCode::OutOfOrder);
    harness.reply_problem(conn, &sends[1], ProblemCode::OutOfOrder);
    assert!(harness.take_sends(conn).is_empty(), "they wait for the response to the first send");
    harness.reply_problem(conn, &sends[0], ProblemCode::Overloaded);
    harness.advance(ms(25));
    let retries = harness.take_sends(conn);
    assert_eq!(ids_and_orders(&retries), [("a", 2), ("b", 3), ("c", 4)]);
    for (send, seq) in retries.iter().zip([2, 3, 4]).rev() {
        harness.reply_stored(conn, send, seq, send.order);
    }
    assert!(harness.sent.values().all(Result::is_ok) && harness.sent.len() == 4);
}

#[test]
fn permanent_refusal_does_not_fail_later_messages() {
    let (mut harness, conn) = with_numbering(3);
    let tickets = ["a", "b", "c"].map(|id| harness.send(id));
    let sends = harness.take_sends(conn);
    harness.reply_problem(conn, &sends[0], ProblemCode::TooLarge);
    assert!(matches!(harness.sent[&tickets[0]], Err(SendError::Refused(_))));
    // Whatever the order of the responses, the message after the refused one is retried without a
    // number, and no later message overtakes it.
    harness.reply_problem(conn, &sends[2], ProblemCode::OutOfOrder);
    assert!(harness.take_sends(conn).is_empty());
    harness.reply_problem(conn, &sends[1], ProblemCode::OutOfOrder);
    let retries = harness.take_sends(conn);
    assert_eq!(ids_and_orders(&retries), [("b", 0)]);
    harness.reply_stored(conn, &retries[0], 2, 2);
    assert_eq!(ids_and_orders(&harness.take_sends(conn)), [("c", 3)]);
}

#[test]
fn order_conflict_is_retried_without_a_number() {
    let (mut harness, conn) = with_numbering(3);
    let ticket = harness.send("a");
    let send = harness.take_sends(conn).remove(0);
    harness.reply_problem(conn, &send, ProblemCode::Conflict);
    let retry = harness.take_sends(conn).remove(0);
    assert_eq!((retry.message_id.as_str(), retry.order), ("a", 0));
    harness.reply_problem(conn, &retry, ProblemCode::Conflict);
    assert!(
        matches!(harness.sent[&ticket], Err(SendError::Refused(_))),
        "the message id itself conflicts"
    );
}

#[test]
fn shared_device_sends_one_message_at_a_time() {
    let mut harness = Harness::with_config(3, |config| config.exclusive_sender = false);
    let conn = harness.welcome();
    let ids = ["a", "b", "c"];
    for id in ids {
        harness.send(id);
    }
    for (count, id) in (1..).zip(ids) {
        let sends = harness.take_sends(conn);
        assert_eq!(ids_and_orders(&sends), [(id, 0)], "its number would be a guess");
        // Another process has sent a message in between.
        harness.reply_stored(conn, &sends[0], count * 2, count * 2);
    }
    assert!(harness.sent.values().all(Result::is_ok) && harness.sent.len() == 3);
}

#[test]
fn timeout_error_depends_on_whether_the_message_was_written() {
    let (mut harness, conn) = with_numbering(1);
    let unanswered = harness.send("a");
    assert_eq!(harness.take_sends(conn).len(), 1);
    harness.advance(ms(31_000));
    assert_eq!(harness.sent[&unanswered], Err(SendError::Unknown), "the message was written");

    let mut harness = Harness::new(2);
    let unsent = harness.send("a");
    harness.advance(ms(31_000));
    assert_eq!(harness.sent[&unsent], Err(SendError::Unreachable), "the message was never written");
}

#[test]
fn timeout_reports_the_last_transient_refusal() {
    let (mut harness, conn) = with_numbering(1);
    let ticket = harness.send("a");
    for _ in 0..1_600 {
        for send in harness.take_sends(conn) {
            harness.reply_problem(conn, &send, ProblemCode::Unavailable);
        }
        harness.advance(ms(20));
    }
    let Err(SendError::Unavailable(problem)) = &harness.sent[&ticket] else {
        panic!("expected a definite failure: {:?}", harness.sent[&ticket]);
    };
    assert_eq!(problem.code, "unavailable");
}

#[test]
fn one_unknown_attempt_makes_the_result_unknown() {
    let (mut harness, conn) = with_numbering(1);
    let ticket = harness.send("a");
    let first = harness.take_sends(conn).remove(0);
    harness.reply_problem(conn, &first, ProblemCode::UnknownOutcome);
    for _ in 0..100 {
        harness.advance(ms(500));
        for send in harness.take_sends(conn) {
            harness.reply_problem(conn, &send, ProblemCode::Unavailable);
        }
    }
    assert_eq!(harness.sent[&ticket], Err(SendError::Unknown));
}

#[test]
fn full_outbox_rejects_sends() {
    let mut harness = Harness::new(1);
    for at in 0..4096 {
        harness.send(&format!("m{at}"));
    }
    assert!(harness.sent.is_empty());
    let one_more = harness.send("one more");
    assert_eq!(harness.sent[&one_more], Err(SendError::OutboxFull));
}

#[test]
fn pipeline_is_bounded() {
    let (mut harness, conn) = with_numbering(1);
    for at in 0..200 {
        harness.send(&format!("m{at}"));
    }
    let sends = harness.take_sends(conn);
    assert_eq!(sends.len(), 64);
    harness.reply_stored(conn, &sends[0], 2, 2);
    assert_eq!(harness.take_sends(conn).len(), 1, "one response frees one slot");
}

#[test]
fn stop_fails_every_send_with_its_known_outcome() {
    let (mut harness, conn) = with_numbering(1);
    let written = harness.send("a");
    assert_eq!(harness.take_sends(conn).len(), 1);
    harness.disconnect(conn);
    let unwritten = harness.send("b");
    harness.core.stop();
    harness.drain_actions();
    assert_eq!(harness.sent[&written], Err(SendError::Unknown));
    assert_eq!(harness.sent[&unwritten], Err(SendError::Stopped));
    let after = harness.send("c");
    assert_eq!(harness.sent[&after], Err(SendError::Stopped));
}

#[test]
fn numbering_resumes_above_the_highest_stored_number() {
    let (mut harness, conn) = Harness::connected(1);
    harness.send("m1");
    let first = harness.take_sends(conn).remove(0);
    harness.reply_stored(conn, &first, 1, 1);
    for id in ["m2", "m3", "m4", "m5", "m6"] {
        harness.send(id);
    }
    let sends = harness.take_sends(conn);
    // The first message is stored, but the client gets an error for it. The second is acknowledged.
    // The third is refused permanently, which invalidates the numbering.
    harness.reply_problem(conn, &sends[0], ProblemCode::Overloaded);
    harness.reply_stored(conn, &sends[1], 3, 3);
    harness.reply_problem(conn, &sends[2], ProblemCode::TooLarge);
    harness.reply_problem(conn, &sends[3], ProblemCode::OutOfOrder);
    harness.reply_problem(conn, &sends[4], ProblemCode::OutOfOrder);
    harness.advance(ms(2_000));
    let retries = harness.take_sends(conn);
    assert_eq!(ids_and_orders(&retries), [("m2", 0)]);
    let stored = frames::Stored { seq: 2, at_ms: 1, duplicate: true, order: 2, contiguous: false };
    harness.reply(conn, &retries[0], sent::Result::Stored(stored));
    assert_eq!(ids_and_orders(&harness.take_sends(conn)), [("m5", 4), ("m6", 5)], "3 is taken");
}

#[test]
fn removed_sender_gets_receipts_for_messages_that_were_stored() {
    let (mut harness, conn) = with_numbering(3);
    let tickets = ["a", "b", "c", "d"].map(|id| harness.send(id));
    let sends = harness.take_sends(conn);
    // The cluster stores all messages but the last, and the client gets an acknowledgement for only
    // one of them. The refusal of the last message invalidates the numbering.
    harness.reply_stored(conn, &sends[2], 4, 4);
    harness.reply_problem(conn, &sends[3], ProblemCode::NotAMember);
    harness.disconnect(conn);
    let next = harness.welcome();
    let duplicate_at = |seq| {
        let stored =
            frames::Stored { seq, at_ms: 1, duplicate: true, order: seq, contiguous: false };
        sent::Result::Stored(stored)
    };
    let retries = harness.take_sends(next);
    assert_eq!(ids_and_orders(&retries), [("a", 0)]);
    harness.reply(next, &retries[0], duplicate_at(2));
    let retries = harness.take_sends(next);
    assert_eq!(ids_and_orders(&retries), [("b", 5)], "not the number under which it is stored");
    harness.reply_problem(next, &retries[0], ProblemCode::NotAMember);
    let retries = harness.take_sends(next);
    assert_eq!(
        ids_and_orders(&retries),
        [("b", 0)],
        "an earlier attempt may be stored, so retry by id"
    );
    harness.reply(next, &retries[0], duplicate_at(3));
    assert_eq!(harness.sent[&tickets[1]].clone().expect("stored").seq.0, 3);
}

#[test]
fn reversible_refusal_is_deferred_while_a_lost_attempt_may_succeed() {
    use ProblemCode::{MessageRejected, NoSuchUser, NotAMember, PolicyDenied, QuotaExceeded};
    for code in [NotAMember, QuotaExceeded, MessageRejected, PolicyDenied, NoSuchUser] {
        assert_refusal_is_deferred(code);
    }
}

fn assert_refusal_is_deferred(code: ProblemCode) {
    let (mut harness, conn) = Harness::connected(3);
    let ticket = harness.send("a");
    harness.take_sends(conn);
    // The connection is lost with the send unanswered, so the first node may still forward that
    // attempt to a leader. Meanwhile, the next node refuses every retry.
    harness.disconnect(conn);
    let lost_at = harness.now;
    let next = harness.welcome();
    while harness.sent.is_empty() {
        for send in harness.take_sends(next) {
            harness.reply_problem(next, &send, code);
        }
        harness.advance(ms(100));
    }
    assert!(matches!(harness.sent[&ticket], Err(SendError::Refused(_))));
    let elapsed = harness.now - lost_at;
    assert!(
        (ATTEMPT_LIFETIME_MAX..ATTEMPT_LIFETIME_MAX + ms(1_500)).contains(&elapsed),
        "{elapsed:?}"
    );
}

#[test]
fn irreversible_refusal_is_reported_despite_a_lost_attempt() {
    let (mut harness, conn) = Harness::connected(3);
    let ticket = harness.send("a");
    harness.take_sends(conn);
    harness.disconnect(conn);
    let next = harness.welcome();
    let retry = harness.take_sends(next).remove(0);
    harness.reply_problem(next, &retry, ProblemCode::TooLarge);
    assert!(matches!(harness.sent[&ticket], Err(SendError::Refused(_))));
}

#[test]
fn restored_send_counts_as_a_lost_attempt() {
    let mut harness = Harness::new(1);
    let pending = OutboxMessage { ticket: 7, conversation: with_bob(), request: to_bob("a") };
    harness.core.restore(StoredState { outbox: vec![pending], ..StoredState::default() });
    let conn = harness.welcome();
    let send = harness.take_sends(conn).remove(0);
    harness.reply_problem(conn, &send, ProblemCode::NotAMember);
    assert!(harness.sent.is_empty(), "its sender may be added back");
    harness.advance(ATTEMPT_LIFETIME_MAX);
    let send = harness.take_sends(conn).remove(0);
    harness.reply_problem(conn, &send, ProblemCode::NotAMember);
    assert!(matches!(harness.sent[&7], Err(SendError::Refused(_))));
}
