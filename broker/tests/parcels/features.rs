//! Other features work on a topic with parcels. Their small batches travel in the parcels that a `Pump` fills.

use std::path::Path;

use flowstone_client::keys::ErasureState;
use flowstone_client::schemas::{Format, RegisterSchema, Source};
use flowstone_client::{Acks, Condition, ErrorCode, Event, NewQueue, Producer, Record, StartAt, StopAt};
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::{Compression, pb};
use flowstone_test_support::until_within;
use flowstone_test_worlds::QUICK_UPKEEP;

use crate::archive::support::files_below;
use crate::parcels::racks::{ALL, Racks};
use crate::parcels::world::{PATIENCE, Topic, sequenced, soon, until};

const INDEXED: [(&str, &str); 2] = [("flowstone.key.index", "true"), ("retention.ms", "-1")];

async fn send(producer: &Producer, record: Record<'_>) -> flowstone_client::Result<()> {
    soon("an acknowledgement", producer.send(record).await?).await.map(drop)
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_are_stored_once_and_a_group_reads_what_transactions_commit() {
    let (racks, mut pump) = Racks::at_work().await;
    let retried = racks.topic("retried", &[]).await;
    let write = async |number: usize| {
        let batch = sequenced(7, 0, number as i32, &number.to_string());
        let attempt = async || racks.world.client(1).produce(&retried, 0, batch.clone()).await.expect("stored");
        let (first, second) = tokio::join!(attempt(), attempt());
        assert_eq!(first, second);
    };
    let count = racks.until_carried_beside(&mut pump, "retried", write).await;
    assert_eq!(racks.copies(&retried).await, numbers(count));

    let (client, orders) = (racks.client().await, racks.topic("orders", &[]).await);
    let mut producer = client.producer().transactional_id("shop").build().await.expect("a producer");
    let transact = async |number: usize| {
        for (value, commits) in [("aborted".to_owned(), false), (number.to_string(), true)] {
            let transaction = producer.begin().await.expect("begun");
            transaction.send(Record::to("orders").value(value)).await.expect("queued").await.expect("stored");
            if commits { transaction.commit().await } else { transaction.abort().await }.expect("ended");
        }
    };
    let count = racks.until_carried_beside(&mut pump, "orders", transact).await;
    assert_eq!(racks.copies(&orders).await.len(), 2 * count);
    let group = client.group("billing").topic("orders").start_at(StartAt::Earliest).rack("c");
    let mut member = group.isolation(flowstone_client::Isolation::ReadCommitted).join().await.expect("a member");
    for value in numbers(count) {
        assert_eq!(soon("a record", member.next_record()).await.expect("more").expect("read").value_text(), value);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn weaker_acknowledgements_wait_for_the_parcel_too() {
    let (racks, mut pump) = Racks::at_work().await;
    let client = racks.client().await;
    let cases = [
        ("none", Acks::None, &[][..]),
        ("leader", Acks::Leader, &[]),
        ("relaxed", Acks::Quorum, &[("flowstone.flush", "relaxed")]),
    ];
    for (name, acks, settings) in cases {
        let topic = racks.topic(name, settings).await;
        let producer = client.producer().acks(acks).build().await.expect("a producer");
        let write = async |number: usize| {
            send(&producer, Record::to(name).value(number.to_string())).await.expect("stored");
            until_within(PATIENCE, "the record", async || racks.world.values(&topic, 0).await.len() > number).await;
        };
        let count = racks.until_carried_beside(&mut pump, name, write).await;
        assert_eq!(racks.copies(&topic).await, numbers(count), "{name}");
    }
}

/// Returns the batches with records in a broker's replica.
async fn batches(racks: &Racks, broker: i32, topic: &Topic) -> Vec<(flowstone_protocol::BatchHeader, bytes::Bytes)> {
    let (end, _) = racks.world.ends(topic, 0).await;
    let set = pb::FetchPartition {
        topic_id: topic.id.clone(),
        last_epoch: -1,
        from_any_replica: true,
        known_high_watermark: end,
        ..Default::default()
    };
    let mut all = Vec::new();
    let take = |response: &pb::FetchResponse| {
        all.extend(split_batches(response.batches.clone()).map(|batch| batch.expect("whole batches")));
        all.last().map_or(0, |(header, _)| header.next_offset().get())
    };
    racks.world.client(broker).fetch(set, end, take).await.expect("readable");
    all.retain(|(header, _)| header.data_records() > 0);
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn parcel_has_the_batch_that_the_leader_has_validated_and_rewritten() {
    let (racks, mut pump) = Racks::at_work().await;
    let client = racks.client().await;
    let schema = RegisterSchema::new("orders-value", Source::new(Format::Avro, "\"string\""));
    assert_eq!(client.schemas().register(schema).await.expect("registered").version.id, 1);
    let settings =
        [("flowstone.schema.value", "full"), ("compression.type", "zstd"), ("message.timestamp.type", "LogAppendTime")];
    let orders = racks.topic("orders", &settings).await;
    let producer = client.producer().build().await.expect("a producer");
    let order = |value: &str| Record::to("orders").value(value.to_owned()).timestamp_millis(1);
    // Schema 1, and a string of 63 letters, which compression makes smaller.
    let valid = format!("\0\0\0\0\x01~{}", "a".repeat(63));
    let write = async |_| send(&producer, order(&valid)).await.expect("stored");
    let count = racks.until_carried_beside(&mut pump, "orders", write).await;
    send(&producer, order("no order")).await.expect_err("refused");

    assert_eq!(racks.copies(&orders).await.len(), count);
    let of_leader = batches(&racks, 1, &orders).await;
    for (header, _) in &of_leader {
        assert_eq!(header.attributes.compression().ok(), Some(Compression::Zstd));
        assert!(header.max_timestamp.get() > 1);
    }
    for id in [2, 3] {
        let copies = batches(&racks, id, &orders).await;
        assert!(copies.iter().map(|(_, batch)| batch).eq(of_leader.iter().map(|(_, batch)| batch)), "at broker {id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_is_compacted_and_indexed_and_a_conditional_append_goes_directly() {
    let mut racks = Racks::places().await;
    racks.world.set_all(&[QUICK_UPKEEP]);
    let racks = racks.started().await;
    let mut pump = racks.pump().await;
    let compacted = [("cleanup.policy", "compact"), ("segment.ms", "1000"), ("min.cleanable.dirty.ratio", "0.01")];
    racks.topic("accounts", &[&INDEXED[..], &compacted].concat()).await;
    let client = racks.client().await;
    let (producer, accounts) = (client.producer().build().await.expect("a producer"), client.keys("accounts"));
    let write =
        async |value: &str| send(&producer, Record::to("accounts").key("ada").value(value)).await.expect("stored");
    racks.until_carried_beside(&mut pump, "accounts", async |_| write("old").await).await;
    let found = accounts.get_current("ada").await.expect("an answer");
    assert_eq!(found.record().expect("indexed").value_text(), "old");

    racks.hang(1, "put").await;
    accounts.append("ada", found.version(), [Event::new("new")]).await.expect("stored");
    let stale = accounts.append("ada", found.version(), [Event::new("late")]).await;
    assert_eq!(stale.expect_err("refused").code(), ErrorCode::KeyChanged);
    assert_eq!((racks.direct("exempt").await > 0, racks.direct("deadline").await), (true, 0));
    racks.stores[&1].heal();
    pump.stop().await;

    until_within(PATIENCE, "a compaction", async || {
        // A new segment begins only with a write.
        accounts.append("bob", Condition::Any, [Event::new("any")]).await.expect("stored");
        let reader = client.consumer().partition("accounts", 0).stop_at(StopAt::End);
        let first = reader.build().await.expect("a consumer").next_record().await;
        first.is_some_and(|first| first.is_ok_and(|first| first.value_text() == "new"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_come_in_parcels_and_locks_and_dead_letters_go_directly() {
    let (racks, mut pump) = Racks::at_work().await;
    let (jobs, dead) = (racks.topic("jobs", &[]).await, racks.topic("dead", &[]).await);
    let client = racks.client().await;
    let queue = NewQueue::new("mail").topic("jobs").config("errors.deadletterqueue.topic.name", "dead");
    client.admin().create_queue(queue).await.expect("created");
    let write = async |number: usize| {
        racks.world.produce(&jobs, 0, &number.to_string()).await;
    };
    let count = racks.until_carried_beside(&mut pump, "jobs", write).await;

    racks.hang(1, "put").await;
    let mut worker = client.queue("mail").start().await.expect("a worker");
    for _ in 0..count {
        let job = soon("a job", worker.next_job()).await.expect("more").expect("a job");
        soon("a confirmation", job.reject("bad")).await.expect("rejected");
    }
    until_within(PATIENCE, "dead letters", async || racks.world.values(&dead, 0).await.len() == count).await;
    assert_eq!(racks.copies(&dead).await, numbers(count));
    assert_eq!((racks.carried("dead").await, racks.direct("deadline").await), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn erased_record_that_came_in_a_parcel_is_in_no_file() {
    const SECRET: &str = "the secret of Ada";
    let (racks, mut pump) = Racks::at_work().await;
    let people = racks.topic("people", &INDEXED).await;
    let client = racks.client().await;
    let (producer, keys) = (client.producer().build().await.expect("a producer"), client.keys("people"));
    // All parcels stay in the bucket.
    racks.stores[&1].strike(crate::archive::support::Fault::Fail, " delete");
    let write = async |_| send(&producer, Record::to("people").key("ada").value(SECRET)).await.expect("stored");
    racks.until_carried_beside(&mut pump, "people", write).await;
    pump.stop().await;
    racks.copies(&people).await;
    let has_secret = |folder: &Path| {
        let contents = files_below(folder).into_iter().flat_map(std::fs::read);
        contents.into_iter().any(|bytes| String::from_utf8_lossy(&bytes).contains(SECRET))
    };
    assert!(ALL.iter().all(|id| has_secret(&racks.world.places[id].dir)));

    assert!(keys.erase("ada").await.expect("erased").had_records);
    until("the end of the erasure", async || match keys.erasure("ada").await {
        Ok(Some(erasure)) if erasure.records == ErasureState::Done => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    assert!(!ALL.iter().any(|id| has_secret(&racks.world.places[id].dir)));
    assert!(!racks.files().is_empty() && !has_secret(racks.bucket.path()));
}
