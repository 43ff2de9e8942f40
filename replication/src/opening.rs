//! Opens a replica from its files, closes its log, and records on the disk whether the broker is running.
//!
//! The table shows the outcome of opening a replica; "lost" and "quarantined" are explained below it. The first two
//! columns say whose log is in the replica's directory, and whether a hard state is stored for the replica. The last
//! four give the outcome for each [`Start`] mode: initial ("first") voter, learner, recovered after a loss of the
//! majority, or restored from a backup.
//!
//! | directory has a log of | hard state | first voter | learner | recovered | restored |
//! |---|---|---|---|---|---|
//! | no replica | none | created | copies a log from others | lost | created |
//! | no replica | known | lost | lost | lost | lost |
//! | this replica | any | opened | opened | opened | opened |
//! | another replica | none | quarantined | copies a log from others | takes that log over | sets it aside; created |
//!
//! If a log is opened and acknowledged entries are missing, the replica is also lost. A recovered replica rebuilds such a
//! log instead. [`Start::Rebuilt`] does that with whatever the directory has. Only a group's only voter may run without
//! its first segments.
//!
//! A lost replica is missing data or votes that it once had, so it cannot continue under its id. If the Raft group has
//! other replicas, the lost one must be replaced. If the group has one voter, that replica is quarantined: it stays
//! offline until an operator intervenes.

mod rebuilding;
mod restored;

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, RaftIndex, ReplicaId, Term, Timestamp};
use flowstone_storage::checkpoint::{CREATION_INDEX, Checkpoint};
use flowstone_storage::data_dir::{JOURNAL_LOST_NOTE, RELAXED_NAME};
use flowstone_storage::recovery::{Answered, UnflushedLog};
use flowstone_storage::{
    DataDir, Disk, DiskFile, EntryBody, HardState, Install, KeptLog, Log, NewLog, OpenError, OpenMode, ReplicaIdentity,
    StorageError,
};

pub use self::rebuilding::SurveyJob;
pub use self::restored::RECOVERED_TERMS;
use self::restored::first_checkpoint;
use crate::membership::Membership;
use crate::replica::{CannotOpen, Replica, ReplicaConfig, apply_to_log};
use crate::request::{FlushMode, ReplicaSpec, Start};
use crate::state_machine::{Machine, MachineBody, MachineEntry};

/// Name of the file that reveals an unclean shutdown. It holds the operating system's boot id while a broker runs, and
/// [`STOPPED`] after a clean stop.
///
/// The file is overwritten in place and never deleted, so that a broker can start even if the disk is too full for a
/// new file.
const RUNNING_FILE: &str = "running";
/// Content of [`RUNNING_FILE`] after a clean stop.
const STOPPED: &[u8] = b"stopped";
/// Fixed size of [`RUNNING_FILE`] in bytes; shorter content is padded with spaces. The size is large enough for a boot
/// id. The file fits into one disk sector, so a crash never leaves it half written.
const RUNNING_BYTES: usize = 64;

/// Result of opening a replica.
#[derive(Debug)]
pub(crate) enum Opened<M: Machine> {
    Replica(Box<Replica<M>>),
    /// The replica has no usable log. It must copy the log from other replicas, or finish a partial copy.
    NeedsSnapshot {
        machine: M,
        install: Option<Box<Install>>,
        /// Log that was already in the replica's directory. The snapshot transfer can take valid entries from this log
        /// instead of fetching them from other brokers.
        kept: Option<Box<KeptLog>>,
        /// Id of a previous replica whose log is still in this replica's directory, if there is one.
        replaces: Option<ReplicaId>,
    },
    /// The file system failed. The shard tries to open the replica again.
    Failed {
        machine: M,
        message: String,
    },
    /// The replica's files are unusable, and retrying will not help. It stays offline until an operator intervenes.
    Quarantined {
        message: String,
    },
    /// The replica has lost acknowledged entries or its vote, so it cannot safely rejoin its Raft group. A replica with
    /// a new id must replace it.
    Lost(Lost),
}

