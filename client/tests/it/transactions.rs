//! Tests transactions against a real broker in the same process.

use std::cell::Cell;
use std::error::Error as _;
use std::num::ParseIntError;
use std::time::Duration;

use flowstone_client::{
    Client, Error, ErrorCode, ErrorKind, GroupConsumer, Isolation, NewTopic, Record, RecordBatch, Result, StartAt,
    StopAt, Transaction, TransactionState, TransactionalBuilder, TransactionalProducer,
};
use flowstone_test_support::{soon, until};
use futures::{FutureExt, StreamExt};

use crate::support::proxy::Proxy;
use crate::testkit::TestBroker;

async fn start(partitions: i32) -> (TestBroker, Client) {
    let broker = TestBroker::with_config(&[("cluster.internal_partitions", "2")]).await.unwrap();
    let client = broker.client().await.unwrap();
    client.admin().create_topic(NewTopic::new("t").partitions(partitions)).await.unwrap();
    (broker, client)
}

fn producer(client: &Client, id: &str) -> TransactionalBuilder {
    client.producer().transactional_id(id)
}

async fn build(client: &Client, id: &str) -> TransactionalProducer {
    soon("a producer", producer(client, id).build()).await.unwrap()
}

fn to(partition: i32, value: &str) -> Record<'_> {
    Record::to("t").partition(partition).value(value)
}

/// Runs and commits a transaction that writes one record.
async fn put(tx: &mut TransactionalProducer, partition: i32, value: &str) -> Result<()> {
    let stored = tx.transaction(async |t| {
        t.send(to(partition, value)).await?;
        Ok(())
    });
    soon("a transaction", stored).await
}

