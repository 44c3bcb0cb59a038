//! Samples the nodes' resource use, decides whether it levels off, and plots it.

use std::fmt::{self, Write as _};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use harness::TestNode;

use crate::plot::{GREY, label};
use crate::{Result, counters};

const MIB: f64 = 1024.0 * 1024.0;
/// The factor by which the mean use of a resource may grow from the second third of the run to the
/// last third.
const GROWTH_MAX: f64 = 1.1;
/// The most bytes that one copy of an expired message may leave behind.
///
/// An expired message leaves its deduplication row, so that a retry is still recognised as a
/// duplicate. The row takes about 40 bytes on disk, or 50 uncompressed with its key.
const REMAINDER_BYTES_MAX: f64 = 64.0;
/// The title of each resource, and a number that determines how much the resource may grow.
///
/// An expired message leaves a small row behind. The number says how many copies of these rows the
/// resource holds:
///
/// - Memory and descriptors hold no copy. A restart would reset them, so they are judged on the
///   node that is never restarted.
/// - Backups hold three copies. The leader of the metadata group keeps two backups. While that
///   leader was paused, another node led and took a third backup, which it keeps until two later
///   backups exist.
const RESOURCES: [(&str, f64); 4] =
    [("Memory, MiB", 0.0), ("Descriptors", 0.0), ("Data, MiB", 1.0), ("Backups, MiB", 3.0)];
const BACKUPS: usize = 3;
const NODE_COLOURS: [&str; 3] = ["#2f81f7", "#d9631a", "#3a9a5b"];

/// What the nodes use at one moment.
pub(super) struct Sample {
    minute: f64,
    /// Messages acknowledged so far.
    sent: u64,
    /// For each node, a value for each of `RESOURCES`; `None` while it is down.
    nodes: Vec<Option<[f64; 4]>>,
}

impl Sample {
    /// Fails if a node has exited by itself.
    pub(super) fn take(elapsed: Duration, sent: u64, nodes: &mut [TestNode]) -> Result<Sample> {
        let nodes = nodes.iter_mut().map(|node| node.is_started().then(|| read(node)).transpose());
        Ok(Sample {
            minute: elapsed.as_secs_f64() / 60.0,
            sent,
            nodes: nodes.collect::<Result<_>>()?,
        })
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:5.1} min, {} messages:", self.minute, self.sent)?;
        self.nodes.iter().try_for_each(|node| write!(f, " {:.0?}", node.unwrap_or_default()))
    }
}

fn read(node: &mut TestNode) -> Result<[f64; 4]> {
    if node.has_exited() {
        return Err(format!("a node has exited:\n{}", node.log()).into());
    }
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid()))?;
    let memory_kib = counters::field(&status, "VmRSS").ok_or("a node's status has no VmRSS")?;
    let descriptors = fs::read_dir(format!("/proc/{}/fd", node.pid()))?.count();
    let [all, backups] = [node.data.clone(), node.data.join("backups")].map(|dir| disk_bytes(&dir));
    Ok([memory_kib / 1024.0, descriptors as f64, (all - backups) / MIB, backups / MIB])
}

/// Returns the space allocated below `dir`. Files that vanish meanwhile count as empty.
fn disk_bytes(dir: &Path) -> f64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() as f64 * 512.0,
        Err(_) => 0.0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(size).fold(0.0, |sum, size| sum + size)
}

fn mean(values: impl Iterator<Item = f64>) -> f64 {
    let (count, sum) = values.fold((0.0, 0.0), |(count, sum), value| (count + 1.0, sum + value));
    sum / count
}

/// Compares the resource use in the last third of the run with that in the second third. Returns a
/// Markdown table, and whether every resource levels off.
///
/// The data size is taken from the fullest node. Backup sizes are summed over all nodes, because
/// backups move with the leader of the metadata group.
pub(super) fn compare_thirds(samples: &[Sample]) -> (String, bool) {
    let third = samples.len() / 3;
    let thirds = [&samples[third..2 * third], &samples[2 * third..]];
    let [sent_before, sent_after] = thirds.map(|it| mean(it.iter().map(|it| it.sent as f64)));
    let mut table = "| Mean | Second third | Last third | Limit |\n\
                     | --- | --: | --: | --: |\n"
        .to_owned();
    let mut does_level_off = true;
    for (resource, (title, copies)) in RESOURCES.into_iter().enumerate() {
        let usage = |sample: &Sample| {
            let nodes = if copies == 0.0 { &sample.nodes[..1] } else { &sample.nodes };
            let values = nodes.iter().flatten().map(|node| node[resource]);
            if resource == BACKUPS { values.sum() } else { values.fold(0.0, f64::max) }
        };
        let [before, after] = thirds.map(|third| mean(third.iter().map(usage)));
        let remainders = copies * REMAINDER_BYTES_MAX * (sent_after - sent_before) / MIB;
        let limit = before * GROWTH_MAX + remainders;
        does_level_off &= after <= limit;
        let _ = writeln!(table, "| {title} | {before:.0} | {after:.0} | {limit:.0} |");
    }
    (table, does_level_off)
}

