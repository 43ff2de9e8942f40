//! The producer: sends records to the cluster.

pub(crate) mod ack;
mod batcher;
mod clock;
mod link;
mod outbox;
mod pacer;
mod partitioner;
mod requests;
pub(crate) mod sender;
mod spacing;
mod timers;
mod window;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flowstone_protocol::pb;
use flowstone_protocol::requests::Request;
use futures::future::BoxFuture;

use crate::batch_writer::BatchWriter;
use crate::cluster::Cluster;
use crate::cluster::metadata::TopicInfo;
use crate::compression::Compression;
use crate::error::{Error, ErrorCode, Result};
use crate::record::Record;
use crate::retry::FOREVER;
use crate::strays::Strays;

pub use ack::Ack;
pub use partitioner::Partitioner;

use batcher::BatchSettings;
pub(crate) use batcher::Identity;
use sender::{Attempt, ProducerCore, SenderSettings};

/// Condition under which a sent record counts as acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Acks {
    /// A record counts as acknowledged when it is sent. The broker sends no answer, so errors and the offset are
    /// unknown.
    None,
    /// A record counts as acknowledged when the leader has stored it. The record is lost if the leader fails before
    /// replicating it.
    Leader,
    /// A record counts as acknowledged when a majority of the replicas has stored it.
    #[default]
    Quorum,
}

impl Acks {
    const fn to_pb(self) -> pb::Acks {
        match self {
            Self::None => pb::Acks::None,
            Self::Leader => pb::Acks::Leader,
            Self::Quorum => pb::Acks::Quorum,
        }
    }
}

impl std::fmt::Display for Acks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Leader => "leader",
            Self::Quorum => "quorum",
        })
    }
}

impl std::str::FromStr for Acks {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        match text {
            "none" => Ok(Self::None),
            "leader" => Ok(Self::Leader),
            "quorum" => Ok(Self::Quorum),
            other => Err(Error::new(
                ErrorCode::InvalidRequest,
                format!("unknown acks {other:?}: use none, leader or quorum"),
            )),
        }
    }
}

/// Settings of a producer; made by [`Client::producer`](crate::Client::producer).
///
/// By default the producer is idempotent with `acks=quorum`: acknowledged records are stored once, in order.
#[derive(Clone, Debug)]
#[must_use = "nothing is set up before build()"]
pub struct ProducerBuilder {
    cluster: Arc<Cluster>,
    acks: Acks,
    idempotent: Option<bool>,
    linger: Duration,
    batch_bytes: Option<usize>,
    buffer_bytes: usize,
    paced: bool,
    record_bytes_max: usize,
    compression: Compression,
    compression_level: Option<i32>,
    delivery_timeout: Duration,
    in_flight: Option<usize>,
    partitioner: Partitioner,
    tombstones_follow_keys: bool,
}

/// Maximum number of batches in flight per partition. To detect duplicates, brokers remember this many recent batches
/// of an idempotent producer.
const IN_FLIGHT_MAX: usize = 5;
/// Default size of a full batch. It is below the 1048588 bytes that a topic accepts by default (`max.message.bytes`).
const BATCH_BYTES: usize = 1_000_000;
const LINGER: Duration = Duration::from_millis(5);

