//! Arguments of `synod cert`.

use clap::{Args, Subcommand};

use super::AdminArgs;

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
        /// Also reject everything signed with earlier keys, as needed after a key was stolen.
        /// Devices get new tokens automatically; invitations become invalid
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
