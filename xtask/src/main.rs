//! Development tasks and workspace checks that the compiler does not cover.
//!
//! CI runs `cargo xtask verify`, which modifies no source file. `cargo xtask fix` may modify them.
//! Each check is a function that takes the workspace's files and returns the problems that it
//! finds. Each has a test that introduces a violation on purpose, to show that the check reports
//! it. The checks cover structure and documentation; behaviour is left to the tests.

mod bindings;
mod deploy;
mod dist;
mod docs;
mod edges;
mod examples;
mod external_clients;
mod features;
mod finding;
mod fuzz;
mod invariants;
mod jepsen;
mod lexer;
mod lint;
mod old_versions;
mod paths;
mod perf;
mod pgo;
mod release_check;
mod s3;
mod sim;
mod specification;
mod subprocess;
mod test_targets;
mod tidy;
mod tree;
mod upgrade;
mod wasm;
mod web;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use finding::Finding;
use tree::SourceTree;

/// Run development tasks and workspace checks.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run the static checks that CI runs, without modifying any source file.
    Verify {
        /// Run only the built-in checks, which take about a second; skip rustfmt, clippy and other
        /// external tools.
        #[arg(long)]
        quick: bool,
        /// Skip clippy, rustdoc and the check of the shipped binary, which compile the workspace.
        #[arg(long)]
        no_compile: bool,
    },
    /// Check only that the code compiles without warnings with the features of the shipped binary.
    Shipped,
    /// Apply the automatic fixes of clippy and ESLint, and format the code.
    Fix,
    /// Check only the deployment files: dashboards, alerts, runbooks, systemd units and Helm
    /// charts.
    Deploy,
    /// Build or test the packages for Kotlin, Swift and Python.
    #[command(subcommand)]
    Bindings(bindings::Action),
    /// Build the tarball, the Debian package, the npm tarballs, the Python wheel and their
    /// checksums.
    ///
    /// They are written to `target/dist`, and use the binary that `cargo xtask pgo` builds. Needs
    /// Node.js, pip and `dpkg-dev`; other tools are installed under `target`.
    Dist,
    /// Build the documentation website into `target/docs/site`. A broken link fails the build.
    ///
    /// Needs Node.js and micromamba; mdBook is installed under `target`.
    Docs,
    /// Build the binary that is shipped, `target/pgo/synod`, with profile-guided optimisation.
    ///
    /// It is compiled twice. Needs `rustup component add llvm-tools`, or `LLVM_PROFDATA`.
    Pgo,
    /// Check only the dependencies between crates and on restricted third-party libraries.
    Edges,
    /// Fuzz the decoders.
    Fuzz {
        /// Fuzz each target for this many seconds.
        #[arg(long, default_value_t = 60)]
        seconds: u32,
        /// Fuzz only this target.
        #[arg(long)]
        target: Option<String>,
        /// Fuzz only this many targets, starting at `--from` and wrapping around.
        #[arg(long, default_value_t = usize::MAX, hide_default_value = true)]
        rotate: usize,
        /// Start `--rotate` at the target with this index.
        #[arg(long, default_value_t = 0)]
        from: usize,
        /// Run this many targets in parallel.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// Add inputs that increase coverage to the committed corpus.
        #[arg(long)]
        keep: bool,
        /// Use a fixed seed, so that each run tries the same inputs in the same order.
        #[arg(long)]
        seed: Option<u32>,
    },
    /// Run black-box fault injection tests on real processes.
    ///
    /// Subcommands: `run SCENARIO`, `matrix --tier ci`, `check`, `replay`, `export`, `report`,
    /// `planted-bugs`, `doctor`.
    ///
    /// Exit codes: 0 valid, 1 violated, 2 unknown, 3 harness failure, 77 skipped (needs root or
    /// namespaces).
    #[command(disable_help_flag = true)]
    Jepsen {
        /// Arguments for the harness.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Measure a local three-node cluster, and write the results to `docs/performance.md`.
    #[command(disable_help_flag = true)]
    Perf {
        /// Workloads and options; `--help` lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Compare Synod with etcd, NATS and ejabberd, using one load client for all.
    #[command(disable_help_flag = true)]
    Compare {
        /// Systems and options; `--help` lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Run the long checks that precede a release, with fixed seeds and scenarios (about three hours on two cores).
    ReleaseCheck {
        /// Run only these steps.
        steps: Vec<String>,
        /// List the steps and their commands instead of running them.
        #[arg(long)]
        list: bool,
        /// Upgrade from this binary of the previous version, in the step `upgrade`.
        #[arg(long, value_name = "BINARY")]
        previous_release: Option<PathBuf>,
    },
    /// Upgrade a cluster node by node under load, with one rollback, and verify the result with the
    /// checkers. Needs root.
    Upgrade {
        /// Upgrade from this binary to the one that `cargo xtask pgo` builds. By default, upgrade
        /// from the working tree to a copy of it that adds fields to peer messages and raises the
        /// feature level.
        #[arg(long, value_name = "BINARY", env = upgrade::PREVIOUS_RELEASE_VARIABLE)]
        previous_release: Option<PathBuf>,
    },
    /// Test asset storage against a real S3 server.
    ///
    /// The server is installed under `target`, which needs Python with venv and pip.
    S3,
    /// Run whole nodes in the deterministic simulator, with a virtual clock, network and disk.
    ///
    /// Common arguments: `--seed N`, `sweep`, `shrink SEED`, `planted-bugs --rotate N`.
    #[command(disable_help_flag = true)]
    Sim {
        /// Arguments for the simulator.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Test third-party clients against a real cluster.
    ///
    /// Needs Python and Node.js. Clients that are not installed are skipped.
    ExternalClients {
        /// Use the `synod` binary in this directory instead of building it.
        #[arg(long)]
        built: Option<PathBuf>,
    },
    /// Run the examples, with the packed TypeScript SDK, against a real cluster.
    ///
    /// Needs Node.js, Chromium, curl, and Python with venv and pip.
    Examples {
        /// Use the `synod` binary in this directory instead of building it.
        #[arg(long)]
        built: Option<PathBuf>,
    },
    /// Build the browser's encryption module, `clients/wasm/dist`, which is committed.
    ///
    /// Needs micromamba. A compiler for WebAssembly is installed under `target`.
    Wasm {
        /// Write nothing, and fail if the committed module differs from a new build.
        #[arg(long)]
        compare: bool,
    },
    /// Check the TypeScript SDK and the web application: types, generated files and all tests.
    ///
    /// Needs Node.js and Chromium.
    Web {
        /// Use the `synod` and `e2ee_peer` binaries in this directory instead of building them.
        #[arg(long)]
        built: Option<PathBuf>,
    },
}

fn main() -> ExitCode {
    if let Some(code) = fuzz::run_as_rustc_wrapper() {
        return code;
    }
    let passed = match Arguments::parse().task {
        Task::Verify { quick, no_compile } => verify(quick, no_compile),
        Task::Shipped => lint::check_shipped_features(),
        Task::Fix => lint::fix(),
        Task::Fuzz { seconds, target, rotate, from, jobs, keep, seed } => {
            fuzz::run(&fuzz::FuzzOptions { seconds, target, rotate, from, jobs, keep, seed })
        }
        Task::Deploy => {
            report("deploy", &deploy::check(&SourceTree::read())) & deploy::run_external_checks()
        }
        Task::Bindings(action) => bindings::run(action),
        Task::Dist => dist::run(),
        Task::Docs => docs::run(),
        Task::Pgo => pgo::run(),
        Task::Edges => report("edges", &edges::check(&SourceTree::read())),
        Task::Jepsen { arguments } => return jepsen::run(&arguments),
        Task::Perf { arguments } => perf::run(&arguments),
        Task::Compare { arguments } => perf::compare(&arguments),
        Task::ReleaseCheck { list: true, .. } => release_check::list(),
        Task::ReleaseCheck { steps, previous_release, .. } => {
            release_check::run(&steps, previous_release.as_deref())
        }
        Task::Upgrade { previous_release } => return upgrade::run(previous_release),
        Task::S3 => s3::run(),
        Task::Sim { arguments } => sim::run(&arguments),
        Task::ExternalClients { built } => external_clients::run(built),
        Task::Examples { built } => examples::run(built),
        Task::Wasm { compare } => wasm::run(compare),
        Task::Web { built } => web::run(built),
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs all checks even after one fails, so that one run reports every finding.
fn verify(quick: bool, no_compile: bool) -> bool {
    let tree = SourceTree::read();
    let mut passed = report("edges", &edges::check(&tree));
    passed &= report("tidy", &tidy::check(&tree.sources));
    passed &= report("old-versions", &old_versions::check(&tree));
    passed &= report("test-targets", &test_targets::check(&tree));
    passed &= report("invariants", &invariants::check(&tree));
    passed &= report("specification", &specification::check(&tree));
    passed &= report("deploy", &deploy::check(&tree));
    passed &= report("wasm", &wasm::check());
    if !quick {
        passed &= report("features", &features::check());
        passed &= deploy::run_external_checks();
        passed &= lint::check_formatting();
        passed &= lint::check_javascript();
        if !no_compile {
            passed &= lint::check_clippy();
            passed &= lint::check_docs();
            passed &= lint::check_shipped_features();
        }
        passed &= lint::check_dependencies();
    }
    passed
}

fn report(check: &str, findings: &[Finding]) -> bool {
    for finding in findings {
        eprintln!("{finding}");
    }
    match findings.len() {
        0 => println!("ok: {check}"),
        count => eprintln!("failed: {check}, {count} findings"),
    }
    findings.is_empty()
}
