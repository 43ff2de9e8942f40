//! Tests of shards (the event loops that run replicas) with real threads, thread pools, timers and disks.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{
    ControlFormat, DirectoryId, Error, ErrorCode, Offset, PartitionId, ReplicaId, TopicId, TopicPartition,
};
use flowstone_replication::{
    Acks, FlushMode, Health, LogConfig, NoPeers, Permit, Produced, ReadAnswer, ReadRequest, Reconfigure, ReplicaHandle,
    ReplicaSpec, Reply, RetentionConfig, Role, Shards, ShardsConfig, Start, TrimTo, system_clock,
};
use flowstone_storage::{Checkpoint, DataDir, Disk, HardStateFile, RealDisk};
use tokio::sync::oneshot;

use crate::ledger::{Counter, Ledger, batch};
use crate::shell::{ask, until, wait, without_journal};

/// A test broker: its shards and its data directory. A restarted broker opens the same directory again.
struct Broker {
    shards: Shards<Ledger>,
    data_dir: Arc<DataDir>,
}

fn data_dir(path: &Path) -> Arc<DataDir> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::with_process_limit());
    Arc::new(DataDir::open_or_create(disk, path, DirectoryId::new(1), 4).unwrap())
}

fn start(path: &Path, config: ShardsConfig) -> Broker {
    let data_dir = data_dir(path);
    let shards = Shards::start(config, Arc::clone(&data_dir), system_clock(), Arc::new(NoPeers)).unwrap();
    Broker { shards, data_dir }
}

fn two_shards() -> ShardsConfig {
    ShardsConfig { shards: 2, ..without_journal() }
}

fn tp(partition: i32) -> TopicPartition {
    TopicPartition::new(TopicId::new(5), PartitionId::new(partition))
}

fn spec(data_dir: &DataDir, partition: i32) -> ReplicaSpec {
    ReplicaSpec {
        tp: tp(partition),
        replica: ReplicaId::new(1_000 + partition as u64),
        dir: data_dir.replica_dir(tp(partition)).into(),
        log: LogConfig::default(),
        flush: FlushMode::Quorum,
        retention: RetentionConfig::default(),
        internal: false,
        control_format: ControlFormat::WithOffset,
        max_message_bytes: 1 << 20,
        peers: Arc::from([]),
        start: Start::alone(ReplicaId::new(1_000 + partition as u64)),
    }
}

impl Broker {
    fn open(&self, partition: i32) -> ReplicaHandle<Ledger> {
        self.open_spec(spec(&self.data_dir, partition))
    }

    fn open_spec(&self, spec: ReplicaSpec) -> ReplicaHandle<Ledger> {
        wait(ask(|opened| self.shards.open(spec, Ledger::default(), opened))).unwrap()
    }

    fn lead(&self, partition: i32) -> ReplicaHandle<Ledger> {
        let handle = self.open(partition);
        ready(&handle);
        handle
    }
}

fn ready(handle: &ReplicaHandle<Ledger>) {
    block_on(handle.ready()).unwrap();
}

/// Waits for a future on the calling thread.
fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(std::thread::Thread);
    impl std::task::Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Arc::new(Unpark(std::thread::current())).into();
    let mut context = std::task::Context::from_waker(&waker);
    let mut future = std::pin::pin!(future);
    loop {
        if let std::task::Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return output;
        }
        std::thread::park();
    }
}

fn produce(
    handle: &ReplicaHandle<Ledger>,
    producer: i64,
    sequence: i32,
    acks: Acks,
) -> oneshot::Receiver<Result<Produced, Error>> {
    let (batch, header) = batch(producer, sequence, 1, 100);
    ask(|reply| handle.produce(batch, header, acks, Permit::unbounded(), reply))
}

fn read(handle: &ReplicaHandle<Ledger>, from: i64, wait: bool) -> oneshot::Receiver<Result<ReadAnswer, Error>> {
    let request = ReadRequest { wait, ..ReadRequest::new(Offset::new(from), 1 << 20) };
    ask(|reply| handle.read(request, reply))
}

