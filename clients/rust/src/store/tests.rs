//! Store tests. The same contract tests run against both implementations; the SQLite store also has
//! tests for locking, versions and ownership.

mod adoption;
mod encrypted;

use bytes::Bytes;
use chat::{Body, MessageId, Timestamp};
use e2ee::status as encryption_status;
use proto::frame::SendTarget;
use proto::frames::change_kind::Kind;

use super::*;
use crate::EncryptionStatus;

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

fn anna() -> StoreOwner {
    StoreOwner { user: user("anna"), device: DeviceId(u64::MAX - 1) }
}

fn direct_with(name: &str) -> ConversationId {
    ConversationId::direct(&user("anna"), &user(name))
}

fn request(id: &str) -> Box<SendRequest> {
    Box::new(SendRequest {
        tag: 0,
        to: SendTarget::Receiver(user("ben")),
        order: None,
        predecessor: None,
        message_id: MessageId::parse(id).expect("valid"),
        body: Body { text: format!("text of {id}"), ..Body::default() },
    })
}

fn message(seq: u64, chain: &str) -> frames::Message {
    frames::Message {
        conversation: Bytes::copy_from_slice(direct_with("ben").as_bytes()),
        seq,
        sender: "ben".into(),
        device: 2,
        receiver: "anna".into(),
        message_id: format!("b{seq}"),
        at_ms: seq * 1000,
        body: Some(frames::MessageBody { text: format!("text {seq}"), ..Default::default() }),
        chain: Bytes::copy_from_slice(chain.as_bytes()),
        ..Default::default()
    }
}

fn message_record(seq: u64) -> Record {
    Record::Message(Box::new(message(seq, &format!("chain {seq}"))))
}

fn change_record(number: u64, by: &str, what: Kind) -> Record {
    Record::Change(Box::new(frames::Change {
        conversation: Bytes::copy_from_slice(direct_with("ben").as_bytes()),
        number,
        by: by.into(),
        at_ms: 100_000 + number,
        after: 0,
        kind: Some(frames::ChangeKind { kind: Some(what) }),
    }))
}

fn reacted(seq: u64, reaction: &str) -> Kind {
    Kind::Reacted(frames::Reacted { seq, reaction: reaction.into() })
}

fn receipt(seq: u64, id: &str, order: u64) -> Box<SendReceipt> {
    let conversation = direct_with("ben");
    let message_id = MessageId::parse(id).expect("valid");
    let at = Timestamp(seq * 1000);
    let seq = Seq(seq);
    let order = OrderNumber(order);
    Box::new(SendReceipt { conversation, seq, at, message_id, order })
}

/// Runs `test` against each store implementation.
fn for_each_store(test: impl Fn(&mut dyn Store)) {
    let mut memory = MemoryStore::new();
    memory.load(&anna()).expect("a new store has no owner");
    test(&mut memory);
    #[cfg(feature = "sqlite")]
    {
        let dir = tempfile::tempdir().expect("temporary directory is created");
        let mut file = SqliteStore::open(&dir.path().join("a.db")).expect("a new store is created");
        file.load(&anna()).expect("a new store has no owner");
        test(&mut file);
    }
}

fn commit_durably(store: &mut dyn Store, records: &[Record]) -> Vec<ConversationId> {
    store.commit(records, CommitMode::Durable).expect("commit succeeds")
}

fn history(store: &mut dyn Store) -> StoredPage {
    store.history(direct_with("ben"), None, 1000).expect("read succeeds")
}

#[test]
fn skipped_range_persists_and_makes_the_newest_page_incomplete() {
    for_each_store(|store| {
        let conversation = direct_with("ben");
        let range = Some(SkippedRange { after: Seq(1), last: Seq(900) });
        let cleared = Record::Skipped { conversation, range: None };
        for ending in [cleared, Record::ResetConversation(conversation)] {
            commit_durably(store, &[message_record(1), Record::Skipped { conversation, range }]);
            assert_eq!(store.load(&anna()).expect("loads").conversations[0].skipped, range);
            assert!(!history(store).complete);
            commit_durably(store, &[ending]);
            assert_eq!(store.load(&anna()).expect("loads").conversations[0].skipped, None);
            assert!(history(store).complete);
        }
    });
}

