//! Arguments of the read-only diagnostic commands: `doctor`, `top`, `trace`, `inspect` and `debug`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

use super::{AdminArgs, OperationsArgs, parse_duration};
use crate::address::Address;

#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Path to the node's configuration file; without it, checks that need a configuration are
    /// skipped
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Compare clocks with the node at this operations port; may be repeated
    #[arg(long = "operations", value_name = "HOST:PORT")]
    pub(crate) operations: Vec<Address>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    #[command(flatten)]
    pub(crate) operations: OperationsArgs,
    /// Print one sample instead of a live view; implied when stdout is not a terminal
    #[arg(long)]
    pub(crate) once: bool,
    /// Measure each sample over this interval
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    pub(crate) interval: Duration,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TraceCommand {
    /// Show when a recent message passed each processing stage on each node; its content is never
    /// shown
    Msg {
        #[command(flatten)]
        admin: AdminArgs,
        /// Canonical ID of the message, as printed by `synod send` and returned by the client API
        #[arg(value_name = "CANONICAL-ID")]
        id: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// Data directory of a stopped node
    #[arg(value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Skip the state tables, which have to be copied before they can be read
    #[arg(long)]
    pub(crate) no_tables: bool,
    /// Copy the tables into this directory; by default, the system's temporary directory
    #[arg(long, value_name = "DIR")]
    pub(crate) scratch: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DebugCommand {
    /// Collect diagnostics into one archive, without secrets or user names
    Bundle(BundleArgs),
}

#[derive(Debug, Args)]
pub(crate) struct BundleArgs {
    #[command(flatten)]
    pub(crate) operations: OperationsArgs,
    /// Include this node configuration file, with its secrets redacted
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Write the tar archive to this file, which must not exist yet
    #[arg(long, value_name = "FILE", default_value = "synod-bundle.tar")]
    pub(crate) output: PathBuf,
    /// List what would be collected, without writing the archive
    #[arg(long)]
    pub(crate) list: bool,
}
