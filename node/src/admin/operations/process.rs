//! Process metrics, read from `/proc` at each scrape. They are absent on systems without `/proc`.

use super::sampled::{Sample, sample};

/// Clock ticks per second in `/proc/self/stat` (`USER_HZ`), which is 100 on Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the process metrics that are available on this system.
pub(super) fn samples() -> Vec<Sample> {
    let stat = read("/proc/self/stat").unwrap_or_default();
    let status = read("/proc/self/status").unwrap_or_default();
    let limits = read("/proc/self/limits").unwrap_or_default();
    let boot = read("/proc/stat").as_deref().and_then(boot_seconds);
    let start_time = boot
        .zip(stat_field(&stat, START_TIME))
        .map(|(boot, ticks)| boot + ticks / TICKS_PER_SECOND);
    let values = [
        ("process_cpu_seconds_total", cpu_seconds(&stat)),
        ("process_resident_memory_bytes", resident_bytes(&status).map(|bytes| bytes as f64)),
        ("process_open_fds", open_files()),
        ("process_max_fds", files_max(&limits)),
        ("process_threads", stat_field(&stat, THREADS)),
        ("process_start_time_seconds", start_time),
    ];
    values.into_iter().filter_map(|(name, value)| Some(sample(name, value?))).collect()
}

/// Field indexes in `/proc/self/stat`, counted after the command name: the numbers in proc(5)
/// minus 3.
const USER_TIME: usize = 11;
const SYSTEM_TIME: usize = 12;
const THREADS: usize = 17;
const START_TIME: usize = 19;

fn read(path: &str) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// Parses a numeric field of `stat`. Skips the command name in parentheses, which may contain any
/// character.
fn stat_field(stat: &str, field: usize) -> Option<f64> {
    let (_, rest) = stat.rsplit_once(')')?;
    rest.split_whitespace().nth(field)?.parse().ok()
}

fn cpu_seconds(stat: &str) -> Option<f64> {
    Some((stat_field(stat, USER_TIME)? + stat_field(stat, SYSTEM_TIME)?) / TICKS_PER_SECOND)
}

fn resident_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kibibytes * 1024)
}

fn boot_seconds(stat: &str) -> Option<f64> {
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

fn open_files() -> Option<f64> {
    // Do not count the descriptor that reads this directory.
    Some(std::fs::read_dir("/proc/self/fd").ok()?.count().saturating_sub(1) as f64)
}

/// Returns the soft limit on open files, or `None` if it is `unlimited`.
fn files_max(limits: &str) -> Option<f64> {
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAT: &str = "42 (a) b (c) S 1 1 1 0 -1 4194560 1 0 0 0 250 50 0 0 20 0 7 0 900 1 1";

    #[test]
    fn stat_is_parsed_despite_parentheses_in_the_command_name() {
        assert_eq!(cpu_seconds(STAT), Some(3.0));
        assert_eq!(stat_field(STAT, THREADS), Some(7.0));
        assert_eq!(stat_field(STAT, START_TIME), Some(900.0));
    }

    #[test]
    fn resident_memory_is_in_bytes() {
        assert_eq!(resident_bytes("Name:\tx\nVmRSS:\t  2048 kB\n"), Some(2 << 20));
        assert_eq!(resident_bytes("Name:\tx\n"), None);
    }

    #[test]
    fn the_file_limit_is_the_soft_one() {
        let limits =
            "Max processes  1 2 processes\nMax open files            1024   524288  files\n";
        assert_eq!(files_max(limits), Some(1024.0));
        assert_eq!(files_max("Max open files  unlimited unlimited files\n"), None);
        assert_eq!(boot_seconds("cpu 1\nbtime 1700000000\n"), Some(1_700_000_000.0));
    }
}
