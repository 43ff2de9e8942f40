//! State machine that tracks the producers and transactions of one partition of an ordinary (not internal) topic.
//!
//! For each producer id, it keeps the epoch, the last five batches, and whether a transaction is open. This state is
//! derived from committed entries alone, so it is the same on every replica and after every restart. The leader also
//! keeps an overlay: the producer state including uncommitted entries, which it needs to validate the next batch. The
//! diagram shows one producer's batches, each as its range of sequence numbers:
//!
//! ```text
//!   committed:  .. [5..7] [8..9]                    from the log, in checkpoints
//!   overlay:    .. [5..7] [8..9] [10..14] [15..15]  the leader's; dropped when it steps down
//!                                                ^ next: 16
//! ```
//!
//! A transaction is open from its first batch in this partition until its commit or abort marker. The marker carries
//! the transaction's producer epoch plus one. Every later batch with an epoch below the marker's is refused. A late
//! batch can therefore neither join the next transaction nor open one that never ends.
//!
//! Under Kafka's transaction protocol version 1, a producer keeps its epoch across transactions, and its sequence
//! numbers continue after a marker. The coordinator numbers such transactions to tell them apart. Batches and markers
//! arrive with their transaction's number, and are appended only if that number is above the last marker's.
//!
//! State is removed in two ways, both determined by the log:
//!
//! - The leader writes an entry that removes producers which have been idle for long ([`ControlType::ProducerExpiry`]).
//! - Beyond `PRODUCERS_MAX` producers, the one that wrote least recently is removed.
//!
//! A producer with an open transaction is never removed. The partition keeps a short summary of each removed producer.
//! The summary lets the partition tell a returning producer that its state has expired. It also lets a producer that
//! uses transaction protocol version 1 continue.
//!
//! The machine also keeps who may append ([`WritersState`]). A mirror's batches are copies, and open no transaction.
//! It remembers the batches of `Requests`, which have no producer.
//! It also holds what queues have delivered of the partition ([`QueueStates`]), because they share its checkpoint.
//!
//! Only the list of aborted transactions may differ between replicas. Each replica compacts its log by itself, and then
//! forgets the aborted transactions whose records it has removed.

mod checkpoint;
mod counts;
mod forgotten;
mod holes;
mod producer;
mod queues;
mod requests;
mod restored;
mod returned;
mod transactions;
mod writers;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_deliveries::QueueStates;
use flowstone_protocol::control::decode_marker;
use flowstone_protocol::internal::ProducersExpired;
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::{
    BatchHeader, ControlType, Error, ErrorCode, Marker, Offset, ProducerId, RaftIndex, Sequence, Timestamp,
    TransactionNumber, WritersState,
};
use flowstone_replication::{Admission, MachineBody, MachineEntry};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{AbortedTransaction, LogStart, QueueHold};
use foldhash::HashMap;
use prost::Message;

pub use counts::TransactionCounts;
use forgotten::{Forgotten, RemovedProducer};
pub use holes::SKIPPED_OFFSETS_MAX;
pub use producer::ActiveProducer;
use producer::{BATCHES_MAX, Batch, Producer, ProducerChange, ahead_of};
pub use queues::{QueueCommand, QueueReply};
use requests::Requests;
use transactions::Transactions;

/// Maximum number of producers that one partition remembers, and of transactions that may be open in it.
pub(crate) const PRODUCERS_MAX: usize = 10_000;
/// Maximum number of aborted transactions that one partition remembers. Every checkpoint contains all of them, some 25
/// bytes each, and must stay small enough for a snapshot transfer.
pub(crate) const ABORTED_MAX: usize = 1 << 20;
/// Maximum number of producers that one log entry removes.
const EXPIRED_AT_ONCE_MAX: usize = 1_000;

