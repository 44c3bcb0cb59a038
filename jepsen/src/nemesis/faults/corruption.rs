//! Corruption at rest: kills a node, corrupts one file of its journal, and starts it again.
//!
//! The node may refuse to start, naming the corrupt location, or it may serve. Both are acceptable
//! as long as the checkers find no violation.
//!
//! Healing follows `docs/operations/scaling.md`, and depends on how the node reacted:
//!
//! - If the node keeps refusing to start, it is replaced: its directory is emptied and it joins
//!   with a token from `synod node replace`.
//! - If the node repaired itself, the data that it quarantined is removed.
//! - Only if the node is serving with the corrupt file does the harness revert the corruption.
//!
//! The corruption is gone in each case, so corruptions do not accumulate on a majority of disks
//! during a run.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::replacement::wait_until_healthy;
use crate::cluster::{Cluster, HarnessError, poll_until, shell};
use crate::disk::{CorruptionKind, FileCorruption, list_files};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::rng::SeededRng;

/// Time allowed for a node to become ready or exit. This includes the 30 s that a node spends
/// trying to rejoin as a new node.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Corrupts one journal file of a killed node.
#[derive(Debug)]
pub(in crate::nemesis) struct CorruptionFault {
    name: &'static str,
    corruption_kind: CorruptionKind,
    injected: Option<(u8, FileCorruption)>,
    evidence: Option<String>,
}

impl CorruptionFault {
    pub(in crate::nemesis) fn new(name: &'static str, corruption_kind: CorruptionKind) -> Self {
        Self { name, corruption_kind, injected: None, evidence: None }
    }
}

/// Returns the corrupt data that the node has quarantined in its data directory.
fn quarantined_paths(data: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(data).into_iter().flatten().flatten();
    let quarantined =
        entries.filter(|entry| entry.file_name().to_string_lossy().contains(".damaged-"));
    quarantined.map(|entry| entry.path()).collect()
}

/// Returns `true` once the node is ready, or `false` if it exits or the wait times out.
fn wait_until_ready_or_exited(cluster: &mut Cluster, node: u8) -> bool {
    let is_ready = poll_until(STARTUP_TIMEOUT, POLL_INTERVAL, || {
        let process = cluster.node_mut(node).process.as_mut();
        let has_exited = process.is_none_or(|process| process.exit_status().is_some());
        if has_exited { Some(false) } else { cluster.probe().is_ready(node).then_some(true) }
    });
    is_ready.unwrap_or(false)
}

/// Returns whether `path`, which is relative to the data directory, is a file of the journal.
fn is_journal_file(path: &str) -> bool {
    path.starts_with("journal/")
}

impl Fault for CorruptionFault {
    fn spec(&self) -> FaultSpec {
        // This fault may end with the node being replaced, which needs all other nodes to be
        // available. So no other fault may take a node down at the same time.
        FaultSpec { name: self.name, impact: FaultImpact::Exclusive, targets_leader: false }
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        scope: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        let victim = super::pick_victim(cluster, rng, scope)?;
        if !wait_until_healthy(cluster) {
            return Err(SkippedFault::new("the cluster is not healthy"));
        }
        cluster.kill(victim)?;
        let data = cluster.data_dir(victim);
        let mut found = list_files(&data, &is_journal_file);
        while !found.is_empty() {
            let (path, bytes) = found.swap_remove(rng.index(found.len()));
            // Skip files that contain only zeros so far.
            let Ok(corruption) = FileCorruption::inject(&path, self.corruption_kind, rng) else {
                continue;
            };
            let relative = path.strip_prefix(&data).unwrap_or(&path).display().to_string();
            let detail = format!(
                "n{victim}: {:?} in {relative} at {} of {bytes}",
                self.corruption_kind, corruption.offset
            );
            self.injected = Some((victim, corruption));
            self.evidence = None;
            cluster.start(victim)?;
            return Ok(InstalledFault::new(detail));
        }
        cluster.start(victim)?;
        Err(SkippedFault::new("no matching file has data yet"))
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        if let Some(evidence) = &self.evidence {
            return Ok(evidence.clone());
        }
        let Some((victim, _)) = self.injected else { return Err("not installed".to_owned()) };
        let exit_status =
            cluster.node_mut(victim).process.as_mut().and_then(|process| process.exit_status());
        let evidence = match exit_status {
            Some(status) => {
                format!("the node refuses to start, {status}: {}", cluster.node(victim).log_tail(1))
            }
            None if cluster.probe().is_ready(victim) => {
                "the node is ready despite the corruption".to_owned()
            }
            None => return Err("the node is neither ready nor has it exited yet".to_owned()),
        };
        self.evidence = Some(evidence.clone());
        Ok(evidence)
    }

    fn heal(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        let Some((victim, corruption)) = self.injected.take() else { return Ok(()) };
        if !wait_until_ready_or_exited(cluster, victim) {
            // Restart the node as a service manager would. A node that exited because of a corrupt
            // journal rejoins at its next start.
            cluster.collect_exits();
            cluster.start(victim)?;
        }
        if !wait_until_ready_or_exited(cluster, victim) {
            cluster.collect_exits();
            let id = cluster.node_id(victim).to_string();
            cluster.wipe_and_rejoin(victim, &["node", "replace", &id])?;
            wait_until_healthy(cluster);
            return Ok(());
        }
        let quarantined = quarantined_paths(&cluster.data_dir(victim));
        if quarantined.is_empty() {
            cluster.kill(victim)?;
            corruption.revert()?;
            return cluster.start(victim);
        }
        wait_until_healthy(cluster);
        for path in quarantined {
            shell::run("rm", &["-rf", &*path.to_string_lossy()])?;
        }
        Ok(())
    }
}
