//! Fair shares of a node's time: whoever takes far more than a person does waits, so that people do not (decision 0042).
//!
//! The other limits count calls and refuse; a refusal costs nearly what the call does, and whoever floods asks again at once.
//! This one counts what calls cost and answers later, which costs nothing. It holds nobody back at a node where there is nobody
//! to disturb. It only says when; those who ask do the waiting.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::ops::AddAssign;
use std::time::Duration;

use chat::UserId;
use lru::LruCache;
use tokio::time::Instant;

use super::KEYS_MAX;
use crate::config::Rate;

/// For how long somebody counts as greedy after they last spent all or had to wait, and so the longest wait. Whoever floods in
/// fits is not given a whole burst for each.
const FORGIVEN_AFTER: Duration = Duration::from_secs(60);
/// The part of their rate that the greedy are left with. The rate is what an honest program may need; what is left is so little
/// that nobody notices it, even where all nodes share two cores.
const GREEDY_PART: u32 = 4;
/// So many times the rate is the peak rate, at which a burst is spent where others chat. It is not how much somebody takes that
/// others notice, but how much at once.
const PEAK_TIMES: u32 = 2;
/// How far anybody may be ahead of the peak rate: 16 calls where the file says nothing, more than one touch of a person makes.
const AHEAD_MAX: Duration = Duration::from_millis(200);
/// A node is lively while so many messages of modest users came within so long. Fewer cannot be told from the beginning of a flood,
/// and are not worth keeping a node from an import or a benchmark.
const LIVELY_MESSAGES: usize = 8;
const LIVELY_WITHIN: Duration = Duration::from_secs(2);
/// Of messages that come sooner after each other one is noted, so that few are remembered and a flood pushes none out.
const NOTED_APART: Duration = Duration::from_millis(50);

/// What something takes of a node's time, in eighths of a call. Estimates, from profiles; not measured as it runs, so that a
/// simulation decides as a node does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cost(u32);

impl Cost {
    /// One of several things that came together on a link.
    pub(crate) const ITEM: Self = Self(1);
    /// A request, a page of history, or a round of consensus whatever it carries: about a millisecond of all nodes together.
    pub(crate) const CALL: Self = Self(8);
    /// A round of somebody who takes turns. Calls give way to messages; for a round the next one of its shard waits.
    pub(crate) const GREEDY_ROUND: Self = Self(5 * Self::CALL.0);
    /// Some 25 ms, in which a core is not given up.
    pub(crate) const PASSWORD: Self = Self(32 * Self::CALL.0);
    /// Bytes that cost as much as an item does without them.
    const ITEM_BYTES: usize = 2 << 10;

    /// Of so many bytes, beside what they say.
    pub(crate) fn of_bytes(bytes: usize) -> Self {
        Self(u32::try_from(bytes / Self::ITEM_BYTES).unwrap_or(u32::MAX))
    }
}

impl AddAssign for Cost {
    fn add_assign(&mut self, more: Self) {
        self.0 = self.0.saturating_add(more.0);
    }
}

/// Who has a share.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Spender {
    /// For all calls and links, of all devices.
    User(UserId),
    /// An address, for its requests that were refused and that no user has paid for. Its other requests never wait for these.
    Refused(Option<IpAddr>),
    /// An address, for its wrong passwords.
    Guessing(Option<IpAddr>),
}

/// When somebody who takes turns may go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NextTurn {
    pub(crate) at: Instant,
    /// It has spent its whole burst, and is not only in a hurry.
    pub(crate) greedy: bool,
}

/// What one of them has spent.
struct Spent {
    /// When the whole burst is there again (GCRA).
    full_at: Instant,
    /// It has spent the whole burst, and is not forgiven before this.
    greedy_until: Instant,
    /// When what it was let do last is paid for, should it be greedy.
    turn_at: Instant,
    /// When all that it has taken would be done at the peak rate (GCRA again).
    peak_at: Instant,
}

impl Spent {
    fn nothing(now: Instant) -> Self {
        Self { full_at: now, greedy_until: now, turn_at: now, peak_at: now }
    }

    /// The next turn, where others chat.
    fn turn(&self, now: Instant) -> Option<NextTurn> {
        if self.greedy_until > now {
            return Some(NextTurn { at: self.turn_at.max(now), greedy: true });
        }
        let wait = self.peak_at.saturating_duration_since(now).checked_sub(AHEAD_MAX)?;
        Some(NextTurn { at: now + wait, greedy: false })
    }
}

/// The shares of one node.
pub(super) struct Shares {
    rate: Rate,
    spent: LruCache<Spender, Spent>,
    /// Recent messages of users who were modest then, oldest first.
    messages: VecDeque<(Instant, Spender)>,
}

