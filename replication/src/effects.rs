//! Input ([`Event`]) and output ([`Effects`]) of [`Replica::step`](crate::Replica::step), the function that drives a
//! replica.

use bytes::Bytes;
use flowstone_protocol::{
    Error, ErrorCode, LeaderEpoch, Marker, Offset, ProducerId, RaftIndex, ReplicaId, Term, Timestamp,
};
use flowstone_storage::read::LookupTicket;
use flowstone_storage::{
    AbortedRecords, CheckpointDone, CheckpointJob, Cleanness, CountTicket, FlushDone, FlushJob, HardState, LogEntry,
    ReadError, ReadTicket, RecordCount, StorageError, VisibleFromEnd,
};

use crate::archive::ArchiveRequest;
use crate::keys::KeyRequest;
use crate::membership::MembershipChange;
use crate::peer::PeerMessage;
use crate::reply::{Permit, Reply};
use crate::request::{
    FoundOffset, GroupStatus, OffsetQuery, Produce, Produced, ReadAnswer, ReadRequest, Reconfigure, TrimTo,
};
use crate::state_machine::Machine;
use crate::writers::{WritersAnswer, WritersRequest};

/// Input to [`Replica::step`](crate::Replica::step): a request, a peer message, a tick, or the result of a background
/// job.
#[derive(Debug)]
pub enum Event<M: Machine> {
    /// Start an election now instead of at the election timeout. Used for a group's only voter, which has no leader to
    /// wait for.
    Campaign,
    /// Append a client's batch.
    Produce(Produce),
    /// Execute a command of a coordinator, such as a commit of consumer offsets.
    Command {
        /// Command for the replica's state machine.
        command: M::Command,
        /// Channel for the state machine's reply to the command.
        reply: Reply<Result<M::Reply, Error>>,
    },
    /// Read record batches.
    Read {
        /// First offset to read, size limit and other options of the read.
        request: ReadRequest,
        /// Channel on which the record batches that were read are sent.
        reply: Reply<Result<ReadAnswer, Error>>,
    },
    /// Look up an offset, for example by timestamp.
    ListOffset {
        /// Which offset to look up.
        query: OffsetQuery,
        /// Channel for the result of the offset lookup.
        reply: Reply<Result<Option<FoundOffset>, Error>>,
    },
    /// Move the log start, which deletes older records.
    Trim {
        /// Where to move the log start.
        to: TrimTo,
        /// Channel for the result of the trim: the new log start offset, or an error.
        reply: Reply<Result<Offset, Error>>,
    },
    /// Append a transaction's commit or abort marker to this partition.
    Marker {
        /// Marker to append, which identifies the transaction and says whether it commits or aborts.
        marker: Marker,
        /// Gets `Ok` as soon as this leader's log has the marker. Dropped if the marker is refused.
        appended: Option<Reply<Result<(), Error>>>,
        /// Channel for the result, which is sent once the marker is committed.
        reply: Reply<Result<(), Error>>,
    },
    /// Append a copier's batches, or change who may append.
    Writers {
        /// What to append.
        request: WritersRequest,
        /// Share of the shard thread's memory budget that the request occupies.
        permit: Permit,
        /// Channel for the result, which is sent once all that it reports is committed.
        reply: Reply<Result<WritersAnswer, Error>>,
    },
    /// Change settings of the running replica.
    Reconfigure(Reconfigure),
    /// Change the members of the Raft group.
    ChangeMembership {
        /// Change of a single replica's membership.
        change: MembershipChange,
        /// Channel for the result of the membership change. The result is sent once the change is applied.
        reply: Reply<Result<(), Error>>,
    },
    /// Transfer leadership to another replica.
    TransferLeader {
        /// Replica that should lead. `None` for the most suitable one.
        to: Option<ReplicaId>,
        /// Channel for the result, which is sent once another replica leads or the transfer has failed.
        reply: Reply<Result<(), Error>>,
    },
    /// Return the status of the Raft group.
    Group {
        /// Channel on which the Raft group's status is sent.
        reply: Reply<Result<GroupStatus, Error>>,
    },
    /// A request for the high watermark. The leader answers once a majority has confirmed that it is still the leader.
    ReadIndex {
        /// Channel on which the high watermark is sent, once a majority has confirmed the leader.
        reply: Reply<Result<Offset, Error>>,
    },
    /// A request of the archive.
    Archive(ArchiveRequest),
    /// A request about single keys.
    Key(KeyRequest),
    /// The listed peer replicas are on a broker that is currently unreachable. Messages sent to them are lost.
    Unreachable(Vec<ReplicaId>),
    /// The process of the leader's broker has exited. This follower should start an election without waiting for the
    /// full election timeout.
    LeaderGone,
    /// Result of a disk read that [`Effects::fetches`] requested: log entries that the leader must send to a follower.
    Fetched(Fetched),
    /// Result of a background count of the log's records.
    Counted(Counted),
    /// Committed batches copied from another replica, to be appended as if the leader had sent them.
    Pulled(Pulled),
    /// Another replica has committed an entry with this index and term.
    CommittedElsewhere {
        /// Index of the entry.
        index: RaftIndex,
        /// Term of the entry.
        term: Term,
    },
    /// Completion of the log flush that [`Effects::flush`] requested.
    Flushed(FlushDone),
    /// All hard-state writes (term and vote) up to and including this sequence number are flushed.
    HardStateFlushed(HardStateNumber),
    /// The checkpoint write that [`Effects::checkpoint`] requested has finished.
    CheckpointWritten(CheckpointDone),
    /// One tick of the logical clock that drives Raft's election timeout. A Raft group with a single replica needs no
    /// ticks.
    Tick,
    /// Message from another replica of the Raft group.
    Peer(PeerMessage),
    /// Delete the segments whose retention has expired, and retry a failed checkpoint. The leader's clock decides what
    /// has expired. Also delete archived segments that are beyond the local retention.
    Retain,
    /// The disk seems to have free space again, so the replica should retry writes that were refused because the disk
    /// was full.
    DiskSpaceAvailable,
    /// Flush the log entries that are written but not flushed yet. Needed with [`crate::FlushMode::Relaxed`], where
    /// entries are acknowledged before they are flushed.
    FlushNow,
    /// Write a checkpoint even if no checkpoint is due.
    CheckpointNow,
    /// Count the log's records again, because some log files were replaced.
    Recount,
    /// Drop abandoned reads: reads that are queued for new records, but whose callers have stopped waiting.
    DropAbandoned,
}

