//! The background task of a group member. It keeps a stream to the coordinator, sends heartbeats and commits, and looks
//! up start positions.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_api::groups_client::GroupsClient;
use flowstone_basics::backoff::{Backoff, delay_after};
use flowstone_protocol::pb;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use tokio::sync::mpsc;

use crate::address::ServerAddress;
use crate::cluster::coordinator::Coordinator;
use crate::connection::BrokerChannel;
use crate::consumer::{Isolation, StartAt};
use crate::error::{Error, ErrorCode, Result};
use crate::group::life::Closing;
use crate::group::membership::{Part, SessionStatus, Step};
use crate::group::shared::{MemberState, SharedMember, StartLookup, StartOrigin};
use crate::offsets::{LogPosition, OffsetSpec, list_offsets_for};
use crate::retry::{CONNECT_DELAYS, REQUEST_DELAYS, jittered};
use crate::waiting::{WaitFor, Waiting};

/// Settings of a group member's background task, and the state that this task shares with the consumer.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) shared: Arc<SharedMember>,
    pub(crate) coordinator: Arc<Coordinator>,
    /// Where the member starts to read partitions that have no committed offset.
    pub(crate) start_at: StartAt,
    /// Isolation level at which the member reads.
    pub(crate) isolation: Isolation,
    /// Time between two automatic commits; `None` if automatic commits are off.
    pub(crate) commit_every: Option<Duration>,
}

/// Timeout for the coordinator to confirm that a member has left. A dropped consumer uses the same timeout for its
/// final offset commits.
const LEAVE_MAX: Duration = Duration::from_secs(5);
/// Time in which a runtime that is shutting down drops a waiting task.
const SHUTDOWN_WAIT: Duration = Duration::from_millis(100);
/// Maximum number of partitions in one lookup of start positions.
const LOOKUP_MAX: usize = 1000;

/// Result of looking up the start offsets of newly assigned partitions. Failed lookups are retried.
struct LookupResult {
    wanted: Vec<StartLookup>,
    /// Number of consecutive failed attempts to look up the start positions.
    failures: u32,
    found: Vec<Start>,
    /// Error that prevented finding the start offsets of some partitions.
    error: Option<Error>,
    /// Handle that notifies the application if looking up the partitions' start offsets takes long.
    waiting: Waiting,
}

type Lookups = FuturesUnordered<BoxFuture<'static, LookupResult>>;

/// Position at which a group member starts to read a partition, and where that position came from.
struct Start {
    part: Part,
    topic: Arc<crate::cluster::metadata::TopicInfo>,
    place: LogPosition,
    beginning: StartOrigin,
}

/// A member's open stream to its coordinator.
struct Connected {
    address: ServerAddress,
    stream: tonic::Streaming<pb::SessionResponse>,
    outbound: mpsc::UnboundedSender<pb::SessionRequest>,
    /// Counts the stream among those of its connection.
    _room: Arc<BrokerChannel>,
}

/// Why a group member's stream to its coordinator ended.
enum Left {
    /// The member left the group.
    Closed,
    /// The member asked to leave the group, but the coordinator did not confirm it.
    Unconfirmed,
    /// The membership ended permanently.
    Over(Error),
    Broken(Error),
}

/// Returns whether a member that is closing while disconnected can stop without reconnecting to its coordinator. It can
/// if its consumer was dropped, or if the member has neither a member epoch nor pending offset commits.
fn can_stop_offline(state: &MemberState) -> bool {
    match state.life.leaving() {
        Some(Closing::Dropped) => true,
        Some(Closing::Closed) => state.membership.epoch() == 0 && !state.is_committing_any(),
        None => false,
    }
}

