//! The tantivy index.
//!
//! There are two kinds of documents. A message document holds the conversation, seq, timestamp and
//! terms, but neither the text nor the sender. A progress document records up to which message and
//! change a conversation is indexed. Progress is kept in memory and written only by a checkpoint,
//! so a commit costs nothing per conversation. Only checkpoints reach the disk, so progress is
//! accurate after a crash.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, hash_map};
use std::ops::{Bound, Range};
use std::sync::Arc;

use chat::{ChangeNumber, ConversationId, Seq, Timestamp};
use parking_lot::RwLock;
use runtime::stats;
use serde::{Deserialize, Serialize};
use store::{BlobStore, StoreError};
use tantivy::directory::META_LOCK;
use tantivy::index::SegmentId;
use tantivy::indexer::{IndexWriterOptions, MergeCandidate, UserOperation};
use tantivy::merge_policy::{LogMergePolicy, MergePolicy as _, NoMergePolicy};
use tantivy::query::{
    BooleanQuery, EnableScoring, FuzzyTermQuery, InvertedIndexRangeQuery, Query, RangeQuery,
    TermQuery, TermSetQuery, Weight,
};
use tantivy::schema::{
    BytesOptions, FAST, Field, IndexRecordOption, NumericOptions, Schema, TextFieldIndexing,
    TextOptions,
};
use tantivy::{
    Directory as _, DocSet as _, FutureResult, IndexSettings, IndexWriter, SegmentMeta,
    SegmentReader, TERMINATED, TantivyDocument, TantivyError, Term,
};
use thiserror::Error;

use super::directory::{BlobDirectory, DirectorySnapshot};
use super::tokenizer::{self, SearchQuery};

/// The writer's memory budget before it flushes a segment. This is the minimum that tantivy
/// accepts.
const WRITER_BYTES: usize = 15_000_000;
/// A commit is due after this many bytes of documents, about 23,000 messages of 300 bytes. That
/// bounds the writer's queue, and the work that a query may have to wait for.
const UNCOMMITTED_BYTES_MAX: usize = 8 << 20;
/// Size of a document besides its terms. A deletion counts as one document.
const DOCUMENT_OVERHEAD_BYTES: usize = 64;
/// Conversations whose progress is kept in memory, at about 100 bytes each.
const POSITIONS_MAX: usize = 200_000;
/// Segments with more documents are not merged further, which bounds the time and memory of a merge.
const SEGMENT_DOCUMENTS_MAX: usize = 250_000;
/// Segments below this size are merged with each other, whatever their sizes.
const SEGMENT_DOCUMENTS_MIN: u32 = 1_000;
/// Above that, segments are merged with those of up to 2 to this power times their size.
const LEVEL_LOG_SIZE: f64 = 1.5;
/// A segment is rewritten once more than the reciprocal of this of its documents is deleted.
const DELETED_SHARE_DIVISOR: u32 = 4;

/// What a search may see: for each conversation, the first seq that the caller may read.
pub(crate) type SearchScope = BTreeMap<ConversationId, Seq>;

