//! Reads entry payloads directly from the journal, bypassing openraft. Used to recover stopped
//! groups and to archive logs.

use std::ops::Range;

use bytes::Bytes;
use store::{GroupLog, Journal};

use crate::{
    FatalError, GroupId, codec,
    type_config::{EntryData, EntryPayload},
};

/// Maximum bytes per journal read.
const READ_BYTES_MAX: usize = 1 << 20;

/// Returns the index and payload of each entry with commands, in order, starting at `from` or at
/// the first retained entry. Each payload is an encoded `proto::log::Entry`.
///
/// # Errors
/// If an entry is missing or cannot be read or decoded.
pub fn read_payloads_from(
    journal: &Journal,
    group: GroupId,
    from: u64,
) -> Result<Vec<(u64, Bytes)>, FatalError> {
    let log = journal.group(group.0);
    let end = log.state().last.map_or(0, |last| last.index + 1);
    let mut next = from.max(log.state().first);
    let mut payloads = Vec::new();
    while next < end {
        let batch = read_payload_batch(&log, next..end)?;
        if batch.is_empty() {
            return Err(FatalError::new(format!("group {group}: entry {next} is missing")));
        }
        for payload in batch {
            payloads.extend(payload.map(|payload| (next, payload)));
            next += 1;
        }
    }
    Ok(payloads)
}

/// Reads the payloads of the first entries in `range`, up to about 1 MiB. Blank and membership
/// entries yield `None`. The result is empty if the first entry is not in the log.
pub(crate) fn read_payload_batch(
    log: &GroupLog,
    range: Range<u64>,
) -> Result<Vec<Option<Bytes>>, FatalError> {
    let records = log.read(range.start, range.end, READ_BYTES_MAX)?;
    if records.first().is_none_or(|first| first.index != range.start) {
        return Ok(Vec::new());
    }
    let payloads = records.into_iter().map(|record| {
        let entry =
            codec::decode_record(record).map_err(|error| FatalError::new(error.to_string()))?;
        Ok(match entry.payload {
            EntryPayload::Normal(EntryData(bytes)) => Some(bytes),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        })
    });
    payloads.collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use store::{JournalConfig, LogPosition, MemoryDisk, StoreError, disk::ExecutionMode};

    use super::*;
    use crate::{
        Position,
        type_config::{Entry, log_id},
    };

    #[test]
    fn range_is_read_from_its_start_or_not_at_all() {
        let disk = Arc::new(MemoryDisk::new(ExecutionMode::Inline));
        let journal = Journal::open(disk, JournalConfig::new([1; 16])).expect("an empty disk");
        let log = journal.group(1);
        let text = |index: u64| Bytes::from(format!("entry {index}"));
        let record = |index: u64| {
            let payload = match index {
                2 => EntryPayload::Blank,
                _ => EntryPayload::Normal(EntryData(text(index))),
            };
            let at = Position { term: 1, node: 1, index };
            codec::encode_record(Entry { log_id: log_id(at), payload })
        };
        let written = |result: Result<(), StoreError>| result.expect("an in-memory write succeeds");
        log.append((0..5).map(record).collect(), Box::new(written));
        let read = |range| read_payload_batch(&log, range).expect("readable");
        assert_eq!(read(1..4), vec![Some(text(1)), None, Some(text(3))]);
        assert_eq!(read(3..9), vec![Some(text(3)), Some(text(4))], "up to the end of the log");
        log.purge(LogPosition { term: 1, node: 1, index: 1 }, Box::new(written));
        assert!(read(1..4).is_empty(), "a partial result would look complete");
        assert_eq!(read(2..4), vec![None, Some(text(3))]);
        let all = read_payloads_from(&journal, GroupId(1), 0).expect("readable");
        assert_eq!(all, vec![(3, text(3)), (4, text(4))], "the retained entries with commands");
    }
}
