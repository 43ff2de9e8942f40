//! Enforces the holds of queues and tables. Retention and compaction stop at their oldest unfinished record. At a
//! hold's bound, either producers are refused or the hold gives way.

use flowstone_protocol::{Error, ErrorCode, Offset, Timestamp};
use flowstone_storage::{HoldBound, QueueHold};

use super::Replica;
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    /// Returns the offset from which retention must keep the log; `None` if no record is held.
    pub(super) fn held_from_retention(&mut self, now: Timestamp) -> Option<Offset> {
        self.held_from(|replica, oldest| replica.expired_bytes(oldest, now))
    }

    /// Returns the offset from which compaction must leave the log as it is; `None` if no record is held.
    pub(super) fn held_from_compaction(&mut self) -> Option<Offset> {
        self.log().config().compaction?;
        self.held_from(|replica, oldest| replica.raft.log_mut().uncompacted_excess(oldest))
    }

    /// Returns how many of the bytes from `from` on only a hold keeps from retention or compaction.
    pub(super) fn overdue_bytes(&mut self, from: Offset, now: Timestamp) -> u64 {
        self.expired_bytes(from, now).max(self.raft.log_mut().uncompacted_excess(from))
    }

    /// Fails with `QUEUE_FULL` if a queue holds as much as it may. The new batch does not count, so that a queue
    /// without jobs takes a batch of any size.
    pub(super) fn check_holds(&mut self, now: Timestamp) -> Result<(), Error> {
        if self.log().config().holds.is_empty() {
            return Ok(());
        }
        let holds = self.log().config().holds.clone();
        for hold in holds.iter().filter(|hold| hold.bound != HoldBound::Yielding) {
            let oldest = self.lowest_unfinished(hold);
            let backlog = self.raft.log_mut().held_bytes(oldest);
            if backlog < hold.bytes_max {
                continue;
            }
            let (bytes, which, setting) = match hold.bound {
                HoldBound::Backlog => (backlog, "bytes", "its `flowstone.hold.bytes`"),
                _ => (self.overdue_bytes(oldest, now), "overdue bytes", "the topic's `flowstone.hold.overdue.bytes`"),
            };
            if bytes >= hold.bytes_max {
                let partition = self.config.tp.partition;
                let message = format!(
                    "queue `{}` is full: it holds {bytes} {which} from its oldest job on, which is at offset {oldest} of \
                     partition {partition}, and {setting} is {}; send again when workers have finished that job, or \
                     drop it with `flowstone queue drop`, or raise the bound",
                    hold.name.escape_debug(),
                    hold.bytes_max
                );
                return Err(Error::new(ErrorCode::QueueFull, message).with_partition(partition));
            }
        }
        Ok(())
    }

    /// Returns the lowest held offset. Leaves out the holds that give way because `overdue` has reached their bound.
    fn held_from(&mut self, overdue: impl Fn(&mut Self, Offset) -> u64) -> Option<Offset> {
        let holds = self.log().config().holds.clone();
        let in_force = holds.iter().filter_map(|hold| {
            let oldest = self.lowest_unfinished(hold);
            (hold.bound != HoldBound::Yielding || overdue(self, oldest) < hold.bytes_max).then_some(oldest)
        });
        let lowest = in_force.min()?;
        // A queue does not store that it has passed control batches, so these alone must not keep a segment.
        self.raft.log_mut().may_have_records_from(lowest).then_some(lowest)
    }

    fn expired_bytes(&mut self, from: Offset, now: Timestamp) -> u64 {
        // During a pause, the retention has no time limit.
        let (retention, earliest) = (self.retention(), self.expiry.earliest(now).unwrap_or(now));
        self.raft.log_mut().expired_bytes(from, &retention, earliest)
    }

    fn lowest_unfinished(&self, hold: &QueueHold) -> Offset {
        self.machine.lowest_unfinished(hold).or(hold.start).unwrap_or(Offset::ZERO).max(self.log().log_start())
    }
}
