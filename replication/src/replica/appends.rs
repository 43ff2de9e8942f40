//! Appends entries on a leader: batches from clients and coordinators, transaction markers, and internal control
//! batches.

use bytes::Bytes;
use flowstone_protocol::control::encode_marker;
use flowstone_protocol::record::cleaning::empty_batch;
use flowstone_protocol::{
    BatchHeader, ControlType, Error, ErrorCode, LeaderEpoch, Marker, Offset, RaftIndex, Timestamp, TimestampType,
};
use flowstone_storage::EntryBody;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::linearizable_reads::reports_missing_batches;
use super::state::Linearizable;
use super::{PARKED_MAX, Replica};
use crate::effects::{Answer, Effects, Ended};
use crate::parked::Waiting;
use crate::raft_adapter;
use crate::reply::{Permit, Reply};
use crate::request::{Acks, FlushMode, Produce, Produced, TrimTo};
use crate::state_machine::{Admission, Commanded, Machine, MachineBody, MachineEntry};

/// Maximum size of a control batch without its payload.
pub(super) const CONTROL_BYTES: usize = 256;

impl<M: Machine> Replica<M> {
    pub(super) fn produce(&mut self, produce: Produce, now: Timestamp, fx: &mut Effects<M>) {
        match self.try_produce(&produce, now) {
            Ok((index, produced)) => {
                let Produce { acks, permit, reply, .. } = produce;
                if index <= self.applied {
                    fx.answers.push(Answer::Produce { reply, result: Ok(produced), permit });
                    return;
                }
                let permit = if acks == Acks::Quorum {
                    permit
                } else {
                    self.parked.keep(index, permit);
                    Permit::unbounded()
                };
                if acks == Acks::None {
                    fx.answers.push(Answer::Produce { reply, result: Ok(produced), permit });
                } else {
                    let waiting = Waiting::Produce { reply, produced, permit };
                    let only_persisted = acks == Acks::Leader || is_injected(Bug::AnswerBeforeCommit);
                    self.parked.park(index, only_persisted, waiting);
                }
            }
            Err(error) => {
                let Produce { permit, reply, .. } = produce;
                if reports_missing_batches(&error) {
                    return self.linearize(Linearizable::Missing { reply, error, permit }, fx);
                }
                fx.answers.push(Answer::Produce { reply, result: Err(error), permit });
            }
        }
    }

    /// Appends a client's batch, unless the batch is a duplicate of one in the log. Returns the Raft index of the
    /// batch in the log and the answer, whether it is new or was already there.
    fn try_produce(&mut self, produce: &Produce, now: Timestamp) -> Result<(RaftIndex, Produced), Error> {
        if let Some(error) = self.unavailable() {
            return Err(error);
        }
        let has_append_time = produce.header.attributes.timestamp_type() == TimestampType::LogAppendTime;
        let produced = |base_offset, timestamp, is_duplicate| Produced {
            base_offset,
            log_append_time: has_append_time.then_some(timestamp),
            timestamp,
            is_duplicate,
        };
        // A duplicate is recognized first, even if the topic's settings would refuse the batch by now.
        match self.machine.admit(&produce.header, produce.number, now) {
            Admission::Append => {}
            Admission::Duplicate { base_offset, index, timestamp } => {
                return Ok((index, produced(base_offset, timestamp, true)));
            }
            Admission::Refuse(error) => return Err(error),
        }
        let bytes = produce.batch.len();
        if bytes > self.config.max_message_bytes {
            return Err(Error::new(
                ErrorCode::BatchTooLarge,
                format!(
                    "a batch of {bytes} bytes is above the topic's max.message.bytes of {}; send smaller batches, or raise it",
                    self.config.max_message_bytes
                ),
            )
            .with_partition(self.config.tp.partition));
        }
        self.check_condition(produce, now).map_err(|error| error.with_partition(self.config.tp.partition))?;
        if !produce.passes_holds {
            self.check_holds(now)?;
        }
        let (index, base_offset) = self.accept(produce.batch.clone(), &produce.header)?;
        match &produce.keys {
            Some(keys) => {
                let (offsets, stable) = (base_offset..self.leadership.next_offset(), self.last_stable_offset());
                self.recent_keys.add(&keys.hashes, offsets, stable, now);
            }
            None => self.recent_keys.clear(),
        }
        Ok((index, produced(base_offset, produce.header.max_timestamp, false)))
    }