impl Shares {
    /// Each has so many calls a second, and so many at once.
    pub(super) fn new(rate: Rate) -> Self {
        Self { rate, spent: LruCache::unbounded(), messages: VecDeque::new() }
    }

    /// Goes on at another rate; everybody is forgiven.
    pub(super) fn change(&mut self, rate: Rate) {
        if rate != self.rate {
            *self = Self::new(rate);
        }
    }

    /// When `who` has its next turn, which may be now; `None` for whoever need not take turns.
    pub(super) fn turn(&self, now: Instant, who: &Spender) -> Option<NextTurn> {
        self.spent.peek(who)?.turn(now).filter(|_| self.is_lively(now))
    }

    /// Takes that turn, for something that costs so much, and answers when it is.
    pub(super) fn spend(&mut self, now: Instant, who: &Spender, cost: Cost) -> Option<NextTurn> {
        let turn = self.turn(now, who);
        let (time, burst) = (self.time(cost), self.burst());
        let spent = self.spent.get_or_insert_mut_ref(who, || Spent::nothing(now));
        // Passwords that were under way together do not add up: everybody at their address would wait for all of them.
        let adds_up = !matches!(who, Spender::Guessing(_));
        let begins = turn.filter(|_| adds_up).map_or(now, |turn| turn.at);
        let at_peak = if adds_up { time / PEAK_TIMES } else { Duration::ZERO };
        let latest = now + FORGIVEN_AFTER;
        spent.peak_at = (spent.peak_at.clamp(now, begins + AHEAD_MAX) + at_peak).min(latest);
        spent.turn_at = (begins + time * GREEDY_PART).min(latest);
        // Nothing comes back in the time that somebody was made to take: a burst is no larger for being slower.
        let full_at = spent.full_at.max(now) + time + turn.map_or(Duration::ZERO, |_| at_peak);
        spent.full_at = full_at.min(now + burst);
        if turn.is_some_and(|turn| turn.greedy && turn.at > now) || full_at > spent.full_at {
            spent.greedy_until = latest;
        }
        if self.spent.len() > KEYS_MAX {
            self.spent.pop_lru();
        }
        turn
    }

    /// `who` has sent a message.
    pub(super) fn spoke(&mut self, now: Instant, who: &Spender) {
        let is_due = self.messages.back().is_none_or(|(at, _)| *at + NOTED_APART <= now);
        if is_due && self.is_modest(now, who) {
            self.messages.retain(|(at, _)| *at + LIVELY_WITHIN > now);
            self.messages.push_back((now, who.clone()));
        }
    }

    /// Those who are not modest any more do not count: so nobody waits for its own first messages, nor equals for each other's.
    fn is_lively(&self, now: Instant) -> bool {
        let counts =
            |(at, who): &&(Instant, Spender)| *at + LIVELY_WITHIN > now && self.is_modest(now, who);
        self.messages.iter().filter(counts).take(LIVELY_MESSAGES).count() == LIVELY_MESSAGES
    }

    /// Has half of its burst left, and half of what it may take at once.
    fn is_modest(&self, now: Instant, who: &Spender) -> bool {
        let modest = |spent: &Spent| {
            spent.greedy_until <= now
                && spent.full_at <= now + self.burst() / 2
                && spent.peak_at <= now + AHEAD_MAX / 2
        };
        self.spent.peek(who).is_none_or(modest)
    }

    /// In which so much comes back.
    fn time(&self, cost: Cost) -> Duration {
        Duration::from_secs(1) * cost.0 / Cost::CALL.0 / self.rate.per_second
    }

