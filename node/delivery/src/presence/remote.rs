//! The requests that concern another node's sessions: presence queries, typing indicators and
//! partial messages.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use chat::UserId;
use futures::future::{BoxFuture, join_all};
use futures::stream::{FuturesUnordered, StreamExt as _};
use raft::NodeId;
use serde::{Deserialize, Serialize};
use shard::meta::cluster_view::ClusterView;
use shard::routing::peers::PeerClient;
use shard::routing::rpc::{PeerRequest, RpcHandlers};
use transport::peer::{PeerError, code};

use super::RemotePresence;
use crate::fanout::{Hint, PartialMessage, SessionRegistry, TypingEvent};

/// How long the users of an unresponsive peer may still count as online. Its clients need five
/// seconds to detect a failure, so a shorter delay says nothing about their connections.
pub(super) const PRESENCE_GRACE: Duration = Duration::from_secs(4);
/// Timeout for the query of a watch round. It is short because a round waits for every peer, and
/// the previous response stays valid for [`PRESENCE_GRACE`].
const PRESENCE_BATCH_TIMEOUT: Duration = Duration::from_secs(1);
const PRESENCE_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for passing on a signal, which a peer handles in memory.
const SIGNAL_TIMEOUT: Duration = Duration::from_millis(500);

/// Asks a node which of `users` are connected to it. The response has an entry for each, in order.
#[derive(Serialize, Deserialize)]
struct PresenceRequest {
    users: Arc<[UserId]>,
    /// Connections in the background do not count.
    foreground_only: bool,
}

impl PeerRequest for PresenceRequest {
    const NAME: &'static str = "presence";
    type Response = Vec<bool>;
}

/// Passes a signal to those of `recipients` who are connected to a node.
#[derive(Serialize, Deserialize)]
struct PostSignal {
    signal: Signal,
    recipients: Vec<UserId>,
}

#[derive(Serialize, Deserialize)]
enum Signal {
    Typing(TypingEvent),
    Partial(PartialMessage),
}

impl PeerRequest for PostSignal {
    const NAME: &'static str = "post_signal";
    type Response = ();
}

/// Answers other nodes' requests about `sessions` from now on.
pub fn register_requests(handlers: &RpcHandlers, sessions: &SessionRegistry) {
    let registry = sessions.clone();
    handlers.register(move |_from, request: PresenceRequest| {
        let is_online = |user: &UserId| match request.foreground_only {
            true => registry.is_in_foreground(user),
            false => registry.is_online(user),
        };
        ready(request.users.iter().map(is_online).collect::<Vec<_>>())
    });
    let registry = sessions.clone();
    handlers.register(move |_from, request: PostSignal| {
        let hint = match request.signal {
            Signal::Typing(typing) => Hint::Typing(Arc::new(typing)),
            Signal::Partial(partial) => Hint::Partial(Arc::new(partial)),
        };
        // Posting outside the future preserves the order of arrival.
        registry.post_each(&request.recipients, &hint);
        ready(())
    });
}

/// Implements [`RemotePresence`] with requests to the other nodes.
pub struct PeerPresence {
    /// Sends requests to other nodes.
    pub peers: PeerClient,
    /// The cluster's settings, placement and leaders.
    pub cluster: ClusterView,
}

impl PeerPresence {
    /// Sends `signal` to `nodes`, best effort.
    fn post(
        &self,
        nodes: Vec<NodeId>,
        signal: Signal,
        recipients: &[UserId],
    ) -> BoxFuture<'static, ()> {
        let peers = self.peers.clone();
        let request = PostSignal { signal, recipients: recipients.to_vec() };
        Box::pin(async move {
            join_all(nodes.into_iter().map(|node| peers.request(node, &request, SIGNAL_TIMEOUT)))
                .await;
        })
    }
}

impl RemotePresence for PeerPresence {
    fn broadcast_typing(
        &self,
        typing: &TypingEvent,
        recipients: &[UserId],
    ) -> BoxFuture<'static, ()> {
        self.post(self.cluster.other_nodes(), Signal::Typing(typing.clone()), recipients)
    }

    fn broadcast_partial(
        &self,
        partial: &PartialMessage,
        recipients: &[UserId],
    ) -> BoxFuture<'static, ()> {
        let mut nodes = self.cluster.other_nodes();
        nodes.retain(|node| self.peers.is_alive(node.0));
        self.post(nodes, Signal::Partial(partial.clone()), recipients)
    }

    fn online_by_node(
        &self,
        users: Arc<[UserId]>,
    ) -> BoxFuture<'static, Vec<(u64, Option<Vec<bool>>)>> {
        let peers = self.peers.clone();
        let others = self.cluster.other_nodes();
        let request = PresenceRequest { users, foreground_only: false };
        Box::pin(async move {
            let queries = others.into_iter().map(async |node| {
                let online = peers.request(node, &request, PRESENCE_BATCH_TIMEOUT).await.ok();
                (node.0, online.filter(|online| online.len() == request.users.len()))
            });
            join_all(queries).await
        })
    }

    fn any_online(&self, user: &UserId, foreground_only: bool) -> BoxFuture<'static, bool> {
        let peers = self.peers.clone();
        let others = self.cluster.other_nodes();
        let request = PresenceRequest { users: Arc::new([user.clone()]), foreground_only };
        Box::pin(async move {
            let queries = others.into_iter().map(|node| is_online_at(&peers, node, &request));
            queries.collect::<FuturesUnordered<_>>().any(ready).await
        })
    }
}

/// Asks `node` whether a user of `request` is connected to it.
///
/// A slow or briefly disconnected peer still serves its clients, so the query is retried. The
/// result is `false` once the peer has been silent for [`PRESENCE_GRACE`], or has not answered
/// within that time.
async fn is_online_at(peers: &PeerClient, node: NodeId, request: &PresenceRequest) -> bool {
    let query = async {
        loop {
            match peers.request(node, request, PRESENCE_GRACE).await {
                Ok(online) => return online.contains(&true),
                // A retry would get the same response.
                Err(PeerError::Refused(reason)) if reason != code::OVERLOADED => return false,
                Err(_) => {}
            }
            if peers.idle_time(node.0).is_none_or(|idle_time| idle_time >= PRESENCE_GRACE) {
                return false;
            }
            tokio::time::sleep(PRESENCE_RETRY_INTERVAL).await;
        }
    };
    tokio::time::timeout(PRESENCE_GRACE, query).await.unwrap_or(false)
}
