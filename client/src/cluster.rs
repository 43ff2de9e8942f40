//! State shared by a client's producers, consumers and admin API: the metadata cache and one connection per broker for
//! small requests. Calls made through this module fail over from broker to broker.

pub(crate) mod coordinator;
pub(crate) mod failed_transactions;
pub(crate) mod metadata;
mod recent_commits;
mod release;

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use flowstone_api::unary::Unary;
use flowstone_basics::backoff::Backoff;
use flowstone_protocol::pb;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::failed_transactions::FailedTransactions;
use self::metadata::{Snapshot, TopicInfo};
use self::recent_commits::RecentCommits;
use crate::address::{Addressing, ServerAddress};
use crate::connection::any_call::{AnyAttempt, AnyCall, AnyResponse};
use crate::connection::{BrokerChannel, ConnectionSettings, ControlConnections};
use crate::error::rounding::rounded;
use crate::error::{Error, ErrorCode, Result};
use crate::key_links::KeyLinks;
use crate::locked;
use crate::retry::{CONNECT_DELAYS, REQUEST_DELAYS, jittered};
use crate::waiting::{WaitFor, Waits};

/// What a call does about a broker that is connected but slow. Pings find a broker that hangs in both cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IfSlow {
    /// Also asks the next broker, once the slow one has used its share of the timeout. The first success counts.
    AskNext,
    /// Waits for the whole timeout. For requests that would do more if they were carried out twice.
    Wait,
}

/// Latest cluster metadata and latest error, as published by the background task that streams metadata from a broker.
#[derive(Clone, Debug, Default)]
struct Watched {
    snapshot: Option<Arc<Snapshot>>,
    failure: Option<Error>,
    /// Bootstrap servers to which the client's last attempt to open a connection failed outright, as opposed to timing
    /// out.
    refused: HashSet<ServerAddress>,
}

/// A client's metadata cache and shared broker connections. Background tasks refresh the cache until the last reference
/// to this value is dropped.
#[derive(Debug)]
pub(crate) struct Cluster {
    connections: ControlConnections,
    bootstrap: Vec<ServerAddress>,
    request_timeout: Duration,
    /// Whether to keep retrying when all bootstrap servers refuse the initial connection.
    waits_for_broker: bool,
    watched: watch::Sender<Watched>,
    stale_topics: Arc<StaleTopics>,
    waits: Arc<Waits>,
    /// Random starting index into the broker list, so that different clients send their requests to different brokers.
    spread: usize,
    pub(crate) recent_commits: Mutex<RecentCommits>,
    pub(crate) failed_transactions: Arc<FailedTransactions>,
    pub(crate) key_links: KeyLinks,
}

/// Topics whose cached metadata may be stale.
#[derive(Debug, Default)]
struct StaleTopics {
    /// Names of the topics whose metadata needs a refresh. Locked only briefly.
    topics: Mutex<HashSet<Arc<str>>>,
    raised: Notify,
    /// Notified if the broker that streams metadata updates stops responding. The client then subscribes at another
    /// broker.
    watch_elsewhere: Notify,
    /// Address of the broker that streams metadata updates to this client. The lock is held only to access the address.
    watching: Mutex<Option<ServerAddress>>,
}

/// Minimum interval between two refreshes of stale topic metadata.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);
/// Time that a broker gets to answer a refresh. It doubles, up to [`DOUBT_ANSWER_MAX`], while all brokers are slower.
const DOUBT_ANSWER_MIN: Duration = Duration::from_millis(500);
const DOUBT_ANSWER_MAX: Duration = Duration::from_secs(4);
/// Maximum number of brokers queried in one refresh of stale topic metadata.
const REFRESH_BROKERS_MAX: usize = 3;
/// Maximum number of topics in one metadata refresh request. This is below the brokers' default limit.
const REFRESH_TOPICS_MAX: usize = 500;
/// Delay before the client subscribes to metadata updates again after a broker refused the client's login. The delay is
/// long because brokers record each failed login and slow down later attempts.
const REFUSED_WATCH_PAUSE: Duration = Duration::from_secs(5);

