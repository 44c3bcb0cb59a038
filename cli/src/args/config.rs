//! Arguments of `synod config`.

use std::path::PathBuf;

use clap::Subcommand;

use super::AdminArgs;
use crate::address::Address;

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate a node's configuration file
    Check {
        /// Path to the node's configuration file
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Print a configuration file with every key documented and commented out
    Default {
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Print the effective configuration, including defaults
    Show {
        /// Path to the node's configuration file
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Show whether each value comes from the file or is a default
        #[arg(long)]
        origin: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Make a running node reload its configuration file, and list the changes that need a restart
    Reload {
        /// Find the node's operations port and key in this configuration file; no token is needed
        #[arg(long, value_name = "FILE", conflicts_with = "operations")]
        config: Option<PathBuf>,
        /// Contact the node at this operations port; requires an operator token
        #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7402")]
        operations: Address,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Print the JSON Schema of the configuration file
    Schema,
}
