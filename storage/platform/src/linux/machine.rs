//! The machine, and how much of it this process may use.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Resource, getrlimit};

use super::control_groups::{group_folders, quota};

/// Files of a control group that limit its memory, in versions 2 and 1. Without a limit, they have `max` or a huge
/// number.
const MEMORY_LIMITS: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];

/// Returns a text that changes with every start of the machine; `None` if the system does not tell it.
pub fn boot_id() -> Option<String> {
    Some(std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
}

/// Returns the whole seconds since the machine was started, including those in which it slept.
pub fn boot_clock() -> Duration {
    Duration::from_secs(rustix::system::sysinfo().uptime.try_into().unwrap_or(0))
}

/// Returns a folder in memory in which all users may create files.
pub fn shared_folder() -> PathBuf {
    PathBuf::from("/dev/shm")
}

/// Returns the machine's memory, or a lower limit of this process's control group or of a group above it. Returns `None`
/// if the system does not tell its memory.
pub fn memory_bytes() -> Option<u64> {
    memory_in(|path| std::fs::read_to_string(path).ok())
}

/// Returns the processor time that this process's control groups allow; `None` if there is no quota.
pub fn cpu_quota_cores() -> Option<f64> {
    quota(|path| std::fs::read_to_string(path).ok())
}

/// Returns how far this process can raise its limit on open files.
pub fn open_files_max() -> u64 {
    getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX)
}

/// Returns the lowest of the machine's memory and the limits of the control groups. The closure `read` returns
/// the text of a file.
fn memory_in(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let info = read(Path::new("/proc/meminfo"))?;
    let total_kib = info.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"))?;
    let total_bytes = total_kib.trim().parse::<u64>().ok()?.saturating_mul(1024);
    let folders = group_folders("memory", &read);
    let files = folders.iter().flat_map(|folder| MEMORY_LIMITS.map(|name| folder.join(name)));
    // A file that is missing, or that has `max`, sets no limit.
    let limits = files.filter_map(|file| read(&file)?.trim().parse::<u64>().ok());
    Some(limits.fold(total_bytes, u64::min))
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "29 1 0:26 / /cg rw - cgroup2 cgroup2 rw\n";
    const V1: &str = "30 1 0:27 / /cpu rw - cgroup cgroup rw,cpu\n31 1 0:28 / /cg rw - cgroup cgroup rw,memory\n";

    fn memory_of(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let info = ("/proc/meminfo", "MemTotal:           8 kB\nMemFree:            1 kB\n");
        let all = [&[info, ("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)], files].concat();
        memory_in(|path| all.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned()))
    }

    #[test]
    fn memory_is_the_lowest_of_the_machine_and_the_groups_above_the_process() {
        assert_eq!(memory_of("", "", &[]), Some(8192));
        let files = [("/cg/pod/box/memory.max", "max\n"), ("/cg/pod/memory.max", "500\n"), ("/cg/x/memory.max", "1\n")];
        assert_eq!(memory_of("0::/pod/box\n", V2, &files), Some(500));
        assert_eq!(memory_of("0::/\n", V2, &[("/cg/memory.max", "500\n"), ("/cg/memory.high", "400\n")]), Some(400));
        let in_v1 = |limit| memory_of("2:cpu:/x\n1:memory:/a\n", V1, &[("/cg/a/memory.limit_in_bytes", limit)]);
        assert_eq!((in_v1("700\n"), in_v1("9223372036854771712\n")), (Some(700), Some(8192)));
        assert_eq!(memory_in(|_| None), None);
    }
}