#[test]
fn outbox_persists_with_order_numbers_until_sent_or_refused() {
    for_each_store(|store| {
        let conversation = direct_with("ben");
        for (ticket, id) in [(5, "a"), (6, "b"), (9, "c")] {
            commit_durably(store, &[Record::Queued { ticket, conversation, request: request(id) }]);
        }
        commit_durably(
            store,
            &[
                Record::OrderCounter { conversation, next: Some(3), highest: 0 },
                Record::OrderAssigned { ticket: 5, order: Some(OrderNumber(1)) },
                Record::OrderAssigned { ticket: 6, order: Some(OrderNumber(2)) },
            ],
        );
        let stored = store.load(&anna()).expect("permitted");
        assert_eq!(stored.last_ticket, 9);
        assert_eq!(stored.conversations[0].next_order, Some(3));
        let summary = |send: &OutboxMessage| (send.ticket, send.request.order.map(|order| order.0));
        let summary: Vec<_> = stored.outbox.iter().map(summary).collect();
        assert_eq!(summary, [(5, Some(1)), (6, Some(2)), (9, None)]);
        let problem = Box::new(Problem { code: "too_large".into(), ..Problem::default() });
        commit_durably(
            store,
            &[
                Record::Sent { ticket: 5, receipt: receipt(1, "a", 1), epoch: None },
                Record::Refused { ticket: 6, problem },
            ],
        );
        assert_eq!(store.pending().expect("read succeeds").len(), 1);
        assert_eq!(store.refusals().expect("read succeeds")[0].problem.code, "too_large");
        let own = &history(store).messages[0];
        assert_eq!((own.seq, own.order, own.device), (1, 1, anna().device.0));
        assert_eq!(own.body.as_ref().expect("a body").text, "text of a");
        assert_eq!((own.sender.as_str(), own.receiver.as_str()), ("anna", "ben"));
        let all = store.conversations().expect("read succeeds");
        assert_eq!((all.len(), all[0].pending), (1, 1));
        assert_eq!(
            store.load(&anna()).expect("permitted").last_ticket,
            9,
            "tickets are never reused"
        );
    });
}

#[test]
fn duplicates_are_stored_once_and_conflicts_change_nothing() {
    for_each_store(|store| {
        assert!(
            commit_durably(
                store,
                &[message_record(1), message_record(2), message_record(2), message_record(4)]
            )
            .is_empty()
        );
        let page = history(store);
        assert_eq!(page.messages.iter().map(|m| m.seq).collect::<Vec<_>>(), [1, 2, 4]);
        assert!(!page.complete, "3 is missing");
        let other = Record::Message(Box::new(message(2, "another")));
        assert_eq!(commit_durably(store, &[message_record(3), other]), [direct_with("ben")]);
        let page = history(store);
        assert!(page.complete && page.messages.len() == 4);
        assert_eq!(&page.messages[1].chain[..], b"chain 2");
        let head = &store.chain_heads().expect("read succeeds")[0];
        assert_eq!((head.seq, &head.chain[..]), (Seq(4), &b"chain 4"[..]));
        commit_durably(store, &[Record::ResetConversation(direct_with("ben"))]);
        assert!(history(store).messages.is_empty());
        assert!(store.chain_heads().expect("read succeeds").is_empty());
    });
}

#[test]
fn sent_message_merges_with_its_delivery_but_not_with_another() {
    for_each_store(|store| {
        let conversation = direct_with("ben");
        commit_durably(store, &[Record::Queued { ticket: 1, conversation, request: request("a") }]);
        commit_durably(
            store,
            &[Record::Sent { ticket: 1, receipt: receipt(1, "a", 1), epoch: None }],
        );
        assert_eq!(
            commit_durably(store, &[message_record(1)]),
            [conversation],
            "a different message at the same seq is a conflict"
        );
        let device = anna().device.0;
        let own = frames::Message { device, message_id: "a".into(), ..message(1, "chain 1") };
        assert!(commit_durably(store, &[Record::Message(Box::new(own.clone()))]).is_empty());
        assert_eq!(history(store).messages, [own]);
    });
}

