//! Tests of idempotent producers that a partition forgets after a long pause.

use bytes::Bytes;
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_test_worlds::QUICK_UPKEEP;

use super::world::{Topic, World, sequenced, soon, until};

/// Transfers the leadership of partition 0 of `topic` to the broker `leader`, and produces `batch` to that partition.
/// Returns the batch's offset. Retries after retriable errors.
async fn produce(world: &World, leader: i32, topic: &Topic, batch: &Bytes) -> Result<i64, Error> {
    until("an answer of the leader", async || {
        world.hand_over(&topic.name, 0, leader).await;
        match world.client(leader).produce(topic, 0, batch.clone()).await {
            Err(error) if error.is_retriable() => Err(error.to_string()),
            answered => Ok(answered),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_producer_is_refused_by_later_leaders_until_new_epoch() {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        // Leaderships must change only when the test transfers them.
        world.set(id, "cluster.preferred_leaders", "false");
    }
    world.start_all(&[1, 2, 3]).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    world.healthy().await;
    let given = soon("an id", world.client(2).log.init_producer(pb::InitProducerRequest {})).await.expect("an id");
    let id = given.into_inner().producer_id;
    let first = sequenced(id, 0, 0, "first");
    let at = produce(&world, 2, &topic, &first).await.expect("acknowledged");
    assert_eq!(produce(&world, 2, &topic, &first).await, Ok(at), "sent again, it is known");
    // Only this broker removes idle producers early. The others learn of the removal from the log. The limit is set
    // only now, because this broker could have been the leader before.
    let expires = 1;
    world.stop(expires).await;
    world.set(expires, "producer.id.expiration.ms", "1 ms");
    world.set(expires, QUICK_UPKEEP.0, QUICK_UPKEEP.1);
    world.start(expires).await;
    // The duplicate batch is not written, so it does not prolong the producer's life.
    until("it is forgotten", async || match produce(&world, expires, &topic, &first).await {
        Err(error) if error.code == ErrorCode::ProducerExpired => Ok(()),
        answered => Err(format!("{answered:?}")),
    })
    .await;
    let next = sequenced(id, 0, 1, "next");
    let error = produce(&world, expires, &topic, &next).await.expect_err("it is forgotten");
    assert_eq!(error.code, ErrorCode::ProducerExpired);
    assert!(error.message.contains("producer.id.expiration.ms"), "{error}");
    assert!(error.message.contains("take a new producer id"), "{error}");
    world.kill(expires).await;
    let successor = until("another one leads", async || match world.client(2).leader("orders", 0).await? {
        leader if leader == expires => Err("nobody else yet".to_owned()),
        leader => Ok(leader),
    })
    .await;
    for batch in [&first, &next] {
        let refused = produce(&world, successor, &topic, batch).await.expect_err("it is forgotten");
        assert_eq!(refused.code, ErrorCode::ProducerExpired);
    }
    // Brokers that reopen the partition still know that the producer has expired.
    world.start(expires).await;
    world.healthy().await;
    world.kill(successor).await;
    world.start(successor).await;
    world.healthy().await;
    let refused = produce(&world, successor, &topic, &next).await.expect_err("it is forgotten");
    assert_eq!(refused.code, ErrorCode::ProducerExpired);
    let anew = sequenced(id, 1, 0, "under a new epoch");
    produce(&world, successor, &topic, &anew).await.expect("that is certainly new");
    assert_eq!(world.values(&topic, 0).await, ["first", "under a new epoch"]);
}
