//! Opens a log in three steps: collects facts about the files, decides by the tables in `recovery.rs` which parts to
//! keep, and then changes the files.
//!
//! ```text
//!                      checkpoint   flushed             last complete batch
//!  | segments ......... |------------|-------------------|--- other bytes, zeros ---|
//!  |<- not read ------->|<- read, CRCs checked --------->|<- truncated if not all zeros
//!                                    |<- written again ->|
//! ```
//! The diagram shows what opening does with each part of the log. "Checkpoint" is the last entry that the checkpoint
//! covers, and "flushed" is the last entry that is known to be flushed. Later entries are written again, because they
//! may exist only in the page cache.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use flowstone_protocol::{BatchHeader, Offset, RaftIndex, Timestamp};

use crate::checkpoint::{self, CREATION_INDEX, Checkpoint, EpochStart, Found, ReplicaIdentity};
use crate::compaction::state::LogCompaction;
use crate::compaction::{COMPACTED_NAME, CleanedSegment, Cleaning};
use crate::disk::small_file::TEMPORARY_SUFFIX;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::OpenError;
use crate::journal::key::Key;
use crate::log::epochs::Epochs;
use crate::log::journaled::Journaled;
use crate::log::{Flushes, Log, LogConfig, OpenLog, Tail};
use crate::recovery::sealed_ends::{SealedEnd, SealedEnds};
use crate::recovery::unflushed::UnflushedLog;
use crate::recovery::{
    Answered, CheckpointDecision, CheckpointFact, IndexFacts, SegmentDecision, SegmentFacts, WalkEnd,
    decide_checkpoint, decide_log_start, decide_no_segments, decide_segment, first_needed, keeps_spare, trusted_slots,
};
use crate::repair::damage::index_of_note;
use crate::repair::incoming::{self, PROGRESS_NAME};
use crate::segment::batch_index::{BLOCK_BYTES, BLOCK_SLOTS, Slot, blocks_of, valid_prefix, write_blocks};
use crate::segment::segment_name::SegmentName;
use crate::segment::slots::{SealedFiles, replace_index_file};
use crate::segment::walk::{Step, Walker};
use crate::segment::{Active, IndexFile, Sealed, first_timestamp};
use crate::testing::injected_bugs::{Bug, is_injected};

/// Chunk size in bytes for rewriting possibly unflushed batches when a log is opened.
const REWRITE_BYTES: u64 = 1 << 20;
/// Maximum number of batch headers that opening keeps for the state machine. Checkpoints come more often than that.
const HEADERS_KEPT_MAX: usize = 1 << 16;
/// Maximum time by which a segment's first timestamp may be ahead of the clock when the log is opened. A timestamp that
/// is further ahead is not used to compute the segment's age. The value equals a topic's default limit on future
/// timestamps.
const AHEAD_TOLERATED: Duration = Duration::from_secs(60 * 60);

