//! Endpoints with which users report messages, and moderators list and delete the reports.

use std::sync::Arc;

use api_types::moderation::{self as api, AfterQuery, CreateReportRequest, ReportId, ReportPage};
use api_types::reads::LimitQuery;
use axum::Json;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use chat::limits::{REPORT_REASON_BYTES_MAX, TEXT_BYTES_MAX};
use chat::{
    AssetId, Attachment, Body, CanonicalId, Message, MessagePatch, Outcome, REPORTS_SLOT, Refusal,
    Report, ReportCommand, ReportContext, Timestamp, UserId,
};
use futures::future::try_join_all;
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::history;
use shard::read::history::scan::{PAGE_BYTES_MAX, PageSize, escape_bytes};
use shard::read::query::{LocalShard, Query, QueryError, Recency};
use shard::routing::proposals::{ProposalResult, commit_info, propose};
use shard::routing::rpc::encoded_len;

use crate::ApiState;
use crate::caller::{Backend, Caller};
use crate::extract::{ApiJson, ApiQuery, PathParam, PathParams, invalid_field};
use crate::files::assets::send_asset;
use crate::problems::ApiError;
use crate::user::messages::parse_limit;

/// A report with its number and time.
type StoredReport = (u64, Report, Timestamp);

/// Report a message.
///
/// The application's moderators get a copy of the message as it reads now, with its files and reactions.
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
pub(crate) async fn create(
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
    // Look for the caller's existing report of this message before reading the message. A retry of
    // the request must succeed even if the message has since been deleted.
    let open = FindOpenReport { reporter: caller.user.clone(), message };
    if let Some(number) = state.shards.query_with(Recency::Linearizable, open).await? {
        state.hold_files(number).await?;
        return respond(false, number);
    }
    let report = state.build_report(caller.user, message, request.reason, claimed).await?;
    let proposed = state.propose_to_reports(ReportCommand::Create(Box::new(report))).await?;
    let is_new = proposed.retried || matches!(proposed.outcome, Outcome::Accepted(_));
    let number = commit_info(&proposed.outcome)?.order.0;
    state.hold_files(number).await.map_err(|_| Problem::from_code(ProblemCode::UnknownOutcome))?;
    respond(is_new, number)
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
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    _: Backend,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(cursor): ApiQuery<AfterQuery>,
) -> Result<Json<ReportPage>, ApiError> {
    let limit = parse_limit(&limit)? as usize;
    let after = cursor.after.map_or(Ok(0), |after| after.parse());
    let after = after.map_err(|_| invalid_field("after", "must be the next of a previous page"))?;
    let (stored, has_more) = state.read_reports(after, limit).await?;
    let next = stored.last().filter(|_| has_more).map(|(number, ..)| number.to_string());
    let reports =
        stored.into_iter().map(|(number, report, at)| api::Report::new(number, report, at));
    Ok(Json(ReportPage { reports: reports.collect(), next }))
}

/// Download a reported file.
///
/// A reported file is kept until the report is deleted, even if the message or the file itself has
/// been deleted.
#[utoipa::path(
    get,
    path = "/v1/admin/reports/{id}/files/{asset}",
    operation_id = "downloadReportedFile",
    tag = "Moderation",
    params(
        ("id" = String, Path, description = "The report's id."),
        ("asset" = String, Path, description = "The file's id."),
    ),
    responses((status = 200, description = "The file.", content_type = "*/*")),
    extensions(("x-problem-codes" = json!(["not_found"]))),
)]
pub(crate) async fn download(
    State(state): State<Arc<ApiState>>,
    _: Backend,
    PathParams(id, asset): PathParams,
    request: Request,
) -> Result<Response, ApiError> {
    let not_found = || Problem::new(ProblemCode::NotFound, "no open report has this file");
    let report = state.read_report(parse_number(&id)?).await?.ok_or_else(not_found)?;
    let id = asset.parse().ok().filter(|id| report.context.files.iter().any(|it| it.asset == *id));
    let id = id.ok_or_else(not_found)?;
    let asset = state.assets.current_record(id).await?.ok_or_else(not_found)?;
    send_asset(&state, &report.reporter, id, asset, request).await
}

