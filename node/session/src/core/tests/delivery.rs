//! Tests of what a connection is sent and in which order: catch-up, gaps, dropped hints, membership
//! and status.

use std::collections::BTreeSet;

use ::delivery::fanout::CursorUpdate;
use chat::ReceiptWatermarks;

use super::*;
use crate::deliveries::channels::GAP_MAX;

#[tokio::test]
async fn a_resumed_session_sees_no_gap_and_no_repeat() {
    let mut script = Script::open(&[(3, 6)]);
    script.answer_read(2, &[from_bob(3), from_bob(4)]);
    script.expect_stored(&[3, 4], true);
    // Message 7 is stored during the catch-up. Its hint arrives early, but the message is delivered
    // only after the older ones.
    script.session.handle_hint(hint(from_bob(7)));
    script.answer_read(4, &[from_bob(5), from_bob(6), from_bob(7)]);
    script.expect_stored(&[5, 6, 7], true);
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    script.session.handle_hint(hint(from_bob(7)));
    script.expect_idle();
    script.session.handle_hint(hint(from_bob(8)));
    script.expect_live(8);
    script.expect_idle();
}

#[tokio::test]
async fn only_own_messages_from_before_connecting_are_skipped() {
    let mut script = Script::authenticated();
    let position = DevicePosition { skip_own_until: Seq(6), ..position_at(3, 6) };
    script.session.handle_positions(vec![(conversation(), position)], &all_slots());
    let own = |seq| message(seq, "alice", 1, &format!("a{seq}"));
    script.answer_read(2, &[from_bob(3), own(4), from_bob(5), own(6), own(7)]);
    script.expect_stored(&[3, 5, 7], true);
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    script.expect_idle();
}

#[tokio::test]
async fn own_old_messages_are_skipped_in_a_shard_that_was_unavailable_at_connect() {
    let mut script = Script::authenticated();
    // In these tests, a message's timestamp equals its seq.
    script.session.record_unreadable(&all_slots(), Timestamp(6));
    script.session.handle_positions(Vec::new(), &all_slots());
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    script.session.handle_positions(vec![(conversation(), position_at(3, 6))], &all_slots());
    let own = |seq| message(seq, "alice", 1, &format!("a{seq}"));
    script.answer_read(2, &[from_bob(3), own(4), from_bob(5), own(6)]);
    script.expect_stored(&[3, 5, 6], false);
    script.expect_idle();
}

#[tokio::test]
async fn hint_before_positions_load_triggers_refresh() {
    let mut script = Script::authenticated();
    script.session.handle_hint(hint(from_bob(5)));
    script.expect_idle();
    script.session.handle_positions(vec![(conversation(), position_at(5, 4))], &all_slots());
    let action = script.session.poll_action();
    assert!(
        matches!(action, Some(Action::RefreshPosition(id)) if id == conversation()),
        "{action:?}"
    );
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    script.session.handle_position(conversation(), Some(position_at(5, 5)));
    script.answer_read(4, &[from_bob(5)]);
    script.expect_stored(&[5], false);
    script.expect_idle();
}

#[tokio::test]
async fn ack_is_contiguous_only_if_all_earlier_messages_were_sent() {
    let mut script = Script::live(4);
    let mut is_contiguous = |seq: u64| {
        let ticket = script.send(seq, &format!("a{seq}"));
        script.session.handle_outcome(ticket, accepted(seq));
        script.expect_send_result(seq).expect("stored").contiguous
    };
    assert!(is_contiguous(5));
    assert!(!is_contiguous(7), "the leader has 6, but this node does not yet");
    assert!(!is_contiguous(2), "a duplicate says nothing about the connection's position");
    script.session.handle_hint(hint(from_bob(6)));
    script.expect_live(6);
    let ticket = script.send(8, "a8");
    script.session.handle_outcome(ticket, accepted(8));
    assert!(script.expect_send_result(8).expect("stored").contiguous);
}

#[tokio::test]
async fn gap_between_hints_is_filled_from_replica() {
    let mut script = Script::live(4);
    script.session.handle_hint(hint(from_bob(7)));
    script.answer_read(4, &[from_bob(5), from_bob(6), from_bob(7)]);
    script.expect_stored(&[5, 6, 7], false);
    script.session.handle_hint(hint(from_bob(6)));
    script.session.handle_hint(hint(from_bob(8)));
    script.expect_live(8);
    script.expect_idle();
}

