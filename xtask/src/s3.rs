//! `cargo xtask s3`: tests asset storage against a real S3 server.
//!
//! The server is a pinned PyPI package, installed under `target`. `cargo test` must need only Rust,
//! so this is a step of `release-check`.

use std::path::Path;
use std::process::Command;

use crate::subprocess;

/// An in-memory S3 server that supports multipart uploads and conditional requests.
const SERVER_PACKAGE: &str = "moto[server]==5.2.1";

/// Installs the server if needed, builds `synod`, and runs the tests with both.
pub(crate) fn run() -> bool {
    let dir = std::env::current_dir().unwrap_or_default().join("target").join("s3");
    let server = dir.join("bin").join("moto_server");
    if !server.exists() && !install(&dir) {
        eprintln!("s3: cannot install the server; it needs Python 3.10 or later with venv and pip");
        return false;
    }
    // With `--workspace`, cargo resolves the same dependency features as for the other tests, so
    // the dependencies are built only once.
    let test = ["test", "--workspace", "--test", "object_store"];
    succeeds(subprocess::cargo().args(["build", "--workspace", "--bin", "synod"]))
        && succeeds(subprocess::cargo().args(test).env("SYNOD_S3_SERVER", server))
}

fn install(dir: &Path) -> bool {
    let python = std::env::var_os("PYTHON").unwrap_or_else(|| "python3".into());
    succeeds(Command::new(python).args(["-m", "venv"]).arg(dir))
        && succeeds(Command::new(dir.join("bin").join("pip")).args([
            "install",
            "--quiet",
            SERVER_PACKAGE,
        ]))
}

fn succeeds(command: &mut Command) -> bool {
    command.status().is_ok_and(|status| status.success())
}
