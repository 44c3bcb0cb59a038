//! Tests of the backup repository.

use super::*;
use proto::backup::{AssetSection, FORMAT_VERSION, GroupSection, SCHEMA, StoredAsset};

const DAY: u64 = 86_400_000;
/// The current time in these tests, which is later than every backup.
const NOW: u64 = 100 * DAY;

impl BackupRepository {
    /// Makes every write after the next `count` fail.
    pub(crate) fn fail_after_writes(&self, count: usize) {
        self.activity.lock().writes_left = Some(count);
    }

    pub(super) fn count_write(&self) -> std::io::Result<()> {
        if let Some(left) = &mut self.activity.lock().writes_left {
            *left = left.checked_sub(1).ok_or(ErrorKind::StorageFull)?;
        }
        Ok(())
    }
}

struct Fixture {
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().expect("a temporary directory") }
    }

    fn repo(&self, key: u8) -> BackupRepository {
        BackupRepository::new(self.dir.path().join("backups"), &NodeKey::from_bytes([key; 32]))
    }

    fn chunk_path(&self, chunk: &ChunkRef) -> PathBuf {
        self.repo(1).chunk_path(chunk.name)
    }
}

fn data_chunk(byte: u8) -> Chunk {
    Chunk::AssetData(Bytes::from(vec![byte; 300]))
}

fn rows(byte: u8) -> Chunk {
    Chunk::Rows(vec![(Bytes::from(vec![0, byte]), Bytes::from(vec![byte; 300]))])
}

/// Publishes a backup of these chunks.
fn backup(
    repo: &BackupRepository,
    id: &str,
    chunks: Vec<ChunkRef>,
    assets: Vec<ChunkRef>,
) -> Manifest {
    let section = GroupSection {
        group: 0,
        first_slot: 0,
        end_slot: 0,
        term: 1,
        index: 1,
        users_index: 1,
        rows: 1,
        chunks,
        shard: None,
    };
    let manifest = Manifest {
        schema: SCHEMA.into(),
        version: FORMAT_VERSION,
        id: id.parse().expect("valid"),
        cluster: "test".into(),
        history_epoch: 0,
        node: 1,
        started_at_ms: 1,
        ended_at_ms: 2,
        key: repo.key_id(),
        groups: vec![section],
        assets: AssetSection { chunks: assets, ..AssetSection::default() },
        log: Vec::new(),
        totals: BackupTotals::default(),
    };
    repo.publish(&manifest).expect("written");
    manifest
}

/// Publishes a backup with the given start and end times.
pub(crate) fn backup_at(
    repo: &BackupRepository,
    id: &str,
    chunks: Vec<ChunkRef>,
    started_at_ms: u64,
    ended_at_ms: u64,
) {
    let manifest = backup(repo, id, chunks, Vec::new());
    let manifest = Manifest { started_at_ms, ended_at_ms, ..manifest };
    repo.publish(&manifest).expect("the manifest is rewritten");
}

/// Returns the ids of the stored backups, oldest first.
fn ids(repo: &BackupRepository) -> Vec<String> {
    let ids = list_ids(repo.root()).expect("readable");
    ids.iter().map(BackupId::to_string).collect()
}

#[test]
fn identical_chunks_are_stored_once_and_encrypted() {
    let fixture = Fixture::new();
    let repo = fixture.repo(1);
    let first = repo.put(&rows(7)).expect("written");
    let again = repo.put(&rows(7)).expect("present");
    assert_eq!(first, again);
    let totals = repo.totals(&backup(&repo, "1", vec![first, again], vec![])).expect("readable");
    assert!(first.bytes < 100, "it is compressed");
    assert_eq!((totals.chunks, totals.new_chunks), (1, 1));
    assert_eq!((totals.bytes, totals.new_bytes), (first.bytes, first.bytes));
    assert_eq!(repo.get(&first).expect("intact"), rows(7));
    let stored = fs::read(fixture.chunk_path(&first)).expect("a file");
    assert!(!stored.windows(8).any(|window| window == [7; 8]), "the file contains no plaintext");
}

#[test]
fn corrupt_chunk_is_detected_and_rewritten() {
    let fixture = Fixture::new();
    let repo = fixture.repo(1);
    let chunk = repo.put(&data_chunk(7)).expect("written");
    let path = fixture.chunk_path(&chunk);
    let original = fs::read(&path).expect("a file");
    for at in 0..original.len() * 8 {
        let mut corrupted = original.clone();
        corrupted[at / 8] ^= 1 << (at % 8);
        fs::write(&path, &corrupted).expect("writable");
        assert!(matches!(repo.get(&chunk), Err(Error::Damaged { .. })), "bit {at}");
        let data_ref = DataChunkRef { name: chunk.name, bytes: chunk.bytes };
        assert!(repo.read_data_chunk(&data_ref).is_err(), "bit {at}");
    }
    fs::write(&path, &original[1..]).expect("writable");
    assert!(matches!(repo.get(&chunk), Err(Error::Damaged { .. })));
    fs::remove_file(&path).expect("present");
    assert!(matches!(repo.get(&chunk), Err(Error::Damaged { .. })));
    fs::write(&path, b"rotten").expect("writable");
    assert_eq!(repo.put(&data_chunk(7)).expect("the chunk is rewritten"), chunk);
    assert_eq!(repo.get(&chunk).expect("intact"), data_chunk(7));
}

