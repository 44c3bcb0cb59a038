//! Admin endpoints for the cluster overview, node status and replicated settings. No
//! response contains a secret.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::extract::{ApiJson, PathParam, invalid_field};
use api::problems::ApiError;
use api_types::cluster::{
    ChangeSettingsRequest, ChangedSettings, ClusterNode, ClusterNodeList, ClusterNodeResponse,
    ClusterOverview, ClusterSettings, NodeReadiness, NodeStatus,
};
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use cluster_config::{
    ClusterConfig, Command, GroupId, Node, NodeId, Refusal, SHARD_SPLIT_BYTES_MIN, Setting,
    Settings,
};
use proto::Problem;

use super::placement::{raw_ids, shard_placement};
use super::{AdminState, Operator, outcomes};
use crate::operations::{node_status, readiness};

/// Get the cluster overview
///
/// Shows an overview of the cluster.
#[utoipa::path(
    get, path = "/v1/cluster",
    operation_id = "getCluster",
    responses((status = 200, description = "OK", body = ClusterOverview)),
)]
pub(super) async fn cluster(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
) -> Result<Json<ClusterOverview>, ApiError> {
    let config = admin.meta.config();
    let admission = &config.admission;
    Ok(Json(ClusterOverview {
        cluster: config.cluster.to_string(),
        epoch: config.epoch,
        history_epoch: config.history_epoch,
        answered_by: admin.api.node,
        replication: config.replication,
        metadata_voters: raw_ids(&config.voters),
        nodes: describe_nodes(&admin, &config),
        shards: config.shards.keys().map(|group| shard_placement(&config, *group)).collect(),
        operators: admission.operators.iter().map(|operator| operator.name.clone()).collect(),
        invited_by: admission
            .operators
            .iter()
            .filter_map(|operator| Some((operator.name.clone(), operator.invited_by.clone()?)))
            .collect(),
        open_join_tokens: admission.join_tokens.len(),
    }))
}

/// Get a node's status
///
/// Shows this node's view of the cluster. The operations port serves the same without a token.
#[utoipa::path(
    get, path = "/v1/cluster/status",
    operation_id = "getNodeStatus",
    responses((status = 200, description = "OK", body = NodeStatus)),
)]
pub(super) async fn status(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
) -> Json<NodeStatus> {
    Json(node_status(&*admin.operations.node))
}

/// Get a node's readiness
///
/// Shows whether this node is ready, and if not, why. Always returns 200; probes that need a status
/// code use `/readyz` on the operations port.
#[utoipa::path(
    get, path = "/v1/cluster/ready",
    operation_id = "getNodeReadiness",
    responses((status = 200, description = "OK", body = NodeReadiness)),
)]
pub(super) async fn ready(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
) -> Json<NodeReadiness> {
    Json(readiness(&*admin.operations.node))
}

/// Get a node's metrics
///
/// Returns this node's metrics. The operations port serves the same without a token.
#[utoipa::path(
    get, path = "/v1/cluster/metrics",
    operation_id = "getNodeMetrics",
    responses((status = 200, description = "OK", body = String)),
)]
pub(super) async fn metrics(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
) -> Response {
    admin.operations.scrape()
}

/// List nodes
///
/// Lists all nodes.
#[utoipa::path(
    get, path = "/v1/cluster/nodes",
    operation_id = "listNodes",
    responses((status = 200, description = "OK", body = ClusterNodeList)),
)]
pub(super) async fn nodes(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
) -> Result<Json<ClusterNodeList>, ApiError> {
    let config = admin.meta.config();
    Ok(Json(ClusterNodeList { epoch: config.epoch, nodes: describe_nodes(&admin, &config) }))
}

/// Get a node
///
/// Shows one node.
#[utoipa::path(
    get, path = "/v1/cluster/nodes/{node}",
    operation_id = "getNode",
    params(("node" = u64, Path, description = "The node's id")),
    responses((status = 200, description = "OK", body = ClusterNodeResponse)),
)]
pub(super) async fn node(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
    PathParam(node): PathParam,
) -> Result<Json<ClusterNodeResponse>, ApiError> {
    let config = admin.meta.config();
    let id: NodeId = node.parse().map_err(|_| invalid_field("node", "must be a number"))?;
    let Some(node) = config.nodes.get(&id) else {
        return Err(outcomes::refusal_problem(&Refusal::NoSuchNode(id)).into());
    };
    Ok(Json(ClusterNodeResponse { node: describe_node(&admin, &config, id, node) }))
}

