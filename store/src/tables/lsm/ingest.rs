//! Writes a batch as two new sorted runs: one of history rows (such as messages), and one of all
//! other rows.
//!
//! Each key is looked up first. For a new key, the lookup costs only a few filter probes. For an
//! existing key, it yields the value that is being replaced. That value is needed to update the
//! partition's size and checksum (its *summary*) and each file's garbage statistics.
//!
//! `docs/design/table-engine.md` follows one message through the engine, and through a repair.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::block::{Entry, Generation};
use super::filter::KeyHash;
use super::lookup::{Found, RunLookup, find_newest};
use super::manifest::{LostRange, Manifest, PartitionState, Run, RunContents, RunFile};
use super::output::{FileSet, RunWriter};
use super::storage::Storage;
use crate::StoreError;
use crate::tables::{Overwrite, Partition, RowChange, RowLayout, RowSummary};

/// Writes `changes`, whose keys are strictly ascending. Returns the manifest that includes them.
pub(super) fn ingest(
    storage: &Storage,
    file_set: &mut FileSet,
    current: &Manifest,
    changes: &[RowChange],
) -> Result<Manifest, StoreError> {
    let layout = &storage.layout;
    let mut next = current.clone();
    next.generation += 1;
    let partitions = Arc::make_mut(&mut next.partitions);
    let by_partition = group_by_partition(layout, changes);
    let mut new_runs = Vec::new();
    for contents in [RunContents::History, RunContents::State] {
        let mut batch = BatchWriter {
            layout,
            generation: next.generation,
            lookups: RunLookup::for_batch(storage, &current.runs),
            runs: &mut next.runs,
            private_deletions: &mut next.private_deletions,
            lost: &mut next.lost,
            output: RunWriter::new(storage, file_set, contents),
        };
        for (partition, changes) in &by_partition {
            let state = partitions.entry(*partition).or_default();
            for change in changes.iter().filter(|it| contents.may_include(layout, &it.key)) {
                batch.write(change, state)?;
            }
        }
        new_runs.push(Run { files: batch.output.finish()?, contents, ..Run::default() });
    }
    let mut new_horizons = BTreeSet::new();
    for (partition, changes) in by_partition {
        if (layout.is_vital)(partition.prefix()) {
            copy_vital_rows(Arc::make_mut(&mut next.vital_rows), changes);
        }
        let state = partitions.entry(partition).or_default();
        // Tombstones are kept so that an incremental reader, such as a backup, learns of deletions.
        // But if more bytes have been deleted than remain in the partition, it is cheaper for that
        // reader to read all remaining rows instead. In that case, advance the tombstone horizon,
        // the generation up to which tombstones may be dropped.
        if state.deleted_bytes > state.summary.bytes {
            state.tombstone_horizon = next.generation;
            state.deleted_bytes = 0;
            new_horizons.insert(partition);
        }
    }
    for run in new_runs.into_iter().filter(|run| !run.files.is_empty()) {
        let position = if run.contents == RunContents::State { 0 } else { next.state_runs() };
        next.runs.insert(position, run);
    }
    count_tombstones_as_dead(layout, &mut next.runs, &new_horizons);
    Ok(next)
}

fn group_by_partition<'a>(
    layout: &RowLayout,
    mut changes: &'a [RowChange],
) -> Vec<(Partition, &'a [RowChange])> {
    let mut groups = Vec::new();
    while let Some(first) = changes.first() {
        let partition = layout.partition(&first.key);
        let count = changes.iter().take_while(|it| it.key.starts_with(partition.prefix())).count();
        let (group, rest) = changes.split_at(count);
        groups.push((partition, group));
        changes = rest;
    }
    groups
}

fn copy_vital_rows(copy: &mut BTreeMap<Vec<u8>, Vec<u8>>, changes: &[RowChange]) {
    for RowChange { key, value } in changes {
        match value {
            Some(value) => copy.insert(key.to_vec(), value.to_vec()),
            None => copy.remove(&key[..]),
        };
    }
}

