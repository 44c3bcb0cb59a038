//! The push job for one user: commits notifications for pending messages, sends the outstanding
//! ones, records which were accepted, and corrects those that are out of date.

mod corrections;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chat::UserCommand;
use chat::limits::REASON_BYTES_MAX;
use chat::{
    AccountState, ConversationId, Outcome, PushAlert, PushCommand, PushDisplay, PushId,
    PushNotification, PushRegistration, PushTarget, UserId,
};
use futures::future::join_all;
use proto::row::Account;
use proto::{Problem, ProblemCode};
use runtime::backoff;
use runtime::cost::{self, Payer};
use shard::read::conversation_lists::unread_total;
use shard::read::query::Recency;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use self::corrections::Corrector;
use super::content::PushContent;
use super::pending::{CheckNotification, NotificationState, PendingBatch, PendingScan, Recipient};
use super::pusher::JobContext;
use super::schedule::{NextRun, RetryState, UserRetries};
use super::sender::{PushDelivery, PushResult};

/// After a job has run for this long, it starts no further request. Only a limited number of jobs
/// can run at once, and slow servers must not keep one of them running indefinitely. Requests that
/// are already in flight have their own timeout.
pub(super) const JOB_DURATION_MAX: Duration = Duration::from_secs(10);
/// Delay before an online user with pending messages is checked again. By then, the user's devices
/// will probably have acknowledged the messages.
const ONLINE_RECHECK_DELAY: Duration = Duration::from_secs(5);
/// Delay before the next job after a command could not be committed.
const COMMIT_FAILURE_DELAY: Duration = Duration::from_secs(1);
/// Delay before the next job after a shard could not be read.
const READ_FAILURE_DELAY: Duration = Duration::from_secs(2);
/// An edit count for [`PushAlert::edits`] that no real message has. An alert with this count never
/// matches its message, so it always looks out of date and is corrected.
const UNKNOWN_EDITS: u64 = u64::MAX;
/// How often a job tries to propose a command. If all attempts fail, the command is left to the
/// next job.
const PROPOSE_ATTEMPTS_MAX: usize = 4;
/// The delay between two attempts to propose a command. All `PROPOSE_ATTEMPTS_MAX` attempts
/// together span about one failover.
const PROPOSE_RETRY_DELAY: Duration = Duration::from_millis(300);

/// The result of a [`PushJob`].
pub(super) struct JobResult {
    pub(super) user: UserId,
    pub(super) retries: UserRetries,
    /// The follow-up jobs to schedule. A job needs a follow-up if a push registration has work
    /// left, such as a retry, or if pending messages must first wait for the grace period to end.
    /// Apart from these jobs, only a new event makes the pusher check the user again.
    pub(super) next: Vec<NextRun>,
    /// The channels with pending posts, each of which needs a job of its own.
    pub(super) channels: Vec<ConversationId>,
}

/// One round of push work for one user.
pub(super) struct PushJob {
    pub(super) context: Arc<JobContext>,
    pub(super) user: UserId,
    pub(super) grace_elapsed: bool,
    /// If set, the job notifies only of this channel's posts. Otherwise it notifies only of
    /// messages outside channels.
    ///
    /// A follow-up job never has this set. Instead, it reports the channels whose posts are still
    /// pending, and each of those gets a job of its own.
    pub(super) channel: Option<ConversationId>,
    /// The badge count. Computing it reads all of the user's conversations, so it is computed once
    /// and shared by all of the job's notifications.
    pub(super) badge: OnceCell<Option<u64>>,
    pub(super) retries: UserRetries,
}

/// The result for one registration: its id, its retry state and its follow-up job.
type DeliveryResult = (PushId, Option<RetryState>, Option<NextRun>);

