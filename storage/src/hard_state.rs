//! Hard-state files: the term, the vote and the flushed index of each replica, which must survive every crash. Many
//! replicas share one append-only file, so that an election of thousands of groups costs one flush.
//!
//! ```text
//! | header, a block | block 1                             | block 2 ...               zeros up to the end |
//!                   | sector | sector | ... 8 of 512 bytes |
//! sector: | magic "FHS1" | entries: u16 | 0: u16 | sector number: u64 | durable sectors: u64 | 0: u32 | crc: u32 | 15 entries, 32 bytes each |
//!          0              4              6        8                    16                     24       28         32                       512
//! entry:  | replica: u64 | term: u64 | vote: u64, 0 = none | flushed: u64 |    removed replica: zeros after its id
//! ```
//! Rules of the format:
//! 1. A sector is written as a whole. Until it is flushed it may be written again with more entries.
//! 2. A flush closes the block: its unused sectors are written empty, and the next entries begin a new block. So
//!    flushed bytes are never written again.
//! 3. A sector of zeros was never written.
//! 4. The disk writes a sector as a whole or not at all. So a sector that is neither zeros nor valid is damaged.
//! 5. Each sector stores how many sectors were known to be flushed when it was written ("durable sectors"). A sector of
//!    zeros among those flushed sectors is damaged, too.
//! 6. If a replica has several entries, the last one holds its current state.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use flowstone_protocol::{RaftIndex, ReplicaId, Term};

use crate::disk::small_file::{self, Fields, FrameError};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{OpenError, StorageError};
use crate::segment::walk::ZEROS;

const SECTOR_BYTES: usize = 512;
const BLOCK_BYTES: usize = 4096;
const BLOCK_SECTORS: u64 = (BLOCK_BYTES / SECTOR_BYTES) as u64;
const SECTOR_HEAD_BYTES: usize = 32;
const ENTRY_BYTES: usize = 32;
/// Maximum number of entries in a sector. Each entry has the hard state of one replica.
const SECTOR_ENTRIES: usize = (SECTOR_BYTES - SECTOR_HEAD_BYTES) / ENTRY_BYTES;
const _: () = assert!(SECTOR_HEAD_BYTES + SECTOR_ENTRIES * ENTRY_BYTES == SECTOR_BYTES);

const FILE_MAGIC: [u8; 8] = *b"FLOWHARD";
/// Newest format version of a hard-state file.
pub const HARD_STATE_FORMAT_VERSION: u32 = 1;
const SECTOR_MAGIC: [u8; 4] = *b"FHS1";
const CRC_AT: usize = 28;

/// Minimum size of a new hard-state file in bytes. Each flush uses up at least one 4 KiB block, so this size lasts for
/// 64 flushes.
const FILE_BYTES_MIN: u64 = 256 << 10;
/// Preallocation factor for a new hard-state file: its size is the size of its initial entries times this factor.
const FILE_GROWTH: u64 = 16;
/// Maximum size of a hard-state file in bytes. A longer file is damaged.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// A hard-state file is replaced by a new one when less than `1 / SPARE_PART` of it is free. The remaining space is for
/// hard states that are written before the replacement starts.
const SPARE_PART: u64 = 4;

/// Number of unchanged sectors between two changed ones up to which one write of all costs less than two writes.
const GAP_SECTORS_MAX: usize = 32;

/// Special hard state, with term 0, that is written to mark a replica as removed. No live replica has term 0, since a
/// Raft group begins with term 1.
const FORGOTTEN: HardState = HardState { term: Term::new(0), vote: None, flushed: RaftIndex::new(0) };

/// State of a replica that must survive every crash: its term, its vote and its flushed index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HardState {
    /// Current Raft term of the replica.
    pub term: Term,
    /// Candidate that the replica voted for in the current term.
    pub vote: Option<ReplicaId>,
    /// Index up to which the replica's log is flushed.
    pub flushed: RaftIndex,
}

impl HardState {
    /// Marker for a replica whose stored term and vote were lost to disk damage. The replica could vote twice in one
    /// term, so it may rejoin its Raft group only with a new replica id.
    pub const LOST: Self = Self { term: Term::new(u64::MAX), vote: None, flushed: RaftIndex::new(u64::MAX) };

