//! Tests permission checks: sends a request of every Kafka API, in its oldest and newest version, as every kind of
//! principal.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use flowstone_kafka::messages::*;
use flowstone_kafka::{ApiKey, ErrorCode as Code, Request, decode_response, encode_response};
use flowstone_protocol::pb::AclOperation::{
    self, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
};
use flowstone_protocol::pb::ResourceType::{self, Cluster, Group, Topic, TransactionalId};
use uuid::Uuid;

use crate::kafka::client::{Client, encoded, produce_request};
use crate::kafka::secured::{PASSWORD, Secured, allow};
use crate::kafka::secured_client::{ROOT, create_topic, fetch_request, metadata_request, start_secured};
use crate::kafka::transactions::settled;
use crate::kafka::world::{batch, until};

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
const TRANSACTION: &str = "transfer";
const OPERATIONS: [AclOperation; 8] = [Read, Write, Create, Delete, Alter, Describe, AlterConfigs, DescribeConfigs];
/// APIs that a client may use before it has logged in.
const BEFORE_LOGIN: [ApiKey; 3] = [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];

/// Builds a Kafka message from the given fields, with default values for all other fields.
macro_rules! new {
    ($name:ident { $($field:ident: $value:expr),* $(,)? }) => {
        $name { $($field: $value,)* ..$name::default() }
    };
}

type Permission = (AclOperation, ResourceType);

/// A request, and the permissions that it needs.
struct Case {
    api: ApiKey,
    /// The permissions that the request needs, in the order in which the broker checks them. Empty if every client that
    /// has logged in may send the request.
    needs: Vec<Permission>,
    encode: Box<dyn Fn(i16) -> Bytes>,
    /// Function that decodes a response, and returns its first error code and its `Debug` text.
    decode: fn(i16, Bytes) -> (Code, String),
}

fn case<R: Request + 'static>(needs: &[Permission], request: R) -> Case
where
    R::Response: std::fmt::Debug,
{
    let decode = |version, frame| {
        let (_, response) = decode_response::<R::Response>(version, frame).expect("a valid response");
        (encode_response(version, 0, &response).expect("a valid response").first_error(), format!("{response:?}"))
    };
    Case { api: R::API, needs: needs.to_vec(), encode: Box::new(move |version| encoded(version, 1, &request)), decode }
}

impl Case {
    fn versions(&self) -> BTreeSet<i16> {
        let (oldest, newest) = self.api.versions().into_inner();
        match self.api {
            // From version 5 on, a success has an error code for settings that the client may not read.
            ApiKey::CreateTopics => [oldest, 4].into(),
            // Earlier versions have no error code. A denied client gets an empty list.
            ApiKey::DescribeLogDirs => [3, newest].into(),
            _ => [oldest, newest].into(),
        }
    }

    /// Returns whether this version of the request names its topic by id.
    fn has_topic_id(&self, version: i16) -> bool {
        matches!(
            (self.api, version),
            (ApiKey::Produce | ApiKey::Fetch, 13..)
                | (ApiKey::OffsetCommit | ApiKey::OffsetFetch, 10..)
                | (ApiKey::DeleteTopics, 6..)
                | (ApiKey::ShareFetch, _)
        )
    }

    /// Sends this test case's request, and repeats it while the response has a retriable error. Returns the final
    /// response's error code and text.
    async fn send(&self, client: &mut Client, version: i16) -> (Code, String) {
        until(&format!("a final response to {}", self.api), async || {
            client.send_bytes(&(self.encode)(version)).await;
            let (code, text) = (self.decode)(version, client.frame().await);
            settled(code).map(|code| (code, text))
        })
        .await
    }

    /// Returns the error code that a client gets for this request if it lacks the given permission. If the request
    /// names the topic by id and the client may not describe the topic, the code is `UNKNOWN_TOPIC_ID`.
    fn denial(&self, version: i16, (_, resource): Permission, may_describe_topic: bool) -> Code {
        match resource {
            Topic if self.has_topic_id(version) && !may_describe_topic => Code::UNKNOWN_TOPIC_ID,
            Topic => Code::TOPIC_AUTHORIZATION_FAILED,
            Group => Code::GROUP_AUTHORIZATION_FAILED,
            TransactionalId => Code::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            _ => Code::CLUSTER_AUTHORIZATION_FAILED,
        }
    }
}

