//! Encoding of conversation rows: the head (metadata and latest sequence number), retention index,
//! MLS group info, members, and each device's sender state and delivered and read
//! positions (cursor).

use bytes::Bytes;
use chat::{
    ChangeNumber, ChannelHead, ChannelMember, ConversationHead, ConversationKind, Cursor,
    EncryptionState, Epoch, Fingerprint, HistoryVisibility, Member, MemberHistory, Message,
    OrderNumber, Retention, SenderState, Seq, Timestamp, UserProgress, UserUnreadable,
};
use prost::Message as _;
use serde::{Deserialize, Serialize};

use crate::unreadable::{unreadable_from_wire, unreadable_to_wire};
use crate::{DecodeError, change, convert, rows, wire};

/// Encodes a conversation's head. The head is written for every log entry of the conversation, so
/// it is encoded by hand to avoid copies.
pub fn encode_head(head: &ConversationHead) -> Bytes {
    let mut out = Vec::with_capacity(128);
    match &head.kind {
        ConversationKind::Direct { low, high } => wire::nested(&mut out, 1, |out| {
            wire::string(out, 1, low.as_str());
            wire::string(out, 2, high.as_str());
        }),
        ConversationKind::Group { group, name, history } => wire::nested(&mut out, 2, |out| {
            wire::string(out, 1, group.as_str());
            wire::string(out, 2, name);
            wire::boolean(out, 3, *history == HistoryVisibility::All);
        }),
    }
    wire::uint64(&mut out, 3, head.last_seq.0);
    wire::uint64(&mut out, 4, head.last_at.0);
    wire::bytes(&mut out, 5, &head.chain.0);
    wire::uint64(&mut out, 6, head.created_at.0);
    wire::uint64(&mut out, 10, head.last_change.0);
    wire::uint64(&mut out, 11, head.last_change_at.0);
    wire::uint64(&mut out, 20, change::retention_to_wire(head.retention));
    wire::uint64(&mut out, 21, head.expired.0);
    for span in &head.retention_spans {
        wire::nested(&mut out, 22, |out| {
            wire::uint64(out, 1, span.after.0);
            if let Some(up_to) = span.up_to {
                wire::uint64_always(out, 2, up_to.0);
            }
            wire::uint64(out, 3, span.retention.0);
        });
    }
    if let Some(encryption) = &head.encryption {
        wire::nested(&mut out, 30, |out| {
            wire::uint64(out, 1, encryption.epoch.0);
            wire::uint64(out, 2, encryption.oldest.0);
            wire::uint64(out, 3, encryption.removal.0);
        });
    }
    if let Some(channel) = &head.channel {
        wire::nested(&mut out, 40, |out| {
            wire::uint64(out, 1, channel.member_count);
            wire::uint64(out, 2, channel.membership_epoch.0);
            wire::boolean(out, 3, channel.posting == chat::Posting::Members);
        });
    }
    wire::uint64(&mut out, 41, head.imported.0);
    wire::boolean(&mut out, 42, head.has_threads);
    if let Some(permissions) = head.managed {
        wire::nested(&mut out, 43, |out| {
            wire::uint64(out, 1, permissions.member.0.into());
            wire::uint64(out, 2, permissions.admin.0.into());
        });
    }
    head.tags.iter().for_each(|tag| wire::string(&mut out, 44, tag.as_str()));
    head.avatar.iter().for_each(|digest| wire::bytes(&mut out, 45, &digest.0));
    if !head.pins.is_empty() {
        wire::nested(&mut out, 46, |out| {
            head.pins.iter().for_each(|seq| prost::encoding::encode_varint(seq.0, out));
        });
    }
    wire::boolean(&mut out, 80, head.deleted);
    wire::shrink_to_bytes(out)
}

/// Decodes a conversation's head.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_head(bytes: &[u8]) -> Result<ConversationHead, DecodeError> {
    let row = rows::Head::decode(bytes).map_err(DecodeError::for_field("head"))?;
    let kind = match row.kind.ok_or_else(|| DecodeError::missing("head.kind"))? {
        rows::head::Kind::Direct(direct) => ConversationKind::Direct {
            low: convert::user("head.low", &direct.low)?,
            high: convert::user("head.high", &direct.high)?,
        },
        rows::head::Kind::Group(group) => ConversationKind::Group {
            group: convert::group("head.group", &group.group)?,
            name: group.name,
            history: if group.history_all {
                HistoryVisibility::All
            } else {
                HistoryVisibility::SinceJoin
            },
        },
    };
    Ok(ConversationHead {
        kind,
        last_seq: Seq(row.last_seq),
        last_at: Timestamp(row.last_at_ms),
        chain: convert::chain("head.chain", &row.chain)?,
        created_at: Timestamp(row.created_at_ms),
        last_change: ChangeNumber(row.last_change),
        last_change_at: Timestamp(row.last_change_at_ms),
        retention: change::retention_from_wire(row.retention_seconds),
        retention_spans: row
            .retention_spans
            .iter()
            .map(|span| chat::RetentionSpan {
                after: Seq(span.after),
                up_to: span.up_to.map(Seq),
                retention: Retention(span.seconds),
            })
            .collect(),
        expired: Seq(row.expired_up_to),
        deleted: row.deleted,
        imported: Seq(row.imported_up_to),
        has_threads: row.has_threads,
        pins: row.pins.into_iter().map(Seq).collect(),
        managed: row.managed.map(Into::into),
        tags: crate::group_settings::tags_from_wire("head.tags", &row.tags)?,
        avatar: convert::optional_digest("head.avatar_digest", &row.avatar_digest)?,
        encryption: row.encryption.map(|row| EncryptionState {
            epoch: Epoch(row.epoch),
            oldest: Epoch(row.oldest_epoch),
            removal: ChangeNumber(row.last_removal),
        }),
        channel: row.channel.map(|row| ChannelHead {
            member_count: row.member_count,
            membership_epoch: ChangeNumber(row.membership_epoch),
            posting: convert::posting(row.members_post),
        }),
    })
}

