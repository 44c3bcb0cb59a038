//! The future of a proposal in flight.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use chat::Outcome;
use shard::routing::router::{OutcomeFuture, RouteError, Router};
use tokio::time::Instant;

use super::super::protocol::Ticket;
use crate::send::catch_up_for_duplicate;

/// A proposal in flight. Resolves to its ticket, its outcome and the time since its submission.
pub(super) struct PendingProposal {
    pub(super) ticket: Ticket,
    pub(super) slot: u16,
    pub(super) submitted_at: Instant,
    pub(super) routed: OutcomeFuture,
    /// Set only for JSON clients. If a JSON client sends a duplicate message, the response must
    /// include the message's current status. This router is then used to let this node catch up
    /// before it responds.
    pub(super) router: Option<Router>,
    pub(super) is_receipt: bool,
}

impl Future for PendingProposal {
    type Output = (Ticket, Result<Outcome, RouteError>, Duration);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(self.routed.as_mut().poll(context));
        let duplicate = matches!(result, Ok(Outcome::Duplicate(_)));
        match self.router.take() {
            Some(router) if duplicate => {
                let slot = self.slot;
                self.routed =
                    Box::pin(
                        async move { catch_up_for_duplicate(&router, slot).await.and(result) },
                    );
                self.poll(context)
            }
            _ => Poll::Ready((self.ticket, result, self.submitted_at.elapsed())),
        }
    }
}