#[test]
fn sent_messages_get_the_changes_that_overtook_their_acknowledgements() {
    for epoch in [None, Some(1)] {
        for_each_store(|store| {
            let conversation = direct_with("ben");
            let queued = |ticket, id| Record::Queued { ticket, conversation, request: request(id) };
            let sent =
                |seq, id| Record::Sent { ticket: seq, receipt: receipt(seq, id, seq), epoch };
            let deletion = |number, seq| change_record(number, "ben", Kind::Deleted(seq));
            commit_durably(
                store,
                &[queued(1, "a"), queued(2, "b"), deletion(1, 2), deletion(2, 3)],
            );
            commit_durably(store, &[sent(1, "a"), sent(2, "b")]);
            // An early change is one that arrives before its message's acknowledgement. Such
            // changes are dropped when the outbox becomes empty, and none are kept while it is
            // empty.
            commit_durably(store, &[deletion(3, 3), queued(3, "c"), sent(3, "c")]);
            // Message "d" is newer than the deletion that names its seq. The cluster must have
            // reused the seq, so the deletion is about an earlier message and must not be applied
            // to "d".
            commit_durably(store, &[queued(200, "d"), deletion(4, 200), sent(200, "d")]);
            let text = |message: frames::Message| message.body.expect("a body").text;
            let texts: Vec<_> = history(store).messages.into_iter().map(text).collect();
            assert_eq!(texts, ["text of a", "", "text of c", "text of d"]);
        });
    }
}

#[test]
fn early_changes_are_bounded_and_do_not_survive_a_reset() {
    let conversation = direct_with("ben");
    let flood =
        |count| (0..count as u64).map(|at| change_record(at + 2, "ben", reacted(9, "+"))).collect();
    let cases: [(Vec<Record>, bool); 3] = [
        (flood(EARLY_CHANGES_MAX - 1), true),
        (flood(EARLY_CHANGES_MAX), false),
        (vec![Record::ResetConversation(conversation)], false),
    ];
    for (between, is_applied) in cases {
        for_each_store(|store| {
            let queued = Record::Queued { ticket: 1, conversation, request: request("a") };
            commit_durably(store, &[queued, change_record(1, "ben", reacted(1, "+"))]);
            commit_durably(store, &between);
            let sent = Record::Sent { ticket: 1, receipt: receipt(1, "a", 1), epoch: None };
            commit_durably(store, &[sent]);
            assert_eq!(history(store).messages[0].state.is_some(), is_applied);
        });
    }
}

#[test]
fn decrypted_content_survives_redelivery_and_plaintext_edits() {
    for_each_store(|store| {
        let conversation = direct_with("ben");
        let encrypted = |seq| {
            let what = frames::sealed::Content::Message(Bytes::from_static(b"not to be read"));
            let encrypted = frames::Sealed { epoch: 1, content: Some(what), silent: false };
            let body = frames::MessageBody { sealed: Some(encrypted), ..Default::default() };
            frames::Message { body: Some(body), ..message(seq, &format!("chain {seq}")) }
        };
        let read = |store: &mut dyn Store| -> Vec<(EncryptionStatus, String)> {
            let text = |item: &frames::Message| item.body.clone().expect("a body").text;
            history(store)
                .messages
                .iter()
                .map(|item| (EncryptionStatus::of(item), text(item)))
                .collect()
        };
        let to_record = |message: frames::Message| Record::Message(Box::new(message));
        commit_durably(store, &[to_record(encrypted(1))]);
        let body = frames::MessageBody { text: "hello".into(), ..Default::default() };
        let decrypted = frames::Message {
            body: Some(encryption_status::decrypted_body(1, body)),
            ..encrypted(1)
        };
        commit_durably(store, &[to_record(decrypted), to_record(encrypted(1))]);
        // Now test this device's own message. It is delivered in encrypted form twice: once before
        // its acknowledgement, and once after.
        commit_durably(store, &[Record::Queued { ticket: 1, conversation, request: request("a") }]);
        let device = anna().device.0;
        let own = frames::Message { device, message_id: "a".into(), ..encrypted(2) };
        commit_durably(store, &[to_record(own.clone())]);
        commit_durably(
            store,
            &[Record::Sent { ticket: 1, receipt: receipt(2, "a", 1), epoch: Some(1) }],
        );
        commit_durably(store, &[to_record(own)]);
        let expected =
            ["hello", "text of a"].map(|text| (EncryptionStatus::Decrypted, text.to_owned()));
        assert_eq!(read(store), expected);
        // A plaintext edit does not alter an encrypted message.
        let text = Some("forged".to_owned());
        commit_durably(
            store,
            &[change_record(
                1,
                "ben",
                Kind::Edited(frames::Edited { seq: 1, text, metadata: None }),
            )],
        );
        assert_eq!(read(store), expected);
        commit_durably(store, &[change_record(2, "ben", Kind::Deleted(1))]);
        assert_eq!(read(store)[0].1, "");
    });
}

