//! The demo's consistency checker: compares what the bots sent and received with every replica's
//! history. It does no IO.
//!
//! The checker does not rely on IDs or order numbers from the servers. It identifies a message by
//! the tag that its bot wrote into the text: conversation, bot and the bot's own counter.

use std::collections::{BTreeMap, BTreeSet};

/// An index into the list of bots.
pub(crate) type BotIndex = usize;
/// An index into the list of conversations.
pub(crate) type ChatIndex = usize;

/// The tag that a bot writes into each message. `number` counts that bot's messages in the
/// conversation, from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessageTag {
    pub(crate) chat: ChatIndex,
    pub(crate) bot: BotIndex,
    pub(crate) number: u64,
}

/// The outcome of a send, as seen by its bot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    /// Stored at this seq.
    Acked { seq: u64 },
    /// Definitely not stored.
    Refused,
    /// No response arrived in time. The message may have been stored, or may be stored later.
    Unknown,
}

/// One send of one bot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SendRecord {
    pub(crate) tag: MessageTag,
    pub(crate) outcome: SendOutcome,
}

/// One message in a conversation. `tag` is `None` if no bot sent it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HistoryRow {
    pub(crate) seq: u64,
    pub(crate) tag: Option<MessageTag>,
}

/// One conversation as read from one replica, starting after [`CheckerInput::base`].
#[derive(Debug, Clone)]
pub(crate) struct ReplicaHistory {
    /// Names the replica and the kind of read, for reports.
    pub(crate) label: String,
    pub(crate) chat: ChatIndex,
    /// In the order that the replica returned them.
    pub(crate) rows: Vec<HistoryRow>,
}

/// Everything recorded about one round.
#[derive(Debug, Clone, Default)]
pub(crate) struct CheckerInput {
    /// The bots in each conversation.
    pub(crate) members: Vec<Vec<BotIndex>>,
    /// For each conversation, the last seq verified in earlier rounds.
    pub(crate) base: Vec<u64>,
    /// For each conversation and bot, the number of the last message that the bot sent in earlier
    /// rounds of verification.
    pub(crate) verified_counts: BTreeMap<(ChatIndex, BotIndex), u64>,
    pub(crate) sent: Vec<SendRecord>,
    /// For each bot, the messages that it received, in arrival order.
    pub(crate) received: Vec<Vec<(ChatIndex, HistoryRow)>>,
    pub(crate) histories: Vec<ReplicaHistory>,
    /// Whether the demo ran without injecting faults.
    ///
    /// In that mode, an unanswered send does not count as an anomaly, because faults caused from
    /// outside the demo may have left the cluster without a quorum.
    pub(crate) no_chaos: bool,
}

/// Anomaly counts. A message is counted once per kind of anomaly, however many replicas show it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// Messages that were acknowledged or assigned a seq, but are missing from a replica.
    pub(crate) lost: u64,
    /// Stored, or delivered to a bot, more than once.
    pub(crate) duplicated: u64,
    /// Messages that were delivered out of order, or whose stored position contradicts the sender's
    /// order, the acknowledged seq or another replica.
    pub(crate) reordered: u64,
    /// Stored, but never delivered to a member.
    pub(crate) undelivered: u64,
    /// Stored, although it was refused or never sent.
    pub(crate) phantom: u64,
    /// Sends without a response.
    pub(crate) unanswered: u64,
    /// Descriptions of the first few anomalies.
    pub(crate) examples: Vec<String>,
}

/// Maximum number of anomaly descriptions that are kept. The counts still include every anomaly.
const EXAMPLES_MAX: usize = 12;

impl Findings {
    pub(crate) fn is_clean(&self) -> bool {
        self.lost
            + self.duplicated
            + self.reordered
            + self.undelivered
            + self.phantom
            + self.unanswered
            == 0
    }

    /// Adds the findings of another round.
    pub(crate) fn merge(&mut self, other: Findings) {
        self.lost += other.lost;
        self.duplicated += other.duplicated;
        self.reordered += other.reordered;
        self.undelivered += other.undelivered;
        self.phantom += other.phantom;
        self.unanswered += other.unanswered;
        self.examples.extend(other.examples);
        self.examples.truncate(EXAMPLES_MAX);
    }
}

