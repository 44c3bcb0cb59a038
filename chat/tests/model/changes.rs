//! The reference model of a conversation's change log (edits, deletions, reactions and so on): a
//! plain list of all changes.
//!
//! Each query scans the list. A message's patch, which is the combined effect of its changes, is
//! rebuilt from the list every time.

use std::sync::Arc;

use chat::{
    ApplyResult, Change, ChangeDedupRecord, ChangeKind, ChangeMessage, ChangeNumber,
    ChangeWriteSet, Conversation, ConversationKind, DeviceId, HistoryVisibility, Message,
    MessageId, MessageOp, MessagePatch, MessageWithPatch, Outcome, Reaction, Refusal, Role, Seq,
};
use proptest::prelude::*;

use super::{device_of, user};

const OP_TEXTS: [&str; 3] = ["", "one", "two"];

/// A generated edit, deletion or reaction, with small indexes in place of names and ids.
#[derive(Clone, Debug)]
pub(crate) struct ChangeStep {
    by: usize,
    device: u64,
    id: u64,
    seq: u64,
    kind: usize,
    text: usize,
}

/// Generates message changes by the given users.
pub(crate) fn change_step(by: std::ops::Range<usize>) -> impl Strategy<Value = ChangeStep> {
    (by, 0..2_u64, 0..5_u64, 0..6_u64, 0..6_usize, 0..OP_TEXTS.len()).prop_map(
        |(by, device, id, seq, kind, text)| ChangeStep { by, device, id, seq, kind, text },
    )
}

impl ChangeStep {
    pub(crate) fn command(&self) -> ChangeMessage {
        let text = OP_TEXTS[self.text].to_owned();
        ChangeMessage {
            by: user(self.by),
            device: device_of(self.by, self.device),
            change_id: MessageId::parse(&format!("c{}", self.id)).expect("valid"),
            seq: Seq(self.seq),
            op: match self.kind {
                0 => MessageOp::Delete,
                1 | 2 => MessageOp::edit(text),
                _ => MessageOp::React(text),
            },
        }
    }
}

/// All accepted changes, with the requests that caused them and their deduplication records.
#[derive(Default)]
pub(crate) struct ChangeModel {
    all: Vec<Change>,
    same_text_edits: Vec<ChangeNumber>,
    requests: Vec<(ChangeMessage, ChangeNumber)>,
    dedup_records: Vec<(DeviceId, MessageId, ChangeDedupRecord)>,
}

/// The outcome of a message change, as the model predicts it.
#[derive(Debug, PartialEq)]
enum ChangeOutcome {
    Changed(ChangeNumber),
    Duplicate(ChangeNumber),
    Conflict,
    Refused(Refusal),
}

impl ChangeModel {
    pub(crate) fn prior_change(&self, request: &ChangeMessage) -> Option<ChangeDedupRecord> {
        let same = |(device, id, _): &&(DeviceId, MessageId, ChangeDedupRecord)| {
            (device, id) == (&request.device, &request.change_id)
        };
        self.dedup_records.iter().find(same).map(|(_, _, dedup)| *dedup)
    }

    pub(crate) fn target(&self, messages: &[Message], seq: Seq) -> Option<MessageWithPatch> {
        let message = messages.iter().find(|message| message.seq == seq)?;
        Some(MessageWithPatch { message: Arc::new(message.clone()), patch: self.patch(seq) })
    }

    /// Builds a message's patch by applying all its changes in order.
    fn patch(&self, seq: Seq) -> MessagePatch {
        let mut patch = MessagePatch::default();
        for change in self.all.iter().filter(|change| change.kind.seq() == Some(seq)) {
            match &change.kind {
                ChangeKind::Edited { text, .. } => {
                    if !self.same_text_edits.contains(&change.number) {
                        patch.text.clone_from(text);
                        patch.edit_bytes += text.as_deref().map_or(0, str::len) as u64;
                    }
                    patch.edits.push(change.number);
                    patch.edited_at = change.at;
                }
                ChangeKind::Deleted { .. } => {
                    patch.text = None;
                    patch.edit_bytes = 0;
                    patch.reactions.clear();
                    patch.deleted = Some(change.number);
                }
                ChangeKind::Reacted { reaction, .. } => {
                    patch.reactions.remove(&change.by);
                    if !reaction.is_empty() {
                        let reaction = Reaction { text: reaction.clone(), change: change.number };
                        patch.reactions.insert(change.by.clone(), reaction);
                    }
                }
                other => unreachable!("not a message change: {other:?}"),
            }
        }
        patch
    }

