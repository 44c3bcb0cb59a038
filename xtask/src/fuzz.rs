//! `cargo xtask fuzz`: coverage-guided fuzzing of the decoders with libFuzzer, on the stable
//! compiler.
//!
//! This program acts as `RUSTC_WORKSPACE_WRAPPER` and adds coverage instrumentation to the
//! workspace's own crates. Failing inputs are appended to `tests/fuzz/corpus/<target>.hex`, where a
//! plain `cargo test` replays them.

mod corpus;

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};

use crate::{paths, subprocess};
use corpus::Corpus;

/// Environment variable that is set while this program acts as the rustc wrapper.
const WRAPPER_ENV: &str = "XTASK_INSTRUMENT";
/// SanitizerCoverage flags: edge counters, the PC table and comparison tracing.
const COVERAGE_FLAGS: [&str; 6] = [
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
    "-Copt-level=2",
];
/// Memory limit of a fuzzer process in MiB, including libFuzzer and the corpus.
const MEMORY_MIB_MAX: u32 = 256;
/// After this many seconds an input counts as a hang. The target itself detects inputs that are
/// merely slow.
const INPUT_TIMEOUT_SECONDS: u32 = 5;
const INPUT_BYTES_MAX: u32 = 4096;

pub(crate) struct FuzzOptions {
    /// Seconds per target.
    pub(crate) seconds: u32,
    /// The only target to run, or `None` for all.
    pub(crate) target: Option<String>,
    /// Number of targets to run, starting at index `from` and wrapping around.
    pub(crate) rotate: usize,
    pub(crate) from: usize,
    /// Number of targets to run in parallel.
    pub(crate) jobs: usize,
    /// Whether to add inputs that increase coverage to the corpus.
    pub(crate) keep: bool,
    /// Makes the sequence of inputs reproducible. Random if `None`.
    pub(crate) seed: Option<u32>,
}

/// If cargo invoked this program as the rustc wrapper, runs rustc and returns its exit code.
pub(crate) fn run_as_rustc_wrapper() -> Option<ExitCode> {
    std::env::var_os(WRAPPER_ENV)?;
    let mut arguments = std::env::args_os().skip(1);
    let rustc = arguments.next()?;
    let arguments: Vec<OsString> = arguments.collect();
    let mut command = Command::new(rustc);
    command.args(&arguments);
    if is_instrumented(&arguments) {
        command.args(COVERAGE_FLAGS);
    }
    let passed = subprocess::succeeds(&mut command);
    Some(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Libraries and the fuzzer binary are instrumented. Build scripts and proc macros are not, since
/// nothing collects coverage during the build.
fn is_instrumented(arguments: &[OsString]) -> bool {
    let after = |flag: &str| {
        let at = arguments.iter().position(|argument| argument == flag)?;
        arguments.get(at + 1)?.to_str()
    };
    match (after("--crate-name"), after("--crate-type")) {
        (Some("build_script_build") | None, _) | (_, Some("proc-macro")) => false,
        (Some(name), Some("bin")) => name == "fuzz",
        _ => true,
    }
}

/// Builds the fuzzer and runs the selected targets. Returns true if none of them failed.
pub(crate) fn run(options: &FuzzOptions) -> bool {
    let root = paths::workspace_root();
    let target_dir = paths::target_dir();
    if !build() {
        eprintln!("failed: cannot build the fuzzer (it needs a C++ compiler)");
        return false;
    }
    let all = target_names(root);
    let names: Vec<String> = match &options.target {
        Some(name) if all.contains(name) => vec![name.clone()],
        Some(name) => {
            eprintln!("unknown fuzz target {name}; available targets: {}", all.join(", "));
            return false;
        }
        None => select_targets(&all, options.rotate, options.from),
    };
    let fuzzer = target_dir.join("debug/fuzz");
    let work = target_dir.join("fuzzing");
    let mut passed = true;
    for batch in names.chunks(options.jobs.max(1)) {
        let runs: Vec<FuzzRun> =
            batch.iter().map(|name| FuzzRun::start(root, &fuzzer, &work, name, options)).collect();
        for run in runs {
            passed &= run.finish(options);
        }
    }
    passed
}

/// Selects `count` targets, starting at index `from` and wrapping around.
fn select_targets(all: &[String], count: usize, from: usize) -> Vec<String> {
    all.iter().cycle().skip(from % all.len().max(1)).take(count.min(all.len())).cloned().collect()
}

/// Reads the target names from the source of the `fuzz` crate.
fn target_names(root: &Path) -> Vec<String> {
    let text = fs::read_to_string(root.join("tests/fuzz/src/targets.rs")).unwrap_or_default();
    let named = text.lines().filter_map(|line| line.trim().strip_prefix("target_of(\""));
    named.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())).collect()
}

