//! Workers of `flowstone verify` that test transactions. They read an input topic as members of a consumer group, and
//! copy each record to an output topic. They commit the input offsets in the same transaction as the copies. Every
//! record must be copied exactly once, even if workers or brokers crash.

use super::ending::heal_and_read_all;
use super::members::{Current, Group};
use super::{Log, Stop, VerifyArgs, Workbench, reading, stopped, workbench};
use crate::commands::space::name_beside;
use crate::connect::connect;
use crate::failure::Outcome;
use crate::output::stdio::say;
use crate::values::moment;
use flowstone_basics::random::Random;
use flowstone_checker::{
    Isolation, Kind, Offset, ReaderId, SenderId, SenderKind, TransactionEnd, TransactionId, ValueId,
};
use flowstone_client::{
    Ack, Client, DeleteTopic, ErrorKind, GroupConsumer, NewTopic, Record, RecordBatch, TopicDescription, Transaction,
    TransactionalProducer,
};
use futures::FutureExt;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Number of concurrent workers, which copy records to a second topic in transactions.
const WORKERS: usize = 3;
/// Maximum number of batches that a worker copies before a new worker replaces it.
const LIFE_MAX: u64 = 200;
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a record-copying worker of `flowstone verify` pauses after an error.
const PAUSE: Duration = Duration::from_millis(200);

/// Tasks of `flowstone verify` that test transactions: workers that copy records to an output topic, and readers of
/// that topic.
pub(super) struct Workers {
    pipe: Arc<Pipe>,
    tasks: JoinSet<()>,
    readers: JoinSet<Outcome>,
    stop: watch::Sender<bool>,
}

/// State shared by the workers of `flowstone verify` that copy records from an input topic to an output topic.
struct Pipe {
    /// Consumer group through which the workers read the input topic.
    group: Arc<Group>,
    /// Output topic, to which the workers copy the records.
    out: Arc<Workbench>,
    /// Maps each value in the output topic to the partition and offset of its input record. The lock is held only
    /// briefly.
    made_of: Mutex<HashMap<ValueId, (i32, i64)>>,
}

/// Creates an output topic, and starts workers that copy the records of `topic` to it. The workers outlive the
/// producers that write to `topic`, so that they can copy the remaining records.
pub(super) async fn start(
    args: &VerifyArgs,
    bench: &Arc<Workbench>,
    client: &Client,
    topic: &TopicDescription,
) -> Outcome<Workers> {
    let name = format!("verify-out-{}-{}", moment::now_ms(), std::process::id());
    let name = name_beside(client, &topic.name, name).await;
    let second = NewTopic::new(name).partitions(topic.partitions.len() as i32).replicas(topic.replication_factor);
    let second = client.admin().create_topic(second.config("retention.ms", "-1")).await?;
    let started = start_into(args, bench, client, &second).await;
    if started.is_err() {
        remove_topic(client, &second.name).await;
    }
    started
}

async fn start_into(
    args: &VerifyArgs,
    bench: &Arc<Workbench>,
    client: &Client,
    second: &TopicDescription,
) -> Outcome<Workers> {
    let shared = (bench.run, bench.began, bench.history.clone(), bench.progress.clone());
    let out = Workbench { shared_topic: false, ..workbench(args, &bench.common, client, second, shared).await? };
    let group = Group::begin(bench, client).await?;
    let pipe = Arc::new(Pipe { group, out: Arc::new(out), made_of: Mutex::default() });
    let (stop, stopping) = watch::channel(false);
    let mut tasks = JoinSet::new();
    for number in 0..WORKERS {
        tasks.spawn(be_workers(pipe.clone(), connect(&bench.common).await?, number, stopping.clone()));
    }
    let readers = reading::start(&pipe.out, &stopping).await?;
    Ok(Workers { pipe, tasks, readers, stop })
}

