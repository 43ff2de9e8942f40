//! The I/O of a producer: streams to brokers, timers and buffer space.
//!
//! A batch can become sendable when a record fills it, when the application awaits its result, or when a broker answers
//! an earlier batch. The thread on which that happens sends the batch itself, through [`ProducerCore::dispatch`], so no
//! other task has to wake up.
//!
//! There are two kinds of background tasks. One task per broker ([`link_task`]) connects to that broker and reads its
//! answers. A single driver task handles timers and metadata changes.
//!
//! Lock order, outermost first: the topic map, a partition's batches, a `Link`, the timers, the first delivery error
//! (`failure`). The lock of a link's unsent requests is only taken alone. No lock is held across an await.

mod append;
mod dropped;
mod link_task;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Once, PoisonError, RwLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_basics::backoff::Backoff;
use flowstone_protocol::pb;
use futures::future::BoxFuture;
use tokio::sync::{Notify, Semaphore, watch};

pub(crate) use self::append::Attempt;
use crate::cluster::Cluster;
use crate::cluster::metadata::TopicInfo;
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::locked;
use crate::producer::ack::{Outcome, SendNow};
use crate::producer::batcher::{Batch, BatchSettings, Ended, Identity, Next, PartitionBatches};
use crate::producer::link::{Link, PartitionQueue, QueueState};
use crate::producer::outbox::{Outbound, ReportUnanswered, Unanswered};
use crate::producer::pacer::Pacer;
use crate::producer::partitioner::{Partitioner, StickyPartition};
use crate::producer::timers::Timers;
use crate::retry::{REQUEST_DELAYS, jittered};
use crate::waiting::{WaitFor, Waiting};

#[derive(Clone, Debug)]
pub(crate) struct SenderSettings {
    pub(crate) acks: pb::Acks,
    pub(crate) partitioner: Partitioner,
    pub(crate) record_bytes_max: usize,
    pub(crate) buffer_bytes: usize,
    pub(crate) paced: bool,
    /// Whether batches may take a [direct route](super::window::Route::Direct).
    pub(crate) fits_batches: bool,
    /// Transactional id, which is sent with every batch; `None` if the producer is not transactional.
    pub(crate) transactional_id: Option<String>,
}

/// State of one producer, shared by its tasks and by all clones of the [`Producer`](super::Producer).
pub(crate) struct ProducerCore {
    pub(crate) cluster: Arc<Cluster>,
    batching: Arc<BatchSettings>,
    settings: SenderSettings,
    /// Producer id and epoch that newly created partition queues start with. Changes with each transaction. Locked only
    /// briefly.
    identity: Mutex<Option<Identity>>,
    /// Reason why the current transaction must abort. Set when a record of the transaction fails. The lock is held only
    /// to read or write this value.
    abort_reason: Mutex<Option<Error>>,
    /// Whether the current transaction must abort. Readable without a lock.
    must_abort: AtomicBool,
    /// The queues whose jobs the current transaction accepts. No other lock is taken under this one.
    pub(super) accepted_queues: Mutex<Vec<String>>,
    /// Logs the first warning of a broker.
    first_warning: Once,
    runtime: tokio::runtime::Handle,
    /// Each record looks up its topic here. Comparing a few names is faster than hashing one. Any task may add a topic,
    /// but only the driver replaces or removes one, so that older metadata never overwrites newer metadata.
    topics: RwLock<BTreeMap<Arc<str>, Arc<ProducerTopic>>>,
    /// Makes the driver compare `topics` with the metadata cache after a topic was added. The cache may have changed
    /// since the topic was read from it, and no further change may come that would wake the driver.
    topic_added: Notify,
    /// One batch queue for each partition of every topic that this producer has used.
    queues: RwLock<Vec<Arc<PartitionQueue>>>,
    /// Emptied when a transaction begins, since it has a new epoch. No other lock is taken under this one.
    dropped: Mutex<dropped::DroppedTopics>,
    links: Mutex<HashMap<i32, Arc<Link>>>,
    /// Counter from which the ids of produce requests are drawn. The streams to all brokers share this counter, so that
    /// a late answer of an old leader cannot match a request to the new leader.
    requests: AtomicU64,
    /// Free buffer space, in bytes.
    buffer_space: Semaphore,
    /// `None` if the producer is not paced.
    pub(crate) pacer: Option<Arc<Pacer>>,
    timers: Timers,
    closing: AtomicBool,
    /// Whether the producer has stopped. Readable without a lock.
    stopped: AtomicBool,
    stop: watch::Sender<bool>,
    /// Deadline, set by `close`, for brokers to receive the last `acks=none` batches. If `None`, the deadline is
    /// `link_task::LEAVE_MAX` after the producer stops. Locked only briefly.
    leave_by: Mutex<Option<tokio::time::Instant>>,
    /// Number of running tasks that serve a produce stream, one per broker.
    links_running: watch::Sender<usize>,
    /// Number of batches that have been created but are neither acknowledged nor failed yet.
    outstanding: AtomicUsize,
    /// First delivery error since the last flush. The next flush returns it.
    failure: Mutex<Option<Error>>,
    /// Reporter that tells the application why batches are delayed, such as an unresponsive broker. Locked only
    /// briefly.
    waiting: Mutex<Waiting>,
    pub(crate) counters: Counters,
    report_unanswered: ReportUnanswered,
    /// Weak reference to `self`, for the callbacks stored in the partition queues.
    this: Weak<Self>,
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) records_acknowledged: AtomicU64,
    pub(crate) records_failed: AtomicU64,
    pub(crate) batches_sent: AtomicU64,
    pub(crate) bytes_sent: AtomicU64,
}

