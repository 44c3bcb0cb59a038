//! The key layout of the state tables.
//!
//! A key starts with its **slot** (two bytes, big-endian), so a shard can be split by changing slot
//! ownership without moving data. One kind byte follows, then the ids of the row in an
//! order-preserving encoding. Each kind of key has its own submodule.
//!
//! ```text
//! [slot u16] 0x10 [conversation 14] 0x00                           conversation head
//! [slot u16] 0x10 [conversation 14] 0x01 [user]                    member
//! [slot u16] 0x10 [conversation 14] 0x02 [device u64]              producer state
//! [slot u16] 0x10 [conversation 14] 0x03 [device u64]              cursor
//! [slot u16] 0x10 [conversation 14] 0x04                           blocks
//! [slot u16] 0x10 [conversation 14] 0x05                           receipt summary
//! [slot u16] 0x10 [conversation 14] 0x07 [user]                    ended devices
//! [slot u16] 0x10 [conversation 14] 0x09 [user]                    usage
//! [slot u16] 0x10 [conversation 14] 0x80 [user]                    channel member
//! [slot u16] 0x10 [conversation 14] 0x81 [user]                    usage of a channel member
//! [slot u16] 0x20 [conversation 14] [seq u64]                      message
//! [slot u16] 0x30 [conversation 14] [message id] 0x00 [device]     message id index
//! [slot u16] 0x38 [conversation 14] [asset 16] [seq u64]           attachment index
//! [slot u16] 0x40 [user] 0x00 0x00                                 account
//! [slot u16] 0x40 [user] 0x00 0x01 [device u64]                    device
//! [slot u16] 0x40 [user] 0x00 0x02 [conversation 16]               conversation list entry
//! [slot u16] 0x40 [user] 0x00 0x10                                 settings
//! [slot u16] 0x40 [user] 0x00 0x18 [registration u64]              push registration
//! [slot u16] 0x40 [user] 0x00 0x19 [registration] [number u64]     push notification
//! [slot u16] 0x40 [user] 0x00 0x1a [registration] [conv. 16]       push mark
//! [slot u16] 0x40 [user] 0x00 0x1b [registration] [number u64]     dead letter
//! [slot u16] 0x40 [user] 0x00 0x20 [user]                          block list entry
//! [slot u16] 0x50 [conversation 14] 0x00 [number u64]              change
//! [slot u16] 0x50 [conversation 14] 0x01 [seq u64]                 message overlay
//! [slot u16] 0x50 [conversation 14] 0x02 [change id] 0x00 [device] change id index
//! [slot u16] 0x60 0x00 [asset 16]                                  asset
//! [slot u16] 0x60 0x01 [user] 0x00 0x00                            storage usage
//! [slot u16] 0x60 0x01 [user] 0x00 0x01 [asset 16]                 storage charge
//! [slot u16] 0x70 [user] 0x00                                      push user index
//! [slot u16] 0x80 [conversation 14]                                retention index
//! [slot u16] 0x90 [conversation 14]                                MLS group info
//! [slot u16] 0xa0 [conversation 14]                                asset grant fence
//! [slot u16] 0xa8 [lowercase name] 0x00                            name claim
//! [slot u16] 0xb4 [user] 0x00                                      avatar
//! [slot u16] 0xb8 [conversation 14]                                custom data of a group
//! 0x0000     0xc0                                                  all webhooks of the event feed
//! [slot u16] 0xc8 [conversation 14] [user]                         departure
//! [slot u16] 0xc9 [conversation 14] [user]                         ban index
//! [slot u16] 0xca [conversation 14] [user]                         revoked invitations
//! 0x0000     0xcb [number u64]                                     report
//! 0x0000     0xcc [user]                                           open reports of a user
//! 0x0000     0xcd                                                  number of the latest report
//! [slot u16] 0xd0 [user] 0x00 [conversation 16]                    former conversation
//! [slot u16] 0xd1 [user] 0x00                                      pending cleanup index
//! [slot u16] 0xd8 [user] 0x00 [conversation 16]                    usage report
//! [slot u16] 0xe8 [user] 0x00 0x00                                 key backup
//! [slot u16] 0xe8 [user] 0x00 0x01 [generation u64] [entry id]     entry of a key backup
//! 0xFFFF     0x01 [group u32]                                      applied state of a Raft group
//! 0xFFFF     0x02 [group u32] [number u64]                         outbox item of a Raft group
//! 0xFFFF     0x03 [group u32] [key]                                staged snapshot row
//! 0xFFFF     0x04 [group u32]                                      snapshot install marker
//! 0xFFFF     0x05                                                  cluster config (group 0)
//! 0xFFFF     0x06                                                  scrub progress of this node
//! 0xFFFF     0x07 [time u64] [log index u64] [command u32]         audit record (group 0)
//! 0xFFFF     0x08 [group u32] [number u64]                         feed events of one log entry
//! ```
//!
//! The first two bytes of a 16-byte conversation id are its slot, so only the other 14 follow the
//! kind byte. User ids and message ids contain no zero byte, so a zero byte terminates them. The
//! row values are encoded by [`crate::row`].

