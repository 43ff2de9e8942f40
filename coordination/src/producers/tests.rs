mod queues;
mod requests;
mod writers;

use std::collections::VecDeque;

use flowstone_protocol::control::{encode_marker, log_start_payload};
use flowstone_protocol::{Compression, LeaderEpoch, ProducerEpoch, RecordBatchBuilder, Term};
use flowstone_replication::Machine;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::partition_machine::PartitionMachine;

/// A log entry that is appended but not committed yet. For a transaction marker, it also holds the marker's bytes.
#[derive(Clone, Debug)]
struct InFlight {
    header: BatchHeader,
    offset: Offset,
    index: RaftIndex,
    marker: Option<Bytes>,
}

impl InFlight {
    fn entry(&self) -> MachineEntry<'_> {
        let body = self.marker.as_ref().map_or(MachineBody::Header, MachineBody::Records);
        MachineEntry { index: self.index, term: Term::new(1), base_offset: self.offset, header: &self.header, body }
    }
}

/// A partition with one replica. Each appended batch gets the next offset and index.
#[derive(Default)]
struct Partition {
    producers: Producers,
    in_flight: VecDeque<InFlight>,
    end: i64,
    index: u64,
    high_watermark: i64,
    /// Transaction number that the test attaches to each batch and marker. It distinguishes transactions that share a
    /// producer epoch.
    number: Option<TransactionNumber>,
}

type Sent = Result<i64, Result<i64, ErrorCode>>;

fn transactional() -> flowstone_protocol::Attributes {
    let mut batch = RecordBatchBuilder::new(Compression::None).transactional();
    batch.append(Timestamp::new(1), None, None, []).expect("fits");
    BatchHeader::parse(&batch.build()).expect("built here").attributes
}

/// Returns the result that a test expects when a batch is refused with the error `code`.
fn refused(code: ErrorCode) -> Sent {
    Err(Err(code))
}

fn header(id: i64, epoch: i16, first: i32, records: i32) -> BatchHeader {
    let mut batch = RecordBatchBuilder::new(Compression::None).producer(
        ProducerId::new(id),
        ProducerEpoch::new(epoch),
        Sequence::new(first),
    );
    for _ in 0..records {
        batch.append(Timestamp::new(1), None, Some(b"x"), []).expect("fits");
    }
    BatchHeader::parse(&batch.build()).expect("built here")
}

impl Partition {
    /// Sends a batch of `records` records from producer `id`, starting at sequence number `first`. Returns `Ok(offset)`
    /// if it was appended, `Err(Ok(offset))` for a duplicate, and `Err(Err(code))` if it was refused.
    fn send(&mut self, id: i64, epoch: i16, first: i32, records: i32) -> Sent {
        self.take(header(id, epoch, first, records))
    }

    /// Sends a transactional batch with one record from producer `id`. `first` is the record's sequence number.
    fn write(&mut self, id: i64, epoch: i16, first: i32) -> Sent {
        let mut header = header(id, epoch, first, 1);
        header.attributes = transactional();
        self.take(header)
    }

    fn take(&mut self, header: BatchHeader) -> Sent {
        let admission = self.producers.admit(&header, self.number);
        self.told(admission, header, None)
    }

    /// Commits or aborts the transaction of producer `id`, with a marker that has this producer epoch and coordinator
    /// epoch 1.
    fn end(&mut self, id: i64, epoch: i16, commit: bool) -> Sent {
        self.end_by(1, id, epoch, commit)
    }

    fn end_by(&mut self, coordinator: i32, id: i64, epoch: i16, commit: bool) -> Sent {
        let marker = Marker {
            producer_id: ProducerId::new(id),
            producer_epoch: ProducerEpoch::new(epoch),
            number: self.number,
            commit,
            coordinator_epoch: LeaderEpoch::new(coordinator),
        };
        let admission = self.producers.admit_marker(&marker);
        let bytes = encode_marker(&marker, Timestamp::new(1));
        self.told(admission, BatchHeader::parse(&bytes).expect("built here"), Some(bytes))
    }

    fn told(&mut self, admission: Admission, header: BatchHeader, marker: Option<Bytes>) -> Sent {
        match admission {
            Admission::Append => {
                let offset = Offset::new(self.end);
                self.index += 1;
                self.in_flight.push_back(InFlight { header, offset, index: RaftIndex::new(self.index), marker });
                self.producers.appended(&self.in_flight[self.in_flight.len() - 1].entry());
                self.end += header.offsets();
                Ok(offset.get())
            }
            Admission::Duplicate { base_offset, .. } => Err(Ok(base_offset.get())),
            Admission::Refuse(error) => Err(Err(error.code)),
        }
    }

