//! Tests of queues against real brokers: workers, takes, delays and administration.

mod admin;
mod faults;
mod taking;
mod transactions;
mod working;

use flowstone_client::admin::{QueueDescription, QueueProgress};
use flowstone_client::{Client, Job, NewQueue, NewTopic, Record, Worker};
use flowstone_test_support::{soon, until};

use crate::testkit::TestBroker;

const LOCK: &str = "share.record.lock.duration.ms";

/// Starts a broker with the queue `mail` on the topic `jobs`, which has one partition.
async fn mail(settings: &[(&str, &str)]) -> (TestBroker, Client) {
    let broker = TestBroker::start().await.unwrap();
    let client = broker.client().await.unwrap();
    create(&client, NewTopic::new("jobs").partitions(1), settings).await;
    (broker, client)
}

/// Creates `topic`, whose name must be `jobs`, and the queue `mail` without a back-off.
async fn create(client: &Client, topic: NewTopic, settings: &[(&str, &str)]) {
    client.admin().create_topic(topic).await.unwrap();
    let queue = NewQueue::new("mail").topic("jobs").config("flowstone.backoff.ms", "0");
    let queue = settings.iter().fold(queue, |queue, (key, value)| queue.config(*key, *value));
    client.admin().create_queue(queue).await.unwrap();
}

async fn put(client: &Client, partition: i32, values: impl IntoIterator<Item = impl ToString>) {
    let producer = client.producer().build().await.unwrap();
    for value in values {
        producer.send(Record::to("jobs").partition(partition).value(value.to_string())).await.unwrap();
    }
    producer.flush().await.unwrap();
}

async fn next(worker: &mut Worker) -> Job {
    soon("a job", worker.next_job()).await.unwrap().unwrap()
}

fn seen(job: &Job) -> (String, u32) {
    (job.record().value_text().into_owned(), job.deliveries())
}

async fn described(client: &Client) -> QueueDescription {
    client.admin().describe_queue("mail", 100).await.unwrap()
}

/// Waits until the first partition is known and `is_wanted`.
async fn progress(client: &Client, is_wanted: impl Fn(&QueueProgress) -> bool) -> QueueProgress {
    until("the partition's state", async || {
        let partition = described(client).await.partitions.remove(0);
        partition.progress.clone().filter(&is_wanted).ok_or(format!("{partition:?}"))
    })
    .await
}