impl ProducerBuilder {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            acks: Acks::Quorum,
            idempotent: None,
            linger: LINGER,
            batch_bytes: None,
            buffer_bytes: 64 << 20,
            paced: true,
            record_bytes_max: 16 << 20,
            compression: Compression::None,
            compression_level: None,
            delivery_timeout: Duration::from_secs(120),
            in_flight: None,
            partitioner: Partitioner::default(),
            tombstones_follow_keys: true,
        }
    }

    /// Sets when a record counts as acknowledged; [`Acks::Quorum`] by default. Any other value turns idempotence off.
    pub fn acks(mut self, acks: Acks) -> Self {
        self.acks = acks;
        self
    }

    /// Sets whether brokers deduplicate retries, so that each record is stored once. On by default with `acks=quorum`.
    /// Enabling it with any other `acks` is an error.
    pub fn idempotent(mut self, idempotent: bool) -> Self {
        self.idempotent = Some(idempotent);
        self
    }

    /// Sets how long a batch waits for more records; 5 ms by default. A batch is sent at once if it is full, or if the
    /// program awaits the [`Ack`] of one of its records.
    ///
    /// On a topic with `flowstone.replication=bucket`, a batch that is not full may wait longer in both cases: a
    /// partition's [batches in flight](Self::in_flight) are spread evenly over one round trip.
    pub fn linger(mut self, linger: Duration) -> Self {
        self.linger = linger.min(FOREVER);
        self
    }

    /// Sets the size at which a batch is full, in bytes before compression.
    ///
    /// By default that is 1 000 000. But if a topic has one replica and `flowstone.flush=relaxed`, large batches only
    /// add latency. The producer may then close them from 256 KiB on, unless this size, a longer
    /// [`linger`](Self::linger) or [`compression`](Self::compression) is set.
    pub fn batch_bytes(mut self, bytes: usize) -> Self {
        self.batch_bytes = Some(bytes);
        self
    }

    /// Sets the size of the buffer for unacknowledged records, in bytes; 64 MiB by default. [`Producer::send`] waits
    /// while the buffer is full.
    pub fn buffer_bytes(mut self, bytes: usize) -> Self {
        self.buffer_bytes = bytes;
        self
    }

    /// Sets whether [`Producer::send`] waits while more records would only queue up; on by default. The producer finds
    /// out how many bytes it needs under way for full throughput, which keeps latency low under full load. Records for
    /// partitions that do not answer can still fill the whole buffer, and so can those for a topic with
    /// `flowstone.replication=bucket`.
    ///
    /// Turn this off if `send` must take a burst of records at once. [`Producer::try_send`] is never paced.
    pub fn paced(mut self, paced: bool) -> Self {
        self.paced = paced;
        self
    }

    /// Sets the maximum size of a record in bytes, including encoding overhead; 16 MiB by default. A topic's own limit
    /// (`max.message.bytes`) is usually lower.
    pub fn record_bytes_max(mut self, bytes: usize) -> Self {
        self.record_bytes_max = bytes;
        self
    }

    /// Sets the compression codec of batches; none by default.
    pub fn compression(mut self, compression: Compression) -> Self {
        self.compression = compression;
        self
    }

    /// Sets the compression level of the codec. If not set, the codec's own default applies.
    pub fn compression_level(mut self, level: i32) -> Self {
        self.compression_level = Some(level);
        self
    }

    /// Sets the time limit from [`Producer::send`] to the acknowledgement, retries included; 2 minutes by default.
    /// After this time the record fails with `TIMED_OUT`, and may or may not be stored.
    pub fn delivery_timeout(mut self, timeout: Duration) -> Self {
        self.delivery_timeout = timeout.min(FOREVER);
        self
    }

    /// Sets the maximum number of batches in flight per partition, 1 to 5. The default is 5 with idempotence. Without
    /// idempotence it is 1, because a retry could reorder batches if several were in flight.
    pub fn in_flight(mut self, batches: usize) -> Self {
        self.in_flight = Some(batches);
        self
    }

    /// Sets how the partition of a record is chosen; by default as the topic's `flowstone.key.partitioner` says.
    pub fn partitioner(mut self, partitioner: Partitioner) -> Self {
        self.partitioner = partitioner;
        self
    }

    /// Sets whether a tombstone goes to each partition of a compacted topic that has a value of its key; on by default.
    /// To find those, the producer reads the topic once, and before each later tombstone what is new. That needs the
    /// permission `read`. It does not apply to a record with a partition, nor with another partitioner.
    ///
    /// Turn it off if all producers of the topic use its partitioner, and it has never got more partitions.
    pub fn tombstones_follow_keys(mut self, follow: bool) -> Self {
        self.tombstones_follow_keys = follow;
        self
    }

    /// Checks the settings and returns the producer. An idempotent producer first requests a producer id.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for invalid settings; `TIMED_OUT` if no broker assigns a producer id.
    pub async fn build(self) -> Result<Producer> {
        self.check()?;
        let identity = if self.is_idempotent() { Some(sender::init_producer(&self.cluster).await?) } else { None };
        Ok(self.start(identity, None))
    }

    pub(crate) fn is_idempotent(&self) -> bool {
        self.idempotent.unwrap_or(self.acks == Acks::Quorum)
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// Checks the settings.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for invalid settings.
    pub(crate) fn check(&self) -> Result<()> {
        let invalid = |message: String| Err(Error::new(ErrorCode::InvalidRequest, message));
        let idempotent = self.is_idempotent();
        if idempotent && self.acks != Acks::Quorum {
            return invalid(format!(
                "an idempotent producer needs acks=quorum, not acks={}; set one or the other",
                self.acks
            ));
        }
        let in_flight = self.batches_in_flight();
        if !(1..=IN_FLIGHT_MAX).contains(&in_flight) {
            return invalid(format!("batches in flight must be 1 to {IN_FLIGHT_MAX}, not {in_flight}"));
        }
        if let Some(bytes) = self.batch_bytes.filter(|bytes| !(1..=1 << 30).contains(bytes)) {
            return invalid(format!("batch_bytes must be 1 byte to 1 GiB, not {bytes}"));
        }
        if self.record_bytes_max == 0 || self.record_bytes_max > 1 << 30 {
            return invalid(format!("record_bytes_max must be 1 byte to 1 GiB, not {}", self.record_bytes_max));
        }
        if self.buffer_bytes < 1024 || self.buffer_bytes > u32::MAX as usize {
            return invalid(format!("buffer_bytes must be 1 KiB to 4 GiB, not {}", self.buffer_bytes));
        }
        if self.delivery_timeout.is_zero() || self.delivery_timeout <= self.linger {
            return invalid("the delivery timeout must be longer than the linger".to_owned());
        }
        Ok(())
    }

    fn batches_in_flight(&self) -> usize {
        self.in_flight.unwrap_or(if self.is_idempotent() { IN_FLIGHT_MAX } else { 1 })
    }

    /// Returns whether the settings leave the size of batches to the window.
    fn fits_batches(&self) -> bool {
        let wants_no_size =
            self.batch_bytes.is_none() && self.linger <= LINGER && self.compression == Compression::None;
        // If fewer batches may be in flight than make up the window, smaller ones lower the rate.
        wants_no_size && self.acks != Acks::None && self.batches_in_flight() >= window::SHORT_BATCHES
    }

    /// Starts the producer. `identity` is its producer id and epoch if it is idempotent.
    pub(crate) fn start(self, identity: Option<Identity>, transactional_id: Option<String>) -> Producer {
        let batching = BatchSettings {
            batch_bytes: self.batch_bytes.unwrap_or(BATCH_BYTES),
            linger: self.linger,
            compression: self.compression.to_protocol(),
            compression_level: self.compression_level,
            delivery_timeout: self.delivery_timeout,
            in_flight_max: self.batches_in_flight(),
            idempotent: self.is_idempotent(),
            answered: self.acks != Acks::None,
            transactional: transactional_id.is_some(),
        };
        let strays = (self.tombstones_follow_keys && self.partitioner.is_of_topic()).then(Strays::default);
        let settings = SenderSettings {
            acks: self.acks.to_pb(),
            fits_batches: self.fits_batches() && transactional_id.is_none(),
            partitioner: self.partitioner,
            record_bytes_max: self.record_bytes_max,
            buffer_bytes: self.buffer_bytes,
            paced: self.paced,
            transactional_id,
        };
        let batch_writer = BatchWriter::new(&self.cluster);
        let core = ProducerCore::start(self.cluster, batching, settings, identity);
        Producer { handle: Arc::new(Handle { core, strays, batch_writer }) }
    }
}