    fn commit(&mut self, batches: usize) {
        for appended in self.in_flight.drain(..batches) {
            self.producers.committed(&appended.entry());
            self.high_watermark = appended.header.next_offset().get().max(appended.offset.get() + 1);
        }
    }

    fn commit_all(&mut self) {
        self.commit(self.in_flight.len());
    }

    /// Appends and commits a control batch.
    fn control(&mut self, ctype: ControlType, payload: Bytes) {
        self.commit_all();
        let header = header(-1, -1, -1, 1);
        self.index += 1;
        let body = MachineBody::Control { ctype, payload: &payload };
        let (index, base_offset) = (RaftIndex::new(self.index), Offset::new(self.end));
        self.producers.committed(&MachineEntry { index, term: Term::new(1), base_offset, header: &header, body });
        self.end += 1;
        self.high_watermark = self.end;
    }

    /// Advances the time until idle producers have expired.
    fn expire(&mut self) {
        self.commit_all();
        let (first, later) = (Timestamp::new(0), Timestamp::new(0).after(Producers::EXPIRATION));
        assert_eq!(self.producers.expired(first), None, "nobody was seen idle yet");
        if let Some(payload) = self.producers.expired(later) {
            self.control(ControlType::ProducerExpiry, payload);
        }
    }

    fn stable(&self) -> i64 {
        self.producers.last_stable_offset(Offset::new(self.high_watermark)).get()
    }

    fn aborted(&self, from: i64, to: i64) -> Vec<(i64, i64)> {
        let aborted = self.producers.aborted_between(Offset::new(from), Offset::new(to));
        aborted.into_iter().map(|(id, first)| (id.get(), first.get())).collect()
    }
}

#[test]
fn next_batch_follows_committed_and_in_flight_ones() {
    let mut partition = Partition::default();
    assert_eq!(partition.send(7, 0, 0, 3), Ok(0));
    assert_eq!(partition.send(7, 0, 3, 2), Ok(3));
    assert_eq!(partition.send(7, 0, 3, 2), Err(Ok(3)), "a duplicate of what is in flight");
    partition.commit(2);
    assert_eq!(partition.send(7, 0, 0, 3), Err(Ok(0)), "a duplicate of what is committed");
    assert_eq!(partition.send(7, 0, 5, 1), Ok(5));
    assert_eq!(partition.send(8, 0, 0, 1), Ok(6), "another producer");
    assert_eq!(partition.send(-1, -1, -1, 1), Ok(7), "no producer");
}

#[test]
fn sequence_gap_and_unknown_producer_are_refused() {
    let mut partition = Partition::default();
    assert_eq!(partition.send(7, 0, 5, 1), Err(Err(ErrorCode::UnknownProducer)));
    assert_eq!(partition.send(7, 0, 0, 3), Ok(0));
    assert_eq!(partition.send(7, 0, 4, 1), Err(Err(ErrorCode::OutOfOrderSequence)));
}

#[test]
fn only_committed_records_are_called_duplicates() {
    let mut partition = Partition::default();
    assert_eq!(partition.send(7, 0, 0, 3), Ok(0));
    assert_eq!(partition.send(7, 0, 0, 2), Err(Err(ErrorCode::Overloaded)), "appended, but not committed");
    partition.commit(1);
    for (first, count, code) in [
        (0, 2, ErrorCode::DuplicateSequence),
        (1, 2, ErrorCode::DuplicateSequence),
        (0, 4, ErrorCode::OutOfOrderSequence),
        (2, 2, ErrorCode::OutOfOrderSequence),
        (i32::MAX - 9, 1, ErrorCode::OutOfOrderSequence),
        (i32::MAX, 2, ErrorCode::OutOfOrderSequence),
    ] {
        assert_eq!(partition.send(7, 0, first, count), Err(Err(code)), "{count} from {first}");
    }
}