impl<M: Machine> Event<M> {
    /// Builds an error response with `error` for the request that this event carries. Returns `None` if the event
    /// expects no response.
    pub(crate) fn refused(self, error: Error) -> Option<Answer<M>> {
        Some(match self {
            Self::Produce(Produce { reply, permit, .. }) => Answer::Produce { reply, result: Err(error), permit },
            Self::Command { reply, .. } => Answer::Command { reply, result: Err(error) },
            Self::Read { reply, .. } => Answer::Read { reply, result: Err(error) },
            Self::ListOffset { reply, .. } => Answer::ListOffset { reply, result: Err(error) },
            Self::Trim { reply, .. } => Answer::Trim { reply, result: Err(error) },
            Self::Marker { reply, .. } => Answer::Marker { reply, result: Err(error) },
            Self::Writers { reply, permit, .. } => Answer::Writers { reply, result: Err(error), permit },
            Self::ChangeMembership { reply, .. } | Self::TransferLeader { reply, .. } => {
                Answer::ChangeMembership { reply, result: Err(error) }
            }
            Self::Group { reply } => Answer::Group { reply, result: Err(error) },
            Self::ReadIndex { reply } => Answer::ReadIndex { reply, result: Err(error) },
            Self::Archive(request) => Answer::Archive(request.refused(error)),
            Self::Key(request) => Answer::Key(request.refused(error)),
            Self::Campaign
            | Self::Unreachable(_)
            | Self::LeaderGone
            | Self::Fetched(_)
            | Self::Counted(_)
            | Self::Pulled(_)
            | Self::CommittedElsewhere { .. }
            | Self::Reconfigure(_)
            | Self::Flushed(_)
            | Self::HardStateFlushed(_)
            | Self::CheckpointWritten(_)
            | Self::Tick
            | Self::Peer(_)
            | Self::Retain
            | Self::DiskSpaceAvailable
            | Self::FlushNow
            | Self::CheckpointNow
            | Self::Recount
            | Self::DropAbandoned => return None,
        })
    }
}