impl Cluster {
    /// Creates an empty metadata cache and spawns the tasks that watch the cluster to keep it up to date.
    pub(crate) fn watching(
        bootstrap: Vec<ServerAddress>,
        settings: ConnectionSettings,
        request_timeout: Duration,
        waits_for_broker: bool,
        waits: Arc<Waits>,
    ) -> Arc<Self> {
        let cluster = Arc::new(Self {
            connections: ControlConnections::new(settings),
            bootstrap,
            request_timeout,
            waits_for_broker,
            watched: watch::Sender::default(),
            stale_topics: Arc::default(),
            waits,
            spread: rand::random_range(0..1 << 16),
            recent_commits: Mutex::default(),
            failed_transactions: Arc::default(),
            key_links: KeyLinks::default(),
        });
        let watched = cluster.watched.subscribe();
        tokio::spawn(watch_metadata(Arc::downgrade(&cluster), cluster.stale_topics.clone(), watched.clone()));
        tokio::spawn(refresh_stale_topics(Arc::downgrade(&cluster), cluster.stale_topics.clone(), watched));
        cluster
    }

    /// Waits until this client has received the cluster's metadata, and checks that it can use the cluster's release.
    ///
    /// A lazy client has not done that at its start. So a call does it first if an old broker would ignore a part of it,
    /// such as the options of a restore.
    pub(crate) async fn reached(&self) -> Result<()> {
        self.first_metadata().await?;
        let Some(old) = self.snapshot().old_broker.clone() else { return Ok(()) };
        old.check_is_shut_out(self.call_admin(&pb::WhoAmIRequest {}).await)
    }

    /// Waits until this client has received cluster metadata for the first time. Fails after the request timeout.
    async fn first_metadata(&self) -> Result<()> {
        let deadline = Instant::now() + self.request_timeout;
        let servers = self.bootstrap.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let mut waiting = self.waits.begin();
        let mut watched = self.watched.subscribe();
        loop {
            let (failure, is_over) = {
                let watched = watched.borrow_and_update();
                if watched.snapshot.is_some() {
                    return Ok(());
                }
                let is_refused = !self.waits_for_broker && self.bootstrap.iter().all(|it| watched.refused.contains(it));
                let failure = watched.failure.clone();
                let is_over = is_refused || failure.as_ref().is_some_and(|failure| !failure.is_retriable());
                (failure, is_over)
            };
            waiting.note(WaitFor::Broker { address: servers.clone() }, failure.clone());
            // This client holds the sender, so only a change or the timeout ends this wait.
            if !is_over && tokio::time::timeout_at(deadline, watched.changed()).await.is_ok() {
                continue;
            }
            return Err(match failure {
                Some(failure) if self.bootstrap.len() > 1 && failure.is_unreachable() => {
                    Error::unreachable(format!("no broker answered at {servers}: {}", failure.message()))
                        .caused_by(failure)
                }
                Some(failure) => failure,
                None => Error::unreachable(format!(
                    "no broker answered within {:?} at {servers}; is one running there?",
                    self.request_timeout
                )),
            });
        }
    }

    /// Returns whether this client has received the cluster's metadata from any broker yet.
    pub(crate) fn is_reached(&self) -> bool {
        self.watched.borrow().snapshot.as_ref().is_some_and(|snapshot| !snapshot.cluster_id.is_empty())
    }

    /// Returns the tracker that notifies the application when this client has been waiting for the cluster for a long
    /// time.
    pub(crate) fn waits(&self) -> &Arc<Waits> {
        &self.waits
    }

    pub(crate) fn settings(&self) -> &ConnectionSettings {
        self.connections.settings()
    }

    pub(crate) fn addressing(&self) -> Addressing {
        self.settings().access.addressing()
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.watched.borrow().snapshot.clone().unwrap_or_default()
    }

    /// Returns a receiver of metadata changes that happen after this call.
    pub(crate) fn changes(&self) -> MetadataChanges {
        MetadataChanges(self.watched.subscribe())
    }

    /// Returns a topic's metadata from the cache, or asks a broker if the cache does not have it.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if a broker answers that the topic does not exist.
    pub(crate) async fn topic(&self, name: &str) -> Result<Arc<TopicInfo>> {
        match self.snapshot().topic(name) {
            Some(topic) => Ok(topic.clone()),
            None => self.ask_for_topic(name).await,
        }
    }

