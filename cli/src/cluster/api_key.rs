//! `synod api-key create|ls|revoke`: manages the API keys of the application's backend.

use api_types::cluster::CreateApiKeyRequest;
use chat::Timestamp;
use common::exit::CommandResult;
use common::output::print_table;
use common::{outln, row};
use proto::time::rfc3339;
use serde_json::json;

use crate::admin::{admin_client, print_response};
use crate::cluster::args::ApiKeyCommand;

/// Runs `synod api-key`.
pub(crate) async fn run(args: ApiKeyCommand) -> CommandResult {
    match args {
        ApiKeyCommand::Create { admin, name, scopes } => {
            let scopes =
                (!scopes.is_empty()).then(|| scopes.iter().map(ToString::to_string).collect());
            let request = CreateApiKeyRequest { name, scopes };
            let created = admin_client(&admin)?.create_api_key(&request).await?;
            print_response(&admin, &created, |created| {
                outln!("{}", created.key);
                eprintln!("Store this key now: it cannot be shown again.");
            })
        }
        ApiKeyCommand::Ls(admin) => {
            print_response(&admin, &admin_client(&admin)?.api_keys().await?, |list| {
                let rows = list.keys.iter().map(|key| {
                    let created = rfc3339(Timestamp(key.created_at_ms));
                    row![
                        key.name,
                        key.scopes.join(","),
                        created,
                        key.created_by.as_deref().unwrap_or("-")
                    ]
                });
                print_table(&["name", "scopes", "created", "creator"], rows);
            })
        }
        ApiKeyCommand::Revoke { admin, name } => {
            admin_client(&admin)?.revoke_api_key(&name).await?;
            let output = json!({ "schema": "synod/api-key-revoked/v1", "name": name });
            print_response(&admin, &output, |_| outln!("revoked API key {name}"))
        }
    }
}
