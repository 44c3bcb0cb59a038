//! Tests the checkers on hand-written histories: each property has a valid history, and each
//! anomaly has a history in which the right checker reports it by its code. Also tests the file
//! format, the HTML report and the exports.

mod builder;

use builder::{HistoryBuilder, sample_hash};
use checkers::report::{NodeLog, RunMetadata, html};
use checkers::{
    ChangeKind, Expectations, ExpectedFaults, FaultPhase, InboxEntry, OpKind, OpValue, Outcome,
    ReadLevel, analyze,
};

/// Asserts that `checker` reports `anomaly` and that the run's outcome is violated.
#[track_caller]
fn assert_anomaly(builder: HistoryBuilder, checker: &str, anomaly: &str) {
    let analysis =
        analyze(&builder.finish(), &Expectations { recovery_ns: 5_000, ..Expectations::default() });
    let verdict = &analysis.checks[checker];
    let names: Vec<&str> =
        verdict.violations().iter().map(|violation| violation.anomaly()).collect();
    assert!(
        names.contains(&anomaly),
        "{checker} reported {names:?}, expected {anomaly}: {analysis:#?}"
    );
    assert_eq!(analysis.outcome, Outcome::Violated);
}

#[track_caller]
fn assert_valid(builder: HistoryBuilder) {
    let analysis =
        analyze(&builder.finish(), &Expectations { recovery_ns: 5_000, ..Expectations::default() });
    assert_eq!(analysis.outcome, Outcome::Valid, "{analysis:#?}");
}

/// Builds a history with two users, one conversation and six acknowledged messages.
fn basic_history() -> HistoryBuilder {
    let mut builder = HistoryBuilder::new();
    builder.connect_devices(&["alice/1", "bob/1"]);
    builder.create_direct("c", &["alice", "bob"]);
    for order in 1..=3 {
        builder.send_ok("alice/1", "c", order);
        builder.send_ok("bob/1", "c", order);
    }
    builder
}

/// Extends `basic_history` with deliveries, a read, receipts, final reads and an inbox.
fn complete_history() -> HistoryBuilder {
    let mut builder = basic_history();
    builder.deliver_all("c", "alice/1", 1);
    builder.deliver_all("c", "bob/1", 1);
    builder.read("c", "bob/1", 0);
    builder.confirm("c", "bob/1", 5, true);
    builder.confirm("c", "alice/1", 6, false);
    builder.status("c", "alice/1", 5, true, true);
    builder.cursor("c", "bob/1", 5, 5, true);
    builder.final_reads("c");
    builder.observe(OpValue::Inbox {
        user: builder.user("bob"),
        entries: vec![builder.inbox_entry("c", 6, 0)],
    });
    builder.caught_up("alice/1", 1);
    builder.caught_up("bob/1", 1);
    builder
}

#[test]
fn history_without_anomalies_is_valid() {
    assert_valid(complete_history());
}

#[test]
fn lost_messages_are_classified_by_position() {
    for (from, to, anomaly) in [(0, 2, "lost-prefix"), (2, 3, "lost-middle"), (4, 6, "lost-tail")] {
        let mut builder = basic_history();
        let mut entries = builder.log("c");
        entries.drain(from..to);
        builder.final_read("c", 1, entries);
        builder.final_reads("c");
        assert_anomaly(builder, "exactly_once", anomaly);
    }
    let mut builder = basic_history();
    builder.final_read("c", 1, Vec::new());
    assert_anomaly(builder, "exactly_once", "lost-tail");
}

#[test]
fn replaced_message_is_reported_as_lost() {
    let mut builder = basic_history();
    let mut entries = builder.log("c");
    entries[2] = entries[4];
    entries[2].seq = 3;
    builder.final_read("c", 1, entries);
    assert_anomaly(builder, "exactly_once", "lost-replaced");
}

#[test]
fn detects_duplicate_caused_by_retry() {
    let mut builder = basic_history();
    builder.send_indeterminate("alice/1", "c", 4);
    builder.store("c", "alice/1", 4);
    builder.send_ok("alice/1", "c", 4);
    builder.final_reads("c");
    assert_anomaly(builder, "exactly_once", "duplicate");
}

#[test]
fn detects_retry_acknowledged_with_different_seq() {
    let mut builder = basic_history();
    builder.send_with_outcome("alice/1", "c", 2, OpKind::Ok, 4, None);
    builder.final_reads("c");
    assert_anomaly(builder, "exactly_once", "moved-ack");
}

#[test]
fn detects_refused_retry_of_stored_message() {
    let mut builder = basic_history();
    builder.send_with_outcome("alice/1", "c", 2, OpKind::Fail, 0, Some("conflict"));
    builder.final_reads("c");
    assert_anomaly(builder, "exactly_once", "refused-retry");
}

#[test]
fn detects_phantom_altered_and_resurrected_messages() {
    let mut builder = basic_history();
    builder.store("c", "bob/1", 9);
    builder.final_reads("c");
    assert_anomaly(builder, "exactly_once", "phantom");

    let mut builder = basic_history();
    builder.send_indeterminate("bob/1", "c", 4);
    builder.store_with_hash("c", "bob/1", 4, 77);
    builder.final_reads("c");
    assert_anomaly(builder, "exactly_once", "altered");

    let mut builder = basic_history();
    builder.send_with_outcome("bob/1", "c", 4, OpKind::Fail, 0, Some("unavailable"));
    builder.store("c", "bob/1", 4);
    builder.final_reads("c");
    assert_anomaly(builder, "exactly_once", "resurrected");
}

#[test]
fn indeterminate_send_may_or_may_not_be_stored() {
    for stored in [false, true] {
        let mut builder = basic_history();
        builder.send_indeterminate("bob/1", "c", 4);
        if stored {
            builder.store("c", "bob/1", 4);
        }
        builder.final_reads("c");
        assert_valid(builder);
    }
}

#[test]
fn indeterminate_send_may_be_stored_despite_failed_retry() {
    let mut builder = basic_history();
    builder.send_indeterminate("bob/1", "c", 4);
    builder.send_with_outcome("bob/1", "c", 4, OpKind::Fail, 0, Some("unavailable"));
    builder.store("c", "bob/1", 4);
    builder.final_reads("c");
    assert_valid(builder);
}

#[test]
fn detects_two_payloads_stored_with_same_order_number() {
    let mut builder = basic_history();
    builder.send_indeterminate("bob/1", "c", 4);
    builder.invoke_with_hash("bob/1", "c", 4, 99);
    builder.store("c", "bob/1", 4);
    builder.store_with_hash("c", "bob/1", 4, 99);
    builder.final_reads("c");
    assert_anomaly(builder, "exactly_once", "duplicate-order");
}

#[test]
fn unnumbered_messages_are_identified_by_hash() {
    let mut builder = basic_history();
    builder.send_unnumbered("alice/1", "c", 500);
    builder.final_reads("c");
    assert_valid(builder);
    let mut builder = basic_history();
    builder.send_unnumbered("alice/1", "c", 500);
    builder.store_with_hash("c", "alice/1", 5, 500);
    builder.final_reads("c");
    assert_anomaly(builder, "exactly_once", "duplicate");
}

