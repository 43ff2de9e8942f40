//! Finds the `flowstone` binary for tests of other packages than its own, and has cargo bring it up to date.

use serde_json::Value;
use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

/// Returns the path of the `flowstone` binary: the value of the environment variable `FLOWSTONE_BIN`, if set.
///
/// Otherwise, if cargo has started this program, cargo builds the binary unless it is up to date. That happens once,
/// and all callers wait for it, so no test of this process runs the binary meanwhile. A program that was started
/// without cargo uses the binary in its own output directory, and builds it only if it is missing.
///
/// # Errors
/// The binary cannot be built.
pub fn flowstone_binary() -> Result<PathBuf, String> {
    static BINARY: LazyLock<Result<PathBuf, String>> = LazyLock::new(find);
    BINARY.clone()
}

/// Returns the output directory of the profile that has built `program`, such as `target/debug`.
pub fn profile_folder(program: &Path) -> &Path {
    // Cargo leaves a test program in `build/PACKAGE/HASH/out`, and links other programs into the directory itself.
    let is_test = program.parent().is_some_and(|folder| folder.ends_with("out"));
    program.ancestors().nth(if is_test { 5 } else { 1 }).expect("cargo's output lies in a profile's directory")
}

fn find() -> Result<PathBuf, String> {
    if let Some(named) = env::var_os("FLOWSTONE_BIN") {
        return Ok(named.into());
    }
    let this = env::current_exe().map_err(|error| format!("this program: {error}"))?;
    let folder = profile_folder(&this);
    let is_test = this.parent() != Some(folder);
    let beside = folder.join("flowstone");
    match env::var_os("CARGO") {
        Some(cargo) => build(&cargo, folder, is_test),
        None if beside.is_file() => Ok(beside),
        None => build("cargo".as_ref(), folder, is_test),
    }
}

/// Builds the binary with the profile whose output directory is `folder`. Returns the path that cargo reports.
fn build(cargo: &OsStr, folder: &Path, is_test: bool) -> Result<PathBuf, String> {
    let profile = match folder.file_name().and_then(OsStr::to_str) {
        Some("debug") | None if is_test => "test",
        Some("debug") | None => "dev",
        Some(profile) => profile,
    };
    let mut command = Command::new(cargo);
    command.args(["build", "--quiet", "--message-format", "json-render-diagnostics", "--profile", profile]);
    if let Some(target) = folder.parent() {
        command.arg("--target-dir").arg(target);
    }
    if is_test {
        // These give the libraries the features that they have in `cargo test --workspace`, so that none is built again.
        // The features of dev-dependencies count only if a test is named. This one is built already.
        command.args(["--workspace", "--bin", "flowstone", "--test", "faults"]);
    } else {
        command.args(["-p", "flowstone", "--bin", "flowstone"]);
    }
    // Cargo has set these for this program. A build script that watches one of them would run again.
    for (name, _) in env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    command.current_dir(env!("CARGO_MANIFEST_DIR")).stderr(Stdio::inherit());
    let output = command.output().map_err(|error| format!("cargo: {error}"))?;
    if !output.status.success() {
        return Err(format!("building flowstone: cargo ended with {}", output.status));
    }
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|message| message["target"]["name"] == "flowstone")
        .find_map(|message| message["executable"].as_str().map(PathBuf::from))
        .ok_or_else(|| "cargo has reported no binary `flowstone`; name one in `FLOWSTONE_BIN`".to_owned())
}
