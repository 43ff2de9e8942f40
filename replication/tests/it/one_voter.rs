//! Tests of a replica that is its Raft group's only voter. They call `Replica::step` directly and use a real disk.

use std::path::Path;

use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, Offset, Timestamp};
use flowstone_replication::{
    Acks, Ended, Event, FlushMode, Health, LogConfig, Machine as _, MembershipChange, OffsetQuery, PeerBody,
    PeerMessage, Produced, ReadRequest, Reconfigure, Role, TrimTo,
};
use flowstone_storage::SimDisk;
use flowstone_storage::sim_disk::Operation;

use crate::ledger::{Counter, Ledger, batch};
use crate::shell::{Place, Shell, answered, config, produce, reply, unanswered};

fn place() -> Place<Ledger> {
    Place::new()
}

#[test]
fn leads_only_when_term_and_no_op_are_flushed() {
    let place = place();
    let mut shell = place.open();
    shell.holds_flushes = true;
    shell.holds_hard_states = true;
    shell.step([Event::Campaign]);
    assert_eq!(shell.replica.status().role, Role::Elected);
    let early = shell.produce(batch(1, 0, 1, 10), Acks::Quorum);
    assert_eq!(answered(early).unwrap_err().code, ErrorCode::LeaderNotReady);

    // The written no-op alone is not enough: a crash now would lose the vote.
    shell.holds_flushes = false;
    shell.work();
    assert_eq!(shell.replica.status().role, Role::Elected);

    shell.holds_hard_states = false;
    shell.work();
    let status = shell.replica.status();
    assert_eq!(status.role, Role::Leader);
    assert_eq!((status.high_watermark, status.records), (Offset::new(1), 0), "the no-op takes offset 0");
    assert_eq!(shell.hard_state.unwrap().vote, Some(config(1).replica));
    assert!(shell.replica.wakes_in().is_none(), "an only voter needs no ticks");
}

#[test]
fn batches_are_answered_after_their_flush() {
    let place = place();
    let mut shell = place.leader();
    shell.holds_flushes = true;
    let first = shell.produce(batch(1, 0, 2, 10), Acks::Quorum);
    let leader_only = shell.produce(batch(1, 2, 1, 10), Acks::Leader);
    let nothing = shell.produce(batch(1, 3, 1, 10), Acks::None);
    let first = unanswered(first);
    let leader_only = unanswered(leader_only);
    assert_eq!(answered(nothing).unwrap().base_offset, Offset::new(4), "acks none waits for nothing");
    assert_eq!(shell.replica.status().high_watermark, Offset::new(1));
    assert_eq!(shell.replica.status().end_offset, Offset::new(5));

    // The flush in progress covers only the first batch. The next flush covers the others together.
    let event = shell.run_flush().unwrap();
    shell.step([event]);
    assert_eq!(answered(first).unwrap().base_offset, Offset::new(1));
    let leader_only = unanswered(leader_only);
    let event = shell.run_flush().unwrap();
    shell.step([event]);
    assert_eq!(answered(leader_only).unwrap().base_offset, Offset::new(3));
    assert!(shell.flush.is_none(), "nothing is left to flush");
    assert_eq!(shell.replica.status().records, 4);
}

#[test]
fn relaxed_mode_answers_before_the_flush() {
    let place = place();
    let mut relaxed = config(1);
    relaxed.flush = FlushMode::Relaxed;
    let mut shell =
        Shell::open(&place.disk, &place.dir, LogConfig::default(), None, Ledger::default(), relaxed).unwrap();
    shell.step([Event::Campaign]);
    shell.holds_flushes = true;
    let answer = shell.produce(batch(1, 0, 1, 10), Acks::Quorum);
    assert_eq!(answered(answer).unwrap().base_offset, Offset::new(1));
    assert!(shell.flush.is_none(), "no flush is ordered");
    assert!(shell.replica.is_dirty());
    shell.step([Event::FlushNow]);
    assert!(shell.flush.is_some(), "the flush follows later");
    let event = shell.run_flush().unwrap();
    shell.step([event]);
    assert!(!shell.replica.is_dirty());
}

#[test]
fn duplicate_batch_returns_first_offset_after_commit() {
    let place = place();
    let mut shell = place.leader();
    shell.holds_flushes = true;
    let original = shell.produce(batch(9, 0, 3, 10), Acks::Quorum);
    let duplicate = shell.produce(batch(9, 0, 3, 10), Acks::Quorum);
    let (original, duplicate) = (unanswered(original), unanswered(duplicate));
    shell.holds_flushes = false;
    shell.work();
    assert_eq!(answered(duplicate).unwrap(), Produced { is_duplicate: true, ..answered(original).unwrap() });
    let late = shell.produce(batch(9, 0, 3, 10), Acks::Quorum);
    assert_eq!(answered(late).unwrap().base_offset, Offset::new(1));
    assert_eq!(shell.replica.status().end_offset, Offset::new(4), "stored once");
}