impl Log {
    /// Opens the log in `dir` and repairs what a crash left:
    /// - Bytes after the last whole batch are truncated.
    /// - Entries above the hard state's flushed index are rewritten and flushed, so that all entries are flushed.
    /// - The commit index and the applied index are set to the checkpoint's index. The leader later reports the real
    ///   commit index.
    ///
    /// `answered` (see [`Answered`]) gives the flushed index, and whether the replica has also acknowledged unflushed
    /// entries. The time `now` does not influence which entries are kept.
    ///
    /// If the log has used a journal, [`Journal::settle`](crate::Journal::settle) must have succeeded for it.
    ///
    /// Fails with [`OpenError::Quarantine`] if a required entry is missing or unreadable. An entry is required if it
    /// was flushed or acknowledged, or if the checkpoint covers it. No file is changed after such a failure.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: LogConfig,
        answered: impl Into<Answered>,
        now: Timestamp,
    ) -> Result<Self, OpenError> {
        Self::open_stored(disk, dir, config, answered.into(), now, false).map(UnflushedLog::flushed)
    }

    /// Does what [`Log::open`] does, but leaves its last flushes to one flush of the whole file system.
    pub fn open_unflushed(
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: LogConfig,
        answered: Answered,
        now: Timestamp,
    ) -> Result<UnflushedLog, OpenError> {
        Self::open_stored(disk, dir, config, answered, now, true)
    }

    fn open_stored(
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: LogConfig,
        Answered { flushed, written }: Answered,
        now: Timestamp,
        caller_flushes: bool,
    ) -> Result<UnflushedLog, OpenError> {
        incoming::swap_in(&disk, dir).map_err(OpenError::of_storage)?;
        let identity = ReplicaIdentity::read(&disk, dir)?;
        let mut found = FoundFiles { caller_flushes, ..FoundFiles::list(&disk, dir)? };
        if found.was_installed {
            found.temporary.push(PROGRESS_NAME.to_owned());
        }
        let durable = flushed.max(found.checkpoints.first().copied().unwrap_or(CREATION_INDEX));
        let checkpoint = found.checkpoint(&disk, dir, durable)?;
        let spare = found.spare_checkpoint(&disk, dir, &checkpoint)?;
        let mut useless = found.checkpoints.clone();
        useless.retain(|applied| *applied != checkpoint.applied && Some(*applied) != spare);
        let answered = Answered { flushed: durable, written };
        let noted_damage = std::mem::take(&mut found.noted_damage);
        let mut log = Self::open_from(disk, dir, config, identity, found, checkpoint, answered, now)?;
        log.recall_damage(&noted_damage);
        log.spare_checkpoint = spare;
        Ok(UnflushedLog { log, useless })
    }

    /// Returns whether the segments in `dir` begin later than its newest checkpoint allows. Returns false if there is no
    /// segment, or if that checkpoint is missing or damaged. Changes no file.
    pub fn begins_late(disk: &Arc<dyn Disk>, dir: &Path) -> Result<bool, OpenError> {
        let names = match disk.read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            names => names.map_err(OpenError::io("read", dir))?,
        };
        let first = names.iter().filter_map(|name| SegmentName::of_log_file(name)).map(|name| name.base_offset).min();
        let newest = names.iter().filter_map(|name| Checkpoint::index_of_name(name)).max();
        let Some((first, newest)) = first.zip(newest) else { return Ok(false) };
        Ok(matches!(checkpoint::read(disk, dir, newest)?, Found::Valid(it) if first > it.offloadable_to()))
    }

    /// Opens the log that [`Log::create`] or [`Log::create_many`] has just created in `dir`. That call has flushed all
    /// its files, so this one flushes nothing.
    pub fn open_created(disk: Arc<dyn Disk>, dir: &Path, config: LogConfig, now: Timestamp) -> Result<Self, OpenError> {
        let identity = ReplicaIdentity::read(&disk, dir)?;
        let found = FoundFiles { caller_flushes: true, ..FoundFiles::list(&disk, dir)? };
        let checkpoint = found.checkpoint(&disk, dir, CREATION_INDEX)?;
        Self::open_from(disk, dir, config, identity, found, checkpoint, CREATION_INDEX.into(), now)
    }

    /// Recovers a log from the files in `found`, starting at `checkpoint`. `answered` describes which entries the
    /// replica has acknowledged; recovery fails if any of them is missing.
    #[allow(clippy::too_many_arguments, reason = "the arguments are independent, and there are only three callers")]
    pub(crate) fn open_from(
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: LogConfig,
        identity: ReplicaIdentity,
        found: FoundFiles,
        checkpoint: Checkpoint,
        answered: Answered,
        now: Timestamp,
    ) -> Result<Self, OpenError> {
        let Answered { flushed: durable, written } = answered;
        let mut cleaned = found.cleaned_segments(&disk, dir, &checkpoint)?;
        let mut walk = LogWalk {
            disk: &disk,
            dir,
            durable,
            written,
            checkpoint: &checkpoint,
            may_offload: checkpoint.catalog.is_needed()
                && found.cleaning.clean_to <= checkpoint.catalog.clean_to().max(checkpoint.log_start),
            has_offloaded: false,
            epochs: Epochs::new(checkpoint.epochs.clone()),
            segments: Vec::with_capacity(found.segments.len()),
            dropped: Vec::new(),
            headers: Vec::new(),
        };
        let (unneeded, needed) =
            found.segments.split_at(first_needed(&found.segments, checkpoint.log_start, checkpoint.applied));
        walk.dropped.extend_from_slice(unneeded);
        let garbage = walk.walk(needed)?;
        let LogWalk { epochs, segments, mut dropped, has_offloaded, headers, .. } = walk;
        if has_offloaded {
            cleaned.clear();
        }
        let oldest = cleaned.first().map(|oldest| oldest.name).or(segments.first().map(|oldest| oldest.name));
        let log_first = oldest.map_or(checkpoint.end_offset_at_applied, |oldest| oldest.base_offset);
        let Some(log_start) = decide_log_start(&checkpoint, log_first) else {
            let from = checkpoint.offloadable_to();
            return Err(quarantine(
                dir,
                from,
                format!("the segments from offset {from} up to {log_first} are missing"),
            ));
        };
        // The caller decides about such a log, because crashes and one damaged checkpoint can leave the same files:
        // 1. Retention deletes segments under a checkpoint that gets damaged.
        // 2. The log is opened from the older checkpoint, and the damaged one is removed.
        // 3. The process is killed before it writes the next checkpoint.
        let is_newest = found.checkpoints.first() == Some(&checkpoint.applied);
        let lacks_first_segments = is_newest && log_start > checkpoint.log_start;
        if lacks_first_segments {
            tracing::error!(
                dir = %dir.display(), from = %checkpoint.log_start, to = %log_start,
                "the first segments of a log are missing, although its checkpoint does not say that they were deleted: \
                 this replica has lost their records; see `flowstone cluster health`"
            );
        }

        // All decisions are made; from here on files change. Flush the directory first: an earlier process may have
        // been killed after it renamed the checkpoint and before it flushed the directory. What the checkpoint replaces
        // must not be removed before the checkpoint is durable.
        if !dropped.is_empty() || !found.superseded.is_empty() {
            disk.sync_dir(dir).map_err(OpenError::io("flush", dir))?;
        }
        // Other bytes may take the place of a torn tail, so the journal's entries must become invalid.
        let advance = |key: Key| match is_injected(Bug::OpenKeepsKey) {
            true => Ok(key),
            false => key.end(key.next_at(now), &*disk, dir).map_err(OpenError::io("rename", &key.path(dir))),
        };
        let key = found.key.map(advance).transpose()?;
        let listed: BTreeSet<_> = found.segments.iter().collect();
        let orphans = found.index_files.iter().filter(|name| !listed.contains(name));
        let superseded = found.superseded.iter().copied();
        let kept: BTreeSet<_> = cleaned.iter().map(|segment| segment.name).collect();
        let gone = found.cleaning.segments.iter().map(|segment| segment.name).filter(|name| !kept.contains(name));
        dropped.extend(superseded.chain(gone));
        let leftovers =
            found.temporary.iter().map(|name| dir.join(name)).chain(orphans.map(|name| name.index_path(dir)));
        let dropped = dropped.iter().flat_map(|name| [name.log_path(dir), name.index_path(dir)]);
        for path in leftovers.chain(dropped) {
            remove_if_there(&disk, &path)?;
        }
        let mut segments: VecDeque<WalkedSegment> = segments.into();
        let last = match segments.pop_back() {
            Some(last) => last,
            None => {
                let name = SegmentName::of_raft(checkpoint.end_offset_at_applied, checkpoint.applied.next());
                let path = name.log_path(dir);
                let log = disk.open(&path, OpenMode::CreateNew).map_err(OpenError::io("create", &path))?;
                WalkedSegment::empty(name, log)
            }
        };
        let end_offset = last.end_offset;
        let last_index = RaftIndex::new(last.end_index.get() - 1);
        for segment in segments.iter().chain([&last]).filter(|segment| segment.end_index > durable.next()) {
            if !is_injected(Bug::TrustThePageCache) {
                // The last segment is flushed below.
                segment.write_again(dir, durable, segment.name != last.name)?;
            }
        }
        let active = last.into_active(&disk, dir, garbage, now, found.caller_flushes)?;
        // Flush even if nothing changed now. An earlier process may have truncated or removed something and been killed
        // before it flushed that. What this opening sees must be what a power failure leaves.
        if !found.caller_flushes {
            if !is_injected(Bug::TrustThePageCache) {
                active.log.sync_data().map_err(OpenError::io("flush", &active.name.log_path(dir)))?;
            }
            disk.sync_dir(dir).map_err(OpenError::io("flush", dir))?;
        }

        let mut log = Self {
            dir: Arc::from(dir),
            identity,
            config,
            sealed: VecDeque::with_capacity(cleaned.len() + segments.len()),
            compaction: LogCompaction::opened(found.cleaning, cleaned.len()),
            active,
            epochs,
            log_start,
            high_watermark: checkpoint.end_offset_at_applied,
            committed: checkpoint.applied,
            end_offset,
            tail: Tail::opened(last_index.next(), checkpoint.applied.next(), headers),
            flushes: Flushes::new(last_index),
            journaled: Journaled::with_key(key),
            index_blocks: VecDeque::new(),
            repairing: Arc::default(),
            reserved_bytes: 0,
            feature_level: 0,
            is_roll_overdue: false,
            used_journal: false,
            small_bytes: u32::MAX,
            poison: None,
            ahead: None,
            arrivals: Default::default(),
            _counted: OpenLog::on(&*disk),
            catalog: checkpoint.catalog.clone(),
            erasures: checkpoint.erasures.clone(),
            checkpoint: Box::new(checkpoint),
            spare_checkpoint: None,
            may_have_checkpoint_without_catalog: true,
            lacks_first_segments,
            recalled_damage: Box::default(),
            disk,
        };
        log.sealed.extend(cleaned.iter().map(|segment| segment.sealed(&log.disk, &log.dir)));
        for segment in segments {
            if !segment.slots.is_empty() && segment.index_slots != segment.slots.len() {
                replace_index_file(&*log.disk, dir, segment.name, &segment.slots);
            }
            let batches = (segment.end_index.get() - segment.name.first_index.get()) as usize;
            let files = log.sealed_files(segment.name, segment.end(), batches, None);
            log.sealed.push_back(segment.into_sealed(files));
        }
        // The checkpoint has epochs from its own first index on. Older ones may belong to segments that were deleted.
        log.forget_deleted_epochs();
        log.recall_arrivals(now);
        Ok(log)
    }
}

