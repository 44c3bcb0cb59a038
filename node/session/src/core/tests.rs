//! Scripted tests of the session state machine: feed inputs, then assert on the actions.

use std::collections::{BTreeMap, BTreeSet};

use ::delivery::fanout::{Hint, MailboxLag, SharedMessage};
use chat::{
    Body, Chain, ChangeNumber, Command, CommitInfo, ConversationId, ConversationKind, DeviceId,
    Message, MessageId, OrderNumber, Outcome, Refusal, Seq, Timestamp,
};
use proto::frame::{SendRequest, SendTarget};
use shard::read::history::{Consistency, HistoryQuery, HistoryScope, PagePosition};
use shard::routing::router::RouteError;
use shard::state::Audience;
use shard::testing::user;

use super::*;
use crate::deliveries::DevicePosition;
use crate::protocol::{SendAck, Watermarks};
use crate::send::{ProposalError, SubmittedMessage};

const DEVICE: DeviceId = DeviceId(1);

mod changes;
mod cursors;
mod delivery;

struct Script {
    session: Session,
    now: Instant,
}

/// Returns all slots, as for a node that has caught up with every shard.
fn all_slots() -> BTreeSet<u16> {
    (0..chat::SLOTS).collect()
}

fn alice() -> Identity {
    Identity { user: user("alice"), device: DEVICE }
}

fn kind() -> Arc<ConversationKind> {
    Arc::new(ConversationKind::Direct { low: user("alice"), high: user("bob") })
}

fn conversation() -> ConversationId {
    ConversationId::direct(&user("alice"), &user("bob"))
}

fn message(seq: u64, from: &str, device: u64, id: &str) -> Message {
    Message {
        conversation: conversation(),
        seq: Seq(seq),
        sender: user(from),
        device: DeviceId(device),
        order: OrderNumber(seq),
        message_id: MessageId::parse(id).expect("valid"),
        at: Timestamp(seq),
        body: Body::default(),
        chain: Chain::default(),
        erased: None,
    }
}

fn from_bob(seq: u64) -> Message {
    message(seq, "bob", 2, &format!("b{seq}"))
}

fn hint(message: Message) -> Hint {
    let members = BTreeMap::new();
    let audience = Arc::new(Audience { kind: (*kind()).clone(), members, is_channel: false });
    Hint::Message(Arc::new(SharedMessage::new(Arc::new(message), audience)))
}

fn position_at(next: u64, last: u64) -> DevicePosition {
    DevicePosition {
        kind: kind(),
        is_channel: false,
        is_encrypted: false,
        visible_from: Seq(1),
        next: Seq(next),
        last: Seq(last),
        skip_own_until: Seq(0),
        cursor: Watermarks { delivered: Seq(next - 1), read: Seq(0) },
        next_change: ChangeNumber(1),
        last_change: ChangeNumber(0),
        confirmed_change: ChangeNumber(0),
        is_marked_unread: false,
    }
}

fn accepted(seq: u64) -> Result<Outcome, ProposalError> {
    Ok(Outcome::Accepted(CommitInfo {
        seq: Seq(seq),
        order: OrderNumber(1),
        ..CommitInfo::default()
    }))
}

impl Script {
    /// A session that has not received a token.
    fn unauthenticated() -> Self {
        let now = Instant::now();
        Self { session: Session::new(now, None), now }
    }

    /// A session whose token was accepted.
    fn authenticated() -> Self {
        let now = Instant::now();
        let mut script = Self { session: Session::new(now, Some(Credentials::default())), now };
        assert!(matches!(script.session.poll_action(), Some(Action::Authenticate(_))));
        let rate_limiter = Arc::new(SharedBucket::new(runtime::config::RateLimit {
            per_second: 1000,
            burst: 1000,
        }));
        let connection_id = "c".to_owned();
        let resume = String::new();
        let reset = false;
        let client =
            AuthenticatedClient { identity: alice(), connection_id, rate_limiter, resume, reset };
        script.session.handle_authenticated(Ok(client));
        assert!(matches!(script.next_output(), SessionOutput::Welcome { .. }));
        assert!(matches!(script.session.poll_action(), Some(Action::LoadPositions)));
        script
    }

    /// Returns a session that has loaded `positions`. Each is given as the next seq to deliver and
    /// the conversation's last seq.
    fn open(positions: &[(u64, u64)]) -> Self {
        let mut script = Self::authenticated();
        let positions =
            positions.iter().map(|(next, last)| (conversation(), position_at(*next, *last)));
        script.session.handle_positions(positions.collect(), &all_slots());
        script
    }

