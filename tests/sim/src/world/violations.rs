//! Reports two kinds of violation that the simulator detects itself: a startup that breaks a
//! journal invariant, and a run in which the devices' pending work never finishes (the cluster does
//! not *drain*).

use crate::device::Device;
use crate::network::SECOND;

use super::{DRAIN_TIMEOUT, World};

impl World {
    pub(super) fn record_startup_violations(&mut self, node: usize) {
        for violation in std::mem::take(&mut self.servers[node].startup_violations) {
            self.run_log.record_violation(self.now, format!("node {}: {violation}", node + 1));
        }
    }

    /// Records a liveness violation, with what each device waits for and the state of every node.
    pub(super) fn record_drain_failure(&mut self) {
        let pending: Vec<_> = self
            .devices
            .iter()
            .filter(|device| !device.is_drained())
            .map(Device::describe_pending)
            .collect();
        let states: Vec<_> = self.servers.iter().map(|server| &server.state).collect();
        for server in &self.servers {
            let groups = server.view().map(|view| view.groups()).unwrap_or_default();
            let lines: Vec<_> = groups
                .iter()
                .map(|g| {
                    let leads = if g.is_leader { "*" } else { "" };
                    format!(
                        "{leads}{} t{} {:?}/{:?}",
                        g.group, g.term, g.applied_index, g.last_index
                    )
                })
                .collect();
            self.notes.push(format!("node {}: {}", server.index + 1, lines.join("; ")));
        }
        let violation = format!(
            "liveness: not drained {} s after healing; nodes {states:?}; {pending:?}",
            DRAIN_TIMEOUT / SECOND
        );
        self.run_log.record_violation(self.now, violation);
        if let Some(change) = self.pending_placement_change() {
            self.run_log.record_violation(self.now, format!("placement: unfinished: {change}"));
        }
    }
}
