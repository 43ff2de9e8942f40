//! Transactions: records in many partitions, consumed offsets and accepted jobs, committed together or not at all.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_protocol::pb;
use flowstone_protocol::pb::CoordinatorKind;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::cluster::coordinator::Coordinator;
use crate::cluster::failed_transactions::Run;
use crate::consumer::{Cursor, RecordBatch};
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::group::member::Member;
use crate::group::{Lease, Part};
use crate::locked;
use crate::producer::{Ack, Identity, Producer, ProducerBuilder};
use crate::queue::Job;
use crate::queue::claim::Claims;
use crate::record::Record;
use crate::retry::{FOREVER, REQUEST_DELAYS, jittered};

/// Settings of a transactional producer; made by
/// [`ProducerBuilder::transactional_id`](crate::ProducerBuilder::transactional_id).
#[derive(Clone, Debug)]
#[must_use = "nothing is set up before build()"]
pub struct TransactionalBuilder {
    producer: ProducerBuilder,
    transactional_id: String,
    timeout: Duration,
    retry_for: Duration,
}

impl ProducerBuilder {
    /// Returns a builder for a transactional producer, which stores records only in transactions. The id must stay the
    /// same across restarts. Only one producer can use it at a time: a later producer fences the earlier one.
    pub fn transactional_id(self, transactional_id: impl Into<String>) -> TransactionalBuilder {
        TransactionalBuilder::new(self, transactional_id.into())
    }
}

impl TransactionalBuilder {
    pub(crate) fn new(producer: ProducerBuilder, transactional_id: String) -> Self {
        let timeout = Duration::from_secs(60);
        Self { producer, transactional_id, timeout, retry_for: Duration::from_secs(120) }
    }

    /// Sets the time after which the cluster aborts an open transaction; 1 minute by default. If a producer crashes,
    /// readers of committed records wait for this time at most, or until the next producer with the same id starts.
    pub fn transaction_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets how long [`TransactionalProducer::transaction`] keeps retrying; 2 minutes by default. The limit covers both
    /// rerunning the closure after abortable errors and resending an unanswered commit.
    pub fn retry_for(mut self, time: Duration) -> Self {
        self.retry_for = time.min(FOREVER);
        self
    }

    /// Requests a producer id and epoch for the transactional id. This fences the previous producer with the same
    /// transactional id and aborts its open transaction.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for invalid settings; `INVALID_TRANSACTIONAL_ID`, `INVALID_TRANSACTION_TIMEOUT`; `TIMED_OUT`
    /// if no broker answers.
    pub async fn build(self) -> Result<TransactionalProducer> {
        self.producer.check()?;
        if !self.producer.is_idempotent() {
            return Err(Error::new(
                ErrorCode::InvalidRequest,
                "a transactional producer is idempotent, with acks=quorum; leave both as they are",
            ));
        }
        let timeout_ms =
            i32::try_from(self.timeout.as_millis()).ok().filter(|millis| *millis > 0).ok_or_else(|| {
                Error::new(ErrorCode::InvalidTransactionTimeout, "a transaction's timeout must be 1 ms to 24 days")
            })?;
        let name = self.transactional_id;
        let coordinator = Coordinator::new(self.producer.cluster().clone(), CoordinatorKind::Transaction, name.clone());
        let id = TransactionalId { coordinator, name: name.clone(), timeout_ms };
        let identity = id.init().await?;
        let producer = self.producer.start(Some(identity), Some(name));
        let begun = AtomicBool::new(false);
        let (inherited, committing, retry_for) = (BTreeSet::new(), Members::new(), self.retry_for);
        let (open, role) = (false, Role::Unknown);
        Ok(TransactionalProducer { producer, id, identity, open, begun, inherited, committing, role, retry_for })
    }
}

/// What a program uses a producer for, as far as its transactions have shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Unknown,
    /// Its transactions consume the batches of a group.
    Consumes,
    /// It has committed without consuming, although the client reads for a group. So its failures concern no batch.
    OnlyWrites,
}

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Abort,
    Commit,
    /// The commit begins the next transaction, with the same partitions.
    CommitAndBegin,
}

/// A transactional id and its coordinator, which assigns a producer id and epoch for each transaction.
#[derive(Debug)]
struct TransactionalId {
    coordinator: Coordinator,
    name: String,
    timeout_ms: i32,
}

