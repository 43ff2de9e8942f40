//! Commands to the transaction coordinator, and the logic that turns each command into state changes and a reply.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode, ProducerEpoch, ProducerId, Timestamp, TopicPartition, TransactionNumber};

use super::state::{Decision, ForcedEnd, Link, Owner, Stage, Transaction, TransactionTable, TransactionVersion};
use crate::coordinator::PIECE_BYTES;
use flowstone_storage::injected_bugs::{Bug, is_injected};

/// Maximum number of partitions in one transaction.
pub const PARTITIONS_MAX: usize = 10_000;
/// Maximum number of consumer groups whose offsets are in one transaction.
const GROUPS_MAX: usize = 1_000;
/// One epoch in this many inherits no partitions, even if its producer asks. Otherwise a partition that is no longer used,
/// or whose topic is deleted, could be passed on for ever.
const INHERITING_EPOCHS: i16 = 64;
/// Maximum length of a transactional id, in bytes.
const ID_BYTES_MAX: usize = 249;
/// Maximum number of bytes that one partition adds to the log record that stores a transaction's state.
const PARTITION_BYTES: usize = 32;
/// Reason in the message of the errors that [`is_other_producer`] recognizes. Brokers of other releases read it, too.
const OTHER_PRODUCER: &str = "it belongs to another producer id";

/// Command to the transaction coordinator. The coordinator must be deterministic, so it draws no random numbers.
/// Commands that may need a new producer id therefore carry a random one from the caller, in the field `fresh`.
#[derive(Clone, Debug)]
pub enum TransactionCommand {
    /// Assigns a producer id and epoch to a new producer of the transactional id, and fences the previous producer.
    /// `fresh` is a random producer id, used if the transactional id is new or the current epoch cannot be bumped any
    /// further.
    Init { id: String, timeout: Duration, fresh: ProducerId },
    /// Bumps the epoch of an existing producer, and aborts its open transaction. A retry gets the same reply. `known`
    /// is the producer's current id and epoch. `fresh` is a new producer id, used if the transactional id has expired
    /// or the epoch cannot be bumped any further.
    Renew { id: String, known: (ProducerId, ProducerEpoch), timeout: Duration, fresh: ProducerId },
    /// Adds partitions and consumer groups to transactions, before a producer writes to them.
    Add(Vec<Addition>),
    /// Commits or aborts a transaction at its producer's request. `fresh` is a new producer id, used if the current
    /// id's epoch cannot be bumped any further.
    End {
        id: String,
        producer: ProducerId,
        epoch: ProducerEpoch,
        commit: bool,
        /// Whether a commit also begins the next transaction, with the same partitions.
        begins_next: bool,
        version: TransactionVersion,
        fresh: ProducerId,
    },
    /// Does what `End` does, by the stricter rules of Kafka's protocol. A commit needs a transaction that has begun.
    /// A request is a retry only until the producer has renewed its epoch or begun its next transaction.
    EndBegun {
        id: String,
        producer: ProducerId,
        epoch: ProducerEpoch,
        commit: bool,
        version: TransactionVersion,
        fresh: ProducerId,
    },
    /// Aborts a transaction that has timed out, or whose accept a queue has refused. The producer may begin the next one.
    /// `owner` identifies the transaction by producer id, epoch and transaction number. `fresh` is a new producer id,
    /// used if the current id's epoch cannot be bumped any further.
    TimeOut { id: Arc<str>, owner: Owner, fresh: ProducerId },
    /// Aborts a transaction at an operator's request. `fresh` is a new producer id, used if the current id's epoch
    /// cannot be bumped any further.
    Abort { id: String, fresh: ProducerId },
    /// Does what `Abort` does, but only to the transaction of this producer id and epoch.
    AbortOf { id: String, producer: ProducerId, epoch: ProducerEpoch, fresh: ProducerId },
    /// Completes a transaction after its commit or abort marker has been written to all its partitions.
    ///
    /// `next` is what the producer's next transaction has asked to add meanwhile. It is added in the same write, so that
    /// both share a flush. What cannot be added is left out; the repeated request then gets the error.
    Written { id: Arc<str>, decision: Decision, next: Vec<Addition> },
    /// Removes those transactional ids in `ids` that are still unused and had expired at the time `by`. `by` is the
    /// time at which the caller selected the ids. Using that time ensures that a later forward jump of the clock cannot
    /// remove an id too early.
    Forget { ids: Vec<Arc<str>>, by: Timestamp },
    /// Removes those of `ids` that have no unfinished transaction and were `unused_for` that long, at an operator's
    /// request.
    Release { ids: Vec<Arc<str>>, unused_for: Duration },
}

