//! Tests of two background tasks of a shard: log compaction, and scrubbing (checking stored data for damage). The tests
//! use one thread and a manual clock.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::records;
use flowstone_protocol::{
    BatchHeader, Compression, ControlFormat, DirectoryId, Offset, PartitionId, RecordBatchBuilder, ReplicaId,
    Timestamp, TopicId, TopicPartition,
};
use flowstone_replication::{
    Acks, Agreement, FlushMode, LogConfig, ManualShards, NoPeers, Permit, ReadRequest, ReplicaHandle, ReplicaSpec,
    Reply, RetentionConfig, ShardMetrics, ShardsConfig, Start,
};
use flowstone_storage::{CompactionConfig, DataDir, Disk, SimDisk};
use tokio::sync::oneshot;

use crate::ledger::Ledger;
use crate::manual::Jobs;
use crate::shell::without_journal;

const TP: TopicPartition = TopicPartition::new(TopicId::new(9), PartitionId::new(0));
const BYTES_PER_SECOND: u64 = 1 << 20;
const TICK: Duration = Duration::from_millis(10);
/// Maximum time that a test waits, in simulated time. All waits end much sooner.
const PATIENCE: Duration = Duration::from_secs(600);

struct World {
    shards: ManualShards<Ledger>,
    jobs: Arc<Jobs>,
    now: Instant,
    /// The wall clock, in milliseconds since 1970.
    wall: Arc<AtomicI64>,
}

impl World {
    /// Runs the shard and its jobs until nothing is left to do at the current time.
    fn settle(&mut self) {
        loop {
            self.shards.round(self.now);
            self.jobs.run();
            if !self.shards.is_waiting() {
                return;
            }
        }
    }

    fn tick(&mut self) {
        self.pass(TICK);
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        self.jobs.set_now(self.now);
        self.settle();
    }

    /// Writes a batch and waits until it is acknowledged.
    fn write(&mut self, handle: &ReplicaHandle<Ledger>, builder: RecordBatchBuilder) {
        let bytes = builder.build();
        let header = BatchHeader::parse(&bytes).unwrap();
        let (sender, mut receiver) = oneshot::channel();
        handle.produce(bytes, header, Acks::Quorum, Permit::unbounded(), Reply::from(sender));
        self.settle();
        receiver.try_recv().expect("answered").expect("stored");
    }

    /// Writes `batches` batches of about a kilobyte each, cycling through ten keys.
    fn write_kilobytes(&mut self, handle: &ReplicaHandle<Ledger>, batches: u32) {
        for number in 0..batches {
            let mut builder = RecordBatchBuilder::new(Compression::None);
            let key = (number % 10).to_be_bytes();
            builder.append(Timestamp::new(1_000), Some(&key), Some(&[7; 900]), []).unwrap();
            self.write(handle, builder);
        }
    }

    /// Returns the key and value of all records.
    fn records(&mut self, handle: &ReplicaHandle<Ledger>) -> Vec<(Bytes, Bytes)> {
        let (mut all, mut from) = (Vec::new(), Offset::ZERO);
        while from < handle.status().high_watermark {
            let (sender, mut receiver) = oneshot::channel();
            handle.read(ReadRequest::new(from, 1 << 20), Reply::from(sender));
            self.settle();
            let answer = receiver.try_recv().expect("answered").expect("read");
            for batch in answer.bytes.chunks.into_iter().flat_map(split_batches) {
                let (header, bytes) = batch.expect("a whole batch");
                from = header.next_offset();
                if header.attributes.is_control() {
                    continue;
                }
                for record in records(bytes, 1 << 20).expect("records") {
                    let record = record.expect("a record");
                    all.push((record.key.unwrap_or_default(), record.value.unwrap_or_default()));
                }
            }
        }
        all
    }