impl PushJob {
    /// Runs the job. Failed deliveries and reads are rescheduled.
    pub(super) async fn run(self) -> JobResult {
        let mut channels = Vec::new();
        let budget = self.context.budgets.of(&Payer::Jobs(self.user.clone()));
        let result = cost::metered(Some(budget), self.process(&mut channels)).await;
        match result {
            Ok((retries, next)) => JobResult { user: self.user, retries, next, channels },
            Err(problem) => {
                tracing::debug!(?problem, "cannot read a user's push state; will retry");
                let next = self.run_after(READ_FAILURE_DELAY, false).into_iter().collect();
                JobResult { user: self.user, retries: self.retries, next, channels }
            }
        }
    }

    async fn process(
        &self,
        channels: &mut Vec<ConversationId>,
    ) -> Result<(UserRetries, Vec<NextRun>), Problem> {
        let shards = &self.context.shards;
        let mut next = Vec::new();
        let mut pushes = shards.push_registrations(&self.user).await?;
        // A suspended user gets no notifications. No follow-up is needed, because lifting the
        // suspension triggers another job.
        let is_suspended = |account: Account| account.state == AccountState::Suspended;
        if pushes.is_empty() || shards.user(&self.user).await?.is_some_and(is_suspended) {
            self.context.watches.lock().unwatch(&self.user);
            return Ok((UserRetries::new(), next));
        }
        if !self.is_leader() {
            // This node no longer leads the user's shard, so only schedule a follow-up job. By the
            // time that job is due, the pusher will have noticed the leader change, and will
            // replace the job with a request to scan the user's slot.
            next.extend(self.run_after(COMMIT_FAILURE_DELAY, false));
            return Ok((UserRetries::new(), next));
        }
        let with_content = self.context.cluster.settings().push_content;
        let recipient = &Recipient::load(shards, &self.user, with_content).await?;
        let mut scan = PendingScan::new(shards, recipient, &pushes, self.channel).await?;
        let mut batches = Vec::new();
        if scan.has_pending().await {
            if !self.grace_elapsed {
                next.extend(self.run_after(self.context.settings.grace_period(), true));
            } else if !self.context.presence.is_in_foreground(&self.user).await {
                // The user is not online now, but may just have received the messages and then
                // disconnected. If so, the delivery receipts are already committed, because a
                // connection counts as present until they are. But the first scan may have read the
                // cursors before that commit. So scan again, with linearizable reads.
                scan.restart_linearizable();
                batches = scan.take_batches().await;
            } else if self.channel.is_none() {
                // The user is online, so check them again later. Do not do that in a job for a
                // channel: devices do not acknowledge the delivery of a channel post, so the member
                // would be checked over and over until they read it.
                next.extend(self.run_after(ONLINE_RECHECK_DELAY, true));
            }
        }
        channels.append(&mut scan.skipped_channels);
        if scan.has_skipped_shard {
            next.extend(self.run_after(READ_FAILURE_DELAY, false));
        }
        if !batches.is_empty() {
            if !self.commit_notifications(batches, &pushes).await? {
                next.extend(self.run_after(COMMIT_FAILURE_DELAY, false));
            }
            pushes = shards.push_registrations(&self.user).await?;
        }
        let outstanding = pushes.iter().filter(|(_, push)| push.outstanding() > 0);
        let deadline = Instant::now() + JOB_DURATION_MAX;
        let deliveries = outstanding.map(|(id, push)| self.deliver(recipient, *id, push, deadline));
        let mut results = join_all(deliveries).await;
        if self.channel.is_none() {
            if !results.is_empty() {
                pushes = shards.push_registrations(&self.user).await?;
            }
            let corrector = Corrector { job: self, recipient, deadline };
            results.extend(Box::pin(corrector.run(&pushes, &mut next)).await);
        }
        let mut retries = UserRetries::new();
        for (push, retry, next_run) in results {
            retries.extend(retry.map(|retry| (push, retry)));
            next.extend(next_run);
        }
        Ok((retries, next))
    }