impl TransactionalId {
    /// Requests a new producer id and epoch, which fences any other producer with this transactional id. Called at
    /// startup, and afterwards only if the transactional id has expired at the coordinator.
    #[inline(never)]
    fn init(&self) -> BoxFuture<'_, Result<Identity>> {
        Box::pin(async move {
            let request =
                pb::InitTransactionsRequest { transactional_id: self.name.clone(), timeout_ms: self.timeout_ms };
            let answer = self.coordinator.call(&request).await?;
            Identity::from_pb(answer.producer_id, answer.producer_epoch)
        })
    }

    fn reference(&self, identity: Identity) -> pb::TransactionRef {
        pb::TransactionRef {
            transactional_id: self.name.clone(),
            producer_id: identity.producer_id.get(),
            producer_epoch: identity.epoch.get().into(),
        }
    }

    /// Commits or aborts the transaction that runs under `identity` (a producer id and epoch). Returns the producer id
    /// and epoch for the next transaction. The request is idempotent.
    async fn end(&self, identity: Identity, end: End) -> Result<Identity> {
        let (commit, begin_next) = (end != End::Abort, end == End::CommitAndBegin);
        let request = pb::EndTransactionRequest { transaction: Some(self.reference(identity)), commit, begin_next };
        let answer = self.coordinator.call(&request).await?;
        if commit {
            locked(&self.coordinator.cluster().recent_commits).add(&self.name, Instant::now());
        }
        Identity::from_pb(answer.producer_id, answer.producer_epoch)
    }

    /// Commits the transaction that runs under `identity` (a producer id and epoch), retrying until `deadline`. Returns
    /// the producer id and epoch for the next transaction.
    async fn commit(&self, identity: Identity, end: End, deadline: Instant) -> Result<Identity> {
        loop {
            match self.end(identity, end).await {
                Err(error) if error.is_retriable() && Instant::now() < deadline => {
                    tracing::debug!(%error, "no response to the transaction's commit; retrying");
                }
                Err(error) if error.is_retriable() => {
                    let message = format!(
                        "the coordinator did not answer whether the transaction is committed ({error}); this \
                         producer checks that before its next transaction"
                    );
                    return Err(Error::unreachable(message).caused_by(error));
                }
                ended => return ended,
            }
        }
    }

    /// Aborts the transaction that runs under `identity` (a producer id and epoch). Returns the producer id and epoch
    /// for the next transaction. The returned `bool` is true if the abort came too late: an earlier commit had
    /// succeeded, but its response was lost.
    async fn abort(&self, identity: Identity) -> Result<(Identity, bool)> {
        let next = match self.end(identity, End::Abort).await {
            // The transaction is already committed. Repeating the commit returns the next identity.
            Err(error) if error.code() == ErrorCode::InvalidTransactionState => {
                return Ok((self.end(identity, End::Commit).await?, true));
            }
            // The transactional id was unused for so long that the cluster deleted it.
            Err(error) if error.code() == ErrorCode::UnknownTransaction => self.init().await,
            aborted => aborted,
        };
        Ok((next?, false))
    }
}

/// The error type for the closure of [`TransactionalProducer::transaction`]. `?` converts any error or string into this
/// type, as [`Error::other`] does. If the closure wraps a client [`Error`] in an error of its own, the inner error's
/// kind still decides whether the transaction is retried.
#[derive(Debug)]
pub struct BodyError(pub(crate) Error);

impl<E: Into<Box<dyn std::error::Error + Send + Sync>>> From<E> for BodyError {
    fn from(error: E) -> Self {
        Self(Error::other(error))
    }
}