/// One partition, or one consumer group, to add to a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addition {
    pub id: Arc<str>,
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    pub partition: Option<TopicPartition>,
    pub group: Option<Arc<str>>,
    pub kind: AdditionKind,
}

/// Kind of a request to add a partition or consumer group to a transaction ([`Addition`]). The kind says whether the
/// producer or a broker sends the request, and whether the request adds or only verifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdditionKind {
    /// A broker adds the partition or group on the first write (transaction protocol version 2). Begins a transaction
    /// if none is open.
    Implicit,
    /// The producer adds the partition or group before writing (transaction protocol version 1). Begins a transaction
    /// if none is open.
    Explicit,
    /// A broker verifies that the producer has already added the partition or group (transaction protocol version 1).
    /// Changes nothing.
    VerifyOnly,
}

impl AdditionKind {
    /// Returns the kind of request that a broker sends to the transaction coordinator before appending a transactional
    /// batch. Under transaction protocol version 1, the request only verifies that the partition is in the transaction.
    /// Under version 2, it adds the partition.
    pub const fn before_write(version: TransactionVersion) -> Self {
        match version {
            TransactionVersion::V1 => Self::VerifyOnly,
            TransactionVersion::V2 => Self::Implicit,
        }
    }
}

/// Result of adding a partition or consumer group to a transaction. Under transaction protocol version 1, `Ok` holds a
/// number that distinguishes this transaction from the producer's other transactions. Under version 2 (KIP-890), it
/// holds `None`.
pub type Added = Result<Option<TransactionNumber>, Error>;

/// Reply to a [`TransactionCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionReply {
    /// Producer id and epoch that the producer uses from now on.
    Producer {
        producer: ProducerId,
        epoch: ProducerEpoch,
    },
    /// The markers of the previous transaction are still being written. Try again.
    Busy,
    /// Result for each partition or group that the `Add` command named, in the command's order.
    Added(Vec<Added>),
    /// Number of ids that `Release` has removed.
    Released(usize),
    Done,
}

/// Result of a command: the transactional ids that it changes, each with its new state (`None` if the id is removed),
/// and the reply.
pub(super) type Decided = (Vec<(Arc<str>, Option<Transaction>)>, TransactionReply);

/// Computes the changes of transaction state that `command` causes, and the reply to it. `table` holds the current
/// state of all transactions.
///
/// # Errors
/// If the command is refused. It then changes nothing.
pub(super) fn decide(table: &TransactionTable, command: TransactionCommand, now: Timestamp) -> Result<Decided, Error> {
    match command {
        TransactionCommand::Init { id, timeout, fresh } => init(table, &id, timeout, fresh),
        TransactionCommand::Renew { id, known, timeout, fresh } => renew(table, &id, known, timeout, fresh),
        TransactionCommand::Add(additions) => Ok(add(table, additions, now)),
        TransactionCommand::End { id, producer, epoch, commit, begins_next, version, fresh } => {
            end(table, &id, (producer, epoch), commit, begins_next, version, fresh)
        }
        TransactionCommand::EndBegun { id, producer, epoch, commit, version, fresh } => {
            check_begun(table, &id, (producer, epoch), commit)?;
            end(table, &id, (producer, epoch), commit, false, version, fresh)
        }
        TransactionCommand::TimeOut { id, owner, fresh } => {
            let is_it = |it: &&Arc<Transaction>| it.stage == Stage::Ongoing && it.open_owner() == Some(owner);
            let Some(transaction) = table.get(&id).filter(is_it) else {
                return Ok((Vec::new(), TransactionReply::Done));
            };
            Ok((vec![(id, Some(decided(transaction, false, ForcedEnd::TimedOut, fresh)))], TransactionReply::Done))
        }
        TransactionCommand::Abort { id, fresh } => abort(table, &id, fresh),
        TransactionCommand::AbortOf { id, producer, epoch, fresh } => abort_of(table, &id, (producer, epoch), fresh),
        TransactionCommand::Written { id, decision, next } => {
            let states = written(table, &id, decision, next, now);
            Ok((states.into_iter().map(|state| (Arc::clone(&id), Some(state))).collect(), TransactionReply::Done))
        }
        TransactionCommand::Release { mut ids, unused_for } => {
            let is_free =
                |known: &Arc<Transaction>| known.has_rested(unused_for, now) || is_injected(Bug::FreeIdsInUse);
            ids.retain(|id| table.get(id).is_some_and(is_free));
            let reply = TransactionReply::Released(ids.len());
            Ok((ids.into_iter().map(|id| (id, None)).collect(), reply))
        }
        TransactionCommand::Forget { ids, by } => {
            let unused = |id: &Arc<str>| table.get(id).is_some_and(|it| table.is_unused(it, now.min(by)));
            let forgotten = ids.into_iter().filter(unused).map(|id| (id, None)).collect();
            Ok((forgotten, TransactionReply::Done))
        }
    }
}

