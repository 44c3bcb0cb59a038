//! Reads the kernel's counters for the node processes (see proc(5)), and parses the nodes' metrics.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::Result;

/// `USER_HZ`, which is 100 on Linux.
const TICKS_PER_SECOND: f64 = 100.0;
const SECTOR_BYTES: f64 = 512.0;

/// The combined counters of all nodes. They describe one moment, or an interval if they were
/// returned by [`Counters::since`].
#[derive(Debug, Default, Clone, PartialEq)]
pub(super) struct Counters {
    /// User and system time, including that of threads that have exited.
    pub(super) cpu_seconds: f64,
    /// The bytes that any process has written to the block device that holds the nodes' data.
    /// `None` if the data is not on a block device.
    pub(super) device_bytes: Option<f64>,
    /// The largest `VmRSS` of one node.
    pub(super) resident_bytes: f64,
    /// The largest `VmHWM` of one node.
    pub(super) peak_resident_bytes: f64,
    /// The live threads, by id.
    pub(super) threads: BTreeMap<String, Thread>,
    /// The concatenated metrics of the nodes.
    pub(super) metrics: String,
    /// The concatenated metrics of the nodes at the start of the interval.
    pub(super) metrics_before: String,
}

#[derive(Debug, Default, Clone, PartialEq)]
pub(super) struct Thread {
    /// The thread's name without its trailing number, so that all threads of a pool have the same
    /// name.
    pub(super) name: String,
    pub(super) cpu_seconds: f64,
    /// Voluntary and involuntary context switches.
    pub(super) switches: f64,
}

impl Counters {
    /// Reads the counters of the processes `pids`, whose data is in `dir`.
    pub(super) fn read(pids: impl Iterator<Item = u32>, dir: &Path) -> Result<Counters> {
        let mut total = Counters { device_bytes: device_bytes(dir), ..Counters::default() };
        for pid in pids {
            let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}"));
            let stat = read("stat")?;
            let status = read("status")?;
            let incomplete = || format!("/proc/{pid} is incomplete; the node may have exited");
            total.cpu_seconds += parse_thread(&stat, &status).ok_or_else(incomplete)?.cpu_seconds;
            let bytes = |name| field(&status, name).map(|kib| kib * 1024.0).ok_or_else(incomplete);
            total.resident_bytes = total.resident_bytes.max(bytes("VmRSS")?);
            total.peak_resident_bytes = total.peak_resident_bytes.max(bytes("VmHWM")?);
            for task in fs::read_dir(format!("/proc/{pid}/task"))? {
                let id = task?.file_name().to_string_lossy().into_owned();
                // The thread may have exited since the directory was read.
                let [stat, status] = ["stat", "status"]
                    .map(|file| read(&format!("task/{id}/{file}")).unwrap_or_default());
                total.threads.extend(parse_thread(&stat, &status).map(|thread| (id, thread)));
            }
        }
        Ok(total)
    }

    /// Returns how much each counter has increased since `before`. The memory fields keep their
    /// current values instead.
    pub(super) fn since(&self, before: &Counters) -> Counters {
        let mut used = self.clone();
        used.cpu_seconds -= before.cpu_seconds;
        used.device_bytes = self.device_bytes.zip(before.device_bytes).map(|(a, b)| a - b);
        used.metrics_before.clone_from(&before.metrics);
        for (id, earlier) in &before.threads {
            if let Some(thread) = used.threads.get_mut(id) {
                thread.cpu_seconds -= earlier.cpu_seconds;
                thread.switches -= earlier.switches;
            }
        }
        used
    }

    /// Returns how much the sum of a metric's series has grown in the interval, or `None` if the
    /// metric has no series.
    pub(super) fn increase(&self, name: &str) -> Option<f64> {
        Some(metric(&self.metrics, name)? - metric(&self.metrics_before, name).unwrap_or(0.0))
    }

    /// Returns the mean of a histogram's observations in the interval, or `None` without any.
    pub(super) fn mean(&self, histogram: &str) -> Option<f64> {
        let increase = |suffix: &str| self.increase(&format!("{histogram}_{suffix}"));
        Some(increase("sum")? / increase("count").filter(|count| *count > 0.0)?)
    }
}

