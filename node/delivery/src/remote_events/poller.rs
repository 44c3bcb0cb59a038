//! The gateway's side of the remote event stream: one task that keeps one poll in flight to each source.
//!
//! A failed poll ends its subscription. The next one sends all users first, and only then asks for
//! events from the old checkpoints. No query is behind a checkpoint, so a session that opened in
//! between misses nothing and need not wait for the source.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task;
use std::time::Duration;

use raft::{GroupId, NodeId};
use runtime::clock::Entropy;
use shard::state::ShardListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::buffer::EventBuffer;
use super::cluster::{PollFuture, Topology};
use super::protocol::{Poll, Progress, ShardUpdate};
use super::source::CHECKPOINT_INTERVAL;
use super::{Origin, RemoteEvents};
use crate::fanout::{SessionRegistry, UserChanges};

/// How often sources are chosen while any shard is remote. Also the pause after a failure.
const SOURCE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for a poll, not counting the time that it may wait for events.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// Most changes of the user set in one poll, which then takes at most 1 MiB.
const USER_CHANGES_MAX: usize = 4096;

/// Receives the events of remote shards, and decides which shards are remote.
pub struct RemoteEventPoller {
    /// The state of this node's subscriptions.
    pub feed: RemoteEvents,
    /// Finds and polls the replicas.
    pub topology: Arc<dyn Topology>,
    /// This node's own buffer. The poller enables it while some node lacks a shard.
    pub buffer: EventBuffer,
    /// Receives the events and the gaps.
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
    /// Whether the source has been sent all users who were connected when the subscription began.
    has_initial_users: bool,
    /// The calls of [`RemoteEvents::subscribe`] up to this number need not wait for this source.
    confirmed: u64,
    in_flight: Option<PendingPoll>,
}

struct PendingPoll {
    response: PollFuture,
    may_wait: bool,
    changes_users: bool,
    /// The response lets the calls of [`RemoteEvents::subscribe`] up to this number return. `None` if
    /// some changes of the user set did not fit in the poll.
    confirms: Option<u64>,
}

type Subscriptions = BTreeMap<NodeId, Subscription>;

impl RemoteEventPoller {
    /// Runs until it is dropped. `placement` is notified when shards may have moved.
    pub async fn run(self, mut placement: watch::Receiver<()>) {
        let mut requested = self.feed.0.requested.subscribe();
        let mut subscriptions = Subscriptions::new();
        let mut remote = self.update_origins();
        let mut next_check = Instant::now();
        loop {
            let number = *requested.borrow_and_update();
            if next_check <= Instant::now() {
                self.choose_sources(&mut subscriptions, &remote, number);
                next_check = Instant::now() + SOURCE_CHECK_INTERVAL;
            }
            for (node, subscription) in &mut subscriptions {
                self.start_poll(*node, subscription, number);
            }
            let confirmed = subscriptions.values().map(|it| it.confirmed).min().unwrap_or(number);
            self.feed
                .0
                .confirmed
                .send_if_modified(|it| std::mem::replace(it, confirmed) != confirmed);
            tokio::select! {
                biased;
                Ok(()) = placement.changed() => {
                    remote = self.update_origins();
                    next_check = Instant::now();
                }
                (node, response) = next_response(&mut subscriptions) => {
                    self.handle_response(&mut subscriptions, node, response);
                }
                _ = requested.changed() => {}
                () = sleep_until(next_check), if !remote.is_empty() => {}
            }
        }
    }

