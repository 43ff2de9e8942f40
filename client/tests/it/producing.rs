//! Tests the producer against a fake broker that refuses requests, deletes state and stalls on command.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flowstone_client::{Ack, Acks, Client, Compression, ErrorCode, ErrorKind, Partitioner, Producer, Record};
use flowstone_test_support::{soon, until};
use futures::StreamExt;

use crate::support::fake_broker::{FakeBroker, Verdict};
use crate::support::fake_cluster::FakeCluster;
use crate::support::proxy::Proxy;

async fn client(broker: &FakeBroker) -> Client {
    Client::connect(broker.address.to_string()).await.unwrap()
}

fn numbers(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

/// Sends each value as a record, and returns the offsets or errors.
async fn send_each(producer: &Producer, values: &[String]) -> Vec<Result<i64, ErrorCode>> {
    let mut acks = Vec::new();
    for value in values {
        acks.push(producer.send(Record::to("t").value(value)).await.unwrap());
    }
    let mut ends = Vec::new();
    for ack in acks {
        let end = soon("an acknowledgement", ack).await;
        ends.push(end.map(|at| at.offset).map_err(|error| error.code()));
    }
    ends
}

#[tokio::test]
async fn records_are_stored_at_their_acknowledged_offsets() {
    let broker = FakeBroker::start(&[("t", 3)]).await;
    let client = client(&broker).await;
    for compression in Compression::ALL {
        let producer = client.producer().compression(compression).build().await.unwrap();
        let mut sent: HashMap<(i32, i64), String> = HashMap::new();
        let mut acks = Vec::new();
        for number in 0..500 {
            let (key, value) = (format!("key {}", number % 20), format!("{compression} {number}"));
            let record = Record::to("t").key(&key).value(&value).header("codec", compression.as_str());
            acks.push((producer.send(record).await.unwrap(), value));
        }
        producer.flush().await.unwrap();
        for (ack, value) in acks {
            assert!(ack.is_done());
            let at = ack.await.unwrap();
            assert_eq!(&*at.topic, "t");
            sent.insert((at.partition, at.offset), value);
        }
        assert_eq!(sent.len(), 500);
        for ((partition, offset), value) in sent {
            assert_eq!(broker.values("t", partition as usize)[offset as usize], value);
        }
    }
}

#[tokio::test]
async fn awaited_record_is_sent_before_linger_ends() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let linger = Duration::from_secs(30);
    let producer = client(&broker).await.producer().linger(linger).build().await.unwrap();
    let ack = producer.send(Record::to("t").value("v")).await.unwrap();
    assert!(broker.values("t", 0).is_empty());
    assert_eq!(tokio::time::timeout(linger / 2, ack).await.unwrap().unwrap().offset, 0);
}

#[tokio::test]
async fn maximum_duration_means_no_timeout() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let patient = Client::builder(broker.address.to_string())
        .connect_timeout(Duration::MAX)
        .request_timeout(Duration::MAX)
        .keep_alive_timeout(Duration::MAX);
    let client = soon("a connection", patient.connect()).await.unwrap();
    let producer = client.producer().delivery_timeout(Duration::MAX).build().await.unwrap();
    drop(producer.send(Record::to("t").value("kept")).await.unwrap());
    soon("the close", producer.close(Duration::MAX)).await.unwrap();
    assert_eq!(broker.values("t", 0), ["kept"]);
}

#[tokio::test]
async fn batch_is_sent_when_linger_ends() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    for linger in [Duration::ZERO, Duration::from_millis(20)] {
        let producer = client(&broker).await.producer().linger(linger).build().await.unwrap();
        let before = broker.values("t", 0).len();
        drop(producer.send(Record::to("t").value("v")).await.unwrap());
        until("the batch", async || broker.values("t", 0).len() > before).await;
        until("its acknowledgement", async || producer.stats().records_acknowledged == 1).await;
    }
}

