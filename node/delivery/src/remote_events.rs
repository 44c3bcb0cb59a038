//! The remote event stream: gives a gateway (the node that a client is connected to) the events of
//! the shards that it does not serve.
//!
//! The stream is internal and in memory. It is unrelated to the event feed that backends read
//! (`workers::feed`). See `docs/decisions/0069-remote-events.md`.
//!
//! Every replica keeps its recent events in an [`EventBuffer`]. A gateway's [`RemoteEventPoller`]
//! long-polls one replica of each remote shard, called the shard's *source*. The gateway *posts*
//! the events that it receives, that is, puts them into its sessions' mailboxes. Its *checkpoint*
//! for a shard is the log index up to which it has posted that shard's events, and each poll asks
//! for the events after the checkpoint.
//!
//! On the source, the [`RemoteEventSource`] returns one copy of each event that concerns a user of
//! the gateway, and of each message in a channel. A log index means the same on every replica, so
//! after a lost response or a change of source the gateway just asks again.
//!
//! Invariants:
//! * Loss is explicit. A checkpoint advances past an event only after the event was posted, or
//!   after its shard's slots were reported through [`ShardListener::on_state_replaced`]. Sessions
//!   then read their conversations in those slots again.
//! * Subscribe, then read. After [`RemoteEvents::subscribe`], every event for a registered session
//!   is either posted to it or visible to its queries. The session need not wait for every source
//!   to learn of its user; `poller` explains why.
//! * A query sees every event that was posted before it.
//! * A shard's events come from one place at a time. The events of a local replica are ignored if
//!   this node does not serve the replica, or while the replica replays entries that the node has
//!   already received from another node.

mod buffer;
mod cluster;
mod poller;
mod protocol;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use raft::GroupId;
use shard::state::{EventBatch, ShardListener};
use tokio::sync::{Notify, oneshot};

pub use buffer::EventBuffer;
pub use cluster::{ClusterTopology, Topology};
pub use poller::RemoteEventPoller;
pub use source::RemoteEventSource;

use super::resume::AppliedIndexes;

/// Where this node gets a shard's events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// From this node's own replica. Only the events of the log entries after `after` are passed
    /// on.
    Local { after: u64 },
    /// From another node. There is no checkpoint until the first response.
    Remote { checkpoint: Option<u64> },
}

/// The sessions' handle to the remote event stream. Cheap to clone.
#[derive(Clone, Default)]
pub struct RemoteEvents(Arc<Shared>);

#[derive(Default)]
struct Shared {
    origins: RwLock<BTreeMap<GroupId, Origin>>,
    /// Whether the poller polls any node.
    has_sources: AtomicBool,
    requests: Mutex<Requests>,
    /// Notified when a request is added.
    requested: Notify,
}

/// The requests from sessions that the poller has not handled yet.
#[derive(Default)]
struct Requests {
    /// The waiting calls of [`RemoteEvents::subscribe`], each with the `user_slot` that was passed
    /// to it.
    subscribers: Vec<(u16, Waiter)>,
    /// The slots that were passed to [`RemoteEvents::expedite`].
    expedited: BTreeSet<u16>,
}

/// Blocks a call of [`RemoteEvents::subscribe`] until every clone is dropped. Nothing is ever sent
/// on the channel.
type Waiter = Arc<oneshot::Sender<()>>;

impl RemoteEvents {
    /// Creates the remote event stream of a node that serves the only shard, group 1.
    #[cfg(any(test, feature = "testing"))]
    pub fn for_test() -> Self {
        let feed = Self::default();
        feed.0.origins.write().insert(GroupId(1), Origin::Local { after: 0 });
        feed
    }

