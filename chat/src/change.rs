//! The change log of a conversation: edits, deletions, reactions, renames, role and membership
//! changes, and retention settings.
//!
//! Changes are numbered 1, 2, 3 … per conversation, independently of messages. They use no seq and
//! do not affect the hash chain: a message keeps its seq and chain value permanently, and its
//! [`MessagePatch`] holds its current state. Replaying all changes in order always reproduces the
//! patches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::custom::CustomData;
use crate::digest::Digest;
use crate::id::{DeviceId, MessageId, UserId};
use crate::message::{Body, Message};
use crate::number::{ChangeNumber, Seq, Timestamp};
use crate::slot::ConversationId;
use crate::state::{Retention, Role};

/// One entry of a conversation's change log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The conversation it belongs to.
    pub conversation: ConversationId,
    /// Its position in the change log, starting at 1.
    pub number: ChangeNumber,
    /// The user who made the change.
    pub by: UserId,
    /// When it was accepted; never earlier than the previous change or message.
    pub at: Timestamp,
    /// The conversation's last seq when the change was accepted.
    pub after: Seq,
    /// What changed.
    pub kind: ChangeKind,
}

/// The kind and payload of a [`Change`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    /// A message was edited.
    Edited {
        /// The edited message.
        seq: Seq,
        /// The text after the edit; `None` if the message has since been deleted or has expired.
        text: Option<String>,
        /// The other fields that the edit replaced.
        metadata: MetadataEdit,
    },
    /// A message was deleted for all members.
    Deleted {
        /// The deleted message.
        seq: Seq,
    },
    /// A user reacted to a message.
    Reacted {
        /// The message reacted to.
        seq: Seq,
        /// The reaction, or an empty string if the user removed their reaction.
        ///
        /// When a stored change is read, this field is also empty if the reaction has since been
        /// replaced or removed, or if the message is gone.
        reaction: String,
    },
    /// The group was renamed.
    Renamed {
        /// The new name.
        name: String,
    },
    /// A member's role changed.
    RoleSet {
        /// The affected member.
        member: UserId,
        /// The new role.
        role: Role,
    },
    /// Users were added to the group.
    Added {
        /// The users who were not already members.
        members: BTreeSet<UserId>,
    },
    /// A member was removed from the group, or left it.
    Removed {
        /// The former member.
        member: UserId,
        /// The member who was promoted to owner because no owner remained.
        promoted: Option<UserId>,
    },
    /// The retention period changed.
    RetentionSet {
        /// The new period; `None` keeps messages forever.
        retention: Option<Retention>,
    },
    /// The group's permissions, tags or avatar changed. Clients read the group again.
    Updated,
    /// A message was pinned or unpinned. A message is also unpinned when it is deleted or expires,
    /// but no `Pinned` change is recorded in that case.
    Pinned {
        /// The message.
        seq: Seq,
        /// Whether it is now pinned.
        pinned: bool,
    },
}

impl ChangeKind {
    /// Returns the seq of the affected message, if the change concerns a message.
    pub fn seq(&self) -> Option<Seq> {
        match self {
            Self::Edited { seq, .. }
            | Self::Deleted { seq }
            | Self::Reacted { seq, .. }
            | Self::Pinned { seq, .. } => Some(*seq),
            Self::Renamed { .. }
            | Self::RoleSet { .. }
            | Self::Added { .. }
            | Self::Removed { .. }
            | Self::RetentionSet { .. }
            | Self::Updated => None,
        }
    }

    /// Returns whether the change alters a message's text, that is, is an edit or a deletion.
    pub fn alters_text(&self) -> bool {
        matches!(self, Self::Edited { .. } | Self::Deleted { .. })
    }

    /// Drops the content of an edit when its message is deleted or expires.
    pub fn erase(&mut self) {
        if let Self::Edited { text, metadata, .. } = self {
            (*text, *metadata) = Default::default();
        }
    }
}

/// The accumulated edits, deletion and reactions of one message, stored beside the original.
///
/// `text` and `metadata` are stored in separate rows. A patch that is returned to a reader includes
/// them. A patch that is prefetched for a command that does not need them, such as a reaction,
/// omits them even if [`Self::is_edited`] is true.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagePatch {
    /// The current text, if an edit has replaced it and the message is not deleted.
    pub text: Option<String>,
    /// The fields other than the text that edits have replaced: the custom data and the mentions.
    pub metadata: MetadataEdit,
    /// The change numbers of its edits, ascending.
    pub edits: Vec<ChangeNumber>,
    /// The total length of the content of the message's edits. It is 0 once the message is deleted.
    pub edit_bytes: u64,
    /// Time of the last edit; 0 if there was none.
    pub edited_at: Timestamp,
    /// The change that deleted the message, if any.
    pub deleted: Option<ChangeNumber>,
    /// The current reaction of each user.
    pub reactions: BTreeMap<UserId, Reaction>,
    /// The number of replies in the thread that this message starts, counting only those that still
    /// have content. The shard derives this count from the messages, not from the change log.
    pub replies: u64,
}

/// One user's reaction to a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reaction {
    /// The reaction itself. Never empty.
    pub text: String,
    /// The change that set it.
    pub change: ChangeNumber,
}

impl MessagePatch {
    /// Returns whether the message has been edited and is not deleted.
    pub fn is_edited(&self) -> bool {
        self.text.is_some() || (!self.edits.is_empty() && self.deleted.is_none())
    }

