//! Adapts the state of producers from a backup to the log that continues the backup.

use flowstone_protocol::{LeaderEpoch, Marker, Offset};

use super::forgotten::Forgotten;
use super::producer::Producer;
use super::{LoggedStart, Producers};

impl Producers {
    /// Adapts a state from a backup to a restored log, which has the offsets from `log_start` to before `end`.
    ///
    /// It keeps the aborted and the open transactions, and the producers without transactions, which may send a batch
    /// again. Those are marked as after a deletion, because they may also begin again:
    ///
    /// 1. A producer writes sequences 0 to 9 to a topic, which is then restored under another name.
    /// 2. The producer sends its first batch, with sequence 0, to the restored topic.
    /// 3. Without the mark, that batch would be acknowledged as a duplicate and never stored.
    pub fn continue_restored(&mut self, log_start: Offset, end: Offset) {
        let records_end = self.records_end(log_start);
        let known = &mut self.committed;
        known.logged_start = Some(LoggedStart { log_start, records_end });
        known.trim(log_start);
        known.producers.retain(|_, producer| {
            let has_records = producer.batches.iter().all(|batch| (log_start..end).contains(&batch.base_offset));
            producer.predates_return = !producer.transactional;
            producer.open.is_some() || (!producer.transactional && has_records)
        });
        known.idle.retain(|_, id| known.producers.contains_key(id));
        known.forgotten = Forgotten::default();
        known.restored_to = end;
        known.returns = 0;
        self.counts.publish(&self.committed.transactions);
        self.restore_writers();
        self.queues.continue_restored(end);
    }

    /// Returns whether the last batch of `producer` is from a backup or a mirror's source, which may have had more.
    pub(super) fn may_lack_batches_of(&self, producer: &Producer) -> bool {
        let taken_to = self.committed.restored_to.max(self.writers().copied_to.unwrap_or(Offset::ZERO));
        producer.predates_return && producer.last().is_some_and(|batch| batch.base_offset < taken_to)
    }

    /// Treats the open transactions that begin below `offset` like those of a backup: no coordinator ends them.
    pub fn orphan_transactions(&mut self, offset: Offset) {
        self.committed.restored_to = self.committed.restored_to.max(offset);
    }

    /// Returns an abort marker for each transaction that was open in the backup and is still open.
    ///
    /// The markers keep the producers' epochs and have the lowest coordinator epoch. So they fence neither a producer
    /// nor a coordinator that has outlived the backup.
    pub fn orphan_aborts(&self) -> Vec<Marker> {
        let orphans = self.committed.transactions.open_below(self.committed.restored_to);
        let markers = orphans.filter_map(|(first, producer_id)| {
            let producer_epoch = self.known(producer_id).filter(|producer| producer.open == Some(first))?.epoch;
            Some(Marker {
                producer_id,
                producer_epoch,
                number: None,
                commit: false,
                coordinator_epoch: LeaderEpoch::new(0),
            })
        });
        markers.collect()
    }
}