    /// Proposes one command for each registration in `batches`. Returns whether all of them were
    /// applied.
    ///
    /// The command normally records notifications for the pending messages. But if the
    /// registration's device has been offline for so long that its session has lapsed, the command
    /// removes the registration instead.
    async fn commit_notifications(
        &self,
        batches: Vec<PendingBatch>,
        pushes: &BTreeMap<PushId, PushRegistration>,
    ) -> Result<bool, Problem> {
        let mut commands = Vec::new();
        for PendingBatch { push, after, items } in batches {
            let command = if self.has_lapsed(&pushes[&push]).await? {
                PushCommand::Remove
            } else {
                PushCommand::Notify { after, items }
            };
            commands.push(self.propose(push, command));
        }
        Ok(join_all(commands).await.into_iter().all(|applied| applied))
    }

    /// Returns whether the registration's device has been offline for so long that it must log in
    /// again. The time counts from when the device was last seen or from when it registered,
    /// whichever is later.
    async fn has_lapsed(&self, push: &PushRegistration) -> Result<bool, Problem> {
        let JobContext { shards, clock, cluster, .. } = &*self.context;
        let seen = shards
            .user(&self.user)
            .await?
            .and_then(|user| user.devices_last_seen.get(&push.device).copied());
        let since = seen.unwrap_or_default().max(push.created_at);
        let idle_time = Duration::from_millis(clock.now().0.saturating_sub(since.0));
        Ok(idle_time > cluster.settings().session_idle_timeout())
    }

    /// Sends a registration's outstanding notifications in order. It stops early in these cases:
    /// - A notification must be retried later.
    /// - `deadline` has passed.
    /// - The push host is at its request limit.
    /// - This node is no longer the leader.
    async fn deliver(
        &self,
        recipient: &Recipient,
        id: PushId,
        push: &PushRegistration,
        deadline: Instant,
    ) -> DeliveryResult {
        let mut progress = DeliveryProgress::new(push);
        let mut retry = self.retries.get(&id).copied();
        for (number, notification) in push.notifications.range(push.done + 1..) {
            let earlier = retry.filter(|retry| retry.number == *number);
            if let Some(waiting) = earlier.filter(|earlier| earlier.due > Instant::now()) {
                return self.postpone(id, &mut progress, earlier, waiting.due).await;
            }
            // If the job must wait for CPU budget, wait now. Waiting later would hold a permit for
            // the push host, which other users' jobs need.
            cost::pace().await;
            if !self.is_leader() || Instant::now() >= deadline {
                break;
            }
            let _permit = match self.context.host_limiter.try_acquire(&push.target) {
                Ok(permit) => permit,
                Err(at) => return self.postpone(id, &mut progress, earlier, at).await,
            };
            let delivery = PushDelivery {
                user: &self.user,
                push: id,
                registration: push,
                number: *number,
                notification: *notification,
            };
            let Ok(result) =
                self.send_unless_obsolete(recipient, &delivery, &mut progress.display).await
            else {
                let at = Instant::now() + READ_FAILURE_DELAY;
                return self.postpone(id, &mut progress, earlier, at).await;
            };
            match result {
                PushResult::Accepted => progress.accepted = *number,
                PushResult::Gone => return self.remove_registration(id).await,
                PushResult::Failed(reason, retry_after) => {
                    let attempts = earlier.map_or(0, |earlier| earlier.attempts) + 1;
                    if !self.should_give_up(attempts, &delivery) {
                        let next = self.next_retry_state(*number, attempts, retry_after);
                        return self.postpone(id, &mut progress, Some(next), next.due).await;
                    }
                    let recorded = self.record_progress(id, &mut progress).await;
                    if !recorded || !self.give_up(&delivery, attempts, &reason).await {
                        return (id, None, self.run_after(COMMIT_FAILURE_DELAY, false));
                    }
                    progress.recorded = *number;
                    progress.accepted = *number;
                    retry = None;
                }
            }
        }
        let recorded = self.record_progress(id, &mut progress).await;
        // Messages that arrived meanwhile get their own grace period.
        let next = self.run_after(self.context.settings.grace_period(), true);
        (id, None, self.next_or_retry(recorded, next))
    }

    /// Records a registration's progress, and leaves its remaining notifications to a follow-up job
    /// that runs at `at`.
    async fn postpone(
        &self,
        id: PushId,
        progress: &mut DeliveryProgress,
        retry: Option<RetryState>,
        at: Instant,
    ) -> DeliveryResult {
        let recorded = self.record_progress(id, progress).await;
        (id, retry, self.next_or_retry(recorded, Some(NextRun { at, grace_elapsed: false })))
    }

