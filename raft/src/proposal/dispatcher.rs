//! Decides when the groups of one thread propose their next entries
//! (`docs/decisions/0008-batching-under-load.md`).
//!
//! A consensus round costs about the same no matter how many commands it carries. The dispatcher
//! therefore first lets the thread's other ready tasks run, since they may submit more commands. It
//! then proposes for all groups back to back, so that their entries share network frames and
//! fsyncs.
//!
//! On an idle thread, this wait lasts one turn of the runtime (one yield to the scheduler). A timer
//! is used only for an entry that is deferred, or that is proposed while another is in flight.

use std::{sync::Arc, time::Duration};

use tokio::{runtime::Handle, sync::mpsc, time::Instant};

use super::queue::{ProposalQueue, ScheduleFn};

/// If a turn of the runtime takes less than this, the thread counts as idle.
const IDLE_TURN: Duration = Duration::from_micros(30);
/// The maximum number of runtime turns that a ready entry waits on a thread that is never idle.
const TURNS_MAX: usize = 8;

/// Proposes the entries of one thread's groups.
pub(crate) struct Dispatcher(mpsc::UnboundedSender<Arc<ProposalQueue>>);

impl Dispatcher {
    /// Spawns the dispatching task on `runtime`.
    ///
    /// The task receives the proposal queues that have work over an unbounded channel. The number
    /// of groups still limits the channel's length, because a queue is not sent for every command.
    /// It is sent only for its first command, and for a command that ends a deferral.
    pub(crate) fn start(runtime: &Handle) -> Self {
        let (sender, mut receiver) = mpsc::unbounded_channel::<Arc<ProposalQueue>>();
        let reminders = sender.downgrade();
        runtime.spawn(async move {
            while let Some(first) = receiver.recv().await {
                yield_until_idle().await;
                let others = std::iter::from_fn(|| receiver.try_recv().ok());
                let ready: Vec<_> = std::iter::once(first).chain(others).collect();
                for queue in ready {
                    if let Some(due) = queue.dispatch() {
                        tokio::spawn(remind(due, queue, reminders.clone()));
                    }
                }
            }
        });
        Self(sender)
    }

    /// Returns the function with which a queue reports that it has an entry to propose.
    pub(crate) fn schedule_fn(&self) -> ScheduleFn {
        let sender = self.0.clone();
        // Sending fails only if the runtime has shut down.
        Box::new(move |queue| drop(sender.send(queue)))
    }
}

/// Schedules `queue` again at `due`.
async fn remind(
    due: Instant,
    queue: Arc<ProposalQueue>,
    dispatcher: mpsc::WeakUnboundedSender<Arc<ProposalQueue>>,
) {
    tokio::time::sleep_until(due).await;
    if let Some(dispatcher) = dispatcher.upgrade() {
        // Sending fails only if the runtime has shut down.
        let _ = dispatcher.send(queue);
    }
}

/// Lets the other tasks of this thread run until they have nothing left to do, for at most
/// [`TURNS_MAX`] turns.
async fn yield_until_idle() {
    for _ in 0..TURNS_MAX {
        let started = Instant::now();
        tokio::task::yield_now().await;
        if started.elapsed() < IDLE_TURN {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    /// Returns the number of turns that [`yield_until_idle`] takes if the thread is busy during the
    /// first `busy_turns` turns.
    async fn count_turns(busy_turns: usize) -> usize {
        let mut waiting = pin!(yield_until_idle());
        let mut turns = 0;
        while futures::poll!(&mut waiting).is_pending() {
            if turns < busy_turns {
                tokio::time::advance(IDLE_TURN).await;
            }
            turns += 1;
        }
        turns
    }

    #[tokio::test(start_paused = true)]
    async fn entries_wait_only_while_the_thread_is_busy() {
        assert_eq!(count_turns(0).await, 1);
        assert_eq!(count_turns(3).await, 4);
        assert_eq!(count_turns(usize::MAX).await, TURNS_MAX);
    }
}