    /// Asserts that a background task obeys its rate limit. `bytes` selects the metric that counts the task's bytes.
    ///
    /// Advances the clock until the task has processed more bytes than the limit allows in one second. After each chunk
    /// of work, checks that the earlier chunks stayed within the limit. The newest chunk does not count yet, because
    /// the task pauses after a chunk, not before it.
    fn keeps_to_the_rate(&mut self, bytes: impl Fn(&ShardMetrics) -> u64) {
        let began = self.now;
        let (mut first, mut done) = (None, 0);
        while done <= BYTES_PER_SECOND {
            self.tick();
            let metrics = self.shards.shards().metrics().remove(0);
            if bytes(&metrics) > done {
                let took = self.now - *first.get_or_insert(self.now);
                let most = u128::from(BYTES_PER_SECOND) * took.as_millis() / 1_000;
                assert!(u128::from(done) <= most, "{done} bytes within {took:?}");
                done = bytes(&metrics);
            }
            assert!(self.now - began < PATIENCE, "{done} bytes are too few to test a rate: {metrics:?}");
        }
    }
}

/// Starts a shard with one partition and waits until its replica leads.
fn start(config: &ShardsConfig, compaction: CompactionConfig) -> (World, ReplicaHandle<Ledger>) {
    let disk: Arc<dyn Disk> = SimDisk::new(1).shared();
    let dir = Arc::new(DataDir::open_or_create(disk, Path::new("/data"), DirectoryId::new(1), 4).unwrap());
    let (jobs, now) = (Arc::new(Jobs::default()), Instant::now());
    jobs.set_now(now);
    let wall = Arc::new(AtomicI64::new(1_700_000_000_000));
    let read = Arc::clone(&wall);
    let clock = Arc::new(move || Timestamp::new(read.load(Ordering::Relaxed)));
    let shards = ManualShards::start(config, Arc::clone(&dir), clock, jobs.clone(), Arc::new(NoPeers)).unwrap();
    let mut world = World { shards, jobs, now, wall };
    let compaction = Some(compaction);
    let spec = ReplicaSpec {
        tp: TP,
        replica: ReplicaId::new(1),
        dir: dir.replica_dir(TP).into(),
        log: LogConfig { segment_bytes: 64 << 10, zero_ahead_bytes: 4 << 10, compaction, ..LogConfig::default() },
        flush: FlushMode::Quorum,
        retention: RetentionConfig::default(),
        internal: false,
        control_format: ControlFormat::WithOffset,
        max_message_bytes: 1 << 20,
        peers: Arc::from([]),
        start: Start::alone(ReplicaId::new(1)),
    };
    let (sender, mut opened) = oneshot::channel();
    world.shards.shards().open(spec, Ledger::default(), Reply::from(sender));
    world.settle();
    let handle = opened.try_recv().expect("answered").expect("opened");
    while !handle.status().is_ready() {
        world.tick();
        assert!(world.now - now < PATIENCE, "it does not lead");
    }
    (world, handle)
}

/// Returns shard settings that disable scrubbing and compaction. Each test enables what it needs.
fn idle() -> ShardsConfig {
    ShardsConfig {
        shards: 1,
        checkpoint_bytes: 32 << 10,
        scrub_bytes_per_second: 0,
        compaction_bytes_per_second: 0,
        ..without_journal()
    }
}

#[test]
fn compaction_keeps_to_its_rate() {
    let config = ShardsConfig { compaction_bytes_per_second: BYTES_PER_SECOND, ..idle() };
    let (mut world, handle) = start(&config, CompactionConfig::default());
    world.write_kilobytes(&handle, 1_000);
    world.keeps_to_the_rate(|metrics| metrics.compacted_bytes);
}

#[test]
fn scrubbing_keeps_to_its_rate() {
    let config = ShardsConfig { scrub_bytes_per_second: BYTES_PER_SECOND, ..idle() };
    let (mut world, handle) = start(&config, CompactionConfig::default());
    world.write_kilobytes(&handle, 2_000);
    world.keeps_to_the_rate(|metrics| metrics.scrubbed_bytes);
}

