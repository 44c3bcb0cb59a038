//! Checks the OpenAPI document in which this API is merged with the client API.

use std::collections::BTreeMap;

use api::testing::{assert_checked_in, openapi_text, route_schemas};

#[test]
fn checked_in_openapi_document_is_up_to_date() {
    assert_checked_in("openapi.json", &openapi_text(super::openapi()));
}

#[test]
fn different_types_do_not_share_a_schema_name() {
    let admin = super::openapi().components.unwrap_or_default().schemas;
    let mut seen = BTreeMap::new();
    for (name, schema) in route_schemas().chain(admin) {
        assert!(*seen.entry(name.clone()).or_insert_with(|| schema.clone()) == schema, "{name}");
    }
}