/// If a device sends a message without an order number, the cluster assigns one. Readers see that
/// number, but the acknowledgement to the sender does not include it.
#[test]
fn unnumbered_messages_are_not_reported_as_order_gaps() {
    let mut builder = basic_history();
    builder.send_unnumbered("alice/1", "c", 500);
    builder.invoke_with_hash("alice/1", "c", 0, 501);
    builder.store_with_hash("c", "alice/1", 5, 501);
    builder.final_reads("c");
    assert_valid(builder);
}

/// Builds a history with two unnumbered messages that are stored in reverse order. `between` runs
/// between their invocations.
fn overtaken_history(between: impl FnOnce(&mut HistoryBuilder)) -> HistoryBuilder {
    let mut builder = basic_history();
    let first = builder.invoke_with_hash("alice/1", "c", 0, 500);
    between(&mut builder);
    let second = builder.invoke_with_hash("alice/1", "c", 0, 501);
    builder.complete_unnumbered(second, "alice/1", "c", 501);
    builder.complete_unnumbered(first, "alice/1", "c", 500);
    builder.final_reads("c");
    builder
}

#[test]
fn detects_reordered_unnumbered_messages_on_one_connection() {
    assert_anomaly(overtaken_history(|_| ()), "session", "overtaken");
    assert_valid(overtaken_history(|builder| builder.connect("alice/1", 2)));
    // Here one of the two messages is also retried. The retry may be the try that took effect, so
    // the reverse order is valid.
    assert_valid(overtaken_history(|builder| {
        builder.invoke_with_hash("alice/1", "c", 0, 500);
    }));
}

#[test]
fn acknowledged_messages_without_final_read_are_unknown() {
    let builder = basic_history();
    let analysis = analyze(&builder.finish(), &Expectations::default());
    assert_eq!(analysis.outcome, Outcome::Unknown);
    assert_eq!(analysis.exit_code(), 2);
}

#[test]
fn detects_diverging_replicas() {
    let mut builder = basic_history();
    let mut entries = builder.log("c");
    entries.swap(0, 1);
    entries[0].seq = 1;
    entries[1].seq = 2;
    builder.final_read("c", 2, entries);
    assert_anomaly(builder, "prefix", "divergence");

    let mut builder = basic_history();
    builder.final_reads("c");
    let mut entries = builder.log("c");
    entries.pop();
    builder.final_read("c", 3, entries);
    assert_anomaly(builder, "prefix", "replicas-differ");

    let mut builder = basic_history();
    builder.final_reads("c");
    let mut entries = builder.log("c");
    entries[5].chain ^= 1;
    builder.final_read("c", 3, entries);
    assert_anomaly(builder, "prefix", "chain-divergence");

    let mut builder = basic_history();
    let mut entries = builder.log("c");
    entries[5].chain = entries[4].chain;
    builder.final_read("c", 1, entries);
    assert_anomaly(builder, "prefix", "chain-unchanged");
}

#[test]
fn detects_pages_with_holes_or_out_of_order_seqs() {
    let mut builder = basic_history();
    let mut entries = builder.log("c");
    entries.remove(2);
    builder.read_page("c", "bob/1", 0, entries, Some(6), ReadLevel::Local);
    assert_anomaly(builder, "prefix", "hole");

    let mut builder = basic_history();
    let entries = builder.log("c").split_off(2);
    builder.read_page("c", "bob/1", 0, entries, Some(6), ReadLevel::Local);
    assert_anomaly(builder, "prefix", "hole");

    let mut builder = basic_history();
    let mut entries = builder.log("c");
    entries.swap(2, 3);
    builder.read_page("c", "bob/1", 0, entries, Some(6), ReadLevel::Local);
    assert_anomaly(builder, "prefix", "reorder");

    let mut builder = basic_history();
    let mut out_of_range = builder.log("c").pop().expect("the log should have six messages");
    out_of_range.seq = 1 << 60;
    builder.read_page("c", "bob/1", (1 << 60) - 1, vec![out_of_range], None, ReadLevel::Local);
    assert_anomaly(builder, "prefix", "hole");
}

#[test]
fn detects_observed_message_missing_from_replicas() {
    let mut builder = basic_history();
    builder.final_reads("c");
    builder.send_indeterminate("bob/1", "c", 4);
    builder.store("c", "bob/1", 4);
    builder.deliver("c", "alice/1", 1, 7);
    assert_anomaly(builder, "prefix", "vanished");
}

#[test]
fn detects_send_that_violates_real_time_order() {
    let mut builder = HistoryBuilder::new();
    builder.connect_devices(&["alice/1", "bob/1"]);
    builder.create_direct("c", &["alice", "bob"]);
    builder.store("c", "bob/1", 1);
    builder.send_ok("alice/1", "c", 1);
    builder.send_with_outcome("bob/1", "c", 1, OpKind::Ok, 1, None);
    builder.final_reads("c");
    assert_anomaly(builder, "order", "reorder");
}

#[test]
fn concurrent_sends_may_be_stored_in_any_order() {
    let mut builder = HistoryBuilder::new();
    builder.connect_devices(&["alice/1", "bob/1"]);
    builder.create_direct("c", &["alice", "bob"]);
    let bob = builder.invoke("bob/1", "c", 1);
    builder.send_ok("alice/1", "c", 1);
    builder.store("c", "bob/1", 1);
    builder.complete(bob, "bob/1", "c", 1, OpKind::Ok, 2, None);
    builder.final_reads("c");
    assert_valid(builder);
}

#[test]
fn detects_stale_linearizable_reads_but_allows_stale_local_reads() {
    let mut builder = basic_history();
    let entries = builder.log("c")[..4].to_vec();
    builder.read_page("c", "bob/1", 0, entries.clone(), Some(4), ReadLevel::Local);
    builder.final_reads("c");
    assert_valid(builder);
    let mut builder = basic_history();
    builder.read_page("c", "bob/1", 0, entries, Some(4), ReadLevel::Linearizable);
    builder.final_reads("c");
    assert_anomaly(builder.clone(), "search", "not-linearizable");
    assert_anomaly(builder, "order", "stale-read");
    let mut builder = basic_history();
    builder.read_page("c", "bob/1", 2, Vec::new(), None, ReadLevel::Linearizable);
    builder.final_reads("c");
    assert_anomaly(builder, "order", "stale-read");
}

#[test]
fn detects_non_monotonic_linearizable_reads() {
    let mut builder = basic_history();
    builder.send_indeterminate("bob/1", "c", 4);
    builder.store("c", "bob/1", 4);
    let all = builder.log("c");
    builder.read_page("c", "alice/1", 0, all.clone(), Some(7), ReadLevel::Linearizable);
    builder.read_page("c", "bob/1", 0, all[..6].to_vec(), Some(6), ReadLevel::Linearizable);
    builder.final_reads("c");
    assert_anomaly(builder, "order", "stale-read");
}

