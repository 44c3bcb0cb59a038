//! A user-space link emulator that delays, duplicates, reorders, corrupts and drops Ethernet
//! frames.
//!
//! A host's link is moved from the main bridge to a bridge of its own, and this process forwards
//! frames between the two bridges through TAP interfaces. The emulator is used instead of `netem`,
//! which many kernels lack. It needs no firewall rules.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::cluster::{HarnessError, Host, now_ns};
use crate::rng::SeededRng;

use super::namespace::Namespace;
use super::tap::{FRAME_BYTES_MAX, Tap};

/// Queue capacity per link. Further frames are dropped.
const QUEUED_FRAMES_MAX: usize = 20_000;
/// Maximum number of frames read from one TAP interface per iteration.
const BATCH_FRAMES_MAX: usize = 64;
/// Maximum sleep of the forwarding thread, which bounds how long it takes to stop.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
/// Leading bytes that are never corrupted, so that the frame still reaches its destination.
const HEADER_BYTES: usize = 42;

/// The impairments of a link. The default forwards every frame immediately.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkProfile {
    /// The fixed delay of every frame.
    pub delay: Duration,
    /// The maximum additional random delay per frame.
    pub jitter: Duration,
    /// Whether jitter may reorder frames.
    pub reorder: bool,
    /// Frames duplicated, per 1,000.
    pub duplicate_per_mille: u64,
    /// Frames with one bit flipped, per 1,000.
    pub corrupt_per_mille: u64,
    /// Frames dropped, per 1,000.
    pub loss_per_mille: u64,
}

/// Frame counts of an emulated link.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkStats {
    /// Frames forwarded or queued.
    pub forwarded: u64,
    /// Frames that arrived after a frame that was sent later.
    pub reordered: u64,
    /// Frames duplicated.
    pub duplicated: u64,
    /// Frames forwarded with a flipped bit.
    pub corrupted: u64,
    /// Frames dropped.
    pub lost: u64,
    /// The sum of all frames' delays, in microseconds.
    pub total_delay_us: u64,
}

#[derive(Debug, Default)]
struct LinkCounters {
    forwarded: AtomicU64,
    reordered: AtomicU64,
    duplicated: AtomicU64,
    corrupted: AtomicU64,
    lost: AtomicU64,
    total_delay_us: AtomicU64,
}

/// Forwards one host's frames through this process.
#[derive(Debug)]
pub struct LinkEmulator {
    host: Host,
    profile: Arc<Mutex<LinkProfile>>,
    counters: Arc<LinkCounters>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl LinkEmulator {
    /// Reroutes the link of `host` through a new emulator.
    pub(super) fn attach(
        switch: &Namespace,
        host: Host,
        bridge: &str,
        port: &str,
    ) -> Result<Self, HarnessError> {
        let name = host.name();
        let taps =
            [Tap::open(switch, &format!("a{name}"))?, Tap::open(switch, &format!("b{name}"))?];
        switch.ip(&format!("link add name m{name} type bridge stp_state 0 forward_delay 0"))?;
        switch.ip(&format!("link set dev m{name} up"))?;
        switch.ip(&format!("link set dev a{name} master m{name} up"))?;
        switch.ip(&format!("link set dev b{name} master {bridge} up"))?;
        let profile = Arc::default();
        let counters = Arc::new(LinkCounters::default());
        let stop = Arc::new(AtomicBool::new(false));
        let forwarder = FrameForwarder {
            profile: Arc::clone(&profile),
            counters: Arc::clone(&counters),
            rng: SeededRng::new(now_ns(), 0),
            queue: BinaryHeap::new(),
            number: 0,
            newest: [0; 2],
            latest_due: [0; 2],
        };
        let forwarder = spawn_forwarder(forwarder, taps, Arc::clone(&stop));
        switch.ip(&format!("link set dev {port} master m{name}"))?;
        Ok(Self { host, profile, counters, stop, thread: Some(forwarder) })
    }

    pub(super) fn set_profile(&self, profile: LinkProfile) {
        *self.profile.lock() = profile;
    }

    pub(super) fn profile(&self) -> LinkProfile {
        *self.profile.lock()
    }

    /// Returns the frame counts so far.
    #[must_use]
    pub fn stats(&self) -> LinkStats {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LinkStats {
            forwarded: count(&self.counters.forwarded),
            reordered: count(&self.counters.reordered),
            duplicated: count(&self.counters.duplicated),
            corrupted: count(&self.counters.corrupted),
            lost: count(&self.counters.lost),
            total_delay_us: count(&self.counters.total_delay_us),
        }
    }

    /// Connects the host directly to the bridge again and stops the emulator.
    pub(super) fn detach(
        self,
        switch: &Namespace,
        bridge: &str,
        port: &str,
    ) -> Result<(), HarnessError> {
        let own_bridge = format!("m{}", self.host.name());
        switch.ip(&format!("link set dev {port} master {bridge}"))?;
        drop(self);
        switch.ip(&format!("link del {own_bridge}")).map(drop)
    }
}

impl Drop for LinkEmulator {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // Ignore a panic of the forwarding thread. The frames that it had queued are lost
            // whether or not it panicked.
            let _ = thread.join();
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "frames are forwarded on a dedicated thread")]
fn spawn_forwarder(
    mut forwarder: FrameForwarder,
    taps: [Tap; 2],
    stop: Arc<AtomicBool>,
) -> JoinHandle<()> {
    std::thread::spawn(move || {
        let mut buffer = [0; FRAME_BYTES_MAX];
        while !stop.load(Ordering::Relaxed) {
            forwarder.forward_batch(&taps, &mut buffer);
        }
    })
}

