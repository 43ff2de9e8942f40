//! Tests of the journal: what it saves, when logs go without it, and what it brings back.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::control::ControlFormat;
use flowstone_protocol::{
    Compression, ControlType, DirectoryId, PartitionId, RaftIndex, RecordBatchBuilder, ReplicaId, Term, Timestamp,
    TopicId, TopicPartition,
};
use flowstone_storage::sim_disk::Crash;
use flowstone_storage::{
    DataDir, Disk, EntryBody, FlushGroup, FlushJob, JournalConfig, Log, LogConfig, LogEntry, OVERLAPPING_FLUSHES_MAX,
    OpenError, RealDisk, ReplicaIdentity, SimDisk, StorageError,
};

use crate::journal_model;

const NOW: Timestamp = Timestamp::new(0);
pub(crate) const JOURNAL_BYTES: u64 = 4 << 20;
const ROOT: &str = "/data";

/// A data directory with open logs.
pub(crate) struct Writers {
    pub(crate) data: DataDir,
    pub(crate) logs: Vec<Log>,
}

pub(crate) fn tp(number: usize) -> TopicPartition {
    TopicPartition::new(TopicId::new(5), PartitionId::new(number as i32))
}

fn open_data(disk: Arc<dyn Disk>, root: &Path) -> DataDir {
    let data = DataDir::open_or_create(disk, root, DirectoryId::new(1), 1).expect("a data directory");
    data.enable_journal(JournalConfig { bytes_max: JOURNAL_BYTES, seed: 7 });
    data
}

pub(crate) fn open_log(data: &DataDir, number: usize, flushed: RaftIndex) -> Result<Log, OpenError> {
    data.journal().settle(tp(number)).expect("replayed");
    let config = LogConfig { headroom_bytes: 1_000, ..LogConfig::default() };
    Log::open(Arc::clone(data.disk()), &data.replica_dir(tp(number)), config, flushed, NOW)
}

impl Writers {
    fn new(disk: Arc<dyn Disk>, root: &Path, count: usize) -> Self {
        Self::on(open_data(disk, root), count)
    }

    /// Creates logs, and writes to them until they use the journal, if they may.
    pub(crate) fn on(data: DataDir, count: usize) -> Self {
        let create = |number| {
            let (replica, control_format) = (ReplicaId::new(number as u64 + 1), ControlFormat::WithOffset);
            let identity = ReplicaIdentity { replica, topic_partition: tp(number), feature_level: 6, control_format };
            Log::create(data.disk(), &data.replica_dir(tp(number)), identity, Bytes::new()).expect("created");
            let mut log = open_log(&data, number, RaftIndex::new(1)).expect("opened");
            log.set_journal(Arc::clone(data.journal()));
            append(&mut log, EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() });
            log
        };
        let logs = (0..count).map(create).collect();
        let mut writers = Self { data, logs };
        for _ in 0..3 + 40 / count {
            writers.round(100);
        }
        writers
    }

    fn simulated(disk: &SimDisk, count: usize) -> Self {
        Self::new(disk.shared(), Path::new(ROOT), count)
    }

    /// Appends a record of `bytes` to a log, and returns its flush.
    fn write(&mut self, number: usize, bytes: usize) -> FlushJob {
        append(&mut self.logs[number], record(bytes));
        self.logs[number].flush_job().expect("unflushed")
    }

    /// Appends a small record to a log, and begins a flush of the journal for it.
    fn begin(&mut self, number: usize) -> FlushGroup<()> {
        let job = self.write(number, 100);
        FlushGroup::take(self.data.journal(), &mut vec![((), job)]).expect("the journal has a file for it")
    }

    /// Runs a flush from [`Self::begin`], and returns the log's flushed index.
    fn end(&mut self, number: usize, group: FlushGroup<()>) -> Result<RaftIndex, StorageError> {
        let ((), done) = group.run().expect("the journal takes it").remove(0);
        self.logs[number].flush_done(done)
    }

    /// Creates two logs on a slow disk, and a journal with files for two flushes at once.
    fn overlapping(disk: &SimDisk) -> Self {
        let mut writers = Self::simulated(disk, 2);
        let journal = Arc::clone(writers.data.journal());
        journal.set_slow(true);
        let first = writers.begin(0);
        let mut second = vec![((), writers.write(1, 100))];
        assert!(FlushGroup::take(&journal, &mut second).is_none(), "the only file is in use");
        assert!(journal.begin_upkeep());
        journal.keep_up();
        writers.end(1, FlushGroup::take(&journal, &mut second).expect("another file")).expect("flushed");
        writers.end(0, first).expect("flushed");
        writers
    }

    /// Appends a record of `bytes` to each log and flushes all. Returns how many of the flushes used the journal.
    pub(crate) fn round(&mut self, bytes: usize) -> usize {
        let jobs: Vec<_> = (0..self.logs.len()).map(|number| (number, self.write(number, bytes))).collect();
        let (mut small, mut alone): (Vec<_>, Vec<_>) = jobs.into_iter().partition(|(_, job)| job.is_for_journal());
        let mut results = Vec::new();
        while let Some(group) = FlushGroup::take(self.data.journal(), &mut small) {
            match group.run() {
                Ok(done) => results.extend(done),
                Err(refused) => alone.extend(refused),
            }
        }
        let journaled = results.len();
        results.extend(alone.into_iter().map(|(number, job)| (number, job.run())));
        assert_eq!(results.len(), self.logs.len());
        for (number, done) in results {
            let log = &mut self.logs[number];
            assert_eq!(log.flush_done(done).expect("flushed"), log.last_index());
        }
        if self.data.journal().begin_upkeep() {
            self.data.journal().keep_up();
        }
        journaled
    }

    /// Ends the process, and takes from each segment what `rounds` more rounds have written. Returns the last index.
    pub(crate) fn lose_rounds(mut self, rounds: usize) -> RaftIndex {
        let durable: Vec<_> = self.logs.iter().map(|log| (segment(log), log.size_bytes())).collect();
        for _ in 0..rounds {
            assert_eq!(self.round(100), self.logs.len());
        }
        for (path, bytes) in durable {
            let file = self.data.disk().open(&path, flowstone_storage::OpenMode::ReadWrite).expect("a segment");
            file.set_len(bytes).and_then(|()| file.sync_data()).expect("cut");
        }
        self.logs[0].last_index()
    }
}

