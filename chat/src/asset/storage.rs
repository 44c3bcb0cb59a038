//! Tracks each user's storage quota, as a running total plus one charge record per asset.
//!
//! The charge records make the commands idempotent: reserving twice counts once, and releasing an
//! asset that was never reserved does nothing. Conversations report how many bytes the user stores
//! in them. To make these reports idempotent too, the last report from each conversation is kept.

use serde::{Deserialize, Serialize};

use crate::limits::CHARGE_BYTES_MIN;
use crate::number::Timestamp;
use crate::outcome::{CommitInfo, Conflict, Outcome, Refusal};
use crate::usage::UsageReport;

/// A user's total storage usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageUsage {
    /// Bytes charged for assets.
    pub bytes: u64,
    /// Number of assets.
    pub assets: u64,
    /// The bytes charged for the user's messages, changes (such as edits) and groups. This is the
    /// sum of the latest usage report from each conversation.
    pub message_bytes: u64,
    /// Bytes charged for the entries of the key backup.
    pub key_backup_bytes: u64,
}

impl StorageUsage {
    /// Returns all bytes that count against the quota.
    pub fn total(&self) -> u64 {
        self.bytes.saturating_add(self.message_bytes).saturating_add(self.key_backup_bytes)
    }
}

/// The quota charge for one asset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssetCharge {
    /// Bytes charged, at least [`CHARGE_BYTES_MIN`].
    pub bytes: u64,
    /// When the quota was reserved.
    pub at: Timestamp,
}

/// A command that changes a user's storage usage for one asset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageCommand {
    /// Reserves quota for an asset that is about to be created.
    Reserve {
        /// The asset's size in bytes.
        size: u64,
        /// The user's quota in bytes, from the cluster settings.
        limit: u64,
    },
    /// Releases the charge of an asset that was deleted or never created.
    Release,
}

/// Applies one quota command, and updates `usage` and `charge` in place. `charge` is the charge
/// record of the asset that the command is about.
pub fn apply_storage(
    usage: &mut StorageUsage,
    charge: &mut Option<AssetCharge>,
    at: Timestamp,
    command: &StorageCommand,
) -> Outcome {
    let info = CommitInfo { at, ..CommitInfo::default() };
    match (*command, *charge) {
        (StorageCommand::Reserve { size, .. }, Some(before)) => {
            if charged_bytes(size) == before.bytes {
                Outcome::Duplicate(CommitInfo { at: before.at, ..CommitInfo::default() })
            } else {
                Outcome::Conflict(Conflict::MessageIdUsed)
            }
        }
        (StorageCommand::Reserve { size, limit }, None) => {
            let bytes = charged_bytes(size);
            if usage.total().saturating_add(bytes) > limit {
                return Outcome::Refused(Refusal::QuotaExceeded { limit });
            }
            usage.bytes += bytes;
            usage.assets += 1;
            *charge = Some(AssetCharge { bytes, at });
            Outcome::Accepted(info)
        }
        (StorageCommand::Release, Some(before)) => {
            assert!(usage.bytes >= before.bytes && usage.assets > 0, "usage includes every charge");
            usage.bytes -= before.bytes;
            usage.assets -= 1;
            *charge = None;
            assert!(usage.assets > 0 || usage.bytes == 0, "usage is zero without assets");
            Outcome::Accepted(info)
        }
        (StorageCommand::Release, None) => Outcome::Accepted(info),
    }
}

/// Applies a conversation's usage report, which replaces its previous report, `last`. A duplicate
/// or outdated report is ignored.
///
/// A report is never refused, because the bytes that it counts are already stored.
pub fn apply_usage_report(
    usage: &mut StorageUsage,
    last: &mut UsageReport,
    at: Timestamp,
    report: UsageReport,
) -> Outcome {
    if report.changed_at > last.changed_at {
        let others = usage.message_bytes.saturating_sub(last.bytes);
        usage.message_bytes = others.saturating_add(report.bytes);
        *last = report;
    }
    Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() })
}

fn charged_bytes(size: u64) -> u64 {
    size.max(CHARGE_BYTES_MIN)
}
