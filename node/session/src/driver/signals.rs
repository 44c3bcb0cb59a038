//! Futures for the rare node-wide signals that a connection waits for.
//!
//! The driver keeps them among its background futures, which are polled only when they are woken.
//! If they were branches of the driver's `select!`, their wakers would be registered again for
//! every frame.

use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt as _};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::super::NodeAddresses;
use super::super::drain_timer::DrainWindow;
use super::super::move_requests::MoveRequests;
use super::Completion;

/// Completes when the node stops.
pub(super) fn stop(stop: CancellationToken) -> BoxFuture<'static, Completion> {
    stop.cancelled_owned().map(|()| Completion::Stop).boxed()
}

/// Completes when a drain of this node is started or cancelled.
pub(super) fn drain_changed(mut drain: DrainWindow) -> BoxFuture<'static, Completion> {
    async move {
        changed(&mut drain).await;
        Completion::DrainChanged(drain)
    }
    .boxed()
}

/// Completes when it is this connection's turn to move to a node with fewer connections.
pub(super) fn move_requested(moves: Arc<MoveRequests>) -> BoxFuture<'static, Completion> {
    async move { Completion::MoveRequested(moves.wait().await) }.boxed()
}

/// Completes when the other nodes' addresses change.
pub(super) fn nodes_changed(mut addresses: NodeAddresses) -> BoxFuture<'static, Completion> {
    async move {
        changed(&mut addresses).await;
        Completion::NodesChanged(addresses)
    }
    .boxed()
}

async fn changed<T>(watched: &mut watch::Receiver<T>) {
    if watched.changed().await.is_err() {
        // The sender was dropped, so the value never changes again.
        std::future::pending::<()>().await;
    }
}
