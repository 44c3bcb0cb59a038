//! Parses a key of any kind, for tools that scan a whole table.

use chat::{AssetId, ChangeNumber, ConversationId, DeviceId, MessageId, PushId, Seq, UserId};
use cluster_config::GroupId;

use super::encoding::{
    ACCOUNT, APPLIED, ASSET, ASSETS, ATTACHMENT, BLOCK_LIST, BLOCKS, CHANGE, CHANGE_REF, CHANGES,
    CHARGE, CLUSTER_CONFIG, CURSOR, DEAD_LETTER, DEPARTURE, DEVICE, FENCE, FORMER_LINK, GROUP_INFO,
    HEAD, INSTALLING, KeyReader, LAST_REPORT, LINK, MEMBER, MESSAGE, MESSAGE_REF, NAME_CLAIM,
    OUTBOX, OVERLAY, PENDING_CLEANUP, PRODUCER, PUSH_MARK, PUSH_NOTIFICATION, PUSH_REGISTRATION,
    PUSH_USER, RESERVED, RETENTION, SCRUB, SETTINGS, STAGING, STATE, STORAGE, USAGE, USER,
    USER_RECORD,
};
use super::encoding::{CHANNEL_MEMBER, CHANNEL_USAGE, FEED, WEBHOOKS};
use super::moderation;
use super::usage::{CONVERSATION_USAGE, USAGE_REPORT, decode_usage, decode_usage_report};
use crate::DecodeError;

/// A parsed key: the kind of row and its ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Key {
    /// A conversation's head.
    Head(ConversationId),
    /// A member of a conversation.
    Member(ConversationId, UserId),
    /// A member of a channel.
    ChannelMember(ConversationId, UserId),
    /// The bytes that an ordinary member stores in a channel.
    ChannelUsage(ConversationId, UserId),
    /// A device's producer state.
    Producer(ConversationId, DeviceId),
    /// A device's cursor.
    Cursor(ConversationId, DeviceId),
    /// The receipt summary of a large group.
    Receipts(ConversationId),
    /// A user's record in a conversation.
    UserRecord(ConversationId, UserId),
    /// A conversation that a user was in.
    FormerLink(UserId, ConversationId),
    /// An entry of the index of users with pending cleanup.
    PendingCleanup(UserId),
    /// The blocks between the two users of a direct conversation.
    Blocks(ConversationId),
    /// The entry for the second user in the block list of the first.
    BlockListEntry(UserId, UserId),
    /// A user's departure from a group.
    Departure(ConversationId, UserId),
    /// An entry of the index of a group's banned users.
    Ban(ConversationId, UserId),
    /// An inviter's revoked invitations to a group.
    RevokedInvitations(ConversationId, UserId),
    /// A report.
    Report(u64),
    /// A user's open reports.
    OpenReports(UserId),
    /// The number of the latest report.
    LastReport,
    /// A message.
    Message(ConversationId, Seq),
    /// An entry of the message id index.
    MessageRef(ConversationId, MessageId, DeviceId),
    /// An entry of the attachment index: a message refers to an asset.
    Attachment(ConversationId, AssetId, Seq),
    /// An account.
    User(UserId),
    /// A user's device.
    Device(UserId, DeviceId),
    /// A conversation in a user's list.
    Link(UserId, ConversationId),
    /// A user's settings.
    Settings(UserId),
    /// A user's avatar.
    Avatar(UserId),
    /// A change.
    Change(ConversationId, ChangeNumber),
    /// A message's overlay.
    Overlay(ConversationId, Seq),
    /// An entry of the change id index.
    ChangeRef(ConversationId, MessageId, DeviceId),
    /// An asset.
    Asset(AssetId),
    /// A user's total storage usage.
    StorageUsage(UserId),
    /// One asset's charge against a user's storage quota.
    StorageCharge(UserId, AssetId),
    /// The bytes that a user stores in a conversation.
    Usage(ConversationId, UserId),
    /// A conversation's last report of those bytes to the user's shard.
    UsageReport(UserId, ConversationId),
    /// An entry of the index of users who have push registrations.
    PushUser(UserId),
    /// A push registration.
    PushRegistration(UserId, PushId),
    /// A push notification of a registration.
    PushNotification(UserId, PushId, u64),
    /// The seq up to which a registration has notifications for a conversation.
    PushMark(UserId, PushId, ConversationId),
    /// A registration's dead letter.
    DeadLetter(UserId, PushId, u64),
    /// An entry of the index of conversations that have a retention period.
    Retention(ConversationId),
    /// The MLS group info of an encrypted conversation.
    GroupInfo(ConversationId),
    /// The application's data of a group.
    GroupCustom(ConversationId),
    /// A conversation's fence, which rules out older asset grants.
    Fence(ConversationId),
    /// The claim on all spellings of this lowercase user or group id.
    NameClaim(UserId),
    /// Applied state of a Raft group.
    Applied(GroupId),
    /// An item of a Raft group's outbox.
    Outbox(GroupId, u64),
    /// A row of a Raft group's event feed, with the number of its last event.
    Feed(GroupId, u64),
    /// The webhooks of the event feed.
    Webhooks,
    /// A staged snapshot row, with the key that it will be installed under.
    Staging(GroupId, Vec<u8>),
    /// The marker that a Raft group's snapshot is completely staged.
    Installing(GroupId),
    /// The cluster configuration.
    ClusterConfig,
    /// This node's scrub progress.
    Scrub,
    /// An audit record.
    Audit(super::AuditId),
    /// The state of a user's key backup.
    KeyBackup(UserId),
    /// An entry of a user's key backup, with its generation.
    KeyBackupEntry(UserId, u64, chat::BackupEntryId),
}

