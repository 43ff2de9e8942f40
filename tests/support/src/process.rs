//! Starts child processes, reads their output, and ends them.

use std::io::{self, Read};
use std::process::{Child, Command, ExitStatus, Output};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};
use std::{fmt, fs, thread};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

/// A child process. Dropping this value kills the process, and prints its log if the test has failed.
///
/// Errors name the command, and end with its log.
#[derive(Debug)]
pub struct Process {
    /// The child, with the pipes that its command asked for.
    pub child: Child,
    command: String,
    /// File with the stderr of the process; `None` if the command has its own stderr.
    log: Option<NamedTempFile>,
    /// Number of bytes of the log that [`Self::next_logged`] has passed.
    log_passed: usize,
}

impl Process {
    /// Starts `command` as it is.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        let child = command.spawn().map_err(|error| io::Error::other(format!("cannot start {command:?}: {error}")))?;
        Ok(Self { child, command: format!("{command:?}"), log: None, log_passed: 0 })
    }

    /// Starts `command`, and collects its stderr as the log.
    pub fn logged(command: &mut Command) -> io::Result<Self> {
        let log = NamedTempFile::new()?;
        let mut process = Self::spawn(command.stderr(log.reopen()?))?;
        process.log = Some(log);
        Ok(process)
    }

    /// Returns the process id.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        kill_process(self.pid(), signal).map_err(|error| self.failure(&format!("cannot get {signal:?}: {error}")))
    }

    /// Kills the process with SIGKILL, and waits for its end. Does nothing if it has ended.
    pub fn kill(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }

    /// Kills the process after `limit`, unless the returned value is dropped before. A read from a pipe of a hanging
    /// process then ends.
    #[must_use]
    pub fn kill_after(&self, limit: Duration) -> Sender<()> {
        let (pid, (cancel, cancelled)) = (self.pid(), mpsc::channel());
        thread::spawn(move || {
            if cancelled.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                let _ = kill_process(pid, Signal::KILL);
            }
        });
        cancel
    }

    /// Returns the log so far. It is empty unless [`Self::logged`] has started the process.
    pub fn log(&self) -> String {
        let bytes = self.log.as_ref().map(|log| fs::read(log).expect("the log is readable"));
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }

    /// Passes each new line of the log to `find`, until that returns a value. Does not wait, so that it can be the
    /// condition of [`until`](crate::until). Panics if the process has ended without such a line.
    #[track_caller]
    pub fn next_logged<T>(&mut self, mut find: impl FnMut(&str) -> Option<T>) -> Option<T> {
        let (status, log) = (self.child.try_wait().expect("it is our child"), self.log());
        let found = log[self.log_passed..].split_inclusive('\n').filter(|line| line.ends_with('\n')).find_map(|line| {
            self.log_passed += line.len();
            find(line)
        });
        if let (None, Some(status)) = (&found, status) {
            panic!("{self} ended with {status}");
        }
        found
    }

    /// Reads the piped stdout until its text is complete, and returns the text. Fails if the process ends before, or
    /// after `limit`.
    pub fn until_printed(&mut self, limit: Duration, is_complete: impl Fn(&str) -> bool) -> io::Result<String> {
        let _watched = self.kill_after(limit);
        let (mut printed, mut block) = (Vec::new(), [0; 4096]);
        loop {
            let count = self.child.stdout.as_mut().expect("stdout is piped").read(&mut block)?;
            printed.extend_from_slice(&block[..count]);
            let text = String::from_utf8_lossy(&printed);
            if is_complete(&text) {
                return Ok(text.into_owned());
            }
            if count == 0 {
                return Err(self.failure(&format!("has ended, or hung for {limit:?}, after printing {text:?}")));
            }
        }
    }

    /// Waits until the process has ended. Fails after `limit`.
    pub fn wait(&mut self, limit: Duration) -> io::Result<ExitStatus> {
        let began = Instant::now();
        loop {
            match self.child.try_wait()? {
                Some(status) => return Ok(status),
                None if began.elapsed() >= limit => return Err(self.failure("does not end")),
                None => thread::sleep(crate::pause(began.elapsed())),
            }
        }
    }

    /// Closes stdin, and waits until the process has ended and its pipes are closed. The log counts as its stderr.
    /// Fails after `limit`.
    pub fn output(mut self, limit: Duration) -> io::Result<Output> {
        let began = Instant::now();
        let left = || limit.saturating_sub(began.elapsed());
        drop(self.child.stdin.take());
        let pipes = [read_all(self.child.stdout.take()), read_all(self.child.stderr.take())];
        let [Ok(stdout), Ok(mut stderr)] = pipes.map(|pipe| pipe.recv_timeout(left())) else {
            return Err(self.failure("does not end"));
        };
        let status = self.wait(left())?;
        stderr.extend(self.log().into_bytes());
        Ok(Output { status, stdout, stderr })
    }

    fn failure(&self, what: &str) -> io::Error {
        io::Error::other(format!("{self} {what}\n{}", self.log()).trim_end())
    }
}

/// Shows the command.
impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.command)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if let Some(Ok(log)) = self.log.as_ref().filter(|_| thread::panicking()).map(fs::read) {
            eprintln!("process {}, {self}, logged:\n{}", self.child.id(), String::from_utf8_lossy(&log));
        }
    }
}

/// Reads a pipe to its end on another thread, so that the process blocks on neither of its pipes.
fn read_all(pipe: Option<impl Read + Send + 'static>) -> Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            let _ = pipe.read_to_end(&mut bytes);
        }
        let _ = sender.send(bytes);
    });
    receiver
}
