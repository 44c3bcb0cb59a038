//! `cargo xtask dist`: builds what an operator or a developer installs, in `target/dist`.
//!
//! The files of the server are laid out once, as they belong under `/usr`. The tarball is that
//! directory, and cargo-deb packages it as `cli/Cargo.toml` describes.

use std::env::consts::ARCH;
use std::error::Error;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use crate::subprocess::{self, check, program};
use crate::{bindings, paths, pgo, web};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The crates that are installed under `target/tools`.
const TOOLS: [&str; 2] = ["cargo-deb@3.8.0", "cargo-bundle-licenses@5.0.0"];
/// Files of the source tree, and where they are installed.
const COPIED: [(&str, &str); 2] = [
    ("deploy/systemd/synod.service", "lib/systemd/system/synod.service"),
    ("deploy/systemd/synod.sysusers", "lib/sysusers.d/synod.conf"),
];
/// The documents that are installed under `share/doc/synod`. They keep their relative paths, so
/// that the links between them work.
const DOCUMENTS: [&str; 8] = [
    "README.md",
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "CHANGELOG.md",
    "LICENSE",
    "SECURITY.md",
    "deploy",
    "docs",
];
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/synod"),
    ("zsh", "share/zsh/vendor-completions/_synod"),
    ("fish", "share/fish/vendor_completions.d/synod.fish"),
];

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// Builds all files for distribution. Returns whether that succeeded.
pub(crate) fn run() -> bool {
    build_all().inspect_err(|error| eprintln!("dist: {error}")).is_ok()
}

fn build_all() -> Result {
    let target = std::path::absolute(paths::target_dir())?;
    // Lay the files out under `target/release`, because cargo-deb honours `CARGO_TARGET_DIR` only
    // for paths in that directory.
    let prefix = target.join("release/package");
    let dist = target.join("dist");
    for dir in [&prefix, &dist] {
        if dir.exists() {
            fs::remove_dir_all(dir)?;
        }
        fs::create_dir_all(dir)?;
    }
    let binary = pgo::build()?;
    // This does nothing if those versions are installed.
    let install = ["install", "--locked", "--debug", "--root"];
    check(subprocess::cargo().args(install).arg(target.join("tools")).args(TOOLS))?;
    let tools = target.join("tools/bin");
    lay_out(&binary, &prefix)?;
    add_licenses(&tools, &prefix)?;
    pack_tarball(&prefix, &dist)?;
    pack_debian(&tools, &dist)?;
    pack_sdk(&dist)?;
    pack_elements(&dist)?;
    bindings::generate(true)?;
    bindings::build_wheel(&dist)?;
    write_checksums(&dist)
}

fn lay_out(binary: &Path, prefix: &Path) -> Result {
    let create_parent = |path: &str| {
        let path = prefix.join(path);
        fs::create_dir_all(path.parent().unwrap_or(prefix)).map(|()| path)
    };
    let root = paths::workspace_root();
    fs::copy(binary, create_parent("bin/synod")?)?;
    for (from, to) in COPIED {
        fs::copy(root.join(from), create_parent(to)?)?;
    }
    // Copy only the files that git tracks, because `deploy/compose` may contain somebody's keys.
    let list = ["ls-files", "--"].into_iter().chain(DOCUMENTS);
    for file in subprocess::output(program("git").args(list).current_dir(root))?.lines() {
        fs::copy(root.join(file), create_parent(&format!("share/doc/synod/{file}"))?)?;
    }
    for (shell, path) in COMPLETIONS {
        let script = File::create(create_parent(path)?)?;
        check(program(binary).args(["completions", shell]).stdout(script))?;
    }
    let pages = prefix.join("share/man/man1");
    check(program(binary).arg("man-pages").arg(&pages))?;
    check(program("gzip").args(["--best", "--no-name", "--recursive"]).arg(pages))
}

/// Adds the licenses of the crates that are linked into the binary.
fn add_licenses(tools: &Path, prefix: &Path) -> Result {
    let mut bundle = program(tools.join("cargo-bundle-licenses"));
    // Hide warnings, because the tool warns about every license text that differs slightly from the
    // standard one.
    bundle.env("RUST_LOG", "error");
    bundle
        .args(["--format", "yaml", "--output"])
        .arg(prefix.join("share/doc/synod/THIRD-PARTY-LICENSES.yaml"));
    check(bundle.current_dir(paths::workspace_root().join("cli")))
}

fn pack_tarball(prefix: &Path, dist: &Path) -> Result {
    let name = format!("synod-{VERSION}-{ARCH}-linux");
    let mut tar = Command::new("tar");
    tar.args(["--create", "--gzip", "--sort=name", "--owner=0", "--group=0", "--mode=go=rX"]);
    tar.arg(format!("--transform=s,^,{name}/,")).arg("--file").arg(dist.join(name + ".tar.gz"));
    check(tar.args(["bin", "lib", "share"]).current_dir(prefix))
}

fn pack_debian(tools: &Path, dist: &Path) -> Result {
    let mut deb = program(tools.join("cargo-deb"));
    deb.args(["--package", "synod", "--no-build", "--no-strip", "--output"]).arg(dist.join(""));
    check(deb.current_dir(paths::workspace_root()))
}

fn pack_sdk(dist: &Path) -> Result {
    let pack = ["pack", "--silent", "--pack-destination", &dist.to_string_lossy()];
    if web::install("clients/typescript") && web::npm("clients/typescript", &pack) {
        Ok(())
    } else {
        Err("cannot pack the SDK; it needs Node.js 20 and npm".into())
    }
}

/// Packs the custom elements. This needs the built SDK, so [`pack_sdk`] must run first.
fn pack_elements(dist: &Path) -> Result {
    let pack = ["run", "pack:elements", "--", "--pack-destination", &dist.to_string_lossy()];
    if web::install("clients/web") && web::npm("clients/web", &pack) {
        Ok(())
    } else {
        Err("cannot pack the custom elements; see npm's output above".into())
    }
}

fn write_checksums(dist: &Path) -> Result {
    let names = fs::read_dir(dist)?.map(|entry| entry.map(|entry| entry.file_name()));
    let mut names = names.collect::<std::io::Result<Vec<_>>>()?;
    names.sort();
    let sums = subprocess::output(program("sha256sum").args(names).current_dir(dist))?;
    print!("{}:\n{sums}", dist.display());
    Ok(fs::write(dist.join("SHA256SUMS"), sums)?)
}
