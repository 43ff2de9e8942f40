//! Enforces the holds of queues on the leader: retention stops at their oldest job, and producers at their bound.

use flowstone_protocol::{Error, ErrorCode, Offset};
use flowstone_storage::QueueHold;

use super::Replica;
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    /// Returns the offset from which retention must keep the log; `None` if no queue holds a record.
    pub(super) fn held_from(&mut self) -> Option<Offset> {
        let lowest = self.log().config().holds.iter().map(|hold| self.lowest_unfinished(hold)).min()?;
        // A queue does not store that it has passed control batches, so these alone must not keep a segment.
        self.raft.log_mut().may_have_records_from(lowest).then_some(lowest)
    }

    /// Fails with `QUEUE_FULL` if a queue holds as much as it may. The new batch does not count, so that a queue
    /// without jobs takes a batch of any size.
    pub(super) fn check_holds(&mut self) -> Result<(), Error> {
        if self.log().config().holds.is_empty() {
            return Ok(());
        }
        let holds = self.log().config().holds.clone();
        for hold in holds.iter() {
            let oldest = self.lowest_unfinished(hold);
            let bytes = self.raft.log_mut().held_bytes(oldest);
            if bytes >= hold.bytes_max {
                let partition = self.config.tp.partition;
                let message = format!(
                    "queue `{}` is full: it holds {bytes} bytes from its oldest job on, which is at offset {oldest} of \
                     partition {partition}, and its `flowstone.hold.bytes` is {}; send again when workers have finished \
                     that job, or drop it with `flowstone queue drop`, or raise the bound",
                    hold.name.escape_debug(),
                    hold.bytes_max
                );
                return Err(Error::new(ErrorCode::QueueFull, message).with_partition(partition));
            }
        }
        Ok(())
    }

    fn lowest_unfinished(&self, hold: &QueueHold) -> Offset {
        self.machine.lowest_unfinished(hold).or(hold.start).unwrap_or(Offset::ZERO).max(self.log().log_start())
    }
}