mod account;
mod applied;
mod asset;
mod attachment;
mod audit;
mod avatar;
mod change;
mod change_ref;
mod channel;
mod cleanup;
mod cluster_config;
mod cursor;
mod device;
mod encoding;
mod feed;
mod fence;
mod group_custom;
mod group_info;
mod head;
mod installing;
mod key_backup;
mod link;
mod member;
mod message;
mod message_ref;
mod moderation;
mod name_claim;
mod outbox;
mod overlay;
mod parser;
mod producer;
mod push;
mod receipts;
mod retention;
mod scrub;
mod settings;
mod staging;
mod storage;
mod usage;

use std::ops::Range;

use bytes::Bytes;

pub use account::{decode_user, user, user_range, users_from};
pub use applied::{applied, applied_range, decode_applied};
pub use asset::{asset, asset_range, decode_asset};
pub use attachment::{attachment, attachment_range, decode_attachment};
pub use audit::{AuditId, audit, audit_range, decode_audit};
pub use avatar::avatar;
pub use change::{change, change_range, decode_change};
pub use change_ref::{change_ref, decode_change_ref};
pub use channel::{channel_member, channel_member_range, channel_usage, decode_channel_member};
pub use cleanup::{
    decode_former_link, decode_pending_cleanup, decode_user_record, former_link, former_link_range,
    pending_cleanup, pending_cleanup_range, user_record,
};
pub use cluster_config::cluster_config;
pub use cursor::{cursor, cursor_range, decode_cursor};
pub use device::{decode_device, device, device_range};
pub use feed::{decode_feed, feed, feed_range, webhooks};
pub use fence::{decode_fence, fence};
pub use group_custom::{decode_group_custom, group_custom};
pub use group_info::{decode_group_info, group_info};
pub use head::{conversation_states_range, decode_head, head};
pub use installing::{decode_installing, installing};
pub use key_backup::{
    key_backup, key_backup_entry, key_backup_entry_range, key_backup_generation_range,
};
pub use link::{decode_link, link, link_range};
pub use member::{decode_member, member, member_range};
pub use message::{all_messages_range, decode_message, message, message_range};
pub use message_ref::{all_message_refs_range, decode_message_ref, message_ref, message_ref_range};
pub use moderation::{
    ban, ban_range, block_list_entry, block_list_range, blocks, departure, last_report,
    open_reports, report, report_range, revoked_invitations,
};
pub use name_claim::{decode_name_claim, name_claim};
pub use outbox::{decode_outbox, outbox, outbox_range};
pub use overlay::{decode_overlay, overlay, overlay_range};
pub use parser::{Key, parse};
pub use producer::{decode_producer, producer, producer_range};
pub use push::{
    dead_letter, decode_dead_letter, decode_push_mark, decode_push_notification,
    decode_push_registration, decode_push_user, push_mark, push_notification, push_range,
    push_registration, push_user, push_user_range,
};
pub use receipts::receipts;
pub use retention::{decode_retention, retention, retention_range};
pub use scrub::scrub;
pub use settings::{decode_settings, settings};
pub use staging::{decode_staging, staging, staging_range};
pub use storage::{
    decode_storage_charge, decode_storage_usage, storage_charge, storage_range, storage_usage,
};
pub use usage::{usage, usage_report};

use chat::ConversationId;
use encoding::{CHANNEL_MEMBER, KeyBuilder, RESERVED, STATE, successor};

const _: () = assert!(
    chat::SLOTS == cluster_config::CLUSTER_SLOTS,
    "chat and cluster-config must agree on the slot count"
);
const _: () = assert!(chat::SLOTS < RESERVED, "the reserved prefix must sort after all slots");

/// Returns the key range of a conversation's state: its head, members, producers, cursors and
/// blocks. Messages, their ids and the rows of a channel's members are not included.
pub fn conversation_range(conversation: ConversationId) -> Range<Bytes> {
    let prefix = || KeyBuilder::conversation(STATE, conversation);
    prefix().finish()..prefix().byte(CHANNEL_MEMBER).finish()
}

/// Returns the key from which the states of later conversations follow.
pub fn after_conversation(conversation: ConversationId) -> Bytes {
    KeyBuilder::conversation(STATE, conversation).prefix_range().end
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

/// Returns the smallest key that sorts after every key starting with `prefix`, for use as the end
/// of a range.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    successor(prefix)
}

#[cfg(test)]
mod tests;