/// A producer's state for one topic: its metadata, the partition that currently gets keyless records, and a batch queue
/// per partition. Replaced as a whole when the metadata changes.
#[derive(Debug)]
struct ProducerTopic {
    info: Arc<TopicInfo>,
    sticky: Arc<StickyPartition>,
    queues: Vec<Arc<PartitionQueue>>,
}

impl ProducerCore {
    /// Creates the state of a producer, and starts the task that handles its timers and metadata changes.
    pub(crate) fn start(
        cluster: Arc<Cluster>,
        batching: BatchSettings,
        settings: SenderSettings,
        identity: Option<Identity>,
    ) -> Arc<Self> {
        let is_transactional = batching.transactional;
        let core = Arc::new_cyclic(|this: &Weak<Self>| Self {
            waiting: Mutex::new(cluster.waits().later()),
            cluster,
            batching: Arc::new(batching),
            identity: Mutex::new(identity),
            abort_reason: Mutex::default(),
            must_abort: AtomicBool::new(false),
            accepted_queues: Mutex::default(),
            first_warning: Once::new(),
            runtime: tokio::runtime::Handle::current(),
            topics: RwLock::default(),
            topic_added: Notify::new(),
            queues: RwLock::default(),
            dropped: Mutex::default(),
            links: Mutex::default(),
            requests: AtomicU64::new(0),
            buffer_space: Semaphore::new(settings.buffer_bytes),
            pacer: settings.paced.then(|| Arc::new(Pacer::new(tokio::runtime::Handle::current(), is_transactional))),
            settings,
            timers: Timers::default(),
            closing: AtomicBool::new(false),
            stopped: AtomicBool::new(false),
            stop: watch::Sender::new(false),
            leave_by: Mutex::default(),
            links_running: watch::Sender::new(0),
            outstanding: AtomicUsize::new(0),
            failure: Mutex::default(),
            counters: Counters::default(),
            report_unanswered: {
                let this = this.clone();
                Arc::new(move |batch, outcome| {
                    if let Some(core) = this.upgrade() {
                        let ended = vec![(batch, outcome)];
                        core.note_failures(&ended);
                        core.finish(ended);
                    }
                })
            },
            this: this.clone(),
        });
        tokio::spawn(drive(core.clone()));
        core
    }

    /// Chooses another sticky partition for a topic if the partition of `queue` is the current one. The sticky
    /// partition receives the topic's records that have no key. Called right after a batch in `queue` was closed.
    fn move_on(&self, queue: &PartitionQueue) {
        let topics = self.topics.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(topic) = topics.get(&queue.topic) {
            topic.sticky.move_on(queue.partition, &topic.info.leaders);
        }
    }

    fn reserve_space(&self, bytes: usize) -> bool {
        match u32::try_from(bytes).map(|bytes| self.buffer_space.try_acquire_many(bytes)) {
            Ok(Ok(permit)) => {
                permit.forget();
                true
            }
            _ => false,
        }
    }

