//! The machine, and how much of it this process may use.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use rustix::process::{Resource, getrlimit};

use super::c_library::{memory_pages, sysctl};

/// The limit on open files that the manual of macOS says to ask for.
const OPEN_MAX: u32 = 10_240;

/// Returns a text that changes with every start of the machine; `None` if the system does not tell it.
pub fn boot_id() -> Option<String> {
    Some(String::from_utf8(sysctl(c"kern.bootsessionuuid")?).ok()?.trim_end_matches('\0').to_owned())
}

/// Returns the time on the wall clock, which all processes share and which goes on while the machine sleeps.
pub fn boot_clock() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Returns the folder for temporary files, since there is none in memory.
pub fn shared_folder() -> PathBuf {
    std::env::temp_dir()
}

/// Returns the machine's memory; `None` if the system does not tell it.
pub fn memory_bytes() -> Option<u64> {
    memory_pages()?.checked_mul(rustix::param::page_size() as u64)
}

/// Returns `None`: there are no control groups.
pub fn cpu_quota_cores() -> Option<f64> {
    None
}

/// Returns how far this process can raise its limit on open files. macOS calls its hard limit unlimited, but has
/// another one.
pub fn open_files_max() -> u64 {
    let of_kernel = sysctl(c"kern.maxfilesperproc").and_then(|bytes| bytes.try_into().ok());
    let of_kernel = of_kernel.map_or(OPEN_MAX, u32::from_ne_bytes);
    getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX).min(of_kernel.into())
}
