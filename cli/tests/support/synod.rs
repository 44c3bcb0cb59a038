//! Runs the `synod` binary in an isolated home, with its own configuration and temporary
//! directories, and captures its output. Also has helpers for processes and files.

#![allow(
    unreachable_pub,
    clippy::disallowed_methods,
    reason = "it watches real processes in real time"
)]

use std::{
    io::{BufRead as _, BufReader},
    ops::Deref,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::{Child, Output, Stdio},
    sync::{LazyLock, mpsc},
    time::Instant,
};

pub use harness::http::fetch_status;
use harness::{Home, Polling};
pub use harness::{TEST_TIMEOUT, eventually, signal};
use tokio::runtime::{Builder, Runtime};

/// Blocks on `future` from synchronous code. An asynchronous test may call such code too, provided
/// that its runtime is multi-threaded.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
    });
    tokio::task::block_in_place(|| RUNTIME.block_on(future))
}

/// The home directory of one test, with the binary under test.
pub struct TestHome {
    pub dir: tempfile::TempDir,
    home: Home,
}

impl Deref for TestHome {
    type Target = Home;

    fn deref(&self) -> &Home {
        &self.home
    }
}

impl TestHome {
    pub fn new() -> TestHome {
        let dir = tempfile::tempdir().expect("a directory");
        let home = Home::create(Path::new(env!("CARGO_BIN_EXE_synod")), dir.path(), Polling::TEST);
        TestHome { dir, home: home.expect("the directory is writable") }
    }

    /// Counts the entries left in [`Home::temp_dir`].
    pub fn temp_entry_count(&self) -> usize {
        std::fs::read_dir(self.temp_dir()).expect("the temporary directory exists").count()
    }

    /// Runs with `text` on stdin.
    pub fn run_with_stdin(&self, args: &[&str], text: &str) -> Output {
        use std::io::Write as _;
        let mut command = self.command(args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the binary runs");
        let mut stdin = child.stdin.take().expect("piped");
        stdin.write_all(text.as_bytes()).expect("the write succeeds");
        drop(stdin);
        child.wait_with_output().expect("the binary runs")
    }

    pub fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().expect("the binary runs")
    }
}

pub fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// A running `synod demo` process.
pub struct DemoProcess {
    pub child: Child,
    lines: mpsc::Receiver<String>,
}

impl DemoProcess {
    pub fn start(home: &TestHome, args: &[&str]) -> DemoProcess {
        let mut command = home.command(&[&["demo"], args].concat());
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the binary runs");
        let stdout = BufReader::new(child.stdout.take().expect("piped"));
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        DemoProcess { child, lines }
    }

    /// Waits for the next line of output that contains `part`.
    pub fn wait_for_line(&self, part: &str) -> String {
        let deadline = Instant::now() + TEST_TIMEOUT;
        let mut skipped = Vec::new();
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let line = self.lines.recv_timeout(remaining);
            let line = line.unwrap_or_else(|error| {
                panic!("the demo never printed `{part}`: {error}: {skipped:#?}")
            });
            if line.contains(part) {
                return line;
            }
            skipped.push(line);
        }
    }

    /// Closes the read end of the demo's stdout, as `head` does. The demo notices this only when it
    /// prints its second line after this call.
    pub fn stop_reading(&mut self) {
        self.lines = mpsc::channel().1;
    }

    /// Returns the process ids of the demo's nodes.
    pub fn node_pids(&self) -> Vec<u32> {
        let own = self.child.id();
        let mut nodes: Vec<u32> = processes().filter(|pid| parent_pid(*pid) == Some(own)).collect();
        nodes.sort_unstable();
        nodes
    }

    pub fn signal(&self, name: &str) {
        signal(self.child.id(), name);
    }

    /// Waits for the demo to exit.
    pub fn wait_for_exit(&mut self) -> std::process::ExitStatus {
        let mut status = None;
        eventually("the demo exits", || {
            status = self.child.try_wait().expect("waiting for the child succeeds");
            status.is_some()
        });
        status.expect("the process has exited")
    }
}

impl Drop for DemoProcess {
    fn drop(&mut self) {
        // Clean up after a failed test. After a passing one, the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the ids of all processes on this machine.
pub fn processes() -> impl Iterator<Item = u32> {
    let entries = std::fs::read_dir("/proc").expect("/proc is readable");
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

fn parent_pid(pid: u32) -> Option<u32> {
    let stat = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat"));
    stat.ok()?.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()
}

/// Returns whether a process exists and is not a zombie.
pub fn is_running(pid: u32) -> bool {
    let stat = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat"));
    stat.is_ok_and(|stat| stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.starts_with(" Z")))
}

/// The uid and gid of an unprivileged user.
const UNPRIVILEGED_ID: u32 = 65534;

/// Changes the owner of `dir`, but not of its contents, to an unprivileged user.
///
/// This has an effect only if the tests run as root. If they run as another user, all files have
/// the same owner anyway.
pub fn chown_unprivileged(dir: &Path) {
    let _ = std::os::unix::fs::chown(dir, Some(UNPRIVILEGED_ID), Some(UNPRIVILEGED_ID));
}

/// Returns the paths below `dir` whose owner differs from that of their parent directory.
pub fn paths_with_other_owner(dir: &Path) -> Vec<PathBuf> {
    let owner = |path: &Path| std::fs::symlink_metadata(path).expect("the file exists").uid();
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("readable") {
        let path = entry.expect("readable").path();
        if path.is_dir() {
            found.extend(paths_with_other_owner(&path));
        }
        if owner(&path) != owner(dir) {
            found.push(path);
        }
    }
    found
}