/// A failure of the search index. The index is derived data, so the remedy is to rebuild it.
#[derive(Debug, Error)]
pub enum IndexError {
    /// The search library has failed.
    #[error("search index error: {0}")]
    Engine(#[from] TantivyError),
    /// The store has failed.
    #[error("search index error: {0}")]
    Disk(#[from] StoreError),
    /// A file of the index cannot be read.
    #[error("search index error: {0}")]
    Read(#[from] std::io::Error),
}

/// A running segment merge.
pub(crate) type MergeFuture = FutureResult<Option<SegmentMeta>>;

#[derive(Clone, Copy)]
struct Fields {
    conversation: Field,
    seq: Field,
    at: Field,
    words: Field,
    /// The conversation id of a progress document.
    progress: Field,
    change: Field,
    expired: Field,
}

/// How far a conversation is indexed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndexProgress {
    pub(crate) seq: Seq,
    pub(crate) change: ChangeNumber,
    pub(crate) expired: Seq,
}

/// A conversation's progress in memory.
#[derive(Default)]
struct Position {
    progress: IndexProgress,
    /// What the conversation's progress document holds.
    saved: IndexProgress,
    /// Whether all messages were indexed when the tables were last read, or the index had no saved
    /// progress. If so, a later message may be indexed with its original text, because each of its
    /// edits has a number above `progress.change`.
    is_current: bool,
}

/// A message that matches according to the index. The field order defines the order of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SearchHit {
    /// When the message was stored.
    pub at: Timestamp,
    /// Its position in the conversation.
    pub seq: Seq,
    /// The conversation that it is in.
    pub conversation: ConversationId,
}

/// The write side of the index.
pub(crate) struct SearchIndex {
    dir: BlobDirectory,
    writer: IndexWriter,
    merge_policy: LogMergePolicy,
    searcher: IndexSearcher,
    positions: HashMap<ConversationId, Position>,
    /// Documents for the writer. Passing them one by one would wake its thread for each.
    buffered: Vec<UserOperation>,
    uncommitted_bytes: usize,
}

/// A committed segment.
#[derive(Clone)]
struct OpenSegment {
    reader: SegmentReader,
    /// Whether `reader` refers to files in memory, which it keeps from being freed.
    is_in_memory: bool,
}

/// The read side of the index. Cheap to clone.
#[derive(Clone)]
pub(crate) struct IndexSearcher {
    segments: Arc<RwLock<Arc<Vec<OpenSegment>>>>,
    schema: Schema,
    fields: Fields,
}

impl SearchIndex {
    /// Opens the index persisted in `blobs`. Creates an empty one if it is missing or unusable.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) fn open(blobs: &BlobStore) -> Result<Self, IndexError> {
        match BlobDirectory::open(blobs.clone())
            .map_err(IndexError::from)
            .and_then(Self::from_directory)
        {
            Ok(index) => Ok(index),
            Err(error) => {
                tracing::warn!(%error, "cannot open the search index; rebuilding it");
                Self::create_empty(blobs)
            }
        }
    }

