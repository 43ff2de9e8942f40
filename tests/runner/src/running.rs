//! The process of one test.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{self, Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{env, io};

use crate::parent;
use crate::suite::Test;

/// A test whose process has been started.
#[derive(Debug)]
pub(crate) struct Running {
    test: Test,
    child: Child,
    /// The file with all that the test prints. A pipe would stay open if the test left a process behind.
    output: PathBuf,
    began: Instant,
}

/// What a test has done.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) program: String,
    pub(crate) label: String,
    pub(crate) status: ExitStatus,
    pub(crate) took: Duration,
    /// Processor time of the test and of all processes that it has started.
    pub(crate) computed: Duration,
    pub(crate) output: String,
}

impl Running {
    pub(crate) fn start(test: Test, folder: &Path) -> io::Result<Self> {
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        let output = folder.join(format!("{}-{}.log", process::id(), STARTED.fetch_add(1, Ordering::Relaxed)));
        let file = File::create(&output)?;
        let child = below_parent(&test.command)?.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn()?;
        Ok(Self { test, child, output, began: Instant::now() })
    }

    /// Returns what the test has done, or `None` if it still runs.
    pub(crate) fn outcome(&mut self) -> io::Result<Option<Outcome>> {
        if !has_ended(&self.child)? {
            return Ok(None);
        }
        // Only this thread waits for children, so the difference is the time of this one.
        let before = time_of_ended_children()?;
        let status = self.child.wait()?;
        let computed = time_of_ended_children()? - before;
        let output = String::from_utf8_lossy(&fs::read(&self.output)?).into_owned();
        fs::remove_file(&self.output)?;
        let (program, label) = (self.test.program.clone(), self.test.label.clone());
        Ok(Some(Outcome { program, label, status, took: self.began.elapsed(), computed, output }))
    }
}

/// Returns a command that runs `test` as the child of [`parent::run`].
fn below_parent(test: &Command) -> io::Result<Command> {
    let mut command = Command::new(env::current_exe()?);
    command.arg(parent::FLAG).arg(test.get_program()).args(test.get_args());
    if let Some(folder) = test.get_current_dir() {
        command.current_dir(folder);
    }
    for (name, value) in test.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    Ok(command)
}

/// Returns whether `child` has ended, and leaves it to be waited for.
fn has_ended(child: &Child) -> io::Result<bool> {
    use rustix::process::{Pid, WaitId, WaitIdOptions as Options, waitid};
    Ok(waitid(WaitId::Pid(Pid::from_child(child)), Options::EXITED | Options::NOHANG | Options::NOWAIT)?.is_some())
}

/// Returns the processor time of all children that this process has waited for.
fn time_of_ended_children() -> io::Result<Duration> {
    let ticks = ticks_of_children(&fs::read_to_string("/proc/self/stat")?);
    let ticks = ticks.ok_or_else(|| io::Error::other("/proc/self/stat has no times of children"))?;
    Ok(Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second()))
}

/// Returns the sum of `cutime` and `cstime`, fields 16 and 17 of a `stat` file. Field 2 is a name in brackets.
fn ticks_of_children(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(13).map(|it| it.parse::<u64>().ok());
    Some(fields.next()?? + fields.next()??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_children_are_found_behind_any_name() {
        assert_eq!(ticks_of_children("7 (a) b) S 1 7 7 0 -1 4194304 90 80 0 0 1 2 40 800 20 0 1"), Some(840));
        assert_eq!(ticks_of_children("7 (a) S 1 7 7 0 -1 4194304 90 80 0 0 1 2 40"), None);
    }
}
