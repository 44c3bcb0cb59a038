//! Adds nodes to the cluster. Each starts with an empty disk and a join token.
//!
//! Three kinds of node join this way: all nodes but the first in a cluster created with
//! `synod init`, replacement nodes (which get a new id), and nodes that grow the cluster.

use std::fs;
use std::process::ExitStatus;

use serde_json::Value;

use super::error::{ErrorContext as _, HarnessError};
use super::{Cluster, files, shell};

impl Cluster {
    /// Runs `synod init` for node 1 and configures the other nodes to join with its token. Starts
    /// no node.
    pub(super) fn bootstrap_with_init(&mut self) -> Result<(), HarnessError> {
        let file = files::write_bootstrap_config(&self.plan, &self.run_dir, 1, &self.data_dir(1))?;
        let file = file.display().to_string();
        let others = (self.node_count() - 1).to_string();
        let synod = self.plan.synod.display().to_string();
        let output =
            shell::run(&synod, &["init", "--config", &file, "--others", &others, "--json"])?;
        let init_output: Value =
            serde_json::from_str(&output).context("parsing the output of synod init")?;
        let text = |field: &str| init_output[field].as_str().unwrap_or_default().to_owned();
        let ca_path = self.run_dir.join("ca.pem");
        fs::copy(text("ca"), &ca_path).context(ca_path.display())?;
        self.ca = fs::read(&ca_path).context(ca_path.display())?;
        self.claim_secret = text("claim");
        for node in self.all_nodes().into_iter().skip(1) {
            files::write_joiner_config(&self.plan, &self.run_dir, node, &self.data_dir(node))?;
            self.node_mut(node).set_join_token(text("joinToken"));
        }
        Ok(())
    }

    /// Returns the cluster's id for a node, given the harness's own number for it. A node that has
    /// rejoined has had several ids, and this returns the latest.
    #[must_use]
    pub(crate) fn node_id(&self, node: u8) -> u64 {
        self.ids.latest_id(node)
    }

    /// Returns whether no voter move is in progress or planned.
    pub(crate) fn rebalance_idle(&mut self) -> Result<bool, HarnessError> {
        let plan = self.admin(&["rebalance", "status"])?;
        let is_empty = |name: &str| plan[name].as_array().is_none_or(Vec::is_empty);
        Ok(is_empty("moving") && is_empty("moves"))
    }

    /// Returns whether the cluster lists exactly the expected number of nodes, all are ready, and
    /// no rebalancing is pending.
    pub(crate) fn check_healthy(&mut self) -> Result<bool, HarnessError> {
        let listed = self.admin(&["node", "ls"])?;
        let nodes = listed["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
        let ready = nodes.iter().filter(|node| node["state"] == "ready").count();
        Ok(ready == nodes.len()
            && ready == usize::from(self.node_count())
            && self.rebalance_idle()?)
    }

    /// Kills a node, wipes its data and starts it as a new node. The join token comes from running
    /// the admin command `args`. Does not wait for the join to finish.
    pub(crate) fn wipe_and_rejoin(&mut self, node: u8, args: &[&str]) -> Result<(), HarnessError> {
        self.kill(node)?;
        let token = self.create_token(args)?;
        self.join_with_empty_disk(node, token)
    }

    /// Runs the admin command `args` and returns the token in its output.
    pub(crate) fn create_token(&mut self, args: &[&str]) -> Result<String, HarnessError> {
        let output = self.admin(args)?;
        let token = output["token"].as_str().map(str::to_owned);
        token.ok_or_else(|| HarnessError::new(format!("the output has no token: {output}")))
    }

    /// Creates the next node that the plan reserves for growth and returns its number. It still has
    /// to join.
    pub(crate) fn add_planned_node(&mut self) -> Result<u8, HarnessError> {
        let remaining = self.plan.joining_nodes.checked_sub(1);
        let remaining =
            remaining.ok_or_else(|| HarnessError::new("the plan has no more nodes to add"))?;
        let node = self.node_count() + 1;
        self.create_node(node)?;
        self.plan.nodes = node;
        self.plan.joining_nodes = remaining;
        Ok(node)
    }

    /// Deletes the node with the highest number, which the cluster has removed. The node may be
    /// added again later.
    ///
    /// A removed node is expected to exit successfully, so its exit is recorded only if it has
    /// another status.
    pub(crate) fn delete_last_node(&mut self) -> Result<(), HarnessError> {
        let number = self.node_count();
        let exit = self.node_mut(number).collect_exit();
        self.exits.extend(exit.filter(|exit| exit.status != ExitStatus::default().to_string()));
        self.kill(number)?;
        if let Some(mut node) = self.nodes.remove(&number) {
            node.cgroups.remove();
            node.disk.remove(self.keep_disks);
        }
        self.plan.nodes = number - 1;
        self.plan.joining_nodes += 1;
        Ok(())
    }

    /// Wipes a node's data and starts it with a join token. Does not wait for the join.
    pub(crate) fn join_with_empty_disk(
        &mut self,
        node: u8,
        token: String,
    ) -> Result<(), HarnessError> {
        let data = self.data_dir(node);
        self.node_mut(node).disk.mount()?;
        shell::run("rm", &["-rf", &*data.to_string_lossy()])?;
        files::write_joiner_config(&self.plan, &self.run_dir, node, &data)?;
        self.node_mut(node).set_join_token(token);
        self.start(node)
    }

    /// Returns whether a majority of the nodes other than `node` list `id` as a member. The node
    /// itself is not asked, because it keeps its old cluster config if it was removed while
    /// partitioned.
    pub(crate) fn is_known(&self, id: u64, node: u8) -> bool {
        let probe = self.probe();
        let others = self.all_nodes().into_iter().filter(|other| *other != node);
        let statuses = others.filter_map(|other| probe.status(other).ok());
        let listed_by =
            statuses.filter(|status| status.nodes.iter().any(|peer| peer.id == id)).count();
        listed_by * 2 > usize::from(self.node_count() - 1)
    }
}
