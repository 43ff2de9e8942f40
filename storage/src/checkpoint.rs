//! A replica's manifest (its identity) and its checkpoints (the state after all entries up to an index).
//!
//! A checkpoint is an immutable file `<applied index>.state`, written only after the log is flushed up to that index.
//! Log files are deleted only below the newest durable checkpoint. The first checkpoint is `1.state`, with index 1 and
//! term 1. No log entry exists for index 1, so every log begins at index 2.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_protocol::control::ControlFormat;
use flowstone_protocol::{LeaderEpoch, Offset, PartitionId, RaftIndex, ReplicaId, Term, TopicId, TopicPartition};

use crate::arrival::Arrival;
use crate::catalog::Catalog;
use crate::disk::Disk;
use crate::disk::small_file::{self, Fields, FrameError};
use crate::erasure::Erasures;
use crate::error::{OpenError, ReadError, StorageError};
use crate::journal::segment::JournaledSegments;
use crate::testing::injected_bugs::{Bug, is_injected};

/// Name of the manifest, the file that stores a replica's identity.
pub(crate) const MANIFEST_NAME: &str = "replica";
const MANIFEST_MAGIC: [u8; 8] = *b"FLOWREPL";
/// Newest format version of a replica's directory: its manifest, segments and index files.
///
/// Version 2 is written for logs whose control batches take no offset ([`ControlFormat::WithoutOffset`]). All other
/// logs have version 1.
pub const LOG_FORMAT_VERSION: u32 = 2;

const CHECKPOINT_MAGIC: [u8; 8] = *b"FLOWSTAT";
/// Newest format version of a checkpoint file. Version 2 adds the catalog, version 3 the erased keys, version 4
/// their findings, and version 5 the arrivals. A log writes the lowest version that has its state.
pub const CHECKPOINT_FORMAT_VERSION: u32 = 5;
/// Version of a checkpoint with arrivals. They follow the epochs, and then comes the version that the rest has.
const WITH_ARRIVALS: u32 = 5;
/// Suffix of a checkpoint's file name.
pub(crate) const CHECKPOINT_SUFFIX: &str = ".state";

/// Raft index at which a new Raft group starts. No log stores an entry for this index.
pub const CREATION_INDEX: RaftIndex = RaftIndex::new(1);
/// Raft term in which a new Raft group starts.
pub const CREATION_TERM: Term = Term::new(1);

/// Identity of a replica, written to its directory once when the replica is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaIdentity {
    /// Raft id of the replica.
    pub replica: ReplicaId,
    /// Partition of the replica.
    pub topic_partition: TopicPartition,
    /// Feature level of the cluster when the replica was created.
    pub feature_level: u32,
    /// Whether internal control batches, such as Raft no-ops, take an offset. The same on every replica of the
    /// partition.
    pub control_format: ControlFormat,
}

impl ReplicaIdentity {
    /// Returns the format version of the file that stores this replica identity. It is 2 if the replica's internal
    /// control batches take no offset, otherwise 1. Both versions have the same fields.
    pub(crate) fn file_version(&self) -> u32 {
        match self.control_format {
            ControlFormat::WithOffset => 1,
            ControlFormat::WithoutOffset => 2,
        }
    }

    pub(crate) fn put(&self, body: &mut BytesMut) {
        body.put_u64_le(self.replica.get());
        body.put_u128_le(self.topic_partition.topic.get());
        body.put_i32_le(self.topic_partition.partition.get());
        body.put_u32_le(self.feature_level);
    }

    /// Decodes a replica's identity from the fields of a file whose format version is `version`. See
    /// [`Self::file_version`].
    pub(crate) fn take(fields: &mut Fields<'_>, version: u32) -> Result<Self, FrameError> {
        Ok(Self {
            replica: ReplicaId::new(fields.u64()?),
            topic_partition: TopicPartition {
                topic: TopicId::new(fields.u128()?),
                partition: PartitionId::new(fields.i32()?),
            },
            feature_level: fields.u32()?,
            control_format: if version < 2 { ControlFormat::WithOffset } else { ControlFormat::WithoutOffset },
        })
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut body = BytesMut::with_capacity(32);
        self.put(&mut body);
        small_file::frame(MANIFEST_MAGIC, self.file_version(), &body)
    }

