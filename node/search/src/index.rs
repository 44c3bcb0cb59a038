//! The search index. It consists of [segments](super::segment), each of which indexes a range of
//! one conversation's messages. A catalog records which segments exist and whether they are still
//! valid.
//!
//! The catalog is only in memory, so the segment files need no fsync and a crash needs no recovery.
//! The index is not notified of edits and deletions. Instead, it reads a conversation's log of such
//! changes before each use.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chat::{ChangeNumber, ConversationHead, ConversationId, Seq};
use lru::LruCache;
use parking_lot::{Mutex, RwLock};
use runtime::stats;
use shard::read::history::{Direction, MessageRange};
use shard::state::ShardReader;
use store::{BlobStore, StoreError};

use super::matches::searchable_text;
use super::{SearchHit, SearchQuery, segment};

/// Maximum number of conversations in the index. Beyond it, the least recently searched one is
/// dropped.
const CONVERSATIONS_MAX: NonZeroUsize = NonZeroUsize::new(50_000).expect("not zero");
/// A segment ends after this many messages.
const SEGMENT_MESSAGES_MAX: u64 = 1024;
/// A segment takes no more messages once building it has cost this much work, as measured by
/// [`work_bytes`].
const SEGMENT_BYTES_MAX: usize = 1 << 20;
/// A segment counts as small if it has fewer than `SEGMENT_MESSAGES_MAX / SMALL_DIVISOR` messages
/// and cost less than `SEGMENT_BYTES_MAX / SMALL_DIVISOR` to build.
///
/// A small segment is rebuilt together with the messages that follow it, so that a conversation
/// that is searched while it grows does not end up in many small files.
const SMALL_DIVISOR: u64 = 4;
/// The amount of work that is counted for reading a segment.
///
/// It is a constant rather than the file's size. The file may also cover messages that are hidden
/// from the caller, and those must not affect the caller's search.
const LOOKUP_WORK_BYTES: usize = 8 << 10;
/// The number of messages in one read. A range with fewer messages is read directly, because it is
/// not worth indexing.
pub(crate) const MESSAGES_PER_READ: u64 = 32;
/// Changes per read.
const CHANGES_PER_READ: usize = 256;

/// Returns the work of reading and tokenizing a message with this text, in bytes.
pub(crate) fn work_bytes(text: Option<&str>) -> usize {
    64 + text.map_or(0, str::len)
}

/// The index of one node.
pub(crate) struct Index {
    blobs: BlobStore,
    conversations: Mutex<LruCache<ConversationId, Arc<Mutex<Catalog>>>>,
    /// The number of the next file.
    next_file: AtomicU64,
    /// Lookups hold this lock for reading, so that a compaction can wait for the lookups in
    /// progress.
    lookups: RwLock<()>,
}

/// The segments of one conversation.
struct Catalog {
    /// The number of the last change (such as an edit or a deletion) that the catalog has read. The
    /// changes up to this one are reflected in [`Segment::changed`].
    change: ChangeNumber,
    /// The segments, keyed by the seq of their last message. They do not overlap.
    segments: BTreeMap<Seq, Segment>,
}

#[derive(Clone, Copy)]
struct Segment {
    file: u64,
    /// The segment's first message. The offsets in the segment's file are relative to its seq.
    first: SearchHit,
    /// The newest message in this segment that has been edited or deleted since it was indexed.
    changed: Option<Seq>,
    /// Whether the segment has so few messages and bytes that it should be rebuilt with the
    /// messages that follow it.
    is_small: bool,
}

impl Segment {
    /// Returns whether the segment's messages from `from` on are unchanged since they were indexed.
    ///
    /// The messages before `from` are ignored, because the caller may not be allowed to read them.
    /// Editing or deleting such a message must not cause extra work for that caller.
    fn is_valid_from(&self, from: Seq) -> bool {
        self.changed.is_none_or(|changed| changed < from)
    }
}

