//! Crash-safe installation of a Raft snapshot: the rows are staged, one marker row commits them,
//! and they are then rolled forward into place.
//!
//! ```text
//! begin   previously staged rows are deleted
//! stage   rows are written under the staging prefix; the old state is still current
//! commit  the marker row is written and flushed: from here on the new state survives any crash
//!         the rows are moved into place
//!         the applied state is written and the marker deleted, in one batch
//!         the staged rows are deleted
//! ```
//!
//! On startup, a marker means that the roll-forward, which is idempotent, is repeated from the
//! beginning. Staged rows without a marker are deleted. A replica with no state yet takes a
//! shortcut: see `initial`.
//!
//! A *partial* snapshot replaces only the key ranges that are staged with it. If the old rows of
//! such a range are [lost](Tables::lost_ranges), the staged rows repair the range. The repair is
//! the last step, and reads of the range fail until it is done.
//!
//! Readers run concurrently with the roll-forward, but never see a partly updated conversation or
//! user:
//! * Messages are moved first. This is safe because no conversation head refers to the new ones
//!   yet.
//! * Rows that are read together are written in one batch.
//! * The old and the new state result from prefixes of the same log, so each conversation only
//!   moves forward.
//! * A slot's new changes are moved after its message patches, because the patches hold the texts
//!   of the reactions that those changes report.

mod initial;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use chat::{ChangeNumber, ConversationId, Seq, UserId};
use cluster_config::SHARDS_MAX;
use proto::keys::{self, Key};
use raft::{AppliedState, FatalError, GroupId};
use store::StoreError;
use store::tables::{Batch, KeyRange, Row, RowView, Tables};

use super::applied;
use super::damage::retry_after_damage;
use super::snapshot_view::shard_ranges;

/// Rows per write batch while moving or deleting: enough to amortise the cost of a batch, few
/// enough that other shards' writes can interleave. Small in tests, which move few rows and inspect
/// the state between writes.
const BATCH_ROWS_MAX: usize = if cfg!(test) { 4 } else { 1024 };
/// A write batch is full once its values have this many bytes. Without this limit, a batch of a
/// thousand large messages stalled a node until its peers considered it dead.
pub(super) const BATCH_BYTES_MAX: usize = 256 << 10;

/// Installs a snapshot into one shard. At most one installation per shard is in progress.
pub(super) struct SnapshotInstaller<'a> {
    group: GroupId,
    slots: Range<u16>,
    tables: &'a dyn Tables,
}

impl<'a> SnapshotInstaller<'a> {
    pub(super) fn new(group: GroupId, slots: Range<u16>, tables: &'a dyn Tables) -> Self {
        Self { group, slots, tables }
    }

    /// Completes a committed installation after a restart, and discards an uncommitted one.
    pub(super) fn recover(&self) -> Result<(), FatalError> {
        if let Some(marker) = self.tables.get(&keys::installing(self.group))? {
            tracing::info!(group = %self.group, "resuming an interrupted snapshot installation");
            self.roll_forward(marker, false)?;
        }
        self.discard_staged()
    }

    pub(super) fn begin(&self) -> Result<(), FatalError> {
        self.discard_staged()?;
        self.mark_initial_if_empty()
    }

    pub(super) fn stage(&self, rows: Vec<Row>) -> Result<(), FatalError> {
        let is_initial = self.is_initial()?;
        let mut writer = BatchWriter::new(self.tables);
        for (key, value) in rows {
            if !self.owns(&key) {
                if within(keys::slot_range(0, chat::SLOTS), &key) {
                    // Skip a row of a slot that this replica does not own, because another group on
                    // this node may own that slot. A snapshot from before a split has such rows;
                    // see `can_commit`.
                    continue;
                }
                return Err(FatalError::new(format!(
                    "snapshot contains a row that does not belong to this shard: {key:?}"
                )));
            }
            planted::bug!(DedupeNotInSnapshot if keys::decode_message_ref(&key).is_ok() => continue);
            match keys::parse(&key) {
                Ok(Key::Message(..)) if is_initial => writer.put(key, value),
                _ => writer.put(keys::staging(self.group, &key), value),
            }
        }
        writer.write()
    }

