//! Fuzz targets for the storage crate. Each function accepts any bytes. It must not panic, nor use more memory than a
//! constant multiple of the input size. Recovering the same files twice must give the same result.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::control::ControlFormat;
use flowstone_protocol::{Offset, PartitionId, RaftIndex, ReplicaId, Timestamp, TopicId, TopicPartition};

use crate::checkpoint::{Checkpoint, ReplicaIdentity};
use crate::disk::Disk;
use crate::error::{OpenError, StorageError};
use crate::hard_state::{self, HardStateFile};
use crate::journal::entry::entries;
use crate::log::{Log, LogConfig};
use crate::read::{Lookup, Read};
use crate::repair::incoming::PROGRESS_NAME;
use crate::repair::incoming::incoming_dir;
use crate::repair::install::Install;
use crate::segment::batch_index;
use crate::segment::segment_name::SegmentName;
use crate::testing::sim_disk::SimDisk;

/// A function that the fuzzer calls with any bytes. It panics if they reveal a bug.
pub type Target = fn(&[u8]);

/// All fuzz targets with their names. Each target's corpus directory has the same name.
pub const TARGETS: [(&str, Target); 7] = [
    ("recover_log", recover_log),
    ("read_index", read_index),
    ("read_hard_state", read_hard_state),
    ("read_checkpoint", read_checkpoint),
    ("pull_range", pull_range),
    ("resume_install", resume_install),
    ("read_journal", read_journal),
];

const NOW: Timestamp = Timestamp::new(1_700_000_000_000);
const FIRST: SegmentName = SegmentName::of_raft(Offset::new(0), RaftIndex::new(2));

fn identity() -> ReplicaIdentity {
    ReplicaIdentity {
        replica: ReplicaId::new(1),
        topic_partition: TopicPartition::new(TopicId::new(1), PartitionId::new(0)),
        feature_level: 1,
        control_format: ControlFormat::WithOffset,
    }
}

/// Opens a log whose only segment holds arbitrary, unflushed bytes. The last quarter of `bytes` becomes the segment's
/// index file, and the rest its log file. Checks that recovery truncates invalid data, that the remaining data is
/// readable, and that reopening gives the same log.
pub fn recover_log(bytes: &[u8]) {
    let sim = SimDisk::new(1);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let dir = Path::new("/log");
    Log::create(&disk, dir, identity(), Bytes::new()).expect("a simulated disk without faults");
    // Use the last quarter as the index, so that the fuzzer covers both files.
    let (log_bytes, index_bytes) = bytes.split_at(bytes.len() - bytes.len() / 4);
    sim.set_bytes(&FIRST.log_path(dir), log_bytes.to_vec());
    if !index_bytes.is_empty() {
        sim.set_bytes(&FIRST.index_path(dir), index_bytes.to_vec());
    }
    let open = || Log::open(Arc::clone(&disk), dir, LogConfig::default(), RaftIndex::new(1), NOW);
    let mut log = match open() {
        Ok(log) => log,
        // The input is a control batch of a later version.
        Err(OpenError::NewerFormat { .. }) => return,
        Err(error) => panic!("opening failed although no durable entry is missing: {error}"),
    };
    log.commit_to(log.last_index());
    let mut at = log.log_start();
    while at < log.high_watermark() {
        let mut read = match log.read(at, 1 << 16).expect("committed") {
            Read::Bytes(read) => read,
            Read::Ticket(ticket) => ticket.run().expect("there"),
            Read::Archived(read) => panic!("no segment is offloaded: {read:?}"),
        };
        read.verify().expect("recovered entries are valid");
        at = read.next;
    }
    if let Ok(Lookup::Ticket(ticket)) = log.find_timestamp(NOW) {
        let _ = ticket.run();
    }
    let found = (log.last_index(), log.end_offset(), log.last_term());
    drop(log);
    let again = open().expect("what was opened once opens again");
    assert_eq!((again.last_index(), again.end_offset(), again.last_term()), found, "recovery is idempotent");
}

/// Parses `bytes` as a segment index file.
pub fn read_index(bytes: &[u8]) {
    let slots = batch_index::valid_prefix(FIRST, bytes);
    assert!(slots.len() * batch_index::SLOT_BYTES <= bytes.len(), "more slots than the input can hold");
}

