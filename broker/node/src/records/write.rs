//! Writes batches that clients send: checks each batch, adds its partition to the batch's transaction, and appends the
//! batch to the partition.
//!
//! The diagram shows the steps of one batch. The broker checks the client's permission and the free disk space. It
//! validates the batch, and rewrites its compression and timestamps if the topic requires that. A topic may also
//! have the records checked against their schemas, and may have the batch wait for its parcel. The broker reserves
//! buffer space in the partition's shard (thread), and has the partition added to the batch's transaction, if there is
//! one. The shard then appends the batch, and reports the result. Each client connection has one `Writer`.
//!
//! ```text
//!   write -> permission, disk space -> check, rewrite -> schemas -> parcel -> buffer space -> transaction -> shard
//!            |-------------- one batch at a time --------------|    many      one at a time
//! ```

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_coordination::config::validation::Validation;
use flowstone_coordination::transactions::commands::{Addition, AdditionKind, check_id};
use flowstone_coordination::transactions::state::TransactionVersion;
use flowstone_parcels::Reason;
use flowstone_protocol::{BatchHeader, Error, ErrorCode, TopicPartition, TransactionNumber};
use flowstone_replication::{Acks, Permit, Produce, Produced, Reply};
use flowstone_usage::Tally;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::batch_rules::{Refused, Rules, Valid, check_aside, check_schemas};
use super::parcel_wait::{ParcelWait, Release, Space};
use super::{queue_rules, stored_before};
use crate::access::{Caller, Operation, Resource};
use crate::metrics::Api;
use crate::node::Node;
use crate::partitions::added_transactions::Confirmation;
use crate::partitions::open::OpenPartition;
use crate::routing::find;
use crate::transactions::add_partitions;

/// Minimum buffer space that a batch reserves in its shard. It accounts for the memory that tracking a batch needs.
/// Without this minimum, the number of small batches in a shard would be unlimited.
pub const REQUEST_BYTES_MIN: usize = 1 << 10;
/// Maximum number of batches on one client connection that may wait for their partition to be added to a transaction.
const ADDING_MAX: usize = 1_000;

/// A partition, and the result of asking the coordinator to add that partition to a transaction.
type Added = (Arc<OpenPartition>, Result<(), Error>);
/// The answer to a batch that is not appended; `None` if it may be.
type EarlyAnswer = Option<Result<Produced, Refused>>;
/// The tag of a batch that has failed its checks, and the answer: the refusal, unless the batch was stored before.
type Failed<T> = (T, Result<Produced, Refused>);
type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;
/// Function that receives the result of writing one batch. Its first argument is the tag that identifies the batch
/// ([`Write::sender`]). It is called on any thread, and must not block.
type Answer<T> = fn(T, Result<Produced, Refused>);

/// Writes the batches of one client connection. Batches for the same partition are appended in the order in which they
/// arrive.
///
/// The connection's task owns the writer and polls it with [`Writer::drive`]. The task passes the next batch to the
/// writer only if the writer neither [prepares](Writer::is_preparing) a batch nor [is full](Writer::is_full). So a
/// client has to wait while a shard has no buffer space.
///
/// Every batch gets exactly one answer, unless the writer is dropped or the broker stops. Batches that a shard has
/// received are written even if the writer is dropped. So are those with [`Acks::None`] that wait for a parcel.
pub struct Writer<T: Send + 'static> {
    node: Arc<Node>,
    caller: Caller,
    answer: Answer<T>,
    warn: fn(&mut T, String),
    is_own_client: bool,
    takes_any_time: bool,
    skips_parcels: bool,
    /// How long the client waits for an answer, if its protocol tells that.
    timeout: Option<Duration>,
    preparing: Option<Preparing<T>>,
    /// `None` while no batch waits for a parcel, or behind one that does.
    parcel_wait: Option<Box<ParcelWait<Checked<T>>>>,
    /// For each partition that is being added to a transaction: the batches that wait until it is added, in order of
    /// arrival.
    adding: HashMap<TopicPartition, Vec<(Checked<T>, Permit)>>,
    /// Number of batches that wait for their partition to be added to a transaction.
    adding_count: usize,
    additions: FuturesUnordered<Pending<Added>>,
}