/// Sequence number of a write of a replica's hard state (term and vote). Once the write is flushed, the replica
/// receives this number in `Event::HardStateFlushed`. Numbering restarts whenever the replica is opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HardStateNumber(pub(crate) u64);

/// Actions that `Replica::step` asks its caller to perform, such as sending messages and flushing the log. The caller
/// may perform them at once and in any order.
///
/// Messages and answers that must wait for a flush are not included until that flush is done. They appear in the fields
/// `send_flushed` and `answers`, in their original order, when `Replica::step` handles [`Event::Flushed`] or
/// [`Event::HardStateFlushed`].
#[derive(Debug)]
#[must_use = "the replica waits forever unless the flush is run"]
pub struct Effects<M: Machine> {
    /// Messages to other replicas that can be sent at once, without waiting for this replica's log to be flushed.
    pub send_now: Vec<PeerMessage>,
    /// Messages to other replicas that had to wait for a flush that has now completed: votes, and a follower's
    /// responses to the leader.
    pub send_flushed: Vec<PeerMessage>,
    /// Term and vote that the caller must append to the hard-state file and flush. The caller must then pass
    /// [`Event::HardStateFlushed`] to the replica.
    pub hard_state: Option<(HardStateNumber, HardState)>,
    /// Hard state to store because the log's flushed index has changed. Besides term and vote, the hard state records
    /// the index up to which the log is flushed. The caller must append the state to the hard-state file, and flush
    /// that file within a second. No other effect waits for this write.
    pub flushed: Option<HardState>,
    /// Job that flushes every log entry written so far. The caller must run it, and then pass [`Event::Flushed`] to the
    /// replica. At most one flush of a log is in progress.
    pub flush: Option<FlushOrder>,
    /// Job that writes a checkpoint of the replica's state. The caller must run it, and then pass
    /// [`Event::CheckpointWritten`] to the replica. At most one checkpoint of a replica is in progress.
    pub checkpoint: Option<CheckpointJob>,
    /// Answers to send to callers.
    pub answers: Vec<Answer<M>>,
    /// Read requests that need record batches from the disk. The caller must pass each request to a thread pool. The
    /// pool reads the batches and sends the response.
    pub tickets: Vec<ReadOrder>,
    /// Offset lookups that need the disk or take long. A thread pool runs them and sends the answers.
    pub lookups: Vec<LookupOrder>,
    /// Disk reads of log entries that followers need. The caller must run each on a thread pool, and pass the result to
    /// the replica as [`Event::Fetched`].
    pub fetches: Vec<FetchOrder>,
    /// Job that counts the log's records, to run on a thread pool. Its result must come back as [`Event::Counted`].
    pub count: Option<CountOrder>,
    /// The leader's request that this replica catch up by snapshot transfer, because the leader cannot send the missing
    /// entries as ordinary appends. This replica must copy the committed log up to the Raft index in the request.
    pub offered: Option<SnapshotRequest>,
    /// Whether this replica is giving up leadership because a flush on the local disk takes too long.
    pub is_disk_slow: bool,
    /// Whether a change of the group's members was applied. The other replicas must learn of its commit at once: if
    /// the leader fails before, they may wait for its vote.
    pub has_new_members: bool,
    /// Error that stopped the replica; `None` while it is running. A stopped replica must not be used again. `answers`
    /// then holds an error response for every request that was still waiting.
    pub ended: Option<Ended>,
}

