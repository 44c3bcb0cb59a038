//! Delivers the event feed to webhooks: in order, at least once, and signed as [Standard
//! Webhooks](https://www.standardwebhooks.com) prescribes.
//!
//! The leader of [`WEBHOOK_SLOT`] runs one task for each webhook. A task keeps only a cursor, and
//! reads the batch again for every attempt. Its memory therefore does not grow while the endpoint
//! is down, and a message that is deleted meanwhile is sent without its content. The cursor is
//! replicated after the endpoint has accepted a batch, and the next leader resumes from there.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use chat::{WEBHOOK_SLOT, Webhook, WebhookCommand, WebhookProgress};
use proto::{Command, Problem, ProblemCode};
use ring::digest::{SHA256, digest};
use runtime::backoff;
use runtime::clock::{Clock, Entropy};
use runtime::outgoing::{OutgoingHttp, signed_request};
use shard::meta::cluster_view::ClusterView;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::batch_sizer::{BatchSizer, FailureKind, Retry};
use super::{EventFeed, FeedCursor, FeedPage, PageQuery, render};

/// How often to look for new webhooks and for a change of leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest time between two saves of a webhook's progress to the Raft log. This minimum does
/// not apply after a failed request.
///
/// After a leader change, the new leader resumes from the last save. The webhook may therefore
/// receive about this much time's worth of events a second time.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Most events in one request.
const BATCH_EVENTS_MAX: usize = 1000;
/// The range of retry delays: from the delay after the first failure up to the longest delay.
const RETRY_DELAY_MS: RangeInclusive<u64> = 500..=30_000;
/// Longest stored reason for a failure.
const REASON_CHARS_MAX: usize = 200;

/// Runs the webhooks' tasks while this node leads their shard. Cheap to clone.
#[derive(Clone)]
pub struct WebhookSender {
    /// Reads the event feed.
    pub feed: EventFeed,
    /// The cluster's settings, placement and leaders.
    pub cluster: ClusterView,
    /// Sends the requests.
    pub http: Arc<dyn OutgoingHttp>,
    /// The source of wall time.
    pub clock: Arc<dyn Clock>,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
}

impl WebhookSender {
    /// Never returns.
    pub async fn run(self) {
        let mut tasks = JoinSet::new();
        let mut running = BTreeSet::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            while let Some(ended) = tasks.try_join_next() {
                match ended {
                    Ok(id) => drop(running.remove(&id)),
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    Err(_) => {}
                }
            }
            for id in self.assigned_webhooks().into_keys().filter(|id| running.insert(*id)) {
                let sender = self.clone();
                tasks.spawn(async move {
                    if let Err(problem) = sender.deliver(id).await {
                        tracing::debug!(?problem, "cannot read events for a webhook; will retry");
                    }
                    id
                });
            }
        }
    }

    /// Returns the webhooks to which this node should deliver.
    fn assigned_webhooks(&self) -> chat::Webhooks {
        let shard = self
            .feed
            .shards
            .local_shard(WEBHOOK_SLOT)
            .filter(|_| self.cluster.is_leader(WEBHOOK_SLOT));
        let Some(shard) = shard else { return chat::Webhooks::new() };
        shard.webhooks().unwrap_or_else(|error| {
            if !shard.is_released() {
                tracing::error!(%error, "cannot read the webhooks from the local replica");
            }
            chat::Webhooks::new()
        })
    }

    /// Delivers to one webhook until it is deleted or another node takes over.
    async fn deliver(&self, id: u64) -> Result<(), Problem> {
        let Some(webhook) = self.feed.webhooks().await?.remove(&id) else { return Ok(()) };
        let mut delivery = Delivery {
            sender: self,
            id,
            cursor: FeedCursor::parse(&webhook.progress.cursor)?,
            saved: (webhook.progress.clone(), Instant::now()),
            webhook,
            failed_batch_end: None,
            failures: 0,
            sizer: BatchSizer::new(),
        };
        while delivery.is_still_assigned() {
            delivery.step().await?;
        }
        Ok(())
    }
}

/// The state of one webhook's task.
struct Delivery<'a> {
    sender: &'a WebhookSender,
    id: u64,
    webhook: Webhook,
    cursor: FeedCursor,
    /// The progress that was last replicated, and the time of the last attempt to replicate
    /// progress.
    saved: (WebhookProgress, Instant),
    /// The feed position at which the failed batch ended. A retry stops at the same position, so
    /// that it has the same events and the same id.
    failed_batch_end: Option<FeedCursor>,
    /// Failed attempts since the last success, or since the batch last shrank.
    failures: u32,
    sizer: BatchSizer,
}