fn describe_nodes(admin: &AdminState, config: &ClusterConfig) -> Vec<ClusterNode> {
    config.nodes.iter().map(|(id, node)| describe_node(admin, config, *id, node)).collect()
}

fn describe_node(
    admin: &AdminState,
    config: &ClusterConfig,
    id: NodeId,
    node: &Node,
) -> ClusterNode {
    let groups = config.groups_of(id);
    let shards = groups.iter().filter(|group| !group.is_meta());
    let is_local = id.0 == admin.api.node;
    ClusterNode {
        node: id.0,
        state: node.state.into(),
        alive: is_local || admin.peers.is_alive(id.0),
        silent_seconds: admin.peers.silent_seconds(id.0),
        slow_disk: if is_local {
            admin.raft.health().slow_disk
        } else {
            admin.peers.health(id.0).disk_slow
        },
        client: node.addresses.client.clone(),
        peer: node.addresses.peer.clone(),
        operations: node.addresses.operations.clone(),
        zone: node.zone.clone(),
        weight: node.weight,
        metadata_voter: groups.contains(&GroupId::META),
        votes: shards.map(|group| group.0).collect(),
        key: node.identity.map(|fingerprint| fingerprint.to_string()),
    }
}

/// Get the cluster settings
///
/// Shows the replicated settings.
#[utoipa::path(
    get, path = "/v1/cluster/settings",
    operation_id = "getClusterSettings",
    responses((status = 200, description = "OK", body = ClusterSettings)),
)]
pub(super) async fn settings(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
) -> Result<Json<ClusterSettings>, ApiError> {
    Ok(Json(describe_settings(&admin.meta.config().settings)))
}

fn describe_settings(settings: &Settings) -> ClusterSettings {
    ClusterSettings {
        access_token_ttl: settings.access_token_ttl.as_secs(),
        refresh_token_ttl: settings.refresh_token_ttl.as_secs(),
        repair_after: settings.repair_after.as_secs(),
        event_retention: settings.event_retention.as_secs(),
        audit_retention: settings.audit_retention.as_secs(),
        open_registration: settings.open_registration,
        start_direct: settings.start_direct.into(),
        create_group: settings.create_group.into(),
        set_retention: settings.set_retention.into(),
        start_encryption: settings.start_encryption.into(),
        set_profile: settings.set_profile.into(),
        link_previews: settings.link_previews,
        user_search: settings.user_search,
        push_content: settings.push_content,
        message_retention: settings.message_retention.as_secs(),
        storage_quota_bytes: settings.storage_quota_bytes,
        rebalance: settings.rebalance,
        leader_zone: settings.leader_zone.clone().unwrap_or_default(),
        shard_split_bytes: settings.shard_split_bytes,
        upgrade_automatic: settings.upgrade_automatic,
    }
}