#[test]
fn acknowledged_records_survive_clean_and_unclean_stops() {
    let temporary = tempfile::tempdir().unwrap();
    for round in 0..3 {
        let broker = start(temporary.path(), two_shards());
        let handles: Vec<_> = (0..10).map(|partition| broker.lead(partition)).collect();
        for handle in &handles {
            // All earlier batches must still be in the log and known to the state machine: a duplicate gets the
            // original's offset.
            for before in 0..round {
                let offset = wait(produce(handle, before, 0, Acks::Quorum)).unwrap().base_offset;
                assert_eq!(offset.get(), before * 11 + 1, "the no-op, then ten batches, per round");
            }
            let answers: Vec<_> = (0..10).map(|i| produce(handle, round, i, Acks::Quorum)).collect();
            for (i, answer) in answers.into_iter().enumerate() {
                assert_eq!(wait(answer).unwrap().base_offset.get(), round * 11 + 1 + i as i64);
            }
            let mut bytes = wait(read(handle, 0, false)).unwrap().bytes;
            bytes.verify().unwrap();
            assert_eq!(bytes.next.get(), (round + 1) * 11);
        }
        let note = || String::from_utf8(std::fs::read(temporary.path().join("running")).unwrap()).unwrap();
        assert_ne!(note().trim_end(), "stopped");
        drop(handles);
        let Broker { shards, data_dir } = broker;
        shards.shutdown();
        drop(data_dir);
        assert_eq!(note().trim_end(), "stopped", "a clean stop is recorded");
        assert_eq!(flushed(temporary.path(), 3), Some(1 + (round as u64 + 1) * 11), "the flushed index is recorded");
    }
}

#[test]
fn any_number_of_shards_shares_the_partitions_and_keeps_their_hard_states() {
    let temporary = tempfile::tempdir().unwrap();
    // The directory has four hard-state files.
    for (round, shards) in (0..).zip([16, 6, 3, 4]) {
        let broker = start(temporary.path(), ShardsConfig { shards, ..without_journal() });
        let shard_of = broker.shards.shard_of();
        let counts = (0..shards).map(|shard| (0..1_024).filter(|&it| shard_of(tp(it)) == shard).count());
        assert!(counts.max().unwrap() * shards <= 1_024 * 5 / 4, "{shards} shards");
        let open = |it| ask(|opened| broker.shards.open(spec(&broker.data_dir, it), Ledger::default(), opened));
        let opening: Vec<_> = (0..48).map(open).collect();
        for handle in opening.into_iter().map(|opened| wait(opened).unwrap()) {
            ready(&handle);
            assert_eq!(handle.status().term.get(), 2 + round, "each start has one election");
            wait(produce(&handle, round as i64, 0, Acks::Quorum)).unwrap();
        }
        assert!(broker.shards.metrics().iter().all(|shard| shard.steps > 0), "{shards} shards");
        drop(broker);
        assert_eq!(std::fs::read_to_string(temporary.path().join("running")).unwrap().trim_end(), "stopped");
        assert_eq!(flushed(temporary.path(), 47), Some(1 + (round + 1) * 2));
    }
}

