//! Tests that the checker detects each kind of anomaly, by planting one at a time.

use super::*;

fn tag(chat: ChatIndex, bot: BotIndex, number: u64) -> MessageTag {
    MessageTag { chat, bot, number }
}

fn row(seq: u64, bot: BotIndex, number: u64) -> HistoryRow {
    HistoryRow { seq, tag: Some(tag(0, bot, number)) }
}

/// Returns a round without anomalies: three bots, one conversation, two replicas, four messages.
fn clean_round() -> CheckerInput {
    let rows = vec![row(1, 0, 1), row(2, 1, 1), row(3, 0, 2), row(4, 2, 1)];
    let sent = rows.iter().map(|row| SendRecord {
        tag: row.tag.expect("a tagged message"),
        outcome: SendOutcome::Acked { seq: row.seq },
    });
    let received = (0..3).map(|bot| {
        let others = rows.iter().filter(|row| row.tag.expect("a tagged message").bot != bot);
        others.map(|row| (0, *row)).collect()
    });
    CheckerInput {
        members: vec![vec![0, 1, 2]],
        base: vec![0],
        verified_counts: BTreeMap::new(),
        sent: sent.collect(),
        received: received.collect(),
        histories: ["node 1", "node 2"]
            .map(|label| ReplicaHistory { label: label.into(), chat: 0, rows: rows.clone() })
            .to_vec(),
        no_chaos: false,
    }
}

/// Returns `(lost, duplicated, reordered, undelivered, phantom, unanswered)`.
fn anomaly_counts(input: &CheckerInput) -> (u64, u64, u64, u64, u64, u64) {
    let f = check_round(input);
    assert_eq!(f.examples.is_empty(), f.is_clean(), "a finding comes with an example");
    (f.lost, f.duplicated, f.reordered, f.undelivered, f.phantom, f.unanswered)
}

#[test]
fn clean_round_has_no_findings() {
    assert_eq!(check_round(&clean_round()), Findings::default());
}

#[test]
fn detects_lost_tail_on_one_replica() {
    let mut input = clean_round();
    input.histories[1].rows.pop();
    assert_eq!(anomaly_counts(&input), (1, 0, 0, 0, 0, 0));
}

#[test]
fn detects_message_lost_from_the_middle_of_all_replicas() {
    let mut input = clean_round();
    for history in &mut input.histories {
        history.rows.remove(1);
    }
    let findings = check_round(&input);
    assert!(findings.lost >= 1, "{findings:?}");
}

#[test]
fn empty_replica_counts_every_message_as_lost() {
    let mut input = clean_round();
    input.histories[0].rows.clear();
    assert_eq!(anomaly_counts(&input).0, 4);
}

#[test]
fn detects_message_stored_twice() {
    let mut input = clean_round();
    for history in &mut input.histories {
        history.rows.push(row(5, 2, 1));
    }
    for bot in [0, 1] {
        input.received[bot].push((0, row(5, 2, 1)));
    }
    let findings = anomaly_counts(&input);
    assert_eq!((findings.1, findings.3), (1, 0), "{findings:?}");
}

#[test]
fn reappearing_message_from_an_earlier_round_is_a_duplicate() {
    let mut input = clean_round();
    input.verified_counts.insert((0, 2), 1);
    input.sent.retain(|sent| sent.tag.bot != 2);
    assert_eq!(anomaly_counts(&input).1, 1);
}

#[test]
fn detects_message_delivered_twice() {
    let mut input = clean_round();
    let again = input.received[1][0];
    input.received[1].push(again);
    assert_eq!(anomaly_counts(&input), (0, 1, 0, 0, 0, 0));
}

#[test]
fn detects_violation_of_sender_order() {
    let mut input = clean_round();
    // Swap bot 0's two messages in every history. The acknowledgements are changed to match, so
    // that the sender's order is the only thing that is wrong.
    for history in &mut input.histories {
        history.rows[0] = row(1, 0, 2);
        history.rows[2] = row(3, 0, 1);
    }
    for sent in &mut input.sent {
        if sent.tag.bot == 0 {
            sent.outcome = SendOutcome::Acked { seq: if sent.tag.number == 1 { 3 } else { 1 } };
        }
    }
    for bot in [1, 2] {
        input.received[bot][0].1 = row(1, 0, 2);
    }
    input.received[1][1].1 = row(3, 0, 1);
    input.received[2][2].1 = row(3, 0, 1);
    assert_eq!(anomaly_counts(&input), (0, 0, 1, 0, 0, 0));
}

#[test]
fn detects_replicas_that_disagree_on_order() {
    let mut input = clean_round();
    input.histories[1].rows[1] = row(2, 2, 1);
    input.histories[1].rows[3] = row(4, 1, 1);
    assert!(anomaly_counts(&input).2 >= 2);
}

#[test]
fn detects_history_page_out_of_order() {
    let mut input = clean_round();
    input.histories[0].rows.swap(1, 2);
    assert_eq!(anomaly_counts(&input), (0, 0, 1, 0, 0, 0));
}

