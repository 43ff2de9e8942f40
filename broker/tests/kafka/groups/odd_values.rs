//! Tests that groups answer unusual requests as Kafka does. `tests/kafka-twin` checks the same against Kafka itself.

use flowstone_api::groups_client::GroupsClient;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use flowstone_protocol::{ErrorCode, pb};
use uuid::Uuid;

use super::{OUTSIDER, codes, commit, commit_request, delete, delete_offset, describe, fetch, fetch_request, list};
use crate::kafka::client::Client;
use crate::kafka::membership::{GROUP, coordinator, heartbeat_gets, join, owning, polling, started, subscribing, sync};
use crate::kafka::world::{channel, error_of, until};

fn with_pattern(member: &str, pattern: &str) -> ConsumerGroupHeartbeatRequest {
    let subscribed_topic_regex = Some(pattern.into());
    ConsumerGroupHeartbeatRequest { subscribed_topic_names: None, subscribed_topic_regex, ..subscribing(member) }
}

fn unnamed_requests() -> (OffsetCommitRequest, OffsetFetchRequest) {
    let commit = OffsetCommitRequest { group_id: "".into(), ..commit_request(OUTSIDER, "orders", &[(0, 7)]) };
    (commit, OffsetFetchRequest { group_id: "".into(), ..fetch_request("orders", Uuid::nil(), &[0]) })
}

async fn leave(client: &mut Client, member: &str, instance: Option<&str>) -> Code {
    let group_instance_id = instance.map(Into::into);
    let members = vec![LeaveGroupMember { member_id: member.into(), group_instance_id, ..Default::default() }];
    let request = LeaveGroupRequest { group_id: GROUP.into(), members, ..Default::default() };
    client.call(5, &request).await.members[0].error_code
}

#[tokio::test]
async fn empty_group_id_stores_offsets_until_it_is_deleted() {
    let (world, _, mut client) = started(&[]).await;
    let (commit, fetching) = unnamed_requests();
    until("a commit", async || (codes(&client.call(4, &commit).await) == [Code::NONE]).then_some(())).await;
    assert_eq!(fetch(&mut client, 5, &fetching).await, [(7, Code::NONE)]);
    assert_eq!(list(&mut client, &[], &[]).await, ["/classic//Empty"]);
    let request = DescribeGroupsRequest { groups: vec!["".into()], ..Default::default() };
    assert_eq!(client.call(6, &request).await.groups[0].group_state, "Empty");
    let request = ConsumerGroupDescribeRequest { group_ids: vec!["".into()], ..Default::default() };
    assert_eq!(client.call(1, &request).await.groups[0].error_code, Code::INVALID_GROUP_ID);

    let mut groups = GroupsClient::new(channel(&world.broker).await);
    let described = groups.describe_group(pb::DescribeGroupRequest::default()).await.expect("known");
    assert_eq!(described.into_inner().offsets[0].offset, 7);
    let deleted = client.call(2, &DeleteGroupsRequest { groups_names: vec!["".into()] }).await;
    assert_eq!(deleted.results[0].error_code, Code::NONE);
    assert_eq!(fetch(&mut client, 5, &fetching).await, [(-1, Code::NONE)]);
    let refused = groups.describe_group(pb::DescribeGroupRequest::default()).await.expect_err("deleted");
    assert_eq!(error_of(&refused).code, ErrorCode::InvalidGroup);
}

#[tokio::test]
async fn patterns_have_the_syntax_of_re2() {
    let (_world, _, mut client) = started(&[]).await;
    let names: Vec<String> = (0..100).map(|number| format!(r"warehouse\.public\.table_{number}")).collect();
    for pattern in [r"\Qorder\E.*", r"\w{1,32}", &format!("{}|orders", names.join("|"))] {
        owning(&mut client, with_pattern("a", pattern), 4).await;
        client.call(1, &polling("a", -1)).await;
    }
}

#[tokio::test]
async fn member_of_an_unknown_group_cannot_commit_and_fetches_no_offset() {
    let (_world, _, mut client) = started(&[]).await;
    let request = commit_request(("a", 1), "orders", &[(0, 1), (9, 1)]);
    for (version, code) in [(8, Code::ILLEGAL_GENERATION), (9, Code::GROUP_ID_NOT_FOUND)] {
        assert_eq!(codes(&client.call(version, &request).await), [code, Code::UNKNOWN_TOPIC_OR_PARTITION]);
    }
    let mut request = fetch_request("orders", Uuid::nil(), &[0]);
    (request.groups[0].member_id, request.groups[0].member_epoch) = (Some("a".into()), 1);
    assert_eq!(fetch(&mut client, 9, &request).await, [(-1, Code::NONE)]);
}

#[tokio::test]
async fn metadata_of_an_offset_is_limited_in_characters() {
    let (_world, _, mut client) = started(&[]).await;
    let mut request = commit_request(OUTSIDER, "orders", &[(0, 1), (1, 1)]);
    request.topics[0].partitions[0].committed_metadata = Some("é".repeat(4096).into());
    request.topics[0].partitions[1].committed_metadata = Some("é".repeat(4097).into());
    assert_eq!(codes(&client.call(9, &request).await), [Code::NONE, Code::OFFSET_METADATA_TOO_LARGE]);
}

