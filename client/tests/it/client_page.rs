//! The examples of `docs/build/rust-client.md`. This file contains each of them, so that they are compiled. Examples that can run
//! with one broker are also run.

#![allow(clippy::print_stdout, reason = "examples talk on stdout")]

use std::time::Duration;

use flowstone_client::security::{Acl, Operation, QuotaKind, Resource};
use flowstone_client::{
    AlterTopic, Client, Compression, Consumer, ErrorKind, GroupConsumer, GroupEvent, Login, NewTopic, OffsetSpec,
    Producer, Record, RecordBatch, Secret, StartAt, Tls, TransactionalProducer,
};
use flowstone_test_support::soon;
use serde::{Deserialize, Serialize};

use crate::testkit::TestBroker;

#[derive(Debug, Serialize, Deserialize)]
struct Order {
    id: String,
    apples: u32,
}

type Error = Box<dyn std::error::Error + Send + Sync>;
type Result<T = (), E = Error> = std::result::Result<T, E>;

async fn handle(order: Order) -> Result {
    if order.apples == 0 { Err("an order of nothing".into()) } else { Ok(()) }
}

fn bill(order: &Order) -> String {
    format!("{} cents", order.apples * 40)
}

async fn connecting(servers: &str) -> Result<Client> {
    let client = Client::builder(servers)
        .client_id("billing")
        .on_wait(|wait| eprintln!("{wait}")) // told after a second: a broker that does not answer, a partition without leader
        .connect()
        .await?;
    Ok(client)
}

async fn logging_in() -> Result<Client> {
    let client = Client::builder("b1.example.com:7070")
        .tls(Tls::ca("ca.crt"))
        .login(Login::password("billing", Secret::file("/run/secrets/billing")))
        .connect()
        .await?;
    Ok(client)
}

async fn securing(client: &Client) -> Result {
    let security = client.security();
    security.create_user("billing", &Secret::file("billing.password")).await?;
    security.add_acls([Acl::allow("billing", Operation::Write, Resource::topic("orders-")).prefix()]).await?;
    security.set_quotas("billing", [(QuotaKind::BytesIn, 10_000_000)]).await?;
    Ok(())
}

async fn sending(client: &Client, orders: &[Order]) -> Result {
    let order = &orders[0];
    let producer = client.producer().compression(Compression::Zstd).build().await?;

    let ack = producer.send(Record::to("orders").key(&order.id).json(order)?).await?; // waits while enough is under way
    let at = ack.await?; // partition, offset, timestamp
    println!("partition {}, offset {}", at.partition, at.offset);

    for order in orders {
        producer.send(Record::to("orders").key(&order.id).json(order)?).await?;
    }
    producer.flush().await?; // fails with the first record that failed since the last flush
    producer.close(Duration::from_secs(10)).await?;
    Ok(())
}

async fn reading(client: &Client) -> Result {
    let mut consumer = client.consumer().topic("orders").start_at(StartAt::Earliest).build().await?;
    while let Some(batch) = consumer.next_batch().await {
        for record in &batch? {
            println!("{} at {}: {}", record.key_text(), record.offset(), record.value_text());
        }
    }
    Ok(())
}

async fn grouped(client: &Client) -> Result {
    let mut group = client.group("billing").topics(["orders"]).start_at(StartAt::Earliest).join().await?;
    while let Some(batch) = group.next_batch().await {
        for record in &batch? {
            handle(record.json()?).await?;
        }
    } // asking for the next batch says that this one is done: it is committed within a second
    Ok(())
}

async fn send_mail(_: &flowstone_client::ConsumerRecord) -> Result {
    Ok(())
}

async fn working(client: &Client) -> Result {
    let mut worker = client.queue("mail").jobs_max(16).start().await?;
    while let Some(job) = worker.next_job().await {
        let job = job?; // an error ends the worker: the queue was deleted, or a permission is lost
        tokio::spawn(async move {
            match send_mail(job.record()).await {
                Ok(()) => job.accept().await,
                Err(_) => job.release().await, // or release_after(delay), reject(reason)
            }
        });
    }
    Ok(())
}