#[tokio::test]
async fn dropped_hints_are_recovered_from_replica() {
    let mut script = Script::live(4);
    script.session.handle_lag(MailboxLag::Conversations([conversation()].into()));
    assert!(matches!(script.session.poll_action(), Some(Action::RefreshPosition(_))));
    assert!(matches!(script.session.poll_action(), Some(Action::ReadWatermarks(_))));
    script.session.handle_position(conversation(), Some(position_at(3, 6)));
    script.answer_read(4, &[from_bob(5), from_bob(6)]);
    script.expect_stored(&[5, 6], false);

    script.session.handle_lag(MailboxLag::All);
    assert!(matches!(script.session.poll_action(), Some(Action::LoadPositions)));
    script.session.handle_positions(vec![(conversation(), position_at(3, 7))], &all_slots());
    script.answer_read(6, &[from_bob(7)]);
    script.expect_stored(&[7], false);
    script.expect_idle();
}

#[tokio::test]
async fn conversation_missing_from_users_list_stays_tracked() {
    let mut script = Script::live(4);
    script.session.handle_lag(MailboxLag::All);
    assert!(matches!(script.session.poll_action(), Some(Action::LoadPositions)));
    script.session.handle_positions(Vec::new(), &all_slots());
    assert!(matches!(script.session.poll_action(), Some(Action::RefreshPosition(_))));
    script.session.handle_position(conversation(), Some(position_at(5, 4)));
    script.session.handle_hint(hint(from_bob(5)));
    script.expect_live(5);
}

#[tokio::test]
async fn a_new_conversation_is_delivered_from_its_first_message() {
    let mut script = Script::open(&[]);
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    script.session.handle_hint(hint(from_bob(1)));
    assert!(matches!(script.session.poll_action(), Some(Action::RefreshPosition(_))));
    script.session.handle_position(conversation(), Some(position_at(1, 1)));
    script.answer_read(0, &[from_bob(1)]);
    script.expect_stored(&[1], false);
    script.session.handle_hint(hint(from_bob(2)));
    script.expect_live(2);
}

#[tokio::test]
async fn a_removed_member_is_delivered_nothing_more() {
    let mut script = Script::open(&[(1, 6)]);
    script.answer_read(0, &[from_bob(1)]);
    script.expect_stored(&[1], true);
    script.session.handle_hint(Hint::Removed(conversation()));
    assert!(matches!(script.next_output(), SessionOutput::Left(id) if id == conversation()));
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    assert!(matches!(script.session.poll_action(), Some(Action::RefreshPosition(_))));
    script.session.handle_position(conversation(), None);
    script.expect_idle();
}

#[tokio::test]
async fn removed_member_is_notified_once_even_without_hint() {
    let mut script = Script::live(4);
    script.session.handle_lag(MailboxLag::Conversations([conversation()].into()));
    assert!(matches!(script.session.poll_action(), Some(Action::RefreshPosition(_))));
    assert!(matches!(script.session.poll_action(), Some(Action::ReadWatermarks(_))));
    script.session.handle_position(conversation(), None);
    assert!(matches!(script.next_output(), SessionOutput::Left(id) if id == conversation()));
    script.session.handle_hint(Hint::Removed(conversation()));
    assert!(matches!(script.session.poll_action(), Some(Action::RefreshPosition(_))));
    script.session.handle_position(conversation(), None);
    script.expect_idle();
}

#[tokio::test]
async fn denied_read_stops_delivery() {
    let mut script = Script::open(&[(1, 6)]);
    assert!(matches!(script.session.poll_action(), Some(Action::ReadMessages { .. })));
    script.session.handle_page(conversation(), None);
    assert!(matches!(script.next_output(), SessionOutput::Left(_)));
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    script.expect_idle();
}

#[tokio::test]
async fn catch_up_precedes_live_messages_of_other_conversations() {
    let mut script = Script::authenticated();
    let other = ConversationId::direct(&user("alice"), &user("carol"));
    script.session.handle_positions(
        vec![(conversation(), position_at(1, 1)), (other, position_at(1, 0))],
        &all_slots(),
    );
    let in_other = Message { conversation: other, ..message(1, "carol", 3, "c1") };
    script.session.handle_hint(hint(in_other.clone()));
    script.answer_read(0, &[from_bob(1)]);
    script.expect_stored(&[1], true);
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    let read = script.session.poll_action();
    assert!(
        matches!(read, Some(Action::ReadMessages { conversation, .. }) if conversation == other)
    );
    script.session.handle_page(other, Some(vec![in_other].into()));
    script.expect_stored(&[1], false);
    script.expect_idle();
}

