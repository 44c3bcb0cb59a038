//! The background tasks that maintain the search index: indexing, merging, persisting and metrics.
//!
//! They run on the background runtime, and tantivy's threads inherit its low priority. None of them
//! pauses while it has work: the kernel gives them the idle CPU time, and a fixed share of a busy
//! core. Merging and persisting hold the index lock only briefly, so they do not delay indexing.

use std::time::Duration;

use runtime::blocking::blocking;
use runtime::stats;
use shard::read::query::Shards;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::index::{IndexError, SearchIndex};
use super::indexer::{Indexer, StepError};
use super::{INDEX_LAG_MAX, Search};

/// How often an idle indexer checks the backlog.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often the gauges are updated.
const METRICS_INTERVAL: Duration = Duration::from_millis(200);
/// Pause after a commit, so that frequent queries share commits: each one creates a segment.
const COMMIT_PAUSE: Duration = Duration::from_millis(100);
/// How often the index is persisted. After a crash, everything newer is reindexed from the tables.
const PERSIST_INTERVAL: Duration = Duration::from_secs(30);
/// The index is persisted early once this many bytes exist only in memory.
const UNPERSISTED_BYTES_MAX: usize = 32 << 20;
/// How often those bytes are counted.
const PERSIST_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failure.
const ERROR_BACKOFF: Duration = Duration::from_secs(10);

const _: () = assert!(
    POLL_INTERVAL.as_millis() * 4 <= INDEX_LAG_MAX.as_millis(),
    "polling must leave time for indexing"
);

pub(crate) struct IndexWorker {
    pub(crate) search: Search,
    pub(crate) shards: Shards,
}

impl IndexWorker {
    /// Runs until `stop` is cancelled, then persists the index.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let all = futures::future::join4(
            self.run_indexing(),
            self.run_merging(),
            self.run_persisting(),
            self.run_metrics(),
        );
        stop.run_until_cancelled(Box::pin(all)).await;
        if let Err(error) = self.persist().await {
            tracing::info!(%error, "cannot persist the search index on shutdown; recent messages will be \
                 reindexed at the next start");
        }
    }

    async fn with_index<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut SearchIndex) -> T + Send + 'static,
    ) -> T {
        let search = self.search.clone();
        blocking(move || work(&mut search.0.index.lock())).await
    }

    async fn run_indexing(&self) {
        let (backlog, mut indexer) = (self.search.backlog(), Indexer::default());
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if !indexer.is_busy() {
                tokio::select! {
                    _ = ticks.tick() => {}
                    () = backlog.wakeup.notified() => {}
                }
                // A shard starts or stops being served without an event.
                self.search.served_shards(&self.shards);
                if !backlog.has_work() {
                    continue;
                }
            }
            let (search, shards) = (self.search.clone(), self.shards.clone());
            let result;
            (result, indexer) = blocking(move || (indexer.step(&search, &shards), indexer)).await;
            match result {
                Ok(false) => {}
                Ok(true) => {
                    self.search.0.merge_wakeup.notify_one();
                    if !indexer.is_busy() {
                        sleep(COMMIT_PAUSE).await;
                    }
                }
                Err(failure) => self.recover(failure, &mut indexer).await,
            }
        }
    }

    async fn recover(&self, failure: StepError, indexer: &mut Indexer) {
        match failure {
            StepError::NotLocal => return sleep(POLL_INTERVAL).await,
            StepError::Tables(error) => {
                tracing::error!(%error, "cannot read messages for search indexing");
            }
            StepError::MemoryLimitReached => {
                tracing::warn!("search indexing is paused until the index can be written to disk");
            }
            StepError::Index(error) => {
                tracing::warn!(%error, "search index failed; rebuilding it");
                *indexer = Indexer::default();
                let search = self.search.clone();
                if let Err(error) = blocking(move || search.rebuild()).await {
                    tracing::error!(%error, "cannot rebuild the search index; new messages are not searchable");
                }
            }
        }
        sleep(ERROR_BACKOFF).await;
    }

    /// Runs one merge at a time, and serves the requests of [`Search::compact`] between them.
    async fn run_merging(&self) {
        loop {
            let request = self.search.0.compaction.lock().take();
            if let Some(reply) = request {
                // An error means that the caller has given up.
                let _ = reply.send(self.compact().await);
            }
            let merged = self.merge().await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot merge search index segments");
                false
            });
            if !merged {
                self.search.0.merge_wakeup.notified().await;
            }
        }
    }

    /// Returns whether there was something to merge.
    async fn merge(&self) -> Result<bool, IndexError> {
        let Some(merge) = self.with_index(SearchIndex::start_merge).await? else {
            return Ok(false);
        };
        merge.await?;
        self.with_index(SearchIndex::reload).await?;
        Ok(true)
    }

    async fn compact(&self) -> Result<(), IndexError> {
        for id in self.with_index(|index| index.segments_with_deletions()).await? {
            if let Some(merge) = self.with_index(move |index| index.start_rewrite(id)).await? {
                merge.await?;
            }
        }
        self.with_index(SearchIndex::delete_merged_segments).await?;
        self.persist().await
    }

    async fn run_persisting(&self) {
        let mut last_persisted = Instant::now();
        loop {
            sleep(PERSIST_POLL_INTERVAL).await;
            let unpersisted = self.with_index(|index| index.unpersisted_bytes()).await;
            if last_persisted.elapsed() < PERSIST_INTERVAL && unpersisted < UNPERSISTED_BYTES_MAX {
                continue;
            }
            last_persisted = Instant::now();
            if let Err(error) = self.persist().await {
                tracing::warn!(%error, "cannot persist the search index; keeping it in memory");
                sleep(ERROR_BACKOFF).await;
            }
            self.search.0.merge_wakeup.notify_one();
        }
    }

    async fn persist(&self) -> Result<(), IndexError> {
        let search = self.search.clone();
        blocking(move || search.persist()).await
    }

    async fn run_metrics(&self) {
        loop {
            stats::SEARCH_LAG_SECONDS.set(self.search.backlog().lag().as_secs_f64());
            let documents = self.search.0.searcher.read().document_count();
            stats::SEARCH_DOCUMENTS.set(documents as f64);
            sleep(METRICS_INTERVAL).await;
        }
    }
}
