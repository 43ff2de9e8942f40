//! A consumer that is a member of a consumer group. It reads records, commits offsets and leaves the group.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::Stream;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use super::events::GroupEvents;
use super::life::Closing;
use super::member::Member;
use super::membership::Part;
use super::shared::{self, Change, MemberState, SharedMember};
use crate::admin::Admin;
use crate::cluster::coordinator::Coordinator;
use crate::consumer::{Consumer, ConsumerRecord, RecordBatch};
use crate::error::{Error, ErrorCode, Result};
use crate::offsets::{LogPosition, Position, check_range};

/// A member of a consumer group. It reads the partitions that the group assigns to it, and stores its positions in the
/// cluster.
///
/// ```no_run
/// # async fn run(client: flowstone_client::Client) -> flowstone_client::Result<()> {
/// let mut group = client.group("billing").topics(["orders"]).join().await?;
/// while let Some(batch) = group.next_batch().await {
///     for record in &batch? {
///         println!("{}: {:?}", record.offset(), record.value_bytes());
///     }
///     // Committed by itself when the next batch is asked for: at least once.
/// }
/// # Ok(())
/// # }
/// ```
///
/// When partitions move to another member, the program first finishes its current records. The partitions are released
/// when the program requests the next batch.
///
/// Dropping the consumer leaves the group, even when the program exits. [`close`](Self::close) also waits for the last
/// commit. Neither commits the current batch, whose processing may have failed: call [`commit`](Self::commit) for that.
pub struct GroupConsumer {
    pub(super) shared: Arc<SharedMember>,
    pub(super) coordinator: Arc<Coordinator>,
    consumer: Consumer,
    /// The batch that is being returned to the application record by record.
    current: Option<Current>,
}

/// Offsets to commit that the application has chosen itself, by passing them to `commit_positions` or by seeking.
#[derive(Debug, Default)]
struct ExplicitPositions {
    /// Positions to commit, by partition, as (topic name, assignment serial number, position). A partition gets a new
    /// serial number each time it is assigned to this member. A changed number shows that the partition was reassigned
    /// before the commit.
    owned: BTreeMap<Part, (String, u64, LogPosition)>,
    /// Positions to commit that lie beyond their partition's last known high watermark. The consumer validates each one
    /// with the partition's leader before the commit.
    unseen: Vec<Position>,
    /// Whether the positions to commit come from seeks (true) or from a call of `commit_positions` (false). A seek
    /// position is not committed if another offset was committed for its partition after the seek.
    is_seek: bool,
}

impl ExplicitPositions {
    /// Returns the positions that the application has set by seeking beyond all fetched records. Such a position may
    /// lie beyond the end of the log, so it must be validated before it is committed.
    fn unseen(state: &MemberState) -> Self {
        let owned = state.unseen();
        let position = |((_, partition), (topic, _, place)): (&Part, &(String, u64, LogPosition))| {
            Position::new(topic, *partition, place.offset)
        };
        Self { unseen: owned.iter().map(position).collect(), owned, is_seek: true }
    }

    /// Commits these offsets for the consumer group. An offset beyond its partition's last known high watermark is
    /// first validated with the partition's leader.
    #[inline(never)]
    fn commit<'a>(self, shared: &'a Arc<SharedMember>, coordinator: &'a Coordinator) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Self { mut owned, unseen, is_seek } = self;
            if owned.is_empty() {
                return Ok(());
            }
            check_range(coordinator.cluster(), &unseen).await?;
            let (reply, answered) = oneshot::channel();
            {
                let mut state = shared.state();
                if !state.life.is_active() {
                    return Err(Error::closed("group's consumer"));
                }
                // If the partition was reassigned and then came back, another member may have committed a later
                // position.
                if let Some(((_, partition), (topic, ..))) =
                    owned.iter().find(|(part, (_, serial, _))| !state.owns(part, *serial))
                {
                    return Err(shared::not_assigned(topic, *partition));
                }
                // While the leaders were asked, the program may have continued reading and committed a later position.
                owned.retain(|part, _| !is_seek || state.is_uncommitted(part));
                if owned.is_empty() {
                    return Ok(());
                }
                let offsets = owned.into_iter().map(|(part, (_, _, place))| (part, place)).collect();
                if is_seek { state.commit(offsets, Some(reply)) } else { state.commit_asked(offsets, reply) }
            }
            shared.work.notify_one();
            answered.await.unwrap_or_else(|_| Err(Error::closed("group's consumer")))
        })
    }
}

