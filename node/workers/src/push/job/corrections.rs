//! The last step of a push job: compares the notifications that each phone shows with the current
//! state, and sends silent pushes that correct them (decision 0099).
//!
//! Unlike a notification, a correction has no number and is not committed before it is sent. Each
//! job computes it again, until the log records that the phone shows the corrected state.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::{PushDisplay, PushId, PushRegistration};
use futures::future::join_all;
use shard::read::conversation_lists::unread_total;
use shard::read::history::batch::read_available;
use shard::read::query::Recency;
use tokio::time::Instant;

use super::{DeliveryProgress, DeliveryResult, PushJob, READ_FAILURE_DELAY};
use crate::push::content::{Correction, PushContent};
use crate::push::pending::{CheckNotification, Recipient};
use crate::push::schedule::NextRun;
use crate::push::sender::PushResult;

/// How often a user's shown notifications are checked if the watch table is full. Normally the
/// notified messages are entered in that table, which detects when a notification becomes out of
/// date.
const UNWATCHED_RECHECK_DELAY: Duration = Duration::from_secs(900);
/// The notification number that a `RetryState` has while a correction is being retried. Corrections
/// have no number of their own, and real notifications are numbered from 1.
const RETRY_NUMBER: u64 = 0;

/// Corrects the phones of one user.
pub(super) struct Corrector<'a> {
    pub(super) job: &'a PushJob,
    pub(super) recipient: &'a Recipient,
    pub(super) deadline: Instant,
}

impl Corrector<'_> {
    /// Sends corrections to the registrations whose phones show an alert or a badge.
    ///
    /// It also watches the messages in those alerts for later changes. If the watch table is full,
    /// it instead adds a job to `next` that checks the user again later.
    pub(super) async fn run(
        &self,
        pushes: &BTreeMap<PushId, PushRegistration>,
        next: &mut Vec<NextRun>,
    ) -> Vec<DeliveryResult> {
        let PushJob { context, user, .. } = self.job;
        let mut showing = Vec::from_iter(pushes);
        showing.retain(|(_, push)| push.display != PushDisplay::default());
        let alerts = pushes.values().flat_map(|push| &push.display.alerts);
        let messages = alerts.map(|alert| (alert.conversation, alert.seq)).collect();
        if showing.is_empty() {
            context.watches.lock().unwatch(user);
        } else if !context.watches.lock().watch(user, messages) {
            metrics::counter!("synod_work_queue_overflows_total", "worker" => "push").increment(1);
            next.extend(self.job.run_after(UNWATCHED_RECHECK_DELAY, false));
        }
        // Skip the registrations that have outstanding notifications, because a correction must not
        // overtake those notifications. Such a registration already has a later job scheduled.
        showing.retain(|(_, push)| push.outstanding() == 0);
        join_all(showing.into_iter().map(|(id, push)| self.correct(*id, push))).await
    }

    async fn correct(&self, id: PushId, push: &PushRegistration) -> DeliveryResult {
        let job = self.job;
        let mut progress = DeliveryProgress::new(push);
        let mut retry = job.retries.get(&id).copied().filter(|it| it.number == RETRY_NUMBER);
        if let Some(waiting) = retry.filter(|retry| retry.due > Instant::now()) {
            return job.postpone(id, &mut progress, retry, waiting.due).await;
        }
        let (corrections, mut is_complete) = self.find(&push.display).await;
        for content in corrections {
            // Check that the registration still exists. Another user may have registered the same
            // device since this job began, which removes it.
            let is_registered = job.context.shards.has_push_registration(&job.user, id).await;
            if is_registered != Ok(true) || !job.is_leader() || Instant::now() >= self.deadline {
                is_complete = false;
                break;
            }
            match job.context.sender.send_correction(id, &push.target, &content).await {
                PushResult::Accepted => retry = None,
                PushResult::Gone => return job.remove_registration(id).await,
                PushResult::Failed(reason, retry_after) => {
                    let attempts = retry.map_or(0, |retry| retry.attempts) + 1;
                    if attempts < job.context.settings.attempts_max {
                        let next = job.next_retry_state(RETRY_NUMBER, attempts, retry_after);
                        return job.postpone(id, &mut progress, Some(next), next.due).await;
                    }
                    tracing::warn!(push = %id, %reason, "giving up on correcting a push notification");
                    retry = None;
                }
            }
            content.apply_to(&mut progress.display);
        }
        let recorded = job.record_progress(id, &mut progress).await;
        let next = job.run_after(READ_FAILURE_DELAY, false).filter(|_| !is_complete);
        (id, None, job.next_or_retry(recorded, next))
    }

    /// Compares the alerts that a phone shows (`display`) with the current state. Returns the
    /// corrections to send, and whether every shard could be read.
    async fn find(&self, display: &PushDisplay) -> (Vec<PushContent>, bool) {
        let shards = &self.job.context.shards;
        let shown = display.alerts.iter().map(|alert| alert.conversation).collect();
        let Ok(recipient) = self.recipient.in_conversations(shards, shown).await else {
            return (Vec::new(), false);
        };
        let current = read_available(shards, Recency::Monotonic, &recipient, &display.alerts).await;
        let current =
            current.inspect_err(|error| tracing::debug!(?error, "cannot check push alerts"));
        let Ok(current) = current else { return (Vec::new(), false) };
        let mut is_complete = current.iter().all(Option::is_some);
        let mut corrections = Vec::new();
        // Before correcting an alert, confirm with a linearizable read that it is really out of
        // date. The read above may have used a lagging replica. The alert may have been made from a
        // more recent replica, for example by an earlier leader.
        let recency = Recency::Linearizable.pinned();
        for (shown, current) in display.alerts.iter().zip(current) {
            if current.is_none_or(|current| current == Some(*shown)) {
                continue;
            }
            let query = CheckNotification {
                recipient: recipient.clone(),
                conversation: shown.conversation,
                seq: shown.seq,
            };
            let Ok(state) = shards.query_with(recency, query).await else {
                is_complete = false;
                continue;
            };
            let (correction, seq) = match state.alert {
                Some(alert) if alert == *shown => continue,
                Some(alert) => (Correction::Replace, alert.seq),
                None => (Correction::Withdraw, shown.seq),
            };
            let content = PushContent::new(shards, shown.conversation, seq, state).await;
            corrections.push(PushContent { correction: Some(correction), ..content });
        }
        let badge = if !self.recipient.with_content {
            // `push_content` was turned off, so nothing would update the badge again. Clear it.
            (display.badge > 0).then_some(0)
        } else if let Ok(total) = unread_total(shards, &self.job.user, Recency::Monotonic).await {
            // If the unread counts of some conversations were capped, the total may be too low. In
            // that case, send the badge only along with another correction, not in a push of its
            // own.
            (total.capped == 0 || !corrections.is_empty()).then_some(total.messages)
        } else {
            is_complete = false;
            None
        };
        if corrections.is_empty() && badge.is_some_and(|badge| badge < display.badge) {
            corrections.push(PushContent {
                correction: Some(Correction::Badge),
                ..PushContent::default()
            });
        }
        corrections.iter_mut().for_each(|content| content.badge = badge);
        (corrections, is_complete)
    }
}
