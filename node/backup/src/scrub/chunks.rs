//! Rereads the chunks of the kept backups, and marks the damaged ones, so that the next backup
//! writes their content again from the live data (decision 0040).
//!
//! Backups share chunks. If one bit flips in a chunk of last month's messages, every backup that
//! reuses the chunk is lost too. Taking more backups does not help until the chunk is read and the
//! damage is found.
//!
//! The first two bytes of a chunk's name put it into one of 65,536 *buckets*. A cursor cycles
//! through the buckets, and one full cycle is a *pass*. A pass should finish before the old backups
//! are removed. They are removed both as time passes and as later backups are taken, so both of
//! these move the cursor:
//!
//! * Time: [`scrub_if_due`] spreads a pass over a given period.
//! * Backups: [`scrub_before_backup`] makes sure that the cursor has moved by a given share of a
//!   pass since the previous backup. If backups are taken on a schedule, the time-based steps have
//!   already moved it that far.
//!
//! The cursor is stored in the backup directory, so a restart skips nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use proto::backup::{BackupId, ChunkName, DataChunkRef, Manifest, RereadStats};

use crate::Error;
use crate::repository::{self, BackupRepository, PacedRepository};

const BUCKETS: u32 = 1 << 16;
/// The time-based scrub divides a pass into this many steps. Each step also reads the indexes of
/// the backups.
const STEPS_PER_PASS: u32 = 16;
/// Before each backup, the scrub rereads at least this many bytes of chunks, which takes a second
/// at the default rate. A small directory is thus checked completely at every backup.
const BACKUP_REREAD_BYTES_MIN: u64 = 32 << 20;
/// The file that holds the [`Progress`].
const PROGRESS_FILE: &str = "scrub.cursor";

/// How far the scrub of one directory has got.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// The next bucket to read.
    cursor: u16,
    /// How far the time-based scrub has got, in Unix milliseconds. Every step that was due by this
    /// time has been done.
    until_ms: u64,
    /// The number of buckets read since the last backup.
    buckets_since_backup: u32,
    /// The number of chunks read so far.
    chunks: u64,
}

impl Progress {
    fn load(repo: &BackupRepository) -> Option<Self> {
        let text = fs::read_to_string(repo.root().join(PROGRESS_FILE)).ok()?;
        let mut fields = text.split_whitespace();
        Some(Self {
            cursor: fields.next()?.parse().ok()?,
            until_ms: fields.next()?.parse().ok()?,
            buckets_since_backup: fields.next()?.parse().ok()?,
            chunks: fields.next()?.parse().ok()?,
        })
    }

    async fn save(self, paced: &mut PacedRepository) -> Result<(), Error> {
        let Self { cursor, until_ms, buckets_since_backup, chunks } = self;
        let text = format!("{cursor} {until_ms} {buckets_since_backup} {chunks}\n");
        let path = paced.repo.root().join(PROGRESS_FILE);
        paced.run(move |_| fs::write(&path, text).map_err(Error::io(&path))).await
    }
}

/// Returns how far the scrub has got, or `None` if that is unknown. Blocks on the disk.
pub(crate) fn load_progress(repo: &BackupRepository) -> Option<RereadStats> {
    let Progress { until_ms, chunks, .. } = Progress::load(repo)?;
    Some(RereadStats { until_ms, chunks, damaged: 0 })
}

/// Runs the next scrub step if it is due at `now_ms`, given that a whole pass takes `pass_ms`.
/// Returns whether a step was due.
pub(crate) async fn scrub_if_due(
    paced: &mut PacedRepository,
    pass_ms: u64,
    now_ms: u64,
) -> Result<bool, Error> {
    let step_ms = pass_ms / u64::from(STEPS_PER_PASS);
    let mut progress = paced.run(Progress::load).await.unwrap_or_default();
    // The saved time is in the future if a clock was once ahead. Reset it, so that it does not
    // postpone the scrub.
    if progress.until_ms > now_ms {
        progress.until_ms = 0;
    }
    // Never fall more than one pass behind. After a long outage, a single pass makes up for all
    // that were missed.
    let since_ms = progress.until_ms.max(now_ms.saturating_sub(pass_ms));
    progress.until_ms = since_ms.saturating_add(step_ms);
    if progress.until_ms > now_ms {
        return Ok(false);
    }
    if advance(paced, &mut progress, BUCKETS / STEPS_PER_PASS, 0).await? {
        progress.save(paced).await?;
    }
    Ok(true)
}

