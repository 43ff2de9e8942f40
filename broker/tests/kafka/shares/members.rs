//! Tests `ShareGroupHeartbeat` and `ShareGroupDescribe`, and that a name is either a queue or a consumer group.

use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;

use super::{Session, beat, jobs, joining, started, write};
use crate::kafka::client::{Client, topic_id};
use crate::kafka::membership::{self, GROUP, join, subscribing};
use crate::kafka::topics::grow;
use crate::kafka::world::until;

async fn described(client: &mut Client) -> DescribedShareGroup {
    let request = ShareGroupDescribeRequest { group_ids: vec![GROUP.into()], include_authorized_operations: true };
    client.call(1, &request).await.groups.remove(0)
}

/// Returns the number of partitions of each assigned topic; `None` if the assignment is unchanged.
fn assigned(response: &ShareGroupHeartbeatResponse) -> Option<Vec<usize>> {
    assert_eq!(response.error_code, Code::NONE, "{response:?}");
    response.assignment.as_ref().map(|it| it.topic_partitions.iter().map(|topic| topic.partitions.len()).collect())
}

fn commit() -> OffsetCommitRequest {
    let topic =
        OffsetCommitRequestTopic { name: "orders".into(), partitions: vec![Default::default()], ..Default::default() };
    OffsetCommitRequest { group_id: GROUP.into(), topics: vec![topic], ..Default::default() }
}

#[tokio::test]
async fn first_heartbeat_creates_the_queue_at_the_end_and_every_member_gets_all_partitions() {
    let (world, topic, mut client) = membership::started(&[]).await;
    write(&mut client, 0, 0..2).await;
    assert_eq!(described(&mut client).await.error_code, Code::GROUP_ID_NOT_FOUND);
    assert_eq!(client.call(1, &beat("a", 1)).await.error_code, Code::GROUP_ID_NOT_FOUND);
    for member in ["a", "b"] {
        let request = ShareGroupHeartbeatRequest { rack_id: Some("east".into()), ..joining(member, &["orders"]) };
        let joined = client.call(1, &request).await;
        assert_eq!((assigned(&joined), joined.heartbeat_interval_ms), (Some(vec![4]), 3_000));
        assert_eq!(assigned(&client.call(1, &beat(member, joined.member_epoch)).await), None);
    }
    write(&mut client, 0, 2..3).await;
    assert_eq!(Session::of(&world, "a", topic_id(&topic)).await.take(1).await, jobs(2..=2, 1));

    let group = described(&mut client).await;
    assert_eq!((&*group.group_state, group.members.len(), group.authorized_operations), ("Stable", 2, 3_400));
    let a = &group.members[0];
    assert_eq!((&*a.member_id, a.rack_id.as_deref(), &*a.client_id), ("a", Some("east"), "test"));
    assert_eq!((&*a.client_host, &a.assignment.topic_partitions[0].partitions), ("/127.0.0.1", &vec![0, 1, 2, 3]));
    for member in ["a", "b"] {
        assert_eq!(client.call(1, &beat(member, -1)).await.member_epoch, -1);
    }
    assert_eq!(&*described(&mut client).await.group_state, "Empty");
}

#[tokio::test]
async fn later_topics_and_partitions_are_assigned_at_the_next_heartbeat() {
    let (mut world, _, mut client) = membership::started(&[]).await;
    let joined = client.call(1, &joining("a", &["later", "no topic"])).await;
    assert_eq!(assigned(&joined), Some(vec![]));
    world.create("later", 1).await;
    let created = client.call(1, &beat("a", joined.member_epoch)).await;
    assert_eq!(assigned(&created), Some(vec![1]));
    assert_eq!(grow(&mut client, "later", 3, &[]).await, Code::NONE);
    let grown = client.call(1, &beat("a", created.member_epoch)).await;
    assert_eq!(assigned(&grown), Some(vec![3]));
    let other = ShareGroupHeartbeatRequest { member_epoch: grown.member_epoch, ..joining("a", &["orders"]) };
    assert_eq!(assigned(&client.call(1, &other).await), Some(vec![4]));
}