#[test]
fn detects_read_of_message_sent_later() {
    let mut builder = basic_history();
    builder.store("c", "bob/1", 4);
    let all = builder.log("c");
    builder.read_page("c", "alice/1", 0, all, Some(7), ReadLevel::Linearizable);
    builder.send_with_outcome("bob/1", "c", 4, OpKind::Ok, 7, None);
    builder.final_reads("c");
    assert_anomaly(builder, "order", "future-read");
}

#[test]
fn detects_reordered_and_lost_writes_of_a_device() {
    let mut builder = basic_history();
    let four = builder.invoke("bob/1", "c", 4);
    builder.send_ok("bob/1", "c", 5);
    builder.store("c", "bob/1", 4);
    builder.complete(four, "bob/1", "c", 4, OpKind::Ok, 8, None);
    builder.final_reads("c");
    assert_anomaly(builder, "session", "nonmonotonic-writes");

    let mut builder = basic_history();
    builder.send_ok("bob/1", "c", 5);
    builder.final_reads("c");
    assert_anomaly(builder, "session", "lost-write");
}

#[test]
fn detects_at_least_read_below_requested_seq() {
    let mut builder = basic_history();
    let entries = builder.log("c")[..4].to_vec();
    builder.read_page("c", "bob/1", 0, entries, Some(4), ReadLevel::AtLeast(5));
    builder.final_reads("c");
    assert_anomaly(builder, "session", "stale-session");
}

#[test]
fn detects_skipped_duplicate_and_out_of_order_deliveries() {
    let cases: [(&[u64], &str); 3] =
        [(&[2, 6], "skip"), (&[2, 4, 4], "duplicate"), (&[2, 6, 4], "nonmonotonic")];
    for (seqs, anomaly) in cases {
        let mut builder = basic_history();
        seqs.iter().for_each(|seq| builder.deliver("c", "alice/1", 1, *seq));
        builder.final_reads("c");
        assert_anomaly(builder, "delivery", anomaly);
    }
}

#[test]
fn new_connection_may_redeliver_but_not_skip_past_cursor() {
    let mut builder = basic_history();
    [2, 4].iter().for_each(|seq| builder.deliver("c", "alice/1", 1, *seq));
    builder.confirm("c", "alice/1", 2, false);
    builder.connect("alice/1", 2);
    [4, 6].iter().for_each(|seq| builder.deliver("c", "alice/1", 2, *seq));
    builder.caught_up("alice/1", 2);
    builder.final_reads("c");
    assert_valid(builder);
    let mut builder = basic_history();
    [2, 4].iter().for_each(|seq| builder.deliver("c", "alice/1", 1, *seq));
    builder.confirm("c", "alice/1", 2, false);
    builder.connect("alice/1", 2);
    builder.deliver("c", "alice/1", 2, 6);
    builder.final_reads("c");
    assert_anomaly(builder, "delivery", "skip");
}

#[test]
fn detects_caught_up_device_that_misses_a_message() {
    let mut builder = basic_history();
    [2, 4].iter().for_each(|seq| builder.deliver("c", "alice/1", 1, *seq));
    builder.caught_up("alice/1", 1);
    builder.final_reads("c");
    assert_anomaly(builder, "delivery", "unseen");
    let mut builder = basic_history();
    builder.caught_up("alice/1", 1);
    builder.final_reads("c");
    assert_anomaly(builder, "delivery", "unseen");
}

/// Fetching a message with a history read does not count as a delivery.
#[test]
fn detects_message_that_was_read_but_never_delivered() {
    let mut builder = basic_history();
    [2, 4].iter().for_each(|seq| builder.deliver("c", "alice/1", 1, *seq));
    builder.read("c", "alice/1", 0);
    builder.caught_up("alice/1", 1);
    builder.final_reads("c");
    assert_anomaly(builder, "delivery", "unseen");
}

#[test]
fn detects_message_that_recipient_cannot_decrypt() {
    let mut builder = basic_history();
    builder.deliver("c", "bob/1", 1, 1);
    builder.deliver_unreadable("c", "bob/1", 1, 3);
    builder.deliver("c", "bob/1", 1, 5);
    assert_anomaly(builder, "delivery", "unreadable");
    let mut builder = basic_history();
    builder.deliver_unreadable("c", "bob/1", 1, 1);
    assert_anomaly(builder, "delivery", "unreadable");
}

#[test]
fn rejoined_member_must_keep_decrypting_after_first_success() {
    let mut builder = membership_history();
    builder.deliver("g", "carol/1", 1, 2);
    builder.change_members("g", "alice/1", &["carol"], &[]);
    (4..=6).for_each(|order| builder.send_ok("alice/1", "g", order));
    builder.deliver_unreadable("g", "carol/1", 2, 7);
    builder.deliver("g", "carol/1", 2, 8);
    let mut invalid = builder.clone();
    builder.deliver("g", "carol/1", 2, 9);
    builder.final_reads("g");
    assert_valid(builder);
    invalid.deliver_unreadable("g", "carol/1", 2, 9);
    assert_anomaly(invalid, "delivery", "unreadable");
}

#[test]
fn detects_retracted_and_invented_receipts() {
    let mut builder = complete_history();
    builder.status("c", "alice/1", 3, false, false);
    assert_anomaly(builder, "receipts", "status-back");
    let mut builder = complete_history();
    builder.status("c", "alice/1", 5, true, false);
    assert_anomaly(builder, "receipts", "status-back");
    let mut builder = complete_history();
    builder.status("c", "bob/1", 6, true, true);
    assert_anomaly(builder, "receipts", "invented-receipt");
    let mut builder = complete_history();
    builder.status("c", "bob/1", 6, false, true);
    assert_anomaly(builder, "receipts", "read-undelivered");
}

#[test]
fn detects_receipt_that_never_reaches_sender() {
    const LONG_WAIT_NS: u64 = 20_000_000_000;
    let build = |read: bool, reconnects: bool, catches_up: bool| {
        let mut builder = basic_history();
        builder.deliver_all("c", "alice/1", 1);
        builder.confirm("c", "bob/1", 5, true);
        builder.status("c", "alice/1", 5, true, read);
        builder.wait(LONG_WAIT_NS);
        if reconnects {
            builder.connect("alice/1", 2);
        }
        if catches_up {
            builder.caught_up("alice/1", 1);
        }
        builder.final_reads("c");
        builder
    };
    assert_valid(build(true, false, true));
    assert_valid(build(false, true, true));
    assert_valid(build(false, false, false));
    assert_anomaly(build(false, false, true), "receipts", "undelivered-receipt");
}

