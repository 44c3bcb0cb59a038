//! Conversions of conversation changes between `chat` types and protobuf. Rows, frames and commands
//! share these protobuf messages.

use std::collections::BTreeSet;

use bytes::Bytes;
use chat::{
    Change, ChangeKind, ChangeNumber, ConversationId, Message, MessagePatch, MetadataEdit,
    Reaction, Retention, Role, Seq, Timestamp, UserId,
};

use crate::frames::change_kind::Kind as Wire;
use crate::{DecodeError, convert, frames};

/// Returns the wire value of a role.
pub(crate) fn role_to_wire(role: Role) -> u32 {
    match role {
        Role::Member => 1,
        Role::Admin => 2,
        Role::Owner => 3,
    }
}

pub(crate) fn role_from_wire(field: &'static str, number: u32) -> Result<Role, DecodeError> {
    match number {
        1 => Ok(Role::Member),
        2 => Ok(Role::Admin),
        3 => Ok(Role::Owner),
        other => Err(DecodeError::new(field, format!("unknown role {other}"))),
    }
}

/// Returns the retention period in seconds, or 0 if messages never expire.
pub(crate) fn retention_to_wire(retention: Option<Retention>) -> u64 {
    retention.map_or(0, |retention| retention.0)
}

pub(crate) fn retention_from_wire(seconds: u64) -> Option<Retention> {
    (seconds > 0).then_some(Retention(seconds))
}

pub(crate) fn metadata_to_wire(edit: &MetadataEdit) -> Option<frames::MetadataEdit> {
    (!edit.is_empty()).then(|| frames::MetadataEdit {
        custom: edit.custom.as_ref().map(|new| convert::custom_text(new.as_ref()).to_owned()),
        sets_mentions: edit.mentions.is_some(),
        mentions: edit.mentions.iter().flatten().map(UserId::to_string).collect(),
    })
}

pub(crate) fn metadata_from_wire(
    field: &'static str,
    wire: Option<frames::MetadataEdit>,
) -> Result<MetadataEdit, DecodeError> {
    let frames::MetadataEdit { custom, sets_mentions, mentions } = wire.unwrap_or_default();
    let mentions = mentions.iter().map(|name| convert::user(field, name));
    Ok(MetadataEdit {
        custom: custom.map(|text| convert::custom_field(field, &text)).transpose()?,
        mentions: sets_mentions.then(|| mentions.collect()).transpose()?,
    })
}

impl From<&ChangeKind> for frames::ChangeKind {
    fn from(kind: &ChangeKind) -> frames::ChangeKind {
        let name = |user: &UserId| user.as_str().to_owned();
        let kind = match kind {
            ChangeKind::Edited { seq, text, metadata } => {
                let metadata = metadata_to_wire(metadata);
                Wire::Edited(frames::Edited { seq: seq.0, text: text.clone(), metadata })
            }
            ChangeKind::Deleted { seq } => Wire::Deleted(seq.0),
            ChangeKind::Reacted { seq, reaction } => {
                Wire::Reacted(frames::Reacted { seq: seq.0, reaction: reaction.clone() })
            }
            ChangeKind::Renamed { name } => Wire::Renamed(name.clone()),
            ChangeKind::RoleSet { member, role } => {
                Wire::RoleSet(frames::RoleSet { member: name(member), role: role_to_wire(*role) })
            }
            ChangeKind::Added { members } => {
                Wire::Added(frames::Added { members: members.iter().map(name).collect() })
            }
            ChangeKind::RetentionSet { retention } => {
                Wire::RetentionSet(frames::RetentionSet { seconds: retention_to_wire(*retention) })
            }
            ChangeKind::Pinned { seq, pinned } => {
                Wire::Pinned(frames::Pinned { seq: seq.0, pinned: *pinned })
            }
            ChangeKind::Updated => Wire::Updated(frames::GroupUpdated {}),
            ChangeKind::Removed { member, promoted } => Wire::Removed(frames::Removed {
                member: name(member),
                promoted: promoted.as_ref().map(name).unwrap_or_default(),
            }),
        };
        frames::ChangeKind { kind: Some(kind) }
    }
}