    /// Stages the key ranges of a partial snapshot.
    pub(super) fn stage_ranges(&self, ranges: Vec<KeyRange>) -> Result<(), FatalError> {
        let mut writer = BatchWriter::new(self.tables);
        // Always stage one extra, empty key range. The presence of staged ranges is what marks a
        // snapshot as partial. If the snapshot does not differ from this replica's rows, `ranges`
        // is empty, and without the extra range it would be mistaken for a full snapshot.
        for KeyRange { start, end } in ranges.into_iter().chain([KeyRange::new("", "")]) {
            writer.put(self.staged_range_key(&start), end);
        }
        writer.write()
    }

    /// Returns the key under which a partial snapshot's range is staged, given the range's `start`.
    /// The value under that key is the range's end.
    ///
    /// The key of a staged row has the staging prefix once, and the key of a staged range has it
    /// twice. The two cannot be confused, because no row of a snapshot begins with that prefix.
    fn staged_range_key(&self, start: &[u8]) -> Bytes {
        keys::staging(self.group, &keys::staging(self.group, start))
    }

    /// Returns the key ranges of the staged snapshot if it is a partial one, or `None` if it is a
    /// full snapshot.
    fn staged_ranges(&self) -> Result<Option<Vec<KeyRange>>, FatalError> {
        let prefix = self.staged_range_key(&[]);
        let mut rows = self.tables.view(KeyRange::with_prefix(&prefix))?;
        let mut ranges = Vec::new();
        while let Some((key, end)) = rows.next()? {
            ranges.push(KeyRange::new(key.slice(prefix.len()..), end));
        }
        Ok((!ranges.is_empty()).then(|| KeyRange::union(ranges)))
    }

    /// Returns whether all slots of the staged snapshot belong to this replica.
    ///
    /// An empty replica starts with only its shard's current slots. A snapshot that was taken
    /// before a split also covers the slots that were split off, and so cannot be committed.
    pub(super) fn can_commit(&self) -> Result<bool, FatalError> {
        let key = keys::staging(self.group, &keys::applied(self.group));
        let Some(row) = self.tables.get(&key)? else { return Ok(true) };
        let slots = applied::decode(&row)?.slots;
        Ok(slots.is_none_or(|slots| self.slots.start <= slots.start && slots.end <= self.slots.end))
    }

    pub(super) fn commit(&self, applied: &AppliedState) -> Result<(), FatalError> {
        let applied_key = keys::applied(self.group);
        let mut row = self.tables.get(&keys::staging(self.group, &applied_key))?;
        if row.is_none() && self.tables.get(&self.staged_range_key(&[]))?.is_some() {
            // A partial snapshot omits the applied-state row if that row is unchanged. This happens
            // when the snapshot was taken at the log entry that this replica applied last. In that
            // case, use this replica's own row.
            row = self.tables.get(&applied_key)?;
        }
        let Some(row) = row else {
            return Err(FatalError::new(
                "snapshot has no applied-state row with the outbox counters",
            ));
        };
        let applied::AppliedRow { counters, feed, slots, .. } = applied::decode(&row)?;
        // Use the snapshot's slots, not this replica's: a split may have reduced them.
        let slots = slots.unwrap_or_else(|| self.slots.clone());
        let marker = applied::encode(applied, counters, feed, Some(&slots));
        let is_initial = self.is_initial()?;
        if !is_initial {
            let mut batch = Batch::new();
            batch.put(keys::installing(self.group), marker.clone());
            self.tables.write(batch)?;
            // This flush is the commit point. If the marker is on disk after a crash, all the
            // staged rows are on disk too.
            self.tables.flush()?;
        }
        self.roll_forward(marker, is_initial)?;
        self.discard_staged()
    }

    /// Moves every staged row into place. Idempotent.
    fn roll_forward(&self, marker: Bytes, is_initial: bool) -> Result<(), FatalError> {
        let slots = applied::decode(&marker)?.slots.unwrap_or_else(|| self.slots.clone());
        retry_after_damage(self.tables, || self.move_rows(slots.clone(), is_initial))?;
        let mut batch = Batch::new();
        batch.put(keys::applied(self.group), marker);
        batch.delete(keys::installing(self.group));
        batch.delete(initial::marker_key(self.group));
        self.tables.write(batch)?;
        Ok(self.tables.flush()?)
    }

