//! Tests of incremental backups on the real table engine.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use chat::{AssetId, ConversationId, DeviceId, Seq, UserId};
use proto::backup::{DataChunkRef, encode_chunk};
use raft::{FatalError, RowReader};
use runtime::blocking::run_blocking_work_inline;
use runtime::clock::{Entropy as _, SeededEntropy};
use runtime::disk::ROW_LAYOUT;
use store::NodeKey;
use store::tables::{Batch, Engine, PendingCheckpoint, Row, Tables, TablesOptions, open_tables};

use super::*;
use crate::rebuild::BackupReader;
use crate::replay::tests::manifest;
use crate::replicas::{PageReader, PageSource};
use crate::repository::CHUNKS_DIR;
use crate::scrub::chunks::tests::scrub_for_a_pass;

type Rows = BTreeMap<Bytes, Bytes>;

const SLOTS_IN_USE: u64 = 16;

/// One node's tables, the rows that they should have, and a backup directory.
struct Fixture {
    tables: Arc<dyn Tables>,
    rows: Rows,
    shards: Vec<Range<u16>>,
    entropy: SeededEntropy,
    dir: tempfile::TempDir,
}

struct TestView {
    checkpoint: Option<PendingCheckpoint>,
    rows: Option<Vec<Row>>,
}

impl RowReader for TestView {
    fn next_chunk(&mut self, _bytes_max: usize) -> Result<Option<Vec<Row>>, FatalError> {
        Ok(self.rows.take())
    }

    fn take_checkpoint(&mut self) -> Option<PendingCheckpoint> {
        self.checkpoint.take()
    }
}

impl ShardViews for Fixture {
    async fn open_view(&self, request: &ViewRequest, _: Option<u64>) -> Result<ShardView, Error> {
        let ranges = [
            keys::slot_range(request.slots.start, request.slots.end),
            keys::outbox_range(request.group),
        ];
        let checkpoint =
            self.tables.checkpoint(&ranges.clone().map(|it| KeyRange::new(it.start, it.end)));
        let rows = ranges.into_iter().flat_map(|range| self.rows.range(range));
        let rows = checkpoint
            .is_none()
            .then(|| rows.map(|(key, value)| (key.clone(), value.clone())).collect());
        let reader = PageReader::new(
            Box::new(TestView { checkpoint, rows }),
            request.pass,
            request.since_id(),
        );
        let position = AppliedPosition { term: 1, index: 1 };
        Ok(ShardView { node: 1, position, pages: PageSource::Local(reader) })
    }
}

fn conversation(number: u64) -> ConversationId {
    let id = (u128::from(number % SLOTS_IN_USE) << 112) | u128::from(number);
    ConversationId::from_bytes(&id.to_be_bytes()).expect("a valid slot")
}

fn message(number: u64, seq: u64) -> Bytes {
    keys::message(conversation(number), Seq(seq))
}

fn cursor(number: u64) -> Bytes {
    keys::cursor(conversation(number), DeviceId(1))
}

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

/// Returns the bytes that this thread has read (`rchar`) or written (`wchar`).
fn io_bytes(counter: &str) -> u64 {
    let text = fs::read_to_string("/proc/thread-self/io").unwrap();
    text.lines().find_map(|line| line.strip_prefix(counter)).unwrap()[2..].parse().unwrap()
}

impl Fixture {
    /// Stores 20 messages in each of `conversations`.
    fn new(conversations: u64) -> Self {
        run_blocking_work_inline();
        let mut fixture = Self {
            tables: Arc::new(store::MemoryTables::new()),
            rows: Rows::new(),
            shards: std::iter::once(0..chat::SLOTS).collect(),
            entropy: SeededEntropy::new(1),
            dir: tempfile::tempdir().unwrap(),
        };
        fixture.open(Engine::Lsm, "tables");
        fixture.put_random((0..20 * conversations).map(|n| message(n / 20, n % 20)));
        fixture
    }

    fn open(&mut self, engine: Engine, name: &str) {
        self.tables.flush().unwrap();
        self.tables = Arc::new(store::MemoryTables::new());
        let options = TablesOptions { layout: ROW_LAYOUT, ..TablesOptions::default() };
        self.tables = open_tables(engine, self.dir.path().join(name), &options).unwrap();
    }

    fn move_to(&mut self, engine: Engine, name: &str) {
        self.open(engine, name);
        self.rows.clone().into_iter().for_each(|(key, value)| self.put(key, value));
    }

    fn put(&mut self, key: Bytes, value: impl Into<Bytes>) {
        let value = value.into();
        self.rows.insert(key.clone(), value.clone());
        let mut batch = Batch::new();
        batch.put(key, value);
        self.tables.write(batch).unwrap();
    }

