//! `synod audit ls`: lists the recorded changes to the cluster and administrative acts.

use api_types::cluster::{AuditLog, AuditQuery};
use chat::Timestamp;
use common::exit::CommandResult;
use common::output::print_table;
use common::row;
use proto::time::rfc3339;

use crate::admin::{admin_client, print_response};
use crate::cluster::args::AuditCommand;

/// The most records that a node returns at once.
const PAGE_RECORDS_MAX: u32 = 1000;

/// Runs `synod audit`.
pub(crate) async fn run(args: AuditCommand) -> CommandResult {
    let AuditCommand::Ls { admin, actor, since, until, limit, after } = args;
    let cluster = admin_client(&admin)?;
    let mut query = AuditQuery { actor, since_ms: since, until_ms: until, after, limit: None };
    let mut records = Vec::new();
    let mut remaining = limit;
    loop {
        query.limit = Some(remaining.min(PAGE_RECORDS_MAX));
        let page = cluster.audit_log(&query).await?;
        remaining = remaining.saturating_sub(page.records.len().try_into().unwrap_or(u32::MAX));
        records.extend(page.records);
        query.after = page.next;
        if remaining == 0 || query.after.is_none() {
            break;
        }
    }
    print_response(&admin, &AuditLog { records, next: query.after }, |audit| {
        let rows = audit
            .records
            .iter()
            .map(|record| row![rfc3339(Timestamp(record.at_ms)), record.actor, record.action]);
        print_table(&["time", "changed by", "change"], rows);
        if let Some(next) = &audit.next {
            eprintln!("There may be more records: continue with --after {next}, or use --since.");
        }
    })
}