/// A queued frame: due time, sequence number, source TAP and bytes.
type QueuedFrame = Reverse<(u64, u64, usize, Vec<u8>)>;

struct FrameForwarder {
    profile: Arc<Mutex<LinkProfile>>,
    counters: Arc<LinkCounters>,
    rng: SeededRng,
    queue: BinaryHeap<QueuedFrame>,
    number: u64,
    /// The highest frame number delivered, per source TAP.
    newest: [u64; 2],
    /// For each source TAP, the latest time at which any of its frames is scheduled for delivery.
    /// Unless the profile allows reordering, a new frame is never scheduled before this time.
    latest_due: [u64; 2],
}

impl FrameForwarder {
    fn forward_batch(&mut self, taps: &[Tap; 2], buffer: &mut [u8; FRAME_BYTES_MAX]) {
        self.wait(taps);
        let profile = *self.profile.lock();
        for (from, tap) in taps.iter().enumerate() {
            for _ in 0..BATCH_FRAMES_MAX {
                let Some(length) = tap.read(buffer) else { break };
                self.accept(now_ns(), profile, from, &buffer[..length]);
            }
        }
        while let Some(Reverse((_, number, from, frame))) = self.pop_due(now_ns()) {
            taps[1 - from].write(&frame);
            self.record_arrival(from, number);
        }
    }

    /// Waits until a frame can be read or a queued frame is due.
    fn wait(&self, taps: &[Tap; 2]) {
        let next = self.queue.peek().map(|Reverse((due, ..))| due.saturating_sub(now_ns()));
        let timeout = next.map_or(POLL_TIMEOUT, Duration::from_nanos).min(POLL_TIMEOUT);
        let time = Timespec { tv_sec: 0, tv_nsec: timeout.subsec_nanos().into() };
        let mut taps = [PollFd::new(&taps[0], PollFlags::IN), PollFd::new(&taps[1], PollFlags::IN)];
        // An interrupted poll only shortens this iteration.
        let _ = poll(&mut taps, Some(&time));
    }

    /// Drops, corrupts or duplicates an incoming frame according to `profile`, and queues the
    /// result.
    fn accept(&mut self, now: u64, profile: LinkProfile, from: usize, frame: &[u8]) {
        if self.queue.len() >= QUEUED_FRAMES_MAX || self.rng.chance(profile.loss_per_mille) {
            self.counters.lost.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let mut frame = frame.to_vec();
        if frame.len() > HEADER_BYTES && self.rng.chance(profile.corrupt_per_mille) {
            let position = HEADER_BYTES + self.rng.index(frame.len() - HEADER_BYTES);
            frame[position] ^= 1 << self.rng.below(8);
            self.counters.corrupted.fetch_add(1, Ordering::Relaxed);
        }
        if self.rng.chance(profile.duplicate_per_mille) {
            self.counters.duplicated.fetch_add(1, Ordering::Relaxed);
            self.enqueue(now, profile, from, frame.clone());
        }
        self.enqueue(now, profile, from, frame);
    }

    fn enqueue(&mut self, now: u64, profile: LinkProfile, from: usize, frame: Vec<u8>) {
        let jitter = u64::try_from(profile.jitter.as_nanos()).unwrap_or(u64::MAX - 1);
        let wait = profile.delay + Duration::from_nanos(self.rng.below(jitter + 1));
        let mut due = now + u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX / 2);
        if !profile.reorder {
            due = due.max(self.latest_due[from]);
        }
        self.latest_due[from] = self.latest_due[from].max(due);
        self.number += 1;
        self.counters.forwarded.fetch_add(1, Ordering::Relaxed);
        self.counters.total_delay_us.fetch_add((due - now) / 1000, Ordering::Relaxed);
        self.queue.push(Reverse((due, self.number, from, frame)));
    }