/// Batches records and sends them until they are acknowledged or fail. Cheap to clone; clones share one buffer. When
/// the last clone is dropped, buffered records are still sent as long as the Tokio runtime runs. To learn whether they
/// were stored, call [`flush`](Producer::flush) or [`close`](Producer::close) first.
///
/// ```no_run
/// # async fn run(client: flowstone_client::Client) -> flowstone_client::Result<()> {
/// use flowstone_client::Record;
/// let producer = client.producer().build().await?;
/// // Send one record and wait until it is stored:
/// let at = producer.send(Record::to("orders").key("17").value("2 apples")).await?.await?;
/// println!("partition {}, offset {}", at.partition, at.offset);
/// // Send many records and wait for all of them together:
/// for number in 0..1000 {
///     producer.send(Record::to("orders").value(number.to_string())).await?;
/// }
/// producer.flush().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Producer {
    handle: Arc<Handle>,
}

/// State that all clones of a [`Producer`] share. The producer closes when its last clone is dropped.
struct Handle {
    core: Arc<ProducerCore>,
    /// `None` if tombstones go only where the partitioner puts them.
    strays: Option<Strays>,
    batch_writer: BatchWriter,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Producer").finish_non_exhaustive()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.core.begin_close();
    }
}

/// Numbers of records, batches and bytes that a producer has handled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerStats {
    /// Number of acknowledged records; with `acks=none`, number of sent records.
    pub records_acknowledged: u64,
    /// Number of records whose delivery has failed.
    pub records_failed: u64,
    /// Number of sent batches, retries included.
    pub batches_sent: u64,
    /// Size of all sent batches in bytes, retries included.
    pub bytes_sent: u64,
}