#[test]
fn repeat_of_last_five_batches_is_duplicate() {
    let mut partition = Partition::default();
    for first in 0..6 {
        assert_eq!(partition.send(7, 0, first, 1), Ok(i64::from(first)));
    }
    let check = |partition: &mut Partition, older: ErrorCode| {
        assert_eq!(partition.send(7, 0, 0, 1), Err(Err(older)));
        for first in 1..6 {
            assert_eq!(partition.send(7, 0, first, 1), Err(Ok(i64::from(first))));
        }
    };
    check(&mut partition, ErrorCode::Overloaded);
    partition.commit(6);
    check(&mut partition, ErrorCode::DuplicateSequence);
}

#[test]
fn old_epoch_is_fenced() {
    let mut partition = Partition::default();
    assert_eq!(partition.send(7, 1, 0, 1), Ok(0));
    assert_eq!(partition.send(7, 0, 1, 1), Err(Err(ErrorCode::ProducerFenced)));
    assert_eq!(partition.send(7, 2, 1, 1), Err(Err(ErrorCode::OutOfOrderSequence)));
    assert_eq!(partition.send(7, 2, 0, 1), Ok(1));
    assert_eq!(partition.send(7, 1, 1, 1), Err(Err(ErrorCode::ProducerFenced)));
    partition.commit(2);
    assert_eq!(partition.send(7, 2, 0, 1), Err(Ok(1)));
}

#[test]
fn sequence_after_maximum_is_zero() {
    let mut partition = Partition::default();
    assert_eq!(partition.send(7, 0, 0, 1), Ok(0));
    partition.commit(1);
    // The same state as after 2^31 - 3 records: the last batch before the wrap ends at MAX - 1.
    let newest = partition.producers.committed.producers.get_mut(&ProducerId::new(7)).expect("known");
    newest.batches[0].first = Sequence::new(i32::MAX - 1);
    newest.batches[0].last = Sequence::new(i32::MAX - 1);
    assert_eq!(partition.send(7, 0, i32::MAX, 3), Ok(1), "MAX, 0, 1");
    assert_eq!(partition.send(7, 0, 3, 1), Err(Err(ErrorCode::OutOfOrderSequence)));
    assert_eq!(partition.send(7, 0, 2, 1), Ok(4));
    assert_eq!(partition.send(7, 0, i32::MAX, 3), Err(Ok(1)));
}

#[test]
fn step_down_drops_in_flight_batches() {
    let mut partition = Partition::default();
    assert_eq!(partition.send(7, 0, 0, 1), Ok(0));
    partition.commit(1);
    assert_eq!(partition.send(7, 0, 1, 1), Ok(1));
    partition.producers.step_down();
    partition.in_flight.clear();
    assert_eq!(partition.send(7, 0, 2, 1), Err(Err(ErrorCode::OutOfOrderSequence)));
    assert_eq!(partition.send(7, 0, 1, 1), Ok(2));
}

#[test]
fn checkpoint_restores_committed_state() {
    let mut partition = Partition::default();
    for first in 0..7 {
        partition.send(7, 3, first, 1).expect("in order");
    }
    partition.send(8, 0, 0, 4).expect("in order");
    partition.commit(7);
    let bytes = partition.producers.checkpoint();
    let mut restored = Producers::default();
    restored.restore(&bytes).expect("own bytes");
    assert_eq!(restored.committed, partition.producers.committed);
    assert!(restored.overlay.is_empty() && !restored.committed.producers.contains_key(&ProducerId::new(8)));
    assert_eq!(restored.checkpoint(), bytes);
    assert!(restored.restore(b"\xff\xff").is_err());
    restored.restore(b"").expect("from nothing");
    assert_eq!(restored.committed, Known::default());
}

#[test]
fn open_transaction_holds_last_stable_offset() {
    let mut partition = Partition::default();
    assert_eq!(partition.send(-1, -1, -1, 1), Ok(0));
    assert_eq!(partition.write(7, 0, 0), Ok(1));
    assert_eq!(partition.stable(), 0, "nothing is committed yet");
    partition.commit_all();
    assert_eq!((partition.stable(), partition.high_watermark), (1, 2));
    assert_eq!(partition.write(8, 0, 0), Ok(2));
    assert_eq!(partition.write(7, 0, 1), Ok(3));
    assert_eq!(partition.end(7, 1, false), Ok(4));
    assert_eq!(partition.stable(), 1, "the marker is not committed");
    partition.commit_all();
    assert_eq!(partition.stable(), 2, "8 is open");
    assert_eq!(partition.end(8, 1, true), Ok(5));
    partition.commit_all();
    assert_eq!(partition.stable(), 6);
    assert_eq!(partition.aborted(0, 6), [(7, 1)]);
    assert_eq!(partition.aborted(5, 6), []);
    partition.control(ControlType::LogStart, log_start_payload(Offset::new(5)));
    assert_eq!(partition.aborted(0, 6), [], "nobody reads there any more");
}

