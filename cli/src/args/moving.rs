//! Verbs about who votes where.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{Desk, duration};

/// Whether somebody watches what the cluster carries out by itself.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Wait {
    /// Follow it until it is done (exit 0) or so much time is over (exit 6), 10m when none is said; it goes on without you
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "10m", value_parser = duration, conflicts_with = "dry_run")]
    pub(crate) wait: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct ChangeNode {
    #[command(flatten)]
    pub(crate) desk: Desk,
    /// The node's id
    pub(crate) node: u64,
    /// Only show what would move
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DrainNode {
    #[command(flatten)]
    pub(crate) desk: Desk,
    /// The node's id
    #[arg(required_unless_present = "config")]
    pub(crate) node: Option<u64>,
    /// Instead: the file of a node that runs on this machine, by whoever can read its key. It is drained until it starts again
    #[arg(long, value_name = "FILE", conflicts_with_all = ["node", "ctx", "addr", "token_file", "dry_run"])]
    pub(crate) config: Option<PathBuf>,
    /// Only show what would move
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) wait: Wait,
}

#[derive(Debug, Args)]
pub(crate) struct Decommission {
    #[command(flatten)]
    pub(crate) change: ChangeNode,
    /// Keep it after all, while it has not gone
    #[arg(long, conflicts_with = "wait")]
    pub(crate) undo: bool,
    #[command(flatten)]
    pub(crate) wait: Wait,
}

#[derive(Debug, Args)]
pub(crate) struct ReplaceNode {
    #[command(flatten)]
    pub(crate) desk: Desk,
    /// The node whose place another takes
    pub(crate) node: u64,
    /// Only say whether it could be done
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) wait: Wait,
}

#[derive(Debug, Args)]
pub(crate) struct ReleaseReserve {
    #[command(flatten)]
    pub(crate) desk: Desk,
    /// The node whose disk is nearly full
    pub(crate) node: u64,
    /// Only say whether little of its disk is free
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct OneShard {
    #[command(flatten)]
    pub(crate) desk: Desk,
    /// The shard's number; 0 is the cluster's own group
    pub(crate) shard: u32,
}

#[derive(Debug, Args)]
pub(crate) struct TransferShard {
    #[command(flatten)]
    pub(crate) desk: Desk,
    /// The shard's number
    pub(crate) shard: u32,
    /// Who should lead: one of its voters
    #[arg(long, value_name = "NODE")]
    pub(crate) to: u64,
    /// Only say whether it could be done
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) wait: Wait,
}

#[derive(Debug, Args)]
pub(crate) struct FreezeShard {
    #[command(flatten)]
    pub(crate) desk: Desk,
    /// The shard's number
    pub(crate) shard: u32,
    /// Let the planner move it again
    #[arg(long)]
    pub(crate) off: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SplitShard {
    #[command(flatten)]
    pub(crate) desk: Desk,
    /// The shard's number
    pub(crate) shard: u32,
    /// The slots that become a shard of their own, at one end of the shard's; without it the upper half
    #[arg(long, value_name = "FIRST-LAST", value_parser = slots)]
    pub(crate) slots: Option<(u16, u16)>,
    /// Only show what would become of it
    #[arg(long)]
    pub(crate) dry_run: bool,
}

fn slots(text: &str) -> Result<(u16, u16), String> {
    let parsed = text
        .split_once('-')
        .and_then(|(first, last)| Some((first.trim().parse().ok()?, last.trim().parse().ok()?)));
    match parsed {
        Some((first, last)) if first <= last => Ok((first, last)),
        _ => Err("must be the first and the last slot, like 4096-8191".to_owned()),
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Rebalance {
    /// Show everything that would move from here
    Plan(Desk),
    /// Begin the next moves now, also while moves are paused
    Apply {
        #[command(flatten)]
        desk: Desk,
        /// Only if the cluster is still the one that `plan` has shown, at this epoch
        #[arg(long, value_name = "N")]
        epoch: Option<u64>,
    },
    /// Show what moves and what is to come
    Status(Desk),
    /// Begin no move by itself
    Pause {
        #[command(flatten)]
        desk: Desk,
        /// Move again
        #[arg(long)]
        off: bool,
    },
}