impl Producer {
    /// Notes that the current transaction accepts a job of `queue`, so that its later batches pass that queue's bound.
    pub(crate) fn note_accept(&self, queue: &str) {
        let mut queues = crate::locked(&self.handle.core.accepted_queues);
        if queues.iter().all(|known| known != queue) {
            queues.push(queue.to_owned());
        }
    }

    pub(crate) fn core(&self) -> &Arc<ProducerCore> {
        &self.handle.core
    }

    /// Queues a record for sending. Waits while the producer's buffer is full, or while [enough is under
    /// way](ProducerBuilder::paced). Await the returned [`Ack`] for this record's result, or drop it and rely on
    /// [`flush`](Self::flush) to report failures.
    ///
    /// Records that one task sends to one partition are stored in the order of the calls. If this future is dropped
    /// before it is ready, the record is not sent.
    ///
    /// A tombstone [follows its key](ProducerBuilder::tombstones_follow_keys) into other partitions. Its `Ack` waits for
    /// these copies too. They may be sent although the future is dropped.
    ///
    /// # Errors
    /// - `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`
    /// - `MESSAGE_TOO_LARGE` for a record larger than [`record_bytes_max`](ProducerBuilder::record_bytes_max)
    /// - `INVALID_TIMESTAMP` for a timestamp before 1970
    /// - `INVALID_RECORD` for a [delay](Record::delay) of more than 7 days
    /// - `PERMISSION_DENIED` or `TIMED_OUT` for a tombstone, if its topic cannot be read
    /// - `SHUTTING_DOWN` if the producer is closed
    #[inline]
    #[expect(clippy::manual_async_fn, reason = "an `async fn` would copy the record once more, which is slow")]
    pub fn send(&self, record: Record<'_>) -> impl Future<Output = Result<Ack>> {
        async move {
            let core = &self.handle.core;
            if let Some(pacer) = core.pacer.as_ref().filter(|pacer| pacer.must_wait()) {
                Box::pin(pacer.wait()).await;
            }
            if self.may_have_strays(&record) {
                return self.send_deletion(record, Instant::now()).await;
            }
            match core.try_append(&record, &mut 0) {
                Attempt::Added(ack) => Ok(ack),
                Attempt::Refused(error) => Err(error),
                Attempt::UnknownTopic | Attempt::BufferFull(_) => Box::pin(self.send_waiting(&record)).await,
            }
        }
    }

