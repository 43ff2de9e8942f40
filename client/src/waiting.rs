//! Tracks what a client is blocked on, and notifies the application of each wait that lasts at least one second.
//!
//! Each operation that may block on something external holds a [`Waiting`] handle, and uses the handle to record the
//! reason for its wait. A background task runs as long as any wait is recorded, and checks the waits on a timer. A wait
//! that starts or ends does not wake that task, so short waits are cheap.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::error::{Error, ErrorCode};
use crate::locked;
use crate::quota_kind::QuotaKind;

/// How long an operation may be blocked before the application is told what it is waiting for.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// Interval between checks for operations that have been blocked long enough to notify the application.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Minimum interval between two identical "waiting for" reports.
const REPEAT_EVERY: Duration = Duration::from_secs(60);
/// Maximum number of recent "waiting for" messages that are remembered in order to suppress duplicates. While this many
/// are remembered, no new message is reported.
const REPORTS_MAX: usize = 256;
/// Maximum gap between two throttling pauses that still count as one wait. The reported length of that wait is the sum
/// of its pauses.
const PAUSES_ADDED_WITHIN: Duration = Duration::from_secs(5);

/// Notice that the client has been blocked for at least one second, and on what. Its [`Display`](fmt::Display) form is
/// a human-readable sentence without a full stop:
///
/// ```text
/// waiting for a broker: cannot reach the broker at 127.0.0.1:7070: Connection refused (os error 111); is it running?
/// waiting for a leader of partition 3 of topic orders
/// ```
///
/// See [`ClientBuilder::on_wait`](crate::ClientBuilder::on_wait).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Wait {
    /// What the client waits for.
    pub what: WaitFor,
    /// The last error that prolonged the wait; `None` if there was none.
    pub cause: Option<Error>,
    /// How long the client has been waiting so far.
    pub elapsed: Duration,
}

/// What a client may wait for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum WaitFor {
    /// Waiting for a broker to accept a connection or to respond.
    #[non_exhaustive]
    Broker {
        /// `HOST:PORT` of the broker. Several addresses, separated by commas, if any of these brokers may answer.
        address: String,
    },
    /// Waiting for a partition to have a leader that is ready to serve it.
    #[non_exhaustive]
    Leader {
        /// Topic of the partition.
        topic: String,
        /// Number of the partition.
        partition: i32,
    },
    /// Waiting for the coordinator of a consumer group.
    #[non_exhaustive]
    GroupCoordinator {
        /// Name of the consumer group.
        group: String,
    },
    /// Waiting for the coordinator of a transactional id.
    #[non_exhaustive]
    TransactionCoordinator {
        /// The transactional id whose coordinator is awaited.
        transactional_id: String,
    },
    /// A group member is waiting to be assigned partitions: other members own them all, or are still releasing them.
    #[non_exhaustive]
    Assignment {
        /// Name of the consumer group.
        group: String,
    },
    /// A `read_committed` consumer is waiting for an open transaction to end. It cannot read past the transaction's
    /// first record until then.
    #[non_exhaustive]
    OpenTransaction {
        /// Topic of the partition.
        topic: String,
        /// Number of the partition.
        partition: i32,
    },
    /// Waiting for the end of a transaction that has pending offset commits for a consumer group. The group's offsets
    /// are unknown until then.
    #[non_exhaustive]
    GroupTransaction {
        /// Name of the consumer group.
        group: String,
    },
    /// Waiting for the previous transaction of a transactional id to complete: its markers are still being written.
    #[non_exhaustive]
    PreviousTransaction {
        /// The transactional id whose previous transaction has not completed yet.
        transactional_id: String,
    },
    /// Waiting for free space in a producer's buffer.
    #[non_exhaustive]
    BufferSpace {
        /// Total size of the producer's buffer, in bytes.
        buffer_bytes: usize,
    },
    /// A broker slows down a producer or consumer, because its user or its IP address has reached a quota.
    #[non_exhaustive]
    Quota {
        /// `HOST:PORT` of the broker.
        address: String,
        /// Quota that is assumed to be exceeded: produced bytes for a producer, consumed bytes for a consumer. Brokers
        /// do not report which quota was exceeded, so the real cause may be the request quota.
        kind: QuotaKind,
    },
    /// Waiting for the broker that coordinates the schema registry.
    #[non_exhaustive]
    SchemaRegistry {},
    /// A queue delivers nothing from one partition for now. Its other partitions go on.
    #[non_exhaustive]
    QueuePartition {
        /// Name of the queue.
        queue: String,
        /// Topic of the partition.
        topic: String,
        /// Number of the partition.
        partition: i32,
    },
}