    /// Returns whether the replica's hard state was lost.
    pub fn is_lost(&self) -> bool {
        *self == Self::LOST
    }
}

/// Damage found in a hard-state file. The replicas that use the file may have lost their votes. To avoid voting twice
/// in one term, they need new replica ids before they vote again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HardStateDamage {
    /// Byte position of the first unreadable sector.
    pub position: u64,
    /// Description of the damage.
    pub detail: String,
}

/// A hard-state file: the hard states of many replicas.
///
/// One thread at a time uses the file. Flushes are jobs for other threads.
#[derive(Debug)]
pub struct HardStateFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file_number: u32,
    /// The open file; `None` if it is missing, which counts as damage.
    file: Option<Arc<dyn DiskFile>>,
    /// Capacity of the file in sectors, excluding the header block.
    sectors_max: u64,
    /// Number of sectors at the start of the hard-state file that must not be rewritten, because they are flushed or
    /// being flushed.
    closed: u64,
    /// Hard states written since the last flush began, grouped by file sector. These sectors may still be rewritten to
    /// add more hard states.
    open: Vec<Vec<(ReplicaId, HardState)>>,
    /// The bytes that were written for the sectors of `open`, so that an append encodes only those that it changes.
    open_bytes: Vec<[u8; SECTOR_BYTES]>,
    /// Location of each replica's newest unflushed hard state: the sector, and the position within that sector. Both
    /// are indexes into the field `open`, which holds the unflushed sectors.
    open_at: HashMap<ReplicaId, (usize, usize)>,
    /// Number of sectors of the hard-state file that are known to be flushed. Each new sector records this number.
    durable: u64,
    flush_in_flight: bool,
    /// Total number of sectors of the hard-state file that will be durable once the running flush completes.
    in_flight_to: u64,
    /// Hard states that were appended while a background job is replacing the full hard-state file with a new one. They
    /// are written to the new file once that file is ready. `None` if no replacement is running.
    late: Option<BTreeMap<ReplicaId, HardState>>,
    /// Newest hard state of every replica. When a full hard-state file is replaced, the new file begins with these
    /// states.
    states: HashMap<ReplicaId, HardState>,
    /// Deleted replicas whose removal is not recorded in the hard-state file yet. The next append records it.
    forgotten: Vec<ReplicaId>,
    /// Whether another program has deleted or replaced the file. It then counts as almost full, and so is replaced.
    has_lost_name: bool,
    /// Message of the first failed write or flush, or description of the damage that was found. Once it is set, the
    /// file accepts no writes.
    poison: Option<String>,
}

/// A flush of a hard-state file, to run on a thread pool. If the file is almost full, the job replaces the file with a
/// new one. Such a job flushes the disk several times.
#[derive(Debug)]
pub struct HardStateFlushJob {
    path: PathBuf,
    what: FlushWhat,
}

#[derive(Debug)]
enum FlushWhat {
    Sync { file: Arc<dyn DiskFile> },
    Replace { disk: Arc<dyn Disk>, file_number: u32, states: HashMap<ReplicaId, HardState> },
}

impl HardStateFlushJob {
    /// Flushes the hard-state file, or replaces it if it is almost full.
    pub fn run(&self) -> HardStateFlushDone {
        let flushed = match &self.what {
            FlushWhat::Sync { file } => file.sync_data().map(|()| None).map_err(StorageError::io("flush", &self.path)),
            FlushWhat::Replace { disk, file_number, states } => replace_file(disk, &self.path, *file_number, states)
                .map(Some)
                .map_err(StorageError::io("replace", &self.path)),
        };
        HardStateFlushDone { flushed }
    }
}

/// Result of a [`HardStateFlushJob`], for [`HardStateFile::flush_done`].
#[derive(Debug)]
pub struct HardStateFlushDone {
    /// Outcome of the flush. Holds the new hard-state file if the job replaced a nearly full one.
    flushed: Result<Option<NewFile>, StorageError>,
}

