//! [`FlushGroup`]: flushes of many logs that share one flush of the journal.

use std::sync::Arc;

use super::flush::{FlushDone, FlushJob};
use crate::journal::flush::Claim;
use crate::journal::{Journal, NoRoom};

/// Flushes of logs, each with a `T` that names its log.
type Jobs<T> = Vec<(T, FlushJob)>;

/// Jobs for one flush of the journal. Several groups can run at once.
#[derive(Debug)]
#[must_use = "a group holds a file of the journal until it has run"]
pub struct FlushGroup<T> {
    journal: Arc<Journal>,
    /// `None` if the journal is full.
    claim: Option<Claim>,
    jobs: Jobs<T>,
}

impl<T> FlushGroup<T> {
    /// Takes as many of the first jobs as one flush has room for. Does not wait for the disk. Returns `None` if no job
    /// waits, or if a running group must end first.
    ///
    /// # Panics
    /// Panics if a job is not [for the journal](FlushJob::is_for_journal).
    pub fn take(journal: &Arc<Journal>, waiting: &mut Jobs<T>) -> Option<Self> {
        let claim = match journal.claim(waiting.iter().map(|(_, job)| job.append())) {
            Ok(claim) => Some(claim),
            Err(NoRoom::Full) if !waiting.is_empty() => None,
            Err(NoRoom::Full | NoRoom::Busy) => return None,
        };
        let rest = waiting.split_off(claim.as_ref().map_or(waiting.len(), |claim| claim.count));
        Some(Self { journal: Arc::clone(journal), claim, jobs: std::mem::replace(waiting, rest) })
    }

    /// Does the work of all jobs, and returns their results. If the journal is full or fails, returns the jobs
    /// themselves: each must then be [run](FlushJob::run) alone.
    pub fn run(self) -> Result<Vec<(T, FlushDone)>, Jobs<T>> {
        let Self { journal, claim, jobs } = self;
        if !claim.is_some_and(|claim| journal.write(claim, jobs.iter().map(|(_, job)| job.append()))) {
            journal.note_refused(jobs.len());
            return Err(jobs);
        }
        Ok(jobs.into_iter().map(|(log, job)| (log, job.journaled())).collect())
    }
}
