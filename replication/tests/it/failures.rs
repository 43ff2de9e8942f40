//! Tests of shards (the event loops that run replicas) on a disk that fails or fills up. Waiting callers must get an
//! error, the affected replica must recover by itself, and other replicas must not be affected.

use std::path::Path;
use std::sync::Arc;

use flowstone_protocol::{
    ControlFormat, DirectoryId, Error, ErrorCode, Offset, PartitionId, ReplicaId, TopicId, TopicPartition,
};
use flowstone_replication::{
    Acks, FlushMode, Health, LogConfig, NoPeers, Permit, Produced, ReadAnswer, ReadRequest, Reconfigure, ReplicaHandle,
    ReplicaSpec, Reply, RetentionConfig, Shards, ShardsConfig, Start, TrimTo, system_clock,
};
use flowstone_storage::sim_disk::{Crash, Operation};
use flowstone_storage::{DataDir, SimDisk};
use tokio::sync::oneshot;

use crate::ledger::{Ledger, batch};
use crate::shell::{ask, until, wait, without_journal};

struct Broker {
    shards: Shards<Ledger>,
    data_dir: Arc<DataDir>,
}

fn start(disk: &SimDisk) -> Broker {
    let data_dir = DataDir::open_or_create(disk.shared(), Path::new("/data"), DirectoryId::new(1), 2).unwrap();
    let data_dir = Arc::new(data_dir);
    let config = ShardsConfig { shards: 1, ..without_journal() };
    let shards = Shards::start(config, Arc::clone(&data_dir), system_clock(), Arc::new(NoPeers)).unwrap();
    Broker { shards, data_dir }
}

impl Broker {
    fn lead(&self, partition: i32) -> ReplicaHandle<Ledger> {
        let handle = self.open(partition);
        until(|| handle.status().is_ready());
        handle
    }

    fn open(&self, partition: i32) -> ReplicaHandle<Ledger> {
        let tp = TopicPartition::new(TopicId::new(5), PartitionId::new(partition));
        let spec = ReplicaSpec {
            tp,
            replica: ReplicaId::new(1_000 + partition as u64),
            dir: self.data_dir.replica_dir(tp).into(),
            log: LogConfig { segment_bytes: 64 << 10, zero_ahead_bytes: 4 << 10, ..LogConfig::default() },
            flush: FlushMode::Quorum,
            retention: RetentionConfig::default(),
            internal: false,
            control_format: ControlFormat::WithOffset,
            max_message_bytes: 1 << 20,
            peers: Arc::from([]),
            start: Start::alone(ReplicaId::new(1_000 + partition as u64)),
        };
        wait(ask(|opened| self.shards.open(spec, Ledger::default(), opened))).unwrap()
    }
}

fn produce(handle: &ReplicaHandle<Ledger>, sequence: i32) -> Result<Produced, Error> {
    let (batch, header) = batch(1, sequence, 1, 1_000);
    wait(ask(|reply| handle.produce(batch, header, Acks::Quorum, Permit::unbounded(), reply)))
}

fn read(handle: &ReplicaHandle<Ledger>, from: i64) -> oneshot::Receiver<Result<ReadAnswer, Error>> {
    let request = ReadRequest { wait: true, ..ReadRequest::new(Offset::new(from), 1 << 20) };
    ask(|reply| handle.read(request, reply))
}

#[test]
fn failed_flush_blocks_acknowledgements_until_reopening() {
    let disk = SimDisk::new(1);
    let broker = start(&disk);
    let (failing, other) = (broker.lead(1), broker.lead(2));
    produce(&failing, 0).unwrap();
    let term = failing.status().term;
    let waiting = read(&failing, 2);
    disk.fail(Operation::Sync, 0);
    let error = produce(&failing, 1).unwrap_err();
    assert_eq!(error.code, ErrorCode::StorageFailed);
    assert!(error.is_retriable(), "the replica is reopened");
    assert_eq!(wait(waiting).unwrap_err().code, ErrorCode::StorageFailed, "waiting readers get an error too");
    produce(&other, 0).expect("another replica is not affected");
    assert_eq!(broker.shards.metrics()[0].replicas_ended, 1);

    until(|| failing.status().is_ready() && failing.status().term > term);
    // The same handle works again. The failed batch may be in the log, but only once.
    let again = produce(&failing, 1).unwrap();
    assert_eq!(produce(&failing, 1).unwrap(), again);
    assert_eq!(produce(&failing, 0).unwrap().base_offset, Offset::new(1));
    assert_eq!(failing.status().health, Health::Ok);
}

#[test]
fn failed_write_ends_and_reopens_replica() {
    let disk = SimDisk::new(2);
    let broker = start(&disk);
    let handle = broker.lead(1);
    disk.fail(Operation::Write, 0);
    assert_eq!(produce(&handle, 0).unwrap_err().code, ErrorCode::StorageFailed);
    until(|| handle.status().is_ready());
    produce(&handle, 0).unwrap();
}

