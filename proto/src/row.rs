//! Encoding of the row values in the state tables.
//!
//! The keys are in [`crate::keys`], and a value does not repeat what its key holds. Decoding is
//! strict: callers treat a row that does not decode as corruption.

mod asset;
mod change;
mod conversation;
mod conversation_list;
pub(crate) mod feed;
mod group;
mod group_custom;
mod group_name;
mod key_backup;
mod message;
pub(crate) mod migration;
mod moderation;
mod push;
mod receipts;
mod scrub;
mod usage;
mod user;

pub use asset::{
    UploadMetadata, decode_asset, decode_grant_epoch, decode_storage_charge, decode_storage_usage,
    decode_upload, encode_asset, encode_grant_epoch, encode_storage_charge, encode_storage_usage,
    encode_upload,
};
pub use change::{
    ChangeRef, StoredChange, TextSource, decode_change, decode_change_ref, decode_patch,
    encode_change, encode_change_ref, encode_patch, take_edited_field,
};
pub use conversation::{
    GroupInfo, decode_channel_member, decode_cursor, decode_group_info, decode_head, decode_member,
    decode_member_history, decode_member_progress, decode_retention, decode_sender_state,
    encode_channel_member, encode_cursor, encode_group_info, encode_head, encode_member,
    encode_member_history, encode_member_progress, encode_retention, encode_sender_state,
};
pub use conversation_list::{
    decode_dormant_members, decode_list_entry, decode_list_head, decode_unread_block,
    encode_dormant_members, encode_list_entry, encode_list_head, encode_unread_block,
    list_entry_rows,
};
pub(crate) use conversation_list::{list_start_from_wire, list_start_to_wire};
pub use feed::{FeedRow, decode_feed, decode_webhooks, encode_feed, encode_webhooks};
pub use group::{
    decode_applied, decode_outbox_item, encode_applied, encode_outbox_item, owned_slots,
};
pub use group_custom::{decode_group_custom, encode_group_custom};
pub use group_name::{decode_group_name, encode_group_name};
pub(crate) use group_name::{group_origin_from_wire, group_origin_to_wire};
pub(crate) use key_backup::{backup_key_from_wire, backup_key_to_wire};
pub use key_backup::{decode_key_backup, encode_key_backup};
pub use message::{
    MessageRef, decode_chain_checkpoint, decode_message, decode_message_ref,
    encode_chain_checkpoint, encode_message, encode_message_ref,
};
pub use migration::{Activity, decode_activity, encode_activity};
pub use moderation::{
    decode_block_list_entry, decode_blocks, decode_departure, decode_last_report,
    decode_open_reports, decode_report, decode_revoked_invitations, encode_block_list_entry,
    encode_blocks, encode_departure, encode_last_report, encode_open_reports, encode_report,
    encode_revoked_invitations,
};
pub(crate) use moderation::{
    list_block_from_wire, list_block_to_wire, report_from_wire, report_to_wire,
};
pub use push::{
    decode_dead_letter, decode_push_claim, decode_push_mark, decode_push_notification,
    decode_push_registration, decode_push_user, encode_dead_letter, encode_push_claim,
    encode_push_mark, encode_push_notification, encode_push_registration, encode_push_user,
};
pub(crate) use push::{
    push_claim_from_wire, push_claim_to_wire, push_display_from_wire, push_display_to_wire,
    push_target_from_wire, push_target_to_wire,
};
pub use receipts::{decode_receipts, encode_receipts};
pub use scrub::{ScrubProgress, decode_scrub, encode_scrub};
pub use usage::{
    decode_channel_author, decode_usage, decode_usage_report, encode_channel_author, encode_usage,
    encode_usage_report,
};
pub(crate) use usage::{usage_report_from_wire, usage_report_to_wire};
pub use user::{
    Account, Settings, decode_account, decode_device, decode_name_claim, decode_settings,
    encode_account, encode_device, encode_name_claim, encode_settings,
};
pub(crate) use user::{undated_from_wire, undated_to_wire};

#[cfg(test)]
mod tests;