    /// Creates an empty index and deletes any existing one.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) fn create_empty(blobs: &BlobStore) -> Result<Self, IndexError> {
        Self::from_directory(BlobDirectory::create_empty(blobs.clone())?)
    }

    fn from_directory(dir: BlobDirectory) -> Result<Self, IndexError> {
        let (schema, fields) = schema();
        // No field is stored, so a thread that compresses them would only cost its start.
        let settings =
            IndexSettings { docstore_compress_dedicated_thread: false, ..IndexSettings::default() };
        let builder = tantivy::Index::builder().schema(schema.clone()).settings(settings);
        // Fails if the existing index has a different schema.
        let index = builder.open_or_create(dir.clone())?;
        let options = IndexWriterOptions::builder()
            .num_worker_threads(1)
            .num_merge_threads(1)
            .memory_budget_per_thread(WRITER_BYTES)
            .build();
        let writer: IndexWriter = index.writer_with_options(options)?;
        // The first operation gets the number of the last commit, so a merge would take a deletion
        // with that number for committed.
        writer.run(Vec::new())?;
        let mut merge_policy = LogMergePolicy::default();
        merge_policy.set_max_docs_before_merge(SEGMENT_DOCUMENTS_MAX);
        merge_policy.set_min_layer_size(SEGMENT_DOCUMENTS_MIN);
        merge_policy.set_level_log_size(LEVEL_LOG_SIZE);
        // The worker starts the merges, because a compaction must know that none is running.
        writer.set_merge_policy(Box::new(NoMergePolicy));
        let mut index = Self {
            dir,
            writer,
            merge_policy,
            searcher: IndexSearcher { segments: Arc::default(), schema, fields },
            positions: HashMap::new(),
            buffered: Vec::new(),
            uncommitted_bytes: 0,
        };
        index.reload()?;
        Ok(index)
    }

    pub(crate) fn searcher(&self) -> IndexSearcher {
        self.searcher.clone()
    }

    /// Adds a message with its original text if it is the next one of its conversation, and ignores
    /// it if it is already indexed. Returns `false` if the conversation has to be read instead.
    pub(crate) fn append_message(
        &mut self,
        hit: SearchHit,
        text: &str,
    ) -> Result<bool, IndexError> {
        let position = self.position(hit.conversation)?;
        if !position.is_current {
            return Ok(false);
        }
        if hit.seq != position.progress.seq.next() {
            return Ok(hit.seq <= position.progress.seq);
        }
        position.progress.seq = hit.seq;
        self.add_message(hit, text);
        Ok(true)
    }

    /// Adds a message. To replace its text, call [`SearchIndex::delete_messages`] first.
    pub(crate) fn add_message(&mut self, hit: SearchHit, text: &str) {
        let fields = self.searcher.fields;
        let words = tokenizer::index_terms(text);
        if words.is_empty() {
            return;
        }
        let bytes = words.len() + DOCUMENT_OVERHEAD_BYTES;
        let mut document = TantivyDocument::with_capacity(bytes);
        document.add_bytes(fields.conversation, hit.conversation.as_bytes());
        document.add_u64(fields.seq, hit.seq.0);
        document.add_u64(fields.at, hit.at.0);
        document.add_text(fields.words, words);
        self.buffered.push(UserOperation::Add(document));
        self.uncommitted_bytes += bytes;
    }

    /// Deletes the messages `from..=to` of a conversation.
    pub(crate) fn delete_messages(
        &mut self,
        id: ConversationId,
        from: Seq,
        to: Seq,
    ) -> Result<(), IndexError> {
        let fields = self.searcher.fields;
        let seq = |seq: Seq| Bound::Included(Term::from_field_u64(fields.seq, seq.0));
        let clauses =
            vec![fields.conversation_query(id), Box::new(RangeQuery::new(seq(from), seq(to)))];
        self.delete(Box::new(BooleanQuery::intersection(clauses)))
    }

    /// Deletes the messages and the progress of all conversations in `ranges` of slots. Commits, so
    /// that their saved progress is not read again.
    pub(crate) fn delete_slots(&mut self, ranges: &[Range<u16>]) -> Result<bool, IndexError> {
        let fields = self.searcher.fields;
        for slots in ranges {
            for field in [fields.conversation, fields.progress] {
                // A conversation id starts with its slot.
                let term = |slot: u16| Term::from_field_bytes(field, &slot.to_be_bytes());
                let (from, to) = (term(slots.start), term(slots.end));
                let query =
                    InvertedIndexRangeQuery::new(Bound::Included(from), Bound::Excluded(to));
                self.delete(Box::new(query))?;
            }
            self.positions.retain(|id, _| !slots.contains(&id.slot()));
        }
        Ok(!ranges.is_empty() && self.commit()?)
    }

    fn delete(&mut self, query: Box<dyn Query>) -> Result<(), IndexError> {
        // A deletion applies to the documents that the writer received before it.
        self.flush()?;
        self.writer.delete_query(query)?;
        self.uncommitted_bytes += DOCUMENT_OVERHEAD_BYTES;
        Ok(())
    }

    /// Passes the added documents to the writer's thread.
    pub(crate) fn flush(&mut self) -> Result<(), IndexError> {
        if !self.buffered.is_empty() {
            self.writer.run(self.buffered.drain(..))?;
        }
        Ok(())
    }

    /// Returns how far a conversation is indexed.
    pub(crate) fn progress(&mut self, id: ConversationId) -> Result<IndexProgress, IndexError> {
        Ok(self.position(id)?.progress)
    }

    /// Returns a conversation's progress in memory, loading it from the index if necessary.
    fn position(&mut self, id: ConversationId) -> Result<&mut Position, IndexError> {
        Ok(match self.positions.entry(id) {
            hash_map::Entry::Occupied(known) => known.into_mut(),
            hash_map::Entry::Vacant(unknown) => {
                let saved = self.searcher.saved_progress(id)?;
                let is_current = saved == IndexProgress::default();
                unknown.insert(Position { progress: saved, saved, is_current })
            }
        })
    }

    /// Records how far a conversation is indexed, and whether that is up to its last message.
    pub(crate) fn set_progress(
        &mut self,
        id: ConversationId,
        progress: IndexProgress,
        is_current: bool,
    ) {
        let position = self.positions.entry(id).or_default();
        (position.progress, position.is_current) = (progress, is_current);
    }

    /// Replaces the progress documents that are out of date.
    fn save_progress(&mut self) -> Result<(), IndexError> {
        let fields = self.searcher.fields;
        let changed: Vec<(ConversationId, IndexProgress)> = self
            .positions
            .iter()
            .filter(|(_, position)| position.progress != position.saved)
            .map(|(id, position)| (*id, position.progress))
            .collect();
        if changed.is_empty() {
            return Ok(());
        }
        // One deletion for all, because each deletion visits every segment.
        let terms = changed.iter().map(|(id, _)| fields.progress_term(*id));
        self.delete(Box::new(TermSetQuery::new(terms)))?;
        for (id, progress) in changed {
            let mut document = TantivyDocument::with_capacity(DOCUMENT_OVERHEAD_BYTES);
            document.add_bytes(fields.progress, id.as_bytes());
            document.add_u64(fields.seq, progress.seq.0);
            document.add_u64(fields.change, progress.change.0);
            document.add_u64(fields.expired, progress.expired.0);
            self.buffered.push(UserOperation::Add(document));
        }
        self.positions.values_mut().for_each(|position| position.saved = position.progress);
        Ok(())
    }

    pub(crate) fn has_uncommitted(&self) -> bool {
        self.uncommitted_bytes > 0
    }

    /// Makes all additions and deletions visible to searches. Returns whether there were any.
    pub(crate) fn commit(&mut self) -> Result<bool, IndexError> {
        if !self.has_uncommitted() {
            return Ok(false);
        }
        self.flush()?;
        self.writer.commit()?;
        self.reload()?;
        self.uncommitted_bytes = 0;
        stats::SEARCH_COMMITS.increment(1);
        Ok(true)
    }

    /// Commits if the documents or the progress in memory have reached their bound. Returns whether
    /// it committed.
    pub(crate) fn commit_if_full(&mut self) -> Result<bool, IndexError> {
        if self.positions.len() < POSITIONS_MAX {
            return Ok(self.uncommitted_bytes >= UNCOMMITTED_BYTES_MAX && self.commit()?);
        }
        self.save_progress()?;
        let committed = self.commit()?;
        self.positions.clear();
        Ok(committed)
    }

    /// Commits everything with its progress. Returns the files to persist, or `None` if the disk is
    /// up to date.
    pub(crate) fn checkpoint(&mut self) -> Result<Option<DirectorySnapshot>, IndexError> {
        self.save_progress()?;
        self.commit()?;
        Ok(self.dir.snapshot())
    }

    /// Gives queries the committed segments. Unlike tantivy's own reader, this keeps the readers of
    /// unchanged segments: a new one would read and decrypt the whole term dictionary again.
    pub(crate) fn reload(&mut self) -> Result<(), IndexError> {
        let (index, previous) = (self.writer.index(), self.searcher.segments());
        // Keeps a finishing merge from deleting the files that are being opened.
        let _lock = self.dir.acquire_lock(&META_LOCK).map_err(TantivyError::from)?;
        let mut segments = Vec::new();
        for segment in index.searchable_segments()? {
            let is_in_memory = self.dir.has_memory_files(&segment.id().uuid_string());
            let unchanged = previous.iter().find(|open| {
                open.reader.segment_id() == segment.id()
                    && open.reader.delete_opstamp() == segment.meta().delete_opstamp()
                    && open.is_in_memory == is_in_memory
            });
            segments.push(match unchanged {
                Some(open) => open.clone(),
                None => OpenSegment { reader: SegmentReader::open(&segment)?, is_in_memory },
            });
        }
        *self.searcher.segments.write() = Arc::new(segments);
        Ok(())
    }

    /// Starts a background merge if enough segments have a similar size, or if one has many deleted
    /// documents. No other merge may start until it has finished.
    pub(crate) fn start_merge(&mut self) -> Result<Option<MergeFuture>, IndexError> {
        let segments = self.writer.index().searchable_segment_metas()?;
        let similar = self.merge_policy.compute_merge_candidates(&segments).into_iter().next();
        let sparse = segments
            .iter()
            .find(|meta| meta.num_deleted_docs() > meta.max_doc() / DELETED_SHARE_DIVISOR);
        let ids = similar.map(|MergeCandidate(ids)| ids).or(sparse.map(|meta| vec![meta.id()]));
        Ok(ids.map(|ids| self.writer.merge(&ids)))
    }

    /// Returns the segments that still hold the terms of deleted documents.
    pub(crate) fn segments_with_deletions(&self) -> Result<Vec<SegmentId>, IndexError> {
        let segments = self.writer.index().searchable_segment_metas()?;
        Ok(segments.iter().filter(|meta| meta.has_deletes()).map(SegmentMeta::id).collect())
    }

    /// Starts rewriting a segment without its deleted documents. Returns `None` if it no longer
    /// exists. As with [`SearchIndex::start_merge`], no other merge may be running.
    pub(crate) fn start_rewrite(
        &mut self,
        id: SegmentId,
    ) -> Result<Option<MergeFuture>, IndexError> {
        let exists = self.writer.index().searchable_segment_ids()?.contains(&id);
        Ok(exists.then(|| self.writer.merge(&[id])))
    }

    /// Deletes the files of segments that merges have replaced. They leave the disk with the next
    /// checkpoint.
    pub(crate) fn delete_merged_segments(&mut self) -> Result<(), IndexError> {
        self.reload()?;
        self.writer.garbage_collect_files().wait()?;
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn segment_count(&self) -> usize {
        self.writer.index().searchable_segment_ids().expect("memory").len()
    }

    /// Returns the number of bytes that a restart would lose.
    pub(crate) fn unpersisted_bytes(&self) -> usize {
        self.dir.unpersisted_bytes()
    }
}