impl Workers {
    /// Waits until the workers have copied each partition up to its offset in `ends`, or until the timeout `heal`
    /// expires. Then checks that every record was copied exactly once.
    pub(super) async fn finish(&mut self, heal: Duration, ends: &[(Log, i64)]) {
        self.pipe.group.wait(heal, ends).await;
        let _ = self.stop.send(true);
        while self.tasks.join_next().await.is_some() {}
        while self.readers.join_next().await.is_some() {}
        heal_and_read_all(&self.pipe.out, heal).await;
        self.pipe.judge(ends);
    }

    pub(super) async fn clean_up(self, client: &Client) {
        drop(self.tasks);
        drop(self.readers);
        self.pipe.group.clean_up(client).await;
        remove_topic(client, &self.pipe.out.topic).await;
    }
}

async fn remove_topic(client: &Client, name: &str) {
    if let Err(error) = client.admin().delete_topic_with(DeleteTopic::new(name).now(true)).await {
        say(format_args!("warning: cannot remove topic {name}: {error}"));
    }
}

impl Pipe {
    fn made_of(&self) -> MutexGuard<'_, HashMap<ValueId, (i32, i64)>> {
        self.made_of.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks that the workers copied each record of the input topic to the output topic exactly once. Reports an
    /// anomaly for each record that is missing or duplicated.
    fn judge(&self, ends: &[(Log, i64)]) {
        let made_of = self.made_of();
        let mut history = self.out.history();
        let mut came_out: HashMap<(i32, i64), ValueId> = HashMap::new();
        let mut made: Vec<_> = made_of.iter().collect();
        made.sort_unstable();
        for (value, place) in made {
            if !history.is_read_committed(*value) {
                continue;
            }
            if let Some(before) = came_out.insert(*place, *value)
                && let Some(log) = self.group.bench.log(place.0)
            {
                let detail = format!("it was copied to the output twice, as value {before} and as value {value}");
                history.report(Kind::Duplicate, log.id, Some(Offset::new(place.1)), detail);
            }
        }
        for (log, end) in ends {
            let went_in: Vec<_> = history.values(log.id, Offset::new(log.base), Offset::new(*end)).collect();
            for (offset, value) in went_in {
                if !came_out.contains_key(&(log.partition, offset.get())) {
                    let detail = format!("value {value} is in the input but was never copied to the output");
                    history.report(Kind::LostWrite, log.id, Some(offset), detail);
                }
            }
        }
    }
}

/// Runs one worker after another, all with the same transactional id, which contains `number`. A worker copies records
/// in transactions. After any error, the next worker continues from the consumer group's committed offsets.
async fn be_workers(pipe: Arc<Pipe>, client: Client, number: usize, mut stop: Stop) {
    let id = format!("{}-{number}", pipe.group.name);
    let mut random = Random::for_purpose(pipe.out.run.0, number as u64 + 1);
    let mut before: Option<SenderId> = None;
    while !*stop.borrow() {
        let begun = async {
            let builder = client.producer().delivery_timeout(TRANSACTION_TIMEOUT).transactional_id(&id);
            let producer = builder.transaction_timeout(TRANSACTION_TIMEOUT).build().await?;
            let group = client.group(&pipe.group.name).topic(&pipe.group.bench.topic);
            let consumer = group.session_timeout(SESSION_TIMEOUT).commit_manually().join().await?;
            flowstone_client::Result::Ok((producer, consumer))
        };
        let Ok((producer, consumer)) = begun.await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        // The lock is released before the next await.
        let (sender, reader) = {
            let mut history = pipe.out.history();
            if let Some(before) = before {
                history.fenced(before);
            }
            (history.sender(SenderKind::IDEMPOTENT), history.reader(Isolation::ReadCommitted))
        };
        before = Some(sender);
        let mut worker = Worker { pipe: &pipe, client: &client, id: &id, producer, consumer, sender, reader };
        let zombie = tokio::select! {
            zombie = worker.work(&mut random) => zombie,
            () = stopped(&mut stop) => false,
        };
        if zombie {
            before = worker.be_fenced().await.or(before);
        } else {
            let Worker { producer, consumer, .. } = worker;
            // If leaving fails, the group removes the member after the session timeout.
            let _ = consumer.close(SESSION_TIMEOUT).await;
            if random.below(2) == 0 {
                let _ = producer.close(SESSION_TIMEOUT).await;
            }
        }
    }
}

