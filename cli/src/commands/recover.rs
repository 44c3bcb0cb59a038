//! `synod recover plan|apply|accept-loss`: recovery after a permanent loss of quorum, by continuing
//! with one surviving node. These commands run offline, on the data directories of stopped nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use node::recover::{RecoverError, SurvivorReport};
use serde::Serialize;
use serde_json::json;

use crate::admin::join_ids;
use crate::args::{AcceptLossArgs, ApplyRecoveryArgs, PlanRecoveryArgs, RecoverCommand};
use crate::commands::start;
use crate::exit::{CommandResult, Exit, Failure, exit_for_io_error, exit_for_store_error};
use crate::node_clients;
use crate::output::print_table;

/// Runs `synod recover`.
pub(crate) fn run(args: &RecoverCommand) -> CommandResult {
    match args {
        RecoverCommand::Plan(args) => plan(args),
        RecoverCommand::Apply(args) => apply(args),
        RecoverCommand::AcceptLoss(args) => accept_loss(args),
    }
}

fn accept_loss(args: &AcceptLossArgs) -> CommandResult {
    let config = start::load_stopped_config(&args.config, args.node_key.as_deref())?;
    let groups = node::recover::accept_loss(config, &args.confirm);
    let groups = groups.map_err(|error| recover_failure(&error))?;
    if args.json {
        outln!("{}", json!({ "schema": "synod/loss-accepted/v1", "groups": groups }));
    } else if groups.is_empty() {
        outln!("No damaged journal batch is blocking this node; nothing was changed.");
    } else {
        outln!("This node will vote again in {} groups. Start it, then", groups.len());
        outln!("replace the nodes that it waited for: synod node replace N");
    }
    Ok(Exit::Ok)
}

fn inspect_survivor(file: &Path, node_key: Option<&Path>) -> Result<SurvivorReport, Failure> {
    let config = start::load_stopped_config(file, node_key)?;
    node::recover::inspect(config).map_err(|error| recover_failure(&error))
}

fn recover_failure(error: &RecoverError) -> Failure {
    let exit = match error {
        RecoverError::Identity(error) => return start::identity_failure(error),
        RecoverError::Store(error) => exit_for_store_error(error),
        RecoverError::Refused(_) => Exit::Rejected,
        RecoverError::Fatal(_) => Exit::Internal,
    };
    Failure::new(exit, error)
}

fn plan(args: &PlanRecoveryArgs) -> CommandResult {
    let keys = &args.node_key;
    if !keys.is_empty() && keys.len() != args.config.len() {
        return Err(Failure::usage("give one --node-key for each --config, in the same order"));
    }
    let files = args.config.iter().enumerate();
    let survivors =
        files.map(|(index, file)| inspect_survivor(file, keys.get(index).map(PathBuf::as_path)));
    let survivors: Vec<SurvivorReport> = survivors.collect::<Result<_, _>>()?;
    let first = survivors.first().expect("clap requires at least one --config");
    if let Some(other) = survivors.iter().find(|other| other.cluster != first.cluster) {
        let message = format!(
            "the nodes belong to different clusters: {} and {}",
            first.cluster, other.cluster
        );
        return Err(Failure::usage(message));
    }
    let groups = group_summaries(&survivors);
    if args.json {
        let nodes: Vec<u64> = survivors.iter().map(|survivor| survivor.node).collect();
        let output = json!({
            "schema": "synod/recover-plan/v1", "cluster": first.cluster, "nodes": first.nodes,
            "survivors": nodes, "historyEpoch": first.history_epoch, "groups": groups,
            "incomplete": incomplete_survivors(&survivors).map(|survivor| survivor.node).collect::<Vec<_>>(),
        });
        outln!("{output}");
        return Ok(Exit::Ok);
    }
    outln!(
        "cluster {}, nodes {}; {} of them inspected",
        first.cluster,
        join_ids(&first.nodes),
        survivors.len()
    );
    let rows = groups.iter().map(|group| match group.furthest {
        Some(LogPosition { node, index, applied, unapplied, .. }) => {
            row![group.group, format!("node {node}"), index, applied, unapplied]
        }
        None => row![group.group, "no surviving node"],
    });
    print_table(&["shard", "newest log on", "last entry", "applied", "unapplied"], rows);
    outln!("");
    outln!(
        "All entries up to the last one are kept, including unapplied ones, which may or may \
         not have been acknowledged."
    );
    outln!("Any later entries on the other nodes are lost, and there is no way to list them.");
    outln!("If another node may still come back, wait for it: with a majority, nothing is lost.");
    for SurvivorReport { node, missing_shards: missing, .. } in incomplete_survivors(&survivors) {
        let missing = join_ids(missing);
        outln!("Node {node} cannot be used for recovery: it has no data for shards {missing}.");
    }
    if incomplete_survivors(&survivors).count() == survivors.len() {
        outln!("Otherwise, inspect other surviving nodes or restore a backup.");
        return Ok(Exit::Ok);
    }
    outln!("Otherwise, recover from the node that is furthest ahead in most shards:");
    outln!("  synod recover apply --config FILE --confirm {} --name you", first.cluster);
    Ok(Exit::Ok)
}