impl IndexSearcher {
    fn segments(&self) -> Arc<Vec<OpenSegment>> {
        Arc::clone(&self.segments.read())
    }

    /// Reads a conversation's progress document. Without one, nothing of it is indexed.
    fn saved_progress(&self, id: ConversationId) -> Result<IndexProgress, IndexError> {
        let term = self.fields.progress_term(id);
        for OpenSegment { reader, .. } in self.segments().iter() {
            let terms = reader.inverted_index(self.fields.progress)?;
            let Some(mut documents) = terms.read_postings(&term, IndexRecordOption::Basic)? else {
                continue;
            };
            while documents.doc() != TERMINATED && reader.is_deleted(documents.doc()) {
                documents.advance();
            }
            if documents.doc() != TERMINATED {
                let number = |field: &str| -> Result<u64, IndexError> {
                    Ok(reader.fast_fields().u64(field)?.first(documents.doc()).unwrap_or(0))
                };
                return Ok(IndexProgress {
                    seq: Seq(number("seq")?),
                    change: ChangeNumber(number("change")?),
                    expired: Seq(number("expired")?),
                });
            }
        }
        Ok(IndexProgress::default())
    }

    /// Returns whether any segment's term dictionary contains `word`, even if only for deleted
    /// documents.
    #[cfg(test)]
    pub(crate) fn has_term(&self, word: &str) -> bool {
        self.segments().iter().any(|segment| {
            let index = segment.reader.inverted_index(self.fields.words).expect("memory");
            let mut terms = index.terms().stream().expect("memory");
            let mut found = false;
            while terms.advance() {
                found |= terms.key().ends_with(word.as_bytes());
            }
            found
        })
    }