struct Worker<'a> {
    pipe: &'a Arc<Pipe>,
    client: &'a Client,
    id: &'a str,
    producer: TransactionalProducer,
    consumer: GroupConsumer,
    sender: SenderId,
    reader: ReaderId,
}

/// Records that were sent in one transaction: the id of each record's value, and a future for its acknowledgement.
type Sent = Vec<(ValueId, Ack)>;

impl Worker<'_> {
    /// Copies batches from the input topic to the output topic. Stops when something fails, or after a random number of
    /// batches. Returns whether the caller should now test fencing on this worker's producer. That is decided at
    /// random, and is false after a failure.
    async fn work(&mut self, random: &mut Random) -> bool {
        let mut events = self.consumer.events();
        let mut current = Current::default();
        for _ in 0..1 + random.below(LIFE_MAX) {
            let batch = loop {
                tokio::select! {
                    biased;
                    Some(event) = events.next() => current.take(event),
                    batch = self.consumer.next_batch() => match batch {
                        Some(Ok(batch)) => break batch,
                        _ => return false,
                    },
                }
            };
            current.note(&self.pipe.group, self.reader, &batch);
            // Abort some transactions on purpose, and copy the batch again.
            while random.below(10) == 0 {
                if !self.write_on(&batch, false).await {
                    return false;
                }
            }
            if !self.write_on(&batch, true).await {
                return false;
            }
        }
        random.below(2) == 0
    }

    /// Copies a batch to the output topic in one transaction. Tries to commit the transaction if `commit` is set, and
    /// aborts it otherwise. Returns whether the transaction ended as planned.
    async fn write_on(&mut self, batch: &RecordBatch, commit: bool) -> bool {
        let Ok(transaction) = self.producer.begin().await else { return false };
        let id = self.pipe.out.history().transaction();
        let (sent, whole) = send_all(self.pipe, self.sender, id, &transaction, batch).await;
        transaction.consumed(batch);
        let end = if commit && whole {
            self.pipe.out.history().committing(id);
            match transaction.commit().await {
                Ok(()) => TransactionEnd::Committed,
                // The client has already aborted the transaction.
                Err(error) if error.kind() == ErrorKind::Abortable => TransactionEnd::Aborted,
                Err(_) => TransactionEnd::Unknown,
            }
        } else {
            // Ignore the result, because a transaction without a commit can never be committed later.
            let _ = transaction.abort().await;
            TransactionEnd::Aborted
        };
        settle(self.pipe, sent);
        self.pipe.out.history().transaction_ended(id, end);
        whole && end == if commit { TransactionEnd::Committed } else { TransactionEnd::Aborted }
    }

    /// Tests fencing: starts a second producer with the same transactional id in the middle of a transaction. The first
    /// producer then tries to continue and commit, which must fail.
    ///
    /// Returns the id under which the event history of `flowstone verify` knows the second producer. Returns `None` if
    /// the test could not get as far as starting that producer.
    async fn be_fenced(mut self) -> Option<SenderId> {
        let batch = tokio::time::timeout(PAUSE * 5, self.consumer.next_batch()).await.ok()??.ok()?;
        let transaction = self.producer.begin().await.ok()?;
        let id = self.pipe.out.history().transaction();
        let (sent, _) = send_all(self.pipe, self.sender, id, &transaction, &batch).await;
        let _ = transaction.flush().await;
        settle(self.pipe, sent);
        let builder = self.client.producer().delivery_timeout(TRANSACTION_TIMEOUT).transactional_id(self.id);
        let successor = builder.transaction_timeout(TRANSACTION_TIMEOUT).build().await.ok()?;
        let next = {
            let mut history = self.pipe.out.history();
            history.fenced(self.sender);
            history.sender(SenderKind::IDEMPOTENT)
        };
        let (late, _) = send_all(self.pipe, self.sender, id, &transaction, &batch).await;
        transaction.consumed(&batch);
        let committed = transaction.commit().await;
        settle(self.pipe, late);
        let mut history = self.pipe.out.history();
        history.transaction_ended(id, TransactionEnd::Aborted);
        if committed.is_ok()
            && let Some(log) = self.pipe.out.logs.first()
        {
            let detail = format!("a fenced producer committed transaction {}", id.number());
            history.report(Kind::ZombieAccepted, log.id, None, detail);
        }
        drop(history);
        drop(successor);
        Some(next)
    }
}

