//! Tests conditional appends: the leader's check of the keys that the key index has not read yet.

use flowstone_protocol::{ErrorCode, Offset};
use flowstone_replication::{Acks, BatchKeys, Event, FlushMode, LogConfig, Produced, Reconfigure, RetentionConfig};

use crate::ledger::{Ledger, batch};
use crate::shell::{Answer, Place, Shell, answered, produce, unanswered};

/// Sends one record whose key has the hash `key`. With `from`, the key must have no record from that offset on.
fn append(shell: &mut Shell<Ledger>, key: u32, from: Option<i64>) -> Answer<Produced> {
    let (mut event, answer) = produce(batch(-1, 0, 1, 1), Acks::Quorum);
    let Event::Produce(produce) = &mut event else { unreachable!() };
    produce.keys = Some(Box::new(BatchKeys { hashes: vec![key], unchanged_from: from.map(Offset::new) }));
    shell.step([event]);
    answer
}

fn stored(shell: &mut Shell<Ledger>, key: u32, from: i64) -> Result<i64, ErrorCode> {
    answered(append(shell, key, Some(from))).map(|produced| produced.base_offset.get()).map_err(|error| error.code)
}

#[test]
fn of_two_conditions_with_one_version_only_the_first_is_appended() {
    // Offset 0 is the leader's no-op.
    let place = Place::<Ledger>::new();
    let mut shell = place.leader();
    shell.holds_flushes = true;
    let first = unanswered(append(&mut shell, 7, Some(1)));
    assert_eq!(stored(&mut shell, 7, 1), Err(ErrorCode::IndexNotReady), "the first is not committed yet");
    shell.holds_flushes = false;
    shell.work();
    assert_eq!(answered(first).unwrap().base_offset.get(), 1);
    assert_eq!(stored(&mut shell, 7, 1), Err(ErrorCode::IndexNotReady));
    assert_eq!(stored(&mut shell, 8, 1), Ok(2), "another key");
    answered(append(&mut shell, 9, None)).unwrap();
    assert_eq!(stored(&mut shell, 9, 3), Err(ErrorCode::IndexNotReady), "a plain write counts too");
    assert_eq!(stored(&mut shell, 7, 2), Ok(4));
}

#[test]
fn conditions_wait_for_the_index_after_a_batch_without_hashes_and_after_an_election() {
    let place = Place::<Ledger>::new();
    let mut shell = place.leader();
    assert_eq!(stored(&mut shell, 7, 1), Ok(1));
    answered(shell.produce(batch(-1, 0, 1, 1), Acks::Quorum)).unwrap();
    assert_eq!(stored(&mut shell, 8, 2), Err(ErrorCode::IndexNotReady));
    assert_eq!(stored(&mut shell, 8, 3), Ok(3));
    drop(shell);
    let mut shell = place.leader();
    assert_eq!(stored(&mut shell, 9, 3), Err(ErrorCode::IndexNotReady));
    assert_eq!(stored(&mut shell, 9, 5), Ok(5));
}

#[test]
fn condition_whose_record_could_be_lost_is_refused() {
    let place = Place::<Ledger>::new();
    let mut shell = place.leader();
    let (mut event, answer) = produce(batch(-1, 0, 1, 1), Acks::Leader);
    let Event::Produce(produce) = &mut event else { unreachable!() };
    produce.keys = Some(Box::new(BatchKeys { hashes: vec![7], unchanged_from: Some(Offset::new(1)) }));
    let (log, retention) = (LogConfig::default(), RetentionConfig::default());
    let relaxed = Reconfigure { log, retention, flush: FlushMode::Relaxed, max_message_bytes: 1 << 20 };
    shell.step([event, Event::Reconfigure(relaxed)]);
    assert_eq!(answered(answer).unwrap_err().code, ErrorCode::InvalidRequest);
    assert_eq!(stored(&mut shell, 7, 1), Err(ErrorCode::InvalidRequest));
}
