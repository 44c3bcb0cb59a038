//! The delivery status of a message: whether the other members of its conversation have received
//! and read it.

/// The delivery status of a message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DeliveryStatus {
    /// Whether the message was delivered to a device of every other member.
    pub delivered: bool,
    /// Whether every other member has read the message.
    pub read: bool,
    /// In a group, how many other members have received it and how many have read it.
    pub counts: Option<(u64, u64)>,
}
