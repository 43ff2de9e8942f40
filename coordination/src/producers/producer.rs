//! State of one producer in a partition.

use std::collections::VecDeque;

use flowstone_protocol::{
    BatchHeader, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId, RaftIndex, Sequence, Timestamp,
    TransactionNumber,
};
use flowstone_replication::MachineEntry;

/// Number of remembered batches per producer. A producer has at most this many batches in flight, so every repeated
/// batch is recognised.
pub(super) const BATCHES_MAX: usize = 5;

/// Sequence numbers, log position and timestamp of a record batch that a producer wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Batch {
    pub(super) first: Sequence,
    pub(super) last: Sequence,
    pub(super) base_offset: Offset,
    pub(super) index: RaftIndex,
    pub(super) timestamp: Timestamp,
}

impl Batch {
    /// Returns the offset of the batch's last record.
    pub(super) fn last_offset(&self) -> Offset {
        self.base_offset.plus(steps(self.first, self.last).into())
    }
}

/// Details of the commit or abort marker that ended a producer's last transaction in this partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ended {
    /// Producer epoch in the commit or abort marker of the producer's last transaction. The producer uses this epoch
    /// for its next transaction.
    pub(super) epoch: ProducerEpoch,
    pub(super) commit: bool,
    pub(super) coordinator: LeaderEpoch,
    /// Offset of the commit or abort marker that ended the transaction.
    pub(super) offset: Offset,
    pub(super) index: RaftIndex,
    pub(super) timestamp: Timestamp,
}

/// State carried over to a producer's next transaction when the epoch is not bumped (transaction protocol version 1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Continuation {
    /// Number of the producer's last committed or aborted transaction. Transaction numbers tell apart the transactions
    /// that share one producer epoch.
    pub(super) ended: TransactionNumber,
    /// Sequence number with which the first batch of the producer's next transaction must begin.
    pub(super) next: Sequence,
}

/// Summary of one producer's state in a partition, for display to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveProducer {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
    /// Last sequence number written in this epoch; [`Sequence::NONE`] if there is none.
    pub last_sequence: Sequence,
    /// Timestamp of the producer's last batch or marker.
    pub last_timestamp: Timestamp,
    /// Epoch of the transaction coordinator that wrote this producer's last commit or abort marker;
    /// [`LeaderEpoch::NONE`] if there is no marker.
    pub coordinator: LeaderEpoch,
    /// First offset of the producer's open transaction.
    pub open_since: Option<Offset>,
}

/// State that a partition keeps for one idempotent or transactional producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Producer {
    pub(super) epoch: ProducerEpoch,
    /// The producer's last batches in its current epoch, oldest first, at most [`BATCHES_MAX`]. A commit or abort
    /// marker clears the list.
    pub(super) batches: VecDeque<Batch>,
    /// Whether the producer writes only in transactions.
    pub(super) transactional: bool,
    /// First offset of the producer's open transaction; `None` if none is open.
    pub(super) open: Option<Offset>,
    pub(super) ended: Option<Ended>,
    /// State carried over to the producer's next transaction: the number of the last ended transaction, and the next
    /// sequence number. Set once a transaction has ended in this partition without an epoch bump.
    pub(super) continuation: Option<Continuation>,
    /// Raft index of the producer's last entry in the log.
    pub(super) last_index: RaftIndex,
    /// Whether the producer has not written since its topic came back from a deletion, or was restored or promoted.
    pub(super) predates_return: bool,
}

/// Change that one log entry (a record batch or a transaction marker) makes to a producer's state.
#[derive(Clone, Copy, Debug)]
pub(super) enum ProducerChange {
    Wrote { id: ProducerId, epoch: ProducerEpoch, transactional: bool, batch: Batch, is_copy: bool },
    Ended { id: ProducerId, ended: Ended, number: Option<TransactionNumber> },
}

impl ProducerChange {
    /// Returns how the record batch in `entry` changes its producer's state. Returns `None` for control batches and for
    /// batches without a producer id.
    pub(super) fn wrote(entry: &MachineEntry<'_>) -> Option<Self> {
        let header = entry.header;
        if header.producer_id == ProducerId::NONE || header.attributes.is_control() {
            return None;
        }
        let batch = Batch {
            first: header.base_sequence,
            last: header.last_sequence(),
            base_offset: entry.base_offset,
            index: entry.index,
            timestamp: header.max_timestamp,
        };
        let (id, epoch) = (header.producer_id, header.producer_epoch);
        Some(Self::Wrote { id, epoch, transactional: header.attributes.is_transactional(), batch, is_copy: false })
    }

    /// Like [`Self::wrote`], for a mirror's batch. It keeps only the producers without transactions, which may send a
    /// batch again after the promotion.
    pub(super) fn copied(entry: &MachineEntry<'_>) -> Option<Self> {
        let Self::Wrote { id, epoch, transactional: false, batch, .. } = Self::wrote(entry)? else { return None };
        Some(Self::Wrote { id, epoch, transactional: false, batch, is_copy: true })
    }

