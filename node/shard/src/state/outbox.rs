//! The transactional outbox, through which one shard causes writes in another.
//!
//! Its main use is to add a conversation to, or remove it from, a user's conversation list, which
//! is stored in the user's shard. It also wakes list entries, and updates block lists and storage
//! usage.
//!
//! Outbox items are part of the shard's replicated state, so they outlive the task in this module.
//! While this replica is the leader, the task proposes them to their users' shards, oldest first. A
//! failed item is retried with exponential backoff while later items proceed. Only items for the
//! same user and conversation stay in order.
//!
//! The task then proposes `OutboxDone` to its own shard for everything before the oldest unfinished
//! item. Delivery is at least once: after a crash or a leader change, all items after the last
//! `OutboxDone` are sent again. That is harmless, because they are idempotent.
//!
//! The node that starts a conversation also adds it to the lists directly
//! (`shard::read::conversation_lists`), so users need not wait for this task.
//!
//! A partitioned leader may propose an item and never get the response. That proposal may still
//! take effect, even after later items. For example, a member's removal could reach their list
//! after the member has been added again. To prevent harm, each proposal carries a change number of
//! the conversation, read from the current rows. A late removal then has an outdated number, and
//! does not affect the new membership.
//!
//! One anomaly is accepted: if an addition arrives late, the user's list names a conversation that
//! the user has left. The membership check in the conversation's own log still refuses access. The
//! same anomaly can occur if `synod recover` has lost changes of a conversation and a member is
//! removed soon afterwards, because the numbers of the lost changes are reused.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chat::{
    ChangeNumber, ChannelHead, ConversationHead, ConversationId, OutboxOp, Outcome, UserCommand,
    UserId,
};
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use futures::stream::{FuturesUnordered, StreamExt as _};
use proto::{keys, row};
use raft::{FatalError, Group, GroupId};
use store::tables::{Direction, KeyRange, Tables};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::applied::OutboxCounters;
use crate::routing::router::{RouteError, Router};

/// The most items that are on their first delivery attempt at once.
///
/// It is large enough that the 100,000 list entries of a channel take only a few hundred commits,
/// and small enough not to delay messages.
const FIRST_ATTEMPTS_MAX: usize = 256;
/// Maximum items that are read but not yet delivered. Once this many wait for failing shards, all
/// later items wait too.
const PENDING_ITEMS_MAX: usize = 1024;
/// Delay after the first failure: long enough to find a new leader, too short for a user to notice.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Maximum retry delay. Items are never dropped, so retries are bounded in rate but not in number.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

const _: () = assert!(0 < FIRST_ATTEMPTS_MAX && FIRST_ATTEMPTS_MAX <= PENDING_ITEMS_MAX);
const _: () = assert!(BACKOFF_MIN.as_nanos() <= BACKOFF_MAX.as_nanos());

/// The state that the state machine publishes to its outbox task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct OutboxStatus {
    /// The term in which this replica is the leader; `None` if it is not.
    leader_term: Option<u64>,
    counters: OutboxCounters,
}

impl OutboxStatus {
    /// Returns whether this replica is the leader and has pending items.
    fn has_work(&self) -> bool {
        self.leader_term.is_some() && self.counters.done + 1 < self.counters.next
    }
}

/// The state machine's handle for waking its outbox task.
#[derive(Clone)]
pub struct OutboxHandle(watch::Sender<OutboxStatus>);

impl OutboxHandle {
    /// Returns a handle that is not connected to any task.
    pub(super) fn detached() -> Self {
        Self(watch::Sender::new(OutboxStatus::default()))
    }

    /// Publishes the current status. Wakes the task only if the status changed.
    pub(super) fn update(&self, leader_term: Option<u64>, counters: OutboxCounters) {
        let status = OutboxStatus { leader_term, counters };
        self.0.send_if_modified(|current| std::mem::replace(current, status) != status);
    }
}

/// An item that has been read but not yet delivered.
struct PendingItem {
    /// Items with the same user and conversation are delivered in order.
    ordering_key: (UserId, ConversationId),
    /// Whether the item is in flight or backing off.
    is_started: bool,
    /// The delay after the item's next failure.
    backoff: Duration,
}