/// State of a replica that has lost acknowledged data or votes, and so must not vote again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lost {
    pub(crate) message: String,
    pub(crate) lost_memory: bool,
    pub(crate) last_term: Term,
    pub(crate) last_index: RaftIndex,
}

/// Closes a log cleanly and returns the index up to which the log is flushed. Returns `None` if closing failed.
pub(crate) fn close_log(log: Log) -> Option<RaftIndex> {
    let tp = log.identity().topic_partition;
    match log.close() {
        Ok(flushed) => Some(flushed),
        Err(error) => {
            tracing::error!(%tp, %error, "cannot close a log cleanly: it will be recovered when it is next opened");
            None
        }
    }
}

/// Everything that is needed to open a replica.
pub(crate) struct OpenJob {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) data_dir: Arc<DataDir>,
    pub(crate) spec: ReplicaSpec,
    pub(crate) hard_state: Option<HardState>,
    /// Hard state of the surviving replica whose log the new replica takes over. Set only for the forced recovery of a
    /// partition that lost its majority.
    pub(crate) hard_state_before: Option<HardState>,
    pub(crate) config: ReplicaConfig,
    pub(crate) feature_level: u32,
    /// Whether the host crashed while the previous broker process was running, which loses unflushed data.
    pub(crate) lost_memory: bool,
    /// Boot id of the operating system, which changes with every reboot.
    pub(crate) boot_id: String,
    /// Whether the log has just been copied from other replicas.
    pub(crate) is_new: bool,
    /// Whether the empty log has just been created, together with those of other replicas.
    pub(crate) is_created: bool,
    pub(crate) now: Timestamp,
}

/// Why a replica cannot be opened.
enum Unusable {
    /// A temporary failure. The shard tries to open the replica again.
    Io(String),
    Final(String),
    Lost(String),
}

impl From<OpenError> for Unusable {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Io { .. } => Self::Io(error.to_string()),
            OpenError::Quarantine { .. } => Self::Lost(error.to_string()),
            _ => Self::Final(error.to_string()),
        }
    }
}

impl From<StorageError> for Unusable {
    fn from(error: StorageError) -> Self {
        Self::Io(error.to_string())
    }
}

/// Next step in opening a replica: open the local log, or first copy a log from other replicas.
enum Begun {
    /// The replica and its empty log were just created.
    Created,
    Open {
        /// Whether the replica has just taken over the log. A new replica cannot have lost unflushed data in an
        /// earlier crash of the host.
        is_new: bool,
    },
    Pull(Option<Box<Install>>),
}

impl OpenJob {
    pub(crate) fn run<M: Machine>(mut self, mut machine: M) -> Opened<M> {
        let begun = self.begin(&mut machine);
        self.go_on(begun, machine)
    }

    /// Does what [`Self::run`] does, but stops before the last flushes if the replica has a log of its own. The caller
    /// then flushes the file system, and calls [`Self::finish`].
    pub(crate) fn run_unflushed<M: Machine>(
        mut self,
        mut machine: M,
    ) -> ControlFlow<Opened<M>, (Self, M, UnflushedLog)> {
        let begun = self.begin(&mut machine);
        if !matches!(begun, Ok(Begun::Open { is_new: false })) {
            return ControlFlow::Break(self.go_on(begun, machine));
        }
        let Self { disk, spec, now, .. } = &self;
        let open = |answered| Ok(Log::open_unflushed(Arc::clone(disk), &spec.dir, spec.log.clone(), answered, *now)?);
        match self.settle().and_then(open) {
            Ok(log) => ControlFlow::Continue((self, machine, log)),
            Err(unusable) => ControlFlow::Break(self.unusable(unusable, machine)),
        }
    }

