//! Writes over gRPC that do not wait for a parcel, and are counted with their reason.

use std::time::Duration;

use flowstone_api::mirrors_client::MirrorsClient;
use flowstone_client::Record;
use flowstone_protocol::pb;
use flowstone_test_support::until_within;
use flowstone_test_worlds::channels::lazy_channel;
use futures::stream;

use crate::parcels::racks::{BUCKET, Racks};
use crate::parcels::world::{PATIENCE, batch};

/// Half of it is too short for a parcel. A busy machine may exceed it, so the tests ignore the results of their writes.
const TIMEOUT: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread")]
async fn producer_with_a_short_delivery_timeout_goes_directly() {
    let (racks, _pump) = Racks::at_work().await;
    racks.topic("hasty", &[]).await;
    let producer = racks.client().await.producer().delivery_timeout(TIMEOUT).build().await.expect("a producer");
    until_within(PATIENCE, "a batch that does not wait", async || {
        if let Ok(delivery) = producer.send(Record::to("hasty").value("now")).await {
            drop(delivery.await);
        }
        racks.direct("short_timeout").await > 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn call_with_a_short_deadline_goes_directly() {
    let (racks, _pump) = Racks::at_work().await;
    let topic_id = racks.topic("hasty", &[]).await.id;
    let write = pb::ProduceRequest { topic_id, batch: batch(&["now"]), ..Default::default() };
    until_within(PATIENCE, "a batch that does not wait", async || {
        let mut call = tonic::Request::new(stream::iter([write.clone()]));
        call.set_timeout(TIMEOUT);
        if let Ok(answers) = racks.world.client(1).log.produce(call).await {
            drop(answers.into_inner().message().await);
        }
        racks.direct("short_timeout").await > 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_of_a_mirror_are_exempt() {
    let racks = Racks::places().await.started().await;
    let mut mirrors = MirrorsClient::new(lazy_channel(racks.world.running[&1].client_addr));
    let creation = pb::CreateMirrorTopicRequest {
        mirror: "standby".into(),
        source: Some(pb::MirrorSource { cluster_id: "far".into(), topic: "t".into(), topic_id: vec![7; 16].into() }),
        name: "t".into(),
        partitions: 1,
        configs: vec![pb::ConfigEntry { key: BUCKET.0.into(), value: BUCKET.1.into() }],
        ..Default::default()
    };
    let topic = mirrors.create_mirror_topic(creation).await.expect("created").into_inner().topic.expect("described");
    racks.world.hand_over("t", 0, 1).await;
    let (topic_id, batches) = (topic.topic_id, batch(&["copied"]));
    let append = pb::AppendCopiedRequest { topic_id, previous_epoch: -1, batches, ..Default::default() };
    until_within(PATIENCE, "an exempt batch", async || {
        let responses = mirrors.append_copied(stream::iter([append.clone()])).await.expect("a stream");
        responses.into_inner().message().await.expect("a response");
        racks.direct("exempt").await > 0
    })
    .await;
}
