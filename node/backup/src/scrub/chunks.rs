//! Rereads the chunks of the newest backup once in four weeks, and marks the damaged ones, so that
//! the next backup does not build on them.
//!
//! A chunk's name determines its offset in the cycle. Each step reads the chunks whose offset has
//! passed since the previous step. Progress is in the backup directory, so a restart skips nothing.

use std::fs;
use std::ops::Range;

use proto::backup::{ChunkName, DataChunkRef, RereadStats};

use crate::Error;
use crate::repository::{BackupRepository, PacedRepository};

const CYCLE_MS: u64 = 28 * 24 * 60 * 60 * 1000;
/// The part of the cycle that one step covers. Each step also reads the backup's indexes.
const STEP_MS: u64 = 6 * 60 * 60 * 1000;
/// Holds the end of the last step in Unix milliseconds, and the number of chunks read so far.
const PROGRESS_FILE: &str = "scrub.progress";

/// Returns how far the scrub has got, or `None` if that is unknown. Blocks on the disk.
pub(crate) fn load_progress(repo: &BackupRepository) -> Option<RereadStats> {
    let text = fs::read_to_string(repo.root().join(PROGRESS_FILE)).ok()?;
    let (until_ms, chunks) = text.trim_end().split_once(' ')?;
    Some(RereadStats { until_ms: until_ms.parse().ok()?, chunks: chunks.parse().ok()?, damaged: 0 })
}

async fn save_progress(
    paced: &mut PacedRepository,
    until_ms: u64,
    chunks: u64,
) -> Result<(), Error> {
    let path = paced.repo.root().join(PROGRESS_FILE);
    let text = format!("{until_ms} {chunks}\n");
    paced.run(move |_| fs::write(&path, text).map_err(Error::io(&path))).await
}

/// Runs the next step if it is due at `now_ms`.
pub(crate) async fn scrub_step(paced: &mut PacedRepository, now_ms: u64) -> Result<(), Error> {
    // A clock that was ahead must not postpone the scrub.
    let Some(progress) = paced.run(load_progress).await.filter(|it| it.until_ms <= now_ms) else {
        return save_progress(paced, now_ms, 0).await;
    };
    // Whole cycles that were missed are not made up for.
    let missed_cycles = ((now_ms - progress.until_ms) / CYCLE_MS).saturating_sub(1);
    let since_ms = progress.until_ms + missed_cycles * CYCLE_MS;
    let until_ms = since_ms + STEP_MS;
    if until_ms > now_ms {
        return Ok(());
    }
    let due = paced.run(move |repo| due_chunks(repo, since_ms..until_ms)).await?;
    let chunks = progress.chunks.saturating_add(due.len() as u64);
    for chunk in due {
        paced.run(move |repo| reread(repo, &chunk)).await;
    }
    save_progress(paced, until_ms, chunks).await
}

fn due_chunks(repo: &BackupRepository, period_ms: Range<u64>) -> Result<Vec<DataChunkRef>, Error> {
    let mut due = Vec::new();
    let errors = repo.visit_reachable_chunks(&repo.newest_manifest()?, |chunk| {
        if is_due(chunk.name, &period_ms) {
            due.push(chunk);
        }
    });
    for error in errors {
        tracing::error!(%error, "the scrub skips an unreadable backup index: check the disk, and take a backup");
    }
    due.sort_by_key(|chunk| chunk.name);
    due.dedup();
    Ok(due)
}

fn is_due(name: ChunkName, period_ms: &Range<u64>) -> bool {
    let offset_ms =
        u64::from_be_bytes(*name.0.first_chunk().expect("a name has 32 bytes")) % CYCLE_MS;
    let wait_ms = (offset_ms + CYCLE_MS - period_ms.start % CYCLE_MS) % CYCLE_MS;
    period_ms.contains(&(period_ms.start + wait_ms))
}

fn reread(repo: &BackupRepository, chunk: &DataChunkRef) {
    metrics::counter!("synod_backup_chunks_reread_total").increment(1);
    // A missing chunk may have been pruned meanwhile. Otherwise the next backup notices it.
    if let Err(error) = repo.read(chunk)
        && repo.chunk_path(chunk.name).exists()
    {
        tracing::error!(%error, "the scrub found a damaged backup chunk: check the disk, and take a backup");
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proto::backup::Chunk;
    use store::NodeKey;

    use super::*;
    use crate::repository::tests::backup_at;

    const START_MS: u64 = 700 * CYCLE_MS + 12_345;
    const STEPS: u64 = CYCLE_MS / STEP_MS;

    pub(crate) async fn scrub_for_a_cycle(repo: &BackupRepository) {
        let mut paced = PacedRepository::new(repo, u64::MAX);
        for step in 0..=STEPS {
            scrub_step(&mut paced, START_MS + step * STEP_MS).await.expect("readable");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn every_chunk_is_reread_once_per_cycle_on_any_schedule() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let repo = BackupRepository::new(dir.path().to_owned(), &NodeKey::from_bytes([1; 32]));
        let chunks = (0..30).map(|byte| repo.put(&Chunk::AssetData(vec![byte].into())).unwrap());
        backup_at(&repo, "1", chunks.collect(), 1, 2);
        scrub_for_a_cycle(&repo).await;
        let count = || load_progress(&repo).expect("saved").chunks;
        assert_eq!(count(), 30);
        // After a long outage, it catches up by one cycle, in small steps.
        for _ in 0..2 * STEPS {
            let before = count();
            let mut paced = PacedRepository::new(&repo, u64::MAX);
            scrub_step(&mut paced, START_MS + 9 * CYCLE_MS).await.expect("readable");
            assert!(count() - before < 5);
        }
        assert_eq!(count(), 60);
    }
}
