//! Throttles log replication to a replica that is far behind.
//!
//! The entries that such a replica lacks were committed without it, and sending them at full speed
//! would take disk and CPU time away from serving clients. So the leader pauses between requests
//! for a multiple of the time that the last one took.
//!
//! The leader does not pause in three cases:
//!
//! - The replica is needed for a quorum.
//! - The replica has been behind for too long.
//! - The leader is new and still probes for the match index. During that phase, every replica looks
//!   far behind.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    GroupStatus, NodeId,
    type_config::{AppendEntriesRequest, LogId},
};

/// When the leader sends a request to a replica, it counts the committed entries that come after
/// the request's last entry. The replica is far behind if that count exceeds this value times
/// `depth`, the number of entries that the group may have in flight.
const LAG_THRESHOLD_ENTRIES: u64 = 64;
/// The delay before a request, as a multiple of the time that the previous one took.
const DELAY_FACTOR: u32 = 5;
/// The maximum delay before a request.
const DELAY_MAX: Duration = Duration::from_millis(400);
/// Throttling ends after this long. If the log grows as fast as the throttled replica receives it,
/// the replica would otherwise never catch up.
const THROTTLE_DURATION_MAX: Duration = Duration::from_secs(60);

/// Returns whether the leader's commit index is far beyond the last entry of `request`.
///
/// `depth` is the number of entries that the group may have in flight. The threshold, which counts
/// entries, grows with `depth`: when more entries may be in flight, each entry holds fewer
/// commands, so the same lag spans more entries.
pub(crate) fn is_far_behind(request: &AppendEntriesRequest, depth: u32) -> bool {
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    let threshold = LAG_THRESHOLD_ENTRIES * u64::from(depth);
    index(request.leader_commit) > index(last_log_id(request)) + threshold
}

/// Returns the log id of the request's last entry. If the request has no entries, returns its
/// `prev_log_id`.
pub(crate) fn last_log_id(request: &AppendEntriesRequest) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

/// Returns whether the other live voters may be unable to commit without `replica`.
///
/// During joint consensus, this is assumed to be true. The quorums cannot be computed then, because
/// `status` has only the union of the two voter sets.
pub(crate) fn is_needed_for_quorum(
    replica: NodeId,
    status: &GroupStatus,
    alive: impl Fn(NodeId) -> bool,
) -> bool {
    let others = status.voters.iter().filter(|voter| **voter != replica && alive(**voter));
    status.in_joint_consensus || others.count() * 2 <= status.voters.len()
}

/// The leader's throttling state for one replica.
#[derive(Debug, Default)]
pub(crate) struct CatchUpThrottle {
    behind_since: Option<Instant>,
    delay: Duration,
    /// The last log id of the previous request.
    last_sent: Option<LogId>,
}

impl CatchUpThrottle {
    /// Returns how long to wait before sending `request`. `is_needed` tells whether the replica is
    /// needed for a quorum. `depth` has the same meaning as in [`is_far_behind`].
    pub(crate) fn delay_for(
        &mut self,
        request: &AppendEntriesRequest,
        depth: u32,
        is_needed: impl FnOnce() -> bool,
        now: Instant,
    ) -> Duration {
        let is_probe = request.prev_log_id != self.last_sent;
        let is_behind = is_far_behind(request, depth);
        self.next_delay(is_behind, is_behind && (is_probe || is_needed()), now)
    }

    /// Records that a request was sent whose last log id is `last`.
    pub(crate) fn record_sent(&mut self, last: Option<LogId>) {
        self.last_sent = last;
    }

    fn next_delay(&mut self, is_behind: bool, is_urgent: bool, now: Instant) -> Duration {
        if !is_behind {
            *self = Self::default();
            return Duration::ZERO;
        }
        let behind_since = *self.behind_since.get_or_insert(now);
        if is_urgent || now.duration_since(behind_since) > THROTTLE_DURATION_MAX {
            Duration::ZERO
        } else {
            self.delay
        }
    }

    /// Records how long the last request took, including the time to apply its entries.
    pub(crate) fn record_duration(&mut self, elapsed: Duration) {
        self.delay = (elapsed * DELAY_FACTOR).min(DELAY_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Position;
    use crate::type_config::{Entry, EntryPayload, Vote, log_id};

    #[test]
    fn lagging_replica_is_throttled_unless_needed_or_behind_too_long() {
        let mut throttle = CatchUpThrottle::default();
        let start = Instant::now();
        assert_eq!(
            throttle.next_delay(true, false, start),
            Duration::ZERO,
            "no duration recorded yet"
        );
        throttle.record_duration(Duration::from_millis(10));
        assert_eq!(throttle.next_delay(true, false, start), Duration::from_millis(50));
        assert_eq!(throttle.next_delay(true, true, start), Duration::ZERO, "needed for a quorum");
        throttle.record_duration(Duration::from_secs(1));
        assert_eq!(throttle.next_delay(true, false, start), DELAY_MAX);
        let late = start + THROTTLE_DURATION_MAX + Duration::from_millis(1);
        assert_eq!(
            throttle.next_delay(true, false, late),
            Duration::ZERO,
            "it would never catch up"
        );
        assert_eq!(throttle.next_delay(false, false, late), Duration::ZERO);
        throttle.record_duration(Duration::from_millis(10));
        assert_eq!(
            throttle.next_delay(true, false, late),
            Duration::from_millis(50),
            "falling behind again restarts throttling"
        );
    }

    #[test]
    fn probes_for_the_match_index_are_not_throttled() {
        let id = |index| log_id(Position { term: 1, node: 1, index });
        let mut throttle = CatchUpThrottle::default();
        let delays = [4_000, 6_000, 7_000, 6_500, 6_501, 6_502].map(|prev_index| {
            let request = AppendEntriesRequest {
                vote: Vote::new(2, 1),
                prev_log_id: Some(id(prev_index)),
                entries: vec![Entry { log_id: id(prev_index + 1), payload: EntryPayload::Blank }],
                leader_commit: Some(id(8_000)),
            };
            let delay = throttle.delay_for(&request, 1, || false, Instant::now());
            throttle.record_sent(last_log_id(&request));
            throttle.record_duration(Duration::from_millis(10));
            delay.as_millis()
        });
        assert_eq!(
            delays,
            [0, 0, 0, 0, 50, 50],
            "throttling starts once the match index 6,500 is found"
        );
    }

    #[test]
    fn replica_is_needed_if_others_lack_quorum_or_in_joint_consensus() {
        let voters = [1, 2, 3].map(NodeId).into();
        let mut status = GroupStatus { voters, ..GroupStatus::default() };
        let all = |_| true;
        let without_two = |node| node != NodeId(2);
        assert!(!is_needed_for_quorum(NodeId(3), &status, all));
        assert!(is_needed_for_quorum(NodeId(3), &status, without_two));
        assert!(
            !is_needed_for_quorum(NodeId(9), &status, without_two),
            "a non-voter is not needed"
        );
        status.in_joint_consensus = true;
        assert!(is_needed_for_quorum(NodeId(3), &status, all));
        assert!(
            is_needed_for_quorum(NodeId(3), &GroupStatus::default(), all),
            "the membership is not known yet"
        );
    }
}