#[tokio::test]
async fn rejoined_member_continues_from_first_visible_message() {
    let mut script = Script::live(4);
    let rejoined = DevicePosition { visible_from: Seq(8), ..position_at(8, 8) };
    script.session.handle_position(conversation(), Some(rejoined));
    script.answer_read(7, &[from_bob(8)]);
    script.expect_stored(&[8], false);
    // The session's position may be stale. The page then starts at a later seq than the session
    // expects, here 11 instead of 9.
    script.session.handle_hint(hint(from_bob(12)));
    script.answer_read(8, &[from_bob(11), from_bob(12)]);
    script.expect_stored(&[11, 12], false);
    script.expect_idle();
}

#[tokio::test]
async fn rejoined_member_gets_no_duplicates_on_same_connection() {
    let mut script = Script::live(4);
    script.session.handle_hint(hint(from_bob(5)));
    script.expect_live(5);
    script.session.handle_hint(Hint::Removed(conversation()));
    assert!(matches!(script.next_output(), SessionOutput::Left(_)));
    assert!(matches!(script.session.poll_action(), Some(Action::RefreshPosition(_))));
    script.session.handle_position(conversation(), None);
    script.expect_idle();
    // The user rejoins. They may see the whole history, and the device has confirmed nothing, so
    // its position starts at seq 1. Delivery must still continue after the messages that this
    // connection has already sent.
    script.session.handle_position(conversation(), Some(position_at(1, 6)));
    script.answer_read(5, &[from_bob(6)]);
    script.expect_stored(&[6], false);
    script.expect_idle();
}

/// The watermarks after Bob has read Alice's first message.
fn read_watermarks() -> ReceiptWatermarks {
    watermarks_after(1)
}

/// The watermarks after Bob has read Alice's first `count` messages.
fn watermarks_after(count: u64) -> ReceiptWatermarks {
    let message = |order: u64| chat::SendMessage {
        sender: user("alice"),
        device: DeviceId(9),
        receiver: Some(user("bob")),
        order: None,
        predecessor: None,
        message_id: MessageId::parse(&format!("a{order}")).expect("an id"),
        body: Body::default(),
        grant_epoch: chat::GrantEpoch::default(),
    };
    let read = Command::Confirm {
        user: user("bob"),
        device: DeviceId(2),
        seq: Seq(count),
        read: true,
        hidden: false,
        unreadable: Default::default(),
    };
    let mut state = None;
    for command in (1..=count).map(|order| Command::Send(message(order))).chain([read]) {
        let known = chat::PrefetchedRows::default();
        chat::apply(&mut state, conversation(), Timestamp(1), command, &known);
    }
    state.expect("it exists").watermarks()
}

/// The hint that Bob has read Alice's first message.
fn read_by_bob() -> Hint {
    bob_progress(0, 1)
}

/// The hint that Bob's cursor moved from `from` to `to`.
fn bob_progress(from: u64, to: u64) -> Hint {
    let step = (Seq(from), Seq(to));
    Hint::Cursor(Arc::new(CursorUpdate {
        conversation: conversation(),
        user: user("bob"),
        delivered: step,
        read: step,
        read_on: Some((DeviceId(2), Seq(to))),
        members: 2,
        has_left: false,
        watermarks: Arc::new(watermarks_after(to)),
    }))
}

#[tokio::test]
async fn read_is_reported_only_if_from_another_device() {
    let mut script = Script::live(4);
    let read_on = |device: DeviceId, seq: Seq| {
        let step = (Seq(0), seq);
        Hint::Cursor(Arc::new(CursorUpdate {
            conversation: conversation(),
            user: user("alice"),
            delivered: step,
            read: step,
            read_on: Some((device, seq)),
            members: 2,
            has_left: false,
            watermarks: Arc::new(read_watermarks()),
        }))
    };
    script.session.handle_hint(read_on(DEVICE, Seq(3)));
    script.expect_idle();
    script.session.handle_hint(read_on(DeviceId(7), Seq(4)));
    assert!(matches!(script.next_output(), SessionOutput::ReadElsewhere { seq: Seq(4), .. }));
    script.expect_idle();
}