/// A newly written hard-state file, with its capacity and used size in sectors.
#[derive(Debug)]
struct NewFile {
    file: Arc<dyn DiskFile>,
    sectors_max: u64,
    used: u64,
}

/// Result of [`HardStateFile::open`]: the file, the last state of each replica, and the damage that was found, if any.
pub type OpenedHardState = (HardStateFile, HashMap<ReplicaId, HardState>, Option<HardStateDamage>);

impl HardStateFile {
    /// Returns the file name of the hard-state file `file_number`, such as `hard-state-00001`.
    pub fn file_name(file_number: u32) -> String {
        format!("hard-state-{file_number:05}")
    }

    /// Creates a hard-state file of a new data directory. The file is durable on return.
    pub fn create(disk: &Arc<dyn Disk>, dir: &Path, file_number: u32) -> Result<(), StorageError> {
        let path = dir.join(Self::file_name(file_number));
        replace_file(disk, &path, file_number, &HashMap::new()).map(|_| ()).map_err(StorageError::io("create", &path))
    }

    /// Replaces an unusable hard-state file by a new one with these states. The new file is durable on return. A crash
    /// leaves either the old file or the new one.
    pub fn replace(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        file_number: u32,
        states: &HashMap<ReplicaId, HardState>,
    ) -> Result<(), StorageError> {
        let path = dir.join(Self::file_name(file_number));
        replace_file(disk, &path, file_number, states).map(|_| ()).map_err(StorageError::io("replace", &path))
    }

    /// Opens a hard-state file and makes its content durable.
    ///
    /// Fails with [`OpenError::Io`] if the file cannot be read, and with [`OpenError::NewerFormat`] if a newer release
    /// wrote it. A missing or damaged file is not an error: the result describes the damage. Such a file is left
    /// unchanged and accepts no appends.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, file_number: u32) -> Result<OpenedHardState, OpenError> {
        let path = dir.join(Self::file_name(file_number));
        let file = match disk.open(&path, OpenMode::ReadWrite) {
            Ok(file) => Some(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(OpenError::io("open", &path)(error)),
        };
        let mut bytes = Vec::new();
        if let Some(file) = &file {
            let len = file.len().map_err(OpenError::io("open", &path))?;
            bytes.resize(len.min(FILE_BYTES_MAX) as usize, 0);
            file.read_exact_at(&mut bytes, 0).map_err(OpenError::io("read", &path))?;
        }
        let found = match &file {
            Some(_) => read_sectors(file_number, &bytes),
            None => Err(FrameError::Invalid("the file is missing")),
        };
        let found = match found {
            Ok(found) => found,
            Err(FrameError::Newer { found }) => {
                return Err(OpenError::NewerFormat { path, found, known: HARD_STATE_FORMAT_VERSION });
            }
            Err(FrameError::Invalid(detail)) => {
                Found { rot: Some(HardStateDamage { position: 0, detail: detail.to_owned() }), ..Found::default() }
            }
        };
        let mut opened = Self {
            disk,
            path,
            file_number,
            file,
            sectors_max: found.sectors_max,
            closed: found.written.next_multiple_of(BLOCK_SECTORS),
            open: Vec::new(),
            open_bytes: Vec::new(),
            open_at: HashMap::new(),
            durable: found.durable,
            flush_in_flight: false,
            in_flight_to: 0,
            late: None,
            states: found.states.clone(),
            forgotten: Vec::new(),
            has_lost_name: false,
            poison: found.rot.as_ref().map(|rot| format!("unreadable at byte {}: {}", rot.position, rot.detail)),
        };
        if found.rot.is_none() {
            // An earlier process may have renamed this file over a full one and failed to flush the directory. From
            // here on states are reported as durable, so the name must be durable, too.
            opened.disk.sync_dir(dir).map_err(OpenError::io("flush", dir))?;
            opened.write_again(&bytes).map_err(OpenError::io("rewrite", &opened.path))?;
        }
        Ok((opened, found.states, found.rot))
    }