    fn predict(
        &self,
        before: Option<&Conversation>,
        messages: &[Message],
        request: &ChangeMessage,
    ) -> ChangeOutcome {
        let same = |(other, _): &&(ChangeMessage, ChangeNumber)| {
            (other.device, &other.change_id) == (request.device, &request.change_id)
        };
        // Once a message has expired, the text of an edit to it can no longer be compared. Any edit
        // of that message with the same change id then counts as a retry.
        let has_expired = before.is_some_and(|it| request.seq <= it.head.expired);
        let is_retry_of = |other: &ChangeMessage| match (&other.op, &request.op) {
            (MessageOp::Edit(_), MessageOp::Edit(_)) if has_expired => other.seq == request.seq,
            _ => other == request,
        };
        match self.requests.iter().find(same) {
            Some((other, number)) if is_retry_of(other) => {
                return ChangeOutcome::Duplicate(*number);
            }
            Some(_) => return ChangeOutcome::Conflict,
            None => {}
        }
        let Some(conversation) = before else {
            return ChangeOutcome::Refused(Refusal::NoSuchConversation);
        };
        if let Err(refusal) = conversation.check_member(&request.by) {
            return ChangeOutcome::Refused(refusal);
        }
        let hidden_up_to = match &conversation.head.kind {
            ConversationKind::Group { history: HistoryVisibility::SinceJoin, .. } => {
                conversation.members[&request.by].joined_at
            }
            _ => Seq(0),
        };
        let visible = hidden_up_to < request.seq;
        if visible && request.seq <= conversation.head.expired && request.seq > Seq(0) {
            return ChangeOutcome::Refused(Refusal::MessageExpired);
        }
        let Some(message) = messages.iter().find(|message| visible && message.seq == request.seq)
        else {
            return ChangeOutcome::Refused(Refusal::NoSuchMessage);
        };
        let own = message.sender == request.by;
        let is_admin = conversation.peer_of(&request.by).is_none()
            && conversation.members[&request.by].role >= Role::Admin;
        match (self.patch(request.seq).deleted, &request.op) {
            (Some(number), MessageOp::Delete) => ChangeOutcome::Duplicate(number),
            (Some(_), _) => ChangeOutcome::Refused(Refusal::MessageDeleted),
            (None, MessageOp::Edit(_)) if !own => ChangeOutcome::Refused(Refusal::NotAllowed),
            (None, MessageOp::Delete) if !own && !is_admin => {
                ChangeOutcome::Refused(Refusal::NotAllowed)
            }
            (None, _) => ChangeOutcome::Changed(ChangeNumber(self.all.len() as u64 + 1)),
        }
    }

    /// Compares the outcome of a message change with the model's prediction, and records an
    /// accepted request.
    pub(crate) fn compare(
        &mut self,
        before: Option<&Conversation>,
        messages: &[Message],
        request: &ChangeMessage,
        applied: &ApplyResult,
    ) {
        let expected = self.predict(before, messages, request);
        let actual = match &applied.outcome {
            Outcome::Accepted(info) => ChangeOutcome::Changed(info.change),
            Outcome::Duplicate(info) => ChangeOutcome::Duplicate(info.change),
            Outcome::Conflict(_) => ChangeOutcome::Conflict,
            Outcome::Refused(refusal) => ChangeOutcome::Refused(*refusal),
        };
        assert_eq!(actual, expected, "{request:?}");
        if let Some(writes) = &applied.writes.change {
            let target = self.target(messages, request.seq).expect("a changed message exists");
            let text = target.patch.text.unwrap_or_else(|| target.message.body.text.clone());
            if request.op == MessageOp::edit(text) {
                self.same_text_edits.push(writes.change.number);
            }
            self.requests.push((request.clone(), writes.change.number));
            let info = writes.dedup.expect("a message change has a dedup record");
            self.dedup_records.push((request.device, request.change_id.clone(), info));
        }
    }

    /// Records the change, if any, that a command of any kind produced. Checks the change's number,
    /// time and patch.
    pub(crate) fn record(&mut self, before: Option<&Conversation>, applied: &ApplyResult) {
        let Some(writes) = &applied.writes.change else { return };
        let change = &writes.change;
        assert_eq!(change.number.0, self.all.len() as u64 + 1, "dense");
        assert!(self.all.last().is_none_or(|last| last.at <= change.at), "time is monotonic");
        let last_seq = before.expect("a change needs an existing conversation").head.last_seq;
        assert_eq!(change.after, last_seq, "the change follows the last message");
        self.all.push(Change::clone(change));
        self.assert_patch(writes);
    }

    fn assert_patch(&self, writes: &ChangeWriteSet) {
        let Some(seq) = writes.change.kind.seq() else { return };
        assert_eq!(writes.patch, Some(self.patch(seq)), "the patch reflects all changes in order");
        let erased_edits: Vec<_> = match writes.change.kind {
            ChangeKind::Deleted { .. } => self.patch(seq).edits,
            _ => Vec::new(),
        };
        assert_eq!(writes.erased_edits, erased_edits, "a deletion erases every edit");
        if let Some(erased) = &writes.erased_message {
            assert!(erased.body.text.is_empty() && erased.erased.is_some());
        }
    }
}