/// Returns the survivors that lack a shard and so cannot be used for recovery.
fn incomplete_survivors(survivors: &[SurvivorReport]) -> impl Iterator<Item = &SurvivorReport> {
    survivors.iter().filter(|survivor| !survivor.missing_shards.is_empty())
}

/// The survivors' logs of one Raft group.
#[derive(Serialize)]
struct GroupSummary {
    group: u32,
    furthest: Option<LogPosition>,
    survivors: Vec<LogPosition>,
}

/// The end of one survivor's log.
#[derive(Clone, Copy, Serialize)]
struct LogPosition {
    node: u64,
    term: u64,
    index: u64,
    applied: u64,
    unapplied: u64,
}

/// Summarizes every group that any survivor knows.
fn group_summaries(survivors: &[SurvivorReport]) -> Vec<GroupSummary> {
    let known = survivors
        .iter()
        .flat_map(|survivor| survivor.groups.keys().chain(&survivor.missing_shards));
    let known: BTreeSet<u32> = known.copied().collect();
    known.into_iter().map(|group| group_summary(group, survivors)).collect()
}

/// Summarizes one group: each survivor's log position, and the most up-to-date one by Raft's rule
/// (the higher term, then the higher index).
fn group_summary(group: u32, survivors: &[SurvivorReport]) -> GroupSummary {
    let position = |survivor: &SurvivorReport| survivor.groups.get(&group).copied();
    let describe = |survivor: &SurvivorReport| {
        let position = position(survivor)?;
        Some(LogPosition {
            node: survivor.node,
            term: position.term,
            index: position.index,
            applied: position.applied,
            unapplied: position.index.saturating_sub(position.applied),
        })
    };
    let furthest = survivors.iter().max_by_key(|survivor| position(survivor));
    GroupSummary {
        group,
        furthest: furthest.and_then(describe),
        survivors: survivors.iter().filter_map(describe).collect(),
    }
}

fn apply(args: &ApplyRecoveryArgs) -> CommandResult {
    let node_key = args.node_key.as_deref();
    let survivor = inspect_survivor(&args.config, node_key)?;
    if args.confirm != survivor.cluster {
        let message = format!(
            "--confirm names cluster {}, but this node belongs to cluster {}",
            args.confirm, survivor.cluster
        );
        return Err(Failure::new(Exit::Rejected, message));
    }
    let actor = format!("{} by recover", args.name);
    let config = start::load_stopped_config(&args.config, node_key)?;
    crate::block_on(ensure_others_are_down(
        survivor.peer_client_addresses,
        config.tls.ca_file.clone(),
    ))?;
    let recovered = match args.dry_run {
        true => node::recover::dry_run(config),
        false => node::recover::recover(config, &actor),
    };
    let recovered = recovered.map_err(|error| recover_failure(&error))?;
    let removed: Vec<u64> =
        recovered.nodes.iter().copied().filter(|node| *node != recovered.node).collect();
    if args.json {
        let output = json!({
            "schema": "synod/recovered/v1", "cluster": recovered.cluster, "node": recovered.node,
            "removed": removed, "historyEpoch": recovered.history_epoch + 1, "pendingSplits": recovered.pending_splits,
            "dryRun": args.dry_run,
        });
        outln!("{output}");
        return Ok(Exit::Ok);
    }
    let removed = join_ids(&removed);
    if args.dry_run {
        outln!(
            "Node {} can recover the cluster alone; nodes {removed} would be removed.",
            recovered.node
        );
        return Ok(Exit::Ok);
    }
    outln!("Node {} is now the cluster's only node; nodes {removed} are removed.", recovered.node);
    outln!("1. synod start --config {}", args.config.display());
    outln!(
        "2. synod node join-token --uses 2, then start new nodes with that token and empty \
         data directories"
    );
    outln!("Never start a removed node on its old data directory again.");
    Ok(Exit::Ok)
}

/// Fails if another node of the cluster is running. That node would learn of its removal and stop,
/// and any data that only it has would be lost.
async fn ensure_others_are_down(others: BTreeMap<u64, String>, ca_file: PathBuf) -> CommandResult {
    let ca_pem = std::fs::read(&ca_file).map_err(|error| {
        Failure::new(exit_for_io_error(&error), format!("{}: {error}", ca_file.display()))
    })?;
    let addresses = others.values().filter_map(|address| address.parse().ok()).collect();
    let Some(address) =
        node_clients::responding_addresses(addresses, ca_pem).await.into_iter().next()
    else {
        return Ok(Exit::Ok);
    };
    let message = format!(
        "nothing was changed: a node of this cluster is running at {address} and would be \
         removed. If a majority of the nodes is running, there is nothing to recover: start \
         this node normally. Otherwise, stop all other nodes first"
    );
    Err(Failure::new(Exit::Rejected, message))
}