    /// Returns the replicas that have an entry in any readable sector of a hard-state file, even if other parts are
    /// damaged. Returns no replicas if the file does not exist. The order is arbitrary.
    pub(crate) fn mentioned(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        file_number: u32,
    ) -> Result<Vec<ReplicaId>, StorageError> {
        let path = dir.join(Self::file_name(file_number));
        let file = match disk.open(&path, OpenMode::Read) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(StorageError::io("open", &path)(error)),
        };
        let len = file.len().map_err(StorageError::io("read", &path))?;
        let mut bytes = vec![0; len.min(FILE_BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, 0).map_err(StorageError::io("read", &path))?;
        let (sectors, _) = bytes.get(BLOCK_BYTES..).unwrap_or_default().as_chunks::<SECTOR_BYTES>();
        let entries = (0..).zip(sectors).filter_map(|(number, sector)| decode_sector(number, sector));
        Ok(entries.flat_map(|(_, entries)| entries).map(|(replica, _)| replica).collect())
    }

    /// Rewrites and flushes every sector of the hard-state file that is not known to be durable. After a failed flush,
    /// such sectors may exist only in the page cache, and the kernel does not retry writing them.
    ///
    /// `bytes` is the file's content. Zeroed sectors are rewritten as valid sectors without entries.
    fn write_again(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        for number in self.durable..self.closed {
            let at = sector_position(number);
            let sector = &bytes[at as usize..at as usize + SECTOR_BYTES];
            if sector == &ZEROS[..SECTOR_BYTES] {
                file.write_at(&encode_sector(number, self.durable, &[]), at)?;
            } else {
                file.write_at(sector, at)?;
            }
        }
        if self.durable < self.closed {
            file.sync_data()?;
        }
        self.durable = self.closed;
        Ok(())
    }

    /// Writes hard states without flushing. Each one supersedes the replica's previous state. After any failure the
    /// file accepts no more writes.
    ///
    /// If the file is full, the states are kept in memory until the next flush, which creates a new file. States that
    /// arrive while the new file is being created are written to it afterwards.
    pub fn append(&mut self, states: &[(ReplicaId, HardState)]) -> Result<(), StorageError> {
        let file = self.writable()?;
        let mut changed = Vec::with_capacity(states.len());
        let forgotten = std::mem::take(&mut self.forgotten);
        let forgotten = forgotten.into_iter().map(|replica| (replica, FORGOTTEN));
        for (replica, state) in forgotten.chain(states.iter().copied()) {
            if state != FORGOTTEN {
                self.states.insert(replica, state);
            }
            if let Some(late) = &mut self.late {
                late.insert(replica, state);
            }
            let &mut (sector, place) = self.open_at.entry(replica).or_insert_with(|| {
                if self.open.last().is_none_or(|entries| entries.len() == SECTOR_ENTRIES) {
                    self.open.push(Vec::with_capacity(SECTOR_ENTRIES));
                }
                let sector = self.open.len() - 1;
                self.open[sector].push((replica, state));
                (sector, self.open[sector].len() - 1)
            });
            self.open[sector][place].1 = state;
            changed.push(sector);
        }
        // A new file is being created, or is needed. It gets these entries when it is ready.
        if self.late.is_some() || self.closed + self.open.len() as u64 > self.sectors_max {
            return Ok(());
        }
        changed.sort_unstable();
        changed.dedup();
        self.open_bytes.resize(self.open.len(), [0; SECTOR_BYTES]);
        for &at in &changed {
            self.open_bytes[at] = encode_sector(self.closed + at as u64, self.durable, &self.open[at]);
        }
        let written = changed.chunk_by(|left, right| right - left <= GAP_SECTORS_MAX).try_for_each(|near| {
            let (first, last) = (near[0], near[near.len() - 1]);
            file.write_at(self.open_bytes[first..=last].as_flattened(), sector_position(self.closed + first as u64))
        });
        written.map_err(StorageError::io("write", &self.path)).map_err(|error| self.poisoned_by(error))
    }

    /// Returns the newest hard state of a replica.
    pub fn state(&self, replica: ReplicaId) -> Option<HardState> {
        self.states.get(&replica).copied()
    }

