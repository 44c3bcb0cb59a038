//! A replica's first state: its messages go straight into their places, so that a new node writes most of its bytes once and not twice.
//!
//! There is no old state to keep, so nothing is decided beforehand. A mark says "no row of this shard counts" until the batch that writes
//! the applied state takes it away; who finds it after a crash deletes them all. Nobody reads those messages meanwhile: no head speaks
//! of them. Decision 41.

use bytes::Bytes;
use proto::keys;
use raft::{Fatal, GroupId};

use super::{Installation, View, Writes};

/// The key of the mark: a staged row, which a release that knows no such mark deletes with the others.
pub(super) fn mark(group: GroupId) -> Bytes {
    keys::staging(group, &keys::installing(group))
}

impl Installation<'_> {
    /// Takes this way if the shard has no row at all.
    pub(super) fn mark_if_first(&self) -> Result<(), Fatal> {
        let mut writes = Writes::to(self.tables);
        if self.present()?.next()?.is_none() {
            writes.put(mark(self.group), Bytes::new());
        }
        writes.write()
    }

    /// Whether a first state is on its way in: then what lies in the shard's slots is no state.
    pub(in crate::shard) fn is_first(&self) -> Result<bool, Fatal> {
        Ok(self.tables.get(&mark(self.group))?.is_some())
    }

    /// The first entries of the log have come after all, and need the slots: the messages are staged like any others.
    pub(in crate::shard) fn make_way(&self) -> Result<(), Fatal> {
        self.take_back(|writes, key, value| {
            writes.put(keys::staging(self.group, &key), value);
            writes.delete(key);
        })
    }

    /// Has `remove` take each row of an unfinished first state out of its place; the mark goes last.
    pub(super) fn take_back(
        &self,
        remove: impl Fn(&mut Writes<'_>, Bytes, Bytes),
    ) -> Result<(), Fatal> {
        if !self.is_first()? {
            return Ok(());
        }
        let (mut rows, mut writes) = (self.present()?, Writes::to(self.tables));
        while let Some((key, value)) = rows.next()? {
            remove(&mut writes, key, value);
            writes.write_if_full()?;
        }
        writes.delete(mark(self.group));
        writes.write()
    }

    /// All rows of the shard. Its slots are those that it had at first for as long as it has applied nothing.
    fn present(&self) -> Result<View, Fatal> {
        View::open(self.group, self.slots.clone(), self.tables)
    }
}
