//! The on-disk format of a journal segment: a header page followed by batches of records. Only this
//! module knows field offsets and checksums.
//!
//! A batch or record is valid only where it was written. Every checksum covers its own offset and
//! is seeded with a salt derived from the journal's identity and the segment's number and epoch.
//! Stale bytes in a recycled file, or bytes copied from elsewhere, therefore never verify. Each
//! batch header contains the checksum of the previous one, forming a chain.
//!
//! All integers are little-endian. Decoding never panics, whatever the input.

use crate::journal::LogPosition;

/// Version of the segment format.
pub(crate) const VERSION: u32 = 1;
/// Size of a segment header: one page, so that batches never share a sector with it.
pub(crate) const SEGMENT_HEADER_BYTES: usize = 4096;
/// Size of a batch header.
pub(crate) const BATCH_HEADER_BYTES: usize = 40;
/// Size of a record header, which precedes the payload.
pub(crate) const RECORD_HEADER_BYTES: usize = 40;
/// Batches start at offsets that are multiples of this. A search for a batch therefore advances in
/// steps of this size.
pub(crate) const BATCH_ALIGN: usize = 8;
/// Maximum payload of one record. The higher layers limit entries to far less.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 64 << 20;

/// The offset of the second checksum in a segment header. Unlike the first checksum, it also covers
/// the initial file length.
const INITIAL_LEN_CHECKSUM_OFFSET: usize = 56;

const SEGMENT_MAGIC: &[u8; 8] = b"SYNODJNL";
const BATCH_MAGIC: u32 = 0x5359_4e42;

const _: () = assert!(BATCH_HEADER_BYTES.is_multiple_of(BATCH_ALIGN));
const _: () = assert!(SEGMENT_HEADER_BYTES.is_multiple_of(BATCH_ALIGN));

/// Reads a little-endian `u32`; `None` past the end.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let part = bytes.get(at..at.checked_add(4)?)?;
    Some(u32::from_le_bytes(part.try_into().expect("the slice has four bytes")))
}

/// Reads a little-endian `u64`; `None` past the end.
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    let part = bytes.get(at..at.checked_add(8)?)?;
    Some(u64::from_le_bytes(part.try_into().expect("the slice has eight bytes")))
}

fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

fn put_u64(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

/// Rounds `len` up to the batch alignment.
pub(crate) fn align(len: usize) -> usize {
    len.next_multiple_of(BATCH_ALIGN)
}

/// Seeds every checksum of one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Salt(u32);

/// The contents of a segment's first page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// Identifies the cluster and node.
    pub(crate) identity: [u8; 16],
    /// Segment number, never reused within a journal.
    pub(crate) segment: u32,
    /// The journal's epoch when the segment was created. The epoch is incremented each time the
    /// journal is reopened.
    pub(crate) epoch: u64,
    /// File length when the segment was created; the file never shrinks. 0 if written by a release
    /// that did not record it.
    pub(crate) initial_len: u64,
}

/// Why a segment header was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentHeaderError {
    /// Not a segment header, or corrupt.
    Damaged,
    /// Written in another format version.
    Version(u32),
}

