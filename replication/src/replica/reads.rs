//! Reads of committed batches, and reads that wait for new records.

use flowstone_protocol::record::cleaning::empty_batch;
use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, Offset};
use flowstone_storage::{Cleanness, Log, Read, ReadBytes};

use super::Replica;
use crate::effects::{Answer, Effects, ReadOrder, read_error};
use crate::raft_adapter::ELECTION_TICKS;
use crate::reply::Reply;
use crate::request::{ReadAnswer, ReadRequest};
use crate::state_machine::Machine;

/// Bytes that a record is assumed to take at least, when a `read_committed` read of the archive is limited by offsets.
const RECORD_BYTES_MIN: usize = 4;

impl<M: Machine> Replica<M> {
    pub(super) fn read(&mut self, request: ReadRequest, reply: Reply<Result<ReadAnswer, Error>>, fx: &mut Effects<M>) {
        let partition = self.config.tp.partition;
        let elsewhere = self.unavailable();
        if let Some(error) = elsewhere.as_ref().filter(|_| !request.any_replica) {
            fx.answers.push(Answer::Read { reply, result: Err(error.clone()) });
            return;
        }
        let (high_watermark, end) = (self.log().high_watermark(), self.log().end_offset());
        let newest_epoch = self.log().epochs().last().map(|start| start.epoch);
        // An offset above this replica's high watermark may still be in the log of another replica: this replica is
        // behind. Only a leader can tell whether a reader's history has diverged.
        let is_behind = request.known_high_watermark.is_some_and(|known| known > high_watermark);
        if elsewhere.is_some() && (request.from > high_watermark || (request.from == high_watermark && is_behind)) {
            self.park_read(
                request,
                reply,
                || {
                    Error::new(
                        ErrorCode::NotLeader,
                        format!(
                            "this replica is behind: its high watermark is {high_watermark}, but more records are \
                                 committed; try again, or ask for the leader"
                        ),
                    )
                    .with_partition(partition)
                },
                fx,
            );
            return;
        }
        if elsewhere.is_none() {
            if let Some(epoch) = request.last_epoch.filter(|&epoch| Some(epoch) > newest_epoch) {
                // Another leader wrote the data that was read. This log is only behind; it is not known to have
                // diverged.
                let result = Err(Error::new(
                    ErrorCode::NotLeader,
                    format!("the last batch read has leader epoch {epoch}, which this log does not have yet; ask for the leader and try again"),
                )
                .with_partition(partition));
                fx.answers.push(Answer::Read { reply, result });
                return;
            }
            if let Some(epoch) = request.last_epoch
                && let Some(epoch_end) = self.epoch_end(epoch)
                && epoch_end < request.from
            {
                let result = Err(Error::new(
                    ErrorCode::LogDiverged,
                    format!(
                        "the log was recovered with loss: leader epoch {epoch} ends at offset {epoch_end}, but \
                             the reader reached offset {} in that epoch; decide where to continue",
                        request.from
                    ),
                )
                .with_partition(partition));
                fx.answers.push(Answer::Read { reply, result });
                return;
            }
        }
        // The offset is at the end or in the uncommitted part. There is nothing to read, which is no error.
        let readable = if request.committed { self.last_stable_offset() } else { high_watermark };
        if request.from >= readable && request.from <= end {
            if request.wait {
                self.park_read(request, reply, || unreachable!("it waits"), fx);
            } else {
                // The log returns nothing at this offset.
                self.read_now(ReadRequest { from: request.from.min(high_watermark), ..request }, reply, fx);
            }
            return;
        }
        self.read_now(request, reply, fx);
    }

