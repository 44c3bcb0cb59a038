//! Opens the tables: locks the directory, starts the engine in it, and adds the layers for
//! encryption, packs and the write buffer.

use std::path::Path;
use std::sync::Arc;

use super::buffered::BufferedTables;
use super::fjall::{FjallTables, TreeCaches, TreeKind};
use super::marker::{Marker, TablesDir};
use super::packed::PackedTables;
use super::sled::SledTables;
use super::{Engine, KeyFilter, MemoryTables, Tables};
use crate::StoreError;
use crate::encryption::{DataCipher, EncryptedTables};

/// Sled blocks readers while it applies a batch, so its batches stay small.
const SLED_WRITE_BUFFER_BYTES: usize = 1 << 20;

/// Node-local settings of the tables. They may differ between nodes.
#[derive(Clone, Debug)]
pub struct TablesOptions {
    /// Size of the read cache in bytes.
    pub cache_bytes: u64,
    /// Size in bytes at which the write buffer is written to an SST file (fjall only). A smaller
    /// value uses less memory and shortens a restart, but causes more compaction.
    pub write_buffer_bytes: usize,
    /// Encrypts values at rest. Encryption cannot be turned on or off for an existing directory.
    pub cipher: Option<Arc<DataCipher>>,
    /// The rows that are rarely replaced, whose values are compressed and stored apart from their keys
    /// (fjall only). Such a value has at most 8 MiB. It cannot change for an existing directory.
    pub is_packed: KeyFilter,
}

impl Default for TablesOptions {
    /// The cache keeps an idle node small, and only a busy node fills the write buffer.
    fn default() -> Self {
        Self {
            cache_bytes: 16 * 1024 * 1024,
            write_buffer_bytes: 32 * 1024 * 1024,
            cipher: None,
            is_packed: |_| false,
        }
    }
}

impl TablesOptions {
    /// Returns the defaults with a write buffer of 26 to 38 MiB, depending on the node id. Replicas
    /// hold the same rows, so with equal sizes they would all flush and compact at once, slowing
    /// every quorum.
    #[must_use]
    pub fn for_node(node: u64) -> Self {
        // Gives consecutive ids very different sizes.
        let step = (node % 7 * 3 % 7) as usize;
        Self { write_buffer_bytes: (26 + 2 * step) << 20, ..Self::default() }
    }
}

/// Opens the tables in the directory `path`, creating it if necessary. [`Engine::Memory`] starts
/// empty and ignores the path.
///
/// # Errors
/// [`StoreError::Locked`] if a process has the directory open;
/// [`StoreError::IncompatibleDirectory`] or [`StoreError::WrongVersion`] if it has another engine,
/// encryption setting or format; corruption; or an I/O error.
pub fn open_tables(
    engine: Engine,
    path: impl AsRef<Path>,
    options: &TablesOptions,
) -> Result<Arc<dyn Tables>, StoreError> {
    let marker = Marker { engine, encrypted: options.cipher.is_some() };
    let claim = || TablesDir::claim(path.as_ref(), &marker);
    Ok(match engine {
        Engine::Fjall => {
            let dir = Arc::new(claim()?);
            let caches = TreeCaches::new(options.cache_bytes);
            let open = |kind| FjallTables::open(Arc::clone(&dir), kind, &caches);
            let rows = with_encryption(open(TreeKind::Rows)?, options, options.is_packed);
            let packs = with_encryption(open(TreeKind::Packs)?, options, |_| false);
            let engine = PackedTables::open(rows, packs, options.is_packed, dir.path().into())?;
            Arc::new(BufferedTables::new(engine, options.write_buffer_bytes)?)
        }
        Engine::Sled => {
            let engine = with_encryption(SledTables::open(claim()?, options)?, options, |_| false);
            Arc::new(BufferedTables::new(engine, SLED_WRITE_BUFFER_BYTES)?)
        }
        Engine::Memory => with_encryption(MemoryTables::new(), options, |_| false),
    })
}

/// Opens the tables in `path` with the engine that wrote them, without decrypting values or following
/// pointers to packs. Meant for
/// tools that count rows. Use it on a copy, because an engine modifies its files when it opens
/// them.
///
/// # Errors
/// As [`open_tables`], or if the directory contains no tables.
pub fn open_raw_tables(path: impl AsRef<Path>) -> Result<(Engine, Arc<dyn Tables>), StoreError> {
    let path = path.as_ref();
    let marker = Marker::read(path)?;
    let options = TablesOptions::default();
    let tables: Arc<dyn Tables> = match marker.engine {
        Engine::Fjall => {
            let dir = TablesDir::claim(path, &marker)?;
            let caches = TreeCaches::new(options.cache_bytes);
            Arc::new(FjallTables::open(Arc::new(dir), TreeKind::Rows, &caches)?)
        }
        Engine::Sled => Arc::new(SledTables::open(TablesDir::claim(path, &marker)?, &options)?),
        Engine::Memory => Arc::new(MemoryTables::new()),
    };
    Ok((marker.engine, tables))
}

/// Checks the data format version of the tables in `path` without changing anything. A missing or
/// damaged marker passes: [`open_tables`] deals with it.
///
/// # Errors
/// [`StoreError::WrongVersion`] when the directory was written in another format.
pub fn check_format(path: impl AsRef<Path>) -> Result<(), StoreError> {
    match Marker::read(path.as_ref()) {
        Err(error @ StoreError::WrongVersion { .. }) => Err(error),
        _ => Ok(()),
    }
}

/// Returns whether a process has the tables in `path` open.
///
/// # Errors
/// If the directory contains no tables.
pub fn is_open_elsewhere(path: impl AsRef<Path>) -> Result<bool, StoreError> {
    Marker::read(path.as_ref())?;
    TablesDir::is_locked(path.as_ref())
}

/// Adds the encryption layer, if configured. It goes below the write buffer, so a row that is
/// overwritten while buffered is encrypted only once.
fn with_encryption(
    tables: impl Tables,
    options: &TablesOptions,
    is_exempt: KeyFilter,
) -> Arc<dyn Tables> {
    match &options.cipher {
        Some(cipher) => {
            Arc::new(EncryptedTables::new(tables, Arc::clone(cipher)).except(is_exempt))
        }
        None => Arc::new(tables),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn seven_consecutive_nodes_get_distinct_write_buffer_sizes() {
        for first in [0, 1, 40, u64::MAX - 6] {
            let nodes = first..=first + 6;
            let sizes: BTreeSet<usize> =
                nodes.map(|node| TablesOptions::for_node(node).write_buffer_bytes).collect();
            assert_eq!(sizes.len(), 7);
            assert_eq!(
                sizes.iter().sum::<usize>() / 7,
                TablesOptions::default().write_buffer_bytes
            );
        }
    }
}