/// Checks one round and returns its anomalies.
pub(crate) fn check_round(input: &CheckerInput) -> Findings {
    let mut checker = RoundChecker::new(input);
    let mut unanswered = 0;
    for sent in &input.sent {
        let previous = checker.outcomes.insert(sent.tag, sent.outcome);
        assert!(previous.is_none(), "duplicate message tag: {:?}", sent.tag);
        // Count only the unanswered sends of this round. A send that was carried over from an
        // earlier round was already counted in that round.
        if sent.outcome == SendOutcome::Unknown
            && !input.no_chaos
            && sent.tag.number > checker.verified_count(sent.tag)
        {
            unanswered += 1;
            checker.add_example(format!("{:?} never got a response", sent.tag));
        }
    }
    for history in &input.histories {
        checker.check_history(history);
    }
    checker.compare_replicas();
    for bot in 0..input.received.len() {
        checker.check_deliveries(bot);
    }
    checker.find_undelivered();
    checker.into_findings(unanswered)
}

/// Identifies what an anomaly is about, so that the same anomaly is counted only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AnomalyKey {
    Message(MessageTag),
    Position(ChatIndex, u64),
    Delivery(BotIndex, ChatIndex, u64),
}

struct RoundChecker<'a> {
    input: &'a CheckerInput,
    outcomes: BTreeMap<MessageTag, SendOutcome>,
    /// The message at each seq of each conversation, according to the first replica that has it.
    by_seq: BTreeMap<(ChatIndex, u64), Option<MessageTag>>,
    lost: BTreeSet<AnomalyKey>,
    duplicated: BTreeSet<AnomalyKey>,
    reordered: BTreeSet<AnomalyKey>,
    undelivered: BTreeSet<AnomalyKey>,
    phantom: BTreeSet<AnomalyKey>,
    examples: Vec<String>,
}

impl<'a> RoundChecker<'a> {
    fn new(input: &'a CheckerInput) -> RoundChecker<'a> {
        RoundChecker {
            input,
            outcomes: BTreeMap::new(),
            by_seq: BTreeMap::new(),
            lost: BTreeSet::new(),
            duplicated: BTreeSet::new(),
            reordered: BTreeSet::new(),
            undelivered: BTreeSet::new(),
            phantom: BTreeSet::new(),
            examples: Vec::new(),
        }
    }

    fn add_example(&mut self, text: String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(text);
        }
    }

    fn base(&self, chat: ChatIndex) -> u64 {
        self.input.base.get(chat).copied().unwrap_or(0)
    }

    /// Returns how far earlier rounds have verified the messages from one bot to one conversation:
    /// the number of the last such message, or 0. `tag` identifies the bot and the conversation.
    fn verified_count(&self, tag: MessageTag) -> u64 {
        self.input.verified_counts.get(&(tag.chat, tag.bot)).copied().unwrap_or(0)
    }

    /// Checks one replica's history, on its own and against the acknowledgements.
    fn check_history(&mut self, history: &ReplicaHistory) {
        let mut by_seq: BTreeMap<u64, Option<MessageTag>> = BTreeMap::new();
        let mut seq_by_tag: BTreeMap<MessageTag, u64> = BTreeMap::new();
        let mut last = self.base(history.chat);
        for row in &history.rows {
            if row.seq <= last {
                self.reordered.insert(AnomalyKey::Position(history.chat, row.seq));
                self.add_example(format!(
                    "{}: sequence {} came after {last}",
                    history.label, row.seq
                ));
            }
            last = last.max(row.seq);
            by_seq.insert(row.seq, row.tag);
            let Some(tag) = row.tag else { continue };
            self.check_origin(&history.label, tag);
            if let Some(first) = seq_by_tag.insert(tag, row.seq)
                && first != row.seq
            {
                self.duplicated.insert(AnomalyKey::Message(tag));
                self.add_example(format!(
                    "{}: {tag:?} is stored at both sequence {first} and {}",
                    history.label, row.seq
                ));
            }
        }
        self.check_no_gaps(history, &by_seq, last);
        self.check_sender_order(history);
        self.check_acknowledged(history, &by_seq, &seq_by_tag);
        for (seq, tag) in by_seq {
            self.by_seq.entry((history.chat, seq)).or_insert(tag);
        }
    }

