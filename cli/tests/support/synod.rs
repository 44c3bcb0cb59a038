//! Runs the `synod` binary in an isolated home, with its own configuration and temporary
//! directories, and captures its output. Also has helpers for processes, polling and the operations
//! port.

#![allow(
    unreachable_pub,
    clippy::disallowed_methods,
    reason = "it watches real processes in real time"
)]

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    sync::mpsc,
    time::{Duration, Instant},
};

use serde_json::Value;

/// How long a test waits for a condition, allowing for a loaded machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(90);
/// The initial pause between two checks of a condition.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// The pause grows to this during a long wait.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The home directory of one test.
pub struct TestHome {
    pub dir: tempfile::TempDir,
}

impl TestHome {
    pub fn new() -> TestHome {
        let home = TestHome { dir: tempfile::tempdir().expect("a directory") };
        std::fs::create_dir(home.temp_dir()).expect("the temporary directory can be created");
        home
    }

    /// Returns the directory that the binary uses as `TMPDIR`.
    pub fn temp_dir(&self) -> PathBuf {
        self.dir.path().join("tmp")
    }

    /// Counts the entries left in [`Self::temp_dir`].
    pub fn temp_entry_count(&self) -> usize {
        std::fs::read_dir(self.temp_dir()).expect("the temporary directory exists").count()
    }

    pub fn command(&self, args: &[&str]) -> Command {
        self.command_for(Path::new(env!("CARGO_BIN_EXE_synod")), args)
    }

    /// Like [`Self::command`], for another binary.
    pub fn command_for(&self, binary: &Path, args: &[&str]) -> Command {
        let mut command = Command::new(binary);
        command
            .args(args)
            .env("XDG_CONFIG_HOME", self.dir.path().join("config"))
            .env_remove("SYNOD_CTX")
            .env("TMPDIR", self.temp_dir())
            .env("RUST_BACKTRACE", "0")
            .stdin(Stdio::null());
        command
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

    /// Closes the read end of the demo's stdout, as `head` does. The demo notices at the second
    /// line that it prints afterwards.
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

pub fn signal(pid: u32, name: &str) {
    let sent = Command::new("kill").args(["-s", name, &pid.to_string()]).status();
    assert!(sent.expect("kill runs").success(), "{name} could not be sent to {pid}");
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

/// Polls until `condition` holds. Panics with `description` after [`TEST_TIMEOUT`].
pub fn eventually(description: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        let waited = started.elapsed();
        assert!(waited < TEST_TIMEOUT, "timed out waiting until: {description}");
        // Many conditions start a process, so poll less often as the wait grows.
        std::thread::sleep((waited / 8).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
    }
}

/// The uid and gid of an unprivileged user.
const UNPRIVILEGED_ID: u32 = 65534;

/// Changes the owner of `dir`, but not of its contents, to an unprivileged user. This only works as
/// root; for any other user, all files have the same owner anyway.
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

/// Sends one request to an operations port and returns the whole HTTP response.
pub fn http_request(address: SocketAddr, method: &str, path: &str) -> String {
    try_http_request(address, method, path).expect("the node responds")
}

/// Like [`http_request`], with a bearer token and a body.
pub fn http_request_with_token(
    address: SocketAddr,
    method: &str,
    path: &str,
    token: &str,
    body: &str,
) -> String {
    let length = body.len();
    let headers = format!("authorization: Bearer {token}\r\ncontent-length: {length}\r\n");
    exchange(address, &format!("{method} {path} HTTP/1.0\r\n{headers}\r\n{body}"))
        .expect("the node responds")
}

/// Like [`http_request`], for a node that may be down.
fn try_http_request(address: SocketAddr, method: &str, path: &str) -> std::io::Result<String> {
    exchange(address, &format!("{method} {path} HTTP/1.0\r\ncontent-length: 0\r\n\r\n"))
}

fn exchange(address: SocketAddr, request: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TEST_TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Fetches a node's `/status`, or null if it does not respond. For polling, this is cheaper than
/// starting `synod status`.
pub fn fetch_status(operations: SocketAddr) -> Value {
    let response = try_http_request(operations, "GET", "/status").unwrap_or_default();
    let body = response.split_once("\r\n\r\n").map(|(_, body)| serde_json::from_str(body));
    body.and_then(Result::ok).unwrap_or_default()
}