/// Checks a transactional id from a client.
///
/// # Errors
/// `INVALID_TRANSACTIONAL_ID` if it is empty, too long, or contains control characters.
pub fn check_id(id: &str) -> Result<(), Error> {
    if !(1..=ID_BYTES_MAX).contains(&id.len()) || id.chars().any(char::is_control) {
        return Err(Error::new(
            ErrorCode::InvalidTransactionalId,
            format!("a transactional id has 1 to {ID_BYTES_MAX} bytes and no control characters; choose another one"),
        ));
    }
    Ok(())
}

fn check_timeout(table: &TransactionTable, timeout: Duration) -> Result<(), Error> {
    let timeout_max = table.rules().timeout_max;
    if timeout.is_zero() || timeout > timeout_max {
        return Err(Error::new(
            ErrorCode::InvalidTransactionTimeout,
            format!(
                "a transaction's timeout of {timeout:?} is not between 1 ms and {timeout_max:?} (transaction.max_timeout); \
                 set another one"
            ),
        ));
    }
    Ok(())
}

fn init(table: &TransactionTable, id: &str, timeout: Duration, fresh: ProducerId) -> Result<Decided, Error> {
    check_id(id)?;
    check_timeout(table, timeout)?;
    let Some((key, known)) = table.key(id).zip(table.get(id)) else {
        table.rules().overrides.spaces().check_new_id(id, table.iter().map(|(id, _)| id))?;
        if table.len() >= table.rules().ids_allowed() {
            return Err(Error::new(
                ErrorCode::Overloaded,
                format!(
                    "this coordinator has {} transactional ids, its limit (transaction.ids_per_partition); reuse ids, \
                     wait until unused ones expire (transaction.id_expiration), or see `flowstone cluster limits`",
                    table.len()
                ),
            ));
        }
        let first = Transaction {
            producer: fresh,
            epoch: ProducerEpoch::new(0),
            previous: None,
            stage: Stage::Empty,
            timeout,
            started_at: Timestamp::NONE,
            updated_at: Timestamp::NONE,
            partitions: Default::default(),
            groups: Default::default(),
            last_ended: None,
            cut: ForcedEnd::None,
            version: TransactionVersion::V2,
            numbered: 0,
            link: Link::None,
        };
        return Ok((vec![(id.into(), Some(first))], producer(fresh, ProducerEpoch::new(0))));
    };
    match known.stage {
        Stage::PrepareCommit | Stage::PrepareAbort if is_injected(Bug::KeepPreparing) => {
            let reply = producer(known.producer, known.epoch);
            Ok((Vec::new(), reply))
        }
        Stage::PrepareCommit | Stage::PrepareAbort => Ok((Vec::new(), TransactionReply::Busy)),
        Stage::Ongoing => {
            let aborted = decided(known, false, ForcedEnd::TakenOver, fresh);
            Ok((vec![(Arc::clone(key), Some(aborted))], TransactionReply::Busy))
        }
        Stage::Empty | Stage::CompleteCommit | Stage::CompleteAbort => {
            let (next, epoch) = next_of(known, fresh);
            let begun = Transaction {
                producer: next,
                epoch,
                previous: None,
                stage: Stage::Empty,
                timeout,
                last_ended: None,
                cut: ForcedEnd::TakenOver,
                link: Link::None,
                ..Transaction::clone(known)
            };
            Ok((vec![(Arc::clone(key), Some(begun))], producer(next, epoch)))
        }
    }
}

