//! Admin endpoint that reads the audit log.

use std::sync::Arc;

use api::extract::{ApiQuery, invalid_field};
use api::problems::ApiError;
use api_types::cluster::{AuditLog, AuditLogRecord, AuditQuery};
use axum::Json;
use axum::extract::State;
use proto::keys::AuditId;
use proto::{Problem, ProblemCode};
use runtime::blocking::blocking;
use shard::meta::audit_log;

use super::placement::latest_config;
use super::{AdminState, Operator};

/// Most records in a page.
const LIMIT_MAX: u32 = 1000;

/// Get the audit log
///
/// Returns a page of the audit log, oldest record first.
#[utoipa::path(
    get, path = "/v1/cluster/audit",
    operation_id = "getAuditLog",
    params(AuditQuery),
    responses((status = 200, description = "OK", body = AuditLog)),
)]
pub(super) async fn list(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
    ApiQuery(query): ApiQuery<AuditQuery>,
) -> Result<Json<AuditLog>, ApiError> {
    let limit = query.limit.unwrap_or(LIMIT_MAX);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(invalid_field("limit", format!("must be from 1 to {LIMIT_MAX}")).into());
    }
    let cursor = query.after.as_deref().map_or(Some(AuditId::default()), parse_cursor);
    let cursor = cursor.ok_or_else(|| invalid_field("after", "must be the `next` of a page"))?;
    // Skip the records that are older than the retention period. Some may still be stored, because
    // expired records are deleted only as new ones arrive.
    let retention = latest_config(&admin).await?.settings.audit_retention;
    let kept_since_ms = audit_log::expired_before(admin.api.clock.now().0, retention);
    let start = AuditId::first_at(query.since_ms.unwrap_or(0).max(kept_since_ms)).max(cursor);
    let range = start..AuditId::first_at(query.until_ms.unwrap_or(u64::MAX));
    let tables = Arc::clone(&admin.tables);
    let read =
        move || audit_log::read_page(&*tables, range, query.actor.as_deref(), limit as usize);
    let page = blocking(read).await.map_err(|error| {
        tracing::error!(%error, "cannot read the audit log");
        Problem::from_code(ProblemCode::Internal)
    })?;
    let records = page.records.into_iter().map(|record| AuditLogRecord {
        epoch: record.epoch,
        at_ms: record.at_ms,
        actor: record.actor,
        action: record.what,
    });
    let next = page.next.map(|id| format!("{}-{}-{}", id.at_ms, id.index, id.command));
    Ok(Json(AuditLog { records: records.collect(), next }))
}

fn parse_cursor(text: &str) -> Option<AuditId> {
    let (at_ms, rest) = text.split_once('-')?;
    let (index, command) = rest.split_once('-')?;
    let at_ms = at_ms.parse().ok()?;
    let index = index.parse().ok()?;
    let command = command.parse().ok()?;
    Some(AuditId { at_ms, index, command })
}
