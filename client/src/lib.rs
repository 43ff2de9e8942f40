//! The client of Flowstone, a distributed commit log: produces and consumes records, and administers the cluster.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let world = flowstone_test_worlds::single::World::new().await;
//! # let server = world.address();
//! use flowstone_client::{Client, NewTopic, Record, StopAt};
//!
//! // `server` is HOST:PORT, or several addresses separated by commas.
//! let client = Client::builder(server).client_id("billing").connect().await?;
//! client.admin().create_topic(NewTopic::new("orders").partitions(3)).await?;
//!
//! // Produce: `send` takes the record and returns an `Ack`, which gives the offset.
//! let producer = client.producer().build().await?;
//! let ack = producer.send(Record::to("orders").key("17").value("2 apples")).await?;
//! let at = ack.await?;
//! println!("stored in partition {} at offset {}", at.partition, at.offset);
//!
//! // Consume: from the first record to the current end of the topic.
//! let mut consumer = client.consumer().topic("orders").stop_at(StopAt::End).build().await?;
//! let mut values = Vec::new();
//! while let Some(batch) = consumer.next_batch().await {
//!     for record in &batch? {
//!         values.push(String::from_utf8_lossy(record.value_bytes().unwrap_or_default()).into_owned());
//!     }
//! }
//! assert_eq!(values, ["2 apples"]);
//! # world.stop().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//! - A [`Producer`] is idempotent with `acks=quorum` by default. Each acknowledged record is stored once, at the offset
//!   in its acknowledgement. Records of one partition are stored in the order in which they were sent, even if batches
//!   had to be sent again. A record that failed with `TIMED_OUT` may or may not be stored; it is never stored twice.
//! - Memory is bounded. When a producer holds [`buffer_bytes`](ProducerBuilder::buffer_bytes), [`Producer::send`]
//!   waits. When a consumer holds [`prefetch_bytes`](ConsumerBuilder::prefetch_bytes) of one broker, that broker stops
//!   sending.
//! - A [`Consumer`] returns every record from its position on, once, in order within each partition, with verified
//!   checksums. Control records take offsets but are not returned.
//! - Records of aborted and open transactions are not returned, unless [`Isolation::ReadUncommitted`] is set.
//! - A [`GroupConsumer`] shares partitions with the other members of its group. A batch counts as processed when the
//!   next one is requested, and the next automatic commit stores its offsets. A partition moves to another member only
//!   after its last commit was answered. A member that lost a partition cannot overwrite the group's committed offset
//!   for it.
//! - Records and consumed offsets of a [`Transaction`] are committed together or not at all, even if a process crashes.
//! - A [`Worker`] of a queue has at most [`jobs_max`](Queue::jobs_max) unsettled jobs, and renews their locks. A record
//!   whose accept was confirmed is not delivered again.
//! - [`Keys`] reads a key's newest record or history, and appends only if the key is unchanged.
//! - The client retries brokers that are down and follows leaders that move. The program sees only a delay.
//! - With [`Tls`] and a [`Login`], the client logs in at each broker and renews its logins. The program notices only
//!   credentials that are refused.
//! - Every [`Error`] states what the caller may do ([`Error::kind`]), what happened ([`Error::code`]), and a text with
//!   the remedy.
//!
//! # Limits
//! The client does not depend on how a broker stores records. It does not assign partitions to group members: the
//! broker does. It keeps no state after the process ends: positions of a group are stored in the cluster. For state,
//! windows and joins there is the crate `flowstone-streams`, which is built on [`Lease`], [`Reader`] and
//! [`transaction`].
//!
//! # Internals
//! Decisions are separate from I/O. The batches of a partition are a state machine that takes the time as an argument
//! (`producer/batcher.rs`); `producer/sender.rs` runs the streams around it.
//!
//! - A record is encoded once, directly into its batch, under a short lock. The task that fills a batch, awaits an
//!   acknowledgement or receives an answer also sends the batches that are due.
//! - A consumer has no task. Polling it polls its streams. It returns whole batches, whose records are slices of the
//!   received bytes.
//! - A member of a group has its own task, so that its heartbeats do not depend on how often the program polls. Its
//!   assignment is a state machine (`group/membership.rs`). State shared with the program is behind one short lock
//!   (`group/shared.rs`). The task runs the stream (`group/session.rs`).
//! - A transactional producer (`transaction.rs`) gets a new pair of producer id and epoch for every transaction.
//! - Every call passes through `connection/channel.rs`, which adds the token and repeats a call whose token was
//!   refused.
//! - Rust compiles an `async fn` in each crate that awaits it. So a function that makes a call returns a boxed future
//!   and is marked `#[inline(never)]`, and the public `async fn` only awaits it. The path of a record has no such
//!   box.
//!
//! With the feature `testkit`, `testkit::TestBroker` runs a broker inside your tests.

