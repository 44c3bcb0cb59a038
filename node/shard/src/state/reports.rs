//! Executes the commands for reports. Reports are rare, so their rows are not cached.

use chat::{CommitInfo, EventSubject, EventType, FeedEvent, Outcome, ReportCommand, Timestamp};
use proto::{keys, row};
use raft::FatalError;
use store::tables::Tables;

use super::pending_batch::PendingBatch;
use super::prefetch::read_current_row;

pub(super) fn apply(
    tables: &dyn Tables,
    at: Timestamp,
    command: &ReportCommand,
    pending: &mut PendingBatch,
) -> Result<Outcome, FatalError> {
    match command {
        ReportCommand::Create(report) => {
            let last_key = keys::last_report();
            let open_key = keys::open_reports(&report.reporter);
            let last = read_current_row(tables, pending, &last_key, row::decode_last_report)?;
            let open = read_current_row(tables, pending, &open_key, row::decode_open_reports)?;
            let mut last = last.unwrap_or_default();
            let mut open = open.unwrap_or_default();
            let outcome = chat::create_report(&mut last, &mut open, at, report);
            pending.is_no_op = !matches!(outcome, Outcome::Accepted(_));
            if let Outcome::Accepted(_) = outcome {
                let subject = EventSubject::Report(last, report.message, report.reporter.clone());
                pending.feed.events.push(FeedEvent { kind: EventType::ReportCreated, subject });
                pending.uncached_rows.extend([
                    (keys::report(last), Some(row::encode_report(report, at))),
                    (last_key, Some(row::encode_last_report(last))),
                    (open_key, Some(row::encode_open_reports(&open))),
                ]);
            }
            Ok(outcome)
        }
        ReportCommand::Delete(number) => {
            let key = keys::report(*number);
            if let Some((report, _)) = read_current_row(tables, pending, &key, row::decode_report)?
            {
                let open_key = keys::open_reports(&report.reporter);
                let open = read_current_row(tables, pending, &open_key, row::decode_open_reports)?;
                let mut open = open.unwrap_or_default();
                open.remove(&report.message);
                let open = (!open.is_empty()).then(|| row::encode_open_reports(&open));
                pending.uncached_rows.extend([(key, None), (open_key, open)]);
                pending.erased_bytes += report.text.len() as u64 + 1;
            }
            Ok(Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() }))
        }
    }
}
