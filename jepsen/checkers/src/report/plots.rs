//! The report's time-series plots: throughput, send latency and shard leaders, each with the active
//! faults shaded.

use super::svg::{Chart, height_for_rows};
use crate::history::{FaultPhase, History, OpKind, OpValue};
use std::collections::BTreeMap;

/// Number of time buckets, and so of points per line.
const BUCKETS: u64 = 120;
/// Maximum number of shards in the leader plot.
const SHARDS_MAX: usize = 64;
const HEIGHT: f64 = 200.0;
const COLOURS: [&str; 8] =
    ["#0969da", "#1a7f37", "#bf8700", "#8250df", "#cf222e", "#1b7c83", "#953800", "#57606a"];

fn last_op_time(history: &History) -> u64 {
    history.ops.last().map_or(1, |op| op.time.max(1))
}

fn bucket(time: u64, end_time: u64) -> usize {
    (u128::from(time) * u128::from(BUCKETS) / (u128::from(end_time) + 1)) as usize
}

fn bucket_midpoint(index: usize, end_time: u64) -> u64 {
    (u128::from(end_time) * (index as u128 * 2 + 1) / (u128::from(BUCKETS) * 2)) as u64
}

/// Shades the period in which each fault was active.
fn draw_fault_bands(history: &History, chart: &mut Chart) {
    let mut open = BTreeMap::<&str, (u64, &str)>::new();
    for op in &history.ops {
        let OpValue::Fault { name, detail, phase, .. } = &op.value else { continue };
        match phase {
            FaultPhase::Installed => {
                open.insert(name, (op.time, detail));
            }
            FaultPhase::Healed => {
                if let Some((from, detail)) = open.remove(name.as_str()) {
                    chart.band(from, op.time, &format!("{name} {detail}"));
                }
            }
            FaultPhase::Install | FaultPhase::Heal | FaultPhase::Skipped => {}
        }
    }
    let last = last_op_time(history);
    for (name, (from, detail)) in open {
        chart.band(from, last, &format!("{name} {detail}"));
    }
}

/// Plots ok, fail and info completions per second.
pub(super) fn rate(history: &History) -> String {
    let end_time = last_op_time(history);
    let seconds = end_time as f64 / 1e9 / BUCKETS as f64;
    let mut counts = [const { Vec::new() }; 3];
    counts.iter_mut().for_each(|line: &mut Vec<f64>| line.resize(BUCKETS as usize, 0.0));
    for op in history.ops.iter().filter(|op| op.value.is_request()) {
        let line = match op.kind {
            OpKind::Invoke => continue,
            OpKind::Ok => 0,
            OpKind::Fail => 1,
            OpKind::Info => 2,
        };
        counts[line][bucket(op.time, end_time)] += 1.0 / seconds.max(1e-9);
    }
    let max_rate = counts.iter().flatten().copied().fold(0.0, f64::max);
    let mut chart = Chart::new("completions per second", HEIGHT, end_time, max_rate, "/s");
    draw_fault_bands(history, &mut chart);
    let names = [("ok", COLOURS[1]), ("fail", COLOURS[2]), ("unknown", COLOURS[4])];
    for (line, (_, colour)) in counts.iter().zip(names) {
        let points: Vec<_> = line
            .iter()
            .enumerate()
            .map(|(index, rate)| (bucket_midpoint(index, end_time), *rate))
            .collect();
        chart.line(&points, colour);
    }
    chart.legend(&names);
    chart.finish()
}

/// Plots the median and 99th percentile latency of acknowledged sends, by completion time.
pub(super) fn latency(history: &History) -> String {
    let end_time = last_op_time(history);
    let mut times: Vec<Vec<u64>> = vec![Vec::new(); BUCKETS as usize];
    for op in history
        .ops
        .iter()
        .filter(|op| op.kind == OpKind::Ok && matches!(op.value, OpValue::Send { .. }))
    {
        times[bucket(op.time, end_time)].push(op.time - history.invoked_at(op));
    }
    times.iter_mut().for_each(|times| times.sort_unstable());
    let quantile = |times: &[u64], quantile: f64| {
        let index = ((times.len() as f64 * quantile) as usize).min(times.len() - 1);
        times[index] as f64 / 1e6
    };
    let line = |fraction: f64| -> Vec<(u64, f64)> {
        let non_empty = times.iter().enumerate().filter(|(_, times)| !times.is_empty());
        non_empty
            .map(|(index, times)| (bucket_midpoint(index, end_time), quantile(times, fraction)))
            .collect()
    };
    let p50 = line(0.5);
    let p99 = line(0.99);
    let max_latency = p99.iter().map(|(_, value)| *value).fold(0.0, f64::max);
    let mut chart = Chart::new("send latency", HEIGHT, end_time, max_latency, "ms");
    draw_fault_bands(history, &mut chart);
    chart.line(&p99, COLOURS[4]);
    chart.line(&p50, COLOURS[0]);
    chart.legend(&[("p50", COLOURS[0]), ("p99", COLOURS[4])]);
    chart.finish()
}

/// Plots the reported leader and term of each shard.
pub(super) fn leaders(history: &History) -> String {
    let mut shards = BTreeMap::<u32, Vec<(u64, u8, u64)>>::new();
    for op in &history.ops {
        let OpValue::Leader { shard, node, term } = op.value else { continue };
        let terms = shards.entry(shard).or_default();
        if terms.last().is_none_or(|(_, _, last)| term > *last) {
            terms.push((op.time, node, term));
        }
    }
    if shards.is_empty() {
        return "<p>No leaders were recorded.</p>".to_owned();
    }
    let end_time = last_op_time(history);
    let rows = shards.len().min(SHARDS_MAX);
    let mut chart = Chart::new("leaders by shard", height_for_rows(rows), end_time, 1.0, "");
    draw_fault_bands(history, &mut chart);
    for (row, (shard, terms)) in shards.iter().take(SHARDS_MAX).enumerate() {
        chart.label(row, &format!("shard {shard}"));
        for (index, (from, node, term)) in terms.iter().enumerate() {
            let to = terms.get(index + 1).map_or(end_time, |(next, ..)| *next);
            let colour = COLOURS[usize::from(*node) % COLOURS.len()];
            chart.bar(row, *from, to, colour, &format!("n{node}, term {term}"));
        }
    }
    let names: Vec<String> = (1..=5).map(|node| format!("n{node}")).collect();
    let legend: Vec<(&str, &str)> = names
        .iter()
        .enumerate()
        .map(|(index, name)| (name.as_str(), COLOURS[(index + 1) % COLOURS.len()]))
        .collect();
    chart.legend(&legend);
    chart.finish()
}
