//! `synod node rotate-key`, and the warnings about keys inside the data directory.

use common::exit::{CommandResult, Exit, Failure, exit_for_store_error};
use common::node_config::load_config;
use common::outln;
use node::config::Config;
use node::node_key::{self, KeyRotation};
use serde_json::json;
use store::StoreError;

use crate::server::args::RotateKeyArgs;

/// A key that is stored beside the data that it encrypts.
pub(crate) struct ExposedKey {
    pub(crate) problem: String,
    pub(crate) fix: String,
}

/// Returns the key, if any, that is stored inside the data directory. Anyone with a copy of the
/// directory could use that key to decrypt the data that it protects.
pub(crate) fn find_exposed_key(config: &Config) -> Option<ExposedKey> {
    let data = &config.data;
    if node_key::is_in_data_directory(config) {
        let key = node_key::path(data, &config.storage);
        return Some(ExposedKey {
            problem: format!(
                "the node key {} is inside the data directory, so any copy of the directory can be \
                 decrypted",
                key.display()
            ),
            fix: "set storage.node_key to a file on another disk or a mounted secret; if the key \
                  exists already, move it there"
                .to_owned(),
        });
    }
    let key = config.backup.key_file(data);
    (key.exists() && node_key::is_inside(&key, data)).then(|| ExposedKey {
        problem: format!(
            "the backup key {} is inside the data directory, so backups copied with it can be \
             decrypted",
            key.display()
        ),
        fix: "move that file off this machine; the nodes do not need it".to_owned(),
    })
}

/// Runs `synod node rotate-key`.
pub(crate) fn run(args: &RotateKeyArgs) -> CommandResult {
    let mut config = load_config(&args.config)?;
    if let Some(key) = &args.node_key {
        config.storage.node_key = Some(key.clone());
    }
    let rotated = node_key::rotate(&config, args.new_key.as_deref());
    let KeyRotation { key, changed } = rotated.map_err(|error| {
        let exit = match &error {
            StoreError::WrongKey { .. } | StoreError::IncompatibleDirectory { .. } => {
                Exit::Rejected
            }
            StoreError::Corrupt { file, detail: problem, .. } => {
                return Failure::new(Exit::Rejected, format!("{file}: {problem}"));
            }
            StoreError::Io { kind: std::io::ErrorKind::NotFound, .. } => Exit::NotFound,
            other => exit_for_store_error(other),
        };
        Failure::new(exit, error)
    })?;
    if args.json {
        outln!("{}", json!({ "schema": "synod/key-rotated/v1", "key": key, "changed": changed }));
        return Ok(Exit::Ok);
    }
    if changed {
        outln!("The node key is now {}. Store a copy elsewhere.", key.display())
    } else {
        outln!("The node key is already {}.", key.display())
    }
    if args.new_key.is_some() {
        outln!("Before you start the node, storage.node_key must name a file with this key.");
    }
    config.storage.node_key = Some(key);
    if let Some(ExposedKey { problem, fix }) = find_exposed_key(&config) {
        outln!("Warning: {problem}; {fix}.");
    }
    Ok(Exit::Ok)
}
