//! Endpoints of the event feed and of webhooks. The work is done in `workers::feed`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api_types::events::{
    self, CreateWebhookRequest, CreatedWebhook, EventPage, EventQuery, WebhookList,
};
use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use chat::{
    EventType, Outcome, WEBHOOK_SLOT, WEBHOOKS_MAX, Webhook, WebhookCommand, WebhookProgress,
};
use proto::{Command, Problem, ProblemCode};
use runtime::outgoing::format_secret;
use shard::routing::proposals::propose;
use tokio::time::{Instant, timeout_at};
use workers::feed::{FeedCursor, PageQuery};

use crate::ApiState;
use crate::caller::Backend;
use crate::extract::{ApiJson, ApiQuery, PathParam, invalid_field};
use crate::problems::ApiError;

const LIMIT_DEFAULT: u32 = 100;
/// The largest page size. It is large enough for a single consumer to keep up with a cluster at its
/// maximum throughput.
const LIMIT_MAX: u32 = 10_000;
/// Most bytes of events in a page.
const PAGE_BYTES_MAX: usize = 4 << 20;
const WAIT_SECONDS_MAX: u64 = 60;
const URL_BYTES_MAX: usize = 1024;

/// Read the event feed
///
/// Returns the events after `cursor`. A consumer that passes each returned cursor to its next
/// request never misses an event or gets one twice, whichever node it asks. The events of one
/// conversation or user arrive in order.
#[utoipa::path(
    get,
    path = "/v1/admin/events",
    operation_id = "listEvents",
    tag = "Events",
    params(EventQuery),
    responses((status = 200, description = "A page of events.", body = EventPage)),
    extensions(("x-problem-codes" = json!(["cursor_expired", "limit_out_of_range"]))),
)]
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    _backend: Backend,
    ApiQuery(query): ApiQuery<EventQuery>,
) -> Result<Response, ApiError> {
    let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
    let wait = query.wait.unwrap_or(0);
    if !(1..=LIMIT_MAX).contains(&limit) {
        let detail = format!("limit must be from 1 to {LIMIT_MAX}");
        return Err(Problem::new(ProblemCode::LimitOutOfRange, detail).with_field("limit").into());
    }
    if wait > WAIT_SECONDS_MAX {
        return Err(
            invalid_field("wait", format!("must be at most {WAIT_SECONDS_MAX} seconds")).into()
        );
    }
    let deadline = Instant::now() + Duration::from_secs(wait);
    let mut drain_period = state.drain_period.clone();
    drain_period.mark_unchanged();
    let give_up = async move {
        if wait > 0 {
            // Stop waiting at the deadline, or when the node starts draining. In both cases the
            // consumer gets an empty page and asks again.
            let _ = timeout_at(deadline, drain_period.changed()).await;
        }
    };
    let (events, cursor) = match query.cursor.as_deref().map(FeedCursor::parse).transpose()? {
        None if wait == 0 => (String::new(), state.feed.end().await?),
        cursor => {
            let after = match cursor {
                Some(cursor) => cursor,
                None => state.feed.end().await?,
            };
            let query = PageQuery {
                after: &after,
                until: None,
                types: &BTreeSet::new(),
                limit: limit as usize,
                bytes_max: PAGE_BYTES_MAX,
            };
            let page = state.feed.next_page(&query, give_up).await?;
            metrics::counter!("synod_feed_events_served_total").increment(page.count as u64);
            (page.events, page.cursor)
        }
    };
    let body = format!(r#"{{"events":[{events}],"cursor":"{cursor}"}}"#);
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

/// Create a webhook
///
/// From now on, events are posted to the URL as `{"events":[…]}`: in order, at least once, and
/// signed as Standard Webhooks prescribes. A request that gets no 2xx response is retried for as
/// long as the feed keeps its events.
#[utoipa::path(
    post,
    path = "/v1/admin/webhooks",
    operation_id = "createWebhook",
    tag = "Events",
    request_body = CreateWebhookRequest,
    responses((status = 201, description = "Webhook created.", body = CreatedWebhook)),
    extensions(("x-problem-codes" = json!(["too_many_registrations", "target_not_allowed"]))),
)]
pub(crate) async fn create_webhook(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    ApiJson(request): ApiJson<CreateWebhookRequest>,
) -> Result<(StatusCode, Json<CreatedWebhook>), ApiError> {
    let CreateWebhookRequest { url, types } = request;
    if url.len() > URL_BYTES_MAX {
        return Err(invalid_field("url", format!("must be at most {URL_BYTES_MAX} bytes")).into());
    }
    state.check_push_url("url", &url)?;
    let types = types.as_deref().map(parse_types).transpose()?.unwrap_or_default();
    let too_many = || {
        let detail = format!("a cluster has at most {WEBHOOKS_MAX} webhooks; delete one first");
        Problem::new(ProblemCode::TooManyRegistrations, detail).with_expected(WEBHOOKS_MAX as u64)
    };
    if state.feed.webhooks().await?.len() >= WEBHOOKS_MAX {
        return Err(too_many().into());
    }
    let cursor = state.feed.end().await?.to_string();
    let id = state.entropy.next_u64();
    let mut secret = [0; 32];
    state.entropy.fill(&mut secret);
    // Write only the URL's origin to the audit log, because the rest of the URL may contain a
    // credential.
    let origin = transport::outgoing::origin(&url).unwrap_or_default();
    state.audit(&backend, format!("create webhook {} for {origin}", format_id(id))).await?;
    let progress = WebhookProgress { cursor, ..WebhookProgress::default() };
    let webhook = Webhook { url, secret, types, created_at: state.clock.now(), progress };
    let command = Command::Webhook { id, command: WebhookCommand::Create(webhook) };
    if let Outcome::Refused(_) =
        propose(&state.router, WEBHOOK_SLOT, command.encode()).await?.outcome
    {
        return Err(too_many().into());
    }
    let created = CreatedWebhook { id: format_id(id), secret: format_secret(&secret) };
    Ok((StatusCode::CREATED, Json(created)))
}