    /// Subscribes a session that has just been registered, and whose user is in `user_slot`.
    ///
    /// Waits until all events that the user's shard has applied so far are posted. Without this
    /// wait, an event that ended one of the user's earlier sessions could still be on its way, and
    /// would close the new session when it arrives. The wait takes one round trip, or none if the
    /// shard is local. If the source does not answer, the wait lasts until the poll times out.
    pub async fn subscribe(&self, user_slot: u16) {
        if !self.0.has_sources.load(Ordering::SeqCst) {
            return;
        }
        let (waiter, released) = oneshot::channel();
        self.0.requests.lock().subscribers.push((user_slot, Arc::new(waiter)));
        self.0.requested.notify_one();
        planted::bug!(ReadBeforeSubscribe => return);
        let _ = released.await;
    }

    /// Immediately tells the sources of some shards about newly connected users. A source is the
    /// replica that this node polls for a shard's events. The shards are those that contain
    /// `slots`.
    ///
    /// The sources of all other shards learn of these users with the next poll. Their events for
    /// these users may therefore be up to a second late.
    pub fn expedite(&self, slots: impl IntoIterator<Item = u16>) {
        if self.0.has_sources.load(Ordering::SeqCst) {
            self.0.requests.lock().expedited.extend(slots);
            self.0.requested.notify_one();
        }
    }

    /// Returns a checkpoint for each shard. A checkpoint is a log index up to which every event has
    /// either reached the sessions' mailboxes, or has been recorded there as missed.
    ///
    /// For the shards that this node serves, the indexes come from `published`.
    pub fn checkpoints(&self, published: &AppliedIndexes) -> AppliedIndexes {
        let checkpoint = |(group, origin): (&GroupId, &Origin)| match *origin {
            Origin::Local { after } => Some((group.0, after.max(*published.get(&group.0)?))),
            Origin::Remote { checkpoint } => Some((group.0, checkpoint?)),
        };
        self.0.origins.read().iter().filter_map(checkpoint).collect()
    }

    fn origin(&self, group: GroupId) -> Option<Origin> {
        self.0.origins.read().get(&group).copied()
    }
}

/// Passes the events of the shards that this node serves to `sink`. The same sink gets the events
/// of all other shards from the [`RemoteEventPoller`].
pub struct ServedEvents {
    /// The state of this node's subscriptions.
    pub feed: RemoteEvents,
    /// Receives the events that are passed on.
    pub sink: Arc<dyn ShardListener>,
    /// Tells which shards this node serves.
    pub served: ServedShards,
}

/// Lists the shards that this node serves, with their slots.
pub type ServedShards = Box<dyn Fn() -> Vec<(GroupId, Range<u16>)> + Send + Sync>;

impl ShardListener for ServedEvents {
    fn on_batch(&self, batch: &EventBatch<'_>) {
        if let Some(Origin::Local { after }) = self.feed.origin(batch.group) {
            let seen = batch.indexes.partition_point(|index| *index <= after);
            self.sink.on_events(&batch.events[seen..]);
        }
    }

    /// Handles the start of a local replica at the log index `index`.
    ///
    /// If a shard that was already local starts again at a later index, it has installed a snapshot
    /// and skipped events. The function then reports a gap in the events to the sink.
    ///
    /// A shard that is split off a local parent is normally local from its first entry on, so no
    /// events are missed.
    ///
    /// The exception is a parent that is still catching up. This node may already have received the
    /// parent's events from another node, up to an index beyond the split. The new shard then gets
    /// no `Origin` here, and the [`RemoteEventPoller`] reports a gap for it.
    fn on_started(&self, group: GroupId, slots: Range<u16>, index: u64) {
        let served = (self.served)();
        let parent = served.iter().find(|(id, range)| *id != group && range.contains(&slots.start));
        let mut origins = self.feed.0.origins.write();
        let inherited = parent.and_then(|(parent, _)| origins.get(parent).copied());
        match (origins.get(&group).copied(), inherited) {
            (Some(Origin::Local { after }), _) if after < index => {
                self.sink.on_state_replaced(slots);
            }
            // This shard was split off a local parent at `index`, so make it local too. Do so only
            // if the parent's `after` is at most `index`. The two logs are independent after the
            // split, so a higher index in the parent's log says nothing about the new shard's log.
            (None, Some(Origin::Local { after })) if after <= index => {
                origins.insert(group, Origin::Local { after: index });
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