async fn working_exactly_once(client: Client) -> Result {
    let mut worker = client.queue("billing").jobs_max(100).start().await?;
    let mut producer = client.producer().transactional_id("billing-0").build().await?;
    while let Some(jobs) = worker.next_jobs(100).await {
        let jobs = jobs?;
        let committed = producer.transaction(async move |t| {
            for job in &jobs {
                t.accept(job);
                t.send(Record::to("bills").value(job.record().value_bytes())).await?;
            }
            Ok(())
        });
        match committed.await {
            Err(error) if error.kind() == ErrorKind::Abortable => {} // the unfinished jobs come again
            committed => committed?,
        }
    }
    Ok(())
}

async fn events(group: &GroupConsumer) -> Result {
    let mut events = group.events();
    while let Some(event) = events.next().await {
        match event {
            GroupEvent::Assigned(partitions) => println!("read from now on: {partitions:?}"),
            // Finish and commit: they go to other members when `revocation` is dropped.
            GroupEvent::Revoking(revocation) => println!("going: {:?}", revocation.partitions()),
            // They may be another member's already: nothing of them can be committed.
            GroupEvent::Lost(partitions) => println!("gone: {partitions:?}"),
            _ => {}
        }
    }
    Ok(())
}

async fn process(batch: &RecordBatch, failed: &Producer) -> Result {
    for record in batch {
        let done = match record.json() {
            Ok(order) => handle(order).await,
            Err(error) => Err(error.into()), // names topic, partition and offset
        };
        if let Err(error) = done {
            failed.send(record.forward_to("orders.failed").header("error", error.to_string())).await?;
        }
    }
    failed.flush().await?; // they are stored before the batch counts as done
    Ok(())
}

/// Waits for Ctrl-C, or for the SIGTERM with which systemd, Docker and Kubernetes stop a program.
async fn stop_signal() -> std::io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        interrupted = tokio::signal::ctrl_c() => interrupted,
        _ = terminate.recv() => Ok(()),
    }
}

async fn run(group: &mut GroupConsumer, failed: &Producer) -> Result {
    let mut stop = std::pin::pin!(stop_signal());
    loop {
        tokio::select! {
            batch = group.next_batch() => match batch {
                Some(batch) => process(&batch?, failed).await?, // not interrupted: the signal is looked at between batches
                None => return Ok(()),
            },
            stopped = &mut stop => return Ok(stopped?),
        }
    }
}

async fn ending(client: &Client) -> Result {
    let mut group = client.group("billing").topic("orders").join().await?;
    let failed = client.producer().build().await?;
    let ended = run(&mut group, &failed).await;
    failed.close(Duration::from_secs(10)).await?; // sends what is in the buffer
    ended?; // after an error, the batch stays uncommitted
    group.commit().await?; // the last batch is done too
    group.close(Duration::from_secs(10)).await?; // leaves: others take over at once
    Ok(())
}