/// The progress of outbox delivery within one Raft term.
///
/// It is discarded when the leader changes. Another leader may resend items that this replica has
/// already delivered, so the progress would no longer be reliable.
#[derive(Default)]
struct DeliveryProgress {
    /// All items up to this number have been read from the tables.
    read_up_to: u64,
    pending: BTreeMap<u64, PendingItem>,
}

impl DeliveryProgress {
    /// Returns the number up to which all items have been delivered.
    fn delivered_up_to(&self) -> u64 {
        self.pending.first_key_value().map_or(self.read_up_to, |(oldest, _)| oldest - 1)
    }

    /// Returns how many more items may be read now.
    fn free_capacity(&self) -> usize {
        let is_first_attempt = |item: &&PendingItem| item.is_started && item.backoff == BACKOFF_MIN;
        let first_attempts = self.pending.values().filter(is_first_attempt).count();
        FIRST_ATTEMPTS_MAX
            .saturating_sub(first_attempts)
            .min(PENDING_ITEMS_MAX - self.pending.len())
    }

    /// Returns the backoff delay for a failed item, and doubles it for the next failure.
    fn record_failure(&mut self, number: u64) -> Duration {
        let Some(item) = self.pending.get_mut(&number) else { return BACKOFF_MAX };
        let delay = item.backoff;
        item.backoff = (2 * delay).min(BACKOFF_MAX);
        delay
    }

    /// Makes an item eligible for another attempt after its backoff.
    fn mark_ready(&mut self, number: u64) {
        if let Some(item) = self.pending.get_mut(&number) {
            item.is_started = false;
        }
    }
}

/// The task that drains one shard's outbox.
pub struct Outbox {
    group: GroupId,
    tables: Arc<dyn Tables>,
    router: Router,
    status: watch::Sender<OutboxStatus>,
}

impl Outbox {
    /// Creates the outbox task of `group`.
    pub fn new(group: GroupId, tables: Arc<dyn Tables>, router: Router) -> Self {
        Self { group, tables, router, status: watch::Sender::new(OutboxStatus::default()) }
    }

    /// Returns the handle through which the shard's state machine wakes this task.
    pub fn handle(&self) -> OutboxHandle {
        OutboxHandle(self.status.clone())
    }

    /// Runs until `stop` is cancelled. `group` is this shard's own Raft group, to which
    /// `OutboxDone` commands are proposed.
    pub async fn run(self, group: Group, stop: CancellationToken) {
        let propose_done = |command| {
            let group = group.clone();
            async move { group.propose(command).await.is_ok() }
        };
        let drained = stop.run_until_cancelled(self.drain(propose_done)).await;
        if let Some(Err(fatal)) = drained {
            // Logging the error is enough: the process terminates if this task returns before the
            // node stops.
            tracing::error!(%fatal, group = %self.group, "outbox task failed: cannot read the shard's outbox");
        }
    }

    /// Delivers pending items whenever this replica is the leader; returns only on an error.
    /// `propose_done` proposes a command to this shard and returns whether it was applied.
    pub(super) async fn drain<F: Future<Output = bool>>(
        &self,
        propose_done: impl Fn(Bytes) -> F,
    ) -> Result<Infallible, FatalError> {
        let mut status = self.status.subscribe();
        loop {
            let current =
                *status.wait_for(OutboxStatus::has_work).await.expect("`self` holds the sender");
            match self.deliver_pending(current.leader_term, &mut status, &propose_done).await {
                // The items stay queued until the rows are repaired.
                Err(error) if error.is_damage() => sleep(BACKOFF_MAX).await,
                result => result?,
            }
        }
    }