#[test]
fn failed_hard_state_file_is_reopened_with_latest_states() {
    let disk = SimDisk::new(3);
    let broker = start(&disk);
    let handles: Vec<_> = (0..6).map(|partition| broker.lead(partition)).collect();
    let terms: Vec<_> = handles.iter().map(|handle| handle.status().term).collect();
    // The next election writes its vote, which fails.
    disk.fail(Operation::Sync, 0);
    let _ = produce(&handles[0], 0);
    until(|| broker.shards.metrics()[0].replicas_ended > 0);
    disk.fail(Operation::Sync, 1);
    for (handle, term) in handles.iter().zip(terms) {
        until(|| produce(handle, 0).is_ok());
        assert!(handle.status().term >= term);
    }
}

#[test]
fn full_disk_refuses_writes_but_serves_reads_and_trims() {
    let disk = SimDisk::new(4);
    let broker = start(&disk);
    let handle = broker.lead(1);
    produce(&handle, 0).unwrap();
    // Leaves only the reserve and a little more.
    disk.set_bytes_max(Some(disk.used_bytes() + LogConfig::default().headroom_bytes + 100_000));
    let mut sequence = 1;
    let error = loop {
        match produce(&handle, sequence) {
            Ok(_) => sequence += 1,
            Err(error) => break error,
        }
        assert!(sequence < 10_000, "a limited disk fills up");
    };
    assert_eq!(error.code, ErrorCode::DiskFull);
    assert!(error.is_retriable());
    assert_eq!(handle.status().health, Health::DiskFull);
    assert!(handle.status().is_ready(), "the replica is still the leader");
    wait(read(&handle, 1)).unwrap().bytes.verify().unwrap();
    assert_eq!(
        produce(&handle, 0).unwrap().base_offset,
        Offset::new(1),
        "a duplicate of a stored batch is acknowledged"
    );
    assert_eq!(broker.shards.metrics()[0].replicas_ended, 0, "no crash loop");

    // The trim is written to the log and may use the reserve.
    let high_watermark = handle.status().high_watermark;
    assert_eq!(wait(ask(|reply| handle.trim(TrimTo::HighWatermark, reply))), Ok(high_watermark));

    disk.set_bytes_max(None);
    until(|| handle.status().health == Health::Ok);
    produce(&handle, sequence).unwrap();
}

#[test]
fn acknowledged_records_survive_power_failure() {
    let disk = SimDisk::new(5);
    // Acknowledged offsets by partition and sequence number. A batch that was not acknowledged before a crash may be in
    // the log or not, so no offset is known in advance.
    let mut acknowledged = std::collections::BTreeMap::new();
    for life in 0..5 {
        let broker = start(&disk);
        let handles: Vec<_> = (0..4).map(|partition| broker.lead(partition)).collect();
        for handle in &handles {
            for sequence in 0..life * 10 + 10 {
                let offset = produce(handle, sequence).unwrap().base_offset;
                let before = *acknowledged.entry((handle.tp().partition, sequence)).or_insert(offset);
                assert_eq!(before, offset, "it was acknowledged there");
                assert_eq!(produce(handle, sequence).unwrap().base_offset, offset, "the batch is stored once");
            }
        }
        // From here on every operation fails, as if the process were gone. Then the machine restarts.
        disk.crash_after(0);
        let _ = produce(&handles[0], 99_999);
        drop(broker);
        disk.restart(Crash::Power);
    }
}

/// Returns the first segment file of a partition.
fn segment(broker: &Broker, partition: i32) -> std::path::PathBuf {
    let tp = TopicPartition::new(TopicId::new(5), PartitionId::new(partition));
    let dir = broker.data_dir.replica_dir(tp);
    let names = broker.data_dir.disk().read_dir(&dir).unwrap();
    dir.join(names.iter().find(|name| name.ends_with(".log")).expect("there is a segment"))
}

