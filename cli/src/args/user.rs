//! Arguments of `synod user`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::AdminArgs;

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
