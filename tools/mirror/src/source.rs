//! Reads the source of a mirror with Kafka's protocol. The source is Apache Kafka, Redpanda or Flowstone.
//!
//! The client only reads, and never creates a topic. It does not retry: an error's [`ErrorKind`] tells the caller what
//! to do. Every answer has a maximum size, and a silent connection fails. Every future may be dropped at any time.

#[cfg(feature = "net")]
mod access;
mod answers;
#[cfg(feature = "net")]
mod census;
#[cfg(feature = "net")]
mod client;
#[cfg(feature = "net")]
mod connection;
#[cfg(feature = "net")]
mod direct;
#[cfg(feature = "net")]
mod flowstone;
#[cfg(feature = "net")]
mod groups;
#[cfg(feature = "net")]
mod link;
#[cfg(feature = "net")]
mod login;
#[cfg(feature = "net")]
mod metadata;
#[cfg(feature = "net")]
mod nearby;
#[cfg(feature = "net")]
mod partitions;
#[cfg(feature = "net")]
mod queues;
#[cfg(feature = "net")]
mod refusals;
#[cfg(feature = "net")]
mod session;
#[cfg(feature = "net")]
mod settings;
#[cfg(all(test, feature = "net"))]
mod tests;
#[cfg(feature = "net")]
mod tokens;

pub(crate) use answers::ExactQueue;
pub use answers::{
    Bound, Broker, Cluster, EpochEnd, ErrorKind, FetchFrom, Fetched, Group, GroupOffset, Groups, Partition, Queue,
    Result, Setting, SourceError, Topic, UnreadGroups,
};
#[cfg(feature = "net")]
pub(crate) use {
    census::Census,
    flowstone::Product,
    login::{Login, Mechanism},
    nearby::Nearby,
    tokens::{Provider, Tokens},
};
#[cfg(feature = "net")]
pub use {client::Source, link::Link, partitions::FETCH_PARTITIONS_MAX, settings::SourceSettings};