fn renew(
    table: &TransactionTable,
    id: &str,
    from: (ProducerId, ProducerEpoch),
    timeout: Duration,
    fresh: ProducerId,
) -> Result<Decided, Error> {
    // Unused ids are removed after some time, and their producers may come back.
    let Some((key, known)) = table.key(id).zip(table.get(id)) else { return init(table, id, timeout, fresh) };
    check_timeout(table, timeout)?;
    match (epoch_age(known, from), known.cut) {
        (EpochAge::Older, _) | (EpochAge::Ended, ForcedEnd::Operator | ForcedEnd::TakenOver) => {
            Err(fenced(id, known, from))
        }
        _ if known.stage.is_preparing() => Ok((Vec::new(), TransactionReply::Busy)),
        // The producer has used the current epoch, so this request is a late one.
        (EpochAge::Ended, _) if known.stage == Stage::Ongoing => Err(fenced(id, known, from)),
        // This is a repeated request, or the producer has not received the reply to the end of its transaction.
        (EpochAge::Ended, _) => {
            let begun = Transaction { stage: Stage::Empty, timeout, ..Transaction::clone(known) };
            let changes = (begun != **known).then(|| (Arc::clone(key), Some(begun)));
            Ok((changes.into_iter().collect(), producer(known.producer, known.epoch)))
        }
        (EpochAge::Current, _) if known.stage == Stage::Ongoing => {
            let aborted = decided(known, false, ForcedEnd::None, fresh);
            Ok((vec![(Arc::clone(key), Some(aborted))], TransactionReply::Busy))
        }
        (EpochAge::Current, _) => {
            let (next, epoch) = next_of(known, fresh);
            let begun = Transaction {
                producer: next,
                epoch,
                previous: (next != known.producer).then_some(known.producer),
                stage: Stage::Empty,
                timeout,
                last_ended: Some((known.epoch, false)),
                cut: ForcedEnd::None,
                link: Link::None,
                ..Transaction::clone(known)
            };
            Ok((vec![(Arc::clone(key), Some(begun))], producer(next, epoch)))
        }
    }
}

const fn producer(producer: ProducerId, epoch: ProducerEpoch) -> TransactionReply {
    TransactionReply::Producer { producer, epoch }
}

/// Returns the producer id and epoch for the producer's next transaction: normally the same id with the epoch plus one.
/// If the epoch would reach `i16::MAX`, which is reserved for transaction markers, returns the new id `fresh` with
/// epoch 0.
fn next_of(transaction: &Transaction, fresh: ProducerId) -> (ProducerId, ProducerEpoch) {
    if transaction.epoch.get() < i16::MAX - 1 {
        (transaction.producer, ProducerEpoch::new(transaction.epoch.get() + 1))
    } else {
        (fresh, ProducerEpoch::new(0))
    }
}

/// Returns a transaction's state after the decision to commit or abort. A transaction without partitions needs no
/// markers and completes at once.
///
/// `cut` says why the transaction ends without a request of its producer, such as a timeout. It is `ForcedEnd::None` if
/// the producer asked. `fresh` is a new producer id, used if the current id's epoch cannot be bumped any further.
fn decided(transaction: &Transaction, commit: bool, cut: ForcedEnd, fresh: ProducerId) -> Transaction {
    decided_with(transaction, commit, cut, next_of(transaction, fresh))
}

