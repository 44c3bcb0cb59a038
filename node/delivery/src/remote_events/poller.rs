//! The gateway's side of the remote event stream. One task keeps one poll in flight to each
//! *source*, which is a node that supplies the events of shards that this node does not serve.
//!
//! A source selects events for the users that it knows about, and learns of new users only with the
//! next poll. Suppose that Ben connects while a poll is in flight, and that the response covers the
//! log up to index 20. The response lacks Ben's events. The *checkpoint*, the log index after which
//! the next poll asks for events, therefore must not advance past any event that his session has
//! not already read from the shard.
//!
//! Every query from this node sees a shard's state at least at the [minimum
//! index](Topology::min_index). If that index was 15 when the poll was sent, Ben's session has read
//! everything up to 15. The gateway therefore *truncates* the response, keeping only the events up
//! to 15. It raises the minimum index to 20, and sends a poll that names Ben. From the response to
//! that poll, the gateway keeps at least the events up to 20, even if Cara has connected meanwhile.
//! So a stream of new connections delays an event by one round trip at most.
//!
//! A failed poll ends the gateway's subscription at that source. The next subscription first sends
//! the source all connected users, and only then asks for the events after the old checkpoints. A
//! query never sees a state older than the checkpoint, so a session that opened between the two
//! subscriptions misses nothing and need not wait for the source.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task;
use std::time::Duration;

use chat::UserId;
use raft::{GroupId, NodeId};
use runtime::clock::Entropy;
use shard::state::ShardListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::buffer::EventBuffer;
use super::cluster::{PollFuture, Topology};
use super::protocol::{Poll, Progress, ShardUpdate};
use super::source::CHECKPOINT_INTERVAL;
use super::{Origin, RemoteEvents, Waiter};
use crate::fanout::{SessionRegistry, UserChanges};

/// How often the poller re-evaluates its choice of sources while any shard is remote. It is also
/// the pause after a failed poll.
const SOURCE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for a poll, not counting the time that it may wait for events.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of changes to the user set in one poll. With this limit, a poll is at most 1 MiB.
const USER_CHANGES_MAX: usize = 4096;

/// Receives the events of remote shards, and decides which shards are remote.
pub struct RemoteEventPoller {
    /// The state of this node's subscriptions.
    pub feed: RemoteEvents,
    /// Finds and polls the replicas.
    pub topology: Arc<dyn Topology>,
    /// This node's own buffer, from which other nodes poll events. The poller enables the buffer
    /// while any node does not serve every shard.
    pub buffer: EventBuffer,
    /// Receives the events. It is also told of each gap, which is a stretch of a shard's log whose
    /// events may have been missed.
    pub sink: Arc<dyn ShardListener>,
    /// The sessions on this node.
    pub sessions: SessionRegistry,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
}

/// The subscription at one source.
struct Subscription {
    id: u64,
    version: u64,
    groups: Vec<GroupId>,
    unsent_users: UserChanges,
    /// The connects and disconnects of users that were sent to the source since the last answered
    /// poll. They are repeated in every poll until a poll is answered.
    unconfirmed_changes: BTreeMap<UserId, bool>,
    /// Whether the source has been sent all users who were connected when the subscription began.
    has_initial_users: bool,
    /// The sessions that wait for the next poll.
    waiters: Vec<Waiter>,
    /// The sessions whose poll was answered, but with a response that had to be truncated. They
    /// wait for one more poll.
    delayed_waiters: Vec<Waiter>,
    /// Whether the source must answer the next poll at once, without waiting for events.
    ///
    /// A new connection makes the gateway abandon a long poll, and that sets this flag. The
    /// replacement poll is then not a long poll, so it cannot be abandoned and is sure to run to
    /// its end. Without the flag, a stream of new connections could keep every poll from
    /// completing.
    is_urgent: bool,
    in_flight: Option<PendingPoll>,
}

struct PendingPoll {
    response: PollFuture,
    may_wait: bool,
    /// Whether the poll had space for all users who had connected or disconnected.
    has_all_users: bool,
    /// For each shard, a log index that every later query is certain to see
    /// (`Topology::min_index`). The indexes were read before the poll's user changes were
    /// collected.
    min_indexes: BTreeMap<GroupId, u64>,
    waiters: Vec<Waiter>,
}

impl Subscription {
    /// If the poll in flight is a long poll, which waits for events, drops it so that the next poll
    /// can be sent now.
    fn abandon_long_poll(&mut self) {
        self.is_urgent |= self.in_flight.take_if(|poll| poll.may_wait).is_some();
    }
}

type Subscriptions = BTreeMap<NodeId, Subscription>;

