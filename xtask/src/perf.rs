//! `cargo xtask perf …` and `cargo xtask compare …`: build and run `tests/perf` and `tests/compare`.

use crate::{paths, subprocess};

/// Returns whether all workloads ran.
pub(crate) fn run(arguments: &[String]) -> bool {
    let mut perf = subprocess::program(paths::target_dir().join("debug/perf"));
    subprocess::succeeds(subprocess::cargo().args(["build", "--package", "synod-perf"]))
        && subprocess::succeeds(perf.args(arguments))
}

/// Builds and runs `tests/compare`, which is a package outside the workspace. Returns whether all
/// systems were measured.
pub(crate) fn compare(arguments: &[String]) -> bool {
    let target = paths::target_dir().join("compare");
    let mut build = subprocess::cargo();
    build.args(["build", "--release", "--locked", "--target-dir"]).arg(&target);
    subprocess::succeeds(build.current_dir(paths::workspace_root().join("tests/compare")))
        && subprocess::succeeds(subprocess::program(target.join("release/compare")).args(arguments))
}
