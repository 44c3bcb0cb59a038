//! The JSON encoding of changes, such as edits, deletions and reactions:
//! `{"connection_id","changes":[…]}`.
//!
//! Each operation succeeds or fails separately, so each gets its own response frame.

use std::sync::Arc;

use api_types::frames::server::{
    self, ChangeResult, ChangesFrame, ItemsFrame, ServerChange, ServerItem,
};
use api_types::frames::{ChangeItem, InvalidChange, Recipient, TypingRequest, TypingTarget};
use chat::{Change, UserId};
use delivery::presence::PresenceUpdate;
use proto::Problem;
use proto::frame::ChangeRequest;

use super::{JsonCodec, json_problem, push_batch};
use crate::codec::{BATCH_BYTES_MAX, FrameBuffer};
use crate::protocol::{ChangeAck, ClientRequest, SessionOutput};

/// A message operation that awaits its outcome, retained so that the response can echo it.
#[derive(Debug)]
pub(super) enum PendingOp {
    Valid(ChangeItem),
    Invalid(Box<InvalidChange>),
}

impl JsonCodec {
    pub(super) fn decode_changes(
        &mut self,
        items: Vec<Result<ChangeItem, Box<InvalidChange>>>,
        requests: &mut Vec<ClientRequest>,
    ) {
        let mut frame = self.responses.start_frame();
        for item in items {
            let tag = frame.allocate_tag();
            match item {
                Ok(item) => {
                    requests.push(ClientRequest::Change(ChangeRequest {
                        tag,
                        conversation: item.message.conversation,
                        seq: item.message.seq,
                        change_id: item.change_id.clone(),
                        op: item.op.clone(),
                    }));
                    self.pending_changes.insert(tag, PendingOp::Valid(item));
                }
                Err(invalid) => {
                    let change_id = invalid.change_id.clone().unwrap_or_default();
                    let result = Err(json_problem(&invalid.error));
                    let conversation = None;
                    let response =
                        SessionOutput::ChangeResult { tag, conversation, change_id, result };
                    requests.push(ClientRequest::Invalid(Box::new(response)));
                    self.pending_changes.insert(tag, PendingOp::Invalid(invalid));
                }
            }
        }
    }

    pub(super) fn encode_change_result(
        &mut self,
        tag: u64,
        result: Result<ChangeAck, Problem>,
        out: &mut FrameBuffer,
    ) {
        let Some(pending) = self.pending_changes.remove(&tag) else { return };
        let mut changes = ChangesFrame::batch(&self.connection_id);
        changes.push(&ServerChange::Result(match &pending {
            PendingOp::Invalid(invalid) => ChangeResult::invalid(invalid),
            PendingOp::Valid(item) => {
                ChangeResult::new(item, result.as_ref().map(|ack| (ack.number, ack.at)))
            }
        }));
        push_batch(changes, out);
    }

    pub(super) fn encode_changes(&self, all: &[Arc<Change>], out: &mut FrameBuffer) {
        let mut changes = ChangesFrame::batch(&self.connection_id);
        for change in all {
            changes.push(&ServerChange::Change(change.as_ref().into()));
            if changes.size_bytes() > BATCH_BYTES_MAX {
                let full =
                    std::mem::replace(&mut changes, ChangesFrame::batch(&self.connection_id));
                push_batch(full, out);
            }
        }
        push_batch(changes, out);
    }

    pub(super) fn encode_changes_confirmed(
        &mut self,
        tag: u64,
        problem: Option<Problem>,
        out: &mut FrameBuffer,
    ) {
        let Some((conversation, change)) = self.pending_change_confirms.remove(&tag) else {
            return;
        };
        let Some(problem) = problem else { return };
        let mut payload = ItemsFrame::batch(&self.connection_id);
        payload.push(&ServerItem::rejected_confirmation(
            conversation,
            None,
            Some(change),
            &problem,
        ));
        push_batch(payload, out);
    }
}

/// Converts a presence update, or the reason it is withheld, into its JSON item.
pub(super) fn presence_item(user: &UserId, update: &PresenceUpdate) -> server::PresenceUpdate {
    match update {
        PresenceUpdate::Status(seen) => {
            server::PresenceUpdate::status(user, seen.online, seen.last_seen)
        }
        PresenceUpdate::Refused(code) => {
            server::PresenceUpdate::refused(user, &Problem::from_code(*code))
        }
    }
}

pub(super) fn typing_request(typing: TypingRequest) -> ClientRequest {
    let on = typing.on;
    match typing.to {
        TypingTarget::Conversation(conversation) => ClientRequest::Typing { conversation, on },
        TypingTarget::Recipient(Recipient::Receiver(receiver)) => {
            ClientRequest::TypingTo { receiver, on }
        }
        TypingTarget::Recipient(Recipient::Group(group)) => {
            ClientRequest::Typing { conversation: chat::ConversationId::group(&group), on }
        }
    }
}
