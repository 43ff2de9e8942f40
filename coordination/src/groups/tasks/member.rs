//! What the assignor `tasks` knows about a member. The coordinator keeps it in memory only: members report again
//! whenever they connect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flowstone_protocol::{Error, ErrorCode};

use crate::groups::assignment::{Candidate, WantedTopic};

/// A member is ready for a task if its copy lacks fewer records than this. A member reports exactly this number for a
/// copy that it does not keep current.
pub const READY_BELOW: u64 = 10_000;
/// Maximum number of tasks in one report. A longer report is refused.
pub const REPORTED_TASKS_MAX: usize = 10_000;
/// Maximum number of standbys of a task.
pub const STANDBYS_MAX: usize = 16;
/// Lag of a member that has no state of a task.
pub(super) const NO_STATE: u64 = u64::MAX;

/// For each task of which a member has state, the number of records that its copy lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness(Arc<BTreeMap<i32, u64>>);

impl Readiness {
    /// Checks a member's list of (task, records lacking). If a task is listed twice, the last entry counts.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the list is too long, or has a negative task.
    pub fn new(lags: impl ExactSizeIterator<Item = (i32, u64)>) -> Result<Self, Error> {
        if lags.len() > REPORTED_TASKS_MAX {
            let what = format!("the readiness has more than {REPORTED_TASKS_MAX} entries; use fewer partitions");
            return Err(Error::new(ErrorCode::InvalidRequest, what));
        }
        let lags: BTreeMap<i32, u64> = lags.collect();
        if let Some(task) = lags.keys().next().filter(|task| **task < 0) {
            let what = format!("the readiness lists task {task}; name each task by the number of its partitions");
            return Err(Error::new(ErrorCode::InvalidRequest, what));
        }
        Ok(Self(Arc::new(lags)))
    }
}

/// What a member has told the coordinator about its tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskReport {
    /// Number of standbys that each task should have. The highest number of any member counts.
    pub(super) standbys: usize,
    pub readiness: Readiness,
}

impl TaskReport {
    /// Checks the number of standbys that a member requests.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if it is negative or above [`STANDBYS_MAX`].
    pub fn new(standbys: i32, readiness: Readiness) -> Result<Self, Error> {
        let Some(standbys) = usize::try_from(standbys).ok().filter(|count| *count <= STANDBYS_MAX) else {
            let what = format!("{standbys} standbys are not possible; choose 0 to {STANDBYS_MAX}");
            return Err(Error::new(ErrorCode::InvalidRequest, what));
        };
        Ok(Self { standbys, readiness })
    }
}

/// Tasks of other members whose state a member should copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copies {
    /// Tasks that move to the member once it is ready.
    pub(super) warming: BTreeSet<i32>,
    pub(super) standbys: BTreeSet<i32>,
}

/// A member's state in the coordinator's memory.
#[derive(Clone, Debug, Default)]
pub struct TaskState {
    /// `None` until the member has connected to this coordinator.
    pub report: Option<TaskReport>,
    /// Result of the last assignment; `None` until one was computed with a report of the member.
    pub copies: Option<Copies>,
    /// Whether the member's stream is open. Otherwise the member may have failed, and its report may be outdated.
    pub is_connected: bool,
    /// Whether this static member has left for a while.
    pub is_away: bool,
}

/// A member, in the form that the steps of the assignor need.
pub(super) struct Taker<'a> {
    /// Position in the assignor's list of members.
    pub(super) index: usize,
    /// The member can own the tasks below this number.
    pub(super) tasks_end: i32,
    /// Tasks of which the previous assignment gave the member a partition.
    pub(super) owned: BTreeSet<i32>,
    /// Tasks that the member has copied so far.
    pub(super) copies: Copies,
    pub(super) state: &'a TaskState,
}

impl<'a> Taker<'a> {
    pub(super) fn new(index: usize, topics: &[WantedTopic], member: &Candidate, state: &'a TaskState) -> Self {
        let partitions = member.topics.iter().map(|topic| topics[*topic].partitions).max().unwrap_or(0);
        let owned = member.current.iter().map(|tp| tp.partition.get()).collect();
        let mut taker = Self { index, tasks_end: partitions as i32, owned, copies: Copies::default(), state };
        taker.copies = state.copies.clone().unwrap_or_else(|| {
            // A new coordinator learns from the report what the previous one told the member to copy.
            let current = taker.lags().filter(|(task, lag)| *lag != READY_BELOW && !taker.owned.contains(task));
            let current: BTreeSet<i32> = current.map(|(task, _)| task).collect();
            Copies { warming: current.clone(), standbys: current }
        });
        taker
    }

    /// Returns each reported task, and the number of records that its copy lacks.
    pub(super) fn lags(&self) -> impl Iterator<Item = (i32, u64)> {
        self.state.report.iter().flat_map(|report| report.readiness.0.iter()).map(|(task, lag)| (*task, *lag))
    }

    /// Returns the number of records that the member lacks for a task, or [`NO_STATE`].
    pub(super) fn lag(&self, task: i32) -> u64 {
        self.state.report.as_ref().and_then(|report| report.readiness.0.get(&task)).copied().unwrap_or(NO_STATE)
    }

    /// Returns whether the member is running, as far as the coordinator knows.
    pub(super) fn is_present(&self) -> bool {
        self.state.is_connected && !self.state.is_away
    }

    /// Returns whether the coordinator expects the member's first report soon.
    pub(super) fn is_awaited(&self) -> bool {
        self.state.report.is_none() && !self.state.is_away
    }
}
