//! Checks that the API documents are well formed, cover every route and match the copies under
//! `docs/`.

mod conformance;
mod json_schema;

use std::collections::BTreeSet;

use axum::body::Body;
use axum::http::{Request, header};
use proto::ProblemCode;
use serde_json::Value;
use tower::ServiceExt as _;

use super::super::{ROUTES, router};
use super::openapi::{operation_pointer, resolve};
use crate::testing::{assert_checked_in, fake_node};

/// Returns the document without the paths of the cluster API.
fn openapi_document() -> Value {
    super::openapi::document(Default::default())
}

/// Returns the complete OpenAPI document that is checked in under `docs/`. A test of the cluster
/// API checks that a node serves this same document.
fn checked_in_document() -> Value {
    let text = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/openapi.json"));
    serde_json::from_str(text).expect("valid JSON")
}

#[test]
fn checked_in_asyncapi_document_is_up_to_date() {
    assert_checked_in("asyncapi.json", &super::handlers::pretty_json(&super::asyncapi::document()));
}

#[test]
fn every_endpoint_has_a_summary_a_tag_and_a_successful_response() {
    let document = openapi_document();
    let tags = document["tags"].as_array().expect("an array");
    for route in ROUTES.iter() {
        let label = format!("{} {}", route.method, route.path);
        let operation = document.pointer(&operation_pointer(route)).expect("documented");
        let summary = operation["summary"].as_str().unwrap_or_default();
        assert!(!route.is_admin() || route.scopes.is_some(), "{label} needs a scope");
        assert!(
            !summary.is_empty() && !summary.contains('\n') && !summary.ends_with('.'),
            "{label}: a summary is a short imperative without a final period"
        );
        assert!(tags.iter().any(|tag| tag["name"] == operation["tags"][0]), "{label}: unknown tag");
        let responses = operation["responses"].as_object().expect("an object");
        assert!(responses.keys().any(|status| status.starts_with('2')), "{label} cannot succeed");
        assert!(
            operation["responses"]["204"]["content"].is_null(),
            "{label}: a 204 response must not have a body"
        );
    }
}

#[test]
fn every_ref_in_the_documents_resolves() {
    fn references<'a>(value: &'a Value, found: &mut BTreeSet<&'a str>) {
        match value {
            Value::Object(fields) => {
                found.extend(fields.get("$ref").and_then(Value::as_str));
                fields.values().for_each(|value| references(value, found));
            }
            Value::Array(values) => values.iter().for_each(|value| references(value, found)),
            _ => {}
        }
    }
    for document in [checked_in_document(), super::asyncapi::document()] {
        let mut found = BTreeSet::new();
        references(&document, &mut found);
        assert!(found.len() > 3, "names, ids and problems are shared schemas");
        for reference in found {
            let pointer =
                reference.strip_prefix('#').expect("references are local to the document");
            assert!(document.pointer(pointer).is_some_and(Value::is_object), "{reference}");
        }
    }
}

#[test]
fn error_responses_are_shared_and_named_after_their_codes() {
    let document = openapi_document();
    let response = &document["paths"]["/v1/groups"]["post"]["responses"]["503"];
    assert_eq!(response["$ref"], "#/components/responses/OverloadedOrUnavailable");
    assert!(resolve(response, &document)["headers"]["X-Request-Id"].is_object());
}

#[test]
fn request_schemas_match_how_requests_are_validated() {
    let document = openapi_document();
    let group = &document["paths"]["/v1/groups"]["post"]["requestBody"];
    assert_eq!(group["required"], false, "creating a group requires no body");
    let schema = resolve(&group["content"]["application/json"]["schema"], &document);
    let name = &schema["properties"]["name"];
    assert_eq!(name["type"][1], "null", "optional fields are nullable");
    assert_eq!(name["description"], "The display name. At most 256 bytes.");
    assert!(name["maxLength"].is_null(), "maxLength counts characters, but the limit is in bytes");
}

/// CI tests the document with the client generator openapi-python-client. This test covers the
/// constructs that openapi-python-client accepts but that break another generator,
/// openapi-generator.
#[test]
fn no_property_is_only_null_and_every_body_has_a_schema() {
    super::for_each_object(&mut checked_in_document(), &mut |object| {
        let entries = |key| object.get(key).and_then(Value::as_object).into_iter().flatten();
        for (name, property) in entries("properties") {
            assert_ne!(property["type"], "null", "{name}");
        }
        for (media_type, body) in entries("content").filter(|(key, _)| key.contains('/')) {
            assert!(body["schema"].is_object(), "{media_type}");
        }
    });
}

#[test]
fn operation_ids_are_unique() {
    let document = checked_in_document();
    let paths = document["paths"].as_object().expect("an object");
    let operations = paths.values().flat_map(|path| path.as_object().expect("an object").values());
    let ids: Vec<&str> =
        operations.map(|one| one["operationId"].as_str().expect("a string")).collect();
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ids.len());
    assert!(ids.len() >= ROUTES.len(), "every endpoint is in the document");
}

#[test]
fn introduction_lists_every_problem_code() {
    let document = openapi_document();
    let introduction = document["info"]["description"].as_str().expect("a string");
    for code in ProblemCode::ALL {
        assert!(introduction.contains(&format!("| `{code}` |")), "{code}");
    }
}

#[tokio::test]
async fn docs_page_loads_everything_from_this_node() {
    let (_, state) = fake_node();
    let routes = router(state);
    let get = async |path: &str| {
        let request = Request::get(path).body(Body::empty()).expect("a request");
        let response = routes.clone().oneshot(request).await.expect("infallible");
        assert_eq!(response.status(), 200, "{path}");
        response
    };
    let response = get("/docs").await;
    let policy = response.headers()[header::CONTENT_SECURITY_POLICY].to_str().expect("text");
    assert!(policy.starts_with("default-src 'none'; script-src 'self'; "), "{policy}");
    let page = axum::body::to_bytes(response.into_body(), 1 << 20).await.expect("a body");
    let page = String::from_utf8(page.to_vec()).expect("text");
    assert!(!page.contains("//"), "the page refers to another origin");
    for attribute in ["src=\"", "href=\"", "spec-url=\""] {
        let (_, rest) = page.split_once(attribute).expect("the page has the attribute");
        get(rest.split_once('"').expect("the attribute has a closing quote").0).await;
    }
}
