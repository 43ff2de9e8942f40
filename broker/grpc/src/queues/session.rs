//! One `Work` call: passes a worker's credit and settlements to its queue, and returns the queue's notices.
//!
//! The session is not a task of its own. It is polled only while HTTP/2 can send more. So a client that does not read is
//! not read either, gets no records beyond [`UNSENT_BYTES_MAX`], and has at most [`UNANSWERED_MAX`] answers waiting.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use flowstone_api::ErrorStatus;
use flowstone_broker_net::sockets::busy_poll::BusyPoll;
use flowstone_broker_net::sockets::receiving::CallReservations;
use flowstone_broker_node::access::{Caller, TopicRef, Usage};
use flowstone_broker_node::metrics::Api;
use flowstone_broker_queues::Queues;
use flowstone_broker_queues::accepts::Accepting;
use flowstone_broker_queues::work::{self, Join, Notice, Request, WorkerLink};
use flowstone_protocol::{Error, TopicId, pb};
use flowstone_queues::{OPEN_MAX, Reach, Refusal, WorkerKind};
use futures::FutureExt;
use futures::future::BoxFuture;
use tonic::body::Body;

use super::accepts::{Accepts, Step};
use super::grant::Grant;
use super::outbox::{Collected, Deliveries, Outbox};
use super::requests::{Received, invalid, settlements};
use crate::calls::{caller, unreadable};
use crate::stream_guard::StreamGuard;
use crate::stream_requests::StreamRequests;

/// Size of the records that are locked for a stream and not sent, at which it gets no further ones.
const UNSENT_BYTES_MAX: usize = 1 << 20;
/// Weight of a stream's unanswered settlements at which it takes no further ones. A settlement weighs as much as the
/// refusals that it can cause: one, and one for each of its records.
const UNANSWERED_MAX: usize = 32 << 10;
/// What a request to settle weighs without its settlements.
const REQUEST_WEIGHT: usize = 8;
/// Maximum number of requests that a session reads before it sends again.
const REQUESTS_PER_TURN: usize = 64;
const NAME_BYTES_MAX: usize = 255;

/// What a session sends next.
pub(super) enum Next {
    Response(Bytes),
    End(Result<(), Error>),
}

pub(super) struct Session {
    queues: Arc<Queues>,
    caller: Caller,
    guard: StreamGuard,
    busy_poll: BusyPoll,
    requests: StreamRequests<Received>,
    /// Buffer space of the requests that have arrived, and are not handled.
    held: CallReservations,
    /// The request that waits for the join, or for space for its settlements.
    current: Option<Received>,
    joining: Option<BoxFuture<'static, Result<WorkerLink, Error>>>,
    link: Option<WorkerLink>,
    only_settles: bool,
    grant: Option<Grant>,
    /// Whether the next response must have the grant.
    is_grant_new: bool,
    /// What goes to the queue at the end of this turn.
    to_queue: Vec<Request>,
    outbox: Arc<Outbox>,
    accepts: Accepts,
    /// By a number of the session's own, since a client may repeat its ids.
    unanswered: HashMap<u64, Unanswered>,
    unanswered_weight: usize,
    settle_count: u64,
    /// Size of the sent records that the queue does not know of. It goes with the next requests.
    sent_bytes: usize,
    /// Whether the queue has been told to deliver nothing.
    is_paused: bool,
    /// Result with which the stream ends once all settlements are answered. `None` while it reads requests.
    ending: Option<Result<(), Error>>,
}

struct Unanswered {
    request_id: u64,
    weight: usize,
    received: Instant,
}

