//! Tests clients of a cluster whose leaders move, and whose brokers die, hang, or have old metadata.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use flowstone_client::{Client, Consumer, ErrorCode, NewTopic, OffsetSpec, Producer, Record, StartAt, StopAt};
use flowstone_test_support::{soon, until};

use crate::support::fake_broker::{AdminFault, FakeBroker, Verdict};
use crate::support::fake_cluster::FakeCluster;

const NO_RACKS: [&str; 3] = ["", "", ""];

fn numbers(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

async fn send(producer: &Producer, range: std::ops::Range<u32>) {
    let mut acks = Vec::new();
    for value in numbers(range.clone()) {
        acks.push(producer.send(Record::to("t").value(value)).await.unwrap());
    }
    for (ack, offset) in acks.into_iter().zip(i64::from(range.start)..) {
        assert_eq!(soon("an acknowledgement", ack).await.unwrap().offset, offset);
    }
}

/// Reads the next records, and checks that their values are the numbers in `range`.
async fn read(consumer: &mut Consumer, range: std::ops::Range<u32>) {
    for value in numbers(range) {
        let record = soon("a record", consumer.next_record()).await.unwrap().unwrap();
        assert_eq!(record.value_bytes(), Some(value.as_bytes()));
    }
}

/// Builds a producer with one record per batch and five batches in flight.
async fn producer(client: &Client) -> Producer {
    client.producer().batch_bytes(1).build().await.unwrap()
}

#[tokio::test]
async fn cluster_of_an_old_release_is_refused() {
    let cluster = FakeCluster::start(&NO_RACKS, &[]).await;
    cluster.shared.set_version("0.2.0");
    let lazy = Client::builder(cluster.proxy(1).address.to_string()).connect_lazy().unwrap();
    let refusals = [
        cluster.try_client(1).await.unwrap_err(),
        lazy.admin().cluster_health_without(2).await.unwrap_err(),
        lazy.archive().list_backups(None).await.unwrap_err(),
    ];
    for error in refusals {
        assert_eq!(error.code(), ErrorCode::Unsupported);
        assert!(error.message().contains("runs Flowstone 0.2.0"), "{error}");
    }
}

#[tokio::test]
async fn moving_leader_keeps_records_in_order() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    let producer = producer(&cluster.client(1).await).await;
    let mut acks = VecDeque::new();
    let mut offsets = 0..300_i64;
    for number in 0..300_u32 {
        if number % 20 == 10 {
            cluster.shared.lead("t", 0, (number / 20 % 3) as i32 + 1);
            // Sometimes the metadata names the new leader, and sometimes only the old leader does.
            if number % 40 == 10 {
                cluster.shared.announce();
            }
        }
        acks.push_back(producer.send(Record::to("t").value(number.to_string())).await.unwrap());
        while acks.len() > 8 || number == 299 && !acks.is_empty() {
            let at = soon("an acknowledgement", acks.pop_front().unwrap()).await.unwrap();
            assert_eq!(Some(at.offset), offsets.next());
        }
    }
    assert_eq!(cluster.broker(1).values("t", 0), numbers(0..300));
    for id in 1..=3 {
        assert!(cluster.broker(id).produced() > 5, "broker {id} was asked {} times", cluster.broker(id).produced());
    }
}

#[tokio::test]
async fn dead_leader_with_batches_in_flight_loses_none() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    let producer = producer(&cluster.client(2).await).await;
    let mut seen = 0;
    cluster.broker(1).judge(move |_, _| {
        seen += 1;
        match seen {
            1..=3 => Verdict::Normal,
            // Two more batches are stored, and the others are not. The client gets no answer for any of these batches.
            4..=5 => Verdict::StoreSilently,
            _ => Verdict::Ignore,
        }
    });
    let sending = tokio::spawn(async move {
        send(&producer, 0..20).await;
        producer
    });
    until("five to be under way", async || cluster.broker(1).produced() == 8).await;
    cluster.kill(1);
    cluster.shared.lead("t", 0, 3);
    cluster.shared.announce();
    let producer = soon("the acknowledgements", sending).await.unwrap();
    assert_eq!(cluster.broker(2).values("t", 0), numbers(0..20));
    assert!(producer.flush().await.is_ok());
}

