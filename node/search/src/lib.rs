//! Full-text search over the messages that the caller may currently read.
//!
//! Few messages are ever searched, so a send does no work here. A conversation is indexed when it is
//! searched, newest messages first, on one replica, and at the searcher's cost. The index is only a
//! cache of the tables: a node starts with none, and may drop any part of it.
//!
//! # Running a search
//!
//! A search walks back through each conversation. A `Position` says how far it has come.
//!
//! 1. The `coordinator` asks the shards for the first position in each conversation (`scope`).
//! 2. It sends the newest positions to one replica of each shard, always the same while it answers.
//! 3. The `replica` does a bounded amount of work, and returns matches and older positions. Its
//!    `index` names the candidates among about a thousand messages at a time, from one `segment`.
//! 4. The coordinator repeats this until the page is full of matches that are newer than every
//!    position, or nothing is left. If it has had to read too much that was not indexed, it stops
//!    and marks the page as incomplete. The next request finds that part indexed.
//!
//! `tokenizer` and `folding` define what matches.
//!
//! # Invariants
//!
//! * A page has no gaps: it lacks no match that is newer than its last one. The exception is a
//!   conversation that no replica could search, which the page names.
//! * Every candidate is verified against the tables: the caller may read the message now, and its
//!   current text matches.
//! * A search reads only messages that its caller may read, and limits its work by their size, not
//!   by time. So hidden messages can neither match nor make a page incomplete.
//! * The index files are encrypted, and [`Search::compact`] removes those with erased words.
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

/// Most threads that search at once. Messaging has priority.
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

    /// Deletes every file with words of a message that `tables` had deleted, edited or expired
    /// before the call, or no longer hold.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn compact(&self, tables: ShardReader) -> Result<(), StoreError> {
        let search = self.clone();
        blocking(move || search.0.index.compact(&tables)).await
    }
}

/// The index learns of edits and deletions from the tables. These are the only changes that it
/// cannot see there.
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