#[test]
fn secrets_can_be_written_overwritten_and_deleted() {
    for_each_store(|store| {
        let secret = |conversation, name: &str, value: Option<&str>| Record::Secret {
            conversation,
            name: name.into(),
            value: value.map(Into::into),
        };
        let ben = Some(direct_with("ben"));
        commit_durably(store, &[secret(None, "a", Some("1")), secret(ben, "a", Some("2"))]);
        commit_durably(store, &[secret(None, "b", Some("3")), secret(ben, "a", Some("4"))]);
        commit_durably(store, &[secret(None, "a", None)]);
        assert_eq!(store.load(&anna()).expect("permitted").secrets, [("b".into(), "3".into())]);
        assert_eq!(store.secrets(direct_with("ben")).expect("read"), [("a".into(), "4".into())]);
    });
}

#[test]
fn secrets_are_read_by_conversation_and_those_of_shown_messages_only_one_by_one() {
    for_each_store(|store| {
        let mut ids = ["ben", "cara"].map(direct_with);
        ids.sort();
        let shown = [SHOWN_PREFIX, 1];
        for conversation in [None, Some(ids[0]), Some(ids[1])] {
            let secret = |name: &[u8]| Record::Secret {
                conversation,
                name: name.into(),
                value: Some(Vec::new()),
            };
            commit_durably(store, &[secret(b"a"), secret(&shown)]);
        }
        assert_eq!(store.secrets(ids[0]).expect("read"), [(b"a".to_vec(), Vec::new())]);
        assert!(store.has_secret(ids[0], &shown).expect("read"));
        assert!(!store.has_secret(ids[0], &[SHOWN_PREFIX, 2]).expect("read"));
        assert!(!store.has_secret(direct_with("dora"), &shown).expect("read"));
        let next = [None, Some(ids[0]), Some(ids[1])]
            .map(|after| store.next_with_secrets(after).expect("read"));
        assert_eq!(next, [Some(ids[0]), Some(ids[1]), None]);
    });
}

#[test]
fn changes_apply_once_and_are_not_undone_by_stale_copies() {
    for_each_store(|store| {
        commit_durably(store, &[message_record(1), message_record(2), message_record(3)]);
        let edited = |text: &str| {
            Kind::Edited(frames::Edited { seq: 1, text: Some(text.into()), metadata: None })
        };
        commit_durably(
            store,
            &[change_record(1, "ben", edited("one")), change_record(2, "ben", edited("two"))],
        );
        commit_durably(
            store,
            &[
                change_record(3, "anna", reacted(2, "+1")),
                change_record(4, "ben", reacted(2, "-1")),
            ],
        );
        commit_durably(
            store,
            &[change_record(5, "ben", reacted(2, "")), change_record(6, "ben", Kind::Deleted(3))],
        );
        // Any new connection may redeliver changes.
        commit_durably(
            store,
            &[change_record(1, "ben", edited("one")), change_record(4, "ben", reacted(2, "-1"))],
        );
        // A stale page from a lagging replica.
        commit_durably(store, &[message_record(1), message_record(3)]);
        let messages = history(store).messages;
        let text = |at: usize| messages[at].body.as_ref().expect("a body").text.clone();
        let state = |at: usize| messages[at].state.clone().expect("the message was changed");
        assert_eq!((text(0).as_str(), state(0).edits), ("two", 2));
        let reactions = state(1).reactions;
        assert_eq!((reactions.len(), reactions[0].user.as_str()), (1, "anna"));
        assert!(state(2).deleted && text(2).is_empty());
    });
}