/// Returns a transaction's state after the decision to commit or abort it. The producer's next transaction will use the
/// producer id `next` and the producer epoch `epoch`.
fn decided_with(
    transaction: &Transaction,
    commit: bool,
    cut: ForcedEnd,
    (next, epoch): (ProducerId, ProducerEpoch),
) -> Transaction {
    let stage = match (transaction.partitions.is_empty(), commit) {
        (false, true) => Stage::PrepareCommit,
        (false, false) => Stage::PrepareAbort,
        (true, true) => Stage::CompleteCommit,
        (true, false) => Stage::CompleteAbort,
    };
    let started_at = if transaction.partitions.is_empty() { Timestamp::NONE } else { transaction.started_at };
    Transaction {
        producer: next,
        epoch,
        previous: (next != transaction.producer).then_some(transaction.producer),
        stage,
        started_at,
        last_ended: Some((transaction.epoch, commit)),
        cut,
        // After a timeout the link is still needed; see `is_linked_predecessor`.
        link: if cut == ForcedEnd::TimedOut { transaction.link } else { Link::None },
        ..transaction.clone()
    }
}

/// How a request's producer id and epoch compare with those stored for the transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EpochAge {
    Current,
    /// The request is outdated: it carries the producer id and epoch of the last transaction that ended under this
    /// transactional id.
    Ended,
    Older,
}

fn epoch_age(transaction: &Transaction, (producer, epoch): (ProducerId, ProducerEpoch)) -> EpochAge {
    if (producer, epoch) == (transaction.producer, transaction.epoch) {
        EpochAge::Current
    } else if producer == transaction.ended_producer()
        && transaction.last_ended.is_some_and(|(ended, _)| ended == epoch)
    {
        EpochAge::Ended
    } else {
        EpochAge::Older
    }
}

fn unknown(id: &str) -> Error {
    Error::new(
        ErrorCode::UnknownTransaction,
        format!("no producer uses the transactional id `{id}`, or the id has expired; call InitTransactions"),
    )
}

fn fenced(id: &str, transaction: &Transaction, (producer, epoch): (ProducerId, ProducerEpoch)) -> Error {
    let why = match transaction.cut {
        _ if producer != transaction.producer && producer != transaction.ended_producer() => OTHER_PRODUCER,
        ForcedEnd::None | ForcedEnd::TimedOut => "that is over",
        ForcedEnd::Operator => "an operator aborted its transaction",
        ForcedEnd::TakenOver => "another instance took it over",
    };
    Error::new(
        ErrorCode::ProducerFenced,
        format!(
            "producer {producer} with epoch {epoch} does not own the transactional id `{id}` any more: {why}; stop \
             it, or start again with InitTransactions"
        ),
    )
}

/// Returns whether `error` fences a producer for its producer id, and not for its epoch. Kafka has a separate code for
/// that. Flowstone's clients must stop in both cases, so the errors differ only in their messages.
pub fn is_other_producer(error: &Error) -> bool {
    error.code == ErrorCode::ProducerFenced && error.message.contains(OTHER_PRODUCER)
}

fn timed_out(id: &str, transaction: &Transaction) -> Error {
    Error::new(
        ErrorCode::TransactionAborted,
        format!(
            "the transaction of `{id}` was aborted, because it was open for longer than {:?} or has accepted a job \
             without its lock; call EndTransaction to abort it, and begin the next one",
            transaction.timeout
        ),
    )
}

/// Adds partitions and consumer groups to transactions. Each transaction's state is cloned only once, even if several
/// elements of `additions` refer to that transaction.
fn add(table: &TransactionTable, additions: Vec<Addition>, now: Timestamp) -> Decided {
    let mut changed: Vec<(Arc<str>, Transaction)> = Vec::new();
    let mut places: HashMap<Arc<str>, usize> = HashMap::new();
    let mut results = Vec::with_capacity(additions.len());
    let mut bytes = 0;
    for addition in additions {
        let place = places.get(&addition.id).copied();
        let known = match place {
            Some(place) => Some(&changed[place].1),
            None => table.get(&addition.id).map(|it| &**it),
        };
        let grows = match known.ok_or_else(|| unknown(&addition.id)).and_then(|known| grows(known, &addition)) {
            Ok(grows) => grows,
            Err(error) => {
                results.push(Err(error));
                continue;
            }
        };
        let mut number = known.and_then(Transaction::number);
        if grows {
            let place = match (place, known) {
                (None, Some(known)) if bytes < PIECE_BYTES => {
                    bytes += bytes_of(known);
                    changed.push((Arc::clone(&addition.id), known.clone()));
                    places.insert(Arc::clone(&addition.id), changed.len() - 1);
                    changed.len() - 1
                }
                (Some(place), _) => place,
                _ => {
                    let what = "too many large transactions are changing at once; try again in a moment";
                    results.push(Err(Error::new(ErrorCode::Overloaded, what)));
                    continue;
                }
            };
            grow(&mut changed[place].1, addition, now);
            number = changed[place].1.number();
        }
        results.push(Ok(number));
    }
    let changed = changed.into_iter().map(|(id, transaction)| (id, Some(transaction))).collect();
    (changed, TransactionReply::Added(results))
}