#[test]
fn each_waiting_reader_gets_small_new_records_once_without_a_read() {
    let temporary = tempfile::tempdir().unwrap();
    let broker = start(temporary.path(), two_shards());
    let (handle, mut sequence) = (broker.lead(0), 0);
    // Returns the request of a reader that was at the end before the write.
    let mut write = |readers: usize, bytes: usize| {
        let status = handle.status();
        let waiting: Vec<_> = (0..readers).map(|_| handle.awaits_records(status.clone())).collect();
        let (batch, header) = batch(1, sequence, 1, bytes);
        sequence += 1;
        wait(ask(|reply| handle.produce(batch, header, Acks::Quorum, Permit::unbounded(), reply))).unwrap();
        waiting.into_iter().for_each(block_on);
        ReadRequest::new(status.high_watermark, 1 << 20)
    };
    let request = write(2, 100);
    let others = [
        ReadRequest { from: request.from.plus(-1), ..request },
        ReadRequest { max_bytes: 100, ..request },
        ReadRequest { last_epoch: Some(handle.status().leader_epoch()), ..request },
    ];
    assert!(others.iter().all(|other| handle.new_records(other).is_none()));
    let taken = [(); 3].map(|()| handle.new_records(&request));
    let stored = wait(read(&handle, request.from.get(), false)).unwrap();
    let stored = Some(format!("{stored:?}"));
    assert_eq!(taken.map(|answer| answer.map(|it| format!("{it:?}"))), [stored.clone(), stored, None]);

    assert!(handle.new_records(&write(0, 100)).is_none(), "no reader has waited");
    let abandoned = handle.awaits_records(handle.status());
    assert!(handle.new_records(&write(0, 100)).is_some());
    assert!(handle.new_records(&write(0, 100)).is_none(), "a reader counts only until it is woken");
    drop((abandoned, handle.awaits_records(handle.status())));
    assert!(handle.new_records(&write(0, 100)).is_none(), "the readers have left");
    assert!(handle.new_records(&write(1, 100_000)).is_none(), "the batch is large");
    let request = write(1, 100);
    wait(ask(|reply| handle.trim(TrimTo::HighWatermark, reply))).unwrap();
    assert!(handle.new_records(&request).is_none(), "the records are deleted");
}

/// Returns the flushed index of a partition's log from its hard-state file.
fn flushed(path: &Path, partition: i32) -> Option<u64> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::with_process_limit());
    let replica = ReplicaId::new(1_000 + partition as u64);
    (0..4).find_map(|file_number| {
        let (_, found, rot) =
            HardStateFile::open(Arc::clone(&disk), &data_dir(path).hard_state_dir(), file_number).unwrap();
        assert_eq!(rot, None);
        found.get(&replica).map(|state| state.flushed.get())
    })
}

#[test]
fn flushed_index_is_written_before_the_answer() {
    let temporary = tempfile::tempdir().unwrap();
    let broker = start(temporary.path(), two_shards());
    let handle = broker.lead(0);
    for sequence in 0..20 {
        let (folder, copy) = (broker.data_dir.hard_state_dir(), tempfile::tempdir().unwrap());
        let copied = data_dir(copy.path()).hard_state_dir();
        let name = HardStateFile::file_name(broker.data_dir.hard_state_file_of(tp(0)));
        let (batch, header) = batch(1, sequence, 1, 100);
        // The answer runs on the shard's thread, so the copy has what a kill at that moment would leave.
        let answer = ask(|reply| {
            let copy_first = move |produced: Result<Produced, Error>| {
                std::fs::copy(folder.join(&name), copied.join(&name)).unwrap();
                reply.send(produced);
            };
            handle.produce(batch, header, Acks::Quorum, Permit::unbounded(), Reply::new(copy_first));
        });
        // The first entry has offset 0 and index 2.
        let index = wait(answer).unwrap().base_offset.get().unsigned_abs() + 2;
        assert_eq!(flushed(copy.path(), 0), Some(index));
    }
}

#[test]
fn thousand_replicas_lead_after_restart_with_one_election_each() {
    let temporary = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let broker = start(temporary.path(), two_shards());
        let opening: Vec<_> = (0..1_000)
            .map(|partition| {
                ask(|opened| broker.shards.open(spec(&broker.data_dir, partition), Ledger::default(), opened))
            })
            .collect();
        let handles: Vec<_> = opening.into_iter().map(|opened| wait(opened).unwrap()).collect();
        for handle in &handles {
            ready(handle);
        }
        let terms: Vec<_> = handles.iter().map(|handle| handle.status().term.get()).collect();
        assert!(terms.iter().all(|term| *term == terms[0]), "one election each");
        // Many votes share one flush: there are far fewer flushes of hard states than replicas. A benchmark measures
        // the time.
        broker.shards.shutdown();
    }
}