/// Encodes an entry of the retention index.
pub fn encode_retention(retention: Retention) -> Bytes {
    rows::Retention { seconds: retention.0 }.encode_to_vec().into()
}

/// Decodes an entry of the retention index.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_retention(bytes: &[u8]) -> Result<Retention, DecodeError> {
    let row = rows::Retention::decode(bytes).map_err(DecodeError::for_field("retention"))?;
    change::retention_from_wire(row.seconds)
        .ok_or_else(|| DecodeError::missing("retention.seconds"))
}

/// The MLS state that a device needs to join an encrypted conversation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupInfo {
    /// The epoch that `info` describes.
    pub epoch: Epoch,
    /// The seq of the handshake that produced this group info.
    pub seq: Seq,
    /// The MLS `GroupInfo`, including the ratchet tree.
    #[serde(with = "serde_bytes_field")]
    pub info: Bytes,
}

/// Serializes a [`Bytes`] field as a `Vec<u8>`.
mod serde_bytes_field {
    use bytes::Bytes;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        <&[u8]>::deserialize(from).map(Bytes::copy_from_slice)
    }
}

impl GroupInfo {
    /// Extracts the group info from a handshake. Returns `None` for any other message.
    pub fn from_message(message: &Message) -> Option<GroupInfo> {
        let sealed = message.body.encrypted.as_ref()?;
        let info = Bytes::copy_from_slice(&sealed.handshake()?.group_info);
        Some(GroupInfo { epoch: sealed.epoch.next(), seq: message.seq, info })
    }
}

/// Encodes a conversation's MLS group info.
pub fn encode_group_info(group: &GroupInfo) -> Bytes {
    let epoch = group.epoch.0;
    let seq = group.seq.0;
    let info = group.info.clone();
    rows::GroupInfo { epoch, seq, info }.encode_to_vec().into()
}

/// Decodes a conversation's MLS group info.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_group_info(bytes: &[u8]) -> Result<GroupInfo, DecodeError> {
    let row = rows::GroupInfo::decode(bytes).map_err(DecodeError::for_field("group_info"))?;
    Ok(GroupInfo { epoch: Epoch(row.epoch), seq: Seq(row.seq), info: row.info })
}

/// Encodes a conversation member.
pub fn encode_member(member: &Member) -> Bytes {
    encode_member_progress(member, UserProgress::default())
}

/// Encodes a member together with their progress, for a group that [stores
/// receipts](chat::Conversation::stores_receipts).
pub fn encode_member_progress(member: &Member, progress: UserProgress) -> Bytes {
    let row = rows::Member {
        role: change::role_to_wire(member.role),
        joined_at_seq: member.joined_at.0,
        joined_change: member.joined_change.0,
        passive: member.passive,
        cleared_up_to: member.cleared.map(|seq| seq.0),
        marked_unread: member.marked_unread,
        delivered: progress.delivered.0,
        read: progress.read.0,
        public_read: progress.public_read.0,
        background: progress.delivered.0.saturating_sub(progress.foreground.0),
    };
    row.encode_to_vec().into()
}

/// Decodes a conversation member.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_member(bytes: &[u8]) -> Result<Member, DecodeError> {
    decode_member_progress(bytes).map(|(member, _)| member)
}

/// Decodes a member with their progress, which is zero unless the group
/// [stores receipts](chat::Conversation::stores_receipts).
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_member_progress(bytes: &[u8]) -> Result<(Member, UserProgress), DecodeError> {
    let row = rows::Member::decode(bytes).map_err(DecodeError::for_field("member"))?;
    let member = Member {
        role: change::role_from_wire("member.role", row.role)?,
        joined_at: Seq(row.joined_at_seq),
        joined_change: ChangeNumber(row.joined_change),
        passive: row.passive,
        cleared: row.cleared_up_to.map(Seq),
        marked_unread: row.marked_unread,
    };
    let delivered = Seq(row.delivered);
    let read = Seq(row.read);
    let public_read = Seq(row.public_read);
    let foreground = Seq(row.delivered.saturating_sub(row.background));
    Ok((member, UserProgress { delivered, foreground, read, public_read }))
}

