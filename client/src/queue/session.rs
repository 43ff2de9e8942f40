//! The task that connects a [`Machine`](super::machine::Machine) to the cluster: it keeps a stream to each leader.
//!
//! Only a stream tells a worker the queue's topics. So while no leader's stream has joined, the session keeps one to
//! any broker: the *anchor*. It prefers the controller, which has the newest metadata.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use flowstone_protocol::{TopicId, TopicPartition, pb};
use futures::future::join_all;

use super::decode::decode;
use super::link::{Link, LinkEvent};
use super::machine::{Routes, Settings};
use super::shared::{Handle, Shared};
use super::troubles::Subject;
use crate::cluster::Cluster;
use crate::error::{Error, ErrorCode};
use crate::quota_kind::QuotaKind;
use crate::retry::FOREVER;
use crate::waiting::WaitFor;

/// Stands for the anchor where a broker's id is expected.
const ANCHOR: i32 = -1;
/// Time that brokers get to end their streams.
const CLOSE_MAX: Duration = Duration::from_secs(1);

struct Session {
    cluster: Arc<Cluster>,
    shared: Arc<Shared>,
    join: pb::JoinQueue,
    links: BTreeMap<i32, Link>,
    queue_id: Option<u64>,
    /// The queue's topics, according to all streams that have joined.
    topics: BTreeMap<TopicId, Arc<str>>,
    /// As the machine has them.
    routes: Option<Routes>,
    /// Whether a leader has ever accepted the worker.
    was_admitted: bool,
    is_done: bool,
}

/// Starts a session. It runs until the handle is dropped and all jobs are settled, or until it fails.
pub(super) fn spawn(cluster: Arc<Cluster>, join: pb::JoinQueue, settings: Settings) -> Handle {
    let shared = Arc::new(Shared::new(join.queue.clone(), settings, cluster.waits().clone()));
    let session = Session {
        cluster,
        shared: shared.clone(),
        join,
        links: BTreeMap::new(),
        queue_id: None,
        topics: BTreeMap::new(),
        routes: None,
        was_admitted: false,
        is_done: false,
    };
    tokio::spawn(session.run());
    Handle(shared)
}

impl Session {
    async fn run(mut self) {
        let (shared, mut changes) = (self.shared.clone(), self.cluster.changes());
        if let Err(error) = self.cluster.reached().await {
            shared.with(|state, now| state.machine.fail(error, now));
        }
        loop {
            let wake_at = shared.instant(self.step().unwrap_or(FOREVER));
            if self.is_done {
                break;
            }
            let links = &mut self.links;
            tokio::select! {
                events = poll_fn(|context| poll_links(links, context)) => {
                    events.into_iter().for_each(|(broker, event)| self.handle(broker, event));
                }
                () = changes.changed() => self.route(),
                () = shared.needs_poll.notified() => {}
                () = tokio::time::sleep_until(wake_at) => {}
            }
        }
        let closed = join_all(std::mem::take(&mut self.links).into_values().map(Link::close));
        let _ = tokio::time::timeout(CLOSE_MAX, closed).await;
    }

    /// Does what the machine asks for. Returns the time of the next step.
    fn step(&mut self) -> Option<Duration> {
        let has_leader = self.links.iter().any(|(broker, link)| *broker != ANCHOR && link.joined.is_some());
        let (effects, troubles_end_at) = self.shared.with(|state, now| {
            let mut effects = state.machine.poll(now);
            effects.brokers.extend((!has_leader).then_some(ANCHOR));
            state.troubles.retain(|it| !matches!(it, Subject::Stream(broker) if !effects.brokers.contains(broker)));
            (effects, state.troubles.pass_time(now))
        });
        for (broker, request) in &effects.requests {
            self.links.get(broker).into_iter().for_each(|link| link.send(request));
        }
        self.shared.changed.notify_waiters();
        if effects.has_lost_locks {
            self.shared.lost.notify_waiters();
        }
        self.is_done = effects.is_done;
        self.links.retain(|broker, _| effects.brokers.contains(broker));
        effects.brokers.iter().for_each(|broker| self.connect(*broker));
        // The last stream that had joined may just have been closed.
        let lacks_anchor = has_leader && self.links.values().all(|link| link.joined.is_none());
        effects.wake_at.into_iter().chain(troubles_end_at).chain(lacks_anchor.then_some(Duration::ZERO)).min()
    }