    /// Delivers items until none is pending or this replica is no longer the leader in `term`.
    async fn deliver_pending<F: Future<Output = bool>>(
        &self,
        term: Option<u64>,
        status: &mut watch::Receiver<OutboxStatus>,
        propose_done: &impl Fn(Bytes) -> F,
    ) -> Result<(), FatalError> {
        let mut progress = DeliveryProgress::default();
        let mut backoff = BACKOFF_MIN;
        let mut in_flight = FuturesUnordered::new();
        let mut backing_off: FuturesUnordered<BoxFuture<'static, u64>> = FuturesUnordered::new();
        loop {
            let current = *status.borrow_and_update();
            if !current.has_work() || current.leader_term != term {
                return Ok(());
            }
            for (number, op) in self.next_items(current.counters, &mut progress)? {
                let routed = match self.encode_command(&op) {
                    // If the rows that the command needs are damaged, fail only this item and retry
                    // it later. One damaged conversation must not hold up the items of all others.
                    Err(error) if error.is_damage() => ready(Err(RouteError::Unreadable)).boxed(),
                    command => self.router.submit(op.user().slot(), command?).boxed(),
                };
                in_flight.push(async move { (number, op, routed.await) });
            }
            let delivered = progress.delivered_up_to();
            // Propose one `OutboxDone` for many delivered items, because each `OutboxDone` costs a
            // log entry.
            let is_full_batch = delivered >= current.counters.done + FIRST_ATTEMPTS_MAX as u64;
            if delivered > current.counters.done && (in_flight.is_empty() || is_full_batch) {
                if propose_done(proto::encode_outbox_done(delivered)).await {
                    backoff = BACKOFF_MIN;
                } else {
                    sleep(backoff).await;
                    backoff = (2 * backoff).min(BACKOFF_MAX);
                }
                continue;
            }
            tokio::select! {
                Some(first) = in_flight.next() => {
                    // Also handle all other items that have finished by now. The next items can
                    // then be read from the tables in a single scan, instead of one by one.
                    let others = std::iter::from_fn(|| in_flight.next().now_or_never().flatten());
                    for (number, op, result) in std::iter::once(first).chain(others) {
                        // Any outcome completes the item, even a refusal (unknown user, full block list).
                        if let Ok(outcome) = result {
                            report_refused_list_entry(&op, &outcome);
                            progress.pending.remove(&number);
                        } else {
                            let delay = sleep(progress.record_failure(number));
                            backing_off.push(delay.map(move |()| number).boxed());
                        }
                    }
                }
                Some(number) = backing_off.next() => progress.mark_ready(number),
                _ = status.changed() => {}
            }
        }
    }

    /// Returns the items to propose now. Items for the same user and conversation must stay in
    /// order, so an item is skipped while an earlier one for that user and conversation is
    /// undelivered.
    fn next_items(
        &self,
        counters: OutboxCounters,
        progress: &mut DeliveryProgress,
    ) -> Result<Vec<(u64, OutboxOp)>, FatalError> {
        self.read_ahead(counters, progress)?;
        let mut seen_keys = BTreeSet::new();
        let mut items = Vec::new();
        let mut moved = Vec::new();
        for (number, item) in &mut progress.pending {
            if !seen_keys.insert(item.ordering_key.clone()) || item.is_started {
                continue;
            }
            match self.tables.get(&keys::outbox(self.group, *number))? {
                Some(row) => {
                    item.is_started = true;
                    items.push((*number, row::decode_outbox_item(&row).map_err(corrupt_row)?));
                }
                // A split has moved the item to another group's outbox since it was read.
                None => moved.push(*number),
            }
        }
        for number in moved {
            progress.pending.remove(&number);
        }
        Ok(items)
    }

    /// Reads further items from the tables, up to the free capacity.
    fn read_ahead(
        &self,
        counters: OutboxCounters,
        progress: &mut DeliveryProgress,
    ) -> Result<(), FatalError> {
        progress.read_up_to = progress.read_up_to.max(counters.done);
        let capacity = progress.free_capacity();
        if capacity == 0 || progress.read_up_to + 1 >= counters.next {
            return Ok(());
        }
        let start = keys::outbox(self.group, progress.read_up_to + 1);
        let range = KeyRange::new(start, keys::outbox_range(self.group).end);
        let rows = self.tables.scan(range, Direction::Ascending, capacity)?;
        if rows.len() < capacity {
            // There are no more rows, so every item up to the newest counts as read. Some item
            // numbers may have had no row, because a split has moved those items to another group.
            progress.read_up_to = counters.next - 1;
        }
        for (key, value) in rows {
            let (_, number) = keys::decode_outbox(&key).map_err(corrupt_row)?;
            let op = row::decode_outbox_item(&value).map_err(corrupt_row)?;
            let ordering_key = (op.user().clone(), op.conversation());
            progress.read_up_to = progress.read_up_to.max(number);
            progress.pending.insert(
                number,
                PendingItem { ordering_key, is_started: false, backoff: BACKOFF_MIN },
            );
        }
        Ok(())
    }

