//! Removes the resources of a run that crashed before it could clean up. Touches only resources
//! named after the run id.

use std::fs;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use super::cgroups::CgroupController;
use super::plan::RESOURCE_PREFIX;
use super::shell;
use super::time::poll_until;
use crate::net::{Namespace, Network};

/// The file in a run directory that holds the owning process's pid and start time.
const OWNER_FILE: &str = "owner";
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Marks this process as the owner of `run_dir`.
pub(crate) fn write_owner_file(run_dir: &Path) -> std::io::Result<()> {
    let pid = std::process::id();
    fs::write(run_dir.join(OWNER_FILE), format!("{pid} {}\n", start_time(pid).unwrap_or(0)))
}

/// Returns a process's start time in clock ticks since boot. The start time distinguishes a process
/// from a later one that reuses its pid.
fn start_time(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}

fn owner_is_alive(run_dir: &Path) -> bool {
    let text = fs::read_to_string(run_dir.join(OWNER_FILE)).unwrap_or_default();
    let mut words = text.split_whitespace().map(|word| word.parse::<u64>().ok());
    let (Some(Some(pid)), Some(start)) = (words.next(), words.next()) else { return false };
    u32::try_from(pid).ok().and_then(start_time) == start && start.is_some()
}

/// Cleans up every run in `parent_dir` whose owner has exited. Returns their run ids.
pub fn clean_up_orphaned_runs(parent_dir: &Path) -> Vec<String> {
    let mut cleaned = Vec::new();
    for entry in fs::read_dir(parent_dir).into_iter().flatten().flatten() {
        let Ok(name) = entry.file_name().into_string() else { continue };
        let Some(run_id) = name.strip_prefix(&format!("{RESOURCE_PREFIX}-")) else { continue };
        let run_dir = entry.path();
        if run_dir.join(OWNER_FILE).is_file() && !owner_is_alive(&run_dir) {
            clean_up_run(parent_dir, run_id);
            let _ = fs::remove_file(run_dir.join(OWNER_FILE));
            cleaned.push(run_id.to_owned());
        }
    }
    cleaned
}

/// Removes a run's processes, namespaces, mounts, loop devices, cgroups and disk images. Logs are
/// retained.
pub fn clean_up_run(parent_dir: &Path, run_id: &str) {
    let run_dir = parent_dir.join(format!("{RESOURCE_PREFIX}-{run_id}"));
    let path_prefix = format!("{}/", run_dir.display());
    kill_processes(&path_prefix);
    for namespace in Namespace::list(&Network::prefix(run_id)) {
        let _ = namespace.remove();
    }
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    for mount in mount_points_under(&mounts, &path_prefix) {
        let _ = shell::run("fsfreeze", &["-u", mount]);
        let _ = shell::run("umount", &[mount]);
    }
    let loops = shell::run_line("losetup -l -n -O NAME,BACK-FILE").unwrap_or_default();
    for device in loop_devices_under(&loops, &path_prefix) {
        let _ = shell::run("losetup", &["-d", device]);
    }
    for parent_dir in CgroupController::ALL.into_iter().filter_map(CgroupController::current_dir) {
        for group in fs::read_dir(parent_dir).into_iter().flatten().flatten() {
            let name = group.file_name().into_string().unwrap_or_default();
            if name.starts_with(&Network::prefix(run_id)) {
                let _ = fs::write(group.path().join("freezer.state"), "THAWED");
                let _ = fs::remove_dir(group.path());
            }
        }
    }
    for entry in fs::read_dir(&run_dir).into_iter().flatten().flatten() {
        if entry.path().extension().is_some_and(|kind| kind == "img") {
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Kills every node whose config file is under `path_prefix`, and waits for it to exit.
fn kill_processes(path_prefix: &str) {
    let mut killed = Vec::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else {
            continue;
        };
        let cmdline = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        if !is_node_of_run(&cmdline, path_prefix) {
            continue;
        }
        if let Some(pid) = Pid::from_raw(pid)
            && kill_process(pid, Signal::KILL).is_ok()
        {
            killed.push(pid);
        }
    }
    poll_until(KILL_TIMEOUT, POLL_INTERVAL, || {
        killed.iter().all(|pid| test_kill_process(*pid).is_err()).then_some(())
    });
}

/// Returns whether a command line has the form `… start … --config <path_prefix>…`.
fn is_node_of_run(cmdline: &[u8], path_prefix: &str) -> bool {
    let args: Vec<&[u8]> = cmdline.split(|byte| *byte == 0).collect();
    let config = args.windows(2).find(|pair| pair[0] == b"--config").map(|pair| pair[1]);
    args.contains(&b"start".as_slice())
        && config.is_some_and(|path| path.starts_with(path_prefix.as_bytes()))
}

/// Returns the mount points under `path_prefix`, most recent first.
fn mount_points_under<'a>(mounts: &'a str, path_prefix: &str) -> Vec<&'a str> {
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    let mut points: Vec<&str> = points.filter(|point| point.starts_with(path_prefix)).collect();
    points.reverse();
    points
}

/// Returns the loop devices whose backing file is under `path_prefix`.
fn loop_devices_under<'a>(loops: &'a str, path_prefix: &str) -> Vec<&'a str> {
    let pairs = loops.lines().filter_map(|line| line.trim().split_once(char::is_whitespace));
    pairs
        .filter(|(_, file)| file.trim().starts_with(path_prefix))
        .map(|(device, _)| device)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_only_mounts_and_loop_devices_of_the_run() {
        let mounts = "proc /proc proc rw 0 0\n/dev/loop0 /tmp/sj-r1/n1 ext4 rw 0 0\n\
                      /dev/loop1 /tmp/sj-r12/n1 ext4 rw 0 0\n/dev/loop2 /tmp/sj-r1/n2 ext4 rw 0 0\n";
        assert_eq!(mount_points_under(mounts, "/tmp/sj-r1/"), ["/tmp/sj-r1/n2", "/tmp/sj-r1/n1"]);
        let loops = "/dev/loop0 /tmp/sj-r1/n1.img\n/dev/loop1 /tmp/sj-r12/n1.img\n/dev/loop7\n";
        assert_eq!(loop_devices_under(loops, "/tmp/sj-r1/"), ["/dev/loop0"]);
    }

    #[test]
    fn matches_only_node_processes_of_the_run() {
        let line = |words: &[&str]| words.join("\0").into_bytes();
        let run_dir = "/tmp/sj-r1/";
        assert!(is_node_of_run(
            &line(&["synod", "start", "--config", "/tmp/sj-r1/n1.toml"]),
            run_dir
        ));
        for other in [
            line(&["synod", "start", "--config", "/tmp/sj-r12/n1.toml"]),
            line(&["less", "/tmp/sj-r1/n1.log"]),
            line(&["synod", "demo", "--data", "/tmp/sj-r1/"]),
            Vec::new(),
        ] {
            assert!(!is_node_of_run(&other, run_dir));
        }
    }

    #[test]
    fn run_with_live_owner_is_not_cleaned_up() {
        let dir = tempfile::tempdir().expect("the directory should be created");
        let live = dir.path().join("sj-mine");
        let dead = dir.path().join("sj-dead");
        for run_dir in [&live, &dead] {
            fs::create_dir(run_dir).expect("the directory should be created");
        }
        write_owner_file(&live).expect("the file should be written");
        fs::write(dead.join(OWNER_FILE), "4194000 7\n").expect("the file should be written");
        assert!(owner_is_alive(&live) && !owner_is_alive(&dead));
        assert_eq!(clean_up_orphaned_runs(dir.path()), ["dead"]);
    }
}
