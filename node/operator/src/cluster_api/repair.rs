//! The endpoint that repairs shards that have permanently lost their quorum.
//!
//! It asks every node which replicas and backups it has, chooses the newest copy of each lost
//! shard, and records the choice in the metadata group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::extract::ApiJson;
use api::problems::ApiError;
use api_types::cluster::{RepairPlan, RepairRequest, RepairedShard, RepairedShardSource};
use axum::Json;
use axum::extract::State;
use backup::BackupExtent;
use cluster_config::{ClusterConfig, Command, GroupId, NodeId, RepairSource};
use futures::future::join_all;
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::routing::rpc::{PeerRequest, RpcHandlers};
use shard::state::offline;

use super::placement::latest_config;
use super::{AdminState, Operator, outcomes};

/// How long a node may take to read its backup's manifests.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct SurveyRequest {}

impl PeerRequest for SurveyRequest {
    const NAME: &'static str = "repair_survey";
    type Response = Result<Survey, String>;
}

/// One node's answer to the survey: the replicas and the backup that it can contribute to a repair.
#[derive(Serialize, Deserialize)]
struct Survey {
    /// The nodes that this node can reach.
    reachable: BTreeSet<NodeId>,
    /// For each replica that has all the rows of its shard, the term and index of its last log
    /// entry.
    replicas: BTreeMap<GroupId, (u64, u64)>,
    backup: Option<BackupExtent>,
}

/// Registers the RPC handler that answers other nodes' survey requests.
pub(super) fn serve_surveys(handlers: &RpcHandlers, admin: Arc<AdminState>) {
    handlers.register(move |_from, _: SurveyRequest| {
        let admin = Arc::clone(&admin);
        async move { own_survey(&admin).await }
    });
}

async fn own_survey(admin: &AdminState) -> Result<Survey, String> {
    let config = admin.meta.config();
    let logs = admin.raft.log_summaries();
    let mut replicas = BTreeMap::new();
    for (group, shard) in &config.shards {
        let stored = offline::stored_state(&*admin.tables, *group).map_err(|it| it.to_string())?;
        let log = logs.get(group).copied().unwrap_or_default();
        // Skip a replica from before a split, because it still contains rows that now belong to
        // another shard.
        let is_whole = stored.slots.as_ref() == Some(&shard.slots)
            && stored.position.is_some_and(|at| at.index > 0)
            && !log.needs_snapshot(stored.position);
        if let Some(last) = log.last.max(stored.position).filter(|_| is_whole) {
            replicas.insert(*group, (last.term, last.index));
        }
    }
    let reachable = config.nodes.keys().copied().filter(|id| admin.peers.is_alive(id.0)).collect();
    let mut backup = admin.backups.extent().await.unwrap_or_else(|error| {
        tracing::warn!(%error, "this node's backup cannot serve for a repair");
        None
    });
    // If the backup is from another history epoch, drop its log positions, because they cannot be
    // compared with those of the replicas.
    if let Some(backup) = backup.as_mut().filter(|it| it.history_epoch != config.history_epoch) {
        backup.positions.clear();
    }
    Ok(Survey { reachable, replicas, backup })
}

/// Repair lost shards
///
/// Removes the unreachable nodes for good, and restarts each shard that has no quorum without them
/// from its newest surviving replica or backup. Without `remove`, only reports the plan.
#[utoipa::path(
    post, path = "/v1/cluster/repair",
    operation_id = "repairShards",
    request_body = RepairRequest,
    responses((status = 200, description = "OK", body = RepairPlan)),
)]
pub(super) async fn repair_shards(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    ApiJson(mut request): ApiJson<RepairRequest>,
) -> Result<Json<RepairPlan>, ApiError> {
    let config = latest_config(&admin).await?;
    let surveys = survey_nodes(&admin, &config).await?;
    let lost: BTreeSet<NodeId> =
        config.nodes.keys().copied().filter(|node| !surveys.contains_key(node)).collect();
    let mut shards = Vec::new();
    let mut sources = BTreeMap::new();
    for group in lost_shards(&admin, &config, &surveys).await {
        let (node, source) =
            choose_source(group, &surveys).unwrap_or((NodeId(admin.api.node), RepairSource::Empty));
        shards.push(describe(group, node, source, &surveys[&node]));
        sources.insert(group, (node, source));
    }
    let lost_nodes = lost.iter().map(|node| node.0).collect();
    let is_dry_run = request.remove.is_empty();
    // The operator may repeat the command that started a repair, in order to plan the repair again.
    // Ignore the nodes that the first run already removed.
    request.remove.retain(|node| !config.is_removed(NodeId(*node)));
    let plan = RepairPlan { lost_nodes, shards, started: !is_dry_run };
    let command = Command::StartRepair { lost, shards: sources, if_epoch: config.epoch };
    if !is_dry_run {
        check_consent(&request, &plan)?;
        admin.execute(&operator_name, &command).await?;
    } else if !plan.shards.is_empty() {
        outcomes::simulate(&config, &command)?;
    }
    Ok(Json(plan))
}