/// Returns the approximate size in bytes of the log record that stores this transaction's state.
fn bytes_of(transaction: &Transaction) -> usize {
    let groups: usize = transaction.groups.iter().map(|group| group.len() + 4).sum();
    ID_BYTES_MAX + transaction.partitions.len() * PARTITION_BYTES + groups
}

/// Returns whether a request to add a partition or group changes the transaction, and so must be written to the
/// coordinator's log. `known` is the transaction's current state.
///
/// # Errors
/// If the request is refused, for example because the producer was fenced.
fn grows(known: &Transaction, addition: &Addition) -> Result<bool, Error> {
    let (id, from) = (&addition.id, (addition.producer, addition.epoch));
    match epoch_age(known, from) {
        EpochAge::Current => {}
        EpochAge::Ended if known.cut == ForcedEnd::TimedOut => return Err(timed_out(id, known)),
        EpochAge::Ended | EpochAge::Older => return Err(fenced(id, known, from)),
    }
    let has_partition = addition.partition.is_none_or(|tp| known.partitions.contains(&tp));
    let has_group = addition.group.as_ref().is_none_or(|group| known.groups.contains(group));
    let is_added = known.stage == Stage::Ongoing && has_partition && has_group;
    if addition.kind == AdditionKind::VerifyOnly && !is_added {
        return Err(Error::new(
            ErrorCode::InvalidTransactionState,
            format!("no open transaction of `{id}` contains this partition or group; add it before writing"),
        ));
    }
    if known.stage.is_preparing() {
        return Err(Error::new(
            ErrorCode::ConcurrentTransactions,
            format!("the previous transaction of `{id}` is being ended; try again in a moment"),
        ));
    }
    let is_full = (!has_partition && known.partitions.len() >= PARTITIONS_MAX)
        || (!has_group && known.groups.len() >= GROUPS_MAX);
    if is_full {
        return Err(Error::new(
            ErrorCode::InvalidRequest,
            format!(
                "a transaction has at most {PARTITIONS_MAX} partitions and {GROUPS_MAX} groups; use smaller \
                 transactions"
            ),
        ));
    }
    // An explicit addition is always written, for the reason given at `end_keeping_epoch`.
    Ok(!is_added || addition.kind == AdditionKind::Explicit)
}

fn grow(transaction: &mut Transaction, addition: Addition, now: Timestamp) {
    if transaction.stage != Stage::Ongoing {
        transaction.stage = Stage::Ongoing;
        transaction.started_at = now;
        transaction.link = Link::None;
        let is_numbered = addition.kind == AdditionKind::Explicit;
        transaction.version = if is_numbered { TransactionVersion::V1 } else { TransactionVersion::V2 };
        transaction.numbered += u64::from(is_numbered);
    }
    let is_lost = is_injected(Bug::WriteUnadded) && !transaction.partitions.is_empty();
    transaction.partitions.extend(addition.partition.filter(|_| !is_lost));
    transaction.groups.extend(addition.group);
}

/// Makes the checks that [`TransactionCommand::EndBegun`] adds to those of `End`.
fn check_begun(
    table: &TransactionTable,
    id: &str,
    from: (ProducerId, ProducerEpoch),
    commit: bool,
) -> Result<(), Error> {
    let known = table.get(id).ok_or_else(|| unknown(id))?;
    match (epoch_age(known, from), known.stage) {
        (EpochAge::Ended, Stage::Empty | Stage::Ongoing) => Err(fenced(id, known, from)),
        // A producer that keeps its epoch may be repeating its commit.
        (EpochAge::Current, Stage::CompleteCommit) if known.last_ended == Some((known.epoch, true)) => Ok(()),
        (EpochAge::Current, Stage::Empty | Stage::CompleteCommit | Stage::CompleteAbort) if commit => {
            Err(nothing_open(id, commit))
        }
        _ => Ok(()),
    }
}

