//! [`Journal`]: makes small appends to many logs durable with one flush.
//!
//! An append always goes into its segment. The journal gets a copy, and is flushed in place of the segment:
//!
//! ```text
//! segment of log A   | flushed ............ | a1 | a2 |
//! segment of log B   | flushed .... | b1 |
//! journal            ... | a1 | b1 | a2 |      <- one flush
//! ```
//!
//! The segments are flushed later, and the journal's space is then used again. The journal is read only after a crash,
//! or after the flush of a segment has failed. `docs/internals/journal.md` has the rules that keep this safe.
//!
//! | file | job |
//! |---|---|
//! | `admission.rs` | decides which flushes use the journal |
//! | `entry.rs` | the bytes of an entry |
//! | `key.rs` | ties entries to one state of a log |
//! | `segment.rs` | a segment of which the journal has bytes |
//! | `files.rs` | the journal's files, and which segments must be flushed before each is used again |
//! | `place.rs` | the folder of the files: in the data directory, or on another disk |
//! | `flush.rs` | one flush of the journal |
//! | `upkeep.rs` | creates files and flushes segments, in the background |
//! | `renewal.rs` | replaces all files, after a key was erased or a replica removed |
//! | `replay.rs` | writes entries into their segments again |

mod admission;
pub(crate) mod entry;
mod files;
pub(crate) mod flush;
pub(crate) mod key;
pub(crate) mod place;
mod renewal;
mod replay;
pub(crate) mod segment;
mod upkeep;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use flowstone_protocol::TopicPartition;

use self::admission::Admission;
pub(crate) use self::admission::SmallFlush;
use self::entry::{Entry, SegmentId};
pub(crate) use self::files::NoRoom;
use self::files::{FILES_MAX, Files};
use self::key::{Key, Keys};
use self::place::Place;
use self::renewal::Removals;
use self::segment::JournaledSegment;
use crate::disk::Disk;
use crate::error::StorageError;
use crate::testing::injected_bugs::{Bug, is_injected};

/// Size of the largest flush that uses the journal. Larger ones gain little from sharing a flush, and would be written
/// twice.
pub const ENTRY_BYTES_MAX: u64 = 64 << 10;

/// Maximum number of flushes of the journal that should run at once. Each has a file to itself.
pub const OVERLAPPING_FLUSHES_MAX: usize = 4;

/// A journal takes at most this part of its file system.
const DISK_PARTS: u64 = 32;
/// Size of the smallest journal whose files have space for entries of [`ENTRY_BYTES_MAX`].
const BYTES_MIN: u64 = 4 * ENTRY_BYTES_MAX * FILES_MAX as u64;

/// Settings of a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalConfig {
    /// Maximum size of all its files together; a small disk gets less. With 0, every log is flushed by itself.
    pub bytes_max: u64,
    /// Random number from which the keys of logs are derived. It must be secret, and new at each start.
    pub seed: u64,
}

/// Metrics of a journal. The counters start at 0 when the data directory is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalMetrics {
    /// Number of flushes of the journal.
    pub flushes: u64,
    /// Number of these flushes that began while another one was running.
    pub overlaps: u64,
    /// Number of log flushes that these flushes replaced.
    pub entries: u64,
    /// Number of small log flushes for which the journal had no room.
    pub refusals: u64,
    /// Number of failed writes and flushes of the journal.
    pub failures: u64,
    /// Number of times that a file was used again.
    pub reuses: u64,
    /// Number of entries that were written into their segments again.
    pub replayed: u64,
    /// Bytes of the entries that must still be kept.
    pub used_bytes: u64,
}

/// The journal of a data directory: [`DataDir::journal`](crate::DataDir::journal).
#[derive(Debug)]
pub struct Journal {
    disk: Arc<dyn Disk>,
    /// Path of the data directory.
    root: PathBuf,
    /// The folder of the files. Changed only under `upkeep`, and never locked while waiting for the disk.
    place: Mutex<Place>,
    /// Never locked while waiting for the disk.
    state: Mutex<State>,
    /// See [`Self::set_slow`].
    is_slow: AtomicBool,
    /// Locked while files are created, replayed or removed. Taken before `state`.
    upkeep: Mutex<()>,
    /// Each segment that is held open for its flush has a clone.
    open_segments: Arc<()>,
    removals: Removals,
}

#[derive(Debug, Default)]
struct State {
    files: Files,
    admission: Admission,
    keys: Keys,
    is_upkeep_running: bool,
    metrics: JournalMetrics,
}

/// Bytes that were appended to a segment, and that are to become durable.
#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) segment: Arc<JournaledSegment>,
    pub(crate) position: u64,
    pub(crate) bytes: Vec<u8>,
}

impl Append {
    fn entry(&self) -> Entry<'_> {
        Entry { segment: self.segment.id(), position: self.position, bytes: &self.bytes }
    }
}

