//! Fair shares of a node's processing time: clients that use far more than a person does are
//! delayed, so that interactive users are not (decision 0042).
//!
//! The other limits count requests and reject them, but a rejection costs almost as much as the
//! request, and a flooding client retries at once. This limiter estimates the cost of the work and
//! delays it instead, which is free. It throttles only while other users are chatting on the node.
//! It only computes the delay; the caller does the waiting.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::ops::AddAssign;
use std::time::Duration;

use chat::UserId;
use lru::LruCache;
use tokio::time::Instant;

use super::KEYS_MAX;
use crate::runtime::config::RateLimit;

/// How long an owner stays over its share after it last exhausted its burst or had to wait; also
/// the longest delay. It keeps an intermittent flood from getting a full burst each time.
const PENALTY_DURATION: Duration = Duration::from_secs(60);
/// An owner over its share gets its rate divided by this. The full rate is what a legitimate
/// program may need; the reduced rate does not noticeably affect other users, even if all nodes
/// share two cores.
const PENALTY_RATE_DIVISOR: u32 = 4;
/// The peak rate, as a multiple of the sustained rate. On a busy node a burst is spread out at this
/// rate, because other users notice spikes rather than totals.
const PEAK_RATE_FACTOR: u32 = 2;
/// How far an owner may run ahead of the peak rate: 16 requests by default, more than one user
/// interaction causes.
const PEAK_TOLERANCE: Duration = Duration::from_millis(200);
/// A node is busy while it received this many messages within [`BUSY_WINDOW`] from users under
/// their share. Fewer could be the start of a flood, and do not justify slowing down an import or a
/// benchmark.
const BUSY_MESSAGES_MIN: usize = 8;
const BUSY_WINDOW: Duration = Duration::from_secs(2);
/// At most one message is recorded per interval, which bounds memory and keeps a flood from
/// displacing other samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Processing time in eighths of a request. Costs are fixed estimates from profiling rather than
/// measurements, so that the simulator makes the same decisions as a real node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cost(u32);

impl Cost {
    /// One of several items that arrived together on a connection.
    pub(crate) const ITEM: Self = Self(1);
    /// A request, a page of history or a consensus round of any size: about a millisecond across
    /// all nodes.
    pub(crate) const REQUEST: Self = Self(8);
    /// A consensus round of an owner over its share. It costs more than a request, which runs at a
    /// lower priority than messages, because it delays the shard's next round.
    pub(crate) const OVER_SHARE_ROUND: Self = Self(5 * Self::REQUEST.0);
    /// A password hash, which occupies a core for about 25 ms.
    pub(crate) const PASSWORD: Self = Self(32 * Self::REQUEST.0);
    /// Payload bytes that cost as much as one empty item.
    const ITEM_BYTES: usize = 2 << 10;

    /// Returns the cost of a payload's size, which is added to the cost of the item itself.
    pub(crate) fn from_bytes(bytes: usize) -> Self {
        Self(u32::try_from(bytes / Self::ITEM_BYTES).unwrap_or(u32::MAX))
    }
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Self) {
        self.0 = self.0.saturating_add(other.0);
    }
}

/// The entity that a fair share belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum ShareOwner {
    /// A user, for all requests and connections of all devices.
    User(UserId),
    /// An address, for its rejected requests that were not charged to a user. These never delay the
    /// address's other requests.
    RejectedRequests(Option<IpAddr>),
    /// An address, for its wrong passwords.
    FailedPasswords(Option<IpAddr>),
}

/// When a throttled owner may proceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Throttle {
    pub(crate) until: Instant,
    /// The owner has exhausted its burst, rather than only exceeded the peak rate.
    pub(crate) over_share: bool,
}

