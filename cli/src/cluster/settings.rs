//! `synod settings get|set`: shows and changes the cluster's replicated settings.

use api_types::cluster::{ChangeSettingsRequest, ClusterSettings};
use common::exit::{CommandResult, Exit, Failure};
use common::outln;
use serde_json::json;

use crate::admin::{AdminArgs, admin_client, print_fields, print_response};
use crate::cluster::args::SettingsCommand;

/// Runs `synod settings get|set`.
pub(crate) async fn run(args: SettingsCommand) -> CommandResult {
    match args {
        SettingsCommand::Get { admin, name } => {
            let settings = admin_client(&admin)?.settings().await?;
            match name {
                Some(name) => print_setting(&admin, &settings, &name),
                None => print_response(&admin, &settings, print_fields),
            }
        }
        SettingsCommand::Set { admin, changes, dry_run } => {
            // Leave the validation of names and values to the node, because it may know settings
            // that this version of the CLI does not.
            let mut request = ChangeSettingsRequest { dry_run, ..Default::default() };
            for change in &changes {
                let invalid =
                    || Failure::usage(format!("invalid setting `{change}`: expected NAME=VALUE"));
                let (name, value) = change.split_once('=').ok_or_else(invalid)?;
                // Parse the value as JSON, and fall back to a string. `leader_zone` is always a
                // string, because the name of a zone may look like a number.
                let parsed = proto::json::from_str(value).ok().filter(|_| name != "leader_zone");
                let value = parsed.unwrap_or_else(|| value.into());
                request.by_name.insert(name.to_owned(), proto::json::AnyValue(value));
            }
            print_response(
                &admin,
                &admin_client(&admin)?.change_settings(&request).await?,
                print_fields,
            )
        }
    }
}

/// Prints the setting `name`.
fn print_setting(admin: &AdminArgs, settings: &ClusterSettings, name: &str) -> CommandResult {
    let settings = json!(settings);
    let Some(value) = settings.get(name).filter(|_| name != "schema") else {
        let names = settings.as_object().into_iter().flatten().map(|(name, _)| name.as_str());
        let names: Vec<&str> = names.filter(|name| *name != "schema").collect();
        let message = format!("unknown setting `{name}`; the settings are: {}", names.join(", "));
        return Err(Failure::new(Exit::NotFound, message));
    };
    let output = json!({ "schema": "synod/setting/v1", "name": name, "value": value });
    print_response(admin, &output, |_| outln!("{value}"))
}
