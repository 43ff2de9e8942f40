//! Creates the source log from which tests copy data. The log has several segments, with entries of several terms and
//! sizes.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_basics::random::Random;
use flowstone_protocol::control::ControlFormat;
use flowstone_protocol::{
    Compression, ControlType, Offset, PartitionId, RaftIndex, RecordBatchBuilder, ReplicaId, Term, Timestamp, TopicId,
    TopicPartition,
};
use flowstone_storage::{Disk, EntryBody, Log, LogConfig, LogEntry, Range, ReadError, ReplicaIdentity, SimDisk};

pub(crate) const NOW: Timestamp = Timestamp::new(1_700_000_000_000);
/// Directory of the replica in these tests. Each simulated disk has only one replica.
pub(crate) const DIR: &str = "/data/topics/5/3";
/// Payload of the entries that [`append_deliveries`] writes.
pub(crate) const DELIVERIES_PAYLOAD: &[u8] = b"locks and reasons";

thread_local! {
    static FORMAT: Cell<Option<ControlFormat>> = const { Cell::new(None) };
}

/// Chooses the control batch format for all logs that this thread creates from now on. For half of all seeds, control
/// batches occupy offsets. For the other half, they do not.
pub(crate) fn choose_format(seed: u64) {
    FORMAT.set(Some(if seed & 2 == 0 { ControlFormat::WithOffset } else { ControlFormat::WithoutOffset }));
}

pub(crate) fn identity(replica: u64) -> ReplicaIdentity {
    ReplicaIdentity {
        replica: ReplicaId::new(replica),
        topic_partition: TopicPartition::new(TopicId::new(5), PartitionId::new(3)),
        feature_level: 6,
        control_format: FORMAT.get().unwrap_or_default(),
    }
}

pub(crate) fn config(segment_bytes: u64) -> LogConfig {
    LogConfig { segment_bytes, headroom_bytes: 0, ..LogConfig::default() }
}

pub(crate) fn open(disk: &Arc<dyn Disk>, segment_bytes: u64, flushed: RaftIndex) -> Log {
    Log::open(Arc::clone(disk), Path::new(DIR), config(segment_bytes), flushed, NOW).expect("opens")
}

/// Creates an empty log for a replica with this id.
pub(crate) fn created(replica: u64, segment_bytes: u64) -> (SimDisk, Log) {
    let sim = SimDisk::new(replica);
    let disk = sim.shared();
    Log::create(&disk, Path::new(DIR), identity(replica), Bytes::from_static(b"members")).expect("a new log");
    let log = open(&disk, segment_bytes, RaftIndex::new(1));
    (sim, log)
}

/// Appends `count` entries of random size and kind. Some of them begin a new term.
pub(crate) fn append_some(log: &mut Log, random: &mut Random, count: u64) {
    for _ in 0..count {
        let begins_term = log.last_term() == Term::new(1) || random.one_in(15);
        let term = Term::new(log.last_term().get() + if begins_term { 1 + random.below(3) } else { 0 });
        let body = if begins_term {
            EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() }
        } else if random.one_in(10) {
            EntryBody::Control { ctype: ControlType::ProducerExpiry, payload: Bytes::from(vec![7; 20]) }
        } else {
            let mut builder = RecordBatchBuilder::new(Compression::None);
            let value = vec![random.bits() as u8; random.below(400) as usize];
            for _ in 0..=random.below(4) {
                builder.append(NOW, None, Some(&value), []).expect("a small record");
            }
            EntryBody::Batch(builder.build())
        };
        log.append(&[LogEntry { index: log.last_index().next(), term, body }], NOW).expect("appended");
    }
}

/// Appends `count` entries of a queue to the log's last term.
pub(crate) fn append_deliveries(log: &mut Log, count: u64) {
    let body = EntryBody::Control { ctype: ControlType::Deliveries, payload: Bytes::from_static(DELIVERIES_PAYLOAD) };
    let entry = |number| LogEntry { index: log.last_index().plus(number), term: log.last_term(), body: body.clone() };
    let entries: Vec<_> = (1..=count).map(entry).collect();
    log.append(&entries, NOW).expect("appended");
}

/// Flushes and commits all entries.
pub(crate) fn settle(log: &mut Log) {
    log.flush().expect("flushed");
    log.commit_to(log.last_index());
}

/// Writes a checkpoint of all committed entries.
pub(crate) fn checkpoint(log: &mut Log) {
    let checkpoint =
        log.new_checkpoint(log.committed_index(), Bytes::from_static(b"members"), Bytes::from_static(b"machine"));
    log.write_checkpoint(checkpoint).expect("written");
}

/// Creates a log with `count` random entries, a checkpoint that covers them, and up to 9 further entries. All entries
/// are flushed and committed.
pub(crate) fn filled(replica: u64, segment_bytes: u64, seed: u64, count: u64) -> (SimDisk, Log) {
    let mut random = Random::from_seed(seed);
    // All logs of a test use the format that was chosen for the first one.
    if FORMAT.get().is_none() {
        choose_format(seed);
    }
    let (sim, mut log) = created(replica, segment_bytes);
    append_some(&mut log, &mut random, count);
    settle(&mut log);
    checkpoint(&mut log);
    let more = random.below(10);
    append_some(&mut log, &mut random, more);
    settle(&mut log);
    (sim, log)
}

/// Reads the log entries with the Raft indexes `first` to `last`, limited to about `max_bytes`.
pub(crate) fn range(log: &Log, first: RaftIndex, last: RaftIndex, max_bytes: usize) -> Result<Range, ReadError> {
    log.range(first, last, max_bytes).expect("held").run()
}

/// Returns the stored batches of the entries `first` to `last`.
pub(crate) fn batches(log: &mut Log, first: RaftIndex, last: RaftIndex) -> Vec<Bytes> {
    (first.get()..=last.get()).map(|index| log.stored_batch(RaftIndex::new(index)).expect("stored")).collect()
}

/// Moves the log start to `offset` and deletes the segments below it.
pub(crate) fn trim(log: &mut Log, offset: Offset) {
    log.set_log_start(offset);
    append_some(log, &mut Random::from_seed(1), 3);
    settle(log);
    checkpoint(log);
    log.delete_segments_below_checkpoint().expect("deleted");
}