    /// Writes values of 128 bytes that cannot be compressed.
    fn put_random(&mut self, keys: impl IntoIterator<Item = Bytes>) {
        for key in keys {
            self.put(key, [(); 16].map(|()| self.entropy.next_u64().to_be_bytes()).concat());
        }
    }

    fn delete(&mut self, key: Bytes) {
        self.rows.remove(&key);
        let mut batch = Batch::new();
        batch.delete(key);
        self.tables.write(batch).unwrap();
    }

    fn change_at_random(&mut self, count: u64) {
        for _ in 0..count {
            let [kind, number, action] = [8, 40, 5].map(|end| self.entropy.next_u64() % end);
            let name = user(&format!("u{number}"));
            let key = match kind {
                0 => {
                    keys::outbox(GroupId(1 + number as u32 % self.shards.len() as u32), number % 4)
                }
                1 => keys::settings(&name),
                2 => keys::storage_usage(&name),
                3 => keys::block_list_entry(&name, &name),
                4 => keys::asset(AssetId::new([number as u8; 16])),
                5 => cursor(number),
                _ => message(number, self.entropy.next_u64() % 30),
            };
            match action {
                0 | 1 => self.delete(key),
                2 => self.put(key, ""),
                _ => self.put_random([key]),
            }
        }
    }

    fn repo(&self) -> BackupRepository {
        BackupRepository::new(self.dir.path().join("backups"), &NodeKey::from_bytes([1; 32]))
    }

    /// Takes a backup, runs `between` between its passes, and keeps two backups.
    async fn try_back_up(
        &mut self,
        repo: BackupRepository,
        between: impl FnOnce(&mut Self),
    ) -> Result<Manifest, Error> {
        let _lock = repo.lock()?;
        let mut paced = PacedRepository::new(&repo, u64::MAX);
        let previous = repo.newest_manifest()?;
        let at_ms = previous.as_ref().map_or(100, |it| it.started_at_ms + 1);
        let mut backup = manifest(&repo, at_ms, at_ms, 0, Vec::new());
        backup.groups.truncate(1);
        for (group, slots) in (1..).map(GroupId).zip(self.shards.clone()) {
            backup
                .groups
                .push(copy_shard(self, &mut paced, group, slots, previous.as_ref()).await?);
        }
        between(self);
        for section in &mut backup.groups[1..] {
            refresh_users(self, &mut paced, section).await?;
        }
        backup.totals = repo.totals(&backup)?;
        repo.publish(&backup)?;
        repo.prune(2, 0, u64::MAX)?;
        Ok(backup)
    }

    async fn back_up(&mut self) -> Manifest {
        self.try_back_up(self.repo(), |_| {}).await.unwrap()
    }

    /// Takes a backup and checks that it restores. Returns the number of bytes read and the number
    /// of bytes written while the backup was taken.
    async fn backup_cost(&mut self) -> [u64; 2] {
        self.tables.flush().unwrap();
        let [read, written] = ["rchar", "wchar"].map(io_bytes);
        let backup = self.back_up().await;
        let cost = [io_bytes("rchar") - read, io_bytes("wchar") - written];
        self.assert_restores(&backup, &self.rows);
        cost
    }

    fn restore(&self, manifest: &Manifest) -> Result<Rows, Error> {
        let mut rows = Rows::new();
        for section in &manifest.groups[1..] {
            BackupReader { repo: &self.repo(), manifest }.read_shard(
                section,
                &mut |key, value| {
                    assert!(rows.insert(key, value).is_none(), "a row is restored once");
                    Ok(())
                },
            )?;
        }
        Ok(rows)
    }

    #[track_caller]
    fn assert_restores(&self, backup: &Manifest, expected: &Rows) {
        assert!(self.restore(backup).unwrap() == *expected, "backup {} differs", backup.id);
    }

    /// Searches every chunk in the directory, referenced or not.
    fn has_text(&self, text: &str) -> bool {
        let repo = self.repo();
        let dirs = fs::read_dir(repo.root().join(CHUNKS_DIR)).unwrap();
        dirs.flat_map(|dir| fs::read_dir(dir.unwrap().path()).unwrap()).any(|file| {
            let file = file.unwrap();
            let name = file.file_name().to_str().unwrap().parse().unwrap();
            let chunk = repo.read(&DataChunkRef { name, bytes: file.metadata().unwrap().len() });
            String::from_utf8_lossy(&encode_chunk(&chunk.unwrap())).contains(text)
        })
    }

    fn row_bytes(&self) -> u64 {
        self.rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }
}

