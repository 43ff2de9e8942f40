//! What one broker has counted in a stretch of time. An encoded [`Period`] is a record of `__usage`, so no tag or
//! number here may change.

use bytes::Bytes;
use prost::{Enumeration, Message};

use crate::side::Side;

/// Length of a period that neither a start nor a stop cuts short.
pub const HOUR_MS: i64 = 3_600_000;
/// Length of a day.
pub const DAY_MS: i64 = 24 * HOUR_MS;

/// Stands for all users or client ids for which a table has no room. No principal has this name.
pub const OTHER: &str = "(other)";
/// Stands for the user if a broker writes for itself.
pub const BROKER: &str = "(broker)";

const USER_BYTES_MAX: usize = 256;
const CLIENT_ID_BYTES_MAX: usize = 128;

/// What a row says of its topic. An unknown value is read as `Writes`, and so counts as a use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum Activity {
    /// A client writes to it.
    Writes = 0,
    /// A client reads it, or waits for its records.
    Reads = 1,
    /// A worker takes its records from a queue, or waits for them.
    Works = 2,
    /// It was created, restored, undeleted or promoted. The row has no client and no bytes.
    Appears = 3,
    /// A mirror's copier reads it. A copier reads every topic, so this is no use.
    Copies = 4,
    /// The broker receives its batches from a leader.
    Replicates = 5,
    /// The broker copies a log of it, for a move or a repair.
    Moves = 6,
    /// The broker takes its batches from parcels, where a leader has sent references.
    Unpacks = 7,
    /// The broker leads it, and sends batches directly although the topic asks for parcels.
    Bypasses = 8,
}

impl Activity {
    /// Returns whether it is traffic between brokers. Such a row has no client and no topic's name, and is no use.
    pub fn is_between_brokers(self) -> bool {
        matches!(self, Self::Replicates | Self::Moves | Self::Unpacks | Self::Bypasses)
    }
}

/// One client's use of one topic, or one kind of the topic's traffic between brokers.
#[derive(Clone, PartialEq, Message)]
pub struct Row {
    /// Tells the topic from earlier and later ones with its name.
    #[prost(bytes = "bytes", tag = "1")]
    pub topic_id: Bytes,
    /// The topic's name. It says to which space the bytes of a deleted topic belong.
    #[prost(string, tag = "2")]
    pub topic: String,
    /// An [`Activity`].
    #[prost(enumeration = "Activity", tag = "3")]
    pub activity: i32,
    /// A principal, [`BROKER`] or [`OTHER`].
    #[prost(string, tag = "4")]
    pub user: String,
    /// The id that the client has chosen, or [`OTHER`].
    #[prost(string, tag = "5")]
    pub client_id: String,
    /// The queue of a worker; otherwise empty.
    #[prost(string, tag = "6")]
    pub queue: String,
    /// Size of the records that were transferred.
    #[prost(uint64, tag = "7")]
    pub bytes: u64,
    /// Time of the latest use.
    #[prost(int64, tag = "8")]
    pub last_ms: i64,
    /// The part of `bytes` that belongs to the last day. Only sums have it.
    #[prost(uint64, tag = "9")]
    pub day_bytes: u64,
    /// A [`Side`].
    #[prost(enumeration = "Side", tag = "10")]
    pub side: i32,
    /// The word that says why, for [`Activity::Bypasses`]; otherwise empty.
    #[prost(string, tag = "11")]
    pub reason: String,
}

/// Why a period has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Ending {
    /// The broker has gone on, so another period must follow.
    Continued = 0,
    /// The broker has stopped cleanly, and serves nobody until its next run.
    Stopped = 1,
    /// It has not ended: the broker is still counting. Such a period is never stored.
    Open = 2,
}

/// Which broker has counted, and when.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Span {
    /// The broker's id.
    #[prost(int32, tag = "1")]
    pub broker: i32,
    /// The incarnation of the broker's process: a random number that changes with each start.
    #[prost(fixed64, tag = "2")]
    pub run: u64,
    /// Counts the periods of a run from 0, so that a missing or repeated one is noticed.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
    /// The beginning. The periods that share the rows of a large table have the same times.
    #[prost(int64, tag = "4")]
    pub from_ms: i64,
    /// The end.
    #[prost(int64, tag = "5")]
    pub to_ms: i64,
    /// An [`Ending`].
    #[prost(enumeration = "Ending", tag = "6")]
    pub ending: i32,
    /// Whether the period was read from `__usage`. Only sums have it.
    #[prost(bool, tag = "7")]
    pub is_stored: bool,
}

/// A run that the metadata no longer has: its broker has started again, or was removed. Other brokers note that, because
/// the run itself may have stored nothing.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct EndedRun {
    /// The broker's id.
    #[prost(int32, tag = "1")]
    pub broker: i32,
    /// As in [`Span`].
    #[prost(fixed64, tag = "2")]
    pub run: u64,
    /// When it was noticed. The run has served nobody since.
    #[prost(int64, tag = "3")]
    pub at_ms: i64,
}

/// A span, and what happened in it.
#[derive(Clone, PartialEq, Message)]
pub struct Period {
    /// Who has counted, and when.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// In no order.
    #[prost(message, repeated, tag = "2")]
    pub rows: Vec<Row>,
    /// The runs of other brokers whose end was noticed in the span.
    #[prost(message, repeated, tag = "3")]
    pub ended_runs: Vec<EndedRun>,
}

/// Returns as much of a principal as is kept.
pub(crate) fn short_user(user: &str) -> &str {
    &user[..user.floor_char_boundary(USER_BYTES_MAX)]
}

/// Returns as much as is kept of a text that a client has chosen.
pub(crate) fn short_id(id: &str) -> &str {
    &id[..id.floor_char_boundary(CLIENT_ID_BYTES_MAX)]
}
