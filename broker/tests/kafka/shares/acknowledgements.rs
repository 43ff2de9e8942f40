//! Tests what acknowledgements do to records, and which ones are refused.

use std::time::{Duration, Instant};

use flowstone_api::queues_client::QueuesClient;
use flowstone_kafka::ErrorCode as Code;
use flowstone_protocol::pb;

use super::{
    ACCEPT, Ack, LOCK, REJECT, RELEASE, RENEW, Session, acquired, configure, describe, grpc, jobs, started, write,
};
use crate::kafka::client::topic_id;
use crate::kafka::membership::{self, GROUP};
use crate::kafka::world::{PATIENCE, entries, soon, until};

#[tokio::test]
async fn accepted_records_stay_finished_released_ones_come_again_and_rejected_ones_become_dead_letters() {
    let (mut world, topic, mut client) = started(&[], 5).await;
    let dead = world.create("dead", 1).await;
    let letters =
        [("errors.deadletterqueue.topic.name", "dead"), ("errors.deadletterqueue.copy.record.enable", "true")];
    assert_eq!(configure(&mut client, &letters).await, Code::NONE);
    let mut a = Session::of(&world, "a", topic).await;
    assert_eq!(a.take(5).await, jobs(0..=4, 1));
    let response =
        a.fetch(&[(0, 3, &[ACCEPT, RELEASE, REJECT, 0]), (4, 4, &[ACCEPT])], |it| it.max_wait_ms = 20_000).await;
    assert_eq!(response.responses[0].partitions[0].acknowledge_error_code, Code::NONE);
    assert_eq!(acquired(&response), [(1, 2)]);
    assert_eq!(a.acknowledge(&[(1, 1, &[ACCEPT])]).await, Code::NONE);
    until("no lag", async || describe(grpc(&world).await).await.figures.filter(|it| it.lag == 0)).await;
    assert_eq!(world.values(&dead, 0, 0).await, ["2", "3"]);

    drop((a, client));
    let world = world.restart().await;
    let mut a = Session::of(&world, "a", topic).await;
    write(&mut a.client, 0, 5..6).await;
    assert_eq!(a.take(1).await, jobs(5..=5, 1));
}

#[tokio::test]
async fn refused_acknowledgement_changes_nothing_in_its_partition() {
    let (world, topic, _) = started(&[], 5).await;
    let (mut a, mut b) = (Session::of(&world, "a", topic).await, Session::of(&world, "b", topic).await);
    assert_eq!((a.take(3).await, b.take(1).await), (jobs(0..=2, 1), jobs(3..=3, 1)));
    assert_eq!(a.acknowledge(&[(2, 2, &[ACCEPT])]).await, Code::NONE);
    let (lost, invalid) = (Code::INVALID_RECORD_STATE, Code::INVALID_REQUEST);
    let rows: [(&[Ack], Code); 8] = [
        (&[(0, 2, &[ACCEPT])], lost),
        (&[(0, 0, &[ACCEPT]), (3, 3, &[ACCEPT])], lost),
        (&[(0, 0, &[ACCEPT]), (4, 4, &[ACCEPT])], lost),
        (&[(0, i64::MAX, &[ACCEPT])], lost),
        (&[(0, 1, &[ACCEPT]), (1, 1, &[ACCEPT])], invalid),
        (&[(1, 0, &[ACCEPT])], invalid),
        (&[(0, 1, &[ACCEPT, ACCEPT, ACCEPT])], invalid),
        (&[(0, 1, &[ACCEPT, 5])], invalid),
    ];
    for (acks, code) in rows {
        assert_eq!(a.acknowledge(acks).await, code, "{acks:?}");
        let piggybacked = a.fetch(acks, |it| it.max_records = 0).await.responses.remove(0).partitions.remove(0);
        assert_eq!((piggybacked.error_code, piggybacked.acknowledge_error_code), (Code::NONE, code), "{acks:?}");
    }
    assert_eq!(a.acknowledge(&[(0, 1, &[ACCEPT])]).await, Code::NONE);
    assert_eq!(b.acknowledge(&[(3, 3, &[ACCEPT])]).await, Code::NONE);
}