    fn go_on<M: Machine>(mut self, begun: Result<Begun, Unusable>, machine: M) -> Opened<M> {
        let begun = match begun {
            Ok(Begun::Created) => {
                self.is_new = true;
                let Self { disk, spec, now, .. } = &self;
                Log::open_created(Arc::clone(disk), &spec.dir, spec.log.clone(), *now).map_err(Unusable::from)
            }
            Ok(Begun::Open { is_new }) => {
                self.is_new |= is_new;
                self.open_log()
            }
            Ok(Begun::Pull(install)) => {
                let Self { disk, spec, .. } = &self;
                let kept = KeptLog::find(disk, &spec.dir).unwrap_or_else(|error| {
                    tracing::warn!(
                        tp = %spec.tp, %error,
                        "cannot search for reusable data of an earlier replica: copying the whole log from other \
                         replicas"
                    );
                    None
                });
                let replaces = ReplicaIdentity::read(disk, &spec.dir).ok().map(|identity| identity.replica);
                let replaces = replaces.filter(|&replica| replica != spec.replica);
                return Opened::NeedsSnapshot { machine, install, kept: kept.map(Box::new), replaces };
            }
            Err(unusable) => Err(unusable),
        };
        match begun {
            Ok(log) => self.finish(log, machine),
            Err(unusable) => self.unusable(unusable, machine),
        }
    }

    /// Makes a replica of its opened and flushed `log`.
    pub(crate) fn finish<M: Machine>(mut self, mut log: Log, machine: M) -> Opened<M> {
        if log.control_format() != self.spec.control_format {
            return Opened::Quarantined {
                message: format!(
                    "the log in {} uses a different control batch format than its topic: its offsets differ from \
                     those of the other replicas",
                    self.spec.dir.display()
                ),
            };
        }
        log.set_journal(Arc::clone(self.data_dir.journal()));
        if self.spec.start.survivor().is_some() && self.hard_state.is_none() {
            self.hard_state = Some(self.recovered_state(&log));
            self.is_new = true;
        }
        // The flush mode at the time of the power failure counts, not the current one.
        let mark = self.relaxed_in();
        // The power may fail after a copy has replaced the directory, and before the copy has its marker file. That
        // replica reports its log too, because an automatic recovery waits for the reports of all replicas.
        let is_unmarked_copy = mark == Relaxed::Never
            && matches!((self.spec.flush, &self.spec.start), (FlushMode::Relaxed, Start::Learner))
            && self.hard_state.is_none();
        let was_relaxed = is_unmarked_copy || matches!(mark, Relaxed::Before | Relaxed::JournalLost);
        if self.lost_memory && !self.is_new && was_relaxed {
            let why = match mark {
                Relaxed::JournalLost => "the journal was abandoned after",
                _ => "flowstone.flush was relaxed when",
            };
            if self.has_peers(&log) {
                return Opened::Lost(Lost {
                    message: format!(
                        "{why} the machine was restarted without a clean stop: entries above {} may be lost although they were acknowledged",
                        log.last_index()
                    ),
                    lost_memory: true,
                    last_term: log.last_term(),
                    last_index: log.last_index(),
                });
            }
            let end_offset = log.end_offset();
            tracing::warn!(
                tp = %self.spec.tp, %end_offset,
                "records above this offset may be lost: {why} the machine was restarted"
            );
        }
        // Everything that was found in the log is flushed by now.
        let (disk, dir) = (&self.disk, &self.spec.dir);
        let noted = match (self.spec.flush, mark) {
            (FlushMode::Relaxed, Relaxed::Now) | (FlushMode::Quorum, Relaxed::Never) => Ok(()),
            (FlushMode::Relaxed, _) => note_relaxed(disk, dir, &self.boot_id),
            (FlushMode::Quorum, _) => forget_relaxed(disk, dir),
        };
        if let Err(error) = noted {
            let message = format!("cannot record the flush mode in {}: {error}", dir.display());
            return Opened::Failed { machine, message };
        }
        if self.spec.may_begin_later() {
            log.set_log_start(log.log_start());
        }
        match Replica::open(log, self.hard_state, machine, self.config) {
            // As a leader, it would hide the records that the other voters still have.
            Ok(replica) if replica.log().lacks_first_segments() && !replica.is_only_voter() => {
                let log = replica.log();
                let (dir, start) = (log.dir().display(), log.log_start());
                let message = format!("the segments below offset {start} in {dir} are missing");
                Opened::Lost(Lost {
                    message,
                    lost_memory: false,
                    last_term: log.last_term(),
                    last_index: log.last_index(),
                })
            }
            Ok(replica) => Opened::Replica(Box::new(replica)),
            Err(CannotOpen(message)) => Opened::Quarantined { message },
        }
    }

