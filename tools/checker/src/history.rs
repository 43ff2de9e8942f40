//! Records the events that clients observed, and detects the anomalies that a single event reveals. Anomalies that need
//! the complete history are detected in `judge.rs`.

use std::collections::HashMap;
use std::time::Duration;

use flowstone_protocol::{Offset, PartitionId};

use crate::anomaly::{Anomaly, Findings, Kind};
use crate::ids::{LogId, ValueId};
use crate::marks::{Asked, GroupId, Mark, Marks, ObserverId, View};
use crate::offsets::{OffsetMap, Ranges};
use crate::transactions::{Progress, TransactionEnd, TransactionId};

/// Identifies a producer in a [`History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SenderId(pub(crate) u32);

/// Identifies a consumer in a [`History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ReaderId(pub(crate) u32);

/// Delivery guarantees that the checker expects for a producer's records, such as idempotence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SenderKind {
    /// Whether the cluster must store each value once, and all values in the order in which they were sent.
    pub idempotent: bool,
    /// Whether acknowledged values must survive all faults. True for `acks=quorum`, provided that the test's faults
    /// leave one replica intact.
    pub durable: bool,
}

impl SenderKind {
    /// Guarantees of an idempotent sender with `acks=quorum`.
    pub const IDEMPOTENT: SenderKind = SenderKind { idempotent: true, durable: true };
    /// Guarantees of a sender with `acks=quorum` but without idempotence. If it sends a value again, the value may be
    /// stored twice and out of order.
    pub const PLAIN: SenderKind = SenderKind { idempotent: false, durable: true };
    /// Guarantees of a sender with `acks=leader` or without acknowledgements. Acknowledged values may be lost.
    pub const LOSSY: SenderKind = SenderKind { idempotent: false, durable: false };
}

/// Isolation level of a reader, which determines the records that it receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// The reader receives all records below the high watermark, including those of open and aborted transactions.
    ReadUncommitted,
    /// The reader receives only records outside of transactions and records of committed transactions.
    ReadCommitted,
}

/// Content of a record that a reader received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observed {
    /// The record is an intact copy of the test value with this id.
    Value(ValueId),
    /// A record that no client could have written, such as a corrupted one. The string says what is wrong with it.
    Phantom(String),
    /// The record was written by another program that uses the same topic.
    Other,
}

/// Outcome of a send, as far as the client knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Pending,
    Acknowledged,
    Failed,
    Unknown,
}

/// A value that was sent, the outcome of the send, and where readers received the value.
#[derive(Clone, Debug)]
pub(crate) struct Send {
    pub(crate) sender: SenderId,
    pub(crate) log: LogId,
    pub(crate) transaction: Option<TransactionId>,
    pub(crate) outcome: Outcome,
    /// Whether the sender had already been fenced when it sent the value.
    pub(crate) fenced: bool,
    /// Whether a `ReadCommitted` reader received the value.
    pub(crate) seen_committed: bool,
    /// Lowest offset at which a correct log may store the sent value. When the value was sent, clients already knew
    /// that all lower offsets of the partition were committed.
    floor: i64,
    /// When the send was acknowledged, in milliseconds since the run began.
    pub(crate) acknowledged_after_ms: u32,
    /// Offset at which the cluster acknowledged storing the sent value. -1 if the send was not acknowledged.
    acknowledged_at: i64,
    /// First offset at which a reader received the value. -1 if no reader has received it.
    seen_at: i64,
}

impl Send {
    pub(crate) fn acknowledged_at(&self) -> Option<i64> {
        (self.outcome == Outcome::Acknowledged).then_some(self.acknowledged_at)
    }

    pub(crate) fn seen_at(&self) -> Option<i64> {
        (self.seen_at >= 0).then_some(self.seen_at)
    }
}

