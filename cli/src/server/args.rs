//! Arguments of the commands that work on this machine.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use common::address::Address;

use crate::admin::AdminArgs;

#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    /// Keep the configuration, the API key and the messages in this directory
    #[arg(long, value_name = "DIR", default_value = "synod-dev")]
    pub(crate) dir: PathBuf,
    /// Use the five ports that start at this one; applies when the directory is new [default: 7400]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..=65500))]
    pub(crate) port_base: Option<u16>,
    /// Print the URLs and the API key as one line of JSON, once the node is ready
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Path to the node's configuration file, which may be empty
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Let this many other nodes join with the printed token
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=16))]
    pub(crate) others: u32,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    /// Path to the node's configuration file
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Join a cluster first, unless this node has already joined. Pass the token printed by
    /// `synod init` or `synod node join-token`, or `@FILE` to read it from a file
    #[arg(long, value_name = "TOKEN")]
    pub(crate) join: Option<String>,
    /// Stop when stdin is closed, so that the node does not outlive its parent process
    #[arg(long, hide = true)]
    pub(crate) until_stdin_ends: bool,
    /// Remove this directory after stdin is closed, on behalf of the parent process that created it
    #[arg(long, hide = true, value_name = "DIR", requires = "until_stdin_ends")]
    pub(crate) cleanup_dir: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate a node's configuration file, and the keys and certificates that it names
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
        /// Show whether each value comes from the environment or the file, or is a default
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

#[derive(Debug, Args)]
pub(crate) struct RotateKeyArgs {
    /// Path to the node's configuration file
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Read the current key from this file instead of `storage.node_key`
    #[arg(long, value_name = "FILE")]
    pub(crate) node_key: Option<PathBuf>,
    /// Use the 32-byte key in this file, creating it if missing; by default, a random key replaces
    /// the current key file
    #[arg(long, value_name = "FILE")]
    pub(crate) new_key: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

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
pub(crate) struct InspectArgs {
    /// Data directory of a stopped node
    #[arg(value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Skip the state tables, which have to be copied before they can be read
    #[arg(long)]
    pub(crate) no_tables: bool,
    /// Read the node key, which decrypts the tables, from this file instead of DIR/node.key
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,
    /// Copy the tables into this directory; by default, the system's temporary directory
    #[arg(long, value_name = "DIR")]
    pub(crate) scratch: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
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
    /// Use exactly this backup; by default, the newest backup plus the log entries archived after
    /// it
    #[arg(long, value_name = "ID")]
    pub(crate) backup: Option<String>,
    /// Use the state at this time, such as 2026-11-23T04:00:00Z. If the time is outside the restore
    /// windows shown by `backup ls`, the newest backup that had started by then is used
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
    /// Restore without the chunks that are damaged or missing, and list what is lost
    #[arg(long)]
    pub(crate) skip_damaged: bool,
    #[command(flatten)]
    pub(crate) target: NewNodeArgs,
}

/// The node of a new cluster that `restore` or `recover merge` prepares.
#[derive(Debug, Args)]
pub(crate) struct NewNodeArgs {
    /// Configuration file of the new cluster's node, whose data directory must be empty
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Read the new node's key from this file; needed if the file in `storage.node_key` exists only
    /// while the node runs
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
    /// Accept that a node's last journal batch is damaged and lost, so that the node stops waiting
    /// for its peers and takes part in elections again
    AcceptLoss(AcceptLossArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AcceptLossArgs {
    /// Configuration file of the node that is waiting for its peers; the node must be stopped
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
    /// If no copy of these shards exists, start them empty, losing their users and conversations;
    /// for example 3,7
    #[arg(long, value_name = "SHARDS", value_delimiter = ',')]
    pub(crate) accept_loss: Vec<u32>,
    #[command(flatten)]
    pub(crate) target: NewNodeArgs,
}
