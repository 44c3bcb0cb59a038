//! The crate `e2ee` as a WebAssembly module, for the TypeScript SDK.
//!
//! This crate has no rules of its own. It converts between JavaScript values and the types of
//! `e2ee`, and combines calls that the SDK always makes together. The module runs in a worker, so
//! each separate call would cost a message to that worker. The JavaScript types are declared in
//! `clients/typescript/src/keys/module-types.ts`.
//!
//! `cargo xtask wasm` builds the module into `dist/`, which is committed. See `README.md`.
#![cfg(target_family = "wasm")]
#![expect(unreachable_pub, reason = "wasm-bindgen exports what is public")]

mod backup;
mod device;
mod messages;
mod migration;
mod requests;
mod source;
mod trust;
mod values;