/// Parses a key of any kind.
///
/// # Errors
/// If the kind is unknown or the key is malformed.
pub fn parse(key: &[u8]) -> Result<Key, DecodeError> {
    let mut reader = KeyReader::new(key, "key");
    let slot = reader.u16()?;
    let [kind] = reader.array()?;
    match (slot, kind) {
        (RESERVED, APPLIED) => super::decode_applied(key).map(Key::Applied),
        (RESERVED, OUTBOX) => {
            super::decode_outbox(key).map(|(group, number)| Key::Outbox(group, number))
        }
        (RESERVED, FEED) => super::decode_feed(key).map(|(group, last)| Key::Feed(group, last)),
        (chat::WEBHOOK_SLOT, WEBHOOKS) => reader.finish(Key::Webhooks),
        (RESERVED, STAGING) => {
            super::decode_staging(key).map(|(group, key)| Key::Staging(group, key.to_vec()))
        }
        (RESERVED, INSTALLING) => super::decode_installing(key).map(Key::Installing),
        (RESERVED, CLUSTER_CONFIG) => reader.finish(Key::ClusterConfig),
        (RESERVED, SCRUB) => reader.finish(Key::Scrub),
        (RESERVED, super::encoding::AUDIT) => super::decode_audit(key).map(Key::Audit),
        (RESERVED, _) => Err(reader.error("unknown kind")),
        (_, STATE) => parse_state(key),
        (_, MESSAGE) => super::decode_message(key).map(|(id, seq)| Key::Message(id, seq)),
        (_, MESSAGE_REF) => super::decode_message_ref(key)
            .map(|(id, message, device)| Key::MessageRef(id, message, device)),
        (_, ATTACHMENT) => {
            super::decode_attachment(key).map(|(id, asset, seq)| Key::Attachment(id, asset, seq))
        }
        (_, DEPARTURE..=LAST_REPORT) => moderation::parse(key, kind),
        (_, USER) => parse_user(key),
        (_, super::encoding::KEY_BACKUP) => super::key_backup::parse(key),
        (_, CHANGES) => parse_changes(key),
        (_, ASSETS) => parse_assets(key),
        (_, USAGE_REPORT) => decode_usage_report(key).map(|(user, id)| Key::UsageReport(user, id)),
        (_, PUSH_USER) => super::decode_push_user(key).map(Key::PushUser),
        (_, FORMER_LINK) => {
            super::decode_former_link(key).map(|(user, id)| Key::FormerLink(user, id))
        }
        (_, PENDING_CLEANUP) => super::decode_pending_cleanup(key).map(Key::PendingCleanup),
        (_, RETENTION) => super::decode_retention(key).map(Key::Retention),
        (_, GROUP_INFO) => super::decode_group_info(key).map(Key::GroupInfo),
        (_, super::encoding::GROUP_CUSTOM) => super::decode_group_custom(key).map(Key::GroupCustom),
        (_, super::encoding::AVATAR) => super::avatar::decode_avatar(key).map(Key::Avatar),
        (_, FENCE) => super::decode_fence(key).map(Key::Fence),
        (_, NAME_CLAIM) => super::decode_name_claim(key).map(Key::NameClaim),
        _ => Err(reader.error("unknown kind")),
    }
}