    /// Queues a read until more records are committed. If the read must not wait (`request.wait` is false), fails it
    /// with the error that the closure `otherwise` returns.
    fn park_read(
        &mut self,
        request: ReadRequest,
        reply: Reply<Result<ReadAnswer, Error>>,
        otherwise: impl FnOnce() -> Error,
        fx: &mut Effects<M>,
    ) {
        if !request.wait {
            fx.answers.push(Answer::Read { reply, result: Err(otherwise()) });
        } else if let Err(reply) = self.reads.park(request, reply) {
            let result = Err(Error::new(
                ErrorCode::Overloaded,
                format!("more than {} readers wait for this partition; try again later", self.config.parked_reads_max),
            )
            .with_partition(self.config.tp.partition));
            fx.answers.push(Answer::Read { reply, result });
        }
    }

    /// Fails a follower's waiting reads if the follower has lost contact with the leader or its disk is full. Otherwise
    /// consumers would keep waiting here while the other replicas commit new records.
    pub(super) fn follow_silence(&mut self, fx: &mut Effects<M>) {
        if self.leadership.is_serving()
            || self.reads.is_empty()
            || (self.raft.hears_leader() && self.disk_full.is_none())
        {
            self.reads.heard();
            return;
        }
        let ticks = self.raft.ticks();
        // An election in between does not reset the timer.
        let since = self.reads.unheard_since(ticks);
        let never_notices = self.raft.leader().is_some();
        if never_notices || self.disk_full.is_some() || ticks.saturating_sub(since) >= ELECTION_TICKS as u64 {
            self.reads.heard();
            let error = Error::new(
                ErrorCode::NotLeader,
                "this replica has no contact with a leader and gets no new committed records; ask for the leader and \
                 try again",
            )
            .with_partition(self.config.tp.partition);
            self.reads.fail_all(&error, &mut fx.answers);
        }
    }

    pub(super) fn read_now(
        &mut self,
        request: ReadRequest,
        reply: Reply<Result<ReadAnswer, Error>>,
        fx: &mut Effects<M>,
    ) {
        let last_stable_offset = self.last_stable_offset();
        // The log start may have moved while the read waited.
        let from = self.resumes_at(request.from);
        let log = self.raft.log_mut();
        // The high watermark that a reader has seen elsewhere must not go back. Even a leader may be behind its
        // followers' high watermark while its own disk is slow.
        let end = log.end_offset();
        let known = request
            .known_high_watermark
            .filter(|&known| if self.leadership.is_serving() { known <= end } else { request.any_replica });
        let high_watermark = log.high_watermark().max(known.unwrap_or(Offset::ZERO));
        let log_start = log.log_start();
        let below = if request.committed { last_stable_offset } else { log.high_watermark() };
        let is_asked_for = |new: &&ReadBytes| {
            (new.first, new.next) == (from, below) && from >= log_start && new.len() <= request.max_bytes
        };
        let read = match self.new_records.as_deref().filter(is_asked_for) {
            Some(new) => Ok(Read::Bytes(new.clone())),
            None if from > request.from && from == below => Ok(Read::Bytes(step_to_log_start(log))),
            None => log.read_below(from, request.max_bytes, below),
        };
        // The log replaces its segments and these offsets together, so the offsets fit the segments of this read.
        let cleanness = match &read {
            Ok(Read::Archived(read)) => read.cleanness,
            _ => Cleanness { clean_to: log.clean_to(), ..log.cleanness() },
        };
        // A state from an older checkpoint may remember a transaction whose abort marker compaction has removed. Without
        // the marker, a client would take the producer's later transactions for aborted, too.
        let dirty_from = from.max(cleanness.clean_to);
        let aborted = |to| match request.committed {
            true => self.machine.aborted_between(dirty_from, to),
            false => Vec::new(),
        };
        let answer = |bytes, aborted, archived| {
            Ok(ReadAnswer {
                bytes,
                log_start,
                high_watermark,
                last_stable_offset,
                aborted,
                tombstones_removed_to: cleanness.dropped_to,
                clean_to: cleanness.clean_to,
                archived,
            })
        };
        match read {
            Ok(Read::Bytes(bytes)) => {
                let aborted = aborted(bytes.next);
                fx.answers.push(Answer::Read { reply, result: answer(bytes, aborted, None) });
            }
            Ok(Read::Archived(mut read)) => {
                // The whole object may have a million aborted transactions.
                if request.committed {
                    let offsets = u32::try_from(request.max_bytes / RECORD_BYTES_MIN).unwrap_or(u32::MAX).max(1);
                    read.below = read.below.min(dirty_from.plus(offsets.into()));
                }
                let (bytes, aborted) = (ReadBytes::archived(Vec::new(), from, from), aborted(read.below));
                fx.answers.push(Answer::Read { reply, result: answer(bytes, aborted, Some(read)) });
            }
            Ok(Read::Ticket(ticket)) => {
                // The exact end is known only after the read. Up to the end of the log there may be a million aborted
                // transactions.
                let aborted = aborted(ticket.end_offset_max());
                fx.tickets.push(ReadOrder {
                    ticket,
                    reply,
                    log_start,
                    high_watermark,
                    last_stable_offset,
                    aborted,
                    cleanness,
                });
            }
            Err(error) => {
                let result = Err(read_error(&error).with_partition(self.config.tp.partition));
                fx.answers.push(Answer::Read { reply, result });
            }
        }
    }