#[test]
fn reads_wait_for_the_high_watermark() {
    let place = place();
    let mut shell = place.leader();
    shell.holds_flushes = true;
    let waiting = shell.read(1);
    let produced = shell.produce(batch(1, 0, 1, 10), Acks::Quorum);
    let waiting = unanswered(waiting);
    shell.holds_flushes = false;
    shell.work();
    answered(produced).unwrap();
    let mut answer = answered(waiting).unwrap();
    answer.bytes.verify().unwrap();
    assert_eq!((answer.high_watermark, answer.bytes.next), (Offset::new(2), Offset::new(2)));

    let beyond = answered(shell.read(99)).unwrap_err();
    assert_eq!(beyond.code, ErrorCode::OffsetOutOfRange);
    assert!(beyond.message.contains("0 to 2"), "the valid range is named: {beyond}");

    // Without `wait`, a read at the end of the log returns no records.
    let (to, nothing) = reply();
    let request = ReadRequest::new(Offset::new(2), 100);
    shell.step([Event::Read { request, reply: to }]);
    assert!(answered(nothing).unwrap().bytes.is_empty());
}

#[test]
fn too_many_waiting_readers_are_refused() {
    let place = place();
    let mut shell = place.leader();
    let mut waiting: Vec<_> = (0..100).map(|_| shell.read(1)).collect();
    assert_eq!(answered(shell.read(1)).unwrap_err().code, ErrorCode::Overloaded);
    waiting.truncate(50);
    let late = unanswered(shell.read(1));
    assert!(shell.replica.has_parked_reads());
    drop((late, waiting));
    shell.step([Event::DropAbandoned]);
    assert!(!shell.replica.has_parked_reads());
}

#[test]
fn reader_of_lost_history_gets_log_diverged() {
    let place = place();
    let mut shell = place.leader();
    answered(shell.produce(batch(1, 0, 5, 10), Acks::Quorum)).unwrap();
    let epoch = shell.replica.status().leader_epoch();
    let mut ask = |from, epoch| {
        let (to, answer) = reply();
        let request = ReadRequest { last_epoch: Some(epoch), ..ReadRequest::new(Offset::new(from), 100) };
        shell.step([Event::Read { request, reply: to }]);
        answered(answer).map(|answer| answer.bytes.len())
    };
    ask(6, epoch).unwrap();
    // This reader saw offset 5 in an epoch that ended at a lower offset in this log.
    let told = ask(5, LeaderEpoch::new(epoch.get() - 1)).unwrap_err();
    assert_eq!(told.code, ErrorCode::LogDiverged);
    // This reader has seen a later epoch. That does not prove that the records it has read are lost.
    let behind = ask(5, LeaderEpoch::new(epoch.get() + 1)).unwrap_err();
    assert_eq!(behind.code, ErrorCode::NotLeader);
    assert!(behind.is_retriable());
}

#[test]
fn duplicate_is_recognized_after_size_limit_was_lowered() {
    let place = place();
    let mut shell = place.leader();
    let original = answered(shell.produce(batch(9, 0, 1, 1_000), Acks::Quorum)).unwrap();
    let settings = config(1);
    let log = LogConfig::default();
    let change = Reconfigure { log, retention: settings.retention, flush: settings.flush, max_message_bytes: 100 };
    shell.step([Event::Reconfigure(change)]);
    let again = answered(shell.produce(batch(9, 0, 1, 1_000), Acks::Quorum)).unwrap();
    assert_eq!((again, original.is_duplicate), (Produced { is_duplicate: true, ..original }, false));
    let error = answered(shell.produce(batch(9, 1, 1, 1_000), Acks::Quorum)).unwrap_err();
    assert_eq!(error.code, ErrorCode::BatchTooLarge);
}

