//! Tests who may append to a partition: mirrors, their promotion, and frozen partitions.

use flowstone_protocol::Writers;

use super::*;

impl Partition {
    fn mirror() -> Self {
        let mut partition = Self::default();
        partition.producers.begin_as_mirror();
        partition
    }

    /// Appends and commits an entry about the writers. In these tests it takes an offset.
    fn give_to(&mut self, writers: Writers) {
        let state = WritersState { writers, version: 1, source_epoch: LeaderEpoch::new(4), ..WritersState::default() };
        self.producers.set_writers(state);
        self.control(ControlType::Writers, state.encode());
    }

    /// Copies a batch of an open transaction of producer `id`.
    fn copy(&mut self, id: i64) {
        let header = BatchHeader { attributes: transactional(), ..header(id, 5, 30, 1) };
        self.told(Admission::Append, header, None).expect("appended");
    }
}

#[test]
fn mirror_refuses_producers_and_markers_before_and_after_its_first_entry() {
    let mut partition = Partition::mirror();
    assert!(partition.producers.checkpoint().is_empty(), "the state depends only on the log");
    for _ in 0..2 {
        partition.reopen();
        assert_eq!(partition.send(-1, -1, -1, 1), refused(ErrorCode::TopicReadOnly));
        assert_eq!(partition.send(7, 0, 9, 1), refused(ErrorCode::TopicReadOnly));
        assert_eq!(partition.write(7, 0, 0), refused(ErrorCode::TopicReadOnly));
        assert_eq!(partition.end(7, 1, false), refused(ErrorCode::LeaderNotReady));
        partition.give_to(Writers::Copier);
    }
}

#[test]
fn copied_batches_leave_no_producer_or_transaction_also_after_the_promotion() {
    // This replica knows only from its log and its checkpoint that it is a mirror.
    let mut partition = Partition::default();
    partition.give_to(Writers::Copier);
    partition.copy(7);
    partition.reopen();
    partition.copy(7);
    let (producer_id, producer_epoch, coordinator_epoch) = (ProducerId::new(7), ProducerEpoch::new(6), 99.into());
    let abort = Marker { producer_id, producer_epoch, number: None, commit: false, coordinator_epoch };
    let abort = encode_marker(&abort, Timestamp::new(1));
    partition.told(Admission::Append, BatchHeader::parse(&abort).expect("a batch"), Some(abort)).expect("appended");
    partition.copy(8);
    partition.give_to(Writers::Clients);
    assert_eq!((partition.stable(), partition.aborted(0, 6)), (6, Vec::new()));
    assert!(partition.producers.describe().is_empty());

    // This cluster gives the same ids to other producers.
    assert_eq!(partition.write(7, 0, 0), Ok(6));
    assert_eq!(partition.end(7, 1, false), Ok(7));
    partition.reopen();
    assert_eq!((partition.stable(), partition.aborted(0, 8)), (8, vec![(7, 6)]));
}

#[test]
fn promoted_partition_recognizes_the_retry_of_a_copied_batch() {
    let mut partition = Partition::mirror();
    partition.give_to(Writers::Copier);
    assert_eq!(partition.told(Admission::Append, header(7, 0, 30, 1), None), Ok(1));
    partition.give_to(Writers::Clients);
    partition.reopen();
    assert_eq!(partition.send(7, 0, 30, 1), Err(Ok(1)));
    let other = BatchHeader { max_timestamp: Timestamp::new(2), ..header(7, 0, 30, 1) };
    assert_eq!(partition.take(other), refused(ErrorCode::ProducerExpired));
    assert_eq!(partition.send(7, 0, 31, 1), Ok(3));
}

#[test]
fn frozen_partition_answers_resent_batches_and_ends_transactions() {
    let mut partition = Partition::default();
    assert_eq!((partition.send(7, 0, 0, 1), partition.write(8, 0, 0)), (Ok(0), Ok(1)));
    partition.give_to(Writers::Nobody);
    partition.reopen();
    assert_eq!(partition.send(7, 0, 0, 1), Err(Ok(0)));
    for first in [1, 2] {
        assert_eq!(partition.send(7, 0, first, 1), refused(ErrorCode::TopicReadOnly));
    }
    assert_eq!(partition.write(8, 0, 1), refused(ErrorCode::TopicReadOnly));
    assert_eq!(partition.end(8, 1, true), Ok(3));
    partition.give_to(Writers::Clients);
    assert_eq!((partition.stable(), partition.send(7, 0, 1, 1)), (5, Ok(5)));
}

#[test]
fn uncommitted_freeze_holds_until_the_leader_steps_down() {
    let mut partition = Partition::default();
    partition.producers.set_writers(WritersState { writers: Writers::Nobody, ..WritersState::default() });
    assert_eq!(partition.send(7, 0, 0, 1), refused(ErrorCode::TopicReadOnly));
    partition.producers.step_down();
    assert_eq!(partition.send(7, 0, 0, 1), Ok(0));
}

#[test]
fn restored_partition_is_a_mirror_only_if_its_topic_is_one() {
    use Writers::{Clients, Copier, Nobody};
    let rows = [(true, Copier, Copier), (false, Copier, Clients), (true, Clients, Clients), (false, Nobody, Clients)];
    for (is_mirror, saved, restored) in rows {
        let mut partition = if is_mirror { Partition::mirror() } else { Partition::default() };
        partition.give_to(saved);
        partition.reopen();
        partition.producers.continue_restored(Offset::ZERO, Offset::new(1));
        partition.reopen();
        let WritersState { writers, version, source_epoch, .. } = partition.producers.writers();
        assert_eq!((writers, version, source_epoch.get()), (restored, 0, 4), "{saved:?}");
    }
}

#[test]
fn restored_partition_of_a_frozen_topic_refuses_producers_from_the_start() {
    let mut partition = Partition::default();
    partition.producers.begin_frozen();
    partition.give_to(Writers::Nobody);
    partition.producers.continue_restored(Offset::ZERO, Offset::new(1));
    partition.reopen();
    assert_eq!(partition.send(7, 0, 0, 1), refused(ErrorCode::TopicReadOnly));
    partition.give_to(Writers::Clients);
    assert_eq!(partition.send(7, 0, 0, 1), Ok(2));
}
