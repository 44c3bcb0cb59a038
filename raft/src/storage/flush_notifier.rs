//! Delivers log flush notifications in batches to the openraft instances of one thread.
//!
//! One journal fsync covers many groups and completes on the journal's thread. Suppose that the
//! journal's thread woke each group separately. A group would then send its response before the
//! next group was notified. Each response would need its own network frame, and so would the peers'
//! follow-up messages.
//!
//! Instead, one task on the groups' thread receives all notifications and delivers them back to
//! back.

use std::io;

use openraft::storage::IOFlushed;
use tokio::{runtime::Handle, sync::mpsc};

use crate::type_config::TypeConfig;

/// Maximum notifications delivered before other tasks on the thread may run.
const BATCH_SIZE_MAX: usize = 256;

/// openraft's callback for an append, with the result of the write.
type FlushNotification = (IOFlushed<TypeConfig>, Result<(), io::Error>);

/// Sends flush notifications to the groups of one thread. Cheap to clone. The default value runs
/// each callback immediately on the calling thread.
#[derive(Clone, Default)]
pub(crate) struct FlushNotifier(Option<mpsc::UnboundedSender<FlushNotification>>);

impl FlushNotifier {
    /// Spawns the delivery task on `runtime`. The channel is unbounded, but never holds more
    /// notifications than there are pending journal writes.
    pub(crate) fn start(runtime: &Handle) -> Self {
        let (sender, mut receiver) = mpsc::unbounded_channel::<FlushNotification>();
        runtime.spawn(async move {
            let mut batch = Vec::new();
            while receiver.recv_many(&mut batch, BATCH_SIZE_MAX).await > 0 {
                batch.drain(..).for_each(|(callback, result)| callback.io_completed(result));
            }
        });
        Self(Some(sender))
    }

    /// Reports that appended entries are durable, or that writing them failed.
    pub(crate) fn notify(&self, callback: IOFlushed<TypeConfig>, result: Result<(), io::Error>) {
        let notification = (callback, result);
        let undelivered = match &self.0 {
            // Sending fails only if the runtime has shut down.
            Some(sender) => sender.send(notification).err().map(|error| error.0),
            None => Some(notification),
        };
        if let Some((callback, result)) = undelivered {
            callback.io_completed(result);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use openraft::type_config::TypeConfigExt as _;

    use super::*;

    #[tokio::test]
    async fn all_callbacks_of_a_batch_run_before_follow_up_tasks() {
        let notifier = FlushNotifier::start(&Handle::current());
        let (events_tx, mut events_rx) = mpsc::unbounded_channel();
        let callbacks = ["one", "another"].map(|name| {
            let (callback, flushed) = TypeConfig::oneshot::<Result<(), io::Error>>();
            let events_tx = events_tx.clone();
            tokio::spawn(async move {
                flushed.await.expect("the callback runs").expect("durable");
                events_tx.send(name).expect("the receiver is alive");
                tokio::spawn(async move { events_tx.send("what follows") });
            });
            IOFlushed::<TypeConfig>::signal(callback)
        });
        drop(events_tx);
        tokio::task::yield_now().await;
        // Like the journal, notify from another thread while this one is busy.
        std::thread::scope(|threads| {
            threads.spawn(|| {
                callbacks.into_iter().for_each(|callback| notifier.notify(callback, Ok(())))
            });
        });
        let mut all = Vec::new();
        while let Some(event) = events_rx.recv().await {
            all.push(event);
        }
        assert_eq!(all, ["one", "another", "what follows", "what follows"]);
    }

    #[test]
    fn callback_runs_after_the_runtime_has_shut_down() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let notifier = FlushNotifier::start(runtime.handle());
        drop(runtime);
        let (callback, flushed) = TypeConfig::oneshot::<Result<(), io::Error>>();
        notifier.notify(IOFlushed::<TypeConfig>::signal(callback), Ok(()));
        assert!(matches!(flushed.now_or_never(), Some(Ok(Ok(())))));
    }
}
