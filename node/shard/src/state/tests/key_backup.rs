//! Tests of key backups: compare-and-set on the key, the quota, paging, and removal in bounded
//! steps.

use chat::limits::ROW_OVERHEAD_BYTES;
use chat::{BackupEntryId, BackupKeyId, BackupSize, Conflict, KeyBackupCommand, Refusal};
use proto::keys::{self, Key};

use super::*;

const CONFLICT: Outcome = Outcome::Conflict(Conflict::OtherBackupKey);

fn id(text: &str) -> BackupEntryId {
    BackupEntryId::parse(text).expect("valid")
}

fn key(byte: u8) -> BackupKeyId {
    BackupKeyId([byte; 16])
}

fn for_alice(command: KeyBackupCommand) -> Command {
    Command::KeyBackup { user: user("alice"), command }
}

fn create(new: u8, replaces: Option<u8>) -> Command {
    for_alice(KeyBackupCommand::Create { key_id: key(new), replaces: replaces.map(key) })
}

/// Builds a command that updates a key backup. Each of `entries` is an id with the length of its
/// data, or with `None` to delete that entry.
fn update(key_byte: u8, entries: &[(&str, Option<usize>)], quota: u64) -> Command {
    let entries = entries.iter().map(|(name, bytes)| (id(name), bytes.map(|len| vec![7; len])));
    for_alice(KeyBackupCommand::Update { key_id: key(key_byte), entries: entries.collect(), quota })
}

fn put(key_byte: u8, name: &str) -> Command {
    update(key_byte, &[(name, Some(10))], u64::MAX)
}

fn purge(generation: u64, name: &str) -> Command {
    for_alice(KeyBackupCommand::Purge { generation, ids: [id(name)].into() })
}

fn run_accepted(shard: &mut TestShard, commands: &[Command]) {
    for outcome in shard.run(commands) {
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
    }
}

fn shard_with_backup() -> TestShard {
    let mut shard = TestShard::new();
    run_accepted(&mut shard, &[register("alice"), create(1, None)]);
    shard
}

/// Returns the size of the current backup, after checking that the quota is charged for it.
fn size(shard: &TestShard) -> BackupSize {
    let reader = shard.reader();
    let alice = user("alice");
    let current = reader.key_backup(&alice).expect("read").current;
    let size = current.map(|backup| backup.size).unwrap_or_default();
    assert_eq!(reader.storage(&alice).expect("read").total(), size.bytes);
    size
}

fn backup_rows(shard: &TestShard) -> usize {
    let parsed = shard.rows().into_iter().filter_map(|(key, _)| keys::parse(&key).ok());
    parsed.filter(|key| matches!(key, Key::KeyBackup(_) | Key::KeyBackupEntry(..))).count()
}

fn has_pending_cleanup(shard: &TestShard) -> bool {
    !shard.reader().pending_cleanups(user("alice").slot()).expect("read").is_empty()
}

#[test]
fn backup_changes_only_for_a_caller_who_names_its_key() {
    let mut shard = TestShard::new();
    let outcomes = shard.run(&[register("alice"), put(1, "a")]);
    assert_eq!(outcomes[1], Outcome::Refused(Refusal::NoKeyBackup));
    run_accepted(&mut shard, &[create(1, None), put(1, "a")]);
    assert_eq!(shard.run(&[create(2, None), create(2, Some(3)), put(2, "b")]), [CONFLICT; 3]);
    let delete_other = for_alice(KeyBackupCommand::Delete { key_id: key(2) });
    run_accepted(&mut shard, &[create(1, None), create(1, Some(1)), delete_other]);
    assert_eq!(size(&shard).entries, 1);

    run_accepted(&mut shard, &[create(2, Some(1)), put(2, "b"), put(2, "c"), create(2, Some(1))]);
    assert_eq!(size(&shard).entries, 2, "a repeated replacement keeps the new entries");
    assert_eq!(shard.run(&[put(1, "a")]), [CONFLICT]);
}

#[test]
fn quota_counts_each_entry_once_and_never_refuses_a_deletion() {
    let mut shard = shard_with_backup();
    let quota = ROW_OVERHEAD_BYTES + 1 + 100;
    let fill = update(1, &[("a", Some(100))], quota);
    run_accepted(&mut shard, &[fill.clone(), fill.clone()]);
    let mut shard = shard.reopen();
    run_accepted(&mut shard, &[fill]);
    assert_eq!(size(&shard), BackupSize { entries: 1, bytes: quota });

    let too_much = update(1, &[("a", None), ("b", Some(101))], quota);
    assert_eq!(shard.run(&[too_much]), [Outcome::Refused(Refusal::QuotaExceeded { limit: quota })]);
    assert_eq!(backup_rows(&shard), 2, "a refused update writes nothing");
    let delete = update(1, &[("a", None), ("unknown", None)], 0);
    run_accepted(&mut shard, &[delete.clone(), delete]);
    assert_eq!((size(&shard), backup_rows(&shard)), (BackupSize::default(), 1));
}

