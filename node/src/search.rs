//! Full-text search over the messages that the caller may currently read.
//!
//! Each node has its own index of all its conversations. The index is derived from the tables and
//! is rebuilt if it is missing or corrupt. Invariants:
//! * Every hit is verified against the tables: the caller may read the message now, and its current
//!   text matches. A stale index can therefore neither leak messages nor resurrect deleted ones.
//! * The cursor and the length of a page depend only on verified hits, never on raw index hits.
//! * An applied message is searchable within [`INDEX_LAG_MAX`]. A query waits that long for the
//!   index to catch up, and the response states up to when the index is complete.
//! * The index is always encrypted on disk: see [`directory`].
//!
//! Indexing never delays a message, and no replicated decision depends on the index.

mod backlog;
mod directory;
mod folding;
mod index;
mod tokenizer;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use chat::{Timestamp, UserId};
use parking_lot::{Mutex, RwLock};
use proto::{Problem, ProblemCode};
use store::BlobStore;
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;

use self::backlog::IndexBacklog;
use self::index::{IndexSearcher, SearchIndex};
use self::worker::IndexWorker;
use crate::runtime::blocking::blocking;
use crate::runtime::clock::Clock;
use crate::runtime::pool::{FairPool, PoolPermit};
use crate::runtime::stats;
use crate::shard::history::Replica;

pub(crate) use index::{IndexError, SearchHit, SearchScope};
pub(crate) use tokenizer::SearchQuery;
pub(crate) use worker::searchable_text;

/// Time within which an applied message becomes searchable on this node, unless indexing is
/// overloaded.
pub(crate) const INDEX_LAG_MAX: Duration = Duration::from_secs(2);

/// Maximum number of concurrent index queries. Each occupies a core for milliseconds, and messaging
/// has priority.
const CONCURRENT_QUERIES_MAX: usize = 2;
/// Maximum number of admitted queries, including those waiting to run.
const ADMITTED_QUERIES_MAX: usize = 64;

struct Inner {
    notes: IndexBacklog,
    blobs: BlobStore,
    index: Arc<Mutex<SearchIndex>>,
    searcher: RwLock<IndexSearcher>,
    /// When the index was opened.
    started_at: Timestamp,
    clock: Arc<dyn Clock>,
    admission: FairPool,
    query_permits: Semaphore,
    /// A request to the worker to compact the index, and where to reply.
    compaction: Mutex<Option<oneshot::Sender<Result<(), IndexError>>>>,
}

/// The search service of one node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Search(Arc<Inner>);

impl Search {
    /// Opens the index in `blobs`, or creates it. Blocks on disk IO.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) fn open(blobs: BlobStore, clock: Arc<dyn Clock>) -> Result<Self, IndexError> {
        let index = SearchIndex::open(&blobs)?;
        let searcher = RwLock::new(index.searcher());
        let (notes, started_at) = (IndexBacklog::default(), clock.now());
        let index = Arc::new(Mutex::new(index));
        let (admission, query_permits) = (
            FairPool::new("searches", ADMITTED_QUERIES_MAX),
            Semaphore::new(CONCURRENT_QUERIES_MAX),
        );
        let compaction = Mutex::default();
        let inner = Inner {
            notes,
            blobs,
            index,
            searcher,
            started_at,
            clock,
            admission,
            query_permits,
            compaction,
        };
        Ok(Self(Arc::new(inner)))
    }

    /// Keeps the index up to date with `replica` until `stop` is cancelled.
    pub(crate) async fn run(self, replica: Arc<dyn Replica>, stop: CancellationToken) {
        let (index, clock) = (Arc::clone(&self.0.index), Arc::clone(&self.0.clock));
        IndexWorker { search: self, index, replica, clock }.run(stop).await;
    }

    /// Waits until everything applied on this node so far is searchable, for at most
    /// [`INDEX_LAG_MAX`].
    pub(crate) async fn catch_up(&self) {
        let (count, mut done) = (self.0.notes.version(), self.0.notes.progress());
        let caught_up =
            |done: &backlog::IndexProgress| done.indexed_through.is_some() && done.version >= count;
        if caught_up(&done.borrow()) {
            return;
        }
        let _waiter = self.0.notes.add_waiter();
        let _ = tokio::time::timeout(INDEX_LAG_MAX, done.wait_for(caught_up)).await;
    }

    /// Removes from the index files the words of every message that was deleted, edited or expired
    /// before the call. Waits for the worker without a time limit.
    ///
    /// # Errors
    /// When the index cannot be read or written.
    pub(crate) async fn compact(&self) -> Result<(), IndexError> {
        let (count, mut done) = (self.0.notes.version(), self.0.notes.progress());
        let _waiter = self.0.notes.add_waiter();
        // The sender lives as long as `self`.
        let _ = done.wait_for(|done| done.indexed_through.is_some() && done.version >= count).await;
        let (reply, replied) = oneshot::channel();
        *self.0.compaction.lock() = Some(reply);
        replied.await.map_err(std::io::Error::other)?
    }

    /// Returns the time up to which everything applied on this node is searchable, or `None` until
    /// the initial scan has finished.
    pub(crate) fn indexed_until(&self) -> Option<Timestamp> {
        let done = *self.0.notes.progress().borrow();
        match done.version >= self.0.notes.version() {
            true => done.indexed_through.map(|through| through.max(self.0.clock.now())),
            false => done.indexed_through,
        }
    }

    /// Admits one search of `user`. Hold the permit while calling [`Search::find`].
    ///
    /// # Errors
    /// As [`FairPool::try_acquire`].
    pub(crate) fn admit(&self, user: &UserId) -> Result<PoolPermit, Problem> {
        self.0.admission.try_acquire(user)
    }

    /// Returns up to `limit` index hits in `scope`, newest first, and whether there are more. The
    /// caller must verify each hit against the tables before revealing it.
    ///
    /// # Errors
    /// If the index cannot be read.
    pub(crate) async fn find(
        &self,
        (scope, query): (Arc<SearchScope>, SearchQuery),
        after: Option<SearchHit>,
        limit: usize,
    ) -> Result<(Vec<SearchHit>, bool), Problem> {
        let _permit = self.0.query_permits.acquire().await.expect("the semaphore is never closed");
        let searcher = self.0.searcher.read().clone();
        let result = blocking(move || searcher.find(&scope, &query, after, limit)).await;
        result.map_err(|error| {
            tracing::error!(%error, "search query failed");
            Problem::from_code(ProblemCode::Internal)
        })
    }

    /// Updates the index lag and document count metrics.
    fn update_metrics(&self) {
        let now = self.0.clock.now();
        let indexed_until = self.indexed_until().unwrap_or(self.0.started_at);
        stats::SEARCH_LAG_SECONDS
            .set(Duration::from_millis(now.0.saturating_sub(indexed_until.0)).as_secs_f64());
        stats::SEARCH_DOCUMENTS.set(self.0.searcher.read().document_count() as f64);
    }

    fn notes(&self) -> &IndexBacklog {
        &self.0.notes
    }

    fn blobs(&self) -> &BlobStore {
        &self.0.blobs
    }

    fn restart_indexing(&self, searcher: IndexSearcher) {
        *self.0.searcher.write() = searcher;
        self.0.notes.mark_all_dirty();
    }
}

#[cfg(test)]
mod tests;