/// A record batch that a client sent to a partition.
pub struct Write<T> {
    /// Value by which the client connection identifies this batch. It is passed to the [`Answer`] callback together
    /// with the result of the write.
    pub sender: T,
    pub tp: TopicPartition,
    /// When to acknowledge the batch. With [`Acks::None`], success is reported as soon as the partition's shard has the
    /// batch.
    pub acks: Acks,
    /// Transactional id of the producer; empty if the batch is not part of a transaction.
    pub transactional_id: String,
    /// The queues whose jobs the transaction accepts, according to the client.
    pub accepted_queues: Vec<String>,
    /// Version of the transaction protocol (KIP-890) that the producer uses. Ignored without a transactional id.
    pub version: TransactionVersion,
    /// The record batch, as received and not checked yet.
    pub batch: Bytes,
}

/// What the batch that was last received, or released by its parcel, is waiting for before it can be appended.
enum Preparing<T> {
    /// Another thread is validating the batch. A failed validation returns the answer together with the batch's tag. The
    /// client connection uses that tag to identify the batch.
    Check(Pending<Result<Checked<T>, Failed<T>>>),
    /// The records are being checked against their schemas.
    Schemas(Pending<(Checked<T>, EarlyAnswer)>),
    /// The batch waits for buffer space in its shard.
    BufferSpace(Pending<(Checked<T>, Permit)>),
}

/// A batch that has passed its checks and may be appended.
struct Checked<T> {
    sender: T,
    /// Transactional id of the producer; empty if the batch is not part of a transaction.
    transactional_id: String,
    version: TransactionVersion,
    passes_holds: bool,
    received: Instant,
    acks: Acks,
    partition: Arc<OpenPartition>,
    tally: Tally,
    valid: Valid,
}

impl<T> Checked<T> {
    /// Returns how much memory the batch counts for while it waits.
    fn buffer_bytes(&self) -> usize {
        let Valid { batch, keys, .. } = &self.valid;
        (batch.len() + keys.as_ref().map_or(0, |keys| size_of_val(&*keys.hashes))).max(REQUEST_BYTES_MIN)
    }
}