async fn transactions(client: &Client, group: &mut GroupConsumer) -> Result {
    let mut tx = client.producer().transactional_id("billing-0").build().await?;
    while let Some(batch) = group.next_batch().await {
        let batch = batch?;
        tx.transaction(async move |t| {
            for record in &batch {
                let order: Order = record.json()?; // `?` takes any error
                t.send(Record::to("bills").key(&order.id).value(bill(&order))).await?;
            }
            t.consumed(&batch); // the group's position moves with the transaction, or not at all
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn administering(client: &Client) -> Result {
    let admin = client.admin();
    admin.create_topic(NewTopic::new("orders").partitions(12).config("retention.ms", "604800000")).await?;
    admin.alter_topic(AlterTopic::new("orders").partitions(24).unset("retention.ms")).await?;
    let ends = admin.topic_offsets("orders", OffsetSpec::End).await?;
    println!("partition 0 ends at {}", ends[0].offset);
    admin.trim_to_end("orders", 0).await?;
    admin.delete_topic("orders").await?;
    Ok(())
}

async fn operating(client: &Client) -> Result {
    let admin = client.admin();
    let health = admin.cluster_health().await?; // brokers, and partitions that are not as they should be
    println!("{health:?}");
    println!("{:?}", admin.plan_drain(1).await?); // what would move
    admin.drain_broker(1).await?; // begins to move it; list_moves tells how far it is
    admin.move_partition("orders", 0, &[4, 2, 3]).await?; // the preferred leader first
    admin.transfer_leader("orders", 0, Some(2)).await?;
    Ok(())
}

async fn testing() -> Result {
    let mut broker = TestBroker::start().await?;
    let client = broker.client().await?;
    client.admin().create_topic(NewTopic::new("orders")).await?;
    broker.restart().await?; // in the middle of it: the client finds it again
    assert_eq!(client.partition_count("orders").await?, 1);
    Ok(())
}

/// The example at the top of `src/testkit.rs`, whose documentation is tested only with the feature.
#[tokio::test]
async fn example_of_the_testkit_runs() -> Result {
    let broker = TestBroker::start().await?;
    let client = broker.client().await?;
    client.admin().create_topic(NewTopic::new("orders").partitions(2)).await?;
    let producer = client.producer().build().await?;
    let at = producer.send(Record::to("orders").key("17").value("2 apples")).await?.await?;
    assert!(at.offset >= 0);
    broker.stop().await;

    let lines = include_str!("../../src/testkit.rs").lines().filter_map(|line| line.strip_prefix("//! "));
    let example: Vec<_> =
        lines.skip_while(|it| !it.starts_with("let ")).take_while(|it| !it.starts_with('#')).collect();
    assert!(example.len() > 3 && squeezed(include_str!("client_page.rs")).contains(&example.join(" ")), "{example:?}");
    Ok(())
}

fn orders(apples: impl IntoIterator<Item = u32>) -> Vec<Order> {
    apples.into_iter().map(|apples| Order { id: apples.to_string(), apples }).collect()
}

/// Returns the values of the next records as text.
async fn values(consumer: &mut Consumer, count: usize) -> Vec<String> {
    let mut values = Vec::new();
    while values.len() < count {
        values.push(soon("a record", consumer.next_record()).await.unwrap().unwrap().value_text().into_owned());
    }
    values
}

#[tokio::test]
async fn documented_examples_run_against_a_broker() {
    soon("the examples", async {
        testing().await.unwrap();
        let broker = TestBroker::start().await.unwrap();
        let client = connecting(broker.address()).await.unwrap();
        administering(&client).await.unwrap();
        for topic in ["orders", "orders.failed", "bills"] {
            client.admin().create_topic(NewTopic::new(topic)).await.unwrap();
        }
        sending(&client, &orders([2, 0])).await.unwrap();
        let producer = client.producer().build().await.unwrap();
        producer.send(Record::to("orders").value("two apples")).await.unwrap().await.unwrap();

        let mut consumer = client.consumer().topic("orders").build().await.unwrap();
        let mut processed = 0;
        while processed < 4 {
            let batch = consumer.next_batch().await.unwrap().unwrap();
            process(&batch, &producer).await.unwrap();
            processed += batch.len();
        }
        let mut failed = client.consumer().topic("orders.failed").build().await.unwrap();
        assert_eq!(values(&mut failed, 2).await, [r#"{"id":"0","apples":0}"#, "two apples"]);

        // These two examples continue until a record that they cannot process. Then they end with an error that names
        // the record.
        let error = grouped(&client).await.unwrap_err().to_string();
        assert!(error.contains("an order of nothing"), "{error}");
        let mut group = client.group("bills").topic("orders").join().await.unwrap();
        let error = transactions(&client, &mut group).await.unwrap_err().to_string();
        assert!(error.contains("cannot be read as JSON") && error.contains("topic orders, partition 0"), "{error}");
    })
    .await;
}

/// Examples that need a signal, files or several brokers, or that never end. They are compiled but not run.
#[expect(dead_code, reason = "compiled, never run")]
async fn not_run(client: Client, group: GroupConsumer, _: TransactionalProducer) -> Result {
    reading(&client).await?;
    events(&group).await?;
    working(&client).await?;
    tokio::spawn(working_exactly_once(client.clone())).await??;
    ending(&client).await?;
    securing(&logging_in().await?).await?;
    operating(&client).await
}

/// Returns the text with each run of white space replaced by one space, so that comparisons ignore rustfmt's line
/// breaks and indentation.
fn squeezed(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn every_documented_example_is_compiled() {
    let page = include_str!("../../../docs/build/rust-client.md");
    let here = squeezed(include_str!("client_page.rs"));
    let quickstart = squeezed(include_str!("../../examples/quickstart.rs"));
    let blocks: Vec<&str> = page.split("```rust\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    assert!(blocks.len() > 8, "the page has {} examples", blocks.len());
    for block in blocks {
        let example = squeezed(block);
        assert!(here.contains(&example) || quickstart.contains(&example), "this example is compiled nowhere:\n{block}");
    }
}