/// A range of offsets that a consumer advanced over without receiving any record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Gap {
    pub(crate) from: i64,
    /// Exclusive end of the offset range that a consumer skipped: the offset at which the consumer continued.
    pub(crate) to: i64,
    pub(crate) reader: ReaderId,
}

/// What clients know about a partition's log.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    pub(crate) topic: String,
    pub(crate) partition: PartitionId,
    pub(crate) values: OffsetMap,
    pub(crate) gaps: Vec<Gap>,
    /// Offset ranges that consumers have read through. The range that a consumer is still reading is missing here until
    /// that consumer seeks or is reassigned.
    pub(crate) covered: Ranges,
    /// Offset ranges that `ReadCommitted` consumers have read through. The range that a consumer is still reading is
    /// missing here until that consumer seeks or is reassigned.
    pub(crate) covered_committed: Ranges,
    /// Offset below which records may have been deleted on purpose. All records from this offset on must still exist.
    pub(crate) trimmed: i64,
    pub(crate) fully_read: bool,
    /// Exclusive end of the offsets known to be committed, judging by quorum acknowledgements, consumed records and
    /// reported high watermarks.
    committed_end: i64,
    /// Exclusive end of the offsets that readers with `ReadCommitted` have received.
    stable_end: i64,
    /// Number of sends to this partition that are still in flight.
    open: u64,
    /// Time at which the partition's current write outage began. During an outage, sends are attempted but none is
    /// acknowledged. `None` if there is no outage.
    waiting_since: Option<Duration>,
    pub(crate) longest_gap: Duration,
}

impl Log {
    pub(crate) fn anomaly(&self, kind: Kind, offset: Option<i64>, detail: String) -> Anomaly {
        let offset = offset.map(Offset::new);
        Anomaly { kind, topic: self.topic.clone(), partition: self.partition, offset, detail }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Sender {
    pub(crate) kind: SenderKind,
    fenced: bool,
}

/// Range of offsets that a consumer has advanced through in one partition. The range begins at the last seek, or where
/// the partition was last assigned to the consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Session {
    pub(crate) from: i64,
    pub(crate) position: i64,
}

#[derive(Clone, Debug)]
pub(crate) struct Reader {
    pub(crate) isolation: Isolation,
    pub(crate) sessions: HashMap<LogId, Session>,
}

/// A range of input offsets that a consume-transform-produce pipeline claims to have processed. Each of these offsets
/// must have contributed to an output value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Consumed {
    pub(crate) source: LogId,
    pub(crate) from: i64,
    pub(crate) to: i64,
}

/// An output value that was computed from the offsets `from..to` of the log `source`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Derived {
    pub(crate) value: ValueId,
    pub(crate) source: LogId,
    pub(crate) from: i64,
    pub(crate) to: i64,
}

/// Everything that clients observed, in the order in which it happened. The documentation of the crate has an example.
///
/// The methods panic if they are given an id from another `History`, or if a second outcome is recorded for the same
/// send.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub(crate) logs: Vec<Log>,
    log_by_name: HashMap<(String, PartitionId), LogId>,
    pub(crate) senders: Vec<Sender>,
    pub(crate) sends: Vec<Send>,
    pub(crate) readers: Vec<Reader>,
    pub(crate) transactions: Vec<Progress>,
    pub(crate) derived: Vec<Derived>,
    pub(crate) consumed: Vec<Consumed>,
    pub(crate) reads: u64,
    marks: Marks,
    groups: u32,
    observers: u32,
    pub(crate) findings: Findings,
}

impl History {
    /// Creates an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the id under which this test history tracks a topic partition. Adds the partition if it is new.
    pub fn log(&mut self, topic: &str, partition: PartitionId) -> LogId {
        let next = LogId(index(self.logs.len()));
        let id = *self.log_by_name.entry((topic.to_owned(), partition)).or_insert(next);
        if id == next {
            self.logs.push(Log {
                topic: topic.to_owned(),
                partition,
                values: OffsetMap::default(),
                gaps: Vec::new(),
                covered: Ranges::default(),
                covered_committed: Ranges::default(),
                trimmed: 0,
                fully_read: false,
                committed_end: 0,
                stable_end: 0,
                open: 0,
                waiting_since: None,
                longest_gap: Duration::ZERO,
            });
        }
        id
    }

