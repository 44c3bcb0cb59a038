//! Converts between log entries and journal records. The journal stores the log id and a kind; this
//! module defines the kinds and their payloads. Kind numbers are never reused.

use bytes::Bytes;
use prost::Message as _;
use proto::peer as wire;
use store::LogRecord;

use super::{TERM_OR_INDEX_MAX, malformed, membership_from_wire, membership_to_wire};
use crate::{
    Error, Position,
    type_config::{Entry, EntryData, EntryPayload, log_id},
};

const KIND_BLANK: u8 = 0;
const KIND_NORMAL: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;

pub(crate) fn encode_record(entry: Entry) -> LogRecord {
    let (kind, payload) = match entry.payload {
        EntryPayload::Blank => (KIND_BLANK, Bytes::new()),
        EntryPayload::Normal(EntryData(bytes)) => (KIND_NORMAL, bytes),
        EntryPayload::Membership(membership) => {
            (KIND_MEMBERSHIP, membership_to_wire(&membership).encode_to_vec().into())
        }
    };
    LogRecord {
        index: entry.log_id.index,
        term: entry.log_id.leader_id.term,
        node: entry.log_id.leader_id.node_id,
        kind,
        payload,
    }
}

pub(crate) fn decode_record(record: LogRecord) -> Result<Entry, Error> {
    const WHAT: &str = "log record";
    if record.index > TERM_OR_INDEX_MAX || record.term > TERM_OR_INDEX_MAX {
        return Err(malformed(WHAT, "position out of range"));
    }
    let payload = match record.kind {
        KIND_BLANK => EntryPayload::Blank,
        KIND_NORMAL => EntryPayload::Normal(EntryData(record.payload)),
        KIND_MEMBERSHIP => {
            let membership =
                wire::Membership::decode(record.payload).map_err(|e| malformed(WHAT, e))?;
            EntryPayload::Membership(membership_from_wire(Some(membership))?)
        }
        kind => return Err(malformed(WHAT, format!("unknown kind {kind}"))),
    };
    let at = Position { term: record.term, node: record.node, index: record.index };
    Ok(Entry { log_id: log_id(at), payload })
}

/// Estimates how many bytes an entry with this payload takes in the journal.
pub(crate) fn estimated_record_bytes(payload: &Bytes) -> u64 {
    /// The approximate size of a record's framing and log id.
    const RECORD_OVERHEAD: u64 = 48;
    payload.len() as u64 + RECORD_OVERHEAD
}
