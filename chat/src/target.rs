//! Defines the parts of a stored message that are needed to decide whether a change to that message
//! (an edit, deletion, reaction or pin) is accepted.
//!
//! A change is a few bytes, while its target message may be hundreds of KiB. To avoid reading the
//! whole message, a caller may prefetch only the parts that
//! [`missing_target_part`](crate::missing_target_part) asks for (decision 0088).

use std::collections::BTreeSet;

use crate::change::MessagePatch;
use crate::digest::Salt;
use crate::id::UserId;
use crate::limits::REACTIONS_MAX;
use crate::message::Message;
use crate::number::ChangeNumber;

/// The fields of a message that are needed to check an edit, deletion, reaction or pin. These
/// fields stay the same until the message is erased.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageHeader {
    pub(crate) sender: UserId,
    pub(crate) is_system: bool,
    /// Whether it is an MLS handshake, which is never deleted.
    pub is_handshake: bool,
    /// The message's salt, or `None` once the content is erased.
    pub(crate) salt: Option<Salt>,
    /// The size of the body, as [`Body::byte_len`](crate::Body::byte_len) counts it.
    pub body_bytes: usize,
}

impl From<&Message> for MessageHeader {
    fn from(message: &Message) -> Self {
        Self {
            sender: message.sender.clone(),
            is_system: message.body.system,
            is_handshake: message.body.handshake().is_some(),
            salt: message.erased.is_none().then_some(message.body.salt),
            body_bytes: message.body.byte_len(),
        }
    }
}

/// The fields of a [`MessagePatch`] that are needed to check a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PatchSummary {
    pub(crate) deleted: Option<ChangeNumber>,
    pub(crate) edit_count: usize,
    /// The users who have reacted, if the message has reached the limit on reactions. Only these
    /// users can then set a reaction. `None` while the message is below the limit.
    pub only_reactors: Option<BTreeSet<UserId>>,
}

impl From<&MessagePatch> for PatchSummary {
    fn from(patch: &MessagePatch) -> Self {
        let is_full = patch.reactions.len() >= REACTIONS_MAX;
        Self {
            deleted: patch.deleted,
            edit_count: patch.edits.len(),
            only_reactors: is_full.then(|| patch.reactions.keys().cloned().collect()),
        }
    }
}

/// The part of a change's target message that must be fetched next, before the change can be
/// applied. Each variant names a field of [`PrefetchedRows`](crate::PrefetchedRows).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetPart {
    /// [`PrefetchedRows::target_header`](crate::PrefetchedRows::target_header).
    Header,
    /// [`PrefetchedRows::target_summary`](crate::PrefetchedRows::target_summary).
    Summary,
    /// [`PrefetchedRows::target_patch`](crate::PrefetchedRows::target_patch). It is needed for a reaction that will be accepted.
    Patch,
    /// [`PrefetchedRows::target`](crate::PrefetchedRows::target), which is the whole message. It is needed for an edit or a
    /// deletion that will be accepted.
    Whole,
}