fn parse_state(key: &[u8]) -> Result<Key, DecodeError> {
    let mut reader = KeyReader::new(key, "key");
    let conversation = reader.conversation(STATE)?;
    match reader.array()? {
        [BLOCKS] => reader.finish(Key::Blocks(conversation)),
        [super::encoding::RECEIPTS] => reader.finish(Key::Receipts(conversation)),
        [HEAD] => super::decode_head(key).map(Key::Head),
        [MEMBER] => super::decode_member(key).map(|(id, user)| Key::Member(id, user)),
        [CHANNEL_MEMBER] => {
            Ok(Key::ChannelMember(conversation, moderation::trailing_user(&mut reader)?))
        }
        [CHANNEL_USAGE] => {
            Ok(Key::ChannelUsage(conversation, moderation::trailing_user(&mut reader)?))
        }
        [USER_RECORD] => super::decode_user_record(key).map(|(id, user)| Key::UserRecord(id, user)),
        [CONVERSATION_USAGE] => decode_usage(key).map(|(id, user)| Key::Usage(id, user)),
        [PRODUCER] => super::decode_producer(key).map(|(id, device)| Key::Producer(id, device)),
        [CURSOR] => super::decode_cursor(key).map(|(id, device)| Key::Cursor(id, device)),
        _ => Err(reader.error("unknown kind")),
    }
}

fn parse_changes(key: &[u8]) -> Result<Key, DecodeError> {
    let mut reader = KeyReader::new(key, "key");
    reader.conversation(CHANGES)?;
    match reader.array()? {
        [CHANGE] => super::decode_change(key).map(|(id, number)| Key::Change(id, number)),
        [OVERLAY] => super::decode_overlay(key).map(|(id, seq)| Key::Overlay(id, seq)),
        [CHANGE_REF] => super::decode_change_ref(key)
            .map(|(id, change, device)| Key::ChangeRef(id, change, device)),
        _ => Err(reader.error("unknown kind")),
    }
}

fn parse_assets(key: &[u8]) -> Result<Key, DecodeError> {
    let mut reader = KeyReader::new(key, "key");
    let _slot = reader.u16()?;
    reader.expect(ASSETS)?;
    match reader.array()? {
        [ASSET] => super::decode_asset(key).map(Key::Asset),
        [STORAGE] => {
            let mut reader = KeyReader::new(key, "key");
            reader.storage_user()?;
            match reader.array()? {
                [USAGE] => super::decode_storage_usage(key).map(Key::StorageUsage),
                [CHARGE] => super::decode_storage_charge(key)
                    .map(|(user, asset)| Key::StorageCharge(user, asset)),
                _ => Err(reader.error("unknown kind")),
            }
        }
        _ => Err(reader.error("unknown kind")),
    }
}

fn parse_user(key: &[u8]) -> Result<Key, DecodeError> {
    let mut reader = KeyReader::new(key, "key");
    let owner = reader.user()?;
    match reader.array()? {
        [BLOCK_LIST] => Ok(Key::BlockListEntry(owner, moderation::trailing_user(&mut reader)?)),
        [ACCOUNT] => super::decode_user(key).map(Key::User),
        [DEVICE] => super::decode_device(key).map(|(user, device)| Key::Device(user, device)),
        [SETTINGS] => super::decode_settings(key).map(Key::Settings),
        [LINK] => super::decode_link(key).map(|(user, id)| Key::Link(user, id)),
        [PUSH_REGISTRATION] => super::decode_push_registration(key)
            .map(|(user, push)| Key::PushRegistration(user, push)),
        [PUSH_NOTIFICATION] => super::decode_push_notification(key)
            .map(|(user, push, number)| Key::PushNotification(user, push, number)),
        [PUSH_MARK] => {
            super::decode_push_mark(key).map(|(user, push, id)| Key::PushMark(user, push, id))
        }
        [DEAD_LETTER] => super::decode_dead_letter(key)
            .map(|(user, push, number)| Key::DeadLetter(user, push, number)),
        _ => Err(reader.error("unknown kind")),
    }
}
