//! `cargo xtask perf …`: builds and runs the crate `tests/perf`.

use crate::{paths, subprocess};

/// Returns whether all workloads ran. `cargo run` would pass its package variables on to the release
/// build that the program starts; see [`subprocess`].
pub(crate) fn run(arguments: &[String]) -> bool {
    let mut perf = subprocess::program(paths::target_dir().join("debug/perf"));
    subprocess::succeeds(subprocess::cargo().args(["build", "--package", "perf"]))
        && subprocess::succeeds(perf.args(arguments))
}