#[test]
fn offsets_are_looked_up_and_trimmed() {
    let place = place();
    let mut shell = place.leader();
    for sequence in 0..10 {
        answered(shell.produce(batch(1, sequence, 1, 10), Acks::Quorum)).unwrap();
    }
    let ask = |shell: &mut Shell<Ledger>, query| {
        let (to, answer) = reply();
        shell.step([Event::ListOffset { query, reply: to }]);
        answered(answer).unwrap().map(|found| found.offset.get())
    };
    assert_eq!(ask(&mut shell, OffsetQuery::Start), Some(0));
    assert_eq!(ask(&mut shell, OffsetQuery::End), Some(11));
    assert_eq!(ask(&mut shell, OffsetQuery::RecordsFromEnd(4)), Some(7));
    assert_eq!(ask(&mut shell, OffsetQuery::Timestamp(Timestamp::new(0))), Some(1));
    assert_eq!(ask(&mut shell, OffsetQuery::Timestamp(Timestamp::new(9_999))), None);

    let trim = |shell: &mut Shell<Ledger>, to| {
        let (reply, answer) = reply();
        shell.step([Event::Trim { to, reply }]);
        answered(answer)
    };
    assert_eq!(trim(&mut shell, TrimTo::Offset(Offset::new(5))), Ok(Offset::new(5)));
    let status = shell.replica.status();
    assert_eq!((status.log_start, status.high_watermark, status.records), (Offset::new(5), Offset::new(12), 6));
    assert_eq!(trim(&mut shell, TrimTo::Offset(Offset::new(2))), Ok(Offset::new(5)), "the log start never decreases");
    assert_eq!(trim(&mut shell, TrimTo::Offset(Offset::new(99))).unwrap_err().code, ErrorCode::OffsetOutOfRange);
    assert_eq!(answered(shell.read(4)).unwrap_err().code, ErrorCode::OffsetOutOfRange);
    assert_eq!(trim(&mut shell, TrimTo::HighWatermark), Ok(Offset::new(12)));
    assert_eq!(shell.replica.status().records, 0);
}

#[test]
fn trimmed_segments_are_deleted_after_failed_checkpoint_is_retried() {
    let sim = SimDisk::new(1);
    let (disk, dir) = (sim.shared(), Path::new("/replica"));
    crate::shell::create(&disk, dir, 1, &[1]);
    let log = LogConfig { segment_bytes: 1_000, ..LogConfig::default() };
    let mut shell = Shell::open(&disk, dir, log, None, Ledger::default(), config(1)).unwrap();
    shell.step([Event::Campaign]);
    for sequence in 0..100 {
        answered(shell.produce(batch(1, sequence, 1, 10), Acks::Quorum)).unwrap();
    }
    shell.holds_checkpoints = true;
    let (reply, answer) = reply();
    shell.step([Event::Trim { to: TrimTo::HighWatermark, reply }]);
    answered(answer).unwrap();
    let before = shell.replica.status().size_bytes;
    sim.fail(Operation::Create, 0);
    shell.holds_checkpoints = false;
    shell.work();
    assert_eq!(shell.replica.status().size_bytes, before, "no segment is deleted without a checkpoint");
    // No more entries are written, as on a full disk, but the checkpoint is tried again.
    assert!(shell.replica.may_retain(shell.now));
    shell.step([Event::Retain]);
    assert!(shell.replica.status().size_bytes < before / 2);
}

#[test]
fn restart_keeps_log_and_producers() {
    let place = place();
    let mut shell = place.leader();
    for sequence in 0..20 {
        answered(shell.produce(batch(1, sequence, 1, 10), Acks::Quorum)).unwrap();
        if sequence == 10 {
            shell.step([Event::CheckpointNow]);
            assert_eq!(shell.replica.entries_since_checkpoint(), 0);
        }
    }
    let before = shell.replica.status();
    let hard_state = shell.hard_state;
    let known = shell.replica.machine().committed().clone();
    drop(shell);

    let mut shell =
        Shell::open(&place.disk, &place.dir, LogConfig::default(), hard_state, Ledger::default(), config(1)).unwrap();
    assert_eq!(shell.replica.log().checkpoint().applied.get(), 13, "creation, no-op, eleven batches");
    shell.step([Event::Campaign]);
    let after = shell.replica.status();
    assert!(after.term > before.term);
    assert_eq!(after.records, before.records);
    assert_eq!(after.high_watermark, before.high_watermark.next(), "the new term's no-op follows");
    assert_eq!(shell.replica.machine().committed(), &known, "replayed from the checkpoint");
    let duplicate = answered(shell.produce(batch(1, 5, 1, 10), Acks::Quorum)).unwrap();
    assert_eq!(duplicate.base_offset, Offset::new(6));
}