    /// Refuses a conditional append if its keys may have records that the key index had not read.
    fn check_condition(&mut self, produce: &Produce, now: Timestamp) -> Result<(), Error> {
        let Some(keys) = &produce.keys else { return Ok(()) };
        let Some(from) = keys.unchanged_from else { return Ok(()) };
        let is_durable = produce.acks == Acks::Quorum && self.config.flush == FlushMode::Quorum;
        if !is_durable || produce.header.attributes.is_transactional() {
            let why = "a conditional append must be outside of transactions, and flushed by a majority: the offset of \
                       a lost record could be used again; use a topic with `flowstone.flush=quorum`";
            return Err(Error::new(ErrorCode::InvalidRequest, why));
        }
        if is_injected(Bug::AppendWithoutRecentKeys)
            || self.recent_keys.are_unchanged(&keys.hashes, from, self.leadership.next_offset(), now)
        {
            return Ok(());
        }
        let why = format!("the key may have records from offset {from} on, which are not indexed yet; try again");
        Err(Error::new(ErrorCode::IndexNotReady, why))
    }

    pub(super) fn command(
        &mut self,
        command: M::Command,
        reply: Reply<Result<M::Reply, Error>>,
        now: Timestamp,
        fx: &mut Effects<M>,
    ) -> Result<(), Ended> {
        let refusal = self.unavailable().or_else(|| self.handing_over());
        let refusal = refusal.or_else(|| {
            (self.parked.len() >= PARKED_MAX).then(|| self.overloaded("too many commands are waiting to be committed"))
        });
        if let Some(error) = refusal {
            fx.answers.push(Answer::Command { reply, result: Err(error) });
            return Ok(());
        }
        let control = self.machine.control_entry(&command);
        let Commanded { batch, reply: answer } = self.machine.command(command, now);
        let appended = match (batch, control) {
            (None, None) => Ok(()),
            (None, Some((ctype, payload))) => self.accept_commanded_control(ctype, payload),
            (Some(batch), None) => {
                let header = BatchHeader::parse(&batch).unwrap_or_else(|error| {
                    panic!("the state machine of {} built an invalid batch: {error}", self.config.tp)
                });
                self.accept(batch, &header).map(drop)
            }
            (Some(_), Some(_)) => panic!("the state machine of {} built two entries for a command", self.config.tp),
        };
        // If the append fails, the machine is unchanged. It must never be ahead of its log.
        if let Err(error) = appended {
            fx.answers.push(Answer::Command { reply, result: Err(error) });
            return Ok(());
        }
        // The answer waits for everything that was applied before it. So reads too return nothing that may still be
        // lost.
        let index = RaftIndex::new(self.next_index().get() - 1);
        if index <= self.applied {
            fx.answers.push(Answer::Command { reply, result: Ok(answer) });
        } else {
            self.parked.park(index, false, Waiting::Command { reply, answer });
        }
        Ok(())
    }

    pub(super) fn marker(
        &mut self,
        marker: &Marker,
        appended: Option<Reply<Result<(), Error>>>,
        reply: Reply<Result<(), Error>>,
        now: Timestamp,
        fx: &mut Effects<M>,
    ) {
        let result = self.try_marker(marker, now);
        if let Some(reply) = appended.filter(|_| result.is_ok()) {
            fx.answers.push(Answer::Marker { reply, result: Ok(()) });
        }
        match result {
            Ok(index) if index > self.applied => self.parked.park(index, false, Waiting::Marker { reply }),
            result => fx.answers.push(Answer::Marker { reply, result: result.map(|_| ()) }),
        }
    }

    /// Appends a transaction marker unless the marker is already in the log. Returns the Raft index of the new or
    /// existing marker.
    fn try_marker(&mut self, marker: &Marker, now: Timestamp) -> Result<RaftIndex, Error> {
        if let Some(error) = self.unavailable().or_else(|| self.handing_over()) {
            return Err(error);
        }
        if self.parked.len() >= PARKED_MAX {
            return Err(self.overloaded("too many entries are waiting to be committed"));
        }
        match self.machine.admit_marker(marker, now) {
            Admission::Append => {}
            Admission::Duplicate { index, .. } => return Ok(index),
            Admission::Refuse(error) => return Err(error.with_partition(self.config.tp.partition)),
        }
        let batch = encode_marker(marker, now);
        // Uses the reserve: a transaction that could not end because the disk is full would block all readers.
        self.reserve_cure(batch.len())?;
        Ok(self.queue_marker(batch))
    }

