//! Tests of the consistency check used by restore and scrub. Whole backups and restores are covered
//! by the integration tests.

use std::sync::Arc;

use bytes::Bytes;
use chat::{
    Body, Chain, ChangeNumber, ConversationHead, ConversationId, ConversationKind, Cursor, Device,
    DeviceId, Digest, GroupId, HistoryVisibility, ListTarget, Member, Message, MessageId,
    OrderNumber, Role, Seq, Timestamp, UserId,
};
use proto::keys;
use proto::row::{self, Account};
use runtime::corruption::CorruptionReports;
use shard::meta::cluster_view::ClusterView;
use store::MemoryTables;
use store::tables::{Batch, KeyRange, Tables};

use super::check::{CheckReport, check_and_reconcile};
use super::losses::{Losses, RowGap, RowKind};
use super::repository::BackupRepository;

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

fn direct() -> ConversationId {
    ConversationId::direct(&user("anna"), &user("ben"))
}

const DEVICE: DeviceId = DeviceId(7);

/// Returns tables with two users and five messages between them.
fn valid_tables() -> Arc<MemoryTables> {
    let tables = Arc::new(MemoryTables::new());
    let id = direct();
    let mut chain = Chain::default();
    for seq in 1..=5 {
        let mut message = Message {
            conversation: id,
            seq: Seq(seq),
            sender: user("anna"),
            device: DEVICE,
            order: OrderNumber(seq),
            message_id: MessageId::parse(&format!("m{seq}")).expect("valid"),
            at: Timestamp(seq),
            body: Body { text: format!("text {seq}"), ..Body::default() },
            chain,
            erased: None,
        };
        chain = chain.extend(&message);
        message.chain = chain;
        put(&*tables, keys::message(id, Seq(seq)), row::encode_message(&message));
    }
    put(&*tables, keys::head(id), row::encode_head(&head(chain)));
    for name in ["anna", "ben"] {
        let member = Member {
            role: Role::Member,
            joined_at: Seq(0),
            joined_change: ChangeNumber(0),
            passive: false,
            cleared: None,
            marked_unread: false,
        };
        put(&*tables, keys::member(id, &user(name)), row::encode_member(&member));
        let account = Account {
            cleanup: chat::Cleanup::default(),
            origin: chat::AccountOrigin::Password,
            state: chat::AccountState::Active,
            known_addresses: Vec::new(),
            password_hash: "hash".into(),
            created_at: Timestamp(1),
            last_seen: Timestamp(0),
            display_name: String::new(),
            avatar: None,
            custom: None,
            issuer_name: None,
            evicted_devices: [].into(),
            undated_tokens: chat::UndatedTokens::default(),
            signed_out_at: Timestamp(0),
            devices_last_seen: [].into(),
        };
        put(&*tables, keys::user(&user(name)), row::encode_account(&account));
    }
    tables
}

fn head(chain: Chain) -> ConversationHead {
    ConversationHead {
        kind: ConversationKind::Direct { low: user("anna"), high: user("ben") },
        last_seq: Seq(5),
        last_at: Timestamp(5),
        chain,
        created_at: Timestamp(1),
        last_change: ChangeNumber(0),
        last_change_at: Timestamp(0),
        retention: None,
        retention_spans: Vec::new(),
        expired: Seq(0),
        deleted: false,
        encryption: None,
        channel: None,
        imported: Seq(0),
        has_threads: false,
        managed: None,
        tags: Default::default(),
        avatar: None,
        pins: Default::default(),
    }
}

fn put(tables: &dyn Tables, key: Bytes, value: Bytes) {
    let mut batch = Batch::new();
    batch.put(key, value);
    tables.write(batch).expect("in-memory tables cannot fail");
}

fn remove(tables: &dyn Tables, key: Bytes) {
    let mut batch = Batch::new();
    batch.delete(key);
    tables.write(batch).expect("in-memory tables cannot fail");
}

