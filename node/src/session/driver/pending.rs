//! The future of a proposal in flight.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use chat::Outcome;
use tokio::time::timeout;

use super::super::protocol::Ticket;
use crate::shard::router::{OutcomeFuture, RouteError, Router};

/// How long the response to a duplicate waits for the local replica to catch up.
const DUPLICATE_CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// A proposal in flight. Resolves to its ticket and outcome.
pub(super) struct PendingProposal {
    pub(super) ticket: Ticket,
    pub(super) slot: u16,
    pub(super) routed: OutcomeFuture,
    /// Set if the response to a duplicate includes the message's current status. The local replica
    /// then has to catch up first: a client that saw the message as read on another node must not
    /// see it as unread here.
    pub(super) router: Option<Router>,
}

impl Future for PendingProposal {
    type Output = (Ticket, Result<Outcome, RouteError>);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(self.routed.as_mut().poll(context));
        let duplicate = matches!(result, Ok(Outcome::Duplicate(_)));
        match self.router.take() {
            Some(router) if duplicate => {
                let slot = self.slot;
                self.routed = Box::pin(async move {
                    match timeout(DUPLICATE_CATCH_UP_TIMEOUT, router.linearize(slot)).await {
                        Ok(Ok(())) => result,
                        // The message is stored, but this node may know an older status than the
                        // client does.
                        Ok(Err(_)) | Err(_) => Err(RouteError::Unknown),
                    }
                });
                self.poll(context)
            }
            _ => Poll::Ready((self.ticket, result)),
        }
    }
}