impl SegmentHeader {
    /// Encodes the header as a full page.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut page = vec![0; SEGMENT_HEADER_BYTES];
        page[..8].copy_from_slice(SEGMENT_MAGIC);
        put_u32(&mut page, 8, VERSION);
        page[12..28].copy_from_slice(&self.identity);
        put_u32(&mut page, 28, self.segment);
        put_u64(&mut page, 32, self.epoch);
        let checksum = crc32c::crc32c(&page[..40]);
        put_u32(&mut page, 40, checksum);
        put_u64(&mut page, 48, self.initial_len);
        let checksum = crc32c::crc32c(&page[..INITIAL_LEN_CHECKSUM_OFFSET]);
        put_u32(&mut page, INITIAL_LEN_CHECKSUM_OFFSET, checksum);
        page
    }

    /// Decodes a header page. The version is checked before the checksum, because the checksum's
    /// position may differ between versions.
    pub(crate) fn decode(page: &[u8]) -> Result<Self, SegmentHeaderError> {
        let damaged = SegmentHeaderError::Damaged;
        if page.get(..8) != Some(SEGMENT_MAGIC.as_slice()) {
            return Err(damaged);
        }
        let version = u32_at(page, 8).ok_or(damaged)?;
        if version != VERSION {
            return Err(SegmentHeaderError::Version(version));
        }
        let covered = page.get(..40).ok_or(damaged)?;
        if u32_at(page, 40) != Some(crc32c::crc32c(covered)) {
            return Err(damaged);
        }
        Ok(Self {
            identity: covered[12..28].try_into().expect("the slice has sixteen bytes"),
            segment: u32_at(page, 28).ok_or(damaged)?,
            epoch: u64_at(page, 32).ok_or(damaged)?,
            initial_len: decode_initial_len(page).ok_or(damaged)?,
        })
    }

    /// Returns the seed of this segment's checksums.
    pub(crate) fn salt(&self) -> Salt {
        let salt = crc32c::crc32c(&self.identity);
        let salt = crc32c::crc32c_append(salt, &self.segment.to_le_bytes());
        Salt(crc32c::crc32c_append(salt, &self.epoch.to_le_bytes()))
    }
}

/// Decodes the initial file length and verifies its checksum. Returns 0 for the first release of
/// the format, which left these bytes zero.
fn decode_initial_len(page: &[u8]) -> Option<u64> {
    let fields = page.get(44..INITIAL_LEN_CHECKSUM_OFFSET + 4)?;
    if fields.iter().all(|byte| *byte == 0) {
        return Some(0);
    }
    let covered = page.get(..INITIAL_LEN_CHECKSUM_OFFSET)?;
    (u32_at(page, INITIAL_LEN_CHECKSUM_OFFSET) == Some(crc32c::crc32c(covered)))
        .then(|| u64_at(page, 48))?
}

/// Batch flag: the batch starts with a checkpoint of all groups. Set on the first batch of every
/// segment.
pub(crate) const FLAG_CHECKPOINT: u32 = 1;
/// Batch flag: the batch seals its segment, and nothing follows it.
pub(crate) const FLAG_SEAL: u32 = 2;

/// Header of a batch, the unit that is written together and covered by one fsync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchHeader {
    /// Size of the batch, including this header and padding.
    pub(crate) bytes: u32,
    /// Sequence number, counting from 1 across all segments.
    pub(crate) number: u64,
    /// Chain value (header checksum) of the previous batch.
    pub(crate) previous_chain: u32,
    /// Number of records.
    pub(crate) records: u32,
    /// Checksum over the checksums of the records.
    pub(crate) body_checksum: u32,
    /// A combination of [`FLAG_CHECKPOINT`] and [`FLAG_SEAL`].
    pub(crate) flags: u32,
}

impl BatchHeader {
    /// Writes the header to the start of `buffer`, and returns its checksum. This is the *chain
    /// value* that the next batch's header stores.
    pub(crate) fn encode(&self, buffer: &mut [u8], salt: Salt, offset: u64) -> u32 {
        put_u32(buffer, 0, BATCH_MAGIC);
        put_u32(buffer, 4, self.bytes);
        put_u64(buffer, 8, self.number);
        put_u32(buffer, 16, self.previous_chain);
        put_u32(buffer, 20, self.records);
        put_u32(buffer, 24, self.body_checksum);
        put_u32(buffer, 28, self.flags);
        put_u32(buffer, 32, 0);
        let checksum = Self::checksum(&buffer[..36], salt, offset);
        put_u32(buffer, 36, checksum);
        checksum
    }

    fn checksum(header: &[u8], salt: Salt, offset: u64) -> u32 {
        let checksum = crc32c::crc32c_append(salt.0, &offset.to_le_bytes());
        crc32c::crc32c_append(checksum, header)
    }