fn run_check(tables: &Arc<MemoryTables>) -> CheckReport {
    check_and_reconcile(&(tables.clone() as Arc<dyn Tables>)).expect("in-memory tables cannot fail")
}

/// Returns the problems reported after `corrupt` has modified valid tables.
fn problems_after(corrupt: impl FnOnce(&dyn Tables)) -> Vec<String> {
    let tables = valid_tables();
    corrupt(&*tables);
    run_check(&tables).problems
}

#[test]
fn valid_state_has_no_problems() {
    let report = run_check(&valid_tables());
    assert_eq!(report.problems, Vec::<String>::new());
    assert_eq!((report.conversations, report.messages, report.users), (1, 5, 2));
}

#[test]
fn missing_or_altered_message_is_reported() {
    let id = direct();
    let gap = problems_after(|tables| remove(tables, keys::message(id, Seq(3))));
    assert!(gap[0].contains("message 3 is missing, 4 follows"), "{gap:?}");
    let end = problems_after(|tables| remove(tables, keys::message(id, Seq(5))));
    assert!(end[0].contains("ends at message 4 instead of 5"), "{end:?}");
    let altered = problems_after(|tables| {
        let key = keys::message(id, Seq(3));
        let value = tables.get(&key).expect("readable").expect("present");
        let mut message = row::decode_message(id, Seq(3), &value).expect("valid");
        message.body.text = "never said".into();
        put(tables, key, row::encode_message(&message));
    });
    assert!(altered[0].contains("the chain is broken at message 3"), "{altered:?}");
    let wrong_chain = problems_after(|tables| {
        put(tables, keys::head(id), row::encode_head(&head(Chain([1; 32]))))
    });
    assert!(
        wrong_chain[0].contains("the final chain hash does not match the head"),
        "{wrong_chain:?}"
    );
    let headless = problems_after(|tables| remove(tables, keys::head(id)));
    assert!(headless.iter().any(|problem| problem.contains("does not exist")), "{headless:?}");
}

#[test]
fn chain_is_verified_from_the_checkpoint_after_expired_messages() {
    let id = direct();
    for expired in [2, 5] {
        let tables = valid_tables();
        let chain_at = |seq| {
            let value = tables.get(&keys::message(id, seq)).expect("readable").expect("present");
            row::decode_message(id, seq, &value).expect("valid").chain
        };
        let checkpoint = row::encode_chain_checkpoint(&chain_at(Seq(expired)));
        let head = ConversationHead { expired: Seq(expired), ..head(chain_at(Seq(5))) };
        put(&*tables, keys::head(id), row::encode_head(&head));
        (1..=expired).for_each(|seq| remove(&*tables, keys::message(id, Seq(seq))));
        assert!(run_check(&tables).problems[0].contains("chain"), "the checkpoint is missing");
        put(&*tables, keys::chain_checkpoint(id), checkpoint);
        assert_eq!(run_check(&tables).problems, Vec::<String>::new());
    }
}

#[test]
fn dangling_references_are_reported() {
    let no_account = problems_after(|tables| remove(tables, keys::user(&user("ben"))));
    assert!(no_account[0].contains("a member without an account"), "{no_account:?}");
    let beyond = problems_after(|tables| {
        let cursor = Cursor {
            user: user("ben"),
            delivered: Seq(6),
            foreground: Seq(6),
            read: Seq(0),
            public_read: Seq(0),
            changes: ChangeNumber(0),
        };
        put(tables, keys::cursor(direct(), DEVICE), row::encode_cursor(&cursor));
    });
    assert!(beyond[0].contains("a cursor of conversation"), "{beyond:?}");
}

#[test]
fn undecodable_rows_are_reported_and_the_check_continues() {
    let problems = problems_after(|tables| {
        put(tables, keys::message(direct(), Seq(2)), Bytes::from_static(b"\xff"));
        put(tables, Bytes::from_static(&[0, 0, 0xEE]), Bytes::new());
    });
    assert!(
        problems.iter().filter(|problem| problem.contains("does not decode")).count() == 2,
        "{problems:?}"
    );
}

