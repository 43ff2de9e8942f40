//! Records by key, in topics with `flowstone.key.index=true`: a key's newest record, its history, and appends on the
//! condition that the key is unchanged.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let world = flowstone_test_worlds::single::World::new().await;
//! # let client = flowstone_client::Client::connect(world.address()).await?;
//! use flowstone_client::{ErrorCode, Event, NewTopic};
//!
//! let topic = NewTopic::new("accounts").config("flowstone.key.index", "true").config("retention.ms", "-1");
//! client.admin().create_topic(topic).await?;
//! let accounts = client.keys("accounts");
//!
//! let empty = accounts.history("ada").await?;
//! accounts.append("ada", empty.version(), [Event::new("opened")]).await?;
//! let late = accounts.append("ada", empty.version(), [Event::new("opened")]).await;
//! assert_eq!(late.unwrap_err().code(), ErrorCode::KeyChanged);
//!
//! // Reads, decides and appends, and does so again if another writer was first.
//! accounts.update("ada", |history| Ok([Event::new(format!("event {}", history.records().len()))])).await?;
//! assert_eq!(accounts.get("ada").await?.record().unwrap().value_text(), "event 1");
//! # world.stop().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//! - A read sees every record that was acknowledged before it. The exception is an open transaction: it hides all
//!   records of its partition from its first one on. Records of aborted transactions are never returned.
//! - Of all appends with the same [`Version`], at most one is stored. Its events are stored together, and once.
//! - A key with records in another partition than its own is not reported as absent: the call fails with
//!   `INVALID_CONFIG`. Its history has a [`doubt`](KeyHistory::doubt).
//! - Nor is a key whose records may be lost: the call fails with `RECORDS_LOST`, until an operator has
//!   [acknowledged](crate::Admin::acknowledge_loss) the loss.
//! - `KEY_CHANGED` means that the append was not stored, even if it had to be sent again.

pub(crate) mod appends;
mod calls;
mod dead_letters;
pub(crate) mod erasure;
mod event;
mod index;
mod misplaced;
mod reads;
mod version;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_api::unary::Unary;
use flowstone_protocol::pb;
use futures::TryFutureExt;
use futures::future::BoxFuture;
use tokio::time::Instant;

pub use self::appends::{APPEND_ID_HEADER, append_id};
use self::appends::{Appended, pause_after_conflict};
use self::calls::Target;
pub use self::erasure::{Erased, Erasure, ErasureState, ReplicaErasure};
pub use self::event::Event;
pub use self::index::{IndexStatus, IndexVerification};
pub use self::reads::{HistoryPage, KeyHistory, Newest};
pub use self::version::{Condition, Version};
use crate::cluster::Cluster;
use crate::error::{Error, ErrorCode, Result};
use crate::record::Payload;
use crate::retry::FOREVER;
use crate::transaction::BodyError;

/// Pause before [`Keys::update`] reads a history again for which another partition has not answered.
const DOUBT_PAUSE: Duration = Duration::from_millis(250);

/// Reads and writes the records of one topic by key; made by [`Client::keys`](crate::Client::keys). Cheap to clone.
/// All calls of a client share one stream per broker, and any number of them may run at the same time.
///
/// Every call can fail with `UNKNOWN_TOPIC`, and with `INVALID_CONFIG` if the topic has no index. It is repeated while
/// leaders change or the index is being built, and fails with the last error after the [`timeout`](Self::timeout).
#[derive(Clone, Debug)]
pub struct Keys {
    target: Target,
}

impl Keys {
    pub(crate) fn new(cluster: Arc<Cluster>, topic: &str) -> Self {
        Self {
            target: Target {
                timeout: cluster.request_timeout(),
                cluster,
                topic: topic.into(),
                is_own_partition_only: false,
                ignores_losses: false,
            },
        }
    }

    /// Returns the name of the topic.
    pub fn topic(&self) -> &str {
        &self.target.topic
    }

