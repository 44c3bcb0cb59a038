//! `cargo xtask pgo`: builds the binary that is shipped, with profile-guided optimisation
//! (`docs/decisions/0101-profile-guided-optimisation.md`).
//!
//! An instrumented build runs the workload `train` of `tests/perf` and records execution counts,
//! which a second build then uses.
//!
//! The recording identifies functions by their symbol names, so these must be the same in both
//! builds. Symbol names depend on the Cargo profile, but not on the compiler flags. Both builds
//! therefore use the same Cargo profile, and differ only in flags.

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

use crate::subprocess::{self, check, output, program};
use crate::{paths, perf};

/// The environment variable with the path of `llvm-profdata`, for a toolchain without rustup's
/// `llvm-tools`.
const PROFDATA_VARIABLE: &str = "LLVM_PROFDATA";
/// Cargo's arguments that select the shipped binary, without the hooks of the tests.
pub(crate) const SELECTION: [&str; 3] = ["--no-default-features", "--package", "synod"];
/// Flags that skip the slow LTO step. The instrumented binary only collects counts, so it does not
/// need LTO.
///
/// The second flag makes the libraries contain machine code. Cargo would otherwise ask for bitcode
/// only.
const WITHOUT_LTO: [&str; 2] = ["-Clto=off", "-Clinker-plugin-lto=no"];

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// Returns whether the binary was made.
pub(crate) fn run() -> bool {
    build().inspect_err(|error| eprintln!("pgo: {error}")).is_ok()
}

/// Builds the binary, and returns its path: [`paths::shipped_binary`].
pub(crate) fn build() -> Result<PathBuf> {
    let shipped = std::path::absolute(paths::shipped_binary())?;
    let dir = shipped.parent().ok_or("the binary has no directory")?;
    // Remove the previous binary first, so that no check can pass with it if this build fails.
    if shipped.exists() {
        fs::remove_file(&shipped)?;
    }
    let rustc = output(program("rustc").arg("-vV"))?;
    let host = field(&rustc, "host: ").ok_or("rustc names no host")?;
    let profdata = find_profdata(host, &rustc)?;

    let raw = dir.join("raw");
    let generate = format!("-Cprofile-generate={}", raw.display());
    let instrumented = compile(dir, host, &[&generate, WITHOUT_LTO[0], WITHOUT_LTO[1]])?;
    if raw.exists() {
        fs::remove_dir_all(&raw)?;
    }
    if !perf::run(&["train".into(), "--binary".into(), instrumented.display().to_string()]) {
        return Err("the training failed; see its output above".into());
    }
    if !raw.exists() {
        return Err(
            "no profile was recorded; remove `target.*.rustflags` from Cargo's config".into()
        );
    }
    let profile = dir.join("synod.profdata");
    check(program(profdata).args(["merge", "--output"]).args([&profile, &raw]))?;

    let optimised = compile(dir, host, &[&format!("-Cprofile-use={}", profile.display())])?;
    fs::copy(optimised, &shipped)?;
    Ok(shipped)
}

/// Builds `synod` in `target_dir` with further compiler flags, and returns its path.
fn compile(target_dir: &Path, host: &str, flags: &[&str]) -> Result<PathBuf> {
    // Refuse to build if one of these variables is set, because it would replace the flags that are
    // passed below.
    let of_target = format!("CARGO_TARGET_{}_RUSTFLAGS", host.to_uppercase().replace('-', "_"));
    for variable in ["RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS", &of_target] {
        if std::env::var_os(variable).is_some() {
            return Err(format!("unset {variable}, and use CARGO_BUILD_RUSTFLAGS instead").into());
        }
    }
    let mut cargo = subprocess::cargo();
    cargo.args(["build", "--locked", "--profile", "pgo"]).args(SELECTION);
    // Pass an explicit target, so that cargo does not apply the flags to build scripts and proc
    // macros.
    cargo.args(["--target", host, "--target-dir"]).arg(target_dir);
    cargo.arg("--config").arg(format!("build.rustflags={}", serde_json::to_string(flags)?));
    check(cargo.current_dir(paths::workspace_root()))?;
    Ok(target_dir.join(host).join("pgo/synod"))
}

/// Finds an `llvm-profdata` that reads the profiles of this compiler. `rustc` is the output of
/// `rustc -vV`.
fn find_profdata(host: &str, rustc: &str) -> Result<PathBuf> {
    let sysroot = output(program("rustc").args(["--print", "sysroot"]))?;
    let bundled = Path::new(sysroot.trim()).join(format!("lib/rustlib/{host}/bin/llvm-profdata"));
    let path = std::env::var_os(PROFDATA_VARIABLE).map_or(bundled, PathBuf::from);
    let needed = llvm_major(rustc).ok_or("rustc names no LLVM version")?;
    match output(program(&path).args(["merge", "--version"])) {
        Ok(version) if llvm_major(&version) == Some(needed) => Ok(path),
        _ => Err(format!(
            "{} is not the llvm-profdata of LLVM {needed}; run `rustup component add llvm-tools`, or \
             name it in {PROFDATA_VARIABLE}",
            path.display()
        )
        .into()),
    }
}

/// Returns the rest of the line of `text` that has `label`.
fn field<'a>(text: &'a str, label: &str) -> Option<&'a str> {
    text.lines().find_map(|line| Some(line.split_once(label)?.1))
}

fn llvm_major(version_output: &str) -> Option<&str> {
    field(version_output, "LLVM version")?.trim_start_matches([':', ' ']).split('.').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn llvm_version_is_read_from_both_tools() {
        assert_eq!(llvm_major("release: 1.95.0\nLLVM version: 22.1.2\n"), Some("22"));
        assert_eq!(llvm_major("LLVM (http://llvm.org/):\n  LLVM version 14.0.6\n"), Some("14"));
        assert_eq!(llvm_major("usage"), None);
    }
}
