//! Arguments of the commands that change where voters and leaders are placed: `synod node`,
//! `synod shard` and `synod rebalance`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{AdminArgs, parse_duration};

/// The `--wait` option of changes that the cluster carries out in the background.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct WaitArgs {
    /// Wait for the change to finish, for at most TIME (10m if omitted). After a timeout (exit 6),
    /// the change continues in the background
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "10m", value_parser = parse_duration, conflicts_with = "dry_run")]
    pub(crate) wait: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct NodeChangeArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// ID of the node, as shown by `synod node ls`
    pub(crate) node: u64,
    /// Show what would move, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DrainNodeArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// ID of the node, as shown by `synod node ls`
    #[arg(required_unless_present = "config")]
    pub(crate) node: Option<u64>,
    /// Drain the local node that uses this configuration file, until it restarts. Requires read
    /// access to the node key instead of an operator token
    #[arg(long, value_name = "FILE", conflicts_with_all = ["node", "ctx", "addr", "token_file", "dry_run"])]
    pub(crate) config: Option<PathBuf>,
    /// Show what would move, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DecommissionArgs {
    #[command(flatten)]
    pub(crate) change: NodeChangeArgs,
    /// Cancel the decommission, if the node has not been removed yet
    #[arg(long, conflicts_with = "wait")]
    pub(crate) undo: bool,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ReplaceNodeArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// ID of the node to replace
    pub(crate) node: u64,
    /// Check that the node can be replaced, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ReleaseReserveArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// ID of the node whose disk is nearly full
    pub(crate) node: u64,
    /// Check whether the node is low on disk space, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ShardArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// Shard number; 0 is the metadata group
    pub(crate) shard: u32,
}

#[derive(Debug, Args)]
pub(crate) struct TransferShardArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// Shard number, as shown by `synod shard ls`
    pub(crate) shard: u32,
    /// Make this node the leader; it must be a voter of the shard
    #[arg(long, value_name = "NODE")]
    pub(crate) to: u64,
    /// Check that the transfer is possible, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

#[derive(Debug, Args)]
pub(crate) struct FreezeShardArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// Shard number, as shown by `synod shard ls`
    pub(crate) shard: u32,
    /// Unfreeze the shard, so that it can be rebalanced again
    #[arg(long)]
    pub(crate) off: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SplitShardArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// Shard number, as shown by `synod shard ls`
    pub(crate) shard: u32,
    /// Move these hash slots to the new shard; they must be at one end of the shard's range. By
    /// default, the upper half
    #[arg(long, value_name = "FIRST-LAST", value_parser = parse_slot_range)]
    pub(crate) slots: Option<(u16, u16)>,
    /// Show the resulting shards, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

fn parse_slot_range(text: &str) -> Result<(u16, u16), String> {
    let parsed = text
        .split_once('-')
        .and_then(|(first, last)| Some((first.trim().parse().ok()?, last.trim().parse().ok()?)));
    match parsed {
        Some((first, last)) if first <= last => Ok((first, last)),
        _ => Err("expected a slot range FIRST-LAST, such as 4096-8191".to_owned()),
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum RebalanceCommand {
    /// Show all moves that rebalancing would make
    Plan(AdminArgs),
    /// Start the next moves now, even if automatic rebalancing is paused
    Apply {
        #[command(flatten)]
        admin: AdminArgs,
        /// Apply only if the cluster configuration is still at this epoch, as printed by `plan`
        #[arg(long, value_name = "N")]
        epoch: Option<u64>,
    },
    /// Show the moves in progress and those still planned
    Status(AdminArgs),
    /// Pause automatic rebalancing
    Pause {
        #[command(flatten)]
        admin: AdminArgs,
        /// Resume automatic rebalancing
        #[arg(long)]
        off: bool,
    },
}