/// A lookup of the newest messages in `from..=to`.
pub(crate) struct Lookup<'a> {
    pub(crate) replica: &'a ShardReader,
    pub(crate) id: ConversationId,
    pub(crate) head: &'a ConversationHead,
    pub(crate) from: Seq,
    pub(crate) to: Seq,
    pub(crate) query: &'a SearchQuery,
    /// Whether the lookup may add messages to the index. If this is false, the messages that are
    /// not indexed yet have to be read directly.
    pub(crate) may_index: bool,
}

/// The result of a [`Lookup`]. It covers the newest part of the requested range, from `first` on.
pub(crate) enum Found {
    /// The messages from `first` on are indexed. Among them, only the `candidates` can match.
    Indexed { first: SearchHit, candidates: Vec<Seq>, work: Work },
    /// The messages from `first` on are not indexed, and have to be read directly. `is_postponed`
    /// is true if indexing them was put off, and false if they are too few to index.
    NotIndexed { first: Seq, is_postponed: bool },
}

/// An amount of search work, measured in bytes as [`work_bytes`] counts them.
#[derive(Clone, Copy, Default)]
pub(crate) struct Work {
    pub(crate) bytes: usize,
    /// The part of the work that was spent on messages that were not indexed yet. Once the index is
    /// complete, a repeated search does not have to do this work.
    pub(crate) unindexed_bytes: usize,
}

impl Index {
    /// Creates an empty index, and deletes the files in `blobs`.
    pub(crate) fn create(blobs: BlobStore) -> Result<Self, StoreError> {
        blobs.names()?.iter().try_for_each(|name| blobs.remove(name))?;
        let conversations = Mutex::new(LruCache::sparse(CONVERSATIONS_MAX));
        Ok(Self { blobs, conversations, next_file: AtomicU64::new(0), lookups: RwLock::default() })
    }

    /// Looks up at most one segment, and builds it if necessary. Blocks.
    pub(crate) fn look_up(&self, lookup: &Lookup<'_>) -> Result<Found, StoreError> {
        let &Lookup { replica, id, head, from, to, .. } = lookup;
        if to.0 - from.0 < MESSAGES_PER_READ {
            return Ok(Found::NotIndexed { first: from, is_postponed: false });
        }
        let _in_progress = self.lookups.read();
        let catalog = self.catalog(id, head);
        let mut catalog = catalog.lock();
        catalog.read_changes(replica, id, head)?;
        if let Some((&last, &segment)) = catalog.segments.range(to..).next()
            && segment.first.seq <= to
        {
            let file =
                if segment.is_valid_from(from) { self.read_file(segment.file) } else { None };
            match file.and_then(|file| lookup.search(segment, &file, Work::default())) {
                Some(found) => return Ok(found),
                None => self.remove_segment(&mut catalog, last),
            }
        }
        let previous = catalog.segments.range(from..to).next_back().map(|(last, it)| (*last, *it));
        let first = previous.map_or(from, |(last, _)| last.next());
        if to.0 - first.0 < MESSAGES_PER_READ {
            return Ok(Found::NotIndexed { first, is_postponed: false });
        }
        if !lookup.may_index {
            let first = Seq(to.0 + 1 - MESSAGES_PER_READ);
            return Ok(Found::NotIndexed { first, is_postponed: true });
        }
        match previous {
            Some((last, Segment { first: start, is_small: true, .. }))
                if start.seq >= from && to.0 - start.seq.0 < SEGMENT_MESSAGES_MAX =>
            {
                self.remove_segment(&mut catalog, last);
                self.build_segment(lookup, &mut catalog, start.seq)
            }
            _ => self.build_segment(lookup, &mut catalog, first),
        }
    }

