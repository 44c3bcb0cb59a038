//! Tests of the delivery of changes, such as edits and reactions. Changes must arrive without gaps,
//! once per connection, and each after the messages that preceded it.

use ::delivery::fanout::TypingEvent;
use chat::{Change, ChangeKind};

use super::*;
use crate::deliveries::StoredPage;
use crate::typing::TYPING_TIMEOUT;

fn change(number: u64, after: u64, seq: u64) -> Change {
    Change {
        conversation: conversation(),
        number: ChangeNumber(number),
        by: user("bob"),
        at: Timestamp(0),
        after: Seq(after),
        kind: ChangeKind::Deleted { seq: Seq(seq) },
    }
}

fn change_hint(change: Change) -> Hint {
    Hint::Change(Arc::new(change))
}

impl Script {
    /// Expects a batch of changes with these numbers.
    fn expect_changes(&mut self, numbers: &[u64]) {
        match self.next_output() {
            SessionOutput::Changes(changes) => {
                let actual: Vec<u64> = changes.iter().map(|change| change.number.0).collect();
                assert_eq!(actual, numbers);
            }
            other => panic!("expected changes, got {other:?}"),
        }
    }

    /// Expects a read of the changes after `after` and answers it with `page`.
    fn answer_read_changes(&mut self, after: u64, page: &[Change]) {
        match self.session.poll_action() {
            Some(Action::ReadChanges { conversation: id, after: from }) => {
                assert_eq!((id, from), (conversation(), ChangeNumber(after)));
                self.session.handle_changes(id, Some(page.to_vec()));
            }
            other => panic!("expected a read of changes, got {other:?}"),
        }
    }
}

/// Returns a session whose device has all messages, but lacks the changes from `next` to `last`.
fn missing_changes(next: u64, last: u64) -> Script {
    let mut script = Script::authenticated();
    let next_change = ChangeNumber(next);
    let last_change = ChangeNumber(last);
    let position = DevicePosition { next_change, last_change, ..position_at(3, 2) };
    script.session.handle_positions(vec![(conversation(), position)], &all_slots());
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    script
}

#[test]
fn live_change_is_delivered_once() {
    let mut script = Script::live(2);
    script.session.handle_hint(change_hint(change(1, 2, 1)));
    script.expect_changes(&[1]);
    script.session.handle_hint(change_hint(change(1, 2, 1)));
    script.expect_idle();
}

#[test]
fn old_changes_come_first_and_gaps_are_read() {
    let mut script = missing_changes(2, 3);
    script.session.handle_hint(change_hint(change(4, 2, 1)));
    script.answer_read_changes(1, &[change(2, 1, 1), change(3, 2, 2), change(4, 2, 1)]);
    script.expect_changes(&[2, 3, 4]);
    script.session.handle_hint(change_hint(change(6, 2, 1)));
    script.answer_read_changes(4, &[change(5, 2, 1), change(6, 2, 1)]);
    script.expect_changes(&[5, 6]);
    script.expect_idle();
}

/// Returns a session whose client did not ask for the changes made before it connected. Three
/// changes exist, and the device has confirmed `confirmed` of them.
fn skipping_old_changes(confirmed: u64, early_change: Option<Change>) -> Script {
    let mut script = Script::authenticated();
    script.session.skip_old_changes();
    let is_early = early_change.is_some();
    early_change.into_iter().for_each(|change| script.session.handle_hint(change_hint(change)));
    let confirmed_change = ChangeNumber(confirmed);
    let next_change = confirmed_change.next();
    let last_change = ChangeNumber(3);
    let position =
        DevicePosition { next_change, last_change, confirmed_change, ..position_at(3, 2) };
    script.session.handle_positions(vec![(conversation(), position)], &all_slots());
    if is_early {
        assert!(matches!(script.session.poll_action(), Some(Action::RefreshPosition(_))));
    }
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    script
}

#[test]
fn old_changes_are_skipped_unless_requested_or_ever_confirmed() {
    let mut script = skipping_old_changes(0, None);
    script.expect_idle();
    script.session.handle_hint(change_hint(change(4, 2, 1)));
    script.expect_changes(&[4]);
    // The change arrives after the welcome, before the positions are loaded.
    let mut script = skipping_old_changes(0, Some(change(3, 2, 1)));
    script.answer_read_changes(2, &[change(3, 2, 1)]);
    script.expect_changes(&[3]);
    script.expect_idle();
    // The change was already stored when the positions were loaded, but its hint arrives only now.
    let mut script = skipping_old_changes(0, None);
    for number in [3, 4] {
        script.session.handle_hint(change_hint(change(number, 2, 1)));
        script.expect_changes(&[number]);
    }
    script.expect_idle();
    let mut script = skipping_old_changes(1, None);
    script.answer_read_changes(1, &[change(2, 1, 1), change(3, 2, 1)]);
    script.expect_changes(&[2, 3]);
    script.expect_idle();
}