/// The files in a replica's directory, grouped by kind.
#[derive(Debug, Default)]
pub(crate) struct FoundFiles {
    /// Segments of the Raft log, in ascending order.
    segments: Vec<SegmentName>,
    /// List of the compacted segments that currently belong to the log.
    cleaning: Cleaning,
    /// Obsolete segments to delete: those that compaction replaced, and compaction output that was never put to use.
    superseded: Vec<SegmentName>,
    index_files: Vec<SegmentName>,
    /// Applied indexes of the checkpoints, in descending order.
    checkpoints: Vec<RaftIndex>,
    /// The key of the log's entries in the journal.
    key: Option<Key>,
    temporary: Vec<String>,
    /// Entries that were found damaged before.
    noted_damage: Vec<RaftIndex>,
    /// Whether the directory contains the file that records the progress of installing a snapshot from another replica.
    was_installed: bool,
    /// Whether the caller makes the files durable: it has just created them, or flushes their file system next.
    caller_flushes: bool,
}

impl FoundFiles {
    pub(crate) fn list(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self, OpenError> {
        let mut found = Self { cleaning: Cleaning::read(disk, dir)?, ..Self::default() };
        let cleaned_to = found.cleaning.end().map_or(CREATION_INDEX, |(_, index)| index);
        let cleaned: BTreeSet<_> = found.cleaning.segments.iter().map(|segment| segment.name).collect();
        for name in disk.read_dir(dir).map_err(OpenError::io("read", dir))? {
            if let Some(segment) = SegmentName::of_log_file(&name) {
                let counts =
                    if segment.is_cleaned() { cleaned.contains(&segment) } else { segment.first_index >= cleaned_to };
                match (counts, segment.is_cleaned()) {
                    (true, true) => {}
                    (true, false) => found.segments.push(segment),
                    (false, _) => found.superseded.push(segment),
                }
            } else if let Some(segment) = SegmentName::of_index_file(&name) {
                if !cleaned.contains(&segment) {
                    found.index_files.push(segment);
                }
            } else if let Some(applied) = Checkpoint::index_of_name(&name) {
                found.checkpoints.push(applied);
            } else if let Some(key) = Key::of_file(&name) {
                // A second one is left from a failed attempt to create the first. All entries are replayed by now.
                if *found.key.get_or_insert(key) != key {
                    found.temporary.push(name);
                }
            } else if let Some(index) = index_of_note(&name) {
                found.noted_damage.push(index);
            } else if name.ends_with(TEMPORARY_SUFFIX) {
                found.temporary.push(name);
            } else if name == PROGRESS_NAME {
                found.was_installed = true;
            }
        }
        found.segments.sort_unstable_by_key(|segment| (segment.first_index, segment.base_offset));
        found.checkpoints.sort_unstable_by(|left, right| right.cmp(left));
        found.noted_damage.sort_unstable();
        Ok(found)
    }

    /// Returns the newest valid checkpoint to open the log from. Fails if there is none, or if entries after it are
    /// missing. `durable` is the last Raft index known to be flushed: if no segment is left, the checkpoint must cover
    /// that index.
    fn checkpoint(&self, disk: &Arc<dyn Disk>, dir: &Path, durable: RaftIndex) -> Result<Checkpoint, OpenError> {
        let mut facts = Vec::with_capacity(1);
        let mut newest = None;
        let mut rot = String::new();
        for applied in &self.checkpoints {
            match checkpoint::read(disk, dir, *applied)? {
                Found::Valid(checkpoint) => {
                    facts.push(CheckpointFact { applied: *applied, valid: true });
                    newest = Some(*checkpoint);
                    break;
                }
                Found::DamagedRange(detail) => {
                    tracing::error!(
                        dir = %dir.display(), %applied, detail,
                        "a checkpoint is damaged: trying an older one"
                    );
                    facts.push(CheckpointFact { applied: *applied, valid: false });
                    rot.push_str(&format!("; {} is damaged: {detail}", Checkpoint::file_name(*applied)));
                }
            }
        }
        let decision = decide_checkpoint(&facts, self.segments.first().map(|segment| segment.first_index));
        match (decision, newest) {
            (CheckpointDecision::Use(applied), Some(checkpoint)) => {
                let no_log = self.segments.is_empty() && decide_no_segments(applied, durable) != SegmentDecision::Keep;
                if no_log {
                    let detail = format!("no segment is left, although entries up to {durable} were flushed");
                    return Err(quarantine(dir, checkpoint.end_offset_at_applied, detail));
                }
                Ok(checkpoint)
            }
            (CheckpointDecision::QuarantineGap(applied), Some(checkpoint)) => {
                let detail = format!("its checkpoint ends at entry {applied}, before its log begins{rot}");
                Err(quarantine(dir, checkpoint.end_offset_at_applied, detail))
            }
            _ => Err(quarantine(dir, Offset::ZERO, format!("it has no valid checkpoint{rot}"))),
        }
    }
}

impl FoundFiles {
    /// Chooses an older checkpoint to keep as a fallback in case the checkpoint `newest` gets damaged. Returns the
    /// older checkpoint's Raft index. Returns `None` if no older checkpoint exists, or if it is unfit as a fallback.
    fn spare_checkpoint(
        &self,
        disk: &Arc<dyn Disk>,
        dir: &Path,
        newest: &Checkpoint,
    ) -> Result<Option<RaftIndex>, OpenError> {
        let Some(applied) = self.checkpoints.iter().copied().find(|applied| *applied < newest.applied) else {
            return Ok(None);
        };
        let found = match checkpoint::read(disk, dir, applied)? {
            Found::Valid(found) => Some(found),
            Found::DamagedRange(_) => None,
        };
        let same_members = found.as_ref().is_some_and(|found| found.membership == newest.membership);
        // A checkpoint with a catalog is of no use unless it knows that the missing segments are gone.
        let first = self.cleaning.segments.first().map(|oldest| oldest.name).or(self.segments.first().copied());
        let fits = |found: &Checkpoint| first.is_some_and(|first| first.base_offset <= found.offloadable_to());
        let is_usable = |found: &Checkpoint| {
            found.catalog.is_needed() == newest.catalog.is_needed() && (!found.catalog.is_in_use() || fits(found))
        };
        let fact = CheckpointFact { applied, valid: found.as_deref().is_some_and(is_usable) };
        let needed = first_needed(&self.segments, newest.log_start, newest.applied);
        let log_first = self.segments.get(needed).map(|segment| segment.first_index);
        Ok(keeps_spare(fact, same_members, log_first).then_some(applied))
    }
}

impl FoundFiles {
    /// Excludes the compacted segments from the log that is being opened. Used during a snapshot install, which keeps
    /// its own list of the compacted segments.
    pub(crate) fn leave_cleaned(&mut self) {
        self.cleaning = Cleaning::nothing();
    }