    fn move_rows(&self, slots: Range<u16>, is_initial: bool) -> Result<(), FatalError> {
        let [slot_rows, _applied, outbox, feed] = shard_ranges(self.group, slots);
        let mut owned = vec![slot_rows, outbox, feed];
        let lost = self.tables.lost_ranges()?;
        let staging = KeyRange::from(keys::staging_range(self.group));
        if lost.iter().any(|lost| lost.overlaps(&staging)) {
            // Staged rows were lost, so the new state is incomplete, and the old state is partly
            // overwritten. Mark all of the shard's rows as lost, so that none is read until another
            // replica has confirmed or replaced it.
            tracing::error!(group = %self.group, "a snapshot was damaged while it was installed; fetching it again");
            return Ok(owned.iter().try_for_each(|range| self.tables.mark_lost(range))?);
        }
        if is_initial {
            // An initial installation (the first snapshot of an empty replica) writes its messages
            // directly into the slots. So the rows in the slots came from this snapshot, and must
            // not be replaced as if they were old state. Remove the slots' key range from the
            // ranges to replace.
            owned.remove(0);
        }
        let mut staged = self.staged_ranges()?;
        planted::bug!(RepairKeepsRows => staged = staged.map(|it| intersections(&it, &lost)));
        let replaced = match staged {
            Some(staged) => intersections(&staged, &owned),
            None => owned,
        };
        self.move_messages()?;
        self.replace_other_rows(replaced.iter().flat_map(|range| range.without(&lost)).collect())?;
        for range in intersections(&replaced, &lost) {
            let mut staged = self.staged_rows_in(&range);
            self.tables.repair(&range, &mut std::iter::from_fn(|| staged.next().transpose()))?;
        }
        Ok(())
    }

    fn move_messages(&self) -> Result<(), FatalError> {
        planted::bug!(PartialSnapshotInstall => return Ok(()));
        let mut staged = self.staged_rows();
        let mut writer = BatchWriter::new(self.tables);
        while let Some((key, value)) = staged.next()? {
            if is_message_row(&parse_key(&key)?) {
                writer.put(key, value);
            }
            writer.write_if_full()?;
        }
        writer.write()
    }

    /// Walks the old rows of `ranges` and the staged rows together, in key order. Deletes the rows
    /// that the snapshot lacks, and writes those that differ. Skips message rows, which were
    /// already moved.
    fn replace_other_rows(&self, ranges: Vec<KeyRange>) -> Result<(), FatalError> {
        let mut old = RangeRows::new(self.tables, ranges);
        let mut staged = self.staged_rows();
        let mut old_row = old.next()?;
        let mut new_row = staged.next()?;
        let mut writer = BatchWriter::new(self.tables);
        let mut previous_unit = None;
        let mut new_changes = BTreeMap::<ConversationId, ChangeNumber>::new();
        while let Some(key) = min_key(old_row.as_ref(), new_row.as_ref()) {
            if new_changes
                .keys()
                .next()
                .is_some_and(|id| !key.starts_with(&id.slot().to_be_bytes()))
            {
                self.move_changes(std::mem::take(&mut new_changes), &mut writer)?;
            }
            let parsed = parse_key(&key)?;
            let unit = AtomicUnit::from_key(&parsed);
            if unit.is_none() || unit != previous_unit {
                writer.write_if_full()?;
            }
            previous_unit = unit;
            let before = old_row.take_if(|(old, _)| *old == key);
            let after = new_row.take_if(|(new, _)| *new == key);
            match (before, &after) {
                // The applied state is written last, in the batch that deletes the markers.
                _ if matches!(parsed, Key::Applied(_) | Key::Installing(_)) => {}
                (None, Some(_)) if let Key::Change(id, number) = parsed => {
                    new_changes.entry(id).or_insert(number);
                }
                (Some(_), None) => writer.delete(key),
                (Some((_, before)), Some((_, after))) if before == *after => {}
                (_, Some((_, after))) if !is_message_row(&parsed) => writer.put(key, after.clone()),
                _ => {}
            }
            if old_row.is_none() {
                old_row = old.next()?;
            }
            if new_row.is_none() {
                new_row = staged.next()?;
            }
        }
        self.move_changes(new_changes, &mut writer)?;
        writer.write()
    }