#[tokio::test]
async fn client_continues_after_its_first_broker_dies() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    let client = cluster.client(1).await;
    let producer = producer(&client).await;
    send(&producer, 0..1).await;
    let mut consumer = client.consumer().topic("t").build().await.unwrap();
    read(&mut consumer, 0..1).await;
    cluster.kill(1);
    cluster.shared.lead("t", 0, 2);
    cluster.shared.set_controller(3);
    cluster.shared.announce();
    send(&producer, 1..10).await;
    read(&mut consumer, 1..10).await;
    soon("the topic", client.admin().create_topic(NewTopic::new("new"))).await.unwrap();
    // The metadata does not report that the next broker is dead.
    cluster.kill(3);
    cluster.shared.set_controller(2);
    soon("the topic", client.admin().create_topic(NewTopic::new("newer"))).await.unwrap();
    assert_eq!(cluster.shared.topic_names(), ["t", "new", "newer"]);
}

#[tokio::test]
async fn circular_leader_hints_are_retried_with_backoff() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    // The metadata names broker 2 as the leader. Broker 2 names broker 3, and broker 3 names broker 2. The real leader
    // is broker 1.
    cluster.shared.lead("t", 0, 2);
    for id in 1..=3 {
        cluster.broker(id).freeze_metadata();
    }
    cluster.shared.lead("t", 0, 1);
    cluster.broker(2).hint_at(Some(3));
    cluster.broker(3).hint_at(Some(2));
    let producer = cluster.client(1).await.producer().batch_bytes(1).in_flight(1).build().await.unwrap();
    let began = Instant::now();
    let sending = tokio::spawn(async move { send(&producer, 0..3).await });
    until("nine requests", async || cluster.broker(2).produced() + cluster.broker(3).produced() >= 9).await;
    // There are eight waits between nine requests: 10 ms, 20 ms, 40 ms and so on, each up to a fifth shorter.
    assert!(began.elapsed() > Duration::from_millis(1000), "{:?}", began.elapsed());
    assert!(!sending.is_finished());
    cluster.broker(3).hint_at(None);
    soon("the acknowledgements", sending).await.unwrap();
    assert_eq!(cluster.broker(1).values("t", 0), numbers(0..3));
}

#[tokio::test]
async fn requests_wait_until_partition_has_leader() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    cluster.shared.lead("t", 0, -1);
    let client = cluster.client(1).await;
    let producer = producer(&client).await;
    let mut consumer = client.consumer().partition_at("t", 0, StartAt::Offset(0)).build().await.unwrap();
    let ack = producer.send(Record::to("t").value("0")).await.unwrap();
    assert!(futures::poll!(std::pin::pin!(consumer.next_record())).is_pending());
    // The brokers send no metadata update, so the client must ask for the new leader.
    cluster.shared.lead("t", 0, 3);
    assert_eq!(soon("an acknowledgement", ack).await.unwrap().offset, 0);
    read(&mut consumer, 0..1).await;
}

/// Simulates a planned leader transfer: the partition is briefly leaderless, and the old leader rejects requests.
#[tokio::test]
async fn clients_follow_at_once_when_the_metadata_names_a_leader_again() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    let client = cluster.client(1).await;
    let producer = producer(&client).await;
    let mut consumer = client.consumer().topic("t").build().await.unwrap();
    send(&producer, 0..1).await;
    read(&mut consumer, 0..1).await;
    let mut best = Duration::MAX;
    for round in 1..=8_u32 {
        cluster.shared.lead("t", 0, -1);
        cluster.shared.announce();
        // This is long enough for a refusal, and for the client to notice that the partition has no leader.
        let refused = tokio::time::timeout(Duration::from_millis(50), consumer.next_record()).await;
        assert!(refused.is_err(), "{refused:?}");
        cluster.shared.lead("t", 0, (round % 3) as i32 + 1);
        cluster.shared.announce();
        let led = Instant::now();
        tokio::join!(send(&producer, round..round + 1), read(&mut consumer, round..round + 1));
        best = best.min(led.elapsed());
    }
    // A client that polls at intervals would exceed this limit every time. A client on a busy machine exceeds it only
    // sometimes.
    assert!(best < Duration::from_millis(100), "{best:?}");
}

