//! The arguments of `api-key`.

use clap::Subcommand;
use cluster_config::ApiScope;

use super::AdminArgs;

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