/// Stores records in transactions: either all records of a transaction are stored or none, even after a crash. Readers
/// with [`Isolation::ReadCommitted`](crate::Isolation::ReadCommitted) get them after the commit.
///
/// ```no_run
/// # async fn run(client: flowstone_client::Client) -> flowstone_client::Result<()> {
/// use flowstone_client::Record;
/// let mut group = client.group("billing").topics(["orders"]).join().await?;
/// let mut tx = client.producer().transactional_id("billing-0").build().await?;
/// while let Some(batch) = group.next_batch().await {
///     let batch = batch?;
///     tx.transaction(async move |t| {
///         for order in &batch {
///             let apples: u32 = std::str::from_utf8(order.value_bytes().unwrap_or_default())?.parse()?;
///             t.send(Record::to("bills").key(order.key_bytes()).value(format!("{} cents", apples * 40))).await?;
///         }
///         t.consumed(&batch);
///         Ok(())
///     })
///     .await?;
/// }
/// # Ok(())
/// # }
/// ```
///
/// The example uses `async move` so that the closure owns its data. The loop can then run in a separate task
/// (`tokio::spawn`). If the closure borrowed from its environment, the compiler could not prove that its future is
/// `Send`. Put data that the closure must share in an `Arc`.
#[derive(Debug)]
pub struct TransactionalProducer {
    producer: Producer,
    id: TransactionalId,
    /// Producer id and epoch of the open transaction, or of the next transaction if none is open. The coordinator
    /// checks them to detect a fenced producer. They change only when the coordinator assigns new values. An unanswered
    /// commit or abort does not reset them.
    identity: Identity,
    /// Whether a transaction has begun and is not known to have ended.
    open: bool,
    /// Whether the coordinator may know the current transaction. If not, the transaction can end without contacting it.
    begun: AtomicBool,
    /// Topics and partitions that the last commit request has passed on to the transaction after it.
    inherited: BTreeSet<(Arc<str>, i32)>,
    /// Consumed offsets of the transaction whose commit was requested, until its result is known.
    committing: Members,
    role: Role,
    retry_for: Duration,
}

