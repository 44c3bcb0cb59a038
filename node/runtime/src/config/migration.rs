//! Reads the names that config files of version 0.1 may use.

use std::collections::BTreeMap;

use serde::de::{IgnoredAny, IntoDeserializer as _};
use serde::{Deserialize, Deserializer};
use toml::Spanned;

use super::StorageEngine;

/// The part of a config file that has a renamed key.
#[derive(Deserialize)]
struct OldFile {
    runtime: BTreeMap<Spanned<String>, IgnoredAny>,
}

/// Returns `text` with `runtime.plane_threads` renamed to `runtime.connection_threads`. Every line
/// keeps its number, for error messages. A malformed text is returned unchanged.
pub(super) fn rename_keys(text: &str) -> String {
    let mut renamed = text.to_owned();
    if let Ok(file) = toml::from_str::<OldFile>(text)
        && let Some(key) = file.runtime.keys().find(|key| key.get_ref() == "plane_threads")
    {
        renamed.replace_range(key.span(), "connection_threads");
    }
    renamed
}

/// Reads `storage.engine`, whose value `lsm` was called `fjall`.
pub(super) fn deserialize_engine<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<StorageEngine, D::Error> {
    let name = String::deserialize(deserializer)?;
    if name == "fjall" {
        return Ok(StorageEngine::Lsm);
    }
    StorageEngine::deserialize(name.into_deserializer())
}