    /// Waits until `bytes` bytes of the producer's buffer are free, reserves them, and returns the number of bytes
    /// reserved. The caller must give back unused space with [`ProducerCore::release_space`].
    pub(crate) async fn wait_for_space(&self, bytes: usize) -> Result<usize> {
        if bytes > self.settings.buffer_bytes {
            let most = self.settings.buffer_bytes;
            let message = format!("the record takes up to {bytes} bytes, this producer's whole buffer has {most}");
            return Err(Error::new(ErrorCode::MessageTooLarge, message));
        }
        // Space becomes free only when batches have an outcome, so lingering batches must be sent now.
        self.send_everything();
        let wanted = u32::try_from(bytes).unwrap_or(u32::MAX);
        let stopped = self.stopped();
        let mut waiting = self.cluster.waits().begin();
        waiting.note(WaitFor::BufferSpace { buffer_bytes: self.settings.buffer_bytes }, None);
        tokio::select! {
            permit = self.buffer_space.acquire_many(wanted) => {
                permit.map_err(|_| Error::closed("producer"))?.forget();
                Ok(wanted as usize)
            }
            () = stopped => Err(Error::closed("producer")),
        }
    }

    pub(crate) fn release_space(&self, bytes: usize) {
        self.buffer_space.add_permits(bytes);
    }

