//! A file on the simulated disk: its page cache contents, its durable contents and its dirty
//! blocks.
//!
//! The page cache works in blocks; the disk writes sectors atomically.

use std::collections::BTreeSet;
use std::io;

const BLOCK_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;

/// SplitMix64 generator, which makes a power loss reproducible from its seed.
pub(super) struct SplitMix(pub(super) u64);

impl SplitMix {
    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }
}

#[derive(Default)]
pub(super) struct Inode {
    cached: Vec<u8>,
    durable: Vec<u8>,
    dirty: BTreeSet<usize>,
    /// The number of handles that the simulated process has open. Handles from before its last
    /// restart do not count.
    pub(super) handles: u32,
}

impl Inode {
    pub(super) fn with_durable_contents(bytes: Vec<u8>) -> Self {
        Self { durable: bytes.clone(), cached: bytes, dirty: BTreeSet::new(), handles: 0 }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.cached
    }

    pub(super) fn durable_bytes(&self) -> &[u8] {
        &self.durable
    }

    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let eof = io::ErrorKind::UnexpectedEof;
        let start = usize::try_from(offset).map_err(|_| eof)?;
        let end = start.checked_add(buffer.len()).ok_or(eof)?;
        buffer.copy_from_slice(self.cached.get(start..end).ok_or(eof)?);
        Ok(())
    }

    pub(super) fn write(&mut self, bytes: &[u8], offset: u64) {
        let start = usize::try_from(offset).expect("simulated files fit in memory");
        let end = start + bytes.len();
        if self.cached.len() < end {
            resize(&mut self.cached, end);
        }
        self.cached[start..end].copy_from_slice(bytes);
        if end > start {
            self.dirty.extend(start / BLOCK_BYTES..=(end - 1) / BLOCK_BYTES);
        }
    }

    pub(super) fn set_len(&mut self, len: u64) {
        let len = usize::try_from(len).expect("simulated files fit in memory");
        resize(&mut self.cached, len);
    }

    pub(super) fn sync(&mut self) {
        resize(&mut self.durable, self.cached.len());
        for block in std::mem::take(&mut self.dirty) {
            let range = unit_range(block, BLOCK_BYTES, self.cached.len());
            self.durable[range.clone()].copy_from_slice(&self.cached[range]);
        }
    }

    /// Marks dirty blocks clean without persisting them, as Linux does after a failed fsync.
    pub(super) fn mark_clean(&mut self) {
        self.dirty.clear();
    }

    pub(super) fn flip_bits(&mut self, offset: u64, mask: u8) -> io::Result<()> {
        let at = usize::try_from(offset).map_err(|_| io::ErrorKind::NotFound)?;
        *self.cached.get_mut(at).ok_or(io::ErrorKind::NotFound)? ^= mask;
        if let Some(byte) = self.durable.get_mut(at) {
            *byte ^= mask;
        }
        Ok(())
    }

    pub(super) fn lose_power(&mut self, rng: &mut SplitMix) {
        if self.durable.len() != self.cached.len() && rng.below(2) == 1 {
            resize(&mut self.durable, self.cached.len());
        }
        for block in std::mem::take(&mut self.dirty) {
            let fate = rng.below(3);
            let sector_mask = rng.next();
            for sector in 0..BLOCK_BYTES / SECTOR_BYTES {
                let survives = fate == 1 || (fate == 2 && sector_mask >> sector & 1 == 1);
                let limit = self.cached.len().min(self.durable.len());
                let range =
                    unit_range(block * (BLOCK_BYTES / SECTOR_BYTES) + sector, SECTOR_BYTES, limit);
                if survives {
                    self.durable[range.clone()].copy_from_slice(&self.cached[range]);
                }
            }
        }
        self.cached.clone_from(&self.durable);
    }
}

/// Returns the byte range of block or sector `number`, each `size` bytes long, clamped to `limit`.
fn unit_range(number: usize, size: usize, limit: usize) -> std::ops::Range<usize> {
    let start = (number * size).min(limit);
    start..(start + size).min(limit)
}

/// Truncates `bytes` or extends it with zeros. This avoids `Vec::resize`, which writes one byte at
/// a time in unoptimised builds.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.append(&mut vec![0; len - bytes.len()]);
}
