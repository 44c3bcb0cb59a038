//! `cargo xtask examples`: tests the examples against a real cluster.
//!
//! It packs the SDK and the elements, installs them into copies of the examples, and runs those
//! against a cluster from `synod init`. The test is `clients/typescript/tests/examples.test.mjs`.
//! In the same directory, `interop.test.mjs` runs an OpenID Connect provider and a client
//! generator.

use std::path::PathBuf;

use crate::web;

/// Runs all steps, stopping at the first failure.
pub(crate) fn run(built: Option<PathBuf>) -> bool {
    web::has_browser()
        && web::install("clients/typescript")
        && web::install("clients/web")
        && built.or_else(web::build).is_some_and(|bin_dir| {
            web::run_cluster_tests("clients/typescript", "test:examples", &bin_dir)
        })
}
