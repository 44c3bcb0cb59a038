//! Background scrubber that checks every row on this node once a day, to detect corruption before
//! the data is needed.
//!
//! It runs the same checks as a restore, and reads each slot in one consistent view. Only the slots
//! that this node holds are checked, and only the references that point into those slots. Assets
//! are checked by their own sweep, and journal records by the `journal` submodule.
//!
//! One pass over all slots is a *round*. Rows are spread evenly over slots, so each slot gets the
//! round's remaining time divided by the remaining slots. If reading a slot takes longer than that,
//! the scrubber goes on without a pause. It still does not delay messages, because it runs at the
//! background runtime's low priority. If a round takes longer than a day, a warning is logged.
//!
//! Progress is stored in the tables, and a restart resumes from there.

pub(crate) mod chunks;
mod journal;

use std::sync::Arc;
use std::time::Duration;

use chat::Timestamp;
use proto::keys;
use proto::row::{self, ScrubProgress};
use runtime::blocking::blocking;
use runtime::clock::Clock;
use runtime::corruption::CorruptionReports;
use shard::meta::cluster_view::ClusterView;
use shard::state::is_installing;
use store::StoreError;
use store::tables::{Batch, KeyRange, Tables};
use tokio::time::{Instant, sleep, sleep_until};

use super::check::{CheckReport, check_slot};

pub use journal::scrub_journal;

/// Every row should be checked within this time.
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Target duration of a round over all slots. The remaining hour of the day is slack, in case large
/// slots near the end of the round take longer than planned.
const ROUND_DURATION: Duration = Duration::from_secs(23 * 60 * 60);
/// The minimum duration of a round, even if it is far behind schedule. A node that was down has
/// other work to catch up on, so the scrub must not rush.
const ROUND_DURATION_MIN: Duration = Duration::from_secs(4 * 60 * 60);
/// Progress is saved after this many slots, which bounds the work repeated after a crash.
const CHECKPOINT_SLOTS: u16 = 64;
/// Delay before a slot with problems is checked again. Problems are reported only if the second
/// check also finds them.
const RECHECK_DELAY: Duration = Duration::from_secs(60);

const _: () = assert!(
    ROUND_DURATION_MIN.as_secs() < ROUND_DURATION.as_secs()
        && ROUND_DURATION.as_secs() < DAY.as_secs()
);

/// Scrubs forever, resuming from the saved progress.
pub async fn scrub_rows(
    tables: Arc<dyn Tables>,
    cluster: ClusterView,
    clock: Arc<dyn Clock>,
    damages: CorruptionReports,
) {
    let mut progress = load_progress(&tables, clock.now()).await;
    loop {
        let remaining = ROUND_DURATION.saturating_sub(round_elapsed(progress, clock.now()));
        let slots = chat::SLOTS - progress.slot;
        metrics::gauge!("synod_scrub_remaining_slots").set(f64::from(slots));
        let next_slot_at = Instant::now() + slot_interval(remaining, slots);
        scrub_slot(&tables, &cluster, progress.slot, RECHECK_DELAY, &damages).await;
        if progress.slot == chat::SLOTS - 1 {
            scrub_rows_without_slot(&tables).await;
        }
        progress = advance(progress, clock.now());
        if progress.slot.is_multiple_of(CHECKPOINT_SLOTS) {
            save_progress(&tables, progress).await;
        }
        sleep_until(next_slot_at).await;
    }
}

/// Loads the saved progress, or starts a new round if it is missing or unreadable.
async fn load_progress(tables: &Arc<dyn Tables>, now: Timestamp) -> ScrubProgress {
    let tables = Arc::clone(tables);
    let stored = blocking(move || tables.get(&keys::scrub())).await;
    let stored = stored.ok().flatten().and_then(|stored| row::decode_scrub(&stored).ok());
    let ScrubProgress { slot, started_at: begun_at } =
        stored.unwrap_or(ScrubProgress { slot: 0, started_at: now });
    ScrubProgress { slot, started_at: begun_at.min(now) }
}

/// Saves the round's progress durably.
async fn save_progress(tables: &Arc<dyn Tables>, progress: ScrubProgress) {
    let tables = Arc::clone(tables);
    let stored = blocking(move || {
        let mut batch = Batch::new();
        batch.put(keys::scrub(), row::encode_scrub(progress));
        tables.write(batch)?;
        tables.flush()
    });
    if let Err(error) = stored.await {
        tracing::warn!(%error, "cannot save the progress of the row scrub");
    }
}

