//! Repairs of damaged log data that are in progress.

use std::collections::VecDeque;
use std::time::Instant;

use flowstone_protocol::{BrokerId, Offset, ReplicaId};
use flowstone_storage::DamagedRange;

use crate::port::Work;

/// Tracks which replicas on a shard thread are repairing damaged log data.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    /// Replicas with a running or recently finished log repair, as indexes into the shard's table of replicas.
    pub(crate) slots: Vec<u32>,
    /// Counter that numbers the fetch requests and disk jobs of all log repairs in this shard. Holds the last number
    /// assigned.
    pub(crate) last_number: u64,
}

impl Repairs {
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

/// The repair of one replica's log.
#[derive(Debug)]
pub(crate) struct Repairing {
    pub(crate) rotten: DamagedRange,
    pub(crate) way: Way,
    /// State for writing intact data over the damaged part of the log. `None` while a background job owns this state.
    pub(crate) work: Option<Work>,
    pub(crate) waiting: VecDeque<DamagedRange>,
    pub(crate) step: Step,
    /// Sequence number of the repair's current request or job. Results of earlier requests and jobs are ignored.
    pub(crate) number: u64,
    pub(crate) source: Source,
    /// Number of consecutive failures of this repair.
    pub(crate) failures: u32,
    /// Number of consecutive refusals to supply the damaged part of the log. A replica refuses if it no longer has that
    /// part. The field `refused_since` holds the time of the first refusal.
    pub(crate) refusals: usize,
    pub(crate) refused_since: Option<Instant>,
}

impl Repairing {
    /// Returns the time at which the repair continues after a pause. `None` if it is not paused.
    pub(crate) fn due(&self) -> Option<Instant> {
        match self.step {
            Step::Until(at) => Some(at),
            Step::Ask | Step::Answer | Step::Job => None,
        }
    }

    pub(crate) fn of(rotten: DamagedRange) -> Self {
        Self {
            rotten,
            way: Way::Part,
            work: None,
            waiting: VecDeque::new(),
            step: Step::Ask,
            number: 0,
            source: Source::default(),
            failures: 0,
            refusals: 0,
            refused_since: None,
        }
    }
}

/// The remote replica from which a repair fetches intact data. The repair keeps using it until a request fails.
#[derive(Debug, Default)]
pub(crate) struct Source {
    pub(crate) asked: Option<(BrokerId, ReplicaId)>,
    pub(crate) moves_on: bool,
}

impl Source {
    /// Chooses the replica in `sources` from which a log repair fetches intact data. Keeps the previous choice until a
    /// request to it fails. Returns `None` if `sources` is empty.
    pub(crate) fn of(&mut self, sources: &[(BrokerId, ReplicaId)]) -> Option<(BrokerId, ReplicaId)> {
        let before = self.asked.and_then(|asked| sources.iter().position(|source| *source == asked));
        let next = before.map_or(0, |at| at + usize::from(self.moves_on));
        self.asked = sources.get(next).or(sources.first()).copied();
        self.moves_on = false;
        self.asked
    }
}

/// Which part of the log a repair replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// Replace only the damaged entries. If the damaged segment is compacted, replace that whole segment.
    Part,
    /// Replace the log up to the end of the damaged segment, because the other replicas have compacted or deleted the
    /// damaged range. `start` is the first offset in the log of the replica to copy from; `None` until that replica has
    /// reported it.
    All { start: Option<Offset> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Ask,
    Answer,
    Job,
    Until(Instant),
}