fn conversation_layers(backup: &Manifest) -> &[LayerRef] {
    &backup.groups[1].shard.as_ref().unwrap().conversations
}

#[tokio::test(start_paused = true)]
async fn backup_reads_and_writes_what_changed_at_any_size() {
    let mut costs = Vec::new();
    for conversations in [150, 1500] {
        let mut node = Fixture::new(conversations);
        let [read, written] = node.backup_cost().await;
        assert!(written < node.row_bytes(), "{written}");
        // The backup also reads back what it has written. So `read - written` is the number of
        // bytes that it has read from the tables.
        assert!(
            (node.row_bytes() / 2..node.row_bytes() * 11 / 10).contains(&(read - written)),
            "{read}"
        );
        node.put_random((0..100).map(|n| message(n * conversations / 100, 20)));
        node.open(Engine::Lsm, "tables");
        let sends = node.backup_cost().await;
        costs.push(sends);
        node.put(message(7, 7), "");
        let erasure = node.backup_cost().await;
        node.shards = vec![0..8, 8..chat::SLOTS];
        let split = node.backup_cost().await;
        println!(
            "first: {read} {written}, sends: {sends:?}, erasure: {erasure:?}, split: {split:?}"
        );
        assert!(erasure.iter().chain(&split).all(|bytes| *bytes < 1 << 20), "a few chunks");
    }
    assert!(costs[1][0] < 2 * costs[0][0] && costs[1][1] < 2 * costs[0][1], "{costs:?}");
}

