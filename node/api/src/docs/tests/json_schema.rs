//! A validator for the part of JSON Schema that the API documents use. Patterns are not evaluated.

use serde_json::{Value, json};

use super::super::openapi::resolve;

/// Returns the items of a JSON array, or an empty slice if the value is not an array.
pub(super) fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Validates `value` against a schema of `document`. The error describes the first mismatch.
pub(super) fn validate(schema: &Value, value: &Value, document: &Value) -> Result<(), String> {
    let schema = resolve(schema, document);
    for part in items(&schema["allOf"]) {
        validate(part, value, document)?;
    }
    for item in items(value) {
        validate(&schema["items"], item, document)?;
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        if let Some(property) = schema["properties"].get(name) {
            validate(property, field, document).map_err(|error| format!("{name}: {error}"))?;
        }
    }
    let mut keywords = schema.as_object().into_iter().flatten();
    match keywords.find(|(keyword, argument)| !satisfies(keyword, argument, value, document)) {
        Some((keyword, argument)) => Err(format!("{value} does not match {keyword}: {argument}")),
        None => Ok(()),
    }
}

/// Evaluates one keyword. A keyword that does not apply to the value's type is satisfied.
fn satisfies(keyword: &str, argument: &Value, value: &Value, document: &Value) -> bool {
    let matching_variants =
        || items(argument).iter().filter(|it| validate(it, value, document).is_ok()).count();
    let bound = |size: usize| Some(size as u64) <= argument.as_u64();
    match (keyword, value) {
        ("type", _) => {
            argument == type_name(value) || items(argument).contains(&json!(type_name(value)))
        }
        ("enum", _) => items(argument).contains(value),
        ("oneOf", _) => matching_variants() == 1,
        ("anyOf", _) => matching_variants() >= 1,
        ("required", Value::Object(fields)) => {
            items(argument).iter().filter_map(Value::as_str).all(|name| fields.contains_key(name))
        }
        ("maxItems", Value::Array(list)) => bound(list.len()),
        ("maxLength", Value::String(text)) => bound(text.chars().count()),
        ("pattern", Value::String(text)) => !text.is_empty(),
        ("format", Value::String(text)) if argument == "date-time" => {
            proto::time::parse_rfc3339(text).is_some()
        }
        ("minimum", Value::Number(number)) => number.as_f64() >= argument.as_f64(),
        ("maximum", Value::Number(number)) => number.as_f64() <= argument.as_f64(),
        _ => true,
    }
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

#[test]
fn validator_detects_schema_mismatches() {
    let document = json!({ "Time": { "type": "string", "format": "date-time" } });
    let schema = json!({
        "type": "object",
        "required": ["name"],
        "properties": {
            "name": { "type": "string", "maxLength": 3 },
            "at": { "oneOf": [{ "type": "null" }, { "$ref": "#/Time" }] },
            "many": {
                "type": "array",
                "items": { "type": "integer", "minimum": 1, "maximum": 2 },
                "maxItems": 1,
            },
        },
    });
    assert_eq!(
        validate(&schema, &json!({ "name": "ü✓x", "at": null, "many": [2], "more": 1 }), &document),
        Ok(())
    );
    for wrong in [
        json!([]),
        json!({}),
        json!({ "name": "four" }),
        json!({ "name": 1 }),
        json!({ "name": "a", "at": "today" }),
        json!({ "name": "a", "many": [3] }),
        json!({ "name": "a", "many": [1, 1] }),
    ] {
        assert!(validate(&schema, &wrong, &document).is_err(), "{wrong}");
    }
}