    /// Sends one notification unless it is obsolete, and records in `display` what the phone may
    /// now show.
    ///
    /// If the conversation's shard is unavailable, it sends the notification with an unread count
    /// of 1. On a storage error it fails without attempting to send.
    async fn send_unless_obsolete(
        &self,
        recipient: &Recipient,
        delivery: &PushDelivery<'_>,
        display: &mut PushDisplay,
    ) -> Result<PushResult, Problem> {
        let JobContext { shards, sender, .. } = &*self.context;
        let target = &delivery.registration.target;
        let is_webhook = matches!(target, PushTarget::Webhook { .. });
        // Only APNs and FCM notifications can be corrected silently. Browsers require every push to
        // show a notification.
        let is_correctable = matches!(target, PushTarget::Apns { .. } | PushTarget::Fcm { .. });
        let PushNotification { conversation, seq, .. } = delivery.notification;
        let unchecked = Some(PushAlert { conversation, seq, edits: 0 });
        let with_level = recipient.in_conversations(shards, vec![conversation]).await?;
        let query = CheckNotification { recipient: with_level, conversation, seq };
        let state = match shards.query(query).await {
            // The conversation's shard is unavailable, so send the notification without checking
            // it. Notifications are sent in order, so waiting for this shard would delay those
            // about conversations in other shards.
            Err(problem) if problem.code == ProblemCode::Unavailable => {
                NotificationState { unread: 1, alert: unchecked, is_pending: true, message: None }
            }
            checked => checked?,
        };
        // Skip the notification if the user has meanwhile received the message, because a device
        // then needs no alert. Webhooks are an exception: their receivers track notification
        // numbers, and so get every notification.
        if !is_webhook && !state.is_pending {
            if is_correctable {
                // The notification is skipped now, but an earlier attempt to send it may have
                // reached the phone. That is possible even if no response arrived, or if the node
                // crashed just afterwards. So record its alert as shown.
                //
                // It is also possible that no attempt reached the phone. If the phone had a
                // previous alert for this conversation, it would then still show that one. So when
                // there is a previous alert, also mark the recorded alert as out of date, which
                // makes a correction replace whichever alert the phone shows.
                let has_previous = display.alerts.iter().any(|it| it.conversation == conversation);
                let edits = if has_previous { UNKNOWN_EDITS } else { 0 };
                display.set_alert(conversation, Some(PushAlert { conversation, seq, edits }));
            }
            return Ok(PushResult::Accepted);
        }
        let mut content = PushContent::new(shards, conversation, seq, state).await;
        if recipient.with_content {
            let count = || async {
                let total = Box::pin(unread_total(shards, &self.user, Recency::Monotonic)).await;
                total.ok().map(|total| total.messages)
            };
            content.badge = self.badge.get_or_init(count).await.map(|it| it.max(content.unread));
        }
        // Check that the registration still exists. Another user may have registered the same
        // device since this job began, which removes it.
        if !is_webhook && !shards.has_push_registration(&self.user, delivery.push).await? {
            return Ok(PushResult::Gone);
        }
        let result = sender.send(delivery, &content).await;
        if is_correctable && result == PushResult::Accepted {
            content.apply_to(display);
        }
        Ok(result)
    }

    async fn remove_registration(&self, id: PushId) -> DeliveryResult {
        tracing::info!(push = %id, "push target no longer exists; removing its registration");
        let removed = self.propose(id, PushCommand::Remove).await;
        (id, None, self.next_or_retry(removed, None))
    }

    fn next_retry_state(
        &self,
        number: u64,
        attempts: u32,
        retry_after: Option<Duration>,
    ) -> RetryState {
        let JobContext { settings, entropy, .. } = &*self.context;
        let delay_range_ms = settings.retry_min_ms..=settings.retry_max_ms;
        let delay = backoff::delay(delay_range_ms, attempts, retry_after, &**entropy);
        RetryState { number, attempts, due: Instant::now() + delay }
    }