#[test]
fn cursors_resume_token_and_nodes_are_restored_by_load() {
    for_each_store(|store| {
        let conversation = direct_with("ben");
        let local = Cursors { delivered: Seq(7), read: Seq(5) };
        let confirmed = Cursors { delivered: Seq(6), read: Seq(5) };
        let unreadable = UnreadableRanges::covering([(Seq(1), Seq(1))]);
        let address = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        commit_durably(
            store,
            &[
                Record::ResumeToken("token".into()),
                Record::Nodes(vec![address(1)]),
                Record::Nodes(vec![address(3), address(2)]),
                Record::Cursors { conversation, local, confirmed },
                Record::ChangeCursor { conversation, local: 3, confirmed: 2 },
                Record::DeliveryStatus {
                    conversation,
                    delivered: Seq(4),
                    read: Seq(1),
                    unreadable: unreadable.clone(),
                },
            ],
        );
        let stored = store.load(&anna()).expect("permitted");
        let expected = ConversationProgress {
            skipped: None,
            local,
            confirmed,
            changes_local: 3,
            changes_confirmed: 2,
            status: (Seq(4), Seq(1)),
            unreadable,
            ..empty_progress(conversation)
        };
        assert_eq!((stored.resume_token.as_str(), stored.conversations), ("token", vec![expected]));
        assert_eq!(stored.nodes, [address(3), address(2)]);
    });
}

#[test]
fn channel_head_discards_messages_only_after_missed_changes() {
    for_each_store(|store| {
        let conversation = direct_with("ben");
        let head = |last_change| Record::ChannelHead { conversation, last_change };
        let queued = Record::Queued { ticket: 1, conversation, request: request("a") };
        commit_durably(store, &[head(4), message_record(1), message_record(2), queued]);
        commit_durably(store, &[change_record(5, "ben", reacted(1, "+1")), head(5)]);
        assert_eq!(history(store).messages.len(), 2, "no change was missed");
        commit_durably(store, &[head(6)]);
        assert!(history(store).messages.is_empty(), "change 6 may have deleted a message");
        assert_eq!(store.pending().expect("read succeeds").len(), 1);
        commit_durably(store, &[message_record(2), head(6)]);
        assert_eq!(history(store).messages.len(), 1, "a message that was read again is current");
    });
}

#[test]
fn newest_page_is_incomplete_until_it_reaches_the_delivery_cursor() {
    for_each_store(|store| {
        let local = Cursors { delivered: Seq(2), read: Seq(0) };
        let cursors = Record::Cursors { conversation: direct_with("ben"), local, confirmed: local };
        commit_durably(store, &[message_record(1), cursors]);
        assert!(!history(store).complete);
        commit_durably(store, &[message_record(2)]);
        assert!(history(store).complete);
    });
}

#[test]
fn old_and_expired_messages_are_deleted() {
    for_each_store(|store| {
        commit_durably(
            store,
            &[
                message_record(1),
                message_record(2),
                message_record(MESSAGES_PER_CONVERSATION_MAX + 1),
            ],
        );
        let seqs: Vec<_> = history(store).messages.iter().map(|m| m.seq).collect();
        assert_eq!(seqs, [2, MESSAGES_PER_CONVERSATION_MAX + 1]);
        commit_durably(
            store,
            &[Record::Expired { conversation: direct_with("ben"), up_to: Seq(2) }],
        );
        assert_eq!(history(store).messages.len(), 1);
    });
}

