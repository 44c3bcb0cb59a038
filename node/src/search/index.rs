//! The tantivy index.
//!
//! There are two kinds of documents. A message document holds the conversation, seq, timestamp and
//! terms, but neither the text nor the sender. A progress document records up to which message and
//! change a conversation is indexed. It is replaced in the same commit as the messages that it
//! covers, so it is accurate after a crash.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use chat::{ChangeNumber, ConversationId, Seq, Timestamp};
use store::{BlobStore, StoreError};
use tantivy::collector::TopDocs;
use tantivy::index::SegmentId;
use tantivy::indexer::{IndexWriterOptions, MergeCandidate};
use tantivy::merge_policy::{LogMergePolicy, MergePolicy as _, NoMergePolicy};
use tantivy::query::{
    BooleanQuery, EnableScoring, FuzzyTermQuery, Query, RangeQuery, TermQuery, TermSetQuery, Weight,
};
use tantivy::schema::{
    FAST, Field, INDEXED, IndexRecordOption, NumericOptions, Schema, TextFieldIndexing, TextOptions,
};
use tantivy::{
    DocSet as _, FutureResult, IndexReader, IndexWriter, ReloadPolicy, SegmentMeta, SegmentReader,
    TERMINATED, TantivyDocument, Term,
};
use thiserror::Error;

use super::directory::BlobDirectory;
use super::tokenizer::{self, SearchQuery};

/// The writer's memory budget before it flushes a segment. This is the minimum that tantivy
/// accepts.
const WRITER_BYTES: usize = 15_000_000;
/// Segments with more documents are not merged further, which bounds the duration of a merge.
const SEGMENT_DOCUMENTS_MAX: usize = 1_000_000;
/// A segment with a larger share of deleted documents is rewritten without them.
const DELETED_RATIO_MAX: f32 = 0.1;

/// What a search may see: for each conversation, the first seq that the caller may read.
pub(crate) type SearchScope = BTreeMap<ConversationId, Seq>;