/// State machine that tracks the epoch, recent batches and open transaction of each producer that writes to one
/// partition.
#[derive(Debug)]
pub struct Producers {
    committed: Known,
    /// The leader's view of each producer that has uncommitted entries: the committed state with these entries applied.
    /// Used only on the leader.
    overlay: HashMap<ProducerId, Producer>,
    /// Only a leader has it, to expire idle producers.
    idle: Option<Box<IdleSince>>,
    /// Idle time after which the partition discards a producer's state. Not a `Duration`, to keep the struct small.
    expiration_ms: u64,
    /// This leader's last entry about who may append, committed or not; `None` if it has proposed none.
    proposed_writers: Option<Box<WritersState>>,
    /// Whether the partition was created as a mirror. It may have been promoted since.
    began_as_mirror: bool,
    /// Whether the topic was frozen when this replica was opened.
    began_frozen: bool,
    /// How often the topic had come back from its deletion when this replica was opened.
    returns: u32,
    /// What the partition had lost when this replica was opened.
    lost: LostRanges,
    queues: QueueStates,
    requests: Requests,
    /// Published after each change of the committed transactions.
    counts: Arc<TransactionCounts>,
}

/// For each producer, the Raft index of its last entry and when the leader first noticed that entry.
#[derive(Debug, Default)]
struct IdleSince(BTreeMap<ProducerId, (RaftIndex, Timestamp)>);

/// The latest change of the log start offset, as recorded in a control entry. Holds the new log start offset, and the
/// offset after the last deleted record. The two differ if control batches occupy the offsets between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LoggedStart {
    log_start: Offset,
    /// End of the deleted records: one past the offset of the last record before `log_start`.
    records_end: Offset,
}

/// Committed state of a partition's producers. Replicas with the same log have the same state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Known {
    producers: HashMap<ProducerId, Producer>,
    /// Ids of the producers without an open transaction, keyed by the Raft index of each producer's last log entry.
    idle: BTreeMap<RaftIndex, ProducerId>,
    transactions: Transactions,
    forgotten: Forgotten,
    /// Latest log start offset that a control entry has set, and the offset after the last deleted record. `None` if
    /// the log start never moved, or if the control entry does not say where the deleted records ended.
    logged_start: Option<LoggedStart>,
    /// Offset at which the log continues a backup; 0 if it was never restored. No coordinator will end a transaction
    /// that begins below it.
    restored_to: Offset,
    /// The log's last entry about who may append; `None` if there was none.
    writers: Option<Box<WritersState>>,
    /// Number of the topic's last return from a deletion for which the log has marked the producers.
    returns: u32,
}

impl Known {
    fn get(&self, id: ProducerId) -> Option<Cow<'_, Producer>> {
        self.producers.get(&id).map(Cow::Borrowed).or_else(|| self.forgotten.resumed(id).map(Cow::Owned))
    }

    /// Adds a producer from a checkpoint.
    fn insert(&mut self, id: ProducerId, producer: Producer) {
        match producer.open {
            Some(_) if is_injected(Bug::ForgetOpenTransactions) => {}
            Some(first) => self.transactions.open(first, id),
            None => drop(self.idle.insert(producer.last_index, id)),
        }
        self.producers.insert(id, producer);
    }

    fn take(&mut self, said: &ProducerChange) {
        let id = said.id();
        let first = || self.forgotten.resumed(id).unwrap_or_else(Producer::unknown);
        let producer = self.producers.entry(id).or_insert_with(first);
        self.idle.remove(&producer.last_index);
        self.forgotten.remove(id);
        let before = producer.open;
        producer.take(said);
        if producer.open.is_none() {
            self.idle.insert(producer.last_index, id);
        }
        match (before, producer.open, said) {
            (None, Some(first), _) => self.transactions.open(first, id),
            (Some(first), None, ProducerChange::Ended { ended, .. }) => {
                self.transactions.end(first, ended.offset, ended.commit);
            }
            _ => {}
        }
        if self.producers.len() > PRODUCERS_MAX
            && let Some((_, idle)) = self.idle.first_key_value()
        {
            self.forget(*idle);
        }
    }

    /// Forgets state about records below `log_start`, including open transactions whose records were all deleted. Such
    /// a transaction must not hold back the last stable offset: its marker may never come if the log lost acknowledged
    /// entries. If the transaction does continue, its next batch opens it again.
    fn trim(&mut self, log_start: Offset) {
        self.transactions.prune(log_start);
        let is_gone = |(_, id): &(Offset, ProducerId)| {
            let last = self.producers.get(id).and_then(Producer::last);
            last.is_none_or(|batch| batch.last_offset() < log_start)
        };
        let gone: Vec<(Offset, ProducerId)> = self.transactions.open_below(log_start).filter(is_gone).collect();
        for (first, id) in gone {
            self.transactions.forget_before(first);
            if let Some(producer) = self.producers.get_mut(&id) {
                producer.open = None;
                self.idle.insert(producer.last_index, id);
            }
        }
    }

    /// Stores the new log start offset from a control entry of the log. Does nothing unless the new offset is higher
    /// than the stored offset.
    // STORED(0.1.0): Its entries lack `records_end`.
    fn record_log_start(&mut self, LogStart { offset: log_start, records_end }: LogStart) {
        if self.logged_start.is_none_or(|known| log_start > known.log_start) {
            self.logged_start = records_end.map(|records_end| LoggedStart { log_start, records_end });
        }
    }

    /// Removes a producer's state, unless it has an open transaction.
    fn forget(&mut self, id: ProducerId) {
        let Some(producer) = self.producers.get(&id).filter(|producer| producer.open.is_none()) else { return };
        let rest = RemovedProducer::of(producer);
        self.idle.remove(&producer.last_index);
        self.producers.remove(&id);
        self.forgotten.push(id, rest);
    }
}

