//! Forms a cluster of local processes with the operator's commands.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::{Home, TestNode};

/// The name of the CLI context that holds the operator's credentials.
const CONTEXT: &str = "synod";

/// A cluster that its first node bootstrapped and the others joined.
pub struct Cluster {
    /// The binary and directory with which the operator's commands are run.
    pub home: Home,
    /// The nodes, in the order of joining.
    pub nodes: Vec<TestNode>,
    /// The CA certificate, in the first node's directory.
    pub ca: PathBuf,
    /// The join token that `init` printed.
    pub join_token: String,
    /// The first operator's claim secret, already used.
    pub claim_secret: String,
}

impl Cluster {
    /// Bootstraps a one-node cluster, and registers its first operator, `ada`, with the claim
    /// secret. The cluster's join token lets `others` more nodes join.
    pub fn bootstrap(home: &Home, first: TestNode, others: usize) -> Result<Cluster, String> {
        let others = others.to_string();
        let init =
            home.run_json(&["init", "--config", first.config_path(), "--others", &others])?;
        let text = |field: &str| {
            init[field].as_str().map(str::to_owned).ok_or(format!("synod init printed no {field}"))
        };
        let address = first.client.to_string();
        let ca = text("ca")?;
        let secret = text("claim")?;
        let mut cluster = Cluster {
            home: home.clone(),
            nodes: Vec::new(),
            ca: PathBuf::from(&ca),
            join_token: text("joinToken")?,
            claim_secret: secret.clone(),
        };
        cluster.add(first, None)?;
        let target = ["--addr", &address, "--ca", &ca, "--ctx", CONTEXT];
        let claim = [&["operator", "claim", &secret, "--name", "ada"][..], &target].concat();
        home.polling
            .until("the operator claim succeeds", || home.run_json(&claim).map(|_| true))?;
        Ok(cluster)
    }

    /// Starts a node and waits until it serves requests. A node that joins the cluster is not yet
    /// ready at that point; see [`TestNode::id_if_ready`].
    pub fn add(&mut self, mut node: TestNode, join: Option<&str>) -> Result<(), String> {
        node.try_start(&self.home, join)?;
        node.try_wait_until_serving(self.home.polling)?;
        self.nodes.push(node);
        Ok(())
    }

    /// Returns the client addresses of the nodes.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.client).collect()
    }

    /// Returns the file with the operator's token.
    pub fn operator_token_file(&self) -> PathBuf {
        self.home.path.join(format!("config/synod/contexts/{CONTEXT}.operator"))
    }

    /// Returns `args`, followed by the options that make the command run as the operator against
    /// the nodes at `addresses`.
    pub fn operator_args(&self, args: &[&str], addresses: &[SocketAddr]) -> Vec<String> {
        let [ca, token] =
            [&self.ca, &self.operator_token_file()].map(|it| it.display().to_string());
        let args = args.iter().copied().chain(["--ca", &ca, "--token-file", &token]);
        let addresses = addresses.iter().map(|address| format!("--addr={address}"));
        args.map(str::to_owned).chain(addresses).collect()
    }
}
