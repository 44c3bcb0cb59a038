//! Sets configuration keys from environment variables, which take precedence over the file.
//!
//! For example, `SYNOD__LISTEN__TRUSTED_PROXIES` sets `listen.trusted_proxies`. For a key of type
//! string, the variable's value is used as it is. Values of other types are written in TOML syntax.
//! An empty variable sets nothing.

use std::collections::BTreeMap;

use super::reference::keys;

/// The prefix of the variables that set configuration keys. The CLI's own variables have a single
/// underscore after `SYNOD`.
const PREFIX: &str = "SYNOD__";

/// The keys that the environment sets, by their dotted paths.
#[derive(Debug, Default)]
pub struct Overrides(BTreeMap<String, toml::Value>);

impl Overrides {
    /// Reads the variables of this process.
    ///
    /// # Errors
    /// A message that names a variable with an unknown key or a malformed value.
    pub fn from_environment() -> Result<Self, String> {
        let mut variables = Vec::new();
        for (name, value) in std::env::vars_os() {
            let name = name.to_string_lossy().into_owned();
            match value.into_string() {
                Ok(value) => variables.push((name, value)),
                Err(_) if name.starts_with(PREFIX) => {
                    return Err(format!("the variable {name} must be valid UTF-8"));
                }
                Err(_) => {}
            }
        }
        Self::parse(variables.into_iter())
    }

    pub(super) fn parse(variables: impl Iterator<Item = (String, String)>) -> Result<Self, String> {
        let variables: Vec<_> =
            variables.filter(|(name, text)| name.starts_with(PREFIX) && !text.is_empty()).collect();
        let mut known = if variables.is_empty() { Vec::new() } else { keys() };
        // A variable can set a list of tables only as a whole, so drop the keys that refer to
        // fields of the list's elements.
        known.retain(|key| !key.path.contains("[]"));
        let mut values = BTreeMap::new();
        for (name, text) in variables {
            let Some(key) = known.iter().find(|key| variable_name(&key.path) == name) else {
                let names = known.iter().map(|key| variable_name(&key.path));
                let upper_case = name.to_uppercase();
                let closest = names.min_by_key(|other| strsim::levenshtein(&upper_case, other));
                let closest = closest.unwrap_or_default();
                return Err(format!("the variable {name} names no key; did you mean {closest}?"));
            };
            let example = match key.kind.as_str() {
                "list" => Some(r#"["a", "b"]"#),
                "integer" | "number" => Some("10"),
                "boolean" => Some("true"),
                _ => None,
            };
            let value = match example {
                Some(example) => text.parse().map_err(|_| {
                    format!("the variable {name} must be a TOML {}, such as {example}", key.kind)
                })?,
                None => toml::Value::String(text),
            };
            values.insert(key.path.clone(), value);
        }
        Ok(Self(values))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn sets(&self, path: &str) -> bool {
        self.0.contains_key(path)
    }

    /// Returns the names of the variables, for an error message.
    pub(super) fn names(&self) -> String {
        Vec::from_iter(self.0.keys().map(|path| variable_name(path))).join(", ")
    }

    /// If the message `error` begins with a key that is set by an environment variable, adds the
    /// name of that variable to the message.
    pub(super) fn attribute(&self, error: String) -> String {
        match error.split_once(':').filter(|(path, _)| self.sets(path)) {
            Some((path, _)) => format!("with {}: {error}", variable_name(path)),
            None => error,
        }
    }

    /// Writes the overridden values into the parsed config `file`.
    pub(super) fn apply(&self, file: &mut toml::Table) {
        for (path, value) in &self.0 {
            set(file, path, value.clone());
        }
    }
}

fn variable_name(path: &str) -> String {
    format!("{PREFIX}{}", path.to_uppercase().replace('.', "__"))
}

/// Sets the key at the dotted `path`.
///
/// Does nothing if the file has a value of another type where the path needs a table, for example
/// `a = 1` for the path `a.b`. That value is reported later as an error in the file.
fn set(table: &mut toml::Table, path: &str, value: toml::Value) {
    let Some((name, rest)) = path.split_once('.') else {
        table.insert(path.to_owned(), value);
        return;
    };
    if let Some(inner) = table.entry(name).or_insert(toml::Table::new().into()).as_table_mut() {
        set(inner, rest, value);
    }
}
