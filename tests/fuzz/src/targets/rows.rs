//! Fuzz targets for table keys and values, and for backup manifests and chunks.

use std::fmt::Debug;

use bytes::Bytes;
use chat::{ChangeNumber, ConversationId, Seq};
use proto::keys::{self, Key};
use proto::{DecodeError, backup, row};

/// Fuzzes the decoder of a backup manifest or chunk. The first byte selects which one.
pub(super) fn backup(data: &[u8]) {
    let Some((selector, data)) = data.split_first() else { return };
    if selector % 2 == 0 {
        let Ok(manifest) = backup::decode_manifest(data) else { return };
        let round_tripped = backup::decode_manifest(&backup::encode_manifest(&manifest));
        assert_eq!(
            round_tripped.expect("encoder output decodes"),
            manifest,
            "the manifest round-trips"
        );
    } else {
        let Ok(chunk) = backup::decode_chunk(Bytes::copy_from_slice(data)) else { return };
        let round_tripped = backup::decode_chunk(backup::encode_chunk(&chunk));
        assert_eq!(round_tripped.expect("encoder output decodes"), chunk, "the chunk round-trips");
    }
}

pub(super) fn key(data: &[u8]) {
    let Ok(key) = keys::parse(data) else { return };
    let round_tripped = match &key {
        Key::Head(id) => keys::head(*id),
        Key::Member(id, user) => keys::member(*id, user),
        Key::ChannelMember(id, user) => keys::channel_member(*id, user),
        Key::ChannelAuthor(id, user) => keys::channel_author(*id, user),
        Key::SenderState(id, device) => keys::sender_state(*id, *device),
        Key::Cursor(id, device) => keys::cursor(*id, *device),
        Key::MemberHistory(id, user) => keys::member_history(*id, user),
        Key::FormerListEntry(user, id) => keys::former_list_entry(user, *id),
        Key::Activity(id) => keys::activity(*id),
        Key::UnreadBlock(id, number) => keys::unread_block(*id, *number),
        Key::ListHead(user) => keys::list_head(user),
        Key::ListIndex(user, index, at, id) => keys::list_index(user, *index, *at, *id),
        Key::ListChange(user, version, id) => keys::list_change(user, *version, *id),
        Key::DeviceBacklog(user, device, id) => keys::device_backlog(user, *device, *id),
        Key::PendingCleanup(user) => keys::pending_cleanup(user),
        Key::DormantMembers(id) => keys::dormant_members(*id),
        Key::Receipts(id) => keys::receipts(*id),
        Key::Blocks(id) => keys::blocks(*id),
        Key::BlockListEntry(user, other) => keys::block_list_entry(user, other),
        Key::Departure(id, user) => keys::departure(*id, user),
        Key::Ban(id, user) => keys::ban(*id, user),
        Key::RevokedInvitations(id, user) => keys::revoked_invitations(*id, user),
        Key::Report(number) => keys::report(*number),
        Key::OpenReports(user) => keys::open_reports(user),
        Key::LastReport => keys::last_report(),
        Key::Message(id, seq) => keys::message(*id, *seq),
        Key::MessageRef(id, message, device) => keys::message_ref(*id, *message, *device),
        Key::ChainCheckpoint(id) => keys::chain_checkpoint(*id),
        Key::EditedField(id, seq, field) => keys::edited_field(*id, *seq, *field),
        Key::Attachment(id, asset, seq) => keys::attachment(*id, *asset, *seq),
        Key::User(user) => keys::user(user),
        Key::Device(user, device) => keys::device(user, *device),
        Key::ListEntry(user, id) => keys::list_entry(user, *id),
        Key::Settings(user) => keys::settings(user),
        Key::Avatar(user) => keys::avatar(user),
        Key::Change(id, number) => keys::change(*id, *number),
        Key::MessagePatch(id, seq) => keys::patch(*id, *seq),
        Key::ChangeRef(id, change, device) => keys::change_ref(*id, change, *device),
        Key::Reply(id, root, seq) => keys::reply(*id, *root, *seq),
        Key::ListTag(user, tag, at, id) => keys::list_tag(user, tag, *at, *id),
        Key::GroupTag(entry) => keys::group_tag(entry),
        Key::GroupAvatar(id) => keys::group_avatar(*id),
        Key::GroupName(group) => keys::group_name(group),
        Key::Asset(id) => keys::asset(*id),
        Key::Usage(id, user) => keys::usage(*id, user),
        Key::UsageReport(user, id) => keys::usage_report(user, *id),
        Key::StorageUsage(user) => keys::storage_usage(user),
        Key::StorageCharge(user, asset) => keys::storage_charge(user, *asset),
        Key::PushUser(user) => keys::push_user(user),
        Key::PushRegistration(user, push) => keys::push_registration(user, *push),
        Key::PushNotification(user, push, number) => keys::push_notification(user, *push, *number),
        Key::PushMark(user, push, id) => keys::push_mark(user, *push, *id),
        Key::DeadLetter(user, push, number) => keys::dead_letter(user, *push, *number),
        Key::KeyBackup(user) => keys::key_backup(user),
        Key::KeyBackupEntry(user, generation, id) => keys::key_backup_entry(user, *generation, id),
        Key::Retention(id) => keys::retention(*id),
        Key::GroupInfo(id) => keys::group_info(*id),
        Key::GroupCustom(id) => keys::group_custom(*id),
        Key::GrantEpoch(id) => keys::grant_epoch(*id),
        Key::PushClaim(address) => keys::push_claim(*address),
        Key::NameClaim(name) => keys::name_claim(name),
        Key::Applied(group) => keys::applied(*group),
        Key::Outbox(group, number) => keys::outbox(*group, *number),
        Key::Feed(group, number) => keys::feed(*group, *number),
        Key::Webhooks => keys::webhooks(),
        Key::Staging(group, key) => keys::staging(*group, key),
        Key::Installing(group) => keys::installing(*group),
        Key::Audit(id) => keys::audit(*id),
        Key::ClusterConfig => keys::cluster_config(),
        Key::Scrub => keys::scrub(),
    };
    // Key encoding must be canonical: a second encoding would allow two rows for one key.
    assert_eq!(round_tripped, data, "{key:?} round-trips");
}