    fn queue_marker(&mut self, batch: Bytes) -> RaftIndex {
        let header = BatchHeader::parse(&batch)
            .unwrap_or_else(|error| unreachable!("a marker of {} is not a valid batch: {error}", self.config.tp));
        self.queue_proposal(batch, &header).0
    }

    /// Aborts the transactions that were open in the backup from which the log was restored, after skipping the offsets
    /// of lost records. A leader does this in the step in which it begins to serve, so both precede all new records.
    /// Returns whether it queued an entry.
    pub(super) fn abort_orphans(&mut self, now: Timestamp) -> Result<bool, Ended> {
        if !self.must_abort_orphans || !self.leadership.is_serving() || !self.raft.takes_proposals() {
            return Ok(false);
        }
        self.must_abort_orphans = false;
        let has_skipped = self.skip_lost_offsets()?;
        let markers = self.machine.orphan_aborts();
        for marker in &markers {
            let batch = encode_marker(marker, now);
            self.raft.log_mut().reserve_privileged(batch.len())?;
            self.queue_marker(batch);
        }
        Ok(self.mark_outdated_producers() || has_skipped || !markers.is_empty())
    }

    /// Fills the offsets of lost records with empty batches, so that no new record takes them. A reader that had read
    /// the lost records would skip it. Returns whether it queued an entry.
    fn skip_lost_offsets(&mut self) -> Result<bool, Ended> {
        let end = self.leadership.next_offset();
        let next = self.machine.continues_at(end);
        for (header, batch) in self.gap_to(next) {
            self.raft.log_mut().reserve_privileged(batch.len())?;
            self.queue_proposal(batch, &header);
        }
        Ok(end < next)
    }

    /// Returns the empty batches that fill the offsets from the log's end up to `next`.
    pub(super) fn gap_to(&self, next: Offset) -> Vec<(BatchHeader, Bytes)> {
        let (mut first, mut batches) = (self.leadership.next_offset(), Vec::new());
        while first < next {
            let batch = empty_batch(first, next.min(first.plus(i32::MAX.into())), LeaderEpoch::NONE);
            let header = BatchHeader::parse(&batch).expect("created above");
            first = header.next_offset();
            batches.push((header, batch));
        }
        batches
    }

    /// Marks the producers from before the topic's deletion. Returns whether it queued an entry. If the disk has no space
    /// for it, retention tries again.
    fn mark_outdated_producers(&mut self) -> bool {
        let payload = self.machine.outdated_producers();
        payload.is_some_and(|payload| self.accept_control(ControlType::ProducerExpiry, payload).is_ok())
    }

    pub(super) fn trim(&mut self, to: TrimTo, reply: Reply<Result<Offset, Error>>, fx: &mut Effects<M>) {
        let (log_start, high_watermark) = (self.log().log_start(), self.log().high_watermark());
        let to = match to {
            TrimTo::Offset(to) => to,
            TrimTo::HighWatermark => high_watermark,
        };
        let accepts_loss = to == log_start && self.log().lacks_first_segments();
        let result = if let Some(error) = self.unavailable() {
            Err(error)
        } else if to > high_watermark || to < Offset::ZERO {
            Err(Error::new(
                ErrorCode::OffsetOutOfRange,
                format!("cannot trim to offset {to}: {log_start} to {high_watermark} are valid"),
            )
            .with_partition(self.config.tp.partition))
        } else if to <= log_start && self.unshared_log_start() != Some(to) && !accepts_loss {
            Ok(log_start)
        } else {
            match self.accept_log_start(to) {
                Ok(index) => return self.parked.park(index, false, Waiting::Trim { reply, to }),
                Err(error) => Err(error),
            }
        };
        fx.answers.push(Answer::Trim { reply, result });
    }

    /// Reserves disk space for a batch and queues it as a Raft proposal. Returns its Raft index and base offset.
    fn accept(&mut self, batch: Bytes, header: &BatchHeader) -> Result<(RaftIndex, Offset), Error> {
        if let Some(error) = self.handing_over() {
            return Err(error);
        }
        self.reserve(batch.len())?;
        Ok(self.queue_proposal(batch, header))
    }