fn refused(detail: String) -> Problem {
    Problem::new(ProblemCode::ClusterRefused, detail)
}

/// Asks every node which replicas and backups it has, and returns the answers. Fails if a node does
/// not respond although one of the responding nodes can still reach it.
async fn survey_nodes(
    admin: &AdminState,
    config: &ClusterConfig,
) -> Result<BTreeMap<NodeId, Survey>, Problem> {
    let ask = async |node: NodeId| {
        if node.0 == admin.api.node {
            Some((node, own_survey(admin).await))
        } else {
            Some((node, admin.peers.request(node, &SurveyRequest {}, SURVEY_TIMEOUT).await.ok()?))
        }
    };
    let mut requests = Vec::new();
    for node in config.nodes.keys() {
        requests.push(ask(*node));
    }
    let mut surveys = BTreeMap::new();
    for (node, survey) in join_all(requests).await.into_iter().flatten() {
        surveys.insert(node, survey.map_err(|error| refused(format!("node {node}: {error}")))?);
    }
    for (node, survey) in &surveys {
        if let Some(other) = survey.reachable.iter().find(|other| !surveys.contains_key(other)) {
            return Err(refused(format!(
                "node {other} does not answer, but node {node} still hears it; stop it, or let it \
                 finish starting, and try again"
            )));
        }
    }
    Ok(surveys)
}

/// Returns the lost shards: those that have no quorum among the nodes that answered the survey, and
/// those whose repair waits for a backup that no longer exists.
async fn lost_shards(
    admin: &AdminState,
    config: &ClusterConfig,
    surveys: &BTreeMap<NodeId, Survey>,
) -> Vec<GroupId> {
    let has_quorum = |voters: &[NodeId]| {
        voters.iter().filter(|node| !surveys.contains_key(node)).count() * 2 < voters.len()
    };
    let mut checks = Vec::new();
    for (&group, shard) in &config.shards {
        let lacks_backup = shard.repair.is_some_and(|it| it.source == RepairSource::Backup)
            && shard
                .replicas
                .iter()
                .filter_map(|node| surveys.get(node))
                .all(|it| it.backup.is_none());
        if lacks_backup || !has_quorum(&shard.replicas) || !has_quorum(config.target_voters(group))
        {
            // The shard seems to be lost, so confirm that with a read barrier, which fails without
            // a quorum. The config alone is not enough: during a move, only the shard itself knows
            // whether it needs a quorum of the old or of the new voters.
            let barrier = admin.api.router.read_barrier(shard.slots.start);
            checks.push(async move { barrier.await.is_err().then_some(group) });
        }
    }
    join_all(checks).await.into_iter().flatten().collect()
}

/// A sort key that orders the copies of a shard from oldest to newest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Recency {
    /// The term and index of the copy's last entry.
    ///
    /// This is `None` for a backup that was taken before the shard was split off, and for a backup
    /// from another history epoch. `None` makes such a backup sort as older than any replica.
    last_entry: Option<(u64, u64)>,
    /// When the backup was taken. For a replica this is the maximum value, so a replica wins a tie
    /// with a backup.
    taken_at_ms: u64,
}