#[tokio::test]
async fn unknown_topic_or_partition_fails_at_once() {
    let broker = FakeBroker::start(&[("t", 2)]).await;
    let producer = client(&broker).await.producer().build().await.unwrap();
    let error = producer.send(Record::to("nowhere").value("v")).await.unwrap_err();
    assert_eq!((error.code(), error.kind()), (ErrorCode::UnknownTopic, ErrorKind::Fatal));
    for partition in [-1, 2] {
        let error = producer.send(Record::to("t").partition(partition).value("v")).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::UnknownPartition);
    }
    let error = producer.send(Record::to("t").timestamp_millis(-1).value("v")).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::InvalidTimestamp);
}

#[tokio::test]
async fn contradictory_settings_are_refused() {
    let broker = FakeBroker::start(&[]).await;
    let client = client(&broker).await;
    for acks in [Acks::None, Acks::Leader] {
        let error = client.producer().acks(acks).idempotent(true).build().await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::InvalidRequest);
        assert!(error.to_string().contains("acks=quorum"), "{error}");
        client.producer().acks(acks).build().await.unwrap();
    }
    for builder in [
        client.producer().in_flight(0),
        client.producer().in_flight(6),
        client.producer().batch_bytes(0),
        client.producer().buffer_bytes(0),
        client.producer().record_bytes_max(0),
        client.producer().delivery_timeout(Duration::ZERO),
    ] {
        assert_eq!(builder.build().await.unwrap_err().code(), ErrorCode::InvalidRequest);
    }
}

#[tokio::test]
async fn retriable_errors_are_retried_in_order() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let producer = client(&broker).await.producer().batch_bytes(1).build().await.unwrap();
    let mut seen = 0;
    broker.judge(move |_, _| {
        seen += 1;
        // Seven is not a multiple of the number of batches in flight. Otherwise the same batches would get the same
        // verdict after every retry.
        match seen % 7 {
            1 => Verdict::Refuse(ErrorCode::Overloaded),
            4 => Verdict::StoreAndRefuse(ErrorCode::TimedOut),
            _ => Verdict::Normal,
        }
    });
    let values = numbers(0..40);
    let ends = send_each(&producer, &values).await;
    assert_eq!(ends, (0..40).map(Ok).collect::<Vec<_>>());
    assert_eq!(broker.values("t", 0), values);
}

#[tokio::test]
async fn fatal_error_fails_only_its_batch() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let producer = client(&broker).await.producer().batch_bytes(1).build().await.unwrap();
    let mut seen = 0;
    broker.judge(move |_, _| {
        seen += 1;
        if seen == 3 { Verdict::Refuse(ErrorCode::UnsupportedCompression) } else { Verdict::Normal }
    });
    let mut ends = send_each(&producer, &numbers(0..20)).await;
    assert_eq!(ends.remove(2), Err(ErrorCode::UnsupportedCompression));
    assert_eq!(ends, (0..19).map(Ok).collect::<Vec<_>>());
    let mut values = numbers(0..20);
    values.remove(2);
    assert_eq!(broker.values("t", 0), values);
    // The next epoch starts at sequence 0.
    assert!(broker.sequences("t", 0).contains(&(1, 0)));
    assert_eq!(producer.flush().await.unwrap_err().code(), ErrorCode::UnsupportedCompression);
    producer.flush().await.unwrap();
    let stats = producer.stats();
    assert_eq!((stats.records_acknowledged, stats.records_failed), (19, 1));
}

#[tokio::test]
async fn oversized_record_fails_without_its_batch() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let client = client(&broker).await;
    broker.judge(
        |request, _| {
            if request.batch.len() > 500 { Verdict::Refuse(ErrorCode::BatchTooLarge) } else { Verdict::Normal }
        },
    );
    let producer = client.producer().linger(Duration::from_secs(30)).build().await.unwrap();
    let mut values = numbers(0..20);
    values[7] = "x".repeat(600);
    let mut ends = send_each(&producer, &values).await;
    assert_eq!(ends.remove(7), Err(ErrorCode::BatchTooLarge));
    assert_eq!(ends, (0..19).map(Ok).collect::<Vec<_>>());
    values.remove(7);
    assert_eq!(broker.values("t", 0), values);
    // The producer refuses a record above its own limit at once.
    let small = client.producer().record_bytes_max(100).build().await.unwrap();
    let error = small.send(Record::to("t").value(vec![0; 200])).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::MessageTooLarge);
}