/// If `data` decodes, checks that encoding and decoding it again gives the same row.
fn check_row<T: PartialEq + Debug>(
    data: &[u8],
    decode: impl Fn(&[u8]) -> Result<T, DecodeError>,
    encode: impl Fn(&T) -> Bytes,
) {
    let Ok(decoded) = decode(data) else { return };
    let round_tripped = decode(&encode(&decoded)).expect("encoder output decodes");
    assert_eq!(round_tripped, decoded, "the row round-trips");
}

/// Reads the input as a row of each type.
pub(super) fn row(data: &[u8]) {
    let id = ConversationId::from_bytes(&[0; 16]).expect("slot 0 is valid");
    check_row(data, |it| row::decode_message(id, Seq(1), it), row::encode_message);
    check_row(data, |it| row::decode_change(id, ChangeNumber(1), it), row::encode_change);
    check_row(data, row::decode_member_progress, |it| row::encode_member_progress(&it.0, it.1));
    check_row(data, row::decode_report, |it| row::encode_report(&it.0, it.1));
    // These two encoders return `None` for the default value. Treat that as an empty row, which
    // decodes to the default value.
    check_row(data, row::decode_settings, |it| row::encode_settings(*it).unwrap_or_default());
    check_row(data, row::decode_unread_block, |it| {
        row::encode_unread_block(it.clone()).unwrap_or_default()
    });
    check_row(data, row::decode_account, row::encode_account);
    check_row(data, row::decode_applied, row::encode_applied);
    check_row(data, row::decode_asset, row::encode_asset);
    check_row(data, row::decode_block_list_entry, row::encode_block_list_entry);
    check_row(data, row::decode_blocks, row::encode_blocks);
    check_row(data, row::decode_chain_checkpoint, row::encode_chain_checkpoint);
    check_row(data, row::decode_change_ref, row::encode_change_ref);
    check_row(data, row::decode_channel_author, row::encode_channel_author);
    check_row(data, row::decode_channel_member, row::encode_channel_member);
    check_row(data, row::decode_cursor, row::encode_cursor);
    check_row(data, row::decode_dead_letter, row::encode_dead_letter);
    check_row(data, row::decode_departure, row::encode_departure);
    check_row(data, row::decode_device, row::encode_device);
    check_row(data, row::decode_feed, row::encode_feed);
    check_row(data, row::decode_group_custom, row::encode_group_custom);
    check_row(data, row::decode_group_info, row::encode_group_info);
    check_row(data, row::decode_head, row::encode_head);
    check_row(data, row::decode_key_backup, row::encode_key_backup);
    check_row(data, row::decode_list_entry, row::encode_list_entry);
    check_row(data, row::decode_list_head, row::encode_list_head);
    check_row(data, row::decode_member, row::encode_member);
    check_row(data, row::decode_member_history, row::encode_member_history);
    check_row(data, row::decode_message_ref, row::encode_message_ref);
    check_row(data, row::decode_name_claim, row::encode_name_claim);
    check_row(data, row::decode_open_reports, row::encode_open_reports);
    check_row(data, row::decode_outbox_item, row::encode_outbox_item);
    check_row(data, row::decode_patch, row::encode_patch);
    check_row(data, row::decode_push_claim, row::encode_push_claim);
    check_row(data, row::decode_push_notification, row::encode_push_notification);
    check_row(data, row::decode_push_registration, row::encode_push_registration);
    check_row(data, row::decode_dormant_members, row::encode_dormant_members);
    check_row(data, row::decode_receipts, row::encode_receipts);
    check_row(data, row::decode_revoked_invitations, row::encode_revoked_invitations);
    check_row(data, row::decode_sender_state, row::encode_sender_state);
    check_row(data, row::decode_storage_charge, row::encode_storage_charge);
    check_row(data, row::decode_storage_usage, row::encode_storage_usage);
    check_row(data, row::decode_upload, row::encode_upload);
    check_row(data, row::decode_usage, row::encode_usage);
    check_row(data, row::decode_webhooks, row::encode_webhooks);
    check_row(data, row::decode_activity, |it| row::encode_activity(*it));
    check_row(data, row::decode_grant_epoch, |it| row::encode_grant_epoch(*it));
    check_row(data, row::decode_group_name, |it| row::encode_group_name(*it));
    check_row(data, row::decode_last_report, |it| row::encode_last_report(*it));
    check_row(data, row::decode_push_mark, |it| row::encode_push_mark(*it));
    check_row(data, row::decode_push_user, |it| row::encode_push_user(*it));
    check_row(data, row::decode_retention, |it| row::encode_retention(*it));
    check_row(data, row::decode_scrub, |it| row::encode_scrub(*it));
    check_row(data, row::decode_usage_report, |it| row::encode_usage_report(*it));
}
