//! Encoding of the rows behind conversation lists and unread counts (decision 0096).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chat::{
    ChangeNumber, ConversationId, ConversationListEntry, EntrySummary, ListHead, ListStart,
    ListVersion, Seq, Timestamp, Unread, UnreadBlock, UnreadTotal, UnsolicitedCount, UserHash,
    UserId, WakeId,
};
use prost::Message as _;

use crate::{DecodeError, convert, keys, rows};

/// Returns all rows of a list entry with their keys: the entry's own row, and the empty rows that
/// index it.
pub fn list_entry_rows(
    user: &UserId,
    id: ConversationId,
    entry: &ConversationListEntry,
) -> BTreeMap<Bytes, Bytes> {
    let at = entry.last_activity();
    let indexed = entry.indexes().map(|index| keys::list_index(user, index, at, id));
    let tagged = entry.indexed_tags().map(|tag| keys::list_tag(user, tag, at, id));
    let backlogs = entry.behind.iter().map(|device| keys::device_backlog(user, *device, id));
    let change =
        (entry.version > ListVersion(0)).then(|| keys::list_change(user, entry.version, id));
    let empty = indexed.chain(tagged).chain(backlogs).chain(change).map(|key| (key, Bytes::new()));
    empty.chain([(keys::list_entry(user, id), encode_list_entry(entry))]).collect()
}

/// Encodes an entry of a user's conversation list. Store it with [`list_entry_rows`].
pub fn encode_list_entry(entry: &ConversationListEntry) -> Bytes {
    let (adder, is_channel) = crate::adder::to_fields(entry.adder);
    let (peer, group) = convert::list_target_fields(&entry.to);
    let starts = entry.device_starts.iter();
    let starts = starts.map(|(version, seq)| rows::VersionStart { version: version.0, seq: seq.0 });
    let row = rows::ConversationListEntry {
        peer,
        group,
        linked_at_ms: entry.at.0,
        joined: entry.joined.0,
        muted: entry.muted,
        mentions_only: entry.mentions_only,
        pinned: entry.pinned,
        archived: entry.archived,
        version: entry.version.0,
        summary: entry.summary.map(Into::into),
        tags: crate::group_settings::tags_to_wire(&entry.tags),
        behind: entry.behind.iter().map(|device| device.0).collect(),
        device_starts: starts.collect(),
        notified: entry.notified.0,
        is_woken: entry.is_woken,
        last_wake: entry.last_wake.0,
        adder,
        is_channel,
    };
    row.encode_to_vec().into()
}

/// Decodes an entry of a user's conversation list.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_list_entry(bytes: &[u8]) -> Result<ConversationListEntry, DecodeError> {
    let row =
        rows::ConversationListEntry::decode(bytes).map_err(DecodeError::for_field("list_entry"))?;
    let behind = row.behind.iter().map(|device| convert::device("list_entry.behind", *device));
    let starts = row.device_starts.iter().map(|it| (ListVersion(it.version), Seq(it.seq)));
    Ok(ConversationListEntry {
        to: convert::list_target("list_entry.to", &row.peer, &row.group)?,
        at: Timestamp(row.linked_at_ms),
        joined: ChangeNumber(row.joined),
        muted: row.muted,
        mentions_only: row.mentions_only,
        pinned: row.pinned,
        archived: row.archived,
        version: ListVersion(row.version),
        summary: row.summary.map(Into::into),
        tags: crate::group_settings::tags_from_wire("list_entry.tags", &row.tags)?,
        behind: behind.collect::<Result<_, _>>()?,
        device_starts: starts.collect(),
        notified: Seq(row.notified),
        is_woken: row.is_woken,
        last_wake: WakeId(row.last_wake),
        adder: crate::adder::from_fields("list_entry.adder", &row.adder, row.is_channel)?,
    })
}

impl From<EntrySummary> for rows::EntrySummary {
    fn from(summary: EntrySummary) -> Self {
        Self {
            round: summary.round,
            position_sum: summary.position_sum,
            last_at_ms: summary.last_at.0,
            last_seq: summary.last_seq.0,
            delivered: summary.delivered.0,
            unseen: summary.unseen.0,
            unread: summary.unread.count,
            unread_capped: summary.unread.is_capped,
            marked_unread: summary.unread.is_marked,
            mentions: summary.mentions,
            encrypted: summary.encrypted,
            has_just_joined: summary.has_just_joined,
            is_unlisted: summary.is_unlisted,
        }
    }
}