#[test]
fn coordinator_sees_commands_in_flight_and_answers_after_commit() {
    let place = place();
    let mut config = config(1);
    config.internal = true;
    config.checkpoint_entries = 3;
    let mut shell =
        Shell::open(&place.disk, &place.dir, LogConfig::default(), None, Counter::default(), config.clone()).unwrap();
    shell.step([Event::Campaign]);
    shell.holds_flushes = true;
    let ask = |shell: &mut Shell<Counter>, command| {
        let (to, answer) = reply();
        shell.step([Event::Command { command, reply: to }]);
        answer
    };
    let first = ask(&mut shell, 5);
    let second = ask(&mut shell, 7);
    let read = ask(&mut shell, 0);
    // The read must wait too, as the result that it would return may still be lost.
    let (first, second, read) = (unanswered(first), unanswered(second), unanswered(read));
    shell.holds_flushes = false;
    shell.work();
    assert_eq!((answered(first), answered(second), answered(read)), (Ok(5), Ok(12), Ok(12)));
    assert_eq!(answered(ask(&mut shell, 0)), Ok(12), "nothing in flight: at once");

    // A checkpoint must not contain entries that the log may still lose.
    assert_eq!(answered(ask(&mut shell, 1)), Ok(13));
    assert_eq!(answered(ask(&mut shell, -1)), Ok(12));
    shell.holds_flushes = true;
    let in_flight = ask(&mut shell, 100);
    shell.step([Event::CheckpointNow]);
    let mut stored = Counter::default();
    stored.restore(&shell.replica.log().checkpoint().machine).unwrap();
    assert_eq!(stored.total(), 12, "without what is in flight");
    let event = shell.run_flush().unwrap();
    shell.step([event]);
    assert_eq!(answered(in_flight), Ok(112));

    // Checkpoints must also be written during a continuous stream of commands.
    let before = shell.replica.log().checkpoint().applied;
    let mut answers = vec![ask(&mut shell, 1)];
    for _ in 0..100 {
        // The next command arrives before the flush is done.
        let (to, answer) = reply();
        let flushed = shell.run_flush();
        shell.step(flushed.into_iter().chain([Event::Command { command: 1, reply: to }]));
        answers.push(answer);
    }
    assert!(shell.replica.log().checkpoint().applied > before, "checkpoints are written meanwhile");
    shell.holds_flushes = false;
    shell.work();
    for answer in answers {
        answered(answer).unwrap();
    }
    assert_eq!(shell.replica.machine().total(), 213);
    let hard_state = shell.hard_state;
    drop(shell);
    let mut shell =
        Shell::open(&place.disk, &place.dir, LogConfig::default(), hard_state, Counter::default(), config).unwrap();
    shell.step([Event::Campaign]);
    assert_eq!(shell.replica.machine().total(), 213);
}

#[test]
fn too_large_or_refused_batch_changes_nothing() {
    let place = place();
    let mut shell = place.leader();
    let end = shell.replica.status().end_offset;
    let large = answered(shell.produce(batch(1, 0, 1, 2 << 20), Acks::Quorum)).unwrap_err();
    assert_eq!(large.code, ErrorCode::BatchTooLarge);
    assert_eq!(shell.replica.status().end_offset, end);
}

#[test]
fn batches_of_one_round_share_one_write_and_flush() {
    let place = place();
    let mut shell = place.leader();
    shell.holds_flushes = true;
    let (events, answers): (Vec<_>, Vec<_>) =
        (0..100).map(|sequence| produce(batch(1, sequence, 1, 100), Acks::Quorum)).unzip();
    shell.step(events);
    let event = shell.run_flush().unwrap();
    shell.holds_flushes = false;
    shell.step([event]);
    for (i, answer) in answers.into_iter().enumerate() {
        assert_eq!(answered(answer).unwrap().base_offset, Offset::new(i as i64 + 1));
    }
}

#[test]
fn log_of_another_replica_is_not_opened() {
    let place = place();
    let opened = Shell::open(&place.disk, &place.dir, LogConfig::default(), None, Ledger::default(), config(2));
    assert!(opened.err().unwrap().to_string().contains("belongs to replica 1"));
}

#[test]
fn last_possible_term_ends_the_replica() {
    let place = place();
    let hard_state = flowstone_storage::HardState {
        term: flowstone_protocol::Term::new(i32::MAX as u64),
        vote: None,
        flushed: flowstone_storage::checkpoint::CREATION_INDEX,
    };
    let mut shell =
        Shell::open(&place.disk, &place.dir, LogConfig::default(), Some(hard_state), Ledger::default(), config(1))
            .unwrap();
    shell.step([Event::Campaign]);
    assert!(matches!(shell.ended, Some(Ended::TermExhausted(_))));
    let refused: Error = answered(shell.produce(batch(1, 0, 1, 1), Acks::Quorum)).unwrap_err();
    assert_eq!(refused.code, ErrorCode::StorageFailed);
}

