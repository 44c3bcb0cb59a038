//! Command-line definitions for clap. The doc comments on these types are the `--help` text.
//!
//! The `help` module adds the command groups, and the examples from the `examples` module. Each
//! command's own arguments are defined next to its implementation.

use bench::BenchCommand;
use clap::{Parser, Subcommand};
use demo::DemoArgs;

use crate::admin::OperationsArgs;
use crate::cluster::args::{
    ApiKeyCommand, AuditCommand, BackupCommand, CertCommand, DeadLetterCommand, DebugCommand,
    NodeCommand, OperatorCommand, RebalanceCommand, SettingsCommand, ShardCommand, TopArgs,
    TraceCommand, UpgradeCommand, UserCommand,
};
use crate::server::args::{
    ConfigCommand, DevArgs, DoctorArgs, InitArgs, InspectArgs, RecoverCommand, RestoreArgs,
    StartArgs,
};
use crate::user::args::{
    ChatArgs, HistoryArgs, LoginArgs, LogoutArgs, RegisterArgs, SearchArgs, SendArgs, TailArgs,
};

mod examples;
mod help;

pub(crate) use help::{command_with_help, parse};

/// Run, administer and use Synod, a messenger backend replicated with Raft
#[derive(Debug, Parser)]
#[command(name = "synod", version = crate::VERSION, propagate_version = true)]
#[command(arg_required_else_help = true, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The top-level commands. Each variant is one titled group in `synod --help`; the groups do not
/// appear on the command line.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Run(RunGroup),
    #[command(flatten)]
    Cluster(ClusterGroup),
    #[command(flatten)]
    Recovery(RecoveryGroup),
    #[command(flatten)]
    Chat(ChatGroup),
    #[command(flatten)]
    Diagnostics(DiagnosticsGroup),
    #[command(flatten)]
    Shell(ShellGroup),
}

#[derive(Debug, Subcommand)]
pub(crate) enum RunGroup {
    /// Try Synod on a local cluster
    ///
    /// Starts nodes and chat bots, kills and partitions one node at a time while the bots chat, and
    /// then verifies that no message was lost, duplicated or reordered (exit 12 otherwise). While
    /// the demo runs, other commands reach it through the context `demo`.
    Demo(DemoArgs),
    /// Run one node on this machine, to develop an application against
    ///
    /// Sets up a node that listens only on loopback and keeps its data, and prints an API key and a
    /// page with which two people can chat. It gives a token to anyone who asks, for any name. Other
    /// commands reach it through the context `synod-dev`.
    Dev(DevArgs),
    /// Initialize the first node of a new cluster
    ///
    /// Prints a join token for the other nodes (see `synod start --join`) and a one-time secret for
    /// the first operator (see `synod operator claim`). Start the node afterwards with
    /// `synod start`.
    Init(InitArgs),
    /// Run a node in the foreground
    Start(StartArgs),
    /// Check, show or reload a node's configuration file
    #[command(subcommand)]
    Config(ConfigCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterGroup {
    /// Show the status of the cluster and of each node
    Status(OperationsArgs),
    /// Check that the cluster is serving and can lose a node
    ///
    /// Exits with 0 if the cluster is healthy, 10 if it is unhealthy (it cannot serve requests) and
    /// 11 if it is degraded (it serves requests with reduced fault tolerance).
    Health(OperationsArgs),
    /// List, add, drain, replace and remove nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// List, inspect, transfer, freeze and split shards
    ///
    /// A shard is a Raft group that stores a part of the users and conversations.
    #[command(subcommand)]
    Shard(ShardCommand),
    /// Plan, start or pause the rebalancing of voters and leaders
    #[command(subcommand)]
    Rebalance(RebalanceCommand),
    /// Show or change cluster-wide settings
    #[command(subcommand)]
    Settings(SettingsCommand),
    /// Manage the operators who may administer the cluster
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// Manage the API keys of your application's backend
    #[command(subcommand)]
    ApiKey(ApiKeyCommand),
    /// Create, list, suspend, export and delete users
    #[command(subcommand)]
    User(UserCommand),
    /// Import users, groups and messages from another system
    ///
    /// Input lines that the cluster already has are skipped, so running the same command again
    /// resumes an interrupted import. Instead of an operator's token, you may use an API key with
    /// the scopes `users` and `messages`.
    Import(crate::cluster::import::ImportArgs),
    /// List or rotate certificates, the CA and token signing keys
    #[command(subcommand)]
    Cert(CertCommand),
    /// Track and finish a rolling upgrade
    ///
    /// The cluster's feature level determines which formats its nodes write. It can be raised once
    /// every node runs a release that supports the next level.
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Show the audit log of cluster changes and administrative acts
    #[command(subcommand)]
    Audit(AuditCommand),
    /// List, retry or discard failed push notifications
    #[command(subcommand)]
    DeadLetter(DeadLetterCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum RecoveryGroup {
    /// Create, list, fetch and verify cluster backups
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Create a new cluster from a backup
    ///
    /// Restores the backup into the empty data directory of one node. Start that node afterwards
    /// with `synod start`.
    Restore(RestoreArgs),
    /// Recover a cluster that has permanently lost its quorum
    #[command(subcommand)]
    Recover(RecoverCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ChatGroup {
    /// Register a new user
    ///
    /// Works only while the cluster setting `open_registration` is true.
    Register(RegisterArgs),
    /// Log in as a user and save the session for the other commands
    Login(LoginArgs),
    /// End this device's session and delete its messages and keys
    ///
    /// Refuses, with exit code 5, if the device has unsent messages or encrypted messages that are
    /// not in the key backup.
    Logout(LogoutArgs),
    /// Chat interactively with a user or a group
    ///
    /// Messages written while offline are sent after reconnecting. Type /help for the chat's
    /// commands. If stdin is not a terminal, each of its lines is sent as a message.
    Chat(ChatArgs),
    /// Send one message and print its canonical ID
    Send(SendArgs),
    /// Print the message history of a conversation
    History(HistoryArgs),
    /// Search messages by text
    Search(SearchArgs),
    /// Print messages as they arrive
    Tail(TailArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum DiagnosticsGroup {
    /// Check that this machine is ready to run a node
    ///
    /// Works before and after the node is started. Exits with 0 if all checks pass, 10 if one fails
    /// and 11 if there are warnings.
    Doctor(DoctorArgs),
    /// Show a live view of nodes, busy shards, connections and queues
    Top(TopArgs),
    /// Show where a message spent its time
    #[command(subcommand)]
    Trace(TraceCommand),
    /// Inspect the data directory of a stopped node
    Inspect(InspectArgs),
    /// Collect diagnostics for a bug report
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Run a benchmark against a cluster
    #[command(subcommand)]
    Bench(BenchCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ShellGroup {
    /// Print a tab completion script for bash, zsh or fish
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write a manual page for every command
    ManPages {
        /// Directory for the pages, which is created if it is missing
        dir: std::path::PathBuf,
    },
}

#[cfg(test)]
mod tests {
    mod docs;
    mod help;

    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn clap_definitions_are_consistent() {
        command_with_help().debug_assert();
    }

    #[test]
    fn bench_history_accepts_pages_flag_without_a_value() {
        for extra_args in [&["--pages", "--json"][..], &["--pages", "9", "--json"], &["--json"]] {
            let line = [&["synod", "bench", "history"][..], extra_args].concat();
            let parsed = Cli::command().try_get_matches_from(&line);
            assert!(parsed.is_ok(), "{line:?}: {parsed:?}");
        }
    }
}
