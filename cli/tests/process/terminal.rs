//! Tests what commands draw on a terminal, and when.

use crate::daemon::Daemon;
use crate::dev_cluster::until;
use crate::running::FLOWSTONE;
use rustix::fs::{Mode, OFlags, open};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};
use std::fs::File;
use std::io::{Read, Write};
use std::process::Command;

/// Runs a shell script on a new pseudo-terminal, and returns everything that was drawn there. If `password` is given,
/// types it as soon as the terminal's echo is turned off, as it is for a password prompt.
pub(crate) fn on_a_terminal(script: &str, arguments: &[&str], password: Option<&str>) -> String {
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
    grantpt(&terminal).and_then(|()| unlockpt(&terminal)).expect("a terminal");
    let name = ptsname(&terminal, Vec::new()).expect("its name").into_string().expect("text");
    // Without `NOCTTY`, the new terminal could become the terminal of the test process.
    let open = || open(&name, OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).expect("its other side");
    let mut shell = {
        // Dropping the command closes its copies of the terminal. Then only the shell has the terminal open.
        let mut command = Command::new("setsid");
        command.args(["--ctty", "--wait", "sh", "-c", script]).args(arguments);
        command.stdin(open()).stdout(open()).stderr(open()).spawn().expect("a shell")
    };
    let mut drawn = Vec::new();
    let mut screen = File::from(terminal);
    if let Some(password) = password {
        until("a prompt", || !tcgetattr(&screen).expect("a terminal").local_modes.contains(LocalModes::ECHO));
        screen.write_all(password.as_bytes()).expect("typed");
    }
    let mut block = [0; 4096];
    // Reading fails once all processes have closed the terminal.
    while let Ok(count @ 1..) = screen.read(&mut block) {
        drawn.extend_from_slice(&block[..count]);
    }
    let status = shell.wait().expect("it is our child");
    let drawn = String::from_utf8_lossy(&drawn).into_owned();
    assert!(status.success(), "{drawn}");
    drawn
}

#[test]
fn progress_is_drawn_only_in_foreground() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    broker.run(&["topic", "create", "t"]).ok();
    let file = folder.path().join("lines");
    std::fs::write(&file, "line\n".repeat(200_000)).expect("written");
    let arguments = [FLOWSTONE, file.to_str().expect("text"), &broker.server];
    let foreground = on_a_terminal("\"$0\" produce t \"$1\" --server \"$2\"", &arguments, None);
    assert!(foreground.contains("records acknowledged") && foreground.contains("produced 200000"), "{foreground}");
    // With job control, a background job has a separate process group, and the shell is in the foreground of the
    // terminal.
    let background = on_a_terminal("set -m; \"$0\" produce t \"$1\" --server \"$2\" & wait", &arguments, None);
    assert!(!background.contains("records acknowledged") && background.contains("produced 200000"), "{background}");
}
