//! Leadership transfers: on request, or because the leader's disk is slow.

use flowstone_protocol::{Error, ErrorCode, ReplicaId};

use super::Replica;
use super::state::LeadershipTransfer;
use crate::effects::{Answer, Effects, Ended};
use crate::peer::PeerMessage;
use crate::reply::Reply;
use crate::state_machine::Machine;

/// Factor by which a leader's flush must be slower than a follower's acknowledgement for that follower to take over.
/// On equal disks it stays below that, even if it waits for another flush and includes the folder.
const TIMES_SLOWER: u64 = 5;
/// Timeout of a leadership transfer to a fast replica, in ticks.
const TRANSFER_TICKS: u64 = 20;
/// Ticks for which a replica keeps an order to take over. The leader waits longer than that for its election.
const TAKE_OVER_TICKS: u64 = 3;

impl<M: Machine> Replica<M> {
    pub(super) fn transfer_leader(
        &mut self,
        to: Option<ReplicaId>,
        reply: Reply<Result<(), Error>>,
        fx: &mut Effects<M>,
    ) -> Result<(), Ended> {
        let partition = self.config.tp.partition;
        let to = to.or_else(|| self.raft.best_successor());
        let result = match (self.unavailable(), to) {
            (Some(error), _) => Err(error),
            (None, _) if self.transfer.is_some() => {
                Err(self.overloaded("a leadership transfer is already in progress"))
            }
            (None, None) => {
                Err(Error::new(ErrorCode::NoLeader, "no other voter can lead; try again when one is available")
                    .with_partition(partition))
            }
            (None, Some(to)) if to == self.config.replica => Ok(()),
            // The target may be the replica that is being removed. It would take over, apply its removal, and then lead
            // a group of which it is no member.
            (None, _) if self.raft.has_pending_change() => {
                Err(self.overloaded("a membership change of this partition is in progress"))
            }
            (None, Some(to)) if !self.members.current().votes(to) => Err(Error::new(
                ErrorCode::InvalidRequest,
                format!("replica {to} cannot lead because it is not a voter"),
            )
            .with_partition(partition)),
            (None, Some(to)) => {
                self.raft.transfer_leader(to)?;
                let until = self.raft.ticks() + TRANSFER_TICKS + self.raft.slow_transfer_ticks(to);
                self.transfer = Some(Box::new(LeadershipTransfer { reply, to, until }));
                return Ok(());
            }
        };
        fx.answers.push(Answer::ChangeMembership { reply, result });
        Ok(())
    }

    /// Transfers leadership to another replica if a flush takes too long on this leader's disk.
    ///
    /// A slow leader stalls the partition, because a leader acknowledges writes only after its own flush, even if a
    /// majority has flushed. No election replaces such a leader, as it still sends heartbeats. The successor is the
    /// replica that has flushed the most entries. It must be ahead of the leader, and much faster. If all disks are
    /// slow, a follower is often ahead by chance, and a transfer gains nothing.
    pub(super) fn leave_slow_disk(&mut self, fx: &mut Effects<M>) -> Result<(), Ended> {
        if !self.flushes.is_slow(self.raft.ticks())
            || !self.raft.takes_proposals()
            || self.transfer.is_some()
            // The target may be the replica that is being removed.
            || self.raft.has_pending_change()
            || !self.is_flush_waited_for()
        {
            return Ok(());
        }
        let persisted = self.raft.persisted();
        let Some(to) = self.raft.best_successor_beyond(persisted) else { return Ok(()) };
        if self.flushes.running_for(self.raft.ticks()) < TIMES_SLOWER * self.raft.delay_of(to) {
            return Ok(());
        }
        tracing::warn!(tp = %self.config.tp, %to, "a flush takes too long on this broker: transferring leadership");
        fx.is_disk_slow = true;
        self.flushes.defer_slow(self.raft.ticks());
        Ok(self.raft.transfer_leader(to)?)
    }

    /// Handles the leader's order to begin an election at once.
    ///
    /// Raft ignores the order until the replica has applied the last change of members. In a move it follows that
    /// change directly, and can overtake the news of its commit. The leader would then refuse writes for a whole election
    /// timeout. So the order is kept for a moment, which to Raft is a delay in the network.
    pub(super) fn take_over(&mut self, order: PeerMessage) -> Result<(), Ended> {
        self.raft.step(order.clone())?;
        if self.follows(order.from, order.term) {
            self.take_over = Some(Box::new((order, self.raft.ticks() + TAKE_OVER_TICKS)));
        }
        Ok(())
    }

    /// Repeats a kept order to take over. Returns whether an election has begun.
    pub(super) fn retry_take_over(&mut self) -> Result<bool, Ended> {
        let Some(kept) = self.take_over.take() else { return Ok(false) };
        let (order, until) = &*kept;
        if self.raft.ticks() > *until || !self.follows(order.from, order.term) || self.guard.is_suspect() {
            return Ok(false);
        }
        // Raft gets no message while a cut of the log waits.
        if !self.truncation.is_waiting() {
            self.raft.step(order.clone())?;
        }
        let is_ignored = self.follows(order.from, order.term);
        self.take_over = is_ignored.then_some(kept);
        Ok(!is_ignored)
    }

    /// Answers the request for a leadership transfer once another replica leads or the time limit is reached.
    pub(super) fn settle_transfer(&mut self, fx: &mut Effects<M>) {
        let Some(transfer) = &self.transfer else { return };
        let failed = || {
            Err(Error::new(
                ErrorCode::TimedOut,
                format!("replica {} did not become leader in time; try again, or choose another replica", transfer.to),
            )
            .with_partition(self.config.tp.partition))
        };
        let result = match (self.raft.is_leader(), self.raft.leader()) {
            (true, _) if self.raft.transferee().is_some() => return,
            (true, _) => failed(),
            (false, Some(leader)) if leader != self.config.replica => Ok(()),
            (false, _) if self.raft.ticks() >= transfer.until => failed(),
            (false, _) => return,
        };
        if let Some(LeadershipTransfer { reply, .. }) = self.transfer.take().map(|transfer| *transfer) {
            fx.answers.push(Answer::ChangeMembership { reply, result });
        }
    }
}
