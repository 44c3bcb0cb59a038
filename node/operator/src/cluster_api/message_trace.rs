//! Admin endpoint that reports when a message passed each stage on this node.
//!
//! It returns only times and counts, never content or users. Each node reports only its own recent
//! records.

use std::sync::Arc;

use api::extract::{PathParam, invalid_field};
use api::problems::ApiError;
use api_types::cluster::{NodeTrace, TraceStage};
use axum::Json;
use axum::extract::State;
use chat::CanonicalId;
use cluster_config::Slot;
use shard::trace::{Stage, StageRecord};

use super::{AdminState, Operator};

/// Trace a message
///
/// Lists the stages that the message passed on this node.
#[utoipa::path(
    get, path = "/v1/cluster/trace/{id}",
    operation_id = "traceMessage",
    params(("id" = String, Path, description = "The message's canonical id")),
    responses((status = 200, description = "OK", body = NodeTrace)),
)]
pub(super) async fn show(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
    PathParam(id): PathParam,
) -> Result<Json<NodeTrace>, ApiError> {
    let message: CanonicalId =
        id.parse().map_err(|_| invalid_field("id", "must be a canonical message id"))?;
    let records = admin.trace.records_for(message);
    let persisted = persisted_stage(&admin, message, &records);
    let stages = records.into_iter().chain(persisted).map(|record| TraceStage {
        stage: record.stage.as_str().to_owned(),
        at_us: record.first_us,
        duration_us: record.duration_us.into(),
        count: record.count,
    });
    let node = admin.api.node;
    let now_us = admin.api.clock.now_us();
    Ok(Json(NodeTrace { message: id, node, now_us, stages: stages.collect() }))
}

/// Returns the trace record that says when the message became durable.
///
/// That time is not traced per message, because one fsync covers many log entries, and one entry
/// holds many messages. Instead, the time is looked up in the Raft log, using the time at which the
/// message was applied.
fn persisted_stage(
    admin: &AdminState,
    message: CanonicalId,
    records: &[StageRecord],
) -> Option<StageRecord> {
    let applied = records.iter().find(|record| record.stage == Stage::Applied)?;
    let group = admin.meta.config().shard_of(Slot(message.conversation.slot()));
    let first_us = admin.raft.group(group)?.persisted_at(applied.first_us)?;
    Some(StageRecord { stage: Stage::Persisted, first_us, ..*applied })
}