fn nothing_open(id: &str, commit: bool) -> Error {
    Error::new(
        ErrorCode::InvalidTransactionState,
        format!("no transaction of `{id}` is open: there is nothing to {}", if commit { "commit" } else { "abort" }),
    )
}

fn end(
    table: &TransactionTable,
    id: &str,
    from: (ProducerId, ProducerEpoch),
    commit: bool,
    begins_next: bool,
    version: TransactionVersion,
    fresh: ProducerId,
) -> Result<Decided, Error> {
    let Some((key, known)) = table.key(id).zip(table.get(id)) else { return Err(unknown(id)) };
    // A transaction of version 2 always ends with a new epoch, because nothing else refuses its late batches. Flink
    // commits such transactions with requests of version 1, from another producer.
    let needs_epoch = known.stage == Stage::Ongoing && known.version == TransactionVersion::V2;
    match epoch_age(known, from) {
        EpochAge::Older if is_linked_predecessor(known, from) => match commit {
            true => Ok((Vec::new(), producer(known.producer, known.epoch))),
            false => Err(already_ended(id, true)),
        },
        EpochAge::Older if !is_injected(Bug::ObeyZombies) => Err(fenced(id, known, from)),
        EpochAge::Ended => match (known.cut, known.last_ended) {
            (ForcedEnd::Operator | ForcedEnd::TakenOver, _) => Err(fenced(id, known, from)),
            // A repeated request gets the same answer. Aborting a transaction that was aborted for another reason
            // succeeds, too.
            (_, Some((_, ended))) if ended == commit => Ok((Vec::new(), producer(known.producer, known.epoch))),
            (ForcedEnd::TimedOut, _) => Err(timed_out(id, known)),
            (ForcedEnd::None, _) => Err(already_ended(id, !commit)),
        },
        EpochAge::Current if version == TransactionVersion::V1 && !needs_epoch => {
            let next = end_keeping_epoch(id, known, commit)?;
            Ok((vec![(Arc::clone(key), Some(next))], producer(known.producer, known.epoch)))
        }
        EpochAge::Current if known.stage.is_preparing() => Err(Error::new(
            ErrorCode::ConcurrentTransactions,
            format!("the previous transaction of `{id}` is being ended; try again in a moment"),
        )),
        // `Older` gets here only with an injected bug; otherwise it is fenced above.
        EpochAge::Current | EpochAge::Older => {
            let mut next = decided(known, commit, ForcedEnd::None, fresh);
            if next.partitions.is_empty() {
                next.groups.clear();
            }
            // This also excludes a new producer id, which has epoch 0. The markers do not name it.
            let may_begin = next.epoch.get() % INHERITING_EPOCHS != 0;
            if begins_next && may_begin && next.stage == Stage::PrepareCommit {
                next.link = Link::BeginsNext;
            }
            let reply = producer(next.producer, next.epoch);
            Ok((vec![(Arc::clone(key), Some(next))], reply))
        }
    }
}

/// Returns whether `from` identifies a committed transaction whose commit began the next one, which then timed out.
/// That happens to a producer that never gets the answer to its commit. It must still be able to learn the outcome.
fn is_linked_predecessor(known: &Transaction, (producer, epoch): (ProducerId, ProducerEpoch)) -> bool {
    let follows = |(ended, _): (ProducerEpoch, bool)| ended.get().checked_sub(1) == Some(epoch.get());
    known.link == Link::BegunByCommit
        && known.cut == ForcedEnd::TimedOut
        && producer == known.ended_producer()
        && known.last_ended.is_some_and(follows)
}

fn already_ended(id: &str, is_committed: bool) -> Error {
    let outcome = if is_committed { "committed" } else { "aborted" };
    Error::new(
        ErrorCode::InvalidTransactionState,
        format!("the transaction of `{id}` was already {outcome}; its outcome cannot be changed"),
    )
}