impl<M: Machine> Default for Effects<M> {
    fn default() -> Self {
        Self {
            send_now: Vec::new(),
            send_flushed: Vec::new(),
            hard_state: None,
            flushed: None,
            flush: None,
            checkpoint: None,
            answers: Vec::new(),
            tickets: Vec::new(),
            lookups: Vec::new(),
            fetches: Vec::new(),
            count: None,
            offered: None,
            is_disk_slow: false,
            has_new_members: false,
            ended: None,
        }
    }
}

/// Error that stopped a replica. The replica must be reopened, or replaced if it is outdated or has diverged.
#[derive(Debug)]
pub enum Ended {
    /// A write, a flush or a read of the log failed.
    Storage(StorageError),
    /// The Raft crate panicked on a state that it considers impossible.
    Panicked(String),
    /// The Raft term has reached the highest value that the log can store.
    TermExhausted(Term),
    /// The hard-state file could not be written or flushed.
    HardState(String),
    /// Another program has deleted, moved or replaced the replica's files.
    Vanished(String),
    /// The data directory has come into doubt while the replica ran.
    InDoubt,
    /// The leader counts entries that the replica no longer has: its files are an older copy.
    Outdated {
        /// Offset at which the replica's log ends.
        end: Offset,
    },
    /// The replica has committed entries that the leader lacks.
    Diverged {
        /// First offset that is known to differ. The logs may part earlier.
        from: Offset,
        /// Offset after the last record that the leader lacks.
        end: Offset,
    },
    /// A comparison has found that a majority of the voters has other records.
    Outvoted {
        /// An offset at which they differ from this replica.
        offset: Offset,
    },
}

impl std::fmt::Display for Ended {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Storage(error) => error.fmt(f),
            Self::Panicked(message) => write!(f, "the Raft implementation failed: {message}"),
            Self::TermExhausted(term) => write!(f, "term {term} is the highest that a log can store"),
            Self::HardState(message) | Self::Vanished(message) => f.write_str(message),
            Self::InDoubt => f.write_str("the data directory may be an older copy"),
            Self::Outdated { end } => write!(
                f,
                "the replica's files are older than what it has acknowledged, as after a restore from a copy: its \
                 log ends at offset {end}"
            ),
            Self::Outvoted { offset } => write!(f, "a majority of the replicas has other records at offset {offset}"),
            Self::Diverged { from, end } => write!(
                f,
                "the leader lacks this replica's records from offset {from} or earlier to before offset {end}: it was \
                 elected with the vote of a broker whose data directory was restored from an older copy"
            ),
        }
    }
}

