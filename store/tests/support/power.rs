//! A real file system that can lose power: an ext4 image on a loop device, which the kernel shuts
//! down without writing cached data. Needs root, loop devices, mkfs.ext4 and perl.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::channel;
use std::time::Duration;

use harness::report_skipped;

/// Attempts to unmount, 20 ms apart.
const UNMOUNT_ATTEMPTS_MAX: u32 = 250;

/// A mounted file system that can lose power.
pub(crate) struct LoopbackDisk {
    dir: tempfile::TempDir,
    is_mounted: bool,
}

impl LoopbackDisk {
    /// Creates and mounts a file system of `megabytes`. If this machine cannot, reports the test as
    /// skipped and returns `None`.
    pub(crate) fn create_or_skip(megabytes: u32) -> Option<Self> {
        let disk = Self::try_create(megabytes);
        disk.inspect_err(|reason| {
            report_skipped(&format!("cannot create a loop-mounted disk for power cuts: {reason}"))
        })
        .ok()
    }

    fn try_create(megabytes: u32) -> Result<Self, String> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        run("perl", &["-e", "exit 0"])?;
        let mut disk = Self { dir, is_mounted: false };
        let image = disk.image().display().to_string();
        run("truncate", &["-s", &format!("{megabytes}M"), &image])?;
        run("mkfs.ext4", &["-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0", &image])?;
        std::fs::create_dir(disk.path()).map_err(|error| error.to_string())?;
        disk.mount()?;
        disk.is_mounted = true;
        Ok(disk)
    }

    /// Returns the mount point.
    pub(crate) fn path(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    /// Simulates a power cut: nothing more reaches the disk, and unsynced data is lost. The file
    /// system returns errors until [`LoopbackDisk::remount`].
    pub(crate) fn cut_power(&self) -> Result<(), String> {
        // EXT4_IOC_SHUTDOWN with GOING_FLAGS_NOLOGFLUSH: the file system's journal is not flushed.
        let script = "open(my $d, '<', $ARGV[0]) or die; \
                      my $how = pack('L', 2); \
                      ioctl($d, 0x8004587d, $how) or die \"shutdown: $!\"";
        run("perl", &["-e", script, &path_string(&self.path())])
    }

    /// Unmounts and mounts again. Processes that had files open on it must have exited.
    pub(crate) fn remount(&self) -> Result<(), String> {
        self.unmount()?;
        self.mount()
    }

    /// Unmounts the file system. It retries briefly, because a child process forked by another test
    /// keeps this test's files open until it calls exec.
    fn unmount(&self) -> Result<(), String> {
        let (_sender, pause) = channel::<()>();
        let mut result = Ok(());
        for _ in 0..UNMOUNT_ATTEMPTS_MAX {
            result = run("umount", &[&path_string(&self.path())]);
            if result.is_ok() {
                break;
            }
            let _ = pause.recv_timeout(Duration::from_millis(20));
        }
        result
    }

    fn image(&self) -> PathBuf {
        self.dir.path().join("image")
    }

    fn mount(&self) -> Result<(), String> {
        run("mount", &["-o", "loop", &path_string(&self.image()), &path_string(&self.path())])
    }
}

impl Drop for LoopbackDisk {
    fn drop(&mut self) {
        // Fall back to a lazy unmount, so that a failing test leaves no mount behind.
        if self.is_mounted && self.unmount().is_err() {
            let _ = run("umount", &["--lazy", &path_string(&self.path())]);
        }
    }
}

fn path_string(path: &Path) -> String {
    path.display().to_string()
}

fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    let output = Command::new(program).args(arguments).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }
}
