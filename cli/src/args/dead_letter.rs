//! Arguments of `synod dead-letter`.

use clap::{Args, Subcommand};

use super::AdminArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum DeadLetterCommand {
    /// List the cluster's failed push notifications and why they failed (exit 7 if the list may be
    /// incomplete)
    Ls(AdminArgs),
    /// Send failed push notifications again
    Retry(DeadLetterSelector),
    /// Discard failed push notifications
    Discard(DeadLetterSelector),
}

#[derive(Debug, Args)]
pub(crate) struct DeadLetterSelector {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// IDs as shown by `dead-letter ls`
    #[arg(value_name = "ID", required_unless_present = "all")]
    pub(crate) ids: Vec<String>,
    /// Select everything that `dead-letter ls` shows
    #[arg(long, conflicts_with = "ids")]
    pub(crate) all: bool,
}
