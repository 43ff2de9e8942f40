//! Linearizable reads and other answers that wait until a majority has confirmed that this replica still leads.

use flowstone_protocol::{Error, ErrorCode, RaftIndex};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::state::Linearizable;
use super::{PARKED_MAX, Replica};
use crate::effects::{Effects, Ended};
use crate::raft_adapter;
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    /// Queues the request `waiting`, to be answered once a majority confirms that this replica is still the leader.
    pub(super) fn linearize(&mut self, waiting: Linearizable, fx: &mut Effects<M>) {
        let refusal = self.unavailable().or_else(|| {
            (self.linearizable.len() >= PARKED_MAX).then(|| self.overloaded("too many linearizable reads are waiting"))
        });
        match refusal {
            Some(error) => fx.answers.push(waiting.failed(error)),
            None if is_injected(Bug::ReadWithoutQuorum) => {
                fx.answers.push(waiting.confirmed(self.log().high_watermark()));
            }
            None => self.linearizable.push(waiting),
        }
    }

    /// Sends the held-back responses for which a ReadIndex round has confirmed this replica's leadership. Starts a new
    /// round for the responses that still need a confirmation.
    pub(super) fn settle_linearizable_reads(&mut self, fx: &mut Effects<M>) -> Result<(), Ended> {
        if self.linearizable.is_empty() {
            return Ok(());
        }
        let high_watermark = self.log().high_watermark();
        self.linearizable.answer(self.applied, high_watermark, &mut fx.answers);
        if !self.raft.can_confirm_reads() {
            let text = "this replica was removed from the partition; look up the leader and try again";
            let error = Error::new(ErrorCode::NotLeader, text).with_partition(self.config.tp.partition);
            self.linearizable.fail_all(&error, &mut fx.answers);
        } else if self.leadership.is_serving()
            && let Some(request) = self.linearizable.next_request()
        {
            self.raft.read_index(request)?;
        }
        Ok(())
    }

    /// Handles the results of Raft ReadIndex requests. Each result confirms that this replica is still the leader, so
    /// the responses that were waiting for that confirmation may be sent.
    pub(super) fn confirm_leadership(&mut self, states: Vec<raft::ReadState>) {
        for state in states {
            if let Some(request) = raft_adapter::request_of(&state.request_ctx) {
                self.linearizable.confirm(request, RaftIndex::new(state.index));
            }
        }
    }
}

/// Returns whether a produce error tells the producer that the log lacks this batch for good, or earlier ones. A
/// deposed leader must not send such an error, because the new leader may have those batches. The error would then
/// cause the producer to write a duplicate.
pub(super) fn reports_missing_batches(error: &Error) -> bool {
    use ErrorCode::{OutOfOrderSequence, ProducerExpired, QueueFull, TopicReadOnly, UnknownProducer};
    matches!(error.code, OutOfOrderSequence | UnknownProducer | ProducerExpired | TopicReadOnly | QueueFull)
}