/// Rereads a share of the stored chunks before a backup is taken. The share is large enough that
/// all chunks are reread once in the course of `backups_per_pass` consecutive backups.
pub(crate) async fn scrub_before_backup(
    paced: &mut PacedRepository,
    backups_per_pass: usize,
    now_ms: u64,
) -> Result<(), Error> {
    let share = BUCKETS.div_ceil(u32::try_from(backups_per_pass).unwrap_or(BUCKETS).max(1));
    let first = Progress { until_ms: now_ms, ..Progress::default() };
    let mut progress = paced.run(Progress::load).await.unwrap_or(first);
    let buckets = share.saturating_sub(progress.buckets_since_backup);
    if advance(paced, &mut progress, buckets, BACKUP_REREAD_BYTES_MIN).await? {
        Progress { buckets_since_backup: 0, ..progress }.save(paced).await?;
    }
    Ok(())
}

/// Rereads the chunks of whole buckets, starting at the cursor, and advances the cursor.
///
/// Continues until it has covered at least `buckets_min` buckets and has also read at least
/// `bytes_min` bytes. It stops earlier if no chunks are left. Returns `false` if the backup
/// repository contains no backup with a readable manifest.
async fn advance(
    paced: &mut PacedRepository,
    progress: &mut Progress,
    buckets_min: u32,
    bytes_min: u64,
) -> Result<bool, Error> {
    let manifests = paced.run(BackupRepository::readable_manifests).await?;
    if manifests.is_empty() {
        return Ok(false);
    }
    let mut chunks = paced.run(move |repo| needed_chunks(repo, &manifests)).await;
    let cursor = progress.cursor;
    let distance = |chunk: &DataChunkRef| {
        let [high, low, ..] = chunk.name.0;
        u32::from(u16::from_be_bytes([high, low]).wrapping_sub(cursor))
    };
    chunks.sort_by_key(distance);
    let mut buckets = buckets_min;
    let mut bytes = 0;
    for chunk in chunks {
        if distance(&chunk) >= buckets && bytes >= bytes_min {
            break;
        }
        buckets = buckets.max(distance(&chunk) + 1);
        bytes += chunk.bytes;
        progress.chunks = progress.chunks.saturating_add(1);
        paced.run(move |repo| reread(repo, &chunk)).await;
    }
    // If this step covered a whole pass, `buckets` is 65,536. The cast turns that into 0, so the
    // cursor stays where it was.
    progress.cursor = cursor.wrapping_add(buckets as u16);
    progress.buckets_since_backup = progress.buckets_since_backup.saturating_add(buckets);
    Ok(true)
}

/// Returns each chunk of these backups once. A damaged index chunk is included, but the chunks that
/// it lists are not.
fn needed_chunks(repo: &BackupRepository, manifests: &[Manifest]) -> Vec<DataChunkRef> {
    let mut chunks = BTreeMap::new();
    repo.visit_reachable_chunks(manifests, |chunk| _ = chunks.insert(chunk.name, chunk));
    chunks.into_values().collect()
}

fn reread(repo: &BackupRepository, chunk: &DataChunkRef) {
    metrics::counter!("synod_backup_chunks_reread_total").increment(1);
    if let Err(error) = repo.read(chunk) {
        metrics::counter!("synod_backup_chunks_damaged_total").increment(1);
        tracing::error!(%error, "the scrub cannot read a chunk of a backup: check the disk");
    }
}

/// Returns the backups that cannot be restored in full, oldest first. Blocks on the disk.
///
/// A backup cannot be restored in full if its manifest is damaged, or if it needs a chunk that is
/// missing, has the wrong length or is marked as damaged.
pub(crate) fn damaged_backups(repo: &BackupRepository) -> Result<Vec<BackupId>, Error> {
    let mut chunks = needed_chunks(repo, &repo.readable_manifests()?);
    // Read the suspect chunks again, and drop those that are now intact. The operator may have
    // replaced a damaged chunk with one from another copy of the directory.
    chunks
        .retain(|chunk| repo.check_chunk(chunk).is_err() && repo.unmark_if_intact(chunk).is_err());
    let damaged_chunks: BTreeSet<ChunkName> = chunks.iter().map(|chunk| chunk.name).collect();
    let needs_damaged_chunk = |manifest: Manifest| {
        needed_chunks(repo, &[manifest]).iter().any(|chunk| damaged_chunks.contains(&chunk.name))
    };
    let mut ids = repository::list_ids(repo.root())?;
    ids.retain(|id| match repo.read_manifest(id) {
        Ok(manifest) => !damaged_chunks.is_empty() && needs_damaged_chunk(manifest),
        Err(error) => error.is_damage(),
    });
    Ok(ids)
}