impl TransactionalProducer {
    /// Runs `body` in a transaction and commits the transaction.
    ///
    /// If `body` or the commit fails with an abortable error ([`ErrorKind::Abortable`]), the transaction is aborted and
    /// `body` runs again. The same happens after a retriable error that occurs before the commit is decided. If the
    /// transaction has [consumed](Transaction::consumed) batches of a consumer group, `body` runs again only while the
    /// group member that read them still owns their partitions. After any other error the transaction is aborted and
    /// the error returned. Errors of `body` can have any type: [`Error::other`] converts them.
    ///
    /// # Errors
    /// - The error that `body` returns.
    /// - An abortable error, if a consumed partition was reassigned to another member, which reads the batch again, or
    ///   if the time limit for retries has passed. The transaction is aborted.
    /// - `PRODUCER_FENCED`, fatal, if another producer took over the transactional id or an operator aborted the
    ///   transaction.
    /// - `MESSAGE_TOO_LARGE` and similar fatal errors for a record that no attempt can store.
    ///
    /// A group member never commits past the batches of a failed transaction: those passed to `consumed`, and, if it
    /// failed or was dropped before that, each batch that the program held from a member of the same client. So run the
    /// transaction again, [seek](crate::GroupConsumer::seek) back to the batches or past them, or stop. If the program
    /// just goes on, `next_batch`, `commit` or the partition's next transaction fails with `INVALID_REQUEST`. After
    /// `NOT_ASSIGNED`, another member reads the lost partitions' batches. A producer that commits beside a group without
    /// ever calling `consumed` only writes: its errors hold no member back, as those of a [`Producer`] do not.
    ///
    /// Two kinds of error leave it unknown whether the transaction was committed:
    /// - `TIMED_OUT`: the coordinator did not answer the commit within the [time limit for
    ///   retries](TransactionalBuilder::retry_for). Stop, or run the same transaction again with this producer. If the
    ///   first transaction is committed, the second call fails with `INVALID_TRANSACTION_STATE` before `body` runs.
    ///   Then continue with the next batches.
    /// - `PRODUCER_FENCED`, if the answer to the commit was lost before the other producer started. Stop in this case.
    pub async fn transaction<T>(
        &mut self,
        body: impl AsyncFnMut(&Transaction<'_>) -> std::result::Result<T, BodyError>,
    ) -> Result<T> {
        let failures = Arc::clone(&self.id.coordinator.cluster().failed_transactions);
        let mut run = failures.begin(&self.id.name, self.role != Role::OnlyWrites);
        let value = self.run_with_retries(body, &mut run).await?;
        run.committed();
        if self.role == Role::Unknown && failures.has_returned_batch() {
            self.role = Role::OnlyWrites;
        }
        Ok(value)
    }

    async fn run_with_retries<T>(
        &mut self,
        mut body: impl AsyncFnMut(&Transaction<'_>) -> std::result::Result<T, BodyError>,
        run: &mut Run,
    ) -> Result<T> {
        let deadline = Instant::now() + self.retry_for;
        let mut backoff = Backoff::default();
        loop {
            let transaction = loop {
                match self.begin().await.map(drop) {
                    // No record was sent yet, so a retry is safe.
                    Err(error) if error.is_retriable() => {
                        let wait = jittered(backoff.failed(REQUEST_DELAYS));
                        if Instant::now() + wait >= deadline {
                            return Err(error);
                        }
                        tokio::time::sleep(wait).await;
                    }
                    Err(error) => return Err(error),
                    Ok(()) => break Transaction { producer: self, consumed: Mutex::default() },
                }
            };
            let done = body(&transaction).await;
            // A closure that has run to its end has named all its batches.
            run.may_hide_batch &= done.is_err() || locked(&transaction.consumed).members.is_empty();
            let (error, owned) = match done {
                Ok(value) => match transaction.finish(End::Commit, deadline).await {
                    Ok(_) => return Ok(value),
                    Err(Unfinished::Aborted { error, owned }) => (error, owned),
                    Err(Unfinished::Fatal(error)) => return Err(error),
                },
                Err(BodyError(error)) => {
                    // If the transaction can only abort, its abort reason is the real cause of a refused record.
                    let error = transaction.producer.producer.core().abort_reason().unwrap_or(error);
                    let owned = transaction.is_owned();
                    transaction.abort().await?;
                    (aborted_by(error), owned)
                }
            };
            let wait = jittered(backoff.failed(REQUEST_DELAYS));
            if error.kind() != ErrorKind::Abortable || !owned || Instant::now() + wait >= deadline {
                return Err(error);
            }
            tracing::debug!(%error, "the transaction was aborted, and runs again");
            tokio::time::sleep(wait).await;
        }
    }

    /// Begins a transaction. If one is open, aborts that first.
    ///
    /// # Errors
    /// - `INVALID_TRANSACTION_STATE` if the previous transaction is committed although its commit was not answered. The
    ///   program must not repeat that transaction. The next call succeeds.
    /// - `PRODUCER_FENCED` if another producer took over the transactional id.
    /// - `TIMED_OUT` if the coordinator does not answer.
    pub async fn begin(&mut self) -> Result<Transaction<'_>> {
        if self.open {
            self.roll_back().await?;
        }
        self.open = true;
        Ok(Transaction { producer: self, consumed: Mutex::default() })
    }

    /// Aborts the open transaction. Returns an error if the transaction turns out to be committed already. That happens
    /// if an earlier commit request succeeded but its response was lost.
    #[inline(never)]
    fn roll_back(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.producer.core().give_up_transaction();
            // Records in flight are reported as failed. They cannot be committed after the epoch increases.
            let _ = self.producer.flush().await;
            let (identity, is_committed) = match self.begun.load(Ordering::SeqCst) {
                true => self.id.abort(self.identity).await?,
                false => (self.identity, false),
            };
            if is_committed {
                self.finish_batches();
            } else {
                self.inherited.clear();
                self.committing.clear();
            }
            self.next(identity);
            if is_committed {
                let message = "the previous transaction is committed, although its commit was not answered; continue \
                               with the records after it";
                return Err(Error::new(ErrorCode::InvalidTransactionState, message));
            }
            Ok(())
        })
    }

    /// Decides what the next transaction inherits, and returns the commit that brings this about. It inherits nothing if
    /// an inherited partition got no record. Otherwise that partition would get markers for ever.
    fn pass_on_partitions(&mut self, wanted: End, jobs: &Claims) -> End {
        let written = match wanted {
            End::CommitAndBegin => {
                self.producer.core().written_partitions().into_iter().chain(jobs.partitions()).collect()
            }
            End::Commit | End::Abort => BTreeSet::new(),
        };
        self.inherited = if written.is_superset(&self.inherited) { written } else { BTreeSet::new() };
        if self.inherited.is_empty() { End::Commit } else { End::CommitAndBegin }
    }

    /// Tells the group members that the transaction with their offsets is committed.
    fn finish_batches(&mut self) {
        for (member, offsets) in std::mem::take(&mut self.committing).into_values() {
            for (part, progress) in offsets {
                member.committed(&part, progress.serial, progress.to.offset);
            }
        }
    }

    /// Records that the current transaction has ended. `identity` is the producer id and epoch for the next one.
    fn next(&mut self, identity: Identity) {
        self.identity = identity;
        self.producer.core().begin_transaction(identity);
        self.begun.store(!self.inherited.is_empty(), Ordering::SeqCst);
        self.open = false;
    }

    /// Aborts the open transaction and closes the producer. Each of the two steps waits for at most `timeout`.
    ///
    /// # Errors
    /// As [`begin`](Self::begin).
    pub async fn close(mut self, timeout: Duration) -> Result<()> {
        let rolled_back = match self.open {
            true => tokio::time::timeout(timeout, self.roll_back()).await.unwrap_or_else(|_| {
                Err(Error::unreachable("the transaction was not aborted in time; the cluster aborts it at its timeout"))
            }),
            false => Ok(()),
        };
        self.producer.close(timeout).await?;
        rolled_back
    }
}