pub(crate) fn kind(
    field: &'static str,
    kind: Option<frames::ChangeKind>,
) -> Result<ChangeKind, DecodeError> {
    let kind = kind.and_then(|kind| kind.kind).ok_or_else(|| DecodeError::missing(field))?;
    Ok(match kind {
        Wire::Edited(edited) => ChangeKind::Edited {
            seq: Seq(edited.seq),
            text: edited.text,
            metadata: metadata_from_wire(field, edited.metadata)?,
        },
        Wire::Deleted(seq) => ChangeKind::Deleted { seq: Seq(seq) },
        Wire::Reacted(reacted) => {
            ChangeKind::Reacted { seq: Seq(reacted.seq), reaction: reacted.reaction }
        }
        Wire::Renamed(name) => ChangeKind::Renamed { name },
        Wire::RoleSet(set) => ChangeKind::RoleSet {
            member: convert::user(field, &set.member)?,
            role: role_from_wire(field, set.role)?,
        },
        Wire::Added(added) => ChangeKind::Added {
            members: added
                .members
                .iter()
                .map(|name| convert::user(field, name))
                .collect::<Result<BTreeSet<_>, _>>()?,
        },
        Wire::RetentionSet(set) => {
            ChangeKind::RetentionSet { retention: retention_from_wire(set.seconds) }
        }
        Wire::Pinned(pin) => ChangeKind::Pinned { seq: Seq(pin.seq), pinned: pin.pinned },
        Wire::Updated(_) => ChangeKind::Updated,
        Wire::Removed(removed) => ChangeKind::Removed {
            member: convert::user(field, &removed.member)?,
            promoted: match removed.promoted.as_str() {
                "" => None,
                promoted => Some(convert::user(field, promoted)?),
            },
        },
    })
}

impl From<&Change> for frames::Change {
    fn from(change: &Change) -> frames::Change {
        frames::Change {
            conversation: convert::conversation_bytes(change.conversation),
            number: change.number.0,
            by: change.by.as_str().to_owned(),
            at_ms: change.at.0,
            after: change.after.0,
            kind: Some(frames::ChangeKind::from(&change.kind)),
        }
    }
}

impl TryFrom<frames::Change> for Change {
    type Error = DecodeError;

    fn try_from(change: frames::Change) -> Result<Change, DecodeError> {
        Ok(Change {
            conversation: conversation("change.conversation", &change.conversation)?,
            number: ChangeNumber(change.number),
            by: convert::user("change.by", &change.by)?,
            at: Timestamp(change.at_ms),
            after: Seq(change.after),
            kind: kind("change.kind", change.kind)?,
        })
    }
}

fn conversation(field: &'static str, bytes: &Bytes) -> Result<ConversationId, DecodeError> {
    convert::conversation(field, bytes)
}

/// Converts the reactions of a patch, sorted by user.
pub(crate) fn reactions_to_wire(patch: &MessagePatch) -> Vec<frames::Reaction> {
    let reaction = |(user, reaction): (&UserId, &Reaction)| frames::Reaction {
        user: user.as_str().to_owned(),
        text: reaction.text.clone(),
        change: reaction.change.0,
    };
    patch.reactions.iter().map(reaction).collect()
}

impl frames::MessageState {
    /// Builds the edit, deletion and reaction state of `message` from its patch.
    pub fn from_patch(message: &Message, patch: &MessagePatch) -> frames::MessageState {
        let body_changed = patch.is_edited() || message.erased.is_some();
        frames::MessageState {
            edited_at_ms: patch.edited_at.0,
            edits: u32::try_from(patch.edits.len()).expect("the number of edits is bounded"),
            deleted: patch.deleted.is_some(),
            reactions: reactions_to_wire(patch),
            replies: patch.replies,
            digest: if body_changed {
                Bytes::copy_from_slice(&message.digest().0)
            } else {
                Bytes::new()
            },
        }
    }
}
