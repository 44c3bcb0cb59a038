//! Tests of what both stores do with encrypted messages: relations, backup marks, unreadable ranges
//! and search.

use proto::frames::{Relation, RelationKind, sealed::Content};

use super::*;
use crate::search::StoredQuery;
use crate::timeline;

fn id(seq: u64) -> CanonicalId {
    CanonicalId { conversation: direct_with("ben"), seq: Seq(seq) }
}

fn with_body(seq: u64, sender: &str, body: frames::MessageBody) -> frames::Message {
    let base = message(seq, &format!("chain {seq}"));
    frames::Message { sender: sender.into(), body: Some(body), ..base }
}

fn sealed(seq: u64, sender: &str, content: Content) -> Record {
    let sealed = Some(frames::Sealed { epoch: 1, content: Some(content), silent: false });
    let body = frames::MessageBody { sealed, ..Default::default() };
    Record::Message(Box::new(with_body(seq, sender, body)))
}

fn ciphertext(seq: u64, sender: &str) -> Record {
    sealed(seq, sender, Content::Message(Bytes::from_static(b"not to be read")))
}

fn decrypted(seq: u64, sender: &str, text: &str, relation: Option<Relation>) -> Record {
    let body = frames::MessageBody { text: text.into(), relation, ..Default::default() };
    Record::Message(Box::new(with_body(seq, sender, encryption_status::decrypted_body(1, body))))
}

/// Returns a relation to ben's message at `seq`.
fn relation_to(kind: RelationKind, seq: u64) -> Relation {
    Relation { kind: kind.into(), seq, sender: "ben".into(), message_id: format!("b{seq}") }
}

fn edit(seq: u64, sender: &str, target: u64, text: &str) -> Record {
    decrypted(seq, sender, text, Some(relation_to(RelationKind::Edit, target)))
}

fn reaction(seq: u64, sender: &str, target: u64, text: &str) -> Record {
    decrypted(seq, sender, text, Some(relation_to(RelationKind::Reaction, target)))
}

fn restored(seq: u64, sender: &str, text: &str) -> Record {
    let body = Some(frames::MessageBody { text: text.into(), ..Default::default() });
    let entry = frames::BackedUpMessage {
        sender: sender.into(),
        message_id: format!("b{seq}"),
        body,
        signer: None,
    };
    Record::Restored { id: id(seq), entry: Box::new(entry) }
}

/// Returns the text of each message that is displayed, followed by one `*` for each edit and then
/// by the message's reactions.
fn displayed(store: &mut dyn Store, limit: usize) -> Vec<String> {
    let page =
        timeline::page(store, direct_with("ben"), None, limit).expect("read succeeds").fold(None);
    let mut texts = Vec::new();
    for message in page.messages {
        let status = EncryptionStatus::of(&message);
        let mut text = message.body.unwrap_or_default().text;
        if status == EncryptionStatus::Relation {
            assert_eq!(text, "", "a relation has no text of its own");
            continue;
        }
        let state = message.state.unwrap_or_default();
        text.push_str(&"*".repeat(state.edits as usize));
        for reaction in state.reactions {
            text.push_str(&format!(" [{} {}]", reaction.user, reaction.text));
        }
        texts.push(text);
    }
    texts
}

fn marked(store: &mut dyn Store, mark: KeyBackupMark) -> Vec<u64> {
    store.marked(mark, usize::MAX).expect("read succeeds").iter().map(|id| id.seq.0).collect()
}

fn holds_text(store: &mut dyn Store, text: &str) -> bool {
    let bodies = history(store).messages.into_iter().filter_map(|message| message.body);
    bodies.map(|body| body.text).any(|stored| stored == text)
}

