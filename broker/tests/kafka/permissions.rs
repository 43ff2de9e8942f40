//! Tests which data Kafka responses include or omit, depending on the client's permissions. The module
//! `permission_table` tests which permissions each API needs.

use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use flowstone_protocol::pb;
use flowstone_protocol::pb::AclOperation::{Create, Describe, Read, Write};
use flowstone_protocol::pb::ResourceType::{Cluster, Group, Topic, TransactionalId};

use crate::kafka::client::{Client, produce_request};
use crate::kafka::secured::{Secured, allow};
use crate::kafka::secured_client::{
    ROOT, create_topic, fetch_request, metadata_request, metric_becomes, start_secured,
};
use crate::kafka::topics::{counted, create};
use crate::kafka::transactions::settled;
use crate::kafka::world::{batch, until};

const DENIED: Code = Code::TOPIC_AUTHORIZATION_FAILED;
/// Two names, each used for a topic, a group and a transactional id. The user `ada` may describe the resources with the
/// first name, but not those with the second.
const NAMES: [&str; 2] = ["public", "secret"];

async fn denials(secured: &Secured) -> Vec<(pb::AclOperation, String, u64)> {
    let listed = secured.security().list_denials(pb::ListDenialsRequest::default()).await.expect("listed").into_inner();
    listed.denials.into_iter().map(|denial| (denial.operation(), denial.name, denial.count)).collect()
}

/// Creates a consumer group and a transaction, both called `name`. The group commits offsets for the topics `public`
/// and `secret`, and the transaction adds a partition of each topic.
async fn use_topics(root: &mut Client, name: &str) {
    for key_type in [0, 1] {
        let find = FindCoordinatorRequest { key: name.into(), key_type, ..Default::default() };
        until("a coordinator", async || settled(root.call(3, &find).await.error_code)).await;
    }
    let topics = NAMES.map(|name| OffsetCommitRequestTopic {
        name: name.into(),
        partitions: vec![Default::default()],
        ..Default::default()
    });
    let commit = OffsetCommitRequest { group_id: name.into(), topics: topics.into(), ..Default::default() };
    until("a commit", async || settled(root.call(8, &commit).await.topics[0].partitions[0].error_code)).await;
    let init = InitProducerIdRequest {
        transactional_id: Some(name.into()),
        transaction_timeout_ms: 600_000,
        ..Default::default()
    };
    let producer =
        until("a producer", async || Some(root.call(4, &init).await).filter(|it| it.error_code == Code::NONE)).await;
    let add = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: name.into(),
        v3_and_below_producer_id: producer.producer_id,
        v3_and_below_producer_epoch: producer.producer_epoch,
        v3_and_below_topics: NAMES
            .map(|name| AddPartitionsToTxnTopic { name: name.into(), partitions: vec![0] })
            .into(),
    };
    let added = root.call(3, &add).await.results_by_topic_v3_and_below.remove(0);
    assert_eq!(added.results_by_partition[0].partition_error_code, Code::NONE);
}

#[tokio::test]
async fn lists_show_only_what_the_client_may_describe_and_record_no_denial() {
    let secured = start_secured(&[]).await;
    let mut root = Client::certified(&secured, ROOT).await;
    for name in NAMES {
        create_topic(&secured, name).await;
    }
    for name in NAMES {
        use_topics(&mut root, name).await;
    }
    secured.add_acls([Topic, Group, TransactionalId].map(|kind| allow("ada", Describe, kind, "public")).into()).await;
    let mut ada = Client::certified(&secured, "ada").await;

    let all = MetadataRequest { topics: None, include_topic_authorized_operations: true, ..Default::default() };
    let groups = vec![OffsetFetchRequestGroup { group_id: "public".into(), ..Default::default() }];
    let offsets = OffsetFetchRequest { groups, ..Default::default() };
    let transaction = DescribeTransactionsRequest { transactional_ids: vec!["public".into()] };
    for (client, sees_secret) in [(&mut root, true), (&mut ada, false)] {
        let listed_groups = until("loaded groups", async || {
            Some(client.call(5, &ListGroupsRequest::default()).await).filter(|it| it.error_code == Code::NONE)
        });
        let responses = [
            format!("{:?}", listed_groups.await.groups),
            format!("{:?}", client.call(12, &all).await.topics),
            format!("{:?}", client.call(0, &DescribeTopicPartitionsRequest::default()).await.topics),
            format!("{:?}", client.call(1, &ListTransactionsRequest::default()).await.transaction_states),
            format!("{:?}", client.call(9, &offsets).await.groups[0].topics),
            format!("{:?}", client.call(0, &transaction).await.transaction_states[0].topics),
        ];
        for response in responses {
            assert_eq!(NAMES.map(|name| response.contains(name)), [true, sees_secret], "{response}");
        }
    }
    assert_eq!(denials(&secured).await, []);
}

