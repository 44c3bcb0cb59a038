//! The Bloom filter that lets a lookup skip a file without reading its blocks.
//!
//! All bit positions for a key are derived from a single hash (Kirsch and Mitzenmacher, "Less
//! Hashing, Same Performance").

/// The filter's size per key. Together with `PROBES`, it gives three false positives in a thousand
/// lookups.
const BITS_PER_KEY: usize = 12;
const PROBES: u32 = 8;

/// A key or key prefix, hashed once for all filters.
#[derive(Clone, Copy)]
pub(super) struct KeyHash(u64);

impl KeyHash {
    pub(super) fn new(key: &[u8]) -> Self {
        Self(xxhash_rust::xxh3::xxh3_64(key))
    }

    /// Returns the position of a bit in a filter of `bytes` bytes.
    fn bit(self, probe: u32, bytes: usize) -> usize {
        let hash = (self.0 as u32).wrapping_add(probe.wrapping_mul((self.0 >> 32) as u32));
        ((u64::from(hash) * (8 * bytes as u64)) >> 32) as usize
    }

    /// Returns false only if `filter` was built without this hash.
    pub(super) fn may_be_in(self, filter: &[u8]) -> bool {
        (0..PROBES).all(|probe| {
            let bit = self.bit(probe, filter.len());
            filter.get(bit / 8).is_some_and(|byte| byte & (1 << (bit % 8)) != 0)
        })
    }
}

pub(super) fn build(hashes: &[KeyHash]) -> Vec<u8> {
    let mut filter = vec![0; (hashes.len() * BITS_PER_KEY).div_ceil(8)];
    for hash in hashes {
        for probe in 0..PROBES {
            let bit = hash.bit(probe, filter.len());
            filter[bit / 8] |= 1 << (bit % 8);
        }
    }
    filter
}
