//! Stops a replica that has failed or is being closed, and fails its pending requests.

use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, Term};
use flowstone_storage::error::names_full_disk;
use raft::StateRole;

use super::Replica;
use super::state::LeadershipTransfer;
use crate::effects::{Answer, Effects, Ended};
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    pub(super) fn check_term_below(&self, term: Term) -> Result<(), Ended> {
        // The next election needs a term that fits into a leader epoch.
        if LeaderEpoch::from_term(Term::new(term.get() + 1)).is_none() {
            return Err(Ended::TermExhausted(term));
        }
        Ok(())
    }

    pub(super) fn overloaded(&self, what: &str) -> Error {
        Error::new(ErrorCode::Overloaded, format!("{what}; try again in a moment"))
            .with_partition(self.config.tp.partition)
    }

    pub(super) fn ended_error(&self, why: &str) -> Error {
        let is_full = self.disk_full.is_some() || self.log().ran_out_of_space();
        Error::new(
            if is_full { ErrorCode::DiskFull } else { ErrorCode::StorageFailed },
            format!("the replica failed ({why}) and is being reopened; requests in flight may or may not be in the log: try again"),
        )
        .with_partition(self.config.tp.partition)
    }

    /// Stops the replica because of `ended`, a failure that happened outside of `Replica::step`, such as an I/O error
    /// on the hard-state file. Returns the actions that the caller must perform to fail all pending requests.
    pub fn fail(&mut self, ended: Ended) -> Effects<M> {
        let mut fx = Effects::default();
        if !self.has_ended {
            self.end(ended, &mut fx);
        }
        fx
    }

    /// Closes the replica. Returns the actions that the caller must carry out to fail all pending requests with
    /// `error`.
    pub fn close(&mut self, error: &Error) -> Effects<M> {
        let mut fx = Effects::default();
        self.fail_all_callers(error, &mut fx);
        self.has_ended = true;
        fx
    }

    pub(super) fn end(&mut self, ended: Ended, fx: &mut Effects<M>) {
        let why = ended.to_string();
        self.disk_full = names_full_disk(&why).then(|| why.as_str().into());
        let error = self.ended_error(&why);
        // Drops this step's other effects. Answers that were already given stay valid.
        fx.send_now.clear();
        fx.hard_state = None;
        fx.flush = None;
        fx.checkpoint = None;
        fx.fetches.clear();
        fx.count = None;
        fx.offered = None;
        self.fail_all_callers(&error, fx);
        self.has_ended = true;
        fx.ended = Some(ended);
    }

    fn fail_all_callers(&mut self, error: &Error, fx: &mut Effects<M>) {
        self.leadership.stop_serving();
        self.parked.fail_all(error, &mut fx.answers);
        self.reads.fail_all(error, &mut fx.answers);
        self.linearizable.fail_all(error, &mut fx.answers);
        self.archive_waits.fail_all(error, &mut fx.answers);
        if let Some(LeadershipTransfer { reply, .. }) = self.transfer.take().map(|transfer| *transfer) {
            fx.answers.push(Answer::ChangeMembership { reply, result: Err(error.clone()) });
        }
        fx.answers.extend(std::mem::take(&mut self.held).into_iter().filter_map(|event| event.refused(error.clone())));
    }

    /// Returns why the replica cannot serve client requests, or `None` if it is the leader and ready.
    pub(super) fn unavailable(&self) -> Option<Error> {
        if self.leadership.is_serving() {
            return None;
        }
        let (code, message) = match self.raft.role() {
            StateRole::Leader => {
                (ErrorCode::LeaderNotReady, "the leader was just elected and is not ready yet; try again")
            }
            _ if self.is_only_voter() => (ErrorCode::LeaderNotReady, "the partition is being opened; try again"),
            _ if self.raft.leader().is_some() => {
                (ErrorCode::NotLeader, "this broker does not lead the partition; look up the leader and try again")
            }
            _ => (ErrorCode::NoLeader, "the partition has no leader at the moment; try again"),
        };
        Some(Error::new(code, message).with_partition(self.config.tp.partition))
    }

    pub(super) fn handing_over(&self) -> Option<Error> {
        (!self.raft.takes_proposals()).then(|| {
            Error::new(ErrorCode::NotLeader, "leadership is being transferred; look up the leader and try again")
                .with_partition(self.config.tp.partition)
        })
    }
}