#[test]
fn relations_apply_in_seq_order_however_they_arrive() {
    let records = [
        decrypted(1, "ben", "helo", None),
        edit(2, "ben", 1, "hallo"),
        reaction(3, "anna", 1, "?"),
        edit(4, "ben", 1, "hello"),
        reaction(5, "ben", 1, "!"),
        reaction(6, "anna", 1, "+1"),
        reaction(7, "ben", 1, ""),
    ];
    for rotation in 0..records.len() {
        for_each_store(|store| {
            let mut arrival = records.to_vec();
            arrival.reverse();
            arrival.rotate_left(rotation);
            commit_durably(store, &arrival);
            assert_eq!(displayed(store, 1), ["hello** [anna +1]"], "rotation {rotation}");
            let listed =
                timeline::conversations(store).expect("read succeeds").fold(None).remove(0);
            assert_eq!((listed.last_message.map(|it| it.seq), listed.last_seq), (Some(1), Seq(7)));
        });
    }
}

#[test]
fn silent_message_without_keys_is_hidden_until_it_turns_out_to_have_content() {
    let content = Some(Content::Message(Bytes::from_static(b"not to be read")));
    let payload = Some(frames::Sealed { epoch: 1, content, silent: true });
    let body = frames::MessageBody { sealed: payload, ..Default::default() };
    let messages = vec![with_body(2, "ben", body)];
    let deliver = frames::Deliver { messages, catching_up: false };
    let mut frame = proto::frame::ServerFrame::Deliver(deliver);
    encryption_status::sanitize_frame(&mut frame);
    let proto::frame::ServerFrame::Deliver(deliver) = frame else { panic!("still a delivery") };
    let silent = Record::Message(Box::new(deliver.messages[0].clone()));
    let preview = |store: &mut dyn Store| {
        let listed = timeline::conversations(store).expect("read succeeds").fold(None).remove(0);
        listed.last_message.map(|message| message.seq)
    };
    for_each_store(|store| {
        commit_durably(store, &[decrypted(1, "ben", "hello", None), silent.clone()]);
        assert_eq!(preview(store), Some(1));
        commit_durably(store, &[restored(2, "ben", "no relation")]);
        assert_eq!(preview(store), Some(2));
    });
}

#[test]
fn hostile_relations_and_forged_reactions_are_ignored() {
    for_each_store(|store| {
        let renumbered = Relation { message_id: "b9".into(), ..relation_to(RelationKind::Edit, 1) };
        let unknown = Relation { kind: 99, ..relation_to(RelationKind::Edit, 1) };
        let records = [
            decrypted(1, "ben", "first", None),
            sealed(2, "ben", Content::Handshake(frames::Handshake::default())),
            edit(3, "anna", 1, "another user's"),
            reaction(4, "ben", 2, "to a handshake"),
            edit(5, "ben", 4, "of a relation"),
            edit(6, "ben", 11, "of a later message"),
            reaction(7, "anna", 1, &"x".repeat(65)),
            decrypted(8, "ben", "of another id", Some(renumbered)),
            decrypted(9, "ben", "of an unknown kind", Some(unknown)),
            edit(10, "ben", u64::MAX, "out of range"),
            decrypted(11, "ben", "last", None),
            change_record(1, "ben", reacted(1, "forged")),
        ];
        commit_durably(store, &records);
        assert_eq!(displayed(store, 100), ["first", "", "last"]);
        assert_eq!(displayed(store, 2), ["", "last"], "relations do not count towards the limit");
    });
}

#[test]
fn deleted_message_loses_its_relations_and_does_not_come_back() {
    for_each_store(|store| {
        commit_durably(store, &[decrypted(1, "ben", "secret", None), edit(2, "ben", 1, "early")]);
        assert_eq!(marked(store, KeyBackupMark::Due), [1, 2]);
        commit_durably(store, &[change_record(1, "ben", Kind::Deleted(1))]);
        // The upload that was in flight completes, and a later edit arrives.
        let uploaded = Record::KeyBackupSynced { id: id(1), mark: KeyBackupMark::Due };
        commit_durably(store, &[uploaded, edit(3, "ben", 1, "late"), restored(1, "ben", "secret")]);
        assert!(!["secret", "early", "late"].iter().any(|text| holds_text(store, text)));
        assert_eq!(displayed(store, 100), [""]);
        assert_eq!(marked(store, KeyBackupMark::Deleted), [1, 2]);
        commit_durably(
            store,
            &[Record::KeyBackupSynced { id: id(1), mark: KeyBackupMark::Deleted }],
        );
        assert_eq!(marked(store, KeyBackupMark::Deleted), [2]);
    });
}