/// The fetched batch whose records the consumer is returning to the application, one by one.
#[derive(Debug)]
struct Current {
    batch: RecordBatch,
    /// Index of the next record to return.
    next: usize,
    /// Serial number that the batch's partition had when the batch was fetched. A partition gets a new serial number
    /// each time it is assigned to this member.
    serial: u64,
    /// Leader epoch of the batch's records.
    epoch: i32,
}

impl Current {
    fn part(&self) -> Part {
        (self.batch.topic_id().clone(), self.batch.partition())
    }
}

impl std::fmt::Debug for GroupConsumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupConsumer").field("member", &self.shared).finish_non_exhaustive()
    }
}

impl Drop for GroupConsumer {
    fn drop(&mut self) {
        self.shared.begin_close(Closing::Dropped);
    }
}

impl GroupConsumer {
    pub(super) fn new(shared: Arc<SharedMember>, coordinator: Arc<Coordinator>, consumer: Consumer) -> Self {
        Self { shared, coordinator, consumer, current: None }
    }

    /// Waits for the next batch of records from any assigned partition. If an error ends the group membership, returns
    /// that error once and `None` from then on. Dropping the future loses no records.
    ///
    /// # Errors
    /// - Any error that ends the membership, such as `FENCED_INSTANCE` if another member took over the instance id.
    /// - `INVALID_REQUEST` if a [transaction](crate::TransactionalProducer::transaction) for the last batch has failed.
    /// - The errors of [`Consumer::next_batch`]. Each is returned once for the partition that it affects.
    pub async fn next_batch(&mut self) -> Option<Result<RecordBatch>> {
        std::future::poll_fn(|context| self.poll_next_batch(context)).await
    }

    /// Like [`next_batch`](Self::next_batch), but returns a single record. The record counts as processed when the next
    /// one is requested.
    ///
    /// # Errors
    /// As [`next_batch`](Self::next_batch).
    pub async fn next_record(&mut self) -> Option<Result<ConsumerRecord>> {
        std::future::poll_fn(|context| self.poll_next_record(context)).await
    }

