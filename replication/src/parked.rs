//! Queues of delayed requests: writes that wait for their entry to commit, and reads that wait for new records.

use std::collections::VecDeque;

use flowstone_protocol::{Error, ErrorCode, Offset, RaftIndex};

use crate::effects::Answer;
use crate::reply::{Permit, Reply};
use crate::request::{Produced, ReadAnswer, ReadRequest};
use crate::state_machine::Machine;
use crate::writers::WritersAnswer;

/// A response that the leader holds back until the request's log entry is committed or flushed.
#[derive(Debug)]
pub(crate) enum Waiting<M: Machine> {
    Produce { reply: Reply<Result<Produced, Error>>, produced: Produced, permit: Permit },
    Command { reply: Reply<Result<M::Reply, Error>>, answer: M::Reply },
    Trim { reply: Reply<Result<Offset, Error>>, to: Offset },
    Marker { reply: Reply<Result<(), Error>> },
    Writers { reply: Reply<Result<WritersAnswer, Error>>, answer: WritersAnswer, permit: Permit },
    Membership { reply: Reply<Result<(), Error>> },
    Erasure { reply: Reply<Result<(), Error>> },
}

impl<M: Machine> Waiting<M> {
    fn answered(self, log_start: Offset) -> Answer<M> {
        match self {
            Self::Produce { reply, produced, permit } => Answer::Produce { reply, result: Ok(produced), permit },
            Self::Command { reply, answer } => Answer::Command { reply, result: Ok(answer) },
            Self::Trim { reply, to } => Answer::Trim { reply, result: Ok(log_start.max(to)) },
            Self::Marker { reply } => Answer::Marker { reply, result: Ok(()) },
            Self::Writers { reply, answer, permit } => Answer::Writers { reply, result: Ok(answer), permit },
            Self::Membership { reply } => Answer::ChangeMembership { reply, result: Ok(()) },
            Self::Erasure { reply } => Answer::Key(reply.with(Ok(()))),
        }
    }

    fn failed(self, error: Error) -> Answer<M> {
        match self {
            Self::Produce { reply, permit, .. } => Answer::Produce { reply, result: Err(error), permit },
            Self::Command { reply, .. } => {
                let mut error = error;
                if error.code == ErrorCode::NotLeader {
                    // Batches are deduplicated by producer and sequence, commands are not. If the client repeated a
                    // command at the next leader, it could be executed twice or fail because it was already done.
                    (error.code, error.kind) = (ErrorCode::TimedOut, ErrorCode::TimedOut.kind());
                }
                Answer::Command { reply, result: Err(error) }
            }
            Self::Trim { reply, .. } => Answer::Trim { reply, result: Err(error) },
            Self::Marker { reply } => Answer::Marker { reply, result: Err(error) },
            Self::Writers { reply, permit, .. } => Answer::Writers { reply, result: Err(error), permit },
            Self::Membership { reply } => Answer::ChangeMembership { reply, result: Err(error) },
            Self::Erasure { reply } => Answer::Key(reply.with(Err(error))),
        }
    }
}

/// Responses that a leader holds back until their log entries are committed or flushed, in log order. They all fail if
/// the leader steps down.
#[derive(Debug)]
pub(crate) struct Parked<M: Machine> {
    /// Delayed responses, each sent once the log entry of its request is committed and applied.
    committed: VecDeque<(RaftIndex, Waiting<M>)>,
    /// Delayed responses, each sent once its log entry is flushed to the leader's own disk.
    persisted: VecDeque<(RaftIndex, Waiting<M>)>,
    /// Memory reservations of produce requests that are already acknowledged, but whose log entries are not committed
    /// yet.
    permits: VecDeque<(RaftIndex, Permit)>,
}

impl<M: Machine> Default for Parked<M> {
    fn default() -> Self {
        Self { committed: VecDeque::new(), persisted: VecDeque::new(), permits: VecDeque::new() }
    }
}

impl<M: Machine> Parked<M> {
    /// Frees unused memory of the queues.
    pub(crate) fn shrink_memory(&mut self) {
        self.committed.shrink_to_fit();
        self.persisted.shrink_to_fit();
        self.permits.shrink_to_fit();
    }

    pub(crate) fn park(&mut self, index: RaftIndex, only_persisted: bool, waiting: Waiting<M>) {
        let queue = if only_persisted { &mut self.persisted } else { &mut self.committed };
        // Nearly always at the end. A duplicate waits for an earlier entry, after the answers that already wait for it.
        let at = match queue.back() {
            Some((last, _)) if *last > index => queue.partition_point(|(other, _)| *other <= index),
            _ => queue.len(),
        };
        queue.insert(at, (index, waiting));
    }

    /// Holds a produce request's share of the memory budget until the request's log entry is committed, even if the
    /// client is answered earlier. The reason is that appended entries stay in memory until they are committed.
    pub(crate) fn keep(&mut self, index: RaftIndex, permit: Permit) {
        self.permits.push_back((index, permit));
    }

