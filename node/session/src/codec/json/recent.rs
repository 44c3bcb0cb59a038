//! Remembers the messages that a JSON connection has recently sent and received, so that most
//! updates of their delivery status need no read of the shard.
//!
//! A status update concerns only the user's own messages, and usually the latest ones. With this
//! record, the connection can tell without reading the shard that an update affects none of the
//! user's messages. In a direct conversation, it can also report the affected messages without a
//! read. In a group it cannot, because the status includes counts that only the shard knows.

use std::collections::VecDeque;

use chat::{ConversationId, MessageId, OrderNumber, Seq, Timestamp};
use proto::DeliveryStatus;
use shard::read::history::SeqRanges;

/// Maximum number of conversations that are remembered.
const CONVERSATIONS_MAX: usize = 16;
/// Maximum number of the user's own messages that are remembered in each conversation.
const OWN_MESSAGES_MAX: usize = 32;

/// One of the user's own messages, with the fields that a status update reports about it.
pub(super) struct OwnMessage {
    pub(super) seq: Seq,
    pub(super) message_id: MessageId,
    pub(super) order: OrderNumber,
    pub(super) at: Timestamp,
    /// The most advanced status that the client has been sent for this message.
    ///
    /// It may be ahead of the session's receipt watermarks, which are the seqs up to which the
    /// session knows that the other members have received and read the conversation.
    pub(super) status: DeliveryStatus,
}

/// Consecutive messages of one conversation.
struct Run {
    conversation: ConversationId,
    /// The seq just before the run's first message.
    after: Seq,
    last: Seq,
    /// The messages in this run that the user has sent, in order.
    own: VecDeque<OwnMessage>,
}

/// For each conversation, the latest run of consecutive messages. The most recently active
/// conversation comes last.
#[derive(Default)]
pub(super) struct RecentMessages(Vec<Run>);

impl RecentMessages {
    /// Records a message. `own` is set if the user sent it.
    ///
    /// Each conversation has one *run* of consecutive messages. If this message does not directly
    /// follow the last recorded one, it starts a new run, which replaces the old run.
    pub(super) fn add(&mut self, conversation: ConversationId, seq: Seq, own: Option<OwnMessage>) {
        let run = self.take(conversation).filter(|run| run.last.next() == seq);
        let after = Seq(seq.0.saturating_sub(1));
        let mut run = run.unwrap_or(Run { conversation, after, last: seq, own: VecDeque::new() });
        run.last = seq;
        // Drop the oldest own messages from the run if they have been read, because they get no
        // further status updates. Also drop one if the run is full.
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

    /// Returns the user's own messages among `seqs`, or `None` unless every message in `seqs` is
    /// remembered.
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
