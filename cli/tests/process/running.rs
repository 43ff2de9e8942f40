//! Runs `flowstone` commands for tests, and returns their results.

use flowstone_test_support::Process;
use std::ffi::OsStr;
use std::io::Write;
use std::ops::{Deref, DerefMut};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// Time after which a command counts as hanging. It is far above the time that any command needs, even on a slow
/// machine. A test with a hanging command then fails with a message that names the command.
pub(crate) const HANG: Duration = Duration::from_secs(180);

/// Path of the program under test.
pub(crate) const FLOWSTONE: &str = env!("CARGO_BIN_EXE_flowstone");

/// Result of a command that has ended.
pub(crate) struct Ended {
    what: String,
    pub(crate) status: ExitStatus,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: String,
}

impl Ended {
    /// Closes the stdin of a process and waits until it ends.
    #[track_caller]
    pub(crate) fn of(process: Process) -> Ended {
        let what = process.to_string();
        let Output { status, stdout, stderr } = process.output(HANG).unwrap_or_else(|error| panic!("{error}"));
        Ended { what, status, stdout, stderr: String::from_utf8_lossy(&stderr).into_owned() }
    }

    /// Checks that the command succeeded, and returns its stdout.
    #[track_caller]
    pub(crate) fn ok(self) -> Vec<u8> {
        assert!(self.status.success(), "{} ended with {}: {}", self.what, self.status, self.stderr);
        self.stdout
    }

    /// Checks that the command succeeded, and returns its stdout as text.
    #[track_caller]
    pub(crate) fn text(self) -> String {
        String::from_utf8(self.ok()).expect("text")
    }

    /// Checks that the command succeeded, and returns its stdout as JSON.
    #[track_caller]
    pub(crate) fn json(self) -> serde_json::Value {
        let what = self.what.clone();
        let text = self.text();
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{what} printed no JSON: {error}: {text}"))
    }

    /// Checks that the command failed with this exit code and that its stderr contains these texts. Returns the stderr.
    #[track_caller]
    pub(crate) fn fails(self, code: i32, says: &[&str]) -> String {
        assert_eq!(self.status.code(), Some(code), "{} ended with {}: {}", self.what, self.status, self.stderr);
        for part in says {
            assert!(self.stderr.contains(part), "{} should say `{part}`: {}", self.what, self.stderr);
        }
        assert!(!self.stderr.contains("panicked"), "{}: {}", self.what, self.stderr);
        self.stderr
    }
}

/// A running command with pipes for input and output. It is killed if it hangs, and when this value is dropped.
pub(crate) struct Running {
    process: Process,
    _watched: mpsc::Sender<()>,
}

impl Running {
    /// Starts `flowstone` with piped input and output, and with `FLOWSTONE_SERVER` unset.
    pub(crate) fn start<A: AsRef<OsStr>>(arguments: &[A]) -> Running {
        let mut command = program();
        command.args(arguments).env_remove("FLOWSTONE_SERVER");
        Running::spawn(command)
    }

    /// Starts any command with pipes for input and output.
    pub(crate) fn spawn(mut command: Command) -> Running {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let process = Process::spawn(&mut command).expect("it starts");
        Running { _watched: process.kill_after(HANG), process }
    }

    /// Writes the input to the command's stdin, and waits until the command ends.
    #[track_caller]
    pub(crate) fn with_input(mut self, input: &[u8]) -> Ended {
        let mut stdin = self.child.stdin.take().expect("stdin is piped");
        let input = input.to_vec();
        // A command that ends early closes its stdin. That is not an error here.
        let feeding = thread::spawn(move || drop(stdin.write_all(&input)));
        let ended = self.end();
        feeding.join().expect("feeding does not panic");
        ended
    }

    /// Closes the command's stdin and waits until the command ends.
    #[track_caller]
    pub(crate) fn end(self) -> Ended {
        Ended::of(self.process)
    }
}

impl Deref for Running {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Running {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

/// Waits until `flowstone dev` is ready, and returns what it has printed.
#[track_caller]
pub(crate) fn greeting(dev: &mut Process) -> String {
    dev.until_printed(HANG, |text| text.contains("Ctrl-C")).unwrap_or_else(|error| panic!("{error}"))
}

/// Returns a command that runs `flowstone` with the default action for SIGHUP. If the tests were started with `nohup`,
/// their child processes would otherwise ignore the signal.
pub(crate) fn program() -> Command {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux has it");
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).expect("a mask");
    if u64::from_str_radix(ignored.trim(), 16).expect("a number") & 1 == 0 {
        return Command::new(FLOWSTONE);
    }
    let mut command = Command::new("env");
    command.arg("--default-signal=HUP").arg(FLOWSTONE);
    command
}

/// Runs a `flowstone` command without input, and waits until it ends.
#[track_caller]
pub(crate) fn flowstone<A: AsRef<OsStr>>(arguments: &[A]) -> Ended {
    Running::start(arguments).end()
}