impl Session {
    pub(super) fn new(queues: Arc<Queues>, request: http::Request<Body>) -> Self {
        let (node, caller) = (queues.node(), caller(request.extensions()));
        Self {
            guard: StreamGuard::new(node, &caller),
            busy_poll: BusyPoll::new(node.poller.clone()),
            held: request.extensions().get::<CallReservations>().cloned().unwrap_or_default(),
            requests: StreamRequests::new(request.into_body(), node.config.limits.admin_request_bytes),
            current: None,
            joining: None,
            link: None,
            only_settles: false,
            grant: None,
            is_grant_new: false,
            to_queue: Vec::new(),
            outbox: Arc::default(),
            accepts: Accepts::default(),
            unanswered: HashMap::new(),
            unanswered_weight: 0,
            settle_count: 0,
            sent_bytes: 0,
            is_paused: false,
            ending: None,
            queues,
            caller,
        }
    }

    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Next> {
        let Collected { mut deliveries, settled, revoked, troubles, has_changed, ended } = self.outbox.take(cx.waker());
        let settled = settled.into_iter().filter_map(|(number, result)| self.answer(number, result)).collect();
        if let Some(error) = ended {
            self.unanswered.clear();
            self.ending = Some(Err(error));
        }
        if self.ending.is_none() {
            self.ending = self.watch(has_changed, cx).and_then(|()| self.read(cx)).transpose();
        }
        if self.ending.is_some() {
            // They are never reported as sent, so the queue gives them back.
            deliveries = Deliveries::default();
        }
        if deliveries.bytes() > 0 {
            let topics = deliveries.by_topic.iter().map(|(id, bytes)| (TopicRef::Id(*id), *bytes));
            let load = self.caller.load(&self.queues.node().table, Usage::BytesOut, deliveries.bytes(), topics);
            self.guard.charge_read(&load);
            self.sent_bytes += deliveries.record_bytes;
        }
        self.tell_queue(cx);
        let rest = pb::WorkResponse {
            joined: std::mem::take(&mut self.is_grant_new).then(|| self.grant.clone()).flatten().map(|it| it.0),
            deliveries: Vec::new(),
            settled,
            revoked,
            troubles: troubles.values().map(Error::to_detail).collect(),
            throttled_ms: self.guard.take_throttled_ms(),
        };
        let metrics = &self.queues.node().metrics;
        if deliveries.bytes() > 0 || rest != pb::WorkResponse::default() {
            let response = deliveries.into_response(&rest);
            metrics.sent_bytes(Api::Queues, response.len());
            self.busy_poll.answered();
            return Poll::Ready(Next::Response(response));
        }
        let Some(result) = self.ending.take_if(|_| self.unanswered.is_empty()) else { return Poll::Pending };
        Poll::Ready(Next::End(result.inspect_err(|error| metrics.refused(Api::Queues, error))))
    }

    /// Fails if the broker stops, or if the caller may no longer work on the queue.
    fn watch(&mut self, has_queue_changed: bool, cx: &mut Context<'_>) -> Result<(), Error> {
        if self.guard.poll_rules_changed(cx)? || has_queue_changed { self.check_grant() } else { Ok(()) }
    }

    fn check_grant(&mut self) -> Result<(), Error> {
        let Some(link) = &self.link else { return Ok(()) };
        let grant = Grant::check(self.queues.node(), &self.caller, link.queue(), self.grant.as_ref())?;
        if self.grant.as_ref() != Some(&grant) {
            self.to_queue.push(Request::Reach(grant.reach()));
            (self.grant, self.is_grant_new) = (Some(grant), true);
        }
        Ok(())
    }

    /// Handles requests as far as the limits allow. Returns `Some` once the client has closed its half of the stream.
    fn read(&mut self, cx: &mut Context<'_>) -> Result<Option<()>, Error> {
        for _ in 0..REQUESTS_PER_TURN {
            if let Some(joining) = &mut self.joining {
                let Poll::Ready(joined) = joining.poll_unpin(cx) else { return Ok(None) };
                self.joining = None;
                self.link = Some(joined?);
                self.check_grant()?;
            }
            if self.link.as_ref().is_some_and(|link| link.poll_ready(cx).is_pending()) || !self.handle_current()? {
                return Ok(None);
            }
            match self.requests.poll_next(cx) {
                Poll::Pending => return Ok(None),
                Poll::Ready(None) => return Ok(Some(())),
                Poll::Ready(Some(Ok(received))) => self.receive(received)?,
                Poll::Ready(Some(Err(status))) => {
                    let bytes_max = self.queues.node().config.limits.admin_request_bytes;
                    let error = Error::from_status(&status)
                        .or_else(|| unreadable(&status, "WorkRequest", "limits.admin_request_bytes", bytes_max));
                    return error.map_or(Ok(Some(())), Err);
                }
            }
        }
        cx.waker().wake_by_ref();
        Ok(None)
    }

    fn receive(&mut self, mut received: Received) -> Result<(), Error> {
        self.queues.node().metrics.received(Api::Queues, received.bytes);
        self.busy_poll.received(received.bytes, self.unanswered.is_empty());
        match (received.head.join.take(), &self.link) {
            (None, Some(_)) => {}
            (Some(join), None) => self.join(join)?,
            _ => {
                return Err(invalid("the first request of a `Work` stream must have `join`, and no other may have it"));
            }
        }
        if self.only_settles && received.head.credit > 0 {
            return Err(invalid("a stream that only settles may give no credit; join without `only_settles`"));
        }
        self.current = Some(received);
        Ok(())
    }

    fn join(&mut self, pb::JoinQueue { queue, worker_name, only_settles }: pb::JoinQueue) -> Result<(), Error> {
        if worker_name.len() > NAME_BYTES_MAX {
            return Err(invalid(format!("the worker's name has more than {NAME_BYTES_MAX} bytes; shorten it")));
        }
        self.only_settles = only_settles;
        let kind = if only_settles { WorkerKind::Settler } else { WorkerKind::Stream };
        // The topics follow once their permissions are checked.
        let reach = Reach::Topics(BTreeSet::new());
        let join = Join { queue, name: worker_name, kind, reach, bytes_max: UNSENT_BYTES_MAX };
        let (queues, caller, sink) = (Arc::clone(&self.queues), self.caller.clone(), self.outbox.sink());
        self.joining = Some(Box::pin(async move { work::join(&queues, &caller, join, sink).await }));
        Ok(())
    }

