//! Ranges of keys, for scans and range deletions.

use std::ops::Range;

use bytes::Bytes;
use chat::{
    AssetId, ChangeNumber, ConversationId, DeviceId, ListIndex, MessageIdHash, Seq, UserId,
};
use cluster_config::GroupId;

use super::encoding::KeyBuilder;
use super::macros::prefix_ranges;
use super::{Kind, RESERVED, attachment, change, list_head, message, patch};

prefix_ranges! {
    /// Returns the key range of a conversation's members, sorted by user id.
    member_range = Member(conversation: ConversationId);
    /// Returns the key range of a conversation's sender states, sorted by device.
    sender_state_range = SenderState(conversation: ConversationId);
    /// Returns the key range of a conversation's cursors, sorted by device.
    cursor_range = Cursor(conversation: ConversationId);
    /// Returns the key range of all messages of a conversation.
    all_messages_range = Message(conversation: ConversationId);
    /// Returns the key range of one message id in a conversation. It has a row for each device that
    /// used the id.
    message_ref_range = MessageRef(conversation: ConversationId, id: MessageIdHash);
    /// Returns the key range of a user's devices, sorted by id.
    device_range = Device(user: &UserId);
    /// Returns the key range of a user's conversation list, sorted by conversation.
    list_entry_range = ListEntry(user: &UserId);
    /// Returns the key range of one index of a user's list, least recently active first.
    list_index_range = ListIndex(user: &UserId, index: ListIndex);
    /// Returns the key range of the entries of a user's list that have a tag, least recently active first.
    list_tag_range = ListTag(user: &UserId, tag: &chat::Tag);
    /// Returns the key range of the rows that record when each entry of a user's conversation list
    /// last changed, oldest change first.
    list_change_range = ListChange(user: &UserId);
    /// Returns the key range of a device's backlog rows, sorted by conversation. Each row marks a
    /// conversation in which the device has not yet confirmed everything.
    device_backlog_range = DeviceBacklog(user: &UserId, device: DeviceId);
    /// Returns the key range of a user's block list, sorted by user id.
    block_list_range = BlockListEntry(user: &UserId);
    /// Returns the key range of a user's former conversations, sorted by conversation.
    former_list_entry_range = FormerListEntry(user: &UserId);
    /// Returns the key range of the applied states of all groups.
    applied_range = Applied();
    /// Returns the key range of a group's outbox, oldest item first.
    outbox_range = Outbox(group: GroupId);
    /// Returns the key range of a group's staged rows, sorted by their final keys.
    staging_range = Staging(group: GroupId);
    /// Returns the key range of all audit records.
    audit_range = Audit();
    /// Returns the key range of a group's feed, oldest row first.
    feed_range = Feed(group: GroupId);
}

/// Returns the key range of a conversation's state: its head, members, sender states, cursors and
/// blocks. Messages, their ids and the rows of a channel's members are not included.
pub fn conversation_range(conversation: ConversationId) -> Range<Bytes> {
    let start = KeyBuilder::new(Kind::Head).field_without_suffix(conversation).finish();
    start..KeyBuilder::new(Kind::ChannelMember).field(conversation).finish()
}

/// Returns the first key after this conversation's state rows. The states of later conversations
/// sort at or after it.
pub fn after_conversation(conversation: ConversationId) -> Bytes {
    KeyBuilder::new(Kind::Head).field_without_suffix(conversation).prefix_range().end
}

/// Returns the key range of a channel's members that sort after `after`.
pub fn channel_member_range(channel: ConversationId, after: Option<&UserId>) -> Range<Bytes> {
    KeyBuilder::new(Kind::ChannelMember).field(channel).range_after(after)
}

/// Returns the key range of a group's banned users that sort after `after`.
pub fn ban_range(group: ConversationId, after: Option<&UserId>) -> Range<Bytes> {
    KeyBuilder::new(Kind::Ban).field(group).range_after(after)
}

/// Returns the key range of the reports with a number above `after`.
pub fn report_range(after: u64) -> Range<Bytes> {
    KeyBuilder::new(Kind::Report).range_after(Some(after))
}

/// Returns the key range of a conversation's messages `from..to`.
pub fn message_range(conversation: ConversationId, from: Seq, to: Seq) -> Range<Bytes> {
    message(conversation, from)..message(conversation, to)
}

/// Returns the key range of the messages that refer to `asset`, starting at seq `from`.
pub fn attachment_range(conversation: ConversationId, asset: AssetId, from: Seq) -> Range<Bytes> {
    attachment(conversation, asset, from)..attachment(conversation, asset, Seq(u64::MAX))
}

/// Returns the key range of a conversation's changes `from..to`.
pub fn change_range(
    conversation: ConversationId,
    from: ChangeNumber,
    to: ChangeNumber,
) -> Range<Bytes> {
    change(conversation, from)..change(conversation, to)
}

/// Returns the key range of the patches of a conversation's messages `from..to`.
pub fn patch_range(conversation: ConversationId, from: Seq, to: Seq) -> Range<Bytes> {
    patch(conversation, from)..patch(conversation, to)
}

