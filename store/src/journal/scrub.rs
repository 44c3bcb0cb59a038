//! Scrubbing: verifies segments while the journal is running, to find corruption before a restart
//! depends on the data.
//!
//! It detects a flipped bit in any record that recovery would read. A sealed segment is checked up
//! to its seal, the active segment up to the last fsync, and a preallocated segment only in its
//! header. Nothing is modified.

use super::format::{SEGMENT_HEADER_BYTES, SegmentHeader};
use super::scan::{ScanStop, SegmentScanner};
use super::segments::{Segment, segment_name};
use super::shared::JournalShared;
use crate::error::StoreError;

/// Bytes per read, small enough for the caller to rate-limit a scrub.
const READ_CHUNK_BYTES: usize = 256 << 10;

/// The end of the durable part of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DurablePosition {
    /// The active segment.
    pub(crate) segment: u32,
    /// Everything before this offset is durable and immutable.
    pub(crate) offset: u64,
}

impl DurablePosition {
    /// Packs the position into one monotonically increasing number.
    pub(crate) fn to_u64(self) -> u64 {
        u64::from(self.segment) << 32 | self.offset
    }
}

/// Where a segment's valid batches must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedEnd {
    /// The valid batches must end with a batch that seals the segment.
    Sealed,
    /// At this offset.
    At(usize),
}

/// A scrub of one segment. Buffers the segment's contents in memory.
pub struct SegmentScrub {
    segment: Segment,
    expected_end: ExpectedEnd,
    bytes: Vec<u8>,
    bytes_read: usize,
}

impl SegmentScrub {
    /// Starts scrubbing the first segment with a number above `after`, if any.
    pub(crate) fn start(shared: &JournalShared, after: u32) -> Option<Self> {
        // Read the durable position before looking up the segment. If the writer seals the segment
        // between these two steps, the scrub checks the segment only up to the position that was
        // read here.
        let durable = *shared.durable_position.lock();
        let next = after.checked_add(1)?;
        let segment = shared.segments.files().by_number.range(next..).next()?.1.clone();
        let header = SEGMENT_HEADER_BYTES as u64;
        let (expected_end, bytes) = match segment.number.cmp(&durable.segment) {
            std::cmp::Ordering::Less => (ExpectedEnd::Sealed, segment.capacity),
            std::cmp::Ordering::Equal => (expected_end_at(durable.offset), durable.offset),
            std::cmp::Ordering::Greater => (expected_end_at(header), header),
        };
        let bytes = usize::try_from(bytes).expect("segments fit in memory");
        Some(Self { segment, expected_end, bytes: vec![0; bytes], bytes_read: 0 })
    }

    /// Returns the segment's number. Pass it to `Journal::scrub` to continue with the next one.
    #[must_use]
    pub fn segment(&self) -> u32 {
        self.segment.number
    }

    /// Reads the next chunk and returns its size in bytes, or 0 once everything has been read.
    ///
    /// # Errors
    /// If the read fails.
    pub fn read_chunk(&mut self) -> Result<usize, StoreError> {
        let end = self.bytes.len().min(self.bytes_read + READ_CHUNK_BYTES);
        let chunk = &mut self.bytes[self.bytes_read..end];
        let result = self.segment.file.read_at(chunk, self.bytes_read as u64);
        result.map_err(|error| StoreError::io_during("read", self.file_name(), &error))?;
        Ok(end - std::mem::replace(&mut self.bytes_read, end))
    }

    /// Verifies the data that was read and returns the number of records.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] with the file and offset of the damage.
    ///
    /// # Panics
    /// If the segment has not been read completely.
    pub fn verify(self) -> Result<u64, StoreError> {
        assert_eq!(
            self.bytes_read,
            self.bytes.len(),
            "the segment must be read before it is verified"
        );
        self.verify_header()?;
        let mut scanner = SegmentScanner::new(&self.bytes, self.segment.salt, None);
        let mut records = 0;
        while self.expected_end != ExpectedEnd::At(scanner.offset()) {
            let offset = scanner.offset() as u64;
            let corrupt = |detail: String| StoreError::corrupt(self.file_name(), offset, detail);
            match scanner.next_batch() {
                Ok(batch) => {
                    records += batch.records.len() as u64;
                    if batch.seals_segment && self.expected_end == ExpectedEnd::Sealed {
                        break;
                    }
                }
                Err(ScanStop::BrokenChain(detail)) => return Err(corrupt(detail)),
                Err(ScanStop::End) => return Err(corrupt("a batch fails its checksum".into())),
            }
        }
        Ok(records)
    }

    fn verify_header(&self) -> Result<(), StoreError> {
        let header = SegmentHeader::decode(&self.bytes);
        let is_expected = header.is_ok_and(|header| {
            (header.segment, header.salt()) == (self.segment.number, self.segment.salt)
        });
        if is_expected {
            return Ok(());
        }
        Err(StoreError::corrupt(self.file_name(), 0, "the segment header is corrupt"))
    }

    fn file_name(&self) -> String {
        segment_name(self.segment.number)
    }
}

fn expected_end_at(offset: u64) -> ExpectedEnd {
    ExpectedEnd::At(usize::try_from(offset).expect("segments fit in memory"))
}