#[test]
fn other_user_is_refused() {
    for_each_store(|store| {
        let ben = StoreOwner { user: user("ben"), ..anna() };
        let refused = store.load(&ben).expect_err("hers");
        assert!(
            matches!(&refused, StoreError::OtherAccount { owner, .. } if *owner == user("anna"))
        );
        assert_eq!(refused.to_string(), "the store belongs to anna, not to ben");
        assert!(store.load(&anna()).is_ok());
    });
}

#[cfg(feature = "sqlite")]
mod file {
    use super::*;

    #[test]
    fn second_open_fails_until_the_first_store_is_dropped() {
        let dir = tempfile::tempdir().expect("temporary directory is created");
        let path = dir.path().join("a.db");
        let first = SqliteStore::open(&path).expect("a new store is created");
        assert!(matches!(SqliteStore::open(&path), Err(StoreError::InUse)));
        drop(first);
        assert!(SqliteStore::open(&path).is_ok());
    }

    #[test]
    fn newer_schema_and_unrelated_files_are_refused_unchanged() {
        let dir = tempfile::tempdir().expect("temporary directory is created");
        let path = dir.path().join("later.db");
        let mut later = SqliteStore::open(&path).expect("a new store is created");
        later.connection().pragma_update(None, "user_version", 7).expect("write succeeds");
        drop(later);
        let refused = SqliteStore::open(&path).expect_err("the schema is too new");
        assert!(
            matches!(refused, StoreError::UnsupportedVersion { found: 7, supported: 6 }),
            "{refused}"
        );
        let text = dir.path().join("letter.txt");
        std::fs::write(&text, "Dear Anna, ".repeat(200)).expect("write succeeds");
        assert!(matches!(SqliteStore::open(&text), Err(StoreError::NotAStore)));
        let other = dir.path().join("other.db");
        let tables = rusqlite::Connection::open(&other).expect("a new database is created");
        tables.execute_batch("CREATE TABLE theirs (a)").expect("write succeeds");
        drop(tables);
        assert!(matches!(SqliteStore::open(&other), Err(StoreError::NotAStore)));
        assert_eq!(std::fs::read(&text).expect("readable").len(), 2200);
    }

    /// The stores in `cli/tests/frozen_formats` have no row in the table `early_change`, so this
    /// test freezes that table's format.
    ///
    /// Never change the bytes in this test. If it fails, the code needs a migration.
    #[test]
    fn early_change_of_version_0_1_is_applied() {
        let dir = tempfile::tempdir().expect("temporary directory is created");
        let mut store =
            SqliteStore::open(&dir.path().join("a.db")).expect("a new store is created");
        store.load(&anna()).expect("a new store has no owner");
        let conversation = direct_with("ben");
        let queued = Record::Queued { ticket: 1, conversation, request: request("a") };
        commit_durably(&mut store, &[queued]);
        // A `Changes` frame with change 1: ben deleted seq 1 at 2,000 ms.
        let id = &conversation.as_bytes()[..];
        let frame = [
            b"\xaa\x01\x22\x0a\x20\x0a\x10",
            id,
            b"\x10\x01\x1a\x03ben\x20\xd0\x0f\x32\x02\x10\x01",
        ];
        let sql =
            "INSERT INTO early_change (conversation, number, seq, change) VALUES (?1, 1, 1, ?2)";
        store.connection().execute(sql, (id, frame.concat())).expect("write succeeds");
        let sent = Record::Sent { ticket: 1, receipt: receipt(1, "a", 1), epoch: None };
        commit_durably(&mut store, &[sent]);
        assert!(history(&mut store).messages[0].state.as_ref().is_some_and(|state| state.deleted));
    }

    #[test]
    fn store_of_version_0_2_opens_and_is_then_closed_to_that_version() {
        let dir = tempfile::tempdir().expect("temporary directory is created");
        let path = dir.path().join("a.db");
        let mut store = SqliteStore::open(&path).expect("a new store is created");
        store.connection().pragma_update(None, "user_version", 5).expect("write succeeds");
        drop(store);
        let mut store = SqliteStore::open(&path).expect("the schema is supported");
        let version = store.connection().query_row("PRAGMA user_version", [], |row| row.get(0));
        assert_eq!(version, Ok(6));
    }