#[test]
fn old_changes_are_sent_if_an_unavailable_shard_may_have_a_confirmation() {
    let mut script = Script::authenticated();
    script.session.skip_old_changes();
    let other_slot = (conversation().slot() + 1) % chat::SLOTS;
    script.session.record_unreadable(&[other_slot].into(), Timestamp(100));
    let next_change = ChangeNumber(1);
    let last_change = ChangeNumber(2);
    let position = DevicePosition { next_change, last_change, ..position_at(3, 2) };
    script.session.handle_positions(vec![(conversation(), position)], &all_slots());
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    script.answer_read_changes(0, &[change(1, 2, 1), change(2, 2, 1)]);
    script.expect_changes(&[1, 2]);
    script.expect_idle();
}

#[test]
fn change_waits_for_preceding_messages() {
    let mut script = Script::live(2);
    // The hints for messages 3 and 4 were dropped.
    script.session.handle_hint(change_hint(change(1, 3, 3)));
    script.answer_read(2, &[from_bob(3), from_bob(4)]);
    script.expect_stored(&[3, 4], false);
    script.answer_read_changes(0, &[change(1, 3, 3)]);
    script.expect_changes(&[1]);
    // When the session reads the changes, the replica already has more than the hints have
    // announced.
    script.session.handle_hint(change_hint(change(3, 4, 1)));
    script.answer_read_changes(1, &[change(2, 4, 1), change(3, 5, 5)]);
    script.expect_changes(&[2]);
    script.answer_read(4, &[from_bob(5)]);
    script.expect_stored(&[5], false);
    script.answer_read_changes(2, &[change(3, 5, 5)]);
    script.expect_changes(&[3]);
    script.expect_idle();
}

#[test]
fn changes_to_messages_from_before_joining_are_hidden() {
    let mut script = Script::authenticated();
    let position = DevicePosition {
        visible_from: Seq(2),
        next_change: ChangeNumber(5),
        last_change: ChangeNumber(5),
        ..position_at(3, 2)
    };
    script.session.handle_positions(vec![(conversation(), position)], &all_slots());
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    script.answer_read_changes(4, &[change(5, 2, 1)]);
    script.expect_idle();
    script.session.handle_hint(change_hint(change(6, 2, 1)));
    script.expect_idle();
    script.session.handle_hint(change_hint(change(7, 2, 2)));
    script.expect_changes(&[7]);
}

#[test]
fn message_op_is_answered_with_its_tag() {
    let mut script = Script::live(2);
    let request = proto::frame::ChangeRequest {
        tag: 9,
        conversation: conversation(),
        seq: Seq(1),
        change_id: MessageId::parse("c1").expect("valid"),
        op: chat::MessageOp::Delete,
    };
    script.session.handle_request(script.now, ClientRequest::Change(request));
    let (ticket, command) = script.expect_proposal();
    assert!(matches!(command, Command::Change(change) if change.by == user("alice")));
    let commit = CommitInfo { change: ChangeNumber(4), ..CommitInfo::default() };
    script.session.handle_outcome(ticket, Ok(Outcome::Duplicate(commit)));
    let SessionOutput::ChangeResult { tag: 9, change_id, result: Ok(ack), .. } =
        script.next_output()
    else {
        panic!("expected a change result")
    };
    assert_eq!((change_id.as_str(), ack.number, ack.duplicate), ("c1", ChangeNumber(4), true));
}

#[test]
fn typing_indicator_times_out() {
    let mut script = Script::live(2);
    let typing = |name: &str| TypingEvent {
        conversation: conversation(),
        user: user(name),
        is_typing: true,
    };
    script.session.handle_typing(script.now, &typing("alice"));
    script.expect_idle();
    script.session.handle_typing(script.now, &typing("bob"));
    assert!(matches!(
        script.next_output(),
        SessionOutput::Typing(TypingEvent { is_typing: true, .. })
    ));
    let expiry = script.now + TYPING_TIMEOUT;
    assert_eq!(script.session.poll_timeout(), Some(expiry));
    script.session.handle_timeout(expiry);
    assert!(matches!(
        script.next_output(),
        SessionOutput::Typing(TypingEvent { is_typing: false, .. })
    ));
}

#[test]
fn a_change_does_not_wait_for_messages_that_have_expired() {
    // The device has two messages. A third was sent and has since expired.
    let mut script = Script::live(2);
    script.session.handle_hint(change_hint(change(1, 3, 3)));
    match script.session.poll_action() {
        Some(Action::ReadMessages { after, .. }) => assert_eq!(after, Seq(2)),
        other => panic!("expected a read, got {other:?}"),
    }
    let empty = StoredPage { visible_from: Seq(4), ..StoredPage::default() };
    script.session.handle_page(conversation(), Some(empty));
    script.answer_read_changes(0, &[change(1, 3, 3)]);
    let rest = std::iter::from_fn(|| script.session.poll_action()).take(9).count();
    assert_eq!(rest, 0, "the changed message is not visible, and nothing is read again");
}