#[tokio::test]
async fn early_progress_is_reported_once_positions_load() {
    let mut script = Script::authenticated();
    script.session.handle_hint(read_by_bob());
    script.expect_idle();
    script.session.handle_positions(Vec::new(), &all_slots());
    let action = script.session.poll_action();
    assert!(
        matches!(action, Some(Action::RefreshPosition(id)) if id == conversation()),
        "{action:?}"
    );
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    script.session.handle_position(conversation(), Some(position_at(2, 1)));
    script.answer_watermarks(&read_watermarks());
    match script.next_output() {
        SessionOutput::Status(update) => {
            assert_eq!(update.watermarks, Watermarks { delivered: Seq(1), read: Seq(1) })
        }
        other => panic!("expected a status, got {other:?}"),
    }
    script.expect_idle();
}

#[tokio::test]
async fn progress_in_untracked_conversation_loads_its_position() {
    let mut script = Script::open(&[]);
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    script.session.handle_hint(read_by_bob());
    assert!(matches!(script.session.poll_action(), Some(Action::RefreshPosition(_))));
    script.session.handle_position(conversation(), None);
    script.expect_idle();
    script.session.handle_hint(read_by_bob());
    assert!(matches!(script.session.poll_action(), Some(Action::RefreshPosition(_))));
    script.session.handle_position(conversation(), Some(position_at(2, 1)));
    script.answer_watermarks(&read_watermarks());
    assert!(matches!(script.next_output(), SessionOutput::Status(_)));
    script.expect_idle();
}

#[tokio::test]
async fn lagging_node_sends_no_status_until_caught_up() {
    let mut script = Script::authenticated();
    script.session.handle_positions(vec![(conversation(), position_at(2, 1))], &BTreeSet::new());
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    // No status may be sent before a read barrier. This replica may lag, and another node may have
    // sent a later status on the client's previous connection.
    script.session.handle_watermarks(conversation(), &read_watermarks());
    let action = script.session.poll_action();
    let slot = conversation().slot();
    assert!(matches!(action, Some(Action::ReadBarrier(action)) if action == slot), "{action:?}");
    script.session.handle_hint(read_by_bob());
    script.expect_idle();
    script.session.handle_fresh(&[slot].into());
    let next_action = script.session.poll_action();
    assert!(
        matches!(next_action, Some(Action::ReadWatermarks(id)) if id == conversation()),
        "{next_action:?}"
    );
    script.session.handle_watermarks(conversation(), &read_watermarks());
    assert!(matches!(script.next_output(), SessionOutput::Status(_)));
    script.expect_idle();
}

#[tokio::test]
async fn own_message_with_inline_status_waits_for_fresh_replica() {
    let mut script = Script::authenticated();
    script.session.enable_inline_status();
    script.session.handle_positions(vec![(conversation(), position_at(5, 7))], &BTreeSet::new());
    let from_phone = |seq| message(seq, "alice", 7, &format!("a{seq}"));
    script.answer_read(4, &[from_bob(5), from_phone(6), from_bob(7)]);
    script.expect_stored(&[5], true);
    let action = script.session.poll_action();
    let slot = conversation().slot();
    assert!(matches!(action, Some(Action::ReadBarrier(action)) if action == slot), "{action:?}");
    script.session.handle_hint(hint(from_bob(8)));
    script.expect_idle();
    script.session.handle_fresh(&[slot].into());
    script.answer_read(5, &[from_phone(6), from_bob(7), from_bob(8)]);
    script.expect_stored(&[6, 7, 8], true);
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    // This message is from the user's other device, so its delivery status matters. A hint always
    // shows its message as undelivered, which may be outdated by the time that the hint arrives. So
    // the session reads the message from the replica instead.
    script.session.handle_hint(hint(from_phone(9)));
    script.answer_read(8, &[from_phone(9)]);
    script.expect_stored(&[9], false);
    script.expect_idle();
}

