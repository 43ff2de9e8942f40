//! This process and its threads.

use std::io;
use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::Signal;

use crate::ProcessStats;

/// Returns what this process uses.
pub fn stats() -> ProcessStats {
    let ticks = rustix::param::clock_ticks_per_second() as f64;
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let (statm, stat) = (read("/proc/self/statm"), read("/proc/self/stat"));
    let bytes = |at: usize| Some(statm.split(' ').nth(at)?.parse::<i64>().ok()? * rustix::param::page_size() as i64);
    // The second field, the process name, may contain spaces. The third field comes after its closing bracket.
    let fields: Vec<&str> = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<i64>().ok();
    let (user, system, threads, started) = (field(14), field(15), field(20), field(22));
    let booted = read("/proc/stat").lines().find_map(|line| line.strip_prefix("btime ")?.parse::<i64>().ok());
    ProcessStats {
        resident_bytes: bytes(1),
        virtual_bytes: bytes(0),
        open_files: std::fs::read_dir("/proc/self/fd").ok().map(|entries| entries.count() as i64),
        threads,
        started_seconds: booted.zip(started).map(|(booted, started)| booted + (started as f64 / ticks) as i64),
        cpu_seconds: user.zip(system).map(|(user, system)| (user + system) as f64 / ticks),
    }
}

/// Does nothing: a command can do with the 1 024 open files that Linux allows by default.
pub fn allow_usual_open_files() {}

/// Adds `niceness` to the nice value of the calling thread, unless the system forbids that.
pub fn lower_thread_priority(niceness: i32) {
    let _ = rustix::process::nice(niceness);
}

/// Has this process killed when its present parent ends.
pub fn end_with_parent() -> io::Result<()> {
    Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Returns whether this process ignores SIGHUP, as it does under `nohup`.
pub fn ignores_hangup() -> bool {
    std::fs::read_to_string("/proc/self/status").is_ok_and(|status| lists_hangup_as_ignored(&status))
}

/// Returns whether the program that reads `output` has closed it.
pub fn is_closed(output: impl AsFd) -> bool {
    // Request no events, because `poll` always reports an error or a hang-up.
    poll(&mut [PollFd::new(&output, PollFlags::empty())], Some(&Timespec::default())) == Ok(1)
}

/// Blocks until the program that reads `output` has closed it. Never returns for a file.
pub fn wait_until_closed(output: impl AsFd) {
    while let Err(Errno::INTR) = poll(&mut [PollFd::new(&output, PollFlags::empty())], None) {}
}

/// `status` is the text of `/proc/self/status`. SIGHUP is the lowest bit of `SigIgn`.
fn lists_hangup_as_ignored(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_sighup_is_found_in_process_status() {
        for (mask, ignored) in [("0000000000000001", true), ("0000000000001001", true), ("0000000000001000", false)] {
            let status = format!("Name:\tflowstone\nSigBlk:\t0000000000000001\nSigIgn:\t{mask}\nSigCgt:\t0\n");
            assert_eq!(lists_hangup_as_ignored(&status), ignored, "{mask}");
        }
        assert!(!lists_hangup_as_ignored("Name:\tflowstone\n"));
    }
}