fn commit_request(name: &str, topic_id: Uuid) -> OffsetCommitRequest {
    let topic = OffsetCommitRequestTopic { name: name.into(), topic_id, partitions: vec![Default::default()] };
    new!(OffsetCommitRequest { group_id: GROUP.into(), topics: vec![topic] })
}

/// Returns all test cases, each a request with the permissions that it needs. `id` is the id of the topic [`TOPIC`].
/// The order matters, because some requests delete the consumer group or the topic.
fn cases(id: Uuid) -> Vec<Case> {
    [record_cases(id), group_cases(id), share_cases(id), transaction_cases(), cluster_cases(), topic_cases(id)]
        .into_iter()
        .flatten()
        .collect()
}

fn record_cases(id: Uuid) -> Vec<Case> {
    let mut produce = produce_request(TOPIC, 0, batch(&["a"]));
    produce.topic_data[0].topic_id = id;
    let transactional = ProduceRequest { transactional_id: Some(TRANSACTION.into()), ..produce.clone() };
    let offsets = ListOffsetsTopic { name: TOPIC.into(), partitions: vec![Default::default()] };
    let epochs = OffsetForLeaderTopic { topic: TOPIC.into(), partitions: vec![Default::default()] };
    let producers = DescribeProducersTopic { name: TOPIC.into(), partition_indexes: vec![0] };
    vec![
        case(&[(Write, Topic)], produce),
        case(&[(Write, TransactionalId), (Write, Topic)], transactional),
        case(&[(Read, Topic)], fetch_request(TOPIC, id)),
        case(&[(Describe, Topic)], new!(ListOffsetsRequest { topics: vec![offsets] })),
        case(&[(Describe, Topic)], new!(OffsetForLeaderEpochRequest { topics: vec![epochs] })),
        case(&[(Read, Topic)], DescribeProducersRequest { topics: vec![producers] }),
    ]
}

fn group_cases(id: Uuid) -> Vec<Case> {
    let (group, member) = (|| GROUP.into(), || "stranger".into());
    let fetched = OffsetFetchRequestTopics { name: TOPIC.into(), topic_id: id, partition_indexes: vec![0] };
    let fetch = new!(OffsetFetchRequest {
        group_id: group(),
        topics: Some(vec![OffsetFetchRequestTopic { name: TOPIC.into(), partition_indexes: vec![0] }]),
        groups: vec![new!(OffsetFetchRequestGroup { group_id: group(), topics: Some(vec![fetched]) })],
    });
    let polling = new!(ConsumerGroupHeartbeatRequest {
        group_id: group(),
        member_id: member(),
        member_epoch: 1,
        subscribed_topic_names: Some(vec![TOPIC.into()]),
    });
    let deleted = OffsetDeleteRequestTopic { name: TOPIC.into(), partitions: vec![Default::default()] };
    vec![
        case(&[(Describe, Group)], new!(FindCoordinatorRequest { key: group(), coordinator_keys: vec![group()] })),
        case(&[(Read, Group), (Read, Topic)], commit_request(TOPIC, id)),
        case(&[(Describe, Group), (Describe, Topic)], fetch),
        case(&[(Read, Group)], new!(JoinGroupRequest { group_id: group(), member_id: member() })),
        case(&[(Read, Group)], new!(SyncGroupRequest { group_id: group(), member_id: member() })),
        case(&[(Read, Group)], new!(HeartbeatRequest { group_id: group(), member_id: member() })),
        case(&[(Read, Group)], new!(LeaveGroupRequest { group_id: group(), member_id: member() })),
        case(&[(Read, Group), (Describe, Topic)], polling),
        case(&[(Describe, Group)], new!(DescribeGroupsRequest { groups: vec![group()] })),
        case(&[(Describe, Group)], new!(ConsumerGroupDescribeRequest { group_ids: vec![group()] })),
        case(&[], ListGroupsRequest::default()),
        case(&[(Delete, Group), (Read, Topic)], OffsetDeleteRequest { group_id: group(), topics: vec![deleted] }),
        case(&[(Delete, Group)], DeleteGroupsRequest { groups_names: vec![group()] }),
    ]
}