#[test]
fn detects_lost_duplicated_resurrected_and_phantom_changes() {
    let build = |more: &[(u8, u64, u64)]| {
        let mut builder = basic_history();
        builder.change("c", "bob/1", 7, OpKind::Ok, 1);
        builder.change("c", "bob/1", 8, OpKind::Info, 0);
        builder.change("c", "bob/1", 9, OpKind::Fail, 0);
        builder.final_reads("c");
        let conv = builder.conv("c");
        for (replica, number, hash) in [(1, 1, 7), (2, 1, 7)].iter().chain(more).copied() {
            builder.observe(OpValue::FinalChange {
                conv,
                replica,
                number,
                seq: 1,
                kind: ChangeKind::Reacted,
                hash,
            });
        }
        builder
    };
    assert_valid(build(&[(3, 1, 7)]));
    assert_valid(build(&[(3, 1, 7), (1, 2, 8), (2, 2, 8), (3, 2, 8)]));
    assert_anomaly(build(&[]), "changes", "lost-change");
    assert_anomaly(build(&[(3, 1, 8)]), "changes", "lost-change");
    assert_anomaly(build(&[(3, 1, 7), (3, 2, 7)]), "changes", "doubled-change");
    assert_anomaly(build(&[(3, 1, 7), (3, 2, 9)]), "changes", "resurrected-change");
    assert_anomaly(build(&[(3, 1, 7), (3, 2, 6)]), "changes", "phantom-change");
}

#[test]
fn detects_content_that_does_not_match_its_changes() {
    // `changes` lists the stored changes in order with their hashes, and `content` is the hash of
    // the message's final content. Hash 0 means erased.
    let build = |changes: &[(ChangeKind, u64)], content: u64| {
        let mut builder = basic_history();
        builder.change("c", "bob/1", 7, OpKind::Ok, 1);
        builder.change("c", "bob/1", 8, OpKind::Info, 0);
        builder.change("c", "bob/1", 9, OpKind::Info, 0);
        builder.final_reads("c");
        let conv = builder.conv("c");
        for replica in 1..=3 {
            for (number, (kind, hash)) in (1..).zip(changes.iter().copied()) {
                builder.observe(OpValue::FinalChange { conv, replica, number, seq: 2, kind, hash });
            }
            builder.observe(OpValue::FinalContent { conv, replica, seq: 2, hash: content });
        }
        builder
    };
    let edited = (ChangeKind::Edited, 7);
    let edited_again = (ChangeKind::Edited, 8);
    let emptied = (ChangeKind::Edited, 0);
    let deleted = (ChangeKind::Deleted, 9);
    assert_valid(build(&[edited, edited_again], 8));
    assert_valid(build(&[emptied, deleted], 0));
    assert_anomaly(build(&[edited, edited_again], 7), "changes", "undone-edit");
    assert_anomaly(build(&[emptied], 0), "changes", "lost-text");
    assert_anomaly(build(&[emptied, deleted], 7), "changes", "unerased");
    assert_anomaly(build(&[edited, deleted], 0), "changes", "unerased");
    assert_anomaly(build(&[emptied, deleted, edited_again], 8), "changes", "undeleted");
}

#[test]
fn detects_undelivered_change_and_delivery_of_unstored_change() {
    let build = |deliveries: &[(&str, u64)]| {
        let mut builder = complete_history();
        builder.change("c", "bob/1", 7, OpKind::Ok, 1);
        let conv = builder.conv("c");
        for replica in 1..=3 {
            builder.observe(OpValue::FinalChange {
                conv,
                replica,
                number: 1,
                seq: 2,
                kind: ChangeKind::Edited,
                hash: 7,
            });
        }
        for (device, number) in deliveries {
            builder.observe(OpValue::DeliverChange {
                conv,
                device: builder.device(device),
                number: *number,
                hash: 7,
            });
        }
        builder
    };
    assert_valid(build(&[("alice/1", 1), ("bob/1", 1)]));
    assert_anomaly(build(&[("bob/1", 1)]), "changes", "undelivered-change");
    assert_anomaly(build(&[("alice/1", 1), ("bob/1", 1), ("bob/1", 2)]), "changes", "lost-change");
}

#[test]
fn detects_regressed_lost_and_invented_cursors() {
    let mut builder = complete_history();
    builder.cursor("c", "bob/1", 4, 4, false);
    assert_anomaly(builder, "receipts", "cursor-back");
    let mut builder = complete_history();
    builder.cursor("c", "alice/1", 5, 0, true);
    assert_anomaly(builder, "receipts", "lost-receipt");
    let mut builder = complete_history();
    builder.cursor("c", "alice/1", 6, 6, true);
    assert_anomaly(builder, "receipts", "invented-receipt");
}

#[test]
fn rejoined_member_cursor_may_cover_missed_messages() {
    let mut builder = membership_history();
    builder.change_members("g", "alice/1", &["carol"], &[]);
    builder.cursor("g", "carol/1", 6, 0, true);
    builder.final_reads("g");
    assert_valid(builder);
}

/// Builds a history of a group of three, in which carol is removed after two messages and dave is
/// added after four.
fn membership_history() -> HistoryBuilder {
    let mut builder = HistoryBuilder::new();
    builder.connect_devices(&["alice/1", "bob/1", "carol/1", "dave/1"]);
    builder.create_group("g", &["alice", "bob", "carol"]);
    builder.send_ok("carol/1", "g", 1);
    builder.send_ok("alice/1", "g", 1);
    builder.change_members("g", "alice/1", &[], &["carol"]);
    builder.send_ok("alice/1", "g", 2);
    builder.send_ok("bob/1", "g", 1);
    builder.change_members("g", "alice/1", &["dave"], &[]);
    builder.send_ok("dave/1", "g", 1);
    builder.send_ok("alice/1", "g", 3);
    builder
}

#[test]
fn reads_and_writes_during_membership_are_valid() {
    let mut builder = membership_history();
    [2].iter().for_each(|seq| builder.deliver("g", "carol/1", 1, *seq));
    builder.deliver("g", "dave/1", 1, 6);
    builder.deliver_all("g", "bob/1", 1);
    builder.send_failed("carol/1", "g", 2, "not_a_member");
    builder.final_reads("g");
    builder.caught_up("carol/1", 1);
    builder.caught_up("bob/1", 1);
    assert_valid(builder);
}

#[test]
fn detects_write_after_removal() {
    let mut builder = membership_history();
    builder.send_ok("carol/1", "g", 2);
    builder.final_reads("g");
    assert_anomaly(builder, "authz", "write-after-removal");
}

#[test]
fn detects_write_by_non_member() {
    let mut builder = basic_history();
    builder.connect_devices(&["mallory/1"]);
    builder.send_ok("mallory/1", "c", 1);
    builder.final_reads("c");
    assert_anomaly(builder, "authz", "write-after-removal");
}

#[test]
fn detects_read_after_removal() {
    let mut builder = membership_history();
    builder.deliver("g", "carol/1", 1, 4);
    builder.final_reads("g");
    assert_anomaly(builder, "authz", "read-after-removal");
    let mut builder = membership_history();
    builder.read_page("g", "carol/1", 0, Vec::new(), None, ReadLevel::Linearizable);
    builder.final_reads("g");
    assert_anomaly(builder, "authz", "read-after-removal");
}

