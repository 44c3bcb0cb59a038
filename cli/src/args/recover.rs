//! Arguments of `synod recover`, for a cluster that has lost its quorum.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::backup::{BackupSelector, NewNodeArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum RecoverCommand {
    /// Show which surviving node has the most up-to-date log for each shard, and which shards have
    /// no survivor, without changing anything
    Plan(PlanRecoveryArgs),
    /// Force one surviving node that has every shard to become the whole cluster; data that only
    /// the other nodes had is lost
    Apply(ApplyRecoveryArgs),
    /// Build a new cluster from the newest copy of each shard on the surviving nodes and in a
    /// backup, when no surviving node has every shard
    Merge(Box<MergeRecoveryArgs>),
    /// Accept the loss of a node's damaged last journal batch, so that the node stops waiting for
    /// its peers and votes again
    AcceptLoss(AcceptLossArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AcceptLossArgs {
    /// Configuration file of the waiting node, which must be stopped
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Read the node key from this file, if `storage.node_key` exists only while the node runs
    #[arg(long, value_name = "FILE")]
    pub(crate) node_key: Option<PathBuf>,
    /// Enter the cluster's name to confirm that the messages in the damaged batch may be lost
    #[arg(long, value_name = "CLUSTER")]
    pub(crate) confirm: String,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PlanRecoveryArgs {
    /// Configuration file of a surviving node, which must be stopped; may be repeated
    #[arg(long, value_name = "FILE", required = true)]
    pub(crate) config: Vec<PathBuf>,
    /// Read the node key from this file, if `storage.node_key` exists only while the node runs;
    /// give one for each --config, in the same order
    #[arg(long, value_name = "FILE")]
    pub(crate) node_key: Vec<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ApplyRecoveryArgs {
    /// Configuration file of the surviving node that will become the cluster
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Read the node key from this file, if `storage.node_key` exists only while the node runs
    #[arg(long, value_name = "FILE")]
    pub(crate) node_key: Option<PathBuf>,
    /// Enter the cluster's name to confirm that data stored only on the lost nodes is lost
    /// permanently
    #[arg(long, value_name = "CLUSTER")]
    pub(crate) confirm: String,
    /// Your name, as recorded in the audit log
    #[arg(long, value_name = "NAME")]
    pub(crate) name: String,
    /// Check that recovery is possible and list the nodes that would be removed, without changing
    /// anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct MergeRecoveryArgs {
    /// Configuration file of a surviving node, which must be stopped; may be repeated
    #[arg(long, value_name = "FILE", required = true)]
    pub(crate) survivor: Vec<PathBuf>,
    /// Read a survivor's node key from this file; give one for each --survivor, in the same order
    #[arg(long, value_name = "FILE")]
    pub(crate) survivor_key: Vec<PathBuf>,
    /// Take the shards that have no survivor from the backups in this directory
    #[arg(long, value_name = "DIR")]
    pub(crate) from: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) selector: BackupSelector,
    /// Start these shards, such as 3,7, without their users and conversations if there is no copy
    /// of them
    #[arg(long, value_name = "SHARDS", value_delimiter = ',')]
    pub(crate) accept_loss: Vec<u32>,
    #[command(flatten)]
    pub(crate) target: NewNodeArgs,
}
