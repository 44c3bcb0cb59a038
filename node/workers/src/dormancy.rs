//! Makes the idle entries of crowded conversation lists dormant (`docs/design/inbox.md`).
//!
//! A request must look up the conversation of every *live* entry in a list. A list is *crowded* if
//! it has so many live entries that this is expensive. A *dormant* entry stores a summary of its
//! conversation, and needs no lookup.
//!
//! Each replica collects the crowded lists that are due for processing
//! (`shard::read::conversation_lists::CrowdedLists`), and this worker processes them. It keeps no
//! state, and need not run on a leader: if it stops, some entries just stay live.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chat::UserId;
use futures::FutureExt as _;
use futures::future::join;
use futures::stream::{self, StreamExt as _};
use parking_lot::Mutex;
use runtime::clock::Clock;
use shard::meta::cluster_view::ClusterView;
use shard::read::conversation_lists::{make_idle_entries_dormant, migration};
use shard::read::query::{LocalShard, Shards};
use tokio::task::yield_now;
use tokio::time::sleep;

/// The pause between two searches for lists that are due.
const INTERVAL: Duration = Duration::from_secs(1);
/// How many lists are processed concurrently, so that a very long one does not hold up the others.
const CONCURRENT_LISTS: usize = 16;

/// The per-node task that makes the idle entries of crowded conversation lists dormant. It handles
/// the lists in this node's replicas.
pub struct DormancyWorker {
    /// Reads and writes any shard.
    pub shards: Shards,
    /// Which shards this node leads.
    pub cluster: ClusterView,
    /// Wall time.
    pub clock: Arc<dyn Clock>,
}

impl DormancyWorker {
    /// Runs until the future is dropped.
    pub async fn run(self) {
        let in_progress = Mutex::new(BTreeSet::new());
        let searches = stream::repeat(()).then(|()| sleep(INTERVAL));
        let due =
            searches.flat_map(|()| stream::iter(self.take_due_lists(&mut in_progress.lock())));
        let lists = due
            .for_each_concurrent(CONCURRENT_LISTS, |due| self.attend_to(due, &in_progress))
            .boxed();
        join(lists, migration::replace_marks(&self.shards, &self.cluster)).await;
    }

    /// Takes the lists that are due for processing, and adds their users to the set `in_progress`.
    fn take_due_lists(&self, in_progress: &mut BTreeSet<UserId>) -> Vec<(LocalShard, UserId)> {
        let mut due = Vec::new();
        for shard in self.shards.all_local() {
            let is_leader = self.cluster.is_leader(shard.slots().start);
            let users = shard.crowded_lists().take_due(is_leader, in_progress);
            in_progress.extend(users.iter().cloned());
            due.extend(users.into_iter().map(|user| (shard.clone(), user)));
        }
        due
    }

    async fn attend_to(
        &self,
        (shard, user): (LocalShard, UserId),
        in_progress: &Mutex<BTreeSet<UserId>>,
    ) {
        let result = make_idle_entries_dormant(&self.shards, &shard, &*self.clock, &user).await;
        in_progress.lock().remove(&user);
        if let Err(problem) = result {
            tracing::debug!(
                ?problem,
                "cannot read a crowded list; its next request will name it again"
            );
        }
        // Most lists turn out not to be crowded, and are finished without ever awaiting. Yield so
        // that other tasks can run.
        yield_now().await;
    }
}

#[cfg(test)]
mod tests;
