//! Charges the proposer of a command for the cost of applying it, as reported by the leader.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use raft::ProposeError;
use runtime::cost::Budget;
use tokio::runtime::Handle;

pub(super) type ProposeFuture = BoxFuture<'static, Result<Bytes, ProposeError>>;

/// Charges `budget` for applying the command when `response` arrives, even if the returned future
/// has been dropped. Otherwise a client could avoid the charge by disconnecting.
pub(super) fn charge(budget: Arc<Budget>, response: ProposeFuture) -> ProposeFuture {
    let charged = response.inspect_ok(move |bytes| budget.charge_cpu(proto::decode_cost(bytes)));
    Box::pin(DetachOnDrop(Some(charged)))
}

/// Wraps a future. If the wrapper is dropped before the future has finished, it spawns a task that
/// runs the future to completion. The timeout of the proposal limits how long that task lives.
struct DetachOnDrop<F: Future<Output: Send> + Send + 'static>(Option<F>);

impl<F: Future<Output: Send> + Send + Unpin> Future for DetachOnDrop<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let output = ready!(self.0.as_mut().expect("it has not completed").poll_unpin(context));
        self.0 = None;
        Poll::Ready(output)
    }
}

impl<F: Future<Output: Send> + Send + 'static> Drop for DetachOnDrop<F> {
    fn drop(&mut self) {
        if let Some(unfinished) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(unfinished);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chat::{Outcome, Refusal};
    use runtime::cost::{Budgets, Payer};

    use super::*;

    #[tokio::test]
    async fn proposer_pays_once_whether_or_not_it_waits() {
        let budget = Budgets::new(&Default::default()).of(&Payer::Address(None));
        let cost = Duration::from_millis(3);
        let bytes = proto::encode_outcome_with_cost(&Outcome::Refused(Refusal::NotAllowed), cost);
        let propose = || charge(Arc::clone(&budget), futures::future::ok(bytes.clone()).boxed());
        propose().await.expect("answered");
        drop(propose());
        tokio::task::yield_now().await;
        assert_eq!(budget.cpu_used(), 2 * cost);
    }
}
