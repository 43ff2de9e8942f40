//! Tests that clients cannot read the metadata log.

use flowstone_protocol::{Error, ErrorCode, pb};

use crate::single::world::*;

#[tokio::test]
async fn clients_cannot_read_the_metadata_log() {
    let mut world = World::new().await;
    world.create("orders", 1).await;
    let described = world.describe("__cluster_metadata").await;
    let topic = Topic { name: described.name, id: described.topic_id };
    for any_replica in [false, true] {
        let mut fetcher = world.fetcher().await;
        let wanted = pb::FetchPartition { from_any_replica: any_replica, ..position(1, &topic, 0, 0) };
        fetcher.send(pb::FetchRequest { set: vec![wanted], credit_bytes: 1 << 20, ..Default::default() }).await;
        let refused = fetcher.response().await.expect("an answer");
        let error = refused.error.as_ref().map(Error::from_detail);
        assert_eq!(error.map(|error| error.code), Some(ErrorCode::InternalTopic));
        assert!(refused.batches.is_empty());
    }
    assert_refused(world.offset(&topic, 0, End).await, ErrorCode::InternalTopic, "only brokers");
    world.stop().await;
}