    fn catalog(&self, id: ConversationId, head: &ConversationHead) -> Arc<Mutex<Catalog>> {
        let mut conversations = self.conversations.lock();
        if let Some(catalog) = conversations.get(&id) {
            return Arc::clone(catalog);
        }
        let catalog = Catalog { change: head.last_change, segments: BTreeMap::new() };
        let catalog = Arc::new(Mutex::new(catalog));
        let evicted = conversations.push(id, Arc::clone(&catalog));
        drop(conversations);
        if let Some((_, evicted)) = evicted {
            let segments = std::mem::take(&mut evicted.lock().segments);
            segments.values().for_each(|segment| self.remove_file(segment.file));
        }
        catalog
    }

    /// Builds a segment from the newest messages in `from..=lookup.to`. It takes as many messages
    /// as fit.
    fn build_segment(
        &self,
        lookup: &Lookup<'_>,
        catalog: &mut Catalog,
        from: Seq,
    ) -> Result<Found, StoreError> {
        let &Lookup { replica, id, to, .. } = lookup;
        let file = self.next_file.fetch_add(1, Ordering::Relaxed);
        let after = Seq((from.0 - 1).max(to.0.saturating_sub(SEGMENT_MESSAGES_MAX)));
        let limit = MESSAGES_PER_READ as usize;
        let direction = Direction::NewestFirst;
        let mut texts = Vec::new();
        let mut first = None::<SearchHit>;
        let mut bytes = 0;
        while bytes < SEGMENT_BYTES_MAX {
            let before = Some(first.map_or(to.next(), |first| first.seq));
            let messages =
                replica.messages(id, MessageRange { after, before, limit, direction })?;
            let (Some(newest), Some(oldest)) = (messages.first(), messages.last()) else { break };
            first = Some(oldest.into());
            let patches = match catalog.change {
                ChangeNumber(0) => BTreeMap::new(),
                _ => replica.patches(id, oldest.seq, newest.seq)?,
            };
            for message in &messages {
                let text = searchable_text(message, patches.get(&message.seq));
                bytes += work_bytes(text.as_deref());
                texts.extend(text.map(|text| (message.seq, text.into_owned())));
            }
            stats::SEARCH_MESSAGES_INDEXED.increment(messages.len() as u64);
        }
        // No message was found, because all messages in the range have expired since the
        // conversation's head (its summary row) was read.
        let Some(first) = first else {
            return Ok(Found::NotIndexed { first: from, is_postponed: false });
        };
        let offset = |seq: Seq| u16::try_from(seq.0 - first.seq.0).expect("a segment is short");
        let encoded =
            segment::encode(texts.iter().rev().map(|(seq, text)| (offset(*seq), &**text)));
        let is_small = to.0 - first.seq.0 < SEGMENT_MESSAGES_MAX / SMALL_DIVISOR
            && (bytes as u64) < SEGMENT_BYTES_MAX as u64 / SMALL_DIVISOR;
        let segment = Segment { file, first, changed: None, is_small };
        let mut work = Work { bytes, unindexed_bytes: bytes };
        match self.write_file(file, &encoded) {
            Ok(()) => drop(catalog.segments.insert(to, segment)),
            Err(error) => {
                tracing::debug!(%error, "cannot store a part of the search index");
                // Do not count this work towards the search's limit on indexing. At that limit, a
                // search stops and reports an incomplete page, and the client repeats the search
                // with the segments that were stored meanwhile. This segment could not be stored,
                // so a repeated search would get no further. The search must continue instead.
                work.unindexed_bytes = 0;
            }
        }
        Ok(lookup.search(segment, &encoded, work).expect("the segment was just encoded"))
    }

    /// Drops the conversations in `slots`. The next compaction deletes their files.
    pub(crate) fn forget(&self, slots: Range<u16>) {
        let mut conversations = self.conversations.lock();
        let ids = conversations.iter().map(|(id, _)| *id).filter(|id| slots.contains(&id.slot()));
        for id in ids.collect::<Vec<_>>() {
            conversations.pop(&id);
        }
    }