/// What one owner has consumed.
struct ShareUsage {
    /// When the full burst is available again (GCRA).
    full_at: Instant,
    /// The owner exhausted its burst and counts as over its share until then.
    over_share_until: Instant,
    /// When its last admitted work is paid off at the reduced rate. Used only while it is over its
    /// share.
    next_allowed_at: Instant,
    /// When all of its work would be finished at the peak rate (a second GCRA).
    peak_at: Instant,
}

impl ShareUsage {
    fn new(now: Instant) -> Self {
        Self { full_at: now, over_share_until: now, next_allowed_at: now, peak_at: now }
    }

    /// Returns the throttle that applies if the node is busy.
    fn throttle(&self, now: Instant) -> Option<Throttle> {
        if self.over_share_until > now {
            return Some(Throttle { until: self.next_allowed_at.max(now), over_share: true });
        }
        let wait = self.peak_at.saturating_duration_since(now).checked_sub(PEAK_TOLERANCE)?;
        Some(Throttle { until: now + wait, over_share: false })
    }
}

/// The fair shares of one node.
pub(super) struct FairShares {
    rate: RateLimit,
    usage: LruCache<ShareOwner, ShareUsage>,
    /// Sampled recent messages from users who were under their share at the time, oldest first.
    recent_messages: VecDeque<(Instant, ShareOwner)>,
}

impl FairShares {
    /// Gives every owner `rate`, measured in requests.
    pub(super) fn new(rate: RateLimit) -> Self {
        Self { rate, usage: LruCache::unbounded(), recent_messages: VecDeque::new() }
    }

    /// Switches to a new rate, which resets all usage.
    pub(super) fn set_rate(&mut self, rate: RateLimit) {
        if rate != self.rate {
            *self = Self::new(rate);
        }
    }

    /// Returns when `owner` may proceed, which may be now, or `None` if it is not throttled.
    pub(super) fn throttle(&self, now: Instant, owner: &ShareOwner) -> Option<Throttle> {
        self.usage.peek(owner)?.throttle(now).filter(|_| self.is_busy(now))
    }

    /// Charges `cost` to `owner`, and returns when that work may start if the owner is throttled.
    pub(super) fn charge(
        &mut self,
        now: Instant,
        owner: &ShareOwner,
        cost: Cost,
    ) -> Option<Throttle> {
        let throttle = self.throttle(now, owner);
        let (time, burst) = (self.refill_time(cost), self.burst_refill_time());
        let usage = self.usage.get_or_insert_mut_ref(owner, || ShareUsage::new(now));
        // Delays for concurrent wrong passwords do not accumulate, or every client at that address
        // would wait for all of them.
        let accumulates = !matches!(owner, ShareOwner::FailedPasswords(_));
        let starts_at = throttle.filter(|_| accumulates).map_or(now, |throttle| throttle.until);
        let at_peak = if accumulates { time / PEAK_RATE_FACTOR } else { Duration::ZERO };
        let latest = now + PENALTY_DURATION;
        usage.peak_at =
            (usage.peak_at.clamp(now, starts_at + PEAK_TOLERANCE) + at_peak).min(latest);
        usage.next_allowed_at = (starts_at + time * PENALTY_RATE_DIVISOR).min(latest);
        // The burst does not refill during an imposed delay, so spreading it out does not enlarge
        // it.
        let full_at = usage.full_at.max(now) + time + throttle.map_or(Duration::ZERO, |_| at_peak);
        usage.full_at = full_at.min(now + burst);
        if throttle.is_some_and(|throttle| throttle.over_share && throttle.until > now)
            || full_at > usage.full_at
        {
            usage.over_share_until = latest;
        }
        if self.usage.len() > KEYS_MAX {
            self.usage.pop_lru();
        }
        throttle
    }

    /// Records that `owner` sent a message.
    pub(super) fn record_message(&mut self, now: Instant, owner: &ShareOwner) {
        let is_due = self.recent_messages.back().is_none_or(|(at, _)| *at + SAMPLE_INTERVAL <= now);
        if is_due && self.is_under_share(now, owner) {
            self.recent_messages.retain(|(at, _)| *at + BUSY_WINDOW > now);
            self.recent_messages.push_back((now, owner.clone()));
        }
    }

