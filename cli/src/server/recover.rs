//! `synod recover plan|apply|merge|accept-loss`: recovery after a permanent loss of quorum, from
//! the surviving nodes. These commands run offline, on the data directories of stopped nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use common::exit::{
    CommandResult, Exit, Failure, exit_for_io_error, exit_for_store_error, identity_failure,
};
use common::output::{join_ids, print_table};
use common::{outln, row};
use node::backup::{MergeRepairs, MergeResult, MergeSources, rfc3339};
use node::config::Config;
use node::recover::{CopySource, RecoverError, ShardPlan, SurvivorReport};
use serde::Serialize;
use serde_json::json;

use crate::node_clients;
use crate::server::args::{
    AcceptLossArgs, ApplyRecoveryArgs, BackupSelector, MergeRecoveryArgs, PlanRecoveryArgs,
    RecoverCommand,
};
use crate::server::{restore, start};

/// Runs `synod recover`.
pub(crate) fn run(args: &RecoverCommand) -> CommandResult {
    match args {
        RecoverCommand::Plan(args) => plan(args),
        RecoverCommand::Apply(args) => apply(args),
        RecoverCommand::Merge(args) => merge(args),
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

pub(super) fn recover_failure(error: &RecoverError) -> Failure {
    let exit = match error {
        RecoverError::Identity(error) => return identity_failure(error),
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
    let lost = node::recover::shards_without_survivor(&survivors);
    if args.json {
        let nodes: Vec<u64> = survivors.iter().map(|survivor| survivor.node).collect();
        let output = json!({
            "schema": "synod/recover-plan/v1", "cluster": first.cluster, "nodes": first.nodes,
            "survivors": nodes, "historyEpoch": first.history_epoch, "groups": groups,
            "incomplete": incomplete_survivors(&survivors).map(|survivor| survivor.node).collect::<Vec<_>>(),
            "shardsWithoutSurvivor": lost,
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
        outln!("Node {node} cannot recover the cluster alone: it lacks shards {missing}.");
    }
    if incomplete_survivors(&survivors).count() == survivors.len() {
        if !lost.is_empty() {
            outln!(
                "Shards without a survivor, which must come from a backup: {}.",
                join_ids(&lost)
            );
        }
        outln!("Otherwise, merge all survivors and the newest backup into a new cluster:");
        outln!(
            "  synod recover merge --survivor FILE --from DIR --config NEW-FILE --cluster NEW-NAME"
        );
        return Ok(Exit::Ok);
    }
    outln!("Otherwise, recover from the node that is furthest ahead in most shards:");
    outln!("  synod recover apply --config FILE --confirm {} --name you", first.cluster);
    Ok(Exit::Ok)
}

/// Returns the survivors that lack a shard and so cannot recover the cluster alone.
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
    let position = |survivor: &SurvivorReport| {
        // If the shard's replica was moved away from this survivor, its old log is still on the
        // survivor's disk. Ignore that log.
        survivor.groups.get(&group).copied().filter(|_| !survivor.missing_shards.contains(&group))
    };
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
    common::block_on(ensure_others_are_down(
        survivor.peer_client_addresses,
        config.tls.ca_file.clone(),
    ))?;
    let recovered = if args.dry_run {
        node::recover::dry_run(config)
    } else {
        node::recover::recover(config, &actor)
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

fn merge(args: &MergeRecoveryArgs) -> CommandResult {
    let target = &args.target;
    let config = start::load_stopped_config(&target.config, target.node_key.as_deref())?;
    let source = match (&args.from, &args.selector) {
        (Some(dir), selector) => Some(restore::backup_source(dir, selector)?),
        (None, BackupSelector { backup: None, to: None, key: None }) => None,
        (None, _) => return Err(Failure::usage("--backup, --to and --key need --from")),
    };
    let survivors = load_survivors(args)?;
    let accept_loss = args.accept_loss.iter().copied();
    let sources = MergeSources { survivors, backup: source, accept_loss: accept_loss.collect() };
    let merged = node::backup::merge(&sources, &config, target.cluster.as_deref(), target.dry_run);
    let merged = merged.map_err(restore::backup_failure)?;
    if target.json {
        outln!("{}", merge_to_json(&merged, target.dry_run));
        return Ok(Exit::Ok);
    }
    print_merge(&merged, target.dry_run);
    if !target.dry_run {
        outln!("Never start a node of the old cluster again.");
        let command = "`synod recover merge` with the same survivors and backup";
        restore::print_next_steps(&merged.node, &config, &target.config, command);
    }
    Ok(Exit::Ok)
}

/// Loads the survivors' configurations, and checks that no node of their cluster is running.
fn load_survivors(args: &MergeRecoveryArgs) -> Result<Vec<Config>, Failure> {
    let keys = &args.survivor_key;
    if !keys.is_empty() && keys.len() != args.survivor.len() {
        return Err(Failure::usage(
            "give one --survivor-key for each --survivor, in the same order",
        ));
    }
    let mut configs = Vec::new();
    let mut others = BTreeMap::new();
    for (index, file) in args.survivor.iter().enumerate() {
        let key = keys.get(index).map(PathBuf::as_path);
        others.extend(inspect_survivor(file, key)?.peer_client_addresses);
        configs.push(start::load_stopped_config(file, key)?);
    }
    let first = configs.first().expect("clap requires at least one --survivor");
    common::block_on(ensure_others_are_down(others, first.tls.ca_file.clone()))?;
    Ok(configs)
}

/// Returns the names of the nodes or backup that a shard's data is taken from, plus `lost` if some
/// of the data has no copy.
fn source_names(plan: &ShardPlan) -> BTreeSet<String> {
    let names = plan.copies.iter().map(|copy| match copy.source {
        CopySource::Node(node) => format!("node {node}"),
        CopySource::Backup => "backup".to_owned(),
    });
    names.chain((!plan.is_complete).then(|| "lost".to_owned())).collect()
}

fn merge_to_json(merged: &MergeResult, dry_run: bool) -> serde_json::Value {
    let MergeResult { node, shards, backup: used, repairs } = merged;
    let shards =
        shards.iter().map(|plan| json!({ "shard": plan.shard, "from": source_names(plan) }));
    let suspended: Vec<String> = repairs.suspended_users.iter().map(ToString::to_string).collect();
    let credentials = node.credentials.as_ref();
    json!({
        "schema": "synod/merged/v1",
        "cluster": node.cluster,
        "historyEpoch": node.history_epoch,
        "data": node.data,
        "shards": shards.collect::<Vec<_>>(),
        "backup": used.as_ref().map(|(id, _)| id),
        "backupAt": used.as_ref().map(|(_, at_ms)| rfc3339(*at_ms)),
        "suspendedUsers": suspended,
        "listEntriesAdded": repairs.list_entries,
        "grantsAdded": repairs.grants,
        "attachmentsUnavailable": repairs.attachments_unavailable,
        "assetsMissing": repairs.assets_missing,
        "assetsInObjectStore": repairs.assets_in_object_store,
        "ca": credentials.map(|bootstrap| &bootstrap.ca_file),
        "joinToken": credentials.map(|bootstrap| bootstrap.join_token.reveal()),
        "claim": credentials.map(|bootstrap| &bootstrap.claim),
        "contents": restore::contents_to_json(&node.report),
        "dryRun": dry_run,
    })
}

fn print_merge(merged: &MergeResult, dry_run: bool) {
    let MergeResult { node, shards, backup: used, repairs } = merged;
    let MergeRepairs { suspended_users, assets_missing, assets_in_object_store, .. } = repairs;
    let rows = shards.iter().map(|plan| {
        row![plan.shard, source_names(plan).into_iter().collect::<Vec<_>>().join(", ")]
    });
    print_table(&["shard", "taken from"], rows);
    outln!("");
    if let Some((id, at_ms)) = used {
        outln!("Backup {id} has everything acknowledged by {}.", rfc3339(*at_ms));
    }
    outln!(
        "{} {} a node of cluster {}, history epoch {}: {}",
        node.data.display(),
        if dry_run { "would contain" } else { "now contains" },
        node.cluster,
        node.history_epoch,
        restore::summarize(&node.report, *assets_missing)
    );
    if !suspended_users.is_empty() {
        let users = join_ids(&suspended_users.iter().collect::<Vec<_>>());
        outln!("These users lost their accounts, and now have suspended ones: {users}");
    }
    if repairs.attachments_unavailable > 0 {
        outln!(
            "{} attachments cannot be downloaded, because their assets are lost or were deleted.",
            repairs.attachments_unavailable
        );
    }
    if *assets_in_object_store > 0 {
        outln!(
            "{assets_in_object_store} assets are only in the object store: copy the old cluster's \
             `assets` prefix to that of the new cluster."
        );
    }
}

/// Fails if another node of the cluster is running. The recovery would leave that node out, and so
/// lose any data that only that node has.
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
         left out. If a majority of the nodes is running, there is nothing to recover: start \
         this node normally. Otherwise, stop all other nodes first"
    );
    Err(Failure::new(Exit::Rejected, message))
}