    /// Returns the newest hard state of every replica.
    pub fn states(&self) -> impl Iterator<Item = (ReplicaId, HardState)> {
        self.states.iter().map(|(replica, state)| (*replica, *state))
    }

    /// Removes the hard state of a deleted replica, whose id is never used again. The removal is written with the next
    /// append. If the broker crashes before that append, the hard state reappears, which does no harm.
    pub fn forget(&mut self, replica: ReplicaId) {
        if self.states.remove(&replica).is_some() {
            self.forgotten.push(replica);
        }
    }

    /// Returns whether the file is almost full. If so, the caller should flush soon, which replaces the file with a new
    /// one.
    pub fn is_almost_full(&self) -> bool {
        self.has_lost_name || self.closed + self.open.len() as u64 > self.sectors_max - self.sectors_max / SPARE_PART
    }

    /// Returns the open file, so that another thread can ask for [`DiskFile::has_lost_name`].
    pub fn open_file(&self) -> Option<Arc<dyn DiskFile>> {
        self.writable().ok()
    }

    /// Makes the next flush write a new file if this one has lost its name. Returns its path if that is news.
    pub fn replace_if_nameless(&mut self) -> Option<PathBuf> {
        // A replacement that is under way takes the name away too.
        if self.has_lost_name || self.late.is_some() {
            return None;
        }
        self.has_lost_name = self.open_file()?.has_lost_name();
        self.has_lost_name.then(|| self.path.clone())
    }

    /// Returns a job that flushes all hard states appended so far. Returns `None` if they are already durable or a
    /// flush is in progress.
    pub fn flush_job(&mut self) -> Option<HardStateFlushJob> {
        let is_almost_full = self.is_almost_full();
        if (self.open.is_empty() && !is_almost_full) || self.flush_in_flight {
            return None;
        }
        let file = self.writable().ok()?;
        if is_almost_full {
            self.flush_in_flight = true;
            self.late = Some(BTreeMap::new());
            let (disk, file_number, states) = (Arc::clone(&self.disk), self.file_number, self.states.clone());
            let what = FlushWhat::Replace { disk, file_number, states };
            return Some(HardStateFlushJob { path: self.path.clone(), what });
        }
        let end = self.closed + self.open.len() as u64;
        let closed = end.next_multiple_of(BLOCK_SECTORS);
        let padding: Vec<u8> = (end..closed).flat_map(|number| encode_sector(number, self.durable, &[])).collect();
        if !padding.is_empty()
            && let Err(error) = file.write_at(&padding, sector_position(end))
        {
            self.poisoned_by(StorageError::io("write", &self.path)(error));
            return None;
        }
        self.closed = closed;
        self.forget_open_sectors();
        self.flush_in_flight = true;
        self.in_flight_to = closed;
        Some(HardStateFlushJob { path: self.path.clone(), what: FlushWhat::Sync { file } })
    }

    /// Handles the result of a flush. After a failed flush the file accepts no more writes.
    pub fn flush_done(&mut self, done: HardStateFlushDone) -> Result<(), StorageError> {
        assert!(self.flush_in_flight, "a flush of {} completed but was never started", self.path.display());
        self.flush_in_flight = false;
        let late = self.late.take();
        let Some(NewFile { file, sectors_max, used }) = done.flushed.map_err(|error| self.poisoned_by(error))? else {
            self.durable = self.durable.max(self.in_flight_to);
            return self.writable().map(|_| ());
        };
        self.writable()?;
        self.file = Some(file);
        self.has_lost_name = false;
        self.sectors_max = sectors_max;
        self.closed = used;
        self.durable = used;
        self.forget_open_sectors();
        let late: Vec<_> = late.unwrap_or_default().into_iter().collect();
        self.append(&late)
    }

    /// Flushes the file on the calling thread. No other flush may be in progress.
    pub fn flush(&mut self) -> Result<(), StorageError> {
        let job = self.flush_job();
        self.writable()?;
        match job {
            Some(job) => self.flush_done(job.run()),
            None => Ok(()),
        }
    }