    /// Returns the compacted segments that are still needed: those that end above the log start offset in `checkpoint`.
    /// The uncompacted Raft log begins after the last of them. Fails if the file of such a segment is missing or too
    /// short.
    fn cleaned_segments(
        &self,
        disk: &Arc<dyn Disk>,
        dir: &Path,
        checkpoint: &Checkpoint,
    ) -> Result<Vec<CleanedSegment>, OpenError> {
        let is_needed = |segment: &&CleanedSegment| segment.end_offset > checkpoint.log_start;
        let mut needed: Vec<_> = self.cleaning.segments.iter().filter(is_needed).copied().collect();
        // Retention may have used a newer checkpoint that is damaged now.
        let is_older = self.checkpoints.first().is_some_and(|newest| *newest > checkpoint.applied);
        while let Some(oldest) = needed.first().filter(|_| is_older) {
            let path = oldest.name.log_path(dir);
            if disk.exists(&path).map_err(OpenError::io("open", &path))? {
                break;
            }
            needed.remove(0);
        }
        let offloadable_to = checkpoint.offloadable_to();
        for at in (0..needed.partition_point(|segment| segment.end_offset <= offloadable_to)).rev() {
            let path = needed[at].name.log_path(dir);
            if !disk.exists(&path).map_err(OpenError::io("open", &path))? {
                // It was offloaded, and so were the segments before it.
                needed.drain(..=at);
                break;
            }
        }
        for segment in &needed {
            let path = segment.name.log_path(dir);
            let missing = match disk.file_len(&path) {
                Ok(bytes) if bytes >= segment.bytes => continue,
                Ok(bytes) => format!("has {bytes} of {} bytes", segment.bytes),
                Err(error) if error.kind() == io::ErrorKind::NotFound => "is missing".to_owned(),
                Err(error) => return Err(OpenError::io("open", &path)(error)),
            };
            let detail = format!("the cleaned segment {} {missing}", segment.name.log_file());
            return Err(quarantine(dir, segment.name.base_offset, detail));
        }
        // Without a segment the log begins after the checkpoint.
        let behind = SegmentName::of_raft(checkpoint.end_offset_at_applied, checkpoint.applied.next());
        let first = self.segments.first().copied().unwrap_or(behind);
        if self.cleaning == Cleaning::nothing()
            && first.base_offset > offloadable_to
            && self.superseded.iter().any(|segment| segment.is_cleaned())
        {
            let detail = format!(
                "it has cleaned segments, its log begins at offset {}, and its file `{COMPACTED_NAME}` is missing",
                first.base_offset
            );
            return Err(quarantine(dir, checkpoint.log_start, detail));
        }
        // If all cleaned segments were deleted, retention may have deleted more than those, so the check below does not
        // apply.
        let is_all_gone = is_older && needed.is_empty();
        if let Some(end) = self.cleaning.segments.last().filter(|end| end.end_offset > checkpoint.log_start)
            && !is_all_gone
            && (first.base_offset, first.first_index) != (end.end_offset, end.end_index)
        {
            if end.end_index < first.first_index && first.base_offset <= offloadable_to {
                // The segments in between were offloaded, and so were the cleaned ones.
                return Ok(Vec::new());
            }
            let detail = format!(
                "its cleaned segments end at offset {}, and its log begins at {}",
                end.end_offset, first.base_offset
            );
            return Err(quarantine(dir, end.end_offset, detail));
        }
        Ok(needed)
    }
}

fn quarantine(dir: &Path, offset: Offset, detail: String) -> OpenError {
    let remedy = "if no other replica can take its place, `flowstone partition recover --all --dry-run` shows what \
         can be brought back";
    OpenError::Quarantine { path: dir.to_owned(), offset, detail, remedy: remedy.to_owned() }
}

fn remove_if_there(disk: &Arc<dyn Disk>, path: &Path) -> Result<(), OpenError> {
    match disk.remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(OpenError::io("remove", path)(error)),
        _ => Ok(()),
    }
}