#[test]
fn decrypted_message_is_not_evicted_even_after_its_upload() {
    for_each_store(|store| {
        let far = MESSAGES_PER_CONVERSATION_MAX + 1;
        commit_durably(store, &[decrypted(1, "ben", "old", None), ciphertext(far, "ben")]);
        assert_eq!(marked(store, KeyBackupMark::Due), [1]);
        let uploaded = Record::KeyBackupSynced { id: id(1), mark: KeyBackupMark::Due };
        commit_durably(store, &[uploaded, ciphertext(far + 1, "ben")]);
        assert!(holds_text(store, "old"));
    });
}

#[cfg(feature = "sqlite")]
#[test]
fn total_limit_does_not_evict_decrypted_messages() {
    let dir = tempfile::tempdir().expect("temporary directory is created");
    let store = SqliteStore::open(&dir.path().join("a.db")).expect("a new store is created");
    let mut store = store.with_messages_max(1);
    store.load(&anna()).expect("a new store has no owner");
    commit_durably(&mut store, &[1, 2, 3].map(|seq| decrypted(seq, "ben", "kept", None)));
    assert_eq!(marked(&mut store, KeyBackupMark::Due), [1, 2, 3]);
}

#[test]
fn deletion_leaves_the_marks_of_much_older_messages() {
    for_each_store(|store| {
        let far = MESSAGES_PER_CONVERSATION_MAX + 2;
        let records = [
            decrypted(1, "ben", "deleted", None),
            decrypted(2, "ben", "kept", None),
            decrypted(far, "ben", "deleted later", None),
            change_record(1, "ben", Kind::Deleted(1)),
            change_record(2, "ben", Kind::Deleted(far)),
        ];
        commit_durably(store, &records);
        assert_eq!(marked(store, KeyBackupMark::Deleted), [1, far]);
        assert_eq!(marked(store, KeyBackupMark::Due), [2]);
    });
}

#[test]
fn expiry_erases_later_relations_and_is_marked_once() {
    for_each_store(|store| {
        let expired = [Record::Expired { conversation: direct_with("ben"), up_to: Seq(1) }];
        commit_durably(store, &[decrypted(1, "ben", "old", None), edit(2, "ben", 1, "newer")]);
        commit_durably(store, &expired);
        commit_durably(store, &[restored(1, "ben", "old")]);
        assert!(!holds_text(store, "old") && !holds_text(store, "newer"));
        assert_eq!(marked(store, KeyBackupMark::Expired), [1]);
        assert_eq!(marked(store, KeyBackupMark::Deleted), [2]);
        commit_durably(
            store,
            &[Record::KeyBackupSynced { id: id(1), mark: KeyBackupMark::Expired }],
        );
        commit_durably(store, &expired);
        assert!(marked(store, KeyBackupMark::Expired).is_empty());
    });
}

#[test]
fn entry_fills_only_an_unreadable_message_of_the_same_sender() {
    for_each_store(|store| {
        commit_durably(store, &[message_record(1), ciphertext(2, "ben"), ciphertext(3, "ben")]);
        assert_eq!(marked(store, KeyBackupMark::Missing), [2, 3]);
        let entries = [(1, "ben"), (2, "ben"), (3, "anna"), (4, "ben")];
        commit_durably(store, &entries.map(|(seq, sender)| restored(seq, sender, "filled")));
        let uploaded = Record::KeyBackupSynced { id: id(2), mark: KeyBackupMark::Due };
        commit_durably(store, &[uploaded, ciphertext(2, "ben")]);
        assert_eq!(displayed(store, 100), ["text 1", "filled", ""]);
        assert_eq!(marked(store, KeyBackupMark::Uploaded), [2]);
        commit_durably(store, &[Record::KeyBackupReset]);
        assert_eq!(marked(store, KeyBackupMark::Due), [2]);
        commit_durably(store, &[Record::ResetConversation(direct_with("ben"))]);
        assert!(marked(store, KeyBackupMark::Due).is_empty());
    });
}