/// Change cluster settings
///
/// Changes the given settings; durations are in seconds. With `dryRun`, only validates them and
/// reports the result.
#[utoipa::path(
    patch, path = "/v1/cluster/settings",
    operation_id = "changeClusterSettings",
    request_body = ChangeSettingsRequest,
    responses((status = 200, description = "OK", body = ChangedSettings)),
)]
pub(super) async fn change_settings(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    ApiJson(request): ApiJson<ChangeSettingsRequest>,
) -> Result<Json<ChangedSettings>, ApiError> {
    let dry_run = request.dry_run;
    // Validate all settings before changing any, so that an invalid one changes nothing.
    let changes = requested_settings(&request)?;
    check_leader_zone(&admin.meta.config(), request.leader_zone.as_deref().unwrap_or_default())?;
    if let Some(out_of_bounds) = changes.iter().find(|setting| !setting.is_within_bounds()) {
        let seconds = out_of_bounds
            .seconds_range()
            .map(|s| format!("must be from {} to {} seconds", s.start(), s.end()));
        let reason = seconds.unwrap_or_else(|| match out_of_bounds {
            Setting::StorageQuotaBytes(_) => "must be at least 1".to_owned(),
            Setting::ShardSplitBytes(_) => format!("must be 0 or at least {SHARD_SPLIT_BYTES_MIN}"),
            Setting::CreateGroup(_) | Setting::SetRetention(_) | Setting::SetProfile(_) => {
                "must be anyone or backend".to_owned()
            }
            Setting::StartDirect(_) => "must be anyone, contacts or backend".to_owned(),
            Setting::StartEncryption(_) => "must be anyone or nobody".to_owned(),
            _ => "is out of bounds".to_owned(),
        });
        return Err(invalid_field(out_of_bounds.name(), reason).into());
    }
    let steps = changes.into_iter().map(Command::ChangeSetting).collect();
    let config =
        admin.execute_or_simulate_all(&operator_name, admin.meta.config(), steps, dry_run).await?;
    Ok(Json(ChangedSettings { settings: describe_settings(&config.settings), dry_run }))
}

/// Rejects `zone` as the preferred zone for leaders if no node is in that zone, because the setting
/// would then have no effect.
fn check_leader_zone(config: &ClusterConfig, zone: &str) -> Result<(), Problem> {
    let zones: BTreeSet<&str> = config.nodes.values().filter_map(|it| it.zone.as_deref()).collect();
    if zone.is_empty() || zones.contains(zone) {
        return Ok(());
    }
    let reason = match Vec::from_iter(zones).join(", ") {
        zones if zones.is_empty() => "needs nodes with `advertise.zone`".to_owned(),
        zones => format!("must be empty, or one of the nodes' zones: {zones}"),
    };
    Err(invalid_field("leader_zone", reason))
}

