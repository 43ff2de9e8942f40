//! Transactions in one replica: commit and abort markers, reads of committed transactions, and expiry of idle
//! producers.

mod archive;

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::control::decode_marker;
use flowstone_protocol::{
    BatchHeader, Compression, ControlType, Error, ErrorCode, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId,
    RaftIndex, RecordBatchBuilder, Sequence, Term, Timestamp, TransactionNumber,
};
use flowstone_replication::{
    Acks, Admission, Commanded, Event, LogConfig, Machine, MachineBody, MachineEntry, OffsetQuery, ReadAnswer,
    ReadRequest, RetentionConfig,
};
use flowstone_storage::{AbortedTransaction, CompactionConfig, LogStart, SimDisk};

use crate::shell::{Answer, Place, Shell, answered, config, create, reply, unanswered};

/// A minimal state machine that tracks the transactions of one producer.
#[derive(Debug, Default)]
struct OneProducer {
    open: Option<Offset>,
    ends: Vec<AbortedTransaction>,
    last: Option<(Marker, RaftIndex)>,
    forgotten: Vec<Bytes>,
    aborts_forgotten_to: Offset,
    restored_to: Offset,
    logged_start: Offset,
}

impl OneProducer {
    fn marker(entry: &MachineEntry<'_>) -> Option<Marker> {
        match entry.body {
            MachineBody::Records(batch) if entry.header.attributes.is_control() => {
                Some(decode_marker(batch).expect("a marker"))
            }
            _ => None,
        }
    }
}

impl Machine for OneProducer {
    type Command = ();
    type Reply = ();

    fn admit(&mut self, _batch: &BatchHeader, _: Option<TransactionNumber>, _now: Timestamp) -> Admission {
        Admission::Append
    }

    fn admit_marker(&mut self, marker: &Marker, _now: Timestamp) -> Admission {
        match self.last {
            Some((last, index)) if last == *marker => {
                Admission::Duplicate { base_offset: Offset::ZERO, index, timestamp: Timestamp::NONE }
            }
            Some((last, _)) if last.producer_epoch >= marker.producer_epoch => {
                Admission::Refuse(Error::new(ErrorCode::ProducerFenced, "an old one"))
            }
            _ => Admission::Append,
        }
    }

    fn expired(&mut self, now: Timestamp) -> Option<Bytes> {
        (now.get() >= 2_000_000 && self.forgotten.is_empty()).then(|| Bytes::from_static(b"idle"))
    }

    fn may_expire(&self) -> bool {
        true
    }

    fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        self.open.map_or(high_watermark, |open| open.min(high_watermark))
    }

    fn logged_start(&self) -> Option<Offset> {
        Some(self.logged_start)
    }

    fn aborted_between(&self, from: Offset, to: Offset) -> Vec<(ProducerId, Offset)> {
        self.aborted_transactions(from, to, usize::MAX).iter().map(|it| (it.producer, it.first)).collect()
    }

    fn aborted_transactions(&self, from: Offset, to: Offset, _count_max: usize) -> Vec<AbortedTransaction> {
        self.ends.iter().filter(|it| it.first < to && it.marker >= from).copied().collect()
    }

    fn forget_aborts(&mut self, clean_to: Offset) {
        while self.ends.first().is_some_and(|it| it.marker < clean_to) {
            self.aborts_forgotten_to = self.ends.remove(0).marker.next();
        }
    }

    fn aborts_forgotten_to(&self) -> Offset {
        self.aborts_forgotten_to
    }

    /// Two aborted transactions are many for this machine.
    fn wants_clean_to(&self) -> Option<Offset> {
        self.ends.get(1).map(|it| it.marker.next())
    }

    fn continue_restored(&mut self, _log_start: Offset, end: Offset) {
        self.restored_to = end;
    }

    fn orphan_aborts(&self) -> Vec<Marker> {
        self.open.filter(|&first| first < self.restored_to).map(|_| marker(0, false)).into_iter().collect()
    }

    fn appended(&mut self, entry: &MachineEntry<'_>) {
        if let Some(marker) = Self::marker(entry) {
            self.last = Some((marker, entry.index));
        }
    }

    fn committed(&mut self, entry: &MachineEntry<'_>) {
        if let MachineBody::Control { ctype: ControlType::ProducerExpiry, payload } = entry.body {
            self.forgotten.push(payload.clone());
        } else if let MachineBody::Control { ctype: ControlType::LogStart, payload } = entry.body {
            self.logged_start = LogStart::decode(payload).expect("a log start").offset;
        } else if let Some(marker) = Self::marker(entry) {
            self.last = Some((marker, entry.index));
            if let (Some(first), false) = (self.open.take(), marker.commit) {
                self.ends.push(AbortedTransaction { producer: marker.producer_id, first, marker: entry.base_offset });
            }
        } else if entry.header.attributes.is_transactional() {
            self.open.get_or_insert(entry.base_offset);
        }
    }

    fn command(&mut self, (): (), _now: Timestamp) -> Commanded<()> {
        Commanded { batch: None, reply: () }
    }

    fn lead(&mut self, _term: Term) {}

    fn step_down(&mut self) {}

    fn reads_records(&self) -> bool {
        false
    }

    fn checkpoint(&self) -> Bytes {
        Bytes::new()
    }

    fn restore(&mut self, _checkpoint: &[u8]) -> Result<(), Error> {
        *self = Self { restored_to: self.restored_to, ..Self::default() };
        Ok(())
    }
}