    /// Sets the time limit for one read or append, retries included; the client's
    /// [`request_timeout`](crate::ClientBuilder::request_timeout) by default. [`update`](Self::update) begins no
    /// further round after this time.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.target.timeout = timeout.min(FOREVER);
        self
    }

    /// Lets the calls ignore records that lie outside their key's partition. A key then counts as absent, and its history
    /// as complete, by its own partition alone.
    #[must_use]
    pub fn own_partition_only(mut self) -> Self {
        self.target.is_own_partition_only = true;
        self
    }

    /// Lets a key without a record count as absent, and returns values that [may be stale](Newest::may_be_stale), even
    /// if the partition has lost records. Histories stay incomplete.
    #[must_use]
    pub fn ignore_losses(mut self) -> Self {
        self.target.ignores_losses = true;
        self
    }

    /// Returns the partition in which the records of `key` belong, by the topic's `flowstone.key.partitioner`.
    pub async fn partition(&self, key: impl AsRef<[u8]>) -> Result<i32> {
        let topic = self.target.cluster.topic(self.topic()).await?;
        Ok(topic.partitioner.partition(key.as_ref(), topic.partition_count().max(1)))
    }

    /// Returns the newest record of `key`, and the key's version. Needs the permission `read`.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Newest> {
        reads::newest(&self.target, &owned(key)).await
    }

    /// Like [`get`](Self::get), but if an open transaction may hide a record of `key`, waits for its end.
    pub async fn get_current(&self, key: impl AsRef<[u8]>) -> Result<Newest> {
        reads::current(&self.target, &owned(key)).await
    }

    /// Returns all records of `key`, oldest first, and the key's version. Needs the permission `read`.
    pub async fn history(&self, key: impl AsRef<[u8]>) -> Result<KeyHistory> {
        self.history_from(key, 0).await
    }

    /// Like [`history`](Self::history), but returns only the records from the offset `from` on.
    pub async fn history_from(&self, key: impl AsRef<[u8]>, from: i64) -> Result<KeyHistory> {
        let key = owned(key);
        let first = reads::page(&self.target, &key, HistoryPage::new().from(from)).await?;
        reads::to_end(&self.target, &key, first).await
    }

    /// Returns one page of the records of `key`, of about 1 MiB at most. [`KeyHistory::next`] leads to the next page.
    pub async fn history_page(&self, key: impl AsRef<[u8]>, page: HistoryPage) -> Result<KeyHistory> {
        reads::page(&self.target, &owned(key), page).await
    }

    /// Stores all `events` as records of `key` if `condition` holds, and otherwise none. Needs the permissions `read`
    /// and `write`. Returns the key's new version; the events have the last offsets before its
    /// [`since`](Version::since).
    ///
    /// # Errors
    /// - `KEY_CHANGED` if the condition does not hold.
    /// - `TIMED_OUT` if it is unknown whether the events are stored. They may even be stored after a later read, so
    ///   repeat the append only with the same version. The error is retriable unless the records that could tell are
    ///   gone. After any other error, the events are not stored.
    /// - `INVALID_REQUEST` without events, or on a topic with `flowstone.flush=relaxed`.
    /// - `BATCH_TOO_LARGE` if the events exceed the topic's `max.message.bytes`.
    /// - `OFFSET_OUT_OF_RANGE` if the version is from beyond the end of the partition.
    pub fn append<'a>(
        &self,
        key: impl AsRef<[u8]>,
        condition: impl Into<Condition>,
        events: impl IntoIterator<Item = Event<'a>>,
    ) -> impl Future<Output = Result<Version>> + Send {
        appends::append_if(&self.target, owned(key), condition.into(), event::to_pb(events))
    }

    /// Like [`append`](Self::append), with an id that the caller chooses. The call may be repeated with the same
    /// arguments, even by another process: if the events are stored already, it returns the first result and not
    /// `KEY_CHANGED`. Use a different `id` for each append to a key.
    pub fn append_with_id<'a>(
        &self,
        key: impl AsRef<[u8]>,
        version: Version,
        events: impl IntoIterator<Item = Event<'a>>,
        id: [u8; 16],
    ) -> impl Future<Output = Result<Version>> + Send {
        self.append_telling(key.as_ref(), version, events.into_iter().collect(), id).map_ok(|it| it.version)
    }

    /// Like [`append_with_id`](Self::append_with_id), with more of the answer. It is no part of this crate's interface.
    #[doc(hidden)]
    pub fn append_telling(
        &self,
        key: &[u8],
        version: Version,
        events: Vec<Event<'_>>,
        id: [u8; 16],
    ) -> BoxFuture<'_, Result<Appended>> {
        appends::append(&self.target, owned(key), version, event::to_pb(events), Some(id))
    }

    /// Appends a tombstone, as [`append`](Self::append) does. [`get`](Self::get) then finds no record. The history
    /// stays until compaction, retention or [`erase`](Self::erase) removes it. If the key has values in other partitions
    /// too, each of those gets a tombstone afterwards.
    pub async fn delete(&self, key: impl AsRef<[u8]>, condition: impl Into<Condition>) -> Result<Version> {
        self.append(key, condition, [Event::new(Payload::Null)]).await
    }

    /// Reads the history of `key`, passes it to `decide`, and appends the events that this returns. If another writer
    /// was first, reads the new records and calls `decide` again. Appends nothing if `decide` returns no events.
    /// Returns the key's version afterwards.
    ///
    /// # Errors
    /// - The error of `decide`, converted by [`Error::other`].
    /// - `OFFSET_OUT_OF_RANGE` if retention or compaction may have removed a part of the history.
    /// - `RECORDS_LOST` if the partition has lost records, and no operator has acknowledged that.
    /// - The history's [`doubt`](KeyHistory::doubt).
    /// - `KEY_CHANGED` if other writers were first until the [`timeout`](Self::timeout).
    /// - The other errors of [`append`](Self::append).
    pub async fn update<'a, E: IntoIterator<Item = Event<'a>>>(
        &self,
        key: impl AsRef<[u8]>,
        mut decide: impl FnMut(&KeyHistory) -> std::result::Result<E, BodyError>,
    ) -> Result<Version> {
        let (target, key) = (&self.target, owned(key));
        let deadline = Instant::now() + target.timeout;
        let mut history = self.history(&key).await?;
        let mut conflicts = 0;
        loop {
            if let Some(doubt) = history.doubt() {
                if !doubt.is_retriable() || Instant::now() + DOUBT_PAUSE >= deadline {
                    return Err(doubt.clone());
                }
                tokio::time::sleep(DOUBT_PAUSE).await;
                history = self.history(&key).await?;
                continue;
            }
            if !history.is_usable() {
                return Err(incomplete(&history).at(self.topic(), history.partition()));
            }
            let events = event::to_pb(decide(&history).map_err(|BodyError(error)| error)?);
            if events.is_empty() {
                return Ok(history.version());
            }
            match appends::append(target, key.clone(), history.version(), events, None).await {
                Err(error) if error.code() == ErrorCode::KeyChanged => {
                    conflicts += 1;
                    pause_after_conflict(conflicts, deadline, error).await?;
                }
                result => return result.map(|appended| appended.version),
            }
            history = reads::refreshed(target, &key, history).await?;
        }
    }

    /// Erases all records of `key` for good. Reads by key hide them from now on, and earlier versions get `KEY_CHANGED`.
    /// The replicas and the archive then remove them: see [`erasure`](Self::erasure). Consumers get a tombstone. Needs
    /// the permission `delete`. After an error, call it again.
    ///
    /// This takes the key's exact bytes. The crate `flowstone-erasure` erases keys as people see them, from any topics
    /// and their dead letters.
    ///
    /// # Errors
    /// `TOPIC_READ_ONLY` in a frozen topic, and in a mirror that has no tombstone of the key. `INVALID_REQUEST`
    /// after the erasure, if a dead-letter topic of the topic's queues still has the key. That search needs `delete` on
    /// those topics.
    pub async fn erase(&self, key: impl AsRef<[u8]>) -> Result<Erased> {
        self.erase_and_check(owned(key), false).await
    }

    /// Returns what [`erase`](Self::erase) would return now, and changes nothing.
    pub async fn check_erase(&self, key: impl AsRef<[u8]>) -> Result<Erased> {
        self.erase_and_check(owned(key), true).await
    }

    async fn erase_and_check(&self, key: Bytes, validate_only: bool) -> Result<Erased> {
        let erased = erasure::erase(&self.target, key.clone(), validate_only).await?;
        dead_letters::check_none(&self.target, key).await?;
        Ok(erased)
    }

    /// Asks every replica how far the latest erasure of `key` has got; `None` if the key was never erased. Needs the
    /// permission `delete`. A broker that does not answer is no error: its replicas are [`ErasureState::Unknown`].
    pub async fn erasure(&self, key: impl AsRef<[u8]>) -> Result<Option<Erasure>> {
        erasure::erasure(&self.target, owned(key)).await
    }

    /// Returns the topic with all of its replicas. It is no part of this crate's interface.
    #[doc(hidden)]
    pub async fn metadata(&self) -> Result<pb::TopicMetadata> {
        index::topic_with_replicas(&self.target).await
    }

    /// Sends a request that may be repeated to a partition's leader. It is no part of this crate's interface.
    #[doc(hidden)]
    pub async fn call_leader<R: Unary>(&self, partition: i32, request: &R) -> Result<R::Response> {
        erasure::call_leader(&self.target, partition, request).await
    }

    /// Sends a request once to one broker. It is no part of this crate's interface.
    #[doc(hidden)]
    pub async fn call_broker<R: Unary>(&self, broker: i32, request: &R) -> Result<R::Response> {
        erasure::call_broker(&self.target, broker, request).await
    }

    /// Returns the state of the index on each replica, sorted by partition and broker. Needs the permission `describe`.
    /// A broker that does not answer is no error: its replicas have a [`problem`](IndexStatus::problem).
    pub async fn status(&self) -> Result<Vec<IndexStatus>> {
        index::status(&self.target).await
    }

    /// Has `broker` compare its index of `partition` with the log, which it reads in full. Needs the permission `read`.
    /// `progress` gets the number of checked offsets, and their total. There is no time limit.
    pub async fn verify(
        &self,
        partition: i32,
        broker: i32,
        mut progress: impl FnMut(u64, u64) + Send,
    ) -> Result<IndexVerification> {
        index::verify(&self.target, partition, broker, &mut progress).await
    }
}

fn owned(key: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(key.as_ref())
}

fn incomplete(history: &KeyHistory) -> Error {
    if history.has_unacknowledged_loss() {
        let message = "the partition has lost records that may have been this key's, and `update` decides only on a \
                       whole history; see `flowstone topic describe`, and then run `flowstone topic acknowledge-loss`";
        return Error::new(ErrorCode::RecordsLost, message);
    }
    let message = format!(
        "retention or compaction may have removed this key's records below offset {}, and `update` decides only on a \
         whole history; use `get` or `history`, and then `append`",
        history.complete_from()
    );
    Error::new(ErrorCode::OffsetOutOfRange, message)
}
