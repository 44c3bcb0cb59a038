//! The `RouterBackend` implementation of the fake cluster: applies commands synchronously and
//! injects scripted faults.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use chat::{CommitInfo, ConversationId, Outcome};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::FakeCluster;
use crate::routing::router::{OutcomeFuture, RouteError, RouterBackend};

const UNAVAILABLE: RouteError = RouteError::Unavailable { retry_after: Duration::from_millis(200) };

/// A fault that affects one submitted command.
#[derive(Debug)]
pub enum InjectedFault {
    /// No fault is injected into this command. Use it to make the next fault in the queue hit a
    /// later command.
    Skip,
    /// The command is refused, because the shard's proposal queue is full.
    QueueFull,
    /// The command is applied, but its response is lost.
    ResponseLost,
    /// The submitted command's response is lost. The command in this variant is then applied before
    /// the submitted one is retried.
    CommandBeforeRetry(ConversationId, Box<chat::Command>),
    /// The command in this variant commits just before the submitted command. This node applies
    /// neither of them until the next linearizable read.
    AppliedLate(ConversationId, Box<chat::Command>),
}

impl RouterBackend for FakeCluster {
    fn submit(&self, _slot: u16, command: Bytes) -> OutcomeFuture {
        *self.command_count.lock() += 1;
        let fault = self.faults.lock().pop_front();
        let result = match fault {
            _ if self.partitioned.load(Ordering::Relaxed) => Err(UNAVAILABLE),
            None | Some(InjectedFault::Skip) => Ok(self.apply_encoded(&command)),
            Some(InjectedFault::QueueFull) => {
                Err(RouteError::Overloaded { retry_after: Duration::from_millis(20) })
            }
            Some(InjectedFault::AppliedLate(id, other)) => {
                let other = proto::encode_conversation_command(id, &other);
                self.unapplied.lock().extend([other, command]);
                Ok(Outcome::Accepted(CommitInfo::default()))
            }
            Some(fault) => {
                self.apply_encoded(&command);
                if let InjectedFault::CommandBeforeRetry(id, other) = fault {
                    self.apply(id, &other);
                }
                Err(RouteError::Unknown)
            }
        };
        async move { result }.boxed()
    }

    fn read_barrier(&self, _slot: u16) -> BoxFuture<'static, Result<(), RouteError>> {
        let result = if self.partitioned.load(Ordering::Relaxed) {
            Err(UNAVAILABLE)
        } else {
            let unapplied = std::mem::take(&mut *self.unapplied.lock());
            for command in unapplied {
                self.apply_encoded(&command);
            }
            *self.barrier_at.lock() = Instant::now();
            Ok(())
        };
        async move { result }.boxed()
    }

    fn fresh_at(&self, _slot: u16) -> Option<Instant> {
        Some(*self.barrier_at.lock())
    }
}

/// A route on which every request fails, for tests that do not exercise the outbox.
pub(crate) struct StoppedRoute;

impl RouterBackend for StoppedRoute {
    fn submit(&self, _slot: u16, _command: Bytes) -> OutcomeFuture {
        Box::pin(async { Err(RouteError::Stopped) })
    }

    fn read_barrier(&self, _slot: u16) -> BoxFuture<'static, Result<(), RouteError>> {
        Box::pin(async { Err(RouteError::Stopped) })
    }
}
