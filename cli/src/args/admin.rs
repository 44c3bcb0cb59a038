//! Options for locating a cluster and authenticating to its admin API, and the arguments of `init`,
//! `operator`, `node show`, `node join-token`, `settings` and `audit`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

use super::CONNECTION_HEADING;
use crate::address::Address;

/// Options that locate the cluster: a context, or addresses and a CA certificate.
#[derive(Debug, Clone, Args)]
pub(crate) struct ClusterArgs {
    /// Use this context (a saved cluster profile, written by `synod operator claim` or a running
    /// demo); by default $SYNOD_CTX, else the only context, else `demo`
    #[arg(long, value_name = "NAME", help_heading = CONNECTION_HEADING)]
    pub(crate) ctx: Option<String>,
    /// Connect to this client address of a node instead of using a context; may be repeated
    #[arg(long, value_name = "HOST:PORT", requires = "ca", value_delimiter = ',', help_heading = CONNECTION_HEADING)]
    pub(crate) addr: Vec<Address>,
    /// Trust the CA certificate in this file to verify the nodes
    #[arg(long, value_name = "FILE", requires = "addr", help_heading = CONNECTION_HEADING)]
    pub(crate) ca: Option<PathBuf>,
}

/// Connection, authentication and output options of the commands that use the admin API.
#[derive(Debug, Clone, Args)]
pub(crate) struct AdminArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Read the operator token from this file; by default, the token saved in the context
    #[arg(long, value_name = "FILE", help_heading = CONNECTION_HEADING)]
    pub(crate) token_file: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Options of the commands that query each node, through the admin API or its operations port.
#[derive(Debug, Args)]
pub(crate) struct OperationsArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// Query this operations port (a node's plain HTTP port for metrics and health checks) instead
    /// of the admin API; only backup commands need a token there. May be repeated
    #[arg(long = "operations", value_name = "HOST:PORT", help_heading = CONNECTION_HEADING)]
    pub(crate) operations: Vec<Address>,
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
        /// Authenticate with the key of the local node that uses this configuration file, for when
        /// no operator token is left. Requires read access to the node key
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
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = super::parse_duration)]
    pub(crate) ttl: Duration,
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
    /// List cluster changes and administrative acts with who made them, oldest first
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
        /// Continue a list that reached its limit, from the position that it printed
        #[arg(long, value_name = "NEXT")]
        after: Option<String>,
    },
}

/// Parses an RFC 3339 time, or a duration before now, into Unix milliseconds.
fn parse_past_time(text: &str) -> Result<u64, String> {
    let ago = || {
        let ms = u64::try_from(super::parse_duration(text).ok()?.as_millis()).ok()?;
        Some(node::Clock::now(&node::SystemClock).0.saturating_sub(ms))
    };
    let advice = "use a time such as `2026-11-23T04:00:00Z` or a duration such as `24h`";
    node::backup::parse_time(text).or_else(ago).ok_or_else(|| advice.to_owned())
}