/// A response to a request, with the channel to send it on.
#[derive(Debug)]
pub enum Answer<M: Machine> {
    /// Response to a produce request.
    Produce {
        /// Channel on which the result of the produce request is sent.
        reply: Reply<Result<Produced, Error>>,
        /// Offset of the appended batch, or the error.
        result: Result<Produced, Error>,
        /// Share of the memory budget that the request occupies. It is released when the answer is sent.
        permit: Permit,
    },
    /// Response to a command for the replica's state machine, such as a commit of consumer offsets.
    Command {
        /// Channel on which the result of the state machine's command is sent.
        reply: Reply<Result<M::Reply, Error>>,
        /// The state machine's reply to the command, or the error with which the command failed.
        result: Result<M::Reply, Error>,
    },
    /// Response to a read.
    Read {
        /// Channel on which the result of the read is sent.
        reply: Reply<Result<ReadAnswer, Error>>,
        /// Record batches, or the error.
        result: Result<ReadAnswer, Error>,
    },
    /// Response to an offset lookup.
    ListOffset {
        /// Channel on which the result of the offset lookup is sent.
        reply: Reply<Result<Option<FoundOffset>, Error>>,
        /// Result of the offset lookup; `Ok(None)` if no record matches the query.
        result: Result<Option<FoundOffset>, Error>,
    },
    /// Response to a request to move the log start.
    Trim {
        /// Channel on which the new log start offset, or the error, is sent.
        reply: Reply<Result<Offset, Error>>,
        /// New log start offset, or the error with which the request failed.
        result: Result<Offset, Error>,
    },
    /// Response to a request to append a transaction's marker.
    Marker {
        /// Channel on which the result of appending the transaction marker is sent.
        reply: Reply<Result<(), Error>>,
        /// `Ok` if the transaction marker was appended, or else the error.
        result: Result<(), Error>,
    },
    /// Response to a copier's append, or to a change of who may append.
    Writers {
        /// Channel on which the result is sent.
        reply: Reply<Result<WritersAnswer, Error>>,
        /// The log's end and who may append, or the error.
        result: Result<WritersAnswer, Error>,
        /// Share of the memory budget that the request occupies. It is released when the answer is sent.
        permit: Permit,
    },
    /// Response to a change of members or to a leadership transfer.
    ChangeMembership {
        /// Channel on which the result of the membership change or leadership transfer is sent.
        reply: Reply<Result<(), Error>>,
        /// `Ok` if the membership change or leadership transfer succeeded, or else the error.
        result: Result<(), Error>,
    },
    /// Response to a request for the Raft group's status.
    Group {
        /// Channel on which the Raft group's status is sent.
        reply: Reply<Result<GroupStatus, Error>>,
        /// Status of the Raft group, or the error.
        result: Result<GroupStatus, Error>,
    },
    /// Response to a ReadIndex request: the high watermark, after a majority has confirmed the leader.
    ReadIndex {
        /// Channel on which the result of the ReadIndex request is sent.
        reply: Reply<Result<Offset, Error>>,
        /// Result of the ReadIndex request: the high watermark, or an error. A majority has confirmed the leader before
        /// a high watermark is returned.
        result: Result<Offset, Error>,
    },
    /// Response to a request of the archive. The reply already holds its result.
    Archive(Reply<()>),
    /// Response to a request about single keys. The reply already holds its result.
    Key(Reply<()>),
}

impl<M: Machine> Answer<M> {
    /// Sends the response on its channel.
    pub fn send(self) {
        match self {
            Self::Produce { reply, result, permit } => {
                // The permit is released first, so that the caller finds its share of the budget free when the answer
                // wakes it.
                drop(permit);
                reply.send(result);
            }
            Self::Writers { reply, result, permit } => {
                drop(permit);
                reply.send(result);
            }
            Self::Command { reply, result } => reply.send(result),
            Self::Read { reply, result } => reply.send(result),
            Self::ListOffset { reply, result } => reply.send(result),
            Self::Trim { reply, result } => reply.send(result),
            Self::Marker { reply, result } => reply.send(result),
            Self::ChangeMembership { reply, result } => reply.send(result),
            Self::Group { reply, result } => reply.send(result),
            Self::ReadIndex { reply, result } => reply.send(result),
            Self::Archive(reply) | Self::Key(reply) => reply.send(()),
        }
    }
}

/// A flush of a log, to run on a thread pool.
#[derive(Debug)]
pub struct FlushOrder {
    /// Job that flushes the log's files.
    pub job: FlushJob,
    /// Bytes of batches that the flush writes to the disk. On a leader, control batches are not counted, as they are
    /// small.
    pub bytes: u64,
}

/// A read of record batches that needs the disk.
#[derive(Debug)]
pub struct ReadOrder {
    /// Prepared disk read. Running it returns the requested record batches.
    pub ticket: ReadTicket,
    /// Channel on which the record batches are sent once they are read from the disk.
    pub reply: Reply<Result<ReadAnswer, Error>>,
    /// Log start offset to include in the response to the read.
    pub log_start: Offset,
    /// High watermark to include in the response to the read.
    pub high_watermark: Offset,
    /// Last stable offset to include in the response to the read.
    pub last_stable_offset: Offset,
    /// Producer id and first offset of each aborted transaction that may have batches in the result of the read.
    pub aborted: Vec<(ProducerId, Offset)>,
    /// How far the segments of `ticket` are compacted.
    pub cleanness: Cleanness,
}