/// Draws one panel for each resource, with a line for each node.
pub(super) fn to_svg(samples: &[Sample]) -> String {
    let minutes = samples.last().map_or(1.0, |sample| sample.minute.round());
    let mut parts = Vec::new();
    for (resource, (title, _)) in RESOURCES.into_iter().enumerate() {
        let left = 45.0 + 350.0 * (resource % 2) as f64;
        let top = 50.0 + 180.0 * (resource / 2) as f64;
        let values = samples.iter().flat_map(|it| it.nodes.iter().flatten().map(|it| it[resource]));
        let highest = (values.fold(1.0, f64::max) / 20.0).ceil() * 20.0;
        let x_of = |minute: f64| left + 280.0 * minute / minutes;
        let y_of = |value: f64| top + 120.0 * (1.0 - value / highest);
        parts.push(label(left, top - 10.0, "start", GREY, title));
        for share in [0.0, 0.5, 1.0] {
            let y = y_of(highest * share);
            let minute = minutes * share;
            parts.push(format!(r#"<path d="M{left} {y}h280" stroke="{GREY}" opacity="0.4"/>"#));
            parts.push(label(left - 6.0, y + 4.0, "end", GREY, &(highest * share).to_string()));
            parts.push(label(x_of(minute), top + 136.0, "middle", GREY, &format!("{minute} min")));
        }
        for (node, colour) in NODE_COLOURS.into_iter().enumerate() {
            let mut path = String::new();
            // The line has a gap while the node is down.
            for run in samples.split(|sample| sample.nodes[node].is_none()) {
                for (index, sample) in run.iter().enumerate() {
                    let y = y_of(sample.nodes[node].unwrap_or_default()[resource]);
                    let command = if index == 0 { 'M' } else { 'L' };
                    let _ = write!(path, "{command}{:.1} {y:.1}", x_of(sample.minute));
                }
            }
            parts.push(format!(r#"<path d="{path}" fill="none" stroke="{colour}"/>"#));
        }
    }
    let legend = [(45.0, "node 1, never restarted"), (220.0, "node 2"), (300.0, "node 3")];
    for ((x, name), colour) in legend.into_iter().zip(NODE_COLOURS) {
        parts.push(label(x, 16.0, "start", colour, name));
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"700\" height=\"380\" \
         viewBox=\"0 0 700 380\" font-family=\"sans-serif\" font-size=\"12\">\n{}\n</svg>\n",
        parts.join("\n")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates an hour with 6,000 messages a minute, in which one node uses `usage(minute)`.
    /// Returns whether `compare_thirds` finds that the use levels off.
    fn levels_off(usage: impl Fn(f64) -> [f64; 4]) -> bool {
        let sample = |minute: u32| Sample {
            minute: minute.into(),
            sent: u64::from(minute) * 6_000,
            nodes: vec![Some(usage(minute.into())), Some([50.0; 4]), None],
        };
        compare_thirds(&(1..=60).map(sample).collect::<Vec<_>>()).1
    }

    #[test]
    fn steady_growth_of_any_resource_fails_and_a_warm_up_does_not() {
        assert!(levels_off(|minute| [100.0 + 10.0 * minute.min(20.0); 4]));
        assert!(levels_off(|minute| [100.0, 100.0, 100.0 + minute, 100.0]), "only remainders");
        for leaking in 0..RESOURCES.len() {
            let growth =
                |resource, minute: f64| if resource == leaking { 6.0 * minute } else { 0.0 };
            assert!(!levels_off(|minute| std::array::from_fn(|it| 100.0 + growth(it, minute))));
        }
    }
}