#[test]
fn replicas_of_a_shard_share_replay_limit() {
    let temporary = tempfile::tempdir().unwrap();
    // Two replicas share one shard, so each gets 1 000 entries, although a single one could have 1 500.
    let config = ShardsConfig { shards: 1, replay_entries_max: 1_500, ..without_journal() };
    let broker = start(temporary.path(), config);
    let handles = [broker.lead(1), broker.lead(2)];
    let checkpoints = |partition| {
        let dir = broker.data_dir.replica_dir(tp(partition));
        let names = broker.data_dir.disk().read_dir(&dir).unwrap();
        names.iter().filter_map(|name| Checkpoint::index_of_name(name)).max().map(|index| index.get())
    };
    for (partition, handle) in (1..).zip(&handles) {
        let answers: Vec<_> = (0..1_200).map(|sequence| produce(handle, 1, sequence, Acks::Quorum)).collect();
        for answer in answers {
            wait(answer).unwrap();
        }
        until(|| checkpoints(partition) > Some(1_000));
    }
}

#[test]
fn replica_with_megabytes_after_its_checkpoint_gets_one_without_further_writes() {
    let temporary = tempfile::tempdir().unwrap();
    let config = ShardsConfig { shards: 1, retention_every: Duration::from_millis(32), ..without_journal() };
    let broker = start(temporary.path(), config);
    let handle = broker.lead(1);
    for sequence in 0..9 {
        let (batch, header) = batch(1, sequence, 1, 500 << 10);
        wait(ask(|reply| handle.produce(batch, header, Acks::Quorum, Permit::unbounded(), reply))).unwrap();
    }
    let dir = broker.data_dir.replica_dir(tp(1));
    let names = || broker.data_dir.disk().read_dir(&dir).unwrap();
    until(|| names().iter().filter_map(|name| Checkpoint::index_of_name(name)).any(|index| index.get() > 9));
}

#[test]
fn waiting_read_returns_next_batch() {
    let temporary = tempfile::tempdir().unwrap();
    let broker = start(temporary.path(), two_shards());
    let handle = broker.lead(1);
    let waiting = read(&handle, 1, true);
    wait(produce(&handle, 1, 0, Acks::Quorum)).unwrap();
    let mut answer = wait(waiting).unwrap();
    answer.bytes.verify().unwrap();
    assert_eq!(answer.high_watermark, Offset::new(2));
}

#[test]
fn closed_replica_refuses_requests_and_deleted_one_loses_files() {
    let temporary = tempfile::tempdir().unwrap();
    let broker = start(temporary.path(), two_shards());
    let handle = broker.lead(1);
    wait(produce(&handle, 1, 0, Acks::Quorum)).unwrap();
    let waiting = read(&handle, 2, true);
    wait(ask(|closed| broker.shards.close(tp(1), false, closed)));
    assert_eq!(wait(waiting).unwrap_err().code, ErrorCode::NotLeader);
    assert_eq!(wait(produce(&handle, 1, 1, Acks::Quorum)).unwrap_err().code, ErrorCode::NotLeader);

    // The same replica is opened again, but the old handle stays invalid.
    let again = broker.lead(1);
    assert_eq!(wait(produce(&again, 1, 0, Acks::Quorum)).unwrap().base_offset, Offset::new(1));
    assert_eq!(wait(produce(&handle, 1, 1, Acks::Quorum)).unwrap_err().code, ErrorCode::NotLeader);

    let dir = broker.data_dir.replica_dir(tp(1));
    assert!(dir.exists());
    wait(ask(|closed| broker.shards.close(tp(1), true, closed)));
    assert!(!dir.exists());
    // Under a new id, the replica begins with an empty log.
    let mut anew = spec(&broker.data_dir, 1);
    anew.replica = ReplicaId::new(99);
    anew.start = Start::alone(anew.replica);
    let anew = broker.open_spec(anew);
    ready(&anew);
    assert_eq!(wait(produce(&anew, 1, 0, Acks::Quorum)).unwrap().base_offset, Offset::new(1));
}

