//! Compaction, which rewrites entries in one of two ways: *merging* several runs, or *cleaning* one
//! file, which rewrites it without its erased content and other garbage.
//!
//! Both write at most one file in a step, and leave out every entry that a newer run replaces. So a
//! new file holds no erased content.
//!
//! `docs/design/table-engine.md` follows one message through the engine, and through a repair.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::block::{Entry, Generation};
use super::filter::KeyHash;
use super::lookup::{RunLookup, find_newest};
use super::manifest::{Manifest, Run, RunContents, RunFile};
use super::output::{FileSet, RunWriter};
use super::scan::{MergedScan, ScanSpec};
use super::storage::{FileId, Storage};
use crate::StoreError;
use crate::tables::{Engine, KeyRange, successor_key};

/// A run is merged with all newer runs once they are together this many times its size (size-tiered
/// compaction).
///
/// Each time the data triples, a lookup has one more run to check, and a row is rewritten at most
/// once more.
const SIZE_RATIO: u64 = 2;
/// Sets the minimum size that a run is assumed to have when runs are compared for merging: the
/// target file size divided by this number. Without that minimum, tiny runs would form size tiers
/// of their own.
const RUN_SIZE_MIN_DIVISOR: u64 = 32;
/// A merge step ends after it has read as much data as fits in this many files, even if it dropped
/// most of the entries.
const STEP_INPUT_FILES_MAX: u64 = 4;

/// Returns how many of the newest runs are due to be merged.
fn runs_to_merge(runs: &[Run], run_bytes_min: u64) -> Option<usize> {
    let mut newer_bytes = 0;
    let mut count = None;
    for (position, run) in runs.iter().take_while(|run| run.merge_inputs == 0).enumerate() {
        let bytes = run.file_bytes().max(run_bytes_min);
        if newer_bytes >= SIZE_RATIO * bytes {
            count = Some(position + 1);
        }
        newer_bytes += bytes;
    }
    count
}

/// Returns which kinds of rows the output of a merge may hold: history rows (such as messages),
/// other rows, or a mix of both.
///
/// It is enough to look at the last input, which is the oldest. Mixed runs are always the oldest
/// runs, so if any input is mixed, the last one is.
fn merged_contents(inputs: &[Run]) -> RunContents {
    inputs.last().expect("a merge has inputs").contents
}

/// Advances a merge by one step. Returns the next manifest, or `None` if there is nothing to merge.
///
/// If several merges are in progress, the one with the newest runs goes first, so that a long merge
/// does not hold up the short ones.
pub(super) fn merge_step(
    storage: &Storage,
    file_set: &mut FileSet,
    current: &Manifest,
) -> Result<Option<Manifest>, StoreError> {
    let mut next = current.clone();
    let run_bytes_min = file_set.target_bytes / RUN_SIZE_MIN_DIVISOR;
    // The runs of history rows (such as messages) come after the runs of all other rows (the state
    // runs). Handle the history runs first, because inserting a run among the state runs shifts the
    // positions of all later runs.
    let state_runs = next.state_runs();
    for tier in [state_runs..next.runs.len(), 0..state_runs] {
        let runs = &next.runs[tier.clone()];
        if let Some(merge_inputs) = runs_to_merge(runs, run_bytes_min) {
            let contents = merged_contents(&runs[..merge_inputs]);
            next.runs.insert(tier.start, Run { merge_inputs, contents, ..Run::default() });
        }
    }
    let Some(output) = next.runs.iter().position(|run| run.merge_inputs > 0) else {
        return Ok(None);
    };
    let inputs = output + 1..output + 1 + next.runs[output].merge_inputs;
    let copied = copy_live_entries(storage, file_set, &next, inputs.clone(), KeyRange::all())?;
    next.runs[output].files.extend(copied.files);
    match copied.next_key {
        Some(next_key) => {
            for input in &mut next.runs[inputs] {
                input.files.drain(..input.lower_bound(&next_key));
                input.start.clone_from(&next_key);
            }
        }
        None => {
            next.runs.drain(inputs);
            next.runs[output].merge_inputs = 0;
        }
    }
    Ok(Some(next))
}

/// Limits one pass of file cleaning to the garbage that existed when the pass began. Later garbage
/// is left to the next pass, so that each pass terminates.
#[derive(Clone, Copy)]
pub(super) struct CleaningScope {
    pub(super) generation: Generation,
    pub(super) next_file: FileId,
}

impl CleaningScope {
    fn includes(&self, RunFile { sst, garbage }: &RunFile) -> bool {
        let is_mostly_dead = 2 * garbage.dead_bytes > sst.entry_bytes;
        garbage.erased_since.is_some_and(|since| since <= self.generation)
            || (is_mostly_dead && sst.id() < self.next_file)
    }
}

