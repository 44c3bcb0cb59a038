//! Tests of the schema comparison. Each changes a type that is nested deep inside a response.

use serde::Deserialize;

use super::*;

#[derive(Serialize, Deserialize)]
struct Request {}

/// Returns the schema of a request whose response contains the given type, which is named `Item`.
macro_rules! schema {
    ($item:item) => {{
        #[derive(Serialize, Deserialize)]
        $item
        let mut schema = Schema::default();
        schema.add_request::<Request, Result<(), Vec<Option<Item>>>>("list").map(|()| schema)
    }};
}

#[track_caller]
fn assert_incompatible(old: &Schema, new: Result<Schema, String>, expected: &str) {
    let changes = new.expect("a valid type").changes_since(old);
    assert!(changes.incompatible.iter().any(|it| it.contains(expected)), "{changes:?}");
}

fn original() -> Schema {
    schema! { struct Item { id: u32, muted: bool } }.expect("a valid type")
}

#[test]
fn moved_type_with_reordered_and_optional_fields_is_compatible() {
    let new =
        schema! { struct Item { muted: bool, #[serde(default)] a: u8, b: Option<u8>, id: u32 } };
    let new = new.expect("a valid type");
    let changes = new.changes_since(&original());
    assert!(changes.incompatible.is_empty(), "{changes:?}");
    assert_eq!(changes.compatible.len(), 2);
    assert_eq!(Schema::parse(&new.to_string()), Ok(new));
}

#[test]
fn other_changes_of_a_struct_are_incompatible() {
    let old = &original();
    assert_incompatible(old, schema! { struct Item { id: u32 } }, "muted was removed");
    let renamed = schema! { struct Item { id: u32, #[serde(default)] is_muted: bool } };
    assert_incompatible(old, renamed, "muted was removed or renamed");
    assert_incompatible(old, schema! { struct Item { id: u64, muted: bool } }, "u32 to u64");
    let required = schema! { struct Item { id: u32, muted: bool, starred: bool } };
    assert_incompatible(old, required, "starred is new and has no default");
    assert_incompatible(old, schema! { struct Item(u32, bool); }, "(u32, bool)");
    assert_incompatible(old, Ok(Schema::default()), "request list was removed");
    assert_incompatible(&Schema::default(), Ok(original()), "request list is new");
}

#[test]
fn changes_of_an_enum_are_incompatible() {
    let old = &schema! { enum Item { A, B { id: u32 } } }.expect("a valid type");
    assert_incompatible(old, schema! { enum Item { A, B { id: u32 }, C } }, "C is a new variant");
    assert_incompatible(old, schema! { enum Item { A } }, "B was removed");
    assert_incompatible(old, schema! { enum Item { A, B { id: String } } }, "u32 to string");
}

#[test]
fn types_that_are_unfit_for_the_wire_are_refused() {
    for (schema, expected) in [
        (schema! { struct Item(Option<u8>); }, "Some(None)"),
        (schema! { struct Item(Vec<u8>); }, "serde_bytes"),
        (schema! { struct Item([u8; 16]); }, "serde_bytes"),
        (schema! { struct Item { children: Vec<Item> } }, "recursive"),
        (schema! { #[serde(deny_unknown_fields)] struct Item { id: u8 } }, "unknown field"),
        (schema! { #[serde(untagged)] enum Item { A(u8) } }, "no fixed shape"),
        (
            schema! { struct Item { #[serde(rename(serialize = "b"))] a: u8 } },
            "changes on the wire",
        ),
    ] {
        let error = schema.expect_err(expected);
        assert!(error.contains(expected), "{error}");
    }
    assert!(Schema::default().add_request::<u64, ()>("scalar").is_err());
    assert!(Schema::default().add_request::<Request, (u8, bool)>("tuple").is_err());
}
