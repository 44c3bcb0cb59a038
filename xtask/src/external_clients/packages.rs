//! Installs the pinned PyPI and npm packages of the third-party clients in a directory under
//! `target`.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::paths;
use crate::subprocess::{self, succeeds};

const PYTHON_PACKAGES: [&str; 3] =
    ["httpx[http2]==0.29.0", "websockets==17.4", "schemathesis==4.32.5"];
/// The npm packages to install. `playwright-core` is used only to launch the browser.
const NPM_PACKAGES: [&str; 2] = ["tus-js-client@4.3.1", "playwright-core@1.65.1"];
/// The default browser path, as on Debian. The `CHROMIUM` environment variable overrides it.
pub(super) const CHROMIUM: &str = "/usr/bin/chromium";

/// The installation directory, and whether the Python and npm packages could be installed.
pub(super) struct InstalledPackages {
    pub(super) dir: PathBuf,
    python: bool,
    node_js: bool,
}

impl InstalledPackages {
    /// Installs the packages, unless these versions are already installed.
    pub(super) fn install(dir: PathBuf) -> Self {
        let node = dir.join("node");
        let python = || {
            let interpreter = std::env::var_os("PYTHON").unwrap_or_else(|| "python3".into());
            succeeds(subprocess::program(interpreter).args(["-m", "venv"]).arg(&dir))
                && succeeds(
                    subprocess::program(dir.join("bin/pip"))
                        .args(["install", "--quiet"])
                        .args(PYTHON_PACKAGES),
                )
        };
        let node_js = || {
            std::fs::create_dir_all(&node).is_ok()
                && succeeds(
                    subprocess::program("npm")
                        .args(["install", "--silent", "--prefix"])
                        .arg(&node)
                        .args(NPM_PACKAGES),
                )
        };
        let python = ensure_installed(&dir.join("python.got"), &PYTHON_PACKAGES, python);
        let node_js = ensure_installed(&dir.join("node.got"), &NPM_PACKAGES, node_js);
        Self { dir, python, node_js }
    }

    /// Returns the command that runs `script`, or the reason why it must be skipped.
    pub(super) fn command(&self, script: &str, program: Option<&str>) -> Result<Command, String> {
        let browser = std::env::var_os("CHROMIUM").map_or_else(|| CHROMIUM.into(), PathBuf::from);
        if let Some(program) = program {
            let path = if program == CHROMIUM { browser.clone() } else { program.into() };
            if !program_exists(&path) {
                return Err(format!("{} is not installed", path.display()));
            }
        }
        let (is_installed, interpreter, requirements) = if script.ends_with(".py") {
            (
                self.python,
                self.dir.join("bin/python"),
                "Python 3.10 or later with venv and pip, and access to PyPI",
            )
        } else {
            (
                self.node_js,
                "node".into(),
                "Node.js 20 or later with npm, and access to the npm registry",
            )
        };
        if !is_installed {
            return Err(format!("needs {requirements}"));
        }
        let mut command = subprocess::program(interpreter);
        command.arg(paths::workspace_root().join("tests/external-clients").join(script));
        command.env("NODE_PATH", self.dir.join("node/node_modules")).env("CHROMIUM", browser);
        // Keep Python from writing into the source tree.
        command.env("PYTHONDONTWRITEBYTECODE", "1").current_dir(&self.dir);
        Ok(command)
    }
}

/// Calls `install` unless the `stamp` file already lists exactly these packages. Returns whether
/// they are installed.
fn ensure_installed(stamp: &Path, packages: &[&str], install: impl FnOnce() -> bool) -> bool {
    let wanted = packages.join("\n");
    std::fs::read_to_string(stamp).is_ok_and(|recorded| recorded == wanted)
        || (install() && std::fs::write(stamp, wanted).is_ok())
}

/// Returns whether a program exists, at its absolute path or on `PATH`.
fn program_exists(program: &Path) -> bool {
    let search = std::env::var_os("PATH").unwrap_or_default();
    // This also works if `program` is an absolute path, because `join` then returns `program`
    // unchanged.
    std::env::split_paths(&search).any(|dir| dir.join(program).is_file())
}
