//! The batches of requests in a partition's state machine.

use super::*;

/// Two fingerprints, as the epochs of batches.
const SAME: i16 = -2;
const OTHER: i16 = -3;

#[test]
fn each_record_of_a_request_is_stored_once_however_it_is_batched() {
    let mut partition = Partition::default();
    assert_eq!(partition.send(7, SAME, 0, 4), Ok(0));
    assert_eq!(partition.send(7, SAME, 6, 2), Ok(4), "after records that were refused");
    for _ in ["in flight", "committed"] {
        assert_eq!(partition.send(7, SAME, 0, 4), Err(Ok(0)));
        assert_eq!(partition.send(7, SAME, 7, 1), Err(Ok(5)));
        assert_eq!(partition.send(7, SAME, 3, 2), refused(ErrorCode::OutOfOrderSequence));
        assert_eq!(partition.send(7, OTHER, 4, 1), refused(ErrorCode::ProducerFenced));
        partition.commit_all();
    }
    assert_eq!(partition.send(7, SAME, 4, 2), Ok(6));
    assert_eq!(partition.send(7, 0, 0, 1), Ok(8), "a producer with that id is another thing");
}

#[test]
fn next_leader_knows_the_committed_requests_until_they_expire() {
    let mut partition = Partition::default();
    assert_eq!([7, 8].map(|id| partition.send(id, SAME, 0, 1)), [Ok(0), Ok(1)]);
    partition.commit(1);
    partition.in_flight.clear();
    partition.producers.step_down();
    assert_eq!(partition.send(8, SAME, 0, 1), Ok(2), "its first attempt was never committed");
    partition.commit_all();

    let checkpoint = std::mem::take(&mut partition.producers).checkpoint();
    partition.producers.restore(&checkpoint).expect("just written");
    assert_eq!([7, 8].map(|id| partition.send(id, SAME, 0, 1)), [Err(Ok(0)), Err(Ok(2))]);
    assert!(partition.producers.describe().is_empty() && partition.producers.may_expire());

    assert_eq!(partition.producers.expired(Timestamp::new(0)), None);
    assert_eq!(partition.send(9, SAME, 0, 1), Ok(3));
    let expiry = partition.producers.expired(Timestamp::new(0).after(Producers::EXPIRATION)).expect("two are old");
    partition.control(ControlType::ProducerExpiry, expiry);
    assert_eq!([8, 9].map(|id| partition.send(id, SAME, 0, 1)), [Ok(5), Err(Ok(3))]);
}