/// Sends a copy of every record of `batch` to the output topic, within `transaction`. Returns the pending
/// acknowledgements with the ids of the sent values, and whether the producer accepted all records.
async fn send_all(
    pipe: &Pipe,
    sender: SenderId,
    transaction_id: TransactionId,
    transaction: &Transaction<'_>,
    batch: &RecordBatch,
) -> (Sent, bool) {
    let out = &pipe.out;
    let mut sent = Vec::with_capacity(batch.len());
    for record in batch {
        let partition = record.partition();
        let Some(log) = out.log(partition) else { continue };
        let value = out.history().send_in(transaction_id, sender, log.id, out.elapsed());
        pipe.made_of().insert(value, (partition, record.offset()));
        let bytes = out.run.encode(value, out.value_bytes);
        match transaction.send(Record::to(&out.topic).partition(partition).value(&bytes)).await {
            Ok(ack) => sent.push((value, ack)),
            Err(_) => {
                out.history().failed(value);
                return (sent, false);
            }
        }
    }
    (sent, true)
}

/// Adds the outcome of each send in `sent` to the event history that `flowstone verify` checks. The outcome of a send
/// that is not acknowledged yet is recorded as unknown.
fn settle(pipe: &Pipe, sent: Sent) {
    for (value, ack) in sent {
        let told = ack.now_or_never();
        let mut history = pipe.out.history();
        match told {
            Some(Ok(at)) => history.acknowledged(value, Offset::new(at.offset), pipe.out.elapsed()),
            _ => history.unknown(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the anomalies that `flowstone verify` reports for a made-up run. The run copies records from an input
    /// topic with four records to an output topic. For each record in the output topic, `came_out` gives the offset of
    /// the original in the input topic.
    fn found(came_out: &[i64]) -> Vec<Kind> {
        let history = Arc::default();
        let (bench, out) = (Workbench::forged("in", &history), Workbench::forged("out", &history));
        for offset in 0..4 {
            bench.put(offset);
        }
        let mut made_of = HashMap::new();
        for (at, offset) in came_out.iter().enumerate() {
            made_of.insert(out.put(at as i64), (0, *offset));
        }
        // This copy is in an aborted transaction, so no reader gets it.
        made_of.insert(out.send(), (0, 2));
        let ends = [(bench.logs[0], 4)];
        let pipe = Pipe { group: Group::forged(&bench), out, made_of: Mutex::new(made_of) };
        pipe.judge(&ends);
        let verdict = pipe.out.history().judge();
        verdict.counts.into_keys().collect()
    }

    #[test]
    fn record_copied_twice_or_never_is_anomaly() {
        assert_eq!(found(&[0, 1, 2, 3]), []);
        assert_eq!(found(&[2, 3, 0, 1]), [], "in any order");
        assert_eq!(found(&[0, 1, 3]), [Kind::LostWrite]);
        assert_eq!(found(&[0, 1, 2, 3, 1]), [Kind::Duplicate]);
        assert_eq!(found(&[0, 0, 1, 2]), [Kind::Duplicate, Kind::LostWrite]);
    }
}
