//! Reads the files of the default engine of version 0.1: two trees of fjall's `lsm-tree` crate.
//!
//! The first tree has all keys. For a message or its deduplication row, the value in that tree is a
//! pointer: the number of a *pack* in 5 bytes, and a position within the pack. The second tree has
//! the packs by number. A pack consists of 8 bytes that are not needed here, followed by a list of
//! rows in postcard, compressed with zstd. All values except the pointers are encrypted, with their
//! key as associated data.

use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::checksum::ChecksummedWriter;
use lsm_tree::file::{CURRENT_VERSION_FILE, TABLES_FOLDER};
use lsm_tree::{
    AbstractTree as _, AnyTree, Config, Guard as _, IterGuardImpl, SeqNo, SequenceNumberCounter,
};
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use rustix::io::Errno;
use zstd::bulk::Decompressor;

use super::{OLD_PACKS_DIR, OLD_ROWS_DIR};
use crate::encryption::DecryptError;
use crate::tables::{Row, RowView, TablesOptions, VALUE_BYTES_MAX};
use crate::{DataCipher, StoreError};

/// Returns all rows of the tables in `dir`, in ascending order.
pub(super) fn read(dir: &Path, options: &TablesOptions) -> Result<Box<dyn RowView>, StoreError> {
    let open = |name| open_tree(&dir.join(name)).map_err(|error| to_store_error(dir, error));
    let packs_cached = (options.cache_bytes / 4096) as usize;
    Ok(Box::new(FjallRows {
        rows: open(OLD_ROWS_DIR)?.iter(SeqNo::MAX, None),
        packs: open(OLD_PACKS_DIR)?,
        decoded_packs: Cache::with_weighter(packs_cached, options.cache_bytes, ByLength),
        decompressor: Decompressor::default(),
        cipher: options.cipher.clone(),
        dir: dir.to_owned(),
    }))
}

pub(super) fn open_tree(path: &Path) -> lsm_tree::Result<AnyTree> {
    verify_manifest(path)?;
    Config::new(path, SequenceNumberCounter::default(), SequenceNumberCounter::default()).open()
}

struct FjallRows {
    rows: Box<dyn DoubleEndedIterator<Item = IterGuardImpl> + Send>,
    packs: AnyTree,
    /// A cache of decoded packs. Each batch of version 0.1 filled its packs in key order, so a scan
    /// needs only one pack of each batch at a time.
    decoded_packs: Cache<u64, Bytes, ByLength>,
    decompressor: Decompressor<'static>,
    cipher: Option<Arc<DataCipher>>,
    dir: PathBuf,
}

struct ByLength;

impl Weighter<u64, Bytes> for ByLength {
    fn weight(&self, _: &u64, pack: &Bytes) -> u64 {
        pack.len() as u64
    }
}

impl RowView for FjallRows {
    fn next(&mut self) -> Result<Option<Row>, StoreError> {
        let Some(row) = self.rows.next() else { return Ok(None) };
        let (key, stored) = row.into_inner().map_err(|error| to_store_error(&self.dir, error))?;
        let is_packed = matches!(*key, [high, low, 0x20 | 0x30, ..] if [high, low] != [0xff; 2]);
        let value =
            if is_packed { self.follow(&key, &stored)? } else { self.decrypt(&key, &stored)? };
        Ok(Some((Bytes::copy_from_slice(&key), value)))
    }
}

impl FjallRows {
    fn corrupt(&self, detail: &str) -> StoreError {
        StoreError::corrupt(&self.dir, 0, detail)
    }

    fn decrypt(&self, key: &[u8], stored: &[u8]) -> Result<Bytes, StoreError> {
        let Some(cipher) = &self.cipher else { return Ok(Bytes::copy_from_slice(stored)) };
        cipher.open_value(key, stored).map_err(|error| match error {
            DecryptError::UnknownKey(_) => StoreError::wrong_key(&self.dir),
            error => self.corrupt(&error.to_string()),
        })
    }

