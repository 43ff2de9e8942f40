//! Tracks a producer's batches for one partition, from the first record to the acknowledgement. Decides which batch may
//! be sent next, and with which sequence number. Does no I/O: callers pass in the time, and get back the batches to
//! send or to report as finished.
//!
//! A batch goes through three stages:
//!
//! 1. `open`: the batch accepts records.
//! 2. `ready`: the batch accepts no more records, and waits for its turn. It has no sequence number yet.
//! 3. `sent`: the batch has its sequence number. It is in flight, or must be sent for the first time or again.
//!
//! These rules keep the order during retries:
//! - At most `in_flight_max` batches are sent and unanswered.
//! - After a failure nothing is sent until all requests in flight are answered. Then the remaining batches are sent
//!   again before any new batch, oldest first, with their old sequence numbers. The broker recognizes batches that it
//!   already has.
//! - A batch that failed permanently leaves a gap in the sequence. The producer's epoch then increases and the
//!   remaining batches are numbered from zero ([`PartitionBatches::renew`]). The renumbering waits until it is certain
//!   that the broker has stored none of them under its old number. Otherwise a batch could be stored twice.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_basics::backoff::delay_after;
use flowstone_protocol::{
    BatchError, BatchHeader, Compression, HEADER_BYTES, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence,
    Timestamp, rewrite,
};

use crate::error::{Error, ErrorCode};
use crate::producer::ack::{Delivery, Outcome, SendNow};
use crate::producer::pacer::Pacer;
use crate::producer::spacing::Spacing;
use crate::producer::window::{Route, STUCK_AFTER, Ticket};
use crate::record::Record;
use crate::retry::{REQUEST_DELAYS, shortened};

/// Amount of the producer's buffer that a partition with large batches reserves at a time. It covers several typical
/// records, so the buffer's shared counter need not be updated for each record.
const RESERVE_STEP_BYTES: usize = 16 << 10;
/// Number of bytes that each partition may have under way outside the producer's window. Each partition needs its own
/// flushes, so a small window that is spread over hundreds of them would leave too little for each flush.
const UNPACED_BYTES: usize = 512 << 10;

#[derive(Clone, Debug)]
pub(crate) struct BatchSettings {
    pub(crate) batch_bytes: usize,
    pub(crate) linger: Duration,
    pub(crate) compression: Compression,
    pub(crate) compression_level: Option<i32>,
    pub(crate) delivery_timeout: Duration,
    pub(crate) in_flight_max: usize,
    pub(crate) idempotent: bool,
    /// Whether the broker answers requests; false with `acks=none`.
    pub(crate) answered: bool,
    /// Whether the producer is transactional. Such a producer cannot bump its epoch within a transaction, so a
    /// permanently failed batch fails the whole transaction. Sequence numbers restart only in
    /// [`PartitionBatches::begin_transaction`].
    pub(crate) transactional: bool,
}

/// The producer id and epoch with which a producer writes to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) producer_id: ProducerId,
    pub(crate) epoch: ProducerEpoch,
}

impl Identity {
    /// Converts the producer id and epoch from a broker's response to an `Identity`.
    ///
    /// # Errors
    /// `INTERNAL` if the epoch is not a 16-bit number.
    pub(crate) fn from_pb(producer_id: i64, epoch: i32) -> Result<Self, Error> {
        let epoch = i16::try_from(epoch).map_err(|_| {
            Error::new(
                ErrorCode::Internal,
                "the broker returned a producer epoch that does not fit 16 bits; report this",
            )
        })?;
        Ok(Self { producer_id: ProducerId::new(producer_id), epoch: ProducerEpoch::new(epoch) })
    }
}

/// Bookkeeping for one producer batch. It exists from the batch's first record until the batch is acknowledged or
/// fails.
#[derive(Debug)]
pub(crate) struct Batch {
    number: u64,
    pub(crate) delivery: Arc<Delivery>,
    created: Instant,
    /// Bytes reserved for the batch in the producer's buffer.
    pub(crate) buffer_space: usize,
    pub(crate) records: i32,
    /// The batch's place in the window of a paced producer. `None` while the batch is open, and with parcels.
    pub(crate) ticket: Option<Ticket>,
}

impl Batch {
    pub(crate) fn is_older_than(&self, age: Duration, now: Instant) -> bool {
        now.saturating_duration_since(self.created) >= age
    }
}

/// A batch whose records are not compressed yet.
#[derive(Debug)]
pub(crate) struct Unbuilt {
    batch: Batch,
    builder: RecordBatchBuilder,
}

/// A batch that is compressed and encoded, ready to be sent.
#[derive(Debug)]
pub(crate) struct Built {
    batch: Batch,
    bytes: Bytes,
}

impl Unbuilt {
    #[inline(always)]
    fn encode(&mut self, record: &Record<'_>, timestamp: i64) -> Result<(), BatchError> {
        let headers = record.headers.iter().map(|(key, value)| (key.as_bytes().unwrap_or_default(), value.as_bytes()));
        self.builder.append(Timestamp::new(timestamp), record.key_bytes(), record.value_bytes(), headers)
    }

    /// Compresses the batch and completes its header. This is expensive, so it is called without the partition's lock.
    pub(crate) fn build(self) -> Built {
        let records = self.builder.record_count();
        Built { batch: Batch { records, ..self.batch }, bytes: self.builder.build() }
    }

    fn unsent(self) -> Batch {
        Batch { records: self.builder.record_count(), ..self.batch }
    }
}

#[derive(Debug)]
struct Sent {
    batch: Batch,
    bytes: Bytes,
    state: SentState,
    /// Whether the broker may have stored the batch in an earlier attempt, not counting the one in flight. Reset when
    /// an error response proves that the batch is not stored.
    maybe_stored: bool,
}

impl Sent {
    fn unsent(batch: Batch, bytes: Bytes) -> Self {
        Self { batch, bytes, state: SentState::Unsent, maybe_stored: false }
    }

