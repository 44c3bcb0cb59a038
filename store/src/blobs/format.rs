//! The blob file format: a header followed by segments, all of the same size except the last.
//!
//! A segment's offset is computed from its index.
//!
//! Each segment has a role: it is a middle segment, the last segment, or the unfinished end of a
//! paused write. The role is not stored in the file, but it is an input to the segment's
//! authentication tag or checksum.
//!
//! ```text
//! 0    7 bytes magic, 1 byte version, 1 byte: 1 = encrypted, 7 bytes zero
//! 16   segments: up to 64 KiB of data plus encryption overhead (33 bytes) or a CRC-32C (4 bytes)
//! ```

use std::sync::Arc;

use crate::disk::DiskFile;
use crate::encryption::ENCRYPTION_OVERHEAD_BYTES;
use crate::error::StoreError;
use crate::journal::RecordCipher;

/// Plaintext bytes per segment: small enough for short reads to be cheap, and large enough for the
/// 33 bytes of encryption overhead and one system call per segment to be negligible.
pub const SEGMENT_BYTES: usize = 64 << 10;

pub(super) const HEADER_BYTES: u64 = 16;
const MAGIC: &[u8; 7] = b"SYNBLOB";
const VERSION: u8 = 1;
const CRC_BYTES: usize = 4;

/// A segment's role in its blob.
///
/// The unfinished last segment of a paused write is called its *tail*. When the write continues,
/// the tail is written again, as a middle or last segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SegmentRole {
    /// More segments follow.
    Middle,
    /// The last segment of a finished blob.
    Last,
    /// The tail of a paused write.
    Paused,
}

/// Writes, reads and verifies the segments of one blob.
#[derive(Clone)]
pub(super) struct SegmentCodec {
    pub(super) name: Arc<str>,
    pub(super) cipher: Option<Arc<dyn RecordCipher>>,
}

/// Plaintext size and segment count of a finished blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BlobLayout {
    pub(super) bytes: u64,
    pub(super) segments: u64,
}

impl BlobLayout {
    /// Returns the plaintext length of segment `index`.
    pub(super) fn segment_len(&self, index: u64) -> usize {
        let start = index * SEGMENT_BYTES as u64;
        let remaining = usize::try_from(self.bytes - start).unwrap_or(usize::MAX);
        remaining.min(SEGMENT_BYTES)
    }
}

impl SegmentCodec {
    pub(super) fn header(&self) -> [u8; HEADER_BYTES as usize] {
        let mut header = [0; HEADER_BYTES as usize];
        header[..7].copy_from_slice(MAGIC);
        header[7] = VERSION;
        header[8] = u8::from(self.cipher.is_some());
        header
    }

    pub(super) fn check_header(&self, file: &dyn DiskFile) -> Result<(), StoreError> {
        let mut header = [0; HEADER_BYTES as usize];
        file.read_at(&mut header, 0).map_err(|error| self.io_error("read", &error))?;
        if header[..7] != *MAGIC {
            return Err(self.corruption_error(0, "not a blob file"));
        }
        if header[7] != VERSION {
            let found = u32::from(header[7]);
            let expected = u32::from(VERSION);
            return Err(StoreError::WrongVersion { file: self.display_path(), found, expected });
        }
        if header != self.header() {
            return Err(self.corruption_error(
                8,
                "the header does not match this node's encryption-at-rest setting",
            ));
        }
        Ok(())
    }

    /// Computes the layout of a blob from its file length. Fails if no complete blob has that
    /// length.
    pub(super) fn layout(&self, length: u64) -> Result<BlobLayout, StoreError> {
        let body = length.checked_sub(HEADER_BYTES);
        let body = body.ok_or_else(|| {
            self.corruption_error(length, "the file is truncated inside its header")
        })?;
        let full = body / self.stride();
        let rest = body % self.stride();
        let overhead = self.overhead() as u64;
        let bytes = full * SEGMENT_BYTES as u64;
        match rest {
            0 if full > 0 => Ok(BlobLayout { bytes, segments: full }),
            rest if rest > overhead || (rest == overhead && full == 0) => {
                Ok(BlobLayout { bytes: bytes + rest - overhead, segments: full + 1 })
            }
            _ => Err(self.corruption_error(length, "the file is truncated inside a segment")),
        }
    }

