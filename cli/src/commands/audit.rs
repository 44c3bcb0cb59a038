//! `synod audit ls`: lists the recorded changes to the cluster.

use chat::Timestamp;
use proto::spec_json::rfc3339;

use crate::admin::{admin_client, print_response};
use crate::args::AuditCommand;
use crate::exit::CommandResult;
use crate::output::print_table;

/// Runs `synod audit`.
pub(crate) async fn run(args: AuditCommand) -> CommandResult {
    let AuditCommand::Ls(admin) = args;
    print_response(&admin, &admin_client(&admin)?.audit_log().await?, |audit| {
        let rows = audit
            .records
            .iter()
            .map(|record| row![rfc3339(Timestamp(record.at_ms)), record.actor, record.action]);
        print_table(&["time", "changed by", "change"], rows);
    })
}
