//! Endpoints with which users report messages, and moderators list and delete the reports.

use std::sync::Arc;

use api_types::moderation::{self as api, AfterQuery, CreateReportRequest, ReportId, ReportPage};
use api_types::reads::LimitQuery;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use chat::limits::{REPORT_REASON_BYTES_MAX, TEXT_BYTES_MAX};
use chat::{
    AssetId, Body, CanonicalId, Outcome, REPORTS_SLOT, Refusal, Report, ReportCommand, UserId,
};
use proto::{Problem, ProblemCode};

use super::ApiState;
use super::caller::{Backend, Caller};
use super::extract::{ApiJson, ApiQuery, PathParam, invalid_field};
use super::messages::parse_limit;
use super::problems::{self, ApiError};
use crate::shard::history::{Consistency, MessageRange};
use crate::shard::proposals::{ProposalResult, commit_info, propose};

/// Report a message.
///
/// The application's moderators get a copy of the message as it reads now.
#[utoipa::path(
    post,
    path = "/v1/reports",
    operation_id = "createReport",
    tag = "Moderation",
    request_body = CreateReportRequest,
    responses(
        (status = 201, description = "The new report.", body = ReportId),
        (status = 200, description = "Your open report of this message.", body = ReportId),
    ),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "no_such_message",
        "not_a_member",
        "message_deleted",
        "message_expired",
        "too_many_reports",
    ]))),
)]
pub(super) async fn create(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiJson(request): ApiJson<CreateReportRequest>,
) -> Result<(StatusCode, Json<ReportId>), ApiError> {
    let message: CanonicalId =
        request.canonical_id.parse().map_err(|error| invalid_field("canonicalId", error))?;
    let claimed = request.message_text.unwrap_or_default();
    check_length("reason", &request.reason, REPORT_REASON_BYTES_MAX)?;
    check_length("messageText", &claimed, TEXT_BYTES_MAX)?;
    let respond = |is_new, number: u64| {
        let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
        Ok((status, Json(ReportId { id: number.to_string() })))
    };
    // A retry must succeed even if the message has since been deleted.
    state.catch_up_on_reports().await?;
    let open = state.replica.open_reports(&caller.user);
    if let Some(number) = open.map_err(|error| problems::from_store(&error))?.get(&message) {
        return respond(false, *number);
    }
    let report = state.build_report(caller.user, message, (request.reason, claimed)).await?;
    let proposed = state.propose_to_reports(ReportCommand::Create(report)).await?;
    let is_new = proposed.retried || matches!(proposed.outcome, Outcome::Accepted(_));
    respond(is_new, commit_info(&proposed.outcome)?.order.0)
}

/// List reports.
#[utoipa::path(
    get,
    path = "/v1/admin/reports",
    operation_id = "listReports",
    tag = "Moderation",
    params(LimitQuery, AfterQuery),
    responses((status = 200, description = "A page of reports, oldest first.", body = ReportPage)),
    extensions(("x-problem-codes" = json!(["limit_out_of_range"]))),
)]
pub(super) async fn list(
    State(state): State<Arc<ApiState>>,
    _: Backend,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(cursor): ApiQuery<AfterQuery>,
) -> Result<Json<ReportPage>, ApiError> {
    let limit = parse_limit(&limit)? as usize;
    let after = cursor.after.map_or(Ok(0), |after| after.parse());
    let after = after.map_err(|_| invalid_field("after", "must be the next of a previous page"))?;
    state.catch_up_on_reports().await?;
    let stored = state.replica.reports(after, limit + 1);
    let stored = stored.map_err(|error| problems::from_store(&error))?;
    let next = (stored.len() > limit).then(|| stored[limit - 1].0.to_string());
    let reports = stored.into_iter().take(limit);
    let reports = reports.map(|(number, report, at)| api::Report::new(number, report, at));
    Ok(Json(ReportPage { reports: reports.collect(), next }))
}

/// Delete a report.
///
/// Erases its copy of the message. The message itself is not affected.
#[utoipa::path(
    delete,
    path = "/v1/admin/reports/{id}",
    operation_id = "deleteReport",
    tag = "Moderation",
    params(("id" = String, Path, description = "The report's id.")),
    responses((status = 204, description = "The report does not exist any more.")),
)]
pub(super) async fn delete(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(id): PathParam,
) -> Result<StatusCode, ApiError> {
    let number: u64 = id.parse().map_err(|_| invalid_field("id", "must be the id of a report"))?;
    state.audit(&backend, format!("delete report {number}")).await?;
    commit_info(&state.propose_to_reports(ReportCommand::Delete(number)).await?.outcome)?;
    Ok(StatusCode::NO_CONTENT)
}

fn check_length(field: &str, text: &str, limit: usize) -> Result<(), Problem> {
    match text.len() > limit {
        true => Err(invalid_field(field, format!("must be at most {limit} bytes"))),
        false => Ok(()),
    }
}

/// Returns the file name of each attachment, or its URI if it has none.
fn attachment_names(body: &Body) -> Vec<String> {
    let name = |uri: &String| {
        let asset = AssetId::from_path(uri).and_then(Result::ok);
        let file = body.attachments.iter().find(|file| Some(file.asset) == asset);
        file.map(|file| &file.name).filter(|name| !name.is_empty()).unwrap_or(uri).clone()
    };
    body.attachment_uris.iter().map(name).collect()
}

impl ApiState {
    async fn catch_up_on_reports(&self) -> Result<(), Problem> {
        self.router.linearize(REPORTS_SLOT).await.map_err(|error| problems::from_route(&error))
    }

    async fn propose_to_reports(&self, command: ReportCommand) -> Result<ProposalResult, Problem> {
        propose(&self.router, REPORTS_SLOT, proto::Command::Report(command).encode()).await
    }

    /// Copies a message that `reporter` may read into a report. `claimed` stands in for the text of
    /// an encrypted one.
    async fn build_report(
        &self,
        reporter: UserId,
        id: CanonicalId,
        (reason, claimed): (String, String),
    ) -> Result<Report, Problem> {
        let not_found = || Problem::from(Refusal::NoSuchMessage).with_field("canonicalId");
        self.history.catch_up(id.conversation, Consistency::Linearizable).await?;
        let visible = self.history.visible_history(&reporter, id.conversation)?;
        let visible = visible.ok_or_else(not_found)?;
        visible.check_not_expired(id.seq)?;
        if !visible.contains(id.seq) {
            return Err(not_found());
        }
        let found = self.replica.messages(id.conversation, MessageRange::single(id.seq));
        let found = found.map_err(|error| problems::from_store(&error))?.pop();
        let message = found.ok_or_else(not_found)?;
        if message.erased.is_some() {
            return Err(Problem::from_code(ProblemCode::MessageDeleted));
        }
        let mut overlays = self.history.overlays(&visible, std::slice::from_ref(&message))?;
        let edited = overlays.remove(&id.seq).and_then(|overlay| overlay.text);
        let unverified = message.body.encrypted.is_some();
        Ok(Report {
            reporter,
            message: id,
            reason,
            attachments: attachment_names(&message.body),
            sender: message.sender,
            text: if unverified { claimed } else { edited.unwrap_or(message.body.text) },
            unverified,
        })
    }
}