    fn unusable<M: Machine>(&self, unusable: Unusable, machine: M) -> Opened<M> {
        match unusable {
            Unusable::Io(message) => Opened::Failed { machine, message },
            Unusable::Lost(message) if self.spec.has_peers() => Opened::Lost(Lost {
                message,
                lost_memory: false,
                last_term: Term::new(0),
                last_index: RaftIndex::new(0),
            }),
            Unusable::Final(message) | Unusable::Lost(message) => Opened::Quarantined { message },
        }
    }

    /// Decides whether the replica can open a local log or must first copy one from other replicas. Creates the log if
    /// the replica is an initial voter of a new Raft group.
    fn begin<M: Machine>(&mut self, machine: &mut M) -> Result<Begun, Unusable> {
        let Self { disk, spec, .. } = &*self;
        if self.is_created {
            return Ok(Begun::Created);
        }
        if self.hard_state.is_some_and(|state| state.is_lost()) {
            return Err(Unusable::Lost(format!(
                "the hard-state file of replica {} could not be read, or is an older copy: its votes are lost; if no other replica can take its place, recover the partition explicitly: flowstone partition recover",
                spec.replica
            )));
        }
        // Resumes an unfinished snapshot transfer. A complete copy now becomes the replica's log; an incomplete one is
        // continued.
        match Install::resume(disk, &spec.dir, spec.log.clone())? {
            // The copy was begun to replace a log with later entries. It is no longer known whether the copy covers
            // every entry that this replica acknowledged. The old log still exists, and the leader will offer the copy
            // again.
            Some(install)
                if install.identity().replica == spec.replica
                    && self.hard_state.is_some_and(|state| state.flushed > install.target().applied) =>
            {
                drop(install);
                Install::abandon(disk, &spec.dir)?;
            }
            Some(install) if install.identity().replica == spec.replica => {
                return Ok(Begun::Pull(Some(Box::new(install))));
            }
            Some(_) => Install::abandon(disk, &spec.dir)?,
            None => {}
        }
        let exists = Log::exists(disk, &spec.dir)
            .map_err(|error| Unusable::Io(format!("cannot read the directory {}: {error}", spec.dir.display())))?;
        let holds = match exists.then(|| ReplicaIdentity::read(disk, &spec.dir)) {
            None => None,
            // The previous owner is unknown. A new replica without a hard state may replace it, as it copies everything
            // from others.
            Some(Err(error @ OpenError::Quarantine { .. }))
                if self.hard_state.is_none() && spec.start == Start::Learner =>
            {
                tracing::warn!(
                    tp = %spec.tp, %error,
                    "a new replica replaces one whose id cannot be read from its directory"
                );
                None
            }
            // These files are set aside under the new replica's id, or rebuilt.
            Some(Err(OpenError::Quarantine { .. }))
                if self.hard_state.is_none()
                    && matches!(spec.start, Start::Restored { .. } | Start::Rebuilt { .. }) =>
            {
                None
            }
            Some(identity) => Some(identity?.replica),
        };
        match (holds, &spec.start) {
            (Some(holds), _) if holds == spec.replica => Ok(Begun::Open { is_new: false }),
            // The replica has voted or written data, which is missing. A new replica must not use its id.
            _ if self.hard_state.is_some() => Err(Unusable::Lost(missing(spec))),
            (_, Start::Learner) => Ok(Begun::Pull(None)),
            (Some(holds), Start::Recovered { from }) if holds == *from => {
                match self.recover(machine) {
                    Err(Unusable::Lost(why)) => {
                        tracing::warn!(tp = %self.spec.tp, why, "the surviving replica's log is damaged");
                        self.rebuild(machine)?;
                    }
                    recovered => recovered?,
                }
                Ok(Begun::Open { is_new: true })
            }
            (_, Start::Rebuilt { .. }) => {
                self.rebuild(machine)?;
                Ok(Begun::Open { is_new: true })
            }
            (_, Start::Restored { voters, cut, after_term }) if voters.contains(&spec.replica) => {
                let checkpoint = first_checkpoint(cut, *after_term, first_members(voters), machine)
                    .map_err(|why| Unusable::Final(format!("cannot restore {} from its backup: {why}", spec.tp)))?;
                self.restore(&checkpoint, exists.then(|| holds.unwrap_or(spec.replica)))?;
                Ok(Begun::Open { is_new: true })
            }
            (Some(holds), _) => Err(Unusable::Final(format!(
                "the directory {} belongs to replica {holds} of {}, not to replica {}",
                spec.dir.display(),
                spec.tp,
                spec.replica
            ))),
            (None, Start::Recovered { .. }) => Err(Unusable::Lost(missing(spec))),
            (None, Start::FirstVoter { voters }) if voters.contains(&spec.replica) => {
                Log::create(disk, &spec.dir, self.identity(), first_members(voters))?;
                Ok(Begun::Created)
            }
            (None, Start::FirstVoter { .. } | Start::Restored { .. }) => Err(Unusable::Final(format!(
                "replica {} of {} is not an initial voter of its group",
                spec.replica, spec.tp
            ))),
        }
    }