/// Returns a transaction's state after an `EndTxn` request under transaction protocol version 1, which keeps the
/// producer epoch. `known` is the state before the request.
///
/// A repeated request writes the unchanged state to the log again, so that a majority confirms that this coordinator
/// still leads. Without that write, this could happen:
///
/// 1. A coordinator commits a transaction, and then loses its leadership without noticing.
/// 2. The producer begins its next transaction at the new coordinator, but sends that transaction's commit to the old
///    coordinator.
/// 3. The old coordinator mistakes the request for a retry of the first commit and reports success. The second
///    transaction is not committed.
fn end_keeping_epoch(id: &str, known: &Transaction, commit: bool) -> Result<Transaction, Error> {
    match known.stage {
        Stage::Ongoing => Ok(decided_with(known, commit, ForcedEnd::None, (known.producer, known.epoch))),
        _ if known.last_ended == Some((known.epoch, commit)) => Ok(known.clone()),
        _ => Err(nothing_open(id, commit)),
    }
}

fn abort(table: &TransactionTable, id: &str, fresh: ProducerId) -> Result<Decided, Error> {
    let Some((key, known)) = table.key(id).zip(table.get(id)) else { return Err(unknown(id)) };
    match known.stage {
        Stage::Ongoing => {
            let aborted = decided(known, false, ForcedEnd::Operator, fresh);
            Ok((vec![(Arc::clone(key), Some(aborted))], TransactionReply::Done))
        }
        Stage::PrepareAbort => Ok((Vec::new(), TransactionReply::Done)),
        // A repeated request whose first answer was lost.
        Stage::CompleteAbort if known.cut == ForcedEnd::Operator => Ok((Vec::new(), TransactionReply::Done)),
        Stage::PrepareCommit => Err(Error::new(
            ErrorCode::InvalidTransactionState,
            format!("the transaction of `{id}` is committed, and its markers are being written; it cannot be aborted"),
        )),
        Stage::Empty | Stage::CompleteCommit | Stage::CompleteAbort => Err(nothing_open(id, false)),
    }
}

fn abort_of(
    table: &TransactionTable,
    id: &str,
    from: (ProducerId, ProducerEpoch),
    fresh: ProducerId,
) -> Result<Decided, Error> {
    let known = table.get(id).ok_or_else(|| unknown(id))?;
    // A producer that has aborted on its own may keep its epoch. The caller's marker would then end its next transaction.
    let aborts_itself = known.stage == Stage::PrepareAbort && known.cut == ForcedEnd::None;
    match known.open_owner() {
        Some((producer, epoch, _)) if (producer, epoch) == from && !aborts_itself => abort(table, id, fresh),
        // A partition may have records of the next transaction while the previous one's markers are being written.
        _ if known.stage.is_preparing() => Err(Error::new(
            ErrorCode::ConcurrentTransactions,
            format!("the previous transaction of `{id}` is being ended; try again in a moment"),
        )),
        _ => Err(Error::new(
            ErrorCode::InvalidTransactionState,
            format!(
                "the transaction of `{id}` with epoch {} is over; abort a later one with `flowstone txn abort`",
                from.1
            ),
        )),
    }
}

/// Returns the new states of the transactional id: the completed transaction, and then the next one if it begins.
fn written(
    table: &TransactionTable,
    id: &str,
    decision: Decision,
    next: Vec<Addition>,
    now: Timestamp,
) -> Vec<Transaction> {
    let Some(known) = table.get(id).filter(|it| it.decision() == Some(decision)) else { return Vec::new() };
    let ended = Transaction {
        stage: if decision.commit { Stage::CompleteCommit } else { Stage::CompleteAbort },
        started_at: Timestamp::NONE,
        partitions: Default::default(),
        groups: Default::default(),
        link: if decision.begins_next { Link::None } else { known.link },
        ..Transaction::clone(known)
    };
    let mut begun = ended.clone();
    if decision.begins_next && !is_injected(Bug::ForgetNext) {
        begun.stage = Stage::Ongoing;
        begun.started_at = now;
        begun.version = TransactionVersion::V2;
        begun.partitions.clone_from(&known.partitions);
        begun.groups.clone_from(&known.groups);
        begun.link = Link::BegunByCommit;
    }
    for addition in next {
        if *addition.id == *id && grows(&begun, &addition).unwrap_or(false) {
            grow(&mut begun, addition, now);
        }
    }
    if begun.stage == Stage::Ongoing { vec![ended, begun] } else { vec![ended] }
}