impl ReadOrder {
    /// Reads the batches, blocking on the disk. Returns the response and the channel to send it on.
    pub fn run(self) -> (Reply<Result<ReadAnswer, Error>>, Result<ReadAnswer, ReadError>) {
        let Self { ticket, reply, log_start, high_watermark, last_stable_offset, mut aborted, cleanness } = self;
        let answer = ticket.run().map(|bytes| {
            aborted.retain(|(_, first)| *first < bytes.next);
            // The answer may be kept for a while until its reader takes it.
            aborted.shrink_to_fit();
            ReadAnswer {
                bytes,
                log_start,
                high_watermark,
                last_stable_offset,
                aborted,
                tombstones_removed_to: cleanness.dropped_to,
                clean_to: cleanness.clean_to,
                archived: None,
            }
        });
        (reply, answer)
    }
}

/// An offset lookup that is run on a thread pool, because it reads the disk or is slow.
#[derive(Debug)]
pub struct LookupOrder {
    /// Offset lookup to run on a thread pool.
    pub work: LookupWork,
    /// Channel for the result of the offset lookup.
    pub reply: Reply<Result<Option<FoundOffset>, Error>>,
    /// Leader epoch to include in the response to the offset lookup.
    pub leader_epoch: LeaderEpoch,
}

impl LookupOrder {
    /// Runs the lookup, which blocks on the disk, and sends the result on `reply`. Does nothing if the requester has
    /// stopped waiting for the result. Returns the offset of the damage if the lookup ran into damaged log data.
    pub fn run(self) -> Option<Offset> {
        let Self { work, reply, leader_epoch } = self;
        if reply.is_abandoned() {
            return None;
        }
        let found = match work {
            LookupWork::Find(ticket) => ticket.run().map(|found| {
                found.map(|found| FoundOffset {
                    offset: found.offset,
                    timestamp: found.timestamp,
                    leader_epoch: found.epoch,
                    records: None,
                    bytes: None,
                })
            }),
            LookupWork::FindVisible(search) => search.run().map(|found| {
                found.map(|found| FoundOffset {
                    offset: found.offset,
                    timestamp: Timestamp::NONE,
                    leader_epoch,
                    records: None,
                    bytes: None,
                })
            }),
            LookupWork::Count { from, records, aborted_records } => records.wait().and_then(|records| {
                let records = Some(records.saturating_sub(aborted_records.count()?));
                Ok(Some(FoundOffset { offset: from, timestamp: Timestamp::NONE, leader_epoch, records, bytes: None }))
            }),
        };
        let rot = match &found {
            Err(ReadError::Corrupt { offset, .. }) => Some(*offset),
            _ => None,
        };
        reply.send(found.map_err(|error| read_error(&error)));
        rot
    }
}

/// Kind of an offset lookup that needs the disk.
#[derive(Debug)]
pub enum LookupWork {
    /// Find a record either by timestamp or by counting records back from the end of the log.
    Find(LookupTicket),
    /// Find the nth record from the end of the log, not counting records of aborted transactions.
    FindVisible(VisibleFromEnd),
    /// Count the records from an offset onwards, excluding those of aborted transactions.
    Count {
        /// Offset of the first record to count.
        from: Offset,
        /// Count of all records from the offset `from` onwards, including the records of aborted transactions.
        records: RecordCount,
        /// Job that counts the records of aborted transactions. Its result is subtracted from the count of all records.
        aborted_records: AbortedRecords,
    },
}