impl fmt::Display for WaitFor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broker { address } => write!(f, "the broker at {address} to answer"),
            Self::Leader { topic, partition } => write!(f, "a leader of partition {partition} of topic {topic}"),
            Self::GroupCoordinator { group } => write!(f, "the coordinator of group {group}"),
            Self::TransactionCoordinator { transactional_id } => {
                write!(f, "the coordinator of transactional id {transactional_id}")
            }
            Self::SchemaRegistry {} => f.write_str("the schema registry"),
            Self::QueuePartition { queue, topic, partition } => {
                write!(f, "queue {queue} to deliver partition {partition} of topic {topic}")
            }
            Self::Assignment { group } => write!(f, "partitions of group {group}: its other members have them all"),
            Self::OpenTransaction { topic, partition } => {
                write!(f, "an open transaction to end: it holds up partition {partition} of topic {topic}")
            }
            Self::GroupTransaction { group } => {
                write!(f, "an open transaction to end: it holds offsets of group {group}")
            }
            Self::PreviousTransaction { transactional_id } => {
                write!(f, "the previous transaction of {transactional_id} to end")
            }
            Self::BufferSpace { buffer_bytes } => {
                write!(f, "free space in the producer's buffer of {buffer_bytes} bytes")
            }
            Self::Quota { address, kind } => write!(
                f,
                "the quota `{kind}` or `requests` at the broker at {address}, or the rate of a space: `flowstone quota list` \
                 and `flowstone space describe` show the limits"
            ),
        }
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.what, &self.cause) {
            // The cause already names the address.
            (WaitFor::Broker { .. }, Some(cause)) if cause.is_unreachable() => {
                write!(f, "waiting for a broker: {cause}")
            }
            // The brokers do answer, and all with the same cause.
            (WaitFor::Broker { .. }, Some(cause)) if cause.code() == ErrorCode::StorageFailed => {
                write!(f, "waiting for the cluster's storage: {}", cause.message())
            }
            (what, Some(cause)) => write!(f, "waiting for {what} ({})", cause.message()),
            (what, None) => write!(f, "waiting for {what}"),
        }
    }
}

/// The application's `on_wait` callback, invoked for each [`Wait`].
#[derive(Clone)]
pub(crate) struct OnWait(Arc<dyn Fn(&Wait) + Send + Sync>);

impl OnWait {
    pub(crate) fn new(tell: impl Fn(&Wait) + Send + Sync + 'static) -> Self {
        Self(Arc::new(tell))
    }
}

impl fmt::Debug for OnWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OnWait")
    }
}

/// Everything that a client is waiting for at the moment.
#[derive(Debug)]
pub(crate) struct Waits {
    on_wait: Option<OnWait>,
    runtime: tokio::runtime::Handle,
    /// The currently blocked operations. The lock is never held while the application's callback runs.
    noted: Mutex<Noted>,
}

#[derive(Debug, Default)]
struct Noted {
    entries: HashMap<u64, Entry>,
    /// Pauses that brokers imposed to throttle this client, by broker and kind of quota. Each value holds the total
    /// duration of the pauses, and the time at which the broker last reported a pause.
    pauses: HashMap<WaitFor, (Duration, Instant)>,
    /// Sum of all pauses that brokers have imposed on this client's producers.
    writes_throttled: Duration,
    next_id: u64,
    /// Whether the background task that reports long waits to the application is running.
    is_watched: bool,
    /// Recent "waiting for" messages and when each was sent to the application, used to suppress duplicates.
    said: HashMap<String, Instant>,
}

#[derive(Debug)]
struct Entry {
    since: Instant,
    what: WaitFor,
    cause: Option<Error>,
    /// Time since which the application has had other records to process, so that this wait continues without blocking
    /// it. `None` while the application is blocked. One second after this time, the client stops reporting the wait.
    set_aside: Option<Instant>,
}

impl Waits {
    /// Creates an empty tracker of blocked operations. Must be called within a Tokio runtime.
    pub(crate) fn new(on_wait: Option<OnWait>) -> Arc<Self> {
        Arc::new(Self { on_wait, runtime: tokio::runtime::Handle::current(), noted: Mutex::default() })
    }

    /// Returns whether long waits are reported at all, through the `on_wait` callback or the log. If not, callers can
    /// skip requests whose sole purpose is to diagnose a wait.
    pub(crate) fn are_reported(&self) -> bool {
        self.on_wait.is_some() || tracing::enabled!(tracing::Level::INFO)
    }

    /// Returns a handle with which an operation reports what it is blocked on. The wait is timed from now. Nothing is
    /// reported until [`Waiting::note`] has recorded the reason for the wait.
    pub(crate) fn begin(self: &Arc<Self>) -> Waiting {
        Waiting { waits: self.clone(), id: None, since: Some(Instant::now()) }
    }