/// Sums all series of a metric in the Prometheus text format. Returns `None` if there is none.
pub(super) fn metric(text: &str, name: &str) -> Option<f64> {
    let values = text.lines().filter_map(|line| {
        let rest = line.strip_prefix(name).filter(|rest| rest.starts_with([' ', '{']))?;
        rest.rsplit(' ').next()?.parse::<f64>().ok()
    });
    values.reduce(|sum, value| sum + value)
}

fn parse_thread(stat: &str, status: &str) -> Option<Thread> {
    // The name is in parentheses and may itself contain spaces and parentheses.
    let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
    // `utime` and `stime` are fields 14 and 15, and the name is field 2.
    let mut times = fields.split_whitespace().skip(11).map(str::parse::<f64>);
    let ticks = times.next()?.ok()? + times.next()?.ok()?;
    Some(Thread {
        name: name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-').to_owned(),
        cpu_seconds: ticks / TICKS_PER_SECOND,
        switches: field(status, "voluntary_ctxt_switches")?
            + field(status, "nonvoluntary_ctxt_switches")?,
    })
}

/// Returns the number in the line `name: number`.
pub(super) fn field(text: &str, name: &str) -> Option<f64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.split_whitespace().next()?.parse().ok()
}

fn device_bytes(dir: &Path) -> Option<f64> {
    parse_diskstats(&fs::read_to_string("/proc/diskstats").ok()?, fs::metadata(dir).ok()?.dev())
}

/// Returns the bytes written to `device`, which is encoded as by makedev(3).
fn parse_diskstats(text: &str, device: u64) -> Option<f64> {
    let major = (device >> 8) & 0xfff;
    let minor = (device & 0xff) | ((device >> 12) & 0xf_ff00);
    text.lines().find_map(|line| {
        let number = |index: usize| line.split_whitespace().nth(index)?.parse::<u64>().ok();
        let sectors = number(9).filter(|_| (number(0), number(1)) == (Some(major), Some(minor)))?;
        Some(sectors as f64 * SECTOR_BYTES)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_is_parsed_whatever_its_name_contains() {
        let stat = "7 (a (b) c-12) S 1 7 7 0 -1 4194304 90 0 0 0 150 50 9 9 20 0 1 0";
        let status = "voluntary_ctxt_switches:\t30\nnonvoluntary_ctxt_switches:\t4\n";
        let expected = Thread { name: "a (b) c".to_owned(), cpu_seconds: 2.0, switches: 34.0 };
        assert_eq!(parse_thread(stat, status), Some(expected));
        assert_eq!(parse_thread("", ""), None);
    }

    #[test]
    fn field_matches_whole_names_and_ignores_units() {
        let text = "cancelled_write_bytes: 1\nwrite_bytes: 4096\nVmRSS:\t  12 kB\n";
        assert_eq!((field(text, "write_bytes"), field(text, "VmRSS")), (Some(4096.0), Some(12.0)));
        assert_eq!(field(text, "write"), None);
    }

    #[test]
    fn diskstats_give_the_sectors_written_to_one_device() {
        let text = " 254 0 vda 1 2 3 4 5 6 7 8\n 254 257 vdb1 1 2 3 4 5 6 10 8\n";
        assert_eq!(parse_diskstats(text, 0xfe00), Some(7.0 * 512.0));
        assert_eq!(parse_diskstats(text, 0x10_fe01), Some(10.0 * 512.0));
        assert_eq!(parse_diskstats(text, 0x2a), None);
    }

    #[test]
    fn interval_covers_new_threads_and_only_new_observations() {
        let at = |threads: &[(&str, f64)], metrics: &str| {
            let thread = |(id, switches): &(&str, f64)| {
                ((*id).to_owned(), Thread { switches: *switches, ..Thread::default() })
            };
            let threads = threads.iter().map(thread).collect();
            let metrics = metrics.to_owned();
            Counters { threads, metrics, ..Counters::default() }
        };
        let before = at(&[("1", 10.0), ("2", 99.0)], "h_sum 1\nh_count 1\n");
        let metrics = "h_sum 3\nh_count 2\nh_sum{a=\"b c\"} 4\nh_count 2\nh_counts 9\n";
        let after = at(&[("1", 15.0), ("3", 2.0)], metrics);
        let used = after.since(&before);
        assert_eq!(used.threads.values().map(|it| it.switches).collect::<Vec<_>>(), [5.0, 2.0]);
        assert_eq!((used.mean("h"), used.mean("g")), (Some(2.0), None));
        assert_eq!(after.since(&after).mean("h"), None);
    }
}
