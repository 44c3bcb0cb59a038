//! Finds out how much memory this process may use. The default sizes of the caches are derived from
//! that.

use std::fs::read_to_string;
use std::path::Path;

/// The memory size to assume if the operating system does not report one.
const ASSUMED_BYTES: u64 = 2 << 30;

/// Returns the machine's memory or the lowest limit of the process's cgroups, in bytes.
pub fn limit_bytes() -> u64 {
    limit_from(|path| read_to_string(path).ok())
}

fn limit_from(read: impl Fn(&Path) -> Option<String>) -> u64 {
    let field = |file: &str, prefix: &str| {
        let text = read(Path::new(file))?;
        text.lines().find_map(|line| line.strip_prefix(prefix)).map(|rest| rest.trim().to_owned())
    };
    let machine = field("/proc/meminfo", "MemTotal:")
        .and_then(|total| total.strip_suffix(" kB")?.parse::<u64>().ok())
        .map(|kib| kib.saturating_mul(1024));
    let root = Path::new("/sys/fs/cgroup");
    let own = field("/proc/self/cgroup", "0::/").unwrap_or_default();
    let v2 = Path::new(&own).ancestors().map(|cgroup| root.join(cgroup).join("memory.max"));
    let files = v2.chain([root.join("memory/memory.limit_in_bytes")]);
    // A cgroup without a limit says `max`.
    let limits = files.filter_map(|file| read(&file)?.trim().parse::<u64>().ok());
    limits.chain(machine).min().unwrap_or(ASSUMED_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_of_machine_and_cgroup_limits_applies() {
        let files = [
            ("/proc/meminfo", "MemTotal:        8000 kB\nMemFree: 1 kB\n"),
            ("/proc/self/cgroup", "0::/system.slice/synod.service\n"),
            ("/sys/fs/cgroup/system.slice/synod.service/memory.max", "max\n"),
            ("/sys/fs/cgroup/system.slice/memory.max", "5000\n"),
            ("/sys/fs/cgroup/memory.max", "4000\n"),
        ];
        let with = |count: usize| {
            limit_from(|path| {
                let file = files[..count].iter().find(|(name, _)| path == Path::new(name));
                file.map(|(_, text)| (*text).to_owned())
            })
        };
        assert_eq!([0, 3, 4, 5].map(with), [ASSUMED_BYTES, 8000 * 1024, 5000, 4000]);
    }
}
