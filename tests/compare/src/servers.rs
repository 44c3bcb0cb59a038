//! The server processes of one system, and their temporary directory.

use std::fs::{self, File, Permissions};
use std::net::TcpListener;
use std::os::unix::{fs::PermissionsExt as _, process::CommandExt as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use procfs::process::{Stat, all_processes};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// How long a server may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
const LOG: &str = "servers.log";

/// The running server processes of one system. Dropping this value kills them and deletes their
/// data.
pub struct Servers {
    children: Vec<Child>,
    directory: TempDir,
}

impl Servers {
    /// Creates the directory under `TMPDIR`, which must be on the disk that is to be measured.
    pub fn new() -> Result<Self> {
        // Let other users enter the directory, because PostgreSQL may run as another user.
        let mode = Permissions::from_mode(0o711);
        let directory = tempfile::Builder::new().prefix("compare").permissions(mode).tempdir()?;
        let is_in_memory = rustix::fs::statfs(directory.path())?.f_type == TMPFS_MAGIC;
        ensure!(
            !is_in_memory,
            "fsync is free in {}; set TMPDIR to a disk",
            directory.path().display()
        );
        // Make sure that no server from an earlier run still holds the ports, because that server
        // would be measured in place of the new one.
        check_ports_are_free()?;
        Ok(Self { children: Vec::new(), directory })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a file into the directory and returns its path.
    pub fn write(&self, name: &str, content: &str) -> Result<PathBuf> {
        fs::write(self.path(name), content)?;
        Ok(self.path(name))
    }

    /// Writes a self-signed certificate for 127.0.0.1 and its key, and returns their paths.
    pub fn write_certificate(&self) -> Result<(PathBuf, PathBuf)> {
        let mut params = rcgen::CertificateParams::new(["localhost".into(), "127.0.0.1".into()])?;
        // Expire in a day. The default expiry is centuries away, and ejabberd cannot set a timer
        // that far ahead.
        params.not_after = (SystemTime::now() + Duration::from_secs(86_400)).into();
        let key = rcgen::KeyPair::generate()?;
        let certificate = self.write("cert.pem", &params.self_signed(&key)?.pem())?;
        Ok((certificate, self.write("key.pem", &key.serialize_pem())?))
    }

    /// Starts a server.
    pub fn spawn(&mut self, command: &mut Command) -> Result<()> {
        let child = self.start(command)?;
        self.children.push(child);
        Ok(())
    }

    /// Runs a command to its end.
    pub fn run(&self, command: &mut Command) -> Result<()> {
        let status = self.start(command)?.wait()?;
        ensure!(status.success(), "{} ended with {status}", command.get_program().display());
        Ok(())
    }

    fn start(&self, command: &mut Command) -> Result<Child> {
        let log = File::options().create(true).append(true).open(self.path(LOG))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let child = command.current_dir(&self.directory).env("HOME", self.directory.path()).spawn();
        child.with_context(|| format!("cannot run {}; see --help", command.get_program().display()))
    }

    /// Returns the CPU time of the servers and all their descendants so far.
    pub fn cpu_time(&self) -> Duration {
        let ticks = |it: &Stat| it.utime + it.stime + (it.cutime + it.cstime).unsigned_abs();
        let ticks: u64 = self.processes().iter().map(ticks).sum();
        Duration::from_secs_f64(ticks as f64 / procfs::ticks_per_second() as f64)
    }

    /// Returns the servers and their descendants, parents first.
    fn processes(&self) -> Vec<Stat> {
        let all = all_processes().into_iter().flatten().flatten();
        let mut others: Vec<Stat> = all.filter_map(|process| process.stat().ok()).collect();
        let is_child =
            |it: &mut Stat| self.children.iter().any(|child| child.id() == it.pid as u32);
        let mut found: Vec<Stat> = others.extract_if(.., is_child).collect();
        let mut next = 0;
        while let Some(parent) = found.get(next).map(|it| it.pid) {
            found.extend(others.extract_if(.., |it| it.ppid == parent));
            next += 1;
        }
        found
    }

    /// Returns the text to attach to an error of `system`. It includes the last lines of the
    /// servers' output.
    pub fn describe_failure(&self, system: &str) -> String {
        let log = fs::read_to_string(self.path(LOG)).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let end = lines[lines.len().saturating_sub(10)..].join("\n");
        format!("cannot measure {system}\n{end}")
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        // Errors are ignored. `kill_process` and `wait` fail only if the process has already ended.
        for pid in self.processes().iter().filter_map(|it| Pid::from_raw(it.pid)) {
            let _ = kill_process(pid, Signal::KILL);
        }
        self.children.iter_mut().for_each(|child| drop(child.wait()));
        // Only direct children can be waited for. Their descendants keep their ports open until
        // they have exited too, so poll until the ports are free.
        let killed = Instant::now();
        while check_ports_are_free().is_err() && killed.elapsed() < START_TIMEOUT {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn check_ports_are_free() -> Result<()> {
    for port in [0, 1, 2].map(|node| crate::systems::port(node, 0)) {
        TcpListener::bind(("127.0.0.1", port)).with_context(|| format!("port {port} is in use"))?;
    }
    Ok(())
}

/// Repeats `attempt` until it succeeds, or returns its last error after a minute.
pub async fn retry<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Err(_) if started.elapsed() < START_TIMEOUT => {}
            result => return result,
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
