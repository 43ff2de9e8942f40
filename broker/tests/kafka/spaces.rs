//! Tests of spaces through Kafka's protocol: the ACLs of an owner, and the refusals of limits.

use flowstone_api::spaces_client::SpacesClient;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use flowstone_protocol::pb;

use crate::kafka::client::Client;
use crate::kafka::secured::{Secured, allow};
use crate::kafka::secured_client::{create_topic, start_secured};
use crate::kafka::topics::counted;
use crate::kafka::transactions::settled;
use crate::kafka::world::until;

// Numbers of Kafka's protocol.
const ANY: i8 = 1;
const TOPIC: i8 = 2;
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const READ: i8 = 3;
const ALLOW: i8 = 3;

const DENIED: Code = Code::CLUSTER_AUTHORIZATION_FAILED;

/// Starts a broker on which the users `ads` and `pay` own a space each. A space may have one of each thing.
async fn shared() -> Secured {
    let secured = start_secured(&[("cluster.internal_partitions", "1")]).await;
    for name in ["ads", "pay"] {
        let one = Some(1);
        let limits =
            Some(pb::SpaceLimits { partitions: one, groups: one, transactional_ids: one, ..Default::default() });
        let (prefix, owner) = (format!("{name}."), format!("User:{name}"));
        let space = Some(pb::Space { name: name.to_owned(), prefix, owner, limits, ..Default::default() });
        let request = pb::CreateSpaceRequest { space, validate_only: false };
        SpacesClient::new(secured.local.clone()).create_space(request).await.expect("created");
    }
    secured
}

#[tokio::test]
async fn owner_changes_the_acls_in_its_space_but_no_denial_of_an_administrator() {
    let secured = shared().await;
    let reading = |topic| allow("bob", pb::AclOperation::Read, pb::ResourceType::Topic, topic);
    secured
        .add_acls(vec![reading("*"), reading("pay.orders"), pb::Acl { denies: true, ..reading("ads.clicks") }])
        .await;
    let mut ads = Client::certified(&secured, "ads").await;

    let creations = [("ads.", PREFIXED), ("ad", PREFIXED), ("*", LITERAL)].map(|(name, pattern)| AclCreation {
        resource_type: TOPIC,
        resource_name: name.into(),
        resource_pattern_type: pattern,
        principal: "User:pay".into(),
        host: "*".into(),
        operation: READ,
        permission_type: ALLOW,
    });
    let created = ads.call(3, &CreateAclsRequest { creations: creations.into() }).await.results;
    assert_eq!(created.iter().map(|result| result.error_code).collect::<Vec<_>>(), [Code::NONE, DENIED, DENIED]);

    let all = DescribeAclsRequest {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    };
    let listed = ads.call(3, &all).await.resources;
    assert_eq!(listed.iter().map(|resource| &*resource.resource_name).collect::<Vec<_>>(), ["ads.", "ads.clicks"]);

    let filters = ["ads.clicks", "pay.orders"].map(|name| DeleteAclsFilter {
        resource_type_filter: TOPIC,
        resource_name_filter: Some(name.into()),
        pattern_type_filter: MATCH,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    });
    let results = ads.call(3, &DeleteAclsRequest { filters: filters.into() }).await.filter_results;
    let matched: Vec<_> = results[0].matching_acls.iter().map(|acl| (&*acl.resource_name, acl.error_code)).collect();
    assert_eq!((matched, results[1].error_code), (vec![("ads.clicks", DENIED), ("ads.", Code::NONE)], DENIED));
    let left = secured.security().list_acls(pb::ListAclsRequest::default()).await.expect("listed").into_inner().acls;
    assert_eq!(left.len(), 3);
}

#[tokio::test]
async fn each_space_has_its_own_partitions_groups_and_transactional_ids() {
    let secured = shared().await;
    for name in ["ads", "pay"] {
        let topic = format!("{name}.first");
        create_topic(&secured, &topic).await;
        let mut owner = Client::certified(&secured, name).await;
        let request =
            CreateTopicsRequest { topics: vec![counted(&format!("{name}.second"), 1, 1)], ..Default::default() };
        assert_eq!(owner.call(7, &request).await.topics[0].error_code, Code::POLICY_VIOLATION);

        for (number, expected) in [(1, Code::NONE), (2, Code::POLICY_VIOLATION), (1, Code::NONE)] {
            let id = format!("{name}.{number}");
            for key_type in [0, 1] {
                let find = FindCoordinatorRequest { key: id.as_str().into(), key_type, ..Default::default() };
                until("a coordinator", async || settled(owner.call(3, &find).await.error_code)).await;
            }
            let topics = vec![OffsetCommitRequestTopic {
                name: topic.as_str().into(),
                partitions: vec![Default::default()],
                ..Default::default()
            }];
            let commit = OffsetCommitRequest { group_id: id.as_str().into(), topics, ..Default::default() };
            let committed =
                until("a commit", async || settled(owner.call(8, &commit).await.topics[0].partitions[0].error_code))
                    .await;
            let init = InitProducerIdRequest {
                transactional_id: Some(id.as_str().into()),
                transaction_timeout_ms: 60_000,
                ..Default::default()
            };
            let initialized = until("a producer", async || settled(owner.call(4, &init).await.error_code)).await;
            assert_eq!((committed, initialized), (expected, expected), "{id}");
        }
    }
}