    pub(crate) fn document_count(&self) -> u64 {
        self.segments().iter().map(|segment| u64::from(segment.reader.num_docs())).sum()
    }

    /// Returns the newest `limit` matches in `scope` that are older than `after`, newest first, and
    /// whether there are more. Messages outside the scope affect neither result.
    pub(crate) fn find(
        &self,
        scope: &SearchScope,
        terms: &SearchQuery,
        after: Option<SearchHit>,
        limit: usize,
    ) -> Result<(Vec<SearchHit>, bool), IndexError> {
        let query = self.fields.search_query(scope, terms);
        let weight = query.weight(EnableScoring::disabled_from_schema(&self.schema))?;
        let mut newest = BTreeSet::new();
        for segment in self.segments().iter() {
            visit_matches(&segment.reader, &*weight, scope, |hit| {
                if after.is_none_or(|after| hit < after) {
                    newest.insert(hit);
                    if newest.len() > limit + 1 {
                        newest.pop_first();
                    }
                }
            })?;
        }
        let more = newest.len() > limit;
        Ok((newest.into_iter().rev().take(limit).collect(), more))
    }
}

/// Calls `visit` for each message of `segment` that matches the query and is in `scope`.
fn visit_matches(
    segment: &SegmentReader,
    query: &dyn Weight,
    scope: &SearchScope,
    mut visit: impl FnMut(SearchHit),
) -> Result<(), IndexError> {
    let mut matches = query.scorer(segment, 1.0)?;
    if matches.doc() == TERMINATED {
        // Opening a column reads all of it.
        return Ok(());
    }
    let fast = segment.fast_fields();
    let Some(conversation_ids) = fast.bytes("conversation")? else { return Ok(()) };
    let (times, seqs) = (fast.u64("at")?, fast.u64("seq")?);
    // Decoding a dictionary entry is slow, so each conversation is decoded once per segment.
    let mut decoded = BTreeMap::new();
    while matches.doc() != TERMINATED {
        let doc = matches.doc();
        matches.advance();
        let ordinal = conversation_ids.term_ords(doc).next().filter(|_| !segment.is_deleted(doc));
        let (Some(ordinal), Some(at), Some(seq)) = (ordinal, times.first(doc), seqs.first(doc))
        else {
            continue;
        };
        let visible = match decoded.entry(ordinal) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(unknown) => {
                let mut bytes = Vec::new();
                conversation_ids.ord_to_bytes(ordinal, &mut bytes)?;
                let id = ConversationId::from_bytes(&bytes).ok();
                *unknown.insert(id.and_then(|id| Some((id, *scope.get(&id)?))))
            }
        };
        if let Some((conversation, first)) = visible
            && Seq(seq) >= first
        {
            visit(SearchHit { at: Timestamp(at), seq: Seq(seq), conversation });
        }
    }
    Ok(())
}

