//! Replaces the directory of connections while the cluster is below feature level 3, when nodes of
//! version 0.2 may still be running.
//!
//! Presence queries and signals (typing indicators and partial messages) go to every node. Delete
//! this module once an upgrade from 0.2 is no longer supported.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use chat::UserId;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use raft::NodeId;
use serde::{Deserialize, Serialize};
use shard::routing::rpc::{PeerRequest, RpcHandlers};
use tokio::time::sleep;

use super::{Directory, UPDATE_TIMEOUT};
use crate::fanout::SessionRegistry;

/// The pause between two rounds of queries for the watched users.
const ROUND_INTERVAL: Duration = Duration::from_millis(400);
/// Maximum number of users in one query. A query of this size is about 60 KiB.
const QUERY_USERS_MAX: usize = 1024;

/// Asks a node which of `users` are connected to it. The response has an entry for each, in order.
#[derive(Serialize, Deserialize)]
struct PresenceRequest {
    users: Arc<[UserId]>,
    /// If set, background connections do not count as connected.
    foreground_only: bool,
}

impl PeerRequest for PresenceRequest {
    const NAME: &'static str = "presence";
    type Response = Vec<bool>;
}

pub(super) fn register_requests(handlers: &RpcHandlers, sessions: &SessionRegistry) {
    let sessions = sessions.clone();
    handlers.register(move |_from, request: PresenceRequest| {
        let is_online = |user: &UserId| {
            if request.foreground_only {
                sessions.is_in_foreground(user)
            } else {
                sessions.is_online(user)
            }
        };
        ready(request.users.iter().map(is_online).collect::<Vec<_>>())
    });
}

fn reachable_nodes(directory: &Directory) -> Vec<NodeId> {
    let mut nodes = directory.0.cluster.other_nodes();
    nodes.retain(|node| directory.0.peers.is_alive(node.0));
    nodes
}

/// Sends `request` to `node` and returns its answer. Returns an empty list if the node does not
/// answer in time.
async fn ask(directory: &Directory, node: NodeId, request: &PresenceRequest) -> Vec<bool> {
    directory.0.peers.request(node, request, UPDATE_TIMEOUT).await.unwrap_or_default()
}

/// Returns whether any other node has a session of `user`.
pub(super) async fn any_online(
    directory: &Directory,
    user: &UserId,
    foreground_only: bool,
) -> bool {
    let request = PresenceRequest { users: Arc::new([user.clone()]), foreground_only };
    let queries = reachable_nodes(directory).into_iter().map(|node| ask(directory, node, &request));
    let queries: FuturesUnordered<_> = queries.collect();
    queries.any(|online| ready(online.contains(&true))).await
}

/// Returns every other node with the full list of `recipients`, because any recipient may be
/// connected to any node.
pub(super) fn all_nodes(
    directory: &Directory,
    recipients: &[UserId],
) -> BTreeMap<NodeId, Vec<UserId>> {
    reachable_nodes(directory).into_iter().map(|node| (node, recipients.to_vec())).collect()
}

/// Periodically asks the other nodes which watched users are online, and reports the result. Never
/// returns.
pub(super) async fn poll_watched_users(directory: &Directory) {
    loop {
        let watched = directory.0.state.lock().watched_users();
        for users in watched.chunks(QUERY_USERS_MAX) {
            let request = PresenceRequest { users: users.into(), foreground_only: false };
            let nodes = reachable_nodes(directory).into_iter();
            let queries = Vec::from_iter(nodes.map(|node| ask(directory, node, &request)));
            let mut online = BTreeSet::new();
            for answer in join_all(queries).await {
                online
                    .extend(users.iter().zip(answer).filter_map(|(it, is_on)| is_on.then_some(it)));
            }
            let mut state = directory.0.state.lock();
            for user in users {
                let is_online = online.contains(user) || directory.0.sessions.is_online(user);
                state.report(user.clone(), is_online);
            }
        }
        sleep(ROUND_INTERVAL).await;
    }
}