    /// Removes and returns the next frame that is due at `now`.
    fn pop_due(&mut self, now: u64) -> Option<QueuedFrame> {
        self.queue.peek().filter(|Reverse((due, ..))| *due <= now)?;
        self.queue.pop()
    }

    fn record_arrival(&mut self, from: usize, number: u64) {
        if number < self.newest[from] {
            self.counters.reordered.fetch_add(1, Ordering::Relaxed);
        }
        self.newest[from] = self.newest[from].max(number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forwarder() -> FrameForwarder {
        FrameForwarder {
            profile: Arc::default(),
            counters: Arc::default(),
            rng: SeededRng::new(7, 7),
            queue: BinaryHeap::new(),
            number: 0,
            newest: [0; 2],
            latest_due: [0; 2],
        }
    }

    /// Sends 1,000 numbered frames one microsecond apart and returns their arrival order.
    fn forward_1000_frames(profile: LinkProfile) -> (Vec<u64>, FrameForwarder) {
        let mut forwarder = forwarder();
        for n in 0..1000_u64 {
            let mut frame = vec![0; 60];
            frame[..8].copy_from_slice(&n.to_be_bytes());
            forwarder.accept(n * 1000, profile, 0, &frame);
        }
        let mut arrived = Vec::new();
        while let Some(Reverse((_, number, from, frame))) = forwarder.pop_due(u64::MAX) {
            arrived.push(u64::from_be_bytes(
                frame[..8].try_into().expect("the slice has eight bytes"),
            ));
            forwarder.record_arrival(from, number);
        }
        (arrived, forwarder)
    }

    #[test]
    fn default_profile_forwards_all_frames_in_order() {
        let (arrived, forwarder) = forward_1000_frames(LinkProfile::default());
        assert_eq!(arrived, (0..1000).collect::<Vec<_>>());
        assert_eq!(forwarder.counters.reordered.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn jitter_reorders_frames_only_if_allowed() {
        let jitter = Duration::from_millis(3);
        let (arrived, ordered) =
            forward_1000_frames(LinkProfile { jitter, ..LinkProfile::default() });
        assert!(arrived.is_sorted() && ordered.counters.reordered.load(Ordering::Relaxed) == 0);
        let (arrived, reordering) =
            forward_1000_frames(LinkProfile { jitter, reorder: true, ..LinkProfile::default() });
        assert!(
            !arrived.is_sorted() && reordering.counters.reordered.load(Ordering::Relaxed) > 100
        );
    }

    #[test]
    fn duplication_corruption_and_loss_match_configured_rates() {
        let profile = LinkProfile {
            duplicate_per_mille: 100,
            loss_per_mille: 100,
            corrupt_per_mille: 100,
            ..LinkProfile::default()
        };
        let (arrived, forwarder) = forward_1000_frames(profile);
        let counters = [
            &forwarder.counters.duplicated,
            &forwarder.counters.lost,
            &forwarder.counters.corrupted,
        ];
        for count in counters {
            assert!((50..200).contains(&count.load(Ordering::Relaxed)), "{:?}", forwarder.counters);
        }
        let lost = forwarder.counters.lost.load(Ordering::Relaxed);
        let duplicated = forwarder.counters.duplicated.load(Ordering::Relaxed);
        assert_eq!(arrived.len() as u64, 1000 - lost + duplicated);
    }

    #[test]
    fn full_queue_drops_new_frames() {
        let mut forwarder = forwarder();
        for _ in 0..=QUEUED_FRAMES_MAX {
            forwarder.accept(0, LinkProfile::default(), 0, &[0; 60]);
        }
        assert_eq!(forwarder.queue.len(), QUEUED_FRAMES_MAX);
        assert_eq!(forwarder.counters.lost.load(Ordering::Relaxed), 1);
    }
}