#[tokio::test]
async fn wrong_heartbeats_get_the_codes_of_kafka() {
    let (_world, _, mut client) = started(&[("group.members", "1")], 0).await;
    let epoch = client.call(1, &joining("a", &["orders"])).await.member_epoch;
    let rows = [
        (joining("b", &["orders"]), Code::GROUP_MAX_SIZE_REACHED),
        (beat("b", epoch), Code::UNKNOWN_MEMBER_ID),
        (beat("b", -1), Code::UNKNOWN_MEMBER_ID),
        (beat("a", epoch + 1), Code::FENCED_MEMBER_EPOCH),
        (beat("a", -2), Code::INVALID_REQUEST),
        (joining("a", &[]), Code::INVALID_REQUEST),
        (joining("", &["orders"]), Code::INVALID_REQUEST),
        (joining(&"a".repeat(37), &["orders"]), Code::INVALID_REQUEST),
        (ShareGroupHeartbeatRequest { group_id: "".into(), ..beat("a", epoch) }, Code::INVALID_REQUEST),
        (ShareGroupHeartbeatRequest { group_id: "a\nb".into(), ..beat("a", epoch) }, Code::INVALID_GROUP_ID),
        (beat("a", epoch), Code::NONE),
    ];
    for (request, code) in rows {
        assert_eq!(client.call(1, &request).await.error_code, code, "{request:?}");
    }
}

#[tokio::test]
async fn silent_member_is_removed() {
    let timeouts =
        ["group.session_timeout_min", "group.session_timeout", "group.session_timeout_max"].map(|key| (key, "1s"));
    let (_world, _, mut client) =
        membership::started(&[&timeouts[..], &[("group.heartbeat_interval", "100ms")]].concat()).await;
    let epoch = client.call(1, &joining("a", &["nothing"])).await.member_epoch;
    until("an empty group", async || (&*described(&mut client).await.group_state == "Empty").then_some(())).await;
    assert_eq!(client.call(1, &beat("a", epoch)).await.error_code, Code::UNKNOWN_MEMBER_ID);
}

#[tokio::test]
async fn calls_of_consumer_groups_refuse_the_name_of_a_queue() {
    let (_world, _, mut client) = started(&[], 0).await;
    assert_eq!(client.call(9, &join("")).await.error_code, Code::INCONSISTENT_GROUP_PROTOCOL);
    assert_eq!(client.call(1, &subscribing("a")).await.error_code, Code::GROUP_ID_NOT_FOUND);
    for version in [8, 9] {
        assert_eq!(client.call(version, &commit()).await.topics[0].partitions[0].error_code, Code::GROUP_ID_NOT_FOUND);
    }
    let classic = DescribeGroupsRequest { groups: vec![GROUP.into()], ..Default::default() };
    assert_eq!(client.call(6, &classic).await.groups[0].error_code, Code::GROUP_ID_NOT_FOUND);
    let consumer = ConsumerGroupDescribeRequest { group_ids: vec![GROUP.into()], ..Default::default() };
    let message = client.call(1, &consumer).await.groups.remove(0).error_message;
    assert_eq!(message.as_deref(), Some("Group readers is not a consumer group."));
    let offsets =
        client.call(7, &OffsetFetchRequest { group_id: GROUP.into(), topics: None, ..Default::default() }).await;
    assert_eq!((offsets.error_code, offsets.topics), (Code::NONE, vec![]));
}

#[tokio::test]
async fn calls_of_share_groups_refuse_the_name_of_a_consumer_group() {
    let (_world, _, mut client) = membership::started(&[]).await;
    assert_eq!(client.call(9, &commit()).await.topics[0].partitions[0].error_code, Code::NONE);
    let refused = client.call(1, &joining("a", &["orders"])).await;
    assert_eq!(refused.error_message.as_deref(), Some("Group readers is not a share group."));
    let alter = AlterShareGroupOffsetsRequest { group_id: GROUP.into(), topics: Vec::new() };
    let delete = DeleteShareGroupOffsetsRequest { group_id: GROUP.into(), topics: Vec::new() };
    let (altered, deleted) = (client.call(0, &alter).await.error_code, client.call(0, &delete).await.error_code);
    let codes = [refused.error_code, described(&mut client).await.error_code, altered, deleted];
    assert_eq!(codes, [Code::GROUP_ID_NOT_FOUND; 4]);
}