#[test]
fn rejoined_member_may_read_empty_page() {
    let mut builder = membership_history();
    builder.change_members("g", "alice/1", &["carol"], &[]);
    builder.read_page("g", "carol/1", 2, Vec::new(), None, ReadLevel::Linearizable);
    builder.final_reads("g");
    assert_valid(builder);
}

#[test]
fn detects_read_of_message_sent_before_join() {
    let mut builder = membership_history();
    builder.deliver("g", "dave/1", 1, 2);
    builder.final_reads("g");
    assert_anomaly(builder, "authz", "read-before-join");
}

#[test]
fn detects_member_refused_as_non_member() {
    let mut builder = membership_history();
    builder.send_failed("bob/1", "g", 2, "not_a_member");
    builder.final_reads("g");
    assert_anomaly(builder, "authz", "refused-member");
}

#[test]
fn send_concurrent_with_removal_may_succeed_or_fail() {
    for stored in [false, true] {
        let mut builder = HistoryBuilder::new();
        builder.connect_devices(&["alice/1", "carol/1"]);
        builder.create_group("g", &["alice", "carol"]);
        let racing = builder.invoke("carol/1", "g", 1);
        builder.change_members("g", "alice/1", &[], &["carol"]);
        if stored {
            builder.store("g", "carol/1", 1);
            builder.complete(racing, "carol/1", "g", 1, OpKind::Ok, 1, None);
        } else {
            builder.complete(racing, "carol/1", "g", 1, OpKind::Fail, 0, Some("not_a_member"));
        }
        builder.send_ok("alice/1", "g", 1);
        builder.final_reads("g");
        assert_valid(builder);
    }
}

#[test]
fn stall_is_a_violation_only_with_a_quorum() {
    let stall = |keeps_quorum: bool| {
        let mut builder = basic_history();
        builder.fault("pause", FaultPhase::Install, keeps_quorum);
        builder.fault("pause", FaultPhase::Installed, keeps_quorum);
        let send = builder.invoke("alice/1", "c", 4);
        builder.wait(50_000);
        builder.store("c", "alice/1", 4);
        builder.complete(send, "alice/1", "c", 4, OpKind::Ok, 7, None);
        builder.fault("pause", FaultPhase::Healed, keeps_quorum);
        builder.final_reads("c");
        builder
    };
    assert_valid(stall(false));
    assert_anomaly(stall(true), "live", "stall");
}

/// An error that does not settle the outcome of a send does not count as progress. This includes
/// errors that the client raises itself.
#[test]
fn detects_stall_despite_undecided_errors() {
    for code in ["unavailable", "unreachable", "outbox_full", "stopped"] {
        let mut builder = basic_history();
        let send = builder.invoke("alice/1", "c", 4);
        builder.wait(3_000);
        builder.send_failed("bob/1", "c", 4, code);
        builder.wait(3_000);
        builder.store("c", "alice/1", 4);
        builder.complete(send, "alice/1", "c", 4, OpKind::Ok, 7, None);
        builder.final_reads("c");
        assert_anomaly(builder, "live", "stall");
    }
}

#[test]
fn detects_leader_regression_two_owners_and_digest_mismatch() {
    let mut builder = complete_history();
    builder.observe(OpValue::Leader { shard: 1, node: 1, term: 3 });
    builder.observe(OpValue::Leader { shard: 1, node: 2, term: 4 });
    builder.observe(OpValue::Leader { shard: 1, node: 3, term: 4 });
    builder.observe(OpValue::Leader { shard: 2, node: 2, term: 3 });
    builder.observe(OpValue::Digest { replica: 1, shard: 1, index: 10, digest: 7 });
    builder.observe(OpValue::Digest { replica: 2, shard: 1, index: 10, digest: 7 });
    builder.observe(OpValue::Owner { conv: builder.conv("c"), shard: 1, epoch: 1 });
    builder.observe(OpValue::Owner { conv: builder.conv("c"), shard: 2, epoch: 2 });
    assert_valid(builder.clone());
    for (node, term) in [(2, 4), (3, 3)] {
        let mut regressed = builder.clone();
        regressed.observe(OpValue::Leader { shard: 1, node, term });
        assert_anomaly(regressed, "leaders", "leader-back");
    }
    let mut conflicting = builder.clone();
    conflicting.observe(OpValue::Digest { replica: 3, shard: 1, index: 10, digest: 8 });
    assert_anomaly(conflicting, "digest", "states-differ");
    builder.observe(OpValue::Owner { conv: builder.conv("c"), shard: 3, epoch: 2 });
    assert_anomaly(builder, "placement", "two-owners");
}

#[test]
fn detects_stale_presence() {
    const LONG_WAIT_NS: u64 = 20_000_000_000;
    let build = |wait: u64, online: bool| {
        let mut builder = complete_history();
        builder.observe(OpValue::Disconnect { device: builder.device("bob/1"), connection: 1 });
        builder.wait(wait);
        builder.observe(OpValue::Presence {
            observer: builder.device("alice/1"),
            user: builder.user("bob"),
            online,
        });
        builder
    };
    assert_valid(build(10, true));
    assert_valid(build(LONG_WAIT_NS, false));
    assert_anomaly(build(LONG_WAIT_NS, true), "presence", "stale-presence");
}

#[test]
fn unread_count_may_stop_only_at_a_limit_and_must_say_so() {
    // Builds a history in which Alice has read nothing. Bob sends all but one of his `by_bob`
    // messages, then Alice sends `by_alice` messages, and then Bob sends his last one.
    let build = |[by_bob, by_alice]: [u64; 2], unread, is_unread_capped| {
        let mut builder = HistoryBuilder::new();
        builder.connect_devices(&["alice/1", "bob/1"]);
        builder.create_direct("c", &["alice", "bob"]);
        for order in 1..by_bob {
            builder.send_ok("bob/1", "c", order);
        }
        for order in 1..=by_alice {
            builder.send_ok("alice/1", "c", order);
        }
        builder.send_ok("bob/1", "c", by_bob);
        for device in ["alice/1", "bob/1"] {
            builder.deliver_all("c", device, 1);
            builder.caught_up(device, 1);
        }
        builder.final_reads("c");
        let entry = builder.inbox_entry("c", by_bob + by_alice, unread);
        let entries = vec![InboxEntry { is_unread_capped, ..entry }];
        builder.observe(OpValue::Inbox { user: builder.user("alice"), entries });
        builder
    };
    assert_valid(build([1684, 0], 1000, true));
    assert_anomaly(build([1684, 0], 1000, false), "inbox", "inbox-unread");
    assert_anomaly(build([1684, 0], 999, true), "inbox", "inbox-unread");
    assert_anomaly(build([1000, 0], 1000, true), "inbox", "inbox-capped");
    assert_valid(build([3, 5000], 1, true));
    assert_anomaly(build([3, 5000], 0, true), "inbox", "inbox-unread");
    assert_anomaly(build([3, 4997], 3, true), "inbox", "inbox-capped");
}