#[test]
fn replaced_entries_stay_until_purged_and_never_join_a_later_backup() {
    let mut shard = shard_with_backup();
    let alice = user("alice");
    run_accepted(&mut shard, &[put(1, "a"), put(1, "b")]);
    assert!(!has_pending_cleanup(&shard));
    let delete = for_alice(KeyBackupCommand::Delete { key_id: key(1) });
    run_accepted(&mut shard, &[delete, create(1, None), put(1, "a")]);
    let mut shard = shard.reopen();
    assert_eq!((size(&shard).entries, backup_rows(&shard)), (1, 4));
    assert!(has_pending_cleanup(&shard));

    assert_eq!(shard.run(&[purge(1, "a")]), [Outcome::Refused(Refusal::NotAllowed)]);
    run_accepted(&mut shard, &[purge(0, "a"), purge(0, "b"), purge(0, "b")]);
    assert_eq!(shard.reader().first_key_backup_generation(&alice, 0..9).expect("read"), Some(1));
    assert_eq!((size(&shard).entries, backup_rows(&shard)), (1, 2));
}

#[test]
fn deleted_account_loses_its_backup_even_during_an_earlier_cleanup_pass() {
    let mut shard = shard_with_backup();
    let to_alice = |command| Command::User { user: user("alice"), command };
    let finish = to_alice(UserCommand::FinishCleanup { requested: 1, ended_up_to: Timestamp(0) });
    let delete = to_alice(UserCommand::Delete { erase: false });
    run_accepted(&mut shard, &[put(1, "a"), create(2, Some(1)), put(2, "b"), purge(0, "a")]);
    run_accepted(&mut shard, &[delete, finish]);
    assert!(has_pending_cleanup(&shard), "the earlier pass did not cover the deletion");
    assert_eq!(shard.run(&[create(3, None)]), [Outcome::Refused(Refusal::UserDeleted)]);
    run_accepted(&mut shard, &[purge(1, "b")]);
    assert_eq!((size(&shard), backup_rows(&shard)), (BackupSize::default(), 0));
}

#[test]
fn page_is_bounded_by_prefix_count_and_bytes() {
    let mut shard = shard_with_backup();
    for number in 0..20 {
        run_accepted(&mut shard, &[put(1, &format!("m/{number:02}"))]);
    }
    for name in ["v/1", "v/2", "v/3", "v/4", "v/5"] {
        run_accepted(&mut shard, &[update(1, &[(name, Some(256 << 10))], u64::MAX)]);
    }
    let page = |prefix: &str, after: Option<&str>, limit: usize| {
        let reader = shard.reader();
        let after = after.map(id);
        let page = reader.key_backup_entries(&user("alice"), 0, prefix, after.as_ref(), limit);
        let page = page.expect("read");
        (page.entries.len(), page.next)
    };
    assert_eq!(page("m/", None, 20), (20, None));
    assert_eq!(page("m/", Some("a"), 16), (16, Some(id("m/15"))));
    assert_eq!(page("m/", Some("m/15"), 16), (4, None));
    assert_eq!(page("m/", Some("v/1"), 16), (0, None));
    assert_eq!(page("", None, 500), (24, Some(id("v/4"))));
}

#[test]
fn update_with_another_key_reads_no_entry() {
    let tables = Arc::new(crate::testing::CountingTables::default());
    let mut shard = TestShard::open(tables.clone());
    run_accepted(&mut shard, &[register("alice"), create(1, None), put(1, "a")]);
    tables.take_counts();
    assert_eq!(shard.run(&[put(2, "a")]), [CONFLICT]);
    assert_eq!(tables.take_counts().0, 2, "the backup's state and the storage usage");
}

#[test]
fn only_updates_that_change_an_entry_are_archived() {
    let entries = [(id("a"), Some(vec![8; 10]))].into();
    let overwrite = for_alice(KeyBackupCommand::Update { key_id: key(1), entries, quota: 0 });
    let changes = entry(1, &[register("alice"), create(1, None), put(1, "a"), overwrite.clone()]);
    let no_ops = entry(2, &[overwrite, put(2, "a"), update(1, &[("b", None)], 0)]);
    assert_eq!(apply_costs::archive(&[changes.clone(), no_ops]), [changes, Bytes::new()]);
}