#[test]
fn check_slot_reports_problems_without_writing() {
    let tables = valid_tables();
    let slot = direct().slot();
    let report =
        super::check::check_slot(&*tables, slot, &|_| true).expect("in-memory tables cannot fail");
    assert_eq!((report.conversations, report.messages), (1, 5));
    assert_eq!(report.problems, Vec::<String>::new());
    remove(&*tables, keys::message(direct(), Seq(2)));
    let report =
        super::check::check_slot(&*tables, slot, &|_| true).expect("in-memory tables cannot fail");
    assert!(report.problems[0].contains("message 2 is missing"), "{:?}", report.problems);
    let other = super::check::check_slot(&*tables, (slot + 1) % chat::SLOTS, &|_| true);
    assert_eq!(other.expect("in-memory tables cannot fail").conversations, 0);
    let starts = [(direct(), Seq(9))].into();
    let device = Device {
        name: "d".into(),
        created_at: Timestamp(1),
        refresh_digest: Digest([0; 32]),
        start_seqs: starts,
        list_start: None,
        list_version: chat::ListVersion(0),
        key_package: Vec::new(),
        tokens_revoked_at: chat::Timestamp(0),
    };
    let key = keys::device(&user("anna"), DEVICE);
    put(&*tables, key.clone(), row::encode_device(&device));
    let users = super::check::check_slot(&*tables, user("anna").slot(), &|_| true);
    assert_eq!(users.expect("in-memory tables cannot fail").problems, Vec::<String>::new());
    assert_eq!(
        tables.get(&key).expect("readable"),
        Some(row::encode_device(&device)),
        "the row is unchanged"
    );
}

#[test]
fn slots_that_are_not_held_are_neither_checked_nor_expected() {
    let tables = valid_tables();
    let slot = direct().slot();
    let problems = |is_local: &dyn Fn(u16) -> bool| {
        let report = super::check::check_slot(&*tables, slot, is_local);
        report.expect("in-memory tables cannot fail").problems.len()
    };
    remove(&*tables, keys::user(&user("ben")));
    assert_eq!((problems(&|_| true), problems(&|other| other == slot)), (1, 0));
    remove(&*tables, keys::head(direct()));
    assert_eq!(problems(&|other| other != slot), 0, "the replica is being deleted");
}

#[tokio::test(start_paused = true)]
async fn scrub_rechecks_before_reporting() {
    let tables: Arc<dyn Tables> = valid_tables();
    let slot = direct().slot();
    let recheck_delay = std::time::Duration::from_secs(60);
    let cluster = ClusterView::for_test();
    let damages = CorruptionReports::default();
    super::scrub::scrub_slot(&tables, &cluster, slot, recheck_delay, &damages).await;
    assert!(damages.descriptions().is_empty());
    remove(&*tables, keys::message(direct(), Seq(5)));
    let started = tokio::time::Instant::now();
    super::scrub::scrub_slot(&tables, &cluster, slot, recheck_delay, &damages).await;
    assert!(
        damages.descriptions()[0].starts_with(&format!("slot {slot}: ")),
        "{:?}",
        damages.descriptions()
    );
    assert!(
        started.elapsed() >= std::time::Duration::from_secs(60),
        "the scrub waited before reporting"
    );
}

#[tokio::test(start_paused = true)]
async fn scrub_reports_nothing_during_a_slow_snapshot_install() {
    let tables: Arc<dyn Tables> = valid_tables();
    let damages = CorruptionReports::default();
    let head = keys::head(direct());
    let marker = keys::installing(raft::GroupId(1));
    let row = tables.get(&head).expect("readable").expect("the head row exists");
    remove(&*tables, head.clone());
    put(&*tables, marker.clone(), Bytes::new());
    let cluster = ClusterView::for_test();
    let recheck_delay = std::time::Duration::from_secs(60);
    let installed = async {
        tokio::time::sleep(10 * recheck_delay).await;
        put(&*tables, head, row);
        remove(&*tables, marker);
    };
    tokio::join!(
        super::scrub::scrub_slot(&tables, &cluster, direct().slot(), recheck_delay, &damages),
        installed
    );
    assert_eq!(damages.descriptions(), Vec::<String>::new());
}