    /// Returns whether enough users are chatting to enable throttling. Messages of owners that are
    /// no longer under their share do not count, so an owner is never throttled because of its own
    /// early messages, nor equally heavy users because of each other's.
    fn is_busy(&self, now: Instant) -> bool {
        let counts = |(at, owner): &&(Instant, ShareOwner)| {
            *at + BUSY_WINDOW > now && self.is_under_share(now, owner)
        };
        self.recent_messages.iter().filter(counts).take(BUSY_MESSAGES_MIN).count()
            == BUSY_MESSAGES_MIN
    }

    /// Returns whether `owner` has at least half of its burst and half of its peak tolerance left.
    fn is_under_share(&self, now: Instant, owner: &ShareOwner) -> bool {
        let is_under = |usage: &ShareUsage| {
            usage.over_share_until <= now
                && usage.full_at <= now + self.burst_refill_time() / 2
                && usage.peak_at <= now + PEAK_TOLERANCE / 2
        };
        self.usage.peek(owner).is_none_or(is_under)
    }

    /// Returns how long it takes to refill `cost`.
    fn refill_time(&self, cost: Cost) -> Duration {
        Duration::from_secs(1) * cost.0 / Cost::REQUEST.0 / self.rate.per_second
    }

    /// Returns how long it takes to refill the whole burst.
    fn burst_refill_time(&self) -> Duration {
        Duration::from_secs(1) * self.rate.burst / self.rate.per_second
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: RateLimit = RateLimit { per_second: 40, burst: 500 };
    const PENALTY_RATE: u32 = RATE.per_second / PENALTY_RATE_DIVISOR;
    const PEAK_RATE: u32 = RATE.per_second * PEAK_RATE_FACTOR;
    const MS: Duration = Duration::from_millis(1);

    fn user(name: &str) -> ShareOwner {
        ShareOwner::User(UserId::parse(name).expect("valid"))
    }

    /// Fair shares with a simulated clock that advances in milliseconds.
    struct TestNode {
        shares: FairShares,
        now: Instant,
    }

    impl TestNode {
        fn new() -> Self {
            Self { shares: FairShares::new(RATE), now: Instant::now() }
        }

        fn send(&mut self, owner: &ShareOwner) -> Option<Instant> {
            let throttle = self.shares.charge(self.now, owner, Cost::REQUEST);
            self.shares.record_message(self.now, owner);
            throttle.map(|throttle| throttle.until)
        }

        /// Simulates `seconds` in which each of `floods` sends every millisecond unless throttled,
        /// and an interactive user sends every `pause_ms`. Returns how many messages the floods
        /// sent.
        fn run(&mut self, seconds: u32, pause_ms: u32, floods: &[&str]) -> u32 {
            let mut floods: Vec<_> = floods.iter().map(|name| (user(name), None)).collect();
            let (person, mut sent) = (user("person"), 0);
            for tick in 0..seconds * 1000 {
                if tick % pause_ms == 0 {
                    assert_eq!(self.send(&person), None, "an interactive user is never throttled");
                }
                for (owner, throttle) in &mut floods {
                    if throttle.is_none_or(|throttle| throttle <= self.now) {
                        *throttle = self.send(owner);
                        sent += 1;
                    }
                }
                self.now += MS;
            }
            sent
        }
    }

    #[tokio::test]
    async fn flood_on_busy_node_gets_its_burst_then_the_penalty_rate() {
        let mut node = TestNode::new();
        node.run(1, 50, &[]);
        let first = node.run(7, 50, &["flood"]);
        assert!(first.abs_diff(RATE.burst) <= 2 * PENALTY_RATE, "{first}");
        let later = node.run(100, 50, &["flood"]);
        assert!(later.abs_diff(100 * PENALTY_RATE) <= 2, "{later}");
    }

    #[tokio::test]
    async fn burst_on_busy_node_is_limited_to_the_peak_rate() {
        let mut node = TestNode::new();
        node.run(1, 50, &[]);
        assert_eq!(
            node.run(1, 50, &["outbox"]),
            16 + 1 + PEAK_RATE,
            "peak tolerance + one in flight + one second at the peak rate"
        );
        assert!(node.run(2, 50, &["outbox"]).abs_diff(2 * PEAK_RATE) <= 1);
        node.run(1, 50, &[]);
        let now = node.now;
        assert_eq!(
            node.shares.throttle(now, &user("outbox")),
            None,
            "exceeding only the peak rate incurs no penalty"
        );
    }

    #[tokio::test]
    async fn burst_on_idle_node_causes_no_delay_once_node_is_busy() {
        let (mut node, import) = (TestNode::new(), user("import"));
        (0..400).for_each(|_| assert_eq!(node.send(&import), None));
        node.run(1, 50, &[]);
        assert_eq!(node.send(&import), None);
    }

    #[tokio::test]
    async fn connections_of_one_user_have_one_share() {
        let mut node = TestNode::new();
        node.run(9, 50, &["flood"; 9]);
        let later = node.run(100, 50, &["flood"; 9]);
        assert!(later.abs_diff(100 * PENALTY_RATE) <= 9, "{later}");
    }

    #[tokio::test]
    async fn no_throttling_on_a_nearly_idle_node() {
        assert_eq!(TestNode::new().run(9, 1000, &["import"]), 9000);
        assert_eq!(TestNode::new().run(9, 1000, &["a", "bench", "of", "equals"]), 4 * 9000);
    }

    #[tokio::test]
    async fn own_messages_do_not_trigger_throttling() {
        let (mut node, import) = (TestNode::new(), user("import"));
        for _ in 0..2000 {
            assert_eq!(node.send(&import), None);
            node.now += 5 * MS;
        }
    }

    #[tokio::test]
    async fn burst_is_restored_only_after_the_penalty_expires() {
        let mut node = TestNode::new();
        node.run(9, 50, &["flood"]);
        for _ in 0..5 {
            node.run(30, 50, &[]);
            assert!(node.run(1, 50, &["flood"]) <= PENALTY_RATE + 2);
        }
        node.run(61, 50, &[]);
        assert!(node.run(7, 50, &["flood"]) >= RATE.burst);
    }

    #[tokio::test]
    async fn delays_for_concurrent_wrong_passwords_do_not_accumulate() {
        let mut node = TestNode::new();
        node.run(1, 50, &[]);
        let (now, office) = (node.now, ShareOwner::FailedPasswords(None));
        for _ in 0..100 {
            node.shares.charge(now, &office, Cost::PASSWORD);
        }
        assert_eq!(
            node.shares.throttle(now, &office).map(|throttle| throttle.until),
            Some(now + 3200 * MS)
        );
    }

    #[tokio::test]
    async fn delays_and_memory_use_are_bounded() {
        let mut node = TestNode::new();
        node.run(1, 50, &[]);
        let (now, flood) = (node.now, user("flood"));
        node.shares.charge(now, &flood, Cost::from_bytes(usize::MAX));
        assert_eq!(
            node.shares.throttle(now, &flood).map(|throttle| throttle.until),
            Some(now + PENALTY_DURATION)
        );
        for number in (0..).take(KEYS_MAX + 1) {
            let address = IpAddr::from(u32::to_be_bytes(number));
            node.shares.charge(now, &ShareOwner::RejectedRequests(Some(address)), Cost::REQUEST);
        }
        assert_eq!(node.shares.usage.len(), KEYS_MAX);
        node.run(9, 50, &[]);
        assert_eq!(node.shares.recent_messages.len(), 40);
    }
}
