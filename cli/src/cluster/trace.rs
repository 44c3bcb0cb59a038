//! `synod trace msg`: shows when a message passed each processing stage on each node. A node only
//! knows its own timings, so all nodes are queried.

use api_types::cluster::NodeTrace;
use common::exit::{CommandResult, Exit, Failure};
use common::output::{counted, print_table};
use common::{outln, row};
use futures::future::join_all;
use serde_json::json;

use crate::admin::print_response;
use crate::cluster::args::TraceCommand;
use crate::node_clients::NodeClients;

struct TraceRow {
    at_us: u64,
    node: u64,
    stage: String,
    note: String,
}

/// Runs `synod trace msg`.
pub(crate) async fn run(args: TraceCommand) -> CommandResult {
    let TraceCommand::Msg { admin, id } = args;
    id.parse::<chat::CanonicalId>().map_err(|_| {
        Failure::usage(format!(
            "`{id}` is not a canonical message id: expected 32 hex digits, a hyphen and a \
             sequence number"
        ))
    })?;
    let mut nodes = NodeClients::from_args(&admin)?;
    let replies = nodes.statuses().await?;
    let cluster_size =
        replies.iter().filter_map(|(_, status)| Some(status.as_ref().ok()?.nodes.len())).max();
    let responding = replies.iter().filter(|(_, status)| status.is_ok());
    let fetch = async |node: &synod_client::AdminClient| node.trace(&id).await;
    let responses = join_all(responding.map(|(address, _)| nodes.request(address, &fetch))).await;
    let mut traces = Vec::new();
    for response in responses {
        match response {
            Ok(response) => traces.push(response),
            Err(failure) => eprintln!("synod: {failure}"),
        }
    }
    let missing = cluster_size.unwrap_or_default().saturating_sub(traces.len());
    let rows = merge_stages(&traces);
    if rows.is_empty() {
        let detail =
            format!("no trace of message {id} was found on {}", counted(traces.len(), "node"));
        return Err(Failure::new(Exit::NotFound, detail));
    }
    let output = json!({
        "schema": "synod/trace/v1", "message": id, "nodes": traces, "missing": missing,
    });
    print_response(&admin, &output, |_| print_stages(&rows))?;
    if missing > 0 {
        eprintln!("synod: {} did not respond", counted(missing, "node"));
        return Ok(Exit::Partial);
    }
    Ok(Exit::Ok)
}

/// Merges the stages of all nodes in time order. The `proposed` stage appears once, because every
/// node reports the same time for it.
fn merge_stages(traces: &[NodeTrace]) -> Vec<TraceRow> {
    let mut rows: Vec<TraceRow> = Vec::new();
    for node in traces {
        for record in &node.stages {
            let stage = record.stage.clone();
            if stage == "proposed" && rows.iter().any(|row| row.stage == stage) {
                continue;
            }
            let note = match record.count {
                0 | 1 => String::new(),
                count => format!("{count} times, within {}", format_millis(record.duration_us)),
            };
            rows.push(TraceRow { at_us: record.at_us, node: node.node, stage, note });
        }
    }
    rows.sort_by_key(|row| row.at_us);
    rows
}

fn print_stages(rows: &[TraceRow]) {
    let mut last = rows[0].at_us;
    let lines = rows.iter().map(|row| {
        let first = row.at_us - rows[0].at_us;
        let step = row.at_us - last;
        let node = if row.stage == "proposed" { "-".to_owned() } else { row.node.to_string() };
        last = row.at_us;
        row![node, row.stage, format_millis(first), format_millis(step), row.note]
    });
    print_table(&["node", "stage", "elapsed", "since previous", ""], lines);
    outln!(
        "Times come from each node's own clock; the leader records the proposal time in whole \
         milliseconds."
    );
}

fn format_millis(us: u64) -> String {
    format!("{}.{:03} ms", us / 1000, us % 1000)
}
