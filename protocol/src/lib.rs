//! The wire and disk formats of Flowstone.
//!
//! The crate has the generated messages ([`pb`]), typed ids ([`ids`]), and error codes with what a caller may do
//! about them ([`error`]). It implements Kafka's record batch, format v2: header, CRC and validation ([`batch`]),
//! records ([`record`]), codecs ([`compression`]), control batches ([`control`]), and the changes that a leader may
//! make before it appends a batch ([`rewrite`]). It also has the padding of small HTTP/2 frames ([`frames`]) and
//! the partitions of keys ([`partitioner`], [`murmur2`]).
//!
//! No input causes a panic, or an allocation above a documented limit: every received length is checked against the
//! available data or a limit before it is used.
//!
//! The crate does not use files, sockets or clocks. Time is an argument.
//!
//! The services of gRPC are in `flowstone-api`.

#![forbid(unsafe_code)]

pub mod batch;
pub mod compression;
pub mod control;
pub mod erased;
pub mod error;
pub mod frames;
#[doc(hidden)]
pub mod fuzz_targets;
pub mod ids;
pub mod lost;
pub mod murmur2;
pub mod partitioner;
mod placed_keys;
pub mod protection;
pub mod quota_entity;
pub mod record;
pub mod requests;
pub mod rewrite;
mod varint;
mod writers;

/// The generated messages of package `flowstone.v1`; their documentation is in `proto/flowstone/v1`.
// Generated code: its documentation is in the .proto files, and its style is the generator's.
#[allow(missing_docs, unreachable_pub, rust_2018_idioms, clippy::all)]
pub mod pb {
    include!(concat!(env!("OUT_DIR"), "/flowstone.v1.rs"));
}

/// Records that only brokers write and read, package `flowstone.internal.v1`: not part of the public interface.
// Generated, as above.
#[allow(missing_docs, unreachable_pub, rust_2018_idioms, clippy::all)]
pub mod internal {
    include!(concat!(env!("OUT_DIR"), "/flowstone.internal.v1.rs"));
}

/// Messages between brokers, package `flowstone.peer.v1`: not part of the public interface.
// Generated, as above.
#[allow(missing_docs, unreachable_pub, rust_2018_idioms, clippy::all)]
pub mod peer {
    include!(concat!(env!("OUT_DIR"), "/flowstone.peer.v1.rs"));
}

pub use batch::{Attributes, BatchError, BatchHeader, HEADER_BYTES, LOG_OVERHEAD, TimestampType, ValidationLimits};
pub use compression::Compression;
pub use control::{ControlFormat, ControlRecord, ControlType, Marker};
pub use error::{Error, ErrorCode, ErrorKind};
pub use flowstone_basics::{Advice, advice, shell};
pub use ids::{
    BrokerId, ClusterId, DirectoryId, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, RaftIndex,
    ReplicaId, Sequence, Term, Timestamp, TopicId, TopicName, TopicNameError, TopicPartition, TransactionNumber,
};
pub use record::{Record, RecordBatchBuilder, RecordIter};
pub use writers::{Writers, WritersState};