/// Returns the test cases of share groups. Their name is free, because the cases before delete the consumer group.
fn share_cases(id: Uuid) -> Vec<Case> {
    let (group, member) = (|| GROUP.into(), || "stranger".into());
    let beat = new!(ShareGroupHeartbeatRequest {
        group_id: group(),
        member_id: member(),
        member_epoch: 1,
        subscribed_topic_names: Some(vec![TOPIC.into()]),
    });
    let fetched = vec![ShareTopic { topic_id: id, partitions: vec![Default::default()] }];
    let fetch =
        new!(ShareFetchRequest { group_id: Some(group()), member_id: Some(member()), max_records: 1, topics: fetched });
    let described = vec![DescribeShareGroupOffsetsRequestTopic { topic_name: TOPIC.into(), partitions: vec![0] }];
    let groups = vec![DescribeShareGroupOffsetsRequestGroup { group_id: group(), topics: Some(described) }];
    let altered =
        vec![AlterShareGroupOffsetsRequestTopic { topic_name: TOPIC.into(), partitions: vec![Default::default()] }];
    let deleted = vec![DeleteShareGroupOffsetsRequestTopic { topic_name: TOPIC.into() }];
    let mut cases = vec![
        case(&[(Read, Group), (Read, Topic)], AlterShareGroupOffsetsRequest { group_id: group(), topics: altered }),
        case(&[(Read, Group), (Describe, Topic)], beat),
        case(&[(Describe, Group)], new!(ShareGroupDescribeRequest { group_ids: vec![group()] })),
        case(&[(Read, Group), (Read, Topic)], fetch),
        // Without a session, no topic is looked at.
        case(&[(Read, Group)], new!(ShareAcknowledgeRequest { group_id: Some(group()), member_id: Some(member()) })),
        case(&[(Describe, Group), (Describe, Topic)], DescribeShareGroupOffsetsRequest { groups }),
        case(&[(Delete, Group), (Read, Topic)], DeleteShareGroupOffsetsRequest { group_id: group(), topics: deleted }),
        case(&[(Delete, Group)], DeleteGroupsRequest { groups_names: vec![group()] }),
    ];
    cases.extend(settings_cases(Group, 32, GROUP));
    cases
}

fn transaction_cases() -> Vec<Case> {
    let (id, owner) = (|| TRANSACTION.into(), (Write, TransactionalId));
    let add = new!(AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: id(),
        v3_and_below_topics: vec![AddPartitionsToTxnTopic { name: TOPIC.into(), partitions: vec![0] }],
    });
    let offsets = vec![TxnOffsetCommitRequestTopic { name: TOPIC.into(), partitions: vec![Default::default()] }];
    let commit = new!(TxnOffsetCommitRequest { transactional_id: id(), group_id: GROUP.into(), topics: offsets });
    vec![
        case(&[], InitProducerIdRequest::default()),
        case(&[owner], new!(InitProducerIdRequest { transactional_id: Some(id()), transaction_timeout_ms: 60_000 })),
        case(&[owner, (Write, Topic)], add),
        case(&[owner, (Read, Group)], new!(AddOffsetsToTxnRequest { transactional_id: id(), group_id: GROUP.into() })),
        case(&[owner, (Read, Group), (Read, Topic)], commit),
        case(&[owner], new!(EndTxnRequest { transactional_id: id() })),
        case(&[(Describe, TransactionalId)], DescribeTransactionsRequest { transactional_ids: vec![id()] }),
        case(&[], ListTransactionsRequest::default()),
    ]
}

