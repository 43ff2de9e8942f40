//! [`Port`]: the inbox and memory budget of a shard (a thread that runs replicas), and the messages that a shard
//! accepts.

pub(crate) mod inbox;

use std::ops::Range;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use flowstone_protocol::{BrokerId, Error, Offset, RaftIndex, ReplicaId, TopicPartition};
use flowstone_storage::hard_state::HardStateFlushDone;
use flowstone_storage::{
    CheckpointDone, Compaction, CompactionStep, FlushDone, FlushJob, HardState, Install, KeptLog, OffsetCopy,
    OffsetRange, ReadError, Repair, RepairDone, Scrubbed, StorageError,
};

use self::inbox::Inbox;
use crate::archive::KeptLocal;
use crate::effects::{Counted, Event, Fetched};
use crate::metrics::Counters;
use crate::opening::{Opened, SurveyJob};
use crate::reply::{ByteBudget, Reply};
use crate::request::{ReplicaSpec, SoftStates};
use crate::shard::state::comparing::{Stage, Turn};
use crate::state_machine::Machine;
use crate::status_cell::StatusCell;
use crate::transport::{GroupMessage, PullAnswer, PullRequest};
use crate::vanished::Looked;

/// State that a shard (a thread that runs replicas) shares with the threads that send it messages.
#[derive(Debug)]
pub(crate) struct Port<M: Machine> {
    pub(crate) inbox: Inbox<Message<M>>,
    pub(crate) budget: ByteBudget,
    /// Total size in bytes of the messages from other brokers that are waiting in the inbox.
    pub(crate) peer_bytes: AtomicUsize,
    pub(crate) counters: Counters,
}

impl<M: Machine> Port<M> {
    pub(crate) fn new(requests_max: usize, bytes_max: usize) -> Self {
        Self {
            inbox: Inbox::new(requests_max),
            budget: ByteBudget::new(bytes_max),
            peer_bytes: AtomicUsize::new(0),
            counters: Counters::default(),
        }
    }
}

/// Key by which messages address a replica in its shard (the thread that runs the replica). It consists of an index
/// into the shard's table of replicas, and a generation (`life`) that increases when that table entry is reused.
/// Messages with an old generation are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct SlotKey {
    pub(crate) index: u32,
    pub(crate) life: u32,
}

