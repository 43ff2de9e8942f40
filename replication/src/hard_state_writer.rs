//! [`HardStateWriter`]: writes the hard states of many replicas to one file, so that they share one append and one
//! flush. A replica's hard state is its term, its vote, and the index up to which its log is flushed.

pub(crate) mod shared_file;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use flowstone_protocol::ReplicaId;
use flowstone_storage::hard_state::{HardStateFlushDone, HardStateFlushJob};
use flowstone_storage::{Disk, DiskFile, HardState, StorageError};

use self::shared_file::{SharedFile, Wake};
use crate::effects::HardStateNumber;
use crate::port::SlotKey;

/// A replica that waits for a hard-state write to become durable, and the sequence number of that write.
pub(crate) type Waiter = (SlotKey, HardStateNumber);

/// One shard's writer of one hard-state file. Other shards may have writers of the same file, for other replicas. Each
/// learns of the file's failure when it next writes.
pub(crate) struct HardStateWriter {
    shared: Arc<SharedFile>,
    wake: Wake,
    /// Hard states to append at the end of the current event-loop iteration. After an I/O error they stay here until
    /// the file is reopened.
    to_append: Vec<(ReplicaId, HardState)>,
    /// Replicas that wait for the next flush of the hard-state file. Replicas that wait for the flush already in
    /// progress are in `in_flight` instead.
    waiting: Vec<Waiter>,
    in_flight: Option<Vec<Waiter>>,
    /// Set if a flush was due while that of another shard was running.
    behind: Option<Behind>,
    /// Whether the file may have become almost full since `write` last looked.
    may_be_full: bool,
    /// Time of the oldest `mark` call whose hard state still waits for a flush of this file to start; `None` if there
    /// is no such call. `mark` queues a hard state to record how far a replica's log is flushed.
    unflushed_since: Option<Instant>,
    /// Time of the oldest `mark` call whose hard state is not appended yet.
    queued_since: Option<Instant>,
    /// Number of the flush that covers the latest append.
    appended_for: u64,
    /// Error of a failed write or flush. While it is set, nothing is written to the hard-state file.
    failed: Option<String>,
}

/// A wait for the next flush, whichever shard begins it.
#[derive(Clone, Copy, Debug)]
struct Behind {
    flush: u64,
    /// Number of the first waiting replicas whose states that flush covers.
    waiters: usize,
}

/// Result of appending Raft hard states to their file: the flush job to run, if any, and the replicas whose hard states
/// are already durable.
#[derive(Debug, Default)]
pub(crate) struct Written {
    /// Job that flushes the hard-state file, if a flush is needed. The job is to run on a thread pool.
    pub(crate) flush: Option<HardStateFlushJob>,
    /// Replicas whose hard states are already durable, because another flush has covered them.
    pub(crate) durable: Vec<Waiter>,
}

impl HardStateWriter {
    /// Returns a writer for the shard that `wake` wakes.
    pub(crate) fn new(shared: Arc<SharedFile>, wake: Wake) -> Self {
        Self {
            shared,
            wake,
            to_append: Vec::new(),
            waiting: Vec::new(),
            in_flight: None,
            behind: None,
            may_be_full: true,
            unflushed_since: None,
            queued_since: None,
            appended_for: 0,
            failed: None,
        }
    }

    /// Returns the latest hard state of a replica, durable or not.
    pub(crate) fn state(&self, replica: ReplicaId) -> Option<HardState> {
        let new = self.to_append.iter().rev().find(|(other, _)| *other == replica).map(|(_, state)| *state);
        new.or_else(|| self.shared.lock().file.state(replica))
    }

    pub(crate) fn open_file(&self) -> Option<Arc<dyn DiskFile>> {
        self.shared.lock().file.open_file()
    }

    /// See [`HardStateFile::replace_if_nameless`](flowstone_storage::HardStateFile::replace_if_nameless).
    pub(crate) fn replace_if_nameless(&mut self) -> Option<PathBuf> {
        self.may_be_full = true;
        self.shared.lock().file.replace_if_nameless()
    }

    pub(crate) fn failed(&self) -> Option<&str> {
        self.failed.as_deref()
    }