#[test]
fn unreadable_ranges_cover_undecrypted_and_unfetched_messages_of_others() {
    for_each_store(|store| {
        let records = [
            message_record(2),
            ciphertext(5, "ben"),
            ciphertext(6, "anna"),
            decrypted(7, "ben", "readable", None),
            ciphertext(8, "ben"),
            reaction(9, "ben", 7, "+1"),
        ];
        commit_durably(store, &records);
        let mut ranges = |first: u64, last: u64| -> Vec<(u64, u64)> {
            let found = timeline::unreadable(
                store,
                direct_with("ben"),
                &user("anna"),
                Seq(first),
                Seq(last),
            );
            found.expect("read succeeds").iter().map(|(first, last)| (first.0, last.0)).collect()
        };
        assert_eq!(ranges(1, 10), [(3, 5), (8, 8), (10, 10)]);
        assert_eq!(ranges(5, 7), [(5, 5)]);
    });
}

#[test]
fn search_finds_the_current_text_of_encrypted_conversations_only() {
    for_each_store(|store| {
        let found = |store: &mut dyn Store, query: &str| -> Vec<u64> {
            let messages = timeline::search(store, direct_with("ben"), &StoredQuery::parse(query));
            messages.expect("read succeeds").iter().map(|message| message.seq).collect()
        };
        commit_durably(store, &[message_record(1)]);
        assert!(found(store, "text").is_empty(), "the cluster searches this conversation");
        commit_durably(
            store,
            &[decrypted(2, "ben", "at noon", None), edit(3, "ben", 2, "Old MILL")],
        );
        assert_eq!(found(store, "text"), [1]);
        assert_eq!(found(store, "mill ol"), [2]);
        assert!(found(store, "noon").is_empty());
    });
}

#[test]
fn node_cannot_change_or_hide_a_handshake_that_the_user_must_see() {
    use encryption_status::{processed_handshake_body, unreadable_body, with_silent};

    use crate::UnreadableReason::{BeforeJoining, InvalidHandshake};

    for_each_store(|store| {
        let added = [crate::NewDevice { user: user("ben"), device: DeviceId(9) }];
        let notices = [
            with_body(1, "ben", processed_handshake_body(1, &added)),
            with_body(2, "ben", unreadable_body(1, InvalidHandshake)),
        ];
        let record = |message: &frames::Message| Record::Message(Box::new(message.clone()));
        for notice in &notices {
            let seq = notice.seq;
            let state = Some(frames::MessageState { deleted: true, ..Default::default() });
            let deleted = frames::Message { state, ..with_body(seq, "ben", Default::default()) };
            let silent =
                with_body(seq, "eve", with_silent(unreadable_body(1, BeforeJoining), true));
            let records = [
                record(&deleted),
                record(notice),
                sealed(seq, "ben", Content::Handshake(frames::Handshake::default())),
                change_record(seq, "ben", Kind::Deleted(seq)),
                record(&deleted),
                record(&silent),
                record(&frames::Message { chain: "another".into(), ..silent }),
                edit(seq, "ben", 1, "decrypted"),
                restored(seq, "ben", "from the backup"),
            ];
            let conflicts = store.commit(&records, CommitMode::Durable).expect("committed");
            assert_eq!(conflicts, [], "a conflict would discard the history");
        }
        assert_eq!(history(store).messages, notices);
    });
}

#[test]
fn expiry_and_a_claimed_rewrite_leave_the_secrets_that_hold_the_warnings() {
    for_each_store(|store| {
        let conversation = direct_with("ben");
        let records = [
            Record::Secret { conversation: None, name: b"trust".to_vec(), value: Some(vec![1]) },
            Record::Expired { conversation, up_to: Seq(u64::MAX) },
            Record::ResetConversation(conversation),
        ];
        commit_durably(store, &records);
        assert_eq!(store.load(&anna()).expect("loaded").secrets.len(), 1);
    });
}
