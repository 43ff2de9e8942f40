//! Lets go of a partition's erased records. The status of an erasure waits for that.
//!
//! Records are in the dispatcher's blocks, in the workers' unsent deliveries, and in the dead letters that are being
//! written.

use flowstone_broker_node::partitions::holders::Holder;
use flowstone_protocol::RaftIndex;
use flowstone_queues::Slot;
use futures::FutureExt;

use super::{Done, Task};
use crate::messages::Erased;

/// How far one load of a partition has followed the erasures.
pub(super) struct Kept {
    holder: Holder,
    /// The last step that the dispatcher knows.
    reported_to: RaftIndex,
    /// The last step that the workers know.
    recalled_to: RaftIndex,
    writes_letters: bool,
}

impl Task {
    /// Begins to follow the erasures of a partition that was just loaded.
    pub(super) fn follow_erasures(&mut self, slot: Slot) {
        let partition = self.partitions[&slot.tp].partition();
        let holder = partition.holders().register(format!("the queue `{}`", self.queue.name), &partition.replica);
        let none = RaftIndex::new(0);
        self.led(slot.tp).kept = Some(Kept { holder, reported_to: none, recalled_to: none, writes_letters: false });
        self.erasures_changed(slot);
    }

    /// Reports the erasures, and makes the task run after their next step.
    pub(super) fn erasures_changed(&mut self, slot: Slot) {
        let reported_to = self.report_erasures(slot);
        let next = self.partitions[&slot.tp].partition().replica.erases_after(reported_to);
        self.begin(slot.tp, next.map(move |()| Done::Erased(slot)).boxed());
    }

    /// Tells the dispatcher of the steps that it does not know. Returns the last step.
    pub(super) fn report_erasures(&mut self, slot: Slot) -> RaftIndex {
        let erasures = self.partitions[&slot.tp].partition().replica.erasures();
        let last = erasures.last_index();
        if std::mem::replace(&mut self.kept(slot).reported_to, last) != last {
            self.dispatcher.erased(slot, erasures.clone(), self.now());
            self.erased.push(Erased { tp: slot.tp, erasures });
        }
        last
    }

    /// Takes the erased records back from the workers. It follows the poll, whose deliveries may be older than a report.
    pub(super) fn recall_erased(&mut self) {
        for erased in std::mem::take(&mut self.erased) {
            self.roster.erased(&erased);
            if let Some(kept) = self.partitions.get_mut(&erased.tp).and_then(|led| led.kept.as_mut()) {
                kept.recalled_to = erased.erasures.last_index();
                kept.release();
            }
        }
    }

    /// Notes that a write of dead letters begins or ends.
    pub(super) fn set_writes_letters(&mut self, slot: Slot, writes_letters: bool) {
        let kept = self.kept(slot);
        kept.writes_letters = writes_letters;
        kept.release();
    }

    fn kept(&mut self, slot: Slot) -> &mut Kept {
        self.led(slot.tp).kept.as_mut().expect("the jobs of a load end with it")
    }
}

impl Kept {
    fn release(&self) {
        if !self.writes_letters {
            self.holder.release_to(self.recalled_to);
        }
    }
}