    /// Stops the producer's tasks. Records that are added from now on fail.
    fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
        self.stop.send_replace(true);
    }

    async fn stopped(&self) {
        let mut stop = self.stop.subscribe();
        // This producer holds the sender, so only a change of the value ends this wait.
        let _ = stop.wait_for(|stop| *stop).await;
    }

    /// Waits until the produce streams to all brokers have closed. After that, no batch is still on its way to a
    /// broker.
    pub(crate) async fn left(&self) {
        let mut running = self.links_running.subscribe();
        // This producer holds the sender, so only a change of the value ends this wait.
        let _ = running.wait_for(|running| *running == 0).await;
    }

    fn all_queues(&self) -> Vec<Arc<PartitionQueue>> {
        self.queues.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sends all lingering batches, and returns the pending results of all unfinished batches.
    pub(crate) fn send_everything(&self) -> Vec<Arc<crate::producer::ack::Delivery>> {
        let mut deliveries = Vec::new();
        for queue in self.all_queues() {
            let before = deliveries.len();
            deliveries.extend(locked(&queue.state).batches.deliveries().cloned());
            if deliveries.len() > before {
                for delivery in &deliveries[before..] {
                    delivery.want();
                }
                self.dispatch(&queue);
            }
        }
        deliveries
    }

    /// Loads a topic's metadata and creates a queue for each of its partitions.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`.
    pub(crate) async fn load_topic(&self, name: &str) -> Result<()> {
        let info = self.cluster.topic(name).await?;
        if info.leaders.is_empty() {
            return Err(Error::new(ErrorCode::NoLeader, "the topic has no partitions yet; try again").at_topic(name));
        }
        self.add_topic(info);
        Ok(())
    }

    /// Creates the queues of a topic, unless another task has done so. `info` may be outdated.
    fn add_topic(&self, info: Arc<TopicInfo>) {
        let mut topics = self.topics.write().unwrap_or_else(PoisonError::into_inner);
        topics.entry(info.name.clone()).or_insert_with(|| self.new_topic(info, None));
        self.topic_added.notify_one();
    }

    /// Applies a topic's metadata: creates queues for new partitions, and routes partitions to their new leaders. Fails
    /// the batches of an earlier topic with this name. Only the driver calls this.
    fn set_topic(&self, info: Arc<TopicInfo>) {
        let (topic, replaced) = {
            let mut topics = self.topics.write().unwrap_or_else(PoisonError::into_inner);
            let old = topics.get(&info.name).filter(|old| old.info.id == info.id);
            let topic = self.new_topic(info, old.map(Arc::as_ref));
            (topic.clone(), topics.insert(topic.info.name.clone(), topic))
        };
        if let Some(deleted) = replaced.filter(|old| old.info.id != topic.info.id) {
            self.drop_queues(&deleted, "the topic was deleted and created again");
        }
        for (queue, leader) in topic.queues.iter().zip(&topic.info.leaders) {
            locked(&queue.state).batches.set_uses_parcels(topic.info.uses_parcels);
            self.set_leader(queue, *leader);
        }
        tracing::debug!(topic = %topic.info.name, "metadata changed");
    }

    /// Returns the state for a topic with this metadata. It keeps the queues of `old`, and has new ones for the other
    /// partitions.
    fn new_topic(&self, info: Arc<TopicInfo>, old: Option<&ProducerTopic>) -> Arc<ProducerTopic> {
        let mut queues = old.map(|old| old.queues.clone()).unwrap_or_default();
        let sticky = old.map_or_else(
            || Arc::new(StickyPartition::starting_at(rand::random_range(0..info.partition_count().max(1)))),
            |old| old.sticky.clone(),
        );
        let known = queues.len();
        for (leader, partition) in info.leaders.iter().zip(0..).skip(known) {
            queues.push(self.new_queue(&info, partition, *leader));
        }
        if old.is_none() && self.may_have_written(&info.id) {
            self.avoid_used_sequences(&info, &queues);
        }
        self.queues.write().unwrap_or_else(PoisonError::into_inner).extend(queues[known..].iter().cloned());
        Arc::new(ProducerTopic { info, sticky, queues })
    }

    /// Returns whether earlier queues may have written to this topic with the identity that new queues start with.
    fn may_have_written(&self, topic_id: &Bytes) -> bool {
        // The queues come first: `drop_queues` remembers the topic before it removes them.
        let queues = self.queues.read().unwrap_or_else(PoisonError::into_inner);
        let of_topic: Vec<_> = queues.iter().filter(|queue| queue.topic_id == *topic_id).cloned().collect();
        drop(queues);
        of_topic.iter().any(|queue| locked(&queue.state).batches.may_have_written())
            || locked(&self.dropped).may_contain(topic_id)
    }

    /// Keeps the new `queues` of an undeleted topic from repeating sequence numbers; see [`dropped`].
    fn avoid_used_sequences(&self, info: &TopicInfo, queues: &[Arc<PartitionQueue>]) {
        if self.batching.transactional {
            let message = "the topic was deleted and undeleted during the transaction";
            self.require_abort(&Error::new(ErrorCode::TransactionAborted, message).at_topic(&info.name));
        } else {
            queues.iter().for_each(|queue| locked(&queue.state).batches.require_new_id());
        }
    }

    fn new_queue(&self, info: &TopicInfo, partition: i32, leader: Option<i32>) -> Arc<PartitionQueue> {
        let link = leader.map(|broker| self.link(broker));
        Arc::new_cyclic(|queue: &Weak<PartitionQueue>| {
            let (core, this) = (self.this.clone(), queue.clone());
            let send_now = SendNow::new(move || {
                if let (Some(core), Some(queue)) = (core.upgrade(), this.upgrade()) {
                    core.dispatch(&queue);
                }
            });
            let (name, identity) = (info.name.clone(), *locked(&self.identity));
            let mut batches = PartitionBatches::new(self.batching.clone(), name, partition, send_now, identity)
                .paced_by(self.pacer.clone());
            batches.set_uses_parcels(info.uses_parcels);
            PartitionQueue {
                topic: info.name.clone(),
                topic_id: info.id.clone(),
                partition,
                state: Mutex::new(QueueState { batches, link, asking_for_id: false }),
            }
        })
    }

    /// Routes a partition's batches to `leader`. Batches in flight to another broker are sent again.
    fn set_leader(&self, queue: &Arc<PartitionQueue>, leader: Option<i32>) {
        let link = leader.map(|broker| self.link(broker));
        {
            let mut state = locked(&queue.state);
            if state.link.as_ref().map(|link| link.broker) == leader {
                return;
            }
            if leader.is_none() {
                state.batches.set_trouble(no_leader());
            }
            if let Some(old) = std::mem::replace(&mut state.link, link) {
                old.abandon(queue);
            }
            state.batches.connection_lost(None);
        }
        self.dispatch(queue);
    }

    fn link(&self, broker: i32) -> Arc<Link> {
        let mut links = locked(&self.links);
        let link = links.entry(broker).or_insert_with(|| {
            let link = Arc::new(Link::new(broker));
            if let Some(core) = self.this.upgrade() {
                let link = link.clone();
                core.links_running.send_modify(|running| *running += 1);
                self.runtime.spawn(async move {
                    link_task::run_link(core.clone(), link).await;
                    core.links_running.send_modify(|running| *running -= 1);
                });
            }
            link
        });
        link.clone()
    }

    /// Sends those batches in a partition's queue that are ready to be sent. Runs on the calling thread.
    pub(crate) fn dispatch(&self, queue: &Arc<PartitionQueue>) {
        loop {
            if self.stopped.load(Ordering::SeqCst) {
                self.end_batches(queue, |batches| batches.fail_all(&Error::closed("producer")));
                return;
            }
            if self.must_abort.load(Ordering::SeqCst) {
                // Read the reason under the lock: the next transaction may have begun since, and has no abort reason.
                self.end_batches(queue, |batches| {
                    self.abort_reason().map_or_else(Vec::new, |error| batches.fail_all(&error))
                });
                return;
            }
            let (unbuilt, is_filling) = {
                let mut state = locked(&queue.state);
                let state = &mut *state;
                let Some(link) = &state.link else { return };
                if !link.is_up() {
                    if !state.batches.is_idle() {
                        link.needed.notify_one();
                    }
                    return;
                }
                match state.batches.next(Instant::now()) {
                    Next::Idle => return,
                    Next::At(at) => {
                        self.timers.alarm(at, queue.clone());
                        return;
                    }
                    Next::Send { number, bytes } => {
                        let bytes_sent = bytes.len() as u64;
                        let left = link.push(&self.requests, queue, |request_id| {
                            let unanswered = state.batches.sent(number, request_id);
                            let report = || self.report_unanswered.clone();
                            Outbound {
                                request: self.request(request_id, queue),
                                batch: bytes,
                                unanswered: unanswered.map(|batch| Unanswered { batch: Some(batch), report: report() }),
                            }
                        });
                        if !left {
                            // The link went down since the check. Its task sends the batch again.
                            return;
                        }
                        self.counters.batches_sent.fetch_add(1, Ordering::Relaxed);
                        self.counters.bytes_sent.fetch_add(bytes_sent, Ordering::Relaxed);
                        continue;
                    }
                    Next::NewProducerId => {
                        if !std::mem::replace(&mut state.asking_for_id, true)
                            && let Some(core) = self.this.upgrade()
                        {
                            self.runtime.spawn(renew_producer_id(core, queue.clone()));
                        }
                        return;
                    }
                    Next::Build(unbuilt) => (unbuilt, state.batches.has_open()),
                }
            };
            if !is_filling {
                // The batch is sent before it is full. Switching partitions here makes records without a key reach all
                // partitions even if they come slowly.
                self.move_on(queue);
            }
            let built = unbuilt.build();
            self.end_batches(queue, |batches| batches.built(built));
        }
    }

    /// Returns a produce request for a partition, without its batch.
    fn request(&self, request_id: u64, queue: &PartitionQueue) -> pb::ProduceRequest {
        pb::ProduceRequest {
            request_id,
            topic_id: queue.topic_id.clone(),
            partition: queue.partition,
            acks: self.settings.acks.into(),
            batch: Bytes::new(),
            transactional_id: self.settings.transactional_id.clone().unwrap_or_default(),
            accepted_queues: locked(&self.accepted_queues).clone(),
        }
    }

    /// Removes finished batches from a partition's queue and reports their outcomes. The closure `end` does the removal
    /// while the queue is locked, and returns the removed batches. Returns whether any batch was removed.
    fn end_batches(&self, queue: &PartitionQueue, end: impl FnOnce(&mut PartitionBatches) -> Ended) -> bool {
        let ended = {
            let mut state = locked(&queue.state);
            let ended = end(&mut state.batches);
            // Record failures before the lock is released. A flush or commit that no longer finds the batch must find
            // its failure.
            self.note_failures(&ended);
            ended
        };
        let any = !ended.is_empty();
        self.finish(ended);
        any
    }

    fn note_failures(&self, ended: &[(Batch, Outcome)]) {
        for (_, outcome) in ended {
            let Outcome::Failed(error) = outcome else { continue };
            locked(&self.failure).get_or_insert_with(|| error.clone());
            if self.batching.transactional && !self.must_abort.load(Ordering::SeqCst) {
                self.require_abort(error);
            }
        }
    }

    /// Delivers the outcomes of finished batches to the callers that await them, and frees the batches' buffer space.
    /// The batches must have been passed to `note_failures` first.
    fn finish(&self, ended: Ended) {
        for (batch, outcome) in ended {
            match &outcome {
                Outcome::Stored { .. } => {
                    self.counters.records_acknowledged.fetch_add(batch.records as u64, Ordering::Relaxed);
                }
                Outcome::Failed(_) => {
                    self.counters.records_failed.fetch_add(batch.records as u64, Ordering::Relaxed);
                }
                // One batch ends and two batches begin.
                Outcome::Split { .. } => {
                    self.outstanding.fetch_add(2, Ordering::SeqCst);
                }
            }
            if let (Some(pacer), Some(ticket)) = (&self.pacer, &batch.ticket) {
                pacer.end(ticket, matches!(outcome, Outcome::Stored { .. }));
            }
            // Free the space first: the task that awaits the outcome may send another record at once.
            self.release_space(batch.buffer_space);
            batch.delivery.resolve(outcome);
            // This code and `begin_close` each write one of two values and then read the other. So at least one of them
            // calls `stop`.
            if self.outstanding.fetch_sub(1, Ordering::SeqCst) == 1 && self.closing.load(Ordering::SeqCst) {
                self.stop();
            }
        }
    }

    /// Marks the transaction as one that can only abort, and fails all its unacknowledged records.
    fn require_abort(&self, error: &Error) {
        locked(&self.abort_reason).get_or_insert_with(|| abort_reason_for(error));
        self.must_abort.store(true, Ordering::SeqCst);
        // Use another task, because the caller may have more failures of this kind to report.
        if let Some(core) = self.this.upgrade() {
            self.runtime.spawn(async move {
                for queue in core.all_queues() {
                    core.dispatch(&queue);
                }
            });
        }
    }

    /// Returns the abort reason of the current transaction; `None` if it can still commit.
    #[inline]
    pub(crate) fn abort_reason(&self) -> Option<Error> {
        self.must_abort.load(Ordering::SeqCst).then(|| locked(&self.abort_reason).clone()).flatten()
    }

    /// Fails all unacknowledged records of the current transaction, because it is being aborted.
    pub(crate) fn give_up_transaction(&self) {
        let error = Error::new(ErrorCode::TransactionAborted, "the transaction was aborted; begin another one");
        for queue in self.all_queues() {
            self.end_batches(&queue, |batches| batches.fail_all(&error));
        }
    }

    /// Returns the topics and partitions to which the open transaction has sent records.
    pub(crate) fn written_partitions(&self) -> BTreeSet<(Arc<str>, i32)> {
        self.all_queues().iter().filter_map(|queue| locked(&queue.state).batches.written()).collect()
    }

    /// Starts the next transaction with this producer id and epoch, after the previous transaction has ended.
    pub(crate) fn begin_transaction(&self, identity: Identity) {
        // Clear the old abort reason first, so that no partition of the new transaction fails because of it.
        locked(&self.failure).take();
        locked(&self.abort_reason).take();
        locked(&self.accepted_queues).clear();
        self.must_abort.store(false, Ordering::SeqCst);
        *locked(&self.identity) = Some(identity);
        for queue in self.all_queues() {
            locked(&queue.state).batches.begin_transaction(identity);
        }
        *locked(&self.dropped) = dropped::DroppedTopics::default();
    }

    /// Returns and clears the first error with which a record has failed since this function was last called.
    pub(crate) fn take_failure(&self) -> Option<Error> {
        locked(&self.failure).take()
    }

    /// Starts closing the producer, which then rejects new records. `until` is the deadline for sending the remaining
    /// batches.
    pub(crate) fn begin_close_by(&self, until: tokio::time::Instant) {
        *locked(&self.leave_by) = Some(until);
        self.begin_close();
    }

    /// Starts closing the producer: rejects new records and sends the buffered ones. The producer's tasks end once
    /// every batch is acknowledged or has failed.
    pub(crate) fn begin_close(&self) {
        self.closing.store(true, Ordering::SeqCst);
        self.send_everything();
        if self.outstanding.load(Ordering::SeqCst) == 0 {
            self.stop();
        }
    }

    /// Fails all remaining batches and ends the producer's tasks.
    pub(crate) fn abort(&self, error: &Error) {
        for queue in self.all_queues() {
            self.end_batches(&queue, |batches| batches.fail_all(error));
        }
        let links: Vec<_> = locked(&self.links).values().cloned().collect();
        links.iter().for_each(|link| link.fail_unsent(|_| true, error));
        self.stop();
    }

    /// Updates the producer's topics from the metadata cache. Returns the names of those missing from the cache.
    fn refresh(&self) -> Vec<Arc<str>> {
        let snapshot = self.cluster.snapshot();
        let known: Vec<Arc<ProducerTopic>> =
            self.topics.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect();
        let mut missing = Vec::new();
        for topic in known {
            match snapshot.topic(&topic.info.name) {
                None => missing.push(topic.info.name.clone()),
                Some(info) if **info == *topic.info => {}
                Some(info) => self.set_topic(info.clone()),
            }
        }
        missing
    }

    fn drop_topic(&self, name: &str) {
        let topic = self.topics.write().unwrap_or_else(PoisonError::into_inner).remove(name);
        if let Some(topic) = topic {
            self.drop_queues(&topic, "the topic was deleted");
        }
    }

    /// Fails the batches of a topic that is no longer in the topic map, and forgets its queues.
    fn drop_queues(&self, topic: &ProducerTopic, why: &str) {
        let error = Error::new(ErrorCode::UnknownTopic, why);
        for queue in &topic.queues {
            self.end_batches(queue, |batches| batches.fail_all(&error));
        }
        if topic.queues.iter().any(|queue| locked(&queue.state).batches.may_have_written()) {
            locked(&self.dropped).insert(&topic.info.id);
        }
        let mut queues = self.queues.write().unwrap_or_else(PoisonError::into_inner);
        queues.retain(|queue| !topic.queues.iter().any(|gone| Arc::ptr_eq(gone, queue)));
    }

    /// Asks the brokers about a topic that is missing from the metadata cache, and fails its batches if it was deleted.
    async fn check_missing(&self, name: Arc<str>) {
        match self.cluster.topic(&name).await {
            Ok(info) => self.set_topic(info),
            Err(error) if error.code() == ErrorCode::UnknownTopic => self.drop_topic(&name),
            Err(error) => tracing::debug!(topic = %name, %error, "cannot tell whether the topic still exists"),
        }
    }

    /// Fails batches whose delivery timeout has expired. Requests fresh metadata for partitions whose leader is missing
    /// or unresponsive.
    fn sweep(&self, now: Instant) {
        let links: Vec<_> = locked(&self.links).values().cloned().collect();
        if !self.batching.answered {
            let timeout = self.batching.delivery_timeout;
            let message = format!("the record could not be sent within {timeout:?} (it is not stored)");
            let error = Error::new(ErrorCode::TimedOut, message);
            links.iter().for_each(|link| link.fail_unsent(|batch| batch.is_older_than(timeout, now), &error));
        }
        let mut obstacle = None;
        for (link, queue) in
            links.iter().flat_map(|link| link.stalled_partitions().into_iter().map(move |queue| (link, queue)))
        {
            self.cluster.mark_stale(&queue.topic);
            obstacle.get_or_insert_with(|| (self.answer_of(link), link.throttled_by()));
        }
        for queue in self.all_queues() {
            {
                let mut state = locked(&queue.state);
                match &state.link {
                    _ if state.batches.is_idle() => {}
                    None => {
                        // The partition may have had no leader since its queue was created.
                        state.batches.set_trouble(no_leader());
                        self.cluster.mark_stale(&queue.topic);
                        let leader = WaitFor::Leader { topic: queue.topic.to_string(), partition: queue.partition };
                        obstacle.get_or_insert_with(|| (leader, None));
                    }
                    Some(link) if !link.is_up() => {
                        obstacle.get_or_insert_with(|| (self.answer_of(link), state.batches.trouble().cloned()));
                    }
                    Some(link) => {
                        if let Some(limit) = link.throttled_by() {
                            state.batches.set_trouble(limit);
                        }
                    }
                }
            }
            if self.end_batches(&queue, |batches| batches.expire(now)) {
                self.dispatch(&queue);
            }
        }
        let mut waiting = locked(&self.waiting);
        match obstacle {
            Some((what, cause)) => waiting.note(what, cause),
            None => waiting.over(),
        }
    }

    /// Returns the reason to give the application when the producer is delayed by a broker that has not responded.
    /// `link` is the connection to that broker.
    fn answer_of(&self, link: &Link) -> WaitFor {
        let address = self.cluster.snapshot().address(link.broker).map(ToString::to_string);
        WaitFor::Broker { address: address.unwrap_or_else(|| format!("an unknown address (broker {})", link.broker)) }
    }
}

