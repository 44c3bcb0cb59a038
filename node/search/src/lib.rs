//! Full-text search over the messages that the caller may currently read.
//!
//! An index lags behind the messages, while edits, deletions and removals of members must take
//! effect at once. So the index only suggests candidates, and the shard's tables decide. Each node
//! has its own tantivy index of the shards that it serves. The index is not replicated: it is
//! derived from the tables, and is rebuilt if it is missing or corrupt.
//!
//! # Indexing a message
//!
//! A shard applies the message and adds it to the `backlog`, without waiting. When the backlog is
//! full, it remembers only the conversation, and failing that asks for a scan. On the background
//! runtime, the `indexer` applies the backlog to the `index`; `tokenizer` splits text into terms.
//!
//! # Running a search
//!
//! 1. The `coordinator` asks the shards what the user may read.
//! 2. It gets hits from one replica of each shard involved, trying this node first.
//! 3. The shards verify the newest hits, which become the page.
//!
//! # Invariants
//!
//! * A shard that is not indexed never counts as having no matches: the search uses another
//!   replica, reports that the index is incomplete, or names the conversations that it left out.
//! * Every hit is verified against the tables: the caller may read the message now, and its current
//!   text matches. A stale index can therefore neither leak messages nor resurrect deleted ones.
//! * The cursor and the length of a page depend only on verified hits, never on raw index hits.
//! * An applied message is searchable within `INDEX_LAG_MAX`. A query waits that long for the
//!   index to catch up, and the response states up to when the index is complete.
//! * The index is always encrypted on disk: see `directory`.
//!
//! No message waits for the index, and no replicated decision depends on the index.

mod backlog;
mod coordinator;
mod coverage;
mod directory;
mod folding;
mod index;
mod indexer;
mod queries;
mod source;
#[cfg(any(test, feature = "testing"))]
mod testing;
mod tokenizer;
mod worker;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use chat::{SLOTS, Timestamp, UserId};
use parking_lot::{Mutex, RwLock};
use proto::{Problem, ProblemCode};
use runtime::blocking::blocking;
use runtime::clock::Clock;
use runtime::pool::{FairPool, PoolPermit};
use shard::read::query::{LocalShard, Shards};
use store::BlobStore;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio_util::sync::CancellationToken;

use self::backlog::IndexBacklog;
use self::coverage::Coverage;
use self::index::{IndexSearcher, SearchIndex, SearchScope};
use self::source::HITS_PER_QUERY;
use self::worker::IndexWorker;

pub use coordinator::{SearchCoordinator, SearchRequest};
pub use index::{IndexError, SearchHit};
pub use queries::{SearchMatch, register_queries};
pub use tokenizer::{SearchQuery, name_matches, name_prefixes};

/// Time within which an applied message becomes searchable on this node, unless indexing is
/// overloaded.
pub(crate) const INDEX_LAG_MAX: Duration = Duration::from_secs(2);

/// A query that needs no consistency still waits for a commit if it would miss older changes.
const STALENESS_MAX: Duration = Duration::from_secs(1);

/// Maximum number of concurrent index queries. Each occupies a core for milliseconds, and messaging
/// has priority.
const CONCURRENT_QUERIES_MAX: usize = 2;
/// Maximum number of admitted queries, including those waiting to run.
const ADMITTED_QUERIES_MAX: usize = 64;

struct Inner {
    backlog: IndexBacklog,
    /// Taken after `index` and before the lock of `backlog`.
    coverage: Mutex<Coverage>,
    blobs: BlobStore,
    /// Held while the files in `blobs` are replaced. Taken before `index`.
    persist_lock: Mutex<()>,
    index: Mutex<SearchIndex>,
    searcher: RwLock<IndexSearcher>,
    /// Tells the worker that a merge or a compaction may be due.
    merge_wakeup: Notify,
    clock: Arc<dyn Clock>,
    admission: FairPool,
    query_permits: Semaphore,
    /// A request to the worker to compact the index, and where to reply.
    compaction: Mutex<Option<oneshot::Sender<Result<(), IndexError>>>>,
}

/// The search service of one node. Cheap to clone.
#[derive(Clone)]
pub struct Search(Arc<Inner>);