#[test]
fn trimmed_transaction_releases_last_stable_offset() {
    let mut partition = Partition::default();
    assert_eq!(partition.write(7, 0, 0), Ok(0));
    assert_eq!(partition.write(8, 0, 0), Ok(1));
    assert_eq!(partition.write(7, 0, 1), Ok(2));
    partition.commit_all();
    // The marker was lost in a power failure and is not written again, and the producer has begun its next transaction.
    assert_eq!(partition.write(7, 1, 0), refused(ErrorCode::ConcurrentTransactions));
    let trim = |partition: &mut Partition, to: i64| {
        partition.control(ControlType::LogStart, log_start_payload(Offset::new(to)));
    };
    trim(&mut partition, 2);
    assert_eq!(partition.stable(), 0, "a record of it is left; of the other one none is");
    assert_eq!(partition.write(8, 1, 0), Ok(4));
    trim(&mut partition, 4);
    assert_eq!(partition.stable(), 4, "only the one that began anew is open");
    assert_eq!(partition.write(7, 1, 0), Ok(6));
    partition.commit_all();
    // A transaction that was open all the time is opened again by its next batch.
    trim(&mut partition, 7);
    let stable = partition.stable();
    assert_eq!(partition.write(7, 1, 1), Ok(8));
    partition.commit_all();
    assert_eq!((stable, partition.stable()), (8, 8));
    assert_eq!(partition.end(7, 2, false), Ok(9));
    partition.commit_all();
    assert_eq!((partition.stable(), partition.aborted(7, 10)), (10, vec![(7, 8)]));
}

#[test]
fn batch_after_marker_is_refused() {
    // Sends late batches, to the leader that wrote the marker and to one that read it from the log.
    for commit in [false, true] {
        let mut partition = Partition::default();
        assert_eq!(partition.write(7, 0, 0), Ok(0));
        assert_eq!(partition.end(7, 1, false), Ok(1));
        if commit {
            partition.commit_all();
        }
        assert_eq!(partition.write(7, 0, 1), refused(ErrorCode::ProducerFenced));
        assert_eq!(partition.write(7, 1, 3), refused(ErrorCode::OutOfOrderSequence), "the next one begins at 0");
        partition.commit_all();
        assert_eq!(partition.stable(), 2);
    }
    // The marker ends a transaction of which no batch has arrived.
    let mut partition = Partition::default();
    assert_eq!(partition.end(7, 1, false), Ok(0));
    assert_eq!(partition.write(7, 0, 0), refused(ErrorCode::ProducerFenced));
    partition.commit_all();
    assert_eq!(partition.write(7, 0, 0), refused(ErrorCode::ProducerFenced));
    assert_eq!((partition.stable(), partition.aborted(0, 1)), (1, Vec::new()));
}

#[test]
fn marker_ends_only_its_own_transaction() {
    let mut partition = Partition::default();
    assert_eq!(partition.write(7, 0, 0), Ok(0));
    assert_eq!(partition.end(7, 1, true), Ok(1));
    assert_eq!(partition.end(7, 1, true), Err(Ok(1)), "again, while it is in flight");
    partition.commit_all();
    assert_eq!(partition.write(7, 1, 0), Ok(2), "the next transaction has that epoch");
    assert_eq!(partition.end(7, 1, true), Err(Ok(1)), "again, of a coordinator that took over: it is done");
    assert_eq!(partition.end(7, 1, false), refused(ErrorCode::InvalidTransactionState), "decided otherwise");
    assert_eq!(partition.end(7, 0, true), refused(ErrorCode::ProducerFenced), "an old one");
    partition.commit_all();
    assert_eq!(partition.stable(), 2, "the next transaction is as it was");
    assert_eq!(partition.end_by(5, 7, 2, false), Ok(3));
    assert_eq!(partition.end_by(4, 7, 3, false), refused(ErrorCode::NotCoordinator), "a newer one has written");
    assert_eq!(partition.end_by(5, 7, 2, false), Err(Ok(3)));
    assert_eq!(partition.end_by(6, 7, 2, false), Err(Ok(3)));
    partition.commit_all();
    assert_eq!(partition.aborted(0, 4), [(7, 2)]);
}

