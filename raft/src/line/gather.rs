//! Under load entries gather: when the last entries show that many write at once, the next one is held back for about
//! a round, and until the node's next beat. However much one user writes, or is written to one conversation, nobody is held back
//! for it; nor for one burst.
//!
//! A round costs every replica a barrier, calls and a dozen wake-ups, whatever it carries. Gathering makes rounds
//! fewer; beating makes them meet: the entries of all groups that a node leads leave at the same moments, so that
//! they share barriers on the disk and frames on the lanes.

use std::time::Duration;

use proto::Origin;
use tokio::time::Instant;

/// Users, each in another conversation, whose commands make an entry crowded.
const CROWD_MIN: usize = 4;
/// Many write at once when a crowded entry leaves within so long after another was done: some gatherings, and less than the turns of
/// whoever floods are apart (decision 0042).
const CROWDED_WITHIN: Duration = Duration::from_millis(50);
/// The longest that an entry is held back for its group's sake, well below what a person notices.
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// From one beat to the next. Measured with 256 writers on 16 groups: 13.5 commands in an entry instead of 9.9, and a
/// twelfth less CPU for a message, than with half a round and no beat.
const BEAT: Duration = Duration::from_millis(8);

/// Whether an entry is crowded whose commands come from these. Each user counts where it writes first.
pub(super) fn is_crowded<'a>(mut origins: impl Iterator<Item = Origin<'a>>) -> bool {
    let differ =
        |a: &Origin<'_>, b: &Origin<'_>| a.user != b.user && a.conversation != b.conversation;
    let mut crowd = [None; CROWD_MIN];
    (0..CROWD_MIN).all(|place| {
        crowd[place] = origins.find(|new| crowd.iter().flatten().all(|old| differ(new, old)));
        crowd[place].is_some()
    })
}

/// When one group's last crowded entry was done.
#[derive(Debug, Default)]
pub(super) struct Crowd(Option<Instant>);

impl Crowd {
    /// A crowded entry is done, and `took` so long. Whether many write at once.
    pub(super) fn shown_by(&mut self, now: Instant, took: Duration) -> bool {
        self.0.replace(now).is_some_and(|last| now <= last + CROWDED_WITHIN + took)
    }
}

/// The moments at which a node's gathered entries leave: every [`BEAT`] since its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Beat {
    start: Instant,
}

impl Beat {
    /// Beats from now on.
    pub(crate) fn new() -> Self {
        Self { start: Instant::now() }
    }

    /// Until when the entry after one that took `took` gathers.
    pub(super) fn gather_until(&self, now: Instant, took: Duration) -> Instant {
        let least = now + took.min(PAUSE_MAX) - self.start;
        let beats = least.as_nanos().div_ceil(BEAT.as_nanos());
        // A node that beats for longer than it takes to count to 2^32 (a year) lets entries leave at once.
        u32::try_from(beats).map_or(now, |beats| self.start + BEAT * beats)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn only_crowded_entries_that_follow_each_other_show_that_many_write() {
        let (mut crowd, start) = (Crowd::default(), Instant::now());
        let mut shown = |at, took| crowd.shown_by(start + ms(at), ms(took));
        assert!((1..9).all(|turn| !shown(turn * 125, 2)), "bursts");
        assert!(shown(1020, 2));
        assert!(shown(1500, 470), "however long it took");
    }

    #[test]
    fn an_entry_is_crowded_by_four_users_in_four_conversations() {
        let crowded = |commands: &str| {
            let origins = commands.split_whitespace().map(|command| command.as_bytes().split_at(1));
            is_crowded(origins.map(|(user, conversation)| Origin { user, conversation }))
        };
        assert!(crowded("a1 b2 c3 d4") && crowded("a1 a1 a5 b2 e2 c3 a6 d4"));
        assert!(!crowded("") && !crowded("a1 b2 c3 a1 b2 c3"));
        assert!(!crowded("a1 b1 c1 d1 e1 f2 g3"), "many in one conversation");
        assert!(!crowded("a1 a2 a3 a4 a5 b6 c7"), "one in many conversations");
    }

    #[test]
    fn gathered_entries_leave_on_a_beat_and_in_bounded_time() {
        let beat = Beat::new();
        for (now, took, leaves) in [(0, 3, 8), (1, 7, 8), (1, 8, 16), (5, 900, 16), (16, 0, 16)] {
            let until = beat.gather_until(beat.start + ms(now), ms(took));
            assert_eq!(until, beat.start + ms(leaves), "at {now} ms after a round of {took}");
            assert!(leaves - now <= (PAUSE_MAX + BEAT).as_millis() as u64);
        }
    }

    #[test]
    fn groups_that_finish_at_different_moments_leave_together() {
        let beat = Beat::new();
        let until = |now| beat.gather_until(beat.start + ms(now), ms(4));
        assert_eq!(until(5), until(11));
        assert_ne!(until(5), until(13));
    }

    #[test]
    fn a_beat_of_a_year_holds_nothing_back() {
        let beat = Beat::new();
        let late = beat.start + Duration::from_secs(3 * 366 * 24 * 3600);
        assert_eq!(beat.gather_until(late, ms(1)), late);
    }
}