#[tokio::test]
async fn client_finds_leader_despite_stale_watched_broker() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    cluster.shared.lead("t", 0, 2);
    let client = cluster.client(1).await;
    let producer = producer(&client).await;
    send(&producer, 0..1).await;
    let mut consumer = client.consumer().topic("t").build().await.unwrap();
    read(&mut consumer, 0..1).await;
    // Broker 1 is cut off from the other brokers, but still answers clients.
    cluster.broker(1).freeze_metadata();
    cluster.kill(2);
    cluster.shared.lead("t", 0, 3);
    cluster.shared.announce();
    send(&producer, 1..3).await;
    read(&mut consumer, 1..3).await;
}

#[tokio::test]
async fn client_leaves_hanging_leader_that_it_watches() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    let address = cluster.proxy(1).address.to_string();
    // Pings on the data streams would detect the hanging broker too, but not within the time of this test.
    let client = Client::builder(address).keep_alive_timeout(Duration::from_secs(600)).connect().await.unwrap();
    let producer = producer(&client).await;
    send(&producer, 0..1).await;
    let mut consumer = client.consumer().topic("t").build().await.unwrap();
    read(&mut consumer, 0..1).await;
    cluster.proxy(1).go_silent();
    let sending = tokio::spawn(async move {
        send(&producer, 1..5).await;
        producer
    });
    cluster.shared.lead("t", 0, 2);
    cluster.shared.set_controller(2);
    cluster.shared.announce();
    let producer = soon("the acknowledgements", sending).await.unwrap();
    read(&mut consumer, 1..5).await;
    until("another broker to be watched", async || (2..=3).any(|id| cluster.broker(id).metadata_calls().1 > 0)).await;
    // When broker 1 continues, the requests that it received earlier must have no effect.
    cluster.proxy(1).heal();
    send(&producer, 5..8).await;
    read(&mut consumer, 5..8).await;
    assert_eq!(cluster.broker(1).values("t", 0), numbers(0..8));
}

#[tokio::test]
async fn close_without_unacknowledged_records_does_not_wait() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    let producer = producer(&cluster.client(2).await).await;
    send(&producer, 0..1).await;
    cluster.proxy(1).go_silent();
    let began = Instant::now();
    producer.close(Duration::from_secs(30)).await.unwrap();
    // If a producer has to wait for a broker, it waits for up to five seconds.
    assert!(began.elapsed() < Duration::from_secs(4), "{:?}", began.elapsed());
}

#[tokio::test]
async fn topic_unknown_to_stale_broker_is_found() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    // The client first asks a broker with old metadata. The controller has newer metadata.
    cluster.broker(2).freeze_metadata();
    let client = cluster.client(2).await;
    cluster.shared.add_topic("new", 1, &[1, 2, 3]);
    // The broker with old metadata does not apply this update, so its answer about the topic is old.
    cluster.shared.announce();
    let producer = producer(&client).await;
    let mut seen = 0;
    cluster.broker(1).judge(move |_, _| {
        seen += 1;
        if seen <= 3 { Verdict::Refuse(ErrorCode::UnknownTopic) } else { Verdict::Normal }
    });
    let ack = soon("a known topic", producer.send(Record::to("new").value("0"))).await.unwrap();
    soon("an acknowledgement", ack).await.unwrap();
    let mut consumer = client.consumer().topic("new").stop_at(StopAt::End).build().await.unwrap();
    read(&mut consumer, 0..1).await;
    // If no broker knows the topic, the client gets an error at once.
    let error = producer.send(Record::to("nowhere").value("0")).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::UnknownTopic);
}