impl Session {
    /// Runs until the member leaves the group or the group removes it permanently.
    pub(crate) async fn run(&self) {
        let mut backoff = Backoff::default();
        let mut lookups = Lookups::new();
        let mut waiting = self.coordinator.cluster().waits().later();
        loop {
            let connected = tokio::select! {
                connected = self.connect() => connected,
                () = self.without_stream(&mut lookups) => return self.end().await,
            };
            let error = match connected {
                Ok(Connected { address, stream, outbound, _room }) => {
                    waiting.over();
                    match self.talk(&address, stream, outbound, &mut lookups, &mut backoff).await {
                        Left::Closed => return self.shared.ended(None),
                        Left::Unconfirmed => return self.end().await,
                        Left::Over(error) => return self.shared.ended(Some(error)),
                        Left::Broken(error) => {
                            self.shared.state().membership.broken();
                            self.coordinator.failed(&address, &error);
                            error
                        }
                    }
                }
                Err(error) if error.is_retriable() => error,
                Err(error) => return self.shared.ended(Some(error)),
            };
            let group = self.shared.state().membership.group().to_owned();
            tracing::debug!(key = group, %error, "the group's session failed");
            waiting.failed(WaitFor::GroupCoordinator { group }, &error);
            tokio::select! {
                () = tokio::time::sleep(jittered(backoff.failed(CONNECT_DELAYS))) => {}
                () = self.without_stream(&mut lookups) => return self.end().await,
            }
        }
    }

    /// Ends the session of a member that the coordinator may still count.
    async fn end(&self) {
        // The stream may have broken only because the program exits, and its runtime drops one task after another.
        // Then this task must be dropped too, and not end first: see the module `leaving`.
        if self.shared.state().life.leaving() == Some(Closing::Dropped) {
            tokio::time::sleep(SHUTDOWN_WAIT).await;
        }
        self.shared.ended(None);
    }

    async fn connect(&self) -> Result<Connected> {
        let address = self.coordinator.address().await?;
        let channel = self.coordinator.cluster().connections().for_member(&address)?;
        match self.open(&address, BrokerChannel::clone(&channel)).await {
            Ok((stream, outbound)) => Ok(Connected { address, stream, outbound, _room: channel }),
            Err(error) => {
                self.coordinator.failed(&address, &error);
                Err(error)
            }
        }
    }

    /// Opens a stream to the coordinator at `address`, and sends the request to join or rejoin the group.
    async fn open(
        &self,
        address: &ServerAddress,
        channel: BrokerChannel,
    ) -> Result<(tonic::Streaming<pb::SessionResponse>, mpsc::UnboundedSender<pb::SessionRequest>)> {
        // The shared state limits how many requests it queues while there is a stream; see `MemberState::outgoing`.
        let (outbound, requests) = mpsc::unbounded_channel();
        let step = self.shared.state().membership.connected(Instant::now());
        if let Step::Send(join) = step {
            let _ = outbound.send(*join);
        }
        self.shared.state().outgoing.clear();
        let bytes_max = self.coordinator.cluster().settings().message_bytes_max;
        let mut client = GroupsClient::new(channel).max_decoding_message_size(bytes_max);
        let call = client.session(Outbound(requests));
        let timeout = self.coordinator.cluster().request_timeout();
        let error = match tokio::time::timeout(timeout, call).await {
            Ok(Ok(response)) => return Ok((response.into_inner(), outbound)),
            Ok(Err(status)) => Error::from_status(address, status),
            Err(_) => Error::unreachable(format!("the coordinator at {address} did not answer in {timeout:?}")),
        };
        self.shared.state().membership.broken();
        Err(error)
    }

    /// Leaves the group over a new connection. Used at program exit, when the existing connections have been closed
    /// along with their Tokio runtime.
    ///
    /// # Errors
    /// Fails if the leave request does not reach the group coordinator.
    pub(crate) async fn leave_anew(&self) -> Result<()> {
        let Some(address) = self.coordinator.likely_address() else { return Ok(()) };
        let channel = self.coordinator.cluster().settings().connect(&address).await?;
        self.shared.begin_close(Closing::Dropped);
        let (stream, outbound) = self.open(&address, channel).await?;
        let mut backoff = Backoff::default();
        match self.talk(&address, stream, outbound, &mut Lookups::new(), &mut backoff).await {
            Left::Closed | Left::Unconfirmed => Ok(()),
            Left::Over(error) | Left::Broken(error) => Err(error),
        }
    }

    /// Returns whether the group still counts this client as a member, as far as the client knows.
    pub(crate) fn is_member(&self) -> bool {
        let state = self.shared.state();
        !state.life.is_ended() && state.membership.epoch() > 0
    }

    /// Does the member's background work while it is not connected to its coordinator. Checks the session timeout, and
    /// looks up the start offsets of partitions. Returns once the member is closing and no longer needs the
    /// coordinator.
    async fn without_stream(&self, lookups: &mut Lookups) {
        loop {
            let next = {
                let state = self.shared.state();
                if can_stop_offline(&state) {
                    return;
                }
                state.membership.next_tick()
            };
            self.look_up(lookups);
            tokio::select! {
                () = tokio::time::sleep_until(next.into()) => self.tick(),
                () = self.shared.work.notified() => {}
                Some(looked) = lookups.next(), if !lookups.is_empty() => self.looked_up(looked, lookups),
            }
        }
    }