    /// Sets whether readers wait for new records without a parked read, and so want [`Self::take_new_records`].
    pub(crate) fn set_watched(&mut self, is_watched: bool) {
        self.is_watched = is_watched;
    }

    /// Returns the answer to a read of the records that the latest step has committed. Returns `None` unless that
    /// answer is in memory, and the same for all readers: on a leader, and without open or aborted transactions.
    pub(crate) fn take_new_records(&mut self) -> Option<ReadAnswer> {
        let bytes = *self.new_records.take().filter(|_| self.is_watched && self.leadership.is_serving())?;
        let (log, last_stable_offset) = (self.log(), self.last_stable_offset());
        let (log_start, high_watermark) = (log.log_start(), log.high_watermark());
        let is_for_all = bytes.first >= log_start
            && (bytes.next, bytes.next) == (high_watermark, last_stable_offset)
            && self.machine.aborted_between(bytes.first, bytes.next).is_empty();
        is_for_all.then(|| ReadAnswer {
            bytes,
            log_start,
            high_watermark,
            last_stable_offset,
            aborted: Vec::new(),
            tombstones_removed_to: log.cleanness().dropped_to,
            clean_to: log.clean_to(),
            archived: None,
        })
    }

    /// Returns the offset at which a read starts, given the requested offset `from`. The result is normally `from`. If
    /// `from` is below the log start and the deleted offsets between the two held only control batches, the result is
    /// the log start.
    ///
    /// Such a gap can occur even for a consumer that has read every record. Retention and elections append control
    /// batches after the last record, and the log start can move past these batches.
    fn resumes_at(&self, from: Offset) -> Offset {
        let log_start = self.log().log_start();
        if from < log_start && from >= self.machine.records_end(log_start) { log_start } else { from }
    }

    /// Returns the end offset of leader epoch `epoch`, which must not be newer than the log's latest epoch. If `epoch`
    /// is older than all epochs in the log, returns an upper bound: the start of the oldest known epoch. Returns `None`
    /// if the log has no epochs.
    pub(super) fn epoch_end(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let log = self.log();
        // An epoch before the first known one ends where that one begins, at the latest.
        log.epoch_end(epoch).or_else(|| log.epochs().first().map(|start| start.offset))
    }
}

/// Returns an empty batch for the last deleted offset. Only a batch moves a client's position. So without this one, a
/// reader that [resumes](Replica::resumes_at) in an empty log would never reach the end that it was told.
fn step_to_log_start(log: &Log) -> ReadBytes {
    let (last, log_start) = (log.log_start().plus(-1), log.log_start());
    // The reader shows this epoch with its next request, so the epoch must not end before the log start.
    let epoch = log.epoch_of_offset(last).or_else(|| log.epochs().first().map(|start| start.epoch));
    ReadBytes::archived(vec![empty_batch(last, log_start, epoch.unwrap_or(LeaderEpoch::NONE))], last, log_start)
}