/// Advances `progress` to the next slot. After the last slot, a new round starts at slot 0.
fn advance(progress: ScrubProgress, now: Timestamp) -> ScrubProgress {
    let slot = progress.slot + 1;
    if slot < chat::SLOTS {
        // If the clock has jumped back, the round's start time may be in the future, which would
        // stall the round. So limit it to the current time.
        return ScrubProgress { slot, started_at: progress.started_at.min(now) };
    }
    metrics::counter!("synod_scrub_rounds_total").increment(1);
    let took = round_elapsed(progress, now);
    if took > DAY {
        let hours = took.as_secs() / 3600;
        tracing::warn!(
            hours,
            "the row scrub took longer than a day: there are too many rows, or the node was down"
        );
    }
    ScrubProgress { slot: 0, started_at: now }
}

fn round_elapsed(progress: ScrubProgress, now: Timestamp) -> Duration {
    Duration::from_millis(now.0.saturating_sub(progress.started_at.0))
}

/// Returns the time from the start of one slot to the next, given the time and the number of slots
/// remaining in the round.
fn slot_interval(remaining: Duration, slots: u16) -> Duration {
    (remaining / u32::from(slots)).max(ROUND_DURATION_MIN / u32::from(chat::SLOTS))
}

/// Checks one slot and reports its problems if a second check confirms them. The second check waits
/// for any snapshot installation to finish.
pub(crate) async fn scrub_slot(
    tables: &Arc<dyn Tables>,
    cluster: &ClusterView,
    slot: u16,
    recheck_delay: Duration,
    damages: &CorruptionReports,
) {
    let location = format!("slot {slot}");
    let check = || {
        let tables = Arc::clone(tables);
        let cluster = cluster.clone();
        blocking(move || check_slot(&*tables, slot, &|slot| cluster.is_local(slot)))
    };
    let mut result = check().await;
    if result.as_ref().is_err_and(StoreError::is_damage) {
        // The table engine has already recorded this damage. Other code repairs and reports it, so
        // only count it here.
        return metrics::counter!("synod_scrub_corruptions_total").increment(1);
    }
    if has_problems(&result) {
        sleep(recheck_delay).await;
        while is_installing_snapshot(tables).await {
            sleep(recheck_delay).await;
        }
        result = check().await;
    }
    if has_problems(&result) {
        metrics::counter!("synod_scrub_corruptions_total").increment(1);
    } else {
        damages.clear(&location);
    }
    match result {
        Ok(rechecked) => {
            for problem in &rechecked.problems {
                tracing::error!(slot, %problem, "the scrub found an inconsistency in this node's state");
                damages.report(&location, problem.clone());
            }
            metrics::counter!("synod_scrub_rows_total").increment(rechecked.rows);
        }
        Err(error) => {
            tracing::error!(slot, %error, "the scrub cannot read this node's rows");
            damages.report(&location, error.to_string());
        }
    }
}

/// Reads the outboxes, the event feeds and the audit log, so that the table engine detects any
/// damage in them.
async fn scrub_rows_without_slot(tables: &Arc<dyn Tables>) {
    let tables = Arc::clone(tables);
    let read_all = move || {
        let after_slots = keys::slot_range(0, chat::SLOTS).end;
        let mut rows = tables.view(KeyRange::new(after_slots, KeyRange::all().end))?;
        while rows.next()?.is_some() {}
        Ok::<_, StoreError>(())
    };
    if let Err(error) = blocking(read_all).await {
        tracing::warn!(%error, "the scrub cannot read the rows that belong to no slot");
    }
}

/// Returns whether a snapshot is being installed. A read error counts as `false`, because the check
/// that follows reports it.
async fn is_installing_snapshot(tables: &Arc<dyn Tables>) -> bool {
    let tables = Arc::clone(tables);
    blocking(move || is_installing(&*tables)).await.unwrap_or(false)
}

fn has_problems(result: &Result<CheckReport, StoreError>) -> bool {
    !result.as_ref().is_ok_and(|report| report.problems.is_empty())
}

#[cfg(test)]
mod tests;
