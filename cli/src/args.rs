//! Command-line definitions for clap. The doc comments on these types are the `--help` text.
//! `help` adds the command groups and the `examples`; the implementations are in `commands`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand, ValueEnum};

mod admin;
mod api_key;
mod backup;
mod bench;
mod cert;
mod chat;
mod config;
mod dead_letter;
mod diagnostics;
mod examples;
mod help;
mod placement;
mod recover;
mod upgrade;
mod user;

pub(crate) use admin::{
    AdminArgs, AuditCommand, ClusterArgs, InitArgs, JoinTokenArgs, OperationsArgs, OperatorCommand,
    SettingsCommand, ShowNodeArgs,
};
pub(crate) use api_key::ApiKeyCommand;
pub(crate) use backup::{
    BackupCommand, BackupFetchArgs, BackupLsArgs, BackupNowArgs, BackupSelector, BackupVerifyArgs,
    RestoreArgs,
};
pub(crate) use bench::{
    BenchChannelArgs, BenchCommand, BenchConnectArgs, BenchFanoutArgs, BenchHistoryArgs,
    BenchSendArgs, ReaderMode,
};
pub(crate) use cert::{CertCommand, RotateCertArgs};
pub(crate) use chat::{
    ChatArgs, HistoryArgs, LoginArgs, LogoutArgs, RegisterArgs, SearchArgs, SendArgs, TailArgs,
};
pub(crate) use config::ConfigCommand;
pub(crate) use dead_letter::{DeadLetterCommand, DeadLetterSelector};
pub(crate) use diagnostics::{
    BundleArgs, DebugCommand, DoctorArgs, InspectArgs, TopArgs, TraceCommand,
};
pub(crate) use help::{command_with_help, parse};
pub(crate) use placement::{
    DecommissionArgs, DrainNodeArgs, FreezeShardArgs, NodeChangeArgs, RebalanceCommand,
    ReleaseReserveArgs, ReplaceNodeArgs, ShardArgs, SplitShardArgs, TransferShardArgs, WaitArgs,
};
pub(crate) use recover::{
    AcceptLossArgs, ApplyRecoveryArgs, MergeRecoveryArgs, PlanRecoveryArgs, RecoverCommand,
};
pub(crate) use upgrade::{FinishUpgradeArgs, UpgradeCommand};
pub(crate) use user::{UserArgs, UserCommand};

/// The help section of the options that locate a cluster and authenticate to it.
const CONNECTION_HEADING: &str = "Connection options";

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
}

#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Stop after this time (at least 5s unless --no-chaos is set) and print the verdict; by
    /// default, run until Ctrl-C
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
    pub(crate) run_for: Option<Duration>,
    /// Seed the random number generator, to repeat a schedule of faults and messages
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Start allocating ports here; node i (from 0) uses the ten ports from PORT_BASE + 10 * i
    #[arg(long, default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1024..=65500))]
    pub(crate) port_base: u16,
    /// Start this many nodes (3 to 9); each shard is stored on three of them
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=9))]
    pub(crate) nodes: u16,
    /// Create a new cluster with this many shards [default: 16, as in production]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) shards: Option<u32>,
    /// Keep all data in this directory instead of a temporary one
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Do not inject faults
    #[arg(long)]
    pub(crate) no_chaos: bool,
    /// Print the verdict as JSON on the last line of stdout, and everything else to stderr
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
}

/// Connection and authentication options of the commands that act as a user.
#[derive(Debug, Clone, Args)]
pub(crate) struct ClientArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Use this session file, as written by `synod login`; by default, the session saved in the
    /// context. For `bench`: an operator's token or an API key, needed if registration is closed
    #[arg(long, value_name = "FILE", help_heading = CONNECTION_HEADING)]
    pub(crate) token_file: Option<PathBuf>,
    /// Connect over QUIC, WebSocket or WebTransport; by default QUIC, falling back to WebSocket if
    /// UDP is blocked (`bench` does not fall back); `rest` is for `bench send` only
    #[arg(long, value_enum, help_heading = CONNECTION_HEADING)]
    pub(crate) transport: Option<TransportArg>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum TransportArg {
    #[default]
    Quic,
    Ws,
    WebTransport,
    Rest,
}

impl TryFrom<TransportArg> for client::Transport {
    type Error = crate::exit::Failure;

    fn try_from(transport: TransportArg) -> Result<Self, Self::Error> {
        match transport {
            TransportArg::Quic => Ok(Self::Quic),
            TransportArg::Ws => Ok(Self::WebSocket),
            TransportArg::WebTransport => Ok(Self::WebTransport),
            TransportArg::Rest => {
                Err(Self::Error::usage("only `synod bench send` takes --transport rest"))
            }
        }
    }
}

impl TransportArg {
    pub(crate) fn name(self) -> &'static str {
        match self {
            TransportArg::Quic => "quic",
            TransportArg::Ws => "ws",
            TransportArg::WebTransport => "web-transport",
            TransportArg::Rest => "rest",
        }
    }
}

/// Parses a duration such as `500ms`, `30s`, `5m` or `1h`. A bare number means seconds.
fn parse_duration(text: &str) -> Result<Duration, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let number: f64 = digits
        .parse()
        .map_err(|_| format!("invalid duration `{text}`: use a value such as `30s`"))?;
    // humantime parses only the unit, because it rejects numbers such as `.5` and `1e3`.
    let unit = if digits == text { "s" } else { &text[digits.len()..] };
    let unit = humantime::parse_duration(&format!("1{unit}")).map_err(|error| error.to_string())?;
    let seconds = number * unit.as_secs_f64();
    if !(0.0..=31_536_000.0).contains(&seconds) {
        return Err("the duration must be between 0 and one year".into());
    }
    Ok(Duration::from_secs_f64(seconds))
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

    #[test]
    fn durations_are_parsed_with_their_unit() {
        assert_eq!(parse_duration("30s"), Ok(Duration::from_secs(30)));
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("1.5m"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_duration("8"), Ok(Duration::from_secs(8)));
        assert_eq!(parse_duration(".5d"), Ok(Duration::from_secs(43_200)));
        for invalid in ["", "s", "10 parsecs", "-1s", "1x", "366d", "1e300h", "nan", "inf"] {
            assert!(parse_duration(invalid).is_err(), "{invalid}");
        }
    }
}