/// A segment that log recovery has examined, either through its index or by reading all its batches.
#[derive(Debug)]
struct WalkedSegment {
    name: SegmentName,
    log: Option<Arc<dyn DiskFile>>,
    index: Option<Arc<dyn DiskFile>>,
    /// All index entries of the segment. Empty if only the last block of a sealed segment's index was read.
    slots: Vec<Slot>,
    last_slot: Option<Slot>,
    end_offset: Offset,
    end_index: RaftIndex,
    /// Length of the segment's log file.
    file_bytes: u64,
    /// Number of valid entries in the segment's index file. 0 if any of them disagrees with the segment's batches.
    index_slots: usize,
    /// Number of blocks in the index file, including a partial one.
    index_blocks: usize,
}

impl WalkedSegment {
    fn empty(name: SegmentName, log: Arc<dyn DiskFile>) -> Self {
        Self {
            name,
            log: Some(log),
            index: None,
            slots: Vec::new(),
            last_slot: None,
            end_offset: name.base_offset,
            end_index: name.first_index,
            file_bytes: 0,
            index_slots: 0,
            index_blocks: 0,
        }
    }

    /// Describes a sealed segment by its index alone. `next` is the following segment.
    fn unread(name: SegmentName, end: SealedEnd, next: SegmentName) -> Self {
        let batches = (next.first_index.get() - name.first_index.get()) as usize;
        Self {
            name,
            log: None,
            index: None,
            slots: Vec::new(),
            last_slot: Some(end.last_slot),
            end_offset: next.base_offset,
            end_index: next.first_index,
            file_bytes: end.file_bytes,
            index_slots: batches,
            index_blocks: blocks_of(batches),
        }
    }