#[tokio::test]
async fn oversized_message_that_ends_the_stream_fails_alone() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    broker.judge(|request, _| {
        let too_large = request.batch.len() > 500;
        if too_large { Verdict::EndStream(ErrorCode::MessageTooLarge) } else { Verdict::Normal }
    });
    let producer = client(&broker).await.producer().batch_bytes(1).build().await.unwrap();
    let mut values = numbers(0..8);
    values[3] = "x".repeat(600);
    let mut ends = send_each(&producer, &values).await;
    assert_eq!(ends.remove(3), Err(ErrorCode::MessageTooLarge));
    assert_eq!(ends, (0..7).map(Ok).collect::<Vec<_>>());
}

#[tokio::test]
async fn unacknowledged_batch_times_out_and_later_ones_succeed() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    // This is long enough for the batches that are answered, even on a busy machine.
    let timeout = Duration::from_secs(3);
    let producer = client(&broker).await.producer().batch_bytes(1).delivery_timeout(timeout).build().await.unwrap();
    let mut seen = 0;
    broker.judge(move |_, _| {
        seen += 1;
        if seen == 2 { Verdict::Ignore } else { Verdict::Normal }
    });
    let ends = send_each(&producer, &numbers(0..2)).await;
    assert_eq!(ends, [Ok(0), Err(ErrorCode::TimedOut)]);
    let ends = send_each(&producer, &numbers(2..4)).await;
    assert_eq!(ends, [Ok(1), Ok(2)]);
    assert_eq!(broker.values("t", 0), ["0", "2", "3"]);
}

#[tokio::test]
async fn lost_response_of_stored_record_returns_timeout() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    // This is long enough for the second record, which must be acknowledged, even on a busy machine.
    let timeout = Duration::from_secs(3);
    let producer = client(&broker).await.producer().delivery_timeout(timeout).build().await.unwrap();
    let mut seen = 0;
    broker.judge(move |_, _| {
        seen += 1;
        if seen == 1 { Verdict::StoreSilently } else { Verdict::Normal }
    });
    let error = producer.send(Record::to("t").value("0")).await.unwrap().await.unwrap_err();
    assert_eq!((error.code(), error.kind()), (ErrorCode::TimedOut, ErrorKind::Retriable));
    assert!(error.to_string().contains("may be stored"), "{error}");
    assert_eq!(producer.send(Record::to("t").value("1")).await.unwrap().await.unwrap().offset, 1);
    assert_eq!(broker.values("t", 0), ["0", "1"]);
}

#[tokio::test]
async fn forgotten_producer_continues_with_new_epoch() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let producer = client(&broker).await.producer().batch_bytes(1).build().await.unwrap();
    send_each(&producer, &numbers(0..3)).await;
    broker.forget_producers();
    assert_eq!(send_each(&producer, &numbers(3..6)).await, [Ok(3), Ok(4), Ok(5)]);
    assert_eq!(broker.values("t", 0), numbers(0..6));
}

#[tokio::test]
async fn request_ids_are_unique_across_brokers() {
    let cluster = FakeCluster::start(&["", ""], &[("t", 2)]).await;
    cluster.shared.lead("t", 1, 2);
    let ids: Arc<Mutex<Vec<u64>>> = Arc::default();
    for broker in [1, 2] {
        let ids = ids.clone();
        cluster.broker(broker).judge(move |request, _| {
            ids.lock().unwrap().push(request.request_id);
            Verdict::Normal
        });
    }
    let producer = cluster.client(1).await.producer().batch_bytes(1).build().await.unwrap();
    for number in 0..20 {
        producer.send(Record::to("t").partition(number % 2).value("v")).await.unwrap();
    }
    soon("the flush", producer.flush()).await.unwrap();
    assert!(cluster.broker(1).produced() >= 10 && cluster.broker(2).produced() >= 10);
    let ids = ids.lock().unwrap();
    assert_eq!(ids.iter().collect::<HashSet<_>>().len(), ids.len());
}