    /// Returns the change that a commit or abort marker makes to a producer's state. `entry` is the log entry that
    /// holds `marker`.
    pub(super) fn ended(entry: &MachineEntry<'_>, marker: &Marker) -> Self {
        let ended = Ended {
            epoch: marker.producer_epoch,
            commit: marker.commit,
            coordinator: marker.coordinator_epoch,
            offset: entry.base_offset,
            index: entry.index,
            timestamp: entry.header.max_timestamp,
        };
        Self::Ended { id: marker.producer_id, ended, number: marker.number }
    }

    pub(super) fn id(&self) -> ProducerId {
        match self {
            Self::Wrote { id, .. } | Self::Ended { id, .. } => *id,
        }
    }
}

impl Producer {
    /// Returns the empty state of a producer that the partition does not know: no epoch, batches or transaction.
    pub(super) fn unknown() -> Self {
        Self {
            epoch: ProducerEpoch::NONE,
            batches: VecDeque::new(),
            transactional: false,
            open: None,
            ended: None,
            continuation: None,
            last_index: RaftIndex::default(),
            predates_return: false,
        }
    }

    /// Updates the producer's state for one of its record batches or transaction markers. A new producer epoch clears
    /// the list of the producer's recent batches.
    pub(super) fn take(&mut self, said: &ProducerChange) {
        self.predates_return = matches!(said, ProducerChange::Wrote { is_copy: true, .. });
        match *said {
            ProducerChange::Wrote { epoch, transactional, batch, .. } => {
                self.enter(epoch);
                if self.batches.len() == BATCHES_MAX {
                    self.batches.pop_front();
                }
                self.batches.push_back(batch);
                self.transactional = transactional;
                if transactional {
                    self.open.get_or_insert(batch.base_offset);
                }
                self.last_index = batch.index;
            }
            ProducerChange::Ended { ended, number, .. } => {
                self.enter(ended.epoch);
                self.continuation = number.map(|ended| Continuation { ended, next: self.next_sequence() });
                self.batches.clear();
                self.transactional = true;
                self.open = None;
                self.ended = Some(ended);
                self.last_index = ended.index;
            }
        }
    }

    /// Sets the producer epoch. A change of the epoch clears the remembered batches, because sequence numbers then
    /// restart at 0.
    fn enter(&mut self, epoch: ProducerEpoch) {
        if self.epoch != epoch {
            self.epoch = epoch;
            self.batches.clear();
            self.continuation = None;
        }
    }

    /// Returns the sequence number with which the producer's next batch in its current epoch must begin.
    pub(super) fn next_sequence(&self) -> Sequence {
        let after_marker = || self.continuation.map_or(Sequence::new(0), |continuation| continuation.next);
        self.last().map_or_else(after_marker, |batch| batch.last.next())
    }

    /// Returns whether the producer has written all sequence numbers of `batch` in its current epoch.
    pub(super) fn has_written(&self, batch: &BatchHeader) -> bool {
        let Some(newest) = self.last().filter(|_| batch.producer_epoch == self.epoch) else { return false };
        let records_after_first = steps(batch.base_sequence, newest.last);
        // Each record takes an offset. So a sequence number that is further back than offset 0 was never used.
        !ahead_of(batch.base_sequence, newest.last)
            && (i64::from(batch.last_offset_delta)..=newest.last_offset().get()).contains(&records_after_first.into())
    }

    /// Returns the number that identifies the producer's last ended transaction in this partition, within the current
    /// producer epoch. Only transactions that share an epoch (Kafka's transaction protocol version 1) are numbered.
    pub(super) fn ended_number(&self) -> Option<TransactionNumber> {
        self.continuation.map(|continuation| continuation.ended)
    }

    pub(super) fn describe(&self, id: ProducerId) -> ActiveProducer {
        let timestamp = self.last().map(|batch| batch.timestamp).or(self.ended.map(|ended| ended.timestamp));
        ActiveProducer {
            id,
            epoch: self.epoch,
            last_sequence: self.last().map_or(Sequence::new(self.next_sequence().get() - 1), |batch| batch.last),
            last_timestamp: timestamp.unwrap_or(Timestamp::NONE),
            coordinator: self.ended.map_or(LeaderEpoch::NONE, |ended| ended.coordinator),
            open_since: self.open,
        }
    }

    pub(super) fn last(&self) -> Option<&Batch> {
        self.batches.back()
    }
}

/// Returns the number of steps from the sequence number `from` forward to `to`. Sequence numbers wrap at 2^31.
fn steps(from: Sequence, to: Sequence) -> i32 {
    to.get().wrapping_sub(from.get()) & i32::MAX
}

/// Returns whether sequence number `a` comes after `b`, that is, whether it is less than 2^30 steps ahead.
pub(super) fn ahead_of(a: Sequence, b: Sequence) -> bool {
    (1..1 << 30).contains(&steps(b, a))
}
