//! A node's control groups (cgroup v1): CPU, memory, block I/O and the freezer.
//!
//! Each is created under the harness's own cgroup and removed with the node.

use std::fs;
use std::path::{Path, PathBuf};

use super::error::{ErrorContext as _, HarnessError};

const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// The CFS scheduling period.
const CPU_PERIOD_US: u64 = 100_000;

/// A cgroup v1 controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CgroupController {
    /// Limits CPU time.
    Cpu,
    /// Limits memory.
    Memory,
    /// Limits disk bandwidth.
    BlockIo,
    /// Suspends processes.
    Freezer,
}

impl CgroupController {
    /// All controllers that the harness uses.
    pub const ALL: [Self; 4] = [Self::Cpu, Self::Memory, Self::BlockIo, Self::Freezer];

    fn name(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::BlockIo => "blkio",
            Self::Freezer => "freezer",
        }
    }

    /// Returns the directory of this process's cgroup, or `None` if the hierarchy is not mounted.
    #[must_use]
    pub fn current_dir(self) -> Option<PathBuf> {
        let text = fs::read_to_string("/proc/self/cgroup").ok()?;
        let path = parse_cgroup_path(&text, self.name())?;
        let dir = Path::new(CGROUP_ROOT).join(self.name()).join(path.trim_start_matches('/'));
        dir.join("cgroup.procs").exists().then_some(dir)
    }
}

/// Finds a controller's path in the contents of `/proc/<pid>/cgroup`.
fn parse_cgroup_path<'a>(text: &'a str, controller: &str) -> Option<&'a str> {
    text.lines().find_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let controllers = parts.next()?;
        controllers.split(',').any(|name| name == controller).then(|| parts.next())?
    })
}

/// The cgroups of one node.
#[derive(Debug)]
pub struct NodeCgroups {
    dirs: Vec<(CgroupController, PathBuf)>,
}

impl NodeCgroups {
    /// Creates a cgroup called `name` under each controller that is available.
    #[must_use]
    pub fn create(name: &str) -> Self {
        let make = |controller: CgroupController| {
            let dir = controller.current_dir()?.join(name);
            (dir.is_dir() || fs::create_dir(&dir).is_ok()).then_some((controller, dir))
        };
        Self { dirs: CgroupController::ALL.into_iter().filter_map(make).collect() }
    }

    fn dir(&self, controller: CgroupController) -> Result<&Path, HarnessError> {
        let found = self.dirs.iter().find(|(known, _)| *known == controller);
        found.map(|(_, dir)| dir.as_path()).ok_or_else(|| {
            let name = controller.name();
            HarnessError::new(format!(
                "the cgroup v1 {name} controller is not available on this machine"
            ))
        })
    }

    fn write(
        &self,
        controller: CgroupController,
        file: &str,
        value: &str,
    ) -> Result<(), HarnessError> {
        let path = self.dir(controller)?.join(file);
        fs::write(&path, value).context(format_args!("writing {value} to {}", path.display()))
    }

    fn read(&self, controller: CgroupController, file: &str) -> Result<String, HarnessError> {
        let path = self.dir(controller)?.join(file);
        fs::read_to_string(&path).context(path.display())
    }

    /// Moves a process and all its threads into the cgroups.
    ///
    /// # Errors
    /// If the process has exited.
    pub fn add_process(&self, pid: u32) -> Result<(), HarnessError> {
        for (controller, _) in &self.dirs {
            self.write(*controller, "cgroup.procs", &pid.to_string())?;
        }
        Ok(())
    }

    /// Limits the node to `percent` of one core. `None` removes the limit.
    ///
    /// # Errors
    /// If the controller is not available.
    pub fn limit_cpu(&self, percent: Option<u64>) -> Result<(), HarnessError> {
        self.write(CgroupController::Cpu, "cpu.cfs_period_us", &CPU_PERIOD_US.to_string())?;
        let quota =
            percent.map_or("-1".to_owned(), |percent| (CPU_PERIOD_US * percent / 100).to_string());
        self.write(CgroupController::Cpu, "cpu.cfs_quota_us", &quota)
    }