#[tokio::test]
async fn partition_unknown_to_stale_broker_does_not_stop_other_readers() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    let client = cluster.client(1).await;
    let producer = producer(&client).await;
    let mut consumer = client.consumer().partition("t", 0).build().await.unwrap();
    send(&producer, 0..1).await;
    read(&mut consumer, 0..1).await;
    let reading = tokio::spawn(async move { read(&mut consumer, 1..2).await });
    // The broker with old metadata leads the new partition.
    cluster.broker(2).freeze_metadata();
    cluster.broker(1).add_partition("t");
    cluster.shared.lead("t", 1, 2);
    cluster.shared.announce();
    soon("the new partition", async {
        while client.partition_count("t").await.unwrap() < 2 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    let admin = client.admin();
    let looking = tokio::spawn(async move { admin.list_offsets(&[("t", 1, OffsetSpec::End)]).await });
    until("three refusals", async || cluster.broker(2).offset_calls() >= 3).await;
    cluster.shared.lead("t", 1, 3);
    cluster.shared.announce();
    assert_eq!(soon("the end", looking).await.unwrap().unwrap()[0].offset, 0);
    let ack = producer.send(Record::to("t").partition(0).value("1")).await.unwrap();
    soon("an acknowledgement", ack).await.unwrap();
    soon("the other reader", reading).await.unwrap();
}

#[tokio::test]
async fn unchecked_consumer_reads_replica_in_its_rack() {
    let cluster = FakeCluster::start(&["a", "b", "c"], &[("t", 1)]).await;
    let client = cluster.client(3).await;
    let producer = producer(&client).await;
    send(&producer, 0..5).await;
    for (rack, id) in [("b", 2), ("a", 1), ("nowhere", 1), ("", 1)] {
        let before = cluster.broker(id).fetch_sessions();
        let mut consumer =
            client.consumer().topic("t").rack(rack).leader_checks(false).stop_at(StopAt::End).build().await.unwrap();
        read(&mut consumer, 0..5).await;
        assert!(soon("the end", consumer.next_record()).await.is_none());
        assert_eq!(cluster.broker(id).fetch_sessions(), before + 1, "{rack}");
    }
    assert_eq!(cluster.broker(3).fetch_sessions(), 0);
}

#[tokio::test]
async fn high_watermark_never_decreases_when_replica_changes() {
    let cluster = FakeCluster::start(&["a", "b", "b"], &[("t", 1)]).await;
    let client = cluster.client(1).await;
    let producer = producer(&client).await;
    send(&producer, 0..10).await;
    cluster.broker(3).set_committed(Some(4), false);
    let mut consumer = client.consumer().topic("t").rack("b").leader_checks(false).build().await.unwrap();
    read(&mut consumer, 0..10).await;
    assert_eq!((consumer.high_watermark("t", 0).unwrap(), cluster.broker(2).fetch_sessions()), (Some(10), 1));
    // The remaining replica in the rack has a lower high watermark than the consumer, so the consumer has to wait.
    cluster.kill(2);
    cluster.shared.set_alive(2, false);
    cluster.shared.announce();
    let mut next = tokio::spawn(async move {
        let record = consumer.next_record().await.unwrap().unwrap();
        (record.offset, consumer)
    });
    until("the other replica to be asked", async || cluster.broker(3).fetch_sessions() == 1).await;
    send(&producer, 10..11).await;
    cluster.broker(3).set_committed(Some(8), false);
    assert!(tokio::time::timeout(Duration::from_millis(100), &mut next).await.is_err());
    cluster.broker(3).set_committed(None, false);
    let (offset, consumer) = soon("the record", next).await.unwrap();
    assert_eq!((offset, consumer.high_watermark("t", 0).unwrap()), (10, Some(11)));
    assert!(cluster.broker(3).watermarks().iter().all(|told| *told >= 10), "{:?}", cluster.broker(3).watermarks());
}

#[tokio::test]
async fn reader_of_lagging_replica_switches_to_leader() {
    let cluster = FakeCluster::start(&["a", "b", "b"], &[("t", 1)]).await;
    let client = cluster.client(1).await;
    let producer = producer(&client).await;
    send(&producer, 0..10).await;
    cluster.shared.set_alive(3, false);
    cluster.shared.announce();
    // Broker 2 returns a retriable error to consumers with a higher high watermark than its own.
    cluster.broker(2).set_committed(Some(4), true);
    let mut consumer = client.consumer().topic("t").rack("b").leader_checks(false).build().await.unwrap();
    read(&mut consumer, 0..10).await;
    assert!(cluster.broker(2).fetch_sessions() == 1 && cluster.broker(1).fetch_sessions() == 1);
    // If the consumer has no high watermark, an offset that the replica lacks is out of range. Then the leader decides.
    for (offset, found) in [(7, true), (50, false)] {
        let builder = client.consumer().partition_at("t", 0, StartAt::Offset(offset)).rack("b").leader_checks(false);
        let mut consumer = builder.build().await.unwrap();
        let record = soon("a record", consumer.next_record()).await.unwrap();
        match record {
            Ok(record) => assert!(found && record.offset == offset),
            Err(error) => assert!(!found && error.code() == ErrorCode::OffsetOutOfRange, "{error}"),
        }
    }
}

#[tokio::test]
async fn consumer_with_a_rack_begins_at_the_leader_and_leaves_a_silent_follower() {
    let cluster = FakeCluster::start(&["a", "b", "c"], &[("t", 1)]).await;
    let client = cluster.client(3).await;
    let producer = producer(&client).await;
    send(&producer, 0..1).await;
    let mut consumer = client.consumer().topic("t").rack("b").build().await.unwrap();
    read(&mut consumer, 0..1).await;
    assert_eq!(cluster.broker(2).fetched_bytes(), 0);
    send(&producer, 1..10).await;
    read(&mut consumer, 1..10).await;
    assert!(cluster.broker(2).fetched_bytes() > 0);

    cluster.broker(2).set_committed(Some(10), false);
    send(&producer, 10..12).await;
    read(&mut consumer, 10..12).await;
}

#[tokio::test]
async fn reader_follows_leader_without_gaps_or_duplicates() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    let client = cluster.client(3).await;
    let producer = producer(&client).await;
    let mut consumer = client.consumer().topic("t").prefetch_bytes(300).build().await.unwrap();
    for round in 0..6_u32 {
        send(&producer, round * 30..round * 30 + 30).await;
        read(&mut consumer, round * 30..round * 30 + 15).await;
        let (old, new) = ((round % 3) as i32 + 1, ((round + 1) % 3) as i32 + 1);
        if round % 2 == 0 {
            cluster.kill(old);
        }
        cluster.shared.lead("t", 0, new);
        if round % 3 != 1 {
            cluster.shared.announce();
        }
        read(&mut consumer, round * 30 + 15..round * 30 + 30).await;
        cluster.proxy(old).heal();
    }
}