#[test]
fn garbled_or_missing_mac_is_damage() {
    let fixture = Fixture::new();
    let repo = fixture.repo(1);
    let chunks = vec![repo.put(&rows(1)).expect("written")];
    let manifest = backup(&repo, "one", chunks, Vec::new());
    let path = repo.root().join("one").join(MAC_FILE);
    fs::write(&path, [0xff_u8]).expect("writable");
    assert!(matches!(repo.read_manifest(&manifest.id), Err(Error::Damaged { .. })));
    fs::remove_file(&path).expect("removable");
    assert!(matches!(repo.read_manifest(&manifest.id), Err(Error::Damaged { .. })));
}

#[test]
fn manifest_is_rejected_if_modified_or_under_another_key() {
    let fixture = Fixture::new();
    let repo = fixture.repo(1);
    let chunks = vec![repo.put(&rows(1)).expect("written")];
    let manifest = backup(&repo, "one", chunks, Vec::new());
    assert_eq!(repo.read_manifest(&manifest.id).expect("valid"), manifest);
    assert!(matches!(fixture.repo(2).read_manifest(&manifest.id), Err(Error::WrongKey { .. })));
    let none = "none".parse().expect("valid");
    assert!(matches!(repo.read_manifest(&none), Err(Error::NotFound { .. })));
    let path = repo.root().join("one").join(MANIFEST_FILE);
    let text = fs::read_to_string(&path).expect("readable");
    for (from, to) in [("\"test\"", "\"text\""), ("\"index\": 1", "\"index\": 0"), ("{", "{ ")] {
        fs::write(&path, text.replacen(from, to, 1)).expect("writable");
        assert!(matches!(repo.read_manifest(&manifest.id), Err(Error::Damaged { .. })), "{from}");
    }
    fs::write(&path, text.replace(&format!("\"version\": {FORMAT_VERSION}"), "\"version\": 1"))
        .expect("writable");
    assert!(matches!(repo.read_manifest(&manifest.id), Err(Error::UnsupportedVersion { .. })));
    let listed = list(repo.root()).expect("readable");
    assert!(
        matches!(&listed[..], [backup] if backup.manifest.is_err()),
        "the backup is listed with its error"
    );
}

#[test]
fn backup_without_a_manifest_is_not_listed() {
    let fixture = Fixture::new();
    let repo = fixture.repo(1);
    repo.put(&rows(1)).expect("written");
    fs::create_dir_all(repo.root().join("half")).expect("writable");
    assert!(list(repo.root()).expect("readable").is_empty());
    assert!(
        list(&fixture.dir.path().join("nowhere"))
            .expect("a missing directory is not an error")
            .is_empty()
    );
}

#[test]
fn prune_removes_only_unreferenced_chunks() {
    let fixture = Fixture::new();
    let repo = fixture.repo(1);
    let put = |repo: &BackupRepository, chunk: Chunk| repo.put(&chunk).expect("written");
    let shared = put(&repo, rows(1));
    let old = put(&repo, rows(2));
    let new = put(&repo, rows(3));
    let asset_data = put(&repo, data_chunk(4));
    let data_chunks = Some(vec![DataChunkRef { name: asset_data.name, bytes: asset_data.bytes }]);
    let asset = chat::AssetId::new([1; 16]);
    let stored =
        StoredAsset { asset, size: 300, sha256: chat::Digest([0; 32]), chunks: data_chunks };
    let entry = (proto::keys::asset(asset), Some(proto::backup::encode_stored_asset(&stored)));
    let assets = put(&repo, Chunk::Changes(vec![entry]));
    backup(&repo, "1", vec![shared, old], vec![]);
    backup(&repo, "2", vec![shared, new], vec![assets]);
    let left_over = fixture.chunk_path(&shared).with_extension("part");
    fs::write(&left_over, b"x").expect("writable");
    assert_eq!(repo.prune(2, 0, NOW).expect("pruned"), 0);
    assert!(fixture.chunk_path(&old).exists());
    assert_eq!(repo.prune(1, 0, NOW).expect("pruned"), 1);
    assert!(!fixture.chunk_path(&old).exists() && !left_over.exists());
    for retained in [shared, new, assets, asset_data] {
        assert!(fixture.chunk_path(&retained).exists(), "{retained:?}");
    }
    assert_eq!(list_ids(repo.root()).expect("readable").len(), 1);
}