    /// Fetches a topic's metadata, bypassing the cache. Tries the controller first, because other brokers may not know
    /// a newly created topic yet.
    ///
    /// # Errors
    /// As [`Cluster::topic`].
    #[inline(never)]
    pub(crate) fn ask_for_topic<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<TopicInfo>>> {
        Box::pin(async move {
            let answer = self
                .call(
                    self.controller().as_ref(),
                    &pb::MetadataRequest { topics: vec![name.to_owned()], include_internal: true },
                )
                .await
                .map_err(|error| error.at_topic(name))?;
            let missing =
                || Error::new(ErrorCode::UnknownTopic, "there is no such topic; create it first").at_topic(name);
            let topic = answer.topics.iter().find(|topic| topic.name == name).ok_or_else(missing)?;
            if let Some(detail) = &topic.error {
                return Err(Error::from_detail(detail).at_topic(name));
            }
            if !self.is_reached() {
                // The watch has not received any metadata yet, so there is no snapshot to update with this answer.
                return Ok(Arc::new(TopicInfo::from_pb(topic)));
            }
            self.change(|snapshot| {
                snapshot.learn(&answer);
            });
            self.snapshot().topic(name).cloned().ok_or_else(missing)
        })
    }

    /// Adds a newly created topic to the cache.
    pub(crate) fn know_created(&self, topic: &pb::TopicDescription) {
        self.change(|snapshot| snapshot.know_created(topic));
    }

    /// Removes a topic from the cache because a broker reports it as unknown. The next use asks brokers for the topic
    /// again.
    pub(crate) fn forget(&self, name: &str) {
        if self.snapshot().topic(name).is_some() {
            self.change(|snapshot| snapshot.forget(name));
        }
    }

    /// Updates the metadata cache after a request for this partition failed. Switches to the new leader if `error`
    /// names one. Otherwise schedules a metadata refresh if the error suggests that the leader has moved.
    pub(crate) fn refused(&self, topic: &str, partition: i32, error: &Error) {
        // All batches in flight fail with the same leader hint, so most hints are known already. A known hint does not
        // copy the snapshot.
        let hint = self.snapshot().usable_hint(topic, partition, error);
        let heeded = hint.is_some();
        if let Some(hint) = hint {
            self.change(|snapshot| snapshot.apply_hint(topic, hint));
        }
        let elsewhere = matches!(
            error.code(),
            ErrorCode::NotLeader
                | ErrorCode::NoLeader
                | ErrorCode::TimedOut
                | ErrorCode::ShuttingDown
                | ErrorCode::UnknownTopic
                | ErrorCode::UnknownPartition
        );
        if !heeded && elsewhere {
            self.mark_stale(topic);
        }
    }

    /// Marks a topic's cached metadata as possibly stale, so that it is soon requested from several brokers. Cheap to
    /// call repeatedly.
    pub(crate) fn mark_stale(&self, topic: &str) {
        let mut topics = locked(&self.stale_topics.topics);
        if topics.len() < REFRESH_TOPICS_MAX && !topics.contains(topic) {
            topics.insert(Arc::from(topic));
            self.stale_topics.raised.notify_one();
        }
    }

    fn change(&self, change: impl FnOnce(&mut Snapshot)) {
        self.watched.send_modify(|watched| {
            change(Arc::make_mut(watched.snapshot.get_or_insert_with(|| Arc::new(Snapshot::new(self.addressing())))));
        });
    }

    /// Returns the broker addresses in the order to try them: the preferred address `first`, the brokers in the
    /// metadata, then the bootstrap servers. Apart from `first`, brokers that failed recently come last. If the client
    /// uses a local Unix socket, returns only that socket. A relayed client prefers the broker in which it runs.
    pub(crate) fn candidates(&self, first: Option<&ServerAddress>) -> Vec<ServerAddress> {
        if self.settings().access.is_local() {
            return self.bootstrap.clone();
        }
        let snapshot = self.snapshot();
        let mut known: Vec<_> = snapshot.brokers.iter().map(|(id, broker)| (*id, broker.address.clone())).collect();
        known.sort();
        if !known.is_empty() {
            let middle = self.spread % known.len();
            known.rotate_left(middle);
        }
        let mut list = match self.addressing() {
            Addressing::Advertised => Vec::new(),
            Addressing::ById => self.bootstrap.clone(),
        };
        for address in known.into_iter().map(|(_, address)| address).chain(self.bootstrap.iter().cloned()) {
            if !list.contains(&address) {
                list.push(address);
            }
        }
        self.connections.best_first(&mut list);
        if let Some(first) = first {
            list.retain(|address| address != first);
            list.insert(0, first.clone());
        }
        list
    }

