//! Arguments of `synod upgrade`.

use clap::{Args, Subcommand};

use super::AdminArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show the cluster's feature level, the levels that each node supports, and what blocks the
    /// next level
    Status(AdminArgs),
    /// Raise the feature level now; releases that do not support it can no longer start in this
    /// cluster
    Finish(FinishUpgradeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct FinishUpgradeArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// Check that the level can be raised, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}