impl<T: Send + 'static> Writer<T> {
    pub fn new(node: Arc<Node>, caller: Caller, answer: Answer<T>) -> Self {
        Self {
            node,
            caller,
            answer,
            warn: |_, _| (),
            is_own_client: false,
            takes_any_time: false,
            skips_parcels: false,
            timeout: None,
            preparing: None,
            parcel_wait: None,
            adding: HashMap::new(),
            adding_count: 0,
            additions: FuturesUnordered::new(),
        }
    }

    /// Lets the client send the batches that only Flowstone's own clients make.
    #[must_use]
    pub fn for_own_client(mut self) -> Self {
        self.is_own_client = true;
        self
    }

    /// Exempts the writer from the topics' limits on timestamps. For records that the broker has stamped itself.
    #[must_use]
    pub fn without_timestamp_limits(mut self) -> Self {
        self.takes_any_time = true;
        self
    }

    /// Makes all batches go directly, also those of a topic with parcels. For records that the broker itself waits for.
    #[must_use]
    pub fn without_parcels(mut self) -> Self {
        self.skips_parcels = true;
        self
    }

    /// Sets the function that adds a warning about a batch to the batch's tag. Without one, warnings are only logged.
    #[must_use]
    pub fn warning_by(mut self, warn: fn(&mut T, String)) -> Self {
        self.warn = warn;
        self
    }

    /// Sets the client id under which batches are counted, for a protocol that sends it with each request.
    pub fn set_client_id(&mut self, id: &str) {
        self.caller.set_client_id(id);
    }

    /// Sets the timeout of the client's requests. A batch waits for its parcel for at most half of it.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = Some(timeout);
    }

    /// Returns whether a batch is still being validated, or is waiting for buffer space. Until then, the connection must
    /// keep the memory of the most recently received batch reserved.
    pub fn is_preparing(&self) -> bool {
        self.preparing.is_some() || self.parcel_wait.as_ref().is_some_and(|wait| wait.is_overdrawn())
    }

    /// Returns whether any batch is waiting for its parcel, or behind one that does.
    pub fn waits_for_parcel(&self) -> bool {
        self.parcel_wait.is_some()
    }

    /// Returns whether the writer can take no more batches, because too many are waiting for their partition to be
    /// added to a transaction.
    pub fn is_full(&self) -> bool {
        self.adding_count >= ADDING_MAX
    }

    /// Returns whether any batch is waiting for its partition to be added to a transaction.
    pub fn is_adding(&self) -> bool {
        self.adding_count > 0
    }

    /// Advances the batches that wait for validation, their parcel, buffer space or their transaction's coordinator.
    /// Wakes the task of `cx` when there is more to do.
    pub fn drive(&mut self, cx: &mut Context<'_>) {
        loop {
            while !self.additions.is_empty()
                && let Poll::Ready(Some((partition, added))) = self.additions.poll_next_unpin(cx)
            {
                self.added(&partition, added);
            }
            match &mut self.preparing {
                None => {
                    if self.parcel_wait.is_none() || self.poll_released(cx).is_pending() {
                        return;
                    }
                }
                Some(Preparing::Check(check)) => match check.as_mut().poll(cx) {
                    Poll::Pending => return,
                    Poll::Ready(checked) => {
                        self.preparing = None;
                        match checked {
                            Ok(checked) => self.admit(checked),
                            Err((sender, Ok(duplicate))) => (self.answer)(sender, Ok(duplicate)),
                            Err((sender, Err(refused))) => self.refuse(sender, refused),
                        }
                    }
                },
                Some(Preparing::Schemas(check)) => match check.as_mut().poll(cx) {
                    Poll::Pending => return,
                    Poll::Ready((checked, answer)) => {
                        self.preparing = None;
                        match answer {
                            None => self.pass_on(checked),
                            Some(Ok(duplicate)) => {
                                self.node.metrics.answered(Api::Produce, checked.received, None);
                                (self.answer)(checked.sender, Ok(duplicate));
                            }
                            Some(Err(refused)) => self.refuse(checked.sender, refused),
                        }
                    }
                },
                Some(Preparing::BufferSpace(space)) => match space.as_mut().poll(cx) {
                    Poll::Pending => return,
                    Poll::Ready((checked, permit)) => {
                        self.preparing = None;
                        self.append(checked, permit);
                    }
                },
            }
        }
    }

    /// Starts to write a client's record batch to its partition. The caller must then poll [`Self::drive`] to complete
    /// the write.
    pub fn write(&mut self, write: Write<T>) {
        debug_assert!(!self.is_preparing(), "the previous batch is still being prepared");
        let received = Instant::now();
        let Write { sender, tp, acks, transactional_id, accepted_queues, version, batch } = write;
        let (partition, tally) = match self.check_target(tp) {
            Ok(target) => target,
            Err(error) => return self.refuse(sender, error),
        };
        if self.is_own_client
            && let Some(header) = stored_before::question(&batch)
        {
            let node = Arc::clone(&self.node);
            self.preparing = Some(Preparing::Check(Box::pin(async move {
                let answer = stored_before::answer_question(&partition, header).await;
                Err((sender, answer.map_err(|error| Refused::from(node.explain(error, &partition)))))
            })));
            return;
        }
        let passes_holds = !transactional_id.is_empty()
            && queue_rules::passes_holds(&self.node, &self.caller, &partition.topic, &accepted_queues);
        let mut rules = Rules::new(&self.node, &partition, received);
        if self.is_own_client {
            rules.take_own_batches();
        }
        if self.takes_any_time {
            rules.lift_timestamp_limits();
        }
        match rules.check_inline(&batch) {
            Some(Ok(valid)) => {
                self.admit(Checked {
                    sender,
                    transactional_id,
                    version,
                    passes_holds,
                    received,
                    acks,
                    partition,
                    tally,
                    valid,
                });
            }
            Some(Err(error)) => {
                self.node.refusals.note(&self.caller, &partition, &error);
                let error = self.node.explain(error, &partition);
                self.refuse(sender, error);
            }
            None => {
                let (node, caller) = (Arc::clone(&self.node), self.caller.clone());
                let header = BatchHeader::parse(&batch).ok();
                self.preparing = Some(Preparing::Check(Box::pin(async move {
                    match check_aside(&node, move || rules.check(batch)).await.unwrap_or_else(|error| Err(error.into()))
                    {
                        Ok(valid) => Ok(Checked {
                            sender,
                            transactional_id,
                            version,
                            passes_holds,
                            received,
                            acks,
                            partition,
                            tally,
                            valid,
                        }),
                        Err(refused) => {
                            let aged = header.filter(|_| refused.has_old_record());
                            let answer = refuse_unless_stored(&node, &caller, &partition, aged, refused).await;
                            if answer.is_ok() {
                                node.metrics.answered(Api::Produce, received, None);
                            }
                            Err((sender, answer))
                        }
                    }
                })));
            }
        }
    }

    /// Reports `error` as the result of a batch, without writing the batch. For example, the request has a
    /// malformed topic id, or the batch's transaction does not allow the write.
    pub fn refuse(&self, sender: T, refused: impl Into<Refused>) {
        let refused = refused.into();
        self.node.metrics.refused(Api::Produce, &refused.error);
        (self.answer)(sender, Err(refused));
    }

    fn check_target(&self, tp: TopicPartition) -> Result<(Arc<OpenPartition>, Tally), Error> {
        let partition = find(&self.node, &self.caller, Operation::Write, tp)?;
        // Taken first, because a producer whose batches are refused still uses the topic.
        let tally = self.node.tally_writes(&self.caller, &partition);
        self.node.disk_space.check().map_err(|error| self.node.explain(error, &partition))?;
        if let Err(error) = self.node.limits.overrides.spaces().check_takes_records(&partition.topic) {
            self.node.refusals.note(&self.caller, &partition, &error);
            return Err(self.node.explain(error, &partition));
        }
        Ok((partition, tally))
    }

    fn admit(&mut self, mut checked: Checked<T>) {
        if let Err(error) = self.check_transaction(&checked) {
            let error = self.node.explain(error, &checked.partition);
            return self.refuse(checked.sender, error);
        }
        if let Some(warning) = checked.valid.warning.take() {
            self.node.refusals.note_warning(&self.caller, &checked.partition, &warning);
            (self.warn)(&mut checked.sender, warning);
        }
        let Some(validation) = checked.valid.unchecked.take() else { return self.pass_on(checked) };
        let answer = answer_by_schemas(
            Arc::clone(&self.node),
            self.caller.clone(),
            Arc::clone(&checked.partition),
            *validation,
            &checked.valid,
            checked.received,
        );
        self.preparing = Some(Preparing::Schemas(Box::pin(async move { (checked, answer.await) })));
    }

    /// Sends a batch that has passed all checks on its way.
    #[inline]
    fn pass_on(&mut self, checked: Checked<T>) {
        // A topic that has just become `direct` may still have batches that wait.
        if checked.valid.uses_parcels || self.parcel_wait.is_some() {
            self.line_up(checked);
        } else {
            self.reserve(checked, None);
        }
    }

    /// Has a batch wait for its parcel and for the earlier batches of its partition, as far as it has any.
    #[inline(never)]
    fn line_up(&mut self, checked: Checked<T>) {
        let space = self.node.parcels.get().and_then(|gathering| gathering.try_reserve(checked.buffer_bytes()));
        let release = if checked.valid.uses_parcels { self.offer(&checked, space.is_some()) } else { None };
        if release.is_none() && self.parcel_wait.is_none() {
            return self.reserve(checked, None);
        }
        let wait = self.parcel_wait.get_or_insert_with(|| Box::new(ParcelWait::new()));
        if let Some(checked) = wait.admit(checked.partition.tp, checked, space, release) {
            self.reserve(checked, None);
        }
    }

    /// Offers a batch to the broker's open parcel. Returns `None` if the batch goes directly.
    fn offer(&self, checked: &Checked<T>, has_space: bool) -> Option<Release> {
        let Checked { partition, received, valid: Valid { batch, .. }, .. } = checked;
        let reason = match self.node.parcels.get() {
            _ if self.skips_parcels => Reason::Exempt,
            None => Reason::NoBucket,
            Some(_) if !has_space => Reason::Memory,
            Some(gathering) => return gathering.offer(partition, batch, self.timeout.map(|time| *received + time / 2)),
        };
        self.node.count_direct(partition.tp.topic, reason.name(), batch.len());
        None
    }

    /// Sends the next batch that no longer waits for a parcel on its way.
    #[inline(never)]
    fn poll_released(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let is_full = self.is_full();
        let Some(wait) = self.parcel_wait.as_mut().filter(|_| !is_full) else { return Poll::Pending };
        let (checked, space) = ready!(wait.poll_next(cx));
        if wait.is_empty() {
            self.parcel_wait = None;
        }
        self.reserve(checked, space);
        Poll::Ready(())
    }

    /// Appends a batch as soon as its shard has buffer space. Until then, it keeps the `space` in which it has waited.
    fn reserve(&mut self, checked: Checked<T>, space: Option<Space>) {
        let bytes = checked.buffer_bytes();
        if let Some(permit) = checked.partition.replica.try_reserve(bytes) {
            return self.append(checked, permit);
        }
        let replica = checked.partition.replica.clone();
        self.node.metrics.produce_waits.inc();
        self.preparing = Some(Preparing::BufferSpace(Box::pin(async move {
            let permit = replica.reserve(bytes).await;
            drop(space);
            (checked, permit)
        })));
    }

    fn check_transaction(&self, checked: &Checked<T>) -> Result<(), Error> {
        let id = checked.transactional_id.as_str();
        check_transaction(id, checked.valid.header.attributes.is_transactional(), checked.acks)?;
        if id.is_empty() { Ok(()) } else { self.caller.check(Operation::Write, Resource::TransactionalId(id)) }
    }

    /// Appends a batch to its partition. The batch is queued instead if the partition must first be added to the
    /// batch's transaction, or if earlier batches of the partition are still queued for that reason.
    fn append(&mut self, checked: Checked<T>, permit: Permit) {
        let tp = checked.partition.tp;
        if let Some(waiting) = self.adding.get_mut(&tp) {
            waiting.push((checked, permit));
            self.adding_count += 1;
            return;
        }
        let (producer, epoch) = (checked.valid.header.producer_id, checked.valid.header.producer_epoch);
        if checked.transactional_id.is_empty() {
            return append_now(&self.node, self.answer, checked, None, permit);
        }
        let leader_epoch = checked.partition.replica.status().leader_epoch();
        if let Some(confirmation) = checked.partition.added().get(producer, epoch, leader_epoch) {
            return append_now(&self.node, self.answer, checked, confirmation.number, permit);
        }
        let addition = Addition {
            id: checked.transactional_id.as_str().into(),
            producer,
            epoch,
            partition: Some(tp),
            group: None,
            kind: AdditionKind::before_write(checked.version),
        };
        let (node, partition) = (Arc::clone(&self.node), Arc::clone(&checked.partition));
        self.additions.push(Box::pin(async move {
            let added = tokio::select! {
                biased;
                // The marker of the producer's previous transaction may arrive after this batch, and confirm it.
                () = partition.added().wait(producer, epoch, leader_epoch) => Ok(()),
                added = add_partitions::add_for_batch(&node, addition) => {
                    added.map(|number| partition.added().insert(producer, Confirmation { epoch, number, leader_epoch }))
                }
            };
            (partition, added)
        }));
        self.adding.insert(tp, vec![(checked, permit)]);
        self.adding_count += 1;
    }

    /// Handles the result of adding a partition to a transaction: appends or refuses the batches that were waiting for
    /// this result.
    fn added(&mut self, partition: &OpenPartition, added: Result<(), Error>) {
        let waiting = self.adding.remove(&partition.tp).unwrap_or_default();
        self.adding_count -= waiting.len();
        let mut first = None;
        for (checked, permit) in waiting {
            let of = (checked.valid.header.producer_id, checked.valid.header.producer_epoch);
            match &added {
                // If the partition could not be added, all waiting batches of the same transaction fail. Batches of
                // other transactions start their own request.
                Err(error) if *first.get_or_insert(of) == of => {
                    let error = self.node.explain(error.clone(), &checked.partition);
                    self.refuse(checked.sender, error);
                }
                _ => self.append(checked, permit),
            }
        }
    }
}