#[test]
fn renewal_removes_all_entries_and_loses_no_record() {
    let disk = SimDisk::new(1);
    let mut writers = Writers::simulated(&disk, 4);
    let folder = Path::new(ROOT).join("journal");
    let has_record = || {
        let files = disk.read_dir(&folder).expect("a folder").into_iter();
        files.filter_map(|name| disk.bytes(&folder.join(name))).any(|file| file.windows(100).any(|it| it == [7; 100]))
    };
    // Files that are free for their next use have old entries too.
    while writers.data.journal().metrics().reuses == 0 {
        writers.round(20_000);
    }
    assert!(writers.round(100) == 4 && has_record());
    disk.fail(flowstone_storage::sim_disk::Operation::Remove, 0);
    assert!(writers.data.journal().renew().is_err() && has_record());
    disk.cancel_faults();
    writers.data.journal().renew().expect("renewed");
    assert!(!has_record());

    let last = writers.logs[0].last_index();
    drop(writers);
    disk.restart(Crash::Power);
    assert!(!has_record());
    let data = open_data(disk.shared(), Path::new(ROOT));
    (0..4).for_each(|number| assert_eq!(open_log(&data, number, last).expect("complete").last_index(), last));
}

#[test]
fn logs_share_flushes_again_after_a_renewal() {
    let mut writers = Writers::simulated(&SimDisk::new(1), 4);
    writers.data.journal().renew().expect("renewed");
    assert!((0..20).any(|_| writers.round(100) == 4));
}

#[test]
fn flushes_of_one_log_overlap_and_count_in_order() {
    let mut writers = Writers::overlapping(&SimDisk::new(1));
    let before = writers.logs[0].flushed_index();
    let (first, second) = (writers.begin(0), writers.begin(0));
    assert_eq!(writers.end(0, second).expect("flushed"), before);
    assert_eq!(writers.end(0, first).expect("flushed"), before.plus(2));
    assert_eq!(writers.data.journal().metrics().overlaps, 2);
}

#[test]
fn flush_waits_for_the_running_one_if_it_is_large_or_the_disk_is_fast() {
    for (is_slow, bytes) in [(false, 100), (true, 70_000)] {
        let mut writers = Writers::overlapping(&SimDisk::new(1));
        writers.data.journal().set_slow(is_slow);
        let first = writers.begin(0);
        append(&mut writers.logs[0], record(bytes));
        assert!(writers.logs[0].flush_job().is_none());
        writers.end(0, first).expect("flushed");
        assert_eq!(writers.logs[0].flush_job().expect("its turn").is_for_journal(), bytes == 100);
    }
}

