//! The calls that only Linux has, each with a portable way beside it.
//!
//! The modules `linux` and `portable` have the same functions, and `build.rs` chooses one of them. macOS uses the portable
//! ways. They may be slower or know less, but they keep data as safe. No other crate of the program makes a call that
//! only Linux has: `.ci/linux-calls` checks that. `docs/internals/platforms.md` lists the differences.
//!
//! Flushing needs no function here: on macOS, `File::sync_data` and `File::sync_all` are `F_FULLFSYNC`.

#[cfg(not(portable))]
mod linux;
// The tests compile both ways on Linux.
#[cfg(any(portable, test))]
#[cfg_attr(not(portable), allow(dead_code, unreachable_pub))]
mod portable;
#[cfg(test)]
mod tests;

#[cfg(not(portable))]
pub use linux::{files, machine, process, sockets};
#[cfg(portable)]
pub use portable::{files, machine, process, sockets};

/// Whether this build uses the portable ways.
pub const IS_PORTABLE: bool = cfg!(portable);

/// What this process uses. A field is `None` if the system does not tell it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessStats {
    /// Memory in RAM.
    pub resident_bytes: Option<i64>,
    /// Address space, including mapped files.
    pub virtual_bytes: Option<i64>,
    /// Number of open file descriptors.
    pub open_files: Option<i64>,
    /// Number of threads.
    pub threads: Option<i64>,
    /// Start time, in seconds since 1970.
    pub started_seconds: Option<i64>,
    /// Processor time, in the program and in the kernel.
    pub cpu_seconds: Option<f64>,
}