    #[test]
    fn older_schema_is_refused() {
        let dir = tempfile::tempdir().expect("temporary directory is created");
        let path = dir.path().join("a.db");
        let mut store = SqliteStore::open(&path).expect("a new store is created");
        store.connection().pragma_update(None, "user_version", 4).expect("write succeeds");
        drop(store);
        let refused = SqliteStore::open(&path).expect_err("the schema is too old");
        assert!(matches!(refused, StoreError::UnsupportedVersion { found: 4, .. }), "{refused}");
    }

    #[test]
    fn store_with_decrypted_messages_is_not_transferred_to_another_user() {
        let dir = tempfile::tempdir().expect("temporary directory is created");
        let mut store =
            SqliteStore::open(&dir.path().join("a.db")).expect("a new store is created");
        store.load(&anna()).expect("a new store has no owner");
        let body = frames::MessageBody { text: "for you alone".into(), ..Default::default() };
        let decrypted = frames::Message {
            body: Some(encryption_status::decrypted_body(1, body)),
            ..message(2, "two")
        };
        let name = b"key".to_vec();
        let value = Some(b"used".to_vec());
        let conversation = direct_with("ben");
        let next = Some(3);
        commit_durably(
            &mut store,
            &[
                message_record(1),
                Record::Message(Box::new(decrypted)),
                Record::Secret { conversation: None, name, value },
                Record::OrderCounter { conversation, next, highest: 2 },
                Record::ResumeToken("token".into()),
            ],
        );
        let ben = StoreOwner { user: user("ben"), device: DeviceId(3) };
        assert!(matches!(store.transfer_to(&ben), Err(StoreError::OtherAccount { .. })));
        assert_eq!(history(&mut store).messages.len(), 2, "nothing was changed");
        let phone = StoreOwner { device: DeviceId(3), ..anna() };
        store.transfer_to(&phone).expect("the device belongs to the same user");
        assert!(!store.load(&phone).expect("permitted").secrets.is_empty());
        assert_eq!(history(&mut store).messages.len(), 2, "the same user keeps everything");
        commit_durably(&mut store, &[Record::ResetConversation(conversation)]);
        store.transfer_to(&ben).expect("the store holds no decrypted messages");
        assert_eq!(store.load(&ben).expect("it is his"), StoredState::default());
    }

    #[test]
    fn duplicate_order_number_fails_the_whole_commit() {
        let dir = tempfile::tempdir().expect("temporary directory is created");
        let mut store =
            SqliteStore::open(&dir.path().join("a.db")).expect("a new store is created");
        store.load(&anna()).expect("a new store has no owner");
        let conversation = direct_with("ben");
        for ticket in [1, 2] {
            let request = request(&format!("m{ticket}"));
            commit_durably(&mut store, &[Record::Queued { ticket, conversation, request }]);
        }
        let twice =
            [1, 2].map(|ticket| Record::OrderAssigned { ticket, order: Some(OrderNumber(1)) });
        assert!(matches!(store.commit(&twice, CommitMode::Buffered), Err(StoreError::Corrupt(_))));
        let pending = store.pending().expect("read succeeds");
        assert!(
            pending.iter().all(|stored| stored.request.order.is_none()),
            "the commit is atomic"
        );
    }

    #[test]
    fn oldest_messages_are_evicted_above_the_limit() {
        let dir = tempfile::tempdir().expect("temporary directory is created");
        let store = SqliteStore::open(&dir.path().join("a.db")).expect("a new store is created");
        let mut store = store.with_messages_max(100);
        store.load(&anna()).expect("a new store has no owner");
        let records: Vec<_> = (1..=2_500).map(message_record).collect();
        commit_durably(&mut store, &records[..1_500]);
        commit_durably(&mut store, &records[1_500..]);
        let seqs: Vec<_> = history(&mut store).messages.iter().map(|m| m.seq).collect();
        assert!(seqs.len() <= 100 && seqs.last() == Some(&2_500), "{seqs:?}");
    }
}
