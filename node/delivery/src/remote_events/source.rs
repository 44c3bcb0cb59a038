//! Answers the polls of gateways.
//!
//! A gateway polls this node for the events of shards that the gateway does not serve itself. This
//! node is then called the gateway's *source*.
//!
//! The events for each gateway are selected here, so that this work stays off the Raft threads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chat::UserId;
use parking_lot::Mutex;
use raft::{GroupId, NodeId};
use shard::routing::rpc::{RpcHandlers, encoded_len};
use tokio::time::{Instant, timeout_at};

use super::buffer::{AGE_MAX, BufferTail, EventBuffer};
use super::cluster::Topology;
use super::protocol::{Poll, Progress, RemoteEvent, ShardUpdate};

/// If a poll finds no events for this long, it is answered anyway, so that the gateway gets new
/// checkpoints.
pub(super) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// A waiting poll is also answered once the source has scanned this many events for it, even if
/// none concerns the gateway.
///
/// The answer advances the gateway's checkpoint, the log index after which it asks for events. If
/// the checkpoint fell too far behind, a busy shard's buffer could drop the events that follow it.
const SCANNED_EVENTS_MAX: usize = 512;
/// The target size of a response. The log entry with which the response reaches this size is the
/// last one included.
const RESPONSE_BYTES_TARGET: usize = 1 << 20;
/// The maximum size of a response. If a log entry's events would make the response larger, the
/// source reports a gap for that shard instead of sending its events.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The user set of one gateway.
struct Subscriber {
    subscription: u64,
    version: u64,
    users: BTreeSet<UserId>,
    polled_at: Instant,
    /// When to check again whether this node's replicas are too stale to serve this gateway. A
    /// replica is too stale if it is behind the gateway's checkpoint, or is cut off from its Raft
    /// group.
    next_check_at: Instant,
}

/// The serving side of the remote event stream.
pub struct RemoteEventSource {
    buffer: EventBuffer,
    topology: Arc<dyn Topology>,
    subscribers: Mutex<BTreeMap<NodeId, Arc<Mutex<Subscriber>>>>,
}

impl RemoteEventSource {
    /// Creates a source that answers polls from `buffer`.
    pub fn new(buffer: EventBuffer, topology: Arc<dyn Topology>) -> Arc<Self> {
        Arc::new(Self { buffer, topology, subscribers: Mutex::default() })
    }

    /// Registers the RPC handler that answers polls.
    pub fn register(self: Arc<Self>, handlers: &RpcHandlers) {
        handlers.register(move |from, poll: Poll| Arc::clone(&self).answer(from, poll));
    }

    pub(super) async fn answer(
        self: Arc<Self>,
        from: NodeId,
        mut poll: Poll,
    ) -> Option<Vec<ShardUpdate>> {
        let subscriber = self.find_subscriber(from, &poll)?;
        {
            let mut subscriber = subscriber.lock();
            if subscriber.subscription == poll.subscription && subscriber.version <= poll.version {
                subscriber.version = poll.version;
                subscriber.apply_user_changes(&mut poll);
            }
        }
        let mut published = self.buffer.subscribe();
        let deadline = Instant::now() + CHECKPOINT_INTERVAL;
        let unread = |&(group, after): &(u32, Option<u64>)| ShardUpdate {
            group,
            after,
            progress: None,
            is_stale: false,
        };
        let mut updates: Vec<ShardUpdate> = poll.shards.iter().map(unread).collect();
        let mut scanned = 0;
        loop {
            {
                let mut subscriber = subscriber.lock();
                if (subscriber.subscription, subscriber.version)
                    != (poll.subscription, poll.version)
                {
                    return None;
                }
                scanned += self.advance(&mut updates, &subscriber.users);
                let is_due = scanned >= SCANNED_EVENTS_MAX || Instant::now() >= deadline;
                if !poll.may_wait || is_due || updates.iter().any(has_news) {
                    self.mark_stale(&mut subscriber, &mut updates);
                    return Some(updates);
                }
            }
            // The channel cannot close, because the buffer has its sender.
            let _ = timeout_at(deadline, published.changed()).await;
        }
    }

