//! State of one transaction coordinator: a table of transactional ids.
//!
//! Each transaction has its own producer epoch. The decision to commit or abort also assigns the next epoch. A delayed
//! write, commit or abort is therefore never mistaken for part of the next transaction.
//!
//! The diagram shows the states of a transaction that begins with epoch 4. The arrows are events: `add` adds a
//! partition, `init` initializes a new producer, and `end` is the producer's commit or abort. `timeout`, `operator` and
//! `takeover` (by a new producer) are forced aborts. `all markers` means that every partition has its marker.
//! ```text
//!   Empty --add--> Ongoing --end, timeout, operator, takeover--> Prepare{Commit,Abort} --all markers--> Complete{..}
//!    ^   epoch 4             epoch 4                              epoch 5 from here on                       |
//!    +--- init: epoch + 1 ---+----------------- add: Ongoing again, epoch 5 <--------------------------------+
//! ```
//!
//! A commit can also begin the next transaction ([`Link`]). `all markers` then leads straight on to `Ongoing`.
//!
//! If a transaction has the second-highest possible epoch, its markers use the highest one, and the next transaction
//! gets a new producer id.
//!
//! Under Kafka's older protocol, [`TransactionVersion::V1`], the epoch stays the same when a producer ends its
//! transaction. Such transactions are numbered to tell them apart. In both protocol versions, the epoch is raised by a
//! timeout, by an operator's abort, and by a new producer that takes over the transactional id.

mod machine;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{Offset, ProducerEpoch, ProducerId, Timestamp, TopicPartition, TransactionNumber, pb};

use crate::limits::{Limit, LimitOverrides};

/// Limits of transactions, from this broker's configuration.
#[derive(Clone, Debug)]
pub struct TransactionRules {
    /// Longest timeout that a producer may request.
    pub timeout_max: Duration,
    /// Time after which an unused transactional id is removed.
    pub id_expiration: Duration,
    /// Maximum number of transactional ids in one partition of `__transaction_state`.
    pub ids_max: usize,
    /// The cluster's value of that limit, which takes precedence.
    pub overrides: LimitOverrides,
}

impl TransactionRules {
    pub fn ids_allowed(&self) -> usize {
        self.overrides.or(Limit::TransactionalIds, self.ids_max)
    }
}

impl Default for TransactionRules {
    fn default() -> Self {
        Self {
            timeout_max: Duration::from_secs(15 * 60),
            id_expiration: Duration::from_secs(7 * 24 * 60 * 60),
            ids_max: 100_000,
            overrides: LimitOverrides::default(),
        }
    }
}

/// Protocol by which a producer begins and ends transactions. The numbers are those of Kafka's `transaction.version`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub enum TransactionVersion {
    /// The producer explicitly adds each partition to its transaction before writing to it, and keeps its epoch across
    /// transactions.
    V1 = 1,
    /// The first write to a partition adds that partition to the transaction, and each transaction has its own producer
    /// epoch.
    V2 = 2,
}

/// State of a transaction. The numbers are those of [`pb::TransactionState`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub enum Stage {
    /// The producer has been initialized, and has not begun a transaction since.
    Empty = 1,
    Ongoing = 2,
    /// The coordinator has decided to commit the transaction, and is writing the commit markers.
    PrepareCommit = 3,
    PrepareAbort = 4,
    CompleteCommit = 5,
    CompleteAbort = 6,
}

impl Stage {
    /// Returns the transaction state that has this number in the protobuf enum `TransactionState`; `None` if the number
    /// is unknown.
    pub const fn from_number(number: i32) -> Option<Self> {
        Some(match number {
            1 => Self::Empty,
            2 => Self::Ongoing,
            3 => Self::PrepareCommit,
            4 => Self::PrepareAbort,
            5 => Self::CompleteCommit,
            6 => Self::CompleteAbort,
            _ => return None,
        })
    }

    pub const fn to_pb(self) -> pb::TransactionState {
        match self {
            Self::Empty => pb::TransactionState::Empty,
            Self::Ongoing => pb::TransactionState::Ongoing,
            Self::PrepareCommit => pb::TransactionState::PrepareCommit,
            Self::PrepareAbort => pb::TransactionState::PrepareAbort,
            Self::CompleteCommit => pb::TransactionState::CompleteCommit,
            Self::CompleteAbort => pb::TransactionState::CompleteAbort,
        }
    }

    pub const fn is_preparing(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }
}

/// Why a transaction ended without a request of its producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ForcedEnd {
    /// The transaction was not ended by force: its producer committed or aborted it.
    #[default]
    None,
    /// The transaction was open for longer than its timeout. The producer keeps the transactional id, and may begin its
    /// next transaction.
    TimedOut,
    /// An operator aborted the transaction.
    Operator,
    /// A new producer instance took over the transactional id, which fenced the previous producer.
    TakenOver,
}