impl<T: Send + 'static> Drop for Writer<T> {
    /// Writes the batches with `acks=0` that wait for a parcel, because their client takes them for sent. The client
    /// sends the others again on a new connection, and must not find them stored behind their successors.
    fn drop(&mut self) {
        let Some(wait) = self.parcel_wait.take() else { return };
        let mut batches = wait.into_batches();
        batches.retain(|(checked, _)| checked.acks == Acks::None);
        let (false, Ok(runtime)) = (batches.is_empty(), tokio::runtime::Handle::try_current()) else { return };
        let (node, answer) = (Arc::clone(&self.node), self.answer);
        runtime.spawn(async move {
            // None of them belongs to a transaction, which demands `acks=all`.
            for (checked, _space) in batches {
                let (replica, bytes) = (checked.partition.replica.clone(), checked.buffer_bytes());
                let permit = replica.reserve(bytes).await;
                append_now(&node, answer, checked, None, permit);
            }
        });
    }
}

/// Passes a batch to its shard.
fn append_now<T: Send + 'static>(
    node: &Arc<Node>,
    answer: Answer<T>,
    checked: Checked<T>,
    number: Option<TransactionNumber>,
    permit: Permit,
) {
    let Checked {
        sender,
        passes_holds,
        received,
        acks,
        partition,
        tally,
        valid: Valid { batch, header, keys, .. },
        ..
    } = checked;
    let (node, target) = (Arc::clone(node), Arc::clone(&partition));
    let (producer, bytes, records) = (header.producer_id, batch.len(), header.data_records());
    // Looks the counters up now, because the reply runs on the shard's thread, which must not wait for locks.
    node.counters(&partition);
    let reply = Reply::new(move |produced: Result<Produced, Error>| {
        node.metrics.answered(Api::Produce, received, produced.as_ref().err());
        if produced.as_ref().is_ok_and(|produced| !produced.is_duplicate) {
            node.counters(&partition).count_written(bytes, records);
            tally.add(bytes);
        }
        // The coordinator's answer may have arrived after the marker of its transaction.
        if produced.as_ref().is_err_and(|error| error.code == ErrorCode::ConcurrentTransactions) {
            partition.added().remove(producer);
        }
        answer(sender, produced.map_err(|error| node.explain(error, &partition).into()));
    });
    target.replica.append(Produce { batch, header, number, keys, passes_holds, acks, permit, reply });
}

