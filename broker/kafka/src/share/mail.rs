//! Collects what a queue tells a share session, until a response takes it. Time is an argument.
//!
//! Notices also come while the session has no request. Their memory is bounded by the session's partitions and by its
//! last credit.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use flowstone_broker_queues::work::{Notice, Request};
use flowstone_protocol::{Error, ErrorCode, TopicPartition};
use flowstone_queues::{Delivery, LockedRange, Outcome, Refusal, Settlement};
use tokio::time::Instant;

/// Id of the requests that give records back. Nothing waits for their answers.
const UNAWAITED: u64 = 0;

#[derive(Debug, Default)]
pub(super) struct Mail {
    /// Number of records that the present fetch may still get. A delivery without credit is too late for its fetch.
    pub(super) credit: u32,
    /// Whether a `Revoke` is not confirmed yet.
    pub(super) is_revoking: bool,
    /// The records for the present fetch.
    deliveries: BTreeMap<TopicPartition, Delivery>,
    /// When the first of them came, and their size.
    pub(super) held_since: Option<Instant>,
    pub(super) held_bytes: usize,
    /// Whether one of them must be the worker's only record.
    pub(super) has_lone_record: bool,
    /// Locked records that the client will not get.
    unwanted: Vec<(TopicPartition, Vec<LockedRange>)>,
    /// Size of the deliveries that are not reported as sent.
    unreported_bytes: usize,
    /// Id of the last `Settle`.
    requests: u64,
    /// The unanswered `Settle`s of the present request.
    awaited: BTreeMap<u64, TopicPartition>,
    settled: BTreeMap<TopicPartition, Result<(), Error>>,
    pub(super) troubles: BTreeMap<TopicPartition, Error>,
    pub(super) ended: Option<Error>,
}

/// What a response reports.
#[derive(Debug, Default)]
pub(crate) struct Collected {
    pub(crate) deliveries: BTreeMap<TopicPartition, Delivery>,
    /// The result of each partition's acknowledgements.
    pub(crate) settled: BTreeMap<TopicPartition, Result<(), Error>>,
    /// Partitions that deliver nothing for now.
    pub(crate) troubles: BTreeMap<TopicPartition, Error>,
}

impl Mail {
    pub(super) fn receive(&mut self, notice: Notice, now: Instant) {
        match notice {
            Notice::Deliver(delivery) => self.deliver(delivery, now),
            Notice::Settled { request, result } => {
                if let Some(tp) = self.awaited.remove(&request) {
                    self.settled
                        .insert(tp, result.and_then(|refused| refused.first().map(lock_lost).map_or(Ok(()), Err)));
                }
            }
            Notice::Revoked { .. } => (self.is_revoking, self.credit) = (false, 0),
            Notice::Trouble { tp, error } => {
                // The next leader ends these locks, and gives their records to another worker.
                if error.code == ErrorCode::NotLeader {
                    self.deliveries.remove(&tp);
                }
                self.troubles.insert(tp, error);
            }
            Notice::Erased(erased) => {
                if let Entry::Occupied(held) = self.deliveries.entry(erased.tp)
                    && erased.is_in(&held.get().batches())
                {
                    let delivery = held.remove();
                    self.withhold(&delivery);
                }
            }
            Notice::Changed(_) => {}
            Notice::Ended(error) => {
                self.deliveries.clear();
                self.ended = Some(error);
            }
        }
    }

    /// Returns the request that settles records of a partition, and awaits its answer.
    pub(super) fn settle(&mut self, tp: TopicPartition, settlements: Vec<Settlement>) -> Request {
        self.requests += 1;
        self.awaited.insert(self.requests, tp);
        Request::Settle { request: self.requests, tp, settlements }
    }

    pub(super) fn is_settled(&self) -> bool {
        self.awaited.is_empty()
    }

    /// Returns whether a partition has failed to deliver or to settle, which the client should learn soon.
    pub(super) fn has_failure(&self) -> bool {
        let has_failed = |result: &Result<(), Error>| result.as_ref().is_err_and(|it| it.code != ErrorCode::LockLost);
        !self.troubles.is_empty() || self.settled.values().any(has_failed)
    }

    /// Notes that the client will not get these records.
    pub(super) fn withhold(&mut self, delivery: &Delivery) {
        self.unwanted.push((delivery.tp, delivery.ranges()));
    }

    /// Notes that the client will not get the records that were collected for it.
    pub(super) fn withhold_all(&mut self) {
        std::mem::take(&mut self.deliveries).values().for_each(|delivery| self.withhold(delivery));
    }

    /// Returns the requests that give back the withheld records. They name the locks, since those may have ended.
    pub(super) fn give_back(&mut self) -> Vec<Request> {
        let ranges = self.unwanted.drain(..).flat_map(|(tp, ranges)| ranges.into_iter().map(move |range| (tp, range)));
        // One request for each range, because a lost lock makes the queue refuse its whole request.
        let request = |(tp, LockedRange { first, count, lock, .. })| {
            let settlement =
                Settlement { first, count: u64::from(count), lock: Some(lock), outcome: Outcome::GiveBack };
            Request::Settle { request: UNAWAITED, tp, settlements: vec![settlement] }
        };
        ranges.map(request).collect()
    }

    /// Begins a fetch, and returns its requests. No revocation may be unconfirmed.
    pub(super) fn ask(&mut self, records: u32, bytes_max: usize) -> [Request; 3] {
        self.credit = records;
        let sent = Request::Sent(std::mem::take(&mut self.unreported_bytes));
        [sent, Request::BytesMax(bytes_max), Request::Credit(records)]
    }

    /// Ends the present request. Acknowledgements without an answer get an error.
    pub(super) fn collect(&mut self) -> Collected {
        (self.credit, self.held_since, self.held_bytes, self.has_lone_record) = (0, None, 0, false);
        let late =
            || Error::new(ErrorCode::TimedOut, "the acknowledgements were not committed in time, and may be lost");
        for tp in std::mem::take(&mut self.awaited).into_values() {
            self.settled.insert(tp, Err(self.ended.clone().unwrap_or_else(late)));
        }
        Collected {
            deliveries: std::mem::take(&mut self.deliveries),
            settled: std::mem::take(&mut self.settled),
            troubles: std::mem::take(&mut self.troubles),
        }
    }

    fn deliver(&mut self, delivery: Delivery, now: Instant) {
        self.unreported_bytes += delivery.bytes();
        self.troubles.remove(&delivery.tp);
        let Some(credit) = self.credit.checked_sub(delivery.jobs().len() as u32) else {
            return self.withhold(&delivery);
        };
        self.credit = credit;
        self.held_since.get_or_insert(now);
        self.held_bytes += delivery.bytes();
        self.has_lone_record |= delivery.is_alone;
        match self.deliveries.entry(delivery.tp) {
            Entry::Occupied(mut earlier) => earlier.get_mut().merge(delivery),
            Entry::Vacant(vacant) => {
                vacant.insert(delivery);
            }
        }
    }
}

fn lock_lost(Refusal { first, is_finished, .. }: &Refusal) -> Error {
    let why =
        if *is_finished { "is finished already" } else { "is not locked for this member, or its lock has expired" };
    let what = format!("the record at offset {first} {why}; none of the partition's acknowledgements was applied");
    Error::new(ErrorCode::LockLost, what)
}