impl Delivery<'_> {
    /// Returns whether the webhook still exists and this node still leads its shard.
    fn is_still_assigned(&self) -> bool {
        self.sender.assigned_webhooks().contains_key(&self.id)
    }

    /// Makes one attempt to deliver the next batch. If there are no new events, waits up to
    /// [`SAVE_INTERVAL`] for some.
    async fn step(&mut self) -> Result<(), Problem> {
        let query = PageQuery {
            after: &self.cursor,
            until: self.failed_batch_end.as_ref(),
            types: &self.webhook.types,
            limit: BATCH_EVENTS_MAX,
            bytes_max: self.sizer.bytes_max(),
        };
        let mut delay = None;
        match self.sender.feed.next_page(&query, sleep(SAVE_INTERVAL)).await {
            Ok(page) if page.count == 0 => self.advance(page.cursor),
            Ok(page) if self.is_still_assigned() => delay = self.attempt(page).await,
            Ok(_) => return Ok(()),
            // A retry of a failed batch needs all of that batch's events, and some of them may be
            // in the shard that is unavailable. Forget the failed batch and start a new one, so
            // that the events of the other shards are still delivered.
            Err(problem) if problem.code == ProblemCode::Unavailable => {
                self.failed_batch_end = None;
            }
            Err(problem) if problem.code == ProblemCode::CursorExpired => {
                self.advance(self.sender.feed.nearest(&self.cursor).await?);
                self.webhook.progress.lost_at = Some(self.sender.clock.now());
                metrics::counter!("synod_webhook_gaps_total").increment(1);
                let webhook = format!("{:016x}", self.id);
                tracing::warn!(%webhook, "a webhook skips events that the feed no longer has");
            }
            Err(problem) => return Err(problem),
        }
        self.save(delay.is_some()).await;
        if let Some(delay) = delay {
            sleep(delay).await;
        }
        Ok(())
    }

    fn advance(&mut self, cursor: FeedCursor) {
        self.webhook.progress.cursor = cursor.to_string();
        self.cursor = cursor;
        self.failed_batch_end = None;
    }

    /// Tries to deliver a batch. Returns how long to wait before the next attempt, or `None` if
    /// there is no need to wait.
    async fn attempt(&mut self, page: FeedPage) -> Option<Duration> {
        let (kind, retry_after) = self.post(&page, "").await.err()?;
        self.failed_batch_end = Some(page.cursor.clone());
        self.failures = self.failures.saturating_add(1);
        match self.sizer.record_failure(kind, page.count, page.events.len()) {
            Retry::Unchanged => {}
            Retry::Smaller if kind == FailureKind::TooLarge && retry_after.is_none() => {
                return None;
            }
            Retry::Smaller => self.failures = 1,
            // Try the event without its content at once, with no backoff.
            //
            // The earlier attempts may have failed only because the endpoint was down. If this
            // request waited, the endpoint might recover meanwhile. It would then get the event
            // without its content, although it could accept the whole event.
            Retry::WithoutContent => {
                if let Some(events) = render::without_content(&page.events)
                    && self.is_still_assigned()
                    && self.post(&FeedPage { events, ..page }, "_omitted").await.is_ok()
                {
                    metrics::counter!("synod_webhook_content_omitted_total").increment(1);
                    return None;
                }
            }
        }
        Some(backoff::delay(RETRY_DELAY_MS, self.failures, retry_after, &*self.sender.entropy))
    }

    /// Sends one request and records its result. An error includes the endpoint's `Retry-After`.
    async fn post(
        &mut self,
        page: &FeedPage,
        id_suffix: &str,
    ) -> Result<(), (FailureKind, Option<Duration>)> {
        let WebhookSender { http, clock, .. } = self.sender;
        let range = format!("{} {} {}", self.id, self.cursor, page.cursor);
        let hash = hex::encode(&digest(&SHA256, range.as_bytes()).as_ref()[..16]);
        let id = format!("msg_{hash}{id_suffix}");
        let body = format!(r#"{{"events":[{}]}}"#, page.events);
        let request =
            signed_request(&self.webhook.url, &self.webhook.secret, id, clock.now(), body);
        let result = http.send(request).await;
        let (reason, retry_after) = match &result {
            Ok(response) if (200..300).contains(&response.status) => {
                metrics::counter!("synod_webhook_requests_total", "outcome" => "accepted")
                    .increment(1);
                metrics::counter!("synod_webhook_events_total").increment(page.count as u64);
                self.advance(page.cursor.clone());
                self.sizer.record_success();
                self.webhook.progress.succeeded_at = Some(clock.now());
                self.failures = 0;
                return Ok(());
            }
            Ok(response) => (format!("HTTP status {}", response.status), response.retry_after),
            Err(error) => (error.to_string().chars().take(REASON_CHARS_MAX).collect(), None),
        };
        metrics::counter!("synod_webhook_requests_total", "outcome" => "failed").increment(1);
        if self.failures == 0 {
            let webhook = format!("{:016x}", self.id);
            tracing::warn!(%webhook, %reason, "cannot deliver events to a webhook; will retry");
        }
        self.webhook.progress.failure = Some((clock.now(), reason));
        Err((FailureKind::of(&result), retry_after))
    }

    /// Saves the webhook's delivery progress through the Raft log, if it has changed. Attempts to
    /// save are at least `SAVE_INTERVAL` apart, unless `at_once` is set.
    async fn save(&mut self, at_once: bool) {
        let (saved, tried_at) = &mut self.saved;
        if *saved == self.webhook.progress || !at_once && tried_at.elapsed() < SAVE_INTERVAL {
            return;
        }
        let command = WebhookCommand::SetProgress(self.webhook.progress.clone());
        let command = Command::Webhook { id: self.id, command }.encode();
        if self.sender.feed.shards.router().submit(WEBHOOK_SLOT, command).await.is_ok() {
            saved.clone_from(&self.webhook.progress);
        }
        *tried_at = Instant::now();
    }
}