fn no_leader() -> Error {
    Error::new(ErrorCode::NoLeader, "the partition has no leader")
}

/// Converts the error of a failed record into the error that tells the application to abort the record's transaction.
fn abort_reason_for(error: &Error) -> Error {
    let message = format!("a record of the transaction failed ({error}); abort it and begin again");
    let code = match error.code() {
        // A partition that reports the producer as fenced already has the marker that ends the transaction. The
        // transaction timed out, or another producer took over. Only the coordinator can tell which.
        ErrorCode::ProducerFenced
        // The partition lost this producer's state or has a different one. The next transaction starts a new sequence.
        | ErrorCode::OutOfOrderSequence
        | ErrorCode::UnknownProducer
        | ErrorCode::ProducerExpired
        // The transactional id was unused for so long that the coordinator deleted it. The next transaction has a new
        // identity.
        | ErrorCode::UnknownTransaction => ErrorCode::TransactionAborted,
        // The same record would fail in the next transaction too.
        code if error.kind() == ErrorKind::Fatal => code,
        _ => ErrorCode::TransactionAborted,
    };
    Error::new(code, message).caused_by(error.clone())
}

async fn renew_producer_id(core: Arc<ProducerCore>, queue: Arc<PartitionQueue>) {
    let mut backoff = Backoff::default();
    loop {
        match init_producer(&core.cluster).await {
            Ok(identity) => {
                let mut state = locked(&queue.state);
                state.batches.set_identity(identity);
                state.asking_for_id = false;
                break;
            }
            Err(error) if error.is_final() => {
                core.end_batches(&queue, |batches| batches.refuse(&error));
                locked(&queue.state).asking_for_id = false;
                break;
            }
            Err(error) => locked(&queue.state).batches.set_trouble(error),
        }
        tokio::select! {
            () = tokio::time::sleep(jittered(backoff.failed(REQUEST_DELAYS))) => {}
            () = core.stopped() => return,
        }
    }
    core.dispatch(&queue);
}

