//! Checks that the product never uses the `Deserialize` implementation of `serde_json::Value`,
//! which gives one object key a special meaning (see `proto/src/json.rs`).
//!
//! Clippy cannot do this check: it can forbid a function, but not a trait implementation.

use super::purity::contains_word;
use crate::finding::Finding;
use crate::tree::SourceFile;

const TOOL_DIRS: [&str; 2] = ["jepsen/", "xtask/"];
/// The files that may call `serde_json`'s parser. `chat` needs its own file because it is in a
/// layer below `proto`, and so cannot use `proto`'s parser.
const PARSERS: [&str; 2] = ["proto/src/json.rs", "chat/src/custom.rs"];
/// The functions and types of `serde_json` that parse JSON.
const ENTRY_POINTS: [&str; 6] =
    ["from_slice", "from_str", "from_value", "from_reader", "Deserializer", "value::RawValue"];
/// Code patterns that deserialize a `Value` without calling one of the `ENTRY_POINTS` directly.
const INDIRECT: [&str; 5] =
    [" Value::deserialize", "::<Value>()", "decode::<Value>", ": Json<", "ApiJson<Value>"];

/// Checks the non-test code of a product crate.
pub(super) fn check(source: &SourceFile) -> Vec<Finding> {
    let path = source.path.as_str();
    if source.is_test()
        || PARSERS.contains(&path)
        || TOOL_DIRS.iter().any(|dir| path.starts_with(dir))
    {
        return Vec::new();
    }
    let mut findings = Vec::new();
    let mut in_deserialized_type = false;
    for (line, number) in source.code_before_tests().lines().map(str::trim).zip(1..) {
        if line.starts_with("#[") {
            in_deserialized_type |= contains_word(line, "Deserialize");
            continue;
        }
        if in_deserialized_type && contains_word(line, "Value") {
            findings.push(Finding::new(path, number, "use `proto::json::AnyValue` for this field"));
        }
        in_deserialized_type &= !line.ends_with(['}', ';']);
        let names = |item: &&str| {
            line.contains(&format!("serde_json::{item}"))
                || line.starts_with("use serde_json::") && contains_word(line, item)
        };
        if ENTRY_POINTS.iter().any(names) || INDIRECT.iter().any(|code| line.contains(code)) {
            findings.push(Finding::new(path, number, "parse JSON with `proto::json`"));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ways_to_deserialize_a_value_are_reported() {
        for (text, count) in [
            ("let a = serde_json::from_slice(b);", 1),
            ("use serde_json::{Value, from_str};", 1),
            ("let a = text.parse::<Value>();", 1),
            ("fn a(Json(body): Json<Body>) {}", 1),
            ("#[derive(Deserialize)]\nstruct A {\n    a: Option<Value>,\n}", 1),
            ("#[derive(Deserialize)]\nstruct A(AnyValue);\nstruct B(Value);", 0),
            ("let a: Value = proto::json::from_slice(b);", 0),
        ] {
            assert_eq!(check(&SourceFile::new("node/src/a.rs", text)).len(), count, "{text}");
        }
    }
}
