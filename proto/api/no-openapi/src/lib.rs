//! Takes the place of `utoipa` when `api-types` is built without its feature `openapi`.
//!
//! The types of the REST API carry several hundred attributes that describe their schemas. Only a
//! node needs those, to generate its OpenAPI document. The two derive macros here accept the same
//! attributes and generate nothing, so that a client compiles neither `utoipa` nor the schemas, and
//! the attributes need no `cfg_attr`.

use proc_macro::TokenStream;

/// Accepts the attributes of `utoipa::ToSchema`, and generates nothing.
#[proc_macro_derive(ToSchema, attributes(schema))]
pub fn to_schema(_: TokenStream) -> TokenStream {
    TokenStream::new()
}

/// Accepts the attributes of `utoipa::IntoParams`, and generates nothing.
#[proc_macro_derive(IntoParams, attributes(into_params, param))]
pub fn into_params(_: TokenStream) -> TokenStream {
    TokenStream::new()
}