    /// Sends a request to one broker after another, starting with `first`, until it succeeds, fails with a
    /// non-retriable error or times out. If an error names the leader, that broker is tried next. Sets `retried` if a
    /// failed attempt may have taken effect.
    async fn call_any(
        &self,
        first: Option<&ServerAddress>,
        if_slow: IfSlow,
        call: &AnyCall,
        retried: &mut bool,
    ) -> Result<AnyResponse> {
        let deadline = Instant::now() + self.request_timeout;
        let mut backoff = Backoff::default();
        let mut first = first.cloned();
        let mut before: Option<Error> = None;
        let mut answer = self.waits.begin();
        // Attempts that have used up their share. They continue, because all brokers may be that slow.
        let mut overdue = FuturesUnordered::new();
        loop {
            let mut last = None;
            let mut is_refused = true;
            let mut waiting: VecDeque<ServerAddress> = self.candidates(first.as_ref()).into();
            // Limits each attempt, so that a broker that hangs does not use up the time for the other brokers.
            let share = match if_slow {
                IfSlow::AskNext => self.request_timeout / u32::try_from(waiting.len()).unwrap_or(u32::MAX).max(1),
                IfSlow::Wait => self.request_timeout,
            };
            let mut asked = Vec::new();
            while let Some(address) = waiting.pop_front() {
                let until = deadline.min(Instant::now() + share);
                let is_cut_short = until == deadline;
                answer.asks(&address);
                let mut current = self.connections.send(&address, call)?;
                let answered = tokio::select! {
                    biased;
                    response = first_success(&mut overdue) => return Ok(response),
                    answered = tokio::time::timeout_at(until, &mut current) => answered,
                };
                if answered.is_err() && !is_cut_short {
                    overdue.push(current);
                }
                let error = match answered {
                    Ok(Ok(response)) => {
                        self.connections.answered(&address);
                        return Ok(response);
                    }
                    Ok(Err(status)) => Error::from_status(&address, status),
                    // This timeout is the client's own deadline and says nothing about the broker. An earlier error is
                    // more useful.
                    Err(_) if is_cut_short && (last.is_some() || before.is_some()) => {
                        *retried = true;
                        last = last.or(before.take());
                        break;
                    }
                    Err(_) => {
                        let message = format!(
                            "the broker at {address} did not answer in {:?}; is it overloaded?",
                            rounded(share)
                        );
                        Error::unreachable(message)
                    }
                };
                if error.is_unreachable() {
                    self.connections.failed(&address);
                } else {
                    self.connections.answered(&address);
                }
                if !error.is_retriable() {
                    return Err(error);
                }
                answer.failed(WaitFor::Broker { address: address.to_string() }, &error);
                is_refused &= error.is_refusal();
                *retried |= error.may_have_taken_effect();
                asked.push(address);
                // Each broker is asked once per round, so two brokers that name each other do not cause a loop.
                let hint = self.addressing().hinted(&error);
                if let Some(hint) = hint.filter(|_| !self.settings().access.is_local()) {
                    if !asked.contains(&hint) {
                        waiting.retain(|address| *address != hint);
                        waiting.push_front(hint.clone());
                    }
                    first = Some(hint);
                }
                // An error that a broker sent is more useful than a refused connection to the next broker.
                if last.as_ref().is_none_or(Error::is_unreachable) || !error.is_unreachable() {
                    last = Some(error);
                }
                if Instant::now() >= deadline {
                    break;
                }
            }
            let wait = jittered(backoff.failed(REQUEST_DELAYS));
            let is_hopeless = is_refused && !self.waits_for_broker && !self.is_reached();
            if is_hopeless || Instant::now() + wait >= deadline {
                let error = last.unwrap_or_else(|| Error::unreachable("no broker is known"));
                if overdue.is_empty() {
                    return Err(error);
                }
                let late = tokio::time::timeout_at(deadline, first_success(&mut overdue)).await;
                return late.map_err(|_| error.adding(&format!("no attempt succeeded in {:?}", self.request_timeout)));
            }
            before = last;
            if let Ok(response) = tokio::time::timeout(wait, first_success(&mut overdue)).await {
                return Ok(response);
            }
        }
    }

    /// Checks that the client can reach the broker at `address` for a call that no other broker can answer.
    ///
    /// # Errors
    /// `UNSUPPORTED` if the client is connected through a Unix socket that belongs to a different broker.
    pub(crate) async fn check_reachable(&self, address: &ServerAddress) -> Result<()> {
        if !self.settings().access.is_local() {
            return Ok(());
        }
        match tokio::time::timeout(self.request_timeout, self.connections.channel(address)?.check_socket()).await {
            Ok(Err(error)) if error.is_final() => Err(error),
            // The call itself retries other failures.
            _ => Ok(()),
        }
    }