    /// Expects a read of the watermarks and answers it with `watermarks`.
    fn answer_watermarks(&mut self, watermarks: &chat::ReceiptWatermarks) {
        let action = self.session.poll_action();
        assert!(
            matches!(action, Some(Action::ReadWatermarks(id)) if id == conversation()),
            "{action:?}"
        );
        self.session.handle_watermarks(conversation(), watermarks);
    }

    /// A session that has caught up.
    fn live(last: u64) -> Self {
        let mut script = Self::open(&[(last + 1, last)]);
        assert!(matches!(script.next_output(), SessionOutput::CaughtUp));
        script
    }

    fn next_output(&mut self) -> SessionOutput {
        match self.session.poll_action() {
            Some(Action::Emit(output)) => output,
            other => panic!("expected an output, got {other:?}"),
        }
    }

    fn expect_idle(&mut self) {
        let action = self.session.poll_action();
        assert!(action.is_none(), "expected nothing, got {action:?}");
    }

    /// Expects a read of the messages after `after` and answers it with `page`.
    fn answer_read(&mut self, after: u64, page: &[Message]) {
        match self.session.poll_action() {
            Some(Action::ReadMessages { conversation: id, after: from }) => {
                assert_eq!((id, from), (conversation(), Seq(after)));
                self.session.handle_page(id, Some(page.to_vec().into()));
            }
            other => panic!("expected a read, got {other:?}"),
        }
    }

    /// Expects a batch of stored messages with these seqs.
    fn expect_stored(&mut self, seqs: &[u64], during_catch_up: bool) {
        match self.next_output() {
            SessionOutput::Messages { messages, catching_up, .. } => {
                let actual: Vec<u64> = messages.iter().map(|message| message.seq.0).collect();
                assert_eq!((actual.as_slice(), catching_up), (seqs, during_catch_up));
            }
            other => panic!("expected messages, got {other:?}"),
        }
    }

    fn expect_live(&mut self, seq: u64) {
        match self.next_output() {
            SessionOutput::Live(delivery) => assert_eq!(delivery.message().seq, Seq(seq)),
            other => panic!("expected a live message, got {other:?}"),
        }
    }

    fn request_send(&mut self, tag: u64, id: &str) {
        let request = SendRequest {
            tag,
            to: SendTarget::Receiver(user("bob")),
            order: None,
            predecessor: None,
            message_id: MessageId::parse(id).expect("valid"),
            body: Body::default(),
        };
        self.session.handle_request(
            self.now,
            ClientRequest::Send(SubmittedMessage {
                sender: None,
                referenced: BTreeSet::new(),
                request,
            }),
        );
    }

    fn send(&mut self, tag: u64, id: &str) -> Ticket {
        self.request_send(tag, id);
        self.expect_proposal().0
    }

    fn expect_proposal(&mut self) -> (Ticket, Command) {
        match self.session.poll_action() {
            Some(
                Action::Propose { ticket, proposal } | Action::Confirm { ticket, proposal, .. },
            ) => (ticket, proposal.command),
            other => panic!("expected a proposal, got {other:?}"),
        }
    }

    fn expect_send_result(&mut self, tag: u64) -> Result<SendAck, Problem> {
        match self.next_output() {
            SessionOutput::SendResult { tag: actual_tag, result, .. } => {
                assert_eq!(actual_tag, tag);
                result
            }
            other => panic!("expected a send result, got {other:?}"),
        }
    }

    fn expect_closed(&mut self, code: ProblemCode, reason: CloseReason) {
        match self.next_output() {
            SessionOutput::Failed(problem) => assert_eq!(problem.code, code),
            other => panic!("expected a problem, got {other:?}"),
        }
        match self.session.poll_action() {
            Some(Action::Close(closed)) => assert_eq!(closed, reason),
            other => panic!("expected a close, got {other:?}"),
        }
        assert!(self.session.is_closed());
    }
}

#[tokio::test]
async fn connection_without_token_closes_at_auth_timeout() {
    let mut script = Script::unauthenticated();
    let deadline = script.session.poll_timeout().expect("the authentication timer is set");
    assert_eq!(deadline, script.now + AUTH_TIMEOUT);
    script.session.handle_timeout(deadline - Duration::from_millis(1));
    script.expect_idle();
    script.session.handle_timeout(deadline);
    script.expect_closed(ProblemCode::Unauthenticated, CloseReason::Unauthenticated);
}

