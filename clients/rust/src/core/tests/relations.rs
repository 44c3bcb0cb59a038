//! Tests of what happens to an encrypted edit or reaction that is still in the outbox when the
//! message it refers to is deleted.

use chat::{CanonicalId, Seq};
use e2ee::outgoing::outgoing_body;

use super::*;
use crate::store::{OutboxMessage, Record, StoredState};

fn target(seq: u64) -> CanonicalId {
    CanonicalId { conversation: with_bob(), seq: Seq(seq) }
}

fn edit_of(seq: u64) -> SendRequest {
    let kind = frames::RelationKind::Edit.into();
    let relation = frames::Relation { kind, seq, ..Default::default() };
    SendRequest { body: outgoing_body(&relation, "secret".into()), ..to_bob(&format!("edit{seq}")) }
}

#[test]
fn unsent_edit_of_a_deleted_message_is_refused_and_later_messages_proceed() {
    let mut harness = Harness::new(3);
    harness.core.send(harness.now, 1, with_bob(), edit_of(7));
    harness.core.send(harness.now, 2, with_bob(), edit_of(8));
    assert!(harness.core.drop_relations(harness.now, target(7)));
    assert_eq!(harness.core.relation_targets(), BTreeSet::from([target(8)]));
    let conn = harness.welcome();
    assert_eq!(ids_and_orders(&harness.take_sends(conn)), [("edit8", 0)]);
    let error = harness.sent[&1].clone().expect_err("the edit is dropped");
    assert_eq!(error.code(), Some(ProblemCode::MessageDeleted));
}

#[test]
fn edit_from_an_earlier_run_is_removed_from_the_store_when_its_target_is_deleted() {
    let mut harness = Harness::new(3);
    let queued = OutboxMessage { ticket: 1, conversation: with_bob(), request: edit_of(7) };
    harness.core.restore(StoredState { outbox: vec![queued], ..StoredState::default() });
    assert!(harness.core.drop_relations(harness.now, target(7)));
    let (records, is_durable) = harness.core.take_records();
    assert!(records.iter().any(|record| matches!(record, Record::Refused { ticket: 1, .. })));
    assert!(is_durable);
}

#[test]
fn edit_in_flight_waits_for_its_response_when_its_target_is_deleted() {
    let (mut harness, conn) = Harness::connected(3);
    harness.core.send(harness.now, 1, with_bob(), edit_of(7));
    assert!(!harness.core.drop_relations(harness.now, target(7)));
    harness.drain_actions();
    let sends = harness.take_sends(conn);
    harness.reply_stored(conn, &sends[0], 8, 1);
    assert_eq!(harness.sent[&1].clone().expect("stored").seq, Seq(8));
    assert!(harness.core.relation_targets().is_empty());
}
