//! `synod config default`, `show`, `reload` and `schema`. `synod config check` is implemented in
//! the `start` module.

use std::path::{Path, PathBuf};

use api_types::cluster::ConfigReload;
use common::address::Address;
use common::exit::{CommandResult, Exit, Failure, exit_for_io_error};
use common::node_config::load_config;
use common::operations::{self, Credential};
use common::output::print_table;
use common::{outln, row};
use node::config::{self, ConfigKey, Origin, Overrides, ValueOrigin};
use serde_json::{Value, json};

use crate::admin::{AdminArgs, operator_token};

/// `synod config default`: prints a configuration file that documents every key.
pub(crate) fn print_default(as_json: bool) -> CommandResult {
    if as_json {
        let keys: Vec<Value> = config::keys().iter().map(ConfigKey::to_json).collect();
        outln!("{}", json!({ "schema": "synod/config-keys/v1", "keys": keys }));
    } else {
        outln!("{}", config::default_file().trim_end());
    }
    Ok(Exit::Ok)
}

/// `synod config schema`.
pub(crate) fn print_schema() -> CommandResult {
    let schema =
        serde_json::to_string_pretty(&config::schema()).expect("the schema is serializable");
    outln!("{schema}");
    Ok(Exit::Ok)
}

/// `synod config show`: prints each effective value and, with `origin`, where it comes from.
pub(crate) fn show(path: &Path, origin: bool, as_json: bool) -> CommandResult {
    let text = std::fs::read_to_string(path).map_err(|error| {
        Failure::new(exit_for_io_error(&error), format!("cannot read {}: {error}", path.display()))
    })?;
    let base = path.parent().unwrap_or(Path::new("."));
    let origins = Overrides::from_environment()
        .and_then(|overrides| config::origins(&text, base, &overrides))
        .map_err(|reason| Failure::usage(format!("{}: {reason}", path.display())))?;
    if as_json {
        let value = |setting: &ValueOrigin| json!({ "key": setting.path, "value": setting.value, "origin": origin_label(setting) });
        let values: Vec<Value> = origins.iter().map(value).collect();
        outln!("{}", json!({ "schema": "synod/config-show/v1", "file": path, "values": values }));
        return Ok(Exit::Ok);
    }
    let rows = origins.iter().map(|setting| {
        let line = format!("{} = {}", setting.path, setting.value);
        if origin { row![origin_label(setting), line] } else { row![line] }
    });
    print_table(&[], rows);
    Ok(Exit::Ok)
}

/// `synod config reload`: reloads a running node's configuration, and prints which changes were
/// applied and which need a restart.
pub(crate) async fn reload(
    file: Option<PathBuf>,
    node: Address,
    admin: AdminArgs,
) -> CommandResult {
    let (node, credential) = match file {
        Some(file) => {
            let config =
                load_config(&file).map_err(|failure| operations::reload_failure(&failure))?;
            (config.listen.operations.into(), Credential::NodeKey(Box::new(config)))
        }
        None => (node, Credential::Operator(operator_token(&admin)?)),
    };
    let reloaded = operations::reload_config(&node, &credential).await?;
    if admin.json {
        outln!("{}", json!(reloaded));
        return Ok(Exit::Ok);
    }
    let ConfigReload { applied, needs_restart, .. } = reloaded;
    let pending = needs_restart.iter().map(|key| row!["restart", key]);
    print_table(&[], applied.iter().map(|key| row!["applied", key]).chain(pending));
    match (applied.is_empty(), needs_restart.is_empty()) {
        (true, true) => outln!("nothing changed"),
        (_, true) => {}
        (_, false) => outln!("settings marked `restart` take effect when the node is restarted"),
    }
    Ok(Exit::Ok)
}

fn origin_label(origin: &ValueOrigin) -> &'static str {
    match origin.origin {
        Origin::Default => "default",
        Origin::File => "file",
        Origin::Environment => "environment",
    }
}