    /// Registers a producer and returns its id. The caller must then record the producer's values with
    /// [`send`](Self::send), in the order in which the producer sends them.
    pub fn sender(&mut self, kind: SenderKind) -> SenderId {
        self.senders.push(Sender { kind, fenced: false });
        SenderId(index(self.senders.len() - 1))
    }

    /// Records that `sender` is about to send a value. Returns the value's id. `at` is the time since the run began.
    pub fn send(&mut self, sender: SenderId, log: LogId, at: Duration) -> ValueId {
        self.add_send(sender, log, None, at)
    }

    /// Records that `sender` is about to send a value within a transaction. Returns the value's id.
    pub fn send_in(&mut self, transaction: TransactionId, sender: SenderId, log: LogId, at: Duration) -> ValueId {
        self.add_send(sender, log, Some(transaction), at)
    }

    fn add_send(&mut self, sender: SenderId, log: LogId, transaction: Option<TransactionId>, at: Duration) -> ValueId {
        let value = ValueId(self.sends.len() as u64);
        self.sends.push(Send {
            sender,
            log,
            transaction,
            outcome: Outcome::Pending,
            fenced: self.senders[sender.0 as usize].fenced,
            seen_committed: false,
            floor: self.logs[log.0 as usize].committed_end,
            acknowledged_after_ms: 0,
            acknowledged_at: -1,
            seen_at: -1,
        });
        let log = &mut self.logs[log.0 as usize];
        log.open += 1;
        log.waiting_since.get_or_insert(at);
        value
    }

    /// Records that the cluster acknowledged a value, which it stored at `offset`. `at` is the time since the run
    /// began.
    pub fn acknowledged(&mut self, value: ValueId, offset: Offset, at: Duration) {
        let offset = offset.get();
        let send = self.end(value, Outcome::Acknowledged);
        send.acknowledged_at = offset;
        send.acknowledged_after_ms = u32::try_from(at.as_millis()).unwrap_or(u32::MAX);
        let Send { log, sender, floor, .. } = *send;
        let durable = self.senders[sender.0 as usize].kind.durable;
        let log = &mut self.logs[log.0 as usize];
        if durable && offset < floor {
            let detail = format!(
                "value {value} was acknowledged at offset {offset}, and the log was known to end at {floor} before it was sent"
            );
            self.findings.add(log.anomaly(Kind::Regression, Some(offset), detail));
        }
        if durable {
            log.committed_end = log.committed_end.max(offset.saturating_add(1));
        }
        if let Some(since) = log.waiting_since {
            log.longest_gap = log.longest_gap.max(at.saturating_sub(since));
        }
        log.waiting_since = (log.open > 0).then_some(at);
    }

    /// Records that a send definitely failed. The value is not stored and never will be.
    pub fn failed(&mut self, value: ValueId) {
        self.end(value, Outcome::Failed);
    }

    /// Records that the outcome of a send is unknown. The value may still be stored later.
    pub fn unknown(&mut self, value: ValueId) {
        self.end(value, Outcome::Unknown);
    }

    fn end(&mut self, value: ValueId, outcome: Outcome) -> &mut Send {
        let send = &mut self.sends[value.0 as usize];
        assert_eq!(send.outcome, Outcome::Pending, "the send of value {value} already has an outcome");
        send.outcome = outcome;
        self.logs[send.log.0 as usize].open -= 1;
        send
    }

    /// Records that all producers stopped at time `at`. Any ongoing write outage is measured up to that time.
    pub fn sending_ended(&mut self, at: Duration) {
        for log in &mut self.logs {
            if let Some(since) = log.waiting_since.take() {
                log.longest_gap = log.longest_gap.max(at.saturating_sub(since));
            }
        }
    }