#![forbid(unsafe_code)]

mod address;
pub mod admin;
pub mod archive;
mod batch_writer;
mod client;
mod cluster;
mod compression;
mod connection;
pub mod consumer;
pub mod copies;
pub mod error;
pub mod group;
mod key_links;
pub mod keys;
mod login;
pub mod mirror;
mod offsets;
pub mod placement;
pub mod producer;
pub mod queue;
mod quota_kind;
mod record;
pub mod resend;
mod retry;
mod rounds;
mod scan;
pub mod schemas;
mod secret;
pub mod security;
pub mod spaces;
mod strays;
#[cfg(feature = "testkit")]
pub mod testkit;
mod tls;
pub mod transaction;
pub mod usage;
mod waiting;

pub use admin::{
    Admin, AlterClusterConfig, AlterQueue, AlterTopic, Autopilot, AutopilotAction, AutopilotBroker, AutopilotMode,
    AutopilotObstacle, AutopilotStep, Boundary, BrokerAnswer, BrokerDescription, BrokerHealth, BrokerRelease,
    BrokerStart, BrokerState, CancelOutcome, CancelledMove, CancelledMoves, ClusterDescription, ClusterHealth,
    CommittedOffset, ConfigSource, ConfigValue, DeleteQueue, DeleteTopic, Gathered, GroupDescription, GroupMember,
    GroupState, GroupSummary, HealthCause, HealthNote, History, HistoryItem, HistoryOf, HistorySpan, MemberPartition,
    MoveDescription, MovePhase, NewQueue, NewTopic, NotedTopic, OffsetChange, OffsetInfo, OffsetSpec,
    PartitionDescription, PartitionHealth, PartitionLag, PartitionProblem, PartitionRecovery, PlannedMove,
    RebalancePlan, RecoveredPartition, RecoveryOutcome, ResetTo, RetentionLoss, SeekPlan, SeekQueue, SeekTo, StopCheck,
    TopicDescription, TopicLag, TopicSummary, TransactionDescription, TransactionState, TransactionSummary,
    UndeleteQueue, UndeleteTopic, Upgrade, UpgradeState, WhichMoves,
};
pub use archive::Archive;
pub use client::{Client, ClientBuilder};
pub use compression::{Compression, UnknownCompression};
pub use consumer::{
    Consumer, ConsumerBuilder, ConsumerRecord, Cursor, Fetched, Isolation, OnOutOfRange, Position, Reader, RecordBatch,
    RecordRef, Records, StartAt, StopAt,
};
pub use error::code::UnknownErrorCode;
pub use error::{Error, ErrorCode, ErrorKind, Result};
pub use group::{
    Assignor, GroupBuilder, GroupConsumer, GroupEvent, GroupEvents, Lease, LeaseHolder, LeaseState, Revocation,
};
pub use keys::{Condition, Event, Keys, Version};
pub use login::Login;
pub use mirror::Mirrors;
pub use producer::{Ack, Acks, Partitioner, Producer, ProducerBuilder, ProducerStats};
pub use queue::{Job, Queue, Worker};
pub use record::{Payload, Record, RecordMetadata};
pub use schemas::Schemas;
pub use secret::Secret;
pub use security::Security;
pub use spaces::Spaces;
pub use tls::Tls;
pub use transaction::{BodyError, Transaction, TransactionalBuilder, TransactionalProducer};
pub use waiting::{Wait, WaitFor};

/// Parts that Flowstone's other crates share with the client. They are not part of this crate's interface, and may change.
#[doc(hidden)]
pub mod internal {
    pub use flowstone_protocol::requests::Request;

    pub use crate::address::ServerAddress;
    pub use crate::keys::appends::Appended;
    pub use crate::keys::erasure::combine as combine_erasure;
    pub use crate::resend::origin::original_topic;
    pub use crate::rounds::in_rounds;
    pub use crate::secret::passwords;
    pub use crate::tls::TlsFiles;
}

/// Locks the mutex, even if a thread panicked while it held the lock. That is safe because the guarded data is
/// consistent whenever a panic is possible.
#[inline]
fn locked<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Runs `work` on Tokio's blocking pool, so that reading files and hashing passwords do not delay other tasks.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(Error::task_ended)
}