/// Returns the test cases that describe and alter the configuration of the topic or broker `name`. `resource_type` is
/// the type code to send in the requests. `kind` is the type of ACL resource on which they need permissions.
fn settings_cases(kind: ResourceType, resource_type: i8, name: &str) -> Vec<Case> {
    let described = DescribeConfigsResource { resource_type, resource_name: name.into(), configuration_keys: None };
    let replaced = AlterConfigsResource { resource_type, resource_name: name.into(), configs: Vec::new() };
    let changed = IncrementalAlterConfigsResource { resource_type, resource_name: name.into(), configs: Vec::new() };
    vec![
        case(&[(DescribeConfigs, kind)], new!(DescribeConfigsRequest { resources: vec![described] })),
        case(&[(AlterConfigs, kind)], AlterConfigsRequest { resources: vec![replaced], validate_only: true }),
        case(&[(AlterConfigs, kind)], IncrementalAlterConfigsRequest { resources: vec![changed], validate_only: true }),
    ]
}

fn cluster_cases() -> Vec<Case> {
    let elected = vec![ElectLeadersTopic { topic: TOPIC.into(), partitions: vec![0] }];
    let moved = vec![ReassignableTopic { name: TOPIC.into(), partitions: vec![Default::default()] }];
    let quotas = vec![AlterableQuotas::default()];
    let replicas = vec![AlterReplicaLogDirTopic { name: TOPIC.into(), partitions: vec![0] }];
    let dirs = vec![AlterReplicaLogDir { path: "/elsewhere".into(), topics: replicas }];
    let marked = vec![WritableTxnMarkerTopic { name: TOPIC.into(), partition_indexes: vec![0] }];
    let mut cases = vec![
        case(&[], ApiVersionsRequest::default()),
        case(&[], SaslHandshakeRequest { mechanism: "PLAIN".into() }),
        case(&[], SaslAuthenticateRequest::default()),
        case(&[], DescribeClusterRequest::default()),
        case(&[(DescribeConfigs, Cluster)], ListConfigResourcesRequest::default()),
        case(&[(Alter, Cluster)], new!(ElectLeadersRequest { topic_partitions: Some(elected) })),
        case(&[(Alter, Cluster)], new!(AlterPartitionReassignmentsRequest { topics: moved })),
        case(&[(Describe, Cluster)], ListPartitionReassignmentsRequest::default()),
        case(&[(Describe, Cluster)], DescribeAclsRequest::default()),
        case(&[(Alter, Cluster)], CreateAclsRequest { creations: vec![Default::default()] }),
        case(&[(Alter, Cluster)], DeleteAclsRequest { filters: vec![Default::default()] }),
        case(&[(DescribeConfigs, Cluster)], DescribeClientQuotasRequest::default()),
        case(&[(AlterConfigs, Cluster)], new!(AlterClientQuotasRequest { entries: quotas })),
        case(&[(Describe, Cluster)], DescribeUserScramCredentialsRequest::default()),
        case(&[(Alter, Cluster)], new!(AlterUserScramCredentialsRequest { deletions: vec![Default::default()] })),
        case(&[(Describe, Cluster)], DescribeLogDirsRequest::default()),
        case(&[(Alter, Cluster)], AlterReplicaLogDirsRequest { dirs }),
        case(&[(Describe, Cluster)], DescribeQuorumRequest::default()),
        case(&[(Alter, Cluster)], WriteTxnMarkersRequest { markers: vec![new!(WritableTxnMarker { topics: marked })] }),
    ];
    cases.extend(["", "1"].into_iter().flat_map(|broker| settings_cases(Cluster, 4, broker)));
    cases
}