fn place() -> Place<OneProducer> {
    Place::new()
}

fn write(shell: &mut Shell<OneProducer>, transactional: bool) -> i64 {
    let mut batch = RecordBatchBuilder::new(Compression::None);
    if transactional {
        batch = batch.producer(ProducerId::new(7), ProducerEpoch::new(0), Sequence::new(0)).transactional();
    }
    batch.append(Timestamp::new(1_000), None, Some(b"value"), []).unwrap();
    let batch = batch.build();
    let header = BatchHeader::parse(&batch).unwrap();
    answered(shell.produce((batch, header), Acks::Quorum)).unwrap().base_offset.get()
}

fn marker(epoch: i16, commit: bool) -> Marker {
    Marker {
        producer_id: ProducerId::new(7),
        producer_epoch: ProducerEpoch::new(epoch),
        number: None,
        commit,
        coordinator_epoch: LeaderEpoch::new(1),
    }
}

fn end(shell: &mut Shell<OneProducer>, epoch: i16, commit: bool) -> Answer<()> {
    let (reply, answer) = reply();
    shell.step([Event::Marker { marker: marker(epoch, commit), appended: None, reply }]);
    answer
}

fn read(shell: &mut Shell<OneProducer>, from: i64, committed: bool, wait: bool) -> Answer<ReadAnswer> {
    let (reply, answer) = reply();
    let request = ReadRequest { committed, wait, ..ReadRequest::new(Offset::new(from), 1 << 20) };
    shell.step([Event::Read { request, reply }]);
    answer
}

/// Returns these parts of a read answer: end offset of the batches, last stable offset, high watermark, and aborted
/// transactions. Each aborted transaction is a pair of producer id and first offset.
fn seen(answer: Answer<ReadAnswer>) -> (i64, i64, i64, Vec<(i64, i64)>) {
    let ReadAnswer { mut bytes, high_watermark, last_stable_offset, aborted, .. } = answered(answer).unwrap();
    bytes.verify().unwrap();
    let aborted = aborted.iter().map(|(producer, first)| (producer.get(), first.get())).collect();
    (bytes.next.get(), last_stable_offset.get(), high_watermark.get(), aborted)
}

#[test]
fn committed_reads_wait_at_last_stable_offset() {
    let place = place();
    let mut shell = place.leader();
    assert_eq!((write(&mut shell, false), write(&mut shell, true), write(&mut shell, false)), (1, 2, 3));
    assert_eq!(shell.replica.status().last_stable_offset, Offset::new(2));
    let answer = read(&mut shell, 0, true, true);
    assert_eq!(seen(answer), (2, 2, 4, vec![]));
    let answer = read(&mut shell, 0, false, true);
    assert_eq!(seen(answer), (4, 2, 4, vec![]), "read-uncommitted returns all records");
    for from in [2, 3, 4] {
        let answer = read(&mut shell, from, true, false);
        assert_eq!(seen(answer), (from, 2, 4, vec![]), "no records and no error");
    }
    let (at, within) = (read(&mut shell, 2, true, true), read(&mut shell, 3, true, true));
    let (at, within) = (unanswered(at), unanswered(within));
    assert_eq!(write(&mut shell, false), 4);
    let (at, within) = (unanswered(at), unanswered(within));
    answered(end(&mut shell, 1, false)).unwrap();
    assert_eq!(seen(at), (6, 6, 6, vec![(7, 2)]));
    assert_eq!(seen(within), (6, 6, 6, vec![(7, 2)]));
    assert_eq!(shell.replica.status().records, 4, "a marker does not count as a record");
}

