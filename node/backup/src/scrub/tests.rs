//! Tests of the scrub schedule: every row is checked within a day despite restarts.
//! What the checks detect is tested in `backup/tests.rs`.

use std::collections::BTreeSet;

use bytes::Bytes;
use parking_lot::Mutex;
use store::MemoryTables;
use store::tables::{Direction, KeyRange, Row, RowView};

use super::*;

/// Tables that record which slots were read.
#[derive(Default)]
struct RecordingTables {
    rows: MemoryTables,
    slots: Mutex<Vec<u16>>,
}

impl Tables for RecordingTables {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.rows.get(key)
    }

    fn scan(
        &self,
        range: KeyRange,
        direction: Direction,
        rows_max: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.rows.scan(range, direction, rows_max)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.rows.write(batch)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.rows.flush()
    }

    fn view(&self, range: KeyRange) -> Result<Box<dyn RowView>, StoreError> {
        let slot = range.start.first_chunk().expect("a range of slots");
        self.slots.lock().push(u16::from_be_bytes(*slot));
        self.rows.view(range)
    }
}

/// A wall clock that follows tokio's paused time.
struct TokioClock(Instant);

impl Clock for TokioClock {
    fn now(&self) -> Timestamp {
        let ms = u64::try_from(self.0.elapsed().as_millis()).expect("days");
        Timestamp(1_700_000_000_000 + ms)
    }
}

const HOUR: Duration = Duration::from_secs(60 * 60);

/// Runs the scrubber for `time` and then drops it, like a killed process.
async fn run_scrub_for(tables: &Arc<RecordingTables>, clock: &Arc<TokioClock>, time: Duration) {
    let tables = Arc::clone(tables);
    let clock = Arc::clone(clock);
    let scrub = scrub_rows(tables, ClusterView::for_test(), clock, CorruptionReports::default());
    let result = tokio::time::timeout(time, scrub).await;
    assert!(result.is_err(), "the scrubber never returns");
}

#[tokio::test(start_paused = true)]
async fn every_slot_is_checked_within_a_day_despite_restarts() {
    let tables = Arc::new(RecordingTables::default());
    let clock = Arc::new(TokioClock(Instant::now()));
    for _ in 0..4 {
        run_scrub_for(&tables, &clock, 6 * HOUR).await;
    }
    let checked = tables.slots.lock();
    let slots: BTreeSet<u16> = checked.iter().copied().collect();
    assert_eq!(slots, (0..=chat::SLOTS).collect(), "every slot was checked, and what follows them");
    // Some slots may be checked twice. The next round has already run for an hour, and each restart
    // repeats the slots that were checked since the progress was last saved.
    let hour = usize::from(chat::SLOTS / 23);
    let repeated = usize::from(4 * CHECKPOINT_SLOTS);
    assert!(checked.len() <= slots.len() + hour + repeated, "{} slot checks", checked.len());
}

#[tokio::test(start_paused = true)]
async fn scrub_catches_up_after_downtime_at_a_bounded_rate() {
    let tables = Arc::new(RecordingTables::default());
    let clock = Arc::new(TokioClock(Instant::now()));
    run_scrub_for(&tables, &clock, HOUR).await;
    let before = tables.slots.lock().len();
    tokio::time::advance(48 * HOUR).await;
    run_scrub_for(&tables, &clock, HOUR).await;
    let caught_up = tables.slots.lock().len() - before;
    assert!(caught_up > 4 * before, "a late round runs faster: {caught_up} slots after {before}");
    assert!(caught_up <= usize::from(chat::SLOTS / 4) + 1, "{caught_up} slots in an hour");
}

#[test]
fn a_round_fits_into_a_day_even_if_reading_takes_half_of_it() {
    // Some slots are a hundred times larger than the others.
    let read_time = |slot: u16| match slot % 1000 {
        999 => Duration::from_secs(250),
        _ => Duration::from_millis(2500),
    };
    let mut now = Duration::ZERO;
    let mut read = Duration::ZERO;
    for slot in 0..chat::SLOTS {
        let interval = slot_interval(ROUND_DURATION.saturating_sub(now), chat::SLOTS - slot);
        now += interval.max(read_time(slot));
        read += read_time(slot);
    }
    assert!(read > 12 * HOUR && now < DAY, "{read:?} of {now:?}");
}

#[test]
fn backward_clock_jump_does_not_stall_a_round() {
    let progress = ScrubProgress { slot: 7, started_at: Timestamp(90_000) };
    assert_eq!(
        advance(progress, Timestamp(50_000)),
        ScrubProgress { slot: 8, started_at: Timestamp(50_000) }
    );
    assert_eq!(
        advance(progress, Timestamp(95_000)),
        ScrubProgress { slot: 8, started_at: Timestamp(90_000) }
    );
}
