//! Looks at every row of this node once a day, as a restore would: what a disk lost is found before it is needed. Rows of a
//! slot are read in one view, so what is found is of one moment. Assets are looked at by their own sweep, records of the
//! journal beside this.
//!
//! How long it rests between two slots follows from the slots and the time that are left, for rows lie evenly over slots. But
//! reading takes no more than a twentieth of the time, and so of the disk: tables that are too large for that take longer, and
//! the log says so. How far a round has come is in the tables, and a restart goes on there.

mod journal;

use std::sync::Arc;
use std::time::Duration;

use chat::Timestamp;
use proto::keys;
use proto::row::{self, Scrub};
use store::StoreError;
use store::tables::{Batch, Tables};
use tokio::time::{Instant, sleep};

use super::check::{Found, check_slot};
use crate::blocking::blocking;
use crate::clock::Clock;
use crate::damage::Damages;
use crate::shard::is_installing;

pub(crate) use journal::scrub_journal;

/// In which time every row is looked at.
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// How long one round over all slots takes: some of the day is left for large slots at its end.
const ROUND: Duration = Duration::from_secs(23 * 60 * 60);
/// No round is faster, however late it is: a node that was away has other things to catch up with.
const ROUND_MIN: Duration = Duration::from_secs(4 * 60 * 60);
/// One part in so many of the time is spent reading, at most.
const READING_ONE_IN: u32 = 20;
/// After so many slots it is noted how far a round has come. Whoever is killed looks at no more of them again.
const NOTED_EVERY: u16 = 64;
/// What looks wrong is looked at once more before it is told, and not while a snapshot is on its way into its place.
const LOOK_AGAIN: Duration = Duration::from_secs(60);

const _: () = assert!(ROUND_MIN.as_secs() < ROUND.as_secs() && ROUND.as_secs() < DAY.as_secs());

/// Goes round for ever, from where the process before this one was.
pub(crate) async fn scrub(tables: Arc<dyn Tables>, clock: Arc<dyn Clock>, damages: Damages) {
    let mut at = resumed(&tables, clock.now()).await;
    let mut took = Duration::ZERO;
    loop {
        let left = ROUND.saturating_sub(since_begun(at, clock.now()));
        sleep(rest(took, left, chat::SLOTS - at.slot)).await;
        took = look_at(&tables, at.slot, LOOK_AGAIN, &damages).await;
        at = next(at, clock.now());
        if at.slot.is_multiple_of(NOTED_EVERY) {
            note(&tables, at).await;
        }
    }
}

/// Where the process before this one was; at the beginning, when nothing says so that can be read.
async fn resumed(tables: &Arc<dyn Tables>, now: Timestamp) -> Scrub {
    let tables = Arc::clone(tables);
    let noted = blocking(move || tables.get(&keys::scrub())).await;
    let noted = noted.ok().flatten().and_then(|noted| row::decode_scrub(&noted).ok());
    let Scrub { slot, begun_at } = noted.unwrap_or(Scrub { slot: 0, begun_at: now });
    Scrub { slot, begun_at: begun_at.min(now) }
}

/// Notes durably how far the round has come.
async fn note(tables: &Arc<dyn Tables>, at: Scrub) {
    let tables = Arc::clone(tables);
    let noted = blocking(move || {
        let mut batch = Batch::new();
        batch.put(keys::scrub(), row::encode_scrub(at));
        tables.write(batch)?;
        tables.flush()
    });
    if let Err(error) = noted.await {
        tracing::warn!(%error, "it is not noted how far the look at all rows has come");
    }
}

/// Where it goes on after a slot.
fn next(at: Scrub, now: Timestamp) -> Scrub {
    let slot = at.slot + 1;
    if slot < chat::SLOTS {
        // A clock that went back would leave time for ever.
        return Scrub { slot, begun_at: at.begun_at.min(now) };
    }
    metrics::counter!("synod_scrub_rounds_total").increment(1);
    let took = since_begun(at, now);
    if took > DAY {
        let hours = took.as_secs() / 3600;
        tracing::warn!(
            hours,
            "a look at every row took longer than a day: too many rows, or the node was away"
        );
    }
    Scrub { slot: 0, begun_at: now }
}

fn since_begun(at: Scrub, now: Timestamp) -> Duration {
    Duration::from_millis(now.0.saturating_sub(at.begun_at.0))
}

/// How long to rest after a slot that took so long to read, with so much time left for so many others.
fn rest(took: Duration, left: Duration, slots: u16) -> Duration {
    let even = (left / u32::from(slots)).max(ROUND_MIN / u32::from(chat::SLOTS));
    even.max(took * (READING_ONE_IN - 1))
}

/// Looks at a slot and tells what is wrong. Answers how long it was reading.
pub(super) async fn look_at(
    tables: &Arc<dyn Tables>,
    slot: u16,
    again: Duration,
    damages: &Damages,
) -> Duration {
    let place = format!("slot {slot}");
    let look = || {
        let (tables, begun) = (Arc::clone(tables), Instant::now());
        async move { (blocking(move || check_slot(&*tables, slot)).await, begun.elapsed()) }
    };
    let (mut looked, mut took) = look().await;
    if is_wrong(&looked) {
        sleep(again).await;
        while installs(tables).await {
            sleep(again).await;
        }
        let (found, again_took) = look().await;
        (looked, took) = (found, took + again_took);
    }
    if is_wrong(&looked) {
        metrics::counter!("synod_scrub_problems_total").increment(1);
    } else {
        damages.whole(&place);
    }
    match looked {
        Ok(found) => {
            for problem in &found.problems {
                tracing::error!(slot, %problem, "this node's state is not what it should be");
                damages.found(&place, problem.clone());
            }
            metrics::counter!("synod_scrub_rows_total").increment(found.rows);
        }
        Err(error) => {
            tracing::error!(slot, %error, "this node's rows cannot be read");
            damages.found(&place, error.to_string());
        }
    }
    took
}

/// Tables that cannot say are found out by the next look.
async fn installs(tables: &Arc<dyn Tables>) -> bool {
    let tables = Arc::clone(tables);
    blocking(move || is_installing(&*tables)).await.unwrap_or(false)
}

fn is_wrong(looked: &Result<Found, StoreError>) -> bool {
    !looked.as_ref().is_ok_and(|found| found.problems.is_empty())
}

#[cfg(test)]
mod tests;