impl ForcedEnd {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::None => "",
            Self::TimedOut => "timed out",
            Self::Operator => "aborted by an operator",
            Self::TakenOver => "taken over",
        }
    }

    /// Parses the stored reason why a transaction was ended by force, such as `timed out`. A newer release may store a
    /// reason that this release does not know. Such a reason counts as an operator's abort, which fences the producer.
    pub(super) fn named(name: &str) -> Self {
        match name {
            "" => Self::None,
            "timed out" => Self::TimedOut,
            "taken over" => Self::TakenOver,
            _ => Self::Operator,
        }
    }
}

/// Whether a commit has begun the producer's next transaction, with the same partitions. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub enum Link {
    None = 0,
    /// This transaction is committed, and its markers are being written. A partition that has its marker may already
    /// hold records of the next transaction.
    BeginsNext = 1,
    /// The previous commit began this transaction, which is open or has timed out.
    BegunByCommit = 2,
}

impl Link {
    pub(super) const fn from_number(number: i32) -> Option<Self> {
        Some(match number {
            0 => Self::None,
            1 => Self::BeginsNext,
            2 => Self::BegunByCommit,
            _ => return None,
        })
    }
}

/// State of one transactional id, with its current or last transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// Producer id that may currently write under this transactional id. While a transaction's commit or abort markers
    /// are being written, this field and the field `epoch` already hold the producer id and epoch for the next
    /// transaction.
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    /// Producer id that this transactional id's previous transaction used; `None` if it is the same as the current
    /// producer id.
    pub previous: Option<ProducerId>,
    pub stage: Stage,
    pub timeout: Duration,
    /// Start time of the open transaction; [`Timestamp::NONE`] if none is open.
    pub started_at: Timestamp,
    pub updated_at: Timestamp,
    /// Partitions of the transaction. They stay in this set until the commit or abort marker has been written to all of
    /// them.
    pub partitions: BTreeSet<TopicPartition>,
    /// Consumer groups whose offsets are in the transaction.
    pub groups: BTreeSet<Arc<str>>,
    /// Epoch of the previous transaction, and whether it committed. Used to answer a retried `EndTxn`.
    pub last_ended: Option<(ProducerEpoch, bool)>,
    /// Reason why the coordinator aborted the previous transaction or fenced the previous producer, if it did. The
    /// reason is a timeout, an operator's abort, or a new producer with the same transactional id.
    pub cut: ForcedEnd,
    /// Version of the transaction protocol that the open transaction uses, or that the last one used.
    pub version: TransactionVersion,
    /// Number of transactions that this transactional id has begun under Kafka's transaction protocol version 1. It is
    /// also the serial number of the latest such transaction. In that version, several transactions can share a
    /// producer epoch, so the epoch alone does not identify one.
    pub numbered: u64,
    pub link: Link,
}

/// Unique identity of a transaction: its producer id, its producer epoch and, under Kafka's transaction protocol
/// version 1, a serial number that distinguishes transactions with the same epoch.
pub type Owner = (ProducerId, ProducerEpoch, Option<TransactionNumber>);

/// Content of the commit or abort markers for a transaction whose outcome the coordinator has decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Decision {
    pub producer: ProducerId,
    /// Producer epoch to write in the transaction's commit or abort markers. Normally this is the transaction's epoch
    /// plus one. If the producer itself ends the transaction under Kafka's transaction protocol version 1, the epoch is
    /// not raised.
    pub epoch: ProducerEpoch,
    /// Serial number that distinguishes this transaction from others with the same producer epoch. Set only if ending
    /// the transaction does not bump the epoch, as in Kafka's transaction protocol version 1.
    pub number: Option<TransactionNumber>,
    pub commit: bool,
    /// Whether the transaction's partitions belong to the next transaction too, whose epoch is `epoch`.
    pub begins_next: bool,
}

impl Transaction {
    /// Returns the serial number that identifies the open or last transaction. Returns `None` under transaction
    /// protocol version 2, where the producer epoch identifies a transaction.
    pub(super) fn number(&self) -> Option<TransactionNumber> {
        TransactionNumber::new(self.numbered).filter(|_| self.version == TransactionVersion::V1)
    }

    /// Returns whether no transaction is unfinished, and the state has not changed for `time`.
    pub fn has_rested(&self, time: Duration, now: Timestamp) -> bool {
        let rests = matches!(self.stage, Stage::Empty | Stage::CompleteCommit | Stage::CompleteAbort);
        rests && self.updated_at.after(time) <= now
    }

    /// Returns the producer id of the last ended transaction.
    pub(super) fn ended_producer(&self) -> ProducerId {
        self.previous.unwrap_or(self.producer)
    }

    /// Returns the content of the commit or abort markers that are being written for this transaction; `None` unless it
    /// is in the state `PrepareCommit` or `PrepareAbort`.
    pub fn decision(&self) -> Option<Decision> {
        let (epoch, commit) = self.last_ended.filter(|_| self.stage.is_preparing())?;
        let producer = self.ended_producer();
        let (epoch, number) = match (producer, epoch) == (self.producer, self.epoch) {
            true => (epoch, self.number()),
            false => (ProducerEpoch::new(epoch.get().saturating_add(1)), None),
        };
        Some(Decision { producer, epoch, number, commit, begins_next: self.link == Link::BeginsNext })
    }

