//! Admin endpoints for the cluster's feature level: show the levels that each node supports, and
//! raise the level manually.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::extract::{ApiJson, invalid_field};
use api::problems::ApiError;
use api_types::cluster::{NodeLevels, RaiseLevelRequest, RaisedLevel, UpgradeStatus};
use axum::Json;
use axum::extract::State;
use cluster_config::{ClusterConfig, Command, FeatureLevel, NodeId};
use control::upgrade;
use runtime::upgrade::SupportedLevels;

use super::placement::{latest_config, raw_ids};
use super::{AdminState, Operator, outcomes};

/// Get the upgrade status
///
/// Shows the current level, each node's supported levels, and the nodes that block the next level.
#[utoipa::path(
    get, path = "/v1/cluster/upgrade",
    operation_id = "getUpgradeStatus",
    responses((status = 200, description = "OK", body = UpgradeStatus)),
)]
pub(super) async fn show(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
) -> Result<Json<UpgradeStatus>, ApiError> {
    let config = latest_config(&admin).await?;
    let supported = query_supported_levels(&admin, &config).await;
    Ok(Json(upgrade_status(&config, &supported)))
}

/// Raise the feature level
///
/// Raises the feature level to `level`, or by default to the highest that any node supports. This
/// cannot be undone. With `dryRun`, only checks that it is possible.
#[utoipa::path(
    post, path = "/v1/cluster/upgrade",
    operation_id = "raiseFeatureLevel",
    request_body = RaiseLevelRequest,
    responses((status = 200, description = "OK", body = RaisedLevel)),
)]
pub(super) async fn raise_level(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    ApiJson(request): ApiJson<RaiseLevelRequest>,
) -> Result<Json<RaisedLevel>, ApiError> {
    let dry_run = request.dry_run;
    let local = SupportedLevels::local();
    let config = latest_config(&admin).await?;
    let supported = query_supported_levels(&admin, &config).await;
    let max_levels = upgrade::max_levels(&config, &supported);
    let to = match request.level {
        // Default to the highest level that any node supports, not just this node. Suppose that
        // only some nodes are upgraded, and this node is not. With its own highest level as the
        // default, it would report that there is nothing to do. It should refuse the request
        // instead, as the upgraded nodes do.
        None => max_levels.values().copied().fold(local.max, Ord::max),
        Some(level) => {
            let supported =
                Some(FeatureLevel(level)).filter(|level| (local.min..=local.max).contains(level));
            supported.ok_or_else(|| {
                invalid_field("level", "is not supported by the node that received this request")
            })?
        }
    };
    let raise =
        Command::RaiseLevel { from: config.level(), to, release: local.release, max_levels };
    // Simulate the command first, so that a command that would be refused never enters the log. If
    // it did, a node with an older release might be unable to decode the log entry.
    outcomes::simulate(&config, &raise)?;
    if !dry_run {
        admin.execute(&operator_name, &raise).await?;
    }
    let status = upgrade_status(&admin.meta.config(), &supported);
    Ok(Json(RaisedLevel { status, to: to.0, dry_run }))
}

async fn query_supported_levels(
    admin: &AdminState,
    config: &ClusterConfig,
) -> BTreeMap<NodeId, SupportedLevels> {
    upgrade::query_supported_levels(NodeId(admin.api.node), &admin.peers, config).await
}

fn upgrade_status(
    config: &ClusterConfig,
    supported: &BTreeMap<NodeId, SupportedLevels>,
) -> UpgradeStatus {
    let level = config.level();
    let highest = supported.values().map(|supported| supported.max).max().unwrap_or(level);
    let next = (highest > level).then_some(highest);
    let waits_for =
        next.map(|next| config.nodes_not_supporting(next, &upgrade::max_levels(config, supported)));
    let nodes = config.nodes.keys().map(|node| {
        let levels = supported.get(node);
        NodeLevels {
            node: node.0,
            reachable: levels.is_some(),
            supported_levels: levels.map(|levels| [levels.min.0, levels.max.0]),
            release: levels.map(|levels| levels.release.clone()),
        }
    });
    UpgradeStatus {
        level: level.0,
        release: config.raised.as_ref().map(|raised| raised.release.clone()),
        automatic: config.settings.upgrade_automatic,
        next: next.map(|next| next.0),
        waits_for: raw_ids(&waits_for.unwrap_or_default()),
        nodes: nodes.collect(),
    }
}
