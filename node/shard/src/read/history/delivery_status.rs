//! Computes the delivery status of messages: whether they were delivered and read and, in groups,
//! by how many members.
//!
//! A channel has no receipts, so its messages always have the status of a message that was just
//! sent.

use chat::{ConversationKind, ConversationView, Message, ReceiptWatermarks, Seq, UserId};
use proto::DeliveryStatus;
use serde::{Deserialize, Serialize};
use store::StoreError;

use crate::state::ShardReader;

/// Computes delivery statuses from one read of a conversation's receipts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct DeliveryStatuses(Option<(ConversationView, ReceiptWatermarks)>);

impl DeliveryStatuses {
    /// Creates the statuses from a conversation's `view`. With `None`, every message counts as
    /// undelivered.
    ///
    /// The view must include the sender of every message whose status will be asked for.
    pub fn new(view: Option<ConversationView>) -> Self {
        Self(view.map(|view| {
            let watermarks = view.watermarks();
            (view, watermarks)
        }))
    }

    /// Reads the statuses of `messages`, which belong to one conversation.
    ///
    /// # Errors
    /// On a storage error.
    pub fn read(replica: &ShardReader, messages: &[Message]) -> Result<Self, StoreError> {
        let Some(first) = messages.first() else { return Ok(Self::default()) };
        let senders: Vec<&UserId> = messages.iter().map(|message| &message.sender).collect();
        replica.view(first.conversation, &senders).map(Self::new)
    }

    /// Returns the delivery status of `message`, not counting its sender.
    pub fn status_of(&self, message: &Message) -> DeliveryStatus {
        self.status_at(message.seq, &message.sender)
    }

    /// Like [`Self::status_of`], for the message of `sender` at `seq`, which may have expired.
    pub fn status_at(&self, seq: Seq, sender: &UserId) -> DeliveryStatus {
        let Some((view, watermarks)) = &self.0 else { return DeliveryStatus::default() };
        if view.head.is_channel() {
            return DeliveryStatus { delivered: false, read: false, counts: Some((0, 0)) };
        }
        let is_group = matches!(view.head.kind, ConversationKind::Group { .. });
        DeliveryStatus {
            delivered: seq <= watermarks.delivered(sender),
            read: watermarks.is_read(seq, sender),
            counts: is_group.then(|| view.receipt_counts(seq, sender)),
        }
    }
}
