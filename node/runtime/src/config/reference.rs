//! Generates the configuration reference from the config structs and their doc comments: the list
//! of keys, the commented default file, the JSON Schema, and the origin of each effective value.

use std::fmt::Write as _;
use std::path::Path;

use serde_json::{Map, Value};

use super::{Config, Overrides};

/// The description of one configuration key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigKey {
    /// The dotted path, such as `storage.segment_bytes`. `[]` stands for each element of a list.
    pub path: String,
    /// The type, such as `string`, `integer` or `boolean`, or the allowed values of an enum.
    pub kind: String,
    /// The key's doc comment, on one line.
    pub help: String,
    /// The default value as TOML, or `None` if the key is unset by default.
    pub default: Option<String>,
}

/// The effective value of a key and where it comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValueOrigin {
    /// The key's dotted path.
    pub path: String,
    /// The value as TOML.
    pub value: String,
    /// What sets it.
    pub origin: Origin,
}

/// Where the value of a key comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Nothing sets the key.
    Default,
    /// The configuration file.
    File,
    /// An environment variable.
    Environment,
}

/// Returns the JSON Schema of the configuration file.
#[must_use]
pub fn schema() -> Value {
    let mut schema = schemars::schema_for!(Config).to_value();
    if let Some(fields) = schema.as_object_mut() {
        fields.insert("$id".to_owned(), Value::from("synod/config/v1"));
        fields.insert("title".to_owned(), Value::from("Synod node configuration"));
    }
    schema
}

/// Returns every key, sorted by path, with top-level keys first.
#[must_use]
pub fn keys() -> Vec<ConfigKey> {
    let schema = schema();
    let defaults = toml::Value::try_from(empty_config()).expect("an empty file is valid");
    let mut keys = Vec::new();
    collect_keys(&schema, &schema, Some(&defaults), "", "", &mut keys);
    keys.sort_by_key(|key| (key.path.contains('.'), key.path.clone()));
    keys
}

/// Returns the config of an empty file, with paths left unresolved.
fn empty_config() -> Config {
    toml::from_str("").expect("an empty file is valid")
}

/// Appends the keys below `node`. `prefix` is the path of `node`, and `context` is put before the
/// help text of each key.
fn collect_keys(
    root: &Value,
    node: &Value,
    default: Option<&toml::Value>,
    prefix: &str,
    context: &str,
    keys: &mut Vec<ConfigKey>,
) {
    let properties = resolve_schema(root, node)["properties"].as_object();
    for (name, property) in properties.into_iter().flatten() {
        let path = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
        let default = default.and_then(|table| table.get(name));
        let resolved = resolve_schema(root, property);
        let description = property["description"].as_str().unwrap_or_default().replace('\n', " ");
        let help = format!("{context} {description}").trim().to_owned();
        if resolved["properties"].is_object() {
            // All rate limits share one type and therefore one help text. Prefix it with the
            // enclosing field's help, which says what is being limited.
            let context = if prefix.starts_with("limits") { help.as_str() } else { "" };
            collect_keys(root, resolved, default, &path, context, keys);
            continue;
        }
        let items = resolve_schema(root, &resolved["items"]);
        if items["properties"].is_object() {
            collect_keys(root, items, None, &format!("{path}[]"), "", keys);
        }
        let kind = type_name(resolved);
        keys.push(ConfigKey { path, kind, help, default: default.map(toml::Value::to_string) });
    }
}

/// Follows `$ref`s, and unwraps an optional schema to its non-null alternative.
fn resolve_schema<'a>(root: &'a Value, node: &'a Value) -> &'a Value {
    if let Some(alternatives) = node["anyOf"].as_array() {
        let non_null = alternatives.iter().find(|alternative| alternative["type"] != "null");
        return non_null.map_or(node, |non_null| resolve_schema(root, non_null));
    }
    match node["$ref"].as_str().and_then(|reference| reference.strip_prefix('#')) {
        Some(pointer) => root.pointer(pointer).map_or(node, |found| resolve_schema(root, found)),
        None => node,
    }
}