/// An open transaction. If it is dropped, it is aborted later: by the producer's next [`begin`] or [`close`], by the
/// next producer with the same transactional id, or when the transaction times out.
///
/// [`begin`]: TransactionalProducer::begin
/// [`close`]: TransactionalProducer::close
#[derive(Debug)]
#[must_use = "a transaction that is not committed is aborted"]
pub struct Transaction<'a> {
    producer: &'a mut TransactionalProducer,
    /// Consumed offsets to commit with the transaction. The lock is held only to access them.
    consumed: Mutex<Consumed>,
}

/// How far a transaction has consumed one partition.
#[derive(Clone, Debug)]
struct Progress {
    /// Position that the transaction will commit.
    to: Cursor,
    /// Number of one assignment of the partition to the group member. It shows whether the member has lost the
    /// partition since it read the records.
    serial: u64,
    /// End offsets of the consumed batches.
    batch_ends: BTreeSet<i64>,
}

/// Offsets that a transaction will commit, by consumed partition.
type Offsets = BTreeMap<Part, Progress>;

/// Consumer offsets, keyed by group name and member id.
type Members = BTreeMap<(String, String), (Member, Offsets)>;

/// The input that a transaction finishes.
#[derive(Debug, Default)]
struct Consumed {
    members: Members,
    jobs: Claims,
}

impl Consumed {
    fn is_owned(&self) -> bool {
        self.jobs.are_unused() && self.members.values().all(|(member, offsets)| owner(member, offsets).is_some())
    }
}

/// Returns the member id and epoch with which a consumer group member may commit `offsets`. Returns `None` if the
/// member has lost one of the partitions since it read the records.
fn owner(member: &Member, offsets: &Offsets) -> Option<(String, i32)> {
    member.owner(offsets.iter().map(|(part, progress)| (part, progress.serial)))
}

/// The reason why a transaction did not commit.
enum Unfinished {
    /// The transaction was aborted and may be repeated. `owned` is true if the consumer group member still owns all
    /// partitions whose records the transaction consumed.
    Aborted { error: Error, owned: bool },
    /// The transaction failed and must not be retried. Either a retry would not help, or the transaction may already be
    /// committed.
    Fatal(Error),
}

impl Unfinished {
    fn into_error(self) -> Error {
        match self {
            Self::Aborted { error, .. } | Self::Fatal(error) => error,
        }
    }
}

/// Converts the error that made a transaction abort into the error for the caller. Retriable errors and an expired
/// transactional id become `TRANSACTION_ABORTED`, because a new transaction may succeed. Other errors are returned
/// unchanged.
fn aborted_by(error: Error) -> Error {
    if !error.is_retriable() && error.code() != ErrorCode::UnknownTransaction {
        return error;
    }
    let message = format!("the transaction was aborted ({error}); run it again");
    Error::new(ErrorCode::TransactionAborted, message).caused_by(error)
}

impl<'a> Transaction<'a> {
    /// Sends a record as part of the transaction, as [`Producer::send`] does. The [`Ack`] tells where the record is
    /// stored. `read_committed` consumers receive the record only after the transaction is committed.
    ///
    /// # Errors
    /// As [`Producer::send`]; an abortable error if another record of the transaction has failed.
    pub async fn send(&self, record: Record<'_>) -> Result<Ack> {
        // Set before the send: the record may reach a broker before this call returns.
        self.producer.begun.store(true, Ordering::SeqCst);
        self.producer.producer.send(record).await
    }

