//! `cargo xtask examples`: packs the TypeScript SDK, installs it into copies of the examples, and
//! runs them against a cluster from `synod init`. The test is `clients/typescript/tests/examples.test.mjs`.

use std::path::PathBuf;

use crate::web;

/// Runs all steps, stopping at the first failure.
pub(crate) fn run(built: Option<PathBuf>) -> bool {
    web::has_browser()
        && web::install("clients/typescript")
        && built.or_else(web::build).is_some_and(|bin_dir| {
            web::run_cluster_tests("clients/typescript", "test:examples", &bin_dir)
        })
}