    /// Records that another producer has fenced the producer `sender`. From now on, the cluster must refuse everything
    /// that `sender` sends.
    pub fn fenced(&mut self, sender: SenderId) {
        self.senders[sender.0 as usize].fenced = true;
    }

    /// Adds a transaction that has just begun. Returns its id.
    pub fn transaction(&mut self) -> TransactionId {
        self.transactions.push(Progress::Open);
        TransactionId(index(self.transactions.len() - 1))
    }

    /// Records that a producer is about to request the commit of a transaction. From now on, readers may receive the
    /// values written in that transaction.
    pub fn committing(&mut self, transaction: TransactionId) {
        self.transactions[transaction.0 as usize] = Progress::Committing;
    }

    /// Records how a transaction ended, as far as its sender knows.
    pub fn transaction_ended(&mut self, transaction: TransactionId, end: TransactionEnd) {
        self.transactions[transaction.0 as usize] = Progress::Ended(end);
    }

    /// Adds a reader. It has no position in any log yet.
    pub fn reader(&mut self, isolation: Isolation) -> ReaderId {
        self.readers.push(Reader { isolation, sessions: HashMap::new() });
        ReaderId(index(self.readers.len() - 1))
    }

    /// Records that a reader continues at the offset `position`. Call this when the reader starts, seeks, or gets a new
    /// partition assignment.
    pub fn assigned(&mut self, reader: ReaderId, log: LogId, position: Offset) {
        let at = position.get();
        let session = Session { from: at, position: at };
        if let Some(before) = self.readers[reader.0 as usize].sessions.insert(log, session) {
            self.leave(reader, log, before);
        }
    }

    /// Records that a reader received the record at `offset`.
    pub fn read(&mut self, reader: ReaderId, log: LogId, offset: Offset, observed: Observed) {
        let at = offset.get();
        self.reads += 1;
        self.pass(reader, log, at);
        let committed = self.readers[reader.0 as usize].isolation == Isolation::ReadCommitted;
        let state = &mut self.logs[log.0 as usize];
        state.committed_end = state.committed_end.max(at.saturating_add(1));
        if committed {
            state.stable_end = state.stable_end.max(at.saturating_add(1));
        }
        match observed {
            Observed::Value(value) => self.see(log, at, value, committed),
            Observed::Phantom(detail) => self.findings.add(state.anomaly(Kind::Phantom, Some(at), detail)),
            Observed::Other => {}
        }
    }

    /// Records that a consumer advanced to `position` without receiving records, for example over a control batch.
    pub fn read_past(&mut self, reader: ReaderId, log: LogId, position: Offset) {
        let session = self.session(reader, log);
        let (from, to) = (session.position, position.get());
        if from < to {
            session.position = to;
            self.logs[log.0 as usize].gaps.push(Gap { from, to, reader });
        }
    }

    fn session(&mut self, reader: ReaderId, log: LogId) -> &mut Session {
        self.readers[reader.0 as usize].sessions.get_mut(&log).expect("a reader reads only its assigned partitions")
    }

    /// Advances a consumer's position past the record at offset `at`. Notes any skipped offsets, and reports an anomaly
    /// if the consumer went backwards.
    fn pass(&mut self, reader: ReaderId, log: LogId, at: i64) {
        let session = self.session(reader, log);
        let Session { from, position } = *session;
        session.position = at.saturating_add(1);
        if at < position {
            session.from = at;
            self.leave(reader, log, Session { from, position });
            let state = &self.logs[log.0 as usize];
            let detail = format!("reader {} was at offset {position} and received offset {at}", reader.0);
            self.findings.add(state.anomaly(Kind::NonMonotonicRead, Some(at), detail));
        } else if at > position {
            self.logs[log.0 as usize].gaps.push(Gap { from: position, to: at, reader });
        }
    }