#[test]
fn plain_and_transactional_batches_do_not_mix() {
    let mut partition = Partition::default();
    assert_eq!(partition.write(7, 0, 0), Ok(0));
    assert_eq!(partition.send(7, 0, 1, 1), refused(ErrorCode::InvalidTransactionState));
    assert_eq!(partition.send(7, 1, 0, 1), refused(ErrorCode::InvalidTransactionState));
    assert_eq!(partition.send(8, 0, 0, 1), Ok(1));
    assert_eq!(partition.write(8, 0, 1), refused(ErrorCode::InvalidTransactionState));
    assert_eq!(partition.write(7, 1, 0), refused(ErrorCode::ConcurrentTransactions), "the one before is open");
}

#[test]
fn last_epoch_is_used_by_marker() {
    let mut partition = Partition::default();
    assert_eq!(partition.write(7, i16::MAX - 1, 0), Ok(0));
    assert_eq!(partition.end(7, i16::MAX, true), Ok(1));
    assert_eq!(partition.write(7, i16::MAX - 1, 1), refused(ErrorCode::ProducerFenced));
    // The next transaction has a different producer id.
    assert_eq!(partition.write(70, 0, 0), Ok(2));
    partition.commit_all();
    assert_eq!(partition.stable(), 2);
}

#[test]
fn expired_producer_is_refused_as_expired() {
    let mut partition = Partition::default();
    for first in 0..3 {
        assert_eq!(partition.send(7, 4, first, 1), Ok(i64::from(first)));
    }
    assert_eq!(partition.write(8, 0, 0), Ok(3));
    assert_eq!(partition.write(9, 0, 0), Ok(4));
    assert_eq!(partition.end(9, 1, true), Ok(5));
    partition.expire();
    assert_eq!(partition.send(7, 4, 3, 1), refused(ErrorCode::ProducerExpired), "it goes on");
    assert_eq!(partition.send(7, 4, 0, 1), refused(ErrorCode::ProducerExpired), "it may be a duplicate");
    assert_eq!(partition.send(7, 3, 0, 1), refused(ErrorCode::ProducerFenced));
    assert_eq!(partition.send(6, 0, 3, 1), refused(ErrorCode::UnknownProducer), "that one was never known");
    // A producer with an open transaction is kept.
    assert_eq!(partition.write(8, 0, 1), Ok(7));
    // After a transaction has ended, its late batches are refused, and the next transaction may begin.
    assert_eq!(partition.write(9, 0, 1), refused(ErrorCode::ProducerFenced));
    assert_eq!(partition.end(9, 1, true), refused(ErrorCode::ProducerFenced), "over, whatever became of it");
    assert_eq!(partition.write(9, 1, 0), Ok(8));
    assert_eq!(partition.send(7, 5, 0, 1), Ok(9), "a new epoch");
    partition.commit_all();
    assert_eq!(partition.stable(), 3);
    let mut restored = Producers::default();
    restored.restore(&partition.producers.checkpoint()).expect("own bytes");
    assert_eq!(restored.committed, partition.producers.committed);
}

#[test]
fn idle_partition_is_checked_for_expiry_only_while_it_has_producers() {
    let mut partition = Partition::default();
    assert!(!partition.producers.may_expire());
    partition.send(7, 0, 0, 1).expect("appended");
    partition.commit_all();
    assert!(partition.producers.may_expire());
    partition.expire();
    assert!(!partition.producers.may_expire());
}

#[test]
fn writing_producer_does_not_expire() {
    let mut partition = Partition::default();
    partition.send(7, 0, 0, 1).expect("appended");
    partition.commit_all();
    let at = |hours: u32| Timestamp::new(0).after(Duration::from_secs(3_600) * hours);
    assert_eq!(partition.producers.expired(at(0)), None);
    partition.send(7, 0, 1, 1).expect("appended");
    partition.commit_all();
    assert_eq!(partition.producers.expired(at(24)), None, "it wrote since");
    partition.send(7, 0, 2, 1).expect("appended");
    assert_eq!(partition.producers.expired(at(48)), None, "something of it is in flight");
    partition.commit_all();
    assert_eq!(partition.producers.expired(at(72)), None);
    partition.producers.step_down();
    partition.producers.lead();
    assert_eq!(partition.producers.expired(at(96)), None, "a new leader gives everyone the whole time");
    assert!(partition.producers.expired(at(120)).is_some());
}