fn topic_cases(id: Uuid) -> Vec<Case> {
    let described = vec![DescribeTopicPartitionsTopic { name: TOPIC.into() }];
    let created = vec![new!(CreatableTopic { name: TOPIC.into(), num_partitions: 1, replication_factor: 1 })];
    let grown = vec![new!(CreatePartitionsTopic { name: TOPIC.into(), count: 2 })];
    let trimmed = vec![DeleteRecordsTopic { name: TOPIC.into(), partitions: vec![Default::default()] }];
    let deleted = vec![DeleteTopicState { name: None, topic_id: id }];
    let mut cases = settings_cases(Topic, 2, TOPIC);
    cases.extend([
        case(&[(Describe, Topic)], MetadataRequest { allow_auto_topic_creation: true, ..metadata_request(TOPIC) }),
        case(&[(Describe, Topic)], new!(DescribeTopicPartitionsRequest { topics: described })),
        case(&[(Create, Topic)], new!(CreateTopicsRequest { topics: created, validate_only: true })),
        case(&[(Alter, Topic)], new!(CreatePartitionsRequest { topics: grown, validate_only: true })),
        case(&[(Delete, Topic)], new!(DeleteRecordsRequest { topics: trimmed })),
        case(&[(Delete, Topic)], new!(DeleteTopicsRequest { topics: deleted, topic_names: vec![TOPIC.into()] })),
    ]);
    cases
}

/// Returns whether an ACL for `granted` allows `needed`.
fn implies(granted: Permission, needed: Permission) -> bool {
    match (granted, needed) {
        ((Create, Cluster), (Create, Topic)) => true,
        ((Read | Write | Delete | Alter, kind), (Describe, other))
        | ((AlterConfigs, kind), (DescribeConfigs, other)) => kind == other,
        _ => granted == needed,
    }
}

/// Returns all permissions except `missing` and those that imply `missing`.
fn all_but(missing: Permission) -> Vec<Permission> {
    let kinds = [Topic, Group, TransactionalId, Cluster].into_iter();
    let all = kinds.flat_map(|kind| OPERATIONS.map(|operation| (operation, kind)));
    all.filter(|granted| !implies(*granted, missing)).collect()
}

/// Connections for the test, keyed by a set of permissions. Each is logged in as a user who has those permissions.
struct Users<'a> {
    secured: &'a Secured,
    clients: HashMap<Vec<Permission>, Client>,
}

impl Users<'_> {
    async fn with(&mut self, permissions: &[Permission]) -> &mut Client {
        if !self.clients.contains_key(permissions) {
            let user = format!("user-{}", self.clients.len());
            let acls = permissions.iter().map(|&(operation, kind)| match kind {
                Topic => allow(&user, operation, kind, TOPIC),
                Group => allow(&user, operation, kind, GROUP),
                TransactionalId => allow(&user, operation, kind, TRANSACTION),
                _ => allow(&user, operation, kind, ""),
            });
            if !permissions.is_empty() {
                self.secured.add_acls(acls.collect()).await;
            }
            self.clients.insert(permissions.to_vec(), Client::certified(self.secured, &user).await);
        }
        self.clients.get_mut(permissions).expect("inserted above")
    }
}

/// Starts the group coordinator and the transaction coordinator. Also creates the test's consumer group, by creating
/// the topic `other` and committing an offset for it.
async fn prepare_coordinators(secured: &Secured, root: &mut Client) {
    let other = create_topic(secured, "other").await;
    for (kind, key) in [(0, GROUP), (1, TRANSACTION)] {
        let find = new!(FindCoordinatorRequest { key: key.into(), key_type: kind });
        assert_eq!(case(&[], find).send(root, 3).await.0, Code::NONE);
    }
    assert_eq!(case(&[], commit_request("other", other)).send(root, 8).await.0, Code::NONE);
}