/// Requests a producer id and epoch from the cluster.
#[inline(never)]
pub(crate) fn init_producer(cluster: &Arc<Cluster>) -> BoxFuture<'_, Result<Identity>> {
    Box::pin(async move {
        let response = cluster.call(None, &pb::InitProducerRequest {}).await?;
        Identity::from_pb(response.producer_id, response.producer_epoch)
    })
}

/// Maximum interval between checks for expired batches and stalled requests. A request that stays unanswered from one
/// check to the next triggers a metadata refresh.
const SWEEP_MAX: Duration = Duration::from_millis(500);

/// Handles timers and metadata changes until the producer stops.
async fn drive(core: Arc<ProducerCore>) {
    let mut changes = core.cluster.changes();
    let sweep_every = (core.batching.delivery_timeout / 8).clamp(Duration::from_millis(5), SWEEP_MAX);
    let mut sweep_at: Option<Instant> = None;
    loop {
        let now = Instant::now();
        if sweep_at.is_some_and(|at| at <= now) {
            core.sweep(now);
            sweep_at = None;
        }
        // Disarm the timer before reading `outstanding`. Then a batch that is added after the read triggers `changed`.
        core.timers.disarm();
        if sweep_at.is_none() {
            match core.outstanding.load(Ordering::SeqCst) {
                0 => locked(&core.waiting).over(),
                _ => sweep_at = Some(now + sweep_every),
            }
        }
        let (due, next) = core.timers.take_due(now, sweep_at);
        for queue in due {
            core.dispatch(&queue);
        }
        let wait = async {
            match next {
                Some(at) => tokio::time::sleep_until(at.into()).await,
                None => std::future::pending().await,
            }
        };
        let outdated = async {
            tokio::select! {
                () = changes.changed() => {}
                () = core.topic_added.notified() => {}
            }
        };
        tokio::select! {
            () = wait => {}
            () = core.timers.changed.notified() => {}
            () = outdated => {
                for name in core.refresh() {
                    core.check_missing(name).await;
                }
            }
            () = core.stopped() => break,
        }
    }
    // Fails records that were added while the producer was stopping.
    for queue in core.all_queues() {
        core.dispatch(&queue);
    }
}