    /// Queues a replica's new term or vote, and registers the replica as waiting for the flush. Returns false if no
    /// flush will follow because of an earlier I/O error.
    ///
    /// `slot` is the replica's key in its shard, and `number` is the sequence number of this write. When the flush has
    /// finished, the method `flushed` returns this pair.
    #[must_use]
    pub(crate) fn put(&mut self, slot: SlotKey, number: HardStateNumber, replica: ReplicaId, state: HardState) -> bool {
        self.to_append.push((replica, state));
        if self.failed.is_some() {
            return false;
        }
        self.waiting.push((slot, number));
        true
    }

    /// Queues a write of a replica's hard state, to record how far the replica's log is flushed. No replica waits for
    /// this write. It becomes durable within a second.
    pub(crate) fn mark(&mut self, replica: ReplicaId, state: HardState, now: Instant) {
        self.to_append.push((replica, state));
        self.unflushed_since.get_or_insert(now);
        self.queued_since.get_or_insert(now);
    }

    /// Drops the Raft hard state of a removed replica. The id of a removed replica is never reused.
    pub(crate) fn forget(&mut self, replica: ReplicaId) {
        self.to_append.retain(|(other, _)| *other != replica);
        self.shared.lock().file.forget(replica);
    }

    pub(crate) fn unflushed_since(&self) -> Option<Instant> {
        // While a flush is in progress, its completion comes first.
        self.unflushed_since.filter(|_| self.in_flight.is_none() && self.behind.is_none() && self.failed.is_none())
    }

    /// Appends the queued Raft hard states to the file. The result contains a job that flushes the file, if no flush is
    /// running and one of these is true:
    ///
    /// - A replica waits for a flush.
    /// - The file is almost full.
    /// - `sync_flushed_indexes` is set. Each hard state also records the index up to which the replica's log is
    ///   flushed, and this argument asks to make those indexes durable.
    pub(crate) fn write(&mut self, mut sync_flushed_indexes: bool) -> Result<Written, StorageError> {
        let is_awaited = sync_flushed_indexes || !self.waiting.is_empty() || self.behind.is_some();
        // Most rounds have nothing for most files, and take no lock.
        if self.failed.is_some() || (self.to_append.is_empty() && !is_awaited && !self.may_be_full) {
            return Ok(Written::default());
        }
        let mut shared = self.shared.lock();
        let queued_since = self.queued_since.take();
        // Another shard has begun to flush the older marks. Otherwise each shard would flush each file every second.
        if shared.next_flush() > self.appended_for && self.unflushed_since != queued_since {
            (self.unflushed_since, sync_flushed_indexes) = (queued_since, false);
        }
        if !self.to_append.is_empty() {
            shared.file.append(&self.to_append)?;
            self.to_append.clear();
            self.appended_for = shared.next_flush();
        }
        self.may_be_full = false;
        if self.in_flight.is_some() {
            return Ok(Written::default());
        }
        let covered = self.behind.take_if(|behind| shared.is_durable(behind.flush)).map_or(0, |behind| behind.waiters);
        // A file that is almost full is replaced early, while it still has space for the states that arrive meanwhile.
        let is_due = sync_flushed_indexes
            || self.waiting.len() > covered
            || self.behind.is_some()
            || shared.file.is_almost_full();
        if is_due && !shared.is_flushing() {
            (self.behind, self.unflushed_since) = (None, None);
            let flush = shared.begin_flush()?;
            let mut durable = std::mem::take(&mut self.waiting);
            self.in_flight = flush.is_some().then(|| durable.split_off(covered));
            return Ok(Written { flush, durable });
        }
        if is_due {
            shared.wake_after_flush(&self.wake);
            if self.behind.is_none() {
                self.behind = Some(Behind { flush: shared.next_flush(), waiters: self.waiting.len() - covered });
                self.unflushed_since = None;
            }
        }
        Ok(Written { flush: None, durable: self.waiting.drain(..covered).collect() })
    }

    /// Handles a finished flush of the hard-state file. Returns the replicas that waited for the flush, and the result
    /// of the flush. `Ok` means that the hard states of these replicas are durable.
    pub(crate) fn flushed(&mut self, done: HardStateFlushDone) -> (Vec<Waiter>, Result<(), StorageError>) {
        self.may_be_full = true;
        (self.in_flight.take().unwrap_or_default(), self.shared.end_flush(done))
    }

