//! Arguments of the commands that an operator runs against a cluster.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use cluster_config::ApiScope;
use common::args::parse_duration;

use crate::admin::{AdminArgs, OperationsArgs};
use crate::server::args::{BackupFetchArgs, BackupVerifyArgs, RotateKeyArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes
    Ls(OperationsArgs),
    /// Show the details of one node
    Show(ShowNodeArgs),
    /// Create a token that lets new nodes join the cluster
    JoinToken(JoinTokenArgs),
    /// Move all shard leaderships off a node, such as before maintenance; it remains a voter
    Drain(DrainNodeArgs),
    /// Let a drained node lead shards again
    Undrain(NodeChangeArgs),
    /// Move a node's shard replicas to other nodes, then remove it from the cluster
    Decommission(DecommissionArgs),
    /// Create a join token for a new node that replaces an existing one
    Replace(ReplaceNodeArgs),
    /// Release half of a node's disk reserve, so that it accepts messages again although its disk
    /// is nearly full
    ReleaseReserve(ReleaseReserveArgs),
    /// Replace the key that encrypts the data directory of a stopped node
    RotateKey(RotateKeyArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ShowNodeArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// ID of the node
    pub(crate) node: u64,
}

#[derive(Debug, Args)]
pub(crate) struct JoinTokenArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// Let this many nodes join with the token
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=16))]
    pub(crate) uses: u32,
    /// Make the token expire after this time
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_duration)]
    pub(crate) ttl: Duration,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ShardCommand {
    /// List the shards and their leaders
    Ls(OperationsArgs),
    /// Show the details of one shard
    Show(ShardArgs),
    /// Explain a shard's health and suggest what to do next (exit 0 healthy, 10 down, 11 degraded)
    Explain(ShardArgs),
    /// Transfer a shard's leadership to another of its voters
    Transfer(TransferShardArgs),
    /// Pin a shard's replicas to their current nodes; reads and writes continue
    Freeze(FreezeShardArgs),
    /// Split a shard in two without downtime
    Split(SplitShardArgs),
    /// Restart the shards that have lost their quorum for good; shows the plan unless --remove is given
    Repair(RepairShardsArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RepairShardsArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// Permanently remove these nodes and carry out the plan. Every unreachable node must be listed
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    pub(crate) remove: Vec<u64>,
    /// If no node has a copy of these shards, restart them empty, losing their users and
    /// conversations
    #[arg(long, value_name = "SHARDS", value_delimiter = ',', requires = "remove")]
    pub(crate) accept_loss: Vec<u32>,
}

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
    /// Drain the local node that uses this configuration file; the drain lasts until the node
    /// restarts. Requires read access to the node key instead of an operator token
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

#[derive(Debug, Subcommand)]
pub(crate) enum OperatorCommand {
    /// Become an operator, using the one-time secret printed by `synod init` or
    /// `synod operator invite`
    Claim {
        #[command(flatten)]
        admin: AdminArgs,
        /// The one-time secret
        secret: String,
        /// Your name, as recorded in the audit log
        #[arg(long, value_name = "NAME")]
        name: String,
    },
    /// Create a one-time secret for a new operator
    Invite {
        #[command(flatten)]
        admin: AdminArgs,
        /// Authenticate with the key of the local node that uses this configuration file. Use this
        /// if no operator token is left. Requires read access to the node key
        #[arg(long, value_name = "FILE", conflicts_with_all = ["ctx", "addr", "token_file"])]
        config: Option<PathBuf>,
    },
    /// List the operators
    Ls(AdminArgs),
    /// List the operator claims and join tokens that can still be used
    Secrets(AdminArgs),
    /// Revoke an operator claim or a join token
    RevokeSecret {
        #[command(flatten)]
        admin: AdminArgs,
        /// ID of the claim or join token, as `synod operator secrets` shows it
        id: String,
    },
    /// Remove an operator, and revoke the claims and join tokens that they created
    Rm {
        #[command(flatten)]
        admin: AdminArgs,
        /// Name of the operator
        name: String,
        /// Check that the operator can be removed, without changing anything
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum SettingsCommand {
    /// Show one cluster-wide setting, or all of them
    Get {
        #[command(flatten)]
        admin: AdminArgs,
        /// Name of the setting; by default, all settings
        name: Option<String>,
    },
    /// Change one or more cluster-wide settings
    Set {
        #[command(flatten)]
        admin: AdminArgs,
        /// Settings to change, with durations in seconds; `synod settings get` lists the names
        #[arg(required = true, value_name = "NAME=VALUE")]
        changes: Vec<String>,
        /// Validate the changes and show the resulting settings, without applying them
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum AuditCommand {
    /// List changes to the cluster and other administrative actions, and who performed them, oldest
    /// first
    Ls {
        #[command(flatten)]
        admin: AdminArgs,
        /// List only the records of this operator, or of an API key as `key:NAME`
        #[arg(long, value_name = "NAME")]
        actor: Option<String>,
        /// Start at this time: RFC 3339, or a duration before now such as `24h`
        #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
        since: Option<u64>,
        /// Stop before this time, given as for --since
        #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
        until: Option<u64>,
        /// List at most this many records
        #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
        limit: u32,
        /// Continue a listing that stopped at its limit; pass the position that the earlier listing
        /// printed
        #[arg(long, value_name = "NEXT")]
        after: Option<String>,
    },
}

/// Parses an RFC 3339 time, or a duration before now, into Unix milliseconds.
fn parse_past_time(text: &str) -> Result<u64, String> {
    let ago = || {
        let ms = u64::try_from(parse_duration(text).ok()?.as_millis()).ok()?;
        Some(node::Clock::now(&node::SystemClock).0.saturating_sub(ms))
    };
    let advice = "use a time such as `2026-11-23T04:00:00Z` or a duration such as `24h`";
    node::backup::parse_time(text).or_else(ago).ok_or_else(|| advice.to_owned())
}

#[derive(Debug, Subcommand)]
pub(crate) enum ApiKeyCommand {
    /// Create an API key and print it once
    Create {
        #[command(flatten)]
        admin: AdminArgs,
        /// Name of the key, as recorded in the audit log
        name: String,
        /// Limit the key to this scope: users, messages, moderation or events; may be repeated. By
        /// default, the key has all scopes
        #[arg(long = "scope", value_name = "SCOPE", value_delimiter = ',')]
        scopes: Vec<ApiScope>,
    },
    /// List the API keys
    Ls(AdminArgs),
    /// Revoke an API key; every node refuses it within 5 seconds
    Revoke {
        #[command(flatten)]
        admin: AdminArgs,
        /// Name of the key
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user, even if registration is closed
    ///
    /// If an operator or the application created this user before, the given fields are updated.
    Create {
        #[command(flatten)]
        target: UserArgs,
        /// Set the display name
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// Read a password from this file, or from stdin if FILE is `-`; by default, the user has
        /// no password
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
    },
    /// Show a user's profile and state
    Show(UserArgs),
    /// List users in the order of their IDs
    Ls {
        #[command(flatten)]
        admin: AdminArgs,
        /// List only the IDs that start with this text
        #[arg(long, value_name = "TEXT")]
        prefix: Option<String>,
        /// Start after this ID
        #[arg(long, value_name = "ID")]
        after: Option<String>,
        /// List at most this many users
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
        limit: u32,
    },
    /// Open a session for a user and print its tokens
    Session {
        #[command(flatten)]
        target: UserArgs,
        /// Show the session under this name in the user's list of devices
        #[arg(long, value_name = "NAME")]
        device: Option<String>,
    },
    /// Replace a user's password and sign all of their devices out
    ResetPassword {
        #[command(flatten)]
        target: UserArgs,
        /// Read the password from this file; by default, from the first line of stdin
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
    },
    /// Sign all of a user's devices out
    SignOut(UserArgs),
    /// Close a user's connections and refuse all of their credentials
    Suspend(UserArgs),
    /// Lift a suspension, so that the user's sessions work again
    Unsuspend(UserArgs),
    /// Print a user's profile, memberships, messages and files as JSON lines
    Export(UserArgs),
    /// Delete a user for good; their ID is never given out again
    Delete {
        #[command(flatten)]
        target: UserArgs,
        /// Delete their messages, reactions and files too; by default, those stay
        #[arg(long)]
        erase: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct UserArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// ID of the user
    pub(crate) user: String,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// List each node's certificate and the days until it expires
    Ls(AdminArgs),
    /// Print the CA certificate that clients and operators must trust
    Ca(AdminArgs),
    /// Issue a new certificate to one node or to all nodes, without a restart
    Rotate(RotateCertArgs),
    /// Replace the cluster CA and wait for the rotation to finish, without a restart
    RotateCa {
        #[command(flatten)]
        admin: AdminArgs,
        /// Check that the rotation is possible and list the nodes that would get a new certificate,
        /// without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Replace the key that signs access tokens and invitations; those already signed stay valid
    RotateTokenKey {
        #[command(flatten)]
        admin: AdminArgs,
        /// Also reject everything that was signed with earlier keys; use this if a key was stolen.
        /// Devices get new tokens automatically, but existing invitations become invalid
        #[arg(long)]
        retire_old: bool,
        /// Check that the rotation is possible and list the keys that would be valid, without
        /// changing anything
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct RotateCertArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// ID of the node; by default, all nodes
    pub(crate) node: Option<u64>,
}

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
