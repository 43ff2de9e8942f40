//! Runs `flowstone` commands for tests, and returns their results.

use rustix::process::{Signal, kill_process};
use std::ffi::OsStr;
use std::io::{Read, Write};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// Time after which a command counts as hanging. It is far above the time that any command needs, even on a slow
/// machine. A test with a hanging command then fails with a message that names the command.
const HANG: Duration = Duration::from_secs(180);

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

/// A running command. Dropping it kills the process.
pub(crate) struct Running {
    what: String,
    pub(crate) child: Child,
    /// Dropping this sender cancels a watchdog thread. The watchdog kills a hanging command, so that reads of its
    /// output do not block forever.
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
        let what = format!("{command:?}");
        let child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("{what}: {error}"));
        let pid = rustix::process::Pid::from_child(&child);
        let (watched, ended) = mpsc::channel::<()>();
        thread::spawn(move || {
            if ended.recv_timeout(HANG) == Err(mpsc::RecvTimeoutError::Timeout) {
                let _ = kill_process(pid, Signal::KILL);
            }
        });
        Running { what, child, _watched: watched }
    }

    /// Returns the process id of the command, for sending signals.
    pub(crate) fn pid(&self) -> rustix::process::Pid {
        rustix::process::Pid::from_child(&self.child)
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
    pub(crate) fn end(mut self) -> Ended {
        drop(self.child.stdin.take());
        let (done, both) = mpsc::channel();
        let mut stdout = self.child.stdout.take();
        let mut stderr = self.child.stderr.take();
        let out_done = done.clone();
        thread::spawn(move || {
            let mut bytes = Vec::new();
            if let Some(stdout) = &mut stdout {
                let _ = stdout.read_to_end(&mut bytes);
            }
            let _ = out_done.send((true, bytes));
        });
        thread::spawn(move || {
            let mut bytes = Vec::new();
            if let Some(stderr) = &mut stderr {
                let _ = stderr.read_to_end(&mut bytes);
            }
            let _ = done.send((false, bytes));
        });
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        for _ in 0..2 {
            match both.recv_timeout(HANG) {
                Ok((true, bytes)) => stdout = bytes,
                Ok((false, bytes)) => stderr = bytes,
                Err(_) => panic!("{} does not end", self.what),
            }
        }
        let status = self.child.wait().expect("it is our child");
        let stderr = String::from_utf8_lossy(&stderr).into_owned();
        Ended { what: self.what.clone(), status, stdout, stderr }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // These calls have no effect if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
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
