//! Records what the bots sent, the outcome of each send, and what they received.
//!
//! The demo is verified in rounds. At the end of each round, the checker compares this client-side
//! log with the histories that were read from the replicas.

use std::collections::BTreeMap;

use super::checker::{
    BotIndex, ChatIndex, CheckerInput, HistoryRow, MessageTag, ReplicaHistory, SendOutcome,
    SendRecord,
};

/// Maximum number of sends that the log retains. This is more than the bots make in one round. If
/// rounds cannot be verified, the log keeps growing, and the bots pause when it reaches this limit.
const SENT_MAX: usize = 100_000;

/// The log of all bots for the current round, and the positions at which earlier rounds ended.
#[derive(Debug)]
pub(crate) struct BotLog {
    members: Vec<Vec<BotIndex>>,
    base: Vec<u64>,
    verified_counts: BTreeMap<(ChatIndex, BotIndex), u64>,
    /// The last message number of each bot in each conversation.
    counts: BTreeMap<(ChatIndex, BotIndex), u64>,
    /// The outcome of each send, or `None` while it is in flight.
    sent: BTreeMap<MessageTag, Option<SendOutcome>>,
    received: Vec<Vec<(ChatIndex, HistoryRow)>>,
}

impl BotLog {
    pub(crate) fn new(members: Vec<Vec<BotIndex>>, bots: usize) -> BotLog {
        BotLog {
            base: vec![0; members.len()],
            members,
            verified_counts: BTreeMap::new(),
            counts: BTreeMap::new(),
            sent: BTreeMap::new(),
            received: vec![Vec::new(); bots],
        }
    }

    /// Records a bot's next message as in flight, and returns its tag.
    pub(crate) fn record_send(&mut self, chat: ChatIndex, bot: BotIndex) -> MessageTag {
        let number = self.counts.entry((chat, bot)).or_default();
        *number += 1;
        let tag = MessageTag { chat, bot, number: *number };
        self.sent.insert(tag, None);
        tag
    }

    /// Undoes `record_send` for a message that the client did not accept.
    pub(crate) fn cancel_send(&mut self, tag: MessageTag) {
        self.sent.remove(&tag);
        let number = self.counts.entry((tag.chat, tag.bot)).or_default();
        debug_assert_eq!(*number, tag.number, "only the latest send can be cancelled");
        *number = number.saturating_sub(1);
    }

    /// Records the outcome of a send. Outcomes of sends from already verified rounds are ignored.
    pub(crate) fn record_outcome(&mut self, tag: MessageTag, outcome: SendOutcome) {
        if let Some(entry) = self.sent.get_mut(&tag) {
            *entry = Some(outcome);
        }
    }

    pub(crate) fn record_delivery(&mut self, bot: BotIndex, chat: ChatIndex, row: HistoryRow) {
        self.received[bot].push((chat, row));
    }

    pub(crate) fn base(&self) -> &[u64] {
        &self.base
    }

    /// Returns the number of sends that await a response. Sends that timed out do not count.
    pub(crate) fn in_flight(&self) -> usize {
        self.sent.values().filter(|outcome| outcome.is_none()).count()
    }

    /// Returns whether the bots must pause until the round has been verified.
    pub(crate) fn is_full(&self) -> bool {
        self.sent.len() >= SENT_MAX
    }

    /// Returns the checker's input for this round, which ends with the last messages in
    /// `histories`.
    ///
    /// Human users may keep sending while the histories are read from the replicas. Their later
    /// messages belong to the next round.
    pub(crate) fn checker_input(&self, histories: &[ReplicaHistory]) -> CheckerInput {
        let ends = self.last_seqs(histories);
        let received = self.received.iter().map(|rows| {
            rows.iter().filter(|(chat, row)| row.seq <= ends[*chat]).copied().collect()
        });
        let sent = self.sent.iter();
        let sent = sent.map(|(tag, outcome)| SendRecord {
            tag: *tag,
            outcome: outcome.unwrap_or(SendOutcome::Unknown),
        });
        CheckerInput {
            members: self.members.clone(),
            base: self.base.clone(),
            verified_counts: self.verified_counts.clone(),
            sent: sent.collect(),
            received: received.collect(),
            histories: histories.to_vec(),
            no_chaos: false,
        }
    }

