//! Polls the nodes and records each group's leader and term as reported by a majority.
//!
//! The HTML report shows the leaders and terms on its timeline, and a checker verifies that they
//! never go backwards. That check relies on any two majorities overlapping, which is guaranteed
//! only if both are taken from the same set of nodes. Nodes that join later are therefore not
//! polled.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use checkers::{OpTransport, OpValue};

use crate::cluster::{ClusterProbe, sleep};
use crate::recorder::HistoryRecorder;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The polling thread. Dropping it stops the thread.
#[derive(Debug)]
pub(super) struct LeaderMonitor {
    done: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl LeaderMonitor {
    #[expect(
        clippy::disallowed_methods,
        reason = "the monitor polls while this thread injects faults"
    )]
    pub(super) fn start(probe: ClusterProbe, recorder: Arc<HistoryRecorder>) -> Self {
        let done = Arc::new(AtomicBool::new(false));
        let thread_done = Arc::clone(&done);
        let thread = std::thread::spawn(move || {
            let mut known: BTreeMap<u32, (u8, u64)> = BTreeMap::new();
            while !thread_done.load(Ordering::Relaxed) {
                for (shard, (node, term)) in probe.majority_leaders() {
                    if known.insert(shard, (node, term)) != Some((node, term)) {
                        recorder.record_observation(
                            node,
                            OpTransport::None,
                            OpValue::Leader { shard, node, term },
                        );
                    }
                }
                sleep(POLL_INTERVAL);
            }
        });
        Self { done, thread: Some(thread) }
    }

    pub(super) fn stop(mut self) {
        self.stop_and_join();
    }

    fn stop_and_join(&mut self) {
        self.done.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, what it recorded is still usable.
            let _ = thread.join();
        }
    }
}

impl Drop for LeaderMonitor {
    fn drop(&mut self) {
        self.stop_and_join();
    }
}
