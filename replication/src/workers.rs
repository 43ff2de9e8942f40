//! Interface through which a shard (an event loop that runs replicas) submits background jobs and reads the clock. The
//! simulator has its own implementation.

use std::fmt::Debug;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use flowstone_storage::flush::Job;
use flowstone_storage::{FlushPool, OVERLAPPING_FLUSHES_MAX};

/// Kind of a background job. A job must never be delayed by jobs of another kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum JobKind {
    /// Flushes of logs. Acknowledgements that require durability wait for these jobs.
    Flush,
    /// Flushes of hard-state files. Each may carry the votes of a thousand elections.
    HardState,
    /// Flushes of logs that have much to write. They may have to wait for their turn at the disk.
    LargeFlush,
    /// Flushes of the journal. Each stands for the flushes of many logs.
    Journal,
    /// Reads of old data from the disk.
    Read,
    /// General disk work: opening a replica, writing a checkpoint, or removing files.
    Work,
    /// Log compaction. No request waits for these jobs.
    Clean,
}

/// A job of the kind [`JobKind::Journal`] that runs in stages. Each call does one stage. A thread runs them without a
/// break, and the simulator lets other things happen between them.
pub type StagedJob = Box<dyn FnMut() -> NextStage + Send>;

/// What follows a stage of a [`StagedJob`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextStage {
    /// A stage that must not begin before this time, and does not wait for the disk.
    At(Instant),
    /// A stage that waits for the disk.
    Disk,
    /// The job is done.
    End,
}

/// Runs blocking jobs outside a shard's thread, and provides the shard's monotonic clock.
pub trait Workers: Debug + Send + Sync + 'static {
    /// Runs a job once, in parallel to the shard. Jobs may complete in any order. Each job reports its completion
    /// itself.
    fn submit(&self, kind: JobKind, job: Job);

    /// Runs the stages of a job one after another, in parallel to the shard.
    fn submit_stages(self: Arc<Self>, job: StagedJob);

    /// Returns the current monotonic time.
    fn now(&self) -> Instant;
}

/// One pool of threads for each kind of job.
#[derive(Debug)]
pub(crate) struct ThreadPools {
    flush: FlushPool,
    hard_state: FlushPool,
    large_flush: FlushPool,
    journal: FlushPool,
    read: FlushPool,
    work: FlushPool,
    clean: FlushPool,
}

impl ThreadPools {
    pub(crate) fn start(flush: usize, read: usize, work: usize) -> std::io::Result<Self> {
        Ok(Self {
            flush: FlushPool::new("flush", flush)?,
            hard_state: FlushPool::new("votes", flush)?,
            large_flush: FlushPool::new("bulk", flush)?,
            // One more thread waits for the time of the next flush.
            journal: FlushPool::new("journal", OVERLAPPING_FLUSHES_MAX + 1)?,
            read: FlushPool::new("read", read)?,
            work: FlushPool::new("work", work)?,
            clean: FlushPool::new("clean", 1)?,
        })
    }
}

impl Workers for ThreadPools {
    fn submit(&self, kind: JobKind, job: Job) {
        let pool = match kind {
            JobKind::Flush => &self.flush,
            JobKind::HardState => &self.hard_state,
            JobKind::LargeFlush => &self.large_flush,
            JobKind::Journal => &self.journal,
            JobKind::Read => &self.read,
            JobKind::Work => &self.work,
            JobKind::Clean => &self.clean,
        };
        pool.submit(Box::new(move || run_or_stop(job)));
    }

    fn submit_stages(self: Arc<Self>, mut job: StagedJob) {
        let all_stages = move || {
            loop {
                match job() {
                    NextStage::At(time) => std::thread::sleep(time.saturating_duration_since(Instant::now())),
                    NextStage::Disk => {}
                    NextStage::End => return,
                }
            }
        };
        self.submit(JobKind::Journal, Box::new(all_stages));
    }

    fn now(&self) -> Instant {
        Instant::now()
    }
}

/// Calls `run`, which is a shard's event loop or a background job. If `run` panics, aborts the process with a message.
/// A panic means a broken invariant, after which no result could be trusted.
pub(crate) fn run_or_stop(run: impl FnOnce()) {
    // Unwind safe: the process aborts, so no state is used after the panic.
    let Err(panic) = catch_unwind(AssertUnwindSafe(run)) else { return };
    let message = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("a panic without a message");
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or("unnamed");
    let why = "stopping the process to prevent wrong acknowledgements";
    tracing::error!(thread, reason = message, "a broken invariant: {why}");
    // Written to stderr as well, since the last lines of the log may be lost.
    let mut stderr = std::io::stderr().lock();
    // A failure to write cannot be reported anywhere.
    drop(writeln!(stderr, "thread {thread}: a broken invariant: {message}: {why}").and_then(|()| stderr.flush()));
    std::process::abort();
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    use super::*;

    /// Environment variable that marks the child process of a test. The child is expected to abort.
    const STOPS: &str = "FLOWSTONE_TEST_STOPS";
    const SIGABRT: i32 = 6;

    #[test]
    fn panicking_job_aborts_process_with_message() {
        if std::env::var_os(STOPS).is_some() {
            // The panic hook, which prints panics, is not under test.
            std::panic::set_hook(Box::new(|_| {}));
            let pools = ThreadPools::start(1, 1, 1).unwrap();
            pools.submit(JobKind::Work, Box::new(|| panic!("an index of {} in {}", 7, 3)));
            drop(pools);
            return;
        }
        let name = "workers::tests::panicking_job_aborts_process_with_message";
        let mut child = Command::new(std::env::current_exe().unwrap());
        let ended = child.args(["--exact", name, "--nocapture"]).env(STOPS, "1").output().unwrap();
        let stderr = String::from_utf8_lossy(&ended.stderr);
        assert_eq!(ended.status.signal(), Some(SIGABRT), "{:?}: {stderr}", ended.status);
        assert!(stderr.contains("thread work-0") && stderr.contains("an index of 7 in 3"), "{stderr}");
    }
}
