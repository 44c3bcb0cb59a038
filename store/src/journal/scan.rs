//! Iterates over the batches in one segment's bytes and verifies them.
//!
//! The scanner only reports valid batches, inconsistencies and the state of the tail. Recovery
//! decides what they mean for the journal.

use super::format::{
    BATCH_ALIGN, BATCH_HEADER_BYTES, BatchHeader, FLAG_CHECKPOINT, FLAG_SEAL, RECORD_HEADER_BYTES,
    RecordHeader, SEGMENT_HEADER_BYTES, Salt, align, extend_body_checksum,
};

/// The smallest unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// Non-zero data after the journal's last valid batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BadTail {
    /// Bytes from the end of the last valid batch to the end of the last non-zero sector.
    pub(crate) bytes: usize,
    /// Whether a sector of the invalid batch at the tail was never written. If so, the batch was
    /// certainly never synced or acknowledged.
    ///
    /// If false, the batch may have been acknowledged and then damaged later.
    pub(crate) is_incomplete: bool,
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(SECTOR_BYTES).all(|sector| *sector == [0; SECTOR_BYTES][..sector.len()])
}

/// A verified batch.
pub(crate) struct ScannedBatch<'a> {
    pub(crate) bytes: usize,
    pub(crate) number: u64,
    pub(crate) chain: u32,
    pub(crate) has_checkpoint: bool,
    pub(crate) seals_segment: bool,
    /// Header, payload and offset in the segment.
    pub(crate) records: Vec<(RecordHeader, &'a [u8], usize)>,
}

/// Why the scanner returned no batch.
pub(crate) enum ScanStop {
    /// No valid batch starts at the current offset.
    End,
    /// A valid batch header that does not chain to the previous batch.
    BrokenChain(String),
}

/// Cursor over the batches of one segment.
pub(crate) struct SegmentScanner<'a> {
    segment: &'a [u8],
    salt: Salt,
    offset: usize,
    last_batch: Option<(u64, u32)>,
}

impl<'a> SegmentScanner<'a> {
    /// Creates a scanner. `last_batch` is the number and chain value of the preceding batch, if
    /// known.
    pub(crate) fn new(segment: &'a [u8], salt: Salt, last_batch: Option<(u64, u32)>) -> Self {
        Self { segment, salt, offset: SEGMENT_HEADER_BYTES, last_batch }
    }

    pub(crate) fn offset(&self) -> usize {
        self.offset
    }

    /// Decodes the batch at the current offset and advances past it.
    pub(crate) fn next_batch(&mut self) -> Result<ScannedBatch<'a>, ScanStop> {
        let (header, chain) =
            BatchHeader::decode(self.segment, self.salt, self.offset).ok_or(ScanStop::End)?;
        if let Some((number, previous)) = self.last_batch
            && (header.number != number + 1 || header.previous_chain != previous)
        {
            let detail =
                format!("batch {} follows batch {number} but does not chain to it", header.number);
            return Err(ScanStop::BrokenChain(detail));
        }
        let end = self.offset + header.bytes as usize;
        let Some(bytes) = self.segment.get(self.offset..end) else {
            return Err(ScanStop::End);
        };
        let Some(records) = self.decode_records(&header, bytes) else {
            return Err(ScanStop::End);
        };
        self.last_batch = Some((header.number, chain));
        self.offset = end;
        Ok(ScannedBatch {
            bytes: bytes.len(),
            number: header.number,
            chain,
            has_checkpoint: header.flags & FLAG_CHECKPOINT != 0,
            seals_segment: header.flags & FLAG_SEAL != 0,
            records,
        })
    }

    fn decode_records(
        &self,
        batch: &BatchHeader,
        bytes: &'a [u8],
    ) -> Option<Vec<(RecordHeader, &'a [u8], usize)>> {
        let mut records = Vec::with_capacity((batch.records as usize).min(bytes.len()));
        let mut at = BATCH_HEADER_BYTES;
        let mut body = 0;
        for _ in 0..batch.records {
            let record_offset = self.offset + at;
            let (header, payload, checksum) =
                RecordHeader::decode(bytes.get(at..)?, self.salt, record_offset as u64)?;
            body = extend_body_checksum(body, checksum);
            at += header.bytes();
            records.push((header, payload, record_offset));
        }
        (align(at) == bytes.len() && body == batch.body_checksum).then_some(records)
    }

    /// Classifies the bytes at the current offset after [`ScanStop::End`]; `None` if the tail is
    /// clean.
    pub(crate) fn bad_tail(&self) -> Option<BadTail> {
        let last_used = self.segment.chunks(SECTOR_BYTES).rposition(|sector| !is_zero(sector))?;
        let end = ((last_used + 1) * SECTOR_BYTES).min(self.segment.len());
        let rest = self.segment.get(self.offset..end).unwrap_or_default();
        let is_misdirected = self.has_misdirected_batch(end);
        let is_incomplete = !is_misdirected && self.has_unwritten_sector();
        (is_misdirected || !is_zero(rest)).then_some(BadTail { bytes: rest.len(), is_incomplete })
    }

    /// Detects a misdirected write: returns whether the batch that belongs at the current offset
    /// landed in an unused part of the segment instead.
    ///
    /// The bytes at the batch's proper offset are then still zero, although its sync succeeded.
    fn has_misdirected_batch(&self, end: usize) -> bool {
        let unused = (0..SEGMENT_HEADER_BYTES).chain(self.offset + BATCH_ALIGN..end);
        let mut candidates = unused.step_by(BATCH_ALIGN).filter_map(|at| self.segment.get(at..));
        candidates
            .any(|bytes| BatchHeader::decode_for_offset(bytes, self.salt, self.offset).is_some())
    }

    /// Returns whether the batch at the current offset has a sector that still holds the zeros with
    /// which the segment was filled.
    ///
    /// A complete batch never has an all-zero sector. The batch begins with a magic number,
    /// encrypted payloads look random, and the zero fields and padding at its end are shorter than
    /// a record header.
    fn has_unwritten_sector(&self) -> bool {
        let second_sector = (self.offset + 1).next_multiple_of(SECTOR_BYTES);
        if self.segment.get(self.offset..second_sector).is_some_and(is_zero) {
            return true;
        }
        let end = match BatchHeader::decode(self.segment, self.salt, self.offset) {
            Some((header, _)) => self.offset + header.bytes as usize,
            // The batch header is invalid, so the batch's length is unknown. But the header extends
            // into the second sector, so that sector certainly belongs to the batch. Check only
            // that sector.
            None if self.offset + BATCH_HEADER_BYTES > second_sector => {
                second_sector + SECTOR_BYTES
            }
            None => return false,
        };
        let mut sectors =
            self.segment.get(second_sector..end).unwrap_or_default().chunks(SECTOR_BYTES);
        sectors.any(|sector| sector.len() >= RECORD_HEADER_BYTES && is_zero(sector))
    }

    /// Returns the offset of the first valid header of a later batch at or after `from`. Finding
    /// one proves that the batch at the current offset was synced, because a batch is written only
    /// after its predecessor is durable.
    pub(crate) fn find_later_batch(&self, from: usize) -> Option<usize> {
        let expected = self.last_batch.map_or(0, |(number, _)| number) + 1;
        (from..self.segment.len()).step_by(BATCH_ALIGN).find(|at| {
            BatchHeader::decode(self.segment, self.salt, *at)
                .is_some_and(|(header, _)| header.number > expected)
        })
    }
}
