//! Tests that large results arrive complete, in one response or in several pages.

use chat::limits::TEXT_BYTES_MAX;
use chat::{CanonicalId, ChangeMessage, Command, MessageId, MessageOp, Report, ReportCommand, Seq};
use shard::read::history::Consistency;

use super::*;

/// The number of texts of the maximum size that the tests use. It is high enough that they need
/// several pages.
const TEXTS: u64 = 40;

#[tokio::test]
async fn trail_of_many_large_edits_is_complete() {
    let (fake, state, alice, _) = alice_and_bob();
    let conversation = ConversationId::direct(&alice.user, &user("bob"));
    let seq = fake.send_direct(&alice, "bob", "hello");
    for number in 0..TEXTS {
        let edit = ChangeMessage {
            by: alice.user.clone(),
            device: alice.device,
            change_id: MessageId::parse(&format!("edit-{number}")).expect("valid"),
            seq,
            op: MessageOp::edit(format!("{number:02}").repeat(TEXT_BYTES_MAX / 2)),
        };
        fake.apply(conversation, &Command::Change(edit));
    }
    let id = CanonicalId { conversation, seq };
    let stored = state.read_message(&alice.user, id, Consistency::Linearizable).await;
    let trail = stored.expect("alice may read the message").trail;
    assert_eq!(trail.len() as u64, TEXTS);
    assert!(trail.is_sorted_by(|one, next| one.number < next.number));
}

#[tokio::test]
async fn pages_of_many_large_reports_are_complete() {
    let (_fake, state, alice, _) = alice_and_bob();
    let conversation = ConversationId::direct(&alice.user, &user("bob"));
    for seq in 1..=TEXTS {
        let report = Report {
            reporter: alice.user.clone(),
            message: CanonicalId { conversation, seq: Seq(seq) },
            reason: String::new(),
            sender: user("bob"),
            text: "x".repeat(TEXT_BYTES_MAX),
            unverified: false,
            attachments: Vec::new(),
            context: Default::default(),
        };
        let command = proto::Command::Report(ReportCommand::Create(report.into())).encode();
        state.router.submit(chat::REPORTS_SLOT, command).await.expect("the shard is available");
    }
    let mut numbers = vec![1];
    let mut has_more = true;
    while has_more {
        let page;
        let after = numbers[numbers.len() - 1];
        (page, has_more) = state.read_reports(after, 100).await.expect("the shard is available");
        assert!(page.len() <= 8);
        numbers.extend(page.iter().map(|(number, ..)| *number));
    }
    assert_eq!(numbers, Vec::from_iter(1..=TEXTS));
}
