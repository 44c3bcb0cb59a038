//! Finds the shards that are busy enough to be split, by sampling their messages. A shard qualifies
//! if its slots can be divided into two halves that are both under sustained load.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use chat::UserId;
use cluster_config::{GroupId, Halves};
use parking_lot::Mutex;
use shard::state::{EventBatch, ShardEvent, ShardListener};
use tokio::time::Instant;

/// The period over which a rate is measured.
const WINDOW: Duration = Duration::from_secs(10);
/// Load counts as sustained after this many consecutive sampling windows in which the shard was
/// busy.
const BUSY_WINDOWS_MIN: u32 = 6;
/// The number of samples that one sampling window collects if a shard's message rate is exactly the
/// busy threshold.
///
/// This many samples are enough to estimate the message rate of each half of the shard to within
/// about 10%.
const SAMPLES_AT_THRESHOLD: u64 = 500;
/// Maximum number of samples per window. Further samples are dropped, which understates the load.
const SAMPLES_MAX: usize = 8192;

/// The slot and the sender of a message.
type Sample = (u16, UserId);

/// Samples the messages of the shards that this node leads. Cheap to clone.
#[derive(Clone)]
pub struct LoadSampler {
    /// `runtime.busy_messages_per_second`.
    busy_rate: u64,
    samples: Arc<Mutex<BTreeMap<GroupId, Vec<Sample>>>>,
}

impl LoadSampler {
    /// Creates a sampler for which a shard is busy at `busy_rate` messages per second.
    pub fn new(busy_rate: u32) -> Self {
        Self { busy_rate: busy_rate.into(), samples: Arc::default() }
    }

    /// One in this many messages is sampled.
    fn stride(&self) -> u64 {
        (self.busy_rate * WINDOW.as_secs() / SAMPLES_AT_THRESHOLD).max(1)
    }

    /// Stops sampling the shards for which `is_led` returns `false`.
    pub(super) fn retain(&self, is_led: impl Fn(&GroupId) -> bool) {
        self.samples.lock().retain(|group, _| is_led(group));
    }

    /// Starts a new sampling window for `group`, and returns the samples of the window that has
    /// just ended.
    fn restart(&self, group: GroupId) -> Vec<Sample> {
        self.samples.lock().insert(group, Vec::new()).unwrap_or_default()
    }
}

impl ShardListener for LoadSampler {
    fn on_batch(&self, batch: &EventBatch<'_>) {
        for event in batch.events {
            // Decide by the message's hash chain value whether to sample the message. That value
            // looks random, but is the same in every run of a simulation.
            if let ShardEvent::Message { message, .. } = event
                && let [a, b, c, d, ..] = message.chain.0
                && u64::from(u32::from_le_bytes([a, b, c, d])).is_multiple_of(self.stride())
                && let Some(samples) = self.samples.lock().get_mut(&batch.group)
                && samples.len() < SAMPLES_MAX
            {
                samples.push((message.conversation.slot(), message.sender.clone()));
            }
        }
    }
}

/// The load of one shard while this node leads it.
pub(super) struct LoadTracker {
    group: GroupId,
    slots: Range<u16>,
    window_start: Instant,
    busy_windows: u32,
    /// The slot that divides the load into two halves. Set once the load is sustained.
    boundary: Option<u16>,
}

impl LoadTracker {
    pub(super) fn start(sampler: &LoadSampler, group: GroupId, slots: Range<u16>) -> Self {
        sampler.restart(group);
        Self { group, slots, window_start: Instant::now(), busy_windows: 0, boundary: None }
    }

    /// Returns the slot that divides the shard into two busy halves, or `None` if the load is not
    /// sustained.
    pub(super) fn boundary(&self) -> Option<u16> {
        self.boundary
    }

    /// If the current sampling window has elapsed, evaluates its samples and starts the next one.
    pub(super) fn update(&mut self, sampler: &LoadSampler) {
        let elapsed = self.window_start.elapsed();
        if elapsed < WINDOW {
            return;
        }
        self.window_start = Instant::now();
        let halves = divide(&self.slots, &sampler.restart(self.group));
        let smaller = halves.lower_bytes.min(halves.upper_bytes) * sampler.stride();
        if 2 * smaller < sampler.busy_rate * elapsed.as_secs() {
            self.busy_windows = 0;
            self.boundary = None;
            return;
        }
        self.busy_windows += 1;
        // Every change of the boundary causes a report to the metadata group, so update the
        // boundary only once a minute.
        if self.busy_windows.is_multiple_of(BUSY_WINDOWS_MIN) {
            self.boundary = Some(halves.boundary);
        }
    }
}

/// Finds the slot that divides the samples most evenly. The result is a `Halves`, a type that is
/// meant for shard sizes. Here its "bytes" fields count samples.
///
/// The samples of the most frequent sender are left out, so that a single sender cannot make both
/// halves look busy. A single conversation needs no such rule: all of its messages are in one slot,
/// and so in one half.
fn divide(slots: &Range<u16>, samples: &[Sample]) -> Halves {
    let mut by_sender: BTreeMap<&UserId, usize> = BTreeMap::new();
    samples.iter().for_each(|(_, sender)| *by_sender.entry(sender).or_default() += 1);
    let busiest = by_sender.into_iter().max_by_key(|(_, count)| *count).map(|(sender, _)| sender);
    let mut counts = vec![0; slots.len()];
    for (slot, _) in
        samples.iter().filter(|(it, sender)| slots.contains(it) && Some(sender) != busiest)
    {
        counts[usize::from(slot - slots.start)] += 1;
    }
    Halves::from_slot_bytes(slots.start, &counts)
}

#[cfg(test)]
mod tests {
    use shard::testing::user;

    use super::*;

    const GROUP: GroupId = GroupId(1);
    /// With this threshold, every message is sampled, and a window counts as busy if each half of
    /// the slots has 50 messages.
    const BUSY_RATE: u32 = 10;

    /// Runs one sampling window for each element of `windows`, which is the number of messages in
    /// that window. Returns the boundary after each window.
    ///
    /// `message(n)` gives the slot and the sender of a window's message `n`.
    async fn boundaries(windows: &[u16], message: fn(u16) -> (u16, u16)) -> Vec<Option<u16>> {
        let sampler = LoadSampler::new(BUSY_RATE);
        let mut tracker = LoadTracker::start(&sampler, GROUP, 0..1000);
        let mut found = Vec::new();
        for count in windows {
            let samples = (0..*count).map(message).map(|(slot, n)| (slot, user(&format!("u{n}"))));
            sampler.samples.lock().insert(GROUP, samples.collect());
            tokio::time::advance(WINDOW).await;
            tracker.update(&sampler);
            found.push(tracker.boundary());
        }
        found
    }

    #[tokio::test(start_paused = true)]
    async fn load_counts_only_after_a_minute_without_a_break() {
        let windows = [201, 201, 201, 201, 201, 90, 201, 201, 201, 201, 201, 201, 90];
        let mut expected = [None; 13];
        expected[11] = Some(100);
        assert_eq!(boundaries(&windows, |n| (n, if n == 200 { 999 } else { n })).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn one_hot_conversation_or_account_is_not_divided() {
        let conversation = |n| if n % 100 == 0 { (n / 4, n) } else { (500, n) };
        let account = |n| (n / 4, if n % 100 == 0 { n } else { 7 });
        for hot in [conversation, account] {
            assert_eq!(boundaries(&[4000; 6], hot).await, [None; 6]);
        }
        let two_conversations = boundaries(&[4000; 6], |n| (300 + n % 2 * 400, n % 11)).await;
        assert_eq!(two_conversations[5], Some(301));
    }
}