    fn forget_open_sectors(&mut self) {
        self.open.clear();
        self.open_bytes.clear();
        self.open_at.clear();
    }

    fn writable(&self) -> Result<Arc<dyn DiskFile>, StorageError> {
        match (&self.poison, &self.file) {
            (None, Some(file)) => Ok(Arc::clone(file)),
            (reason, _) => Err(StorageError::Poisoned {
                path: self.path.clone(),
                reason: reason.clone().unwrap_or_else(|| "the file is missing".to_owned()),
            }),
        }
    }

    fn poisoned_by(&mut self, error: StorageError) -> StorageError {
        if self.poison.is_none() {
            tracing::error!(path = %self.path.display(), %error, "the hard-state file accepts no more writes");
            self.poison = Some(error.to_string());
        }
        error
    }
}

/// Returns the byte position of a sector in the file.
fn sector_position(number: u64) -> u64 {
    BLOCK_BYTES as u64 + number * SECTOR_BYTES as u64
}

fn encode_sector(number: u64, durable: u64, entries: &[(ReplicaId, HardState)]) -> [u8; SECTOR_BYTES] {
    let mut sector = [0; SECTOR_BYTES];
    {
        let mut out = &mut sector[..];
        out.put_slice(&SECTOR_MAGIC);
        out.put_u16_le(entries.len() as u16);
        out.put_u16_le(0);
        out.put_u64_le(number);
        out.put_u64_le(durable);
        out.put_u64_le(0);
        for (replica, state) in entries {
            out.put_u64_le(replica.get());
            out.put_u64_le(state.term.get());
            out.put_u64_le(state.vote.map_or(0, ReplicaId::get));
            out.put_u64_le(state.flushed.get());
        }
    }
    let crc = sector_checksum(&sector);
    sector[CRC_AT..SECTOR_HEAD_BYTES].copy_from_slice(&crc.to_le_bytes());
    sector
}

fn sector_checksum(sector: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&sector[..CRC_AT]);
    hasher.update(&sector[SECTOR_HEAD_BYTES..]);
    hasher.finalize()
}

/// Decodes `sector`, the bytes of the hard-state file's sector with the index `number`. Returns how many sectors were
/// already flushed when this one was written, and this sector's entries. Returns `None` if the sector is not valid.
fn decode_sector(number: u64, sector: &[u8]) -> Option<(u64, Vec<(ReplicaId, HardState)>)> {
    let crc = u32::from_le_bytes(*sector[CRC_AT..].first_chunk()?);
    if crc != sector_checksum(sector) {
        return None;
    }
    let mut fields = Fields(sector);
    let is_ours = fields.take(SECTOR_MAGIC.len()).ok()? == SECTOR_MAGIC;
    let counts = fields.u32().ok()?;
    let entries = counts as usize & 0xffff;
    if !is_ours || fields.u64().ok()? != number || entries > SECTOR_ENTRIES {
        return None;
    }
    let durable = fields.u64().ok()?;
    fields.u64().ok()?;
    let mut decoded = Vec::with_capacity(entries);
    for _ in 0..entries {
        let replica = ReplicaId::new(fields.u64().ok()?);
        let term = Term::new(fields.u64().ok()?);
        let vote = fields.u64().ok()?;
        let flushed = RaftIndex::new(fields.u64().ok()?);
        let vote = (vote != 0).then_some(ReplicaId::new(vote));
        decoded.push((replica, HardState { term, vote, flushed }));
    }
    Some((durable, decoded))
}

/// Content of a hard-state file, and the damage that was found in it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) states: HashMap<ReplicaId, HardState>,
    pub(crate) sectors_max: u64,
    /// Index of the sector after the last written sector of the hard-state file.
    pub(crate) written: u64,
    /// Number of sectors of the hard-state file that were known to be flushed when the file's newest sector was
    /// written.
    pub(crate) durable: u64,
    pub(crate) rot: Option<HardStateDamage>,
}