    fn end(&self) -> u64 {
        self.last_slot.map_or(0, |slot| slot.end_position())
    }

    fn into_sealed(self, files: Arc<SealedFiles>) -> Sealed {
        Sealed {
            name: self.name,
            end_offset: self.end_offset,
            end_index: self.end_index,
            bytes: self.end(),
            batches: (self.end_index.get() - self.name.first_index.get()) as usize,
            records: self.last_slot.map_or(0, |slot| u64::from(slot.records)),
            max_timestamp: self.last_slot.map_or(Timestamp::NONE, |slot| slot.max_timestamp),
            records_end: OnceLock::new(),
            first_timestamp: first_timestamp(&self.slots).map(OnceLock::from).unwrap_or_default(),
            ahead_for: None,
            files,
            own_from: u64::MAX,
            map: None,
        }
    }

    /// Returns whether the segment's index file is up to date and needs no rewrite. The file stores index entries in
    /// fixed-size blocks. It is up to date if it has every full block and no stale block.
    fn index_is_right(&self) -> bool {
        self.index_slots / BLOCK_SLOTS == self.slots.len() / BLOCK_SLOTS
            && self.index_blocks == blocks_of(self.index_slots)
    }

    /// Turns this segment into the log's active segment. `garbage` says whether invalid bytes follow the segment's last
    /// batch. If so, these bytes are truncated.
    fn into_active(
        self,
        disk: &Arc<dyn Disk>,
        dir: &Path,
        garbage: bool,
        now: Timestamp,
        caller_flushes: bool,
    ) -> Result<Active, OpenError> {
        let end = self.end();
        let path = self.name.log_path(dir);
        let log = match &self.log {
            Some(log) => Arc::clone(log),
            None => disk.open(&path, OpenMode::ReadWrite).map_err(OpenError::io("open", &path))?,
        };
        let mut zeroed_to = self.file_bytes.max(end);
        if garbage {
            tracing::warn!(
                path = %path.display(), position = end, bytes = self.file_bytes - end,
                "truncating a torn tail"
            );
            log.set_len(end).map_err(OpenError::io("cut", &path))?;
            zeroed_to = end;
        }
        let full_blocks = self.slots.len() / BLOCK_SLOTS;
        let index_file = match &self.index {
            None => IndexFile::None,
            Some(file) => {
                let path = self.name.index_path(dir);
                let settle = || {
                    if !self.index_is_right() {
                        // Truncate the blocks of entries that were never flushed, and flush that, before new entries
                        // take their place. Otherwise the old blocks could come back after a power failure that lost
                        // the new ones, and be trusted.
                        file.set_len(0)?;
                        file.sync_data()?;
                        write_blocks(&**file, self.name, &self.slots, 0..full_blocks)?;
                    }
                    if caller_flushes { Ok(()) } else { file.sync_data() }
                };
                settle().map_err(OpenError::io("write", &path))?;
                IndexFile::Written { blocks: full_blocks }
            }
        };
        // The time of the append is not stored, so use the timestamp of the first records. If that lies far in the
        // future, the segment's age is unknown: close it soon, so that its file's age begins to count.
        let born = first_timestamp(&self.slots).map(|first| match first {
            first if first > now.after(AHEAD_TOLERATED) => Timestamp::new(0),
            first => first.min(now),
        });
        Ok(Active {
            name: self.name,
            log,
            index_file,
            born,
            written_at: now,
            slots: self.slots,
            end,
            zeroed_to,
            allocated_to: zeroed_to,
            own_from: end,
            map: None,
        })
    }

    /// Rewrites the batches after Raft index `durable`, and flushes them if `flushes` is set. After a failed flush they
    /// may exist only in the page cache, and the kernel does not retry writing them.
    fn write_again(&self, dir: &Path, durable: RaftIndex, flushes: bool) -> Result<(), OpenError> {
        let path = self.name.log_path(dir);
        let io = |error| OpenError::io("rewrite", &path)(error);
        let Some(log) = &self.log else { return Ok(()) };
        let first = durable.next().get().saturating_sub(self.name.first_index.get()) as usize;
        let Some(slot) = self.slots.get(first) else { return Ok(()) };
        let mut at = u64::from(slot.position);
        let end = self.end();
        let mut buffer = Vec::new();
        while at < end {
            let count = (end - at).min(REWRITE_BYTES);
            buffer.resize(count as usize, 0);
            log.read_exact_at(&mut buffer, at).and_then(|()| log.write_at(&buffer, at)).map_err(io)?;
            at += count;
        }
        if flushes { log.sync_data().map_err(io) } else { Ok(()) }
    }
}