    fn check_origin(&mut self, label: &str, tag: MessageTag) {
        if matches!(self.outcomes.get(&tag), Some(SendOutcome::Acked { .. } | SendOutcome::Unknown))
        {
            return;
        }
        if tag.number <= self.verified_count(tag) {
            self.duplicated.insert(AnomalyKey::Message(tag));
            self.add_example(format!("{label}: {tag:?} from an earlier round is stored again"));
        } else {
            self.phantom.insert(AnomalyKey::Message(tag));
            self.add_example(format!("{label}: {tag:?} is stored, but was refused or never sent"));
        }
    }

    fn check_no_gaps(
        &mut self,
        history: &ReplicaHistory,
        by_seq: &BTreeMap<u64, Option<MessageTag>>,
        last: u64,
    ) {
        for seq in self.base(history.chat) + 1..=last {
            if !by_seq.contains_key(&seq) {
                self.lost.insert(AnomalyKey::Position(history.chat, seq));
                self.add_example(format!("{}: no message at sequence {seq}", history.label));
            }
        }
    }

    fn check_sender_order(&mut self, history: &ReplicaHistory) {
        let mut rows = history.rows.clone();
        rows.sort_by_key(|row| row.seq);
        let mut highest: BTreeMap<BotIndex, u64> = BTreeMap::new();
        for tag in rows.iter().filter_map(|row| row.tag) {
            let last = highest.entry(tag.bot).or_default();
            if tag.number < *last {
                self.reordered.insert(AnomalyKey::Message(tag));
                self.add_example(format!(
                    "{}: {tag:?} is stored after number {last}",
                    history.label
                ));
            }
            *last = tag.number.max(*last);
        }
    }

    fn check_acknowledged(
        &mut self,
        history: &ReplicaHistory,
        by_seq: &BTreeMap<u64, Option<MessageTag>>,
        seq_by_tag: &BTreeMap<MessageTag, u64>,
    ) {
        for sent in self.input.sent.iter().filter(|sent| sent.tag.chat == history.chat) {
            let SendOutcome::Acked { seq } = sent.outcome else { continue };
            if by_seq.get(&seq) == Some(&Some(sent.tag)) {
                continue;
            }
            let key = AnomalyKey::Message(sent.tag);
            let (kind, found) = match seq_by_tag.get(&sent.tag) {
                Some(found) => (&mut self.reordered, format!("is stored at {found}")),
                None => (&mut self.lost, "is missing".to_owned()),
            };
            kind.insert(key);
            self.add_example(format!(
                "{}: {:?}, acknowledged at sequence {seq}, {found}",
                history.label, sent.tag
            ));
        }
    }

    /// Checks that all replicas have the same message at each seq that they share.
    fn compare_replicas(&mut self) {
        for history in &self.input.histories {
            for row in &history.rows {
                let first = self.by_seq.get(&(history.chat, row.seq));
                if first != Some(&row.tag) {
                    self.reordered.insert(AnomalyKey::Position(history.chat, row.seq));
                    self.add_example(format!(
                        "{}: differs from another replica at sequence {}",
                        history.label, row.seq
                    ));
                }
            }
        }
    }