    /// Returns the file offset of segment `index`.
    pub(super) fn segment_offset(&self, index: u64) -> u64 {
        HEADER_BYTES + index * self.stride()
    }

    fn stride(&self) -> u64 {
        (SEGMENT_BYTES + self.overhead()) as u64
    }

    /// Returns the bytes that encryption or the checksum adds to a segment.
    pub(super) fn overhead(&self) -> usize {
        if self.cipher.is_some() { ENCRYPTION_OVERHEAD_BYTES } else { CRC_BYTES }
    }

    pub(super) fn write(
        &self,
        file: &dyn DiskFile,
        index: u64,
        plaintext: &[u8],
        role: SegmentRole,
    ) -> Result<u64, StoreError> {
        assert!(plaintext.len() <= SEGMENT_BYTES, "segment too long");
        assert!(
            role != SegmentRole::Middle || plaintext.len() == SEGMENT_BYTES,
            "only the last segment may be short"
        );
        let offset = self.segment_offset(index);
        self.write_at(file, offset, &self.associated_data(index, role), plaintext)
    }

    /// Writes the tail (the unfinished last segment) of a paused write as the only content of
    /// `file`.
    pub(super) fn write_tail(
        &self,
        file: &dyn DiskFile,
        index: u64,
        plaintext: &[u8],
    ) -> Result<u64, StoreError> {
        self.write_at(file, 0, &self.associated_data(index, SegmentRole::Paused), plaintext)
    }

    /// Reads what [`SegmentCodec::write_tail`] wrote with the same `index`.
    pub(super) fn read_tail(
        &self,
        file: &dyn DiskFile,
        index: u64,
        length: usize,
    ) -> Result<Vec<u8>, StoreError> {
        self.read_at(file, 0, &self.associated_data(index, SegmentRole::Paused), length)
    }

    fn write_at(
        &self,
        file: &dyn DiskFile,
        offset: u64,
        aad: &[u8],
        plaintext: &[u8],
    ) -> Result<u64, StoreError> {
        let encoded = match &self.cipher {
            Some(cipher) => cipher.seal(aad, plaintext),
            None => [plaintext, &crc(aad, plaintext).to_be_bytes()].concat(),
        };
        file.write_at(&encoded, offset).map_err(|error| self.io_error("write", &error))?;
        Ok(offset + encoded.len() as u64)
    }

    pub(super) fn read(
        &self,
        file: &dyn DiskFile,
        index: u64,
        length: usize,
        role: SegmentRole,
    ) -> Result<Vec<u8>, StoreError> {
        self.read_at(file, self.segment_offset(index), &self.associated_data(index, role), length)
    }

    fn read_at(
        &self,
        file: &dyn DiskFile,
        offset: u64,
        aad: &[u8],
        length: usize,
    ) -> Result<Vec<u8>, StoreError> {
        let mut encoded = vec![0; length + self.overhead()];
        file.read_at(&mut encoded, offset).map_err(|error| self.io_error("read", &error))?;
        let corrupt = || self.corruption_error(offset, "a segment failed its integrity check");
        match &self.cipher {
            // For a blob, an unknown key and modified data are both reported as corruption.
            Some(cipher) => cipher.open(aad, &encoded).map_err(|_| corrupt()),
            None => {
                let checksum = encoded.split_off(length);
                let is_valid = checksum == crc(aad, &encoded).to_be_bytes();
                if is_valid { Ok(encoded) } else { Err(corrupt()) }
            }
        }
    }

    fn associated_data(&self, index: u64, role: SegmentRole) -> Vec<u8> {
        let role = match role {
            SegmentRole::Middle => "middle",
            SegmentRole::Last => "last",
            SegmentRole::Paused => "paused",
        };
        format!("synod blob {} {index} {role}", self.name).into_bytes()
    }

    fn display_path(&self) -> String {
        format!("assets/{}", self.name)
    }

    pub(super) fn io_error(&self, action: &'static str, error: &std::io::Error) -> StoreError {
        StoreError::io_during(action, self.display_path(), error)
    }

    fn corruption_error(&self, offset: u64, reason: &str) -> StoreError {
        StoreError::corrupt(self.display_path(), offset, reason)
    }
}

fn crc(aad: &[u8], plaintext: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(aad), plaintext)
}
