//! What the administration commands share: their options, creating a cluster API client with the
//! operator's token, and printing its responses. Any node can answer an admin request.

use std::path::PathBuf;

use api_types::cluster::{PlanStep, ShardMove};
use clap::Args;
use common::address::Address;
use common::args::{CONNECTION_HEADING, ClusterArgs};
use common::context::{self, read_token};
use common::exit::{CommandResult, Exit, Failure};
use common::output::{join_ids, print_table};
use common::{outln, row};
use serde::Serialize;
use serde_json::{Value, json};
use synod_client::AdminClient;

/// Connection, authentication and output options of the commands that use the cluster API.
#[derive(Debug, Clone, Args)]
pub(crate) struct AdminArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Read the operator token from this file; by default, the token saved in the context
    #[arg(long, value_name = "FILE", help_heading = CONNECTION_HEADING)]
    pub(crate) token_file: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Options of the commands that query each node, through the cluster API or its operations port.
#[derive(Debug, Args)]
pub(crate) struct OperationsArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// Query this operations port (a node's plain HTTP port for metrics and health checks) instead
    /// of the cluster API. On that port, only backup commands need a token. May be repeated
    #[arg(long = "operations", value_name = "HOST:PORT", help_heading = CONNECTION_HEADING)]
    pub(crate) operations: Vec<Address>,
}

/// Creates a cluster API client that authenticates with the operator's token.
pub(crate) fn admin_client(admin: &AdminArgs) -> Result<AdminClient, Failure> {
    let (context, _) = context::resolve(&admin.cluster)?;
    Ok(AdminClient::new(&context.client_config()?, Some(operator_token(admin)?))?)
}

/// Reads the operator's token from `--token-file` or from the context.
pub(crate) fn operator_token(admin: &AdminArgs) -> Result<String, Failure> {
    let file = token_file(admin)?;
    read_token(&file).map_err(|error| {
        let advice = "run `synod operator claim` to become an operator";
        let message = format!("cannot read the token {}: {error}; {advice}", file.display());
        Failure::new(Exit::NotAllowed, message)
    })
}

/// Returns whether an operator token file exists.
pub(crate) fn has_operator_token(admin: &AdminArgs) -> bool {
    token_file(admin).is_ok_and(|file| file.exists())
}

/// Returns the file that holds, or will hold, the operator's token.
pub(crate) fn token_file(admin: &AdminArgs) -> Result<PathBuf, Failure> {
    match &admin.token_file {
        Some(file) => Ok(file.clone()),
        None => context::operator_token_file(&context::selected_name(&admin.cluster)?),
    }
}

/// Prints `response` as JSON with `--json`, and otherwise with `print_text`.
pub(crate) fn print_response<T: Serialize>(
    admin: &AdminArgs,
    response: &T,
    print_text: impl FnOnce(&T),
) -> CommandResult {
    if admin.json {
        outln!("{}", json!(response));
    } else {
        print_text(response);
    }
    Ok(Exit::Ok)
}

/// Prints each field of a response on its own line, except `schema`.
pub(crate) fn print_fields(response: &impl Serialize) {
    let response = json!(response);
    let is_shown =
        |name: &str, value: &Value| name != "schema" && (name != "dryRun" || value == true);
    let fields = response.as_object().into_iter().flatten();
    let fields = fields.filter(|(name, value)| is_shown(name, value));
    print_table(&[], fields.map(|(name, value)| row![name, format_value(value)]));
}

fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "-".to_owned(),
        Value::Array(items) => join_ids(&items.iter().map(format_value).collect::<Vec<_>>()),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(name, value)| format!("{name}={value}"));
            fields.collect::<Vec<_>>().join(" ")
        }
        other => other.to_string(),
    }
}

/// Prints one line for each step of a rebalancing plan.
pub(crate) fn print_steps(steps: &[PlanStep]) {
    if steps.is_empty() {
        outln!("  no moves");
    }
    for step in steps {
        match step {
            PlanStep::Move(ShardMove { group, from, to }) => {
                outln!("  shard {group}: voters {} -> {}", join_ids(from), join_ids(to));
            }
            PlanStep::Split { split: group } => outln!("  split shard {group}"),
            PlanStep::Remove { remove: node } => outln!("  remove node {node}"),
        }
    }
}
