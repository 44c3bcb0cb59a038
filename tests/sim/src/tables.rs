//! The tables of one simulated node, across its incarnations.
//!
//! Most runs use the shipped engine with its write buffer, on a separate simulated disk that faults
//! can damage. The other runs use tables in memory, which are faster. They also cover more crash
//! states: a crash can roll them back to any unflushed batch, whereas the engine's write buffer
//! allows only a few different states after a crash.

use std::collections::BTreeSet;
use std::sync::Arc;

use store::tables::{Direction, KeyRange, Tables, TablesOptions, open_inline_tables};
use store::{Disk as _, MemoryDisk, MemoryTables, StoreError};

use crate::rng::SeededRng;
use crate::server::CrashKind;

/// The most operations that the tables' disk performs before a scheduled crash. This is enough to
/// drain the write buffer and do a few steps of a merge.
const CRASH_OPERATIONS_MAX: u64 = 30;

/// The settings of the shipped engine. They are small, so that a run has many files and merges.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EngineSettings {
    pub(crate) write_buffer_bytes: usize,
    pub(crate) file_bytes: u64,
    pub(crate) cache_bytes: u64,
    /// How many merge (compaction) steps the engine performs each time the write buffer has been
    /// written out.
    pub(crate) merge_steps: usize,
    /// The period within which deleted content must be erased from the disk. A compaction round
    /// starts each time half of this period has passed.
    pub(crate) erase_within_seconds: u64,
}

impl EngineSettings {
    /// Draws random settings for a run whose message texts are up to `text_bytes` long.
    pub(crate) fn draw(rng: &mut SeededRng, text_bytes: u64) -> Self {
        // Let a file hold several messages. With one file per message, a run would spend its time
        // writing manifests.
        let file_bytes = (*rng.pick(&[2_u64 << 10, 4 << 10, 24 << 10])).max(8 * text_bytes);
        Self {
            write_buffer_bytes: file_bytes as usize * *rng.pick(&[2, 4, 16]),
            file_bytes,
            cache_bytes: *rng.pick(&[128 << 10, 16 << 20]),
            merge_steps: *rng.pick(&[2, 4, 16]),
            erase_within_seconds: *rng.pick(&[10, 10, 24, 24 * 60 * 60]),
        }
    }

    fn open(self, disk: &MemoryDisk) -> Result<Arc<dyn Tables>, StoreError> {
        let options = TablesOptions {
            write_buffer_bytes: self.write_buffer_bytes,
            file_bytes: self.file_bytes,
            cache_bytes: self.cache_bytes,
            layout: node::ROW_LAYOUT,
            // This option matters only when a file is missing. It can always be true, because no
            // fault removes a file in a single-node cluster.
            has_replicas: true,
            ..TablesOptions::default()
        };
        open_inline_tables(disk, &options, self.merge_steps)
    }
}

/// The kinds of damage that a fault can do to the files of a node's tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TableDamage {
    /// A bit flips anywhere in a file of rows.
    BitFlip,
    /// A bit flips near the end of a file of rows, where the file's filter, index and root are
    /// stored.
    IndexBitFlip,
    /// A bit flips in a copy of the manifest.
    ManifestBitFlip,
    /// A file loses its end.
    Truncation,
    /// A file disappears.
    MissingFile,
}

/// One bit of a file.
pub(crate) struct FileBit {
    name: String,
    offset: u64,
    mask: u8,
}

/// What a flipped bit has done to a copy of the tables.
pub(crate) struct FlipTrial {
    pub(crate) bit: FileBit,
    /// The key ranges whose rows were lost because of the flipped bit.
    pub(crate) lost: Vec<KeyRange>,
    /// Whether a read of the lost keys succeeds. Such a read should fail: if it succeeded, it would
    /// miss rows or return rows that were deleted.
    pub(crate) reads_lost_rows: bool,
}

/// The state of a node's tables that outlives its process.
pub(crate) enum SimTables {
    Memory(MemoryTables),
    Engine(EngineDisk),
}

impl SimTables {
    pub(crate) fn new(seed: u64, node: usize, engine: Option<EngineSettings>) -> Self {
        let Some(settings) = engine else { return Self::Memory(MemoryTables::new()) };
        Self::Engine(EngineDisk {
            settings,
            disk: MemoryDisk::default(),
            rng: SeededRng::new(seed, &format!("tables-{node}")),
            older_copy: None,
            damaged_manifests: BTreeSet::new(),
            has_lost_rows: false,
        })
    }

    pub(crate) fn open(&mut self) -> Result<Arc<dyn Tables>, StoreError> {
        match self {
            Self::Memory(tables) => Ok(Arc::new(tables.clone())),
            Self::Engine(engine) => engine.open(),
        }
    }

    /// Simulates the crash of the process that has the tables open. For tables in memory, `rng`
    /// decides how many of the unflushed batches survive.
    pub(crate) fn crash(&mut self, kind: CrashKind, rng: &mut SeededRng) {
        match (self, kind) {
            (Self::Memory(tables), _) => *tables = tables.crash(rng.index(tables.unflushed() + 1)),
            (Self::Engine(engine), CrashKind::Kill) => engine.disk = engine.disk.kill(),
            (Self::Engine(engine), CrashKind::PowerLoss(seed)) => {
                engine.disk = engine.disk.power_loss(seed);
            }
        }
    }

    pub(crate) fn engine(&mut self) -> Option<&mut EngineDisk> {
        match self {
            Self::Memory(_) => None,
            Self::Engine(engine) => Some(engine),
        }
    }

    /// Returns whether a fault may have destroyed rows that were already durable.
    pub(crate) fn has_lost_rows(&self) -> bool {
        matches!(self, Self::Engine(engine) if engine.has_lost_rows)
    }
}