#[test]
fn second_opening_of_partition_is_refused() {
    let temporary = tempfile::tempdir().unwrap();
    let broker = start(temporary.path(), two_shards());
    let _handle = broker.lead(1);
    let spec = spec(&broker.data_dir, 1);
    let second = wait(ask(|opened| broker.shards.open(spec, Ledger::default(), opened)));
    assert_eq!(second.unwrap_err().code, ErrorCode::InvalidRequest);
}

#[test]
fn missing_files_quarantine_only_their_replica() {
    let temporary = tempfile::tempdir().unwrap();
    let broker = start(temporary.path(), two_shards());
    wait(produce(&broker.lead(1), 1, 0, Acks::Quorum)).unwrap();
    wait(produce(&broker.lead(2), 1, 0, Acks::Quorum)).unwrap();
    let dir = broker.data_dir.replica_dir(tp(1));
    broker.shards.shutdown();
    drop(broker.data_dir);
    std::fs::remove_dir_all(&dir).unwrap();

    let broker = start(temporary.path(), two_shards());
    let lost = broker.open(1);
    let error = block_on(lost.ready()).unwrap_err();
    assert_eq!(error.code, ErrorCode::Quarantined);
    assert!(error.message.contains(&dir.display().to_string()), "the error names the directory: {error}");
    assert!(matches!(lost.status().health, Health::Quarantined { .. }));
    assert_eq!(wait(produce(&lost, 1, 0, Acks::Quorum)).unwrap_err().code, ErrorCode::Quarantined);
    assert!(!dir.exists(), "no new replica is created");
    assert_eq!(wait(produce(&broker.lead(2), 1, 0, Acks::Quorum)).unwrap().base_offset, Offset::new(1));
}

#[test]
fn answer_releases_byte_budget() {
    let temporary = tempfile::tempdir().unwrap();
    let config = ShardsConfig { shards: 1, inbox_bytes_max: 1_000, ..without_journal() };
    let broker = start(temporary.path(), config);
    let handle = broker.lead(1);
    for sequence in 0..20 {
        // Each request takes more than half of the memory budget, so the next one must wait for the answer.
        let permit = block_on(handle.reserve(600));
        assert!(handle.try_reserve(600).is_none());
        let (batch, header) = batch(1, sequence, 1, 100);
        drop(ask(|reply| handle.produce(batch, header, Acks::Quorum, permit, reply)));
    }
    let _all = block_on(handle.reserve(1_000));
    assert_eq!(handle.status().records, 20);
}

#[test]
fn relaxed_mode_flushes_in_background() {
    let temporary = tempfile::tempdir().unwrap();
    let config = ShardsConfig { shards: 1, relaxed_flush_within: Duration::from_millis(5), ..without_journal() };
    let broker = start(temporary.path(), config);
    let mut relaxed = spec(&broker.data_dir, 1);
    relaxed.flush = FlushMode::Relaxed;
    let handle = broker.open_spec(relaxed);
    ready(&handle);
    let flushes = || broker.shards.metrics()[0].flushes;
    for sequence in 0..3 {
        let before = flushes();
        wait(produce(&handle, 1, sequence, Acks::Quorum)).unwrap();
        until(|| flushes() > before);
    }
}

#[test]
fn closed_relaxed_replica_is_flushed() {
    let temporary = tempfile::tempdir().unwrap();
    let config = ShardsConfig { shards: 1, relaxed_flush_within: Duration::from_secs(3_600), ..without_journal() };
    let Broker { shards, data_dir } = start(temporary.path(), config);
    let mut relaxed = spec(&data_dir, 1);
    relaxed.flush = FlushMode::Relaxed;
    let handle = wait(ask(|opened| shards.open(relaxed, Ledger::default(), opened))).unwrap();
    ready(&handle);
    wait(produce(&handle, 1, 0, Acks::Quorum)).unwrap();
    wait(ask(|closed| shards.close(tp(1), false, closed)));
    shards.shutdown();
    drop(data_dir);
    assert_eq!(flushed(temporary.path(), 1), Some(3), "creation, no-op, one batch");
}