/// Rewrites one file that holds erased content or is mostly dead. Returns the next manifest, or
/// `None` if there is no such file.
pub(super) fn clean_step(
    storage: &Storage,
    file_set: &mut FileSet,
    current: &Manifest,
    scope: CleaningScope,
) -> Result<Option<Manifest>, StoreError> {
    // Clean the oldest runs first, because a tombstone can be dropped only after the older versions
    // that it hides are gone.
    //
    // The order matters when the key itself must be erased from the disk (`is_key_private`),
    // because the tombstone contains the key. With the oldest runs cleaned first, the tombstone can
    // be dropped as soon as its own file is cleaned, so the new file does not need cleaning again.
    let found = current.runs.iter().enumerate().rev().find_map(|(position, run)| {
        Some((position, run.files.iter().position(|file| scope.includes(file))?))
    });
    let Some((run, file)) = found else { return Ok(None) };
    let sst = &current.runs[run].files[file].sst;
    let mut replacements = Vec::new();
    let mut next_key = Some(sst.first_key.clone());
    // This loop usually runs once. It runs more often only if the file was written at a time when
    // the target file size was larger. The file's entries then have to be spread over several new
    // files.
    while let Some(start) = next_key {
        let keys = KeyRange::new(start, successor_key(&sst.last_key));
        let copied = copy_live_entries(storage, file_set, current, run..run + 1, keys)?;
        replacements.extend(copied.files);
        next_key = copied.next_key;
    }
    for RunFile { garbage, .. } in &mut replacements {
        // The cleaning kept the tombstones in the new file because they are still needed. Cleaning
        // the file again would not drop them either, so do not count their bytes as dead.
        garbage.tombstone_bytes += std::mem::take(&mut garbage.dead_bytes);
    }
    let mut next = current.clone();
    next.runs[run].files.splice(file..=file, replacements);
    Ok(Some(next))
}

struct Copied {
    files: Vec<RunFile>,
    /// The first key that is left for the next step.
    next_key: Option<Vec<u8>>,
}

/// Returns whether a tombstone must be kept even if it hides no older version, because incremental
/// readers, such as backups, need it to learn of the deletion.
fn is_kept_for_readers(storage: &Storage, manifest: &Manifest, tombstone: Entry<'_>) -> bool {
    let partition = manifest.partitions.get(&storage.layout.partition(tombstone.key));
    partition.is_some_and(|partition| tombstone.written > partition.tombstone_horizon)
        && !(storage.layout.is_key_private)(tombstone.key)
}

/// Copies the entries of the runs `inputs` that are still needed, until one file is full.
fn copy_live_entries(
    storage: &Storage,
    file_set: &mut FileSet,
    manifest: &Manifest,
    inputs: Range<usize>,
    keys: KeyRange,
) -> Result<Copied, StoreError> {
    let mut newer = RunLookup::for_batch(storage, &manifest.runs[..inputs.start]);
    let mut older = RunLookup::for_batch(storage, &manifest.runs[inputs.end..]);
    let contents = merged_contents(&manifest.runs[inputs.clone()]);
    let mut scan = MergedScan::new(&manifest.runs[inputs], &ScanSpec::sequential(keys));
    let mut input_bytes_left = STEP_INPUT_FILES_MAX * file_set.target_bytes;
    let mut output = RunWriter::new(storage, file_set, contents);
    let mut copied = EntryChecksum::default();
    let mut next_key = None;
    while let Some(entry) = scan.next(storage)? {
        if output.is_file_full() || input_bytes_left == 0 {
            next_key = Some(entry.key.to_vec());
            break;
        }
        input_bytes_left = input_bytes_left.saturating_sub(entry.byte_len());
        let hash = KeyHash::new(entry.key);
        if find_newest(&mut newer, entry.key, hash)?.is_some() {
            continue;
        }
        planted::bug!(MergeDropsTombstones if entry.value.is_none() => continue);
        if entry.value.is_some() || is_kept_for_readers(storage, manifest, entry) {
            output.add(entry, hash)?;
        } else if find_newest(&mut older, entry.key, hash)?.is_some() {
            output.add(entry, hash)?;
            output.count_as_dead(entry);
        } else {
            continue;
        }
        copied.add(entry);
    }
    let files = output.finish()?;
    verify_output(storage, &files, copied)?;
    Ok(Copied { files, next_key })
}

/// A checksum of a sequence of entries, tombstones included.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct EntryChecksum(u64);

impl EntryChecksum {
    fn add(&mut self, entry: Entry<'_>) {
        let seed =
            xxh3_64_with_seed(entry.key, self.0 ^ entry.written ^ entry.erased.rotate_left(32));
        self.0 = entry.value.map_or(seed, |value| xxh3_64_with_seed(value, seed));
    }
}

/// Verifies new files by reading them back, before they replace the only other copy of their
/// entries on this node. The scan also checks their indexes and filters.
fn verify_output(
    storage: &Storage,
    files: &[RunFile],
    expected: EntryChecksum,
) -> Result<(), StoreError> {
    let run = Run { files: files.to_vec(), ..Run::default() };
    let mut scan = MergedScan::new([&run], &ScanSpec::sequential(KeyRange::all()));
    let mut found = EntryChecksum::default();
    let problem = loop {
        match scan.next(storage) {
            Ok(Some(entry)) => found.add(entry),
            Ok(None) if found == expected => return Ok(()),
            Ok(None) => break "its entries differ".to_owned(),
            Err(StoreError::Damaged { detail, .. }) => break detail,
            Err(error) => return Err(error),
        }
    };
    let message = format!(
        "a file that was just merged does not read back as it was written ({problem}). Its inputs \
         are kept. Check this machine's disk and memory"
    );
    Err(StoreError::Engine { engine: Engine::Lsm.name(), message })
}