/// Starts a fake cluster and a client, and injects `fault` into the controller (broker 1).
async fn with_fault(fault: AdminFault) -> (FakeCluster, Client) {
    let cluster = FakeCluster::start(&NO_RACKS, &[("old", 2)]).await;
    let client = cluster.client(2).await;
    cluster.broker(1).set_admin_fault(fault);
    (cluster, client)
}

#[tokio::test]
async fn topic_creation_succeeds_after_lost_response() {
    for fault in [AdminFault::LoseAnswer, AdminFault::LoseRequest] {
        let (cluster, client) = with_fault(fault).await;
        let topic = client.admin().create_topic(NewTopic::new("new").partitions(3)).await.unwrap();
        assert_eq!((topic.name.as_str(), topic.partitions.len()), ("new", 3), "{fault:?}");
        assert_eq!(cluster.shared.topic_names(), ["old", "new"]);
        assert!(cluster.broker(1).admin_calls() >= 2);
        // Creating a topic that existed before returns an error, even if it matches the request, and whatever message
        // was lost.
        cluster.broker(1).set_admin_fault(fault);
        let error = client.admin().create_topic(NewTopic::new("old").partitions(2)).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::TopicAlreadyExists, "{fault:?}");
    }
}

#[tokio::test]
async fn topic_creation_that_times_out_tells_whether_topic_exists() {
    let broker = FakeBroker::start(&[("old", 1)]).await;
    let builder = Client::builder(broker.address.to_string()).request_timeout(Duration::from_secs(3));
    let admin = builder.connect().await.unwrap().admin();
    broker.set_admin_fault(AdminFault::Stall { creates: true });
    assert_eq!(admin.create_topic(NewTopic::new("slow")).await.unwrap().name, "slow");
    broker.set_admin_fault(AdminFault::Stall { creates: false });
    let (new, old) = tokio::join!(admin.create_topic(NewTopic::new("new")), admin.create_topic(NewTopic::new("old")));
    for (error, remark) in [(new.unwrap_err(), "does not exist so far"), (old.unwrap_err(), "did not create it")] {
        assert!(error.code() == ErrorCode::TimedOut && error.to_string().contains(remark), "{error}");
    }
}