struct BatchWriter<'a> {
    layout: &'a RowLayout,
    generation: Generation,
    lookups: Vec<RunLookup<'a>>,
    /// The next manifest's copies of the runs that `lookups` search. Writing the batch updates the
    /// garbage statistics in these copies.
    runs: &'a mut [Run],
    private_deletions: &'a mut Arc<BTreeMap<Vec<u8>, Generation>>,
    lost: &'a mut [LostRange],
    output: RunWriter<'a>,
}

impl BatchWriter<'_> {
    fn write(
        &mut self,
        change: &RowChange,
        partition: &mut PartitionState,
    ) -> Result<(), StoreError> {
        let key = &change.key[..];
        let new = change.value.as_deref();
        let hash = KeyHash::new(key);
        let previous = find_newest(&mut self.lookups, key, hash)?;
        let old = previous.as_ref().and_then(|(_, found)| found.entry.value);
        // If this key is inside a lost range (a range that damage has made unreadable), the change
        // may replace or delete a version that was lost. The lost value is unknown, so it cannot be
        // subtracted from the summary. Mark the range as changed to record that.
        //
        // Inserting a new row needs no mark: it only adds to the summary, which stays correct.
        if old.is_some() || new.is_none() {
            let affected = self.lost.iter_mut().filter(|lost| lost.keys.contains(key));
            affected.for_each(|lost| lost.is_changed = true);
        }
        if old == new {
            return Ok(());
        }
        let mut entry = Entry { key, value: new, written: self.generation, erased: 0 };
        if let Some((run, Found { file, entry: previous })) = previous {
            self.runs[run].files[file].garbage.dead_bytes += previous.byte_len();
            entry.erased = previous.erased;
        }
        if let Some(new) = new {
            partition.summary += RowSummary::of_row(key, new);
        }
        if let Some(old) = old {
            let removed = RowSummary::of_row(key, old);
            partition.summary -= removed;
            partition.deleted_bytes += if new.is_none() { removed.bytes } else { 0 };
            let erases_key = new.is_none() && (self.layout.is_key_private)(key);
            if erases_key {
                let prefix = key.get(..=(self.layout.partition_len)(key)).unwrap_or(key);
                Arc::make_mut(self.private_deletions).insert(prefix.to_vec(), self.generation);
            }
            if erases_key || (self.layout.erases)(&Overwrite { key, old, new }) {
                entry.erased = self.generation;
                self.mark_all_versions_erased(key, hash)?;
            }
        }
        self.output.add(entry, hash)
    }

    /// Marks every file that has a version of `key` as holding erased content. Marking only the
    /// replaced version is not enough, because older versions may have the same content.
    fn mark_all_versions_erased(&mut self, key: &[u8], hash: KeyHash) -> Result<(), StoreError> {
        for (lookup, run) in self.lookups.iter_mut().zip(&mut *self.runs) {
            if let Some(found) = lookup.find_stored(key, hash)? {
                run.files[found.file].garbage.mark_erased(self.generation);
            }
        }
        Ok(())
    }
}

/// Counts the tombstones of the files that overlap `partitions` as dead bytes. The tombstone
/// horizon of these partitions (the generation up to which tombstones may be dropped) has just
/// advanced, so their tombstones are no longer needed.
fn count_tombstones_as_dead(
    layout: &RowLayout,
    runs: &mut [Run],
    partitions: &BTreeSet<Partition>,
) {
    let files = runs.iter_mut().flat_map(|run| &mut run.files);
    for RunFile { sst, garbage } in files.filter(|file| file.garbage.tombstone_bytes > 0) {
        let spanned = layout.partition(&sst.first_key)..=layout.partition(&sst.last_key);
        if partitions.range(spanned).next().is_some() {
            garbage.dead_bytes += std::mem::take(&mut garbage.tombstone_bytes);
        }
    }
}
