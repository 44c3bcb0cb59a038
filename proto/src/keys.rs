//! The key layout of the state tables. The row values are encoded by [`crate::row`].
//!
//! A key starts with its **slot** (two bytes, big-endian), so a shard can be split by changing slot
//! ownership without moving data. One kind byte follows, then the ids of the row in an
//! order-preserving encoding. Each kind of key is one entry of the table in this file:
//!
//! ```text
//! Member, member, decode_member = [0x10 (id: ConversationId) 0x01 (user: &UserId)];
//! ```
//!
//! This defines [`Key::Member`], the builder [`member`] and the optional decoder [`decode_member`],
//! and adds the key to [`parse`]. The brackets list what follows the slot: literal bytes, and
//! fields in parentheses.
//!
//! - A constant before the brackets is the slot. Without one, the first field is the row's
//!   **owner** (a conversation, user or asset), and the key is in the owner's slot.
//! - Numbers are big-endian.
//! - The first two bytes of a 16-byte conversation id are its slot, so only the other 14 are
//!   written for an owner.
//! - User ids and message ids contain no zero byte, so a zero byte terminates them. A string at the
//!   end of a key has no terminator, unless it is the owner.

mod encoding;
mod macros;
pub(crate) mod migration;
mod ranges;
pub mod storage;

use bytes::Bytes;
use chat::{
    AssetId, BackupEntryId, ChangeNumber, ConversationId, DeviceId, ListIndex, ListVersion,
    MessageId, MessageIdHash, PushAddress, PushId, REPORTS_SLOT, Seq, Tag, Timestamp, UserId,
    WEBHOOK_SLOT,
};
use cluster_config::GroupId;

use crate::DecodeError;
use encoding::{Field, KeyBuilder, Layout};
use macros::{decoder, keys, optional, owned};
pub use migration::activity_range;
pub use ranges::*;

/// The prefix of rows that belong to no slot. It sorts after all slots.
const RESERVED: u16 = 0xFFFF;

const _: () = assert!(
    chat::SLOTS == cluster_config::SLOTS,
    "chat and cluster-config must agree on the slot count"
);
const _: () = assert!(chat::SLOTS < RESERVED, "the reserved prefix must sort after all slots");

