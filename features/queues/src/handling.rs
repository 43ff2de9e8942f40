//! What an operator does with single jobs, and what comes of it.

use std::fmt;

use flowstone_protocol::{Error, Offset};

use crate::fingerprint::Fingerprint;
use crate::status::JobState;

/// Maximum number of jobs in one [`Handling`].
pub const TARGETS_MAX: usize = 1_000;

/// An operator's request about jobs of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handling {
    /// What happens to the jobs.
    pub action: Action,
    /// The jobs. Their offsets must be below the end of what the queue may read.
    pub targets: Vec<Target>,
    /// Whether only the verdicts are wanted.
    pub is_dry_run: bool,
}

/// What an operator does with a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Finishes it without a dead letter. A worker that runs it loses its lock.
    Drop,
    /// Makes it a dead letter with this reason. A worker that runs it loses its lock.
    DeadLetter(String),
    /// Ends its delay or back-off. A job that has failed, and has no dead-letter topic, gets all its attempts again.
    RunNow,
    /// Opens it again with all its attempts. The caller must have seen its dead letter.
    SendBack,
}

/// One job of a [`Handling`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    /// The record's offset.
    pub offset: Offset,
    /// For [`Action::SendBack`]: what the dead letter knows of the record.
    pub fingerprint: Option<Fingerprint>,
}

/// What has come of a [`Target`]. It prints as a sentence with a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The job was changed. It had this state; `None` if it was finished.
    Done(Option<JobState>),
    /// The action does not apply to a job in this state.
    Unchanged(JobState),
    /// The job is finished, or the offset has none.
    Finished,
    /// The job was sent back before, and has not become a dead letter since.
    AlreadySent,
    /// The topic no longer has the record.
    Gone,
    /// The record is not that of the dead letter.
    Differs,
    /// It is no longer known whether the job was sent back.
    Forgotten,
    /// An open transaction has accepted the job.
    InTransaction,
    /// The partition cannot have more open records.
    Full,
    /// The record cannot be read now.
    Unreadable(Error),
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const RESEND: &str = "`flowstone topic resend` can append the copy in its dead letter, for all readers";
        match self {
            Self::Done(_) => f.write_str("the job was changed"),
            Self::Unchanged(JobState::Available) => f.write_str("the job waits only for a worker"),
            Self::Unchanged(JobState::Locked) => f.write_str("a worker has the job"),
            Self::Unchanged(JobState::Waiting) => f.write_str("the job waits for a delay or a back-off"),
            Self::Unchanged(JobState::Blocked) => f.write_str("the job waits for another one with its key"),
            Self::Unchanged(JobState::Dying) => f.write_str("the job is becoming a dead letter"),
            Self::Finished => f.write_str("the queue has no unfinished job at this offset"),
            Self::AlreadySent => f.write_str("the job was sent back before"),
            Self::Gone => {
                write!(f, "the job's record was deleted, compacted or erased; unless it was erased, {RESEND}")
            }
            Self::Differs => write!(
                f,
                "the topic has another record at the job's offset by now, or one that is younger than the letter; \
                 {RESEND}"
            ),
            Self::Forgotten => write!(f, "so many later jobs were sent back that this one may have been too; {RESEND}"),
            Self::InTransaction => {
                f.write_str("an open transaction has accepted the job; wait for its end, or abort it")
            }
            Self::Full => f.write_str(
                "the partition would exceed its limit of open records, or `limits.queue_open_bytes`; try again when \
                 workers have finished earlier jobs, or skip those with `flowstone queue seek`",
            ),
            Self::Unreadable(error) => write!(f, "the job's record cannot be read: {error}"),
        }
    }
}