    /// Returns the subscription of the gateway `from`, which holds the set of users who are
    /// connected to that gateway. Also forgets the subscriptions of gateways that have stopped
    /// polling.
    fn find_subscriber(&self, from: NodeId, poll: &Poll) -> Option<Arc<Mutex<Subscriber>>> {
        let mut subscribers = self.subscribers.lock();
        let now = Instant::now();
        // Create an empty user set only for a new subscription. A duplicate of the first poll may
        // arrive late, and it must not reset the existing set.
        let is_known = |it: &Arc<Mutex<Subscriber>>| it.lock().subscription == poll.subscription;
        if poll.version == 0 && !subscribers.get(&from).is_some_and(is_known) {
            let subscriber = Subscriber {
                subscription: poll.subscription,
                version: 0,
                users: BTreeSet::new(),
                polled_at: now,
                next_check_at: now + CHECKPOINT_INTERVAL,
            };
            subscribers.insert(from, Arc::new(Mutex::new(subscriber)));
        }
        // Forget the gateways that have stopped polling. If a subscriber's lock is held, one of its
        // polls is being handled right now, so keep it.
        subscribers.retain(|_, it| it.try_lock().is_none_or(|it| now <= it.polled_at + AGE_MAX));
        subscribers.get(&from).cloned()
    }

    /// Fills each of `updates` with the events that its shard has published since the last scan,
    /// and advances its index. Returns the number of events examined.
    ///
    /// The updates must have no events yet.
    fn advance(&self, updates: &mut [ShardUpdate], users: &BTreeSet<UserId>) -> usize {
        let share = RESPONSE_BYTES_TARGET / updates.len().max(1);
        let mut scan = Scan { users, share, bytes: 0, scanned: 0 };
        for update in updates {
            let reached = update.progress.as_ref().map(|progress| progress.index);
            let after = update.after.max(reached);
            let tail = self.buffer.read(GroupId(update.group), after);
            update.progress = tail.map(|tail| scan.select(tail, after.unwrap_or(0)));
        }
        scan.scanned
    }

    /// Sets `is_stale` on the update of each shard whose local replica is behind the gateway's
    /// checkpoint, or is cut off from its Raft group. The gateway then polls another node for that
    /// shard.
    ///
    /// Checks at most once per [`CHECKPOINT_INTERVAL`].
    fn mark_stale(&self, subscriber: &mut Subscriber, updates: &mut [ShardUpdate]) {
        let now = Instant::now();
        if now < subscriber.next_check_at {
            return;
        }
        subscriber.next_check_at = now + CHECKPOINT_INTERVAL;
        for update in updates {
            let index = update.progress.as_ref().map(|progress| progress.index);
            update.is_stale =
                index < update.after || !self.topology.is_connected(GroupId(update.group));
        }
    }
}

impl Subscriber {
    fn apply_user_changes(&mut self, poll: &mut Poll) {
        self.polled_at = Instant::now();
        for (user, is_connected) in std::mem::take(&mut poll.user_changes) {
            if is_connected {
                self.users.insert(user);
            } else {
                self.users.remove(&user);
            }
        }
    }
}

/// Returns whether the gateway must act on `update`, because it has events, reports a gap, or says
/// that the source has no replica.
fn has_news(update: &ShardUpdate) -> bool {
    let events = update.progress.as_ref().and_then(|progress| progress.events.as_ref());
    events.is_none_or(|events| !events.is_empty())
}

/// One pass over the shards of a poll.
struct Scan<'a> {
    users: &'a BTreeSet<UserId>,
    /// The number of bytes that one shard may add to the response: [`RESPONSE_BYTES_TARGET`]
    /// divided by the number of shards in the poll.
    share: usize,
    /// The total size of the events selected from the shards that were scanned so far.
    bytes: usize,
    scanned: usize,
}

impl Scan<'_> {
    /// Selects the events after index `after` that concern the gateway. If it stops early because
    /// of the size limit, it does so only between two log entries.
    fn select(
        &mut self,
        BufferTail { slots, mut index, batches }: BufferTail,
        after: u64,
    ) -> Progress {
        let gap = |slots, index| Progress { slots, index, events: None, event_indexes: Vec::new() };
        let Some(batches) = batches else { return gap(slots, index) };
        let mut events = Vec::new();
        let mut event_indexes = Vec::new();
        let mut bytes = 0;
        let mut last = after;
        let stored = batches.iter().flat_map(|batch| &batch.events);
        for (at, event) in stored.filter(|(at, _)| *at > after) {
            if bytes > self.share && *at > last {
                index = last;
                break;
            }
            last = *at;
            self.scanned += 1;
            let Some(event) = RemoteEvent::select(event, self.users) else { continue };
            bytes += encoded_len(&event);
            if self.bytes + bytes > RESPONSE_BYTES_MAX {
                return gap(slots, index);
            }
            events.push(event);
            event_indexes.push(*at);
        }
        self.bytes += bytes;
        Progress { slots, index, events: Some(events), event_indexes }
    }
}