fn type_name(node: &Value) -> String {
    let variants: Vec<&str> = ["oneOf", "enum"]
        .into_iter()
        .flat_map(|list| node[list].as_array().into_iter().flatten())
        .filter_map(|variant| variant.as_str().or_else(|| variant["const"].as_str()))
        .collect();
    if !variants.is_empty() {
        return variants.join(" | ");
    }
    let kinds = match &node["type"] {
        Value::Array(kinds) => kinds.iter().filter_map(Value::as_str).find(|kind| *kind != "null"),
        kind => kind.as_str(),
    };
    match kinds {
        Some("array") => "list".to_owned(),
        Some(kind) => kind.to_owned(),
        None => "value".to_owned(),
    }
}

/// Returns a configuration file that documents every key and sets none. Each default appears as a
/// commented-out line.
#[must_use]
pub fn default_file() -> String {
    let mut file = String::from(
        "# Synod node configuration. Every key is optional; the commented-out values are the \
         defaults.\n# Relative paths are resolved against this file's directory.\n# `synod \
         config check` validates the file, and `synod config show --origin` prints the \
         effective values.\n",
    );
    let mut section = "";
    let keys = keys();
    for ConfigKey { path, kind, help, default } in &keys {
        let (table, name) = path.split_once('.').unwrap_or(("", path));
        // A top-level list of tables gets no section header.
        let (table, name) = if table.ends_with("[]") { ("", path.as_str()) } else { (table, name) };
        if table != section {
            section = table;
            let _ = write!(file, "\n[{section}]\n");
        }
        let _ = writeln!(file, "\n# {help}");
        let _ = match default {
            Some(value) => writeln!(file, "#{name} = {value}"),
            None => writeln!(file, "# {name}: {kind}, not set"),
        };
    }
    file
}

/// Returns the effective value and the origin of every key for the file `text`. Relative paths are
/// resolved against `base`.
///
/// # Errors
/// As for [`Config::parse`].
pub fn origins(text: &str, base: &Path, overrides: &Overrides) -> Result<Vec<ValueOrigin>, String> {
    let config = Config::parse_with(text, base, overrides)?;
    let effective = toml::Value::try_from(&config).map_err(|error| error.to_string())?;
    let file: toml::Table = text.parse().map_err(|error: toml::de::Error| error.to_string())?;
    let explicit = toml::Value::Table(file);
    let origin = |key: ConfigKey| {
        let value = value_at(&effective, &key.path)?.to_string();
        let origin = match value_at(&explicit, &key.path) {
            _ if overrides.sets(&key.path) => Origin::Environment,
            Some(_) => Origin::File,
            None => Origin::Default,
        };
        Some(ValueOrigin { path: key.path, value, origin })
    };
    Ok(keys().into_iter().filter_map(origin).collect())
}

/// Returns the sorted keys whose values differ between two configs. A list counts as one value.
pub(crate) fn changed_keys(before: &Config, after: &Config) -> Vec<String> {
    let values = |config: &Config| {
        toml::Value::try_from(config).expect("a config parsed from TOML serializes to TOML")
    };
    let before = values(before);
    let after = values(after);
    let differs = |path: &String| value_at(&before, path) != value_at(&after, path);
    let mut changed: Vec<String> = keys().into_iter().map(|key| key.path).filter(differs).collect();
    changed.sort();
    changed
}

fn value_at<'a>(table: &'a toml::Value, path: &str) -> Option<&'a toml::Value> {
    path.split('.').try_fold(table, |table, name| table.get(name))
}

impl ConfigKey {
    /// Returns the description as a JSON object.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let Self { path, kind, help, default } = self;
        let mut fields = Map::new();
        for (name, value) in [("key", path), ("kind", kind), ("help", help)] {
            fields.insert(name.to_owned(), Value::from(value.as_str()));
        }
        fields.insert("default".to_owned(), default.as_deref().into());
        Value::Object(fields)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Uncomments every default value in `file`.
    fn uncomment_defaults(file: &str) -> String {
        let line = |line: &str| match line.strip_prefix('#') {
            Some(set) if !set.starts_with(' ') => format!("{set}\n"),
            _ => format!("{line}\n"),
        };
        file.lines().map(line).collect()
    }