/// A segment's open index file and the file's content. If the segment has no index file, these are `None` and empty.
type IndexBytes = (Option<Arc<dyn DiskFile>>, Vec<u8>);

/// Result of reading one segment batch by batch.
struct Walked {
    slots: Vec<Slot>,
    end: WalkEnd,
    detail: String,
    end_offset: Offset,
    end_index: RaftIndex,
}

/// State of the recovery scan over a log's segments, from oldest to newest.
struct LogWalk<'a> {
    disk: &'a Arc<dyn Disk>,
    dir: &'a Path,
    durable: RaftIndex,
    /// Whether the replica acknowledged entries before flushing them. If so, log recovery fails if such an entry is
    /// missing; see [`Answered::written`].
    written: bool,
    checkpoint: &'a Checkpoint,
    /// Whether the checkpoint's objects may take the place of segments.
    may_offload: bool,
    /// Whether objects have taken the place of some segments. The cleaned segments before those must go too.
    has_offloaded: bool,
    /// Leader epochs that log recovery has found so far, beginning with those stored in the checkpoint.
    epochs: Epochs,
    segments: Vec<WalkedSegment>,
    /// Segments that log recovery does not keep, and that must be deleted.
    dropped: Vec<SegmentName>,
    /// Headers of the first entries after the checkpoint, without a gap.
    headers: Vec<BatchHeader>,
}