/// In this test a compaction pass has memory for only about thirty keys. So more than a hundred passes are necessary,
/// and each pass must build on the result of the earlier ones.
#[test]
fn more_keys_than_memory_are_compacted_in_several_passes() {
    const KEYS: u32 = 3_000;
    let config = ShardsConfig {
        compaction_bytes_per_second: 1 << 40,
        compaction_every: TICK,
        compaction_memory_bytes: 1 << 10,
        ..idle()
    };
    let (mut world, handle) =
        start(&config, CompactionConfig { dirty_per_mille_min: 1, ..CompactionConfig::default() });
    for value in [b"old", b"new"] {
        for first in (0..KEYS).step_by(100) {
            let mut builder = RecordBatchBuilder::new(Compression::None);
            for key in first..first + 100 {
                builder.append(Timestamp::new(1_000), Some(format!("key {key}").as_bytes()), Some(value), []).unwrap();
            }
            world.write(&handle, builder);
        }
    }
    // The active segment is not compacted, so other records follow.
    world.write_kilobytes(&handle, 150);
    let began = world.now;
    loop {
        let records = world.records(&handle);
        let count = |of: &[u8]| records.iter().filter(|(_, value)| value == of).count();
        assert_eq!(count(b"new"), KEYS as usize, "the last record of a key is gone");
        if count(b"old") == 0 {
            break;
        }
        assert!(world.now - began < PATIENCE, "{} old records stay", count(b"old"));
        for _ in 0..100 {
            world.tick();
        }
    }
    let passes = world.shards.shards().metrics().remove(0).compactions;
    assert!(passes > 100, "{passes} passes: the offset map held more keys than its limit");
}

#[test]
fn compaction_waits_after_clock_jump() {
    let config =
        ShardsConfig { compaction_bytes_per_second: 1 << 40, compaction_every: Duration::from_secs(60), ..idle() };
    let (mut world, handle) =
        start(&config, CompactionConfig { dirty_per_mille_min: 1, ..CompactionConfig::default() });
    world.write_kilobytes(&handle, 300);
    let second = Duration::from_secs(1);
    for _ in 0..10 {
        world.pass(second);
    }
    // The wall clock is a year ahead, so the comparison of clocks pauses deletion by age.
    let paused =
        Agreement { at: world.now, uptime: second, earliest: None, omits_leap: false, corrected: None, latest: None };
    config.agreed_clock.publish(paused);
    world.wall.fetch_add(365 * 24 * 3_600_000, Ordering::Relaxed);
    let passes = |world: &World| world.shards.shards().metrics().remove(0).compactions;
    for _ in 0..30 * 60 {
        world.pass(second);
    }
    assert_eq!(passes(&world), 0, "tombstones would be deleted for their age");
    let earliest = Some(Timestamp::new(world.wall.load(Ordering::Relaxed)));
    config.agreed_clock.publish(Agreement { at: world.now, earliest, ..paused });
    let began = world.now;
    while passes(&world) == 0 {
        world.pass(second);
        assert!(world.now - began < 10 * PATIENCE, "the clock is trusted again");
    }
}

#[test]
fn tombstone_is_kept_from_the_written_time_until_the_earliest_clock_has_passed_its_horizon() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let config = ShardsConfig { compaction_bytes_per_second: 1 << 40, ..idle() };
    let compaction = CompactionConfig { dirty_per_mille_min: 1, tombstones_kept: HOUR, ..CompactionConfig::default() };
    let (mut world, handle) = start(&config, compaction);
    let written = Timestamp::new(1_700_000_000_000);
    let mut tombstone = RecordBatchBuilder::new(Compression::None);
    tombstone.append(written, Some(b"deleted"), None, []).unwrap();
    world.write(&handle, tombstone);
    let rows = [
        ("another clock is behind", written, written.before(24 * HOUR), true),
        ("it is corrected", written, written, true),
        ("this clock is ahead", written.after(24 * HOUR), written, true),
        ("the time is over", written.after(2 * HOUR), written.after(2 * HOUR), false),
    ];
    for (state, own, earliest, is_kept) in rows {
        world.wall.store(own.get(), Ordering::Relaxed);
        let earliest = Some(earliest);
        config.agreed_clock.publish(Agreement {
            at: world.now,
            uptime: HOUR,
            earliest,
            omits_leap: false,
            corrected: None,
            latest: None,
        });
        world.write_kilobytes(&handle, 300);
        for _ in 0..120 {
            world.pass(Duration::from_secs(1));
        }
        let dropped_to = world.shards.replicas().next().unwrap().log().cleanness().dropped_to;
        assert_eq!(dropped_to == Offset::ZERO, is_kept, "{state}");
    }
}
