//! The callers, rules and fixture of the authorisation matrix, a test that checks each request
//! against each kind of caller.
//!
//! The requests (the rows of the matrix) are in `tests/authorisation` and, if they need TLS, in
//! `tests/processes/authorisation`.

mod callers;
pub mod forged;
mod matrix;
mod world;

pub use callers::{AccessRule, CallerKind};
pub use matrix::{AuthzMatrix, Verdict};
pub use world::{
    EPOCH, GROUP, GROUP_SECRET, REPLICATION_DELAY, World, fill_path_params, leaks_no_secret,
};