#[test]
fn detects_deliveries_out_of_order() {
    let mut input = clean_round();
    input.received[2].swap(0, 1);
    assert_eq!(anomaly_counts(&input), (0, 0, 1, 0, 0, 0));
}

#[test]
fn detects_delivery_that_differs_from_stored_message() {
    let mut input = clean_round();
    input.received[2][1].1.tag = Some(tag(0, 1, 7));
    assert_eq!(anomaly_counts(&input), (0, 0, 1, 0, 0, 0));
}

#[test]
fn detects_undelivered_message() {
    let mut input = clean_round();
    input.received[0].remove(0);
    input.received[2].pop();
    assert_eq!(anomaly_counts(&input), (0, 0, 0, 2, 0, 0));
}

#[test]
fn stored_but_unanswered_message_must_still_be_delivered() {
    let mut input = clean_round();
    input.sent[3].outcome = SendOutcome::Unknown;
    assert_eq!(anomaly_counts(&input), (0, 0, 0, 0, 0, 1));
    input.received[0].pop();
    assert_eq!(anomaly_counts(&input), (0, 0, 0, 1, 0, 1));
    input.no_chaos = true;
    assert_eq!(
        anomaly_counts(&input),
        (0, 0, 0, 1, 0, 0),
        "an external fault may have prevented the response"
    );
}

#[test]
fn detects_refused_message_that_was_stored() {
    let mut input = clean_round();
    input.sent[3].outcome = SendOutcome::Refused;
    assert_eq!(anomaly_counts(&input), (0, 0, 0, 0, 1, 0));
    input.sent.pop();
    assert_eq!(
        anomaly_counts(&input),
        (0, 0, 0, 0, 1, 0),
        "a message that was never sent is a phantom too"
    );
}

#[test]
fn untagged_message_must_be_delivered_and_is_not_a_phantom() {
    let mut input = clean_round();
    for history in &mut input.histories {
        history.rows.push(HistoryRow { seq: 5, tag: None });
    }
    assert_eq!(anomaly_counts(&input), (0, 0, 0, 3, 0, 0));
    for bot in 0..3 {
        input.received[bot].push((0, HistoryRow { seq: 5, tag: None }));
    }
    assert_eq!(check_round(&input), Findings::default());
}

#[test]
fn later_round_is_checked_from_the_end_of_the_previous_one() {
    let mut input = clean_round();
    input.base = vec![10];
    input.verified_counts = BTreeMap::from([((0, 0), 5), ((0, 1), 5), ((0, 2), 5)]);
    let shift = |row: &mut HistoryRow| {
        row.seq += 10;
        if let Some(tag) = &mut row.tag {
            tag.number += 5;
        }
    };
    input.histories.iter_mut().flat_map(|history| &mut history.rows).for_each(shift);
    input.received.iter_mut().flatten().for_each(|(_, row)| shift(row));
    for sent in &mut input.sent {
        sent.tag.number += 5;
        let SendOutcome::Acked { seq } = &mut sent.outcome else { continue };
        *seq += 10;
    }
    assert_eq!(check_round(&input), Findings::default());
    input.histories[0].rows.remove(0);
    assert_eq!(anomaly_counts(&input).0, 2, "the message and the gap it left");
}

#[test]
fn run_that_proves_nothing_is_not_a_pass() {
    let complete = RunSummary {
        acked: 9,
        histories: 6,
        chaos: true,
        faults: 2,
        faults_effective: 2,
        crashes: 0,
    };
    let clean = Findings::default();
    assert_eq!(decide_verdict(&clean, complete), Verdict::Pass);
    let incomplete = |run| matches!(decide_verdict(&clean, run), Verdict::Incomplete(_));
    assert!(incomplete(RunSummary { acked: 0, ..complete }), "nothing was sent");
    let unread = Verdict::Incomplete("nothing was read back");
    assert_eq!(
        decide_verdict(&clean, RunSummary::default()),
        unread,
        "reported before the acknowledgement count"
    );
    assert_eq!(decide_verdict(&clean, RunSummary { histories: 0, ..complete }), unread);
    assert!(incomplete(RunSummary { faults: 0, faults_effective: 0, ..complete }), "no fault");
    assert!(
        incomplete(RunSummary { faults_effective: 1, ..complete }),
        "a fault that did not take effect"
    );
    let no_chaos = RunSummary { chaos: false, faults: 0, faults_effective: 0, ..complete };
    assert_eq!(decide_verdict(&clean, no_chaos), Verdict::Pass, "fault injection was disabled");
    assert_eq!(decide_verdict(&clean, RunSummary { crashes: 1, ..complete }), Verdict::Fail);
    for anomaly in [
        Findings { lost: 1, ..clean.clone() },
        Findings { duplicated: 1, ..clean.clone() },
        Findings { reordered: 1, ..clean.clone() },
        Findings { undelivered: 1, ..clean.clone() },
        Findings { phantom: 1, ..clean.clone() },
        Findings { unanswered: 1, ..clean.clone() },
    ] {
        assert_eq!(decide_verdict(&anomaly, complete), Verdict::Fail);
    }
}