/// A leader's request that a follower catch up by snapshot transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotRequest {
    /// Replica id of the leader that told this follower to catch up by snapshot transfer.
    pub leader: ReplicaId,
    /// Raft index of the last entry that the follower must copy in the snapshot transfer.
    pub index: RaftIndex,
    /// Term of the last entry that the follower must copy in the snapshot transfer.
    pub index_term: Term,
}

/// Request to read log entries from the disk, so that the leader can send them to a follower.
#[derive(Debug)]
pub struct FetchOrder {
    /// Index of the first entry to read.
    pub first: RaftIndex,
    /// Index of the last entry to read. Fewer entries are read if `max_bytes` is reached.
    pub last: RaftIndex,
    /// Maximum number of bytes to read. The first entry is returned whatever its size.
    pub max_bytes: u32,
    /// Opaque token from the `raft` crate, which must be passed back to it once the entries are read.
    pub(crate) context: FetchContext,
}

/// Opaque token that the `raft` crate issues for an asynchronous read of log entries and expects back afterwards.
#[derive(Debug)]
pub(crate) struct FetchContext(pub(crate) raft::GetEntriesContext);

impl FetchOrder {
    /// Builds the result of this read request from the entries that were read, or from the read error.
    pub fn done(self, entries: Result<Vec<LogEntry>, ReadError>) -> Fetched {
        Fetched { first: self.first, entries, context: self.context }
    }
}

/// Background job that counts a log's records by reading from the disk. Used when the exact count cannot be taken from
/// an index in memory.
#[derive(Debug)]
pub struct CountOrder {
    pub(crate) ticket: CountTicket,
    /// Sequence number of this record-counting job. If several such jobs are in progress, only the newest job's result
    /// is used.
    pub(crate) number: u64,
    /// Estimate of the record count. The replica uses the estimate until this job returns the exact count.
    pub(crate) about: u64,
}

impl CountOrder {
    /// Counts a log's records. Blocks on disk I/O.
    pub fn run(self) -> Counted {
        Counted { number: self.number, about: self.about, records: self.ticket.run() }
    }
}

/// Result of a background job that counts a log's records ([`CountOrder`]). The exact count replaces an estimate.
#[derive(Debug)]
pub struct Counted {
    pub(crate) number: u64,
    pub(crate) about: u64,
    pub(crate) records: Result<u64, ReadError>,
}

/// Entries that were read from the disk for a follower, or the read error.
#[derive(Debug)]
pub struct Fetched {
    pub(crate) first: RaftIndex,
    pub(crate) entries: Result<Vec<LogEntry>, ReadError>,
    pub(crate) context: FetchContext,
}

/// Committed batches that were copied from another replica's log.
#[derive(Debug, Clone)]
pub struct Pulled {
    /// Raft index of the first entry that was copied from the other replica.
    pub first: RaftIndex,
    /// Raft index that follows the last entry copied from the other replica.
    pub next: RaftIndex,
    /// Index and term of an entry in the local log that was compared with the other replica's committed log, and
    /// matched. The entry is therefore committed, even if the local commit index is still lower. So the copied entries
    /// may be appended right after it.
    pub compared: Option<(RaftIndex, Term)>,
    /// Contiguous batches as stored by the other replica. They are not verified yet.
    pub bytes: Bytes,
}

/// Converts an error of a log read into the error that is sent in the response to the request.
pub(crate) fn read_error(error: &ReadError) -> Error {
    let code = match error {
        ReadError::OutOfRange { offset, log_start, .. } => {
            let (why, to) =
                if offset < log_start { (", as earlier records were deleted", "start") } else { ("", "end") };
            let seek = format!("to continue a consumer group, run `flowstone group seek GROUP --to {to}`");
            return Error::new(ErrorCode::OffsetOutOfRange, format!("{error}{why}; {seek}"));
        }
        ReadError::Corrupt { .. } => ErrorCode::CorruptLog,
        _ => ErrorCode::StorageFailed,
    };
    Error::new(code, error.to_string())
}
