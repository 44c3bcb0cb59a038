//! A foreign state replaces a shard's own: staged aside, decided in one row, then rolled forward.
//!
//! ```text
//! begin   nothing is staged
//! stage   rows lie under the staging prefix; the state is the old one
//! commit  the marker row is written and flushed: from here on the state is the new one, whatever crashes
//!         rows are moved into their places, the applied state is written and the marker goes, in one batch
//!         the staged rows are deleted
//! ```
//!
//! On opening, a marker means: roll forward again from the beginning, which is harmless; staged rows without a marker mean:
//! delete them. A replica that has no state yet has a shorter way, see `first`.
//!
//! Others read while rows are being moved. They never see half a conversation or half a user: messages come first, because
//! nobody misses the ones that no head speaks of yet, and the rows that are read together are written together. Both states
//! are prefixes of one log, so each conversation only ever moves forwards.

mod first;

use std::ops::Range;

use bytes::Bytes;
use chat::{ConversationId, UserId};
use cluster_config::SHARDS_MAX;
use proto::keys::{self, Key};
use raft::{AppliedState, Fatal, GroupId};
use store::StoreError;
use store::tables::{Batch, KeyRange, Row, RowView, Tables};

use super::applied;
use super::view::View;

/// Rows in one batch while moving or deleting: large enough that batches cost little, small enough that other shards'
/// writes find their turn in between. Tests move few rows and want to look between many writes.
const BATCH_ROWS: usize = if cfg!(test) { 4 } else { 1024 };
/// Bytes in one such batch: a thousand large messages at once had a node stand still until the others held it for dead.
pub(super) const BATCH_BYTES: usize = 256 << 10;

/// The one replacement of a shard's state that may be under way.
pub(super) struct Installation<'a> {
    group: GroupId,
    slots: Range<u16>,
    tables: &'a dyn Tables,
}

impl<'a> Installation<'a> {
    pub(super) fn new(group: GroupId, slots: Range<u16>, tables: &'a dyn Tables) -> Self {
        Self { group, slots, tables }
    }

    /// After a start: completes what was decided, and clears away what was not.
    pub(super) fn recover(&self) -> Result<(), Fatal> {
        if let Some(marker) = self.tables.get(&keys::installing(self.group))? {
            tracing::info!(group = %self.group, "completing the installation of a snapshot");
            self.roll_forward(marker)?;
        }
        self.clear()
    }

    pub(super) fn begin(&self) -> Result<(), Fatal> {
        self.clear()?;
        self.mark_if_first()
    }

    pub(super) fn stage(&self, rows: Vec<Row>) -> Result<(), Fatal> {
        let (is_first, mut writes) = (self.is_first()?, Writes::to(self.tables));
        for (key, value) in rows {
            if !self.owns(&key) {
                return Err(Fatal::new(format!("a snapshot holds a foreign row, {key:?}")));
            }
            match keys::parse(&key) {
                Ok(Key::MessageRef(..)) if planted::bug(planted::Bug::DedupeNotInSnapshot) => {}
                Ok(Key::Message(..)) if is_first => writes.put(key, value),
                _ => writes.put(keys::staging(self.group, &key), value),
            }
        }
        writes.write()
    }

    pub(super) fn commit(&self, applied: &AppliedState) -> Result<(), Fatal> {
        let counters = keys::staging(self.group, &keys::applied(self.group));
        let Some(row) = self.tables.get(&counters)? else {
            return Err(Fatal::new("a snapshot does not say how far its outbox is"));
        };
        let applied::Standing { counters, slots, .. } = applied::decode(&row)?;
        // Of its slots, not of those that this replica had: they may have become fewer.
        let slots = slots.unwrap_or_else(|| self.slots.clone());
        let marker = applied::encode(applied, counters, Some(&slots));
        if !self.is_first()? {
            let mut batch = Batch::new();
            batch.put(keys::installing(self.group), marker.clone());
            self.tables.write(batch)?;
            // The point of no return: staged rows and marker, or at least not the marker, are on the disk.
            self.tables.flush()?;
        }
        self.roll_forward(marker)?;
        self.clear()
    }

    /// Moves every staged row into its place. May be begun again any number of times.
    fn roll_forward(&self, marker: Bytes) -> Result<(), Fatal> {
        let slots = applied::decode(&marker)?.slots.unwrap_or_else(|| self.slots.clone());
        // What lies in the slots of a first state is not old: it has come with it.
        let old = if self.is_first()? { 0..0 } else { slots };
        if !planted::bug(planted::Bug::HalfSnapshotInstalled) {
            self.move_messages()?;
        }
        self.replace_rest(old)?;
        let mut batch = Batch::new();
        batch.put(keys::applied(self.group), marker);
        batch.delete(keys::installing(self.group));
        batch.delete(first::mark(self.group));
        self.tables.write(batch)?;
        Ok(self.tables.flush()?)
    }

    fn move_messages(&self) -> Result<(), Fatal> {
        let mut staged = self.staged()?;
        let mut writes = Writes::to(self.tables);
        while let Some((key, value)) = staged.next()? {
            if is_of_message(&parse(&key)?) {
                writes.put(key, value);
            }
            writes.write_if_full()?;
        }
        writes.write()
    }

