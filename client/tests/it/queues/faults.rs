//! Workers and takes with several leaders, moved leaders and lost connections.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_client::queue::{Outcome, Settled};
use flowstone_client::{Client, NewTopic};
use flowstone_test_support::{PATIENCE, soon, until};
use flowstone_test_worlds::cluster::World;

use super::{LOCK, create, described, next, put, seen};
use crate::support::proxy::Proxy;
use crate::testkit::TestBroker;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_of_three_leaders_are_found_and_keep_their_locks_when_leaders_change() {
    let mut world = World::of(3).await;
    let servers: Vec<_> = world.running.values().map(|broker| broker.client_addr.to_string()).collect();
    let client = Client::builder(servers.join(",")).request_timeout(PATIENCE).connect().await.unwrap();
    create(&client, NewTopic::new("jobs").partitions(3).replicas(3), &[]).await;
    for partition in 0..3 {
        world.hand_over("jobs", partition, partition + 1).await;
        put(&client, partition, [partition]).await;
    }

    // Each take finds a record without a wait, wherever it is, and leaves no other one locked or counted.
    let (queue, mut receipts) = (client.queue("mail"), Vec::new());
    for locked in 1..=3 {
        let jobs = queue.take(1, Duration::ZERO).await.unwrap().jobs;
        assert_eq!((jobs.len(), jobs[0].deliveries), (1, 1));
        assert_eq!(described(&client).await.figures.open.unwrap().locked, locked);
        receipts.push((jobs[0].receipt, Outcome::GiveBack));
    }
    let settled = queue.settle(&receipts).await.unwrap();
    assert!(settled.iter().all(|result| matches!(result, Ok(Settled::Done))), "{settled:?}");

    let mut worker = queue.clone().jobs_max(3).start().await.unwrap();
    let jobs = [next(&mut worker).await, next(&mut worker).await, next(&mut worker).await];
    assert_eq!(jobs.iter().map(|job| job.record().partition).collect::<BTreeSet<_>>().len(), 3);
    world.hand_over("jobs", 0, 2).await;
    world.kill(3).await;
    for confirmation in jobs.map(|job| job.accept()) {
        soon("a confirmation", confirmation).await.unwrap();
    }
    put(&client, 2, ["later"]).await;
    let job = next(&mut worker).await;
    assert_eq!(seen(&job), ("later".into(), 1));
    drop(job.accept());
    worker.close(PATIENCE).await.unwrap();
}

#[tokio::test]
async fn worker_that_is_cut_off_reports_it_loses_its_lock_and_goes_on() {
    let proxy = Proxy::start(flowstone_test_support::free_address()).await;
    let address = proxy.address.to_string();
    let broker = TestBroker::with_config(&[("advertise.client", &address)]).await.unwrap();
    proxy.aim(broker.address().parse().unwrap());
    let client = Client::connect(&address).await.unwrap();
    create(&client, NewTopic::new("jobs"), &[(LOCK, "2000")]).await;
    put(&client, 0, ["a", "b"]).await;
    let mut worker = client.queue("mail").start().await.unwrap();

    let job = next(&mut worker).await;
    proxy.cut();
    soon("the repeated accept", job.accept()).await.unwrap();

    let job = next(&mut worker).await;
    proxy.go_dark();
    soon("the signal", job.lock_lost()).await;
    assert!(worker.troubles().iter().any(|trouble| trouble.is_retriable()), "{:?}", worker.troubles());
    drop(job);
    proxy.heal();
    let job = next(&mut worker).await;
    assert_eq!(seen(&job).0, "b");
    until("no trouble", async || worker.troubles().is_empty()).await;
    job.accept().await.unwrap();
}