    /// Creates a log that begins after `checkpoint`. First sets the files of the replica `earlier` aside, because they
    /// may have records that the backup lacks.
    fn restore(&self, checkpoint: &Checkpoint, earlier: Option<ReplicaId>) -> Result<(), Unusable> {
        let Self { disk, spec, .. } = self;
        if let Some(earlier) = earlier {
            let kept_in = self.data_dir.set_diverged_aside(spec.tp, earlier).map_err(|error| {
                Unusable::Io(format!("cannot set the files in {} aside: {error}", spec.dir.display()))
            })?;
            tracing::warn!(
                tp = %spec.tp, kept_in = %kept_in.display(),
                "the partition continues from a backup: the files of its earlier replica are set aside"
            );
        }
        Log::create_from(disk, &spec.dir, self.identity(), checkpoint).map_err(|error| match error {
            StorageError::NotInstallable { .. } => Unusable::Final(error.to_string()),
            error => error.into(),
        })
    }

    /// Returns the empty log with which the replica begins, if it is an initial voter of its group and has stored no
    /// hard state. Does not look at the disk.
    pub(crate) fn first_log(&self) -> Option<NewLog<'_>> {
        let Start::FirstVoter { voters } = &self.spec.start else { return None };
        let is_first = self.hard_state.is_none() && voters.contains(&self.spec.replica);
        is_first.then(|| NewLog { dir: &self.spec.dir, identity: self.identity(), membership: first_members(voters) })
    }

    /// Returns whether it is certain that the replica has no files, not even those of an unfinished copy.
    pub(crate) fn has_no_files(&self) -> bool {
        Log::has_no_files(&self.disk, &self.spec.dir).unwrap_or(false)
    }

    fn identity(&self) -> ReplicaIdentity {
        let (replica, topic_partition) = (self.spec.replica, self.spec.tp);
        ReplicaIdentity {
            replica,
            topic_partition,
            feature_level: self.feature_level,
            control_format: self.spec.control_format,
        }
    }

    fn open_log(&self) -> Result<Log, Unusable> {
        let answered = self.settle()?;
        Ok(Log::open(Arc::clone(&self.disk), &self.spec.dir, self.spec.log.clone(), answered, self.now)?)
    }

    /// Makes the log independent of the journal, and returns which entries it must have.
    fn settle(&self) -> Result<Answered, Unusable> {
        // Opening writes again only what lies above the flushed index, and ends the log's key.
        self.data_dir.journal().settle(self.spec.tp)?;
        Ok(Answered {
            flushed: self.hard_state.map_or(CREATION_INDEX, |state| state.flushed),
            written: self.relaxed_in() == Relaxed::Now,
        })
    }

    fn has_peers(&self, log: &Log) -> bool {
        let alone = Membership::decode(&log.checkpoint().membership)
            .is_ok_and(|membership| membership.is_alone(self.spec.replica));
        self.spec.has_peers() || !alone
    }

    /// Recovers a partition that lost its majority: this replica takes over the log of a surviving replica and becomes
    /// the only voter. All entries in that log are treated as committed.
    fn recover<M: Machine>(&self, machine: &mut M) -> Result<(), Unusable> {
        let flushed = self.state_before().map_or(CREATION_INDEX, |state| state.flushed);
        let Self { disk, spec, .. } = self;
        self.data_dir.journal().settle(spec.tp)?;
        let mut log = Log::open(Arc::clone(disk), &spec.dir, spec.log.clone(), flushed, self.now)?;
        let (first, last) = (log.checkpoint().applied.next(), log.last_index());
        let state = log.checkpoint().machine.clone();
        machine.restore(&state).map_err(|error| Unusable::Final(format!("cannot recover {}: {error}", spec.tp)))?;
        log.commit_to(last);
        for index in first.get()..=last.get() {
            replay(&mut log, machine, RaftIndex::new(index)).map_err(|error| Unusable::Lost(error.to_string()))?;
        }
        let membership = Membership::alone(spec.replica);
        let (membership, machine) = (membership.encode(), machine.checkpoint());
        // `new_checkpoint` returns an existing checkpoint of the last entry, which has the previous members.
        let checkpoint = log.new_checkpoint(last, membership.clone(), machine.clone());
        if checkpoint.applied != last {
            return Err(Unusable::Lost(format!("cannot read entry {last}")));
        }
        let checkpoint = Checkpoint { membership, machine, ..checkpoint };
        let last_term = log.last_term();
        log.close()?;
        Log::reidentify(disk, &spec.dir, self.identity(), &checkpoint)?;
        tracing::warn!(
            tp = %spec.tp, replica = %spec.replica, last_index = %last, %last_term,
            "partition recovery makes this replica the only voter: entries that it had not received are lost"
        );
        Ok(())
    }

    /// Recovers a partition from a damaged replica: this replica gets a new log with all that can be read of the
    /// survivor's, and becomes the only voter.
    fn rebuild<M: Machine>(&self, machine: &mut M) -> Result<(), Unusable> {
        let Self { data_dir, spec, .. } = self;
        data_dir.journal().settle(spec.tp)?;
        let job = SurveyJob {
            data_dir: Arc::clone(data_dir),
            dir: Arc::clone(&spec.dir),
            identity: self.identity(),
            flushed: self.state_before().map(|state| state.flushed),
            now: self.now,
        };
        let rebuild = job.plan(machine)?;
        let survey = rebuild.survey().clone();
        let aside = data_dir.damaged_dir(spec.tp, spec.start.survivor().unwrap_or(spec.replica));
        rebuild.finish(Membership::alone(spec.replica).encode(), &spec.log, &aside)?;
        tracing::warn!(
            tp = %spec.tp, replica = %spec.replica, ?survey, damaged_files_in = %aside.display(),
            "partition recovery has rebuilt a damaged log, and makes this replica the only voter"
        );
        Ok(())
    }

    /// Returns the hard state of the surviving replica in a forced recovery; `None` if that state is unknown. In a
    /// forced recovery, the partition has lost its majority, and the replica being opened takes over the survivor's
    /// log.
    fn state_before(&self) -> Option<HardState> {
        self.hard_state_before.filter(|state| !state.is_lost())
    }

    /// Returns the initial hard state for a replica that took over a surviving replica's log after the partition lost
    /// its majority. The result is deterministic, so a crash before it is stored does no harm.
    fn recovered_state(&self, log: &Log) -> HardState {
        let term = self.state_before().map_or(log.last_term(), |state| state.term.max(log.last_term()));
        HardState { term: Term::new(term.get() + RECOVERED_TERMS), vote: None, flushed: log.checkpoint().applied }
    }

    /// Reads the marker file `relaxed` in the replica's directory. Returns whether the replica may have acknowledged
    /// unflushed data: never, since the last reboot, or before the last reboot.
    fn relaxed_in(&self) -> Relaxed {
        let path = self.spec.dir.join(RELAXED_NAME);
        let read = || if self.disk.exists(&path)? { read_note(&*self.disk, &path).map(Some) } else { Ok(None) };
        match read() {
            Ok(None) => Relaxed::Never,
            Ok(Some(note)) if !self.boot_id.is_empty() && note == self.boot_id.as_bytes() => Relaxed::Now,
            Ok(Some(note)) if note == JOURNAL_LOST_NOTE => Relaxed::JournalLost,
            Ok(Some(_)) => Relaxed::Before,
            Err(error) => {
                let error: std::io::Error = error;
                tracing::warn!(
                    tp = %self.spec.tp, %error,
                    "cannot determine whether a replica acknowledged unflushed records: assuming that it did"
                );
                Relaxed::Before
            }
        }
    }
}