    fn decode(file: &[u8]) -> Result<Self, FrameError> {
        let (version, body) = small_file::unframe_version(MANIFEST_MAGIC, LOG_FORMAT_VERSION, file)?;
        let mut fields = Fields(body);
        let identity = Self::take(&mut fields, version)?;
        fields.end()?;
        Ok(identity)
    }

    pub(crate) fn write(&self, disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), StorageError> {
        let path = dir.join(MANIFEST_NAME);
        let written = small_file::replace_file(disk, &path, &self.encode());
        written.map(|_| ()).map_err(StorageError::io("write", &path))
    }

    /// Reads the identity of the replica in `dir`.
    pub fn read(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self, OpenError> {
        let path = dir.join(MANIFEST_NAME);
        let file = small_file::read_file(disk, &path).map_err(OpenError::io("open", &path))?;
        Self::decode(&file).map_err(|error| match error {
            FrameError::Newer { found } => {
                OpenError::NewerFormat { path: path.clone(), found, known: LOG_FORMAT_VERSION }
            }
            FrameError::Invalid(detail) => OpenError::Quarantine {
                path: dir.to_owned(),
                offset: Offset::ZERO,
                detail: format!("its manifest is damaged ({detail})"),
                remedy: format!(
                    "restore {} from a copy, or remove the directory to discard the replica",
                    path.display()
                ),
            },
        })
    }
}

/// Start of a leader epoch in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochStart {
    /// Leader epoch that starts at this position in the log.
    pub epoch: LeaderEpoch,
    /// Raft index of the epoch's first entry.
    pub index: RaftIndex,
    /// Offset of the leader epoch's first entry. Several epochs may begin at the same offset, because an internal
    /// control batch, such as a Raft no-op, may occupy no offset.
    pub offset: Offset,
}

/// State of a replica after applying all Raft entries up to a certain index. A restart replays only later entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// Index of the last entry that the checkpoint covers.
    pub applied: RaftIndex,
    /// Term of the last Raft entry that the checkpoint covers.
    pub term: Term,
    /// Log start offset: the first offset of the partition that can be read.
    pub log_start: Offset,
    /// Offset that follows the last Raft entry that the checkpoint covers.
    pub end_offset_at_applied: Offset,
    /// Members of the Raft group, serialized by the replication crate.
    pub membership: Bytes,
    /// Serialized state of the replica's state machine.
    pub machine: Bytes,
    /// The position in the log at which each leader epoch begins, oldest first. The list ends with the epoch of the
    /// last Raft entry that the checkpoint covers. It is empty only in the first checkpoint of a Raft group.
    pub epochs: Vec<EpochStart>,
    /// The partition's objects in the archive. If there are any, the first one contains `log_start`.
    pub catalog: Catalog,
    /// The partition's erased keys.
    pub erasures: Erasures,
    /// When the records arrived whose timestamps were already old. Unlike the rest, it may differ between replicas.
    pub arrivals: Vec<Arrival>,
}

impl Checkpoint {
    /// Returns the initial checkpoint of a new Raft group. `membership` holds the group's encoded members.
    pub fn creation(membership: Bytes) -> Self {
        Self {
            applied: CREATION_INDEX,
            term: CREATION_TERM,
            log_start: Offset::ZERO,
            end_offset_at_applied: Offset::ZERO,
            membership,
            machine: Bytes::new(),
            epochs: Vec::new(),
            catalog: Catalog::default(),
            erasures: Erasures::default(),
            arrivals: Vec::new(),
        }
    }