#[tokio::test]
async fn request_before_token_closes_connection() {
    let mut script = Script::unauthenticated();
    script.request_send(1, "m");
    script.expect_closed(ProblemCode::Unauthenticated, CloseReason::Unauthenticated);
    script.expect_idle();
}

#[tokio::test]
async fn pending_token_pauses_reads_and_rejected_token_closes() {
    let mut script = Script::unauthenticated();
    script.session.handle_request(script.now, ClientRequest::Hello(Credentials::default()));
    assert!(matches!(script.session.poll_action(), Some(Action::Authenticate(_))));
    assert!(!script.session.wants_frames() && script.session.poll_timeout().is_none());
    script.session.handle_authenticated(Err(Problem::from_code(ProblemCode::SessionEnded)));
    script.expect_closed(ProblemCode::SessionEnded, CloseReason::Unauthenticated);
}

#[tokio::test]
async fn a_sender_does_not_get_its_own_message_back() {
    // The hint arrives before the outcome.
    let mut script = Script::live(4);
    let ticket = script.send(9, "mine");
    script.session.handle_hint(hint(message(5, "alice", 1, "mine")));
    script.expect_idle();
    script.session.handle_outcome(ticket, accepted(5));
    assert_eq!(script.expect_send_result(9).map(|stored| stored.seq), Ok(Seq(5)));
    script.session.handle_hint(hint(from_bob(6)));
    script.expect_live(6);

    // Second case: the outcome of the send arrives before the hint for it, and a message from Bob
    // arrives between the two.
    let mut script = Script::live(4);
    let ticket = script.send(9, "mine");
    script.session.handle_outcome(ticket, accepted(6));
    assert_eq!(script.expect_send_result(9).map(|stored| stored.seq), Ok(Seq(6)));
    script.session.handle_hint(hint(from_bob(5)));
    script.expect_live(5);
    script.session.handle_hint(hint(message(6, "alice", 1, "mine")));
    script.expect_idle();
    script.session.handle_hint(hint(from_bob(7)));
    script.expect_live(7);
    script.expect_idle();
}

#[tokio::test]
async fn hint_of_acked_message_is_skipped_unless_it_reveals_gap() {
    let mut script = Script::live(4);
    let ticket = script.send(1, "one");
    script.session.handle_outcome(ticket, accepted(5));
    assert!(script.expect_send_result(1).is_ok());
    assert!(script.session.try_skip_hint(conversation(), Seq(5)));
    assert_eq!(script.session.last_seq(conversation()), Seq(5), "as if the hint had arrived");

    let ticket = script.send(2, "two");
    script.session.handle_outcome(ticket, accepted(7));
    assert!(script.expect_send_result(2).is_ok());
    assert!(!script.session.try_skip_hint(conversation(), Seq(7)), "the hint reveals a gap");
    script.session.handle_hint(hint(message(7, "alice", 1, "two")));
    script.answer_read(5, &[from_bob(6), message(7, "alice", 1, "two")]);
    script.expect_stored(&[6], false);
    script.expect_idle();
}

#[tokio::test]
async fn own_messages_in_a_gap_are_skipped() {
    let mut script = Script::live(4);
    let acked = script.send(1, "one");
    let waiting = script.send(2, "two");
    script.session.handle_outcome(acked, accepted(6));
    assert!(script.expect_send_result(1).is_ok());
    script.session.handle_hint(hint(from_bob(8)));
    let one = message(6, "alice", 1, "one");
    let two = message(7, "alice", 1, "two");
    script.answer_read(4, &[from_bob(5), one, two, from_bob(8)]);
    script.expect_stored(&[5, 8], false);
    script.session.handle_outcome(waiting, accepted(7));
    assert!(script.expect_send_result(2).is_ok());
    script.expect_idle();
}

#[tokio::test]
async fn own_messages_from_other_devices_and_connections_are_delivered() {
    let mut script = Script::live(4);
    script.session.handle_hint(hint(message(5, "alice", 7, "phone")));
    script.expect_live(5);
    script.session.handle_hint(hint(message(6, "alice", 1, "other link")));
    script.expect_live(6);
}

