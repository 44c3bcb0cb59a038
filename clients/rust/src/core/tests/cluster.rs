//! A fake cluster with one conversation, backed by the real chat state machine.

use chat::{
    Command, CommitInfo, Conversation, GrantEpoch, Outcome, PrefetchedRows, SendDedupRecord,
    SendMessage,
};

use super::*;

/// Alice's conversation with Bob.
#[derive(Default)]
pub(super) struct FakeCluster {
    /// Message ids in the order of their sequence numbers.
    pub(super) stored: Vec<String>,
    conversation: Option<Conversation>,
    by_message_id: BTreeMap<String, SendDedupRecord>,
}

impl FakeCluster {
    pub(super) fn apply(&mut self, send: &frames::Send) -> sent::Result {
        let request = SendRequest::try_from(send.clone()).expect("a valid send");
        let command = Command::Send(SendMessage {
            sender: alice().user,
            device: alice().device,
            receiver: Some(bob()),
            order: request.order,
            predecessor: request.predecessor,
            message_id: request.message_id,
            body: request.body,
            grant_epoch: GrantEpoch::default(),
        });
        let earlier = self.by_message_id.get(&send.message_id).copied();
        let known = PrefetchedRows { prior_send: earlier, ..PrefetchedRows::default() };
        let applied =
            chat::apply(&mut self.conversation, with_bob(), Timestamp(1), command, &known);
        if let Some(position) = applied.writes.dedup {
            self.by_message_id.insert(send.message_id.clone(), position);
            self.stored.push(send.message_id.clone());
        }
        match applied.outcome {
            Outcome::Accepted(position) => stored_result(position, false),
            Outcome::Duplicate(position) => stored_result(position, true),
            Outcome::Refused(reason) => sent::Result::Problem(proto::Problem::from(&reason).into()),
            Outcome::Conflict(reason) => {
                sent::Result::Problem(proto::Problem::from(&reason).into())
            }
        }
    }
}

fn stored_result(position: CommitInfo, duplicate: bool) -> sent::Result {
    let seq = position.seq.0;
    let order = position.order.0;
    sent::Result::Stored(frames::Stored { seq, at_ms: 1, duplicate, order, contiguous: false })
}