    /// Returns a handle with which an operation reports what it is blocked on. The wait is timed from the first call of
    /// [`Waiting::note`], not from now.
    pub(crate) fn later(self: &Arc<Self>) -> Waiting {
        Waiting { waits: self.clone(), id: None, since: None }
    }

    /// Records that the broker at `address` has paused a stream for `throttled_ms`, because of a quota. The pauses are
    /// reported when they add up to a second.
    pub(crate) fn throttled(self: &Arc<Self>, address: &impl fmt::Display, kind: QuotaKind, throttled_ms: u32) {
        let (mut noted, now) = (locked(&self.noted), Instant::now());
        if kind == QuotaKind::BytesIn {
            noted.writes_throttled += Duration::from_millis(throttled_ms.into());
        }
        let what = WaitFor::Quota { address: address.to_string(), kind };
        let (sum, last) = noted.pauses.entry(what).or_insert((Duration::ZERO, now));
        (*sum, *last) = (*sum + Duration::from_millis(throttled_ms.into()), now);
        self.start_watching(&mut noted);
    }

    pub(crate) fn writes_throttled(&self) -> Duration {
        locked(&self.noted).writes_throttled
    }

    fn start_watching(self: &Arc<Self>, noted: &mut Noted) {
        if !std::mem::replace(&mut noted.is_watched, true) {
            self.runtime.spawn(self.clone().watch());
        }
    }

    /// Periodically reports operations that have been blocked for at least a second. Returns when none is blocked.
    async fn watch(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let due = {
                let mut noted = locked(&self.noted);
                if noted.entries.is_empty() && noted.pauses.is_empty() {
                    noted.is_watched = false;
                    return;
                }
                noted.due(Instant::now())
            };
            for wait in due {
                tracing::info!("{wait}");
                if let Some(OnWait(tell)) = &self.on_wait {
                    tell(&wait);
                }
            }
        }
    }
}

impl Noted {
    /// Returns the client's long waits that are due to be reported, longest first.
    fn due(&mut self, now: Instant) -> Vec<Wait> {
        let lasted = |since: Instant| now.saturating_duration_since(since);
        self.said.retain(|_, at| lasted(*at) < REPEAT_EVERY);
        let mut due: Vec<Wait> = self
            .entries
            .values()
            .filter(|entry| lasted(entry.since) >= SILENCE_MAX)
            .filter(|entry| entry.set_aside.is_none_or(|since| lasted(since) < SILENCE_MAX))
            .map(|entry| Wait { what: entry.what.clone(), cause: entry.cause.clone(), elapsed: lasted(entry.since) })
            .collect();
        self.pauses.retain(|what, (sum, last)| {
            if *sum >= SILENCE_MAX {
                due.push(Wait { what: what.clone(), cause: None, elapsed: *sum });
            }
            *sum < SILENCE_MAX && lasted(*last) < PAUSES_ADDED_WITHIN
        });
        due.sort_by_key(|wait| std::cmp::Reverse(wait.elapsed));
        due.retain(|wait| {
            let sentence = wait.to_string();
            let is_new = self.said.len() < REPORTS_MAX && !self.said.contains_key(&sentence);
            if is_new {
                self.said.insert(sentence, now);
            }
            is_new
        });
        due
    }
}

/// Handle through which a blocked client operation reports what it is waiting for. To report the end of the wait, drop
/// the handle or call [`over`](Self::over).
#[derive(Debug)]
pub(crate) struct Waiting {
    waits: Arc<Waits>,
    /// Key of this operation in the client's table of blocked operations (`Waits`); `None` until the operation has
    /// recorded what it is waiting for.
    id: Option<u64>,
    /// Start time of the wait, as set by `Waits::begin`. If `None`, the wait starts with the first call of `note`.
    since: Option<Instant>,
}

impl Waiting {
    /// Records what the operation is waiting for, and the error that causes the wait, if any. Does not reset the wait's
    /// elapsed time.
    pub(crate) fn note(&mut self, what: WaitFor, cause: Option<Error>) {
        let mut noted = locked(&self.waits.noted);
        match self.id.and_then(|id| noted.entries.get_mut(&id)) {
            Some(entry) => (entry.what, entry.cause) = (what, cause),
            None => {
                let id = noted.next_id;
                noted.next_id += 1;
                let since = self.since.take().unwrap_or_else(Instant::now);
                noted.entries.insert(id, Entry { since, what, cause, set_aside: None });
                self.id = Some(id);
            }
        }
        self.waits.start_watching(&mut noted);
    }

    /// Records that the operation failed with `error` and is waiting to retry. `what` is the reason for the wait, as
    /// reported to the application. If `error` says that a partition has no leader, the missing leader is reported
    /// instead.
    pub(crate) fn failed(&mut self, what: WaitFor, error: &Error) {
        self.note(missing(error).unwrap_or(what), Some(error.clone()));
    }