    fn tick(&self) {
        let now = Instant::now();
        let steps = self.shared.state().membership.tick(now);
        if !steps.is_empty() {
            self.shared.perform(steps, now);
        }
    }

    async fn talk(
        &self,
        address: &ServerAddress,
        mut stream: tonic::Streaming<pb::SessionResponse>,
        outbound: mpsc::UnboundedSender<pb::SessionRequest>,
        lookups: &mut Lookups,
        backoff: &mut Backoff,
    ) -> Left {
        let mut commit_at = self.commit_every.map(|every| Instant::now() + every);
        let mut waiting = self.coordinator.cluster().waits().later();
        // Time after which a dropped member no longer waits for its commits.
        let mut leave_at: Option<Instant> = None;
        loop {
            self.look_up(lookups);
            let now = Instant::now();
            let (mut next, leaves) = {
                let mut state = self.shared.state();
                let closing = state.life.leaving().filter(|_| state.membership.is_member());
                if closing.is_some() {
                    state.begin_closing();
                    leave_at.get_or_insert(now + LEAVE_MAX);
                }
                for request in state.outgoing.drain(..) {
                    // If the stream has ended, this is noticed below.
                    let _ = outbound.send(request);
                }
                let late = leave_at.is_some_and(|at| at <= now);
                // A member that is being closed waits as long as the program does. If the program stops waiting, the
                // member counts as dropped.
                let leaves =
                    closing.is_some_and(|closing| !state.is_committing_any() || closing == Closing::Dropped && late);
                let stream_deadline = state.membership.stream_deadline();
                let tick = state.membership.next_tick();
                (stream_deadline.map_or(tick, |stream_deadline| tick.min(stream_deadline)), leaves)
            };
            match self.waits_for_partitions() {
                Some(group) => waiting.note(WaitFor::Assignment { group }, None),
                None => waiting.over(),
            }
            if leaves {
                return self.leave(outbound, stream).await;
            }
            if let Some(at) = leave_at.filter(|at| *at > now) {
                next = next.min(at);
            }
            let commit = async {
                match commit_at {
                    Some(at) => tokio::time::sleep_until(at.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                // Handle received messages before timeouts. After a pause of the process they prove that the session is
                // still alive.
                biased;
                message = stream.message() => match message {
                    Ok(Some(response)) => {
                        backoff.succeeded();
                        match self.shared.heard(response, Instant::now()) {
                            SessionStatus::Up => {}
                            SessionStatus::Again(error) => return Left::Broken(error),
                            SessionStatus::Over(error) => return Left::Over(error),
                        }
                    }
                    Ok(None) => return Left::Broken(Error::unreachable("the coordinator ended the session")),
                    Err(status) => {
                        let error = Error::from_status(address, status);
                        let detail = pb::session_response::Response::Ended(error.to_detail());
                        let ended = pb::SessionResponse { response: Some(detail) };
                        return match self.shared.heard(ended, Instant::now()) {
                            SessionStatus::Over(error) => Left::Over(error),
                            _ => Left::Broken(error),
                        };
                    }
                },
                () = self.shared.work.notified() => {}
                Some(looked) = lookups.next(), if !lookups.is_empty() => self.looked_up(looked, lookups),
                () = tokio::time::sleep_until(next.into()) => {
                    let stream_deadline = self.shared.state().membership.stream_deadline();
                    if stream_deadline.is_some_and(|at| at <= Instant::now()) {
                        return Left::Broken(Error::unreachable(format!("the coordinator at {address} stopped answering")));
                    }
                    self.tick();
                }
                () = commit => {
                    self.shared.state().commit_processed(None);
                    commit_at = self.commit_every.map(|every| Instant::now() + every);
                }
            }
        }
    }

    /// Returns the group's name if this member is idle: a subscribed topic exists, but the member was assigned no
    /// partitions.
    fn waits_for_partitions(&self) -> Option<String> {
        let state = self.shared.state();
        let membership = &state.membership;
        let snapshot = self.coordinator.cluster().snapshot();
        let is_there = |name: &String| snapshot.topic(name).is_some();
        let waits = state.life.is_active() && membership.has_none() && membership.topics().iter().any(is_there);
        waits.then(|| membership.group().to_owned())
    }

    /// Sends the leave request and waits for the coordinator to confirm it. Called after all offset commits have
    /// finished or timed out.
    async fn leave(
        &self,
        outbound: mpsc::UnboundedSender<pb::SessionRequest>,
        mut stream: tonic::Streaming<pb::SessionResponse>,
    ) -> Left {
        let until = tokio::time::Instant::now() + LEAVE_MAX;
        let keep_place = self.shared.state().membership.keeps_place;
        let leave = pb::session_request::Request::Leave(pb::LeaveGroup { keep_place });
        let _ = outbound.send(pb::SessionRequest { request: Some(leave) });
        drop(outbound);
        // The coordinator ends the stream after it has recorded that the member left.
        loop {
            match tokio::time::timeout_at(until, stream.message()).await {
                Ok(Ok(Some(_))) => {}
                Ok(Ok(None)) => return Left::Closed,
                Ok(Err(_)) | Err(_) => return Left::Unconfirmed,
            }
        }
    }

    /// Starts to look up the start positions of newly assigned partitions.
    fn look_up(&self, lookups: &mut Lookups) {
        let mut wanted = std::mem::take(&mut self.shared.state().to_begin);
        while !wanted.is_empty() {
            let rest = wanted.split_off(wanted.len().min(LOOKUP_MAX));
            let these = std::mem::replace(&mut wanted, rest);
            let waiting = self.coordinator.cluster().waits().later();
            lookups.push(self.look_up_these(these, 0, waiting).boxed());
        }
    }

    fn look_up_these(
        &self,
        wanted: Vec<StartLookup>,
        failures: u32,
        waiting: Waiting,
    ) -> impl Future<Output = LookupResult> + use<> {
        let (shared, coordinator) = (Arc::clone(&self.shared), Arc::clone(&self.coordinator));
        let start_at = (self.start_at, self.isolation);
        async move {
            if failures > 0 {
                tokio::time::sleep(jittered(delay_after(failures, REQUEST_DELAYS))).await;
            }
            let (found, error) = find_starts(&coordinator, &shared, start_at, &wanted).await;
            LookupResult { wanted, failures, found, error, waiting }
        }
    }

    /// Handles the result of looking up where to start reading newly assigned partitions. Passes each start position to
    /// the consumer if the member still owns the partition. Retries the lookup for positions that were not found.
    fn looked_up(&self, looked: LookupResult, lookups: &mut Lookups) {
        let LookupResult { wanted, failures, found, error, mut waiting } = looked;
        let mut rest: HashMap<Part, StartLookup> =
            wanted.into_iter().map(|wanted| (wanted.0.clone(), wanted)).collect();
        let some = !found.is_empty();
        let rest = self.shared.update(|state| {
            let starts = found.into_iter().filter_map(|Start { part, topic, place, beginning }| {
                rest.remove(&part).map(|wanted| (wanted, topic, place, beginning))
            });
            let starts: Vec<_> = starts.collect();
            state.begin(starts);
            let passing = |error: &Error| {
                error.is_retriable() || error.is_not_found() || error.kind() == crate::error::ErrorKind::Abortable
            };
            let rest: Vec<StartLookup> = rest.into_values().filter(|wanted| state.is_beginning(wanted)).collect();
            if let Some(error) = &error {
                tracing::debug!(%error, "cannot look up start positions; retrying");
                if !rest.is_empty() {
                    state.delayed(error, Instant::now());
                }
                if !rest.is_empty() && !passing(error) {
                    state.life.fail(error.clone());
                }
            }
            rest
        });
        if !rest.is_empty() {
            let failures = if some { 1 } else { failures.saturating_add(1) };
            if let Some(error) = error.filter(|error| error.code() == ErrorCode::UnstableOffsets) {
                let group = self.shared.state().membership.group().to_owned();
                waiting.failed(WaitFor::GroupTransaction { group }, &error);
            }
            lookups.push(self.look_up_these(rest, failures, waiting).boxed());
        }
    }
}

/// Finds the start position of each partition in `wanted`. A partition starts at its committed offset, or at `start_at`
/// if it has none. If some lookups fail, omits those partitions and also returns one of the errors.
async fn find_starts(
    coordinator: &Coordinator,
    shared: &SharedMember,
    (start_at, isolation): (StartAt, Isolation),
    wanted: &[StartLookup],
) -> (Vec<Start>, Option<Error>) {
    let mut by_topic: HashMap<&bytes::Bytes, pb::TopicPartitions> = HashMap::new();
    for ((topic_id, partition), ..) in wanted {
        let topic = by_topic
            .entry(topic_id)
            .or_insert_with(|| pb::TopicPartitions { topic_id: topic_id.clone(), ..Default::default() });
        topic.partitions.push(*partition);
    }
    let request = {
        let membership = &shared.state().membership;
        pb::FetchOffsetsRequest {
            group: membership.group().to_owned(),
            partitions: by_topic.into_values().collect(),
            require_stable: true,
            member_id: membership.member_id().to_owned(),
            member_epoch: membership.epoch(),
        }
    };
    let answer = coordinator.call(&request).await;
    let answer = match answer {
        Ok(answer) => answer,
        Err(error) => return (Vec::new(), Some(error)),
    };
    let mut failure = None;
    let mut committed: HashMap<Part, LogPosition> = HashMap::new();
    let mut refused: HashSet<Part> = HashSet::new();
    for offset in answer.offsets {
        let part = (offset.topic_id, offset.partition);
        if let Err(error) = Coordinator::told(offset.error.as_ref()) {
            failure = Some(error);
            refused.insert(part);
        } else if offset.offset >= 0 {
            committed.insert(part, LogPosition { offset: offset.offset, epoch: offset.leader_epoch });
        }
    }
    let cluster = coordinator.cluster();
    let mut starts = Vec::new();
    let mut unknown = Vec::new();
    for (part, name, _) in wanted.iter().filter(|(part, ..)| !refused.contains(part)) {
        let is_it =
            |topic: &crate::cluster::metadata::TopicInfo| topic.id == part.0 && part.1 < topic.partition_count();
        let topic = match cluster.topic(name).await {
            Ok(topic) if !is_it(&topic) => cluster.ask_for_topic(name).await,
            topic => topic,
        };
        let topic = match topic {
            Ok(topic) if is_it(&topic) => topic,
            // Either this client's metadata or the coordinator's is old. The retry uses newer metadata.
            Ok(topic) => {
                let message = "the topic was deleted and created again; the group reassigns its partitions";
                failure = Some(Error::new(ErrorCode::UnknownTopic, message).at(&topic.name, part.1));
                continue;
            }
            Err(error) => {
                failure = Some(error);
                continue;
            }
        };
        match committed.get(part) {
            Some(place) => {
                starts.push(Start { part: part.clone(), topic, place: *place, beginning: StartOrigin::Committed });
            }
            None => unknown.push((part, topic)),
        }
    }
    let spec = match start_at {
        StartAt::Earliest => OffsetSpec::Start,
        StartAt::Latest => OffsetSpec::End,
        StartAt::Timestamp(millis) => OffsetSpec::Timestamp(millis),
        StartAt::FromEnd(records) => OffsetSpec::FromEnd(records),
        StartAt::Offset(offset) => {
            let place = LogPosition { offset, epoch: -1 };
            let beginning = StartOrigin::Asked;
            let fixed = |(part, topic): (&Part, Arc<_>)| Start { part: part.clone(), topic, place, beginning };
            starts.extend(unknown.into_iter().map(fixed));
            return (starts, failure);
        }
    };
    if unknown.is_empty() {
        return (starts, failure);
    }
    let queries: Vec<_> = unknown.iter().map(|(part, topic)| (&*topic.name, part.1, spec)).collect();
    match list_offsets_for(isolation.to_pb(), cluster, &queries, false).await {
        Ok(found) => {
            for ((part, topic), info) in unknown.iter().zip(found) {
                let place = LogPosition { offset: info.offset, epoch: -1 };
                let beginning = StartOrigin::Found;
                starts.push(Start { part: (*part).clone(), topic: topic.clone(), place, beginning });
            }
        }
        Err(error) => failure = Some(error),
    }
    (starts, failure)
}

struct Outbound(mpsc::UnboundedReceiver<pb::SessionRequest>);

impl Stream for Outbound {
    type Item = pb::SessionRequest;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Self::Item>> {
        self.0.poll_recv(context)
    }
}