/// Opens `bytes` as a hard-state file twice and checks that both results are equal.
pub fn read_hard_state(bytes: &[u8]) {
    let _ = hard_state::read_sectors(0, bytes);
    let sim = SimDisk::new(1);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let dir = Path::new("/data");
    sim.set_bytes(&dir.join(HardStateFile::file_name(0)), bytes.to_vec());
    let open = || HardStateFile::open(Arc::clone(&disk), dir, 0).map(|(_, states, rot)| (states, rot));
    if let Ok(first) = open() {
        let second = open().expect("what was opened once opens again");
        assert_eq!(first, second, "opening is idempotent");
    }
}

/// Decodes `bytes` as a checkpoint file. If that succeeds, checks that encoding reproduces the input.
pub fn read_checkpoint(bytes: &[u8]) {
    let file = Bytes::copy_from_slice(bytes);
    if let Ok(checkpoint) = Checkpoint::decode(&file) {
        assert_eq!(checkpoint.encode(), file, "each checkpoint has one encoding");
    }
}

/// Appends `bytes` to a log as if they were batches from another replica. Checks that the log either rejects them
/// without writing or stores them unchanged.
pub fn pull_range(bytes: &[u8]) {
    let range = Bytes::copy_from_slice(bytes);
    let disk = SimDisk::new(1).shared();
    let dir = Path::new("/log");
    Log::create(&disk, dir, identity(), Bytes::new()).expect("a simulated disk without faults");
    let mut log = Log::open(Arc::clone(&disk), dir, LogConfig::default(), RaftIndex::new(1), NOW).expect("a new log");
    match log.append_copied(range, NOW) {
        Ok(appended) => {
            let stored: Vec<Bytes> =
                appended.iter().map(|entry| log.stored_batch(entry.index).expect("created above")).collect();
            assert_eq!(stored.concat(), bytes, "accepted bytes are stored unchanged");
            let last = log.last_index();
            log.flush().expect("a simulated disk without faults");
            drop(log);
            let again =
                Log::open(disk, dir, LogConfig::default(), last, NOW).expect("the log reopens with the accepted bytes");
            assert_eq!(again.last_index(), last);
        }
        Err(StorageError::Refused { .. }) => {
            assert!(log.last_index() == RaftIndex::new(1) && !log.is_poisoned(), "nothing was written");
        }
        Err(error) => panic!("expected a refusal, got: {error}"),
    }
}

/// Resumes a snapshot install from arbitrary files, and checks that an incomplete install never creates a replica.
/// `bytes` holds these parts, in order:
///
/// - the length of the progress file, as a `u16`;
/// - the length of the checkpoint file, as a `u16`;
/// - the progress file;
/// - the checkpoint file, which is stored under Raft index 9;
/// - a segment file.
pub fn resume_install(bytes: &[u8]) {
    let sim = SimDisk::new(1);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let dir = Path::new("/log");
    let incoming = incoming_dir(dir);
    let Some((lengths, mut rest)) = bytes.split_first_chunk::<4>() else { return };
    let mut part = |length: [u8; 2]| {
        let (part, behind) = rest.split_at(usize::from(u16::from_le_bytes(length)).min(rest.len()));
        rest = behind;
        part.to_vec()
    };
    sim.set_bytes(&incoming.join(PROGRESS_NAME), part([lengths[0], lengths[1]]));
    sim.set_bytes(&incoming.join(Checkpoint::file_name(RaftIndex::new(9))), part([lengths[2], lengths[3]]));
    sim.set_bytes(&FIRST.log_path(&incoming), rest.to_vec());
    let resumed = Install::resume(&disk, dir, LogConfig::default()).expect("a simulated disk without faults");
    if let Some(install) = resumed {
        assert!(install.next_index() <= install.target().applied.next(), "no more than was requested");
        if install.has_all() {
            // The bytes may contradict the checkpoint: then this fails.
            let _ = install.finish();
            return;
        }
    }
    assert!(
        !Log::exists(&disk, dir).expect("a simulated disk without faults"),
        "arbitrary files must not create a replica"
    );
}

/// Searches arbitrary bytes for the entries of a journal file. Checks that the entries do not overlap, and that each
/// one is written as it was read.
pub fn read_journal(bytes: &[u8]) {
    let mut again = Vec::new();
    entries(bytes).for_each(|entry| entry.encode(&mut again));
    assert!(again.len() <= bytes.len().next_multiple_of(8), "entries overlap");
    assert!(entries(bytes).eq(entries(&again)), "an entry changes when it is written again");
}
