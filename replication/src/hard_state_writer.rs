//! [`HardStateWriter`]: writes the hard states of many replicas to one file, so that they share one append and one
//! flush. A replica's hard state is its term, its vote, and the index up to which its log is flushed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use flowstone_protocol::ReplicaId;
use flowstone_storage::hard_state::{HardStateFlushDone, HardStateFlushJob};
use flowstone_storage::{DataDir, Disk, DiskFile, HardState, HardStateDamage, HardStateFile, OpenError, StorageError};

use crate::effects::HardStateNumber;
use crate::port::SlotKey;
use crate::shard::config::StartError;

/// A replica that waits for a hard-state write to become durable, and the sequence number of that write.
pub(crate) type Waiter = (SlotKey, HardStateNumber);

/// Writer of one hard-state file, which many replicas share. It keeps each replica's latest hard state in memory, even
/// after the replica has failed or was closed.
#[derive(Debug)]
pub(crate) struct HardStateWriter {
    number: u32,
    file: HardStateFile,
    /// Hard states to append at the end of the current event-loop iteration. After an I/O error they stay here until
    /// the file is reopened.
    to_append: Vec<(ReplicaId, HardState)>,
    /// Replicas that wait for the next flush of the hard-state file. Replicas that wait for the flush already in
    /// progress are in `in_flight` instead.
    waiting: Vec<Waiter>,
    in_flight: Option<Vec<Waiter>>,
    /// Time of the oldest `mark` call whose hard state still waits for a flush of this file to start; `None` if there
    /// is no such call. `mark` queues a hard state to record how far a replica's log is flushed.
    unflushed_since: Option<Instant>,
    /// Error of a failed write or flush. While it is set, nothing is written to the hard-state file.
    failed: Option<String>,
}

/// Result of appending Raft hard states to their file: the flush job to run, if any, and the replicas whose hard states
/// are already durable.
#[derive(Debug, Default)]
pub(crate) struct Written {
    /// Job that flushes the hard-state file, if a flush is needed. The job is to run on a thread pool.
    pub(crate) flush: Option<HardStateFlushJob>,
    /// Replicas whose hard states are already durable, because the hard-state file had nothing left to flush.
    pub(crate) durable: Vec<Waiter>,
}

impl HardStateWriter {
    /// Opens the hard-state file `number`, and returns its writer. A hard-state file stores the Raft terms and votes of
    /// many replicas.
    ///
    /// If the file is corrupt, also returns a description of the damage. The caller must not write to a corrupt file.
    fn open(disk: &Arc<dyn Disk>, dir: &Path, number: u32) -> Result<(Self, Option<HardStateDamage>), OpenError> {
        let (file, _, rot) = HardStateFile::open(Arc::clone(disk), dir, number)?;
        let writer = Self {
            number,
            file,
            to_append: Vec::new(),
            waiting: Vec::new(),
            in_flight: None,
            unflushed_since: None,
            failed: None,
        };
        Ok((writer, rot))
    }

    /// Opens the hard-state file `number` at broker startup. If the file is damaged, replaces it with an empty one. The
    /// replicas that used the damaged file may have lost a Raft vote, so new replicas must replace them.
    pub(crate) fn start(data_dir: &DataDir, number: u32) -> Result<Self, StartError> {
        let dir = data_dir.hard_state_dir();
        let rot = match Self::open(data_dir.disk(), &dir, number)? {
            (writer, None) => return Ok(writer),
            (_, Some(rot)) => rot,
        };
        let lost = data_dir.renew_hard_states(number)?;
        tracing::error!(
            stripe = number,
            position = rot.position,
            detail = rot.detail,
            ?lost,
            "a hard-state file is unreadable and is replaced by an empty one: these replicas have lost their votes and must be replaced"
        );
        Ok(Self::open(data_dir.disk(), &dir, number)?.0)
    }

    /// Returns the latest hard state of a replica, durable or not.
    pub(crate) fn state(&self, replica: ReplicaId) -> Option<HardState> {
        let new = self.to_append.iter().rev().find(|(other, _)| *other == replica).map(|(_, state)| *state);
        new.or_else(|| self.file.state(replica))
    }

    pub(crate) fn open_file(&self) -> Option<Arc<dyn DiskFile>> {
        self.file.open_file()
    }

    /// See [`HardStateFile::replace_if_nameless`].
    pub(crate) fn replace_if_nameless(&mut self) -> Option<PathBuf> {
        self.file.replace_if_nameless()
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
    }

    /// Drops the Raft hard state of a removed replica. The id of a removed replica is never reused.
    pub(crate) fn forget(&mut self, replica: ReplicaId) {
        self.to_append.retain(|(other, _)| *other != replica);
        self.file.forget(replica);
    }

