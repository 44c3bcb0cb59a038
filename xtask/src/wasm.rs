//! `cargo xtask wasm`: builds the browser's encryption module into `clients/wasm/dist`.
//!
//! The module is committed, so that building a node needs no compiler for WebAssembly. Next to the
//! module, `sources.txt` records what it was built from, and [`check`] compares that record with
//! the working tree in a few milliseconds.
//!
//! Each rebuilt copy adds half a megabyte to the repository. To keep rebuilds rare, comments and
//! tests do not count as sources, and neither do the parts of `chat` and `proto` that only a node
//! uses. The release check catches any change that this misses, by building the module again and
//! comparing its bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use crate::finding::Finding;
use crate::{paths, subprocess};

const DIST: &str = "clients/wasm/dist";
const RECORD: &str = "clients/wasm/dist/sources.txt";
const TARGET: &str = "wasm32-unknown-unknown";
/// The version of the compiler. It is pinned because the same sources give the same bytes only with
/// the same compiler.
const RUST_VERSION: &str = "1.96.0";
/// Must be the version of `wasm-bindgen` in `Cargo.toml`.
const BINDGEN_VERSION: &str = "0.2.131";

/// The files and directories whose code ends up in the module.
const SOURCES: &[&str] = &[
    "chat/src/hex.rs",
    "chat/src/id.rs",
    "chat/src/limits.rs",
    "chat/src/message.rs",
    "chat/src/mls.rs",
    "chat/src/sha256.rs",
    "chat/src/slot.rs",
    "clients/e2ee/src",
    "clients/wasm/host.js",
    "clients/wasm/src",
    "proto/src/convert.rs",
    "proto/src/encrypted.rs",
    "proto/src/json.rs",
    "proto/src/mls.rs",
];

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// Builds the module. With `compare`, writes nothing and fails if the committed one differs.
pub(crate) fn run(compare: bool) -> bool {
    let finish = |files: BTreeMap<&str, Vec<u8>>| -> Result {
        for (name, bytes) in files {
            let path = paths::workspace_root().join(DIST).join(name);
            if fs::read(&path).is_ok_and(|committed| committed == bytes) {
                continue;
            }
            if compare {
                return Err(format!("{DIST}/{name} is out of date: run `cargo xtask wasm`").into());
            }
            println!("wrote {DIST}/{name}, {} bytes", bytes.len());
            fs::write(path, bytes)?;
        }
        Ok(())
    };
    build().and_then(finish).inspect_err(|error| eprintln!("failed: wasm: {error}")).is_ok()
}

/// Reports each source that has changed since the committed module was built.
pub(crate) fn check() -> Vec<Finding> {
    let read = |path: &str| fs::read_to_string(paths::workspace_root().join(path));
    let changed = changed_sources(
        &read(RECORD).unwrap_or_default(),
        &source_lines(),
        &read("Cargo.lock").unwrap_or_default(),
    );
    let describe = |name| format!("the module is older than {name}: run `cargo xtask wasm`");
    changed.into_iter().map(|name| Finding::new(RECORD, 0, describe(name))).collect()
}

/// Returns the files and crates that have changed since `record` was written.
///
/// `record` has lines of the form `file <path> <hash>`, like those in `files`, and lines of the
/// form `crate <name> <version>`.
fn changed_sources(record: &str, files: &BTreeSet<String>, lock: &str) -> BTreeSet<String> {
    let recorded = record.lines().filter(|line| line.starts_with("file ")).map(str::to_owned);
    let recorded = BTreeSet::from_iter(recorded);
    let is_unlocked = |line: &&str| {
        let package = line.strip_prefix("crate ").and_then(|rest| rest.split_once(' '));
        package.is_some_and(|(name, version)| {
            !lock.contains(&format!("name = \"{name}\"\nversion = \"{version}\""))
        })
    };
    let changed = recorded.symmetric_difference(files).map(String::as_str);
    let changed = changed.chain(record.lines().filter(is_unlocked));
    changed.filter_map(|line| line.split(' ').nth(1)).map(str::to_owned).collect()
}

