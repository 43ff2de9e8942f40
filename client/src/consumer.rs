//! The consumer: reads records from partitions, starting at given positions.

#[cfg(test)]
mod assigned_tests;
mod batch;
mod build;
mod confirmation;
mod content;
mod fetcher;
mod followers;
mod obstacles;
mod partition;
mod reader;
mod settings;
mod vanished;

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_basics::backoff::delay_after;
use flowstone_protocol::pb;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream};
use tokio::time::Sleep;

use crate::cluster::MetadataChanges;
use crate::cluster::metadata::TopicInfo;
use crate::error::{Error, ErrorCode, Result};
use crate::offsets::{LogPosition, OffsetSpec, list_offsets, list_offsets_for};
use crate::quota_kind::QuotaKind;
use crate::retry::{REQUEST_DELAYS, jittered};
use crate::waiting::Waiting;

pub use crate::offsets::Position;
pub use batch::{ConsumerRecord, RecordBatch, RecordRef, Records};
pub use reader::{Cursor, Fetched, Reader};
pub use settings::{ConsumerBuilder, Isolation, OnOutOfRange, StartAt, StopAt};

use batch::{Aborted, WantedOffsets};
use confirmation::Role;
use fetcher::{BrokerStream, FetchEvent};
use followers::SilenceTimer;
use obstacles::TransactionCheck;
use partition::{Fetching, LEADERLESS_WAIT, Partition};
use vanished::VanishedTopics;

type Lookup = (usize, u32, Result<i64>);

/// Reads partitions without a consumer group: as a [`Stream`] of records, or batch by batch.
///
/// After the first poll, the consumer prefetches up to [`prefetch_bytes`](ConsumerBuilder::prefetch_bytes) per broker.
/// After a broken connection or a leader change, it continues at its position. If reading a partition fails, the error
/// is returned once. That partition then waits for a [`seek`](Consumer::seek), while the other partitions continue.
///
/// ```no_run
/// # async fn run(client: flowstone_client::Client) -> flowstone_client::Result<()> {
/// use flowstone_client::{StartAt, StopAt};
/// let mut consumer = client.consumer().topic("orders").start_at(StartAt::Earliest).stop_at(StopAt::End).build().await?;
/// while let Some(batch) = consumer.next_batch().await {
///     for record in &batch? {
///         println!("{}: {:?}", record.offset(), record.value_bytes());
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub struct Consumer {
    settings: ConsumerBuilder,
    /// Topics that are read in full: partitions added to them later are picked up automatically.
    topics: Vec<Arc<str>>,
    /// The partitions that this consumer reads. The index in this list is the `fetch_id` in fetch requests.
    partitions: Vec<Partition>,
    by_name: HashMap<(Arc<str>, i32), usize>,
    /// Whether this consumer belongs to a consumer group. If so, it waits instead of ending when it has no partitions.
    of_group: bool,
    /// Whether this consumer belongs to a [`Reader`]. If so, it also returns answers without records, and never ends.
    of_reader: bool,
    /// Set by [`Reader::keep_aborted`].
    keeps_aborted: bool,
    /// Slots in `partitions` that were vacated by unassigned partitions and can be reused.
    free: Vec<usize>,
    /// Indexes of the partitions whose position advanced without yielding a record, for example past control or aborted
    /// records. A group member uses this list to commit the new positions.
    passed_over: Vec<usize>,
    streams: Vec<BrokerStream>,
    /// Index in `streams` of the fetch stream to poll first. It rotates so that no broker is starved.
    turn: usize,
    /// The batch that is being returned record by record, as (partition index, batch, index of the next record).
    current: Option<(usize, RecordBatch, usize)>,
    /// The part of a fetch response that is left to decode. It comes before any further response.
    undecoded: Option<(pb::FetchResponse, Aborted)>,
    /// Queued errors, which the application receives before any further records.
    errors: VecDeque<Error>,
    lookups: FuturesUnordered<BoxFuture<'static, Lookup>>,
    wake_at: Option<(Instant, Pin<Box<Sleep>>)>,
    changed: BoxFuture<'static, MetadataChanges>,
    /// Whether the partitions must be checked again, because one may have to be added to a fetch stream or moved to
    /// another broker's stream.
    dirty: bool,
    /// Notifies the application when a partition stays unreadable for long, and gives the reason.
    waiting: Waiting,
    transaction_look: TransactionCheck,
    silence_timer: SilenceTimer,
    vanished: VanishedTopics,
}