    pub(crate) fn unflushed_since(&self) -> Option<Instant> {
        // While a flush is in progress, its completion comes first.
        if self.in_flight.is_some() || self.failed.is_some() { None } else { self.unflushed_since }
    }

    /// Appends the queued Raft hard states to the file. The result contains a job that flushes the file, if no flush is
    /// running and one of these is true:
    ///
    /// - A replica waits for a flush.
    /// - The file is almost full.
    /// - `sync_flushed_indexes` is set. Each hard state also records the index up to which the replica's log is
    ///   flushed, and this argument asks to make those indexes durable.
    pub(crate) fn write(&mut self, sync_flushed_indexes: bool) -> Result<Written, StorageError> {
        if self.failed.is_some() {
            return Ok(Written::default());
        }
        if !self.to_append.is_empty() {
            self.file.append(&self.to_append)?;
            self.to_append.clear();
        }
        // A file that is almost full is replaced early, while it still has space for the states that arrive meanwhile.
        let is_due = sync_flushed_indexes || !self.waiting.is_empty() || self.file.is_almost_full();
        if self.in_flight.is_some() || !is_due {
            return Ok(Written::default());
        }
        self.unflushed_since = None;
        match self.file.flush_job() {
            Some(job) => {
                self.in_flight = Some(std::mem::take(&mut self.waiting));
                Ok(Written { flush: Some(job), durable: Vec::new() })
            }
            // There is nothing to flush, or the flush could not be prepared. `flush` returns the error in that case.
            None => {
                self.file.flush()?;
                Ok(Written { flush: None, durable: std::mem::take(&mut self.waiting) })
            }
        }
    }

    /// Handles a finished flush of the hard-state file. Returns the replicas that waited for the flush, and the result
    /// of the flush. `Ok` means that the hard states of these replicas are durable.
    pub(crate) fn flushed(&mut self, done: HardStateFlushDone) -> (Vec<Waiter>, Result<(), StorageError>) {
        (self.in_flight.take().unwrap_or_default(), self.file.flush_done(done))
    }

    pub(crate) fn has_flush_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Marks the hard-state file as failed, so that nothing more is written to it. Unwritten states stay in memory,
    /// since replicas may already rely on them. Returns the replicas that waited for a flush.
    pub(crate) fn fail(&mut self, why: String) -> Vec<Waiter> {
        self.unflushed_since = None;
        self.failed = Some(why);
        std::mem::take(&mut self.waiting)
    }

    /// Reopens the hard-state file after an I/O error. Writes and flushes the latest hard states of all replicas,
    /// because the file may contain older ones.
    pub(crate) fn reopen(&mut self, disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), String> {
        let (mut anew, rot) = Self::open(disk, dir, self.number).map_err(|error| error.to_string())?;
        if rot.is_some() {
            // The latest states are all in memory.
            let states = self.file.states().collect();
            HardStateFile::replace(disk, dir, self.number, &states).map_err(|error| error.to_string())?;
            anew = Self::open(disk, dir, self.number).map_err(|error| error.to_string())?.0;
        }
        let gone: Vec<_> = anew.file.states().map(|(replica, _)| replica).collect();
        for replica in gone.into_iter().filter(|&replica| self.state(replica).is_none()) {
            anew.file.forget(replica);
        }
        let mut known: Vec<_> = self.file.states().collect();
        // Sorted, so that the same states give the same bytes.
        known.sort_unstable_by_key(|(replica, _)| *replica);
        known.extend(self.to_append.iter().copied());
        anew.file.append(&known).and_then(|()| anew.file.flush()).map_err(|error| error.to_string())?;
        *self = anew;
        Ok(())
    }

    /// Appends and flushes all pending states, which blocks on the disk. Used at shutdown.
    pub(crate) fn finish(&mut self) -> Result<(), StorageError> {
        if self.failed.is_some() {
            return Ok(());
        }
        self.file.append(&std::mem::take(&mut self.to_append))?;
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_protocol::{RaftIndex, Term};
    use flowstone_storage::SimDisk;
    use flowstone_storage::sim_disk::{Crash, Operation};

    const DIR: &str = "/hard-states";

    fn disk() -> (SimDisk, Arc<dyn Disk>) {
        let sim = SimDisk::new(1);
        let disk = sim.shared();
        disk.create_dir_all(Path::new(DIR)).unwrap();
        HardStateFile::create(&disk, Path::new(DIR), 0).unwrap();
        (sim, disk)
    }

    fn open(disk: &Arc<dyn Disk>) -> HardStateWriter {
        HardStateWriter::open(disk, Path::new(DIR), 0).unwrap().0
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
        assert_eq!(writer.file.states().collect::<Vec<_>>(), [(kept, state(3))]);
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