    /// Returns the offset below which a replica with this checkpoint needs no segments.
    pub fn offloadable_to(&self) -> Offset {
        self.catalog.end().filter(|_| self.catalog.is_needed()).unwrap_or(self.log_start)
    }

    /// Returns the name of the file for a checkpoint with this `applied` index.
    pub fn file_name(applied: RaftIndex) -> String {
        format!("{:020}{CHECKPOINT_SUFFIX}", applied.get())
    }

    /// Returns the `applied` index from a checkpoint's file name; `None` for any other name.
    pub fn index_of_name(name: &str) -> Option<RaftIndex> {
        let digits = name.strip_suffix(CHECKPOINT_SUFFIX)?;
        (digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit()))
            .then(|| digits.parse().ok().map(RaftIndex::new))
            .flatten()
    }

    /// Returns the content of the checkpoint's file.
    pub fn encode(&self) -> Bytes {
        let mut body =
            BytesMut::with_capacity(44 + self.membership.len() + self.machine.len() + self.epochs.len() * 20);
        body.put_u64_le(self.applied.get());
        body.put_u64_le(self.term.get());
        body.put_i64_le(self.log_start.get());
        body.put_i64_le(self.end_offset_at_applied.get());
        small_file::put_sized(&mut body, &self.membership);
        small_file::put_sized(&mut body, &self.machine);
        body.put_u32_le(u32::try_from(self.epochs.len()).expect("the number of epochs fits an i32"));
        for start in &self.epochs {
            body.put_i32_le(start.epoch.get());
            body.put_u64_le(start.index.get());
            body.put_i64_le(start.offset.get());
        }
        let has_findings = self.erasures.has_findings();
        let version = match self.erasures.is_empty() {
            true => 1 + u32::from(self.catalog.is_in_use()),
            false => 3 + u32::from(has_findings),
        };
        if !self.arrivals.is_empty() {
            Arrival::put_all(&self.arrivals, &mut body);
            body.put_u32_le(version);
        }
        if !self.erasures.is_empty() {
            self.erasures.put(&mut body, has_findings);
        }
        if self.catalog.is_in_use() {
            self.catalog.put(&mut body);
        }
        small_file::frame(CHECKPOINT_MAGIC, if self.arrivals.is_empty() { version } else { WITH_ARRIVALS }, &body)
    }

    fn parse(file: &Bytes) -> Result<Self, FrameError> {
        let (version, body) = small_file::unframe_version(CHECKPOINT_MAGIC, CHECKPOINT_FORMAT_VERSION, file)?;
        let mut fields = Fields(body);
        let applied = RaftIndex::new(fields.u64()?);
        let term = Term::new(fields.u64()?);
        let log_start = Offset::new(fields.i64()?);
        let end_offset_at_applied = Offset::new(fields.i64()?);
        // Copied, because slices would keep the whole file in memory.
        let membership = Bytes::copy_from_slice(fields.sized()?);
        let machine = Bytes::copy_from_slice(fields.sized()?);
        let count = fields.u32()? as usize;
        // Check the count against the remaining bytes (20 for each epoch) before memory is reserved.
        if fields.0.len() < count * 20 {
            return Err(FrameError::Invalid("wrong number of epochs"));
        }
        let mut epochs = Vec::with_capacity(count);
        for _ in 0..count {
            epochs.push(EpochStart {
                epoch: LeaderEpoch::new(fields.i32()?),
                index: RaftIndex::new(fields.u64()?),
                offset: Offset::new(fields.i64()?),
            });
        }
        let (arrivals, version) = match version {
            WITH_ARRIVALS => (Arrival::take_all(&mut fields)?, fields.u32()?),
            _ => (Vec::new(), version),
        };
        if !(1..WITH_ARRIVALS).contains(&version) {
            return Err(FrameError::Invalid("wrong version after the arrivals"));
        }
        let erasures = if version < 3 { Erasures::default() } else { Erasures::take(&mut fields, version > 3)? };
        let has_catalog = version == 2 || (version > 2 && !fields.0.is_empty());
        let catalog = if has_catalog { Catalog::take(&mut fields)? } else { Catalog::default() };
        fields.end()?;
        let checkpoint = Self {
            applied,
            term,
            log_start,
            end_offset_at_applied,
            membership,
            machine,
            epochs,
            catalog,
            erasures,
            arrivals,
        };
        checkpoint.check()?;
        Ok(checkpoint)
    }

    /// Checks the invariants of a checkpoint, such as the order of its epochs.
    pub(crate) fn check(&self) -> Result<(), FrameError> {
        if self.applied < CREATION_INDEX || self.term.get() > i32::MAX as u64 {
            return Err(FrameError::Invalid("index or term out of range"));
        }
        if self.log_start < Offset::ZERO || self.log_start > self.end_offset_at_applied {
            return Err(FrameError::Invalid("log start out of range"));
        }
        if self.catalog.objects().first().is_some_and(|first| !first.offsets().contains(&self.log_start))
            || self.catalog.end() > Some(self.end_offset_at_applied)
        {
            return Err(FrameError::Invalid("the catalog does not fit the log's offsets"));
        }
        let ascends = |pair: &[EpochStart]| {
            pair[0].epoch < pair[1].epoch && pair[0].index < pair[1].index && pair[0].offset <= pair[1].offset
        };
        if !self.epochs.windows(2).all(ascends) {
            return Err(FrameError::Invalid("epochs do not ascend"));
        }
        match self.epochs.last() {
            None if self.applied == CREATION_INDEX => Ok(()),
            Some(last)
                if last.epoch.term() == Some(self.term)
                    && last.index <= self.applied
                    && last.offset <= self.end_offset_at_applied =>
            {
                Ok(())
            }
            _ => Err(FrameError::Invalid("the last epoch is not that of the last entry")),
        }
    }

    /// Decodes a checkpoint file. The error describes what is wrong with the file.
    pub fn decode(file: &Bytes) -> Result<Self, String> {
        Self::parse(file).map_err(|error| match error {
            FrameError::Invalid(detail) => detail.to_owned(),
            FrameError::Newer { found } => format!("format version {found} is newer than {CHECKPOINT_FORMAT_VERSION}"),
        })
    }
}