keys! {
    // The state of a conversation, which is loaded as a whole (`conversation_range`).

    /// A conversation's head, the part of its state that every message updates.
    Head, head, decode_head = [0x10 (id: ConversationId) 0x00];
    /// A member of a conversation.
    Member, member, decode_member = [0x10 (id: ConversationId) 0x01 (user: &UserId)];
    /// A device's sender state, which tracks the last message that it sent to the conversation.
    SenderState, sender_state, decode_sender_state = [0x10 (id: ConversationId) 0x02 (device: DeviceId)];
    /// A device's delivery and read position.
    Cursor, cursor, decode_cursor = [0x10 (id: ConversationId) 0x03 (device: DeviceId)];
    /// The blocks between the two users of a direct conversation.
    Blocks, blocks = [0x10 (id: ConversationId) 0x04];
    /// How far the members of a large group have received and read its messages.
    Receipts, receipts = [0x10 (id: ConversationId) 0x05];
    /// The members whose conversation list entries must be woken (marked as out of date) when the
    /// conversation next changes.
    ///
    /// Channels do not have this row. If another conversation lacks it, all members count as dormant.
    DormantMembers, dormant_members = [0x10 (id: ConversationId) 0x0a];
    /// What a conversation keeps about a user's ended (signed-out) devices.
    MemberHistory, member_history, decode_member_history = [0x10 (id: ConversationId) 0x07 (user: &UserId)];
    /// The bytes that a user stores in a conversation.
    Usage, usage = [0x10 (id: ConversationId) 0x09 (user: &UserId)];

    // The subkind is the byte after the conversation id. Rows with a subkind of 0x80 or above are
    // not loaded with the conversation. Their keys still directly follow those of the
    // conversation's state, so a snapshot can install a channel's members together with its head.

    /// A member of a channel.
    ChannelMember, channel_member, decode_channel_member =
        [0x10 (id: ConversationId) 0x80 (user: &UserId)];
    /// A user's storage usage and sender states in a channel. This row holds them when they are not
    /// part of the state that is loaded with the channel.
    ChannelAuthor, channel_author = [0x10 (id: ConversationId) 0x81 (user: &UserId)];

    /// Marks a conversation that has changed without waking its members' conversation list entries;
    /// see [`crate::migration::Activity`].
    Activity, activity, decode_activity = [0x14 (id: ConversationId)];

    // Messages.

    /// The 32-byte value of a conversation's hash chain just after its last expired message.
    ChainCheckpoint, chain_checkpoint = [0x18 (id: ConversationId)];
    /// A message that has not expired.
    Message, message, decode_message = [0x20 (id: ConversationId) (seq: Seq)];
    /// A block of the unread index, by its number.
    UnreadBlock, unread_block, decode_unread_block = [0x28 (id: ConversationId) (number: u64)];
    /// Maps a device's message id to the message's seq. This deduplicates retried sends, however
    /// late the retry arrives.
    MessageRef, message_ref, decode_message_ref =
        [0x30 (id: ConversationId) (message: MessageIdHash) (device: DeviceId)];
    /// An empty row which records that a message refers to an asset. The row exists until the
    /// message is deleted or expires.
    Attachment, attachment, decode_attachment =
        [0x38 (id: ConversationId) (asset: AssetId) (seq: Seq)];

    // The state of a user, which is loaded and cached as a whole, except for the entries of the
    // conversation list and their indexes (`user_state_ranges`).

    /// A user's account. A group with the same name as the user would be stored in the same slot.
    User, user, decode_user = [0x40 (user: &UserId) 0x00];
    /// A device's name and session.
    Device, device, decode_device = [0x40 (user: &UserId) 0x01 (device: DeviceId)];
    /// An entry of a user's conversation list.
    ListEntry, list_entry, decode_list_entry = [0x40 (user: &UserId) 0x02 (id: ConversationId)];
    /// An empty row that puts an entry of a user's conversation list into one of that list's
    /// indexes.
    ListIndex, list_index, decode_list_index =
        [0x40 (user: &UserId) 0x03 (index: ListIndex) (at: Timestamp) (id: ConversationId)];
    /// An empty row whose key records the version of the conversation list at which an entry was
    /// last changed or removed.
    ListChange, list_change, decode_list_change =
        [0x40 (user: &UserId) 0x04 (version: ListVersion) (id: ConversationId)];
    /// An empty row which records that a device has not yet confirmed everything in a conversation.
    /// It is used for conversations whose entry in the user's conversation list has a summary.
    DeviceBacklog, device_backlog, decode_device_backlog =
        [0x40 (user: &UserId) 0x05 (device: DeviceId) (id: ConversationId)];
    /// An empty row that puts an entry of a user's conversation list into that list's index for one
    /// tag.
    ListTag, list_tag, decode_list_tag =
        [0x40 (user: &UserId) 0x06 (tag: &Tag) (at: Timestamp) (id: ConversationId)];
    /// The version and the totals of a user's conversation list.
    ListHead, list_head = [0x40 (user: &UserId) 0x0f];
    /// A user's settings.
    Settings, settings, decode_settings = [0x40 (user: &UserId) 0x10];
    /// A push registration.
    PushRegistration, push_registration, decode_push_registration =
        [0x40 (user: &UserId) 0x18 (push: PushId)];
    /// A push notification of a registration.
    PushNotification, push_notification, decode_push_notification =
        [0x40 (user: &UserId) 0x19 (push: PushId) (number: u64)];
    /// The seq in a conversation up to which notifications have been created for a push
    /// registration.
    PushMark, push_mark, decode_push_mark =
        [0x40 (user: &UserId) 0x1a (push: PushId) (id: ConversationId)];
    /// A dead letter of a push registration: a notification that used up its attempts or its time.
    DeadLetter, dead_letter, decode_dead_letter =
        [0x40 (user: &UserId) 0x1b (push: PushId) (number: u64)];
    /// An entry of a user's block list. `user` owns the list, and `other` is the user that the
    /// entry is about.
    BlockListEntry, block_list_entry = [0x40 (user: &UserId) 0x20 (other: &UserId)];

    // Changes to messages.

    /// A change.
    Change, change, decode_change = [0x50 (id: ConversationId) 0x00 (number: ChangeNumber)];
    /// The edits, deletion and reactions of a message.
    MessagePatch, patch, decode_patch = [0x50 (id: ConversationId) 0x01 (seq: Seq)];
    /// The current value of an edited field. Its key sorts directly after the rest of the message's
    /// patch.
    EditedField, edited_field = [0x50 (id: ConversationId) 0x01 (seq: Seq) (field: EditableField)];
    /// Maps a device's change id to the change's number. This deduplicates retried changes, however
    /// late the retry arrives.
    ChangeRef, change_ref, decode_change_ref =
        [0x50 (id: ConversationId) 0x02 (change: &MessageId) (device: DeviceId)];

    /// An empty row which records that a message is in the thread of `root`. The row exists until
    /// the message is deleted or expires.
    Reply, reply, decode_reply = [0x50 (id: ConversationId) 0x03 (root: Seq) (seq: Seq)];

    // Assets and storage accounting.

    /// An asset's record.
    Asset, asset, decode_asset = [0x60 0x00 (asset: AssetId)];
    /// A user's total storage usage.
    StorageUsage, storage_usage, decode_storage_usage = [0x60 0x01 (user: &UserId) 0x00];
    /// One asset's charge against a user's storage quota.
    StorageCharge, storage_charge, decode_storage_charge =
        [0x60 0x01 (user: &UserId) 0x01 (asset: AssetId)];

    // Indexes, and other rows that are stored apart from the state of their conversation or user.

    /// An entry of the index of users who have push registrations.
    PushUser, push_user, decode_push_user = [0x70 (user: &UserId)];
    /// The claim on a device's push address. It names the push registration that currently holds
    /// the address.
    PushClaim, push_claim, decode_push_claim = [0x71 (address: PushAddress)];
    /// A conversation's retention period. These rows also serve as an index: one short scan of a
    /// slot finds the few conversations whose messages expire.
    Retention, retention, decode_retention = [0x80 (id: ConversationId)];
    /// The MLS group info, which a device needs to join an encrypted conversation.
    ///
    /// It is not part of the conversation's state, because that state is loaded for every message.
    /// It is not stored with the messages either, because they can expire.
    GroupInfo, group_info, decode_group_info = [0x90 (id: ConversationId)];
    /// A conversation's grant epoch, which invalidates asset grants from earlier epochs. The row
    /// can exist before the conversation does. It is read only for messages with attachments.
    GrantEpoch, grant_epoch, decode_grant_epoch = [0xa0 (id: ConversationId)];
    /// Reserves a user or group id, and records the spelling with which it was claimed. The key is
    /// the id's lowercase form, so one claim covers the id in every letter case.
    NameClaim, name_claim, decode_name_claim = [0xa8 (lowercase: &UserId)];
    /// A user's avatar: the bytes of the image, without further encoding.
    Avatar, avatar = [0xb4 (user: &UserId)];
    /// The application's custom data for a group. It has its own row, because the head is rewritten
    /// for every message.
    GroupCustom, group_custom, decode_group_custom = [0xb8 (id: ConversationId)];
    /// An entry of the index that lists all undeleted groups by id. Its value is the group's
    /// origin, which says who chose the id.
    GroupName, group_name, decode_group_name = [0xb9 (group: &UserId)];
    /// An entry of the index that finds a slot's groups by tag. Its value is empty.
    GroupTag, group_tag, decode_group_tag = [0xba (entry: &TaggedGroup)];
    /// A group's avatar: the bytes of the image, without further encoding.
    GroupAvatar, group_avatar = [0xbb (id: ConversationId)];
    /// All webhooks of the event feed.
    Webhooks, webhooks = WEBHOOK_SLOT [0xc0];
    /// A user's departure from a group.
    Departure, departure = [0xc8 (id: ConversationId) (user: &UserId)];
    /// An entry of the index of a group's banned users. Its value is empty.
    Ban, ban = [0xc9 (id: ConversationId) (user: &UserId)];
    /// An inviter's revoked invitations to a group.
    RevokedInvitations, revoked_invitations = [0xca (id: ConversationId) (inviter: &UserId)];
    /// A report.
    Report, report = REPORTS_SLOT [0xcb (number: u64)];
    /// A user's open reports.
    OpenReports, open_reports = REPORTS_SLOT [0xcc (reporter: &UserId)];
    /// The number of the latest report.
    LastReport, last_report = REPORTS_SLOT [0xcd];
    /// Marks a conversation that a user has been in, but that is not in their conversation list. It
    /// was removed from the list, or never fit into it. The row's value is empty.
    ///
    /// When a device is signed out or a user is deleted, the cleanup uses these rows to find such
    /// conversations. There is no limit on the number of these rows.
    FormerListEntry, former_list_entry, decode_former_list_entry = [0xd0 (user: &UserId) (id: ConversationId)];
    /// An entry of the index of users with pending cleanup. Its value is empty.
    PendingCleanup, pending_cleanup, decode_pending_cleanup = [0xd1 (user: &UserId)];
    /// The last [`Key::Usage`] that a conversation reported to the user's shard.
    UsageReport, usage_report = [0xd8 (user: &UserId) (id: ConversationId)];
    /// The state of a user's key backup.
    KeyBackup, key_backup = [0xe8 (user: &UserId) 0x00];
    /// The data of an entry of a user's key backup. The key includes the backup's generation. There
    /// is no limit on the number of these rows.
    KeyBackupEntry, key_backup_entry =
        [0xe8 (user: &UserId) 0x01 (generation: u64) (entry: &BackupEntryId)];

    // Rows that belong to no slot.

    /// How much of a Raft group's log is applied to the tables.
    Applied, applied, decode_applied = RESERVED [0x01 (group: GroupId)];
    /// An update that a shard still has to send to another shard, numbered in order of creation.
    Outbox, outbox, decode_outbox = RESERVED [0x02 (group: GroupId) (number: u64)];
    /// A staged row of an incoming snapshot, with the key that it will be installed under.
    Staging, staging = RESERVED [0x03 (group: GroupId) (key: &[u8])];
    /// Marks a snapshot as completely staged. If the installation is interrupted after this row is
    /// written, it is resumed and completed instead of being discarded.
    Installing, installing, decode_installing = RESERVED [0x04 (group: GroupId)];
    /// The cluster config, the first row of the metadata group (group 0).
    ClusterConfig, cluster_config = RESERVED [0x05];
    /// This node's scrub progress. It is the only row that belongs to no Raft group.
    Scrub, scrub = RESERVED [0x06];
    /// An audit record. It belongs to the metadata group (group 0).
    Audit, audit, decode_audit = RESERVED [0x07 (id: AuditId)];
    /// The events that one log entry added to the shard's event feed. The key has the number of the
    /// last of these events.
    Feed, feed, decode_feed = RESERVED [0x08 (group: GroupId) (number: u64)];
}