/// Returns the newest copy of a shard, comparing logs as Raft does: by last term, then by last
/// index.
fn choose_source(
    group: GroupId,
    surveys: &BTreeMap<NodeId, Survey>,
) -> Option<(NodeId, RepairSource)> {
    let mut copies = Vec::new();
    for (node, Survey { replicas, backup, .. }) in surveys {
        if let Some(last_entry) = replicas.get(&group) {
            let recency = Recency { last_entry: Some(*last_entry), taken_at_ms: u64::MAX };
            copies.push((recency, (*node, RepairSource::Replica)));
        }
        if let Some(BackupExtent { at_ms, positions, .. }) = backup {
            let recency =
                Recency { last_entry: positions.get(&group).copied(), taken_at_ms: *at_ms };
            copies.push((recency, (*node, RepairSource::Backup)));
        }
    }
    copies.into_iter().max_by_key(|(recency, _)| *recency).map(|(_, copy)| copy)
}

fn describe(group: GroupId, node: NodeId, source: RepairSource, survey: &Survey) -> RepairedShard {
    let backup = survey.backup.as_ref().filter(|_| source == RepairSource::Backup);
    let source = match source {
        RepairSource::Replica => RepairedShardSource::Replica,
        RepairSource::Backup => RepairedShardSource::Backup,
        RepairSource::Empty => RepairedShardSource::Empty,
    };
    let backup_at = backup.map(|backup| backup::rfc3339(backup.at_ms));
    RepairedShard { group: group.0, node: node.0, source, backup_at }
}

/// Checks that the operator's request names exactly the nodes and shards that the plan would
/// permanently give up.
fn check_consent(request: &RepairRequest, plan: &RepairPlan) -> Result<(), Problem> {
    if plan.shards.is_empty() {
        let detail = "no shard has lost its quorum; remove a dead node with `synod node replace` \
                      or `synod node decommission`";
        return Err(refused(detail.to_owned()));
    }
    if request.remove != plan.lost_nodes {
        let nodes: Vec<String> = plan.lost_nodes.iter().map(u64::to_string).collect();
        let nodes = nodes.join(",");
        return Err(refused(format!(
            "the unreachable nodes are {nodes}; start those that can return, and name all others"
        )));
    }
    let lacks_consent = |shard: &&RepairedShard| {
        shard.source == RepairedShardSource::Empty && !request.accept_loss.contains(&shard.group)
    };
    match plan.shards.iter().find(lacks_consent) {
        Some(RepairedShard { group, .. }) => Err(refused(format!(
            "no running node has a replica of shard {group} or a backup; copy a backup into a \
             node's backup directory, or accept the loss of the shard's users and conversations"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_copy_is_chosen_and_a_replica_wins_a_tie() {
        let group = GroupId(1);
        let survey = |replica: Option<(u64, u64)>, backup: Option<Option<(u64, u64)>>| Survey {
            reachable: BTreeSet::new(),
            replicas: replica.map(|at| (group, at)).into_iter().collect(),
            backup: backup.map(|at| BackupExtent {
                at_ms: 5,
                history_epoch: 0,
                positions: at.map(|at| (group, at)).into_iter().collect(),
            }),
        };
        let choose = |surveys: [Survey; 2]| {
            choose_source(group, &(1..).map(NodeId).zip(surveys).collect())
                .map(|(node, source)| (node.0, source))
        };
        let replica = Some((1, RepairSource::Replica));
        let backup = Some((2, RepairSource::Backup));
        assert_eq!(choose([survey(Some((3, 80)), None), survey(Some((2, 90)), None)]), replica);
        assert_eq!(
            choose([survey(Some((3, 80)), None), survey(None, Some(Some((3, 80))))]),
            replica
        );
        assert_eq!(
            choose([survey(Some((3, 80)), None), survey(None, Some(Some((3, 81))))]),
            backup
        );
        assert_eq!(choose([survey(Some((0, 9)), None), survey(None, Some(None))]), replica);
        assert_eq!(choose([survey(None, None), survey(None, Some(None))]), backup);
        assert_eq!(choose([survey(None, None), survey(None, None)]), None);
    }
}
