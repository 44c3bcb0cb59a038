//! A replica that catches up by log does so at ease: what it lacks is committed without it, and sent as fast as it can take it,
//! it takes disks and processors from those who serve. It is left alone for some times what each message took; not when
//! nothing can be committed without it, not for ever, and not while a new leader looks for the end of its log: all look behind then.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    GroupStatus, NodeId,
    types::{AppendRequest, LogId},
};

/// A replica is behind when so many committed entries are still to come after a message.
const BEHIND_ENTRIES: u64 = 64;
/// It is left alone for so many times what the message took,
const REST_TIMES: u32 = 5;
/// for no longer than this,
const REST_MAX: Duration = Duration::from_millis(400);
/// and not any more when it has been behind for this long: others may write as fast as it reads.
const AT_EASE_MAX: Duration = Duration::from_secs(60);

/// Whether many entries that were committed without its receiver follow after this message.
pub(crate) fn is_behind(message: &AppendRequest) -> bool {
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    index(message.leader_commit) > index(end(message)) + BEHIND_ENTRIES
}

fn end(message: &AppendRequest) -> Option<LogId> {
    message.entries.last().map(|entry| entry.log_id).or(message.prev_log_id)
}

/// Whether nothing may be committed without this replica. While the voters change there are two majorities, of which the status
/// knows only who is in either: then everybody is needed.
pub(crate) fn is_needed(
    replica: NodeId,
    status: &GroupStatus,
    alive: impl Fn(NodeId) -> bool,
) -> bool {
    let others = status.voters.iter().filter(|voter| **voter != replica && alive(**voter));
    status.changing || others.count() * 2 <= status.voters.len()
}

/// What a leader knows of one replica's lag.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    since: Option<Instant>,
    rest: Duration,
    /// Where the last message ended.
    sent_to: Option<LogId>,
}

impl Lag {
    /// How long this message is to wait. `is_needed`: whether nothing can be committed without this replica.
    pub(crate) fn before(
        &mut self,
        message: &AppendRequest,
        is_needed: impl FnOnce() -> bool,
        now: Instant,
    ) -> Duration {
        let is_probe = message.prev_log_id != self.sent_to;
        let is_behind = is_behind(message);
        let rest = self.rest(is_behind, is_behind && (is_probe || is_needed()), now);
        self.sent_to = end(message);
        rest
    }

    fn rest(&mut self, is_behind: bool, is_urgent: bool, now: Instant) -> Duration {
        if !is_behind {
            *self = Self::default();
            return Duration::ZERO;
        }
        let since = *self.since.get_or_insert(now);
        match is_urgent || now.duration_since(since) > AT_EASE_MAX {
            true => Duration::ZERO,
            false => self.rest,
        }
    }

    /// The last message took so long, until it was applied.
    pub(crate) fn took(&mut self, time: Duration) {
        self.rest = (time * REST_TIMES).min(REST_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Position;
    use crate::types::{Entry, EntryPayload, Vote, log_id};

    #[test]
    fn whoever_is_behind_is_left_alone_unless_it_is_needed_or_has_been_behind_for_long() {
        let (mut lag, begun) = (Lag::default(), Instant::now());
        assert_eq!(lag.rest(true, false, begun), Duration::ZERO, "nothing took any time yet");
        lag.took(Duration::from_millis(10));
        assert_eq!(lag.rest(true, false, begun), Duration::from_millis(50));
        assert_eq!(lag.rest(true, true, begun), Duration::ZERO, "nobody can do without it");
        lag.took(Duration::from_secs(1));
        assert_eq!(lag.rest(true, false, begun), REST_MAX);
        let late = begun + AT_EASE_MAX + Duration::from_millis(1);
        assert_eq!(lag.rest(true, false, late), Duration::ZERO, "it would never catch up");
        assert_eq!(lag.rest(false, false, late), Duration::ZERO);
        lag.took(Duration::from_millis(10));
        assert_eq!(lag.rest(true, false, late), Duration::from_millis(50), "another time");
    }

    #[test]
    fn a_new_leader_that_looks_for_the_end_of_a_log_does_not_rest() {
        let id = |index| log_id(Position { term: 1, node: 1, index });
        let mut lag = Lag::default();
        let rests = [4_000, 6_000, 7_000, 6_500, 6_501, 6_502].map(|after| {
            let message = AppendRequest {
                vote: Vote::new(2, 1),
                prev_log_id: Some(id(after)),
                entries: vec![Entry { log_id: id(after + 1), payload: EntryPayload::Blank }],
                leader_commit: Some(id(8_000)),
            };
            let rest = lag.before(&message, || false, Instant::now());
            lag.took(Duration::from_millis(10));
            rest.as_millis()
        });
        assert_eq!(rests, [0, 0, 0, 0, 50, 50], "this one does lack what follows 6,500");
    }

    #[test]
    fn a_replica_is_needed_where_the_others_are_no_majority_and_while_voters_change() {
        let voters = [1, 2, 3].map(NodeId).into();
        let mut status = GroupStatus { voters, ..GroupStatus::default() };
        let all = |_| true;
        let without_two = |node| node != NodeId(2);
        assert!(!is_needed(NodeId(3), &status, all));
        assert!(is_needed(NodeId(3), &status, without_two));
        assert!(!is_needed(NodeId(9), &status, without_two), "whoever does not vote never is");
        status.changing = true;
        assert!(is_needed(NodeId(3), &status, all));
        assert!(is_needed(NodeId(3), &GroupStatus::default(), all), "nothing is known yet");
    }
}