    /// Returns a stream of the records that this member reads.
    pub fn records(&mut self) -> GroupRecords<'_> {
        GroupRecords { group: self }
    }

    pub(super) fn poll_joined(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        let mut state = self.shared.state();
        if state.membership.is_member() {
            return Poll::Ready(Ok(()));
        }
        if state.life.is_ended() {
            let failure = state.life.take_failure();
            return Poll::Ready(Err(failure.unwrap_or_else(|| Error::closed("group's consumer"))));
        }
        state.wake_me(context.waker());
        Poll::Pending
    }

    /// Polls for the next batch of records. This is [`next_batch`](Self::next_batch) for code that polls instead of
    /// awaiting.
    pub fn poll_next_batch(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<RecordBatch>>> {
        if let Some(current) = self.current.take() {
            let part = current.part();
            let Current { mut batch, next, serial, epoch } = current;
            self.finish_processing();
            batch.skip_to(next);
            let place = LogPosition { offset: batch.next_offset(), epoch };
            if !batch.is_empty() && self.shared.state().begin_processing(&part, place, Some(serial)).is_some() {
                return Poll::Ready(Some(Ok(batch)));
            }
        }
        self.poll_batch(context).map(|next| next.map(|next| next.map(|current| current.batch)))
    }

    /// Applies the assignments and revocations that the member's session task has queued.
    fn take_changes(&mut self) {
        let changes = self.shared.state().take_changes();
        for (part, change) in changes {
            self.current.take_if(|current| current.part() == part);
            match change {
                Change::Begin { topic, place } => self.consumer.assign(&topic, part.1, place.offset, place.epoch),
                Change::End => self.consumer.unassign(&part.0, part.1),
            }
        }
    }

    /// Marks the records most recently returned to the application as processed.
    fn finish_processing(&self) {
        if self.shared.state().finish_processing(Instant::now()) {
            self.shared.work.notify_one();
        }
    }

    /// Returns the next batch of a partition that this member still owns, and marks the batch as being processed.
    fn poll_batch(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Current>>> {
        loop {
            self.finish_processing();
            {
                let mut state = self.shared.state();
                if let Some(failure) = state.life.take_failure() {
                    return Poll::Ready(Some(Err(failure)));
                }
                if state.life.is_ended() {
                    return Poll::Ready(None);
                }
                // Register the waker before taking the changes, so that later changes wake this task.
                state.wake_me(context.waker());
            }
            self.take_changes();
            let polled = self.consumer.poll_next_batch(context);
            let mut given = None;
            if let Poll::Ready(Some(Ok(batch))) = &polled {
                let epoch = self.consumer.last_epoch(batch.topic(), batch.partition());
                let place = LogPosition { offset: batch.next_offset(), epoch };
                let part = (batch.topic_id().clone(), batch.partition());
                // `None` if the partition has just been revoked.
                given = self.shared.state().begin_processing(&part, place, None).map(|serial| (serial, epoch));
            }
            self.passed_over();
            match polled {
                Poll::Ready(Some(Ok(mut batch))) => {
                    if let Some((serial, epoch)) = given {
                        batch.set_member(Member::new(self.shared.clone(), self.coordinator.clone(), serial));
                        return Poll::Ready(Some(Ok(Current { batch, next: 0, serial, epoch })));
                    }
                }
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(None) | Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Marks skipped control records and aborted records as processed, so that the next commit moves past them.
    fn passed_over(&mut self) {
        let moved = self.consumer.take_passed_over();
        if !moved.is_empty() {
            let mut state = self.shared.state();
            for (topic_id, partition, place) in moved {
                state.passed_over(&(topic_id, partition), place);
            }
        }
    }

    fn poll_next_record(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ConsumerRecord>>> {
        loop {
            if let Some(mut current) = self.current.take()
                && let Some(record) = current.batch.get(current.next).map(|record| record.to_record())
            {
                self.finish_processing();
                let after = current.batch.offset_at(current.next + 1).unwrap_or(current.batch.next_offset());
                let place = LogPosition { offset: after, epoch: current.epoch };
                if self.shared.state().begin_processing(&current.part(), place, Some(current.serial)).is_none() {
                    continue;
                }
                current.next += 1;
                self.current = Some(current);
                return Poll::Ready(Some(Ok(record)));
            }
            match std::task::ready!(self.poll_batch(context)) {
                Some(Ok(current)) => {
                    // No record of the batch was returned yet.
                    let first = current.batch.offset_at(0).unwrap_or(current.batch.next_offset());
                    self.shared.state().hold_at(&current.part(), first);
                    self.current = Some(current);
                }
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
    }

    /// Commits the offsets of all records returned so far, and waits for the coordinator's response. Call it before
    /// processing the records for at-most-once delivery, or afterwards for at-least-once. Skips partitions whose
    /// batches were passed to [`Transaction::consumed`](crate::Transaction::consumed).
    ///
    /// # Errors
    /// - `NOT_ASSIGNED`, `UNKNOWN_MEMBER` if a partition was reassigned: nothing was committed for it, and its new
    ///   owner reads the records again.
    /// - `OFFSET_OUT_OF_RANGE` for a position that the log does not have.
    /// - `INVALID_REQUEST` if a [transaction](crate::TransactionalProducer::transaction) for a batch has failed: nothing
    ///   was committed for its partition.
    /// - `SHUTTING_DOWN` if the member has left.
    ///
    /// If no coordinator can be reached, this call waits for one. If that takes longer than the session timeout, the
    /// member loses its partitions and the commit fails.
    pub fn commit(&self) -> impl Future<Output = Result<()>> + Send + 'static + use<> {
        self.commit_async()
    }

    /// Starts committing the offsets of all records returned so far. The future yields the result, but the commit
    /// proceeds even if it is not awaited.
    ///
    /// After a [seek](Self::seek) beyond all fetched records, await the future. Only then is that partition's new
    /// position checked against the end of its log and committed. The other partitions do not wait for this.
    pub fn commit_async(&self) -> impl Future<Output = Result<()>> + Send + 'static + use<> {
        let (reply, answered) = oneshot::channel();
        let mut unseen = ExplicitPositions::default();
        let mut left_out = None;
        {
            let mut state = self.shared.state();
            if !state.life.is_active() {
                let _ = reply.send(Err(Error::closed("group's consumer")));
            } else {
                left_out = state.take_forfeited().or_else(|| state.blocked());
                state.commit_returned(reply);
                unseen = ExplicitPositions::unseen(&state);
            }
        }
        self.shared.work.notify_one();
        let (shared, coordinator) = (Arc::clone(&self.shared), Arc::clone(&self.coordinator));
        async move {
            let looked_up = unseen.commit(&shared, &coordinator).await;
            let answered = answered.await.unwrap_or_else(|_| Err(Error::closed("group's consumer")));
            answered.and(looked_up).and(left_out.map_or(Ok(()), Err))
        }
    }

    /// Commits the given positions, regardless of which records have been returned. Each offset is the next one to
    /// read.
    ///
    /// # Errors
    /// As [`commit`](Self::commit); `UNKNOWN_PARTITION` if this member does not own the partition;
    /// `OFFSET_OUT_OF_RANGE` for a position that the log does not have.
    pub fn commit_positions(
        &self,
        positions: &[Position],
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<> {
        let placed = self.places(positions);
        let (shared, coordinator) = (Arc::clone(&self.shared), Arc::clone(&self.coordinator));
        async move { placed?.commit(&shared, &coordinator).await }
    }

    /// Prepares the commit of `positions`, which the application has chosen. The result also lists the positions that
    /// must be validated first, because they are negative or beyond the last known high watermark. Fails if this member
    /// does not own one of the partitions.
    fn places(&self, positions: &[Position]) -> Result<ExplicitPositions> {
        let mut placed = ExplicitPositions::default();
        for position in positions {
            let (topic, partition) = (&*position.topic, position.partition);
            let topic_id = self.consumer.topic_id(topic, partition);
            let part = topic_id.map(|topic_id| (topic_id, partition));
            let serial = part.as_ref().and_then(|part| self.shared.state().serial(part));
            let (Some(part), Some(serial)) = (part, serial) else {
                let message =
                    "this member does not own this partition; commit only positions of partitions that it reads";
                return Err(Error::new(ErrorCode::UnknownPartition, message).at(topic, partition));
            };
            if !self.has_seen(topic, partition, position.offset)? {
                placed.unseen.push(position.clone());
            }
            let place = LogPosition { offset: position.offset, epoch: -1 };
            placed.owned.insert(part, (topic.to_owned(), serial, place));
        }
        Ok(placed)
    }

    /// Returns whether `offset` lies between 0 and the partition's last known high watermark.
    fn has_seen(&self, topic: &str, partition: i32, offset: i64) -> Result<bool> {
        let end = self.consumer.high_watermark(topic, partition)?.unwrap_or(0);
        Ok((0..=end).contains(&offset))
    }

    /// Subscribes to rebalance events: partitions assigned to, revoked from or lost by this member. While the returned
    /// stream exists, a revoked partition moves to another member only after the program drops the `Revocation` that
    /// came with the event.
    pub fn events(&self) -> GroupEvents {
        GroupEvents::new(self.shared.subscribe())
    }

    /// Returns the partitions that this member reads, as topic and partition number, sorted.
    pub fn assignment(&self) -> Vec<(String, i32)> {
        let state = self.shared.state();
        let mut assigned: Vec<_> = state
            .held
            .iter()
            .filter(|(_, held)| !held.revoking)
            .map(|((_, partition), held)| (held.topic.to_string(), *partition))
            .collect();
        assigned.sort();
        assigned
    }

    /// Returns whether this member has received its assignment and reads all assigned partitions.
    pub fn is_settled(&self) -> bool {
        self.shared.state().is_settled()
    }

    /// Returns the entries of `positions` that the consumer group has not reached yet. An entry counts as reached if
    /// any of these is true:
    ///
    /// - This member owns the partition, and has read up to the entry's offset.
    /// - This member does not own the partition, and the group has committed at least the entry's offset.
    /// - The partition has no record before the entry's offset.
    /// - The topic was deleted.
    ///
    /// A program can use this to read up to the end offsets that the partitions had when the program started. This
    /// works even if other members crash: their partitions then move to the remaining members.
    ///
    /// # Errors
    /// `TIMED_OUT` if the coordinator or a leader does not answer.
    pub fn not_reached(
        &self,
        positions: &[Position],
    ) -> impl Future<Output = Result<Vec<Position>>> + Send + 'static + use<> {
        let (mut behind, mut others) = (Vec::new(), Vec::new());
        for position in positions {
            match self.position(&position.topic, position.partition) {
                Ok(own) if own >= position.offset => {}
                Ok(_) => behind.push(position.clone()),
                Err(_) => others.push(position.clone()),
            }
        }
        let admin = Admin::new(Arc::clone(self.coordinator.cluster()));
        let group = self.group();
        async move {
            behind.extend(admin.not_committed(&group, others).await?);
            Ok(behind)
        }
    }

    /// Returns the error that keeps this member from reading its assigned partitions, and the time at which the delay
    /// began. Returns `None` if there is no delay.
    ///
    /// The error `UNSTABLE_OFFSETS` means that an open transaction contains offsets of the group. Reading starts when
    /// that transaction ends.
    pub fn delayed_by(&self) -> Option<(Error, Instant)> {
        self.shared.state().delay()
    }

    /// Returns the id of this member in its group.
    pub fn member_id(&self) -> String {
        self.shared.state().membership.member_id().to_owned()
    }

    /// Returns the time without heartbeats after which the group removes this member and reassigns its partitions.
    pub fn session_timeout(&self) -> Duration {
        self.shared.state().membership.session_timeout()
    }

    /// Returns the name of the consumer group.
    pub fn group(&self) -> String {
        self.shared.state().membership.group().to_owned()
    }

    /// Replaces the member's subscription. The member then reads `topics`, and every topic whose whole name matches the
    /// regular expression `pattern`. Pass an empty string for no pattern.
    pub fn subscribe(&self, topics: impl IntoIterator<Item = impl Into<String>>, pattern: impl Into<String>) {
        let now = Instant::now();
        let topics = topics.into_iter().map(Into::into).collect();
        let step = self.shared.state().membership.subscribe(topics, pattern.into(), now);
        self.shared.perform(step.into_iter().collect(), now);
    }

    /// Moves the position in a partition, as [`Consumer::seek`]. Records before the new position count as processed, so
    /// the next commit stores the new position.
    ///
    /// A position beyond all fetched records must be validated before it is committed. [`commit`](Self::commit) and
    /// [`close`](Self::close) do that, and fail if the log does not reach the position. Automatic commits skip the
    /// position until a record after it arrives.
    ///
    /// # Errors
    /// As [`Consumer::seek`].
    pub fn seek(&mut self, topic: &str, partition: i32, offset: i64) -> Result<()> {
        self.take_changes();
        self.consumer.seek(topic, partition, offset)?;
        self.current.take_if(|current| current.batch.topic() == topic && current.batch.partition() == partition);
        let is_seen = self.has_seen(topic, partition, offset)?;
        if let Some(topic_id) = self.consumer.topic_id(topic, partition) {
            self.shared.state().moved_to(&(topic_id, partition), offset, is_seen);
        }
        Ok(())
    }

    /// Stops returning records of a partition, as [`Consumer::pause`].
    ///
    /// # Errors
    /// As [`Consumer::pause`].
    pub fn pause(&mut self, topic: &str, partition: i32) -> Result<()> {
        self.take_changes();
        // The rest of the current batch is fetched again later.
        if let Some(current) =
            self.current.take_if(|current| current.batch.topic() == topic && current.batch.partition() == partition)
            && let Some(offset) = current.batch.offset_at(current.next)
        {
            self.consumer.seek(topic, partition, offset)?;
        }
        self.consumer.pause(topic, partition)
    }

    /// Resumes a paused partition, like [`Consumer::resume`].
    ///
    /// # Errors
    /// As [`Consumer::resume`].
    pub fn resume(&mut self, topic: &str, partition: i32) -> Result<()> {
        self.take_changes();
        self.consumer.resume(topic, partition)
    }

    /// Returns the offset of the next record of a partition, as [`Consumer::position`].
    ///
    /// # Errors
    /// As [`Consumer::position`].
    pub fn position(&self, topic: &str, partition: i32) -> Result<i64> {
        if let Some(current) = &self.current
            && current.batch.topic() == topic
            && current.batch.partition() == partition
            && let Some(offset) = current.batch.offset_at(current.next)
        {
            return Ok(offset);
        }
        self.consumer.position(topic, partition)
    }

    /// Commits the offsets of the processed records (unless commits are manual), leaves the group and waits for the
    /// coordinator's confirmation. A static member's partitions stay reserved for it until its session times out.
    ///
    /// The current batch or record does not count as processed, so the next owner reads it again. If the program has
    /// finished it, call [`commit`](Self::commit) first.
    ///
    /// # Errors
    /// The error of the last commit. `TIMED_OUT` if `timeout` was too short: the commit may or may not have succeeded,
    /// and the group removes this member after its session timeout.
    pub async fn close(self, timeout: Duration) -> Result<()> {
        self.close_boxed(timeout).await
    }

    /// As [`close`](Self::close), but other members get the partitions at once, even those of a static member.
    ///
    /// # Errors
    /// As [`close`](Self::close).
    pub async fn leave(self, timeout: Duration) -> Result<()> {
        self.shared.state().membership.keeps_place = false;
        self.close_boxed(timeout).await
    }

    #[inline(never)]
    fn close_boxed(self, timeout: Duration) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let unseen = {
                let state = self.shared.state();
                if state.auto_commit { ExplicitPositions::unseen(&state) } else { ExplicitPositions::default() }
            };
            let leaving = async {
                // Check seek positions while the member can still commit.
                let looked_up = unseen.commit(&self.shared, &self.coordinator).await;
                self.shared.begin_close(Closing::Closed);
                let over = std::future::poll_fn(|context| {
                    let mut state = self.shared.state();
                    if state.life.is_ended() {
                        return Poll::Ready(state.life.take_failure());
                    }
                    state.wake_me(context.waker());
                    Poll::Pending
                });
                over.await.map_or(looked_up, Err)
            };
            match tokio::time::timeout(timeout, leaving).await {
                Ok(left) => left,
                Err(_) => {
                    let late = Error::unreachable(format!(
                        "the coordinator did not confirm within {timeout:?} that this member left the group"
                    ));
                    Err(match self.shared.state().trouble() {
                        Some(trouble) => late.caused_by(trouble.clone()),
                        None => late,
                    })
                }
            }
        })
    }
}

/// The records of a group member as a stream; made by [`GroupConsumer::records`].
#[derive(Debug)]
pub struct GroupRecords<'a> {
    group: &'a mut GroupConsumer,
}

impl Stream for GroupRecords<'_> {
    type Item = Result<ConsumerRecord>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.group.poll_next_record(context)
    }
}
