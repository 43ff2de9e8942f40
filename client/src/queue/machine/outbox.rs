//! Settlements that are not confirmed yet. They are merged into ranges, and sent until a leader answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::backoff::Backoff;
use flowstone_protocol::{TopicPartition, pb};
use tokio::sync::oneshot;

use super::routes::Routes;
use crate::error::{Error, ErrorCode, Result};
use crate::queue::receipt::{Outcome, Receipt, Settled};
use crate::retry::REQUEST_DELAYS;

/// Number of records that one message settles, and number of a stream's unanswered requests. Further ones wait.
const MESSAGE_RECORDS_MAX: usize = 2000;
const UNANSWERED_MAX: usize = 128;
/// Size after which brokers cut the reason of a rejection.
const REASON_BYTES_MAX: usize = 256;
/// Time that a former leader gets to answer. Its answer is more exact than that of its successor to a repeat.
const MOVED_ANSWER_MAX: Duration = Duration::from_millis(250);

/// The outcome of one record.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) receipt: Receipt,
    pub(super) outcome: Outcome,
    pub(super) reply: Reply,
    /// When the entry fails with `TIMED_OUT`.
    pub(super) deadline: Duration,
    /// When it was last sent.
    pub(super) sent_at: Option<Duration>,
    /// Whether an earlier attempt may be stored.
    pub(super) is_repeat: bool,
}

/// Who waits for the result of a settlement.
#[derive(Debug)]
pub(in crate::queue) enum Reply {
    /// A [`Confirmation`](crate::queue::Confirmation).
    Job(oneshot::Sender<Result<()>>),
    /// A call of [`Queue::settle`](crate::Queue::settle).
    Receipt(oneshot::Sender<Result<Settled>>),
    /// The commit of this transaction, which the accept is part of.
    Transaction(Arc<pb::TransactionRef>, oneshot::Sender<Result<()>>),
    /// Only the machine itself.
    Machine,
}

