//! Tests who gets a deleted topic or queue, and how a space gets its room back.

use flowstone_api::admin_client::AdminClient;
use flowstone_api::queues_client::QueuesClient;
use flowstone_api::spaces_client::SpacesClient;
use flowstone_protocol::{Error, ErrorCode, pb};
use tonic::transport::Channel;

use crate::single::secured::Secured;
use crate::single::world::{World, assert_refused, batch, channel, error_of, until};

const KEEPS: (&str, &str) = ("cluster.undelete_window", "1d");

fn answer<T>(result: Result<tonic::Response<T>, tonic::Status>) -> Result<T, Error> {
    result.map(tonic::Response::into_inner).map_err(|status| error_of(&status))
}

async fn create_space(channel: Channel, owner: &str, disk_bytes: Option<u64>) {
    let limits = Some(pb::SpaceLimits { disk_bytes, ..Default::default() });
    let space =
        pb::Space { name: "ads".into(), prefix: "ads.".into(), owner: owner.into(), limits, ..Default::default() };
    let request = pb::CreateSpaceRequest { space: Some(space), ..Default::default() };
    SpacesClient::new(channel).create_space(request).await.expect("created");
}

fn undeletion(name: &str, new_name: &str) -> pb::UndeleteTopicRequest {
    pb::UndeleteTopicRequest { name: name.into(), new_name: new_name.into(), ..Default::default() }
}

/// Returns the numbers of deleted topics and queues that a client sees.
async fn seen(channel: &Channel) -> (usize, usize) {
    let topics = AdminClient::new(channel.clone()).list_deleted_topics(pb::ListDeletedTopicsRequest::default()).await;
    let queues = QueuesClient::new(channel.clone()).list_deleted_queues(pb::ListDeletedQueuesRequest {}).await;
    (answer(topics).expect("listed").topics.len(), answer(queues).expect("listed").queues.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn new_owner_of_a_prefix_gets_nothing_that_was_deleted_before() {
    let secured = Secured::start(&[KEEPS]).await;
    create_space(secured.local.clone(), "User:ann", None).await;
    secured.create_topic("ads.clicks").await;
    let mut admin = AdminClient::new(secured.local.clone());
    let mut queues = QueuesClient::new(secured.local.clone());
    let queue =
        pb::CreateQueueRequest { name: "ads.mail".into(), topics: vec!["ads.clicks".into()], ..Default::default() };
    queues.create_queue(queue).await.expect("created");
    queues
        .delete_queue(pb::DeleteQueueRequest { name: "ads.mail".into(), ..Default::default() })
        .await
        .expect("deleted");
    admin.delete_topic(pb::DeleteTopicRequest { name: "ads.clicks".into(), now: false }).await.expect("deleted");
    assert_eq!(seen(&secured.channel(Some("ann")).await).await, (1, 1));

    let removal = pb::DeleteSpaceRequest { name: "ads".into(), ..Default::default() };
    SpacesClient::new(secured.local.clone()).delete_space(removal).await.expect("deleted");
    create_space(secured.local.clone(), "", None).await;
    let handover = pb::AlterSpaceRequest { name: "ads".into(), owner: Some("User:bob".into()), ..Default::default() };
    SpacesClient::new(secured.local.clone()).alter_space(handover).await.expect("handed over");
    let bob = secured.channel(Some("bob")).await;
    assert_eq!((seen(&bob).await, seen(&secured.local).await), ((0, 0), (1, 1)));
    let mut heir = AdminClient::new(bob.clone());
    assert_refused(
        answer(heir.undelete_topic(undeletion("ads.clicks", "ads.mine")).await),
        ErrorCode::UnknownTopic,
        "no deleted",
    );
    let purge = pb::PurgeTopicRequest { name: "ads.clicks".into(), ..Default::default() };
    assert_refused(answer(heir.purge_topic(purge).await), ErrorCode::UnknownTopic, "no deleted");
    let queue = pb::UndeleteQueueRequest { name: "ads.mail".into(), ..Default::default() };
    assert_refused(answer(QueuesClient::new(bob).undelete_queue(queue).await), ErrorCode::UnknownQueue, "no deleted");

    assert_refused(
        answer(admin.undelete_topic(undeletion("ads.clicks", "")).await),
        ErrorCode::InvalidRequest,
        "User:bob",
    );
    admin.undelete_topic(undeletion("ads.clicks", "ads.clicks")).await.expect("given on purpose");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn trim_within_a_segment_frees_the_room_of_a_space() {
    let mut world = World::new().await;
    let topic = world.create("ads.clicks", 1).await;
    world.produce(&topic, 0, batch(&["x".repeat(600_000).as_str()])).await.expect("stored");
    // One record stays, so the segment does too.
    let offset = world.produce(&topic, 0, batch(&["unread"])).await.expect("stored");
    create_space(channel(&world.broker).await, "", Some(500_000)).await;
    until("a refusal", async || world.produce(&topic, 0, batch(&["x"])).await.err()).await;
    let trim = pb::TrimPartitionRequest { topic: topic.name.clone(), offset, ..Default::default() };
    world.admin.trim_partition(trim).await.expect("trimmed");
    until("room", async || world.produce(&topic, 0, batch(&["x"])).await.is_ok()).await;
    world.stop().await;
}