#[tokio::test]
async fn stale_hint_does_not_move_status_backward() {
    let mut script = Script::open(&[(4, 3)]);
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    // Bob has read all three messages. Another node may already have reported that to the client,
    // so this connection must not report fewer messages as read. The hint below says only that he
    // has read the first message, because it was queued while this node was lagging.
    script.session.handle_hint(read_by_bob());
    script.answer_watermarks(&watermarks_after(3));
    match script.next_output() {
        SessionOutput::Status(update) => {
            assert_eq!(update.watermarks, Watermarks { delivered: Seq(3), read: Seq(3) })
        }
        other => panic!("expected a status, got {other:?}"),
    }
    // The watermarks have now been read from the replica, so the session uses later hints without
    // another read. An outdated hint must not lower the watermarks.
    script.session.handle_hint(read_by_bob());
    match script.next_output() {
        SessionOutput::Status(update) => {
            assert_eq!(update.watermarks, Watermarks { delivered: Seq(3), read: Seq(3) })
        }
        other => panic!("expected a member's progress, got {other:?}"),
    }
    script.expect_idle();
}

#[tokio::test]
async fn status_covers_missed_progress_but_not_reads_before_connecting() {
    let mut script = Script::open(&[(9, 8)]);
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    let affected = |script: &mut Script| match script.next_output() {
        SessionOutput::Status(update) => update.affected.newest().map(|(from, to)| (from.0, to.0)),
        other => panic!("expected a status, got {other:?}"),
    };
    script.session.handle_hint(bob_progress(5, 6));
    script.answer_watermarks(&watermarks_after(6));
    assert_eq!(affected(&mut script), Some((5, 6)));
    script.session.handle_hint(bob_progress(6, 7));
    assert_eq!(affected(&mut script), Some((6, 7)));
    // Simulate that the hint for Bob's next cursor move was dropped before it reached the session.
    script.session.handle_lag(MailboxLag::Conversations([conversation()].into()));
    assert!(matches!(script.session.poll_action(), Some(Action::RefreshPosition(_))));
    script.answer_watermarks(&watermarks_after(8));
    assert_eq!(affected(&mut script), Some((7, 8)));
    script.expect_idle();
}

#[tokio::test]
async fn hint_after_a_failed_channel_check_is_not_delivered_without_a_read() {
    let id = conversation();
    let group = chat::GroupId::parse("news").expect("valid");
    let name = String::new();
    let history = chat::HistoryVisibility::All;
    let kind = Arc::new(ConversationKind::Group { group, name, history });
    let position = DevicePosition { kind, is_channel: true, ..position_at(1, 4) };
    let mut script = Script::open(&[]);
    assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
    script.session.handle_position(id, Some(position.clone()));
    assert!(matches!(script.session.poll_action(), Some(Action::CheckChannels(_))));
    script.session.handle_channels([id].into(), [(id, Some(position))].into());
    assert!(matches!(script.next_output(), SessionOutput::ChannelHeads(_)));
    script.session.handle_hint(hint(from_bob(5)));
    assert!(matches!(script.next_output(), SessionOutput::Live(_)));

    script.session.handle_channels([id].into(), BTreeMap::new());
    script.session.handle_hint(hint(from_bob(6)));
    assert!(matches!(script.session.poll_action(), Some(Action::ReadMessages { .. })));
    script.session.handle_page(id, None);
    assert!(matches!(script.next_output(), SessionOutput::Left(_)));
    script.expect_idle();
}

#[tokio::test]
async fn channel_starts_at_its_head_of_the_welcome_unless_that_is_far_behind() {
    let id = conversation();
    let group = chat::GroupId::parse("news").expect("valid");
    let name = String::new();
    let history = chat::HistoryVisibility::All;
    let kind = Arc::new(ConversationKind::Group { group, name, history });
    for (last, start) in [(3, 3), (3 + GAP_MAX, 3), (4 + GAP_MAX, 4 + GAP_MAX)] {
        let kind = Arc::clone(&kind);
        let position = DevicePosition { kind, is_channel: true, ..position_at(1, last) };
        let mut script = Script::open(&[]);
        assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
        script.session.start_channel_after(id, Seq(3));
        script.session.handle_channels([id].into(), [(id, Some(position))].into());
        let SessionOutput::ChannelHeads(heads) = script.next_output() else { panic!("no head") };
        assert_eq!(heads[0].last_seq, Seq(start));
        let action = script.session.poll_action();
        let reads_gap = matches!(action, Some(Action::ReadMessages { after: Seq(3), .. }));
        assert_eq!(reads_gap, start < last);
    }
}