/// A failure of the search index. The index is derived data, so the remedy is to rebuild it.
#[derive(Debug, Error)]
pub(crate) enum IndexError {
    #[error("search index error: {0}")]
    Engine(#[from] tantivy::TantivyError),
    #[error("search index error: {0}")]
    Disk(#[from] StoreError),
    #[error("search index error: {0}")]
    Read(#[from] std::io::Error),
}

/// A running segment merge.
pub(super) type MergeFuture = FutureResult<Option<SegmentMeta>>;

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
pub(super) struct IndexProgress {
    pub(super) seq: Seq,
    pub(super) change: ChangeNumber,
    pub(super) expired: Seq,
}

/// A message that matches according to the index. The field order defines the order of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SearchHit {
    pub(crate) at: Timestamp,
    pub(crate) seq: Seq,
    pub(crate) conversation: ConversationId,
}

/// The write side of the index.
pub(super) struct SearchIndex {
    dir: BlobDirectory,
    writer: IndexWriter,
    merge_policy: LogMergePolicy,
    searcher: IndexSearcher,
}

/// The read side of the index. Cheap to clone.
#[derive(Clone)]
pub(super) struct IndexSearcher {
    reader: IndexReader,
    fields: Fields,
}

impl SearchIndex {
    /// Opens the index persisted in `blobs`. Creates an empty one if it is missing or unusable.
    ///
    /// # Errors
    /// If the disk fails.
    pub(super) fn open(blobs: &BlobStore) -> Result<Self, IndexError> {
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
    pub(super) fn create_empty(blobs: &BlobStore) -> Result<Self, IndexError> {
        Self::from_directory(BlobDirectory::create_empty(blobs.clone())?)
    }

    fn from_directory(dir: BlobDirectory) -> Result<Self, IndexError> {
        let (schema, fields) = schema();
        // Fails if the existing index has a different schema.
        let index = tantivy::Index::open_or_create(dir.clone(), schema)?;
        let options = IndexWriterOptions::builder()
            .num_worker_threads(1)
            .num_merge_threads(1)
            .memory_budget_per_thread(WRITER_BYTES)
            .build();
        let writer = index.writer_with_options(options)?;
        let mut merge_policy = LogMergePolicy::default();
        merge_policy.set_max_docs_before_merge(SEGMENT_DOCUMENTS_MAX);
        merge_policy.set_del_docs_ratio_before_merge(DELETED_RATIO_MAX);
        // Disable automatic merges, so that the worker controls when they run and can measure their
        // cost.
        writer.set_merge_policy(Box::new(NoMergePolicy));
        let reader = index.reader_builder().reload_policy(ReloadPolicy::Manual).try_into()?;
        Ok(Self { dir, writer, merge_policy, searcher: IndexSearcher { reader, fields } })
    }

    pub(super) fn searcher(&self) -> IndexSearcher {
        self.searcher.clone()
    }

    /// Adds a message. To replace its text, call [`SearchIndex::delete_messages`] first.
    pub(super) fn add_message(&self, hit: SearchHit, text: &str) -> Result<(), IndexError> {
        let fields = &self.searcher.fields;
        let words = tokenizer::index_terms(text);
        if words.is_empty() {
            return Ok(());
        }
        let mut document = TantivyDocument::default();
        document.add_bytes(fields.conversation, hit.conversation.as_bytes());
        document.add_u64(fields.seq, hit.seq.0);
        document.add_u64(fields.at, hit.at.0);
        document.add_text(fields.words, words);
        self.writer.add_document(document)?;
        Ok(())
    }

    /// Deletes the messages `from..=to` of a conversation.
    pub(super) fn delete_messages(
        &self,
        id: ConversationId,
        from: Seq,
        to: Seq,
    ) -> Result<(), IndexError> {
        let fields = &self.searcher.fields;
        let seq = |seq: Seq| Bound::Included(Term::from_field_u64(fields.seq, seq.0));
        let clauses =
            vec![fields.conversation_query(id), Box::new(RangeQuery::new(seq(from), seq(to)))];
        self.writer.delete_query(Box::new(BooleanQuery::intersection(clauses)))?;
        Ok(())
    }

    /// Records how far a conversation is indexed.
    pub(super) fn set_progress(
        &self,
        id: ConversationId,
        progress: IndexProgress,
    ) -> Result<(), IndexError> {
        let fields = &self.searcher.fields;
        self.writer.delete_term(Term::from_field_bytes(fields.progress, id.as_bytes()));
        let mut document = TantivyDocument::default();
        document.add_bytes(fields.progress, id.as_bytes());
        document.add_u64(fields.seq, progress.seq.0);
        document.add_u64(fields.change, progress.change.0);
        document.add_u64(fields.expired, progress.expired.0);
        self.writer.add_document(document)?;
        Ok(())
    }

    /// Makes all additions and deletions visible to searches.
    pub(super) fn commit(&mut self) -> Result<(), IndexError> {
        self.writer.commit()?;
        self.searcher.reader.reload()?;
        Ok(())
    }

    /// Starts a background merge if enough segments are small or have many deleted documents. No
    /// other merge may start until it has finished.
    pub(super) fn start_merge(&mut self) -> Result<Option<MergeFuture>, IndexError> {
        let segments = self.writer.index().searchable_segment_metas()?;
        let candidate = self.merge_policy.compute_merge_candidates(&segments).into_iter().next();
        Ok(candidate.map(|MergeCandidate(ids)| self.writer.merge(&ids)))
    }

    /// Returns the segments that still hold the terms of deleted documents.
    pub(super) fn segments_with_deletions(&self) -> Result<Vec<SegmentId>, IndexError> {
        let segments = self.writer.index().searchable_segment_metas()?;
        Ok(segments.iter().filter(|meta| meta.has_deletes()).map(SegmentMeta::id).collect())
    }

    /// Starts rewriting a segment without its deleted documents. Returns `None` if it no longer
    /// exists. As with [`SearchIndex::start_merge`], no other merge may be running.
    pub(super) fn start_rewrite(
        &mut self,
        id: SegmentId,
    ) -> Result<Option<MergeFuture>, IndexError> {
        let exists = self.writer.index().searchable_segment_ids()?.contains(&id);
        Ok(exists.then(|| self.writer.merge(&[id])))
    }

    /// Deletes from disk the files of segments that merges have replaced.
    pub(super) fn delete_merged_segments(&self) -> Result<(), IndexError> {
        self.searcher.reader.reload()?;
        self.writer.garbage_collect_files().wait()?;
        self.persist()
    }

    #[cfg(test)]
    pub(super) fn segment_count(&self) -> usize {
        self.writer.index().searchable_segment_ids().expect("memory").len()
    }

    /// Returns the number of bytes that a restart would lose.
    pub(super) fn unpersisted_bytes(&self) -> usize {
        self.dir.unpersisted_bytes()
    }

    /// Makes all commits durable.
    pub(super) fn persist(&self) -> Result<(), IndexError> {
        Ok(self.dir.persist()?)
    }
}

impl IndexSearcher {
    /// Returns how far a conversation is indexed, or `None` if it is not indexed at all.
    pub(super) fn progress(&self, id: ConversationId) -> Result<Option<IndexProgress>, IndexError> {
        let searcher = self.reader.searcher();
        let term = Term::from_field_bytes(self.fields.progress, id.as_bytes());
        let query = TermQuery::new(term, IndexRecordOption::Basic);
        let found = searcher.search(&query, &TopDocs::with_limit(1).order_by_score())?;
        let Some((_, address)) = found.first() else { return Ok(None) };
        let fast = searcher.segment_reader(address.segment_ord).fast_fields();
        let number = |field: &str| -> Result<u64, IndexError> {
            Ok(fast.u64(field)?.first(address.doc_id).unwrap_or(0))
        };
        Ok(Some(IndexProgress {
            seq: Seq(number("seq")?),
            change: ChangeNumber(number("change")?),
            expired: Seq(number("expired")?),
        }))
    }

    /// Returns whether any segment's term dictionary contains `word`, even if only for deleted
    /// documents.
    #[cfg(test)]
    pub(super) fn has_term(&self, word: &str) -> bool {
        self.reader.searcher().segment_readers().iter().any(|segment| {
            let index = segment.inverted_index(self.fields.words).expect("memory");
            let mut terms = index.terms().stream().expect("memory");
            let mut found = false;
            while terms.advance() {
                found |= terms.key().ends_with(word.as_bytes());
            }
            found
        })
    }

    pub(super) fn document_count(&self) -> u64 {
        self.reader.searcher().num_docs()
    }

    /// Returns the newest `limit` matches in `scope` that are older than `after`, newest first, and
    /// whether there are more. Messages outside the scope affect neither result.
    pub(super) fn find(
        &self,
        scope: &SearchScope,
        terms: &SearchQuery,
        after: Option<SearchHit>,
        limit: usize,
    ) -> Result<(Vec<SearchHit>, bool), IndexError> {
        let searcher = self.reader.searcher();
        let query = self.fields.search_query(scope, terms);
        let weight = query.weight(EnableScoring::disabled_from_searcher(&searcher))?;
        let mut newest = BTreeSet::new();
        for segment in searcher.segment_readers() {
            visit_matches(segment, &*weight, scope, |hit| {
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
    let fast = segment.fast_fields();
    let Some(conversation_ids) = fast.bytes("conversation")? else { return Ok(()) };
    let (times, seqs) = (fast.u64("at")?, fast.u64("seq")?);
    // Decoding a dictionary entry is slow, so each conversation is decoded once per segment.
    let mut decoded = BTreeMap::new();
    let mut matches = query.scorer(segment, 1.0)?;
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
    let fields = Fields {
        conversation: builder.add_bytes_field("conversation", INDEXED | FAST),
        seq: builder.add_u64_field("seq", number()),
        at: builder.add_u64_field("at", number()),
        words: builder
            .add_text_field(&words_name, TextOptions::default().set_indexing_options(words)),
        progress: builder.add_bytes_field("place", INDEXED),
        change: builder.add_u64_field("change", number()),
        expired: builder.add_u64_field("expired", number()),
    };
    (builder.build(), fields)
}