#[tokio::test]
async fn polling_member_commits_only_with_a_new_version_and_while_it_is_present() {
    let (_world, _, mut client) = started(&[]).await;
    let names = Some(vec!["orders".into(), "no such/name".into()]);
    let request = ConsumerGroupHeartbeatRequest {
        instance_id: Some("one".into()),
        subscribed_topic_names: names,
        ..subscribing("a")
    };
    let epoch = owning(&mut client, request.clone(), 4).await.member_epoch;
    let old = client.call(8, &commit_request(("a", epoch), "orders", &[(0, 1)])).await;
    assert_eq!(codes(&old), [Code::UNSUPPORTED_VERSION]);
    assert_eq!(commit(&mut client, ("a", -1), "orders", 1).await, Code::STALE_MEMBER_EPOCH);
    assert_eq!(commit(&mut client, ("a", epoch), "orders", 1).await, Code::NONE);
    client.call(1, &ConsumerGroupHeartbeatRequest { member_epoch: -2, ..request }).await;
    assert_eq!(commit(&mut client, ("a", epoch), "orders", 2).await, Code::STALE_MEMBER_EPOCH);
    assert_eq!(list(&mut client, &[], &[]).await, ["readers/consumer/consumer/Reconciling"]);
}

#[tokio::test]
async fn leave_group_removes_polling_members() {
    let (_world, _, mut client) = started(&[]).await;
    client.call(1, &ConsumerGroupHeartbeatRequest { instance_id: Some("one".into()), ..subscribing("a") }).await;
    client.call(1, &subscribing("b")).await;
    assert_eq!(leave(&mut client, "b", Some("one")).await, Code::FENCED_INSTANCE_ID);
    assert_eq!(leave(&mut client, "b", Some("two")).await, Code::UNKNOWN_MEMBER_ID);
    assert_eq!([leave(&mut client, "", Some("one")).await, leave(&mut client, "b", None).await], [Code::NONE; 2]);
    assert_eq!(describe(&mut client, 5).await.group_state, "Empty");
}

#[tokio::test]
async fn generations_continue_in_an_empty_group_and_begin_again_after_its_deletion() {
    let (world, _, mut client) = started(&[]).await;
    let first = client.call(3, &join("")).await;
    leave(&mut client, &first.member_id, None).await;
    assert_eq!(describe(&mut client, 5).await.group_state, "Empty");
    let world = world.restart().await;
    let mut client = Client::of(&world).await;
    coordinator(&mut client, GROUP).await;
    let next = client.call(3, &join("")).await;
    assert_eq!((first.generation_id, next.generation_id), (1, 3));
    leave(&mut client, &next.member_id, None).await;
    assert_eq!(delete(&mut client).await, Code::NONE);
    assert_eq!(client.call(3, &join("")).await.generation_id, 1);
}

#[tokio::test]
async fn wrong_protocol_is_reported_before_an_unknown_member_and_a_rebalance() {
    let (world, _, mut client) = started(&[]).await;
    let member = client.call(3, &join("")).await;
    let foreign = JoinGroupRequest { protocol_type: "connect".into(), ..join("nobody") };
    assert_eq!(client.call(3, &foreign).await.error_code, Code::INCONSISTENT_GROUP_PROTOCOL);
    assert_eq!(
        delete_offset(&mut client, "orders").await,
        Code::GROUP_SUBSCRIBED_TO_TOPIC,
        "its metadata is malformed"
    );
    client.call(5, &sync(&member, &[(&member.member_id, b"all")])).await;
    let mut other = Client::of(&world).await;
    other.send(3, &join("")).await;
    heartbeat_gets(&mut client, &member, Code::REBALANCE_IN_PROGRESS).await;
    let members = describe(&mut client, 5).await.members;
    assert!(members.iter().any(|it| it.member_assignment == b"all"[..]), "the last assignment is shown: {members:?}");
    for protocol_name in [None, Some("mine".into())] {
        let request = SyncGroupRequest { protocol_name, ..sync(&member, &[]) };
        assert_eq!(client.call(5, &request).await.error_code, Code::INCONSISTENT_GROUP_PROTOCOL);
    }
}

#[tokio::test]
async fn topic_without_partitions_is_left_out_of_the_response() {
    let (_world, _, mut client) = started(&[]).await;
    commit(&mut client, OUTSIDER, "orders", 1).await;
    assert!(client.call(9, &commit_request(OUTSIDER, "orders", &[])).await.topics.is_empty());
    let topics = vec![OffsetDeleteRequestTopic { name: "orders".into(), partitions: Vec::new() }];
    let response = client.call(0, &OffsetDeleteRequest { group_id: GROUP.into(), topics }).await;
    assert_eq!((response.error_code, response.topics.len()), (Code::NONE, 0));
}

#[tokio::test]
async fn descriptions_have_the_defaults_and_the_words_of_kafka() {
    let (_world, _, mut client) = started(&[]).await;
    assert_eq!(describe(&mut client, 6).await.error_message.as_deref(), Some("Group readers not found."));
    client.call(1, &ConsumerGroupHeartbeatRequest { server_assignor: Some("range".into()), ..subscribing("a") }).await;
    let request = ConsumerGroupDescribeRequest { group_ids: vec![GROUP.into()], ..Default::default() };
    let group = client.call(1, &request).await.groups.remove(0);
    assert_eq!((&*group.assignor_name, group.members[0].subscribed_topic_regex.as_deref()), ("range", Some("")));
    let refused = client.call(1, &polling("b", 1)).await;
    assert_eq!((refused.error_code, refused.member_id, refused.member_epoch), (Code::UNKNOWN_MEMBER_ID, None, 0));
    client.call(1, &polling("a", -1)).await;
    assert_eq!(client.call(1, &request).await.groups[0].assignor_name, "uniform");
    assert_eq!(list(&mut client, &[" empty "], &["consumer"]).await.len(), 1);
    assert!(list(&mut client, &[], &[" consumer"]).await.is_empty());
}