    /// Encodes the command that applies an item at the user's shard.
    pub(crate) fn encode_command(&self, op: &OutboxOp) -> Result<Bytes, FatalError> {
        let (user, command) = match op {
            OutboxOp::ReportUsage { user, conversation, report } => {
                let user = user.clone();
                let conversation = *conversation;
                let report = *report;
                return Ok(proto::Command::ReportUsage { user, conversation, report }.encode());
            }
            OutboxOp::AddToList { user, conversation, to, adder } => {
                let (joined, _) = self.membership_bounds(user, *conversation)?;
                let conversation = *conversation;
                let to = to.clone();
                (
                    user,
                    UserCommand::AddToList {
                        conversation,
                        to,
                        joined,
                        is_unsolicited: adder.is_some(),
                        adder: *adder,
                    },
                )
            }
            OutboxOp::WakeEntry { user, conversation, wake } => {
                (user, UserCommand::WakeEntry { conversation: *conversation, wake: *wake })
            }
            OutboxOp::ListBlock { user, other, entry, .. } => {
                (user, UserCommand::ListBlock { other: other.clone(), entry: *entry })
            }
            OutboxOp::RemoveFromList { user, conversation } => {
                let (_, left) = self.membership_bounds(user, *conversation)?;
                (user, UserCommand::RemoveFromList { conversation: *conversation, left })
            }
        };
        Ok(proto::encode_user_command(user, &command))
    }

    /// Returns two change numbers of the conversation. Each is 0 if there is no such change.
    ///
    /// 1. The change that added the user.
    /// 2. The last change after which the user was not a member.
    ///
    /// For a channel, the numbers are membership epochs instead. The first is an epoch at or after
    /// the user's join, and the second is an epoch before the join.
    fn membership_bounds(
        &self,
        user: &UserId,
        conversation: ConversationId,
    ) -> Result<(ChangeNumber, ChangeNumber), FatalError> {
        let unspecified = (ChangeNumber(0), ChangeNumber(0));
        // Read the conversation's head row before the member row. With this order, a user who is
        // added between the two reads is seen as a member.
        let Some(head) = self.head(conversation)? else { return Ok(unspecified) };
        let last = head.invitation_epoch();
        if head.is_channel()
            && self.tables.get(&keys::channel_member(conversation, user))?.is_some()
        {
            // A channel's member row does not record the channel's membership epoch at the time
            // when the user joined. Use the current epoch, which is an upper bound.
            let current = self.head(conversation)?.map_or(last, |head| head.invitation_epoch());
            return Ok((current, ChannelHead::FIRST_EPOCH));
        }
        let member = self.tables.get(&keys::member(conversation, user))?;
        let Some(member) = member.filter(|_| !head.is_channel()) else {
            return Ok((ChangeNumber(0), last));
        };
        let joined = row::decode_member(&member).map_err(corrupt_row)?.joined_change;
        Ok((joined, ChangeNumber(joined.0.saturating_sub(1))))
    }

    fn head(&self, conversation: ConversationId) -> Result<Option<ConversationHead>, FatalError> {
        let stored = self.tables.get(&keys::head(conversation))?;
        stored.map(|stored| row::decode_head(&stored)).transpose().map_err(corrupt_row)
    }
}

fn corrupt_row(error: proto::DecodeError) -> FatalError {
    FatalError::new(format!("corrupt row while reading the outbox: {error}"))
}

/// Logs a refused `AddToList` item. Such a refusal leaves a conversation missing from a member's
/// conversation list.
fn report_refused_list_entry(op: &OutboxOp, outcome: &Outcome) {
    if let (OutboxOp::AddToList { user, conversation, .. }, Outcome::Refused(refusal)) =
        (op, outcome)
    {
        tracing::warn!(%user, %conversation, %refusal, "cannot add a conversation to a member's list: the member will not be notified of it");
    }
    if let (OutboxOp::ListBlock { user, other, .. }, Outcome::Refused(refusal)) = (op, outcome) {
        tracing::warn!(%user, %other, %refusal, "cannot update a user's block list; the block itself is in force");
    }
}
