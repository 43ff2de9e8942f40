//! Tests of retention on partitions that get no new records, and of its effect on readers that have read every record.

use flowstone_protocol::{ErrorCode, Offset, Timestamp};
use flowstone_replication::{Acks, Event, LogConfig, RetentionConfig, TrimTo};

use crate::ledger::{Ledger, batch};
use crate::shell::{Place, Shell, answered, config, reply};

const SECOND: std::time::Duration = std::time::Duration::from_secs(1);

/// Opens a test replica with a retention time of one second, and makes it the leader. To simulate a restart, pass the
/// previous test harness as `before`: the replica then keeps its hard state and its clock time.
fn leads(place: &Place<Ledger>, before: Option<Shell<Ledger>>) -> Shell<Ledger> {
    let (hard_state, now) = before.map_or((None, None), |before| (before.hard_state, Some(before.now)));
    let mut config = config(1);
    config.retention = RetentionConfig { time: Some(SECOND), bytes: None };
    let log = LogConfig::default();
    let mut shell = Shell::open(&place.disk, &place.dir, log, hard_state, Ledger::default(), config).expect("opens");
    shell.now = now.unwrap_or(shell.now);
    shell.step([Event::Campaign]);
    // The files' times are real, and far ahead of this clock. So their records age from the first look at them.
    shell.step([Event::Retain]);
    shell
}

fn next_read(shell: &mut Shell<Ledger>, from: i64) -> Result<i64, ErrorCode> {
    answered(shell.read(from)).map(|answer| answer.bytes.next.get()).map_err(|error| error.code)
}

#[test]
fn reader_at_end_continues_after_retention_and_restarts() {
    let place = Place::<Ledger>::new();
    let mut shell = leads(&place, None);
    for sequence in 0..3 {
        answered(shell.produce(batch(1, sequence, 1, 10), Acks::Quorum)).expect("stored");
    }
    // The new term's no-op is at offset 4, the position of a reader that has read 1 to 3.
    let mut shell = leads(&place, Some(shell));
    shell.now = shell.now.after(60 * SECOND);
    shell.step([Event::Retain]);
    let status = shell.replica.status();
    assert_eq!((status.log_start, status.records), (Offset::new(5), 0));
    assert_eq!(shell.replica.log().local_start().0, Offset::new(5), "the segments are deleted");
    for restart in 0..3 {
        assert_eq!(
            next_read(&mut shell, 3),
            Err(ErrorCode::OffsetOutOfRange),
            "restart {restart}: the record at 3 was missed"
        );
        for from in [4, 5] {
            assert!(next_read(&mut shell, from).is_ok_and(|next| next > 5), "restart {restart}: a reader at {from}");
        }
        shell.step([Event::CheckpointNow]);
        shell = leads(&place, Some(shell));
    }
    // A reader that has read every record gets the new ones. A reader that has not gets an error for the deleted
    // records.
    let new = answered(shell.produce(batch(1, 3, 1, 10), Acks::Quorum)).expect("stored").base_offset.get();
    assert!(next_read(&mut shell, 4).is_ok_and(|next| next == new + 1));
    shell.now = shell.now.after(60 * SECOND);
    shell.step([Event::Retain]);
    assert_eq!(shell.replica.status().records, 0);
    assert_eq!(next_read(&mut shell, 4), Err(ErrorCode::OffsetOutOfRange));
    assert_eq!(next_read(&mut shell, new), Err(ErrorCode::OffsetOutOfRange));
    assert!(next_read(&mut shell, new + 1).is_ok());
}

#[test]
fn quiet_partition_writes_one_log_start_and_no_more() {
    let place = Place::<Ledger>::new();
    let mut shell = leads(&place, None);
    answered(shell.produce(batch(1, 0, 1, 10), Acks::Quorum)).expect("stored");
    for _ in 0..10 {
        shell.now = shell.now.after(60 * SECOND);
        shell.step([Event::Retain]);
    }
    let status = shell.replica.status();
    assert_eq!((status.log_start, status.high_watermark), (Offset::new(2), Offset::new(3)));
    assert!(!shell.replica.may_retain(shell.now.after(1_000_000 * SECOND)), "retention has nothing more to do");
}

#[test]
fn trim_to_the_end_frees_the_disk_without_a_round_of_retention() {
    let place = Place::<Ledger>::new();
    let mut shell = leads(&place, None);
    for sequence in 0..10 {
        answered(shell.produce(batch(1, sequence, 1, 10_000), Acks::Quorum)).expect("stored");
    }
    let (to, answer) = reply();
    shell.step([Event::Trim { to: TrimTo::HighWatermark, reply: to }]);
    assert_eq!(answered(answer), Ok(Offset::new(11)));
    assert!(shell.replica.status().size_bytes < 1_000, "{} bytes", shell.replica.status().size_bytes);
    assert!(next_read(&mut shell, 11).is_ok());
}

#[test]
fn clock_jump_pauses_deletion_by_age() {
    let place = Place::<Ledger>::new();
    let mut shell = leads(&place, None);
    answered(shell.produce(batch(1, 0, 1, 10), Acks::Quorum)).expect("stored");
    shell.now = Timestamp::new(shell.now.get() + 1_000_000_000);
    // Half a second after the record's timestamp.
    let earliest = Timestamp::new(1_500);
    shell.replica.set_expiry(flowstone_replication::Expiry::Agreed { earliest, steady: earliest, omits_leap: false });
    shell.step([Event::Retain]);
    assert_eq!(shell.replica.status().records, 1, "another broker's clock has not jumped");
    shell.replica.set_expiry(flowstone_replication::Expiry::Paused);
    shell.step([Event::Retain]);
    assert_eq!(shell.replica.status().records, 1);
    shell.replica.set_expiry(flowstone_replication::Expiry::OwnClock);
    shell.step([Event::Retain]);
    assert_eq!(shell.replica.status().records, 0);
}

#[test]
fn records_written_after_an_unconfirmed_leap_age_by_the_time_that_passes() {
    let place = Place::<Ledger>::new();
    let mut shell = leads(&place, None);
    let leap = 1_000_000 * SECOND;
    answered(shell.produce(batch(1, 0, 1, 10), Acks::Quorum)).expect("stored");
    for records in [1, 0] {
        shell.now = shell.now.after(60 * SECOND);
        // Before the record's timestamp, which is 1 000.
        let earliest = Timestamp::new(1_000).before(leap).after((2 - records) * 60 * SECOND);
        shell.replica.set_expiry(flowstone_replication::Expiry::Agreed {
            earliest,
            steady: earliest,
            omits_leap: true,
        });
        shell.step([Event::Retain]);
        assert_eq!(shell.replica.status().records, u64::from(records));
    }
}
