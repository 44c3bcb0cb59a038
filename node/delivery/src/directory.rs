//! The directory of connections, which records the nodes on which each user is connected. It is the
//! specification's WebSocket manager. See `docs/decisions/0103-directory-of-connections.md`.
//!
//! Presence, push notifications and typing indicators all need to know where a user is connected.
//! Asking every node would make each of them more expensive as the cluster grows. Instead, a few
//! nodes keep track of each user's connections. They are the nodes that hold the user's shard, and
//! are called the user's *homes*.
//!
//! Suppose that Ben's shard is on nodes 1, 2 and 3, that Ben connects to node 7, and that Ann
//! watches him from node 9.
//!
//! 1. Node 7 *registers* Ben at nodes 1, 2 and 3.
//! 2. Node 9 has told one of them, say node 2, that it *watches* Ben. Node 2 now sends it the
//!    *change* that Ben is online.
//! 3. Ann types. Node 9 asks node 2 where Ben is, and sends the indicator to node 7 alone.
//! 4. Node 2 fails. Node 9 watches Ben at node 3 instead, which knows him already, so Ann sees no
//!    change. It does not matter which node leads the shard.
//!
//! Registrations, watches and changes travel over one *link* between each pair of nodes, and only
//! when they change. `state` has the rules of a link and does no I/O; this file sends its updates.
//!
//! The directory is in memory and may be wrong for a few seconds. It is therefore used only for
//! best-effort hints. Delivering messages and ending a session never depend on it.

mod protocol;
mod signals;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chat::UserId;
use cluster_config::ClusterConfig;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use futures::{FutureExt as _, join};
use parking_lot::Mutex;
use raft::NodeId;
use runtime::pool::AccountLocks;
use shard::meta::cluster_view::ClusterView;
use shard::routing::peers::{NOT_READY, PeerClient};
use shard::routing::rpc::RpcHandlers;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use transport::peer::{PeerError, code};

use crate::fanout::{PartialMessage, SessionRegistry, TypingEvent};
use crate::presence::RemotePresence;
use protocol::{Activity, Locate, Location, Update};
use signals::Signal;
use state::{DirectoryState, Placement};

/// How often the directory checks the placement of shards and the liveness of peers. Both are read
/// from memory.
const TICK: Duration = Duration::from_millis(100);
/// A link is closed once its updates have failed for this long.
///
/// The failure detector needs another 0.4 s to notice the failure in the first place. So the users
/// of a failed node count as connected for 4 s in total. The wait is this long because a node that
/// is silent may still have all its connections: its clients take 5 s to decide that it has failed.
const SILENCE_MAX: Duration = Duration::from_millis(3_600);
/// Timeout for one update, and the longest time that a new connection waits for its registration.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a lookup. The peer answers from memory, and a late answer would be useless.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// A user counts as offline if their homes have not answered within this time.
const PRESENCE_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause after a failed request.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// This node's part of the directory. Cheap to clone. It sends nothing to other nodes unless
/// [`Self::run`] is running.
#[derive(Clone)]
pub struct Directory(Arc<Shared>);

struct Shared {
    cluster: ClusterView,
    peers: PeerClient,
    sessions: SessionRegistry,
    state: Mutex<DirectoryState>,
    /// Notified when a peer has answered an update.
    answered: watch::Sender<()>,
    /// A lock for each user that keeps their typing indicators in order, so that "stopped typing"
    /// cannot overtake "started typing".
    typing_order: AccountLocks,
}

/// Registers the RPC handlers for the requests that need only this node's sessions.
pub fn register_session_requests(handlers: &RpcHandlers, sessions: &SessionRegistry) {
    signals::register_requests(handlers, sessions);
}

impl Directory {
    /// Creates the directory of a node whose client sessions are in `sessions`.
    pub fn new(cluster: ClusterView, peers: PeerClient, sessions: SessionRegistry) -> Self {
        let state = Mutex::new(DirectoryState::new(cluster.node()));
        let answered = watch::Sender::new(());
        let typing_order = AccountLocks::default();
        Self(Arc::new(Shared { cluster, peers, sessions, state, answered, typing_order }))
    }

    /// Makes this node a home of its shards' users, and registers the RPC handlers for other nodes'
    /// updates and lookups. The handover period, in which they register their users, begins now.
    pub fn join(&self, handlers: &RpcHandlers) {
        self.follow_cluster(&mut None);
        let this = self.clone();
        handlers.register(move |from, update: Update| {
            let this = this.clone();
            async move { this.0.state.lock().receive(from, &update) }
        });
        let this = self.clone();
        handlers.register(move |_from, request: Locate| {
            let this = this.clone();
            async move { this.0.state.lock().locate(&request.users) }
        });
    }

    /// Sends this node's registrations, watches and presence changes to the other nodes. Never
    /// returns.
    pub async fn run(self) {
        let register_sessions = async {
            loop {
                self.0.sessions.wait_for_activity_change().await;
                self.read_sessions();
            }
        };
        join!(register_sessions, self.run_links());
    }