#[test]
fn damage_is_noticed_after_failed_replica_was_closed() {
    let disk = SimDisk::new(8);
    let broker = start(&disk);
    let handle = broker.lead(1);
    for sequence in 0..3 {
        produce(&handle, sequence).unwrap();
    }
    disk.set_read_only(true);
    produce(&handle, 3).unwrap_err();
    wait(ask(|closed| broker.shards.close(handle.tp(), false, closed)));
    disk.set_read_only(false);
    // Damages the last acknowledged batch. The batch is flushed, so recovery must not truncate it like an incomplete
    // write.
    let path = segment(&broker, 1);
    let bytes = disk.bytes(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    disk.flip_bit(&path, end as u64 - 20, 0);
    let again = broker.open(1);
    until(|| again.status().health != Health::Ok || again.status().is_ready());
    assert!(matches!(again.status().health, Health::Quarantined { .. }), "{:?}", again.status());
}

#[test]
fn failed_replica_with_job_in_flight_can_be_closed() {
    let disk = SimDisk::new(9);
    let broker = start(&disk);
    let handle = broker.lead(1);
    // The replica fails and is closed at once, so its jobs complete after it was closed.
    for round in 0..20 {
        disk.fail(Operation::Write, round % 3);
        let (first, header) = batch(1, round as i32, 1, 1_000);
        handle.produce(first, header, Acks::None, Permit::unbounded(), Reply::nowhere());
        wait(ask(|closed| broker.shards.close(handle.tp(), false, closed)));
        disk.cancel_faults();
        let _ = broker.lead(1);
    }
}

#[test]
fn settings_for_failed_replica_apply_after_reopening() {
    let disk = SimDisk::new(10);
    let broker = start(&disk);
    let handle = broker.lead(1);
    disk.set_read_only(true);
    produce(&handle, 0).unwrap_err();
    handle.reconfigure(Reconfigure {
        log: LogConfig::default(),
        retention: RetentionConfig::default(),
        flush: FlushMode::Quorum,
        max_message_bytes: 500,
    });
    disk.set_read_only(false);
    until(|| handle.status().is_ready());
    assert_eq!(produce(&handle, 1).unwrap_err().code, ErrorCode::BatchTooLarge, "its batches are of 1000 bytes");
}

/// Leaves only `left` bytes of `disk` free, as if another program had filled it.
fn fill(disk: &SimDisk, left: u64) {
    disk.set_bytes_max(Some(disk.used_bytes() + left));
}

/// Checks that the batches with the sequence numbers below `end` are in the log, in order and once each.
fn assert_stored(handle: &ReplicaHandle<Ledger>, end: i32) {
    let (mut sequences, mut from) = (Vec::new(), 0);
    while from < handle.status().high_watermark.get() {
        let mut bytes = wait(read(handle, from)).unwrap().bytes;
        bytes.verify().unwrap();
        from = bytes.next.get();
        let all = bytes.chunks.concat();
        let mut rest = &all[..];
        while let Ok(header) = flowstone_protocol::BatchHeader::parse(rest) {
            sequences.extend((!header.attributes.is_control()).then_some(header.base_sequence.get()));
            rest = &rest[header.total_bytes()..];
        }
    }
    assert_eq!(sequences, (0..end).collect::<Vec<_>>());
}

#[test]
fn copy_on_write_disk_refuses_writes_before_they_fail() {
    let disk = SimDisk::new(9);
    disk.set_copy_on_write(true);
    let broker = start(&disk);
    let handle = broker.lead(1);
    produce(&handle, 0).unwrap();
    // The next batch would overwrite zeros that were written ahead. On this disk that takes space.
    fill(&disk, 1_000_000);
    assert_eq!(produce(&handle, 1).unwrap_err().code, ErrorCode::DiskFull);
    assert_eq!(broker.shards.metrics()[0].replicas_ended, 0);
    assert_stored(&handle, 1);

    disk.set_bytes_max(None);
    until(|| produce(&handle, 1).is_ok());
    assert_stored(&handle, 2);
}

#[test]
fn write_or_flush_without_space_is_disk_full_and_loses_nothing() {
    for (seed, operation) in (0..10).zip([Operation::Write, Operation::Sync].into_iter().cycle()) {
        let disk = SimDisk::new(seed);
        disk.set_copy_on_write(true);
        let broker = start(&disk);
        let handle = broker.lead(1);
        let mut sequence = 0;
        let error = loop {
            if sequence == 5 {
                disk.fail(operation, seed / 2);
            }
            match produce(&handle, sequence) {
                Ok(_) if broker.shards.metrics()[0].replicas_ended == 0 => sequence += 1,
                // The fault has hit the hard-state file, between two batches.
                Ok(_) => break None,
                Err(error) => break Some(error),
            }
        };
        fill(&disk, 0);
        // Opening the replica again fails too. It has no leader during each attempt.
        let is_full = |error: Error| {
            assert!(matches!(error.code, ErrorCode::DiskFull | ErrorCode::LeaderNotReady), "seed {seed}: {error}");
            error.code == ErrorCode::DiskFull
        };
        if let Some(error) = error {
            is_full(error);
        }
        until(|| is_full(produce(&handle, sequence + 1).unwrap_err()));

        disk.set_bytes_max(None);
        until(|| produce(&handle, sequence).is_ok());
        disk.crash();
        drop((handle, broker));
        disk.restart(Crash::Power);
        let broker = start(&disk);
        assert_stored(&broker.lead(1), sequence + 1);
    }
}
