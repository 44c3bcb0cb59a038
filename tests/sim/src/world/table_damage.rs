//! Damages the tables of nodes, and checks that the nodes repair them.
//!
//! Unlike a damaged journal, damaged tables do not relax any check. The node still has its votes
//! and its log, and another replica has each row. So the node must keep running, and must end up
//! with the same rows as the other replicas.

use store::StoreError;

use super::World;
use crate::network::{MS, SECOND, Time};
use crate::server::{CrashKind, ServerState};
use crate::tables::{self, EngineDisk, TableDamage};

/// The time in which a cluster without other faults must repair all damage that it has found.
const REPAIR_TIMEOUT: Time = 60 * SECOND;
/// How often every node is made to read all its rows while the check waits for the repair.
const SCRUB_INTERVAL: Time = 500 * MS;

impl World {
    /// Damages one table file on each of these nodes. Returns whether any file was damaged.
    pub(super) fn damage_tables(&mut self, nodes: &[usize], damage: TableDamage) -> bool {
        let mut is_damaged = false;
        for &node in nodes {
            let engine = self.servers[node].tables.engine();
            if let Some(what) = engine.and_then(|engine| engine.damage(damage)) {
                self.note_table_damage(node, &what);
                is_damaged = true;
            }
        }
        is_damaged
    }

    /// Kills a node if it runs, lets `replace` change its tables, and starts it again at `until`.
    pub(super) fn replace_tables(
        &mut self,
        node: usize,
        until: Time,
        replace: fn(&mut EngineDisk),
    ) -> bool {
        self.crash_nodes(&[node], 0, until, |_| CrashKind::Kill);
        self.servers[node].tables.engine().map(replace).is_some()
    }

    pub(super) fn note_table_damage(&mut self, node: usize, what: &str) {
        // Leave `what` out of the trace, because it may contain an offset in the manifest, which
        // can differ between two runs of the same seed.
        self.trace(&format!("the tables of node {} are damaged", node + 1));
        self.notes.push(format!("in the tables of node {}, {what}", node + 1));
    }

    /// Checks that all rows become readable on every node, and records a violation if they do not
    /// after a while. Returns whether they did.
    ///
    /// Every node is made to read all its rows, because damage stays unnoticed until something
    /// reads it.
    pub(super) fn check_tables_are_repaired(&mut self) -> bool {
        let deadline = self.now + REPAIR_TIMEOUT;
        loop {
            let errors = self.scrub_tables();
            if errors.is_empty() {
                return true;
            }
            if self.now >= deadline {
                for (node, error) in errors {
                    let violation = format!("repair: unreadable: node {}: {error}", node + 1);
                    self.run_log.record_violation(self.now, violation);
                }
                return false;
            }
            self.run_for(SCRUB_INTERVAL);
        }
    }

    fn scrub_tables(&self) -> Vec<(usize, StoreError)> {
        let up = self.servers.iter().filter(|server| server.state == ServerState::Up);
        let with_files = up.filter(|_| self.settings.engine.is_some());
        with_files
            .filter_map(|it| Some((it.index, tables::scrub(it.open_tables()?).err()?)))
            .collect()
    }
}