#[tokio::test]
async fn message_with_unknown_outcome_is_not_echoed() {
    let mut script = Script::live(4);
    let ticket = script.send(1, "mine");
    script.session.handle_outcome(ticket, Err(ProposalError::Route(RouteError::Unknown)));
    let problem = script.expect_send_result(1).expect_err("the outcome is unknown");
    assert!(problem.code.is_unknown() && problem.code.retryable());
    script.session.handle_hint(hint(message(5, "alice", 1, "mine")));
    script.expect_idle();
    let retry = script.send(2, "mine");
    let commit = CommitInfo { seq: Seq(5), ..CommitInfo::default() };
    script.session.handle_outcome(retry, Ok(Outcome::Duplicate(commit)));
    let stored = script.expect_send_result(2).expect("it was stored the first time");
    assert!(stored.duplicate && stored.seq == Seq(5));
}

#[tokio::test]
async fn stale_grant_is_reported_as_retryable() {
    let mut script = Script::live(4);
    let ticket = script.send(1, "mine");
    script.session.handle_outcome(ticket, Ok(Outcome::Refused(Refusal::StaleGrant)));
    let problem = script.expect_send_result(1).expect_err("the grant is stale");
    assert!(problem.code.retryable() && !problem.code.is_unknown(), "{problem:?}");
    assert!(problem.retry_after.is_some());
}

#[tokio::test]
async fn outcomes_are_sent_in_completion_order_with_their_tags() {
    let mut script = Script::live(0);
    let tickets: Vec<Ticket> = (1..=3).map(|tag| script.send(tag, &format!("m{tag}"))).collect();
    script.session.handle_outcome(tickets[2], accepted(1));
    assert_eq!(script.expect_send_result(3).map(|stored| stored.seq), Ok(Seq(1)));
    let expected = OrderNumber(2);
    let refused = Outcome::Refused(Refusal::OutOfOrder { expected });
    script.session.handle_outcome(tickets[0], Ok(refused));
    let problem = script.expect_send_result(1).expect_err("it was refused");
    assert_eq!((problem.code, problem.expected), (ProblemCode::OutOfOrder, Some(2)));
    script.session.handle_outcome(tickets[1], accepted(2));
    assert_eq!(script.expect_send_result(2).map(|stored| stored.seq), Ok(Seq(2)));
}

#[tokio::test]
async fn reads_pause_at_in_flight_send_limit() {
    let mut script = Script::live(0);
    let limit = crate::sends::SENDS_IN_FLIGHT_MAX as u64;
    let tickets: Vec<Ticket> = (0..limit).map(|tag| script.send(tag, &format!("m{tag}"))).collect();
    assert!(!script.session.wants_frames());
    script.session.handle_outcome(tickets[0], accepted(1));
    assert!(script.session.wants_frames());
}

#[tokio::test]
async fn forged_sender_is_rejected() {
    let mut script = Script::live(0);
    let request = SendRequest {
        tag: 4,
        to: SendTarget::Receiver(user("bob")),
        order: None,
        predecessor: None,
        message_id: MessageId::parse("m").expect("valid"),
        body: Body::default(),
    };
    let message = SubmittedMessage {
        sender: Some("mallory".to_owned()),
        referenced: BTreeSet::new(),
        request,
    };
    script.session.handle_request(script.now, ClientRequest::Send(message));
    let problem =
        script.expect_send_result(4).expect_err("the sender is not the authenticated user");
    assert_eq!(problem.code, ProblemCode::NotAllowed);
    assert_eq!(problem.field.as_deref(), Some("senderId"));
    script.expect_idle();
}

#[tokio::test]
async fn rate_limited_send_is_rejected_with_retry_after() {
    let now = Instant::now();
    let mut script = Script { session: Session::new(now, Some(Credentials::default())), now };
    script.session.poll_action();
    let rate_limiter =
        Arc::new(SharedBucket::new(runtime::config::RateLimit { per_second: 10, burst: 1 }));
    let connection_id = "c".to_owned();
    let resume = String::new();
    let reset = false;
    let client =
        AuthenticatedClient { identity: alice(), connection_id, rate_limiter, resume, reset };
    script.session.handle_authenticated(Ok(client));
    while script.session.poll_action().is_some() {}
    script.send(1, "one");
    script.request_send(2, "two");
    let problem = script.expect_send_result(2).expect_err("the rate limit is exceeded");
    assert_eq!(problem.code, ProblemCode::RateLimited);
    assert_eq!(problem.retry_after, Some(Duration::from_millis(100)));
}