#[test]
fn burst_of_backups_does_not_displace_earlier_days() {
    let fixture = Fixture::new();
    let repo = fixture.repo(1);
    let chunk = repo.put(&rows(1)).expect("written");
    let hour = 3_600_000;
    let busy = 3 * DAY;
    for (id, at_ms) in (0..).zip([DAY, 2 * DAY, busy, busy + hour, busy + 2 * hour]) {
        backup_at(&repo, &format!("{id}"), vec![chunk], at_ms, at_ms + 1);
    }
    let remaining_after_prune = |keep| {
        repo.prune(keep, DAY / 2, NOW).expect("pruned");
        ids(&repo)
    };
    assert_eq!(remaining_after_prune(4), ["0", "1", "3", "4"]);
    assert_eq!(remaining_after_prune(3), ["1", "3", "4"], "the second newest stays for log replay");
}

#[test]
fn backups_are_ordered_by_start_time_not_by_name() {
    let fixture = Fixture::new();
    let repo = fixture.repo(1);
    // The clock was ahead when "9" was taken.
    for (id, started_at_ms) in [("1", 100), ("9", 900), ("2", 901)] {
        backup_at(&repo, id, Vec::new(), started_at_ms, started_at_ms + 1);
    }
    assert_eq!(ids(&repo), ["1", "9", "2"]);
}

#[test]
fn future_dated_backup_is_pruned_first() {
    let ahead = 400 * DAY;
    let retained = |keep, times: [(u64, u64); 5]| {
        let fixture = Fixture::new();
        let repo = fixture.repo(1);
        let chunk = repo.put(&rows(1)).expect("written");
        for (id, (started_at_ms, ended_at_ms)) in (1..).zip(times) {
            backup_at(&repo, &format!("{id}"), vec![chunk], started_at_ms, ended_at_ms);
        }
        repo.prune(keep, DAY / 2, 5 * DAY + 1).expect("pruned");
        ids(&repo)
    };
    // The third backup is dated a year ahead, and there is no log archive.
    let without_archive = [DAY, 2 * DAY, ahead, 4 * DAY, 5 * DAY].map(|at_ms| (at_ms, at_ms + 1));
    assert_eq!(retained(4, without_archive), ["1", "2", "4", "5"]);
    assert_eq!(retained(1, without_archive), ["5"], "the backup just taken counts as the newest");
    // Now with a log archive. The archive's times never go back, so the later backups also get
    // start times that are a year ahead. Only their end times still show that the backups are a day
    // apart.
    let mut with_archive = without_archive;
    with_archive[2] = (ahead + 1, 3 * DAY);
    with_archive[3].0 = ahead + 2;
    with_archive[4].0 = ahead + 3;
    assert_eq!(retained(4, with_archive), ["2", "3", "4", "5"]);
}

#[test]
fn no_chunk_is_removed_while_a_backup_with_another_key_exists() {
    let fixture = Fixture::new();
    let own = fixture.repo(1);
    let foreign = fixture.repo(2);
    let chunk = foreign.put(&rows(1)).expect("written");
    backup(&foreign, "0", vec![chunk], vec![]);
    for id in ["1", "2"] {
        let chunk = own.put(&rows(id.as_bytes()[0])).expect("written");
        backup(&own, id, vec![chunk], vec![]);
    }
    assert_eq!(own.prune(1, 0, NOW).expect("pruned"), 1, "a backup with our key is pruned");
    assert!(foreign.get(&chunk).is_ok(), "the other key's chunk is intact");
    assert_eq!(list_ids(own.root()).expect("readable").len(), 2);
}

#[test]
fn pruning_by_time_can_empty_the_directory() {
    let fixture = Fixture::new();
    let repo = fixture.repo(1);
    let chunks = [1, 2].map(|day| {
        let chunk = repo.put(&rows(day)).expect("written");
        let at_ms = u64::from(day) * DAY;
        backup_at(&repo, &day.to_string(), vec![chunk], at_ms, at_ms + 1);
        chunk
    });
    let stored = || chunks.map(|chunk| fixture.chunk_path(&chunk).exists());
    let leftover = repo.put(&rows(4)).expect("written");
    assert_eq!((repo.prune_before(DAY).expect("pruned"), stored()), (0, [true, true]));
    assert!(!fixture.chunk_path(&leftover).exists(), "an interrupted removal is completed");
    assert_eq!((repo.prune_before(DAY + 1).expect("pruned"), stored()), (1, [false, true]));
    assert_eq!((repo.prune_before(NOW).expect("pruned"), stored()), (1, [false, false]));
    assert!(ids(&repo).is_empty());
    let leftover = repo.put(&rows(3)).expect("written");
    repo.prune_before(0).expect("pruned");
    assert!(!fixture.chunk_path(&leftover).exists());
}

#[test]
fn repository_lock_is_exclusive() {
    let fixture = Fixture::new();
    let lock = fixture.repo(1).lock().expect("free");
    assert!(matches!(fixture.repo(1).lock(), Err(Error::Busy)));
    drop(lock);
    assert!(fixture.repo(1).lock().is_ok());
}