#[test]
fn retention_moves_the_log_start_and_frees_the_disk() {
    let temporary = tempfile::tempdir().unwrap();
    let config = ShardsConfig { shards: 1, retention_every: Duration::from_millis(32), ..without_journal() };
    let broker = start(temporary.path(), config);
    let mut small = spec(&broker.data_dir, 1);
    small.log.segment_bytes = 4_096;
    small.retention.bytes = Some(8_192);
    let handle = broker.open_spec(small);
    ready(&handle);
    for sequence in 0..200 {
        wait(produce(&handle, 1, sequence, Acks::Quorum)).unwrap();
    }
    // The 200 batches have about 170 bytes each. Most of them are deleted, by whole segments.
    until(|| handle.status().log_start.get() > 100 && handle.status().size_bytes < 20_000);
    assert_eq!(wait(read(&handle, 1, false)).unwrap_err().code, ErrorCode::OffsetOutOfRange);
    let status = handle.status();
    wait(read(&handle, status.log_start.get(), false)).unwrap().bytes.verify().unwrap();
    assert!(status.records < 100);

    // Retention that is configured later must apply too.
    let other = broker.lead(2);
    for sequence in 0..100 {
        wait(produce(&other, 1, sequence, Acks::Quorum)).unwrap();
    }
    other.reconfigure(Reconfigure {
        log: LogConfig { segment_bytes: 4_096, ..LogConfig::default() },
        retention: RetentionConfig { time: None, bytes: Some(1) },
        flush: FlushMode::Quorum,
        max_message_bytes: 1 << 20,
    });
    wait(produce(&other, 1, 100, Acks::Quorum)).unwrap();
    until(|| other.status().log_start.get() > 90);
}

#[test]
fn settings_change_while_replica_runs() {
    let temporary = tempfile::tempdir().unwrap();
    let broker = start(temporary.path(), two_shards());
    let handle = broker.lead(1);
    handle.reconfigure(Reconfigure {
        log: LogConfig::default(),
        retention: RetentionConfig::default(),
        flush: FlushMode::Quorum,
        max_message_bytes: 64,
    });
    assert_eq!(wait(produce(&handle, 1, 0, Acks::Quorum)).unwrap_err().code, ErrorCode::BatchTooLarge);
}

#[test]
fn shutdown_completes_accepted_requests() {
    let temporary = tempfile::tempdir().unwrap();
    let broker = start(temporary.path(), two_shards());
    let handle = broker.lead(1);
    let answers: Vec<_> = (0..500).map(|sequence| produce(&handle, 1, sequence, Acks::Quorum)).collect();
    let waiting = read(&handle, 10_000, false);
    broker.shards.shutdown();
    for answer in answers {
        wait(answer).unwrap();
    }
    assert!(wait(waiting).is_err());
    assert_eq!(wait(produce(&handle, 1, 501, Acks::Quorum)).unwrap_err().code, ErrorCode::ShuttingDown);
}

#[test]
fn coordinators_run_on_the_same_shards() {
    let temporary = tempfile::tempdir().unwrap();
    let data_dir = data_dir(temporary.path());
    let shards =
        Shards::<Counter>::start(two_shards(), Arc::clone(&data_dir), system_clock(), Arc::new(NoPeers)).unwrap();
    let mut internal = spec(&data_dir, 0);
    internal.internal = true;
    let handle = wait(ask(|opened| shards.open(internal, Counter::default(), opened))).unwrap();
    block_on(handle.ready()).unwrap();
    let answers: Vec<_> = (1..=100).map(|add| ask(|reply| handle.command(add, reply))).collect();
    let totals: Vec<_> = answers.into_iter().map(|answer| wait(answer).unwrap()).collect();
    assert_eq!(totals.last(), Some(&5_050));
    assert_eq!(handle.status().role, Role::Leader);
    assert_eq!(wait(ask(|reply| handle.trim(TrimTo::HighWatermark, reply))), Ok(Offset::new(101)));
    drop(shards);
}