#[test]
fn added_learner_survives_restart() {
    let place = place();
    let mut shell = place.leader();
    let learner = flowstone_protocol::ReplicaId::new(77);
    let (to, answer) = reply();
    shell.step([Event::ChangeMembership { change: MembershipChange::AddLearner(learner), reply: to }]);
    answered(answer).unwrap();
    assert_eq!(shell.replica.membership().learners, [learner]);
    assert!(shell.replica.is_only_voter());
    assert_eq!(shell.replica.status().health, Health::Ok);
    let hard_state = shell.hard_state;
    drop(shell);
    let mut shell =
        Shell::open(&place.disk, &place.dir, LogConfig::default(), hard_state, Ledger::default(), config(1)).unwrap();
    shell.step([Event::Campaign]);
    assert_eq!(shell.replica.status().role, Role::Leader);
    assert_eq!(shell.replica.membership().learners, [learner], "replayed");
}

#[test]
fn panic_of_raft_crate_ends_replica_which_can_be_reopened() {
    let place = place();
    let mut shell = place.leader();
    answered(shell.produce(batch(1, 0, 1, 10), Acks::Quorum)).unwrap();
    shell.holds_flushes = true;
    let waiting = unanswered(shell.produce(batch(1, 1, 1, 10), Acks::Quorum));
    // A leader of a later term commits more entries than there are. No real leader does this, and the Raft crate
    // panics.
    shell.step([Event::Peer(PeerMessage {
        from: flowstone_protocol::ReplicaId::new(2),
        to: config(1).replica,
        term: shell.replica.status().term.get().saturating_add(5).into(),
        body: PeerBody::Append {
            previous_index: 9_999.into(),
            previous_term: 0.into(),
            commit: 9_999.into(),
            flush_first: true,
            entries: Vec::new(),
        },
    })]);
    assert!(matches!(&shell.ended, Some(Ended::Panicked(why)) if why.contains("9999")), "{:?}", shell.ended);
    assert_eq!(answered(waiting).unwrap_err().code, ErrorCode::StorageFailed);
    assert_eq!(answered(shell.read(0)).unwrap_err().code, ErrorCode::StorageFailed, "nothing is served any more");

    let hard_state = shell.hard_state;
    drop(shell);
    let mut shell =
        Shell::open(&place.disk, &place.dir, LogConfig::default(), hard_state, Ledger::default(), config(1)).unwrap();
    shell.step([Event::Campaign]);
    assert_eq!(answered(shell.produce(batch(1, 0, 1, 10), Acks::Quorum)).unwrap().base_offset, Offset::new(1));
}

#[test]
fn message_with_wrong_replica_or_term_is_dropped() {
    let place = place();
    let mut shell = place.leader();
    let before = shell.replica.status();
    let this = config(1).replica;
    for (to, term) in [(flowstone_protocol::ReplicaId::new(9), before.term.get() + 1), (this, i32::MAX as u64 + 1)] {
        shell.step([Event::Peer(PeerMessage {
            from: flowstone_protocol::ReplicaId::new(2),
            to,
            term: term.into(),
            body: PeerBody::Heartbeat { commit: 0.into() },
        })]);
        assert_eq!(shell.replica.status(), before);
    }
}

#[test]
fn closed_segment_is_flushed_without_further_writes() {
    let place = place();
    let mut shell = place.leader();
    let (event, answer) = produce(batch(1, 0, 1, 100), Acks::Quorum);
    shell.step([event]);
    answered(answer).expect("produced");
    assert!(!shell.replica.log().is_flush_due());
    // This happens when a read has found damage, for example. Only flushed segments are compacted.
    let last = shell.replica.log().high_watermark().plus(-1);
    shell.replica.seal_at(last).expect("sealed");
    assert!(shell.replica.log().is_flush_due() && shell.replica.is_dirty());
    shell.step([Event::Tick]);
    assert!(!shell.replica.log().is_flush_due() && !shell.replica.is_dirty());
}

#[test]
fn waiting_read_gets_the_stored_bytes_of_batches_that_are_committed_together() {
    let place = Place::<Ledger>::new();
    let mut shell = place.leader();
    let waiting = unanswered(shell.read(1));
    shell.step([1, 3, 2].map(|records| produce(batch(records.into(), 0, records, 50), Acks::Quorum).0));
    let (mut first, stored) = (answered(waiting).unwrap(), answered(shell.read(1)).unwrap());
    assert_eq!(format!("{first:?}"), format!("{stored:?}"));
    first.bytes.verify().unwrap();
    assert_eq!(first.bytes.next.get(), 7);
}
