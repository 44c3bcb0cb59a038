//! Tests that the cursor in the responses to confirmations never decreases, whether the leader is
//! ahead of the local replica or behind it.

use super::*;

const READ: bool = true;
const DELIVERED: bool = false;

fn marks(delivered: u64, read: u64) -> Watermarks {
    Watermarks { delivered: Seq(delivered), read: Seq(read) }
}

/// The position on a replica where the device has received and read all `last` messages.
fn all_read(last: u64) -> DevicePosition {
    DevicePosition { cursor: marks(last, last), ..position_at(last + 1, last) }
}

impl Script {
    /// Discards pending actions, then confirms `seq`.
    fn confirm(&mut self, seq: u64, read: bool) {
        while self.session.poll_action().is_some() {}
        let conversation = conversation();
        let seq = Seq(seq);
        let unreadable = Default::default();
        let request = ClientRequest::Confirm { tag: 1, conversation, seq, read, unreadable };
        self.session.handle_request(self.now, request);
    }

    /// Answers a proposed confirmation with the leader's cursor.
    fn commit_cursor(&mut self, ticket: Ticket, Watermarks { delivered, read }: Watermarks) {
        let commit = CommitInfo { delivered, read, ..CommitInfo::default() };
        self.session.handle_outcome(ticket, Ok(Outcome::Accepted(commit)));
    }

    /// Confirms that `seq` was read, lets the leader answer with `cursor`, and expects the response
    /// to the client to have that cursor.
    fn confirm_at_leader(&mut self, seq: u64, cursor: Watermarks) {
        self.confirm(seq, READ);
        let (ticket, _) = self.expect_proposal();
        self.commit_cursor(ticket, cursor);
        assert_eq!(self.expect_cursor(), cursor);
    }

    /// Loads the conversation as a channel with nine posts, of which the user has read `read`.
    fn load_channel(&mut self, read: u64) {
        let id = conversation();
        let cursor = marks(read, read);
        let position = DevicePosition { is_channel: true, cursor, ..position_at(1, 9) };
        self.session.handle_channels([id].into(), [(id, Some(position))].into());
    }

    fn expect_cursor(&mut self) -> Watermarks {
        match self.next_output() {
            SessionOutput::Confirmed { result: Ok(cursor), .. } => cursor,
            other => panic!("expected a cursor, got {other:?}"),
        }
    }
}

/// Found by seed 813 of the simulator.
#[tokio::test]
async fn position_from_a_lagging_replica_does_not_lower_the_cursor() {
    let mut script = Script::authenticated();
    script.confirm_at_leader(181, marks(250, 250));
    script.session.handle_positions(vec![(conversation(), all_read(226))], &all_slots());
    script.confirm(181, READ);
    assert_eq!(script.expect_cursor(), marks(250, 250));
}

#[tokio::test]
async fn leaving_and_rejoining_does_not_lower_the_cursor() {
    let mut script = Script::live(4);
    script.confirm_at_leader(4, marks(9, 8));
    script.session.handle_position(conversation(), None);
    script.session.handle_position(conversation(), Some(all_read(5)));
    script.confirm(4, READ);
    assert_eq!(script.expect_cursor(), marks(9, 8));
}

#[tokio::test]
async fn late_outcome_does_not_lower_the_cursor() {
    let mut script = Script::live(4);
    script.confirm(4, READ);
    let (ticket, _) = script.expect_proposal();
    script.session.handle_position(conversation(), Some(all_read(7)));
    script.confirm(5, READ);
    assert_eq!(script.expect_cursor(), marks(7, 7));
    script.commit_cursor(ticket, marks(4, 4));
    assert_eq!(script.expect_cursor(), marks(7, 7));
}

#[tokio::test]
async fn untracked_conversation_keeps_its_cursor_but_asks_the_shard() {
    let mut script = Script::authenticated();
    script.confirm_at_leader(3, marks(5, 3));
    script.confirm(0, DELIVERED);
    assert_eq!(script.expect_cursor(), marks(5, 3));
    // This confirmation must go to the shard. The user may have left the channel in the meantime,
    // and only the shard would know.
    script.confirm(2, READ);
    script.expect_proposal();
}

/// A channel does not store how far its posts were delivered, so the connection itself must
/// remember the delivered cursor.
#[tokio::test]
async fn earlier_confirmation_in_a_channel_does_not_lower_the_cursor() {
    let mut script = Script::open(&[]);
    script.load_channel(2);
    script.confirm(8, DELIVERED);
    assert_eq!(script.expect_cursor(), marks(8, 2));
    script.confirm(5, DELIVERED);
    assert_eq!(script.expect_cursor(), marks(8, 2));
}

#[tokio::test]
async fn channel_that_is_loaded_from_a_lagging_replica_keeps_its_read_marker() {
    for was_tracked in [true, false] {
        let mut script = Script::open(&[]);
        if was_tracked {
            script.load_channel(0);
        }
        script.confirm_at_leader(9, marks(9, 9));
        script.session.handle_position(conversation(), None);
        script.load_channel(0);
        script.confirm(3, READ);
        assert_eq!(script.expect_cursor(), marks(9, 9));
    }
}
