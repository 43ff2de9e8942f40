//! Calls cargo.

use std::ffi::OsString;
use std::process::{Command, Stdio};
use std::{env, io};

/// Selects the package that gives each library the features of the whole workspace. Nothing of it is built.
pub(crate) const SAME_FEATURES: &str = "--package=flowstone-test-features";

/// Returns the cargo that has started this program.
pub(crate) fn command() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo")));
    // Cargo has set these for this program. A build script that watches one of them would run again.
    for (name, _) in env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    command
}

/// Runs `command`, and returns what it prints.
pub(crate) fn output_of(command: &mut Command) -> io::Result<String> {
    let output = command.stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("{} ended with {}", command.get_program().display(), output.status)));
    }
    String::from_utf8(output.stdout).map_err(io::Error::other)
}