impl Journal {
    /// Opens the journal of the data directory `root`, and writes the entries that a crash has left into their
    /// segments. A replica for which that fails keeps its entries: see [`Self::settle`].
    pub(crate) fn open(disk: Arc<dyn Disk>, root: &Path, place: Place) -> Result<Self, StorageError> {
        let journal = Self {
            disk,
            root: root.to_owned(),
            place: Mutex::new(place),
            state: Mutex::default(),
            is_slow: AtomicBool::new(false),
            upkeep: Mutex::default(),
            open_segments: Arc::default(),
            removals: Removals::default(),
        };
        journal.replay_after_crash()?;
        Ok(journal)
    }

    /// Lets logs use the journal.
    pub(crate) fn enable(&self, config: JournalConfig) {
        let bytes = self.size_up_to(config.bytes_max);
        let mut state = self.state();
        state.files.set_file_bytes(bytes / FILES_MAX as u64);
        state.keys = Keys::new(config.seed);
    }

    /// Returns the journal's metrics.
    pub fn metrics(&self) -> JournalMetrics {
        let state = self.state();
        JournalMetrics { used_bytes: state.files.used_bytes(), reuses: state.files.reuses(), ..state.metrics }
    }

    /// Makes the segments of a replica durable, so that they no longer depend on the journal. This must have succeeded
    /// before the replica's log is opened, or its folder is moved.
    pub fn settle(&self, tp: TopicPartition) -> Result<(), StorageError> {
        let segments = self.state().files.unflushed_segments_of(tp);
        if segments.is_empty() {
            return Ok(());
        }
        // A failure stays with its segment, where the replay finds it.
        if segments.iter().filter(|it| it.flush().is_err()).count() > 0 && !is_injected(Bug::ReopenWithoutReplay) {
            let _upkeep = lock(&self.upkeep);
            // One replay serves all failed replicas. Otherwise each of their retries would repeat the work of all.
            let take_failure = || segments.iter().filter_map(|segment| self.take_replay_failure(segment)).last();
            take_failure().map_or(Ok(()), Err)?;
            self.replay_failed()?;
            take_failure().map_or(Ok(()), Err)?;
        }
        self.state().files.drop_flushed();
        Ok(())
    }

    /// Gives up the entries of a replica whose removal is durable. Their bytes stay until [`Self::renew_after_removals`].
    pub(crate) fn forget(&self, tp: TopicPartition) {
        let segments = self.state().files.unflushed_segments_of(tp);
        if !segments.is_empty() {
            segments.iter().for_each(|segment| segment.give_up());
            self.state().files.drop_flushed();
        }
        self.removals.add();
    }

    /// Stops using the journal, and removes the files that have no entries to keep. Close the logs first.
    pub fn close(&self) {
        let _upkeep = lock(&self.upkeep);
        let unneeded = self.state().files.close();
        unneeded.into_iter().for_each(|number| self.remove_file(number));
        self.leave_place();
    }

    /// Sets whether flushes take so long that a log's small flush should begin before its previous one has ended. On a
    /// fast disk that only costs processor time.
    pub fn set_slow(&self, is_slow: bool) {
        if self.is_slow() != is_slow {
            self.is_slow.store(is_slow, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
    }

    /// Returns whether a flush should use the journal.
    pub(crate) fn admits(&self, flush: SmallFlush) -> bool {
        let State { files, admission, metrics, .. } = &mut *self.state();
        if flush.bytes > files.entry_bytes_max() || !admission.is_shared(flush) {
            return false;
        }
        // An unflushed file that must be closed is flushed on the thread that needs its descriptor.
        let is_crowded = !flush.is_held && Arc::strong_count(&self.open_segments) > self.disk.open_files_max() / 2;
        if is_crowded {
            admission.note_crowded();
        }
        let has_room = files.has_room() && !is_crowded;
        metrics.refusals += u64::from(!has_room && !flush.can_wait);
        has_room
    }

    pub(crate) fn new_key(&self) -> Key {
        self.state().keys.take()
    }

    pub(crate) fn new_segment(&self, id: SegmentId, flushed_to: u64) -> Arc<JournaledSegment> {
        Arc::new(JournaledSegment::new(id, flushed_to, &self.open_segments))
    }

    fn remove_file(&self, number: u64) {
        let path = self.file_path(number);
        // A file that stays, or comes back after a power failure, has only entries that do no harm.
        if let Err(error) = self.disk.remove_file(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %path.display(), %error, "cannot remove a journal file; the next start tries again");
        }
    }

    fn file_path(&self, number: u64) -> PathBuf {
        self.dir().join(format!("{number:020}"))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// Returns the size of a journal on a file system of `disk_bytes`.
fn bytes_on(disk_bytes: Option<u64>, bytes_max: u64) -> u64 {
    disk_bytes.map_or(bytes_max, |disk| (disk / DISK_PARTS).max(BYTES_MIN).min(bytes_max))
}

/// Locks a mutex even if a thread panicked while it held the lock. Such a panic stops the process.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_disk_gets_small_journal() {
        for (disk_mib, setting_mib, journal_mib) in [(256, 128, 8), (16, 128, 2), (4_096, 128, 128), (256, 0, 0)] {
            assert_eq!(bytes_on(Some(disk_mib << 20), setting_mib << 20), journal_mib << 20, "{disk_mib} MiB");
        }
        assert_eq!(bytes_on(None, 128 << 20), 128 << 20);
    }
}