    pub(crate) fn has_flush_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Marks the hard-state file as failed, so that nothing more is written to it. Unwritten states stay in memory,
    /// since replicas may already rely on them. Returns the replicas that waited for a flush.
    pub(crate) fn fail(&mut self, why: String) -> Vec<Waiter> {
        (self.behind, self.unflushed_since) = (None, None);
        self.failed = Some(why);
        std::mem::take(&mut self.waiting)
    }

    /// Reopens the hard-state file after an I/O error. Writes and flushes the latest hard states of all replicas,
    /// because the file may contain older ones.
    pub(crate) fn reopen(&mut self, disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), String> {
        self.shared.reopen(disk, dir, &self.to_append)?;
        *self = Self::new(Arc::clone(&self.shared), Arc::clone(&self.wake));
        Ok(())
    }

    /// Appends and flushes all pending states, which blocks on the disk. Used at shutdown. Returns false if another
    /// shard's flush must end first, which then wakes this shard.
    pub(crate) fn finish(&mut self) -> Result<bool, String> {
        if let Some(why) = &self.failed {
            return Err(why.clone());
        }
        let mut shared = self.shared.lock();
        if shared.is_flushing() {
            shared.wake_after_flush(&self.wake);
            return Ok(false);
        }
        shared.file.append(&self.to_append).and_then(|()| shared.flush_here()).map_err(|error| error.to_string())?;
        self.to_append.clear();
        (self.behind, self.unflushed_since) = (None, None);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use flowstone_protocol::{RaftIndex, Term};
    use flowstone_storage::sim_disk::{Crash, Operation};
    use flowstone_storage::{HardStateFile, SimDisk};

    const DIR: &str = "/hard-states";

    fn disk() -> (SimDisk, Arc<dyn Disk>) {
        let sim = SimDisk::new(1);
        let disk = sim.shared();
        disk.create_dir_all(Path::new(DIR)).unwrap();
        HardStateFile::create(&disk, Path::new(DIR), 0).unwrap();
        (sim, disk)
    }

    fn open(disk: &Arc<dyn Disk>) -> HardStateWriter {
        let (file, ..) = HardStateFile::open(Arc::clone(disk), Path::new(DIR), 0).unwrap();
        HardStateWriter::new(SharedFile::new(file, 0), Arc::new(|| ()))
    }

    /// Returns another shard's writer of the same file, and how often that shard was woken.
    fn beside(writer: &HardStateWriter) -> (HardStateWriter, Arc<AtomicUsize>) {
        let wakes = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&wakes);
        let wake = move || _ = counted.fetch_add(1, Ordering::Relaxed);
        (HardStateWriter::new(Arc::clone(&writer.shared), Arc::new(wake)), wakes)
    }

    /// Lets the replica `id` wait for `term`, and ends the round.
    fn vote(writer: &mut HardStateWriter, id: u32, term: u64) -> Result<Written, StorageError> {
        let slot = SlotKey { index: id, life: 0 };
        assert!(writer.put(slot, HardStateNumber(term), ReplicaId::new(id.into()), state(term)));
        writer.write(false)
    }

    #[test]
    fn shard_behind_a_busy_one_is_served_by_its_next_flush() {
        let mut busy = open(&disk().1);
        let (mut other, wakes) = beside(&busy);
        let first = vote(&mut busy, 1, 2).unwrap().flush.unwrap();
        assert!(vote(&mut other, 2, 2).unwrap().flush.is_none(), "one at a time");
        busy.flushed(first.run()).1.unwrap();
        assert_eq!(wakes.load(Ordering::Relaxed), 1);
        let second = vote(&mut busy, 1, 3).unwrap().flush.unwrap();
        assert_eq!(vote(&mut other, 2, 3).unwrap().durable, [], "the first flush began too early");
        assert_eq!(other.finish(), Ok(false));
        busy.flushed(second.run()).1.unwrap();
        assert_eq!(wakes.load(Ordering::Relaxed), 2);
        let _third = vote(&mut busy, 1, 4).unwrap().flush.unwrap();
        assert_eq!(other.write(false).unwrap().durable, [(SlotKey { index: 2, life: 0 }, HardStateNumber(2))]);
    }

