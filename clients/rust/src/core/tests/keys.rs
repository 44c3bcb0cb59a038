//! Tests of messages that wait for a conversation's keys.

use chat::GroupId;
use e2ee::{EncryptionStatus, KeyRequest, KeyResponse, UnreadableReason};

use super::*;

fn connect_with_keys() -> (Harness, ConnectionId) {
    let (mut harness, conn) = Harness::connected(1);
    harness.install_keys();
    (harness, conn)
}

#[test]
fn message_that_waits_for_the_keys_of_a_gone_group_fails() {
    for code in [ProblemCode::NotAMember, ProblemCode::NoSuchConversation] {
        let (mut harness, conn) = connect_with_keys();
        harness.receive(conn, ServerFrame::CaughtUp(frames::CaughtUp {}));
        let team = GroupId::parse("team").expect("valid");
        let id = ConversationId::group(&team);
        harness.core.keys_mut().expect("keys").mark_encrypted(id);
        let request = SendRequest { to: SendTarget::Group(team), ..to_bob("a") };
        harness.core.send(harness.now, 1, id, request);
        let asked = std::iter::from_fn(|| harness.core.poll_action()).find_map(|it| match it {
            Action::RequestKeys(request, KeyRequest::FetchGroupInfo(_)) => Some(request),
            _ => None,
        });
        harness.core.on_key_response(harness.now, asked.expect("asked"), KeyResponse::Gone(code));
        harness.drain_actions();
        assert_eq!(harness.sent[&1].clone().expect_err("refused").code(), Some(code));
    }
}

#[test]
fn encrypted_conversation_with_a_waiting_message_is_read_ahead_of_the_backlog() {
    let (mut harness, conn) = connect_with_keys();
    harness.receive(conn, deliver(&[1]));
    harness.core.keys_mut().expect("keys").mark_encrypted(with_bob());
    harness.send("a");
    for seq in [2, 3] {
        let ClientFrame::ReadHistory(read) = harness.next_frame(conn) else { panic!("a read") };
        assert_eq!(read.after, seq - 1);
        assert!(harness.core.delivery.has_gap(with_bob()));
        let messages = vec![message(seq)];
        let page =
            frames::HistoryPage { tag: read.tag, messages, last_seq: 3, ..Default::default() };
        harness.receive(conn, ServerFrame::HistoryPage(page));
    }
    assert_eq!(harness.received(), [1, 2, 3]);
    assert!(!harness.core.delivery.has_gap(with_bob()));
}

struct UnreadableSecrets;

impl e2ee::SecretSource for UnreadableSecrets {
    fn load(&self, _: ConversationId) -> Result<Vec<e2ee::Secret>, e2ee::KeysError> {
        Err(e2ee::KeysError::Corrupt("a bad block".into()))
    }

    fn contains(&self, id: ConversationId, _: &[u8]) -> Result<bool, e2ee::KeysError> {
        self.load(id).map(|_| false)
    }
}

#[test]
fn nothing_is_shown_or_stored_after_a_secret_could_not_be_read() {
    let (mut harness, conn) = Harness::connected(1);
    harness.core.restore(crate::store::StoredState::default());
    harness.incoming();
    let own = e2ee::DeviceIdentity { user: alice().user, device: alice().device };
    let keys = e2ee::Keyring::restore(own, Vec::new(), Box::new(UnreadableSecrets));
    harness.core.install_keys(keys.expect("no conversation is read at the start"));
    // The keyring cannot read its secrets, so it cannot know that this plaintext message should
    // have been encrypted.
    let messages = vec![frames::Message { body: Some(Default::default()), ..message(1) }];
    let frame = ServerFrame::Deliver(frames::Deliver { messages, catching_up: true });
    harness.core.on_frame(harness.now, conn, frame);
    let error = harness.core.record_secrets().expect_err("the read has failed");
    harness.core.on_keys_failed(error.to_string());
    assert!(matches!(harness.incoming()[..], [ClientEvent::StoreFailed { .. }]));
    assert!(harness.core.take_records().0.is_empty());
    assert!(harness.core.actions.iter().all(|action| matches!(action, Action::Close(_))));
}

fn plaintext(seq: u64) -> frames::Message {
    let body = frames::MessageBody { text: "from the node".into(), ..Default::default() };
    frames::Message { body: Some(body), ..message(seq) }
}

const HIDDEN: EncryptionStatus =
    EncryptionStatus::Unreadable(UnreadableReason::UnexpectedPlaintext);

#[test]
fn history_page_hides_the_plaintext_after_its_ciphertext_also_if_that_was_stored_before() {
    let (mut harness, _) = connect_with_keys();
    let body = e2ee::status::unreadable_body(1, UnreadableReason::NotAttempted);
    let messages =
        vec![plaintext(1), frames::Message { body: Some(body), ..message(2) }, plaintext(3)];
    let mut frame =
        ServerFrame::HistoryPage(frames::HistoryPage { messages, ..Default::default() });
    harness.core.sanitize_frame(&mut frame);
    let ServerFrame::HistoryPage(page) = frame else { unreachable!("it was a page") };
    assert_eq!(EncryptionStatus::of(&page.messages[0]), EncryptionStatus::Plaintext);
    assert_eq!(EncryptionStatus::of(&page.messages[2]), HIDDEN);

    let mut stored = [1, 2, 9].map(plaintext);
    crate::relations::fold(&mut stored, Vec::new(), harness.core.keys_mut().as_deref());
    let statuses = stored.each_ref().map(EncryptionStatus::of);
    assert_eq!(statuses, [EncryptionStatus::Plaintext, HIDDEN, HIDDEN]);
}

#[test]
fn plaintext_from_before_the_encryption_is_delivered_unless_the_history_was_rewritten() {
    for (is_rewritten, expected) in [(false, EncryptionStatus::Plaintext), (true, HIDDEN)] {
        let (mut harness, conn) = connect_with_keys();
        let keys = harness.core.keys_mut().expect("keys");
        keys.mark_encrypted(with_bob());
        keys.on_ciphertext_stored(with_bob(), 3);
        if is_rewritten {
            keys.on_history_rewritten(with_bob());
        }
        let messages = vec![plaintext(2)];
        harness
            .receive(conn, ServerFrame::Deliver(frames::Deliver { messages, catching_up: false }));
        let Some(ClientEvent::Message(received)) = harness.incoming().pop() else {
            panic!("no message")
        };
        assert_eq!(EncryptionStatus::of(&received), expected);
    }
}

#[test]
fn message_or_acknowledgement_at_seq_0_is_refused() {
    let result = Some(sent::Result::Stored(frames::Stored::default()));
    for frame in [deliver(&[0]), ServerFrame::Sent(frames::Sent { result, ..Default::default() })] {
        assert!(!crate::core::has_valid_counters(&frame));
    }
}