impl std::fmt::Debug for Consumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consumer").field("partitions", &self.partitions).finish_non_exhaustive()
    }
}

fn next_change(mut changes: MetadataChanges) -> BoxFuture<'static, MetadataChanges> {
    Box::pin(async move {
        changes.changed().await;
        changes
    })
}

impl Consumer {
    /// Waits for the next batch of records from any partition. Returns `None` once every partition has either reached
    /// its stop offset or failed with an error. Dropping the future loses no records.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` (see [`OnOutOfRange`]), `LOG_DIVERGED` if the log was recovered with data loss,
    /// `CORRUPT_BATCH`, `UNKNOWN_TOPIC` if the topic was deleted. Unreachable brokers are retried without a limit.
    pub async fn next_batch(&mut self) -> Option<Result<RecordBatch>> {
        std::future::poll_fn(|context| self.poll_next_batch(context)).await
    }

    /// Returns the next record of any partition; `None` in the same cases as [`next_batch`](Self::next_batch).
    ///
    /// # Errors
    /// As [`next_batch`](Self::next_batch).
    pub async fn next_record(&mut self) -> Option<Result<ConsumerRecord>> {
        std::future::poll_fn(|context| self.poll_next_record(context)).await
    }

    /// Polls for the next batch of records. This is [`next_batch`](Self::next_batch) for code that polls instead of
    /// awaiting.
    pub fn poll_next_batch(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<RecordBatch>>> {
        if let Some((index, mut batch, next)) = self.current.take() {
            batch.skip_to(next);
            if !batch.is_empty() {
                self.partitions[index].position = batch.next_offset();
                return Poll::Ready(Some(Ok(batch)));
            }
        }
        self.poll_fetched(context).map(|fetched| {
            fetched.map(|fetched| {
                fetched.map(|(index, batch)| {
                    self.partitions[index].position = batch.next_offset();
                    batch
                })
            })
        })
    }

    fn poll_next_record(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ConsumerRecord>>> {
        loop {
            if let Some((index, batch, next)) = &mut self.current {
                if let Some(record) = batch.get(*next) {
                    let record = record.to_record();
                    *next += 1;
                    // Only control records can follow the last record. They count as read together with it.
                    self.partitions[*index].position = batch.offset_at(*next).unwrap_or(batch.next_offset());
                    return Poll::Ready(Some(Ok(record)));
                }
                self.current = None;
            }
            match std::task::ready!(self.poll_fetched(context)) {
                Some(Ok((index, batch))) => self.current = Some((index, batch, 0)),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
    }

    /// Continues reading this partition at `offset`, even after an error.
    ///
    /// # Errors
    /// `UNKNOWN_PARTITION` if this consumer does not read the partition; `INVALID_REQUEST` for a negative offset. An
    /// offset out of range is reported only when the consumer reads from it.
    pub fn seek(&mut self, topic: &str, partition: i32, offset: i64) -> Result<()> {
        let index = self.index(topic, partition)?;
        if offset < 0 {
            let message = format!("cannot seek to offset {offset}, which is negative");
            return Err(Error::new(ErrorCode::InvalidRequest, message).at(topic, partition));
        }
        self.move_to(index, offset);
        Ok(())
    }

    fn move_to(&mut self, index: usize, offset: i64) {
        self.current.take_if(|(current, ..)| *current == index);
        self.unset(index);
        let partition = &mut self.partitions[index];
        partition.position = offset;
        partition.fetch_position = offset;
        partition.last_epoch = -1;
        partition.confirmation = None;
        partition.failures = 0;
        partition.state = Fetching::Unset;
        partition.check_done();
        self.dirty = true;
    }

    /// Like [`seek`](Self::seek), but first resolves `to`, such as a timestamp or the log start, to an offset.
    ///
    /// # Errors
    /// As [`seek`](Self::seek); `TIMED_OUT` if no broker answers.
    pub async fn seek_to(&mut self, topic: &str, partition: i32, to: StartAt) -> Result<()> {
        self.index(topic, partition)?;
        let at = match to {
            StartAt::Offset(offset) => return self.seek(topic, partition, offset),
            StartAt::Earliest => OffsetSpec::Start,
            StartAt::Latest => OffsetSpec::End,
            StartAt::Timestamp(millis) => OffsetSpec::Timestamp(millis),
            StartAt::FromEnd(records) => OffsetSpec::FromEnd(records),
        };
        let settings = &self.settings;
        let found =
            list_offsets_for(settings.isolation.to_pb(), &settings.cluster, &[(topic, partition, at)], false).await?;
        self.seek(topic, partition, found.first().map_or(0, |info| info.offset))
    }

    /// Creates the consumer for a group member. It starts without partitions, and waits for assignments instead of
    /// ending.
    pub(crate) fn of_group(settings: ConsumerBuilder) -> Result<Self> {
        settings.check()?;
        Ok(Self { of_group: true, ..Self::empty(settings) })
    }

    fn empty(settings: ConsumerBuilder) -> Self {
        Self {
            changed: next_change(settings.cluster.changes()),
            waiting: settings.cluster.waits().later(),
            settings,
            topics: Vec::new(),
            partitions: Vec::new(),
            by_name: HashMap::new(),
            of_group: false,
            of_reader: false,
            keeps_aborted: false,
            free: Vec::new(),
            passed_over: Vec::new(),
            streams: Vec::new(),
            turn: 0,
            current: None,
            undecoded: None,
            errors: VecDeque::new(),
            lookups: FuturesUnordered::new(),
            wake_at: None,
            transaction_look: TransactionCheck::default(),
            silence_timer: None,
            vanished: VanishedTopics::default(),
            dirty: true,
        }
    }

    /// Starts reading this partition at `offset`. `last_epoch` is the leader epoch of the record before `offset`, or -1
    /// if unknown.
    pub(crate) fn assign(&mut self, topic: &TopicInfo, partition: i32, offset: i64, last_epoch: i32) {
        self.unassign(&topic.id, partition);
        let mut partition = Partition { last_epoch, ..Partition::new(topic, partition, offset, i64::MAX) };
        match self.free.pop() {
            Some(index) => {
                // Answers for the partition that had this index before carry an older session number, and are ignored.
                partition.session = self.partitions[index].session.wrapping_add(1);
                self.by_name.insert((partition.topic.clone(), partition.partition), index);
                self.partitions[index] = partition;
                self.dirty = true;
            }
            None => self.add(partition),
        }
    }

    /// Stops reading this partition.
    pub(crate) fn unassign(&mut self, topic_id: &Bytes, partition: i32) {
        let is = |known: &Partition| known.topic_id == *topic_id && known.partition == partition;
        let gone = |known: &Partition| known.state == Fetching::Gone;
        let Some(index) = self.partitions.iter().position(|known| is(known) && !gone(known)) else { return };
        self.current.take_if(|(current, ..)| *current == index);
        self.unset(index);
        let partition = &mut self.partitions[index];
        partition.state = Fetching::Gone;
        let name = (partition.topic.clone(), partition.partition);
        // If the topic was deleted and created again, the name may already refer to the new one.
        if self.by_name.get(&name) == Some(&index) {
            self.by_name.remove(&name);
        }
        self.free.push(index);
    }

    /// Returns the topic id of a partition; `None` if this consumer does not read the partition.
    pub(crate) fn topic_id(&self, topic: &str, partition: i32) -> Option<Bytes> {
        self.index(topic, partition).ok().map(|index| self.partitions[index].topic_id.clone())
    }

    /// Returns the leader epoch of the last record returned from this partition; -1 if there is none.
    pub(crate) fn last_epoch(&self, topic: &str, partition: i32) -> i32 {
        self.index(topic, partition).map_or(-1, |index| self.partitions[index].last_epoch)
    }

    /// Returns the partitions whose position has advanced since the last call although the consumer returned no record,
    /// for example because it skipped control records. Each entry is (topic id, partition, new position).
    pub(crate) fn take_passed_over(&mut self) -> Vec<(Bytes, i32, LogPosition)> {
        let moved = std::mem::take(&mut self.passed_over);
        let place = |index: usize| {
            let partition = &self.partitions[index];
            let place = LogPosition { offset: partition.position, epoch: partition.last_epoch };
            (partition.topic_id.clone(), partition.partition, place)
        };
        moved.into_iter().filter(|index| self.partitions[*index].state != Fetching::Gone).map(place).collect()
    }

    /// Stops returning records of this partition until [`resume`](Self::resume) is called. The partition's position is
    /// kept.
    ///
    /// # Errors
    /// `UNKNOWN_PARTITION` if this consumer does not read the partition.
    pub fn pause(&mut self, topic: &str, partition: i32) -> Result<()> {
        let index = self.index(topic, partition)?;
        let dropped = self.current.take_if(|(current, ..)| *current == index).is_some();
        self.unset(index);
        let partition = &mut self.partitions[index];
        // Fetched records, and an error after them, are dropped and fetched again later. A lookup starts again too,
        // because its answer has an old session number.
        if dropped || partition.state == Fetching::LookedUp {
            partition.state = Fetching::Unset;
        }
        partition.fetch_position = partition.position;
        partition.paused = true;
        Ok(())
    }

    /// Resumes a paused partition.
    ///
    /// # Errors
    /// `UNKNOWN_PARTITION` if this consumer does not read the partition.
    pub fn resume(&mut self, topic: &str, partition: i32) -> Result<()> {
        let index = self.index(topic, partition)?;
        self.partitions[index].paused = false;
        self.dirty = true;
        Ok(())
    }

    /// Returns the offset of the next record of this partition.
    ///
    /// # Errors
    /// `UNKNOWN_PARTITION` if this consumer does not read the partition.
    pub fn position(&self, topic: &str, partition: i32) -> Result<i64> {
        Ok(self.partitions[self.index(topic, partition)?].position)
    }

    /// Returns the positions of all partitions that this consumer reads.
    pub fn positions(&self) -> Vec<Position> {
        let position = |partition: &Partition| Position {
            topic: partition.topic.clone(),
            partition: partition.partition,
            offset: partition.position,
        };
        self.partitions.iter().map(position).collect()
    }

    /// Returns the partition's high watermark as reported by the brokers; `None` if none was reported yet. The value
    /// does not decrease when the consumer switches replicas. It may decrease if the partition has lost records, which
    /// the consumer reports as `LOG_DIVERGED`.
    ///
    /// # Errors
    /// `UNKNOWN_PARTITION` if this consumer does not read the partition.
    pub fn high_watermark(&self, topic: &str, partition: i32) -> Result<Option<i64>> {
        Ok(self.partitions[self.index(topic, partition)?].high_watermark)
    }

    /// Returns the current end of each partition: the offset after the last readable record. Every record that was
    /// acknowledged with `acks=quorum` before this call has a lower offset.
    ///
    /// # Errors
    /// `TIMED_OUT` if no broker answers or a partition has no majority; `UNKNOWN_TOPIC` if a topic was deleted.
    pub fn end_offsets(&self) -> impl Future<Output = Result<Vec<Position>>> + Send + 'static + use<> {
        // The future must not borrow the consumer. A consumer is not `Sync`, so a future with a reference to it could
        // not be spawned.
        let cluster = self.settings.cluster.clone();
        let mut positions = self.positions();
        async move {
            let queries: Vec<_> =
                positions.iter().map(|position| (&*position.topic, position.partition, OffsetSpec::End)).collect();
            let found = list_offsets(&cluster, &queries, true).await?;
            for (position, info) in positions.iter_mut().zip(found) {
                position.offset = info.offset;
            }
            Ok(positions)
        }
    }

    fn index(&self, topic: &str, partition: i32) -> Result<usize> {
        let index = self.by_name.get(&(Arc::from(topic), partition)).copied();
        index.ok_or_else(|| {
            Error::new(ErrorCode::UnknownPartition, "this consumer does not read this partition").at(topic, partition)
        })
    }

    fn add(&mut self, partition: Partition) {
        self.by_name.insert((partition.topic.clone(), partition.partition), self.partitions.len());
        self.partitions.push(partition);
        self.dirty = true;
    }

    /// Removes a partition from its fetch stream. Fetch responses for the partition that are still in flight will be
    /// ignored.
    fn unset(&mut self, index: usize) {
        let partition = &mut self.partitions[index];
        if let Fetching::Set(broker) = partition.state {
            partition.state = Fetching::Unset;
            if let Some(stream) = self.streams.iter().find(|stream| stream.broker == broker) {
                stream.send(pb::FetchRequest { remove: vec![index as u32], ..Default::default() });
            }
        }
        partition.session = partition.session.wrapping_add(1);
    }

    fn poll_fetched(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<(usize, RecordBatch)>>> {
        let polled = self.poll_streams_and_errors(context);
        // A program that has records to process is not waiting. The notes about waits are not updated meanwhile.
        self.waiting.set_aside(polled.is_ready());
        match polled.is_ready() {
            true => self.transaction_look = TransactionCheck::default(),
            false => self.look_for_transactions(context),
        }
        polled
    }

    fn poll_streams_and_errors(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<(usize, RecordBatch)>>> {
        loop {
            if let Some(error) = self.errors.pop_front() {
                return Poll::Ready(Some(Err(error)));
            }
            while let Poll::Ready(changes) = self.changed.poll_unpin(context) {
                self.changed = next_change(changes);
                self.metadata_changed();
            }
            self.poll_vanished(context);
            while let Poll::Ready(Some((index, session, found))) = Pin::new(&mut self.lookups).poll_next(context) {
                self.looked_up(index, session, found);
            }
            if let Some((_, sleep)) = &mut self.wake_at
                && sleep.as_mut().poll(context).is_ready()
            {
                self.wake_at = None;
                self.dirty = true;
            }
            if std::mem::take(&mut self.dirty) {
                self.place(context);
            }
            if !self.errors.is_empty() {
                continue;
            }
            if let Some((response, aborted)) = self.undecoded.take() {
                match self.handle_response(response, aborted) {
                    Some(fetched) => return Poll::Ready(Some(Ok(fetched))),
                    None => continue,
                }
            }
            let ended =
                |partition: &Partition| matches!(partition.state, Fetching::Done | Fetching::Stopped | Fetching::Gone);
            let Poll::Ready((at, event)) = self.poll_streams(context) else {
                self.leave_silent_followers(context);
                if self.dirty {
                    continue;
                }
                let can_end = !self.of_group && !self.of_reader;
                let ended = can_end && self.vanished.is_empty() && self.partitions.iter().all(ended);
                return if ended { Poll::Ready(None) } else { Poll::Pending };
            };
            match event {
                FetchEvent::Up | FetchEvent::BackoffElapsed => self.dirty = true,
                FetchEvent::Down(error) => {
                    let broker = self.streams[at].broker;
                    tracing::debug!(broker, %error, "fetch stream ended");
                    let snapshot = self.settings.cluster.snapshot();
                    for index in 0..self.partitions.len() {
                        let partition = &mut self.partitions[index];
                        let source = partition.source(&snapshot, &self.settings, Instant::now());
                        let set = partition.state == Fetching::Set(broker);
                        let is_wanted = partition.state == Fetching::Unset && source == Some(broker);
                        let is_refused = is_wanted && !partition.paused && error.is_final();
                        if set || is_wanted {
                            partition.avoid(broker);
                            self.settings.cluster.mark_stale(&partition.topic);
                        }
                        if !set && !is_refused {
                            continue;
                        }
                        partition.session = partition.session.wrapping_add(1);
                        partition.state = Fetching::Unset;
                        let is_too_large = error.code() == ErrorCode::MessageTooLarge;
                        if !error.is_retriable() && error.is_of_broker() || is_too_large || error.is_final() {
                            // The same error would end the next stream too.
                            self.stop(index, error.clone());
                        }
                    }
                    self.dirty = true;
                }
                FetchEvent::Response(response) => {
                    self.streams[at].taken(response.batches.len());
                    if let Some(address) = self.streams[at].address().filter(|_| response.throttled_ms > 0) {
                        self.settings.cluster.waits().throttled(address, QuotaKind::BytesOut, response.throttled_ms);
                    }
                    let aborted = Aborted::new(&response.aborted).kept(self.keeps_aborted);
                    if let Some(fetched) = self.handle_response(response, aborted) {
                        return Poll::Ready(Some(Ok(fetched)));
                    }
                }
            }
        }
    }

    /// Polls the fetch streams round-robin, and returns the first event together with the index of its stream.
    fn poll_streams(&mut self, context: &mut Context<'_>) -> Poll<(usize, FetchEvent)> {
        let streams = self.streams.len();
        for step in 0..streams {
            let at = (self.turn + step) % streams;
            if let Poll::Ready(event) = self.streams[at].poll(context) {
                // The next poll starts with the next stream, so that a fast broker does not delay the others.
                self.turn = (at + 1) % streams;
                return Poll::Ready((at, event));
            }
        }
        Poll::Pending
    }

    /// Starts fetching the partitions that are not being fetched yet. Adds each partition to the fetch stream of the
    /// broker that will serve it, and connects streams as needed.
    fn place(&mut self, context: &mut Context<'_>) {
        let snapshot = self.settings.cluster.snapshot();
        let now = Instant::now();
        let mut earliest: Option<Instant> = None;
        let mut sets: HashMap<i32, Vec<pb::FetchPartition>> = HashMap::new();
        for (index, partition) in self.partitions.iter_mut().enumerate() {
            if let Fetching::Waiting(until) | Fetching::Leaderless(until) = partition.state {
                if until > now {
                    earliest = Some(earliest.map_or(until, |known| known.min(until)));
                    continue;
                }
                partition.state = Fetching::Unset;
            }
            if partition.state != Fetching::Unset || partition.paused {
                continue;
            }
            let Some(broker) = partition.source(&snapshot, &self.settings, now) else {
                // Wait for the metadata to name a leader.
                self.settings.cluster.mark_stale(&partition.topic);
                let until = now + LEADERLESS_WAIT;
                partition.state = Fetching::Leaderless(until);
                earliest = Some(earliest.map_or(until, |known| known.min(until)));
                continue;
            };
            let at = self.streams.iter().position(|stream| stream.broker == broker).unwrap_or_else(|| {
                self.streams.push(BrokerStream::new(broker, self.settings.prefetch_bytes));
                self.streams.len() - 1
            });
            let stream = &mut self.streams[at];
            if !stream.is_open() {
                stream.connect(self.settings.cluster.settings(), &self.settings.rack, snapshot.address(broker));
                continue;
            }
            partition.session = partition.session.wrapping_add(1);
            partition.state = Fetching::Set(broker);
            let (topic, number) = (&partition.topic, partition.partition);
            partition.role = match self.settings.checks_followers() {
                false => Role::Unchecked,
                true if snapshot.leader(topic, number) != Some(broker) => Role::Follower { silent_ticks: 0 },
                true => Role::Leader { epoch: snapshot.leader_epoch(topic, number).unwrap_or(-1) },
            };
            sets.entry(broker).or_default().push(pb::FetchPartition {
                fetch_id: index as u32,
                session: partition.session,
                topic_id: partition.topic_id.clone(),
                partition: partition.partition,
                offset: partition.fetch_position,
                last_epoch: partition.last_epoch,
                from_any_replica: !self.settings.rack.is_empty() && !matches!(partition.role, Role::Leader { .. }),
                // A follower that is checked must tell its own high watermark.
                known_high_watermark: partition
                    .high_watermark
                    .filter(|_| partition.role == Role::Unchecked)
                    .unwrap_or(-1),
                isolation: self.settings.isolation.to_pb().into(),
                end_offset: if partition.until == i64::MAX { 0 } else { partition.until },
            });
        }
        for (broker, set) in sets {
            if let Some(stream) = self.streams.iter().find(|stream| stream.broker == broker) {
                stream.send(pb::FetchRequest { set, ..Default::default() });
            }
        }
        if let Some(at) = earliest
            && self.wake_at.as_ref().is_none_or(|(known, _)| *known > at)
        {
            let mut sleep = Box::pin(tokio::time::sleep_until(at.into()));
            if sleep.as_mut().poll(context).is_ready() {
                self.dirty = true;
            }
            self.wake_at = Some((at, sleep));
        }
        self.note_wait();
    }

    fn metadata_changed(&mut self) {
        let snapshot = self.settings.cluster.snapshot();
        self.dirty = true;
        for index in 0..self.partitions.len() {
            let partition = &self.partitions[index];
            let known = partition.is_known(&snapshot);
            let source = partition.source(&snapshot, &self.settings, Instant::now());
            match partition.state {
                Fetching::Done | Fetching::Stopped | Fetching::Gone => {}
                _ if !known => self.vanished(index),
                Fetching::Set(broker) if source.is_some_and(|source| source != broker) => {
                    self.partitions[index].confirmation = None;
                    self.unset(index);
                }
                // The new metadata may contain what the partition waits for.
                Fetching::Waiting(_) if partition.failures == 0 => self.partitions[index].state = Fetching::Unset,
                // Earlier refusals came from another leader, so the wait ends now.
                Fetching::Leaderless(_) if source.is_some() => self.partitions[index].state = Fetching::Unset,
                _ => {}
            }
        }
        for name in self.topics.clone() {
            let Some(topic) = snapshot.topic(&name) else { continue };
            for partition in 0..topic.partition_count() {
                if !self.by_name.contains_key(&(name.clone(), partition)) {
                    let until = match self.settings.stop_at {
                        StopAt::Never => i64::MAX,
                        StopAt::Offset(offset) => offset,
                        // The partition was created after the end offsets were looked up, so none of its records are
                        // wanted.
                        StopAt::End | StopAt::Timestamp(_) => 0,
                    };
                    self.add(Partition::new(topic, partition, 0, until));
                }
            }
        }
    }

    fn stop(&mut self, index: usize, error: Error) {
        self.unset(index);
        let partition = &mut self.partitions[index];
        partition.state = Fetching::Stopped;
        self.errors.push_back(error.at(&partition.topic, partition.partition));
    }

    /// Handles a fetch response. Returns the partition's index in `self.partitions` and the records to deliver; `None`
    /// if there are no such records.
    fn handle_response(&mut self, mut response: pb::FetchResponse, aborted: Aborted) -> Option<(usize, RecordBatch)> {
        let index = response.fetch_id as usize;
        let partition = self.partitions.get_mut(index)?;
        if partition.session != response.session || !matches!(partition.state, Fetching::Set(_)) {
            // The message belongs to an earlier position.
            return None;
        }
        if let Some(detail) = &response.error {
            self.refused(index, Error::from_detail(detail));
            return None;
        }
        let high_watermark = match partition.role {
            Role::Unchecked => response.high_watermark,
            _ => response.high_watermark.max(partition.high_watermark.unwrap_or(-1)),
        };
        let wanted = WantedOffsets {
            from: partition.fetch_position,
            until: partition.until,
            has_whole_batches: partition.has_whole_batches,
            decompressed_bytes_max: self.settings.decompressed_bytes_max,
        };
        let decoded = batch::decode(
            &partition.topic,
            (&partition.topic_id, partition.partition),
            std::mem::take(&mut response.batches),
            high_watermark,
            wanted,
            aborted,
        );
        if !partition.accepts(&response, decoded.last_epoch) {
            self.unset(index);
            self.dirty = true;
            return None;
        }
        partition.failures = 0;
        partition.trouble = None;
        partition.high_watermark = partition.high_watermark.max(Some(high_watermark));
        partition.last_stable_offset = response.last_stable_offset;
        partition.tombstones_removed_to = response.tombstones_removed_to;
        self.undecoded = decoded.rest.map(|(batches, aborted)| (pb::FetchResponse { batches, ..response }, aborted));
        partition.fetch_position = decoded.batch.next_offset();
        if decoded.last_epoch >= 0 {
            partition.last_epoch = decoded.last_epoch;
        }
        // The notes about waits must be updated.
        self.dirty |=
            partition.note_held_up(self.settings.isolation, response.last_stable_offset, response.high_watermark);
        if decoded.batch.is_empty() {
            partition.position = partition.fetch_position;
            if self.of_group {
                self.passed_over.push(index);
            }
        }
        if partition.fetch_position >= partition.until {
            self.unset(index);
            self.partitions[index].state = Fetching::Done;
        }
        if let Some(error) = decoded.failure {
            self.stop(index, error);
        }
        if !self.settings.rack.is_empty() {
            self.move_nearer(index);
        }
        (self.of_reader || !decoded.batch.is_empty()).then_some((index, decoded.batch))
    }

    /// Handles a fetch error for the partition at `index`: retries after a backoff, resets an out-of-range position, or
    /// stops the partition. After an error, the broker sends nothing for the partition until the consumer requests the
    /// partition again.
    fn refused(&mut self, index: usize, error: Error) {
        let snapshot = self.settings.cluster.snapshot();
        let partition = &mut self.partitions[index];
        partition.confirmation = None;
        let follower = match partition.state {
            Fetching::Set(broker) if snapshot.leader(&partition.topic, partition.partition) != Some(broker) => {
                partition.avoid(broker);
                true
            }
            _ => false,
        };
        let policy = self.settings.on_out_of_range;
        let out_of_range = error.code() == ErrorCode::OffsetOutOfRange;
        if out_of_range && !follower && policy != OnOutOfRange::Error {
            let at = if policy == OnOutOfRange::Earliest { OffsetSpec::Start } else { OffsetSpec::End };
            self.look_up(index, at);
            return;
        }
        // Two errors may only mean that the broker's metadata or replica is behind:
        // - An unknown topic that this client's metadata has. In a consumer group, the group removes deleted topics.
        // - An offset out of range on a follower. The leader decides.
        let waits = self.of_group || partition.is_known(&snapshot);
        let behind = error.is_not_found() && waits || follower && out_of_range;
        if !error.is_retriable() && !behind {
            if error.code() == ErrorCode::LogDiverged {
                // The log was truncated, so the old high watermark is wrong.
                partition.high_watermark = None;
            }
            self.stop(index, error);
            return;
        }
        self.settings.cluster.refused(&partition.topic, partition.partition, &error);
        partition.trouble = Some(error);
        partition.failures = partition.failures.saturating_add(1);
        let wait: Duration = jittered(delay_after(partition.failures, REQUEST_DELAYS));
        partition.state = Fetching::Waiting(Instant::now() + wait);
        partition.session = partition.session.wrapping_add(1);
        self.dirty = true;
    }

    fn look_up(&mut self, index: usize, at: OffsetSpec) {
        let partition = &mut self.partitions[index];
        partition.state = Fetching::LookedUp;
        partition.session = partition.session.wrapping_add(1);
        let (topic, number, session) = (partition.topic.clone(), partition.partition, partition.session);
        let cluster = self.settings.cluster.clone();
        self.lookups.push(Box::pin(async move {
            let found = list_offsets(&cluster, &[(&topic, number, at)], false).await;
            (index, session, found.map(|found| found.first().map_or(0, |info| info.offset)))
        }));
    }

    fn looked_up(&mut self, index: usize, session: u32, found: Result<i64>) {
        let partition = &mut self.partitions[index];
        if partition.session != session || partition.state != Fetching::LookedUp {
            return;
        }
        match found {
            Ok(offset) => {
                tracing::info!(
                    topic = %partition.topic,
                    partition = partition.partition,
                    from = partition.position,
                    to = offset,
                    "position was out of range"
                );
                self.move_to(index, offset);
                if self.of_group {
                    self.passed_over.push(index);
                }
            }
            Err(error) if error.is_retriable() => {
                let wait = jittered(delay_after(1, REQUEST_DELAYS));
                partition.state = Fetching::Waiting(Instant::now() + wait);
                self.dirty = true;
            }
            Err(error) => self.stop(index, error),
        }
    }
}

impl Stream for Consumer {
    type Item = Result<ConsumerRecord>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_next_record(context)
    }
}