    /// Returns the shared connections, for calls that go to one certain broker.
    pub(crate) fn connections(&self) -> &ControlConnections {
        &self.connections
    }

    /// Sends a request to one broker after another, starting at the address `first`, until it succeeds, fails with a
    /// non-retriable error or times out.
    pub(crate) async fn call<R: Unary>(&self, first: Option<&ServerAddress>, request: &R) -> Result<R::Response> {
        Ok(self.call_any(first, IfSlow::AskNext, &AnyCall::of(request), &mut false).await?.answering::<R>())
    }

    /// Sends a request to the controller first, which does the work. Other brokers forward the request to it.
    pub(crate) async fn call_admin<R: Unary>(&self, request: &R) -> Result<R::Response> {
        Ok(self.call_controller(IfSlow::AskNext, AnyCall::of(request), &mut false).await?.answering::<R>())
    }

    /// Sends an admin request that starts moves of replicas or leaders, or only plans them if `is_dry_run` is set.
    pub(crate) async fn call_admin_moving<R: Unary>(&self, is_dry_run: bool, request: &R) -> Result<R::Response> {
        let if_slow = if is_dry_run { IfSlow::AskNext } else { IfSlow::Wait };
        Ok(self.call_controller(if_slow, AnyCall::of(request), &mut false).await?.answering::<R>())
    }

    /// Sends a non-idempotent admin request to the controller, and tries other brokers if that fails. Sets `retried` if
    /// a failed attempt may have taken effect. The cluster may then have received the request more than once.
    pub(crate) async fn call_admin_once<R: Unary>(&self, request: &R, retried: &mut bool) -> Result<R::Response> {
        Ok(self.call_controller(IfSlow::AskNext, AnyCall::of(request), retried).await?.answering::<R>())
    }

    fn call_controller<'a>(
        &'a self,
        if_slow: IfSlow,
        call: AnyCall,
        retried: &'a mut bool,
    ) -> BoxFuture<'a, Result<AnyResponse>> {
        Box::pin(async move { self.call_any(self.controller().as_ref(), if_slow, &call, retried).await })
    }

    /// Returns the controller's address; `None` if it is not known.
    pub(crate) fn controller(&self) -> Option<ServerAddress> {
        let snapshot = self.snapshot();
        snapshot.address(snapshot.controller?).cloned()
    }
}

/// Waits until one of `attempts` succeeds, and drops those that fail. Never returns if none succeeds. Cancel-safe.
async fn first_success(attempts: &mut FuturesUnordered<AnyAttempt>) -> AnyResponse {
    while let Some(answered) = attempts.next().await {
        if let Ok(response) = answered {
            return response;
        }
    }
    std::future::pending().await
}

/// Receiver of metadata changes.
#[derive(Clone, Debug)]
pub(crate) struct MetadataChanges(watch::Receiver<Watched>);

impl MetadataChanges {
    /// Waits for the next metadata change. Never returns once the client's `Cluster` has been dropped.
    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Keeps the metadata cache up to date by streaming updates from a broker. The task holds only a weak reference to
/// `cluster`. Dropping the cluster closes the channel `alive`, which ends the task.
async fn watch_metadata(cluster: Weak<Cluster>, stale_topics: Arc<StaleTopics>, mut alive: watch::Receiver<Watched>) {
    let mut backoff = Backoff::default();
    loop {
        let Some(strong) = cluster.upgrade() else { return };
        let Some(address) = strong.candidates(None).into_iter().next() else { return };
        let client = strong.connections.log(&address);
        drop(strong);
        *locked(&stale_topics.watching) = Some(address.clone());
        let mut heard = false;
        let failure = match client {
            Ok(client) => tokio::select! {
                failure = follow(&cluster, &address, client, &mut heard) => failure,
                () = stale_topics.watch_elsewhere.notified() => {
                    Error::unreachable("the broker that sends the metadata does not answer")
                }
                () = ended(&mut alive) => return,
            },
            Err(error) => error,
        };
        if heard {
            backoff.succeeded();
        }
        let Some(strong) = cluster.upgrade() else { return };
        // Whatever the reason of the failure, the next attempt uses another broker first.
        strong.connections.failed(&address);
        tracing::debug!(%address, %failure, "metadata watch ended");
        let is_login_refused = failure.is_final() && failure.code() == ErrorCode::Unauthenticated;
        let wait = if is_login_refused { REFUSED_WATCH_PAUSE } else { jittered(backoff.failed(CONNECT_DELAYS)) };
        strong.watched.send_if_modified(|watched| {
            match failure.is_refusal() {
                true => watched.refused.insert(address),
                false => watched.refused.remove(&address),
            };
            watched.failure = Some(failure);
            // Only callers that wait for the first metadata need to wake up for a failure.
            watched.snapshot.is_none()
        });
        drop(strong);
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = ended(&mut alive) => return,
        }
    }
}

