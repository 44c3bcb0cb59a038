//! An SST file: immutable sorted entries under an index of two levels.
//!
//! ```text
//! file    = section* root
//! section = data block* filter index
//! ```
//!
//! The root has an index entry for each section, and a section's index has one for each data block.
//! An index entry holds the last key and the newest generation of the section or block that it
//! points to. Its value is a [`Child`].

use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use super::block::{Block, BlockBuilder, BlockOptions, EncodedBlock, Entry, Generation};
use super::filter::{self, KeyHash};
use super::storage::{Caching, Extent, FileId, Storage, file_name};
use crate::StoreError;
use crate::tables::{KeyRange, successor_key};

/// A section ends once it has this many data blocks. If its rows are small, it ends earlier, at
/// `SECTION_KEYS` filter keys.
///
/// A lookup reads a section's whole index and filter, and these limits keep each to about 3 KiB.
const SECTION_BLOCKS: usize = 64;
const SECTION_KEYS: usize = 2048;

/// The manifest's description of a file. The file stays on disk while an `Arc` of this is in use.
#[derive(Serialize, Deserialize)]
pub(super) struct SstFile {
    pub(super) first_key: Vec<u8>,
    pub(super) last_key: Vec<u8>,
    pub(super) newest: Generation,
    /// The bytes of all keys and values, before compression.
    pub(super) entry_bytes: u64,
    root_extent: Extent,
    #[serde(skip)]
    root: OnceLock<Arc<Block>>,
}

impl SstFile {
    pub(super) fn id(&self) -> FileId {
        self.root_extent.file
    }

    pub(super) fn file_bytes(&self) -> u64 {
        u64::from(self.root_extent.offset) + u64::from(self.root_extent.len)
    }

    /// Returns the file's root index block, which stays in memory once it has been read.
    pub(super) fn root(&self, storage: &Storage) -> Result<&Arc<Block>, StoreError> {
        if let Some(root) = self.root.get() {
            return Ok(root);
        }
        let root = self.read_root(storage)?;
        Ok(self.root.get_or_init(|| root))
    }

    pub(super) fn read_root(&self, storage: &Storage) -> Result<Arc<Block>, StoreError> {
        let root = storage.block(self.root_extent, Caching::Uncached)?;
        if !root.matches_index(&self.last_key, self.newest) {
            return Err(storage.invalid(self.root_extent, "the root contradicts the manifest"));
        }
        Ok(root)
    }

    /// Returns the range from the file's first key to its last key.
    pub(super) fn key_range(&self) -> KeyRange {
        KeyRange::new(self.first_key.clone(), successor_key(&self.last_key))
    }
}

/// What an index entry points to.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Child {
    pub(super) block: Extent,
    /// The length of the filter that precedes a section's index; 0 for a data block.
    filter_len: u32,
}

impl Child {
    /// Decodes an entry of an index of `file`.
    pub(super) fn decode(
        storage: &Storage,
        file: FileId,
        entry: Entry<'_>,
    ) -> Result<Self, StoreError> {
        let child = postcard::from_bytes::<Self>(entry.value.unwrap_or_default()).ok();
        let child = child.filter(|child| child.block.file == file);
        child.ok_or_else(|| storage.corrupt(&file_name(file), 0, "invalid index entry"))
    }

    pub(super) fn filter(&self) -> Extent {
        let offset = self.block.offset.saturating_sub(self.filter_len);
        Extent { file: self.block.file, offset, len: self.filter_len }
    }
}

/// Builds a file in memory, from entries in ascending order of their keys.
pub(super) struct SstBuilder<'a> {
    storage: &'a Storage,
    id: FileId,
    options: BlockOptions,
    contents: Vec<u8>,
    first_key: Option<Vec<u8>>,
    entry_bytes: u64,
    block: BlockBuilder,
    section: SectionBuilder,
    root: BlockBuilder,
}

#[derive(Default)]
struct SectionBuilder {
    index: BlockBuilder,
    blocks: usize,
    /// The hashes of the keys, and of their prefixes.
    hashes: Vec<KeyHash>,
    last_prefix: Vec<u8>,
}

impl<'a> SstBuilder<'a> {
    pub(super) fn new(storage: &'a Storage, id: FileId, options: BlockOptions) -> Self {
        Self {
            storage,
            id,
            options,
            contents: Vec::new(),
            first_key: None,
            entry_bytes: 0,
            block: BlockBuilder::default(),
            section: SectionBuilder::default(),
            root: BlockBuilder::default(),
        }
    }

    pub(super) fn entry_bytes(&self) -> u64 {
        self.entry_bytes
    }

    pub(super) fn add(&mut self, entry: Entry<'_>, hash: KeyHash) {
        let target_bytes = self.options.target_bytes;
        // A large entry starts a new block, so that reading a small value does not have to decode a
        // large one.
        if self.block.byte_len() >= target_bytes || entry.byte_len() >= target_bytes as u64 {
            self.finish_block();
            if self.section.blocks >= SECTION_BLOCKS || self.section.hashes.len() >= SECTION_KEYS {
                self.finish_section();
            }
        }
        let layout = &self.storage.layout;
        self.first_key.get_or_insert_with(|| entry.key.to_vec());
        self.entry_bytes += entry.byte_len();
        self.block.add(entry, (layout.random_suffix_len)(entry.key));
        self.section.hashes.push(hash);
        if let Some(prefix) = layout.prefix(entry.key)
            && prefix != self.section.last_prefix
        {
            self.section.hashes.push(KeyHash::new(prefix));
            prefix.clone_into(&mut self.section.last_prefix);
        }
    }

    /// Returns the file's description and contents, unless it has no entries.
    pub(super) fn finish(mut self) -> Option<(SstFile, Vec<u8>)> {
        self.finish_block();
        self.finish_section();
        let root = self.root.finish(self.options.compression_level)?;
        let file = SstFile {
            root_extent: self.append(&root.bytes),
            first_key: self.first_key?,
            last_key: root.last_key,
            newest: root.newest,
            entry_bytes: self.entry_bytes,
            root: OnceLock::new(),
        };
        Some((file, self.contents))
    }

    fn finish_block(&mut self) {
        let Some(block) = self.block.finish(self.options.compression_level) else { return };
        let child = Child { block: self.append(&block.bytes), filter_len: 0 };
        add_child(&mut self.section.index, &block, child);
        self.section.blocks += 1;
        self.storage.pace();
    }

    fn finish_section(&mut self) {
        let mut section = std::mem::take(&mut self.section);
        let Some(index) = section.index.finish(self.options.compression_level) else { return };
        let filter_len = self.append(&filter::build(&section.hashes)).len;
        let child = Child { block: self.append(&index.bytes), filter_len };
        add_child(&mut self.root, &index, child);
    }

    fn append(&mut self, plain: &[u8]) -> Extent {
        let offset = self.contents.len() as u32;
        self.storage.seal(&file_name(self.id), plain, &mut self.contents);
        Extent { file: self.id, offset, len: self.contents.len() as u32 - offset }
    }
}

fn add_child(index: &mut BlockBuilder, block: &EncodedBlock, child: Child) {
    let value = postcard::to_stdvec(&child).expect("numbers can be encoded");
    let entry =
        Entry { key: &block.last_key, value: Some(&value), written: block.newest, erased: 0 };
    index.add(entry, value.len());
}
