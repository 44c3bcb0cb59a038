//! Fuzz targets that run journal recovery on segments built from arbitrary bytes.
//!
//! A fuzzer rarely guesses a checksum, so one target interprets its input as batches and records
//! and computes valid checksums for them, to reach the code behind verification. Corruption must
//! produce an error with its location, never a panic.

use std::sync::Arc;

use super::format::{
    BATCH_HEADER_BYTES, BatchHeader, RECORD_HEADER_BYTES, RecordHeader, SegmentHeader, align,
    extend_body_checksum,
};
use super::recovery::recover;
use super::segments::segment_name;
use super::{JournalConfig, LogPosition};
use crate::disk::{Disk, ExecutionMode, MemoryDisk};
use crate::error::StoreError;

const IDENTITY: [u8; 16] = [7; 16];
const SEGMENT_NUMBER: u32 = 1;

/// Recovers a segment that consists of a valid header page followed by `bytes`. Also decodes
/// `bytes` as a header.
pub fn recover_raw_segment(bytes: &[u8]) {
    let header =
        SegmentHeader { identity: IDENTITY, segment: SEGMENT_NUMBER, epoch: 1, initial_len: 0 };
    // Any result is fine, as long as there is no panic.
    let _ = recover_segment(&[&header.encode(), bytes].concat());
    let _ = SegmentHeader::decode(bytes);
}

/// Recovers a segment whose batches and records are derived from `bytes` and have valid checksums.
pub fn recover_checksummed_records(bytes: &[u8]) {
    let _ = recover_segment(&build_segment(bytes));
}

fn build_segment(bytes: &[u8]) -> Vec<u8> {
    let header =
        SegmentHeader { identity: IDENTITY, segment: SEGMENT_NUMBER, epoch: 1, initial_len: 0 };
    let mut segment = header.encode();
    let mut bytes = bytes.iter().copied();
    let mut number = 1;
    let mut chain = 0;
    while let Some(flags) = bytes.next() {
        let offset = segment.len();
        let mut batch = vec![0; BATCH_HEADER_BYTES];
        let mut count = 0;
        let mut body = 0;
        for _ in 0..bytes.next().unwrap_or_default() % 8 {
            let Some(record) = build_record(&mut bytes) else { break };
            let at = offset + batch.len();
            let from = batch.len();
            batch.extend(record);
            body = extend_body_checksum(
                body,
                RecordHeader::finalize_checksum(&mut batch[from..], header.salt(), at as u64),
            );
            count += 1;
        }
        batch.resize(align(batch.len()), 0);
        let batch_header = BatchHeader {
            bytes: u32::try_from(batch.len()).expect("eight small records"),
            number,
            previous_chain: chain,
            records: count,
            body_checksum: body,
            flags: flags.into(),
        };
        chain = batch_header.encode(&mut batch, header.salt(), offset as u64);
        number += 1;
        segment.extend(batch);
    }
    segment
}

fn build_record(bytes: &mut impl Iterator<Item = u8>) -> Option<Vec<u8>> {
    let kind = bytes.next()?;
    let entry_kind = bytes.next()?;
    let flags = bytes.next()?;
    let group = bytes.next()?;
    let term = bytes.next()?;
    let node = bytes.next()?;
    let index = bytes.next()?;
    let length = bytes.next()?;
    // Turn the `kind` byte into a record header, by putting it into otherwise empty header bytes
    // and parsing those. If the kind is unknown, no record is built.
    let mut raw = [0; RECORD_HEADER_BYTES];
    raw[4] = kind;
    let mut header = RecordHeader::peek(&raw)?;
    let payload: Vec<u8> = bytes.by_ref().take(length.into()).collect();
    let widen = |byte: u8| if byte == u8::MAX { u64::MAX } else { byte.into() };
    header.entry_kind = entry_kind;
    header.flags = flags;
    header.group = if group == u8::MAX { u32::MAX } else { group.into() };
    header.position = LogPosition { term: widen(term), node: widen(node), index: widen(index) };
    header.payload_len = u32::try_from(payload.len()).expect("at most 255");
    Some([header.encode(&payload).as_slice(), &payload].concat())
}

fn recover_segment(segment: &[u8]) -> Result<(), StoreError> {
    let disk = MemoryDisk::new(ExecutionMode::Stepped);
    let file = disk.create(&segment_name(SEGMENT_NUMBER)).expect("the memory disk does not fail");
    file.write_at(segment, 0).expect("the memory disk does not fail");
    file.sync_data().expect("the memory disk does not fail");
    disk.sync_dir().expect("the memory disk does not fail");
    recover(Arc::new(disk), &JournalConfig::new(IDENTITY)).map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::super::format::{FLAG_CHECKPOINT, RecordKind};
    use super::super::metadata::GroupMetadata;
    use super::*;

    /// Returns input for [`build_segment`]: one batch with the checkpoint of one group.
    fn checkpoint_input(metadata: &GroupMetadata) -> Vec<u8> {
        let payload = metadata.encode();
        let flags = u8::try_from(FLAG_CHECKPOINT).expect("one of the low bits");
        let length = u8::try_from(payload.len()).expect("no vote, nothing committed");
        let record = [RecordKind::Checkpoint as u8, 0, 0, 1, 0, 0, 0, length];
        [&[flags, 1], record.as_slice(), &payload].concat()
    }

    #[test]
    fn checkpoint_with_missing_entries_is_corrupt_and_allocates_nothing() {
        let last = |index| Some(LogPosition { term: 1, node: 1, index });
        for entries in [1, 1000, 1 << 32, u64::MAX - 1] {
            let metadata =
                GroupMetadata { first: 1, last: last(entries), ..GroupMetadata::default() };
            let error = recover_segment(&build_segment(&checkpoint_input(&metadata)))
                .expect_err("the entries are missing");
            assert!(error.to_string().contains("entry 1 of group 1 is in no segment"), "{error}");
        }
    }

    #[test]
    fn checkpointed_entries_that_are_purged_later_need_no_records() {
        let last = Some(LogPosition { term: 1, node: 1, index: u64::from(u32::MAX) });
        let metadata = GroupMetadata { first: 1, last, ..GroupMetadata::default() };
        // An index byte of 0xff means `u64::MAX`, which purges every entry.
        let purge = [0, 1, RecordKind::Purge as u8, 0, 0, 1, 1, 1, u8::MAX, 0];
        let segment = build_segment(&[checkpoint_input(&metadata), purge.to_vec()].concat());
        recover_segment(&segment).expect("no needed entry is missing");
    }
}