    /// As [`Producer::send_deletion`]. It is no part of this crate's interface.
    #[doc(hidden)]
    pub fn send_deletion<'b>(
        &'b self,
        record: Record<'b>,
        stored_before: std::time::Instant,
    ) -> BoxFuture<'b, Result<Ack>> {
        self.producer.begun.store(true, Ordering::SeqCst);
        self.producer.producer.send_deletion(record, stored_before)
    }

    /// Adds a record to its batch without waiting, as [`Producer::try_send`] does.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub fn try_send(&self, record: &Record<'_>) -> Result<Option<Ack>> {
        self.producer.begun.store(true, Ordering::SeqCst);
        self.producer.producer.try_send(record)
    }

    /// Waits until every record sent so far is acknowledged or has failed, as [`Producer::flush`] does.
    ///
    /// # Errors
    /// As [`Producer::flush`].
    pub async fn flush(&self) -> Result<()> {
        self.producer.producer.flush().await
    }

    /// Marks `batch` as consumed: committing the transaction advances the consumer group's offset past the batch. From
    /// now on, the group member that read the batch no longer commits offsets of that partition by itself. If this
    /// transaction does not commit, a later one can pass the batch only by consuming it too, or after a seek.
    ///
    /// Ignores a batch that was not read by a group member, because it has no consumer group.
    pub fn consumed(&self, batch: &RecordBatch) {
        let Some(member) = batch.member() else { return };
        let part = (batch.topic_id().clone(), batch.partition());
        member.consumed(&part, batch.next_offset());
        self.advance(member, part, Cursor { offset: batch.next_offset(), leader_epoch: -1 });
    }

    /// Makes the group's position in a leased partition part of the transaction. The transaction commits only if the
    /// lease is not lost, even if the position is the same as before.
    pub fn consumed_to(&self, lease: &Lease, at: Cursor) {
        let (member, part) = lease.owner();
        self.advance(member, part.clone(), at);
    }

    /// Accepts a job of a queue as part of the transaction: the job is finished exactly if the transaction's records are
    /// committed. Call it before sending them, so that they pass the bound of a queue that holds its jobs.
    ///
    /// ```no_run
    /// # async fn run(client: flowstone_client::Client) -> flowstone_client::Result<()> {
    /// use flowstone_client::{ErrorKind, Record};
    /// let mut worker = client.queue("billing").jobs_max(100).start().await?;
    /// let mut producer = client.producer().transactional_id("billing-0").build().await?;
    /// while let Some(jobs) = worker.next_jobs(100).await {
    ///     let jobs = jobs?;
    ///     let committed = producer.transaction(async move |t| {
    ///         for job in &jobs {
    ///             t.accept(job);
    ///             t.send(Record::to("bills").value(job.record().value_bytes())).await?;
    ///         }
    ///         Ok(())
    ///     });
    ///     match committed.await {
    ///         // The queue delivers the unfinished jobs again.
    ///         Err(error) if error.kind() == ErrorKind::Abortable => {}
    ///         committed => committed?,
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The job keeps its slot and its lock until the commit, even if it is dropped. If the transaction is aborted before
    /// that, the program can still settle the job, or accept it in another transaction. The commit uses the job up: if
    /// it fails, the queue delivers the job again, and [`TransactionalProducer::transaction`] does not retry.
    ///
    /// The commit fails with `TRANSACTION_ABORTED` if the job's lock has ended, or if the job was settled otherwise. The
    /// worker's user needs `write` on the transactional id too.
    pub fn accept(&self, job: &Job) {
        self.producer.producer.note_accept(job.queue());
        locked(&self.consumed).jobs.add(job.claim());
    }

    fn advance(&self, member: &Member, part: Part, to: Cursor) {
        member.in_transactions(&part);
        let mut consumed = locked(&self.consumed);
        let (_, offsets) = consumed.members.entry(member.name()).or_insert_with(|| (member.clone(), BTreeMap::new()));
        // If the member owned the partition in two periods, keep the earlier period, which fails the transaction.
        let progress =
            offsets.entry(part).or_insert(Progress { to, serial: member.serial(), batch_ends: BTreeSet::new() });
        if to.offset > progress.to.offset {
            progress.to = to;
        }
        progress.serial = member.serial().min(progress.serial);
        progress.batch_ends.insert(to.offset);
    }

    /// Returns whether the consumer group members that read this transaction's input still own the partitions from
    /// which they read it, and whether its jobs can still be accepted.
    fn is_owned(&self) -> bool {
        locked(&self.consumed).is_owned()
    }

    /// Waits until every record is acknowledged, then commits the transaction. After `Ok` the whole transaction is
    /// stored, even after a crash.
    ///
    /// # Errors
    /// - An abortable error: the transaction is aborted and may be run again.
    /// - Another error, for a record that cannot be stored: the transaction is aborted too.
    /// - `TIMED_OUT` if the coordinator did not answer. The producer's next [`begin`](TransactionalProducer::begin)
    ///   finds out whether the transaction is committed, and fails if it is.
    /// - `PRODUCER_FENCED` if another producer took over the transactional id, or an operator aborted the transaction.
    ///   If the answer to the commit was lost before that, the transaction may still be committed.
    pub async fn commit(self) -> Result<()> {
        self.finish(End::Commit, Instant::now()).await.map(drop).map_err(Unfinished::into_error)
    }

    /// Commits the transaction, as [`commit`](Self::commit) does, and returns the next one. For a producer that keeps
    /// writing to the same partitions, this is faster than `commit` and [`begin`](TransactionalProducer::begin): the
    /// next transaction inherits the partitions, so its first records need not wait for the coordinator.
    ///
    /// - The next transaction can time out before its first record. Before a pause, call `commit` instead.
    /// - An inherited partition gets a marker, which takes an offset, even if it gets no record. The transaction after
    ///   that inherits nothing. Inherited partitions count towards the limit of 10 000.
    /// - If one partition fails before it has its marker, the next transaction cannot end until that partition is back.
    ///   Meanwhile it holds up readers of committed records in the other partitions, even past its timeout.
    ///
    /// ```no_run
    /// # async fn run(mut producer: flowstone_client::TransactionalProducer) -> flowstone_client::Result<()> {
    /// let mut transaction = producer.begin().await?;
    /// for number in 1..=1_000_000 {
    ///     transaction.send(flowstone_client::Record::to("numbers").value(number.to_string())).await?;
    ///     if number % 10_000 == 0 {
    ///         transaction = transaction.commit_and_begin().await?;
    ///     }
    /// }
    /// transaction.commit().await
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`commit`](Self::commit).
    pub async fn commit_and_begin(self) -> Result<Transaction<'a>> {
        let producer = self.finish(End::CommitAndBegin, Instant::now()).await.map_err(Unfinished::into_error)?;
        producer.begin().await
    }

    /// Flushes and commits the transaction, retrying the commit until `deadline`. Aborts it if flushing fails or the
    /// commit fails with an abortable error.
    #[inline(never)]
    fn finish(
        self,
        end: End,
        deadline: Instant,
    ) -> BoxFuture<'a, std::result::Result<&'a mut TransactionalProducer, Unfinished>> {
        Box::pin(async move {
            let prepared = self.prepare().await;
            let owned = self.is_owned();
            let producer = self.producer;
            let end = producer.pass_on_partitions(end, &locked(&self.consumed).jobs);
            producer.committing = std::mem::take(&mut locked(&self.consumed).members);
            if !producer.committing.is_empty() {
                producer.role = Role::Consumes;
            }
            let error = match prepared {
                Err(error) => error,
                Ok(()) if !producer.begun.load(Ordering::SeqCst) => {
                    producer.next(producer.identity);
                    return Ok(producer);
                }
                Ok(()) => match producer.id.commit(producer.identity, end, deadline).await {
                    Ok(identity) => {
                        producer.finish_batches();
                        producer.next(identity);
                        return Ok(producer);
                    }
                    // The transaction is not committed: it has ended, or the cluster does not know it. The next attempt
                    // gets another identity.
                    Err(error)
                        if error.kind() == ErrorKind::Abortable || error.code() == ErrorCode::UnknownTransaction =>
                    {
                        error
                    }
                    Err(error) => return Err(Unfinished::Fatal(error)),
                },
            };
            match producer.roll_back().await {
                Ok(()) => Err(Unfinished::Aborted { error: aborted_by(error), owned }),
                Err(fatal) => Err(Unfinished::Fatal(fatal)),
            }
        })
    }

    /// Prepares to commit the transaction: waits until all its records and accepts are acknowledged, then sends the
    /// consumer offsets that are to be committed with it.
    async fn prepare(&self) -> Result<()> {
        let core = self.producer.producer.core();
        let (flushed, accepted) = futures::future::join(self.producer.producer.flush(), self.accept_jobs()).await;
        match core.abort_reason() {
            // A refused accept aborts the transaction, which then refuses records too.
            Some(error) if error.kind() == ErrorKind::Abortable => return accepted.and(Err(error)),
            Some(error) => return Err(error),
            None => accepted.and(flushed)?,
        }
        let members: Vec<_> = locked(&self.consumed)
            .members
            .iter()
            .map(|((group, _), (member, offsets))| (group.clone(), member.clone(), offsets.clone()))
            .collect();
        for (group, member, offsets) in members {
            self.commit_offsets(group, &member, &offsets).await?;
            // This comes second, so that the error is `NOT_ASSIGNED` if the member has not noticed a lost partition yet.
            for (part, progress) in &offsets {
                member.check_none_skipped(part, progress.to.offset, &progress.batch_ends)?;
            }
        }
        Ok(())
    }

    async fn accept_jobs(&self) -> Result<()> {
        let jobs = locked(&self.consumed).jobs.clone();
        // A transaction that can only abort leaves its jobs to the next attempt.
        if jobs.is_empty() || self.producer.producer.core().abort_reason().is_some() {
            return Ok(());
        }
        self.producer.begun.store(true, Ordering::SeqCst);
        jobs.accept(self.producer.id.reference(self.producer.identity)).await
    }

    async fn commit_offsets(&self, group: String, member: &Member, offsets: &Offsets) -> Result<()> {
        self.producer.begun.store(true, Ordering::SeqCst);
        let deadline = Instant::now() + self.producer.id.coordinator.cluster().request_timeout();
        // An earlier commit of the group member must not arrive after this one, or it would reset the position.
        for part in offsets.keys() {
            tokio::time::timeout_at(deadline, member.commits_answered(part)).await.map_err(|_| {
                Error::unreachable(format!(
                    "an earlier commit of group {group} was not answered; is the cluster healthy?"
                ))
            })?;
        }
        let mut backoff = Backoff::default();
        loop {
            let committed = self.commit_offsets_once(&group, member, offsets).await;
            let wait = jittered(backoff.failed(REQUEST_DELAYS));
            match committed {
                // Retry after a temporary error. Also retry if the member's epoch is old: the member received more
                // partitions and still owns the others.
                Err(error)
                    if (error.code() == ErrorCode::StaleMemberEpoch || error.is_retriable())
                        && Instant::now() + wait < deadline => {}
                committed => return committed,
            }
            tokio::time::sleep(wait).await;
        }
    }

    async fn commit_offsets_once(&self, group: &str, member: &Member, offsets: &Offsets) -> Result<()> {
        // Member id and epoch are read together. With this epoch the coordinator accepts the offsets, unless the
        // partitions were reassigned since.
        let Some((member_id, member_epoch)) = owner(member, offsets) else {
            let message = "the consumed partitions belong to another member now, which reads their records again; continue with the next batch";
            return Err(Error::new(ErrorCode::NotAssigned, message));
        };
        let offset = |((topic_id, partition), progress): (&Part, &Progress)| pb::CommitOffset {
            topic_id: topic_id.clone(),
            partition: *partition,
            offset: progress.to.offset,
            leader_epoch: progress.to.leader_epoch,
            metadata: String::new(),
        };
        let request = pb::CommitOffsetsRequest {
            group: group.to_owned(),
            member_id,
            member_epoch,
            offsets: offsets.iter().map(offset).collect(),
            transaction: Some(self.producer.id.reference(self.producer.identity)),
        };
        let coordinator: Arc<Coordinator> = member.coordinator();
        let answer = coordinator.call(&request).await?;
        match answer.errors.iter().find_map(|failed| failed.error.as_ref()) {
            Some(detail) => Err(Error::from_detail(detail)),
            None => Ok(()),
        }
    }

    /// Aborts the transaction. Records that are not acknowledged yet fail with `TRANSACTION_ABORTED`.
    ///
    /// # Errors
    /// `PRODUCER_FENCED` if another producer took over the transactional id; `TIMED_OUT` if the coordinator does not
    /// answer. The transaction is then aborted at its timeout at the latest.
    pub async fn abort(self) -> Result<()> {
        self.producer.roll_back().await
    }
}
