//! Tests share consumers under ACLs and quotas. The module `permission_table` tests which permissions each API needs.

use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use flowstone_protocol::pb;
use flowstone_protocol::pb::AclOperation::{Describe, Read};
use flowstone_protocol::pb::ResourceType::{Group, Topic};

use super::{ACCEPT, Session, acquired, beat, codes, create_group, describe, jobs, joining, workers_become, write};
use crate::kafka::client::{Client, produce_request};
use crate::kafka::membership::{GROUP, coordinator};
use crate::kafka::secured::{PASSWORD, Secured, allow};
use crate::kafka::secured_client::{ROOT, create_topic, start_secured};
use crate::kafka::world::batch;

/// Starts a broker with a share group that reads `orders`. Returns an administrator's connection, and a session of
/// `ada`, who may read the group and the topic.
async fn started() -> (Secured, Client, Session) {
    let secured = start_secured(&[]).await;
    let topic = create_topic(&secured, "orders").await;
    let mut root = Client::certified(&secured, ROOT).await;
    coordinator(&mut root, GROUP).await;
    create_group(&mut root, &["orders"]).await;
    secured.add_acls(vec![allow("ada", Read, Group, GROUP), allow("ada", Read, Topic, "orders")]).await;
    let ada = Session { client: Client::certified(&secured, "ada").await, member: "a", topic, epoch: 0 };
    (secured, root, ada)
}

#[tokio::test]
async fn waiting_fetch_gives_its_records_back_after_a_permission_is_removed() {
    for (kind, name, code) in [(Topic, "orders", Code::UNKNOWN_TOPIC_ID), (Group, GROUP, Code::NOT_LEADER_OR_FOLLOWER)]
    {
        let (secured, mut root, mut ada) = started().await;
        ada.begin_wait().await;
        workers_become(secured.local.clone(), &[("a", 0)]).await;
        secured.remove_acls(vec![allow("ada", Read, kind, name)]).await;
        write(&mut root, 0, 0..1).await;
        let response = ada.end_wait().await;
        assert_eq!((codes(&response), acquired(&response)), (vec![(0, code)], vec![]));
        assert_eq!(Session { client: root, epoch: 0, ..ada }.take(1).await, jobs(0..=0, 1));
    }
}

#[tokio::test]
async fn topic_that_a_member_may_not_read_is_assigned_but_not_added_to_the_queue() {
    let (secured, mut root, mut ada) = started().await;
    ada.topic = create_topic(&secured, "secret").await;
    secured.add_acls(vec![allow("ada", Describe, Topic, "secret")]).await;
    let joined = ada.client.call(1, &joining("a", &["orders", "secret"])).await;
    assert_eq!(joined.assignment.expect("an assignment").topic_partitions.len(), 2);
    assert_eq!(codes(&ada.fetch(&[], |_| {}).await), [(0, Code::TOPIC_AUTHORIZATION_FAILED)]);
    assert_eq!(ada.acknowledge(&[(0, 0, &[ACCEPT])]).await, Code::TOPIC_AUTHORIZATION_FAILED);
    assert_eq!(describe(secured.local.clone()).await.queue.expect("a queue").topics.len(), 1);

    secured.add_acls(vec![allow("ada", Read, Topic, "secret"), allow("bob", Describe, Group, GROUP)]).await;
    assert_eq!(ada.client.call(1, &beat("a", joined.member_epoch)).await.error_code, Code::NONE);
    root.call(9, &produce_request("secret", 0, batch(&["0"]))).await;
    assert_eq!(ada.take(1).await, jobs(0..=0, 1));

    let mut bob = Client::certified(&secured, "bob").await;
    let members = ShareGroupDescribeRequest { group_ids: vec![GROUP.into()], ..Default::default() };
    assert_eq!(bob.call(1, &members).await.groups[0].error_code, Code::TOPIC_AUTHORIZATION_FAILED);
    let groups = vec![DescribeShareGroupOffsetsRequestGroup { group_id: GROUP.into(), topics: None }];
    assert_eq!(bob.call(1, &DescribeShareGroupOffsetsRequest { groups }).await.groups[0].topics, []);
    assert_eq!(Client::certified(&secured, "eve").await.call(5, &ListGroupsRequest::default()).await.groups, []);
}

#[tokio::test]
async fn session_serves_only_its_principal_and_survives_a_second_login() {
    let (secured, mut root, mut ada) = started().await;
    secured.create_user("ada", &[]).await;
    ada.client = Client::anonymous(&secured).await;
    assert_eq!(ada.client.plain("ada", PASSWORD).await.error_code, Code::NONE);
    write(&mut root, 0, 0..1).await;
    ada.take(1).await;
    let request = ada.next_acknowledge(&[(0, 0, &[ACCEPT])]);
    assert_eq!(root.call(2, &request).await.error_code, Code::SHARE_SESSION_NOT_FOUND);
    assert_eq!(ada.client.plain("ada", PASSWORD).await.error_code, Code::NONE);
    assert_eq!(ada.client.call(2, &request).await.responses[0].partitions[0].error_code, Code::NONE);
}

#[tokio::test]
async fn consumer_over_its_quota_may_acknowledge_but_gets_no_records() {
    let (secured, mut root, mut ada) = started().await;
    let quota = pb::Quota { entity: "User:ada".into(), key: "consumer_byte_rate".into(), value: Some(10) };
    let request = pb::AlterQuotasRequest { quotas: vec![quota], validate_only: false };
    secured.security().alter_quotas(request).await.expect("the quota is set");
    write(&mut root, 0, 0..200).await;
    let first = ada.fetch(&[], |it| it.max_wait_ms = 20_000).await;
    assert_eq!((acquired(&first), first.throttle_time_ms > 0), (jobs(0..=99, 1), true));
    let request = ada.next_acknowledge(&[(0, 49, &[ACCEPT])]);
    assert_eq!(ada.client.call(2, &request).await.responses[0].partitions[0].error_code, Code::NONE);
    let request = ada.next_fetch(100, &[(50, 99, &[ACCEPT])]);
    let second = Client::certified(&secured, "ada").await.call(2, &request).await;
    assert_eq!((acquired(&second), second.throttle_time_ms > 0), (vec![], true));
    assert_eq!(second.responses[0].partitions[0].acknowledge_error_code, Code::NONE);
}
