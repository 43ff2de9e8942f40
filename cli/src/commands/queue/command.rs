//! Runs the command of one job of `queue work`, and makes sure that none of its processes outlives the job.
//!
//! Each command runs in a process group of its own, so that Ctrl-C reaches only the worker. The group's first process
//! is a *guard*: a shell that reads a pipe from the worker. However the worker ends, the pipe closes, and the guard
//! kills the group.

use crate::output::stdio::say;
use rustix::fs::{Access, access};
use rustix::process::{Pid, Signal, kill_process_group};
use std::ffi::OsStr;
use std::io::{self, Seek, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Once;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};

/// Time from SIGTERM to SIGKILL.
pub(super) const GRACE: Duration = Duration::from_secs(5);
/// Length of the end of stderr that is kept. A dead letter has no longer reason.
pub(super) const TAIL_BYTES: usize = 256;
/// The most that a pipe can hold.
const PIPE_BYTES_MAX: usize = 1 << 20;
const READ_BYTES: usize = 16 << 10;

/// The guard's script. Its first line of input is the command's process id, because a command such as `timeout` moves
/// itself into a new group.
const GUARD: &str = "trap '' HUP INT TERM; read pid && { read _; kill -s KILL -- -$pid; }; kill -s KILL 0";

/// A command that was started. Dropping it kills all its processes.
pub(super) struct Running {
    child: Child,
    /// `None` on a system without a shell.
    guard: Option<Child>,
    /// `None` once it is closed.
    stderr: Option<pipe::Receiver>,
    tail: Vec<u8>,
    child_ended: tokio::signal::unix::Signal,
}

/// Returns whether `program` is a file that may be executed, here or in a folder of `PATH`.
pub(super) fn is_executable(program: &OsStr) -> bool {
    let is_program = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if program.as_encoded_bytes().contains(&b'/') {
        return is_program(Path::new(program));
    }
    // Without the variable, the system has its own list of folders.
    std::env::var_os("PATH").is_none_or(|path| std::env::split_paths(&path).any(|it| is_program(&it.join(program))))
}

impl Running {
    /// Starts `command` with `input` on its stdin.
    pub(super) fn start(mut command: Command, input: &[u8]) -> io::Result<Self> {
        // Unlike a pipe, a file never waits for its reader, and is whole even if the worker dies.
        let mut stdin = flowstone_platform::files::unnamed()?;
        stdin.write_all(input)?;
        stdin.rewind()?;
        let (reader, writer) = io::pipe()?;
        let stderr = Some(pipe::Receiver::from_owned_fd(reader.into())?);
        let child_ended = signal(SignalKind::child())?;
        let mut guard = start_guard()?;
        let group = guard.as_ref().map_or(0, |guard| Pid::from_child(guard).as_raw_nonzero().get());
        let child = command.stdin(stdin).stderr(writer).process_group(group).spawn().inspect_err(|_| {
            // Waiting closes the guard's pipe, which ends it.
            let _ = guard.as_mut().map(Child::wait);
        })?;
        if let Some(pipe) = guard.as_mut().and_then(|guard| guard.stdin.as_mut()) {
            // This fails only if the command has killed its group.
            let _ = pipe.write_all(format!("{}\n", child.id()).as_bytes());
        }
        Ok(Running { child, guard, stderr, tail: Vec::new(), child_ended })
    }

    /// Waits until the command has ended, and passes its stderr on. Dropping the future loses nothing.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let mut block = vec![0; READ_BYTES];
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            let read = async {
                match &mut self.stderr {
                    Some(stderr) => stderr.read(&mut block).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                _ = self.child_ended.recv() => {}
                read = read => match read {
                    Ok(count @ 1..) => self.pass_on(&block[..count]),
                    _ => self.stderr = None,
                },
            }
        }
    }

    /// Sends SIGTERM, and waits up to [`GRACE`] until the command has ended.
    pub(super) async fn stop(&mut self) {
        self.signal(Signal::TERM);
        let _ = tokio::time::timeout(GRACE, self.wait()).await;
    }

    /// Kills what still runs, and returns the end of stderr.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.signal(Signal::KILL);
        // A process that has left the group may keep the pipe open, so this reads only what is there.
        if let Some(stderr) = self.stderr.take() {
            let (mut block, mut left) = (vec![0; READ_BYTES], PIPE_BYTES_MAX);
            while let (1.., Ok(count @ 1..)) = (left, rustix::io::read(&stderr, &mut block[..])) {
                self.pass_on(&block[..count]);
                left = left.saturating_sub(count);
            }
        }
        std::mem::take(&mut self.tail)
    }

    fn pass_on(&mut self, bytes: &[u8]) {
        let _ = io::stderr().write_all(bytes);
        self.tail.extend_from_slice(&bytes[bytes.len().saturating_sub(2 * TAIL_BYTES)..]);
        self.tail.drain(..self.tail.len().saturating_sub(2 * TAIL_BYTES));
    }

    fn signal(&self, signal: Signal) {
        for leader in self.guard.iter().chain([&self.child]) {
            // The command leads a group only if it has left the guard's.
            let _ = kill_process_group(Pid::from_child(leader), signal);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        for process in self.guard.iter_mut().chain([&mut self.child]) {
            // A process of another user cannot be killed, so the wait might not end.
            if process.kill().is_ok() {
                let _ = process.wait();
            }
        }
    }
}

fn start_guard() -> io::Result<Option<Child>> {
    static WARNING: Once = Once::new();
    let mut guard = Command::new("/bin/sh");
    guard.args(["-c", GUARD, "flowstone-job-guard"]).env_clear().process_group(0);
    match guard.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            WARNING
                .call_once(|| say(format_args!("warning: without /bin/sh, commands outlive a worker that is killed")));
            Ok(None)
        }
        started => started.map(Some),
    }
}

/// Returns the end of `output` as a text of at most `bytes_max`. It begins with a whole line if it has one.
pub(super) fn last_lines(output: &[u8], bytes_max: usize) -> String {
    let text = String::from_utf8_lossy(output);
    let text = text.trim();
    let (cut, tail) = text.split_at(text.ceil_char_boundary(text.len().saturating_sub(bytes_max)));
    match tail.split_once('\n') {
        Some((_, lines)) if !cut.is_empty() && !cut.ends_with('\n') => lines.to_owned(),
        _ => tail.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_is_the_end_of_stderr_in_whole_lines_and_characters() {
        let last_lines = |output: &[u8]| last_lines(output, TAIL_BYTES);
        assert_eq!(last_lines(b"\nfirst\nsecond\n"), "first\nsecond");
        assert_eq!(last_lines(format!("{}\nlast\n", "x".repeat(300)).as_bytes()), "last");
        assert_eq!(last_lines("€".repeat(100).as_bytes()), "€".repeat(85));
        assert_eq!(last_lines(&[0xff; 300]), "\u{fffd}".repeat(85));
        assert_eq!(last_lines(b""), "");
    }
}
