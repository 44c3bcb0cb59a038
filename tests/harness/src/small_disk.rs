//! A small ext4 file system on a loop device, for disk-full tests. Requires root, loop devices and
//! `mkfs.ext4`.

use std::ffi::OsStr;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::skip::report_skipped;

/// The size of the disk image: large enough for a lightly used node, and small enough to fill
/// quickly. About 230 MiB are usable, of which a node reserves half.
const IMAGE_BYTES: u64 = 256 << 20;

/// A mounted loop-device file system, unmounted on drop.
pub struct SmallDisk {
    mount_point: PathBuf,
}

impl SmallDisk {
    /// Mounts an empty file system at `mount_point`, with its image file next to it. If that is
    /// impossible, reports the test as skipped and returns `None`.
    #[must_use]
    pub fn mount(mount_point: &Path) -> Option<Self> {
        let disk = Self::try_mount(mount_point);
        disk.inspect_err(|reason| report_skipped(&format!("no loop-mounted file system: {reason}")))
            .ok()
    }

    fn try_mount(mount_point: &Path) -> Result<Self, String> {
        let image = mount_point.with_extension("image");
        let describe = |error: std::io::Error| error.to_string();
        File::create(&image).and_then(|file| file.set_len(IMAGE_BYTES)).map_err(describe)?;
        std::fs::create_dir_all(mount_point).map_err(describe)?;
        let mkfs_options = ["-q", "-F", "-m", "0"].map(OsStr::new);
        run("mkfs.ext4", &[&mkfs_options[..], &[image.as_os_str()]].concat())?;
        let mount_options = ["-o", "loop"].map(OsStr::new);
        run(
            "mount",
            &[&mount_options[..], &[image.as_os_str(), mount_point.as_os_str()]].concat(),
        )?;
        // Remove the `lost+found` directory that mkfs creates, because a node's data directory must
        // not contain it.
        std::fs::remove_dir(mount_point.join("lost+found")).map_err(describe)?;
        Ok(Self { mount_point: mount_point.to_owned() })
    }

    fn filler_path(&self) -> PathBuf {
        self.mount_point.join("somebody-elses-file")
    }

    /// Fills the disk with an unrelated file, leaving `mib` MiB free.
    ///
    /// # Panics
    /// If the space cannot be allocated and `mib` is not 0.
    pub fn fill_but(&self, mib: u64) {
        let filler = self.filler_path();
        let offset = filler.metadata().map_or(0, |file| file.len()).to_string();
        let length = (free_kib(&self.mount_point) << 10).saturating_sub(mib << 20).to_string();
        let range_options = ["-o", &offset, "-l", &length].map(OsStr::new);
        let result = run("fallocate", &[&range_options[..], &[filler.as_os_str()]].concat());
        // Nodes may have used some of the free space since it was measured, so the allocation can
        // fail. That is fine if the disk is meant to be completely full.
        assert!(result.is_ok() || mib == 0, "{result:?}");
    }

    /// Frees the space again by deleting the filler file.
    ///
    /// # Panics
    /// If the disk was not filled.
    pub fn free(&self) {
        std::fs::remove_file(self.filler_path()).expect("the filler file exists");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, so that a node that is still stopping does not block the removal of the
        // test directory.
        let _ = run("umount", &["-l".as_ref(), self.mount_point.as_os_str()]);
    }
}

fn run(program: &str, arguments: &[&OsStr]) -> Result<(), String> {
    let output = Command::new(program).args(arguments).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{program}: {}", stderr.trim())) }
}

/// Returns the free space in KiB, as reported by `df`.
fn free_kib(at: &Path) -> u64 {
    let output = Command::new("df").args(["--output=avail", "-k"]).arg(at).output();
    let output = String::from_utf8(output.expect("df runs").stdout).expect("df prints UTF-8");
    let last_line = output.lines().last().expect("df prints a line");
    last_line.trim().parse().expect("df prints a number")
}