/// Decodes a staging key into its group and the row's final key, without copying the latter.
///
/// # Errors
/// If `key` is not a staging key.
pub fn decode_staging(key: &[u8]) -> Result<(GroupId, &[u8]), DecodeError> {
    let layout = Kind::Staging.layout();
    let [group, final_key] = layout.split(key).ok_or_else(|| layout.mismatch())?;
    Ok((layout.decode::<GroupId>(group)?, final_key.bytes))
}

/// A group and one of its tags, as part of a key. The key is in the group's slot. Within that slot,
/// these keys sort by tag, and then by group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaggedGroup {
    /// The tag.
    pub tag: Tag,
    /// The group's id.
    pub group: UserId,
}

impl TaggedGroup {
    fn slot(&self) -> u16 {
        self.group.slot()
    }

    fn parse(bytes: &[u8]) -> Result<Self, Box<dyn std::error::Error>> {
        let (tag, group) = str::from_utf8(bytes)?.split_once('\0').ok_or("the tag has no end")?;
        Ok(Self { tag: Tag::parse(tag)?, group: UserId::parse(group)? })
    }
}

/// A field of a message that an edit can replace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EditableField {
    /// The text.
    Text = 0,
    /// The application's data.
    Custom = 1,
    /// The mentioned users.
    Mentions = 2,
}

impl EditableField {
    /// All fields, in the order of their keys.
    pub const ALL: [Self; 3] = [Self::Text, Self::Custom, Self::Mentions];
}

/// Identifies an audit record. Records are ordered by time, then by their place in the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuditId {
    /// The time of the log entry, in Unix milliseconds.
    pub at_ms: u64,
    /// The index of the entry in the metadata group's log.
    pub index: u64,
    /// The position of the command in the entry.
    pub command: u32,
}

impl AuditId {
    /// Returns the lowest id at the time `at_ms`.
    pub fn first_at(at_ms: u64) -> Self {
        Self { at_ms, ..Self::default() }
    }
}

#[cfg(test)]
mod tests;