/// Delete a report.
///
/// Erases the report's copy of the message, and any files that were kept only because of this
/// report. The message itself is not affected.
#[utoipa::path(
    delete,
    path = "/v1/admin/reports/{id}",
    operation_id = "deleteReport",
    tag = "Moderation",
    params(("id" = String, Path, description = "The report's id.")),
    responses((status = 204, description = "The report does not exist any more.")),
)]
pub(crate) async fn delete(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(id): PathParam,
) -> Result<StatusCode, ApiError> {
    let number = parse_number(&id)?;
    state.audit(&backend, format!("delete report {number}")).await?;
    let files = state.read_report(number).await?.map(|it| it.context.files).unwrap_or_default();
    // A report has a hold on each of its files, which keeps the file from being erased. The holds
    // are released twice:
    //
    // 1. Before the report is deleted, because afterwards a retry of this request could no longer
    //    look up the files.
    // 2. After it is deleted, because the request that created the report may still be running, and
    //    may have placed the holds in between.
    state.set_holds(&files, number, false).await?;
    commit_info(&state.propose_to_reports(ReportCommand::Delete(number)).await?.outcome)?;
    state
        .set_holds(&files, number, false)
        .await
        .map_err(|_| Problem::from_code(ProblemCode::UnknownOutcome))?;
    Ok(StatusCode::NO_CONTENT)
}

fn parse_number(id: &str) -> Result<u64, Problem> {
    id.parse().map_err(|_| invalid_field("id", "must be the id of a report"))
}

fn check_length(field: &str, text: &str, limit: usize) -> Result<(), Problem> {
    if text.len() > limit {
        Err(invalid_field(field, format!("must be at most {limit} bytes")))
    } else {
        Ok(())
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
    /// Returns a page of up to `limit` reports with a number above `after`, as of a linearizable
    /// read, and whether there are more.
    pub(crate) async fn read_reports(
        &self,
        after: u64,
        limit: usize,
    ) -> Result<(Vec<StoredReport>, bool), Problem> {
        let page =
            self.shards.query_with(Recency::Linearizable, ReadReports { after, limit }).await?;
        Ok((page.reports, page.has_more))
    }

    async fn read_report(&self, number: u64) -> Result<Option<Report>, Problem> {
        let (mut found, _) = self.read_reports(number.saturating_sub(1), 1).await?;
        Ok(found.pop().filter(|(its, ..)| *its == number).map(|(_, report, _)| report))
    }

    /// Places a hold on each file of an open report, so that the files are kept. The files are in
    /// other shards, so this is a separate step after the report is created.
    async fn hold_files(&self, number: u64) -> Result<(), Problem> {
        let files = self.read_report(number).await?.map(|it| it.context.files).unwrap_or_default();
        self.set_holds(&files, number, true).await?;
        if !files.is_empty() && self.read_report(number).await?.is_none() {
            self.set_holds(&files, number, false).await?;
        }
        Ok(())
    }

    async fn set_holds(
        &self,
        files: &[Attachment],
        report: u64,
        is_held: bool,
    ) -> Result<(), Problem> {
        let mut proposals = Vec::new();
        for file in files {
            proposals.push(self.assets.set_hold(file.asset, report, is_held));
        }
        try_join_all(proposals).await.map(drop)
    }

    async fn propose_to_reports(&self, command: ReportCommand) -> Result<ProposalResult, Problem> {
        propose(&self.router, REPORTS_SLOT, proto::Command::Report(command).encode()).await
    }

    /// Builds a report that contains a copy of a message, provided that `reporter` may read the
    /// message. If the message is encrypted, the copy uses `claimed`, the text that the reporter
    /// supplied.
    async fn build_report(
        &self,
        reporter: UserId,
        id: CanonicalId,
        reason: String,
        claimed: String,
    ) -> Result<Report, Problem> {
        let query = ReadReportedMessage { reporter: reporter.clone(), id };
        let PatchedMessage { message: Message { sender, mut body, .. }, patch } =
            self.shards.query_with(Recency::Linearizable, query).await?;
        patch.apply_to(&mut body);
        let unverified = body.encrypted.is_some();
        let attachments = attachment_names(&body);
        if unverified {
            // The message is encrypted, so the names, types and sizes of its files are only in the
            // ciphertext. Use placeholders.
            let name = String::new();
            let media_type = "application/octet-stream".to_owned();
            let unknown = |asset| Attachment {
                asset,
                name: name.clone(),
                media_type: media_type.clone(),
                size: 0,
            };
            body.attachments = body.assets().map(unknown).collect();
        }
        let context = ReportContext {
            sender_name: self
                .shards
                .user(&sender)
                .await?
                .map(|it| it.display_name)
                .unwrap_or_default(),
            attachment_uris: body.attachment_uris,
            files: body.attachments,
            custom: body.custom,
            mentions: body.mentions,
            link_preview: body.link_preview,
            reactions: patch.reactions.into_iter().map(|(user, it)| (user, it.text)).collect(),
        };
        Ok(Report {
            reporter,
            message: id,
            reason,
            attachments,
            context,
            sender,
            text: if unverified { claimed } else { body.text },
            unverified,
        })
    }
}

/// Looks up a user's open report about a message, and returns the report's number.
#[derive(Serialize, Deserialize)]
pub(crate) struct FindOpenReport {
    reporter: UserId,
    message: CanonicalId,
}

impl Query for FindOpenReport {
    const NAME: &'static str = "open_report";
    type Output = Option<u64>;

    fn slot(&self) -> u16 {
        REPORTS_SLOT
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        Ok(shard.open_reports(&self.reporter)?.get(&self.message).copied())
    }
}

/// Reads the first reports with a number above `after`.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadReports {
    after: u64,
    limit: usize,
}

