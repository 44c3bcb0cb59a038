//! `cargo xtask upgrade`: runs the fault suite's scenario `upgrade` between two different builds.

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::subprocess::{self, check, program};
use crate::{jepsen, paths};

/// The environment variable that holds the path of the previous version's binary.
pub(crate) const PREVIOUS_RELEASE_VARIABLE: &str = "SYNOD_PREVIOUS_RELEASE";

/// A replacement of text in a source file.
struct Edit {
    file: &'static str,
    old: &'static str,
    new: &'static str,
}

/// The edits that turn the working tree into a stand-in for the next release.
///
/// They add a field to the entries of conversation lists, add a field to the events that nodes
/// fetch from each other, and add one more feature level.
const NEXT_RELEASE: [Edit; 6] = [
    Edit {
        file: "node/shard/src/read/conversation_lists/window.rs",
        old: "pub struct ListEntry {",
        new: "pub struct ListEntry {\n/// New.\n#[serde(default)] pub starred: bool,",
    },
    Edit {
        file: "node/shard/src/read/conversation_lists/window.rs",
        old: "to: entry.to,",
        new: "to: entry.to, starred: true,",
    },
    Edit {
        file: "node/delivery/src/remote_events/protocol.rs",
        old: "pub struct ShardUpdate {",
        new: "pub struct ShardUpdate { #[serde(default)] pub(super) is_busy: bool,",
    },
    Edit {
        file: "node/delivery/src/remote_events/source.rs",
        old: "| ShardUpdate {",
        new: "| ShardUpdate { is_busy: true,",
    },
    Edit {
        file: "node/delivery/src/remote_events/poller.rs",
        old: "is_stale } in",
        new: "is_stale, .. } in",
    },
    Edit {
        file: "node/runtime/src/upgrade/simulated_release.rs",
        old: "std::env::var_os(ENV_VAR).is_some()",
        new: "true",
    },
];

/// Tests an upgrade from `previous_release` to the shipped binary. Without `previous_release`,
/// upgrades from the working tree to [`NEXT_RELEASE`]. Returns the exit code of the fault suite.
pub(crate) fn run(previous_release: Option<PathBuf>) -> ExitCode {
    let binaries = match previous_release {
        Some(previous) => Ok([previous, paths::shipped_binary()]),
        None => build_stand_ins().and_then(check_remote_reads),
    };
    match binaries {
        Ok(binaries) => {
            let [previous, next] = binaries.map(|path| path.display().to_string());
            println!("upgrading from {previous} to {next}");
            let arguments = ["run", "upgrade", "--synod", &previous, "--next", &next];
            jepsen::run(&arguments.map(str::to_owned))
        }
        Err(error) => {
            eprintln!("upgrade: {error}");
            ExitCode::from(jepsen::EXIT_HARNESS_FAILURE)
        }
    }
}

/// Builds the working tree, and a copy of it with the edits of [`NEXT_RELEASE`].
fn build_stand_ins() -> Result<[PathBuf; 2], Box<dyn Error>> {
    let root = paths::workspace_root();
    let target = std::path::absolute(paths::target_dir())?;
    let source = target.join("upgrade/source");
    if source.exists() {
        fs::remove_dir_all(&source)?;
    }
    let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let files = subprocess::output(program("git").args(list).current_dir(root))?;
    for file in files.split('\0').filter(|file| root.join(file).is_file()) {
        let copy = source.join(file);
        fs::create_dir_all(copy.parent().unwrap_or(&source))?;
        fs::copy(root.join(file), copy)?;
    }
    for edit in &NEXT_RELEASE {
        fs::write(source.join(edit.file), edited_text(&source, edit)?)?;
    }
    // Build the edited copy in a separate target directory. In a shared one, cargo would mistake
    // the crates built from the other tree for up-to-date ones.
    Ok([build(root, &target)?, build(&source, &target.join("upgrade/target"))?])
}

/// Returns the text of a file in the tree at `source` after `edit`.
fn edited_text(source: &Path, edit: &Edit) -> Result<String, Box<dyn Error>> {
    let Edit { file, old, new } = edit;
    let text = fs::read_to_string(source.join(file))?;
    if !text.contains(old) {
        return Err(format!("{file} no longer has `{old}`: update NEXT_RELEASE in xtask").into());
    }
    Ok(text.replace(old, new))
}

/// Runs `cli/tests/upgrade.rs` with the next release's build.
///
/// That test requires nodes of each build to read shards successfully from nodes of the other
/// build. The fault suite cannot check this, because it expects some reads to fail.
fn check_remote_reads(binaries: [PathBuf; 2]) -> Result<[PathBuf; 2], Box<dyn Error>> {
    let mut cargo = subprocess::cargo();
    cargo.args(["test", "--workspace", "--test", "binary", "upgrade::rolling_upgrade"]);
    check(cargo.env("SYNOD_NEXT_BINARY", &binaries[1]).current_dir(paths::workspace_root()))?;
    Ok(binaries)
}

/// Builds the `synod` of the tree at `source`, and returns its path.
fn build(source: &Path, target: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let mut cargo = subprocess::cargo();
    check(cargo.args(["build", "--locked", "--target-dir"]).arg(target).current_dir(source))?;
    Ok(target.join("debug/synod"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_of_the_next_release_apply_to_this_tree() {
        for edit in &NEXT_RELEASE {
            edited_text(paths::workspace_root(), edit).expect("the edit applies");
        }
    }
}