    /// Starts or stops watching each of `users`. The flag is `true` to start and `false` to stop.
    ///
    /// After a watch is started, `next_changes` reports the user's presence as soon as one of the
    /// user's homes (the nodes that hold their shard) can be reached. It does so even if the user
    /// was already being watched.
    pub(crate) fn set_watched(&self, users: Vec<(UserId, bool)>) {
        let mut state = self.0.state.lock();
        users.into_iter().for_each(|(user, is_watched)| state.set_watched(user, is_watched));
    }

    /// Waits for presence changes of watched users, and returns whether each of those users is
    /// online. The same state may be reported more than once. Cancel-safe.
    pub(crate) async fn next_changes(&self) -> BTreeMap<UserId, bool> {
        let changed = self.0.state.lock().changed();
        loop {
            let changes = self.0.state.lock().take_changes();
            if !changes.is_empty() {
                return changes;
            }
            changed.notified().await;
        }
    }

    /// Registers the users whose sessions on this node have changed.
    fn read_sessions(&self) {
        // Take the state lock before reading the sessions. If two callers race, the one that reads
        // the sessions last then also updates the state last, so an older reading cannot overwrite
        // a newer one.
        let mut state = self.0.state.lock();
        let sessions = &self.0.sessions;
        for user in sessions.take_activity_changes() {
            let activity = if sessions.is_in_foreground(&user) {
                Some(Activity::Foreground)
            } else {
                sessions.is_online(&user).then_some(Activity::Background)
            };
            state.set_connected(user, activity);
        }
    }

    /// Updates the directory's state from the cluster.
    ///
    /// If the cluster config differs from `known`, the function first sets the new shard placement.
    /// It then passes the current time and the liveness of each peer to the state.
    fn follow_cluster(&self, known: &mut Option<Arc<ClusterConfig>>) {
        let config = self.0.cluster.config();
        let now = Instant::now();
        let mut state = self.0.state.lock();
        if known.as_ref().is_none_or(|known| !Arc::ptr_eq(known, &config)) {
            let shards = config.shards.iter();
            let homes = shards.map(|(id, it)| (it.slots.clone(), config.serving_replicas(*id)));
            let nodes = config.nodes.keys().copied().collect();
            state.set_placement(&Placement { nodes, homes: homes.collect() }, now);
            *known = Some(config);
        }
        state.tick(now, |node| self.0.peers.is_alive(node.0));
    }

    /// Runs one link to each node, this one included. Never returns.
    async fn run_links(&self) {
        let mut config = None;
        let mut running = BTreeSet::new();
        let mut links = FuturesUnordered::new();
        loop {
            self.follow_cluster(&mut config);
            let new_links = self.0.state.lock().links_except(&running);
            for (node, has_update) in new_links {
                running.insert(node);
                links.push(self.run_link(node, has_update).map(move |()| node));
            }
            tokio::select! {
                biased;
                Some(node) = links.next() => drop(running.remove(&node)),
                () = sleep(TICK) => {}
            }
        }
    }