fn build() -> bool {
    let Ok(wrapper) = std::env::current_exe() else { return false };
    let status = subprocess::cargo()
        .args(["build", "--quiet"])
        // With `--workspace`, cargo resolves the same dependency features as for the tests, so it
        // can reuse the dependencies that were built for them.
        .args(["--workspace", "--features", "synod-fuzz/engine", "--bin", "fuzz"])
        .env("RUSTC_WORKSPACE_WRAPPER", wrapper)
        .env(WRAPPER_ENV, "1")
        .status();
    status.is_ok_and(|status| status.success())
}

/// A running fuzzer process for one target.
struct FuzzRun {
    name: String,
    fuzzer: PathBuf,
    log: PathBuf,
    new_inputs: PathBuf,
    corpus: Corpus,
    child: Option<Child>,
}

impl FuzzRun {
    fn start(root: &Path, fuzzer: &Path, work: &Path, name: &str, options: &FuzzOptions) -> Self {
        let corpus = Corpus {
            file: root.join(format!("tests/fuzz/corpus/{name}.hex")),
            dir: work.join(name).join("corpus"),
        };
        let new_inputs = work.join(name).join("grown");
        let seeds = work.join(name).join("seeds");
        for dir in [&new_inputs, &seeds] {
            let _ = fs::create_dir_all(dir);
        }
        let log = work.join(name).join("log");
        let output = || fs::File::create(&log).map_or_else(|_| Stdio::null(), Stdio::from);
        let mut command = Command::new(fuzzer);
        command
            .env("FUZZ_TARGET", name)
            .env("FUZZ_SEEDS", &seeds)
            .args([&new_inputs, &corpus.dir, &seeds])
            .arg(format!("-max_total_time={}", options.seconds))
            .args(options.seed.map(|seed| format!("-seed={seed}")))
            .arg(format!("-rss_limit_mb={MEMORY_MIB_MAX}"))
            .arg(format!("-timeout={INPUT_TIMEOUT_SECONDS}"))
            .arg(format!("-max_len={INPUT_BYTES_MAX}"))
            .arg(format!("-artifact_prefix={}/", corpus.dir.display()))
            .args(["-print_final_stats=1", "-use_value_profile=1"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(output());
        let child = corpus.unpack().and_then(|()| command.spawn());
        if let Err(error) = &child {
            eprintln!("{name}: cannot start the fuzzer: {error}");
        }
        Self {
            name: name.to_owned(),
            fuzzer: fuzzer.to_owned(),
            log,
            new_inputs,
            corpus,
            child: child.ok(),
        }
    }

    fn finish(self, options: &FuzzOptions) -> bool {
        let Some(mut child) = self.child else { return false };
        let mut passed = child.wait().is_ok_and(|status| status.success());
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let stat = |name: &str| {
            let line = log.lines().rev().find_map(|line| line.strip_prefix(name));
            line.map_or_else(|| "?".to_owned(), |line| line.trim_matches([':', ' ']).to_owned())
        };
        let executed = stat("stat::number_of_executed_units");
        let added = stat("stat::new_units_added");
        let memory = stat("stat::peak_rss_mb");
        if passed {
            println!(
                "ok: {}: {executed} inputs, {added} with new coverage, {memory} MiB",
                self.name
            );
        } else {
            let log = self.log.display();
            eprintln!(
                "failed: {}: found a failing input after {executed} inputs; see {log} and the \
                 corpus",
                self.name
            );
        }
        if passed && options.keep {
            // Merge the new inputs into the corpus, keeping only those that add coverage.
            let merged = Command::new(&self.fuzzer)
                .env("FUZZ_TARGET", &self.name)
                .arg("-merge=1")
                .args([&self.corpus.dir, &self.new_inputs])
                .stderr(Stdio::null())
                .status();
            passed = merged.is_ok_and(|status| status.success());
        }
        if let Err(error) = self.corpus.append_new_inputs() {
            eprintln!("failed: cannot update {}: {error}", self.corpus.file.display());
            return false;
        }
        passed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instruments(arguments: &[&str]) -> bool {
        is_instrumented(&arguments.iter().map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn build_scripts_and_proc_macros_are_not_instrumented() {
        assert!(instruments(&["--crate-name", "proto", "--crate-type", "lib"]));
        assert!(instruments(&["--crate-name", "fuzz", "--crate-type", "bin"]));
        assert!(!instruments(&["--crate-name", "build_script_build", "--crate-type", "bin"]));
        assert!(!instruments(&["--crate-name", "derive", "--crate-type", "proc-macro"]));
        assert!(!instruments(&["-vV"]));
    }

    #[test]
    fn two_rotations_of_more_than_half_cover_all_targets() {
        let all: Vec<String> = (0..23).map(|number: u32| number.to_string()).collect();
        for day in 20_000..20_050 {
            let two =
                [select_targets(&all, 12, day * 12), select_targets(&all, 12, (day + 1) * 12)]
                    .concat();
            assert!(all.iter().all(|name| two.contains(name)), "{two:?}");
        }
        assert_eq!(select_targets(&all, usize::MAX, 0), all);
        assert!(select_targets(&[], 5, 3).is_empty());
    }
}
