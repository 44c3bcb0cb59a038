//! Tests that blocks, departures and reports are visible to later commands of the same batch and
//! after a restart, and that no row keeps the text of a deleted group.

use chat::{CanonicalId, Refusal, Report, ReportCommand};

use super::*;

fn in_team(command: chat::Command) -> Command {
    Command::Conversation { id: team(), command }
}

#[test]
fn block_and_ban_hold_within_a_batch_and_after_a_restart() {
    let mut shard = TestShard::new();
    let id = direct("alice", "bob");
    let by = user("alice");
    let user = user("bob");
    let block = chat::Command::SetBlock { by: by.clone(), user: user.clone(), blocked: true };
    let ban = in_team(chat::Command::SetBan { by, user, banned: true });
    let setup =
        [Command::Conversation { id, command: block }, create_group("team", "alice", &[]), ban];
    let attempts = [send_direct("bob", "alice", 2, "m1", None), add_member("alice", "bob")];
    let refusals = [Refusal::Blocked, Refusal::Banned].map(Outcome::Refused);
    assert_eq!(shard.run(&[setup.as_slice(), &attempts].concat())[setup.len()..], refusals);
    let mut shard = shard.reopen();
    assert_eq!(shard.run(&attempts), refusals);
    let listed = shard.reader().conversations_in_slot(id.slot()).expect("read");
    assert!(!listed.contains(&id), "a block alone is not a conversation");
}

#[test]
fn text_of_a_deleted_group_stays_only_in_a_report_until_that_is_deleted() {
    let mut shard = TestShard::new();
    let has_text = |shard: &TestShard| {
        let text = b"text of m1";
        shard.rows().iter().any(|(_, value)| value.windows(text.len()).any(|part| part == text))
    };
    let report = Command::Report(ReportCommand::Create(Box::new(Report {
        reporter: user("bob"),
        message: CanonicalId { conversation: team(), seq: Seq(1) },
        reason: String::new(),
        sender: user("alice"),
        text: "text of m1".to_owned(),
        unverified: false,
        attachments: Vec::new(),
        context: Default::default(),
    })));
    shard.run(&[
        create_group("team", "alice", &["bob"]),
        in_team(chat::Command::Send(message("alice", 1, "m1", None))),
        report.clone(),
        report,
        in_team(chat::Command::DeleteGroup { by: user("alice") }),
    ]);
    let mut shard = shard.reopen();
    let due = |shard: &TestShard| shard.reader().conversations_with_retention(team().slot());
    assert_eq!(due(&shard).expect("read"), [team()]);
    let expire = in_team(chat::Command::Expire { up_to: Seq(1), cluster_retention: None });
    shard.apply(&[entry(60_000, &[expire])]).expect("applied");
    assert_eq!(due(&shard).expect("read"), []);
    assert_eq!(shard.reader().reports(0, 10).expect("read").len(), 1);
    assert!(has_text(&shard));
    shard.run(&[Command::Report(ReportCommand::Delete(1))]);
    assert!(!has_text(&shard));
    assert!(shard.reader().open_reports(&user("bob")).expect("read").is_empty());
}
