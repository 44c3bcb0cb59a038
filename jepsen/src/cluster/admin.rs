//! Runs admin commands against the cluster through the `synod` CLI.
//!
//! The harness becomes the cluster's operator (it claims the cluster) by presenting a secret whose
//! hash is in the nodes' config. Commands run in the client namespace, so they are subject to the
//! same partitions as clients.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::error::{ErrorContext as _, HarnessError};
use super::time::poll_until;
use super::{Cluster, shell};

/// The secret with which the harness claims the cluster. It is not used if `synod init` generated a
/// secret.
pub(super) const CLAIM_SECRET: &str = "the harness of the black box claims this cluster";
/// The harness's name in the audit log.
const OPERATOR_NAME: &str = "jepsen";
/// How long a command is retried. Long enough for the cluster to elect a leader.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the hex SHA-256 of the claim secret, as it appears in node configs.
pub(super) fn claim_hash() -> String {
    hex::encode(Sha256::digest(CLAIM_SECRET))
}

impl Cluster {
    /// Runs an admin command, such as `node drain 2`, and returns its JSON output. Retries on
    /// failure, so the command must be idempotent.
    ///
    /// # Errors
    /// The last error, if the command does not succeed in time.
    pub(crate) fn admin(&mut self, args: &[&str]) -> Result<Value, HarnessError> {
        self.admin_via(args, 1)
    }

    /// Like [`Self::admin`], but contacts `node` first.
    ///
    /// # Errors
    /// The last error, if the command does not succeed in time.
    pub(crate) fn admin_via(&mut self, args: &[&str], node: u8) -> Result<Value, HarnessError> {
        if !self.claimed {
            let secret = self.claim_secret.clone();
            self.run_with_retries(&["operator", "claim", &secret, "--name", OPERATOR_NAME], node)?;
            self.claimed = true;
        }
        let output = self.run_with_retries(args, node)?;
        serde_json::from_str(&output).context(args.join(" "))
    }

    /// Starts a long-running admin command that contacts `node` first, without retrying or waiting.
    ///
    /// # Errors
    /// If the binary cannot be started.
    pub(crate) fn spawn_admin(&self, args: &[&str], node: u8) -> Result<Child, HarnessError> {
        let mut command = self.in_client_namespace(self.admin_command(args, usize::from(node - 1)));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().context(args.join(" "))
    }

    fn run_with_retries(&self, args: &[&str], node: u8) -> Result<String, HarnessError> {
        let mut last_error = HarnessError::new("the command was not attempted");
        let mut first = usize::from(node - 1);
        let output = poll_until(RETRY_TIMEOUT, RETRY_INTERVAL, || {
            let result =
                shell::run_command(self.in_client_namespace(self.admin_command(args, first)), None);
            // Start the next attempt at another node. The node that was just tried may be
            // partitioned from its peers, in which case it responds but cannot execute the command.
            first += 1;
            result.map_err(|error| last_error = error).ok()
        });
        output.ok_or(last_error)
    }

    /// Builds the command, with the node list rotated to start at index `first`.
    fn admin_command(&self, args: &[&str], first: usize) -> Command {
        let mut all = self.all_nodes();
        let count = all.len();
        all.rotate_left(first % count);
        let nodes: Vec<String> =
            all.into_iter().map(|node| self.client_addr(node).to_string()).collect();
        let mut command = Command::new(&self.plan.synod);
        command.args(args).args(["--json", "--addr", &nodes.join(",")]);
        command.arg("--ca").arg(self.run_dir.join("ca.pem"));
        command.arg("--token-file").arg(self.run_dir.join("operator.token"));
        // Keep the CLI's saved contexts separate from the user's own.
        command.env("HOME", &self.run_dir).env("XDG_CONFIG_HOME", &self.run_dir);
        command
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn claim_hash_is_64_hex_digits() {
        let hash = super::claim_hash();
        assert_eq!(hash.len(), 64);
        assert!(hash.bytes().all(|byte| byte.is_ascii_hexdigit()));
    }
}