    /// Returns whether `record` is a tombstone whose key may have values in other partitions.
    #[inline]
    fn may_have_strays(&self, record: &Record<'_>) -> bool {
        self.key_to_follow(record).is_some()
            && self.handle.core.cluster.snapshot().topic(record.topic).is_none_or(|topic| can_stray(topic))
    }

    #[inline]
    fn key_to_follow<'a>(&'a self, record: &'a Record<'_>) -> Option<(&'a Strays, &'a [u8])> {
        let is_unplaced_tombstone = record.value_bytes().is_none() && record.partition.is_none();
        if is_unplaced_tombstone { self.handle.strays.as_ref().zip(record.key_bytes()) } else { None }
    }

    /// Returns the partitions that get a copy of `record`, because it deletes a value there.
    async fn stray_partitions(&self, record: &Record<'_>, stored_before: Instant) -> Result<BTreeSet<i32>> {
        let Some((strays, key)) = self.key_to_follow(record) else { return Ok(BTreeSet::new()) };
        let cluster = &self.handle.core.cluster;
        let topic = cluster.topic(record.topic).await?;
        if !can_stray(&topic) {
            return Ok(BTreeSet::new());
        }
        strays.partitions_of(cluster, &topic, key, stored_before).await.map_err(|error| {
            error.adding(
                "the tombstone was not sent, since the partitions that have its key cannot be found without reading the \
                 topic; a tombstone that names its partition needs no search",
            )
        })
    }

    /// Like [`send`](Self::send), for a tombstone that must reach the values that were stored before `stored_before`.
    /// Tombstones that arrive together so share one search. It is no part of this crate's interface.
    #[doc(hidden)]
    #[inline(never)]
    pub fn send_deletion<'a>(&'a self, record: Record<'a>, stored_before: Instant) -> BoxFuture<'a, Result<Ack>> {
        Box::pin(async move {
            let mut copies = Vec::new();
            for partition in self.stray_partitions(&record, stored_before).await? {
                copies.push(self.send_waiting(&record.clone().partition(partition)).await?);
            }
            Ok(self.send_waiting(&record).await?.with_copies(copies))
        })
    }

    /// Stores those `records` for `topic` that no earlier attempt of `request` has stored, and returns where all are.
    /// It needs feature level 7. It is no part of this crate's interface.
    ///
    /// A record fails with `PRODUCER_FENCED` if the request's id was used for other records. After an outer error,
    /// nothing was sent. That is `PRODUCER_FENCED` if an earlier attempt may have chosen other partitions.
    #[doc(hidden)]
    #[inline(never)]
    pub fn send_request<'a>(
        &'a self,
        request: Request,
        topic: &'a str,
        records: &'a [Record<'a>],
        timeout: Duration,
    ) -> BoxFuture<'a, Result<requests::Sent>> {
        Box::pin(async move {
            let (began, mut strays) = (Instant::now(), Vec::new());
            for record in records {
                strays.push(self.stray_partitions(record, began).await?);
            }
            let topic = self.handle.core.cluster.topic(topic).await?;
            if topic.leaders.is_empty() {
                return Err(Error::new(ErrorCode::NoLeader, "the topic has no partitions yet; try again"));
            }
            let (writer, deadline) = (&self.handle.batch_writer, tokio::time::Instant::now() + timeout);
            requests::Attempt { writer, topic: &topic, request, records, deadline }.send(strays).await
        })
    }

    /// Returns whether the topic was rearranged, and the partition of `key` has an attempt of `request`. It is no part of
    /// this crate's interface.
    #[doc(hidden)]
    #[inline(never)]
    pub fn has_earlier_request<'a>(
        &'a self,
        request: Request,
        topic: &'a str,
        key: bytes::Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let records = [Record::to(topic).key(Some(key))];
            let topic = self.handle.core.cluster.topic(topic).await?;
            if !topic.was_rearranged || topic.leaders.is_empty() {
                return Ok(false);
            }
            let (writer, deadline) = (&self.handle.batch_writer, tokio::time::Instant::now() + timeout);
            requests::Attempt { writer, topic: &topic, request, records: &records, deadline }.is_known().await
        })
    }

    async fn send_waiting(&self, record: &Record<'_>) -> Result<Ack> {
        let core = &self.handle.core;
        let mut credit = Credit { core, bytes: 0 };
        loop {
            match core.try_append(record, &mut credit.bytes) {
                Attempt::Added(ack) => return Ok(ack),
                Attempt::Refused(error) => return Err(error),
                Attempt::UnknownTopic => core.load_topic(record.topic).await?,
                Attempt::BufferFull(bytes) => {
                    core.release_space(std::mem::take(&mut credit.bytes));
                    let waited = core.wait_for_space(bytes).await;
                    credit.bytes = waited.map_err(|error| error.at_topic(record.topic))?;
                }
            }
        }
    }

    /// Adds a record to its batch without waiting. Returns `None` if the buffer is full, if this producer has not
    /// used the topic before, or if the record is a tombstone that must [follow its
    /// key](ProducerBuilder::tombstones_follow_keys). Call [`send`](Self::send) then.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub fn try_send(&self, record: &Record<'_>) -> Result<Option<Ack>> {
        if self.may_have_strays(record) {
            return Ok(None);
        }
        match self.handle.core.try_append(record, &mut 0) {
            Attempt::Added(ack) => Ok(Some(ack)),
            Attempt::Refused(error) => Err(error),
            Attempt::UnknownTopic | Attempt::BufferFull(_) => Ok(None),
        }
    }

    /// Sends all buffered records at once, and waits until each is acknowledged or has failed. With [`Acks::None`] it
    /// waits until each is handed to its connection, however long the broker takes to read earlier ones.
    ///
    /// # Errors
    /// The first failure of any record since the last flush, even if its [`Ack`] already reported it.
    pub async fn flush(&self) -> Result<()> {
        let core = &self.handle.core;
        for delivery in core.send_everything() {
            delivery.settled().await;
        }
        core.take_failure().map_or(Ok(()), Err)
    }

    /// Closes the producer: refuses new records, sends the buffered records and waits for their acknowledgements.
    /// Records without an acknowledgement after `timeout` fail.
    ///
    /// # Errors
    /// As [`flush`](Self::flush); `TIMED_OUT` if `timeout` was too short.
    pub async fn close(self, timeout: Duration) -> Result<()> {
        let core = &self.handle.core;
        let until = tokio::time::Instant::now() + timeout.min(FOREVER);
        core.begin_close_by(until);
        let finished = tokio::time::timeout_at(until, self.flush()).await;
        let late = Error::new(
            ErrorCode::TimedOut,
            format!("the producer was closed after {timeout:?}, before the record was acknowledged; it may be stored"),
        );
        core.abort(&late);
        // All results are known. But with `acks=none`, only the end of the streams confirms that the brokers received
        // the batches.
        let _ = tokio::time::timeout_at(until, core.left()).await;
        finished.unwrap_or(Err(late))
    }

    /// Returns how many records, batches and bytes this producer has handled.
    pub fn stats(&self) -> ProducerStats {
        let counters = &self.handle.core.counters;
        ProducerStats {
            records_acknowledged: counters.records_acknowledged.load(Ordering::Relaxed),
            records_failed: counters.records_failed.load(Ordering::Relaxed),
            batches_sent: counters.batches_sent.load(Ordering::Relaxed),
            bytes_sent: counters.bytes_sent.load(Ordering::Relaxed),
        }
    }
}

/// Returns whether a value that a tombstone misses would stay in this topic for ever.
fn can_stray(topic: &TopicInfo) -> bool {
    topic.is_compacted && topic.partition_count() > 1
}

/// Buffer space reserved for a record that has not been added to a batch yet. Unused space is released on drop, for
/// example when `send` is cancelled.
struct Credit<'a> {
    core: &'a ProducerCore,
    bytes: usize,
}

impl Drop for Credit<'_> {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.core.release_space(self.bytes);
        }
    }
}