#[test]
fn disk_read_returns_aborted_transactions_of_its_segment_only() {
    let sim = SimDisk::new(1);
    let (disk, dir) = (sim.shared(), PathBuf::from("/data/replica"));
    create(&disk, &dir, 1, &[1]);
    let mut shell = Shell::open(&disk, &dir, LogConfig::default(), None, OneProducer::default(), config(1)).unwrap();
    shell.step([Event::Campaign]);
    for epoch in 1..=3 {
        let first = write(&mut shell, true);
        answered(end(&mut shell, epoch, false)).unwrap();
        shell.replica.seal_at(Offset::new(first)).unwrap();
    }
    sim.set_cold(true);
    let (reply, answer) = reply();
    let request = ReadRequest { committed: true, ..ReadRequest::new(Offset::ZERO, 1 << 20) };
    let effects = shell.replica.step([Event::Read { request, reply }], shell.now);
    let [order] = &effects.tickets[..] else { panic!("one ticket: {:?}", effects.tickets) };
    assert_eq!(order.aborted, [(ProducerId::new(7), Offset::new(1))]);
    shell.perform(effects);
    assert_eq!(seen(answer), (3, 7, 7, vec![(7, 1)]));
}

/// Does what a shard does for compaction in three of its rounds.
fn compact(shell: &mut Shell<OneProducer>) {
    for _ in 0..3 {
        if let Some(mut pass) = shell.replica.begin_compaction(1 << 20, 1, Timestamp::new(2_000)) {
            while !pass.step(u64::MAX).inspect(|_| assert!(shell.replica.compacted(&mut pass))).unwrap().is_done {}
        }
        shell.step([Event::CheckpointNow]);
    }
}

#[test]
fn many_aborted_transactions_are_compacted_and_forgotten() {
    let (disk, dir) = (SimDisk::new(1).shared(), PathBuf::from("/data/replica"));
    create(&disk, &dir, 1, &[1]);
    let log = LogConfig { compaction: Some(CompactionConfig::default()), ..LogConfig::default() };
    let mut shell = Shell::open(&disk, &dir, log, None, OneProducer::default(), config(1)).unwrap();
    shell.step([Event::Campaign]);
    let abort = |shell: &mut Shell<OneProducer>, epoch| {
        write(shell, true);
        answered(end(shell, epoch, false)).unwrap();
    };
    abort(&mut shell, 1);
    abort(&mut shell, 2);
    assert_eq!((shell.replica.aborts_forgotten_to(), shell.replica.status().records), (Offset::ZERO, 2));

    // The active segment is far from full, so only the machine's request makes a pass due.
    compact(&mut shell);
    assert_eq!((shell.replica.aborts_forgotten_to(), shell.replica.status().records), (Offset::new(5), 0));
    abort(&mut shell, 3);
    compact(&mut shell);
    assert_eq!(seen(read(&mut shell, 5, true, false)).3, [(7, 5)], "its record is still stored");
}

#[test]
fn marker_is_answered_after_commit() {
    let place = place();
    let mut shell = place.open();
    assert_eq!(answered(end(&mut shell, 1, true)).unwrap_err().code, ErrorCode::LeaderNotReady);
    shell.step([Event::Campaign]);
    write(&mut shell, true);
    shell.holds_flushes = true;
    let first = end(&mut shell, 1, true);
    let again = end(&mut shell, 1, true);
    let (first, again) = (unanswered(first), unanswered(again));
    shell.holds_flushes = false;
    shell.work();
    answered(first).unwrap();
    answered(again).unwrap();
    answered(end(&mut shell, 1, true)).unwrap();
    assert_eq!(shell.replica.status().end_offset, Offset::new(3), "it is there once");
    assert_eq!(answered(end(&mut shell, 0, true)).unwrap_err().code, ErrorCode::ProducerFenced);
}

