//! Reads the memory and the open files that this process may use. The limits on connections follow them.

use flowstone_broker_config::Machine;
use flowstone_platform::machine::{memory_bytes, open_files_max};
use rustix::process::{Resource, getrlimit};

/// Returns this process's resources, as if it had raised its limit on open files towards `open_files_wanted`.
pub fn read(open_files_wanted: u64) -> Machine {
    let soft = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    Machine::new(memory_bytes(), open_files_wanted.min(open_files_max()).max(soft))
}