    #[test]
    fn every_key_is_documented() {
        let keys = keys();
        assert!(keys.len() > 50, "keys are missing from the reference: only {} found", keys.len());
        let paths: BTreeSet<&str> = keys.iter().map(|key| key.path.as_str()).collect();
        assert_eq!(paths.len(), keys.len(), "each key is listed once");
        for known in
            ["data", "listen.client", "storage.engine", "limits.read.user.burst", "push.apns.key"]
        {
            assert!(paths.contains(known), "{known} is listed: {paths:?}");
        }
        for ConfigKey { path, kind, help, .. } in &keys {
            assert!(help.len() > 3, "{path} has a doc comment");
            assert_ne!(kind, "value", "{path} has a type");
        }
    }

    #[test]
    fn help_of_a_limit_says_what_it_limits() {
        let key = keys().into_iter().find(|key| key.path == "limits.upload.user.burst");
        let help = key.expect("the key is listed").help;
        assert!(help.starts_with("File upload requests. The limit per user"), "{help}");
    }

    #[test]
    fn default_file_is_equivalent_to_an_empty_file() {
        let base = Path::new("/etc/synod");
        let effective = |text: &str| {
            let config =
                Config::parse(text, base).unwrap_or_else(|error| panic!("{error}\n{text}"));
            toml::to_string(&config).expect("TOML")
        };
        let file = default_file();
        assert_eq!(effective(&file), effective(""), "as generated");
        assert_eq!(
            effective(&uncomment_defaults(&file)),
            effective(""),
            "with every default uncommented"
        );
    }

    #[test]
    fn each_default_can_be_uncommented_on_its_own() {
        let file = default_file();
        let mut section = "";
        for line in file.lines() {
            if line.starts_with('[') {
                section = line;
            } else if let Some(set) = line.strip_prefix('#').filter(|set| !set.starts_with(' ')) {
                let text = format!("{section}\n{set}\n");
                let parsed = Config::parse(&text, Path::new("/etc/synod"));
                assert!(parsed.is_ok(), "{text}{}", parsed.expect_err("checked"));
            }
        }
    }

    #[test]
    fn origins_distinguish_file_values_from_defaults() {
        let text = "data = \"d\"\n[storage]\nsegment_bytes = 2097152\n";
        let origins =
            origins(text, Path::new("/etc/synod"), &Overrides::default()).expect("a valid file");
        let origin_of = |path: &str| {
            let found = origins.iter().find(|origin| origin.path == path);
            let found = found.unwrap_or_else(|| panic!("{path} is listed"));
            (found.value.as_str(), found.origin == Origin::File)
        };
        assert_eq!(origin_of("data"), ("\"/etc/synod/d\"", true));
        assert_eq!(origin_of("storage.segment_bytes"), ("2097152", true));
        assert_eq!(origin_of("storage.engine"), ("\"lsm\"", false));
        assert!(!origin_of("limits.sends.burst").1);
    }

    #[test]
    fn schema_rejects_unknown_keys() {
        let schema = schema();
        assert_eq!(schema["additionalProperties"], Value::Bool(false));
        let tables = schema["$defs"].as_object().expect("definitions");
        for (name, table) in tables.iter().filter(|(_, table)| table["properties"].is_object()) {
            assert_eq!(table["additionalProperties"], Value::Bool(false), "{name}");
        }
    }

    #[test]
    fn documented_node_toml_is_up_to_date() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/node.toml");
        if std::env::var_os("SYNOD_REWRITE").is_some() {
            std::fs::write(&path, default_file()).expect("the docs directory is writable");
        }
        let documented = std::fs::read_to_string(&path).unwrap_or_default();
        assert!(
            documented == default_file(),
            "docs/reference/node.toml is stale; run SYNOD_REWRITE=1 cargo test -p synod-runtime \
             config::reference"
        );
    }
}
