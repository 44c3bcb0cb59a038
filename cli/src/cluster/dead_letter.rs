//! `synod dead-letter ls|retry|discard`: lists, retries or discards push notifications that could
//! not be delivered.

use api_types::cluster::DeadLetterList;
use common::exit::{CommandResult, Exit, Failure};
use common::output::print_table;
use common::{outln, row, style};
use serde_json::{Value, json};

use crate::admin::{admin_client, print_response};
use crate::cluster::args::{DeadLetterCommand, DeadLetterSelector};

/// Runs `synod dead-letter`.
pub(crate) async fn run(args: DeadLetterCommand) -> CommandResult {
    match args {
        DeadLetterCommand::Ls(admin) => {
            let response = admin_client(&admin)?.dead_letters().await?;
            print_response(&admin, &response, print_list)?;
            Ok(if incompleteness_warnings(&response).is_empty() { Exit::Ok } else { Exit::Partial })
        }
        DeadLetterCommand::Retry(selection) => retry_or_discard(selection, true).await,
        DeadLetterCommand::Discard(selection) => retry_or_discard(selection, false).await,
    }
}

fn print_list(response: &DeadLetterList) {
    let rows = response.letters.iter().map(|letter| {
        row![letter.id, letter.kind, letter.failed_at, style::sanitize(&letter.reason)]
    });
    print_table(&["id", "kind", "failed at", "reason"], rows);
    incompleteness_warnings(response).iter().for_each(|warning| eprintln!("synod: {warning}"));
}

/// Returns one warning for each reason why the list may be incomplete.
fn incompleteness_warnings(response: &DeadLetterList) -> Vec<String> {
    let unresponsive = response.unresponsive_shards.iter();
    let mut warnings: Vec<String> = unresponsive
        .map(|shard| {
            format!("shard {shard} did not respond: its newest dead letters may be missing")
        })
        .collect();
    if response.more {
        warnings.push("there are more dead letters than fit in one listing".to_owned());
    }
    warnings
}

/// Retries or discards the selected dead letters, one at a time.
async fn retry_or_discard(args: DeadLetterSelector, retry: bool) -> CommandResult {
    let DeadLetterSelector { admin, ids, all: select_all } = args;
    let cluster = admin_client(&admin)?;
    let mut ids = ids;
    let mut warnings = Vec::new();
    if select_all {
        let response = cluster.dead_letters().await?;
        ids = response.letters.iter().map(|letter| letter.id.clone()).collect();
        warnings = incompleteness_warnings(&response);
    }
    let mut done = Vec::new();
    let mut failed = Vec::new();
    for id in ids {
        let result = if retry {
            cluster.retry_dead_letter(&id).await
        } else {
            cluster.discard_dead_letter(&id).await
        };
        match result.map_err(Failure::from) {
            Ok(()) => done.push(id),
            // Stop here: each remaining request would time out as well.
            Err(error) if error.exit == Exit::Unavailable => {
                failed.push((id, error));
                warnings.push("the remaining dead letters were skipped".to_owned());
                break;
            }
            Err(error) => failed.push((id, error)),
        }
    }
    if let ([], [(_, error), ..]) = (&done[..], &failed[..]) {
        return Err(error.clone());
    }
    let (schema, action) = if retry {
        ("synod/dead-letters-retried/v1", "queued for retry")
    } else {
        ("synod/dead-letters-discarded/v1", "discarded")
    };
    let is_complete = failed.is_empty() && warnings.is_empty();
    let errors: Vec<Value> =
        failed.iter().map(|(id, error)| json!({ "id": id, "error": error.message })).collect();
    let response =
        json!({ "schema": schema, "done": done, "failed": errors, "warnings": warnings });
    print_response(&admin, &response, |_| {
        outln!("{action}: {}", done.len());
        for (id, error) in &failed {
            eprintln!("synod: {id}: {}", error.message);
        }
        warnings.iter().for_each(|warning| eprintln!("synod: {warning}"));
    })?;
    Ok(if is_complete { Exit::Ok } else { Exit::Partial })
}