    /// Moves staged change rows (edits, reactions and so on) into place. `from` names the
    /// conversations, and for each one the first change number to move.
    fn move_changes(
        &self,
        from: BTreeMap<ConversationId, ChangeNumber>,
        writer: &mut BatchWriter<'_>,
    ) -> Result<(), FatalError> {
        for (id, first) in from {
            let range = keys::change(id, first)..keys::change(id, ChangeNumber(u64::MAX));
            let mut staged = self.staged_rows_in(&range.into());
            while let Some((key, value)) = staged.next()? {
                writer.put(key, value);
                writer.write_if_full()?;
            }
        }
        Ok(())
    }

    /// Deletes the staged rows and any rows of an unfinished initial installation.
    fn discard_staged(&self) -> Result<(), FatalError> {
        let staging = KeyRange::from(keys::staging_range(self.group));
        retry_after_damage(self.tables, || {
            self.discard_lost_rows(&staging)?;
            self.undo_initial(|writer, key, _| writer.delete(key))?;
            let mut rows = self.tables.view(staging.clone())?;
            let mut writer = BatchWriter::new(self.tables);
            while let Some((key, _)) = rows.next()? {
                writer.delete(key);
                writer.write_if_full()?;
            }
            writer.write()
        })
    }

    fn staged_rows(&self) -> StagedRows<'a> {
        let staged_ranges = KeyRange::with_prefix(&self.staged_range_key(&[]));
        let ranges = KeyRange::from(keys::staging_range(self.group)).without(&[staged_ranges]);
        StagedRows(RangeRows::new(self.tables, ranges))
    }

    /// Returns the staged rows whose final keys are in `range`.
    fn staged_rows_in(&self, range: &KeyRange) -> StagedRows<'a> {
        let staged = keys::staging(self.group, &range.start)..keys::staging(self.group, &range.end);
        StagedRows(RangeRows::new(self.tables, vec![staged.into()]))
    }

    fn owns(&self, key: &[u8]) -> bool {
        within(keys::slot_range(self.slots.start, self.slots.end), key)
            || within(keys::outbox_range(self.group), key)
            || within(keys::feed_range(self.group), key)
            || *key == *keys::applied(self.group)
    }
}

fn within(range: Range<Bytes>, key: &[u8]) -> bool {
    KeyRange::new(range.start, range.end).contains(key)
}

/// Splits many writes into bounded batches, so that other shards' writes can interleave.
struct BatchWriter<'a> {
    tables: &'a dyn Tables,
    batch: Batch,
    /// Total size of the values in `batch`.
    bytes: usize,
}

impl<'a> BatchWriter<'a> {
    fn new(tables: &'a dyn Tables) -> Self {
        Self { tables, batch: Batch::new(), bytes: 0 }
    }

    fn put(&mut self, key: Bytes, value: Bytes) {
        self.bytes += value.len();
        self.batch.put(key, value);
    }

    fn delete(&mut self, key: Bytes) {
        self.batch.delete(key);
    }

    fn write_if_full(&mut self) -> Result<(), FatalError> {
        let is_full = self.batch.len() >= BATCH_ROWS_MAX || self.bytes >= BATCH_BYTES_MAX;
        if is_full { self.write() } else { Ok(()) }
    }

    /// Writes the batch, and then flushes the tables if the next write would block.
    ///
    /// Without the flush, another thread could find the tables' buffer full and have to wait. That
    /// could be the thread that sends heartbeats.
    fn write(&mut self) -> Result<(), FatalError> {
        if self.batch.is_empty() {
            return Ok(());
        }
        self.bytes = 0;
        self.tables.write(std::mem::take(&mut self.batch))?;
        if self.tables.would_block() {
            self.tables.flush()?;
        }
        Ok(())
    }
}