    /// Queues a batch as a Raft proposal, and returns its Raft index and base offset. The caller must have reserved
    /// disk space for it.
    pub(super) fn queue_proposal(&mut self, batch: Bytes, header: &BatchHeader) -> (RaftIndex, Offset) {
        let index = self.next_index();
        let term = self.raft.term();
        let base_offset = self.leadership.take_offsets(header.offsets());
        let header = BatchHeader {
            base_offset,
            leader_epoch: LeaderEpoch::from_term(term).unwrap_or(LeaderEpoch::NONE),
            ..*header
        };
        let reads = self.machine.reads_records() || header.attributes.is_control();
        let body = if reads { MachineBody::Records(&batch) } else { MachineBody::Header };
        self.machine.appended(&MachineEntry { index, term, base_offset, header: &header, body });
        self.flushes.add_bytes(batch.len() as u64);
        self.proposals.push(raft_adapter::proposal(EntryBody::Batch(batch)));
        (index, base_offset)
    }

    /// Queues a control batch as a Raft proposal, and returns its Raft index. The batch may use the emergency disk
    /// reserve, so that records can still be deleted when the disk is full.
    pub(super) fn accept_control(&mut self, ctype: ControlType, payload: Bytes) -> Result<RaftIndex, Error> {
        if let Some(error) = self.handing_over() {
            return Err(error);
        }
        self.reserve_cure(CONTROL_BYTES + payload.len())?;
        Ok(self.queue_control(ctype, payload))
    }

    /// Queues the control entry of a command. Clients cause such entries without limit, so they need disk space and
    /// are flushed like batches.
    fn accept_commanded_control(&mut self, ctype: ControlType, payload: Bytes) -> Result<(), Error> {
        self.reserve(CONTROL_BYTES + payload.len())?;
        self.machine.control_appended(ctype, &payload);
        self.flushes.add_bytes(payload.len() as u64);
        self.queue_control(ctype, payload);
        Ok(())
    }

    /// Queues a control batch as a Raft proposal, and returns its Raft index. The caller must have reserved disk space
    /// for it.
    fn queue_control(&mut self, ctype: ControlType, payload: Bytes) -> RaftIndex {
        let index = self.next_index();
        let offsets = self.log().control_format().offsets();
        self.leadership.take_offsets(offsets);
        self.proposals.push(raft_adapter::proposal(EntryBody::Control { ctype, payload }));
        index
    }

    /// Returns the index that the next accepted entry will get.
    pub(super) fn next_index(&self) -> RaftIndex {
        self.raft.last_index().plus(self.proposals.len() as u64 + 1)
    }

    /// Reserves disk space for a batch. Called before the batch is proposed, so that no proposal fails for lack of
    /// space.
    pub(super) fn reserve(&mut self, bytes: usize) -> Result<(), Error> {
        let partition = self.config.tp.partition;
        let reserved = if self.config.internal {
            self.raft.log_mut().reserve_privileged(bytes)
        } else if let Some(message) = &self.disk_full {
            return Err(Error::new(ErrorCode::DiskFull, message.to_string()).with_partition(partition));
        } else {
            self.raft.log_mut().reserve(bytes)
        };
        reserved.map_err(|error| {
            let message = error.to_string();
            if !error.is_disk_full() {
                return Error::new(ErrorCode::StorageFailed, message).with_partition(partition);
            }
            if !self.config.internal {
                tracing::warn!(tp = %self.config.tp, reason = %message, "disk full: writes are refused until there is disk space");
                self.disk_full = Some(message.as_str().into());
            }
            Error::new(ErrorCode::DiskFull, message).with_partition(partition)
        })
    }

    /// Reserves disk space for a control batch or a transaction marker. These writes may use the emergency disk
    /// reserve. A full disk must not stop them: control batches delete records to free space, and markers unblock
    /// `read_committed` consumers.
    pub(super) fn reserve_cure(&mut self, bytes: usize) -> Result<(), Error> {
        self.raft.log_mut().reserve_privileged(bytes).map_err(|error| {
            let code = if error.is_disk_full() { ErrorCode::DiskFull } else { ErrorCode::StorageFailed };
            Error::new(code, error.to_string()).with_partition(self.config.tp.partition)
        })
    }
}