/// Returns the key range of a user's rows: account, devices, conversation list, settings and push
/// registrations.
pub fn user_range(user: &UserId) -> Range<Bytes> {
    KeyBuilder::new(Kind::User).field_without_suffix(user).prefix_range()
}

/// Returns the two parts of [`user_range`] that lie before and after the conversation list's
/// entries and their indexes. Those rows are left out because their number is unbounded.
pub fn user_state_ranges(user: &UserId) -> [Range<Bytes>; 2] {
    let all = user_range(user);
    [all.start..list_entry_range(user).start, list_head(user)..all.end]
}

/// Returns the key range of the rows of those users in `slot` whose id is `from` or sorts after it.
/// The first row in the range is an account.
pub fn users_from(slot: u16, from: &str) -> Range<Bytes> {
    let users = || KeyBuilder::new(Kind::User).in_slot(slot);
    users().bytes(from.as_bytes()).finish()..users().prefix_range().end
}

/// Returns the key range in the index of group names that covers the groups in `slot` whose id is
/// `from` or sorts after it.
pub fn groups_from(slot: u16, from: &str) -> Range<Bytes> {
    let groups = || KeyBuilder::new(Kind::GroupName).in_slot(slot);
    groups().bytes(from.as_bytes()).finish()..groups().prefix_range().end
}

/// Like [`groups_from`], in the index of the groups that have `tag`.
pub fn tagged_groups_from(slot: u16, tag: &chat::Tag, from: &str) -> Range<Bytes> {
    let groups =
        || KeyBuilder::new(Kind::GroupTag).in_slot(slot).bytes(tag.as_str().as_bytes()).bytes(&[0]);
    groups().bytes(from.as_bytes()).finish()..groups().prefix_range().end
}

/// Returns the key range of a user's push registrations with their notifications, marks and dead
/// letters.
pub fn push_range(user: &UserId) -> Range<Bytes> {
    let start = KeyBuilder::new(Kind::PushRegistration).field(user).finish();
    start..KeyBuilder::new(Kind::DeadLetter).field(user).prefix_range().end
}

/// Returns the key range of the entries in one generation of a user's key backup whose ids start
/// with `prefix`, sorted by id.
pub fn key_backup_entry_range(user: &UserId, generation: u64, prefix: &str) -> Range<Bytes> {
    let entries = KeyBuilder::new(Kind::KeyBackupEntry).field(user).field(generation);
    entries.bytes(prefix.as_bytes()).prefix_range()
}

/// Returns the key range of all entries in the given generations of a user's key backup.
pub fn key_backup_generation_range(user: &UserId, generations: Range<u64>) -> Range<Bytes> {
    let entries = || KeyBuilder::new(Kind::KeyBackupEntry).field(user);
    entries().field(generations.start).finish()..entries().field(generations.end).finish()
}

/// Returns the key range of the state of all conversations in a slot: each head followed by its
/// members, sender states and cursors.
pub fn conversation_states_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::new(Kind::Head).in_slot(slot).prefix_range()
}

/// Returns the key range of all assets in a slot, sorted by id.
pub fn asset_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::new(Kind::Asset).in_slot(slot).prefix_range()
}

/// Returns the key range of the usage totals and charges of all users in a slot.
pub fn storage_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::new(Kind::StorageUsage).in_slot(slot).prefix_range()
}

/// Returns the key range of the users in a slot who have push registrations, sorted by id.
pub fn push_user_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::new(Kind::PushUser).in_slot(slot).prefix_range()
}

/// Returns the key range of a slot's claims on push addresses.
pub fn push_claim_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::new(Kind::PushClaim).in_slot(slot).prefix_range()
}

/// Returns the key range of a slot's retention index.
pub fn retention_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::new(Kind::Retention).in_slot(slot).prefix_range()
}

/// Returns the key range of a slot's index of pending cleanups.
pub fn pending_cleanup_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::new(Kind::PendingCleanup).in_slot(slot).prefix_range()
}

/// Returns the key range of all rows in the slots `from..to`. It never includes the reserved
/// prefix.
///
/// # Panics
/// If `from > to` or `to` exceeds [`chat::SLOTS`].
pub fn slot_range(from: u16, to: u16) -> Range<Bytes> {
    assert!(from <= to && to <= chat::SLOTS, "invalid slot range {from}..{to}");
    let bound = |slot: u16| Bytes::copy_from_slice(&slot.to_be_bytes());
    bound(from)..bound(to)
}

/// Returns the key range of the rows that belong to no slot: applied states, outboxes, staged
/// snapshots, the cluster config and node-local rows.
pub fn reserved_range() -> Range<Bytes> {
    let start = RESERVED.to_be_bytes();
    // The kind byte after the reserved prefix is never 0xFF, so every key sorts below this bound.
    Bytes::copy_from_slice(&start)..Bytes::from_static(&[0xFF; 16])
}

/// Returns the smallest key that sorts after every key starting with `prefix`. An empty or all-0xFF
/// prefix has no such key; 16 bytes of 0xFF, which sort after every real key, are returned instead.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xFF {
            end.push(last + 1);
            return Bytes::from(end);
        }
    }
    Bytes::from_static(&[0xFF; 16])
}
