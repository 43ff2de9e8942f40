//! Types of the requests with which the archive reads a replica and changes its catalog.
//!
//! The catalog lists a partition's objects in the archive. This crate never contacts the archive itself.

use std::collections::BTreeMap;

use flowstone_protocol::{ControlFormat, Error, Offset, Term, Timestamp, TopicPartition};
use flowstone_storage::{Catalog, CatalogChange, Checkpoint, Cleanness, Erasures, LogConfig, Settled};

use crate::reply::Reply;

/// Figures of a replica of an archived topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchiveStatus {
    /// First offset that can be read without the archive. At least the log start.
    pub local_start: Offset,
    /// Offset after the catalog's last object. `None` if the catalog is empty.
    pub catalog_end: Option<Offset>,
    /// Number of objects in the catalog.
    pub objects: u32,
    /// Total size of the objects in the catalog.
    pub stored_bytes: u64,
    /// Approximate size of the committed batches above the catalog. 0 if they are only a few control batches and
    /// markers.
    pub pending_bytes: u64,
    /// Time since which records wait for their upload. It starts again after each upload and each opening of the
    /// replica. `None` if no record waits.
    pub pending_since: Option<Timestamp>,
    /// Whether the partition remembers half as many aborted transactions as it can.
    pub has_many_aborts: bool,
}

/// State of a leader from which uploads and the compaction of objects are planned.
#[derive(Debug, Clone)]
pub struct ArchiveState {
    /// Term in which the replica leads.
    pub term: Term,
    /// The catalog after all applied entries.
    pub catalog: Catalog,
    /// The erased keys after all applied entries.
    pub erasures: Erasures,
    /// First offset that can be read.
    pub log_start: Offset,
    /// First offset in the log's files. It may be below the log start.
    pub local_start: Offset,
    /// Base offset of the first batch in the files that has an offset from the log start on.
    pub first_batch: Offset,
    /// First offset of the next object: the catalog's end, or `first_batch` if the catalog is empty.
    pub upload_from: Offset,
    /// Exclusive end of the committed records.
    pub high_watermark: Offset,
    /// First offset of the oldest open transaction; the high watermark if none is open.
    pub last_stable_offset: Offset,
    /// See [`ArchiveStatus::pending_bytes`].
    pub pending_bytes: u64,
    /// See [`ArchiveStatus::pending_since`].
    pub pending_since: Option<Timestamp>,
    /// Compaction progress of the local log.
    pub cleanness: Cleanness,
    /// Offset up to which the partition should be compacted now, because it remembers many aborted transactions.
    pub wants_clean_to: Option<Offset>,
    /// Offset from which a queue or a table keeps the records from compaction.
    pub held_from: Option<Offset>,
    /// Settings of the log.
    pub config: LogConfig,
    /// Whether control batches take an offset.
    pub control_format: ControlFormat,
}

/// A partition's part of a backup: its state after all entries that the leader has applied.
#[derive(Debug, Clone)]
pub struct Cut {
    /// The leader's state at the moment of the cut.
    pub state: ArchiveState,
    /// Checkpoint that ends at the high watermark of `state`. It exists only in memory.
    pub checkpoint: Checkpoint,
}

/// A request that only a leader answers. The methods of [`ReplicaHandle`](crate::ReplicaHandle) describe them.
#[derive(Debug)]
pub enum ArchiveRequest {
    /// Return the leader's state.
    State(Reply<Result<ArchiveState, Error>>),
    /// Return how the partition's transactions have ended, if the replica leads in this term.
    Settled(Term, Reply<Result<Settled, Error>>),
    /// Change the catalog, if the replica leads in this term.
    Change(Term, Box<CatalogChange>, Reply<Result<bool, Error>>),
    /// Return a checkpoint of all applied entries.
    Cut(Reply<Result<Cut, Error>>),
    /// Flush the log, and return the high watermark once a majority has confirmed that the replica leads in this term.
    Confirm(Term, Reply<Result<Offset, Error>>),
}

impl ArchiveRequest {
    /// Returns the term in which the replica must lead, if the request names one.
    pub(crate) fn term(&self) -> Option<Term> {
        match self {
            Self::Settled(term, _) | Self::Change(term, ..) | Self::Confirm(term, _) => Some(*term),
            Self::State(_) | Self::Cut(_) => None,
        }
    }

    /// Returns a reply that answers the request with `error`.
    pub(crate) fn refused(self, error: Error) -> Reply<()> {
        match self {
            Self::State(reply) => reply.with(Err(error)),
            Self::Settled(_, reply) => reply.with(Err(error)),
            Self::Change(_, _, reply) => reply.with(Err(error)),
            Self::Cut(reply) => reply.with(Err(error)),
            Self::Confirm(_, reply) => reply.with(Err(error)),
        }
    }
}

/// Which archived segments a replica may delete from its disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Offloading {
    /// None, because the broker has not reached the archive recently.
    #[default]
    Forbidden,
    /// The segments beyond the topic's local retention.
    ByLimits,
    /// All archived segments of a topic with a local limit, because the disk is nearly full.
    Early,
}

/// The records that replicas must keep on their disks, because the archive has lost them or may have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeptLocal {
    /// Whether all records of all partitions are kept.
    pub is_all: bool,
    /// For each partition, the offset after its last lost record.
    pub ends: BTreeMap<TopicPartition, Offset>,
}