#[tokio::test]
async fn topic_created_by_another_client_meanwhile_returns_error() {
    let (cluster, client) = with_fault(AdminFault::LoseRequest).await;
    let admin = client.admin();
    let creating = tokio::spawn(async move { admin.create_topic(NewTopic::new("new").partitions(3)).await });
    until("the first attempt", async || cluster.broker(1).admin_calls() >= 1).await;
    cluster.shared.add_topic("new", 5, &[1, 2, 3]);
    match creating.await.unwrap() {
        Err(error) => assert_eq!(error.code(), ErrorCode::TopicAlreadyExists),
        // The client's second attempt was faster than this test. Then both topics were created, which the fake broker
        // allows.
        Ok(topic) => assert_eq!(topic.partitions.len(), 3),
    }
}

#[tokio::test]
async fn topic_creation_succeeds_when_controller_moves() {
    let (cluster, client) = with_fault(AdminFault::LoseAnswer).await;
    let admin = client.admin();
    cluster.broker(1).freeze_metadata();
    cluster.broker(2).freeze_metadata();
    let creating = tokio::spawn(async move { admin.create_topic(NewTopic::new("new")).await });
    until("it to be carried out", async || cluster.shared.topic_names().len() == 2).await;
    cluster.kill(1);
    cluster.shared.set_controller(3);
    soon("the topic", creating).await.unwrap().unwrap();
    assert_eq!(cluster.shared.topic_names(), ["old", "new"]);
}

#[tokio::test]
async fn admin_request_with_lost_response_is_not_repeated() {
    let (cluster, client) = with_fault(AdminFault::LoseAnswer).await;
    let admin = client.admin();
    let topic = admin.alter_topic(flowstone_client::AlterTopic::new("old").partitions(4)).await.unwrap();
    assert_eq!(topic.partitions.len(), 4);
    let error = admin.alter_topic(flowstone_client::AlterTopic::new("old").partitions(3)).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::InvalidPartitions);
    cluster.broker(1).set_admin_fault(AdminFault::LoseAnswer);
    admin.delete_topic("old").await.unwrap();
    assert_eq!(admin.delete_topic("old").await.unwrap_err().code(), ErrorCode::UnknownTopic);
    cluster.broker(1).set_admin_fault(AdminFault::LoseAnswer);
    admin.decommission_broker(3).await.unwrap();
    assert_eq!(admin.decommission_broker(3).await.unwrap_err().code(), ErrorCode::InvalidRequest);
}