/// Encodes the members of a new Raft group.
fn first_members(voters: &[ReplicaId]) -> Bytes {
    Membership::of_voters(voters.to_vec()).encode()
}

/// Whether a replica may have acknowledged unflushed data (relaxed flush mode): never, since the host last booted, or
/// before that boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Relaxed {
    /// The replica has acknowledged only data that it had already flushed.
    Never,
    /// The replica may have acknowledged unflushed data since the host last booted. That data is not lost, because it
    /// is still in the page cache.
    Now,
    /// The replica may have acknowledged unflushed data before the host last booted. That data may be lost.
    Before,
    /// The replica may have acknowledged data that was flushed only in an abandoned journal.
    JournalLost,
}

/// Creates the marker file [`RELAXED_NAME`] in `dir`, to record that the replica may acknowledge unflushed data. The
/// file is durable when this returns.
pub(crate) fn note_relaxed(disk: &Arc<dyn Disk>, dir: &Path, boot_id: &str) -> std::io::Result<()> {
    let (path, new) = (dir.join(RELAXED_NAME), dir.join(format!("{RELAXED_NAME}.new")));
    if disk.exists(&new)? {
        disk.remove_file(&new)?;
    }
    let file = disk.open(&new, OpenMode::CreateNew)?;
    file.write_at(boot_id.as_bytes(), 0)?;
    file.sync_data()?;
    drop(file);
    disk.rename(&new, &path)?;
    disk.sync_dir(dir)
}

