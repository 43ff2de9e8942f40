//! Tests opening a replica's log under a new replica id. This happens when a partition has lost its Raft majority for
//! good, and is forced to continue from a surviving replica.

use std::path::Path;

use bytes::Bytes;
use flowstone_basics::random::Random;
use flowstone_protocol::{RaftIndex, TopicId};
use flowstone_storage::sim_disk::Crash;
use flowstone_storage::{Checkpoint, Log, OpenError, ReplicaIdentity, SimDisk};

use crate::source::{self, DIR, append_some, batches, config, filled, identity, open, settle};

/// Creates a log with two checkpoints on disk, and closes it. Returns:
///
/// - the log's disk;
/// - a third, unwritten checkpoint, which covers all entries and lists new Raft members;
/// - all stored batches.
fn survivor(seed: u64) -> (SimDisk, Checkpoint, Vec<Bytes>) {
    let (sim, mut log) = filled(1 + seed, 2_000, seed, 15);
    append_some(&mut log, &mut Random::from_seed(seed), 5);
    settle(&mut log);
    source::checkpoint(&mut log);
    append_some(&mut log, &mut Random::from_seed(seed), 5);
    settle(&mut log);
    let last = log.last_index();
    let checkpoint = log.new_checkpoint(last, Bytes::from_static(b"9 alone"), Bytes::from_static(b"machine"));
    let all = batches(&mut log, RaftIndex::new(2), last);
    log.close().expect("closed");
    (sim, checkpoint, all)
}

#[test]
fn log_gets_new_replica_id_through_crashes() {
    let mut seen = [0; 2];
    for seed in 0..60 {
        source::choose_format(seed);
        for operations in 0..14 {
            let (sim, checkpoint, all) = survivor(seed);
            let disk = sim.shared();
            sim.crash_after(operations);
            let done = Log::reidentify(&disk, Path::new(DIR), identity(99), &checkpoint);
            assert!(done.is_ok() || sim.is_crashed(), "{done:?}");
            sim.cancel_crash();
            sim.restart(if seed % 4 == 0 { Crash::Process } else { Crash::Power });
            let found = ReplicaIdentity::read(&disk, Path::new(DIR)).expect("there is one");
            let is_new = found == identity(99);
            seen[usize::from(is_new)] += 1;
            assert!(is_new || found == identity(1 + seed));
            assert!(is_new || done.is_err(), "durable when it returned");
            if is_new {
                // If the new checkpoint is damaged, no older one may be used, as older ones have the former members.
                let path = Path::new(DIR).join(Checkpoint::file_name(checkpoint.applied));
                sim.flip_bit(&path, 30, 1);
                let opened = Log::open(sim.shared(), Path::new(DIR), config(2_000), checkpoint.applied, source::NOW);
                assert!(matches!(opened, Err(OpenError::Quarantine { .. })), "{opened:?}");
                sim.flip_bit(&path, 30, 1);
            }
            let mut log = open(&disk, 2_000, checkpoint.applied);
            if is_new {
                assert_eq!(log.checkpoint(), &checkpoint);
                assert_eq!(log.spare_checkpoint(), None, "the old membership is gone");
            }
            assert_eq!(batches(&mut log, RaftIndex::new(2), checkpoint.applied), all);
            drop(log);
            // Calling `reidentify` again must give the same result.
            Log::reidentify(&disk, Path::new(DIR), identity(99), &checkpoint).expect("done");
            let log = open(&disk, 2_000, checkpoint.applied);
            assert_eq!((log.identity(), log.checkpoint()), (&identity(99), &checkpoint));
        }
    }
    assert!(seen[0] > 10 && seen[1] > 10, "both outcomes occur: {seen:?}");
}

#[test]
fn replica_of_other_partition_is_not_reidentified() {
    let (sim, checkpoint, _) = survivor(1);
    let disk = sim.shared();
    let mut other = identity(99);
    other.topic_partition.topic = TopicId::new(77);
    Log::reidentify(&disk, Path::new(DIR), other, &checkpoint).expect_err("refused");
    assert_eq!(ReplicaIdentity::read(&disk, Path::new(DIR)).expect("there is one"), identity(2));
    let log = open(&disk, 2_000, RaftIndex::new(1));
    assert_ne!(log.checkpoint(), &checkpoint);
}