    /// Returns the reaction that `change` set, or `None` if the user who made the change has since
    /// replaced or removed that reaction.
    pub fn reaction_set_by(&self, change: &Change) -> Option<&str> {
        let current = self.reactions.get(&change.by)?;
        (current.change == change.number).then_some(current.text.as_str())
    }

    /// Applies the edits to `body`, which must be the body as it was originally sent.
    pub fn apply_to(&self, body: &mut Body) {
        let MetadataEdit { custom, mentions } = self.metadata.clone();
        body.text = self.text.clone().unwrap_or_else(|| std::mem::take(&mut body.text));
        body.custom = custom.unwrap_or_else(|| body.custom.take());
        body.mentions = mentions.unwrap_or_else(|| std::mem::take(&mut body.mentions));
    }

    /// Returns the change numbers of the message's edits, its deletion and its current reactions.
    pub fn change_numbers(&self) -> BTreeSet<ChangeNumber> {
        let reactions = self.reactions.values().map(|reaction| reaction.change);
        self.edits.iter().copied().chain(self.deleted).chain(reactions).collect()
    }

    /// Returns the payload size in bytes: the edited text plus each reaction and its user id.
    pub fn byte_len(&self) -> usize {
        let reactions = self.reactions.iter();
        let reactions: usize =
            reactions.map(|(user, reaction)| user.as_str().len() + reaction.text.len()).sum();
        self.text.as_ref().map_or(0, String::len) + self.metadata.byte_len() + reactions
    }
}

/// A request to edit, delete, pin or react to one message. A client-chosen id makes retries idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeMessage {
    /// The requesting user.
    pub by: UserId,
    /// The requesting device.
    pub device: DeviceId,
    /// The client-chosen id used for deduplication.
    pub change_id: MessageId,
    /// The seq of the target message.
    pub seq: Seq,
    /// The operation to perform.
    pub op: MessageOp,
}

/// An operation on an existing message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageOp {
    /// Replaces some of the content.
    Edit(MessageEdit),
    /// Deletes the message for all members.
    Delete,
    /// Sets the user's reaction; an empty string removes it.
    React(String),
    /// Pins the message for all members, or with `false` unpins it.
    Pin(bool),
}

impl MessageOp {
    /// Returns the edit that replaces only the text.
    pub fn edit(text: impl Into<String>) -> Self {
        Self::Edit(MessageEdit { text: Some(text.into()), ..MessageEdit::default() })
    }

    pub(crate) fn metadata(&self) -> Option<&MetadataEdit> {
        match self {
            Self::Edit(edit) => Some(&edit.metadata),
            Self::Delete | Self::React(_) | Self::Pin(_) => None,
        }
    }
}

/// What an edit replaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageEdit {
    /// The new text; `None` keeps the current one.
    pub text: Option<String>,
    /// The other fields.
    pub metadata: MetadataEdit,
}

impl MessageEdit {
    /// Returns the size of the new content in bytes.
    pub fn byte_len(&self) -> usize {
        self.text.as_ref().map_or(0, String::len) + self.metadata.byte_len()
    }
}

/// New values for the editable fields besides the text. `None` keeps a field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataEdit {
    /// The application's data; `Some(None)` removes it.
    #[serde(with = "nested_option")]
    pub custom: Option<Option<CustomData>>,
    /// The mentioned users. A stored edit lists only the users who were members when the edit was
    /// accepted.
    pub mentions: Option<BTreeSet<UserId>>,
}

/// Wraps the inner option in a tuple. Self-describing formats would otherwise encode both `None`
/// and `Some(None)` as null.
mod nested_option {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<T: Serialize, S: Serializer>(
        value: &Option<T>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        value.as_ref().map(|inner| (inner,)).serialize(to)
    }

    pub(super) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<T>, D::Error> {
        Ok(Option::<(T,)>::deserialize(from)?.map(|(inner,)| inner))
    }
}

impl MetadataEdit {
    /// Returns whether the edit leaves all of these fields unchanged.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the size of the new values in bytes.
    pub fn byte_len(&self) -> usize {
        let custom = self.custom.iter().flatten().map(CustomData::as_str);
        custom.chain(self.mentions.iter().flatten().map(UserId::as_str)).map(str::len).sum()
    }
}

/// The deduplication record of an accepted change, keyed by device and change id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeDedupRecord {
    /// The number assigned to the change.
    pub number: ChangeNumber,
    /// When it was accepted.
    pub at: Timestamp,
    /// The digest of the target seq and the operation.
    pub digest: Digest,
    /// For an edit: the digest of its text, salted with the salt of the edited message.
    pub text_digest: Option<Digest>,
}

/// A stored message together with its patch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageWithPatch {
    /// The message as stored.
    pub message: Arc<Message>,
    /// Its edits, deletion and reactions.
    pub patch: MessagePatch,
}

/// The rows to write for an accepted change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeWriteSet {
    /// The new change log entry.
    pub change: Arc<Change>,
    /// The deduplication record to store under the device and change id, if the change has an id.
    pub dedup: Option<ChangeDedupRecord>,
    /// The target message's new patch, if the change is an edit, a deletion or a reaction.
    pub patch: Option<MessagePatch>,
    /// For an edit: whether the text is the same as before the edit. If so, the text must not be
    /// stored again.
    pub keeps_text: bool,
    /// For a deletion: the message without its content, which replaces the stored row.
    pub erased_message: Option<Arc<Message>>,
    /// For a deletion: earlier edits whose text must be dropped with [`ChangeKind::erase`].
    pub erased_edits: Vec<ChangeNumber>,
}