/// Checks a batch's records against their schemas.
#[inline(never)]
fn answer_by_schemas(
    node: Arc<Node>,
    caller: Caller,
    partition: Arc<OpenPartition>,
    validation: Validation,
    valid: &Valid,
    received: Instant,
) -> Pending<EarlyAnswer> {
    let (batch, header) = (valid.batch.clone(), valid.header);
    Box::pin(async move {
        let refused = check_schemas(&node, &caller, &partition, validation, batch, received).await.err()?;
        if refused.error.is_retriable() {
            return Some(Err(Refused { error: node.explain(refused.error, &partition), ..refused }));
        }
        Some(refuse_unless_stored(&node, &caller, &partition, Some(header), refused).await)
    })
}

/// Returns the answer to a batch that has failed a check. `header` is set if the batch may have passed that check
/// before. A retry of a stored batch then gets its offset.
async fn refuse_unless_stored(
    node: &Node,
    caller: &Caller,
    partition: &OpenPartition,
    header: Option<BatchHeader>,
    mut refused: Refused,
) -> Result<Produced, Refused> {
    let stored = match header {
        Some(header) => stored_before::answer(partition, header).await,
        None => Ok(None),
    };
    match stored {
        Ok(Some(duplicate)) => return Ok(duplicate),
        Ok(None) => node.refusals.note(caller, partition, &refused.error),
        Err(error) => refused = error.into(),
    }
    Err(Refused { error: node.explain(refused.error, partition), ..refused })
}