#[test]
fn detects_inbox_that_differs_from_logs() {
    let build = |lines: &[(&str, u64, u64)]| {
        let mut builder = complete_history();
        let entries = lines
            .iter()
            .map(|(conv, last, unread)| builder.inbox_entry(conv, *last, *unread))
            .collect();
        builder.observe(OpValue::Inbox { user: builder.user("alice"), entries });
        builder
    };
    assert_valid(build(&[("c", 6, 3)]));
    assert_anomaly(build(&[]), "inbox", "inbox-missing");
    assert_anomaly(build(&[("c", 5, 3)]), "inbox", "inbox-last");
    assert_anomaly(build(&[("c", 6, 2)]), "inbox", "inbox-unread");
    let mut builder = membership_history();
    builder.final_reads("g");
    builder.observe(OpValue::Inbox {
        user: builder.user("carol"),
        entries: vec![builder.inbox_entry("g", 6, 0)],
    });
    assert_anomaly(builder, "inbox", "inbox-non-member");
}

#[test]
fn detects_decreasing_and_changed_timestamps() {
    let mut builder = basic_history();
    let mut entries = builder.log("c");
    entries[3].time_ms = 1;
    builder.final_read("c", 1, entries);
    assert_anomaly(builder, "clock", "time-back");
    let mut builder = basic_history();
    builder.final_reads("c");
    let mut entries = builder.log("c");
    entries[5].time_ms += 1;
    builder.final_read("c", 2, entries);
    assert_anomaly(builder, "clock", "time-changed");
}

#[test]
fn detects_plaintext_secrets() {
    let secrets =
        checkers::SecretScanner::new([b"the-secret-token".as_slice(), b"short".as_slice()]);
    assert_eq!(secrets.count(), 1);
    assert_eq!(secrets.find(b"xx the-secret-token yy the-secret-toke"), [3]);
    assert_eq!(secrets.find(b"the-secret-token"), [0]);
    assert!(secrets.find(b"").is_empty());
    let scan = |found: Vec<u64>| {
        let mut builder = complete_history();
        builder.observe(OpValue::SecretScan {
            source: "n1/journal".to_owned(),
            bytes: 1000,
            secrets: 1,
            offsets: found,
        });
        builder
    };
    assert_valid(scan(Vec::new()));
    assert_anomaly(scan(vec![3]), "secrecy", "leak");
}

#[test]
fn key_epochs_behave_as_compare_and_set() {
    let mut builder = complete_history();
    builder.commit("c", "alice/1", 0, 10, OpKind::Ok, Some(2));
    builder.commit("c", "bob/1", 0, 11, OpKind::Fail, None);
    builder.commit("c", "bob/1", 1, 12, OpKind::Ok, Some(4));
    for (seq, epoch) in [(1, 0), (3, 1), (5, 1), (5, 2)] {
        builder.observe(OpValue::MessageEpoch { conv: builder.conv("c"), seq, epoch });
    }
    assert_valid(builder.clone());
    let mut conflicting = builder.clone();
    conflicting.commit("c", "bob/1", 1, 13, OpKind::Ok, Some(4));
    assert_anomaly(conflicting, "epoch", "two-commits");
    let mut gap = builder.clone();
    gap.commit("c", "bob/1", 3, 13, OpKind::Ok, Some(6));
    assert_anomaly(gap, "epoch", "epoch-gap");
    let mut stale = builder.clone();
    stale.commit("c", "bob/1", 2, 13, OpKind::Fail, None);
    assert_anomaly(stale, "epoch", "false-stale");
    builder.observe(OpValue::MessageEpoch { conv: builder.conv("c"), seq: 1, epoch: 1 });
    assert_anomaly(builder, "epoch", "wrong-epoch");
}

/// Builds a history with one key commit before and one after the removal of carol, who was a member
/// for the first two messages.
fn rekeyed_history() -> HistoryBuilder {
    let mut builder = membership_history();
    builder.final_reads("g");
    builder.commit("g", "alice/1", 0, 10, OpKind::Ok, Some(1));
    builder.commit("g", "bob/1", 1, 11, OpKind::Ok, Some(4));
    for (seq, epoch) in [(1, 0), (2, 1), (4, 1), (5, 2)] {
        builder.observe(OpValue::MessageEpoch { conv: builder.conv("g"), seq, epoch });
    }
    builder
}

#[test]
fn detects_message_that_removed_member_could_decrypt() {
    assert_valid(rekeyed_history());
    for seq in [3, 5] {
        let mut builder = rekeyed_history();
        builder.observe(OpValue::MessageEpoch { conv: builder.conv("g"), seq, epoch: 1 });
        assert_anomaly(builder, "epoch", "removed-reads");
    }
}

#[test]
fn indeterminate_key_commit_is_looked_up_in_log() {
    let build = |hash: u64, epoch: u64| {
        let mut builder = complete_history();
        builder.commit("c", "alice/1", 0, hash, OpKind::Info, None);
        builder.observe(OpValue::MessageEpoch { conv: builder.conv("c"), seq: 5, epoch });
        builder
    };
    let stored = complete_history().log("c")[3].hash;
    assert_valid(build(stored, 1));
    assert_anomaly(build(stored, 2), "epoch", "wrong-epoch");
    let analysis = analyze(&build(12, 1).finish(), &Expectations::default());
    assert_eq!(analysis.checks["epoch"].outcome(), Outcome::Unknown, "the commit's seq is unknown");
    let mut lost = build(12, 1);
    lost.commit("c", "bob/1", 0, 13, OpKind::Ok, Some(4));
    assert_valid(lost);
}

#[test]
fn detects_altered_lost_and_dangling_assets() {
    let mut builder = complete_history();
    let asset = builder.asset("a");
    builder.upload(asset, 5, OpKind::Ok);
    builder.fetch(asset, 5, false, OpKind::Ok, false);
    builder.fetch(asset, 0, true, OpKind::Ok, true);
    builder.observe(OpValue::AssetReference { conv: builder.conv("c"), seq: 3, asset });
    assert_valid(builder.clone());
    let mut other = builder.clone();
    other.fetch(asset, 6, false, OpKind::Ok, false);
    assert_anomaly(other, "media", "other-bytes");
    let mut lost = builder.clone();
    lost.fetch(asset, 0, false, OpKind::Fail, true);
    assert_anomaly(lost, "media", "lost-asset");
    let unacknowledged = builder.asset("b");
    builder.observe(OpValue::AssetReference {
        conv: builder.conv("c"),
        seq: 3,
        asset: unacknowledged,
    });
    assert_anomaly(builder, "media", "dangling");
}