/// Removes the rows with the keys `lost` from valid tables, and then salvages the tables. Returns
/// the reported losses and the number of messages that are left.
fn salvage_without(lost: &[Bytes]) -> (Losses, u64) {
    let tables = valid_tables();
    let history = chat::MemberHistory { sent: 5, ..Default::default() };
    put(
        &*tables,
        keys::member_history(direct(), &user("anna")),
        row::encode_member_history(&history),
    );
    lost.iter().for_each(|key| remove(&*tables, key.clone()));
    let all = keys::slot_range(0, chat::SLOTS);
    let slots = direct().slot()..direct().slot() + 1;
    let keys = KeyRange::new(all.start, all.end);
    let gap = RowGap::new(raft::GroupId(1), slots, RowKind::Conversations, keys);
    let mut losses = Losses { gaps: vec![gap], ..Losses::default() };
    let repo = BackupRepository::new("unused".into(), &store::NodeKey::from_bytes([1; 32]));
    let backup = crate::replay::tests::manifest(&repo, 1, 2, 0, Vec::new());
    super::salvage::salvage_rows(&*tables, &backup, &mut losses).unwrap();
    let report = run_check(&tables);
    assert_eq!(report.problems, Vec::<String>::new());
    (losses, report.messages)
}

#[test]
fn salvage_replaces_lost_messages_and_keeps_the_others() {
    let (losses, messages) = salvage_without(&[2, 3, 5].map(|it| keys::message(direct(), Seq(it))));
    assert_eq!(losses.messages[&direct()], [Seq(2)..=Seq(3), Seq(5)..=Seq(5)]);
    assert_eq!((messages, losses.conversations.len()), (5, 0));
}

#[test]
fn salvage_removes_a_conversation_that_has_lost_a_part_of_its_state() {
    let id = direct();
    let anna = user("anna");
    for key in [keys::head(id), keys::member(id, &anna), keys::member_history(id, &anna)] {
        let (losses, messages) = salvage_without(&[key]);
        assert_eq!((messages, Vec::from_iter(losses.conversations.into_keys())), (0, vec![id]));
    }
}

#[test]
fn deferred_device_start_is_kept() {
    let tables = valid_tables();
    let device = Device {
        name: "laptop".into(),
        created_at: Timestamp(1),
        refresh_digest: Digest([0; 32]),
        start_seqs: [(direct(), Device::START_AT_UNDELIVERED)].into(),
        list_start: None,
        list_version: chat::ListVersion(0),
        key_package: Vec::new(),
        tokens_revoked_at: Timestamp(0),
    };
    put(&*tables, keys::device(&user("anna"), DEVICE), row::encode_device(&device));
    let report = run_check(&tables);
    assert_eq!((report.problems.len(), report.reconciled), (0, 0));
}

#[test]
fn device_start_beyond_the_last_message_is_lowered() {
    let tables = valid_tables();
    let starts = [(direct(), Seq(9)), (ConversationId::direct(&user("a"), &user("b")), Seq(3))];
    let device = Device {
        name: "laptop".into(),
        created_at: Timestamp(1),
        refresh_digest: Digest([0; 32]),
        start_seqs: starts.into(),
        list_start: None,
        list_version: chat::ListVersion(0),
        key_package: Vec::new(),
        tokens_revoked_at: chat::Timestamp(0),
    };
    let key = keys::device(&user("anna"), DEVICE);
    put(&*tables, key.clone(), row::encode_device(&device));
    let report = run_check(&tables);
    assert_eq!((report.problems.len(), report.reconciled), (0, 1));
    let value = tables.get(&key).expect("readable").expect("present");
    let device = row::decode_device(&value).expect("valid");
    assert_eq!(device.start_seqs.values().copied().collect::<Vec<_>>(), {
        let mut expected: Vec<_> = starts.map(|(id, _)| id).into();
        expected.sort();
        expected.iter().map(|id| if *id == direct() { Seq(5) } else { Seq(0) }).collect::<Vec<_>>()
    });
    assert_eq!(run_check(&tables).reconciled, 0, "once");
}

