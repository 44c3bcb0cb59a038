//! Whole-cluster backup and restore. One node takes a backup while it serves, into a directory that
//! successive backups share. Verifying and restoring need no running cluster.
//!
//! Each shard has its own log, so there is no common instant at which to copy them all. A backup is
//! consistent nonetheless, without stopping writes, because of the order in which it reads. For
//! example, a conversation refers to its members' accounts. If the backup reads the conversation
//! first and the accounts later, it has an account for every member. In general, it reads each
//! reference before the data that is referred to: first conversations, then users and assets, then
//! asset data, and last the metadata group.
//!
//! # Taking a backup
//!
//! 1. `service` starts one, on request or on a schedule.
//! 2. `capture` reads what has changed since the previous backup, from local or remote replicas,
//!    and adds these changes on top of the previous backup's rows. The rows are stored as sorted
//!    runs, as in a log-structured merge tree (`layers`).
//! 3. `repository` stores the result as chunks plus a manifest, in the format of `proto::backup`.
//!    Chunks are encrypted with a backup key that is independent of all node keys.
//! 4. `mirror` copies the directory to an object store, if one is configured.
//!
//! The shards' log entries are archived next to the backups (`archive`), which allows point-in-time
//! restore (`replay`).
//!
//! # Restoring
//!
//! `restore` creates a **new** cluster with the state of the old one. The new cluster has its own
//! set of bootstrap nodes, a new history epoch (a counter of restores and recoveries), and a new
//! name, so that no node of the old cluster can join it. `merge` does the same with the data
//! directories of surviving nodes as further sources. On request, a restore skips damaged chunks:
//! `salvage` then repairs the remaining data, and `losses` lists what was lost.
//!
//! A running cluster can also restore individual lost shards from a backup (`service/repair.rs`).
//! `finish_repair` then fixes the references between those shards and the others.
//!
//! `check` verifies the restored rows. Because a backup reads users after conversations, a user's
//! row may refer to a position beyond the end of a restored conversation. `check` moves such
//! positions back to the conversation's end. `scrub` verifies a running node's rows in the same way
//! once a day. It also rereads the chunks of the node's backups, at intervals much shorter than the
//! time that backups are kept.
//!
//! # Invariants
//!
//! * A backup contains everything that was acknowledged before it started.
//! * A backup exists when its manifest does, and the manifest is written last.
//! * No chunk that a manifest references is removed.
//! * Every bootstrap node that restores the same backup prepares the same state.

mod archive;
mod capture;
mod check;
mod chunker;
mod error;
mod finish_repair;
mod layers;
mod losses;
mod merge;
mod mirror;
mod rebuild;
mod replay;
mod replicas;
mod repository;
mod restore;
mod salvage;
mod scrub;
mod service;
mod staging;
mod time;

use std::path::PathBuf;

use api_types::cluster::{
    BackupDirectory, BackupEntry, BackupPosition, BackupSummary, RestoreWindow,
};
use proto::backup::Manifest;

pub use check::CheckReport;
pub use error::Error;
pub use losses::{Losses, SkippedFile};
pub use merge::{MergeRepairs, MergeResult, MergeSources, merge};
pub use mirror::{TransferStats, fetch};
pub use proto::backup::BackupId;
pub use repository::{ListedBackup, list};
pub use restore::{
    JOIN_TOKEN_USES_MAX, PreparedNode, RestoreOptions, RestoreResult, RestoreSource, VerifyResult,
    restore, verify,
};
pub use time::{parse as parse_time, rfc3339};

pub use finish_repair::finish_repairs;
pub use replicas::{ReplicaDeps, ShardReplicas};
pub use scrub::{scrub_journal, scrub_rows};
pub use service::{BackupDeps, BackupExtent, BackupService};

/// Returns the default path of the backup key for a backup directory: `backup.key` in its parent
/// directory.
#[must_use]
pub fn default_key_path(dir: &std::path::Path) -> PathBuf {
    dir.parent().unwrap_or(std::path::Path::new(".")).join("backup.key")
}

/// Describes the backup directory `dir` for the cluster API and the CLI. `listed` holds its backups.
///
/// # Errors
/// If the directory cannot be read.
pub fn describe_directory(
    dir: &std::path::Path,
    listed: &[ListedBackup],
) -> Result<BackupDirectory, Error> {
    let manifests = listed.iter().filter_map(|listed| listed.manifest.as_ref().ok());
    let times = manifests.map(|manifest| (manifest.started_at_ms, manifest.ended_at_ms));
    let windows = archive::restore_windows(&archive::list_segments(dir)?, times);
    // Round the start up and the end down to whole seconds, so that the window stays within the
    // restorable range.
    let window = |(from, until): (u64, u64)| RestoreWindow {
        from: rfc3339(from + 999),
        until: rfc3339(until),
    };
    let entry = |listed: &ListedBackup| match &listed.manifest {
        Ok(manifest) => BackupEntry::Readable(Box::new(summarize(manifest))),
        Err(error) => {
            BackupEntry::Unreadable { id: listed.id.to_string(), error: error.to_string() }
        }
    };
    Ok(BackupDirectory {
        directory: dir.display().to_string(),
        backups: listed.iter().map(entry).collect(),
        restore_windows: windows.into_iter().map(window).collect(),
    })
}

fn summarize(manifest: &Manifest) -> BackupSummary {
    let positions = manifest.groups.iter().map(|section| BackupPosition {
        group: section.group,
        term: section.term,
        index: section.index,
    });
    BackupSummary {
        id: manifest.id.to_string(),
        cluster: manifest.cluster.clone(),
        history_epoch: manifest.history_epoch,
        node: manifest.node,
        started_at: rfc3339(manifest.started_at_ms),
        seconds: manifest.ended_at_ms.saturating_sub(manifest.started_at_ms) as f64 / 1000.0,
        key: manifest.key.clone(),
        groups: positions.collect(),
        rows: manifest.groups.iter().map(|section| section.rows).sum(),
        assets: manifest.assets.count,
        assets_missing: manifest.assets.missing,
        assets_damaged: manifest.assets.reread.damaged,
        chunks_reread: manifest.assets.reread.chunks,
        bytes: manifest.totals.bytes,
        chunks: manifest.totals.chunks,
        new_bytes: manifest.totals.new_bytes,
        new_chunks: manifest.totals.new_chunks,
    }
}

#[cfg(test)]
mod tests;