    /// Returns whether the notification has had too many attempts or is too old. A leader change
    /// resets the attempt count, but not the age.
    fn should_give_up(&self, attempts: u32, delivery: &PushDelivery<'_>) -> bool {
        let settings = &self.context.settings;
        let age = self.context.clock.now().0.saturating_sub(delivery.notification.at.0);
        attempts >= settings.attempts_max || age >= settings.give_up_after_ms
    }

    async fn give_up(&self, delivery: &PushDelivery<'_>, attempts: u32, reason: &str) -> bool {
        let reason: String = truncate_reason(reason).to_owned();
        tracing::warn!(push = %delivery.push, number = delivery.number, %reason, "giving up on push notification; it becomes a dead letter");
        let kind = delivery.registration.target.kind();
        metrics::counter!("synod_push_dead_letters_total", "kind" => kind).increment(1);
        let number = delivery.number;
        let attempts = u64::from(attempts);
        let command = PushCommand::GiveUp { number, attempts, reason };
        self.propose(delivery.push, command).await
    }

    /// Commits the number of the last notification that the target has accepted. If this returns
    /// `false`, the commit failed, and those notifications will be sent again.
    async fn record_progress(&self, id: PushId, progress: &mut DeliveryProgress) -> bool {
        let display =
            (progress.display != progress.recorded_display).then(|| progress.display.clone());
        if progress.accepted == progress.recorded && display.is_none() {
            return true;
        }
        let command =
            PushCommand::MarkPushed { after: progress.recorded, up_to: progress.accepted, display };
        progress.recorded = progress.accepted;
        progress.recorded_display = progress.display.clone();
        self.propose(id, command).await
    }

    /// Proposes a command with retries and returns whether it was applied. Retrying is safe because
    /// each command names the state that it expects.
    async fn propose(&self, push: PushId, command: PushCommand) -> bool {
        let command = UserCommand::Push { push, command };
        let command = proto::encode_user_command(&self.user, &command);
        for _ in 0..PROPOSE_ATTEMPTS_MAX {
            match self.context.shards.router().submit(self.user.slot(), command.clone()).await {
                Ok(Outcome::Accepted(_) | Outcome::Duplicate(_)) => return true,
                Ok(outcome) => {
                    tracing::debug!(%push, ?outcome, "push command refused; the registration has changed");
                    return false;
                }
                Err(error) => {
                    tracing::debug!(%push, %error, "cannot propose push command; retrying")
                }
            }
            tokio::time::sleep(PROPOSE_RETRY_DELAY).await;
        }
        false
    }

    fn is_leader(&self) -> bool {
        self.context.cluster.is_leader(self.user.slot())
    }

    fn run_after(&self, after: Duration, grace_elapsed: bool) -> Option<NextRun> {
        Some(NextRun { at: Instant::now() + after, grace_elapsed })
    }

    fn next_or_retry(&self, recorded: bool, next: Option<NextRun>) -> Option<NextRun> {
        if recorded { next } else { self.run_after(COMMIT_FAILURE_DELAY, false) }
    }
}

/// A registration's progress within one job. `accepted` is the number of the last notification that
/// the target accepted, and `recorded` is the last one that is recorded in the log.
struct DeliveryProgress {
    recorded: u64,
    accepted: u64,
    /// The alerts and badge that the phone shows, as last recorded in the push registration.
    recorded_display: PushDisplay,
    display: PushDisplay,
}

impl DeliveryProgress {
    fn new(push: &PushRegistration) -> Self {
        Self {
            recorded: push.done,
            accepted: push.done,
            recorded_display: push.display.clone(),
            display: push.display.clone(),
        }
    }
}

/// Truncates a reason to its stored length, at a character boundary.
fn truncate_reason(reason: &str) -> &str {
    let mut end = reason.len().min(REASON_BYTES_MAX);
    while !reason.is_char_boundary(end) {
        end -= 1;
    }
    &reason[..end]
}