/// List the webhooks
#[utoipa::path(
    get,
    path = "/v1/admin/webhooks",
    operation_id = "listWebhooks",
    tag = "Events",
    responses((status = 200, description = "The webhooks, without their secrets.", body = WebhookList)),
)]
pub(crate) async fn list_webhooks(
    State(state): State<Arc<ApiState>>,
    _backend: Backend,
) -> Result<Json<WebhookList>, ApiError> {
    let webhooks = state.feed.webhooks().await?;
    let webhooks =
        webhooks.into_iter().map(|(id, webhook)| webhook_response(id, webhook)).collect();
    Ok(Json(WebhookList { webhooks }))
}

/// Delete a webhook
#[utoipa::path(
    delete,
    path = "/v1/admin/webhooks/{id}",
    operation_id = "deleteWebhook",
    tag = "Events",
    params(("id" = String, Path, description = "The webhook's id.")),
    responses((status = 204, description = "Webhook deleted. A request in flight may still arrive.")),
    extensions(("x-problem-codes" = json!(["not_found"]))),
)]
pub(crate) async fn delete_webhook(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(name): PathParam,
) -> Result<StatusCode, ApiError> {
    let found = state.feed.webhooks().await?.into_keys().find(|id| format_id(*id) == name);
    let id = found.ok_or_else(|| Problem::new(ProblemCode::NotFound, "no webhook has this id"))?;
    state.audit(&backend, format!("delete webhook {name}")).await?;
    // A refusal can be ignored: the command is refused only if the webhook is already deleted.
    let command = Command::Webhook { id, command: WebhookCommand::Delete };
    propose(&state.router, WEBHOOK_SLOT, command.encode()).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn format_id(id: u64) -> String {
    format!("{id:016x}")
}

fn parse_types(names: &[events::EventType]) -> Result<BTreeSet<EventType>, Problem> {
    let parse =
        |name: &events::EventType| EventType::ALL.into_iter().find(|kind| kind.name() == name.0);
    let types: Option<BTreeSet<_>> = names.iter().map(parse).collect();
    types.filter(|types| !types.is_empty()).ok_or_else(|| {
        let all = EventType::ALL.map(EventType::name).join(", ");
        invalid_field("types", format!("must be omitted, or list one or more of {all}"))
    })
}

fn webhook_response(id: u64, webhook: Webhook) -> events::Webhook {
    let Webhook { url, types, created_at, progress, .. } = webhook;
    let types = EventType::ALL.into_iter().filter(|kind| types.is_empty() || types.contains(kind));
    let (failed_at, last_failure) = progress.failure.unzip();
    events::Webhook {
        id: format_id(id),
        url,
        types: types.map(|kind| events::EventType(kind.to_string())).collect(),
        created_at: created_at.into(),
        cursor: progress.cursor,
        last_success_at: progress.succeeded_at.map(Into::into),
        last_failure_at: failed_at.map(Into::into),
        last_failure,
        lost_events_at: progress.lost_at.map(Into::into),
    }
}