impl Default for Producers {
    fn default() -> Self {
        Self::new(Self::EXPIRATION)
    }
}

impl Producers {
    /// Default idle time after which a producer is removed.
    pub const EXPIRATION: Duration = Duration::from_secs(24 * 60 * 60);

    /// Returns a state machine without producers. It discards a producer's state once the producer has been idle for
    /// `expiration`.
    pub fn new(expiration: Duration) -> Self {
        Self {
            committed: Known::default(),
            overlay: HashMap::default(),
            idle: None,
            expiration_ms: u64::try_from(expiration.as_millis()).unwrap_or(u64::MAX),
            proposed_writers: None,
            began_as_mirror: false,
            began_frozen: false,
            returns: 0,
            lost: LostRanges::default(),
            queues: QueueStates::default(),
            requests: Requests::default(),
            counts: Arc::default(),
        }
    }

    pub fn counts(&self) -> Arc<TransactionCounts> {
        Arc::clone(&self.counts)
    }

    fn known(&self, id: ProducerId) -> Option<Cow<'_, Producer>> {
        self.overlay.get(&id).map(Cow::Borrowed).or_else(|| self.committed.get(id))
    }

    /// Returns the committed state of all producers, sorted by id.
    pub fn describe(&self) -> Vec<ActiveProducer> {
        let mut all: Vec<_> = self.committed.producers.iter().map(|(id, producer)| producer.describe(*id)).collect();
        all.sort_unstable_by_key(|producer| producer.id);
        all
    }

    /// Decides whether a producer's batch may be appended. `number` identifies the batch's transaction under Kafka's
    /// transaction protocol version 1, where successive transactions share a producer epoch.
    pub fn admit(&self, batch: &BatchHeader, number: Option<TransactionNumber>) -> Admission {
        self.unless_read_only(match batch.is_of_request() {
            true => self.requests.admit(batch),
            false => self.admit_by_producer(batch, number),
        })
    }

    fn admit_by_producer(&self, batch: &BatchHeader, number: Option<TransactionNumber>) -> Admission {
        let id = batch.producer_id;
        if id == ProducerId::NONE {
            return Admission::Append;
        }
        let begins = batch.base_sequence == Sequence::new(0);
        let Some(known) = self.known(id) else {
            return self.admit_unknown(batch, begins);
        };
        if !known.transactional && self.has_outdated_producers() {
            return refuse(
                ErrorCode::Overloaded,
                "the topic has just come back from its deletion; try again".to_owned(),
            );
        }
        if batch.producer_epoch < known.epoch {
            if is_injected(Bug::TakeOldEpochs) {
                return Admission::Append;
            }
            return fenced(batch, known.epoch.get());
        }
        let transactional = batch.attributes.is_transactional();
        if transactional != known.transactional {
            let (is, was) = if transactional { ("", "plainly") } else { ("out", "in transactions") };
            return refuse(
                ErrorCode::InvalidTransactionState,
                format!(
                    "producer {id} sent a batch with{is} a transaction, but has written {was} so far; use another \
                     producer for this batch"
                ),
            );
        }
        if batch.producer_epoch > known.epoch {
            if known.open.is_some() {
                return refuse(
                    ErrorCode::ConcurrentTransactions,
                    format!("the previous transaction of producer {id} is being ended; try again in a moment"),
                );
            }
            return match begins {
                true => self.admit_transaction(transactional),
                false => out_of_order(batch, "a new epoch begins at 0"),
            };
        }
        if number.is_some() && number <= known.ended_number() && !is_injected(Bug::TakeLateBatches) {
            // Either the batch is late, or the number is outdated. The coordinator tells which at the next attempt.
            return refuse(
                ErrorCode::ConcurrentTransactions,
                format!("a transaction of producer {id} ended here while this batch was checked; send it again"),
            );
        }
        if known.may_have_begun_again(batch) {
            return refuse(
                ErrorCode::ProducerExpired,
                format!(
                    "producer {id} sent sequence {} before the topic was deleted, restored or promoted, too; this \
                     batch may or may not be stored; take a new producer id",
                    batch.base_sequence
                ),
            );
        }
        let (first, last) = (batch.base_sequence, batch.last_sequence());
        if let Some(original) = known.batches.iter().find(|seen| seen.first == first && seen.last == last) {
            let Batch { base_offset, index, timestamp, .. } = *original;
            return Admission::Duplicate { base_offset, index, timestamp };
        }
        let expected = known.next_sequence();
        if known.batches.is_empty() {
            return match first == expected {
                true => self.admit_transaction(transactional),
                false => out_of_order(batch, &format!("a new transaction begins at {expected}")),
            };
        }
        if first == expected {
            return Admission::Append;
        }
        if ahead_of(first, expected) && self.may_lack_batches_of(&known) {
            // librdkafka would end at a gap in the sequence, but takes a new epoch after this error.
            return self.admit_unknown(batch, false);
        }
        if ahead_of(first, expected) {
            return out_of_order(batch, &format!("{expected} is next: batches before it are missing; send them first"));
        }
        if !known.has_written(batch) {
            return out_of_order(batch, &format!("{expected} is next, and not all of this batch is stored"));
        }
        // Clients take `DUPLICATE_SEQUENCE` for an acknowledgement, so the records must be committed.
        if !self.committed.get(id).is_some_and(|committed| committed.has_written(batch)) {
            return refuse(
                ErrorCode::Overloaded,
                format!(
                    "producer {id} sent sequences {first} to {last} again, but they are not committed yet; try again"
                ),
            );
        }
        refuse(
            ErrorCode::DuplicateSequence,
            format!(
                "producer {id} sent sequences {first} to {last} again: they are stored, but their offsets are no \
                 longer known (the last {BATCHES_MAX} batches are remembered, {expected} is next)"
            ),
        )
    }

    /// Decides whether to append a batch from a producer unknown to this partition. `begins` is true if the batch
    /// starts at sequence 0.
    fn admit_unknown(&self, batch: &BatchHeader, begins: bool) -> Admission {
        let id = batch.producer_id;
        let rest = self.committed.forgotten.get(id);
        if let Some(rest) = rest {
            if batch.producer_epoch < rest.epoch {
                return fenced(batch, rest.epoch.get());
            }
            if batch.producer_epoch == rest.epoch && !(rest.is_unused && begins) {
                return refuse(
                    ErrorCode::ProducerExpired,
                    format!(
                        "the state of producer {id} in this partition has expired: it was idle for longer than \
                         producer.id.expiration.ms, or more than {PRODUCERS_MAX} other producers have written since; \
                         sequence {} may or may not be stored; take a new producer id",
                        batch.base_sequence
                    ),
                );
            }
        }
        if begins {
            return self.admit_transaction(batch.attributes.is_transactional());
        }
        refuse(
            ErrorCode::UnknownProducer,
            format!(
                "producer {id} begins at sequence {}, but this partition has no state for it (the state was deleted \
                 with the records, or the producer wrote to another log); its earlier batches may or may not be \
                 stored; take a new producer id",
                batch.base_sequence
            ),
        )
    }

    /// Decides whether to append the first batch of a producer or of a transaction. If the batch is `transactional`,
    /// refuses it when the partition already tracks too many open or aborted transactions. Accepts any other batch.
    fn admit_transaction(&self, transactional: bool) -> Admission {
        if transactional && self.committed.transactions.open_count() >= PRODUCERS_MAX {
            return refuse(
                ErrorCode::Overloaded,
                format!("{PRODUCERS_MAX} transactions are open in this partition; try again when some have ended"),
            );
        }
        if transactional && self.committed.transactions.aborted_count() >= ABORTED_MAX {
            return refuse(
                ErrorCode::Overloaded,
                format!(
                    "{ABORTED_MAX} transactions were aborted in this partition and are remembered until their records \
                     are deleted or compacted; trim the partition, set a retention limit on its topic, or lower \
                     `min.compaction.lag.ms`"
                ),
            );
        }
        Admission::Append
    }

    /// Decides whether a transaction's commit or abort marker may be appended to the partition.
    pub fn admit_marker(&self, marker: &Marker) -> Admission {
        if let Some(refusal) = self.refuse_marker_in_mirror() {
            return refusal;
        }
        let id = marker.producer_id;
        // The markers of a producer are ordered by this pair.
        let position = (marker.producer_epoch, marker.number);
        let late = || {
            refuse(
                ErrorCode::ProducerFenced,
                format!("the marker is outdated: producer {id} has begun a later transaction in this partition"),
            )
        };
        let Some(known) = self.known(id) else {
            return match self.committed.forgotten.get(id) {
                Some(rest) if position <= (rest.epoch, None) => late(),
                // No batch of this transaction has arrived. After the marker, a late batch is refused.
                _ => Admission::Append,
            };
        };
        if let Some(ended) = known.ended
            && marker.coordinator_epoch < ended.coordinator
        {
            return refuse(
                ErrorCode::NotCoordinator,
                format!(
                    "a coordinator of epoch {} ended a transaction of producer {id} here, so the coordinator of epoch \
                     {} is fenced",
                    ended.coordinator, marker.coordinator_epoch
                ),
            );
        }
        if is_injected(Bug::RepeatMarkers) && marker.number.is_some() && marker.producer_epoch == known.epoch {
            return Admission::Append;
        }
        match known.ended.filter(|ended| (ended.epoch, known.ended_number()) == position) {
            Some(ended) if ended.commit == marker.commit => {
                Admission::Duplicate { base_offset: ended.offset, index: ended.index, timestamp: ended.timestamp }
            }
            Some(ended) => refuse(
                ErrorCode::InvalidTransactionState,
                format!(
                    "the transaction of producer {id} was {} here, and is now to be {}: this is a bug in the \
                     coordinator",
                    if ended.commit { "committed" } else { "aborted" },
                    if marker.commit { "committed" } else { "aborted" },
                ),
            ),
            None if position <= (known.epoch, known.ended_number()) => late(),
            None => Admission::Append,
        }
    }

    /// Returns how a log entry changes the state of its producer; `None` if the entry affects no producer.
    fn said(entry: &MachineEntry<'_>) -> Option<ProducerChange> {
        if let MachineBody::Records(batch) = entry.body
            && entry.header.attributes.is_control()
        {
            return match decode_marker(batch) {
                Ok(marker) => Some(ProducerChange::ended(entry, &marker)),
                Err(error) => {
                    tracing::error!(offset = entry.base_offset.get(), %error, "ignoring a malformed marker");
                    None
                }
            };
        }
        ProducerChange::wrote(entry)
    }

    /// Updates the leader's view of the producer state with a log entry that is appended but not committed yet.
    pub fn appended(&mut self, entry: &MachineEntry<'_>) {
        if entry.header.is_of_request() {
            return self.requests.appended(entry);
        }
        if !Self::is_copy(Some(&self.writers()))
            && let Some(said) = Self::said(entry)
        {
            self.propose(&said);
        } else if let Some(copied) = ProducerChange::copied(entry) {
            self.propose(&copied);
        }
    }

    fn propose(&mut self, said: &ProducerChange) {
        let known = || self.committed.get(said.id()).map_or_else(Producer::unknown, Cow::into_owned);
        self.overlay.entry(said.id()).or_insert_with(known).take(said);
    }

    /// Updates the partition's producer and transaction state with a log entry that has been committed.
    pub fn committed(&mut self, entry: &MachineEntry<'_>) {
        if entry.header.is_of_request() {
            return self.requests.committed(entry);
        }
        if let MachineBody::Control { ctype, payload } = entry.body {
            match ctype {
                ControlType::LogStart => {
                    if let Ok(start) = LogStart::decode(payload) {
                        self.committed.trim(start.offset);
                        self.committed.record_log_start(start);
                        self.counts.publish(&self.committed.transactions);
                    }
                }
                ControlType::ProducerExpiry => self.forget(payload),
                ControlType::Writers => self.commit_writers(payload),
                ControlType::Deliveries => self.commit_queue_entry(payload),
                ControlType::Erasure => self.commit_erasure(payload),
                _ => {}
            }
            return;
        }
        let is_copy = Self::is_copy(self.committed.writers.as_deref());
        let Some(said) = (if is_copy { ProducerChange::copied(entry) } else { Self::said(entry) }) else { return };
        self.committed.take(&said);
        self.counts.publish(&self.committed.transactions);
        self.decide_accepts(&said);
        // No entry of this producer is in flight any more, so the overlay equals the committed state.
        if self.overlay.get(&said.id()).is_some_and(|producer| producer.last_index <= entry.index) {
            self.overlay.remove(&said.id());
        }
    }

    fn forget(&mut self, payload: &[u8]) {
        match ProducersExpired::decode(payload) {
            Ok(expired) => {
                for id in expired.producer_ids {
                    self.committed.forget(ProducerId::new(id));
                }
                self.committed.note_return(expired.returns);
                self.requests.forget_below(expired.requests_below);
            }
            Err(error) => {
                tracing::error!(%error, "cannot decode a producer expiry entry; no producer is removed")
            }
        }
    }

    /// Encodes the ids of the producers that have been idle for too long as the payload of a control batch. Returns
    /// `None` if there are none. Only the leader calls this.
    pub fn expired(&mut self, now: Timestamp) -> Option<Bytes> {
        if let Some(outdated) = self.outdated_producers() {
            return Some(outdated);
        }
        let expiration = Duration::from_millis(self.expiration_ms);
        let (committed, overlay) = (&self.committed.producers, &self.overlay);
        let IdleSince(idle) = &mut **self.idle.get_or_insert_default();
        idle.retain(|id, _| committed.contains_key(id));
        let mut expired = Vec::new();
        for (id, producer) in committed {
            let (index, since) = idle.entry(*id).or_insert((producer.last_index, now));
            if *index != producer.last_index {
                (*index, *since) = (producer.last_index, now);
            } else if since.after(expiration) <= now && producer.open.is_none() && !overlay.contains_key(id) {
                expired.push((producer.last_index, id.get()));
            }
        }
        let requests_below = self.requests.expired(now, expiration).unwrap_or(0);
        if expired.is_empty() && requests_below == 0 {
            return None;
        }
        // The longest idle ones first, in an order that does not depend on a map.
        expired.sort_unstable();
        expired.truncate(EXPIRED_AT_ONCE_MAX);
        let producer_ids = expired.into_iter().map(|(_, id)| id).collect();
        Some(ProducersExpired { producer_ids, returns: 0, requests_below }.encode_to_vec().into())
    }

    /// Returns whether there are producers that could expire.
    pub fn may_expire(&self) -> bool {
        !self.committed.producers.is_empty() || self.has_outdated_producers() || self.requests.may_expire()
    }

    /// Returns the first offset of the oldest open transaction, or `high_watermark` if none is open.
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        if is_injected(Bug::ServeUnstable) {
            return high_watermark;
        }
        self.committed.transactions.stable(high_watermark)
    }

    /// Returns the offset that follows the last deleted record. This is lower than the log start offset `log_start` if
    /// control batches occupied the offsets in between. Returns `log_start` itself if it is not known where the deleted
    /// records ended.
    pub fn records_end(&self, log_start: Offset) -> Offset {
        let told = self.committed.logged_start.filter(|logged_start| logged_start.log_start == log_start);
        told.map_or(log_start, |logged_start| logged_start.records_end.min(log_start))
    }

    /// Returns the lowest unfinished offset of the queue of `hold`; `None` if it has no state, or one from before a seek.
    pub fn lowest_unfinished(&self, hold: &QueueHold) -> Option<Offset> {
        let (_, state) = self.queues.queues().find(|(queue, _)| queue.0 == hold.queue)?;
        (state.generation.0 >= hold.generation).then(|| state.lowest())
    }

    /// Returns the log start that control entries or a restore have set. Entries without `records_end` do not count.
    pub fn logged_start(&self) -> Offset {
        self.committed.logged_start.map_or(Offset::ZERO, |logged_start| logged_start.log_start)
    }

    /// Returns the last `count_max` aborted transactions that overlap the offsets `from..to`, newest first.
    pub fn aborted_transactions(&self, from: Offset, to: Offset, count_max: usize) -> Vec<AbortedTransaction> {
        let aborted = self.committed.transactions.between(from, to).rev().take(count_max);
        aborted.map(|it| AbortedTransaction { producer: it.producer, first: it.first, marker: it.last }).collect()
    }

    /// Returns the producer id and first offset of each aborted transaction that overlaps the offsets `from..to`.
    pub fn aborted_between(&self, from: Offset, to: Offset) -> Vec<(ProducerId, Offset)> {
        if is_injected(Bug::HideAborted) {
            return Vec::new();
        }
        self.committed.transactions.between(from, to).map(|it| (it.producer, it.first)).collect()
    }

    /// Forgets the aborted transactions that end below `clean_to`, up to which this replica's log is compacted.
    pub fn forget_aborts(&mut self, clean_to: Offset) {
        self.committed.transactions.forget_aborts(clean_to);
        self.counts.publish(&self.committed.transactions);
    }

    /// Returns the offset after the last transaction that [`Self::forget_aborts`] has forgotten.
    pub fn aborts_forgotten_to(&self) -> Offset {
        self.committed.transactions.aborts_forgotten_to
    }

    /// Returns the offset up to which the log should be compacted now, if half of the limit of aborted transactions is reached.
    pub fn wants_clean_to(&self) -> Option<Offset> {
        self.committed.transactions.aborted().nth(ABORTED_MAX / 2 - 1).map(|aborted| aborted.last.next())
    }

    /// Prepares for leadership: idle times of producers are measured from now on.
    pub fn lead(&mut self) {
        self.idle = None;
    }

    /// Discards the producer state that only a leader keeps. This includes the effects of uncommitted entries, which
    /// may now never be committed.
    pub fn step_down(&mut self) {
        self.overlay.clear();
        self.proposed_writers = None;
        self.queues.step_down();
        self.requests.step_down();
        self.idle = None;
    }

    pub fn checkpoint(&self) -> Bytes {
        checkpoint::encode(&self.committed, self.queues.checkpoint(), self.requests.checkpoint())
    }

    pub fn restore(&mut self, checkpoint: &[u8]) -> Result<(), Error> {
        let (committed, queues, requests) = checkpoint::decode(checkpoint)?;
        let Self { began_as_mirror, began_frozen, returns, expiration_ms, .. } = *self;
        let (counts, lost) = (self.counts(), self.lost.clone());
        *self = Self { committed, began_as_mirror, began_frozen, returns, expiration_ms, counts, ..Self::default() };
        self.lost = lost;
        self.counts.publish(&self.committed.transactions);
        self.queues.restore(&queues);
        self.requests = Requests::restored(requests);
        Ok(())
    }
}

fn fenced(batch: &BatchHeader, epoch: i16) -> Admission {
    refuse(
        ErrorCode::ProducerFenced,
        format!(
            "producer {} is at epoch {epoch}, and this batch has epoch {}: its transaction is over, or a newer instance took \
             over; stop this one",
            batch.producer_id, batch.producer_epoch
        ),
    )
}

fn out_of_order(batch: &BatchHeader, why: &str) -> Admission {
    refuse(
        ErrorCode::OutOfOrderSequence,
        format!(
            "producer {} sent sequence {} of epoch {}: {why}",
            batch.producer_id, batch.base_sequence, batch.producer_epoch
        ),
    )
}

fn refuse(code: ErrorCode, message: String) -> Admission {
    Admission::Refuse(Error::new(code, message))
}

#[cfg(test)]
mod tests;
