//! Tests of replicas that are created at the same time, as those of a large topic are.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_protocol::{ControlFormat, DirectoryId, PartitionId, ReplicaId, Timestamp, TopicId, TopicPartition};
use flowstone_replication::{
    FlushMode, LogConfig, ManualShards, NoPeers, ReplicaSpec, Reply, RetentionConfig, ShardsConfig, Start,
};
use flowstone_storage::sim_disk::{Crash, Operation};
use flowstone_storage::{DataDir, SimDisk};
use tokio::sync::oneshot;

use crate::ledger::Ledger;
use crate::manual::Jobs;
use crate::shell::without_journal;

/// Starts a broker, opens `count` partitions at once, and waits until it leads them all. `before` is called before the
/// first one is opened. Returns the number of disk operations per partition that the opening took.
fn lead(sim: &SimDisk, count: u64, before: impl FnOnce()) -> u64 {
    let dir = Arc::new(DataDir::open_or_create(sim.shared(), Path::new("/data"), DirectoryId::new(1), 1).unwrap());
    let (jobs, mut now) = (Arc::new(Jobs::default()), Instant::now());
    jobs.set_now(now);
    let config = ShardsConfig { shards: 1, ..without_journal() };
    let clock = Arc::new(|| Timestamp::new(1_700_000_000_000));
    let mut shards = ManualShards::start(&config, Arc::clone(&dir), clock, jobs.clone(), Arc::new(NoPeers)).unwrap();
    before();
    let open = |number: u64| {
        let tp = TopicPartition::new(TopicId::new(5), PartitionId::new(number as i32));
        let replica = ReplicaId::new(number + 1);
        let spec = ReplicaSpec {
            tp,
            replica,
            dir: dir.replica_dir(tp).into(),
            log: LogConfig::default(),
            flush: FlushMode::Quorum,
            retention: RetentionConfig::default(),
            internal: false,
            control_format: ControlFormat::WithOffset,
            max_message_bytes: 1 << 20,
            peers: Arc::from([]),
            start: Start::alone(replica),
        };
        let (sender, opened) = oneshot::channel();
        shards.shards().open(spec, Ledger::default(), Reply::from(sender));
        opened
    };
    let opened: Vec<_> = (0..count).map(open).collect();
    let mut step = || {
        now += Duration::from_millis(10);
        jobs.set_now(now);
        shards.round(now);
        jobs.run();
    };
    let operations_before = sim.counts().operations;
    step();
    let operations = sim.counts().operations - operations_before;
    step();
    let replicas: Vec<_> = opened.into_iter().map(|mut opened| opened.try_recv().unwrap().unwrap()).collect();
    for _ in 0..1_000 {
        if replicas.iter().all(|replica| replica.status().is_ready()) {
            return operations / count;
        }
        step();
    }
    panic!("{:?}", replicas.iter().map(|replica| replica.status()).find(|status| !status.is_ready()));
}

#[test]
fn many_replicas_share_their_flushes_and_survive_a_power_failure() {
    let few = lead(&SimDisk::new(1), 4, || {});
    let sim = SimDisk::new(1);
    sim.set_loses_dirs(true);
    let many = lead(&sim, 300, || {});
    assert_eq!(few - many, 6, "each replica saves its six flushes");
    sim.restart(Crash::Power);
    // A replica that has voted and has lost its files would never lead again.
    lead(&sim, 350, || {});
}

#[test]
fn many_stored_replicas_share_the_flushes_of_their_opening() {
    let reopened = |count| {
        let sim = SimDisk::new(1);
        lead(&sim, count, || {});
        sim.restart(Crash::Process);
        let operations = lead(&sim, count, || {});
        sim.restart(Crash::Power);
        lead(&sim, count, || {});
        operations
    };
    assert_eq!(reopened(4) - reopened(300), 2, "each replica saves the flushes of its segment and its folder");
}

#[test]
fn stored_replicas_are_opened_one_by_one_if_their_shared_flush_fails() {
    let sim = SimDisk::new(2);
    lead(&sim, 300, || {});
    sim.restart(Crash::Process);
    let shared = lead(&sim, 300, || {});
    sim.restart(Crash::Process);
    // The last 16 replicas flush their own folders, and the shared flush begins with the job of the last one.
    let alone = lead(&sim, 300, || sim.fail(Operation::SyncDir, 15));
    assert_eq!((sim.counts().faults, alone - shared), (1, 2));
    sim.restart(Crash::Power);
    lead(&sim, 300, || {});
}

#[test]
fn replicas_are_created_one_by_one_if_their_group_fails() {
    use Operation::{Create, Rename, SyncDir, Write};
    for (operation, go_well) in [(Create, 7), (Write, 7), (SyncDir, 0), (Rename, 7), (SyncDir, 1)] {
        let sim = SimDisk::new(2);
        sim.set_loses_dirs(true);
        lead(&sim, 20, || sim.fail(operation, go_well));
        assert_eq!(sim.counts().faults, 1);
        sim.restart(Crash::Power);
        lead(&sim, 20, || {});
    }
}