/// Message to a shard.
#[derive(Debug)]
pub(crate) enum Message<M: Machine> {
    Event {
        slot: SlotKey,
        event: Event<M>,
    },
    Open {
        spec: Box<ReplicaSpec>,
        machine: M,
        opened: Reply<Result<OpenedSlot, Error>>,
    },
    Close {
        tp: TopicPartition,
        delete_files: bool,
        closed: Reply<()>,
    },
    /// The files of a replica that was closed have been deleted.
    Forget {
        tp: TopicPartition,
        replica: ReplicaId,
    },
    Opened {
        slot: SlotKey,
        outcome: Opened<M>,
    },
    Flushed {
        slot: SlotKey,
        done: FlushDone,
        took: Duration,
    },
    /// The journal has made the flushes in `done` durable. It could not take those in `refused`.
    Journaled {
        done: Vec<(SlotKey, FlushDone)>,
        refused: Vec<(SlotKey, FlushJob)>,
        took: Duration,
    },
    CheckpointWritten {
        slot: SlotKey,
        done: CheckpointDone,
    },
    Removed {
        slot: SlotKey,
    },
    HardStatesFlushed {
        /// Number of the flushed file. A shard stores the Raft hard states (terms and votes) of its replicas in
        /// numbered files.
        file: u32,
        /// `None` if it was another shard's flush, for whose end this shard waits.
        done: Option<HardStateFlushDone>,
    },
    /// A replica's log has been closed. The field `says` is the replica's final Raft hard state, if any. `is_clean` is
    /// false if closing failed, or if acknowledged data may not have reached the disk.
    LogClosed {
        slot: SlotKey,
        says: Option<HardState>,
        is_clean: bool,
    },
    Peers {
        from: BrokerId,
        messages: Vec<GroupMessage>,
        bytes: usize,
    },
    Unreachable {
        broker: BrokerId,
    },
    PeerGone {
        broker: BrokerId,
    },
    ServePull {
        request: PullRequest,
        reply: Reply<Result<PullAnswer, Error>>,
    },
    ReadOffsets {
        slot: SlotKey,
        offsets: Range<Offset>,
        max_bytes: usize,
        reply: Reply<Result<OffsetRange, Error>>,
    },
    Survey {
        slot: SlotKey,
        reply: Reply<Result<SurveyJob, Error>>,
    },
    /// Replicas may delete archived segments for this time from now on.
    AllowOffloading(Duration),
    /// Replicas must keep these records, although catalogs cover them.
    KeepLocal(Arc<KeptLocal>),
    /// A look for vanished files has ended. The error has advice about a data directory that is away.
    Looked(Result<Looked, String>),
    /// A read found damaged data at this offset.
    Corrupt {
        slot: SlotKey,
        offset: Offset,
    },
    Pulled {
        slot: SlotKey,
        number: u64,
        answer: Result<PullAnswer, Error>,
    },
    Installed {
        slot: SlotKey,
        installed: Installed,
    },
    Scrubbed {
        slot: SlotKey,
        scrubbed: Result<Scrubbed, ReadError>,
        /// Whether the log was checked for damage because a read had found some. False if the check was part of the
        /// periodic background scan (scrubbing).
        by_read: bool,
    },
    Compared {
        turn: Box<Turn>,
        stage: Stage,
    },
    Repaired {
        slot: SlotKey,
        /// Sequence number of the repair step that produced this result. A repair of a damaged log consists of steps,
        /// each a request to another broker or a background job. Results of outdated steps are ignored.
        number: u64,
        outcome: Repaired,
    },
    Compacted {
        slot: SlotKey,
        compaction: Box<Compaction>,
        stepped: Result<CompactionStep, StorageError>,
    },
    Fetched {
        slot: SlotKey,
        fetched: Fetched,
    },
    Counted {
        slot: SlotKey,
        counted: Counted,
    },
    Noted {
        slot: SlotKey,
        relaxed: RelaxedNote,
    },
    SetPeers {
        slot: SlotKey,
        peers: Arc<[(ReplicaId, BrokerId)]>,
    },
    SoftStates {
        reply: Reply<SoftStates>,
    },
    Shutdown {
        done: mpsc::Sender<bool>,
    },
}

impl<M: Machine> Message<M> {
    /// Rejects the message: sends `error` to the caller that is waiting for a reply, if any.
    pub(crate) fn refuse(self, error: &Error) {
        match self {
            Self::Event { event, .. } => {
                if let Some(answer) = event.refused(error.clone()) {
                    answer.send();
                }
            }
            Self::Open { opened, .. } => opened.send(Err(error.clone())),
            Self::Close { closed, .. } => closed.send(()),
            Self::ServePull { reply, .. } => reply.send(Err(error.clone())),
            Self::ReadOffsets { reply, .. } => reply.send(Err(error.clone())),
            Self::Survey { reply, .. } => reply.send(Err(error.clone())),
            Self::Shutdown { done } => {
                let _ = done.send(true);
            }
            Self::Opened { .. }
            | Self::Flushed { .. }
            | Self::Journaled { .. }
            | Self::CheckpointWritten { .. }
            | Self::Removed { .. }
            | Self::Forget { .. }
            | Self::HardStatesFlushed { .. }
            | Self::Peers { .. }
            | Self::Unreachable { .. }
            | Self::PeerGone { .. }
            | Self::SetPeers { .. }
            | Self::SoftStates { .. }
            | Self::AllowOffloading(_)
            | Self::KeepLocal(_)
            | Self::Looked(_)
            | Self::Corrupt { .. }
            | Self::Fetched { .. }
            | Self::Counted { .. }
            | Self::Noted { .. }
            | Self::Pulled { .. }
            | Self::Installed { .. }
            | Self::Scrubbed { .. }
            | Self::Compared { .. }
            | Self::Repaired { .. }
            | Self::Compacted { .. }
            | Self::LogClosed { .. } => {}
        }
    }
}