/// Encodes a member of a channel.
pub fn encode_channel_member(row: &ChannelMember) -> Bytes {
    encode_member_progress(&row.member, UserProgress { read: row.read, ..UserProgress::default() })
}

/// Decodes a member of a channel.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_channel_member(bytes: &[u8]) -> Result<ChannelMember, DecodeError> {
    let (member, progress) = decode_member_progress(bytes)?;
    Ok(ChannelMember { member, read: progress.read })
}

/// Encodes a device's sender state. It is written for every message, so it is encoded by hand to
/// avoid copies.
pub fn encode_sender_state(sender_state: &SenderState) -> Bytes {
    let mut out = Vec::with_capacity(sender_state.user.as_str().len() + 48);
    wire::string(&mut out, 1, sender_state.user.as_str());
    wire::uint64(&mut out, 2, sender_state.last_order.0);
    wire::uint64(&mut out, 3, sender_state.last_message.0);
    if sender_state.usage != chat::Usage::default() {
        wire::nested(&mut out, 100, |out| {
            wire::uint64(out, 1, sender_state.usage.current.bytes);
            wire::uint64(out, 2, sender_state.usage.current.changed_at.0);
            wire::uint64(out, 3, sender_state.usage.reported);
        });
    }
    wire::shrink_to_bytes(out)
}

/// Decodes a device's sender state.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_sender_state(bytes: &[u8]) -> Result<SenderState, DecodeError> {
    let row = rows::SenderState::decode(bytes).map_err(DecodeError::for_field("sender_state"))?;
    let user = convert::user("sender_state.user", &row.user)?;
    Ok(SenderState {
        user,
        last_order: OrderNumber(row.last_order),
        last_message: Fingerprint(row.last_message),
        usage: super::usage::usage_from_wire(row.usage.unwrap_or_default()),
    })
}

/// Encodes a cursor. It is written for every confirmation, so it is encoded by hand to avoid
/// copies.
pub fn encode_cursor(cursor: &Cursor) -> Bytes {
    let mut out = Vec::with_capacity(cursor.user.as_str().len() + 16);
    wire::string(&mut out, 1, cursor.user.as_str());
    wire::uint64(&mut out, 2, cursor.delivered.0);
    wire::uint64(&mut out, 3, cursor.read.0);
    wire::uint64(&mut out, 10, cursor.changes.0);
    if cursor.public_read != cursor.read {
        wire::uint64_always(&mut out, 11, cursor.public_read.0);
    }
    wire::uint64(&mut out, 73, cursor.delivered.0.saturating_sub(cursor.foreground.0));
    wire::shrink_to_bytes(out)
}

/// Decodes a cursor.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_cursor(bytes: &[u8]) -> Result<Cursor, DecodeError> {
    let row = rows::Cursor::decode(bytes).map_err(DecodeError::for_field("cursor"))?;
    let user = convert::user("cursor.user", &row.user)?;
    Ok(Cursor {
        user,
        delivered: Seq(row.delivered),
        foreground: Seq(row.delivered.saturating_sub(row.background)),
        read: Seq(row.read),
        public_read: Seq(row.public_read.unwrap_or(row.read)),
        changes: ChangeNumber(row.changes),
    })
}

/// Encodes a conversation's record of one user. It holds the progress of the user's signed-out
/// devices, and the ranges of messages that the user could not decrypt.
pub fn encode_member_history(ended: &MemberHistory) -> Bytes {
    let row = rows::MemberHistory {
        delivered: ended.progress.delivered.0,
        read: ended.progress.read.0,
        public_read: ended.progress.public_read.0,
        sent: ended.sent,
        sent_up_to: ended.sent_up_to.0,
        user_deleted: ended.user_deleted,
        public_unreadable: unreadable_to_wire(&ended.unreadable.public),
        hidden_unreadable: unreadable_to_wire(&ended.unreadable.hidden),
        background: ended.progress.delivered.0.saturating_sub(ended.progress.foreground.0),
    };
    row.encode_to_vec().into()
}

/// Decodes a user's record in a conversation.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_member_history(bytes: &[u8]) -> Result<MemberHistory, DecodeError> {
    let row =
        rows::MemberHistory::decode(bytes).map_err(DecodeError::for_field("member_history"))?;
    let delivered = Seq(row.delivered);
    let read = Seq(row.read);
    let public_read = Seq(row.public_read);
    let foreground = Seq(row.delivered.saturating_sub(row.background));
    Ok(MemberHistory {
        progress: UserProgress { delivered, foreground, read, public_read },
        sent: row.sent,
        sent_up_to: Seq(row.sent_up_to),
        user_deleted: row.user_deleted,
        unreadable: UserUnreadable {
            public: unreadable_from_wire(&row.public_unreadable)?,
            hidden: unreadable_from_wire(&row.hidden_unreadable)?,
        },
    })
}