/// Returns whether any group is moving a snapshot into place. If so, the rows of its slots are not
/// consistent with each other.
///
/// # Errors
/// If the tables cannot be read.
pub fn is_installing(tables: &dyn Tables) -> Result<bool, StoreError> {
    for group in (1..=SHARDS_MAX).map(GroupId) {
        if tables
            .get(&keys::installing(group))?
            .or(tables.get(&initial::marker_key(group))?)
            .is_some()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the keys that are both in one of `ranges` and in one of `others`, in ascending order.
fn intersections(ranges: &[KeyRange], others: &[KeyRange]) -> Vec<KeyRange> {
    let parts = ranges.iter().flat_map(|range| {
        others.iter().filter(|other| other.overlaps(range)).map(|other| other.intersection(range))
    });
    KeyRange::union(parts)
}

/// Iterates over the rows of several key ranges in ascending order. It opens each range only when
/// it reaches that range.
struct RangeRows<'a> {
    tables: &'a dyn Tables,
    ranges: std::vec::IntoIter<KeyRange>,
    view: Option<Box<dyn RowView>>,
}

impl<'a> RangeRows<'a> {
    fn new(tables: &'a dyn Tables, ranges: Vec<KeyRange>) -> Self {
        Self { tables, ranges: ranges.into_iter(), view: None }
    }

    fn next(&mut self) -> Result<Option<Row>, StoreError> {
        loop {
            if let Some(view) = &mut self.view
                && let Some(row) = view.next()?
            {
                return Ok(Some(row));
            }
            let Some(range) = self.ranges.next() else { return Ok(None) };
            self.view = Some(self.tables.view(range)?);
        }
    }
}

/// Iterates over staged rows, yielding each under its final key.
struct StagedRows<'a>(RangeRows<'a>);

impl StagedRows<'_> {
    fn next(&mut self) -> Result<Option<Row>, StoreError> {
        let Some((key, value)) = self.0.next()? else {
            return Ok(None);
        };
        let (_, final_key) = keys::decode_staging(&key).expect("only staged rows are read");
        Ok(Some((key.slice_ref(final_key), value)))
    }
}

/// A set of rows that are read together and must therefore be written in one batch.
#[derive(PartialEq, Eq)]
enum AtomicUnit {
    Conversation(ConversationId),
    Patch(ConversationId, Seq),
    User(UserId),
}

impl AtomicUnit {
    fn from_key(key: &Key) -> Option<Self> {
        match key {
            Key::Head(id)
            | Key::Member(id, _)
            // A channel's member rows are written together with its head row, which holds the last
            // seq. If the new head were written first, a member who has been removed could still
            // read all messages up to that seq.
            | Key::ChannelMember(id, _)
            | Key::ChannelAuthor(id, _)
            | Key::SenderState(id, _)
            | Key::Cursor(id, _)
            | Key::Blocks(id)
            | Key::Receipts(id)
            | Key::DormantMembers(id)
            | Key::MemberHistory(id, _)
            | Key::Usage(id, _) => Some(Self::Conversation(*id)),
            Key::MessagePatch(id, seq) | Key::EditedField(id, seq, _) => {
                Some(Self::Patch(*id, *seq))
            }
            Key::User(user)
            | Key::Device(user, _)
            | Key::ListEntry(user, _)
            | Key::ListIndex(user, ..)
            | Key::ListTag(user, ..)
            | Key::ListChange(user, ..)
            | Key::DeviceBacklog(user, ..)
            | Key::ListHead(user) => Some(Self::User(user.clone())),
            _ => None,
        }
    }
}

fn is_message_row(key: &Key) -> bool {
    matches!(key, Key::Message(..) | Key::MessageRef(..))
}

fn min_key(one: Option<&Row>, other: Option<&Row>) -> Option<Bytes> {
    [one, other].into_iter().flatten().map(|(key, _)| key).min().cloned()
}

fn parse_key(key: &[u8]) -> Result<Key, FatalError> {
    keys::parse(key).map_err(corrupt_row)
}

fn corrupt_row(error: proto::DecodeError) -> FatalError {
    FatalError::new(format!("corrupt snapshot row: {error}"))
}