    #[test]
    fn flush_of_one_shard_spares_the_others_theirs() {
        let mut first = open(&disk().1);
        let (mut other, early) = (beside(&first).0, Instant::now());
        let late = early + std::time::Duration::from_millis(500);
        other.mark(ReplicaId::new(2), state(2), early);
        assert!(other.write(false).unwrap().flush.is_none());
        flush(&mut first);
        other.mark(ReplicaId::new(2), state(3), late);
        assert!(other.write(true).unwrap().flush.is_none(), "the mark that was due is flushed");
        assert_eq!(other.unflushed_since(), Some(late));
        assert!(other.write(true).unwrap().flush.is_some(), "the later one is not");
    }

    /// A shard of [`shards_that_share_a_file_lose_no_vote_and_no_wake_up`], with one replica.
    struct Voter {
        id: u32,
        writer: HardStateWriter,
        wakes: Arc<AtomicUsize>,
        job: Option<HardStateFlushJob>,
        term: u64,
        /// The latest term that was reported as durable.
        durable: u64,
    }

    impl Voter {
        fn note(&mut self, written: Result<Written, StorageError>) {
            match written {
                Ok(Written { flush, durable }) => {
                    self.durable = durable.last().map_or(self.durable, |(_, number)| number.0);
                    self.job = flush.or(self.job.take());
                }
                Err(error) => drop(self.writer.fail(error.to_string())),
            }
        }

        /// Does what a shard does without a new vote: it runs a round only after a message, or to reopen.
        fn go_on(&mut self, disk: &Arc<dyn Disk>) {
            if let Some(job) = self.job.take() {
                let (durable, flushed) = self.writer.flushed(job.run());
                self.note(flushed.map(|()| Written { flush: None, durable }));
            } else if self.writer.failed().is_some() {
                if self.writer.reopen(disk, Path::new(DIR)).is_ok() {
                    self.durable = self.term;
                }
            } else if self.wakes.swap(0, Ordering::Relaxed) == 0 {
                return;
            }
            let written = self.writer.write(false);
            self.note(written);
        }
    }

    #[test]
    fn shards_that_share_a_file_lose_no_vote_and_no_wake_up() {
        for seed in 0..60 {
            let sim = SimDisk::new(seed);
            let disk = sim.shared();
            disk.create_dir_all(Path::new(DIR)).unwrap();
            HardStateFile::create(&disk, Path::new(DIR), 0).unwrap();
            let (first, mut random) = (open(&disk), flowstone_basics::random::Random::from_seed(seed));
            let mut voters = [1, 2, 3].map(|id| {
                let (writer, wakes) = beside(&first);
                Voter { id, writer, wakes, job: None, term: 0, durable: 0 }
            });
            for _ in 0..random.below(600) {
                let voter = &mut voters[random.below(3) as usize];
                match random.below(60) {
                    0 => sim.fail([Operation::Sync, Operation::Write][random.below(2) as usize], 0),
                    1..25 if voter.writer.failed().is_none() => {
                        voter.term += 1;
                        let written = vote(&mut voter.writer, voter.id, voter.term);
                        voter.note(written);
                    }
                    _ => voter.go_on(&disk),
                }
            }
            if seed % 2 == 0 {
                sim.cancel_faults();
                (0..10).for_each(|_| voters.iter_mut().for_each(|voter| voter.go_on(&disk)));
                assert!(voters.iter().all(|voter| voter.durable == voter.term), "seed {seed}: a shard still waits");
            }
            sim.restart(Crash::Power);
            let after = open(&disk);
            for Voter { id, durable, .. } in voters {
                let found = after.state(ReplicaId::new(id.into())).map_or(0, |state| state.term.get());
                assert!(found >= durable, "seed {seed}: replica {id} has term {found} after a vote in {durable}");
            }
        }
    }

    fn state(term: u64) -> HardState {
        HardState { term: Term::new(term), vote: None, flushed: RaftIndex::new(term) }
    }