#[test]
fn least_recent_producer_is_removed_at_limit() {
    let mut partition = Partition::default();
    assert_eq!(partition.write(1, 0, 0), Ok(0), "open: it stays");
    for id in 2..=PRODUCERS_MAX as i64 + 1 {
        partition.send(id, 0, 0, 1).expect("appended");
        if id == 1_000 {
            partition.send(2, 0, 1, 1).expect("2 is not the least recent any more");
        }
    }
    partition.commit_all();
    assert_eq!(partition.producers.committed.producers.len(), PRODUCERS_MAX);
    assert_eq!(partition.send(3, 0, 1, 1), refused(ErrorCode::ProducerExpired));
    partition.send(2, 0, 2, 1).expect("known");
    partition.write(1, 0, 1).expect("known");
}

/// Runs random producers, with and without transactions. Markers are repeated and late, entries are committed late, and
/// leaders change. Replaying the committed log from any checkpoint must give the leader's state, and the last stable
/// offset must never decrease.
#[test]
fn replay_equals_live_state() {
    for seed in 0..60 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut partition = Partition::default();
        let mut follower = Producers::default();
        let mut log: Vec<InFlight> = Vec::new();
        let (mut stable, mut ended) = (0, 0);
        for _ in 0..400 {
            let (id, epoch) = (random.random_range(1..5_i64), random.random_range(0..4_i16));
            let first = random.random_range(0..4);
            match random.random_range(0..10) {
                0..=4 => drop(partition.write(id, epoch, first)),
                5 => drop(partition.send(id + 10, epoch, first, 2)),
                6 | 7 => ended += i32::from(partition.end(id, epoch + 1, random.random()).is_ok()),
                8 => {
                    let count = random.random_range(0..=partition.in_flight.len());
                    log.extend(partition.in_flight.iter().take(count).cloned());
                    partition.commit(count);
                }
                _ => {
                    // A leader change, possibly to the same replica: entries in flight are lost.
                    partition.producers.step_down();
                    for lost in partition.in_flight.drain(..) {
                        partition.end = partition.end.min(lost.offset.get());
                        partition.index = partition.index.min(lost.index.get() - 1);
                    }
                }
            }
            assert!(partition.stable() >= stable, "seed {seed}: {} after {stable}", partition.stable());
            stable = partition.stable();
            if random.random_range(0..20) == 0 {
                for entry in log.drain(..) {
                    follower.committed(&entry.entry());
                }
                assert_eq!(follower.committed, partition.producers.committed, "seed {seed}");
                let checkpoint = follower.checkpoint();
                follower = Producers::default();
                follower.restore(&checkpoint).expect("own bytes");
                assert_eq!(follower.checkpoint(), checkpoint);
            }
        }
        assert!(ended > 0, "seed {seed} ended nothing");
    }
}

/// Returns a partition in which each of `count` producers has written one record and aborted.
fn with_aborts(count: i64) -> Partition {
    let mut partition = Partition::default();
    for at in 0..count {
        let (first, last) = (Offset::new(2 * at), Offset::new(2 * at + 1));
        let aborted = transactions::Aborted { producer: ProducerId::new(at), first, last, stable: last.next() };
        partition.producers.committed.transactions.push_aborted(aborted);
    }
    (partition.end, partition.high_watermark) = (2 * count, 2 * count);
    partition
}

#[test]
fn compaction_makes_space_for_more_aborted_transactions() {
    let count = ABORTED_MAX as i64;
    let mut partition = with_aborts(count);
    assert_eq!(partition.producers.wants_clean_to(), Some(Offset::new(count)));
    // The last record below this offset belongs to a transaction whose marker is not compacted yet.
    partition.producers.forget_aborts(Offset::new(2 * count - 1));
    partition.reopen();
    assert_eq!(partition.producers.aborts_forgotten_to(), Offset::new(2 * count - 2));
    let left = partition.producers.aborted_between(Offset::ZERO, Offset::new(2 * count));
    assert_eq!(left, [(ProducerId::new(count - 1), Offset::new(2 * count - 2))]);
    assert_eq!(partition.producers.wants_clean_to(), None);
    assert_eq!(partition.write(7, 0, 0), Ok(2 * count));
}