#[test]
fn run_is_unknown_if_faults_did_not_take_effect() {
    let outcome_of = |phase: FaultPhase, faults: ExpectedFaults| {
        let mut builder = complete_history();
        builder.fault("kill", FaultPhase::Install, true);
        builder.fault("kill", phase, true);
        analyze(&builder.finish(), &Expectations { faults, ..Expectations::default() }).outcome
    };
    assert_eq!(outcome_of(FaultPhase::Installed, ExpectedFaults::Every), Outcome::Valid);
    assert_eq!(outcome_of(FaultPhase::Installed, ExpectedFaults::AtLeast(1)), Outcome::Valid);
    assert_eq!(outcome_of(FaultPhase::Installed, ExpectedFaults::AtLeast(2)), Outcome::Unknown);
    assert_eq!(outcome_of(FaultPhase::Skipped, ExpectedFaults::Every), Outcome::Unknown);
}

#[test]
fn run_is_unknown_with_too_few_ops_or_idle_required_checker() {
    let history = complete_history().finish();
    let few = Expectations { ok_min: 1000, ..Expectations::default() };
    assert_eq!(analyze(&history, &few).outcome, Outcome::Unknown);
    let media = Expectations { required: vec!["media"], ..Expectations::default() };
    assert_eq!(analyze(&history, &media).outcome, Outcome::Unknown);
}

#[test]
fn history_round_trips_and_bad_line_is_reported_by_number() {
    let mut builder = complete_history();
    builder.fault("kill", FaultPhase::Installed, true);
    builder.commit("c", "alice/1", 0, 10, OpKind::Ok, Some(2));
    let asset = builder.asset("a");
    builder.upload(asset, sample_hash(5), OpKind::Ok);
    builder.fetch(asset, 5, true, OpKind::Ok, true);
    builder.send_failed("bob/1", "c", 9, "unavailable");
    builder.change("c", "bob/1", 7, OpKind::Ok, 1);
    builder.observe(OpValue::FinalChange {
        conv: builder.conv("c"),
        replica: 1,
        number: 1,
        seq: 2,
        kind: ChangeKind::Deleted,
        hash: 7,
    });
    builder.observe(OpValue::DeliverChange {
        conv: builder.conv("c"),
        device: builder.device("alice/1"),
        number: 1,
        hash: 7,
    });
    builder.observe(OpValue::FinalContent { conv: builder.conv("c"), replica: 1, seq: 2, hash: 0 });
    builder.observe(OpValue::Leader { shard: 1, node: 2, term: 4 });
    builder.observe(OpValue::Digest { replica: 1, shard: 1, index: 10, digest: u64::MAX });
    builder.observe(OpValue::SecretScan {
        source: "log".to_owned(),
        bytes: 9,
        secrets: 1,
        offsets: vec![4],
    });
    builder.read_page("c", "bob/1", 6, Vec::new(), Some(6), ReadLevel::AtLeast(6));
    let history = builder.finish();
    let mut lines = Vec::new();
    history.write(&mut lines).expect("writing to a Vec cannot fail");
    let parsed = checkers::History::read(lines.as_slice()).expect("a written history should parse");
    assert_eq!(parsed, history);
    let mut rewritten = Vec::new();
    parsed.write(&mut rewritten).expect("writing to a Vec cannot fail");
    assert_eq!(String::from_utf8(lines.clone()), String::from_utf8(rewritten));
    let bad_line = lines.split(|byte| *byte == b'\n').count();
    lines.extend_from_slice(
        br#"{"index":0,"time":1,"process":1,"type":"ok","node":0,"transport":"none","f":"sing"}"#,
    );
    let error =
        checkers::History::read(lines.as_slice()).expect_err("an unknown op should be rejected");
    assert!(error.to_string().contains(&format!("line {bad_line}")), "{error}");
}

#[test]
fn merged_history_has_all_ops_in_time_order() {
    let one = complete_history().finish();
    let other = complete_history().finish();
    let mut merged = one.clone();
    merged.merge(other.clone());
    assert_eq!(merged.ops.len(), one.ops.len() + other.ops.len());
    assert!(merged.ops.is_sorted_by_key(|op| op.time));
}

/// Builds a history with a fault, a leader, a failed and an indeterminate send, and a lost message.
fn history_with_violation() -> HistoryBuilder {
    let mut builder = basic_history();
    builder.fault("kill", FaultPhase::Installed, true);
    builder.observe(OpValue::Leader { shard: 3, node: 2, term: 7 });
    builder.send_failed("bob/1", "c", 4, "unavailable");
    builder.send_indeterminate("bob/1", "c", 5);
    builder.read("c", "bob/1", 0);
    builder.fault("kill", FaultPhase::Healed, true);
    let mut entries = builder.log("c");
    entries.remove(3);
    builder.final_read("c", 1, entries);
    builder
}

#[test]
fn report_shows_verdicts_faults_leaders_and_violation_context() {
    let history = history_with_violation().finish();
    let analysis = analyze(&history, &Expectations::default());
    let lost = history.ops.iter().find(|op| matches!(op.value, OpValue::Send { seq: 4, .. }));
    let time = lost.expect("the fourth message was acknowledged").time;
    let log = NodeLog { node: 1, lines: vec![(time, "<entry 9> applied".to_owned())] };
    let properties = vec![("seed".to_owned(), "42".to_owned())];
    let page = html(
        &history,
        &analysis,
        &RunMetadata { title: "a & b".to_owned(), properties, logs: vec![log] },
    );
    for part in [
        "a &amp; b",
        "lost-middle",
        "class=\"violated\"",
        "took effect 1 times",
        "n2, term 7",
        "shard 3",
        "&lt;entry 9&gt; applied",
        "acknowledged",
        "42",
    ] {
        assert!(page.contains(part), "{part} is missing");
    }
    assert!(!page.contains("<script") && !page.contains("href=") && !page.contains("src="));
    assert!(!page.contains("NaN") && !page.contains("inf"));
}

#[test]
fn report_of_empty_history_is_a_complete_page() {
    let history = HistoryBuilder::new().finish();
    let page =
        html(&history, &analyze(&history, &Expectations::default()), &RunMetadata::default());
    assert!(page.contains("unknown") && page.ends_with("</html>\n") && !page.contains("NaN"));
}

type Export = fn(&checkers::History, &mut Vec<u8>) -> Result<(), checkers::HistoryError>;

fn export_to_string(builder: HistoryBuilder, export: Export) -> String {
    let mut out = Vec::new();
    export(&builder.finish(), &mut out).expect("writing to a Vec cannot fail");
    String::from_utf8(out).expect("exports should be UTF-8")
}

#[test]
fn exports_contain_sends_and_complete_reads() {
    let edn = export_to_string(history_with_violation(), checkers::export::edn);
    assert_eq!(edn.lines().count(), history_with_violation().finish().ops.len());
    assert!(
        edn.contains(":type :ok") && edn.contains(":f :send") && edn.contains(":process :nemesis")
    );
    let append = export_to_string(history_with_violation(), checkers::export::append);
    assert!(
        append.contains("[[:append \"c\" 0]]") && append.contains("[[:r \"c\" [0 1 2 3 4 5]]]")
    );
    assert!(append.contains(":type :fail") && append.contains(":type :info"));
    let kafka = export_to_string(history_with_violation(), checkers::export::kafka);
    assert!(kafka.contains("[[:send \"c\" [6 5]]]"));
    let porcupine = export_to_string(history_with_violation(), checkers::export::porcupine);
    assert!(
        porcupine.lines().all(|line| line.starts_with('{'))
            && porcupine.contains("\"saw\":[0,1,2,3,4,5]")
    );
}