impl Entry {
    fn transaction(&self) -> Option<&pb::TransactionRef> {
        match &self.reply {
            Reply::Transaction(transaction, _) => Some(transaction),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    unsent: BTreeMap<TopicPartition, Unsent>,
    /// By request id.
    sent: BTreeMap<u64, Sent>,
    requests: u64,
    /// Number of entries in `unsent` and `sent`.
    len: usize,
    /// No entry fails, and no request is given up, before this time.
    check_at: Option<Duration>,
    /// The earliest time at which an entry can be sent without any event.
    send_at: Option<Duration>,
    finished: Vec<(Entry, Result<Settled>)>,
}

#[derive(Debug, Default)]
struct Unsent {
    entries: Vec<Entry>,
    backoff: Backoff,
    retry_at: Duration,
    /// Why the last request has failed.
    error: Option<Error>,
}

#[derive(Debug)]
struct Sent {
    broker: i32,
    tp: TopicPartition,
    entries: Vec<Entry>,
    /// For each range, the index of its first entry.
    starts: Vec<usize>,
    /// When the entries return to `unsent` without an answer.
    until: Duration,
    backoff: Backoff,
}

impl Outbox {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns whether all outcomes that end a lock are confirmed.
    pub(super) fn has_only_renewals(&self) -> bool {
        let unsent = self.unsent.values().flat_map(|unsent| &unsent.entries);
        unsent.chain(self.sent.values().flat_map(|sent| &sent.entries)).all(|entry| entry.outcome == Outcome::Renew)
    }

    pub(super) fn add(&mut self, receipt: Receipt, mut outcome: Outcome, reply: Reply, deadline: Duration) {
        if let Outcome::Reject(reason) = &mut outcome {
            *reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned();
        }
        let entry = Entry { receipt, outcome, reply, deadline, sent_at: None, is_repeat: false };
        self.unsent.entry(receipt.tp).or_default().entries.push(entry);
        self.len += 1;
        earlier(&mut self.check_at, deadline);
    }

    /// Returns the leaders of the partitions that have entries.
    pub(super) fn leaders(&self, routes: &Routes) -> BTreeSet<i32> {
        let partitions = self.unsent.keys().chain(self.sent.values().map(|sent| &sent.tp));
        partitions.filter_map(|tp| routes.leader(*tp)).collect()
    }

    /// Plans to repeat the requests to former leaders, and ends the back-off of partitions with a new leader.
    pub(super) fn rerouted(&mut self, before: &Routes, routes: &Routes, now: Duration) {
        for sent in self.sent.values_mut().filter(|sent| routes.leader(sent.tp) != Some(sent.broker)) {
            sent.until = sent.until.min(now + MOVED_ANSWER_MAX);
            earlier(&mut self.check_at, sent.until);
        }
        // Two brokers that name each other as the leader must not cause a busy loop.
        for (_, unsent) in self.unsent.iter_mut().filter(|(tp, _)| before.leader(**tp) != routes.leader(**tp)) {
            unsent.retry_at = unsent.retry_at.min(now + *REQUEST_DELAYS.start());
        }
    }

    /// Plans to repeat the requests of a stream that has ended.
    pub(super) fn stream_ended(&mut self, broker: i32) {
        let ended: Vec<_> = self.sent.extract_if(.., |_, sent| sent.broker == broker).collect();
        ended.into_iter().for_each(|(_, sent)| _ = self.repeat(sent));
    }

    /// Takes a leader's answer. Returns the partition and the error if the request has failed.
    pub(super) fn answered(&mut self, answer: &pb::JobsSettled, now: Duration) -> Option<(TopicPartition, Error)> {
        let sent = self.sent.remove(&answer.request_id)?;
        let Some(error) = answer.error.as_ref().map(Error::from_detail) else {
            let results = results(&sent, &answer.refused);
            self.finished.extend(sent.entries.into_iter().zip(results.into_iter().map(Ok)));
            return None;
        };
        let (tp, mut backoff) = (sent.tp, sent.backoff);
        // A broker whose metadata is behind does not know a new topic or partition yet.
        if error.is_retriable() || error.is_not_found() {
            let retry_at = now + backoff.failed(REQUEST_DELAYS);
            let unsent = self.repeat(sent);
            (unsent.backoff, unsent.retry_at, unsent.error) = (backoff, retry_at, Some(error.clone()));
        } else {
            let result = if error.code() == ErrorCode::LockLost { Ok(Settled::LockLost) } else { Err(error.clone()) };
            self.finished.extend(sent.entries.into_iter().map(|entry| (entry, result.clone())));
        }
        Some((tp, error))
    }

    /// Adds the entries that can be sent to `requests`. `is_joined` tells whether a broker has a stream.
    pub(super) fn send(
        &mut self,
        routes: &Routes,
        is_joined: &dyn Fn(i32) -> bool,
        now: Duration,
        requests: &mut BTreeMap<i32, pb::WorkRequest>,
    ) {
        let Self { unsent, sent, requests: request_id, send_at, check_at, finished, .. } = self;
        *send_at = None;
        // For each broker, the records in this message and the unanswered requests.
        let mut used: BTreeMap<i32, (usize, usize)> = BTreeMap::new();
        sent.values().for_each(|sent| used.entry(sent.broker).or_default().1 += 1);
        unsent.retain(|tp, unsent| {
            if routes.name(tp.topic).is_none() {
                // The topic was deleted, or removed from the queue.
                finished.extend(unsent.entries.drain(..).map(|entry| (entry, Ok(Settled::LockLost))));
            }
            let Some(broker) = routes.leader(*tp).filter(|broker| is_joined(*broker)) else {
                return !unsent.entries.is_empty();
            };
            let (records, unanswered) = used.entry(broker).or_default();
            while let count @ 1.. = unsent.entries.len().min(MESSAGE_RECORDS_MAX - *records)
                && unsent.retry_at <= now
                && *unanswered < UNANSWERED_MAX
            {
                // A request belongs to one transaction, or to none.
                let transaction = unsent.entries[0].transaction().cloned();
                let count =
                    unsent.entries[..count].iter().take_while(|it| it.transaction() == transaction.as_ref()).count();
                let mut entries: Vec<Entry> = unsent.entries.drain(..count).collect();
                let (settlements, starts) = ranges(&mut entries, now);
                (*records, *unanswered, *request_id) = (*records + count, *unanswered + 1, *request_id + 1);
                requests.entry(broker).or_default().settles.push(pb::SettleJobs {
                    request_id: *request_id,
                    topic_id: Bytes::copy_from_slice(&tp.topic.to_bytes()),
                    partition: tp.partition.get(),
                    settlements,
                    transaction,
                });
                let until = entries.iter().map(|entry| entry.deadline).min().unwrap_or(now);
                earlier(check_at, until);
                sent.insert(*request_id, Sent { broker, tp: *tp, entries, starts, until, backoff: unsent.backoff });
            }
            if !unsent.entries.is_empty() && *unanswered < UNANSWERED_MAX {
                earlier(send_at, unsent.retry_at.max(now));
            }
            !unsent.entries.is_empty()
        });
    }

    /// Gives up the requests and the entries whose time is over.
    pub(super) fn check(&mut self, now: Duration) {
        if self.check_at.is_none_or(|at| at > now) {
            return;
        }
        let late: Vec<_> = self.sent.extract_if(.., |_, sent| sent.until <= now).collect();
        late.into_iter().for_each(|(_, sent)| _ = self.repeat(sent));
        for Unsent { entries, error, .. } in self.unsent.values_mut() {
            let mut failure = None;
            for entry in entries.extract_if(.., |entry| entry.deadline <= now) {
                self.finished.push((entry, Err(failure.get_or_insert_with(|| timed_out(error.as_ref())).clone())));
            }
        }
        let deadlines = self.unsent.values().flat_map(|unsent| &unsent.entries).map(|entry| entry.deadline);
        self.check_at = deadlines.chain(self.sent.values().map(|sent| sent.until)).min();
    }

    pub(super) fn fail_all(&mut self, error: &Error) {
        let unsent = std::mem::take(&mut self.unsent).into_values().flat_map(|unsent| unsent.entries);
        let sent = std::mem::take(&mut self.sent).into_values().flat_map(|sent| sent.entries);
        self.finished.extend(unsent.chain(sent).map(|entry| (entry, Err(error.clone()))));
    }

    /// Returns the entries that have their results.
    pub(super) fn take_finished(&mut self) -> Vec<(Entry, Result<Settled>)> {
        self.len -= self.finished.len();
        std::mem::take(&mut self.finished)
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        self.check_at.into_iter().chain(self.send_at).min()
    }

    fn repeat(&mut self, sent: Sent) -> &mut Unsent {
        let unsent = self.unsent.entry(sent.tp).or_default();
        unsent.entries.extend(sent.entries.into_iter().map(|entry| Entry { is_repeat: true, ..entry }));
        unsent
    }
}

/// Sorts the entries of one partition and notes that they are sent. Returns their ranges, and the index of each range's
/// first entry.
fn ranges(entries: &mut [Entry], now: Duration) -> (Vec<pb::JobSettlement>, Vec<usize>) {
    // The sort is stable, so a record's renewal stays before its accept.
    entries.sort_by_key(|entry| (entry.receipt.lock, entry.receipt.offset));
    entries.iter_mut().for_each(|entry| entry.sent_at = Some(now));
    let continues = |a: &Entry, b: &Entry| {
        a.receipt.lock == b.receipt.lock && b.receipt.offset - a.receipt.offset == 1 && a.outcome == b.outcome
    };
    let (mut settlements, mut starts, mut start) = (Vec::new(), Vec::new(), 0);
    for run in entries.chunk_by(continues) {
        let (outcome, delay_ms, reason) = match &run[0].outcome {
            Outcome::Accept if run[0].transaction().is_some() => (pb::JobOutcome::AcceptInTransaction, None, ""),
            Outcome::Accept => (pb::JobOutcome::Accept, None, ""),
            Outcome::Release | Outcome::Interrupt => (pb::JobOutcome::Release, None, ""),
            Outcome::ReleaseAfter(delay) => {
                (pb::JobOutcome::Release, Some(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)), "")
            }
            Outcome::Reject(reason) => (pb::JobOutcome::Reject, None, reason.as_str()),
            Outcome::Renew => (pb::JobOutcome::Renew, None, ""),
            Outcome::GiveBack => (pb::JobOutcome::GiveBack, None, ""),
        };
        let (Receipt { offset: first, lock, .. }, count) = (run[0].receipt, run.len() as u32);
        let (outcome, reason) = (outcome.into(), reason.to_owned());
        let is_interrupted = run[0].outcome == Outcome::Interrupt;
        settlements.push(pb::JobSettlement { first, count, lock, outcome, delay_ms, reason, is_interrupted });
        starts.push(start);
        start += run.len();
    }
    (settlements, starts)
}

/// Returns the result of each entry of a request.
fn results(sent: &Sent, refused: &[pb::RefusedJobs]) -> Vec<Settled> {
    let mut results = vec![Settled::Done; sent.entries.len()];
    for refusal in refused {
        let range = refusal.settlement as usize;
        let Some(&start) = sent.starts.get(range) else { continue };
        let end = sent.starts.get(range + 1).copied().unwrap_or(sent.entries.len());
        let skipped = usize::try_from(refusal.first.saturating_sub(sent.entries[start].receipt.offset)).unwrap_or(0);
        for index in (start..end).skip(skipped).take(refusal.count as usize) {
            let entry = &sent.entries[index];
            results[index] = match refusal.is_finished {
                // The transaction is still open, so it is not what has finished the job.
                true if entry.transaction().is_some() => Settled::AlreadyFinished,
                true if entry.is_repeat && entry.outcome != Outcome::Renew => Settled::Done,
                true => Settled::AlreadyFinished,
                false => Settled::LockLost,
            };
        }
    }
    results
}

fn timed_out(last: Option<&Error>) -> Error {
    let message = "no leader has confirmed the job's outcome in time; if it is not stored, the job comes again";
    let error = Error::new(ErrorCode::TimedOut, message);
    match last {
        Some(last) => error.adding(last.message()).caused_by(last.clone()),
        None => error,
    }
}

fn earlier(time: &mut Option<Duration>, other: Duration) {
    *time = Some(time.map_or(other, |time| time.min(other)));
}
