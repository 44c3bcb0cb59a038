//! Admin endpoint that releases a node's disk reserve.

use std::sync::Arc;
use std::time::Duration;

use api::caller::Backend;
use api::extract::{ApiJson, PathParam, invalid_field};
use api::problems::ApiError;
use api_types::cluster::{DryRunRequest, ReserveRelease};
use axum::Json;
use axum::extract::State;
use cluster_config::{NodeId, Refusal};
use proto::{Problem, ProblemCode};
use raft::Raft;
use serde::{Deserialize, Serialize};
use shard::routing::rpc::{PeerRequest, RpcHandlers};

use super::{AdminState, Operator, outcomes};

/// Timeout for a request to release the disk reserve.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes a node accept messages although its disk is almost full.
#[derive(Serialize, Deserialize)]
struct ReleaseReserve {}

impl PeerRequest for ReleaseReserve {
    const NAME: &'static str = "release_reserve";
    type Response = ();
}

/// Registers the RPC handler that releases this node's disk reserve at the request of another node.
pub fn serve_reserve_releases(handlers: &RpcHandlers, raft: Raft) {
    handlers.register(move |_from, _request: ReleaseReserve| {
        raft.release_reserve();
        std::future::ready(())
    });
}

/// Release a node's disk reserve
///
/// Lets a node that is low on disk space accept messages until half of its reserve is used. The
/// full reserve applies again once space is freed. With `dryRun`, only reports whether the node is
/// low on space.
#[utoipa::path(
    post, path = "/v1/cluster/nodes/{node}/reserve",
    operation_id = "releaseDiskReserve",
    params(("node" = u64, Path, description = "The node's id")),
    request_body = DryRunRequest,
    responses((status = 200, description = "OK", body = ReserveRelease)),
)]
pub(super) async fn release_reserve(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    PathParam(node): PathParam,
    ApiJson(request): ApiJson<DryRunRequest>,
) -> Result<Json<ReserveRelease>, ApiError> {
    let node: NodeId = node.parse().map_err(|_| invalid_field("node", "must be a number"))?;
    let dry_run = request.dry_run;
    if !admin.meta.config().nodes.contains_key(&node) {
        return Err(outcomes::refusal_problem(&Refusal::NoSuchNode(node)).into());
    }
    let is_local = node.0 == admin.api.node;
    let was_low = if is_local {
        admin.raft.journal_stats().disk_low
    } else {
        admin.peers.health(node.0).disk_low
    };
    if dry_run {
        if !is_local && !admin.peers.is_alive(node.0) {
            let detail = format!("node {node} is unreachable; start it first");
            return Err(Problem::new(ProblemCode::Unavailable, detail).into());
        }
    } else {
        tracing::warn!(%node, operator = operator_name, was_low, "operator is releasing a node's disk reserve");
        release(&admin, node).await?;
        // Write the audit record after the release, and only log a failure to write it. The release
        // must not depend on the record, because full disks may have stopped the metadata group.
        let what = format!("node {node}: disk reserve released");
        if let Err(problem) = admin.api.audit(&Backend { actor: operator_name }, what).await {
            tracing::warn!(%node, error = problem.detail, "cannot audit the release of a disk reserve");
        }
    }
    Ok(Json(ReserveRelease { node: node.0, was_low, dry_run }))
}

async fn release(admin: &AdminState, node: NodeId) -> Result<(), Problem> {
    if node.0 == admin.api.node {
        admin.raft.release_reserve();
        return Ok(());
    }
    admin.peers.request(node, &ReleaseReserve {}, RELEASE_TIMEOUT).await.map_err(|error| {
        let detail = format!("node {node} did not confirm releasing its reserve: {error}");
        Problem::new(ProblemCode::Unavailable, detail)
    })
}