    /// Sends updates to `node`, one at a time, until it is removed from the cluster.
    async fn run_link(&self, node: NodeId, has_update: Arc<Notify>) {
        let mut failing_since = None;
        while self.0.state.lock().has_link(node) {
            let failure = failing_since.take();
            let Some(update) = self.0.state.lock().next_update(node) else {
                has_update.notified().await;
                continue;
            };
            // A link starts a new generation when either node discards the state that it received.
            // Ignore a failure from an earlier generation, because it does not show whether the
            // peer is reachable now.
            let failure = failure.filter(|(generation, _)| *generation == update.generation);
            let since = failure.map_or_else(Instant::now, |(_, since)| since);
            let time_left = SILENCE_MAX.saturating_sub(since.elapsed());
            let response = if node == self.0.cluster.node() {
                Ok(self.0.state.lock().receive(node, &update))
            } else {
                self.0.peers.request(node, &*update, time_left.min(UPDATE_TIMEOUT)).await
            };
            match response {
                Ok(Some(generation)) => {
                    self.0.state.lock().handle_response(node, &update, generation);
                    self.0.answered.send_replace(());
                    tokio::task::coop::consume_budget().await;
                    continue;
                }
                // An overloaded peer still has its client connections, so this refusal does not
                // count towards closing the link. Closing it would make the peer's users count as
                // offline.
                //
                // Other refusals do count. For example, a peer that refuses because it is still
                // starting has no client connections.
                Err(PeerError::Refused(reason)) if reason == code::OVERLOADED => {}
                Err(PeerError::Refused(reason)) if reason == NOT_READY => self.close_link(node),
                _ if since.elapsed() + RETRY_INTERVAL >= SILENCE_MAX => self.close_link(node),
                _ => failing_since = Some((update.generation, since)),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn close_link(&self, node: NodeId) {
        if self.0.state.lock().close(node) {
            tracing::info!(%node, "a node does not answer, so its users now count as offline");
        }
    }

    /// Asks the home `node` where `users` are connected. Returns `None` if it does not answer.
    async fn locate(&self, node: NodeId, users: &[UserId]) -> Option<Vec<Option<Location>>> {
        if node == self.0.cluster.node() {
            return Some(self.0.state.lock().locate(users));
        }
        let request = Locate { users: users.to_vec() };
        self.0.peers.request(node, &request, LOOKUP_TIMEOUT).await.ok()
    }

    /// Returns whether `user` has a session on another node.
    ///
    /// Asks the user's homes until one of them knows of such a session, or a majority of them know
    /// of none.
    ///
    /// A majority is enough. A new connection starts to fetch its missed messages only after a
    /// majority of the homes have registered it, and any two majorities overlap. So this lookup
    /// finds the connection, unless the registration timed out or could reach only a minority of
    /// the homes.
    async fn is_online_elsewhere(&self, user: &UserId, foreground_only: bool) -> bool {
        let counts = |(node, activity): &(NodeId, Activity)| {
            *node != self.0.cluster.node()
                && (!foreground_only || *activity == Activity::Foreground)
        };
        loop {
            let (homes, majority) = self.0.state.lock().homes_to_ask(user);
            let mut needed = majority.min(homes.len());
            let lookups =
                homes.into_iter().map(|node| self.locate(node, std::slice::from_ref(user)));
            let mut lookups: FuturesUnordered<_> = lookups.collect();
            while needed > 0
                && let Some(answer) = lookups.next().await
            {
                match answer.and_then(|mut locations| locations.pop()?) {
                    Some(location) if location.iter().any(counts) => return true,
                    Some(_) => needed -= 1,
                    None => {}
                }
            }
            if needed == 0 {
                return false;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns each other node on which any of `recipients` is connected, together with the
    /// recipients who are connected there.
    async fn nodes_of(&self, recipients: Vec<UserId>) -> BTreeMap<NodeId, Vec<UserId>> {
        let by_home = self.0.state.lock().group_by_home(&recipients);
        let lookups = by_home.iter().map(|(home, users)| self.locate(*home, users));
        let answers = futures::future::join_all(Vec::from_iter(lookups)).await;
        let mut by_node: BTreeMap<NodeId, Vec<UserId>> = BTreeMap::new();
        for (users, locations) in by_home.into_values().zip(answers) {
            for (user, location) in users.into_iter().zip(locations.unwrap_or_default()) {
                for (node, _) in location.unwrap_or_default() {
                    by_node.entry(node).or_default().push(user.clone());
                }
            }
        }
        by_node.retain(|node, _| *node != self.0.cluster.node() && self.0.peers.is_alive(node.0));
        by_node
    }
}

impl RemotePresence for Directory {
    fn register(&self, user: &UserId) -> BoxFuture<'static, ()> {
        let this = self.clone();
        let user = user.clone();
        Box::pin(async move {
            this.read_sessions();
            let mut answered = this.0.answered.subscribe();
            let registered = answered.wait_for(|()| this.0.state.lock().is_registered(&user));
            // If no majority confirms the registration in time, the connection proceeds anyway and
            // is registered later.
            let _ = timeout(UPDATE_TIMEOUT, registered).await;
        })
    }

    fn any_online(&self, user: &UserId, foreground_only: bool) -> BoxFuture<'static, bool> {
        let this = self.clone();
        let user = user.clone();
        Box::pin(async move {
            let query = this.is_online_elsewhere(&user, foreground_only);
            timeout(PRESENCE_TIMEOUT, query).await.unwrap_or(false)
        })
    }

    fn send_typing(&self, typing: &TypingEvent, recipients: &[UserId]) -> BoxFuture<'static, ()> {
        let this = self.clone();
        let typing = typing.clone();
        let recipients = recipients.to_vec();
        Box::pin(async move {
            // Wait for the lock that keeps this user's typing indicators in order. The user's
            // previous indicator holds that lock while it asks the recipients' homes where they are
            // connected, and a home may be slow to answer. So that indicators do not queue up, drop
            // the new one after a timeout.
            let turn = timeout(LOOKUP_TIMEOUT, this.0.typing_order.lock(&typing.user)).await;
            let Ok(turn) = turn else { return };
            let nodes = this.nodes_of(recipients).await;
            let mut posts = Box::pin(signals::post(&this.0.peers, Signal::Typing(typing), nodes));
            // Polling the future once queues its requests, and that fixes their order. The lock can
            // be released after that, so the user's next indicator need not wait for the responses.
            let is_done = futures::poll!(&mut posts).is_ready();
            drop(turn);
            if !is_done {
                posts.await;
            }
        })
    }

    fn send_partial(
        &self,
        partial: &PartialMessage,
        recipients: &[UserId],
    ) -> BoxFuture<'static, ()> {
        let this = self.clone();
        let signal = Signal::Partial(partial.clone());
        let recipients = recipients.to_vec();
        Box::pin(async move {
            let nodes = this.nodes_of(recipients).await;
            signals::post(&this.0.peers, signal, nodes).await;
        })
    }
}
