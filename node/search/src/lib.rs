//! Full-text search over the messages that the caller may currently read.
//!
//! Few messages are ever searched, so sending a message does no indexing work. A conversation is
//! indexed when it is searched, newest messages first, on one replica. The work counts against the
//! limits of the user who searches. The index is only a cache of the tables: a node starts with
//! none, and may drop any part of it.
//!
//! # Running a search
//!
//! A search goes through each conversation from the newest message to the oldest. For each
//! conversation, a `Position` names the newest message that has not been searched yet.
//!
//! 1. The `coordinator` asks the shards for the first position in each conversation (`scope`).
//! 2. It sends the newest positions to one replica of each shard. It uses the same replica for as
//!    long as that replica answers.
//! 3. The `replica` does a bounded amount of work, and returns the matches that it found and the
//!    positions at which to continue. Its `index` selects the candidates among about a thousand
//!    messages at a time, from one `segment`.
//! 4. The coordinator repeats steps 2 and 3 until nothing is left to search, or until it has a full
//!    page of matches that are newer than every position. At that point, no message that is still
//!    unsearched could belong on the page. If it has had to read too many messages that were not
//!    indexed, it stops and marks the page as incomplete. Those messages are now indexed, so the
//!    next request gets further.
//!
//! `tokenizer` and `folding` define what matches.
//!
//! # Invariants
//!
//! * A page has no gaps: it contains every match that is newer than its last one. The exception is
//!   a conversation that no replica could search, which the page names.
//! * Every candidate is verified against the tables: the caller may read the message now, and its
//!   current text matches.
//! * A search reads only messages that its caller may read. Its work is limited by the total size
//!   of those messages, and not by the elapsed time. Messages that are hidden from the caller can
//!   therefore neither match nor cause a page to be marked as incomplete.
//! * The index files are encrypted, and [`Search::compact`] removes the files that contain words of
//!   erased messages.
//!
//! See decision 0016.

mod coordinator;
mod folding;
mod index;
mod matches;
mod replica;
mod scope;
mod segment;
mod tokenizer;

use std::ops::Range;
use std::sync::Arc;

use chat::UserId;
use proto::Problem;
use raft::GroupId;
use runtime::blocking::blocking;
use runtime::pool::{FairPool, PoolPermit};
use shard::state::{ShardListener, ShardReader};
use store::{BlobStore, StoreError};
use tokio::sync::Semaphore;

use self::index::Index;

pub use coordinator::{SearchCoordinator, SearchRequest};
pub use matches::{SearchHit, SearchMatch};
pub use scope::register_queries;
pub use tokenizer::{SearchQuery, name_matches, name_prefixes};

/// Maximum number of threads that search at once. It is low, because messaging has priority over
/// searching.
const THREADS_MAX: usize = 2;
/// Most searches that a node admits, including those that wait for a thread.
const ADMITTED_MAX: usize = 64;

/// The search index of one node. Cheap to clone.
#[derive(Clone)]
pub struct Search(Arc<SearchState>);

struct SearchState {
    index: Index,
    admission: FairPool,
    threads: Arc<Semaphore>,
}

impl Search {
    /// Creates an empty index in `blobs`, and deletes what is there. Blocks.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open(blobs: BlobStore) -> Result<Self, StoreError> {
        Ok(Self(Arc::new(SearchState {
            index: Index::create(blobs)?,
            admission: FairPool::new("searches", ADMITTED_MAX),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
        })))
    }

    /// Admits one search of `user`. Hold the permit until it has finished.
    ///
    /// # Errors
    /// As [`FairPool::try_acquire`].
    pub fn admit(&self, user: &UserId) -> Result<PoolPermit, Problem> {
        self.0.admission.try_acquire(user)
    }

    /// Deletes every index file that contains words of an erased message.
    ///
    /// That covers the messages that were deleted, edited or expired in `tables` before the call,
    /// and those that the tables no longer hold.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn compact(&self, tables: ShardReader) -> Result<(), StoreError> {
        let search = self.clone();
        blocking(move || search.0.index.compact(&tables)).await
    }
}

/// Drops the index of a shard whose state was replaced or whose replica was removed.
///
/// The index learns of edits and deletions by reading the tables. These two events are the only
/// changes that it cannot detect that way.
impl ShardListener for Search {
    fn on_state_replaced(&self, slots: Range<u16>) {
        self.0.index.forget(slots);
    }

    fn on_removed(&self, _group: GroupId, slots: Range<u16>) {
        self.0.index.forget(slots);
    }
}

#[cfg(test)]
mod tests;
