//! Sends signals, which are typing indicators and partial messages, to the sessions of another
//! node.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use chat::UserId;
use futures::future::join_all;
use raft::NodeId;
use serde::{Deserialize, Serialize};
use shard::routing::peers::PeerClient;
use shard::routing::rpc::{PeerRequest, RpcHandlers};

use super::LOOKUP_TIMEOUT;
use crate::fanout::{Hint, PartialMessage, SessionRegistry, TypingEvent};

/// A request that asks a node to pass a signal to the sessions that `recipients` have on that node.
#[derive(Serialize, Deserialize)]
struct PostSignal {
    signal: Signal,
    recipients: Vec<UserId>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Signal {
    Typing(TypingEvent),
    Partial(PartialMessage),
}

impl PeerRequest for PostSignal {
    const NAME: &'static str = "post_signal";
    type Response = ();
}

pub(super) fn register_requests(handlers: &RpcHandlers, sessions: &SessionRegistry) {
    let sessions = sessions.clone();
    handlers.register(move |_from, request: PostSignal| {
        let hint = match request.signal {
            Signal::Typing(typing) => Hint::Typing(Arc::new(typing)),
            Signal::Partial(partial) => Hint::Partial(Arc::new(partial)),
        };
        // Post the hint now instead of inside the returned future, so that signals reach the
        // sessions in the order in which their requests arrived.
        sessions.post_each(&request.recipients, &hint);
        ready(())
    });
}

/// Sends `signal` to each node in `nodes`, addressed to the recipients that are listed for that
/// node. A failed request is not retried.
pub(super) async fn post(peers: &PeerClient, signal: Signal, nodes: BTreeMap<NodeId, Vec<UserId>>) {
    let mut posts = Vec::new();
    for (node, recipients) in nodes {
        let request = PostSignal { signal: signal.clone(), recipients };
        posts.push(async move { peers.request(node, &request, LOOKUP_TIMEOUT).await });
    }
    join_all(posts).await;
}
