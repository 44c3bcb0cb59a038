//! A fault that damages a table file on one or more running nodes.
//!
//! The harness neither restarts the node nor reverts the damage. The node must find the damage,
//! keep serving, and fetch the rows from another replica. It is a violation if the node exits or if
//! its shards stall.
//!
//! A node notices a bad block only when it reads the block from the disk. The fault therefore picks
//! a new file, which a merge will read soon. New files appear only when a node flushes its write
//! buffer, so a scenario should set a short `erase_within_seconds` to make flushes frequent.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::{Target, format_nodes};
use crate::cluster::{Cluster, ErrorContext as _, HarnessError, sum_counter};
use crate::disk::list_files;
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::rng::SeededRng;

/// The minimum size of a file to damage. A smaller file may consist of a single block. The fault
/// could then not damage different rows on each node.
const FILE_BYTES_MIN: u64 = 32 << 10;
/// The name of the metric that counts the files in which a node has found damage.
const DAMAGED_FILES: &str = "synod_tables_damaged_files_total";

/// The kind of damage, and the nodes that it affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::nemesis) enum TableDamageKind {
    /// A bit flips on one node.
    BitOnOne,
    /// A file of one node is truncated.
    TailOnOne,
    /// A bit flips on every node, in different rows on each.
    BitOnAll,
}

#[derive(Debug)]
pub(in crate::nemesis) struct TableDamageFault {
    name: &'static str,
    kind: TableDamageKind,
    /// The nodes that this fault has damaged. Each is paired with the value that its
    /// `DAMAGED_FILES` counter had before the fault.
    victims: Vec<(u8, f64)>,
}

impl TableDamageFault {
    pub(in crate::nemesis) fn new(name: &'static str, kind: TableDamageKind) -> Self {
        Self { name, kind, victims: Vec::new() }
    }
}

/// Returns the path and size of the node's newest table file that has many blocks.
fn newest_large_file(cluster: &Cluster, node: u8) -> Result<(PathBuf, u64), SkippedFault> {
    let is_table_file = |path: &str| path.starts_with("tables/") && path.ends_with(".sst");
    // The files are sorted by name. Names are ascending numbers, so the newest file is last.
    let files = list_files(&cluster.data_dir(node), &is_table_file);
    let newest = files.into_iter().rfind(|(_, bytes)| *bytes >= FILE_BYTES_MIN);
    newest.ok_or_else(|| SkippedFault::new(format!("n{node} has no large table file yet")))
}

fn damaged_files(cluster: &Cluster, node: u8) -> Result<f64, HarnessError> {
    Ok(sum_counter(&cluster.probe().metrics(node)?, DAMAGED_FILES))
}

fn damage(path: &Path, offset: u64, kind: TableDamageKind) -> std::io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    if kind == TableDamageKind::TailOnOne {
        return file.set_len(offset);
    }
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    file.write_all_at(&[byte[0] ^ 1], offset)
}

impl Fault for TableDamageFault {
    fn spec(&self) -> FaultSpec {
        // A node needs the other replicas to repair the damage, so no other fault may take a node
        // down at the same time.
        FaultSpec { name: self.name, impact: FaultImpact::Exclusive, targets_leader: false }
    }

    fn may_crash_nodes(&self) -> bool {
        false
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        scope: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        let target = if self.kind == TableDamageKind::BitOnAll { Target::All } else { Target::One };
        let nodes = target.choose(cluster, rng, scope)?;
        // Look up the files of all nodes before damaging any. If a lookup fails and the fault is
        // skipped, nothing has been damaged.
        let mut files = Vec::new();
        self.victims.clear();
        for &node in &nodes {
            files.push(newest_large_file(cluster, node)?);
            self.victims.push((node, damaged_files(cluster, node)?));
        }
        let mut details = Vec::new();
        for (part, (node, (path, bytes))) in (0..).zip(nodes.iter().zip(files)) {
            // Damage a different part of each node's file. Files are sorted by key, so this affects
            // different rows on each node.
            let part_bytes = bytes / nodes.len() as u64;
            let offset = part * part_bytes + rng.below(part_bytes);
            damage(&path, offset, self.kind).context(path.display())?;
            let name = path.file_name().unwrap_or_default().display();
            details.push(format!("n{node}: {name} at {offset} of {bytes}"));
        }
        Ok(InstalledFault::new(details.join(", ")))
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        for &(node, before) in &self.victims {
            if damaged_files(cluster, node).map_err(|error| error.to_string())? <= before {
                return Err(format!("n{node} has not read the damaged block"));
            }
        }
        let nodes: Vec<u8> = self.victims.iter().map(|(node, _)| *node).collect();
        Ok(format!("{} found the damage", format_nodes(&nodes)))
    }

    /// Does nothing, because the nodes repair themselves.
    fn heal(&mut self, _cluster: &mut Cluster) -> Result<(), HarnessError> {
        Ok(())
    }
}