impl RemoteEventPoller {
    /// Runs until it is dropped. `placement` is notified when shards may have moved.
    pub async fn run(self, mut placement: watch::Receiver<()>) {
        let mut subscriptions = Subscriptions::new();
        let mut remote = self.update_origins();
        let mut next_check = Instant::now();
        loop {
            if next_check <= Instant::now() {
                self.choose_sources(&mut subscriptions, &remote);
                next_check = Instant::now() + SOURCE_CHECK_INTERVAL;
            }
            self.handle_requests(&mut subscriptions);
            for (node, subscription) in &mut subscriptions {
                self.start_poll(*node, subscription);
            }
            tokio::select! {
                biased;
                Ok(()) = placement.changed() => {
                    remote = self.update_origins();
                    next_check = Instant::now();
                }
                (node, response) = next_response(&mut subscriptions) => {
                    self.handle_response(&mut subscriptions, node, response);
                }
                () = self.feed.0.requested.notified() => {}
                () = sleep_until(next_check), if !remote.is_empty() => {}
            }
        }
    }

    /// Records where each shard's events come from, and returns the remote shards.
    ///
    /// If a shard's origin changes, the sessions are told of a gap in its events. For a shard that
    /// became local, the gap is reported at once. For a shard that became remote, it is reported
    /// when the first response arrives.
    fn update_origins(&self) -> Vec<GroupId> {
        // Take the lock before reading the placement, for two reasons:
        //
        // 1. Without the lock, a split could be applied after the read. The stale placement would
        //    then overwrite the origin that the split has recorded.
        // 2. No resume token may be issued between the change of an origin and the report of the
        //    resulting gap. Holding the lock prevents that.
        let mut origins = self.feed.0.origins.write();
        let placement = self.topology.placement();
        self.buffer.set_needed(placement.is_partial);
        let before = std::mem::take(&mut *origins);
        for (group, slots) in placement.local {
            let origin = match before.get(&group) {
                Some(origin @ Origin::Local { .. }) => *origin,
                _ => {
                    let after = self.topology.min_index(group);
                    self.sink.on_state_replaced(slots);
                    Origin::Local { after }
                }
            };
            origins.insert(group, origin);
        }
        for group in &placement.remote {
            let origin = before.get(group).filter(|it| matches!(it, Origin::Remote { .. }));
            origins.insert(*group, origin.copied().unwrap_or(Origin::Remote { checkpoint: None }));
        }
        placement.remote
    }

    /// Assigns the `remote` shards to their sources.
    fn choose_sources(&self, subscriptions: &mut Subscriptions, remote: &[GroupId]) {
        let mut by_source: BTreeMap<NodeId, Vec<GroupId>> = BTreeMap::new();
        for group in remote {
            if let Some(node) = self.topology.source(*group) {
                by_source.entry(node).or_default().push(*group);
            }
        }
        subscriptions.retain(|node, _| by_source.contains_key(node));
        // Set this flag before calling `track_users`. Then each session either is among a new
        // subscription's initial users, or sees the flag and waits in `subscribe`.
        self.feed.0.has_sources.store(!by_source.is_empty(), Ordering::SeqCst);
        for (node, groups) in by_source {
            let subscription = subscriptions.entry(node).or_insert_with(|| Subscription {
                id: self.entropy.next_u64(),
                version: 0,
                groups: Vec::new(),
                unsent_users: self.sessions.track_users(),
                unconfirmed_changes: BTreeMap::new(),
                has_initial_users: false,
                waiters: Vec::new(),
                delayed_waiters: Vec::new(),
                is_urgent: false,
                in_flight: None,
            });
            if subscription.groups != groups {
                subscription.groups = groups;
                subscription.abandon_long_poll();
            }
        }
    }

    /// Handles the sessions' pending calls of `subscribe` and `expedite`, by passing each one to
    /// the subscriptions that it affects.
    fn handle_requests(&self, subscriptions: &mut Subscriptions) {
        let requests = std::mem::take(&mut *self.feed.0.requests.lock());
        for (slot, waiter) in requests.subscribers {
            let shard = self.topology.shard_of(slot);
            for subscription in subscriptions.values_mut() {
                if shard.is_some_and(|it| subscription.groups.contains(&it)) {
                    subscription.waiters.push(Arc::clone(&waiter));
                    subscription.abandon_long_poll();
                }
            }
        }
        for shard in requests.expedited.into_iter().filter_map(|it| self.topology.shard_of(it)) {
            let subscription = subscriptions.values_mut().find(|it| it.groups.contains(&shard));
            if let Some(subscription) = subscription.filter(|it| it.unsent_users.has_new_user()) {
                subscription.abandon_long_poll();
            }
        }
    }

