//! [`ArchiveWaits`]: requests of the archive that wait for a commit or a flush.

use flowstone_protocol::{Error, Offset, RaftIndex};

use crate::archive::Cut;
use crate::effects::Answer;
use crate::reply::Reply;
use crate::state_machine::Machine;

/// Maximum number of cuts and confirmations that wait in one replica. Further ones are refused with `OVERLOADED`.
const WAITING_MAX: usize = 64;

/// Requests of the archive that a leader has accepted. They all fail if it steps down.
#[derive(Debug, Default)]
pub(crate) struct ArchiveWaits {
    /// The change of the catalog that is proposed and not applied, and the index of its entry.
    pub(crate) change: Option<(RaftIndex, Reply<Result<bool, Error>>)>,
    /// Cuts that wait for `change`. A cut without it would not name objects that are about to enter the catalog.
    ///
    /// Each also waits until its index is applied, which was the commit index when it was requested. A leader with a slow
    /// disk applies entries later than its followers, whose readers may already have committed offsets behind them.
    pub(crate) cuts: Vec<(RaftIndex, Reply<Result<Cut, Error>>)>,
    /// Confirmations, each with the index up to which the log must be flushed first.
    pub(crate) flushes: Vec<(RaftIndex, Reply<Result<Offset, Error>>)>,
}

impl ArchiveWaits {
    pub(crate) fn is_full(&self) -> bool {
        self.cuts.len() + self.flushes.len() >= WAITING_MAX
    }

    pub(crate) fn fail_all<M: Machine>(&mut self, error: &Error, answers: &mut Vec<Answer<M>>) {
        let Self { change, cuts, flushes } = std::mem::take(self);
        answers.extend(change.map(|(_, reply)| Answer::Archive(reply.with(Err(error.clone())))));
        answers.extend(cuts.into_iter().map(|(_, reply)| Answer::Archive(reply.with(Err(error.clone())))));
        answers.extend(flushes.into_iter().map(|(_, reply)| Answer::Archive(reply.with(Err(error.clone())))));
    }
}