/// Reads a whole hard-state file. Fails if the file's header is wrong.
pub(crate) fn read_sectors(file_number: u32, bytes: &[u8]) -> Result<Found, FrameError> {
    let header = bytes.get(..BLOCK_BYTES).ok_or(FrameError::Invalid("the file is shorter than its header"))?;
    let header_bytes = small_file::framed_bytes(header)?;
    let mut fields = Fields(small_file::unframe(FILE_MAGIC, HARD_STATE_FORMAT_VERSION, &header[..header_bytes])?);
    let (stored_number, sectors_max, begun_with) = (fields.u32()?, fields.u64()?, fields.u64()?);
    fields.end()?;
    if stored_number != file_number {
        return Err(FrameError::Invalid("its header has the number of another hard-state file"));
    }
    let (sectors, rest) = bytes[BLOCK_BYTES..].as_chunks::<SECTOR_BYTES>();
    if sectors.len() as u64 != sectors_max || !rest.is_empty() || begun_with > sectors_max {
        return Err(FrameError::Invalid("the file's length is wrong"));
    }
    let mut found = Found { sectors_max, durable: begun_with, ..Found::default() };
    let mut first_zeros = None;
    for (number, sector) in (0..).zip(sectors) {
        if sector == &ZEROS[..SECTOR_BYTES] {
            first_zeros.get_or_insert(number);
            continue;
        }
        found.written = number + 1;
        match decode_sector(number, sector) {
            Some((durable, entries)) => {
                found.durable = found.durable.max(durable);
                for (replica, state) in entries {
                    if state == FORGOTTEN {
                        found.states.remove(&replica);
                    } else {
                        found.states.insert(replica, state);
                    }
                }
            }
            None if found.rot.is_none() => {
                let detail = "a sector is neither zeros nor valid".to_owned();
                found.rot = Some(HardStateDamage { position: sector_position(number), detail });
            }
            None => {}
        }
    }
    if let Some(number) = first_zeros
        && number < found.durable
        && found.rot.is_none()
    {
        let detail = "a flushed sector contains only zeros".to_owned();
        found.rot = Some(HardStateDamage { position: sector_position(number), detail });
    }
    found.durable = found.durable.min(sectors_max);
    Ok(found)
}

/// Replaces the hard-state file at `path` with a new, flushed file. The new file contains `states`, the Raft hard state
/// of each replica.
fn replace_file(
    disk: &Arc<dyn Disk>,
    path: &Path,
    file_number: u32,
    states: &HashMap<ReplicaId, HardState>,
) -> io::Result<NewFile> {
    let mut entries: Vec<_> = states.iter().map(|(replica, state)| (*replica, *state)).collect();
    // Sort the entries, so that the same states give the same bytes.
    entries.sort_unstable_by_key(|(replica, _)| *replica);
    let used = (entries.len().div_ceil(SECTOR_ENTRIES) as u64).next_multiple_of(BLOCK_SECTORS);
    let sectors_limit = FILE_BYTES_MAX / SECTOR_BYTES as u64 - BLOCK_SECTORS;
    let sectors_max =
        (used * FILE_GROWTH).max(FILE_BYTES_MIN / SECTOR_BYTES as u64 - BLOCK_SECTORS).min(sectors_limit).max(used);
    let mut body = BytesMut::with_capacity(20);
    body.put_u32_le(file_number);
    body.put_u64_le(sectors_max);
    body.put_u64_le(used);
    let header = small_file::frame(FILE_MAGIC, HARD_STATE_FORMAT_VERSION, &body);
    if sector_position(sectors_max) > FILE_BYTES_MAX {
        let problem = format!("{} replicas do not fit into a hard-state file ({FILE_BYTES_MAX} bytes)", states.len());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
    }
    let mut bytes = vec![0; sector_position(sectors_max) as usize];
    bytes[..header.len()].copy_from_slice(&header);
    let mut chunks = entries.chunks(SECTOR_ENTRIES);
    for number in 0..used {
        let sector = encode_sector(number, 0, chunks.next().unwrap_or_default());
        let at = sector_position(number) as usize;
        bytes[at..at + SECTOR_BYTES].copy_from_slice(&sector);
    }
    let file = small_file::replace_file(disk, path, &bytes)?;
    Ok(NewFile { file, sectors_max, used })
}
