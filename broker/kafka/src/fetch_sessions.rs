//! The fetch sessions (KIP-227) of all Kafka listeners of a broker, and their metrics.
//!
//! A session is only a cache. After any error of a session, clients send a request with all their partitions.

mod cache;
mod partitions;

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use flowstone_broker_node::node::Node;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{FetchRequest, FetchResponse};
use flowstone_protocol::TopicName;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use uuid::Uuid;

use self::cache::Cache;
pub(crate) use self::cache::Fetcher;
pub(crate) use self::partitions::SessionPartitions;

/// The session id that stands for no session.
const NO_SESSION: i32 = 0;

/// Holds a session's partitions between two requests. Empty during a request, and for good if a request was cancelled.
/// Locked only to take the partitions out or to put them back.
type Shelf = Arc<Mutex<Option<SessionPartitions>>>;

/// The fetch sessions of a broker.
pub struct FetchSessions {
    /// Locked only for one call of the cache. The partitions of sessions are built, changed and dropped outside.
    cache: Mutex<Cache<Shelf>>,
    /// Maximum number of partitions in one session.
    session_partitions_max: usize,
    sessions: Gauge,
    partitions: Gauge,
    evicted: Counter,
    refused: Counter,
    /// Number of partitions that `Fetch` requests have visited, with or without a session.
    pub(crate) visited: Counter,
}

/// A session while one of its requests is handled. The session cannot continue unless [`Self::suspend`] is called.
pub(crate) struct Resumed {
    shelf: Shelf,
    pub(crate) partitions: SessionPartitions,
}

impl Resumed {
    /// Makes the session available to its next request.
    pub(crate) fn suspend(self) {
        *self.shelf.lock() = Some(self.partitions);
    }
}

impl FetchSessions {
    /// Creates an empty set of sessions, and adds its metrics to the broker's registry.
    pub fn new(node: &Node) -> Self {
        let kafka = &node.config.kafka;
        let new = Self {
            cache: Mutex::new(Cache::new(kafka.fetch_sessions, kafka.fetch_session_partitions)),
            session_partitions_max: node.config.limits.fetch_partitions,
            sessions: Gauge::default(),
            partitions: Gauge::default(),
            evicted: Counter::default(),
            refused: Counter::default(),
            visited: Counter::default(),
        };
        node.metrics.register(|registry| {
            registry.register("kafka_fetch_sessions", "Fetch sessions of Kafka clients", new.sessions.clone());
            let help = "Partitions in all fetch sessions";
            registry.register("kafka_fetch_session_partitions", help, new.partitions.clone());
            let help = "Fetch sessions that were removed to make space for others";
            registry.register("kafka_fetch_sessions_evicted", help, new.evicted.clone());
            let help = "Requests that could not open or enlarge a fetch session because of the limits";
            registry.register("kafka_fetch_sessions_refused", help, new.refused.clone());
            let help = "Partitions that the fetches of Kafka clients have examined";
            registry.register("kafka_fetch_visited_partitions", help, new.visited.clone());
        });
        new
    }

    /// Opens a session with the partitions of `request`, which `response` answers. Returns the session's id, or 0 if
    /// the limits allow no session.
    pub(crate) fn open(&self, fetcher: Fetcher<'_>, request: &FetchRequest, response: &FetchResponse) -> i32 {
        let (id, shelf) = (random_id(), Shelf::default());
        let open = |cache: &mut Cache<Shelf>| {
            cache.open(id, fetcher, partition_count(request), Arc::clone(&shelf), Instant::now())
        };
        if !(self.may_keep(request) && self.admit(open)) {
            return NO_SESSION;
        }
        let answers = response.responses.iter().flat_map(|topic| &topic.partitions);
        Resumed { shelf, partitions: SessionPartitions::new(request, answers) }.suspend();
        id
    }

    /// Continues the session that `request` names, and applies the request's changes to its partitions.
    ///
    /// # Errors
    /// The error code of the response. A session that outgrows a limit is closed, and reported as not found.
    pub(crate) fn resume(&self, fetcher: Fetcher<'_>, request: &FetchRequest) -> Result<Resumed, ErrorCode> {
        let (id, now) = (request.session_id, Instant::now());
        let shelf = Arc::clone(self.cache.lock().resume(id, request.session_epoch, fetcher, now)?);
        // The client cannot have received the response to the previous request.
        let mut partitions = shelf.lock().take().ok_or(ErrorCode::INVALID_FETCH_SESSION_EPOCH)?;
        if self.may_keep(request) {
            partitions.update(request);
            let count = partitions.entries.len();
            if count <= self.session_partitions_max && self.admit(|cache| cache.resize(id, count, now)) {
                return Ok(Resumed { shelf, partitions });
            }
        }
        self.close(fetcher, id);
        Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)
    }

    /// Closes the session `id`, if it exists and belongs to the principal of `fetcher`.
    pub(crate) fn close(&self, fetcher: Fetcher<'_>, id: i32) {
        if id != NO_SESSION {
            self.change(|cache| cache.close(id, fetcher.principal));
        }
    }

    /// Returns whether a session may store the partitions of `request`. Names that no topic can have would make the
    /// memory of a partition unbounded.
    fn may_keep(&self, request: &FetchRequest) -> bool {
        partition_count(request) <= self.session_partitions_max
            && request.topics.iter().all(|topic| topic.topic.len() <= TopicName::BYTES_MAX)
    }

    /// Runs a change that needs space in the cache, and counts its outcome. Returns whether there was space.
    fn admit(&self, change: impl FnOnce(&mut Cache<Shelf>) -> Option<Vec<Shelf>>) -> bool {
        let Some(evicted) = self.change(change) else {
            self.refused.inc();
            return false;
        };
        self.evicted.inc_by(evicted.len() as u64);
        true
    }

    /// Changes the cache, and updates the gauges.
    fn change<R>(&self, change: impl FnOnce(&mut Cache<Shelf>) -> R) -> R {
        let mut cache = self.cache.lock();
        let result = change(&mut cache);
        self.sessions.set(cache.sessions() as i64);
        self.partitions.set(cache.partitions() as i64);
        result
    }
}

impl fmt::Debug for FetchSessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FetchSessions").field("sessions", &self.sessions.get()).finish_non_exhaustive()
    }
}

/// Returns the number of partitions that `request` names, without those that it forgets.
pub(crate) fn partition_count(request: &FetchRequest) -> usize {
    request.topics.iter().map(|topic| topic.partitions.len()).sum()
}

/// Returns a positive id. It is random, so that a client from before a restart does not continue another's session.
fn random_id() -> i32 {
    (Uuid::new_v4().as_fields().0 >> 1).max(1).cast_signed()
}
