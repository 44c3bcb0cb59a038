//! [`synod_client::Messenger`] for Kotlin, Swift and Python, through UniFFI.
//!
//! This crate has no rules of its own. `build/main.rs` generates most of it from the client's source,
//! and the modules supply what UniFFI cannot express: a runtime, generic subscriptions, and closures.
//! `cargo xtask bindings build` builds the library and generates each language's side.

mod callbacks;
mod runtime;
mod subscriptions;

uniffi::setup_scaffolding!("synod");

/// The generated API: the record types, and a wrapper for each object of the Rust client.
#[allow(clippy::let_and_return, clippy::let_unit_value, reason = "generated code is uniform")]
mod api {
    use std::result::Result;
    use std::sync::Arc;

    use synod_client::messenger as client;
    // This glob import also brings in the types that have wrappers. A wrapper of the same name
    // takes precedence over the imported type, and the standard `Result` takes precedence over the
    // client's.
    use synod_client::messenger::*;

    use crate::runtime::{self, Cancellation};
    use crate::subscriptions::*;

    include!(concat!(env!("OUT_DIR"), "/api.rs"));
}