/// Commits the transaction `open`, whose transactional id is `id`, but drops the commit's future, so that the producer
/// never sees the response. All records must be acknowledged before this call.
async fn commit_unheard(client: &Client, id: &str, open: Transaction<'_>) {
    let mut commit = std::pin::pin!(open.commit());
    assert!(commit.as_mut().now_or_never().is_none(), "it takes an answer");
    soon("the commit", async {
        while client.admin().describe_transaction(id).await.unwrap().summary.state != TransactionState::CompleteCommit {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

/// Returns all values that readers with this isolation level get, ordered by partition.
async fn values(client: &Client, isolation: Isolation) -> Vec<String> {
    let consumer = client.consumer().topic("t").isolation(isolation).stop_at(StopAt::End).build().await.unwrap();
    let records = soon("all records", consumer.collect::<Vec<_>>()).await;
    let mut values: Vec<_> = records
        .into_iter()
        .map(|record| record.unwrap())
        .map(|record| (record.partition, record.offset, String::from_utf8(record.value.unwrap().to_vec()).unwrap()))
        .collect();
    values.sort();
    values.into_iter().map(|(.., value)| value).collect()
}

async fn committed(client: &Client) -> Vec<String> {
    values(client, Isolation::ReadCommitted).await
}

/// Waits until readers of committed records get exactly these values.
async fn until_committed(client: &Client, wanted: &[&str]) {
    soon("what was committed", async {
        while committed(client).await != wanted {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn transaction_over_16_partitions_is_seen_whole_or_not_at_all() {
    let (broker, client) = start(16).await;
    let mut tx = build(&client, "a").await;
    let names: Vec<String> = (0..16).map(|partition| format!("{partition:02}")).collect();
    let open = tx.begin().await.unwrap();
    for (partition, name) in names.iter().enumerate() {
        drop(open.send(to(partition as i32, name)).await.unwrap());
    }
    soon("the flush", open.flush()).await.unwrap();
    assert_eq!(committed(&client).await, Vec::<String>::new(), "not yet");
    assert_eq!(values(&client, Isolation::ReadUncommitted).await.len(), 16);
    soon("the commit", open.commit()).await.unwrap();
    until_committed(&client, &names.iter().map(String::as_str).collect::<Vec<_>>()).await;
    // Readers of committed records get no record of an aborted transaction. Other readers get all of them.
    let open = tx.begin().await.unwrap();
    for partition in 0..16 {
        drop(open.send(to(partition, "x")).await.unwrap());
    }
    soon("the flush", open.flush()).await.unwrap();
    soon("the abort", open.abort()).await.unwrap();
    put(&mut tx, 3, "03 later").await.unwrap();
    let mut wanted: Vec<&str> = names.iter().map(String::as_str).collect();
    wanted.insert(4, "03 later");
    until_committed(&client, &wanted).await;
    assert_eq!(values(&client, Isolation::ReadUncommitted).await.len(), 33);
    // An empty transaction is valid, too.
    soon("nothing", tx.transaction(async |_| Ok(()))).await.unwrap();
    tx.close(Duration::from_secs(30)).await.unwrap();
    broker.stop().await;
}

#[tokio::test]
async fn start_from_end_counts_records_after_open_transaction() {
    let (_broker, client) = start(1).await;
    let plain = client.producer().build().await.unwrap();
    let mut tx = build(&client, "a").await;
    let open = tx.begin().await.unwrap();
    soon("the first", open.send(to(0, "open")).await.unwrap()).await.unwrap();
    for value in ["old", "last"] {
        soon("the others", plain.send(to(0, value)).await.unwrap()).await.unwrap();
    }
    let mut consumer = client.consumer().topic("t").start_at(StartAt::FromEnd(1)).build().await.unwrap();
    soon("the commit", open.commit()).await.unwrap();
    let first = soon("a record", consumer.next_record()).await.unwrap().unwrap();
    assert_eq!(first.value.as_deref(), Some(&b"last"[..]));
}

#[tokio::test]
async fn successor_fences_producer_and_aborts_its_transaction() {
    let (broker, client) = start(1).await;
    let mut zombie = build(&client, "a").await;
    let open = zombie.begin().await.unwrap();
    soon("the ack", open.send(to(0, "zombie")).await.unwrap()).await.unwrap();
    let mut successor = build(&client, "a").await;
    put(&mut successor, 0, "successor").await.unwrap();
    let fenced = soon("the commit", open.commit()).await.unwrap_err();
    assert_eq!((fenced.code(), fenced.kind()), (ErrorCode::ProducerFenced, ErrorKind::Fatal), "{fenced}");
    // The old producer stays fenced. It does not fence its successor in turn.
    for _ in 0..2 {
        assert_eq!(zombie.begin().await.unwrap_err().code(), ErrorCode::ProducerFenced);
        assert_eq!(put(&mut zombie, 0, "zombie").await.unwrap_err().code(), ErrorCode::ProducerFenced);
    }
    put(&mut successor, 0, "again").await.unwrap();
    until_committed(&client, &["successor", "again"]).await;
    broker.stop().await;
}

#[tokio::test]
async fn producer_with_lost_commit_response_stays_fenced() {
    let (broker, client) = start(1).await;
    let mut zombie = build(&client, "a").await;
    let open = zombie.begin().await.unwrap();
    soon("the ack", open.send(to(0, "before")).await.unwrap()).await.unwrap();
    commit_unheard(&client, "a", open).await;
    let mut successor = build(&client, "a").await;
    let open = successor.begin().await.unwrap();
    soon("the ack", open.send(to(0, "successor")).await.unwrap()).await.unwrap();
    for _ in 0..2 {
        assert_eq!(put(&mut zombie, 0, "zombie").await.unwrap_err().code(), ErrorCode::ProducerFenced);
    }
    soon("the commit", open.commit()).await.unwrap();
    put(&mut successor, 0, "again").await.unwrap();
    until_committed(&client, &["before", "successor", "again"]).await;
    broker.stop().await;
}

#[tokio::test]
async fn timed_out_transaction_runs_again() {
    let (broker, client) = start(2).await;
    let mut tx = producer(&client, "a").transaction_timeout(Duration::from_millis(500)).build().await.unwrap();
    let admin = client.admin();
    let (runs, stored) = (Cell::new(0), Cell::new(0));
    let ran = tx.transaction(async |t| {
        runs.set(runs.get() + 1);
        // On a slow machine, this transaction may already have timed out.
        t.send(to(0, "kept")).await?.await?;
        stored.set(stored.get() + 1);
        // The first run waits until its transaction has timed out.
        while runs.get() == 1 && admin.describe_transaction("a").await?.summary.state != TransactionState::CompleteAbort
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        t.send(to(1, "whole")).await?;
        Ok(runs.get())
    });
    let ran = soon("the transaction", ran).await.unwrap();
    assert!(ran >= 2, "the first was over before it was committed");
    until_committed(&client, &["kept", "whole"]).await;
    assert!(values(&client, Isolation::ReadUncommitted).await.len() > stored.get());
    // If there is no closure to run again, the caller gets an error, and the producer can continue.
    let open = tx.begin().await.unwrap();
    // The record is acknowledged, unless the timeout came first.
    let _ = soon("the ack", open.send(to(0, "late")).await.unwrap()).await;
    soon("the timeout", async {
        while admin.describe_transaction("a").await.unwrap().summary.state != TransactionState::CompleteAbort {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    let error = soon("the commit", open.commit()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Abortable, "{error}");
    put(&mut tx, 0, "next").await.unwrap();
    until_committed(&client, &["kept", "next", "whole"]).await;
    broker.stop().await;
}

#[tokio::test]
async fn transaction_aborted_by_operator_is_not_repeated() {
    let (broker, client) = start(1).await;
    let mut tx = build(&client, "a").await;
    let open = tx.begin().await.unwrap();
    soon("the ack", open.send(to(0, "x")).await.unwrap()).await.unwrap();
    let listed = client.admin().list_transactions(None).await.unwrap();
    assert_eq!((listed.len(), listed[0].state), (1, TransactionState::Ongoing));
    client.admin().abort_transaction("a").await.unwrap();
    let error = soon("the commit", open.commit()).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::ProducerFenced, "{error}");
    assert_eq!(committed(&client).await, Vec::<String>::new());
    broker.stop().await;
}

#[tokio::test]
async fn error_in_closure_aborts_transaction_and_is_returned() {
    let (broker, client) = start(1).await;
    let mut tx = build(&client, "a").await;
    let runs = Cell::new(0);
    let refused = tx.transaction(async |t| {
        runs.set(runs.get() + 1);
        t.send(to(0, "x")).await?;
        t.send(Record::to("nowhere").value("x")).await?;
        Ok(())
    });
    let refused = soon("the transaction", refused).await.unwrap_err();
    assert_eq!((refused.code(), runs.get()), (ErrorCode::UnknownTopic, 1));
    // Errors that do not come from the client abort the transaction, too.
    let theirs = tx.transaction(async |t| {
        t.send(to(0, "x")).await?;
        let number: i32 = "two".parse()?;
        Ok(number)
    });
    let theirs = soon("the transaction", theirs).await.unwrap_err();
    assert_eq!(theirs.kind(), ErrorKind::Fatal, "{theirs}");
    assert!(theirs.source().is_some_and(|source| source.is::<ParseIntError>()), "{theirs:?}");
    // A record that no attempt can store is a fatal error at once.
    let large = vec![b'x'; 3 << 20];
    let failed = tx.transaction(async |t| {
        runs.set(runs.get() + 1);
        t.send(to(0, "beside it")).await?;
        t.send(Record::to("t").value(&large)).await?;
        Ok(())
    });
    let failed = soon("the transaction", failed).await.unwrap_err();
    assert!(matches!(failed.code(), ErrorCode::MessageTooLarge | ErrorCode::BatchTooLarge), "{failed}");
    assert_eq!((failed.kind(), runs.get()), (ErrorKind::Fatal, 2));
    // A record that the client itself refuses does not abort the transaction.
    let mut small = client.producer().record_bytes_max(1000).transactional_id("b").build().await.unwrap();
    let alone = small.transaction(async |t| {
        let refused = t.send(Record::to("t").value(&large)).await.unwrap_err();
        assert_eq!(refused.code(), ErrorCode::MessageTooLarge);
        t.send(to(0, "kept")).await?;
        Ok(())
    });
    soon("the transaction", alone).await.unwrap();
    put(&mut tx, 0, "next").await.unwrap();
    until_committed(&client, &["kept", "next"]).await;
    broker.stop().await;
}

#[tokio::test]
async fn dropped_transaction_is_aborted_by_the_next() {
    let (broker, client) = start(1).await;
    let mut tx = build(&client, "a").await;
    let open = tx.begin().await.unwrap();
    soon("the ack", open.send(to(0, "dropped")).await.unwrap()).await.unwrap();
    drop(open.send(to(0, "dropped unsent")).await.unwrap());
    drop(open);
    put(&mut tx, 0, "kept").await.unwrap();
    until_committed(&client, &["kept"]).await;
    // A commit is valid even if its future was dropped. The next transaction fails once, because it might repeat the
    // committed one.
    let open = tx.begin().await.unwrap();
    soon("the ack", open.send(to(0, "unheard")).await.unwrap()).await.unwrap();
    commit_unheard(&client, "a", open).await;
    let told = put(&mut tx, 0, "unheard").await.unwrap_err();
    assert_eq!((told.code(), told.kind()), (ErrorCode::InvalidTransactionState, ErrorKind::Fatal), "{told}");
    put(&mut tx, 0, "last").await.unwrap();
    until_committed(&client, &["kept", "unheard", "last"]).await;
    // Closing the producer aborts an open transaction, too.
    let open = tx.begin().await.unwrap();
    soon("the ack", open.send(to(0, "closed")).await.unwrap()).await.unwrap();
    drop(open);
    tx.close(Duration::from_secs(30)).await.unwrap();
    let state = client.admin().describe_transaction("a").await.unwrap().summary.state;
    assert!(matches!(state, TransactionState::PrepareAbort | TransactionState::CompleteAbort), "{state:?}");
    broker.stop().await;
}

#[tokio::test]
async fn unanswered_commit_is_retried_after_timeout() {
    let proxy = Proxy::start("127.0.0.1:1".parse().unwrap()).await;
    let address = proxy.address.to_string();
    let settings = [("cluster.internal_partitions", "2"), ("advertise.client", &*address)];
    let broker = TestBroker::with_config(&settings).await.unwrap();
    proxy.aim(broker.address().parse().unwrap());
    let patient = Client::connect(&address).await.unwrap();
    patient.admin().create_topic(NewTopic::new("t").partitions(1)).await.unwrap();
    // Building the first producer creates the internal topics for transactions.
    drop(build(&patient, "first").await);
    let client = Client::builder(&address).request_timeout(Duration::from_secs(3)).connect().await.unwrap();
    let mut tx = build(&client, "a").await;
    let runs = Cell::new(0);
    let stored = tx.transaction(async |t| {
        t.send(to(0, "once")).await?.await?;
        proxy.go_silent();
        runs.set(runs.get() + 1);
        Ok(())
    });
    let healed = async {
        until("the silence", async || runs.get() > 0).await;
        // Two calls fail, one after the other.
        for _ in 0..2 {
            assert!(client.admin().describe_cluster().await.unwrap_err().is_retriable());
        }
        proxy.heal();
    };
    let (stored, ()) = tokio::join!(soon("the transaction", stored), healed);
    stored.unwrap();
    assert_eq!(runs.get(), 1);
    until_committed(&client, &["once"]).await;
    broker.stop().await;
}

#[tokio::test]
async fn producer_with_expired_id_initializes_it_again() {
    let settings = [("cluster.internal_partitions", "1"), ("transaction.id_expiration", "1 s")];
    let broker = TestBroker::with_config(&settings).await.unwrap();
    let client = broker.client().await.unwrap();
    client.admin().create_topic(NewTopic::new("t").partitions(1)).await.unwrap();
    let forgotten = async || {
        soon("the end of the id", async {
            let unknown = |error: &Error| error.code() == ErrorCode::UnknownTransaction;
            while !client.admin().describe_transaction("a").await.as_ref().is_err_and(unknown) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
    };
    let mut tx = build(&client, "a").await;
    put(&mut tx, 0, "one").await.unwrap();
    forgotten().await;
    put(&mut tx, 0, "two").await.unwrap();
    // If there is no closure to run again, the caller gets an error and has to repeat the transaction.
    forgotten().await;
    let open = tx.begin().await.unwrap();
    drop(open.send(to(0, "three")).await.unwrap());
    let told = soon("the commit", open.commit()).await.unwrap_err();
    assert_eq!((told.code(), told.kind()), (ErrorCode::TransactionAborted, ErrorKind::Abortable), "{told}");
    put(&mut tx, 0, "four").await.unwrap();
    until_committed(&client, &["one", "two", "four"]).await;
    broker.stop().await;
}

#[tokio::test]
async fn invalid_transaction_timeouts_are_refused() {
    let (broker, client) = start(1).await;
    for timeout in [Duration::ZERO, Duration::from_secs(365 * 24 * 3600), Duration::from_secs(16 * 60)] {
        let error = producer(&client, "a").transaction_timeout(timeout).build().await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::InvalidTransactionTimeout, "{timeout:?}");
    }
    let error = producer(&client, "").build().await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::InvalidTransactionalId);
    broker.stop().await;
}

#[tokio::test]
async fn transactions_survive_broker_restarts() {
    let (mut broker, client) = start(2).await;
    let mut tx = build(&client, "a").await;
    let mut wanted = Vec::new();
    for round in 0..3 {
        let value = round.to_string();
        let open = tx.begin().await.unwrap();
        soon("the ack", open.send(to(0, &value)).await.unwrap()).await.unwrap();
        soon("the restart", broker.restart()).await.unwrap();
        drop(open.send(to(0, &value)).await.unwrap());
        soon("the commit", open.commit()).await.unwrap();
        wanted.extend([value.clone(), value]);
    }
    until_committed(&client, &wanted.iter().map(String::as_str).collect::<Vec<_>>()).await;
    broker.stop().await;
}

async fn copier(client: &Client) -> GroupConsumer {
    client.group("copiers").topic("in").join().await.unwrap()
}

async fn position(client: &Client) -> i64 {
    let group = client.admin().describe_group("copiers").await.unwrap();
    group.offsets.first().map_or(-1, |offset| offset.offset)
}

#[tokio::test]
async fn consumed_offsets_are_committed_only_with_the_records() {
    let (broker, client) = start(1).await;
    client.admin().create_topic(NewTopic::new("in").partitions(1)).await.unwrap();
    let source = client.producer().build().await.unwrap();
    let feed = async |value: &'static str| source.send(Record::to("in").value(value)).await.unwrap().await.unwrap();
    feed("one").await;
    let mut group = copier(&client).await;
    let mut tx = build(&client, "copier").await;
    let batch = soon("a batch", group.next_batch()).await.unwrap().unwrap();
    // After an abort, neither the records nor the offsets of the transaction are kept.
    let open = tx.begin().await.unwrap();
    drop(open.send(to(0, "thrown away")).await.unwrap());
    open.consumed(&batch);
    soon("the abort", open.abort()).await.unwrap();
    // The group's own commits leave out these offsets. That includes the commit when the member is closed.
    assert!(tokio::time::timeout(Duration::from_millis(50), group.next_batch()).await.is_err());
    group.commit().await.unwrap();
    group.close(Duration::from_secs(30)).await.unwrap();
    assert!(position(&client).await < batch.next_offset());
    // The next member reads the batch again. After a commit, both the records and the offsets of the transaction are
    // kept.
    let mut group = copier(&client).await;
    for value in ["one", "two"] {
        if value == "two" {
            feed("two").await;
        }
        let batch = soon("a batch", group.next_batch()).await.unwrap().unwrap();
        let copied = tx.transaction(async |t| {
            for record in &batch {
                assert_eq!(record.value_bytes().unwrap(), value.as_bytes());
                t.send(Record::to("t").value(record.value_bytes().unwrap())).await?;
            }
            t.consumed(&batch);
            Ok(())
        });
        soon("the copy", copied).await.unwrap();
        soon("the position", async {
            while position(&client).await != batch.next_offset() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
    }
    until_committed(&client, &["one", "two"]).await;
    // The member has left the group, so another member may own the partition. The transaction is aborted and does not
    // run again.
    feed("three").await;
    let batch = soon("a batch", group.next_batch()).await.unwrap().unwrap();
    group.close(Duration::from_secs(30)).await.unwrap();
    let runs = Cell::new(0);
    let late = tx.transaction(async |t| {
        runs.set(runs.get() + 1);
        t.send(to(0, "late")).await?;
        t.consumed(&batch);
        Ok(())
    });
    let late = soon("the transaction", late).await.unwrap_err();
    assert_eq!((late.code(), late.kind(), runs.get()), (ErrorCode::NotAssigned, ErrorKind::Abortable, 1), "{late}");
    until_committed(&client, &["one", "two"]).await;
    broker.stop().await;
}

/// Starts a broker with the topic `in`, and returns its only reader and a producer.
async fn start_copying() -> (TestBroker, Client, GroupConsumer, TransactionalProducer) {
    let (broker, client) = start(1).await;
    client.admin().create_topic(NewTopic::new("in").partitions(1)).await.unwrap();
    let (group, tx) = (copier(&client).await, build(&client, "copier").await);
    (broker, client, group, tx)
}

/// Writes a record to `in`, and returns the member's next batch.
async fn fed(client: &Client, group: &mut GroupConsumer, value: &str) -> RecordBatch {
    let source = client.producer().build().await.unwrap();
    source.send(Record::to("in").value(value)).await.unwrap().await.unwrap();
    soon("a batch", group.next_batch()).await.unwrap().unwrap()
}

/// Copies a batch to `t`. At the value `bad`, the closure fails before it calls `consumed`.
async fn copy(tx: &mut TransactionalProducer, batch: &RecordBatch) -> Result<()> {
    let copied = tx.transaction(async |t| {
        for record in batch {
            if record.value_text() == "bad" {
                return Err("a bad record".into());
            }
            t.send(Record::to("t").value(record.value_bytes().unwrap())).await?;
        }
        t.consumed(batch);
        Ok(())
    });
    soon("the copy", copied).await
}

#[track_caller]
fn assert_skip_is_refused(error: &Error) {
    assert_eq!((error.code(), error.kind(), error.topic()), (ErrorCode::InvalidRequest, ErrorKind::Fatal, Some("in")));
}

#[tokio::test]
async fn transaction_cannot_pass_an_aborted_batch_until_that_is_committed() {
    let (broker, client, mut group, mut tx) = start_copying().await;
    let one = fed(&client, &mut group, "one").await;
    let open = tx.begin().await.unwrap();
    open.consumed(&one);
    soon("the abort", open.abort()).await.unwrap();
    let two = fed(&client, &mut group, "two").await;
    assert_skip_is_refused(&copy(&mut tx, &two).await.unwrap_err());
    assert!(position(&client).await < one.next_offset());
    for batch in [&one, &two] {
        copy(&mut tx, batch).await.unwrap();
    }
    until_committed(&client, &["one", "two"]).await;
    broker.stop().await;
}

#[tokio::test]
async fn transaction_passes_a_batch_whose_closure_failed_only_after_a_seek() {
    let (broker, client, mut group, mut tx) = start_copying().await;
    copy(&mut tx, &fed(&client, &mut group, "one").await).await.unwrap();
    let bad = fed(&client, &mut group, "bad").await;
    copy(&mut tx, &bad).await.unwrap_err();
    assert_skip_is_refused(&copy(&mut tx, &fed(&client, &mut group, "two").await).await.unwrap_err());
    group.seek("in", 0, bad.next_offset()).unwrap();
    copy(&mut tx, &soon("a batch", group.next_batch()).await.unwrap().unwrap()).await.unwrap();
    until_committed(&client, &["one", "two"]).await;
    broker.stop().await;
}

#[tokio::test]
async fn member_does_not_commit_a_first_batch_whose_closure_failed() {
    let (broker, client, mut group, mut tx) = start_copying().await;
    let bad = fed(&client, &mut group, "bad").await;
    copy(&mut tx, &bad).await.unwrap_err();
    assert_skip_is_refused(&soon("the error", group.next_batch()).await.unwrap().unwrap_err());
    fed(&client, &mut group, "two").await;
    assert!(group.next_batch().now_or_never().is_none());
    assert_skip_is_refused(&group.commit().await.unwrap_err());
    group.close(Duration::from_secs(30)).await.unwrap();
    assert!(position(&client).await < bad.next_offset());
    broker.stop().await;
}

#[tokio::test]
async fn member_goes_on_after_a_successful_retry_and_after_the_failure_of_a_producer_that_only_writes() {
    let (broker, client, mut group, mut tx) = start_copying().await;
    let bad = fed(&client, &mut group, "bad").await;
    copy(&mut tx, &bad).await.unwrap_err();
    put(&mut tx, 0, "set aside").await.unwrap();
    let two = fed(&client, &mut group, "two").await;
    let other = tokio::spawn(async move { tx.transaction(async |_| Err::<(), _>("unrelated".into())).await });
    other.await.unwrap().unwrap_err();
    group.commit().await.unwrap();
    assert_eq!(position(&client).await, two.next_offset());
    broker.stop().await;
}

#[tokio::test]
async fn batch_whose_closure_failed_in_another_task_is_not_committed() {
    let (broker, client, mut group, mut tx) = start_copying().await;
    let bad = fed(&client, &mut group, "bad").await;
    let failing = tokio::spawn(async move { tx.transaction(async |_| Err::<(), _>("a bad record".into())).await });
    failing.await.unwrap().unwrap_err();
    assert_skip_is_refused(&group.commit().await.unwrap_err());
    assert!(position(&client).await < bad.next_offset());
    broker.stop().await;
}

#[tokio::test]
async fn transaction_cannot_pass_a_batch_that_failed_after_the_next_one_was_fetched() {
    let (broker, client, mut group, mut tx) = start_copying().await;
    copy(&mut tx, &fed(&client, &mut group, "one").await).await.unwrap();
    let (bad, two) = (fed(&client, &mut group, "bad").await, fed(&client, &mut group, "two").await);
    copy(&mut tx, &bad).await.unwrap_err();
    assert_skip_is_refused(&copy(&mut tx, &two).await.unwrap_err());
    assert!(position(&client).await < bad.next_offset());
    broker.stop().await;
}

#[tokio::test]
async fn consumer_built_right_after_a_commit_reads_the_transaction() {
    const PARTITIONS: i32 = 16;
    let (_broker, client) = start(PARTITIONS).await;
    let mut tx = build(&client, "writer").await;
    for round in 1..=20 {
        let open = tx.begin().await.unwrap();
        for partition in 0..PARTITIONS {
            open.send(to(partition, "value")).await.unwrap();
        }
        soon("the commit", open.commit()).await.unwrap();
        assert_eq!(committed(&client).await.len(), round * PARTITIONS as usize);
    }
}

/// Waits until the transaction of `a` is in this state, with these partitions.
async fn until_described(client: &Client, state: TransactionState, partitions: i32) {
    soon("the transaction's state", async {
        loop {
            let summary = client.admin().describe_transaction("a").await.unwrap().summary;
            if (summary.state, summary.partitions) == (state, partitions) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn commit_and_begin_passes_partitions_on_while_all_get_records() {
    let (broker, client) = start(3).await;
    let mut tx = build(&client, "a").await;
    let mut open = tx.begin().await.unwrap();
    let steps: [(&[i32], TransactionState, i32); 5] = [
        (&[], TransactionState::Empty, 0),
        (&[0, 1], TransactionState::Ongoing, 2),
        (&[0, 1, 2], TransactionState::Ongoing, 3),
        (&[0, 1], TransactionState::CompleteCommit, 0),
        (&[2], TransactionState::Ongoing, 1),
    ];
    for (number, (partitions, state, inherited)) in steps.into_iter().enumerate() {
        for partition in partitions {
            drop(open.send(to(*partition, &number.to_string())).await.unwrap());
        }
        open = soon("the commit", open.commit_and_begin()).await.unwrap();
        until_described(&client, state, inherited).await;
    }
    // The last transaction is open at the coordinator, although it has no record.
    soon("the commit", open.commit()).await.unwrap();
    until_described(&client, TransactionState::CompleteCommit, 0).await;
    until_committed(&client, &["1", "2", "3", "1", "2", "3", "2", "4"]).await;
    broker.stop().await;
}

#[tokio::test]
async fn abort_after_commit_and_begin_drops_only_the_second_transaction() {
    let (broker, client) = start(1).await;
    let mut tx = build(&client, "a").await;
    for number in 0..20 {
        let open = tx.begin().await.unwrap();
        drop(open.send(to(0, &number.to_string())).await.unwrap());
        let open = soon("the commit", open.commit_and_begin()).await.unwrap();
        drop(open.send(to(0, "aborted")).await.unwrap());
        soon("the flush", open.flush()).await.unwrap();
        soon("the abort", open.abort()).await.unwrap();
    }
    let wanted: Vec<String> = (0..20).map(|number| number.to_string()).collect();
    until_committed(&client, &wanted.iter().map(String::as_str).collect::<Vec<_>>()).await;
    broker.stop().await;
}

#[tokio::test]
async fn producer_continues_after_an_inherited_transaction_timed_out() {
    let (broker, client) = start(1).await;
    let builder = producer(&client, "a").transaction_timeout(Duration::from_secs(2));
    let mut tx = soon("a producer", builder.build()).await.unwrap();
    let open = tx.begin().await.unwrap();
    drop(open.send(to(0, "first")).await.unwrap());
    let open = soon("the commit", open.commit_and_begin()).await.unwrap();
    until_described(&client, TransactionState::CompleteAbort, 0).await;
    drop(open.send(to(0, "late")).await.unwrap());
    let error = soon("the commit", open.commit()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Abortable, "{error}");
    put(&mut tx, 0, "next").await.unwrap();
    until_committed(&client, &["first", "next"]).await;
    broker.stop().await;
}

#[tokio::test]
async fn unheard_commit_and_begin_is_reported_once() {
    let (broker, client) = start(1).await;
    let mut tx = build(&client, "a").await;
    let open = tx.begin().await.unwrap();
    soon("the ack", open.send(to(0, "unheard")).await.unwrap()).await.unwrap();
    {
        let mut commit = std::pin::pin!(open.commit_and_begin());
        assert!(commit.as_mut().now_or_never().is_none(), "it takes an answer");
        until_committed(&client, &["unheard"]).await;
    }
    let told = put(&mut tx, 0, "unheard").await.unwrap_err();
    assert_eq!(told.code(), ErrorCode::InvalidTransactionState, "{told}");
    // An empty transaction ends the one that the unheard commit has begun.
    soon("the commit", tx.begin().await.unwrap().commit()).await.unwrap();
    until_described(&client, TransactionState::CompleteCommit, 0).await;
    put(&mut tx, 0, "last").await.unwrap();
    until_committed(&client, &["unheard", "last"]).await;
    broker.stop().await;
}