    fn connect(&mut self, broker: i32) {
        let link = self.links.entry(broker).or_default();
        if !link.is_idle() {
            return;
        }
        let (mut join, mut within) = (self.join.clone(), self.cluster.request_timeout());
        let address = if broker == ANCHOR {
            let controller = self.cluster.controller().filter(|_| link.address.is_none());
            let candidates = self.cluster.candidates(controller.as_ref());
            (join.only_settles, within) = (true, within / candidates.len().clamp(1, 3) as u32);
            candidates.into_iter().next()
        } else {
            self.cluster.snapshot().address(broker).cloned()
        };
        link.open(&self.cluster, address, join, within);
    }

    fn handle(&mut self, broker: i32, event: LinkEvent) {
        match event {
            LinkEvent::Response(mut response) => {
                match response.joined.take().map_or(Ok(()), |joined| self.joined(broker, joined)) {
                    Ok(()) => self.received(broker, &response),
                    Err(error) => self.ended(broker, error),
                }
            }
            LinkEvent::Ended(error) => self.ended(broker, error),
            LinkEvent::Idle => {}
        }
    }

    fn joined(&mut self, broker: i32, joined: pb::JoinedQueue) -> Result<(), Error> {
        if *self.queue_id.get_or_insert(joined.queue_id) != joined.queue_id {
            let message = format!("queue {} was deleted and created again; start a new worker", self.join.queue);
            return Err(Error::new(ErrorCode::UnknownQueue, message));
        }
        let Some(link) = self.links.get_mut(&broker) else { return Ok(()) };
        self.shared.with(|state, now| {
            state.deliveries_max = joined.deliveries_max;
            state.machine.set_lock_time(Duration::from_millis(joined.lock_ms.into()));
            if link.joined.is_none() {
                state.machine.joined(broker, now);
                state.troubles.end(&Subject::Stream(broker));
            }
        });
        link.joined = Some(joined);
        self.was_admitted |= broker != ANCHOR;
        let topics = self.links.values().filter_map(|link| link.joined.as_ref()).flat_map(|joined| &joined.topics);
        self.topics =
            topics.filter_map(|it| Some((TopicId::from_slice(&it.topic_id)?, it.name.as_str().into()))).collect();
        self.route();
        Ok(())
    }

    fn received(&mut self, broker: i32, response: &pb::WorkResponse) {
        for delivery in &response.deliveries {
            let Some(tp) = TopicPartition::from_fields(&delivery.topic_id, delivery.partition) else { continue };
            let topic = self.topics.get(&tp.topic).cloned().unwrap_or_else(|| tp.topic.to_string().into());
            let decoded = decode(&topic, tp, delivery);
            self.shared.with(|state, now| {
                state.troubles.end(&Subject::Reported(topic, delivery.partition));
                state.machine.delivered(broker, decoded.jobs, &decoded.unreadable, now);
            });
            if let Some(error) = decoded.error {
                tracing::warn!(queue = self.join.queue, "{error}");
                self.reported(error);
            }
        }
        for answer in &response.settled {
            let failure = self.shared.with(|state, now| state.machine.answered(answer, now));
            if let Some((tp, error)) = failure
                && let Some(topic) = self.topics.get(&tp.topic)
            {
                self.cluster.refused(topic, tp.partition.get(), &error);
            }
        }
        if response.revoked.is_some() {
            self.shared.with(|state, _| state.machine.revoked(broker));
        }
        response.troubles.iter().for_each(|detail| self.reported(Error::from_detail(detail)));
        let address = self.links.get(&broker).and_then(|link| link.address.as_ref());
        if let Some(address) = address.filter(|_| response.throttled_ms > 0) {
            self.cluster.waits().throttled(address, QuotaKind::BytesOut, response.throttled_ms);
        }
    }