#[test]
fn replica_is_asked_to_compact_from_half_of_the_limit_of_aborted_transactions() {
    let wanted = |count| PartitionMachine::Records(Box::new(with_aborts(count).producers)).wants_clean_to();
    let half = ABORTED_MAX as i64 / 2;
    assert_eq!([wanted(half - 1), wanted(half)], [None, Some(Offset::new(2 * half))]);
}

#[test]
fn counts_follow_checkpoints_and_compaction() {
    let mut producers = Producers::default();
    let counts = producers.counts();
    producers.restore(&with_aborts(3).producers.checkpoint()).expect("restored");
    assert_eq!(counts.aborted(), 3);
    producers.forget_aborts(Offset::new(2));
    assert_eq!(counts.aborted(), 2);
}

#[test]
fn aborted_transactions_are_limited() {
    let count = ABORTED_MAX as i64;
    let mut partition = with_aborts(count);
    assert!(partition.producers.checkpoint().len() < 64 << 20);
    assert_eq!(partition.write(7, 0, 0), refused(ErrorCode::Overloaded));
    assert_eq!(partition.send(8, 0, 0, 1), Ok(2 * count), "what is written plainly is taken");
    partition.producers.committed.transactions.prune(Offset::new(2));
    assert_eq!(partition.write(7, 0, 0), Ok(2 * count + 1), "the log start has passed one");
}

impl Partition {
    fn numbered(&mut self, number: u64) -> &mut Self {
        self.number = TransactionNumber::new(number);
        self
    }

    fn reopen(&mut self) {
        self.commit_all();
        let before = self.producers.committed.clone();
        self.producers.restore(&self.producers.checkpoint()).expect("own checkpoint");
        assert_eq!(self.producers.committed, before);
    }
}

#[test]
fn numbered_transaction_continues_sequences_and_refuses_late_requests() {
    let expire = |partition: &mut Partition| {
        partition.expire();
        assert_eq!(partition.producers.describe(), []);
        partition.reopen();
    };
    for between in [|_: &mut Partition| {}, Partition::reopen, expire] {
        let mut partition = Partition::default();
        assert_eq!(partition.numbered(1).write(7, 0, 0), Ok(0));
        assert_eq!(partition.numbered(1).end(7, 0, true), Ok(1));
        assert_eq!(partition.numbered(1).end(7, 0, true), Err(Ok(1)));
        between(&mut partition);
        assert_eq!(partition.numbered(1).write(7, 0, 1), refused(ErrorCode::ConcurrentTransactions));
        assert!(partition.numbered(2).end(7, 0, false).is_ok(), "a transaction without a batch here");
        between(&mut partition);
        for sequence in [0, 2] {
            assert_eq!(partition.numbered(3).write(7, 0, sequence), refused(ErrorCode::OutOfOrderSequence));
        }
        let first = partition.numbered(3).write(7, 0, 1).expect("appended");
        for (number, commit) in [(0, false), (1, true), (2, false)] {
            assert!(partition.numbered(number).end(7, 0, commit).is_err(), "marker {number} is repeated");
        }
        partition.reopen();
        assert_eq!(partition.producers.describe()[0].open_since, Some(Offset::new(first)));
        // A timeout raises the epoch.
        assert_eq!(partition.numbered(0).end(7, 1, false), Ok(first + 1));
        assert_eq!(partition.numbered(3).write(7, 0, 2), refused(ErrorCode::ProducerFenced));
        assert_eq!(partition.numbered(4).write(7, 1, 0), Ok(first + 2));
    }
}

#[test]
fn sequences_wrap_across_a_marker() {
    let mut partition = Partition::default();
    let large = BatchHeader { attributes: transactional(), last_offset_delta: i32::MAX - 1, ..header(7, 0, 0, 1) };
    assert_eq!(partition.numbered(1).take(large), Ok(0));
    assert!(partition.end(7, 0, true).is_ok());
    let wrapping = BatchHeader { attributes: transactional(), ..header(7, 0, i32::MAX, 3) };
    assert!(partition.numbered(2).take(wrapping).is_ok());
    assert!(partition.end(7, 0, true).is_ok());
    assert_eq!(partition.numbered(3).write(7, 0, 0), refused(ErrorCode::OutOfOrderSequence));
    assert!(partition.write(7, 0, 2).is_ok());
}