    /// Records that a consumer has read through the offset range `passed`. Called when the consumer leaves this range
    /// by seeking or by a new assignment.
    fn leave(&mut self, reader: ReaderId, log: LogId, passed: Session) {
        let log = &mut self.logs[log.0 as usize];
        log.covered.add(passed.from, passed.position);
        if self.readers[reader.0 as usize].isolation == Isolation::ReadCommitted {
            log.covered_committed.add(passed.from, passed.position);
        }
    }

    fn see(&mut self, log: LogId, at: i64, value: ValueId, committed: bool) {
        let state = &mut self.logs[log.0 as usize];
        let Some(send) = self.sends.get_mut(value.0 as usize) else {
            let detail = format!("value {value}, which was never sent");
            return self.findings.add(state.anomaly(Kind::Phantom, Some(at), detail));
        };
        if send.log != log {
            let detail = format!("value {value}, which was sent to another partition");
            return self.findings.add(state.anomaly(Kind::Phantom, Some(at), detail));
        }
        if committed && !send.seen_committed {
            send.seen_committed = true;
            if send.transaction.is_some_and(|id| self.transactions[id.0 as usize] == Progress::Open) {
                let detail = format!("value {value} was read before the commit of its transaction was requested");
                self.findings.add(state.anomaly(Kind::PreCommittedRead, Some(at), detail));
            }
        }
        match state.values.insert(at, value) {
            Ok(()) => match send.seen_at() {
                None => send.seen_at = at,
                Some(first) if self.senders[send.sender.0 as usize].kind.idempotent => {
                    let detail = format!("value {value} was read at offset {first} and at offset {at}");
                    self.findings.add(state.anomaly(Kind::Duplicate, Some(at), detail));
                }
                Some(_) => {}
            },
            Err(there) if there == value => {}
            Err(there) => {
                let detail = format!("both value {there} and value {value} were read at this offset");
                self.findings.add(state.anomaly(Kind::InconsistentOffsets, Some(at), detail));
                if send.seen_at < 0 {
                    send.seen_at = at;
                }
            }
        }
    }

    /// Records that the partition's records below the offset `log_start` were deleted on purpose, and so may be
    /// missing.
    pub fn trimmed(&mut self, log: LogId, log_start: Offset) {
        let log = &mut self.logs[log.0 as usize];
        log.trimmed = log.trimmed.max(log_start.get());
    }

    /// Records that a partition permanently lost a majority of its replicas, and was forced to continue from a single
    /// surviving replica. That replica's log ends at `end`.
    ///
    /// - Values at or above `end` may be missing, or may appear again at another offset.
    /// - All guarantees still hold for values below `end`.
    /// - Readers that were beyond `end` continue at `end`.
    ///
    /// If an offset query was sent before this recovery, the caller must not pass its response to [`told`](Self::told).
    pub fn recovered(&mut self, log: LogId, end: Offset) {
        let at = end.get();
        let state = &mut self.logs[log.0 as usize];
        state.values.cut(at);
        state.covered.cut(at);
        state.covered_committed.cut(at);
        state.gaps.retain(|gap| gap.from < at);
        for gap in &mut state.gaps {
            gap.to = gap.to.min(at);
        }
        state.committed_end = state.committed_end.min(at);
        state.stable_end = state.stable_end.min(at);
        for mark in [Mark::HighWatermark, Mark::LastStableOffset] {
            self.marks.forget(log, mark);
        }
        for reader in &mut self.readers {
            if let Some(session) = reader.sessions.get_mut(&log) {
                session.from = session.from.min(at);
                session.position = session.position.min(at);
            }
        }
        for send in self.sends.iter_mut().filter(|send| send.log == log) {
            send.floor = send.floor.min(at);
            if send.outcome == Outcome::Acknowledged && send.acknowledged_at >= at {
                send.outcome = Outcome::Unknown;
                send.acknowledged_at = -1;
            }
            if send.seen_at >= at {
                send.seen_at = -1;
                send.seen_committed = false;
            }
        }
    }