    /// Decodes the header at `offset` of `segment` and returns it with its chain value, or `None`
    /// if it is invalid.
    pub(crate) fn decode(segment: &[u8], salt: Salt, offset: usize) -> Option<(Self, u32)> {
        Self::decode_for_offset(segment.get(offset..)?, salt, offset)
    }

    /// Decodes the batch header at the start of `bytes`. Succeeds only if the header was encoded to
    /// be stored at `offset`, no matter at which offset the bytes were actually found.
    pub(crate) fn decode_for_offset(
        bytes: &[u8],
        salt: Salt,
        offset: usize,
    ) -> Option<(Self, u32)> {
        let header = bytes.get(..BATCH_HEADER_BYTES)?;
        if u32_at(header, 0)? != BATCH_MAGIC {
            return None;
        }
        let checksum = u32_at(header, 36)?;
        if checksum != Self::checksum(&header[..36], salt, offset as u64) {
            return None;
        }
        let decoded = Self {
            bytes: u32_at(header, 4)?,
            number: u64_at(header, 8)?,
            previous_chain: u32_at(header, 16)?,
            records: u32_at(header, 20)?,
            body_checksum: u32_at(header, 24)?,
            flags: u32_at(header, 28)?,
        };
        let is_valid = decoded.bytes as usize >= BATCH_HEADER_BYTES
            && (decoded.bytes as usize).is_multiple_of(BATCH_ALIGN);
        is_valid.then_some((decoded, checksum))
    }
}

/// The type of a record. The numbers are stored on disk: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum RecordKind {
    /// An entry of a group's log.
    Entry = 1,
    /// A vote, with an opaque payload.
    Vote = 2,
    /// A committed position, with an opaque payload.
    Committed = 3,
    /// Removes all entries after the position or, with [`FLAG_NO_POSITION`], all unpurged entries.
    Truncate = 4,
    /// Removes all entries up to and including the position.
    Purge = 5,
    /// The state of one group at the start of a segment.
    Checkpoint = 6,
    /// The segments whose number is below the record's `index` are no longer needed.
    Dropped = 7,
    /// A copy of an older entry, written so that the original's segment can be removed.
    Moved = 8,
}

impl RecordKind {
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Entry,
            2 => Self::Vote,
            3 => Self::Committed,
            4 => Self::Truncate,
            5 => Self::Purge,
            6 => Self::Checkpoint,
            7 => Self::Dropped,
            8 => Self::Moved,
            _ => return None,
        })
    }
}

/// Record flag: the payload is encrypted.
pub(crate) const FLAG_ENCRYPTED: u8 = 1;
/// Record flag: term, node and index are unused.
pub(crate) const FLAG_NO_POSITION: u8 = 2;

/// Header of one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) kind: RecordKind,
    /// The caller-defined type of an entry.
    pub(crate) entry_kind: u8,
    /// A combination of [`FLAG_ENCRYPTED`] and [`FLAG_NO_POSITION`].
    pub(crate) flags: u8,
    /// The Raft group.
    pub(crate) group: u32,
    /// Term, node and index.
    pub(crate) position: LogPosition,
    /// Payload size in bytes.
    pub(crate) payload_len: u32,
}

impl RecordHeader {
    /// Creates a header with an empty payload.
    pub(crate) fn new(kind: RecordKind, group: u32, position: Option<LogPosition>) -> Self {
        let flags = if position.is_some() { 0 } else { FLAG_NO_POSITION };
        let position = position.unwrap_or(LogPosition { term: 0, node: 0, index: 0 });
        Self { kind, entry_kind: 0, flags, group, position, payload_len: 0 }
    }

    /// Returns the position, unless [`FLAG_NO_POSITION`] is set.
    pub(crate) fn position(&self) -> Option<LogPosition> {
        (self.flags & FLAG_NO_POSITION == 0).then_some(self.position)
    }

    /// Whether this is an entry, or a copy of one, with a plaintext payload.
    pub(crate) fn is_plaintext_entry(&self) -> bool {
        matches!(self.kind, RecordKind::Entry | RecordKind::Moved)
            && self.flags & FLAG_ENCRYPTED == 0
    }