/// Removes the marker file [`RELAXED_NAME`] from `dir`, to record that all data is flushed and that the replica
/// acknowledges only flushed data from now on.
pub(crate) fn forget_relaxed(disk: &Arc<dyn Disk>, dir: &Path) -> std::io::Result<()> {
    disk.remove_file(&dir.join(RELAXED_NAME))?;
    disk.sync_dir(dir)
}

/// Passes one log entry to a state machine as if the entry had just been committed.
fn replay<M: Machine>(log: &mut Log, machine: &mut M, index: RaftIndex) -> Result<(), StorageError> {
    let header: BatchHeader = log.header(index)?;
    let term = header.leader_epoch.term().unwrap_or_default();
    let base_offset = header.base_offset;
    let reads_records = machine.reads_records();
    let mut give = |body| machine.committed(&MachineEntry { index, term, base_offset, header: &header, body });
    match log.entry(index)?.body {
        EntryBody::Batch(batch) if reads_records || header.attributes.is_control() => {
            give(MachineBody::Records(&batch))
        }
        EntryBody::Batch(_) => give(MachineBody::Header),
        EntryBody::Control { ctype, payload } => {
            give(MachineBody::Control { ctype, payload: &payload });
            apply_to_log(log, index, ctype, &payload);
        }
    }
    Ok(())
}