impl From<rows::EntrySummary> for EntrySummary {
    fn from(row: rows::EntrySummary) -> Self {
        Self {
            round: row.round,
            position_sum: row.position_sum,
            last_at: Timestamp(row.last_at_ms),
            last_seq: Seq(row.last_seq),
            delivered: Seq(row.delivered),
            unseen: Seq(row.unseen),
            unread: Unread {
                count: row.unread,
                is_capped: row.unread_capped,
                is_marked: row.marked_unread,
            },
            mentions: row.mentions,
            encrypted: row.encrypted,
            has_just_joined: row.has_just_joined,
            is_unlisted: row.is_unlisted,
        }
    }
}

/// Encodes the head of a user's conversation list.
pub fn encode_list_head(head: &ListHead) -> Bytes {
    let count = |(user, groups): (&UserHash, &u64)| rows::AdderCount {
        user: convert::user_hash_bytes(Some(*user)),
        groups: *groups,
    };
    let row = rows::ListHead {
        version: head.version.0,
        unread_messages: head.unread.messages,
        unread_conversations: head.unread.conversations,
        capped_conversations: head.unread.capped,
        confirms_changes: head.confirms_changes.iter().map(|device| device.0).collect(),
        unsolicited_until_ms: head.unsolicited.until.0,
        unsolicited_groups: head.unsolicited.groups,
        unsolicited_direct: head.unsolicited.direct,
        frequent_adders: head.frequent_adders.iter().map(count).collect(),
    };
    row.encode_to_vec().into()
}

/// Decodes the head of a user's conversation list.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_list_head(bytes: &[u8]) -> Result<ListHead, DecodeError> {
    let row = rows::ListHead::decode(bytes).map_err(DecodeError::for_field("list_head"))?;
    let devices = row.confirms_changes.iter();
    let devices = devices.map(|device| convert::device("list_head.confirms_changes", *device));
    let count = |count: &rows::AdderCount| {
        let field = "list_head.frequent_adders";
        let user = convert::user_hash(field, &count.user)?;
        Ok((user.ok_or_else(|| DecodeError::missing(field))?, count.groups))
    };
    Ok(ListHead {
        frequent_adders: row
            .frequent_adders
            .iter()
            .map(count)
            .collect::<Result<_, DecodeError>>()?,
        version: ListVersion(row.version),
        unread: UnreadTotal {
            messages: row.unread_messages,
            conversations: row.unread_conversations,
            capped: row.capped_conversations,
        },
        confirms_changes: devices.collect::<Result<_, _>>()?,
        unsolicited: UnsolicitedCount {
            until: Timestamp(row.unsolicited_until_ms),
            groups: row.unsolicited_groups,
            direct: row.unsolicited_direct,
        },
    })
}

pub(crate) fn list_start_to_wire(start: &ListStart) -> rows::ListStart {
    let slots = start.deferred_slots.iter();
    let slots = slots.map(|it| rows::SlotRange { from: it.start.into(), end: it.end.into() });
    rows::ListStart { is_only_device: start.is_only_device, deferred_slots: slots.collect() }
}

pub(crate) fn list_start_from_wire(start: &rows::ListStart) -> Result<ListStart, DecodeError> {
    let slots = start.deferred_slots.iter();
    let slots = slots.map(|it| convert::slots("list_start.deferred_slots", it.from, it.end));
    let deferred_slots = slots.collect::<Result<_, _>>()?;
    Ok(ListStart { is_only_device: start.is_only_device, deferred_slots })
}

/// Encodes the set of a conversation's members whose list entries for that conversation may be
/// dormant.
pub fn encode_dormant_members(members: &BTreeSet<UserHash>) -> Bytes {
    let hashes = members.iter().flat_map(|member| member.to_bytes()).collect();
    rows::DormantMembers { hashes }.encode_to_vec().into()
}

/// Decodes the members of a conversation whose list entries may be dormant.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_dormant_members(bytes: &[u8]) -> Result<BTreeSet<UserHash>, DecodeError> {
    let field = "dormant_members";
    let row = rows::DormantMembers::decode(bytes).map_err(DecodeError::for_field(field))?;
    let (hashes, []) = row.hashes.as_chunks() else {
        return Err(DecodeError::new(field, "it ends within a hash"));
    };
    Ok(hashes.iter().copied().map(UserHash::from_bytes).collect())
}

/// Encodes a block of the unread index. Returns `None` for an empty one, which has no row.
pub fn encode_unread_block(block: UnreadBlock) -> Option<Bytes> {
    block.into_bytes().map(Bytes::from)
}

/// Decodes a block of the unread index.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_unread_block(bytes: &[u8]) -> Result<UnreadBlock, DecodeError> {
    let block = UnreadBlock::from_bytes(bytes);
    block.ok_or_else(|| DecodeError::new("unread_block", "it ends within an item"))
}