    /// Returns the size of the record, including its payload.
    pub(crate) fn bytes(&self) -> usize {
        RECORD_HEADER_BYTES + self.payload_len as usize
    }

    /// Encodes the header with a preliminary checksum that covers only the content. Only the writer
    /// knows the record's offset, so it completes the checksum with
    /// [`RecordHeader::finalize_checksum`].
    pub(crate) fn encode(&self, payload: &[u8]) -> [u8; RECORD_HEADER_BYTES] {
        debug_assert_eq!(self.payload_len as usize, payload.len());
        let mut header = [0; RECORD_HEADER_BYTES];
        put_u32(&mut header, 0, self.payload_len);
        header[4] = self.kind as u8;
        header[5] = self.entry_kind;
        header[6] = self.flags;
        put_u32(&mut header, 8, self.group);
        put_u64(&mut header, 16, self.position.term);
        put_u64(&mut header, 24, self.position.node);
        put_u64(&mut header, 32, self.position.index);
        let checksum = Self::content_checksum(&header, payload);
        put_u32(&mut header, 12, checksum);
        header
    }

    fn content_checksum(header: &[u8], payload: &[u8]) -> u32 {
        let checksum = crc32c::crc32c(&header[..12]);
        let checksum = crc32c::crc32c_append(checksum, &header[16..RECORD_HEADER_BYTES]);
        crc32c::crc32c_append(checksum, payload)
    }

    /// Replaces the content checksum left by [`RecordHeader::encode`] with one that also covers the
    /// salt and offset, and returns it.
    pub(crate) fn finalize_checksum(record: &mut [u8], salt: Salt, offset: u64) -> u32 {
        let content = u32_at(record, 12).expect("the caller passes a complete record");
        let checksum = offset_checksum(content, salt, offset);
        put_u32(record, 12, checksum);
        checksum
    }

    /// Decodes the header at the start of `bytes` without verifying its checksum.
    pub(crate) fn peek(bytes: &[u8]) -> Option<Self> {
        let header = bytes.get(..RECORD_HEADER_BYTES)?;
        Some(Self {
            payload_len: u32_at(header, 0)?,
            kind: RecordKind::from_byte(header[4])?,
            entry_kind: header[5],
            flags: header[6],
            group: u32_at(header, 8)?,
            position: LogPosition {
                term: u64_at(header, 16)?,
                node: u64_at(header, 24)?,
                index: u64_at(header, 32)?,
            },
        })
    }

    /// Decodes and verifies the record at the start of `bytes`, which was written at `offset`.
    /// Returns its header, payload and checksum, or `None` if it is corrupt.
    pub(crate) fn decode(bytes: &[u8], salt: Salt, offset: u64) -> Option<(Self, &[u8], u32)> {
        let header = Self::peek(bytes)?;
        let payload =
            bytes.get(RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + header.payload_len as usize)?;
        let checksum = offset_checksum(
            Self::content_checksum(&bytes[..RECORD_HEADER_BYTES], payload),
            salt,
            offset,
        );
        (u32_at(bytes, 12)? == checksum).then_some((header, payload, checksum))
    }
}

fn offset_checksum(content: u32, salt: Salt, offset: u64) -> u32 {
    let checksum = crc32c::crc32c_append(salt.0, &content.to_le_bytes());
    crc32c::crc32c_append(checksum, &offset.to_le_bytes())
}