#[tokio::test]
async fn confirmation_is_proposed_at_once_unless_the_cursor_covers_it() {
    let mut script = Script::live(9);
    let confirm = |tag, seq| ClientRequest::Confirm {
        tag,
        conversation: conversation(),
        seq: Seq(seq),
        read: true,
        unreadable: Default::default(),
    };
    let tickets = [(1, 9, true), (2, 10, false)].map(|(tag, seq, exists)| {
        script.session.handle_request(script.now, confirm(tag, seq));
        match script.session.poll_action() {
            Some(Action::Confirm { ticket, is_known, .. }) if is_known == exists => ticket,
            other => panic!("expected a confirmation of {seq}, got {other:?}"),
        }
    });
    let cursor = CommitInfo { delivered: Seq(9), read: Seq(9), ..CommitInfo::default() };
    script.session.handle_outcome(tickets[0], Ok(Outcome::Accepted(cursor)));
    script.session.handle_request(script.now, confirm(3, 6));
    for expected in [1, 3] {
        let output = script.next_output();
        let is_expected = matches!(output, SessionOutput::Confirmed { tag, result: Ok(_), .. } if tag == expected);
        assert!(is_expected, "{output:?}");
    }
    script.expect_idle();
}

#[tokio::test]
async fn ninth_concurrent_history_request_is_rejected() {
    let mut script = Script::live(4);
    let query = HistoryQuery {
        target: HistoryScope::Conversation(conversation()),
        position: PagePosition::After(None),
        limit: 1,
        consistency: Consistency::Local,
        bytes_max: usize::MAX,
    };
    for tag in 1..=9 {
        let query = query.clone();
        script.session.handle_request(script.now, ClientRequest::ReadHistory { tag, query });
    }
    for _ in 1..=8 {
        assert!(matches!(script.session.poll_action(), Some(Action::ReadHistory { .. })));
    }
    let SessionOutput::HistoryPage { tag: 9, result: Err(refused) } = script.next_output() else {
        panic!("expected a rejection")
    };
    assert_eq!((refused.code, refused.retry_after.is_some()), (ProblemCode::Overloaded, true));
    script.expect_idle();
}

#[tokio::test]
async fn ended_session_closes_and_ignores_further_input() {
    let mut script = Script::live(4);
    let ticket = script.send(1, "m");
    script.session.handle_session_ended(ProblemCode::SessionEnded);
    script.expect_closed(ProblemCode::SessionEnded, CloseReason::Unauthenticated);
    script.session.handle_hint(hint(from_bob(5)));
    script.session.handle_outcome(ticket, accepted(6));
    script.request_send(2, "n");
    script.expect_idle();
}

#[tokio::test]
async fn stopping_node_sends_go_away_and_closes() {
    let mut script = Script::live(4);
    script.session.handle_stop(vec!["127.0.0.1:7410".to_owned()], None);
    assert!(
        matches!(script.next_output(), SessionOutput::GoAway { addresses, .. } if addresses.len() == 1)
    );
    let end = script.session.poll_action();
    assert!(matches!(end, Some(Action::Close(CloseReason::GoingAway))), "{end:?}");
}

/// What a connection reads from the shard can be newer than the hints that it has received.
///
/// Here the user was removed from a channel and has rejoined. The hint about the removal arrives
/// late, when the connection has already sent the posts from after the rejoin.
#[test]
fn channel_head_after_a_late_removal_follows_the_posts_that_were_sent() {
    let group = chat::GroupId::parse("news").expect("valid");
    let name = String::new();
    let id = ConversationId::group(&group);
    let history = chat::HistoryVisibility::SinceJoin;
    let kind = Arc::new(ConversationKind::Group { group, name, history });
    let rejoined_after_13 = DevicePosition { kind, is_channel: true, ..position_at(14, 14) };
    let mut deliveries = crate::deliveries::DeliveryTracker::default();
    deliveries.accept_channel(id, rejoined_after_13.clone());
    assert!(deliveries.is_contiguous(id, Seq(14)));
    deliveries.untrack(id);
    deliveries.start_channel_after(id, Seq(0));
    let head = deliveries.accept_channel(id, rejoined_after_13).expect("a new head");
    assert_eq!(head.last_seq, Seq(14));
    assert!(deliveries.is_contiguous(id, head.last_seq));
}