    /// Writes and flushes the queued Raft hard states. Returns the number of replicas whose hard states became durable.
    fn flush(writer: &mut HardStateWriter) -> usize {
        let Written { flush, durable } = writer.write(true).unwrap();
        let waited = flush.map_or(Vec::new(), |job| {
            let (waited, flushed) = writer.flushed(job.run());
            flushed.unwrap();
            waited
        });
        durable.len() + waited.len()
    }

    #[test]
    fn every_wait_ends_when_full_file_is_replaced() {
        let (_, disk) = disk();
        let mut writer = open(&disk);
        let slot = SlotKey { index: 0, life: 0 };
        // Each round begins a new block, so the file fills up and is replaced many times.
        for round in 1..3_000 {
            assert!(writer.put(slot, HardStateNumber(round), ReplicaId::new(round % 7 + 1), state(round)));
            assert_eq!(flush(&mut writer), 1, "round {round}");
        }
    }

    #[test]
    fn removed_replica_is_absent_after_restart() {
        let (sim, disk) = disk();
        let (kept, removed) = (ReplicaId::new(1), ReplicaId::new(2));
        let mut writer = open(&disk);
        writer.mark(kept, state(3), Instant::now());
        writer.mark(removed, state(4), Instant::now());
        flush(&mut writer);
        writer.mark(removed, state(5), Instant::now());
        writer.forget(removed);
        assert_eq!(writer.state(removed), None);
        writer.mark(kept, state(3), Instant::now());
        flush(&mut writer);
        drop(writer);
        sim.restart(Crash::Power);
        let disk = sim.shared();
        let writer = open(&disk);
        assert_eq!(writer.shared.lock().file.states().collect::<Vec<_>>(), [(kept, state(3))]);
    }

    #[test]
    fn reopened_file_has_states_not_appended_before() {
        let (sim, disk) = disk();
        let mut writer = open(&disk);
        let slot = SlotKey { index: 0, life: 0 };
        writer.mark(ReplicaId::new(1), state(3), Instant::now());
        sim.fail(Operation::Sync, 0);
        let job = writer.write(true).unwrap().flush.unwrap();
        assert!(writer.flushed(job.run()).1.is_err());
        assert!(writer.put(slot, HardStateNumber(1), ReplicaId::new(2), state(5)));
        assert_eq!(writer.fail("its flush failed".to_owned()), [(slot, HardStateNumber(1))]);
        assert!(
            !writer.put(slot, HardStateNumber(2), ReplicaId::new(3), state(6)),
            "no flush follows, so nothing waits"
        );
        assert_eq!(writer.state(ReplicaId::new(2)), Some(state(5)));
        assert!(writer.write(true).unwrap().flush.is_none(), "nothing is written to a failed file");
        writer.reopen(&disk, Path::new(DIR)).unwrap();
        assert_eq!(writer.failed(), None);
        drop(writer);
        sim.restart(Crash::Power);
        let disk = sim.shared();
        let writer = open(&disk);
        assert_eq!(writer.state(ReplicaId::new(1)), Some(state(3)));
        assert_eq!(writer.state(ReplicaId::new(2)), Some(state(5)));
    }

    #[test]
    fn one_flush_completes_all_waits_before_it() {
        let (_, disk) = disk();
        let mut writer = open(&disk);
        let slot = |index| SlotKey { index, life: 0 };
        for index in 0..100 {
            assert!(writer.put(slot(index), HardStateNumber(1), ReplicaId::new(u64::from(index) + 1), state(2)));
        }
        let job = writer.write(false).unwrap().flush.expect("they wait");
        assert!(writer.put(slot(100), HardStateNumber(1), ReplicaId::new(101), state(2)));
        assert!(writer.write(false).unwrap().flush.is_none(), "one at a time");
        assert_eq!(writer.flushed(job.run()).0.len(), 100, "the later wait needs the next flush");
        let job = writer.write(false).unwrap().flush.expect("it waits");
        assert_eq!(writer.flushed(job.run()).0, [(slot(100), HardStateNumber(1))]);
        assert!(writer.write(true).unwrap().flush.is_none(), "nothing is left to flush");
    }
}
