//! Computes the delivery status of messages: whether they were delivered and read and, in groups,
//! by how many members.

use chat::{Conversation, ConversationKind, Message, ReceiptFloors};
use proto::spec_json::DeliveryStatus;

/// Computes delivery statuses from one read of a conversation's cursors.
pub(crate) struct DeliveryStatuses(Option<(Conversation, ReceiptFloors)>);

impl DeliveryStatuses {
    /// With `None`, every message counts as undelivered.
    pub(crate) fn new(conversation: Option<Conversation>) -> Self {
        Self(conversation.map(|conversation| {
            let floors = conversation.floors();
            (conversation, floors)
        }))
    }

    /// Returns the delivery status of `message`, not counting its sender.
    pub(crate) fn status_of(&self, message: &Message) -> DeliveryStatus {
        let Some((conversation, floors)) = &self.0 else { return DeliveryStatus::default() };
        let sender = &message.sender;
        let count_others =
            |users: Vec<&chat::UserId>| users.iter().filter(|user| **user != sender).count() as u64;
        let is_group = matches!(conversation.head.kind, ConversationKind::Group { .. });
        DeliveryStatus {
            delivered: message.seq <= floors.delivered(sender),
            read: message.seq <= floors.read(sender),
            counts: is_group.then(|| {
                let delivered = count_others(conversation.delivered_to(message.seq));
                (delivered, count_others(conversation.read_by(message.seq)))
            }),
        }
    }
}