    /// In which all of it comes back.
    fn burst(&self) -> Duration {
        Duration::from_secs(1) * self.rate.burst / self.rate.per_second
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Rate = Rate { per_second: 40, burst: 500 };
    const HELD_RATE: u32 = RATE.per_second / GREEDY_PART;
    const PEAK_RATE: u32 = RATE.per_second * PEAK_TIMES;
    const MS: Duration = Duration::from_millis(1);

    fn user(name: &str) -> Spender {
        Spender::User(UserId::parse(name).expect("legal"))
    }

    /// A node, and a clock that goes by milliseconds.
    struct Node {
        shares: Shares,
        now: Instant,
    }

    impl Node {
        fn new() -> Self {
            Self { shares: Shares::new(RATE), now: Instant::now() }
        }

        fn send(&mut self, who: &Spender) -> Option<Instant> {
            let turn = self.shares.spend(self.now, who, Cost::CALL);
            self.shares.spoke(self.now, who);
            turn.map(|turn| turn.at)
        }

        /// For so many seconds each of `floods` sends every millisecond unless it has to wait, and a person every `pause_ms`.
        /// Answers how many the floods sent.
        fn run(&mut self, seconds: u32, pause_ms: u32, floods: &[&str]) -> u32 {
            let mut floods: Vec<_> = floods.iter().map(|name| (user(name), None)).collect();
            let (person, mut sent) = (user("person"), 0);
            for tick in 0..seconds * 1000 {
                if tick % pause_ms == 0 {
                    assert_eq!(self.send(&person), None, "a person never waits");
                }
                for (who, turn) in &mut floods {
                    if turn.is_none_or(|turn| turn <= self.now) {
                        *turn = self.send(who);
                        sent += 1;
                    }
                }
                self.now += MS;
            }
            sent
        }
    }

    #[tokio::test]
    async fn among_people_a_flood_has_its_burst_and_then_a_part_of_its_rate() {
        let mut node = Node::new();
        node.run(1, 50, &[]);
        let first = node.run(7, 50, &["flood"]);
        assert!(first.abs_diff(RATE.burst) <= 2 * HELD_RATE, "{first}");
        let later = node.run(100, 50, &["flood"]);
        assert!(later.abs_diff(100 * HELD_RATE) <= 2, "{later}");
    }

    #[tokio::test]
    async fn among_people_a_burst_is_spent_at_the_peak_rate() {
        let mut node = Node::new();
        node.run(1, 50, &[]);
        assert_eq!(node.run(1, 50, &["outbox"]), 16 + 1 + PEAK_RATE, "ahead, under way, in turns");
        assert!(node.run(2, 50, &["outbox"]).abs_diff(2 * PEAK_RATE) <= 1);
        node.run(1, 50, &[]);
        let now = node.now;
        assert_eq!(node.shares.turn(now, &user("outbox")), None, "a hurry is no greed");
    }

    #[tokio::test]
    async fn what_was_taken_of_a_quiet_node_is_no_debt_when_people_come() {
        let (mut node, import) = (Node::new(), user("import"));
        (0..400).for_each(|_| assert_eq!(node.send(&import), None));
        node.run(1, 50, &[]);
        assert_eq!(node.send(&import), None);
    }

    #[tokio::test]
    async fn the_links_of_a_user_have_one_share() {
        let mut node = Node::new();
        node.run(9, 50, &["flood"; 9]);
        let later = node.run(100, 50, &["flood"; 9]);
        assert!(later.abs_diff(100 * HELD_RATE) <= 9, "{later}");
    }

    #[tokio::test]
    async fn nobody_waits_where_hardly_anybody_else_speaks() {
        assert_eq!(Node::new().run(9, 1000, &["import"]), 9000);
        assert_eq!(Node::new().run(9, 1000, &["a", "bench", "of", "equals"]), 4 * 9000);
    }

    #[tokio::test]
    async fn nobody_waits_for_its_own_first_messages() {
        let (mut node, import) = (Node::new(), user("import"));
        for _ in 0..2000 {
            assert_eq!(node.send(&import), None);
            node.now += 5 * MS;
        }
    }

    #[tokio::test]
    async fn a_pause_gives_no_new_burst_but_a_minute_does() {
        let mut node = Node::new();
        node.run(9, 50, &["flood"]);
        for _ in 0..5 {
            node.run(30, 50, &[]);
            assert!(node.run(1, 50, &["flood"]) <= HELD_RATE + 2);
        }
        node.run(61, 50, &[]);
        assert!(node.run(7, 50, &["flood"]) >= RATE.burst);
    }

    #[tokio::test]
    async fn many_wrong_passwords_at_once_keep_an_address_out_no_longer_than_one() {
        let mut node = Node::new();
        node.run(1, 50, &[]);
        let (now, office) = (node.now, Spender::Guessing(None));
        for _ in 0..100 {
            node.shares.spend(now, &office, Cost::PASSWORD);
        }
        assert_eq!(node.shares.turn(now, &office).map(|turn| turn.at), Some(now + 3200 * MS));
    }

    #[tokio::test]
    async fn waits_and_those_who_are_remembered_are_bounded() {
        let mut node = Node::new();
        node.run(1, 50, &[]);
        let (now, flood) = (node.now, user("flood"));
        node.shares.spend(now, &flood, Cost::of_bytes(usize::MAX));
        assert_eq!(node.shares.turn(now, &flood).map(|turn| turn.at), Some(now + FORGIVEN_AFTER));
        for number in (0..).take(KEYS_MAX + 1) {
            let address = IpAddr::from(u32::to_be_bytes(number));
            node.shares.spend(now, &Spender::Refused(Some(address)), Cost::CALL);
        }
        assert_eq!(node.shares.spent.len(), KEYS_MAX);
        node.run(9, 50, &[]);
        assert_eq!(node.shares.messages.len(), 40);
    }
}