impl Fields {
    fn progress_term(&self, id: ConversationId) -> Term {
        Term::from_field_bytes(self.progress, id.as_bytes())
    }

    /// Returns a query for all messages of a conversation.
    fn conversation_query(&self, id: ConversationId) -> Box<dyn Query> {
        let term = Term::from_field_bytes(self.conversation, id.as_bytes());
        Box::new(TermQuery::new(term, IndexRecordOption::Basic))
    }

    fn search_query(&self, scope: &SearchScope, terms: &SearchQuery) -> BooleanQuery {
        let conversation_ids =
            scope.keys().map(|id| Term::from_field_bytes(self.conversation, id.as_bytes()));
        let mut clauses: Vec<Box<dyn Query>> = vec![Box::new(TermSetQuery::new(conversation_ids))];
        let word = |word: &String| Term::from_field_text(self.words, word);
        for exact in &terms.exact {
            clauses.push(Box::new(TermQuery::new(word(exact), IndexRecordOption::Basic)));
        }
        if let Some(prefix) = &terms.prefix {
            clauses.push(Box::new(FuzzyTermQuery::new_prefix(word(prefix), 0, true)));
        }
        BooleanQuery::intersection(clauses)
    }
}

fn schema() -> (Schema, Fields) {
    let mut builder = Schema::builder();
    let words = TextFieldIndexing::default()
        .set_index_option(IndexRecordOption::Basic)
        .set_fieldnorms(false)
        .set_tokenizer("whitespace");
    // The version is part of the schema, so that an outdated index fails to open and is rebuilt.
    let words_name = format!("words_v{}", tokenizer::TERMS_VERSION);
    let number = || NumericOptions::default() | FAST;
    // Unlike the `INDEXED` flag, this stores no field norms.
    let id = || BytesOptions::default().set_indexed();
    let fields = Fields {
        conversation: builder.add_bytes_field("conversation", id().set_fast()),
        seq: builder.add_u64_field("seq", number()),
        at: builder.add_u64_field("at", number()),
        words: builder
            .add_text_field(&words_name, TextOptions::default().set_indexing_options(words)),
        progress: builder.add_bytes_field("progress", id()),
        change: builder.add_u64_field("change", number()),
        expired: builder.add_u64_field("expired", number()),
    };
    (builder.build(), fields)
}