/// Jepsen rejects a history in which a client process has a completion without an invocation.
#[test]
fn edn_export_assigns_observations_to_observer_process() {
    let edn = export_to_string(complete_history(), checkers::export::edn);
    let delivered = edn
        .lines()
        .find(|line| line.contains(":f :deliver"))
        .expect("the export should contain a delivery");
    assert!(delivered.contains(":process :observer") && delivered.contains(":type :info"));
    let invocations = edn.lines().filter(|line| line.contains(":type :invoke")).count();
    assert_eq!(invocations, edn.lines().filter(|line| line.contains(":type :ok")).count());
}

#[test]
fn page_that_reaches_head_is_exported_as_read() {
    let mut builder = basic_history();
    builder.read("c", "bob/1", 4);
    assert!(
        export_to_string(builder.clone(), checkers::export::append)
            .contains("[[:r \"c\" [0 1 2 3 4 5]]]")
    );
    let porcupine = export_to_string(builder, checkers::export::porcupine);
    assert!(porcupine.contains("\"after\":4") && porcupine.contains("\"saw\":[4,5]"));
}

#[test]
fn page_that_stops_before_head_is_not_exported() {
    let mut builder = basic_history();
    let first = builder.log("c")[..2].to_vec();
    builder.read_page("c", "bob/1", 0, first, Some(6), ReadLevel::Linearizable);
    assert!(!export_to_string(builder, checkers::export::append).contains("[[:r "));
}

#[test]
fn final_read_is_exported_with_its_gap() {
    let mut builder = basic_history();
    let mut entries = builder.log("c");
    entries.remove(2);
    builder.final_read("c", 1, entries);
    assert!(
        export_to_string(builder.clone(), checkers::export::append)
            .contains("[[:r \"c\" [0 1 3 4 5]]]")
    );
    assert!(export_to_string(builder, checkers::export::porcupine).contains("\"saw\":[0,1,3,4,5]"));
}

#[test]
fn phantom_messages_get_distinct_numbers_in_export() {
    let mut builder = basic_history();
    builder.store("c", "bob/1", 8);
    builder.store("c", "bob/1", 9);
    builder.final_reads("c");
    let append = export_to_string(builder, checkers::export::append);
    assert_eq!(append.matches("[[:r \"c\" [0 1 2 3 4 5 6 7]]]").count(), 3);
}

/// The kafka checker treats a skipped offset as lost. A device never receives its own messages, so
/// the export must add them to the device's polls.
#[test]
fn kafka_polls_include_own_messages() {
    let mut builder = basic_history();
    builder.deliver_all("c", "bob/1", 1);
    let kafka = export_to_string(builder, checkers::export::kafka);
    assert!(kafka.contains("{\"c\" [[1 0]]}") && kafka.contains("{\"c\" [[2 1] [3 2]]}"));
}

#[test]
fn kafka_polls_omit_undelivered_messages() {
    let mut builder = basic_history();
    builder.deliver("c", "bob/1", 1, 1);
    builder.deliver("c", "bob/1", 1, 5);
    let kafka = export_to_string(builder, checkers::export::kafka);
    assert!(kafka.contains("{\"c\" [[2 1] [4 3] [5 4]]}"));
}

#[test]
fn each_connection_is_a_separate_kafka_consumer() {
    let mut builder = basic_history();
    builder.deliver_all("c", "bob/1", 1);
    builder.connect("bob/1", 2);
    builder.deliver_all("c", "bob/1", 2);
    let kafka = export_to_string(builder, checkers::export::kafka);
    let polls: Vec<&str> = kafka.lines().filter(|line| line.contains("{\"c\" [[1 0]]}")).collect();
    assert!(polls[0].contains(":process 6,") && polls[1].contains(":process 7,"));
}

#[test]
fn new_kafka_consumer_starts_after_membership_gap() {
    let mut builder = HistoryBuilder::new();
    builder.connect_devices(&["alice/1", "bob/1"]);
    builder.create_group("c", &["alice", "bob"]);
    builder.send_ok("alice/1", "c", 1);
    builder.deliver("c", "bob/1", 1, 1);
    builder.change_members("c", "alice/1", &[], &["bob"]);
    builder.send_ok("alice/1", "c", 2);
    builder.change_members("c", "alice/1", &["bob"], &[]);
    builder.send_ok("alice/1", "c", 3);
    builder.deliver("c", "bob/1", 1, 3);
    let kafka = export_to_string(builder, checkers::export::kafka);
    let last = kafka
        .lines()
        .find(|line| line.contains("{\"c\" [[3 2]]}"))
        .expect("the third message should be polled");
    assert!(last.contains(":process 4,"), "{last}");
}

#[test]
fn names_are_escaped_as_valid_edn_strings() {
    let mut builder = HistoryBuilder::new();
    builder.connect_devices(&["alice/1", "bob/1"]);
    builder.create_direct("e\u{301}\u{7f}\u{1}", &["alice", "bob"]);
    builder.send_ok("alice/1", "e\u{301}\u{7f}\u{1}", 1);
    let append = export_to_string(builder, checkers::export::append);
    assert!(append.contains("e\u{301}\u{7f}\\u0001") && !append.contains("\\u{"));
}

/// Builds a history with six messages, in which the feed's consumer reads the messages at `seqs`
/// and then gets an empty page.
fn feed_history(seqs: &[u64]) -> HistoryBuilder {
    let mut builder = basic_history();
    builder.observe(OpValue::FeedPoll);
    seqs.iter()
        .for_each(|&seq| builder.observe(OpValue::FeedMessage { conv: builder.conv("c"), seq }));
    builder.observe(OpValue::FeedPoll);
    // This message is acknowledged while the feed request is in flight, so the feed may leave it
    // for the next request.
    builder.send_ok("alice/1", "c", 4);
    builder.observe(OpValue::FeedEnd);
    builder.final_reads("c");
    builder
}

#[test]
fn detects_feed_that_skips_repeats_reorders_or_ends_early() {
    let valid = analyze(&feed_history(&[1, 2, 3, 4, 5, 6]).finish(), &Expectations::default());
    assert_eq!(valid.checks["feed"], checkers::Verdict::Valid { checked: 12 });
    assert_anomaly(feed_history(&[1, 2, 4, 5, 6]), "feed", "feed-skip");
    assert_anomaly(feed_history(&[1, 2, 3, 3, 4, 5, 6]), "feed", "feed-repeat");
    assert_anomaly(feed_history(&[1, 3, 2, 4, 5, 6]), "feed", "feed-repeat");
    assert_anomaly(feed_history(&[1, 2, 3, 4, 5]), "feed", "feed-missing");
}