impl LogWalk<'_> {
    /// Checks every segment of the log during recovery. Returns whether the last segment that recovery keeps must be
    /// truncated, because it ends in invalid bytes or the next segment does not continue it.
    fn walk(&mut self, names: &[SegmentName]) -> Result<bool, OpenError> {
        let ends = SealedEnds { disk: &**self.disk, dir: self.dir, applied: self.checkpoint.applied };
        let mut known_ends = ends.read_ahead(names).into_iter();
        let mut names = names.iter().copied().peekable();
        while let Some(name) = names.next() {
            let next = names.peek().copied();
            let end = match (known_ends.next().flatten(), next) {
                (None, Some(next)) => ends.read(name, next)?,
                (known, _) => known,
            };
            if let Some((end, next)) = end.zip(next) {
                self.segments.push(WalkedSegment::unread(name, end, next));
                continue;
            }
            let (segment, end, detail) = self.walk_segment(name, next)?;
            let facts = SegmentFacts {
                last_valid: RaftIndex::new(segment.end_index.get() - 1),
                durable: self.durable,
                written: self.written,
                end,
                next_continues: next
                    .map(|next| next.first_index == segment.end_index && next.base_offset == segment.end_offset),
            };
            match decide_segment(facts) {
                SegmentDecision::Keep => self.segments.push(segment),
                SegmentDecision::Cut => {
                    self.segments.push(segment);
                    self.dropped.extend(names);
                    return Ok(true);
                }
                // A power failure during offloading has left a gap after this segment, or the segment is damaged.
                SegmentDecision::Quarantine if next.is_some_and(|next| self.may_begin_at(next)) => {
                    tracing::info!(
                        path = %name.log_path(self.dir).display(), detail,
                        "offloading the segments before a gap: the archive has their records"
                    );
                    self.dropped.extend(self.segments.drain(..).map(|segment| segment.name).chain([name]));
                    self.has_offloaded = true;
                }
                SegmentDecision::Quarantine => {
                    let answered = if facts.last_valid < self.durable {
                        format!("entries up to {} were flushed", self.durable)
                    } else {
                        "entries in later segments were acknowledged".to_owned()
                    };
                    let detail = format!(
                        "{} at position {}: {detail}; {answered}, but the last valid entry is {}",
                        name.log_file(),
                        segment.end(),
                        facts.last_valid,
                    );
                    return Err(quarantine(self.dir, segment.end_offset, detail));
                }
            }
        }
        Ok(false)
    }

    /// Returns whether the checkpoint and its objects have everything before the segment `name`.
    fn may_begin_at(&self, name: SegmentName) -> bool {
        self.may_offload
            && name.base_offset <= self.checkpoint.offloadable_to()
            && name.first_index <= self.checkpoint.applied.next()
    }

    /// Scans the batches of the segment `name` during log recovery, skipping ahead as far as the segment's index file
    /// can be trusted. `next` is the following segment, if any. Returns the scanned segment, the reason why the scan
    /// ended, and a description for error messages.
    fn walk_segment(
        &mut self,
        name: SegmentName,
        next: Option<SegmentName>,
    ) -> Result<(WalkedSegment, WalkEnd, String), OpenError> {
        let path = name.log_path(self.dir);
        let log = self.disk.open(&path, OpenMode::ReadWrite).map_err(OpenError::io("open", &path))?;
        let file_bytes = log.len().map_err(OpenError::io("open", &path))?;
        let (index, index_bytes) = self.read_index(name)?;
        let index_slots = valid_prefix(name, &index_bytes);
        let up_to = |index: RaftIndex| index.get().saturating_sub(name.first_index.get()) as usize;
        let durable = up_to(next.map_or(self.durable.next(), |next| next.first_index.min(self.durable.next())));
        let believed = trusted_slots(IndexFacts {
            valid: index_slots.len(),
            applied: up_to(self.checkpoint.applied.next()),
            within_file: index_slots.partition_point(|slot| slot.end_position() <= file_bytes),
        });
        let (known_epochs, known_headers) = (self.epochs.len(), self.headers.len());
        let trusted_slots = index_slots[..believed].to_vec();
        let mut walked = self.walk_from(name, next, &log, file_bytes, trusted_slots)?;
        if believed > 0 && walked.slots.len() < durable {
            // The log does not continue where the index says. The index may be wrong although its checksums are right,
            // so read the whole segment.
            self.epochs.truncate(known_epochs);
            self.headers.truncate(known_headers);
            walked = self.walk_from(name, next, &log, file_bytes, Vec::new())?;
        }
        let Walked { slots, end, detail, end_offset, end_index } = walked;
        let segment = WalkedSegment {
            name,
            log: Some(log),
            index,
            last_slot: slots.last().copied(),
            index_slots: if slots.starts_with(&index_slots) { index_slots.len() } else { 0 },
            index_blocks: index_bytes.len().div_ceil(BLOCK_BYTES),
            slots,
            end_offset,
            end_index,
            file_bytes,
        };
        Ok((segment, end, detail))
    }

    /// Scans a segment's batches during log recovery. `slots` holds the entries of the segment's index, and the scan
    /// starts at the last indexed batch. That batch is read again to verify the index, which could be a leftover of an
    /// earlier file with the same name.
    fn walk_from(
        &mut self,
        name: SegmentName,
        next: Option<SegmentName>,
        log: &Arc<dyn DiskFile>,
        file_bytes: u64,
        mut slots: Vec<Slot>,
    ) -> Result<Walked, OpenError> {
        let path = name.log_path(self.dir);
        let again = slots.pop();
        let epoch = slots.last().map(|slot| slot.epoch).or_else(|| self.epochs.before(name.first_index));
        let (position, offset) =
            again.map_or((0, name.base_offset), |slot| (u64::from(slot.position), slot.base_offset(name.base_offset)));
        let index = name.first_index.plus(slots.len() as u64);
        let mut walker = Walker::new(Arc::clone(log), file_bytes, position, offset, index, epoch);
        for (number, slot) in slots.iter().enumerate() {
            self.note_epoch(name, number, slot);
        }
        let (end, detail) = loop {
            if let Some(next) = next.filter(|next| walker.index == next.first_index) {
                break (WalkEnd::Clean, format!("the next segment begins at offset {}", next.base_offset));
            }
            match walker.step().map_err(OpenError::io("read", &path))? {
                Step::Batch { header, position, control } => {
                    let Ok(position) = u32::try_from(position) else {
                        break (WalkEnd::Bad, "a segment larger than 4 GiB".to_owned());
                    };
                    let slot = Slot::of(&header, control, position, name.base_offset, slots.last());
                    self.note_epoch(name, slots.len(), &slot);
                    let next_kept = self.checkpoint.applied.next().plus(self.headers.len() as u64);
                    if name.first_index.plus(slots.len() as u64) == next_kept && self.headers.len() < HEADERS_KEPT_MAX {
                        self.headers.push(header);
                    }
                    slots.push(slot);
                }
                Step::Clean => break (WalkEnd::Clean, "unexpected end of file".to_owned()),
                Step::Bad { detail } => break (WalkEnd::Bad, detail),
                Step::Newer { ctype } => {
                    tracing::error!(path = %path.display(), ctype, "found a control batch of an unknown type");
                    return Err(OpenError::NewerFormat {
                        path,
                        found: checkpoint::LOG_FORMAT_VERSION + 1,
                        known: checkpoint::LOG_FORMAT_VERSION,
                    });
                }
            }
        };
        Ok(Walked { slots, end, detail, end_offset: walker.offset, end_index: walker.index })
    }

    /// Reads a segment's index file, if the file exists.
    fn read_index(&self, name: SegmentName) -> Result<IndexBytes, OpenError> {
        let path = name.index_path(self.dir);
        let file = match self.disk.open(&path, OpenMode::ReadWrite) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((None, Vec::new())),
            Err(error) => return Err(OpenError::io("open", &path)(error)),
        };
        let len = file.len().map_err(OpenError::io("open", &path))?;
        // An index that cannot be read is rebuilt.
        let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
        if file.read_exact_at(&mut bytes, 0).is_err() {
            bytes.clear();
        }
        Ok((Some(file), bytes))
    }

    fn note_epoch(&mut self, name: SegmentName, number: usize, slot: &Slot) {
        let index = name.first_index.plus(number as u64);
        let is_new = self.epochs.last().is_none_or(|last| slot.epoch > last.epoch);
        if index > self.checkpoint.applied && is_new {
            let offset = slot.base_offset(name.base_offset);
            self.epochs.push(EpochStart { epoch: slot.epoch, index, offset });
        }
    }
}