    /// Ends the round, discards what was verified, and returns the number of verified messages.
    ///
    /// A send with an unknown outcome stays in the log, because the cluster may still store its
    /// message. Such a send is discarded once the cluster has stored a later message from the same
    /// bot in that conversation.
    pub(crate) fn finish_round(&mut self, histories: &[ReplicaHistory]) -> u64 {
        let ends = self.last_seqs(histories);
        let verified = ends.iter().zip(&self.base).map(|(end, base)| end - base).sum();
        for rows in &mut self.received {
            rows.retain(|(chat, row)| row.seq > ends[*chat]);
        }
        self.base = ends;
        self.verified_counts.clone_from(&self.counts);
        let mut stored: BTreeMap<(ChatIndex, BotIndex), u64> = BTreeMap::new();
        for tag in histories.iter().flat_map(|history| &history.rows).filter_map(|row| row.tag) {
            let last = stored.entry((tag.chat, tag.bot)).or_default();
            *last = tag.number.max(*last);
        }
        self.sent.retain(|tag, outcome| {
            let is_unknown = matches!(outcome, None | Some(SendOutcome::Unknown));
            is_unknown && stored.get(&(tag.chat, tag.bot)).is_none_or(|last| tag.number > *last)
        });
        verified
    }

    /// Returns, for each conversation, the highest seq in any of the histories.
    fn last_seqs(&self, histories: &[ReplicaHistory]) -> Vec<u64> {
        let mut ends = self.base.clone();
        for history in histories {
            let last = history.rows.iter().map(|row| row.seq).max().unwrap_or(0);
            ends[history.chat] = ends[history.chat].max(last);
        }
        ends
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{Findings, check_round};

    fn single_history(rows: &[(u64, Option<MessageTag>)]) -> Vec<ReplicaHistory> {
        let rows = rows.iter().map(|(seq, tag)| HistoryRow { seq: *seq, tag: *tag }).collect();
        vec![ReplicaHistory { label: "node 1".into(), chat: 0, rows }]
    }

    #[test]
    fn consecutive_rounds_do_not_overlap() {
        let mut log = BotLog::new(vec![vec![0, 1]], 2);
        let first = log.record_send(0, 0);
        assert_eq!(log.in_flight(), 1);
        log.record_outcome(first, SendOutcome::Acked { seq: 1 });
        assert_eq!(log.in_flight(), 0);
        log.record_delivery(1, 0, HistoryRow { seq: 1, tag: Some(first) });
        // This message was sent by a human user while the replicas were being read.
        log.record_delivery(1, 0, HistoryRow { seq: 2, tag: None });
        log.record_delivery(0, 0, HistoryRow { seq: 2, tag: None });
        let histories = single_history(&[(1, Some(first))]);
        assert_eq!(check_round(&log.checker_input(&histories)), Findings::default());
        assert_eq!(log.finish_round(&histories), 1);

        let second = log.record_send(0, 0);
        assert_eq!(second.number, 2, "numbering continues across rounds");
        log.record_outcome(second, SendOutcome::Acked { seq: 3 });
        log.record_delivery(1, 0, HistoryRow { seq: 3, tag: Some(second) });
        let histories = single_history(&[(2, None), (3, Some(second))]);
        assert_eq!(check_round(&log.checker_input(&histories)), Findings::default());
        assert_eq!((log.finish_round(&histories), log.base()), (2, &[3][..]));
    }

    #[test]
    fn cancelled_send_leaves_no_gap() {
        let mut log = BotLog::new(vec![vec![0, 1]], 2);
        let refused = log.record_send(0, 0);
        log.cancel_send(refused);
        assert_eq!(log.record_send(0, 0).number, 1);
        log.record_outcome(MessageTag { chat: 0, bot: 0, number: 9 }, SendOutcome::Refused);
        assert_eq!(log.in_flight(), 1, "the outcome of an untracked send is ignored");
    }

    #[test]
    fn unanswered_send_may_be_stored_once_in_a_later_round() {
        let mut log = BotLog::new(vec![vec![0, 1]], 2);
        let first = log.record_send(0, 0);
        let lost = log.record_send(0, 0);
        log.record_outcome(first, SendOutcome::Acked { seq: 1 });
        log.record_outcome(lost, SendOutcome::Unknown);
        assert_eq!(log.in_flight(), 0, "a timed-out send is not in flight");
        log.record_delivery(1, 0, HistoryRow { seq: 1, tag: Some(first) });
        let histories = single_history(&[(1, Some(first))]);
        assert_eq!(check_round(&log.checker_input(&histories)).unanswered, 1);
        log.finish_round(&histories);

        log.record_delivery(1, 0, HistoryRow { seq: 2, tag: Some(lost) });
        let histories = single_history(&[(2, Some(lost))]);
        assert_eq!(
            check_round(&log.checker_input(&histories)),
            Findings::default(),
            "reported only in its own round"
        );
        log.finish_round(&histories);
        log.record_delivery(1, 0, HistoryRow { seq: 3, tag: Some(lost) });
        let histories = single_history(&[(3, Some(lost))]);
        assert_eq!(check_round(&log.checker_input(&histories)).duplicated, 1);
    }
}