#[test]
fn flush_fails_if_its_segment_was_replayed_without_it() {
    let disk = SimDisk::new(1);
    let mut writers = Writers::overlapping(&disk);
    let (first, second) = (writers.begin(0), writers.begin(0));
    writers.end(0, second).expect("flushed");
    disk.fail(flowstone_storage::sim_disk::Operation::Sync, 0);
    writers.data.journal().settle(tp(0)).expect("replayed");
    writers.end(0, first).expect_err("the segment may lack its bytes");
}

#[test]
fn steady_overlapping_flushes_always_find_room_and_seldom_flush_a_segment() {
    let disk = SimDisk::new(1);
    let mut writers = Writers::simulated(&disk, 20);
    let journal = Arc::clone(writers.data.journal());
    let (mut waiting, mut running) = (Vec::new(), std::collections::VecDeque::new());
    let before = disk.counts().operations;
    let writes = 10_000;
    for number in (0..20).cycle().take(writes) {
        waiting.push((number, writers.write(number, 1_000)));
        running.extend(FlushGroup::take(&journal, &mut waiting));
        if running.len() == OVERLAPPING_FLUSHES_MAX || !waiting.is_empty() {
            for (number, done) in running.pop_front().expect("one runs").run().expect("the journal takes it") {
                writers.logs[number].flush_done(done).expect("flushed");
            }
        }
        if journal.begin_upkeep() {
            journal.keep_up();
        }
    }
    let metrics = journal.metrics();
    assert!(metrics.overlaps > 9_000 && metrics.reuses >= 12, "{metrics:?}");
    let others = (disk.counts().operations - before).saturating_sub(writes as u64 + 2 * metrics.flushes);
    assert!(others < 500, "{others} more operations");
}

fn record(bytes: usize) -> EntryBody {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.append(NOW, None, Some(&vec![7; bytes]), std::iter::empty()).expect("a record");
    EntryBody::Batch(builder.build())
}

fn append(log: &mut Log, body: EntryBody) {
    log.append(&[LogEntry { index: log.last_index().next(), term: Term::new(2), body }], NOW).expect("appended");
}

fn segment(log: &Log) -> PathBuf {
    log.dir().join("00000000000000000000-00000000000000000002.log")
}

fn journal_files(disk: &dyn Disk) -> Vec<PathBuf> {
    let dir = Path::new(ROOT).join("journal");
    disk.read_dir(&dir).unwrap_or_default().iter().map(|name| dir.join(name)).collect()
}

#[test]
fn journaled_logs_match_their_model() {
    let mut totals = BTreeMap::new();
    let seeds = std::env::var("FLOWSTONE_JOURNAL_SEEDS").map_or(40, |seeds| seeds.parse().expect("a number"));
    let first = std::env::var("FLOWSTONE_JOURNAL_FIRST").map_or(0, |seed| seed.parse().expect("a number"));
    for seed in first..first + seeds {
        let counts = std::panic::catch_unwind(|| journal_model::run(seed)).unwrap_or_else(|_| panic!("seed {seed}"));
        counts.into_iter().for_each(|(what, count)| *totals.entry(what).or_insert(0) += count);
    }
    eprintln!("{totals:?}");
    assert!(totals.values().all(|count| *count > 0), "some events never happened: {totals:?}");
}

#[test]
fn small_flushes_of_many_logs_cost_one_write_and_one_flush() {
    let disk = SimDisk::new(1);
    let mut writers = Writers::simulated(&disk, 50);
    let before = disk.counts().operations;
    assert_eq!(writers.round(100), 50);
    assert_eq!(disk.counts().operations - before, 50 + 2, "one write for each log, and no flush of one");
}

#[test]
fn large_flushes_and_a_single_log_go_without_the_journal() {
    assert_eq!(Writers::simulated(&SimDisk::new(1), 5).round(70_000), 0);
    let disk = SimDisk::new(1);
    let mut writers = Writers::simulated(&disk, 1);
    assert_eq!((0..100).map(|_| writers.round(100)).sum::<usize>(), 0);
    assert_eq!(journal_files(&disk), Vec::<PathBuf>::new());
    assert_eq!(disk.bytes(&Path::new(ROOT).join("manifest")).expect("there")[8], 1, "the format's version");
}