#[tokio::test]
async fn cut_connections_keep_every_record_once_and_in_order() {
    let broker = FakeBroker::start(&[("t", 2)]).await;
    let proxy = Proxy::start(broker.address).await;
    // The client connects to the address in the metadata, so that must be the address of the proxy.
    let broker = broker.advertise(proxy.address);
    let client = Client::connect(proxy.address.to_string()).await.unwrap();
    let producer = client.producer().batch_bytes(200).build().await.unwrap();
    let total = 4000;
    let mut acks = Vec::new();
    for number in 0..total {
        let record = Record::to("t").partition(number % 2).value(number.to_string());
        acks.push(producer.send(record).await.unwrap());
        if number % 250 == 249 {
            // Some batches are answered now, others are in flight, and others are not sent yet.
            soon("an acknowledgement", &mut acks[number as usize - 200]).await.unwrap();
            proxy.cut();
        }
    }
    soon("the flush", producer.flush()).await.unwrap();
    for (ack, number) in acks.into_iter().zip(0..) {
        let at = ack.await.unwrap();
        assert_eq!((at.partition, at.offset), (number % 2, i64::from(number / 2)));
    }
    for partition in 0..2 {
        let expected: Vec<String> =
            (0..total).filter(|number| number % 2 == partition).map(|number| number.to_string()).collect();
        assert_eq!(broker.values("t", partition as usize), expected);
    }
    assert!(proxy.accepted() > 4, "the cuts were real");
}

#[tokio::test]
async fn full_buffer_blocks_senders_until_space_is_free() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let (open, gate) = std::sync::mpsc::channel::<()>();
    let builder = client(&broker).await.producer().buffer_bytes(20_000).batch_bytes(2000);
    let producer = builder.linger(Duration::from_secs(30)).build().await.unwrap();
    let mut opened = false;
    broker.judge(move |_, _| {
        opened |= gate.try_recv().is_ok();
        if opened { Verdict::Normal } else { Verdict::Refuse(ErrorCode::Overloaded) }
    });
    let value = vec![b'v'; 1000];
    let mut taken = 0;
    drop(producer.send(Record::to("t").value(&value)).await.unwrap());
    while let Some(ack) = producer.try_send(&Record::to("t").value(&value)).unwrap() {
        drop(ack);
        taken += 1;
        assert!(taken < 25, "the buffer has no end");
    }
    assert!(taken >= 10, "{taken}");
    // A record larger than the whole buffer can never be accepted.
    let error = producer.send(Record::to("t").value(vec![0; 30_000])).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::MessageTooLarge);
    let waiting = tokio::spawn({
        let producer = producer.clone();
        async move { producer.send(Record::to("t").value(vec![b'w'; 5000])).await.unwrap().await.unwrap().offset }
    });
    // A sender that stops waiting takes no buffer space.
    let given_up = producer.send(Record::to("t").value(&value));
    assert!(tokio::time::timeout(Duration::from_millis(20), given_up).await.is_err());
    assert!(!waiting.is_finished());
    open.send(()).unwrap();
    assert_eq!(soon("buffer space", waiting).await.unwrap(), taken + 1);
    // All buffer space is free again.
    producer.flush().await.unwrap();
    let mut again = 0;
    while producer.try_send(&Record::to("t").value(&value)).unwrap().is_some() {
        again += 1;
        if again > taken {
            break;
        }
    }
    assert!(again >= taken, "{again} of {taken}");
}