#[cfg(test)]
pub(crate) mod tests {
    use proto::backup::{Chunk, ChunkRef};
    use store::NodeKey;

    use super::*;
    use crate::repository::tests::backup_at;

    const PASS_MS: u64 = 16_000;
    const START_MS: u64 = 700 * PASS_MS + 123;

    pub(crate) async fn scrub_for_a_pass(repo: &BackupRepository) {
        let mut paced = PacedRepository::new(repo, u64::MAX);
        scrub_before_backup(&mut paced, 1, START_MS).await.expect("readable");
    }

    /// Returns a directory with two backups. Together they have `count` chunks, each of `bytes`
    /// bytes.
    fn two_backups(
        count: u8,
        bytes: usize,
    ) -> (tempfile::TempDir, BackupRepository, Vec<ChunkRef>) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let repo = BackupRepository::new(dir.path().to_owned(), &NodeKey::from_bytes([1; 32]));
        let put = |byte| repo.put(&Chunk::AssetData(vec![byte; bytes].into())).unwrap();
        let chunks: Vec<_> = (0..count).map(put).collect();
        backup_at(&repo, "1", chunks[..2].to_vec(), 1, 2);
        backup_at(&repo, "2", chunks[1..].to_vec(), 3, 4);
        (dir, repo, chunks)
    }

    fn chunks_read(repo: &BackupRepository) -> u64 {
        load_progress(repo).map_or(0, |progress| progress.chunks)
    }

    #[tokio::test(start_paused = true)]
    async fn every_chunk_is_reread_once_per_pass_on_any_schedule() {
        let (_dir, repo, _) = two_backups(30, 1);
        let mut paced = PacedRepository::new(&repo, u64::MAX);
        // The scrub starts one pass behind, as it would after a long outage, and catches up in
        // small steps.
        for (now_ms, expected) in [(START_MS, 30), (START_MS + PASS_MS, 60), (9 * START_MS, 90)] {
            let mut before = chunks_read(&repo);
            while scrub_if_due(&mut paced, PASS_MS, now_ms).await.unwrap() {
                assert!(chunks_read(&repo) - before < 10);
                before = chunks_read(&repo);
            }
            assert_eq!(chunks_read(&repo), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn backups_in_quick_succession_share_a_pass_unless_time_has_done_it() {
        let (_dir, repo, chunks) = two_backups(100, 1 << 20);
        let mut paced = PacedRepository::new(&repo, u64::MAX);
        for chunk in &chunks {
            let file = fs::OpenOptions::new().write(true).open(repo.chunk_path(chunk.name));
            std::io::Write::write_all(&mut file.unwrap(), b"rotten").unwrap();
        }
        let marked =
            || chunks.iter().filter(|it| repo.check_chunk(&(**it).into()).is_err()).count();
        scrub_before_backup(&mut paced, 2, START_MS).await.unwrap();
        assert!((33..67).contains(&marked()), "{}", marked());
        scrub_before_backup(&mut paced, 2, START_MS).await.unwrap();
        assert_eq!(marked(), 100);

        while scrub_if_due(&mut paced, PASS_MS, START_MS + PASS_MS / 2).await.unwrap() {}
        let before = chunks_read(&repo);
        scrub_before_backup(&mut paced, 2, START_MS + PASS_MS / 2).await.unwrap();
        assert_eq!(chunks_read(&repo) - before, BACKUP_REREAD_BYTES_MIN >> 20);
    }

    #[tokio::test(start_paused = true)]
    async fn backup_counts_as_damaged_until_its_file_is_replaced() {
        let (dir, repo, chunks) = two_backups(3, 100);
        let damaged =
            || Vec::from_iter(damaged_backups(&repo).unwrap().iter().map(BackupId::to_string));
        let files = [
            (repo.chunk_path(chunks[0].name), vec!["1"]),
            (repo.chunk_path(chunks[1].name), vec!["1", "2"]),
            (dir.path().join("2").join(repository::MAC_FILE), vec!["2"]),
        ];
        for (path, affected) in files {
            let original = fs::read(&path).unwrap();
            let mut flipped = original.clone();
            flipped[9] ^= 1;
            for content in [Some(&flipped[..]), Some(&original[1..]), None] {
                content.map_or_else(|| fs::remove_file(&path), |it| fs::write(&path, it)).unwrap();
                scrub_for_a_pass(&repo).await;
                assert_eq!(damaged(), affected);
                fs::write(&path, &original).unwrap();
                assert!(damaged().is_empty());
            }
        }
    }
}