    /// Records that the operation is waiting for an answer from the broker at `address`. Does nothing if the operation
    /// has already recorded an error as the reason why it waits.
    pub(crate) fn asks(&mut self, address: &impl fmt::Display) {
        let has_cause = {
            let noted = locked(&self.waits.noted);
            self.id.and_then(|id| noted.entries.get(&id)).is_some_and(|entry| entry.cause.is_some())
        };
        if !has_cause {
            self.note(WaitFor::Broker { address: address.to_string() }, None);
        }
    }

    /// Records whether the application has other records to process, so that this wait does not block it. Once
    /// `is_set_aside` has been true for a second, the wait is no longer reported. Passing false resumes the reports.
    pub(crate) fn set_aside(&self, is_set_aside: bool) {
        let Some(id) = self.id else { return };
        if let Some(entry) = locked(&self.waits.noted).entries.get_mut(&id) {
            entry.set_aside = is_set_aside.then(|| entry.set_aside.unwrap_or_else(Instant::now));
        }
    }

    /// Ends the wait. The next call of [`note`](Self::note) starts a new one.
    pub(crate) fn over(&mut self) {
        self.since = None;
        if let Some(id) = self.id.take() {
            locked(&self.waits.noted).entries.remove(&id);
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.over();
    }
}

/// Returns what the client must wait for, `WaitFor::Leader`, if `error` says that a partition has no usable leader.
/// Returns `None` for other errors.
fn missing(error: &Error) -> Option<WaitFor> {
    let is_leader = matches!(error.code(), ErrorCode::NoLeader | ErrorCode::NotLeader | ErrorCode::LeaderNotReady);
    let (topic, partition) = (error.topic()?, error.partition()?);
    is_leader.then(|| WaitFor::Leader { topic: topic.to_owned(), partition })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broker() -> WaitFor {
        WaitFor::Broker { address: "h:1".to_owned() }
    }

    fn leader(partition: i32) -> WaitFor {
        WaitFor::Leader { topic: "orders".to_owned(), partition }
    }

    fn said(waits: &Arc<Waits>, now: Instant) -> Vec<String> {
        locked(&waits.noted).due(now).iter().map(ToString::to_string).collect()
    }

    #[tokio::test]
    async fn wait_is_reported_after_a_second_and_once_a_minute() {
        let waits = Waits::new(None);
        let (mut one, mut same, mut other) = (waits.begin(), waits.begin(), waits.begin());
        let began = Instant::now();
        one.note(leader(3), None);
        same.note(leader(3), None);
        assert_eq!(said(&waits, began + SILENCE_MAX / 2), [""; 0]);
        assert_eq!(said(&waits, began + SILENCE_MAX), ["waiting for a leader of partition 3 of topic orders"]);
        other.note(leader(4), None);
        assert_eq!(said(&waits, began + SILENCE_MAX), ["waiting for a leader of partition 4 of topic orders"]);
        assert_eq!(said(&waits, began + REPEAT_EVERY), [""; 0]);
        drop(other);
        assert_eq!(said(&waits, began + SILENCE_MAX + REPEAT_EVERY).len(), 1);
        one.over();
        drop(same);
        assert_eq!(said(&waits, began + 3 * REPEAT_EVERY), [""; 0]);
    }

    #[tokio::test]
    async fn failed_attempt_reports_its_cause() {
        let waits = Waits::new(None);
        let mut waiting = waits.begin();
        waiting.asks(&"h:1");
        let later = Instant::now() + SILENCE_MAX;
        assert_eq!(said(&waits, later), ["waiting for the broker at h:1 to answer"]);
        waiting.failed(broker(), &Error::unreachable("cannot reach the broker at h:1: refused; is it running?"));
        waiting.asks(&"h:2");
        assert_eq!(
            said(&waits, later),
            ["waiting for a broker: cannot reach the broker at h:1: refused; is it running?"]
        );
        waiting.failed(broker(), &Error::new(ErrorCode::NoLeader, "no leader was elected yet").at("orders", 3));
        let leader = "waiting for a leader of partition 3 of topic orders (no leader was elected yet)";
        assert_eq!(said(&waits, later), [leader]);
    }

    #[tokio::test]
    async fn wait_that_is_set_aside_is_not_reported() {
        let waits = Waits::new(None);
        let mut waiting = waits.begin();
        waiting.note(broker(), None);
        waiting.set_aside(true);
        let later = Instant::now() + 2 * SILENCE_MAX;
        assert_eq!(said(&waits, later), [""; 0]);
        waiting.set_aside(false);
        assert_eq!(said(&waits, later).len(), 1);
    }
}