#[test]
fn steady_writes_reuse_five_files_and_seldom_flush_a_segment() {
    let disk = SimDisk::new(1);
    let mut writers = Writers::simulated(&disk, 20);
    let (before, rounds) = (disk.counts().operations, 500);
    for _ in 0..rounds {
        assert_eq!(writers.round(1_000), 20);
    }
    assert_eq!(journal_files(&disk).len(), 5);
    assert!(writers.data.journal().metrics().reuses >= 15);
    let others = disk.counts().operations - before - rounds * (20 + 2);
    assert!(others < rounds, "{others} more operations");
}

#[test]
fn journal_leaves_a_small_disk_to_the_logs() {
    let disk = SimDisk::new(1);
    disk.set_bytes_max(Some(JOURNAL_BYTES));
    let mut writers = Writers::simulated(&disk, 5);
    assert_eq!(writers.round(100), 0);
    disk.set_bytes_max(None);
    assert!((0..100).any(|_| writers.round(100) == 5), "it is used once there is space");
}

#[test]
fn journal_holds_fewer_segments_open_than_the_disk_allows() {
    let root = tempfile::tempdir().expect("a folder");
    let mut writers = Writers::new(Arc::new(RealDisk::new(32)), root.path(), 24);
    for _ in 0..10 {
        assert!((1..=16).contains(&writers.round(100)));
    }
}

#[test]
fn real_segments_get_back_what_only_the_journal_had() {
    let root = tempfile::tempdir().expect("a folder");
    let last = Writers::new(Arc::new(RealDisk::default()), root.path(), 20).lose_rounds(30);
    let data = open_data(Arc::new(RealDisk::default()), root.path());
    for number in 0..20 {
        assert_eq!(open_log(&data, number, last).expect("nothing is lost").last_index(), last);
    }
    assert_eq!(std::fs::read_dir(root.path().join("journal")).expect("the folder").count(), 0);
}

#[test]
fn unreadable_sector_of_the_journal_costs_only_its_logs() {
    let disk = SimDisk::new(1);
    let writers = Writers::simulated(&disk, 20);
    let position = writers.data.journal().metrics().used_bytes.next_multiple_of(512);
    let last = writers.lose_rounds(3);
    disk.restart(Crash::Power);
    disk.set_unreadable(&journal_files(&disk)[0], position..position + 1);
    let data = open_data(disk.shared(), Path::new(ROOT));
    let is_lost = |&number: &usize| matches!(open_log(&data, number, last), Err(OpenError::Quarantine { .. }));
    let lost = (0..20).filter(is_lost).count();
    assert!((3..=4).contains(&lost), "{lost} logs are lost, and a sector touches three or four entries");
}

#[test]
fn one_renewal_takes_removed_replicas_out_of_the_journal_and_keeps_the_others() {
    let disk = SimDisk::new(1);
    let Writers { data, mut logs } = Writers::simulated(&disk, 3);
    let last = logs[0].last_index();
    logs.truncate(1);
    for number in 1..3 {
        data.remove_replica(tp(number)).expect("removed");
    }
    assert!(data.journal().has_removed_replicas() && !journal_files(&disk).is_empty());

    data.journal().renew_after_removals().expect("renewed");
    assert!(!data.journal().has_removed_replicas());
    assert_eq!(journal_files(&disk), Vec::<PathBuf>::new());

    drop((logs, data));
    disk.restart(Crash::Power);
    let data = open_data(disk.shared(), Path::new(ROOT));
    assert_eq!(open_log(&data, 0, last).expect("nothing is lost").last_index(), last);
}

#[test]
fn replay_on_a_full_disk_keeps_the_entries_until_there_is_space() {
    let disk = SimDisk::new(1);
    let last = Writers::simulated(&disk, 3).lose_rounds(10);
    for _ in 0..2 {
        disk.restart(Crash::Power);
        disk.set_bytes_max(Some(disk.used_bytes()));
        let data = open_data(disk.shared(), Path::new(ROOT));
        assert!(data.journal().settle(tp(0)).expect_err("no space").is_disk_full());
        data.journal().close();
    }
    disk.restart(Crash::Power);
    let data = open_data(disk.shared(), Path::new(ROOT));
    data.remove_replica(tp(2)).expect("a full disk allows deleting");
    disk.set_bytes_max(None);
    for number in 0..2 {
        assert_eq!(open_log(&data, number, last).expect("nothing is lost").last_index(), last);
    }
    data.journal().close();
    assert_eq!(journal_files(&disk), Vec::<PathBuf>::new());
}