#[tokio::test]
async fn only_send_of_paced_producer_waits_and_still_fills_the_buffer_in_an_outage() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    broker.judge(|_, _| Verdict::Ignore);
    let value = vec![b'v'; 600_000];
    let record = || Record::to("t").value(&value);
    for paced in [true, false] {
        let producer = client(&broker).await.producer().paced(paced).build().await.unwrap();
        let began = std::time::Instant::now();
        drop(producer.send(record()).await.unwrap());
        for _ in 0..4 {
            assert!(producer.try_send(&record()).unwrap().is_some());
        }
        if !paced {
            assert!(futures::poll!(Box::pin(producer.send(record()))).is_ready());
            continue;
        }
        // No batch is answered. So `send` goes on only when they stop counting, after 100 ms.
        drop(soon("the end of pacing", producer.send(record())).await.unwrap());
        assert!(began.elapsed() >= Duration::from_millis(100), "{:?}", began.elapsed());
    }
}

#[tokio::test]
async fn concurrent_sends_of_one_task_keep_their_order() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let producer = client(&broker).await.producer().batch_bytes(300_000).build().await.unwrap();
    let values: Vec<String> = (0..300).map(|number| format!("{number:020000}")).collect();
    drop(producer.send(Record::to("t").value(&values[0])).await.unwrap());
    let sends = futures::stream::iter(&values[1..]).map(|value| producer.send(Record::to("t").value(value)));
    soon("all sends", sends.buffered(50).for_each(async |ack| drop(ack.unwrap()))).await;
    producer.flush().await.unwrap();
    assert!(broker.values("t", 0) == values, "the records are stored in another order");
}

#[tokio::test]
async fn send_works_beside_one_that_is_put_aside_and_outside_the_runtime() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    broker.judge(|_, _| Verdict::Ignore);
    let producer = client(&broker).await.producer().build().await.unwrap();
    let large = || Record::to("t").value(vec![b'v'; 2_000_000]);
    drop(producer.send(large()).await.unwrap());
    let mut put_aside = Box::pin(producer.send(large()));
    assert!(futures::poll!(&mut put_aside).is_pending());
    drop(soon("the second send", producer.send(large())).await.unwrap());

    let producer = producer.clone();
    let outside = std::thread::spawn(move || {
        let mut sending = std::pin::pin!(producer.send(large()));
        while sending.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop())).is_pending() {
            std::thread::yield_now();
        }
    });
    until("the send outside the runtime", async || outside.is_finished()).await;
    outside.join().unwrap();
}

#[tokio::test]
async fn dropped_acknowledgements_do_not_stop_records() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let producer = client(&broker).await.producer().build().await.unwrap();
    for number in 0..1000 {
        let mut ack = Box::pin(producer.send(Record::to("t").value(number.to_string())).await.unwrap());
        if number % 3 == 0 {
            // Poll the acknowledgement once, then drop it.
            let _ = futures::poll!(&mut ack);
        }
    }
    producer.flush().await.unwrap();
    assert_eq!(broker.values("t", 0), numbers(0..1000));
}

#[tokio::test]
async fn record_with_acks_none_is_done_when_sent() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let producer = client(&broker).await.producer().acks(Acks::None).build().await.unwrap();
    for number in 0..1000 {
        drop(producer.send(Record::to("t").value(number.to_string())).await.unwrap());
    }
    let ack = producer.send(Record::to("t").value("1000")).await.unwrap();
    assert_eq!(soon("the record to leave", ack).await.unwrap().offset, -1);
    producer.flush().await.unwrap();
    until("the records", async || broker.values("t", 0).len() == 1001).await;
    assert_eq!(broker.values("t", 0), numbers(0..1001));
}

#[tokio::test]
async fn flush_with_acks_none_waits_for_batches_that_are_queued_for_the_connection() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let producer = client(&broker).await.producer().acks(Acks::None).batch_bytes(1).build().await.unwrap();
    soon("the connection", producer.send(Record::to("t").value("first")).await.unwrap()).await.unwrap();
    // The test has one thread, so the connection cannot take these batches before the flush waits.
    let queue = |number: u32| producer.try_send(&Record::to("t").value(number.to_string())).unwrap().unwrap();
    let acks: Vec<_> = (0..10).map(queue).collect();
    soon("the flush", producer.flush()).await.unwrap();
    assert!(acks.iter().all(|ack| ack.is_done()));
}

