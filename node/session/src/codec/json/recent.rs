//! The messages that a JSON connection has just sent and received.
//!
//! A status update concerns only the user's own messages, and usually the latest. With this record
//! the connection needs no row to see that none of them is affected, or to report those of a direct
//! conversation. The status of a group's message has counts, which only the shard knows.

use std::collections::VecDeque;

use chat::{ConversationId, MessageId, OrderNumber, Seq, Timestamp};
use proto::DeliveryStatus;
use shard::read::history::SeqRanges;

/// Most conversations remembered.
const CONVERSATIONS_MAX: usize = 16;
/// Most own messages remembered in each.
const OWN_MESSAGES_MAX: usize = 32;

/// What a status item says about one of the user's messages.
pub(super) struct OwnMessage {
    pub(super) seq: Seq,
    pub(super) message_id: MessageId,
    pub(super) order: OrderNumber,
    pub(super) at: Timestamp,
    /// The furthest status that the client has been sent. It may be ahead of the session's watermarks.
    pub(super) status: DeliveryStatus,
}

/// Consecutive messages of one conversation.
struct Run {
    conversation: ConversationId,
    /// The seq before the first.
    after: Seq,
    last: Seq,
    /// Those that the user has sent, in order.
    own: VecDeque<OwnMessage>,
}

/// The latest run of each conversation, the most recently active last.
#[derive(Default)]
pub(super) struct RecentMessages(Vec<Run>);

impl RecentMessages {
    /// Records a message; `own` if the user has sent it. One that is out of order starts a new run.
    pub(super) fn add(&mut self, conversation: ConversationId, seq: Seq, own: Option<OwnMessage>) {
        let run = self.take(conversation).filter(|run| run.last.next() == seq);
        let after = Seq(seq.0.saturating_sub(1));
        let mut run = run.unwrap_or(Run { conversation, after, last: seq, own: VecDeque::new() });
        run.last = seq;
        // A message that has been read gets no further update.
        while let Some(first) = run.own.front()
            && (first.status.read || run.own.len() == OWN_MESSAGES_MAX)
        {
            run.after = first.seq;
            run.own.pop_front();
        }
        run.own.extend(own);
        if self.0.len() == CONVERSATIONS_MAX {
            self.0.remove(0);
        }
        self.0.reserve_exact(1);
        self.0.push(run);
    }

    /// Forgets a conversation.
    pub(super) fn remove(&mut self, conversation: ConversationId) {
        self.take(conversation);
    }

    fn take(&mut self, conversation: ConversationId) -> Option<Run> {
        let index = self.0.iter().rposition(|run| run.conversation == conversation)?;
        Some(self.0.remove(index))
    }

    /// Returns the user's own among `seqs`, or `None` unless all of them are remembered.
    pub(super) fn own_among(
        &mut self,
        conversation: ConversationId,
        seqs: &SeqRanges,
    ) -> Option<Vec<&mut OwnMessage>> {
        let run = self.0.iter_mut().rfind(|run| run.conversation == conversation)?;
        let is_covered = seqs.iter().all(|(after, to)| run.after <= after && to <= run.last);
        let is_among = |seq| seqs.iter().any(|(after, to)| after < seq && seq <= to);
        is_covered.then(|| run.own.iter_mut().filter(|own| is_among(own.seq)).collect())
    }

    /// Records that the client has been sent `status` for a message.
    pub(super) fn set_status(
        &mut self,
        conversation: ConversationId,
        seq: Seq,
        status: DeliveryStatus,
    ) {
        let runs = self.0.iter_mut().filter(|run| run.conversation == conversation);
        let own = runs.flat_map(|run| &mut run.own).filter(|own| own.seq == seq);
        own.for_each(|own| own.status = status);
    }
}