#[test]
fn reopened_replica_knows_its_transactions() {
    let place = place();
    let mut shell = place.leader();
    write(&mut shell, true);
    answered(end(&mut shell, 1, false)).unwrap();
    write(&mut shell, true);
    let hard_state = shell.hard_state;
    drop(shell);
    let mut shell =
        Shell::open(&place.disk, &place.dir, LogConfig::default(), hard_state, OneProducer::default(), config(1))
            .unwrap();
    shell.step([Event::Campaign]);
    assert_eq!(shell.replica.status().last_stable_offset, Offset::new(3));
    let answer = read(&mut shell, 0, true, true);
    assert_eq!(seen(answer), (3, 3, 5, vec![(7, 1)]));
}

#[test]
fn producer_expiry_is_written_to_the_log() {
    let place = place();
    let mut shell = place.leader();
    shell.step([Event::Retain]);
    assert!(shell.replica.machine().forgotten.is_empty());
    shell.now = Timestamp::new(2_000_000);
    shell.step([Event::Retain, Event::Retain]);
    assert_eq!(shell.replica.machine().forgotten, [&b"idle"[..], &b"idle"[..]], "reported until it is committed");
    shell.step([Event::Retain]);
    assert_eq!(shell.replica.machine().forgotten.len(), 2);
}

#[test]
fn records_of_open_transaction_outlive_their_retention_time() {
    for sealed in [false, true] {
        let place = place();
        let mut config = config(1);
        config.retention = RetentionConfig { time: Some(Duration::from_secs(60)), bytes: None };
        let mut shell =
            Shell::open(&place.disk, &place.dir, LogConfig::default(), None, OneProducer::default(), config).unwrap();
        shell.step([Event::Campaign]);
        assert_eq!((write(&mut shell, false), write(&mut shell, true)), (1, 2));
        if sealed {
            shell.replica.seal_at(Offset::new(2)).unwrap();
        }
        shell.now = shell.now.after(Duration::from_secs(100));
        shell.step([Event::Retain]);
        shell.step([Event::Retain]);
        answered(end(&mut shell, 1, true)).unwrap();
        let answer = answered(read(&mut shell, 2, true, false)).unwrap();
        assert!(answer.bytes.next > Offset::new(2), "sealed: {sealed}");
        assert!(shell.replica.status().records > 0, "sealed: {sealed}");
        // Without an open transaction, everything goes.
        shell.now = shell.now.after(Duration::from_secs(1_000));
        shell.step([Event::Retain]);
        assert_eq!(shell.replica.status().records, 0, "sealed: {sealed}");
    }
}

#[test]
fn last_records_are_those_that_a_reader_receives() {
    let place = place();
    let mut shell = place.leader();
    // 1 committed | 2 aborted, 3 marker | 4 committed | 5 open
    assert_eq!((write(&mut shell, false), write(&mut shell, true)), (1, 2));
    answered(end(&mut shell, 1, false)).unwrap();
    assert_eq!((write(&mut shell, false), write(&mut shell, true)), (4, 5));
    let mut last = |query| {
        let (reply, answer) = reply();
        shell.step([Event::ListOffset { query, reply }]);
        answered(answer).unwrap().unwrap().offset.get()
    };
    assert_eq!([1, 2, 3].map(|records| last(OffsetQuery::RecordsFromEnd(records))), [5, 4, 1]);
    assert_eq!([1, 2, 3].map(|records| last(OffsetQuery::UncommittedFromEnd(records))), [5, 4, 2]);
    let counts = [OffsetQuery::RecordsFrom(Offset::ZERO), OffsetQuery::UncommittedFrom(Offset::ZERO)].map(|query| {
        let (reply, answer) = reply();
        shell.step([Event::ListOffset { query, reply }]);
        answered(answer).unwrap().unwrap().records
    });
    assert_eq!(counts, [Some(3), Some(4)]);
}

#[test]
fn appended_marker_is_reported_before_its_flush() {
    let place = place();
    let mut shell = place.leader();
    write(&mut shell, true);
    for (epoch, is_accepted) in [(2, true), (1, false)] {
        let ((appended, is_appended), (reply, answer)) = (reply(), reply());
        let event = Event::Marker { marker: marker(epoch, true), appended: Some(appended), reply };
        let effects = shell.replica.step([event], shell.now);
        shell.perform(effects);
        if is_accepted {
            answered(is_appended).unwrap();
            let answer = unanswered(answer);
            shell.work();
            answered(answer).unwrap();
        } else {
            assert_eq!(answered(answer).unwrap_err().code, ErrorCode::ProducerFenced);
            assert!(is_appended.blocking_recv().is_err(), "dropped without an answer");
        }
    }
}