    /// Records that a consumer has read the whole partition. Call this only for a read that took place after all
    /// injected faults had ended and all sends had an outcome.
    pub fn fully_read(&mut self, log: LogId) {
        self.logs[log.0 as usize].fully_read = true;
    }

    /// Adds a consumer group whose committed offsets are checked. Returns its id.
    pub fn group(&mut self) -> GroupId {
        self.groups += 1;
        GroupId(self.groups)
    }

    /// Adds a client that queries offsets such as the high watermark, one request at a time. Returns its id.
    pub fn observer(&mut self) -> ObserverId {
        self.observers += 1;
        ObserverId(self.observers)
    }

    /// Records that a client is about to query an offset, such as the high watermark. `mark` says which offset, and
    /// `view` is the query's consistency level. Returns a token. When the response arrives, pass the token and the
    /// response to [`told`](Self::told), which checks the result.
    pub fn ask(&self, log: LogId, mark: Mark, view: View) -> Asked {
        let state = &self.logs[log.0 as usize];
        let known = self.marks.known(log, mark, view);
        let floor = match (view, mark) {
            (View::Fresh, Mark::HighWatermark) => known.max(state.committed_end),
            (View::Fresh, Mark::LastStableOffset) => known.max(state.stable_end),
            _ => known,
        };
        Asked { log, mark, view, floor }
    }

    /// Records the response to an offset query, and checks that the offset has not decreased.
    pub fn told(&mut self, asked: Asked, offset: Offset) {
        let Asked { log, mark, view, floor } = asked;
        let offset = offset.get();
        if offset < floor {
            let detail = format!("the {} was {floor} before the request, but was reported as {offset}", mark.name());
            let anomaly = self.logs[log.0 as usize].anomaly(Kind::Regression, Some(offset), detail);
            self.findings.add(anomaly);
        }
        if mark == Mark::HighWatermark {
            let state = &mut self.logs[log.0 as usize];
            state.committed_end = state.committed_end.max(offset);
        }
        self.marks.raise(log, mark, view, offset);
        // Later answers with `View::Fresh` must not be lower than this one, even if it came from a replica that is
        // behind.
        self.marks.raise(log, mark, View::Fresh, offset);
    }

    /// Records that the offset named by `mark` was lowered on purpose, as when a consumer group resets its committed
    /// offsets. The checker then does not report the decrease as an anomaly.
    pub fn set_back(&mut self, log: LogId, mark: Mark) {
        self.marks.forget(log, mark);
    }

    /// Adds an anomaly that the caller detected itself, such as a stuck partition, or a state machine that differs from
    /// a replay of its log.
    pub fn report(&mut self, kind: Kind, log: LogId, offset: Option<Offset>, detail: impl Into<String>) {
        let anomaly = self.logs[log.0 as usize].anomaly(kind, offset.map(Offset::get), detail.into());
        self.findings.add(anomaly);
    }

    /// Returns the values that readers received at the offsets from `from` to `to` (exclusive), ordered by offset.
    pub fn values(&self, log: LogId, from: Offset, to: Offset) -> impl Iterator<Item = (Offset, ValueId)> {
        let values = &self.logs[log.0 as usize].values;
        values.range(from.get(), to.get()).map(|(offset, value)| (Offset::new(offset), value))
    }

    /// Returns whether a reader with `ReadCommitted` has received this value.
    pub fn is_read_committed(&self, value: ValueId) -> bool {
        self.sends[value.0 as usize].seen_committed
    }

    /// Returns the number of values that were sent so far.
    pub fn sends(&self) -> u64 {
        self.sends.len() as u64
    }
}

/// Converts a vector index to a 32-bit id. The narrower type saves memory for each recorded send.
fn index(number: usize) -> u32 {
    u32::try_from(number).expect("every count in a history is below 2^32")
}