    /// Drops every segment that has a changed or expired message, and deletes all files that are
    /// not in use. Blocks.
    pub(crate) fn compact(&self, tables: &ShardReader) -> Result<(), StoreError> {
        // Files that are created after this point are built from the tables as they are now or
        // later. They cannot contain text that is already erased, so this compaction need not
        // delete them.
        let first_new_file = {
            let _no_lookups = self.lookups.write();
            self.next_file.load(Ordering::Relaxed)
        };
        let catalogs: Vec<_> =
            self.conversations.lock().iter().map(|(id, it)| (*id, Arc::clone(it))).collect();
        let mut in_use = BTreeSet::new();
        for (id, catalog) in catalogs {
            let mut catalog = catalog.lock();
            let Some(head) = tables.head(id)? else {
                catalog.segments.clear();
                continue;
            };
            catalog.read_changes(tables, id, &head)?;
            catalog.segments.retain(|_, it| it.changed.is_none() && it.first.seq > head.expired);
            in_use.extend(catalog.segments.values().map(|segment| file_name(segment.file)));
        }
        let names = self.blobs.names()?;
        in_use.extend((first_new_file..self.next_file.load(Ordering::Relaxed)).map(file_name));
        let mut unused = names.iter().filter(|name| !in_use.contains(*name));
        unused.try_for_each(|name| self.blobs.remove(name))
    }

    fn write_file(&self, file: u64, segment: &[u8]) -> Result<(), StoreError> {
        let mut writer = self.blobs.create(&file_name(file))?;
        writer.append_unless_disk_low(segment)?;
        writer.finish_without_sync()
    }

    /// Reads a segment's file. Returns `None` if it is missing or damaged, in which case the
    /// segment is rebuilt.
    fn read_file(&self, file: u64) -> Option<bytes::Bytes> {
        let blob = self.blobs.open(&file_name(file)).ok()??;
        blob.read(0, usize::try_from(blob.bytes()).ok()?).ok()
    }

    fn remove_segment(&self, catalog: &mut Catalog, last: Seq) {
        catalog.segments.remove(&last).inspect(|segment| self.remove_file(segment.file));
    }

    fn remove_file(&self, file: u64) {
        // Ignore an error here. The next compaction tries to remove the file again, and reports it
        // if that fails.
        let _ = self.blobs.remove(&file_name(file));
    }
}

/// Returns the name of the segment file with this number. The first two characters of the name
/// spread the files over 16 directories.
fn file_name(file: u64) -> String {
    format!("{:02x}{file:016x}", file % 16)
}

impl Catalog {
    /// Reads the conversation's changes up to `head.last_change`, and marks the segments whose
    /// messages were edited or deleted.
    fn read_changes(
        &mut self,
        replica: &ShardReader,
        id: ConversationId,
        head: &ConversationHead,
    ) -> Result<(), StoreError> {
        while self.change < head.last_change {
            let changes = replica.changes(id, self.change, CHANGES_PER_READ)?;
            let edits = changes.iter().filter(|change| change.kind.alters_text());
            for seq in edits.filter_map(|change| change.kind.seq()) {
                if let Some((_, segment)) = self.segments.range_mut(seq..).next()
                    && segment.first.seq <= seq
                {
                    segment.changed = segment.changed.max(Some(seq));
                }
            }
            self.change = changes.last().map_or(head.last_change, |change| change.number);
        }
        Ok(())
    }
}

impl Lookup<'_> {
    /// Finds the candidate messages for this lookup in `file`, the contents of `segment`. Returns
    /// `None` if the file is malformed.
    fn search(&self, segment: Segment, file: &[u8], mut work: Work) -> Option<Found> {
        let offsets = segment::candidates(file, self.query)?.into_iter();
        let seqs = offsets.map(|offset| Seq(segment.first.seq.0 + u64::from(offset)));
        let candidates = seqs.filter(|seq| (self.from..=self.to).contains(seq)).collect();
        work.bytes += LOOKUP_WORK_BYTES;
        Some(Found::Indexed { first: segment.first, candidates, work })
    }
}
