//! API documentation: `/openapi.json`, `/asyncapi.json` and the viewer at `/docs`.
//!
//! The OpenAPI document is generated from the `#[utoipa::path]` attribute of each handler and the
//! types in `api_types`. A handler's doc comment becomes the summary and description of its
//! operation. A conformance test checks that every endpoint behaves as described.

mod asyncapi;
pub(crate) mod handlers;
pub(crate) mod openapi;

use api_types::query::SAFE_INTEGER_MAX;
use proto::ProblemCode;
use serde_json::{Map, Value};

pub use self::handlers::ExtraPaths;

/// Calls `visit` with every object in `value`, outermost first.
fn for_each_object(value: &mut Value, visit: &mut impl FnMut(&mut Map<String, Value>)) {
    match value {
        Value::Object(fields) => {
            visit(fields);
            fields.values_mut().for_each(|value| for_each_object(value, visit));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| for_each_object(item, visit)),
        _ => {}
    }
}

/// Gives a `maximum` to every integer schema that has none. The maximum is the largest integer that
/// all JSON parsers represent exactly.
fn bound_integers(document: &mut Value) {
    for_each_object(document, &mut |schema| {
        let is_integer = match schema.get("type") {
            Some(Value::Array(types)) => types.iter().any(|name| name == "integer"),
            other => other.is_some_and(|name| name == "integer"),
        };
        if is_integer {
            schema.entry("maximum").or_insert(SAFE_INTEGER_MAX.into());
        }
    });
}

/// Returns a JSON array of the codes' names.
fn code_names(codes: &[ProblemCode]) -> Value {
    codes.iter().map(|code| code.as_str()).collect()
}

#[cfg(test)]
mod tests;