    /// Walks old and staged rows side by side in the order of their keys: what is only old goes, what is staged is put.
    fn replace_rest(&self, slots: Range<u16>) -> Result<(), Fatal> {
        let mut old = View::open(self.group, slots, self.tables)?;
        let mut staged = self.staged()?;
        let (mut old_row, mut new_row) = (old.next()?, staged.next()?);
        let mut writes = Writes::to(self.tables);
        let mut together = None;
        while let Some(key) = least(old_row.as_ref(), new_row.as_ref()) {
            let parsed = parse(&key)?;
            let unit = Unit::of(&parsed);
            if unit.is_none() || unit != together {
                writes.write_if_full()?;
            }
            together = unit;
            let before = old_row.take_if(|(old, _)| *old == key);
            let after = new_row.take_if(|(new, _)| *new == key);
            match (before, &after) {
                // The applied state is written last, and the marks go with that.
                _ if matches!(parsed, Key::Applied(_) | Key::Installing(_)) => {}
                (Some(_), None) => writes.delete(key),
                (Some((_, before)), Some((_, after))) if before == *after => {}
                (_, Some((_, after))) if !is_of_message(&parsed) => writes.put(key, after.clone()),
                _ => {}
            }
            if old_row.is_none() {
                old_row = old.next()?;
            }
            if new_row.is_none() {
                new_row = staged.next()?;
            }
        }
        writes.write()
    }

    /// Deletes whatever has come of a state that is not installed.
    fn clear(&self) -> Result<(), Fatal> {
        self.take_back(|writes, key, _| writes.delete(key))?;
        let Staged(mut rows) = self.staged()?;
        let mut writes = Writes::to(self.tables);
        while let Some((key, _)) = rows.next()? {
            writes.delete(key);
            writes.write_if_full()?;
        }
        writes.write()
    }

    fn staged(&self) -> Result<Staged, Fatal> {
        let range = keys::staging_range(self.group);
        Ok(Staged(self.tables.view(KeyRange::new(range.start, range.end))?))
    }

    fn owns(&self, key: &[u8]) -> bool {
        let within = |range: Range<Bytes>| KeyRange::new(range.start, range.end).contains(key);
        within(keys::slot_range(self.slots.start, self.slots.end))
            || within(keys::outbox_range(self.group))
            || *key == *keys::applied(self.group)
    }
}

/// Many changes, as batches that leave room for those of other shards.
struct Writes<'a> {
    tables: &'a dyn Tables,
    batch: Batch,
    /// Of the values in it.
    bytes: usize,
}

impl<'a> Writes<'a> {
    fn to(tables: &'a dyn Tables) -> Self {
        Self { tables, batch: Batch::new(), bytes: 0 }
    }

    fn put(&mut self, key: Bytes, value: Bytes) {
        self.bytes += value.len();
        self.batch.put(key, value);
    }

    fn delete(&mut self, key: Bytes) {
        self.batch.delete(key);
    }

    fn write_if_full(&mut self) -> Result<(), Fatal> {
        let is_full = self.batch.len() >= BATCH_ROWS || self.bytes >= BATCH_BYTES;
        if is_full { self.write() } else { Ok(()) }
    }

    /// Waits for the disk before anybody has to: whoever finds the tables' buffer full may be the thread that sends heartbeats.
    fn write(&mut self) -> Result<(), Fatal> {
        if self.batch.is_empty() {
            return Ok(());
        }
        self.bytes = 0;
        self.tables.write(std::mem::take(&mut self.batch))?;
        if self.tables.would_wait() {
            self.tables.flush()?;
        }
        Ok(())
    }
}

/// Whether a foreign state is being moved into its place, of any group: its slots do not fit together then.
///
/// # Errors
/// When the tables cannot be read.
pub(crate) fn is_installing(tables: &dyn Tables) -> Result<bool, StoreError> {
    for group in (1..=SHARDS_MAX).map(GroupId) {
        if tables.get(&keys::installing(group))?.or(tables.get(&first::mark(group))?).is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Staged rows under their future keys.
struct Staged(Box<dyn RowView>);

impl Staged {
    fn next(&mut self) -> Result<Option<Row>, Fatal> {
        let Some((key, value)) = self.0.next()? else {
            return Ok(None);
        };
        let (_, future) = keys::decode_staging(&key).map_err(damaged)?;
        Ok(Some((key.slice_ref(future), value)))
    }
}

/// Rows that are read together and hence are written together.
#[derive(PartialEq, Eq)]
enum Unit {
    Conversation(ConversationId),
    User(UserId),
}

impl Unit {
    fn of(key: &Key) -> Option<Self> {
        match key {
            Key::Head(id) | Key::Member(id, _) | Key::Producer(id, _) | Key::Cursor(id, _) => {
                Some(Self::Conversation(*id))
            }
            Key::User(user) | Key::Device(user, _) | Key::Link(user, _) => {
                Some(Self::User(user.clone()))
            }
            _ => None,
        }
    }
}

fn is_of_message(key: &Key) -> bool {
    matches!(key, Key::Message(..) | Key::MessageRef(..))
}

fn least(one: Option<&Row>, other: Option<&Row>) -> Option<Bytes> {
    [one, other].into_iter().flatten().map(|(key, _)| key).min().cloned()
}

fn parse(key: &[u8]) -> Result<Key, Fatal> {
    keys::parse(key).map_err(damaged)
}

fn damaged(error: proto::DecodeError) -> Fatal {
    Fatal::new(format!("a row of a snapshot: {error}"))
}