/// Sends one record. Then stops the broker's reading, and queues more records than the connection's buffers take.
async fn overfill_connection(cluster: &FakeCluster, producer: &Producer) -> Vec<Ack> {
    soon("the connection", producer.send(Record::to("t").value("first")).await.unwrap()).await.unwrap();
    cluster.proxy(1).go_silent();
    let value = "x".repeat(900_000);
    (0..40).map(|_| producer.try_send(&Record::to("t").value(&value)).unwrap().unwrap()).collect()
}

#[tokio::test]
async fn records_with_acks_none_time_out_if_the_broker_stops_reading() {
    let cluster = FakeCluster::start(&["a"], &[("t", 1)]).await;
    let client = cluster.client(1).await;
    let producer = client.producer().acks(Acks::None).delivery_timeout(Duration::from_secs(3)).build().await.unwrap();
    let acks = overfill_connection(&cluster, &producer).await;
    let error = soon("the flush", producer.flush()).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::TimedOut, "{error}");
    let sent = futures::future::join_all(acks).await.iter().filter(|ack| ack.is_ok()).count();

    // The records that timed out are not sent later.
    cluster.proxy(1).heal();
    until("the sent records", async || cluster.broker(1).produced() > sent).await;
    soon("the last record", producer.send(Record::to("t").value("last")).await.unwrap()).await.unwrap();
    until("the last record", async || cluster.broker(1).values("t", 0).last().is_some_and(|last| last == "last")).await;
    assert_eq!(cluster.broker(1).values("t", 0).len(), sent + 2);
}

#[tokio::test]
async fn close_fails_records_with_acks_none_that_wait_for_the_connection() {
    let cluster = FakeCluster::start(&["a"], &[("t", 1)]).await;
    let producer = cluster.client(1).await.producer().acks(Acks::None).build().await.unwrap();
    let acks = overfill_connection(&cluster, &producer).await;
    let error = producer.close(Duration::from_millis(100)).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::TimedOut, "{error}");
    assert!(acks.iter().all(Ack::is_done));
}

#[tokio::test]
async fn refused_batches_with_leader_acks_keep_their_order() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let producer = client(&broker).await.producer().acks(Acks::Leader).batch_bytes(1).build().await.unwrap();
    let mut seen = 0;
    broker.judge(move |request, header| {
        assert_eq!((request.acks(), header.producer_id.get()), (flowstone_protocol::pb::Acks::Leader, -1));
        seen += 1;
        if seen % 3 == 1 { Verdict::Refuse(ErrorCode::NotLeader) } else { Verdict::Normal }
    });
    let values = numbers(0..20);
    send_each(&producer, &values).await;
    assert_eq!(broker.values("t", 0), values);
}

#[tokio::test]
async fn records_without_key_fill_one_batch_after_another() {
    let broker = FakeBroker::start(&[("t", 4)]).await;
    let producer = client(&broker).await.producer().linger(Duration::from_secs(30)).build().await.unwrap();
    for number in 0..100 {
        drop(producer.send(Record::to("t").value(number.to_string())).await.unwrap());
    }
    producer.flush().await.unwrap();
    assert_eq!(producer.stats().batches_sent, 1);
    let builder = client(&broker).await.producer().linger(Duration::from_secs(30)).batch_bytes(500);
    let producer = builder.partitioner(Partitioner::sticky()).build().await.unwrap();
    for number in 0..400 {
        drop(producer.send(Record::to("t").key("one key").value(number.to_string())).await.unwrap());
    }
    producer.flush().await.unwrap();
    for partition in 0..4 {
        assert!(broker.values("t", partition).len() >= 50, "partition {partition}");
    }
}

#[tokio::test]
async fn slow_records_without_key_reach_all_partitions() {
    let broker = FakeBroker::start(&[("t", 4)]).await;
    let producer = client(&broker).await.producer().linger(Duration::from_secs(30)).build().await.unwrap();
    for number in 0..8 {
        // Each batch is sent at once and is never full.
        producer.send(Record::to("t").value(number.to_string())).await.unwrap().await.unwrap();
    }
    let counts = [0, 1, 2, 3].map(|partition| broker.values("t", partition).len());
    assert_eq!(counts, [2; 4]);
}