#[tokio::test(start_paused = true)]
async fn every_backup_restores_its_rows_across_restarts_splits_and_moves() {
    let mut node = Fixture::new(80);
    let mut previous = None;
    for round in 0..30 {
        match round {
            5 => node.open(Engine::Lsm, "tables"),
            10 => node.shards = vec![0..8, 8..chat::SLOTS],
            15 => node.move_to(Engine::Lsm, "second"),
            18 => node.shards = vec![0..8, 8..5000, 5000..chat::SLOTS],
            25 => node.move_to(Engine::Memory, ""),
            27 => node.move_to(Engine::Lsm, "third"),
            _ => node.tables.compact().unwrap(),
        }
        node.change_at_random(1 + round % 4 * 50);
        let mut expected = node.rows.clone();
        let between = |node: &mut Fixture| {
            node.change_at_random(round % 3 * 20);
            if round == 22 {
                node.move_to(Engine::Lsm, "between the passes");
            }
        };
        let backup = node.try_back_up(node.repo(), between).await.unwrap();
        let is_user = |key: &Bytes| Pass::Users.includes(key).unwrap();
        expected.retain(|key, _| !is_user(key));
        expected.extend(node.rows.clone().into_iter().filter(|(key, _)| is_user(key)));
        node.assert_restores(&backup, &expected);
        if let Some((backup, expected)) = previous.replace((backup, expected)) {
            node.assert_restores(&backup, &expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn restore_reads_no_more_after_many_backups() {
    let mut node = Fixture::new(0);
    node.put_random((0..500).map(cursor));
    for round in 0..40 {
        node.put_random((0..40).map(|n| cursor((round * 37 + n) % 500)));
        node.delete(cursor(round * 11));
        let backup = node.back_up().await;
        let before = io_bytes("rchar");
        node.assert_restores(&backup, &node.rows);
        assert!(io_bytes("rchar") - before < node.row_bytes() * 3 / 2);
        assert!(conversation_layers(&backup).len() <= 4);
    }
}

#[tokio::test(start_paused = true)]
async fn rotation_removes_erased_text_from_every_chunk() {
    let mut node = Fixture::new(80);
    let blocked = keys::block_list_entry(&user("anna"), &user("secret-name"));
    node.put(blocked.clone(), "");
    node.put(message(3, 5), "secret in the oldest layer");
    node.back_up().await;
    node.put(message(9, 20), "secret in a later layer");
    node.put(message(9, 21), "harmless text");
    let between = |node: &mut Fixture| node.put(keys::settings(&user("ben")), "secret setting");
    node.try_back_up(node.repo(), between).await.unwrap();
    node.delete(blocked);
    node.put(message(3, 5), "");
    node.delete(message(9, 20));
    node.delete(keys::settings(&user("ben")));
    node.tables.compact().unwrap();
    node.back_up().await;
    for text in ["secret-name", "secret in the oldest", "secret in a later", "secret setting"] {
        assert!(node.has_text(text), "the previous backup still has {text}");
    }
    node.repo().prune(1, 0, u64::MAX).unwrap();
    assert!(!node.has_text("secret") && node.has_text("harmless text"));
}

#[tokio::test(start_paused = true)]
async fn failure_at_any_write_leaves_the_previous_backup_and_allows_the_next() {
    for writes in 0.. {
        let mut node = Fixture::new(4);
        node.put(message(1, 1), "secret");
        let first = node.back_up().await;
        let first_rows = node.rows.clone();
        // Make the next backup handle a split, an erasure, and enough new rows to cause a
        // compaction.
        node.shards = vec![0..2, 2..chat::SLOTS];
        node.delete(message(1, 1));
        node.put_random((20..60).map(|seq| message(0, seq)));
        let repo = node.repo();
        repo.fail_after_writes(writes);
        let result = node.try_back_up(repo, |node| node.put(keys::settings(&user("a")), "")).await;
        node.assert_restores(&first, &first_rows);
        if let Ok(backup) = &result {
            assert_eq!(conversation_layers(backup).len(), 1);
            assert!(writes >= 10, "{writes}");
            break;
        }
        assert!(matches!(result, Err(Error::DiskFull { .. })), "{result:?}");
        assert_eq!(node.repo().readable_manifests().unwrap(), [first]);
        let next = node.back_up().await;
        node.repo().prune(1, 0, u64::MAX).unwrap();
        node.assert_restores(&next, &node.rows);
        assert!(!node.has_text("secret"));
    }
}

#[tokio::test(start_paused = true)]
async fn rows_of_a_missing_or_damaged_chunk_are_written_again() {
    for damage in ["missing", "index", "found by the scrub", "found by an erasure"] {
        let mut node = Fixture::new(4);
        let first = node.back_up().await;
        let repo = node.repo();
        let index = conversation_layers(&first)[0][0];
        let chunk = if damage == "index" {
            index.into()
        } else {
            repo.read_index(&index).unwrap()[0].chunk
        };
        fs::write(repo.chunk_path(chunk.name), vec![0; chunk.bytes as usize]).unwrap();
        assert!(matches!(node.restore(&first), Err(Error::Damaged { .. })));
        node.put_random([message(0, 20)]);
        match damage {
            "missing" => fs::remove_file(repo.chunk_path(chunk.name)).unwrap(),
            "index" | "found by the scrub" => scrub_for_a_pass(&repo).await,
            "found by an erasure" => {
                node.delete(message(1, 1));
                assert!(matches!(node.try_back_up(repo, |_| {}).await, Err(Error::Damaged { .. })));
            }
            _ => {}
        }
        let next = node.back_up().await;
        node.assert_restores(&next, &node.rows);
    }
}

#[tokio::test(start_paused = true)]
async fn skipped_chunk_of_a_newer_layer_uncovers_no_erased_text() {
    for is_index in [false, true] {
        let mut node = Fixture::new(4);
        node.put(message(1, 1), "secret");
        node.put(cursor(1), "old");
        node.back_up().await;
        let mut expected = node.rows.clone();
        expected.remove(&message(1, 1));
        node.put(message(1, 1), "");
        node.put(cursor(1), "new");
        let manifest = &node.back_up().await;
        let repo = &node.repo().skipping_damage();
        let index = conversation_layers(manifest)[1][0];
        let name =
            if is_index { index.name } else { repo.read_index(&index).unwrap()[0].chunk.name };
        fs::remove_file(repo.chunk_path(name)).unwrap();
        let mut rows = Rows::new();
        let sink = &mut |key, value| {
            rows.insert(key, value);
            Ok(())
        };
        BackupReader { repo, manifest }.read_shard(&manifest.groups[1], sink).unwrap();
        assert!(rows == expected);
        let losses = repo.losses().unwrap().lock();
        assert!(losses.files[0].lost.contains("at an earlier backup"), "{losses:?}");
        assert_eq!(losses.gaps[0].slots, if is_index { 0..chat::SLOTS } else { 1..2 });
    }
}

#[tokio::test(start_paused = true)]
async fn lost_change_fails_the_checksum() {
    let mut node = Fixture::new(4);
    node.put(cursor(1), "old");
    node.back_up().await;
    node.put(cursor(1), "new");
    let mut backup = node.back_up().await;
    backup.groups[1].shard.as_mut().unwrap().conversations.pop();
    let error = node.restore(&backup).expect_err("a layer is missing").to_string();
    assert!(error.contains("do not match their checksum"), "{error}");
    // Write enough rows that the next backup merges the oldest layer. That backup then verifies the
    // checksum, notices the missing change and copies the whole shard.
    node.repo().publish(&backup).unwrap();
    node.put_random((20..120).map(|seq| message(0, seq)));
    let next = node.back_up().await;
    node.assert_restores(&next, &node.rows);
}
