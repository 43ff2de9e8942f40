//! Compares logs that share a journal with a simple model of them. Random operations run on a simulated disk that tears
//! writes, loses them and fails. Flushes overlap, jobs run late and in any order, and crashes occur at any point.
//!
//! Whenever a log is opened, it must have:
//! - every entry that was reported as flushed. If a journal entry of this log was damaged: those of its checkpoint;
//! - after these, only an unchanged prefix of the entries that were written later.
//!
//! The simulator's tests include this file too, and run it with injected bugs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::control::ControlFormat;
use flowstone_protocol::{
    Compression, ControlType, DirectoryId, PartitionId, RaftIndex, RecordBatchBuilder, ReplicaId, Term, Timestamp,
    TopicId, TopicPartition,
};
use flowstone_storage::sim_disk::{Crash, Operation};
use flowstone_storage::{
    DataDir, Disk, EntryBody, FlushDone, FlushGroup, FlushJob, JournalConfig, Log, LogConfig, LogEntry,
    OVERLAPPING_FLUSHES_MAX, OpenError, ReplicaIdentity, SimDisk,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const ROOT: &str = "/data";
const JOURNAL: &str = "/data/journal";
const LOGS: usize = 3;
const NOW: Timestamp = Timestamp::new(0);
const OPERATIONS: u32 = 9_000;

/// How often each kind of event has occurred.
#[derive(Debug, Default)]
struct Counts {
    entries: u64,
    overlaps: u64,
    early_ends: u64,
    refusals: u64,
    failures: u64,
    reuses: u64,
    replayed: u64,
    failed_settles: u64,
    damage_noticed: u64,
}

/// A log, and what it should contain.
#[derive(Default)]
struct Tracked {
    log: Option<Log>,
    /// Number of flushes that were ordered and have not ended.
    jobs: usize,
    /// Bodies of the entries from index 2 on. Empty if the replica is still to be created.
    entries: Vec<EntryBody>,
    is_created: bool,
    /// Number of entries that were reported as flushed.
    flushed: usize,
    /// Number of entries that the hard state knows to be flushed.
    noted: usize,
    checkpointed: usize,
    /// Whether one of its journal entries was damaged since it was last opened.
    is_damaged: bool,
}

struct Run {
    random: StdRng,
    disk: SimDisk,
    config: LogConfig,
    journal_bytes: u64,
    data: Option<DataDir>,
    /// Number of operations before faults begin, so that the journal sometimes fills.
    calm: u32,
    logs: [Tracked; LOGS],
    /// Flushes that wait for the journal, each with the number of its log.
    waiting: Vec<(usize, FlushJob)>,
    /// Running flushes of the journal.
    groups: Vec<FlushGroup<usize>>,
    /// Running flushes of single logs.
    alone: Vec<(usize, FlushJob)>,
    /// Content of a journal file at an earlier crash.
    old_file: Option<Vec<u8>>,
    counts: Counts,
}

/// Runs the random operations of a seed. Panics if a log differs from its model.
pub(crate) fn run(seed: u64) -> [(&'static str, u64); 9] {
    let mut random = StdRng::seed_from_u64(seed);
    let disk = SimDisk::new(random.random());
    disk.set_loses_dirs(true);
    let segment_bytes = [2_000, 10_000, 100_000][random.random_range(0..3)];
    let config = LogConfig { segment_bytes, zero_ahead_bytes: 4_096, headroom_bytes: 1_000, ..LogConfig::default() };
    let journal_bytes = [16 << 10, 16 << 10, 256 << 10][random.random_range(0..3)];
    let (data, calm, logs, waiting, groups, alone, old_file, counts) = Default::default();
    let mut run =
        Run { random, disk, config, journal_bytes, data, calm, logs, waiting, groups, alone, old_file, counts };
    for _ in 0..OPERATIONS {
        run.operation();
    }
    run.end_process(Crash::Power);
    run.start();
    for number in 0..LOGS {
        run.open(number);
        assert!(run.logs[number].log.is_some(), "log {number} does not open on a healthy disk");
    }
    let Counts { entries, overlaps, early_ends, refusals, failures, reuses, replayed, failed_settles, damage_noticed } =
        run.counts;
    [
        ("entries", entries),
        ("overlapping flushes of the journal", overlaps),
        ("flushes that ended before an older one of their log", early_ends),
        ("refusals", refusals),
        ("failures of the journal", failures),
        ("reused files", reuses),
        ("replayed entries", replayed),
        ("failed replays", failed_settles),
        ("damage that cost entries", damage_noticed),
    ]
}

fn tp(number: usize) -> TopicPartition {
    TopicPartition::new(TopicId::new(5), PartitionId::new(number as i32))
}

/// Returns the index of the last of `count` entries.
fn index(count: usize) -> RaftIndex {
    RaftIndex::new(count as u64 + 1)
}

fn count(last: RaftIndex) -> usize {
    last.get() as usize - 1
}

impl Run {
    fn operation(&mut self) {
        if self.data.is_none() {
            return self.start();
        }
        let number = self.random.random_range(0..LOGS);
        self.calm = self.calm.saturating_sub(1);
        match self.random.random_range(0..if self.calm > 0 { 965 } else { 1_000 }) {
            0..200 if self.logs[number].log.is_none() => self.open(number),
            0..300 => self.append(number),
            300..520 => self.order_flush(number),
            520..680 => self.begin_group(),
            680..790 => self.end_group(),
            790..870 => self.flush_alone(),
            870..939 => self.keep_up(),
            // After a failure, files stay that are still needed.
            939 if self.random.random_ratio(1, 3) => _ = self.data().journal().renew(),
            940..955 => self.truncate(number),
            955..965 => self.checkpoint(number),
            965..991 => self.plan_fault(),
            991..994 => self.drop_log(number),
            994 if self.random.random_ratio(1, 4) => self.remove(number),
            995 => self.stop(),
            996..998 => self.disk.crash_after(self.random.random_range(0..30)),
            998.. => self.disk.crash(),
            _ => {}
        }
        if self.disk.is_crashed() {
            let crash = if self.random.random_ratio(3, 4) { Crash::Power } else { Crash::Process };
            self.end_process(crash);
            if crash == Crash::Power && self.random.random_ratio(1, 3) {
                self.damage_journal();
            }
            self.bring_back_old_file();
            if self.random.random_ratio(1, 4) {
                self.plan_fault();
            } else if self.random.random_ratio(1, 4) {
                self.disk.crash_after(self.random.random_range(0..12));
            }
        }
    }

    fn data(&self) -> &DataDir {
        self.data.as_ref().expect("the process runs")
    }

    fn start(&mut self) {
        let faults = self.disk.counts().faults;
        match DataDir::open_or_create(self.disk.shared(), Path::new(ROOT), DirectoryId::new(1), 1) {
            Ok(data) => {
                data.enable_journal(JournalConfig { bytes_max: self.journal_bytes, seed: self.random.random() });
                data.journal().set_slow(self.random.random_ratio(3, 4));
                self.data = Some(data);
                self.calm = self.random.random_range(0..600);
                (0..LOGS).for_each(|number| self.open(number));
                if self.random.random_ratio(2, 3) {
                    self.warm_up();
                }
            }
            Err(error) => {
                assert!(self.disk.is_crashed() || self.disk.counts().faults > faults, "cannot start: {error}");
                self.end_process(Crash::Power);
            }
        }
    }

    /// Writes until the journal has a file.
    fn warm_up(&mut self) {
        for number in (0..LOGS).cycle().take(36) {
            self.append(number);
            self.order_flush(number);
            self.finish_flushes();
        }
        self.keep_up();
    }

    fn end_process(&mut self, crash: Crash) {
        self.disk.crash();
        (self.waiting, self.groups, self.alone) = Default::default();
        self.logs.iter_mut().for_each(|tracked| (tracked.log, tracked.jobs) = (None, 0));
        if let Some(metrics) = self.data.take().map(|data| data.journal().metrics()) {
            self.counts.entries += metrics.entries;
            self.counts.overlaps += metrics.overlaps;
            self.counts.refusals += metrics.refusals;
            self.counts.failures += metrics.failures;
            self.counts.reuses += metrics.reuses;
            self.counts.replayed += metrics.replayed;
        }
        self.disk.restart(crash);
    }

    /// Stops cleanly, as far as the logs are open. The power fails afterwards.
    fn stop(&mut self) {
        let mut are_all_closed = true;
        self.finish_flushes();
        for tracked in &mut self.logs {
            match tracked.log.take().map(Log::close) {
                Some(Ok(last)) => (tracked.flushed, tracked.noted) = (count(last), count(last)),
                _ => are_all_closed = false,
            }
        }
        self.disk.cancel_faults();
        self.data().journal().close();
        assert!(!are_all_closed || self.journal_files().is_empty(), "a clean stop leaves journal files");
        self.end_process(Crash::Power);
    }

    fn drop_log(&mut self, number: usize) {
        self.logs[number].log = None;
    }

    fn remove(&mut self, number: usize) {
        self.drop_log(number);
        self.finish_flushes();
        self.logs[number] = Tracked::default();
        // After a failure, the next opening tries again.
        let _ = self.data().remove_replica(tp(number));
    }

    fn create(&self, number: usize, dir: &Path) -> bool {
        let identity = ReplicaIdentity {
            replica: ReplicaId::new(number as u64 + 1),
            topic_partition: tp(number),
            feature_level: flowstone_basics::levels::NEWEST,
            control_format: ControlFormat::WithOffset,
        };
        self.data().remove_replica(tp(number)).is_ok()
            && Log::create(self.data().disk(), dir, identity, Bytes::new()).is_ok()
    }

    /// Opens a log and compares it with its model. It stays closed if the disk fails.
    fn open(&mut self, number: usize) {
        // A shard waits for the jobs of a replica before it opens it again.
        if self.logs[number].jobs > 0 {
            return;
        }
        let dir = self.data().replica_dir(tp(number));
        if !self.logs[number].is_created && !self.create(number, &dir) {
            return;
        }
        self.logs[number].is_created = true;
        let journal = Arc::clone(self.data().journal());
        if journal.settle(tp(number)).is_err() {
            self.counts.failed_settles += 1;
            return;
        }
        let tracked = &mut self.logs[number];
        let open = |noted| Log::open(self.disk.shared(), &dir, self.config.clone(), index(noted), NOW);
        let mut opened = open(tracked.noted);
        if tracked.is_damaged && matches!(opened, Err(OpenError::Quarantine { .. })) {
            self.counts.damage_noticed += 1;
            // A broker would replace the replica. The test goes on with what the checkpoint vouches for.
            tracked.noted = 0;
            opened = open(0);
        }
        let mut log = match opened {
            _ if self.disk.is_crashed() => return,
            Ok(log) => log,
            Err(OpenError::Io { .. }) => return,
            Err(error) => panic!("log {number} has lost entries: {error}"),
        };
        let found = count(log.last_index());
        let least = if tracked.is_damaged { tracked.checkpointed } else { tracked.flushed };
        assert!(found >= least, "log {number} has {found} of {least} flushed entries");
        assert!(found <= tracked.entries.len(), "log {number} has entries that were truncated");
        tracked.entries.truncate(found);
        for at in count(log.first_index())..=found {
            let stored = match log.entry(index(at)) {
                // A read may write an index again, and so meet a planned crash.
                _ if self.disk.is_crashed() => return,
                read => read.unwrap_or_else(|error| panic!("log {number}, entry {at}: {error}")),
            };
            let is_same = match (&stored.body, &tracked.entries[at - 1]) {
                // The log has set the offset and the epoch.
                (EntryBody::Batch(stored), EntryBody::Batch(given)) => stored[16..] == given[16..],
                (stored, given) => stored == given,
            };
            assert!(is_same, "log {number} has another entry {at}");
        }
        log.set_journal(journal);
        (tracked.flushed, tracked.noted, tracked.is_damaged) = (found, found, false);
        tracked.log = Some(log);
    }

    fn append(&mut self, number: usize) {
        let tracked = &mut self.logs[number];
        let Some(log) = &mut tracked.log else { return };
        let body = if tracked.entries.is_empty() {
            EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() }
        } else {
            // Most batches have one size, so that an outdated one would fit exactly into the place of another.
            let mut value =
                vec![0; *[100, 100, 100, 100, 100, 100, 400, 1_200].choose(&mut self.random).expect("some")];
            self.random.fill(&mut value[..16]);
            let mut builder = RecordBatchBuilder::new(Compression::None);
            builder.append(NOW, None, Some(&value), std::iter::empty()).expect("a small record");
            // A queue writes runs of entries.
            match tracked.entries.len() % 32 {
                20.. => EntryBody::Control { ctype: ControlType::Deliveries, payload: value.into() },
                _ => EntryBody::Batch(builder.build()),
            }
        };
        tracked.entries.push(body.clone());
        if log.append(&[LogEntry { index: index(tracked.entries.len()), term: Term::new(2), body }], NOW).is_err() {
            self.drop_log(number);
        }
    }

    fn order_flush(&mut self, number: usize) {
        let Some(job) = self.logs[number].log.as_mut().and_then(Log::flush_job) else { return };
        self.logs[number].jobs += 1;
        if job.is_for_journal() { &mut self.waiting } else { &mut self.alone }.push((number, job));
    }

    fn begin_group(&mut self) {
        if self.groups.len() < OVERLAPPING_FLUSHES_MAX {
            let journal = Arc::clone(self.data().journal());
            self.groups.extend(FlushGroup::take(&journal, &mut self.waiting));
        }
    }

    fn end_group(&mut self) {
        if self.groups.is_empty() {
            return;
        }
        match self.groups.remove(self.random.random_range(0..self.groups.len())).run() {
            Ok(results) => results.into_iter().for_each(|(number, done)| self.flushed(number, done)),
            Err(refused) => self.alone.extend(refused),
        }
    }

    fn flush_alone(&mut self) {
        if !self.alone.is_empty() {
            let (number, job) = self.alone.remove(self.random.random_range(0..self.alone.len()));
            self.flushed(number, job.run());
        }
    }

    fn finish_flushes(&mut self) {
        while self.logs.iter().any(|tracked| tracked.jobs > 0) {
            self.begin_group();
            self.end_group();
            self.flush_alone();
        }
    }

    fn flushed(&mut self, number: usize, done: FlushDone) {
        let tracked = &mut self.logs[number];
        tracked.jobs -= 1;
        let Some(log) = &mut tracked.log else { return };
        match log.flush_done(done) {
            Ok(flushed) => tracked.flushed = count(flushed),
            Err(_) => return self.drop_log(number),
        }
        self.counts.early_ends += u64::from(log.running_flushes() > tracked.jobs);
        if self.random.random_ratio(1, 2) {
            tracked.noted = tracked.flushed;
        }
    }

    fn keep_up(&mut self) {
        if !self.data().journal().begin_upkeep() {
            return;
        }
        self.data().journal().keep_up();
        let files = self.journal_files();
        let bytes: usize = files.iter().filter_map(|path| self.disk.bytes(path)).map(|bytes| bytes.len()).sum();
        // A file stays behind only if its removal fails, which no fault here causes.
        assert!(bytes as u64 <= self.journal_bytes, "the journal has {bytes} bytes");
        let manifest = self.disk.bytes(&Path::new(ROOT).join("manifest")).expect("a manifest");
        assert!(files.is_empty() || manifest[8] == 2, "the manifest allows no journal");
    }

    fn truncate(&mut self, number: usize) {
        let tracked = &mut self.logs[number];
        let Some(log) = &mut tracked.log else { return };
        let least = count(log.committed_index()).max(tracked.entries.len().saturating_sub(6));
        if least >= tracked.entries.len() {
            return;
        }
        let kept = self.random.random_range(least..tracked.entries.len());
        (tracked.flushed, tracked.noted) = (tracked.flushed.min(kept), tracked.noted.min(kept));
        match log.truncate_from(index(kept + 1)) {
            Ok(()) => tracked.entries.truncate(kept),
            Err(_) => self.drop_log(number),
        }
    }

    /// Writes a checkpoint of all flushed entries. Sometimes deletes the segments below it.
    fn checkpoint(&mut self, number: usize) {
        let tracked = &mut self.logs[number];
        let Some(log) = &mut tracked.log else { return };
        let applied = log.flushed_index().max(log.committed_index());
        log.commit_to(applied);
        if self.random.random_ratio(1, 2) {
            log.set_log_start(log.high_watermark());
        }
        let checkpoint = log.new_checkpoint(applied, Bytes::new(), Bytes::new());
        if log.write_checkpoint(checkpoint).is_ok() {
            tracked.checkpointed = count(log.checkpoint().applied);
            // After a failure, the segments are deleted later.
            let _ = log.delete_segments_below_checkpoint();
        } else if log.is_poisoned() {
            self.drop_log(number);
        }
    }

    fn plan_fault(&mut self) {
        use Operation::{Create, Rename, Sync, SyncDir, Write};
        let operation =
            *[Sync, Sync, Sync, Sync, Write, SyncDir, Create, Rename].choose(&mut self.random).expect("some");
        self.disk.cancel_faults();
        self.disk.fail(operation, self.random.random_range(0..3));
        // The second failure hits the replay that follows the first.
        if self.random.random_ratio(1, 4) {
            self.disk.fail(operation, 0);
        }
    }

    fn journal_files(&self) -> Vec<PathBuf> {
        let names = self.disk.read_dir(Path::new(JOURNAL)).unwrap_or_default();
        names.iter().map(|name| Path::new(JOURNAL).join(name)).collect()
    }

    /// Adds a file of an earlier crash to the journal, as if its removal had been lost. Old entries must do no harm.
    fn bring_back_old_file(&mut self) {
        let files = self.journal_files();
        let newer = files.choose(&mut self.random).and_then(|path| self.disk.bytes(path));
        let path = Path::new(JOURNAL).join(format!("{:020}", self.random.random_range(1_000..2_000)));
        if let Some(old) = std::mem::replace(&mut self.old_file, newer)
            && (1..8).contains(&files.len())
            && !files.contains(&path)
        {
            self.disk.set_bytes(&path, old);
        }
    }

    /// Flips a bit in the head of one entry.
    fn damage_journal(&mut self) {
        let Some(path) = self.journal_files().choose(&mut self.random).cloned() else { return };
        let bytes = self.disk.bytes(&path).expect("it is listed");
        let is_head = |at: &usize| bytes[*at..].starts_with(b"FJE1");
        let heads: Vec<_> = (0..bytes.len().saturating_sub(64)).step_by(8).filter(is_head).collect();
        let Some(&head) = heads.choose(&mut self.random) else { return };
        // The byte has the number of the partition, unless the entry is torn or damaged already.
        if let Some(tracked) = self.logs.get_mut(usize::from(bytes[head + 12])) {
            tracked.is_damaged = true;
            self.disk.flip_bit(&path, head as u64 + self.random.random_range(16..64), self.random.random_range(0..8));
        }
    }
}