fn missing(spec: &ReplicaSpec) -> String {
    format!(
        "the files of replica {} in {} are missing; continue without them or from a backup with `flowstone partition recover`, or delete the topic",
        spec.replica,
        spec.dir.display()
    )
}

/// Records in [`RUNNING_FILE`] that a broker is running. Returns whether the host crashed while an earlier broker
/// process was running. Such a crash may have lost unflushed data.
///
/// After such a crash the file is left unchanged, so that a second crash cannot hide the loss. This function then
/// returns true at every start, until the broker has opened all replicas and stopped cleanly.
pub(crate) fn mark_running(disk: &Arc<dyn Disk>, data_dir: &DataDir, boot_id: &str) -> std::io::Result<bool> {
    let path = data_dir.path().join(RUNNING_FILE);
    if disk.exists(&path)? {
        let before = read_note(&**disk, &path)?;
        if before != STOPPED {
            // If either boot id is unknown, or a crash cut the note short, a loss is assumed.
            return Ok(boot_id.is_empty() || before != boot_id.as_bytes());
        }
        write_running(&*disk.open(&path, OpenMode::ReadWrite)?, boot_id.as_bytes())?;
        return Ok(false);
    }
    write_running(&*disk.open(&path, OpenMode::CreateNew)?, boot_id.as_bytes())?;
    disk.sync_dir(data_dir.path())?;
    Ok(false)
}

fn write_running(file: &dyn DiskFile, says: &[u8]) -> std::io::Result<()> {
    let mut note = says.to_vec();
    note.resize(RUNNING_BYTES.max(says.len()), b' ');
    file.write_at(&note, 0)?;
    file.sync_data()
}

fn read_note(disk: &dyn Disk, path: &Path) -> std::io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut note = vec![0; usize::try_from(file.len()?.min(256)).unwrap_or(256)];
    let length = file.read_at(&mut note, 0)?;
    note.truncate(note[..length].trim_ascii_end().len());
    Ok(note)
}

/// Records in [`RUNNING_FILE`] that the broker stopped cleanly, with all data flushed.
///
/// Does nothing if a replica has not been checked for data loss since an earlier crash of the host. The next start must
/// then still detect that crash. Replicas are checked when they are opened, so they stay unchecked if, for example, the
/// broker never registered with the controller.
pub(crate) fn mark_stopped(data_dir: &DataDir, boot_id: &str) {
    let path = data_dir.path().join(RUNNING_FILE);
    match are_all_checked(data_dir, &path, boot_id) {
        Ok(true) => {}
        Ok(false) => {
            tracing::warn!(
                path = %path.display(),
                "stopped before every replica with possible data loss was opened: the next start checks them"
            );
            return;
        }
        Err(error) => {
            tracing::warn!(
                %error, path = %path.display(),
                "cannot determine whether every replica was opened: the next start assumes that the machine crashed"
            );
            return;
        }
    }
    let file = data_dir.disk().open(&path, OpenMode::ReadWrite);
    if let Err(error) = file.and_then(|file| write_running(&*file, STOPPED)) {
        tracing::warn!(%error, path = %path.display(), "cannot record that the broker stopped cleanly");
    }
}

/// Returns true if no replica still has to be checked for data lost in a host crash. That is the case if the host did
/// not crash, or if every replica that may have lost unflushed data has been opened since. Opening a replica performs
/// the check. `running` is the path of `RUNNING_FILE`, the file that reveals such a crash.
fn are_all_checked(data_dir: &DataDir, running: &Path, boot_id: &str) -> std::io::Result<bool> {
    let disk = &**data_dir.disk();
    if read_note(disk, running)? == boot_id.as_bytes() {
        return Ok(true);
    }
    for tp in data_dir.replicas().map_err(std::io::Error::other)? {
        let note = data_dir.replica_dir(tp).join(RELAXED_NAME);
        if disk.exists(&note)? && read_note(disk, &note)? != boot_id.as_bytes() {
            return Ok(false);
        }
    }
    Ok(true)
}