    fn follow(&mut self, key: &[u8], pointer: &[u8]) -> Result<Bytes, StoreError> {
        let [a, b, c, d, e, position] = *pointer else {
            return Err(self.corrupt("a row has an invalid pointer"));
        };
        let pack = self.pack(u64::from_be_bytes([0, 0, 0, a, b, c, d, e]))?;
        let rows: Vec<(&[u8], &[u8])> =
            postcard::from_bytes(&pack).map_err(|_| self.corrupt("a pack cannot be decoded"))?;
        match rows.get(usize::from(position)) {
            Some((packed_key, value)) if *packed_key == key => Ok(Bytes::copy_from_slice(value)),
            _ => Err(self.corrupt("a row points to the value of another")),
        }
    }

    fn pack(&mut self, number: u64) -> Result<Bytes, StoreError> {
        if let Some(pack) = self.decoded_packs.get(&number) {
            return Ok(pack.clone());
        }
        let key = number.to_be_bytes();
        let stored =
            self.packs.get(key, SeqNo::MAX).map_err(|error| to_store_error(&self.dir, error))?;
        let stored =
            self.decrypt(&key, &stored.ok_or_else(|| self.corrupt("a pack is missing"))?)?;
        let pack =
            self.decompress(&stored).ok_or_else(|| self.corrupt("a pack cannot be decoded"))?;
        self.decoded_packs.insert(number, pack.clone());
        Ok(pack)
    }

    fn decompress(&mut self, stored: &[u8]) -> Option<Bytes> {
        let compressed = stored.get(size_of::<u64>()..)?;
        let size = zstd::zstd_safe::get_frame_content_size(compressed).ok()??;
        let size = usize::try_from(size).ok().filter(|size| *size <= VALUE_BYTES_MAX)?;
        self.decompressor.decompress(compressed, size).ok().map(Bytes::from)
    }
}

/// Checks the manifest of the tree in `path` against its checksum.
///
/// The `lsm-tree` library writes this checksum but never verifies it. Given a damaged manifest, the
/// library would accept a wrong sequence number, and delete the files that are no longer listed.
fn verify_manifest(path: &Path) -> io::Result<()> {
    let damaged = |detail: &'static str| io::Error::new(ErrorKind::InvalidData, detail);
    let read = |name: &str| match std::fs::read(path.join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    };
    let Some(pointer) = read(CURRENT_VERSION_FILE)? else {
        let sst_files = std::fs::read_dir(path.join(TABLES_FOLDER));
        let is_new = sst_files.into_iter().flatten().next().is_none();
        return if is_new { Ok(()) } else { Err(damaged("the manifest pointer is missing")) };
    };
    // The pointer starts with the manifest's number and its checksum.
    let Some((number, rest)) = pointer.split_first_chunk::<8>() else {
        return Err(damaged("the manifest pointer is truncated"));
    };
    let manifest = read(&format!("v{}", u64::from_le_bytes(*number)))?;
    let mut hasher = ChecksummedWriter::new(io::sink());
    hasher.write_all(&manifest.ok_or_else(|| damaged("the manifest is missing"))?)?;
    let is_intact = rest.starts_with(&hasher.checksum().into_u128().to_le_bytes());
    if is_intact { Ok(()) } else { Err(damaged("the manifest does not match its checksum")) }
}

fn to_store_error(dir: &Path, error: lsm_tree::Error) -> StoreError {
    match error {
        lsm_tree::Error::Io(error) if !is_corruption(&error) => StoreError::io(dir, error),
        // The format version was already checked when the tables were opened. If the library now
        // reports an unknown version, the file is corrupt.
        error => StoreError::corrupt(dir, 0, error.to_string()),
    }
}

/// Whether the error means that the disk returned wrong data or has an unreadable sector.
fn is_corruption(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
        || error.raw_os_error() == Some(Errno::IO.raw_os_error())
}