    /// Passes the current request on. Returns false if a part of it must wait for answers.
    fn handle_current(&mut self) -> Result<bool, Error> {
        while let Some(current) = &mut self.current {
            if self.unanswered_weight >= UNANSWERED_MAX {
                return Ok(false);
            }
            if let Some(settle) = current.next_settle()? {
                self.settle(&settle);
                continue;
            }
            self.to_queue.extend(current.head.revoke.then_some(Request::Revoke));
            self.to_queue.extend((current.head.credit > 0).then_some(Request::Credit(current.head.credit)));
            self.current = None;
            self.held.release();
        }
        Ok(true)
    }

    fn settle(&mut self, settle: &pb::SettleJobs) {
        self.settle_count += 1;
        let (request, mut weight) = (self.settle_count, REQUEST_WEIGHT);
        let accepting = settle.transaction.as_ref().map(|named| Accepting::check(&self.queues, &self.caller, named));
        match accepting.transpose().and_then(|it| Ok((settlements(settle, it.as_ref())?, it))) {
            Ok(((tp, settlements), accepting)) => {
                weight += settlements.iter().map(|it| 1 + OPEN_MAX.min(it.count as usize)).sum::<usize>();
                let queue = self.link.as_ref().expect("requests wait for the join").queue().id;
                match accepting {
                    Some(accepting) => self.accepts.begin(request, accepting, (queue, tp), settlements),
                    None => self.to_queue.push(Request::Settle { request, tp, settlements }),
                }
            }
            Err(error) => self.outbox.sink()(Notice::Settled { request, result: Err(error) }),
        }
        self.unanswered_weight += weight;
        self.unanswered.insert(request, Unanswered { request_id: settle.request_id, weight, received: Instant::now() });
    }

    fn answer(&mut self, number: u64, result: Result<Vec<Refusal>, Error>) -> Option<pb::JobsSettled> {
        let result = self.accepts.pass(number, result)?;
        let Unanswered { request_id, weight, received } = self.unanswered.remove(&number)?;
        self.unanswered_weight -= weight;
        self.queues.node().metrics.answered(Api::Queues, received, result.as_ref().err());
        // A refusal is a part of a settlement, whose count has 32 bits.
        let refused = |Refusal { settlement, first, count, is_finished }| pb::RefusedJobs {
            settlement: settlement as u32,
            first: first.get(),
            count: count as u32,
            is_finished,
        };
        let error = result.as_ref().err().map(Error::to_detail);
        Some(pb::JobsSettled { request_id, error, refused: result.into_iter().flatten().map(refused).collect() })
    }

    /// Returns whether deliveries must wait for a debt, such as that of the worker's previous stream.
    fn must_wait_for_debt(&mut self, cx: &mut Context<'_>) -> bool {
        let topics = self.grant.iter().flat_map(|grant| &grant.0.topics);
        let topics = topics.filter_map(|topic| Some((TopicRef::Id(TopicId::from_slice(&topic.topic_id)?), 0)));
        let load = self.caller.load(&self.queues.node().table, Usage::BytesOut, 0, topics);
        self.guard.must_wait_to_read(&load, cx)
    }

    /// Sends this turn's requests to the queue. A quota stops only the deliveries, so that running jobs can be settled.
    fn tell_queue(&mut self, cx: &mut Context<'_>) {
        while let Some(step) = self.accepts.next_step(cx) {
            match step {
                Step::ToQueue(request) => self.to_queue.push(request),
                Step::ToOutbox(notice) => self.outbox.sink()(notice),
            }
        }
        let begins_to_deliver = self.is_paused || self.is_grant_new;
        let pauses =
            self.guard.is_throttled(cx) || self.ending.is_some() || (begins_to_deliver && self.must_wait_for_debt(cx));
        if std::mem::replace(&mut self.is_paused, pauses) != pauses {
            self.to_queue.insert(0, Request::BytesMax(if pauses { 0 } else { UNSENT_BYTES_MAX }));
        }
        if self.sent_bytes >= UNSENT_BYTES_MAX / 4 || (self.sent_bytes > 0 && !self.to_queue.is_empty()) {
            self.to_queue.push(Request::Sent(std::mem::take(&mut self.sent_bytes)));
        }
        if let Some(link) = self.link.as_ref().filter(|_| !self.to_queue.is_empty()) {
            link.send(std::mem::take(&mut self.to_queue));
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // Otherwise the queue would give back records that the client has.
        if let Some(link) = self.link.as_ref().filter(|_| self.sent_bytes > 0) {
            link.send(vec![Request::Sent(self.sent_bytes)]);
        }
    }
}
