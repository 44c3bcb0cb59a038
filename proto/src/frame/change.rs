//! Validation of a client's request to edit, delete or react to a message.

use chat::{ConversationId, MessageId, MessageOp, Seq};

use crate::{DecodeError, convert, frames};

/// A validated [`frames::ChangeMessage`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeRequest {
    /// The client's request tag, echoed in the response.
    pub tag: u64,
    /// The conversation of the message.
    pub conversation: ConversationId,
    /// The seq of the message.
    pub seq: Seq,
    /// The client-chosen id of the change.
    pub change_id: MessageId,
    /// The requested operation.
    pub op: MessageOp,
}

impl TryFrom<frames::ChangeMessage> for ChangeRequest {
    type Error = DecodeError;

    fn try_from(change: frames::ChangeMessage) -> Result<ChangeRequest, DecodeError> {
        use frames::change_message::Op as Wire;
        Ok(ChangeRequest {
            tag: change.tag,
            conversation: convert::conversation("conversation", &change.conversation)?,
            seq: Seq(change.seq),
            change_id: convert::message_id("change_id", &change.change_id)?,
            op: match change.op.ok_or_else(|| DecodeError::missing("op"))? {
                Wire::Edit(text) => MessageOp::edit(text),
                Wire::Delete(_) => MessageOp::Delete,
                Wire::Pin(pinned) => MessageOp::Pin(pinned),
                Wire::React(reaction) => MessageOp::React(reaction),
            },
        })
    }
}