/// The state of a state machine at one moment, which may still have to be encoded.
pub struct MachineState(Box<dyn FnOnce() -> Bytes + Send>);

impl MachineState {
    /// Leaves the encoding to the thread that writes the checkpoint. `encode` owns a copy of the state.
    pub fn encoded_later(encode: impl FnOnce() -> Bytes + Send + 'static) -> Self {
        Self(Box::new(encode))
    }

    /// Returns the bytes for [`Checkpoint::machine`].
    pub fn encode(self) -> Bytes {
        (self.0)()
    }
}

impl From<Bytes> for MachineState {
    fn from(encoded: Bytes) -> Self {
        Self::encoded_later(move || encoded)
    }
}

impl std::fmt::Debug for MachineState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MachineState")
    }
}

/// A job that writes a checkpoint's file. Run it on a thread pool and pass the result to
/// [`Log::checkpoint_done`](crate::log::Log::checkpoint_done).
#[derive(Debug)]
pub struct CheckpointJob {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    /// Flushed first: opening trusts the index below a checkpoint, and would not see a hole there.
    pub(crate) segments: JournaledSegments,
    /// Boxed here and in the result, because each event and step of a replica has room for them, and is copied.
    pub(crate) checkpoint: Box<Checkpoint>,
    /// State that replaces the `machine` of `checkpoint`.
    pub(crate) machine: Option<MachineState>,
    /// Whether the checkpoint to write is newer than the log's newest durable checkpoint. If false, the job does
    /// nothing.
    pub(crate) is_new: bool,
}