impl Search {
    /// Opens the index in `blobs`, or creates it. Blocks on disk IO. The threads that write and
    /// merge segments inherit the caller's priority.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open(blobs: BlobStore, clock: Arc<dyn Clock>) -> Result<Self, IndexError> {
        let index = SearchIndex::open(&blobs)?;
        Ok(Self(Arc::new(Inner {
            backlog: IndexBacklog::default(),
            coverage: Mutex::default(),
            blobs,
            persist_lock: Mutex::default(),
            searcher: RwLock::new(index.searcher()),
            index: Mutex::new(index),
            merge_wakeup: Notify::new(),
            clock,
            admission: FairPool::new("searches", ADMITTED_QUERIES_MAX),
            query_permits: Semaphore::new(CONCURRENT_QUERIES_MAX),
            compaction: Mutex::default(),
        })))
    }

    /// Keeps the index up to date with the shards that this node serves until `stop` is cancelled.
    pub async fn run(self, shards: Shards, stop: CancellationToken) {
        IndexWorker { search: self, shards }.run(stop).await;
    }

    /// Waits until everything applied on this node so far is searchable, for at most
    /// [`INDEX_LAG_MAX`].
    async fn catch_up(&self) {
        let _ = tokio::time::timeout(INDEX_LAG_MAX, self.backlog().wait_for_commit()).await;
    }

    /// Like [`Search::catch_up`], but returns at once if the last commit is recent. If the indexer
    /// is behind, it only asks for a commit.
    async fn refresh(&self) {
        let age = |at: Timestamp| Duration::from_millis(self.0.clock.now().0.saturating_sub(at.0));
        if self.indexed_until().is_some_and(|at| age(at) < STALENESS_MAX) {
            return;
        }
        if self.backlog().lag() < STALENESS_MAX {
            self.catch_up().await;
        } else {
            self.backlog().request_commit();
        }
    }

    /// Removes from the index files the words of every message that was deleted, edited or expired
    /// before the call. Waits for the worker without a time limit.
    ///
    /// # Errors
    /// When the index cannot be read or written.
    pub async fn compact(&self) -> Result<(), IndexError> {
        self.backlog().wait_for_commit().await;
        let (reply, replied) = oneshot::channel();
        *self.0.compaction.lock() = Some(reply);
        self.0.merge_wakeup.notify_one();
        replied.await.map_err(std::io::Error::other)?
    }

    /// Returns the time up to which everything applied on this node is searchable, or `None` until
    /// the initial scan has finished.
    fn indexed_until(&self) -> Option<Timestamp> {
        let done = self.backlog().watermark();
        match done.version >= self.backlog().version() {
            true => done.indexed_through.map(|through| through.max(self.0.clock.now())),
            false => done.indexed_through,
        }
    }

    /// Admits one search of `user`. Hold the permit until it has finished.
    ///
    /// # Errors
    /// As [`FairPool::try_acquire`].
    pub fn admit(&self, user: &UserId) -> Result<PoolPermit, Problem> {
        self.0.admission.try_acquire(user)
    }

    /// Returns up to [`HITS_PER_QUERY`] hits in `scope`, newest first, and whether there are more. The
    /// caller must verify each hit against the tables before revealing it.
    ///
    /// # Errors
    /// If the index cannot be read.
    async fn find(
        &self,
        scope: SearchScope,
        query: SearchQuery,
        after: Option<SearchHit>,
    ) -> Result<(Vec<SearchHit>, bool), Problem> {
        let _permit = self.0.query_permits.acquire().await.expect("the semaphore is never closed");
        let searcher = self.0.searcher.read().clone();
        let result = blocking(move || searcher.find(&scope, &query, after, HITS_PER_QUERY)).await;
        result.map_err(|error| {
            tracing::error!(%error, "search query failed");
            Problem::from_code(ProblemCode::Internal)
        })
    }

    /// Returns the shards that this node serves, and schedules a scan if their slots have changed.
    fn served_shards(&self, shards: &Shards) -> Vec<LocalShard> {
        // Locked first, so that an older list never replaces a newer one.
        let mut coverage = self.0.coverage.lock();
        let served = shards.all_local();
        if coverage.set_served(served.iter().map(LocalShard::slots).collect()) {
            self.backlog().mark_all_dirty();
        }
        served
    }

    /// Schedules a scan, and treats the index of `slots` as incomplete until it has finished.
    fn rescan(&self, slots: Range<u16>) {
        self.0.coverage.lock().invalidate(slots);
        self.backlog().mark_all_dirty();
    }

    fn backlog(&self) -> &IndexBacklog {
        &self.0.backlog
    }

    /// Makes everything that is indexed durable. Blocks, but indexing continues while the files are
    /// written.
    fn persist(&self) -> Result<(), IndexError> {
        let _guard = self.0.persist_lock.lock();
        let Some(files) = self.0.index.lock().checkpoint()? else { return Ok(()) };
        files.persist()?;
        // Frees the copies of those files in memory.
        self.0.index.lock().reload()
    }

    /// Replaces the index with an empty one and schedules a scan. Blocks.
    fn rebuild(&self) -> Result<(), IndexError> {
        self.rescan(0..SLOTS);
        let _guard = self.0.persist_lock.lock();
        let mut index = self.0.index.lock();
        *index = SearchIndex::create_empty(&self.0.blobs)?;
        *self.0.searcher.write() = index.searcher();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