/// Returns the settings that `request` changes, or rejects an unknown one.
fn requested_settings(request: &ChangeSettingsRequest) -> Result<Vec<Setting>, Problem> {
    if let Some(name) = request.by_name.keys().next() {
        return Err(invalid_field(name, "is not a known setting"));
    }
    let changes = [
        request.access_token_ttl.map(Duration::from_secs).map(Setting::AccessTokenTtl),
        request.audit_retention.map(Duration::from_secs).map(Setting::AuditRetention),
        request.open_registration.map(Setting::OpenRegistration),
        request.start_direct.map(|who| Setting::StartDirect(who.into())),
        request.create_group.map(|who| Setting::CreateGroup(who.into())),
        request.set_retention.map(|who| Setting::SetRetention(who.into())),
        request.start_encryption.map(|who| Setting::StartEncryption(who.into())),
        request.message_retention.map(Duration::from_secs).map(Setting::MessageRetention),
        request.storage_quota_bytes.map(Setting::StorageQuotaBytes),
        request.set_profile.map(|who| Setting::SetProfile(who.into())),
        request.link_previews.map(Setting::LinkPreviews),
        request.user_search.map(Setting::UserSearch),
        request.push_content.map(Setting::PushContent),
        request.rebalance.map(Setting::Rebalance),
        request
            .leader_zone
            .clone()
            .map(|zone| Setting::LeaderZone(Some(zone).filter(|it| !it.is_empty()))),
        request.shard_split_bytes.map(Setting::ShardSplitBytes),
        request.refresh_token_ttl.map(Duration::from_secs).map(Setting::RefreshTokenTtl),
        request.repair_after.map(Duration::from_secs).map(Setting::RepairAfter),
        request.event_retention.map(Duration::from_secs).map(Setting::EventRetention),
        request.upgrade_automatic.map(Setting::UpgradeAutomatic),
    ];
    Ok(changes.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// For each setting, the file and name of a test that fails if the setting has no effect.
    const SETTING_TESTS: [(&str, &str, &str); 20] = [
        (
            "leader_zone",
            "cluster-config/tests/planner.rs",
            "only_the_leader_zone_leads_while_it_has_a_ready_voter",
        ),
        (
            "push_content",
            "tests/integration/tests/inbox.rs",
            "push_has_content_only_by_a_setting_and_never_for_a_deleted_message",
        ),
        (
            "user_search",
            "node/api/src/tests/user_search.rs",
            "only_a_whole_id_is_found_until_search_is_enabled",
        ),
        (
            "shard_split_bytes",
            "cluster-config/tests/sizes.rs",
            "largest_shard_above_the_threshold_is_split_at_its_middle",
        ),
        (
            "audit_retention",
            "node/shard/src/meta/state_machine.rs",
            "audit_records_leave_the_config_alone_and_expire_alike_however_entries_are_batched",
        ),
        (
            "start_direct",
            "node/api/src/tests/policies.rs",
            "policies_bind_users_but_not_the_backend",
        ),
        (
            "create_group",
            "node/api/src/tests/policies.rs",
            "policies_bind_users_but_not_the_backend",
        ),
        (
            "set_retention",
            "node/api/src/tests/policies.rs",
            "policies_bind_users_but_not_the_backend",
        ),
        (
            "link_previews",
            "tests/integration/tests/processes/link_previews.rs",
            "preview_is_made_for_the_sender_and_only_if_allowed",
        ),
        (
            "set_profile",
            "tests/integration/tests/managed_groups.rs",
            "policies_limit_capabilities_and_profiles",
        ),
        (
            "start_encryption",
            "tests/integration/tests/before_send_hook.rs",
            "hook_and_policy_guard_everything_that_reaches_another_user",
        ),
        (
            "storage_quota_bytes",
            "node/api/src/tests/policies.rs",
            "full_quota_refuses_only_what_stores_more",
        ),
        (
            "message_retention",
            "node/workers/src/retention/worker/tests.rs",
            "cluster_retention_reaches_conversations_without_a_period",
        ),
        (
            "access_token_ttl",
            "node/api/src/tests/cluster_settings.rs",
            "access_token_ttl_setting_applies_to_new_tokens",
        ),
        (
            "refresh_token_ttl",
            "node/api/src/tests/cluster_settings.rs",
            "inactive_session_expires_and_active_session_does_not",
        ),
        (
            "event_retention",
            "node/workers/src/feed/tests.rs",
            "old_events_are_trimmed_and_only_cursors_before_them_expire",
        ),
        (
            "repair_after",
            "node/src/tests/membership.rs",
            "lost_node_is_replaced_as_voter_and_can_return",
        ),
        (
            "open_registration",
            "node/api/src/tests/cluster_settings.rs",
            "closed_registration_admits_only_users_of_external_issuers",
        ),
        ("rebalance", "node/src/tests/membership.rs", "nothing_moves_while_rebalancing_is_paused"),
        (
            "upgrade_automatic",
            "node/control/src/membership/feature_level.rs",
            "level_stays_while_automatic_upgrades_are_off",
        ),
    ];

    /// Converts a setting's name to that of its `Setting` variant.
    fn variant_name(name: &str) -> String {
        let word = |word: &str| word[..1].to_uppercase() + &word[1..];
        name.split('_').map(word).collect()
    }

    #[test]
    fn every_setting_is_tested_and_documented() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let read = |file: &str| std::fs::read_to_string(root.join(file)).expect("the file exists");
        let page = read("docs/operations/configuration.md");
        for (name, file, test) in SETTING_TESTS {
            let file = read(file);
            let (_, body) = file.split_once(&format!("fn {test}(")).expect(test);
            let body = body.split("#[t").next().unwrap_or_default();
            assert!(
                body.contains(&format!("Setting::{}(", variant_name(name)))
                    || body.contains(&format!("change_setting(\"{name}\"")),
                "{test} sets {name}"
            );
            assert!(page.contains(&format!("| `{name}` |")), "{name} is documented");
        }
        let reported = serde_json::json!(describe_settings(&Settings::default()));
        let reported = reported.as_object().expect("an object").keys().map(String::as_str);
        let reported: BTreeSet<&str> = reported.filter(|name| *name != "schema").collect();
        assert_eq!(
            reported,
            SETTING_TESTS.map(|(name, ..)| name).into(),
            "the reported settings are exactly the tested ones"
        );
    }
}
