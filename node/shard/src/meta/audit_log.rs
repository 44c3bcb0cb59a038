//! Stores and reads the audit log. Each record is one row of the metadata group, and the rows are
//! ordered by time.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cluster_config::AuditRecord;
use proto::keys::{self, AuditId};
use raft::{FatalError, RowReader};
use store::StoreError;
use store::tables::{Batch, Direction, KeyRange, Row, RowView, Tables};

use crate::state::retry_after_damage;

/// Maximum number of expired records that are deleted for each new record.
///
/// It is more than one, so that the audit log shrinks after a burst. It is small, so that a Raft
/// log entry with a wrong time cannot wipe the audit log.
const TRIM_ROWS_MAX: usize = 16;
/// Most rows that one page examines.
const SCAN_ROWS_MAX: usize = 10_000;

/// Returns the time, in Unix milliseconds, before which records have expired.
pub fn expired_before(now_ms: u64, retention: Duration) -> u64 {
    now_ms.saturating_sub(u64::try_from(retention.as_millis()).unwrap_or(u64::MAX))
}

/// Adds the audit `records` of one Raft log entry to `batch`, and deletes some records that had
/// expired at the time of that entry.
///
/// `tables` must already hold the effects of all earlier entries. Otherwise the records that are
/// deleted would depend on how a replica batches entries, and replicas would delete different ones.
pub(crate) fn append(
    tables: &dyn Tables,
    batch: &mut Batch,
    records: &[(AuditId, AuditRecord)],
    retention: Duration,
) -> Result<(), FatalError> {
    let Some((first, _)) = records.first() else { return Ok(()) };
    let end = keys::audit(AuditId::first_at(expired_before(first.at_ms, retention)));
    let expired = KeyRange::new(keys::audit_range().start, end);
    let scan = || tables.scan(expired.clone(), Direction::Ascending, TRIM_ROWS_MAX * records.len());
    let found = retry_after_damage(tables, || match scan() {
        // The expired records are in a range that was lost to damage. A repair will replace the
        // whole audit log, so it does not matter that they are not deleted now.
        Err(error)
            if error.is_damage()
                && tables.lost_ranges()?.iter().any(|lost| lost.overlaps(&expired)) =>
        {
            Ok(Vec::new())
        }
        found => Ok(found?),
    })?;
    for (key, _) in found {
        batch.delete(key);
    }
    for (id, record) in records {
        batch.put(keys::audit(*id), proto::cluster::encode_audit_record(record));
    }
    Ok(())
}

/// One page of the audit log.
pub struct AuditPage {
    /// The matching records, oldest first.
    pub records: Vec<AuditRecord>,
    /// Where the next page starts; `None` at the end of the range.
    pub next: Option<AuditId>,
}

/// Reads up to `limit` records in `range`. If `actor` is given, only that actor's records are
/// returned.
///
/// One call examines a limited number of rows. A page can therefore be short, or even empty,
/// although the end of the range has not been reached.
///
/// # Errors
/// If the tables cannot be read or a row cannot be decoded.
pub fn read_page(
    tables: &dyn Tables,
    range: Range<AuditId>,
    actor: Option<&str>,
    limit: usize,
) -> Result<AuditPage, FatalError> {
    let mut page = AuditPage { records: Vec::new(), next: None };
    if range.is_empty() {
        return Ok(page);
    }
    let damaged = |error| FatalError::new(format!("audit log: {error}"));
    let mut rows = tables.view(KeyRange::new(keys::audit(range.start), keys::audit(range.end)))?;
    let mut scanned = 0;
    while let Some((key, value)) = rows.next()? {
        if scanned == SCAN_ROWS_MAX || page.records.len() == limit {
            page.next = Some(keys::decode_audit(&key).map_err(damaged)?);
            break;
        }
        scanned += 1;
        let record = proto::cluster::decode_audit_record(&value).map_err(damaged)?;
        if actor.is_none_or(|actor| actor == record.actor) {
            page.records.push(record);
        }
    }
    Ok(page)
}

/// A lazy view of the metadata group's rows in key order: the cluster config, then audit records.
pub struct MetaView {
    config: Option<Row>,
    audit: Box<dyn RowView>,
}

impl MetaView {
    /// Opens a view of the encoded `config` and the audit records from `since_ms` on.
    pub fn open(
        tables: &dyn Tables,
        config: Option<Bytes>,
        since_ms: u64,
    ) -> Result<Self, StoreError> {
        let start = keys::audit(AuditId::first_at(since_ms));
        let audit = tables.view(KeyRange::new(start, keys::audit_range().end))?;
        Ok(Self { config: config.map(|config| (keys::cluster_config(), config)), audit })
    }
}

impl RowReader for MetaView {
    fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Vec<Row>>, FatalError> {
        if let Some(config) = self.config.take() {
            return Ok(Some(vec![config]));
        }
        let mut rows = Vec::new();
        let mut bytes = 0;
        while (bytes < bytes_max || rows.is_empty())
            && let Some((key, value)) = self.audit.next()?
        {
            bytes += key.len() + value.len();
            rows.push((key, value));
        }
        Ok((!rows.is_empty()).then_some(rows))
    }
}