/// The files of the shipped engine.
pub(crate) struct EngineDisk {
    settings: EngineSettings,
    disk: MemoryDisk,
    rng: SeededRng,
    older_copy: Option<MemoryDisk>,
    /// The names of the manifest's copies that a fault has ever damaged.
    damaged_manifests: BTreeSet<String>,
    has_lost_rows: bool,
}

impl EngineDisk {
    /// Opens the tables. If both copies of the manifest are damaged, this wipes the tables and
    /// opens empty ones, much as a real node quarantines tables that it cannot open.
    ///
    /// That is the only damage that is allowed to make opening fail. Any other damage must lose
    /// only a range of keys.
    fn open(&mut self) -> Result<Arc<dyn Tables>, StoreError> {
        match self.settings.open(&self.disk) {
            Err(StoreError::Corrupt { .. }) if self.damaged_manifests.len() >= 2 => {
                self.wipe();
                self.settings.open(&self.disk)
            }
            opened => opened,
        }
    }

    /// With a probability of one half, makes the disk stop after a few more operations. Returns
    /// whether it did so.
    pub(crate) fn may_stop_soon(&mut self) -> bool {
        let stops = self.rng.chance(500);
        if stops {
            self.disk.stop_after(self.rng.below(CRASH_OPERATIONS_MAX));
        }
        stops
    }

    /// Damages a random file, and returns a description of the damage. Returns `None` if there is
    /// no suitable file.
    pub(crate) fn damage(&mut self, damage: TableDamage) -> Option<String> {
        let name = self.pick_file(|name| match damage {
            TableDamage::BitFlip | TableDamage::IndexBitFlip => holds_rows(name),
            TableDamage::ManifestBitFlip => !holds_rows(name),
            TableDamage::Truncation | TableDamage::MissingFile => true,
        })?;
        let bytes = self.disk.contents(&name).ok()?.len() as u64;
        // Draw the offset as a fraction of the file's length, so that the draw does not depend on
        // the exact length. A manifest's length varies by a few bytes between runs of one seed,
        // because it contains an id that is not derived from the seed.
        let mut offset = bytes * self.rng.below(1 << 20) / (1 << 20);
        self.has_lost_rows = true;
        if !holds_rows(&name) {
            self.damaged_manifests.insert(name.clone());
        }
        match damage {
            TableDamage::Truncation => {
                let file = self.disk.open(&name).ok()?;
                file.set_len(offset).and_then(|()| file.sync_data()).ok()?;
                return Some(format!("{name} is cut from {bytes} to {offset} bytes"));
            }
            TableDamage::MissingFile => {
                self.disk.remove(&name).and_then(|()| self.disk.sync_dir()).ok()?;
                return Some(format!("{name} is missing"));
            }
            TableDamage::IndexBitFlip => offset = bytes.saturating_sub(self.rng.between(1, 200)),
            TableDamage::BitFlip | TableDamage::ManifestBitFlip => {}
        }
        let mask = 1 << self.rng.below(8);
        self.flip(&FileBit { name, offset, mask })
    }

    fn pick_file(&mut self, is_suitable: impl Fn(&str) -> bool) -> Option<String> {
        let mut names = self.disk.list().ok()?;
        names.retain(|name| is_suitable(name));
        (!names.is_empty()).then(|| self.rng.pick(&names).clone())
    }

    /// Flips a bit, and returns a description of its location.
    pub(crate) fn flip(&mut self, FileBit { name, offset, mask }: &FileBit) -> Option<String> {
        self.has_lost_rows = true;
        self.disk.flip_bits(name, *offset, *mask).ok()?;
        Some(format!("a bit is flipped in byte {offset} of {name}"))
    }

    /// Picks a random bit and flips it on a copy of the disk, to find out what damage that would
    /// do.
    pub(crate) fn try_flip(&mut self) -> Option<FlipTrial> {
        let name = self.pick_file(holds_rows)?;
        let offset = self.rng.below(self.disk.contents(&name).ok()?.len().max(1) as u64);
        let bit = FileBit { name, offset, mask: 1 << self.rng.below(8) };
        let copy = self.disk.copy();
        copy.flip_bits(&bit.name, bit.offset, bit.mask).ok()?;
        let tables = self.settings.open(&copy).ok()?;
        scrub(&*tables).err()?;
        let lost = tables.lost_ranges().ok()?;
        let is_readable = |range: &KeyRange| {
            tables.get(&range.start).is_ok()
                || tables.scan(range.clone(), Direction::Ascending, 1).is_ok()
        };
        let reads_lost_rows = lost.iter().any(is_readable);
        Some(FlipTrial { bit, lost, reads_lost_rows })
    }

    /// Copies the files, as a snapshot of the volume would, for [`Self::restore_older_copy`].
    pub(crate) fn save_copy(&mut self) {
        self.older_copy = Some(self.disk.copy());
    }

    /// Replaces the files with the copy that was last saved. The node must be down.
    pub(crate) fn restore_older_copy(&mut self) {
        if let Some(copy) = self.older_copy.take() {
            self.has_lost_rows = true;
            self.disk = copy;
        }
    }

    /// Removes all files. The node must be down.
    pub(crate) fn wipe(&mut self) {
        self.has_lost_rows = true;
        self.disk = MemoryDisk::default();
    }
}

fn holds_rows(file_name: &str) -> bool {
    file_name.ends_with(".sst")
}

/// Reads all rows from the disk, as the daily scrub does.
pub(crate) fn scrub(tables: &dyn Tables) -> Result<(), StoreError> {
    let mut rows = tables.view(KeyRange::all())?;
    while rows.next()?.is_some() {}
    Ok(())
}
