//! Counts table rows by the kind of their key. Values are never inspected: they may be encrypted,
//! and they are private.

use std::collections::BTreeMap;

use proto::keys::{self, Key};
use serde_json::{Value, json};
use store::{KeyRange, StoreError, Tables};

/// The number of rows of each kind.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RowCounts {
    pub(super) engine: &'static str,
    pub(super) rows: BTreeMap<&'static str, u64>,
}

impl RowCounts {
    pub(super) fn to_json(&self) -> Value {
        json!({ "engine": self.engine, "rows": self.rows })
    }
}

/// Counts all rows.
pub(super) fn count(engine: &'static str, tables: &dyn Tables) -> Result<RowCounts, StoreError> {
    let mut rows = BTreeMap::new();
    // This range covers all keys: the highest prefix is the reserved slot, `0xffff`.
    let everything = KeyRange::new(vec![0], vec![0xff; 3]);
    let mut view = tables.view(everything)?;
    while let Some((key, _)) = view.next()? {
        *rows.entry(keys::parse(&key).as_ref().map_or("unknown", key_kind)).or_insert(0) += 1;
    }
    Ok(RowCounts { engine, rows })
}

fn key_kind(key: &Key) -> &'static str {
    match key {
        Key::Head(_) => "head",
        Key::Member(..) => "member",
        Key::ChannelMember(..) => "channel-member",
        Key::ChannelUsage(..) => "channel-usage",
        Key::SenderState(..) => "sender-state",
        Key::Cursor(..) => "cursor",
        Key::MemberHistory(..) => "member-history",
        Key::FormerListEntry(..) => "former-list-entry",
        Key::PendingCleanup(_) => "pending-cleanup",
        Key::Receipts(_) => "receipts",
        Key::Blocks(_) => "blocks",
        Key::BlockListEntry(..) => "block-list-entry",
        Key::Departure(..) => "departure",
        Key::Ban(..) => "ban",
        Key::RevokedInvitations(..) => "revoked-invitations",
        Key::Report(_) => "report",
        Key::OpenReports(_) => "open-reports",
        Key::LastReport => "last-report",
        Key::Message(..) => "message",
        Key::MessageRef(..) => "message-ref",
        Key::Attachment(..) => "attachment",
        Key::User(_) => "user",
        Key::Device(..) => "device",
        Key::ListEntry(..) => "list-entry",
        Key::Settings(_) => "settings",
        Key::Avatar(_) => "avatar",
        Key::Change(..) => "change",
        Key::MessagePatch(..) => "message-patch",
        Key::ChangeRef(..) => "change-ref",
        Key::Reply(..) => "reply",
        Key::GroupName(_) => "group-name",
        Key::Asset(_) => "asset",
        Key::Usage(..) => "usage",
        Key::UsageReport(..) => "usage-report",
        Key::StorageUsage(_) => "storage",
        Key::StorageCharge(..) => "storage-charge",
        Key::PushUser(_) => "push-user",
        Key::PushRegistration(..) => "push-registration",
        Key::PushNotification(..) => "push-notification",
        Key::PushMark(..) => "push-mark",
        Key::DeadLetter(..) => "dead-letter",
        Key::KeyBackup(_) => "key-backup",
        Key::KeyBackupEntry(..) => "key-backup-entry",
        Key::Retention(_) => "retention",
        Key::GroupInfo(_) => "group-info",
        Key::GroupCustom(_) => "group-custom",
        Key::GrantEpoch(_) => "grant-epoch",
        Key::NameClaim(_) => "name-claim",
        Key::Applied(_) => "applied",
        Key::Outbox(..) => "outbox",
        Key::Feed(..) => "feed",
        Key::Webhooks => "webhooks",
        Key::Staging(..) => "staging",
        Key::Installing(_) => "installing",
        Key::Audit(_) => "audit",
        Key::ClusterConfig => "cluster-config",
        Key::Scrub => "scrub",
    }
}

#[cfg(test)]
mod tests {
    use store::{Batch, MemoryTables};

    use super::*;

    #[test]
    fn rows_are_counted_by_kind_including_unknown_keys() {
        let tables = MemoryTables::new();
        let mut batch = Batch::new();
        for group in [0, 1] {
            // The key of a group's applied state, as `proto::keys` encodes it.
            batch.put(vec![0xff, 0xff, 1, 0, 0, 0, group], "x");
        }
        batch.put(keys::cluster_config(), "x");
        batch.put("a stranger", "x");
        tables.write(batch).expect("written");
        let rows = [("applied", 2), ("cluster-config", 1), ("unknown", 1)].into();
        assert_eq!(
            count("memory", &tables).expect("counted"),
            RowCounts { engine: "memory", rows }
        );
    }
}