/// Adds one record's checksum to the checksum of a batch's body.
pub(crate) fn extend_body_checksum(body: u32, record: u32) -> u32 {
    crc32c::crc32c_append(body, &record.to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn header() -> SegmentHeader {
        let identity = *b"0123456789abcdef";
        SegmentHeader { identity, segment: 7, epoch: 3, initial_len: 1 << 20 }
    }

    fn record(payload: &[u8]) -> Vec<u8> {
        let position = Some(LogPosition { term: 2, node: 1, index: 9 });
        let header = RecordHeader {
            payload_len: u32::try_from(payload.len()).expect("small in these tests"),
            entry_kind: 4,
            ..RecordHeader::new(RecordKind::Entry, 5, position)
        };
        [header.encode(payload).as_slice(), payload].concat()
    }

    #[test]
    fn version_1_encoding_matches_golden_bytes() {
        let page = header().encode();
        assert_eq!(&page[..16], b"SYNODJNL\x01\0\0\x000123");
        let mut record = record(b"hello");
        let checksum = RecordHeader::finalize_checksum(&mut record, header().salt(), 4136);
        let mut batch = [0; BATCH_HEADER_BYTES];
        let golden = BatchHeader {
            bytes: 88,
            number: 1,
            previous_chain: 0,
            records: 1,
            body_checksum: 2,
            flags: 1,
        };
        let chain = golden.encode(&mut batch, header().salt(), 4096);
        assert_eq!((header().salt().0, checksum, chain), GOLDEN_CHECKSUMS);
    }
    #[test]
    fn header_without_initial_length_still_decodes() {
        let original = header();
        let mut page = original.encode();
        assert_eq!(SegmentHeader::decode(&page), Ok(original));
        assert_eq!(u32_at(&page, INITIAL_LEN_CHECKSUM_OFFSET), Some(GOLDEN_INITIAL_LEN_CHECKSUM));
        page[55] ^= 1;
        assert_eq!(SegmentHeader::decode(&page), Err(SegmentHeaderError::Damaged));
        page[44..INITIAL_LEN_CHECKSUM_OFFSET + 4].fill(0);
        assert_eq!(SegmentHeader::decode(&page), Ok(SegmentHeader { initial_len: 0, ..original }));
    }

    const GOLDEN_INITIAL_LEN_CHECKSUM: u32 = 2_189_208_276;
    const GOLDEN_CHECKSUMS: (u32, u32, u32) = (4_216_418_830, 1_399_366_631, 684_979_262);

    #[test]
    fn record_is_valid_only_where_it_was_written() {
        let salt = header().salt();
        let mut bytes = record(b"payload");
        RecordHeader::finalize_checksum(&mut bytes, salt, 4136);
        assert!(RecordHeader::decode(&bytes, salt, 4136).is_some());
        assert!(RecordHeader::decode(&bytes, salt, 4144).is_none());
        for other in [
            SegmentHeader { segment: 8, ..header() },
            SegmentHeader { epoch: 4, ..header() },
            SegmentHeader { identity: *b"another node 123", ..header() },
        ] {
            assert!(RecordHeader::decode(&bytes, other.salt(), 4136).is_none());
        }
    }

    proptest! {
        #[test]
        fn decoding_any_bytes_never_panics(bytes: Vec<u8>, offset in 0usize..64) {
            let salt = header().salt();
            let _ = SegmentHeader::decode(&bytes);
            let _ = BatchHeader::decode(&bytes, salt, offset);
            let _ = RecordHeader::decode(&bytes, salt, offset as u64);
        }

        #[test]
        fn bit_flip_in_record_is_detected(payload: Vec<u8>, at: prop::sample::Index, bit in 0u8..8) {
            let salt = header().salt();
            let mut bytes = record(&payload);
            RecordHeader::finalize_checksum(&mut bytes, salt, 64);
            prop_assert!(RecordHeader::decode(&bytes, salt, 64).is_some());
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert!(RecordHeader::decode(&bytes, salt, 64).is_none());
        }

        #[test]
        fn bit_flip_in_batch_header_is_detected(number: u64, at in 0usize..BATCH_HEADER_BYTES, bit in 0u8..8) {
            let salt = header().salt();
            let mut bytes = [0; BATCH_HEADER_BYTES];
            let batch = BatchHeader { bytes: 40, number, previous_chain: 1, records: 0, body_checksum: 0, flags: 0 };
            let chain = batch.encode(&mut bytes, salt, 0);
            prop_assert_eq!(BatchHeader::decode(&bytes, salt, 0), Some((batch, chain)));
            bytes[at] ^= 1 << bit;
            prop_assert_eq!(BatchHeader::decode(&bytes, salt, 0), None);
        }
    }
}