/// Checks that the request and its batch agree on whether the batch is part of a transaction.
fn check_transaction(transactional_id: &str, is_transactional: bool, acks: Acks) -> Result<(), Error> {
    let is_named = !transactional_id.is_empty();
    if is_transactional != is_named {
        let what = if is_transactional {
            "a transactional batch came without its transactional id: it belongs to no transaction; send both, or a plain batch"
        } else {
            "a plain batch came with a transactional id; mark the batch as transactional, or leave the id out"
        };
        return Err(Error::new(ErrorCode::InvalidTransactionState, what));
    }
    if !is_transactional {
        return Ok(());
    }
    if acks != Acks::Quorum {
        let what = "a transactional batch must be acknowledged by a majority, or a committed transaction could \
                    lose it; set acks to quorum";
        return Err(Error::new(ErrorCode::InvalidRequest, what));
    }
    check_id(transactional_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_and_batch_agree_on_transaction() {
        let check =
            |id, is_transactional, acks| check_transaction(id, is_transactional, acks).err().map(|error| error.code);
        for acks in [Acks::None, Acks::Leader, Acks::Quorum] {
            assert_eq!(check("", false, acks), None);
            assert_eq!(check("", true, acks), Some(ErrorCode::InvalidTransactionState));
            assert_eq!(check("payments", false, acks), Some(ErrorCode::InvalidTransactionState));
        }
        assert_eq!(check("payments", true, Acks::Quorum), None);
        assert_eq!(check("payments", true, Acks::Leader), Some(ErrorCode::InvalidRequest));
        assert_eq!(check(&"x".repeat(10_000), true, Acks::Quorum), Some(ErrorCode::InvalidTransactionalId));
    }
}