    /// Notes that a partition delivers nothing for now.
    fn reported(&self, error: Error) {
        let topic = self.topics.values().find(|name| Some(&***name) == error.topic());
        let (Some(topic), Some(partition)) = (topic, error.partition()) else { return };
        self.cluster.refused(topic, partition, &error);
        let subject = Subject::Reported(topic.clone(), partition);
        let what = WaitFor::QueuePartition { queue: self.join.queue.clone(), topic: topic.to_string(), partition };
        // The metadata shows whether a partition has a leader.
        let is_of_leader = matches!(error.code(), ErrorCode::NotLeader | ErrorCode::NoLeader);
        self.shared.with(|state, now| match is_of_leader {
            true => state.troubles.end(&subject),
            false => state.troubles.note(subject, what, error, now),
        });
    }

    fn ended(&mut self, broker: i32, error: Error) {
        let Some(link) = self.links.get_mut(&broker) else { return };
        let is_fatal = match error.code() {
            // A leader may not know a new queue or topic yet. Another stream learns of a deletion.
            ErrorCode::UnknownQueue | ErrorCode::UnknownTopic => broker == ANCHOR || link.joined.is_some(),
            // The broker may still count the stream that this one replaces.
            ErrorCode::GroupFull => !self.was_admitted,
            // HTTP/2 has no better code for a stream that it resets.
            ErrorCode::Internal => error.is_of_broker(),
            _ => !error.is_retriable(),
        };
        link.fail();
        if let Some(address) = link.address.as_ref().filter(|_| broker == ANCHOR && !is_fatal) {
            self.cluster.connections().failed(address);
        }
        let address = link.address.as_ref().map(ToString::to_string).unwrap_or_default();
        tracing::debug!(queue = self.join.queue, %address, %error, "a queue's stream ended");
        self.topics.values().for_each(|topic| self.cluster.mark_stale(topic));
        self.shared.with(|state, now| {
            state.machine.stream_ended(broker);
            match is_fatal {
                true => state.machine.fail(error, now),
                false => state.troubles.note(Subject::Stream(broker), WaitFor::Broker { address }, error, now),
            }
        });
    }

    /// Gives the machine the present leaders.
    fn route(&mut self) {
        if self.queue_id.is_none() {
            return;
        }
        let (snapshot, mut routes) = (self.cluster.snapshot(), Routes::default());
        for (id, name) in &self.topics {
            let known = snapshot.topic(name).filter(|topic| TopicId::from_slice(&topic.id) == Some(*id));
            if known.is_none() {
                self.cluster.mark_stale(name);
            }
            routes.topics.insert(*id, (name.clone(), known.map(|topic| topic.leaders.clone()).unwrap_or_default()));
        }
        if self.routes.as_ref() == Some(&routes) {
            return;
        }
        let mut leaderless = Vec::new();
        for (name, leaders) in routes.topics.values() {
            let without = leaders.iter().zip(0..).filter(|(leader, _)| leader.is_none()).map(|(_, number)| number);
            leaderless.extend(without.chain(leaders.is_empty().then_some(0)).map(|number| (name.clone(), number)));
        }
        leaderless.sort();
        self.shared.with(|state, now| {
            state.troubles.retain(|subject| match subject {
                Subject::Leaderless(topic, partition) => leaderless.binary_search(&(topic.clone(), *partition)).is_ok(),
                _ => true,
            });
            for (topic, partition) in leaderless {
                let error = Error::new(ErrorCode::NoLeader, "the partition has no leader now").at(&topic, partition);
                let what = WaitFor::Leader { topic: topic.to_string(), partition };
                state.troubles.note(Subject::Leaderless(topic, partition), what, error, now);
            }
            state.machine.set_routes(routes.clone(), now);
        });
        self.routes = Some(routes);
    }
}

/// Also runs if the runtime drops the task, so that the program never waits for a session that is gone.
impl Drop for Session {
    fn drop(&mut self) {
        self.shared.with(|state, now| {
            if !self.is_done {
                state.machine.fail(Error::closed("worker"), now);
            }
            state.troubles.retain(|_| false);
            state.has_ended = true;
        });
        self.shared.changed.notify_waiters();
        self.shared.lost.notify_waiters();
    }
}

/// Returns the next event of each link that has one.
fn poll_links(links: &mut BTreeMap<i32, Link>, context: &mut Context<'_>) -> Poll<Vec<(i32, LinkEvent)>> {
    let mut events = Vec::new();
    for (broker, link) in links {
        if let Poll::Ready(event) = link.poll(context) {
            events.push((*broker, event));
        }
    }
    if events.is_empty() { Poll::Pending } else { Poll::Ready(events) }
}