#[tokio::test]
async fn close_sends_buffered_records_and_fails_the_rest() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let client = client(&broker).await;
    let linger = Duration::from_secs(30);
    let producer = client.producer().linger(linger).build().await.unwrap();
    let clone = producer.clone();
    let ack = producer.send(Record::to("t").value("0")).await.unwrap();
    soon("the close", producer.close(Duration::from_secs(30))).await.unwrap();
    assert_eq!(ack.await.unwrap().offset, 0);
    let error = clone.send(Record::to("t").value("1")).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::ShuttingDown);

    broker.judge(|_, _| Verdict::Ignore);
    let producer = client.producer().linger(linger).build().await.unwrap();
    let ack = producer.send(Record::to("t").value("1")).await.unwrap();
    let error = producer.close(Duration::from_millis(50)).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::TimedOut);
    assert_eq!(soon("the failed record", ack).await.unwrap_err().code(), ErrorCode::TimedOut);
}

#[tokio::test]
async fn dropped_producer_sends_buffered_records() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let producer = client(&broker).await.producer().linger(Duration::from_secs(110)).build().await.unwrap();
    // Do not await the acknowledgement, because that would send the record at once.
    drop(producer.send(Record::to("t").value("0")).await.unwrap());
    drop(producer);
    until("the record", async || broker.values("t", 0) == ["0"]).await;
}

#[tokio::test]
async fn deleted_topic_fails_waiting_records() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let producer = client(&broker).await.producer().build().await.unwrap();
    broker.judge(|_, _| Verdict::Ignore);
    let ack = producer.send(Record::to("t").value("0")).await.unwrap();
    let waiting = tokio::spawn(ack);
    until("the batch to leave", async || producer.stats().batches_sent == 1).await;
    broker.delete_topic("t");
    let error = soon("the failure", waiting).await.unwrap().unwrap_err();
    assert_eq!(error.code(), ErrorCode::UnknownTopic);
    assert_eq!(producer.send(Record::to("t").value("1")).await.unwrap_err().code(), ErrorCode::UnknownTopic);
}

#[tokio::test]
async fn added_partition_accepts_records() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let producer = client(&broker).await.producer().build().await.unwrap();
    producer.send(Record::to("t").value("0")).await.unwrap().await.unwrap();
    broker.add_partition("t");
    soon("the new partition", async {
        while producer.send(Record::to("t").partition(1).value("1")).await.is_err() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    producer.flush().await.unwrap();
    assert_eq!(broker.values("t", 1), ["1"]);
}

#[tokio::test]
async fn unreachable_broker_returns_timeout() {
    let closed = flowstone_test_support::free_address();
    let builder = Client::builder(closed.to_string()).request_timeout(Duration::from_millis(200));
    let error = builder.connect().await.unwrap_err();
    assert!(error.is_unreachable() && error.code() == ErrorCode::TimedOut, "{error:?}");
    assert_eq!(Client::connect("localhost").await.unwrap_err().code(), ErrorCode::InvalidRequest);
}

#[tokio::test(flavor = "multi_thread")]
async fn record_sent_during_close_gets_an_outcome() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let client = client(&broker).await;
    for _ in 0..200 {
        let producer = client.producer().linger(Duration::from_secs(30)).build().await.unwrap();
        producer.send(Record::to("t").value("first")).await.unwrap().await.unwrap();
        let sender = producer.clone();
        let sending = tokio::spawn(async move {
            let mut ends = 0;
            while let Ok(ack) = sender.send(Record::to("t").value("v")).await {
                // The record may be stored or fail, but its acknowledgement must give a result.
                let _ = ack.await;
                ends += 1;
            }
            ends
        });
        tokio::task::yield_now().await;
        soon("the close", producer.close(Duration::from_secs(30))).await.ok();
        soon("every record's end", sending).await.unwrap();
    }
}
