//! Operator actions under load: draining a node, transferring leadership, and moving voters off a
//! node and back. They use the cluster API and should be harmless by themselves.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use crate::cluster::{Cluster, HarnessError, poll_until};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::rng::SeededRng;

/// Time allowed for earlier voter moves to finish.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time allowed for one leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::nemesis) enum OperatorAction {
    /// Drains a node of all leadership. Healing undrains it.
    Drain,
    /// Makes one node the leader of every shard in which it is a voter. The cluster soon rebalances
    /// the leaderships again.
    Transfer,
    /// Starts decommissioning a node, which moves its voters to other nodes.
    ///
    /// One of the node's shards is first frozen with `synod shard freeze`. The node therefore stays
    /// a voter of that shard and is never removed from the cluster. Healing cancels the
    /// decommission.
    MoveVoters,
}

/// Performs an operator action on one node.
#[derive(Debug)]
pub(in crate::nemesis) struct OperatorFault {
    name: &'static str,
    action: OperatorAction,
    node: u8,
    /// The shards in which the node was a voter before the action.
    voter_shards: Vec<u64>,
    /// The shards whose leadership the node was observed to take over.
    transferred: Vec<u64>,
    started: bool,
    /// Whether a decommission was requested.
    decommissioning: bool,
}

impl OperatorFault {
    pub(in crate::nemesis) fn new(name: &'static str, action: OperatorAction) -> Self {
        Self {
            name,
            action,
            node: 0,
            voter_shards: Vec::new(),
            transferred: Vec::new(),
            started: false,
            decommissioning: false,
        }
    }

    fn current_voter_shards(&self, cluster: &mut Cluster) -> Result<Vec<u64>, HarnessError> {
        let id = cluster.node_id(self.node).to_string();
        let output = cluster.admin(&["node", "show", &id])?;
        let voter_shards = output["votes"].as_array().map(Vec::as_slice).unwrap_or_default();
        Ok(voter_shards.iter().filter_map(Value::as_u64).collect())
    }

    fn led_groups(&self, cluster: &Cluster) -> BTreeSet<u64> {
        let led = cluster.leaders().into_iter().filter(|(_, (node, _))| *node == self.node);
        led.map(|(group, _)| u64::from(group)).collect()
    }

    /// Transfers the leadership of the shards one at a time, and waits to observe each transfer
    /// before it requests the next.
    ///
    /// Checking only at the end would not work, because the cluster may have rebalanced the first
    /// shard's leadership again by then.
    fn transfer_leadership(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        let node = cluster.node_id(self.node).to_string();
        let already_led = self.led_groups(cluster);
        self.transferred.clear();
        for shard in self.voter_shards.iter().filter(|shard| !already_led.contains(shard)) {
            cluster.admin(&["shard", "transfer", &shard.to_string(), "--to", &node])?;
            let taken_over = || self.led_groups(cluster).take(shard);
            let taken_over = poll_until(TRANSFER_TIMEOUT, TRANSFER_POLL_INTERVAL, taken_over);
            self.transferred.extend(taken_over);
        }
        Ok(())
    }

    fn start(&mut self, cluster: &mut Cluster) -> Result<String, HarnessError> {
        let node = cluster.node_id(self.node).to_string();
        self.started = true;
        match self.action {
            OperatorAction::Drain => {
                cluster.admin(&["node", "drain", &node])?;
            }
            OperatorAction::Transfer => self.transfer_leadership(cluster)?,
            OperatorAction::MoveVoters => {
                cluster.admin(&["shard", "freeze", &self.voter_shards[0].to_string()])?;
                // Give up if voters were already being moved. Freezing the shard does not stop a
                // move that is in progress, and that move could take the node out of the last shard
                // in which it votes.
                if !cluster.rebalance_idle()?
                    || !self.current_voter_shards(cluster)?.contains(&self.voter_shards[0])
                {
                    return Err(HarnessError::new("voters were already being moved"));
                }
                self.decommissioning = true;
                cluster.admin(&["node", "decommission", &node])?;
            }
        }
        Ok(format!("n{}, a voter in shards {:?}", self.node, self.voter_shards))
    }
}

impl Fault for OperatorFault {
    fn spec(&self) -> FaultSpec {
        FaultSpec {
            name: self.name,
            impact: FaultImpact::Degraded,
            targets_leader: self.action == OperatorAction::Drain,
        }
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        scope: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        self.node = match self.action {
            OperatorAction::Drain => scope.victims[0],
            OperatorAction::Transfer | OperatorAction::MoveVoters => *rng.pick(&scope.victims),
        };
        let is_idle = || cluster.rebalance_idle().is_ok_and(|is_idle| is_idle).then_some(());
        if self.action == OperatorAction::MoveVoters
            && poll_until(REBALANCE_TIMEOUT, POLL_INTERVAL, is_idle).is_none()
        {
            return Err(SkippedFault::new("voters are still being moved"));
        }
        self.voter_shards = self.current_voter_shards(cluster)?;
        let min_shards = if self.action == OperatorAction::MoveVoters { 2 } else { 1 };
        if self.voter_shards.len() < min_shards {
            return Err(SkippedFault::new(format!("n{} is a voter in too few shards", self.node)));
        }
        match self.start(cluster) {
            Ok(detail) => Ok(InstalledFault::new(detail)),
            Err(error) => {
                // Undo the partial action if possible.
                let _ = self.heal(cluster);
                Err(error.into())
            }
        }
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        match self.action {
            OperatorAction::Drain => match self.led_groups(cluster).len() {
                0 => Ok(format!("n{} leads no group", self.node)),
                count => Err(format!("n{} still leads {count} groups", self.node)),
            },
            OperatorAction::Transfer => match self.transferred.as_slice() {
                [] => Err(format!("n{} took over no shard", self.node)),
                shards => Ok(format!("n{} took over shards {shards:?}", self.node)),
            },
            OperatorAction::MoveVoters => {
                let voter_shards =
                    self.current_voter_shards(cluster).map_err(|error| error.to_string())?;
                if voter_shards.len() < self.voter_shards.len() {
                    Ok(format!("n{} is now a voter in shards {voter_shards:?}", self.node))
                } else {
                    Err(format!("n{} is still a voter in all its shards", self.node))
                }
            }
        }
    }

    fn heal(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        if !std::mem::take(&mut self.started) {
            return Ok(());
        }
        let node = cluster.node_id(self.node).to_string();
        match self.action {
            OperatorAction::Drain => cluster.admin(&["node", "undrain", &node]).map(drop),
            OperatorAction::Transfer => Ok(()),
            OperatorAction::MoveVoters => {
                if std::mem::take(&mut self.decommissioning) {
                    cluster.admin(&["node", "decommission", &node, "--undo"])?;
                }
                let frozen = self.voter_shards[0].to_string();
                cluster.admin(&["shard", "freeze", &frozen, "--off"]).map(drop)
            }
        }
    }
}
