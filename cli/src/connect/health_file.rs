//! The file from which `flowstone broker --check-health` learns the admin address of a running `flowstone dev`.
//!
//! The container image has one health check for both commands, but `dev` takes its ports from flags and not from the
//! configuration. The image names the file in a variable. Without that variable, no file is written or read.

use crate::output::stdio::say;
use std::path::PathBuf;

const VARIABLE: &str = "FLOWSTONE_DEV_HEALTH_FILE";

/// The file of a running `flowstone dev`. Dropping this value removes the file.
#[derive(Debug)]
pub(crate) struct HealthFile(PathBuf);

impl HealthFile {
    /// Writes `admin`, the `HOST:PORT` of an admin listener. A failure is only printed, because the broker works without
    /// the file.
    pub(crate) fn write(admin: &str) -> Option<Self> {
        let path = path()?;
        if let Err(error) = std::fs::write(&path, admin) {
            say(format_args!("cannot write {} for the health check: {error}; change {VARIABLE}", path.display()));
            return None;
        }
        Some(Self(path))
    }

    /// Returns the address in the file; `None` if no `flowstone dev` has written one.
    pub(crate) fn read() -> Option<String> {
        std::fs::read_to_string(path()?).ok()
    }
}

impl Drop for HealthFile {
    fn drop(&mut self) {
        // The process is ending, and can do nothing about a failure.
        let _ = std::fs::remove_file(&self.0);
    }
}

fn path() -> Option<PathBuf> {
    std::env::var_os(VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from)
}
