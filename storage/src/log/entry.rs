//! Types for the entries of a log, as they are appended, stored and kept in memory.

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, ControlType, Offset, RaftIndex, Term};

/// Content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryBody {
    /// One record batch of a client. `Log::append` sets its base offset and leader epoch.
    Batch(Bytes),
    /// An internal control batch, such as a Raft no-op or a membership change.
    Control {
        /// Type of the control batch, such as a no-op.
        ctype: ControlType,
        /// Data of the control batch. Its format depends on the type.
        payload: Bytes,
    },
}

/// A Raft entry: index, term and content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Raft index of the entry.
    pub index: RaftIndex,
    /// Raft term of the entry.
    pub term: Term,
    /// Content of the entry.
    pub body: EntryBody,
}

impl LogEntry {
    /// Returns the size of the record batch or of the control batch's payload.
    pub fn data_bytes(&self) -> usize {
        match &self.body {
            EntryBody::Batch(bytes) => bytes.len(),
            EntryBody::Control { payload, .. } => payload.len(),
        }
    }
}

/// Where an entry was stored, as returned by `Log::append`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Raft index of the entry.
    pub index: RaftIndex,
    /// Raft term of the entry.
    pub term: Term,
    /// Offset of the entry's first record.
    pub base_offset: Offset,
    /// Offset of the entry's last record.
    pub last_offset: Offset,
    /// Header of the entry's batch as stored.
    pub header: BatchHeader,
}

/// Metadata of a log entry, from the segment index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryMeta {
    /// Raft index of the entry.
    pub index: RaftIndex,
    /// Raft term of the entry.
    pub term: Term,
    /// Offset of the entry's first record.
    pub base_offset: Offset,
    /// Offset of the entry's last record.
    pub last_offset: Offset,
    /// Size of the stored batch.
    pub batch_bytes: u32,
    /// Control type if this is an internal control batch, such as a Raft no-op; `None` for a client's batch.
    pub control: Option<ControlType>,
}
