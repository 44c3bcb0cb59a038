//! Background scrubber that checks every journal record once an hour, to find damage before the
//! record is needed.
//!
//! A damaged record would prevent the node's next start, and could not be sent to a lagging
//! follower.
//!
//! A journal file (segment) with a damaged record is *retired*: the node stops using it and removes
//! it. That loses nothing. The segment's applied entries are in the tables, and the rest of its
//! content is in memory and is rewritten to the next segment (decision 19). The node thus repairs
//! itself, without peers, before a restart would need to read the damaged segment.

use std::time::Duration;

use raft::Raft;
use runtime::blocking::blocking;
use runtime::byte_rate::ByteRateLimiter;
use runtime::corruption::CorruptionReports;
use store::{SegmentScrub, StoreError};
use tokio::time::sleep;

/// Pause before each round. The first round waits this long too, because the node has just read the
/// whole journal at startup.
const ROUND_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// Read rate limit: about a twentieth of a slow disk's bandwidth.
const BYTES_PER_SECOND: u64 = 4 << 20;

/// Delay between attempts to retire a segment. An attempt can fail because the segment still has
/// unapplied entries.
const RETIRE_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How many times one attempt to retire a segment checks whether the segment is gone.
const POLLS_PER_ATTEMPT: u32 = 100;
/// The maximum number of attempts to retire a damaged segment in one round.
const RETIRE_ATTEMPTS: u32 = 6;

/// Scrubs the journal forever.
pub async fn scrub_journal(raft: Raft, damages: CorruptionReports) {
    loop {
        sleep(ROUND_INTERVAL).await;
        scrub_round(&raft, &damages).await;
        metrics::counter!("synod_scrub_journal_rounds_total").increment(1);
    }
}

/// Checks every segment once and returns the number of damaged ones.
pub(crate) async fn scrub_round(raft: &Raft, damages: &CorruptionReports) -> usize {
    let mut limiter = ByteRateLimiter::new(BYTES_PER_SECOND);
    let mut segment_number = 0;
    let mut damaged = 0;
    while let Some(scrub) = raft.scrub_journal(segment_number) {
        segment_number = scrub.segment();
        let location = segment_label(segment_number);
        match verify_segment(scrub, &mut limiter).await {
            Ok(()) => damages.clear(&location),
            // A segment that was removed in the meantime no longer counts as damaged.
            Err(_) if !segment_exists(raft, segment_number) => damages.clear(&location),
            Err(error) => {
                damaged += 1;
                metrics::counter!("synod_scrub_corruptions_total").increment(1);
                tracing::error!(%error, "the scrub found a corrupt record in this node's journal");
                damages.report(&location, error.to_string());
                if retire_segment(raft, segment_number).await {
                    tracing::warn!(
                        segment = segment_number,
                        "retired the damaged journal segment, which is no longer needed"
                    );
                    metrics::counter!("synod_scrub_repaired_total").increment(1);
                    damages.clear(&location);
                }
            }
        }
    }
    damaged
}

/// Asks Raft to stop using the segment and returns whether it was removed in time. If not, the next
/// round tries again.
async fn retire_segment(raft: &Raft, segment: u32) -> bool {
    for _ in 0..RETIRE_ATTEMPTS {
        raft.retire_segment(segment).await;
        for _ in 0..POLLS_PER_ATTEMPT {
            if !segment_exists(raft, segment) {
                return true;
            }
            sleep(RETIRE_RETRY_INTERVAL / POLLS_PER_ATTEMPT).await;
        }
    }
    false
}

fn segment_label(segment: u32) -> String {
    format!("journal segment {segment}")
}

fn segment_exists(raft: &Raft, segment: u32) -> bool {
    raft.scrub_journal(segment - 1).is_some_and(|scrub| scrub.segment() == segment)
}

async fn verify_segment(
    mut scrub: SegmentScrub,
    limiter: &mut ByteRateLimiter,
) -> Result<(), StoreError> {
    loop {
        let (bytes_read, returned) = blocking(move || (scrub.read_chunk(), scrub)).await;
        scrub = returned;
        let bytes_read = bytes_read?;
        metrics::counter!("synod_scrub_journal_bytes_total").increment(bytes_read as u64);
        if bytes_read == 0 {
            return blocking(move || scrub.verify()).await.map(drop);
        }
        limiter.throttle(bytes_read).await;
    }
}
