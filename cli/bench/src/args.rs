//! Arguments of `synod bench`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use common::address::Address;
use common::args::{ClientArgs, parse_duration};

/// The subcommands of `synod bench`.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Measure message throughput, acknowledgement latency and delivery latency
    Send(BenchSendArgs),
    /// Measure delivery to one group whose members are all connected
    Fanout(BenchFanoutArgs),
    /// Measure how long a post takes to reach the connected members of a channel, and the nodes'
    /// memory per connection (exit 12 if a member misses a post)
    Channel(BenchChannelArgs),
    /// Measure the memory and CPU cost of many idle connections to one node
    Connect(BenchConnectArgs),
    /// Measure the throughput and latency of reading history pages
    History(BenchHistoryArgs),
}

/// Options shared by the benchmarks that run many clients.
#[derive(Debug, Clone, Args)]
pub(crate) struct LoadArgs {
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// Read server CPU time from this operations port of a node on this machine; may be repeated
    #[arg(long = "operations", value_name = "HOST:PORT")]
    pub(crate) operations: Vec<Address>,
    /// Number of connections, each an authenticated device
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub(crate) clients: u32,
    #[command(flatten)]
    pub(crate) timing: TimingArgs,
}

/// Measurement window and output format.
#[derive(Debug, Clone, Args)]
pub(crate) struct TimingArgs {
    /// Measure for this long
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = parse_duration)]
    pub(crate) duration: Duration,
    /// Run the load for this long before measuring
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_duration)]
    pub(crate) warmup: Duration,
    /// Print the result as JSON on the last line of stdout
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub struct BenchSendArgs {
    #[command(flatten)]
    pub(crate) load: LoadArgs,
    /// Number of conversations to send to; by default, one per client
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) conversations: Option<u32>,
    /// Size of each message's text, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) size: u32,
    /// Send this many messages per second in total, regardless of response times (open loop); by
    /// default, each client sends its next message once the previous one is acknowledged (closed
    /// loop). An open loop does not resend a message that a node refuses because of load
    #[arg(long, value_name = "PER-SECOND", conflicts_with = "in_flight")]
    pub(crate) rate: Option<f64>,
    /// Keep this many messages in flight per connection in a closed loop
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) in_flight: u32,
    /// Also measure how long a new message takes to become searchable
    #[arg(long)]
    pub(crate) search: bool,
    /// Register this webhook for every user, so that it gets the push notifications of offline
    /// receivers
    #[arg(long, value_name = "URL")]
    pub(crate) push: Option<String>,
    /// Make receivers send delivery receipts
    #[arg(long)]
    pub(crate) confirm: bool,
    /// Choose which receivers are connected; delivery latency is measured at the connected
    /// receivers
    #[arg(long, value_name = "MODE", default_value = "sample")]
    pub(crate) readers: ReaderMode,
    /// Also follow the event feed with the API key or operator token in this file, and measure the
    /// consumer's rate and lag
    #[arg(long, value_name = "KEY-FILE")]
    pub(crate) feed: Option<std::path::PathBuf>,
}

/// Which receivers of a benchmark are connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReaderMode {
    /// Connect one receiver in sixteen
    Sample,
    /// Connect all receivers
    All,
}

impl ReaderMode {
    pub(crate) fn name(self) -> &'static str {
        match self {
            ReaderMode::Sample => "sample",
            ReaderMode::All => "all",
        }
    }
}

#[derive(Debug, Args)]
pub struct BenchFanoutArgs {
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// Read server CPU time from this operations port of a node on this machine; may be repeated
    #[arg(long = "operations", value_name = "HOST:PORT")]
    pub(crate) operations: Vec<Address>,
    /// Number of group members, not counting the sender
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1023))]
    pub(crate) members: u32,
    /// Size of each message's text, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) size: u32,
    /// Keep this many messages in flight: the next is sent when one has reached every member
    /// (closed loop)
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(crate) in_flight: u32,
    /// Send this many messages per second instead, regardless of response times (open loop)
    #[arg(long, value_name = "PER-SECOND", conflicts_with = "in_flight")]
    pub(crate) rate: Option<f64>,
    /// Make members send delivery receipts
    #[arg(long)]
    pub(crate) confirm: bool,
    #[command(flatten)]
    pub(crate) timing: TimingArgs,
}

#[derive(Debug, Args)]
pub struct BenchChannelArgs {
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// Read a node's memory usage from this operations port; repeat it for every node
    #[arg(long = "operations", value_name = "HOST:PORT")]
    pub(crate) operations: Vec<Address>,
    /// Number of members, not counting the owner who posts
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) members: u32,
    /// Number of members that are connected, spread over the nodes; by default, all. A node accepts
    /// 4,096 connections from one address by default
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) connected: Option<u32>,
    /// Number of posts; the next is sent after one has reached every connected member
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) posts: u32,
    /// Wait this long before each post
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    pub(crate) pause: Duration,
    /// Size of each post's text, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) size: u32,
    /// Do not measure memory, which saves waiting twice for it to settle
    #[arg(long)]
    pub(crate) no_memory: bool,
    /// Print the result as JSON on the last line of stdout
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub struct BenchConnectArgs {
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// Read the node's memory usage from this operations port
    #[arg(long = "operations", value_name = "HOST:PORT")]
    pub(crate) operations: Vec<Address>,
    /// Number of connections to the first node, each an authenticated device
    #[arg(long, value_name = "N", default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub(crate) connections: u32,
    #[command(flatten)]
    pub(crate) timing: TimingArgs,
}

#[derive(Debug, Args)]
pub struct BenchHistoryArgs {
    #[command(flatten)]
    pub(crate) load: LoadArgs,
    /// Number of pages in the conversation that is read
    #[arg(long, value_name = "N", default_value_t = 40, num_args = 0..=1, default_missing_value = "40")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) pages: u32,
    /// Number of messages per page
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(crate) page_size: u32,
    /// Read from the node's local replica, which may be stale, instead of using linearizable reads
    #[arg(long)]
    pub(crate) local: bool,
}
