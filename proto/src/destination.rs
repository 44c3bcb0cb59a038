//! The destination of a message as the client protocols name it: a user or a group.

use chat::{ConversationKind, ListTarget, UserId};

/// The user or group that a message is addressed to. It is the same for every viewer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination<'a> {
    /// In a direct conversation, the user who is not the sender.
    Receiver(&'a str),
    /// In a group conversation, the group.
    Group(&'a str),
}

impl<'a> Destination<'a> {
    /// Returns the destination of a message from `sender` in a conversation of the given kind.
    pub fn for_sender(kind: &'a ConversationKind, sender: &UserId) -> Destination<'a> {
        match kind {
            ConversationKind::Direct { low, high } if sender == low => {
                Destination::Receiver(high.as_str())
            }
            ConversationKind::Direct { low, .. } => Destination::Receiver(low.as_str()),
            ConversationKind::Group { group, .. } => Destination::Group(group.as_str()),
        }
    }
}

impl<'a> From<&'a ListTarget> for Destination<'a> {
    fn from(to: &'a ListTarget) -> Destination<'a> {
        match to {
            ListTarget::Peer(peer) => Destination::Receiver(peer.as_str()),
            ListTarget::Group(group) => Destination::Group(group.as_str()),
        }
    }
}