/// Result of opening a replica: its key and its status. The key identifies the replica in messages to its shard (the
/// thread that runs the replica). Any thread can read the status.
#[derive(Debug)]
pub(crate) struct OpenedSlot {
    pub(crate) slot: SlotKey,
    pub(crate) status: Arc<StatusCell>,
}

/// State of the marker file that shows that a replica may have acknowledged unflushed data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RelaxedNote {
    Not,
    There,
    /// A background job is creating or removing the replica's marker file. The existence of that file means that the
    /// replica may have acknowledged unflushed data.
    Changing,
    /// Creating or removing the replica's marker file failed, so the file may or may not exist. The file marks a
    /// replica that may have acknowledged unflushed data. Reopening the replica checks again whether the file exists.
    Unknown,
}

/// Result of a background disk job that installs part of a snapshot.
#[derive(Debug)]
pub(crate) enum Installed {
    /// The snapshot transfer is still in progress. Carries an error if storage rejected the most recently received
    /// chunk of the snapshot.
    Goes(Box<Install>, Option<StorageError>),
    /// The snapshot transfer has started. The second field holds the receiving replica's existing log, if the transfer
    /// may reuse that log. Entries that are copied from it need not be fetched from another broker.
    Begun(Box<Install>, Option<Box<KeptLog>>),
    /// A job of the snapshot transfer has copied entries from the receiving replica's existing log on disk. The
    /// transfer need not fetch these entries from another broker.
    Copied(Box<Copied>),
    /// The snapshot transfer failed. To continue, it must be resumed from the progress that is saved on the disk.
    Broken(StorageError),
    /// The snapshot transfer is complete.
    Done,
    /// The snapshot transfer was abandoned and its files were removed. The replica continues with the log that it had
    /// before the transfer.
    GivenUp,
}

/// Result of a job that saves network traffic in a snapshot transfer: the job takes entries from the log that was
/// already in the replica's directory, instead of fetching them from another broker.
#[derive(Debug)]
pub(crate) struct Copied {
    pub(crate) install: Box<Install>,
    /// The replica's log from before the snapshot transfer. The transfer copies entries from this log instead of
    /// fetching them. `None` once this log has no more usable entries.
    pub(crate) kept: Option<Box<KeptLog>>,
    pub(crate) bytes: u64,
    /// Last Raft index that the snapshot transfer must fetch from other replicas before it tries the replica's existing
    /// log again. Set if the job reached a gap in that log, and the log may have usable entries after the gap.
    pub(crate) missing: Option<RaftIndex>,
    /// Disk-full error that interrupted a snapshot transfer while it was reusing entries from the replica's existing
    /// log. `None` if the disk is not full.
    pub(crate) refused: Option<StorageError>,
}

/// Result of one job that repairs damaged log data.
#[derive(Debug)]
pub(crate) enum Repaired {
    /// Another broker's response to a request for intact log data. The repair uses this data to replace a damaged part
    /// of the local log.
    Answered(Result<PullAnswer, Error>),
    /// Result of writing one chunk of another replica's data to the file that will replace a damaged segment file.
    /// Carries an error if the write failed.
    Taken(Work, Option<StorageError>),
    /// The repair of a damaged segment file is over: a repaired file has replaced it, or the replacement failed.
    Ended(RepairDone),
}

#[derive(Debug)]
pub(crate) enum Work {
    /// Repair that fetches the original Raft entries from another replica.
    Entries(Box<Repair>),
    /// Repair that fetches a range of offsets from another replica and stores it as compacted segments. Records that
    /// compaction has removed on that replica are not restored.
    Offsets(Box<OffsetCopy>),
}