async fn ended(alive: &mut watch::Receiver<Watched>) {
    while alive.changed().await.is_ok() {}
}

/// Applies metadata updates streamed by the broker at `address`, and returns the error that ends the stream. Sets
/// `heard` once an update has arrived.
async fn follow(
    cluster: &Weak<Cluster>,
    address: &ServerAddress,
    mut client: flowstone_api::log_client::LogClient<BrokerChannel>,
    heard: &mut bool,
) -> Error {
    let mut stream = match client.watch_metadata(pb::WatchMetadataRequest { include_internal: true }).await {
        Ok(response) => response.into_inner(),
        Err(status) => return Error::from_status(address, status),
    };
    loop {
        match stream.message().await {
            Ok(Some(update)) => {
                let Some(strong) = cluster.upgrade() else { return Error::closed("client") };
                if let Some(metadata) = &update.metadata {
                    let whole = !*heard;
                    strong.change(|snapshot| snapshot.apply(metadata, &update.deleted_topic_ids, whole));
                    *heard = true;
                    strong.connections.answered(address);
                } else if *heard && !update.deleted_topic_ids.is_empty() {
                    strong.change(|snapshot| snapshot.forget_ids(&update.deleted_topic_ids));
                }
            }
            Ok(None) => return Error::unreachable("the broker ended the metadata watch"),
            Err(status) => return Error::from_status(address, status),
        }
    }
}

/// Fetches fresh metadata for topics marked as stale, until `cluster` is dropped. The broker that streams metadata
/// updates to this client is asked first, so that the client notices if that broker hangs.
async fn refresh_stale_topics(
    cluster: Weak<Cluster>,
    stale_topics: Arc<StaleTopics>,
    mut alive: watch::Receiver<Watched>,
) {
    let mut answer_max = DOUBT_ANSWER_MIN;
    loop {
        tokio::select! {
            () = stale_topics.raised.notified() => {}
            () = ended(&mut alive) => return,
        }
        let Some(strong) = cluster.upgrade() else { return };
        let topics: Vec<String> = locked(&stale_topics.topics).drain().map(|name| name.to_string()).collect();
        let call = AnyCall::of(&pb::MetadataRequest { topics, include_internal: true });
        let watching = locked(&stale_topics.watching).clone();
        let mut candidates = strong.candidates(watching.as_ref());
        candidates.truncate(REFRESH_BROKERS_MAX);
        // Duration of the quickest attempt that was answered or timed out.
        let mut quickest: Option<Duration> = None;
        for address in candidates {
            let Ok(attempt) = strong.connections.send(&address, &call) else { continue };
            let asked = Instant::now();
            let answer = tokio::time::timeout(answer_max, attempt).await;
            if !matches!(answer, Ok(Err(_))) {
                quickest = Some(asked.elapsed().min(quickest.unwrap_or(Duration::MAX)));
            }
            let Ok(Ok(answer)) = answer else {
                strong.connections.failed(&address);
                if watching.as_ref() == Some(&address) {
                    stale_topics.watch_elsewhere.notify_one();
                }
                continue;
            };
            strong.connections.answered(&address);
            let answer = answer.answering::<pb::MetadataRequest>();
            let mut news = false;
            strong.watched.send_if_modified(|watched| {
                news = watched.snapshot.as_mut().is_some_and(|snapshot| Arc::make_mut(snapshot).learn(&answer));
                news
            });
            if news {
                break;
            }
        }
        answer_max = quickest.map_or(answer_max, |took| (2 * took).clamp(DOUBT_ANSWER_MIN, DOUBT_ANSWER_MAX));
        drop(strong);
        tokio::select! {
            () = tokio::time::sleep(REFRESH_INTERVAL) => {}
            () = ended(&mut alive) => return,
        }
    }
}