    /// Identifies the transaction that is open or whose markers are being written; `None` if there is none. Returns its
    /// producer id, its epoch and, under transaction protocol version 1, its serial number.
    pub fn open_owner(&self) -> Option<Owner> {
        match self.stage {
            Stage::Ongoing => Some((self.producer, self.epoch, self.number())),
            Stage::PrepareCommit | Stage::PrepareAbort => {
                self.last_ended.map(|(epoch, _)| (self.ended_producer(), epoch, self.number()))
            }
            Stage::Empty | Stage::CompleteCommit | Stage::CompleteAbort => None,
        }
    }
}

/// State of one transactional id in the coordinator's `TransactionTable`.
#[derive(Clone, Debug)]
struct Known {
    transaction: Arc<Transaction>,
    /// Offset of the latest log record for this transactional id.
    changed_at: Offset,
}

/// All transactional ids of one partition of `__transaction_state`.
#[derive(Clone, Debug)]
pub struct TransactionTable {
    rules: Arc<TransactionRules>,
    transactions: HashMap<Arc<str>, Known>,
    /// All transactional ids, keyed by the offset of their latest log record.
    changed: BTreeMap<Offset, Arc<str>>,
    /// Transactional ids whose transaction markers are being written.
    preparing: BTreeSet<Arc<str>>,
    applied: Option<Offset>,
}

impl TransactionTable {
    pub fn new(rules: Arc<TransactionRules>) -> Self {
        Self {
            rules,
            transactions: HashMap::new(),
            changed: BTreeMap::new(),
            preparing: BTreeSet::new(),
            applied: None,
        }
    }

    pub fn rules(&self) -> &TransactionRules {
        &self.rules
    }

    pub fn get(&self, id: &str) -> Option<&Arc<Transaction>> {
        self.transactions.get(id).map(|known| &known.transaction)
    }

    pub fn key(&self, id: &str) -> Option<&Arc<str>> {
        self.transactions.get_key_value(id).map(|(id, _)| id)
    }

    /// Returns all transactional ids with their state, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Transaction>)> {
        self.transactions.iter().map(|(id, known)| (id, &known.transaction))
    }

    /// Returns the transactional id whose unfinished transaction has this producer id and contains the partition `tp`.
    pub fn open_in(&self, producer: ProducerId, tp: TopicPartition) -> Option<&Arc<str>> {
        let is_it =
            |it: &Transaction| it.open_owner().is_some_and(|(id, ..)| id == producer) && it.partitions.contains(&tp);
        self.iter().find(|(_, it)| is_it(it)).map(|(id, _)| id)
    }

    pub(crate) fn len(&self) -> usize {
        self.transactions.len()
    }

    /// Returns the transactional ids whose state changed after the log offset `since`.
    pub fn changed_since(&self, since: Offset) -> impl Iterator<Item = (&Arc<str>, &Transaction)> {
        let changed = self.changed.range((Bound::Excluded(since), Bound::Unbounded));
        changed.filter_map(|(_, id)| Some((id, &**self.get(id)?)))
    }

    /// Returns the offset of the last log record that was applied to the transaction table, or `i64::MIN` if there was
    /// none.
    pub fn applied_up_to(&self) -> Offset {
        self.applied.unwrap_or(Offset::new(i64::MIN))
    }

    /// Returns the transactional ids whose transaction markers are being written.
    pub fn preparing(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Transaction>)> {
        self.preparing.iter().filter_map(|id| self.key(id).zip(self.get(id)))
    }

    /// Returns the transactional ids that have been unused long enough to expire at `now`.
    pub fn unused(&self, now: Timestamp) -> impl Iterator<Item = &Arc<str>> {
        self.iter().filter(move |(_, it)| self.is_unused(it, now)).map(|(id, _)| id)
    }

    pub(super) fn is_unused(&self, transaction: &Transaction, now: Timestamp) -> bool {
        transaction.has_rested(self.rules.id_expiration, now)
    }

    fn put(&mut self, id: Arc<str>, transaction: Transaction, changed_at: Offset) {
        self.remove(&id);
        if transaction.stage.is_preparing() {
            self.preparing.insert(Arc::clone(&id));
        }
        self.changed.insert(changed_at, Arc::clone(&id));
        self.transactions.insert(id, Known { transaction: Arc::new(transaction), changed_at });
    }

    fn remove(&mut self, id: &str) {
        if let Some((id, before)) = self.transactions.remove_entry(id) {
            let awaited_markers = self.preparing.remove(&id);
            let stage = before.transaction.stage;
            assert_eq!(
                awaited_markers,
                stage.is_preparing(),
                "only decided transactions await markers: `{id}`, {stage:?}"
            );
            self.changed.remove(&before.changed_at);
        }
    }
}
