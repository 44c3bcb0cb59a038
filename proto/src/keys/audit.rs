//! Audit keys: `id -> audit record`. The rows belong to the metadata group (group 0).

use std::ops::Range;

use bytes::Bytes;

use super::encoding::{AUDIT, KeyBuilder, KeyReader};
use crate::DecodeError;

/// Identifies an audit record. Records are ordered by time, then by their place in the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuditId {
    /// The time of the log entry, in Unix milliseconds.
    pub at_ms: u64,
    /// The index of the entry in the metadata group's log.
    pub index: u64,
    /// The position of the command in the entry.
    pub command: u32,
}

impl AuditId {
    /// Returns the lowest id at the time `at_ms`.
    pub fn first_at(at_ms: u64) -> Self {
        Self { at_ms, ..Self::default() }
    }
}

/// Returns the key of an audit record.
pub fn audit(id: AuditId) -> Bytes {
    KeyBuilder::reserved(AUDIT).u64(id.at_ms).u64(id.index).u32(id.command).finish()
}

/// Returns the key range of all audit records.
pub fn audit_range() -> Range<Bytes> {
    KeyBuilder::reserved(AUDIT).prefix_range()
}

/// Decodes an audit key.
///
/// # Errors
/// If `key` is not an audit key.
pub fn decode_audit(key: &[u8]) -> Result<AuditId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.audit");
    reader.reserved(AUDIT)?;
    let id = AuditId { at_ms: reader.u64()?, index: reader.u64()?, command: reader.u32()? };
    reader.finish(id)
}
