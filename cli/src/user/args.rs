//! Arguments of the terminal client's commands: `register`, `login`, `logout`, `chat`, `send`,
//! `history`, `search` and `tail`.

use std::path::PathBuf;

use clap::Args;
use common::args::ClientArgs;

#[derive(Debug, Args)]
pub(crate) struct RegisterArgs {
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// ID of the new user
    pub(crate) user: String,
    /// Read the password from this file; by default, from the first line of stdin
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// ID of the user
    pub(crate) user: String,
    /// Read the password from this file; by default, from the first line of stdin
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Name of this device
    #[arg(long, value_name = "NAME", default_value = "terminal")]
    pub(crate) device: String,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LogoutArgs {
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// Sign out even if messages are lost
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ChatArgs {
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// ID of the other user or of a group; if omitted, list the conversations
    #[arg(value_name = "USER-OR-GROUP")]
    pub(crate) conversation: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct SendArgs {
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// User ID of the recipient
    #[arg(value_name = "USER", required_unless_present = "group")]
    pub(crate) to: Option<String>,
    /// Message text; by default, all of stdin
    pub(crate) text: Option<String>,
    /// Send to this group instead of a user
    #[arg(long, conflicts_with = "to")]
    pub(crate) group: Option<String>,
    /// Message text, for use with `--group`
    #[arg(long = "text", value_name = "TEXT", conflicts_with = "text")]
    pub(crate) text_option: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// ID of the other user or of a group
    #[arg(value_name = "USER-OR-GROUP")]
    pub(crate) conversation: String,
    /// Print at most this many of the newest messages
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) limit: u32,
    /// Read from the node's local replica, which may be stale, instead of using a linearizable read
    #[arg(long)]
    pub(crate) local: bool,
    /// Print one JSON object per message
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SearchArgs {
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// Words that must all occur; the last one may be a prefix
    #[arg(required = true)]
    pub(crate) words: Vec<String>,
    /// Search only the direct conversation with this user
    #[arg(long, value_name = "USER", conflicts_with = "group")]
    pub(crate) with: Option<String>,
    /// Search only this group
    #[arg(long)]
    pub(crate) group: Option<String>,
    /// Print at most this many of the newest matches
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(crate) limit: u32,
    /// Print the server's response as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TailArgs {
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// Exit after this many messages
    #[arg(long, value_name = "N")]
    pub(crate) count: Option<u64>,
    /// Print one JSON object per message
    #[arg(long)]
    pub(crate) json: bool,
}