/// The answer to [`ReadReports`].
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredReports {
    reports: Vec<StoredReport>,
    has_more: bool,
}

impl Query for ReadReports {
    const NAME: &'static str = "reports";
    const IS_BACKGROUND: bool = true;
    type Output = StoredReports;

    fn slot(&self) -> u16 {
        REPORTS_SLOT
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let mut reports = shard.reports(self.after, self.limit + 1)?;
        let count = reports.len();
        let mut size = PageSize::new(PAGE_BYTES_MAX);
        reports.truncate(self.limit);
        reports.retain(|(_, report, _)| {
            size.try_add(encoded_len(report) + escape_bytes(&report.text))
        });
        let has_more = reports.len() < count;
        Ok(StoredReports { reports, has_more })
    }
}

/// Reads a message that `reporter` may read and that was not deleted.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadReportedMessage {
    reporter: UserId,
    id: CanonicalId,
}

/// The answer to [`ReadReportedMessage`].
#[derive(Serialize, Deserialize)]
pub(crate) struct PatchedMessage {
    message: Message,
    patch: MessagePatch,
}

impl Query for ReadReportedMessage {
    const NAME: &'static str = "reported_message";
    type Output = PatchedMessage;

    fn slot(&self) -> u16 {
        self.id.conversation.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let CanonicalId { conversation, seq } = self.id;
        let not_found = || Problem::from(Refusal::NoSuchMessage).with_field("canonicalId");
        let visible = history::visible_history(shard, &self.reporter, conversation)?;
        let visible = visible.ok_or_else(not_found)?;
        let (message, patch) = visible.message(shard, seq)?.ok_or_else(not_found)?;
        if message.erased.is_some() {
            return Err(Problem::from_code(ProblemCode::MessageDeleted).into());
        }
        Ok(PatchedMessage { message, patch: patch.unwrap_or_default() })
    }
}