fn source_lines() -> BTreeSet<String> {
    let root = paths::workspace_root();
    let mut pending: Vec<PathBuf> = SOURCES.iter().map(|path| root.join(path)).collect();
    let mut lines = BTreeSet::new();
    while let Some(path) = pending.pop() {
        if path.file_stem().is_some_and(|name| name == "tests" || name == "fuzzing") {
            continue;
        }
        if let Ok(entries) = fs::read_dir(&path) {
            pending.extend(entries.flatten().map(|entry| entry.path()));
        } else {
            let hash = hash_code(&fs::read_to_string(&path).unwrap_or_default());
            let name = path.strip_prefix(root).unwrap_or(&path).display();
            lines.insert(format!("file {name} {hash:016x}"));
        }
    }
    lines
}

/// Returns the FNV-1a hash of a file. It ignores lines that begin with `//`, white space at both ends
/// of a line, and everything from an inline `mod tests` on.
fn hash_code(text: &str) -> u64 {
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    let code = product.lines().map(str::trim).filter(|line| !line.starts_with("//"));
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    code.flat_map(str::bytes).fold(0xcbf2_9ce4_8422_2325, step)
}

/// Returns the contents of `dist` by file name.
fn build() -> Result<BTreeMap<&'static str, Vec<u8>>> {
    let root = paths::workspace_root();
    let sources = source_lines();
    let tools = paths::target_dir().join(format!("wasm-tools/{RUST_VERSION}-{BINDGEN_VERSION}"));
    install_tools(&tools)?;
    let mut cargo = subprocess::program(tools.join("rust/bin/cargo"));
    cargo.current_dir(root).env("RUSTC", tools.join("rust/bin/rustc"));
    cargo.env_remove("RUSTC_WORKSPACE_WRAPPER").env("CARGO_INCREMENTAL", "0");
    // `location-detail=none` leaves file names and line numbers out of panics, so the module
    // depends neither on where it was built nor on the comments in its sources. `fmt-debug=shallow`
    // makes `Debug` print only the name of a type, which saves code. Both options are unstable, but
    // the compiler is pinned.
    cargo.env("RUSTC_BOOTSTRAP", "1");
    cargo.env("RUSTFLAGS", "-Zlocation-detail=none -Zfmt-debug=shallow");
    cargo.args(["build", "--package", "synod-e2ee-wasm", "--profile", "wasm", "--target", TARGET]);
    subprocess::check(&mut cargo)?;

    let built = paths::target_dir().join(TARGET).join("wasm");
    let mut bindgen = subprocess::program(tools.join("bindgen/bin/wasm-bindgen"));
    bindgen.args(["--target", "web", "--omit-default-module-path", "--no-typescript"]);
    bindgen.args(["--remove-name-section", "--remove-producers-section", "--out-name", "e2ee"]);
    subprocess::check(bindgen.arg("--out-dir").arg(&built).arg(built.join("e2ee_wasm.wasm")))?;
    let script = [fs::read(built.join("e2ee.js"))?, fs::read(root.join("clients/wasm/host.js"))?];

    let packages = packages()?;
    let mut record = String::from("# What the module was built from. See xtask/src/wasm.rs.\n");
    for line in sources {
        writeln!(record, "{line}")?;
    }
    for package in &packages {
        writeln!(record, "crate {} {}", package.name, package.version)?;
    }
    Ok(BTreeMap::from([
        ("e2ee.wasm", fs::read(built.join("e2ee_bg.wasm"))?),
        ("e2ee.js", script.concat()),
        ("sources.txt", record.into_bytes()),
        ("THIRD-PARTY-LICENSES.md", licenses(&packages)?.into_bytes()),
    ]))
}

