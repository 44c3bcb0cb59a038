//! Renders the context of a violation in the HTML report.
//!
//! The context has a table of the messages at nearby seqs, as they were acknowledged and as each
//! replica stores them, and the lines that the nodes logged around that time.

use super::{NodeLog, escape};
use crate::history::{ConversationRef, History, MessageEntry, OpKind, OpValue};
use crate::verdict::Violation;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// Number of seqs shown on each side of a violation's seqs.
const CONTEXT_SEQS: u64 = 4;
/// Maximum number of seqs shown per violation.
const SHOWN_SEQS_MAX: usize = 40;
/// Log lines are shown if they are within this time of one of the violation's ops.
const LOG_WINDOW_NS: u64 = 2_000_000_000;
/// Maximum number of log lines shown per node.
const LOG_LINES_MAX: usize = 60;

/// Writes a table of the messages near the violation's seqs.
pub(super) fn write_seq_table(page: &mut String, history: &History, violation: &Violation) {
    let Some(conv) = violation.conversation else { return };
    let mut shown_seqs: Vec<u64> = violation
        .seqs
        .iter()
        .flat_map(|seq| seq.saturating_sub(CONTEXT_SEQS).max(1)..=seq.saturating_add(CONTEXT_SEQS))
        .collect();
    shown_seqs.sort_unstable();
    shown_seqs.dedup();
    shown_seqs.truncate(SHOWN_SEQS_MAX);
    if shown_seqs.is_empty() {
        return;
    }
    let columns = build_columns(history, conv, &shown_seqs);
    let _ = write!(
        page,
        "<p>Conversation {}</p><table><tr><th>seq</th>",
        escape(history.names.conversation_name(conv))
    );
    columns.keys().for_each(|(_, name)| {
        let _ = write!(page, "<th>{}</th>", escape(name));
    });
    page.push_str("</tr>");
    for seq in shown_seqs {
        let class = if violation.seqs.contains(&seq) { " class=\"here\"" } else { "" };
        let _ = write!(page, "<tr{class}><td>{seq}</td>");
        for column in columns.values() {
            let cell = column.get(&seq).map_or("–", String::as_str);
            let _ = write!(page, "<td>{}</td>", escape(cell));
        }
        page.push_str("</tr>");
    }
    page.push_str("</table>");
}

type Column = BTreeMap<u64, String>;

/// Builds the table's columns: first the acknowledgements, then one per replica.
fn build_columns(
    history: &History,
    conv: ConversationRef,
    shown_seqs: &[u64],
) -> BTreeMap<(u8, String), Column> {
    let mut columns = BTreeMap::<(u8, String), Column>::new();
    let mut put = |column: (u8, String), entry: &MessageEntry| {
        if shown_seqs.binary_search(&entry.seq).is_ok() {
            let cell = format!(
                "{} #{} {:08x}",
                history.names.device_name(entry.from),
                entry.order,
                entry.hash >> 32
            );
            columns.entry(column).or_default().insert(entry.seq, cell);
        }
    };
    for op in &history.ops {
        match &op.value {
            OpValue::Send { conv: op_conv, device, order, hash, seq, .. }
                if *op_conv == conv && op.kind == OpKind::Ok =>
            {
                let entry = MessageEntry {
                    seq: *seq,
                    from: *device,
                    order: *order,
                    hash: *hash,
                    chain: 0,
                    time_ms: 0,
                };
                put((0, "acknowledged".to_owned()), &entry);
            }
            OpValue::FinalRead { conv: op_conv, replica, entries, .. } if *op_conv == conv => {
                entries.iter().for_each(|entry| put((*replica, format!("n{replica}")), entry));
            }
            _ => {}
        }
    }
    columns
}

/// Writes the lines that each node logged around the violation's ops.
pub(super) fn write_node_logs(
    page: &mut String,
    history: &History,
    violation: &Violation,
    node_logs: &[NodeLog],
) {
    let times: Vec<u64> = violation
        .ops
        .iter()
        .filter_map(|index| history.ops.get(*index as usize))
        .map(|op| op.time)
        .collect();
    let near = |time: u64| times.iter().any(|op_time| op_time.abs_diff(time) <= LOG_WINDOW_NS);
    for log in node_logs {
        let lines: Vec<&(u64, String)> =
            log.lines.iter().filter(|(time, _)| near(*time)).take(LOG_LINES_MAX).collect();
        if lines.is_empty() {
            continue;
        }
        let _ = write!(page, "<details><summary>log of n{}</summary><pre>", log.node);
        for (time, line) in lines {
            let _ = writeln!(page, "{:10.3} {}", *time as f64 / 1e9, escape(line));
        }
        page.push_str("</pre></details>");
    }
}