    /// Records where each shard's events come from, and returns the remote shards. A change of
    /// origin is a gap: at once for a local shard, and with its first response for a remote one.
    fn update_origins(&self) -> Vec<GroupId> {
        // Locked first, so that a split that is applied meanwhile is not undone, and so that no
        // resume token is issued between the change and its gap.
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

    /// Assigns the `remote` shards to their sources. `number` is that of the latest subscribe call.
    fn choose_sources(&self, subscriptions: &mut Subscriptions, remote: &[GroupId], number: u64) {
        let mut by_source: BTreeMap<NodeId, Vec<GroupId>> = BTreeMap::new();
        for group in remote {
            if let Some(node) = self.topology.source(*group) {
                by_source.entry(node).or_default().push(*group);
            }
        }
        subscriptions.retain(|node, _| by_source.contains_key(node));
        // Set before `track_users`, so that each session either is among a new subscription's
        // initial users or sees the flag and waits in `subscribe`.
        self.feed.0.has_sources.store(!by_source.is_empty(), Ordering::SeqCst);
        for (node, groups) in by_source {
            let subscription = subscriptions.entry(node).or_insert_with(|| Subscription {
                id: self.entropy.next_u64(),
                version: 0,
                groups: Vec::new(),
                unsent_users: self.sessions.track_users(),
                has_initial_users: false,
                confirmed: number,
                in_flight: None,
            });
            if subscription.groups != groups {
                subscription.groups = groups;
                subscription.in_flight.take_if(|poll| poll.may_wait);
            }
        }
    }

    /// Sends a poll unless one is in flight. A long poll is abandoned if a new session waits in
    /// [`RemoteEvents::subscribe`], because the source must learn of its user at once.
    fn start_poll(&self, node: NodeId, subscription: &mut Subscription, number: u64) {
        let is_awaited = subscription.confirmed < number;
        if subscription.in_flight.as_ref().is_some_and(|poll| !(poll.may_wait && is_awaited)) {
            return;
        }
        let user_changes = subscription.unsent_users.take(USER_CHANGES_MAX);
        let confirms = (user_changes.len() < USER_CHANGES_MAX).then_some(number);
        let checkpoint = |group: &GroupId| match self.feed.origin(*group)? {
            Origin::Remote { checkpoint } => Some((group.0, checkpoint)),
            Origin::Local { .. } => None,
        };
        let shards = match subscription.has_initial_users {
            true => subscription.groups.iter().filter_map(checkpoint).collect(),
            false => Vec::new(),
        };
        let may_wait = subscription.has_initial_users && user_changes.is_empty() && !is_awaited;
        let version = subscription.version;
        let poll = Poll { subscription: subscription.id, version, user_changes, shards, may_wait };
        let changes_users = poll.changes_users();
        let timeout = if may_wait { POLL_TIMEOUT + CHECKPOINT_INTERVAL } else { POLL_TIMEOUT };
        let response = self.topology.poll(node, poll, timeout);
        subscription.in_flight = Some(PendingPoll { response, may_wait, changes_users, confirms });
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
        for ShardUpdate { group, after, progress, is_stale } in updates {
            let group = GroupId(group);
            if (is_stale && !planted::bug(planted::Bug::StalledSourceKept)) || progress.is_none() {
                self.topology.skip_source(group, node);
            }
            match progress {
                Some(progress) => self.apply(group, after, progress),
                None => subscription.groups.retain(|other| *other != group),
            }
        }
        subscription.version += u64::from(poll.changes_users);
        if let Some(number) = poll.confirms {
            subscription.confirmed = number;
            subscription.has_initial_users = true;
        }
    }

    /// Posts what `group` has applied since the checkpoint `after`, and advances the checkpoint.
    fn apply(&self, group: GroupId, after: Option<u64>, progress: Progress) {
        // The shard has become local, or another source has answered first.
        if self.feed.origin(group) != Some(Origin::Remote { checkpoint: after }) {
            return;
        }
        let Progress { slots, mut index, events } = progress;
        self.topology.observe(group, &slots, index);
        if let Some(mut events) = events {
            metrics::counter!("synod_remote_events_total").increment(events.len() as u64);
            super::protocol::remove_lifted_suspensions(&mut events);
            events.into_iter().for_each(|event| event.post(&*self.sink, &self.sessions));
        } else {
            // A gap, or the first response. Sessions now reload at this index or later, so the
            // checkpoint skips the events that are older than what they will read.
            index = self.topology.min_index(group);
            metrics::counter!("synod_remote_event_gaps_total")
                .increment(u64::from(after.is_some()));
            if !planted::bug(planted::Bug::RemoteEventsGapIgnored) {
                self.sink.on_state_replaced(slots);
            }
        }
        let checkpoint = after.max(Some(index));
        self.feed.0.origins.write().insert(group, Origin::Remote { checkpoint });
    }
}

/// Waits for any poll in flight to end. The caller must then remove it. Cancel-safe.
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