    pub(crate) fn len(&self) -> usize {
        self.committed.len()
    }

    pub(crate) fn answer_applied(&mut self, applied: RaftIndex, log_start: Offset, answers: &mut Vec<Answer<M>>) {
        answer(&mut self.committed, applied, log_start, answers);
        // A committed entry is also sufficient for answers that wait only for the disk.
        answer(&mut self.persisted, applied, log_start, answers);
        while self.permits.pop_front_if(|(index, _)| *index <= applied).is_some() {}
    }

    pub(crate) fn answer_persisted(&mut self, persisted: RaftIndex, answers: &mut Vec<Answer<M>>) {
        answer(&mut self.persisted, persisted, Offset::ZERO, answers);
    }

    pub(crate) fn fail_all(&mut self, error: &Error, answers: &mut Vec<Answer<M>>) {
        self.permits.clear();
        for queue in [&mut self.committed, &mut self.persisted] {
            answers.extend(queue.drain(..).map(|(_, waiting)| waiting.failed(error.clone())));
        }
    }
}

fn answer<M: Machine>(
    queue: &mut VecDeque<(RaftIndex, Waiting<M>)>,
    up_to: RaftIndex,
    log_start: Offset,
    answers: &mut Vec<Answer<M>>,
) {
    while queue.front().is_some_and(|(index, _)| *index <= up_to) {
        let (_, waiting) = queue.pop_front().expect("the queue is not empty");
        answers.push(waiting.answered(log_start));
    }
}

type WaitingRead = (ReadRequest, Reply<Result<ReadAnswer, Error>>);

/// Reads that wait for new records at the end of a log.
#[derive(Debug)]
pub(crate) struct ParkedReads {
    reads: Vec<WaitingRead>,
    reads_max: usize,
    /// Clock tick at which this follower first had waiting reads while it was out of contact with a leader, or its disk
    /// was full. Such reads fail after a timeout. Reset to `None` when the condition ends.
    unheard_since: Option<u64>,
}

impl ParkedReads {
    pub(crate) fn new(reads_max: usize) -> Self {
        Self { reads: Vec::new(), reads_max, unheard_since: None }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// Records that the replica has heard from a leader. This resets the timer that measures how long reads have waited
    /// without contact with a leader.
    pub(crate) fn heard(&mut self) {
        self.unheard_since = None;
    }

    /// Returns the clock tick at which reads began to wait while this replica had no contact with a leader. If no tick
    /// is stored yet, stores and returns `now`.
    pub(crate) fn unheard_since(&mut self, now: u64) -> u64 {
        *self.unheard_since.get_or_insert(now)
    }

    /// Returns whether reads are waiting while the replica has no contact with a leader.
    pub(crate) fn are_unheard(&self) -> bool {
        self.unheard_since.is_some()
    }

    /// Queues a read until new records arrive. If the queue is full, first drops the reads that nobody waits for any
    /// more. If the queue is still full, returns `Err(reply)`, and the caller must answer the read itself.
    pub(crate) fn park(
        &mut self,
        request: ReadRequest,
        reply: Reply<Result<ReadAnswer, Error>>,
    ) -> Result<(), Reply<Result<ReadAnswer, Error>>> {
        if self.reads.len() >= self.reads_max {
            self.drop_abandoned();
            if self.reads.len() >= self.reads_max {
                return Err(reply);
            }
        }
        self.reads.push((request, reply));
        Ok(())
    }

    pub(crate) fn drop_abandoned(&mut self) {
        self.reads.retain(|(_, reply)| !reply.is_abandoned());
        if self.reads.is_empty() {
            self.reads = Vec::new();
        }
    }

    /// Removes and returns the waiting reads that can now return records: `read_committed` reads that start below
    /// `last_stable_offset`, and other reads that start below `high_watermark`.
    pub(crate) fn take_below(&mut self, high_watermark: Offset, last_stable_offset: Offset) -> Vec<WaitingRead> {
        let has_something =
            |request: &ReadRequest| request.from < if request.committed { last_stable_offset } else { high_watermark };
        if self.reads.iter().all(|(request, _)| has_something(request)) {
            return std::mem::take(&mut self.reads);
        }
        self.reads.extract_if(.., |(request, _)| has_something(request)).collect()
    }

    /// Fails the waiting reads that only a leader may answer.
    pub(crate) fn fail_leaders<M: Machine>(&mut self, error: &Error, answers: &mut Vec<Answer<M>>) {
        let leaders = self.reads.extract_if(.., |(request, _)| !request.any_replica);
        answers.extend(leaders.map(|(_, reply)| Answer::Read { reply, result: Err(error.clone()) }));
    }

    pub(crate) fn fail_all<M: Machine>(&mut self, error: &Error, answers: &mut Vec<Answer<M>>) {
        answers.extend(self.reads.drain(..).map(|(_, reply)| Answer::Read { reply, result: Err(error.clone()) }));
    }
}