#[tokio::test]
async fn cancelled_move_with_lost_response_succeeds() {
    let (cluster, client) = with_fault(AdminFault::None).await;
    let admin = client.admin();
    admin.move_partition("old", 0, &[3, 2]).await.unwrap();
    cluster.broker(1).set_admin_fault(AdminFault::LoseAnswer);
    let back = admin.cancel_move("old", 0).await.unwrap();
    assert_eq!((back.from, back.to), (vec![3, 2], vec![1, 2, 3]));
    // Cancelling returns an error if no move is in progress, whatever message was lost.
    for fault in [AdminFault::None, AdminFault::LoseAnswer, AdminFault::LoseRequest] {
        cluster.broker(1).set_admin_fault(fault);
        assert_eq!(admin.cancel_move("old", 0).await.unwrap_err().code(), ErrorCode::InvalidRequest, "{fault:?}");
    }
}

#[tokio::test]
async fn recovery_with_lost_response_succeeds() {
    let (cluster, client) = with_fault(AdminFault::LoseAnswer).await;
    let admin = client.admin();
    cluster.shared.lead("old", 1, -1);
    let recovered = admin.recover_partition("old", 1, 3).await.unwrap();
    assert_eq!(recovered.detail, "kept");
    assert_eq!(admin.describe_topic("old").await.unwrap().partitions[1].leader, Some(3));
    // The partition has a majority now, so it cannot be recovered again.
    assert_eq!(admin.recover_partition("old", 1, 3).await.unwrap_err().code(), ErrorCode::InvalidRequest);
}

#[tokio::test]
async fn lost_recovery_of_partition_with_leader_returns_error() {
    let (cluster, client) = with_fault(AdminFault::LeadAgain).await;
    cluster.shared.lead("old", 1, -1);
    // Broker 1 is the partition's first replica, as it would be after a successful recovery.
    let refused = client.admin().recover_partition("old", 1, 1).await.unwrap_err();
    assert_eq!(refused.code(), ErrorCode::InvalidRequest);
}

#[tokio::test]
async fn hanging_broker_is_not_asked_first() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    let client = cluster.client(1).await;
    // Broker 1 hangs, so each call that starts with this broker loses part of its timeout.
    cluster.proxy(1).go_silent();
    cluster.shared.lead("t", 0, 2);
    cluster.shared.set_controller(2);
    cluster.shared.announce();
    soon("the producer id", client.producer().build()).await.unwrap();
    let before = cluster.proxy(1).accepted();
    for _ in 0..10 {
        client.producer().build().await.unwrap();
    }
    assert_eq!(cluster.proxy(1).accepted(), before, "it is known to hang");
}

/// Starts a cluster whose three brokers each need longer for an answer than their share of the client's timeout.
async fn slow_cluster() -> (FakeCluster, Client) {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    let builder = Client::builder(cluster.proxy(1).address.to_string()).request_timeout(Duration::from_secs(6));
    let client = builder.connect().await.unwrap();
    (1..=3).for_each(|id| cluster.broker(id).set_delay(Duration::from_millis(2_500)));
    (cluster, client)
}

#[tokio::test]
async fn call_succeeds_if_all_brokers_are_slow() {
    let (_cluster, client) = slow_cluster().await;
    assert_eq!(client.admin().describe_topic("t").await.unwrap().name, "t");
}

#[tokio::test]
async fn slow_rebalance_is_awaited_and_sent_once() {
    let (cluster, client) = slow_cluster().await;
    client.admin().rebalance(false).await.unwrap();
    assert_eq!([1, 2, 3].map(|id| cluster.broker(id).admin_calls()), [1, 0, 0]);
}

#[tokio::test]
async fn new_leader_is_found_if_all_brokers_are_slow() {
    let cluster = FakeCluster::start(&NO_RACKS, &[("t", 1)]).await;
    cluster.shared.lead("t", 0, 2);
    let producer = producer(&cluster.client(1).await).await;
    send(&producer, 0..1).await;
    (1..=3).for_each(|id| cluster.broker(id).set_delay(Duration::from_millis(700)));
    cluster.kill(2);
    // Only a refresh finds the new leader: a new watch on any broker gets the old metadata, or none.
    cluster.broker(1).freeze_metadata();
    cluster.shared.lead("t", 0, 3);
    cluster.broker(3).mute_watches();
    send(&producer, 1..3).await;
}