impl Partition {
    /// Continues as a log that was restored from a backup with all entries so far, and is then restarted.
    fn restore_from_backup(&mut self, log_start: i64) {
        self.commit_all();
        self.producers.continue_restored(Offset::new(log_start), Offset::new(self.end));
        let checkpoint = self.producers.checkpoint();
        self.producers.restore(&checkpoint).expect("just written");
    }

    /// Appends the markers that a new leader appends. Returns their producers.
    fn abort_orphans(&mut self) -> Vec<i64> {
        let markers = self.producers.orphan_aborts();
        for marker in &markers {
            let bytes = encode_marker(marker, Timestamp::new(1));
            assert!(self.told(Admission::Append, BatchHeader::parse(&bytes).expect("built here"), Some(bytes)).is_ok());
        }
        markers.iter().map(|marker| marker.producer_id.get()).collect()
    }
}

#[test]
fn first_batch_to_a_restored_log_is_not_a_duplicate_of_the_backup() {
    let mut partition = Partition::default();
    assert_eq!(partition.send(6, 0, 0, 1), Ok(0));
    partition.expire();
    assert_eq!(partition.send(7, 0, 0, 1), Ok(2));
    partition.restore_from_backup(0);
    let later = BatchHeader { max_timestamp: Timestamp::new(2), ..header(7, 0, 0, 1) };
    assert_eq!(partition.take(later), refused(ErrorCode::ProducerExpired));
    assert_eq!(partition.send(6, 0, 0, 1), Ok(3), "it had expired");
}

#[test]
fn restored_log_recognizes_a_retry_only_if_it_has_the_records() {
    let mut partition = Partition::default();
    assert_eq!((partition.send(6, 0, 0, 1), partition.send(7, 0, 0, 1)), (Ok(0), Ok(1)));
    partition.restore_from_backup(1);
    assert_eq!(partition.send(7, 0, 0, 1), Err(Ok(1)));
    assert_eq!(partition.send(7, 0, 5, 1), refused(ErrorCode::UnknownProducer));
    assert_eq!((partition.send(7, 0, 1, 1), partition.send(6, 0, 0, 1)), (Ok(2), Ok(3)));
}

#[test]
fn transactions_open_in_a_backup_are_aborted_once_and_fence_nobody() {
    let mut partition = Partition::default();
    assert_eq!((partition.write(6, 0, 0), partition.end(6, 1, false)), (Ok(0), Ok(1)));
    assert_eq!((partition.write(7, 3, 0), partition.write(8, 3, 0)), (Ok(2), Ok(3)));
    assert!(partition.abort_orphans().is_empty(), "the log was never restored");
    partition.restore_from_backup(0);
    assert_eq!(partition.abort_orphans(), [7, 8]);
    assert!(partition.abort_orphans().is_empty(), "their markers are in flight");
    assert_eq!((partition.write(7, 3, 0), partition.write(8, 4, 0)), (Ok(6), Ok(7)));
    partition.commit_all();
    assert!(partition.abort_orphans().is_empty(), "these transactions began later");
    assert_eq!((partition.aborted(0, 8), partition.stable()), (vec![(6, 0), (7, 2), (8, 3)], 6));
    assert_eq!(partition.end(7, 4, true), Ok(8));
}

#[test]
fn log_that_is_restored_empty_has_no_transactions() {
    let mut partition = Partition::default();
    assert_eq!((partition.write(6, 0, 0), partition.end(6, 1, false), partition.write(7, 0, 0)), (Ok(0), Ok(1), Ok(2)));
    partition.restore_from_backup(3);
    assert_eq!((partition.abort_orphans(), partition.aborted(0, 3), partition.stable()), (vec![], vec![], 3));
}

#[test]
fn log_start_is_known_from_an_entry_or_a_restore() {
    let mut partition = Partition::default();
    assert_eq!(partition.send(7, 0, 0, 9), Ok(0));
    assert_eq!(partition.producers.logged_start(), Offset::ZERO);
    let start = LogStart { offset: Offset::new(4), records_end: Some(Offset::new(4)) };
    partition.control(ControlType::LogStart, start.encode());
    assert_eq!(partition.producers.logged_start(), start.offset);
    partition.restore_from_backup(9);
    assert_eq!(partition.producers.logged_start(), Offset::new(9));
}