    /// Returns the number of scheduling periods in which the node was throttled.
    ///
    /// # Errors
    /// If the controller is not available.
    pub fn cpu_throttled_periods(&self) -> Result<u64, HarnessError> {
        let text = self.read(CgroupController::Cpu, "cpu.stat")?;
        let line = text.lines().find_map(|line| line.strip_prefix("nr_throttled "));
        line.and_then(|n| n.trim().parse().ok())
            .ok_or_else(|| HarnessError::new("cpu.stat has no nr_throttled"))
    }

    /// Limits the node's memory to `bytes`. `None` removes the limit.
    ///
    /// # Errors
    /// If the controller is not available, or the kernel cannot reclaim enough memory.
    pub fn limit_memory(&self, bytes: Option<u64>) -> Result<(), HarnessError> {
        let limit = bytes.map_or("-1".to_owned(), |bytes| bytes.to_string());
        self.write(CgroupController::Memory, "memory.limit_in_bytes", &limit)
    }

    /// Returns the memory in use in bytes, and the number of times the limit was hit.
    ///
    /// # Errors
    /// If the controller is not available.
    pub fn memory_stats(&self) -> Result<(u64, u64), HarnessError> {
        let number = |file: &str| {
            let text = self.read(CgroupController::Memory, file)?;
            text.trim().parse::<u64>().context(file)
        };
        Ok((number("memory.usage_in_bytes")?, number("memory.failcnt")?))
    }

    /// Limits the read and write bandwidth of `device` (`major:minor`). `None` removes the limit.
    ///
    /// # Errors
    /// If the controller is not available.
    pub fn limit_disk(
        &self,
        device: &str,
        bytes_per_second: Option<u64>,
    ) -> Result<(), HarnessError> {
        let limit = format!("{device} {}", bytes_per_second.unwrap_or(0));
        self.write(CgroupController::BlockIo, "blkio.throttle.write_bps_device", &limit)?;
        self.write(CgroupController::BlockIo, "blkio.throttle.read_bps_device", &limit)
    }

    /// Freezes or thaws all threads at once.
    ///
    /// # Errors
    /// If the controller is not available.
    pub fn freeze(&self, frozen: bool) -> Result<(), HarnessError> {
        let state = if frozen { "FROZEN" } else { "THAWED" };
        self.write(CgroupController::Freezer, "freezer.state", state)
    }

    /// Returns whether the cgroup is frozen.
    ///
    /// # Errors
    /// If the controller is not available.
    pub fn is_frozen(&self) -> Result<bool, HarnessError> {
        Ok(self.read(CgroupController::Freezer, "freezer.state")?.trim() == "FROZEN")
    }

    /// Removes all limits and thaws the cgroup. Ignores controllers that are not available.
    pub fn remove_limits(&self, device: Option<&str>) {
        let _ = self.freeze(false);
        let _ = self.limit_cpu(None);
        let _ = self.limit_memory(None);
        if let Some(device) = device {
            let _ = self.limit_disk(device, None);
        }
    }

    /// Describes a CPU limit, disk limit or freeze that is still in effect, if any.
    #[must_use]
    pub fn unhealed_fault(&self) -> Option<String> {
        let file_equals = |controller, file: &str, expected: &str| {
            self.read(controller, file).map_or(true, |text| text.trim() == expected)
        };
        if !file_equals(CgroupController::Cpu, "cpu.cfs_quota_us", "-1") {
            return Some("CPU time is limited".to_owned());
        }
        if !file_equals(CgroupController::BlockIo, "blkio.throttle.write_bps_device", "") {
            return Some("disk bandwidth is limited".to_owned());
        }
        (!file_equals(CgroupController::Freezer, "freezer.state", "THAWED"))
            .then(|| "frozen".to_owned())
    }

    /// Removes the cgroups. Their processes must have exited.
    pub fn remove(&self) {
        for (_, dir) in &self.dirs {
            // This fails if a process is still exiting. A later cleanup of this run id then removes
            // the cgroup.
            let _ = fs::remove_dir(dir);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_path_of_single_and_combined_controllers() {
        let text = "9:name=systemd:/\n5:cpu,cpuacct:/a/b\n4:memory:/x:y\n0::/\n";
        assert_eq!(parse_cgroup_path(text, "cpu"), Some("/a/b"));
        assert_eq!(parse_cgroup_path(text, "memory"), Some("/x:y"));
        assert_eq!(parse_cgroup_path(text, "blkio"), None);
    }
}