    /// Checks that one bot's deliveries are ascending, unique and match the replicas.
    fn check_deliveries(&mut self, bot: BotIndex) {
        let mut last: BTreeMap<ChatIndex, u64> = BTreeMap::new();
        let mut seen: BTreeSet<(ChatIndex, u64)> = BTreeSet::new();
        for (chat, row) in &self.input.received[bot] {
            let key = AnomalyKey::Delivery(bot, *chat, row.seq);
            let highest = last.entry(*chat).or_insert(self.input.base[*chat]);
            if !seen.insert((*chat, row.seq)) || row.seq <= self.input.base[*chat] {
                self.duplicated.insert(key);
                self.add_example(format!(
                    "bot {bot} received sequence {} of conversation {chat} twice",
                    row.seq
                ));
            } else if row.seq < *highest {
                let highest = *highest;
                self.reordered.insert(key);
                self.add_example(format!(
                    "bot {bot} received sequence {} after {highest}",
                    row.seq
                ));
            }
            let highest = last.entry(*chat).or_default();
            *highest = row.seq.max(*highest);
            if row.seq > self.base(*chat) && self.by_seq.get(&(*chat, row.seq)) != Some(&row.tag) {
                self.reordered.insert(key);
                self.add_example(format!(
                    "bot {bot} received a message at sequence {} that differs from the stored one",
                    row.seq
                ));
            }
        }
    }

    /// Checks that every stored message reached every bot in its conversation, except its sender.
    fn find_undelivered(&mut self) {
        let delivered: Vec<BTreeSet<(ChatIndex, u64)>> = self
            .input
            .received
            .iter()
            .map(|rows| rows.iter().map(|(chat, row)| (*chat, row.seq)).collect())
            .collect();
        let by_seq = std::mem::take(&mut self.by_seq);
        for ((chat, seq), tag) in &by_seq {
            for bot in &self.input.members[*chat] {
                let is_sender = tag.is_some_and(|tag| tag.bot == *bot);
                if is_sender || delivered[*bot].contains(&(*chat, *seq)) {
                    continue;
                }
                self.undelivered.insert(AnomalyKey::Delivery(*bot, *chat, *seq));
                self.add_example(format!(
                    "sequence {seq} of conversation {chat} was never delivered to bot {bot}"
                ));
            }
        }
        self.by_seq = by_seq;
    }

    fn into_findings(self, unanswered: u64) -> Findings {
        let count = |set: &BTreeSet<AnomalyKey>| set.len() as u64;
        Findings {
            lost: count(&self.lost),
            duplicated: count(&self.duplicated),
            reordered: count(&self.reordered),
            undelivered: count(&self.undelivered),
            phantom: count(&self.phantom),
            unanswered,
            examples: self.examples,
        }
    }
}

/// The result of a whole run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Every message was stored and delivered, in a run that could have exposed an anomaly.
    Pass,
    /// An anomaly was found, or a node crashed.
    Fail,
    /// No anomaly was found, but the run proves nothing, for the given reason.
    Incomplete(&'static str),
}

/// Totals of a run, which decide whether it was a meaningful test.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RunSummary {
    pub(crate) acked: u64,
    /// Histories that were read back and compared.
    pub(crate) histories: usize,
    /// Fault injection was enabled.
    pub(crate) chaos: bool,
    /// Faults injected.
    pub(crate) faults: usize,
    /// Faults that were observed to take effect.
    pub(crate) faults_effective: usize,
    /// Node crashes, not counting kills.
    pub(crate) crashes: usize,
}

/// Decides a run's verdict. A run that exercised nothing is incomplete rather than a pass.
pub(crate) fn decide_verdict(findings: &Findings, run: RunSummary) -> Verdict {
    if !findings.is_clean() || run.crashes > 0 {
        Verdict::Fail
    } else if run.histories == 0 {
        // Check `histories` before `acked`. If no history was read back, `acked` is 0 too, because
        // it is only updated afterwards. The verdict would then wrongly say that nothing was
        // acknowledged.
        Verdict::Incomplete("nothing was read back")
    } else if run.acked == 0 {
        Verdict::Incomplete("nothing was acknowledged")
    } else if run.chaos && run.faults == 0 {
        Verdict::Incomplete("no fault was injected")
    } else if run.chaos && run.faults_effective < run.faults {
        Verdict::Incomplete("a fault did not take effect")
    } else {
        Verdict::Pass
    }
}

#[cfg(test)]
mod tests;
