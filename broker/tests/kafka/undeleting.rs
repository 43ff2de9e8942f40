//! Tests what deleting and undeleting mean for Kafka's clients.

use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{ConsumerProtocolSubscription, JoinGroupResponse};
use flowstone_protocol::pb;
use uuid::Uuid;

use crate::kafka::client::{Client, start};
use crate::kafka::membership::{heartbeat, join, polling, started, subscribing, sync};
use crate::kafka::topics::delete;
use crate::kafka::world::{World, error_of};

const KEEPS: (&str, &str) = ("cluster.undelete_window", "1d");

/// Deletes `orders` and brings it back. With `has_namesake`, another topic has its name in between.
async fn delete_and_undelete(world: &mut World, has_namesake: bool) {
    let deletion = |now| pb::DeleteTopicRequest { name: "orders".into(), now };
    world.admin.delete_topic(deletion(false)).await.expect("deleted");
    if has_namesake {
        world.create("orders", 4).await;
        world.admin.delete_topic(deletion(true)).await.expect("deleted");
    }
    world
        .admin
        .undelete_topic(pb::UndeleteTopicRequest { name: "orders".into(), ..Default::default() })
        .await
        .expect("back");
}

async fn classic_member(client: &mut Client, topic: &str) -> JoinGroupResponse {
    let subscription = ConsumerProtocolSubscription { topics: vec![topic.into()], ..Default::default() };
    let mut request = join("");
    request.protocols[0].metadata = subscription.encode(1).expect("valid");
    let member = client.call(3, &request).await;
    assert_eq!(client.call(5, &sync(&member, &[(&member.member_id, b"")])).await.error_code, ErrorCode::NONE);
    member
}

#[tokio::test(flavor = "multi_thread")]
async fn classic_member_must_join_again_only_if_it_may_have_read_a_namesake() {
    let (mut world, _, mut client) = started(&[KEEPS]).await;
    for (topic, answer) in [("orders", ErrorCode::UNKNOWN_MEMBER_ID), ("bills", ErrorCode::NONE)] {
        let member = classic_member(&mut client, topic).await;
        delete_and_undelete(&mut world, false).await;
        assert_eq!(client.call(4, &heartbeat(&member)).await.error_code, ErrorCode::NONE);
        delete_and_undelete(&mut world, true).await;
        assert_eq!(client.call(4, &heartbeat(&member)).await.error_code, answer, "{topic}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn polling_member_must_join_again_after_a_namesake() {
    let (mut world, _, mut client) = started(&[KEEPS]).await;
    let joined = client.call(1, &subscribing("a")).await;
    assert_eq!(joined.error_code, ErrorCode::NONE);
    delete_and_undelete(&mut world, true).await;
    assert_eq!(client.call(1, &polling("a", joined.member_epoch)).await.error_code, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[tokio::test(flavor = "multi_thread")]
async fn final_deletion_on_a_full_disk_needs_now_except_from_kafka() {
    let mut world = start(&[KEEPS, ("storage.free_bytes_min", "1000 TiB")]).await;
    world.create("orders", 1).await;
    world.create("bills", 1).await;
    let deletion = |now| pb::DeleteTopicRequest { name: "orders".into(), now };
    let refusal = error_of(&world.admin.delete_topic(deletion(false)).await.expect_err("refused"));
    assert!(refusal.message.contains("flowstone topic delete orders --now"), "{refusal}");
    let listed = world.admin.list_deleted_topics(pb::ListDeletedTopicsRequest { name: "orders".into() }).await;
    assert_eq!(listed.expect("listed").into_inner().why_final, refusal.message);
    world.admin.delete_topic(deletion(true)).await.expect("deleted");
    assert_eq!(delete(&mut Client::of(&world).await, Some("bills"), Uuid::nil()).await.error_code, ErrorCode::NONE);
}