#[test]
fn user_erased_during_backup_is_erased_again() {
    let tables = valid_tables();
    let anna = user("anna");
    let read = |key: Bytes| tables.get(&key).expect("readable");
    let account =
        || row::decode_account(&read(keys::user(&anna)).expect("present")).expect("valid");
    let cleanup = chat::Cleanup { requested: 1, finished: 1, erase: true, ..Default::default() };
    let deleted = Account { state: chat::AccountState::Deleted, cleanup, ..account() };
    put(&*tables, keys::user(&anna), row::encode_account(&deleted));
    let report = run_check(&tables);
    assert_eq!((report.problems, report.reconciled), (Vec::new(), 1));
    assert!(account().cleanup.is_pending() && account().cleanup.erase);
    assert!(read(keys::pending_cleanup(&anna)).is_some());
    assert_eq!(run_check(&tables).reconciled, 0, "once");
}

#[test]
fn member_removed_during_backup_gets_the_list_entry_back() {
    let tables = valid_tables();
    let group = GroupId::parse("team").expect("valid");
    let id = ConversationId::group(&group);
    let kind = ConversationKind::Group {
        group: group.clone(),
        name: String::new(),
        history: HistoryVisibility::All,
    };
    let head = ConversationHead { kind, last_seq: Seq(0), ..head(Chain::default()) };
    put(&*tables, keys::head(id), row::encode_head(&head));
    let member = Member {
        role: Role::Member,
        joined_at: Seq(0),
        joined_change: ChangeNumber(0),
        passive: false,
        cleared: None,
        marked_unread: false,
    };
    put(&*tables, keys::member(id, &user("ben")), row::encode_member(&member));
    let report = run_check(&tables);
    assert_eq!((report.problems, report.reconciled), (Vec::new(), 1));
    let entry =
        tables.get(&keys::list_entry(&user("ben"), id)).expect("readable").expect("present");
    assert_eq!(row::decode_list_entry(&entry).expect("valid").to, ListTarget::Group(group));
    assert_eq!(run_check(&tables).reconciled, 0, "once");
}

#[test]
fn channel_members_are_counted_and_listed() {
    let tables = valid_tables();
    let group = GroupId::parse("news").expect("valid");
    let id = ConversationId::group(&group);
    let ben = user("ben");
    let kind =
        ConversationKind::Group { group, name: String::new(), history: HistoryVisibility::All };
    let channel = Some(chat::ChannelHead {
        posting: chat::Posting::Admins,
        member_count: 1,
        membership_epoch: ChangeNumber(1),
    });
    let head = ConversationHead { kind, last_seq: Seq(0), channel, ..head(Chain::default()) };
    put(&*tables, keys::head(id), row::encode_head(&head));
    let problems = run_check(&tables).problems;
    assert!(problems[0].contains("has 0 channel members instead of 1"), "{problems:?}");
    let role = Role::Member;
    let joined_at = Seq(0);
    let joined_change = ChangeNumber(0);
    let member = Member {
        role,
        joined_at,
        joined_change,
        passive: false,
        cleared: None,
        marked_unread: false,
    };
    let stored = chat::ChannelMember { member, read: Seq(0) };
    put(&*tables, keys::channel_member(id, &ben), row::encode_channel_member(&stored));
    let report = run_check(&tables);
    assert_eq!((report.problems, report.reconciled), (Vec::new(), 1));
    assert!(tables.get(&keys::list_entry(&ben, id)).expect("readable").is_some());
}