#[tokio::test]
async fn authorized_operations_follow_the_acls() {
    let secured = start_secured(&[]).await;
    create_topic(&secured, "orders").await;
    secured.add_acls(vec![allow("ada", Write, Topic, "orders"), allow("ada", Describe, Cluster, "")]).await;
    let mut ada = Client::certified(&secured, "ada").await;
    let request = MetadataRequest { include_topic_authorized_operations: true, ..metadata_request("orders") };
    assert_eq!(ada.call(12, &request).await.topics[0].topic_authorized_operations, 1 << 4 | 1 << 8);
    let request = DescribeClusterRequest { include_cluster_authorized_operations: true, ..Default::default() };
    assert_eq!(ada.call(1, &request).await.cluster_authorized_operations, 1 << 8);
}

#[tokio::test]
async fn creating_a_topic_needs_create_on_it_or_on_the_cluster_and_shows_no_settings() {
    let secured = start_secured(&[("kafka.auto_create_topics", "true")]).await;
    secured.add_acls(vec![allow("ada", Describe, Topic, "*"), allow("ada", Create, Topic, "own")]).await;
    let mut ada = Client::certified(&secured, "ada").await;
    let mut ask_for = async |name| {
        let request = MetadataRequest { allow_auto_topic_creation: true, ..metadata_request(name) };
        ada.call(12, &request).await.topics[0].error_code
    };
    assert_eq!((ask_for("own").await, ask_for("other").await), (Code::NONE, DENIED));
    assert_eq!(ada.sees("other").await, Code::UNKNOWN_TOPIC_OR_PARTITION);

    secured.add_acls(vec![allow("ada", Create, Cluster, "")]).await;
    let created = create(&mut ada, counted("other", 1, 1)).await;
    assert_eq!((created.error_code, created.topic_config_error_code), (Code::NONE, DENIED));
    assert_eq!(created.configs, Some(Vec::new()));
}

#[tokio::test]
async fn waiting_fetch_gets_no_records_after_its_permission_is_removed() {
    let secured = start_secured(&[]).await;
    let id = create_topic(&secured, "orders").await;
    let acls = vec![allow("ada", Read, Topic, "orders")];
    secured.add_acls(acls.clone()).await;
    let (mut ada, mut root) = (Client::certified(&secured, "ada").await, Client::certified(&secured, ROOT).await);
    ada.send(12, &FetchRequest { max_wait_ms: i32::MAX, ..fetch_request("orders", id) }).await;
    metric_becomes(&secured, "flowstone_reads_parked", 1).await;
    secured.remove_acls(acls).await;
    root.call(9, &produce_request("orders", 0, batch(&["a"]))).await;
    let answer = ada.receive::<FetchResponse>(12).await.1.responses.remove(0).partitions.remove(0);
    assert_eq!((answer.error_code, answer.records), (DENIED, Some(Default::default())));
}

#[tokio::test]
async fn observed_denial_passes_and_is_recorded_once() {
    let secured = start_secured(&[]).await;
    create_topic(&secured, "orders").await;
    secured.set_access("observe").await;
    let response = Client::certified(&secured, "ada").await.call(9, &produce_request("orders", 0, batch(&["a"]))).await;
    assert_eq!(response.responses[0].partition_responses[0].error_code, Code::NONE);
    assert_eq!(denials(&secured).await, [(Write, "orders".to_owned(), 1)]);
}

#[tokio::test]
async fn even_an_administrator_cannot_fetch_the_metadata_log() {
    let secured = start_secured(&[]).await;
    let mut root = Client::certified(&secured, ROOT).await;
    let response = root.call(12, &fetch_request("__cluster_metadata", Default::default())).await;
    assert_eq!(response.responses[0].partitions[0].error_code, Code::UNKNOWN_TOPIC_OR_PARTITION);
}
