//! Arguments of `synod demo`. The doc comments on fields are the `--help` text.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use common::args::parse_duration;

/// The options of `synod demo`.
#[derive(Debug, Args)]
pub struct DemoArgs {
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
    /// Create a new cluster with this many shards [default: one per node and at least 3, as in production]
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