    /// Returns whether the broker has definitely not stored the batch, so that changing its sequence number is safe.
    fn is_absent(&self) -> bool {
        self.state == SentState::Unsent && !self.maybe_stored
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SentState {
    /// The batch was sent with this request id, and there is no answer yet.
    InFlight(u64),
    /// The batch must be sent, for the first time or again.
    Unsent,
}

/// What the sender must do next for a partition.
#[derive(Debug)]
pub(crate) enum Next {
    /// The sender has nothing to do for this partition until the partition's state changes.
    Idle,
    /// The sender has nothing to do for this partition until the given time.
    At(Instant),
    /// Send this batch now, then call [`PartitionBatches::sent`].
    Send { number: u64, bytes: Bytes },
    /// Compress and encode this batch, then pass it to [`PartitionBatches::built`].
    Build(Box<Unbuilt>),
    /// Request a new producer id and pass it to [`PartitionBatches::set_identity`]: the current id has no epochs left.
    NewProducerId,
}

/// Result of adding a record: its batch and its index in that batch, and whether a batch was opened or closed.
#[derive(Debug)]
pub(crate) struct Added {
    pub(crate) delivery: Arc<Delivery>,
    pub(crate) index: i32,
    /// Number of the new batch that the record started, and the time at which that batch's linger expires. `None` if
    /// the record started no batch.
    pub(crate) opened: Option<(u64, Instant)>,
    /// Whether adding the record caused a full batch to be closed.
    pub(crate) sealed: bool,
}

/// Batches that were acknowledged or have failed, each with its outcome. The caller reports the outcomes to the
/// application after it has released the partition's lock.
pub(crate) type Ended = Vec<(Batch, Outcome)>;

#[derive(Debug)]
pub(crate) struct PartitionBatches {
    settings: Arc<BatchSettings>,
    topic: Arc<str>,
    partition: i32,
    send_now: SendNow,
    pacer: Option<Arc<Pacer>>,
    /// Set while the topic uses parcels. Batches then stay outside the window of `pacer`.
    spacing: Option<Spacing>,
    /// Time since which the partition has had closed batches, and none was acknowledged.
    waits_since: Option<Instant>,
    open: Option<Unbuilt>,
    /// Route of the open batch, and the size at which it is full. Both are set when it is opened.
    route: Route,
    full_bytes: usize,
    ready: VecDeque<Unbuilt>,
    sent: VecDeque<Sent>,
    /// With `acks=none`: pending results of batches that have left `sent`, and may still wait for the connection.
    leaving: VecDeque<Arc<Delivery>>,
    /// Pending result of the batch that is being compressed outside the partition's lock. Only one batch is compressed
    /// at a time, so that the batches keep their order.
    building: Option<Arc<Delivery>>,
    /// Error that `fail_all` gave to all batches of the partition; `None` before that call. A batch that was being
    /// compressed during the call later fails with the same error.
    closed: Option<Error>,
    /// Whether sending is paused after a failed request, until all requests in flight have been answered.
    draining: bool,
    /// Whether the sequence numbers have a gap, so that the producer epoch must be bumped before a new batch is sent.
    renew: bool,
    /// Whether the producer id was fenced, so that a new one must be requested.
    id_spent: bool,
    /// Whether the broker may have stored any batch under the current producer id and epoch.
    known: bool,
    identity: Option<Identity>,
    next_sequence: Sequence,
    retry_at: Option<Instant>,
    failures: u32,
    last_error: Option<Error>,
    next_number: u64,
    /// Size of the last full batch, used as the initial capacity of the next batch's buffer.
    last_bytes: usize,
}

impl PartitionBatches {
    pub(crate) fn new(
        settings: Arc<BatchSettings>,
        topic: Arc<str>,
        partition: i32,
        send_now: SendNow,
        identity: Option<Identity>,
    ) -> Self {
        Self {
            route: Route::Queued,
            full_bytes: settings.batch_bytes,
            settings,
            topic,
            partition,
            send_now,
            pacer: None,
            spacing: None,
            waits_since: None,
            open: None,
            ready: VecDeque::new(),
            sent: VecDeque::new(),
            leaving: VecDeque::new(),
            building: None,
            closed: None,
            draining: false,
            renew: false,
            id_spent: false,
            known: false,
            identity,
            next_sequence: Sequence::new(0),
            retry_at: None,
            failures: 0,
            last_error: None,
            next_number: 0,
            last_bytes: 0,
        }
    }

    /// Sets the pacer that counts each batch from the moment it is closed.
    pub(crate) fn paced_by(self, pacer: Option<Arc<Pacer>>) -> Self {
        Self { pacer, ..self }
    }

    /// Notes whether the partition's writes may wait for parcels.
    pub(crate) fn set_uses_parcels(&mut self, uses_parcels: bool) {
        self.spacing = uses_parcels.then(|| self.spacing.take().unwrap_or_default());
    }

    /// Does what [`Self::append`] does in the usual case: the open batch has space for this record of at most `bytes`
    /// bytes, and stays open. Returns the batch's pending result and the record's index in it. In any other case,
    /// changes nothing and returns `None`.
    #[inline(always)]
    pub(crate) fn append_to_open(
        &mut self,
        record: &Record<'_>,
        bytes: usize,
        timestamp: i64,
    ) -> Option<(Arc<Delivery>, i32)> {
        let open = self.open.as_mut()?;
        let used_after = open.builder.estimated_bytes() + bytes;
        // `append` closes the batch if another record of this size would not fit.
        if used_after > open.batch.buffer_space || used_after + bytes > self.full_bytes {
            return None;
        }
        open.encode(record, timestamp).ok()?;
        Some((open.batch.delivery.clone(), open.builder.record_count() - 1))
    }

    /// Encodes a record into the batch that is being filled. Returns `None` if the producer's buffer has no space for
    /// it. If the record begins a batch, that batch takes `route`.
    ///
    /// `credit` is the number of buffer bytes that the caller has already reserved. If the batch needs more space and
    /// `credit` covers it, the batch takes all of `credit`. If `credit` is too small, this calls `reserve_space` with
    /// the number of bytes to reserve; that callback returns false if the buffer is full.
    pub(crate) fn append(
        &mut self,
        record: &Record<'_>,
        timestamp: i64,
        route: Route,
        credit: &mut usize,
        now: impl Fn() -> Instant,
        reserve_space: impl Fn(usize) -> bool,
    ) -> Result<Option<Added>, Error> {
        let bytes = record.bytes_max();
        let mut sealed = false;
        if self.open.as_ref().is_some_and(|open| open.builder.estimated_bytes() + bytes > self.full_bytes) {
            self.seal_open(now());
            sealed = true;
        }
        let used = self.open.as_ref().map_or(HEADER_BYTES, |open| open.builder.estimated_bytes());
        let buffer_space = self.open.as_ref().map_or(0, |open| open.batch.buffer_space);
        let more = (used + bytes).saturating_sub(buffer_space);
        let granted = if more == 0 {
            0
        } else if *credit >= more {
            std::mem::take(credit)
        } else if more < RESERVE_STEP_BYTES && self.last_bytes > RESERVE_STEP_BYTES && reserve_space(RESERVE_STEP_BYTES)
        {
            RESERVE_STEP_BYTES
        } else if reserve_space(more) {
            more
        } else {
            return Ok(None);
        };
        let mut opened = None;
        if self.open.is_none() {
            let batch = self.new_batch(now());
            let fitted = self.pacer.as_ref().filter(|_| route != Route::Queued).map(|pacer| pacer.batch_bytes_max());
            (self.route, self.full_bytes) = (route, fitted.unwrap_or(usize::MAX).min(self.settings.batch_bytes));
            opened = Some((batch.number, batch.created + self.settings.linger));
            // With some spare capacity, because growing the buffer would copy the whole batch.
            let expected = self.last_bytes + self.last_bytes / 8;
            let capacity = expected.min(self.full_bytes).max(HEADER_BYTES + bytes);
            let builder = RecordBatchBuilder::with_capacity(self.settings.compression, capacity)
                .level(self.settings.compression_level);
            let builder = if self.settings.transactional { builder.transactional() } else { builder };
            self.open = Some(Unbuilt { batch, builder });
        }
        let Some(open) = &mut self.open else { return Ok(None) };
        open.batch.buffer_space += granted;
        if let Err(error) = open.encode(record, timestamp) {
            // The record was not added. Only a batch above 2 GiB fails here, and the record limit prevents that.
            return Err(Error::from(flowstone_protocol::Error::from(error)).at(&self.topic, self.partition));
        }
        let added =
            Added { delivery: open.batch.delivery.clone(), index: open.builder.record_count() - 1, opened, sealed };
        // The next record probably has the same size. If it would not fit into the batch, the batch is closed now.
        if open.builder.estimated_bytes() + bytes > self.full_bytes {
            self.seal_open(now());
            return Ok(Some(Added { sealed: true, ..added }));
        }
        Ok(Some(added))
    }

    fn new_batch(&mut self, now: Instant) -> Batch {
        let number = self.next_number;
        self.next_number += 1;
        let delivery = Delivery::new(self.topic.clone(), self.partition, self.send_now.clone());
        Batch { number, delivery, created: now, buffer_space: 0, records: 0, ticket: None }
    }

    fn seal_open(&mut self, now: Instant) {
        if let Some(mut open) = self.open.take() {
            self.last_bytes = open.builder.estimated_bytes();
            if self.sent.is_empty() && self.ready.is_empty() && self.building.is_none() {
                self.waits_since = Some(now);
            }
            let counts = self.fills_window(self.last_bytes, now);
            let pacer = self.pacer.as_ref().filter(|_| self.spacing.is_none());
            open.batch.ticket = pacer.map(|pacer| pacer.begin(self.last_bytes, counts, self.route, now));
            self.ready.push_back(open);
        }
    }

    /// Returns whether a batch of `bytes` bytes that is closed now takes space in the producer's window. It does not if
    /// holding other records back would not shorten its wait.
    fn fills_window(&self, bytes: usize, now: Instant) -> bool {
        // A batch that the window has made small must count, or each partition would have some outside the window.
        let is_fitted = self.route != Route::Queued && bytes > self.full_bytes / 2;
        let is_little = !is_fitted && (self.sent.len() + self.ready.len() + 1) * bytes <= UNPACED_BYTES;
        let is_stuck = self.waits_since.is_some_and(|since| since + STUCK_AFTER <= now);
        // A transaction's first batch for a partition waits for the coordinator. If such batches filled the window, each
        // few partitions would need a flush of the coordinator, one after another.
        let joins_transaction =
            self.settings.transactional && self.next_sequence == Sequence::new(0) && self.ready.is_empty();
        !(is_little || is_stuck || joins_transaction)
    }

    /// Returns the topic and the partition if a batch was sent with the current producer id and epoch.
    pub(crate) fn written(&self) -> Option<(Arc<str>, i32)> {
        (self.next_sequence != Sequence::new(0)).then(|| (Arc::clone(&self.topic), self.partition))
    }

    /// Returns whether this partition may have used the identity with which the producer's new queues start. Outside a
    /// transaction it always may have, because a renewal resets the sequence.
    pub(crate) fn may_have_written(&self) -> bool {
        !self.settings.transactional || self.next_sequence != Sequence::new(0) || !self.is_idle()
    }

    /// Makes an idempotent producer request a new producer id for this partition before it sends the next batch.
    pub(crate) fn require_new_id(&mut self) {
        self.renew = true;
        self.id_spent = true;
    }

    /// Returns whether the batch with this number is still open for records.
    pub(crate) fn is_open(&self, number: u64) -> bool {
        self.open.as_ref().is_some_and(|open| open.batch.number == number)
    }

    /// Returns whether the partition has a batch that still accepts records.
    pub(crate) fn has_open(&self) -> bool {
        self.open.is_some()
    }

    /// Returns whether the partition has no batches waiting to be sent or acknowledged.
    pub(crate) fn is_idle(&self) -> bool {
        self.open.is_none() && self.ready.is_empty() && self.sent.is_empty() && self.building.is_none()
    }

    /// Returns the pending results of all batches that are neither acknowledged nor failed.
    pub(crate) fn deliveries(&self) -> impl Iterator<Item = &Arc<Delivery>> {
        let sent = self.sent.iter().map(|sent| &sent.batch.delivery);
        let waiting = self.ready.iter().chain(&self.open).map(|unbuilt| &unbuilt.batch.delivery);
        let leaving = self.leaving.iter().filter(|delivery| !delivery.is_resolved());
        leaving.chain(sent).chain(&self.building).chain(waiting)
    }

    /// Returns the producer's next action for this partition, such as compressing a batch, sending one, or waiting.
    pub(crate) fn next(&mut self, now: Instant) -> Next {
        if self.building.is_some() {
            return Next::Idle;
        }
        if self.renew && self.settings.transactional {
            // The next epoch is for the next transaction. The remaining batches fail with the current transaction.
            return Next::Idle;
        }
        let in_flight = self.in_flight();
        if self.draining {
            if in_flight > 0 {
                return Next::Idle;
            }
            self.draining = false;
        }
        let can_renew = self.renew && in_flight == 0 && self.sent.front().is_none_or(Sent::is_absent);
        if can_renew && !self.renew() {
            return Next::NewProducerId;
        }
        if let Some(unsent) = self.sent.iter().find(|sent| sent.state == SentState::Unsent) {
            if let Some(at) = self.retry_at.filter(|at| *at > now) {
                return Next::At(at);
            }
            if in_flight >= self.settings.in_flight_max {
                return Next::Idle;
            }
            return Next::Send { number: unsent.batch.number, bytes: unsent.bytes.clone() };
        }
        if self.renew || in_flight >= self.settings.in_flight_max {
            return Next::Idle;
        }
        if self.ready.is_empty() && self.open.as_ref().is_some_and(|open| self.is_due(open, now)) {
            let turn = self.spacing.as_ref().and_then(|spacing| spacing.turn(in_flight, self.settings.in_flight_max));
            if let Some(at) = turn.filter(|at| *at > now) {
                return Next::At(at);
            }
            self.seal_open(now);
        }
        let Some(mut unbuilt) = self.ready.pop_front() else { return Next::Idle };
        if let Some(spacing) = &mut self.spacing {
            spacing.sent(now);
        }
        if let Some(identity) = self.identity {
            unbuilt.builder.set_producer(identity.producer_id, identity.epoch, self.next_sequence);
            self.next_sequence = self.next_sequence.plus(unbuilt.builder.record_count());
        }
        self.building = Some(unbuilt.batch.delivery.clone());
        Next::Build(Box::new(unbuilt))
    }

    fn is_due(&self, open: &Unbuilt, now: Instant) -> bool {
        open.batch.delivery.is_wanted() || now.saturating_duration_since(open.batch.created) >= self.settings.linger
    }

    fn in_flight(&self) -> usize {
        self.sent.iter().filter(|sent| sent.state != SentState::Unsent).count()
    }

    /// Queues a compressed batch for sending. The caller compresses the batch in response to [`Next::Build`]. If
    /// `fail_all` has failed the partition's batches in the meantime, returns this batch as failed instead.
    pub(crate) fn built(&mut self, built: Built) -> Ended {
        self.building = None;
        let Built { batch, bytes } = built;
        if let Some(error) = &self.closed {
            return vec![(batch, Outcome::Failed(error.clone()))];
        }
        self.sent.push_back(Sent::unsent(batch, bytes));
        Vec::new()
    }

    /// Marks the batch from [`Next::Send`] as in flight under `request_id`. With `acks=none` no response will come, so
    /// the batch is removed and returned for the caller to complete.
    pub(crate) fn sent(&mut self, number: u64, request_id: u64) -> Option<Batch> {
        let at = self.sent.iter().position(|sent| sent.batch.number == number && sent.state == SentState::Unsent)?;
        if !self.settings.answered {
            while self.leaving.pop_front_if(|delivery| delivery.is_resolved()).is_some() {}
            self.leaving.push_back(self.sent[at].batch.delivery.clone());
            return self.sent.remove(at).map(|sent| sent.batch);
        }
        self.sent[at].state = SentState::InFlight(request_id);
        None
    }

    /// Adds a broker's warning to the batch of an unanswered request.
    pub(crate) fn warned(&self, request_id: u64, warning: &str) {
        if let Some(sent) = self.sent.iter().find(|sent| sent.state == SentState::InFlight(request_id)) {
            sent.batch.delivery.warning.get_or_init(|| warning.to_owned());
        }
    }

    /// Handles a produce response, and returns the batches that it completes. `answer` is the base offset and log
    /// append time, or an error. `chance` is a random number for the backoff jitter.
    pub(crate) fn answered(
        &mut self,
        request_id: u64,
        answer: Result<(i64, Option<i64>), Error>,
        now: Instant,
        chance: f64,
    ) -> Ended {
        let Some(at) = self.sent.iter().position(|sent| sent.state == SentState::InFlight(request_id)) else {
            // The batch already timed out or failed, so the late answer is ignored.
            return Vec::new();
        };
        let error = match answer {
            Ok((base_offset, log_append_time)) => {
                self.failures = 0;
                self.retry_at = None;
                self.waits_since = Some(now);
                self.known = true;
                if let Some(spacing) = &mut self.spacing {
                    spacing.acknowledged(now.saturating_duration_since(self.sent[at].batch.created), now);
                }
                return self.end(at, Outcome::Stored { base_offset, log_append_time });
            }
            Err(error) => error.at(&self.topic, self.partition),
        };
        let sent = &mut self.sent[at];
        match error.code() {
            ErrorCode::OutOfOrderSequence
            | ErrorCode::UnknownProducer
            | ErrorCode::ProducerExpired
            | ErrorCode::ProducerFenced
                if self.settings.transactional && (at == 0 || error.code() == ErrorCode::ProducerFenced) =>
            {
                self.end(at, Outcome::Failed(error))
            }
            ErrorCode::DuplicateSequence if self.settings.idempotent => {
                self.known = true;
                self.end(at, Outcome::Stored { base_offset: -1, log_append_time: None })
            }
            // The broker does not have an earlier batch, so this batch is sent again after that one.
            ErrorCode::OutOfOrderSequence | ErrorCode::UnknownProducer | ErrorCode::ProducerExpired
                if self.settings.idempotent && at > 0 =>
            {
                sent.state = SentState::Unsent;
                // A sequence gap proves that this batch is not stored. If instead the broker deleted the producer's
                // state, an earlier attempt may have been stored.
                sent.maybe_stored &= error.code() != ErrorCode::OutOfOrderSequence && self.known;
                self.draining = true;
                Vec::new()
            }
            // The broker lost the batches before this one, or deleted this producer's state. If this batch may be
            // stored, it must not be sent with another sequence number. If it is certainly not stored, it may.
            ErrorCode::OutOfOrderSequence
            | ErrorCode::UnknownProducer
            | ErrorCode::ProducerExpired
            | ErrorCode::ProducerFenced
                if self.settings.idempotent =>
            {
                let code = error.code();
                self.id_spent |= code == ErrorCode::ProducerFenced;
                // If the broker never knew this identity, it cannot have deleted the identity's state. Then no batch
                // after a failed first batch is stored.
                if code != ErrorCode::OutOfOrderSequence && sent.maybe_stored && self.known {
                    self.renew = true;
                    return self.end(at, Outcome::Failed(error));
                }
                sent.state = SentState::Unsent;
                sent.maybe_stored = false;
                self.draining = true;
                // This error is expected after a batch that failed permanently.
                if !self.renew {
                    tracing::warn!(topic = %self.topic, partition = self.partition, %error, "restarting the sequence");
                    self.renew = true;
                    self.failed(error, now, chance);
                }
                Vec::new()
            }
            ErrorCode::BatchTooLarge
            | ErrorCode::MessageTooLarge
            | ErrorCode::InvalidRecord
            | ErrorCode::InvalidTimestamp
                // If the batch may be stored, its records must not be stored again in two halves.
                if sent.batch.records > 1 && !sent.maybe_stored =>
            {
                self.split(at, error)
            }
            _ if error.is_retriable() => {
                sent.state = SentState::Unsent;
                // With `CONCURRENT_TRANSACTIONS` nothing is stored, because the broker returns this error before it
                // writes.
                sent.maybe_stored |= error.code() != ErrorCode::ConcurrentTransactions;
                self.draining = true;
                self.failed(error, now, chance);
                Vec::new()
            }
            _ => {
                self.renew |= self.settings.idempotent;
                self.end(at, Outcome::Failed(error))
            }
        }
    }

    fn failed(&mut self, error: Error, now: Instant, chance: f64) {
        self.failures = self.failures.saturating_add(1);
        self.retry_at = Some(now + shortened(delay_after(self.failures, REQUEST_DELAYS), chance));
        self.last_error = Some(error);
    }

    fn end(&mut self, at: usize, outcome: Outcome) -> Ended {
        self.sent.remove(at).map(|sent| (sent.batch, outcome)).into_iter().collect()
    }

    /// Splits the batch at index `at` in `self.sent`, which the broker refused because of its size or one of its
    /// records. The two halves replace the batch and are sent separately, so that the valid records are still stored.
    /// If the batch cannot be split, it fails with `error`.
    fn split(&mut self, at: usize, error: Error) -> Ended {
        let Some(sent) = self.sent.remove(at) else { return Vec::new() };
        let Some((first, second)) = halves(&sent.bytes, &self.settings) else {
            self.renew |= self.settings.idempotent;
            return vec![(sent.batch, Outcome::Failed(error))];
        };
        let middle = first.record_count();
        let halves = [sent.batch.delivery.part(), sent.batch.delivery.part()];
        let sequence = BatchHeader::parse(&sent.bytes).map_or(Sequence::new(0), |header| header.base_sequence);
        for (step, (builder, delivery)) in [first, second].into_iter().zip(halves.clone()).enumerate() {
            let number = self.next_number;
            self.next_number += 1;
            // The reserved space belongs to the whole batch and is released now, because the whole batch ends. The
            // halves are sent at once and need about as much memory as the whole batch did.
            let batch = Batch {
                number,
                delivery,
                created: sent.batch.created,
                buffer_space: 0,
                records: builder.record_count(),
                ticket: None,
            };
            let mut builder = builder;
            if let Some(identity) = self.identity.filter(|_| self.settings.transactional) {
                // The whole batch is not stored, so the halves use its sequence numbers. Other batches keep their
                // sequence numbers.
                let base = if step == 0 { sequence } else { sequence.plus(middle) };
                builder = builder.transactional();
                builder.set_producer(identity.producer_id, identity.epoch, base);
            }
            self.sent.insert(at + step, Sent::unsent(batch, builder.build()));
        }
        // The whole batch was refused, so it is not stored. Outside a transaction the remaining batches get new
        // sequence numbers.
        self.renew |= self.settings.idempotent && !self.settings.transactional;
        self.draining = true;
        vec![(sent.batch, Outcome::Split { at: middle, halves })]
    }

    /// Handles a lost connection or a change of the leader. Batches in flight are sent again. `error` is the cause, if
    /// any, and is stored as the partition's latest error.
    pub(crate) fn connection_lost(&mut self, error: Option<Error>) {
        for sent in &mut self.sent {
            if sent.state != SentState::Unsent {
                sent.state = SentState::Unsent;
                sent.maybe_stored = true;
            }
        }
        self.draining = false;
        if error.is_some() {
            self.last_error = error;
        }
    }

    /// Bumps the producer epoch and renumbers the unacknowledged batches from sequence 0. Returns false if a new
    /// producer id is needed instead.
    ///
    /// Call this only if no batch is in flight and the broker has certainly not stored the oldest unacknowledged batch,
    /// if any. The broker accepts batches only in sequence order, so it cannot have stored a later batch either.
    fn renew(&mut self) -> bool {
        let Some(identity) = self.identity else {
            self.renew = false;
            return true;
        };
        if self.id_spent || identity.epoch.get() == i16::MAX {
            return false;
        }
        self.set_identity(Identity { epoch: ProducerEpoch::new(identity.epoch.get() + 1), ..identity });
        true
    }

    /// Starts the next transaction with this producer id and epoch. The previous transaction and all its batches must
    /// have ended.
    pub(crate) fn begin_transaction(&mut self, identity: Identity) {
        self.closed = None;
        self.draining = false;
        self.retry_at = None;
        self.failures = 0;
        self.set_identity(identity);
    }

    /// Starts a new sequence with this producer id and epoch, and gives the remaining batches new sequence numbers.
    pub(crate) fn set_identity(&mut self, identity: Identity) {
        self.identity = Some(identity);
        self.renew = false;
        self.id_spent = false;
        self.known = false;
        self.next_sequence = Sequence::new(0);
        for sent in &mut self.sent {
            sent.bytes = under(&sent.bytes, identity, self.next_sequence);
            self.next_sequence = self.next_sequence.plus(sent.batch.records);
            sent.maybe_stored = false;
        }
    }

    /// Fails all batches that are older than the delivery timeout.
    pub(crate) fn expire(&mut self, now: Instant) -> Ended {
        let timeout = self.settings.delivery_timeout;
        self.give_up(|batch| batch.is_older_than(timeout, now), Self::timed_out)
    }

    /// Fails all pending batches with `error`, because a broker has refused this client, for example its credentials.
    /// The application can still add new records afterwards.
    pub(crate) fn refuse(&mut self, error: &Error) -> Ended {
        let refused = |this: &Self, maybe_stored: bool| match maybe_stored {
            true => {
                error.clone().adding("the record was sent before and may be stored").at(&this.topic, this.partition)
            }
            false => error.clone().at(&this.topic, this.partition),
        };
        self.give_up(|_| true, refused)
    }

    /// Fails batches, oldest first, as long as the predicate `late` returns true for them. The closure `failure` builds
    /// each batch's error. Its `bool` argument is true if the broker may have stored that batch.
    fn give_up(&mut self, late: impl Fn(&Batch) -> bool, failure: impl Fn(&Self, bool) -> Error) -> Ended {
        let mut ended = Vec::new();
        // Batches are in order of age, so the search stops at the first batch that is not too old.
        while let Some(front) = self.sent.front().filter(|front| late(&front.batch)) {
            // A batch that was never sent leaves no gap at the broker, but its sequence numbers are used up.
            self.renew |= self.settings.idempotent;
            let unanswered = front.state != SentState::Unsent || front.maybe_stored;
            self.known |= unanswered;
            let error = failure(self, unanswered);
            ended.extend(self.end(0, Outcome::Failed(error)));
        }
        while self.ready.front().is_some_and(|front| late(&front.batch)) {
            let error = failure(self, false);
            ended.extend(self.ready.pop_front().map(|unbuilt| (unbuilt.unsent(), Outcome::Failed(error))));
        }
        if self.open.as_ref().is_some_and(|open| late(&open.batch)) {
            let error = failure(self, false);
            ended.extend(self.open.take().map(|unbuilt| (unbuilt.unsent(), Outcome::Failed(error))));
        }
        ended
    }

    fn timed_out(&self, maybe_stored: bool) -> Error {
        let timeout = self.settings.delivery_timeout;
        let fate = if maybe_stored { "it may be stored nevertheless" } else { "it is not stored" };
        let why = self.last_error.as_ref().map(|error| format!("; last: {}", error.message())).unwrap_or_default();
        let message = format!("the record was not acknowledged within {timeout:?} ({fate}){why}");
        let error = Error::new(ErrorCode::TimedOut, message).at(&self.topic, self.partition);
        match &self.last_error {
            Some(last) => error.caused_by(last.clone()),
            None => error,
        }
    }

    /// Fails all batches permanently, because the topic was deleted, the producer closed or the transaction failed.
    pub(crate) fn fail_all(&mut self, error: &Error) -> Ended {
        let error = error.clone().at(&self.topic, self.partition);
        self.closed = Some(error.clone());
        let failed = |batch: Batch| (batch, Outcome::Failed(error.clone()));
        let sent = self.sent.drain(..).map(|sent| failed(sent.batch));
        let waiting = self.ready.drain(..).chain(self.open.take()).map(|unbuilt| failed(unbuilt.unsent()));
        sent.chain(waiting).collect()
    }

    /// Returns the last error of this partition, if there is one.
    pub(crate) fn trouble(&self) -> Option<&Error> {
        self.last_error.as_ref()
    }

    /// Stores the partition's latest error. If a batch later exceeds the delivery timeout, this error is reported as
    /// the cause.
    pub(crate) fn set_trouble(&mut self, error: Error) {
        self.last_error = Some(error);
    }
}

/// Returns a copy of an encoded batch with the given producer id, epoch and base sequence.
fn under(bytes: &Bytes, identity: Identity, base_sequence: Sequence) -> Bytes {
    rewrite::with_producer(bytes, identity.producer_id, identity.epoch, base_sequence)
        .unwrap_or_else(|error| unreachable!("a batch built by this producer is valid: {error}"))
}

/// Splits the encoded batch `bytes` into two batches, each with half of the records. Returns `None` if the batch has
/// fewer than two records or cannot be read. Batches built by this producer can always be read.
fn halves(bytes: &Bytes, settings: &BatchSettings) -> Option<(RecordBatchBuilder, RecordBatchBuilder)> {
    let records = flowstone_protocol::record::records(bytes.clone(), usize::MAX).ok()?;
    let middle = records.header().record_count / 2;
    let builder = || RecordBatchBuilder::new(settings.compression).level(settings.compression_level);
    let (mut first, mut second) = (builder(), builder());
    for (record, index) in records.zip(0..) {
        let record = record.ok()?;
        let half = if index < middle { &mut first } else { &mut second };
        let headers = record.headers.iter().map(|(key, value)| (&**key, value.as_deref()));
        half.append(record.timestamp, record.key.as_deref(), record.value.as_deref(), headers).ok()?;
    }
    (!first.is_empty() && !second.is_empty()).then_some((first, second))
}

#[cfg(test)]
mod parcel_tests;

#[cfg(test)]
mod tests {
    use super::*;

    /// The batches of one partition, with a clock that the test controls.
    struct Bench {
        batches: PartitionBatches,
        now: Instant,
        next_request: u64,
        ended: Vec<(Arc<Delivery>, Outcome)>,
    }

    #[derive(Debug, PartialEq, Eq, Clone, Copy)]
    struct OnWire {
        request: u64,
        epoch: i16,
        sequence: i32,
        records: i32,
    }

    fn settings() -> BatchSettings {
        BatchSettings {
            batch_bytes: 1000,
            linger: Duration::from_millis(5),
            compression: Compression::None,
            compression_level: None,
            delivery_timeout: Duration::from_secs(10),
            in_flight_max: 5,
            idempotent: true,
            answered: true,
            transactional: false,
        }
    }

    impl Bench {
        fn new(settings: BatchSettings) -> Self {
            let identity = Identity { producer_id: ProducerId::new(7), epoch: ProducerEpoch::new(0) };
            let identity = settings.idempotent.then_some(identity);
            let batches = PartitionBatches::new(Arc::new(settings), "t".into(), 0, SendNow::new(|| ()), identity);
            Self { batches, now: Instant::now(), next_request: 0, ended: Vec::new() }
        }

        fn add(&mut self, value_bytes: usize) -> Added {
            let value = vec![b'v'; value_bytes];
            let now = self.now;
            let record = Record::to("t").value(&value);
            self.batches.append(&record, 1000, Route::Queued, &mut 0, || now, |_| true).unwrap().unwrap()
        }

        /// Adds `count` full batches of one record each.
        fn add_batches(&mut self, count: usize) -> Vec<Arc<Delivery>> {
            (0..count).map(|_| self.add(800).delivery).collect()
        }

        /// Sends all batches that are due, and returns them.
        fn run(&mut self) -> Vec<OnWire> {
            let mut wire = Vec::new();
            loop {
                match self.batches.next(self.now) {
                    Next::Build(unbuilt) => {
                        let ended = self.batches.built(unbuilt.build());
                        self.note(ended);
                    }
                    Next::Send { number, bytes } => {
                        self.next_request += 1;
                        flowstone_protocol::batch::verify_crc(&bytes).unwrap();
                        let header = BatchHeader::parse(&bytes).unwrap();
                        wire.push(OnWire {
                            request: self.next_request,
                            epoch: header.producer_epoch.get(),
                            sequence: header.base_sequence.get(),
                            records: header.record_count,
                        });
                        assert!(self.batches.sent(number, self.next_request).is_none());
                    }
                    Next::Idle | Next::At(_) | Next::NewProducerId => return wire,
                }
            }
        }

        fn answer(&mut self, wire: OnWire, answer: Result<i64, ErrorCode>) {
            let answer = answer.map(|offset| (offset, None)).map_err(|code| Error::new(code, "told so"));
            let ended = self.batches.answered(wire.request, answer, self.now, 0.0);
            self.note(ended);
        }

        fn note(&mut self, ended: Ended) {
            for (batch, outcome) in ended {
                self.ended.push((batch.delivery, outcome));
            }
        }

        fn expire(&mut self) {
            let ended = self.batches.expire(self.now);
            self.note(ended);
        }

        fn pass(&mut self, time: Duration) {
            self.now += time;
        }

        /// Returns the result of a batch: its base offset or its error code. Returns `None` if the batch is still
        /// pending.
        fn outcome(&self, delivery: &Arc<Delivery>) -> Option<Result<i64, ErrorCode>> {
            let (_, outcome) = self.ended.iter().find(|(ended, _)| Arc::ptr_eq(ended, delivery))?;
            Some(match outcome {
                Outcome::Stored { base_offset, .. } => Ok(*base_offset),
                Outcome::Failed(error) => Err(error.code()),
                Outcome::Split { .. } => panic!("split"),
            })
        }
    }

    fn sequences(wire: &[OnWire]) -> Vec<(i16, i32)> {
        wire.iter().map(|wire| (wire.epoch, wire.sequence)).collect()
    }

    #[test]
    fn shortcut_builds_the_same_batches_with_the_same_buffer_space() {
        let settings = || BatchSettings { batch_bytes: 40_000, ..settings() };
        let (mut quick, mut full) = (Bench::new(settings()), Bench::new(settings()));
        let state = |bench: &Bench| {
            let batches = bench.batches.ready.iter().chain(&bench.batches.open);
            let sizes: Vec<_> = batches.map(|it| (it.builder.estimated_bytes(), it.batch.buffer_space)).collect();
            (sizes, bench.batches.has_open())
        };
        let mut shortcuts = 0;
        for number in 0..2000 {
            let value = vec![b'v'; number * 37 % 700];
            let record = Record::to("t").value(&value);
            let shortcut = quick.batches.append_to_open(&record, record.bytes_max(), 1000);
            shortcuts += usize::from(shortcut.is_some());
            let index = shortcut.map_or_else(|| quick.add(value.len()).index, |(_, index)| index);
            assert_eq!(index, full.add(value.len()).index);
            assert_eq!(state(&quick), state(&full), "after record {number}");
        }
        assert!(shortcuts > 1500, "{shortcuts}");
    }

    #[test]
    fn batch_is_sent_when_full_awaited_or_lingered() {
        let mut bench = Bench::new(settings());
        let first = bench.add(100);
        assert!(first.opened.is_some() && !first.sealed);
        assert!(bench.run().is_empty());
        bench.pass(Duration::from_millis(5));
        assert_eq!(bench.run().len(), 1);
        let awaited = bench.add(100);
        assert!(bench.run().is_empty());
        awaited.delivery.want();
        assert_eq!(bench.run().len(), 1);
        // The third record does not fit. The batch of the first two is closed before the third one is added.
        assert!(!bench.add(300).sealed && bench.add(300).sealed);
        assert!(bench.add(300).opened.is_some());
        let wire = bench.run();
        assert_eq!((wire.len(), wire[0].records, wire[0].sequence), (1, 2, 2));
    }

    #[test]
    fn window_is_not_filled_by_little_stuck_or_first_transactional_batches() {
        let mut bench = Bench::new(settings());
        let fills = |bench: &Bench, bytes| bench.batches.fills_window(bytes, bench.now);
        assert!(!fills(&bench, UNPACED_BYTES) && fills(&bench, UNPACED_BYTES + 1));
        bench.add_batches(2);
        let wire = bench.run();
        assert!(fills(&bench, UNPACED_BYTES / 2), "the batches under way count too");
        bench.pass(STUCK_AFTER);
        assert!(!fills(&bench, 1 << 20));
        bench.answer(wire[0], Ok(0));
        assert!(fills(&bench, 1 << 20), "the partition answers again");

        let mut bench = Bench::new(BatchSettings { transactional: true, ..settings() });
        assert!(!fills(&bench, 1 << 20));
        bench.add_batches(1);
        assert!(fills(&bench, 1 << 20));
    }

    #[test]
    fn record_is_refused_if_buffer_is_full() {
        let mut bench = Bench::new(settings());
        let record = Record::to("t").value("v");
        let now = bench.now;
        let refused = bench.batches.append(&record, 1, Route::Queued, &mut 0, || now, |_| false).unwrap();
        assert!(refused.is_none() && bench.batches.is_idle());
        // Space that the caller has reserved is used, and stays reserved for the batch.
        let mut credit = 500;
        assert!(bench.batches.append(&record, 1, Route::Queued, &mut credit, || now, |_| false).unwrap().is_some());
        assert_eq!(credit, 0);
        assert!(bench.batches.append(&record, 1, Route::Queued, &mut credit, || now, |_| false).unwrap().is_some());
    }

    #[test]
    fn at_most_five_batches_are_in_flight() {
        let mut bench = Bench::new(settings());
        let deliveries = bench.add_batches(8);
        let wire = bench.run();
        assert_eq!(sequences(&wire), [(0, 0), (0, 1), (0, 2), (0, 3), (0, 4)]);
        assert!(bench.run().is_empty());
        bench.answer(wire[0], Ok(50));
        assert_eq!(sequences(&bench.run()), [(0, 5)]);
        assert_eq!(bench.outcome(&deliveries[0]), Some(Ok(50)));
    }

    #[test]
    fn lost_connection_resends_batches_in_order_with_old_sequences() {
        let mut bench = Bench::new(settings());
        bench.add_batches(7);
        let wire = bench.run();
        bench.answer(wire[0], Ok(0));
        bench.run();
        bench.batches.connection_lost(None);
        let again = bench.run();
        assert_eq!(sequences(&again), [(0, 1), (0, 2), (0, 3), (0, 4), (0, 5)]);
        // An answer from the old connection is ignored.
        bench.answer(wire[1], Ok(1));
        assert_eq!(bench.ended.len(), 1);
        for (wire, offset) in again.into_iter().zip(1..) {
            bench.answer(wire, Ok(offset));
        }
        assert_eq!(sequences(&bench.run()), [(0, 6)]);
    }

    #[test]
    fn retriable_error_resends_in_order_after_pending_answers() {
        let mut bench = Bench::new(settings());
        let deliveries = bench.add_batches(4);
        let wire = bench.run();
        bench.answer(wire[0], Ok(10));
        bench.answer(wire[1], Err(ErrorCode::Overloaded));
        bench.add_batches(1);
        bench.pass(Duration::from_secs(1));
        assert!(bench.run().is_empty(), "answers are under way");
        bench.answer(wire[2], Err(ErrorCode::OutOfOrderSequence));
        bench.answer(wire[3], Err(ErrorCode::OutOfOrderSequence));
        let again = bench.run();
        assert_eq!(sequences(&again), [(0, 1), (0, 2), (0, 3), (0, 4)]);
        for (wire, offset) in again.into_iter().zip(11..) {
            bench.answer(wire, Ok(offset));
        }
        let offsets: Vec<_> = deliveries.iter().map(|delivery| bench.outcome(delivery)).collect();
        assert_eq!(offsets, [Some(Ok(10)), Some(Ok(11)), Some(Ok(12)), Some(Ok(13))]);
        assert!(bench.batches.is_idle());
    }

    #[test]
    fn repeated_refusals_increase_the_backoff() {
        let mut bench = Bench::new(settings());
        bench.add_batches(1);
        let mut waits = Vec::new();
        for _ in 0..3 {
            let wire = bench.run();
            bench.answer(wire[0], Err(ErrorCode::Overloaded));
            let Next::At(at) = bench.batches.next(bench.now) else { panic!("it does not wait") };
            waits.push(at - bench.now);
            bench.now = at;
        }
        assert!(waits[0] > Duration::ZERO && waits[1] > waits[0] && waits[2] > waits[1], "{waits:?}");
    }

    #[test]
    fn fatal_error_renumbers_later_batches_in_next_epoch() {
        let mut bench = Bench::new(settings());
        let deliveries = bench.add_batches(4);
        let wire = bench.run();
        bench.answer(wire[0], Ok(0));
        bench.answer(wire[1], Err(ErrorCode::UnsupportedCompression));
        bench.answer(wire[2], Err(ErrorCode::OutOfOrderSequence));
        assert!(bench.run().is_empty(), "one answer is under way");
        bench.answer(wire[3], Err(ErrorCode::OutOfOrderSequence));
        bench.add_batches(1);
        let again = bench.run();
        assert_eq!(sequences(&again), [(1, 0), (1, 1), (1, 2)]);
        bench.answer(again[0], Ok(1));
        bench.answer(again[1], Ok(2));
        assert_eq!(bench.outcome(&deliveries[1]), Some(Err(ErrorCode::UnsupportedCompression)));
        assert_eq!((bench.outcome(&deliveries[2]), bench.outcome(&deliveries[3])), (Some(Ok(1)), Some(Ok(2))));
    }

    #[test]
    fn transaction_with_failed_batch_sends_nothing_more() {
        for is_refused in [true, false] {
            let mut bench = Bench::new(BatchSettings { transactional: true, in_flight_max: 1, ..settings() });
            bench.add_batches(1);
            let wire = bench.run();
            bench.pass(Duration::from_secs(9));
            bench.add_batches(1);
            if is_refused {
                bench.answer(wire[0], Err(ErrorCode::UnsupportedCompression));
            } else {
                bench.pass(Duration::from_secs(1));
                bench.expire();
            }
            assert_eq!(bench.ended.len(), 1);
            assert!(bench.run().is_empty(), "refused: {is_refused}");
            let given_up = bench.batches.fail_all(&Error::closed("transaction"));
            bench.note(given_up);
            let next = Identity { producer_id: ProducerId::new(7), epoch: ProducerEpoch::new(1) };
            bench.batches.begin_transaction(next);
            bench.add_batches(1);
            assert_eq!(sequences(&bench.run()), [(1, 0)]);
        }
    }

    #[test]
    fn timeout_settles_old_sequence_before_next_epoch() {
        let mut bench = Bench::new(settings());
        let first = bench.add_batches(1);
        bench.run();
        bench.pass(Duration::from_secs(9));
        let rest = bench.add_batches(2);
        let wire = bench.run();
        bench.pass(Duration::from_secs(1));
        bench.expire();
        assert_eq!(bench.outcome(&first[0]), Some(Err(ErrorCode::TimedOut)));
        bench.add_batches(1);
        assert!(bench.run().is_empty(), "the second and third may be stored");
        // The connection breaks. Retries with the old sequence numbers show whether the batches are stored.
        bench.batches.connection_lost(None);
        let again = bench.run();
        assert_eq!(sequences(&again), [(0, 1), (0, 2)]);
        assert_ne!(again[0].request, wire[0].request);
        // Both retries are acknowledged, whether or not the first attempts were stored.
        bench.answer(again[0], Ok(1));
        bench.answer(again[1], Ok(2));
        assert_eq!((bench.outcome(&rest[0]), bench.outcome(&rest[1])), (Some(Ok(1)), Some(Ok(2))));
        assert_eq!(sequences(&bench.run()), [(1, 0)]);
    }

    #[test]
    fn sequence_gap_after_timeout_renumbers_later_batches() {
        let mut bench = Bench::new(settings());
        bench.add_batches(1);
        bench.run();
        bench.pass(Duration::from_secs(9));
        bench.add_batches(2);
        let wire = bench.run();
        bench.pass(Duration::from_secs(1));
        bench.expire();
        bench.answer(wire[0], Err(ErrorCode::OutOfOrderSequence));
        bench.answer(wire[1], Err(ErrorCode::OutOfOrderSequence));
        assert_eq!(sequences(&bench.run()), [(1, 0), (1, 1)]);
    }

    #[test]
    fn unsent_batch_times_out_without_a_sequence_gap() {
        let mut bench = Bench::new(settings());
        let delivery = bench.add(100).delivery;
        bench.pass(Duration::from_secs(10));
        bench.expire();
        assert_eq!(bench.outcome(&delivery), Some(Err(ErrorCode::TimedOut)));
        bench.add_batches(1);
        assert_eq!(sequences(&bench.run()), [(0, 0)]);
    }

    #[test]
    fn timeout_fails_batches_of_every_stage() {
        let mut bench = Bench::new(settings());
        let mut deliveries = bench.add_batches(7);
        deliveries.push(bench.add(100).delivery);
        assert_eq!(bench.run().len(), 5);
        bench.pass(Duration::from_millis(9_999));
        bench.expire();
        assert!(bench.ended.is_empty());
        bench.pass(Duration::from_millis(1));
        bench.expire();
        for delivery in &deliveries {
            assert_eq!(bench.outcome(delivery), Some(Err(ErrorCode::TimedOut)));
        }
        assert!(bench.batches.is_idle());
    }

    #[test]
    fn refusal_says_which_batches_may_be_stored_and_later_batches_get_a_new_epoch() {
        let mut bench = Bench::new(settings());
        bench.add_batches(1);
        bench.run();
        bench.batches.connection_lost(None);
        bench.add(100);
        let ended = bench.batches.refuse(&Error::new(ErrorCode::Unauthenticated, "told so"));
        let warned: Vec<_> =
            ended.iter().map(|(_, outcome)| format!("{outcome:?}").contains("may be stored")).collect();
        assert_eq!(warned, [true, false]);
        bench.add_batches(1);
        assert_eq!(sequences(&bench.run()), [(1, 0)]);
    }

    #[test]
    fn unknown_producer_restarts_sequence_unless_batch_may_be_stored() {
        let mut bench = Bench::new(settings());
        bench.add_batches(1);
        let wire = bench.run();
        bench.answer(wire[0], Ok(0));
        let second = bench.add_batches(1);
        let wire = bench.run();
        bench.answer(wire[0], Err(ErrorCode::UnknownProducer));
        bench.pass(Duration::from_secs(1));
        let again = bench.run();
        assert_eq!(sequences(&again), [(1, 0)]);
        bench.answer(again[0], Ok(1));
        assert_eq!(bench.outcome(&second[0]), Some(Ok(1)));
        // The outcome of the next batch is unknown when the broker deletes the producer's state, so it may be stored.
        let third = bench.add_batches(1);
        bench.run();
        bench.batches.connection_lost(None);
        let again = bench.run();
        assert_eq!(sequences(&again), [(1, 1)]);
        bench.answer(again[0], Err(ErrorCode::UnknownProducer));
        assert_eq!(bench.outcome(&third[0]), Some(Err(ErrorCode::UnknownProducer)));
        bench.add_batches(1);
        assert_eq!(sequences(&bench.run()), [(2, 0)]);
    }

    #[test]
    fn batches_after_failed_first_batch_are_renumbered() {
        let mut bench = Bench::new(settings());
        bench.add_batches(3);
        let wire = bench.run();
        bench.answer(wire[0], Err(ErrorCode::UnsupportedCompression));
        bench.batches.connection_lost(None);
        let again = bench.run();
        assert_eq!(sequences(&again), [(0, 1), (0, 2)]);
        bench.answer(again[0], Err(ErrorCode::UnknownProducer));
        bench.answer(again[1], Err(ErrorCode::UnknownProducer));
        assert_eq!(sequences(&bench.run()), [(1, 0), (1, 1)]);
    }

    #[test]
    fn exhausted_epochs_or_fenced_id_need_new_producer_id() {
        let mut bench = Bench::new(settings());
        let last = Identity { producer_id: ProducerId::new(7), epoch: ProducerEpoch::new(i16::MAX) };
        bench.batches.set_identity(last);
        bench.add_batches(2);
        let wire = bench.run();
        bench.answer(wire[0], Err(ErrorCode::InvalidRecord));
        bench.answer(wire[1], Err(ErrorCode::OutOfOrderSequence));
        assert!(matches!(bench.batches.next(bench.now), Next::NewProducerId));
        bench.batches.set_identity(Identity { producer_id: ProducerId::new(8), epoch: ProducerEpoch::new(0) });
        let wire = bench.run();
        assert_eq!(sequences(&wire), [(0, 0)]);
        bench.answer(wire[0], Err(ErrorCode::ProducerFenced));
        assert!(matches!(bench.batches.next(bench.now), Next::NewProducerId));
    }

    #[test]
    fn refused_batch_is_split_until_bad_record_is_alone() {
        let mut bench = Bench::new(settings());
        let whole = bench.add(10).delivery;
        bench.add(20);
        bench.add(30);
        whole.want();
        let mut wire = bench.run();
        let next = bench.add_batches(1);
        wire.extend(bench.run());
        assert_eq!((wire.len(), wire[0].records), (2, 3));
        bench.answer(wire[0], Err(ErrorCode::BatchTooLarge));
        bench.answer(wire[1], Err(ErrorCode::OutOfOrderSequence));
        let Some((_, Outcome::Split { at: 1, halves })) = bench.ended.pop() else { panic!("not split") };
        let halves = halves.clone();
        let wire = bench.run();
        assert_eq!(sequences(&wire), [(1, 0), (1, 1), (1, 3)]);
        assert_eq!((wire[0].records, wire[1].records), (1, 2));
        bench.answer(wire[0], Err(ErrorCode::BatchTooLarge));
        bench.answer(wire[1], Err(ErrorCode::OutOfOrderSequence));
        bench.answer(wire[2], Err(ErrorCode::OutOfOrderSequence));
        let wire = bench.run();
        assert_eq!(sequences(&wire), [(2, 0), (2, 2)]);
        bench.answer(wire[0], Ok(5));
        bench.answer(wire[1], Ok(7));
        assert_eq!(bench.outcome(&halves[0]), Some(Err(ErrorCode::BatchTooLarge)));
        assert_eq!(bench.outcome(&halves[1]), Some(Ok(5)));
        assert_eq!(bench.outcome(&next[0]), Some(Ok(7)));
    }

    #[test]
    fn split_batch_keeps_the_in_flight_limit() {
        let mut bench = Bench::new(settings());
        bench.add(10).delivery.want();
        bench.add(20);
        let mut wire = bench.run();
        bench.add_batches(4);
        wire.extend(bench.run());
        assert_eq!(wire.len(), 5);
        bench.answer(wire[0], Err(ErrorCode::InvalidRecord));
        for wire in &wire[1..] {
            bench.answer(*wire, Err(ErrorCode::OutOfOrderSequence));
        }
        let again = bench.run();
        assert_eq!(sequences(&again), [(1, 0), (1, 1), (1, 2), (1, 3), (1, 4)]);
        bench.answer(again[0], Ok(0));
        assert_eq!(sequences(&bench.run()), [(1, 5)]);
    }

    #[test]
    fn batch_being_built_fails_with_all_others() {
        let mut bench = Bench::new(settings());
        let delivery = bench.add(100).delivery;
        delivery.want();
        let Next::Build(unbuilt) = bench.batches.next(bench.now) else { panic!("nothing to build") };
        assert!(bench.batches.deliveries().any(|known| Arc::ptr_eq(known, &delivery)), "a flush must wait for it");
        let ended = bench.batches.fail_all(&Error::closed("producer"));
        assert!(ended.is_empty());
        let ended = bench.batches.built(unbuilt.build());
        bench.note(ended);
        assert!(matches!(bench.outcome(&delivery), Some(Err(_))));
        assert!(bench.batches.is_idle());
    }

    #[test]
    fn possibly_stored_batch_is_not_split() {
        let mut bench = Bench::new(settings());
        let whole = bench.add(10).delivery;
        bench.add(20);
        whole.want();
        assert_eq!(bench.run().len(), 1);
        bench.batches.connection_lost(None);
        let again = bench.run();
        bench.answer(again[0], Err(ErrorCode::BatchTooLarge));
        assert_eq!(bench.outcome(&whole), Some(Err(ErrorCode::BatchTooLarge)));
        assert!(bench.run().is_empty());
    }

    #[test]
    fn possibly_stored_batch_keeps_its_sequence_after_unknown_producer() {
        let mut bench = Bench::new(settings());
        bench.add_batches(1);
        let wire = bench.run();
        bench.answer(wire[0], Ok(0));
        let deliveries = bench.add_batches(2);
        bench.run();
        bench.batches.connection_lost(None);
        let again = bench.run();
        bench.answer(again[1], Err(ErrorCode::UnknownProducer));
        bench.answer(again[0], Err(ErrorCode::UnknownProducer));
        // The second batch is sent once more with its old number, because only that shows whether it is stored.
        let again = bench.run();
        assert_eq!(sequences(&again), [(0, 2)]);
        bench.answer(again[0], Err(ErrorCode::UnknownProducer));
        assert_eq!(bench.outcome(&deliveries[1]), Some(Err(ErrorCode::UnknownProducer)));
    }

    /// Sets up two batches that were resent after a broken connection. The leader rejected the first with a retriable
    /// error. It rejected the second as out of order, which proves that the second is not stored. Returns the fixture
    /// and the pending result of the second batch, which has two records.
    fn with_batch_behind_gap() -> (Bench, Arc<Delivery>) {
        let mut bench = Bench::new(settings());
        bench.add_batches(1);
        bench.run();
        let behind = bench.add(10).delivery;
        bench.add(20);
        behind.want();
        bench.run();
        bench.batches.connection_lost(None);
        let again = bench.run();
        assert_eq!(sequences(&again), [(0, 0), (0, 1)]);
        bench.answer(again[0], Err(ErrorCode::Overloaded));
        bench.answer(again[1], Err(ErrorCode::OutOfOrderSequence));
        (bench, behind)
    }

    #[test]
    fn batch_behind_gap_is_split_if_one_record_is_refused() {
        let (mut bench, _) = with_batch_behind_gap();
        bench.pass(Duration::from_secs(1));
        let again = bench.run();
        bench.answer(again[0], Ok(0));
        bench.answer(again[1], Err(ErrorCode::InvalidRecord));
        assert!(matches!(bench.ended.last(), Some((_, Outcome::Split { at: 1, .. }))), "{:?}", bench.ended.last());
    }

    #[test]
    fn batch_behind_gap_is_renumbered_after_unknown_producer() {
        let (mut bench, behind) = with_batch_behind_gap();
        bench.pass(Duration::from_secs(1));
        let again = bench.run();
        bench.answer(again[0], Ok(0));
        bench.answer(again[1], Err(ErrorCode::UnknownProducer));
        assert_eq!(bench.outcome(&behind), None, "no attempt can have stored it");
        bench.pass(Duration::from_secs(1));
        assert_eq!(sequences(&bench.run()), [(1, 0)]);
    }

    #[test]
    fn timeout_says_that_batch_behind_gap_is_not_stored() {
        let (mut bench, behind) = with_batch_behind_gap();
        bench.pass(Duration::from_secs(10));
        bench.expire();
        let texts: Vec<String> = bench.ended.iter().map(|(_, outcome)| format!("{outcome:?}")).collect();
        assert!(texts[0].contains("it may be stored nevertheless"), "{texts:?}");
        assert!(texts[1].contains("it is not stored"), "{texts:?}");
        assert_eq!(bench.outcome(&behind), Some(Err(ErrorCode::TimedOut)));
    }

    #[test]
    fn possibly_stored_batch_after_duplicate_is_not_renumbered() {
        let mut bench = Bench::new(settings());
        let first = bench.add_batches(1);
        bench.run();
        bench.batches.connection_lost(None);
        let again = bench.run();
        bench.answer(again[0], Err(ErrorCode::DuplicateSequence));
        assert_eq!(bench.outcome(&first[0]), Some(Ok(-1)));
        // The broker knew this producer, so it has deleted the producer's state since. It may have stored the next
        // batch.
        let next = bench.add_batches(1);
        bench.run();
        bench.batches.connection_lost(None);
        let again = bench.run();
        bench.answer(again[0], Err(ErrorCode::UnknownProducer));
        assert_eq!(bench.outcome(&next[0]), Some(Err(ErrorCode::UnknownProducer)));
    }

    #[test]
    fn single_in_flight_batch_keeps_order_without_idempotence() {
        let mut bench = Bench::new(BatchSettings { idempotent: false, in_flight_max: 1, ..settings() });
        let deliveries = bench.add_batches(2);
        let wire = bench.run();
        assert_eq!(sequences(&wire), [(-1, -1)]);
        bench.answer(wire[0], Err(ErrorCode::NotLeader));
        bench.pass(Duration::from_secs(1));
        let again = bench.run();
        bench.answer(again[0], Ok(0));
        let wire = bench.run();
        bench.answer(wire[0], Ok(1));
        assert_eq!((bench.outcome(&deliveries[0]), bench.outcome(&deliveries[1])), (Some(Ok(0)), Some(Ok(1))));
    }

    #[test]
    fn sequence_wraps_to_zero_after_maximum() {
        let mut bench = Bench::new(settings());
        bench.batches.next_sequence = Sequence::new(i32::MAX);
        bench.add_batches(2);
        assert_eq!(sequences(&bench.run()), [(0, i32::MAX), (0, 0)]);
    }

    #[tokio::test]
    async fn only_batches_with_a_direct_route_are_closed_early_and_count_at_once() {
        let direct = Route::Direct { broker: 1 };
        for (route, batch_bytes, records, counts) in
            [(direct, 1_000_000, 26, true), (Route::Queued, 1_000_000, 99, true), (Route::Queued, 1 << 18, 26, false)]
        {
            let pacer = Arc::new(Pacer::new(tokio::runtime::Handle::current(), false));
            let Bench { batches, now, .. } = Bench::new(BatchSettings { batch_bytes, ..settings() });
            let mut batches = batches.paced_by(Some(pacer));
            let value = [b'v'; 10_000];
            let record = Record::to("t").value(&value[..]);
            let mut add = || batches.append(&record, 1, route, &mut 0, || now, |_| true).unwrap().unwrap();
            let last = std::iter::repeat_with(&mut add).find(|added| added.sealed).unwrap();
            assert_eq!(last.index + 1, records, "{route:?}");
            let Next::Build(unbuilt) = batches.next(now) else { panic!("the batch is closed") };
            assert_eq!(unbuilt.batch.ticket.unwrap().counts, counts, "{route:?}");
        }
    }
}