    /// Sends a poll unless one is in flight.
    fn start_poll(&self, node: NodeId, subscription: &mut Subscription) {
        if subscription.in_flight.is_some() {
            return;
        }
        let groups = subscription.groups.iter();
        let min_indexes = groups.map(|group| (*group, self.topology.min_index(*group))).collect();
        let remaining = USER_CHANGES_MAX - subscription.unconfirmed_changes.len();
        let changes = subscription.unsent_users.take(remaining);
        let has_all_users = changes.len() < remaining;
        subscription.unconfirmed_changes.extend(changes);
        let user_changes = Vec::from_iter(subscription.unconfirmed_changes.clone());

        let checkpoint = |group: &GroupId| match self.feed.origin(*group)? {
            Origin::Remote { checkpoint } => Some((group.0, checkpoint)),
            Origin::Local { .. } => None,
        };
        let asks_for_events = subscription.has_initial_users && has_all_users;
        let mut shards = Vec::new();
        let mut waiters = Vec::new();
        if asks_for_events {
            shards.extend(subscription.groups.iter().filter_map(checkpoint));
            waiters.append(&mut subscription.waiters);
        }
        let is_awaited = std::mem::take(&mut subscription.is_urgent)
            || !waiters.is_empty()
            || !subscription.delayed_waiters.is_empty();
        let may_wait = asks_for_events && !is_awaited;
        let poll = Poll {
            subscription: subscription.id,
            version: subscription.version,
            user_changes,
            shards,
            may_wait,
            applies_changes_first: true,
        };
        subscription.version += 1;
        let timeout = if may_wait { POLL_TIMEOUT + CHECKPOINT_INTERVAL } else { POLL_TIMEOUT };
        let response = self.topology.poll(node, poll, timeout);
        subscription.in_flight =
            Some(PendingPoll { response, may_wait, has_all_users, min_indexes, waiters });
    }

    fn handle_response(
        &self,
        subscriptions: &mut Subscriptions,
        node: NodeId,
        response: Option<Vec<ShardUpdate>>,
    ) {
        let Some(subscription) = subscriptions.get_mut(&node) else { return };
        let (Some(poll), Some(updates)) = (subscription.in_flight.take(), response) else {
            subscription.groups.iter().for_each(|group| self.topology.skip_source(*group, node));
            subscriptions.remove(&node);
            return;
        };
        // Raise the minimum indexes before calling `has_new_user`. A user who connects after that
        // call then reads a state that already includes everything in this response.
        for update in &updates {
            if let Some(progress) = &update.progress {
                self.topology.observe(GroupId(update.group), &progress.slots, progress.index);
            }
        }
        let mut predates_a_user = subscription.unsent_users.has_new_user();
        planted::bug!(ReadBeforeSubscribe => predates_a_user = false);
        for ShardUpdate { group, after, progress, mut is_stale } in updates {
            let group = GroupId(group);
            planted::bug!(StalledSourceKept => is_stale = false);
            if is_stale || progress.is_none() {
                self.topology.skip_source(group, node);
            }
            let Some(mut progress) = progress else {
                subscription.groups.retain(|other| *other != group);
                continue;
            };
            if predates_a_user {
                let already_read = poll.min_indexes.get(&group).copied().unwrap_or(0);
                subscription.is_urgent |= progress.truncate(already_read);
            }
            self.apply(group, after, progress);
        }
        subscription.unconfirmed_changes.clear();
        subscription.has_initial_users |= poll.has_all_users;
        if poll.has_all_users {
            subscription.delayed_waiters = if predates_a_user { poll.waiters } else { Vec::new() };
        }
    }

    /// Handles a poll's response for `group`: posts the events that the group applied after the log
    /// index `after`, and advances the group's checkpoint.
    fn apply(&self, group: GroupId, after: Option<u64>, progress: Progress) {
        // Ignore the response if the checkpoint is no longer the one that the poll asked about.
        // That happens if the shard has become local, or if another source has answered first.
        if self.feed.origin(group) != Some(Origin::Remote { checkpoint: after }) {
            return;
        }
        let Progress { slots, mut index, events, .. } = progress;
        if let Some(events) = events {
            metrics::counter!("synod_remote_events_total").increment(events.len() as u64);
            events.into_iter().for_each(|event| event.post(&*self.sink, &self.sessions));
        } else {
            // The response has no events, because it reports a gap or is the first response. The
            // sessions are therefore told to reload the shard's state. Their queries will see the
            // shard at `min_index` or later, so earlier events are not needed, and the checkpoint
            // can skip ahead to that index.
            index = self.topology.min_index(group);
            metrics::counter!("synod_remote_event_gaps_total")
                .increment(u64::from(after.is_some()));
            self.report_gap(slots);
        }
        let checkpoint = after.max(Some(index));
        self.feed.0.origins.write().insert(group, Origin::Remote { checkpoint });
    }

    fn report_gap(&self, slots: std::ops::Range<u16>) {
        planted::bug!(RemoteEventsGapIgnored => return);
        self.sink.on_state_replaced(slots);
    }
}

/// Waits until any poll in flight ends, and returns its source and its response. The caller must
/// then remove that poll from its subscription. Cancel-safe.
async fn next_response(subscriptions: &mut Subscriptions) -> (NodeId, Option<Vec<ShardUpdate>>) {
    poll_fn(|context| {
        for (node, subscription) in subscriptions.iter_mut() {
            if let Some(poll) = &mut subscription.in_flight
                && let task::Poll::Ready(response) = poll.response.as_mut().poll(context)
            {
                return task::Poll::Ready((*node, response));
            }
        }
        task::Poll::Pending
    })
    .await
}