#[tokio::test]
async fn every_api_needs_exactly_its_permissions() {
    let secured = start_secured(&[]).await;
    let mut id = create_topic(&secured, TOPIC).await;
    let mut root = Client::certified(&secured, ROOT).await;
    let listed = root.call(3, &ApiVersionsRequest::default()).await.api_keys;
    let covered: BTreeSet<i16> = cases(id).iter().map(|case| case.api.key()).collect();
    assert_eq!(covered, listed.iter().map(|api| api.api_key).collect(), "every API needs a case");
    prepare_coordinators(&secured, &mut root).await;

    let mut users = Users { secured: &secured, clients: HashMap::new() };
    let all = cases(id).into_iter().enumerate().filter(|(_, case)| !BEFORE_LOGIN.contains(&case.api));
    for (at, version) in all.flat_map(|(at, case)| case.versions().into_iter().map(move |version| (at, version))) {
        let case = cases(id).swap_remove(at);
        let what = format!("{} {version} needs {:?}", case.api, case.needs);
        if let Some(first) = case.needs.first() {
            let (code, text) = case.send(users.with(&[]).await, version).await;
            assert_eq!(code, case.denial(version, *first, false), "{what}; without permissions: {text}");
        }
        for missing in &case.needs {
            let (code, text) = case.send(users.with(&all_but(*missing)).await, version).await;
            let expected = case.denial(version, *missing, *missing != (Describe, Topic));
            assert_eq!(code, expected, "{what}; with all but {missing:?}: {text}");
        }
        for client in [users.with(&case.needs).await, &mut root] {
            let (code, text) = cases(id).swap_remove(at).send(client, version).await;
            assert!(![29, 30, 31, 53, 100].contains(&code.0), "{what}, and has them: {text}");
            if case.api == ApiKey::DeleteTopics {
                id = create_topic(&secured, TOPIC).await;
            }
        }
    }
}

#[tokio::test]
async fn denied_topic_gets_the_same_response_whether_it_exists_or_not() {
    let secured = start_secured(&[("kafka.auto_create_topics", "true")]).await;
    let id = create_topic(&secured, TOPIC).await;
    let mut root = Client::certified(&secured, ROOT).await;
    prepare_coordinators(&secured, &mut root).await;
    let mut users = Users { secured: &secured, clients: HashMap::new() };
    let client = users.with(&[(Read, Group), (Delete, Group), (Write, TransactionalId)]).await;

    let mut cases = cases(id);
    cases.retain(|case| case.needs.iter().any(|(_, kind)| *kind == Topic));
    let by_id = vec![MetadataRequestTopic { topic_id: id, name: None }];
    let by_id = case(&[], new!(MetadataRequest { topics: Some(by_id) }));
    let mut responses = async || {
        let mut responses = vec![by_id.send(client, 12).await];
        for case in &cases {
            for version in case.api.versions() {
                responses.push(case.send(client, version).await);
            }
        }
        responses
    };
    let with_topic = responses().await;
    let delete = new!(DeleteTopicsRequest { topic_names: vec![TOPIC.into()] });
    assert_eq!(root.call(5, &delete).await.responses[0].error_code, Code::NONE);
    for (existing, missing) in with_topic.into_iter().zip(responses().await) {
        assert_ne!(existing.0, Code::NONE, "{existing:?}");
        assert_eq!(existing, missing);
    }
    assert_eq!(root.sees(TOPIC).await, Code::UNKNOWN_TOPIC_OR_PARTITION, "a denied topic is not created");
}

#[tokio::test]
async fn no_api_serves_an_anonymous_disabled_or_revoked_client() {
    let secured = start_secured(&[]).await;
    let mut cases = cases(create_topic(&secured, TOPIC).await);
    cases.sort_by_key(|case| case.api);
    cases.dedup_by_key(|case| case.api);
    for user in ["disabled", "revoked"] {
        secured.create_user(user, &["admin"]).await;
    }
    secured.disable("disabled").await;
    let mut revoked = Vec::new();
    for _ in &cases {
        let mut client = Client::anonymous(&secured).await;
        assert_eq!(client.plain("revoked", PASSWORD).await.error_code, Code::NONE);
        revoked.push(client);
    }
    secured.create_user("revoked", &[]).await;

    for (case, mut revoked) in cases.iter().zip(revoked) {
        let version = *case.api.versions().end();
        let request = (case.encode)(version);
        let mut anonymous = Client::anonymous(&secured).await;
        if BEFORE_LOGIN.contains(&case.api) {
            let expected = if case.api == ApiKey::SaslAuthenticate { Code::ILLEGAL_SASL_STATE } else { Code::NONE };
            assert_eq!(case.send(&mut anonymous, version).await.0, expected);
        } else {
            anonymous.closed_by(&request).await;
            revoked.closed_by(&request).await;
        }
        Client::certified(&secured, "disabled").await.closed_by(&request).await;
    }
}