fn install_tools(tools: &Path) -> Result {
    if !tools.join("rust/bin/rustc").exists() {
        let packages = ["rust", "rust-std-x86_64-unknown-linux-gnu", &format!("rust-std-{TARGET}")];
        let mut install = subprocess::program("micromamba");
        install.args(["create", "-y", "-c", "conda-forge", "--no-deps", "-p"]);
        install.arg(tools.join("rust")).args(packages.map(|it| format!("{it}={RUST_VERSION}")));
        subprocess::check(&mut install)?;
    }
    if !tools.join("bindgen/bin/wasm-bindgen").exists() {
        let mut install = subprocess::cargo();
        install.args(["install", "wasm-bindgen-cli", "--version", BINDGEN_VERSION, "--locked"]);
        install.args(["--debug", "--bin", "wasm-bindgen", "--root"]).arg(tools.join("bindgen"));
        subprocess::check(&mut install)?;
    }
    Ok(())
}

#[derive(serde::Deserialize)]
struct Package {
    name: String,
    version: String,
    license: Option<String>,
    repository: Option<String>,
    /// `None` for a crate of the workspace.
    source: Option<String>,
    manifest_path: PathBuf,
}

/// Returns the third-party crates that the module links.
fn packages() -> Result<Vec<Package>> {
    #[derive(serde::Deserialize)]
    struct Metadata {
        packages: Vec<Package>,
    }
    let cargo = |arguments: &[&str]| {
        subprocess::output(subprocess::cargo().current_dir(paths::workspace_root()).args(arguments))
    };
    let options = ["--target", TARGET, "--edges", "normal,no-proc-macro", "--prefix", "none"];
    let tree = cargo(&[&["tree", "--package", "synod-e2ee-wasm"], &options[..]].concat())?;
    let linked: BTreeSet<&str> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();
    let Metadata { mut packages } =
        serde_json::from_str(&cargo(&["metadata", "--format-version", "1"])?)?;
    packages.retain(|it| {
        it.source.is_some() && linked.contains(format!("{} v{}", it.name, it.version).as_str())
    });
    Ok(packages)
}

/// Lists the crates, followed by each distinct license text. If a crate offers a choice of
/// licenses, the MIT license is used.
fn licenses(packages: &[Package]) -> Result<String> {
    let mut list = String::from("# Rust crates in e2ee.wasm\n\n");
    let mut texts: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for package in packages {
        let Package { name, version, license, repository, .. } = package;
        let license = license.as_deref().unwrap_or_default();
        let repository = repository.as_deref().unwrap_or_default();
        writeln!(list, "- {name} {version}, {license}: {repository}")?;
        let names = ["LICENSE-MIT", "LICENSE", "LICENSE.md", "LICENSE.txt", "LICENSE-APACHE"];
        let read = |file| fs::read_to_string(package.manifest_path.with_file_name(file)).ok();
        if let Some(text) = names.into_iter().find_map(read) {
            texts.entry(text.trim().to_owned()).or_default().push(name);
        }
    }
    for (text, names) in texts {
        write!(list, "\n## {}\n\n{text}\n", names.join(", "))?;
    }
    Ok(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_added_and_upgraded_sources_are_reported() {
        let record = "# Comment\nfile a.rs 01\nfile b.rs 02\ncrate aes 0.8.4\ncrate hex 0.4.3\n";
        let files = ["file a.rs 01", "file b.rs 03", "file c.rs 04"].map(str::to_owned);
        let lock = "name = \"aes\"\nversion = \"0.8.4\"\nname = \"hex\"\nversion = \"0.5.0\"\n";
        let changed = changed_sources(record, &files.into(), lock);
        assert_eq!(Vec::from_iter(changed), ["b.rs", "c.rs", "hex"]);
    }

    #[test]
    fn comments_and_tests_are_no_change() {
        let hash = hash_code("fn a() {}\n");
        assert_eq!(hash_code("/// Text.\nfn a() {}\n\n#[cfg(test)]\nmod tests {\n}\n"), hash);
        assert_ne!(hash_code("fn b() {}\n"), hash);
    }

    #[test]
    fn every_listed_source_exists() {
        for source in SOURCES {
            assert!(paths::workspace_root().join(source).exists(), "{source}");
        }
    }
}
