//! Arguments of `synod backup` and `synod restore`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::OperationsArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Start a backup now and wait for it to finish
    Now(BackupNowArgs),
    /// List the backups on all nodes or in a directory (exit 7 if a node did not respond)
    Ls(BackupLsArgs),
    /// Download a node's backups from an object store into a directory
    Fetch(BackupFetchArgs),
    /// Restore a backup into a scratch directory and check every row (exit 12 if verification
    /// fails)
    Verify(BackupVerifyArgs),
}

#[derive(Debug, Args)]
pub(crate) struct BackupNowArgs {
    #[command(flatten)]
    pub(crate) target: OperationsArgs,
    /// Return without waiting for the backup to finish
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct BackupLsArgs {
    #[command(flatten)]
    pub(crate) target: OperationsArgs,
    /// List the backups in this directory instead of querying the nodes; no backup key is needed
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct BackupFetchArgs {
    /// URL of the backups, such as s3://bucket/prefix/CLUSTER/backups/n1
    #[arg(value_name = "URL")]
    pub(crate) from: String,
    /// Destination directory; must be empty or not exist
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Read the `object_store` settings from this node configuration file
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct BackupVerifyArgs {
    /// Directory that contains the backups
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
    #[command(flatten)]
    pub(crate) selector: BackupSelector,
    /// Restore temporarily into this directory; by default, the system's temporary directory
    #[arg(long, value_name = "DIR")]
    pub(crate) scratch: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Selects one backup, or a point in time, in a backup directory.
#[derive(Debug, Args)]
pub(crate) struct BackupSelector {
    /// Use exactly this backup; by default, the newest backup plus the log archived since
    #[arg(long, value_name = "ID")]
    pub(crate) backup: Option<String>,
    /// Use the state at this time, such as 2026-11-23T04:00:00Z. Outside the restore windows shown
    /// by `backup ls`, the newest backup started by that time is used
    #[arg(long, value_name = "TIME", conflicts_with = "backup")]
    pub(crate) to: Option<String>,
    /// Read the backup key from this file; by default, `backup.key` next to the backup directory
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Read the backups from this directory
    #[arg(long, value_name = "DIR")]
    pub(crate) from: PathBuf,
    #[command(flatten)]
    pub(crate) selector: BackupSelector,
    #[command(flatten)]
    pub(crate) target: NewNodeArgs,
}

/// The node of a new cluster that `restore` or `recover merge` prepares.
#[derive(Debug, Args)]
pub(crate) struct NewNodeArgs {
    /// Configuration file of the new cluster's node, whose data directory must be empty
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Read the new node's key from this file, if `storage.node_key` exists only while it runs
    #[arg(long, value_name = "FILE")]
    pub(crate) node_key: Option<PathBuf>,
    /// Name of the new cluster; must match the configuration file
    #[arg(long, value_name = "NAME")]
    pub(crate) cluster: Option<String>,
    /// Prepare the node and report the result, then remove everything that was written
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