#[tokio::test]
async fn renewal_needs_its_flag_and_a_fetch_without_records() {
    let (world, topic, _) = started(&[], 2).await;
    let mut a = Session::of(&world, "a", topic).await;
    a.take(1).await;
    let renew: &[Ack] = &[(0, 0, &[RENEW])];
    assert_eq!(a.fetch(renew, |it| it.is_renew_ack = true).await.error_code, Code::INVALID_REQUEST);
    a.epoch -= 1;
    for (is_renew_ack, code) in [(false, Code::INVALID_REQUEST), (true, Code::NONE)] {
        let response =
            a.fetch(renew, |it| (it.is_renew_ack, it.max_records, it.max_bytes) = (is_renew_ack, 0, 0)).await;
        assert_eq!((response.responses[0].partitions[0].acknowledge_error_code, acquired(&response)), (code, vec![]));
    }
}

#[tokio::test]
async fn renewed_lock_outlives_one_that_expires() {
    let (world, topic, mut client) = started(&[], 2).await;
    assert_eq!(configure(&mut client, &[(LOCK, "3000")]).await, Code::NONE);
    let (mut a, mut b) = (Session::of(&world, "a", topic).await, Session::of(&world, "b", topic).await);
    let began = Instant::now();
    a.take(2).await;
    let expired = until("an expired lock", async || {
        assert_eq!(a.acknowledge(&[(0, 0, &[RENEW])]).await, Code::NONE);
        Some(acquired(&b.fetch(&[], |it| it.max_wait_ms = 100).await)).filter(|jobs| !jobs.is_empty())
    });
    assert_eq!(expired.await, [(1, 2)]);
    assert!(began.elapsed() >= Duration::from_secs(3));
    assert_eq!(a.acknowledge(&[(1, 1, &[ACCEPT])]).await, Code::INVALID_RECORD_STATE);
    assert_eq!(a.acknowledge(&[(0, 0, &[ACCEPT])]).await, Code::NONE);
}

#[tokio::test]
async fn rust_worker_and_share_consumer_serve_one_queue() {
    let (world, topic, mut client) = membership::started(&[]).await;
    write(&mut client, 0, 0..3).await;
    let configs = entries(&[("flowstone.backoff.ms", "0"), (LOCK, "1h")]);
    let create =
        pb::CreateQueueRequest { name: GROUP.into(), topics: vec!["orders".into()], configs, ..Default::default() };
    QueuesClient::new(grpc(&world).await).create_queue(create).await.expect("created");
    let mut a = Session::of(&world, "a", topic_id(&topic)).await;
    assert_eq!(a.take(2).await, jobs(0..=1, 1));

    let native = flowstone_client::Client::builder(world.broker.client_addr.to_string()).request_timeout(PATIENCE);
    let native = native.connect().await.expect("connected");
    let mut worker = native.queue(GROUP).jobs_max(2).jobs_total(2).start().await.expect("started");
    let mut next_job = async || soon("a job", worker.next_job()).await.expect("a job").expect("no error");
    let first = next_job().await;
    assert_eq!((first.record().offset, first.deliveries()), (2, 1));
    assert_eq!(a.acknowledge(&[(2, 2, &[ACCEPT])]).await, Code::INVALID_RECORD_STATE);
    assert_eq!(a.acknowledge(&[(0, 1, &[ACCEPT, RELEASE])]).await, Code::NONE);
    let second = next_job().await;
    assert_eq!((second.record().offset, second.deliveries()), (1, 2));
    second.accept().await.expect("accepted");
    first.release().await.expect("released");
    assert_eq!(a.take(1).await, [(2, 2)]);
}