/// Result of writing a checkpoint file with a [`CheckpointJob`]. Pass it to
/// [`Log::checkpoint_done`](crate::log::Log::checkpoint_done).
#[derive(Debug)]
pub struct CheckpointDone {
    pub(crate) checkpoint: Box<Checkpoint>,
    pub(crate) written: Result<(), StorageError>,
    /// The checkpoints in the log's directory. The job lists them, because that takes long among many segments.
    pub(crate) stored: Vec<RaftIndex>,
}

impl CheckpointJob {
    /// Makes the job encode `machine`, and store it as the checkpoint's [`Checkpoint::machine`].
    #[must_use]
    pub fn with_machine(self, machine: MachineState) -> Self {
        Self { machine: Some(machine), ..self }
    }

    /// Writes the checkpoint to a new file, flushes it, renames it and flushes the directory.
    pub fn run(mut self) -> CheckpointDone {
        if !self.is_new {
            return CheckpointDone { checkpoint: self.checkpoint, written: Ok(()), stored: Vec::new() };
        }
        if let Some(machine) = self.machine.take() {
            self.checkpoint.machine = machine.encode();
        }
        let path = self.dir.join(Checkpoint::file_name(self.checkpoint.applied));
        let flushed = if is_injected(Bug::CheckpointUnflushed) { Ok(()) } else { self.segments.flush(&self.dir) };
        let written = flushed.and_then(|()| {
            let replaced = small_file::replace_file(&self.disk, &path, &self.checkpoint.encode());
            replaced.map(|_| ()).map_err(StorageError::io("write", &path))
        });
        let stored = list(&*self.disk, &self.dir).unwrap_or_default();
        CheckpointDone { checkpoint: self.checkpoint, written, stored }
    }
}

/// Returns the applied indexes of the checkpoints in `dir`.
pub(crate) fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<RaftIndex>, StorageError> {
    let names = disk.read_dir(dir).map_err(StorageError::io("read", dir))?;
    Ok(names.iter().filter_map(|name| Checkpoint::index_of_name(name)).collect())
}

/// Reads and validates a checkpoint file, and returns its undecoded bytes. Blocks on disk I/O. `path` comes from
/// [`Log::newest_checkpoint_file`](crate::log::Log::newest_checkpoint_file).
///
/// Fails with [`ReadError::Io`] of kind `NotFound` if newer checkpoints have replaced the file. Then get the path from
/// the log again.
pub fn read_file(disk: &Arc<dyn Disk>, path: &Path) -> Result<Bytes, ReadError> {
    let io = |source| ReadError::Io { path: path.to_owned(), source };
    let file = small_file::read_file(disk, path).map_err(io)?;
    match Checkpoint::decode(&file) {
        Ok(_) => Ok(file),
        Err(detail) => Err(io(io::Error::new(io::ErrorKind::InvalidData, format!("it is damaged ({detail})")))),
    }
}

/// Content of a checkpoint file: a valid checkpoint, or a description of the damage.
#[derive(Debug)]
pub(crate) enum Found {
    Valid(Box<Checkpoint>),
    DamagedRange(String),
}

pub(crate) fn read(disk: &Arc<dyn Disk>, dir: &Path, applied: RaftIndex) -> Result<Found, OpenError> {
    let path = dir.join(Checkpoint::file_name(applied));
    let file = match small_file::read_file(disk, &path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::InvalidData => return Ok(Found::DamagedRange(error.to_string())),
        Err(source) => return Err(OpenError::Io { action: "open", path, source }),
    };
    match Checkpoint::parse(&file) {
        Ok(checkpoint) if checkpoint.applied == applied => Ok(Found::Valid(Box::new(checkpoint))),
        Ok(_) => Ok(Found::DamagedRange("its file name does not match its index".to_owned())),
        Err(FrameError::Invalid(detail)) => Ok(Found::DamagedRange(detail.to_owned())),
        Err(FrameError::Newer { found }) => {
            Err(OpenError::NewerFormat { path, found, known: CHECKPOINT_FORMAT_VERSION })
        }
    }
}
